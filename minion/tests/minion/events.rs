//! Tests of the events that a minion sends: how functions and states build them, and how the agent
//! delivers them.

use crate::common::FakeCluster;
use parking_lot::Mutex;
use saltern_minion::modules::{Context, Invocation};
use saltern_states::masters::{Masters, Pending, Request, Response};
use saltern_states::{Engine, RunLocation, StateSettings};
use saltern_system::clock::SystemClock;
use saltern_wire::minion_event::MinionEvent;
use saltern_wire::session::{CallError, CallResponse};
use saltern_wire::{MinionId, Value};
use serde_json::json;
use std::sync::Arc;

/// An agent that records events, and refuses those whose tag ends in `refused`.
#[derive(Default)]
struct RecordingAgent(Mutex<Vec<MinionEvent>>);

impl Masters for RecordingAgent {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        let response = match request {
            Request::Event(event) if event.tag.ends_with("refused") => {
                Response::Event(Err("no space".into()))
            }
            Request::Event(event) => {
                event.check().expect("a valid event");
                self.0.lock().push(event);
                Response::Event(Ok(()))
            }
            Request::Master(_)
            | Request::Agent(_)
            | Request::Record(_)
            | Request::Interactive(_)
            | Request::Upgrade(_)
            | Request::Definitions(_) => {
                Response::Master(Ok(CallResponse::Freezes(Default::default())))
            }
        };
        Box::new(|| Ok(response))
    }
}

/// Calls `function` with the keyword arguments `keywords`, as `salt-call` does. Returns its value
/// or error message, and the events that it sent. Without `has_masters`, the call is masterless.
fn call_with(has_masters: bool, function: &str, keywords: &Value) -> (Value, Vec<MinionEvent>) {
    let root = tempfile::tempdir().expect("a directory");
    let agent = Arc::new(RecordingAgent::default());
    let masters: Arc<dyn Masters> = agent.clone();
    let location = RunLocation {
        root: root.path().into(),
        masters: has_masters.then_some(masters),
        ..RunLocation::local(root.path().join("data"))
    };
    let grains = json!({"id": "web-1", "role": "web"});
    let context = Context {
        id: MinionId::new("web-1").expect("an id"),
        job: None,
        grains: Arc::new(grains.as_object().expect("a mapping").clone()),
        clock: Arc::new(SystemClock::new()),
        output_bytes_max: 1 << 20,
        reference: Default::default(),
    };

    let roots = vec![("base".to_owned(), vec![root.path().to_owned()])];
    let settings = StateSettings {
        local: true,
        file_roots: roots.clone(),
        pillar_roots: roots,
        ..StateSettings::default()
    };
    let mut keywords = keywords.as_object().expect("a mapping").clone();
    if let Some(Value::String(sls)) = keywords.shift_remove("sls") {
        std::fs::write(root.path().join("a.sls"), sls).expect("written");
        keywords.insert("mods".into(), "a".into());
    }

    let call = Invocation { function: function.into(), arguments: Vec::new(), keywords };
    let result = Engine::at(context, settings, location).call(&call);
    let events = agent.0.lock().clone();
    (result.map_or_else(|error| error.to_string().into(), |returned| returned.value), events)
}

fn call(function: &str, keywords: &Value) -> (Value, Vec<MinionEvent>) {
    call_with(true, function, keywords)
}

fn tags(events: &[MinionEvent]) -> Vec<&str> {
    events.iter().map(|event| event.tag.as_str()).collect()
}

#[test]
fn event_send_merges_its_arguments_as_salt_does() {
    let keywords = json!({
        "tag": "a", "data": {"n": 1}, "n": 2, "test": "x", "with_grains": ["role"],
        "with_pillar": true, "with_env": ["NOT_SET"], "preload": {"team": "shop"},
    });

    let (value, events) = call("event.send", &keywords);

    assert_eq!(value, true);
    let expected =
        json!({"environ": {}, "grains": {"role": "web"}, "pillar": {}, "n": 1, "test": "x"});
    assert_eq!(events[0].data, expected);
    assert_eq!(events[0].preload["team"], "shop");

    let (_, events) = call("event.fire_master", &json!({"tag": "a", "data": "text"}));
    assert_eq!(events[0].data, "text");
}

