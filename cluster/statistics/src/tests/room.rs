//! Tests of expiry, of the limits of disk space, and of disks that fail.

use super::*;
use saltern_store::dir::STATISTICS;
use saltern_store::kv::rocks::RocksEngine;

/// Returns the number of rows of `WEB` in the database, including expired ones that reads hide.
fn stored(master: &Master, resolution: Resolution) -> usize {
    let now_ms = master.store.now_ms();
    let mut count = 0;
    let counted = master.store.with_database(|database| {
        database.for_each_row(resolution, WEB, START - 35 * DAY_MS, now_ms, |_, _| {
            count += 1;
            Ok(())
        })
    });
    counted.unwrap();
    count
}

/// Gives `WEB` a row for each of `times`, with 100 values that do not compress.
fn insert_noise(master: &Master, times: &[u64]) {
    let series = (0..100).flat_map(|number| schema(&format!("m{number}")).series);
    let schema = Schema { series: series.collect() };
    let noise = |time: u64| (0..100).map(|number| ((time + number) as f64).sin()).collect();
    let rows: Vec<(u64, Vec<f64>)> = times.iter().map(|&time| (time, noise(time))).collect();
    let interval = Duration::from_millis(MINUTE_MS);
    master.store.insert(WEB, &minion(WEB), &schema, interval, &rows, &[]).unwrap();
}

#[test]
fn a_dead_host_keeps_all_rows_for_two_days_and_some_for_35_days() {
    let clock = TestClock::start();
    let master = Master::in_memory(1, &clock);
    master.insert(WEB, &times_until(START - MINUTE_MS, MINUTE_MS, 60));
    let after = |ms| {
        clock.advance(ms);
        master.store.keep_up().unwrap();
        (stored(&master, Resolution::Fine), stored(&master, Resolution::Coarse))
    };

    assert_eq!(after(47 * HOUR_MS), (60, 2));
    assert_eq!(after(2 * HOUR_MS), (0, 2));
    assert!(master.store.feed(FeedPosition::default(), 1, FeedScope::All).unwrap().gap);

    assert_eq!(after(32 * DAY_MS), (0, 2));
    let newest = master.store.newest(WEB).unwrap().unwrap();
    assert_eq!(newest.row.time_ms, START - MINUTE_MS);

    assert_eq!(after(3 * DAY_MS), (0, 0));
    assert!(master.store.hosts().is_empty());
    after(HOUR_MS);
    assert_eq!(master.store.schema(newest.row.schema).unwrap(), None);
}

#[test]
fn a_wrong_clock_on_a_master_that_is_cut_off_deletes_nothing() {
    let clock = TestClock::start();
    let master = Master::in_memory(1, &clock);
    master.insert(WEB, &[START]);

    master.cluster.conditions.lock().is_cut_off = true;
    clock.advance(100 * DAY_MS);
    master.store.keep_up().unwrap();

    assert_eq!((stored(&master, Resolution::Fine), stored(&master, Resolution::Coarse)), (1, 1));
}

#[test]
fn at_the_size_limit_the_oldest_rows_go_first_and_their_files_shrink() {
    const BYTES_MAX: u64 = 1024 * 1024;
    let dir = tempfile::tempdir().unwrap();
    let master = Master::open(1, &TestClock::start(), RocksEngine, dir.path(), BYTES_MAX);
    let times = times_until(START, 30 * MINUTE_MS, 34 * 48);
    insert_noise(&master, &times);

    master.store.keep_up().unwrap();

    let status = master.store.status();
    assert!(status.evictions > 0 && !status.is_full, "{status:?}");
    let kept = master.times(WEB, Resolution::Coarse);
    assert!(kept.len() > 10 * 48 && kept.len() < times.len(), "{} rows", kept.len());
    assert!(times.ends_with(&kept));

    // Closing the database ends any compaction, whose files would count twice.
    drop(master);
    let files = std::fs::read_dir(dir.path().join(STATISTICS)).unwrap().flatten();
    let tables = files.filter(|file| file.file_name().to_string_lossy().ends_with(".sst"));
    let bytes: u64 = tables.map(|file| file.metadata().unwrap().len()).sum();
    assert!(bytes > 0 && bytes <= BYTES_MAX, "{bytes} bytes in files, {status:?}");
}

#[tokio::test]
async fn a_short_disk_costs_the_oldest_rows_which_are_not_taken_again() {
    let master = Master::in_memory(1, &TestClock::start());
    let times = times_until(START, HOUR_MS, 6);
    master.send_rows(WEB, &times).await;

    master.cluster.conditions.lock().short_measurements = 2;
    master.store.keep_up().unwrap();
    master.send_rows(WEB, &times).await;

    assert_eq!(master.times(WEB, Resolution::Fine), times[2..]);
    assert_eq!(master.refused(Refusal::TooOld), 2);
    assert_eq!(master.store.status().evictions, 2);
}

