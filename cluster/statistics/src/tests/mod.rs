//! Tests of whole stores, with a clock, a disk and a network that the tests control.

mod clock_jumps;
mod replication;
mod reports;
mod room;

use crate::cluster::Cluster;
use crate::error::StatisticsError;
use crate::feed::{FeedPosition, FeedScope};
use crate::handle::{Statistics, StoreConfig};
use crate::row::{DAY_MS, HOUR_MS, Resolution};
use crate::status::Refusal;
use saltern_consensus::raft::machine::DiskWork;
use saltern_store::kv::Engine;
use saltern_store::kv::memory::MemoryEngine;
use saltern_system::lock::Mutex;
use saltern_wire::io::Clock;
use saltern_wire::statistics::{
    CollectorProblem, Row, Schema, Series, SeriesKind, StatisticsReport, StatisticsVerdict,
};
use saltern_wire::{MasterId, MinionId, Ordinal};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const MINUTE_MS: u64 = 60_000;
/// The time at which each test begins, which is noon.
const START: u64 = 20_000 * DAY_MS + 12 * HOUR_MS;
const WEB: Ordinal = Ordinal(1);
const DB: Ordinal = Ordinal(2);

/// A clock that shows the given milliseconds since the Unix epoch.
struct TestClock(AtomicU64);

impl TestClock {
    fn start() -> Arc<Self> {
        Arc::new(Self(AtomicU64::new(START)))
    }

    fn advance(&self, ms: u64) {
        self.0.fetch_add(ms, Ordering::SeqCst);
    }
}

impl Clock for TestClock {
    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::SeqCst) - START)
    }

    fn wall_unix_micros(&self) -> u64 {
        self.0.load(Ordering::SeqCst) * 1000
    }
}

/// The facts that a test can change about a master's surroundings.
#[derive(Default)]
struct Conditions {
    /// The minion of each known ordinal, or `None` if its key was deleted.
    minions: BTreeMap<Ordinal, Option<MinionId>>,
    is_cut_off: bool,
    is_disk_low: bool,
    /// The number of further measurements that find the disk short.
    short_measurements: u32,
}

struct TestCluster {
    id: MasterId,
    clock: Arc<dyn Clock>,
    conditions: Mutex<Conditions>,
}

impl Cluster for TestCluster {
    fn id(&self) -> MasterId {
        self.id
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    fn agreed_now_ms(&self) -> Option<u64> {
        let is_cut_off = self.conditions.lock().is_cut_off;
        (!is_cut_off).then(|| self.clock.wall_unix_micros() / 1000)
    }

    fn is_obsolete(&self, ordinal: Ordinal, minion: &MinionId) -> bool {
        self.conditions.lock().minions.get(&ordinal).is_some_and(|own| own.as_ref() != Some(minion))
    }

    fn is_disk_low(&self) -> bool {
        self.conditions.lock().is_disk_low
    }

    fn disk_shortage_bytes(&self) -> u64 {
        let mut conditions = self.conditions.lock();
        let is_short = conditions.short_measurements > 0;
        conditions.short_measurements = conditions.short_measurements.saturating_sub(1);
        u64::from(is_short)
    }
}

/// The store of one master.
struct Master {
    store: Statistics,
    cluster: Arc<TestCluster>,
}

impl Master {
    fn in_memory(number: u64, clock: &Arc<TestClock>) -> Self {
        Self::open(number, clock, MemoryEngine::new(), Path::new("/data"), u64::MAX)
    }

    fn open(
        number: u64,
        clock: &Arc<TestClock>,
        engine: impl Engine,
        dir: &Path,
        bytes_max: u64,
    ) -> Self {
        let clock = Arc::clone(clock) as Arc<dyn Clock>;
        let cluster =
            Arc::new(TestCluster { id: MasterId(number), clock, conditions: Mutex::default() });
        let store = Statistics::closed(
            StoreConfig { bytes_max },
            Arc::clone(&cluster) as Arc<dyn Cluster>,
            Arc::new(engine),
            dir,
            DiskWork::InPlace,
        );
        store.repair();
        Self { store, cluster }
    }

    /// Has the host `ordinal` send `report`.
    async fn send(
        &self,
        ordinal: Ordinal,
        report: StatisticsReport,
    ) -> Result<StatisticsVerdict, StatisticsError> {
        self.store.receive(ordinal, minion(ordinal), report).await
    }

    /// Has the host `ordinal`, whose clock is right, send one row for each of `times`.
    async fn send_rows(&self, ordinal: Ordinal, times: &[u64]) {
        let report = report(self.store.now_ms(), &schema("load"), times);
        assert_eq!(self.send(ordinal, report).await.unwrap(), StatisticsVerdict::Done);
    }

    /// Gives the host `ordinal` one row for each of `times`, however old.
    fn insert(&self, ordinal: Ordinal, times: &[u64]) {
        let rows: Vec<_> = times.iter().map(|&time| (time, vec![time as f64])).collect();
        let schema = schema(&format!("of_{}", ordinal.0));
        let interval = Duration::from_millis(MINUTE_MS);
        self.store.insert(ordinal, &minion(ordinal), &schema, interval, &rows, &[]).unwrap();
    }

    /// Returns the times of all rows of the host `ordinal`.
    fn times(&self, ordinal: Ordinal, resolution: Resolution) -> Vec<u64> {
        let rows = self.store.rows(ordinal, 0, u64::MAX, resolution).unwrap();
        rows.iter().map(|row| row.time_ms).collect()
    }

    /// Returns the times of all rows in the feed.
    fn listed(&self, scope: FeedScope) -> Vec<u64> {
        let page = self.store.feed(FeedPosition::default(), usize::MAX, scope).unwrap();
        page.entries.iter().map(|entry| entry.row.time_ms).collect()
    }

    fn refused(&self, refusal: Refusal) -> u64 {
        self.store.status().rows_refused.get(&refusal).copied().unwrap_or(0)
    }
}

fn minion(ordinal: Ordinal) -> MinionId {
    MinionId::new(format!("host-{}", ordinal.0)).unwrap()
}

/// Returns a schema with the one series `name`.
fn schema(name: &str) -> Schema {
    Schema { series: vec![Series::new(name, &[], SeriesKind::Gauge)] }
}

/// Returns a report that is sent at `now_ms`, with a row for each of `times`. Each row has its time
/// as every value.
fn report(now_ms: u64, schema: &Schema, times: &[u64]) -> StatisticsReport {
    let row = |&sampled_ms: &u64| Row {
        sampled_ms,
        schema: schema.id(),
        values: vec![sampled_ms as f64; schema.series.len()],
    };
    StatisticsReport {
        now_ms,
        interval_ms: MINUTE_MS,
        schemas: vec![schema.clone()],
        rows: times.iter().map(row).collect(),
        problems: Vec::new(),
    }
}

/// Returns `count` times that are `step_ms` apart and end with `last_ms`.
fn times_until(last_ms: u64, step_ms: u64, count: u64) -> Vec<u64> {
    (0..count).rev().map(|back| last_ms - back * step_ms).collect()
}

fn problem() -> CollectorProblem {
    CollectorProblem { source: "munin plugin \"df\"".into(), message: "it hangs".into() }
}
