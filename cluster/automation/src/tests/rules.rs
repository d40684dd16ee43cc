//! Tests of reactor rules and of presence events.

use super::*;
use crate::dispatch::Dispatcher;
use crate::filter::{EventFilter, TagPattern, cause_of, exceeded_limit};
use crate::kinds::awaited_tags;
use crate::reaction;
use saltern_consensus::handle::ProposeError;
use saltern_model::automation::step::Action;
use saltern_store::command::AccessCommand;
use saltern_wire::event::Origin;
use saltern_wire::id::TokenId;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{LogIndex, LogicalTime};

pub(super) fn event_from(sender: &str, tag: &str) -> Event {
    Event {
        tag: tag.into(),
        revision: LogIndex(7),
        position: 0,
        time: LogicalTime::ZERO,
        data: json!({ "tag": tag }),
        origin: Origin::Minion(minion(sender)),
        cause: None,
    }
}

#[tokio::test(start_paused = true)]
async fn each_event_opens_one_job_in_order_although_two_leaders_compete() {
    let world = World::new(&shop("shop/*", json!({ "files": "job.sls" })));
    let mut sent: Vec<Cursor> = (0..40).map(|_| world.send("shop/order")).collect();
    world.send("other");

    let _old = world.start();
    let _new = world.start();
    pass(1).await;
    sent.push(world.send("shop/order"));
    pass(1).await;

    assert_eq!(world.causes(), sent);
    assert!(world.opened().iter().all(|job| job.user == "Reactor" && !job.by_admin));
    assert!(world.replica.proposed_commands().len() < 20, "events share steps");
}

#[tokio::test(start_paused = true)]
async fn a_rule_goes_on_after_an_event_that_cannot_be_decoded() {
    let world = World::new(&shop("shop/*", json!({ "files": "job.sls" })));
    let sent = [world.send_undecodable("shop/order"), world.send("shop/order")];

    let _driver = world.start();
    pass(1).await;

    assert_eq!(world.causes(), sent);
}

#[tokio::test(start_paused = true)]
async fn a_rule_waits_out_passing_problems_and_loses_nothing() {
    let world = World::new(&shop("shop/*", json!({ "files": "job.sls" })));
    let driver = world.start();
    *world.renderer.is_unavailable.lock() = true;

    // Each log entry advances the cluster's time, so let the paused clock catch up with it.
    pass(1).await;
    let event = world.send("shop/order");
    pass(5).await;

    let status = driver.status(&world.row("shop")).await;
    assert_eq!(status.waiting_for.as_deref(), Some("the revision has not arrived"));
    assert_eq!((status.lag_events, status.lag_ms / 1000), (1, 5));

    *world.renderer.is_unavailable.lock() = false;
    world.replica.fail(Some(ProposeError::Unknown));
    pass(5).await;
    let waiting_for = driver.status(&world.row("shop")).await.waiting_for.unwrap();
    assert!(waiting_for.contains("cannot commit the next step"), "{waiting_for}");

    world.replica.fail(None);
    pass(5).await;
    assert_eq!(world.causes(), [event]);
    assert_eq!(driver.status(&world.row("shop")).await, AutomationStatus::default());
}

