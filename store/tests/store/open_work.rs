//! Tests of what a freeze or a rollback of an environment does to open work and to promotions.

use crate::access::{bearer, create_token};
use crate::staging::{Scene, commit};
use crate::world::{
    TestReplica, TestStorage, accept_job, bootstrap, digest, job, outcome, record_return,
    return_parts, sign,
};
use crate::{orchestrations, rollouts};
use saltern_model::access::{Actor, Grant, ReadScope, Role};
use saltern_model::automation::orchestration::OrchestrationStatus;
use saltern_model::automation::runner::RunnerWork;
use saltern_model::automation::workflow::WorkflowKind;
use saltern_model::batch::BatchPolicy;
use saltern_model::environment::Advance;
use saltern_model::open_work::{OpenWork, WorkKind};
use saltern_model::rollout::record::RollbackStep;
use saltern_model::rollout::{RolloutAction, RolloutStatus};
use saltern_model::staging::PromotionObstacle;
use saltern_store::command::{
    Applied, AutomationCommand, Command, FilesCommand, JobCommand, Reply,
};
use saltern_wire::batch::{BatchSize, SlotVerdict};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::function::Invocation;
use saltern_wire::job::Job;
use saltern_wire::job::Progress::{self, Accepted, Held, Returned, Waiting};
use saltern_wire::plan::APPLY_PLAN;
use saltern_wire::{JobId, MasterId, Ordinal, RequestId};
use std::collections::BTreeMap;
use std::time::Duration;

const TREE: TreeKind = TreeKind::Files;

/// Returns a cluster with three minions, whose environment `base` has gone from commit 1 to 2.
fn scene_on(storage: &TestStorage) -> Scene {
    let mut scene = Scene(TestReplica::new(storage));
    scene.0.run(bootstrap()).unwrap();
    scene.0.enrol(&["web-1", "web-2", "db-1"]);
    scene.push([1, 2]);
    scene
}

/// Builds a job for `minions` that makes the call in `line` at the current revisions.
fn job_of(scene: &mut Scene, line: &str, minions: &[u32]) -> Job {
    let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
    let call = Invocation::from_words(&words[0], &words[1..]).unwrap();
    let revisions = Revisions::are_needed_by(&call).then(|| scene.0.tables.revisions());

    scene.0.advance_seconds(1);
    let Invocation { function, arguments, keywords } = call;
    Job { function, arguments, keywords, revisions, ..job(scene.0.now, 1, minions, 3_600_000) }
}

/// Opens a batch with `size` slots for all minions.
fn open_batch(scene: &mut Scene, line: &str, size: u32) -> JobId {
    let job = Job { batched: true, ..job_of(scene, line, &[1, 2, 3]) };
    let size = BatchSize::Minions(size);
    let policy =
        BatchPolicy { size, wait_ms: 0, failhard: false, slot_timeout_ms: 60_000, ordered: false };
    scene.0.run(Command::Job(JobCommand::OpenBatch { job: sign(&job), policy })).unwrap();
    job.jid
}

fn freeze_command() -> Command {
    let environment = Environment::base();
    Command::Files(FilesCommand::Freeze { tree: TREE, environment, reason: "incident".into() })
}

fn unfreeze(scene: &mut Scene) {
    scene.run(FilesCommand::Unfreeze { tree: TREE, environment: Environment::base() }).unwrap();
}

/// Rolls `base` back to commit 1, and returns the work in the reply.
fn roll_back(scene: &mut Scene) -> Vec<OpenWork> {
    let newest = scene.record().newest().version;
    let restored = scene.version_of(1);
    work_in(scene.advance(1, Some(newest), Some(restored)))
}

fn work_in(applied: Applied) -> Vec<OpenWork> {
    if let Reply::OpenWork(work) = applied.unwrap() { work } else { Vec::new() }
}

fn resume(scene: &mut Scene, jid: JobId) {
    scene.0.run(Command::Job(JobCommand::Pause { jid, paused: false, by: "ops".into() })).unwrap();
}

fn finish(scene: &mut Scene, jid: JobId, minion: u32, success: bool) {
    scene.0.run(record_return(minion, return_parts(jid, &outcome("done", success)))).unwrap();
}

fn progress(scene: &Scene, jid: JobId) -> Vec<Progress> {
    let rows = scene.0.tables.progress(&jid).unwrap();
    rows.into_iter().map(|(.., progress)| progress).collect()
}

