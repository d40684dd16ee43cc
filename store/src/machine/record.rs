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
//! A return that cannot be decoded or does not match its digest is recorded as a failure, with the
//! reason as its value. Rejecting it would also reject the other minions' returns in the same log
//! entry, and dropping it would leave the job open.

use super::job::{self, Involvement};
use super::{ApplyError, Transaction, health, orphan};
use crate::command::{Effect, Reply};
use crate::error::StoreError;
use crate::kv::Table;
use crate::table::returns::{self, AssemblyRow, ReturnRow};
use saltern_wire::job::{
    Outcome, OutcomeKind, Progress, ReturnPart, ReturnRecord, ReturnVerdict, Unexpanded,
};
use saltern_wire::limits::RETURN_PART_BYTES_MAX;
use saltern_wire::value::check_return_depth;
use saltern_wire::{JobId, Ordinal, Value};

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
    parts: &[(Ordinal, ReturnPart)],
) -> Result<Reply, ApplyError> {
    let mut verdicts = Vec::with_capacity(parts.len());
    for (ordinal, part) in parts {
        // A return that needs a bad row is kept like that of an unknown job.
        let mut verdict = tx.part(|tx| record_part(tx, *ordinal, part))?;
        if verdict.is_none() {
            verdict = tx.part(|tx| orphan::store_orphan(tx, *ordinal, part))?;
        }
        verdicts.push(verdict.unwrap_or(ReturnVerdict::Orphan));
    }
    Ok(Reply::Recorded(verdicts))
}

