//! The RocksDB storage engine. No other module uses RocksDB directly.
//!
//! A *log* instance flushes its write-ahead log (WAL) explicitly, in [`Kv::sync`]. It recovers with
//! `TolerateCorruptedTailRecords`, because the default mode silently drops everything after a
//! flipped bit.
//!
//! A *state* instance has no WAL, because the Raft log serves as one. It flushes all tables
//! atomically, so the last applied position never reaches the disk without the rows written up to
//! that position.
//!
//! A *statistics* instance has a WAL that is never synced, and recovers the writes up to its first
//! damaged record. It has less memory than the others, and compresses harder.

use super::write_back::WriteBack;
use super::{
    Batch, Direction, Engine, FixedFile, InstanceKind, KeyRange, Kv, Op, RowVisitor, Table,
    WritePressure, disk,
};
use crate::error::StoreError;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::statistics::Ticker;
use rocksdb::{
    BlockBasedOptions, BottommostLevelCompaction, Cache, ColumnFamily, ColumnFamilyDescriptor,
    CompactOptions, DB, DBCompressionType, DBRecoveryMode, FlushOptions, LiveFile, LogLevel,
    LruCacheOptions, Options, ReadOptions, WriteBatch, WriteOptions,
};
use saltern_wire::feature_level::NewerVersionError;
use saltern_wire::testing::planted::{self, Planted};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The size of the block cache that all tables of a state instance share, in bytes. Every cache and
/// buffer fills up in time, so their sum is part of a master's memory budget (ADR 103).
const BLOCK_CACHE_BYTES: usize = 24 * 1024 * 1024;
/// The size of the block cache of a log instance, in bytes. The log keeps its newest entries in
/// memory itself, and older ones are read once and in order.
const LOG_CACHE_BYTES: usize = 2 * 1024 * 1024;
/// The base 2 logarithm of the number of shards in a block cache. Each shard must be large enough
/// for the index and the filter of a table file, which would otherwise be read for every lookup.
const CACHE_SHARD_BITS: i32 = 1;
/// The memory for unflushed rows across all tables of a state instance, in bytes. Flushing this
/// much takes a fraction of a second.
const WRITE_BUFFER_BYTES: usize = 32 * 1024 * 1024;
/// The size of a write buffer of a log instance, in bytes. Nearly all rows go to one table.
const LOG_WRITE_BUFFER_BYTES: usize = 12 * 1024 * 1024;
/// The step in which a write buffer grows, in bytes. With the default of 1 MiB, tables that have a
/// few new rows would use up most of [`WRITE_BUFFER_BYTES`].
const ARENA_BLOCK_BYTES: usize = 256 * 1024;
/// The number of full write buffers per table at which RocksDB stops all writes.
///
/// With two, a burst of returns stalled for up to 770 ms whenever the second buffer filled up
/// before the first was flushed. The cost of more buffers is that memory use can exceed
/// [`WRITE_BUFFER_BYTES`].
const WRITE_BUFFERS_MAX: i32 = 4;
/// The size of a memtable's Bloom filter, as a fraction of the write buffer. This gives 8 bits for
/// a row of 100 bytes. A table with such a filter allocates the memory up front.
const MEMTABLE_BLOOM_SHARE: f64 = 0.01;
/// The maximum number of table files that an instance keeps open. The process has 20,000 file
/// descriptors and needs nearly all of them for minions.
const OPEN_FILES_MAX: i32 = 512;
/// The maximum size of the write-ahead log, in bytes. Above it, RocksDB flushes the tables that
/// prevent old parts of that log from being deleted.
const WAL_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// The size at which RocksDB rewrites its history of table files, in bytes. Every flush adds to it,
/// every snapshot copies it, and the default is 1 GiB.
const MANIFEST_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The size below which a table file is worth merging, in bytes. A full file has 64 MiB.
const SMALL_FILE_BYTES: usize = 16 * 1024 * 1024;
/// The number of adjacent small files that are merged at once.
const MERGED_FILES: usize = 8;
/// The approximate overhead of each operation in a RocksDB write batch, in bytes.
const OP_HEADER_BYTES: usize = 16;
/// The number of tables at the start of [`Table::OF_STATE`] that every version has created. The
/// database of an earlier version may lack those that are added later.
const ORIGINAL_STATE_TABLES: usize = 24;

