//! Ordered key-value tables, and the storage engines that hold them.
//!
//! ```text
//!   Log, Tables, Snapshots ──▶ Engine (opens instances, stores snapshot files)
//!                                └─▶ Kv (get · visit · write · sync · flush · checkpoint)
//!                                      ├─ rocks   RocksDB, for production
//!                                      └─ memory  for the simulation: models what a crash loses
//! ```
//!
//! An *instance* is one database in its own directory. A master has three: the *log* instance holds
//! the Raft log, the *state* instance holds the replicated state, and the *statistics* instance
//! holds the statistics of hosts.
//!
//! # Invariants
//!
//! - A [`Batch`] is applied atomically.
//! - Rows are ordered by the bytes of their keys.
//! - A log instance is durable up to the last [`Kv::sync`].
//! - A state instance is durable up to the last [`Kv::flush`]. It has no write-ahead log, because
//!   the Raft log serves as one.
//! - A statistics instance survives a crash of the process. A power cut may lose its last writes.
//! - Keys include their shard (see [`crate::table`]), but an engine never interprets a key.

pub mod disk;
mod key;
pub mod memory;
pub mod rocks;
mod write_back;

pub use key::Key;

use crate::error::StoreError;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

/// A table of the store, which is a column family in RocksDB. The comment on each variant gives its
/// rows as "key → value".
///
/// Table names and codes are persisted. New tables may be appended, but existing tables must never
/// be renamed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Table {
    /// Log index → Raft log entry with version and checksum. Part of the Raft log's database.
    Log,
    /// The Raft vote, the committed position and the last purged position. Part of the Raft log's
    /// database.
    LogMeta,
    /// Cluster-wide rows: the last applied position, logical time, counters, settings, and the
    /// cluster's identity and CA.
    Meta,
    /// Minion id → the minion's key. Denied keys are in [`Table::Denied`] instead.
    Keys,
    /// Minion id, fingerprint → a denied key.
    Denied,
    /// Minion ordinal (its permanent number) → minion id. These rows are never removed.
    Minions,
    /// Minion ordinal (its permanent number) → the minion's grains, its version, and the id of its
    /// installation (incarnation).
    Facts,
    /// Jid → the job as it was submitted.
    Jobs,
    /// The jid of every job that still waits for a return from at least one minion.
    OpenJobs,
    /// Jid → the time at which the job finished, and the number of minions that returned.
    JobEnds,
    /// Jid, minion ordinal (its number) → the minion's progress in the job. No row means that it is
    /// waiting.
    Progress,
    /// Jid, minion ordinal (its number) → the recorded return.
    Returns,
    /// Jid, minion ordinal (its number), part number → one part of a return that has several parts.
    Parts,
    /// Jid, minion ordinal (its number), digest, part number → a return that arrived after a
    /// different return had been recorded for the same job and minion.
    Conflicts,
    /// Jid, minion ordinal (its number), digest, part number → a return for a job that is not in
    /// the tables.
    Orphans,
    /// Minion ordinal (its number), function → the newest mine value, or a tombstone.
    Mine,
    /// Master id → a master that has joined the cluster.
    Masters,
    /// BLAKE3 hash of a join token's secret → the token's expiry time and remaining uses.
    Tokens,
    /// Request id → the response to the first attempt, which is repeated for retries.
    Requests,
    /// All deadlines and expiry times. A row's key consists of the kind of timer, its time, and the
    /// id of the thing that is due.
    Timeline,
    /// Tree (files or pillar), environment name → the environment and the git commits of it that
    /// jobs may use.
    Environments,
    /// Minion ordinal (its number) → the minion's labels, secret name → the encrypted secret,
    /// freeze id → the freeze and its minions, and name → a saved job.
    Pillar,
    /// Log index → the events of that log entry.
    Events,
    /// Webhook name → the webhook with its encrypted secret, and the delivery ids that it has seen.
    Webhooks,
    /// Name → an automation and its memory, event id and rule → the record of a reaction, and jid →
    /// the result of a runner call.
    Automations,
    /// Lifetime, period, account → the bytes that a minion, token or webhook was charged.
    Accounts,
    /// Hour, minion ordinal (its number), time → a row of a host's statistics. This table and the
    /// following ones are part of the database of statistics, which is not replicated by Raft.
    StatisticsFine,
    /// Day, minion ordinal (its number), half hour → a row of statistics that is kept for longer.
    StatisticsCoarse,
    /// Minion ordinal (its number) → the host's newest row of statistics.
    StatisticsHosts,
    /// Schema id → a list of series, and the time until which it is needed.
    StatisticsSchemas,
    /// Position → a reference to a row of statistics, in the order of arrival.
    StatisticsFeed,
    /// Name → a cursor or another small record about the statistics.
    StatisticsMeta,
}

