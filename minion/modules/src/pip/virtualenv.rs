//! The `virtualenv.managed` state. The environment is created with `virtualenv` if the host has it,
//! and otherwise with Python's `venv` module.

use super::Pip;
use super::requirements::{InstallRequest, specifiers};
use crate::limit::Layer;
use crate::{
    Access, Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Program,
    StateFunction, StateResult, parameters, python,
};
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[StateFunction {
    name: "virtualenv.managed",
    parameters: parameters!(
        "name, venv_bin=None, requirements=None, system_site_packages=False, distribute=False, \
         use_wheel=False, clear=False, python=None, extra_search_dir=None, never_download=None, \
         prompt=None, user=None, cwd=None, index_url=None, extra_index_url=None, \
         pre_releases=False, no_deps=False, pip_download=None, pip_download_cache=None, \
         pip_exists_action=None, pip_ignore_installed=False, proxy=None, use_vt=False, \
         env_vars=None, no_use_wheel=False, pip_upgrade=False, pip_pkgs=None, \
         pip_no_cache_dir=False, pip_cache_dir=None, process_dependency_links=False, \
         no_binary=None, **kwargs"
    ),
    check: managed,
    watch: None,
}];

/// Checks the `virtualenv.managed` state. The change creates or clears the environment if
/// necessary, and then installs the requested packages.
fn managed(host: &Host, args: &Args) -> CheckResult {
    let name = args.required_text("name")?;
    if !name.starts_with('/') {
        return Err(ArgumentError(format!(
            "invalid virtual environment name {name}; specify an absolute path"
        ))
        .into());
    }

    let python = format!("{name}/bin/python");
    let request = InstallRequest::new(
        Pip::new(host, Some(python.clone()), args)?,
        specifiers(args, "pip_pkgs")?,
        args,
    )?;

    // The `activate` script is written last. If it is missing, an earlier run was killed while it
    // created the environment.
    let exists = host.is_file(&python) && host.is_file(format!("{name}/bin/activate"));
    let clears = exists && args.flag("clear", false)?;
    let creation =
        (!exists || clears).then(|| creation_command(host, &name, clears, args)).transpose()?;

    // A new or cleared environment needs all requested packages. Otherwise, ask pip.
    let has_packages = !request.names()?.is_empty();
    let predicted_packages = if creation.is_none() && has_packages {
        request.predict(host)?
    } else {
        Some(request.names()?)
    };

    // `verb` is for the comment of a dry run, and `comment` is for a real run.
    let (verb, comment) = match (exists, clears) {
        (false, _) => ("created", "Created new virtualenv"),
        (true, true) => ("cleared", "Cleared existing virtualenv"),
        (true, false) if predicted_packages.as_ref().is_some_and(Vec::is_empty) => {
            return CheckOutcome::in_sync("virtualenv exists");
        }
        (true, false) => ("updated", "virtualenv exists"),
    };

    let predicted = StateResult::new(
        format!("Virtualenv {name} is set to be {verb}"),
        json!({"packages": {"new": predicted_packages}}),
    );

    let interpreter = Program { group: args.non_empty_line("group")?, ..Program::new(python) };
    let version_command = interpreter.arg("--version").runas(args.non_empty_line("user")?);
    let apply = move |host: &HostMut| {
        let mut changes = json!({});
        if let Some(creation) = creation {
            host.run(&creation)?.checked()?;
            changes["new"] = json!(host.output(&version_command)?);
        }

        if has_packages {
            match request.install(host) {
                Err(failure) => {
                    return Ok(StateResult::new(format!("{comment}\n{failure}"), changes).failed());
                }
                Ok([new, old]) if new != old => {
                    changes["packages"] = json!({"new": new, "old": old});
                }
                Ok(_) => {}
            }
        }

        Ok(StateResult::new(comment, changes))
    };

    // Without a prediction from pip, only a real run can tell whether anything changes.
    if predicted_packages.is_some() {
        CheckOutcome::needs_change(predicted, apply)
    } else {
        CheckOutcome::may_change(predicted, apply)
    }
}

/// Builds the command that creates the virtual environment in `dir`. If `clears` is set, the
/// command first empties an existing environment.
fn creation_command(
    host: &Host,
    dir: &str,
    clears: bool,
    args: &Args,
) -> Result<Program, FunctionError> {
    let configured = [Layer::Pillar, Layer::Config]
        .into_iter()
        .find_map(|layer| host.tree().setting(layer, "venv_bin").filter(python::is_true));
    let venv_bin = args.non_empty_line("venv_bin")?.or(configured.as_ref().map(python::text));
    let mut interpreter = args.non_empty_line("python")?;

    // Prefer the `virtualenv` program. `None` means that Python's own `venv` module is used
    // instead.
    let virtualenv = match venv_bin {
        Some(name) if matches!(name.as_str(), "venv" | "pyvenv") => None,
        Some(path) if is_interpreter(&path) => {
            interpreter = interpreter.or(Some(path));
            None
        }
        Some(executable) => Some(Program::new(executable)),
        None => host.has_tool("virtualenv").then(|| host.tool("virtualenv")),
    };

    let mut options = args.options(&[("extra_search_dir", "--extra-search-dir")])?;
    let never_download = args.switches(&[("never_download", "--never-download")])?;
    options.extend(never_download.into_iter().map(String::from));

    let program = match virtualenv {
        Some(virtualenv) => virtualenv.args(args.options(&[("python", "--python")])?).args(options),
        None if options.is_empty() => {
            interpreter.map_or_else(|| host.tool("python3"), Program::new).args(["-m", "venv"])
        }
        None => {
            return Err(ArgumentError(
                "Python's venv module supports neither extra_search_dir nor never_download; remove \
                 them, or set venv_bin to virtualenv"
                    .into(),
            )
            .into());
        }
    };

    let program = Program { group: args.non_empty_line("group")?, ..program };

    // `path_arg` adds `dir` as an argument, and `uses` only declares a path. `Access::Execute` says
    // that code runs from the path, so root refuses it if another user can change it.
    Ok(program
        .args(args.switches(&[("system_site_packages", "--system-site-packages")])?)
        .args(args.options(&[("prompt", "--prompt")])?)
        .args(clears.then_some("--clear"))
        .path_arg("", dir, Access::Execute)
        .uses(args.non_empty_line("python")?.filter(|python| python.contains('/')), Access::Execute)
        .uses(args.texts("extra_search_dir")?, Access::Execute)
        .runas(args.non_empty_line("user")?))
}

/// Returns whether `path` names a Python interpreter, such as `/usr/bin/python3.12`.
fn is_interpreter(path: &str) -> bool {
    let file = path.rsplit('/').next().unwrap_or(path);
    matches!(file.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.'), "python" | "pypy")
}
