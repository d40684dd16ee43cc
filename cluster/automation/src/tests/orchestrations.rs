//! Tests of orchestrations, whose jobs the tests answer in the place of the minions.

use super::rollouts::publish;
use super::{Driver, World, admin, assert_failed, minion, pass, runner_call, shop};
use crate::Context;
use crate::context::{Blocked, Renderer};
use crate::runners::plan_call;
use saltern_consensus::replica::Replica;
use saltern_model::access::{Actor, Grant, Role};
use saltern_model::automation::orchestration::{
    OrchestrationStatus, OrchestrationView, StepStatus,
};
use saltern_model::automation::reaction::{ActionOutcome, ActionSource, SkipReason};
use saltern_model::automation::runner::RunnerAction;
use saltern_model::automation::step::{Action, Decision};
use saltern_model::automation::{AutomationId, Step};
use saltern_model::event::Event;
use saltern_model::settings::Settings;
use saltern_render::orchestrations::{CompileRequest, Compiled, Rendered, Source};
use saltern_store::command::{AccessCommand, Applied, AutomationCommand, Command, JobCommand};
use saltern_system::lock::Mutex;
use saltern_wire::crypto::PublicKey;
use saltern_wire::event::Cause;
use saltern_wire::files::Environment;
use saltern_wire::id::{MASTER_ID, TokenId};
use saltern_wire::job::{Job, Outcome, OutcomeKind, ReturnPart};
use saltern_wire::reaction::RenderedFile;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{JobId, Map, Ordinal, RequestId, Value};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// A renderer whose SLS files are high data. Every reaction file starts the orchestration `main`.
struct Files {
    files: Mutex<Value>,
    is_unavailable: Mutex<bool>,
}

#[async_trait::async_trait]
impl Renderer for Files {
    async fn render(
        &self,
        _: &[String],
        events: &[Event],
        _: &saltern_model::automation::Definition,
        _: &Map,
    ) -> Result<Vec<Vec<RenderedFile>>, Blocked> {
        let call = runner_call(json!({ "function": "state.orch", "arguments": ["main"] }));
        let file = RenderedFile { file: "start.sls".into(), calls: Ok(vec![call]) };
        Ok(vec![vec![file]; events.len()])
    }

    async fn evaluate(&self, _: &[String], _: &Map) -> Result<Vec<Result<bool, String>>, Blocked> {
        Ok(Vec::new())
    }

    async fn compile_orchestration(
        &self,
        request: CompileRequest,
    ) -> Result<Rendered<Compiled>, Blocked> {
        if *self.is_unavailable.lock() {
            return Err(Blocked("the revision has not arrived".into()));
        }

        // The entry `questions` lists the calls of the templates. The last answer names the file.
        let question = self.files.lock()["questions"][request.answers.len()].clone();
        let source = match request.answers.last().map(|answer| &answer.result) {
            Some(Err(error)) => return Ok(Err(vec![error.clone()])),
            _ if !question.is_null() => {
                return Ok(Ok(Compiled::Question(call("salt.execute", &question))));
            }
            Some(Ok(value)) => Source::Sls(vec![value["web-1"].as_str().unwrap().to_owned()]),
            None => request.source.clone(),
        };

        let request = self.read(CompileRequest { source, ..request });
        Ok(request.and_then(|request| request.compile_without_files()).map(Compiled::from))
    }

    async fn show_orchestration(
        &self,
        request: CompileRequest,
    ) -> Result<Rendered<Value>, Blocked> {
        Ok(self.read(request).and_then(|request| request.show_without_files()))
    }
}

impl Files {
    /// Replaces the SLS name in `request` with the file's states. As in a real file, they run in
    /// the order of their declarations.
    fn read(&self, mut request: CompileRequest) -> Rendered<CompileRequest> {
        let Source::Sls(names) = &request.source else { return Ok(request) };
        let Some(mut high) = self.files.lock().get(&names[0]).cloned() else {
            return Err(vec![format!("{}.sls:1: no such file", names[0])]);
        };

        for (index, state) in high.as_object_mut().unwrap().values_mut().enumerate() {
            for arguments in state.as_object_mut().unwrap().values_mut() {
                arguments.as_array_mut().unwrap().push(json!({ "order": index + 1 }));
            }
        }
        request.source = Source::High(high);
        Ok(request)
    }
}

struct Scene {
    world: World,
    files: Arc<Files>,
}

/// Returns a state that pings `target`, with further `arguments`.
fn ping(target: &str, arguments: &[Value]) -> Value {
    let own = [json!({ "name": "test.ping" }), json!({ "tgt": target })];
    json!({ "salt.function": ([own.as_slice(), arguments].concat()) })
}

fn orchestrate(name: &str) -> Value {
    json!({ "salt.runner": [{ "name": "state.orchestrate" }, { "mods": name }] })
}

fn call(function: &str, keywords: &Value) -> RunnerCall {
    serde_json::from_value(json!({ "function": function, "keywords": keywords })).unwrap()
}

fn step_of(job: &Job) -> String {
    job.cause.as_ref().unwrap().step.as_ref().unwrap().name.clone()
}

impl Scene {
    fn new(files: Value) -> Self {
        Self::in_world(World::new(&json!({})), files)
    }

    fn in_world(world: World, files: Value) -> Self {
        let files = Files { files: Mutex::new(files), is_unavailable: Mutex::new(false) };
        Self { world, files: Arc::new(files) }
    }

    /// Starts a driver, as a new leader does.
    fn lead(&self) -> Driver {
        let reactions = Arc::clone(&self.files) as Arc<dyn Renderer>;
        Driver::start(Context { reactions, ..self.world.context() })
    }

    fn start_call(&self, actor: Actor, call: RunnerCall) -> JobId {
        let jid = self.world.jobs.new_jid();
        self.run(actor, jid, call).unwrap();
        jid
    }

    fn control(&self, actor: Actor, function: &str, keywords: &Value) -> Applied {
        self.run(actor, self.world.jobs.new_jid(), call(function, keywords))
    }

    fn run(&self, actor: Actor, jid: JobId, call: RunnerCall) -> Applied {
        let work = plan_call(self.world.replica.tables(), &call, None).unwrap();
        let run = Command::Automation(AutomationCommand::Run(RunnerAction { jid, call, work }));
        self.world.replica.apply_as(Some(actor), run, None).applied
    }

