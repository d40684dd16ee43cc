//! Tests of what each origin's jobs are trusted with, and of jids and request ids.

mod authoriser;
mod staged;

use super::*;
use roaring::RoaringBitmap;
use saltern_consensus::replica::memory::{CLUSTER, MemoryReplica, master_key};
use saltern_model::access::Grant;
use saltern_model::automation::AutomationId;
use saltern_model::automation::runner::StartedRunner;
use saltern_model::automation::workflow::{Starter, Workflow, WorkflowKind};
use saltern_model::rollout::record::{RollbackStep, RolloutExcerpt, SlsList};
use saltern_model::rollout::view::JobPurpose;
use saltern_model::rollout::{Rollout, RolloutRequest, RolloutSpec};
use saltern_store::command::AccessCommand;
use saltern_wire::Map;
use saltern_wire::event::Cause;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, ObjectId};
use saltern_wire::function::Invocation;
use saltern_wire::id::TokenId;
use saltern_wire::job::{Job, ScheduledRun};
use saltern_wire::plan::{APPLY_PLAN, PLAN, PlanId};
use saltern_wire::runner::RunnerCall;
use saltern_wire::target::Target;

/// A master with the minions web-1 and web-2, and the parts of every origin. All permissions come
/// from one grant.
struct Scene {
    consensus: MemoryReplica,
    jobs: Jobs,
    minion: MinionId,
    ordinals: RoaringBitmap,
    grant: Grant,
    ann: Actor,
    reaction: Cause,
    occurrence: Cause,
    /// Orchestrations that ann, a rule and a schedule have started.
    orchestrations: [Workflow; 3],
    /// The revisions of the orchestrations and of the rollouts' plans.
    earlier: Revisions,
    rollout_row: Workflow,
    /// Ann's rollouts of an admin's plan and of an operator's plan.
    rollouts: [Rollout; 2],
    operation: StartedRunner,
    run: ScheduledRun,
}

/// What a state run is trusted with if the permissions of its origin are an admin's.
#[derive(Debug, PartialEq)]
struct Row {
    user: String,
    by_admin: bool,
    may_run_anything: bool,
    revisions: Pinned,
    /// The word for the automation in the job's cause.
    cause: Option<&'static str>,
}

/// The revisions that a job pins.
#[derive(Debug, PartialEq)]
enum Pinned {
    Nothing,
    Current,
    Earlier,
}

/// Returns the row of `origin`. Add a sample of a new origin to [`Scene::origins`].
fn expected(origin: JobOrigin<'_>) -> Row {
    use Pinned::{Current, Earlier, Nothing};

    let (user, by_admin, may_run_anything, revisions, cause) = match origin {
        JobOrigin::Operator { .. } => ("ann", true, true, Current, None),
        JobOrigin::Kill(_) => ("ann", false, true, Current, None),
        JobOrigin::Master { .. } => ("bench", false, true, Current, None),
        JobOrigin::Rule { .. } => ("Reactor", false, true, Current, Some("rule")),
        JobOrigin::Schedule { .. } => ("Scheduler", true, true, Current, Some("schedule")),
        JobOrigin::OrchestrationStep { workflow, .. } => match workflow.starter.cause() {
            None => ("ann", true, true, Earlier, Some("orchestration")),
            Some(Cause { due_ms: None, .. }) => {
                ("Reactor", false, true, Earlier, Some("orchestration"))
            }
            Some(_) => ("Scheduler", false, true, Earlier, Some("orchestration")),
        },
        JobOrigin::Rollout { rollout, .. } => {
            ("ann", rollout.spec.by_admin, true, Earlier, Some("rollout"))
        }
        JobOrigin::Runner { .. } => ("ann", false, true, Current, None),
        JobOrigin::MachineOperation(_) => ("ann", false, false, Current, Some("machine operation")),
        JobOrigin::Peer(_) => ("minion web-1", false, false, Current, None),
        JobOrigin::Startup => ("startup_states", false, false, Current, None),
        JobOrigin::MinionSchedule { precedes_run, .. } => {
            ("schedule", false, false, if precedes_run { Current } else { Nothing }, None)
        }
    };
    Row { user: user.into(), by_admin, may_run_anything, revisions, cause }
}

