//! The tables of this replica: the result of applying the Raft log up to [`Tables::position`].
//!
//! The rows live in one instance of the key-value engine. Installing a snapshot creates a new
//! instance in the next numbered directory and then switches to it.
//!
//! ```text
//!   <dir>/CURRENT          names the live directory, with a checksum
//!   <dir>/state-7/         the live instance
//!   <dir>/state-8/         left over from an interrupted install; removed on opening
//! ```
//!
//! **Invariants.** [`Tables::apply`] writes the changes of entries and the new log position in one
//! atomic batch, and a reader never sees a part of a call. The in-memory [`crate::index`] always
//! matches the stored rows. After a failed write, no more entries are applied. [`Tables::install`]
//! replaces `CURRENT` atomically, so a crash leaves either the old or the new tables.
//!
//! **Durability.** The instance has no write-ahead log. After a power loss it is back at its last
//! flush, and the Raft log is applied again from there. This works because the Raft log is only
//! purged up to a durable snapshot.

mod apply;
mod integrity;
pub mod reclaim;

pub use apply::entry_being_applied;

use crate::bad_row::BadRow;
use crate::clock::ClusterClock;
use crate::command::{Applied, Command, Effect, Proposal, Reply};
use crate::error::StoreError;
use crate::health::StoreHealth;
use crate::index::Index;
use crate::job_catalog::JobCatalog;
use crate::kv::{Batch, Direction, Engine, KeyRange, Kv, Table, WritePressure};
use crate::machine::{self, Transaction};
use crate::package_catalog::PackageCatalog;
use crate::table;
use crate::tables::reclaim::PendingReclaim;
use saltern_model::key::KeyState;
use saltern_system::lock::{Mutex, RwLock, RwLockReadGuard};
use saltern_wire::codec::CodecError;
use saltern_wire::feature_level::{LEVEL, NewerVersionError};
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::{LogIndex, LogicalTime, fault_point};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// The name of the file that records which numbered directory holds the live database.
pub(crate) const CURRENT: &str = "CURRENT";
/// The prefix of a database directory's name. A number follows it, which rises with each installed
/// snapshot.
pub(crate) const INSTANCE_DIR_PREFIX: &str = "state-";
/// The number in the name of a new store's first database directory.
pub(crate) const FIRST_INSTANCE: u64 = 1;

/// A committed entry of the Raft log, ready to be applied.
#[derive(Debug, Clone)]
pub struct CommittedEntry {
    /// The entry's index in the log.
    pub index: u64,
    /// The entry's full log id, in the caller's encoding.
    ///
    /// The store does not decode it. [`Tables::position`] returns that of the last applied entry.
    pub position: Vec<u8>,
    /// The content of the entry.
    pub payload: Payload,
    /// The length that the proposal has in the log, in bytes, or 0 for any other content. It may
    /// include fields that this build has skipped.
    pub proposal_bytes: usize,
}

impl CommittedEntry {
    /// Returns an entry that was never encoded, such as one of a log in memory.
    pub fn unencoded(index: u64, position: Vec<u8>, payload: Payload) -> Self {
        let proposal_bytes = match &payload {
            Payload::Proposal(proposal) => saltern_wire::encode(&**proposal).len(),
            Payload::Blank | Payload::Membership(_) => 0,
        };
        Self { index, position, payload, proposal_bytes }
    }

    fn is_tick(&self) -> bool {
        matches!(&self.payload, Payload::Proposal(proposal) if proposal.command == Command::Tick)
    }
}

/// The content of a Raft log entry.
#[derive(Debug, Clone)]
pub enum Payload {
    /// An empty entry, which changes nothing.
    Blank,
    /// A new Raft membership, in the caller's encoding. The store does not decode it, and returns
    /// it from [`Tables::membership`].
    Membership(Vec<u8>),
    /// A command that changes the replicated state.
    Proposal(Arc<Proposal>),
}

/// The result of applying one log entry.
#[derive(Debug, Clone)]
pub struct AppliedEntry {
    /// The entry's index in the log.
    pub index: u64,
    /// The entry's log index, in the type that API clients see.
    pub revision: LogIndex,
    /// The cluster's logical time after the entry was applied.
    pub time: LogicalTime,
    /// The reply to the entry's command, or the reason why the command was rejected.
    pub applied: Applied,
    /// The notifications for subscribers (such as "this job was opened"), in order.
    pub effects: Vec<Effect>,
}

