//! Tests of specific kinds of corruption in a master's data directory, one at a time.

use crate::entry::{Entry, entries};
use crate::rot::{
    DataDirFixture, Outcome, StoredContents, append, check_damaged_dir, copy_tree, files, flip,
    open, temp_dir, verify,
};
use crate::world::{TestReplica, bootstrap};
use saltern_store::command::Command;
use saltern_store::kv::Engine;
use saltern_store::kv::rocks::RocksEngine;
use saltern_store::{CheckVerdict, FlushBy, Log, StoreError, Stores, check};
use saltern_wire::LogicalTime;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::channel;

/// Finds the first file below `dir` whose name ends with `ending` and that contains `needle`.
/// Returns its path and the offset of `needle`.
fn find(dir: &Path, ending: &str, needle: &[u8]) -> (PathBuf, u64) {
    let paths = files(dir).into_iter().map(|(path, _)| dir.join(path));
    let hit = paths.filter(|path| path.to_string_lossy().ends_with(ending)).find_map(|path| {
        let bytes = std::fs::read(&path).unwrap();
        let at = bytes.windows(needle.len()).position(|window| window == needle)?;
        Some((path, at as u64))
    });
    hit.unwrap_or_else(|| panic!("{needle:?} in no {ending} of {}", dir.display()))
}

/// Returns the path and length of the largest file below `dir` whose name ends with `ending`.
fn largest(dir: &Path, ending: &str) -> (PathBuf, u64) {
    let matching =
        files(dir).into_iter().filter(|(path, _)| path.to_string_lossy().ends_with(ending));
    let (path, len) = matching
        .max_by_key(|(_, len)| *len)
        .unwrap_or_else(|| panic!("no {ending} in {}", dir.display()));
    (dir.join(path), len)
}

#[test]
fn a_flipped_bit_of_an_entry_in_the_write_ahead_log_is_detected() {
    let data = DataDirFixture::new();
    for needle in ["entry 52", "entry 56", "entry 60"] {
        let copy = data.copy();
        let (path, at) = find(&copy.path().join("log"), ".log", needle.as_bytes());
        flip(&path, at + 3, 2);
        assert_eq!(
            check_damaged_dir(copy.path(), &data.expected, needle),
            Outcome::OpenFailed,
            "{needle}"
        );
    }
}

#[test]
fn a_flipped_bit_in_an_sst_file_of_the_log_is_detected() {
    let data = DataDirFixture::new();

    // Opening moves the whole write-ahead log into SST files.
    drop(open(data.dir.path()).unwrap());
    let log = data.dir.path().join("log");
    let tables: Vec<_> = files(&log)
        .into_iter()
        .filter(|(path, _)| path.to_string_lossy().ends_with(".sst"))
        .collect();
    assert!(tables.len() >= 2, "{tables:?}");

    for (table, len) in tables {
        // An SST file begins with its rows, so these offsets hit data.
        for at in [2, 10, 20] {
            let copy = data.copy();
            flip(&copy.path().join("log").join(&table), at, 0);
            let damage = format!("{} at {at} of {len}", table.display());
            assert_eq!(
                check_damaged_dir(copy.path(), &data.expected, &damage),
                Outcome::OpenFailed,
                "{damage}"
            );
        }
    }
}

#[test]
fn a_flipped_bit_of_the_vote_in_the_write_ahead_log_is_detected() {
    let data = DataDirFixture::new();
    let Stores { log, .. } = open(data.dir.path()).unwrap();
    log.save_vote(b"the vote of term 9".to_vec(), Box::new(|result| result.unwrap()));
    drop(log);
    let (path, at) = find(&data.dir.path().join("log"), ".log", b"vote of term 9");
    flip(&path, at, 0);
    let refused = open(data.dir.path()).err().expect("the corrupt vote is detected").to_string();
    assert!(refused.contains("corrupt"), "{refused}");
}

