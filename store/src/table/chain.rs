//! The chain hash, with which replicas detect that their states have diverged. Each log entry's
//! hash covers the rows that the entry changed, and the previous entry's hash.
//!
//! ```text
//!   changes of entry n ──┐
//!   hash of entry n - 1 ─┴─▶ BLAKE3 ─▶ hash of entry n ─▶ a sample, at every tick
//!                                                         and every 10,000 entries
//! ```
//!
//! Two replicas that have applied the same entries must have the same hash. A difference means that
//! a command read a wrong row, that a machine is faulty, or that two builds behave differently. To
//! cover the rows that no command reads, every tick in [`crate::machine`] also feeds a few more
//! rows into the hash. This is called the scrub.
//!
//! # Invariants
//!
//! - The hash does not depend on how entries are grouped into apply calls.
//! - The chain starts at the first log entry. The hash is stored in the tables, in snapshots and in
//!   their manifests, so a replica that restarts or installs a snapshot continues the same chain.
//! - Recent samples are retained, so that a lagging replica still has one in common with the
//!   others.
//!
//! This module does not decide which replica is wrong, because that needs the other replicas.

use crate::error::StoreError;
use crate::kv::{KeyRange, Kv, Table};
use crate::table::meta;
use crate::table::overlay::Overlay;
use std::collections::VecDeque;
use std::sync::Arc;

/// The interval, in log entries, at which the running hash of all state changes is sampled for
/// comparison between replicas. Every periodic `Tick` entry is sampled too.
const HASH_SAMPLE_INTERVAL: u64 = 10_000;

/// The number of samples of the running state hash to retain, for comparison between replicas.
///
/// While jobs are open, one is taken every second, so this covers half a minute, which is more than
/// a healthy replica lags. An idle cluster takes only one a minute.
const HASH_SAMPLES_MAX: usize = 32;

/// The number of bytes of changes that are buffered before they are hashed. Buffering makes hashing
/// many small changes as cheap as hashing one large change.
const BUFFER_BYTES: usize = 64 * 1024;

/// The encoded size of one hash sample, in bytes: the log index and the first eight bytes of the
/// hash.
const HASH_SAMPLE_BYTES: usize = 16;

/// A sample of the chain hash (the running hash of all state changes) at one log entry. Replicas
/// compare samples to detect divergence, for which 64 bits are enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashSample {
    /// The index of the sampled log entry.
    pub index: u64,
    /// The first eight bytes of the chain hash after that entry.
    pub hash: u64,
}

/// The chain hash, a running hash of all changes to the replicated state, with its recent samples.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Chain {
    /// The hash after the last applied entry, or `None` before the first entry.
    pub(crate) hash: Option<[u8; 32]>,
    /// The most recent samples of the hash, oldest first.
    pub(crate) samples: VecDeque<HashSample>,
    /// Whether the samples have changed since they were last written.
    samples_dirty: bool,
}

impl Chain {
    /// Loads the running hash of all state changes, and its samples, from the tables.
    ///
    /// Fails if either row is unreadable or has the wrong length.
    pub(crate) fn load(kv: &Arc<dyn Kv>) -> Result<Self, StoreError> {
        let hash = meta::bytes(kv, meta::CHAIN)?.map(|row| {
            row.try_into().map_err(|_| meta::bad_row(meta::CHAIN, "it is not 32 bytes long"))
        });
        let checks =
            meta::bytes(kv, meta::CHECKS)?.map(|row| parse_hash_samples(&row)).transpose()?;
        Ok(Self {
            hash: hash.transpose()?,
            samples: checks.unwrap_or_default(),
            samples_dirty: false,
        })
    }

    /// Extends the running hash with the changes of log entry `index`, and resets `changes` for the
    /// next entry. Takes a sample if the entry is a periodic `Tick` command or its index is a
    /// multiple of [`HASH_SAMPLE_INTERVAL`].
    pub(crate) fn advance(&mut self, index: u64, changes: &mut ChangeHasher, is_tick: bool) {
        let hash = changes.finish_entry(index, &self.hash.unwrap_or_default());
        self.hash = Some(hash);
        if !is_tick && !index.is_multiple_of(HASH_SAMPLE_INTERVAL) {
            return;
        }

        let hash = hash.first_chunk::<8>().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        self.samples.push_back(HashSample { index, hash });
        while self.samples.len() > HASH_SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples_dirty = true;
    }

    /// Writes the running hash and any changed samples to `overlay`. Call this once after each
    /// group of applied log entries, because these rows belong to no entry and must not be hashed.
    pub(crate) fn write(&mut self, overlay: &mut Overlay) {
        let Some(hash) = self.hash else { return };
        meta::put_bytes(overlay, meta::CHAIN, &hash);

        if std::mem::take(&mut self.samples_dirty) {
            let row: Vec<u8> = self
                .samples
                .iter()
                .flat_map(|check| [check.index, check.hash])
                .flat_map(u64::to_be_bytes)
                .collect();
            meta::put_bytes(overlay, meta::CHECKS, &row);
        }
    }
}