/// The size of the block cache of a statistics instance, in bytes.
const STATISTICS_CACHE_BYTES: usize = 8 * 1024 * 1024;
/// The memory for unflushed rows of a statistics instance, and the maximum size of its write-ahead
/// log, in bytes. It holds about two minutes of 6,000 hosts.
const STATISTICS_WRITE_BUFFER_BYTES: usize = 16 * 1024 * 1024;
/// The size of a block of statistics, in bytes. Some thirty rows of one host compress together.
const STATISTICS_BLOCK_BYTES: usize = 16 * 1024;
/// The size of a table file of statistics, in bytes. All instances share RocksDB's threads, and
/// small files keep each compaction short.
const STATISTICS_FILE_BYTES: u64 = 16 * 1024 * 1024;
/// The maximum number of table files that a statistics instance keeps open.
const STATISTICS_OPEN_FILES_MAX: i32 = 128;

/// The storage engine for production, which uses RocksDB and the real file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct RocksEngine;

/// An open RocksDB database.
struct RocksKv {
    db: DB,
    path: PathBuf,
    kind: InstanceKind,
    /// The default read options. RocksDB would otherwise allocate them again for every read.
    read_options: ReadOptions,
    /// The options that hold the statistics counters, which `verify` uses to detect checksum
    /// mismatches. Only set for a read-only instance.
    statistics: Option<Options>,
    /// The tables that the database lacks, and that are read as empty. Only a read-only instance
    /// has any, because a normal open creates them.
    absent: Vec<Table>,
}

impl RocksEngine {
    fn open(self, dir: &Path, kind: InstanceKind) -> Result<Arc<dyn Kv>, StoreError> {
        disk::make_dir(dir)?;
        let cache = block_cache(kind);
        check_current_file(dir)?;

        let verifying = false;
        let mut families = column_families(kind, &[], &cache, verifying);

        // RocksDB opens a database for writing only with all of its column families.
        for name in empty_later_tables(dir, kind) {
            families.push(ColumnFamilyDescriptor::new(name, Options::default()));
        }

        let db = DB::open_cf_descriptors(&instance_options(kind), dir, families)
            .map_err(|error| open_error(dir, &error))?;
        Ok(Arc::new(RocksKv {
            db,
            path: dir.to_path_buf(),
            kind,
            read_options: ReadOptions::default(),
            statistics: None,
            absent: Vec::new(),
        }))
    }
}

/// Returns the first and the last of [`MERGED_FILES`] small files that are adjacent in one level of
/// `table`, if there are that many. RocksDB itself limits the files of level 0.
fn find_small_files(files: &[LiveFile], table: Table) -> Option<[&LiveFile; 2]> {
    let of_table = files.iter().filter(|file| file.column_family_name == table.name());
    let mut files: Vec<&LiveFile> = of_table.filter(|file| file.level > 0).collect();
    files.sort_by(|a, b| (a.level, &a.start_key).cmp(&(b.level, &b.start_key)));

    let series = files.windows(MERGED_FILES).find(|series| {
        series.iter().all(|file| file.level == series[0].level && file.size < SMALL_FILE_BYTES)
    })?;
    Some([series[0], series[MERGED_FILES - 1]])
}

/// Creates the block cache for a database of this kind.
fn block_cache(kind: InstanceKind) -> Cache {
    let mut options = LruCacheOptions::default();
    options.set_num_shard_bits(CACHE_SHARD_BITS);
    options.set_capacity(match kind {
        InstanceKind::Log => LOG_CACHE_BYTES,
        InstanceKind::State => BLOCK_CACHE_BYTES,
        InstanceKind::Statistics => STATISTICS_CACHE_BYTES,
    });
    Cache::new_lru_cache_opts(&options)
}

