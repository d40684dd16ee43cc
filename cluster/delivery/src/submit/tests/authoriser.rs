//! Tests every origin of jobs against the authoriser, for both kinds of minion.
//!
//! The builder makes each job, and the state machine decides whether it opens. [`check_for_stock`]
//! then decides, as in the gateway, whether a stock minion gets it.

use crate::submit::{JobOrigin, JobSpec, Jobs, PreparedJob};
use roaring::RoaringBitmap;
use saltern_api_types::ApiErrorCode;
use saltern_consensus::handle::PROPOSE_TIMEOUT;
use saltern_consensus::replica::Replica;
use saltern_consensus::replica::memory::{CLUSTER, MemoryReplica, master_key};
use saltern_model::access::{self, AccessRules, Actor, Grant, Provider, Role};
use saltern_model::automation::orchestration::{
    OrchestrationChange, OrchestrationStart, OrchestrationStep, SealedPart, StepRecord, StepStatus,
    StepUpdate, Wait,
};
use saltern_model::automation::reaction::ActionSource;
use saltern_model::automation::runner::{RunnerAction, RunnerWork, StartedRunner};
use saltern_model::automation::step::Decision;
use saltern_model::automation::workflow::{Workflow, WorkflowChange};
use saltern_model::automation::{self, AutomationId, DefinitionKind, Step};
use saltern_model::cloud::MachineRequest;
use saltern_model::rollout::record::{RolloutExcerpt, Wave};
use saltern_model::rollout::view::JobPurpose;
use saltern_model::rollout::{Rollout, RolloutAction, RolloutRequest, RolloutSpec};
use saltern_store::command::{
    AccessCommand, Applied, AutomationCommand, Command, LoginOwner, MinionCommand, SettingsCommand,
};
use saltern_wire::authoriser::check_for_stock;
use saltern_wire::catalog::{self, Entry, Runner};
use saltern_wire::crypto::{Identity, PublicKey};
use saltern_wire::event::{Cause, Cursor};
use saltern_wire::fetch::Revisions;
use saltern_wire::function::Invocation;
use saltern_wire::id::TokenId;
use saltern_wire::job::ScheduledRun;
use saltern_wire::plan::{APPLY_PLAN, PlanId};
use saltern_wire::runner::{Form, RunnerCall};
use saltern_wire::target::Target;
use saltern_wire::{JobId, LogicalTime, Map, MinionId, Ordinal, RequestId, parameters};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The origin of the jobs that no permission limits.
const MASTER: JobOrigin<'static> = JobOrigin::Master { user: "bench" };

/// The kinds of minion that get a job.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Reaches {
    /// The job is refused.
    Neither,
    /// The job opens as already accepted, so it is not delivered.
    OnlyRecord,
    OnlyNative,
    Both,
}

/// A master with one minion, and a principal or an automation for each origin.
struct Scene {
    consensus: MemoryReplica,
    jobs: Jobs,
    minion: MinionId,
    ordinal: Ordinal,
    /// An API token, which has also started the orchestration, the rollout and the operation.
    token: Actor,
    /// A user who has signed in.
    user: Actor,
    /// The permissions of the token and the user.
    grant: Grant,
    rule: (Cause, Grant),
    schedule: (Cause, Grant),
    revisions: Revisions,
    orchestration: Workflow,
    rollout: (Workflow, Rollout),
    runner: StartedRunner,
    operation: StartedRunner,
    run: ScheduledRun,
}

/// Returns whether `actual` is right for a call from `origin`. `limited` is the authoriser's
/// decision about a limited caller. Add a sample of a new origin to [`Scene::origins`].
fn is_expected(
    origin: JobOrigin<'_>,
    has_full_control: bool,
    limited: Reaches,
    actual: Reaches,
) -> bool {
    use Reaches::{Both, Neither, OnlyNative, OnlyRecord};

    let authorised = if has_full_control { Both } else { limited };
    match origin {
        JobOrigin::Operator { .. }
        | JobOrigin::Rule { .. }
        | JobOrigin::Schedule { .. }
        | JobOrigin::OrchestrationStep { .. }
        | JobOrigin::Rollout { .. }
        | JobOrigin::Runner { .. }
        | JobOrigin::Peer(_) => actual == authorised,

        // Killing a job needs the permission to open it. Any minion may get the kill itself.
        JobOrigin::Kill(_) => actual == if authorised == Neither { Neither } else { Both },

        JobOrigin::Master { .. } => actual == Both,

        // An operation can only call the drivers, whatever its starter may run.
        JobOrigin::MachineOperation(_) => actual == Neither,

        // The master chooses the function, so the job needs no permission. For a stock minion it
        // never counts as a job with full control.
        JobOrigin::Startup if limited == Neither => matches!(actual, OnlyNative | Both),
        JobOrigin::Startup => actual == limited,

        JobOrigin::MinionSchedule { .. } => actual == OnlyRecord,
    }
}

