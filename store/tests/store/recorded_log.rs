//! Tests that the result of applying a log depends on the log alone (ADR 112).
//!
//! [`record`] plays the proposing master, and so reads the catalog. [`replay`] plays a replica,
//! which gets only the encoded entries.

use crate::access::create_token;
use crate::packages::host;
use crate::world::{
    TestReplica, TestStorage, accept_key, bootstrap, digest, job, minion_id, outcome, report_mine,
    return_parts, sign, submit_key, test_data_path,
};
use saltern_model::access::{AccessRules, Actor, ApiToken, Identity, Provider, Role};
use saltern_model::automation::orchestration::{ControlRequest, OrchestrationChange, StepUpdate};
use saltern_model::automation::reaction::{ActionOutcome, ActionSource};
use saltern_model::automation::runner::{NewKey, RunnerAction, RunnerWork};
use saltern_model::automation::step::{Action, Decision};
use saltern_model::automation::{self, AutomationId, Step};
use saltern_model::rollout::RolloutControl;
use saltern_model::stock::StockKey;
use saltern_store::Payload;
use saltern_store::command::{
    AccessCommand, Applied, AutomationCommand, Command, FreezeAction, FreezeCommand, JobCommand,
    LoginOwner, Proposal,
};
use saltern_wire::catalog::{self, Entry, Parameter, value};
use saltern_wire::event::{Cause, Cursor};
use saltern_wire::feature_level::LEVEL;
use saltern_wire::function::Invocation;
use saltern_wire::job::{Job, Outcome};
use saltern_wire::runner::catalog::{RUNNERS, Runner, Work};
use saltern_wire::runner::{Control, RunnerCall};
use saltern_wire::testing::rewording;
use saltern_wire::{JobId, Ordinal};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The ordinals of the minions `web1` and `web2`.
const WEB: [u32; 2] = [1, 2];

/// The permissions of the token, the user and the rule. Each pattern names its parameter, so a
/// positional argument matches only with the names from the catalog.
const PERMISSIONS: &str = "targets: ['web*'], \
    runners: [state.orchestrate, fileserver.update, shop.run], \
    functions: [mine.send, state.apply_plan, state.deploy], calls: [\
    {function: test.echo, kwargs: {text: x}}, {function: later.echo, kwargs: {text: x}}, \
    {function: state.apply, kwargs: {mods: app, test: '(true)?'}}, \
    {function: state.check, kwargs: {mods: app, __healthy_for__: '.*'}}, \
    {function: state.disable, kwargs: {states: '[*]'}}]";

/// A master that proposes commands, and keeps the encoded log.
struct Recorder {
    replica: TestReplica,
    log: Vec<Vec<u8>>,
}

/// The results of applying a log.
#[derive(Debug, PartialEq)]
struct Replay {
    /// The reply to each entry.
    replies: Vec<Applied>,
    /// The chain hash after each entry, in hexadecimal.
    hashes: Vec<String>,
    /// The hash of all rows at the end, in hexadecimal.
    digest: String,
}

impl Recorder {
    /// Creates a cluster with the minions `web1` and `web2`.
    fn new(storage: &TestStorage) -> Self {
        let mut recorder = Self { replica: TestReplica::new(storage), log: Vec::new() };
        recorder.propose(None, bootstrap()).unwrap();
        for name in ["web1", "web2"] {
            recorder.propose(None, submit_key(name)).unwrap();
            recorder.propose(None, accept_key(name)).unwrap();
        }
        recorder
    }

    /// Appends `command` to the log, and applies it.
    fn propose(&mut self, actor: Option<&Actor>, command: Command) -> Applied {
        let entry = self.replica.entry_as(actor.cloned(), None, command);
        let Payload::Proposal(proposal) = &entry.payload else { panic!("not a proposal") };
        self.log.push(saltern_wire::encode::<Proposal>(proposal));
        self.replica.tables.apply(&[entry]).unwrap().remove(0).applied
    }

    fn automate(&mut self, actor: Option<&Actor>, command: AutomationCommand) -> Applied {
        self.propose(actor, Command::Automation(command))
    }

    fn new_jid(&mut self) -> JobId {
        self.replica.advance_seconds(1);
        JobId::mint(self.replica.now, 1)
    }

    /// Builds a job for both minions from the command `line`.
    fn job(&mut self, line: &str) -> Job {
        self.replica.advance_seconds(1);
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let call = Invocation::from_words(&words[0], &words[1..]).unwrap();
        let nested = call.nested();
        let Invocation { function, arguments, keywords } = call;
        Job { function, arguments, keywords, nested, ..job(self.replica.now, 1, &WEB, 3_600_000) }
    }

