//! Tests of remote write, with a store in memory and a receiver that decodes each request.

use super::protocol::{Verdict, WriteRequest};
use super::*;
use crate::database::{Added, Arrival, NewRow};
use crate::row::StoredRow;
use prost::Message;
use saltern_system::lock::Mutex;
use saltern_wire::statistics::{Schema, Series, SeriesKind};
use saltern_wire::{MinionId, Ordinal};

/// The time at which each test begins, in Unix milliseconds.
const START_MS: u64 = 1_800_000_000_000;

/// A clock that moves only when the test says so.
#[derive(Default)]
struct ManualClock(Mutex<Duration>);

impl Clock for ManualClock {
    fn monotonic(&self) -> Duration {
        *self.0.lock()
    }

    fn wall_unix_micros(&self) -> u64 {
        START_MS * 1000 + saltern_wire::cast::micros(self.monotonic())
    }
}

/// A sample, as its host and its age in seconds at the start of the test.
type HostAndAge = (String, u64);

/// A function that returns the error with which a receiver responds to a sample, if any.
type Objection = fn(&str, u64) -> Option<(u16, &'static str)>;

/// A receiver that refuses a whole request for one sample, as Prometheus does.
#[derive(Default)]
struct Server {
    stored: Vec<HostAndAge>,
    /// The labels of the last series that was offered.
    labels: Vec<(String, String)>,
    requests: usize,
    /// The status of all responses, if the server takes nothing.
    status: Option<u16>,
    objection: Option<Objection>,
}

impl Receiver for Arc<Mutex<Server>> {
    async fn post(&self, body: Vec<u8>) -> Result<Reply, PostError> {
        let mut server = self.lock();
        server.requests += 1;
        if let Some(status) = server.status {
            return Ok(Reply { status, body: "hunter2".into() });
        }

        let message = snap::raw::Decoder::new().decompress_vec(&body).expect("Snappy");
        let mut samples = Vec::new();
        for series in WriteRequest::decode(message.as_slice()).expect("a request").timeseries {
            let instance = series.labels.iter().find(|label| label.name == "instance");
            let host = instance.expect("an instance").value.clone();
            let ages = series.samples.iter().map(|each| START_MS - each.timestamp.unsigned_abs());
            samples.extend(ages.map(|age_ms| (host.clone(), age_ms / 1000)));
            server.labels = series.labels.into_iter().map(|each| (each.name, each.value)).collect();
        }

        let objection = server.objection.unwrap_or(|_, _| None);
        if let Some((status, body)) = samples.iter().find_map(|(host, age)| objection(host, *age)) {
            return Ok(Reply { status, body: body.into() });
        }
        server.stored.extend(samples);
        Ok(Reply { status: 204, body: String::new() })
    }
}

/// One master with its receiver.
struct Master {
    clock: Arc<ManualClock>,
    statistics: Statistics,
    server: Arc<Mutex<Server>>,
    progress: Progress,
    sender: Sender<Arc<Mutex<Server>>>,
}

impl Master {
    /// Starts a master that has an old row, and runs its first round.
    async fn start() -> Self {
        let clock = Arc::new(ManualClock::default());
        let statistics = Statistics::in_memory(clock.clone());
        let mut master = Self::on(clock, statistics, Arc::default());
        master.receive(9999, 60);
        master.round(&[]).await;
        master
    }

    fn on(clock: Arc<ManualClock>, statistics: Statistics, server: Arc<Mutex<Server>>) -> Self {
        let progress = Progress::default();
        let job = "node".to_owned();
        let sender =
            Sender::new(statistics.clone(), server.clone(), job, clock.clone(), progress.clone());
        Self { clock, statistics, server, progress, sender }
    }

    /// Returns the id of another master, which is higher than this master's.
    fn peer(&self, number: u64) -> MasterId {
        MasterId(self.statistics.id().0 + number)
    }

    /// Stores a row that is `age` seconds old from the minion `web-NUMBER`.
    fn receive(&self, number: u32, age: u64) {
        self.store(number, age, Arrival::Minion(self.statistics.id()));
    }

    /// Stores a copy of such a row, which `master` has received.
    fn copy(&self, number: u32, age: u64, master: MasterId) {
        self.store(number, age, Arrival::Feed(master, FeedPosition(1)));
    }

    fn store(&self, number: u32, age: u64, arrival: Arrival) {
        let labels = [("instance", "db-1"), ("Zone", "a"), ("job", "other")];
        let series = vec![
            Series::new("size", &labels, SeriesKind::Gauge),
            Series::new("missing", &[], SeriesKind::Gauge),
        ];
        let schema = Schema { series };
        let time_ms = START_MS - age * 1000;
        let values = vec![1.0, f64::NAN];

        let new = NewRow {
            ordinal: Ordinal(number),
            minion: &MinionId::new(format!("web-{number}")).expect("an id"),
            row: &StoredRow { time_ms, sampled_ms: time_ms, schema: schema.id(), values },
            schema: Some(&schema),
            interval_ms: 60_000,
            problems: &[],
            arrival,
        };
        assert_eq!(self.statistics.add(&new, START_MS).expect("a store"), Added::Stored);
    }

    /// Runs a round ten seconds later. `peers` has the masters that respond, each with its lag in
    /// seconds. Returns the samples that the receiver has stored in this round.
    async fn round(&mut self, peers: &[(MasterId, u64)]) -> Vec<HostAndAge> {
        *self.clock.0.lock() += Duration::from_secs(10);
        let statuses = peers.iter().map(|&(id, lag)| (id, caught_up(lag))).collect();
        let peers = Peers { asked_at: self.clock.monotonic(), statuses };

        self.sender.run_round(&peers).await;
        std::mem::take(&mut self.server.lock().stored)
    }

    fn status(&self) -> RemoteWriteStatus {
        self.progress.status(self.clock.monotonic()).expect("a status")
    }

    fn dropped(&self) -> Vec<(DropReason, u64)> {
        self.progress.counts().expect("counts").dropped_rows.into_iter().collect()
    }
}

/// Returns the status of a master that last caught up `seconds` ago.
fn caught_up(seconds: u64) -> RemoteWriteStatus {
    RemoteWriteStatus { lag_ms: seconds * 1000, has_caught_up: true, ..Default::default() }
}

fn samples(numbers_and_ages: &[(u32, u64)]) -> Vec<HostAndAge> {
    numbers_and_ages.iter().map(|(number, age)| (format!("web-{number}"), *age)).collect()
}

#[tokio::test]
async fn new_rows_are_sent_once_and_in_order_with_the_labels_of_their_session() {
    let mut master = Master::start().await;
    master.receive(1, 60);
    master.receive(1, 120);

    assert_eq!(master.round(&[]).await, samples(&[(1, 120), (1, 60)]));
    assert_eq!(master.round(&[]).await, samples(&[]));

    let expected = [
        ("Zone", "a"),
        ("__name__", "size"),
        ("exported_instance", "db-1"),
        ("exported_job", "other"),
        ("instance", "web-1"),
        ("job", "node"),
    ];
    let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert_eq!(master.server.lock().labels, expected);
}

#[tokio::test]
async fn rows_wait_for_a_receiver_that_is_down_even_across_a_restart() {
    let mut master = Master::start().await;
    (1..=700).for_each(|number| master.receive(number, 60));

    // A receiver that refuses even an empty request has no objection to the rows.
    for status in [503, 429, 401, 404, 400] {
        master.server.lock().status = Some(status);
        master.round(&[]).await;
        let expected = format!("the receiver responded with HTTP status {status}");
        assert_eq!(master.status().failure, Some(expected));
    }
    assert_eq!(master.status().lag_ms, 50_000);
    assert!(master.dropped().is_empty());

    let mut master = Master::on(master.clock, master.statistics, Arc::default());
    assert_eq!(master.round(&[]).await.len(), 700);
    assert_eq!(master.server.lock().requests, 3);
    assert_eq!(master.status(), caught_up(0));
}

#[tokio::test]
async fn a_refused_batch_is_split_and_only_the_rows_at_fault_are_dropped() {
    let mut master = Master::start().await;
    master.server.lock().objection = Some(|host, age| match (host, age) {
        ("web-2", _) => Some((400, "too many labels")),
        ("web-3", 120) => Some((400, "out of order sample\n")),
        _ => None,
    });
    for number in 1..=3 {
        master.receive(number, 120);
        master.receive(number, 60);
    }

    assert_eq!(master.round(&[]).await, samples(&[(1, 120), (1, 60), (3, 60)]));
    assert_eq!(master.dropped(), [(DropReason::Late, 1), (DropReason::Refused, 2)]);
    assert_eq!(master.status().recent_drops, [DropReason::Late, DropReason::Refused]);

    *master.clock.0.lock() += Duration::from_secs(3600);
    assert_eq!(master.round(&[]).await, samples(&[]));
    assert_eq!(master.status(), caught_up(0));
}

#[tokio::test]
async fn rows_that_are_too_old_for_prometheus_cost_few_requests_and_block_nothing() {
    let mut master = Master::start().await;
    master.server.lock().objection =
        Some(|_, age| (age > 3600).then_some((500, "too old sample\n")));
    (1..=50).for_each(|number| master.receive(number, 7200 + u64::from(number)));
    master.receive(51, 60);

    assert_eq!(master.round(&[]).await, samples(&[(51, 60)]));
    assert_eq!(master.dropped(), [(DropReason::Late, 50)]);
    assert_eq!(master.server.lock().requests, 4);
}

#[tokio::test]
async fn one_host_at_fault_does_not_cost_a_request_for_each_other_host() {
    let mut master = Master::start().await;
    master.server.lock().objection = Some(|host, _| (host == "web-7").then_some((400, "no")));
    (1..=250).for_each(|number| master.receive(number, 60));

    assert_eq!(master.round(&[]).await.len(), 249);
    assert_eq!(master.dropped(), [(DropReason::Refused, 1)]);
    assert!(master.server.lock().requests < 40);
}

#[test]
fn a_response_that_only_quotes_a_label_does_not_condemn_the_rows_of_other_hosts() {
    let reply = Reply { status: 400, body: r#"invalid series a{b="out of bounds"}"#.into() };

    assert!(matches!(reply.verdict(), Verdict::Refused(_)));
}

#[tokio::test]
async fn the_unsent_rows_of_a_master_that_is_gone_are_taken_over() {
    let mut master = Master::start().await;
    let dying = master.peer(1);
    let living = master.peer(2);

    // The rows of masters that keep up are left to them.
    master.copy(1, 180, dying);
    for _ in 0..2 {
        assert_eq!(master.round(&[(dying, 5), (living, 5)]).await, samples(&[]));
    }

    // So are the rows of masters that are behind, until one of them is gone.
    master.copy(1, 120, dying);
    master.copy(2, 120, living);
    for lag in [15, 25, 35] {
        assert_eq!(master.round(&[(dying, lag), (living, lag)]).await, samples(&[]));
    }
    let mut sent = Vec::new();
    for _ in 0..3 {
        sent.extend(master.round(&[(living, 5)]).await);
    }

    assert_eq!(sent, samples(&[(1, 120)]));
}

#[test]
fn only_the_lowest_master_takes_over_and_only_when_the_others_have_caught_up() {
    let duty = |own, status| {
        let peers = BTreeMap::from([(MasterId(2), status)]);
        takeover::duty(MasterId(own), &peers, Duration::from_secs(10))
    };

    assert_eq!(duty(1, caught_up(10)), Duty::SendOrphans);
    assert_eq!(duty(3, caught_up(10)), Duty::Skip);
    assert_eq!(duty(3, caught_up(11)), Duty::Wait);
    assert_eq!(duty(3, RemoteWriteStatus::default()), Duty::Wait, "a master that has just started");
}