/// Checks what becomes of the command `line` from each origin, if the permissions have the globs
/// `functions`, and if they give full control. `limited` is the decision for those globs.
fn check(functions: &str, line: &str, limited: Reaches) {
    block_on(async {
        for (functions, has_full_control) in [(functions, false), ("*", true)] {
            let scene = Scene::new(functions);
            for origin in scene.origins() {
                let actual = scene.submit(origin, line).await;
                assert!(
                    is_expected(origin, has_full_control, limited, actual),
                    "`{line}` with the functions `{functions}` reaches {actual:?} from {origin:?}"
                );
            }
        }
    });
}

/// Runs `test` on this thread, which alone sees a replaced catalog.
fn block_on(test: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(test);
}

impl Scene {
    /// Creates a cluster in which every principal and automation may run the globs `functions`.
    fn new(functions: &str) -> Self {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        let jobs = Jobs::signing_with(consensus.replica(), CLUSTER, Arc::new(master_key(1)));
        let minion = MinionId::new("web1").unwrap();
        let ordinal = consensus.enrol(&minion, &Identity::from_seed([1; 32]));

        let functions: Vec<&str> = functions.split(' ').collect();
        let (token, user, grant) = create_operators(&consensus, &functions);
        let [rule, schedule] = define_automations(&consensus, &functions);

        Self {
            revisions: consensus.tables().revisions(),
            orchestration: start_orchestration(&consensus, &token, jobs.new_jid(), Form::Sls),
            rollout: start_rollout(&consensus, &token, jobs.new_jid(), ordinal),
            runner: start_runner(&consensus, &token, jobs.new_jid()),
            operation: start_operation(&consensus, &token, jobs.new_jid()),
            run: ScheduledRun { name: "hourly".into(), due_ms: 1, metadata: Map::new() },
            consensus,
            jobs,
            minion,
            ordinal,
            token,
            user,
            grant,
            rule,
            schedule,
        }
    }