    /// Proposes the job with the command `line`. Returns its id, or `None` if it was refused.
    fn open(&mut self, actor: &Actor, line: &str) -> Option<JobId> {
        let job = self.job(line);
        let opened = self.propose(Some(actor), Command::Job(JobCommand::Open { job: sign(&job) }));
        opened.ok().map(|_| job.jid)
    }

    /// Proposes a step of the automation `id` that takes `actions`.
    fn step(&mut self, id: &AutomationId, cause: Cause, actions: Vec<Action>) {
        let actions = actions.into_iter().map(|action| (ActionSource::default(), action)).collect();
        let step = Step {
            id: id.clone(),
            version: self.replica.tables.automation(id).unwrap().version,
            cursor: Cursor::default(),
            memory: BTreeMap::new(),
            decisions: vec![Decision { cause, skipped: None, actions, occurrences: None }],
            workflow: None,
        };
        self.automate(None, AutomationCommand::Step(step)).unwrap();
    }

    /// Creates a token with [`PERMISSIONS`], and returns its actor.
    fn create_token(&mut self) -> Actor {
        let grant = access_rules(PERMISSIONS).grant_for(&user()).unwrap();
        self.propose(None, create_token(1, "ci", grant, 3_600_000)).unwrap();
        let token = Some(ApiToken::from_random([1; 40]).id);
        Actor { name: "ci".into(), role: Role::Operator, token }
    }

    fn is_waiting(&self, jid: JobId) -> bool {
        self.replica.tables.open_jobs_for(Ordinal(WEB[0])).iter().any(|open| open.jid == jid)
    }
}

fn user() -> Identity {
    Identity { provider: Provider::Ldap, user: "ann".into(), groups: BTreeSet::new() }
}

/// Returns the rules that give `permissions` to [`user`].
fn access_rules(permissions: &str) -> AccessRules {
    let rule = format!("{{provider: ldap, users: [ann], role: operator, {permissions}}}");
    AccessRules::from_yaml(&format!("{{token_expire: 1h, rules: [{rule}]}}")).unwrap()
}

/// Returns the encoded proposals of a log that reaches every use of the catalog.
fn record() -> Vec<Vec<u8>> {
    let storage = TestStorage::memory();
    let mut recorder = Recorder::new(&storage);
    let ci = recorder.create_token();

    record_jobs(&mut recorder, &ci);
    record_state_runs(&mut recorder, &ci);
    record_changed_access_rules(&mut recorder);
    record_peers_and_rules(&mut recorder);
    record_orchestration(&mut recorder, &ci);
    record_runner_jobs(&mut recorder, &ci);
    record_rollout_and_freeze(&mut recorder, &ci);

    // The second report names a version that is no longer stored.
    for number in [1, 2] {
        recorder.propose(None, crate::last_good::report(number, 0)).unwrap();
    }

    // Each report of packages is repeated. The last one is invalid, because it lacks its updates.
    let mut reports = [host("ssh=1", "ssh=2"), host("ssh=2", ""), host("ssh=3", "")];
    reports[2].updates = None;
    for report in reports {
        let command = crate::packages::command(&recorder.replica, Ordinal(1), &report).unwrap();
        recorder.propose(None, command.clone()).unwrap();
        recorder.propose(None, command).unwrap();
    }

    // The samples of all other commands may succeed or be refused. Either result is pinned.
    for (_, command) in crate::fixtures::sample_commands() {
        drop(recorder.propose(None, command));
    }
    recorder.replica.advance_seconds(2 * 24 * 3600);
    recorder.propose(None, Command::Tick).unwrap();
    recorder.log
}

fn record_jobs(recorder: &mut Recorder, ci: &Actor) {
    for (line, is_allowed) in [
        ("test.echo x", true),
        ("test.echo text=x", true),
        ("test.echo y", false),
        ("later.echo x", false),
        ("later.echo text=x", true),
        ("mine.send test.echo x", true),
        ("mine.send later.echo x", false),
        ("state.deploy app pillar={\"a\":1}", false),
    ] {
        assert_eq!(recorder.open(ci, line).is_some(), is_allowed, "{line}");
    }

    // Pausing and killing a job check the stored job again.
    let jid = recorder.open(ci, "test.echo x").unwrap();
    recorder.open(ci, &format!("saltutil.kill_job {jid}")).unwrap();
    recorder.propose(Some(ci), Command::Job(JobCommand::End { jid, by: "ci".into() })).unwrap();
}

