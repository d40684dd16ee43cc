//! Tests of the scheduler's decisions and of its run log, without an agent.

use super::*;
use crate::testing::MemoryDisk;
use saltern_system::clock::SystemEntropy;
use saltern_wire::job::ScheduledRun;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::path::Path;

/// The time at which the tests start: 2026-11-23 00:00:00 UTC.
const START_MS: u64 = 1_795_392_000_000;
const MINUTE_MS: u64 = 60_000;
const PATH: &str = "/data/scheduled_runs";

/// Opens a scheduler without schedules on `disk`, with a key that repeats the byte `key`.
fn open(disk: &Arc<MemoryDisk>, key: u8) -> Scheduler {
    let minion = MinionId::new("web-1").unwrap();
    let sealer = Sealer::new([key; 32]);
    Scheduler::open(minion, disk.clone(), PATH.into(), sealer, Arc::new(SystemEntropy)).unwrap()
}

/// Opens a scheduler on `disk` at `now_ms`, with the schedule `a` that has the keys `timing`.
fn start(disk: &Arc<MemoryDisk>, timing: &Value, now_ms: u64) -> Scheduler {
    let mut scheduler = open(disk, 1);
    define(&mut scheduler, timing, now_ms);
    scheduler
}

fn define(scheduler: &mut Scheduler, timing: &Value, now_ms: u64) {
    let mut entry = timing.clone();
    entry["function"] = json!("test.ping");
    let entries = BTreeMap::from([("a".to_owned(), MinionSchedule::parse("a", &entry).unwrap())]);
    scheduler.define(&Schedules { enabled: true, entries }, &TimeZone::UTC, now_ms);
}

fn run_of(scheduler: &Scheduler, due_ms: u64) -> Run {
    let report = RunReport {
        run: scheduler.next_local_jid(due_ms),
        call: scheduler.schedule("a").unwrap().call.clone(),
        scheduled: ScheduledRun { name: "a".into(), due_ms, metadata: Map::new() },
        returners: Vec::new(),
        age_ms: 0,
    };
    Run { report, return_job: true }
}

/// Begins all runs that are due `minute` minutes after the start, and returns their due times in
/// minutes after the start.
fn runs_at(scheduler: &mut Scheduler, minute: u64) -> Vec<u64> {
    let mut minutes = Vec::new();
    while let Some(due) = scheduler.take_due(START_MS + minute * MINUTE_MS, &|_| 0) {
        scheduler.begin(run_of(scheduler, due.due_ms)).unwrap();
        minutes.push((due.due_ms - START_MS) / MINUTE_MS);
    }
    minutes
}

fn status(scheduler: &Scheduler) -> RunStatus {
    scheduler.status("a", 0).unwrap()
}

#[test]
fn a_schedule_without_times_is_never_due() {
    let disk = Arc::new(MemoryDisk::default());
    let mut scheduler = start(&disk, &json!({"run_on_start": true}), START_MS);

    assert!(runs_at(&mut scheduler, 60).is_empty());
    assert_eq!(status(&scheduler).missed, 0);
    assert!(scheduler.schedule("a").is_ok());
}

#[test]
fn a_minion_without_schedules_writes_nothing() {
    let disk = Arc::new(MemoryDisk::default());
    let mut scheduler = open(&disk, 1);

    scheduler.define(&Schedules::default(), &TimeZone::UTC, START_MS);
    scheduler.sync().unwrap();

    assert_eq!(scheduler.wake_ms(START_MS), None);
    assert_eq!(disk.read(Path::new(PATH), 1).unwrap(), None);
    assert_eq!(
        scheduler.schedule("a").unwrap_err(),
        "this minion has no valid schedule with that name; see schedule.list"
    );
}

#[test]
fn a_restart_neither_repeats_an_occurrence_nor_shifts_the_interval() {
    let disk = Arc::default();
    let timing = json!({"minutes": 10});
    assert_eq!(runs_at(&mut start(&disk, &timing, START_MS), 0), [0]);

    let mut scheduler = start(&disk, &timing, START_MS + MINUTE_MS);

    assert!(runs_at(&mut scheduler, 1).is_empty());
    assert_eq!(scheduler.wake_ms(START_MS + MINUTE_MS), Some(START_MS + 10 * MINUTE_MS));
    assert_eq!(runs_at(&mut scheduler, 11), [10]);
}

#[test]
fn run_on_start_runs_at_each_start_of_the_agent_but_not_at_a_reload() {
    let disk = Arc::default();
    let timing = json!({"minutes": 10, "run_on_start": true});
    assert_eq!(runs_at(&mut start(&disk, &timing, START_MS), 0), [0]);

    let mut scheduler = start(&disk, &timing, START_MS + MINUTE_MS);
    assert_eq!(runs_at(&mut scheduler, 1), [1]);

    define(&mut scheduler, &timing, START_MS + 2 * MINUTE_MS);
    assert!(runs_at(&mut scheduler, 2).is_empty());
}

