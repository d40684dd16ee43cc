//! Builds a `pip install` command from the arguments of a state or function, and predicts whether
//! it would change anything.

use super::{Packages, Pip, packages_from_json, packages_not_in, parse, version_of};
use crate::host::cannot;
use crate::{Args, ArgumentError, FunctionError, Host, HostMut, Program};
use saltern_wire::Value;
use saltern_wire::files::SaltUrl;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// Salt's parameters for options that no maintained version of pip has, separated by spaces.
const REMOVED_PARAMETERS: &str = "mirrors build download pip_download no_install no_download \
                       allow_all_external allow_external allow_unverified process_dependency_links";

/// The boolean parameters, each with the pip option that it enables.
const SWITCHES: &[(&str, &str)] = &[
    ("no_index", "--no-index"),
    ("no_deps", "--no-deps"),
    ("pre_releases", "--pre"),
    ("no_use_wheel", "--no-binary=:all:"),
    ("no_cache_dir", "--no-cache-dir"),
    ("pip_no_cache_dir", "--no-cache-dir"),
];

/// The boolean parameters that let pip replace installed packages, each with its pip option.
const REPLACING_SWITCHES: &[(&str, &str)] = &[
    ("upgrade", "--upgrade"),
    ("pip_upgrade", "--upgrade"),
    ("force_reinstall", "--force-reinstall"),
    ("ignore_installed", "--ignore-installed"),
    ("pip_ignore_installed", "--ignore-installed"),
];

/// The parameters that have a value, each with its pip option.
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

/// The maximum number of files to copy for one requirements file and its includes. The limit also
/// ends a cycle of includes.
const INCLUDES_MAX: usize = 100;

/// A planned `pip install` command.
pub(super) struct InstallRequest {
    pip: Pip,
    /// The packages to install, such as `django>=4`.
    specifiers: Vec<String>,
    /// The pip options, except those for requirements files and the log.
    options: Vec<String>,
    args: Args,
}

impl InstallRequest {
    /// Translates `args` into the options for installing `specifiers` with `pip`.
    ///
    /// Fails if an argument is malformed.
    pub(super) fn new(
        pip: Pip,
        specifiers: Vec<String>,
        args: &Args,
    ) -> Result<Self, ArgumentError> {
        // Each table maps a Salt argument to a pip option. A switch is an option without a value.
        let mut options = args.options(OPTIONS)?;
        options.extend(
            [args.switches(SWITCHES)?, args.switches(REPLACING_SWITCHES)?]
                .concat()
                .into_iter()
                .map(Into::into),
        );

        // An item of `extra_args` is a single argument, or a map from options to their values.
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

    /// Returns everything that was requested, for display: specifiers, requirements files and
    /// editable packages.
    ///
    /// Fails if one of those arguments is malformed.
    pub(super) fn names(&self) -> Result<Vec<String>, ArgumentError> {
        Ok([
            self.specifiers.clone(),
            self.args.items("requirements")?,
            self.args.texts("editable")?,
        ]
        .concat())
    }

    /// Predicts the packages that pip would install. The list is empty if nothing would change.
    /// Returns `None` if that cannot be known without installing.
    ///
    /// Fails if an argument is malformed, a requirements file cannot be fetched, or pip's report
    /// cannot be parsed.
    pub(super) fn predict(&self, host: &Host) -> Result<Option<Vec<String>>, FunctionError> {
        let requested = self.names()?;

        // An earlier state may still provide pip, the environment or the user. Until then, assume
        // that everything will be installed.
        let Ok(installed) = self.pip.installed(host) else { return Ok(Some(requested)) };
        let is_met = |specifier: &String| match specifier.split_once("==") {
            Some((name, version)) => version_of(&installed, name) == Some(version.trim()),
            None => version_of(&installed, specifier).is_some(),
        };

        // Skip the dry run if only plain names or exact versions are requested, all of them are
        // installed, and no option forces a replacement.
        if requested == self.specifiers
            && requested.iter().all(is_met)
            && (requested.is_empty() || self.args.switches(REPLACING_SWITCHES)?.is_empty())
        {
            return Ok(Some(Vec::new()));
        }

        // pip would check out an editable package even in a dry run.
        if self.args.get("editable").is_some() {
            return Ok(None);
        }

        // Let pip resolve the request. This fails on versions of pip without `--dry-run`. `_files`
        // keeps the temporary copies of the requirements files until pip has run.
        let (dry_run, _files) =
            self.complete_command(host, self.pip.command("install --dry-run --quiet --report=-"))?;
        let Ok(report) = host.output(&dry_run) else { return Ok(None) };
        let planned =
            packages_from_json(&parse(&report)?["install"], "/metadata/name", "/metadata/version");

        // With `force_reinstall`, a planned package counts even if it is already installed.
        let is_forced = self.args.flag("force_reinstall", false)?;
        Ok(Some(packages_not_in(&planned, &if is_forced { Packages::new() } else { installed })))
    }

    /// Returns the `pip install` command, and the temporary directory with its requirements files.
    /// The caller must keep the directory until the command has finished.
    ///
    /// Fails if a requirements file cannot be fetched.
    pub(super) fn install_command(&self, host: &Host) -> Result<(Program, TempDir), FunctionError> {
        self.complete_command(
            host,
            self.pip.command("install").args(self.args.options(&[("log", "--log")])?),
        )
    }

    /// Runs `pip install`. Returns the added packages and the removed packages, each as
    /// `name==version`. An upgrade appears in both lists.
    ///
    /// Fails if pip fails.
    pub(super) fn install(&self, host: &HostMut) -> Result<[Vec<String>; 2], FunctionError> {
        let (install, _files) = self.install_command(host)?;
        let before = self.pip.installed(host)?;
        host.run(&install)?.checked()?;
        let after = self.pip.installed(host)?;
        Ok([packages_not_in(&after, &before), packages_not_in(&before, &after)])
    }

    /// Appends the options, requirements files and specifiers to `command`. Also returns the
    /// temporary directory that holds the copied requirements files.
    fn complete_command(
        &self,
        host: &Host,
        command: Program,
    ) -> Result<(Program, TempDir), FunctionError> {
        // As in Salt, a removed option is an error only if pip has to install something.
        if let Some(name) = removed_arguments(&self.args).first() {
            let message = format!(
                "argument {name} is not allowed here; pip no longer has that option, so remove it"
            );
            return Err(ArgumentError(message).into());
        }

        let (files, dir) = requirement_options(host, &self.args)?;
        Ok((command.args(&self.options).args(files).arg("--").args(&self.specifiers), dir))
    }
}

/// Returns those of `args` that stand for an option that pip has removed.
pub(crate) fn removed_arguments(args: &Args) -> Vec<&'static str> {
    REMOVED_PARAMETERS.split(' ').filter(|name| args.non_empty(name).is_some()).collect()
}

