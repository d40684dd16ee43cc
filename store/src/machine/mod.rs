//! The only place where the truth changes.
//!
//! ```text
//!   Proposal ─▶ time = max(stamp, last + 1 µs) ─▶ known request id? ─▶ first answer, or a refusal for another request; no effects
//!                                               └▶ key · minion · job · batch · record · mine · master · settings · secret · access · audit · tick
//!                                                    └▶ Applied (the answer)  +  Vec<Effect> (hints)  +  rows in the overlay
//! ```
//!
//! **Invariants.** What comes out depends on the state and the proposal and on nothing else: no
//! clock, no random source, no order of a hash map, no local configuration. A refusal is a value,
//! the same on every replica, and leaves no row behind (every command checks before it writes). How
//! commands are grouped into calls does not show in the result. Work per command is bounded: per
//! tick by the constants of [`tick`], per command by the size of a log entry.
//!
//! **It refuses** to guess: a row that cannot be read is a [`StoreError`] and stops this replica.

pub(crate) mod access;
pub(crate) mod audit;
mod batch;
mod deployment;
mod enrolment;
mod files;
mod force_new_cluster;
mod job;
pub(crate) mod key;
mod level;
mod master;
mod mine;
mod minion;
mod orphan;
mod pillar;
mod record;
mod retention;
mod scrub;
mod secret;
mod settings;
mod tick;

use crate::command::{Applied, Command, CommandError, Effect, JobCommand, Proposal, Reply};
use crate::error::StoreError;
use crate::index::Index;
use crate::table::job::Freed;
use crate::table::overlay::Overlay;
use crate::table::request::{Answer, RequestRow};
use crate::table::timeline::{self, Due};
use crate::table::{self, meta};
use roaring::RoaringBitmap;
use saltern_wire::{JobId, LogicalTime, MasterId, MinionId, RequestId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use force_new_cluster::fresh_id;
pub(crate) use tick::next_due;

/// How long a request id finds its first answer. Longer than any client retries.
pub(crate) const REQUEST_KEPT: Duration = Duration::from_secs(24 * 3600);

/// One call of apply: the rows that change, the index that changes with them, and what the current
/// command did.
pub(crate) struct Tx<'a> {
    pub(crate) over: Overlay,
    pub(crate) index: &'a mut Index,
    /// Log index of the current command.
    pub(crate) entry: u64,
    /// The truth's time at the current command.
    pub(crate) time: LogicalTime,
    /// The master that proposed the current command.
    pub(crate) by: MasterId,
    pub(crate) effects: Vec<Effect>,
    /// Jobs that this call has forgotten.
    pub(crate) freed: Freed,
    /// Expected minions of jobs that are no longer open, as far as this call has asked; `None` for
    /// jobs that are not held.
    closed: BTreeMap<JobId, Option<Arc<RoaringBitmap>>>,
}

/// Why a command ended early.
enum Stop {
    Refused(CommandError),
    Store(StoreError),
}

