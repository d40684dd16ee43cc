//! A disk for the many minions of one process. It stores all their small files in one append-only
//! log, and one sync serves all writers that are waiting (group commit).
//!
//! ```text
//!   record = magic "SP" · length u32 · first 8 bytes of BLAKE3(body) · body
//!   body   = kind u8 (1 put, 2 append, 3 remove) · length of the path u16 · path · bytes
//! ```
//!
//! **Invariants.** A change is reported as done only after the log that holds it has been synced. A
//! change made during a sync joins the next one, so N concurrent writers pay for two syncs and not
//! for N. A record that a crash tore at the end of the log was never acknowledged, and is
//! truncated. Damage anywhere else is an error and is not repaired, because everything in a swarm's
//! directory can be created again. After a failed write the log's content is unknown, so the next
//! sync rewrites the entire log.
//!
//! The pool is not meant for large files, because it also keeps every file in memory.

use parking_lot::{Condvar, Mutex, MutexGuard};
use rustix::fs::{FlockOperation, flock};
use saltern_system::atomic_file::{AtomicFile, PRIVATE_MODE};
use saltern_wire::io::Disk;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{Error, ErrorKind, Read, Result, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// The ratio of log size to live data above which the log is compacted, provided that it is also
/// longer than [`COMPACTION_BYTES_MIN`].
const COMPACTION_RATIO: u64 = 4;

/// The log size, in bytes, up to which compaction is not worthwhile.
const COMPACTION_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// The size, in bytes, from which a file shares its memory with the previously written file if both
/// are equal. This pays off because all minions store the same master list.
const SHARED_BYTES_MIN: usize = 512;

const MAGIC: [u8; 2] = *b"SP";
const HEADER_BYTES: usize = 2 + 4 + 8;
const PUT: u8 = 1;
const APPEND: u8 = 2;
const REMOVE: u8 = 3;

/// The contents of one file in the pool.
#[derive(Debug, Clone)]
enum Contents {
    /// Contents that were written in one piece. Several files may share them.
    Shared(Arc<[u8]>),
    /// Contents that have been appended to.
    Owned(Vec<u8>),
}

impl Contents {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Shared(bytes) => bytes,
            Self::Owned(bytes) => bytes,
        }
    }
}

/// The result of one sync, shared by all writers that wait for it. It is unset until the sync ends.
type SyncResult = Arc<OnceLock<std::result::Result<(), String>>>;

/// The files in memory and the progress of writing them to the log.
struct PoolState {
    files: BTreeMap<PathBuf, Contents>,
    /// The total size of all current paths and contents, in bytes.
    live_bytes: u64,
    /// The most recently written large contents, which the next file reuses if it is equal.
    last_shared: Option<Arc<[u8]>>,
    /// The open log. `None` while a sync uses it, and after a failed write.
    log: Option<File>,
    log_bytes: u64,
    /// The encoded records that are applied in memory but not yet part of a sync.
    unsynced_records: Vec<u8>,
    /// The result of the next sync, which will write those records.
    next_sync: SyncResult,
    syncing: bool,
    /// Whether the last write failed, so that the log's content is unknown.
    last_write_failed: bool,
    syncs: u64,
}

/// A [`Disk`] that stores the files of many minions in one log. Paths are only keys within the log.
pub struct Pool {
    path: PathBuf,
    state: Mutex<PoolState>,
    synced: Condvar,
}

/// The bytes that one sync writes.
enum LogWrite {
    /// New records to append to the log.
    Append(Vec<u8>),
    /// A complete log that replaces the old one.
    Rewrite(Vec<u8>),
}

impl Pool {
    /// Opens the pool, which stores the files of many simulated minions in one log at `path`, and
    /// loads them into memory. Creates the log if it is missing.
    ///
    /// Fails if another process has the log open, if the log is damaged anywhere but at its end, or
    /// on an I/O error.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self> {
        let path = path.into();
        let with_path = |error: Error| {
            Error::new(error.kind(), format!("cannot open {}: {error}", path.display()))
        };
        let mut log = open_for_append(&path).map_err(with_path)?;
        flock(&log, FlockOperation::NonBlockingLockExclusive).map_err(|_| {
            Error::other(format!(
                "{} is locked by another saltern-swarm; stop it, or pass a different --data-dir",
                path.display()
            ))
        })?;