/// Starts a rollout to `minions` at `revisions`, and opens the job of its wave. Returns both ids.
fn start_rollout(scene: &mut Scene, minions: &[u32], revisions: Revisions) -> (JobId, JobId) {
    let id = JobId::mint(scene.0.now, 7);
    let mut command = rollouts::start(id, minions);
    if let Command::Automation(AutomationCommand::StartRollout { spec, .. }) = &mut command {
        spec.revisions = revisions;
        spec.back_to.push(RollbackStep {
            files: BTreeMap::new(),
            pillar: BTreeMap::new(),
            chosen: None,
            sls: None,
            minions: minions.iter().copied().collect(),
        });
    }
    scene.0.run(command).unwrap();
    (id, open_rollout_job(scene, id, APPLY_PLAN, minions))
}

fn open_rollout_job(scene: &mut Scene, id: JobId, function: &str, minions: &[u32]) -> JobId {
    let cause = Some(scene.0.tables.workflow(id).unwrap().cause("wave 1"));
    let job = Job { batched: true, cause, ..job_of(scene, function, minions) };
    step(scene, id, RolloutAction::OpenJob(Some(sign(&job))));
    job.jid
}

fn step(scene: &mut Scene, id: JobId, action: RolloutAction) {
    let row = scene.0.tables.automation(&WorkflowKind::Rollout.id(id)).unwrap();
    scene.0.run(rollouts::step(id, row.version, action)).unwrap();
}

fn status(scene: &Scene, id: JobId) -> RolloutStatus {
    scene.0.tables.rollout_record(id).unwrap().status()
}

#[test]
fn a_rollback_pauses_a_batch_and_withdraws_its_offers_until_it_is_resumed() {
    let storage = TestStorage::rocks();
    let mut scene = scene_on(&storage);
    let jid = open_batch(&mut scene, "state.apply app", 2);
    scene.0.run(accept_job(jid, 1)).unwrap();

    assert_eq!(roll_back(&mut scene), [OpenWork { jid, kind: WorkKind::Batch, is_spared: false }]);

    scene.0.run(accept_job(jid, 2)).unwrap();
    assert_eq!(progress(&scene, jid), [Accepted, Held, Held]);

    // Neither a restart, a free slot, the former slot timeout nor unfreezing changes that.
    let before = digest(&scene.0.tables);
    let TestReplica { tables, next_index, now } = scene.0;
    drop(tables);
    let mut scene = Scene(TestReplica { tables: storage.open_tables(), next_index, now });
    assert_eq!(digest(&scene.0.tables), before);
    finish(&mut scene, jid, 1, true);
    unfreeze(&mut scene);
    scene.0.advance_seconds(120);
    scene.0.run(Command::Tick).unwrap();
    assert_eq!(progress(&scene, jid), [Returned, Held, Held]);

    resume(&mut scene, jid);
    assert_eq!(progress(&scene, jid), [Returned, Waiting, Waiting]);
}

#[test]
fn a_rollback_ends_the_job_of_a_rule_so_that_the_next_one_proceeds() {
    let storage = TestStorage::memory();
    let mut scene = scene_on(&storage);
    let [bad, late] = [(); 2].map(|()| job_of(&mut scene, "state.apply app", &[1, 2]));
    let (jid, late_jid) = (bad.jid, late.jid);
    scene.0.run(crate::order::open_ordered("shop", bad)).unwrap();
    scene.0.run(accept_job(jid, 1)).unwrap();

    let work = roll_back(&mut scene);
    scene.0.run(crate::order::open_ordered("shop", late)).unwrap();
    let next = job_of(&mut scene, "state.apply app", &[1, 2]);
    scene.0.run(crate::order::open_ordered("shop", next.clone())).unwrap();
    scene.0.run(Command::Tick).unwrap();

    assert_eq!(work, [OpenWork { jid, kind: WorkKind::RuleJob, is_spared: false }]);
    assert_eq!(progress(&scene, jid), [Accepted, Progress::Skipped]);
    assert_eq!(progress(&scene, late_jid), [Progress::Skipped; 2]);
    assert_eq!(progress(&scene, next.jid), [Held, Waiting]);
}

