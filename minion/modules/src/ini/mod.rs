//! The `ini.*` states and functions, which manage individual options and sections of INI files. A
//! file that needs no change is not rewritten, so it keeps its formatting.

mod document;

use crate::file::{TextFile, absolute_path_arg};
use crate::{
    Args, CheckOutcome, CheckResult, Function, FunctionError, FunctionResult, Host, HostMut,
    StateFunction, StateResult, parameters, python,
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

pub(super) const FUNCTIONS: &[Function] = &[
    Function::reads("ini.get_ini", |host, args| {
        let (_, document) = read(host, args, "file_name")?;
        let mut content = document.options("");
        for section in document.sections.iter().filter(|section| !section.name.is_empty()) {
            content.insert(section.name.clone(), document.options(&section.name).into());
        }
        Ok(json!(content).into())
    }),
    Function::reads("ini.get_option", |host, args| {
        let options = read(host, args, "file_name")?.1.options(&section(args)?);
        Ok(json!(options.get(&args.required_text("option")?)).into())
    }),
    Function::reads("ini.get_section", |host, args| {
        Ok(json!(read(host, args, "file_name")?.1.options(&section(args)?)).into())
    }),
    Function::writes("ini.remove_option", remove_option),
    Function::writes("ini.remove_section", |host, args| {
        let name = section(args)?;
        let removed =
            edit_file(host, &args.clone().with("sections", name.as_str()), sections_absent)?;
        Ok(removed[&name].clone().into())
    }),
    Function::writes("ini.set_option", |host, args| {
        Ok(edit_file(host, args, options_present)?.into())
    }),
];

/// A function that applies a state to a parsed file in memory, and returns the changes that it
/// made.
type EditFn = fn(&mut IniDocument, &Args) -> Result<Map, FunctionError>;

/// Reads and parses the file whose path is in the argument `parameter`. A missing file is empty.
fn read(
    host: &Host,
    args: &Args,
    parameter: &str,
) -> Result<(TextFile, IniDocument), FunctionError> {
    let file = TextFile::read_or_empty(host, args, &absolute_path_arg(host, args, parameter)?)?;
    let document =
        IniDocument::parse(&file.text, args.non_empty_text("separator")?.as_deref().unwrap_or("="));
    Ok((file, document))
}

/// Returns the argument `section`. The options before the first header have the empty name.
fn section(args: &Args) -> Result<String, FunctionError> {
    Ok(args.non_empty_text("section")?.unwrap_or_default())
}

/// Applies `edit` to the file `file_name` of an execution function, and returns the changes.
fn edit_file(host: &HostMut, args: &Args, edit: EditFn) -> Result<Value, FunctionError> {
    let args = args.clone().with("name", args.required_text("file_name")?);
    Ok(check(host, &args, edit)?.apply(host)?.changes)
}

/// Implements `ini.remove_option`. As in Salt, the option is removed from before the first header
/// if the file does not have the section.
fn remove_option(host: &HostMut, args: &Args) -> FunctionResult {
    let (file, mut document) = read(host, args, "file_name")?;
    let mut name = section(args)?;
    if document.sections.iter().all(|section| section.name != name) {
        name.clear();
    }

    let option = args.required_text("option")?;
    let value = document.options(&name).shift_remove(&option);
    if value.is_some() {
        document.remove(&name, &option);
        file.write(host, &document.text(/* no_spaces */ false))?;
    }
    Ok(json!(value).into())
}

/// Checks an `ini` state by trying `edit` on the parsed file.
fn check(host: &Host, args: &Args, edit: EditFn) -> CheckResult {
    let (file, mut document) = read(host, args, "name")?;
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
