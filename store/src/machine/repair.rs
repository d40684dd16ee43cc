//! Discards bad rows, and records the log entries that an operator has skipped.

use super::{ApplyError, Transaction};
use crate::bad_row::RowId;
use crate::command::{Effect, Reply};
use crate::kv::Table;
use crate::repair::RepairCommand;
use crate::table::overlay::Read;
use crate::table::{self, job, meta};
use saltern_model::audit::AuditTarget;
use saltern_model::refusal::RepairRefusal;

/// Applies a repair. The caller must load the in-memory index again after a row was discarded.
///
/// Fails if the row has changed or cannot be discarded, and always for a skipped entry.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &RepairCommand,
) -> Result<Reply, ApplyError> {
    match command {
        RepairCommand::DiscardRow { row, digest } => discard(tx, row, *digest),
        RepairCommand::Skipped { entry, .. } => {
            Err(RepairRefusal::Skipped { index: entry.index }.into())
        }
    }
}

/// Deletes `row`, if its value still has the hash `digest`.
fn discard(
    tx: &mut Transaction<'_>,
    row: &RowId,
    digest: Option<[u8; 32]>,
) -> Result<Reply, ApplyError> {
    // The single values of `Meta` hold the cluster's identity, keys and counters.
    let is_dispensable = |table: &Table| *table != Table::Meta || meta::is_optional(&row.subject);
    let Some(table) = table::by_name(&row.table).filter(is_dispensable) else {
        return Err(RepairRefusal::EssentialRow { row: row.to_string() }.into());
    };

    let key = table::key(&[&row.subject]);
    let stored = tx.overlay.get(table, &key)?;
    if stored.map(|value| *blake3::hash(&value).as_bytes()) != digest {
        return Err(RepairRefusal::RowChanged { row: row.to_string() }.into());
    }

    tx.overlay.unprotect_rows();

    // The other rows of a job make no sense without any one of these.
    if matches!(table, Table::Jobs | Table::OpenJobs | Table::JobEnds | Table::Progress)
        && let Ok(jid) = job::jid_of(table, &key)
    {
        job::purge_range(&mut tx.overlay, jid, jid);
        tx.overlay.delete(Table::OpenJobs, job::key(jid));
    }
    tx.overlay.delete(table, key);

    // Subscribers cannot know what the row meant, so they have to read the tables again.
    tx.effects.push(Effect::SnapshotInstalled);
    Ok(Reply::Done)
}

/// Returns the action and the target of `command` for the audit log.
pub(super) fn describe(command: &RepairCommand) -> (&'static str, AuditTarget) {
    match command {
        RepairCommand::DiscardRow { row, .. } => ("row.discard", AuditTarget::name(row)),
        RepairCommand::Skipped { entry, sender: None } => ("log.skip", AuditTarget::name(entry)),
        RepairCommand::Skipped { entry, sender: Some(sender) } => (
            "log.skip",
            AuditTarget::SkippedEntry { entry: entry.to_string(), sender: sender.clone() },
        ),
    }
}
