//! Tests of what a minion's event may cause in a rule that does not name its senders.

use super::rules::{errors, event_from};
use super::*;
use crate::filter::{EventFilter, cause_of, lost_key, triggering_minion};
use saltern_model::automation::DefinitionKind;
use saltern_store::command::{KeyCommand, MinionCommand, MinionEvents, ProposedEvent};
use saltern_wire::RequestId;
use saltern_wire::event::Origin;
use saltern_wire::limits::MINION_ID_BYTES_MAX;
use saltern_wire::peer;
use saltern_wire::plan::STARTUP_USER;

/// Everything that [`allowed`] tries.
const ALL: [&str; 5] = ["web-1", "web-2", "web-*", "event.send", "key.reject"];

impl World {
    /// Sends the first event of the minion `sender`, and returns its id.
    fn send_from(&self, sender: &str, tag: &str) -> Cursor {
        let minion = self.replica.tables().ordinal_of(&minion(sender)).unwrap();
        let data = json!({ "id": sender }).into();
        let event = ProposedEvent { number: 1, age_ms: 0, tag: tag.into(), job: None, data };
        let calls =
            vec![MinionEvents { minion, events: vec![event], throttled: false, copy: None }];

        let committed = self.replica.apply(Command::Minion(MinionCommand::Events { calls }), None);
        committed.applied.unwrap();
        Cursor { revision: committed.revision.0, position: 0 }
    }

    fn reject_web_2(&self) {
        let reject = |keys| KeyCommand::Reject { keys, by: "root".into() };
        self.replica.decide(reject, &minion("web-2"), &Identity::from_seed([12; 32])).unwrap();
    }
}

/// Returns the targets of the jobs, and the functions on the masters, that the rule `shop` may use
/// in its reaction to `event`.
async fn allowed(world: &World, event: &Event) -> Vec<&'static str> {
    let reject = json!({ "client": "wheel", "function": "key.reject", "arguments": ["web-2"] });
    let calls = vec![
        job_call("web-1", &Value::Null),
        job_call("web-2", &Value::Null),
        job_call("web-*", &Value::Null),
        runner_call(json!({ "function": "event.send", "arguments": ["shop"] })),
        runner_call(reject),
    ];

    let messages = errors(world, event, vec![calls]).await;
    let results = ALL.into_iter().zip(messages);
    let allowed = results.filter(|(_, message)| !message.contains("any minion can trigger"));
    allowed.map(|(name, _)| name).collect()
}

/// Returns a rule with phases, which is called `shop`, with these further keys for its inputs.
fn phased(mut value: Value, mut transition: Value) -> Value {
    value["key"] = "load".into();
    value["fresh"] = "1m".into();
    transition["to"] = "calm".into();
    let rule = json!({ "values": { "load": value }, "phases": { "calm": [transition] } });
    json!({ "reactor_phases": { "shop": rule } })
}

#[tokio::test(start_paused = true)]
async fn without_from_an_event_of_a_minion_causes_only_jobs_for_that_minion() {
    let world = World::new(&shop("*", json!({ "files": "a.sls" })));
    let sent = event_from("web-1", "shop/order");
    let key = |act: &str| Event { data: json!({ "act": act }), ..event_from("web-1", "salt/auth") };
    let opened = |origin, cause| Event { origin, cause, ..event_from("web-1", "salt/job/1/new") };

    let of_minion = [
        event_from("web-1", "salt/minion/web-1/start"),
        event_from("web-1", "salt/beacon/web-1/load/"),
        event_from("web-1", "salt/job/1/ret/web-1"),
        key("accept"),
        opened(Origin::User(peer::user_name(&minion("web-1"))), None),
        opened(Origin::Automation(id("first")), Some(cause_of(&id("first"), &sent))),
        sent.clone(),
    ];
    for event in of_minion {
        assert_eq!(allowed(&world, &event).await, ["web-1"], "{event:?}");
    }

    // A stranger has submitted this key, and web-1 has sent nothing.
    assert!(allowed(&world, &key("denied")).await.is_empty());

    for origin in [
        Origin::Cluster,
        Origin::User("web-1".into()),
        Origin::Webhook("web-1".into()),
        Origin::Automation(id("presence")),
    ] {
        assert_eq!(allowed(&world, &Event { origin, ..sent.clone() }).await, ALL);
    }

    world.push(&shop("*", json!({ "files": "a.sls", "from": "web-*" })));
    assert_eq!(allowed(&world, &sent).await, ALL);
}

