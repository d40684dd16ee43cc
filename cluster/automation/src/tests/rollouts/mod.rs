//! Tests of rollouts. The test plays the minions web-1 to web-8, which have the ordinals 1 to 8.

mod patches;
mod scheduled;

use super::*;
use crate::runners::{Outside, OutsideFailure};
use saltern_api_types::ApiError;
use saltern_consensus::mesh::presence::AttachedMinion;
use saltern_delivery::watch::changes::changes;
use saltern_model::access::ReadScope;
use saltern_model::environment::{Advance, FilesCommand};
use saltern_model::rollout::{
    MinionState, RolloutControl, RolloutRequest, RolloutStatus, RolloutView, RolloutWait,
    StopReason, WaveStatus,
};
use saltern_store::command::{
    AccessCommand, Applied, FreezeAction, FreezeCommand, JobCommand, KeyCommand, MinionCommand,
};
use saltern_wire::files::{Environment, ObjectId, Source, SourceKind, TreeKind};
use saltern_wire::health_check::{HEALTH_KEYWORD, HEALTH_TAG, UNCHECKED_KEY};
use saltern_wire::id::TokenId;
use saltern_wire::job::{Outcome, OutcomeKind, Progress, ReturnPart};
use saltern_wire::last_good::{GoodRun, LastGood};
use saltern_wire::plan::PlanId;
use saltern_wire::runner::RunnerCall;
use saltern_wire::undo::{
    ATTACHED_GRAIN, CONFIRM_KEYWORD, REPORT_KEY, UNDO_ON_FAILURE_KEYWORD, UNDONE_TAG,
};
use saltern_wire::{JobId, MasterId, Ordinal, RequestId};
use std::sync::atomic::{AtomicU8, Ordering};

use MinionState::{Absent, Failed, Frozen, Healthy, Lost, NotRolledBack, Pending, RolledBack};

/// The id of the only API token in these tests.
const TOKEN: TokenId = TokenId([7; 8]);

/// A web server that responds with an error.
struct BrokenServer;

#[async_trait::async_trait]
impl Outside for BrokenServer {
    async fn call(&self, _: JobId, _: &RunnerCall) -> Result<Value, OutsideFailure> {
        Err(OutsideFailure("HTTP status 503; pass raise_error=False".into()))
    }
}

/// A cluster with two revisions of the state tree, eight connected minions and a plan.
struct Fleet {
    world: World,
    driver: Driver,
    presence: Presence,
    plan: PlanId,
    requests: AtomicU8,
}

/// A rollout that has been started.
struct Run<'a> {
    fleet: &'a Fleet,
    id: JobId,
}

fn web(number: u32) -> MinionId {
    minion(&format!("web-{number}"))
}

fn key_of(number: u8) -> Identity {
    Identity::from_seed([10 + number; 32])
}

fn commit(number: u8) -> ObjectId {
    ObjectId([number; 20])
}

/// Starts a driver that sees all minions connected.
fn lead(world: &World) -> (Driver, Presence) {
    let context = world.context();
    context.runners.replace_outside(Arc::new(BrokenServer));
    let presence = context.presence.clone();
    for number in 1..=8 {
        presence.attach(AttachedMinion {
            minion: web(number),
            ordinal: Ordinal(number),
            since: world.replica.now(),
            version: String::new(),
            round_trip_us: None,
            agent: Default::default(),
        });
    }
    (Driver::start(context), presence)
}

/// Publishes a revision of the state tree whose id consists of `number`.
pub(super) fn publish(world: &World, number: u8) {
    publish_in(world, Environment::base(), number);
}

fn publish_in(world: &World, environment: Environment, number: u8) {
    let current = world.replica.tables().environment(TreeKind::Files, &environment);
    let source = Source {
        kind: SourceKind::Push,
        name: "main".into(),
        rank: 0,
        layer: commit(number),
        commit: None,
        master: None,
        top_file: None,
    };
    let advance = Advance {
        tree: TreeKind::Files,
        environment,
        previous: current.map(|record| record.newest().version),
        commit: commit(number),
        sources: vec![source],
        subject: format!("change {number}"),
        forced: false,
        hidden: Vec::new(),
        warnings: Vec::new(),
        restores: None,
        replaces: None,
    };

    let held_until = world.replica.now().plus(Duration::from_secs(30));
    let command = FilesCommand::Advance { advance, holders: vec![MasterId(1)], held_until };
    world.replica.apply(Command::Files(command), None).applied.unwrap();
}

fn record(world: &World, jid: JobId, number: u32, success: bool, value: Value) {
    let retcode = i32::from(!success);
    let outcome = Outcome { kind: OutcomeKind::Finished, success, retcode, value, duration_ms: 1 };
    let parts = ReturnPart::split(jid, &outcome).unwrap();
    let returns = parts.into_iter().map(|part| (Ordinal(number), part.into())).collect();
    world.replica.apply(Command::Job(JobCommand::Record { returns }), None).applied.unwrap();
}

/// Records a large state run whose states have this `result`, as for a minion over its quota.
fn record_without_output(world: &World, jid: JobId, number: u32, result: bool) {
    let entry = json!({ "result": result, "changes": {}, "comment": "x".repeat(5_000) });
    let value = json!({ "file_|-a_|-a_|-managed": entry });
    let retcode = i32::from(!result);
    let outcome =
        Outcome { kind: OutcomeKind::Finished, success: result, retcode, value, duration_ms: 1 };
    let parts = ReturnPart::split(jid, &outcome).unwrap();

    let items = world.replica.tables().summarize_without_output(Ordinal(number), parts, "dropped");
    let returns = items.into_iter().map(|item| (Ordinal(number), item)).collect();
    world.replica.apply(Command::Job(JobCommand::Record { returns }), None).applied.unwrap();
}

/// Makes a plan for all minions, for which only `answering` return.
async fn make_plan(world: &World, request: u8, answering: &[u32]) -> PlanId {
    let submit = json!({
        "target": { "expression": "*" },
        "function": "state.plan",
        "arguments": ["app"],
        "keywords": { "pillar": { "port": 80 } },
    });
    let submit = serde_json::from_value(submit).unwrap();
    let submitted = world.jobs.submit(submit, "ann", RequestId::from_bytes([request; 16])).await;
    let jid = submitted.unwrap().0.jid;

    let change = json!({ "file_|-a_|-a_|-managed": { "result": null, "changes": {} } });
    for number in answering {
        record(world, jid, *number, true, change.clone());
    }
    PlanId { jid, within: None }
}

impl Fleet {
    async fn new() -> Self {
        Self::with(&json!({}), Settings::default()).await
    }

    async fn with(config: &Value, settings: Settings) -> Self {
        Self::in_world(World::with_settings(config, settings)).await
    }

    async fn in_world(world: World) -> Self {
        for number in 3..=8 {
            world.replica.enrol(&web(number.into()), &key_of(number));
        }
        publish(&world, 1);
        publish(&world, 2);

        let plan = make_plan(&world, 200, &[1, 2, 3, 4, 5, 6, 7, 8]).await;
        let (driver, presence) = lead(&world);
        Self { world, driver, presence, plan, requests: AtomicU8::new(1) }
    }