fn record_state_runs(recorder: &mut Recorder, ci: &Actor) {
    let failed = json!({ "file_|-a_|-a_|-managed": { "result": false, "changes": {} } });
    let failed = Outcome { value: failed, ..outcome("", false) };

    // Only the first of these runs counts for the health of a host. The second is a dry run.
    for (line, ordinal) in [("state.apply app", WEB[0]), ("state.apply app True", WEB[1])] {
        let jid = recorder.open(ci, line).unwrap();
        let ordinal = Ordinal(ordinal);
        let items = recorder.replica.tables.summarize_returns(ordinal, return_parts(jid, &failed));
        let returns = items.into_iter().map(|item| (ordinal, item)).collect();
        recorder.propose(None, Command::Job(JobCommand::Record { returns })).unwrap();
    }
    let health = WEB.map(|ordinal| recorder.replica.tables.health_of(Ordinal(ordinal)).unwrap());
    assert_eq!(health.map(|health| health.failed_run.is_some()), [true, false]);

    let first = recorder.open(ci, "state.deploy app").unwrap();
    let second = recorder.open(ci, "state.deploy mods=app").unwrap();
    assert_eq!([first, second].map(|jid| recorder.is_waiting(jid)), [false, true]);
}

/// Opens two jobs of a user, and then changes the user's permissions to allow only one of them.
fn record_changed_access_rules(recorder: &mut Recorder) {
    let set_rules =
        |permissions| Command::Access(AccessCommand::SetRules { rules: access_rules(permissions) });
    recorder
        .propose(None, set_rules("functions: [test.echo, later.echo], targets: ['*']"))
        .unwrap();
    let log_in = AccessCommand::LogIn { owner: LoginOwner::User(user()), login: None };
    recorder.propose(None, Command::Access(log_in)).unwrap();

    let ann = Actor { name: user().name(), role: Role::Operator, token: Some(user().token_id()) };
    let jids = ["test.echo x", "later.echo x"].map(|line| recorder.open(&ann, line).unwrap());
    recorder.propose(None, set_rules(PERMISSIONS)).unwrap();
    assert_eq!(jids.map(|jid| recorder.is_waiting(jid)), [true, false]);
}

fn record_peers_and_rules(recorder: &mut Recorder) {
    let echo = json!({ ".*echo": { "kwargs": { "text": "x" } } });
    let config = json!({
        "peer": { "web1": [{ "E@web[12]": [echo] }] },
        "reactor": [{ "shop": { "files": "a.sls" } }],
    });
    let mut definitions = automation::parse(&config).unwrap();
    let shop = AutomationId("shop".into());
    let grant = access_rules(PERMISSIONS).grant_for(&user()).unwrap();
    definitions.iter_mut().find(|each| each.id == shop).unwrap().grant = grant;
    recorder.automate(None, AutomationCommand::Push { definitions, based_on: None }).unwrap();

    for (line, is_allowed) in [("test.echo x", true), ("later.echo x", false)] {
        let of_peer = Job { peer: Some(minion_id("web1")), ..recorder.job(line) };
        let opened = recorder.propose(None, Command::Job(JobCommand::Open { job: sign(&of_peer) }));
        assert_eq!(opened.is_ok(), is_allowed, "{line}");

        let cause = Cause::of(shop.clone());
        let of_rule = Job { cause: Some(cause.clone()), ..recorder.job(line) };
        recorder.step(&shop, cause, vec![Action::OpenJob { job: sign(&of_rule), batch: None }]);
        assert_eq!(recorder.is_waiting(of_rule.jid), is_allowed, "{line}");
    }
}

/// Runs an orchestration that reads without a permission, and that updates the files.
fn record_orchestration(recorder: &mut Recorder, ci: &Actor) {
    let id = recorder.new_jid();
    recorder.propose(Some(ci), crate::orchestrations::start_command(id)).unwrap();

    let calls = [("manage.up", RunnerWork::Read), ("fileserver.update", RunnerWork::UpdateFiles)];
    let actions = calls.map(|(function, work)| {
        let jid = recorder.new_jid();
        let call = RunnerCall { function: function.into(), ..RunnerCall::default() };
        (jid, Action::Runner(Box::new(RunnerAction { jid, call, work })))
    });
    let jids = actions.each_ref().map(|(jid, _)| *jid);
    let mut change = crate::orchestrations::first_change(&recorder.job("test.ping"));
    let update = StepUpdate { actions: actions.into(), ..change.steps.remove(0) };
    let change = OrchestrationChange { steps: vec![update], ..change };
    let version = recorder.replica.tables.workflows()[0].version;
    recorder.propose(None, crate::orchestrations::step_command(id, version, change)).unwrap();

    for jid in jids {
        let runner = AutomationId::of_runner(jid);
        let finish = Action::FinishRunner(Ok(json!(true).into()));
        recorder.step(&runner, Cause::of(runner.clone()), vec![finish]);
        let result = recorder.replica.tables.runner_result(&jid).unwrap();
        assert!(matches!(result, Some(ActionOutcome::Returned { .. })), "{result:?}");
    }
}

