//! The handle to the replicated truth: propose, read, follow. Every part of a master that is not
//! Raft holds one of these.
//!
//! ```text
//!   propose ─▶ leader here? ─ yes ─▶ Group::write ─▶ committed and applied
//!                  │ no
//!                  └─▶ Mesh::ask(leader, Propose) ─▶ wait until applied here as well ─▶ Committed
//! ```
//!
//! **Invariants.** A proposal is retried under one request id until its deadline, so repeating it
//! is harmless. `NoQuorum` is answered only when nothing was handed to any log; otherwise the
//! outcome is `Unknown`. A committed proposal has been applied on this master before the caller
//! hears of it, so that the caller reads its own writes here. This master is fresh only while it
//! hears a majority within its lease, has applied what that majority had committed then, *and* a
//! ReadIndex asked since the last gap has been applied ([`contact`]).
//!
//! Control and bulk have lanes of their own at the leader, and bulk few places on the way there: a
//! flood of returns does not stand before the revocation of a key.

mod attempts;
mod confirm;
mod contact;
mod denials;
mod lanes;
mod latencies;
mod members;
mod request;
mod room;
mod sameness;
mod status;

use crate::admission::rejections::RejectionLog;
use crate::mesh::Mesh;
use crate::mesh::latency::Latencies;
use crate::mesh::message::{ProposeRefusal, Proposed};
use crate::pki::ring::Keyring;
use crate::pki::signer::Signer;
use crate::quarantine::Quarantines;
use crate::raft::{Group, GroupError, Leading};
use crate::space::{DiskSpace, Level, Space};
use crate::stamper::{Stamper, median};
use attempts::Attempts;
use confirm::Confirmations;
use contact::{Contact, Sound};
use denials::Denials;
pub use denials::RefusedJoiner;
use lanes::Lanes;
pub use members::Expelled;
use members::Membership;
use parking_lot::Mutex;
pub use request::{Lane, ProposeRequest};
use room::DecidingLevel;
use saltern_store::command::{Applied, Proposal};
use saltern_store::{AppliedEntry, Tables};
use saltern_wire::cast;
use saltern_wire::io::{Clock, Entropy, draw};
use saltern_wire::{LogIndex, LogicalTime, MasterId, RequestId};
pub use status::{Probed, Quorum, RaftMember, RaftStatus};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::{Notify, broadcast, watch};

/// How long a proposal may take, retries included, before its outcome is called unknown.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Looks at the masters' clocks that a fresh leader takes before its first stamp: two seconds in
/// all.
const CLOCK_SETTLE_POLLS: usize = 100;

/// Pause between two looks for a leader.
const LEADER_POLL: Duration = Duration::from_millis(20);

/// A proposal that is committed and applied on this master.
#[derive(Debug, Clone, PartialEq)]
pub struct Committed {
    /// The entry's index.
    pub revision: LogIndex,
    /// The truth's time at the entry.
    pub time: LogicalTime,
    /// What apply answered.
    pub applied: Applied,
}

/// Why a proposal is not (known to be) committed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No majority can be reached. Nothing was written.
    #[error("no quorum")]
    NoQuorum,
    /// It may or may not be committed. Asking again under the same request id is harmless.
    #[error("the outcome is unknown")]
    Unknown,
    /// Too much waits already. Nothing was written.
    #[error("busy")]
    Busy,
    /// A disk runs out of room. Nothing was written.
    #[error("{0}")]
    NoRoom(Box<DiskSpace>),
    /// This master is stopping.
    #[error("this master is stopping")]
    Stopped,
}

struct Inner {
    id: MasterId,
    level: u32,
    group: Group,
    mesh: Arc<Mesh>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    started: Duration,
    contact: Mutex<Contact>,
    stamper: Mutex<Stamper>,
    probes: Mutex<BTreeMap<MasterId, Probed>>,
    missed_probe: Notify,
    latencies: Mutex<Latencies>,
    quarantines: Quarantines,
    lanes: Lanes,
    room: Mutex<DecidingLevel>,
    confirmations: Confirmations,
    membership: Membership,
    rejections: Arc<RejectionLog>,
    /// This master's part in signatures with the CA's key.
    signer: Signer,
    /// How many refusals are noted.
    denials: Mutex<Denials>,
    /// The newest entry at which masters differ and no majority tells who is right; 0 for none.
    split: AtomicU64,
}

/// The handle. Cloning is cheap.
#[derive(Clone)]
pub struct Consensus(Arc<Inner>);

