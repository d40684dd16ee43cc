//! The Raft state machine. This is the only place where the replicated state changes.
//!
//! ```text
//!   Proposal ─▶ time = max(stamp, previous time + 1 µs)
//!                 ├─▶ request id seen before: the stored response, and no effects
//!                 └─▶ otherwise the command's module (key, job, mine, master, tick, …)
//!                       └─▶ Applied (the response) + effects + changed rows in the overlay
//! ```
//!
//! The *overlay* buffers changed rows until they are written together. *Effects* notify the rest of
//! the master of what happened, for example that a job was opened.
//!
//! # Invariants
//!
//! - The result depends only on the replicated state and the proposal. It never depends on a clock,
//!   a random source, the order of a hash map or local configuration.
//! - The result does not depend on the catalog of this build. The proposer puts what is needed from
//!   it into the command ([`saltern_wire::build_table`]).
//! - A rejection is an ordinary result and is the same on every replica. A rejected command makes
//!   none of its changes, because every command checks before it writes. The one exception is a
//!   sign-in that no access rule allows, which revokes its user.
//! - No value that a minion, a webhook or a caller chose freely is decoded here, except for the
//!   arguments on which permissions depend. Commands bring summaries of such values (ADR 109).
//! - No sentence is composed here, so rewording a message changes no replica (ADR 111). Refusals,
//!   reasons and audit entries are codes with values, whose text is made when it is shown. The few
//!   stored words are in [`names`].
//! - The result does not depend on how commands are grouped into apply calls.
//! - The work per command is bounded: by the constants in [`tick`] for a tick, and by the size of a
//!   log entry for other commands.
//!
//! A row that the disk cannot deliver causes a [`StoreError`], which stops this replica. A bad row
//! causes one too, but the tables then apply the entry again without what needs the row
//! ([`parts`]).

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod automation;
mod batch;
mod clock;
mod deployment;
mod enrolment;
mod event;
pub(crate) mod files;
mod force_new_cluster;
mod freeze;
pub(crate) mod gateway;
pub(crate) mod given_up;
mod grain_changes;
mod health;
mod job;
pub(crate) mod key;
mod level;
pub(crate) mod login;
mod master;
mod mine;
mod minion;
mod minion_events;
mod names;
pub(crate) mod open_work;
mod order;
mod orphan;
mod packages;
pub(crate) mod parts;
pub(crate) mod peer;
mod pillar;
pub(crate) mod quota;
mod record;
mod repair;
mod retention;
mod saved_command;
pub(crate) mod scheduled_runs;
mod scrub;
mod secret;
mod settings;
pub(crate) mod staging;
mod tick;
mod webhook;

