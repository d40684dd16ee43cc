//! The stored schemas, and a cache of decoded ones.
//!
//! Labels such as a host's name make most schemas unique, and a decoded schema takes some 50 KiB.
//! So only a few stay in memory. Storing a row needs only its schema's small [`Usage`] record.

use super::{Database, damaged, decode_record, for_each};
use crate::row::{DAY_MS, take_array};
use lru::LruCache;
use saltern_store::StoreError;
use saltern_store::kv::{Batch, KeyRange, Table};
use saltern_system::lock::Mutex;
use saltern_wire::codec::{Encoded, encode, encode_as};
use saltern_wire::statistics::{Schema, SchemaId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The memory for decoded schemas, in bytes. It holds about 300 typical ones.
const CACHE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The number of usages in memory, at about 100 bytes each. Most hosts have a schema of their own.
const CACHED_USAGES_MAX: usize = 100_000;
/// The approximate memory of a series apart from its text, in bytes.
const SERIES_OVERHEAD_BYTES: usize = 80;
/// The approximate memory of a map of labels apart from its text, in bytes.
const LABELS_OVERHEAD_BYTES: usize = 600;

/// The first byte of the key of a [`Usage`].
const USAGE_PREFIX: u8 = 0;
/// The first byte of the key of a schema's series.
const SERIES_PREFIX: u8 = 1;

/// The facts about a stored schema that are needed for each row.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Usage {
    /// The number of series.
    pub(super) series: usize,
    /// The time at which the last row with this schema will have expired.
    expires_ms: u64,
    /// The end of the day of the last row with this schema.
    rows_end_ms: u64,
}

impl Encoded for Usage {
    const KIND: u8 = 229;
}

/// A schema as it is stored.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct StoredSchema(Schema);

impl Encoded for StoredSchema {
    const KIND: u8 = 230;
}

/// The most recently used schemas, up to [`CACHE_BYTES_MAX`].
pub(super) struct SchemaCache {
    schemas: LruCache<SchemaId, Arc<Schema>>,
    bytes: usize,
}

impl Default for SchemaCache {
    fn default() -> Self {
        Self { schemas: LruCache::unbounded(), bytes: 0 }
    }
}

impl SchemaCache {
    fn insert(&mut self, id: SchemaId, schema: Arc<Schema>) {
        self.bytes += memory_bytes(&schema);
        if let Some(replaced) = self.schemas.put(id, schema) {
            self.bytes -= memory_bytes(&replaced);
        }

        while self.bytes > CACHE_BYTES_MAX {
            let Some((_, evicted)) = self.schemas.pop_lru() else { break };
            self.bytes -= memory_bytes(&evicted);
        }
    }
}

/// The usages of the schemas that rows were last stored with, so that storing the next row reads
/// nothing from the disk. Only the holder of the writer's lock changes it.
pub(super) struct UsageCache(Mutex<LruCache<SchemaId, Usage>>);