impl Consensus {
    /// Over a running member of the group, which knows feature levels up to `level` and holds these
    /// shares of the CA's key.
    pub fn new(
        id: MasterId,
        shares: Arc<Keyring>,
        group: Group,
        mesh: Arc<Mesh>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        level: u32,
    ) -> Self {
        let started = clock.monotonic();
        let rejections = RejectionLog::new(Arc::clone(&clock));
        let stamper = Stamper::new(group.machine().tables().time(), started);
        Self(Arc::new(Inner {
            id,
            level,
            group,
            mesh,
            clock,
            entropy,
            started,
            contact: Mutex::new(Contact::new(started)),
            stamper: Mutex::new(stamper),
            probes: Mutex::default(),
            missed_probe: Notify::new(),
            latencies: Mutex::default(),
            quarantines: Quarantines::default(),
            lanes: Lanes::default(),
            room: Mutex::default(),
            confirmations: Confirmations::default(),
            membership: Membership::default(),
            rejections,
            signer: Signer::new(shares),
            denials: Mutex::new(Denials::new(started)),
            split: AtomicU64::new(0),
        }))
    }

    /// This master.
    pub fn id(&self) -> MasterId {
        self.0.id
    }

    /// The newest feature level that this master knows.
    pub fn level(&self) -> u32 {
        self.0.level
    }

    /// The tables, as far as they are applied here.
    pub fn tables(&self) -> &Arc<Tables> {
        self.0.group.machine().tables()
    }

    /// The group member below.
    pub fn group(&self) -> &Group {
        &self.0.group
    }

    /// Counts what is refused, and tells who asked for it.
    pub fn rejections(&self) -> &Arc<RejectionLog> {
        &self.0.rejections
    }

    /// The other masters.
    pub fn mesh(&self) -> &Arc<Mesh> {
        &self.0.mesh
    }

    /// The room on this master's disk.
    pub fn space(&self) -> &Space {
        self.0.group.machine().space()
    }

    /// The room on the disk of another master, if it answered the last probe.
    pub fn room_of(&self, master: MasterId) -> Option<DiskSpace> {
        let probes = self.0.probes.lock();
        probes.get(&master).filter(|probed| probed.reachable)?.room.clone()
    }

    /// Masters that said that their data cannot be trusted.
    pub fn quarantines(&self) -> &Quarantines {
        &self.0.quarantines
    }

    /// Writes a command to the log from any master, and waits until this master has applied it.
    ///
    /// A command that the state machine rejects, or that the actor may not issue, still returns
    /// `Ok`: the rejection is in [`Committed::applied`]. The actor's permissions are checked by
    /// this master, by the leader, and again when the entry is applied.
    ///
    /// Fails if there is no quorum, the queue is full, a disk is full, the master is stopping, or
    /// the timeout passes. After [`ProposeError::Unknown`] the command may have been committed;
    /// propose it again with the same request id to find out.
    pub async fn propose(&self, request: ProposeRequest) -> Result<Committed, ProposeError> {
        let ProposeRequest { command, lane, id, actor, timeout } = request;

        if let Some(actor) = &actor
            && let Err(refused) = self.permit(actor, &command)
        {
            let (action, target) = self.tables().describe(&command);
            Box::pin(self.note_denied(actor.clone(), action, target, refused.to_string())).await;
            return Ok(Committed {
                revision: self.revision(),
                time: self.tables().time(),
                applied: Err(refused),
            });
        }

        let _under_way = self.0.membership.begin();
        let request = match (lane, id) {
            (_, Some(id)) => Some(id),
            (Lane::Control, None) => Some(RequestId::time_ordered(
                self.0.clock.wall_unix_micros(),
                draw(&*self.0.entropy),
            )),
            // Returns, acceptance, facts and mine reports are harmless to repeat by their own
            // nature.
            (Lane::Bulk, None) => None,
        };

        let proposal =
            Proposal { request, by: self.0.id, stamp: LogicalTime::ZERO, command, actor };

        // A master that takes no more entries would never apply this one: another one may.
        if self.space().level() == Level::Exhausted {
            self.space().count_refusal();
            return Err(ProposeError::NoRoom(Box::new(self.space().room())));
        }

        let timeout = timeout.unwrap_or(PROPOSE_TIMEOUT).min(PROPOSE_TIMEOUT);
        let deadline = self.0.clock.monotonic() + timeout;
        let proposed = Attempts { consensus: self, lane, deadline }.run(proposal).await?;
        let left = deadline.saturating_sub(self.0.clock.monotonic());
        self.reach(proposed.revision, left).await.map_err(|_| ProposeError::Unknown)?;
        Ok(Committed {
            revision: proposed.revision,
            time: proposed.time,
            applied: proposed.applied,
        })
    }

