//! The in-memory index of the data that the state machine and the views need constantly: counters,
//! keys, minion ids and open jobs.
//!
//! Everything here is also on disk, which is authoritative. The index is rebuilt from the disk when
//! the tables are opened.

use crate::bad_row::BadRow;
use crate::clock::ClusterClock;
use crate::error::StoreError;
use crate::fair_limit::FairLimit;
use crate::feature_level;
use crate::kv::Kv;
use crate::table::access::{self, ApiTokenRow};
use crate::table::account::Accounts;
use crate::table::automation::{self, Automations};
use crate::table::chain::Chain;
use crate::table::environment::{self, Environments};
use crate::table::event::EventBounds;
use crate::table::freeze::{self, Freezes};
use crate::table::last_good::HostsByRevision;
use crate::table::login::Logins;
use crate::table::meta::{self, CaRow};
use crate::table::timeline::{self, Horizons, TimerKind};
use crate::table::usable::{LeftOutRows, UsableRows};
use crate::table::{audit, job, key, minion, returns};
use roaring::RoaringBitmap;
use saltern_model::access::AccessRules;
use saltern_model::audit::AuditHead;
use saltern_model::automation::AutomationId;
use saltern_model::batch::{BatchPolicy, EndReason, JobStatus};
use saltern_model::key::{KeyRecord, KeyState};
use saltern_model::settings::Settings;
use saltern_wire::build_table::LogOnly;
use saltern_wire::crypto::Signed;
use saltern_wire::event::Origin;
use saltern_wire::files::{ObjectId, TreeKind};
use saltern_wire::id::TokenId;
use saltern_wire::job::{Job, Progress};
use saltern_wire::master::MasterList;
use saltern_wire::state_call::StateCall;
use saltern_wire::stock::is_state_run;
use saltern_wire::{JobId, LogicalTime, MinionId, Ordinal};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

/// The sort key of an ordered job among the jobs of its rule: the index of the log entry that
/// opened it, and then its jid.
type Place = (u64, JobId);

/// The key by which the ordered jobs of a rule are grouped. The jobs that target a single minion
/// are in that minion's own lane, `Some(ordinal)`. All jobs with several minions are in the shared
/// lane, `None`.
///
/// Most jobs of rules have one minion. To find a minion's next job, it is enough to search its own
/// lane and the shared one, instead of all open jobs of the rule.
type Lane = Option<u32>;

/// A job for which at least one minion has not finished. Its sets of minions hold ordinals, the
/// minions' dense numbers.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct OpenJob {
    pub(crate) opened: LogicalTime,
    /// The API token with which the job was opened, if any.
    pub(crate) token: Option<TokenId>,
    /// The rule that caused the job, if any.
    pub(crate) rule: Option<AutomationId>,
    /// The minion that opened the job with `publish.*`, if any.
    pub(crate) peer: Option<MinionId>,
    /// The sender that has paid for the job with a peer call or an event, if any.
    pub(crate) payer: Option<Box<Origin>>,
    pub(crate) expires: LogicalTime,
    /// The git commits of files and pillar that must stay usable while the job is open.
    pub(crate) revisions: Vec<ObjectId>,
    /// All minions that the job is for.
    pub(crate) expected: RoaringBitmap,
    /// The minions that may accept the job and have not done so yet.
    pub(crate) waiting: RoaringBitmap,
    /// The minions that have accepted the job and have not returned yet.
    pub(crate) accepted: RoaringBitmap,
    /// The minions whose long return has only partly arrived. For all other minions, there are no
    /// stored parts to look up.
    pub(crate) partial: RoaringBitmap,
    /// The number of minions that have returned a result.
    pub(crate) returned: u32,
    /// The minions whose return is a failure.
    pub(crate) failed: RoaringBitmap,
    /// Whether the job has been counted as a failure of its rule or schedule.
    pub(crate) is_counted_as_failed: bool,
    /// The minions that are queued and may not accept the job yet. It is empty unless the job is a
    /// batch job or a deployment.
    pub(crate) queued: RoaringBitmap,
    /// Whether the job is paused, and why it was ended, if it was.
    pub(crate) status: JobStatus,
    /// The time at which remaining work on this job was deferred to the next tick, because one
    /// command could not finish it. It is `None` if no work is deferred.
    pub(crate) deferred_at: Option<LogicalTime>,
    pub(crate) batch: Option<Box<BatchProgress>>,
    /// The name of the deployment scope, within which a newer deployment supersedes this job. It is
    /// `None` if the job is not a deployment.
    pub(crate) scope: Option<String>,
    /// The way in which the job runs states, or `None` if its returns do not affect the health of
    /// its minions.
    pub(crate) state_call: Option<StateCall>,
}