/// Checks truncations of the write-ahead log. RocksDB takes a truncated last record for an
/// interrupted write, but the mark (the separate record of how far the log is durable) reveals the
/// loss.
#[test]
fn a_truncated_write_ahead_log_is_detected() {
    let data = DataDirFixture::new();
    let (path, at) = find(&data.dir.path().join("log"), ".log", b"entry 60");
    let path = path.strip_prefix(data.dir.path()).unwrap();
    for (len, case) in [
        (at + 3, "in the middle of the last entry"),
        (at - 40, "before the last entry"),
        (find(&data.dir.path().join("log"), ".log", b"entry 55").1, "in the middle"),
        (0, "to nothing"),
    ] {
        let copy = data.copy();
        let file = std::fs::OpenOptions::new().write(true).open(copy.path().join(path)).unwrap();
        file.set_len(len).unwrap();
        drop(file);
        assert_eq!(
            check_damaged_dir(copy.path(), &data.expected, case),
            Outcome::OpenFailed,
            "{case}"
        );
    }

    let copy = data.copy();
    std::fs::remove_file(copy.path().join(path)).unwrap();
    assert_eq!(check_damaged_dir(copy.path(), &data.expected, "removed"), Outcome::OpenFailed);
}

#[test]
fn a_log_that_was_replaced_by_an_older_copy_is_detected() {
    let data = DataDirFixture::new();
    let older = data.copy();
    let Stores { log, .. } = open(data.dir.path()).unwrap();
    append(&log, 61..=61);
    drop(log);
    let expected = StoredContents { entries: entries(6..=61), ..data.expected.clone() };
    std::fs::remove_dir_all(data.dir.path().join("log")).unwrap();
    copy_tree(&older.path().join("log"), &data.dir.path().join("log"));
    assert_eq!(check_damaged_dir(data.dir.path(), &expected, "an older log"), Outcome::OpenFailed);

    let cause = verify(data.dir.path()).first_corruption().expect("a cause");
    assert!(cause.contains("older copy"), "{cause}");
}

/// Damages the files that say which data is current. Opening must fail, and must not delete any
/// data. `flip(path, byte, bit)` flips one bit.
#[test]
fn a_damaged_manifest_or_current_file_is_detected() {
    let data = DataDirFixture::new();
    // Damage RocksDB's own `CURRENT` and `MANIFEST` files, of the log and of the tables.
    for part in ["log", "state/state-1"] {
        for (name, at) in [("CURRENT", 3), ("MANIFEST", 20)] {
            let copy = data.copy();
            let dir = copy.path().join(part);
            let file =
                files(&dir).into_iter().find(|(path, _)| path.to_string_lossy().starts_with(name));
            flip(&dir.join(file.unwrap().0), at, 0);
            assert_eq!(
                check_damaged_dir(copy.path(), &data.expected, name),
                Outcome::OpenFailed,
                "{name} of {part}"
            );
        }

        let copy = data.copy();
        std::fs::remove_file(copy.path().join(part).join("CURRENT")).unwrap();
        assert_eq!(
            check_damaged_dir(copy.path(), &data.expected, "no CURRENT"),
            Outcome::OpenFailed,
            "{part}"
        );

        let sst_files = |dir: &Path| {
            let mut files = files(&dir.join(part));
            files.retain(|(path, _)| path.extension().is_some_and(|extension| extension == "sst"));
            files
        };
        let intact = sst_files(data.dir.path());
        assert!(!intact.is_empty(), "{part} has no SST file");
        assert_eq!(sst_files(copy.path()), intact, "and nothing was removed");
    }

    let copy = data.copy();

    // Damage the store's own `CURRENT` file, so that `state-1` becomes `state-0`.
    flip(&copy.path().join("state/CURRENT"), 6, 0);
    assert_eq!(
        check_damaged_dir(copy.path(), &data.expected, "the state's CURRENT"),
        Outcome::OpenFailed
    );
    assert!(copy.path().join("state/state-1").exists(), "and nothing was removed");
}

