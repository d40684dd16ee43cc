//! Tests of what the store leaves behind when a write fails at each of its fault points (named
//! places in the code where a test can inject an error).
//!
//! This is a separate test binary, because armed faults apply to the whole process and would
//! disturb other tests.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should say where")]

#[path = "store/entry.rs"]
mod entry;
#[path = "store/world.rs"]
#[allow(dead_code, reason = "shared with the store's other tests")]
mod world;

use entry::{Entry, entries, entry};
use saltern_store::command::Command;
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::{FlushBy, Log, Snapshots, StoreError, StoreHealth};
use saltern_system::lock::{Mutex, MutexGuard};
use saltern_wire::testing::fault;
use std::path::Path;
use std::sync::mpsc::channel;
use world::{TestReplica, TestStorage, digest};

/// A lock that lets only one test run at a time, because armed faults apply to the whole process.
static TEST_LOCK: Mutex<()> = Mutex::new(());

/// Activates only the injected faults in `spec`, and returns a guard that keeps other tests from
/// running.
///
/// For example, `log.sync.before=error@2` injects an error the second time that the code reaches
/// the place named `log.sync.before`.
fn arm_faults(spec: &str) -> MutexGuard<'static, ()> {
    let guard = TEST_LOCK.lock();
    fault::clear();
    fault::arm(fault::parse(spec).unwrap());
    guard
}

/// Appends entries to `log`, and waits for the result.
fn append(log: &Log<Entry>, new: Vec<Entry>) -> Result<(), String> {
    let (sender, outcome) = channel();
    log.append(new, Box::new(move |result| sender.send(result).unwrap()));
    outcome.recv().unwrap().map_err(|error| error.to_string())
}

#[test]
fn a_failed_append_is_not_acknowledged() {
    for point in ["log.append.before", "log.sync.before"] {
        let _guard = arm_faults(&format!("{point}=error@2"));
        let disk = MemoryEngine::new();
        let dir = Path::new("m/log");
        let log = Log::<Entry>::open(&disk, dir, FlushBy::Caller, StoreHealth::new()).unwrap();
        append(&log, entries(1..=3)).unwrap();
        let refused = append(&log, vec![entry(4)]).unwrap_err();
        assert!(refused.contains(point) && refused.contains("m/log"), "{refused}");

        disk.crash();
        let log = Log::<Entry>::open(&disk, dir, FlushBy::Caller, StoreHealth::new()).unwrap();
        assert_eq!(log.read(.., None).unwrap(), entries(1..=3), "{point}");
    }
}

#[test]
fn a_failed_snapshot_rename_keeps_the_previous_snapshot() {
    let _guard = arm_faults("snapshot.rename.before=error@2");
    for storage in TestStorage::both() {
        fault::arm(fault::parse("snapshot.rename.before=error@2").unwrap());
        let mut replica = TestReplica::new(&storage);
        let open = || {
            Snapshots::open(storage.engine.clone(), &storage.dir("snapshots"), StoreHealth::new())
                .unwrap()
        };
        let snapshots = open();
        replica.enrol(&["a"]);
        let first = snapshots.create(&replica.tables).unwrap();

        replica.run(Command::Tick).unwrap();
        let refused = snapshots.create(&replica.tables).unwrap_err();
        assert!(matches!(refused, StoreError::Engine { .. }), "{refused}");

        assert_eq!(snapshots.current(), Some(first.clone()), "{}", storage.name);
        assert_eq!(open().current(), Some(first), "{}", storage.name);
        assert_eq!(
            open().create(&replica.tables).unwrap().manifest.applied,
            replica.tables.applied_index()
        );
    }
}

#[test]
fn an_install_that_fails_leaves_the_old_state_and_can_be_repeated() {
    let _guard = arm_faults("snapshot.install.before=error");
    for storage in TestStorage::both() {
        fault::arm(fault::parse("snapshot.install.before=error").unwrap());
        let mut replica = TestReplica::new(&storage);
        let snapshots =
            Snapshots::open(storage.engine.clone(), &storage.dir("snapshots"), StoreHealth::new())
                .unwrap();
        replica.enrol(&["a"]);
        let snapshot = snapshots.create(&replica.tables).unwrap();
        let snapshot_digest = digest(&replica.tables);
        replica.enrol(&["b"]);
        let current_digest = digest(&replica.tables);

        assert!(snapshots.install(&replica.tables, &snapshot).is_err());
        assert_eq!(digest(&replica.tables), current_digest, "{}", storage.name);

        snapshots.install(&replica.tables, &snapshot).unwrap();
        assert_eq!(digest(&replica.tables), snapshot_digest, "{}", storage.name);
    }
}

/// Checks that the log refuses votes and entries after it failed to write its mark (the record of
/// how far the log is durable). As after a failed append, the disk can no longer be trusted.
#[test]
fn a_failed_mark_write_stops_the_log() {
    for flush in [FlushBy::Caller, FlushBy::Thread] {
        // Inject an error into the second write of the mark.
        let _guard = arm_faults("mark.write.before=error@2");
        let storage = TestStorage::rocks();
        let health = StoreHealth::new();
        let log =
            Log::<Entry>::open(storage.engine.as_ref(), &storage.dir("log"), flush, health.clone())
                .unwrap();

        // Writing the mark fails after the second append has been acknowledged.
        append(&log, vec![entry(1)]).unwrap();
        append(&log, vec![entry(2)]).expect("the append succeeds before the mark is written");
        append(&log, vec![entry(3)]).expect_err("the next append is refused");
        let failure = health.write_failure().expect("the write failure is recorded");
        assert!(failure.contains("mark.write.before"), "{failure}");
        assert_eq!(health.corruption(), None, "a write that failed is no corruption");

        let (sender, refused) = channel();
        log.save_vote(
            b"vote".to_vec(),
            Box::new(move |result| sender.send(result.is_err()).unwrap()),
        );
        assert!(refused.recv().unwrap(), "saving a vote must fail");

        // The acknowledged entries are still there after a restart.
        drop(log);
        let reopened = Log::<Entry>::open(
            storage.engine.as_ref(),
            &storage.dir("log"),
            flush,
            StoreHealth::new(),
        )
        .unwrap();
        let stored_entries = reopened.read(.., None).unwrap();
        assert!(stored_entries.len() >= 2, "what was acknowledged is there: {stored_entries:?}");
    }
}

/// Injects an error into the log's second write or second sync (`error@2`). That append and the
/// next must fail, and the entries acknowledged earlier must survive reopening.
#[test]
fn a_failed_write_stops_the_flush_thread_and_fails_later_appends() {
    for point in ["log.append.before", "log.sync.before"] {
        let _guard = arm_faults(&format!("{point}=error@2"));
        let storage = TestStorage::rocks();
        let health = StoreHealth::new();
        let log = Log::<Entry>::open(
            storage.engine.as_ref(),
            &storage.dir("log"),
            FlushBy::Thread,
            health.clone(),
        )
        .unwrap();

        append(&log, entries(1..=3)).unwrap();
        assert!(append(&log, vec![entry(4)]).unwrap_err().contains(point));
        assert!(append(&log, vec![entry(5)]).unwrap_err().contains("restart this master"));
        assert!(health.write_failure().is_some_and(|failure| failure.contains(point)));
        drop(log);

        let log = Log::<Entry>::open(
            storage.engine.as_ref(),
            &storage.dir("log"),
            FlushBy::Thread,
            StoreHealth::new(),
        )
        .unwrap();
        let stored_entries = log.read(.., None).unwrap();
        assert_eq!(stored_entries[..3], entries(1..=3), "{point}");
    }
}