impl Table {
    /// The tables of the database that holds the Raft log.
    pub const OF_LOG: [Self; 2] = [Self::Log, Self::LogMeta];

    /// The tables of the database that holds the replicated state. New ones go at the end.
    pub const OF_STATE: [Self; 24] = [
        Self::Meta,
        Self::Keys,
        Self::Denied,
        Self::Minions,
        Self::Facts,
        Self::Jobs,
        Self::OpenJobs,
        Self::JobEnds,
        Self::Progress,
        Self::Returns,
        Self::Parts,
        Self::Conflicts,
        Self::Orphans,
        Self::Mine,
        Self::Masters,
        Self::Tokens,
        Self::Requests,
        Self::Timeline,
        Self::Environments,
        Self::Pillar,
        Self::Events,
        Self::Webhooks,
        Self::Automations,
        Self::Accounts,
    ];

    /// The tables of the database that holds the statistics of hosts.
    pub const OF_STATISTICS: [Self; 6] = [
        Self::StatisticsFine,
        Self::StatisticsCoarse,
        Self::StatisticsHosts,
        Self::StatisticsSchemas,
        Self::StatisticsFeed,
        Self::StatisticsMeta,
    ];

    /// Returns the name of the table's column family.
    pub fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::LogMeta => "log_meta",
            Self::Meta => "meta",
            Self::Keys => "keys",
            Self::Denied => "denied",
            Self::Minions => "minions",
            Self::Facts => "facts",
            Self::Jobs => "jobs",
            Self::OpenJobs => "open_jobs",
            Self::JobEnds => "job_ends",
            Self::Progress => "progress",
            Self::Returns => "returns",
            Self::Parts => "parts",
            Self::Conflicts => "conflicts",
            Self::Orphans => "orphans",
            Self::Mine => "mine",
            Self::Masters => "masters",
            Self::Tokens => "tokens",
            Self::Requests => "requests",
            Self::Timeline => "timeline",
            Self::Environments => "environments",
            Self::Pillar => "pillar",
            Self::Events => "events",
            Self::Webhooks => "webhooks",
            Self::Automations => "automations",
            Self::Accounts => "accounts",
            Self::StatisticsFine => "statistics_fine",
            Self::StatisticsCoarse => "statistics_coarse",
            Self::StatisticsHosts => "statistics_hosts",
            Self::StatisticsSchemas => "statistics_schemas",
            Self::StatisticsFeed => "statistics_feed",
            Self::StatisticsMeta => "statistics_meta",
        }
    }
}

/// The purpose of a database instance, which determines its tables and when writes are durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InstanceKind {
    /// An instance that holds the Raft log. Writes are durable up to the last [`Kv::sync`].
    Log,
    /// An instance that holds the replicated state. Writes are durable up to the last
    /// [`Kv::flush`].
    State,
    /// An instance that holds the statistics of hosts. It is never synced, so a power cut may lose
    /// the writes since the last [`Kv::flush`], from the newest backward.
    Statistics,
}

impl InstanceKind {
    /// Returns the tables that an instance of this kind holds.
    pub fn tables(self) -> &'static [Table] {
        match self {
            Self::Log => &Table::OF_LOG,
            Self::State => &Table::OF_STATE,
            Self::Statistics => &Table::OF_STATISTICS,
        }
    }
}

/// A half-open range of keys, `start ≤ key < end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRange {
    /// The inclusive lower bound.
    pub start: Vec<u8>,
    /// The exclusive upper bound. With `None`, the range extends to the end of the table.
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    /// Returns the range of all keys.
    pub fn all() -> Self {
        Self { start: Vec::new(), end: None }
    }

    /// Returns the range from `start` (inclusive) to `end` (exclusive).
    pub fn between(start: impl Into<Vec<u8>>, end: impl Into<Vec<u8>>) -> Self {
        Self { start: start.into(), end: Some(end.into()) }
    }

    /// Returns the range of all keys that begin with `prefix`.
    pub fn prefix(prefix: impl Into<Vec<u8>>) -> Self {
        let start: Vec<u8> = prefix.into();
        let end = successor(&start);
        Self { start, end }
    }

    /// Returns whether `key` is in this range.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.start.as_slice() <= key && self.end.as_ref().is_none_or(|end| key < end.as_slice())
    }
}

