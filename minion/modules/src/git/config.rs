//! The `git.config_set` and `git.config_unset` states. They edit the configuration of one
//! repository, or that of a user if `global` is set.

use super::program::{Git, non_option_arg};
use crate::file::absolute_path_arg;
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, StateResult, python,
};
use saltern_wire::Map;
use serde_json::json;

/// Returns a git runner and the option that selects the configuration file. That is `--global` if
/// the `global` argument is set, and otherwise `--local`. `argument` is the name of the argument in
/// `args` that holds the repository's path, such as `repo` or `cwd`.
///
/// Fails if an argument is missing or malformed.
pub(super) fn scope(
    host: &Host,
    args: &Args,
    argument: &str,
) -> Result<(Git, &'static str), FunctionError> {
    if args.flag("global", false)? {
        return Ok((Git::new(host, args, "/", "")?, "--global"));
    }
    if args.non_empty(argument).is_none() {
        return Err(
            ArgumentError(format!("'{argument}' argument required unless global=True")).into()
        );
    }
    Ok((Git::new(host, args, &absolute_path_arg(host, args, argument)?, "")?, "--local"))
}

/// Runs `git config --null` with `arguments` and returns the entries that it prints. Returns an
/// empty list if no key matches.
///
/// Fails if git reports any other error.
pub(super) fn query_entries(
    host: &Host,
    git: &Git,
    arguments: &[&str],
) -> Result<Vec<String>, FunctionError> {
    let output =
        git.read_optional(host, &[&["config", "--null"], arguments].concat())?.unwrap_or_default();
    Ok(output.split_terminator('\0').map(str::to_owned).collect())
}

/// Returns an error message if git, the user or the directory in the `repo` argument does not exist
/// yet.
fn missing_prerequisite(host: &Host, args: &Args) -> Result<Option<String>, FunctionError> {
    let dir = args.non_empty("repo").map(|_| absolute_path_arg(host, args, "repo")).transpose()?;
    if let Some(dir) = &dir {
        host.check_parents(dir)?;
    }
    Ok(super::missing_prerequisite(host, args)?.or(dir
        .filter(|path| !host.is_dir(path))
        .map(|path| format!("Repository directory {path} does not exist"))))
}

/// Checks the `git.config_set` state, which gives the key `name` exactly the values in `value` or
/// `multivar`.
pub(super) fn set(host: &Host, args: &Args) -> CheckResult {
    let key = non_option_arg(args, "name")?.unwrap_or_default();
    let (git, scope_option) = scope(host, args, "repo")?;

    let new: Vec<String> = match (args.get("value"), args.non_empty("multivar")) {
        (Some(value), None) => vec![python::text(value)],
        (None, Some(list)) if list.is_array() => {
            args.list("multivar").iter().map(python::text).collect()
        }
        (None, Some(text)) => python::text(text).split(',').map(Into::into).collect(),
        (Some(_), Some(_)) => {
            return Err(
                ArgumentError("Only one of 'value' and 'multivar' is permitted".into()).into()
            );
        }
        (None, None) => {
            return Err(
                ArgumentError("exactly one of value and multivar is required".into()).into()
            );
        }
    };

    if let Some(problem) = missing_prerequisite(host, args)? {
        return CheckOutcome::missing_prerequisite(problem);
    }

    let old = query_entries(host, &git, &[scope_option, "--get-all", &key])?;
    let values_label = new.join("', '");
    if old == new {
        return CheckOutcome::in_sync(format!("'{key}' is already set to '{values_label}'"));
    }

    let changes = json!({&key: {"old": (!old.is_empty()).then_some(old), "new": new}});
    CheckOutcome::needs_change(
        StateResult::new(format!("'{key}' would be set to '{values_label}'"), changes.clone()),
        move |host| {
            // The first value replaces all old values, and the others are added to it.
            for (index, value) in new.iter().enumerate() {
                git.run(
                    host,
                    &[
                        "config",
                        scope_option,
                        if index == 0 { "--replace-all" } else { "--add" },
                        "--",
                        &key,
                        value,
                    ],
                )?;
            }

            Ok(StateResult::new(format!("'{key}' was set to '{values_label}'"), changes))
        },
    )
}

/// Checks the `git.config_unset` state. It removes the values that match `value_regex` from the
/// keys that match the regular expression `name`.
///
/// Fails if a key has several matching values and `all` is not set.
pub(super) fn unset(host: &Host, args: &Args) -> CheckResult {
    let name = args.required_text("name")?;
    let (git, scope_option) = scope(host, args, "repo")?;
    let key_regex = format!("^{}$", name.trim_start_matches('^').trim_end_matches('$'));
    let value_regex = args.non_empty_text("value_regex")?.unwrap_or_else(|| ".*".into());
    if let Some(problem) = missing_prerequisite(host, args)? {
        return CheckOutcome::missing_prerequisite(problem);
    }

    // Each entry is a key and a value, separated by a newline. Group the values by key.
    let entries =
        query_entries(host, &git, &[scope_option, "--get-regexp", "--", &key_regex, &value_regex])?;
    let pairs = || entries.iter().map(|item| item.split_once('\n').unwrap_or((item, "")));
    let changes: Map = pairs()
        .map(|(key, _)| {
            (key.into(), pairs().filter(|pair| pair.0 == key).map(|pair| pair.1).collect())
        })
        .collect();

    if changes.is_empty() {
        return CheckOutcome::in_sync("No matching keys are set");
    }
    if entries.len() > changes.len() && !args.flag("all", false)? {
        return Err(FunctionError::Failed(format!(
            "A git configuration key that matches {name} has several values: set 'all' to True to \
             unset all of them"
        )));
    }

    CheckOutcome::needs_change(
        StateResult::new(
            format!("{} key(s) would have value(s) unset", changes.len()),
            changes.clone(),
        ),
        move |host| {
            changes.keys().try_for_each(|key| {
                git.run(host, &["config", scope_option, "--unset-all", "--", key, &value_regex])
            })?;
            Ok(StateResult::new(format!("{} key(s) had value(s) unset", changes.len()), changes))
        },
    )
}