/// The additional state of an open batch job. A minion needs one of the job's slots to run it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct BatchProgress {
    pub(crate) policy: BatchPolicy,
    /// The index of the log entry that opened the job.
    revision: u64,
    /// The maintenance window outside of which no slot is offered, if the job has one.
    pub(crate) window: Option<AutomationId>,
    /// The number of slots, which is the number of minions that may have the job at the same time.
    pub(crate) size: u64,
    /// The deadline for accepting the job, for each minion that was offered a slot in the batch.
    /// The map's keys are ordinals (dense minion numbers).
    pub(crate) slot_deadlines: BTreeMap<u32, LogicalTime>,
    /// The time until which a finished minion's slot in the batch stays unused because of
    /// `batch_wait`. The map's keys are ordinals (dense minion numbers).
    pub(crate) cooldowns: BTreeMap<u32, LogicalTime>,
    /// For an ordered job with several minions, the minions that still have an earlier open job in
    /// their own [`Lane`]. This is a cache. Without it, each return would have to search the lane
    /// of every queued minion.
    behind_own_lane: RoaringBitmap,
}

impl BatchProgress {
    /// Creates the state of the batch job in `row`, with all slots free.
    pub(crate) fn new(policy: BatchPolicy, row: &job::JobRow) -> Self {
        Self {
            policy,
            revision: row.revision,
            window: row.window.clone(),
            size: policy.size.slot_count(row.expected.len()),
            slot_deadlines: BTreeMap::new(),
            cooldowns: BTreeMap::new(),
            behind_own_lane: RoaringBitmap::new(),
        }
    }

    /// Returns the deadline for accepting the job, for a minion that is offered a slot in the batch
    /// at `time`. The deadline is never later than `expires`, the job's expiry.
    pub(crate) fn slot_deadline(&self, time: LogicalTime, expires: LogicalTime) -> LogicalTime {
        time.plus(Duration::from_millis(self.policy.slot_timeout_ms)).min(expires)
    }
}

impl OpenJob {
    /// Returns the minion that has asked for `job` in a peer call, or else the payer in its cause.
    pub(crate) fn payer_of(job: &Job) -> Option<Box<Origin>> {
        let caller = job.peer.clone().map(|caller| Box::new(Origin::Minion(caller)));
        caller.or_else(|| job.cause.as_ref()?.payer.clone())
    }

    /// Returns the git commits of files, pillar and minion binaries that `job` refers to.
    pub(crate) fn revisions_of(job: &Job) -> Vec<ObjectId> {
        job.revisions
            .iter()
            .flat_map(|named| [&named.files, &named.pillar, &named.binaries])
            .flat_map(|commits| commits.values())
            .copied()
            .collect()
    }

    /// Returns whether the job still expects a return from the minion with the number `ordinal`.
    /// This includes a minion that is queued and may not run the job yet.
    pub(crate) fn expects_return_from(&self, ordinal: Ordinal) -> bool {
        [&self.waiting, &self.accepted, &self.queued]
            .iter()
            .any(|minions| minions.contains(ordinal.0))
    }

    /// Returns whether this is a batch job in which the minion `ordinal` has claimed its slot and
    /// has not returned yet, so that it may be running the job.
    pub(crate) fn has_confirmed_slot(&self, ordinal: Ordinal) -> bool {
        self.batch.is_some() && self.accepted.contains(ordinal.0)
    }

    /// Returns whether the job is a batch that limits how many minions run it at once. See
    /// [`BatchPolicy::limits_concurrency`].
    pub(crate) fn limits_concurrency(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.policy.limits_concurrency())
    }

    /// Returns the rule that has opened this job, or `None` if the job is not ordered.
    pub(crate) fn ordering_rule(&self) -> Option<&AutomationId> {
        let is_ordered = self.batch.as_ref().is_some_and(|batch| batch.policy.ordered);
        self.rule.as_ref().filter(|_| is_ordered)
    }

    /// Returns the rule, the lane and the place of this job, whose id is `jid`, if it is ordered.
    fn order(&self, jid: JobId) -> Option<(&AutomationId, Lane, Place)> {
        let lane = self.expected.min().filter(|_| self.expected.len() == 1);
        Some((self.ordering_rule()?, lane, (self.batch.as_ref()?.revision, jid)))
    }

    /// Returns whether every minion has returned or reached another final status.
    pub(crate) fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.accepted.is_empty() && self.queued.is_empty()
    }

    /// Returns whether an operator ended the job, so that it is no longer offered to any minion.
    pub(crate) fn is_killed(&self) -> bool {
        self.status.end_reason == Some(EndReason::Killed)
    }

    /// Returns the number of minions that have accepted the job and not returned, or that may
    /// accept it now.
    pub(crate) fn running(&self) -> u64 {
        self.waiting.len() + self.accepted.len()
    }
}

