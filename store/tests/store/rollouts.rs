//! Tests of the rules for rollouts that no working leader gets to see. The crate
//! `saltern-automation` tests whole rollouts.

use crate::clock::{YEAR, compare, confirm};
use crate::world::{
    TestReplica, TestStorage, accept_job, bootstrap, cluster, digest, job, master_list, outcome,
    public_key, record_return, return_parts, set_setting, sign,
};
use saltern_model::access::{Actor, Grant, ReadScope, Role};
use saltern_model::automation::Step;
use saltern_model::automation::workflow::{WorkflowChange, WorkflowKind};
use saltern_model::rollout::record::{RolloutExcerpt, Wave};
use saltern_model::rollout::{
    MinionState, RolloutAction, RolloutControl, RolloutRequest, RolloutSpec, RolloutStatus,
    RolloutView, StopReason,
};
use saltern_store::command::{
    AccessCommand, Applied, AutomationCommand, Command, JobCommand, MasterCommand,
};
use saltern_wire::event::Cursor;
use saltern_wire::feature_level::LEVEL;
use saltern_wire::fetch::Revisions;
use saltern_wire::id::TokenId;
use saltern_wire::job::Job;
use saltern_wire::plan::{APPLY_PLAN, PlanId};
use saltern_wire::target::Target;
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
        back_to: None,
        minions: minions.iter().copied().collect(),
        excerpt: RolloutExcerpt::default(),
    };
    let waves = vec![Wave { minions: spec.minions.clone(), ..Wave::default() }];
    Command::Automation(AutomationCommand::StartRollout { spec: Box::new(spec), waves })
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
fn a_restore_stops_a_rollout_and_keeps_its_hold() {
    let storage = TestStorage::memory();
    let mut scene = Scene::new(&storage, &[1, 2]);
    let (jid, open) = scene.wave_job(&[1, 2]);
    scene.step(open).unwrap();
    scene.replica.run(accept_job(jid, 1)).unwrap();

    let recovery = MasterCommand::ForceNewCluster {
        cluster: cluster(),
        ca_certificate_pem: "fresh".into(),
        secret_check: vec![9],
        ca: None,
        level: LEVEL,
        master_list: master_list(2, 1, &[(1, "alpha")]),
    };
    scene.replica.run(Command::Master(recovery)).unwrap();

    let RolloutView { summary, waves, .. } = scene.view();
    assert_eq!((summary.status, summary.held), (RolloutStatus::Stopped, 2));
    assert_eq!(summary.stop.unwrap().reason, StopReason::Restored);
    let states: Vec<_> = waves[0].minions.iter().map(|minion| minion.state).collect();
    assert_eq!(states, [MinionState::Lost, MinionState::Pending]);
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
    assert_refused(start_on(257), "256 rollouts are in progress or still hold minions");

    // A rollout that has been dismissed makes room.
    scene.replica.run(control(scene.id, RolloutControl::Kill)).unwrap();
    scene.replica.run(control(scene.id, RolloutControl::Dismiss)).unwrap();
    scene.replica.run(start(JobId::mint(scene.replica.now, 3), &[257])).unwrap();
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
