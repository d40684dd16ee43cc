//! Records the returns of jobs, at most one per job and minion.
//!
//! The first complete return wins. An identical return changes nothing, and a different one is
//! stored separately as a conflict. A large return arrives in several parts, which are assembled
//! here.
//!
//! A real result takes precedence over a *refusal*, a return which reports that the job was not
//! run. A minion that cannot write to its disk refuses jobs, and forgets this when it restarts. If
//! the job is offered again while the refusal is still in transit, the minion runs it. The result
//! then wins, whichever of the two arrives first. In a batch, a late refusal is ignored once the
//! minion has claimed its slot, because it would free the slot while the job is running.
//!
//! No return is decoded here. Each comes with a summary, as [`crate::returns`] describes. One that
//! is unusable is recorded as a failure, with its defect. Rejecting it would also reject the other
//! minions' returns in the same log entry, and dropping it would leave the job open.

use super::automation::effect;
use super::job::{self, Involvement};
use super::{ApplyError, Transaction, health, orphan, quota};
use crate::command::{Effect, Reply};
use crate::error::StoreError;
use crate::kv::Table;
use crate::quota::Account;
use crate::returns::{OpaqueReturn, ProposedReturn, ReturnDefect, ReturnSummary, Summarized};
use crate::table::returns::{self, AssemblyRow, ReturnRow};
use saltern_wire::job::{OutcomeKind, Progress, ReturnPart, ReturnVerdict};
use saltern_wire::limits::RETURN_PART_BYTES_MAX;
use saltern_wire::opaque::Opaque;
use saltern_wire::state_run::can_be_left_out;
use saltern_wire::{JobId, Ordinal};

/// The maximum number of parts of conflicting returns (those that differ from the first return)
/// that are stored per job and minion. This is enough to see how the returns differ. A limit is
/// needed because a minion can fabricate any number of them.
const CONFLICT_PIECES_MAX: usize = 4;
/// The maximum number of parts of one return, regardless of the setting `return_bytes_max`. The
/// numbers of all received parts must fit into one row.
const PARTS_MAX: u16 = 4096;

/// Records parts of job returns, each with the ordinal (numeric id) of the minion that sent it. The
/// reply says for each part, in the same order, whether it was stored.
///
/// Fails only on a storage error.
pub(super) fn record(
    tx: &mut Transaction<'_>,
    items: &[(Ordinal, ProposedReturn)],
) -> Result<Reply, ApplyError> {
    let mut verdicts = Vec::with_capacity(items.len());
    for (ordinal, item) in items {
        // The minion sends a return again until one of its parts gets another verdict than `Part`.
        if tx.must_defer_parts() {
            verdicts.push(ReturnVerdict::Part);
            continue;
        }

        let body_bytes = match item {
            ProposedReturn::Whole(part, _) | ProposedReturn::Part(part) => part.body.len(),
            ProposedReturn::Assembled { .. } => 0,
        };
        let sent_bytes = body_bytes + item.summary_bytes() + quota::ITEM_BYTES;
        quota::start_meter(tx, Account::Minion(*ordinal), sent_bytes);
        let is_prepaid = match item {
            ProposedReturn::Whole(part, _) => quota::is_prepaid(tx, *ordinal, part)?,
            ProposedReturn::Part(_) | ProposedReturn::Assembled { .. } => false,
        };

        let mut verdict = tx.part(|tx| match item {
            ProposedReturn::Whole(part, summary) => record_part(tx, *ordinal, part, Some(summary)),
            ProposedReturn::Part(part) => record_part(tx, *ordinal, part, None),
            ProposedReturn::Assembled { jid, digest, summary } => {
                record_assembled(tx, *jid, *ordinal, digest, summary)
            }
        })?;

        if verdict.is_none() {
            verdict = tx.part(|tx| keep_as_orphan(tx, *ordinal, item))?;
        }
        verdicts.push(verdict.unwrap_or(ReturnVerdict::Part));

        if is_prepaid && verdict == Some(ReturnVerdict::Committed) {
            quota::waive_return(tx);
        }
        quota::charge_share(tx, item.jid(), *ordinal)?;
        quota::charge(tx)?;
    }
    Ok(Reply::Recorded(verdicts))
}