    /// Returns a request for the plan with the `options` of its JSON form. A request with a limit
    /// is unguarded unless it has a period too, so that the limit is exact.
    fn request(&self, mut options: Value) -> RolloutRequest {
        if options.get("timeout_ms").or(options.get("time_limit_ms")).is_some() {
            options.as_object_mut().unwrap().entry("confirm_within_ms").or_insert(json!(0));
        }
        options.as_object_mut().unwrap().entry("plan").or_insert(json!(self.plan));
        serde_json::from_value(options).unwrap()
    }

    async fn try_start(&self, actor: Actor, options: Value) -> Result<Run<'_>, ApiError> {
        let request = RequestId::from_bytes([self.requests.fetch_add(1, Ordering::SeqCst); 16]);
        let started = self.driver.automations.start_rollout(actor, self.request(options), request);
        let (id, _) = started.await?;
        self.pass(2).await;
        Ok(Run { fleet: self, id })
    }

    async fn start(&self, options: Value) -> Run<'_> {
        self.try_start(admin("ann"), options).await.unwrap()
    }

    async fn refusal(&self, actor: Actor, options: Value) -> String {
        self.try_start(actor, options).await.map(|run| run.id).unwrap_err().message
    }

    /// Lets `seconds` pass, with a tick in each.
    async fn pass(&self, seconds: u64) {
        for _ in 0..seconds {
            pass(1).await;
            self.apply(Command::Tick).unwrap();
        }
    }

    fn apply(&self, command: Command) -> Applied {
        self.world.replica.apply(command, None).applied
    }

    fn disconnect(&self, number: u32) {
        self.presence.detach(&web(number), self.world.replica.now());
    }

    fn freeze(&self, minions: &[u32]) {
        let action = FreezeAction::Freeze {
            reason: "disk swap".into(),
            duration_ms: None,
            automatic: false,
        };
        let minions = minions.iter().copied().collect();
        self.apply(Command::Freeze(FreezeCommand { minions, target: "*".into(), action })).unwrap();
    }

    /// Creates a token with the permissions `grant` of an operator.
    fn token(&self, mut grant: Value) -> Actor {
        grant["role"] = "operator".into();
        let create = AccessCommand::Create {
            id: TOKEN,
            public_key: key_of(99).public_key(),
            name: "ci".into(),
            grant: serde_json::from_value(grant).unwrap(),
            ttl_ms: 3_600_000,
        };
        self.apply(Command::Access(create)).unwrap();
        Actor { name: "ci".into(), role: Role::Operator, token: Some(TOKEN) }
    }
}

impl Run<'_> {
    fn tables(&self) -> &Tables {
        self.fleet.world.replica.tables()
    }

    fn view(&self) -> RolloutView {
        self.tables().rollout(self.id, &ReadScope::default()).unwrap().unwrap()
    }

    fn status(&self) -> RolloutStatus {
        self.view().summary.status
    }

    fn reason(&self) -> StopReason {
        self.view().summary.stop.unwrap().reason
    }

    /// Returns the states of web-1 to web-8.
    fn states(&self) -> Vec<MinionState> {
        let mut minions: Vec<_> = self.view().waves.into_iter().flat_map(|w| w.minions).collect();
        minions.sort_by(|one, other| one.minion.cmp(&other.minion));
        minions.into_iter().map(|minion| minion.state).collect()
    }

    fn wave_statuses(&self) -> Vec<WaveStatus> {
        self.view().waves.iter().map(|wave| wave.status).collect()
    }

    /// Returns the newest job.
    fn job(&self) -> Job {
        let jid = self.tables().rollout_record(self.id).unwrap().jobs.last().unwrap().jid;
        self.tables().job(&jid).unwrap().unwrap().job
    }

    /// Returns the minions that may start the newest job.
    fn offered(&self) -> Vec<u32> {
        self.tables().waiting_for(&self.job().jid).unwrap_or_default().iter().collect()
    }

    /// Lets a minion start the newest job, which it must be allowed to.
    fn accept(&self, number: u32) {
        let jid = self.job().jid;
        let accepted = vec![(jid, Ordinal(number))];
        self.fleet.apply(Command::Job(JobCommand::Accept { accepted })).unwrap();
        let (progress, _) = self.tables().progress_of(&jid, Ordinal(number)).unwrap().unwrap();
        assert_eq!(progress, Progress::Accepted, "web-{number}");
    }

    fn answer(&self, number: u32, success: bool) {
        self.accept(number);
        let entry = json!({
            "__id__": "health_checks", "result": success, "comment": "port 80 is closed",
            UNCHECKED_KEY: true,
        });
        record(&self.fleet.world, self.job().jid, number, success, json!({ HEALTH_TAG: entry }));
    }

    /// Lets a minion report that it has undone its run of the newest job, except for one change.
    fn report_undo(&self, number: u32) {
        let entry = json!({
            "result": false, "changes": {}, "comment": "The host undid the run.\nrestored /a",
            REPORT_KEY: { "not_undone": ["pkg.installed a"] },
        });
        record(&self.fleet.world, self.job().jid, number, false, json!({ UNDONE_TAG: entry }));
    }

    /// Lets every minion succeed in the newest job, and lets the leader take its next steps.
    async fn finish_job(&self) {
        while let Some(number) = self.offered().first() {
            self.answer(*number, true);
        }
        self.fleet.pass(1).await;
    }

    /// Lets a wave without a soak time succeed.
    async fn finish_wave(&self) {
        self.finish_job().await;
        self.finish_job().await;
    }

    fn control_as(&self, actor: Actor, control: RolloutControl) -> Result<(), String> {
        let command =
            Command::Automation(AutomationCommand::ControlRollout { id: self.id, control });
        let committed = self.fleet.world.replica.apply_as(Some(actor), command, None);
        committed.applied.map(drop).map_err(|error| error.to_string())
    }

    fn control(&self, control: RolloutControl) -> Result<(), String> {
        self.control_as(admin("bob"), control)
    }

    /// Returns the last part of the tag of each event of the rollout.
    fn changes(&self) -> Vec<String> {
        let prefix = format!("saltern/rollout/{}/", self.id);
        let is_own = |tag: &str| tag.starts_with(&prefix);
        let events = self.tables().events_after(Cursor::default(), 10_000, &is_own).unwrap().events;
        assert!(events.iter().all(saltern_model::event_types::is_documented));
        events.iter().map(|event| event.tag[prefix.len()..].to_owned()).collect()
    }
}

#[track_caller]
fn assert_has(text: &str, expected: &str) {
    assert!(text.contains(expected), "{text}");
}