/// Returns the column families for a database of this kind, without those of the `absent` tables.
/// The list includes `default`, which RocksDB requires and which stays empty. With `verifying`,
/// their options make a full scan read and check every block.
fn column_families(
    kind: InstanceKind,
    absent: &[Table],
    cache: &Cache,
    verifying: bool,
) -> Vec<ColumnFamilyDescriptor> {
    let tables = kind.tables().iter().filter(|table| !absent.contains(table));
    let names = tables.map(|table| table.name()).chain(["default"]);
    let options = |name: &str| match kind {
        InstanceKind::Log => table_options(name, cache, LOG_WRITE_BUFFER_BYTES, verifying),
        InstanceKind::State => table_options(name, cache, WRITE_BUFFER_BYTES / 2, verifying),
        InstanceKind::Statistics => statistics_table_options(cache),
    };
    names.map(|name| ColumnFamilyDescriptor::new(name, options(name))).collect()
}

/// Returns the tables that the database in `dir` lacks because an earlier version wrote it.
fn absent_tables(dir: &Path, kind: InstanceKind) -> Vec<Table> {
    // If the list cannot be read, opening the database reports the reason.
    let Ok(names) = DB::list_cf(&Options::default(), dir) else { return Vec::new() };
    let added = kind.tables().iter().copied().skip(ORIGINAL_STATE_TABLES);
    added.filter(|table| !names.iter().any(|name| name == table.name())).collect()
}

/// Returns the names of the tables in the database in `dir` that this build does not know, and that
/// have no rows. A later version creates its tables when it starts, but fills them only at their
/// feature level. Until then, this build must be able to open its data and its snapshots.
fn empty_later_tables(dir: &Path, kind: InstanceKind) -> Vec<String> {
    // After any failure here, opening the database fails too.
    let Ok(mut names) = DB::list_cf(&Options::default(), dir) else { return Vec::new() };
    names
        .retain(|name| name != "default" && kind.tables().iter().all(|table| table.name() != name));
    if names.is_empty() {
        return names;
    }

    let error_if_wal_exists = false;
    let opened =
        DB::open_cf_for_read_only(&read_only_options(kind), dir, &names, error_if_wal_exists);
    let Ok(db) = opened else { return Vec::new() };

    names.retain(|name| {
        let Some(family) = db.cf_handle(name) else { return false };
        let mut rows = db.raw_iterator_cf(family);
        rows.seek_to_first();
        !rows.valid() && rows.status().is_ok()
    });
    names
}

/// Fails with [`StoreError::Corrupt`] if `dir` has data files but no `CURRENT` file.
///
/// RocksDB would otherwise create a new database there and delete the old table files.
fn check_current_file(dir: &Path) -> Result<(), StoreError> {
    let names = disk::list(dir)?;
    let has_data = names.iter().any(|name| name.ends_with(".sst") || name.ends_with(".log"));
    if has_data && !names.iter().any(|name| name == "CURRENT") {
        return Err(StoreError::corrupt(
            format!("the database in {}", dir.display()),
            "its CURRENT file is missing",
        ));
    }
    Ok(())
}

/// Returns the database-wide RocksDB options for an instance of this kind.
fn instance_options(kind: InstanceKind) -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_paranoid_checks(true);
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);

    // A test may enable a deliberate bug that restores RocksDB's unsafe default.
    if planted::is(Planted::DefaultWalRecovery) {
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    }

    options.set_db_write_buffer_size(WRITE_BUFFER_BYTES);
    options.set_max_open_files(OPEN_FILES_MAX);
    options.set_max_manifest_file_size(MANIFEST_BYTES_MAX);
    options.set_max_background_jobs(2);
    options.set_keep_log_file_num(2);
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);

    match kind {
        InstanceKind::Log => {
            options.set_manual_wal_flush(true);
            options.set_max_total_wal_size(WAL_BYTES_MAX);
        }
        InstanceKind::State => options.set_atomic_flush(true),
        InstanceKind::Statistics => {
            options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
            options.set_db_write_buffer_size(STATISTICS_WRITE_BUFFER_BYTES);
            options.set_max_total_wal_size(STATISTICS_WRITE_BUFFER_BYTES as u64);
            options.set_max_open_files(STATISTICS_OPEN_FILES_MAX);

            // By default, RocksDB reserves 4 MiB of the disk for a file of a few KiB.
            options.set_manifest_preallocation_size(0);
        }
    }

    options
}

/// Returns the options of [`instance_options`] for an instance that is only read.
fn read_only_options(kind: InstanceKind) -> Options {
    let mut options = instance_options(kind);
    options.create_if_missing(false);
    options.create_missing_column_families(false);
    options
}

