//! Tests of the rules for rollouts that no working leader gets to see. The crate
//! `saltern-automation` tests whole rollouts.

use crate::clock::{YEAR, compare, confirm};
use crate::world::{
    TestReplica, TestStorage, accept_job, bootstrap, ca, cluster, digest, job, master_list,
    outcome, public_key, record_return, return_parts, set_setting, sign,
};
use saltern_model::access::{Actor, Grant, ReadScope, Role};
use saltern_model::automation::Step;
use saltern_model::automation::workflow::{WorkflowChange, WorkflowKind};
use saltern_model::rollout::record::{RollbackStep, RolloutExcerpt, Wave};
use saltern_model::rollout::view::JobPurpose;
use saltern_model::rollout::{
    MinionState, RolloutAction, RolloutControl, RolloutRequest, RolloutSpec, RolloutStatus,
    RolloutView, StopReason,
};
use saltern_store::command::{
    AccessCommand, Applied, AutomationCommand, Command, FreezeAction, FreezeCommand, JobCommand,
    MasterCommand,
};
use saltern_wire::event::Cursor;
use saltern_wire::fetch::Revisions;
use saltern_wire::id::TokenId;
use saltern_wire::job::{Job, Outcome};
use saltern_wire::plan::{APPLY_PLAN, PlanId};
use saltern_wire::state_run::{HIGHSTATE_DISABLED, RETCODE_LEFT_OUT};
use saltern_wire::target::Target;
use saltern_wire::undo::{REPORT_KEY, UNDONE_TAG};
use saltern_wire::{JobId, LogicalTime, Map};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// Builds the command that starts the rollout `id` with one wave of `minions`.
pub fn start(id: JobId, minions: &[u32]) -> Command {
    let plan = PlanId { jid: JobId::mint(LogicalTime::ZERO, 0), within: None };
    let spec = RolloutSpec {
        id,
        request: RolloutRequest { soak_ms: 60_000, ..RolloutRequest::new(plan) },
        sealed_url: None,
        target: Target::glob("*"),
        arguments: vec!["app".into()],
        keywords: Map::new(),
        revisions: Revisions::default(),
        by_admin: false,
        budget: 1,
        concurrency: None,
        back_to: Vec::new(),
        minions: minions.iter().copied().collect(),
        unguarded: Default::default(),
        master_hosts: Default::default(),
        earlier_runs: Vec::new(),
        excerpt: RolloutExcerpt::default(),
    };
    let waves = vec![Wave { minions: spec.minions.clone(), ..Wave::default() }];
    Command::Automation(AutomationCommand::StartRollout { spec: Box::new(spec), waves })
}

/// Builds the command that starts the rollout `id` with one wave for each of `minions`. Each wave
/// after the first needs an approval.
pub fn start_with_approvals(id: JobId, minions: &[u32]) -> Command {
    let mut command = start(id, minions);
    if let Command::Automation(AutomationCommand::StartRollout { spec, waves }) = &mut command {
        spec.request.approve = true;
        spec.request.soak_ms = 0;
        let wave_of = |minion: &u32| Wave { minions: [*minion].into(), ..Wave::default() };
        *waves = minions.iter().map(wave_of).collect();
    }
    command
}

/// Builds the next step of the rollout `id`, which opens `job` for a wave. Without a job, the step
/// passes over the one that is due.
pub fn advance(replica: &TestReplica, id: JobId, job: Option<Job>) -> Command {
    let cause = Some(replica.tables.workflow(id).unwrap().cause("wave"));
    let job = job.map(|job| Job { function: APPLY_PLAN.into(), batched: true, cause, ..job });
    let row = replica.tables.automation(&WorkflowKind::Rollout.id(id)).unwrap();
    step(id, row.version, RolloutAction::OpenJob(job.as_ref().map(sign)))
}

pub fn step(id: JobId, version: u64, action: RolloutAction) -> Command {
    Command::Automation(AutomationCommand::Step(Step {
        id: WorkflowKind::Rollout.id(id),
        version,
        cursor: Cursor::default(),
        memory: BTreeMap::new(),
        decisions: Vec::new(),
        workflow: Some(Box::new(WorkflowChange::Rollout(action))),
    }))
}

fn control(id: JobId, control: RolloutControl) -> Command {
    Command::Automation(AutomationCommand::ControlRollout { id, control })
}

