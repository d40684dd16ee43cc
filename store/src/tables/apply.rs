//! Applies log entries to the live tables, and undoes an entry that needs a bad row.
//!
//! Entries are normally applied together, in one pass and with one write. The state machine changes
//! the in-memory index directly, so an entry is undone by dropping the unwritten rows and loading
//! the index again. That is slow, but it happens only while a bad row exists.

use super::{AppliedEntry, CommittedEntry, LiveInstance, Payload, apply_entry};
use crate::command::Command;
use crate::error::StoreError;
use crate::health::StoreHealth;
use crate::index::Index;
use crate::job_catalog::JobCatalog;
use crate::kv::{Batch, Op};
use crate::machine::parts::Parts;
use crate::machine::{self, Transaction};
use crate::repair::RepairCommand;
use crate::table;
use crate::table::job::PurgedJobRange;
use crate::table::overlay::Overlay;
use std::cell::Cell;

thread_local! {
    /// The index of the log entry that this thread is applying.
    static CURRENT_ENTRY: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Returns the index of the log entry that the calling thread is applying, if any. A panic hook
/// uses it to name a poisonous entry.
pub fn entry_being_applied() -> Option<u64> {
    CURRENT_ENTRY.get()
}

/// The changes of some log entries, which are in the in-memory index but not written yet.
struct Changes {
    results: Vec<AppliedEntry>,
    batch: Batch,
    freed: PurgedJobRange,
}

impl LiveInstance {
    /// Applies `items`, and writes the changed rows. Bad rows are recorded in `health`.
    pub(super) fn apply(
        &mut self,
        items: &[CommittedEntry],
        health: &StoreHealth,
    ) -> Result<Vec<AppliedEntry>, StoreError> {
        if !items.iter().any(discards_row) {
            match self.evaluate(items, &mut Parts::default()) {
                Err(StoreError::BadRow(_)) => self.load_index(health)?,
                changes => return self.write(changes?, health),
            }
        }

        let mut results = Vec::with_capacity(items.len());
        for item in items {
            results.extend(self.apply_alone(item, health)?);
        }
        Ok(results)
    }

    /// Applies one entry, without the parts of it that need a bad row.
    fn apply_alone(
        &mut self,
        item: &CommittedEntry,
        health: &StoreHealth,
    ) -> Result<Vec<AppliedEntry>, StoreError> {
        let mut parts = Parts::default();
        let changes = loop {
            match self.evaluate(std::slice::from_ref(item), &mut parts) {
                Err(StoreError::BadRow(bad)) if parts.retry_without(&bad.row) => {
                    health.record_bad_row(&bad);
                    self.load_index(health)?;
                }
                changes => break changes?,
            }
        };
        let results = self.write(changes, health)?;

        if discards_row(item) {
            self.load_index(health)?;
            *self.job_catalog.get_mut() = JobCatalog::new(self.index.newest_job);
        }
        Ok(results)
    }

    /// Applies `items` to the in-memory index, and returns their changes without writing them.
    fn evaluate(
        &mut self,
        items: &[CommittedEntry],
        parts: &mut Parts,
    ) -> Result<Changes, StoreError> {
        let mut overlay = Overlay::new(self.kv.clone(), self.index.horizons.clone());
        overlay.protect_rows(self.index.left_out.clone());
        let mut tx = Transaction::new(overlay, &mut self.index, parts);

        let mut results = Vec::with_capacity(items.len());
        for item in items {
            CURRENT_ENTRY.set(Some(item.index));
            let result = apply_entry(&mut tx, item);
            CURRENT_ENTRY.set(None);
            results.push(result?);
        }

        machine::finish(&mut tx);
        if let Some(membership) = &tx.index.membership
            && items.iter().any(|item| matches!(item.payload, Payload::Membership(_)))
        {
            table::meta::put_bytes(&mut tx.overlay, table::meta::MEMBERSHIP, membership);
        }
        tx.overlay.check_writes()?;

        tx.index.horizons = tx.overlay.horizons.clone();
        Ok(Changes { results, freed: tx.freed, batch: tx.overlay.into_batch() })
    }

    /// Writes `changes` in one atomic batch, and returns the results of their entries.
    fn write(
        &mut self,
        changes: Changes,
        health: &StoreHealth,
    ) -> Result<Vec<AppliedEntry>, StoreError> {
        let Changes { results, batch, freed } = changes;
        if cfg!(debug_assertions) {
            assert_rows_decode(&batch);
        }
        self.pending_reclaim.get_mut().add(freed);
        health.forget_bad_rows(|row| table::is_changed_by(row, &batch));

        let job_changes = JobCatalog::changes_in(&batch);
        self.kv.write(batch)?;
        self.job_catalog.get_mut().apply(&job_changes)?;
        Ok(results)
    }

    /// Replaces the in-memory index with one that is built from the stored rows.
    fn load_index(&mut self, health: &StoreHealth) -> Result<(), StoreError> {
        self.index = Index::load(&self.kv)?;
        self.record_left_out_rows(health);
        Ok(())
    }

    /// Records in `health` the bad rows that the in-memory index has left out.
    pub(super) fn record_left_out_rows(&self, health: &StoreHealth) {
        for bad in self.index.bad_rows() {
            health.record_bad_row(&bad);
        }
    }
}

/// Panics if `batch` writes a row that cannot be read back. Tests and the simulation thus find such
/// a row when it is written, whether they read it later or not.
fn assert_rows_decode(batch: &Batch) {
    for op in &batch.ops {
        if let Op::Put(table, key, row) = op {
            let checked = table::check(*table, key, row);
            assert!(checked.is_ok(), "the state machine wrote an unreadable row: {checked:?}");
        }
    }
}

/// Returns whether `item` discards a bad row, after which the index has to be loaded again.
fn discards_row(item: &CommittedEntry) -> bool {
    let Payload::Proposal(proposal) = &item.payload else { return false };
    matches!(proposal.command, Command::Repair(RepairCommand::DiscardRow { .. }))
}
