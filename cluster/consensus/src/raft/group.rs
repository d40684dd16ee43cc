//! This master's running member of the Raft group.
//!
//! [`Group`] starts openraft and offers writes, reads and membership changes without exposing
//! openraft's types.

use crate::mesh::Mesh;
use crate::mesh::message::UnreadableProposal;
use crate::raft::batch::ProposalBatcher;
use crate::raft::leader_contact::{LeaderContact, LeaderContactTimes};
use crate::raft::log::RaftLog;
use crate::raft::machine::{Machine, RaftMachine};
use crate::raft::meters::Meters;
use crate::raft::metrics_view::{LeaderSummary, MetricsView};
use crate::raft::network::NetworkFactory;
use crate::raft::restart::RestartGuard;
use crate::raft::service::RaftService;
use crate::raft::timers;
use crate::raft::types::{EncodedProposal, LogRecord, Raft, Written};
use openraft::error::{LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy;
use openraft::{ChangeMembers, Config, SnapshotPolicy};
use saltern_model::profile::Timing;
use saltern_store::Log;
use saltern_store::command::Proposal;
use saltern_store::kv::WritePressure;
use saltern_wire::io::{Address, Clock};
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{LogIndex, MasterId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The default number of entries that stay in the log after a snapshot covers them. They let a
/// master that was briefly offline catch up without a snapshot.
const LOG_KEEP: u64 = 2_000;

/// The default log growth in bytes that triggers a snapshot. It bounds both the work of replaying
/// the log at a restart and the disk space that the log takes in addition to the tables.
const LOG_COMPACT_BYTES: u64 = 256 * 1024 * 1024;

/// The default maximum size in bytes of the entries that stay in the log after a snapshot. It holds
/// several minutes of ordinary load.
const LOG_KEEP_BYTES: u64 = 64 * 1024 * 1024;

/// The minimum time that [`Group::changed`] waits. Every write that the Raft core rejects also
/// changes its metrics. Without this delay, a caller that retries on every change would spin while
/// there is no quorum.
const CHANGE_WAIT_MIN: Duration = Duration::from_millis(2);

/// The timing and log compaction settings of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupConfig {
    /// The interval between heartbeats, in milliseconds. It is also the timeout of one append.
    pub heartbeat_ms: u64,
    /// The minimum election timeout, in milliseconds.
    pub election_ms_min: u64,
    /// The maximum election timeout, in milliseconds.
    pub election_ms_max: u64,
    /// The number of log entries between two snapshots.
    pub snapshot_entries: u64,
    /// The number of entries that stay in the log after a snapshot covers them.
    pub log_keep_entries: u64,
    /// The size in bytes of new log entries that triggers a snapshot, however few entries there
    /// are.
    pub log_compact_bytes: u64,
    /// The maximum size in bytes of the entries that stay in the log after a snapshot covers them.
    pub log_keep_bytes: u64,
}

impl Default for GroupConfig {
    /// Returns the default settings, whose timing suits masters in one local network.
    fn default() -> Self {
        Self {
            heartbeat_ms: 50,
            election_ms_min: 200,
            election_ms_max: 250,
            snapshot_entries: 100_000,
            log_keep_entries: LOG_KEEP,
            log_compact_bytes: LOG_COMPACT_BYTES,
            log_keep_bytes: LOG_KEEP_BYTES,
        }
    }
}

impl GroupConfig {
    /// Sets the heartbeat interval and the election timeouts from a timing profile.
    pub fn set_timing(&mut self, timing: Timing) {
        let Timing { heartbeat_ms, election_ms_min, election_ms_max } = timing;
        *self = Self { heartbeat_ms, election_ms_min, election_ms_max, ..self.clone() };
    }

    /// Returns the lease, which is the time for which contact with a majority remains valid. It is
    /// twice the maximum election timeout.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.election_ms_max * 2)
    }
}

