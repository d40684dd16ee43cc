//! The `alias.*` states and the `aliases.*` functions, which manage mail aliases in aliases(5).
//!
//! **Invariant.** If `newaliases` did not succeed after a change, the next run calls it again.

use crate::pending_step::PendingStep;
use crate::reversal;
use crate::validate::{checked_line, join_lines};
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, Function, FunctionError, FunctionResult, Host,
    HostMut, StateFunction, StateResult, parameters,
};
use saltern_wire::Map;
use serde_json::json;

/// The file to edit, unless the setting `aliases.file` names another.
const DEFAULT_FILE: &str = "/etc/aliases";

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction {
        name: "alias.absent",
        parameters: parameters!("name"),
        check: |host, args| check_alias(host, args, None),
        watch: None,
    },
    StateFunction {
        name: "alias.present",
        parameters: parameters!("name, target"),
        check: |host, args| check_alias(host, args, Some(target(args)?)),
        watch: None,
    },
];

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("aliases.get_target", |host, args| {
        Ok(targets(host)?.shift_remove(&args.required_text("alias")?).unwrap_or(json!("")).into())
    }),
    Function::reads("aliases.has_target", |host, args| {
        let stored = targets(host)?.shift_remove(&args.required_text("alias")?);
        Ok(json!(stored == Some(json!(target(args)?))).into())
    }),
    Function::reads("aliases.list_aliases", |host, _| Ok(json!(targets(host)?).into())),
    Function::writes("aliases.rm_alias", |host, args| edit(host, args, None)),
    Function::writes("aliases.set_target", |host, args| edit(host, args, Some(target(args)?))),
];

/// An entry of the aliases file. For a comment or blank line, only `comment` is set.
#[derive(Default)]
struct Entry {
    name: String,
    target: String,
    comment: String,
}

/// Parses the aliases file. An indented line continues the target of the previous alias.
fn parse(text: &str) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    for line in text.lines() {
        // Split off the comment, which is the whole line or starts at ` #`.
        let comment_start = if line.trim_start().starts_with('#') {
            0
        } else {
            line.find(" #").unwrap_or(line.len())
        };

        let (alias, comment) = line.split_at(line[..comment_start].trim_end().len());
        match (entries.iter_mut().rfind(|entry| !entry.name.is_empty()), alias.split_once(':')) {
            (Some(continued), _) if alias.starts_with([' ', '\t']) => {
                continued.target = format!("{} {}", continued.target, alias.trim()).trim().into();
            }
            (_, Some((name, target))) => {
                entries.push(Entry {
                    name: name.trim().into(),
                    target: target.trim().into(),
                    comment: comment.into(),
                });
            }
            (_, None) => entries.push(Entry { comment: line.trim().into(), ..Entry::default() }),
        }
    }

    entries
}

/// Returns the argument `target` as it is written in the file. Fails if it is empty.
fn target(args: &Args) -> Result<String, ArgumentError> {
    let target = checked_line("target", args.texts("target")?.join(", ").trim())?;
    if target.is_empty() {
        return Err(ArgumentError("target is empty; specify where the mail goes".into()));
    }
    Ok(target)
}

/// Returns the target of each alias in the file.
fn targets(host: &Host) -> Result<Map, FunctionError> {
    let file = host.tree().path_option("aliases.file", DEFAULT_FILE)?;
    let aliases =
        parse(&host.read_config(file)?).into_iter().filter(|entry| !entry.name.is_empty());
    Ok(aliases.map(|entry| (entry.name, entry.target.into())).collect())
}

/// Implements `aliases.set_target`, or `aliases.rm_alias` if `target` is `None`.
fn edit(host: &HostMut, args: &Args, target: Option<String>) -> FunctionResult {
    let args = args.clone().with("name", args.required_text("alias")?);
    check_alias(host, &args, target)?.apply(host)?;
    Ok(json!(true).into())
}

/// Checks that the alias `name` forwards to `target`, or is absent if `target` is `None`.
fn check_alias(host: &Host, args: &Args, target: Option<String>) -> CheckResult {
    let name = args.word("name", "._-+@")?;
    let file = host.tree().path_option("aliases.file", DEFAULT_FILE)?;
    let mut entries = parse(&host.read_config(&file)?);

    // Edit the parsed entries, or return early if they are already correct.
    let existing = entries.iter_mut().find(|entry| entry.name == name);
    let (predicted_comment, applied_comment) = match (existing, target) {
        (None, None) => return in_sync_or_rebuild(host, format!("Alias {name} already absent")),
        (Some(entry), Some(target)) if entry.target == target => {
            return in_sync_or_rebuild(host, format!("Alias {name} already present"));
        }
        (Some(_), None) => {
            entries.retain(|entry| entry.name != name);
            (format!("Alias {name} is set to be removed"), format!("Removed alias {name}"))
        }
        (entry, Some(target)) => {
            match entry {
                Some(entry) => entry.target.clone_from(&target),
                None => entries.push(Entry {
                    name: name.clone(),
                    target: target.clone(),
                    comment: String::new(),
                }),
            }

            (
                format!("Alias {name} -> {target} is set to be added"),
                format!("Set email alias {name} -> {target}"),
            )
        }
    };

    // An entry without a name is a comment or a blank line.
    let format_entry = |Entry { name, target, comment }| {
        if name.is_empty() { comment } else { format!("{name}: {target}{comment}") }
    };
    let changes = json!({"alias": name});
    CheckOutcome::needs_change(StateResult::new(predicted_comment, changes.clone()), move |host| {
        // Write the marker before the aliases, so that the next run retries a failed rebuild.
        let has_database = host.has_tool("newaliases");
        if has_database {
            pending_rebuild().record(host)?;
        }

        host.write(file, join_lines(entries.into_iter().map(format_entry)), 0o644)?;
        if has_database {
            rebuild(host)?;
        }
        Ok(StateResult::new(applied_comment, changes))
    })
}

/// Returns the check result for an alias that is already correct in the file. This is "in sync",
/// unless the alias database still needs rebuilding after an earlier change.
fn in_sync_or_rebuild(host: &Host, comment: String) -> CheckResult {
    if !(pending_rebuild().is_recorded(host) && host.has_tool("newaliases")) {
        return CheckOutcome::in_sync(comment);
    }

    let changes = json!({"newaliases": true});
    CheckOutcome::needs_change(
        StateResult::new("The alias database is set to be rebuilt", changes.clone()),
        |host| {
            Ok(match rebuild(host) {
                Ok(()) => StateResult::new("The alias database has been rebuilt", changes),
                // Only warn. The state that made the change has already failed because of this
                // error, and the current state may be about another alias.
                Err(failure) => StateResult {
                    warnings: vec![failure.to_string()],
                    ..StateResult::unchanged(comment)
                },
            })
        },
    )
}

/// Rebuilds the mail server's alias database, and removes the marker that it is outdated.
fn rebuild(host: &HostMut) -> Result<(), FunctionError> {
    let newaliases = host.tool("newaliases");
    let again = reversal::reload(reversal::program("mail aliases", &newaliases));
    host.reversibly(&[again], || host.execute(&newaliases))?;
    pending_rebuild().clear(host)
}

/// Returns the marker that exists while the mail server's database may be older than the aliases
/// file.
fn pending_rebuild() -> PendingStep {
    PendingStep::new("aliases-outdated")
}
