//! Exports a running master's tables as rows, and imports rows into an empty directory. Backup and
//! restore are built on this.
//!
//! ```text
//!   Tables ─ checkpoint ─▶ Export ─ rows ─▶ (archive) ─ rows ─▶ Import ─▶ Tables::open
//!      └─ checkpoint ─▶ a scratch copy, on which to try out log entries
//! ```
//!
//! An export contains the tables as of one log entry, whatever is applied in the meantime. Dropping
//! the export removes its directory. Every row is decoded on export and on import, so neither
//! passes on a row of a newer build. Bad rows are copied as they are. An import only becomes valid
//! once all of it is on disk.

use crate::error::StoreError;
use crate::health::StoreHealth;
use crate::index::Index;
use crate::kv::{Batch, Direction, Engine, InstanceKind, KeyRange, Kv, Table};
use crate::table;
use crate::tables::{CURRENT, FIRST_INSTANCE, Tables, current_text, dir_name};
use saltern_model::key::KeyState;
use saltern_wire::crypto::Signed;
use saltern_wire::files::{ObjectId, TreeKind};
use saltern_wire::master::MasterList;
use saltern_wire::{LogIndex, LogicalTime};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The number of bytes of imported rows that are collected before they are written as one batch.
const BATCH_BYTES: usize = 1024 * 1024;

/// A callback that receives the table name, key and value of each exported row. It can stop the
/// export by returning `Break`.
pub type ExportVisitor<'a> = dyn FnMut(&'static str, &[u8], &[u8]) -> ControlFlow<()> + 'a;

/// A checkpoint of the tables as of one log entry, which a backup reads row by row. Dropping it
/// removes its directory.
pub struct Export {
    engine: Arc<dyn Engine>,
    dir: PathBuf,
    /// The checkpoint's database. It is `None` only during drop, so that it is closed before its
    /// directory is removed.
    kv: Option<Arc<dyn Kv>>,
    index: Index,
    health: StoreHealth,
}

impl Export {
    /// Takes a checkpoint of `tables` in `dir`. Anything already in `dir` is removed.
    ///
    /// Fails if the checkpoint cannot be written or read back. Corruption is also recorded in the
    /// store's health.
    pub fn begin(engine: Arc<dyn Engine>, tables: &Tables, dir: &Path) -> Result<Self, StoreError> {
        let health = tables.health().clone();
        let (index, kv) = health.inspect_result(Self::open(engine.as_ref(), tables, dir))?;
        Ok(Self { engine, dir: dir.into(), kv: Some(kv), index, health })
    }

    /// Creates a checkpoint of `tables` in `dir` and opens it read-only. Returns the in-memory
    /// lookup index built from its rows, and its database.
    fn open(
        engine: &dyn Engine,
        tables: &Tables,
        dir: &Path,
    ) -> Result<(Index, Arc<dyn Kv>), StoreError> {
        remove_checkpoint(engine, dir)?;
        if let Some(parent) = dir.parent() {
            engine.make_dir(parent)?;
        }
        tables.checkpoint(dir)?;
        let kv = engine.open_read_only(dir, InstanceKind::State)?;
        Ok((Index::load(&kv)?, kv))
    }

    /// Returns the index of the last log entry that the export includes.
    pub fn revision(&self) -> LogIndex {
        LogIndex(self.index.applied)
    }

    /// Returns the cluster's logical time as of the last exported log entry.
    pub fn time(&self) -> LogicalTime {
        self.index.time
    }

    /// Returns the signed master list in the export, or `None` if the cluster was not bootstrapped.
    pub fn master_list(&self) -> Option<&Signed<MasterList>> {
        self.index.master_list.as_ref()
    }

    /// Returns the git commits of `tree` (files or pillar) that jobs could still use at the time of
    /// the export.
    pub fn usable_revisions(&self, tree: TreeKind) -> BTreeSet<ObjectId> {
        self.index.usable_revisions(tree).collect()
    }

    /// Calls `visit` with the table name, key and value of every row, table by table and in key
    /// order.
    ///
    /// Returns summary counts for operators, such as the number of accepted minion keys and of
    /// jobs. Returns `None` if `visit` stopped early.
    ///
    /// Fails if a row cannot be read. Corruption and bad rows are recorded in the store's health.
    pub fn visit_rows(
        &self,
        visit: &mut ExportVisitor<'_>,
    ) -> Result<Option<BTreeMap<String, u64>>, StoreError> {
        let Some(kv) = &self.kv else { return Ok(None) };
        let mut row_counts: BTreeMap<Table, u64> = BTreeMap::new();
        for table in Table::OF_STATE {
            let mut invalid_row = None;
            let mut stopped_early = false;
            let visited =
                kv.visit(table, &KeyRange::all(), Direction::Forward, &mut |key, value| {
                    let checked = self.health.inspect_result(table::check(table, key, value));
                    if let Err(error) = allow_bad_row(checked) {
                        invalid_row = Some(error);
                        return ControlFlow::Break(());
                    }

                    *row_counts.entry(table).or_default() += 1;
                    let flow = visit(table.name(), key, value);
                    stopped_early = flow.is_break();
                    flow
                });

            self.health.inspect_result(visited)?;
            if let Some(error) = invalid_row {
                return self.health.inspect_result(Err(error));
            }
            if stopped_early {
                return Ok(None);
            }
        }

        Ok(Some(self.counts(&row_counts)))
    }