/// An error from starting the Raft group or from a request to it.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The Raft core has stopped. The process must exit.
    #[error("Raft replication stopped on this master: {0}")]
    Stopped(String),
    /// The configuration is invalid.
    #[error("invalid Raft timing: {0}; check heartbeat_ms, election_ms_min and election_ms_max")]
    Config(String),
    /// This master is not the leader. The value is the probable leader, if one is known.
    #[error("this master is not the leader")]
    NotLeader(Option<MasterId>),
    /// The proposal reached this master's log, and may or may not be committed.
    #[error("the outcome is unknown: the write may or may not have been committed")]
    Unknown,
    /// No majority of the voters responded.
    #[error("no quorum")]
    NoQuorum,
    /// The membership cannot be changed now.
    #[error("cannot change the cluster's members now: {0}")]
    Membership(String),
    /// The proposal cannot be decoded again. Nothing was written.
    #[error(transparent)]
    Unreadable(#[from] UnreadableProposal),
}

/// This master's current view of the Raft group: the leader, the membership and log progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderState {
    /// The leader, if one is known.
    pub leader: Option<MasterId>,
    /// Whether this master is the leader.
    pub is_self: bool,
    /// The current Raft term.
    pub term: u64,
    /// The time since a majority last responded. Only the leader has a value.
    pub quorum_age: Option<Duration>,
    /// The index of the last entry in this master's log.
    pub last_log: u64,
    /// The index of the last entry that this master has applied.
    pub applied: u64,
    /// The voters of the newest membership.
    pub voters: BTreeSet<MasterId>,
    /// The learners of the newest membership.
    pub learners: BTreeSet<MasterId>,
    /// Whether the newest membership is a joint configuration, in which both the old and the new
    /// voters must agree.
    pub joint: bool,
    /// The log index of the newest membership, which takes effect before it is committed.
    pub membership_index: u64,
    /// The highest log index that each member is known to have. Empty unless this master leads.
    pub matched: BTreeMap<MasterId, Option<u64>>,
    /// The reason why the Raft core stopped, or `None` while it runs.
    pub stopped: Option<String>,
}

/// A handle to this master's running member of the Raft group. Clones share the same member.
#[derive(Clone)]
pub struct Group {
    pub(super) raft: Raft,
    batcher: ProposalBatcher,
    pub(super) machine: Machine,
    pub(super) log: Log<LogRecord>,
    meters: Arc<Meters>,
    leader_contact: Arc<LeaderContact>,
    metrics_view: MetricsView,
    pub(super) config: Arc<GroupConfig>,
}

impl Group {
    /// Starts the Raft core on an open log and state machine.
    ///
    /// Returns the group and the service that handles Raft messages from other masters. The caller
    /// must pass the service to the mesh server.
    ///
    /// Fails with `Config` if the timing is invalid, and with `Stopped` if the core cannot start.
    pub async fn start(
        id: MasterId,
        config: GroupConfig,
        mesh: Arc<Mesh>,
        log: Log<LogRecord>,
        machine: Machine,
        clock: Arc<dyn Clock>,
    ) -> Result<(Self, Arc<RaftService>), GroupError> {
        let raft_config = raft_config(&config)
            .validate()
            .map_err(|error| GroupError::Config(error.to_string()))?;

        // Connect the Raft core to the network, the log and the state machine.
        let meters = Arc::new(Meters::default());
        let network = NetworkFactory::new(
            Arc::clone(&mesh),
            machine.clone(),
            Arc::clone(&clock),
            Arc::clone(&meters),
        );

        let raft_log = RaftLog::new(log.clone(), machine.disk_work().clone());
        let raft_machine = RaftMachine::new(machine.clone(), raft_log.clone());
        let raft = Raft::new(id.0, Arc::new(raft_config), network, raft_log, raft_machine)
            .await
            .map_err(|error| GroupError::Stopped(error.to_string()))?;

        // Start the tasks that follow the core's metrics and drive its timers.
        let leader_contact = Arc::new(LeaderContact::new(config.lease(), Arc::clone(&clock)));
        let metrics_view = MetricsView::follow(&raft);
        tokio::spawn(timers::run(raft.clone(), metrics_view.clone()));

        // Elections are off until the restart guard has checked that this master's disk is not an
        // older copy that lacks committed entries.
        let guard = RestartGuard::start(
            &raft,
            metrics_view.clone(),
            Arc::clone(&leader_contact),
            mesh,
            clock,
        )
        .await;

        let guard = guard.map_err(|error| GroupError::Stopped(error.to_string()))?;
        let service = RaftService::new(
            raft.clone(),
            metrics_view.clone(),
            &machine,
            Arc::clone(&meters),
            Arc::clone(&leader_contact),
            guard,
        );

        let batcher = ProposalBatcher::start(raft.clone());
        Ok((
            Self {
                batcher,
                raft,
                machine,
                log,
                meters,
                leader_contact,
                metrics_view,
                config: Arc::new(config),
            },
            Arc::new(service),
        ))
    }