/// Stores `item`, which needs a bad row, like the return of an unknown job.
fn keep_as_orphan(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    item: &ProposedReturn,
) -> Result<ReturnVerdict, StoreError> {
    let (jid, digest) = match item {
        ProposedReturn::Whole(part, _) | ProposedReturn::Part(part) => {
            return orphan::store_orphan(tx, ordinal, part);
        }
        ProposedReturn::Assembled { jid, digest, .. } => (*jid, *digest),
    };

    let mut verdict = ReturnVerdict::Part;
    let Some(AssemblyRow { parts, .. }) = complete_assembly(tx, jid, ordinal, &digest)? else {
        return Ok(verdict);
    };
    for (part, body) in (0..).zip(returns::bodies(&tx.overlay, jid, ordinal)?) {
        let part = ReturnPart { jid, part, parts, digest, body, is_alone: false };
        verdict = orphan::store_orphan(tx, ordinal, &part)?;
    }
    drop_assembly(tx, jid, ordinal)?;
    Ok(verdict)
}

/// Records one part of a job return from the minion numbered `ordinal`, and returns the
/// acknowledgement for that minion. A small return consists of a single part, which has its
/// `summary`.
///
/// The minion is `Outstanding` while the job waits for its return, and `Settled` afterwards. An
/// orphan is a return whose job is unknown.
fn record_part(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    part: &ReturnPart,
    summary: Option<&Summarized>,
) -> Result<ReturnVerdict, StoreError> {
    let is_refusal = matches!(summary, Some(Ok(ReturnSummary { kind: OutcomeKind::Refused, .. })));
    match job::involvement_of(tx, part.jid, ordinal)? {
        Involvement::NoJob => return orphan::store_orphan(tx, ordinal, part),
        Involvement::Untargeted => return Ok(ReturnVerdict::Untargeted),
        Involvement::Outstanding => {
            // Ignore a late refusal (a return that reports that the job was not run), which would
            // free the batch slot of a running minion.
            let may_be_running =
                tx.index.open.get(&part.jid).is_some_and(|open| open.has_confirmed_slot(ordinal));
            if may_be_running && is_refusal {
                return Ok(ReturnVerdict::Duplicate);
            }
        }
        Involvement::Settled => {
            if let Some(stored) = returns::get(&tx.overlay, part.jid, ordinal)? {
                match (stored.is_refusal(), is_refusal) {
                    // The minion ran the job after all, so the result replaces the refusal.
                    (true, false) => {}
                    // A refusal never replaces a result.
                    (false, true) => return Ok(ReturnVerdict::Duplicate),
                    (true, true) | (false, false) => {
                        return record_repeated_return(tx, ordinal, part, &stored);
                    }
                }
            }
        }
    }

    // A malformed part is recorded as a failure, so that the job does not wait forever.
    if let Some(defect) = defect_of(tx, part, summary) {
        return record_unusable(tx, ordinal, part, defect);
    }
    let Some(summary) = summary else { return assemble(tx, ordinal, part) };

    // This return supersedes any incomplete multi-part return from the same minion.
    drop_assembly(tx, part.jid, ordinal)?;
    let row = ReturnRow::of_part(part, tx.proposer, tx.time);
    record_complete_return(tx, part.jid, ordinal, row, summary)
}

/// Returns the defect of a part that has invalid numbering or size, or `None` if it is valid.
fn defect_of(
    tx: &Transaction<'_>,
    part: &ReturnPart,
    summary: Option<&Summarized>,
) -> Option<ReturnDefect> {
    let is_whole = part.parts == 1;
    if part.part >= part.parts || part.parts > PARTS_MAX || is_whole != summary.is_some() {
        return Some(ReturnDefect::Numbering { part: part.part, parts: part.parts });
    }

    let bytes = part.body.len() as u64;
    if part.body.len() > RETURN_PART_BYTES_MAX {
        return Some(ReturnDefect::LargePart(bytes));
    }
    let expanded = summary.and_then(|summary| summary.as_ref().ok()?.expanded);
    excess_of(tx, expanded.unwrap_or(0).max(bytes))
}

/// Returns the defect of a return of this size, if it exceeds the setting `return_bytes_max`.
fn excess_of(tx: &Transaction<'_>, bytes: u64) -> Option<ReturnDefect> {
    let max = tx.index.settings.return_bytes_max;
    (bytes > max).then_some(ReturnDefect::Large { bytes, max })
}

