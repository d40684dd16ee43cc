//! Tests of creating, streaming, resuming and installing snapshots, and of what an interruption
//! leaves behind.

use crate::world::{
    TestReplica, TestStorage, current_file_content, digest, outcome, record_return, return_parts,
};
use saltern_store::command::Command;
use saltern_store::kv::Engine;
use saltern_store::kv::memory::MemoryEngine;
use saltern_store::{
    IncomingSnapshot, Manifest, Snapshot, Snapshots, StoreError, StoreHealth, Tables,
};
use saltern_wire::LogicalTime;
use std::path::Path;
use std::sync::Arc;

pub fn snapshots(storage: &TestStorage) -> Snapshots {
    Snapshots::open(storage.engine.clone(), &storage.dir("snapshots"), StoreHealth::new()).unwrap()
}

/// Creates a replica with two minions and `jobs` open jobs, each with one large return.
fn replica_with_jobs(storage: &TestStorage, jobs: u64) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.enrol(&["a", "b"]);
    for _ in 0..jobs {
        replica.advance_seconds(1);
        let jid = replica.open_job(0, &[1, 2]);
        replica
            .run(record_return(1, return_parts(jid, &outcome(&"x".repeat(5000), true))))
            .unwrap();
    }
    replica
}

/// Transfers up to `chunks` missing chunks of a snapshot, of at most `len` bytes each. Returns
/// whether the receiver then has all data.
pub fn stream(from: &Snapshots, to: &IncomingSnapshot, len: usize, chunks: usize) -> bool {
    for _ in 0..chunks {
        let Some(piece) = to.missing().unwrap().into_iter().next() else { return true };
        let bytes = from.read_chunk(&to.manifest().id, &piece.file, piece.offset, len).unwrap();
        to.write_chunk(&piece.file, piece.offset, &bytes).unwrap();
    }
    to.missing().unwrap().is_empty()
}

/// Returns the number of bytes of the snapshot that have been received so far.
fn received_bytes(receiving: &IncomingSnapshot) -> u64 {
    receiving.manifest().bytes()
        - receiving.missing().unwrap().iter().map(|piece| piece.len).sum::<u64>()
}

/// Transfers a snapshot between two replicas, and restarts the receiver midway. `stream` takes the
/// size and the maximum number of chunks, and returns whether the transfer is complete.
#[test]
fn a_snapshot_is_streamed_with_an_interruption_and_installed() {
    for (source, target) in [
        (TestStorage::memory(), TestStorage::memory()),
        (TestStorage::rocks(), TestStorage::rocks()),
    ] {
        let mut sender = replica_with_jobs(&source, 40);
        let sending = snapshots(&source);
        let snapshot = sending.create(&sender.tables).unwrap();
        assert_eq!(snapshot.manifest.applied, sender.tables.applied_index());
        assert_eq!(snapshot.manifest.position, sender.tables.position());
        assert_eq!(
            sending.create(&sender.tables).unwrap(),
            snapshot,
            "nothing was applied in between"
        );

        let snapshot_digest = digest(&sender.tables);
        sender.run(Command::Tick).unwrap();

        let mut receiver = replica_with_jobs(&target, 3);
        let receiving = snapshots(&target);

        // Encode and decode the manifest, as the network does, and transfer only a few chunks.
        let manifest = Manifest::decode(&snapshot.manifest.encode()).unwrap();
        let partial = receiving.receive(manifest.clone()).unwrap();

        // Transfer five chunks of 700 bytes.
        assert!(!stream(&sending, &partial, 700, 5), "interrupted");

        let bytes_before = received_bytes(&partial);
        assert!(bytes_before > 0);
        assert!(partial.finish().is_err(), "the snapshot is still incomplete");

        // After a restart the receiver resumes where it stopped.
        drop(receiving);
        let receiving = snapshots(&target);
        let rest = receiving.receive(manifest).unwrap();
        assert_eq!(
            received_bytes(&rest),
            bytes_before,
            "{}: the bytes received earlier are retained",
            source.name
        );
        assert!(stream(&sending, &rest, 100_000, 1000));

        let received = rest.finish().unwrap();
        assert_eq!(receiving.current(), Some(received.clone()));
        receiving.install(&receiver.tables, &received).unwrap();

        assert_eq!(digest(&receiver.tables), snapshot_digest, "{}", source.name);
        assert_eq!(receiver.tables.position(), snapshot.manifest.position);
        assert_eq!(receiver.tables.counts().open_jobs, 40);

        // The installed tables apply the next entry like the sender's, and survive reopening.
        receiver.next_index = receiver.tables.applied_index() + 1;
        receiver.run(Command::Tick).unwrap();
        let after = digest(&receiver.tables);
        assert_eq!(after, digest(&sender.tables), "{}", source.name);

        drop(receiver);
        assert_eq!(digest(&target.open_tables()), after);
        assert_eq!(snapshots(&target).current(), Some(received));
    }
}

