//! The tables know a minion's former grains, or say that they do not.

use crate::world::{Bench, World, bootstrap, id};
use saltern_store::command::{Command, MinionCommand};
use saltern_wire::{LogicalTime, Value};
use serde_json::json;

fn enrolled(bench: &Bench) -> World {
    let mut world = World::new(bench);
    world.run(bootstrap()).unwrap();
    world.enrol(&["web"]);
    world
}

/// Reports `grains` a few seconds later, and returns a time after that report and before the next.
fn report(world: &mut World, incarnation: u64, grains: &Value) -> LogicalTime {
    world.pass(2);
    let facts = grains.as_object().unwrap().clone();
    let command =
        MinionCommand::Facts { minion: id("web"), incarnation, version: "0.1.0".into(), facts };
    world.run(Command::Minion(command)).unwrap();
    world.pass(2);
    world.now
}

fn grains_at(world: &World, time: LogicalTime) -> Option<Value> {
    world.state.grains_at(&id("web"), time).unwrap().map(Value::from)
}

#[test]
fn changed_added_and_removed_grains_are_undone() {
    let bench = Bench::memory();
    let mut world = enrolled(&bench);
    let before_any = world.now;

    let reports = [
        json!({"os": "Debian", "tier": "gold"}),
        json!({"os": "Debian", "tier": "gold"}),
        json!({"os": "Debian", "role": "db"}),
        json!({"os": "Ubuntu", "role": "db"}),
    ];

    let times = reports.each_ref().map(|grains| report(&mut world, 1, grains));

    assert_eq!(grains_at(&world, before_any), None);
    assert_eq!(times.map(|time| grains_at(&world, time)), reports.map(Some));
}

#[test]
fn grains_before_too_many_changes_or_another_incarnation_are_unknown() {
    let bench = Bench::memory();
    let mut world = enrolled(&bench);

    let times: Vec<_> =
        (0..=33).map(|number| report(&mut world, 1, &json!({"number": number}))).collect();
    assert_eq!(grains_at(&world, times[0]), None);
    assert_eq!(grains_at(&world, times[1]), Some(json!({"number": 1})));

    report(&mut world, 2, &json!({"number": 0}));
    assert_eq!(grains_at(&world, times[33]), None);
}
