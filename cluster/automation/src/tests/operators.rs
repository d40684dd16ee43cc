//! Tests of explanations, dry runs and retries.

use super::*;
use saltern_api_types::ApiError;
use saltern_api_types::automation::Verdict;
use saltern_wire::RequestId;

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, ApiError>, expected: &str) {
    let error = result.unwrap_err();
    assert!(error.message.contains(expected), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn every_rule_explains_what_it_did_about_an_event() {
    let rule = |name: &str, tag: &str| json!({ tag: { "name": name, "files": "job.sls" } });
    let mut rules = vec![
        rule("reacts", "shop/*"),
        rule("paused", "shop/*"),
        rule("other", "db/*"),
        json!({ "shop/*": { "name": "skips", "files": "job.sls", "from": "web-*" } }),
    ];
    let world = World::new(&json!({ "reactor": rules }));
    world.apply(AutomationCommand::SetPaused { id: id("paused"), paused: true });
    let event = world.send("shop/order");
    rules.push(rule("late", "shop/*"));
    world.push(&json!({ "reactor": rules }));

    let driver = world.start();
    assert_eq!(driver.automations.explain(event).unwrap()[0].verdict, Verdict::Pending);
    pass(1).await;

    let explanations = driver.automations.explain(event).unwrap();
    let lines: Vec<_> = explanations.iter().map(|e| format!("{}: {}", e.rule, e.reason)).collect();
    let expected = [
        "reacts: carried out 1 action",
        "skips: the sender, user ann, did not match `from`, which is currently `web-*`",
        "paused: the rule is paused before this event",
        "late: the rule was defined after the event",
        "other: the tag does not match db/*",
    ];
    assert_eq!(lines, expected);

    let unknown = Cursor { revision: 9999, position: 0 };
    assert_refused(driver.automations.explain(unknown), "does not exist or is no longer kept");
}

#[tokio::test(start_paused = true)]
async fn a_trial_shows_the_actions_and_their_refusals_and_writes_nothing() {
    let world = World::new(&json!({}));
    let driver = world.start();
    let first = world.send("shop/first");
    world.send("shop/second");
    for _ in 0..1500 {
        world.send("other");
    }
    world.send_as("ann", "shop/third", json!({ "tgt": "web-*" }));

    let config = shop("shop/*", json!({ "files": "job.sls", "allow": { "targets": ["web-1"] } }));
    let rule = automation::parse(&config).unwrap().remove(0);
    let trials = driver.automations.try_rule(&rule, None, 2).await.unwrap();
    let tags: Vec<_> = trials.iter().map(|trial| trial.event.tag.as_str()).collect();
    assert_eq!(tags, ["shop/second", "shop/third"]);
    assert_eq!(trials[0].actions[0].error, None);
    assert_eq!(trials[1].actions[0].minions, [minion("web-1"), minion("web-2")]);
    assert!(trials[1].actions[0].error.as_ref().unwrap().contains("not allowed to access web-2"));

    let trials = driver.automations.try_rule(&rule, Some(first), 1).await.unwrap();
    assert_eq!((trials.len(), trials[0].event.tag.as_str()), (1, "shop/second"));
    assert!(world.replica.proposed_commands().is_empty());

    assert_refused(driver.automations.try_rule(&rule, None, 0).await, "cannot try a rule on 0");
    let presence = automation::parse(&json!({ "presence_events": true })).unwrap().remove(0);
    let tried = driver.automations.try_rule(&presence, None, 1).await;
    assert_refused(tried, "is not a reactor rule, so it cannot be tried");
}

/// A renderer that never finishes.
struct Stuck;

#[async_trait::async_trait]
impl Renderer for Stuck {
    async fn render(
        &self,
        _: &[String],
        _: &[Event],
        _: &automation::Definition,
        _: &Map,
    ) -> Result<Vec<Vec<RenderedFile>>, Blocked> {
        std::future::pending().await
    }

    async fn evaluate(&self, _: &[String], _: &Map) -> Result<Vec<Result<bool, String>>, Blocked> {
        std::future::pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_trial_is_stopped() {
    let world = World::new(&json!({}));
    world.send("shop");
    let driver = Driver::start(Context { reactions: Arc::new(Stuck), ..world.context() });
    let rule = automation::parse(&shop("shop", json!({ "files": "job.sls" }))).unwrap().remove(0);
    let tried = driver.automations.try_rule(&rule, None, 1).await;
    assert_refused(tried, "trying the rule took more than 20 seconds; try it on fewer events");
}

#[tokio::test(start_paused = true)]
async fn a_retry_runs_only_what_failed_and_only_once() {
    let world = World::new(&shop("shop/*", json!({ "files": ["job.sls", "broken.sls"] })));
    let driver = world.start();
    let event = world.send("shop/order");
    let ignored = world.send_as("ann", "shop/order", json!({ "ignore": true }));
    let unrelated = world.send("other");
    pass(1).await;

    let rule = id("shop");
    let retry = |event, request: u8| {
        driver.automations.retry(admin("ann"), &rule, event, RequestId::from_bytes([request; 16]))
    };
    *world.renderer.is_repaired.lock() = true;
    let first = retry(event, 1).await.unwrap();
    assert_eq!(retry(event, 1).await.unwrap(), first);
    assert_eq!(world.causes(), [event, event]);

    assert_refused(retry(event, 2).await, "nothing has failed in the reaction of rule shop");
    assert_refused(retry(ignored, 3).await, "no longer ask for the actions that failed");
    assert_refused(retry(unrelated, 4).await, "rule shop has not reacted to event");
    world.push(&json!({}));
    assert_refused(retry(ignored, 5).await, "has been deleted; push it again");
}