#[tokio::test(start_paused = true)]
async fn a_backlog_that_is_too_long_to_count_is_marked_as_partial() {
    let world = World::new(&shop("shop/*", json!({ "files": "job.sls" })));
    *world.renderer.is_unavailable.lock() = true;
    let driver = world.start();
    for _ in 0..1_100 {
        world.send("shop/order");
    }

    let status = driver.status(&world.row("shop")).await;
    assert!(status.is_lag_partial && (1..1_100).contains(&status.lag_events), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_rule_fills_its_share_of_jobs_and_then_waits() {
    let settings = Settings { open_jobs_max: 16, ..Settings::default() };
    let world = World::with_settings(&shop("shop/*", json!({ "files": "job.sls" })), settings);
    let slots = usize::try_from(world.replica.tables().job_slots_max()).unwrap();
    let sent: Vec<Cursor> = (0..20).map(|_| world.send("shop/order")).collect();
    let driver = world.start();
    pass(3).await;

    assert_eq!(world.causes(), sent[..slots]);
    assert_eq!(world.replica.proposed_commands().len(), 1, "a waiting rule writes nothing");
    let status = driver.status(&world.row("shop")).await;
    assert!(status.waiting_for.unwrap().contains("waiting for a free job slot"));
    assert_eq!(status.lag_events, (20 - slots) as u64);
}

/// Returns a world with 1,000 rules. The rule `rN` awaits the tags `shop/N/*`.
fn world_with_many_rules() -> World {
    let rule = |number: u32| {
        let tag = format!("shop/{number}/*");
        json!({ tag: { "name": format!("r{number}"), "files": "job.sls" } })
    };
    let rules: Vec<Value> = (0..1_000).map(rule).collect();
    World::new(&json!({ "reactor": rules }))
}

#[tokio::test(start_paused = true)]
async fn many_rules_write_nothing_when_idle_and_share_the_entries_that_move_their_cursors() {
    let world = world_with_many_rules();
    let _driver = world.start();
    pass(305).await;
    assert!(world.replica.proposed_commands().is_empty());

    let mut last = Cursor::default();
    for _ in 0..30 {
        last = world.send("other");
        pass(1).await;
    }
    pass(600).await;
    assert_eq!(world.replica.proposed_commands().len(), 4, "each entry moves 256 cursors");
    assert!(world.replica.tables().automations().iter().all(|row| row.cursor >= last));

    let event = world.send("shop/17/order");
    pass(1).await;
    assert_eq!(world.causes(), [event]);
}

#[tokio::test(start_paused = true)]
async fn an_event_wakes_only_the_rules_that_match_it_even_if_they_are_behind() {
    let world = world_with_many_rules();
    let tables = world.replica.tables();
    for _ in 0..1_500 {
        world.send("other");
    }
    let old = world.send("shop/5/order");

    let rows = tables.automations();
    let mut dispatcher = Dispatcher::default();
    for row in &rows {
        dispatcher.add(tables, &row.definition.id, awaited_tags(&row.definition));
        dispatcher.wait(&row.definition.id, row.version, row.cursor);
    }

    // A new event does not wait for the readers that are behind, and those share six pages.
    dispatcher.end_wait(&id("r7"));
    dispatcher.wait(&id("r7"), 0, Cursor::after_entry(old.revision));
    world.send("shop/7/order");
    assert_eq!(dispatcher.advance(tables), [id("r7")]);
    let woken: Vec<_> = (0..5).flat_map(|_| dispatcher.advance(tables)).collect();
    assert_eq!(woken, [id("r5")]);
    assert!(!dispatcher.has_work(tables));
    assert!(dispatcher.end_wait(&id("r5")) < old);

    let new = world.send("shop/50/order");
    assert_eq!(dispatcher.advance(tables), [id("r50")]);
    assert!(dispatcher.end_wait(&id("r50")) < new && dispatcher.end_wait(&id("r51")) > new);

    let statuses = world.start().automations.progress(&rows);
    assert_eq!(statuses.iter().map(|status| status.lag_events).sum::<u64>(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_rule_continues_at_once_after_its_leader_was_out_of_contact_for_a_moment() {
    let world = World::new(&shop("shop/*", json!({ "files": "job.sls" })));
    let _driver = world.start();
    tokio::time::sleep(Duration::from_millis(1_100)).await;

    world.replica.set_quorum(false, Duration::from_secs(1));
    let event = world.send("shop/order");
    tokio::time::sleep(Duration::from_millis(10)).await;
    world.replica.set_quorum(true, Duration::ZERO);
    pass(1).await;
    assert_eq!(world.causes(), [event]);
}

#[tokio::test(start_paused = true)]
async fn a_paused_rule_continues_at_its_cursor_with_its_edited_definition() {
    let world = World::new(&shop("shop/*", json!({ "files": "broken.sls" })));
    let _driver = world.start();
    pass(1).await;
    world.apply(AutomationCommand::SetPaused { id: id("shop"), paused: true });
    let event = world.send("shop/order");
    pass(30).await;
    assert!(world.replica.proposed_commands().is_empty());

    world.push(&shop("shop/*", json!({ "files": "job.sls" })));
    world.apply(AutomationCommand::SetPaused { id: id("shop"), paused: false });
    pass(1).await;
    assert_eq!(world.causes(), [event]);
}

#[tokio::test(start_paused = true)]
async fn events_that_were_deleted_unread_are_reported_as_one_gap() {
    let world = World::new(&shop("shop/*", json!({ "files": "job.sls" })));
    world.send("shop/lost");
    world.send("shop/lost");
    pass(2 * 86_400).await;
    world.replica.apply(Command::Tick, None).applied.unwrap();
    let kept = world.send("shop/kept");

    let _driver = world.start();
    pass(5).await;
    assert_eq!((world.causes(), world.skipped(SkipReason::Gap)), (vec![kept], 1));
}

#[tokio::test(start_paused = true)]
async fn once_within_holds_for_each_sender_across_leaders() {
    let world = World::new(&shop("shop/*", json!({ "files": "job.sls", "once_within": "5m" })));
    world.send_as("ann", "shop/order", json!({ "ignore": true }));
    let mut expected = vec![world.send("shop/order")];
    world.send("shop/order");
    expected.push(world.send_as("bob", "shop/order", json!({})));
    let first = world.start();
    pass(10).await;

    drop(first);
    let _second = world.start();
    world.send("shop/order");
    pass(300).await;
    expected.push(world.send("shop/order"));
    pass(1).await;

    assert_eq!(world.causes(), expected);
    assert_eq!(world.skipped(SkipReason::OnceWithin), 2);
    assert_eq!(world.replica.tables().automation_memory(&id("shop")).unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn old_events_and_other_senders_are_skipped_with_their_reason() {
    let world = World::new(&shop("shop/*", json!({ "files": "job.sls", "max_age": "1m" })));
    let old = world.send("shop/order");
    pass(61).await;
    let _driver = world.start();
    pass(1).await;
    assert_eq!(world.record(old).skipped, Some(SkipReason::MaxAge));

    world.push(&shop("shop/*", json!({ "files": "job.sls", "from": "web-*" })));
    let from_operator = world.send("shop/order");
    pass(1).await;
    assert_eq!(world.record(from_operator).skipped, Some(SkipReason::Sender));
    assert!(world.opened().is_empty());

    let age = Duration::from_secs(601);
    let beacon = event_from("web-1", "salt/beacon/web-1/load/");
    assert_eq!(exceeded_limit(&beacon, None, age), Some(SkipReason::MaxAge));
    assert_eq!(exceeded_limit(&beacon, Some(3_600_000), age), None);
    assert_eq!(exceeded_limit(&event_from("web-1", "shop"), None, age), None);
}

#[tokio::test(start_paused = true)]
async fn from_selects_minions_and_an_unknown_node_group_blocks_the_rule() {
    let world = World::new(&json!({}));
    let tables = world.replica.tables();
    let filter = EventFilter::new(tables, "shop", Some(&Target::glob("web-1"))).unwrap();
    assert!(filter.matches(tables, &event_from("web-1", "shop")).unwrap());
    assert!(!filter.matches(tables, &event_from("web-2", "shop")).unwrap());

    let group = Target::new(TargetKind::Compound, "N@gone");
    let error = EventFilter::new(tables, "shop", Some(&group)).err().unwrap();
    assert!(error.0.contains("cannot use `from: N@gone`"), "{error}");
}

#[test]
fn a_start_event_also_matches_under_its_old_tag() {
    let start = event_from("web-1", "salt/minion/web-1/start");
    let old = TagPattern::new("minion_start");
    assert!(old.matches(&start.tag) && !old.matches("salt/minion/web-1/refresh"));
    assert!(start.tag.starts_with(old.prefix()));
    assert_eq!(old.for_template(&start).data["tag"], "minion_start");
    assert_eq!(TagPattern::new("*").for_template(&start), start);
}

#[tokio::test(start_paused = true)]
async fn a_rule_that_triggers_itself_stops_at_once_or_after_eight_reactions() {
    let world = World::new(&shop("shop/*", json!({ "files": "echo.sls" })));
    let _driver = world.start();
    world.send("shop/order");
    pass(1).await;
    assert_eq!((world.events("shop/echo").len(), world.skipped(SkipReason::OwnCause)), (1, 1));

    world.push(&shop("shop/*", json!({ "files": "echo.sls", "recursive": true })));
    world.send("shop/order");
    pass(1).await;
    assert_eq!(world.events("shop/echo").len(), 1 + 8);
    assert_eq!(world.skipped(SkipReason::ChainTooLong), 1);
}

#[tokio::test(start_paused = true)]
async fn a_cycle_does_not_stop_the_other_calls_of_its_rule() {
    let world = World::new(&shop("shop/*", json!({ "files": ["echo.sls", "job.sls"] })));
    let _driver = world.start();

    let order = world.send("shop/order");
    pass(1).await;

    let [echo] = &world.events("shop/echo")[..] else { panic!("the cycle has not been stopped") };
    assert_eq!(world.causes(), [order, echo.cursor()]);
    assert_eq!(world.skipped(SkipReason::OwnCause), 1);
    assert_eq!(world.record(echo.cursor()).skipped, None);
}

#[tokio::test(start_paused = true)]
async fn a_sequence_of_calls_with_one_id_is_no_cycle() {
    let world = World::new(&shop("shop/*", json!({ "files": "steps.sls" })));
    let _driver = world.start();

    world.send("shop/order");
    pass(1).await;

    assert_eq!(world.events("done").len(), 1);
    assert_eq!(world.skipped(SkipReason::OwnCause), 0);
}

#[tokio::test(start_paused = true)]
async fn calls_that_trigger_each_other_are_made_once_in_each_chain() {
    let world = World::new(&json!({ "reactor": [
        { "start": "job.sls" },
        { "salt/job/*/new": { "name": "shop", "files": ["a.sls", "b.sls"] } },
    ]}));
    let _driver = world.start();

    world.send("start");
    pass(5).await;

    // The first job is followed by `a` and then `b`, and by `b` and then `a`.
    assert_eq!(world.opened().len(), 1 + 4);
}

#[tokio::test(start_paused = true)]
async fn a_failure_affects_only_its_own_file_and_event() {
    let world = World::new(&shop("shop/*", json!({ "files": ["broken.sls", "job.sls"] })));
    let _driver = world.start();
    let unmatched = world.send_as("ann", "shop/order", json!({ "tgt": "db-*" }));
    let good = world.send("shop/order");
    pass(1).await;

    let actions = world.record(unmatched).actions;
    assert_failed(&actions[0].outcome, "line 1: syntax error");
    assert_failed(&actions[1].outcome, "no accepted minion matches the target \"db-*\"");
    assert_eq!(world.causes(), [good]);
}

/// A renderer that returns the same files for every event.
struct Fixed(Vec<RenderedFile>);

#[async_trait::async_trait]
impl Renderer for Fixed {
    async fn render(
        &self,
        _: &[String],
        _: &[Event],
        _: &automation::Definition,
        _: &Map,
    ) -> Result<Vec<Vec<RenderedFile>>, Blocked> {
        Ok(vec![self.0.clone()])
    }

    async fn evaluate(&self, _: &[String], _: &Map) -> Result<Vec<Result<bool, String>>, Blocked> {
        Ok(Vec::new())
    }
}

/// Plans the calls of `files` for `event`, and returns the error message of each action.
pub(super) async fn errors(
    world: &World,
    event: &Event,
    files: Vec<Vec<RenderedCall>>,
) -> Vec<String> {
    let file = |calls| RenderedFile { file: "a.sls".into(), calls: Ok(calls) };
    let reactions = Arc::new(Fixed(files.into_iter().map(file).collect()));
    let context = Context { reactions, ..world.context() };
    let definition = world.row("shop").definition;

    let events = std::slice::from_ref(event);
    let names = ["a.sls".to_owned()];
    let mut calls =
        reaction::render(&context, &definition, &names, events, &Map::new()).await.unwrap();
    let actions = reaction::plan(&context, &definition, event, calls.remove(0)).await.unwrap();
    let message = |action| if let Action::Fail(message) = action { message } else { String::new() };
    actions.into_iter().map(|(_, action)| message(action)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_reaction_always_fits_into_one_log_entry() {
    let world = World::new(&shop("shop/*", json!({ "files": "a.sls" })));
    let event = event_from("web-1", "shop/order");

    let many = vec![job_call("web-1", &Value::Null); 40];
    let messages = errors(&world, &event, vec![many.clone(), many]).await;
    assert_eq!(messages.len(), 41);
    assert!(messages[40].contains("this file brings the reaction above the limit of 64 actions"));

    let files = vec![vec![job_call("web-1", &Value::Null)]; 300];
    assert_eq!(errors(&world, &event, files).await.len(), 65);

    let large = job_call("web-1", &"x".repeat(200_000).into());
    let messages = errors(&world, &event, vec![vec![large; 2]]).await;
    assert!(messages[0].is_empty());
    assert!(messages[1].contains("this action brings the reaction above the limit of"));
}

#[tokio::test(start_paused = true)]
async fn a_reaction_to_a_key_event_accepts_no_other_key() {
    let rule = json!({ "files": "a.sls", "from": "new-*", "allow": { "keys": ["*"] } });
    let world = World::new(&shop("salt/auth", rule));
    let submit = |name: &str, seed| {
        let public_key = Identity::from_seed([seed; 32]).public_key();
        let minion = minion(name);
        let submit =
            saltern_store::command::KeyCommand::Submit { minion, public_key, source: None };
        world.replica.apply(Command::Key(submit), None).applied.unwrap();
    };
    submit("new-1", 21);

    let accept = json!({ "client": "wheel", "function": "key.accept", "arguments": ["new-*"] });
    let file = RenderedFile { file: "a".into(), calls: Ok(vec![runner_call(accept)]) };
    let context = Context { reactions: Arc::new(Fixed(vec![file])), ..world.context() };

    // Another key matches the same glob before the rule reacts to the first.
    submit("new-2", 22);
    let first = world.events("salt/auth").into_iter().find(|event| event.data["id"] == "new-1");
    let first = [first.unwrap()];
    let definition = world.row("shop").definition;
    let files = ["a".to_owned()];
    let mut calls =
        reaction::render(&context, &definition, &files, &first, &Map::new()).await.unwrap();
    let actions = reaction::plan(&context, &definition, &first[0], calls.remove(0)).await.unwrap();

    let planned = format!("{:?}", actions[0].1);
    assert!(planned.contains("new-1") && !planned.contains("new-2"), "{planned}");
}

#[tokio::test(start_paused = true)]
async fn a_minion_that_is_gone_is_reported_once_across_leaders() {
    let world = World::new(&json!({ "presence_events": true }));
    let mut step = crate::kinds::step_from(&world.row("presence"));
    step.memory.insert("web-1".into(), Some(json!(true).into()));
    world.apply(AutomationCommand::Step(step));

    let first = world.start();
    pass(25).await;
    assert!(world.events("salt/presence/change").is_empty());
    pass(20).await;
    drop(first);
    let _second = world.start();
    pass(120).await;

    let events = world.events("salt/presence/change");
    assert_eq!(events.len(), 1);
    assert_eq!((&events[0].data["new"], &events[0].data["lost"]), (&json!([]), &json!(["web-1"])));
}

#[tokio::test(start_paused = true)]
async fn presence_waits_for_a_silent_master_until_it_counts_as_dead() {
    let mut world = World::new(&json!({}));
    world.replica = MemoryReplica::bootstrap(2).remove(0);
    world.push(&json!({ "presence_events": true }));
    let driver = world.start();

    pass(30).await;
    let waiting_for = driver.status(&world.row("presence")).await.waiting_for.unwrap();
    assert!(waiting_for.contains("a master that does not report its minions"), "{waiting_for}");
    pass(60).await;
    assert_eq!(driver.status(&world.row("presence")).await.waiting_for, None);
}

#[tokio::test(start_paused = true)]
async fn a_confirmed_jump_of_the_clocks_ages_no_later_event_or_reaction() {
    let rule = json!({ "files": "job.sls", "once_within": "5m", "max_age": "1m" });
    let world = World::new(&shop("shop/*", rule));
    world.record_jump().await;
    let driver = world.start();
    let first = world.send("shop/order");
    pass(10).await;
    drop(driver);
    pass(1).await;
    let waiting = world.send_as("bob", "shop/order", json!({}));

    world.confirm_jump().await;
    world.send("shop/order");
    let _driver = world.start();
    pass(1).await;

    assert_eq!(world.causes(), [first, waiting]);
    assert_eq!(world.skipped(SkipReason::OnceWithin), 1);
}

#[test]
fn a_sender_pays_for_a_whole_chain_of_rules_but_no_minion_pays_for_a_key() {
    let first = cause_of(&id("shop"), &event_from("web-1", "shop/order"));
    assert_eq!(first.payer.as_deref(), Some(&Origin::Minion(minion("web-1"))));

    let origin = Origin::Automation(id("shop"));
    let echo = Event { origin, cause: Some(first.clone()), ..event_from("web-1", "shop/echo") };
    assert_eq!(cause_of(&id("next"), &echo).payer, first.payer);

    assert_eq!(cause_of(&id("shop"), &event_from("web-1", "salt/auth")).payer, None);
}

#[test]
fn the_opener_of_a_job_pays_for_the_reactions_to_its_returns() {
    let payer = |tag, data| {
        let event = Event { data, ..event_from("web-1", tag) };
        *cause_of(&id("shop"), &event).payer.expect("a payer")
    };
    let returned = "salt/job/1/ret/web-1";
    let web = Origin::Minion(minion("web-1"));

    assert_eq!(payer(returned, json!({"user": "ci"})), Origin::User("ci".into()));
    assert_eq!(payer(returned, json!({"user": "ci", "schedule": "nightly"})), web);
    assert_eq!(payer("shop/order", json!({"user": "ci"})), web);
}

#[tokio::test(start_paused = true)]
async fn a_rule_skips_only_the_events_of_a_sender_that_is_over_its_quota() {
    let settings = Settings { token_quota_bytes: 1 << 20, ..Settings::default() };
    let world = World::with_settings(&shop("shop/*", json!({ "files": "job.sls" })), settings);
    let token = TokenId([7; 8]);
    let create = AccessCommand::Create {
        id: token,
        public_key: Identity::from_seed([99; 32]).public_key(),
        name: "ci".into(),
        grant: Grant::admin(),
        ttl_ms: 3_600_000,
    };
    world.replica.apply(Command::Access(create), None).applied.unwrap();
    let send_as_ci = |tag: &str, data: Value| {
        let actor = Actor { token: Some(token), ..admin("ci") };
        let command = Command::Event(EventCommand::Send { tag: tag.into(), data: data.into() });
        world.replica.apply_as(Some(actor), command, None).applied.unwrap();
    };

    send_as_ci("shop/order", json!({}));
    for _ in 0..70 {
        send_as_ci("other", json!({ "text": "x".repeat(50_000) }));
    }
    let of_ann = world.send("shop/order");
    let _driver = world.start();
    pass(5).await;

    assert_eq!(world.skipped(SkipReason::OverQuota), 1);
    assert!(matches!(world.record(of_ann).actions[0].outcome, ActionOutcome::Opened(_)));
}