/// This master's copy of the replicated state. The methods that read it are in [`crate::view`].
pub struct Tables {
    engine: Arc<dyn Engine>,
    dir: PathBuf,
    live: RwLock<LiveInstance>,
    /// A lock that keeps the applied index from advancing.
    ///
    /// Writers take it exclusively before they lock `live`. Readers share it when several reads
    /// must see the same log index.
    advance_lock: RwLock<()>,
    /// A lock that is held while the live database is copied or replaced.
    swap_lock: Mutex<()>,
    /// A lock-free copy of the applied index, time and feature level in `live`, for frequent
    /// callers that must not wait while entries are applied.
    latest: LatestApplied,
    /// A second handle to the live key-value instance, for calls that must not wait while entries
    /// are applied.
    kv: RwLock<Arc<dyn Kv>>,
    /// The index for searches of packages. It is locked before `live`, and never for applying.
    pub(crate) package_catalog: Mutex<PackageCatalog>,
    health: StoreHealth,
}

/// The index of the last applied entry, with the logical time and feature level at that entry.
///
/// The values are updated only after the entry's changes have become readable.
#[derive(Default)]
struct LatestApplied {
    applied: AtomicU64,
    time_us: AtomicU64,
    level: AtomicU32,
    /// The record of the clock. Its lock is held only to copy the pointer.
    clock: Mutex<Arc<ClusterClock>>,
}

impl LatestApplied {
    fn set(&self, index: &Index) {
        self.level.store(index.level, Ordering::Release);

        // A reader that sees the time after the confirmation of a jump must also see its record.
        *self.clock.lock() = Arc::clone(&index.clock);
        self.time_us.store(index.time.unix_micros(), Ordering::Release);
        self.applied.store(index.applied, Ordering::Release);
    }
}

/// The live key-value database and the in-memory index of its rows. Installing a snapshot replaces
/// both together.
pub(crate) struct LiveInstance {
    pub(crate) kv: Arc<dyn Kv>,
    pub(crate) index: Index,
    /// The list of jobs by which searches skip those that cannot match.
    pub(crate) job_catalog: RwLock<JobCatalog>,
    /// The number in the name of the instance's directory.
    number: u64,
    /// The purged jobs whose disk space has not been reclaimed yet.
    pub(crate) pending_reclaim: Mutex<PendingReclaim>,
    /// Whether a write has failed, so that the in-memory index may be ahead of the stored rows.
    broken: bool,
}

impl Tables {
    /// Opens or creates the tables in `dir`, and removes the leftovers of an interrupted snapshot
    /// install. Corruption that is found now or later is reported to `health`.
    ///
    /// Fails if the directory cannot be read or written, or if its content is corrupt or in a newer
    /// format.
    pub fn open(
        engine: Arc<dyn Engine>,
        dir: &Path,
        health: StoreHealth,
    ) -> Result<Arc<Self>, StoreError> {
        let live = health.inspect_result(Self::open_live(engine.as_ref(), dir))?;
        live.record_left_out_rows(&health);
        let latest = LatestApplied::default();
        latest.set(&live.index);

        let kv = RwLock::new(Arc::clone(&live.kv));
        Ok(Arc::new(Self {
            engine,
            dir: dir.to_path_buf(),
            live: RwLock::new(live),
            advance_lock: RwLock::default(),
            swap_lock: Mutex::default(),
            latest,
            kv,
            package_catalog: Mutex::default(),
            health,
        }))
    }

    /// Opens the database that the `CURRENT` file in `dir` names, and removes all other database
    /// directories.
    fn open_live(engine: &dyn Engine, dir: &Path) -> Result<LiveInstance, StoreError> {
        engine.make_dir(dir)?;
        let number = match read_current(engine, dir)? {
            Some(number) => number,
            None => create_current(engine, dir)?,
        };
        let live_name = dir_name(number);
        let names = engine.list(dir)?;

        // Every engine leaves files in a directory that it has opened. If a later instance has no
        // directory, its data has been lost.
        if number > FIRST_INSTANCE && !names.contains(&live_name) {
            return Err(missing_instance_error(dir, &live_name));
        }

        let live = LiveInstance::open(engine, dir, number)?;
        for name in names {
            if name.starts_with(INSTANCE_DIR_PREFIX) && name != live_name {
                engine.remove(&dir.join(name))?;
            }
        }

        Ok(live)
    }