/// A run that may still be going on at a minion on which an operator has given up.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct GivenUpRun {
    /// The time at which the minion accepted the job, or else was offered it.
    pub(crate) started: LogicalTime,
    /// The time of the run's timer.
    pub(crate) kept_since: LogicalTime,
    /// The git commits that must stay usable for the run.
    pub(crate) revisions: Vec<ObjectId>,
    /// Whether the job runs or renders states.
    pub(crate) is_state_run: bool,
}

impl GivenUpRun {
    /// Creates the record of a run of `job`.
    pub(crate) fn new(job: &Job, started: LogicalTime, kept_since: LogicalTime) -> Self {
        let revisions = OpenJob::revisions_of(job);
        Self { started, kept_since, revisions, is_state_run: is_state_run(&job.function) }
    }
}

/// The frequently used part of the replicated state, held in memory.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Index {
    /// The index of the last applied log entry.
    pub(crate) applied: u64,
    /// The cluster's feature level, which decides which commands and formats may be used.
    pub(crate) level: u32,
    /// A running hash of all changes that the applied entries have made.
    pub(crate) chain: Chain,
    /// The Raft position of the last applied entry, as the caller encoded it.
    pub(crate) position: Option<Vec<u8>>,
    /// The last applied Raft membership, as the caller encoded it.
    pub(crate) membership: Option<Vec<u8>>,
    pub(crate) time: LogicalTime,
    /// The relation between `time` and the masters' clocks.
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) ca: Option<CaRow>,
    pub(crate) master_list: Option<Signed<MasterList>>,
    pub(crate) next_ordinal: u32,
    pub(crate) next_master: u64,
    /// The total size in bytes of the stored orphans, which are returns for jobs that the cluster
    /// does not know.
    pub(crate) orphans_bytes: u64,
    /// The size in bytes of each minion's stored returns for jobs that the cluster does not know.
    pub(crate) orphans_bytes_by: BTreeMap<Ordinal, u64>,
    pub(crate) newest_job: Option<JobId>,
    /// All minion keys except the denied ones.
    pub(crate) keys: BTreeMap<MinionId, KeyRecord>,
    /// The number of pending minion keys, by the network address from which they were submitted.
    pub(crate) pending: FairLimit<String>,
    /// The minion id of every ordinal (dense minion number) that was ever assigned.
    pub(crate) names: BTreeMap<Ordinal, MinionId>,
    /// The ids of the accepted minions, by their spelling in lower case.
    pub(crate) accepted_spellings: BTreeMap<String, MinionId>,
    /// The hosts that have a last good run at each revision.
    pub(crate) hosts_by_revision: HostsByRevision,
    /// The ordinals of the minions whose keys are accepted.
    pub(crate) accepted: RoaringBitmap,
    /// The open jobs. Add and remove jobs only with [`Index::put_open`] and [`Index::remove_open`],
    /// which maintain the counts per token. An open job's fields may be changed directly.
    pub(crate) open: BTreeMap<JobId, OpenJob>,
    /// The number of open jobs, by the API token with which they were opened.
    pub(crate) open_jobs_by_token: FairLimit<TokenId>,
    /// The number of open jobs that rules have caused, by rule.
    pub(crate) open_jobs_by_rule: FairLimit<AutomationId>,
    /// The number of open jobs that minions have opened on their peers, by calling minion.
    pub(crate) open_jobs_by_peer: FairLimit<MinionId>,
    /// The open jobs that are ordered, by rule. No map or set in it is empty.
    ordered_jobs: BTreeMap<AutomationId, BTreeMap<Lane, BTreeSet<Place>>>,
    /// The runs that an operator has given up on, and that may still be going on. No inner map is
    /// empty.
    pub(crate) given_up: BTreeMap<Ordinal, BTreeMap<JobId, GivenUpRun>>,
    /// The automations, without their memory and history.
    pub(crate) automations: Automations,
    /// The API tokens, including those that stand for users.
    pub(crate) access: BTreeMap<TokenId, ApiTokenRow>,
    /// The rules that give grants to users.
    pub(crate) access_rules: Arc<AccessRules>,
    /// The logins of users and of tokens.
    pub(crate) logins: Logins,
    /// For each kind of timer, a time before which no timer is stored. Searches for due timers
    /// start there.
    pub(crate) horizons: Horizons,
    /// The positions at which the audit log begins and ends.
    pub(crate) audit: AuditHead,
    /// The bounds of the stored events.
    pub(crate) events: EventBounds,
    /// The environments of files and pillar.
    pub(crate) environments: Environments,
    /// The freezes of minions, of environments and of the cluster.
    pub(crate) freezes: Freezes,
    /// The bytes that count against the quota of each minion, token and webhook.
    pub(crate) accounts: Accounts,
    /// The bad rows that are missing from the other fields.
    pub(crate) left_out: Arc<LeftOutRows>,
}

