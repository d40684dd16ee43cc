//! Tests the retention of orchestrations, their limit, and their end at a recovery.

use crate::access::{bearer, create_token};
use crate::clock::{YEAR, compare, confirm};
use crate::world::{
    TestReplica, TestStorage, bootstrap, ca, cluster, job, master_list, outcome, record_return,
    return_parts, set_setting, sign,
};
use saltern_model::access::{Actor, Grant, Role};
use saltern_model::automation::Step;
use saltern_model::automation::orchestration::{
    Ending, OrchestrationChange, OrchestrationStart, OrchestrationStatus, OrchestrationStep,
    SealedPart, StateEntry, StateEvent, StepRecord, StepStatus, StepUpdate, Wait,
};
use saltern_model::automation::runner::{RunnerAction, RunnerWork};
use saltern_model::automation::step::Action;
use saltern_model::automation::workflow::{WorkflowChange, WorkflowKind};
use saltern_store::command::{Applied, AutomationCommand, Command, JobCommand, MasterCommand};
use saltern_store::quota::Account;
use saltern_wire::crypto::PublicKey;
use saltern_wire::event::Cursor;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, ObjectId};
use saltern_wire::job::Job;
use saltern_wire::runner::{Form, RunnerCall};
use saltern_wire::{JobId, LogicalTime};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

pub fn start_work() -> RunnerWork {
    let start = OrchestrationStart {
        form: Form::Sls,
        name: "deploy".into(),
        test: false,
        revisions: Revisions::default(),
    };
    RunnerWork::Orchestrate(Box::new(start))
}

pub fn start_command(jid: JobId) -> Command {
    let call = RunnerCall { function: "state.orchestrate".into(), ..RunnerCall::default() };
    Command::Automation(AutomationCommand::Run(RunnerAction { jid, call, work: start_work() }))
}

/// Returns the change that stores the compiled states, and opens `job` for the first step.
pub fn first_change(job: &Job) -> OrchestrationChange {
    let step = OrchestrationStep {
        id: "ping".into(),
        name: "test.ping".into(),
        function: "salt.function".into(),
        source: "deploy.sls:1".into(),
        status: StepStatus::Running,
        changed: false,
        started: Some(job.opened),
        finished: None,
        jids: vec![job.jid],
        comment: String::new(),
        waits_for: None,
    };
    let wait = Some(Wait::Job { jid: job.jid, deadline: None });
    let record = StepRecord { step, began: Some(Cursor::default()), wait, refusals: Vec::new() };
    let actions = vec![(job.jid, Action::OpenJob { job: sign(job), batch: None })];

    OrchestrationChange {
        stamp: 1,
        key: Some(PublicKey([7; 32])),
        parts: vec![SealedPart(vec![1, 2, 3])],
        is_compiled: true,
        steps: vec![StepUpdate { position: 0, record, actions }],
        ..OrchestrationChange::default()
    }
}

pub fn step_command(jid: JobId, version: u64, change: OrchestrationChange) -> Command {
    Command::Automation(AutomationCommand::Step(Step {
        id: WorkflowKind::Orchestration.id(jid),
        version,
        cursor: Cursor::default(),
        memory: BTreeMap::new(),
        decisions: Vec::new(),
        workflow: Some(Box::new(WorkflowChange::Orchestration(change))),
    }))
}