    fn start_as(&self, actor: Actor) -> JobId {
        self.start_call(actor, call("state.orchestrate", &json!({ "mods": "main" })))
    }

    fn start(&self) -> JobId {
        self.start_as(admin("ann"))
    }

    /// Creates a token that may start orchestrations, and ping web-1.
    fn token(&self, name: &str, number: u8) -> Actor {
        let id = TokenId([number; 8]);
        let grant = Grant {
            functions: vec!["test.ping".into()],
            targets: vec!["web-1".into()],
            runners: vec!["state.orchestrate".into()],
            ..Grant::from_role(Role::Operator)
        };
        let public_key = PublicKey([number; 32]);
        let create =
            AccessCommand::Create { id, public_key, name: name.into(), grant, ttl_ms: 3_600_000 };
        self.world.replica.apply(Command::Access(create), None).applied.unwrap();
        Actor { name: name.into(), role: Role::Operator, token: Some(id) }
    }

    fn set_paused(&self, actor: Actor, jid: JobId, paused: bool) -> Applied {
        let pause = Command::Job(JobCommand::Pause { jid, paused, by: actor.name.clone() });
        self.world.replica.apply_as(Some(actor), pause, None).applied
    }

    /// Returns `value` from every minion of the newest job of `step`, and lets the driver react.
    async fn answer(&self, step: &str, value: Value) {
        let job = self.world.opened().into_iter().rfind(|job| step_of(job) == step).unwrap();
        let outcome = Outcome {
            kind: OutcomeKind::Finished,
            success: true,
            retcode: 0,
            value,
            duration_ms: 1,
        };
        let part = ReturnPart::split(job.jid, &outcome).unwrap().remove(0);
        let returns =
            job.targets.iter().map(|ordinal| (Ordinal(ordinal), part.clone().into())).collect();
        let record = Command::Job(JobCommand::Record { returns });
        self.world.replica.apply(record, None).applied.unwrap();
        pass(1).await;
    }

    /// Returns the step of each job that was opened, oldest first.
    fn started(&self) -> Vec<String> {
        self.world.opened().iter().map(step_of).collect()
    }

    fn view(&self, jid: JobId) -> OrchestrationView {
        self.world.replica.tables().orchestration(jid).unwrap().unwrap()
    }

    fn statuses(&self, jid: JobId) -> Vec<StepStatus> {
        self.view(jid).steps.iter().map(|step| step.status).collect()
    }

    fn waits_for(&self, jid: JobId, position: usize) -> String {
        self.view(jid).steps[position].waits_for.as_ref().unwrap().to_string()
    }

    fn result(&self, jid: JobId) -> Value {
        self.world.replica.tables().orchestration_result(jid).unwrap().unwrap().value
    }

