//! Tests of the mark: a separate file that records how far the log is durable. With it, opening
//! detects a log that has lost its end or was replaced by an older copy.

use crate::entry::{Entry, entries, entry};
use crate::world::TestStorage;
use saltern_store::kv::Engine;
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::log::WriteCallback;
use saltern_store::{FlushBy, Log, StoreError, StoreHealth};
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;

/// Opens the log in the data directory `dir`.
fn open(engine: &dyn Engine, dir: &Path, flush: FlushBy) -> Result<Log<Entry>, StoreError> {
    Log::open(engine, &dir.join("log"), flush, StoreHealth::new())
}

/// Starts `write` with a completion callback, and waits until the write is durable.
fn write_and_wait(write: impl FnOnce(WriteCallback)) {
    let (sender, done) = channel();
    write(Box::new(move |result| sender.send(result).unwrap()));
    done.recv().unwrap().unwrap();
}

fn append(log: &Log<Entry>, range: std::ops::RangeInclusive<u64>) {
    range.for_each(|index| write_and_wait(|done| log.append(vec![entry(index)], done)));
}

fn copy_dir(from: &Path, to: &Path) {
    if to.exists() {
        std::fs::remove_dir_all(to).unwrap();
    }
    std::fs::create_dir_all(to).unwrap();
    for file in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// Asserts that opening the Raft log in `dir` fails as corrupt, and that the failure is recorded in
/// its `StoreHealth`. Returns the error message.
fn corruption_message(engine: &dyn Engine, dir: &Path) -> String {
    let health = StoreHealth::new();
    let opened = Log::<Entry>::open(engine, &dir.join("log"), FlushBy::Caller, health.clone());
    let error = opened.err().expect("it is refused");
    assert!(matches!(error, StoreError::Corrupt { .. }), "{error}");
    assert_eq!(health.corruption(), Some(error.to_string()), "the corruption is recorded");
    error.to_string()
}

#[test]
fn a_log_that_is_an_older_copy_is_refused() {
    for flush in [FlushBy::Caller, FlushBy::Thread] {
        let storage = TestStorage::rocks();
        let dir = storage.dir("m");
        let engine = storage.engine.as_ref();
        let log = open(engine, &dir, flush).unwrap();
        append(&log, 1..=5);
        drop(log);

        // Save copies of the log after 5 and after 9 entries, and then restore the older one.
        copy_dir(&dir.join("log"), &dir.join("older"));
        let log = open(engine, &dir, flush).unwrap();
        append(&log, 6..=9);
        drop(log);
        copy_dir(&dir.join("log"), &dir.join("newest"));
        copy_dir(&dir.join("older"), &dir.join("log"));
        let reason = corruption_message(engine, &dir);
        assert!(reason.contains("older copy"), "{reason}");

        // The newest copy matches the mark.
        copy_dir(&dir.join("newest"), &dir.join("log"));
        assert_eq!(open(engine, &dir, flush).unwrap().read(.., None).unwrap(), entries(1..=9));

        std::fs::remove_dir_all(dir.join("log")).unwrap();
        assert!(corruption_message(engine, &dir).contains("was truncated"), "no log at all");
    }
}

#[test]
fn a_simulated_disk_that_loses_synced_groups_is_refused() {
    let disk = MemoryEngine::new();
    let dir = Path::new("m");
    let log = open(&disk, dir, FlushBy::Caller).unwrap();
    append(&log, 1..=5);
    let older = disk.copy();
    write_and_wait(|done| log.save_vote(b"vote 2".to_vec(), done));
    disk.crash();
    assert_eq!(
        open(&disk, dir, FlushBy::Caller).unwrap().vote(),
        Some(b"vote 2".to_vec()),
        "a crash loses nothing"
    );

    disk.restore_from(&dir.join("log"), &older);
    assert!(corruption_message(&disk, dir).contains("was truncated"));

    // If the mark is restored too, the older log looks intact. This is why a data directory must
    // never be restored from a copy.
    disk.restore_from(&dir.join("mark"), &older);
    assert_eq!(open(&disk, dir, FlushBy::Caller).unwrap().vote(), None);
}

#[test]
fn after_a_power_loss_in_a_burst_the_mark_is_at_most_16_groups_behind() {
    let disk = MemoryEngine::new();
    let dir = Path::new("m");
    let log = open(&disk, dir, FlushBy::Thread).unwrap();
    append(&log, 1..=5);
    let older = disk.copy();
    append(&log, 6..=22);
    let lost = disk.copy();
    lost.crash();
    lost.restore_from(&dir.join("log"), &older);
    assert!(corruption_message(&lost, dir).contains("was truncated"));
}

/// Checks that a log is refused if it disagrees with its mark (the file that records how far the
/// log is durable): the number of synced writes matches, but the vote or the entries differ.
#[test]
fn a_log_of_the_same_generation_must_match_the_mark() {
    let dir = Path::new("m");

    // Builds a disk whose log has three entries, followed by the given fourth write.
    let disk_after = |write: &dyn Fn(&Log<Entry>)| {
        let disk = MemoryEngine::new();
        let log = open(&disk, dir, FlushBy::Caller).unwrap();
        append(&log, 1..=3);
        write(&log);
        drop(log);
        disk
    };

    let vote = |vote: &'static [u8]| {
        move |log: &Log<Entry>| write_and_wait(|done| log.save_vote(vote.to_vec(), done))
    };
    let other = Entry { index: 4, text: "another".into() };

    // Give each log the mark of a disk whose fourth write was the vote "one".
    let voted_one = disk_after(&vote(b"one"));
    for (log, expected) in [
        (disk_after(&vote(b"two")), "vote"),
        (disk_after(&|log| write_and_wait(|done| log.append(vec![other.clone()], done))), "vote"),
        (disk_after(&|log| write_and_wait(|done| log.purge(2, b"2".to_vec(), done))), "vote"),
    ] {
        log.restore_from(&dir.join("mark"), &voted_one);
        assert!(corruption_message(&log, dir).contains(expected));
    }

    // Give a log the mark of a disk with a different fourth entry.
    let with_entry_four = disk_after(&|log| append(log, 4..=4));
    let log = disk_after(&|log| write_and_wait(|done| log.append(vec![other.clone()], done)));
    log.restore_from(&dir.join("mark"), &with_entry_four);
    assert!(corruption_message(&log, dir).contains("last entry"));
}

