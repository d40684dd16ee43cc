//! The `service.*` functions and states, for systemd, OpenRC and Debian's init scripts.
//!
//! A name always refers to exactly one service. Paths and patterns are rejected, although
//! `systemctl` would accept them.
//!
//! systemd is told to reload changed unit files before an action on a service. A check never causes
//! such a reload.

mod functions;
mod openrc;
mod states;
mod systemd;
mod sysv;

pub(crate) use functions::FUNCTIONS;
pub(crate) use states::STATES;

use crate::reversal::{self, CallKind, Reversal, UndoPhase};
use crate::{Args, ArgumentError, FunctionError, Host, HostMut, Limit};
use serde_json::json;
use std::collections::BTreeSet;

/// A file that exists only while OpenRC is running.
const OPENRC_MARKER: &str = "/run/openrc/softlevel";

/// The hidden argument that marks a restart or reload as a step of an undo.
const UNDOING_ARGUMENT: &str = "__undoing__";

/// The features of Salt's `service` module that are not built in.
pub(crate) const LIMITS: &[Limit] = &[
    Limit::arguments(&["root"]).of_states(&["service.*"]),
    Limit::config(&["providers:service"]).of_states(&["service.*"]).of_functions(&["service.*"]),
];

/// The current status of a service.
#[derive(Debug, Clone, Copy, Default)]
struct Status {
    /// Whether the init system knows the service.
    available: bool,
    running: bool,
    /// Whether the service is starting or stopping, for example between two crashes. Such a service
    /// counts as neither running nor dead.
    in_transition: bool,
    /// Whether the service starts at boot. `None` if it cannot be enabled or disabled, like a
    /// static systemd unit.
    enabled: Option<bool>,
}

/// An operation that the init system can perform on a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Start,
    Stop,
    Restart,
    Reload,
    ForceReload,
    Enable,
    Disable,
}

/// A filter for listing services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Selection {
    All,
    Enabled,
    Disabled,
    Running,
}

/// An init system that manages the host's services.
trait Provider {
    /// Returns the status of the service `name`.
    fn status(&self, host: &Host, name: &str, args: &Args) -> Result<Status, FunctionError>;
    /// Returns the names of the services that match `selection`.
    fn list(&self, host: &Host, selection: Selection) -> Result<BTreeSet<String>, FunctionError>;
    /// Performs `action` on the service `name`.
    fn perform(
        &self,
        host: &HostMut,
        name: &str,
        action: Action,
        args: &Args,
    ) -> Result<(), FunctionError>;
}

/// Detects the host's init system. Fails if it is neither OpenRC nor systemd, unless the host is a
/// Debian system.
fn provider(host: &Host) -> Result<&'static dyn Provider, FunctionError> {
    if host.is_file(OPENRC_MARKER) {
        Ok(&openrc::OpenRc)
    } else if host.has_systemd() {
        Ok(&systemd::Systemd)
    } else if host.grain("os_family") == Some("Debian") {
        Ok(&sysv::SysV)
    } else {
        Err(FunctionError::Failed(
            "cannot manage services: neither systemd nor OpenRC is running on this host; start or \
             stop the program with cmd.run"
                .into(),
        ))
    }
}

/// Returns the `name` argument. Fails if it contains characters that a service name cannot have.
fn name(args: &Args) -> Result<String, ArgumentError> {
    args.word("name", r".-_:@\")
}

/// Returns the status of the service that `args` names.
fn status(host: &Host, args: &Args) -> Result<Status, FunctionError> {
    let name = name(args)?;
    provider(host)?.status(host, &name, args)
}

/// Returns whether the service that `args` names exists. Without systemd or OpenRC, it does if it
/// has an init script.
fn is_available(host: &Host, args: &Args) -> Result<bool, FunctionError> {
    if host.has_systemd() || host.is_file(OPENRC_MARKER) {
        return Ok(status(host, args)?.available);
    }
    Ok(sysv::has_script(host, &name(args)?))
}

/// Performs `action` on the service that `args` names.
fn perform(host: &HostMut, args: &Args, action: Action) -> Result<(), FunctionError> {
    let name = name(args)?;
    let provider = provider(host)?;
    let reversals = || {
        let former = provider.status(host, &name, args).ok()?;
        Some(Vec::from_iter(reverse(&name, action, former, args)))
    };
    reversal::announce(host, reversals, || provider.perform(host, &name, action, args))
}

/// Returns the call that reverses `action` on the service `name`, whose status is still `former`.
/// Returns `None` if the action has no effect.
fn reverse(name: &str, action: Action, former: Status, args: &Args) -> Option<Reversal> {
    let subject = format!("service {}", name.trim_end_matches(".service"));
    let was_up = former.running || former.in_transition;
    let mut arguments = reversal::inherit(args, "name sig init_delay no_block runlevels");

    let verb = match (action, was_up) {
        (Action::Enable | Action::Disable, _) => {
            let was_enabled = former.enabled.filter(|was| *was != (action == Action::Enable))?;
            let verb = if was_enabled { "enabled" } else { "disabled" };
            let subject = format!("{subject} at boot");
            let call = reversal::state(&subject, &format!("service.{verb}"), &arguments);
            return Some(Reversal { summary: format!("{verb} {name}"), ..call });
        }
        (Action::Start | Action::Restart | Action::ForceReload, false) => {
            let summary = format!("stopped {name}");
            return Some(Reversal::state(
                UndoPhase::Stop,
                subject,
                summary,
                "service.dead",
                &arguments,
            ));
        }
        (Action::Stop | Action::Reload, false) => return None,
        (Action::Start, true) if former.running => return None,
        (Action::Stop, true) => "started",
        (Action::Start | Action::Restart, true) => "restarted",
        (Action::Reload | Action::ForceReload, true) => "reloaded",
    };

    // The reaction to `watch` also starts a service that the change has brought down.
    arguments["reload"] = json!(matches!(action, Action::Reload | Action::ForceReload));
    arguments["force"] = json!(action == Action::ForceReload);
    arguments[UNDOING_ARGUMENT] = json!(true);
    let summary = format!("{verb} {name}");
    let call = Reversal::state(UndoPhase::Repeat, subject, summary, "service.running", &arguments);
    Some(Reversal { kind: CallKind::Watch, ..call })
}
