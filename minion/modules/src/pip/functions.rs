//! The execution functions `pip.*`.
//!
//! **Invariant.** A function that only reads runs an environment's code as the user that could have
//! put it there: the right to call `pip.list` is no way to root.

use super::requirements::{self, Request, specifiers};
use super::{Pip, packages, parse, version_of};
use crate::{Args, Function, FunctionError, Host, HostMut, Outcomes, Ran, Returned};
use saltern_wire::Value;
use serde_json::json;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("pip.freeze", |host, args| {
        Ok(host
            .output(&reader(host, args)?.command("freeze --all"))?
            .lines()
            .collect::<Value>()
            .into())
    }),
    Function::writes("pip.install", install),
    Function::reads("pip.is_installed", |host, args| {
        Ok(json!(
            version_of(&reader(host, args)?.installed(host)?, &args.required_text("pkgname")?)
                .is_some()
        )
        .into())
    }),
    Function::reads("pip.list", list),
    Function::reads("pip.list_upgrades", |host, args| {
        let outdated =
            host.output(&reader(host, args)?.command("list --outdated --format=json"))?;
        Ok(json!(packages(&parse(&outdated)?, "/name", "/latest_version")).into())
    }),
    Function::writes("pip.uninstall", |host, args| {
        uninstall(host, &specifiers(args, "pkgs")?, args).map(returned)
    }),
    Function::reads("pip.version", |host, args| {
        Ok(json!(host.output(&reader(host, args)?.command("--version"))?.split(' ').nth(1)).into())
    }),
];

fn reader(host: &Host, args: &Args) -> Result<Pip, FunctionError> {
    let pip = Pip::of(host, args)?;
    let Some(bin_env) = args
        .filled_line("bin_env")?
        .filter(|path| path.contains('/') && rustix::process::geteuid().is_root())
    else {
        return Ok(pip);
    };

    let program = if host.is_file(&bin_env) {
        Path::new(&bin_env).into()
    } else {
        Path::new(&bin_env).join("bin/python")
    };
    let missing = || {
        FunctionError::Failed(format!(
            "bin_env has to be an absolute path that exists, not {bin_env}"
        ))
    };

    let mut owners = BTreeSet::new();
    let mut is_open = false;
    for part in program.ancestors().chain(host.resolve(&program).ancestors()) {
        let found =
            host.symlink_metadata(part)?.filter(|_| part.is_absolute()).ok_or_else(missing)?;
        let is_guarded =
            found.is_symlink() || (found.mode() & 0o1000 != 0 && !part.starts_with(&bin_env));
        is_open |= !is_guarded
            && (found.mode() & 0o002 != 0 || (found.uid() == 0 && found.mode() & 0o020 != 0));
        owners.extend(Some(found.uid()).filter(|uid| *uid != 0));
    }

    if is_open || owners.len() > 1 {
        return Err(FunctionError::Failed(format!(
            "More than one user can put code into {bin_env}: ask its pip by cmd.run"
        )));
    }

    Ok(match owners.first() {
        Some(owner) => Pip { program: pip.program.runas(Some(owner.to_string())), ..pip },
        None => pip,
    })
}

fn list(host: &Host, args: &Args) -> Outcomes {
    let mut installed = reader(host, args)?.installed(host)?;
    let prefix = args.text("prefix")?.unwrap_or_default();
    installed.retain(|name, _| name.to_lowercase().starts_with(&prefix.to_lowercase()));
    Ok(json!(installed).into())
}

fn install(host: &HostMut, args: &Args) -> Outcomes {
    let (install, _files) = Request::new(Pip::of(host, args)?, specifiers(args, "pkgs")?, args)?
        .install_command(host)?;
    host.run(&install).map(returned)
}

pub(super) fn uninstall(
    host: &HostMut,
    names: &[String],
    args: &Args,
) -> Result<Ran, FunctionError> {
    let (files, _dir) = requirements::files(host, args)?;
    let options = args.options(&[("log", "--log"), ("timeout", "--timeout")])?;
    host.run(
        &Pip::of(host, args)?
            .command("uninstall --yes")
            .args(options)
            .args(files)
            .arg("--")
            .args(names),
    )
}

fn returned(ran: Ran) -> Returned {
    Returned { value: ran.to_value(), retcode: ran.retcode }
}
