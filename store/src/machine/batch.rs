//! Batch jobs (Salt's batches): whose turn it is, when a place is free again, and what pauses and
//! ends a job.
//!
//! ```text
//!   OpenBatch ─▶ fill ─▶ Released: up to `width` minions may be offered it
//!              ▲
//!   a minion with a place is settled ─▶ (rest of wait_ms) ─┤      the leader proposes ticks; nothing else drives a round
//!   Tick: a turn was not taken, a rest is over ────────────┤
//!   Pause { paused: false } ───────────────────────────────┘
//!   a failure with failhard · End ─▶ held minions are skipped · killed
//! ```
//!
//! **Invariants.** Never more than `width` minions are waiting, accepted or cooling down. A minion
//! starts only after its acceptance is applied here (P17), so the slot of a waiting minion can
//! safely expire. A minion that has accepted keeps its slot until it answers, however long it is
//! offline, because it may be running. If it loses its key or its journal, the batch pauses. While
//! the log stands still, turns stand still with it: no minion could claim its slot meanwhile. The
//! lowest numbers come first. Work per command is bounded: what is left goes on with the next tick.
//!
//! **It refuses** to pause a job that went to all its minions at once: there is nothing to hold
//! back.

use super::job::{self, Involvement};
use super::{Stop, Tx};
use crate::command::{CommandError, Effect, Reply};
use crate::error::StoreError;
use crate::index::OpenJob;
use crate::table::job::{self as table, ProgressRow};
use crate::table::overlay::Overlay;
use crate::table::timeline::{self, Due};
use roaring::RoaringBitmap;
use saltern_wire::batch::{BatchPolicy, EndReason, JobStatus, WAIT_MS_MAX, WHOLE_MS};
use saltern_wire::cast;
use saltern_wire::job::Progress;
use saltern_wire::{JobId, LogicalTime, Ordinal};
use std::time::Duration;

/// Minions whose turn comes, or that are settled without one, by one command: each costs two rows
/// and a part of an effect.
const STEP_MAX: usize = 4096;

/// A log without an entry for so long stood still: while a job is open, the leader proposes a tick
/// every second.
const STOOD_STILL: Duration = Duration::from_secs(5);

/// Time passed from `before` to that of the present command. Without a leader or a quorum
/// meanwhile, minions could not claim their slots, so every current turn starts again in full.
/// Writes one row per place on offer, once after an outage.
pub(super) fn handle_passed(tx: &mut Tx<'_>, before: LogicalTime) {
    let time = tx.time;
    if time.since(before) < STOOD_STILL {
        return;
    }

    for (jid, open) in &mut tx.index.open {
        let Some(batch) = &mut open.batch else { continue };
        let ends = batch.turn_ends(time, open.expires);
        for (number, turn) in &mut batch.turns {
            let subject = table::place_subject(*jid, Ordinal(*number));
            timeline::delete(&mut tx.over, Due::Turn, *turn, &subject);
            timeline::put(&mut tx.over, Due::Turn, ends, &subject);
            let row = ProgressRow { progress: Progress::Waiting, since: time };
            table::put_progress(&mut tx.over, *jid, Ordinal(*number), row);
            *turn = ends;
        }
    }
}

/// Refuses what is out of bounds.
pub(super) fn check(policy: &BatchPolicy) -> Result<(), CommandError> {
    if !policy.size.is_valid() {
        return Err(CommandError::Invalid(format!("{:?} is no size of a batch", policy.size)));
    }

    if policy.wait_ms > WAIT_MS_MAX {
        let wait = policy.wait_ms;
        return Err(CommandError::Invalid(format!(
            "a rest of {wait} ms is too long, the limit is {WAIT_MS_MAX} (a day)"
        )));
    }

    if policy.slot_timeout_ms == 0 || policy.slot_timeout_ms > WHOLE_MS {
        let turn = policy.slot_timeout_ms;
        return Err(CommandError::Invalid(format!(
            "a turn of {turn} ms: it must have 1 to {WHOLE_MS} (7 days)"
        )));
    }

    Ok(())
}

/// Takes the next steps of an open job: lets turns come where places are free, or settles those
/// whose turn never comes.
pub(super) fn go_on(tx: &mut Tx<'_>, jid: JobId) -> Result<(), StoreError> {
    let Some(open) = tx.index.open.get(&jid) else { return Ok(()) };
    match open.stand.end_reason {
        _ if open.more.is_some() => Ok(()),
        Some(ending) => wind_up(tx, jid, ending),
        None => {
            fill(tx, jid);
            Ok(())
        }
    }
}

