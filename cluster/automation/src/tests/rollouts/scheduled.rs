//! Tests of the runners `patch.run` and `rollout.run`, which mostly the schedule `shop` calls.

use super::*;
use saltern_api_types::changes::Drift;
use saltern_api_types::wording::run_outcome_text;
use saltern_delivery::watch::changes::{drift, planned_outcome};
use saltern_model::access::ReadScope;
use saltern_model::stock::StockKey;
use saltern_store::gateway::GatewayCommand;
use saltern_wire::freeze::RunSource;
use saltern_wire::patch::{PATCHED_TAG, REBOOT_TAG, RUNS_MASTER_KEY};
use saltern_wire::plan::{
    CAUSE_KEY, ChangeCause, DRY_RUN_ONLY_KEY, FAULTY_KEY, LEFTOVERS_KEY, REFUSED_KEY,
};
use saltern_wire::stock::STOCK_KEY;
use std::ops::RangeInclusive;

/// Returns the definitions with a schedule that calls `function` at once, and then every hour.
fn hourly(function: &str, mut kwargs: Value) -> Value {
    kwargs.as_object_mut().unwrap().entry("tgt").or_insert("*".into());
    json!({ "schedule": { "shop": { "function": function, "hours": 1, "kwargs": kwargs } } })
}

fn states() -> Value {
    hourly("rollout.run", json!({ "mods": "app" }))
}

/// Returns a plan whose only state has this `result`. Null means that it would make a change.
fn planned(result: Value) -> Value {
    json!({ PATCHED_TAG: { "result": result, "changes": {} } })
}

impl Fleet {
    /// Returns a fleet whose schedule has opened its plan.
    async fn planning(config: &Value) -> Self {
        let fleet = Self::with(config, Settings::default()).await;
        fleet.pass(2).await;
        fleet
    }

    /// Returns a fleet whose schedule has got a plan with changes from every minion.
    async fn planned(config: &Value) -> Self {
        let fleet = Self::planning(config).await;
        fleet.return_plan(1..=8, planned(Value::Null)).await;
        fleet
    }

    /// Returns the plans that runners have opened, oldest first.
    fn runner_plans(&self) -> Vec<Job> {
        let jobs = self.world.opened().into_iter();
        jobs.filter(|job| job.function == "state.plan" && job.cause.is_some()).collect()
    }

    /// Returns the id of the call that has opened the newest plan.
    fn call_id(&self) -> JobId {
        self.runner_plans().pop().unwrap().cause.unwrap().workflow().unwrap().1
    }

    async fn return_plan(&self, minions: RangeInclusive<u32>, value: Value) {
        let jid = self.runner_plans().pop().unwrap().jid;
        for number in minions {
            record(&self.world, jid, number, value.is_object(), value.clone());
        }
        self.pass(2).await;
    }

