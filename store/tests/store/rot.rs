//! Bit rot tests. Whichever bit of a data directory flips, the master either reports corruption or
//! still has all synced data.
//!
//! By default the same few bits of every file are flipped. `SALTERN_ROT_FLIPS=500` flips that many
//! bits of each file, and `SALTERN_ROT_SEED=7` selects other bits. The test needs `--profile long`,
//! and prints how often each outcome occurred.
//!
//! `rot_cases.rs` has a quick test for each kind of file.

use crate::entry::{Entry, entries, entry};
use crate::world::{START_MICROS, TestReplica, bootstrap, outcome, record_return, return_parts};
use saltern_store::command::Command;
use saltern_store::kv::rocks::RocksEngine;
use saltern_store::{CheckReport, FlushBy, Log, StoreError, Stores, check};
use saltern_wire::LogicalTime;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::channel;

/// The maximum number of bytes of a snapshot file that are read at once.
const CHUNK_BYTES: usize = 1 << 20;

/// A master's data directory with its expected contents. It has log entries both in SST files and
/// in the write-ahead log, the tables, and two snapshots.
pub struct DataDirFixture {
    pub dir: tempfile::TempDir,
    pub expected: StoredContents,
}

/// Everything that a master reads from its data directory. Corruption must never change these
/// values unnoticed.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredContents {
    pub entries: Vec<Entry>,
    pub vote: Option<Vec<u8>>,
    pub purged: Option<u64>,
    pub digest: [u8; 32],
    /// The files of the current snapshot, by name.
    pub snapshots: BTreeMap<String, Vec<u8>>,
    /// The hashes of the SST files that the next snapshot would contain, by name.
    pub sst_hashes: BTreeMap<String, [u8; 32]>,
}

/// Creates a temporary directory, in memory if possible. These tests sync thousands of times, and
/// do not test the disk itself.
pub fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

pub fn open(dir: &Path) -> Result<Stores<Entry>, StoreError> {
    Stores::open(Arc::new(RocksEngine), dir, FlushBy::Caller)
}

/// Runs the offline integrity check on the data directory `dir`.
pub fn verify(dir: &Path) -> CheckReport {
    check::<Entry>(&RocksEngine, dir).unwrap()
}

pub fn append(log: &Log<Entry>, range: std::ops::RangeInclusive<u64>) {
    for index in range {
        let (sender, done) = channel();
        log.append(vec![entry(index)], Box::new(move |result| sender.send(result).unwrap()));
        done.recv().unwrap().unwrap();
    }
}

impl DataDirFixture {
    /// Builds a master's data directory for corruption tests, with log entries 6 to 60, a vote,
    /// tables and two snapshots. Also records the contents that reading it must give.
    pub fn new() -> Self {
        let dir = temp_dir();
        let Stores { log, tables: state, snapshots, .. } = open(dir.path()).unwrap();
        append(&log, 1..=30);
        log.save_vote(b"the vote of term 3".to_vec(), Box::new(|result| result.unwrap()));
        let mut replica = TestReplica {
            tables: state,
            next_index: 1,
            now: LogicalTime::from_unix_micros(START_MICROS),
        };
        replica.run(bootstrap()).unwrap();
        replica.enrol(&["a", "b"]);
        let jid = replica.open_job(0, &[1, 2]);
        snapshots.create(&replica.tables).unwrap();
        replica
            .run(record_return(1, return_parts(jid, &outcome(&"x".repeat(3000), true))))
            .unwrap();
        replica.run(record_return(2, return_parts(jid, &outcome("two", false)))).unwrap();
        snapshots.create(&replica.tables).unwrap();
        log.purge(5, b"position 5".to_vec(), Box::new(|result| result.unwrap()));
        drop((log, replica, snapshots));

        // Reopening moves the write-ahead log into SST files. The entries that are appended last
        // stay in the write-ahead log.
        let Stores { log, tables: state, .. } = open(dir.path()).unwrap();
        append(&log, 31..=50);
        log.save_committed(b"committed 49".to_vec());
        append(&log, 51..=51);
        state.flush().unwrap();
        drop((log, state));
        let Stores { log, .. } = open(dir.path()).unwrap();
        append(&log, 52..=60);
        drop(log);

        // Read the expected contents from a copy, because reading them changes the directory.
        let scratch = temp_dir();
        copy_tree(dir.path(), scratch.path());
        let mut expected = StoredContents::read(open(scratch.path()).unwrap()).unwrap();

        // A snapshot's newest SST file is written at that moment and differs each time, so only
        // compare files that already exist.
        let on_disk = file_hashes(&dir.path().join("state/state-1"));
        expected.sst_hashes.retain(|name, digest| on_disk.get(Path::new(name)) == Some(digest));
        assert!(expected.sst_hashes.len() > 5, "{:?}", expected.sst_hashes.keys());
        assert_eq!(expected.entries, entries(6..=60));
        Self { dir, expected }
    }