#[test]
fn a_disabled_schedule_misses_nothing() {
    let mut scheduler = start(&Arc::default(), &json!({"minutes": 1, "enabled": false}), START_MS);
    assert!(runs_at(&mut scheduler, 30).is_empty());
    assert_eq!(status(&scheduler).next_run_ms, None);
    assert_eq!(
        scheduler.skip("a", START_MS, None).unwrap_err(),
        "the schedule is disabled; enable it first"
    );

    define(&mut scheduler, &json!({"minutes": 1}), START_MS + 30 * MINUTE_MS);

    assert_eq!(runs_at(&mut scheduler, 30), [30]);
    assert_eq!(status(&scheduler).missed, 0);
}

#[test]
fn occurrences_during_a_downtime_follow_the_policy() {
    for (policy, expected) in [("once", &[30][..]), ("all", &[10, 20, 30]), ("skip", &[])] {
        let timing = json!({"cron": "*/10 * * * *", "missed": policy});
        let mut scheduler = start(&Arc::default(), &timing, START_MS);

        assert_eq!(runs_at(&mut scheduler, 35), expected, "{policy}");
        assert_eq!(status(&scheduler).missed, 3 - expected.len() as u64, "{policy}");
    }
}

#[test]
fn maxrunning_drops_an_occurrence_unless_the_policy_is_all() {
    let busy = |_: &str| 1;
    let mut scheduler = start(&Arc::default(), &json!({"minutes": 1}), START_MS);
    assert_eq!(scheduler.take_due(START_MS, &busy), None);
    assert!(runs_at(&mut scheduler, 0).is_empty());
    assert_eq!(scheduler.take_misses(), [("a".to_owned(), STILL_RUNNING.to_owned())]);
    assert_eq!(scheduler.count_missed(), 1);
    scheduler.handle_started("a", START_MS);
    assert_eq!(scheduler.count_missed(), 0, "a later run makes up for the missed one");

    let mut scheduler = start(&Arc::default(), &json!({"minutes": 1, "missed": "all"}), START_MS);
    assert_eq!(scheduler.take_due(START_MS, &busy), None);
    assert_eq!(scheduler.wake_ms(START_MS), None, "the end of the earlier run wakes the agent");
    assert_eq!(runs_at(&mut scheduler, 0), [0]);
}

#[test]
fn a_run_waits_for_its_splay() {
    let timing = json!({"hours": 1, "splay": {"start": 60, "end": 120}});
    let mut scheduler = start(&Arc::default(), &timing, START_MS);

    let start_ms = scheduler.wake_ms(START_MS).unwrap();

    assert!((MINUTE_MS..=2 * MINUTE_MS).contains(&(start_ms - START_MS)));
    assert_eq!(status(&scheduler).next_run_ms, Some(start_ms));
    assert_eq!(scheduler.take_due(start_ms - 1, &|_| 0), None);
    assert_eq!(scheduler.take_due(start_ms, &|_| 0).unwrap().due_ms, START_MS);
}

#[test]
fn a_cursor_from_a_clock_that_was_ahead_is_repaired_only_if_a_master_agrees() {
    let day_ms = 24 * 60 * MINUTE_MS;
    let timing = json!({"cron": "*/10 * * * *"});
    let mut scheduler = start(&Arc::default(), &timing, START_MS + day_ms);

    scheduler.handle_cluster_time(START_MS, START_MS + day_ms);
    assert!(runs_at(&mut scheduler, 10).is_empty(), "the minion's clock is the wrong one");

    scheduler.handle_cluster_time(START_MS, START_MS);
    assert_eq!(runs_at(&mut scheduler, 10), [10]);
}

#[test]
fn an_occurrence_can_be_skipped_or_postponed() {
    let disk = Arc::default();
    let timing = json!({"cron": "*/10 * * * *"});
    let mut scheduler = start(&disk, &timing, START_MS);
    let at = |minute: u64| START_MS + minute * MINUTE_MS;

    scheduler.skip("a", at(10), None).unwrap();
    scheduler.skip("a", at(20), Some(at(25))).unwrap();
    assert_eq!(
        scheduler.skip("a", at(31), None).unwrap_err(),
        "no run of this schedule is due at that time; schedule.show_next_fire_time shows the next \
         one"
    );
    scheduler.sync().unwrap();

    let mut scheduler = start(&disk, &timing, START_MS);
    assert_eq!(status(&scheduler).next_run_ms, Some(at(25)));
    let runs: Vec<u64> = (0..=30).flat_map(|minute| runs_at(&mut scheduler, minute)).collect();
    assert_eq!(runs, [25, 30]);
    assert_eq!(status(&scheduler).missed, 0);

    let refusal = (4..200).find_map(|tens| scheduler.skip("a", at(tens * 10), None).err());
    assert_eq!(
        refusal.unwrap(),
        "100 runs of this schedule are already skipped or postponed; disable the schedule instead"
    );
}