/// Stores one part of a multi-part return. A part of a different return discards the minion's
/// earlier, incomplete one.
///
/// The assembly row lists the parts received so far. `set_partial` notes in memory whether the
/// minion has such a row.
fn assemble(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    part: &ReturnPart,
) -> Result<ReturnVerdict, StoreError> {
    let jid = part.jid;
    let stored = if job::may_be_partial(tx, jid, ordinal) {
        returns::assembly(&tx.overlay, jid, ordinal)?
    } else {
        None
    };

    // Continue the stored incomplete return if this part belongs to it. Otherwise start a new one.
    let mut row = match stored {
        Some(row) if row.digest == part.digest && row.parts == part.parts => row,
        other => {
            if other.is_some() {
                returns::clear_parts(&mut tx.overlay, jid, ordinal);
            }
            AssemblyRow { digest: part.digest, parts: part.parts, have: Vec::new(), bytes: 0 }
        }
    };

    // Count the part, unless it has arrived before.
    let Err(position) = row.have.binary_search(&part.part) else { return Ok(ReturnVerdict::Part) };
    row.have.insert(position, part.part);
    row.bytes += part.body.len() as u64;
    if let Some(defect) = excess_of(tx, row.bytes) {
        return record_unusable(tx, ordinal, part, defect);
    }

    returns::put_part(&mut tx.overlay, jid, ordinal, part.part, &part.body);
    returns::put_assembly(&mut tx.overlay, jid, ordinal, &row);
    job::set_partial(tx, jid, ordinal, true);
    Ok(ReturnVerdict::Part)
}

/// Records the multi-part return with `digest`, of which a master has proposed the `summary`.
///
/// Several masters may do so at once. If the parts have been discarded since, the verdict is
/// `Part`, on which the minion sends them again.
fn record_assembled(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
    digest: &[u8; 32],
    summary: &Summarized,
) -> Result<ReturnVerdict, StoreError> {
    let Some(assembly) = complete_assembly(tx, jid, ordinal, digest)? else {
        let stored = returns::get(&tx.overlay, jid, ordinal)?;
        let is_recorded = stored.is_some_and(|stored| stored.digest == *digest);
        return Ok(if is_recorded { ReturnVerdict::Duplicate } else { ReturnVerdict::Part });
    };

    // The body of a usable return stays in the table of parts.
    match summary {
        Ok(_) => returns::delete_assembly(&mut tx.overlay, jid, ordinal),
        Err(_) => returns::clear_parts(&mut tx.overlay, jid, ordinal),
    }
    job::set_partial(tx, jid, ordinal, false);

    let row = ReturnRow::empty(*digest, assembly.parts, tx.proposer, tx.time);
    record_complete_return(tx, jid, ordinal, row, summary)
}

/// Returns the assembly row of the return with `digest`, or `None` unless all its parts are stored.
fn complete_assembly(
    tx: &Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
    digest: &[u8; 32],
) -> Result<Option<AssemblyRow>, StoreError> {
    let assembly = returns::assembly(&tx.overlay, jid, ordinal)?;
    Ok(assembly.filter(|row| row.digest == *digest && row.is_complete()))
}

/// Records the return to which `part` belongs as a failure because of `defect`.
fn record_unusable(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    part: &ReturnPart,
    defect: ReturnDefect,
) -> Result<ReturnVerdict, StoreError> {
    drop_assembly(tx, part.jid, ordinal)?;
    let row = ReturnRow::empty(part.digest, part.parts, tx.proposer, tx.time);
    record_complete_return(tx, part.jid, ordinal, row, &Err(defect))
}