/// Lets a runner call open one job that its caller may run, and try one that it may not.
fn record_runner_jobs(recorder: &mut Recorder, ci: &Actor) {
    let jid = recorder.new_jid();
    recorder.automate(Some(ci), AutomationCommand::Run(crate::runner_jobs::call(jid))).unwrap();

    let runner = AutomationId::of_runner(jid);
    for (line, is_allowed) in [("test.echo x", true), ("later.echo x", false)] {
        let job = recorder.job(line);
        let open = Action::OpenJob { job: sign(&job), batch: None };
        recorder.step(&runner, Cause::of(runner.clone()), vec![open]);
        assert_eq!(recorder.is_waiting(job.jid), is_allowed, "{line}");
    }

    let finish = Action::FinishRunner(Ok(json!(true).into()));
    recorder.step(&runner, Cause::of(runner.clone()), vec![finish]);
}

fn record_rollout_and_freeze(recorder: &mut Recorder, ci: &Actor) {
    // The token may check only the SLS `app`, and may not pass pillar data to a plan.
    for (keywords, is_allowed) in [(json!({ "pillar": { "a": 1 } }), false), (json!({}), true)] {
        let id = recorder.new_jid();
        let Command::Automation(AutomationCommand::StartRollout { mut spec, waves }) =
            crate::rollouts::start(id, &WEB)
        else {
            panic!("not a rollout");
        };
        spec.keywords = keywords.as_object().unwrap().clone();
        let start = AutomationCommand::StartRollout { spec: Box::new(spec.with_excerpt()), waves };
        assert_eq!(recorder.automate(Some(ci), start).is_ok(), is_allowed, "{keywords}");

        let pause = AutomationCommand::ControlRollout { id, control: RolloutControl::Pause };
        assert_eq!(recorder.automate(Some(ci), pause).is_ok(), is_allowed, "{keywords}");
    }

    let action =
        FreezeAction::Freeze { reason: "repair".into(), duration_ms: None, automatic: false };
    let freeze = FreezeCommand { minions: WEB.into(), target: "*".into(), action };
    recorder.propose(Some(ci), Command::Freeze(freeze)).unwrap();
}

/// Applies `log` to empty tables. The replica restarts after every entry, so that it also rebuilds
/// its index from every state that the log passes through.
fn replay(log: &[Vec<u8>]) -> Replay {
    let storage = TestStorage::memory();
    let mut replica = TestReplica::new(&storage);
    let mut replies = Vec::new();
    let mut hashes = Vec::new();
    for bytes in log {
        let proposal: Proposal = saltern_wire::decode(bytes).unwrap();
        let entry = replica.entry(Payload::Proposal(Arc::new(proposal)));
        replies.push(replica.tables.apply(&[entry]).unwrap().remove(0).applied);
        hashes.push(hex::encode(replica.tables.chain_head().1.unwrap()));

        let TestReplica { tables, next_index, now } = replica;
        tables.flush().unwrap();
        drop(tables);
        replica = TestReplica { tables: storage.open_tables(), next_index, now };
    }
    Replay { replies, hashes, digest: hex::encode(digest(&replica.tables)) }
}

/// Runs `test` with the tables of an imagined later version.
///
/// Its catalog has `later.echo`, lacks `test.echo`, and gives all other functions their parameters
/// in reverse order and no flags. Each of its runners only sleeps.
fn with_other_catalog<R>(test: impl FnOnce() -> R) -> R {
    const TEXT: &[Parameter] = &[value("text")];

    let change = |entry: &Entry| {
        let parameters: Vec<Parameter> = entry.parameters.iter().rev().copied().collect();
        Entry { parameters: parameters.leak(), flags: &[], ..*entry }
    };
    let kept = catalog::all().filter(|entry| entry.name != "test.echo");
    let mut rows: Vec<Entry> = kept.map(change).collect();
    let runner = catalog::Runner::Module;
    rows.push(Entry { name: "later.echo", parameters: TEXT, runner, flags: &[] });
    let modules: Vec<&'static [Entry]> = vec![rows.leak()];

    let sleeping = RUNNERS.iter().map(|runner| Runner { work: Work::Sleep, ..*runner });
    let runners: Vec<Runner> = sleeping.collect();
    catalog::MODULES.with_rows(modules.leak(), || RUNNERS.with_rows(runners.leak(), test))
}