impl Index {
    /// Builds the in-memory copy of the frequently used data from the tables in `kv`. The feature
    /// level is the version of the replicated state's format and rules.
    ///
    /// Bad rows are left out. Fails with `BadRow` only for a row that all work depends on, such as
    /// the settings, and with `Corrupt` if the disk is damaged. Fails with `Newer`, before reading
    /// any other row, if this build does not support the tables' feature level.
    pub(crate) fn load(kv: &Arc<dyn Kv>) -> Result<Self, StoreError> {
        // A replica that restarts with another build must get the index that it had before.
        let _log_only = LogOnly::enter();

        let number = |name: &str| meta::number(kv, name);
        let number_or =
            |name: &str, default: u64| Ok::<_, StoreError>(number(name)?.unwrap_or(default));
        let level = feature_level::read(kv)?;
        let next_ordinal = u32::try_from(number_or(meta::NEXT_ORDINAL, 1)?)
            .map_err(|error| meta::bad_row(meta::NEXT_ORDINAL, error))?;
        let usable = &UsableRows::new(kv);

        // Load the counters and the tables that map directly to a field.
        let mut index = Self {
            applied: number_or(meta::APPLIED, 0)?,
            level,
            chain: Chain::load(kv)?,
            position: meta::bytes(kv, meta::POSITION)?,
            membership: meta::bytes(kv, meta::MEMBERSHIP)?,
            time: LogicalTime::from_unix_micros(number_or(meta::TIME, 0)?),
            clock: Arc::new(meta::clock(kv)?),
            settings: Arc::new(meta::settings(kv)?),
            ca: meta::ca(kv)?,
            master_list: meta::master_list(kv)?,
            next_ordinal,
            next_master: number_or(meta::NEXT_MASTER, 1)?,
            orphans_bytes: number_or(meta::ORPHANS_BYTES, 0)?,
            orphans_bytes_by: returns::orphans_bytes_by(usable)?,
            newest_job: meta::newest_job(kv)?,
            keys: BTreeMap::new(),
            accepted_spellings: BTreeMap::new(),
            hosts_by_revision: HostsByRevision::default(),
            pending: FairLimit::default(),
            names: minion::all(usable)?.into_iter().collect(),
            accepted: RoaringBitmap::new(),
            open: BTreeMap::new(),
            open_jobs_by_token: FairLimit::default(),
            open_jobs_by_rule: FairLimit::default(),
            open_jobs_by_peer: FairLimit::default(),
            ordered_jobs: BTreeMap::new(),
            given_up: BTreeMap::new(),
            automations: automation::load(usable)?,
            access: access::all(usable)?.into_iter().collect(),
            access_rules: Arc::new(
                usable.or_leave_out(meta::access_rules(kv))?.unwrap_or_default(),
            ),
            logins: Logins::load(usable)?,
            horizons: Horizons::default(),
            audit: audit::head(kv)?,
            events: EventBounds::load(kv)?,
            environments: environment::all(usable)?,
            freezes: freeze::all(usable)?,
            accounts: Accounts::load(usable)?,
            left_out: Arc::default(),
        };

        // Add keys and open jobs one by one, which also rebuilds the counts derived from them.
        for record in key::all(usable)? {
            index.put_key(record);
        }

        for (jid, status) in job::open_jobs(usable)? {
            if let Some(open) = usable.or_leave_out(load_open_job(kv, jid, status))? {
                index.put_open(jid, open);
            }
        }

        for (time, subject) in timeline::all(kv, TimerKind::GivenUpRun)? {
            usable.or_leave_out(index.load_given_up_run(kv, time, &subject))?;
        }

        index.hosts_by_revision = HostsByRevision::load(kv, index.names.keys().copied())?;
        index.load_job_timers(kv)?;
        index.left_out = Arc::new(usable.take_left_out());
        Ok(index)
    }