#[test]
fn a_report_keeps_its_number_and_its_turn_across_a_restart() {
    let disk = Arc::default();
    let timing = json!({"minutes": 1});
    let mut scheduler = start(&disk, &timing, START_MS);
    runs_at(&mut scheduler, 0);
    runs_at(&mut scheduler, 1);
    let ids: Vec<JobId> = scheduler.runs().collect();
    let sent = scheduler.next_report(Some(ids[1])).unwrap().unwrap();

    let mut scheduler = start(&disk, &timing, START_MS);
    assert_eq!(scheduler.next_report(Some(ids[0])).unwrap(), Some(sent));

    scheduler.end(ids[1], None);
    let (number, report) = scheduler.next_report(Some(ids[0])).unwrap().unwrap();
    assert_eq!((number, report.run), (2, ids[0]));
}

#[test]
fn a_run_that_cannot_be_recorded_does_not_begin() {
    let disk: Arc<MemoryDisk> = Arc::default();
    let timing = json!({"minutes": 1});
    let mut scheduler = start(&disk, &timing, START_MS);

    disk.tear_next_write();
    let refusal = scheduler.begin(run_of(&scheduler, START_MS)).unwrap_err();

    assert!(refusal.starts_with("cannot record the run in the minion's data directory: "));
    assert!(refusal.ends_with("; check the directory's free space and permissions"));
    assert_eq!(runs_at(&mut scheduler, 0), [0]);
    assert_eq!(start(&disk, &timing, START_MS).runs().count(), 1);
}

#[test]
fn a_damaged_run_log_starts_the_schedules_again_and_keeps_the_readable_runs() {
    let disk: Arc<MemoryDisk> = Arc::default();
    let timing = json!({"cron": "* * * * *"});
    let mut scheduler = start(&disk, &timing, START_MS);
    runs_at(&mut scheduler, 1);
    runs_at(&mut scheduler, 2);
    let mut bytes = disk.read(Path::new(PATH), u64::MAX).unwrap().unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    disk.replace(Path::new(PATH), &bytes).unwrap();

    let mut scheduler = start(&disk, &timing, START_MS + 2 * MINUTE_MS);

    assert!(runs_at(&mut scheduler, 2).is_empty());
    assert_eq!(scheduler.runs().count(), 1);
}

#[test]
fn the_backlog_and_the_run_log_are_bounded() {
    let disk: Arc<MemoryDisk> = Arc::default();
    let mut scheduler = start(&disk, &json!({"minutes": 1}), START_MS);
    let large_run = |scheduler: &Scheduler| {
        let mut run = run_of(scheduler, START_MS);
        run.report.call.arguments.push("x".repeat(30_000).into());
        run
    };

    let refusal = (0..200).find_map(|_| scheduler.begin(large_run(&scheduler)).err()).unwrap();
    assert!(
        refusal.ends_with(
            " earlier runs are still waiting to be reported; check that the minion is connected \
             and that the cluster has a quorum"
        ),
        "{refusal}"
    );

    for _ in 0..500 {
        let oldest = scheduler.runs().next().unwrap();
        scheduler.end(oldest, None);
        scheduler.begin(large_run(&scheduler)).unwrap();
    }
    let bytes = disk.read(Path::new(PATH), u64::MAX).unwrap().unwrap().len();
    assert!(bytes < 3 * UNREPORTED_BYTES_MAX, "{bytes}");
}

#[test]
fn the_arguments_and_the_metadata_of_a_run_are_sealed_on_disk() {
    let disk: Arc<MemoryDisk> = Arc::default();
    let mut scheduler = start(&disk, &json!({"minutes": 1}), START_MS);
    let mut run = run_of(&scheduler, START_MS);
    run.report.call.arguments.push("hunter2".into());
    run.report.call.keywords.insert("password".into(), "hunter2".into());
    run.report.scheduled.metadata.insert("token".into(), "hunter2".into());
    let id = run.report.run;

    scheduler.begin(run.clone()).unwrap();

    let bytes = disk.read(Path::new(PATH), u64::MAX).unwrap().unwrap();
    assert!(!String::from_utf8_lossy(&bytes).contains("hunter2"));
    assert_eq!(open(&disk, 1).run(id), Some(&run));
    let arguments = open(&disk, 2).run(id).unwrap().report.call.arguments.clone();
    assert_eq!(arguments, ["(omitted: the minion's key has changed)"]);
}

#[test]
fn a_run_that_is_overdue_at_a_boot_still_waits_for_its_splay() {
    let disk = Arc::default();
    let timing = json!({"hours": 1, "splay": {"start": 600, "end": 1200}});
    let mut scheduler = start(&disk, &timing, START_MS);
    assert_eq!(runs_at(&mut scheduler, 20), [0]);

    let mut scheduler = start(&disk, &timing, START_MS + 150 * MINUTE_MS);

    assert!(runs_at(&mut scheduler, 159).is_empty());
    assert_eq!(runs_at(&mut scheduler, 170), [120]);
}