#[tokio::test(start_paused = true)]
async fn the_opening_of_a_job_does_not_hide_the_minion_that_chose_its_arguments() {
    let world = World::new(&shop("*", json!({ "files": "a.sls" })));
    let opened = |origin, cause| Event {
        origin,
        cause,
        data: json!({ "minions": ["web-1"] }),
        ..event_from("web-1", "salt/job/2/new")
    };
    let reaction_to = |event: &Event| {
        opened(Origin::Automation(id("first")), Some(cause_of(&id("first"), event)))
    };

    let startup = opened(Origin::User(STARTUP_USER.into()), None);
    let returned =
        Event { data: json!({ "user": "ann" }), ..event_from("web-1", "salt/job/1/ret/web-1") };
    for event in [
        reaction_to(&startup),
        reaction_to(&returned),
        reaction_to(&reaction_to(&returned)),
        reaction_to(&event_from("web-1", "salt/auth")),
        startup,
    ] {
        assert_eq!(allowed(&world, &event).await, ["web-1"], "{event:?}");
    }

    let hook = Event { origin: Origin::Webhook("ci".into()), ..event_from("web-1", "shop/order") };
    for event in [opened(Origin::User("ann".into()), None), reaction_to(&hook)] {
        assert_eq!(allowed(&world, &event).await, ALL, "{event:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_with_a_long_id_does_not_pass_as_a_prefix_of_it() {
    let victim = "a".repeat(57);
    let world = World::new(&shop("*", json!({ "files": "a.sls", "from": victim })));
    let tables = world.replica.tables();
    let DefinitionKind::Rule(rule) = world.row("shop").definition.kind else {
        panic!("not a plain rule")
    };
    let filter = EventFilter::new(tables, "*", rule.from.as_ref()).unwrap();

    for length in [57, 58, MINION_ID_BYTES_MAX] {
        let caller = minion(&"a".repeat(length));
        let origin = Origin::User(peer::user_name(&caller));
        let opened = Event { origin, ..event_from("web-1", "salt/job/1/new") };

        assert_eq!(triggering_minion(&opened), Some(caller));
        assert_eq!(filter.matches(tables, &opened).unwrap(), length == victim.len(), "{length}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_star_allows_every_sender_and_an_empty_list_all_but_minions() {
    let world = World::new(&json!({}));
    let tables = world.replica.tables();
    let of_minion = event_from("web-1", "shop");
    let of_webhook = Event { origin: Origin::Webhook("ci".into()), ..of_minion.clone() };

    for (from, expected) in
        [(json!("*"), [true, true]), (json!([]), [false, true]), (json!("?*"), [true, false])]
    {
        world.push(&shop("shop", json!({ "files": "a.sls", "from": from })));
        let DefinitionKind::Rule(rule) = world.row("shop").definition.kind else {
            panic!("not a plain rule")
        };

        let filter = EventFilter::new(tables, "shop", rule.from.as_ref()).unwrap();
        let heard = [&of_minion, &of_webhook].map(|event| filter.matches(tables, event).unwrap());
        assert_eq!(heard, expected, "{from}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rule_with_phases_names_the_senders_of_each_input_that_minions_can_send() {
    let named_value = json!({ "tag": "load", "from": "web-*" });
    let named_event = json!({ "event": "shop", "from": "web-*" });
    let world = World::new(&phased(named_value.clone(), named_event.clone()));
    let sent = event_from("web-1", "shop");
    let due = Event { origin: Origin::Automation(id("shop")), ..sent.clone() };
    assert_eq!(allowed(&world, &due).await, ALL);

    world.push(&phased(named_value.clone(), json!({ "event": "salt/netapi/hook/ci" })));
    assert_eq!(allowed(&world, &due).await, ALL);

    world.push(&phased(named_value, json!({ "event": "shop" })));
    assert_eq!(allowed(&world, &sent).await, ["web-1"]);
    assert!(allowed(&world, &due).await.is_empty());

    world.push(&phased(json!({ "tag": "load" }), named_event));
    assert!(allowed(&world, &sent).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_refused_action_can_be_retried_once_from_names_its_sender() {
    let rule = |from: &str| shop("shop/*", json!({ "files": "job.sls", "from": from }));
    let world = World::new(&shop("shop/*", json!({ "files": "job.sls" })));
    let driver = world.start();
    let event = world.send_from("web-2", "shop/order");
    pass(1).await;

    let expected = "local.test.echo is refused: any minion can trigger the rule, because it has no \
                    `from`, so it may only open jobs for the sender, web-2; set `from` to";
    assert_failed(&world.record(event).actions[0].outcome, expected);
    let trials = driver.automations.try_rule(&world.row("shop").definition, None, 1).await.unwrap();
    assert!(trials[0].actions[0].error.as_ref().unwrap().contains(expected));

    let name = id("shop");
    let retry = |request: u8| {
        driver.automations.retry(admin("ann"), &name, event, RequestId::from_bytes([request; 16]))
    };
    assert_failed(&retry(1).await.unwrap().0.actions[0].outcome, expected);

    world.push(&rule("db-*"));
    assert!(retry(2).await.unwrap_err().message.contains("no longer handles event"));
    assert!(world.opened().is_empty());

    world.push(&rule("web-*"));
    retry(3).await.unwrap();
    assert_eq!(world.causes(), [event]);
}

#[tokio::test(start_paused = true)]
async fn a_python_file_and_the_calls_that_it_returns_need_from() {
    let world = World::new(&shop("shop/*", json!({ "files": "python.sls", "from": "web-*" })));
    let calls = json!({ "a": { "local.test.ping": [{ "tgt": "web-*" }] } });
    let _leader = python::lead(&world, &calls);
    let running = world.send_from("web-1", "shop/order");
    pass(1).await;

    world.push(&shop("shop/*", json!({ "files": "python.sls" })));
    let later = world.send_from("web-2", "shop/order");
    pass(30).await;

    assert_failed(&world.record(running).actions[1].outcome, "local.test.ping is refused");
    assert_failed(&world.record(later).actions[0].outcome, "runner.reactor.python is refused");
    assert!(world.opened().is_empty());
}

#[tokio::test(start_paused = true)]
async fn only_a_rule_that_minions_can_trigger_without_from_gets_a_warning() {
    let world = World::new(&json!({}));
    let driver = world.start();
    let mut config = phased(json!({ "tag": "load" }), json!({ "after": "1m" }));
    config["reactor"] = json!([
        { "open": "job.sls" },
        { "named": { "files": "job.sls", "from": "*" } },
        { "salt/netapi/hook/*": "job.sls" },
    ]);

    let warnings = driver.automations.sender_warnings(&automation::parse(&config).unwrap()).await;

    let text_of = |name: &str| &warnings.iter().find(|each| each.subject == name).unwrap().text;
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(text_of("open").contains("it has no `from`, so the calls of job.sls"));
    assert!(text_of("shop").contains("its value load has no `from`"));
}

#[tokio::test(start_paused = true)]
async fn the_waiting_events_of_a_rejected_minion_are_skipped() {
    let world = World::new(&shop("shop/*", json!({ "files": "job.sls", "from": "web-*" })));
    let rejected = world.send_from("web-2", "shop/order");
    let accepted = world.send_from("web-1", "shop/order");
    world.reject_web_2();

    let _driver = world.start();
    pass(1).await;

    assert_eq!(world.record(rejected).skipped, Some(SkipReason::KeyNotAccepted));
    assert_eq!(world.causes(), [accepted]);
    assert_eq!(lost_key(world.replica.tables(), &event_from("web-2", "salt/key")), None);
}

#[tokio::test(start_paused = true)]
async fn the_waiting_event_of_a_rejected_minion_ends_no_phase() {
    let value = json!({ "tag": "load", "from": "web-*" });
    let world = World::new(&phased(value, json!({ "event": "shop", "from": "web-*" })));
    let event = world.send_from("web-2", "shop");
    world.reject_web_2();

    let _driver = world.start();
    pass(1).await;

    assert_eq!(world.record(event).skipped, Some(SkipReason::KeyNotAccepted));
}

#[tokio::test(start_paused = true)]
async fn the_reaction_to_an_event_of_a_rejected_minion_is_not_retried() {
    let world = World::new(&shop("shop/*", json!({ "files": "broken.sls", "from": "web-*" })));
    let driver = world.start();
    let event = world.send_from("web-2", "shop/order");
    pass(1).await;
    *world.renderer.is_repaired.lock() = true;
    world.reject_web_2();

    let request = RequestId::from_bytes([1; 16]);
    let retried = driver.automations.retry(admin("ann"), &id("shop"), event, request).await;

    assert!(retried.unwrap_err().message.contains("is no longer accepted"));
    assert!(world.opened().is_empty());
}
