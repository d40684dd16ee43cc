//! The `ini.*` states, which manage individual options and sections of INI files. A file that needs
//! no change is not rewritten, so it keeps its formatting.

mod document;

use crate::file::{TextFile, absolute_path_arg};
use crate::{
    Args, CheckOutcome, CheckResult, FunctionError, Host, StateFunction, StateResult, parameters,
    python,
};
use document::IniDocument;
use saltern_wire::{Map, Value};
use serde_json::json;

const OPTIONS_ABSENT: StateFunction = StateFunction {
    name: "ini.options_absent",
    parameters: parameters!("name, sections=None, separator='=', encoding=None"),
    check: |host, args| check(host, args, options_absent),
    watch: None,
};

pub(super) const STATES: &[StateFunction] = &[
    OPTIONS_ABSENT,
    StateFunction {
        name: "ini.options_present",
        parameters: parameters!(
            "name, sections=None, separator='=', strict=False, encoding=None, no_spaces=False"
        ),
        check: |host, args| check(host, args, options_present),
        watch: None,
    },
    StateFunction {
        name: "ini.sections_absent",
        check: |host, args| check(host, args, sections_absent),
        ..OPTIONS_ABSENT
    },
    StateFunction {
        name: "ini.sections_present",
        check: |host, args| check(host, args, sections_present),
        ..OPTIONS_ABSENT
    },
];

/// Checks an `ini` state. `edit` applies the state to the parsed file in memory and returns the
/// changes that it made.
fn check(
    host: &Host,
    args: &Args,
    edit: fn(&mut IniDocument, &Args) -> Result<Map, FunctionError>,
) -> CheckResult {
    let file = TextFile::read_or_empty(host, args, &absolute_path_arg(host, args, "name")?)?;
    let mut document =
        IniDocument::parse(&file.text, args.non_empty_text("separator")?.as_deref().unwrap_or("="));
    let changes = edit(&mut document, args)?;
    if changes.is_empty() {
        return CheckOutcome::in_sync("No anomaly detected");
    }

    let text = document.text(args.flag("no_spaces", false)?);
    CheckOutcome::needs_change(
        StateResult::new("Changes would take effect", changes.clone()),
        move |host| {
            file.write(host, &text)?;
            Ok(StateResult::new("Changes take effect", changes))
        },
    )
}

/// Applies `ini.options_present` to `document` and returns the changes.
///
/// In the `sections` argument, a map is a section, and any other value is an option before the
/// first section. With `strict`, all other sections and options are removed.
fn options_present(document: &mut IniDocument, args: &Args) -> Result<Map, FunctionError> {
    let (sections, top_level): (Map, Map) =
        args.mapping("sections")?.into_iter().partition(|(_, value)| value.is_object());
    let is_strict = args.flag("strict", false)? && args.non_empty("sections").is_some();
    let mut changes = set_options(document, "", &top_level, is_strict)?;
    for (name, before) in
        remove_sections(document, |name| is_strict && !sections.contains_key(name))
    {
        changes.insert(name, json!({"before": before, "after": null}));
    }

    for (name, options) in
        sections.iter().filter_map(|(name, options)| Some((name, options.as_object()?)))
    {
        let is_new = document.add_section(name);
        let changed = set_options(document, name, options, is_strict)?;
        if is_new {
            changes.insert(name.clone(), json!({"before": null, "after": document.options(name)}));
        } else if !changed.is_empty() {
            changes.insert(name.clone(), changed.into());
        }
    }

    Ok(changes)
}

/// Sets the `desired` options in `section`, and returns the old and new value of each changed
/// option. If `is_strict` is set, also removes the section's other options.
///
/// Fails if a line of a value would be read back as a section header.
fn set_options(
    document: &mut IniDocument,
    section: &str,
    desired: &Map,
    is_strict: bool,
) -> Result<Map, FunctionError> {
    let old = document.options(section);
    let mut changes = Map::new();
    for (key, before) in old.iter().filter(|(key, _)| is_strict && !desired.contains_key(*key)) {
        document.remove(section, key);
        changes.insert(key.clone(), json!({"before": before, "after": null}));
    }

    for (key, value) in desired {
        let before = old.get(key).and_then(Value::as_str);
        let after = document::normalize_value(&python::text(value));
        if after.lines().skip(1).any(|line| document::parse_header(line.trim()).is_some()) {
            return Err(FunctionError::Failed(format!(
                "A line in the value of {key} looks like an INI section header: join it to the \
                 previous line"
            )));
        }
        if before != Some(&after) {
            document.set(section, key, &after);
            changes.insert(key.clone(), json!({"before": before, "after": after}));
        }
    }

    Ok(changes)
}

/// Applies `ini.options_absent` to `document`, and returns the removed options with their values.
///
/// Each entry of the `sections` argument maps a section's name to a list or map of the options to
/// remove from it. If an entry's value is neither, its name is that of an option to remove from
/// before the first section.
fn options_absent(document: &mut IniDocument, args: &Args) -> Result<Map, FunctionError> {
    let mut remove = |section: &str, keys: Vec<String>| {
        let mut removed = document.options(section);
        removed.retain(|key, _| keys.contains(key));
        for key in &keys {
            document.remove(section, key);
        }
        removed
    };

    let mut changes = Map::new();
    for (name, keys) in args.mapping("sections")? {
        let listed = keys.as_array().map(|keys| keys.iter().map(python::text).collect());
        match listed.or_else(|| Some(keys.as_object()?.keys().cloned().collect())) {
            Some(keys) => {
                let removed = remove(&name, keys);
                if !removed.is_empty() {
                    changes.insert(name, removed.into());
                }
            }
            None => changes.extend(remove("", vec![name])),
        }
    }

    Ok(changes)
}

/// Applies `ini.sections_present` to `document` and returns the changes.
fn sections_present(document: &mut IniDocument, args: &Args) -> Result<Map, FunctionError> {
    let mut changes = Map::new();
    for name in args.texts("sections")? {
        if document.add_section(&name) {
            changes.insert(name, json!({"before": null, "after": {}}));
        }
    }
    Ok(changes)
}

/// Applies `ini.sections_absent` to `document`, and returns the removed sections.
fn sections_absent(document: &mut IniDocument, args: &Args) -> Result<Map, FunctionError> {
    let names = args.texts("sections")?;
    Ok(remove_sections(document, |name| names.contains(name)))
}

/// Removes each named section for which `should_remove` is true. Returns the options that those
/// sections had, by section name.
fn remove_sections(document: &mut IniDocument, should_remove: impl Fn(&String) -> bool) -> Map {
    let names = document
        .sections
        .iter()
        .map(|section| &section.name)
        .filter(|name| !name.is_empty() && should_remove(name));
    let removed: Map = names.map(|name| (name.clone(), document.options(name).into())).collect();
    document.sections.retain(|section| !removed.contains_key(&section.name));
    removed
}