    fn runs(&self) -> Vec<Run<'_>> {
        let rollouts = self.world.replica.tables().rollouts(&ReadScope::default()).unwrap();
        rollouts.iter().map(|rollout| Run { fleet: self, id: rollout.id }).collect()
    }

    #[track_caller]
    fn only_run(&self) -> Run<'_> {
        assert_eq!(self.runs().len(), 1, "{}", self.call_result());
        self.runs().remove(0)
    }

    fn call_result(&self) -> Value {
        self.world.replica.tables().orchestration_result(self.call_id()).unwrap().unwrap().value
    }

    /// Returns the newest line of the schedule's history.
    fn last_occurrence(&self) -> String {
        run_outcome_text(&self.world.replica.tables().last_run_of(&id("shop")).unwrap())
    }

    /// Accepts web-9 as a stock minion.
    fn add_stock_minion(&self) {
        let key = StockKey("key".into());
        let keys = vec![(web(9), key.fingerprint())];
        let submit = GatewayCommand::Submit { minion: web(9), key, source: None };
        self.apply(Command::Gateway(submit)).unwrap();
        self.apply(Command::Key(KeyCommand::Accept { keys, by: "ann".into() })).unwrap();
    }

    /// Returns a plan in several parts, which counts once a master has summarized it.
    async fn return_large_plan(&self, number: u32, changes: Value) {
        let mut large = planned(Value::Null);
        large[PATCHED_TAG]["changes"] = changes;
        large[PATCHED_TAG][CAUSE_KEY] = json!(ChangeCause::Drift);
        large[PATCHED_TAG][LEFTOVERS_KEY] = json!([{ "kind": "file", "name": "/a", "sls": "a" }]);
        self.return_plan(number..=number, large).await;

        let plan = self.runner_plans()[0].jid;
        let summary = self.world.replica.tables().summarize_parts(plan, Ordinal(number));
        let returns = vec![(Ordinal(number), summary.unwrap().unwrap())];
        self.apply(Command::Job(JobCommand::Record { returns })).unwrap();
    }

    fn freeze_automatic_runs(&self, minions: RangeInclusive<u32>) {
        let action =
            FreezeAction::Freeze { reason: "repair".into(), duration_ms: None, automatic: true };
        let freeze = FreezeCommand { minions: minions.collect(), target: "*".into(), action };
        self.apply(Command::Freeze(freeze)).unwrap();
    }

    async fn call_as(&self, actor: Actor, call: Value) -> Result<JobId, ApiError> {
        let call = serde_json::from_value(call).unwrap();
        let request = RequestId::from_bytes([self.requests.fetch_add(1, Ordering::SeqCst); 16]);
        let started = self.driver.automations.start_orchestration(call, actor, request).await;
        self.pass(2).await;
        started
    }
}

impl Run<'_> {
    /// Lets both of the default waves succeed.
    async fn succeed(&self) {
        self.finish_wave().await;
        self.finish_wave().await;
        assert_eq!(self.status(), RolloutStatus::Succeeded);
    }
}

#[tokio::test(start_paused = true)]
async fn a_schedule_plans_and_rolls_out_once_under_any_leaders() {
    let mut fleet = Fleet::with(&states(), Settings::default()).await;
    let rival = lead(&fleet.world);
    fleet.pass(2).await;
    (fleet.driver, fleet.presence) = lead(&fleet.world);
    fleet.return_plan(1..=8, planned(Value::Null)).await;
    drop(rival);
    (fleet.driver, fleet.presence) = lead(&fleet.world);

    let run = fleet.only_run();
    assert_eq!(RunSource::of(&run.job()), RunSource::AutomaticWave);
    assert_eq!(run.job().keywords[CONFIRM_KEYWORD], 60);
    assert_eq!(run.view().summary.user, "schedule shop");
    run.succeed().await;

    let [plan] = fleet.runner_plans().try_into().unwrap();
    let ids = format!("returned (plan {}, rollout {})", plan.jid, fleet.only_run().id);
    assert_has(&fleet.last_occurrence(), &ids);
    assert_eq!(fleet.call_result()["changed"], 8);
}

#[tokio::test(start_paused = true)]
async fn weekly_patches_wait_for_their_window_without_counting_as_stalled() {
    let kwargs = json!({
        "tgt": "*", "security": true, "reboot": "if-needed", "waves": "1,10%,100%", "budget": "2%",
        "window": "night",
    });
    let config = json!({
        "schedule": { "shop": { "cron": "0 2 * * 2", "function": "patch.run", "kwargs": kwargs } },
        "windows": { "night": { "cron": "0 20 * * *", "hours": 3 } },
    });
    let fleet = Fleet::planning(&config).await;
    let automations = &fleet.driver.automations;
    automations.check_schedules(&automation::parse(&config).unwrap()).unwrap();

    let request = RequestId::from_bytes([9; 16]);
    automations.run_schedule(admin("ann"), &id("shop"), request).await.unwrap();
    fleet.pass(2).await;
    fleet.return_plan(1..=8, planned(Value::Null)).await;
    pass(7 * 3600).await;

    let keywords = fleet.runner_plans().remove(0).keywords;
    assert_eq!(json!(keywords), json!({ "patch": "security", "reboot": "if-needed" }));
    let waiting_for = fleet.only_run().view().summary.waiting_for;
    assert!(matches!(waiting_for, Some(RolloutWait::Window { .. })), "{waiting_for:?}");
    assert_eq!(automations.stalls(&ReadScope::default()), []);
}

