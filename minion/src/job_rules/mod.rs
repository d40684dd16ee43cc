//! Decides what a minion does with a job that a master offers. The rules are pure: they do no I/O
//! and read no clock. They return [`Action`]s, which the agent's loop performs.
//!
//! An offer must be for this minion, correctly signed and not expired. The next step depends on the
//! job. A pure job (one without side effects, such as `test.ping`) needs no journal entry.
//!
//! ```text
//!   offer ─┬─ pure ─────────▶ RunPure
//!          ├─ seen before ──▶ Accept again, SendOutcome again, or nothing
//!          ├─ busy ─────────▶ nothing, if the job is automatic; the master offers it again
//!          ├─ no capacity ──▶ Journal(Refused), SendOutcome
//!          ├─ batched ──────▶ Journal(Claimed), Claim; see `slot`
//!          └─ new ──────────▶ Journal(Accepted), Start, Accept
//! ```
//!
//! A journalled job starts at most once, in any order of offers, through any master and across
//! restarts. Two rules ensure this. First, the action that starts a job always follows the action
//! that writes its journal entry. Second, a job never starts if the ledger (the journal's contents
//! in memory) already has it, or if it is older than the ledger's floor, below which jobs have been
//! forgotten.
//!
//! The agent's loop performs the actions in order. If a journal entry cannot be written, the loop
//! skips the job's remaining actions, and the job is refused with the reason.

mod slot;

use crate::ledger::{Entry, Ledger, LedgerStatus, RETENTION_DEFAULT};
use crate::trust::{JobRefusal, Trust};
use saltern_states::{SaltSettings, policy};
use saltern_wire::agent::IgnoreCause;
use saltern_wire::catalog::{self, Flag, Runner};
use saltern_wire::fanout::Offer;
use saltern_wire::freeze::RunSource;
use saltern_wire::function::{KILL_JOB, TERM_JOB};
use saltern_wire::id::Ordinal;
use saltern_wire::job::{Job, Outcome, OutcomeKind};
use saltern_wire::pillar::PillarVersion;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{JobId, LogicalTime, Value};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// The maximum number of finished pure jobs (jobs without side effects) whose ids are remembered in
/// memory, so that a repeated offer does not run them again.
///
/// A master repeats an offer only within the job's TTL. At a thousand pings per second, this number
/// covers the default TTL.
const PURE_ANSWERED_MAX: usize = 65_536;

/// The maximum number of pure jobs (jobs without side effects) that run at the same time. Further
/// offers are ignored, and the master repeats them later.
const PURE_RUNNING_MAX: usize = 256;

/// The age of a job, in milliseconds, above which the minion no longer assumes that the job names
/// the current version of the pillar. It is far more than a normal delivery takes.
pub(crate) const PILLAR_VERSION_AGE_MS_MAX: u64 = 5_000;

/// A step that the agent's loop must perform for a job. The steps of a list are performed in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Writes these entries to the journal on disk, before any later action is performed.
    Journal(Vec<Entry>),
    /// Starts the job in a supervisor, a separate process that runs one job and outlives the agent.
    Start(Box<Job>),
    /// Runs the job inside the agent itself. The job is already in the journal.
    RunInAgent(Box<Job>),
    /// Runs a job without side effects in this process, without a journal entry.
    RunPure(Box<Job>),
    /// Reports to the masters that the minion has accepted the job.
    Accept(JobId),
    /// Asks the masters to confirm this minion's slot in a batched job (its permission to run now),
    /// and repeats the request until they reply.
    Claim(JobId),
    /// Writes the outcome of a job that is in the journal but will not start to the outbox, the
    /// on-disk queue of outcomes for the masters.
    Conclude(JobId, Box<Outcome>),
    /// Sends the masters an outcome that is held only in memory, not in the on-disk outbox.
    SendOutcome(JobId, Box<Outcome>),
    /// Ignores the offered job and reports the reason. The job id is `None` if the offer could not
    /// be decoded.
    Ignore(Option<JobId>, IgnoreReason),
}

