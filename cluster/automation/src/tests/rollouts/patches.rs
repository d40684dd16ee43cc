//! Tests of the rules that only patch rollouts have: for hosts that run masters, and for the end
//! of a window.

use super::*;
use saltern_delivery::watch::changes::planned_outcome;
use saltern_wire::patch::{PATCHED_TAG, RUNS_MASTER_KEY};

/// The minion whose plans have no changes.
const UP_TO_DATE: u32 = 8;

impl Fleet {
    /// Returns a fleet with three masters, and one of the followers. The window `night` is open for
    /// the first 40 seconds of each minute.
    async fn with_follower() -> (Self, MemoryReplica) {
        let mut masters = MemoryReplica::bootstrap(3);
        let config = json!({ "windows": { "night": { "cron": "* * * * *", "seconds": 40 } } });
        (Self::in_world(World::on(masters.remove(0), &config)).await, masters.remove(0))
    }

    /// Makes a patch plan for `minions`, of which `masters` say that they run a master. Returns the
    /// options of a rollout that would otherwise change all of them at once.
    async fn plan_patch(&self, minions: &[u32], masters: &[u32], reboot: &str) -> Value {
        self.plan_with(json!({ "patch": "all", "reboot": reboot }), minions, masters).await
    }

    async fn plan_with(&self, keywords: Value, minions: &[u32], masters: &[u32]) -> Value {
        let digits: String = minions.iter().map(u32::to_string).collect();
        let submit = json!({
            "target": { "expression": format!("web-[{digits}]") },
            "function": "state.plan",
            "keywords": keywords,
        });
        let submit = serde_json::from_value(submit).unwrap();
        let request = RequestId::from_bytes([self.requests.fetch_add(1, Ordering::SeqCst); 16]);
        let jid = self.world.jobs.submit(submit, "ann", request).await.unwrap().0.jid;

        for number in minions {
            let mut entry = json!({
                "result": null, "changes": { "app": { "old": "1", "new": "2" } },
                RUNS_MASTER_KEY: masters.contains(number),
            });
            if *number == UP_TO_DATE {
                entry["result"] = true.into();
                entry["changes"] = json!({});
            }
            record(&self.world, jid, *number, true, json!({ PATCHED_TAG: entry }));
        }
        json!({ "plan": jid, "waves": ["100%"], "budget": "100%" })
    }

    /// Lets time pass until the clock next shows `second`.
    async fn pass_until(&self, second: u64) {
        while self.world.replica.now().unix_micros() / 1_000_000 % 60 != second {
            self.pass(1).await;
        }
    }

    /// Returns what the stalled work waits for.
    fn stall_causes(&self) -> String {
        let stalls = self.driver.automations.stalls(&ReadScope::default());
        stalls.into_iter().map(|stall| stall.waits_for).collect()
    }
}

