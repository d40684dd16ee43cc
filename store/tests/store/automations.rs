//! Tests the fence of automations, their permissions and shares, runner calls and the history.

use crate::archives::unfreeze_cluster;
use crate::world::{
    TestReplica, TestStorage, bootstrap, ca, cluster, digest, fingerprint, job, master_list,
    minion_id, outcome, record_return, return_parts, set_setting, sign, submit_key,
};
use crate::{orchestrations, rollouts};
use saltern_model::access::{Actor, ApiToken, Grant, Role};
use saltern_model::automation::orchestration::RolloutStart;
use saltern_model::automation::reaction::{ActionOutcome, ActionSource, JobEffect, SkipReason};
use saltern_model::automation::runner::{RunnerAction, RunnerWork};
use saltern_model::automation::step::{Action, Decision};
use saltern_model::automation::workflow::{Starter, WorkflowKind};
use saltern_model::automation::{self, Automation, AutomationId, PauseReason, Step};
use saltern_model::event::SentEvent;
use saltern_store::command::{
    AccessCommand, Applied, AutomationCommand, Command, CommandError, Effect, JobCommand,
    MasterCommand, RefusalKind, Reply,
};
use saltern_store::quota::Account;
use saltern_wire::event::{Cause, Cursor, Origin};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, ObjectId};
use saltern_wire::freeze::FreezeOwner;
use saltern_wire::job::{Job, Outcome};
use saltern_wire::opaque::Opaque;
use saltern_wire::runner::{Client, KeyChange, RunnerCall};
use saltern_wire::state_run::{HIGHSTATE_DISABLED, RETCODE_LEFT_OUT};
use saltern_wire::{JobId, Value};
use serde_json::json;
use std::time::Duration;

/// A replica with the minions web1 and db1 (ordinals 1 and 2), and the rule `shop`.
struct World {
    replica: TestReplica,
    storage: TestStorage,
}

fn shop() -> AutomationId {
    AutomationId("shop".into())
}

fn event(revision: u64) -> Cursor {
    Cursor { revision, position: 0 }
}

fn cause(revision: u64) -> Cause {
    Cause {
        rule: shop(),
        event: event(revision),
        tag: "shop".into(),
        earlier_rules: Vec::new(),
        calls: Vec::new(),
        due_ms: None,
        metadata: None,
        step: None,
        payer: None,
    }
}

/// Gives each action a place in one file. Its id is its position.
fn with_sources(actions: Vec<Action>) -> Vec<(ActionSource, Action)> {
    let source = |n: usize| ActionSource {
        file: "a.sls".into(),
        id: Some(n.to_string()),
        ..ActionSource::default()
    };
    actions.into_iter().enumerate().map(|(n, action)| (source(n), action)).collect()
}

fn decision(revision: u64, actions: Vec<Action>) -> Decision {
    Decision {
        cause: cause(revision),
        skipped: None,
        actions: with_sources(actions),
        occurrences: None,
    }
}

fn push(config: &Value, based_on: Option<u64>) -> AutomationCommand {
    AutomationCommand::Push { definitions: automation::parse(config).unwrap(), based_on }
}

fn shop_with(allow: &Value) -> Value {
    json!({ "reactor": [{ "shop": { "files": "a.sls", "allow": allow } }] })
}

fn step_of(row: &Automation, decisions: Vec<Decision>) -> Step {
    let cursor = decisions.iter().map(|each| each.cause.event).fold(row.cursor, Cursor::max);
    let id = row.definition.id.clone();
    Step { id, version: row.version, cursor, memory: Default::default(), decisions, workflow: None }
}

fn sent_events(effects: &[Effect]) -> Vec<SentEvent> {
    let sent = |effect: &Effect| {
        let Effect::Event(event) = effect else { return None };
        Some(SentEvent::clone(event))
    };
    effects.iter().filter_map(sent).collect()
}

/// Adds one row of each kind to the table of automations, without opening a job.
pub fn add_every_kind_of_row(replica: &mut TestReplica) {
    replica.run(Command::Automation(push(&shop_with(&json!({})), None))).unwrap();
    let work = RunnerWork::SendEvent { tag: "done".into(), data: json!({}).into() };
    let call = RunnerAction { jid: JobId::mint(replica.now, 9), call: RunnerCall::default(), work };

    let row = replica.tables.automation(&shop()).unwrap();
    let mut step = step_of(&row, vec![decision(1, vec![Action::Runner(Box::new(call))])]);
    step.memory.insert("phase".into(), Some(Opaque::of(&"calm")));
    replica.run(Command::Automation(AutomationCommand::Step(step))).unwrap();
}

/// Returns the actor and the action of the newest audit entry.
fn last_audit_entry(world: &World) -> (String, String) {
    let entry = world.replica.tables.audit(None, None, 1, &|_| true).unwrap().entries.remove(0);
    (entry.actor, entry.action)
}

#[track_caller]
fn assert_refused(applied: Applied, expected: &str) -> CommandError {
    let error = applied.unwrap_err();
    assert!(error.to_string().contains(expected), "{error}");
    error
}

#[track_caller]
fn assert_failed(outcome: &ActionOutcome, expected: &str) {
    let is_expected =
        matches!(outcome, ActionOutcome::Failed(text) if text.to_string().contains(expected));
    assert!(is_expected, "{outcome:?}");
}

impl World {
    fn new(allow: &Value) -> Self {
        let storage = TestStorage::memory();
        let mut replica = TestReplica::new(&storage);
        replica.run(bootstrap()).unwrap();
        replica.enrol(&["web1", "db1"]);

        let mut world = Self { replica, storage };
        world.run(push(&shop_with(allow), None)).unwrap();
        world
    }

    fn run(&mut self, command: AutomationCommand) -> Applied {
        self.replica.run(Command::Automation(command))
    }

    fn row(&self) -> Automation {
        self.replica.tables.automation(&shop()).unwrap()
    }

    /// Applies a step of the rule at its current version.
    fn step(&mut self, decisions: Vec<Decision>) -> Applied {
        self.run(AutomationCommand::Step(step_of(&self.row(), decisions)))
    }