    /// Initializes a new Raft group with this master, reachable at the address `mesh`, as its only
    /// member. Does nothing if this master already belongs to a group.
    ///
    /// Fails with `Membership` if openraft refuses the initialization, and with `Stopped` if the
    /// Raft core has stopped.
    pub async fn bootstrap(&self, id: MasterId, mesh: &Address) -> Result<(), GroupError> {
        if self
            .raft
            .is_initialized()
            .await
            .map_err(|error| GroupError::Stopped(error.to_string()))?
        {
            return Ok(());
        }

        let members = BTreeMap::from([(id.0, openraft::impls::BasicNode::new(mesh.to_string()))]);
        self.raft
            .initialize(members)
            .await
            .map_err(|error| GroupError::Membership(error.to_string()))
    }

    /// Appends a proposal to the log, and returns once it is committed and applied on this master.
    /// If `bulk` is set, other proposals may overtake it.
    ///
    /// Fails with `NotLeader` if this master does not lead, with `Unknown` if the proposal may or
    /// may not be committed, and with `Stopped` if the Raft core has stopped.
    pub async fn write(&self, proposal: Proposal, bulk: bool) -> Result<Written, GroupError> {
        // Tests can enable a deliberate bug here, which publishes a job before it is committed.
        if planted::is(Planted::FanOutBeforeCommit) && self.leading().is_self {
            self.machine.announce_uncommitted_job(&proposal);
        }
        self.batcher.write(EncodedProposal::new(&proposal)?, bulk).await
    }

    /// Checks that the Raft core responds, by sending it a request that does nothing.
    ///
    /// Fails with `Stopped` if the core has stopped.
    pub async fn ping_core(&self) -> Result<(), GroupError> {
        self.raft
            .with_raft_state(|_| ())
            .await
            .map_err(|error| GroupError::Stopped(error.to_string()))
    }