#[test]
fn a_rollback_ends_the_job_of_a_rule_even_if_it_has_a_batch_size() {
    let storage = TestStorage::memory();
    let mut scene = scene_on(&storage);
    let bad = job_of(&mut scene, "state.apply app", &[1, 2]);
    let jid = bad.jid;
    let mut command = crate::order::open_ordered("shop", bad);
    if let Command::Job(JobCommand::OpenBatch { policy, .. }) = &mut command {
        policy.size = BatchSize::Minions(1);
    }
    scene.0.run(command).unwrap();
    scene.0.run(accept_job(jid, 1)).unwrap();

    let work = roll_back(&mut scene);
    let next = job_of(&mut scene, "state.apply app", &[1, 2]);
    scene.0.run(crate::order::open_ordered("shop", next.clone())).unwrap();
    scene.0.run(Command::Tick).unwrap();

    assert_eq!(work, [OpenWork { jid, kind: WorkKind::RuleJob, is_spared: false }]);
    assert_eq!(progress(&scene, jid), [Accepted, Progress::Skipped]);
    assert_eq!(progress(&scene, next.jid), [Held, Waiting]);
}

#[test]
fn a_batch_that_a_rollback_has_overtaken_begins_paused() {
    let storage = TestStorage::memory();
    let mut scene = scene_on(&storage);
    let late = Job { batched: true, ..job_of(&mut scene, "state.apply app", &[1, 2, 3]) };
    roll_back(&mut scene);

    let size = BatchSize::Minions(1);
    let policy =
        BatchPolicy { size, wait_ms: 0, failhard: false, slot_timeout_ms: 60_000, ordered: false };
    scene.0.run(Command::Job(JobCommand::OpenBatch { job: sign(&late), policy })).unwrap();
    let repair = open_batch(&mut scene, "state.apply app", 1);

    assert_eq!(progress(&scene, late.jid), [Held, Held, Held]);
    assert_eq!(progress(&scene, repair), [Waiting, Held, Held]);
}

#[test]
fn an_orchestration_that_a_rollback_has_overtaken_begins_paused() {
    let storage = TestStorage::memory();
    let mut scene = scene_on(&storage);
    let bad = scene.0.tables.revisions();
    roll_back(&mut scene);
    let good = scene.0.tables.revisions();

    for (revisions, test, expected) in [
        (bad.clone(), false, OrchestrationStatus::Paused),
        (bad, true, OrchestrationStatus::Starting),
        (good, false, OrchestrationStatus::Starting),
    ] {
        let jid = start_orchestration(&mut scene, revisions, test);

        assert_eq!(scene.0.tables.orchestration(jid).unwrap().unwrap().summary.status, expected);
    }
}

#[test]
fn a_late_batch_that_names_no_environment_is_paused_only_for_those_who_control_it() {
    for (actor, is_paused) in [(bearer(1, "ci"), false), (admin("ann"), true)] {
        let storage = TestStorage::memory();
        let mut scene = scene_on(&storage);
        scene.0.run(create_token(1, "ci", grant_for_dev(), 3_600_000)).unwrap();
        let dev = Environment::new("dev").unwrap();
        let change = |number: u8, previous: Option<u64>, restores: Option<u64>| Advance {
            environment: dev.clone(),
            ..Scene::change(number, previous, restores)
        };
        let version =
            |scene: &Scene| scene.0.tables.environment(TREE, &dev).map(|dev| dev.current.version);
        scene.propose(change(8, None, None)).unwrap();
        let good = version(&scene);
        scene.propose(change(9, good, None)).unwrap();
        let late = Job { batched: true, ..job_of(&mut scene, "state.apply app", &[1, 2, 3]) };

        let advance = change(8, version(&scene), good);
        let held_until = scene.0.now.plus(Duration::from_secs(30));
        let rollback = FilesCommand::Advance { advance, holders: vec![MasterId(1)], held_until };
        scene.0.run_as(actor, Command::Files(rollback)).unwrap();
        let size = BatchSize::Minions(1);
        let policy = BatchPolicy {
            size,
            wait_ms: 0,
            failhard: false,
            slot_timeout_ms: 60_000,
            ordered: false,
        };
        scene.0.run(Command::Job(JobCommand::OpenBatch { job: sign(&late), policy })).unwrap();

        assert_eq!(scene.0.tables.batch_of(&late.jid).unwrap().status.paused, is_paused);
    }
}

