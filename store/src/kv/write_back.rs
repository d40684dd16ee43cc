//! A write-back cache before a state instance: small batches gather in memory, and reach the engine
//! as one.
//!
//! Every call of apply overwrites the same few rows that say where it stands. The engine would keep
//! each version, and a write costs it more than applying a small command. A state instance is
//! durable only up to its last flush, so waiting here loses nothing.
//!
//! **Invariants.** Readers see every batch that was written. The engine gets whole batches, in
//! their order, so it always stands between two of them. Once it has refused one, everything fails.

use super::{Batch, Direction, Key, Kv, Op, Pressure, Span, Table, Visit};
use crate::error::StoreError;
use parking_lot::{RwLock, RwLockReadGuard};
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bytes of keys and values that are kept: the engine takes them in a few milliseconds.
const BYTES_MAX: usize = 256 * 1024;

/// Rows of a table that a visit looks through. With more, it drains the cache whether they concern
/// it or not.
const SEARCHED_ROWS_MAX: usize = 64;

/// A state instance with its cache. Dropping it hands the rest to the engine.
pub(super) struct WriteBack {
    engine: Arc<dyn Kv>,
    cache: RwLock<Cache>,
}

#[derive(Default)]
struct Cache {
    /// The newest value of each row; `None` for one that was deleted.
    tables: BTreeMap<Table, HashMap<Key, Option<Vec<u8>>>>,
    bytes: usize,
    /// Why the engine lacks rows that are no longer here.
    failure: Option<String>,
    /// The directory of the instance, for errors.
    dir: PathBuf,
}

impl Cache {
    fn check(&self) -> Result<(), StoreError> {
        self.failure
            .clone()
            .map_or(Ok(()), |cause| Err(StoreError::engine("writing", &self.dir, cause)))
    }

    fn may_have_row_in(&self, table: Table, span: &Span) -> bool {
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

    /// Hands everything to `engine`, in one batch with `later`.
    fn drain(
        &mut self,
        engine: &dyn Kv,
        later: impl IntoIterator<Item = Op>,
    ) -> Result<(), StoreError> {
        self.check()?;
        let mut batch = Batch::default();
        for (table, rows) in &mut self.tables {
            // The engine inserts neighbours faster.
            let mut rows: Vec<_> = rows.drain().collect();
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

    fn shared(&self) -> Result<RwLockReadGuard<'_, Cache>, StoreError> {
        let cache = self.cache.read();
        cache.check()?;
        Ok(cache)
    }

    /// The engine, once it has every row.
    fn drained(&self) -> Result<&dyn Kv, StoreError> {
        self.cache.write().drain(&*self.engine, [])?;
        Ok(&*self.engine)
    }
}

impl Kv for WriteBack {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let cached = self.shared()?.tables.get(&table).and_then(|rows| rows.get(key)).cloned();
        cached.map_or_else(|| self.engine.get(table, key), Ok)
    }

    fn visit(
        &self,
        table: Table,
        span: &Span,
        direction: Direction,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        let is_cached = self.shared()?.may_have_row_in(table, span);
        let engine = if is_cached { self.drained()? } else { &*self.engine };
        engine.visit(table, span, direction, visit)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let mut cache = self.cache.write();
        let mut ops = batch.ops.into_iter();
        while let Some(op) = ops.next() {
            match op {
                Op::Put(table, key, value) => cache.set(table, key, Some(value)),
                Op::Delete(table, key) => cache.set(table, key, None),
                Op::DeleteRange(..) => {
                    return cache.drain(&*self.engine, std::iter::once(op).chain(ops));
                }
            }

            if cache.bytes > BYTES_MAX {
                return cache.drain(&*self.engine, ops);
            }
        }

        cache.check()
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.engine.sync()
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.drained()?.flush()
    }

    fn checkpoint(&self, into: &Path) -> Result<(), StoreError> {
        self.drained()?.checkpoint(into)
    }

    fn compact(&self, table: Table, span: &Span) -> Result<(), StoreError> {
        self.drained()?.compact(table, span)
    }

    fn verify(&self, table: Table, visit: Visit<'_>) -> Result<(), StoreError> {
        self.drained()?.verify(table, visit)
    }

    fn disk_bytes(&self) -> Result<u64, StoreError> {
        self.engine.disk_bytes()
    }

    fn pressure(&self) -> Pressure {
        self.engine.pressure()
    }
}

impl Drop for WriteBack {
    fn drop(&mut self) {
        // What the engine refuses is applied again from the log.
        let _ = self.drained();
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

    /// Every row, read one by one: a visit would drain the cache.
    fn rows(kv: &dyn Kv) -> [[Option<Vec<u8>>; 4]; 2] {
        TABLES.map(|table| [0, 1, 2, 3].map(|key| kv.get(table, &[key]).expect("memory")))
    }

    #[test]
    fn rows_that_the_engine_refused_are_not_read_as_absent() -> Result<(), StoreError> {
        let machine = MemoryEngine::new();
        let dir = Path::new("state");
        let engine = machine.open_state(dir)?;
        let cached = WriteBack::new(Arc::clone(&engine), dir);
        let put =
            || cached.write(Batch { ops: vec![Op::Put(Table::Mine, [1][..].into(), vec![1])] });
        put()?;
        machine.fail_writes(std::io::ErrorKind::StorageFull);
        assert!(cached.flush().is_err());
        assert_eq!(engine.get(Table::Mine, &[1])?, None);
        assert!(cached.get(Table::Mine, &[1]).is_err());
        assert!(cached.scan(Table::Mine, &Span::between([0], [2]), Direction::Forward, 1).is_err());
        assert!(put().is_err());
        Ok(())
    }

    proptest! {
        #[test]
        fn readers_see_every_batch_and_the_engine_only_whole_ones(steps in vec((vec(op(), 1..5), 0..8_usize), 1..12)) {
            let open = || MemoryEngine::new().open_state(Path::new("state")).expect("memory");
            let (plain, engine) = (open(), open());
            let cached = WriteBack::new(Arc::clone(&engine), Path::new("state"));
            let mut states = vec![rows(&*plain)];
            for (ops, visited) in steps {
                plain.write(Batch { ops: ops.clone() })?;
                cached.write(Batch { ops })?;
                states.push(rows(&*plain));
                prop_assert!(rows(&cached) == rows(&*plain) && states.contains(&rows(&*engine)));
                if let Some(table) = TABLES.get(visited) {
                    let scan = |kv: &dyn Kv| kv.scan(*table, &Span::between([1], [3]), Direction::Forward, usize::MAX);
                    prop_assert!(scan(&cached)? == scan(&*plain)?);
                }
            }
            drop(cached);
            prop_assert!(rows(&*engine) == rows(&*plain));
        }
    }
}