    /// Returns a copy of the directory for a test to corrupt.
    pub fn copy(&self) -> tempfile::TempDir {
        let copy = temp_dir();
        copy_tree(self.dir.path(), copy.path());
        copy
    }
}

impl StoredContents {
    /// Reads everything that a master would serve, vote on or send to another master.
    pub fn read(stores: Stores<Entry>) -> Result<Self, StoreError> {
        let Stores { log, tables: state, snapshots, .. } = stores;
        let digest = state.digest()?;

        let mut files = BTreeMap::new();
        if let Some(current) = snapshots.current() {
            for file in &current.manifest.files {
                let bytes =
                    snapshots.read_chunk(&current.manifest.id, &file.name, 0, CHUNK_BYTES)?;
                assert_eq!(bytes.len() as u64, file.len, "{}", file.name);
                files.insert(file.name.clone(), bytes);
            }
        }

        // Create the snapshot that another master would receive next. It shares its SST files with
        // the live tables.
        let next = state.applied_index() + 1;
        let mut replica = TestReplica {
            tables: state,
            next_index: next,
            now: LogicalTime::from_unix_micros(START_MICROS),
        };
        replica.run(Command::Tick).unwrap();
        let manifest = snapshots.create(&replica.tables)?.manifest;

        let sst_files = manifest.files.into_iter().filter(|file| file.name.ends_with(".sst"));
        let sst_files = sst_files.map(|file| (file.name, file.digest)).collect();
        let purged = log.purged().map(|purged| purged.index);
        Ok(Self {
            entries: log.read(.., None)?,
            vote: log.vote(),
            purged,
            digest,
            snapshots: files,
            sst_hashes: sst_files,
        })
    }
}

pub fn copy_tree(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let path = entry.path();
        let copy = to.join(entry.file_name());
        if path.is_dir() {
            copy_tree(&path, &copy);
        } else {
            std::fs::copy(&path, &copy).unwrap();
        }
    }
}

/// Returns the relative path and the length of every file below `dir`, sorted by path.
pub fn files(dir: &Path) -> Vec<(PathBuf, u64)> {
    let mut all = Vec::new();
    let mut dirs = vec![dir.to_path_buf()];
    while let Some(next) = dirs.pop() {
        for entry in std::fs::read_dir(&next).unwrap().map(Result::unwrap) {
            if entry.path().is_dir() {
                dirs.push(entry.path());
            } else {
                all.push((
                    entry.path().strip_prefix(dir).unwrap().into(),
                    entry.metadata().unwrap().len(),
                ));
            }
        }
    }

    all.sort();
    all
}

/// Flips bit number `bit` of the byte at offset `at` in the file.
pub fn flip(path: &Path, at: u64, bit: u8) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[usize::try_from(at).unwrap()] ^= 1 << bit;
    std::fs::write(path, bytes).unwrap();
}

/// The result of opening and reading a corrupted data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// Opening the directory fails.
    OpenFailed,
    /// The directory opens, but reading the corrupted data fails.
    ReadFailed,
    /// All data is read unchanged.
    Unchanged,
}