    fn set_paused(&mut self, paused: bool) {
        self.run(AutomationCommand::SetPaused { id: shop(), paused }).unwrap();
    }

    fn new_jid(&mut self) -> JobId {
        self.replica.now = self.replica.now.plus(Duration::from_millis(1));
        JobId::mint(self.replica.now, 1)
    }

    fn open_job(&mut self, function: &str, ordinals: &[u32]) -> Action {
        let jid = self.new_jid();
        let plain = job(self.replica.now, 1, ordinals, 60_000);
        let job = Job { jid, function: function.into(), cause: Some(cause(1)), ..plain };
        Action::OpenJob { job: sign(&job), batch: None }
    }

    fn pings(&mut self, count: usize) -> Vec<Action> {
        (0..count).map(|_| self.open_job("test.ping", &[1])).collect()
    }

    fn call(&mut self, function: &str, argument: &str, work: RunnerWork) -> RunnerAction {
        let client = if function.starts_with("key.") { Client::Wheel } else { Client::Runner };
        let arguments = vec![argument.into()];
        let call =
            RunnerCall { client, function: function.into(), arguments, ..Default::default() };
        RunnerAction { jid: self.new_jid(), call, work }
    }

    fn accept(&mut self, name: &str) -> Action {
        let keys = vec![(minion_id(name), fingerprint(name))];
        let work = RunnerWork::Keys { change: KeyChange::Accept, keys };
        Action::Runner(Box::new(self.call("key.accept", name, work)))
    }

    fn query(&mut self, url: &str) -> RunnerAction {
        self.call("http.query", url, RunnerWork::Start)
    }

    /// Ends the runner call `jid` with `result`.
    fn finish(&mut self, jid: JobId, result: Result<Value, String>) {
        let runner = self.replica.tables.automation(&AutomationId::of_runner(jid)).unwrap();
        let decisions = vec![decision(0, vec![Action::FinishRunner(result.map(Opaque::from))])];
        self.run(AutomationCommand::Step(step_of(&runner, decisions))).unwrap();
    }

    fn outcomes(&self, revision: u64) -> Vec<ActionOutcome> {
        let records = self.replica.tables.reactions_to(event(revision)).unwrap();
        records.into_iter().flat_map(|record| record.actions).map(|each| each.outcome).collect()
    }

    /// Lets the rule open a job for the minions `ordinals`, in reaction to the event `revision`.
    fn react(&mut self, revision: u64, ordinals: &[u32]) -> JobId {
        let action = self.open_job("test.ping", ordinals);
        self.step(vec![decision(revision, vec![action])]).unwrap();
        let ActionOutcome::Opened(jid) = self.outcomes(revision)[0] else { panic!("not opened") };
        jid
    }

    fn answer(&mut self, jid: JobId, ordinal: u32, success: bool) {
        let returned = record_return(ordinal, return_parts(jid, &outcome("x", success)));
        self.replica.run(returned).unwrap();
    }

    /// Returns what has come of the first job of the reaction to the event `revision`.
    fn effect(&self, revision: u64) -> JobEffect {
        let records = self.replica.tables.reactions_to(event(revision)).unwrap();
        records[0].actions[0].job.clone().unwrap()
    }

    fn is_failing(&self) -> bool {
        self.row().last_error.is_some_and(|error| error.is_current(self.replica.now))
    }

    fn job_count(&self) -> usize {
        self.replica.tables.jobs(None, 1000, false).unwrap().len()
    }

    fn result(&self, jid: JobId) -> ActionOutcome {
        self.replica.tables.runner_result(&jid).unwrap().unwrap()
    }

    fn restart(self) -> Self {
        let Self { replica: TestReplica { tables, next_index, now }, storage } = self;
        tables.flush().unwrap();
        drop(tables);
        Self { replica: TestReplica { tables: storage.open_tables(), next_index, now }, storage }
    }
}

#[test]
fn of_two_steps_from_the_same_row_only_one_acts() {
    let mut world = World::new(&json!({}));
    let row = world.row();
    let [first, second] = ["first", "second"].map(|leader| {
        let mut step = step_of(&row, vec![decision(100, world.pings(1))]);
        step.memory.insert("leader".into(), Some(Opaque::of(&leader)));
        AutomationCommand::Step(step)
    });

    world.run(first).unwrap();
    let mut world = world.restart();
    let refused = assert_refused(world.run(second), "so its step was discarded");

    assert!(refused.kind() == RefusalKind::Conflict);
    assert_eq!((world.job_count(), world.row().cursor), (1, event(100)));
    let memory = world.replica.tables.automation_memory(&shop()).unwrap();
    assert_eq!(Value::from(memory), json!({ "leader": "first" }));
    assert!(matches!(world.outcomes(100)[..], [ActionOutcome::Opened(_)]));
}

#[test]
fn a_pause_an_edit_and_a_new_definition_each_void_a_step() {
    let mut world = World::new(&json!({}));
    let changes: [fn(&mut World); 3] = [
        |world| {
            world.set_paused(true);
            assert_refused(world.step(Vec::new()), "is no longer active at version");
            world.set_paused(false);
        },
        |world| drop(world.run(push(&shop_with(&json!({ "keys": "*" })), None))),
        |world| {
            world.run(push(&json!({}), None)).unwrap();
            world.run(push(&shop_with(&json!({})), None)).unwrap();
        },
    ];

    for change in changes {
        let step = step_of(&world.row(), vec![decision(100, world.pings(1))]);
        change(&mut world);

        assert_refused(world.run(AutomationCommand::Step(step)), "its step was discarded");
    }
    assert_eq!(world.job_count(), 0);
}

