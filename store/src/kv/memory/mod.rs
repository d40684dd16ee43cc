//! An in-memory storage engine, for the simulation and for the tests of dependent crates.
//!
//! A [`MemoryEngine`] models one machine's disk. Its clones share that disk, and the disk outlives
//! the instances opened on it. The engine tracks visible and durable data separately, so that
//! [`MemoryEngine::crash`] loses exactly what a power cut may lose:
//!
//! - writes to a log instance since its last sync,
//! - writes to a state instance since its last flush,
//! - bytes appended to or overwritten in a file since its last sync.
//!
//! Renames, removals and file replacements are durable immediately, as they are on a real disk with
//! the fsyncs that [`super::disk`] performs. [`MemoryEngine::crash_torn`] keeps a prefix of the
//! unsynced data, like a real engine that had already written some of it in the background.
//!
//! Tests can also inject disk faults. [`MemoryEngine::rot`] flips a bit in a log,
//! [`MemoryEngine::fail_writes`] makes writes fail, and [`MemoryEngine::hang`] blocks syncs.
//!
//! The engine is deterministic. It has no threads, and the same calls produce the same bytes.

mod faults;

pub use self::faults::HangGuard;
use self::faults::HangSwitch;
use super::{
    Batch, Direction, Engine, FixedFile, InstanceKind, KeyRange, Kv, Op, RowVisitor, Table,
};
use crate::error::StoreError;
use saltern_system::lock::Mutex;
use saltern_wire::cast;
use saltern_wire::testing::planted::{self, Planted};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The number of rows that a scan copies at a time. Scans work on copies so that the disk is not
/// locked while their callback runs.
const VISIT_ROWS: usize = 64;
/// The name of the single file that makes up a checkpoint.
const CHECKPOINT_FILE: &str = "tables";

/// A storage engine that simulates one machine's disk in memory. Clones share the same disk.
#[derive(Clone, Default)]
pub struct MemoryEngine {
    disk: Arc<Mutex<Disk>>,
    hang_switch: Arc<HangSwitch>,
}

type Rows = BTreeMap<(Table, Vec<u8>), Vec<u8>>;

/// The contents of a simulated disk, and its injected faults.
#[derive(Default)]
struct Disk {
    /// The number of crashes so far. Handles that were opened before the latest crash fail.
    boot: u64,
    instances: BTreeMap<PathBuf, Instance>,
    files: BTreeMap<PathBuf, File>,
    dirs: BTreeSet<PathBuf>,
    /// The undo list for renames whose directory was not synced. Each item is a path and the file
    /// that was there before, if any. A simulated crash restores these files.
    unsynced_names: Vec<(PathBuf, Option<File>)>,
    /// The injected error with which writes fail, if any.
    write_error: Option<io::ErrorKind>,
}

/// A simulated database, with the rows that readers see and the rows that survive a crash.
#[derive(Default)]
struct Instance {
    visible: Rows,
    durable: Rows,
    /// The row keys whose values may differ between `visible` and `durable`.
    dirty: BTreeSet<(Table, Vec<u8>)>,
    /// The write batches that are not yet durable, oldest first.
    unsynced: Vec<Batch>,
    /// The key of the log entry that has an injected bit flip, if any.
    corrupt_key: Option<Vec<u8>>,
    open: bool,
}

/// A simulated plain file.
#[derive(Clone, Default)]
struct File {
    bytes: Vec<u8>,
    /// The content that survives a crash, or `None` if the file has never been synced.
    durable: Option<Vec<u8>>,
}

/// A handle to an open key-value database on a simulated disk.
struct MemoryKv {
    disk: Arc<Mutex<Disk>>,
    hang_switch: Arc<HangSwitch>,
    path: PathBuf,
    boot: u64,
    kind: InstanceKind,
}

