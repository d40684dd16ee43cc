//! A write-back cache in front of a state instance. Small batches accumulate in memory and reach
//! the engine as one large batch.
//!
//! Every apply call overwrites the same few rows, which record the state machine's position. The
//! engine would store each version of them, and an engine write costs more than applying a small
//! command. Delaying writes loses nothing, because a state instance is only durable up to its last
//! flush anyway.
//!
//! # Invariants
//!
//! - Readers see every batch that was written.
//! - The engine receives complete batches in order, so it never holds part of a batch.
//! - After the engine has rejected a batch, all further reads and writes fail.

use super::{Batch, Direction, Key, KeyRange, Kv, Op, RowVisitor, Table, WritePressure};
use crate::error::StoreError;
use foldhash::fast::RandomState;
use indexmap::IndexMap;
use saltern_system::lock::{RwLock, RwLockReadGuard};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum size of the cached keys and values, in bytes. The engine can write this much in a
/// few milliseconds.
const BYTES_MAX: usize = 256 * 1024;

/// The maximum number of a table's cached rows that a scan checks for overlap with its range. If
/// there are more, the scan drains the cache to the engine without checking.
const SEARCHED_ROWS_MAX: usize = 64;

/// The database of the replicated state, behind a write-back cache. Dropping it writes the cached
/// rows to the database.
pub(super) struct WriteBack {
    engine: Arc<dyn Kv>,
    cache: RwLock<Cache>,
}

/// The rows that have been written but not yet passed to the engine.
#[derive(Default)]
struct Cache {
    /// The newest value of each cached row, by table. `None` marks a deleted row.
    ///
    /// The rows stay in the order of their insertion, so a table that only grows at its end, such
    /// as that of events, costs nothing to sort.
    tables: BTreeMap<Table, IndexMap<Key, Option<Vec<u8>>, RandomState>>,
    /// The total size of the cached keys and values, in bytes.
    bytes: usize,
    /// The error of a failed engine write. If set, some rows are in neither the cache nor the
    /// engine.
    failure: Option<String>,
    /// The instance's directory, for error messages.
    dir: PathBuf,
}

impl Cache {
    /// Fails if an earlier write to the engine has failed.
    fn check_not_failed(&self) -> Result<(), StoreError> {
        match &self.failure {
            Some(cause) => Err(StoreError::engine("writing", &self.dir, cause.clone())),
            None => Ok(()),
        }
    }

    /// Returns whether a row of `table` in `span` may be cached. If there are too many rows to
    /// search, the result is `true`.
    fn may_have_row_in(&self, table: Table, span: &KeyRange) -> bool {
        let Some(rows) = self.tables.get(&table) else { return false };
        rows.len() > SEARCHED_ROWS_MAX || rows.keys().any(|key| span.contains(key))
    }

    fn set(&mut self, table: Table, key: Key, value: Option<Vec<u8>>) {
        let key_bytes = key.len();
        let row_bytes = |value: &Option<Vec<u8>>| key_bytes + value.as_ref().map_or(0, Vec::len);
        self.bytes += row_bytes(&value);
        let replaced = self.tables.entry(table).or_default().insert(key, value);
        self.bytes -= replaced.as_ref().map_or(0, row_bytes);
    }

    /// Empties the cache by writing all its rows to `engine`, followed by the operations in
    /// `later`, as a single batch.
    fn drain(
        &mut self,
        engine: &dyn Kv,
        later: impl IntoIterator<Item = Op>,
    ) -> Result<(), StoreError> {
        self.check_not_failed()?;
        let mut batch = Batch::default();
        for (table, rows) in &mut self.tables {
            // The engine inserts rows faster when they are sorted.
            let mut rows: Vec<_> = rows.drain(..).collect();
            rows.sort_unstable_by(|(first, _), (second, _)| first.cmp(second));

            for (key, value) in rows {
                match value {
                    Some(value) => batch.put(*table, key, value),
                    None => batch.delete(*table, key),
                }
            }
        }

        batch.ops.extend(later);
        self.bytes = 0;
        if batch.is_empty() {
            return Ok(());
        }

        engine.write(batch).inspect_err(|error| self.failure = Some(error.to_string()))
    }
}

impl WriteBack {
    pub(super) fn new(engine: Arc<dyn Kv>, dir: &Path) -> Self {
        Self { engine, cache: RwLock::new(Cache { dir: dir.into(), ..Cache::default() }) }
    }

    /// Locks the cache for reading. Fails if an earlier write to the engine has failed.
    fn read_cache(&self) -> Result<RwLockReadGuard<'_, Cache>, StoreError> {
        let cache = self.cache.read();
        cache.check_not_failed()?;
        Ok(cache)
    }

    /// Writes all cached rows to the engine, and returns the engine.
    fn drained_engine(&self) -> Result<&dyn Kv, StoreError> {
        self.cache.write().drain(&*self.engine, [])?;
        Ok(&*self.engine)
    }
}