#[tokio::test(start_paused = true)]
async fn waves_soak_and_wait_for_approval_and_the_freeze_ends_with_the_last_check() {
    let fleet = Fleet::new().await;
    let options = json!({
        "waves": ["1", "100%"], "budget": "3", "healthy_for_ms": 1500, "soak_ms": 10_000,
        "approve": true,
    });
    let run = fleet.start(options).await;
    assert_eq!((run.offered(), run.view().summary.frozen), (vec![1], 8));
    assert_eq!(run.job().keywords[HEALTH_KEYWORD], 1.5);

    run.finish_job().await;
    assert!(matches!(run.view().summary.waiting_for, Some(RolloutWait::Soak { .. })));
    fleet.pass(10).await;
    let check = run.job();
    assert_eq!((check.function.as_str(), &check.keywords["mods"]), ("state.check", &json!("app")));
    let planned = run.tables().job(&fleet.plan.jid).unwrap().unwrap().job.opened;
    assert_eq!(check.revisions.unwrap().chosen, Some(planned));
    assert!(!check.by_admin, "the plan's pillar must not become trusted");

    run.finish_job().await;
    assert_eq!(run.status(), RolloutStatus::AwaitingApproval);
    let approve = |wave| run.control(RolloutControl::Approve { wave });
    assert_has(&approve(1).unwrap_err(), "because the wave that needs an approval is wave 2");
    approve(2).unwrap();
    assert_has(&approve(2).unwrap_err(), "because its status is");
    fleet.pass(1).await;
    assert_eq!(run.offered(), [2, 3, 4]);

    run.finish_job().await;
    fleet.pass(10).await;
    assert_eq!((run.offered().len(), run.view().summary.frozen), (8, 8));
    run.finish_job().await;
    assert_eq!((run.states(), run.view().summary.frozen), (vec![Healthy; 8], 0));
    assert_has(&run.view().notices[0], "web-1 has no health checks");
    let expected = ["started", "wave", "awaiting_approval", "approved", "wave", "succeeded"];
    assert_eq!(run.changes(), expected);
}

#[tokio::test(start_paused = true)]
async fn one_budget_counts_failed_and_unfinished_minions_across_waves() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["2", "100%"], "budget": "3" })).await;
    run.answer(1, false);
    run.finish_wave().await;
    assert_eq!(run.offered(), [3, 4]);

    run.accept(4);
    run.answer(3, false);
    assert!(run.offered().is_empty());
    run.answer(4, true);
    assert_eq!(run.offered(), [5]);

    // No time passes, so no leader has a part in the stop.
    run.answer(5, false);
    assert_eq!((run.status(), run.reason()), (RolloutStatus::Stopped, StopReason::Budget));
    assert_eq!(run.states(), [Failed, Healthy, Failed, Healthy, Failed, Pending, Pending, Pending]);
    let view = run.view();
    assert_eq!(
        view.waves[0].minions[0].detail.as_deref(),
        Some("health_checks: port 80 is closed")
    );
    assert_eq!(view.summary.frozen, 8);
}

#[tokio::test(start_paused = true)]
async fn a_failed_canary_stops_the_rollout_below_its_budget_and_is_rolled_back() {
    let fleet = Fleet::new().await;
    let options = json!({ "waves": ["1", "100%"], "budget": "3", "back_to": "0101" });
    let run = fleet.start(options).await;

    // No time passes, so no leader has a part in the stop.
    run.answer(1, false);
    assert_eq!(run.status(), RolloutStatus::RollingBack);
    assert_eq!(run.reason(), StopReason::UnhealthyWave);

    fleet.pass(1).await;
    run.finish_job().await;
    assert_eq!(run.states()[..2], [RolledBack, Pending]);
    assert_eq!(run.wave_statuses(), [WaveStatus::Stopped, WaveStatus::Pending]);
    assert_eq!(run.changes(), ["started", "wave", "stopping", "rolling_back", "rolled_back"]);
}

#[tokio::test(start_paused = true)]
async fn the_preview_says_what_a_rollback_cannot_take_back() {
    let fleet = Fleet::new().await;
    let notices = async |options: Value| {
        let preview =
            fleet.driver.automations.preview_rollout(admin("ann"), fleet.request(options));
        preview.await.unwrap().notices.join("\n")
    };

    assert_has(&notices(json!({})).await, "because no good run of the plan's states is recorded");
    assert_has(&notices(json!({ "back_to": "0101" })).await, "the plan's pillar= argument");
    assert!(!notices(json!({ "no_rollback": true })).await.contains("roll"));
}

#[tokio::test(start_paused = true)]
async fn lost_refusing_and_frozen_minions_do_not_make_a_wave_healthy() {
    let fleet = Fleet::new().await;
    let options = json!({ "waves": ["3", "100%"], "budget": "5", "timeout_ms": 5000 });
    let run = fleet.start(options).await;
    run.accept(1);
    record(&fleet.world, run.job().jid, 2, false, json!("refused"));
    fleet.freeze(&[3]);
    assert_eq!(run.status(), RolloutStatus::Running);

    fleet.disconnect(1);
    fleet.pass(7).await;

    assert_eq!((run.status(), run.reason()), (RolloutStatus::Stopped, StopReason::UnhealthyWave));
    assert_eq!(run.states()[..4], [Lost, Failed, Frozen, Pending]);
}

#[tokio::test(start_paused = true)]
async fn the_replacement_of_an_absent_canary_must_be_healthy_too() {
    let fleet = Fleet::new().await;
    let options = json!({ "waves": ["1", "100%"], "budget": "3", "timeout_ms": 3000 });
    let run = fleet.start(options).await;
    fleet.disconnect(1);
    fleet.pass(6).await;

    run.answer(2, false);

    assert_eq!((run.status(), run.reason()), (RolloutStatus::Stopped, StopReason::UnhealthyWave));
    assert_eq!(run.states()[..3], [Absent, Failed, Pending]);
}

#[tokio::test(start_paused = true)]
async fn a_last_wave_without_a_healthy_minion_does_not_succeed() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["7", "100%"], "budget": "3" })).await;
    run.finish_wave().await;

    run.answer(8, false);

    assert_eq!((run.status(), run.reason()), (RolloutStatus::Stopped, StopReason::UnhealthyWave));
    assert_eq!(run.wave_statuses(), [WaveStatus::Done, WaveStatus::Stopped]);
}

#[tokio::test(start_paused = true)]
async fn a_wave_whose_only_minion_fails_later_is_no_longer_shown_as_done() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["1", "100%"], "budget": "3" })).await;
    run.finish_wave().await;
    run.finish_job().await;

    run.answer(1, false);

    assert_eq!(run.wave_statuses(), [WaveStatus::Failed, WaveStatus::Stopped]);
}

#[tokio::test(start_paused = true)]
async fn a_concurrency_below_the_budget_is_not_used_up_by_failed_or_lost_minions() {
    let fleet = Fleet::new().await;
    let options =
        json!({ "waves": ["100%"], "budget": "3", "concurrency": "1", "timeout_ms": 5000 });
    let run = fleet.start(options).await;
    assert_eq!(run.offered(), [1]);

    run.answer(1, false);
    run.accept(2);
    assert!(run.offered().is_empty());

    fleet.disconnect(2);
    fleet.pass(6).await;
    assert_eq!((run.status(), run.offered()), (RolloutStatus::Running, vec![3]));
}