impl MemoryEngine {
    /// Creates an engine with an empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Opens the simulated database in `dir`, creating it if necessary.
    ///
    /// Fails if it is already open, or if its log or checkpoint is corrupt.
    fn open(&self, dir: &Path, kind: InstanceKind) -> Result<Arc<dyn Kv>, StoreError> {
        let mut disk = self.disk.lock();
        let boot = disk.boot;

        // A new instance starts from the checkpoint in its directory, or else is empty.
        if !disk.instances.contains_key(dir) {
            let visible = match disk.files.get(&dir.join(CHECKPOINT_FILE)) {
                Some(dump) => decode_checkpoint(dir, &dump.bytes)?,
                None => Rows::new(),
            };
            disk.instances.insert(
                dir.into(),
                Instance { durable: visible.clone(), visible, ..Instance::default() },
            );
        }

        let Some(instance) = disk.instances.get_mut(dir) else {
            return Err(not_found_error("opening", dir));
        };
        if instance.open {
            return Err(StoreError::Locked { path: dir.into() });
        }

        // A flipped bit in the log is reported as corruption.
        if let Some(corrupt_key) = instance.corrupt_key.clone() {
            if !planted::is(Planted::DefaultWalRecovery) {
                return Err(StoreError::corrupt(
                    format!("the log in {}", dir.display()),
                    "a row has a wrong checksum",
                ));
            }

            // A bug that tests can switch on imitates RocksDB's default recovery, which silently
            // drops the damaged entry and all later ones.
            instance.corrupt_key = None;
            instance.apply(Op::DeleteRange(Table::Log, corrupt_key, vec![u8::MAX]));
            instance.persist();
        }

        instance.open = true;
        Ok(Arc::new(MemoryKv {
            disk: self.disk.clone(),
            hang_switch: self.hang_switch.clone(),
            path: dir.into(),
            boot,
            kind,
        }))
    }
}

fn not_found_error(doing: &'static str, path: &Path) -> StoreError {
    StoreError::file(doing, path, &io::Error::from(io::ErrorKind::NotFound))
}

fn crashed_error(doing: &'static str, path: &Path) -> StoreError {
    let cause = "the simulated machine has crashed since this database was opened".into();
    StoreError::Engine { doing, path: path.into(), cause }
}

/// Returns the error that the operating system would report for a full or faulty disk.
fn write_failed_error(doing: &'static str, path: &Path, kind: io::ErrorKind) -> StoreError {
    let cause = if kind == io::ErrorKind::StorageFull {
        "No space left on device"
    } else {
        "Input/output error"
    };
    StoreError::file(doing, path, &io::Error::new(kind, cause))
}

/// Encodes rows as a checkpoint file. Each row is its table name, key and value, and each of these
/// fields is prefixed with its length.
fn encode_checkpoint(rows: &Rows) -> Vec<u8> {
    let mut out = Vec::new();
    for ((table, key), value) in rows {
        for field in [table.name().as_bytes(), key, value] {
            out.extend_from_slice(&(field.len() as u64).to_be_bytes());
            out.extend_from_slice(field);
        }
    }
    out
}

/// Decodes a checkpoint file. Fails with [`StoreError::Corrupt`] if the file is truncated or names
/// an unknown table.
fn decode_checkpoint(dir: &Path, mut bytes: &[u8]) -> Result<Rows, StoreError> {
    let truncated = || {
        StoreError::corrupt(
            format!("the checkpoint in {}", dir.display()),
            "it ends in the middle of a row",
        )
    };

    // Reads one length-prefixed field, or returns `None` at the end of the file.
    let mut next_field = || -> Result<Option<Vec<u8>>, StoreError> {
        let Some((len, rest)) = bytes.split_first_chunk::<8>() else {
            return if bytes.is_empty() { Ok(None) } else { Err(truncated()) };
        };
        let len = usize::try_from(u64::from_be_bytes(*len)).map_err(|_| truncated())?;
        let (value, rest) = rest.split_at_checked(len).ok_or_else(truncated)?;
        bytes = rest;
        Ok(Some(value.to_vec()))
    };

    let mut rows = Rows::new();

    // Each row is three fields: the table's name, the key and the value.
    while let Some(name) = next_field()? {
        let key = next_field()?.ok_or_else(truncated)?;
        let value = next_field()?.ok_or_else(truncated)?;
        let table = Table::OF_STATE
            .iter()
            .find(|table| table.name().as_bytes() == name)
            .ok_or_else(truncated)?;
        rows.insert((*table, key), value);
    }

    Ok(rows)
}