/// A write to the log that calls the given callback once it is durable.
type LogWrite = dyn Fn(&Log<Entry>, WriteCallback);

/// Checks that the mark, the file that records how far the log was synced, agrees with the log
/// after each kind of write.
#[test]
fn the_mark_follows_truncations_purges_and_what_comes_after_them() {
    for flush in [FlushBy::Caller, FlushBy::Thread] {
        for storage in TestStorage::both() {
            let engine = storage.engine.as_ref();
            let dir = storage.dir("m");

            let steps: [&LogWrite; 8] = [
                &|log, done| log.append(entries(1..=10), done),
                &|log, done| log.truncate_after(Some(7), done),
                &|log, done| {
                    // The flush thread may write both truncations in one group.
                    log.truncate_after(Some(6), Box::new(drop));
                    log.truncate_after(Some(4), done);
                },
                &|log, done| log.purge(4, b"4".to_vec(), done),
                &|log, done| log.append(entries(5..=8), done),
                &|log, done| log.truncate_after(Some(4), done),
                &|log, done| log.purge(20, b"20".to_vec(), done),
                &|log, done| log.append(entries(21..=22), done),
            ];

            // Reopen the log before each step, which checks it against the mark.
            for (number, step) in steps.into_iter().enumerate() {
                let log = open(engine, &dir, flush)
                    .unwrap_or_else(|error| panic!("before step {number}: {error}"));
                write_and_wait(|done| step(&log, done));
            }

            assert_eq!(
                open(engine, &dir, flush).unwrap().read(.., None).unwrap(),
                entries(21..=22),
                "{}",
                storage.name
            );
        }
    }
}

/// Flips the lowest bit of the byte at offset `at` in the file.
fn flip(path: &PathBuf, at: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[at] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

/// Checks how opening the log treats a damaged or missing mark, the file that records how far the
/// log was synced. `flip` flips a bit at a byte offset.
#[test]
fn one_unreadable_slot_is_repaired_and_two_or_none_are_refused() {
    let storage = TestStorage::rocks();
    let engine = storage.engine.as_ref();
    let dir = storage.dir("m");
    let log = open(engine, &dir, FlushBy::Thread).unwrap();
    append(&log, 1..=5);
    drop(log);
    let mark = dir.join("mark");
    let pristine = std::fs::read(&mark).unwrap();
    assert_eq!(pristine.len(), 8192);

    // The mark has two slots of 4096 bytes. Opening repairs a damaged slot, so the other one can be
    // damaged next.
    for slot in [0, 1] {
        flip(&mark, slot * 4096 + 20);
        drop(open(engine, &dir, FlushBy::Thread).unwrap());
        flip(&mark, (1 - slot) * 4096 + 20);
        let log = open(engine, &dir, FlushBy::Thread).expect("the first slot was repaired");
        assert_eq!(log.read(.., None).unwrap(), entries(1..=5));
    }

    flip(&mark, 20);
    flip(&mark, 4096 + 20);
    assert!(corruption_message(engine, &dir).contains("both copies of the record are unreadable"));

    std::fs::write(&mark, &pristine[..5000]).unwrap();
    assert!(corruption_message(engine, &dir).contains("5000 bytes"));
    std::fs::remove_file(&mark).unwrap();
    assert!(corruption_message(engine, &dir).contains("missing"));
    assert!(!mark.exists(), "a missing mark is not recreated");
}

#[test]
fn a_vote_that_is_too_large_for_the_mark_is_refused() {
    let disk = MemoryEngine::new();
    let log = open(&disk, Path::new("m"), FlushBy::Caller).unwrap();
    let (sender, done) = channel();
    log.save_vote(vec![1; 1025], Box::new(move |result| sender.send(result).unwrap()));
    let error = done.recv().unwrap().unwrap_err().to_string();
    assert!(error.contains("1025 bytes"), "{error}");
    assert_eq!(log.vote(), None);

    log.save_committed(vec![1; 5000]);
    write_and_wait(|done| log.save_vote(vec![1; 1024], done));
}