    /// Returns a sample of every origin.
    fn origins(&self) -> Vec<JobOrigin<'_>> {
        vec![
            JobOrigin::Operator { actor: &self.token, trace: None },
            JobOrigin::Operator { actor: &self.user, trace: None },
            JobOrigin::Kill(&self.token),
            MASTER,
            JobOrigin::Rule { cause: &self.rule.0, grant: &self.rule.1 },
            JobOrigin::Schedule { cause: &self.schedule.0, grant: &self.schedule.1 },
            JobOrigin::OrchestrationStep {
                workflow: &self.orchestration,
                step_name: "deploy",
                grant: &self.grant,
                revisions: &self.revisions,
            },
            JobOrigin::Rollout {
                workflow: &self.rollout.0,
                rollout: &self.rollout.1,
                purpose: JobPurpose::Apply,
                grant: &self.grant,
            },
            JobOrigin::Runner { started: &self.runner, grant: &self.grant },
            JobOrigin::MachineOperation(&self.operation),
            JobOrigin::Peer(&self.minion),
            JobOrigin::Startup,
            JobOrigin::MinionSchedule { run: &self.run, precedes_run: false },
        ]
    }

    /// Submits the command `line` from `origin`, and returns the kinds of minion that get the job.
    async fn submit(&self, origin: JobOrigin<'_>, line: &str) -> Reaches {
        let jid = if let JobOrigin::Kill(actor) = origin {
            self.kill(actor, line).await
        } else {
            Some(self.propose(origin, self.prepare(origin, line).await))
        };

        let tables = self.consensus.tables();
        let open_jobs = tables.open_jobs_for(self.ordinal);
        let Some(open) = open_jobs.iter().find(|open| Some(open.jid) == jid) else {
            return Reaches::Neither;
        };
        if open.accepted {
            return Reaches::OnlyRecord;
        }

        let job = tables.decoded_job(&open.jid).unwrap().unwrap();
        match check_for_stock(&job.invocation(), job.may_run_anything) {
            Ok(()) => Reaches::Both,
            Err(_) => Reaches::OnlyNative,
        }
    }

    /// Builds the job that runs the command `line` for `origin`.
    async fn prepare(&self, origin: JobOrigin<'_>, line: &str) -> PreparedJob {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let call = Invocation::from_words(&words[0], &words[1..]).unwrap();
        let minions = RoaringBitmap::from([self.ordinal.0]);

        // The state machine accepts the job of a wave only with the rollout's batch policy.
        let spec = if let JobOrigin::Rollout { rollout, purpose, .. } = origin {
            JobSpec { call, ..JobSpec::of_rollout(rollout, purpose, minions) }
        } else {
            JobSpec::on_minions(call, minions, Target::glob("*"))
        };
        self.jobs.prepare(origin, spec).await.unwrap()
    }

    /// Opens `line` without a permission, and lets `actor` kill it. Returns the id of the job that
    /// kills it, or `None` if that job is forbidden.
    async fn kill(&self, actor: &Actor, line: &str) -> Option<JobId> {
        let jid = self.propose(MASTER, self.prepare(MASTER, line).await);
        let running = RoaringBitmap::from([self.ordinal.0]);
        let request = RequestId::from_bytes([1; 16]);

        match self.jobs.kill(jid, running, actor.clone(), request, PROPOSE_TIMEOUT).await {
            Ok((submitted, _)) => Some(submitted.jid),
            Err(error) => {
                assert_eq!(error.code, ApiErrorCode::Forbidden, "{}", error.message);
                None
            }
        }
    }

    /// Proposes `prepared` with the command that `origin` uses. Returns the id of the job, even if
    /// the state machine has refused it.
    fn propose(&self, origin: JobOrigin<'_>, prepared: PreparedJob) -> JobId {
        let jid = prepared.job().jid;
        let command = match origin {
            JobOrigin::Operator { .. }
            | JobOrigin::Kill(_)
            | JobOrigin::Master { .. }
            | JobOrigin::Peer(_)
            | JobOrigin::Startup => Command::Job(prepared.into_command()),
            JobOrigin::Rule { cause, .. } | JobOrigin::Schedule { cause, .. } => {
                let actions = vec![(ActionSource::default(), prepared.into_action())];
                let decision =
                    Decision { cause: cause.clone(), skipped: None, actions, occurrences: None };
                self.step(cause.rule.clone(), vec![decision], None)
            }
            JobOrigin::OrchestrationStep { workflow, step_name, .. } => {
                let change = WorkflowChange::Orchestration(first_change(step_name, prepared));
                self.step(workflow.id(), Vec::new(), Some(change))
            }
            JobOrigin::Rollout { workflow, .. } => {
                let action = RolloutAction::OpenJob(Some(prepared.into_signed()));
                self.step(workflow.id(), Vec::new(), Some(WorkflowChange::Rollout(action)))
            }
            JobOrigin::Runner { started, .. } => self.step_of_runner(started, prepared),
            JobOrigin::MachineOperation(started) => {
                let change = WorkflowChange::MachineJob(prepared.into_signed());
                self.step(AutomationId::of_runner(started.jid), Vec::new(), Some(change))
            }
            JobOrigin::MinionSchedule { .. } => Command::Minion(MinionCommand::ScheduledRun {
                minion: self.ordinal,
                number: 1,
                run: JobId::local(LogicalTime::from_unix_micros(1000), None),
                job: prepared.into_signed(),
                age_ms: 0,
            }),
        };

        // A step succeeds even if its job is refused, so only the tables show the decision.
        drop(apply(&self.consensus, origin.actor(), command));
        jid
    }

    /// Returns the command with which the Python runner `started` opens `prepared`.
    fn step_of_runner(&self, started: &StartedRunner, prepared: PreparedJob) -> Command {
        let id = AutomationId::of_runner(started.jid);
        let cause = Cause::of(id.clone());
        let actions = vec![(ActionSource::default(), prepared.into_action())];
        self.step(id, vec![Decision { cause, skipped: None, actions, occurrences: None }], None)
    }

    /// Returns the command for the next step of the automation `id`.
    fn step(
        &self,
        id: AutomationId,
        decisions: Vec<Decision>,
        change: Option<WorkflowChange>,
    ) -> Command {
        Command::Automation(AutomationCommand::Step(Step {
            version: self.consensus.tables().automation(&id).unwrap().version,
            id,
            cursor: Cursor::default(),
            memory: BTreeMap::new(),
            decisions,
            workflow: change.map(Box::new),
        }))
    }
}