    /// Applies log entries, which must follow the last applied entry in order and without a gap.
    ///
    /// Fails with `Order` on a gap, with `Broken` after an earlier failure, or if the disk
    /// fails. The replica must then stop. An entry that needs a bad row is refused, or loses the
    /// part that needs the row.
    pub fn apply(&self, items: &[CommittedEntry]) -> Result<Vec<AppliedEntry>, StoreError> {
        fault_point!("apply.before");
        let _advancing = self.advance_lock.write();
        let mut live = self.live.write();
        if live.broken || self.health.has_fatal_error() {
            return Err(StoreError::Broken);
        }

        // The flag is cleared only on success, so that a panic also leaves the tables unusable.
        live.broken = true;
        let results =
            live.apply(items, &self.health).inspect_err(|error| self.report_to_health(error))?;
        fault_point!("apply.after");
        live.broken = false;
        self.latest.set(&live.index);
        Ok(results)
    }

    /// Returns whether applying `items` now is expected to take time only in proportion to their
    /// size. That is so if no entry is a periodic `Tick` command (which runs expiry and retention)
    /// and no reader holds a lock.
    pub fn applies_promptly(&self, items: &[CommittedEntry]) -> bool {
        !items.iter().any(CommittedEntry::is_tick)
            && self.advance_lock.try_write().is_some()
            && self.live.try_write().is_some()
    }

    /// Runs `read` so that all its reads see the tables at the same log index. Returns that index
    /// and the result.
    ///
    /// The first attempt does not block writers. If an entry is applied meanwhile, `read` runs
    /// again while applying is blocked. So `read` must finish in bounded time and must not call
    /// this method.
    pub fn at_one_revision<T>(&self, read: impl Fn() -> T) -> (LogIndex, T) {
        let before = self.revision();
        let result = read();
        if self.revision() == before {
            return (before, result);
        }

        drop(result);
        let _held = self.advance_lock.read();
        (self.revision(), read())
    }

    /// Reports to the store's health that log entry `index` is intact but cannot be decoded, and
    /// returns the error for it.
    ///
    /// Such an entry was written by a newer build. This build must not apply any later entry.
    pub fn report_undecodable_entry(&self, index: u64, error: &CodecError) -> StoreError {
        let what = format!("Raft log entry {index}");
        let known = format!("the commands of feature level {LEVEL}");
        let store_error = match error {
            CodecError::Newer { found, known } => NewerVersionError::format(what, *found, *known),
            CodecError::Short
            | CodecError::Kind { .. }
            | CodecError::Body { .. }
            | CodecError::Large { .. } => NewerVersionError::new(
                what,
                format!("a command that this version cannot read ({error})"),
                known,
            ),
        };

        let store_error = StoreError::from(store_error);
        self.report_to_health(&store_error);
        store_error
    }

    /// Returns the encoded log id of the last applied entry, or `None` before the first entry.
    pub fn position(&self) -> Option<Vec<u8>> {
        self.live().index.position.clone()
    }

    /// Returns the encoded Raft membership that was applied last, if any.
    pub fn membership(&self) -> Option<Vec<u8>> {
        self.live().index.membership.clone()
    }

    /// Returns the index of the last applied entry, or 0 before the first entry.
    pub fn applied_index(&self) -> u64 {
        self.latest.applied.load(Ordering::Acquire)
    }

    /// Returns the cluster's logical time as of the last applied entry.
    pub fn time(&self) -> LogicalTime {
        LogicalTime::from_unix_micros(self.latest.time_us.load(Ordering::Acquire))
    }

    /// Returns the record of downtime and of jumps of the masters' clocks. Does not wait while
    /// entries are applied.
    pub fn clock(&self) -> Arc<ClusterClock> {
        Arc::clone(&self.latest.clock.lock())
    }

    /// Returns the cluster's feature level, which determines the features that all masters must
    /// support.
    pub fn level(&self) -> u32 {
        self.latest.level.load(Ordering::Acquire)
    }

