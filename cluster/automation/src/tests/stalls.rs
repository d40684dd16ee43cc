//! Tests of the search for stalls. A minion is offline unless a test connects it.

use super::*;
use saltern_api_types::stall::{Stall, StallKind};
use saltern_consensus::mesh::presence::AttachedMinion;
use saltern_model::access::ReadScope;
use saltern_store::command::{JobCommand, KeyCommand};
use saltern_wire::{JobId, Ordinal, RequestId};

/// Returns the definitions with the schedule `shop`, which runs on both minions every ten seconds.
fn schedule(batch: Option<u32>) -> Value {
    let mut entry = json!({ "function": "test.ping", "tgt": "*", "seconds": 10, "timeout": 3600 });
    if let Some(size) = batch {
        entry["batch"] = size.into();
    }
    json!({ "schedule": { "shop": entry } })
}

/// Starts a driver that sees web-1 connected.
fn start_with_web_1(world: &World) -> Driver {
    let context = world.context();
    context.presence.attach(AttachedMinion {
        minion: minion("web-1"),
        ordinal: Ordinal(1),
        since: world.replica.now(),
        version: String::new(),
        round_trip_us: None,
        agent: Default::default(),
    });
    Driver::start(context)
}

/// Lets web-1 accept the job `jid`.
fn accept(world: &World, jid: JobId) {
    let accept = JobCommand::Accept { accepted: vec![(jid, Ordinal(1))] };
    world.replica.apply(Command::Job(accept), None).applied.unwrap();
}

fn give_up(world: &World, jid: JobId, name: &str) {
    let give_up = JobCommand::GiveUp { jid, minions: vec![minion(name)] };
    world.replica.apply(Command::Job(give_up), None).applied.unwrap();
}

fn set_paused(world: &World, jid: JobId, paused: bool) {
    let pause = JobCommand::Pause { jid, paused, by: "ann".into() };
    world.replica.apply(Command::Job(pause), None).applied.unwrap();
}

fn delete_web_1(world: &World) {
    let delete = |keys| KeyCommand::Delete { keys, by: "ann".into(), whole_minions: true };
    world.replica.decide(delete, &minion("web-1"), &Identity::from_seed([11; 32])).unwrap();
}

/// Opens an operator's batch for one minion at a time, and lets web-1 take the slot. The slot
/// timeout is 20 s.
async fn start_batch(world: &World) -> JobId {
    let request = json!({
        "target": { "expression": "*" }, "function": "test.ping", "ttl_ms": 10_000,
        "batch": { "size": "1" },
    });
    let request = serde_json::from_value(request).unwrap();
    world.jobs.submit(request, "ann", RequestId::from_bytes([1; 16])).await.unwrap();

    let jid = world.opened()[0].jid;
    accept(world, jid);
    jid
}

fn stalls(driver: &Driver) -> Vec<Stall> {
    driver.automations.stalls(&ReadScope::default())
}

#[track_caller]
fn only_stall(driver: &Driver) -> Stall {
    let mut found = stalls(driver);
    assert_eq!(found.len(), 1, "{found:?}");
    found.remove(0)
}

#[tokio::test(start_paused = true)]
async fn a_dead_minion_in_the_batch_of_a_schedule_is_one_stall_of_the_schedule() {
    let world = World::new(&schedule(Some(1)));
    let driver = world.start();
    pass(1).await;
    let jid = world.opened()[0].jid;
    accept(&world, jid);

    pass(24).await;
    assert!(stalls(&driver).is_empty());

    pass(10).await;
    let stall = only_stall(&driver);
    assert_eq!((stall.kind, stall.subject.as_str()), (StallKind::Schedule, "shop"));
    assert_eq!(stall.waits_for, format!("job {jid} on web-1, which is offline"));
    assert!(stall.remedy.contains(&format!("saltern job give-up {jid} web-1")), "{stall:?}");
}

