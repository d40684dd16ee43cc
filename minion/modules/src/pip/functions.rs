//! The `pip.*` execution functions.
//!
//! Even a read-only function runs code from the Python environment. It runs that code as the user
//! who could have put it there, so that permission to call `pip.list` cannot be used to gain root.

use super::requirements::{self, InstallRequest, specifiers};
use super::{Pip, packages_from_json, parse, version_of};
use crate::{
    Args, Function, FunctionError, FunctionOutput, FunctionResult, Host, HostMut, ProgramOutput,
};
use saltern_wire::Value;
use serde_json::json;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("pip.freeze", |host, args| {
        Ok(host
            .output(&read_only_pip(host, args)?.command("freeze --all"))?
            .lines()
            .collect::<Value>()
            .into())
    }),
    Function::writes("pip.install", install),
    Function::reads("pip.is_installed", |host, args| {
        Ok(json!(
            version_of(
                &read_only_pip(host, args)?.installed(host)?,
                &args.required_text("pkgname")?
            )
            .is_some()
        )
        .into())
    }),
    Function::reads("pip.list", list),
    Function::reads("pip.list_upgrades", |host, args| {
        let outdated =
            host.output(&read_only_pip(host, args)?.command("list --outdated --format=json"))?;
        Ok(json!(packages_from_json(&parse(&outdated)?, "/name", "/latest_version")).into())
    }),
    Function::writes("pip.uninstall", |host, args| {
        uninstall(host, &specifiers(args, "pkgs")?, args).map(return_with_retcode)
    }),
    Function::reads("pip.version", |host, args| {
        Ok(json!(host.output(&read_only_pip(host, args)?.command("--version"))?.split(' ').nth(1))
            .into())
    }),
];

/// Returns a pip runner for a read-only execution function, such as `pip.list`. `bin_env` is the
/// argument that names a virtual environment or an executable.
///
/// Running pip executes code from `bin_env`. So if the minion is root and another user owns part of
/// that path or of [what Python loads](loaded_paths), pip runs as that user. Fails if more than one
/// user other than root could put code there.
fn read_only_pip(host: &Host, args: &Args) -> Result<Pip, FunctionError> {
    let pip = Pip::from_args(host, args)?;
    let Some(bin_env) = args
        .non_empty_line("bin_env")?
        .filter(|path| path.contains('/') && rustix::process::geteuid().is_root())
    else {
        return Ok(pip);
    };

    let program: PathBuf = if host.is_file(&bin_env) {
        Path::new(&bin_env).into()
    } else {
        Path::new(&bin_env).join("bin/python")
    };
    let not_found_error = || {
        FunctionError::Failed(format!(
            "invalid bin_env {bin_env}; specify the absolute path of an existing virtual \
             environment, pip or Python"
        ))
    };

    // Examine the executable, what it loads and all their parent directories, both as given and
    // with links resolved.
    let resolved = host.resolve(&program);
    let mut loaded = loaded_paths(host, &program)?;
    loaded.extend(loaded_paths(host, &resolved)?);
    let paths = [&program, &resolved].into_iter().chain(&loaded);
    let parts: BTreeSet<&Path> = paths.flat_map(|path| path.ancestors()).collect();

    // Collect the owners other than root, and look for parts that are writable by everyone, or by
    // the group if root owns them.
    let mut owners = BTreeSet::new();
    let mut is_writable_by_others = false;
    for part in parts {
        let metadata = host
            .symlink_metadata(part)?
            .filter(|_| part.is_absolute())
            .ok_or_else(not_found_error)?;
        let is_sticky = metadata.mode() & 0o1000 != 0;
        let is_world_writable = metadata.mode() & 0o002 != 0;
        let is_group_writable = metadata.mode() & 0o020 != 0;

        // The mode of a link is meaningless, and a sticky directory above the environment
        // (such as /tmp) does not let others replace its entries.
        let is_above = !part.starts_with(&bin_env) && !loaded.contains(part);
        let is_protected = metadata.is_symlink() || (is_sticky && is_above);
        is_writable_by_others |=
            !is_protected && (is_world_writable || (metadata.uid() == 0 && is_group_writable));
        if metadata.uid() != 0 {
            owners.insert(metadata.uid());
        }
    }

    if is_writable_by_others || owners.len() > 1 {
        return Err(FunctionError::Failed(format!(
            "cannot run pip from {bin_env} safely: more than one user can write to that path; fix \
             its owners and modes, or run pip with cmd.run"
        )));
    }

    Ok(match owners.first() {
        Some(owner) => Pip { program: pip.program.runas(Some(owner.to_string())), ..pip },
        None => pip,
    })
}