        let mut bytes = Vec::new();
        log.read_to_end(&mut bytes).map_err(with_path)?;

        let mut state = PoolState {
            files: BTreeMap::new(),
            live_bytes: 0,
            last_shared: None,
            log: None,
            log_bytes: 0,
            unsynced_records: Vec::new(),
            next_sync: SyncResult::default(),
            syncing: false,
            last_write_failed: false,
            syncs: 0,
        };

        let valid_len = state.replay(&bytes);

        // An invalid tail is a torn write and is truncated, unless a valid record follows it.
        if valid_len < bytes.len() {
            if has_record(&bytes[valid_len + 1..]) {
                let text = format!(
                    "{} is corrupt at byte {valid_len}; move the data directory aside and restart \
                     the swarm, whose minions then enrol with new keys",
                    path.display()
                );
                return Err(Error::new(ErrorKind::InvalidData, text));
            }
            log.set_len(valid_len as u64).and_then(|()| log.sync_all()).map_err(with_path)?;
        }

        state.log = Some(log);
        state.log_bytes = valid_len as u64;
        sync_dir_of(&path)?;
        Ok(Self { path, state: Mutex::new(state), synced: Condvar::new() })
    }

    /// Returns the number of syncs so far, which shows how well group commit works.
    pub fn syncs(&self) -> u64 {
        self.state.lock().syncs
    }

    /// Makes one change to the file `path` and returns when it is on disk. `kind` is [`PUT`],
    /// [`APPEND`] or [`REMOVE`]. On a multi-threaded runtime, the other tasks of this thread move
    /// to other threads in the meantime.
    fn change(&self, kind: u8, path: &Path, bytes: &[u8]) -> Result<()> {
        let is_multi_threaded = tokio::runtime::Handle::try_current().is_ok_and(|runtime| {
            runtime.runtime_flavor() == tokio::runtime::RuntimeFlavor::MultiThread
        });
        let commit = || self.commit(kind, path, bytes);
        if is_multi_threaded { tokio::task::block_in_place(commit) } else { commit() }
    }

    /// Applies one change in memory and blocks until a sync has made it durable. If no sync is
    /// running, this thread performs it.
    fn commit(&self, kind: u8, path: &Path, bytes: &[u8]) -> Result<()> {
        let record = encode_record(kind, path, bytes)?;
        let mut state = self.state.lock();
        state.apply(kind, path, bytes);
        state.unsynced_records.extend_from_slice(&record);

        let outcome = state.next_sync.clone();
        loop {
            if let Some(outcome) = outcome.get() {
                return outcome.clone().map_err(|reason| {
                    Error::other(format!("cannot write {}: {reason}", self.path.display()))
                });
            }

            if state.syncing {
                self.synced.wait(&mut state);
            } else {
                state = self.sync(state);
            }
        }
    }

    /// Writes and syncs all unsynced records, then wakes the writers that wait for them. The lock
    /// is released during the I/O.
    fn sync<'a>(&'a self, mut state: MutexGuard<'a, PoolState>) -> MutexGuard<'a, PoolState> {
        // The writers of the queued records wait on `outcome`. Later writers get a new one.
        let outcome = std::mem::take(&mut state.next_sync);
        let needs_compaction = state.log_bytes
            > COMPACTION_BYTES_MIN.max(state.live_bytes.saturating_mul(COMPACTION_RATIO));
        let records = std::mem::take(&mut state.unsynced_records);

        // Append if possible. Rewrite the log if it has grown too large or the last write failed.
        let log = state.log.take();
        let (batch, log) = match log {
            Some(log) if !state.last_write_failed && !needs_compaction => {
                (LogWrite::Append(records), Some(log))
            }
            // The unsynced records are already applied in memory, so the rewrite includes them.
            _ => (LogWrite::Rewrite(state.compacted_log()), None),
        };

        // Write without the lock, so that other writers can queue records for the next sync.
        state.syncing = true;
        drop(state);
        let written = self.write(&batch, log);

        let mut state = self.state.lock();
        state.syncing = false;
        state.syncs += 1;
        state.last_write_failed = written.is_err();

        let result = match written {
            Ok(log) => {
                state.log = Some(log);
                state.log_bytes = match &batch {
                    LogWrite::Append(bytes) => state.log_bytes + bytes.len() as u64,
                    LogWrite::Rewrite(bytes) => bytes.len() as u64,
                };
                Ok(())
            }
            Err(error) => Err(error.to_string()),
        };

        outcome.get_or_init(|| result);
        self.synced.notify_all();
        state
    }

    /// Appends `batch` to `log`, or atomically replaces the log with a new file. Returns the
    /// synced, open log.
    fn write(&self, batch: &LogWrite, log: Option<File>) -> Result<File> {
        match (batch, log) {
            (LogWrite::Append(bytes), Some(mut log)) => {
                log.write_all(bytes)?;
                log.sync_data()?;
                Ok(log)
            }
            (LogWrite::Append(bytes) | LogWrite::Rewrite(bytes), _) => {
                let mut new = AtomicFile::named(&self.path.with_extension("tmp"), PRIVATE_MODE)?;

                // The lock belongs to the file, so take it before the file gets the log's name.
                flock(new.file(), FlockOperation::NonBlockingLockExclusive)?;
                new.write_all(bytes)?;
                Ok(new.commit(&self.path)?)
            }
        }
    }
}