#[test]
fn a_file_that_was_corrupted_in_transit_is_received_again() {
    for (source, target) in [
        (TestStorage::memory(), TestStorage::memory()),
        (TestStorage::rocks(), TestStorage::rocks()),
    ] {
        let from = replica_with_jobs(&source, 5);
        let sending = snapshots(&source);
        let created = sending.create(&from.tables).unwrap();
        let receiving = snapshots(&target);
        let file = created.manifest.files.iter().max_by_key(|file| file.len).unwrap().clone();
        let incoming = receiving.receive(created.manifest.clone()).unwrap();
        let mut bytes = sending.read_chunk(&created.manifest.id, &file.name, 0, 100).unwrap();
        bytes[50] ^= 1;
        incoming.write_chunk(&file.name, 0, &bytes).unwrap();
        assert!(stream(&sending, &incoming, 100_000, 1000));

        let refused = incoming.finish().unwrap_err().to_string();
        assert!(refused.contains(&file.name) && refused.contains("checksum"), "{refused}");
        assert_eq!(receiving.current(), None);

        let again = receiving.receive(created.manifest.clone()).unwrap();
        assert_eq!(again.missing().unwrap().len(), 1, "only that file");
        assert!(stream(&sending, &again, 100_000, 1000));
        assert_eq!(again.finish().unwrap(), created);
    }
}

#[test]
fn chunks_with_a_wrong_file_or_offset_are_refused() {
    let storage = TestStorage::memory();
    let from = replica_with_jobs(&storage, 1);
    let snapshots = snapshots(&storage);
    let created = snapshots.create(&from.tables).unwrap();
    let other = TestStorage::memory();
    let to =
        Snapshots::open(other.engine.clone(), &other.dir("snapshots"), StoreHealth::new()).unwrap();
    let receiving = to.receive(created.manifest.clone()).unwrap();
    let file = &created.manifest.files[0];
    assert!(receiving.write_chunk("../escape", 0, b"x").is_err());
    assert!(receiving.write_chunk(&file.name, 5, b"x").is_err(), "a chunk may not leave a gap");
    assert!(receiving.write_chunk(&file.name, file.len, b"x").is_err(), "beyond the end");

    receiving.write_chunk(&file.name, 0, b"abc").unwrap();
    receiving.write_chunk(&file.name, 0, b"abc").unwrap();
    assert_eq!(receiving.missing().unwrap()[0].offset, 3, "a repeated chunk is stored once");
    assert!(snapshots.read_chunk(&created.manifest.id, "../CURRENT", 0, 9).is_err());
    assert!(snapshots.read_chunk("00", &file.name, 0, 9).is_err());
}

#[test]
fn the_snapshot_before_the_current_one_stays_for_slow_receivers_and_older_ones_go() {
    for storage in TestStorage::both() {
        let mut replica = replica_with_jobs(&storage, 2);
        let snapshots = snapshots(&storage);
        let mut ids = Vec::new();
        let mut first = None;
        for _ in 0..3 {
            let created = snapshots.create(&replica.tables).unwrap();
            ids.push(created.manifest.id.clone());
            first.get_or_insert(created);
            replica.run(Command::Tick).unwrap();
        }

        let names = storage.engine.list(&storage.dir("snapshots")).unwrap();
        let expected: Vec<_> =
            ids[1..].iter().flat_map(|id| [id.clone(), format!("{id}.manifest")]).collect();
        assert_eq!(names, expected, "{}", storage.name);

        let first = first.unwrap();
        assert!(matches!(
            snapshots.install(&replica.tables, &first),
            Err(StoreError::Snapshot { .. })
        ));

        let file = &snapshots.current().unwrap().manifest.files[0].name;
        assert!(snapshots.read_chunk(&ids[1], file, 0, 10).is_ok());
        assert!(snapshots.read_chunk(&ids[0], file, 0, 10).is_err());
    }
}