/// Reads package specifiers from the argument `parameter`, which is a list or a comma-separated
/// string.
///
/// A comma can also separate the version conditions or extras of one package, so `a>=1,<2,b` has
/// two specifiers.
///
/// Fails if the argument is malformed.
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

/// Returns a `--requirement` option for each file in the `requirements` argument, and a temporary
/// directory that must outlive the pip command.
///
/// Files from the state tree are copied into that directory, with the files that they include. Only
/// the `user` who runs pip can read it.
///
/// Fails if a file cannot be fetched or written.
pub(crate) fn requirement_options(
    host: &Host,
    args: &Args,
) -> Result<(Vec<String>, TempDir), FunctionError> {
    let failed = cannot("write to", std::env::temp_dir());
    let private = Permissions::from_mode(0o700);
    let dir = tempfile::Builder::new().permissions(private).tempdir().map_err(&failed)?;
    let mut options = Vec::new();
    for url in args.items("requirements")? {
        let path = match SaltUrl::parse(&url) {
            Some(SaltUrl { path, saltenv }) => {
                copy_with_includes(host, path, saltenv.unwrap_or(args.saltenv()), dir.path())?
            }
            None => url.into(),
        };
        options.push(format!("--requirement={}", path.display()));
    }

    let owner = args.non_empty_line("user")?.and_then(|user| host.uid(&user));
    std::os::unix::fs::chown(&dir, owner, None).map_err(&failed)?;
    Ok((options, dir))
}

/// Copies the requirements file `root` from the state tree into `dir`, with all the files that it
/// includes by a relative path. Returns the path of the copy of `root`.
fn copy_with_includes(
    host: &Host,
    root: &str,
    saltenv: &str,
    dir: &Path,
) -> Result<PathBuf, FunctionError> {
    let root = resolve_relative(Path::new(""), root);
    let mut pending = vec![root.clone()];
    for _ in 0..INCLUDES_MAX {
        let Some(path) = pending.pop() else { break };

        // Copy the file to the same relative path, so that its includes still resolve.
        let content = host.fetch(&format!("salt://{}", path.display()), saltenv)?.bytes()?;
        let copy = dir.join(&path);
        let write = || {
            std::fs::create_dir_all(copy.parent().unwrap_or(dir))?;
            std::fs::write(&copy, &content)?;
            // Set the modes explicitly, because the minion's umask may lock out the user who runs
            // pip.
            let mut inside = copy.ancestors().take_while(|path| *path != dir);
            inside
                .try_for_each(|path| std::fs::set_permissions(path, Permissions::from_mode(0o755)))
        };

        write().map_err(cannot("write", &copy))?;

        // Queue the files that this file includes with a line such as `-r other.txt`. Absolute
        // paths and URLs need no copy.
        for line in String::from_utf8_lossy(&content).lines() {
            let included = ["--requirement", "--constraint", "-r", "-c"]
                .iter()
                .find_map(|option| line.trim().strip_prefix(option));
            let included =
                included.and_then(|rest| rest.trim_start_matches('=').split_whitespace().next());
            pending.extend(
                included
                    .filter(|name| !name.starts_with('/') && !name.contains("://"))
                    .map(|name| resolve_relative(&path, name)),
            );
        }
    }

    Ok(dir.join(root))
}

/// Resolves the relative path `name` against the directory of `file`. `..` never leads above the
/// root of the state tree.
fn resolve_relative(file: &Path, name: &str) -> PathBuf {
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
