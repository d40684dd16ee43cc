//! Tests of started runner calls, with a fake world outside the cluster.

use super::{Driver, World, admin, assert_failed, pass};
use crate::runners::{Outside, OutsideFailure};
use saltern_consensus::handle::ProposeError;
use saltern_consensus::replica::Replica;
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::automation::runner::{RunnerAction, RunnerWork};
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_store::command::{AutomationCommand, Command};
use saltern_wire::runner::RunnerCall;
use saltern_wire::{JobId, Value};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A server that counts its calls, and responds to each after `seconds`.
struct Server {
    seconds: u64,
    calls: AtomicUsize,
}

#[async_trait::async_trait]
impl Outside for Server {
    async fn call(&self, _: JobId, _: &RunnerCall) -> Result<Value, OutsideFailure> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        pass(self.seconds).await;
        Ok("done".into())
    }
}

/// A cluster in which one runner call has been started.
struct Scene {
    world: World,
    server: Arc<Server>,
    jid: JobId,
}

impl Scene {
    /// Starts `http.query`, whose time limit is 30 seconds, to a server that takes `seconds`.
    fn request(seconds: u64) -> Self {
        Self::new("http.query", &["https://example.org/".into()], seconds)
    }

    fn new(function: &str, words: &[String], seconds: u64) -> Self {
        let world = World::new(&json!({}));
        let jid = world.jobs.new_jid();
        let call = RunnerCall::from_words(function, words).unwrap();
        let run = AutomationCommand::Run(RunnerAction { jid, call, work: RunnerWork::Start });
        world.replica.apply_as(Some(admin("ann")), Command::Automation(run), None).applied.unwrap();
        Self { world, server: Arc::new(Server { seconds, calls: AtomicUsize::new(0) }), jid }
    }

    /// Starts a driver, as a new leader does.
    fn lead(&self) -> Driver {
        let context = self.world.context();
        context.runners.replace_outside(Arc::clone(&self.server) as Arc<dyn Outside>);
        Driver::start(context)
    }

    fn calls(&self) -> usize {
        self.server.calls.load(Ordering::SeqCst)
    }

    fn outcome(&self) -> ActionOutcome {
        self.world.replica.tables().runner_result(&self.jid).unwrap().unwrap()
    }

    fn returned(&self, value: Value) -> ActionOutcome {
        ActionOutcome::Returned { jid: self.jid, value: value.into(), status: None }
    }
}

#[tokio::test(start_paused = true)]
async fn two_leaders_make_a_call_once() {
    let scene = Scene::request(5);

    let _leaders = [scene.lead(), scene.lead()];
    pass(60).await;

    assert_eq!((scene.calls(), scene.outcome()), (1, scene.returned("done".into())));
}

#[tokio::test(start_paused = true)]
async fn nothing_is_called_before_its_claim_is_applied() {
    let scene = Scene::request(0);
    scene.world.replica.fail(Some(ProposeError::NoQuorum));

    let _leader = scene.lead();
    pass(60).await;
    assert_eq!(scene.calls(), 0);

    scene.world.replica.fail(None);
    pass(5).await;
    assert_eq!((scene.calls(), scene.outcome()), (1, scene.returned("done".into())));
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_is_applied_too_late_is_not_used() {
    let scene = Scene::request(0);
    scene.world.replica.stall();

    let _leader = scene.lead();
    pass(20).await;
    scene.world.replica.resume();
    pass(5).await;

    assert_eq!(scene.calls(), 0);
    assert_failed(&scene.outcome(), "the cluster took too long to confirm it");
}

#[tokio::test(start_paused = true)]
async fn a_call_whose_master_dies_ends_as_unknown() {
    let scene = Scene::request(20);
    let first = scene.lead();
    pass(2).await;

    drop(first);
    let _second = scene.lead();
    pass(30).await;
    assert_eq!(scene.outcome(), ActionOutcome::Started(scene.jid), "the call may still run");

    pass(30).await;
    assert_eq!(scene.calls(), 1);
    assert_failed(&scene.outcome(), "the master that made the call has not reported back");
}

#[tokio::test(start_paused = true)]
async fn a_result_survives_the_loss_of_the_leadership() {
    let scene = Scene::request(5);
    let _leader = scene.lead();
    pass(2).await;

    // This master does not lead again, but its proposals reach the next leader after a while.
    let is_fresh = false;
    scene.world.replica.set_quorum(is_fresh, std::time::Duration::ZERO);
    scene.world.replica.fail(Some(ProposeError::NoQuorum));
    pass(10).await;
    scene.world.replica.fail(None);
    pass(5).await;

    assert_eq!((scene.calls(), scene.outcome()), (1, scene.returned("done".into())));
}

#[tokio::test(start_paused = true)]
async fn a_call_that_never_ends_is_stopped() {
    let scene = Scene::request(3600);

    let _leader = scene.lead();
    pass(60).await;

    assert_failed(&scene.outcome(), "the call did not end within 30 s");
}

#[tokio::test(start_paused = true)]
async fn a_function_that_reads_needs_no_claim() {
    let scene = Scene::new("manage.down", &[], 0);

    let _leader = scene.lead();
    pass(2).await;

    assert_eq!(scene.outcome(), scene.returned(json!(["web-1", "web-2"])));
    assert_eq!(scene.world.replica.proposed_commands().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_recorded_read_keeps_its_exit_code_and_its_messages() {
    let empty = Scene::new("mine.get", &["web-1,web-9", "net", "list"].map(String::from), 0);
    let error = Scene::new("error.error", &["ValueError", "boom"].map(String::from), 0);

    let _leaders = [empty.lead(), error.lead()];
    pass(2).await;

    assert_eq!(empty.outcome().read_failure(), None, "as in Salt, no data is no failure");
    let response = RunnerResponse::from_outcome(empty.outcome());
    assert_eq!((response.retcode, &response.value), (2, &json!({})));
    assert!(response.warnings.concat().contains("web-9"), "{response:?}");
    assert_failed(&error.outcome(), "ValueError: boom");
}

#[tokio::test(start_paused = true)]
async fn a_function_waits_until_its_master_has_started() {
    let scene = Scene::new("fileserver.update", &[], 0);

    let leader = scene.lead();
    pass(2).await;

    let status = leader.status(&scene.world.row(&format!("runner/{}", scene.jid))).await;
    let reason = status.waiting_for.expect("it waits");
    assert!(reason.contains("this master is starting or stopping"), "{reason}");
}