/// Returns the existing paths that decide which code runs when `program`, the Python or pip of an
/// environment, starts. These are `pyvenv.cfg`, the directories down to `site-packages`, the
/// entries of that directory, and the package `pip`. A link is returned together with its target.
fn loaded_paths(host: &Host, program: &Path) -> Result<BTreeSet<PathBuf>, FunctionError> {
    let Some(bin) = program.parent() else { return Ok(BTreeSet::new()) };
    let environment = host.resolve(bin.parent().unwrap_or(bin));
    let mut paths = vec![host.resolve(bin).join("pyvenv.cfg"), environment.join("pyvenv.cfg")];

    for lib in ["lib", "lib64"].map(|name| environment.join(name)) {
        for version in host.children(host.resolve(&lib))? {
            // The directory has a name such as `python3.11` or `pypy3.9`.
            if !version.file_name().unwrap_or_default().as_encoded_bytes().starts_with(b"py") {
                continue;
            }

            let site = host.resolve(&version).join("site-packages");
            let pip = host.walk(host.resolve(site.join("pip")), usize::MAX)?;
            paths.extend(pip.into_iter().map(|(path, _)| path));
            paths.extend(host.children(host.resolve(&site))?);
            paths.extend([site, version]);
        }
        paths.push(lib);
    }

    let mut existing = BTreeSet::new();
    for path in paths.into_iter().flat_map(|path| [host.resolve(&path), path]) {
        if host.symlink_metadata(&path)?.is_some() {
            existing.insert(path);
        }
    }
    Ok(existing)
}

/// Implements `pip.list`, which returns the installed packages whose names begin with `prefix`.
fn list(host: &Host, args: &Args) -> FunctionResult {
    let mut installed = read_only_pip(host, args)?.installed(host)?;
    let prefix = args.text("prefix")?.unwrap_or_default();
    installed.retain(|name, _| name.to_lowercase().starts_with(&prefix.to_lowercase()));
    Ok(json!(installed).into())
}

fn install(host: &HostMut, args: &Args) -> FunctionResult {
    let (install, _files) =
        InstallRequest::new(Pip::from_args(host, args)?, specifiers(args, "pkgs")?, args)?
            .install_command(host)?;
    host.run(&install).map(return_with_retcode)
}

/// Runs `pip uninstall` for `names` and for the packages in the `requirements` files.
///
/// Fails if an argument is malformed or pip cannot be started. The caller must check pip's exit
/// code.
pub(super) fn uninstall(
    host: &HostMut,
    names: &[String],
    args: &Args,
) -> Result<ProgramOutput, FunctionError> {
    let (files, _dir) = requirements::requirement_options(host, args)?;
    let options = args.options(&[("log", "--log"), ("timeout", "--timeout")])?;
    host.run(
        &Pip::from_args(host, args)?
            .command("uninstall --yes")
            .args(options)
            .args(files)
            .arg("--")
            .args(names),
    )
}

/// Returns pip's output as the function's return, with pip's exit code as the retcode.
fn return_with_retcode(output: ProgramOutput) -> FunctionOutput {
    FunctionOutput { value: output.to_value(), retcode: output.retcode }
}
