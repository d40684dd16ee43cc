//! Tests of retention: expired job results are purged, their disk space is freed, and reads stay
//! fast meanwhile.
//!
//! The test suite runs a short form. `RETENTION_RETURNS=1000000 cargo nextest run -p saltern-store
//! --no-capture retention` writes that many returns and prints its measurements.
//! `RETENTION_BYTES=1000` makes each return longer.

use crate::world::{
    TestReplica, TestStorage, accept_key, bootstrap, job, minion_id, outcome, return_parts, sign,
    submit_key,
};
use saltern_store::command::{Command, JobCommand};
use saltern_store::{CommittedEntry, Snapshots, StoreHealth, Tables};
use saltern_wire::{JobId, LogicalTime, Ordinal};
use serde_json::json;
use std::path::Path;
use std::time::Duration;

/// The number of minions in the test cluster.
const MINIONS: u32 = 500;

/// The number of returns that are written unless `RETENTION_RETURNS` is set.
const DEFAULT_RETURNS: u64 = 50_000;

/// Returns the wall-clock time. It is only used to measure durations.
fn now() -> Duration {
    std::time::UNIX_EPOCH.elapsed().unwrap()
}

/// Returns the total size of all files below `dir`, in bytes. Files that the engine removes
/// meanwhile count as empty.
fn disk_use(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_use(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => 0,
        Err(error) => panic!("{}: {error}", entry.path().display()),
    };
    entries.map(size).sum()
}

/// Creates a bootstrapped replica with [`MINIONS`] accepted minions.
fn populated(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    for number in 1..=MINIONS {
        let name = format!("web{number}.example.org");
        let items =
            [replica.command_entry(submit_key(&name)), replica.command_entry(accept_key(&name))];
        replica.tables.apply(&items).unwrap();
    }
    replica
}