    /// Builds a backup's summary counts from the number of rows in each table and from the minion
    /// keys.
    fn counts(&self, rows: &BTreeMap<Table, u64>) -> BTreeMap<String, u64> {
        let rows_in = |table: Table| rows.get(&table).copied().unwrap_or(0);
        let keys = |key_state: KeyState| {
            self.index.keys.values().filter(|record| record.state == key_state).count() as u64
        };
        let counts = [
            ("keys_accepted", keys(KeyState::Accepted)),
            ("keys_pending", keys(KeyState::Pending)),
            ("keys_rejected", keys(KeyState::Rejected)),
            ("jobs", rows_in(Table::Jobs)),
            ("jobs_open", rows_in(Table::OpenJobs)),
            ("returns", rows_in(Table::Returns)),
            ("mine_values", rows_in(Table::Mine)),
            ("orphans", rows_in(Table::Orphans)),
        ];
        counts.into_iter().map(|(name, count)| (name.to_owned(), count)).collect()
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        self.kv = None;
        if let Err(error) = remove_checkpoint(self.engine.as_ref(), &self.dir) {
            tracing::warn!(
                %error,
                "cannot remove the temporary files of a backup; the next backup removes them, so \
                 no action is needed"
            );
        }
    }
}

/// Removes the checkpoint in `dir`, and the temporary directory of an unfinished one.
fn remove_checkpoint(engine: &dyn Engine, dir: &Path) -> Result<(), StoreError> {
    engine.remove(dir)?;
    engine.remove(&dir.with_extension("tmp"))
}

/// Creates a writable copy of `tables` in `dir`, on which log entries can be tried out. Anything
/// already in `dir` is removed. The caller removes `dir` afterwards.
///
/// Fails if the copy cannot be written or opened.
pub fn scratch_copy(
    engine: Arc<dyn Engine>,
    tables: &Tables,
    dir: &Path,
) -> Result<Arc<Tables>, StoreError> {
    engine.remove(dir)?;
    engine.make_dir(dir)?;
    tables.checkpoint(&dir.join(dir_name(FIRST_INSTANCE)))?;
    engine.replace_file(&dir.join(CURRENT), current_text(FIRST_INSTANCE).as_bytes())?;
    Tables::open(engine, dir, StoreHealth::new())
}

/// A restore in progress, which writes the rows of a backup into a new set of tables.
pub struct Import {
    engine: Arc<dyn Engine>,
    dir: PathBuf,
    kv: Arc<dyn Kv>,
    batch: Batch,
    batch_bytes: usize,
}

impl Import {
    /// Starts an import into `dir`, the directory that will hold the tables.
    ///
    /// Fails if `dir` is not empty, or if it or its database cannot be created.
    pub fn begin(engine: Arc<dyn Engine>, dir: &Path) -> Result<Self, StoreError> {
        engine.make_dir(dir)?;
        if let Some(name) = engine.list(dir)?.first() {
            let cause = format!("the directory to restore into must be empty, but contains {name}");
            return Err(StoreError::Engine {
                doing: "restoring the cluster state",
                path: dir.into(),
                cause,
            });
        }
        let kv = engine.open_state(&dir.join(dir_name(FIRST_INSTANCE)))?;
        Ok(Self { engine, dir: dir.into(), kv, batch: Batch::default(), batch_bytes: 0 })
    }

    /// Adds one row to the table named `table`.
    ///
    /// Fails if this build does not know the table or the row's format, or if a write fails.
    pub fn add_row(&mut self, table: &str, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let table = table_by_name(table)?;
        allow_bad_row(table::check(table, key, value))?;
        self.batch.put(table, key, value);
        self.batch_bytes += key.len() + value.len();
        if self.batch_bytes >= BATCH_BYTES { self.write_batch() } else { Ok(()) }
    }

    fn write_batch(&mut self) -> Result<(), StoreError> {
        self.batch_bytes = 0;
        self.kv.write(std::mem::take(&mut self.batch))
    }

    /// Flushes all rows to disk, marks the imported tables as current, and opens them.
    ///
    /// Fails if a write fails or the imported tables cannot be loaded.
    pub fn finish(mut self) -> Result<Arc<Tables>, StoreError> {
        self.write_batch()?;
        let Self { engine, dir, kv, .. } = self;
        kv.flush()?;
        drop(kv);
        engine.replace_file(&dir.join(CURRENT), current_text(FIRST_INSTANCE).as_bytes())?;
        Tables::open(engine, &dir, StoreHealth::new())
    }
}

/// Checks that this build can read a row of the table named `table`, without storing the row.
///
/// Fails if the table is unknown or a newer build wrote the row.
pub fn check_row(table: &str, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
    allow_bad_row(table::check(table_by_name(table)?, key, value))
}

/// Returns the result of checking a row, but without the error for a bad row. One such row must not
/// prevent every backup and every restore.
fn allow_bad_row(checked: Result<(), StoreError>) -> Result<(), StoreError> {
    if matches!(checked, Err(StoreError::BadRow(_))) { Ok(()) } else { checked }
}

/// Returns the table with the given name. Fails if this build does not know it.
fn table_by_name(table: &str) -> Result<Table, StoreError> {
    let unknown = || {
        StoreError::corrupt(
            format!("table {table:?}"),
            "this version of Saltern does not know the table; use a newer version",
        )
    };
    table::by_name(table).ok_or_else(unknown)
}