impl Scene {
    fn new(grant: Grant) -> Self {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        let jobs = Jobs::signing_with(consensus.replica(), CLUSTER, Arc::new(master_key(1)));
        let minion = MinionId::new("web-1").unwrap();
        let first = consensus.enrol(&minion, &Identity::from_seed([1; 32]));
        let second =
            consensus.enrol(&MinionId::new("web-2").unwrap(), &Identity::from_seed([2; 32]));
        let ordinals = RoaringBitmap::from_iter([first.0, second.0]);

        // The role that ann had when she signed in does not count. Her token's grant does.
        let token = TokenId([1; 8]);
        let create = AccessCommand::Create {
            id: token,
            public_key: Identity::from_seed([3; 32]).public_key(),
            name: "ann".into(),
            grant: grant.clone(),
            ttl_ms: 3_600_000,
        };
        consensus.apply(Command::Access(create), None).applied.unwrap();
        let ann = Actor { name: "ann".into(), role: Role::Admin, token: Some(token) };

        let jid = jobs.new_jid();
        let workflow = |kind, starter| Workflow {
            jid,
            kind,
            starter,
            parent: None,
            revisions: Vec::new(),
            plan: None,
            window: None,
        };
        let reaction = Cause::of(AutomationId("restart".into()));
        let occurrence = Cause { due_ms: Some(1), ..Cause::of(AutomationId("nightly".into())) };
        let starters = [
            Starter::Operator(ann.clone()),
            Starter::Automation(Box::new(reaction.clone())),
            Starter::Automation(Box::new(occurrence.clone())),
        ];

        let files = [(Environment::base(), ObjectId([1; 20]))].into();
        let earlier = Revisions { files, ..Revisions::default() };
        let rollouts = [true, false].map(|by_admin| {
            let spec = RolloutSpec {
                id: jid,
                request: RolloutRequest::new(PlanId { jid, within: None }),
                sealed_url: None,
                target: Target::glob("*"),
                arguments: Vec::new(),
                keywords: Map::new(),
                revisions: earlier.clone(),
                by_admin,
                budget: 1,
                concurrency: None,
                back_to: Vec::new(),
                minions: ordinals.clone(),
                unguarded: Default::default(),
                master_hosts: Default::default(),
                earlier_runs: Vec::new(),
                excerpt: RolloutExcerpt::default(),
            };
            Rollout::new(spec, Vec::new(), ann.clone(), LogicalTime::ZERO)
        });

        Self {
            orchestrations: starters.map(|starter| workflow(WorkflowKind::Orchestration, starter)),
            rollout_row: workflow(WorkflowKind::Rollout, Starter::Operator(ann.clone())),
            operation: StartedRunner {
                jid,
                call: RunnerCall::default(),
                actor: Some(ann.clone()),
                cause: None,
                updates_files: false,
            },
            run: ScheduledRun { name: "hourly".into(), due_ms: 1, metadata: Map::new() },
            consensus,
            jobs,
            minion,
            ordinals,
            grant,
            ann,
            reaction,
            occurrence,
            earlier,
            rollouts,
        }
    }