#[tokio::test(start_paused = true)]
async fn a_concurrency_above_the_budget_bounds_the_broken_minions_and_paces_the_rollback() {
    let fleet = Fleet::new().await;
    let options =
        json!({ "waves": ["100%"], "budget": "2", "concurrency": "50%", "back_to": "0101" });
    let request = fleet.request(options.clone());
    let preview = fleet.driver.automations.preview_rollout(admin("ann"), request).await.unwrap();
    assert_has(&preview.notices.join("\n"), "so up to 4 minions can fail");

    let run = fleet.start(options).await;
    assert_eq!((run.view().concurrency, run.offered()), (4, vec![1, 2, 3, 4]));

    // A healthy minion frees its place, and a failed one does not.
    run.answer(1, true);
    run.answer(2, true);
    run.answer(3, false);
    assert_eq!(run.offered(), [4, 5, 6]);

    run.accept(5);
    run.answer(4, false);
    assert_eq!((run.status(), run.reason()), (RolloutStatus::Stopping, StopReason::Budget));
    assert!(run.offered().is_empty());

    record(&fleet.world, run.job().jid, 5, false, json!("failed"));
    fleet.pass(2).await;
    assert_eq!((run.status(), run.offered()), (RolloutStatus::RollingBack, vec![1, 3, 4, 5]));
}

#[tokio::test(start_paused = true)]
async fn a_minion_that_is_cut_off_keeps_its_place_and_then_counts_as_failed() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["100%"], "timeout_ms": 20_000 })).await;
    run.accept(1);
    fleet.disconnect(1);

    fleet.pass(15).await;
    let waiting_for = run.view().summary.waiting_for.unwrap().to_string();
    assert_eq!(waiting_for, "web-1 to apply the plan and pass the health checks");

    fleet.pass(10).await;
    assert_eq!((run.status(), run.reason()), (RolloutStatus::Stopped, StopReason::Budget));
    assert_eq!(run.states()[..2], [Lost, Pending]);
    assert!(run.offered().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_failure_without_a_turn_takes_back_a_turn_that_was_already_offered() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["100%"], "budget": "2" })).await;
    assert_eq!(run.offered(), [1, 2]);

    record(&fleet.world, run.job().jid, 8, false, json!("refused"));
    assert_eq!(run.offered(), [2]);

    // The minion that lost its turn gets another job.
    run.finish_job().await;
    assert_eq!(run.offered(), [1]);
    run.finish_wave().await;
    assert_eq!(run.status(), RolloutStatus::Succeeded);
    assert_eq!((run.states()[0], run.states()[7]), (Healthy, Failed));
}

#[tokio::test(start_paused = true)]
async fn a_failed_check_after_a_wave_stops_the_rollout_below_its_budget() {
    let fleet = Fleet::new().await;
    let options = json!({ "waves": ["2", "100%"], "budget": "5", "back_to": "0101" });
    let run = fleet.start(options).await;
    run.finish_job().await;

    run.answer(2, false);

    assert_eq!((run.status(), run.reason()), (RolloutStatus::RollingBack, StopReason::LateFailure));
    assert_eq!(run.reason().to_string(), "a minion failed after it had passed its checks");
}

#[tokio::test(start_paused = true)]
async fn only_a_minion_that_is_lost_after_it_had_passed_stops_the_rollout_below_its_budget() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["100%"], "budget": "3", "timeout_ms": 5000 })).await;
    run.answer(1, true);
    run.accept(2);

    fleet.disconnect(2);
    fleet.pass(6).await;
    assert_eq!((run.status(), run.offered()), (RolloutStatus::Running, vec![3, 4]));

    fleet.disconnect(1);
    fleet.pass(7).await;
    assert_eq!((run.status(), run.reason()), (RolloutStatus::Stopped, StopReason::LateFailure));
    assert_eq!(run.states()[..3], [Lost, Lost, Pending]);
    assert!(run.offered().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_lets_minions_reconnect_before_it_skips_them() {
    let mut fleet = Fleet::new().await;
    let id = fleet.start(json!({ "waves": ["100%"], "timeout_ms": 30_000 })).await.id;
    (fleet.driver, fleet.presence) = lead(&fleet.world);
    fleet.disconnect(1);
    let run = Run { fleet: &fleet, id };

    fleet.pass(25).await;
    assert_eq!(run.offered(), [1]);
    fleet.pass(8).await;
    assert_eq!((run.offered(), run.states()[0]), (vec![2], Absent));
}

#[tokio::test(start_paused = true)]
async fn a_freeze_takes_an_offered_turn_at_once_and_is_not_checked() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["100%"] })).await;
    fleet.freeze(&[1]);
    assert_eq!(run.offered(), [2]);
    run.finish_job().await;

    // The check does not wait for a minion that an operator has frozen meanwhile.
    fleet.freeze(&[8]);
    (2..=7).for_each(|number| run.answer(number, true));

    assert_eq!(run.status(), RolloutStatus::Succeeded);
    let notices = run.view().notices.join("\n");
    assert_has(&notices, "left out these frozen minions, which have the change: web-8");
    assert_has(&notices, "the rollout skipped web-1;");
}

#[tokio::test(start_paused = true)]
async fn a_rollback_skips_and_names_a_frozen_minion_and_leaves_its_freeze() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["100%"], "back_to": "0101" })).await;
    run.answer(1, true);
    fleet.freeze(&[1]);
    run.answer(2, false);
    fleet.pass(1).await;
    run.finish_job().await;

    let view = run.view();
    assert_eq!((view.summary.status, view.summary.skipped), (RolloutStatus::RollbackFailed, 0));
    assert_eq!(run.states()[..3], [NotRolledBack, RolledBack, Pending]);
    let detail = view.waves[0].minions[0].detail.as_deref();
    assert_eq!(detail, Some("was frozen at its turn in the rollback"));

    run.control(RolloutControl::Unfreeze).unwrap();
    assert!(run.tables().frozen().contains(1));
}

#[tokio::test(start_paused = true)]
async fn a_kill_takes_offered_turns_at_once_and_keeps_the_results_that_follow() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["100%"], "budget": "2" })).await;
    run.accept(1);

    run.control(RolloutControl::Kill).unwrap();
    assert!(run.offered().is_empty());

    // This result arrives before the tick that closes the job.
    record(&fleet.world, run.job().jid, 1, true, json!({}));
    fleet.pass(2).await;
    assert_eq!(run.states()[..2], [Healthy, Pending]);
}

#[tokio::test(start_paused = true)]
async fn a_failure_after_the_soak_rolls_the_changed_minions_back_under_a_new_leader() {
    let mut fleet = Fleet::new().await;
    let options = json!({ "waves": ["3", "100%"], "back_to": "0101" });
    let id = fleet.start(options).await.id;
    (fleet.driver, fleet.presence) = lead(&fleet.world);
    let run = Run { fleet: &fleet, id };
    run.finish_job().await;

    run.answer(2, false);
    fleet.pass(2).await;
    let job = run.job();
    assert_eq!((run.status(), job.function.as_str()), (RolloutStatus::RollingBack, "state.apply"));
    let revisions = job.revisions.unwrap();
    assert_eq!(revisions.files[&Environment::base()], commit(1));
    assert!(revisions.ages.unwrap().undoes.is_some());
    assert_eq!(run.offered(), [2], "the failed minion goes first");

    run.finish_job().await;
    assert_eq!(run.states()[..4], [RolledBack, RolledBack, RolledBack, Pending]);
    assert_eq!(run.changes(), ["started", "wave", "stopping", "rolling_back", "rolled_back"]);

    let frozen = fleet.refusal(admin("ann"), json!({})).await;
    assert_has(&frozen, "saltern unfreeze --rollout");
    run.control(RolloutControl::Unfreeze).unwrap();
    let repeated = fleet.refusal(admin("ann"), json!({})).await;
    assert_has(&repeated, "cannot be rolled out again, because rollout");
}

