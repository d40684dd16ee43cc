//! The history of automations: a record for each reaction, and a result for each runner call.
//!
//! The history is retained for as long as events, and is limited in size. It only informs operators
//! and allows retries. The cursor, not the history, keeps a reaction from being repeated. A
//! result for which a step of an orchestration still waits is never deleted.

use crate::command::CommandError;
use crate::error::StoreError;
use crate::machine::{Transaction, names};
use crate::table::timeline::{self, TimerKind};
use crate::table::{automation, cloud};
use saltern_model::automation::reaction::{ActionOutcome, ReactionRecord};
use saltern_model::automation::{Automation, LastError};
use saltern_model::cloud::Operation;
use saltern_wire::event::Cursor;
use saltern_wire::opaque::Opaque;
use saltern_wire::{JobId, LogicalTime};

/// The size beyond which the oldest history is deleted early, as a divisor of `keep_events_bytes`.
/// By default, that is enough for about a million reactions that open one job each.
const HISTORY_SHARE: u64 = 4;

/// The maximum number of rows that one command deletes early. It is twice the number that one step
/// can add.
const EVICTIONS_MAX: usize = 1024;

/// The maximum length of a stored error message, in characters.
const MESSAGE_CHARS_MAX: usize = 2000;

/// The maximum size of a return value in a record, in bytes. The full value is in the
/// result of its runner call.
const RECORDED_VALUE_BYTES_MAX: usize = 4096;

/// Stores a record, or replaces the one for the same rule and event. A replacement must keep the
/// record's time, which identifies its timer.
pub(super) fn put_record(
    tx: &mut Transaction<'_>,
    record: &ReactionRecord,
) -> Result<(), StoreError> {
    let subject = automation::put_record(&mut tx.overlay, &mut tx.index.automations.head, record)?;
    timeline::put(&mut tx.overlay, TimerKind::Reaction, record.time, &subject);
    Ok(())
}

/// Stores the result of the runner call `jid`.
pub(super) fn put_result(
    tx: &mut Transaction<'_>,
    jid: JobId,
    outcome: &ActionOutcome,
) -> Result<(), StoreError> {
    let head = &mut tx.index.automations.head;
    let subject = automation::put_result(&mut tx.overlay, head, jid, outcome)?;
    timeline::put(&mut tx.overlay, TimerKind::Reaction, tx.time, &subject);
    Ok(())
}

/// Stores a finished `operation` on machines.
pub(super) fn put_machine_operation(
    tx: &mut Transaction<'_>,
    operation: &Operation,
) -> Result<(), StoreError> {
    let (key, row) = cloud::finished_row(operation);
    let subject =
        automation::put_history(&mut tx.overlay, &mut tx.index.automations.head, key, row)?;
    timeline::put(&mut tx.overlay, TimerKind::Reaction, tx.time, &subject);
    Ok(())
}

/// Deletes the oldest history while it is too large, and then stores the changed counters.
pub(super) fn store_head(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let kind = TimerKind::Reaction;
    let bytes_max = tx.index.settings.keep_events_bytes / HISTORY_SHARE;
    if tx.index.automations.head.history_bytes > bytes_max {
        let oldest = timeline::first(&tx.overlay, &tx.overlay.horizons, kind, EVICTIONS_MAX)?;
        for (time, subject) in super::workflow::retain_awaited(tx, kind, oldest)? {
            // The rows of the current command stay, because a caller may be waiting for them.
            if tx.index.automations.head.history_bytes <= bytes_max || time == tx.time {
                break;
            }

            timeline::delete(&mut tx.overlay, kind, time, &subject);
            tx.overlay.horizons.set_lower_bound(kind, time);
            automation::delete_history(&mut tx.overlay, &mut tx.index.automations.head, &subject)?;
        }
    }

    automation::put_head(&mut tx.overlay, &tx.index.automations.head);
    Ok(())
}

/// Deletes the record or result whose timer has fired. `subject` is that of its row.
pub(in crate::machine) fn expire(
    tx: &mut Transaction<'_>,
    subject: &[u8],
) -> Result<(), StoreError> {
    automation::delete_history(&mut tx.overlay, &mut tx.index.automations.head, subject)?;
    automation::put_head(&mut tx.overlay, &tx.index.automations.head);
    Ok(())
}

/// Returns `outcome` as a record stores it, with a long message or return value cut short. A
/// read that counts as failed becomes a failure.
pub(super) fn shorten(outcome: ActionOutcome) -> ActionOutcome {
    if let Some(failure) = outcome.read_failure() {
        return shorten(ActionOutcome::Failed(failure.to_owned().into()));
    }

    match outcome {
        ActionOutcome::Failed(message) => {
            ActionOutcome::Failed(message.shortened(MESSAGE_CHARS_MAX))
        }
        ActionOutcome::Returned { jid, value, .. } => {
            let value = omit_if_larger(value, RECORDED_VALUE_BYTES_MAX);
            ActionOutcome::Returned { jid, value, status: None }
        }
        ActionOutcome::Opened(_) | ActionOutcome::Started(_) | ActionOutcome::Sent => outcome,
    }
}

/// Returns `value`, or a note in its place if it has more than `bytes_max` bytes.
pub(super) fn omit_if_larger(value: Opaque, bytes_max: usize) -> Opaque {
    match value.size() {
        bytes if bytes > bytes_max => names::omitted(bytes as u64).into(),
        _ => value,
    }
}

/// Adds the outcome of an action for `event` to the counts of its automation. A runner call that
/// has only been started is counted when it ends.
pub(super) fn count(
    automation: &mut Automation,
    time: LogicalTime,
    event: Cursor,
    outcome: &ActionOutcome,
) {
    match outcome {
        ActionOutcome::Started(_) => {}
        ActionOutcome::Opened(_) | ActionOutcome::Returned { .. } | ActionOutcome::Sent => {
            automation.counts.acted += 1;
        }
        ActionOutcome::Failed(message) => {
            automation.counts.failed += 1;
            automation.last_error = Some(LastError::new(time, event, message.clone()));
        }
    }
}

/// Returns the outcome to record for an action that was performed or refused.
pub(super) fn outcome_of(performed: Result<ActionOutcome, CommandError>) -> ActionOutcome {
    shorten(performed.unwrap_or_else(|refused| ActionOutcome::Failed(refused.into())))
}
