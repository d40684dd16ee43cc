//! The `pkgrepo.*` states, which manage the repositories of apt, dnf and zypper.
//!
//! A check computes the new text of the affected files. Applying the change first imports the
//! signing key, then writes the files, and then refreshes the indexes.

mod apt;
mod dnf;
mod keys;
mod sections;
mod sources;
mod zypper;

use super::{IndexesRefreshed, refresh};
use crate::{
    Args, CheckOutcome, CheckResult, Function, FunctionError, FunctionResult, Host, HostMut,
    Program, StateFunction, StateResult, parameters,
};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The arguments that only apply to a stanza in a `.sources` file.
const STANZA_LISTS: [&str; 3] = ["types", "uris", "suites"];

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
    /// The old and new value of each property that changes. It is empty for a new repository.
    differences: Map,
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

/// The format in which a package manager stores its repositories.
#[derive(Clone, Copy)]
enum RepoFormat {
    Apt,
    Dnf,
    Zypper,
}

impl RepoFormat {
    /// Returns the format for the host's `os_family` grain. Fails if the family is not
    /// supported.
    fn of(host: &Host) -> Result<Self, FunctionError> {
        match host.grain("os_family").unwrap_or_default() {
            "Debian" => Ok(Self::Apt),
            "RedHat" => Ok(Self::Dnf),
            "Suse" => Ok(Self::Zypper),
            other => Err(FunctionError::Failed(format!(
                "cannot manage package repositories on os_family {other:?}: only Debian, RedHat \
                 and Suse are supported; use file.managed"
            ))),
        }
    }
}

/// Returns `{"old": …, "new": …}` for each property of a repository that differs between `old` and
/// `new`. A missing value is `null`.
fn differences(old: &Map, new: &Map) -> Map {
    let changed = new.keys().chain(old.keys()).filter(|name| old.get(*name) != new.get(*name));
    changed
        .map(|name| (name.clone(), json!({"old": old.get(name), "new": new.get(name)})))
        .collect()
}

/// Returns whether `pkgrepo.managed` has no use for the undeclared argument `name`. Only apt has a
/// fixed set of settings.
pub(crate) fn ignores(args: &Args, name: &str) -> bool {
    let text = |argument| args.non_empty(argument).and_then(Value::as_str);
    if STANZA_LISTS.contains(&name) {
        let extension = text("file").and_then(|file| Path::new(file).extension());
        return extension.is_some_and(|extension| extension == "list");
    }

    let kind = text("name").and_then(|line| line.split([' ', ':']).next());
    text("ppa").is_some() || matches!(kind, Some("deb" | "deb-src" | "ppa"))
}

/// Checks the `pkgrepo.managed` state. With apt, the change also refreshes the indexes by default.
fn managed(host: &Host, args: &Args) -> CheckResult {
    args.at_most_one(&["enabled", "disabled"])?;
    args.reject_keyword("repo", "specify the repository as name")?;
    let ignored = STANZA_LISTS.into_iter().filter(|list| ignores(args, list));
    let args = &ignored.fold(args.clone(), |args, list| args.with(list, Value::Null));
    let name = args.required_text("name")?;

    let enabled = args.flag("enabled", !args.flag("disabled", false)?)?;
    let format = RepoFormat::of(host)?;
    let repo_change = match format {
        RepoFormat::Apt => apt::manage(host, args, enabled)?,
        RepoFormat::Dnf => dnf::manage(host, args, enabled)?,
        RepoFormat::Zypper => zypper::manage(host, args, enabled)?,
    };
    if repo_change.is_empty() {
        return CheckOutcome::in_sync(format!("Package repo '{name}' already configured"));
    }

    let refreshes = match format {
        // `refresh_db` takes precedence over its synonym `refresh`.
        RepoFormat::Apt => args.flag("refresh_db", args.flag("refresh", true)?)?,
        RepoFormat::Dnf => false,
        // zypper imports the repository's key when it refreshes the repository.
        RepoFormat::Zypper => args.flag("gpgautoimport", false)?,
    };
    let changes = if repo_change.differences.is_empty() {
        json!({"repo": name})
    } else {
        Value::Object(repo_change.differences.clone())
    };

    // `repos` limits zypper's refresh to this repository.
    let args = args.clone().with("repos", name.as_str());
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
    let repo_change = match RepoFormat::of(host)? {
        // A tree may apply `pkgrepo.absent` for a dnf repository to all hosts. In Salt, that
        // succeeds on hosts with apt too.
        RepoFormat::Apt if apt::is_foreign_name(args)? => {
            return CheckOutcome::in_sync(format!(
                "Package repo {name} is absent. With apt, a repository has no name of one word"
            ));
        }
        RepoFormat::Apt => apt::remove(host, args)?,
        RepoFormat::Dnf => dnf::remove(host, args)?,
        RepoFormat::Zypper => zypper::remove(host, args)?,
    };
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
    let repositories = match RepoFormat::of(host)? {
        RepoFormat::Apt => apt::list(host)?,
        RepoFormat::Dnf => dnf::list(host)?,
        RepoFormat::Zypper => zypper::list(host)?,
    };
    Ok(repositories.into())
}