/// Returns samples of the commands on rollouts, with the names of their fixtures.
pub fn sample_commands(id: JobId) -> [(&'static str, Command); 3] {
    [
        ("rollout_start", start(id, &[1, 2])),
        ("rollout_step", step(id, 7, RolloutAction::Lose([2].into_iter().collect()))),
        ("rollout_control", control(id, RolloutControl::Approve { wave: 2 })),
    ]
}

/// A cluster with two minions, and a rollout that has just been started.
struct Scene {
    replica: TestReplica,
    id: JobId,
}

impl Scene {
    fn new(storage: &TestStorage, minions: &[u32]) -> Self {
        let mut replica = TestReplica::new(storage);
        replica.run(bootstrap()).unwrap();
        replica.enrol(&["web-1", "web-2"]);
        let id = JobId::mint(replica.now, 1);
        replica.run(start(id, minions)).unwrap();
        Self { replica, id }
    }

    fn step(&mut self, action: RolloutAction) -> Applied {
        let row = self.replica.tables.automation(&WorkflowKind::Rollout.id(self.id)).unwrap();
        self.replica.run(step(self.id, row.version, action))
    }

    /// Returns the id of a job for the wave of `minions`, and the step that opens it.
    fn wave_job(&self, minions: &[u32]) -> (JobId, RolloutAction) {
        let job = Job {
            function: APPLY_PLAN.into(),
            batched: true,
            cause: Some(self.replica.tables.workflow(self.id).unwrap().cause("wave 1")),
            ..job(self.replica.now, 2, minions, 600_000)
        };
        (job.jid, RolloutAction::OpenJob(Some(sign(&job))))
    }

    /// Starts a rollout with a budget of 2 to three minions, whose rollback has `steps` with these
    /// minions. The first minion passes, and the two others use up the budget.
    fn stopped(storage: &TestStorage, steps: &[&[u32]]) -> Self {
        Self::stopped_by(storage, &[(1, true), (2, false), (3, false)], steps)
    }

    /// Starts a rollout whose budget the failures among `results` use up, and whose rollback has
    /// `steps` with these minions.
    fn stopped_by(storage: &TestStorage, results: &[(u32, bool)], steps: &[&[u32]]) -> Self {
        let minions: Vec<u32> = results.iter().map(|(minion, _)| *minion).collect();
        let budget = results.iter().filter(|(_, success)| !success).count() as u64;
        let (mut scene, jid) = Self::applying(storage, &minions, budget, steps);
        scene.answer(jid, results);
        scene
    }

    /// Starts a rollout to `minions` with this `budget`, whose rollback has `steps` with these
    /// minions. Also returns the job of its wave.
    fn applying(
        storage: &TestStorage,
        minions: &[u32],
        budget: u64,
        steps: &[&[u32]],
    ) -> (Self, JobId) {
        let names: Vec<String> = minions.iter().map(|minion| format!("web-{minion}")).collect();
        let mut replica = TestReplica::new(storage);
        replica.run(bootstrap()).unwrap();
        replica.enrol(&names.iter().map(String::as_str).collect::<Vec<_>>());
        let id = JobId::mint(replica.now, 1);

        let mut command = start(id, minions);
        if let Command::Automation(AutomationCommand::StartRollout { spec, .. }) = &mut command {
            spec.budget = budget;
            spec.back_to.extend(steps.iter().map(|minions| RollbackStep {
                files: BTreeMap::new(),
                pillar: BTreeMap::new(),
                chosen: None,
                sls: None,
                minions: minions.iter().copied().collect(),
            }));
        }
        replica.run(command).unwrap();

        let mut scene = Self { replica, id };
        let (jid, open) = scene.wave_job(minions);
        scene.step(open).unwrap();
        (scene, jid)
    }

    /// Lets each minion in `results` run the job `jid`, with or without success.
    fn answer(&mut self, jid: JobId, results: &[(u32, bool)]) {
        for (minion, success) in results {
            let parts = return_parts(jid, &outcome("done", *success));
            self.replica.run(accept_job(jid, *minion)).unwrap();
            self.replica.run(record_return(*minion, parts)).unwrap();
        }
    }

    /// Runs the step of the rollback that is due, which must be for the minions in `results`.
    fn roll_back(&mut self, results: &[(u32, bool)]) {
        let minions: Vec<u32> = results.iter().map(|(minion, _)| *minion).collect();
        let jid = self.open_step(&minions);
        self.answer(jid, results);
    }

    /// Opens the job for the step of the rollback that is due, which must be for `minions`.
    fn open_step(&mut self, minions: &[u32]) -> JobId {
        let record = self.replica.tables.rollout_record(self.id).unwrap();
        let due = record.targets(JobPurpose::Rollback, &Default::default());
        assert!(due.iter().eq(minions.iter().copied()), "{due:?}");

        self.replica.advance_seconds(1);
        let job = Job {
            function: "state.apply".into(),
            batched: true,
            cause: Some(self.replica.tables.workflow(self.id).unwrap().cause("rollback")),
            ..job(self.replica.now, 3, minions, 600_000)
        };
        self.step(RolloutAction::OpenJob(Some(sign(&job)))).unwrap();
        job.jid
    }

    fn states(&self) -> Vec<MinionState> {
        self.view().waves[0].minions.iter().map(|minion| minion.state).collect()
    }

    fn view(&self) -> RolloutView {
        self.replica.tables.rollout(self.id, &ReadScope::default()).unwrap().unwrap()
    }
}

#[track_caller]
fn assert_refused(applied: Applied, expected: &str) {
    let message = applied.unwrap_err().to_string();
    assert!(message.contains(expected), "{message}");
}

#[test]
fn a_bad_row_in_the_job_of_a_rollout_does_not_prevent_a_restore() {
    let storage = TestStorage::memory();
    let (mut scene, jid) = Scene::applying(&storage, &[1, 2], 1, &[]);
    scene.replica.run(accept_job(jid, 1)).unwrap();
    let table = saltern_store::kv::Table::Progress;
    let spoilt = crate::bad_rows::spoil(scene.replica, &storage, table, |mut keys| keys.remove(0));
    let (mut replica, _) = spoilt.unwrap();

    replica.run(crate::archives::force_new_cluster(2, 7, &[], &[(1, "alpha")])).unwrap();

    assert!(replica.tables.workflow(scene.id).is_none());
}

#[test]
fn a_restore_stops_a_rollout_and_keeps_its_freeze() {
    let storage = TestStorage::memory();
    let mut scene = Scene::new(&storage, &[1, 2]);
    let (jid, open) = scene.wave_job(&[1, 2]);
    scene.step(open).unwrap();
    scene.replica.run(accept_job(jid, 1)).unwrap();

    let recovery = MasterCommand::ForceNewCluster {
        cluster: cluster(),
        ca_certificate_pem: "fresh".into(),
        secret_check: vec![9],
        ca: ca().public_key(),
        master_list: master_list(2, 1, &[(1, "alpha")]),
    };
    scene.replica.run(Command::Master(recovery)).unwrap();

    let RolloutView { summary, waves, .. } = scene.view();
    assert_eq!((summary.status, summary.frozen), (RolloutStatus::Stopped, 2));
    assert_eq!(summary.stop.unwrap().reason, StopReason::Restored);

    // Neither the end of the restore's freeze nor a forced unfreezing lifts that of the rollout.
    scene.replica.run(crate::archives::unfreeze_cluster()).unwrap();
    let action = FreezeAction::Unfreeze { force: true };
    let forced = FreezeCommand { minions: [1].into(), target: "*".into(), action };
    let refusal = scene.replica.run(Command::Freeze(forced)).unwrap_err().to_string();
    assert!(refusal.contains("saltern unfreeze --rollout"), "{refusal}");
    assert_eq!(scene.replica.tables.frozen_for_automatic_runs().len(), 2);

    let states: Vec<_> = waves[0].minions.iter().map(|minion| minion.state).collect();
    assert_eq!(states, [MinionState::Lost, MinionState::Pending]);
}

#[test]
fn a_minion_is_rolled_back_only_after_all_of_its_steps() {
    use MinionState::{RolledBack, RollingBack};
    let storage = TestStorage::memory();
    let mut scene = Scene::stopped(&storage, &[&[2, 3], &[], &[2], &[1]]);

    scene.roll_back(&[(2, true), (3, true)]);
    assert_eq!(scene.states(), [RollingBack, RollingBack, RolledBack]);
    scene.roll_back(&[(2, true)]);
    scene.roll_back(&[(1, true)]);

    assert_eq!(scene.view().summary.status, RolloutStatus::RolledBack);
    let has_job: Vec<bool> = scene.view().back_to.iter().map(|step| step.jid.is_some()).collect();
    assert_eq!(has_job, [true, false, true, true]);
}

#[test]
fn a_minion_that_fails_one_step_or_has_none_is_not_rolled_back() {
    use MinionState::{NotRolledBack, RolledBack};
    let storage = TestStorage::memory();
    let mut scene = Scene::stopped(&storage, &[&[2, 3], &[2]]);

    scene.roll_back(&[(2, false), (3, true)]);
    scene.roll_back(&[(2, true)]);

    let view = scene.view();
    assert_eq!(view.summary.status, RolloutStatus::RollbackFailed);
    assert_eq!(scene.states(), [NotRolledBack, NotRolledBack, RolledBack]);
    assert_eq!(view.waves[0].minions[0].detail.as_deref(), Some("has nothing to go back to"));
}

#[test]
fn a_minion_without_steps_fails_the_rollback_unless_it_has_undone_everything() {
    for (staying, state, status) in [
        (json!([]), MinionState::Failed, RolloutStatus::RolledBack),
        (json!(["/etc/app"]), MinionState::NotRolledBack, RolloutStatus::RollbackFailed),
    ] {
        // The return of a large run is packed.
        for state_count in [0, 200] {
            let storage = TestStorage::memory();
            let (mut scene, jid) = Scene::applying(&storage, &[1, 2], 1, &[&[1]]);
            scene.answer(jid, &[(1, true)]);

            let mut value = json!({});
            for id in 0..state_count {
                value[format!("test_|-{id}_|-{id}_|-nop")] = json!({"result": true, "changes": {}});
            }
            value[UNDONE_TAG] =
                json!({"result": false, "changes": {}, REPORT_KEY: {"not_undone": staying}});
            let parts = return_parts(jid, &Outcome { value, ..outcome("", false) });
            scene.replica.run(accept_job(jid, 2)).unwrap();
            scene.replica.run(record_return(2, parts)).unwrap();
            scene.roll_back(&[(1, true)]);

            assert_eq!((scene.states()[1], scene.view().summary.status), (state, status));
        }
    }
}

#[test]
fn a_spent_budget_spares_only_the_healthy_minions_that_have_not_begun_to_go_back() {
    use MinionState::{NotRolledBack, RolledBack};
    let storage = TestStorage::memory();
    let results = [(1, true), (2, true), (3, true), (4, true), (5, false)];
    let steps: [&[u32]; 4] = [&[3, 4], &[1, 2, 3], &[2], &[2, 4, 5]];
    let mut scene = Scene::stopped_by(&storage, &results, &steps);
    scene.roll_back(&[(3, true), (4, true)]);

    // The first minion uses up the budget, so the second one gets no turn.
    let jid = scene.open_step(&[1, 2, 3]);
    scene.answer(jid, &[(1, false)]);
    assert!(scene.replica.tables.unfinished_minions(scene.id).iter().eq([3]));
    scene.answer(jid, &[(3, true)]);

    let jid = scene.open_step(&[4, 5]);
    scene.answer(jid, &[(5, true), (4, true)]);

    assert_eq!(scene.view().summary.status, RolloutStatus::RollbackFailed);
    assert_eq!(scene.states(), [NotRolledBack, NotRolledBack, RolledBack, RolledBack, RolledBack]);
}

#[test]
fn a_run_that_is_left_out_counts_against_the_budget_at_once() {
    let storage = TestStorage::memory();
    let (mut scene, jid) = Scene::applying(&storage, &[1, 2], 1, &[]);
    let value = json!({"name": HIGHSTATE_DISABLED, "result": "False"});
    let disabled = Outcome { value, retcode: RETCODE_LEFT_OUT, ..outcome("", false) };

    scene.replica.run(accept_job(jid, 1)).unwrap();
    scene.replica.run(record_return(1, return_parts(jid, &disabled))).unwrap();

    assert_eq!(scene.view().summary.status, RolloutStatus::Stopped);
    assert_eq!(scene.states(), [MinionState::Failed, MinionState::Pending]);
}

#[test]
fn a_restarted_master_enforces_the_same_budget() {
    let storage = TestStorage::rocks();
    let mut scene = Scene::new(&storage, &[1, 2]);
    let (jid, open) = scene.wave_job(&[1, 2]);
    scene.step(open).unwrap();
    scene.replica.run(accept_job(jid, 1)).unwrap();
    let before = (scene.view(), digest(&scene.replica.tables));

    let Scene { replica: TestReplica { tables, next_index, now }, id } = scene;
    drop(tables);
    let replica = TestReplica { tables: storage.open_tables(), next_index, now };
    let mut scene = Scene { replica, id };

    assert_eq!((scene.view(), digest(&scene.replica.tables)), before);
    scene.replica.run(record_return(1, return_parts(jid, &outcome("no", false)))).unwrap();
    assert_eq!(scene.view().summary.status, RolloutStatus::Stopped);
}

#[test]
fn a_step_that_comes_too_early_changes_nothing() {
    let storage = TestStorage::memory();
    let mut scene = Scene::new(&storage, &[1]);
    assert_refused(scene.step(RolloutAction::UrlChecked(Ok(()))), "does not fit the stage of");

    let (jid, open) = scene.wave_job(&[1]);
    scene.step(open).unwrap();
    scene.replica.run(accept_job(jid, 1)).unwrap();
    scene.replica.run(record_return(1, return_parts(jid, &outcome("yes", true)))).unwrap();

    assert_refused(scene.step(RolloutAction::OpenJob(None)), "ms of the soak time are left");
    assert_eq!(scene.view().summary.status, RolloutStatus::Running);
}

#[test]
fn the_records_of_rollouts_are_bounded() {
    let storage = TestStorage::memory();
    let mut scene = Scene::new(&storage, &[1]);
    let names: Vec<String> = (3..=257).map(|number| format!("web-{number}")).collect();
    scene.replica.enrol(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let mut start_on = |minion: u32| {
        scene.replica.advance_seconds(1);
        let id = JobId::mint(scene.replica.now, 1);
        scene.replica.run(start(id, &[minion]))?;
        scene.replica.run(control(id, RolloutControl::Kill))
    };

    for minion in 2..=256 {
        start_on(minion).unwrap();
    }
    assert_refused(start_on(257), "256 rollouts are in progress or keep minions frozen");

    // A rollout that has been unfrozen makes room.
    scene.replica.run(control(scene.id, RolloutControl::Kill)).unwrap();
    scene.replica.run(control(scene.id, RolloutControl::Unfreeze)).unwrap();
    scene.replica.run(start(JobId::mint(scene.replica.now, 3), &[257])).unwrap();
    assert_eq!(scene.replica.tables.rollout_status(scene.id), None);
}

#[test]
fn the_record_of_a_rollout_stays_while_a_minion_runs_its_job() {
    let storage = TestStorage::memory();
    let (mut scene, jid) = Scene::applying(&storage, &[1], 1, &[]);
    scene.replica.run(set_setting("keep_jobs_seconds", json!(60))).unwrap();
    scene.replica.run(accept_job(jid, 1)).unwrap();
    scene.replica.run(control(scene.id, RolloutControl::Kill)).unwrap();
    scene.replica.run(control(scene.id, RolloutControl::Unfreeze)).unwrap();

    scene.replica.advance_seconds(120);
    scene.replica.run(Command::Tick).unwrap();
    assert_eq!(scene.replica.tables.rollout_status(scene.id), Some(RolloutStatus::Killed));

    scene.replica.run(record_return(1, return_parts(jid, &outcome("yes", true)))).unwrap();
    scene.replica.run(Command::Tick).unwrap();
    assert_eq!(scene.replica.tables.rollout_status(scene.id), None);
}

#[test]
fn the_results_of_ten_thousand_minions_do_not_rewrite_the_record() {
    let storage = TestStorage::memory();
    let mut scene = Scene::new(&storage, &[1]);
    let names: Vec<String> = (3..=10_001).map(|number| format!("web-{number}")).collect();
    scene.replica.enrol(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let minions: Vec<u32> = (2..=10_001).collect();
    scene.id = JobId::mint(scene.replica.now, 3);
    scene.replica.run(start(scene.id, &minions)).unwrap();
    let (jid, open) = scene.wave_job(&minions);
    scene.step(open).unwrap();

    let row = WorkflowKind::Rollout.id(scene.id);
    let opened = scene.replica.tables.automation(&row).unwrap().version;
    let parts = return_parts(jid, &outcome("yes", true));
    for minion in minions {
        assert_eq!(scene.replica.tables.automation(&row).unwrap().version, opened);
        scene.replica.run(accept_job(jid, minion)).unwrap();
        scene.replica.run(record_return(minion, parts.clone())).unwrap();
    }

    let summary = scene.view().summary;
    assert_eq!((summary.changed, summary.failed), (10_000, 0));
}

#[test]
fn a_rollout_without_a_budget_is_refused() {
    let storage = TestStorage::memory();
    let mut scene = Scene::new(&storage, &[1]);
    let mut command = start(JobId::mint(scene.replica.now, 3), &[2]);
    if let Command::Automation(AutomationCommand::StartRollout { spec, .. }) = &mut command {
        spec.budget = 0;
    }

    assert_refused(scene.replica.run(command), "the waves of rollout");
}

#[test]
fn a_rollout_with_a_concurrency_of_zero_is_refused() {
    let storage = TestStorage::memory();
    let mut scene = Scene::new(&storage, &[1]);
    let mut command = start(JobId::mint(scene.replica.now, 3), &[2]);
    if let Command::Automation(AutomationCommand::StartRollout { spec, .. }) = &mut command {
        spec.concurrency = Some(0);
    }

    assert_refused(scene.replica.run(command), "the waves of rollout");
}

#[test]
fn a_rollout_waits_until_its_token_may_open_a_job() {
    let storage = TestStorage::memory();
    let mut scene = Scene::new(&storage, &[1]);
    scene.replica.run(control(scene.id, RolloutControl::Kill)).unwrap();
    scene.replica.run(set_setting("open_jobs_max", json!(4))).unwrap();

    // The token's other jobs use up its share, but not the cluster's limit.
    let token = TokenId([7; 8]);
    let create = AccessCommand::Create {
        id: token,
        public_key: public_key("ci", 1),
        name: "ci".into(),
        grant: Grant::admin(),
        ttl_ms: 3_600_000,
    };
    scene.replica.run(Command::Access(create)).unwrap();
    let actor = Actor { name: "ci".into(), role: Role::Admin, token: Some(token) };
    for slot in [10, 11] {
        let job = sign(&job(scene.replica.now, slot, &[1], 60_000));
        scene.replica.run_as(actor.clone(), Command::Job(JobCommand::Open { job })).unwrap();
    }
    scene.id = JobId::mint(scene.replica.now, 3);
    scene.replica.run_as(actor, start(scene.id, &[2])).unwrap();

    let (_, open) = scene.wave_job(&[2]);
    assert_refused(scene.step(open), "has used up its share of open jobs");
    let waiting_for = scene.view().summary.waiting_for.unwrap().to_string();
    assert_eq!(waiting_for, "other jobs to finish, because too many are open");
}

#[test]
fn a_rollout_waits_during_a_jump_of_the_clocks_and_continues_after_their_correction() {
    let storage = TestStorage::memory();
    let mut scene = Scene::new(&storage, &[1]);
    let (jid, open) = scene.wave_job(&[1]);
    scene.step(open).unwrap();

    compare(&mut scene.replica, YEAR);
    scene.replica.run(accept_job(jid, 1)).unwrap();
    assert!(scene.replica.tables.waiting_for(&jid).unwrap().contains(1));

    compare(&mut scene.replica, Duration::ZERO);
    scene.replica.run(accept_job(jid, 1)).unwrap();
    scene.replica.run(record_return(1, return_parts(jid, &outcome("yes", true)))).unwrap();
    assert_refused(scene.step(RolloutAction::OpenJob(None)), "ms of the soak time are left");
}

#[test]
fn a_confirmed_jump_of_the_clocks_does_not_shorten_the_soak_time() {
    let storage = TestStorage::memory();
    let mut scene = Scene::new(&storage, &[1]);
    compare(&mut scene.replica, YEAR);
    let (jid, open) = scene.wave_job(&[1]);
    scene.step(open).unwrap();
    scene.replica.run(accept_job(jid, 1)).unwrap();
    scene.replica.run(record_return(1, return_parts(jid, &outcome("yes", true)))).unwrap();

    confirm(&mut scene.replica, YEAR).unwrap();

    assert_refused(scene.step(RolloutAction::OpenJob(None)), "ms of the soak time are left");
    scene.replica.advance_seconds(61);
    scene.step(RolloutAction::OpenJob(None)).unwrap();
}