impl Instance {
    /// Applies `op` to the visible rows, without making it durable.
    fn apply(&mut self, op: Op) {
        match op {
            Op::Put(table, key, value) => {
                self.dirty.insert((table, key.to_vec()));
                self.visible.insert((table, key.into()), value);
            }
            Op::Delete(table, key) => {
                self.visible.remove(&(table, key.to_vec()));
                self.dirty.insert((table, key.into()));
            }
            Op::DeleteRange(table, start, end) => {
                if start >= end {
                    return;
                }

                let deleted_keys: Vec<_> = self
                    .visible
                    .range((table, start)..(table, end))
                    .map(|(key, _)| key.clone())
                    .collect();
                for key in deleted_keys {
                    self.visible.remove(&key);
                    self.dirty.insert(key);
                }
            }
        }
    }

    /// Returns the total size of the durable keys and values, in bytes.
    fn bytes(&self) -> u64 {
        self.durable.iter().map(|((_, key), value)| (key.len() + value.len()) as u64).sum()
    }

    /// Makes all visible rows durable.
    fn persist(&mut self) {
        self.unsynced.clear();
        for key in std::mem::take(&mut self.dirty) {
            match self.visible.get(&key) {
                Some(value) => self.durable.insert(key, value.clone()),
                None => self.durable.remove(&key),
            };
        }
    }

    /// Returns the next page of a scan: up to [`VISIT_ROWS`] rows of `range`, in the order
    /// `direction`. `after` is the last key of the previous page, if there was one.
    fn page(
        &self,
        table: Table,
        range: &KeyRange,
        direction: Direction,
        after: Option<&[u8]>,
    ) -> Vec<super::Row> {
        let mut low = Bound::Included((table, range.start.clone()));
        let mut high = match &range.end {
            Some(end) => Bound::Excluded((table, end.clone())),
            None => Bound::Unbounded,
        };

        // Narrow the range to the keys that the scan has not reached yet.
        match (direction, after) {
            (Direction::Forward, Some(key)) => low = Bound::Excluded((table, key.to_vec())),
            (Direction::Backward, Some(key)) => high = Bound::Excluded((table, key.to_vec())),
            (Direction::Forward | Direction::Backward, None) => {}
        }

        // `BTreeMap::range` panics on a reversed range.
        if let (Bound::Included(start) | Bound::Excluded(start), Bound::Excluded(end)) =
            (&low, &high)
            && start >= end
        {
            return Vec::new();
        }

        let rows = self.visible.range((low, high));
        let copy = |((_, key), value): (&(Table, Vec<u8>), &Vec<u8>)| (key.clone(), value.clone());
        match direction {
            Direction::Forward => rows
                .take_while(|((row_table, _), _)| *row_table == table)
                .take(VISIT_ROWS)
                .map(copy)
                .collect(),
            // Without an upper bound, the range also includes the rows of later tables.
            Direction::Backward => rows
                .rev()
                .skip_while(|((row_table, _), _)| *row_table != table)
                .take_while(|((row_table, _), _)| *row_table == table)
                .take(VISIT_ROWS)
                .map(copy)
                .collect(),
        }
    }
}

impl MemoryKv {
    /// Runs `work`, which writes to the simulated database. `doing` names the operation in errors.
    ///
    /// Fails if a write error has been injected, if the disk has crashed since the database was
    /// opened, or if the database was removed.
    fn write_instance<T>(
        &self,
        doing: &'static str,
        work: impl FnOnce(&mut Instance) -> T,
    ) -> Result<T, StoreError> {
        let write_error = self.disk.lock().write_error;
        match write_error {
            Some(kind) => Err(write_failed_error(doing, &self.path, kind)),
            None => self.with_instance(doing, work),
        }
    }