#[test]
fn a_torn_snapshot_is_not_served() {
    for storage in TestStorage::both() {
        let replica = replica_with_jobs(&storage, 2);
        let created = snapshots(&storage).create(&replica.tables).unwrap();
        let file = created.manifest.files.iter().find(|file| file.len > 0).unwrap();
        let path = storage.dir("snapshots").join(&created.manifest.id).join(&file.name);
        storage.engine.remove(&path).unwrap();
        let refused =
            Snapshots::open(storage.engine.clone(), &storage.dir("snapshots"), StoreHealth::new())
                .err()
                .unwrap();
        assert!(matches!(refused, StoreError::Corrupt { .. }), "{refused}");
        assert!(refused.to_string().contains(&file.name), "{refused}");
    }
}

/// Checks that receiving a snapshot does not delete the files of a RocksDB checkpoint in progress.
///
/// A leader may send a snapshot while this master creates its own. A Jepsen run that crashes
/// masters once found a checkpoint that had lost a file this way.
#[test]
fn beginning_to_receive_leaves_a_checkpoint_under_way_alone() {
    let source = TestStorage::rocks();
    let target = TestStorage::rocks();
    let manifest =
        snapshots(&source).create(&replica_with_jobs(&source, 1).tables).unwrap().manifest;
    let receiving = snapshots(&target);
    let file = target.dir("snapshots").join("making.tmp").join("000007.sst");
    target.engine.make_dir(file.parent().unwrap()).unwrap();
    target.engine.append_file(&file, b"linked a moment ago").unwrap();
    let _begun = receiving.receive(manifest).unwrap();
    assert!(target.engine.file_len(&file).unwrap().is_some(), "the checkpoint's file must remain");

    drop(receiving);
    drop(snapshots(&target));
    assert_eq!(target.engine.file_len(&file).unwrap(), None, "what a crash left is cleared away");
}

/// Checks that opening removes the leftovers of an interrupted snapshot install, on both storage
/// engines. The leftovers are created by hand, whereas [`crashes`](crate::crashes) interrupts a
/// real install at every step.
#[test]
fn the_leftovers_of_an_interrupted_install_are_removed() {
    for storage in TestStorage::both() {
        let replica = replica_with_jobs(&storage, 2);
        let before = digest(&replica.tables);
        let snapshots = snapshots(&storage);
        let snapshot = snapshots.create(&replica.tables).unwrap();
        drop(replica);

        // The snapshot was copied, but `CURRENT` was not switched. The old instance stays live.
        let from = storage.dir("snapshots").join(&snapshot.manifest.id);
        let next = storage.dir("state").join("state-2");
        storage.engine.clone_dir(&from, &next).unwrap();
        let tables = storage.open_tables();
        assert_eq!(digest(&tables), before, "{}", storage.name);
        assert_eq!(storage.engine.list(&storage.dir("state")).unwrap(), ["CURRENT", "state-1"]);
        drop(tables);

        // `CURRENT` was switched, but the old instance was not removed. The new instance is live.
        storage.engine.clone_dir(&from, &next).unwrap();
        storage
            .engine
            .replace_file(&storage.dir("state").join("CURRENT"), &current_file_content(2))
            .unwrap();
        let tables = storage.open_tables();
        assert_eq!(digest(&tables), before, "{}", storage.name);
        assert_eq!(storage.engine.list(&storage.dir("state")).unwrap(), ["CURRENT", "state-2"]);

        // A directory without a manifest and an unfinished one are not snapshots, and are removed.
        for name in ["making", "00000000000000000009-0000000000000000"] {
            storage.engine.clone_dir(&from, &storage.dir("snapshots").join(name)).unwrap();
        }

        let reopened =
            Snapshots::open(storage.engine.clone(), &storage.dir("snapshots"), StoreHealth::new())
                .unwrap();
        assert_eq!(reopened.current(), Some(snapshot.clone()));

        let names = storage.engine.list(&storage.dir("snapshots")).unwrap();
        assert_eq!(
            names,
            [snapshot.manifest.id.clone(), format!("{}.manifest", snapshot.manifest.id)],
            "{}",
            storage.name
        );
    }
}