#[tokio::test(start_paused = true)]
async fn a_run_of_a_killed_rollout_is_good_once_its_plan_has_been_rolled_out_successfully() {
    let fleet = Fleet::new().await;
    let killed = fleet.start(json!({})).await;
    let job = Some(killed.job().jid);
    killed.answer(1, true);
    killed.control(RolloutControl::Kill).unwrap();
    killed.control(RolloutControl::Unfreeze).unwrap();

    // The minion applies the plan only once, so its good run keeps the first job.
    let sls = [("base".to_owned(), "app".to_owned())];
    let good = GoodRun::at(&killed.job().revisions.unwrap(), sls, &[]).unwrap();
    let runs = vec![GoodRun { job, is_by_rollout: true, ..good }];
    let reported = LastGood { runs, ..LastGood::default() };
    let report = MinionCommand::LastGood { minion: Ordinal(1), record: reported, replaces: 0 };
    fleet.apply(Command::Minion(report)).unwrap();
    fleet.start(json!({ "waves": ["100%"] })).await.finish_wave().await;

    publish(&fleet.world, 3);
    let plan = make_plan(&fleet.world, 201, &[]).await;
    let change = json!({ "result": null, "changes": {}, "__sls__": "app" });
    record(&fleet.world, plan.jid, 1, true, json!({ "file_|-a_|-a_|-managed": change }));
    let next = fleet.start(json!({ "plan": plan })).await;

    let steps = next.tables().rollout_record(next.id).unwrap().spec.back_to;
    let commits: Vec<_> = steps.iter().map(|step| step.files[&Environment::base()]).collect();
    assert_eq!(commits, [commit(2)]);
}

#[tokio::test(start_paused = true)]
async fn a_rollback_that_breaks_healthy_minions_stops_too() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["100%"], "back_to": "0101" })).await;
    run.answer(1, true);
    run.answer(2, true);
    run.answer(3, false);
    fleet.pass(1).await;

    run.answer(3, false);
    run.answer(1, false);

    assert_eq!(run.status(), RolloutStatus::RollbackFailed);
    assert_eq!(run.states()[..4], [NotRolledBack, NotRolledBack, NotRolledBack, Pending]);
    assert!(run.offered().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_failing_url_stops_the_rollout_and_its_path_is_not_shown() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "check_url": "https://me:pw@shop.test/health" })).await;
    run.finish_wave().await;
    fleet.pass(5).await;

    assert_eq!(run.reason(), StopReason::Check("HTTP status 503".into()));
    assert_eq!(run.view().check_site.unwrap(), "https://shop.test");
}

#[tokio::test(start_paused = true)]
async fn a_url_that_cannot_be_decrypted_stops_the_rollout_without_a_rollback() {
    let mut fleet = Fleet::new().await;
    let options = json!({ "check_url": "https://me:pw@shop.test/health", "back_to": "0101" });
    let id = fleet.start(options).await.id;
    Run { fleet: &fleet, id }.finish_job().await;

    let other_key = Arc::new(Identity::from_seed([99; 32]));
    let jobs = Jobs::signing_with(fleet.world.replica.replica(), CLUSTER, other_key);
    fleet.world.jobs = Arc::new(jobs);
    (fleet.driver, fleet.presence) = lead(&fleet.world);
    let run = Run { fleet: &fleet, id };
    run.finish_job().await;
    fleet.pass(5).await;

    assert_eq!(run.status(), RolloutStatus::Stopped);
    assert!(matches!(run.reason(), StopReason::Error(_)), "{:?}", run.reason());
}

#[tokio::test(start_paused = true)]
async fn absent_and_frozen_minions_cost_nothing_and_never_stand_for_the_first_wave() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["1", "100%"], "timeout_ms": 3000 })).await;
    fleet.disconnect(1);
    fleet.freeze(&[2, 8]);

    fleet.pass(6).await;
    assert_eq!((run.view().summary.wave, run.offered()), (1, vec![3]));

    run.finish_wave().await;
    run.finish_wave().await;
    assert_eq!(run.status(), RolloutStatus::Succeeded);
    assert_eq!(run.states(), [Absent, Frozen, Healthy, Healthy, Healthy, Healthy, Healthy, Frozen]);
    assert_has(&run.view().notices[0], "the rollout skipped web-1, web-2, web-8");
    assert_eq!(run.tables().frozen().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_rollout_that_can_change_no_minion_does_not_succeed() {
    let fleet = Fleet::new().await;
    fleet.freeze(&[1, 2, 3, 4, 5, 6, 7, 8]);

    let run = fleet.start(json!({})).await;

    assert_has(&run.reason().to_string(), "too many of its minions are offline or frozen");
}

#[tokio::test(start_paused = true)]
async fn a_running_minion_whose_key_is_deleted_counts_as_failed() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["100%"] })).await;
    run.accept(1);

    let delete = |keys| KeyCommand::Delete { keys, by: "ann".into(), whole_minions: true };
    fleet.world.replica.decide(delete, &web(1), &key_of(1)).unwrap();

    assert_eq!((run.reason(), run.states()[0]), (StopReason::Budget, Lost));
}

#[tokio::test(start_paused = true)]
async fn a_hung_minion_fails_at_the_time_limit_and_is_rolled_back_last() {
    let fleet = Fleet::new().await;
    let options = json!({
        "waves": ["100%"], "concurrency": "2", "back_to": "0101", "time_limit_ms": 20_000,
    });
    let run = fleet.start(options).await;
    let applying = run.job().jid;
    run.accept(1);
    run.answer(2, false);
    fleet.pass(15).await;
    assert_eq!(run.status(), RolloutStatus::Stopping);

    fleet.pass(8).await;
    assert_eq!(run.status(), RolloutStatus::RollingBack);
    let (progress, _) = run.tables().progress_of(&applying, Ordinal(1)).unwrap().unwrap();
    assert_eq!(progress, Progress::Accepted, "the run goes on");
    assert!(!run.tables().is_killed_for(&applying, Ordinal(1)).unwrap(), "also after a reboot");

    run.answer(2, true);
    fleet.pass(1).await;
    run.accept(1);
    fleet.pass(23).await;
    assert_eq!(run.status(), RolloutStatus::RollbackFailed);
    assert_eq!(run.states()[..2], [NotRolledBack, RolledBack]);
}

