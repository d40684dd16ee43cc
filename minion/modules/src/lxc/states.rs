//! The `lxc.*` states. They manage the existence and the state of a container, but not its
//! configuration.

use super::{Container, Source, State, container_of, path_of, state_before_removal};
use crate::{Args, CheckOutcome, CheckResult, Host, StateFunction, parameters, server_state};
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[
    server_state!("lxc.absent", parameters!("name, stop=False, path=None"), check_absent),
    server_state!("lxc.frozen", parameters!("name, start=True, path=None"), check_frozen),
    server_state!(
        "lxc.present",
        parameters!(
            "name, running=None, clone_from=None, snapshot=False, profile=None, \
             network_profile=None, template=None, options=None, image=None, config=None, \
             fstype=None, size=None, backing=None, vgname=None, lvname=None, thinpool=None, \
             path=None"
        ),
        check_present,
    ),
    server_state!("lxc.running", parameters!("name, restart=False, path=None"), check_running),
    server_state!("lxc.stopped", parameters!("name, kill=False, path=None"), check_stopped),
];

fn check_present(host: &Host, args: &Args) -> CheckResult {
    let container = container_of(args)?;
    let ignored = super::ineffective_arguments(args).into_iter();
    let effective = ignored.fold(args.clone(), |args, name| args.with(name, json!(null)));
    let source = Source::parse(&path_of(args)?, &effective)?;
    let running = args.optional_flag("running")?;
    let wanted = if running == Some(true) { State::Running } else { State::Stopped };

    if let Some(old) = container.state(host)? {
        if running.is_none() {
            return CheckOutcome::in_sync(format!("{} already exists", subject(&container)));
        }
        return check_transition(container, old, wanted);
    }

    let program = source.program(host, &container)?;
    let verb = source.original().map_or("created".into(), |name| format!("cloned from '{name}'"));
    let changes = json!({"state": {"old": null, "new": wanted}});
    CheckOutcome::known_change(&subject(&container), &verb, changes, move |host| {
        container.create(host, &program, None, "")?;
        container.change_state(host, wanted)
    })
}

fn check_absent(host: &Host, args: &Args) -> CheckResult {
    let container = container_of(args)?;
    let subject = subject(&container);
    let Some(old) = state_before_removal(host, args, &container)? else {
        return CheckOutcome::in_sync(format!("{subject} does not exist"));
    };

    let changes = json!({"state": {"old": old, "new": null}});
    CheckOutcome::known_change(&subject, "destroyed", changes, move |host| container.destroy(host))
}

fn check_running(host: &Host, args: &Args) -> CheckResult {
    let container = container_of(args)?;
    let restarts = args.flag("restart", false)?;
    let old = container.existing_state(host)?;
    if !restarts || old == State::Stopped {
        return check_transition(container, old, State::Running);
    }

    let mut changes = json!({"restarted": true});
    if old == State::Frozen {
        changes["state"] = json!({"old": old, "new": State::Running});
    }
    CheckOutcome::known_change(&subject(&container), "restarted", changes, move |host| {
        container.change_state(host, State::Stopped)?;
        container.change_state(host, State::Running)
    })
}

fn check_stopped(host: &Host, args: &Args) -> CheckResult {
    let container = container_of(args)?;
    let kills = args.flag("kill", false)?;
    let old = container.existing_state(host)?;
    if !kills || old == State::Stopped {
        return check_transition(container, old, State::Stopped);
    }

    let subject = subject(&container);
    let changes = json!({"state": {"old": old, "new": State::Stopped}});
    CheckOutcome::known_change(&subject, "force-stopped", changes, move |host| container.kill(host))
}

fn check_frozen(host: &Host, args: &Args) -> CheckResult {
    let container = container_of(args)?;
    let may_start = args.flag("start", true)?;
    let old = container.existing_state(host)?;
    if !may_start && old == State::Stopped {
        return Err(container.error("is stopped; start it, or set start=True"));
    }

    check_transition(container, old, State::Frozen)
}

/// Plans to bring `container` from the state `old` into the state `new`.
fn check_transition(container: Container, old: State, new: State) -> CheckResult {
    let subject = subject(&container);
    if old == new {
        return CheckOutcome::in_sync(format!("{subject} is already {}", new.name()));
    }

    let mut changes = json!({"state": {"old": old, "new": new}});
    let verb = match new {
        State::Running if old == State::Frozen => "unfrozen",
        State::Running => "started",
        State::Frozen if old == State::Stopped => {
            changes["started"] = true.into();
            "started and frozen"
        }
        State::Frozen | State::Stopped => new.name(),
    };
    CheckOutcome::known_change(&subject, verb, changes, move |host| {
        container.change_state(host, new)
    })
}

fn subject(container: &Container) -> String {
    format!("Container '{}'", container.name())
}