impl PoolState {
    /// Applies one log record to the files in memory, and updates `live_bytes`. `kind` is [`PUT`],
    /// [`APPEND`] or [`REMOVE`].
    fn apply(&mut self, kind: u8, path: &Path, bytes: &[u8]) {
        let size_of =
            |contents: &Contents| (path.as_os_str().len() + contents.bytes().len()) as u64;
        match kind {
            APPEND => {
                let before = self.files.remove(path);
                self.live_bytes -= before.as_ref().map_or(0, size_of);
                let mut buffer = match before {
                    Some(Contents::Owned(buffer)) => buffer,
                    Some(Contents::Shared(buffer)) => buffer.to_vec(),
                    None => Vec::new(),
                };
                buffer.extend_from_slice(bytes);
                let contents = Contents::Owned(buffer);
                self.live_bytes += size_of(&contents);
                self.files.insert(path.into(), contents);
            }
            REMOVE => self.live_bytes -= self.files.remove(path).as_ref().map_or(0, size_of),
            _ => {
                let contents = Contents::Shared(self.deduplicate(bytes));
                self.live_bytes += size_of(&contents);
                let before = self.files.insert(path.into(), contents);
                self.live_bytes -= before.as_ref().map_or(0, size_of);
            }
        }
    }

    /// Copies `bytes` into an `Arc`, or reuses the previous large contents if they are equal.
    fn deduplicate(&mut self, bytes: &[u8]) -> Arc<[u8]> {
        if bytes.len() < SHARED_BYTES_MIN {
            return bytes.into();
        }
        if let Some(last) = self.last_shared.as_ref().filter(|last| last[..] == *bytes) {
            return last.clone();
        }

        let new: Arc<[u8]> = bytes.into();
        self.last_shared = Some(new.clone());
        new
    }

    /// Encodes all current files as a compacted log, with one put record per file.
    fn compacted_log(&self) -> Vec<u8> {
        let put = |(path, contents): (&PathBuf, &Contents)| {
            encode_record(PUT, path, contents.bytes()).unwrap_or_default()
        };
        self.files.iter().flat_map(put).collect()
    }

    /// Applies records from the start of `bytes` up to the first invalid one. Returns the number of
    /// bytes applied.
    fn replay(&mut self, bytes: &[u8]) -> usize {
        let mut offset = 0;
        while let Some((kind, path, contents, len)) = decode_record(&bytes[offset..]) {
            self.apply(kind, &path, contents);
            offset += len;
        }
        offset
    }
}

fn open_for_append(path: &Path) -> Result<File> {
    OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path)
}

/// Syncs the directory that contains `path`.
fn sync_dir_of(path: &Path) -> Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(dir).and_then(|dir| dir.sync_all())
}