#[tokio::test(start_paused = true)]
async fn a_run_that_is_given_up_after_its_time_limit_is_not_killed_with_that_of_a_lost_minion() {
    let fleet = Fleet::new().await;
    let options = json!({
        "waves": ["100%"], "concurrency": "3", "no_rollback": true,
        "time_limit_ms": 40_000, "timeout_ms": 30_000,
    });
    let run = fleet.start(options).await;
    let jid = run.job().jid;
    run.accept(1);
    run.accept(2);
    fleet.disconnect(2);
    fleet.pass(20).await;
    run.accept(3);
    fleet.pass(25).await;
    assert_eq!(run.status(), RolloutStatus::Stopping);
    assert_eq!(run.states()[..2], [Lost, Lost]);

    fleet.apply(Command::Job(JobCommand::GiveUp { jid, minions: vec![web(1)] })).unwrap();
    run.answer(3, true);

    let is_killed = |number| run.tables().is_killed_for(&jid, Ordinal(number)).unwrap();
    assert_eq!((is_killed(1), is_killed(2)), (false, true));
}

#[tokio::test(start_paused = true)]
async fn a_minion_that_is_given_up_counts_against_the_budget_only_if_it_has_started() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["100%"], "no_rollback": true })).await;
    let jid = run.job().jid;
    let give_up = |number| Command::Job(JobCommand::GiveUp { jid, minions: vec![web(number)] });

    fleet.apply(give_up(1)).unwrap();
    assert_eq!((run.status(), run.offered()), (RolloutStatus::Running, vec![2]));

    run.accept(2);
    fleet.apply(give_up(2)).unwrap();
    record(&fleet.world, jid, 2, true, json!({}));
    assert_eq!((run.status(), run.reason()), (RolloutStatus::Stopped, StopReason::Budget));
    assert_eq!(run.states()[..3], [Absent, Lost, Pending]);
}

#[tokio::test(start_paused = true)]
async fn a_connected_minion_stalls_a_rollout_after_two_hours_unless_its_time_limit_is_longer() {
    for (time_limit_ms, is_stalled) in [(0, true), (3 * 3_600_000, false)] {
        let fleet = Fleet::new().await;
        let stalls = || fleet.driver.automations.stalls(&ReadScope::default());
        let options =
            json!({ "waves": ["100%"], "no_rollback": true, "time_limit_ms": time_limit_ms });
        let run = fleet.start(options).await;
        let jid = run.job().jid;
        run.accept(1);

        pass(7_100).await;
        assert!(stalls().is_empty());

        pass(200).await;
        let found: Vec<_> =
            stalls().into_iter().map(|each| (each.subject, each.waits_for)).collect();
        let cause = format!("job {jid} on web-1, which is connected but does not finish");
        assert_eq!(found, Vec::from_iter(is_stalled.then(|| (run.id.to_string(), cause))));

        fleet.apply(Command::Job(JobCommand::GiveUp { jid, minions: vec![web(1)] })).unwrap();
        fleet.pass(2).await;
        assert!(stalls().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn operators_pause_resume_kill_and_unfreeze_a_rollout() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["100%"], "back_to": "0101" })).await;
    run.answer(1, true);
    assert_eq!(run.offered(), [2]);
    run.control(RolloutControl::Pause).unwrap();
    fleet.pass(2).await;
    assert_eq!((run.status(), run.offered()), (RolloutStatus::Paused, Vec::new()));

    run.control(RolloutControl::Resume).unwrap();
    run.accept(2);
    assert_has(&run.control(RolloutControl::Unfreeze).unwrap_err(), "wait for it to end");

    // Killing the wave's job kills the rollout, and the running minion still gets its result.
    let jid = run.job().jid;
    fleet.apply(Command::Job(JobCommand::End { jid, by: "bob".into() })).unwrap();
    assert_eq!(run.reason(), StopReason::Killed("bob".into()));
    record(&fleet.world, jid, 2, true, json!({}));
    fleet.pass(2).await;
    assert_eq!(run.status(), RolloutStatus::Killed);
    assert_eq!(run.states()[..3], [Healthy, Healthy, Pending]);
    assert_has(&run.control(RolloutControl::Resume).unwrap_err(), "start another rollout");

    run.control(RolloutControl::Unfreeze).unwrap();
    assert_eq!(run.view().summary.frozen, 0);
}

