//! Tests of the stored events and of webhooks.

use crate::world::{
    TestReplica, TestStorage, bootstrap, outcome, public_key, record_return, return_parts,
    set_setting,
};
use saltern_model::access::{Actor, Role};
use saltern_model::event::Event;
use saltern_model::webhook::{DELIVERIES_REMEMBERED, WEBHOOKS_MAX, WebhookKind};
use saltern_store::command::{Applied, Command, EventCommand, Reply};
use saltern_store::pillar::SealedValue;
use saltern_store::webhook::{DeliveryDigest, WebhookCommand};
use saltern_store::{Snapshots, StoreHealth, Tables};
use saltern_wire::event::{Cursor, Origin};
use saltern_wire::job::{Outcome, OutcomeKind};
use saltern_wire::{RequestId, Value};
use serde_json::json;

fn bootstrapped(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica
}

fn send(tag: &str, data: Value) -> Command {
    Command::Event(EventCommand::Send { tag: tag.into(), data: data.into() })
}

/// Returns the id of the event that a command has sent, and whether the command was a repetition.
fn receipt(applied: Applied) -> (Cursor, bool) {
    let Ok(Reply::Sent { event, repeated }) = applied else { panic!("{applied:?}") };
    (event, repeated)
}

/// Reads all events after `after`, one log entry at a time. Fails the test if there is a gap.
fn read_all(tables: &Tables, mut after: Cursor) -> Vec<Event> {
    let mut events = Vec::new();
    loop {
        let page = tables.events_after(after, 1, &|_| true).unwrap();
        assert_eq!(page.gap, None);
        events.extend(page.events);
        if page.next == after {
            return events;
        }
        after = page.next;
    }
}

fn tags(events: &[Event]) -> Vec<&str> {
    events.iter().map(|event| event.tag.as_str()).collect()
}

pub fn create_webhook(name: &str, epoch: u64, replace: bool) -> Command {
    create_with_prefix(name, &format!("salt/{name}"), epoch, replace)
}

fn create_with_prefix(name: &str, tag_prefix: &str, epoch: u64, replace: bool) -> Command {
    Command::Webhook(WebhookCommand::Create {
        name: name.into(),
        kind: WebhookKind::Bearer,
        tag_prefix: tag_prefix.into(),
        secret: SealedValue { epoch, key: public_key("data", 0), bytes: vec![1] },
        replace,
    })
}

pub fn deliver(version: u64, id: &str) -> Command {
    Command::Webhook(WebhookCommand::Deliver {
        name: "ci".into(),
        version,
        delivery: Some(DeliveryDigest::of(id.as_bytes())),
        suffix: "build".into(),
        data: json!({}).into(),
    })
}

#[test]
fn events_are_the_same_after_a_restart_and_after_a_snapshot() {
    for storage in TestStorage::both() {
        let mut replica = bootstrapped(&storage);
        let start = Cursor::after_entry(replica.tables.applied_index());
        replica.enrol(&["web1"]);
        let jid = replica.open_job(1, &[1]);
        replica.run(record_return(1, return_parts(jid, &outcome("pong", true)))).unwrap();

        let events = read_all(&replica.tables, start);
        let of_job = ["new", "ret/web1", "done"].map(|end| format!("salt/job/{jid}/{end}"));
        assert_eq!(tags(&events)[..3], ["salt/auth", "salt/key", "salt/auth"]);
        assert_eq!(tags(&events)[3..], of_job);
        assert_eq!(events[4].data["return"], "pong");
        assert_eq!(events[4].origin.to_string(), "minion web1");
        assert_eq!(replica.tables.event(events[5].cursor()).unwrap().as_ref(), events.last());
        assert_eq!(read_all(&replica.tables, events[4].cursor()), events[5..]);

        let dir = storage.dir("snapshots");
        let snapshots = Snapshots::open(storage.engine.clone(), &dir, StoreHealth::new()).unwrap();
        let snapshot = snapshots.create(&replica.tables).unwrap();
        replica.run(send("lost", json!({}))).unwrap();
        snapshots.install(&replica.tables, &snapshot).unwrap();
        assert_eq!(read_all(&replica.tables, start), events, "{}", storage.name);

        replica.tables.flush().unwrap();
        drop(replica);
        let reopened = storage.open_tables();
        assert_eq!(read_all(&reopened, start), events, "{}", storage.name);
        assert_eq!(reopened.newest_event(), events[5].revision.0);
    }
}