/// Cuts the simulated power during a snapshot's transfer, after it, and after the install. `stream`
/// takes the size and the maximum number of chunks, and returns whether the transfer is complete.
#[test]
fn a_power_cut_after_an_install_leaves_the_installed_state() {
    let source = TestStorage::memory();
    let from = replica_with_jobs(&source, 4);
    let sending = snapshots(&source);
    let created = sending.create(&from.tables).unwrap();
    let disk = MemoryEngine::new();
    let engine: Arc<dyn Engine> = Arc::new(disk.clone());
    let open_tables =
        || Tables::open(engine.clone(), Path::new("m/state"), StoreHealth::new()).unwrap();
    let open_snapshots =
        || Snapshots::open(engine.clone(), Path::new("m/snapshots"), StoreHealth::new()).unwrap();
    let receiving = open_snapshots();
    let incoming = receiving.receive(created.manifest.clone()).unwrap();
    stream(&sending, &incoming, 500, 3);
    disk.crash();

    // Chunks that were not synced are lost, so the transfer resumes from the data that remains.
    let receiving = open_snapshots();
    let incoming = receiving.receive(created.manifest.clone()).unwrap();
    assert!(stream(&sending, &incoming, 5000, 1000));

    let received: Snapshot = incoming.finish().unwrap();
    disk.crash();
    let receiving = open_snapshots();
    assert_eq!(receiving.current(), Some(received.clone()));

    let tables = open_tables();
    assert_eq!(tables.time(), LogicalTime::ZERO);
    receiving.install(&tables, &received).unwrap();
    disk.crash();
    assert_eq!(digest(&open_tables()), digest(&from.tables));
}

#[test]
fn a_snapshot_that_is_being_read_stays_however_many_newer_ones_are_made() {
    for storage in TestStorage::both() {
        let mut replica = replica_with_jobs(&storage, 2);
        let snapshots = snapshots(&storage);
        let first = snapshots.create(&replica.tables).unwrap().manifest;
        let held = snapshots.pin(&first.id);
        for _ in 0..4 {
            replica.run(Command::Tick).unwrap();
            snapshots.create(&replica.tables).unwrap();
        }

        let file = &first.files[0].name;
        assert!(
            snapshots.read_chunk(&first.id, file, 0, 10).is_ok(),
            "{}: a pinned snapshot stays readable",
            storage.name
        );

        drop(held);
        replica.run(Command::Tick).unwrap();
        snapshots.create(&replica.tables).unwrap();
        assert!(snapshots.read_chunk(&first.id, file, 0, 10).is_err(), "{}", storage.name);
        assert_eq!(
            storage.engine.list(&storage.dir("snapshots")).unwrap().len(),
            4,
            "two snapshots and their manifests"
        );
    }
}