#[tokio::test(start_paused = true)]
async fn a_rollout_needs_the_permissions_for_all_its_work_and_ends_with_its_token() {
    let fleet = Fleet::new().await;
    let functions = ["state.apply_plan", "state.check", "cmd.run"];
    let actor = fleet.token(json!({ "functions": functions, "targets": ["web-*"] }));

    let refusal = fleet.refusal(actor.clone(), json!({ "back_to": "0101" })).await;
    assert_has(&refusal, "state.apply");
    let refusal = fleet.refusal(actor.clone(), json!({ "check_url": "http://a.test/" })).await;
    assert_has(&refusal, "http://a.test");

    let run = fleet.try_start(actor, json!({})).await.unwrap();
    let viewer = Actor { name: "vic".into(), role: Role::Viewer, token: None };
    run.control_as(viewer, RolloutControl::Kill).unwrap_err();
    let narrow = Grant { targets: vec!["web-1".into()], ..Grant::viewer() }.read_scope();
    assert!(run.tables().rollouts(&narrow).unwrap().is_empty());

    fleet.apply(Command::Access(AccessCommand::Revoke { id: TOKEN })).unwrap();
    assert_has(&run.reason().to_string(), "has expired or was revoked");
    assert!(run.offered().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_token_learns_nothing_from_the_errors_of_a_plan_for_other_minions() {
    let fleet = Fleet::new().await;
    let actor = fleet.token(json!({ "functions": ["*"], "targets": ["web-1"] }));
    let options = json!({ "back_to": commit(2).to_string() });

    assert_has(&fleet.refusal(admin("ann"), options.clone()).await, "the same files as the plan");
    assert_has(&fleet.refusal(actor, options).await, "ci is not allowed to read all minions");
}

#[tokio::test(start_paused = true)]
async fn a_plan_whose_pillar_can_run_commands_is_refused_before_it_freezes_a_minion() {
    let fleet = Fleet::new().await;
    let functions = ["state.apply_plan", "state.check"];
    let actor = fleet.token(json!({ "functions": functions, "targets": ["web-*"] }));

    assert_has(&fleet.refusal(actor, json!({})).await, "is not allowed to pass \"pillar\"");
}

#[tokio::test(start_paused = true)]
async fn a_rollout_waits_for_its_window_and_keeps_its_plan_and_revisions_meanwhile() {
    let config = json!({ "windows": { "leap": { "cron": "0 0 29 2 *", "seconds": 20 } } });
    let fleet =
        Fleet::with(&config, Settings { keep_jobs_seconds: 60, ..Settings::default() }).await;
    let run = fleet.start(json!({ "window": "leap", "back_to": "0101" })).await;

    for number in 3..30 {
        publish(&fleet.world, number);
    }
    fleet.pass(100).await;

    assert!(matches!(run.view().summary.waiting_for, Some(RolloutWait::Window { .. })));
    assert!(run.tables().job(&fleet.plan.jid).unwrap().is_some());
    let base = run.tables().environment(TreeKind::Files, &Environment::base()).unwrap();
    assert!(base.revisions().any(|revision| revision.commit == commit(1)));

    // The record stays for as long as the freeze, and then for as long as jobs do.
    run.control(RolloutControl::Kill).unwrap();
    fleet.pass(100).await;
    assert!(run.tables().is_usable(TreeKind::Files, commit(1)));
    run.control(RolloutControl::Unfreeze).unwrap();
    fleet.pass(100).await;
    assert_has(&run.control(RolloutControl::Unfreeze).unwrap_err(), "no rollout has the id");
}

#[tokio::test(start_paused = true)]
async fn a_kept_revision_remembers_when_it_was_replaced_after_the_next_ones_are_gone() {
    let fleet = Fleet::new().await;
    publish(&fleet.world, 3);
    fleet.pass(5).await;
    publish(&fleet.world, 4);
    let run = fleet.start(json!({ "back_to": "0303" })).await;
    let key = (TreeKind::Files, Environment::base(), commit(3));
    let periods = run.tables().current_periods()[&key].clone();

    for number in 5..30 {
        publish(&fleet.world, number);
    }

    assert!(!run.tables().is_usable(TreeKind::Files, commit(4)));
    assert_eq!(run.tables().current_periods()[&key], periods);
}

#[tokio::test(start_paused = true)]
async fn the_first_wave_gets_minions_that_can_show_a_problem() {
    let fleet = Fleet::new().await;
    let plan = make_plan(&fleet.world, 201, &[1, 2, 4, 5]).await;
    record(&fleet.world, plan.jid, 3, true, json!({}));
    fleet.freeze(&[1]);
    fleet.disconnect(2);

    let request = fleet.request(json!({ "plan": plan, "waves": ["1", "3", "100%"] }));
    let preview = fleet.driver.automations.preview_rollout(admin("ann"), request).await.unwrap();

    assert_eq!(preview.waves, [vec![web(4)], vec![web(3), web(5)], vec![web(1), web(2)]]);
    assert_eq!(preview.unplanned, [web(6), web(7), web(8)]);
    assert_has(&preview.notices.join("\n"), "skipped if they still are at their turn: web-2");
}

#[tokio::test(start_paused = true)]
async fn a_start_is_refused_with_the_reason_or_happens_once() {
    let fleet = Fleet::new().await;
    let empty = make_plan(&fleet.world, 201, &[]).await;
    for (options, expected) in [
        (json!({ "plan": empty }), "no accepted minion has a usable result for plan"),
        (json!({ "back_to": "0202" }), "has the same files as the plan, so going back"),
        (json!({ "back_to": "ffff" }), "has no revision"),
        (json!({ "back_to": "previous" }), "has no revision \"previous\""),
        (json!({ "window": "never" }), "no maintenance window is named"),
    ] {
        assert_has(&fleet.refusal(admin("ann"), options).await, expected);
    }

    let request = RequestId::from_bytes([100; 16]);
    let start =
        || fleet.driver.automations.start_rollout(admin("ann"), fleet.request(json!({})), request);
    assert_eq!(start().await.unwrap(), start().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_plan_without_its_output_is_an_error_and_not_a_minion_without_changes() {
    let fleet = Fleet::new().await;
    let plan = make_plan(&fleet.world, 201, &[1]).await;
    record_without_output(&fleet.world, plan.jid, 2, true);

    let tables = fleet.world.replica.tables();
    let report = changes(tables, &fleet.presence, plan, &ReadScope::default()).unwrap().unwrap();
    assert!(report.unchanged.is_empty(), "{report:?}");
    assert!(report.errors["dropped"].iter().eq([&web(2)]), "{report:?}");
}

/// Protects `base`, stages the commit 3, and returns the options of a rollout of it in one wave.
async fn stage_and_plan(fleet: &Fleet) -> Value {
    let tree = TreeKind::Files;
    let environment = Environment::base();
    let protect = FilesCommand::Protect { tree, environment, protected: true, newest: None };
    fleet.apply(Command::Files(protect)).unwrap();
    publish(&fleet.world, 3);
    plan_staged(fleet, 1).await
}

/// Plans the staged revisions for one minion, and returns the options of a rollout in one wave.
async fn plan_staged(fleet: &Fleet, number: u32) -> Value {
    let submit = json!({
        "target": { "expression": format!("web-{number}") },
        "function": "state.plan",
        "keywords": { "staged": "own" },
    });
    let submit = serde_json::from_value(submit).unwrap();
    let request = RequestId::from_bytes([fleet.requests.fetch_add(1, Ordering::SeqCst); 16]);
    let submitted = fleet.world.jobs.submit(submit, "ann", request).await;
    let jid = submitted.unwrap().0.jid;
    let change = json!({ "file_|-a_|-a_|-managed": { "result": null, "changes": {} } });
    record(&fleet.world, jid, number, true, change);

    let plan = PlanId { jid, within: None };
    json!({ "plan": plan, "waves": ["100%"], "soak_ms": 0 })
}

fn current_commit(fleet: &Fleet) -> ObjectId {
    fleet.world.replica.tables().revisions().files[&Environment::base()]
}

#[tokio::test(start_paused = true)]
async fn a_rollout_promotes_its_own_staged_revision_when_it_succeeds() {
    let fleet = Fleet::new().await;
    let run = fleet.start(stage_and_plan(&fleet).await).await;
    assert_has(&run.view().notices.concat(), "if the rollout succeeds, it promotes revision 0303");
    publish(&fleet.world, 4);

    run.finish_job().await;
    assert_eq!(current_commit(&fleet), commit(2));
    run.finish_job().await;

    assert_eq!((run.status(), current_commit(&fleet)), (RolloutStatus::Succeeded, commit(3)));
    assert_has(&run.view().notices.concat(), "the rollout has promoted revision 0303");
}

#[tokio::test(start_paused = true)]
async fn a_rollout_that_fails_promotes_nothing() {
    let fleet = Fleet::new().await;
    let run = fleet.start(stage_and_plan(&fleet).await).await;

    run.answer(1, false);

    assert_eq!(current_commit(&fleet), commit(2));
    assert_has(&run.view().notices.concat(), "so it does not promote revision 0303");
}

#[tokio::test(start_paused = true)]
async fn only_the_last_of_two_rollouts_promotes_their_revision() {
    let fleet = Fleet::new().await;
    let first = fleet.start(stage_and_plan(&fleet).await).await;
    let second = fleet.start(plan_staged(&fleet, 2).await).await;

    second.finish_wave().await;
    assert_eq!((second.status(), current_commit(&fleet)), (RolloutStatus::Succeeded, commit(2)));
    assert_has(&second.view().notices.concat(), &format!("rollout {} is also testing", first.id));

    first.finish_wave().await;
    assert_eq!(current_commit(&fleet), commit(3));
}

#[tokio::test(start_paused = true)]
async fn a_revision_that_has_failed_is_promoted_only_after_passing_on_the_same_minion() {
    let fleet = Fleet::new().await;
    let failed = fleet.start(stage_and_plan(&fleet).await).await;
    failed.answer(1, false);

    let elsewhere = fleet.start(plan_staged(&fleet, 2).await).await;
    elsewhere.finish_wave().await;
    assert_eq!((elsewhere.status(), current_commit(&fleet)), (RolloutStatus::Succeeded, commit(2)));
    assert_has(&elsewhere.view().notices.concat(), &format!("failed in rollout {}", failed.id));

    failed.control(RolloutControl::Unfreeze).unwrap();
    fleet.start(plan_staged(&fleet, 1).await).await.finish_wave().await;
    assert_eq!(current_commit(&fleet), commit(3));
}

#[tokio::test(start_paused = true)]
async fn a_rollback_cannot_go_back_to_a_staged_revision() {
    let fleet = Fleet::new().await;
    stage_and_plan(&fleet).await;

    let refusal = fleet.refusal(admin("ann"), json!({ "back_to": commit(3).to_string() })).await;

    assert_has(&refusal, "is staged and has never been current");
}

#[tokio::test(start_paused = true)]
async fn the_staged_revision_of_a_frozen_environment_is_neither_planned_nor_rolled_out() {
    let fleet = Fleet::new().await;
    let earlier = stage_and_plan(&fleet).await;
    let environment = Environment::base();
    let freeze = FilesCommand::Freeze { tree: TreeKind::Files, environment, reason: "bad".into() };
    fleet.apply(Command::Files(freeze)).unwrap();

    assert_has(&fleet.refusal(admin("ann"), earlier).await, "files/base is frozen at revision");

    let plan = fleet.request(plan_staged(&fleet, 1).await).plan;
    let tables = fleet.world.replica.tables();
    let job = tables.job(&plan.jid).unwrap().unwrap().job;
    assert_has(&tables.job_notices(&job, None).concat(), "waits for the end of its freeze");
    assert_eq!(job.revisions.unwrap().files[&Environment::base()], commit(2));
}

#[tokio::test(start_paused = true)]
async fn a_rollout_promotes_nothing_without_the_permission_of_its_starter() {
    let fleet = Fleet::new().await;
    let actor = fleet.token(json!({ "functions": ["state.*"], "targets": ["web-*"] }));
    let run = fleet.try_start(actor, stage_and_plan(&fleet).await).await.unwrap();
    assert_has(&run.view().notices.concat(), "will not promote revision 0303");

    run.finish_wave().await;

    assert_eq!((run.status(), current_commit(&fleet)), (RolloutStatus::Succeeded, commit(2)));
    assert_has(&run.view().notices.concat(), "its starter is not allowed to promote in files/base");
}

#[tokio::test(start_paused = true)]
async fn a_rollout_does_not_replace_a_revision_that_was_promoted_meanwhile() {
    let fleet = Fleet::new().await;
    let run = fleet.start(stage_and_plan(&fleet).await).await;
    publish(&fleet.world, 4);
    let environment = Environment::base();
    let promote = FilesCommand::Promote { tree: TreeKind::Files, environment, version: None };
    fleet.apply(Command::Files(promote)).unwrap();

    run.finish_wave().await;

    assert_eq!(current_commit(&fleet), commit(4));
    assert_has(&run.view().notices.concat(), "a newer revision of files/base is current");
}

#[tokio::test(start_paused = true)]
async fn a_dropped_output_does_not_hide_that_health_checks_are_missing() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["100%"], "budget": "3" })).await;

    run.accept(1);
    record_without_output(&fleet.world, run.job().jid, 1, true);
    assert_has(&run.view().notices.concat(), "the output of web-1 was dropped, so it is unknown");

    run.answer(2, true);
    assert_has(&run.view().notices.concat(), "web-2 has no health checks");
}

