//! `saltern ssh`: the commands for hosts that have no agent.
//!
//! Every command selects its hosts with [`HostArgs`], from a roster and Salt's settings. The crate
//! [`saltern_ssh`] logs in to them. `salt-ssh` shares these modules, and has only its own flags and
//! output.

mod attach;
pub(crate) mod calls;
pub(crate) mod hosts;
mod key_deploy;
mod plan;
mod regular_minions;
mod run;
pub(crate) mod settings;
pub(crate) mod trees;

pub(super) use attach::event::AttachEvent;
pub(crate) use hosts::HostArgs;
pub(super) use plan::PlanDocument;
pub(super) use run::{RunDocument, RunLine};

use super::{CliError, GlobalOptions};
use crate::output::Screen;
use saltern_wire::io::Entropy;
use std::sync::Arc;

/// The subcommands of `saltern ssh`.
#[derive(Debug, clap::Subcommand)]
pub enum SshCommand {
    /// Run a function on hosts over SSH, without a cluster
    ///
    /// The hosts need neither an agent nor Python. Files and pillar come from this machine.
    Run(run::RunArguments),
    /// Show what applying states would change on hosts over SSH, without a cluster
    ///
    /// The command changes nothing. It shows each change once, with the hosts that it affects.
    Plan(plan::PlanArguments),
    /// Make hosts minions of the cluster over SSH, for as long as this command runs
    ///
    /// The hosts need no agent and no route to the masters, because this machine relays their
    /// connections. With an admin's token, new hosts are enrolled automatically. The command prints
    /// a line whenever the state of a host changes, and logs in again after a failure.
    Attach(attach::AttachArguments),
}

/// Runs a subcommand of `saltern ssh`, and returns its exit code.
pub async fn run(
    command: SshCommand,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    match command {
        SshCommand::Run(arguments) => run::run(arguments, global, entropy, screen).await,
        SshCommand::Plan(arguments) => plan::run(arguments, screen).await,
        SshCommand::Attach(arguments) => attach::run(arguments, global, entropy, screen).await,
    }
}
