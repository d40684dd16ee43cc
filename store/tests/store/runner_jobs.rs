//! Tests that the jobs of a Python runner get around no approval and no pause. The golden script
//! `rules/runner_jobs` has the other cases.

use crate::world::{
    TestReplica, TestStorage, accept_job, bootstrap, job, outcome, record_return, return_parts,
    sign,
};
use crate::{orchestrations, rollouts};
use saltern_model::access::ReadScope;
use saltern_model::automation::reaction::{ActionOutcome, ActionSource};
use saltern_model::automation::runner::{RunnerAction, RunnerWork, StartedRunner};
use saltern_model::automation::step::{Action, Decision};
use saltern_model::automation::{self, AutomationId, DefinitionKind, Step};
use saltern_model::refusal::{AutomationRefusal, RefusalKind};
use saltern_model::rollout::RolloutStatus;
use saltern_store::command::{Applied, AutomationCommand, Command, JobCommand, Reply};
use saltern_wire::event::{Cause, Cursor};
use saltern_wire::freeze::RunSource;
use saltern_wire::job::Job;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{JobId, Ordinal};
use serde_json::json;
use std::collections::BTreeMap;

/// Returns the action that starts the Python runner `shop.run` with the id `jid`.
pub fn call(jid: JobId) -> RunnerAction {
    let call = RunnerCall { function: "shop.run".into(), ..RunnerCall::default() };
    RunnerAction { jid, call, work: RunnerWork::Start }
}

/// Returns the next step of the automation `id`, which takes `action`.
pub fn step(replica: &TestReplica, id: AutomationId, action: Action) -> Step {
    let version = replica.tables.automation(&id).map_or(0, |row| row.version);
    let cause = Cause::of(id.clone());
    let actions = vec![(ActionSource::default(), action)];
    Step {
        id,
        version,
        cursor: Cursor::default(),
        memory: BTreeMap::new(),
        decisions: vec![Decision { cause, skipped: None, actions, occurrences: None }],
        workflow: None,
    }
}

/// Returns the step with which the call `runner` opens `job`.
pub fn job_step(replica: &TestReplica, runner: JobId, job: &Job) -> Step {
    step(replica, AutomationId::of_runner(runner), Action::OpenJob { job: sign(job), batch: None })
}

fn open(replica: &mut TestReplica, runner: JobId, job: &Job) -> Applied {
    let step = job_step(replica, runner, job);
    replica.run(Command::Automation(AutomationCommand::Step(step)))
}

fn replica(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web1", "web2"]);
    replica
}

fn started(replica: &TestReplica, runner: JobId) -> StartedRunner {
    let row = replica.tables.automation(&AutomationId::of_runner(runner)).unwrap();
    let DefinitionKind::Runner(started) = &row.definition.kind else { panic!("not a runner") };
    StartedRunner::clone(started)
}

/// Returns the id of a rollout that has changed `web1`, and needs an approval for `web2`.
fn roll_out_first_wave(replica: &mut TestReplica) -> JobId {
    let id = JobId::mint(replica.now, 1);
    replica.run(rollouts::start_with_approvals(id, &[1, 2])).unwrap();

    let wave = job(replica.now, 2, &[1], 600_000);
    replica.run(rollouts::advance(replica, id, Some(wave.clone()))).unwrap();
    replica.run(accept_job(wave.jid, 1)).unwrap();
    replica.run(record_return(1, return_parts(wave.jid, &outcome("done", true)))).unwrap();
    replica.run(rollouts::advance(replica, id, None)).unwrap();
    id
}

/// Defines a rule, lets it call a runner, and returns the id of that call.
fn call_from_rule(replica: &mut TestReplica) -> JobId {
    let definitions = automation::parse(&json!({ "reactor": [{ "shop": "a.sls" }] })).unwrap();
    let push = AutomationCommand::Push { definitions, based_on: None };
    replica.run(Command::Automation(push)).unwrap();

    let runner = JobId::mint(replica.now, 3);
    let step = step(replica, AutomationId("shop".into()), Action::Runner(Box::new(call(runner))));
    replica.run(Command::Automation(AutomationCommand::Step(step))).unwrap();
    runner
}

#[test]
fn the_runner_of_a_rule_cannot_get_around_the_approval_of_a_wave() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let rollout = roll_out_first_wave(&mut replica);
    let runner = call_from_rule(&mut replica);
    let apply = Job { function: "state.apply".into(), ..job(replica.now, 4, &[2], 60_000) };

    // The rollout's freeze would let the job of an operator pass, and that of the rollout itself.
    let of_wave = replica.tables.workflow(rollout).unwrap().cause("wave 2");
    for cause in [None, Some(of_wave)] {
        let applied = open(&mut replica, runner, &Job { cause, ..apply.clone() });
        let automation = AutomationId::of_runner(runner);
        assert_eq!(applied, Err(AutomationRefusal::MalformedAction { automation }.into()));
    }

    // The job opens only as the rule's, and then the freeze stops its state run.
    let own = Job { cause: started(&replica, runner).cause, ..apply };
    assert_eq!(open(&mut replica, runner, &own), Ok(Reply::Runner(ActionOutcome::Opened(own.jid))));
    let freezes = replica.tables.freezes_of(Ordinal(2));
    assert!(freezes.iter().any(|freeze| freeze.stops(RunSource::of(&own), replica.now)));

    let view = replica.tables.rollout(rollout, &ReadScope::default()).unwrap().unwrap();
    assert_eq!(view.summary.status, RolloutStatus::AwaitingApproval);
}

#[test]
fn the_runner_of_an_orchestration_opens_no_job_while_that_is_paused_or_after_its_end() {
    let storage = TestStorage::memory();
    let mut replica = replica(&storage);
    let jid = JobId::mint(replica.now, 1);
    replica.run(orchestrations::start_command(jid)).unwrap();

    let runner = JobId::mint(replica.now, 2);
    let mut change = orchestrations::first_change(&job(replica.now, 2, &[1], 60_000));
    change.steps[0].actions = vec![(runner, Action::Runner(Box::new(call(runner))))];
    let version = replica.tables.workflows()[0].version;
    replica.run(orchestrations::step_command(jid, version, change)).unwrap();

    let started = started(&replica, runner);
    let [first, second] = [3, 4]
        .map(|slot| Job { cause: started.cause.clone(), ..job(replica.now, slot, &[1], 60_000) });
    let pause = |paused| Command::Job(JobCommand::Pause { jid, paused, by: "ann".into() });

    replica.run(pause(true)).unwrap();
    assert!(replica.tables.is_runner_paused(&started).unwrap());
    assert_eq!(open(&mut replica, runner, &first).unwrap_err().kind(), RefusalKind::Limit);

    replica.run(pause(false)).unwrap();
    let opened = open(&mut replica, runner, &first);
    assert_eq!(opened, Ok(Reply::Runner(ActionOutcome::Opened(first.jid))));

    // A kill during a pause must end the runner's wait.
    replica.run(pause(true)).unwrap();
    replica.run(Command::Job(JobCommand::End { jid, by: "ann".into() })).unwrap();
    assert!(!replica.tables.is_runner_paused(&started).unwrap());
    assert_eq!(open(&mut replica, runner, &second).unwrap_err().kind(), RefusalKind::Conflict);
}