    /// Returns the bad rows that were left out.
    pub(crate) fn bad_rows(&self) -> impl Iterator<Item = BadRow> {
        self.left_out.iter().map(|(row, cause)| BadRow { row: row.clone(), cause: cause.clone() })
    }

    /// Restores the given-up run whose timer has this `time` and `subject`, unless a repair has
    /// deleted its job.
    fn load_given_up_run(
        &mut self,
        kv: &Arc<dyn Kv>,
        time: LogicalTime,
        subject: &[u8],
    ) -> Result<(), StoreError> {
        let (jid, ordinal, started) = job::parse_given_up_subject(subject)?;
        if let Some(row) = job::get(kv, jid)? {
            let run = GivenUpRun::new(&job::decode_job(jid, &row.job)?, started, time);
            self.given_up.entry(ordinal).or_default().insert(jid, run);
        }
        Ok(())
    }

    /// Restores the parts of the open jobs that are stored only as timers: the end of each
    /// `batch_wait` pause, and work that was deferred to the next tick.
    fn load_job_timers(&mut self, kv: &Arc<dyn Kv>) -> Result<(), StoreError> {
        for (time, subject) in timeline::all(kv, TimerKind::SlotCooldown)? {
            let (jid, ordinal) = job::parse_slot_subject(&subject)?;
            if let Some(batch) = self.open.get_mut(&jid).and_then(|open| open.batch.as_mut()) {
                batch.cooldowns.insert(ordinal.0, time);
            }
        }

        for (time, subject) in timeline::all(kv, TimerKind::DeferredStep)? {
            if let Some(open) = self.open.get_mut(&job::parse_jid(&subject)?) {
                open.deferred_at = Some(time);
            }
        }
        Ok(())
    }

    /// Returns the git commits of `tree` (files or pillar) that jobs may still use. A commit may
    /// appear more than once.
    pub(crate) fn usable_revisions(&self, tree: TreeKind) -> impl Iterator<Item = ObjectId> {
        let rows = self.environments.values().filter(move |row| row.tree == tree);
        rows.flat_map(|row| &row.revisions).map(|revision| revision.commit)
    }

    /// Returns whether no further minion may start the open job `job` for now, because the job has
    /// expired if the unconfirmed jump of the masters' clocks is real.
    pub(crate) fn is_suspended(&self, job: &OpenJob) -> bool {
        self.clock.suspends(job.opened, job.expires, self.time)
    }

    /// Returns the ids of the minions `ordinals`, sorted.
    pub(crate) fn sorted_names(&self, ordinals: &RoaringBitmap) -> Vec<MinionId> {
        let names = ordinals.iter().filter_map(|ordinal| self.names.get(&Ordinal(ordinal)));
        let mut names: Vec<MinionId> = names.cloned().collect();
        names.sort();
        names
    }

    /// Adds an open job, and counts it against the API token or rule that opened it.
    pub(crate) fn put_open(&mut self, jid: JobId, mut open: OpenJob) {
        self.open_jobs_by_token.take(open.token.as_ref());
        if let Some(rule) = &open.rule {
            self.open_jobs_by_rule.take(Some(rule));
        }
        if let Some(peer) = &open.peer {
            self.open_jobs_by_peer.take(Some(peer));
        }
        if let Some((rule, lane, place)) = open.order(jid) {
            let lanes = self.ordered_jobs.entry(rule.clone()).or_default();
            lanes.entry(lane).or_default().insert(place);

            if let Some(minion) = lane {
                self.update_later_jobs(rule, minion, place);
            } else if let Some(batch) = &mut open.batch {
                let is_behind = |minion: &u32| {
                    let first = lanes.get(&Some(*minion)).and_then(|places| places.first());
                    first.is_some_and(|first| *first < place)
                };
                batch.behind_own_lane = open.expected.iter().filter(is_behind).collect();
            }
        }
        self.open.insert(jid, open);
    }