#[test]
fn one_log_gives_the_same_results_with_two_catalogs() {
    let log = record();

    let with_real_catalog = replay(&log);

    assert_eq!(with_other_catalog(|| replay(&log)), with_real_catalog);
}

#[test]
fn one_log_gives_the_same_results_with_another_catalog_and_reworded_messages() {
    let log = record();

    let as_released = replay(&log);

    assert_eq!(rewording::reworded(|| with_other_catalog(|| replay(&log))), as_released);
}

/// These calls have a log of their own, because the fixture of [`record`] does not contain them.
#[test]
fn calls_of_one_entry_give_the_same_results_with_another_catalog_and_reworded_messages() {
    let storage = TestStorage::memory();
    let mut recorder = Recorder::new(&storage);
    let ci = recorder.create_token();
    let admin = Actor { name: "ann".into(), role: Role::Admin, token: None };
    recorder.propose(None, report_mine(WEB[0], "net", Some("a".into()), (1, 1))).unwrap();

    let jid = recorder.new_jid();
    recorder.propose(Some(&admin), crate::orchestrations::start_command(jid)).unwrap();

    let clear = RunnerWork::ClearMine { minions: Some(WEB.map(Ordinal).into()), function: None };
    let new = NewKey { minion: minion_id("new"), key: StockKey("new".into()), replaces: None };
    let state_id = "a".to_owned();
    let pause = ControlRequest { jid, control: Control::Pause, state_id, duration_seconds: None };
    for (function, work) in [
        ("cache.clear_mine", clear),
        ("key.gen_accept", RunnerWork::AcceptNewKey(Box::new(new))),
        ("state.pause", RunnerWork::Control(Box::new(pause))),
    ] {
        for (actor, is_allowed) in [(&ci, false), (&admin, true)] {
            let call = RunnerCall { function: function.into(), ..RunnerCall::default() };
            let action = RunnerAction { jid: recorder.new_jid(), call, work: work.clone() };
            let applied = recorder.automate(Some(actor), AutomationCommand::Run(action));
            assert_eq!(applied.is_ok(), is_allowed, "{function}");
        }
    }

    let as_released = replay(&recorder.log);
    assert_eq!(rewording::reworded(|| with_other_catalog(|| replay(&recorder.log))), as_released);
}

#[test]
fn the_catalog_of_the_proposer_decides_whether_a_positional_argument_matches_a_name() {
    let allowed = || {
        let storage = TestStorage::memory();
        let mut recorder = Recorder::new(&storage);
        let ci = recorder.create_token();
        ["test.echo x", "later.echo x"].map(|line| recorder.open(&ci, line).is_some())
    };

    assert_eq!(allowed(), [true, false]);
    assert_eq!(with_other_catalog(allowed), [false, true]);
}

/// Replays the log in the fixture. Each line has the chain hash after an entry, and the entry. The
/// last line has the digest of the tables.
#[test]
fn the_recorded_log_gives_the_recorded_hashes() {
    let path = test_data_path("fixtures").join(format!("log-{LEVEL}.txt"));
    if std::env::var_os("UPDATE_FIXTURES").is_some() {
        let log = record();
        let Replay { hashes, digest, .. } = replay(&log);
        let entries = hashes.iter().zip(&log);
        let lines: Vec<String> =
            entries.map(|(hash, bytes)| format!("{hash} {}\n", hex::encode(bytes))).collect();
        std::fs::write(&path, format!("{}{digest}\n", lines.concat())).unwrap();
    }

    let fixture = std::fs::read_to_string(&path).unwrap();
    let (entries, digest) = fixture.trim_end().rsplit_once('\n').unwrap();
    let entries = entries.lines().map(|line| line.split_once(' ').unwrap());
    let (hashes, log): (Vec<&str>, Vec<Vec<u8>>) =
        entries.map(|(hash, bytes)| (hash, hex::decode(bytes).unwrap())).unzip();

    let replayed = replay(&log);

    for (position, hash) in hashes.iter().enumerate() {
        assert!(
            replayed.hashes[position] == *hash,
            "entry {} is no longer applied as it was, so masters of two versions would diverge; \
             raise the feature level and keep the old behaviour below it; if level {LEVEL} is not \
             released, run this test with UPDATE_FIXTURES=1\n{:?}",
            position + 1,
            saltern_wire::decode::<Proposal>(&log[position]).unwrap().command
        );
    }
    assert_eq!(replayed.digest, digest);
}
