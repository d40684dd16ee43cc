//! `saltern migrate`: the three steps from Salt to Saltern, in the order in which they are taken.

use super::import::{self, ImportArguments};
use super::migration::{self, AssessArguments};
use super::minion::adopt::{self, AdoptArgs};
use super::{CliError, GlobalOptions, Session};
use crate::output::Screen;
use saltern_wire::io::Entropy;
use std::sync::Arc;

/// The subcommands of `saltern migrate`.
#[derive(Debug, clap::Subcommand)]
pub enum MigrateCommand {
    /// Report whether each host of a Salt installation will behave as it does under Salt
    Assess(AssessArguments),
    /// Convert the configuration of a Salt master or minion, or take over a Salt master's keys
    Import(ImportArguments),
    /// Replace stock salt-minions with Saltern's minion, or go back
    ///
    /// A job installs the new minion with the same id, grains and configuration. The command
    /// compares both minions, and switches only the hosts on which they agree. It stops and
    /// disables salt-minion there, but does not remove it. If the command is interrupted, run it
    /// again. It needs the admin role.
    Adopt(AdoptArgs),
}

/// Runs a subcommand of `saltern migrate`, and returns its exit code.
///
/// Fails if an input cannot be read, a request fails, or output cannot be written.
pub async fn run(
    command: MigrateCommand,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    match command {
        MigrateCommand::Assess(arguments) => migration::assess(arguments, screen).await,
        MigrateCommand::Import(arguments) => import::run(arguments, global, entropy, screen).await,
        MigrateCommand::Adopt(arguments) => {
            let mut session = Session::new(global.client(entropy)?, global.screen());
            adopt::run(arguments, &mut session).await
        }
    }
}
