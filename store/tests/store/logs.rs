//! Tests of the Raft log: ordering, group commit, reopening, truncation, purging and corruption.

use crate::entry::{Entry, entries, entry};
use crate::world::TestStorage;
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::kv::{Batch, Direction, Engine, KeyRange, Table};
use saltern_store::log::WriteCallback;
use saltern_store::{FlushBy, Log, StoreError, StoreHealth};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

/// Returns a factory of numbered completion callbacks, and a receiver that gets each callback's
/// number when it is called.
fn numbered_callbacks() -> (impl Fn(u64) -> WriteCallback, Receiver<u64>) {
    let (sender, receiver): (Sender<u64>, _) = channel();
    let make = move |number| -> WriteCallback {
        let sender = sender.clone();
        Box::new(move |result| {
            result.unwrap();
            // The test may have finished without waiting for every callback.
            sender.send(number).ok();
        })
    };
    (make, receiver)
}

fn next_completed(receiver: &Receiver<u64>) -> u64 {
    receiver.recv_timeout(Duration::from_secs(30)).expect("the callback comes")
}

/// Runs `test` on both storage engines (RocksDB and in-memory), once with the caller flushing the
/// log and once with a background thread doing so.
fn for_each_engine_and_flush(mut test: impl FnMut(&TestStorage, FlushBy)) {
    for flush in [FlushBy::Caller, FlushBy::Thread] {
        for storage in TestStorage::both() {
            test(&storage, flush);
        }
    }
}

fn open(storage: &TestStorage, flush: FlushBy) -> Log<Entry> {
    Log::open(storage.engine.as_ref(), &storage.dir("log"), flush, StoreHealth::new()).unwrap()
}

#[test]
fn callbacks_run_in_order_and_acknowledged_writes_survive_reopening() {
    for_each_engine_and_flush(|storage, flush| {
        let log = open(storage, flush);
        let (done, completed) = numbered_callbacks();
        for number in 0..100 {
            log.append(vec![entry(number * 2), entry(number * 2 + 1)], done(number));
        }

        log.save_vote(b"vote 1".to_vec(), done(100));
        log.save_committed(b"150".to_vec());
        log.save_vote(b"vote 2".to_vec(), done(101));
        assert_eq!(log.last_index(), Some(199));
        for number in 0..=101 {
            assert_eq!(next_completed(&completed), number);
        }

        drop(log);
        let log = open(storage, flush);
        assert_eq!(log.read(.., None).unwrap(), entries(0..=199));
        assert_eq!(log.last().unwrap(), Some(entry(199)));
        assert_eq!(log.vote(), Some(b"vote 2".to_vec()));
        assert_eq!(log.committed(), Some(b"150".to_vec()));
        assert_eq!(log.purged(), None);
    });
}

#[test]
fn appends_that_wait_share_one_sync() {
    let storage = TestStorage::rocks();
    let log = open(&storage, FlushBy::Thread);

    // The first callback blocks the flush thread until all other appends are queued.
    let (unblock, unblocked) = channel::<()>();
    log.append(vec![entry(1)], Box::new(move |_| unblocked.recv().unwrap_or_default()));
    let (done, completed) = numbered_callbacks();
    for index in 2..=500 {
        log.append(vec![entry(index)], done(index));
    }

    unblock.send(()).unwrap();
    for index in 2..=500 {
        assert_eq!(next_completed(&completed), index);
    }

    assert!(log.syncs() <= 3, "{} syncs for 500 appends", log.syncs());
}

#[test]
fn reads_are_bounded_by_range_and_bytes() {
    for_each_engine_and_flush(|storage, flush| {
        let log = open(storage, flush);
        let (done, completed) = numbered_callbacks();
        log.append(entries(5..=14), done(0));
        next_completed(&completed);

        let check = |log: &Log<Entry>| {
            assert_eq!(log.read(7..9, None).unwrap(), entries(7..=8));
            assert_eq!(log.read(7..=9, None).unwrap(), entries(7..=9));
            assert_eq!(log.read(..7, None).unwrap(), entries(5..=6));
            assert_eq!(log.read(13.., None).unwrap(), entries(13..=14));
            assert_eq!(log.read(20.., None).unwrap(), []);
            assert_eq!(log.read(6.., Some(1)).unwrap(), entries(6..=6), "one entry at least");
            assert_eq!(log.read(6.., Some(70)).unwrap(), entries(6..=8));
        };

        check(&log);
        drop(log);
        check(&open(storage, flush));
    });
}

