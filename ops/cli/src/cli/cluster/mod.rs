//! `saltern cluster …`: commands that inspect and change the group of masters. Each submodule
//! implements a group of related subcommands.

mod activate_level;
mod confirm_clock;
mod discard_row;
mod forecast;
pub(super) mod member;
mod secret;
pub(super) mod status;
mod token;
mod transfer_leader;

use super::duration::parse as parse_duration;
use super::lookup::{TimeBound, parse_time};
use super::{CliError, Session, gateway, top};
use member::MemberArguments;
use saltern_api_types::member::MemberChange;
use std::time::Duration;

/// The subcommands of `saltern cluster`.
#[derive(Debug, clap::Subcommand)]
pub enum ClusterCommand {
    /// Show the quorum, the failure tolerance and the status of every master
    ///
    /// The failure tolerance is the number of voters that can still fail before the cluster stops
    /// accepting writes.
    #[command(after_help = "Example:\n  saltern cluster status")]
    Status,
    /// Show a live view of the masters and the slowest jobs
    Top(top::TopArguments),
    /// Predict what would happen if some masters failed
    ///
    /// Shows whether the cluster would keep its quorum, which masters could become the leader, how
    /// long writes would pause, and the commit latency afterwards. Nothing is changed.
    #[command(after_help = "Example:\n  saltern cluster forecast --lose region:eu -o table\n\n\
                            Exits with 1 if writes would stop.")]
    Forecast {
        /// The masters that are assumed to fail: region:NAME, zone:NAME or the name of a master.
        /// Repeat the option, or separate values with commas
        #[arg(long, value_name = "MASTERS", value_delimiter = ',', required = true)]
        lose: Vec<String>,
    },
    /// Create a token that lets a new master join the cluster
    #[command(
        name = "join-token",
        after_help = "Example:\n  ssh m1 saltern cluster join-token --ttl 10m | \
                      saltern-master join"
    )]
    JoinToken {
        /// How long the token is valid, at most 7d
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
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
    ///
    /// A voter takes part in leader elections and counts towards the quorum. A learner has a copy
    /// of the cluster state, but does not vote.
    #[command(after_help = "Example:\n  saltern cluster promote m4")]
    Promote(MemberArguments),
    /// Demote a voter to a learner
    ///
    /// A learner still publishes jobs and serves reads, but does not vote or count towards the
    /// quorum.
    #[command(after_help = "Example:\n  saltern cluster demote m3")]
    Demote(MemberArguments),
    /// Remove a master from the cluster permanently
    ///
    /// The remaining masters get a new cluster encryption key. Changes that were made through the
    /// removed master are not undone.
    #[command(
        after_help = "Examples:\n  saltern cluster drain m3 && saltern cluster remove m3\n  \
                      saltern cluster remove m3 --since 7d   # m3 was compromised: list the \
                      changes made through it"
    )]
    Remove {
        /// The master to remove, and the options for the change
        #[command(flatten)]
        member: MemberArguments,
        /// Also list the changes to masters, tokens, keys and settings that were made through this
        /// master since this time, such as 7d (ago) or 2026-11-23
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        since: Option<TimeBound>,
    },
    /// Move a master's minions and leadership to other masters, for maintenance
    ///
    /// The master remains a member of the cluster. Run `saltern cluster undrain` to put it back
    /// into service.
    #[command(after_help = "Example:\n  saltern cluster drain m2   # then upgrade m2 and undrain \
                            it")]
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
    },
    /// Activate the features of a new version, after all masters are upgraded
    ///
    /// Until then, the masters can go back to the previous version. Afterwards, a version that does
    /// not support the feature level refuses to start. This cannot be undone.
    #[command(name = "activate-level", after_help = "Example:\n  saltern cluster activate-level 2")]
    ActivateLevel {
        /// The feature level that `saltern cluster status` reports as available
        level: u32,
    },
    /// Delete a stored row that cannot be used, as `saltern doctor` reports it
    ///
    /// Such a row is the result of a bug. Its content is lost, so save a backup first. If the row
    /// describes a job, the whole job is deleted. See runbook/bad-record.md in the documentation.
    #[command(
        name = "discard-row",
        after_help = "Example:\n  saltern cluster discard-row keys/web-1"
    )]
    DiscardRow {
        /// The name of the row
        row: String,
    },
    /// Confirm that the masters' clocks are right, after a long downtime
    ///
    /// The cluster's time does not follow clocks that are suddenly more than 12 hours ahead. This
    /// command moves it forward, so that old jobs, tokens, freezes and history expire. It cannot be
    /// undone. If the clocks are wrong, correct them instead.
    #[command(name = "confirm-clock", after_help = "Example:\n  saltern cluster confirm-clock")]
    ConfirmClock,
    /// Replace the cluster encryption key on every master, without downtime
    ///
    /// Unused join tokens become invalid, and users of the web UI have to sign in again.
    #[command(
        name = "rotate-secrets",
        after_help = "Examples:\n  saltern cluster rotate-secrets\n  saltern cluster \
                      rotate-secrets --show"
    )]
    RotateSecrets {
        /// Show which key is current and which masters have it, without replacing it
        #[arg(long)]
        show: bool,
    },
    /// Manage the gateway, which serves Salt's own minions
    #[command(subcommand)]
    Gateway(gateway::GatewayCommand),
}

impl ClusterCommand {
    /// Returns whether the command only reads, and exits by itself.
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::Status
                | Self::Forecast { .. }
                | Self::RotateSecrets { show: true }
                | Self::Gateway(
                    gateway::GatewayCommand::Status | gateway::GatewayCommand::MinionConfig { .. }
                )
        )
    }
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
        ClusterCommand::TransferLeader { to } => transfer_leader::run(to, session).await,
        ClusterCommand::ActivateLevel { level } => activate_level::run(level, session).await,
        ClusterCommand::DiscardRow { row } => discard_row::run(row, session).await,
        ClusterCommand::ConfirmClock => confirm_clock::run(session).await,
        ClusterCommand::RotateSecrets { show } => secret::run(show, session).await,
        ClusterCommand::Top(arguments) => top::run(arguments, session).await,
        ClusterCommand::Gateway(command) => gateway::run(command, session).await,
    }
}