/// Encodes one log record. Fails if the path or the contents are too long for their length fields.
fn encode_record(kind: u8, path: &Path, bytes: &[u8]) -> Result<Vec<u8>> {
    use std::os::unix::ffi::OsStrExt;

    let name = path.as_os_str().as_bytes();
    let too_long = |_| {
        Error::new(
            ErrorKind::InvalidInput,
            format!("cannot store {}: its path or content is too long", path.display()),
        )
    };
    let name_len = u16::try_from(name.len()).map_err(too_long)?;
    let len = u32::try_from(3 + name.len() + bytes.len()).map_err(too_long)?;

    let mut record = Vec::with_capacity(HEADER_BYTES + len as usize);
    record.extend_from_slice(&MAGIC);
    record.extend_from_slice(&len.to_le_bytes());
    record.extend_from_slice(&[0; 8]);
    record.push(kind);
    record.extend_from_slice(&name_len.to_le_bytes());
    record.extend_from_slice(name);
    record.extend_from_slice(bytes);

    // Fill in the checksum of the body.
    let checksum = blake3::hash(&record[HEADER_BYTES..]);
    record[6..HEADER_BYTES].copy_from_slice(&checksum.as_bytes()[..8]);
    Ok(record)
}

/// Decodes the record at the start of `bytes` into its kind, path, contents and total encoded
/// length. Returns `None` if the record is incomplete or invalid.
fn decode_record(bytes: &[u8]) -> Option<(u8, PathBuf, &[u8], usize)> {
    use std::os::unix::ffi::OsStrExt;

    let header = bytes.get(..HEADER_BYTES)?;
    if header[..2] != MAGIC {
        return None;
    }

    let len = u32::from_le_bytes(header[2..6].try_into().ok()?) as usize;
    let body = bytes.get(HEADER_BYTES..HEADER_BYTES.checked_add(len)?)?;
    if blake3::hash(body).as_bytes()[..8] != header[6..] {
        return None;
    }

    let (kind, rest) = body.split_first()?;
    let name_len = usize::from(u16::from_le_bytes(rest.get(..2)?.try_into().ok()?));
    let (name, contents) = rest[2..].split_at_checked(name_len)?;
    let known = matches!(*kind, PUT | APPEND | REMOVE);
    known.then(|| (*kind, std::ffi::OsStr::from_bytes(name).into(), contents, HEADER_BYTES + len))
}

/// Returns whether a valid record starts anywhere in `bytes`. If so, the damage before it is not a
/// torn write at the end of the log.
fn has_record(bytes: &[u8]) -> bool {
    (0..bytes.len())
        .any(|at| bytes[at..].starts_with(&MAGIC) && decode_record(&bytes[at..]).is_some())
}