#[tokio::test(start_paused = true)]
async fn a_schedule_skips_its_occurrences_until_its_rollout_is_unfrozen() {
    let mut config = states();
    config["schedule"]["shop"]["maxrunning"] = 5.into();
    let fleet = Fleet::planned(&config).await;
    let run = fleet.only_run();
    run.accept(1);

    pass(3600).await;
    assert_has(&fleet.last_occurrence(), &format!("still open or frozen ({})", run.id));

    record(&fleet.world, run.job().jid, 1, false, planned(false.into()));
    pass(3600).await;
    assert_eq!(fleet.world.skipped(SkipReason::UnfinishedRollout), 2);
    assert_eq!(fleet.world.row("shop").counts.failed, 1);
    assert_has(&fleet.call_result().to_string(), "failed in the rollout: web-1");

    run.control(RolloutControl::Unfreeze).unwrap();
    pass(3600).await;
    assert_eq!(fleet.runner_plans().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_plan_without_changes_succeeds_and_one_without_a_good_result_fails() {
    for (returned, expected) in [
        (Some(planned(true.into())), ", no rollout)"),
        (Some(planned(false.into())), "it has succeeded on no minion"),
        (Some(json!(["cannot render"])), "it has succeeded on no minion"),
        (None, "offline or too slow: web-1"),
    ] {
        let fleet = Fleet::planning(&states()).await;

        match returned {
            Some(value) => fleet.return_plan(1..=8, value).await,
            None => fleet.pass(70).await,
        }

        assert_has(&fleet.last_occurrence(), expected);
        assert!(fleet.runs().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn broken_slow_and_lying_minions_fail_the_call_but_do_not_hold_up_the_others() {
    let fleet = Fleet::planning(&hourly("rollout.run", json!({ "plan_timeout": "5m" }))).await;
    let plan = fleet.runner_plans()[0].jid;
    let with = |key: &str, value: Value| {
        let mut returned = planned(Value::Null);
        returned[PATCHED_TAG][key] = value;
        returned
    };
    fleet.apply(Command::Job(JobCommand::Accept { accepted: vec![(plan, Ordinal(4))] })).unwrap();
    fleet.return_plan(1..=1, planned(false.into())).await;
    fleet.return_plan(2..=2, with(FAULTY_KEY, true.into())).await;
    fleet.return_plan(3..=3, with(STOCK_KEY, json!(["a.test.yaml"]))).await;
    fleet.return_plan(6..=8, planned(Value::Null)).await;

    fleet.pass(200).await;
    assert!(fleet.runs().is_empty(), "web-4 is still planning");
    fleet.pass(100).await;
    fleet.return_plan(4..=4, planned(Value::Null)).await;
    fleet.only_run().succeed().await;

    let expected = "3 minions changed; failed in the plan: web-1, web-2, web-3; offline or too \
                    slow: web-4, web-5";
    assert_has(&fleet.last_occurrence(), expected);
    assert_eq!(fleet.call_result()["result"], false);
    let status = fleet.driver.status(&fleet.world.row("shop")).await;
    assert!(status.schedule.unwrap().has_failed_rollout());
}

#[tokio::test(start_paused = true)]
async fn one_huge_plan_does_not_keep_the_updates_from_the_others() {
    roll_out_beside_huge_plan(&hourly("patch.run", json!({ "all": true }))).await;
}

#[tokio::test(start_paused = true)]
async fn one_huge_plan_does_not_keep_the_states_from_the_others() {
    roll_out_beside_huge_plan(&states()).await;
}

/// Checks that a huge plan of web-1 fails only that minion in the schedule of `config`.
async fn roll_out_beside_huge_plan(config: &Value) {
    let fleet = Fleet::planning(config).await;
    fleet.return_large_plan(1, json!({ "a": "\u{1}".repeat(6 << 20) })).await;
    fleet.return_plan(2..=8, planned(Value::Null)).await;

    let run = fleet.only_run();
    run.succeed().await;

    assert_has(&fleet.last_occurrence(), "7 minions changed; failed in the plan: web-1");
    assert!(planned_outcome(run.tables(), run.view().summary.plan, Ordinal(1)).unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn one_huge_plan_does_not_hide_the_drift_of_the_others() {
    let fleet = Fleet::planning(&states()).await;
    fleet.return_large_plan(1, json!({ "a": "\u{1}".repeat(6 << 20) })).await;
    fleet.return_large_plan(2, json!({ "a": "\u{1}".repeat(1_250_000) })).await;

    let drifts = drift(fleet.world.replica.tables(), &ReadScope::default()).unwrap();

    let counts = Vec::from_iter(drifts.iter().map(|drift| (drift.states.len(), drift.unlisted)));
    assert_eq!(counts[..2], [(0, 1), (1, 0)]);
    assert_eq!((drifts[0].leftovers.len(), drifts[0].unlisted_leftovers), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn many_large_plans_leave_room_for_the_drift_of_the_others() {
    let fleet = Fleet::planning(&states()).await;
    for number in 1..=5 {
        fleet.return_large_plan(number, json!({ "a": "\u{1}".repeat(1_250_000) })).await;
    }
    fleet.return_large_plan(6, json!({ "a": "\u{1}".repeat(300_000) })).await;

    let drifts = drift(fleet.world.replica.tables(), &ReadScope::default()).unwrap();

    let listed = Vec::from_iter(drifts.iter().map(|drift| drift.states.len()));
    assert_eq!(listed[..6], [1, 1, 1, 0, 0, 1]);
    assert!(drifts[..6].iter().all(Drift::has_drift));
}

#[tokio::test(start_paused = true)]
async fn a_minion_that_allows_only_dry_runs_is_left_out_by_name() {
    let fleet = Fleet::planning(&states()).await;
    let mut in_test_mode = planned(Value::Null);
    in_test_mode[PATCHED_TAG][DRY_RUN_ONLY_KEY] = true.into();

    fleet.return_plan(1..=1, in_test_mode).await;
    fleet.return_plan(2..=8, planned(Value::Null)).await;
    fleet.only_run().succeed().await;

    assert_has(&fleet.call_result().to_string(), "7 minions changed; left out: web-1");
    assert_eq!(fleet.call_result()["result"], true);
}

#[tokio::test(start_paused = true)]
async fn a_minion_that_refuses_its_plan_has_failed_but_has_not_changed() {
    let refused = json!({ "result": false, "changes": {}, REFUSED_KEY: true });
    let broken = json!({ "result": false, "changes": { "a": 1 } });
    for (returned, changed) in [
        (json!(["Refused: make a new plan"]), 0),
        (json!({ "a_|-a_|-a_|-a": refused }), 0),
        (planned(false.into()), 0),
        (json!({ "a_|-a_|-a_|-a": refused, "b_|-b_|-b_|-b": broken }), 1),
        (json!({ PATCHED_TAG: broken }), 1),
        (json!("crashed"), 1),
    ] {
        let fleet = Fleet::planned(&states()).await;
        let run = fleet.only_run();
        run.accept(1);

        record(&fleet.world, run.job().jid, 1, false, returned.clone());

        let summary = run.view().summary;
        assert_eq!((summary.changed, summary.failed), (changed, 1), "{returned}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_patch_rollout_leaves_the_warning_about_health_checks_to_its_plan() {
    let fleet = Fleet::planned(&hourly("patch.run", json!({ "all": true }))).await;
    let run = fleet.only_run();

    run.succeed().await;

    assert!(!run.view().notices.concat().contains("health checks"));
}

#[tokio::test(start_paused = true)]
async fn a_minion_in_another_rollout_fails_the_call_but_does_not_hold_up_the_others() {
    let fleet = Fleet::new().await;
    let call = json!({ "function": "rollout.run", "arguments": ["web-1"] });
    fleet.call_as(admin("ann"), call).await.unwrap();
    fleet.return_plan(1..=1, planned(Value::Null)).await;

    fleet.world.push(&states());
    fleet.pass(2).await;
    fleet.return_plan(1..=8, planned(Value::Null)).await;
    fleet.runs()[0].succeed().await;

    assert_has(&fleet.last_occurrence(), "7 minions changed; in another rollout: web-1");
}

#[tokio::test(start_paused = true)]
async fn hosts_that_cannot_be_patched_are_named_and_cause_no_rollout() {
    let fleet = Fleet::planning(&hourly("patch.run", json!({ "all": true }))).await;
    let mut of_only_master = planned(Value::Null);
    of_only_master[PATCHED_TAG][RUNS_MASTER_KEY] = true.into();
    fleet.freeze(&[2]);

    fleet.return_plan(1..=1, of_only_master).await;
    fleet.return_plan(2..=2, planned(false.into())).await;
    fleet.return_plan(3..=8, planned(true.into())).await;

    let result = fleet.call_result();
    assert_has(&result.to_string(), "nothing to roll out; frozen: web-2; left out: web-1");
    assert_eq!(result["result"], true);
}

#[tokio::test(start_paused = true)]
async fn a_patch_run_names_stock_minions_as_left_out_and_succeeds() {
    let fleet = Fleet::new().await;
    fleet.add_stock_minion();
    fleet.world.push(&hourly("patch.run", json!({ "all": true })));
    fleet.pass(2).await;

    fleet.return_plan(9..=9, json!("refused")).await;
    fleet.return_plan(1..=8, planned(Value::Null)).await;
    fleet.only_run().succeed().await;

    assert_has(&fleet.call_result().to_string(), "8 minions changed; left out: web-9");
    assert_eq!(fleet.call_result()["result"], true);
}

#[tokio::test(start_paused = true)]
async fn a_freeze_of_automatic_runs_costs_a_minion_its_turn_but_not_the_budget() {
    let fleet = Fleet::planned(&states()).await;
    let run = fleet.only_run();
    assert_eq!(run.offered(), [1]);

    fleet.freeze_automatic_runs(1..=2);
    fleet.pass(2).await;
    run.succeed().await;

    assert_eq!(run.states()[..3], [Frozen, Frozen, Healthy]);
    assert_has(&fleet.call_result().to_string(), "6 minions changed; frozen: web-1, web-2");
    assert_eq!(fleet.call_result()["result"], true);
}

#[tokio::test(start_paused = true)]
async fn on_a_fleet_without_automatic_runs_only_an_operator_starts_a_rollout() {
    let fleet = Fleet::planning(&states()).await;
    fleet.freeze_automatic_runs(1..=8);
    fleet.return_plan(1..=8, planned(Value::Null)).await;
    assert_eq!((fleet.runs().len(), &fleet.call_result()["frozen"]), (0, &json!(8)));

    let call = json!({ "function": "rollout.run", "arguments": ["*"] });
    fleet.call_as(admin("ann"), call).await.unwrap();
    fleet.return_plan(1..=8, planned(Value::Null)).await;

    assert_eq!(fleet.only_run().offered(), [1]);
}

#[tokio::test(start_paused = true)]
async fn an_automation_neither_applies_nor_promotes_a_staged_revision() {
    let fleet = Fleet::new().await;
    let environment = Environment::base();
    let protect =
        FilesCommand::Protect { tree: TreeKind::Files, environment, protected: true, newest: None };
    fleet.apply(Command::Files(protect)).unwrap();
    publish(&fleet.world, 3);

    fleet.world.push(&hourly("rollout.run", json!({ "back_to": commit(3).to_string() })));
    fleet.pass(2).await;
    fleet.return_plan(1..=8, planned(Value::Null)).await;
    assert_has(&fleet.last_occurrence(), "is staged and has never been current");

    fleet.world.push(&states());
    pass(3600).await;
    fleet.return_plan(1..=8, planned(Value::Null)).await;
    let run = fleet.only_run();
    assert_eq!(run.job().revisions.unwrap().files[&Environment::base()], commit(2));
    run.succeed().await;
    assert_eq!(run.tables().revisions().files[&Environment::base()], commit(2));
}

#[tokio::test(start_paused = true)]
async fn a_schedule_needs_each_permission_of_its_patch_run() {
    let needed = ["state.plan", "state.apply_plan", "state.check", "pkg.patched", "system.reboot"];
    for lacking in needed.into_iter().map(Some).chain([None]) {
        let mut config = hourly("patch.run", json!({ "all": true, "reboot": "always" }));
        let functions = Vec::from_iter(needed.into_iter().filter(|name| Some(*name) != lacking));
        config["schedule"]["shop"]["allow"] = json!({ "functions": functions });

        let fleet = Fleet::planning(&config).await;
        if !fleet.runner_plans().is_empty() {
            fleet.return_plan(1..=8, planned(Value::Null)).await;
        }

        assert_has(&fleet.last_occurrence(), lacking.unwrap_or("started call"));
        assert_eq!(fleet.runs().is_empty(), lacking.is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_token_needs_the_runner_and_its_rollout_stops_when_it_is_revoked() {
    let fleet = Fleet::new().await;
    let grant = json!({ "functions": ["*"], "targets": ["*"], "runners": ["rollout.run"] });
    let token = fleet.token(grant);
    let patch = json!({ "function": "patch.run", "keywords": { "tgt": "*", "all": true } });
    assert_has(&fleet.call_as(token.clone(), patch).await.unwrap_err().message, "not allowed");
    fleet.call_as(token, json!({ "function": "rollout.run", "arguments": ["*"] })).await.unwrap();
    fleet.return_plan(1..=8, planned(Value::Null)).await;

    fleet.apply(Command::Access(AccessCommand::Revoke { id: TOKEN })).unwrap();

    assert_has(&fleet.only_run().reason().to_string(), "has expired or was revoked");
}

#[tokio::test(start_paused = true)]
async fn a_rollout_outlasts_an_edit_of_its_schedule_but_not_the_deletion() {
    let fleet = Fleet::planned(&hourly("rollout.run", json!({ "approve": true }))).await;
    let run = fleet.only_run();

    fleet.world.push(&states());
    run.finish_wave().await;
    run.control(RolloutControl::Approve { wave: 2 }).unwrap();
    fleet.pass(1).await;
    assert_eq!(run.offered(), [2]);

    fleet.world.push(&json!({}));
    assert_eq!((run.status(), run.view().summary.frozen), (RolloutStatus::Stopped, 8));
    assert!(run.offered().is_empty() && run.tables().workflows().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_rollout_is_paused_and_killed_with_the_orchestration_that_waits_for_it() {
    let fleet = Fleet::new().await;
    let step = json!({ "fun": "salt.runner", "name": "rollout.run", "tgt": "*" });
    let call = json!({ "function": "state.orchestrate_single", "keywords": step });
    let jid = fleet.call_as(admin("ann"), call).await.unwrap();
    fleet.return_plan(1..=8, planned(Value::Null)).await;
    let run = fleet.only_run();

    for (command, status, offered) in [
        (JobCommand::Pause { jid, paused: true, by: "bob".into() }, RolloutStatus::Paused, 0),
        (JobCommand::Pause { jid, paused: false, by: "bob".into() }, RolloutStatus::Running, 1),
        (JobCommand::End { jid, by: "bob".into() }, RolloutStatus::Killed, 0),
    ] {
        fleet.apply(Command::Job(command)).unwrap();
        fleet.pass(1).await;

        assert_eq!((run.status(), run.offered().len()), (status, offered));
    }
}

#[tokio::test(start_paused = true)]
async fn neither_a_paused_call_nor_a_freeze_of_automatic_runs_stops_a_rollback() {
    let config = hourly("rollout.run", json!({ "back_to": commit(1).to_string() }));
    let fleet = Fleet::planned(&config).await;
    let run = fleet.only_run();
    run.accept(1);
    let pause = JobCommand::Pause { jid: fleet.call_id(), paused: true, by: "bob".into() };
    fleet.apply(Command::Job(pause)).unwrap();
    fleet.freeze_automatic_runs(1..=8);

    run.answer(1, false);
    fleet.pass(1).await;
    assert_eq!(RunSource::of(&run.job()), RunSource::Operator);
    run.finish_job().await;

    assert_has(&fleet.last_occurrence(), "has ended with the status \"rolled back\"");
}

#[tokio::test(start_paused = true)]
async fn a_freeze_of_the_environment_keeps_a_plan_from_being_rolled_out() {
    let fleet = Fleet::planning(&states()).await;
    let environment = Environment::base();
    let freeze = FilesCommand::Freeze { tree: TreeKind::Files, environment, reason: "bad".into() };

    fleet.apply(Command::Files(freeze)).unwrap();
    fleet.return_plan(1..=8, planned(Value::Null)).await;
    assert!(fleet.runs().is_empty());

    let resume = JobCommand::Pause { jid: fleet.call_id(), paused: false, by: "bob".into() };
    fleet.apply(Command::Job(resume)).unwrap();
    fleet.pass(2).await;
    assert_eq!(fleet.only_run().offered(), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_killed_plan_is_not_rolled_out() {
    let fleet = Fleet::planning(&states()).await;
    fleet.return_plan(1..=4, planned(Value::Null)).await;

    let jid = fleet.runner_plans()[0].jid;
    fleet.apply(Command::Job(JobCommand::End { jid, by: "bob".into() })).unwrap();
    fleet.pass(2).await;

    assert_has(&fleet.last_occurrence(), "the job was killed");
    assert!(fleet.runs().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_dry_run_shows_the_waves_and_starts_nothing() {
    let fleet = Fleet::planned(&hourly("rollout.run", json!({ "dry_run": true }))).await;

    assert_has(&fleet.call_result().to_string(), "dry run: 8 minions to change, in waves of 1, 7");
    assert!(fleet.runs().is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_pillar_and_the_url_of_the_check_are_stored_sealed() {
    let fleet = Fleet::new().await;
    let url = "https://a.example/Zebra7word";
    let keywords = json!({ "tgt": "*", "check": url, "pillar": { "password": "Zebra8word" } });
    let call = json!({ "function": "rollout.run", "keywords": keywords });

    let jid = fleet.call_as(admin("ann"), call).await.unwrap();
    fleet.return_plan(1..=8, planned(Value::Null)).await;

    let run = fleet.only_run();
    let call = run.tables().stored_orchestration(jid).unwrap().unwrap().request.call;
    let spec = run.tables().rollout_record(run.id).unwrap().spec;
    assert!(!format!("{call:?} {spec:?} {:?}", fleet.world.opened()).contains("Zebra"));
    assert_eq!(spec.sealed_url.unwrap().open(fleet.world.jobs.keys()).unwrap(), url);
}

#[tokio::test(start_paused = true)]
async fn wrong_arguments_are_refused_when_the_schedule_is_pushed() {
    let fleet = Fleet::new().await;
    let refusal = |config: &Value| match automation::parse(config) {
        Ok(parsed) => fleet.driver.automations.check_schedules(&parsed).unwrap_err().message,
        Err(error) => error.to_string(),
    };

    for (name, value, expected) in [
        ("security", json!(false), "pass either security=True or all=True"),
        ("all", json!(true), "pass either security=True or all=True"),
        ("tgt", json!(null), "is missing the argument tgt"),
        ("tgt", json!(""), "it is empty"),
        ("packages", json!(null), "it is empty"),
        ("packages", json!(["a", ""]), "has an empty name"),
        ("reboot", json!(true), "if-needed"),
        ("waves", json!([1, 5]), "end the waves with 100%"),
        ("waves", json!("5,1,100%"), "specify rising sizes"),
        ("budget", json!("few"), "invalid argument budget=few"),
        ("confirm_within", json!(0), "invalid argument confirm_within=0"),
        ("plan_timeout", json!("2d"), "specify 1s to 1d"),
        ("window", json!("night"), "names the window \"night\", which is not defined"),
        ("check", json!("https://a.example/"), "not allowed"),
        ("back_to", json!(1), "unexpected keyword argument 'back_to'"),
    ] {
        let mut kwargs = json!({ "security": true });
        kwargs[name] = value;

        assert_has(&refusal(&hourly("patch.run", kwargs)), expected);
    }

    let mut as_job = states();
    as_job["schedule"]["shop"]["tgt"] = "*".into();
    assert_has(&refusal(&as_job), "move `tgt` and its options into `kwargs`");
}

#[tokio::test(start_paused = true)]
async fn plans_that_are_too_large_to_be_shown_together_are_rolled_out() {
    let fleet = Fleet::planning(&states()).await;

    // Each takes 7.5 MB as JSON.
    for number in 1..=5 {
        let changes = json!({ "a": "\u{1}".repeat(1_250_000), "b": number });
        fleet.return_large_plan(number, changes).await;
    }
    fleet.return_plan(6..=8, planned(Value::Null)).await;

    assert_eq!(fleet.only_run().offered(), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_stock_minion_that_cannot_be_checked_is_left_out_by_name() {
    for (kwargs, checks) in
        [(json!({}), json!(["a.test.yaml"])), (json!({ "healthy_for": "1s" }), json!([]))]
    {
        let fleet = Fleet::new().await;
        fleet.add_stock_minion();
        fleet.world.push(&hourly("rollout.run", kwargs));
        fleet.pass(2).await;
        let mut of_stock = planned(Value::Null);
        of_stock[PATCHED_TAG][STOCK_KEY] = checks;

        fleet.return_plan(9..=9, of_stock).await;
        fleet.return_plan(1..=8, planned(Value::Null)).await;
        fleet.only_run().succeed().await;

        assert_has(&fleet.call_result().to_string(), "8 minions changed; left out: web-9");
        assert_eq!(fleet.call_result()["result"], true);
    }
}

#[tokio::test(start_paused = true)]
async fn of_two_calls_that_finish_planning_together_one_goes_ahead_without_the_common_host() {
    let fleet = Fleet::new().await;
    for target in ["web-[12]", "web-[23]"] {
        let call = json!({ "function": "rollout.run", "arguments": [target] });
        fleet.call_as(admin("ann"), call).await.unwrap();
    }

    let plans = fleet.runner_plans();
    for (position, number) in [(0, 1), (0, 2), (1, 2), (1, 3)] {
        record(&fleet.world, plans[position].jid, number, true, planned(Value::Null));
    }
    fleet.pass(30).await;

    let mut sizes = Vec::from_iter(fleet.runs().iter().map(|run| run.view().summary.minions));
    sizes.sort_unstable();
    assert_eq!(sizes, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_leader_allows_the_time_for_a_reboot_that_the_plan_has_shown() {
    for (tag, changes, seconds, failed) in [
        (REBOOT_TAG, json!({}), 600, 0),
        (REBOOT_TAG, json!({ "timeout": 3000 }), 2400, 0),
        (PATCHED_TAG, json!({}), 600, 1),
    ] {
        let config = hourly("rollout.run", json!({ "time_limit": "none" }));
        let mut fleet = Fleet::planning(&config).await;
        fleet.return_plan(1..=8, json!({ tag: { "result": null, "changes": changes } })).await;
        fleet.only_run().accept(1);

        fleet.driver = Driver::start(fleet.world.context());
        pass(seconds).await;
        assert_eq!(fleet.only_run().view().summary.failed, failed);

        pass(1800).await;
        assert_eq!(fleet.only_run().view().summary.failed, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn resuming_a_call_keeps_the_pause_of_the_job_of_its_wave() {
    let fleet = Fleet::planned(&states()).await;
    let run = fleet.only_run();
    let wave = run.job().jid;

    for (jid, paused) in [(wave, true), (fleet.call_id(), true), (fleet.call_id(), false)] {
        fleet.apply(Command::Job(JobCommand::Pause { jid, paused, by: "bob".into() })).unwrap();
    }

    assert_eq!(run.view().summary.waiting_for, Some(RolloutWait::PausedJob { jid: wave }));
}

#[tokio::test(start_paused = true)]
async fn the_freeze_of_a_limited_token_pauses_a_call_that_names_the_environment() {
    let fleet = Fleet::new().await;
    let environment: Environment = serde_json::from_value(json!("prod")).unwrap();
    publish_in(&fleet.world, environment.clone(), 3);
    fleet.world.push(&hourly("rollout.run", json!({ "saltenv": "prod" })));
    fleet.pass(2).await;

    let token = fleet.token(json!({ "push": ["+files/prod"] }));
    let freeze = FilesCommand::Freeze { tree: TreeKind::Files, environment, reason: "bad".into() };
    fleet.world.replica.apply_as(Some(token), Command::Files(freeze), None).applied.unwrap();
    fleet.return_plan(1..=8, planned(Value::Null)).await;

    let call = fleet.world.replica.tables().stored_orchestration(fleet.call_id()).unwrap().unwrap();
    assert!(call.record.summary.paused_by.is_some() && fleet.runs().is_empty());
}