    /// Carries a proposal into the log if this master leads; nothing is written once `within` is
    /// over. Serves [`crate::mesh::message::Request::Propose`].
    pub async fn propose_here(
        &self,
        mut proposal: Proposal,
        lane: Lane,
        within: Duration,
    ) -> Result<Proposed, ProposeRefusal> {
        let leading = self.0.group.leading();
        if !leading.is_self {
            return Err(ProposeRefusal::NotLeader(leading.leader));
        }

        if let Some(Err(refused)) =
            proposal.actor.as_ref().map(|actor| self.permit(actor, &proposal.command))
        {
            return Ok(Proposed {
                revision: self.revision(),
                time: self.tables().time(),
                applied: Err(refused),
            });
        }

        self.require_room(&proposal.command)?;
        let deadline = self.0.clock.monotonic() + within.min(PROPOSE_TIMEOUT);
        let _permit = self.turn(lane, within).await?;
        if !self.leads_with_quorum(self.0.group.leading()) {
            return Err(ProposeRefusal::NoQuorum);
        }

        self.settle_clock().await;
        let left = deadline.saturating_sub(self.0.clock.monotonic());
        if left.is_zero() {
            self.0.rejections.expire(crate::admission::rejections::Queue::Lane);
            return Err(ProposeRefusal::Busy);
        }

        proposal.stamp = self.now();
        match tokio::time::timeout(left, self.0.group.write(proposal, lane == Lane::Bulk)).await {
            Ok(Ok(written)) => match written.applied {
                Some(applied) => {
                    Ok(Proposed { revision: written.revision, time: written.time, applied })
                }
                None => Err(ProposeRefusal::Unknown),
            },
            Ok(Err(GroupError::NotLeader(leader))) => Err(ProposeRefusal::NotLeader(leader)),
            Ok(Err(error)) => {
                tracing::debug!(%error, "a proposal's outcome is unknown");
                Err(ProposeRefusal::Unknown)
            }
            Err(_) => Err(ProposeRefusal::Unknown),
        }
    }

    fn leads_with_quorum(&self, leading: Leading) -> bool {
        leading.is_self && leading.quorum_age.is_some_and(|age| age < self.lease())
    }

    /// How long a contact to a majority counts: two elections.
    fn lease(&self) -> Duration {
        self.0.group.config().lease()
    }

    /// How long there may be no quorum before new proposals are refused at once: long enough for an
    /// ordinary election.
    fn patience(&self) -> Duration {
        Duration::from_millis(self.0.group.config().election_ms_max * 6)
            .max(Duration::from_millis(1500))
    }