impl Action {
    /// Returns the job that the minion takes on or refuses with this step, if any.
    pub fn taken_job(&self) -> Option<JobId> {
        match self {
            Self::RunPure(job) => Some(job.jid),
            Self::Accept(jid) | Self::Claim(jid) | Self::SendOutcome(jid, _) => Some(*jid),
            Self::Journal(_)
            | Self::Start(_)
            | Self::RunInAgent(_)
            | Self::Conclude(..)
            | Self::Ignore(..) => None,
        }
    }
}

/// The reason why the minion ignored the offer of a job.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IgnoreReason {
    /// The job is malformed or is not signed by a trusted master.
    #[error(transparent)]
    Refused(#[from] JobRefusal),
    /// This minion's key is not accepted.
    #[error("this minion's key is not accepted, so it runs no jobs; check `saltern key list`")]
    NotAccepted,
    /// The job targets only other minions.
    #[error("the job targets other minions, so this minion ignores it; no action is needed")]
    ForOthers,
    /// The deadline for accepting the job may have passed while the agent was stalled.
    #[error(
        "the job may have expired while this minion was stalled, so it has not started; a master \
         offers it again if it has not expired, so see `saltern job why` before you repeat it"
    )]
    Expired,
    /// The job was offered to this minion before.
    #[error(
        "this minion has already received the job, so it ignores the duplicate; no action is needed"
    )]
    AlreadyOffered,
    /// The job is older than the journal's records, so the minion cannot tell whether it already
    /// ran.
    #[error(
        "the job is too old for this minion to know whether it has already run it, so it is \
         skipped; submit it again if it is still needed"
    )]
    TooOld,
    /// The job belongs to another generation of the cluster than the journal's records do.
    #[error(
        "the job belongs to generation {found} of the cluster, but this minion's record of jobs to \
         generation {own}, so it is skipped; submit it again if it is still needed"
    )]
    OtherGeneration {
        /// The generation in which the job was opened.
        found: u64,
        /// The generation of the journal.
        own: u64,
    },
    /// The job journal was damaged, so it is unknown which jobs have run. Only jobs created after
    /// the damage are safe to start, and to recognize them the minion needs the cluster time from a
    /// master's next keepalive.
    #[error(
        "the record of which jobs have run is corrupt, and the minion needs a master's next \
         keepalive before it can run jobs safely; submit the job again in a moment"
    )]
    JournalLost,
    /// Too many jobs are running, and this one is pure or automatic. The field is their number.
    #[error("too many jobs are running ({0}); the master will send the job again")]
    Busy(usize),
}

impl IgnoreReason {
    /// Returns the cause to report to the masters. Returns `None` if ignoring the job is normal,
    /// because it is a repeat or targets other minions.
    pub fn cause(&self) -> Option<IgnoreCause> {
        match self {
            Self::Refused(
                JobRefusal::NoMasterList
                | JobRefusal::Malformed(_)
                | JobRefusal::UnknownSigner(_)
                | JobRefusal::Forged(_),
            ) => Some(IgnoreCause::Unverified),
            Self::Refused(JobRefusal::Cluster(_) | JobRefusal::Generation { .. })
            | Self::OtherGeneration { .. } => Some(IgnoreCause::OtherGeneration),
            Self::NotAccepted => Some(IgnoreCause::NotAccepted),
            Self::Expired => Some(IgnoreCause::Expired),
            Self::TooOld => Some(IgnoreCause::TooOld),
            Self::JournalLost => Some(IgnoreCause::JournalLost),
            Self::Busy(_) => Some(IgnoreCause::Busy),
            Self::ForOthers | Self::AlreadyOffered => None,
        }
    }
}

/// The minion's capacity for another job, which the agent determines and passes in with each offer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobCapacity {
    /// The reason why the minion must refuse new jobs now, such as a full outbox. `None` if it can
    /// take them.
    pub refusal_reason: Option<String>,
    /// The number of running jobs, if that number is the reason.
    pub too_many_running: Option<usize>,
}