    /// Removes a finished job, and stops counting it against its API token or rule. Returns
    /// `None` if the job was not open.
    pub(crate) fn remove_open(&mut self, jid: JobId) -> Option<OpenJob> {
        let open = self.open.remove(&jid)?;
        self.open_jobs_by_token.release(open.token.as_ref());
        if let Some(rule) = &open.rule {
            self.open_jobs_by_rule.release(Some(rule));
        }
        if let Some(peer) = &open.peer {
            self.open_jobs_by_peer.release(Some(peer));
        }
        if let Some((rule, lane, place)) = open.order(jid) {
            self.remove_place(rule, lane, place);
            if let Some(minion) = lane {
                self.update_later_jobs(rule, minion, place);
            }
        }
        Some(open)
    }

    /// Updates `behind_own_lane` in the later jobs in the shared lane of `rule`, after the job at
    /// `place` was added to the lane of `minion` or removed from it.
    fn update_later_jobs(&mut self, rule: &AutomationId, minion: u32, place: Place) {
        let Some(lanes) = self.ordered_jobs.get(rule) else { return };
        let Some(shared) = lanes.get(&None) else { return };
        let own = lanes.get(&Some(minion));
        let has_entered = own.is_some_and(|own| own.contains(&place));

        // The jobs that come after another job in the minion's lane stay blocked either way.
        let other = own.and_then(|own| own.iter().copied().find(|other| *other != place));
        for later in shared.range(place..) {
            if other.is_some_and(|other| other < *later) {
                break;
            }

            let Some(open) = self.open.get_mut(&later.1) else { continue };
            let Some(batch) = &mut open.batch else { continue };
            if has_entered && open.expected.contains(minion) {
                batch.behind_own_lane.insert(minion);
            } else {
                batch.behind_own_lane.remove(minion);
            }
        }
    }

    /// Removes a finished job from the ordered jobs of `rule`.
    fn remove_place(&mut self, rule: &AutomationId, lane: Lane, place: Place) {
        let Some(lanes) = self.ordered_jobs.get_mut(rule) else { return };
        let Some(places) = lanes.get_mut(&lane) else { return };

        places.remove(&place);
        if places.is_empty() {
            lanes.remove(&lane);
        }
        if lanes.is_empty() {
            self.ordered_jobs.remove(rule);
        }
    }

    /// Returns whether `job` is an ordered job whose rule is paused, either by an operator or by
    /// the cluster because of a loop. No further minion is offered such a job.
    pub(crate) fn is_held_by_pause(&self, job: &OpenJob) -> bool {
        let row = job.ordering_rule().and_then(|rule| self.automations.rows.get(rule));
        row.is_some_and(|row| row.automation.paused.is_some())
    }

    /// Returns the oldest job of the same rule that must end for the minion `ordinal` before that
    /// minion is offered the job `jid`. Returns `None` unless the minion is queued behind such a
    /// job.
    pub(crate) fn blocking_job(&self, jid: JobId, ordinal: Ordinal) -> Option<JobId> {
        let open = self.open.get(&jid).filter(|open| open.queued.contains(ordinal.0))?;
        let (rule, _, place) = open.order(jid)?;

        let first_in = |lane: Lane| {
            self.jobs_in_lane(rule, lane, ..place).find(|(_, job)| self.holds(job, ordinal.0))
        };
        let blocking = [None, Some(ordinal.0)].into_iter().filter_map(first_in);
        blocking.map(|(place, _)| place).min().map(|(_, jid)| jid)
    }

    /// Returns the first `limit` queued minions of the job `jid` that wait for no earlier job.
    pub(crate) fn unblocked_minions(&self, jid: JobId, limit: usize) -> RoaringBitmap {
        let Some(open) = self.open.get(&jid) else { return RoaringBitmap::new() };
        let Some((rule, _, place)) = open.order(jid) else {
            return open.queued.iter().take(limit).collect();
        };

        // Remove the minions that have an earlier job in their own lane. The cache cannot be used
        // during an unconfirmed jump of the clocks, because that job may be suspended and then
        // blocks nothing.
        let mut minions = open.queued.clone();
        if let Some(batch) = open.batch.as_ref().filter(|_| self.clock.jump().is_none()) {
            minions -= &batch.behind_own_lane;
        }

        // Remove the minions that an earlier job in the shared lane blocks. Start with the newest,
        // because in a backlog that one usually blocks them all.
        for (_, earlier) in self.jobs_in_lane(rule, None, ..place).rev() {
            if minions.is_empty() {
                break;
            }
            self.remove_held(&mut minions, earlier);
        }

        let is_free = |minion: &u32| {
            !self
                .jobs_in_lane(rule, Some(*minion), ..place)
                .any(|(_, job)| self.holds(job, *minion))
        };
        minions.iter().filter(is_free).take(limit).collect()
    }

