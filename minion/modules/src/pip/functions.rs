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
use std::path::Path;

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
/// that path, pip runs as that user. Fails if more than one user other than root could put code
/// there.
fn read_only_pip(host: &Host, args: &Args) -> Result<Pip, FunctionError> {
    let pip = Pip::from_args(host, args)?;
    let Some(bin_env) = args
        .non_empty_line("bin_env")?
        .filter(|path| path.contains('/') && rustix::process::geteuid().is_root())
    else {
        return Ok(pip);
    };

    let program = if host.is_file(&bin_env) {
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

    // Examine the executable and all its parent directories, both as given and with links resolved.
    // Collect the owners other than root, and look for parts that are writable by everyone, or by
    // the group if root owns them.
    let mut owners = BTreeSet::new();
    let mut is_writable_by_others = false;
    for part in program.ancestors().chain(host.resolve(&program).ancestors()) {
        let metadata = host
            .symlink_metadata(part)?
            .filter(|_| part.is_absolute())
            .ok_or_else(not_found_error)?;
        let is_sticky = metadata.mode() & 0o1000 != 0;
        let is_world_writable = metadata.mode() & 0o002 != 0;
        let is_group_writable = metadata.mode() & 0o020 != 0;

        // The mode of a link is meaningless, and a sticky directory above the environment
        // (such as /tmp) does not let others replace its entries.
        let is_protected = metadata.is_symlink() || (is_sticky && !part.starts_with(&bin_env));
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