/// The pure state machine that decides whether a minion runs, refuses or ignores each offered job.
#[derive(Debug, Clone)]
pub struct Rules {
    /// The masters whose signatures on jobs the minion trusts.
    pub trust: Trust,
    /// The settings of the Salt bridge, which runs functions through an installed Salt, and of
    /// shadow mode, in which the minion refuses jobs that change the host.
    pub salt: SaltSettings,
    /// The time for which a finished job is remembered after it has expired.
    pub retention: Duration,
    /// The minion's number in the cluster, or `None` while its key is not accepted.
    ordinal: Option<Ordinal>,
    /// The contents of the job journal.
    ledger: Ledger,
    /// The ids of the running pure jobs, which have no side effects and are not journalled.
    pure_running: BTreeSet<JobId>,
    /// The ids of recently finished pure jobs, which are not run again.
    pure_answered: BTreeSet<JobId>,
    /// The ids in `pure_answered`, oldest first, for evicting them.
    pure_order: VecDeque<JobId>,
    /// The latest cluster time received in a keepalive of the ledger's generation.
    time: LogicalTime,
}

impl Rules {
    /// Creates the rules from `ledger`, the contents of the job journal at startup.
    pub fn new(trust: Trust, ledger: Ledger) -> Self {
        Self {
            trust,
            salt: SaltSettings::default(),
            retention: RETENTION_DEFAULT,
            ordinal: None,
            ledger,
            pure_running: BTreeSet::new(),
            pure_answered: BTreeSet::new(),
            pure_order: VecDeque::new(),
            time: LogicalTime::ZERO,
        }
    }

    /// Returns the contents of the job journal.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Returns the latest cluster time that the minion has received in a keepalive.
    pub fn time(&self) -> LogicalTime {
        self.time
    }

    /// Sets the minion's ordinal, the number by which jobs target it. `None` means that its key is
    /// not accepted.
    pub fn handle_ordinal(&mut self, ordinal: Option<Ordinal>) {
        self.ordinal = ordinal;
    }

    /// Records the cluster time from a master's verified keepalive, and forgets the jobs whose
    /// retention has ended.
    ///
    /// If the job journal was damaged, this instead returns a journal entry that makes it usable
    /// again. That entry bars all jobs created before this time, because they may already have run.
    pub fn handle_time(&mut self, time: LogicalTime) -> Vec<Action> {
        let generation = self.follow_generation();
        self.time = self.time.max(time);
        if self.ledger.is_lost() {
            let entry = Entry::Floor { generation, expires: LogicalTime::ZERO, opened: self.time };
            self.ledger.apply(&entry);
            return vec![Action::Journal(vec![entry])];
        }

        self.ledger.forget_old_jobs(self.time, self.retention);
        Vec::new()
    }

    /// Forgets the times and the finished jobs of earlier generations of the cluster, if the master
    /// list shows a restore or a recovery. Returns the ledger's generation.
    ///
    /// Only the CA signs that list, so no single master can make the minion forget anything.
    fn follow_generation(&mut self) -> u64 {
        if self.ledger.enter_generation(self.trust.generation()) {
            self.time = LogicalTime::ZERO;
            self.pure_answered.clear();
            self.pure_order.clear();
        }
        self.ledger.generation()
    }

    /// Decides what to do with a job that a master offers, either in the session or by broadcast.
    /// Returns the actions to perform, in order.
    pub fn handle_offer(&mut self, offer: &Offer, capacity: &JobCapacity) -> Vec<Action> {
        // Decode the job without verifying its signature yet.
        let peeked = match offer.job.decode_unverified() {
            Ok(job) => job,
            Err(error) => {
                let refusal = JobRefusal::Malformed(error.to_string());
                return vec![Action::Ignore(None, refusal.into())];
            }
        };

        let jid = peeked.jid;
        let Some(ordinal) = self.ordinal else {
            return vec![Action::Ignore(Some(jid), IgnoreReason::NotAccepted)];
        };

        // Broadcasts also carry jobs for other minions. These are ignored before the costly
        // signature check, which is safe because nothing is done with them.
        if !peeked.is_for(ordinal) {
            return vec![Action::Ignore(Some(jid), IgnoreReason::ForOthers)];
        }

        match self.trust.check_job(&offer.job, &peeked) {
            Err(refusal) => vec![Action::Ignore(Some(jid), refusal.into())],
            Ok(_) if offer.remaining_ms == 0 => {
                vec![Action::Ignore(Some(jid), IgnoreReason::Expired)]
            }
            Ok(job) => {
                // A job that has waited for this minion can be older than a blackout.
                let mut job = job.into_inner();
                if job.ttl_ms.saturating_sub(offer.remaining_ms) > PILLAR_VERSION_AGE_MS_MAX {
                    job.pillar_version = job.pillar_version.and(Some(PillarVersion::UNKNOWN));
                }
                self.decide(job, capacity)
            }
        }
    }