#[test]
fn an_edit_keeps_the_cursor_and_a_deletion_forgets_the_memory() {
    let mut world = World::new(&json!({}));
    let mut step = step_of(&world.row(), vec![decision(100, Vec::new())]);
    step.memory.extend((0..100).map(|n| (format!("web{n}"), Some(json!(n).into()))));
    world.run(AutomationCommand::Step(step)).unwrap();
    let before = world.row();
    let version = world.replica.tables.definitions_version();

    // Pushing the same definitions changes nothing.
    world.run(push(&shop_with(&json!({})), Some(version))).unwrap();
    assert_eq!((world.row(), world.replica.tables.definitions_version()), (before, version));

    let edited = shop_with(&json!({ "keys": "*" }));
    world.run(push(&edited, Some(version))).unwrap();
    assert_eq!(world.row().cursor, event(100));
    let memory = world.replica.tables.automation_memory_value(&shop(), "web7").unwrap();
    assert_eq!(memory, Some(json!(7)));
    assert_refused(world.run(push(&json!({}), Some(version))), "another push has changed");

    world.run(push(&json!({}), None)).unwrap();
    let pause = AutomationCommand::SetPaused { id: shop(), paused: true };
    assert_refused(world.run(pause), "no automation is defined under the name \"shop\"");
    world.run(push(&edited, None)).unwrap();
    assert_eq!(world.row().cursor, Cursor::after_entry(world.replica.next_index - 1));
    assert!(world.replica.tables.automation_memory(&shop()).unwrap().is_empty());
}

#[test]
fn a_paused_rule_stays_paused_when_it_gets_phases() {
    let mut world = World::new(&json!({}));
    world.set_paused(true);

    let phased = json!({ "reactor_phases": { "shop": { "phases": { "calm": [] } } } });
    world.run(push(&phased, None)).unwrap();

    assert!(world.row().paused.is_some());
}

#[test]
fn a_lasting_problem_fails_one_action_and_the_rule_goes_on() {
    let mut world = World::new(&json!({ "functions": "test.*", "targets": "web*" }));
    world.replica.run(submit_key("web2")).unwrap();
    let forged = RunnerWork::SendEvent { tag: "salt/key".into(), data: json!({}).into() };
    let actions = vec![
        world.open_job("cmd.run", &[1]),
        world.open_job("test.ping", &[1, 2]),
        world.open_job("test.ping", &[]),
        world.accept("web2"),
        Action::Runner(Box::new(world.query("https://example.com/"))),
        Action::Fail("a.sls:3: broken".into()),
        Action::FinishRunner(Ok(Value::Null.into())),
        Action::Runner(Box::new(world.call("event.send", "salt/key", forged))),
        world.open_job("test.ping", &[1]),
    ];
    let skipped = Decision { skipped: Some(SkipReason::MaxAge), ..decision(101, Vec::new()) };

    world.step(vec![decision(100, actions), skipped]).unwrap();

    let outcomes = world.outcomes(100);
    for (outcome, expected) in outcomes.iter().zip([
        "(allowed functions: test.*); change the reaction file, or the rule's `allow`",
        "rule shop is not allowed to access db1",
        "the target matches no accepted minion",
        "is not allowed to change the key of web2 (allowed keys: none)",
        "(allowed urls: none)",
        "a.sls:3: broken",
        "proposed a malformed action",
        "salt/key",
    ]) {
        assert_failed(outcome, expected);
    }
    assert!(matches!(outcomes[8], ActionOutcome::Opened(_)));

    let row = world.row();
    assert_eq!((row.cursor, row.counts.acted, row.counts.failed), (event(101), 1, 8));
    assert_eq!(row.counts.skipped[&SkipReason::MaxAge], 1);
    assert_eq!(row.last_error.unwrap().event, event(100));
}

#[test]
fn a_gap_is_reported_as_the_last_failure() {
    let mut world = World::new(&json!({}));
    let gap = Decision { skipped: Some(SkipReason::Gap), ..decision(100, Vec::new()) };

    world.step(vec![gap]).unwrap();

    let message = world.row().last_error.unwrap().message.to_string();
    assert!(message.contains("events were deleted before the rule had read them"), "{message}");
}

#[test]
fn a_passing_problem_refuses_the_whole_step() {
    let mut world = World::new(&json!({}));
    let taken = world.open_job("test.ping", &[1]);
    world.step(vec![decision(100, vec![taken.clone()])]).unwrap();
    let before = world.row();
    let fresh = world.open_job("test.ping", &[1]);

    for (second, expected) in [(taken, "already exists"), (fresh.clone(), "is already in use")] {
        let applied = world.step(vec![decision(101, vec![fresh.clone(), second])]);

        assert!(assert_refused(applied, expected).kind() == RefusalKind::Limit);
        assert_eq!((world.row(), world.job_count()), (before.clone(), 1));
    }

    let too_many = (0..257).map(|n| decision(101 + n, Vec::new())).collect();
    assert_refused(world.step(too_many), "actions or events; this is a bug");
}

#[test]
fn an_old_revision_delays_a_job_but_fails_a_plan() {
    let mut world = World::new(&json!({}));
    let mut react_with = |function: &str| {
        let files = [(Environment::new("base").unwrap(), ObjectId([1; 20]))].into();
        let revisions = Some(Revisions { files, ..Revisions::default() });
        let plain = job(world.replica.now, 1, &[1], 60_000);
        let job = Job { function: function.into(), cause: Some(cause(100)), revisions, ..plain };
        world.step(vec![decision(100, vec![Action::OpenJob { job: sign(&job), batch: None }])])
    };

    let refused = assert_refused(react_with("state.apply"), "is too old to be used");
    assert!(refused.kind() == RefusalKind::Limit);
    react_with("state.apply_plan").unwrap();

    assert_failed(&world.outcomes(100)[0], "is too old to be used");
    assert_eq!((world.job_count(), world.row().cursor), (0, event(100)));
}

#[test]
fn a_rule_leaves_open_jobs_to_other_rules_and_to_operators() {
    let mut world = World::new(&json!({}));
    world.replica.run(set_setting("open_jobs_max", json!(8))).unwrap();
    let other = AutomationId("other".into());
    assert_eq!(world.replica.tables.free_job_slots(&shop()), 3);

    let pings = world.pings(3);
    world.step(vec![decision(100, pings)]).unwrap();
    let mut world = world.restart();
    let slots = [shop(), other].map(|id| world.replica.tables.free_job_slots(&id));
    assert_eq!(slots, [0, 2]);

    // The rule waits until one of its jobs has finished.
    let waiting = vec![decision(101, world.pings(1))];
    assert_refused(world.step(waiting.clone()), "has used up its share of open jobs");
    let ActionOutcome::Opened(jid) = world.outcomes(100)[0] else { panic!("not opened") };
    world.replica.run(record_return(1, return_parts(jid, &outcome("true", true)))).unwrap();
    world.step(waiting).unwrap();

    // A reaction that could never fit does not block the rule.
    let pings = world.pings(4);
    world.step(vec![decision(102, pings)]).unwrap();
    assert_failed(&world.outcomes(102)[0], "jobs that one rule may have open");
}