/// Checks that a transfer reuses the RocksDB table (SST) files that the receiver has from earlier
/// snapshots. `stream` takes the size and the maximum number of chunks, and returns whether the
/// transfer is complete.
#[test]
fn data_received_for_an_older_snapshot_is_not_sent_again() {
    let source = TestStorage::rocks();
    let target = TestStorage::rocks();
    let mut sender = replica_with_jobs(&source, 400);
    let sending = snapshots(&source);
    let first = sending.create(&sender.tables).unwrap().manifest;
    let receiving = snapshots(&target);
    let partial = receiving.receive(first.clone()).unwrap();

    // Receive one SST file of the first snapshot completely, and 1000 bytes of another.
    let mut large: Vec<_> = first.files.iter().filter(|file| file.name.ends_with(".sst")).collect();
    large.sort_by_key(|file| std::cmp::Reverse(file.len));
    let [complete_file, partial_file] = [&large[0], &large[1]];
    let all = sending.read_chunk(&first.id, &complete_file.name, 0, 1 << 24).unwrap();
    partial.write_chunk(&complete_file.name, 0, &all).unwrap();
    let some = sending.read_chunk(&first.id, &partial_file.name, 0, 1000).unwrap();
    partial.write_chunk(&partial_file.name, 0, &some).unwrap();
    drop(partial);

    // A newer snapshot shares both files, so those bytes count as received.
    sender.run(Command::Tick).unwrap();
    let second = sending.create(&sender.tables).unwrap();
    assert_ne!(second.manifest.id, first.id);

    let rest = receiving.receive(second.manifest.clone()).unwrap();
    assert_eq!(
        received_bytes(&rest),
        complete_file.len + 1000,
        "SST files shared by both snapshots are reused"
    );
    assert!(stream(&sending, &rest, 100_000, 1000));

    let received = rest.finish().unwrap();
    let target_tables = target.open_tables();
    receiving.install(&target_tables, &received).unwrap();
    assert_eq!(digest(&target_tables), digest(&sender.tables));

    let names = target.engine.list(&target.dir("snapshots")).unwrap();
    assert_eq!(names.len(), 2, "nothing is left of the first one: {names:?}");

    // A completely received snapshot is reused too, so the next one only transfers new files.
    sender.run(Command::Tick).unwrap();
    let third = sending.create(&sender.tables).unwrap();
    let rest = receiving.receive(third.manifest.clone()).unwrap();
    assert!(
        received_bytes(&rest) >= complete_file.len + partial_file.len,
        "{} of {} bytes are here",
        received_bytes(&rest),
        third.manifest.bytes()
    );

    assert!(stream(&sending, &rest, 100_000, 1000));
    receiving.install(&target_tables, &rest.finish().unwrap()).unwrap();
    assert_eq!(digest(&target_tables), digest(&sender.tables));
}

#[test]
fn a_concurrent_snapshot_never_contains_half_of_an_apply_call() {
    let storage = TestStorage::rocks();
    let mut replica = replica_with_jobs(&storage, 50);
    let snapshots = snapshots(&storage);
    let items: Vec<_> = (0..400).map(|_| replica.command_entry(Command::Tick)).collect();
    let created = std::thread::scope(|scope| {
        let tables = &replica.tables;
        let making =
            scope.spawn(|| (0..4).map(|_| snapshots.create(tables).unwrap()).collect::<Vec<_>>());
        for pair in items.chunks(2) {
            tables.apply(pair).unwrap();
        }
        making.join().unwrap()
    });

    let first = items[0].index;
    for snapshot in created {
        let at = snapshot.manifest.applied;
        assert_eq!((at + 1 - first) % 2, 0, "the snapshot splits one apply call: {at}");
        assert_eq!(snapshot.manifest.position, Some(format!("1.{at}").into_bytes()));
    }
}

/// Checks a race that a Jepsen run with crashing masters found. A master exited because it finished
/// its own, older snapshot between receiving and installing the leader's snapshot.
#[test]
fn an_older_snapshot_that_finishes_later_does_not_replace_a_newer_one() {
    let source = TestStorage::memory();
    let target = TestStorage::memory();
    let ahead = replica_with_jobs(&source, 3);
    let behind = replica_with_jobs(&target, 1);
    let sending = snapshots(&source);
    let own = snapshots(&target);
    let manifest = sending.create(&ahead.tables).unwrap().manifest;
    let receiving = own.receive(manifest.clone()).unwrap();
    assert!(stream(&sending, &receiving, 1 << 20, 100));

    let received = receiving.finish().unwrap();
    own.create(&behind.tables).unwrap();
    assert_eq!(own.current().as_ref(), Some(&received));

    own.install(&behind.tables, &received).unwrap();
    assert_eq!(digest(&behind.tables), digest(&ahead.tables));
}

#[test]
fn a_snapshot_that_comes_twice_leaves_the_first_copy_in_place() {
    let source = TestStorage::memory();
    let target = TestStorage::memory();
    let sending = snapshots(&source);

    let own = snapshots(&target);
    let manifest = sending.create(&replica_with_jobs(&source, 1).tables).unwrap().manifest;
    let marker = target.dir("snapshots").join(&manifest.id).join("marker");
    for _ in 0..2 {
        let receiving = own.receive(manifest.clone()).unwrap();
        assert!(stream(&sending, &receiving, 1 << 20, 100));
        receiving.finish().unwrap();
        target.engine.append_file(&marker, b"x").unwrap();
    }
    assert_eq!(target.engine.file_len(&marker).unwrap(), Some(2));
}