impl Disk for Pool {
    fn read(&self, path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>> {
        match self.state.lock().files.get(path) {
            Some(contents) if contents.bytes().len() as u64 > bytes_max => {
                let text =
                    format!("{}: the file exceeds the limit of {bytes_max} bytes", path.display());
                Err(Error::new(ErrorKind::FileTooLarge, text))
            }
            found => Ok(found.map(|contents| contents.bytes().to_vec())),
        }
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        // Skip a write that changes nothing. Each file has one writer, so the same minion has
        // already waited for these contents to become durable.
        if self.state.lock().files.get(path).is_some_and(|contents| contents.bytes() == bytes) {
            return Ok(());
        }
        self.change(PUT, path, bytes)
    }

    fn append(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        self.change(APPEND, path, bytes)
    }

    fn remove(&self, path: &Path) -> Result<()> {
        if !self.state.lock().files.contains_key(path) {
            return Ok(());
        }
        self.change(REMOVE, path, &[])
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>> {
        let state = self.state.lock();
        let below = state.files.range(dir.to_path_buf()..).map(|(path, _)| path);
        let below = below.take_while(|path| path.starts_with(dir));
        let inside = below.filter(|path| path.parent() == Some(dir));
        Ok(inside.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    fn make_dir(&self, _: &Path) -> Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads the file `path` from the pool, or returns `None` if it does not exist.
    fn read_file(pool: &Pool, path: &str) -> Option<Vec<u8>> {
        pool.read(Path::new(path), 1 << 20).expect("read")
    }

    #[test]
    fn changes_survive_a_restart() {
        let home = tempfile::tempdir().expect("a directory");
        let log = home.path().join("pool");
        let pool = Pool::open(&log).expect("opens");
        pool.replace(Path::new("web-1/born"), b"one").expect("written");
        pool.replace(Path::new("web-1/born"), b"two").expect("written");
        pool.append(Path::new("web-1/journal"), b"a").expect("written");
        pool.append(Path::new("web-1/journal"), b"b").expect("written");
        pool.replace(Path::new("web-1/outbox/2"), b"x").expect("written");
        pool.replace(Path::new("web-1/outbox/1"), b"x").expect("written");
        pool.replace(Path::new("web-10/outbox/3"), b"x").expect("written");
        pool.remove(Path::new("web-1/outbox/2")).expect("removed");
        assert!(Pool::open(&log).is_err(), "two swarms in one directory");

        drop(pool);
        let pool = Pool::open(&log).expect("opens");
        assert_eq!(read_file(&pool, "web-1/born").as_deref(), Some(b"two".as_slice()));
        assert_eq!(read_file(&pool, "web-1/journal").as_deref(), Some(b"ab".as_slice()));
        assert_eq!(pool.list(Path::new("web-1/outbox")).expect("listed"), ["1"]);
        assert_eq!(read_file(&pool, "web-1/outbox/2"), None);
    }

    /// The pool stores many files in one append-only log. Checks that a partly written last record
    /// is dropped without harm, and that damage before it is an error.
    #[test]
    fn a_crash_at_any_byte_loses_the_torn_change_only() {
        let home = tempfile::tempdir().expect("a directory");
        let log = home.path().join("pool");
        let pool = Pool::open(&log).expect("opens");
        pool.replace(Path::new("a"), b"kept").expect("written");
        let first_record_len = std::fs::metadata(&log).expect("the log exists").len();
        pool.append(Path::new("b"), b"torn").expect("written");
        drop(pool);

        // Truncate the log at every byte of the second record.
        let bytes = std::fs::read(&log).expect("read");
        for cut in usize::try_from(first_record_len).expect("small")..bytes.len() {
            std::fs::write(&log, &bytes[..cut]).expect("cut");
            let pool = Pool::open(&log).expect("opens");
            assert_eq!(
                (read_file(&pool, "a").is_some(), read_file(&pool, "b")),
                (true, None),
                "cut at {cut}"
            );

            pool.append(Path::new("b"), b"again").expect("written");
            drop(pool);
            let pool = Pool::open(&log).expect("opens");
            assert_eq!(read_file(&pool, "b").as_deref(), Some(b"again".as_slice()), "cut at {cut}");
        }

        // Damage in the first record is an error, because a valid record follows it.
        let mut damaged = bytes;
        damaged[HEADER_BYTES + 1] ^= 1;
        std::fs::write(&log, &damaged).expect("the damaged log is written");
        let error = Pool::open(&log).err().expect("damage before the last record is an error");
        assert!(error.to_string().contains("corrupt at byte 0"), "{error}");
    }

    #[test]
    fn compaction_shortens_the_log_and_keeps_all_files() {
        let home = tempfile::tempdir().expect("a directory");
        let log = home.path().join("pool");
        let pool = Pool::open(&log).expect("opens");
        let large = vec![7; 1 << 20];
        for number in 0..40_u8 {
            let mut bytes = large.clone();
            bytes[0] = number;
            pool.replace(Path::new("large"), &bytes).expect("written");
            pool.append(Path::new("journal"), &[number]).expect("written");
        }

        assert!(std::fs::metadata(&log).expect("the log exists").len() < 25 << 20);
        drop(pool);
        let pool = Pool::open(&log).expect("opens");
        let journal: Vec<u8> = (0..40).collect();
        assert_eq!(read_file(&pool, "journal"), Some(journal));
        assert_eq!(read_file(&pool, "large").map(|bytes| bytes[0]), Some(39));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrent_writers_share_syncs() {
        let home = tempfile::tempdir().expect("a directory");
        let log = home.path().join("pool");
        let pool = Arc::new(Pool::open(&log).expect("opens"));
        let mut writers = tokio::task::JoinSet::new();
        for number in 0..200 {
            let pool = pool.clone();
            writers.spawn(async move {
                pool.append(Path::new(&format!("web-{number}/journal")), b"entry")
            });
        }

        while let Some(written) = writers.join_next().await {
            written.expect("no panic").expect("written");
        }

        assert!(pool.syncs() < 150, "{} syncs for 200 writers", pool.syncs());
        drop(pool);
        let pool = Pool::open(&log).expect("opens");
        assert!(
            (0..200).all(|number| read_file(&pool, &format!("web-{number}/journal")).is_some())
        );
    }
}