use crate::command::{Applied, Command, CommandError, Effect, JobCommand, Proposal, Reply};
use crate::error::StoreError;
use crate::index::Index;
use crate::table::job::PurgedJobRange;
use crate::table::overlay::Overlay;
use crate::table::request::{RequestRow, StoredResponse};
use crate::table::timeline::{self, TimerKind};
use crate::table::{self, meta};
use parts::Parts;
use roaring::RoaringBitmap;
use saltern_model::automation::AutomationId;
use saltern_model::refusal::RepairRefusal;
use saltern_wire::build_table::LogOnly;
use saltern_wire::opaque::Opaque;
use saltern_wire::testing::rewording;
use saltern_wire::{JobId, LogicalTime, MasterId, MinionId, Ordinal, RequestId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use force_new_cluster::fresh_id;
pub(crate) use tick::next_due;

/// The time for which the response to a request id is stored, so that a retry gets the same
/// response. This is longer than any client retries.
pub(crate) const REQUEST_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// The working state for applying a sequence of log entries: the unwritten row changes, the
/// in-memory part of the replicated state, and the context and notifications of the current
/// command.
pub(crate) struct Transaction<'a> {
    /// The guard against reading the catalog, or any other table that differs between builds.
    _log_only: LogOnly,
    /// The buffered row changes, layered over the stored tables.
    pub(crate) overlay: Overlay,
    /// The in-memory part of the replicated state, which must be updated along with the rows.
    pub(crate) index: &'a mut Index,
    /// The parts of the current log entry, some of which may have to be omitted.
    parts: &'a mut Parts,
    /// The log index of the current command.
    pub(crate) log_index: u64,
    /// The logical time of the current command.
    pub(crate) time: LogicalTime,
    /// The master that proposed the current command.
    pub(crate) proposer: MasterId,
    /// The notifications that the current command has produced for the rest of the master.
    pub(crate) effects: Vec<Effect>,
    /// The reactions that caused some of `effects`. The events of those effects name them.
    effect_causes: event::EffectCauses,
    /// The orchestrations and rollouts whose jobs the current command has changed.
    woken: BTreeSet<AutomationId>,
    /// The minions for which an ordered job has ended in the current command, by the job's rule.
    /// They are offered their next jobs after the command.
    ended_turns: BTreeMap<AutomationId, RoaringBitmap>,
    /// The ordered jobs that the current command has passed over, because a jump of the clocks has
    /// suspended them. Each comes with the minion that was offered a later job, and for which it
    /// must now expire.
    overtaken_turns: Vec<(JobId, Ordinal)>,
    /// The number of turns that the current command has overtaken, including those that have
    /// already expired.
    overtaken_count: usize,
    /// Whether an operator has asked for the actions of the current command on automations, so that
    /// its jobs ignore the maintenance window of their rule or schedule.
    ignores_windows: bool,
    /// Whether [`finish`] has to write the row of the settings.
    settings_dirty: bool,
    /// Whether [`finish`] has to write the head of the audit log.
    audit_head_dirty: bool,
    /// The range of jids that retention has purged in this transaction, if any.
    pub(crate) freed: PurgedJobRange,
    /// A cache of the targeted minions of jobs that are no longer open, so that each job's row is
    /// read only once. `None` marks a job that is not in the tables.
    closed_jobs: BTreeMap<JobId, Option<Arc<RoaringBitmap>>>,
}

/// The reason why a command did not run to completion.
enum ApplyError {
    /// The command was rejected. Every replica rejects it in the same way.
    Refused(CommandError),
    /// This replica's storage failed, so the replica must stop.
    Store(StoreError),
}

impl<T: Into<CommandError>> From<T> for ApplyError {
    fn from(refused: T) -> Self {
        Self::Refused(refused.into())
    }
}

impl From<StoreError> for ApplyError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl<'a> Transaction<'a> {
    /// Starts a transaction that buffers its row changes in `overlay`. It updates `index`, the
    /// in-memory part of the replicated state, directly.
    pub(crate) fn new(overlay: Overlay, index: &'a mut Index, parts: &'a mut Parts) -> Self {
        let time = index.time;
        let closed_jobs = BTreeMap::new();
        Self {
            _log_only: LogOnly::enter(),
            overlay,
            index,
            parts,
            log_index: 0,
            time,
            proposer: MasterId(0),
            effects: Vec::new(),
            effect_causes: Vec::new(),
            woken: BTreeSet::new(),
            ended_turns: BTreeMap::new(),
            overtaken_turns: Vec::new(),
            overtaken_count: 0,
            ignores_windows: false,
            settings_dirty: false,
            audit_head_dirty: false,
            freed: None,
            closed_jobs,
        }
    }

    /// Returns the id of the minion that has the number `ordinal`, or `None` if that number was
    /// never assigned.
    fn minion_id(&self, ordinal: Ordinal) -> Option<MinionId> {
        self.index.names.get(&ordinal).cloned()
    }
}

/// Applies the proposal at log index `log_index` and returns the response, which may be a
/// rejection. The command's notifications for the rest of the master are left in `tx.effects`.
/// `proposal_bytes` is the length of the proposal in the log.
///
/// Fails if this replica's tables cannot be read or are corrupt, or if the entry needs a newer
/// build.
pub(crate) fn apply(
    tx: &mut Transaction<'_>,
    log_index: u64,
    proposal: &Proposal,
    proposal_bytes: usize,
) -> Result<Applied, StoreError> {
    rewording::forbidden(|| apply_proposal(tx, log_index, proposal, proposal_bytes))
}