/// Returns the smallest key that is greater than every key that begins with `prefix`.
///
/// Returns `None` if there is no such key, because `prefix` is empty or has only `0xff` bytes.
fn successor(prefix: &[u8]) -> Option<Vec<u8>> {
    let last_incrementable = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last_incrementable].to_vec();
    end[last_incrementable] += 1;
    Some(end)
}

/// The order in which rows are visited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Smallest key first.
    Forward,
    /// Largest key first.
    Backward,
}

/// A single change to a table, as part of a [`Batch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Inserts a row with this key and value, replacing any existing row.
    Put(Table, Key, Vec<u8>),
    /// Removes the row with this key, if there is one.
    Delete(Table, Key),
    /// Removes every row from the first key (inclusive) to the second key (exclusive).
    DeleteRange(Table, Vec<u8>, Vec<u8>),
}

impl Op {
    pub(crate) fn table(&self) -> Table {
        let (Self::Put(table, ..) | Self::Delete(table, _) | Self::DeleteRange(table, ..)) = self;
        *table
    }

    /// Returns the total length of the operation's keys and value, in bytes.
    fn bytes(&self) -> usize {
        match self {
            Self::Put(_, key, value) => key.len() + value.len(),
            Self::Delete(_, key) => key.len(),
            Self::DeleteRange(_, start, end) => start.len() + end.len(),
        }
    }
}

/// A list of changes that are applied atomically and in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    /// The changes, in the order in which they are applied.
    pub ops: Vec<Op>,
}

impl Batch {
    /// Adds an operation that inserts or replaces the row with `key`.
    pub fn put(&mut self, table: Table, key: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) {
        self.ops.push(Op::Put(table, key.as_ref().into(), value.into()));
    }

    /// Adds an operation that removes the row with `key`.
    pub fn delete(&mut self, table: Table, key: impl AsRef<[u8]>) {
        self.ops.push(Op::Delete(table, key.as_ref().into()));
    }

    /// Adds an operation that removes all rows from `start` (inclusive) to `end` (exclusive).
    pub fn delete_range(
        &mut self,
        table: Table,
        start: impl Into<Vec<u8>>,
        end: impl Into<Vec<u8>>,
    ) {
        self.ops.push(Op::DeleteRange(table, start.into(), end.into()));
    }

    /// Returns whether the batch has no operations.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }
}

/// A callback that receives the key and value of each row in a scan.
///
/// The callback returns [`ControlFlow::Break`] to stop the scan. It must not write to the instance
/// that is being scanned.
pub type RowVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// The key and the value of a row.
pub type Row = (Vec<u8>, Vec<u8>);

/// Statistics that show how far a storage engine is lagging behind its writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WritePressure {
    /// Whether the engine is blocking all writes until it has caught up.
    pub stopped: bool,
    /// The rate to which writes are throttled, in bytes per second. 0 if they are not throttled.
    pub slowed_to_bytes_per_s: u64,
    /// The size of the rows that are in memory and not yet in a table file, in bytes.
    pub unflushed_bytes: u64,
    /// The estimated amount of data that compaction still has to rewrite, in bytes.
    pub pending_compaction_bytes: u64,
}

