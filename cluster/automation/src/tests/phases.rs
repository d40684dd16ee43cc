//! Tests of rules with phases.

use super::*;

/// Returns a rule that opens a job once `when` has held for a minute, and then waits.
fn grow(when: &str) -> Value {
    json!({ "reactor_phases": { "grow": {
        "values": {
            "load": { "tag": "load", "from": "*", "key": "1m", "fresh": "30s", "at_least": 2 },
        },
        "phases": {
            "calm": [{ "when": when, "for": "1m", "do": "job.sls", "to": "growing" }],
            "growing": [
                { "event": "grown", "from": "*", "to": "calm" },
                { "after": "10m", "to": "stuck" },
            ],
            "stuck": [{ "event": "reset", "from": [], "to": "calm" }],
        },
    }}})
}

/// Makes each of `senders` report `load` every ten seconds, for `seconds`.
async fn report(world: &World, senders: &[&str], load: u64, seconds: u64) {
    for _ in 0..seconds / 10 {
        for sender in senders {
            world.send_as(sender, "load", json!({ "1m": load }));
        }
        pass(10).await;
    }
}

async fn phase(world: &World, driver: &Driver) -> String {
    driver.status(&world.row("grow")).await.phase.unwrap().name
}

#[tokio::test(start_paused = true)]
async fn a_condition_that_holds_acts_once_and_then_the_rule_waits() {
    let world = World::new(&grow("load"));
    let driver = world.start();
    let _competitor = world.start();
    report(&world, &["a", "b"], 9, 50).await;
    assert_eq!(phase(&world, &driver).await, "calm");

    report(&world, &["a", "b"], 9, 200).await;
    assert_eq!(phase(&world, &driver).await, "growing");
    assert_eq!(world.causes(), [world.events("salt/reactor/grow/due")[0].cursor()]);
    assert_eq!(world.opened()[0].arguments, [json!({ "load": [9, 9] })]);

    world.send("grown");
    pass(1).await;
    assert_eq!(phase(&world, &driver).await, "calm");
    assert_eq!(world.events("salt/reactor/grow/phase").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn too_few_numbers_stale_numbers_and_breaks_do_not_satisfy_a_condition() {
    let world = World::new(&grow("load"));
    let driver = world.start();
    report(&world, &["a"], 9, 120).await;

    report(&world, &["a", "b"], 9, 20).await;
    pass(120).await;

    report(&world, &["a", "b"], 9, 50).await;
    report(&world, &["a", "b"], 1, 10).await;
    report(&world, &["a", "b"], 9, 50).await;
    assert_eq!(phase(&world, &driver).await, "calm");
    assert!(world.opened().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_rebuilds_the_values_restarts_for_and_keeps_the_timeout() {
    let world = World::new(&grow("load"));
    let first = world.start();
    report(&world, &["a", "b"], 1, 100).await;
    report(&world, &["a", "b"], 9, 50).await;

    drop(first);
    let second = world.start();
    let values = second.status(&world.row("grow")).await.phase.unwrap().values;
    assert_eq!(values["load"].values().copied().collect::<Vec<_>>(), [9.0, 9.0]);
    report(&world, &["a", "b"], 9, 50).await;
    assert_eq!(phase(&world, &second).await, "calm");
    report(&world, &["a", "b"], 9, 20).await;
    assert_eq!(phase(&world, &second).await, "growing");

    pass(500).await;
    drop(second);
    let third = world.start();
    pass(60).await;
    assert_eq!(phase(&world, &third).await, "growing");
    pass(60).await;
    assert_eq!(phase(&world, &third).await, "stuck");
}

#[tokio::test(start_paused = true)]
async fn an_event_that_arrived_during_an_outage_wins_over_the_timeout() {
    let world = World::new(&grow("load"));
    let first = world.start();
    report(&world, &["a", "b"], 9, 80).await;
    drop(first);

    world.send("grown");
    pass(3600).await;
    let second = world.start();
    pass(5).await;
    assert_eq!(phase(&world, &second).await, "calm");
}

#[tokio::test(start_paused = true)]
async fn a_broken_condition_is_false_and_is_reported() {
    let world = World::new(&grow("load.oops"));
    let driver = world.start();
    report(&world, &["a", "b"], 9, 120).await;

    assert_eq!(phase(&world, &driver).await, "calm");
    let message = world.row("grow").last_error.unwrap().message.to_string();
    assert!(message.contains("cannot evaluate `when: load.oops`, so it counts as false"));
}

#[tokio::test(start_paused = true)]
async fn a_trial_replays_the_phases_on_the_clock_of_past_events() {
    let world = World::new(&json!({}));
    let driver = world.start();
    report(&world, &["a", "b"], 9, 80).await;
    pass(700).await;
    world.send("reset");

    let definition = automation::parse(&grow("load")).unwrap().remove(0);
    let trials = driver.automations.try_rule(&definition, None, 10).await.unwrap();
    let phases: Vec<_> = trials.iter().filter_map(|trial| trial.phase.as_deref()).collect();
    assert_eq!(phases, ["growing", "stuck", "calm"]);
    assert_eq!(trials[0].actions[0].minions, [minion("web-1")]);
    assert!(world.replica.proposed_commands().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_confirmed_jump_of_the_clocks_does_not_end_a_phase_early() {
    let world = World::new(&grow("load"));
    world.record_jump().await;
    let driver = world.start();
    report(&world, &["a", "b"], 9, 80).await;
    drop(driver);

    world.confirm_jump().await;
    let driver = world.start();

    pass(60).await;
    assert_eq!(phase(&world, &driver).await, "growing");
    pass(600).await;
    assert_eq!(phase(&world, &driver).await, "stuck");
}