    /// Decides what to do with an offered job that is verified, targets this minion and has not
    /// expired. Returns the actions to perform, in order.
    ///
    /// A job with side effects must start at most once, so it is first written to the on-disk
    /// journal. `self.ledger` is that journal's content in memory. A pure job has no side effects
    /// and needs no entry.
    ///
    /// `Accept` tells the masters that the minion has taken the job. `Claim` asks them to confirm
    /// the minion's slot in a batch before the job starts.
    fn decide(&mut self, job: Job, capacity: &JobCapacity) -> Vec<Action> {
        let jid = job.jid;
        let generation = self.follow_generation();

        // A job that is already claimed or started is never refused. In a batch, the masters would
        // ignore the refusal and keep the slot occupied.
        let is_taken = self.ledger.get(jid).is_some_and(LedgerStatus::is_open);
        if !is_taken && let Some(reason) = unchecked_call_reason(&job) {
            return vec![Action::SendOutcome(jid, Box::new(refused_outcome(reason)))];
        }

        let catalog_entry = catalog::find(&job.function);

        // An unknown function just fails, without side effects, so it counts as pure. That does not
        // hold if Python may have it, or if the job is already in the journal.
        let may_have_effects =
            policy::may_need_python(&job.function) || self.ledger.get(jid).is_some();

        // A pure function in a batch is journalled too. If it ran again after a crash, the first
        // run's return could free its slot. The refusal of a disabled function is also journalled.
        let is_pure = catalog_entry.map_or(!may_have_effects, |entry| entry.has(Flag::Pure));
        let is_disabled = policy::disabled_refusal(&self.salt, &job.function).is_some();
        if !job.batched && is_pure && !is_disabled {
            return self.decide_pure(job);
        }

        // Never start a job that the journal has, or that it may have lost or forgotten.
        match self.ledger.get(jid) {
            // The master has not received or not yet applied the acceptance. Repeating it is
            // harmless.
            Some(LedgerStatus::Accepted { .. }) => return vec![Action::Accept(jid)],
            Some(LedgerStatus::Refused { reason, .. }) => {
                return vec![Action::SendOutcome(jid, Box::new(refused_outcome(reason)))];
            }
            Some(LedgerStatus::Claimed { .. } | LedgerStatus::Settled { .. }) => {
                return vec![Action::Ignore(Some(jid), IgnoreReason::AlreadyOffered)];
            }
            None if job.generation != generation => {
                let reason =
                    IgnoreReason::OtherGeneration { found: job.generation, own: generation };
                return vec![Action::Ignore(Some(jid), reason)];
            }
            None if self.ledger.is_lost() => {
                return vec![Action::Ignore(Some(jid), IgnoreReason::JournalLost)];
            }
            None if self.ledger.is_below_floor(job.opened, job.expires()) => {
                return vec![Action::Ignore(Some(jid), IgnoreReason::TooOld)];
            }
            None => {}
        }

        // The functions that end jobs are the remedy for a busy minion, so it always takes them.
        let is_exempt = capacity.too_many_running.is_some() && ends_jobs(&job.function);

        // No operator would repeat an automatic job, so a busy minion leaves it on offer.
        if let Some(running) = capacity.too_many_running
            && !is_exempt
            && RunSource::of(&job).is_automatic()
            && job.peer.is_none()
        {
            return vec![Action::Ignore(Some(jid), IgnoreReason::Busy(running))];
        }

        // The job is new. Refuse it if the minion has no capacity, or if shadow mode or
        // `disable_modules` forbids it.
        let opened = job.opened;
        let expires = job.expires();
        let refusal = capacity
            .refusal_reason
            .clone()
            .filter(|_| !is_exempt)
            .or_else(|| policy::refusal(&self.salt, &job.invocation()));
        if let Some(reason) = &refusal {
            let entry = Entry::Refused { jid, generation, opened, expires, reason: reason.clone() };
            self.ledger.apply(&entry);
            return vec![
                Action::Journal(vec![entry]),
                Action::SendOutcome(jid, Box::new(refused_outcome(reason))),
            ];
        }

        // A batched job starts only after the masters have confirmed its slot.
        if job.batched && !planted::is(Planted::StartBeforeSlotConfirmed) {
            let entry = Entry::Claimed { jid, generation, opened, expires, function: job.function };
            self.ledger.apply(&entry);
            return vec![Action::Journal(vec![entry]), Action::Claim(jid)];
        }

        let function = job.function.clone();
        let entry = Entry::Accepted { jid, generation, opened, expires, function };
        self.ledger.apply(&entry);
        vec![Action::Journal(vec![entry]), start_action(job), Action::Accept(jid)]
    }