fn apply(consensus: &MemoryReplica, actor: Option<&Actor>, command: Command) -> Applied {
    consensus.apply_as(actor.cloned(), command, None).applied
}

/// Creates a token and signs a user in. Returns the two, and their permissions.
fn create_operators(consensus: &MemoryReplica, functions: &[&str]) -> (Actor, Actor, Grant) {
    // A rollout starts only if its starter may apply a plan and check the result.
    let functions = [functions, &[APPLY_PLAN, "state.check"]].concat();
    let permissions = format!("functions: {functions:?}, targets: ['*'], runners: ['*']");
    let rule = format!("{{provider: ldap, users: [ann], role: operator, {permissions}}}");
    let rules = AccessRules::from_yaml(&format!("{{token_expire: 1h, rules: [{rule}]}}")).unwrap();
    let ann =
        access::Identity { provider: Provider::Ldap, user: "ann".into(), groups: BTreeSet::new() };
    let grant = rules.grant_for(&ann).unwrap();

    let id = TokenId([1; 8]);
    let token = Actor { name: "ci".into(), role: Role::Operator, token: Some(id) };
    let user = Actor { name: ann.name(), role: Role::Operator, token: Some(ann.token_id()) };
    let create = AccessCommand::Create {
        id,
        public_key: Identity::from_seed([3; 32]).public_key(),
        name: token.name.clone(),
        grant: grant.clone(),
        ttl_ms: 3_600_000,
    };
    let log_in = AccessCommand::LogIn { owner: LoginOwner::User(ann), login: None };
    for command in [create, AccessCommand::SetRules { rules }, log_in] {
        apply(consensus, None, Command::Access(command)).unwrap();
    }
    (token, user, grant)
}

/// Allows `functions` to a rule, a schedule and the peer `web1`. Returns the cause and the
/// permissions of the rule and of the schedule.
fn define_automations(consensus: &MemoryReplica, functions: &[&str]) -> [(Cause, Grant); 2] {
    let allow = json!({ "functions": functions });
    let regexes: Vec<String> = functions.iter().map(|glob| glob.replace('*', ".*")).collect();
    let config = json!({
        "reactor": [{ "shop": { "files": "a.sls", "from": "web1", "allow": allow } }],
        "schedule": { "ping": { "function": "test.ping", "tgt": "*", "hours": 1, "allow": allow } },
        "peer": { "web1": regexes },
    });
    let definitions = automation::parse(&config).unwrap();
    let push = AutomationCommand::Push { definitions, based_on: None };
    apply(consensus, None, Command::Automation(push)).unwrap();

    ["shop", "ping"].map(|name| {
        let id = AutomationId(name.into());
        let grant = consensus.tables().automation(&id).unwrap().definition.grant;
        (Cause::of(id), grant)
    })
}

fn start_runner(consensus: &MemoryReplica, caller: &Actor, jid: JobId) -> StartedRunner {
    let call = RunnerCall { function: "shop.deploy".into(), ..RunnerCall::default() };
    let action = RunnerAction { jid, call: call.clone(), work: RunnerWork::Start };
    apply(consensus, Some(caller), Command::Automation(AutomationCommand::Run(action))).unwrap();

    StartedRunner { jid, call, actor: Some(caller.clone()), cause: None, updates_files: false }
}

