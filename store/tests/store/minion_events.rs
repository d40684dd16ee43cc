//! Tests of how the state machine publishes the events of minions.

use crate::world::{TestReplica, TestStorage, bootstrap, delete_key, job, minion_id, sign};
use saltern_model::event::SentEvent;
use saltern_store::command::ProposedEvent;
use saltern_store::command::{Command, Effect, JobCommand, MinionCommand, MinionEvents};
use saltern_wire::event::{Cause, Cursor, Origin};
use saltern_wire::job::Job;
use saltern_wire::minion_event::{MinionEvent, NumberedEvent};
use saltern_wire::{JobId, Ordinal};
use serde_json::json;

/// Returns a replica with the minions `web` and `db`, and their ordinals.
fn enrolled(storage: &TestStorage) -> (TestReplica, [Ordinal; 2]) {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web", "db"]);
    let ordinals = ["web", "db"].map(|name| replica.tables.ordinal_of(&minion_id(name)).unwrap());
    (replica, ordinals)
}

/// Sends an event from `minion` within `job`, and returns it if it is published.
fn send(
    replica: &mut TestReplica,
    minion: Ordinal,
    number: u64,
    job: Option<JobId>,
) -> Option<SentEvent> {
    let event = MinionEvent { job, ..MinionEvent::new("a", json!({})) };
    let events =
        vec![ProposedEvent::new(NumberedEvent { number, age_ms: 5, event }, &minion_id("web"))];
    let calls = vec![MinionEvents { minion, events, throttled: false, copy: None }];

    let applied = replica.apply(Command::Minion(MinionCommand::Events { calls }));
    applied.applied.unwrap();
    let [Effect::Event(event)] = &applied.effects[..] else { return None };
    Some(SentEvent::clone(event))
}

#[test]
fn each_minion_has_its_own_numbers_until_its_key_is_deleted() {
    let storage = TestStorage::memory();
    let (mut replica, [web, db]) = enrolled(&storage);

    let event = send(&mut replica, web, 7, None).unwrap();
    assert_eq!((event.origin, event.age_ms), (Origin::Minion(minion_id("web")), 5));
    assert_eq!(send(&mut replica, web, 7, None), None);
    assert_eq!(send(&mut replica, web, 6, None), None);
    assert!(send(&mut replica, db, 1, None).is_some());

    replica.run(delete_key("web")).unwrap();
    assert_eq!(send(&mut replica, web, 8, None), None);
    assert_eq!(replica.tables.last_event_number(web).unwrap(), 0);
}

#[test]
fn an_event_has_the_cause_of_its_job_only_if_the_job_targets_the_sender() {
    let storage = TestStorage::memory();
    let (mut replica, [web, db]) = enrolled(&storage);
    let cause = Cause {
        rule: serde_json::from_value(json!("deploy")).unwrap(),
        event: Cursor { revision: 2, position: 0 },
        tag: "b".into(),
        earlier_rules: Vec::new(),
        calls: Vec::new(),
        due_ms: None,
        metadata: None,
        step: None,
        payer: None,
    };
    let caused = Job { cause: Some(cause.clone()), ..job(replica.now, 1, &[web.0], 60_000) };
    replica.run(Command::Job(JobCommand::Open { job: sign(&caused) })).unwrap();

    assert_eq!(send(&mut replica, web, 1, Some(caused.jid)).unwrap().cause, Some(cause));
    assert_eq!(send(&mut replica, db, 1, Some(caused.jid)).unwrap().cause, None);
}