#[test]
fn the_event_of_a_refusal_does_not_change_when_a_result_replaces_it() {
    let mut replica = bootstrapped(&TestStorage::memory());
    replica.enrol(&["web1"]);
    let jid = replica.open_job(1, &[1]);
    let refusal = Outcome { kind: OutcomeKind::Refused, ..outcome("disk full", false) };

    for result in [refusal, outcome("pong", true)] {
        replica.run(record_return(1, return_parts(jid, &result))).unwrap();
    }

    let is_return = |tag: &str| tag.ends_with("/ret/web1");
    let page = replica.tables.events_after(Cursor::default(), 99, &is_return).unwrap();
    let values: Vec<Value> = page.events.iter().map(|event| event.data["return"].clone()).collect();
    assert_eq!(values, ["disk full", "pong"]);
}

#[test]
fn changes_of_settings_in_one_batch_have_their_own_events_and_are_all_stored() {
    let storage = TestStorage::memory();
    let mut replica = bootstrapped(&storage);
    let before = Cursor::after_entry(replica.tables.applied_index());
    let changes = [set_setting("job_ttl_ms", json!(7)), set_setting("profile", json!("geo"))];
    let entries = changes.map(|command| replica.request_entry(None, command));

    replica.tables.apply(&entries).unwrap();

    let events = read_all(&replica.tables, before);
    assert_eq!(tags(&events), ["salt/config", "salt/config"]);
    assert_eq!(events[0].data["settings"], json!({"job_ttl_ms": 7}));
    assert_eq!(events[1].data["settings"], json!({"profile": "geo", "timing": "geo"}));

    let settings = replica.tables.settings();
    replica.tables.flush().unwrap();
    drop(replica);
    assert_eq!(storage.open_tables().settings(), settings);
}

#[test]
fn old_events_are_deleted_and_only_a_reader_that_missed_one_gets_a_gap() {
    for setting in ["keep_events_seconds", "keep_jobs_seconds"] {
        let mut replica = bootstrapped(&TestStorage::memory());
        replica.run(set_setting(setting, json!(60))).unwrap();
        let (first, _) = receipt(replica.run(send("first", json!({}))));
        let (second, _) = receipt(replica.run(send("second", json!({}))));
        replica.advance_seconds(59);
        replica.run(send("third", json!({}))).unwrap();
        replica.run(Command::Tick).unwrap();
        assert_eq!(tags(&read_all(&replica.tables, first)), ["second", "third"]);

        replica.advance_seconds(5);
        replica.run(Command::Tick).unwrap();

        let page = replica.tables.events_after(first, 99, &|_| true).unwrap();
        assert_eq!((page.gap, tags(&page.events)), (Some(second), vec!["third"]), "{setting}");
        assert_eq!(tags(&read_all(&replica.tables, second)), ["third"]);
        assert_eq!(replica.tables.event(second).unwrap(), None);
    }
}

#[test]
fn the_stored_events_stay_within_their_size_limit() {
    let storage = TestStorage::rocks();
    let mut replica = bootstrapped(&storage);
    replica.run(set_setting("keep_events_bytes", json!(1 << 20))).unwrap();

    for number in 0..100 {
        replica.run(send(&format!("n/{number}"), json!({ "text": "x".repeat(30_000) }))).unwrap();
        assert!(replica.tables.event_storage().unwrap().bytes <= 1 << 20);
    }

    let deleted_upto = replica.tables.event_storage().unwrap().deleted_upto;
    let retained = read_all(&replica.tables, deleted_upto);
    assert!((30..=34).contains(&retained.len()), "{}", retained.len());
    assert_eq!(tags(&retained).last(), Some(&"n/99"));

    // The space of deleted events is reclaimed, also if no job was deleted.
    while replica.tables.reclaim().unwrap() {}
    for _ in 0..5 {
        replica.run(send("more", json!({ "text": "x".repeat(30_000) }))).unwrap();
    }
    assert!(replica.tables.reclaim().unwrap());
}