/// Does the work of [`apply`].
fn apply_proposal(
    tx: &mut Transaction<'_>,
    log_index: u64,
    proposal: &Proposal,
    proposal_bytes: usize,
) -> Result<Applied, StoreError> {
    // Logical time increases strictly, even if the proposal's timestamp does not.
    let earliest = LogicalTime::from_unix_micros(tx.index.time.unix_micros() + 1);
    tx.time = proposal.stamp.max(earliest);
    let previous_time = std::mem::replace(&mut tx.index.time, tx.time);
    tx.proposer = proposal.by;
    tx.log_index = log_index;
    tx.effects.clear();
    tx.overtaken_count = 0;
    tx.ignores_windows = false;

    // Minions cannot claim batch slots while nothing is committed, so a long gap since the previous
    // entry restarts the slots' timeouts.
    batch::restart_slot_timeouts_after_stall(tx, previous_time);
    clock::record_downtime(tx, previous_time);

    quota::start_meter_for(tx, proposal, proposal_bytes);

    // The refusal is not stored, so that the same request succeeds once the row is discarded.
    if let Some(row) = tx.parts.refused_for.clone() {
        let applied = Err(RepairRefusal::BadRow { table: row.table }.into());
        audit::record_proposal(tx, proposal, &applied)?;
        quota::charge(tx)?;
        return Ok(applied);
    }

    // A retried request gets its stored response and is not executed again.
    if let Some(request) = proposal.request
        && let Some(row) = table::request::get(&tx.overlay, request)?
    {
        quota::charge(tx)?;
        return stored_response(tx, row);
    }

    // A refusal is a regular response, the same on every replica. A storage error is local.
    let applied = match execute_command(tx, proposal) {
        Ok(reply) => Ok(reply),
        Err(ApplyError::Refused(refused)) => Err(refused),
        Err(ApplyError::Store(error)) => return Err(error),
    };

    order::offer_next_jobs(tx)?;
    automation::workflow::announce_woken(tx);
    event::record(tx)?;
    audit::record_proposal(tx, proposal, &applied)?;
    if let Some(request) = proposal.request {
        store_response(tx, request, &applied, proposal.api_response.as_ref());
    }
    quota::charge(tx)?;

    Ok(applied)
}

/// Writes how far the state machine has come: the applied log index, the logical time, the Raft
/// position and the running hash that replicas compare. Call this once per transaction, after the
/// last log entry.
pub(crate) fn finish(tx: &mut Transaction<'_>) {
    meta::put_number(&mut tx.overlay, meta::APPLIED, tx.index.applied);
    meta::put_number(&mut tx.overlay, meta::TIME, tx.index.time.unix_micros());
    if let Some(position) = &tx.index.position {
        meta::put_bytes(&mut tx.overlay, meta::POSITION, position);
    }
    tx.index.chain.write(&mut tx.overlay);

    // Commands read these two rows from the index, so only the last version is written. Their
    // changes reach the running hash through the events and the audit entries.
    if tx.settings_dirty {
        meta::put_settings(&mut tx.overlay, &tx.index.settings);
    }
    if tx.audit_head_dirty {
        meta::put_audit(&mut tx.overlay, &tx.index.audit);
    }
}