    /// Returns the ordered jobs of `rule` that may be next for the `minions`. For each minion,
    /// these are its first unfinished job in its own lane and its first one in the shared lane.
    pub(crate) fn next_jobs(&self, rule: &AutomationId, minions: &RoaringBitmap) -> Vec<JobId> {
        let mut next = Vec::new();
        for minion in minions {
            let mut jobs = self.jobs_in_lane(rule, Some(minion), ..);
            next.extend(jobs.find(|(_, job)| self.holds(job, minion)).map(|((_, jid), _)| jid));
        }

        let mut remaining = minions.clone();
        for ((_, jid), job) in self.jobs_in_lane(rule, None, ..) {
            let before = remaining.len();
            self.remove_held(&mut remaining, job);
            if remaining.len() < before {
                next.push(jid);
            }
            if remaining.is_empty() {
                break;
            }
        }
        next
    }

    /// Returns the earlier jobs that `minions` pass over when they are offered the job `jid`. These
    /// are jobs that a jump of the clocks has suspended. Each item is such a job, and one of the
    /// `minions` that has not started it.
    ///
    /// Once there are `limit` of those, removes the next minion that would add any from `minions`,
    /// and all after it. A minion's jobs are never split, so the last may exceed the limit.
    pub(crate) fn turns_overtaken_by(
        &self,
        jid: JobId,
        minions: &mut RoaringBitmap,
        limit: usize,
    ) -> Vec<(JobId, Ordinal)> {
        let mut turns = Vec::new();
        let open = self.open.get(&jid).filter(|_| self.clock.jump().is_some());
        let Some((rule, _, place)) = open.and_then(|open| open.order(jid)) else { return turns };

        // Each suspended job in `lane`, with those of `minions` that have not started it.
        let suspended_in = |lane: Lane, minions: &RoaringBitmap| {
            let mut jobs = Vec::new();
            for ((_, earlier), job) in self.jobs_in_lane(rule, lane, ..place) {
                let unstarted = (&job.queued & minions) | (&job.waiting & minions);
                let is_live = job.status.end_reason.is_none() && !unstarted.is_empty();
                if is_live && self.is_suspended(job) {
                    jobs.push((earlier, unstarted));
                }
            }
            jobs
        };

        let offered = minions.clone();
        let shared = suspended_in(None, &offered);
        for minion in &offered {
            let own = suspended_in(Some(minion), &offered);
            let jobs = own.iter().chain(&shared).filter(|(_, left)| left.contains(minion));
            let overtaken: Vec<_> = jobs.map(|(earlier, _)| (*earlier, Ordinal(minion))).collect();
            if turns.len() >= limit && !overtaken.is_empty() {
                minions.remove_range(minion..);
                break;
            }
            turns.extend(overtaken);
        }
        turns
    }

    /// Returns the ordered jobs of `rule` in `lane` whose places are in `range`, oldest first.
    fn jobs_in_lane(
        &self,
        rule: &AutomationId,
        lane: Lane,
        range: impl RangeBounds<Place>,
    ) -> impl DoubleEndedIterator<Item = (Place, &OpenJob)> {
        let places = self.ordered_jobs.get(rule).and_then(|lanes| lanes.get(&lane));
        let places = places.map(|places| places.range::<Place, _>(range));
        places
            .into_iter()
            .flatten()
            .filter_map(move |place| Some((*place, self.open.get(&place.1)?)))
    }

    /// Returns whether `minion` must wait for `job` to end before it starts later jobs of the same
    /// rule. A job that a jump of the clocks has suspended cannot be started, so it blocks only the
    /// minions that are already running it.
    fn holds(&self, job: &OpenJob, minion: u32) -> bool {
        job.accepted.contains(minion)
            || (job.expects_return_from(Ordinal(minion)) && !self.is_suspended(job))
    }

    /// Removes from `minions` those that `job` [holds](Self::holds).
    fn remove_held(&self, minions: &mut RoaringBitmap, job: &OpenJob) {
        *minions -= &job.accepted;
        if !self.is_suspended(job) {
            *minions -= &job.waiting;
            *minions -= &job.queued;
        }
    }