fn start_orchestration(
    consensus: &MemoryReplica,
    starter: &Actor,
    jid: JobId,
    form: Form,
) -> Workflow {
    let function = if form == Form::Execute { "salt.execute" } else { "state.orchestrate" };
    let revisions = consensus.tables().revisions();
    let start = OrchestrationStart { form, name: "app".into(), test: false, revisions };
    let call = RunnerCall { function: function.into(), ..RunnerCall::default() };
    let action = RunnerAction { jid, call, work: RunnerWork::Orchestrate(Box::new(start)) };
    apply(consensus, Some(starter), Command::Automation(AutomationCommand::Run(action))).unwrap();

    consensus.tables().workflow(jid).unwrap()
}

/// Returns the change that stores an orchestration's compiled states, and opens `prepared` for its
/// first step.
fn first_change(step_name: &str, prepared: PreparedJob) -> OrchestrationChange {
    let jid = prepared.job().jid;
    let step = OrchestrationStep {
        id: step_name.into(),
        name: prepared.job().function.clone(),
        function: "salt.function".into(),
        source: "app.sls:1".into(),
        status: StepStatus::Running,
        changed: false,
        started: Some(prepared.job().opened),
        finished: None,
        jids: vec![jid],
        comment: String::new(),
        waits_for: None,
    };
    let wait = Some(Wait::Job { jid, deadline: None });
    let record = StepRecord { step, began: Some(Cursor::default()), wait, refusals: Vec::new() };
    let actions = vec![(jid, prepared.into_action())];

    OrchestrationChange {
        stamp: 1,
        key: Some(PublicKey([7; 32])),
        parts: vec![SealedPart(vec![1, 2, 3])],
        is_compiled: true,
        steps: vec![StepUpdate { position: 0, record, actions }],
        ..OrchestrationChange::default()
    }
}

/// Starts the rollout `id`, whose one wave has the minion `ordinal`. Returns its row and record.
fn start_rollout(
    consensus: &MemoryReplica,
    starter: &Actor,
    id: JobId,
    ordinal: Ordinal,
) -> (Workflow, Rollout) {
    let tables = consensus.tables();
    let plan = PlanId { jid: JobId::mint(LogicalTime::ZERO, 0), within: None };
    let spec = RolloutSpec {
        id,
        request: RolloutRequest { soak_ms: 60_000, ..RolloutRequest::new(plan) },
        sealed_url: None,
        target: Target::glob("*"),
        arguments: vec!["app".into()],
        keywords: Map::new(),
        revisions: tables.revisions(),
        by_admin: false,
        budget: 1,
        concurrency: None,
        back_to: Vec::new(),
        minions: RoaringBitmap::from([ordinal.0]),
        unguarded: Default::default(),
        master_hosts: Default::default(),
        earlier_runs: Vec::new(),
        excerpt: RolloutExcerpt::default(),
    };
    let waves = vec![Wave { minions: spec.minions.clone(), ..Wave::default() }];
    let start = AutomationCommand::StartRollout { spec: Box::new(spec.with_excerpt()), waves };
    apply(consensus, Some(starter), Command::Automation(start)).unwrap();

    (tables.workflow(id).unwrap(), tables.rollout_record(id).unwrap())
}

/// Makes `web1` a cloud minion, and starts an operation that lists the machines.
fn start_operation(consensus: &MemoryReplica, starter: &Actor, jid: JobId) -> StartedRunner {
    let set = SettingsCommand::Set { name: "cloud_minions".into(), value: json!(["web1"]) };
    apply(consensus, None, Command::Settings(set)).unwrap();

    let work = RunnerWork::Machines(Box::new(MachineRequest::Query));
    let action = RunnerAction { jid, call: RunnerCall::default(), work };
    apply(consensus, Some(starter), Command::Automation(AutomationCommand::Run(action))).unwrap();

    let row = consensus.tables().automation(&AutomationId::of_runner(jid)).unwrap();
    let DefinitionKind::Runner(started) = &row.definition.kind else { panic!("not a runner") };
    StartedRunner::clone(started)
}

