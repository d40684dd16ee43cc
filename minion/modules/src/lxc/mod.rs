//! The `lxc.*` functions and states, which manage Linux containers as Salt 3006 does. The cloud
//! driver `lxc` uses [`Container`] and [`Source`] too.

mod container;
mod info;
mod source;
mod states;

pub use container::{Container, DEFAULT_PATH, State};
pub use source::Source;
pub(crate) use source::ineffective_arguments;
pub(crate) use states::STATES;

use crate::{Args, ArgumentError, Function, FunctionError, FunctionResult, Host, HostMut, Limit};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::path::PathBuf;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("lxc.clone", |host, args| {
        create(host, &args.clone().with("clone_from", args.required_text("orig")?))
    }),
    Function::writes("lxc.create", create),
    Function::writes("lxc.destroy", destroy),
    Function::reads("lxc.exists", |host, args| {
        Ok(json!(container_of(args)?.state(host)?.is_some()).into())
    }),
    Function::writes("lxc.freeze", freeze),
    Function::reads(
        "lxc.info",
        |host, args| Ok(info::describe(host, &container_of(args)?)?.into()),
    ),
    Function::reads("lxc.list", list),
    Function::writes("lxc.run", run),
    Function::writes("lxc.start", |host, args| {
        resume(host, args, State::Frozen, "is frozen, use lxc.unfreeze")
    }),
    Function::reads("lxc.state", |host, args| Ok(json!(container_of(args)?.state(host)?).into())),
    Function::writes("lxc.stop", stop),
    Function::writes("lxc.unfreeze", |host, args| {
        resume(host, args, State::Stopped, "is stopped, use lxc.start")
    }),
];

pub(crate) const LIMITS: &[Limit] = &[
    Limit::arguments(&["image", "network_profile", "nic_opts", "profile"])
        .of_states(&["lxc.present"])
        .of_functions(&["lxc.clone", "lxc.create"]),
    Limit::arguments(&["chroot_fallback", "lxc_config", "use_vt"]).of_functions(&["lxc.*"]),
    Limit::options(&["lxc.vgname"]).of_states(&["lxc.present"]).of_functions(&["lxc.create"]),
    Limit::config(&["lxc.root_path"]).of_states(&["lxc.*"]).of_functions(&["lxc.*"]),
];

/// The variables that `lxc.run` passes into the container by default.
const KEPT_VARIABLES: &str = "http_proxy,https_proxy,no_proxy";

/// Returns the container that the arguments `name` and `path` refer to.
fn container_of(args: &Args) -> Result<Container, ArgumentError> {
    Container::new(&path_of(args)?, &args.required_text("name")?)
}

/// Returns the directory of all containers.
fn path_of(args: &Args) -> Result<PathBuf, ArgumentError> {
    Ok(absolute_path(args, "path")?.unwrap_or_else(|| DEFAULT_PATH.into()))
}

/// Returns the path in the argument `name`, or `None` if it is not set. Fails if it is relative.
fn absolute_path(args: &Args, name: &str) -> Result<Option<PathBuf>, ArgumentError> {
    match args.non_empty_text(name)? {
        Some(path) if !path.starts_with('/') => {
            Err(ArgumentError(format!("{name} is {path:?}; use an absolute path")))
        }
        path => Ok(path.map(Into::into)),
    }
}

fn list(host: &Host, args: &Args) -> FunctionResult {
    let limit = args.choice("limit", &["running", "stopped", "frozen"])?;
    let has_details = args.flag("extra", false)?;

    let mut found = Vec::new();
    for container in Container::all(host, &path_of(args)?)? {
        found.push((container.state(host)?.map(State::name), container));
    }

    let group = |wanted: &str| -> Result<Value, FunctionError> {
        let members = found.iter().filter(|(state, _)| *state == Some(wanted));
        if !has_details {
            return Ok(members.map(|(_, container)| container.name()).collect());
        }

        let mut details = Map::new();
        for (_, container) in members {
            details.insert(container.name().into(), info::describe(host, container)?);
        }
        Ok(details.into())
    };

    let value = match limit {
        Some(state) => group(state)?,
        None => json!({
            "running": group("running")?,
            "stopped": group("stopped")?,
            "frozen": group("frozen")?,
        }),
    };
    Ok(value.into())
}

/// Implements `lxc.create` and `lxc.clone`.
fn create(host: &HostMut, args: &Args) -> FunctionResult {
    let container = container_of(args)?;
    let program = Source::parse(&path_of(args)?, args)?.program(host, &container)?;

    container.create(host, &program, None, "")?;
    Ok(json!({"result": true, "state": {"old": null, "new": State::Stopped}}).into())
}