#[test]
fn a_run_that_waits_on_its_host_is_stopped_only_if_its_batch_is_paused() {
    let cases = [
        (bearer(1, "ci"), "state.apply app", false),
        (bearer(1, "ci"), "state.apply app saltenv=dev", true),
        (admin("ann"), "state.apply app", true),
        (admin("ann"), "state.apply app saltenv=prod", false),
    ];
    for (actor, line, is_stopped) in cases {
        for is_rollback in [false, true] {
            let storage = TestStorage::memory();
            let mut scene = scene_on(&storage);
            scene.0.run(create_token(1, "ci", grant_for_dev(), 3_600_000)).unwrap();
            let dev = Environment::new("dev").unwrap();
            let change = |number: u8, previous: Option<u64>, restores: Option<u64>| Advance {
                environment: dev.clone(),
                ..Scene::change(number, previous, restores)
            };
            let version = |scene: &Scene| {
                scene.0.tables.environment(TREE, &dev).map(|dev| dev.current.version)
            };
            scene.propose(change(8, None, None)).unwrap();
            let good = version(&scene);
            scene.propose(change(9, good, None)).unwrap();
            let jid = open_batch(&mut scene, line, 1);
            scene.0.run(accept_job(jid, 1)).unwrap();

            // A rollback still counts after its freeze has ended.
            let environment = dev.clone();
            if is_rollback {
                let advance = change(8, version(&scene), good);
                let held_until = scene.0.now.plus(Duration::from_secs(30));
                let holders = vec![MasterId(1)];
                let rollback = FilesCommand::Advance { advance, holders, held_until };
                scene.0.run_as(actor.clone(), Command::Files(rollback)).unwrap();
                scene.run(FilesCommand::Unfreeze { tree: TREE, environment }).unwrap();
            } else {
                let freeze = FilesCommand::Freeze { tree: TREE, environment, reason: "x".into() };
                scene.0.run_as(actor.clone(), Command::Files(freeze)).unwrap();
            }

            let stops = scene.0.tables.environment_stops(Ordinal(1)).unwrap();
            let stops_run = |jid, selected: &str| stops[0].stops_run(jid, &selected.into());
            assert_eq!(scene.0.tables.batch_of(&jid).unwrap().status.paused, is_stopped);
            assert_eq!(stops_run(Some(jid), ""), is_stopped, "{actor:?}: {line}");

            // Without a job, only the run's own environments can spare it.
            assert!(stops_run(None, "") && stops_run(None, "prod, dev"));
            assert!(!stops_run(None, "prod"));
        }
    }
}

#[test]
fn work_that_cannot_spread_the_revision_is_left_alone() {
    let storage = TestStorage::memory();
    let mut scene = scene_on(&storage);
    let harmless =
        ["test.ping", "state.apply app test=True", "state.plan app", "state.plan app at=abcd"];
    let mut spared = harmless.map(|line| open_batch(&mut scene, line, 1)).to_vec();
    let jid = open_batch(&mut scene, "state.apply app saltenv=base pillarenv=dev", 1);
    scene.push([1]);
    spared.push(open_batch(&mut scene, "state.apply app", 1));
    scene.push([3]);

    assert_eq!(roll_back(&mut scene), [OpenWork { jid, kind: WorkKind::Batch, is_spared: false }]);

    for jid in spared {
        assert!(!scene.0.tables.batch_of(&jid).unwrap().status.paused, "{jid}");
    }
}

#[test]
fn a_rollback_neither_pauses_an_undo_nor_stops_it_on_its_host() {
    let storage = TestStorage::memory();
    let mut scene = scene_on(&storage);
    let jid = open_batch(&mut scene, "state.apply_plan 2 undo=1", 1);
    scene.0.run(accept_job(jid, 1)).unwrap();

    assert!(roll_back(&mut scene).is_empty());

    let stops = scene.0.tables.environment_stops(Ordinal(1)).unwrap();
    assert_eq!(stops[0].spared, [jid]);
}

