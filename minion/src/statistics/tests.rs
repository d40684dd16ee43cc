//! Tests of the timing of samples, of the schema's changes, and of the backlog with its spool.

use super::*;
use crate::modules::Args;
use crate::testing::MemoryDisk;
use saltern_wire::cast;
use saltern_wire::io::Disk;
use saltern_wire::limits::SERIES_MAX;
use saltern_wire::statistics::{Row, Series, SeriesKind};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The wall clock time at which the monotonic clock shows zero. It is a full minute.
const START_MS: u64 = 1_798_000_020_000;

const SPOOL_DIR: &str = "statistics";

/// A backlog that gets one row a minute. The value of a row is the minute of its sample.
struct TestBacklog {
    disk: Arc<MemoryDisk>,
    backlog: Backlog,
    columns: Columns,
    /// The minute of the newest sample.
    minute: u64,
}

impl TestBacklog {
    fn new() -> Self {
        let disk = Arc::new(MemoryDisk::default());
        let backlog = Backlog::open(disk.clone(), SPOOL_DIR.into());
        Self { disk, backlog, columns: Columns::default(), minute: 0 }
    }

    /// Takes a sample of the series `name` in each of `minutes`, without sending it.
    fn sample(&mut self, name: &str, minutes: Range<u64>) {
        for minute in minutes {
            self.minute = minute;
            let now = at(Duration::from_secs(minute * 60));
            let arranged = self.columns.arrange(&[(gauge(name), minute as f64)], now.monotonic);
            let row = Row {
                sampled_ms: now.wall_ms,
                schema: arranged.schema.id,
                values: arranged.values,
            };
            self.backlog.push(row, arranged.schema, now);
        }
    }

    /// Takes a sample in each of `minutes`, which a master acknowledges at once.
    fn sample_and_deliver(&mut self, minutes: Range<u64>) {
        for minute in minutes {
            self.sample("a", minute..minute + 1);
            assert_eq!(self.deliver(), [minute]);
        }
    }

    /// Sends everything to a master that acknowledges it, and returns the minutes of the rows.
    fn deliver(&mut self) -> Vec<u64> {
        let mut minutes = Vec::new();
        while let Some(batch) = self.backlog.next_batch() {
            assert!((1..=60).contains(&batch.rows.len()));
            assert!(batch.rows.iter().all(|row| row.schema == batch.rows[0].schema));
            assert!(batch.schema.is_none_or(|schema| schema.id() == batch.rows[0].schema));

            minutes.extend(batch.rows.iter().map(|row| (row.sampled_ms - START_MS) / 60_000));
            self.backlog.handle_acknowledged(self.now());
        }
        minutes
    }

    fn lose_session(&mut self) {
        self.backlog.handle_session_over(self.now());
    }

    /// Starts again from what is on the disk.
    fn crash(&mut self) {
        self.backlog = Backlog::open(self.disk.clone(), SPOOL_DIR.into());
    }

    fn files(&self) -> Vec<String> {
        self.disk.list(Path::new(SPOOL_DIR)).expect("listed")
    }

    fn now(&self) -> Duration {
        Duration::from_secs(self.minute * 60)
    }
}

fn at(monotonic: Duration) -> Moment {
    Moment { monotonic, wall_ms: START_MS + cast::millis(monotonic) }
}

fn gauge(name: &str) -> Series {
    Series::new(name, &[], SeriesKind::Gauge)
}

fn all_of(minutes: Range<u64>) -> Vec<u64> {
    minutes.collect()
}

/// Arranges a sample of the series `names` at `minute`. Returns each column as `name=value`, and
/// the number of series that were left out.
fn arrange(columns: &mut Columns, minute: u64, names: &[&str]) -> (String, usize) {
    let values: Vec<_> = names.iter().map(|name| (gauge(name), 1.0)).collect();
    let arranged = columns.arrange(&values, Duration::from_secs(minute * 60));

    let schema = arranged.schema.unpack();
    assert_eq!(schema.validate(), Ok(()));
    assert_eq!(schema.series.len(), arranged.values.len());
    let cells = schema.series.iter().zip(arranged.values);
    let cells: Vec<String> = cells.map(|(series, value)| format!("{series}={value}")).collect();
    (cells.join(" "), arranged.left_out)
}

/// Returns the times of the first five samples of the minion `id`, in milliseconds.
fn sample_times(id: &str) -> Vec<u64> {
    let mut timing = Timing::new(&id.parse().expect("an id"), Duration::from_secs(60));
    let mut times = Vec::new();
    for _ in 0..5 {
        times.push(cast::millis(timing.due()));
        timing.handle_sample(at(timing.due()));
    }
    times
}

#[test]
fn two_samples_come_at_once_and_the_rest_are_spread_over_the_interval() {
    let mut seconds_in_use = BTreeSet::new();
    for number in 0..1000 {
        let times = sample_times(&format!("web-{number}"));

        assert_eq!(times[..2], [0, 10_000]);
        assert!((15_000..75_000).contains(&times[2]), "{times:?}");
        assert_eq!([times[3] - times[2], times[4] - times[3]], [60_000; 2]);
        seconds_in_use.insert(times[2] / 1000);
    }
    assert_eq!(seconds_in_use.len(), 60);
}

#[test]
fn a_new_series_waits_until_the_schema_is_ten_minutes_old() {
    let mut columns = Columns::default();
    assert_eq!(arrange(&mut columns, 0, &["a"]), ("a=1".into(), 0));
    assert_eq!(arrange(&mut columns, 9, &["b", "a"]), ("a=1".into(), 1));
    assert_eq!(arrange(&mut columns, 10, &["b", "a"]), ("b=1 a=1".into(), 0));
    assert_eq!(arrange(&mut columns, 19, &["a", "b", "c"]), ("b=1 a=1".into(), 1));
}