    /// Returns a BLAKE3 hash of all rows, which is equal on replicas that have applied the same
    /// entries. This reads every table, so it is meant for tests and audits.
    ///
    /// Fails if the tables cannot be read.
    pub fn digest(&self) -> Result<[u8; 32], StoreError> {
        self.read_checked(|live| digest(live.kv.as_ref()))
    }

    /// Returns the engine's write pressure, which shows whether it keeps up with the applied
    /// entries.
    ///
    /// Does not wait while entries are applied. The result may describe a database that a snapshot
    /// is about to replace.
    pub fn pressure(&self) -> WritePressure {
        let kv = Arc::clone(&self.kv.read());
        kv.pressure()
    }

    /// Makes all entries applied so far durable.
    ///
    /// Fails if the engine cannot write to the disk.
    pub fn flush(&self) -> Result<(), StoreError> {
        let kv = self.live().kv.clone();
        self.health.inspect_result(kv.flush())
    }

    /// Writes a consistent copy of the tables into the directory `into`, without blocking reads or
    /// writes.
    ///
    /// The copy shows the tables between two calls of `apply`. Use [`read_position`] to find its
    /// log position.
    pub(crate) fn checkpoint(&self, into: &Path) -> Result<(), StoreError> {
        // Keep a snapshot install from deleting the instance while it is being copied.
        let _swap_guard = self.swap_lock.lock();
        let kv = self.live().kv.clone();
        self.health.inspect_result(kv.flush())?;
        self.health.inspect_result(kv.checkpoint(into))
    }

    /// Replaces all tables with the checkpoint in the directory `from`. Each instance of the tables
    /// has a numbered subdirectory, and the file `CURRENT` names the live one.
    ///
    /// Fails with `Corrupt` if the checkpoint is not at the log position `expected`.
    pub(crate) fn install(&self, from: &Path, expected: &Position) -> Result<(), StoreError> {
        let number = self.live().number + 1;
        let subdir = self.dir.join(dir_name(number));
        self.engine.clone_dir(from, &subdir)?;

        // Tests can switch on this deliberate bug to prove that they detect it.
        if planted::is(Planted::SnapshotWithoutRejectedKeys) {
            delete_rejected_keys(&self.engine.open_state(&subdir)?)?;
        }

        // Open the copy and check it before anything is replaced.
        let next = self.health.inspect_result(LiveInstance::open(
            self.engine.as_ref(),
            &self.dir,
            number,
        ))?;
        let actual = next.position();
        if actual != *expected {
            let reason = format!(
                "the snapshot's data is at log index {} with checksum {:02x?}, but its manifest \
                 lists index {} with checksum {:02x?}",
                actual.applied, actual.chain, expected.applied, expected.chain
            );
            let error = StoreError::corrupt("the Raft snapshot to be installed", reason);
            return self.health.inspect_result(Err(error));
        }

        // Replacing `CURRENT` commits the install. A crash before it leaves the old instance live.
        let _swap_guard = self.swap_lock.lock();
        let advancing = self.advance_lock.write();
        let mut live = self.live.write();
        fault_point!("snapshot.install.before", reason => {
            return Err(StoreError::Engine { doing: "installing a Raft snapshot", path: subdir, cause: reason });
        });
        self.engine.replace_file(&self.dir.join(CURRENT), current_text(number).as_bytes())?;
        fault_point!("snapshot.install.after");

        // Switch readers to the new instance, then close and delete the old one without blocking
        // them.
        let old = std::mem::replace(&mut *live, next);
        *self.kv.write() = Arc::clone(&live.kv);
        self.health.forget_bad_rows(|_| true);
        live.record_left_out_rows(&self.health);
        self.latest.set(&live.index);
        drop((live, advancing));
        let subdir = self.dir.join(dir_name(old.number));
        drop(old);
        self.engine.remove(&subdir)
    }

    /// Reports `error` to the store's health if it indicates a disk failure, corruption or a newer
    /// format.
    fn report_to_health(&self, error: &StoreError) {
        if error.is_local_io_failure() {
            self.health.record_write_failure(error);
        }
        self.health.record_bad_data(error);
    }

    /// Runs `read` on the live database, and reports any corruption that it finds to the store's
    /// health.
    ///
    /// Once corruption has been reported, every call fails with `Broken`, so that bad data is never
    /// served.
    pub(crate) fn read_checked<T>(
        &self,
        read: impl FnOnce(&LiveInstance) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        if self.health.corruption().is_some() {
            return Err(StoreError::Broken);
        }
        self.health.inspect_result(read(&self.live()))
    }

