//! `saltern cluster …`: commands that inspect and change the group of masters. Each submodule
//! implements a group of related subcommands.

mod forecast;
pub(super) mod member;
mod secret;
pub(super) mod status;
mod token;
mod transfer_leader;

use super::duration::parse as parse_duration;
use super::{CliError, Session};
use member::MemberArguments;
use saltern_wire::api::member::MemberChange;
use std::time::Duration;

/// The subcommands of `saltern cluster`.
#[derive(Debug, clap::Subcommand)]
pub enum ClusterCommand {
    /// Show quorum, failure tolerance and every master
    #[command(after_help = "Example:\n  saltern cluster status -o table")]
    Status,
    /// Predict the effect of losing some masters: quorum, leader, pause in writes and commit
    /// latency
    #[command(after_help = "Exit code 1 if writes would stop.\n\n\
                            Example:\n  saltern cluster forecast --lose region:eu -o table")]
    Forecast {
        /// The masters to lose: region:NAME, zone:NAME or a master's name; repeat the option or use
        /// commas
        #[arg(long, value_name = "WHAT", value_delimiter = ',', required = true)]
        lose: Vec<String>,
    },
    /// Print a token with which a new master may join
    #[command(
        name = "join-token",
        after_help = "Example:\n  ssh m1 saltern cluster join-token --ttl 10m | \
                      saltern-master join"
    )]
    JoinToken {
        /// The token's lifetime, at most 7d
        #[arg(long, value_name = "SPAN", default_value = "1h", value_parser = parse_duration)]
        ttl: Duration,
        /// The number of masters that may join with the token
        #[arg(
            long,
            value_name = "N",
            default_value_t = 1,
            value_parser = clap::value_parser!(u32).range(1..=32)
        )]
        uses: u32,
    },
    /// Promote a learner to a voter
    #[command(after_help = "Example:\n  saltern cluster promote m4")]
    Promote(MemberArguments),
    /// Demote a voter to a learner, which still publishes jobs and serves reads
    #[command(after_help = "Example:\n  saltern cluster demote m3")]
    Demote(MemberArguments),
    /// Remove a master permanently; the remaining masters get a new state secret
    #[command(after_help = "Examples:\n  saltern cluster drain m3 && \
                      saltern cluster remove m3\n  saltern cluster remove m3 --since 7d   # it was \
                      broken into: show what came in by it")]
    Remove {
        /// The master to remove, and the options for the change
        #[command(flatten)]
        member: MemberArguments,
        /// Also list the masters, tokens, key decisions and settings that were submitted through
        /// this master within this span before now
        #[arg(long, value_name = "SPAN", value_parser = parse_duration)]
        since: Option<Duration>,
    },
    /// Move a master's minions and its leadership to others; it stays a member
    #[command(after_help = "Example:\n  saltern cluster drain m2   # then stop it, upgrade it, \
                            start it, undrain it")]
    Drain(MemberArguments),
    /// Let a drained master accept minions again
    #[command(after_help = "Example:\n  saltern cluster undrain m2 --yes")]
    Undrain(MemberArguments),
    /// Transfer leadership to another master
    #[command(
        name = "transfer-leader",
        after_help = "Example:\n  saltern cluster transfer-leader m2 --yes"
    )]
    TransferLeader {
        /// The new leader [default: chosen by the current leader]
        #[arg(value_name = "MASTER")]
        to: Option<String>,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
    /// Give every master a new state secret, without downtime
    #[command(
        name = "rotate-secrets",
        after_help = "Example:\n  saltern cluster rotate-secrets --show"
    )]
    RotateSecrets {
        /// Only show which secret is current and which masters hold it
        #[arg(long)]
        show: bool,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Runs a `saltern cluster` subcommand and returns its exit code.
///
/// Fails if a request fails or is refused, the operator declines a confirmation, or output cannot
/// be written.
pub async fn run(command: ClusterCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        ClusterCommand::Status => status::run(session).await,
        ClusterCommand::Forecast { lose } => forecast::run(&lose, session).await,
        ClusterCommand::JoinToken { ttl, uses } => token::run(ttl, uses, session).await,
        ClusterCommand::Promote(arguments) => {
            member::run(MemberChange::Promote, &arguments, session).await
        }
        ClusterCommand::Demote(arguments) => {
            member::run(MemberChange::Demote, &arguments, session).await
        }
        ClusterCommand::Remove { member, since } => member::remove(&member, since, session).await,
        ClusterCommand::Drain(arguments) => {
            member::run(MemberChange::Drain, &arguments, session).await
        }
        ClusterCommand::Undrain(arguments) => {
            member::run(MemberChange::Undrain, &arguments, session).await
        }
        ClusterCommand::TransferLeader { to, yes } => transfer_leader::run(to, yes, session).await,
        ClusterCommand::RotateSecrets { show, yes } => secret::run(show, yes, session).await,
    }
}