    /// Accepts the job `jid`, which the masters have opened for a state run of one of the minion's
    /// own schedules. Returns the action that must succeed before `function` starts. `now` is the
    /// time on the minion's clock, which stands in for the cluster time until that is known.
    pub fn handle_scheduled_run(
        &mut self,
        jid: JobId,
        function: &str,
        now: LogicalTime,
    ) -> Vec<Action> {
        // No master ever offers this job, so it counts as expired at once.
        let generation = self.follow_generation();
        let opened = self.time.max(now);
        let function = function.into();
        let entry = Entry::Accepted { jid, generation, opened, expires: self.time, function };
        self.ledger.apply(&entry);
        vec![Action::Journal(vec![entry])]
    }

    /// Runs a job without side effects, unless it was seen before or too many such jobs are
    /// running.
    fn decide_pure(&mut self, job: Job) -> Vec<Action> {
        let jid = job.jid;
        if self.pure_answered.contains(&jid) || self.pure_running.contains(&jid) {
            return vec![Action::Ignore(Some(jid), IgnoreReason::AlreadyOffered)];
        }
        if self.pure_running.len() >= PURE_RUNNING_MAX {
            return vec![Action::Ignore(Some(jid), IgnoreReason::Busy(self.pure_running.len()))];
        }

        self.pure_running.insert(jid);
        vec![Action::RunPure(Box::new(job))]
    }

    /// Records that the pure (side-effect-free) job `jid` has finished, so that a repeated offer
    /// does not run it again.
    pub fn handle_pure_done(&mut self, jid: JobId) {
        self.pure_running.remove(&jid);
        if self.pure_answered.insert(jid) {
            self.pure_order.push_back(jid);
        }

        while self.pure_order.len() > PURE_ANSWERED_MAX {
            if let Some(oldest) = self.pure_order.pop_front() {
                self.pure_answered.remove(&oldest);
            }
        }
    }

    /// Handles a failure to write `entries` to the journal. `cause` is the error message.
    ///
    /// The jobs of these entries are not started. Returns actions that send the masters a refusal
    /// with the reason, or that claim a batch slot again if its confirmation could not be written.
    ///
    /// A refusal is saved by the next journal write that succeeds, so a crash before then forgets
    /// it. If the job is then offered again while the refusal is still in transit, the job runs,
    /// and its result replaces the refusal.
    pub fn handle_unwritable(&mut self, entries: &[Entry], cause: &str) -> Vec<Action> {
        let mut actions = Vec::new();
        for entry in entries {
            let (jid, opened, expires, reason) = match entry {
                // A refusal that is held only in memory could free the slot after a restarted agent
                // has started the job. So the minion keeps the slot and claims it again.
                Entry::Confirmed { jid } => {
                    self.ledger.retract_confirmation(*jid);
                    actions.push(Action::Claim(*jid));
                    continue;
                }
                Entry::Accepted { jid, opened, expires, .. }
                | Entry::Claimed { jid, opened, expires, .. } => (
                    *jid,
                    (*opened).min(*expires),
                    *expires,
                    format!(
                        "cannot record the job in the minion's data directory: {cause}; check the \
                         directory's free space and permissions"
                    ),
                ),
                Entry::Refused { jid, opened, expires, reason, .. } => {
                    (*jid, *opened, *expires, reason.clone())
                }
                Entry::Settled { .. } | Entry::Floor { .. } | Entry::Lost => continue,
            };

            // Replace the job's unwritten record with a refusal.
            self.ledger.retract(jid);
            actions.push(Action::SendOutcome(jid, Box::new(refused_outcome(&reason))));
            let generation = self.ledger.generation();
            self.ledger.apply(&Entry::Refused { jid, generation, opened, expires, reason });
        }

        actions
    }