#[test]
fn a_wheel_call_changes_keys_and_sends_salts_events() {
    let mut world = World::new(&json!({ "keys": "web*" }));
    world.replica.run(submit_key("web2")).unwrap();
    let step = step_of(&world.row(), vec![decision(100, vec![world.accept("web2")])]);

    let applied = world.replica.apply(Command::Automation(AutomationCommand::Step(step)));

    let ActionOutcome::Returned { jid, .. } = world.outcomes(100)[0] else { panic!("no result") };
    let [new, ret] = &sent_events(&applied.effects)[..] else { panic!("{applied:?}") };
    assert_eq!(new.tag, format!("salt/wheel/{jid}/new"));
    assert_eq!((&ret.origin, &ret.cause), (&Origin::Automation(shop()), &Some(cause(100))));
    assert_eq!(
        ret.data.decode_opaque_or_note(),
        json!({
            "fun": "wheel.key.accept", "jid": jid, "user": "Reactor", "fun_args": ["web2"],
            "return": { "minions": ["web2"] }, "success": true,
        })
    );
    assert_eq!(last_audit_entry(&world), ("rule shop".into(), "key.accept".into()));

    // The rule can recognise the key's event as its own work.
    let second = Cursor { revision: applied.index, position: 1 };
    let key_event = world.replica.tables.event(second).unwrap().unwrap();
    assert_eq!((key_event.tag.as_str(), key_event.cause), ("salt/key", Some(cause(100))));
}

#[test]
fn a_started_runner_ends_once_and_its_rule_gets_the_result() {
    let mut world = World::new(&json!({ "urls": "https://example.com/" }));
    let call = world.query("https://example.com/hook");
    let jid = call.jid;
    world.step(vec![decision(100, vec![Action::Runner(Box::new(call))])]).unwrap();
    assert_eq!(world.result(jid), ActionOutcome::Started(jid));
    let rule_version = world.row().version;

    // A push of definitions leaves the call alone.
    world.run(push(&shop_with(&json!({ "urls": "https://example.com/" })), None)).unwrap();
    let runner = world.replica.tables.automation(&AutomationId::of_runner(jid)).unwrap();
    let finish = vec![decision(0, vec![Action::FinishRunner(Err("status 500".into()))])];
    let finish = AutomationCommand::Step(step_of(&runner, finish));
    let applied = world.replica.apply(Command::Automation(finish.clone()));

    let [ret] = &sent_events(&applied.effects)[..] else { panic!("{applied:?}") };
    assert_eq!(
        (&ret.tag, &ret.data.decode_opaque_or_note()["success"]),
        (&format!("salt/run/{jid}/ret"), &json!(false))
    );
    assert_refused(world.run(finish), "its step was discarded");
    assert_failed(&world.result(jid), "status 500");
    assert_failed(&world.outcomes(100)[0], "status 500");
    assert_eq!((world.row().counts.failed, world.row().version), (1, rule_version));
    assert_eq!(world.replica.tables.automations().len(), 1);
}

#[test]
fn a_glob_allows_no_runner_that_gives_a_limited_token_access_to_the_master() {
    let cases: [(&str, &[&str], &str, bool); 9] = [
        ("*", &[], "salt.cmd", false),
        ("salt.*", &[], "salt.cmd", false),
        ("salt.cmd", &[], "salt.cmd", false),
        ("salt.*", &["saltern_master"], "salt.cmd", true),
        ("shop.*", &["saltern_master"], "salt.cmd", false),
        ("*", &[], "http.update_ca_bundle", false),
        ("sdb.*", &[], "sdb.get", false),
        ("sdb.get", &[], "sdb.get", true),
        ("*", &[], "shop.run", true),
    ];
    for (pattern, targets, function, is_allowed) in cases {
        let mut world = World::new(&json!({}));
        let token = ApiToken::from_random([1; 40]);
        let grant = Grant {
            runners: vec![pattern.into()],
            targets: targets.iter().map(ToString::to_string).collect(),
            ..Grant::from_role(Role::Operator)
        };
        let id = token.id;
        let public_key = token.public_key();
        let name = "ci".into();
        let create = AccessCommand::Create { id, public_key, name, grant, ttl_ms: 60_000 };
        world.replica.run(Command::Access(create)).unwrap();

        let ci = Actor { name: "ci".into(), role: Role::Operator, token: Some(id) };
        let run = AutomationCommand::Run(world.call(function, "1", RunnerWork::Start));
        let applied = world.replica.run_as(ci, Command::Automation(run));

        if is_allowed {
            assert!(applied.is_ok(), "{pattern} for {function}: {applied:?}");
        } else {
            assert_refused(applied, "not allowed to start the runner");
        }
    }
}