    /// Runs `work` on the simulated database. `doing` names the operation in errors.
    ///
    /// Fails if the disk has crashed since the database was opened, or if the database was removed.
    fn with_instance<T>(
        &self,
        doing: &'static str,
        work: impl FnOnce(&mut Instance) -> T,
    ) -> Result<T, StoreError> {
        let mut disk = self.disk.lock();
        if disk.boot != self.boot {
            return Err(crashed_error(doing, &self.path));
        }
        disk.instances
            .get_mut(&self.path)
            .map(work)
            .ok_or_else(|| not_found_error(doing, &self.path))
    }
}

/// A [`FixedFile`] on a simulated disk: an open file that is overwritten in place.
struct MemoryFile {
    disk: Arc<Mutex<Disk>>,
    path: PathBuf,
    boot: u64,
}

impl MemoryFile {
    /// Runs `work` on the simulated file. `doing` names the operation in errors.
    ///
    /// Fails if the disk has crashed since the file was opened, or if the file was removed.
    fn with_file<T>(
        &self,
        doing: &'static str,
        work: impl FnOnce(&mut File) -> T,
    ) -> Result<T, StoreError> {
        let mut disk = self.disk.lock();
        if disk.boot != self.boot {
            return Err(crashed_error(doing, &self.path));
        }
        disk.files.get_mut(&self.path).map(work).ok_or_else(|| not_found_error(doing, &self.path))
    }
}

impl FixedFile for MemoryFile {
    fn read(&self) -> Result<Vec<u8>, StoreError> {
        self.with_file("reading a file", |file| file.bytes.clone())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let start = cast::saturating::<usize>(offset);
        let fits = self.with_file("overwriting a file", |file| {
            let target = file.bytes.get_mut(start..start.saturating_add(bytes.len()))?;
            target.copy_from_slice(bytes);
            Some(())
        })?;
        fits.ok_or_else(|| {
            StoreError::file("overwriting a file", &self.path, &io::Error::other("beyond its end"))
        })
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.with_file("syncing", |file| file.durable = Some(file.bytes.clone()))
    }
}

impl Drop for MemoryKv {
    fn drop(&mut self) {
        let mut disk = self.disk.lock();
        if disk.boot == self.boot
            && let Some(instance) = disk.instances.get_mut(&self.path)
        {
            instance.open = false;
        }
    }
}

/// A copy of a simulated database's rows, taken when the database was opened read-only.
struct ReadOnlyKv {
    instance: Instance,
    path: PathBuf,
}

impl ReadOnlyKv {
    fn reject_write<T>(&self, doing: &'static str) -> Result<T, StoreError> {
        Err(StoreError::file(doing, &self.path, &io::Error::other("it is open for reading only")))
    }
}

impl Kv for ReadOnlyKv {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.instance.visible.get(&(table, key.to_vec())).cloned())
    }

    fn visit(
        &self,
        table: Table,
        range: &KeyRange,
        direction: Direction,
        visit: RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        visit_pages(|after| Ok(self.instance.page(table, range, direction, after)), visit)
    }

    fn write(&self, _batch: Batch) -> Result<(), StoreError> {
        self.reject_write("writing")
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.reject_write("syncing")
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.reject_write("flushing")
    }

    fn compact(&self, _table: Table, _span: &KeyRange) -> Result<(), StoreError> {
        self.reject_write("compacting")
    }

    fn disk_bytes(&self) -> Result<u64, StoreError> {
        Ok(self.instance.bytes())
    }

    fn checkpoint(&self, _into: &Path) -> Result<(), StoreError> {
        self.reject_write("creating a checkpoint")
    }
}

