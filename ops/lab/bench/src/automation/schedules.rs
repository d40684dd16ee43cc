//! Measures how late the cluster's scheduled jobs are, and what idle schedules cost.

use super::{Arguments, MINION, Observer, push_config};
use crate::figure::{Figure, LimitKind};
use crate::fleet::testbed::FLEET_TIMEOUT;
use crate::idle::SETTLE_TIME;
use crate::threads::ThreadCounters;
use anyhow::Context;
use saltern_api_types::endpoints::{Endpoint, ListJobs};
use saltern_api_types::query::JobListQuery;
use saltern_fleet::bring_up::Cluster;
use saltern_fleet::measure::percentile;
use saltern_system::clock::SystemClock;
use saltern_wire::Map;
use saltern_wire::io::Clock;
use serde_json::json;
use std::time::Duration;

/// The number of schedules whose lateness is measured. All of them are due in the same moment of
/// each second.
const BUSY_SCHEDULES: usize = 10;

/// The number of idle schedules. A cluster can have no more definitions.
const IDLE_SCHEDULES: u64 = 1_000;

/// Returns the duration of a measurement, in seconds.
fn seconds(arguments: &Arguments) -> u8 {
    if arguments.quick { 10 } else { 30 }
}

/// Measures the 99th percentile of the time from a job's due time until its return. The job is
/// `test.ping`, so its start on the minion precedes the return by a few milliseconds.
pub(super) async fn lateness(cluster: &Cluster, arguments: &Arguments) -> anyhow::Result<Figure> {
    let entry = json!({
        "function": "test.ping", "tgt": MINION, "seconds": 1, "run_on_start": false,
        "missed": "all", "maxrunning": 100,
    });
    let schedules: Map =
        (0..BUSY_SCHEDULES).map(|number| (format!("busy-{number}"), entry.clone())).collect();
    let mut observer = Observer::open(cluster).await?;
    push_config(cluster, json!({"schedule": schedules})).await?;

    let clock = SystemClock::new();
    let mut late_ms = Vec::new();
    while late_ms.len() < BUSY_SCHEDULES * usize::from(seconds(arguments)) {
        let cause = observer.next("ret", FLEET_TIMEOUT).await?;
        let due_ms = cause.and_then(|cause| cause.due_ms).context("no scheduled job returned")?;
        late_ms.push(clock.wall_unix_micros() as f64 / 1e3 - due_ms as f64);
    }

    let figure = Figure::new("schedule_late_p99_ms", percentile(late_ms, 99), "ms");
    Ok(figure.with_goal(LimitKind::AtMost, 50.0))
}

/// Defines schedules of which none is due for hours. Measures the CPU usage of the busiest master,
/// and counts the log entries that are written meanwhile.
pub(super) async fn idle(cluster: &Cluster, arguments: &Arguments) -> anyhow::Result<[Figure; 2]> {
    let hour = (SystemClock::new().wall_unix_micros() / 3_600_000_000 + 12) % 24;
    let schedule = |number: u64| {
        let cron = format!("{} {hour} * * *", number % 60);
        let entry =
            json!({"function": "test.ping", "tgt": "*", "cron": cron, "timezone": "Europe/Berlin"});
        (format!("idle-{number}"), entry)
    };
    let schedules: Map = (0..IDLE_SCHEDULES).map(schedule).collect();
    push_config(cluster, json!({"schedule": schedules})).await?;
    tokio::time::sleep(SETTLE_TIME).await;

    let first_entry = log_index(cluster).await?;
    let masters = cluster.fleet.masters.iter().filter_map(|master| master.process.as_ref());
    let before: Vec<_> =
        masters.map(|master| (master.id(), ThreadCounters::read([master.id()]))).collect();
    let clock = SystemClock::new();
    tokio::time::sleep(Duration::from_secs(seconds(arguments).into())).await;

    let used_ns = |(id, before): &(u32, ThreadCounters)| -> u64 {
        ThreadCounters::read([*id]).since(before).values().map(|usage| usage.cpu_ns).sum()
    };
    let busiest = Duration::from_nanos(before.iter().map(used_ns).max().unwrap_or_default());
    let percent = 100.0 * busiest.as_secs_f64() / clock.monotonic().as_secs_f64();
    let entries = log_index(cluster).await?.saturating_sub(first_entry);

    // Even without schedules, an idle cluster writes one entry a minute.
    let cpu = Figure::new("idle_schedules_cpu_percent", percent, "%");
    let log = Figure::new("idle_schedules_log_entries", entries as f64, "entries");
    Ok([cpu.with_goal(LimitKind::AtMost, 1.0), log.with_goal(LimitKind::AtMost, 1.0)])
}

/// Returns the index of the last log entry that the first master has applied.
async fn log_index(cluster: &Cluster) -> anyhow::Result<u64> {
    Ok(cluster
        .client(0)
        .send(ListJobs.query(&JobListQuery { limit: Some(1), ..JobListQuery::default() }))
        .await?
        .log_index
        .0)
}