/// Replaces the tables of the replicated state with an older copy of themselves, as restoring part
/// of a backup would. `verify` is the offline check of a data directory.
#[test]
fn a_state_that_is_an_older_copy_is_replayed_or_refused() {
    let dir = temp_dir();
    let Stores { log, tables, snapshots, .. } = open(dir.path()).unwrap();
    append(&log, 1..=20);
    let mut replica = TestReplica {
        tables,
        next_index: 1,
        now: LogicalTime::from_unix_micros(crate::world::START_MICROS),
    };
    replica.run(bootstrap()).unwrap();
    replica.tables.flush().unwrap();
    drop(replica);

    // Save a copy of the tables at entry 1, and then apply entries up to 5.
    let older = temp_dir();
    copy_tree(&dir.path().join("state"), older.path());
    let Stores { tables, .. } = {
        drop((log, snapshots));
        open(dir.path()).unwrap()
    };
    let mut replica = TestReplica {
        tables,
        next_index: 2,
        now: LogicalTime::from_unix_micros(crate::world::START_MICROS),
    };
    replica.enrol(&["a", "b"]);
    replica.tables.flush().unwrap();
    assert_eq!(replica.tables.applied_index(), 5);

    drop(replica);

    // Restore the old tables. That is safe while the log still has all later entries.
    let put_back = || {
        std::fs::remove_dir_all(dir.path().join("state")).unwrap();
        copy_tree(older.path(), &dir.path().join("state"));
    };
    put_back();
    assert!(verify(dir.path()).is_usable(), "the log still has all later entries");

    // Once the log is purged up to entry 4, the old tables cannot catch up.
    let Stores { log, tables, .. } = open(dir.path()).unwrap();
    assert_eq!(tables.applied_index(), 1);
    log.purge(4, b"4".to_vec(), Box::new(|result| result.unwrap()));
    drop((log, tables));
    let report = verify(dir.path());
    assert!(
        report
            .first_corruption()
            .is_some_and(|reason| reason.contains("but the Raft log begins after index 4")),
        "{report:?}"
    );

    let refused = open(dir.path()).err().expect("entries 2 to 4 are lost").to_string();
    assert!(refused.contains("there is no Raft snapshot"), "{refused}");
}

/// Checks that a snapshot's file is verified when it is read for sending. `flip(path, byte, bit)`
/// flips one bit, and `verify` is the offline check of a data directory.
#[test]
fn a_corrupted_snapshot_file_is_not_sent() {
    let data = DataDirFixture::new();
    let Stores { snapshots, health, .. } = open(data.dir.path()).unwrap();
    let current = snapshots.current().unwrap();
    let dir = data.dir.path().join("snapshots").join(&current.manifest.id);
    let (path, len) = largest(&dir, ".sst");
    let name = path.file_name().unwrap().to_string_lossy().into_owned();
    assert!(snapshots.read_chunk(&current.manifest.id, &name, 0, 100).is_ok());

    flip(&path, len / 2, 1);
    let refused = snapshots.read_chunk(&current.manifest.id, &name, 0, 100).unwrap_err();
    assert!(matches!(refused, StoreError::Corrupt { .. }), "{refused}");
    assert!(
        health.corruption().is_some_and(|cause| cause.contains(&name)),
        "the corruption is recorded"
    );

    let report = verify(data.dir.path());
    let item = report.items.iter().find(|item| item.name.contains(&current.manifest.id)).unwrap();
    assert_eq!(item.verdict, CheckVerdict::Corrupt, "{item:?}");

    // Repair the file, and corrupt the manifest instead.
    let manifest =
        data.dir.path().join("snapshots").join(format!("{}.manifest", current.manifest.id));
    drop(snapshots);
    flip(&path, len / 2, 1);
    flip(&manifest, 30, 1);
    assert_eq!(
        check_damaged_dir(data.dir.path(), &data.expected, "the manifest"),
        Outcome::OpenFailed
    );
}

/// Checks the worst case: a bit flips in an SST file of the running tables. The file must not get a
/// valid hash in a snapshot and be sent to other masters.
#[test]
fn a_flipped_bit_of_the_live_tables_does_not_get_into_a_snapshot() {
    let data = DataDirFixture::new();

    // Apply a tick, so that a new snapshot is needed. The bytes of deleted rows that remain in
    // older SST files are checked too.
    let Stores { tables, snapshots, health, .. } = open(data.dir.path()).unwrap();
    let next = tables.applied_index() + 1;
    let mut replica = TestReplica {
        tables,
        next_index: next,
        now: LogicalTime::from_unix_micros(crate::world::START_MICROS + 1),
    };
    replica.run(Command::Tick).unwrap();
    replica.tables.flush().unwrap();

    let dir = data.dir.path().join("state/state-1");
    for (table, len) in
        files(&dir).into_iter().filter(|(path, _)| path.to_string_lossy().ends_with(".sst"))
    {
        let path = dir.join(table);
        flip(&path, len / 10, 3);
        let refused = snapshots.create(&replica.tables).expect_err(&path.display().to_string());
        assert!(matches!(refused, StoreError::Corrupt { .. }), "{refused}");

        flip(&path, len / 10, 3);
        replica.now = replica.now.plus(std::time::Duration::from_secs(1));
        if health.corruption().is_some() {
            break;
        }
    }

    assert!(health.corruption().is_some());
    assert!(replica.tables.apply(&[]).is_err(), "nothing is applied any more");
    assert!(replica.tables.jobs(None, 9, false).is_err(), "nothing is served any more");

    let offered = snapshots.current().unwrap().manifest.applied;
    assert!(
        offered < replica.tables.applied_index(),
        "the previous snapshot is still the current one"
    );
}