/// Calls `visit` with each row of a paged scan. `page` receives the last key of the previous page
/// (`None` at first) and returns the next rows.
fn visit_pages(
    mut page: impl FnMut(Option<&[u8]>) -> Result<Vec<super::Row>, StoreError>,
    visit: RowVisitor<'_>,
) -> Result<(), StoreError> {
    let mut after: Option<Vec<u8>> = None;
    loop {
        let rows = page(after.as_deref())?;
        for (key, value) in &rows {
            if visit(key, value).is_break() {
                return Ok(());
            }
        }

        if rows.len() < VISIT_ROWS {
            return Ok(());
        }
        after = rows.into_iter().next_back().map(|(key, _)| key);
    }
}

impl Kv for MemoryKv {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.with_instance("reading", |instance| {
            instance.visible.get(&(table, key.to_vec())).cloned()
        })
    }

    fn visit(
        &self,
        table: Table,
        range: &KeyRange,
        direction: Direction,
        visit: RowVisitor<'_>,
    ) -> Result<(), StoreError> {
        let page = |after: Option<&[u8]>| {
            self.with_instance("reading", |instance| instance.page(table, range, direction, after))
        };
        visit_pages(page, visit)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.write_instance("writing", |instance| {
            instance.unsynced.push(batch.clone());
            batch.ops.into_iter().for_each(|op| instance.apply(op));
        })
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.hang_switch.wait();
        self.write_instance("syncing", |instance| {
            if self.kind == InstanceKind::Log {
                instance.persist();
            }
        })
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.write_instance("flushing", Instance::persist)
    }

    fn compact(&self, _table: Table, _span: &KeyRange) -> Result<(), StoreError> {
        // Deleted rows take no space in memory, so there is nothing to compact.
        self.with_instance("compacting", |_| ())
    }

    fn disk_bytes(&self) -> Result<u64, StoreError> {
        self.with_instance("reading the database's size", |instance| instance.bytes())
    }

    fn checkpoint(&self, into: &Path) -> Result<(), StoreError> {
        let bytes = self.with_instance("creating a checkpoint", |instance| {
            instance.persist();
            encode_checkpoint(&instance.visible)
        })?;
        self.disk
            .lock()
            .files
            .insert(into.join(CHECKPOINT_FILE), File { durable: Some(bytes.clone()), bytes });
        Ok(())
    }
}