impl From<CommandError> for Stop {
    fn from(refused: CommandError) -> Self {
        Self::Refused(refused)
    }
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl<'a> Tx<'a> {
    /// Begins a call.
    pub(crate) fn new(over: Overlay, index: &'a mut Index) -> Self {
        let time = index.time;
        let closed = BTreeMap::new();
        Self {
            over,
            index,
            entry: 0,
            time,
            by: MasterId(0),
            effects: Vec::new(),
            freed: None,
            closed,
        }
    }

    /// The name behind an ordinal, if it was ever given.
    fn name(&self, ordinal: saltern_wire::Ordinal) -> Option<MinionId> {
        self.index.names.get(&ordinal).cloned()
    }
}

/// Applies one proposal. The effects are in `tx.effects`.
pub(crate) fn apply(
    tx: &mut Tx<'_>,
    entry: u64,
    proposal: &Proposal,
) -> Result<Applied, StoreError> {
    let next = LogicalTime::from_unix_micros(tx.index.time.unix_micros() + 1);
    tx.time = proposal.stamp.max(next);
    let before = std::mem::replace(&mut tx.index.time, tx.time);
    tx.by = proposal.by;
    tx.entry = entry;
    tx.effects.clear();
    batch::handle_passed(tx, before);
    if let Some(request) = proposal.request
        && let Some(row) = table::request::get(&tx.over, request)?
    {
        return recall(tx, row);
    }

    let applied = match carry_out(tx, proposal) {
        Ok(reply) => Ok(reply),
        Err(Stop::Refused(refused)) => Err(refused),
        Err(Stop::Store(error)) => return Err(error),
    };
    audit::note(tx, proposal, &applied)?;
    if let Some(request) = proposal.request {
        remember(tx, request, &applied);
    }

    Ok(applied)
}

/// Writes where apply stands. Once per call, after the last item.
pub(crate) fn finish(tx: &mut Tx<'_>) {
    meta::put_number(&mut tx.over, meta::APPLIED, tx.index.applied);
    meta::put_number(&mut tx.over, meta::TIME, tx.index.time.unix_micros());
    if let Some(position) = &tx.index.position {
        meta::put_bytes(&mut tx.over, meta::POSITION, position);
    }
    tx.index.chain.write(&mut tx.over);
}

fn carry_out(tx: &mut Tx<'_>, proposal: &Proposal) -> Result<Reply, Stop> {
    let command = &proposal.command;
    if let Some(actor) = &proposal.actor {
        access::permit(&tx.over, tx.index, tx.time, actor, command)??;
    }

    let token = proposal.actor.as_ref().and_then(|actor| actor.token);
    match command {
        Command::Tick => tick::tick(tx),
        Command::Key(command) => key::apply(tx, command),
        Command::Minion(command) => minion::apply(tx, command),
        Command::Job(JobCommand::Open { job }) => job::open(tx, job, None, token),
        Command::Job(JobCommand::OpenBatch { job, policy }) => {
            job::open(tx, job, Some(*policy), token)
        }
        Command::Job(JobCommand::Pause { jid, paused, by }) => batch::pause(tx, *jid, *paused, by),
        Command::Job(JobCommand::End { jid, by }) => batch::end(tx, *jid, by),
        Command::Job(JobCommand::Accept { accepted }) => job::accept(tx, accepted),
        Command::Job(JobCommand::Record { returns }) => record::record(tx, returns),
        Command::Job(JobCommand::Deliver { accepted, returns }) => {
            job::accept(tx, accepted)?;
            record::record(tx, returns)
        }
        Command::Mine(command) => mine::apply(tx, command),
        Command::Master(command) => master::apply(tx, command),
        Command::Settings(command) => settings::apply(tx, command),
        Command::Level { level } => level::apply(tx, *level),
        Command::Secret(command) => secret::apply(tx, command),
        Command::Access(command) => access::apply(tx, command, proposal.actor.as_ref()),
        Command::Audit(command) => audit::apply(command),
        Command::Files(command) => files::apply(tx, command, proposal.actor.as_ref()),
        Command::Pillar(command) => pillar::apply(tx, command, proposal.actor.as_ref()),
    }
}

/// The first answer to a request that was applied before.
fn recall(tx: &Tx<'_>, row: RequestRow) -> Result<Applied, StoreError> {
    match row.answer {
        Answer::Whole(applied) => Ok(applied),
        Answer::Opened(jid) => {
            let minions = job::expected(tx, jid)?
                .map(|expected| job::names(tx, &expected))
                .unwrap_or_default();
            Ok(Ok(Reply::Opened { jid, minions }))
        }
    }
}

fn remember(tx: &mut Tx<'_>, request: RequestId, applied: &Applied) {
    let answer = match applied {
        Ok(Reply::Opened { jid, .. }) => Answer::Opened(*jid),
        Ok(
            Reply::Done
            | Reply::Keys(_)
            | Reply::Recorded(_)
            | Reply::Joined { .. }
            | Reply::Token { .. },
        )
        | Err(_) => Answer::Whole(applied.clone()),
    };

    table::request::put(
        &mut tx.over,
        request,
        &RequestRow { answer, revision: tx.entry, digest: request.digest() },
    );
    timeline::put(&mut tx.over, Due::Request, tx.time, request.as_bytes());
}