/// Returns the RocksDB options for the column family `name`. With `verifying`, the options ensure
/// that a full scan reads and checks every block.
fn table_options(name: &str, cache: &Cache, buffer_bytes: usize, verifying: bool) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    let (bits_per_key, block_based) = (10.0, false);
    blocks.set_bloom_filter(bits_per_key, block_based);

    // When verifying, keep index and filter blocks out of the cache. RocksDB then reads and checks
    // them as soon as it opens a table file.
    blocks.set_cache_index_and_filter_blocks(!verifying);

    let mut options = Options::default();
    options.set_block_based_table_factory(&blocks);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_bottommost_compression_type(DBCompressionType::Zstd);
    options.set_write_buffer_size(buffer_bytes);
    options.set_arena_block_size(ARENA_BLOCK_BYTES);
    options.set_max_write_buffer_number(WRITE_BUFFERS_MAX);

    if [Table::Requests, Table::Progress, Table::Returns, Table::Parts]
        .map(Table::name)
        .contains(&name)
    {
        // Most lookups in these tables are for rows that the memtable does not have, such as new
        // request ids and parts of returns. A Bloom filter makes those misses cheap.
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM_SHARE);
    }

    if verifying {
        // Step over overwritten rows one by one, because a seek would leave blocks unread.
        options.set_max_sequential_skip_in_iterations(u64::MAX);
    }

    options
}

/// Returns the RocksDB options for a column family of a statistics instance.
fn statistics_table_options(cache: &Cache) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_block_size(STATISTICS_BLOCK_BYTES);
    let bits_per_key = 10.0;
    let block_based = false;
    blocks.set_bloom_filter(bits_per_key, block_based);
    blocks.set_cache_index_and_filter_blocks(true);

    // Rows arrive in the order of their keys, so many files are moved down without being rewritten.
    // They have to be compressed well from the start.
    let mut options = Options::default();
    options.set_block_based_table_factory(&blocks);
    options.set_compression_type(DBCompressionType::Zstd);
    options.set_write_buffer_size(STATISTICS_WRITE_BUFFER_BYTES / 2);
    options.set_target_file_size_base(STATISTICS_FILE_BYTES);
    options.set_max_bytes_for_level_base(4 * STATISTICS_FILE_BYTES);
    options
}

/// Converts an error from opening the database in `dir` into a [`StoreError`].
fn open_error(dir: &Path, error: &rocksdb::Error) -> StoreError {
    let cause = error.to_string();

    // RocksDB reports a held lock as an I/O error that names its LOCK file.
    if cause.contains("While lock file") || cause.contains("lock hold by current process") {
        return StoreError::Locked { path: dir.to_path_buf() };
    }

    // Tables are only ever added, so an unknown table was filled by a newer build.
    if cause.contains("Column families not opened") {
        let tables = cause.rsplit(": ").next().unwrap_or_default();
        let what = format!("the database in {}", dir.display());
        return NewerVersionError::new(what, format!("the tables {tables}"), "none of these")
            .into();
    }

    // The directory exists, so a missing file must be one that the database's manifest lists.
    if cause.starts_with("Corruption") || cause.contains("No such file or directory") {
        return StoreError::corrupt(format!("the database in {}", dir.display()), cause);
    }

    StoreError::engine("opening the database", dir, cause)
}

impl RocksKv {
    /// Converts a RocksDB error into a [`StoreError`]. `doing` describes the failed operation.
    fn store_error(&self, doing: &'static str, error: &rocksdb::Error) -> StoreError {
        let cause = error.to_string();
        if cause.starts_with("Corruption") {
            return StoreError::corrupt(format!("the database in {}", self.path.display()), cause);
        }
        StoreError::engine(doing, &self.path, cause)
    }

    fn family(&self, table: Table) -> Result<&ColumnFamily, StoreError> {
        self.db.cf_handle(table.name()).ok_or_else(|| StoreError::Engine {
            doing: "looking up a table",
            path: self.path.clone(),
            cause: format!("the database has no table {}, which is a bug", table.name()),
        })
    }
}

impl RocksKv {
    /// Returns the database's integer property `name`, or 0 if it is unavailable.
    fn int_property(&self, name: &str) -> u64 {
        self.db.property_int_value(name).ok().flatten().unwrap_or(0)
    }

