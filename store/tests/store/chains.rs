//! Tests of the chain hash, the running hash by which replicas detect divergence. It is the same on
//! every replica, whatever the engine and the grouping of entries, and it differs once a row
//! differs.

use crate::world::{
    TestReplica, TestStorage, accept_job, accept_key, bootstrap, digest, job, outcome,
    record_return, report_mine, return_parts, set_setting, sign, submit_key,
};
use saltern_store::command::{Command, JobCommand};
use saltern_store::kv::{Batch, Direction, KeyRange, Table};
use saltern_store::{CommittedEntry, Payload, Snapshots, StoreHealth, Tables};
use saltern_wire::{JobId, LogicalTime};
use serde_json::json;

/// Builds, but does not apply, log entries that accept 20 minions and then run 12 rounds, each with
/// a job and a `Tick` command.
fn sample_log(replica: &mut TestReplica) -> Vec<CommittedEntry> {
    let mut entries =
        vec![replica.command_entry(bootstrap()), replica.entry(Payload::Membership(vec![1, 2, 3]))];
    for number in 0..20 {
        let name = format!("web{number}");
        entries.push(replica.command_entry(submit_key(&name)));
        entries.push(replica.command_entry(accept_key(&name)));
    }

    for round in 0..12 {
        replica.advance_seconds(30);
        let new_job = job(replica.now, round, &[1, 2, 3], 10_000);
        entries.push(replica.command_entry(Command::Job(JobCommand::Open { job: sign(&new_job) })));
        entries.push(replica.command_entry(accept_job(new_job.jid, 1)));
        entries.push(replica.command_entry(record_return(
            2,
            return_parts(new_job.jid, &outcome(&format!("round {round}"), true)),
        )));
        entries.push(replica.command_entry(report_mine(
            3,
            "network.ip_addrs",
            Some(json!([round])),
            (1, round),
        )));
        entries.push(replica.command_entry(Command::Tick));
        entries.push(replica.entry(Payload::Blank));
    }

    entries
}

#[test]
fn the_hash_does_not_depend_on_engine_grouping_or_restarts() {
    let mut first_result = None;
    for storage in TestStorage::both() {
        let mut writer = TestReplica::new(&TestStorage::memory());
        let items = sample_log(&mut writer);
        for group_size in [1, 7, items.len()] {
            let dir = storage.dir(&format!("grouped-{group_size}"));
            let open = || Tables::open(storage.engine.clone(), &dir, StoreHealth::new()).unwrap();
            let mut tables = open();
            for (number, items) in items.chunks(group_size).enumerate() {
                tables.apply(items).unwrap();
                if number == 3 {
                    tables.flush().unwrap();
                    drop(tables);
                    tables = open();
                }
            }

            let result = (tables.hash_samples(), digest(&tables));
            assert_eq!(result.0.len(), 12, "one for every tick");
            assert_eq!(
                *first_result.get_or_insert(result.clone()),
                result,
                "{} by {group_size}",
                storage.name
            );
        }
    }
}

#[test]
fn a_tick_records_a_sample_of_the_hash() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(bootstrap()).unwrap();
    replica.run(Command::Tick).unwrap();
    let samples = replica.tables.hash_samples();
    assert_eq!(
        replica.tables.try_hash_samples().as_ref(),
        Some(&samples),
        "nothing is being applied"
    );
    assert_eq!(samples.iter().map(|sample| sample.index).collect::<Vec<_>>(), [2]);
}

/// Flips a bit in row `number` of `table`. It writes through the engine, so all checksums stay
/// valid.
fn corrupt_row(storage: &TestStorage, table: Table, number: usize) {
    let kv = storage.engine.open_state(&storage.dir("state").join("state-1")).unwrap();
    let rows = kv.scan(table, &KeyRange::all(), Direction::Forward, usize::MAX).unwrap();
    let (key, mut row) = rows[number].clone();
    let last = row.len() - 1;
    row[last] ^= 1;
    let mut batch = Batch::default();
    batch.put(table, key, row);
    kv.write(batch).unwrap();
    kv.flush().unwrap();
}

