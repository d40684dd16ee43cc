//! The `pkgrepo.*` states, which manage the repositories of apt and dnf.
//!
//! A check computes the new text of the affected files. Applying the change first imports the
//! signing key, then writes the files, and then refreshes the indexes.

mod apt;
mod dnf;
mod keys;
mod sources;

use super::{IndexesRefreshed, refresh};
use crate::{
    Args, CheckOutcome, CheckResult, Function, FunctionError, FunctionResult, Host, HostMut,
    Program, StateFunction, StateResult, parameters,
};
use serde_json::json;
use std::path::PathBuf;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction {
        name: "pkgrepo.absent",
        parameters: parameters!("name, ppa=None, copr=None, keyid=None, **kwargs"),
        check: absent,
        watch: None,
    },
    StateFunction {
        name: "pkgrepo.managed",
        parameters: parameters!(
            "name, ppa=None, copr=None, aptkey=True, enabled=None, disabled=None, humanname=None, \
             comments=None, file=None, clean_file=False, consolidate=False, dist=None, comps=None, \
             architectures=None, signedby=None, trusted=None, key_url=None, key_text=None, \
             keyid=None, keyserver=None, allow_insecure_key=True, refresh=True, refresh_db=None, \
             lock_timeout=120, **kwargs"
        ),
        check: managed,
        watch: None,
    },
];

pub(crate) const FUNCTIONS: &[Function] = &[Function::reads("pkg.list_repos", list_repos)];

/// The pending changes to the configuration of a package repository.
#[derive(Default)]
struct RepoChange {
    /// The signing key to import.
    key: Option<keys::SigningKey>,
    /// The files to rewrite, with their new text. A file whose new text is blank is removed.
    files: Vec<(PathBuf, String)>,
    /// A command to run last, such as `add-apt-repository`.
    program: Option<Program>,
}

impl RepoChange {
    fn is_empty(&self) -> bool {
        self.key.is_none() && self.files.is_empty() && self.program.is_none()
    }

    /// Imports the signing key, writes the files and runs the final command, as far as this change
    /// has them. Also marks the repository indexes as stale, so that the next `pkg` state that
    /// needs them refreshes them.
    fn apply(self, host: &HostMut) -> Result<(), FunctionError> {
        host.run_data::<IndexesRefreshed>().0.set(false);

        if let Some(key) = self.key {
            key.import(host)?;
        }
        for (path, text) in self.files {
            if text.trim().is_empty() {
                host.remove(path)?;
            } else {
                host.write(path, text, 0o644)?;
            }
        }
        if let Some(program) = self.program {
            host.run(&program)?.checked()?;
        }
        Ok(())
    }
}

/// Returns true if the host uses apt, and false if it uses dnf. Fails for any other OS family.
fn uses_apt(host: &Host) -> Result<bool, FunctionError> {
    match host.grain("os_family").unwrap_or_default() {
        "Debian" => Ok(true),
        "RedHat" => Ok(false),
        other => Err(FunctionError::Failed(format!(
            "cannot manage package repositories on os_family {other:?}: only Debian and RedHat \
             are supported; use file.managed"
        ))),
    }
}

/// Checks the `pkgrepo.managed` state. With apt, the change also refreshes the indexes by default.
fn managed(host: &Host, args: &Args) -> CheckResult {
    args.at_most_one(&["enabled", "disabled"])?;
    args.reject_keyword("repo", "specify the repository as name")?;
    let name = args.required_text("name")?;

    let enabled = args.flag("enabled", !args.flag("disabled", false)?)?;
    let repo_change = if uses_apt(host)? {
        apt::manage(host, args, enabled)
    } else {
        dnf::manage(host, args, enabled)
    }?;
    if repo_change.is_empty() {
        return CheckOutcome::in_sync(format!("Package repo '{name}' already configured"));
    }

    // `refresh_db` takes precedence over its synonym `refresh`.
    let refreshes = uses_apt(host)? && args.flag("refresh_db", args.flag("refresh", true)?)?;
    let changes = json!({"repo": name});
    let args = args.clone();
    CheckOutcome::needs_change(
        StateResult::new(format!("Package repo '{name}' would be configured."), changes.clone()),
        move |host| {
            repo_change.apply(host)?;
            if refreshes && let Err(failure) = refresh(host, &args) {
                return Ok(StateResult::new(
                    format!("Failed to configure repo '{name}': {failure}"),
                    changes,
                )
                .failed());
            }
            Ok(StateResult::new(format!("Configured package repo '{name}'"), changes))
        },
    )
}

/// Checks the `pkgrepo.absent` state.
fn absent(host: &Host, args: &Args) -> CheckResult {
    let name = args.required_text("name")?;
    let repo_change =
        if uses_apt(host)? { apt::remove(host, args) } else { dnf::remove(host, args) }?;
    if repo_change.is_empty() {
        return CheckOutcome::in_sync(format!("Package repo {name} is absent"));
    }

    let changes = json!({"repo": name});
    CheckOutcome::needs_change(
        StateResult::new(format!("Package repo '{name}' will be removed."), changes.clone()),
        move |host| {
            repo_change.apply(host)?;
            Ok(StateResult::new(format!("Removed repo {name}"), changes))
        },
    )
}

fn list_repos(host: &Host, _: &Args) -> FunctionResult {
    Ok(if uses_apt(host)? { apt::list(host) } else { dnf::list(host) }?.into())
}
