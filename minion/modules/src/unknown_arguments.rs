//! Finds the arguments that a state receives through `**kwargs` and never reads.
//!
//! Salt drops such arguments silently, and existing trees contain some. A state therefore still
//! runs, with a warning. A state that deletes files by a rule is refused instead, because a
//! misspelt `matches` or `exclude_pat` would make it delete more than was meant.

use crate::limit::Query;
use crate::{Args, Limit, StateFunction};
use saltern_wire::Map;

pub(crate) const LIMITS: &[Limit] = &[Limit::check(unknown_argument_while_deleting)
    .of_states(&["archive.extracted", "file.directory", "file.recurse", "file.tidied"])
    .never_bridged("correct its name or remove it, because this state deletes files")];

/// The states that do not pass their `**kwargs` on to another program, each with the undeclared
/// arguments that it does read or that one of its limits covers.
const UNDECLARED_ARGUMENTS: &[(&str, &[&str])] = &[
    ("archive.extracted", &["keep", "keep_source", "verify_ssl"]),
    ("cron.absent", &[]),
    ("file.absent", &[]),
    ("file.accumulated", &[]),
    ("file.copy", &["owner"]),
    ("file.directory", &["beacon", "mode", "owner"]),
    ("file.exists", &[]),
    ("file.hardlink", &["owner"]),
    ("file.managed", &["beacon", "file_mode", "obfuscate_templates", "owner"]),
    ("file.missing", &[]),
    ("file.patch", &[]),
    ("file.recurse", &["mode", "owner"]),
    ("file.rename", &[]),
    ("file.serialize", &["formatter", "owner"]),
    ("file.symlink", &["owner"]),
    ("file.tidied", &[]),
    ("ssh_auth.present", &[]),
    ("supervisord.dead", &[]),
    ("supervisord.running", &[]),
];

/// Returns a warning for each of a state's `arguments` that `function` does not know.
pub fn warnings(function: &StateFunction, arguments: &Map) -> Vec<String> {
    let Ok(args) = function.bind(arguments) else { return Vec::new() };
    let state = function.name;
    let warning = |name| format!("{state} has no argument '{name}'. Correct its name or remove it");
    unknown(state, &args).into_iter().map(warning).collect()
}

/// Returns the names in `args` that the state function `state` neither declares nor reads.
fn unknown<'a>(state: &str, args: &'a Args) -> Vec<&'a str> {
    let Some((_, known)) = UNDECLARED_ARGUMENTS.iter().find(|(name, _)| *name == state) else {
        return Vec::new();
    };

    // A template gets all further arguments as variables.
    let renders = matches!(state, "file.managed" | "file.patch" | "file.recurse");
    if renders && args.non_empty("template").is_some() {
        return Vec::new();
    }

    // The arguments for Windows are expected in a tree that also serves Linux hosts.
    let names = args.keywords().keys().map(String::as_str);
    names.filter(|name| !known.contains(name) && !name.starts_with("win_")).collect()
}

/// Returns the first unknown argument of a state that deletes files by a rule.
fn unknown_argument_while_deleting(query: &Query<'_>) -> Option<String> {
    let is_set = |name: &str| query.args.flag(name, false).unwrap_or(true);
    let deletes = query.function == "file.tidied" || is_set("clean") || is_set("clean_parent");
    let name = unknown(query.function, query.args).into_iter().next().filter(|_| deletes)?;
    Some(format!("the unknown argument '{name}' of {}", query.function))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn check(state: &str, arguments: &Value, expected: &[&str]) {
        let function = crate::find_state(state).expect("a state");
        let args = function.bind(arguments.as_object().expect("a mapping")).expect("bound");
        assert_eq!(unknown(state, &args), expected);
    }

    #[test]
    fn only_arguments_that_nothing_reads_are_unknown() {
        check("file.managed", &json!({"name": "/a", "mdoe": 600, "owner": "b"}), &["mdoe"]);
        check("file.managed", &json!({"name": "/a", "port": 1, "template": "jinja"}), &[]);
        check("file.directory", &json!({"name": "/a", "template": "jinja"}), &["template"]);
        check("file.directory", &json!({"name": "/a", "win_owner": "b"}), &[]);
        check("pkg.installed", &json!({"name": "a", "setopt": "b"}), &[]);
    }

    #[test]
    fn the_table_names_states_that_exist() {
        for (state, _) in UNDECLARED_ARGUMENTS {
            assert!(crate::find_state(state).is_some(), "{state}");
        }
    }
}