#[test]
fn a_waiting_job_is_named_to_those_who_may_read_it_and_again_on_a_retry() {
    let storage = TestStorage::memory();
    let mut scene = scene_on(&storage);
    let job = job_of(&mut scene, "state.apply app", &[3]);
    scene.0.run(Command::Job(JobCommand::Open { job: sign(&job) })).unwrap();
    let attempt = |scene: &mut Scene| {
        let entry = scene.0.request_entry(Some(RequestId::from_bytes([5; 16])), freeze_command());
        work_in(scene.0.tables.apply(&[entry]).unwrap().remove(0).applied)
    };

    let work = attempt(&mut scene);
    assert_eq!(work, [OpenWork { jid: job.jid, kind: WorkKind::WaitingJob, is_spared: false }]);
    finish(&mut scene, job.jid, 3, true);
    assert_eq!(attempt(&mut scene), work);

    let count = |scope: &ReadScope| {
        scene.0.tables.describe_open_work(&work, scope, None).unwrap().items.len()
    };
    let limited = Grant { targets: vec!["web-*".into()], ..Grant::from_role(Role::Viewer) };
    assert_eq!((count(&ReadScope::default()), count(&limited.read_scope())), (1, 0));
}

#[test]
fn a_freeze_pauses_an_orchestration_unless_it_is_a_dry_run() {
    let storage = TestStorage::memory();
    let mut scene = scene_on(&storage);
    let [real, dry] = [false, true].map(|test| {
        let revisions = scene.0.tables.revisions();
        start_orchestration(&mut scene, revisions, test)
    });

    let work = work_in(scene.0.run_as(admin("bob"), freeze_command()));

    assert_eq!(work, [OpenWork { jid: real, kind: WorkKind::Orchestration, is_spared: false }]);
    let summary = |jid| scene.0.tables.orchestration(jid).unwrap().unwrap().summary;
    assert_eq!(summary(real).paused_by.as_deref(), Some("bob"));
    assert_eq!(summary(dry).status, OrchestrationStatus::Starting);
}

fn start_orchestration(scene: &mut Scene, revisions: Revisions, test: bool) -> JobId {
    scene.0.advance_seconds(1);
    let jid = JobId::mint(scene.0.now, 2);
    let mut command = orchestrations::start_command(jid);
    if let Command::Automation(AutomationCommand::Run(action)) = &mut command
        && let RunnerWork::Orchestrate(start) = &mut action.work
    {
        start.test = test;
        start.revisions = revisions;
    }
    scene.0.run_as(admin("ann"), command).unwrap();
    jid
}

/// Returns permissions that allow a rollback of `dev`, but no state run.
fn grant_for_dev() -> Grant {
    Grant {
        functions: vec!["test.*".into()],
        targets: vec!["*".into()],
        push: vec!["+files/dev".into()],
        ..Grant::from_role(Role::Operator)
    }
}

fn admin(name: &str) -> Actor {
    Actor { name: name.into(), role: Role::Admin, token: None }
}

#[test]
fn a_paused_rollout_starts_no_minion_until_it_is_resumed() {
    let storage = TestStorage::memory();
    let mut scene = scene_on(&storage);
    let revisions = scene.0.tables.revisions();
    let (id, jid) = start_rollout(&mut scene, &[1, 2], revisions);

    assert_eq!(
        roll_back(&mut scene),
        [OpenWork { jid: id, kind: WorkKind::Rollout, is_spared: false }]
    );

    scene.0.run(accept_job(jid, 1)).unwrap();
    scene.0.run(Command::Tick).unwrap();
    assert_eq!(progress(&scene, jid), [Held, Held]);
    resume(&mut scene, id);
    assert_eq!(progress(&scene, jid), [Waiting, Held]);
}

#[test]
fn a_rollout_that_stops_during_the_pause_rolls_back_and_is_not_paused_again() {
    let storage = TestStorage::memory();
    let mut scene = scene_on(&storage);
    let revisions = scene.0.tables.revisions();
    let (id, jid) = start_rollout(&mut scene, &[1, 2], revisions);
    scene.0.run(accept_job(jid, 1)).unwrap();
    scene.0.run(freeze_command()).unwrap();
    assert_eq!(status(&scene, id), RolloutStatus::Paused);

    finish(&mut scene, jid, 1, false);

    assert_eq!(status(&scene, id), RolloutStatus::RollingBack);
    let repair = open_rollout_job(&mut scene, id, "state.apply", &[1]);
    assert!(roll_back(&mut scene).is_empty());
    assert_eq!(progress(&scene, repair), [Waiting]);
}