#[tokio::test(start_paused = true)]
async fn a_return_without_its_output_counts_as_its_function_has_ended() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "waves": ["100%"] })).await;

    for (number, result) in [(1, true), (2, false)] {
        run.accept(number);
        record_without_output(&fleet.world, run.job().jid, number, result);
    }

    assert_eq!((run.status(), run.reason()), (RolloutStatus::Stopped, StopReason::Budget));
    assert_eq!(run.states()[..3], [Healthy, Failed, Pending]);
}

#[tokio::test(start_paused = true)]
async fn waves_and_rollbacks_are_guarded_by_default_but_only_waves_undo_a_failure() {
    let fleet = Fleet::new().await;
    let run = fleet.start(json!({ "undo_on_failure": true, "back_to": "0101" })).await;
    let guard = || {
        let keywords = run.job().keywords;
        json!([keywords.get(CONFIRM_KEYWORD), keywords.get(UNDO_ON_FAILURE_KEYWORD)])
    };
    assert_eq!(guard(), json!([60, true]));

    run.accept(1);
    run.report_undo(1);
    fleet.pass(2).await;

    assert_eq!((run.status(), run.offered()), (RolloutStatus::RollingBack, vec![1]));
    assert_eq!(guard(), json!([60, null]));
}

#[tokio::test(start_paused = true)]
async fn minions_that_are_cut_off_keep_their_places_for_the_period_and_report_their_undo() {
    let fleet = Fleet::new().await;
    let options = json!({
        "waves": ["100%"], "budget": "2", "timeout_ms": 5000, "time_limit_ms": 10_000,
        "confirm_within_ms": 30_000,
    });
    let run = fleet.start(options).await;
    for number in [1, 2] {
        run.accept(number);
        fleet.disconnect(number);
    }

    fleet.pass(30).await;
    assert_eq!(run.view().summary.failed, 0);
    run.report_undo(1);
    assert!(run.offered().is_empty());

    // The second minion returns only after the rollout has ended.
    fleet.pass(10).await;
    assert_eq!(run.states()[..3], [Failed, Lost, Pending]);
    run.report_undo(2);

    let view = run.view();
    assert_eq!((view.summary.status, view.summary.changed), (RolloutStatus::Stopped, 2));
    assert_has(&view.notices.concat(), "what stays: web-1, web-2");
    for minion in &view.waves[0].minions[..2] {
        assert_eq!(minion.detail.as_deref(), Some("The host undid the run. Not undone: 1 change."));
    }
}

#[tokio::test(start_paused = true)]
async fn an_attached_host_is_named_as_unguarded_before_and_after_the_start() {
    let fleet = Fleet::new().await;
    let grains = Map::from_iter([(ATTACHED_GRAIN.to_owned(), json!(true))]);
    let facts = MinionCommand::Facts {
        minion: web(3),
        incarnation: 1,
        version: "0.1.0".into(),
        facts: grains.into(),
    };
    fleet.apply(Command::Minion(facts)).unwrap();

    let preview = fleet.driver.automations.preview_rollout(admin("ann"), fleet.request(json!({})));
    assert_has(&preview.await.unwrap().notices.concat(), "cuts them off: web-3");
    assert_has(&fleet.start(json!({})).await.view().notices.concat(), "cuts them off: web-3");
}

#[tokio::test(start_paused = true)]
async fn the_plan_of_an_undo_cannot_be_rolled_out() {
    let fleet = Fleet::new().await;
    let submit = json!({
        "target": { "expression": "*" }, "function": "state.plan", "keywords": { "undo": "1" },
    });
    let submit = serde_json::from_value(submit).unwrap();
    let submitted = fleet.world.jobs.submit(submit, "ann", RequestId::from_bytes([201; 16])).await;
    let plan = PlanId { jid: submitted.unwrap().0.jid, within: None };
    let step = json!({ "undo_|-a_|-/a_|-restore": { "result": null, "changes": {} } });
    record(&fleet.world, plan.jid, 1, true, step);

    assert_has(&fleet.refusal(admin("ann"), json!({ "plan": plan })).await, "is an undo");
}