fn fill(tx: &mut Tx<'_>, jid: JobId) {
    let time = tx.time;
    let Some(open) = tx.index.open.get_mut(&jid) else { return };
    let expires = open.expires;
    let running = open.running();
    let Some(batch) = open.batch.as_mut().filter(|_| !open.stand.paused && time < expires) else {
        return;
    };

    let free = batch.width.saturating_sub(running + batch.rests.len() as u64);
    let free = cast::saturating::<usize>(free);
    let whom: RoaringBitmap = open.held.iter().take(free.min(STEP_MAX)).collect();
    if whom.is_empty() {
        return;
    }

    let ends = batch.turn_ends(time, expires);
    for number in &whom {
        batch.turns.insert(number, ends);
        timeline::put(&mut tx.over, Due::Turn, ends, &table::place_subject(jid, Ordinal(number)));
        let row = ProgressRow { progress: Progress::Waiting, since: time };
        table::put_progress(&mut tx.over, jid, Ordinal(number), row);
    }

    open.held -= &whom;
    open.waiting |= &whom;
    if free > STEP_MAX && !open.held.is_empty() {
        tell_tick(&mut tx.over, open, jid, time);
    }

    tx.effects.push(Effect::Released { jid, ordinals: whom });
}

/// Settles those whose turn never comes; those who have it on offer too, if an operator ended it.
fn wind_up(tx: &mut Tx<'_>, jid: JobId, ending: EndReason) -> Result<(), StoreError> {
    let time = tx.time;
    let Some(open) = tx.index.open.get_mut(&jid) else { return Ok(()) };
    let (whom, progress) = match ending {
        EndReason::Failhard => (open.held.clone(), Progress::Skipped),
        EndReason::Killed => (&open.held | &open.waiting, Progress::Killed),
    };
    if whom.len() > STEP_MAX as u64 {
        tell_tick(&mut tx.over, open, jid, time);
    }

    for number in whom.iter().take(STEP_MAX) {
        job::settle(tx, jid, Ordinal(number), progress)?;
    }
    Ok(())
}

/// The next tick goes on with the job.
fn tell_tick(over: &mut Overlay, open: &mut OpenJob, jid: JobId, time: LogicalTime) {
    open.more = Some(time);
    timeline::put(over, Due::More, time, &jid.to_bytes());
}

/// The minion has accepted: its turn can no longer pass unused.
pub(super) fn end_turn(over: &mut Overlay, open: &mut OpenJob, jid: JobId, ordinal: Ordinal) {
    if let Some(ends) = open.batch.as_mut().and_then(|batch| batch.turns.remove(&ordinal.0)) {
        timeline::delete(over, Due::Turn, ends, &table::place_subject(jid, ordinal));
    }
}

/// Takes a minion that is being settled out of whatever it stands in. The place that it had rests
/// before it is free.
pub(super) fn leave(
    over: &mut Overlay,
    open: &mut OpenJob,
    jid: JobId,
    ordinal: Ordinal,
    time: LogicalTime,
) {
    let had_place = open.waiting.remove(ordinal.0) | open.accepted.remove(ordinal.0);
    open.held.remove(ordinal.0);
    end_turn(over, open, jid, ordinal);
    let Some(batch) = open.batch.as_mut().filter(|_| had_place && !open.held.is_empty()) else {
        return;
    };
    if batch.policy.wait_ms > 0 && open.stand.end_reason.is_none() {
        let until = time.plus(Duration::from_millis(batch.policy.wait_ms));
        batch.rests.insert(ordinal.0, until);
        timeline::put(over, Due::Rest, until, &table::place_subject(jid, ordinal));
    }
}

/// Forgets what a job that is done has in the timeline.
pub(super) fn forget(over: &mut Overlay, open: &OpenJob, jid: JobId) {
    if let Some(more) = open.more {
        timeline::delete(over, Due::More, more, &jid.to_bytes());
    }
    let Some(batch) = &open.batch else { return };
    for (due, places) in [(Due::Turn, &batch.turns), (Due::Rest, &batch.rests)] {
        for (number, time) in places {
            timeline::delete(over, due, *time, &table::place_subject(jid, Ordinal(*number)));
        }
    }
}

/// A minion failed. The job ends there, if it was to.
pub(super) fn note_failure(tx: &mut Tx<'_>, jid: JobId) {
    let Some(open) = tx.index.open.get(&jid) else { return };
    let failhard = open.batch.as_ref().is_some_and(|batch| batch.policy.failhard);
    if failhard && open.stand.end_reason.is_none() && !open.held.is_empty() {
        let stand = JobStatus { end_reason: Some(EndReason::Failhard), ..open.stand };
        put_stand(tx, jid, stand, None);
    }
}

/// Pauses a batch that is about to lose a minion with a confirmed slot.
///
/// That minion may still be running the job and will never say so. Only an operator can find out,
/// so the slot is not given to another minion before the operator resumes the batch.
pub(super) fn pause_if_running(tx: &mut Tx<'_>, jid: JobId, ordinal: Ordinal) {
    let Some(open) = tx.index.open.get(&jid) else { return };

    let gives_out_slots =
        !open.held.is_empty() && !open.stand.paused && open.stand.end_reason.is_none();
    if gives_out_slots && open.has_confirmed_slot(ordinal) {
        let stand = JobStatus { paused: true, ..open.stand };
        put_stand(tx, jid, stand, None);
    }
}

