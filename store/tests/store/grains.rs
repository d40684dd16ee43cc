//! Tests of reading a minion's grains as of an earlier time.

use crate::world::{TestReplica, TestStorage, bootstrap, minion_id};
use saltern_store::command::{Command, MinionCommand};
use saltern_wire::{LogicalTime, Value};
use serde_json::json;

fn enrolled(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web"]);
    replica
}

/// Reports `grains` for the minion `web`, and returns a time between this report and the next.
///
/// `incarnation` identifies the installation of the minion, so a new value simulates a reinstall.
fn report(replica: &mut TestReplica, incarnation: u64, grains: &Value) -> LogicalTime {
    replica.advance_seconds(2);
    let facts = grains.as_object().unwrap().clone();
    let command = MinionCommand::Facts {
        minion: minion_id("web"),
        incarnation,
        version: "0.1.0".into(),
        facts: facts.into(),
    };
    replica.run(Command::Minion(command)).unwrap();
    replica.advance_seconds(2);
    replica.now
}

fn grains_at(replica: &TestReplica, time: LogicalTime) -> Option<Value> {
    replica.tables.grains_at(&minion_id("web"), time).unwrap().map(Value::from)
}

#[test]
fn changed_added_and_removed_grains_are_undone() {
    let storage = TestStorage::memory();
    let mut replica = enrolled(&storage);
    let before_any = replica.now;

    let reports = [
        json!({"os": "Debian", "tier": "gold"}),
        json!({"os": "Debian", "tier": "gold"}),
        json!({"os": "Debian", "role": "db"}),
        json!({"os": "Ubuntu", "role": "db"}),
    ];

    let times = reports.each_ref().map(|grains| report(&mut replica, 1, grains));

    assert_eq!(grains_at(&replica, before_any), None);
    assert_eq!(times.map(|time| grains_at(&replica, time)), reports.map(Some));
}

#[test]
fn grains_before_too_many_changes_or_another_incarnation_are_unknown() {
    let storage = TestStorage::memory();
    let mut replica = enrolled(&storage);

    let times: Vec<_> =
        (0..=33).map(|number| report(&mut replica, 1, &json!({"number": number}))).collect();
    assert_eq!(grains_at(&replica, times[0]), None);
    assert_eq!(grains_at(&replica, times[1]), Some(json!({"number": 1})));

    report(&mut replica, 2, &json!({"number": 0}));
    assert_eq!(grains_at(&replica, times[33]), None);
}