impl Run<'_> {
    /// Lets the leader take its steps, and returns the minions that may then start.
    async fn next_offers(&self) -> Vec<u32> {
        self.fleet.pass(2).await;
        self.offered()
    }

    /// Checks that no minion gets a turn, and returns the reason that the rollout gives.
    async fn held_back_by(&self) -> RolloutWait {
        assert_eq!(self.next_offers().await, [0; 0]);
        self.view().summary.waiting_for.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn master_hosts_go_last_and_one_at_a_time_whatever_the_budget() {
    let (fleet, _) = Fleet::with_follower().await;
    let mut options = fleet.plan_patch(&[1, 2, 3, 4, 5], &[1, 2], "never").await;
    options["waves"] = json!(["1", "100%"]);
    let request = fleet.request(options.clone());
    let preview = fleet.driver.automations.preview_rollout(admin("ann"), request).await.unwrap();
    assert_has(&preview.notices.join("\n"), "while the cluster can lose a voter: web-1, web-2");

    // No master host replaces the canary either.
    let run = fleet.start(options).await;
    assert_eq!(run.offered(), [3]);
    fleet.freeze(&[3]);
    assert_eq!(run.next_offers().await, [4]);
    run.finish_wave().await;

    for number in [5, 1, 2] {
        assert_eq!(run.next_offers().await, [number]);
        run.accept(number);
        assert!(matches!(run.held_back_by().await, RolloutWait::Minions { .. }));
        run.answer(number, true);
    }
    run.finish_wave().await;
    assert_eq!(run.status(), RolloutStatus::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn a_master_host_has_its_turn_only_while_the_cluster_can_lose_a_voter() {
    let (fleet, follower) = Fleet::with_follower().await;
    let run = fleet.start(fleet.plan_patch(&[1], &[1], "never").await).await;
    assert_eq!(run.offered(), [1]);

    follower.start_lagging();
    assert_eq!(run.held_back_by().await, RolloutWait::Voters);
    assert_eq!(fleet.stall_causes(), "");
    pass(600).await;
    assert_has(&fleet.stall_causes(), "to be able to lose a voter");

    follower.confirm(Duration::ZERO).await.unwrap();
    assert_eq!(run.next_offers().await, [1]);
}

#[tokio::test(start_paused = true)]
async fn healthy_voters_during_a_pause_or_a_closed_window_count_for_nothing_afterwards() {
    let (fleet, follower) = Fleet::with_follower().await;
    let mut options = fleet.plan_patch(&[1, 2], &[1, 2], "never").await;
    options["window"] = "night".into();
    fleet.pass_until(1).await;
    let run = fleet.start(options).await;

    run.answer(1, true);
    run.control(RolloutControl::Pause).unwrap();
    assert!(matches!(run.held_back_by().await, RolloutWait::Resume { .. }));
    fleet.pass_until(45).await;
    run.control(RolloutControl::Resume).unwrap();
    assert!(matches!(run.held_back_by().await, RolloutWait::Window { .. }));

    follower.start_lagging();
    fleet.pass_until(1).await;
    assert_eq!(run.held_back_by().await, RolloutWait::Voters);
}

#[tokio::test(start_paused = true)]
async fn a_lost_or_overdue_master_host_holds_back_those_of_all_rollouts_and_no_other_minion() {
    for is_offline in [true, false] {
        let (fleet, _) = Fleet::with_follower().await;
        let mut options = fleet.plan_patch(&[1], &[1], "always").await;
        options[if is_offline { "timeout_ms" } else { "time_limit_ms" }] = 5_000.into();
        let first = fleet.start(options).await;
        let jid = first.job().jid;
        first.accept(1);
        if is_offline {
            fleet.disconnect(1);
        }
        fleet.pass(10).await;
        assert_eq!((first.status(), first.states()), (RolloutStatus::Stopped, vec![Lost]));

        let second = fleet.start(fleet.plan_patch(&[2, 3], &[2], "always").await).await;
        second.answer(3, true);
        assert_eq!(second.held_back_by().await, RolloutWait::MasterHost { jid });
        pass(7_200).await;
        let stalls = fleet.driver.automations.stalls(&ReadScope::default());
        let stall = stalls.iter().find(|stall| stall.subject == second.id.to_string()).unwrap();
        assert_has(&stall.waits_for, &format!("job {jid} on web-1"));

        fleet.apply(Command::Job(JobCommand::GiveUp { jid, minions: vec![web(1)] })).unwrap();
        assert_eq!(second.next_offers().await, [2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_false_claim_does_not_keep_the_minions_of_another_rollout_frozen() {
    let (fleet, _) = Fleet::with_follower().await;
    let mut options = fleet.plan_patch(&[1], &[1], "never").await;
    options["time_limit_ms"] = 0.into();
    fleet.start(options).await.accept(1);

    let run = fleet.start(fleet.plan_patch(&[2, 3, 4], &[2, 3], "never").await).await;
    run.answer(4, true);
    pass(3 * 3600 + 10).await;
    run.finish_job().await;

    assert_eq!(run.states(), [Absent, Absent, Healthy]);
    assert_eq!((run.status(), run.view().summary.frozen), (RolloutStatus::Succeeded, 0));
}

#[tokio::test(start_paused = true)]
async fn a_master_host_without_updates_needs_no_other_voters() {
    let fleet = Fleet::new().await;
    let run = fleet.start(fleet.plan_patch(&[1, UP_TO_DATE], &[UP_TO_DATE], "never").await).await;
    assert_eq!((run.offered(), run.view().summary.skipped), (vec![1], 0));
}

#[tokio::test(start_paused = true)]
async fn a_token_gets_no_preview_of_a_plan_with_an_unreadable_host_without_updates() {
    let fleet = Fleet::new().await;
    let actor = fleet.token(json!({ "functions": ["*"], "targets": ["web-1"] }));
    let request = fleet.request(fleet.plan_patch(&[1, UP_TO_DATE], &[], "never").await);

    let error = fleet.driver.automations.preview_rollout(actor, request).await.unwrap_err();

    assert_eq!(error.code, saltern_api_types::ApiErrorCode::Forbidden);
}

#[tokio::test(start_paused = true)]
async fn a_host_without_updates_is_neither_the_canary_nor_skipped() {
    let (fleet, _) = Fleet::with_follower().await;
    let mut options = fleet.plan_patch(&[1, 2, UP_TO_DATE], &[1, 2], "never").await;
    options["waves"] = json!(["1", "100%"]);

    let run = fleet.start(options).await;

    let summary = run.view().summary;
    assert_eq!((run.offered(), summary.minions, summary.skipped), (vec![1], 2, 0));
}

#[tokio::test(start_paused = true)]
async fn the_state_machine_admits_no_second_master_host_even_if_the_leader_asks() {
    use saltern_model::automation::workflow::{WorkflowChange, WorkflowKind};
    use saltern_model::rollout::RolloutAction;

    let (fleet, _) = Fleet::with_follower().await;
    let first = fleet.start(fleet.plan_patch(&[1, 2], &[1, 2], "never").await).await;
    let second = fleet.start(fleet.plan_patch(&[3], &[3], "never").await).await;

    for run in [&first, &second] {
        let row = run.tables().automation(&WorkflowKind::Rollout.id(run.id)).unwrap();
        let mut step = crate::kinds::step_from(&row);
        step.workflow = Some(Box::new(WorkflowChange::Rollout(RolloutAction::AdmitMasterHost)));
        fleet.apply(Command::Automation(AutomationCommand::Step(step))).unwrap();
    }

    assert_eq!((first.offered(), second.offered()), (vec![1], vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_can_never_lose_a_voter_leaves_its_master_hosts_out_by_name() {
    const NOTICE: &str = "leaves out the hosts that run masters: web-1; add masters";
    for voters in [1, 2] {
        let leader = MemoryReplica::bootstrap(voters).remove(0);
        let fleet = Fleet::in_world(World::on(leader, &json!({}))).await;
        let alone = fleet.plan_patch(&[1], &[1], "never").await;
        assert_has(&fleet.refusal(admin("ann"), alone).await, NOTICE);

        let run = fleet.start(fleet.plan_patch(&[1, 2], &[1], "never").await).await;
        run.finish_wave().await;

        let RolloutView { summary, notices, unplanned, .. } = run.view();
        assert_eq!((summary.status, summary.skipped), (RolloutStatus::Succeeded, 1));
        assert_has(&notices.join("\n"), NOTICE);
        assert!(unplanned.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_claim_to_run_a_master_counts_only_in_a_patch_plan() {
    let fleet = Fleet::new().await;
    let run = fleet.start(fleet.plan_with(json!({}), &[1, 2], &[1, 2]).await).await;
    assert_eq!(run.offered(), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn only_a_patch_run_leaves_the_last_quarter_of_its_window_unused() {
    let (fleet, _) = Fleet::with_follower().await;
    fleet.pass_until(22).await;
    let mut runs = Vec::new();
    for (minions, keywords) in [([1, 2], json!({})), ([3, 4], json!({ "patch": "all" }))] {
        let mut options = fleet.plan_with(keywords, &minions, &[]).await;
        options["window"] = "night".into();
        options["concurrency"] = "1".into();
        runs.push(fleet.start(options).await);
    }

    fleet.pass_until(31).await;
    runs[0].answer(1, true);
    runs[1].answer(3, true);

    assert_eq!(runs[0].offered(), [2]);
    assert!(matches!(runs[1].held_back_by().await, RolloutWait::Window { opens: Some(_), .. }));
    fleet.pass_until(0).await;
    assert_eq!(runs[1].next_offers().await, [4]);
}

#[tokio::test(start_paused = true)]
async fn the_planned_versions_outlast_the_job_cache_while_a_rollout_waits_for_its_window() {
    let config = json!({ "windows": { "hourly": { "cron": "0 * * * *", "minutes": 1 } } });
    let fleet =
        Fleet::with(&config, Settings { keep_jobs_seconds: 60, ..Settings::default() }).await;
    let mut options = fleet.plan_patch(&[1], &[], "always").await;
    options["window"] = "hourly".into();
    let run = fleet.start(options).await;

    while matches!(run.view().summary.waiting_for, Some(RolloutWait::Window { .. })) {
        fleet.pass(1).await;
    }

    assert_eq!(run.next_offers().await, [1]);
    assert!(run.tables().job(&fleet.plan.jid).unwrap().is_none(), "an unused plan is gone by now");
    let planned = planned_outcome(run.tables(), run.view().summary.plan, Ordinal(1)).unwrap();
    assert_eq!(planned.unwrap().value[PATCHED_TAG]["changes"]["app"]["new"], "2");
}