/// Returns pseudo-random text that is unique to job number `slot` and minion number `number`. The
/// environment variable `RETENTION_BYTES` sets its length.
fn noise(slot: u64, number: u32) -> String {
    let bytes = std::env::var("RETENTION_BYTES").map_or(64, |text| text.parse().unwrap());
    let mut noise = vec![0; bytes / 2];
    blake3::Hasher::new()
        .update(format!("{slot} of {number}").as_bytes())
        .finalize_xof()
        .fill(&mut noise);
    noise.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Opens a job for all minions, records a return from each, and returns the job's id. `slot` is a
/// number that distinguishes jids created at the same time.
fn run_job(replica: &mut TestReplica, slot: u64) -> JobId {
    let ordinals: Vec<u32> = (1..=MINIONS).collect();
    let new_job = job(replica.now, slot, &ordinals, 60_000);
    let opening = replica.command_entry(Command::Job(JobCommand::Open { job: sign(&new_job) }));

    // Make every return different, because identical ones would compress to almost nothing.
    let make_return = |number: u32| {
        let word = noise(slot, number);
        let result = outcome(&format!("Linux web{number} 6.12.0 #1 SMP x86_64 {word}"), true);
        (Ordinal(number), return_parts(new_job.jid, &result).remove(0).into())
    };
    let returns = ordinals.iter().map(|number| make_return(*number)).collect();
    let recording = replica.command_entry(Command::Job(JobCommand::Record { returns }));
    replica.tables.apply(&[opening, recording]).unwrap();
    new_job.jid
}

/// Returns the time that it takes to read the newest 100 jobs, the job `jid` and 50 of its returns.
fn time_reads(tables: &Tables, jid: &JobId) -> Duration {
    let begin = now();
    tables.jobs(None, 100, false).unwrap();
    tables.job(jid).unwrap();
    tables.returns_after(jid, None, 50).unwrap();
    now().saturating_sub(begin)
}

/// Applies one `Tick` command per simulated second until all jobs are purged. Returns the number of
/// ticks and the duration of the slowest one.
fn tick_until_purged(replica: &mut TestReplica) -> (u32, Duration) {
    let mut ticks = 0;
    let mut longest = Duration::ZERO;
    while !replica.tables.jobs(None, 1, false).unwrap().is_empty() {
        replica.advance_seconds(1);
        let items: Vec<CommittedEntry> = vec![replica.command_entry(Command::Tick)];
        let begin = now();
        replica.tables.apply(&items).unwrap();
        longest = longest.max(now().saturating_sub(begin));
        ticks += 1;
        assert!(ticks < 100_000, "purging does not finish");
    }
    (ticks, longest)
}

/// Stores many job returns in RocksDB, lets them expire, and checks that their disk space is freed.
/// With `RETENTION_RETURNS` set, stores that many and prints timings as JSON.
#[test]
fn purging_many_returns_frees_their_disk_space() {
    let requested_returns =
        std::env::var("RETENTION_RETURNS").ok().map(|text| text.parse::<u64>().unwrap());
    let jobs = requested_returns.unwrap_or(DEFAULT_RETURNS) / u64::from(MINIONS);
    let storage = TestStorage::rocks();
    let mut replica = populated(&storage);
    let dir = storage.dir("state");
    let newest = run_job(&mut replica, 0);
    replica.tables.flush().unwrap();

    // Reopen before measuring the baseline. The engine keeps some files for each opening, and these
    // are there at the end too.
    drop(replica.tables);
    replica.tables = storage.open_tables();
    let start_bytes = disk_use(&dir);
    let read_start = time_reads(&replica.tables, &newest);

    // Write all returns.
    let begin = now();
    let mut newest = newest;
    for slot in 1..=jobs {
        replica.advance_seconds(1);
        newest = run_job(&mut replica, slot % 100);
    }

    let write_time = now().saturating_sub(begin);
    replica.tables.flush().unwrap();
    let full_bytes = disk_use(&dir);
    let read_full = time_reads(&replica.tables, &newest);
    assert!(
        full_bytes > start_bytes + 20 * jobs * u64::from(MINIONS),
        "{full_bytes} bytes are too few for {jobs} jobs"
    );

    // Time a snapshot and a restart with full tables.
    let begin = now();
    let snapshots = storage.dir("snapshots");
    let created = Snapshots::open(storage.engine.clone(), &snapshots, StoreHealth::new())
        .unwrap()
        .create(&replica.tables)
        .unwrap();
    let snapshot = now().saturating_sub(begin);
    drop(replica.tables);
    let begin = now();
    replica.tables = storage.open_tables();
    let reopen_time = now().saturating_sub(begin);
    assert_eq!(created.manifest.applied, replica.tables.applied_index());
    storage.engine.remove(&snapshots).unwrap();

    // Let the retention time pass, purge all jobs, and compact the tables.
    replica.advance_seconds(26 * 3600);
    let (ticks, longest) = tick_until_purged(&mut replica);
    let begin = now();
    while replica.tables.reclaim().unwrap() {}
    let reclaim_time = now().saturating_sub(begin);
    let newest = run_job(&mut replica, 7);
    replica.tables.flush().unwrap();

    let end_bytes = disk_use(&dir);
    let read_end = time_reads(&replica.tables, &newest);
    if requested_returns.is_some() {
        let measurements = json!({
            "name": "retention",
            "returns": jobs * u64::from(MINIONS),
            "start_bytes": start_bytes,
            "full_bytes": full_bytes,
            "end_bytes": end_bytes,
            "write_s": write_time.as_secs_f64(),
            "snapshot_s": snapshot.as_secs_f64(),
            "reopen_s": reopen_time.as_secs_f64(),
            "ticks": ticks,
            "longest_tick_s": longest.as_secs_f64(),
            "reclaim_s": reclaim_time.as_secs_f64(),
            "read_start_s": read_start.as_secs_f64(),
            "read_full_s": read_full.as_secs_f64(),
            "read_end_s": read_end.as_secs_f64(),
        });
        println!("{measurements}");
    }

    // Disk use must be back within 20 % of the baseline.
    assert!(
        end_bytes <= start_bytes + start_bytes / 5,
        "{start_bytes} bytes at the start, {full_bytes} with the returns, {end_bytes} at the end"
    );
}

/// Checks that deleting expired jobs in ranges spares the jobs between them. Finished jobs are kept
/// for 24 hours. `reclaim` compacts the deleted ranges, and returns whether there was anything to
/// do.
#[test]
fn a_retained_job_between_purged_ones_stays_intact() {
    for storage in TestStorage::both() {
        let mut replica = populated(&storage);
        let mut jids = Vec::new();
        for slot in 0..12 {
            replica.advance_seconds(60);
            // Jobs 3 and 8 get no returns yet. Job 3 stays open, and job 8 finishes almost a day
            // after the others.
            let jid = if slot % 5 == 3 {
                replica.open_job(slot, &[1, 2])
            } else {
                run_job(&mut replica, slot)
            };
            jids.push(jid);
        }

        let open = jids[3];
        let late = jids[8];
        let accepted =
            vec![(open, Ordinal(1)), (late, Ordinal(1)), (open, Ordinal(2)), (late, Ordinal(2))];
        replica.run(Command::Job(JobCommand::Accept { accepted })).unwrap();
        replica.advance_seconds(23 * 3600);

        for ordinal in [1, 2] {
            let part = return_parts(late, &outcome("late", true)).remove(0);
            replica
                .run(Command::Job(JobCommand::Record {
                    returns: vec![(Ordinal(ordinal), part.into())],
                }))
                .unwrap();
        }

        // After 25 hours only those two jobs remain.
        replica.advance_seconds(2 * 3600);
        replica.run(Command::Tick).unwrap();
        let retained: Vec<_> =
            replica.tables.jobs(None, 99, false).unwrap().iter().map(|job| job.jid).collect();
        assert_eq!(retained, [late, open], "{}", storage.name);
        assert_eq!(replica.tables.returns(&late).unwrap().len(), 2);
        assert_eq!(replica.tables.job(&open).unwrap().unwrap().accepted.len(), 2);
        for jid in jids.iter().filter(|jid| !retained.contains(jid)) {
            assert_eq!(replica.tables.returns(jid).unwrap(), [], "{}", storage.name);
            assert_eq!(replica.tables.progress(jid).unwrap(), []);
        }

        // Reclaiming covers the purged jobs once, and does not change any row.
        let before = replica.tables.digest().unwrap();
        assert!(replica.tables.reclaim().unwrap());
        assert!(
            replica.tables.reclaim().unwrap(),
            "the second call covers the jobs purged since opening"
        );
        assert!(!replica.tables.reclaim().unwrap(), "nothing is left");
        assert_eq!(replica.tables.digest().unwrap(), before);

        replica.advance_seconds(24 * 3600);
        replica.run(Command::Tick).unwrap();
        let retained: Vec<_> =
            replica.tables.jobs(None, 99, false).unwrap().iter().map(|job| job.jid).collect();
        assert_eq!(retained, [open], "{}", storage.name);
        assert_eq!(replica.tables.name_of(Ordinal(1)), Some(minion_id("web1.example.org")));
    }
}

#[test]
fn a_job_is_purged_exactly_when_due_and_at_most_an_hour_late() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web1"]);
    replica.advance_seconds(3600);
    let jid = replica.open_job(1, &[1]);
    replica
        .run(Command::Job(JobCommand::Record {
            returns: vec![(Ordinal(1), return_parts(jid, &outcome("x", true)).remove(0).into())],
        }))
        .unwrap();
    let due = replica.tables.next_due().unwrap().unwrap();
    let done = replica.tables.job(&jid).unwrap().unwrap().done.unwrap();
    let late = due.since(done.plus(Duration::from_secs(24 * 3600)));
    assert!(late <= Duration::from_secs(3600), "{late:?}");

    replica.now = LogicalTime::from_unix_micros(due.unix_micros() - 1_000);
    replica.run(Command::Tick).unwrap();
    assert!(replica.tables.job(&jid).unwrap().is_some(), "the job was purged too early");

    replica.now = due;
    replica.run(Command::Tick).unwrap();
    assert!(replica.tables.job(&jid).unwrap().is_none(), "the job must be purged when due");
}

#[test]
fn the_first_page_of_jobs_costs_the_same_however_many_there_are() {
    let storage = TestStorage::rocks();
    let mut replica = populated(&storage);
    for slot in 0..5_000_u64 {
        replica.advance_seconds(1);
        replica.open_job(slot % 100, &[1 + u32::try_from(slot % 500).unwrap()]);
    }

    replica.tables.flush().unwrap();

    // Compare the best of five interleaved runs. If reading a page scanned all jobs, it would take
    // as long as reading all of them.
    let time = |jobs: usize| {
        let begin = now();
        assert_eq!(replica.tables.jobs(None, jobs, false).unwrap().len(), jobs);
        now().saturating_sub(begin)
    };
    let (pages, all): (Vec<_>, Vec<_>) = (0..5).map(|_| (time(100), time(5_000))).unzip();
    let page = pages.iter().min();
    let all = all.iter().min();
    assert!(page < all, "the first page took {page:?}, all 5,000 jobs {all:?}");

    let before = replica.tables.jobs(None, 4_900, false).unwrap().last().unwrap().jid;
    assert_eq!(
        replica.tables.jobs(Some(before), 1_000, false).unwrap().len(),
        100,
        "the last page is there as well"
    );
}