/// Stores `row` as a minion's complete return, updates its progress, and closes the job if it is
/// done. If `summary` is an error, the return is recorded as a failure with that defect.
fn record_complete_return(
    tx: &mut Transaction<'_>,
    jid: JobId,
    ordinal: Ordinal,
    mut row: ReturnRow,
    summary: &Summarized,
) -> Result<ReturnVerdict, StoreError> {
    match summary {
        Ok(summary) => {
            row.unfinished = Some(summary.kind).filter(|kind| *kind != OutcomeKind::Finished);
            row.driver_reply.clone_from(&summary.driver_reply);
        }
        Err(defect) => {
            row.defect = Some(*defect);
            row.body.clear();
        }
    }

    // If a return is already stored, it can only be an earlier refusal to run the job. That refusal
    // was counted as the minion's return, so only the result changes now.
    let had_refused =
        !job::awaits_return(tx, jid, ordinal) && returns::get(&tx.overlay, jid, ordinal)?.is_some();
    returns::put(&mut tx.overlay, jid, ordinal, &row);
    tx.part(|tx| health::record_return(tx, jid, ordinal, summary))?;
    let run = summary.as_ref().ok().and_then(|summary| summary.run.as_deref());
    if let Some(run) = run.filter(|run| run.is_undone) {
        super::automation::rollout::record_undone(tx, jid, ordinal, run);
    }
    let is_run_refused = summary.as_ref().is_ok_and(|summary| summary.is_run_refused);
    if is_run_refused || had_refused {
        super::automation::rollout::record_refused(tx, jid, ordinal, is_run_refused);
    }

    // A rollout counts a run that was left out against its budget, which follows the failures.
    let progress = if !is_left_out(tx, jid, summary)? {
        progress_of(summary)
    } else if super::automation::rollout::has_job(tx.index, jid) {
        Progress::Failed
    } else {
        Progress::LeftOut
    };
    if progress == Progress::LeftOut && summary.as_ref().is_ok_and(|summary| summary.is_disabled) {
        effect::count_disabled_highstate(tx, jid, ordinal)?;
    }
    if had_refused {
        job::replace_result(tx, jid, ordinal, progress)?;
    } else {
        job::put_result(tx, jid, ordinal, progress)?;
    }

    // Every targeted minion has an ordinal, and every ordinal has a minion id.
    if let Some(minion) = tx.minion_id(ordinal) {
        let ReturnRow { parts, body, via, recorded, .. } = row;
        let plain =
            summary.as_ref().ok().filter(|summary| parts == 1 && summary.expanded.is_none());
        let record = plain.map(|&ReturnSummary { kind, .. }| {
            let outcome = Opaque::from_bytes(body);
            Box::new(OpaqueReturn { jid, minion, ordinal, kind, outcome, via, recorded })
        });
        tx.effects.push(Effect::Returned { jid, ordinal, record });
    }

    job::close_if_done(tx, jid)?;
    Ok(ReturnVerdict::Committed)
}

/// Deletes the parts of a minion's incomplete multi-part return for a job, if there are any.
fn drop_assembly(tx: &mut Transaction<'_>, jid: JobId, ordinal: Ordinal) -> Result<(), StoreError> {
    if job::may_be_partial(tx, jid, ordinal)
        && returns::assembly(&tx.overlay, jid, ordinal)?.is_some()
    {
        returns::clear_parts(&mut tx.overlay, jid, ordinal);
        job::set_partial(tx, jid, ordinal, false);
    }
    Ok(())
}

/// Returns whether the job `jid` runs states, and `summary` says that the run was left out.
fn is_left_out(tx: &Transaction<'_>, jid: JobId, summary: &Summarized) -> Result<bool, StoreError> {
    if !summary.as_ref().is_ok_and(|summary| summary.is_left_out) {
        return Ok(false);
    }
    if tx.index.open.get(&jid).is_some_and(|open| open.state_call.is_some()) {
        return Ok(true);
    }

    let Some(row) = crate::table::job::get(&tx.overlay, jid)? else { return Ok(false) };
    Ok(can_be_left_out(&crate::table::job::decode_job(jid, &row.job)?.function))
}

fn progress_of(summary: &Summarized) -> Progress {
    let Ok(summary) = summary else { return Progress::Failed };
    match (summary.kind, summary.success) {
        (OutcomeKind::Finished | OutcomeKind::OutputDropped, true) => Progress::Returned,
        (OutcomeKind::Finished | OutcomeKind::OutputDropped, false) | (OutcomeKind::Refused, _) => {
            Progress::Failed
        }
        (OutcomeKind::Interrupted, _) => Progress::Interrupted,
    }
}

/// Handles a further return from a minion that has already returned for this job. `stored` is the
/// earlier return.
///
/// An identical return is a duplicate. A different return is a conflict, and up to
/// [`CONFLICT_PIECES_MAX`] such parts are stored for inspection.
fn record_repeated_return(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    part: &ReturnPart,
    stored: &ReturnRow,
) -> Result<ReturnVerdict, StoreError> {
    if stored.digest == part.digest {
        return Ok(ReturnVerdict::Duplicate);
    }

    let subject = returns::piece_subject(part.jid, ordinal, &part.digest, part.part);
    let is_stored = returns::piece_bytes(&tx.overlay, Table::Conflicts, &subject)?.is_some();
    let conflict_count =
        returns::count_conflicts(&tx.overlay, part.jid, ordinal, CONFLICT_PIECES_MAX)?;
    if !is_stored && conflict_count < CONFLICT_PIECES_MAX {
        let row = ReturnRow::of_part(part, tx.proposer, tx.time);
        returns::put_piece(&mut tx.overlay, Table::Conflicts, &subject, &row);
    }

    Ok(ReturnVerdict::Conflict)
}
