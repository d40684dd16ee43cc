//! Tests of the calls that reaction files in Python return.

use super::*;
use crate::runners::{Outside, OutsideFailure};
use saltern_wire::JobId;
use saltern_wire::runner::RunnerCall;

/// A program that returns the same calls for every event, after two seconds.
struct Program(Value);

#[async_trait::async_trait]
impl Outside for Program {
    async fn call(&self, _: JobId, _: &RunnerCall) -> Result<Value, OutsideFailure> {
        pass(2).await;
        Ok(self.0.clone())
    }
}

/// Starts a driver whose Python files return `calls`.
pub(super) fn lead(world: &World, calls: &Value) -> Driver {
    let context = world.context();
    context.runners.replace_outside(Arc::new(Program(calls.clone())));
    Driver::start(context)
}

fn job(function: &str, target: &str) -> Value {
    json!({ function: [{ "tgt": target }] })
}

fn outcomes(world: &World, event: Cursor) -> Vec<ActionOutcome> {
    world.record(event).actions.into_iter().map(|action| action.outcome).collect()
}

#[tokio::test(start_paused = true)]
async fn returned_calls_run_once_under_the_grant_of_the_rule() {
    let rule = json!({ "files": "python.sls", "allow": { "functions": ["test.*"] } });
    let world = World::new(&shop("shop/*", rule));
    let calls = json!({
        "a": job("local.test.ping", "web-*"),
        "b": job("local.cmd.run", "web-1"),
        "c": "runner.reactor.python",
        "d": "runner.manage.down",
    });
    let plain = world.send("shop/order");

    let _leaders = [lead(&world, &calls), lead(&world, &calls)];
    pass(60).await;

    assert_eq!(world.causes(), [plain]);
    let [program, a, b, c, d] = &outcomes(&world, plain)[..] else { panic!("four calls") };
    assert!(matches!(program, ActionOutcome::Returned { .. }), "{program:?}");
    assert_eq!(*a, ActionOutcome::Opened(world.opened()[0].jid));
    assert_failed(b, "change the reaction file, or the rule's `allow`");
    assert_failed(c, "one reaction file in Python cannot run another; list both in the rule");
    assert!(matches!(d, ActionOutcome::Returned { .. }), "{d:?}");
}

#[tokio::test(start_paused = true)]
async fn returned_jobs_wait_for_the_share_of_the_rule() {
    let settings = Settings { open_jobs_max: 16, ..Settings::default() };
    let world = World::with_settings(&shop("shop/*", json!({ "files": "python.sls" })), settings);
    let slots = usize::try_from(world.replica.tables().job_slots_max()).unwrap();
    for _ in 0..=slots {
        world.send("shop/order");
    }

    let _leader = lead(&world, &json!({ "a": job("local.test.ping", "web-1") }));
    pass(30).await;

    assert_eq!((world.opened().len(), world.row("shop").counts.failed), (slots, 0));
    assert_eq!(world.replica.tables().automations().len(), 2, "one call still waits");
}

#[tokio::test(start_paused = true)]
async fn a_deleted_rule_makes_no_more_calls() {
    let world = World::new(&shop("shop/*", json!({ "files": "python.sls" })));
    let event = world.send("shop/order");
    let _leader = lead(&world, &json!({ "a": job("local.test.ping", "web-1") }));
    pass(1).await;

    world.push(&json!({}));
    pass(5).await;

    assert!(world.opened().is_empty());
    let expected = "has run, but its rule or its event has since been deleted; make the calls";
    assert_failed(&outcomes(&world, event)[0], expected);
}