/// An open database instance, whose tables can be changed together atomically.
pub trait Kv: Send + Sync + 'static {
    /// Returns the value of `key` in `table`, or `None` if there is no such row.
    ///
    /// Fails on an I/O error or if the stored data is corrupt.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Calls `visit` with each row of `table` whose key is in `span`, in the order `direction`.
    ///
    /// Fails on an I/O error or if the stored data is corrupt.
    fn visit(
        &self,
        table: Table,
        span: &KeyRange,
        direction: Direction,
        visit: RowVisitor<'_>,
    ) -> Result<(), StoreError>;

    /// Applies `batch` atomically.
    ///
    /// The changes are visible when this returns. They are durable only after [`Kv::sync`] in the
    /// Raft log's database, or after [`Kv::flush`] in that of the replicated state.
    ///
    /// Fails on an I/O error or if the instance is read-only.
    fn write(&self, batch: Batch) -> Result<(), StoreError>;

    /// Blocks until all earlier writes are durable, if this is the Raft log's database. Does
    /// nothing in the database of the replicated state, which needs [`Kv::flush`].
    ///
    /// Fails on an I/O error.
    fn sync(&self) -> Result<(), StoreError>;

    /// Writes all rows in memory to table files, and blocks until they are durable. All tables are
    /// flushed as of the same point in time.
    ///
    /// Fails on an I/O error.
    fn flush(&self) -> Result<(), StoreError>;

    /// Flushes the instance and creates a copy of it in the new directory `into`. Immutable files
    /// are hard-linked instead of copied.
    ///
    /// Fails on an I/O error or if `into` already exists.
    fn checkpoint(&self, into: &Path) -> Result<(), StoreError>;

    /// Frees the disk space that deleted rows in `span` still occupy.
    ///
    /// This is slow, because the remaining rows are rewritten. Other writes continue meanwhile.
    ///
    /// Fails if the instance cannot be accessed or does not have `table`.
    fn compact(&self, table: Table, span: &KeyRange) -> Result<(), StoreError>;

    /// Merges one series of small table files, if there is one. Other writes continue meanwhile.
    ///
    /// RocksDB never merges files whose keys do not overlap. A table whose keys rise with time
    /// would therefore gain files with every few flushes, until no snapshot could list them all.
    ///
    /// Fails if the engine cannot list its files.
    fn merge_small_files(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns the size of the table files on disk, in bytes. Unflushed rows are not counted.
    ///
    /// Fails if the engine cannot report the size.
    fn disk_bytes(&self) -> Result<u64, StoreError>;

    /// Returns how far the engine is lagging behind its writes. The default implementation reports
    /// no lag, which suits an engine that does no work in the background.
    fn pressure(&self) -> WritePressure {
        WritePressure::default()
    }

    /// Calls `visit` with every row of `table`, bypassing all caches so that every byte of the
    /// table's files is read and checked.
    ///
    /// Rows that a range deletion has removed may also be visited while they are still on disk.
    ///
    /// Fails on an I/O error, or with [`StoreError::Corrupt`] if a checksum does not match.
    fn verify(&self, table: Table, visit: RowVisitor<'_>) -> Result<(), StoreError> {
        self.visit(table, &KeyRange::all(), Direction::Forward, visit)
    }

    /// Returns up to `limit` rows of `table` whose keys are in `span`, in the order `direction`.
    ///
    /// Fails on an I/O error or if the stored data is corrupt.
    fn scan(
        &self,
        table: Table,
        span: &KeyRange,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let mut rows = Vec::new();
        if limit == 0 {
            return Ok(rows);
        }

        self.visit(table, span, direction, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            if rows.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(rows)
    }
}

/// An open file of fixed length that is overwritten in place.
///
/// A write needs neither free disk space nor a new file descriptor, so it still works when those
/// have run out.
pub trait FixedFile: Send + Sync {
    /// Returns the file's entire content.
    ///
    /// Fails on an I/O error.
    fn read(&self) -> Result<Vec<u8>, StoreError>;

    /// Overwrites the file with `bytes`, starting at `offset`. The write is durable only after
    /// [`FixedFile::sync`].
    ///
    /// Fails on an I/O error.
    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), StoreError>;

    /// Makes all earlier writes to the file durable.
    ///
    /// Fails on an I/O error.
    fn sync(&self) -> Result<(), StoreError>;
}