#[test]
fn an_entry_that_does_not_follow_is_refused() {
    let log = open(&TestStorage::memory(), FlushBy::Caller);
    let (done, completed) = numbered_callbacks();
    log.append(entries(3..=4), done(0));
    next_completed(&completed);
    let (sender, refused) = channel();
    log.append(vec![entry(6)], Box::new(move |result| sender.send(result).unwrap()));
    let error = refused.recv().unwrap().unwrap_err().to_string();
    assert!(error.contains('6') && error.contains('4'), "{error}");
    assert_eq!(log.last_index(), Some(4));
}

#[test]
fn truncation_removes_the_end_and_other_entries_take_its_place() {
    for_each_engine_and_flush(|storage, flush| {
        let log = open(storage, flush);
        let (done, completed) = numbered_callbacks();
        log.append(entries(1..=10), done(0));
        log.truncate_after(Some(6), done(1));
        assert_eq!(log.last().unwrap(), Some(entry(6)));

        let other = Entry { index: 7, text: "of another term".into() };
        log.append(vec![other.clone()], done(2));
        (0..=2).for_each(|number| assert_eq!(next_completed(&completed), number));
        let expected = [entries(1..=6), vec![other]].concat();
        assert_eq!(log.read(.., None).unwrap(), expected);

        drop(log);
        let log = open(storage, flush);
        assert_eq!(log.read(.., None).unwrap(), expected);

        log.truncate_after(None, done(3));
        assert_eq!(next_completed(&completed), 3);
        assert_eq!(log.last_index(), None);

        drop(log);
        assert_eq!(open(storage, flush).last().unwrap(), None);
    });
}

#[test]
fn purged_entries_stay_deleted_and_the_purge_position_is_stored() {
    for_each_engine_and_flush(|storage, flush| {
        let log = open(storage, flush);
        let (done, completed) = numbered_callbacks();
        log.append(entries(1..=10), done(0));
        log.purge(4, b"position 4".to_vec(), done(1));
        log.purge(3, b"position 3".to_vec(), done(2));
        (0..=2).for_each(|number| assert_eq!(next_completed(&completed), number));
        assert_eq!(log.read(.., None).unwrap(), entries(5..=10));

        drop(log);
        let log = open(storage, flush);
        assert_eq!(log.read(.., None).unwrap(), entries(5..=10));
        assert_eq!(log.purged().unwrap().position, b"position 4");

        // Purge beyond the last entry, as after installing a snapshot. The log continues after that
        // index.
        log.purge(20, b"position 20".to_vec(), done(3));
        assert_eq!(log.last_index(), None);

        log.append(entries(21..=22), done(4));
        (3..=4).for_each(|number| assert_eq!(next_completed(&completed), number));
        drop(log);
        let log = open(storage, flush);
        assert_eq!(log.read(.., None).unwrap(), entries(21..=22));
        assert_eq!(log.purged().unwrap().index, 20);
    });
}

#[test]
fn entries_that_are_no_longer_cached_are_read_from_disk() {
    let storage = TestStorage::rocks();
    let log = open(&storage, FlushBy::Thread);
    let (done, completed) = numbered_callbacks();
    let large = |index| Entry { index, text: "x".repeat(400_000) };
    for index in 1..=60 {
        log.append(vec![large(index)], done(index));
    }

    (1..=60).for_each(|index| assert_eq!(next_completed(&completed), index));
    let all = log.read(.., None).unwrap();
    assert!(
        all.iter().map(|entry| entry.index).eq(1..=60),
        "all 24 MB are read, though only 16 MB are cached"
    );
    assert!(log.read(10..=50, None).unwrap().iter().map(|entry| entry.index).eq(10..=50));
    assert_eq!(log.read(1.., Some(900_000)).unwrap().len(), 2);
}