#[test]
fn a_token_calls_runners_under_its_own_grant_until_it_is_revoked() {
    let mut world = World::new(&json!({}));
    let token = ApiToken::from_random([1; 40]);
    let grant = Grant { runners: vec!["test.*".into()], ..Grant::from_role(Role::Operator) };
    let id = token.id;
    let public_key = token.public_key();
    let create = AccessCommand::Create { id, public_key, name: "ci".into(), grant, ttl_ms: 60_000 };
    world.replica.run(Command::Access(create)).unwrap();
    let ci = Actor { name: "ci".into(), role: Role::Admin, token: Some(id) };
    let start = |world: &mut World, function: &str| {
        let run = AutomationCommand::Run(world.call(function, "1", RunnerWork::Start));
        world.replica.run_as(ci.clone(), Command::Automation(run))
    };

    assert_refused(start(&mut world, "fileserver.update"), "not allowed to start the runner");
    let command = Command::Automation(push(&json!({}), None));
    assert_refused(world.replica.run_as(ci.clone(), command), "needs the role admin");

    // One token gets half of the calls that may be in progress.
    let mut jids = Vec::new();
    while let Ok(Reply::Runner(ActionOutcome::Started(jid))) = start(&mut world, "test.sleep") {
        jids.push(jid);
    }
    assert_eq!(jids.len(), 500);
    assert_refused(start(&mut world, "test.sleep"), "runner calls that may be in progress");

    // Only a call that a master has claimed outlives the token.
    let claimed = world.replica.tables.automation(&AutomationId::of_runner(jids[0])).unwrap();
    world.run(AutomationCommand::Step(step_of(&claimed, Vec::new()))).unwrap();
    world.replica.run(Command::Access(AccessCommand::Revoke { id })).unwrap();
    assert_eq!(world.result(jids[0]), ActionOutcome::Started(jids[0]));
    assert_failed(&world.result(jids[1]), "its token expired or was revoked");
}

#[test]
fn only_failed_actions_are_retried_and_only_once() {
    let mut world = World::new(&json!({}));
    let actions = vec![Action::Fail("broken".into()), world.open_job("test.ping", &[1])];
    world.step(vec![decision(100, actions)]).unwrap();
    let retry = |world: &mut World, revision: u64, count: usize| {
        let actions = with_sources(world.pings(count));
        world.run(AutomationCommand::Retry { id: shop(), cause: cause(revision), actions })
    };

    assert_refused(retry(&mut world, 99, 1), "has no recorded reaction to event 99.0");
    assert_refused(retry(&mut world, 100, 2), "cannot retry 1, because it has not failed");
    retry(&mut world, 100, 1).unwrap();
    assert_refused(retry(&mut world, 100, 1), "or another retry has run it");

    assert_eq!(world.job_count(), 2);
    assert!(matches!(
        world.outcomes(100)[..],
        [ActionOutcome::Opened(_), ActionOutcome::Opened(_)]
    ));
}

#[test]
fn a_retry_does_not_lift_the_window_of_a_job_in_the_next_log_entry() {
    let [apart, together] = [1, 2].map(|entries_per_call| {
        let mut world = World::new(&json!({}));
        let config = json!({
            "windows": { "night": { "cron": "0 2 * * *", "seconds": 7200 } },
            "reactor": [{ "shop": { "files": "a.sls", "window": "night" } }],
        });
        world.run(push(&config, None)).unwrap();

        let retry = AutomationCommand::Retry { id: shop(), cause: cause(99), actions: Vec::new() };
        let mut batch = job(world.replica.now, 1, &[1], 60_000);
        batch.batched = true;
        batch.cause = Some(cause(100));
        let policy = saltern_model::batch::BatchPolicy {
            size: "1".parse().unwrap(),
            wait_ms: 0,
            failhard: false,
            slot_timeout_ms: 60_000,
            ordered: false,
        };
        let open = JobCommand::OpenBatch { job: sign(&batch), policy };
        let entries = [Command::Automation(retry), Command::Job(open)]
            .map(|command| world.replica.command_entry(command));

        for call in entries.chunks(entries_per_call) {
            world.replica.tables.apply(call).unwrap();
        }
        assert!(world.replica.tables.open_jobs().contains(&batch.jid));
        digest(&world.replica.tables)
    });

    assert_eq!(apart, together);
}

#[test]
fn a_job_counts_as_failed_once_at_its_first_failed_minion() {
    let mut world = World::new(&json!({}));
    let jid = world.react(100, &[1, 2]);
    let version = world.row().version;
    assert_eq!(world.effect(100), JobEffect::Running);

    world.answer(jid, 1, false);
    assert_eq!(world.row().counts.failed, 1);
    let listed = world.replica.tables.search_jobs(None, 9, &Default::default(), |_| true).unwrap();
    assert_eq!(listed.len(), 1, "the job's row was rewritten, but it is the same job");
    let mut world = world.restart();
    world.answer(jid, 2, false);

    let row = world.row();
    assert_eq!((row.counts.failed, row.version), (1, version));
    let message = row.last_error.unwrap().message.to_string();
    assert!(message.starts_with(&format!("job {jid} failed on web1")), "{message}");
    assert!(matches!(world.effect(100), JobEffect::Failed(_)));
}

#[test]
fn an_expired_job_counts_as_failed_and_a_killed_one_does_not() {
    let mut world = World::new(&json!({}));
    let killed = world.react(100, &[1]);
    world.replica.run(Command::Job(JobCommand::End { jid: killed, by: "ann".into() })).unwrap();
    let expired = world.react(101, &[2]);

    for _ in 0..40 {
        world.replica.advance_seconds(3);
        world.replica.apply(Command::Tick);
    }

    assert_eq!((world.row().counts.failed, world.effect(100)), (1, JobEffect::Withdrawn));
    let message = world.row().last_error.unwrap().message.to_string();
    assert!(message.starts_with(&format!("job {expired} expired for db1")), "{message}");
}

#[test]
fn a_rule_fails_until_its_jobs_succeed_on_the_minions_where_they_failed() {
    let mut world = World::new(&json!({}));

    for (revision, ordinal, success, is_failing) in [
        (100, 1, false, true),
        (101, 2, false, true),
        (102, 2, true, true),
        (103, 1, true, false),
        (104, 1, false, true),
    ] {
        let jid = world.react(revision, &[ordinal]);
        world.answer(jid, ordinal, success);
        assert_eq!(world.is_failing(), is_failing, "after event {revision}");
    }
    assert_eq!(world.effect(103), JobEffect::Succeeded);
}

#[test]
fn a_success_from_before_a_failure_does_not_resolve_it() {
    let mut world = World::new(&json!({}));
    let slow = world.react(100, &[1, 2]);
    world.answer(slow, 1, true);
    let later = world.react(101, &[1]);
    world.answer(later, 1, false);

    world.answer(slow, 2, true);

    assert!(world.is_failing());
}