    /// Runs Raft's ReadIndex protocol. The returned index is at or above that of every write that
    /// was acknowledged before this call.
    ///
    /// Fails with `NotLeader` if this master does not lead, with `NoQuorum` if no majority confirms
    /// its leadership, and with `Stopped` if the Raft core has stopped.
    pub async fn read_index(&self) -> Result<LogIndex, GroupError> {
        match self.raft.get_read_log_id(ReadPolicy::ReadIndex).await {
            Ok((read, _)) => Ok(LogIndex(read.index())),
            Err(RaftError::Fatal(fatal)) => Err(GroupError::Stopped(fatal.to_string())),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Err(GroupError::NotLeader(to.leader_id.map(MasterId)))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(GroupError::NoQuorum)
            }
        }
    }

    /// Adds the master `id`, reachable at the address `mesh`, as a learner. Does not wait for it to
    /// catch up.
    ///
    /// Fails with `Membership` if the change is refused, for example because this master does not
    /// lead.
    pub async fn add_learner(&self, id: MasterId, mesh: &Address) -> Result<(), GroupError> {
        let added = self
            .raft
            .add_learner(id.0, openraft::impls::BasicNode::new(mesh.to_string()), false)
            .await;
        added.map(drop).map_err(|error| GroupError::Membership(error.to_string()))
    }

    /// Replaces the set of voters with `voters` in one membership change. Former voters stay as
    /// learners.
    ///
    /// Fails with `Membership` if the change is refused, for example because a new voter is not a
    /// learner yet.
    pub async fn set_voters(&self, voters: BTreeSet<MasterId>) -> Result<(), GroupError> {
        let change = ChangeMembers::ReplaceAllVoters(voters.into_iter().map(|id| id.0).collect());
        let changed = self.raft.change_membership(change, true).await;
        changed.map(drop).map_err(|error| GroupError::Membership(error.to_string()))
    }

    /// Completes a membership change that is stuck in the joint configuration, because its leader
    /// died between the change's two log entries.
    ///
    /// Fails with `Membership` if the change is refused.
    pub async fn finish_joint_change(&self) -> Result<(), GroupError> {
        let changed =
            self.raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), true).await;
        changed.map(drop).map_err(|error| GroupError::Membership(error.to_string()))
    }

    /// Makes the learner `id` a voter.
    ///
    /// Fails with `Membership` if the change is refused.
    pub async fn promote(&self, id: MasterId) -> Result<(), GroupError> {
        let change = ChangeMembers::AddVoterIds(BTreeSet::from([id.0]));
        let changed = self.raft.change_membership(change, true).await;
        changed.map(drop).map_err(|error| GroupError::Membership(error.to_string()))
    }

    /// Removes a voter or a learner from the group. The leader must not use this to remove itself.
    ///
    /// Fails with `Membership` if the change is refused.
    pub async fn remove(&self, id: MasterId) -> Result<(), GroupError> {
        let removed = BTreeSet::from([id.0]);
        let is_voter = self.leader_state().voters.contains(&id);
        let change = if is_voter {
            ChangeMembers::RemoveVoters(removed)
        } else {
            ChangeMembers::RemoveNodes(removed)
        };
        let changed = self.raft.change_membership(change, false).await;
        changed.map(drop).map_err(|error| GroupError::Membership(error.to_string()))
    }

    /// Starts to transfer leadership from this master to `to`, without waiting for the result.
    ///
    /// Fails with `Stopped` if the Raft core has stopped.
    pub async fn transfer(&self, to: MasterId) -> Result<(), GroupError> {
        self.raft
            .trigger()
            .transfer_leader(to.0)
            .await
            .map_err(|error| GroupError::Stopped(error.to_string()))
    }

    /// Triggers a snapshot, without waiting for it.
    ///
    /// Fails with `Stopped` if the Raft core has stopped.
    pub async fn snapshot(&self) -> Result<(), GroupError> {
        self.raft.trigger().snapshot().await.map_err(|error| GroupError::Stopped(error.to_string()))
    }

    /// Returns a short summary of the current leadership. It takes no lock, because it is called
    /// for every proposal and every ping from a minion.
    pub fn leading(&self) -> LeaderSummary {
        self.metrics_view.leading()
    }

    /// Returns the reason why the Raft core stopped, or `None` while it runs.
    pub fn stopped(&self) -> Option<String> {
        self.metrics_view.metrics().running_state.as_ref().err().map(ToString::to_string)
    }

    /// Returns this master's current view of the leader, the membership and log progress.
    pub fn leader_state(&self) -> LeaderState {
        let metrics = self.metrics_view.metrics();
        let LeaderSummary { leader, is_self, term, quorum_age, .. } = LeaderSummary::of(&metrics);

        let membership = metrics.membership_config.membership();
        let ids = |ids: Vec<u64>| ids.into_iter().map(MasterId).collect::<BTreeSet<_>>();
        let matched = metrics.replication.iter().flatten();
        LeaderState {
            leader,
            is_self,
            term,
            quorum_age,
            last_log: metrics.last_log_index.unwrap_or(0),
            applied: self.machine.tables().applied_index(),
            voters: ids(membership.voter_ids().collect()),
            learners: ids(membership.non_write_voter_ids().collect()),
            joint: membership.get_joint_config().len() > 1,
            membership_index: metrics.membership_config.log_id().map_or(0, |id| id.index()),
            matched: matched
                .map(|(id, log)| (MasterId(*id), log.as_ref().map(|log| log.index())))
                .collect(),
            stopped: metrics.running_state.as_ref().err().map(ToString::to_string),
        }
    }

    /// Waits until [`Group::leader_state`] changes, or at most for `within`. Even after a change,
    /// it waits for the shorter of [`CHANGE_WAIT_MIN`] and `within`, so that retry loops do not
    /// spin.
    pub async fn changed(&self, within: Duration) {
        let changed = self.metrics_view.changed();
        let min_wait = CHANGE_WAIT_MIN.min(within);
        tokio::time::sleep(min_wait).await;
        let _ = tokio::time::timeout(within.saturating_sub(min_wait), changed).await;
    }

    /// Returns a receiver that is notified when the leader or the term changes, and when the Raft
    /// core stops. The channel closes once the core is gone.
    pub fn leader_changes(&self) -> watch::Receiver<()> {
        self.metrics_view.leader_changes()
    }

    /// Returns the time of the last message from a leader, and the start of the current period of
    /// uninterrupted contact.
    pub fn leader_contact_times(&self) -> LeaderContactTimes {
        self.leader_contact.times()
    }

    /// Returns a receiver for the monotonic time since which contact with a leader has been
    /// uninterrupted. The value is zero before the first contact, and changes whenever contact
    /// resumes after a gap.
    pub fn watch_contact_since(&self) -> watch::Receiver<Duration> {
        self.leader_contact.since()
    }

    /// Returns the latest monotonic time at which this master's tables are known to have been up to
    /// date. That is when a leader last reported a commit index that this master has now applied.
    ///
    /// Returns `None` if there has been no such report since the last gap in contact.
    pub fn up_to_date_at(&self) -> Option<Duration> {
        self.leader_contact.up_to_date_at(self.machine.tables().applied_index())
    }

    /// Returns whether a leader has reported a commit index that this master has not applied yet.
    pub fn is_behind_leader(&self) -> bool {
        self.leader_contact.is_behind(self.machine.tables().applied_index())
    }

    /// Returns the metrics of the Raft traffic between this master and its peers.
    pub fn meters(&self) -> &Meters {
        &self.meters
    }

    /// Returns the state machine.
    pub fn machine(&self) -> &Machine {
        &self.machine
    }

    /// Returns how well the log and the tables keep up with writes, labelled `log` and `state`.
    pub fn pressures(&self) -> [(&'static str, WritePressure); 2] {
        [("log", self.log.pressure()), ("state", self.machine.tables().pressure())]
    }

    /// Returns the configuration with which the group was started.
    pub fn config(&self) -> &GroupConfig {
        &self.config
    }

    /// Stops the Raft core, and logs an error if the shutdown is not clean.
    pub async fn stop(&self) {
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::error!(%error, "Raft did not shut down cleanly; committed data is not \
                                     affected, so no action is needed");
        }
    }
}