    /// Returns the record of this replica's corruption and disk failures.
    pub(crate) fn health(&self) -> &StoreHealth {
        &self.health
    }

    /// Locks the live database and its in-memory index for reading.
    pub(crate) fn live(&self) -> RwLockReadGuard<'_, LiveInstance> {
        self.live.read()
    }

    /// Locks the live database for reading, or returns `None` if another thread is changing it.
    pub(crate) fn try_live(&self) -> Option<RwLockReadGuard<'_, LiveInstance>> {
        self.live.try_read()
    }
}

/// The log position up to which a copy of the tables has applied entries, with the Raft membership
/// at that point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) applied: u64,
    pub(crate) position: Option<Vec<u8>>,
    pub(crate) membership: Option<Vec<u8>>,
    /// The running hash over the changes of all applied entries. `None` below the feature level
    /// that introduces the hash.
    pub(crate) chain: Option<[u8; 32]>,
}

impl Position {
    fn of(index: &Index) -> Self {
        let Index { applied, position, membership, chain, .. } = index;
        Self {
            applied: *applied,
            position: position.clone(),
            membership: membership.clone(),
            chain: chain.hash,
        }
    }
}

/// Deletes the rejected minion keys from a snapshot that is about to be installed.
///
/// This is a deliberate bug, which tests switch on to prove that they detect it.
fn delete_rejected_keys(kv: &Arc<dyn Kv>) -> Result<(), StoreError> {
    let mut batch = Batch::default();
    for record in
        table::key::all(kv)?.into_iter().filter(|record| record.state == KeyState::Rejected)
    {
        batch.delete(Table::Keys, table::key(&[record.minion.as_str().as_bytes()]));
    }

    kv.write(batch)?;
    kv.flush()
}

impl LiveInstance {
    fn open(engine: &dyn Engine, dir: &Path, number: u64) -> Result<Self, StoreError> {
        let kv = engine.open_state(&dir.join(dir_name(number)))?;
        let index = Index::load(&kv)?;
        let job_catalog = RwLock::new(JobCatalog::new(index.newest_job));
        Ok(Self {
            kv,
            index,
            job_catalog,
            number,
            pending_reclaim: Mutex::default(),
            broken: false,
        })
    }

    fn position(&self) -> Position {
        Position::of(&self.index)
    }
}

pub(crate) fn dir_name(number: u64) -> String {
    format!("{INSTANCE_DIR_PREFIX}{number}")
}

/// Returns the corruption error for the live database directory `subdir` being missing from `dir`.
pub(crate) fn missing_instance_error(dir: &Path, subdir: &str) -> StoreError {
    StoreError::corrupt(
        format!("the cluster state in {}", dir.display()),
        format!("its directory {subdir} is missing"),
    )
}

/// Returns the corruption error for a `dir` that has the database directory `subdir`, but no
/// `CURRENT` file to say which directory is live.
pub(crate) fn missing_current_error(dir: &Path, subdir: &str) -> StoreError {
    let path = dir.join(CURRENT);
    StoreError::corrupt(
        format!("the file {}", path.display()),
        format!("it is missing, although the database directory {subdir} exists"),
    )
}

/// Returns the content of the `CURRENT` file that marks database directory `number` as live: the
/// directory's name and a checksum, which reveals a corrupted digit.
pub(crate) fn current_text(number: u64) -> String {
    let name = dir_name(number);
    format!("{name} {:08x}\n", crc32c::crc32c(name.as_bytes()))
}

/// Returns the number of the live database directory from the `CURRENT` file in `dir`, or `None` if
/// there is no such file. Fails with `Corrupt` if the file's content is invalid.
pub(crate) fn read_current(engine: &dyn Engine, dir: &Path) -> Result<Option<u64>, StoreError> {
    let path = dir.join(CURRENT);
    if engine.file_len(&path)?.is_none() {
        return Ok(None);
    }

    let text = String::from_utf8_lossy(&engine.read_file(&path, 0, 64)?).into_owned();
    let name = text.split_once(' ').map_or("", |(name, _)| name);
    let number = name.strip_prefix(INSTANCE_DIR_PREFIX).and_then(|digits| digits.parse().ok());
    match number {
        // Comparing the whole text also verifies the checksum.
        Some(number) if current_text(number) == text => Ok(Some(number)),
        Some(_) | None => Err(StoreError::corrupt(
            format!("the file {}", path.display()),
            format!("it has the invalid content {text:?}"),
        )),
    }
}