/// Checks, opens and reads the corrupted directory `dir`, and returns the outcome. `damage`
/// describes the corruption for failure messages.
///
/// Panics if data other than `expected` is read without an error, or if the offline check misses
/// corruption that the master finds.
pub fn check_damaged_dir(dir: &Path, expected: &StoredContents, damage: &str) -> Outcome {
    let before = file_hashes(dir);
    let report = verify(dir);
    assert_eq!(file_hashes(dir), before, "{damage}: the check has changed the directory");

    let outcome = match open(dir).map(StoredContents::read) {
        Ok(Ok(contents)) => {
            // Compaction gives SST files new names, so compare only the files that were not
            // compacted.
            for (name, digest) in &contents.sst_hashes {
                if let Some(original) = expected.sst_hashes.get(name) {
                    assert_eq!(
                        original, digest,
                        "{damage}: the corrupt {name} would be sent in a snapshot"
                    );
                }
            }
            let contents = StoredContents { sst_hashes: expected.sst_hashes.clone(), ..contents };
            assert_eq!(contents, *expected, "{damage}: wrong data was read without an error");
            Outcome::Unchanged
        }
        Ok(Err(error)) => {
            assert!(matches!(error, StoreError::Corrupt { .. }), "{damage}: {error}");
            Outcome::ReadFailed
        }
        Err(error) => {
            assert!(matches!(error, StoreError::Corrupt { .. }), "{damage}: {error}");
            Outcome::OpenFailed
        }
    };

    // The offline check may find more than the master, which never reads an older snapshot or a row
    // that is never requested.
    assert!(
        outcome == Outcome::Unchanged || !report.is_usable(),
        "{damage}: the offline check missed it: {report:#?}"
    );
    outcome
}

/// Returns the hash of every file below `dir`, by relative path.
fn file_hashes(dir: &Path) -> BTreeMap<PathBuf, [u8; 32]> {
    let digest = |path: &Path| *blake3::hash(&std::fs::read(dir.join(path)).unwrap()).as_bytes();
    files(dir).into_iter().map(|(path, _)| (path.clone(), digest(&path))).collect()
}

mod long {
    use super::*;

    /// The default number of bits that are flipped in each file.
    const FLIPS: usize = 2;

    /// Returns the number in the environment variable `name`, or `default` if it is not set.
    fn env_number(name: &str, default: usize) -> usize {
        std::env::var(name).map_or(default, |value| {
            value.parse().unwrap_or_else(|_| panic!("{name}={value} is no number"))
        })
    }

    /// Flips single bits throughout every file of a data directory, each in a fresh copy.
    /// `check_damaged_dir` asserts that the master either reads the original data or reports
    /// corruption.
    #[test]
    fn whichever_bit_flips_nothing_wrong_is_served() {
        let flips = env_number("SALTERN_ROT_FLIPS", FLIPS) as u64;
        let seed = env_number("SALTERN_ROT_SEED", 1) as u64;
        let data = DataDirFixture::new();
        assert!(verify(data.dir.path()).is_usable());

        let mut outcome_counts: BTreeMap<(String, Outcome), u32> = BTreeMap::new();
        for (file, len) in files(data.dir.path()).into_iter().filter(|(_, len)| *len > 0) {
            for number in 0..flips.min(len) {
                // Divide the file into equal strides, and flip one bit in each at a position that
                // depends on the seed.
                let random = blake3::hash(format!("{seed} {} {number}", file.display()).as_bytes());
                let random = u64::from_be_bytes(*random.as_bytes().first_chunk().unwrap());
                let stride = len / flips.min(len);
                let at = number * stride + random % stride;
                let bit = (random >> 32) as u8 % 8;
                let damage = format!(
                    "seed {seed}, bit {bit} of byte {at} of {} ({len} bytes)",
                    file.display()
                );

                let copy = data.copy();
                flip(&copy.path().join(&file), at, bit);
                let outcome = check_damaged_dir(copy.path(), &data.expected, &damage);
                let dir =
                    file.components().next().unwrap().as_os_str().to_string_lossy().into_owned();
                *outcome_counts.entry((dir, outcome)).or_default() += 1;
            }
        }

        println!("seed {seed}, {flips} flips a file: {outcome_counts:?}");

        // At least one flip must have been detected in each part of the data directory.
        for dir in ["log", "state", "snapshots"] {
            let count_of =
                |outcome| outcome_counts.get(&(dir.to_owned(), outcome)).copied().unwrap_or(0);
            assert!(
                count_of(Outcome::OpenFailed) + count_of(Outcome::ReadFailed) > 0,
                "no flip in {dir} was noticed: {outcome_counts:?}"
            );
        }
    }
}