/// Returns samples of the commands of an orchestration, with the names of their fixture files.
pub fn sample_commands(opened: LogicalTime) -> [(&'static str, Command); 2] {
    let jid = JobId::mint(opened, 8);
    let event = StateEvent { tag: "done".into(), data: json!({}).into(), step: "a".into() };
    let result = StateEntry { tag: "a".into(), entry: json!({}).into(), event: Some(event) };
    let change = OrchestrationChange {
        journal: vec!["{}".into()],
        results: vec![result],
        abandoned: vec![jid],
        blocked: Some("busy".into()),
        ending: Some(Ending::Failed("broken".into())),
        ..first_change(&job(opened, 9, &[2], 60_000))
    };
    [
        ("orchestration_start", start_command(jid)),
        ("orchestration_step", step_command(jid, 7, change)),
    ]
}

fn replica(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web1"]);
    replica
}

fn start_as(replica: &mut TestReplica, name: &str) -> (JobId, Applied) {
    replica.now = replica.now.plus(Duration::from_millis(1));
    let jid = JobId::mint(replica.now, 2);
    let actor = Actor { name: name.into(), role: Role::Admin, token: None };
    (jid, replica.run_as(actor, start_command(jid)))
}

/// Starts an orchestration and its first step. Returns the ids of the orchestration and of the job.
fn start_with_job(replica: &mut TestReplica) -> (JobId, JobId) {
    let (jid, started) = start_as(replica, "ann");
    started.unwrap();

    let cause = Some(replica.tables.workflow(jid).unwrap().cause("ping"));
    let ping = Job { cause, ..job(replica.now, 1, &[1], 60_000) };
    let version = replica.tables.workflows()[0].version;
    replica.run(step_command(jid, version, first_change(&ping))).unwrap();
    (jid, ping.jid)
}

#[test]
fn a_job_and_an_orchestration_never_share_a_jid() {
    let mut replica = replica(&TestStorage::memory());
    let (jid, job_jid) = start_with_job(&mut replica);

    let later = Job { jid, ..job(replica.now, 3, &[1], 60_000) };
    replica.run(Command::Job(JobCommand::Open { job: sign(&later) })).unwrap_err();

    let actor = Actor { name: "ann".into(), role: Role::Admin, token: None };
    replica.run_as(actor, start_command(job_jid)).unwrap_err();
}

/// Adds one row of each kind that an orchestration has, without opening a job.
pub fn add_every_kind_of_row(replica: &mut TestReplica) {
    let (jid, started) = start_as(replica, "ann");
    started.unwrap();

    let mut change = first_change(&job(replica.now, 1, &[1], 60_000));
    change.steps[0].actions.clear();
    change.journal.push("{}".into());
    change.results.push(StateEntry { tag: "a".into(), entry: json!({}).into(), event: None });
    let version = replica.tables.workflows()[0].version;
    replica.run(step_command(jid, version, change)).unwrap();
}

#[test]
fn jobs_are_retained_while_their_orchestration_is_open_and_its_record_as_long_as_a_job() {
    let mut replica = replica(&TestStorage::memory());
    replica.run(set_setting("keep_jobs_seconds", json!(3600))).unwrap();
    let (jid, ping) = start_with_job(&mut replica);
    replica.run(record_return(1, return_parts(ping, &outcome("true", true)))).unwrap();
    let pass_two_hours = |replica: &mut TestReplica| {
        replica.advance_seconds(7200);
        replica.run(Command::Tick).unwrap();
    };

    pass_two_hours(&mut replica);
    assert!(replica.tables.job(&ping).unwrap().is_some());

    replica.run(Command::Job(JobCommand::End { jid, by: "bob".into() })).unwrap();
    replica.run(Command::Tick).unwrap();
    assert!(replica.tables.orchestration(jid).unwrap().is_some());

    pass_two_hours(&mut replica);
    assert_eq!(replica.tables.job(&ping).unwrap(), None);
    assert_eq!(replica.tables.orchestration(jid).unwrap(), None);
    assert_eq!(replica.tables.orchestration_step(jid, 0).unwrap(), None);
}

#[test]
fn the_result_and_the_record_of_a_call_are_retained_while_its_step_waits() {
    let mut replica = replica(&TestStorage::memory());
    replica.run(set_setting("keep_jobs_seconds", json!(3600))).unwrap();
    let (jid, started) = start_as(&mut replica, "ann");
    started.unwrap();

    let child = JobId::mint(replica.now, 3);
    let call = RunnerCall { function: "state.orchestrate".into(), ..RunnerCall::default() };
    let mut change = first_change(&job(replica.now, 1, &[1], 60_000));
    change.steps[0].record.wait = Some(Wait::Runners(vec![(child, call.function.clone())]));
    let action = Action::Runner(Box::new(RunnerAction { jid: child, call, work: start_work() }));
    change.steps[0].actions = vec![(child, action)];
    let version = replica.tables.workflows()[0].version;
    replica.run(step_command(jid, version, change)).unwrap();

    for (ended, is_retained) in [(child, true), (jid, false)] {
        replica.run(Command::Job(JobCommand::End { jid: ended, by: "bob".into() })).unwrap();
        replica.advance_seconds(3 * 3600);
        replica.run(Command::Tick).unwrap();

        assert_eq!(replica.tables.runner_result(&child).unwrap().is_some(), is_retained);
        assert_eq!(replica.tables.orchestration(child).unwrap().is_some(), is_retained);
    }
}

#[test]
fn a_step_whose_revision_is_lost_fails_instead_of_waiting_for_ever() {
    let mut replica = replica(&TestStorage::memory());
    let (jid, started) = start_as(&mut replica, "ann");
    started.unwrap();

    let files = [(Environment::base(), ObjectId([1; 20]))].into();
    let revisions = Some(Revisions { files, ..Revisions::default() });
    let cause = Some(replica.tables.workflow(jid).unwrap().cause("ping"));
    let ping = Job { cause, revisions, ..job(replica.now, 1, &[1], 60_000) };
    let version = replica.tables.workflows()[0].version;
    replica.run(step_command(jid, version, first_change(&ping))).unwrap();

    let refusals = replica.tables.orchestration_step(jid, 0).unwrap().unwrap().refusals;
    assert!(refusals[0].1.to_string().contains("is too old to be used"), "{refusals:?}");
}

#[test]
fn a_recovery_stops_every_orchestration_at_its_step() {
    let mut replica = replica(&TestStorage::memory());
    let (jid, _) = start_with_job(&mut replica);

    let recovery = MasterCommand::ForceNewCluster {
        cluster: cluster(),
        ca_certificate_pem: "fresh".into(),
        secret_check: vec![9],
        ca: ca().public_key(),
        master_list: master_list(2, 1, &[(1, "alpha")]),
    };
    replica.run(Command::Master(recovery)).unwrap();

    let summary = replica.tables.orchestration_summary(jid).unwrap().unwrap();
    let reason = summary.reason.unwrap().to_string();
    let expected = "stopped at step \"ping\" (deploy.sls:1): the cluster was restored or recovered";
    assert_eq!(summary.status, OrchestrationStatus::Stopped);
    assert!(reason.starts_with(expected), "{reason}");
    assert!(replica.tables.workflows().is_empty());
}

#[test]
fn one_operator_leaves_half_of_the_open_workflows_to_others() {
    let mut replica = replica(&TestStorage::memory());
    for _ in 0..500 {
        start_as(&mut replica, "ann").1.unwrap();
    }

    let refused = start_as(&mut replica, "ann").1.unwrap_err().to_string();

    assert!(refused.contains("orchestrations and rollouts that may be open"), "{refused}");
    start_as(&mut replica, "bob").1.unwrap();
    assert!(replica.tables.automations().is_empty(), "an orchestration is not a definition");
}

#[test]
fn a_confirmed_jump_of_the_clocks_ends_no_wait_of_a_step() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    compare(&mut replica, YEAR);
    let (jid, started) = start_as(&mut replica, "ann");
    started.unwrap();

    let ping = job(replica.now, 1, &[1], 60_000);
    let waits_from = |since: LogicalTime| {
        let until = since.plus(Duration::from_secs(600));
        let event = Wait::Event {
            tag: "ready".into(),
            cursor: Cursor::default(),
            seen: Vec::new(),
            has_gap: false,
            missing: Vec::new(),
            missing_count: 1,
            since,
            until,
        };
        [Wait::Job { jid: ping.jid, deadline: Some(until) }, Wait::Retry { until }, event]
    };
    let mut change = first_change(&ping);
    let running = change.steps.remove(0).record;
    for (position, wait) in (0..).zip(waits_from(ping.opened)) {
        let record = StepRecord { wait: Some(wait), ..running.clone() };
        change.steps.push(StepUpdate { position, record, actions: Vec::new() });
    }
    let version = replica.tables.workflows()[0].version;
    replica.run(step_command(jid, version, change.clone())).unwrap();
    let version = replica.tables.workflows()[0].version;

    confirm(&mut replica, YEAR).unwrap();

    // The leader has to read the waits again before it can take another step.
    assert_ne!(replica.tables.orchestration_record(jid).unwrap().unwrap().stamp, change.stamp);
    assert!(replica.run(step_command(jid, version, change)).is_err());
    let wait_at = |position| replica.tables.orchestration_step(jid, position).unwrap()?.wait;
    assert_eq!([0, 1, 2].map(wait_at), waits_from(ping.opened.plus(YEAR)).map(Some));
}

#[test]
fn the_steps_of_an_orchestration_are_charged_to_the_token_that_started_it() {
    let mut replica = replica(&TestStorage::memory());
    replica.run(create_token(1, "ci", Grant::admin(), 3_600_000)).unwrap();
    let actor = bearer(1, "ci");
    let account = Account::Token(actor.token.unwrap());
    let jid = JobId::mint(replica.now, 2);
    replica.run_as(actor, start_command(jid)).unwrap();

    let journal = vec!["x".repeat(50_000)];
    let change = OrchestrationChange { journal, ..OrchestrationChange::default() };
    let version = replica.tables.workflows()[0].version;
    replica.run(step_command(jid, version, change)).unwrap();

    assert!(replica.tables.used_bytes(&account) > 50_000);
}