#[test]
fn a_freeze_fails_a_rule_but_not_a_schedule_and_a_disabled_highstate_fails_both() {
    let mut world = World::new(&json!({}));
    let mut config = shop_with(&json!({}));
    config["schedule"] =
        json!({ "nightly": { "function": "state.apply", "tgt": "*", "hours": 24 } });
    world.run(push(&config, None)).unwrap();
    let nightly = AutomationId("nightly".into());

    // Returns whether `id` is failing after a job with these outcomes on the two minions.
    let mut is_failing_after = |id: &AutomationId, outcomes: [&Outcome; 2]| {
        world.replica.advance_seconds(1);
        let plain = job(world.replica.now, 1, &[1, 2], 60_000);
        let cause = Some(Cause::of(id.clone()));
        let job = Job { function: "state.apply".into(), cause, ..plain };
        world.replica.run(Command::Job(JobCommand::Open { job: sign(&job) })).unwrap();
        for (ordinal, returned) in (1..).zip(outcomes) {
            world.replica.record(ordinal, return_parts(job.jid, returned));
        }

        let error = world.replica.tables.automation(id).unwrap().last_error;
        let is_failing = error.is_some_and(|error| error.is_current(world.replica.now));
        assert_eq!(world.replica.tables.is_failure_of_automation(job.jid).unwrap(), is_failing);
        is_failing
    };

    let left_out = Outcome { retcode: RETCODE_LEFT_OUT, ..outcome("Left out: frozen", false) };
    let (good, bad) = (outcome("x", true), outcome("x", false));
    assert!(is_failing_after(&shop(), [&left_out, &good]));
    assert!(!is_failing_after(&nightly, [&left_out, &good]));

    // A minion that is left out hides neither the failure nor the recovery of another.
    assert!(is_failing_after(&nightly, [&left_out, &bad]));
    assert!(!is_failing_after(&nightly, [&left_out, &good]));

    let value = json!({"name": HIGHSTATE_DISABLED, "result": "False"});
    let disabled = Outcome { value, ..left_out.clone() };
    assert!(is_failing_after(&shop(), [&disabled, &good]));
    assert!(is_failing_after(&nightly, [&left_out, &disabled]));
    assert!(!is_failing_after(&nightly, [&left_out, &good]));
    assert!(is_failing_after(&nightly, [&disabled, &good]));

    let error = world.replica.tables.automation(&nightly).unwrap().last_error.unwrap();
    assert!(error.message.to_string().contains("web1, because its highstate is disabled"));
}

#[test]
fn a_failed_job_is_retried_once_on_each_minion_where_it_has_failed() {
    let mut world = World::new(&json!({}));
    let jid = world.react(100, &[1, 2]);
    let retry = |world: &mut World, ordinals: &[u32]| {
        let actions = with_sources(vec![world.open_job("test.ping", ordinals)]);
        world.run(AutomationCommand::Retry { id: shop(), cause: cause(100), actions })
    };

    // The second minion may still be running the job.
    world.answer(jid, 1, false);
    assert_refused(retry(&mut world, &[1, 2]), "because it has not failed");
    retry(&mut world, &[1]).unwrap();
    assert!(matches!(world.effect(100), JobEffect::Retried(_)));
    let mut world = world.restart();
    assert_refused(retry(&mut world, &[1]), "or another retry has run it");

    world.answer(jid, 2, false);
    assert!(matches!(world.effect(100), JobEffect::Failed(_)));
    retry(&mut world, &[2]).unwrap();
    assert_eq!(world.job_count(), 3);
}

/// Returns a world whose rule has reacted to reactions until it has paused itself.
fn world_after_a_loop() -> World {
    let mut world = World::new(&json!({}));
    let mut next_event = 100..;
    let mut react_to_250 = |world: &mut World| {
        let decisions = next_event.by_ref().take(250).map(|revision| Decision {
            cause: Cause { earlier_rules: vec![shop()], ..cause(revision) },
            ..decision(
                revision,
                vec![Action::SendEvent { tag: "shop".into(), data: json!({}).into() }],
            )
        });
        world.step(decisions.collect()).unwrap();
    };

    // The count begins again after ten minutes.
    react_to_250(&mut world);
    world.replica.advance_seconds(601);
    (0..39).for_each(|_| react_to_250(&mut world));
    assert_eq!(world.row().paused, None);
    react_to_250(&mut world);
    world
}

#[test]
fn a_rule_that_keeps_reacting_to_reactions_pauses_itself() {
    let mut world = world_after_a_loop();

    let paused = world.row();
    assert_eq!(paused.paused.unwrap().reason, PauseReason::Loop);
    assert_eq!(last_audit_entry(&world), ("rule shop".into(), "automation.pause".into()));
    world.set_paused(false);
    assert_eq!(world.row().cursor, paused.cursor, "no event is lost");
}

#[test]
fn a_rule_that_has_paused_itself_holds_its_ordered_jobs() {
    let mut world = world_after_a_loop();
    let job = job(world.replica.now, 1, &[1], 60_000);
    let jid = job.jid;

    world.replica.run(crate::order::open_ordered("shop", job)).unwrap();

    assert!(world.replica.tables.is_held_by_pause(&jid));
    world.set_paused(false);
    assert!(!world.replica.tables.is_held_by_pause(&jid));
}

/// Recovers the cluster, and returns the position after that log entry.
fn recover(world: &mut World) -> Cursor {
    let recovery = MasterCommand::ForceNewCluster {
        cluster: cluster(),
        ca_certificate_pem: "fresh".into(),
        secret_check: vec![9],
        ca: ca().public_key(),
        master_list: master_list(2, 1, &[(1, "alpha")]),
    };
    world.replica.run(Command::Master(recovery)).unwrap();
    Cursor::after_entry(world.replica.next_index - 1)
}