/// Checks that the offline check refuses a data directory that another process has open.
#[test]
fn a_directory_that_is_open_is_not_checked() {
    const DIR: &str = "SALTERN_TEST_CHECK";

    // The lock belongs to a process, so the test runs itself as a child process that attempts the
    // check.
    if let Some(dir) = std::env::var_os(DIR) {
        let error =
            check::<Entry>(&RocksEngine, Path::new(&dir)).expect_err("the directory is locked");
        assert!(matches!(error, StoreError::Locked { .. }), "{error}");
        return;
    }

    let data = DataDirFixture::new();
    let stores = open(data.dir.path()).unwrap();
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    child.arg("--exact").args(std::thread::current().name()).env(DIR, data.dir.path());
    let output = child.output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");

    drop(stores);
    assert!(verify(data.dir.path()).is_usable());

    // Take the lock that keeps a directory from being opened during a check. A directory that does
    // not exist can be locked too.
    let held = RocksEngine.lock_instance(&data.dir.path().join("log")).unwrap();
    let refused = RocksEngine.lock_instance(&data.dir.path().join("nowhere"));
    assert!(refused.is_ok());
    drop(held);
}

#[test]
fn an_empty_directory_passes_the_check() {
    let dir = temp_dir();
    let report = verify(dir.path());
    assert!(report.is_usable() && report.first_corruption().is_none(), "{report:?}");
    assert!(
        report
            .items
            .iter()
            .all(|item| matches!(item.verdict, CheckVerdict::Absent | CheckVerdict::Intact)),
        "{report:?}"
    );
    assert!(std::fs::read_dir(dir.path()).unwrap().next().is_none(), "the check creates no files");

    let memory = Arc::new(saltern_store::kv::memory::MemoryEngine::new());
    let at = Path::new("m");
    let stores = Stores::<Entry>::open(memory.clone(), at, FlushBy::Caller).unwrap();
    append(&stores.log, 1..=3);
    assert!(matches!(check::<Entry>(&*memory, at), Err(StoreError::Locked { .. })));

    drop(stores);
    assert!(check::<Entry>(&*memory, at).unwrap().is_usable());
}

/// Checks entries that are no longer cached in memory. They are read from disk when a follower
/// needs them, and corruption is detected then.
#[test]
fn corruption_of_an_old_log_entry_is_detected_when_it_is_read() {
    const LARGE: usize = 400_000;
    let dir = temp_dir();
    let Stores { log, health, .. } = open(dir.path()).unwrap();
    let write = |log: &Log<Entry>, index: u64| {
        let (sender, done) = channel();
        let text = format!("entry {index} {}", "x".repeat(LARGE));
        log.append(
            vec![Entry { index, text }],
            Box::new(move |result| sender.send(result).unwrap()),
        );
        done.recv().unwrap().unwrap();
    };

    (1..=60).for_each(|index| write(&log, index));
    drop((log, health));
    let Stores { log, health, .. } = open(dir.path()).unwrap();
    assert_eq!(
        log.read(3..=3, None).unwrap()[0].index,
        3,
        "entry 3 is read from disk, as only 16 of 24 MB are cached"
    );

    for (table, len) in files(&dir.path().join("log")) {
        if table.to_string_lossy().ends_with(".sst") && len > 100 {
            // Corrupt the file in place, because the engine has it open. Flip bits throughout,
            // because the block of entry 3 is cached.
            let path = dir.path().join("log").join(table);
            let file = std::fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
            let mut byte = [0];
            for at in (0..len).step_by(64) {
                std::os::unix::fs::FileExt::read_exact_at(&file, &mut byte, at).unwrap();
                std::os::unix::fs::FileExt::write_all_at(&file, &[byte[0] ^ 1], at).unwrap();
            }
        }
    }

    let refused = log.read(1..=20, None).unwrap_err();
    assert!(matches!(refused, StoreError::Corrupt { .. }), "{refused}");
    assert!(health.corruption().is_some(), "the corruption is recorded");

    let (sender, done) = channel();
    log.save_vote(b"vote".to_vec(), Box::new(move |result| sender.send(result.is_err()).unwrap()));
    assert!(done.recv().unwrap(), "a corrupt log refuses votes");
}