/// Applies `change` to row `number` of `table` in a closed log. If the row becomes empty, it is
/// deleted.
fn corrupt_row(
    engine: &dyn Engine,
    dir: &Path,
    table: Table,
    number: usize,
    change: impl Fn(&mut Vec<u8>),
) {
    let kv = engine.open_log(dir).unwrap();
    let (key, mut row) =
        kv.scan(table, &KeyRange::all(), Direction::Forward, 99).unwrap().swap_remove(number);
    change(&mut row);
    let mut batch = Batch::default();
    if row.is_empty() {
        batch.delete(table, key)
    } else {
        batch.put(table, key, row)
    }

    kv.write(batch).unwrap();
    kv.sync().unwrap();
}

/// Damages rows of a closed Raft log, and checks that opening it names the damaged row.
/// `corrupt_row` counts rows from 0, so row 6 is entry 7. `reopen` returns the error, if there is
/// one.
#[test]
fn a_flipped_bit_is_found_when_the_log_is_opened() {
    for storage in TestStorage::both() {
        let log = open(&storage, FlushBy::Caller);
        let (done, _completed) = numbered_callbacks();
        log.append(entries(1..=9), done(0));
        log.save_vote(b"vote".to_vec(), done(1));
        drop(log);

        let engine = storage.engine.as_ref();
        let dir = storage.dir("log");
        let reopen = || {
            Log::<Entry>::open(engine, &dir, FlushBy::Caller, StoreHealth::new())
                .err()
                .map(|error| (error.to_string(), error))
        };
        let flip = |row: &mut Vec<u8>| *row.last_mut().unwrap() ^= 1;

        // A flipped bit in an entry is found. Flipping it back makes the log intact again.
        corrupt_row(engine, &dir, Table::Log, 6, flip);
        let (text, error) = reopen().expect("a corrupt entry is detected");
        assert!(matches!(error, StoreError::Corrupt { .. }), "{}: {text}", storage.name);
        assert!(text.contains("log entry 7"), "{text}");

        corrupt_row(engine, &dir, Table::Log, 6, flip);
        assert!(reopen().is_none(), "{}: intact again", storage.name);

        // The same holds for each row of metadata.
        for (number, name) in ["generation", "vote"].into_iter().enumerate() {
            corrupt_row(engine, &dir, Table::LogMeta, number, flip);
            let (text, _) = reopen().expect(name);
            assert!(text.contains(name), "{text}");
            corrupt_row(engine, &dir, Table::LogMeta, number, flip);
        }

        // A deleted entry is found as a gap.
        corrupt_row(engine, &dir, Table::Log, 4, Vec::clear);
        let (text, _) = reopen().expect("a missing entry is detected");
        assert!(text.contains("log entry 5"), "{text}");
    }
}

#[test]
fn a_crash_keeps_what_was_acknowledged() {
    let disk = MemoryEngine::new();
    let dir = Path::new("m/log");
    let log = Log::<Entry>::open(&disk, dir, FlushBy::Caller, StoreHealth::new()).unwrap();
    let (done, completed) = numbered_callbacks();
    log.append(entries(1..=3), done(0));
    log.save_vote(b"vote".to_vec(), done(1));
    assert_eq!((next_completed(&completed), next_completed(&completed)), (0, 1));

    log.save_committed(b"3".to_vec());
    disk.crash();
    let (sender, failed) = channel();
    log.append(vec![entry(4)], Box::new(move |result| sender.send(result.is_err()).unwrap()));
    assert!(failed.recv().unwrap(), "nothing is acknowledged after the crash");

    let log = Log::<Entry>::open(&disk, dir, FlushBy::Caller, StoreHealth::new()).unwrap();
    assert_eq!(log.read(.., None).unwrap(), entries(1..=3));
    assert_eq!(log.vote(), Some(b"vote".to_vec()));
    assert_eq!(log.committed(), None, "the committed position is not synced");
}
