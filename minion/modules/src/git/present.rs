//! The `git.present` state, which creates an empty repository.

use super::program::Git;
use crate::file::absolute_path_arg;
use crate::{
    Access, Args, CheckOutcome, CheckResult, FunctionError, Host, Program, StateResult, python,
};
use serde_json::json;
use std::path::PathBuf;

/// The entries that `git init` creates before `objects`, which it creates last. A directory with
/// only these is left by a killed run, and a second `git init` completes it.
const EARLY_ENTRIES: [&str; 8] =
    [".git", "HEAD", "branches", "config", "description", "hooks", "info", "refs"];

/// Checks `git.present`: the directory `name` is a repository.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    let dir = absolute_path_arg(host, args, "name")?;
    let is_bare = args.flag("bare", true)?;
    let git = Git::new(host, args, &dir, "")?;
    let init = init_command(host, &git, args, is_bare)?.arg(&git.dir);
    if let Some(problem) = super::missing_prerequisite(host, args)? {
        return CheckOutcome::missing_prerequisite(problem);
    }

    // A file `.git` points to a repository elsewhere.
    let contents = host.children(&dir)?;
    let objects = format!("{dir}/{}", if is_bare { "objects" } else { ".git/objects" });
    let has_head = !is_bare || host.is_file(format!("{dir}/HEAD"));
    if (has_head && host.is_dir(objects)) || (!is_bare && host.is_file(format!("{dir}/.git"))) {
        return CheckOutcome::in_sync("");
    }

    let is_early = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        EARLY_ENTRIES.contains(&&*name) && (name == ".git") != is_bare
    };
    // A damaged repository is never emptied. `git init` adds what is missing and keeps the rest.
    let is_repository = if is_bare { has_head } else { host.is_dir(format!("{dir}/.git")) };
    let is_forced = !is_repository && !contents.iter().all(is_early);
    if is_forced && (!args.flag("force", false)? || host.resolve(&dir).parent().is_none()) {
        return Err(FunctionError::Failed(format!(
            "Target '{dir}' exists, is non-empty, and is not a git repository: set force to empty \
             it"
        )));
    }

    let mut changes = json!({"new": dir});
    if is_forced {
        changes["forced init"] = true.into();
    }

    let kind = if is_bare { "bare repository" } else { "repository" };
    CheckOutcome::needs_change(
        StateResult::new(format!("New {kind} would be created"), changes.clone()),
        move |host| {
            if is_forced {
                contents.iter().try_for_each(|path| host.remove(path))?;
            }
            host.execute(&init)?;
            Ok(StateResult::new(format!("Initialized {kind} in {dir}"), changes))
        },
    )
}

/// Builds `git init` with the arguments `template`, `separate_git_dir` and `shared`, but without
/// the directory.
///
/// Fails if one of the two paths is relative.
pub(super) fn init_command(
    host: &Host,
    git: &Git,
    args: &Args,
    is_bare: bool,
) -> Result<Program, FunctionError> {
    let mut init = git.standalone_command(&["init"]).args(is_bare.then_some("--bare"));
    for (name, option) in [("template", "--template="), ("separate_git_dir", "--separate-git-dir=")]
    {
        if args.non_empty(name).is_some() {
            let path = host.followed_path(absolute_path_arg(host, args, name)?.as_ref());
            init = init.path_arg(option, path, Access::ByName);
        }
    }

    // YAML drops the leading zero of a mode such as 0660.
    let shared = args.get("shared").map(|shared| {
        let zero = if shared.is_number() { "0" } else { "" };
        format!("--shared={zero}{}", python::text(shared).to_lowercase())
    });
    Ok(init.args(shared))
}