/// Translates the group's settings into openraft's configuration.
fn raft_config(config: &GroupConfig) -> Config {
    Config {
        cluster_name: "saltern".into(),
        heartbeat_interval: config.heartbeat_ms,
        election_timeout_min: config.election_ms_min,
        election_timeout_max: config.election_ms_max,
        // The restart guard switches elections on.
        enable_elect: false,
        // A follower that was restored from an older copy of its data receives its entries again.
        // The restart guard keeps it from voting meanwhile.
        allow_log_reversion: Some(true),
        enable_pre_vote: Some(true),
        // Without these probes, a partial partition can leave the cluster without a leader.
        quorum_loss_probe_interval: Some(config.election_ms_max * 2),
        install_snapshot_timeout: 600_000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.snapshot_entries),
        max_in_snapshot_log_to_keep: config.log_keep_entries,
        max_payload_entries: 256,
        // A restarted leader would stand for election at once, even while the restart guard has
        // switched elections off (ADR 9).
        enable_leader_restore: Some(false),
        // The core blocks while this channel is full, and handles no heartbeats meanwhile. A large
        // channel is cheap: each message is a few dozen bytes, as the entries stay in the log.
        state_machine_channel_size: Some(65_536),
        // With frequent snapshots, purge the log as often as a snapshot is taken.
        purge_batch_size: config.snapshot_entries.clamp(1, 256),
        ..Config::default()
    }
}