impl Default for UsageCache {
    fn default() -> Self {
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl UsageCache {
    /// Records the usage that has just been written for the schema `id`.
    pub(super) fn insert(&self, id: SchemaId, usage: Usage) {
        let mut usages = self.0.lock();
        usages.put(id, usage);
        if usages.len() > CACHED_USAGES_MAX {
            usages.pop_lru();
        }
    }
}

impl Database {
    /// Returns the schema `id`, or `None` if it is not stored.
    pub(crate) fn schema(&self, id: SchemaId) -> Result<Option<Arc<Schema>>, StoreError> {
        if let Some(schema) = self.schemas.lock().schemas.get(&id) {
            return Ok(Some(Arc::clone(schema)));
        }

        let Some(value) = self.kv.get(Table::StatisticsSchemas, &key(SERIES_PREFIX, id))? else {
            return Ok(None);
        };
        let schema = Arc::new(decode_record::<StoredSchema>(&value)?.0);
        self.schemas.lock().insert(id, Arc::clone(&schema));
        Ok(Some(schema))
    }

    /// Returns the number of series of the schema `id`, or `None` if it is not stored.
    pub(crate) fn series_count(&self, id: SchemaId) -> Result<Option<usize>, StoreError> {
        Ok(self.usage(id)?.map(|usage| usage.series))
    }

    /// Returns the usage of the schema `id`, or `None` if it is not stored.
    pub(super) fn usage(&self, id: SchemaId) -> Result<Option<Usage>, StoreError> {
        if let Some(usage) = self.usages.0.lock().peek(&id) {
            return Ok(Some(*usage));
        }

        let value = self.kv.get(Table::StatisticsSchemas, &key(USAGE_PREFIX, id))?;
        value.map(|value| decode_record(&value)).transpose()
    }

    /// Deletes the schemas that have expired at the time `now_ms`. Returns whether there were any.
    /// The caller holds the writer's lock.
    pub(super) fn expire_schemas(&self, now_ms: u64) -> Result<bool, StoreError> {
        self.delete_schemas(|usage| usage.expires_ms < now_ms)
    }

    /// Deletes the schemas whose rows have all been deleted to make room. Returns whether there
    /// were any. The caller holds the writer's lock.
    pub(super) fn evict_schemas(&self) -> Result<bool, StoreError> {
        let oldest_ms = self.oldest_ms()?.unwrap_or(u64::MAX);
        self.delete_schemas(|usage| usage.rows_end_ms <= oldest_ms)
    }

    /// Deletes each schema that `is_unused` selects, unless a host's newest row has it. Returns
    /// whether there were any.
    fn delete_schemas(&self, is_unused: impl Fn(Usage) -> bool) -> Result<bool, StoreError> {
        let of_newest_rows: BTreeSet<SchemaId> =
            self.hosts.read().values().map(|host| host.schema).collect();

        let mut batch = Batch::default();
        let usages = KeyRange::prefix([USAGE_PREFIX]);
        for_each(&*self.kv, Table::StatisticsSchemas, &usages, |usage_key, value| {
            let id = usage_key.get(1..).and_then(|mut id| take_array(&mut id)).map(SchemaId);
            let id = id.ok_or_else(|| damaged("the key of a schema"))?;
            if is_unused(decode_record::<Usage>(value)?) && !of_newest_rows.contains(&id) {
                batch.delete(Table::StatisticsSchemas, usage_key);
                batch.delete(Table::StatisticsSchemas, key(SERIES_PREFIX, id));
            }
            Ok(())
        })?;

        if batch.is_empty() {
            return Ok(false);
        }
        self.usages.0.lock().clear();
        self.kv.write(batch)?;
        *self.schemas.lock() = SchemaCache::default();
        Ok(true)
    }
}

/// Adds the new schema `id` to `batch`, and returns its usage, which still has to be extended.
pub(super) fn put(batch: &mut Batch, id: SchemaId, schema: &Schema) -> Usage {
    batch.put(Table::StatisticsSchemas, key(SERIES_PREFIX, id), encode_as::<StoredSchema>(schema));
    Usage { series: schema.series.len(), expires_ms: 0, rows_end_ms: 0 }
}

/// Adds to `batch` that a row at `time_ms` needs the schema `id` until `until_ms`, unless `usage`
/// says so already. Returns the resulting usage.
pub(super) fn extend(
    batch: &mut Batch,
    id: SchemaId,
    usage: Usage,
    time_ms: u64,
    until_ms: u64,
) -> Usage {
    if usage.expires_ms >= until_ms && usage.rows_end_ms > time_ms {
        return usage;
    }

    // The extra day spares the next rows this write.
    let expires_ms = usage.expires_ms.max(until_ms.saturating_add(DAY_MS));
    let day_end_ms = (time_ms - time_ms % DAY_MS).saturating_add(DAY_MS);
    let rows_end_ms = usage.rows_end_ms.max(day_end_ms);
    let extended = Usage { expires_ms, rows_end_ms, ..usage };
    batch.put(Table::StatisticsSchemas, key(USAGE_PREFIX, id), encode(&extended));
    extended
}

fn key(prefix: u8, id: SchemaId) -> Vec<u8> {
    [[prefix].as_slice(), id.0.as_slice()].concat()
}

/// Estimates the memory of a decoded schema, in bytes.
fn memory_bytes(schema: &Schema) -> usize {
    let with_labels = schema.series.iter().filter(|series| !series.labels.is_empty()).count();
    schema.bytes()
        + schema.series.len() * SERIES_OVERHEAD_BYTES
        + with_labels * LABELS_OVERHEAD_BYTES
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "statistics-usage" => Usage,
    "statistics-stored-schema" => StoredSchema,
);

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::statistics::{Series, SeriesKind};

    #[test]
    fn the_cache_keeps_only_the_newest_of_thousands_of_schemas() {
        let series = Series::new("a", &[("b", "c")], SeriesKind::Gauge);
        let schema = Arc::new(Schema { series: vec![series; 100] });
        let id = |number: u128| SchemaId(number.to_be_bytes());
        let mut cache = SchemaCache::default();

        for number in 0..6_000 {
            cache.insert(id(number), Arc::clone(&schema));
        }

        assert_eq!(cache.schemas.len(), CACHE_BYTES_MAX / memory_bytes(&schema));
        assert!(cache.schemas.contains(&id(5_999)));
    }
}