/// Creates a new store's `CURRENT` file, which names the live database directory, and returns that
/// directory's number.
///
/// Fails with `Corrupt` if a database directory already exists, because `CURRENT` is always created
/// before the first directory.
fn create_current(engine: &dyn Engine, dir: &Path) -> Result<u64, StoreError> {
    if let Some(name) =
        engine.list(dir)?.into_iter().find(|name| name.starts_with(INSTANCE_DIR_PREFIX))
    {
        return Err(missing_current_error(dir, &name));
    }
    engine.replace_file(&dir.join(CURRENT), current_text(FIRST_INSTANCE).as_bytes())?;
    Ok(FIRST_INSTANCE)
}

/// Reads the log position up to which the tables in `kv` have applied entries.
pub(crate) fn read_position(kv: &Arc<dyn Kv>) -> Result<Position, StoreError> {
    Ok(Position::of(&Index::load(kv)?))
}

/// Reads and decodes every row in the files of `kv`, which must be opened read-only, and returns
/// the number of rows. Calls `on_bad_row` for each row that does not decode.
///
/// Fails at the first row that is corrupt, or that a newer build wrote.
pub(crate) fn verify(kv: &dyn Kv, mut on_bad_row: impl FnMut(BadRow)) -> Result<u64, StoreError> {
    let mut rows = 0;
    for table in Table::OF_STATE {
        let mut first_error = None;
        kv.verify(table, &mut |key, row| match table::check(table, key, row) {
            Ok(()) => {
                rows += 1;
                ControlFlow::Continue(())
            }
            Err(StoreError::BadRow(bad)) => {
                rows += 1;
                on_bad_row(*bad);
                ControlFlow::Continue(())
            }
            Err(error) => {
                first_error = Some(error);
                ControlFlow::Break(())
            }
        })?;
        if let Some(error) = first_error {
            return Err(error);
        }
    }

    Ok(rows)
}

/// Returns a BLAKE3 hash of every row in `kv`.
pub(crate) fn digest(kv: &dyn Kv) -> Result<[u8; 32], StoreError> {
    let mut hasher = blake3::Hasher::new();
    for table in Table::OF_STATE {
        hasher.update(table.name().as_bytes());
        kv.visit(table, &KeyRange::all(), Direction::Forward, &mut |key, value| {
            for field in [key, value] {
                hasher.update(&(field.len() as u64).to_be_bytes());
                hasher.update(field);
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(*hasher.finalize().as_bytes())
}

/// Applies one log entry within `tx`. Fails with `Order` unless it directly follows the last
/// applied entry.
fn apply_entry(
    tx: &mut Transaction<'_>,
    item: &CommittedEntry,
) -> Result<AppliedEntry, StoreError> {
    let last = tx.index.applied;
    if tx.index.position.is_some() && item.index != last + 1 {
        return Err(StoreError::Order { last, found: item.index });
    }

    let (applied, effects) = match &item.payload {
        Payload::Blank => (Ok(Reply::Done), Vec::new()),
        Payload::Membership(membership) => {
            tx.index.membership = Some(membership.clone());
            (Ok(Reply::Done), Vec::new())
        }
        Payload::Proposal(proposal) => {
            let applied = machine::apply(tx, item.index, proposal, item.proposal_bytes)?;
            // Subscribers keep the effects for a long time, so give them a vector without spare
            // capacity. The next entry reuses the buffer.
            (applied, tx.effects.split_off(0))
        }
    };

    tx.overlay.check_writes()?;

    // Fold the entry's changes into the hash that replicas compare, and advance the position.
    tx.index.chain.advance(item.index, &mut tx.overlay.trace, item.is_tick());
    tx.index.applied = item.index;
    tx.index.position = Some(item.position.clone());

    Ok(AppliedEntry {
        index: item.index,
        revision: LogIndex(item.index),
        time: tx.index.time,
        applied,
        effects,
    })
}
