//! What a call asks pip to install, and whether that would change anything.

use super::{Packages, Pip, beyond, packages, parse, version_of};
use crate::host::cannot;
use crate::{Args, ArgumentError, FunctionError, Host, HostMut, Program};
use saltern_wire::Value;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// Parameters for options that no maintained pip has.
const DROPPED: &str = "mirrors build download pip_download no_install no_download \
                       allow_all_external allow_external allow_unverified process_dependency_links \
                       repo";

const SWITCHES: &[(&str, &str)] = &[
    ("no_index", "--no-index"),
    ("no_deps", "--no-deps"),
    ("pre_releases", "--pre"),
    ("no_use_wheel", "--no-binary=:all:"),
    ("no_cache_dir", "--no-cache-dir"),
    ("pip_no_cache_dir", "--no-cache-dir"),
];

/// Switches with which pip may replace what is installed.
const REPLACING: &[(&str, &str)] = &[
    ("upgrade", "--upgrade"),
    ("pip_upgrade", "--upgrade"),
    ("force_reinstall", "--force-reinstall"),
    ("ignore_installed", "--ignore-installed"),
    ("pip_ignore_installed", "--ignore-installed"),
];

const OPTIONS: &[(&str, &str)] = &[
    ("timeout", "--timeout"),
    ("find_links", "--find-links"),
    ("target", "--target"),
    ("source", "--src"),
    ("cert", "--cert"),
    ("trusted_host", "--trusted-host"),
    ("no_binary", "--no-binary"),
    ("install_options", "--install-option"),
    ("editable", "--editable"),
    ("exists_action", "--exists-action"),
    ("pip_exists_action", "--exists-action"),
    ("cache_dir", "--cache-dir"),
    ("pip_cache_dir", "--cache-dir"),
    ("download_cache", "--cache-dir"),
    ("pip_download_cache", "--cache-dir"),
];

/// Files that one requirements file may draw in; a circle ends here.
const INCLUDES_MAX: usize = 100;

/// One `pip install`.
pub(super) struct Request {
    pip: Pip,
    specifiers: Vec<String>,
    options: Vec<String>,
    args: Args,
}

impl Request {
    pub(super) fn new(
        pip: Pip,
        specifiers: Vec<String>,
        args: &Args,
    ) -> Result<Self, ArgumentError> {
        DROPPED
            .split(' ')
            .filter(|name| args.filled(name).is_some())
            .try_for_each(|name| args.refuse(name, "pip has dropped that option"))?;

        let mut options = args.options(OPTIONS)?;
        options.extend(
            [args.switches(SWITCHES)?, args.switches(REPLACING)?]
                .concat()
                .into_iter()
                .map(Into::into),
        );

        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), Into::into);
        for extra in args.list("extra_args") {
            match extra.as_object() {
                Some(pairs) => options
                    .extend(pairs.iter().flat_map(|(option, value)| [option.clone(), text(value)])),
                None => options.push(text(extra)),
            }
        }

        Ok(Self { pip, specifiers, options, args: args.clone() })
    }

    /// What was asked for, for people.
    pub(super) fn names(&self) -> Result<Vec<String>, ArgumentError> {
        Ok([
            self.specifiers.clone(),
            self.args.items("requirements")?,
            self.args.texts("editable")?,
        ]
        .concat())
    }

    /// What installing would bring; `None` if only installing can tell.
    pub(super) fn foresee(&self, host: &Host) -> Result<Option<Vec<String>>, FunctionError> {
        let names = self.names()?;

        // An earlier state may still bring pip, the environment or the user.
        let Ok(installed) = self.pip.installed(host) else { return Ok(Some(names)) };
        let is_met = |specifier: &String| match specifier.split_once("==") {
            Some((name, version)) => version_of(&installed, name) == Some(version.trim()),
            None => version_of(&installed, specifier).is_some(),
        };

        if names == self.specifiers
            && names.iter().all(is_met)
            && (names.is_empty() || self.args.switches(REPLACING)?.is_empty())
        {
            return Ok(Some(Vec::new()));
        }

        // Even a dry run would check an editable package out.
        if self.args.get("editable").is_some() {
            return Ok(None);
        }

        let (dry_run, _files) =
            self.program(host, self.pip.command("install --dry-run --quiet --report=-"))?;
        let Ok(report) = host.output(&dry_run) else { return Ok(None) };
        let planned = packages(&parse(&report)?["install"], "/metadata/name", "/metadata/version");
        let is_forced = self.args.flag("force_reinstall", false)?;
        Ok(Some(beyond(&planned, &if is_forced { Packages::new() } else { installed })))
    }

    /// The command, and the directory that has to last while it runs.
    pub(super) fn install_command(&self, host: &Host) -> Result<(Program, TempDir), FunctionError> {
        self.program(
            host,
            self.pip.command("install").args(self.args.options(&[("log", "--log")])?),
        )
    }

    /// Installs, and returns what came and what went.
    pub(super) fn install(&self, host: &HostMut) -> Result<[Vec<String>; 2], FunctionError> {
        let before = self.pip.installed(host)?;
        let (install, _files) = self.install_command(host)?;
        host.run(&install)?.checked()?;
        let after = self.pip.installed(host)?;
        Ok([beyond(&after, &before), beyond(&before, &after)])
    }

    fn program(&self, host: &Host, command: Program) -> Result<(Program, TempDir), FunctionError> {
        let (files, dir) = files(host, &self.args)?;
        Ok((command.args(&self.options).args(files).arg("--").args(&self.specifiers), dir))
    }
}