    /// Marks the jobs `jids` as settled, because the cluster has committed their outcomes.
    ///
    /// Returns the entries that must be written to the journal before the outcomes are deleted from
    /// the outbox.
    pub fn handle_settled(&mut self, jids: &[JobId]) -> Vec<Entry> {
        let open = |jid: &&JobId| self.ledger.get(**jid).is_some_and(LedgerStatus::is_open);
        let entries: Vec<Entry> =
            jids.iter().filter(open).map(|jid| Entry::Settled { jid: *jid }).collect();

        for entry in &entries {
            self.ledger.apply(entry);
        }
        entries
    }

    /// Marks the journal as damaged and returns the entry that records this. No journalled job
    /// starts until the next keepalive provides the cluster time.
    pub fn handle_journal_lost(&mut self) -> Vec<Entry> {
        self.ledger.apply(&Entry::Lost);
        vec![Entry::Lost]
    }
}

/// Returns the action that starts a journalled job.
fn start_action(job: Job) -> Action {
    let runs_in_agent = catalog::runner_of(&job.function) == Some(Runner::Agent);
    if runs_in_agent { Action::RunInAgent(Box::new(job)) } else { Action::Start(Box::new(job)) }
}

/// Returns whether `function` ends or signals running jobs. The functions that find them are pure.
fn ends_jobs(function: &str) -> bool {
    matches!(
        function,
        KILL_JOB
            | TERM_JOB
            | "saltutil.signal_job"
            | "saltutil.kill_all_jobs"
            | "saltutil.term_all_jobs"
    )
}

/// Returns a reason to refuse `job` if the function calls nested in its arguments differ from those
/// for which the masters checked permissions. Returns `None` if they match.
fn unchecked_call_reason(job: &Job) -> Option<&'static str> {
    let reason = "the job's arguments contain a function call for which the masters did not \
                  check permissions; run the same version of Saltern on the masters and this \
                  minion";
    (job.invocation().nested() != job.nested).then_some(reason)
}

/// Builds the outcome of a job that the minion refused for `reason`.
pub fn refused_outcome(reason: &str) -> Outcome {
    Outcome {
        kind: OutcomeKind::Refused,
        success: false,
        retcode: 1,
        value: Value::String(format!("The minion refused the job: {reason}")),
        duration_ms: 0,
    }
}

/// Builds the outcome of a job that was accepted but lost in a crash before it had a result.
pub fn interrupted_outcome(function: &str) -> Outcome {
    let text = format!(
        "{function} was interrupted by a crash on the minion before it returned a result. It may \
         have made some of its changes and was not restarted; check the host before you run it \
         again."
    );

    Outcome {
        kind: OutcomeKind::Interrupted,
        success: false,
        retcode: 1,
        value: Value::String(text),
        duration_ms: 0,
    }
}

/// Builds the outcome of a job whose process received SIGTERM, as it does when the host shuts down.
/// `processes` is a sentence about the job's child processes.
pub fn terminated_outcome(function: &str, processes: &str) -> Outcome {
    let text = format!(
        "{function} was interrupted by SIGTERM, probably because the host shut down. {processes} \
         It may have made some of its changes and was not restarted; check the host before you run \
         it again."
    );
    Outcome { value: Value::String(text), ..interrupted_outcome(function) }
}

#[cfg(test)]
mod tests;