fn put_stand(tx: &mut Tx<'_>, jid: JobId, stand: JobStatus, by: Option<&str>) {
    let Some(open) = tx.index.open.get_mut(&jid) else { return };
    open.stand = stand;
    table::put_stand(&mut tx.over, jid, stand);
    tx.effects.push(Effect::JobStands { jid, stand, by: by.map(str::to_owned) });
}

pub(super) fn pause(tx: &mut Tx<'_>, jid: JobId, paused: bool, by: &str) -> Result<Reply, Stop> {
    let open = held(tx, jid)?;
    if open.batch.is_none() {
        return Err(CommandError::Conflict(format!(
            "the job {jid} went to all of its minions at once, so there is nothing to hold back; \
             `saltern job kill {jid}` ends it"
        ))
        .into());
    }

    if open.stand.end_reason.is_some() {
        return Err(CommandError::Conflict(format!(
            "the job {jid} goes to no further minion: it was ended"
        ))
        .into());
    }

    let stand = JobStatus { paused, ..open.stand };
    if stand != open.stand {
        put_stand(tx, jid, stand, Some(by));
        go_on(tx, jid)?;
    }

    Ok(Reply::Done)
}

pub(super) fn end(tx: &mut Tx<'_>, jid: JobId, by: &str) -> Result<Reply, Stop> {
    let open = held(tx, jid)?;
    let stand = JobStatus { paused: false, end_reason: Some(EndReason::Killed) };
    if stand != open.stand {
        put_stand(tx, jid, stand, Some(by));
        job::close_if_done(tx, jid)?;
    }
    Ok(Reply::Done)
}

/// Ends an open job whose token was revoked: no minion is offered it from here on, and ticks settle
/// those who were to have it. A token may have thousands of them.
pub(super) fn revoke(tx: &mut Tx<'_>, jid: JobId, by: &str) {
    let time = tx.time;
    put_stand(tx, jid, JobStatus { paused: false, end_reason: Some(EndReason::Killed) }, Some(by));
    if let Some(open) = tx.index.open.get_mut(&jid).filter(|open| open.more.is_none()) {
        tell_tick(&mut tx.over, open, jid, time);
    }
}

/// How many minions the next step of a job settles at most.
pub(super) fn owing(tx: &Tx<'_>, subject: &[u8]) -> Result<usize, StoreError> {
    let open = tx.index.open.get(&table::parse_jid(subject)?);
    let left = open.map_or(0, |open| open.held.len() + open.waiting.len());
    Ok(cast::saturating::<usize>(left).clamp(1, STEP_MAX))
}

/// An open job that an operator wants to change.
fn held<'a>(tx: &'a mut Tx<'_>, jid: JobId) -> Result<&'a OpenJob, Stop> {
    if !tx.index.open.contains_key(&jid) {
        return Err(match job::standing(tx, jid, Ordinal(0))? {
            Involvement::NoJob => CommandError::NotFound(format!(
                "there is no job {jid}: it was never opened, or its record has been purged"
            )),
            Involvement::Untargeted | Involvement::Owing | Involvement::Settled => {
                CommandError::Conflict(format!("the job {jid} has ended on every minion"))
            }
        }
        .into());
    }

    tx.index
        .open
        .get(&jid)
        .ok_or_else(|| CommandError::NotFound(format!("there is no job {jid}")).into())
}

/// A minion has not accepted the job within its turn.
pub(super) fn pass(tx: &mut Tx<'_>, ends: LogicalTime, subject: &[u8]) -> Result<(), StoreError> {
    let (jid, ordinal) = table::parse_place(subject)?;
    let turn = tx
        .index
        .open
        .get(&jid)
        .and_then(|open| open.batch.as_ref())
        .and_then(|batch| batch.turns.get(&ordinal.0));
    if turn == Some(&ends) {
        job::settle(tx, jid, ordinal, Progress::Expired)?;
        job::close_if_done(tx, jid)?;
    }
    Ok(())
}

/// A place has rested.
pub(super) fn rested(
    tx: &mut Tx<'_>,
    until: LogicalTime,
    subject: &[u8],
) -> Result<(), StoreError> {
    let (jid, ordinal) = table::parse_place(subject)?;
    let Some(batch) = tx.index.open.get_mut(&jid).and_then(|open| open.batch.as_mut()) else {
        return Ok(());
    };
    if batch.rests.get(&ordinal.0) == Some(&until) {
        batch.rests.remove(&ordinal.0);
        go_on(tx, jid)?;
    }
    Ok(())
}

/// One command did not come to an end with the job.
pub(super) fn more(tx: &mut Tx<'_>, subject: &[u8]) -> Result<(), StoreError> {
    let jid = table::parse_jid(subject)?;
    let Some(open) = tx.index.open.get_mut(&jid) else { return Ok(()) };
    open.more = None;
    job::close_if_done(tx, jid)
}