impl Kv for WriteBack {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let cached = self.read_cache()?.tables.get(&table).and_then(|rows| rows.get(key)).cloned();
        cached.map_or_else(|| self.engine.get(table, key), Ok)
    }

    fn visit(
        &self,
        table: Table,
        span: &KeyRange,
        direction: Direction,
        visit: RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        let is_cached = self.read_cache()?.may_have_row_in(table, span);
        let engine = if is_cached { self.drained_engine()? } else { &*self.engine };
        engine.visit(table, span, direction, visit)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let mut cache = self.cache.write();
        let mut ops = batch.ops.into_iter();
        while let Some(op) = ops.next() {
            match op {
                Op::Put(table, key, value) => cache.set(table, key, Some(value)),
                Op::Delete(table, key) => cache.set(table, key, None),
                // The cache cannot represent a range deletion, so the rest of the batch goes to the
                // engine.
                Op::DeleteRange(..) => {
                    return cache.drain(&*self.engine, std::iter::once(op).chain(ops));
                }
            }

            if cache.bytes > BYTES_MAX {
                return cache.drain(&*self.engine, ops);
            }
        }

        cache.check_not_failed()
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.engine.sync()
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.drained_engine()?.flush()
    }

    fn checkpoint(&self, into: &Path) -> Result<(), StoreError> {
        self.drained_engine()?.checkpoint(into)
    }

    fn compact(&self, table: Table, span: &KeyRange) -> Result<(), StoreError> {
        self.drained_engine()?.compact(table, span)
    }

    fn verify(&self, table: Table, visit: RowVisitor<'_>) -> Result<(), StoreError> {
        self.drained_engine()?.verify(table, visit)
    }

    fn merge_small_files(&self) -> Result<(), StoreError> {
        self.engine.merge_small_files()
    }

    fn disk_bytes(&self) -> Result<u64, StoreError> {
        self.engine.disk_bytes()
    }

    fn pressure(&self) -> WritePressure {
        self.engine.pressure()
    }
}

impl Drop for WriteBack {
    fn drop(&mut self) {
        // An error can be ignored, because the lost rows are applied again from the Raft log.
        let _ = self.drained_engine();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Engine;
    use crate::kv::memory::MemoryEngine;
    use proptest::collection::vec;
    use proptest::prelude::*;

    const TABLES: [Table; 2] = [Table::Meta, Table::Mine];

    fn op() -> impl Strategy<Value = Op> {
        (0..10, 0..TABLES.len(), 0..4_u8, any::<u8>()).prop_map(|(kind, table, key, byte)| {
            match kind {
                0 => Op::DeleteRange(TABLES[table], vec![key], vec![key + 2]),
                1 | 2 => Op::Delete(TABLES[table], [key][..].into()),
                3 => Op::Put(TABLES[table], [key][..].into(), vec![byte; BYTES_MAX / 2]),
                _ => Op::Put(TABLES[table], [key][..].into(), vec![byte]),
            }
        })
    }

    /// Returns the value of every test key in both tables. Uses `get`, because a scan would drain
    /// the cache.
    fn rows(kv: &dyn Kv) -> [[Option<Vec<u8>>; 4]; 2] {
        TABLES.map(|table| [0, 1, 2, 3].map(|key| kv.get(table, &[key]).expect("memory")))
    }

    #[test]
    fn reads_and_writes_fail_after_the_engine_rejects_a_batch() -> Result<(), StoreError> {
        let disk = MemoryEngine::new();
        let dir = Path::new("state");
        let engine = disk.open_state(dir)?;
        let cached = WriteBack::new(Arc::clone(&engine), dir);
        let put =
            || cached.write(Batch { ops: vec![Op::Put(Table::Mine, [1][..].into(), vec![1])] });
        put()?;

        disk.fail_writes(std::io::ErrorKind::StorageFull);
        assert!(cached.flush().is_err());

        assert_eq!(engine.get(Table::Mine, &[1])?, None);
        assert!(cached.get(Table::Mine, &[1]).is_err());
        assert!(
            cached.scan(Table::Mine, &KeyRange::between([0], [2]), Direction::Forward, 1).is_err()
        );
        assert!(put().is_err());
        Ok(())
    }

    proptest! {
        #[test]
        fn readers_see_every_batch_and_the_engine_only_whole_ones(
            steps in vec((vec(op(), 1..5), 0..8_usize), 1..12)
        ) {
            let open = || MemoryEngine::new().open_state(Path::new("state")).expect("memory");
            let plain = open();
            let engine = open();
            let cached = WriteBack::new(Arc::clone(&engine), Path::new("state"));
            let mut states = vec![rows(&*plain)];

            // Write each batch both through the cache and to an uncached reference instance.
            for (ops, visited) in steps {
                plain.write(Batch { ops: ops.clone() })?;
                cached.write(Batch { ops })?;
                states.push(rows(&*plain));

                // Readers see the newest state. The engine may lag, but only by complete batches.
                prop_assert!(rows(&cached) == rows(&*plain) && states.contains(&rows(&*engine)));
                if let Some(table) = TABLES.get(visited) {
                    let span = KeyRange::between([1], [3]);
                    let scan = |kv: &dyn Kv| kv.scan(*table, &span, Direction::Forward, usize::MAX);
                    prop_assert!(scan(&cached)? == scan(&*plain)?);
                }
            }

            // Dropping the cache writes the remaining rows to the engine.
            drop(cached);
            prop_assert!(rows(&*engine) == rows(&*plain));
        }
    }
}
