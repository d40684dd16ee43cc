//! Turns samples into rows, under a schema that changes rarely.
//!
//! A schema changes at most once in ten minutes. Until then, a new series is left out and counted.
//! A series that has vanished gets NaN, and keeps its column for an hour. A plugin that fails once
//! therefore costs no change of the schema, and its values are back in the very next row.

use saltern_wire::codec::{Encoded, decode, encode};
use saltern_wire::limits::{SCHEMA_BYTES_MAX, SCHEMA_CHANGE_INTERVAL_MS_MIN, SERIES_MAX};
use saltern_wire::statistics::{Schema, SchemaId, Series};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

/// The time for which a series that has vanished keeps its column.
const VANISHED_RETENTION: Duration = Duration::from_secs(3600);

/// The minimum time between two changes of the schema.
const CHANGE_INTERVAL_MIN: Duration = Duration::from_millis(SCHEMA_CHANGE_INTERVAL_MS_MIN);

/// A schema in its encoded form, which takes a tenth of the memory. Clones share the bytes.
#[derive(Debug, Clone)]
pub(crate) struct PackedSchema {
    pub(crate) id: SchemaId,
    /// An encoded [`SchemaRecord`].
    pub(super) bytes: Arc<[u8]>,
}

/// A schema as it is encoded, in memory and in the spool.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct SchemaRecord(pub(super) Schema);

impl Encoded for SchemaRecord {
    const KIND: u8 = 224;
}

/// The current schema of a host, and the position of each series in it.
#[derive(Default)]
pub(crate) struct Columns {
    /// The schema and the monotonic time at which it was made. `None` before the first sample.
    current: Option<(PackedSchema, Duration)>,
    /// The hash and the position of each series of the schema, sorted.
    positions: Vec<(u64, usize)>,
    /// The monotonic time at which each series of the schema was last in a sample, by position.
    last_seen: Vec<Duration>,
}

/// The values of a sample, in the order of a schema.
pub(crate) struct Arranged {
    pub(crate) schema: PackedSchema,
    pub(crate) values: Vec<f64>,
    /// The number of the sample's series that the schema has no column for.
    pub(crate) left_out: usize,
}

impl PackedSchema {
    fn new(schema: Schema) -> Self {
        Self { id: schema.id(), bytes: encode(&SchemaRecord(schema)).into() }
    }

    /// Returns the schema.
    pub(super) fn unpack(&self) -> Schema {
        // Decoding cannot fail, because this process has encoded the bytes.
        decode::<SchemaRecord>(&self.bytes).map(|record| record.0).unwrap_or_default()
    }
}

impl Columns {
    /// Arranges the `values` that were sampled at the monotonic time `now`. Changes the schema
    /// first, if that is needed and allowed.
    pub(crate) fn arrange(&mut self, values: &[(Series, f64)], now: Duration) -> Arranged {
        let Some((schema, changed_at)) = self.current.clone() else {
            return self.change_schema(values, now);
        };

        let arranged = self.fill(schema, values, now);
        let has_expired = self.last_seen.iter().any(|seen| now >= *seen + VANISHED_RETENTION);
        let may_change = now >= changed_at + CHANGE_INTERVAL_MIN;
        if may_change && (arranged.left_out > 0 || has_expired) {
            return self.change_schema(values, now);
        }
        arranged
    }

    /// Makes a new schema from the series of `values`, followed by those that vanished recently.
    /// Series that a master would refuse are left out.
    fn change_schema(&mut self, values: &[(Series, f64)], now: Duration) -> Arranged {
        let previous = self.current.take().map(|(schema, _)| schema.unpack()).unwrap_or_default();
        let previous = previous.series.iter().zip(std::mem::take(&mut self.last_seen));
        let recent = previous.filter(|(_, seen)| now < *seen + VANISHED_RETENTION);
        let candidates = values.iter().map(|(series, _)| (series, now)).chain(recent);

        let mut schema = Schema::default();
        let mut identities = BTreeSet::new();
        let mut bytes = 0;
        for (series, seen) in candidates {
            let fits =
                schema.series.len() < SERIES_MAX && bytes + series.bytes() <= SCHEMA_BYTES_MAX;
            if fits && series.validate().is_ok() && identities.insert(series.identity()) {
                bytes += series.bytes();
                schema.series.push(series.clone());
                self.last_seen.push(seen);
            }
        }

        self.positions = schema.series.iter().map(hash_of).zip(0..).collect();
        self.positions.sort_unstable();
        let schema = PackedSchema::new(schema);
        self.current = Some((schema.clone(), now));
        self.fill(schema, values, now)
    }

    /// Puts each of `values` into its column of `schema`, which must be the current one.
    fn fill(&mut self, schema: PackedSchema, values: &[(Series, f64)], now: Duration) -> Arranged {
        let mut arranged =
            Arranged { schema, values: vec![f64::NAN; self.positions.len()], left_out: 0 };
        for (series, value) in values {
            let found = self.positions.binary_search_by_key(&hash_of(series), |(hash, _)| *hash);
            let Ok(index) = found else {
                arranged.left_out += 1;
                continue;
            };

            let (_, position) = self.positions[index];
            arranged.values[position] = *value;
            self.last_seen[position] = now;
        }
        arranged
    }
}

/// Returns a hash that stands for `series` within this process.
fn hash_of(series: &Series) -> u64 {
    let mut hasher = DefaultHasher::new();
    series.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "minion-schema-record" => SchemaRecord);