#[test]
fn a_recovery_freezes_every_rule_which_then_continues_from_the_recovery() {
    let mut world = World::new(&json!({ "urls": "*" }));
    let call = world.query("https://example.com/");
    let jid = call.jid;
    world.step(vec![decision(2, vec![Action::Runner(Box::new(call))])]).unwrap();

    let recovered = recover(&mut world);
    assert_failed(&world.result(jid), "the result is unknown, because the cluster was restored");
    let mut world = world.restart();
    assert!(world.step(Vec::new()).is_err(), "the fence refuses the steps of a frozen rule");

    world.replica.run(unfreeze_cluster()).unwrap();
    assert_eq!(world.row().cursor, recovered);
    let newest = world.replica.tables.reactions_of(&shop(), None, 1).unwrap().remove(0);
    assert_eq!((newest.tag.as_str(), newest.skipped), ("salt/gap", Some(SkipReason::Gap)));
    world.step(Vec::new()).unwrap();
    assert_refused(world.replica.run(unfreeze_cluster()), "no restore or recovery has frozen");
}

#[test]
fn a_pause_outlasts_a_recovery_and_the_end_of_its_freeze() {
    let mut world = World::new(&json!({}));
    world.set_paused(true);
    let pause = world.row().paused;

    recover(&mut world);
    world.replica.run(unfreeze_cluster()).unwrap();

    assert!(pause.is_some());
    assert_eq!(world.row().paused, pause);
}

#[test]
fn a_rule_that_has_paused_itself_stays_paused_after_a_recovery() {
    let mut world = world_after_a_loop();
    let pause = world.row().paused;

    recover(&mut world);
    world.replica.run(unfreeze_cluster()).unwrap();

    assert_eq!(world.row().paused, pause);
    assert_eq!(pause.unwrap().reason, PauseReason::Loop);
}

#[test]
fn the_freeze_of_a_recovery_covers_later_minions_and_later_definitions() {
    let mut world = World::new(&json!({}));
    recover(&mut world);

    world.replica.enrol(&["new1"]);
    world.run(push(&json!({ "peer": { "web1": ["test.ping"] } }), None)).unwrap();

    let tables = &world.replica.tables;
    let freezes = tables.freezes_of(tables.ordinal_of(&minion_id("new1")).unwrap());
    assert_eq!((freezes.len(), &freezes[0].owner), (1, &FreezeOwner::Restore));
    assert!(tables.frozen().is_empty(), "the jobs of operators still run");
    assert!(tables.peer_permissions().is_err());
}

#[test]
fn the_history_is_read_in_pages_and_expires_with_the_events() {
    let mut world = World::new(&json!({}));
    let timed = decision(0, vec![Action::Fail("broken".into())]);
    let decisions = (100..105).map(|revision| decision(revision, Vec::new()));
    world.step(decisions.chain([timed]).collect()).unwrap();
    let before = digest(&world.replica.tables);
    let mut world = world.restart();
    assert_eq!(digest(&world.replica.tables), before);

    let page = |world: &World, before: Option<Cursor>, limit: usize| -> Vec<u64> {
        let records = world.replica.tables.reactions_of(&shop(), before, limit).unwrap();
        records.iter().map(|record| record.event.revision).collect()
    };
    assert_eq!(page(&world, None, 2), [104, 103]);
    assert_eq!(page(&world, Some(event(103)), 9), [102, 101, 100], "time alone leaves no record");

    world.replica.advance_seconds(2 * 86_400);
    world.replica.run(Command::Tick).unwrap();
    assert!(page(&world, None, 9).is_empty());
    assert!(world.replica.tables.reactions_to(event(100)).unwrap().is_empty());
}

#[test]
fn the_memory_of_an_automation_is_bounded() {
    let mut world = World::new(&json!({}));
    let mut step = step_of(&world.row(), Vec::new());
    step.memory.extend((0..=200_000).map(|n| (n.to_string(), Some(Value::Null.into()))));

    assert_refused(world.run(AutomationCommand::Step(step)), "values; shorten its once_within");
    assert!(world.replica.tables.automation_memory(&shop()).unwrap().is_empty());
}

#[test]
fn a_large_history_loses_only_its_oldest_rows() {
    let mut world = World::new(&json!({ "urls": "*" }));
    world.replica.run(set_setting("keep_events_bytes", json!(1 << 20))).unwrap();
    world.step(vec![decision(100, Vec::new())]).unwrap();
    let finish_call = |world: &mut World, kibibytes: usize| {
        let call = world.query("https://example.com/");
        let jid = call.jid;
        world.run(AutomationCommand::Run(call)).unwrap();
        world.finish(jid, Ok("x".repeat(kibibytes * 1024).into()));
        jid
    };
    let is_kept = |world: &World, jid| world.replica.tables.runner_result(&jid).unwrap().is_some();

    // The history may have 256 KiB, and its size is remembered across a restart.
    let [first, second] = [100, 100].map(|kibibytes| finish_call(&mut world, kibibytes));
    assert_eq!(world.replica.tables.reactions_of(&shop(), None, 9).unwrap().len(), 1);
    let mut world = world.restart();
    let third = finish_call(&mut world, 100);

    assert_eq!([first, second, third].map(|jid| is_kept(&world, jid)), [false, true, true]);
    assert!(world.replica.tables.reactions_of(&shop(), None, 9).unwrap().is_empty());
    assert_eq!(world.row().cursor, event(100), "the rule does not depend on its history");

    // The newest result stays, even if it alone is too large.
    let large = finish_call(&mut world, 256);
    assert_eq!([second, third, large].map(|jid| is_kept(&world, jid)), [false, false, true]);
}