#[test]
fn nothing_is_promoted_while_the_environment_is_frozen() {
    let storage = TestStorage::memory();
    let mut scene = scene_on(&storage);
    scene.protect(true, None).unwrap();
    scene.push([3]);
    let mut revisions = scene.0.tables.revisions();
    assert!(scene.0.tables.select_staged(&mut revisions, TREE, &Environment::base()));
    let (id, jid) = start_rollout(&mut scene, &[1], revisions);
    scene.0.run(accept_job(jid, 1)).unwrap();

    // The rollout has no minion left to start, so it is not paused.
    assert!(work_in(scene.0.run(freeze_command())).is_empty());
    finish(&mut scene, jid, 1, true);
    scene.0.advance_seconds(61);
    step(&mut scene, id, RolloutAction::OpenJob(None));

    assert_eq!(status(&scene, id), RolloutStatus::Succeeded);
    let promotion = scene.0.tables.rollout_record(id).unwrap().promotion.unwrap();
    assert!(matches!(promotion.obstacle, Some(PromotionObstacle::Stopped(_))), "{promotion:?}");
    for refused in [scene.promote(None), scene.protect(false, None)] {
        let message = refused.unwrap_err().to_string();
        assert!(message.contains("is frozen"), "{message}");
    }
    assert_eq!(scene.current(), commit(2));

    unfreeze(&mut scene);
    scene.promote(None).unwrap();
    assert_eq!(scene.current(), commit(3));
}

#[test]
fn a_late_claim_is_repeated_and_succeeds_after_a_resume() {
    let storage = TestStorage::memory();
    let mut scene = scene_on(&storage);
    let jid = open_batch(&mut scene, "state.apply app", 1);
    let verdict = |scene: &Scene| scene.0.tables.slot_verdict(&jid, Ordinal(1)).unwrap();
    roll_back(&mut scene);

    scene.0.run(accept_job(jid, 1)).unwrap();
    assert_eq!(verdict(&scene), None);
    resume(&mut scene, jid);
    assert_eq!(verdict(&scene), None);

    scene.0.run(accept_job(jid, 1)).unwrap();
    assert!(matches!(verdict(&scene), Some(SlotVerdict::Confirmed(_))));
}

#[test]
fn a_freeze_of_base_only_names_work_in_another_environment() {
    let storage = TestStorage::memory();
    let mut scene = scene_on(&storage);
    let lines = ["state.apply app saltenv=dev", "state.sls app False None False None None dev"];
    let jids = lines.map(|line| open_batch(&mut scene, line, 1));

    let named = jids.map(|jid| OpenWork { jid, kind: WorkKind::Batch, is_spared: true });
    assert_eq!(roll_back(&mut scene), named);

    for jid in jids {
        assert!(!scene.0.tables.batch_of(&jid).unwrap().status.paused, "{jid}");
    }
}

#[test]
fn a_freeze_of_dev_pauses_work_that_does_not_name_it_only_for_those_who_control_it() {
    for (actor, is_spared) in [(bearer(1, "ci"), true), (admin("ann"), false)] {
        let storage = TestStorage::memory();
        let mut scene = scene_on(&storage);
        let environment = Environment::new("dev").unwrap();
        let advance = Advance {
            tree: TREE,
            environment: environment.clone(),
            previous: None,
            commit: commit(9),
            sources: scene.record().current.sources,
            subject: "first".into(),
            forced: false,
            hidden: Vec::new(),
            warnings: Vec::new(),
            restores: None,
            replaces: None,
        };
        let held_until = scene.0.now.plus(Duration::from_secs(30));
        scene
            .run(FilesCommand::Advance { advance, holders: vec![MasterId(1)], held_until })
            .unwrap();
        scene.0.run(create_token(1, "ci", grant_for_dev(), 3_600_000)).unwrap();
        let unnamed = open_batch(&mut scene, "state.apply app", 1);
        let named = open_batch(&mut scene, "state.apply app saltenv=dev", 1);

        let freeze = FilesCommand::Freeze { tree: TREE, environment, reason: "incident".into() };
        let work = work_in(scene.0.run_as(actor, Command::Files(freeze)));

        let expected = [(unnamed, is_spared), (named, false)];
        let kind = WorkKind::Batch;
        assert_eq!(work, expected.map(|(jid, is_spared)| OpenWork { jid, kind, is_spared }));
        for (jid, is_spared) in expected {
            assert_eq!(scene.0.tables.batch_of(&jid).unwrap().status.paused, !is_spared);
        }
    }
}