/// Records one part of a job return from the minion numbered `ordinal`, and returns the
/// acknowledgement for that minion. A small return consists of a single part.
///
/// The minion is `Outstanding` while the job waits for its return, and `Settled` afterwards. An
/// orphan is a return whose job is unknown.
fn record_part(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    part: &ReturnPart,
) -> Result<ReturnVerdict, StoreError> {
    match job::involvement_of(tx, part.jid, ordinal)? {
        Involvement::NoJob => return orphan::store_orphan(tx, ordinal, part),
        Involvement::Untargeted => return Ok(ReturnVerdict::Untargeted),
        Involvement::Outstanding => {
            // Ignore a late refusal (a return that reports that the job was not run), which would
            // free the batch slot of a running minion.
            let may_be_running =
                tx.index.open.get(&part.jid).is_some_and(|open| open.has_confirmed_slot(ordinal));
            if may_be_running && is_refusal(part.parts, &part.body) {
                return Ok(ReturnVerdict::Duplicate);
            }
        }
        Involvement::Settled => {
            if let Some(stored) = returns::get(&tx.overlay, part.jid, ordinal)? {
                let stored_is_refusal = is_refusal(stored.parts, &stored.body);
                let new_is_refusal = is_refusal(part.parts, &part.body);
                match (stored_is_refusal, new_is_refusal) {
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
    if let Some(reason) = malformed_reason(tx, part) {
        return record_complete_return(tx, ordinal, part, Err(reason));
    }
    if part.parts == 1 {
        let outcome = decode_outcome(&part.body, part);
        return record_complete_return(tx, ordinal, part, outcome);
    }

    assemble(tx, ordinal, part)
}

/// Returns whether a return reports that the minion refused to run the job. `parts` is the return's
/// number of parts. A refusal always has a single part, `body`, and is never packed.
fn is_refusal(parts: u16, body: &[u8]) -> bool {
    parts == 1
        && matches!(
            saltern_wire::decode::<Outcome>(body),
            Ok(Outcome { kind: OutcomeKind::Refused, .. })
        )
}

/// Returns the reason why a part of a return has invalid numbering or size, or `None` if it is
/// valid.
fn malformed_reason(tx: &Transaction<'_>, part: &ReturnPart) -> Option<String> {
    if part.parts == 0 || part.part >= part.parts || part.parts > PARTS_MAX {
        return Some(format!(
            "invalid part number {} of {}, which is a bug in the minion",
            part.part, part.parts
        ));
    }

    if part.body.len() > RETURN_PART_BYTES_MAX {
        return Some(format!(
            "one part has {} bytes, which exceeds the limit of {RETURN_PART_BYTES_MAX}",
            part.body.len()
        ));
    }
    too_large_reason(tx, part.expanded_bytes() as u64)
}

/// Returns an error message if a return of this size exceeds the setting `return_bytes_max`.
fn too_large_reason(tx: &Transaction<'_>, bytes: u64) -> Option<String> {
    let max = tx.index.settings.return_bytes_max;
    let reason = || {
        format!(
            "it has at least {bytes} bytes, which exceeds the limit of {max}; return less data, or \
             raise the setting return_bytes_max"
        )
    };
    (bytes > max).then(reason)
}

/// Decodes the complete return in `bytes`. Fails with the reason if the bytes do not match the
/// digest of `part`, cannot be decoded or are nested too deeply.
fn decode_outcome(bytes: &[u8], part: &ReturnPart) -> Result<Unexpanded<Outcome>, String> {
    if *blake3::hash(bytes).as_bytes() != part.digest {
        return Err("its checksum does not match its content".into());
    }

    // Only a single part may be packed, because only its expanded size has been counted.
    let outcome = if part.parts == 1 {
        Unexpanded::decode(bytes)
    } else {
        saltern_wire::decode(bytes).map(|head| Unexpanded { head, states: None })
    };
    let outcome = outcome.map_err(|error| error.to_string())?;
    check_return_depth(&outcome.head.value).map_err(|error| error.to_string())?;
    Ok(outcome)
}

/// Stores one part of a multi-part return, and records the return once all parts have arrived. A
/// part of a different return discards the minion's earlier, incomplete one.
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
    if let Some(reason) = too_large_reason(tx, row.bytes) {
        returns::clear_parts(&mut tx.overlay, jid, ordinal);
        job::set_partial(tx, jid, ordinal, false);
        return record_complete_return(tx, ordinal, part, Err(reason));
    }

    returns::put_part(&mut tx.overlay, jid, ordinal, part.part, &part.body);
    if row.have.len() < usize::from(row.parts) {
        returns::put_assembly(&mut tx.overlay, jid, ordinal, &row);
        job::set_partial(tx, jid, ordinal, true);
        return Ok(ReturnVerdict::Part);
    }

    // All parts have arrived, so join and decode them.
    returns::delete_assembly(&mut tx.overlay, jid, ordinal);
    job::set_partial(tx, jid, ordinal, false);
    let joined = returns::join(&tx.overlay, jid, ordinal)?;
    let outcome = decode_outcome(&joined, part);
    if outcome.is_err() {
        returns::clear_parts(&mut tx.overlay, jid, ordinal);
    }

    record_complete_return(tx, ordinal, part, outcome)
}

/// Records a minion's complete return, updates its progress, and closes the job if it is done.
///
/// `part` is the part that completed the return. If `outcome` is an error, the return is recorded
/// as a failure with that reason.
fn record_complete_return(
    tx: &mut Transaction<'_>,
    ordinal: Ordinal,
    part: &ReturnPart,
    outcome: Result<Unexpanded<Outcome>, String>,
) -> Result<ReturnVerdict, StoreError> {
    let jid = part.jid;

    // The body of a valid multi-part return stays in the table of parts.
    let (outcome, body) = match outcome {
        Ok(outcome) => (outcome, if part.parts == 1 { part.body.clone() } else { Vec::new() }),
        Err(reason) => {
            let outcome = unusable_return_outcome(&reason);
            let body = saltern_wire::encode(&outcome);
            (Unexpanded { head: outcome, states: None }, body)
        }
    };

    if part.parts == 1 {
        // This return supersedes any incomplete multi-part return from the same minion.
        drop_assembly(tx, jid, ordinal)?;
    }

    // If a return is already stored, it can only be an earlier refusal to run the job. That refusal
    // was counted as the minion's return, so only the result changes now.
    let had_refused =
        !job::awaits_return(tx, jid, ordinal) && returns::get(&tx.overlay, jid, ordinal)?.is_some();
    let row = ReturnRow {
        digest: part.digest,
        parts: part.parts,
        body,
        via: tx.proposer,
        recorded: tx.time,
    };
    returns::put(&mut tx.overlay, jid, ordinal, &row);
    tx.part(|tx| health::record_return(tx, jid, ordinal, &outcome))?;

    let Unexpanded { head: outcome, states } = outcome;
    if had_refused {
        job::replace_result(tx, jid, ordinal, progress_of(&outcome))?;
    } else {
        job::put_result(tx, jid, ordinal, progress_of(&outcome))?;
    }

    // Every targeted minion has an ordinal, and every ordinal has a minion id.
    if let Some(minion) = tx.minion_id(ordinal) {
        let record =
            ReturnRecord { jid, minion, ordinal, outcome, via: tx.proposer, recorded: tx.time };
        let record = states.is_none().then(|| Box::new(record));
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

/// Returns the failed outcome that is recorded in place of an unusable return.
fn unusable_return_outcome(reason: &str) -> Outcome {
    Outcome {
        kind: OutcomeKind::Finished,
        success: false,
        retcode: 1,
        value: Value::String(format!("the cluster cannot store this minion's return: {reason}")),
        duration_ms: 0,
    }
}

fn progress_of(outcome: &Outcome) -> Progress {
    match (outcome.kind, outcome.success) {
        (OutcomeKind::Finished, true) => Progress::Returned,
        (OutcomeKind::Finished, false) | (OutcomeKind::Refused, _) => Progress::Failed,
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
        let row = ReturnRow {
            digest: part.digest,
            parts: part.parts,
            body: part.body.clone(),
            via: tx.proposer,
            recorded: tx.time,
        };
        returns::put_piece(&mut tx.overlay, Table::Conflicts, &subject, &row);
    }

    Ok(ReturnVerdict::Conflict)
}