impl Engine for MemoryEngine {
    fn open_log(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError> {
        self.open(dir, InstanceKind::Log)
    }

    fn open_state(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError> {
        self.open(dir, InstanceKind::State)
    }

    fn open_statistics(&self, dir: &Path) -> Result<Arc<dyn Kv>, StoreError> {
        self.open(dir, InstanceKind::Statistics)
    }

    fn has_instance(&self, dir: &Path) -> Result<bool, StoreError> {
        Ok(self.disk.lock().instances.contains_key(dir))
    }

    fn lock_instance(&self, dir: &Path) -> Result<Box<dyn Send>, StoreError> {
        match self.disk.lock().instances.get(dir) {
            Some(instance) if instance.open => Err(StoreError::Locked { path: dir.into() }),
            Some(_) | None => Ok(Box::new(())),
        }
    }

    fn open_read_only(&self, dir: &Path, _kind: InstanceKind) -> Result<Arc<dyn Kv>, StoreError> {
        let disk = self.disk.lock();
        let visible = match (disk.instances.get(dir), disk.files.get(&dir.join(CHECKPOINT_FILE))) {
            (Some(instance), _) => instance.visible.clone(),
            (None, Some(dump)) => decode_checkpoint(dir, &dump.bytes)?,
            (None, None) => return Err(not_found_error("opening", dir)),
        };
        Ok(Arc::new(ReadOnlyKv {
            instance: Instance { visible, ..Instance::default() },
            path: dir.into(),
        }))
    }

    fn make_dir(&self, dir: &Path) -> Result<(), StoreError> {
        self.disk.lock().dirs.insert(dir.into());
        Ok(())
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, StoreError> {
        let disk = self.disk.lock();
        let paths = disk.files.keys().chain(disk.instances.keys()).chain(&disk.dirs);
        let below = paths.filter_map(|path| path.strip_prefix(dir).ok()?.components().next());
        let names: BTreeSet<String> =
            below.map(|name| name.as_os_str().to_string_lossy().into_owned()).collect();
        Ok(names.into_iter().collect())
    }

    fn file_len(&self, path: &Path) -> Result<Option<u64>, StoreError> {
        Ok(self.disk.lock().files.get(path).map(|file| file.bytes.len() as u64))
    }

    fn read_file(&self, path: &Path, offset: u64, len: usize) -> Result<Vec<u8>, StoreError> {
        let disk = self.disk.lock();
        let file = disk.files.get(path).ok_or_else(|| not_found_error("reading a file", path))?;
        let start = cast::saturating::<usize>(offset).min(file.bytes.len());
        let end = start.saturating_add(len).min(file.bytes.len());
        Ok(file.bytes[start..end].to_vec())
    }

    fn append_file(&self, path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
        self.disk.lock().files.entry(path.into()).or_default().bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn sync_file(&self, path: &Path) -> Result<(), StoreError> {
        let mut disk = self.disk.lock();
        let file = disk.files.get_mut(path).ok_or_else(|| not_found_error("syncing", path))?;
        file.durable = Some(file.bytes.clone());
        Ok(())
    }

    fn replace_file(&self, path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
        let file = File { bytes: bytes.to_vec(), durable: Some(bytes.to_vec()) };
        let mut disk = self.disk.lock();
        if let Some(kind) = disk.write_error {
            return Err(write_failed_error("writing a file", path, kind));
        }

        let before = disk.files.insert(path.into(), file);
        if planted::is(Planted::RenameWithoutDirsync) {
            disk.unsynced_names.push((path.into(), before));
        }
        Ok(())
    }

    fn open_fixed(&self, path: &Path) -> Result<Option<Box<dyn FixedFile>>, StoreError> {
        let disk = self.disk.lock();
        let open = || MemoryFile { disk: self.disk.clone(), path: path.into(), boot: disk.boot };
        Ok(disk.files.contains_key(path).then(|| Box::new(open()) as Box<dyn FixedFile>))
    }

    fn clone_dir(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        self.remove(to)?;
        let mut disk = self.disk.lock();
        let below = |path: &Path| path.strip_prefix(from).map(|rest| to.join(rest)).ok();
        let copies: Vec<_> = disk
            .files
            .iter()
            .filter_map(|(path, file)| Some((below(path)?, file.bytes.clone())))
            .collect();
        for (path, bytes) in copies {
            disk.files.insert(path, File { durable: Some(bytes.clone()), bytes });
        }
        Ok(())
    }

    fn clone_file(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        let mut disk = self.disk.lock();
        let bytes = disk
            .files
            .get(from)
            .map(|file| file.bytes.clone())
            .ok_or_else(|| not_found_error("copying", from))?;
        disk.files.insert(to.into(), File { durable: None, bytes });
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        let mut disk = self.disk.lock();
        let moved: Vec<PathBuf> =
            disk.files.keys().filter(|path| path.starts_with(from)).cloned().collect();
        for path in moved {
            if let (Ok(rest), Some(file)) = (path.strip_prefix(from), disk.files.remove(&path)) {
                let renamed =
                    if rest.as_os_str().is_empty() { to.to_path_buf() } else { to.join(rest) };
                if planted::is(Planted::RenameWithoutDirsync) {
                    disk.unsynced_names.push((path.clone(), Some(file.clone())));
                    let before = disk.files.get(&renamed).cloned();
                    disk.unsynced_names.push((renamed.clone(), before));
                }
                disk.files.insert(renamed, file);
            }
        }

        if disk.dirs.remove(from) {
            disk.dirs.insert(to.into());
        }

        Ok(())
    }

    fn remove(&self, path: &Path) -> Result<(), StoreError> {
        let mut disk = self.disk.lock();
        disk.files.retain(|existing, _| !existing.starts_with(path));
        disk.instances.retain(|existing, _| !existing.starts_with(path));
        disk.dirs.retain(|existing| !existing.starts_with(path));
        Ok(())
    }
}