#[test]
fn every_origin_gets_the_decision_of_its_row_for_both_kinds_of_minion() {
    use Reaches::{Both, Neither, OnlyNative};

    for (functions, line, limited) in [
        // Declared values, and values beyond a declaration.
        ("service.*", "service.restart nginx", Both),
        ("service.*", "service.restart a;id", Neither),
        ("archive.*", "archive.tar xzf /tmp/a.tgz", OnlyNative),
        // Undeclared parameters and functions.
        ("event.*", "event.fire_master {} a/b", Both),
        ("event.*", r#"event.fire_master {} a/b preload={"cmd":"_mine"}"#, Neither),
        ("state.apply", "state.apply localconfig=/tmp/minion", Neither),
        ("test.get_opts", "test.get_opts", Neither),
        ("saltutil.ssh test.*", "saltutil.ssh db1 test.ping", Neither),
        // Functions without a row.
        ("custom.deploy", "custom.deploy shop", Both),
        ("custom.*", "custom.deploy shop", Neither),
        ("test.*", "test.opts_pkg", Neither),
        // Nested calls.
        ("mine.* network.*", "mine.send network.ip_addrs cidr=10.0.0.0/8", Both),
        ("mine.* event.*", "mine.send event.send tag=a preload={}", Neither),
        ("mine.* schedule.* test.*", "mine.send schedule.add a function=test.ping", OnlyNative),
        ("mine.* schedule.* test.*", "mine.send schedule.add a function=cmd.run", Neither),
    ] {
        check(functions, line, limited);
    }
}

#[test]
fn an_undeclared_parameter_of_a_new_function_is_refused_to_every_limited_caller() {
    const ROWS: &[Entry] = &[
        Entry {
            name: "later.greet",
            parameters: parameters!("name @word, loudly=False"),
            runner: Runner::Module,
            flags: &[],
        },
        Entry { name: "later.show", parameters: &[], runner: Runner::Module, flags: &[] },
    ];

    let modules: Vec<&[Entry]> = catalog::MODULES.iter().copied().chain([ROWS]).collect();
    catalog::MODULES.with_rows(modules.leak(), || {
        for functions in ["later.*", "later.greet later.show"] {
            check(functions, "later.greet ann", Reaches::Both);
            check(functions, "later.greet ann loudly=True", Reaches::Neither);
            check(functions, "later.greet ann True", Reaches::Neither);
            check(functions, "later.show", Reaches::Neither);
        }
    });
}

#[tokio::test(start_paused = true)]
async fn the_permission_for_salt_execute_allows_no_further_job() {
    for (line, expected) in [
        ("service.restart nginx", Reaches::Both),
        ("service.restart a;id", Reaches::Neither),
        ("cmd.run id", Reaches::Neither),
    ] {
        let scene = Scene::new("service.*");
        let jid = scene.jobs.new_jid();
        let workflow = start_orchestration(&scene.consensus, &scene.token, jid, Form::Execute);
        let origin = JobOrigin::OrchestrationStep {
            workflow: &workflow,
            step_name: "salt.execute",
            grant: &scene.grant,
            revisions: &scene.revisions,
        };

        assert_eq!(scene.submit(origin, line).await, expected, "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_operation_calls_the_drivers_although_its_starter_may_not() {
    let scene = Scene::new("test.ping");
    let line = "machine.inspect request={}";

    let starter = JobOrigin::Operator { actor: &scene.token, trace: None };
    assert_eq!(scene.submit(starter, line).await, Reaches::Neither);

    let operation = JobOrigin::MachineOperation(&scene.operation);
    assert_ne!(scene.submit(operation, line).await, Reaches::Neither);
}

#[tokio::test(start_paused = true)]
async fn of_two_attempts_to_open_the_job_of_a_runner_only_one_counts() {
    let scene = Scene::new("test.ping");
    let origin = JobOrigin::Runner { started: &scene.runner, grant: &scene.grant };
    let first = scene.step_of_runner(&scene.runner, scene.prepare(origin, "test.ping").await);
    let second = scene.step_of_runner(&scene.runner, scene.prepare(origin, "test.ping").await);

    apply(&scene.consensus, None, first).unwrap();
    apply(&scene.consensus, None, second).unwrap_err();

    assert_eq!(scene.consensus.tables().open_jobs_for(scene.ordinal).len(), 1);
}