#[test]
fn an_operator_sends_an_event_once_for_each_request_and_imitates_no_other() {
    let mut replica = bootstrapped(&TestStorage::memory());
    let start = Cursor::after_entry(replica.tables.applied_index());
    let actor = |role| Actor { name: "ops".into(), role, token: None };
    let request = Some(RequestId::from_bytes([1; 16]));

    for _ in 0..2 {
        let entry = replica.entry_as(Some(actor(Role::Admin)), request, send("deploy", json!({})));
        replica.tables.apply(&[entry]).unwrap();
    }
    assert!(replica.run_as(actor(Role::Operator), send("deploy", json!({}))).is_err());
    assert!(replica.run_as(actor(Role::Admin), send("salt/key", json!({}))).is_err());

    let events = read_all(&replica.tables, start);
    assert_eq!(tags(&events), ["deploy"]);
    assert_eq!(events[0].origin, Origin::User("ops".into()));
}

#[test]
fn a_webhook_remembers_a_delivery_id_when_its_secret_changes() {
    let mut replica = bootstrapped(&TestStorage::memory());
    replica.run(create_webhook("ci", 0, false)).unwrap();
    let (first, _) = receipt(replica.run(deliver(replica.tables.applied_index(), "first")));
    assert_eq!(replica.tables.event(first).unwrap().unwrap().tag, "salt/ci/build");

    // A new secret does not make an old delivery new.
    replica.run(create_webhook("ci", 0, true)).unwrap();
    let version = replica.tables.applied_index();
    assert_eq!(receipt(replica.run(deliver(version, "first"))), (first, true));
}

#[test]
fn refused_commands_of_webhooks_name_their_remedy() {
    let mut replica = bootstrapped(&TestStorage::memory());
    replica.run(create_webhook("ci", 0, false)).unwrap();
    for number in 1..WEBHOOKS_MAX {
        replica.run(create_webhook(&format!("hook-{number}"), 0, false)).unwrap();
    }

    let delete = Command::Webhook(WebhookCommand::Delete { name: "cd".into() });
    for (command, expected) in [
        (create_webhook("ci", 0, false), "already exists; choose another name, or pass --replace"),
        (create_webhook("ci", 7, true), "key was rotated at the same time; run the command again"),
        (create_webhook("cd", 0, false), "delete unused ones with `saltern event webhook"),
        (create_with_prefix("cd", "salt/ci/cd", 0, false), "so one sender could imitate the other"),
        (create_with_prefix("ci", "salt/hook-1", 0, true), "overlaps salt/hook-1 of webhook"),
        (deliver(1, "a"), "was replaced while the request was on its way; send it again"),
        (delete, "webhook cd not found; see `saltern event webhook list`"),
    ] {
        let message = replica.run(command).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }
}

mod long {
    use super::*;

    #[test]
    fn a_webhook_remembers_its_newest_delivery_ids() {
        let mut replica = bootstrapped(&TestStorage::memory());
        replica.run(create_webhook("ci", 0, false)).unwrap();
        let (first, _) = receipt(replica.run(deliver(replica.tables.applied_index(), "first")));
        replica.run(create_webhook("ci", 0, true)).unwrap();
        let version = replica.tables.applied_index();

        let fill: Vec<_> = (1..DELIVERIES_REMEMBERED)
            .map(|number| replica.command_entry(deliver(version, &number.to_string())))
            .collect();
        replica.tables.apply(&fill).unwrap();
        assert_eq!(receipt(replica.run(deliver(version, "first"))), (first, true));

        replica.run(deliver(version, "one more")).unwrap();
        assert!(!receipt(replica.run(deliver(version, "first"))).1, "the oldest id is forgotten");
    }
}