/// A storage engine, which opens database instances and also handles the plain files next to them,
/// such as those of snapshots.
pub trait Engine: Send + Sync + 'static {
    /// Opens the Raft log's database in `dir`, creating it if necessary.
    ///
    /// Fails with [`StoreError::Locked`] if the instance is already open. Also fails if it is
    /// corrupt or was written by a newer build, or on an I/O error.
    fn open_log(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError>;

    /// Opens the database of the replicated state in `dir`, creating it if necessary. `dir` may be
    /// a copy of a checkpoint.
    ///
    /// Fails with [`StoreError::Locked`] if the instance is already open. Also fails if it is
    /// corrupt or was written by a newer build, or on an I/O error.
    fn open_state(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError>;

    /// Opens the database of statistics in `dir`, creating it if necessary.
    ///
    /// Fails with [`StoreError::Locked`] if the instance is already open. Also fails if it is
    /// corrupt or was written by a newer build, or on an I/O error.
    fn open_statistics(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError>;

    /// Returns whether a database has ever been created in `dir`.
    ///
    /// Fails if the directory cannot be listed.
    fn has_instance(&self, dir: &Path) -> Result<bool, StoreError>;

    /// Locks the database in `dir`, so that it cannot be opened for writing until the returned
    /// guard is dropped. Does nothing if there is no database.
    ///
    /// Fails with [`StoreError::Locked`] if the database is already open.
    fn lock_instance(&self, dir: &Path) -> Result<Box<dyn Send>, StoreError>;

    /// Opens the database in `dir` read-only, without changing any file. The result has the same
    /// rows as a normal open would have, but all writes to it fail.
    ///
    /// Fails if the database is missing, corrupt or unreadable.
    fn open_read_only(&self, dir: &Path, kind: InstanceKind) -> Result<Arc<dyn Kv>, StoreError>;

    /// Creates a directory and its missing parents.
    ///
    /// Fails if the directory cannot be created or is not writable.
    fn make_dir(&self, dir: &Path) -> Result<(), StoreError>;

    /// Returns the sorted names of the files and directories in `dir`. The list is empty if `dir`
    /// does not exist.
    ///
    /// Fails on any other I/O error.
    fn list(&self, dir: &Path) -> Result<Vec<String>, StoreError>;

    /// Returns the length of a file in bytes, or `None` if there is no such file.
    ///
    /// Fails on any other I/O error.
    fn file_len(&self, path: &Path) -> Result<Option<u64>, StoreError>;

    /// Reads `len` bytes of a file, starting at `offset`. Returns fewer only at the end of the
    /// file.
    ///
    /// Fails if the file is missing or unreadable.
    fn read_file(&self, path: &Path, offset: u64, len: usize) -> Result<Vec<u8>, StoreError>;

    /// Appends `bytes` to a file, creating it if necessary. The write is durable only after
    /// [`Engine::sync_file`].
    ///
    /// Fails on an I/O error.
    fn append_file(&self, path: &Path, bytes: &[u8]) -> Result<(), StoreError>;

    /// Makes a file's content durable.
    ///
    /// Fails if the file is missing, or on an I/O error.
    fn sync_file(&self, path: &Path) -> Result<(), StoreError>;

    /// Replaces a file's content with `bytes`, atomically and durably. After a crash, the file has
    /// either the old or the new content.
    ///
    /// Fails on an I/O error.
    fn replace_file(&self, path: &Path, bytes: &[u8]) -> Result<(), StoreError>;

    /// Opens a file for overwriting in place. Returns `None` if there is no such file.
    ///
    /// Fails on any other I/O error.
    fn open_fixed(&self, path: &Path) -> Result<Option<Box<dyn FixedFile>>, StoreError>;

    /// Replaces the directory `to` with a durable copy of `from`. Immutable table files are
    /// hard-linked instead of copied.
    ///
    /// Fails on an I/O error.
    fn clone_dir(&self, from: &Path, to: &Path) -> Result<(), StoreError>;

    /// Copies the file `from` to `to`, or hard-links it if it is an immutable table file. The copy
    /// is durable only after [`Engine::sync_file`].
    ///
    /// Fails on an I/O error.
    fn clone_file(&self, from: &Path, to: &Path) -> Result<(), StoreError>;

    /// Renames a directory durably. The caller must have synced the files in it.
    ///
    /// Fails on an I/O error.
    fn rename(&self, from: &Path, to: &Path) -> Result<(), StoreError>;

    /// Removes a file, or a directory with all its content. Succeeds if `path` does not exist.
    ///
    /// Fails on any other I/O error.
    fn remove(&self, path: &Path) -> Result<(), StoreError>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_spans_exactly_its_keys() {
        let span = KeyRange::prefix([1, 0xff]);
        assert_eq!(span.end, Some(vec![2]));
        assert!(span.contains(&[1, 0xff]) && span.contains(&[1, 0xff, 0xff, 0xff]));
        assert!(!span.contains(&[2]) && !span.contains(&[1, 0xfe]));
        assert_eq!(KeyRange::prefix([0xff, 0xff]).end, None);
    }

    #[test]
    fn table_names_are_unique() {
        let tables = [&Table::OF_LOG[..], &Table::OF_STATE, &Table::OF_STATISTICS].concat();
        let mut names: Vec<_> = tables.iter().map(|table| table.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), tables.len());
    }
}