    /// Returns a sample of every origin.
    fn origins(&self) -> Vec<JobOrigin<'_>> {
        let grant = &self.grant;
        let mut origins = vec![
            JobOrigin::Operator { actor: &self.ann, trace: None },
            JobOrigin::Kill(&self.ann),
            JobOrigin::Master { user: "bench" },
            JobOrigin::Rule { cause: &self.reaction, grant },
            JobOrigin::Schedule { cause: &self.occurrence, grant },
            JobOrigin::Runner { started: &self.operation, grant },
            JobOrigin::MachineOperation(&self.operation),
            JobOrigin::Peer(&self.minion),
            JobOrigin::Startup,
            JobOrigin::MinionSchedule { run: &self.run, precedes_run: true },
            JobOrigin::MinionSchedule { run: &self.run, precedes_run: false },
        ];
        origins.extend(self.orchestrations.iter().map(|workflow| JobOrigin::OrchestrationStep {
            workflow,
            step_name: "deploy",
            grant,
            revisions: &self.earlier,
        }));
        origins.extend(self.rollouts.iter().map(|rollout| JobOrigin::Rollout {
            workflow: &self.rollout_row,
            rollout,
            purpose: JobPurpose::Rollback,
            grant,
        }));
        origins
    }

    /// Returns the spec of a job that runs `function` with one `argument` on both minions.
    fn spec(&self, function: &str, argument: &str) -> JobSpec {
        let call = Invocation::from_words(function, &[argument.to_owned()]).unwrap();
        JobSpec::on_minions(call, self.ordinals.clone(), Target::glob("*"))
    }

    /// Builds the job that applies a state for `origin`.
    async fn state_run(&self, origin: JobOrigin<'_>) -> Job {
        self.jobs.prepare(origin, self.spec("state.apply", "app")).await.unwrap().job().clone()
    }

    fn row_of(&self, job: &Job) -> Row {
        let revisions = match &job.revisions {
            None => Pinned::Nothing,
            Some(revisions) if revisions.files == self.earlier.files => Pinned::Earlier,
            Some(revisions) => {
                // The position in the log moves with every job.
                let current = self.consensus.replica().tables().revisions();
                let without_ages = |revisions: Revisions| Revisions { ages: None, ..revisions };
                assert_eq!(without_ages(revisions.clone()), without_ages(current));
                Pinned::Current
            }
        };
        Row {
            user: job.user.clone(),
            by_admin: job.by_admin,
            may_run_anything: job.may_run_anything,
            revisions,
            cause: job.cause.as_ref().map(Cause::noun),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_will_be_refused_does_not_wait_for_edits() {
    let call = Invocation::from_words("state.apply", &["app".to_owned()]).unwrap();
    for (function, target, waits) in
        [("state.*", "web-*", true), ("state.*", "web-1", false), ("test.*", "web-*", false)]
    {
        let scene = Scene::new(Grant {
            functions: vec![function.into()],
            targets: vec![target.into()],
            ..Grant::from_role(Role::Operator)
        });

        let current = origin::RevisionSource::Current;
        let needs = scene.jobs.needs_edits(Some(&scene.ann), &current, &call, &scene.ordinals);

        assert_eq!(needs, waits, "{function} on {target}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_origin_gets_the_trust_revisions_and_cause_of_its_row() {
    let scene = Scene::new(Grant::admin());
    for origin in scene.origins() {
        let job = scene.state_run(origin).await;

        assert_eq!(scene.row_of(&job), expected(origin), "{origin:?}");
        assert_eq!(job.peer.is_some(), matches!(origin, JobOrigin::Peer(_)), "{origin:?}");
        let is_record = matches!(origin, JobOrigin::MinionSchedule { .. });
        assert_eq!(job.scheduled.is_some(), is_record, "{origin:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rollback_is_not_an_admins_if_a_minion_has_chosen_its_pillar_environment() {
    let grant = Grant::admin();
    let scene = Scene::new(grant.clone());

    for (follows_saltenv, planned, saltenv, by_admin) in [
        (true, None, "dev", false),
        (true, Some(("saltenv", "prod")), "dev", false),
        (true, Some(("saltenv", "dev")), "dev", true),
        (true, Some(("pillarenv", "prod")), "dev", true),
        (true, None, "base", true),
        (false, None, "dev", true),
    ] {
        let mut rollout = scene.rollouts[0].clone();
        if follows_saltenv {
            rollout.spec.revisions.options.insert("pillarenv_from_saltenv".into(), true.into());
        }
        if let Some((name, value)) = planned {
            rollout.spec.keywords.insert(name.into(), value.into());
        }
        let list =
            SlsList { saltenv: Environment::new(saltenv).unwrap(), mods: vec!["app".into()] };
        rollout.spec.back_to = vec![RollbackStep {
            files: Default::default(),
            pillar: Default::default(),
            chosen: None,
            sls: Some(list),
            minions: scene.ordinals.clone(),
        }];

        let origin = JobOrigin::Rollout {
            workflow: &scene.rollout_row,
            rollout: &rollout,
            purpose: JobPurpose::Rollback,
            grant: &grant,
        };
        let job = scene.state_run(origin).await;

        assert_eq!(job.by_admin, by_admin, "{follows_saltenv}, {planned:?}, {saltenv}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_limited_grant_adds_no_trust_to_any_origin() {
    // The grant allows every function, but only on one of the job's two minions.
    let scene = Scene::new(Grant {
        functions: vec!["*".into()],
        targets: vec!["web-1".into()],
        ..Grant::from_role(Role::Operator)
    });

    for origin in scene.origins() {
        let job = scene.state_run(origin).await;

        // The arguments of a schedule and of a plan have other authors than the grant's holder.
        let row = expected(origin);
        let has_other_author =
            matches!(origin, JobOrigin::Schedule { .. } | JobOrigin::Rollout { .. });
        let by_admin = row.by_admin && has_other_author;
        let may_run_anything = matches!(origin, JobOrigin::Master { .. });
        assert_eq!(scene.row_of(&job), Row { by_admin, may_run_anything, ..row }, "{origin:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_applies_a_plan_has_the_trust_and_the_revisions_of_the_plan() {
    let scene = Scene::new(Grant::admin());
    let admin = JobOrigin::Operator { actor: &scene.ann, trace: None };

    for (number, author, by_admin) in [(1, admin, true), (2, JobOrigin::Startup, false)] {
        let request = RequestId::from_bytes([number; 16]);
        let plan = scene.jobs.submit_for(author, scene.spec(PLAN, "app"), request, PROPOSE_TIMEOUT);
        let plan = plan.await.unwrap().0.jid.to_string();

        // A rollout brings its plan along, and a minion's schedule cannot apply one.
        let looks_up_plans = |origin: &JobOrigin<'_>| {
            !matches!(origin, JobOrigin::Rollout { .. } | JobOrigin::MinionSchedule { .. })
        };
        for origin in scene.origins().into_iter().filter(looks_up_plans) {
            let call = Invocation {
                function: APPLY_PLAN.into(),
                arguments: vec![plan.clone().into()],
                keywords: Map::new(),
            };
            let spec = JobSpec::on_minions(call, scene.ordinals.clone(), Target::glob("*"));
            let prepared = scene.jobs.prepare(origin, spec).await.unwrap();

            let row = Row { by_admin, revisions: Pinned::Current, ..expected(origin) };
            assert_eq!(scene.row_of(prepared.job()), row, "{origin:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_admin_whose_token_is_gone_is_trusted_with_nothing_and_reads_no_minion() {
    let scene = Scene::new(Grant::admin());
    let revoke = AccessCommand::Revoke { id: scene.ann.token.unwrap() };
    scene.consensus.apply(Command::Access(revoke), None).applied.unwrap();

    let job = scene.state_run(JobOrigin::Operator { actor: &scene.ann, trace: None }).await;
    let caller = resolve::Caller::of(scene.consensus.replica().tables(), Some(&scene.ann));

    assert!(!job.by_admin && !job.may_run_anything);
    assert!(!caller.grant.read_scope().contains(&scene.minion));
}

#[tokio::test(start_paused = true)]
async fn excluded_minions_are_left_out_of_the_job() {
    let scene = Scene::new(Grant::admin());
    let origin = JobOrigin::Schedule { cause: &scene.occurrence, grant: &scene.grant };
    let busy: RoaringBitmap = scene.ordinals.iter().take(1).collect();
    let unselected = RoaringBitmap::from_iter([1000_u32]);

    let spec = scene.spec("test.echo", "text").without(&busy | &unselected);
    let prepared = scene.jobs.prepare(origin, spec).await.unwrap();

    assert_eq!(prepared.job().targets, &scene.ordinals - &busy);
    assert_eq!(*prepared.left_out(), busy);
}

#[test]
fn jids_strictly_increase_even_if_the_clock_goes_back() {
    let time = |micros: u64| LogicalTime::from_unix_micros(1_795_392_390_000_000 + micros);
    let mut generator = JidGenerator::new(MasterId(107), LogicalTime::ZERO);
    let mut last = generator.next_jid(time(0)).0;
    assert_eq!(last.to_string(), "20261123000630000007", "the slot is the id modulo 100");

    for micros in [0, 50, 99, 100, 5_000, 10, 5_100] {
        let (jid, opened) = generator.next_jid(time(micros));
        assert!(jid > last, "{jid} after {last}");
        assert_eq!(JobId::mint(opened, 7), jid, "the job opened when its name says");
        last = jid;
    }

    generator.skip(JID_SKIP_TICKS);
    assert!(generator.next_jid(time(0)).1 > time(1_000_000), "a second later");
}

#[test]
fn each_attempt_has_its_own_deterministic_request_id() {
    let request = RequestId::from_bytes([9; 16]);
    assert_eq!(request_id_for_attempt(request, 0), request);
    assert_eq!(request_id_for_attempt(request, 1), request_id_for_attempt(request, 1));
    assert_ne!(request_id_for_attempt(request, 1), request_id_for_attempt(request, 2));
    assert_ne!(request_id_for_attempt(request, 1), request);
}