    /// Hears of every entry that is applied from now on. A listener that lags is told so and reads
    /// the tables instead.
    pub fn subscribe(&self) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.0.group.machine().effects()
    }

    /// Follows the index of the newest applied entry.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.0.group.machine().applied()
    }

    /// The newest entry applied here.
    pub fn revision(&self) -> LogIndex {
        LogIndex(self.tables().applied_index())
    }

    /// Waits until `revision` is applied here. `Unknown` if that does not happen within `within`.
    pub async fn reach(&self, revision: LogIndex, within: Duration) -> Result<(), ProposeError> {
        // A leader has applied what it answers.
        if self.revision() >= revision {
            return Ok(());
        }

        let mut applied = self.applied();
        let reached =
            tokio::time::timeout(within, applied.wait_for(|index| *index >= revision.0)).await;
        match reached {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ProposeError::Stopped),
            Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Contact to a majority.
    pub fn quorum(&self) -> Quorum {
        let leading = self.0.group.leading();

        // In this order: what is current now may be so only since a gap that the beginning tells
        // of.
        let current = self.0.group.current();
        let heard = self.0.group.heard();
        let now = self.0.clock.monotonic();
        let heard_ago = self.quorum_age(leading);
        let contact = heard_ago < self.lease();

        let heard = if leading.is_self {
            Sound::Leads {
                settled: leading.is_settled,
                acknowledged: now.saturating_sub(heard_ago),
            }
        } else {
            Sound::Follows { since: heard.since, current }
        };

        let age = self.contact().age(now, heard, self.lease());
        let fresh = age < self.lease();
        let stale_ms = (!fresh).then(|| cast::millis(age));
        Quorum {
            fresh,
            contact,
            stale_ms,
            leader: leading.leader.filter(|_| contact),
            term: leading.term,
        }
    }

    /// How long ago a majority was heard; since the start, if it never was.
    fn quorum_age(&self, leading: Leading) -> Duration {
        let now = self.0.clock.monotonic();
        let since_start = now.saturating_sub(self.0.started);
        if leading.is_self {
            return leading.quorum_age.unwrap_or(since_start);
        }

        let heard = self.0.group.heard().at;
        let age = now.saturating_sub(heard.max(self.0.started));
        age.max(if heard.is_zero() { self.lease() } else { Duration::ZERO })
    }

    /// Whether there has been no contact to a majority for so long that waiting for an election
    /// would be in vain.
    fn is_lost(&self) -> bool {
        self.quorum_age(self.0.group.leading()) > self.patience()
    }

    /// The group, with what probes brought.
    pub fn status(&self) -> RaftStatus {
        let state = self.0.group.leader_state();
        let probes = self.0.probes.lock().clone();
        let member = |id: &MasterId, voter: bool| {
            if *id == self.0.id {
                return RaftMember {
                    id: *id,
                    voter,
                    last_log: Some(state.last_log),
                    reachable: true,
                    round_trip_us: None,
                    sessions: None,
                    version: Some(env!("CARGO_PKG_VERSION").into()),
                    level: Some(self.0.level),
                };
            }

            let probed = probes.get(id).cloned().unwrap_or_default();
            let matched = state.matched.get(id).copied().flatten();
            RaftMember {
                id: *id,
                voter,
                last_log: matched.or(probed.applied),
                reachable: probed.reachable,
                round_trip_us: probed.round_trip_us,
                sessions: probed.sessions,
                version: probed.version,
                level: probed.level,
            }
        };

        let voters = state.voters.iter().map(|id| member(id, true));
        let members = voters.chain(state.learners.iter().map(|id| member(id, false))).collect();
        RaftStatus {
            quorum: self.quorum(),
            members,
            last_log: state.last_log,
            applied: state.applied,
        }
    }

    /// The truth's time: the newest applied entry's, carried on by this machine's monotonic clock.
    pub fn now(&self) -> LogicalTime {
        let now = self.0.clock.monotonic();
        let mut stamper = self.0.stamper.lock();
        stamper.handle_applied(self.tables().time(), now);
        stamper.estimate(now)
    }

    /// Before its first stamp a leader whose time has not been set hears a majority's clocks;
    /// bounded, so that a master whose peers cannot be probed goes on from what its disk says.
    async fn settle_clock(&self) {
        for _ in 0..CLOCK_SETTLE_POLLS {
            if self.0.stamper.lock().is_told() {
                return;
            }
            if self.hears_majority() {
                break;
            }
            tokio::time::sleep(LEADER_POLL).await;
        }

        self.handle_clocks();
        self.0.stamper.lock().settle();
    }

    /// Whether the clocks of a majority, this master's included, are known. A master that knows no
    /// voters yet waits for their leader's time.
    fn hears_majority(&self) -> bool {
        let voters = self.0.group.leader_state().voters.len();
        let probes = self.0.probes.lock();
        let reachable = probes.values().filter(|probed| probed.reachable).count();
        voters > 0 && 1 + reachable > voters / 2
    }

    /// Takes what a probe brought. Called by the probing duty.
    pub fn handle_probe(&self, of: MasterId, probed: Probed) {
        if let Some(time) = probed.time {
            self.0.stamper.lock().handle_leader(time, self.0.clock.monotonic());
        }
        if probed.reachable {
            self.0.quarantines.handle_heard(of, self.0.clock.monotonic());
        }

        self.latencies().handle_round_trip(of, probed.round_trip_us.filter(|_| probed.reachable));
        if probed.reachable {
            self.latencies().handle_report(of, probed.latencies.clone(), probed.runs);
        }

        let is_missed = !probed.reachable;
        self.0.probes.lock().insert(of, probed);
        if is_missed {
            self.0.missed_probe.notify_waiters();
        }
    }

    /// Ends when another master has missed a probe since the call.
    pub fn missed_probe(&self) -> impl Future<Output = ()> + '_ {
        self.0.missed_probe.notified()
    }

    /// Forgets what was probed of masters that are gone: their clocks count no more.
    pub fn retain_probes(&self, masters: &BTreeSet<MasterId>) {
        self.latencies().retain(masters);
        self.0.probes.lock().retain(|id, _| masters.contains(id));
    }

    /// Moves logical time toward the median of the clocks that were probed; not before a majority
    /// was heard, because alone a wrong clock would be the median. Called by the probing duty.
    pub fn handle_clocks(&self) {
        if !self.hears_majority() {
            return;
        }

        let now = self.0.clock.monotonic();
        let now_micros = cast::saturating::<i128>(now.as_micros());
        let probes = self.0.probes.lock();
        let others = probes
            .values()
            .filter(|probed| probed.reachable)
            .filter_map(|probed| probed.wall_less_monotonic);
        let mut clocks: Vec<u64> =
            others.filter_map(|offset| u64::try_from(offset + now_micros).ok()).collect();
        drop(probes);
        clocks.push(self.0.clock.wall_unix_micros());
        if let Some(median) = median(clocks) {
            self.0.stamper.lock().handle_median(median, now);
        }
    }

    /// This master's clock.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.0.clock
    }

    /// Sleeps until this master's clock shows the next multiple of `period`: at most that long.
    /// Periodic duties wait like this, so that one wake-up serves all that are due.
    pub async fn next_period(&self, period: Duration) {
        crate::period::next(&*self.0.clock, period).await;
    }

    /// This master's random source.
    pub fn entropy(&self) -> &Arc<dyn Entropy> {
        &self.0.entropy
    }
}
