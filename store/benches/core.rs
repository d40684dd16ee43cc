//! Single-core benchmarks of appending, applying and decoding log entries. Run them with
//! `cargo bench-store`, an alias that `.cargo/config.toml` explains.
//!
//! `ops/bench raft` measures end to end, with disks and other masters. These benchmarks show which
//! of the three steps has become slower.

#[allow(dead_code, reason = "it is shared with the tests, which use more of it")]
#[path = "../tests/store/entry.rs"]
mod entry;
#[allow(dead_code, reason = "it is shared with the tests, which use more of it")]
#[allow(clippy::unwrap_used, reason = "it is test code, which may panic")]
#[path = "../tests/store/world.rs"]
mod world;

use divan::counter::ItemsCount;
use divan::{Bencher, black_box};
use entry::Entry;
use saltern_store::command::{Command, JobCommand, MineCommand, Proposal};
use saltern_store::{FlushBy, Log, StoreHealth};
use saltern_wire::job::ReturnPart;
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::{JobId, LogicalTime, MasterId, Ordinal, RequestId, Value};
use std::sync::mpsc;
use world::{TestReplica, TestStorage};

/// The size of each payload, in bytes.
const PAYLOAD_BYTES: usize = 256;

/// The number of returns in one log entry. A master combines the returns that it receives in this
/// way.
const RETURNS: u32 = 256;

/// The number of log entries that are appended or applied together.
const GROUP: u64 = 64;

fn main() {
    divan::main();
}

/// Measures queueing, writing and syncing one group of log entries. The in-memory engine shows the
/// CPU cost alone.
#[divan::bench(args = ["memory", "rocks"])]
fn append(bencher: Bencher<'_, '_>, engine: &str) {
    let storage = engine_named(engine);
    let log = Log::<Entry>::open(
        &*storage.engine,
        &storage.dir("log"),
        FlushBy::Thread,
        StoreHealth::new(),
    );
    let log = log.expect("a new log");
    let mut next = 1;
    bencher.counter(ItemsCount::new(GROUP)).bench_local(|| {
        let text = "x".repeat(PAYLOAD_BYTES);
        let entries =
            (next..next + GROUP).map(|index| Entry { index, text: text.clone() }).collect();
        next += GROUP;
        let (done, durable) = mpsc::channel();
        log.append(entries, Box::new(move |result| done.send(result).expect("the bench waits")));
        durable.recv().expect("the callback runs").expect("the entries are written");
    });
}

/// Measures applying one log entry that is full of returns for an open job.
#[divan::bench(args = ["memory", "rocks"])]
fn apply_returns(bencher: Bencher<'_, '_>, engine: &str) {
    let storage = engine_named(engine);
    let mut replica = TestReplica::new(&storage);
    replica.run(world::bootstrap()).expect("a fresh state");
    let names: Vec<String> = (0..RETURNS).map(|number| format!("minion-{number}")).collect();
    replica.enrol(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let ordinals: Vec<u32> = (1..=RETURNS).collect();
    let tables = replica.tables.clone();
    let bencher = bencher.counter(ItemsCount::new(RETURNS)).with_inputs(|| {
        replica.advance_seconds(1);
        let jid = replica.open_job(1, &ordinals);
        replica.command_entry(record_returns(jid))
    });
    bencher.bench_local_values(|item| tables.apply(&[item]).expect("the entry applies"));
}

/// Measures applying a group of log entries in one call, each with a single mine value.
#[divan::bench(args = ["memory", "rocks"])]
fn apply_single(bencher: Bencher<'_, '_>, engine: &str) {
    let storage = engine_named(engine);
    let mut replica = TestReplica::new(&storage);
    replica.run(world::bootstrap()).expect("a fresh state");
    let names: Vec<String> = (0..GROUP).map(|number| format!("minion-{number}")).collect();
    replica.enrol(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let tables = replica.tables.clone();

    let mut counter = 0;
    let bencher = bencher.counter(ItemsCount::new(GROUP)).with_inputs(|| {
        counter += 1;
        let items = (1..=GROUP).map(|minion| {
            let command = mine_report(Ordinal(u32::try_from(minion).expect("few")), counter);
            replica.request_entry(Some(request_id(counter * GROUP + minion)), command)
        });
        items.collect::<Vec<_>>()
    });
    bencher.bench_local_values(|items| tables.apply(&items).expect("the entries apply"));
}

/// Measures decoding a log entry that is full of returns, as a follower does.
#[divan::bench]
fn decode(bencher: Bencher<'_, '_>) {
    let jid = JobId::mint(LogicalTime::from_unix_micros(world::START_MICROS), 0);
    let proposal = Proposal {
        request: None,
        by: MasterId(1),
        stamp: LogicalTime::ZERO,
        command: record_returns(jid),
        actor: None,
        api_response: None,
    };

    let bytes = saltern_wire::encode(&proposal);
    bencher
        .counter(ItemsCount::new(RETURNS))
        .bench(|| saltern_wire::decode::<Proposal>(black_box(&bytes)).expect("it was encoded"));
}

fn engine_named(name: &str) -> TestStorage {
    if name == "rocks" { TestStorage::rocks() } else { TestStorage::memory() }
}

fn record_returns(jid: JobId) -> Command {
    let outcome = world::outcome(&"x".repeat(PAYLOAD_BYTES), true);
    let parts: Vec<ReturnPart> = ReturnPart::split(jid, &outcome).expect("it is small");
    let returns = (1..=RETURNS)
        .flat_map(|ordinal| parts.iter().map(move |part| (Ordinal(ordinal), part.clone().into())));
    Command::Job(JobCommand::Record { returns: returns.collect() })
}

fn request_id(number: u64) -> RequestId {
    RequestId::from_bytes((u128::from(number) << 64).to_be_bytes())
}

fn mine_report(minion: Ordinal, counter: u64) -> Command {
    let value = Some(Value::String("x".repeat(PAYLOAD_BYTES)));
    let stamp = MineStamp { incarnation: 1, counter };
    Command::Mine(MineCommand::Report {
        minion,
        reports: vec![MineReport { function: "note".into(), value, stamp }.into()],
    })
}
