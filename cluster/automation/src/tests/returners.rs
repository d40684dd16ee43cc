//! Tests of the automation of a returner, with a destination in memory.

use super::{Driver, World, pass};
use crate::returners::{Batch, Destination, PositionError, Record, Setup, WriteError};
use saltern_api_types::automation::ReturnerStatus;
use saltern_consensus::handle::ProposeError;
use saltern_model::automation::reaction::SkipReason;
use saltern_store::command::Command;
use saltern_system::lock::Mutex;
use saltern_wire::event::Cursor;
use serde_json::json;
use std::sync::Arc;

/// The content and the condition of a database that stores its position.
#[derive(Default)]
struct Database {
    records: Vec<Record>,
    /// The number of records in each successful write.
    writes: Vec<usize>,
    is_down: bool,
    /// Whether the answers to writes never arrive.
    hangs: bool,
    refuses_everything: bool,
}

/// A connection to a [`Database`]. It refuses events whose data has the field `bad`.
#[derive(Clone, Default)]
struct Memory(Arc<Mutex<Database>>);

impl Memory {
    fn start(&self, world: &World) -> Driver {
        let driver = world.start();
        let memory = self.clone();
        let open = move |_: &Setup| -> Box<dyn Destination> { Box::new(memory.clone()) };
        driver.automations.replace_destinations(Arc::new(open));
        driver
    }

    fn ids(&self) -> Vec<Cursor> {
        self.0.lock().records.iter().map(|record| record.event.cursor()).collect()
    }

    fn store(&self, batch: &Batch<'_>) -> Result<(), WriteError> {
        let position = self.ids().pop();
        let mut database = self.0.lock();
        if database.is_down || batch.after != position {
            return Err(WriteError::Unavailable("the database is down".into()));
        }
        if database.refuses_everything || batch.events().any(|event| event.data["bad"] == true) {
            return Err(WriteError::Refused("bad data".into()));
        }

        database.records.extend_from_slice(batch.records);
        database.writes.push(batch.records.len());
        Ok(())
    }
}

#[async_trait::async_trait]
impl Destination for Memory {
    async fn position(&mut self) -> Result<Option<Cursor>, PositionError> {
        let is_down = self.0.lock().is_down;
        if is_down {
            Err(PositionError::Unavailable("the database is down".into()))
        } else {
            Ok(self.ids().pop())
        }
    }

    async fn write(&mut self, batch: &Batch<'_>) -> Result<(), WriteError> {
        let stored = self.store(batch);
        let hangs = self.0.lock().hangs;
        if hangs { std::future::pending().await } else { stored }
    }
}

fn config() -> saltern_wire::Value {
    json!({
        "event_return": "db",
        "event_return_whitelist": ["shop/*"],
        "event_return_blacklist": ["shop/noise"],
        "returner.db.module": "pgjsonb",
    })
}

fn last_error(world: &World) -> String {
    world.row("db").last_error.map(|error| error.message.to_string()).unwrap_or_default()
}