/// Decodes the row that stores the samples of the running hash that replicas compare.
///
/// Fails with [`StoreError::BadRow`] if the row does not consist of complete samples.
pub(crate) fn parse_hash_samples(row: &[u8]) -> Result<VecDeque<HashSample>, StoreError> {
    let (checks, rest) = row.as_chunks::<HASH_SAMPLE_BYTES>();
    if !rest.is_empty() {
        return Err(meta::bad_row(meta::CHECKS, format!("its length of {} is invalid", row.len())));
    }

    let parse = |check: &[u8; HASH_SAMPLE_BYTES]| {
        let number = u128::from_be_bytes(*check);
        HashSample { index: (number >> 64) as u64, hash: number as u64 }
    };
    Ok(checks.iter().map(parse).collect())
}

/// A running hash of the row changes that the current log entry has made, in their order.
#[derive(Default)]
pub(crate) struct ChangeHasher {
    hasher: blake3::Hasher,
    /// The encoded changes that have not been passed to `hasher` yet.
    buffer: Vec<u8>,
}

impl ChangeHasher {
    /// Adds the insertion or replacement of a row to the hash.
    pub(crate) fn put(&mut self, table: Table, key: &[u8], value: &[u8]) {
        self.add(b'p', table, key, value);
    }

    /// Adds the deletion of a row to the hash.
    pub(crate) fn delete(&mut self, table: Table, key: &[u8]) {
        self.add(b'd', table, key, &[]);
    }

    /// Adds the deletion of a range of rows to the hash.
    pub(crate) fn clear(&mut self, table: Table, span: &KeyRange) {
        self.add(b'c', table, &span.start, span.end.as_deref().unwrap_or_default());
    }

    /// Adds an unchanged row to the hash. The periodic pass over all rows (the scrub) calls this.
    pub(crate) fn read(&mut self, table: Table, key: &[u8], value: &[u8]) {
        self.add(b'r', table, key, value);
    }

    /// Adds one operation to the hash. Each field is prefixed with its length, so that different
    /// operations never have the same encoding.
    fn add(&mut self, operation_tag: u8, table: Table, key: &[u8], value: &[u8]) {
        self.buffer.push(operation_tag);
        for field in [table.name().as_bytes(), key, value] {
            self.buffer.extend_from_slice(&(field.len() as u64).to_be_bytes());
            self.buffer.extend_from_slice(field);
        }

        if self.buffer.len() >= BUFFER_BYTES {
            self.hasher.update(&self.buffer);
            self.buffer.clear();
        }
    }

    /// Returns the chain hash of log entry `index`, given the previous entry's hash
    /// `previous_hash`. Resets the hasher for the next entry.
    fn finish_entry(&mut self, index: u64, previous_hash: &[u8; 32]) -> [u8; 32] {
        self.buffer.extend_from_slice(&index.to_be_bytes());
        self.buffer.extend_from_slice(previous_hash);
        self.hasher.update(&self.buffer);
        let hash = *self.hasher.finalize().as_bytes();
        self.buffer.clear();
        self.hasher.reset();
        hash
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_depends_on_changes_field_boundaries_index_and_history() {
        let hash = |changes: &[(&[u8], &[u8])], index| {
            let mut hasher = ChangeHasher::default();
            changes.iter().for_each(|(key, value)| hasher.put(Table::Keys, key, value));
            hasher.finish_entry(index, &[0; 32])
        };
        let first = hash(&[(b"ab", b"c")], 1);
        assert_eq!(first, hash(&[(b"ab", b"c")], 1));
        assert_ne!(first, hash(&[(b"a", b"bc")], 1), "the same bytes, split differently");
        assert_ne!(first, hash(&[(b"ab", b"c")], 2), "another entry");

        let mut hasher = ChangeHasher::default();
        hasher.put(Table::Mine, b"ab", b"c");
        assert_ne!(first, hasher.finish_entry(1, &[0; 32]), "another table");

        hasher.put(Table::Keys, b"ab", b"c");
        assert_ne!(first, hasher.finish_entry(1, &[1; 32]), "another previous hash");
        let long = vec![7; BUFFER_BYTES];
        assert_ne!(hash(&[(b"a", &long)], 1), hash(&[(b"a", &long), (b"b", b"")], 1));
    }

    #[test]
    fn checks_are_read_as_they_were_written() {
        let row: Vec<u8> = [5_u64, 6, u64::MAX, 7].into_iter().flat_map(u64::to_be_bytes).collect();
        let checks = parse_hash_samples(&row).expect("two checks");
        assert_eq!(
            checks,
            [HashSample { index: 5, hash: 6 }, HashSample { index: u64::MAX, hash: 7 }]
        );
        assert!(parse_hash_samples(&row[1..]).is_err());
    }
}