    /// Adds or replaces a minion's key, which must not be a denied key. Updates the pending counts
    /// and the set of accepted minions.
    pub(crate) fn put_key(&mut self, record: KeyRecord) {
        self.remove_key(&record.minion.clone());
        if record.state == KeyState::Pending {
            self.pending.take(record.source.as_ref());
        }
        if let (KeyState::Accepted, Some(ordinal)) = (record.state, record.ordinal) {
            self.accepted.insert(ordinal.0);
            self.accepted_spellings
                .insert(record.minion.as_str().to_ascii_lowercase(), record.minion.clone());
        }
        self.keys.insert(record.minion.clone(), record);
    }

    /// Removes a minion's key, and updates the pending counts and the set of accepted minions.
    /// Returns the removed record, or `None` if there was none.
    pub(crate) fn remove_key(&mut self, minion: &MinionId) -> Option<KeyRecord> {
        let record = self.keys.remove(minion)?;
        if record.state == KeyState::Pending {
            self.pending.release(record.source.as_ref());
        }
        if record.state == KeyState::Accepted {
            self.accepted_spellings.remove(&minion.as_str().to_ascii_lowercase());
        }
        if let Some(ordinal) = record.ordinal {
            self.accepted.remove(ordinal.0);
        }
        Some(record)
    }
}

/// Rebuilds the in-memory state of the open job `jid` from its record and its minions' progress
/// rows.
///
/// A minion is `queued` until the job is released to it, `waiting` until it accepts the job, and
/// `accepted` until it returns. A batched job gives each released minion a slot with a deadline.
///
/// Fails if the record is missing or a row is corrupt.
fn load_open_job(kv: &Arc<dyn Kv>, jid: JobId, status: JobStatus) -> Result<OpenJob, StoreError> {
    let row = job::get(kv, jid)?.ok_or_else(|| job::bad_job(jid, "it is missing"))?;
    let spec = job::decode_job(jid, &row.job)?;
    let starts_queued = row.queues_minions();

    let mut open = OpenJob {
        opened: row.opened,
        token: row.token,
        rule: spec.cause.as_ref().map(|cause| cause.rule.clone()),
        peer: spec.peer.clone(),
        payer: OpenJob::payer_of(&spec),
        expires: row.postponed_until.unwrap_or_else(|| spec.expires()),
        revisions: OpenJob::revisions_of(&spec),
        accepted: RoaringBitmap::new(),
        partial: returns::incomplete(kv, jid)?,
        returned: 0,
        failed: RoaringBitmap::new(),
        is_counted_as_failed: row.first_failure.is_some(),
        waiting: RoaringBitmap::new(),
        queued: RoaringBitmap::new(),
        status,
        deferred_at: None,
        batch: row.batch_policy.map(|policy| Box::new(BatchProgress::new(policy, &row))),
        expected: row.expected,
        scope: row.scope,
        state_call: spec.excerpt.state_call,
    };

    // Sort the minions into the job's sets by their stored progress.
    let mut without_progress = open.expected.clone();
    for (ordinal, row) in job::progress_of(kv, jid)? {
        without_progress.remove(ordinal.0);
        match row.progress {
            Progress::Waiting => {
                open.waiting.insert(ordinal.0);
                if let Some(batch) = &mut open.batch {
                    batch
                        .slot_deadlines
                        .insert(ordinal.0, batch.slot_deadline(row.since, open.expires));
                }
            }
            Progress::Accepted => {
                open.accepted.insert(ordinal.0);
            }
            Progress::Returned => open.returned += 1,
            Progress::Failed | Progress::Interrupted => {
                open.returned += 1;
                open.failed.insert(ordinal.0);
            }
            // A queued minion has no progress row, so this status is never stored.
            Progress::Held => {
                let cause = "a minion has the stored status `held`, which is never written";
                return Err(job::bad_job(jid, cause));
            }

            // These minions are finished without a return that counts, so they belong to no set.
            Progress::Expired
            | Progress::Unreachable
            | Progress::Cancelled
            | Progress::GivenUp
            | Progress::Skipped
            | Progress::Superseded
            | Progress::LeftOut
            | Progress::Killed => {}
        }
    }

    // A minion without a progress row is still in the job's initial state.
    if starts_queued {
        open.queued |= without_progress;
    } else {
        open.waiting |= without_progress;
    }
    Ok(open)
}