    #[track_caller]
    fn assert_ended(&self, jid: JobId, status: OrchestrationStatus, reason: &str) {
        let summary = self.view(jid).summary;
        assert_eq!(summary.status, status, "{summary:?}");
        let recorded = summary.reason.as_ref().map(ToString::to_string).unwrap_or_default();
        assert!(recorded.contains(reason), "{summary:?}");
        assert_eq!(self.world.events(&format!("salt/run/{jid}/ret")).len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_step_warns_about_a_stale_environment() {
    use saltern_model::automation::runner::RunnerWork;
    use saltern_wire::files::{Environment, TreeKind};

    let scene = Scene::new(json!({ "main": { "a": ping("web-1", &[]), "b": ping("web-1", &[]) } }));
    let call = call("state.orchestrate", &json!({ "mods": "main" }));
    let mut work = plan_call(scene.world.replica.tables(), &call, None).unwrap();
    let RunnerWork::Orchestrate(start) = &mut work else { panic!("the call is no orchestration") };
    start.revisions.stale.push(saltern_wire::stale::Staleness {
        tree: TreeKind::Files,
        environments: vec![Environment::base()],
        source: "the directories on master m1".into(),
        since: saltern_wire::LogicalTime::ZERO,
        reason: "they could not be checked".into(),
        missing: None,
    });
    let jid = scene.world.jobs.new_jid();
    let run = Command::Automation(AutomationCommand::Run(RunnerAction { jid, call, work }));
    scene.world.replica.apply_as(Some(admin("ann")), run, None).applied.unwrap();

    let _leader = scene.lead();
    pass(1).await;
    scene.answer("a", true.into()).await;
    scene.answer("b", true.into()).await;

    scene.assert_ended(jid, OrchestrationStatus::Succeeded, "");
    assert!(scene.view(jid).steps[0].comment.contains("files/base has been stale"));
    assert_eq!(scene.result(jid).to_string().matches("on master m1").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn each_step_starts_once_although_the_leader_and_the_files_change() {
    let scene = Scene::new(json!({ "main": { "a": ping("web-*", &[]), "b": ping("web-1", &[]) } }));
    let jid = scene.start();
    let first = [scene.lead(), scene.lead()];
    pass(1).await;
    assert_eq!(scene.waits_for(jid, 0), "2 of 2 minions: web-1, web-2");

    drop(first);
    *scene.files.files.lock() = json!({});
    let second = scene.lead();
    pass(1).await;
    scene.answer("a", true.into()).await;
    drop(second);
    scene.answer("b", true.into()).await;
    let _third = scene.lead();
    pass(1).await;

    scene.assert_ended(jid, OrchestrationStatus::Succeeded, "");
    assert_eq!(scene.started(), ["a", "b"]);
    let last_job = scene.world.opened().remove(1);
    assert!(last_job.user == "ann" && last_job.by_admin);
    assert_eq!(last_job.cause.unwrap().to_string(), format!("orchestration {jid}, step b"));
    let entry = &scene.result(jid)["data"][MASTER_ID]["salt_|-b_|-test.ping_|-function"];
    assert_eq!(entry["changes"]["ret"], json!({ "web-1": true }));
    assert_eq!(entry["__jid__"], last_job.jid.to_string());
}

#[tokio::test(start_paused = true)]
async fn a_result_and_the_start_of_the_next_step_are_one_log_entry() {
    let scene = Scene::new(json!({ "main": { "a": ping("web-1", &[]), "b": ping("web-1", &[]) } }));
    let _leader = scene.lead();
    scene.start();
    pass(1).await;
    scene.answer("a", true.into()).await;
    scene.answer("b", true.into()).await;

    let proposed = scene.world.replica.proposed_commands();
    let is_step = |each: &&Command| matches!(each, Command::Automation(AutomationCommand::Step(_)));
    assert_eq!(proposed.iter().filter(is_step).count(), 3);
}

#[tokio::test(start_paused = true)]
async fn parallel_steps_run_together_and_finish_in_any_order() {
    let parallel = [json!({ "parallel": true })];
    let requires = [json!({ "require": [{ "salt": "a" }, { "salt": "b" }] })];
    let scene = Scene::new(json!({ "main": {
        "a": ping("web-1", &parallel), "b": ping("web-2", &parallel), "c": ping("web-1", &requires),
    }}));
    let jid = scene.start();
    let first = scene.lead();
    pass(1).await;
    assert_eq!(scene.view(jid).summary.current_steps, ["a", "b"]);

    scene.answer("b", true.into()).await;
    drop(first);
    let _second = scene.lead();
    pass(1).await;
    assert_eq!(scene.started(), ["a", "b"]);

    scene.answer("a", true.into()).await;
    scene.answer("c", true.into()).await;
    scene.assert_ended(jid, OrchestrationStatus::Succeeded, "");
}

#[tokio::test(start_paused = true)]
async fn a_step_is_retried_and_its_last_failure_decides_the_requisites() {
    let retry = [json!({ "retry": { "attempts": 2, "interval": 30 } })];
    let scene = Scene::new(json!({ "main": {
        "a": ping("web-1", &retry),
        "b": ping("web-1", &[json!({ "require": [{ "salt": "a" }] })]),
        "c": { "test.nop": [{ "onfail": [{ "salt": "a" }] }, { "fire_event": "rescued" }] },
    }}));
    let jid = scene.start();
    let first = scene.lead();
    pass(1).await;
    scene.answer("a", false.into()).await;
    assert!(scene.waits_for(jid, 0).starts_with("the next attempt, at "));

    drop(first);
    let _second = scene.lead();
    pass(35).await;
    scene.answer("a", false.into()).await;

    assert_eq!(scene.started(), ["a", "a"]);
    assert_eq!(
        scene.statuses(jid),
        [StepStatus::Failed, StepStatus::Skipped, StepStatus::Succeeded]
    );
    scene.assert_ended(jid, OrchestrationStatus::Failed, "failed: Attempt 1: Returned a result");
    assert_eq!(scene.result(jid)["retcode"], 1);
    let fired = scene.world.events(&format!("salt/state_result/{jid}/{MASTER_ID}/rescued"));
    assert_eq!(fired[0].data["data"]["ret"]["result"], true);
}

#[tokio::test(start_paused = true)]
async fn a_wait_sees_the_events_since_the_step_before_it_began() {
    let wait = json!([{ "name": "up/*" }, { "id_list": ["x", "y", "z"] }, { "timeout": 600 }]);
    let scene = Scene::new(
        json!({ "main": { "a": ping("web-1", &[]), "b": { "salt.wait_for_event": wait } } }),
    );
    let jid = scene.start();
    scene.world.send_as("bob", "up/early", json!({ "id": "z" }));
    let first = scene.lead();
    pass(1).await;

    scene.world.send_as("bob", "up/1", json!({ "id": "x" }));
    scene.answer("a", true.into()).await;
    pass(2).await;
    assert!(scene.waits_for(jid, 1).starts_with("the event up/* from y, z, until "));

    drop(first);
    scene.world.send_as("bob", "up/2", json!({ "id": "y" }));
    let _second = scene.lead();
    pass(3).await;
    scene.world.send_as("bob", "up/3", json!({ "id": "z" }));
    pass(1).await;
    scene.assert_ended(jid, OrchestrationStatus::Succeeded, "");
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_fails_says_if_events_were_deleted_unread() {
    let wait = json!([{ "name": "up" }, { "id_list": ["x"] }]);
    let scene = Scene::new(json!({ "main": { "a": { "salt.wait_for_event": wait } } }));
    let jid = scene.start();
    scene.world.send_as("bob", "up", json!({ "id": "x" }));
    pass(2 * 86_400).await;
    scene.world.replica.apply(Command::Tick, None).applied.unwrap();

    let _leader = scene.lead();
    pass(305).await;

    let warning = "events were deleted before this state had read them";
    scene.assert_ended(jid, OrchestrationStatus::Failed, warning);
}

#[tokio::test(start_paused = true)]
async fn a_wait_does_not_see_events_that_its_starter_may_not_read() {
    let wait = json!([{ "name": "up" }, { "id_list": ["x"] }, { "timeout": 10 }]);
    let scene = Scene::new(json!({ "main": { "a": { "salt.wait_for_event": wait } } }));
    let _leader = scene.lead();
    let [of_admin, of_token] = [scene.start(), scene.start_as(scene.token("ci", 1))];
    scene.world.send_as("bob", "up", json!({ "id": "x" }));
    pass(15).await;

    scene.assert_ended(of_admin, OrchestrationStatus::Succeeded, "");
    scene.assert_ended(of_token, OrchestrationStatus::Failed, "Timeout value reached.");
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_replays_the_dry_run_of_a_prereq_and_fires_a_listener() {
    let scene = Scene::new(json!({ "main": {
        "a": ping("web-1", &[json!({ "prereq": [{ "test": "b" }] })]),
        "b": { "test.succeed_with_changes": [] },
        "c": { "test.nop": [{ "listen": [{ "test": "b" }] }] },
        "d": ping("web-1", &[]),
    }}));
    let jid = scene.start();
    for step in ["a", "d"] {
        let _leader = scene.lead();
        pass(1).await;
        scene.answer(step, true.into()).await;
    }

    scene.assert_ended(jid, OrchestrationStatus::Succeeded, "");
    assert_eq!(scene.started(), ["a", "d"]);
    assert_eq!(scene.statuses(jid), [StepStatus::Succeeded; 5]);
    assert_eq!(scene.view(jid).steps[4].id, "listener_c");
}

#[tokio::test(start_paused = true)]
async fn an_open_orchestration_counts_against_maxrunning_of_its_schedule() {
    let schedule = json!({ "function": "state.orchestrate", "args": ["main"], "seconds": 10 });
    let world = World::new(&json!({ "schedule": { "shop": schedule } }));
    let scene = Scene::in_world(world, json!({ "main": { "a": ping("web-1", &[]) } }));
    let _leader = scene.lead();
    pass(35).await;
    assert_eq!(scene.started(), ["a"]);

    scene.answer("a", true.into()).await;
    pass(10).await;
    assert_eq!(scene.started(), ["a", "a"]);
}

#[tokio::test(start_paused = true)]
async fn more_attempts_than_a_leader_can_replay_are_refused() {
    let retry = [json!({ "retry": { "attempts": 1001 } })];
    let scene = Scene::new(json!({ "main": { "a": ping("web-1", &retry) } }));
    let _leader = scene.lead();
    let jid = scene.start();
    pass(1).await;

    let reason = "attempts, but an orchestration allows at most 1000; use fewer attempts";
    scene.assert_ended(jid, OrchestrationStatus::Failed, reason);
}

#[tokio::test(start_paused = true)]
async fn steps_keep_their_revisions_until_one_of_them_updates_the_files() {
    let apply = json!({ "salt.function": [{ "name": "state.apply" }, { "tgt": "web-1" }] });
    let update = json!({ "salt.runner": [{ "name": "fileserver.update" }] });
    let scene = Scene::new(json!({
        "main": { "a": apply, "b": orchestrate("child"), "f": apply },
        "child": { "c": apply, "d": update, "e": apply },
    }));
    let publish_all = |numbers: std::ops::Range<u8>| {
        numbers.for_each(|number| publish(&scene.world, number));
    };
    publish_all(1..2);
    let _leader = scene.lead();
    let jid = scene.start();
    pass(1).await;
    scene.set_paused(admin("ann"), jid, true).unwrap();
    scene.answer("a", true.into()).await;

    // More revisions follow than an environment retains, while no job is open.
    publish_all(2..31);
    scene.set_paused(admin("ann"), jid, false).unwrap();
    pass(1).await;
    scene.answer("c", true.into()).await;

    // These masters have no sources of files, so the test reports the end of the update.
    let child = scene.view(jid).steps[1].jids[0];
    let runner = AutomationId::of_runner(scene.view(child).steps[1].jids[0]);
    let row = scene.world.row(&runner.0);
    let actions = vec![(ActionSource::default(), Action::FinishRunner(Ok(json!(true).into())))];
    let end = Decision { cause: Cause::of(runner), skipped: None, actions, occurrences: None };
    let step = Step { decisions: vec![end], ..crate::kinds::step_from(&row) };
    scene.world.apply(AutomationCommand::Step(step));
    publish_all(31..60);
    pass(1).await;
    scene.answer("e", true.into()).await;
    scene.answer("f", true.into()).await;

    scene.assert_ended(jid, OrchestrationStatus::Succeeded, "");
    let used: Vec<_> = scene.world.opened().into_iter().filter_map(|job| job.revisions).collect();
    let numbers: Vec<u8> = used.iter().map(|each| each.files[&Environment::base()].0[0]).collect();
    assert_eq!(numbers, [1, 1, 30, 30]);
    assert_eq!(used[1].chosen, Some(scene.view(jid).summary.started));
    assert!(used[3].chosen > used[1].chosen);
}

#[tokio::test(start_paused = true)]
async fn a_pause_reaches_children_and_starts_no_further_step() {
    let scene = Scene::new(json!({
        "main": { "child": orchestrate("child") },
        "child": { "a": ping("web-1", &[]), "b": ping("web-1", &[]) },
    }));
    let _leader = scene.lead();
    let jid = scene.start();
    pass(1).await;
    let child = scene.view(jid).steps[0].jids[0];

    let refused = scene.set_paused(scene.token("ci", 1), jid, true).unwrap_err().to_string();
    assert!(refused.contains("ci is not allowed to pause, resume or kill"), "{refused}");
    scene.set_paused(admin("bob"), jid, true).unwrap();
    scene.answer("a", true.into()).await;
    assert_eq!(scene.view(child).summary.paused_by.as_deref(), Some("bob"));
    assert_eq!(scene.statuses(child), [StepStatus::Succeeded, StepStatus::Pending]);

    pass(600).await;
    scene.set_paused(admin("bob"), jid, false).unwrap();
    pass(1).await;
    scene.answer("b", true.into()).await;
    let entry = &scene.result(child)["data"][MASTER_ID]["salt_|-b_|-test.ping_|-function"];
    assert!(entry["duration"].as_f64().unwrap() < 600_000.0, "the pause does not count");
    scene.assert_ended(jid, OrchestrationStatus::Succeeded, "");
    let refused = scene.set_paused(admin("bob"), jid, true).unwrap_err().to_string();
    assert!(refused.contains("has already ended, so it cannot be paused"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn a_soft_kill_ends_the_run_before_its_state() {
    let steps =
        json!({ "a": ping("web-1", &[]), "b": ping("web-1", &[]), "c": ping("web-1", &[]) });
    let scene = Scene::new(json!({ "main": steps }));
    let _leader = scene.lead();
    let jid = scene.start();
    pass(1).await;

    let keywords = json!({ "jid": jid, "state_id": "c" });
    scene.control(admin("bob"), "state.soft_kill", &keywords).unwrap();
    scene.answer("a", true.into()).await;
    scene.answer("b", true.into()).await;

    assert_eq!(scene.started(), ["a", "b"]);
    scene.assert_ended(jid, OrchestrationStatus::Succeeded, "");
    assert_eq!(scene.result(jid)["data"][MASTER_ID].as_object().unwrap().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_soft_kill_at_a_skipped_state_still_ends_the_run() {
    let onfail = [json!({ "onfail": [{ "salt": "a" }] })];
    let steps =
        json!({ "a": ping("web-1", &[]), "b": ping("web-1", &onfail), "c": ping("web-1", &[]) });
    let scene = Scene::new(json!({ "main": steps }));
    let _leader = scene.lead();
    let jid = scene.start();
    pass(1).await;

    let keywords = json!({ "jid": jid, "state_id": "b" });
    scene.control(admin("bob"), "state.soft_kill", &keywords).unwrap();
    scene.answer("a", true.into()).await;

    assert_eq!(scene.started(), ["a"]);
    scene.assert_ended(jid, OrchestrationStatus::Succeeded, "");
}

#[tokio::test(start_paused = true)]
async fn a_pause_before_a_state_outlasts_its_leader_and_ends_in_time_or_when_resumed() {
    let steps =
        json!({ "a": ping("web-1", &[]), "b": ping("web-1", &[]), "c": ping("web-1", &[]) });
    let scene = Scene::new(json!({ "main": steps }));
    let first = scene.lead();
    let jid = scene.start();
    pass(1).await;
    let at_c = json!({ "jid": jid, "state_id": "c" });
    let at_b = json!({ "jid": jid, "state_id": "b", "duration": 60 });
    scene.control(admin("bob"), "state.pause", &at_b).unwrap();
    scene.control(admin("bob"), "state.pause", &at_c).unwrap();
    scene.answer("a", true.into()).await;

    drop(first);
    let _second = scene.lead();
    pass(50).await;
    assert_eq!(scene.started(), ["a"]);
    assert!(scene.view(jid).summary.blocked.unwrap().contains("state.pause holds the run"));

    pass(20).await;
    scene.answer("b", true.into()).await;
    pass(600).await;
    assert_eq!(scene.started(), ["a", "b"]);

    scene.control(admin("bob"), "state.resume", &at_c).unwrap();
    pass(1).await;
    assert_eq!(scene.started(), ["a", "b", "c"]);
    assert_eq!(scene.view(jid).summary.blocked, None);
}

#[tokio::test(start_paused = true)]
async fn only_an_open_orchestration_is_controlled_and_only_with_permission() {
    let scene = Scene::new(json!({ "main": { "a": ping("web-1", &[]) } }));
    let jid = scene.start();
    let future = scene.world.jobs.new_jid();

    let refused = scene.control(admin("bob"), "state.soft_kill", &json!({ "jid": future }));
    assert!(refused.unwrap_err().to_string().contains("is open; start it first"));
    assert!(scene.control(scene.token("ci", 1), "state.pause", &json!({ "jid": jid })).is_err());

    scene.control(admin("bob"), "state.pause", &json!({ "jid": jid })).unwrap();
    assert_eq!(scene.view(jid).summary.status, OrchestrationStatus::Paused);
}

#[tokio::test(start_paused = true)]
async fn an_empty_variable_does_not_delete_the_keys_of_all_disconnected_minions() {
    let keywords = json!({ "removekeys": true, "tgt": null });
    let step = json!({ "salt.runner": [{ "name": "manage.down" }, { "kwarg": keywords }] });
    let scene = Scene::new(json!({ "main": { "a": step } }));
    let _leader = scene.lead();
    let jid = scene.start();
    pass(1).await;

    scene.assert_ended(jid, OrchestrationStatus::Failed, "tgt is None");
}

#[tokio::test(start_paused = true)]
async fn no_step_stores_pillar_data_or_a_private_key() {
    for (function, keywords) in [
        ("pillar.show_pillar", json!({ "minion": "web-1" })),
        ("pillar.show_top", json!({})),
        ("cache.pillar", json!({})),
        ("key.gen_accept", json!({ "id_": "web-9" })),
        ("pillar_roots.write", json!({ "data": "a", "path": "a.sls" })),
    ] {
        let step = json!({ "salt.runner": [{ "name": function }, { "kwarg": keywords }] });
        let scene = Scene::new(json!({ "main": { "a": step } }));
        let _leader = scene.lead();
        let jid = scene.start();
        pass(1).await;

        scene.assert_ended(jid, OrchestrationStatus::Failed, "cannot be an action or a step");
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_paused_with_its_orchestration_and_ended_at_its_deadline() {
    let batch = [json!({ "batch": 1 }), json!({ "deadline": 120 })];
    let scene = Scene::new(json!({ "main": { "a": ping("web-*", &batch) } }));
    let _leader = scene.lead();
    let jid = scene.start();
    pass(1).await;
    let job = scene.world.opened().remove(0).jid;
    let is_paused = || scene.world.replica.tables().batch_of(&job).unwrap().status.paused;

    scene.set_paused(admin("bob"), jid, true).unwrap();
    assert!(is_paused());
    scene.set_paused(admin("bob"), jid, false).unwrap();
    assert!(!is_paused());

    pass(125).await;
    scene.assert_ended(jid, OrchestrationStatus::Failed, "step \"a\"");
    assert!(scene.world.replica.tables().is_killed(&job));
}

#[tokio::test(start_paused = true)]
async fn an_orchestration_shows_and_resumes_the_paused_batch_of_its_child() {
    let scene = Scene::new(json!({
        "main": { "a": orchestrate("child") },
        "child": { "b": ping("web-*", &[json!({ "batch": 1 })]) },
    }));
    let _leader = scene.lead();
    let jid = scene.start();
    pass(1).await;
    let job = scene.world.opened().remove(0).jid;

    scene.set_paused(admin("bob"), job, true).unwrap();
    assert_eq!(scene.view(jid).summary.status, OrchestrationStatus::Paused);

    scene.set_paused(admin("bob"), jid, false).unwrap();
    assert!(!scene.world.replica.tables().batch_of(&job).unwrap().status.paused);
    assert_eq!(scene.view(jid).summary.status, OrchestrationStatus::Running);
}

#[tokio::test(start_paused = true)]
async fn giving_up_on_a_minion_runs_the_onfail_step() {
    let onfail = [json!({ "onfail": [{ "salt": "a" }] })];
    let steps = json!({ "a": ping("web-1", &[]), "b": ping("web-2", &onfail) });
    let scene = Scene::new(json!({ "main": steps }));
    let _leader = scene.lead();
    scene.start();
    pass(1).await;

    let jid = scene.world.opened().remove(0).jid;
    let give_up = JobCommand::GiveUp { jid, minions: vec![minion("web-1")] };
    scene.world.replica.apply(Command::Job(give_up), None).applied.unwrap();
    pass(1).await;

    assert_eq!(scene.started(), ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn a_wait_gives_minions_time_to_reconnect_after_an_outage() {
    let wait = json!([{ "name": "up" }, { "id_list": ["x"] }, { "timeout": 40 }]);
    let scene = Scene::new(json!({ "main": { "a": { "salt.wait_for_event": wait } } }));
    let first = scene.lead();
    let jid = scene.start();
    pass(6).await;
    drop(first);
    pass(45).await;

    let _second = scene.lead();
    pass(10).await;
    scene.world.send_as("bob", "up", json!({ "id": "x" }));
    pass(1).await;

    scene.assert_ended(jid, OrchestrationStatus::Succeeded, "");
}

#[tokio::test(start_paused = true)]
async fn a_kill_ends_the_children_and_their_jobs() {
    let scene = Scene::new(json!({
        "main": { "a": orchestrate("child"), "b": ping("web-2", &[]) },
        "child": { "c": ping("web-1", &[]) },
    }));
    let leader = scene.lead();
    let jid = scene.start();
    pass(1).await;
    let child = scene.view(jid).steps[0].jids[0];
    let job = scene.world.opened().remove(0).jid;

    let on_minions = json!({
        "target": { "expression": "*" }, "function": "saltutil.kill_job", "arguments": [jid],
    });
    let on_minions = serde_json::from_value(on_minions).unwrap();
    let refused = scene.world.jobs.submit(on_minions, "bob", RequestId::from_bytes([1; 16])).await;
    assert!(refused.unwrap_err().message.contains("runs on the masters, so no minion can kill it"));

    let request = RequestId::from_bytes([2; 16]);
    let timeout = Duration::from_secs(5);
    let killed = leader.automations.kill_workflow(jid, admin("bob"), request, timeout).await;
    pass(1).await;

    assert_eq!(killed.unwrap().targeted, [minion("web-1")]);
    assert!(scene.world.replica.tables().is_killed(&job));
    scene.assert_ended(jid, OrchestrationStatus::Killed, "stopped at step \"a\"");
    scene.assert_ended(child, OrchestrationStatus::Killed, "bob killed it");
    assert_eq!(scene.statuses(jid), [StepStatus::Interrupted, StepStatus::Pending]);
}

#[tokio::test(start_paused = true)]
async fn steps_act_under_the_starters_token_and_stop_when_it_is_revoked() {
    let scene = Scene::new(json!({ "main": {
        "a": ping("web-2", &[]),
        "b": { "salt.runner": [{ "name": "test.arg" }] },
        "c": ping("web-1", &[]),
        "d": ping("web-1", &[]),
    }}));
    let _leader = scene.lead();
    let starter = scene.token("ci", 1);
    let jid = scene.start_as(starter.clone());
    pass(2).await;

    let revoke = Command::Access(AccessCommand::Revoke { id: starter.token.unwrap() });
    scene.world.replica.apply(revoke, None).applied.unwrap();
    scene.answer("c", true.into()).await;

    let steps = scene.view(jid).steps;
    assert!(steps[0].comment.contains("ci is not allowed to access web-2"), "{steps:?}");
    assert_eq!(steps[1].status, StepStatus::Succeeded, "reading needs no permission");
    assert_eq!(scene.started(), ["c"]);
    assert!(!scene.world.opened()[0].by_admin);
    scene.assert_ended(jid, OrchestrationStatus::Stopped, "stopped at step \"c\"");
    scene.assert_ended(jid, OrchestrationStatus::Stopped, "has expired or was revoked");
}

#[tokio::test(start_paused = true)]
async fn a_rule_ignores_the_work_of_its_orchestration_and_stops_it_when_deleted() {
    let world = World::new(&shop("s*", json!({ "files": "start.sls" })));
    let files = json!({ "main": { "a": ping("web-1", &[]), "b": ping("web-1", &[]) } });
    let scene = Scene::in_world(world, files);
    let _leader = scene.lead();
    let event = scene.world.send("shop");
    pass(1).await;
    scene.answer("a", true.into()).await;

    let ActionOutcome::Started(jid) = scene.world.record(event).actions[0].outcome else {
        panic!("the rule has started nothing");
    };
    assert_eq!(scene.started(), ["a", "b"]);
    assert!(scene.world.skipped(SkipReason::OwnCause) > 0);
    let job = scene.world.opened().remove(0);
    assert!(job.user == "Reactor" && job.cause.unwrap().is_automatic());

    scene.world.push(&json!({}));
    let reason = "rule shop, under whose permissions it ran, has been deleted";
    scene.assert_ended(jid, OrchestrationStatus::Stopped, reason);
    assert_failed(&scene.world.record(event).actions[0].outcome, "did not succeed: stopped at");
}

#[tokio::test(start_paused = true)]
async fn an_orchestration_that_starts_itself_fails_at_the_limit() {
    let scene = Scene::new(json!({ "main": { "again": orchestrate("main") } }));
    let _leader = scene.lead();
    let jid = scene.start();
    pass(5).await;

    let all = scene.world.replica.tables().orchestrations(None, 99, false, &|_| true).unwrap();
    assert_eq!(all.len(), 8);
    scene.assert_ended(all[0].jid, OrchestrationStatus::Failed, "may be nested only 8 deep");
    scene.assert_ended(jid, OrchestrationStatus::Failed, "step \"again\"");
}

#[tokio::test(start_paused = true)]
async fn a_blocked_start_shows_its_reason_and_a_broken_file_ends_it() {
    let scene = Scene::new(json!({}));
    *scene.files.is_unavailable.lock() = true;
    let _leader = scene.lead();
    let jid = scene.start();
    pass(5).await;
    assert_eq!(scene.view(jid).summary.blocked.as_deref(), Some("the revision has not arrived"));

    *scene.files.is_unavailable.lock() = false;
    pass(5).await;
    scene.assert_ended(jid, OrchestrationStatus::Failed, "main.sls:1: no such file");
    assert_eq!(scene.result(jid)["data"][MASTER_ID], json!(["main.sls:1: no such file"]));
}

#[tokio::test(start_paused = true)]
async fn parallel_steps_wait_for_their_share_of_the_open_jobs() {
    let world =
        World::with_settings(&json!({}), Settings { open_jobs_max: 2, ..Settings::default() });
    let parallel = [json!({ "parallel": true })];
    let files = json!({ "main": { "a": ping("web-1", &parallel), "b": ping("web-2", &parallel) } });
    let scene = Scene::in_world(world, files);
    let _leader = scene.lead();
    let jid = scene.start();
    pass(5).await;
    assert!(scene.view(jid).summary.blocked.unwrap().contains("waiting for a free job slot"));

    scene.answer("a", true.into()).await;
    pass(2).await;
    assert_eq!(scene.view(jid).summary.blocked, None);
    assert_eq!(scene.started(), ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn states_and_results_that_exceed_a_log_entry_are_stored_in_parts() {
    let text = "x".repeat(1000);
    let state = json!({ "test.show_notification": [{ "text": text }] });
    let mut states: Map = (0..600).map(|number| (format!("n{number}"), state.clone())).collect();
    states.insert("z".into(), ping("web-1", &[]));
    let scene = Scene::new(json!({ "main": states }));
    let jid = scene.start();
    let first = scene.lead();
    pass(1).await;

    drop(first);
    let _second = scene.lead();
    scene.answer("z", true.into()).await;

    scene.assert_ended(jid, OrchestrationStatus::Succeeded, "");
    let result = scene.result(jid);
    let results = result["data"][MASTER_ID].as_object().unwrap();
    assert_eq!(results.values().filter(|entry| entry["comment"] == text).count(), 600);
    for command in scene.world.replica.proposed_commands() {
        assert!(
            crate::reaction::encoded_size(&command) < saltern_wire::limits::LOG_ENTRY_BYTES_MAX
        );
    }
}

#[tokio::test(start_paused = true)]
async fn single_states_and_high_data_run_or_are_shown() {
    let scene = Scene::new(json!({}));
    let leader = scene.lead();
    let single = json!({ "fun": "test.succeed_without_changes", "name": "a", "comment": "fine" });
    let single = call("state.orchestrate_single", &single);
    let request = RequestId::from_bytes([1; 16]);
    let start = || leader.automations.start_orchestration(single.clone(), admin("ann"), request);
    let jid = start().await.unwrap();
    assert_eq!(start().await.unwrap(), jid, "a retry starts nothing");

    let high = json!({ "data": { "a": ping("web-1", &[]) }, "test": true });
    let dry_run = scene.start_call(admin("ann"), call("state.orchestrate_high", &high));
    let show = call("state.orchestrate_show_sls", &json!({ "mods": "absent" }));
    let shown = scene.start_call(admin("ann"), show);
    pass(2).await;

    let entry = &scene.result(jid)[MASTER_ID]["test_|-a_|-a_|-succeed_without_changes"];
    assert_eq!(entry["comment"], "fine");
    scene.assert_ended(dry_run, OrchestrationStatus::Succeeded, "");
    assert!(scene.started().is_empty());
    assert_failed(&scene.world.replica.tables().runner_result(&shown).unwrap().unwrap(), "absent");
}

#[tokio::test(start_paused = true)]
async fn arguments_that_cannot_be_obeyed_are_refused() {
    let scene = Scene::new(json!({}));
    let leader = scene.lead();
    for (function, keywords, message) in [
        ("state.orch", json!({ "mods": "," }), "specify the name of an SLS file"),
        (
            "state.orch",
            json!({ "mods": "a", "pillar_enc": "gpg" }),
            "pass the pillar in plain text",
        ),
        (
            "state.sls",
            json!({ "mods": "a", "orchestration_jid": "1" }),
            "the cluster assigns the id",
        ),
        (
            "state.orchestrate_high",
            json!({ "data": {}, "queue": true }),
            "never wait for each other",
        ),
        (
            "state.orchestrate_single",
            json!({ "fun": "a", "name": "b" }),
            "specify a state function",
        ),
        ("test.sleep", json!({}), "starts no orchestration; use state.orchestrate"),
    ] {
        let request = RequestId::from_bytes([1; 16]);
        let call = call(function, &keywords);
        let refused = leader.automations.start_orchestration(call, admin("ann"), request).await;
        let refused = refused.unwrap_err().message;
        assert!(refused.contains(message), "{refused}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_follow_the_stored_run_stops_it() {
    use saltern_model::automation::orchestration::{OrchestrationChange, SealedPart};
    use saltern_model::automation::workflow::{WorkflowChange, WorkflowKind};

    let entry = json!({
        "position": 0, "call": "salt.state of a", "elapsed_micros": 1, "outcome": { "Failed": "" },
    });
    let other_call = OrchestrationChange { journal: vec![entry.to_string()], ..Default::default() };
    let other_format =
        OrchestrationChange { parts: vec![SealedPart(vec![0])], ..Default::default() };

    for (change, reason) in [
        (other_call, "differently from the one that started them, and does not get to salt.state"),
        (other_format, "the leader cannot read the stored states"),
    ] {
        let scene = Scene::new(json!({ "main": { "a": ping("web-1", &[]) } }));
        let _leader = scene.lead();
        let jid = scene.start();
        pass(1).await;

        let row = scene.world.row(&WorkflowKind::Orchestration.id(jid).0);
        let workflow = Some(Box::new(WorkflowChange::Orchestration(change)));
        let step = Step { workflow, ..crate::kinds::step_from(&row) };
        scene.world.apply(AutomationCommand::Step(step));
        pass(1).await;

        scene.assert_ended(jid, OrchestrationStatus::Stopped, reason);
        assert_eq!(scene.started(), ["a"]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_orchestration_that_waits_for_a_dead_minion_is_stalled_unless_it_is_paused() {
    let scene = Scene::new(json!({
        "main": { "a": orchestrate("inner") },
        "inner": { "b": ping("web-1", &[]) },
    }));
    let jid = scene.start();
    let leader = scene.lead();
    let stalls = || leader.automations.stalls(&saltern_model::access::ReadScope::default());
    pass(2).await;
    let job = scene.world.opened()[0].jid;
    let accepted = vec![(job, Ordinal(1))];
    let accept = JobCommand::Accept { accepted };
    scene.world.replica.apply(Command::Job(accept), None).applied.unwrap();
    assert!(stalls().is_empty());

    pass(600).await;
    let found: Vec<_> = stalls().into_iter().map(|each| (each.subject, each.waits_for)).collect();
    assert_eq!(found, [(jid.to_string(), format!("job {job} on web-1, which is offline"))]);

    scene.set_paused(admin("ann"), jid, true).unwrap();
    assert!(stalls().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_paused_orchestration_stalls_its_schedule_after_three_skipped_occurrences() {
    let schedule = json!({ "function": "state.orchestrate", "args": ["main"], "seconds": 10 });
    let world = World::new(&json!({ "schedule": { "shop": schedule } }));
    let scene = Scene::in_world(world, json!({ "main": { "a": ping("web-1", &[]) } }));
    let leader = scene.lead();
    let stalls = || leader.automations.stalls(&saltern_model::access::ReadScope::default());
    pass(1).await;
    let jid = scene.world.replica.tables().workflows()[0].definition.workflow().unwrap().jid;
    scene.set_paused(admin("ann"), jid, true).unwrap();

    pass(24).await;
    assert!(stalls().is_empty());

    pass(10).await;
    let found: Vec<_> = stalls().into_iter().map(|each| (each.subject, each.waits_for)).collect();
    assert_eq!(found, [("shop".into(), format!("the paused orchestration {jid}"))]);
}

/// The ID of the step in which a template's call of `salt.execute` runs.
const QUESTION: &str = "template: salt.execute";

/// Returns the keywords with which `salt.execute` pings `target`.
fn pinging(target: &str) -> Value {
    json!({ "tgt": target, "fun": "test.ping" })
}

#[tokio::test(start_paused = true)]
async fn the_jobs_of_templates_choose_the_steps_and_start_once_under_changing_leaders() {
    let scene = Scene::new(json!({
        "questions": [pinging("web-*"), pinging("web-1")],
        "chosen": { "a": ping("web-2", &[]), "b": ping("web-2", &[]) },
    }));
    let jid = scene.start();

    for (step, value) in [(QUESTION, "other"), (QUESTION, "chosen"), ("a", "1"), ("b", "2")] {
        let leaders = [scene.lead(), scene.lead()];
        pass(1).await;
        drop(leaders);
        let _next = scene.lead();
        pass(1).await;
        scene.answer(step, value.into()).await;
    }

    scene.assert_ended(jid, OrchestrationStatus::Succeeded, "");
    assert_eq!(scene.started(), [QUESTION, QUESTION, "a", "b"]);
    let summary = scene.view(jid).summary;
    assert_eq!([summary.finished_steps, summary.total_steps], [2, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_template_opens_no_job_that_its_starter_may_not_open() {
    let scene = Scene::new(json!({ "questions": [pinging("web-2")] }));
    let _leader = scene.lead();
    let jid = scene.start_as(scene.token("ci", 1));
    pass(1).await;

    scene.assert_ended(jid, OrchestrationStatus::Failed, "web-2");
    assert!(scene.started().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_paused_orchestration_opens_no_job_for_a_template() {
    let scene = Scene::new(json!({ "questions": [pinging("web-1")] }));
    let jid = scene.start();
    scene.set_paused(admin("ann"), jid, true).unwrap();
    let _leader = scene.lead();
    pass(1).await;
    assert!(scene.started().is_empty());

    scene.set_paused(admin("ann"), jid, false).unwrap();
    pass(1).await;
    assert_eq!(scene.started(), [QUESTION]);
}

#[tokio::test(start_paused = true)]
async fn salt_execute_returns_the_value_of_each_minion_or_fails() {
    let scene = Scene::new(json!({}));
    let _leader = scene.lead();
    let execute =
        |target: &str| scene.start_call(admin("ann"), call("salt.execute", &pinging(target)));

    let small = execute("web-*");
    pass(1).await;
    scene.answer("salt.execute", true.into()).await;
    let large = execute("web-*");
    pass(1).await;
    scene.answer("salt.execute", "x".repeat(140_000).into()).await;
    let unmatched = execute("db-*");
    pass(1).await;

    scene.assert_ended(small, OrchestrationStatus::Succeeded, "");
    assert_eq!(scene.result(small), json!({ "web-1": true, "web-2": true }));
    scene.assert_ended(large, OrchestrationStatus::Failed, "salt-run jobs.lookup_jid");
    scene.assert_ended(unmatched, OrchestrationStatus::Failed, "no accepted minion matches");
    assert_eq!(scene.result(unmatched), json!({}));

    // The totals raise the alert about failed orchestrations.
    let totals = scene.world.replica.tables().orchestration_totals().unwrap();
    assert_eq!((totals.succeeded, totals.failed), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn full_return_adds_the_retcode_and_the_jid() {
    let scene = Scene::new(json!({}));
    let _leader = scene.lead();
    let keywords = json!({ "tgt": "web-1", "fun": "test.ping", "full_return": true });
    let jid = scene.start_call(admin("ann"), call("salt.execute", &keywords));
    pass(1).await;
    scene.answer("salt.execute", true.into()).await;

    let job = scene.world.opened().remove(0).jid.to_string();
    assert_eq!(scene.result(jid), json!({ "web-1": { "ret": true, "retcode": 0, "jid": job } }));
}

#[tokio::test(start_paused = true)]
async fn a_kill_ends_the_job_of_a_template_or_of_salt_execute() {
    for started in [
        call("state.orchestrate", &json!({ "mods": "main" })),
        call("salt.execute", &pinging("web-1")),
    ] {
        let scene = Scene::new(json!({ "questions": [pinging("web-1"), pinging("web-2")] }));
        let leader = scene.lead();
        let jid = scene.start_call(admin("ann"), started);
        pass(1).await;
        let job = scene.world.opened().remove(0).jid;

        let request = RequestId::from_bytes([2; 16]);
        let timeout = Duration::from_secs(5);
        let killed = leader.automations.kill_workflow(jid, admin("bob"), request, timeout).await;
        pass(1).await;

        assert_eq!(killed.unwrap().targeted, [minion("web-1")]);
        assert!(scene.world.replica.tables().is_killed(&job));
        scene.assert_ended(jid, OrchestrationStatus::Killed, "bob killed it");
    }
}

#[tokio::test(start_paused = true)]
async fn a_template_opens_no_further_job_once_the_starters_token_is_revoked() {
    let scene = Scene::new(json!({ "questions": [pinging("web-1"), pinging("web-1")] }));
    let _leader = scene.lead();
    let starter = scene.token("ci", 1);
    let jid = scene.start_as(starter.clone());
    pass(1).await;

    let revoke = Command::Access(AccessCommand::Revoke { id: starter.token.unwrap() });
    scene.world.replica.apply(revoke, None).applied.unwrap();
    scene.answer(QUESTION, true.into()).await;

    assert_eq!(scene.started(), [QUESTION]);
    scene.assert_ended(jid, OrchestrationStatus::Stopped, "has expired or was revoked");
}

#[tokio::test(start_paused = true)]
async fn salt_cmd_returns_the_bare_value_of_the_orchestration_minion() {
    let settings = Settings { orchestration_minion: "web-2".into(), ..Settings::default() };
    let scene = Scene::in_world(World::with_settings(&json!({}), settings), json!({}));
    let _leader = scene.lead();
    let jid = scene.start_call(admin("ann"), call("salt.cmd", &json!({ "fun": "test.version" })));
    pass(1).await;
    assert_eq!(scene.waits_for(jid, 0), "1 of 1 minion: web-2");

    scene.answer("salt.cmd", "3008".into()).await;

    scene.assert_ended(jid, OrchestrationStatus::Succeeded, "");
    assert_eq!(scene.result(jid), "3008");
}