/// Checks that the user or token behind the proposal may run its command, and then runs the
/// command.
fn execute_command(tx: &mut Transaction<'_>, proposal: &Proposal) -> Result<Reply, ApplyError> {
    let command = &proposal.command;
    if let Some(actor) = &proposal.actor {
        // The first `?` passes on a storage error, and the second a denial.
        access::authorize(&tx.overlay, tx.index, tx.time, actor, command)??;
    }

    let token = proposal.actor.as_ref().and_then(|actor| actor.token);
    match command {
        Command::Tick => tick::tick(tx),
        Command::Clock(command) => clock::apply(tx, *command),
        Command::Key(command) => key::apply(tx, command),
        Command::Minion(command) => minion::apply(tx, command),
        Command::Job(JobCommand::Open { job }) => job::open(tx, job, None, token),
        Command::Job(JobCommand::OpenBatch { job, policy }) => {
            job::open(tx, job, Some(*policy), token)
        }
        Command::Job(JobCommand::Pause { jid, paused, by }) => {
            if automation::workflow::has_record(tx, *jid)? {
                return automation::workflow::set_paused(tx, *jid, *paused, by);
            }
            batch::set_paused(tx, *jid, *paused, by)
        }
        Command::Job(JobCommand::End { jid, by }) => {
            if automation::workflow::has_record(tx, *jid)? {
                return automation::workflow::kill(tx, *jid, by);
            }
            batch::kill(tx, *jid, by)
        }
        Command::Job(JobCommand::GiveUp { jid, minions }) => job::give_up(tx, *jid, minions),
        // `Accept` notes that minions have taken jobs, `Record` stores their returns, and `Deliver`
        // does both in one entry.
        Command::Job(JobCommand::Accept { accepted }) => {
            job::accept(tx, accepted)?;
            Ok(Reply::Done)
        }
        Command::Job(JobCommand::Record { returns }) => record::record(tx, returns),
        Command::Job(JobCommand::Deliver { accepted, returns }) => {
            job::accept(tx, accepted)?;
            record::record(tx, returns)
        }
        Command::Mine(command) => mine::apply(tx, command),
        Command::Master(command) => master::apply(tx, command),
        Command::Settings(command) => settings::apply(tx, command),
        // Raises the feature level, which decides which commands and formats the cluster may use.
        Command::Level { level } => level::apply(tx, *level),
        Command::Secret(command) => secret::apply(tx, command),
        Command::Access(command) => access::apply(tx, command, proposal.actor.as_ref()),
        Command::Audit(command) => audit::apply(command),
        Command::Files(command) => files::apply(tx, command, proposal.actor.as_ref()),
        Command::Event(command) => event::apply(tx, command, proposal.actor.as_ref()),
        Command::Webhook(command) => webhook::apply(tx, command, proposal.actor.as_ref()),
        Command::Automation(command) => automation::apply(tx, command, proposal.actor.as_ref()),
        Command::Gateway(command) => gateway::apply(tx, command, proposal.actor.as_ref()),
        Command::Saved(change) => saved_command::apply(tx, change, proposal.actor.as_ref()),
        Command::Repair(command) => repair::apply(tx, command),
        Command::Freeze(command) => freeze::apply(tx, command, proposal.actor.as_ref()),
        Command::Pillar(command) => pillar::apply(tx, command, proposal.actor.as_ref()),
    }
}

/// Rebuilds the response to a request that was already applied, from its stored `row`.
fn stored_response(tx: &Transaction<'_>, row: RequestRow) -> Result<Applied, StoreError> {
    match row.response {
        StoredResponse::Whole(applied) => Ok(applied),
        StoredResponse::Opened(jid) => {
            let minions = job::targeted_minions(tx, jid)?
                .map(|expected| tx.index.sorted_names(&expected))
                .unwrap_or_default();
            Ok(Ok(Reply::Opened { jid, minions }))
        }
    }
}

/// Stores the response to `request`, so that a retry gets the same response, and schedules its
/// expiry. For an opened job only the jid is stored, because its minions are in the job's row.
fn store_response(
    tx: &mut Transaction<'_>,
    request: RequestId,
    applied: &Applied,
    api_response: Option<&Opaque>,
) {
    let response = match applied {
        Ok(Reply::Opened { jid, .. }) => StoredResponse::Opened(*jid),
        Ok(
            Reply::Done
            | Reply::Keys(_)
            | Reply::Recorded(_)
            | Reply::Sent { .. }
            | Reply::Joined { .. }
            | Reply::Runner(_)
            | Reply::Claimed(_)
            | Reply::Revoked(_)
            | Reply::Freezes(_)
            | Reply::OpenWork(_)
            | Reply::Token { .. },
        )
        | Err(_) => StoredResponse::Whole(applied.clone()),
    };

    let row = RequestRow {
        response,
        revision: tx.log_index,
        digest: request.digest(),
        api_response: api_response.filter(|_| applied.is_ok()).cloned(),
    };
    table::request::put(&mut tx.overlay, request, &row);
    timeline::put(&mut tx.overlay, TimerKind::Request, tx.time, request.as_bytes());
}