    /// Returns the sum of the integer property `name` over all tables that report it.
    fn int_property_sum(&self, name: &str) -> u64 {
        let families = self.kind.tables().iter().filter_map(|table| self.family(*table).ok());
        families
            .filter_map(|family| self.db.property_int_value_cf(family, name).ok().flatten())
            .sum()
    }
}

impl Kv for RocksKv {
    fn pressure(&self) -> WritePressure {
        WritePressure {
            stopped: self.int_property("rocksdb.is-write-stopped") > 0,
            slowed_to_bytes_per_s: self.int_property("rocksdb.actual-delayed-write-rate"),
            unflushed_bytes: self.int_property_sum("rocksdb.cur-size-all-mem-tables"),
            pending_compaction_bytes: self
                .int_property_sum("rocksdb.estimate-pending-compaction-bytes"),
        }
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        if self.absent.contains(&table) {
            return Ok(None);
        }

        self.db
            .get_cf_opt(self.family(table)?, key, &self.read_options)
            .map_err(|error| self.store_error("reading", &error))
    }

    /// Calls `visit` with each row of `table` in `span`, in the order `direction`, until it breaks.
    fn visit(
        &self,
        table: Table,
        span: &KeyRange,
        direction: Direction,
        visit: RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        if self.absent.contains(&table) {
            return Ok(());
        }

        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(span.start.clone());
        if let Some(end) = &span.end {
            options.set_iterate_upper_bound(end.clone());
        }

        let mut rows = self.db.raw_iterator_cf_opt(self.family(table)?, options);
        match direction {
            Direction::Forward => rows.seek_to_first(),
            Direction::Backward => rows.seek_to_last(),
        }

        while let Some((key, value)) = rows.item() {
            if visit(key, value).is_break() {
                return Ok(());
            }
            match direction {
                Direction::Forward => rows.next(),
                Direction::Backward => rows.prev(),
            }
        }

        rows.status().map_err(|error| self.store_error("reading", &error))
    }

