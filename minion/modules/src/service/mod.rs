//! `service.*`: services of systemd and OpenRC.
//!
//! **Invariants.** A name is one service: paths and patterns, which `systemctl` would take, are
//! refused. systemd reads changed unit files before a service is acted on, and never because of a
//! look.

mod functions;
mod openrc;
mod states;
mod systemd;

pub(crate) use functions::FUNCTIONS;
pub(crate) use states::STATES;

use crate::{Args, ArgumentError, FunctionError, Host, HostMut};
use std::collections::BTreeSet;

/// How a service is doing.
#[derive(Debug, Clone, Copy, Default)]
struct Status {
    available: bool,
    running: bool,
    /// On its way up or down, as between two crashes: neither running nor dead.
    changing: bool,
    /// Whether it starts at boot; `None` if it has no such switch, like a static unit.
    enabled: Option<bool>,
}

/// What can be done to a service.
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

/// Which services a list has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Selection {
    All,
    Enabled,
    Disabled,
    Running,
}

/// An init system.
trait Provider {
    fn status(&self, host: &Host, name: &str, args: &Args) -> Result<Status, FunctionError>;
    fn list(&self, host: &Host, selection: Selection) -> Result<BTreeSet<String>, FunctionError>;
    fn perform(
        &self,
        host: &HostMut,
        name: &str,
        action: Action,
        args: &Args,
    ) -> Result<(), FunctionError>;
}

fn provider(host: &Host) -> Result<&'static dyn Provider, FunctionError> {
    if host.is_file("/run/openrc/softlevel") {
        Ok(&openrc::OpenRc)
    } else if host.has_systemd() {
        Ok(&systemd::Systemd)
    } else {
        Err(FunctionError::Failed(
            "Neither systemd nor OpenRC runs this host: start the program with cmd.run".into(),
        ))
    }
}

fn name(args: &Args) -> Result<String, ArgumentError> {
    args.word("name", r".-_:@\")
}

fn status(host: &Host, args: &Args) -> Result<Status, FunctionError> {
    let name = name(args)?;
    provider(host)?.status(host, &name, args)
}

fn perform(host: &HostMut, args: &Args, action: Action) -> Result<(), FunctionError> {
    let name = name(args)?;
    provider(host)?.perform(host, &name, action, args)
}