#[test]
fn a_rule_leaves_runner_calls_to_other_rules_and_to_operators() {
    let mut world = World::new(&json!({}));
    let both = json!({ "reactor": [{ "shop": "a.sls" }, { "other": "a.sls" }] });
    world.run(push(&both, None)).unwrap();
    let mut next_event = 100..;
    let mut start = |world: &mut World, rule: &str, count: usize| {
        let calls = (0..count).map(|_| world.call("test.sleep", "1", RunnerWork::Start));
        let actions = calls.map(|call| Action::Runner(Box::new(call))).collect();
        let decisions = vec![decision(next_event.next().unwrap(), actions)];
        let row = world.replica.tables.automation(&AutomationId(rule.into())).unwrap();
        world.run(AutomationCommand::Step(step_of(&row, decisions)))
    };

    // Rules share 750 calls, of which one rule gets half.
    start(&mut world, "shop", 250).unwrap();
    start(&mut world, "shop", 125).unwrap();
    let before = world.row();
    let refused = assert_refused(start(&mut world, "shop", 1), "rule shop has used up its share");
    assert!(refused.kind() == RefusalKind::Limit);
    assert_eq!(world.row(), before, "the event waits");

    // The rule continues when one of its calls has ended.
    let ActionOutcome::Started(jid) = world.outcomes(100)[0] else { panic!("not started") };
    world.finish(jid, Ok(Value::Null));
    start(&mut world, "shop", 1).unwrap();

    assert_refused(start(&mut world, "other", 189), "rule other has used up its share");
    start(&mut world, "other", 188).unwrap();
    let by_operator = world.call("test.sleep", "1", RunnerWork::Start);
    world.run(AutomationCommand::Run(by_operator)).unwrap();
}

#[test]
fn a_cursor_moves_without_a_step_only_forwards_and_only_at_its_version() {
    let mut world = World::new(&json!({}));
    let version = world.row().version;
    let move_to = |revision: u64| {
        let deleted = (AutomationId("deleted".into()), version, event(revision));
        AutomationCommand::MoveCursors(vec![deleted, (shop(), version, event(revision))])
    };

    world.run(move_to(500)).unwrap();
    world.run(move_to(400)).unwrap();
    assert_eq!((world.row().cursor, world.row().version), (event(500), version));

    world.set_paused(true);
    world.run(move_to(600)).unwrap();
    assert_eq!(world.row().cursor, event(500));
    assert_eq!(last_audit_entry(&world).1, "automation.pause");
}

#[test]
fn a_reaction_and_its_runner_call_are_charged_to_the_sender_of_the_event() {
    let mut world = World::new(&json!({ "urls": "https://example.com/" }));
    let used =
        |world: &World, name: &str| world.replica.tables.used_bytes(&Account::Webhook(name.into()));
    let paid_by = |name: &str, revision, actions| Decision {
        cause: Cause { payer: Some(Box::new(Origin::Webhook(name.into()))), ..cause(revision) },
        ..decision(revision, actions)
    };

    let query = world.query("https://example.com/a");
    let jid = query.jid;
    let noisy = paid_by("noisy", 100, world.pings(20));
    let quiet = paid_by("quiet", 101, vec![Action::Runner(Box::new(query))]);
    world.step(vec![noisy, quiet]).unwrap();
    assert_eq!(world.outcomes(101), [ActionOutcome::Started(jid)]);
    assert!(used(&world, "noisy") > 10_000, "{}", used(&world, "noisy"));
    assert!((1..5_000).contains(&used(&world, "quiet")), "{}", used(&world, "quiet"));

    world.finish(jid, Ok("x".repeat(50_000).into()));
    assert!(used(&world, "quiet") > 50_000, "{}", used(&world, "quiet"));
}

/// Returns a rollout for both minions.
fn new_rollout(world: &mut World) -> RolloutStart {
    let command = rollouts::start(world.new_jid(), &[1, 2]);
    let Command::Automation(AutomationCommand::StartRollout { spec, waves }) = command else {
        panic!("{command:?} starts no rollout");
    };
    RolloutStart { spec: *spec, waves }
}

/// Lets the rule start an orchestration. Returns its id, and the steps with which two leaders would
/// each start a rollout for it.
fn rival_rollout_steps(world: &mut World) -> (JobId, [Command; 2]) {
    let call = world.call("state.orchestrate", "deploy", orchestrations::start_work());
    let jid = call.jid;
    world.step(vec![decision(2, vec![Action::Runner(Box::new(call))])]).unwrap();
    let row = world.replica.tables.automation(&WorkflowKind::Orchestration.id(jid)).unwrap();

    let steps = std::array::from_fn(|_| {
        let mut change = orchestrations::first_change(&job(world.replica.now, 1, &[1], 60_000));
        change.steps[0].actions.clear();
        change.rollout = Some(Box::new(new_rollout(world)));
        orchestrations::step_command(jid, row.version, change)
    });
    (jid, steps)
}

#[test]
fn a_step_starts_one_rollout_in_the_name_of_its_rule() {
    let mut world = World::new(&json!({}));
    let (jid, [first, second]) = rival_rollout_steps(&mut world);

    world.replica.run(first).unwrap();
    assert_eq!(last_audit_entry(&world), ("rule shop".into(), "rollout.start".into()));
    assert_eq!(world.replica.run(second).unwrap_err().kind(), RefusalKind::Conflict);

    let world = world.restart();
    let id = world.replica.tables.unfinished_rollout_of(&shop()).unwrap();
    assert_eq!(world.replica.tables.workflow(id).unwrap().parent, Some(jid));
}

#[test]
fn a_step_starts_no_rollout_beyond_the_targets_of_its_rule() {
    let mut world = World::new(&json!({ "targets": "web*" }));
    let (jid, [step, _]) = rival_rollout_steps(&mut world);

    world.replica.run(step).unwrap();

    let tables = &world.replica.tables;
    let refusal = tables.orchestration_step(jid, 0).unwrap().unwrap().refusals[0].1.to_string();
    assert!(refusal.contains("rule shop is not allowed"), "{refusal}");
    assert_eq!(tables.unfinished_rollout_of(&shop()), None);
    assert!(tables.frozen_for_automatic_runs().is_empty());
}

#[test]
fn a_recovery_ends_the_rollout_of_a_rule_and_lets_it_start_no_other() {
    let mut world = World::new(&json!({}));
    let (_, [step, _]) = rival_rollout_steps(&mut world);
    world.replica.run(step).unwrap();

    recover(&mut world);

    let spec = new_rollout(&mut world).spec;
    let tables = &world.replica.tables;
    let refusal =
        tables.check_rollout(&Starter::Automation(Box::new(cause(2))), &spec).unwrap_err();
    assert!(refusal.to_string().contains("saltern unfreeze --restore"), "{refusal}");
    assert!(tables.workflows().is_empty());
}