async fn totals(world: &World, driver: &Driver) -> ReturnerStatus {
    driver.status(&world.row("db")).await.returner.unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_selected_events_are_written_in_order_in_batches_of_500() {
    let world = World::new(&config());
    world.send("other");
    world.send("shop/noise");
    let sent: Vec<Cursor> = (0..700).map(|_| world.send("shop/sale")).collect();

    let memory = Memory::default();
    let driver = memory.start(&world);
    pass(2).await;

    assert_eq!(memory.ids(), sent);
    assert_eq!(memory.0.lock().writes, [500, 200]);
    assert_eq!(totals(&world, &driver).await.written, 700);

    let version = world.row("db").version;
    world.send("other");
    pass(30).await;
    assert_eq!(world.row("db").version, version, "an idle returner takes no step");
}

#[tokio::test(start_paused = true)]
async fn a_returner_goes_on_after_an_event_that_cannot_be_decoded() {
    let world = World::new(&config());
    let sent = [world.send_undecodable("shop/sale"), world.send("shop/sale")];

    let memory = Memory::default();
    let _driver = memory.start(&world);
    pass(2).await;

    assert_eq!(memory.ids(), sent);
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_an_hour_is_shown_and_loses_nothing() {
    let world = World::new(&config());
    let memory = Memory::default();
    let driver = memory.start(&world);
    let first = world.send("shop/sale");
    pass(2).await;

    memory.0.lock().is_down = true;
    let second = world.send("shop/sale");
    pass(3600).await;

    let status = driver.status(&world.row("db")).await;
    assert_eq!(status.lag_events, 1);
    assert!(status.waiting_for.unwrap().contains("waiting for the destination, which has failed"));
    assert_eq!(last_error(&world), "the database is down");
    assert!((55..75).contains(&world.row("db").counts.failed), "one attempt a minute");

    memory.0.lock().is_down = false;
    pass(61).await;
    assert_eq!(memory.ids(), [first, second]);
    assert_eq!(totals(&world, &driver).await.failing_since, None);
}

#[tokio::test(start_paused = true)]
async fn a_batch_whose_step_was_lost_is_not_written_again() {
    let world = World::new(&config());
    let memory = Memory::default();
    memory.0.lock().hangs = true;
    let first = world.send("shop/sale");
    let leader = memory.start(&world);
    pass(2).await;
    assert!(memory.ids() == [first] && world.row("db").cursor < first);

    drop(leader);
    memory.0.lock().hangs = false;
    let next_leader = memory.start(&world);
    pass(2).await;
    assert_eq!(next_leader.status(&world.row("db")).await.lag_events, 0);

    let second = world.send("shop/sale");
    pass(2).await;
    assert_eq!(memory.ids(), [first, second]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_of_large_events_is_limited_in_bytes() {
    let world = World::new(&config());
    let send = |_| world.send_as("ann", "shop/sale", json!({ "text": "x".repeat(60_000) }));
    let sent: Vec<Cursor> = (0..30).map(send).collect();

    let memory = Memory::default();
    let _driver = memory.start(&world);
    pass(2).await;

    assert_eq!(memory.ids(), sent);
    assert_eq!(memory.0.lock().writes, [9, 9, 9, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_destination_that_hangs_is_reported() {
    let world = World::new(&config());
    let memory = Memory::default();
    *memory.0.lock() = Database { hangs: true, refuses_everything: true, ..Database::default() };
    let _driver = memory.start(&world);

    world.send("shop/sale");
    pass(125).await;

    assert!(last_error(&world).contains("the destination did not answer within 60 s; check its"));
}

#[tokio::test(start_paused = true)]
async fn records_that_the_destination_has_lost_are_written_again() {
    let world = World::new(&config());
    let memory = Memory::default();
    let _driver = memory.start(&world);
    let mut sent = vec![world.send("shop/sale"), world.send("shop/sale")];
    pass(2).await;

    memory.0.lock().records.truncate(1);
    sent.push(world.send("shop/sale"));
    pass(2).await;

    assert_eq!(memory.ids(), sent);
    assert_eq!(last_error(&world), "", "a single failed attempt is routine");
}

#[tokio::test(start_paused = true)]
async fn a_refused_event_becomes_a_stub_and_stops_no_other() {
    let world = World::new(&config());
    let send = |number: u32| world.send_as("ann", "shop/caf\u{e9}", json!({ "bad": number == 3 }));
    let sent: Vec<Cursor> = (0..9).map(send).collect();

    let memory = Memory::default();
    let driver = memory.start(&world);
    pass(2).await;

    assert_eq!(memory.ids(), sent);
    let stub = memory.0.lock().records[3].event.clone();
    assert_eq!((stub.tag.as_str(), &stub.data["_stub"]), ("shop/caf?", &json!("bad data")));
    assert_eq!(totals(&world, &driver).await.stubs, 1);
    assert!(last_error(&world).contains("and gets a stub instead: bad data; correct the sender's"));
}

#[tokio::test(start_paused = true)]
async fn a_destination_that_refuses_everything_costs_no_data() {
    let world = World::new(&config());
    let memory = Memory::default();
    memory.0.lock().refuses_everything = true;
    let sent = [world.send("shop/sale"), world.send("shop/sale")];
    let driver = memory.start(&world);
    pass(5).await;
    assert!(last_error(&world).contains("the destination refuses even the stub of event"));

    memory.0.lock().refuses_everything = false;
    pass(61).await;

    assert_eq!(memory.ids(), sent);
    assert_eq!(totals(&world, &driver).await.stubs, 0);
}

#[tokio::test(start_paused = true)]
async fn events_that_are_deleted_unwritten_leave_a_gap_in_the_destination() {
    let world = World::new(&config());
    world.send("shop/lost");
    pass(2 * 86_400).await;
    world.replica.apply(Command::Tick, None).applied.unwrap();
    world.send("shop/kept");

    // The gap is recorded even if the first proposals of its step fail.
    world.replica.fail(Some(ProposeError::Busy));
    let memory = Memory::default();
    let _driver = memory.start(&world);
    pass(2).await;
    world.replica.fail(None);
    pass(3).await;

    let tags: Vec<String> =
        memory.0.lock().records.iter().map(|record| record.event.tag.clone()).collect();
    assert_eq!(tags, ["salt/gap", "shop/kept"]);
    assert_eq!(world.row("db").counts.skipped[&SkipReason::Gap], 1);
    assert!(last_error(&world).contains("events were deleted before the returner had written"));
}

#[tokio::test(start_paused = true)]
async fn a_missing_secret_is_named() {
    let world = World::new(&json!({
        "returner.db": { "module": "pgjsonb", "pass": { "secret": "salt-db" } },
    }));
    let _driver = Memory::default().start(&world);
    pass(2).await;

    let expected = "the secret salt-db does not exist; set it with `saltern secret set salt-db`";
    assert_eq!(last_error(&world), expected);
}