#[test]
fn event_send_fails_unless_the_agent_has_the_event() {
    for (keywords, expected) in [
        (json!({"tag": "refused"}), "no space"),
        (json!({"tag": "a", "data": "text"}), "data"),
        (json!({"tag": "a", "with_grains": "role"}), "must be True, False or a list of keys"),
    ] {
        let (value, events) = call("event.send", &keywords);
        assert!(value.as_str().is_some_and(|text| text.contains(expected)), "{value}");
        assert!(events.is_empty());
    }
}

#[test]
fn event_fire_obeys_or_refuses_the_tags_that_salts_minion_obeys() {
    let (value, events) = call("event.fire", &json!({"data": {}, "tag": "module_refresh"}));
    assert_eq!((value, events.len()), (json!(true), 0));

    let keywords = json!({"data": {"data": 1, "tag": "shop/a"}, "tag": "fire_master"});
    let (_, events) = call("event.fire", &keywords);
    assert_eq!((tags(&events), &events[0].data), (vec!["shop/a"], &json!(1)));

    let (value, _) = call("event.fire", &json!({"data": {}, "tag": "manage_schedule"}));
    assert!(value.to_string().contains("use the functions schedule.*"), "{value}");
}

#[test]
fn event_fire_refuses_an_event_that_nothing_could_receive() {
    let (value, events) = call("event.fire", &json!({"data": {}, "tag": "shop/deployed"}));

    assert!(value.to_string().contains("the tag 'shop/deployed' is not supported"), "{value}");
    assert!(events.is_empty());
}

const STATES: &str = r#"
{% do salt['event.send']('from/template') %}
plain: {test.succeed_with_changes: [fire_event: True]}
named: {test.fail_without_changes: [fire_event: shop/named]}
silent: test.nop
shop/state: {event.send: [data: {count: 1}]}
shop/watched: {event.wait: [watch: [test: plain]]}
shop/unwatched: {event.wait: [watch: [test: silent]]}
"#;

#[test]
fn states_send_their_events_in_order() {
    let (_, events) = call("state.apply", &json!({"sls": STATES}));

    let expected = [
        "from/template",
        "salt/state_result/req/web-1/plain",
        "salt/state_result/req/web-1/shop/named",
        "shop/state",
        "shop/watched",
    ];
    assert_eq!(tags(&events), expected);
    assert_eq!(events[2].data["ret"]["result"], false);
    assert_eq!(events[2].preload["jid"], "req");
    assert_eq!(events[3].data, json!({"count": 1}));
}

#[test]
fn a_dry_run_sends_only_what_its_templates_send_and_says_so() {
    let keywords = json!({"sls": STATES, "test": true, "state_events": true});

    let (value, events) = call("state.apply", &keywords);

    assert_eq!(tags(&events), ["from/template"]);
    assert!(value.to_string().contains("event.send from/template"), "{value}");
    assert!(value.to_string().contains("Event would have been fired"), "{value}");
}

#[test]
fn state_events_reports_every_state() {
    let sls = "a: test.nop\nb: {test.nop: [fire_event: True]}\nc: test.nop";

    let (_, events) = call("state.apply", &json!({"sls": sls, "state_events": true}));

    let expected =
        ["salt/job/req/prog/web-1/0", "salt/state_result/req/web-1/b", "salt/job/req/prog/web-1/2"];
    assert_eq!(tags(&events), expected);
    assert_eq!(events[0].data["len"], 3);
}

#[test]
fn the_event_of_a_huge_or_private_state_leaves_out_the_details() {
    let sls = r#"
huge:
  test.configurable_test_state:
    - name: "first\nsecond {{ 'x' * 300 }}"
    - comment: {{ 'y' * 70000 }}
    - fire_event: True
private: {test.succeed_with_changes: [name: hunter2, no_log: True, fire_event: True]}
"#;

    let (_, events) = call("state.apply", &json!({"sls": sls}));

    assert!(events[0].tag.starts_with("salt/state_result/req/web-1/first second xxx"));
    let result = &events[0].data["ret"];
    assert_eq!(result["comment"], "The result exceeds the limit of 65536 bytes for an event");
    assert_eq!(result["result"], true);
    assert!(!format!("{:?}", events[1]).contains("hunter2"));
}