#[tokio::test(start_paused = true)]
async fn a_schedule_that_skips_occurrences_during_a_long_run_is_not_stalled() {
    for batch in [None, Some(1)] {
        let world = World::new(&schedule(batch));
        let driver = start_with_web_1(&world);
        pass(1).await;
        accept(&world, world.opened()[0].jid);

        pass(120).await;

        assert!(world.skipped(SkipReason::MaxRunning) > 3);
        assert!(stalls(&driver).is_empty(), "{batch:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_waits_three_slot_timeouts_for_an_offline_minion_and_hours_for_a_connected_one() {
    let world = World::new(&json!({}));
    let offline = world.start();
    let connected = start_with_web_1(&world);
    let jid = start_batch(&world).await;

    pass(55).await;
    assert!(stalls(&offline).is_empty());

    pass(10).await;
    let stall = only_stall(&offline);
    assert_eq!((stall.kind, stall.subject), (StallKind::Batch, jid.to_string()));
    assert!(stalls(&connected).is_empty());

    pass(2 * 3600).await;
    assert!(only_stall(&connected).waits_for.contains("connected but does not finish"));
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_the_cluster_has_paused_is_stalled_at_once() {
    for was_paused in [false, true] {
        let world = World::new(&json!({}));
        let driver = world.start();
        let jid = start_batch(&world).await;
        set_paused(&world, jid, was_paused);

        delete_web_1(&world);

        let stall = only_stall(&driver);
        assert!(stall.remedy.contains(&format!("saltern job resume {jid}")), "{stall:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_operators_pause_of_a_batch_with_an_unreachable_minion_is_no_stall() {
    let world = World::new(&json!({}));
    world.replica.enrol(&minion("web-3"), &Identity::from_seed([13; 32]));
    let driver = world.start();
    let jid = start_batch(&world).await;
    delete_web_1(&world);

    set_paused(&world, jid, true);
    assert_eq!(only_stall(&driver).kind, StallKind::Batch);

    set_paused(&world, jid, false);
    set_paused(&world, jid, true);
    assert!(stalls(&driver).is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_next_batch_of_a_schedule_pauses_if_the_minion_in_its_slot_loses_its_key() {
    let world = World::new(&schedule(Some(1)));
    let driver = world.start();
    pass(1).await;
    let first = world.opened()[0].jid;
    accept(&world, first);
    give_up(&world, first, "web-2");
    pass(10).await;
    let second = world.opened()[1].jid;
    let offered = || world.replica.tables().waiting_for(&second).unwrap().len();

    delete_web_1(&world);
    pass(1).await;
    world.replica.apply(Command::Tick, None).applied.unwrap();

    assert_eq!(offered(), 0);
    assert!(only_stall(&driver).remedy.contains(&format!("saltern job resume {second}")));
    set_paused(&world, second, false);
    assert_eq!(offered(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_paused_batch_stalls_its_schedule_after_three_skipped_occurrences() {
    let world = World::new(&schedule(Some(1)));
    let driver = world.start();
    pass(1).await;
    let jid = world.opened()[0].jid;
    set_paused(&world, jid, true);

    pass(24).await;
    assert!(stalls(&driver).is_empty());

    pass(10).await;
    let stall = only_stall(&driver);
    assert_eq!((stall.kind, stall.subject.as_str()), (StallKind::Schedule, "shop"));
    assert_eq!(stall.waits_for, format!("the paused job {jid}"));

    world.apply(AutomationCommand::SetPaused { id: id("shop"), paused: true });
    assert!(stalls(&driver).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_paused_job_stalls_its_rule_once_a_later_job_has_waited_for_it() {
    let world = World::new(&shop("shop/*", json!({ "files": "command.sls" })));
    let driver = start_with_web_1(&world);
    world.send("shop/order");
    world.send("shop/order");
    pass(1).await;
    let paused = world.opened()[1].jid;
    set_paused(&world, paused, true);
    give_up(&world, world.opened()[0].jid, "web-1");

    pass(600).await;
    assert!(stalls(&driver).is_empty());

    world.send("shop/order");
    pass(220).await;
    let stall = only_stall(&driver);
    assert_eq!((stall.kind, stall.subject.as_str()), (StallKind::Rule, "shop"));
    assert_eq!(stall.waits_for, format!("the paused job {paused}"));

    set_paused(&world, paused, false);
    assert!(stalls(&driver).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_batch_whose_last_minion_is_dead_is_stalled() {
    let world = World::new(&json!({}));
    let driver = world.start();
    let jid = start_batch(&world).await;
    give_up(&world, jid, "web-2");

    pass(65).await;
    assert_eq!(only_stall(&driver).waits_for, format!("job {jid} on web-1, which is offline"));

    give_up(&world, jid, "web-1");
    assert!(stalls(&driver).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_schedule_whose_minions_are_switched_off_is_not_stalled() {
    let world = World::new(&schedule(None));
    let driver = world.start();

    pass(900).await;

    assert!(world.skipped(SkipReason::MaxRunning) > 3);
    assert!(stalls(&driver).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_hung_job_stalls_its_rule_unless_the_rule_is_paused() {
    let world = World::new(&shop("shop/*", json!({ "files": "command.sls" })));
    let driver = start_with_web_1(&world);
    world.send("shop/order");
    pass(1).await;
    let jid = world.opened()[0].jid;
    accept(&world, jid);

    pass(7_100).await;
    assert!(stalls(&driver).is_empty());

    world.send("shop/order");
    pass(220).await;
    let stall = only_stall(&driver);
    assert_eq!((stall.kind, stall.subject.as_str()), (StallKind::Rule, "shop"));
    assert!(stall.remedy.contains(&format!("saltern job give-up {jid} web-1")), "{stall:?}");

    world.apply(AutomationCommand::SetPaused { id: id("shop"), paused: true });
    assert!(stalls(&driver).is_empty());
    world.apply(AutomationCommand::SetPaused { id: id("shop"), paused: false });
    assert_eq!(only_stall(&driver).kind, StallKind::Rule);

    give_up(&world, jid, "web-1");
    assert!(stalls(&driver).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_minion_that_goes_offline_during_a_job_does_not_stall_its_rule_at_first() {
    let world = World::new(&shop("shop/*", json!({ "files": "command.sls" })));
    let driver = world.start();
    world.send("shop/order");
    pass(1).await;
    accept(&world, world.opened()[0].jid);

    pass(600).await;
    world.send("shop/order");
    for _ in 0..30 {
        pass(10).await;
        world.replica.apply(Command::Tick, None).applied.unwrap();
        assert!(stalls(&driver).is_empty());
    }
    assert_eq!(world.opened().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_only_job_of_a_rule_or_a_schedule_is_stalled_after_two_hours() {
    let daily = json!({ "function": "test.ping", "tgt": "*", "seconds": 86_400 });
    for (definitions, kind) in [
        (shop("shop/*", json!({ "files": "command.sls" })), StallKind::Rule),
        (json!({ "schedule": { "shop": daily } }), StallKind::Schedule),
    ] {
        for (is_connected, cause) in [(true, "does not finish"), (false, "is offline")] {
            let world = World::new(&definitions);
            let driver = if is_connected { start_with_web_1(&world) } else { world.start() };
            world.send("shop/order");
            pass(1).await;
            accept(&world, world.opened()[0].jid);

            pass(7_100).await;
            assert!(stalls(&driver).is_empty(), "{kind:?}");

            pass(200).await;
            let stall = only_stall(&driver);
            assert_eq!((stall.kind, stall.subject.as_str()), (kind, "shop"));
            assert!(stall.waits_for.ends_with(cause), "{stall:?}");
        }
    }
}