#[test]
fn a_series_that_vanishes_keeps_its_column_for_an_hour() {
    let mut columns = Columns::default();
    arrange(&mut columns, 0, &["a", "b"]);

    assert_eq!(arrange(&mut columns, 20, &["b"]).0, "a=NaN b=1");
    assert_eq!(arrange(&mut columns, 21, &["a", "b"]).0, "a=1 b=1");
    assert_eq!(arrange(&mut columns, 30, &["b", "c"]).0, "b=1 c=1 a=NaN");
    assert_eq!(arrange(&mut columns, 80, &["b", "c"]).0, "b=1 c=1 a=NaN");
    assert_eq!(arrange(&mut columns, 81, &["b", "c"]).0, "b=1 c=1");
}

#[test]
fn series_that_a_master_would_refuse_are_left_out_and_counted() {
    let many: Vec<String> = (0..SERIES_MAX + 20).map(|number| format!("m{number}")).collect();
    let names: Vec<&str> =
        ["not valid"].into_iter().chain(many.iter().map(String::as_str)).collect();

    let (cells, left_out) = arrange(&mut Columns::default(), 0, &names);

    assert!(cells.starts_with("m0=1 ") && cells.ends_with(" m499=1"), "{cells}");
    assert_eq!(left_out, 21);
}

#[test]
fn a_new_master_gets_the_last_ten_minutes_and_nothing_is_written() {
    let mut host = TestBacklog::new();
    host.sample_and_deliver(0..30);

    host.lose_session();

    assert_eq!(host.deliver(), all_of(20..30));
    host.sample_and_deliver(30..32);
    assert!(host.files().is_empty());
}

#[test]
fn the_schema_is_sent_once_in_a_session_and_when_the_master_asks() {
    let mut host = TestBacklog::new();
    let has_schema =
        |host: &mut TestBacklog| host.backlog.next_batch().expect("a batch").schema.is_some();
    host.sample_and_deliver(0..1);
    host.sample("a", 1..2);

    assert!(!has_schema(&mut host));
    assert!(host.backlog.next_batch().is_none(), "one batch is in flight");
    assert!(host.backlog.handle_unknown_schema());
    assert!(has_schema(&mut host));
    assert!(!host.backlog.handle_unknown_schema(), "sending it again at once would not help");

    host.deliver();
    host.lose_session();
    assert!(has_schema(&mut host));
}

#[test]
fn the_rows_of_a_partition_survive_a_restart_and_a_change_of_the_schema() {
    let mut host = TestBacklog::new();
    host.sample_and_deliver(0..15);
    host.lose_session();
    host.sample("a", 15..100);
    host.sample("b", 100..130);

    host.backlog.handle_stop();
    host.crash();

    assert_eq!(host.deliver(), all_of(5..130));
}

#[test]
fn a_crash_during_a_partition_loses_only_the_newest_row() {
    let mut host = TestBacklog::new();
    host.sample("a", 0..20);
    host.crash();
    assert_eq!(host.deliver(), all_of(0..19));
}

#[test]
fn a_delivered_spool_is_sent_again_for_ten_minutes_and_then_deleted() {
    let mut host = TestBacklog::new();
    host.sample("a", 0..90);
    assert_eq!(host.deliver(), all_of(0..90));

    host.sample_and_deliver(90..95);
    host.lose_session();
    assert_eq!(host.deliver(), all_of(0..95));

    host.sample_and_deliver(95..100);
    assert!(host.files().is_empty());
}

#[test]
fn rows_that_are_added_while_their_segment_is_in_flight_are_not_lost() {
    let mut host = TestBacklog::new();
    host.sample("a", 0..5);
    assert_eq!(host.backlog.next_batch().expect("a batch").rows.len(), 4);

    host.sample("a", 5..7);
    host.backlog.handle_acknowledged(host.now());

    assert_eq!(host.deliver(), [4, 5, 6]);
}

#[test]
fn the_spool_holds_a_day() {
    let mut host = TestBacklog::new();
    host.sample("a", 0..30 * 60);
    assert_eq!(host.deliver(), all_of(5 * 60..30 * 60));
}

#[test]
fn a_torn_write_loses_no_row() {
    let mut host = TestBacklog::new();
    host.sample("a", 0..5);
    host.disk.tear_next_write();
    host.sample("a", 5..10);
    assert_eq!(host.deliver(), all_of(0..10));
}

#[test]
fn a_damaged_segment_costs_only_its_own_rows() {
    let mut host = TestBacklog::new();
    host.sample("a", 0..70);
    let first = Path::new(SPOOL_DIR).join(&host.files()[0]);
    host.disk.replace(&first, b"garbage").expect("written");

    assert_eq!(host.deliver(), all_of(60..70));
    assert_eq!(host.files().len(), 1);
}

#[test]
fn rejected_rows_do_not_block_the_later_ones() {
    let mut host = TestBacklog::new();
    host.sample("a", 0..62);

    host.backlog.next_batch().expect("a batch");
    host.backlog.handle_rejected();

    assert_eq!(host.deliver(), [60, 61]);
}

#[test]
fn the_function_fails_before_the_first_sample() {
    let error = NewestRow::awaiting_first().show(&Args::default()).expect_err("no sample");
    assert!(error.to_string().contains("has not finished its first sample"), "{error}");
}