#[test]
fn an_event_that_is_not_sent_is_reported() {
    let sls = "refused: {test.nop: [fire_event: True]}\nb: event.send";
    let (value, _) = call("state.apply", &json!({"sls": sls}));
    let expected = "The event of the state 'refused' was not sent: no space";
    assert!(value.to_string().contains(expected), "{value}");

    let (value, _) = call_with(false, "state.apply", &json!({"sls": sls, "state_events": true}));
    for expected in [
        "No event was fired, because this run has no master",
        "This run stopped sending progress events at 'b': this run has no master",
    ] {
        assert!(value.to_string().contains(expected), "{value}");
    }
}

/// Waits until the masters have committed `count` events, and returns them.
async fn committed(cluster: &FakeCluster, count: usize) -> Vec<MinionEvent> {
    cluster
        .wait_for("the events", |state| {
            let events = state.events.iter().map(|sent| sent.event.clone());
            (state.events.len() >= count).then(|| events.collect())
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn events_survive_lost_responses_a_failover_and_a_restart_without_repetition() {
    let cluster = FakeCluster::new(&[1, 2]);
    let first = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = cluster.config(dir.path(), &[1, 2]);
    config.startup.event_grains = vec!["os".into()];
    let start = format!("salt/minion/{}/start", config.id);
    let minion = cluster.minion(config.clone());
    assert_eq!(committed(&cluster, 1).await[0].preload["grains"], json!({"os": "Debian"}));

    // The event is committed, but the minion never learns that.
    cluster.state().event_error = Some(CallError::Unknown);
    minion.send_event(MinionEvent::new("a", json!(1))).await.expect("queued");
    committed(&cluster, 2).await;
    first.kill();
    let _second = cluster.master(2).await;
    minion.send_event(MinionEvent::new("b", json!(2))).await.expect("queued");
    minion.stop().await;

    cluster.state().event_error = None;
    let minion = cluster.minion(config);

    assert_eq!(tags(&committed(&cluster, 4).await), [start.as_str(), "a", "b", start.as_str()]);
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_rate_limit_for_events_does_not_hold_up_returns() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    committed(&cluster, 1).await;
    cluster.state().event_error = Some(CallError::Busy { retry_after_ms: 60_000 });
    minion.send_event(MinionEvent::new("a", json!(1))).await.expect("queued");
    committed(&cluster, 2).await;
    minion.send_event(MinionEvent::new("b", json!(2))).await.expect("queued");

    let job = cluster.job("test.ping", vec![]);
    master.offer(&job, &master.identity);

    assert_eq!(cluster.outcome(job.jid).await.value, true);
    assert_eq!(cluster.state().events.len(), 2, "the last event is still waiting");
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_event_that_the_masters_reject_does_not_hold_up_later_ones() {
    let cluster = FakeCluster::new(&[1]);
    let _master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    committed(&cluster, 1).await;
    cluster.state().event_error = Some(CallError::Invalid("too new".into()));
    minion.send_event(MinionEvent::new("rejected", json!(1))).await.expect("queued");
    committed(&cluster, 2).await;

    // The fake master has stored the event, which a real one would not have done.
    cluster.state().events.pop();
    cluster.state().event_error = None;
    minion.send_event(MinionEvent::new("later", json!(2))).await.expect("queued");

    assert_eq!(committed(&cluster, 2).await[1].tag, "later");
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_agent_refuses_reserved_tags_and_every_event_in_shadow_mode() {
    let cluster = FakeCluster::new(&[1]);
    let _master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = cluster.config(dir.path(), &[1]);
    config.states.salt.shadow = true;

    let minion = cluster.minion(config.clone());
    let error =
        minion.send_event(MinionEvent::new("a", json!(1))).await.expect_err("shadow").to_string();
    assert!(error.contains("the event was not sent, because this minion is in read-only shadow"));
    cluster.wait_for("the grains", |state| state.facts.clone()).await;
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    assert!(cluster.state().events.is_empty(), "there is no start event");
    minion.stop().await;

    config.states.salt.shadow = false;
    let minion = cluster.minion(config);
    let result = minion.send_event(MinionEvent::new("salt/key", json!(1))).await;
    assert_eq!(result.map_err(|error| error.to_string()), Err("salt/key is reserved".into()));
    minion.stop().await;
}