fn destroy(host: &HostMut, args: &Args) -> FunctionResult {
    let container = container_of(args)?;
    let old = state_before_removal(host, args, &container)?;
    let old = old.ok_or_else(|| container.error("does not exist"))?;

    container.destroy(host)?;
    Ok(json!({"result": true, "state": {"old": old, "new": null}}).into())
}

/// Returns the state of a container that is to be destroyed, or `None` if there is nothing to
/// remove. Fails if the container is in use, unless the argument `stop` is set.
fn state_before_removal(
    host: &Host,
    args: &Args,
    container: &Container,
) -> Result<Option<&'static str>, FunctionError> {
    let may_kill = args.flag("stop", false)?;
    match container.state(host)? {
        None => Ok(container.is_incomplete(host)?.then_some("incomplete")),
        Some(state) if may_kill || state == State::Stopped => Ok(Some(state.name())),
        Some(_) => Err(container.error("is not stopped; stop it, or set stop=True")),
    }
}

/// Implements `lxc.start` and `lxc.unfreeze`. Each fails with `problem` for a container in the
/// state `refused`, which is the business of the other.
fn resume(host: &HostMut, args: &Args, refused: State, problem: &str) -> FunctionResult {
    let container = container_of(args)?;
    let old = container.existing_state(host)?;
    if old == refused {
        return Err(container.error(problem));
    }

    container.change_state(host, State::Running)?;
    Ok(transition(&container, old, State::Running).into())
}

fn stop(host: &HostMut, args: &Args) -> FunctionResult {
    let container = container_of(args)?;
    let old = container.existing_state(host)?;

    if args.flag("kill", false)? && old != State::Stopped {
        container.kill(host)?;
    } else {
        container.change_state(host, State::Stopped)?;
    }
    Ok(transition(&container, old, State::Stopped).into())
}

fn freeze(host: &HostMut, args: &Args) -> FunctionResult {
    let container = container_of(args)?;
    let old = container.existing_state(host)?;
    if !args.flag("start", false)? && old == State::Stopped {
        return Err(container.error("is stopped; start it, or set start=True"));
    }

    container.change_state(host, State::Frozen)?;
    let mut value = transition(&container, old, State::Frozen);
    if old == State::Stopped {
        value["started"] = true.into();
    }
    Ok(value.into())
}

/// Returns Salt's report that `container` has gone from the state `old` to the state `new`.
fn transition(container: &Container, old: State, new: State) -> Value {
    let mut value = json!({"result": true, "state": {"old": old, "new": new}});
    if old == new {
        value["comment"] =
            format!("Container '{}' already {}", container.name(), new.name()).into();
    }
    value
}

/// Implements `lxc.run`. As in Salt, the command follows `lxc-attach` on one command line, so the
/// host's shell interprets its pipes and redirections.
fn run(host: &HostMut, args: &Args) -> FunctionResult {
    let container = container_of(args)?;
    let preserves_state = args.flag("preserve_state", true)?;

    // Only names go on the command line, because the address of a proxy can contain a password.
    let variables = kept_variables(host, args)?;
    let attach = container
        .tool(host, "lxc-attach --clear-env --keep-var=PATH")
        .args(variables.keys().map(|name| format!("--keep-var={name}")));
    let prefix = shlex::try_join(attach.words.iter().map(String::as_str))
        .map_err(|_| ArgumentError("path contains a NUL byte; remove it".into()))?;
    let line = format!("{prefix} -- {}", args.required_text("cmd")?);

    let old = container.existing_state(host)?;
    if args.flag("no_start", false)? && old != State::Running {
        return Err(container.error("is not running; start it, or remove no_start"));
    }

    container.change_state(host, State::Running)?;
    let result = crate::cmd::run(host, &args.clone().with("cmd", line).with("env", variables));
    if preserves_state && old != State::Running {
        container.change_state(host, old)?;
    }
    result
}

/// Returns the minion's environment variables that the argument `keep_env` selects.
fn kept_variables(host: &Host, args: &Args) -> Result<Map, ArgumentError> {
    let mut variables = crate::environ::variables(host);
    let names = match args.get("keep_env") {
        Some(Value::Bool(true)) => return Ok(variables),
        Some(Value::Bool(false)) => String::new(),
        None if !args.was_passed("keep_env") => KEPT_VARIABLES.into(),
        _ => args.texts("keep_env")?.join(","),
    };

    variables.retain(|name, _| names.split(',').any(|kept| kept == name));
    Ok(variables)
}
