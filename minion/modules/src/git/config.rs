//! `git.config_set` and `git.config_unset`: the configuration of one repository, or with `global`
//! that of a user.

use super::program::{Git, word};
use crate::file::absolute;
use crate::{Args, ArgumentError, Found, FunctionError, Host, Looked, StateResult, python};
use saltern_wire::Map;
use serde_json::json;

/// `git` for the repository that `argument` names, and the option that chooses the file.
pub(super) fn scope(
    host: &Host,
    args: &Args,
    argument: &str,
) -> Result<(Git, &'static str), FunctionError> {
    if args.flag("global", false)? {
        return Ok((Git::new(host, args, "/", "")?, "--global"));
    }
    Ok((Git::new(host, args, &absolute(host, args, argument)?, "")?, "--local"))
}

/// The items that a question to `git config` gives.
pub(super) fn items(host: &Host, git: &Git, words: &[&str]) -> Result<Vec<String>, FunctionError> {
    let output = git.ask(host, &[&["config", "--null"], words].concat())?.unwrap_or_default();
    Ok(output.split_terminator('\0').map(str::to_owned).collect())
}

fn lacking(host: &Host, args: &Args) -> Result<Option<String>, FunctionError> {
    let dir = args.filled("repo").map(|_| absolute(host, args, "repo")).transpose()?;
    dir.as_ref().map(|dir| host.check_parents(dir)).transpose()?;
    Ok(super::lacking(host, args)?
        .or(dir.filter(|it| !host.is_dir(it)).map(|it| format!("There is no repository at {it}"))))
}

pub(super) fn set(host: &Host, args: &Args) -> Looked {
    let key = word(args, "name")?.unwrap_or_default();
    let (git, file) = scope(host, args, "repo")?;

    let new: Vec<String> = match (args.get("value"), args.filled("multivar")) {
        (Some(value), None) => vec![python::text(value)],
        (None, Some(list)) if list.is_array() => {
            args.list("multivar").iter().map(python::text).collect()
        }
        (None, Some(text)) => python::text(text).split(',').map(Into::into).collect(),
        _ => return Err(ArgumentError("it needs either value or multivar".into()).into()),
    };

    if let Some(complaint) = lacking(host, args)? {
        return Found::lacking(complaint);
    }

    let old = items(host, &git, &[file, "--get-all", &key])?;
    let shown = new.join("', '");
    if old == new {
        return Found::as_wanted(format!("'{key}' is already set to '{shown}'"));
    }

    let changes = json!({&key: {"old": (!old.is_empty()).then_some(old), "new": new}});
    Found::differs(
        StateResult::new(format!("'{key}' would be set to '{shown}'"), changes.clone()),
        move |host| {
            for (at, value) in new.iter().enumerate() {
                git.run(
                    host,
                    &[
                        "config",
                        file,
                        if at == 0 { "--replace-all" } else { "--add" },
                        "--",
                        &key,
                        value,
                    ],
                )?;
            }

            Ok(StateResult::new(format!("'{key}' was set to '{shown}'"), changes))
        },
    )
}

pub(super) fn unset(host: &Host, args: &Args) -> Looked {
    let name = args.required_text("name")?;
    let (git, file) = scope(host, args, "repo")?;
    let keys = format!("^{}$", name.trim_start_matches('^').trim_end_matches('$'));
    let values = args.filled_text("value_regex")?.unwrap_or_else(|| ".*".into());
    if let Some(complaint) = lacking(host, args)? {
        return Found::lacking(complaint);
    }

    let items = items(host, &git, &[file, "--get-regexp", "--", &keys, &values])?;
    let pairs = || items.iter().map(|item| item.split_once('\n').unwrap_or((item, "")));
    let changes: Map = pairs()
        .map(|(key, _)| (key.into(), pairs().filter(|it| it.0 == key).map(|it| it.1).collect()))
        .collect();
    if changes.is_empty() {
        return Found::as_wanted("No matching keys are set");
    }
    if items.len() > changes.len() && !args.flag("all", false)? {
        return Err(FunctionError::Failed(format!(
            "A key that matches {name} has several values: set all to unset them"
        )));
    }

    Found::differs(
        StateResult::new(
            format!("{} key(s) would have value(s) unset", changes.len()),
            changes.clone(),
        ),
        move |host| {
            changes.keys().try_for_each(|key| {
                git.run(host, &["config", file, "--unset-all", "--", key, &values])
            })?;
            Ok(StateResult::new(format!("{} key(s) had value(s) unset", changes.len()), changes))
        },
    )
}