    #[allow(
        deprecated,
        reason = "`set_ignore_range_deletions` is deprecated, but is needed to read deleted ranges"
    )]
    fn verify(&self, table: Table, visit: RowVisitor<'_>) -> Result<(), StoreError> {
        if self.absent.contains(&table) {
            return Ok(());
        }

        let mut options = ReadOptions::default();
        options.set_verify_checksums(true);
        options.fill_cache(false);

        // Without this option, RocksDB would skip deleted ranges and leave their blocks unread.
        options.set_ignore_range_deletions(true);
        let mut rows = self.db.raw_iterator_cf_opt(self.family(table)?, options);
        rows.seek_to_first();

        while let Some((key, value)) = rows.item() {
            if visit(key, value).is_break() {
                return Ok(());
            }
            rows.next();
        }

        rows.status().map_err(|error| self.store_error("reading", &error))?;

        // RocksDB reads the blocks that hold no rows (filters, properties) when it opens a table
        // file. If one is damaged, RocksDB only counts the mismatch and carries on. The damage is
        // harmless here, but it must not be copied elsewhere.
        let bad_blocks = self.statistics.as_ref().map_or(0, |statistics| {
            statistics.get_ticker_count(Ticker::BlockChecksumMismatchCount)
        });
        if bad_blocks > 0 {
            let what = format!("the database in {}", self.path.display());
            return Err(StoreError::corrupt(
                what,
                format!("checksums do not match in {bad_blocks} of its data blocks"),
            ));
        }

        Ok(())
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let mut writes = WriteBatch::with_capacity_bytes(
            batch.ops.iter().map(|op| op.bytes() + OP_HEADER_BYTES).sum(),
        );
        for ops in batch.ops.chunk_by(|a, b| a.table() == b.table()) {
            let family = self.family(ops[0].table())?;
            for op in ops {
                match op {
                    Op::Put(_, key, value) => writes.put_cf(family, key, value),
                    Op::Delete(_, key) => writes.delete_cf(family, key),
                    Op::DeleteRange(_, start, end) => writes.delete_range_cf(family, start, end),
                }
            }
        }

        let mut options = WriteOptions::default();
        options.disable_wal(self.kind == InstanceKind::State);
        self.db.write_opt(writes, &options).map_err(|error| self.store_error("writing", &error))
    }

    fn sync(&self) -> Result<(), StoreError> {
        match self.kind {
            InstanceKind::Log => self
                .db
                .flush_wal(true)
                .map_err(|error| self.store_error("syncing the write-ahead log", &error)),
            InstanceKind::State | InstanceKind::Statistics => Ok(()),
        }
    }

    fn flush(&self) -> Result<(), StoreError> {
        let families = self
            .kind
            .tables()
            .iter()
            .map(|table| self.family(*table))
            .collect::<Result<Vec<_>, _>>()?;
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db
            .flush_cfs_opt(&families, &options)
            .map_err(|error| self.store_error("flushing", &error))
    }

    fn compact(&self, table: Table, span: &KeyRange) -> Result<(), StoreError> {
        // Dropping whole files with `delete_files_in_range` would be cheaper, but wrong. It may
        // drop the file that holds a tombstone and keep an older file that straddles the end of the
        // range. The deleted rows in that older file would then reappear.
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        let start = span.start.as_slice();
        let end = span.end.as_deref();
        let family = self.family(table)?;
        self.db.compact_range_cf_opt(family, Some(start), end, &options);
        Ok(())
    }

    fn merge_small_files(&self) -> Result<(), StoreError> {
        let files =
            self.db.live_files().map_err(|error| self.store_error("listing files", &error))?;
        for table in self.kind.tables() {
            let Some([first, last]) = find_small_files(&files, *table) else { continue };

            // By default, a compaction leaves the files of the last level as they are.
            let mut options = CompactOptions::default();
            options.set_exclusive_manual_compaction(false);
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
            let start = first.start_key.as_deref();
            let end = last.end_key.as_deref();
            self.db.compact_range_cf_opt(self.family(*table)?, start, end, &options);
            break;
        }
        Ok(())
    }

    fn disk_bytes(&self) -> Result<u64, StoreError> {
        let mut tables = self.kind.tables().iter().filter(|table| !self.absent.contains(table));
        tables.try_fold(0, |sum: u64, table| {
            let bytes =
                self.db.property_int_value_cf(self.family(*table)?, "rocksdb.live-sst-files-size");
            Ok(sum.saturating_add(
                bytes
                    .map_err(|error| self.store_error("reading the database's size", &error))?
                    .unwrap_or(0),
            ))
        })
    }

    fn checkpoint(&self, into: &Path) -> Result<(), StoreError> {
        // RocksDB flushes all tables atomically as part of creating the checkpoint.
        let created =
            Checkpoint::new(&self.db).and_then(|checkpoint| checkpoint.create_checkpoint(into));
        created.map_err(|error| self.store_error("creating a checkpoint", &error))?;
        for name in disk::list(into)? {
            disk::sync(&into.join(name))?;
        }
        disk::sync(into)
    }
}