/// Changes one row of a replica while keeping its checksums valid. Only the scrub can detect that:
/// each `Tick` command adds some stored rows to a running hash that replicas compare. Each case is
/// a table and the number of the row to change.
#[test]
fn a_row_that_no_command_reads_shows_within_one_round_of_the_scrub() {
    for (table, number) in
        [(Table::Returns, 5), (Table::Mine, 0), (Table::Progress, 11), (Table::Requests, 0)]
    {
        for storage in TestStorage::both() {
            // Two replicas apply the same entries.
            let healthy_storage = TestStorage::memory();
            let mut replicas = [TestReplica::new(&storage), TestReplica::new(&healthy_storage)];
            for replica in &mut replicas {
                let items = sample_log(replica);
                replica.tables.apply(&items).unwrap();

                // Use a request id, so that the table of requests has a row.
                let item = replica.request_entry(
                    Some(saltern_wire::RequestId::from_bytes([4; 16])),
                    set_setting("job_ttl_ms", json!(7)),
                );
                replica.tables.apply(&[item]).unwrap();
                replica.tables.flush().unwrap();
            }

            // Close one replica's tables by swapping in others, corrupt a row, and reopen them.
            let [corrupted, healthy] = &mut replicas;
            let health = StoreHealth::new();
            corrupted.tables = Tables::open(
                TestStorage::memory().engine,
                &storage.dir("elsewhere"),
                health.clone(),
            )
            .unwrap();
            corrupt_row(&storage, table, number);
            corrupted.tables =
                Tables::open(storage.engine.clone(), &storage.dir("state"), health.clone())
                    .unwrap();

            // Each tick adds some stored rows to the running hash (the scrub), so the replicas'
            // hashes soon differ.
            let mut hashes_differ = false;
            for _ in 0..4 {
                for replica in [&mut *corrupted, &mut *healthy] {
                    let tick = replica.command_entry(Command::Tick);
                    replica.tables.apply(&[tick]).unwrap();
                }
                let newest = |replica: &TestReplica| *replica.tables.hash_samples().last().unwrap();
                assert_eq!(newest(corrupted).index, newest(healthy).index);
                hashes_differ |= newest(corrupted) != newest(healthy);
            }

            assert!(
                hashes_differ,
                "{}: a corrupt row of {} was not detected",
                storage.name,
                table.name()
            );
            assert_eq!(
                health.corruption(),
                None,
                "the checksums are valid, so only comparing hashes detects it"
            );
            corrupted.tables.mark_diverged("its hash at entry 9 is another one");
            assert!(health.corruption().unwrap().contains("entry 9"));
            assert!(
                corrupted.tables.jobs(None, 1, false).is_err(),
                "a diverged replica refuses reads"
            );
        }
    }
}

/// Checks that a replica which installs a snapshot takes over the sender's running hash (the
/// chain), which replicas compare to detect divergence.
#[test]
fn the_hash_travels_with_a_snapshot() {
    for (source, target) in [
        (TestStorage::memory(), TestStorage::memory()),
        (TestStorage::rocks(), TestStorage::rocks()),
    ] {
        let mut sender = TestReplica::new(&source);
        let items = sample_log(&mut sender);
        sender.tables.apply(&items).unwrap();

        // Create a snapshot, and transfer it to an empty replica.
        let source_snapshots =
            Snapshots::open(source.engine.clone(), &source.dir("snapshots"), StoreHealth::new())
                .unwrap();
        let snapshot = source_snapshots.create(&sender.tables).unwrap();
        assert!(snapshot.manifest.chain.is_some());

        let target_snapshots =
            Snapshots::open(target.engine.clone(), &target.dir("snapshots"), StoreHealth::new())
                .unwrap();
        let incoming = target_snapshots.receive(snapshot.manifest.clone()).unwrap();
        for piece in incoming.missing().unwrap() {
            let bytes = source_snapshots
                .read_chunk(&snapshot.manifest.id, &piece.file, 0, 1 << 24)
                .unwrap();
            incoming.write_chunk(&piece.file, 0, &bytes).unwrap();
        }

        let installed = target.open_tables();
        target_snapshots.install(&installed, &incoming.finish().unwrap()).unwrap();
        assert_eq!(installed.hash_samples(), sender.tables.hash_samples());

        // Both replicas continue the hash from the same value.
        let tick = sender.command_entry(Command::Tick);
        for tables in [&sender.tables, &installed] {
            tables.apply(std::slice::from_ref(&tick)).unwrap();
        }

        assert_eq!(
            installed.hash_samples(),
            sender.tables.hash_samples(),
            "{}: both replicas continue with the same hash",
            source.name
        );
    }
}

#[test]
fn the_scrub_wraps_around_and_every_tick_has_a_new_hash() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(bootstrap()).unwrap();
    for number in 0..600 {
        replica.run(submit_key(&format!("web{number:03}"))).unwrap();
    }

    let before = digest(&replica.tables);
    let mut seen = Vec::new();
    for _ in 0..12 {
        replica.run(Command::Tick).unwrap();
        seen.push(replica.tables.hash_samples().last().unwrap().hash);
    }

    seen.sort_unstable();
    seen.dedup();
    assert_eq!(seen.len(), 12, "every entry has a hash of its own");
    assert_ne!(digest(&replica.tables), before);
    assert!(
        replica.tables.job(&JobId::mint(LogicalTime::ZERO, 1)).unwrap().is_none(),
        "the tables are still readable"
    );
}