#[test]
fn making_room_also_deletes_the_schemas_of_the_deleted_rows() {
    let master = Master::in_memory(1, &TestClock::start());
    let interval = Duration::from_millis(MINUTE_MS);
    for (name, days) in [("gone", 9), ("kept", 9), ("kept", 8), ("newest", 0)] {
        let offset_ms = if name == "kept" { HOUR_MS } else { 0 };
        let rows = [(START - days * DAY_MS + offset_ms, vec![1.0])];
        master.store.insert(WEB, &minion(WEB), &schema(name), interval, &rows, &[]).unwrap();
    }

    master.cluster.conditions.lock().short_measurements = 1;
    master.store.keep_up().unwrap();

    let is_stored = |name: &str| master.store.schema(schema(name).id()).unwrap().is_some();
    assert_eq!(["gone", "kept", "newest"].map(is_stored), [false, true, true]);
}

#[tokio::test]
async fn without_room_new_rows_stay_on_the_minion_until_there_is_room() {
    let master = Master::in_memory(1, &TestClock::start());
    master.send_rows(WEB, &[START]).await;
    let is_shed = async || {
        let result = master.send(DB, report(START, &schema("load"), &[START])).await;
        matches!(result, Err(StatisticsError::Shed))
    };

    master.cluster.conditions.lock().is_disk_low = true;
    assert!(is_shed().await);

    // The present hour is never deleted, so deleting does not help.
    *master.cluster.conditions.lock() = Conditions { short_measurements: 1, ..Default::default() };
    master.store.keep_up().unwrap();
    assert!(master.store.status().is_full && is_shed().await);

    master.store.keep_up().unwrap();
    assert!(!is_shed().await);
    assert_eq!(master.store.hosts(), [(WEB, START), (DB, START)]);
}

#[tokio::test]
async fn a_restart_keeps_the_rows_and_continues_the_feed() {
    let clock = TestClock::start();
    let dir = tempfile::tempdir().unwrap();
    let open = || Master::open(1, &clock, RocksEngine, dir.path(), u64::MAX);
    let master = open();
    master.send_rows(WEB, &[START - MINUTE_MS]).await;
    let cursor = master.store.feed_head();
    drop(master);

    let master = open();
    master.send_rows(WEB, &[START - MINUTE_MS, START]).await;

    assert_eq!(master.times(WEB, Resolution::Fine), [START - MINUTE_MS, START]);
    let page = master.store.feed(cursor, 9, FeedScope::All).unwrap();
    assert_eq!(page.entries.iter().map(|entry| entry.row.time_ms).collect::<Vec<_>>(), [START]);
}

#[tokio::test]
async fn a_database_that_does_not_open_is_replaced() {
    let clock = TestClock::start();
    let dir = tempfile::tempdir().unwrap();
    let open = || Master::open(1, &clock, RocksEngine, dir.path(), u64::MAX);
    open().insert(DB, &[START]);

    std::fs::write(dir.path().join(STATISTICS).join("CURRENT"), "nonsense").unwrap();
    let master = open();
    master.send_rows(WEB, &[START]).await;

    assert_eq!(master.store.status().resets, 1);
    assert_eq!(master.store.hosts(), [(WEB, START)]);
}

#[test]
fn damage_that_a_read_finds_is_reported_and_then_replaced() {
    let master = Master::in_memory(1, &TestClock::start());
    master.insert(WEB, &[START]);
    master.store.with_database(|database| database.save_record("cursor/a", vec![1])).unwrap();

    let result = master.store.cursor("a");
    assert!(matches!(result, Err(StatisticsError::Store(_))), "{result:?}");
    assert!(!master.store.status().is_available);

    master.store.keep_up().unwrap();
    let status = master.store.status();
    assert!(status.is_available && status.resets == 1, "{status:?}");
    assert!(master.store.hosts().is_empty());
}

#[test]
fn a_database_that_is_only_inaccessible_is_kept_and_opened_later() {
    let clock = TestClock::start();
    let engine = MemoryEngine::new();
    let open = || Master::open(1, &clock, engine.clone(), Path::new("/data"), u64::MAX);
    let holder = open();
    holder.insert(WEB, &[START]);

    let master = open();
    let result = master.store.newest(WEB);
    assert!(matches!(result, Err(StatisticsError::Unavailable(_))), "{result:?}");

    drop(holder);
    master.store.keep_up().unwrap();
    assert_eq!(master.store.hosts(), [(WEB, START)]);
}