/// A list of specifiers, or a text in which commas separate both packages and the conditions on
/// one: `a>=1,<2,b`.
pub(super) fn specifiers(args: &Args, parameter: &str) -> Result<Vec<String>, ArgumentError> {
    let mut specifiers: Vec<String> = Vec::new();
    for item in args.items(parameter)? {
        match specifiers.last_mut() {
            Some(last)
                if item.starts_with(['<', '>', '=', '!', '~'])
                    || (last.contains('[') && !last.contains(']')) =>
            {
                last.extend([",", &item]);
            }
            Some(_) | None => specifiers.push(item),
        }
    }
    Ok(specifiers)
}

/// The options for `requirements`. Files of the tree are copied, with those that they name, into a
/// directory that only `user` can read.
pub(crate) fn files(host: &Host, args: &Args) -> Result<(Vec<String>, TempDir), FunctionError> {
    let failed = cannot("write to", std::env::temp_dir());
    let private = Permissions::from_mode(0o700);
    let dir = tempfile::Builder::new().permissions(private).tempdir().map_err(&failed)?;
    let mut options = Vec::new();
    for url in args.items("requirements")? {
        let path = match url.strip_prefix("salt://") {
            Some(path) => {
                let (path, saltenv) =
                    path.split_once("?saltenv=").unwrap_or((path, args.saltenv()));
                copy(host, path, saltenv, dir.path())?
            }
            None => url.into(),
        };
        options.push(format!("--requirement={}", path.display()));
    }

    let owner = args.filled_line("user")?.and_then(|user| host.uid(&user));
    std::os::unix::fs::chown(&dir, owner, None).map_err(&failed)?;
    Ok((options, dir))
}

fn copy(host: &Host, first: &str, saltenv: &str, dir: &Path) -> Result<PathBuf, FunctionError> {
    let first = beside(Path::new(""), first);
    let mut open = vec![first.clone()];
    for _ in 0..INCLUDES_MAX {
        let Some(path) = open.pop() else { break };
        let content = host.fetch(&format!("salt://{}", path.display()), saltenv)?.bytes()?;
        let copy = dir.join(&path);
        let write = || {
            std::fs::create_dir_all(copy.parent().unwrap_or(dir))?;
            std::fs::write(&copy, &content)?;
            // The agent's umask may be stricter than `user` can bear.
            let mut inside = copy.ancestors().take_while(|path| *path != dir);
            inside
                .try_for_each(|path| std::fs::set_permissions(path, Permissions::from_mode(0o755)))
        };

        write().map_err(cannot("write", &copy))?;
        for line in String::from_utf8_lossy(&content).lines() {
            let named = ["--requirement", "--constraint", "-r", "-c"]
                .iter()
                .find_map(|option| line.trim().strip_prefix(option));
            let named =
                named.and_then(|rest| rest.trim_start_matches('=').split_whitespace().next());
            open.extend(
                named
                    .filter(|name| !name.starts_with('/') && !name.contains("://"))
                    .map(|name| beside(&path, name)),
            );
        }
    }

    Ok(dir.join(first))
}

/// Where `name` leads from the directory of `file`, never above the top of the tree.
fn beside(file: &Path, name: &str) -> PathBuf {
    let mut path = file.parent().unwrap_or(file).to_owned();
    for part in name.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(path.pop()),
            _ => path.push(part),
        }
    }
    path
}