impl Engine for RocksEngine {
    fn open_log(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError> {
        self.open(dir, InstanceKind::Log)
    }

    fn open_state(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError> {
        Ok(Arc::new(WriteBack::new(self.open(dir, InstanceKind::State)?, dir)))
    }

    fn open_statistics(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError> {
        self.open(dir, InstanceKind::Statistics)
    }

    fn has_instance(&self, dir: &Path) -> Result<bool, StoreError> {
        Ok(!disk::list(dir)?.is_empty())
    }

    fn lock_instance(&self, dir: &Path) -> Result<Box<dyn Send>, StoreError> {
        Ok(Box::new(disk::lock_instance(dir, &dir.join("LOCK"))?))
    }

    fn open_read_only(&self, dir: &Path, kind: InstanceKind) -> Result<Arc<dyn Kv>, StoreError> {
        check_current_file(dir)?;
        let mut options = read_only_options(kind);
        options.enable_statistics();

        let cache = block_cache(kind);
        let verifying = true;
        let error_if_wal_exists = false;
        let absent = absent_tables(dir, kind);
        let db = DB::open_cf_descriptors_read_only(
            &options,
            dir,
            column_families(kind, &absent, &cache, verifying),
            error_if_wal_exists,
        )
        .map_err(|error| open_error(dir, &error))?;
        Ok(Arc::new(RocksKv {
            db,
            path: dir.to_path_buf(),
            kind,
            read_options: ReadOptions::default(),
            statistics: Some(options),
            absent,
        }))
    }

    fn make_dir(&self, dir: &Path) -> Result<(), StoreError> {
        disk::make_dir(dir)
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, StoreError> {
        disk::list(dir)
    }

    fn file_len(&self, path: &Path) -> Result<Option<u64>, StoreError> {
        disk::file_len(path)
    }

    fn read_file(&self, path: &Path, offset: u64, len: usize) -> Result<Vec<u8>, StoreError> {
        disk::read_file(path, offset, len)
    }

    fn append_file(&self, path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
        disk::append_file(path, bytes)
    }

    fn sync_file(&self, path: &Path) -> Result<(), StoreError> {
        disk::sync(path)
    }

    fn replace_file(&self, path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
        disk::replace_file(path, bytes)
    }

    fn open_fixed(&self, path: &Path) -> Result<Option<Box<dyn FixedFile>>, StoreError> {
        Ok(disk::DiskFixedFile::open(path)?.map(|file| Box::new(file) as Box<dyn FixedFile>))
    }

    fn clone_dir(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        disk::clone_dir(from, to)
    }

    fn clone_file(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        disk::clone_file(from, to)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        disk::rename(from, to)
    }

    fn remove(&self, path: &Path) -> Result<(), StoreError> {
        disk::remove(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a state database that has only the first `count` tables.
    fn with_first_tables(count: usize) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("a directory");
        let names = Table::OF_STATE.iter().take(count).map(|table| table.name());
        DB::open_cf(&instance_options(InstanceKind::State), dir.path(), names).expect("created");
        dir
    }

    #[test]
    fn the_original_tables_are_enough_to_open_a_database() {
        let dir = with_first_tables(ORIGINAL_STATE_TABLES);

        let kv = RocksEngine.open_read_only(dir.path(), InstanceKind::State).expect("opens");

        for table in Table::OF_STATE {
            assert_eq!(kv.get(table, b"a").expect("reads"), None);
            kv.verify(table, &mut |_, _| panic!("the table has a row")).expect("intact");
        }
        assert_eq!(kv.disk_bytes().expect("a size"), 0);
    }

    #[test]
    fn a_table_of_a_later_version_is_ignored_until_it_has_a_row() {
        let dir = tempfile::tempdir().expect("a directory");
        let open_as_later_version = || {
            let names = Table::OF_STATE.iter().map(|table| table.name()).chain(["later"]);
            DB::open_cf(&instance_options(InstanceKind::State), dir.path(), names).expect("opens")
        };
        drop(open_as_later_version());
        drop(RocksEngine.open_state(dir.path()).expect("opens"));

        let db = open_as_later_version();
        let later = db.cf_handle("later").expect("exists");
        db.put_cf(later, "a", "1").and_then(|()| db.flush_cf(later)).expect("writes");
        drop(db);

        assert!(matches!(RocksEngine.open_state(dir.path()), Err(StoreError::Newer(_))));
    }

    #[test]
    fn small_files_with_rising_keys_are_merged() {
        let dir = tempfile::tempdir().expect("a directory");
        let count_files = || {
            let names = disk::list(dir.path()).expect("lists");
            names.iter().filter(|name| name.ends_with(".sst")).count()
        };
        let kv = RocksEngine.open_state(dir.path()).expect("opens");
        for number in 0..MERGED_FILES {
            let mut batch = Batch::default();
            batch.put(Table::Returns, format!("{number:04}").as_str(), "1");
            kv.write(batch).expect("writes");
            kv.compact(Table::Returns, &KeyRange::all()).expect("compacts");
        }
        assert!(count_files() >= MERGED_FILES);

        kv.merge_small_files().expect("merges");

        let rows = kv.scan(Table::Returns, &KeyRange::all(), Direction::Forward, 99);
        assert_eq!(rows.expect("reads").len(), MERGED_FILES);

        // Closing the database waits until the old files are deleted.
        drop(kv);
        assert_eq!(count_files(), 1);
    }

    #[test]
    fn a_missing_original_table_is_not_taken_for_an_empty_one() {
        let dir = with_first_tables(ORIGINAL_STATE_TABLES - 1);

        assert!(RocksEngine.open_read_only(dir.path(), InstanceKind::State).is_err());
    }
}
