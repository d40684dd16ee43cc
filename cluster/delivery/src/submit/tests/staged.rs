//! Tests of which jobs get the staged revision of a protected environment.

use super::Scene;
use crate::submit::{JobOrigin, JobSpec, PROPOSE_TIMEOUT};
use saltern_model::access::Grant;
use saltern_model::automation::workflow::Starter;
use saltern_model::environment::{Advance, FilesCommand};
use saltern_store::command::Command;
use saltern_wire::authoriser::Excess;
use saltern_wire::files::{Environment, ObjectId, Source, SourceKind, TreeKind};
use saltern_wire::function::Invocation;
use saltern_wire::plan::{APPLY_PLAN, PLAN, STAGED_KEYWORD};
use saltern_wire::target::Target;
use saltern_wire::{MasterId, RequestId};
use std::time::Duration;

const CURRENT: ObjectId = ObjectId([1; 20]);
const STAGED: ObjectId = ObjectId([0xab; 20]);

/// Returns a cluster whose protected environment `base` has a current and a staged revision.
fn protected_scene() -> Scene {
    let scene = Scene::new(Grant::admin());
    let tree = TreeKind::Files;
    let apply = |command| scene.consensus.apply(Command::Files(command), None).applied.unwrap();

    for commit in [CURRENT, STAGED] {
        let record = scene.consensus.replica().tables().environment(tree, &Environment::base());
        let source = Source {
            kind: SourceKind::Push,
            name: "main".into(),
            rank: 0,
            layer: commit,
            commit: None,
            master: None,
            top_file: None,
        };
        let advance = Advance {
            tree,
            environment: Environment::base(),
            previous: record.map(|record| record.newest().version),
            commit,
            sources: vec![source],
            subject: String::new(),
            forced: false,
            hidden: Vec::new(),
            warnings: Vec::new(),
            restores: None,
            replaces: None,
        };
        let held_until = scene.consensus.replica().now().plus(Duration::from_secs(30));
        apply(FilesCommand::Advance { advance, holders: vec![MasterId(1)], held_until });

        let environment = Environment::base();
        apply(FilesCommand::Protect { tree, environment, protected: true, newest: None });
    }
    scene
}

fn spec(scene: &Scene, function: &str, words: &str) -> JobSpec {
    let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
    let call = Invocation::from_words(function, &words).unwrap();
    JobSpec::on_minions(call, scene.ordinals.clone(), Target::glob("*"))
}

#[tokio::test(start_paused = true)]
async fn a_plan_gets_the_staged_revisions_that_it_asks_for_and_names_them() {
    let scene = protected_scene();
    let operator = JobOrigin::Operator { actor: &scene.ann, trace: None };

    for (words, commit, argument) in [
        ("app", CURRENT, None),
        ("undo=1 staged=own", CURRENT, None),
        ("app staged=own", STAGED, Some("files/base")),
        ("app saltenv=dev staged=own", CURRENT, None),
        ("app saltenv=dev staged=own,files/base", STAGED, Some("files/base")),
        ("app at=01010101 staged=own", CURRENT, None),
    ] {
        let prepared = scene.jobs.prepare(operator, spec(&scene, PLAN, words)).await.unwrap();

        let job = prepared.job();
        assert_eq!(job.revisions.as_ref().unwrap().files[&Environment::base()], commit, "{words}");
        let named = job.keywords.get(STAGED_KEYWORD).and_then(|value| value.as_str());
        assert_eq!(named, argument, "{words}");
    }

    let misspelt = scene.jobs.prepare(operator, spec(&scene, PLAN, "app staged=files/bse")).await;
    assert!(misspelt.unwrap_err().message.contains("there is no such environment"));
}

#[tokio::test(start_paused = true)]
async fn no_automatic_job_gets_a_staged_revision() {
    let scene = protected_scene();
    let operator = JobOrigin::Operator { actor: &scene.ann, trace: None };
    let request = RequestId::from_bytes([1; 16]);
    let plan = spec(&scene, PLAN, "app staged=own");
    let plan = scene.jobs.submit_for(operator, plan, request, PROPOSE_TIMEOUT).await;
    let plan = plan.unwrap().0.jid.to_string();

    for origin in scene.origins() {
        let is_automatic = match origin {
            JobOrigin::Operator { .. } | JobOrigin::Kill(_) | JobOrigin::Master { .. } => false,
            JobOrigin::OrchestrationStep { workflow, .. } => {
                matches!(workflow.starter, Starter::Automation(_))
            }
            JobOrigin::Rule { .. }
            | JobOrigin::Schedule { .. }
            | JobOrigin::Runner { .. }
            | JobOrigin::MachineOperation(_)
            | JobOrigin::Peer(_)
            | JobOrigin::Startup => true,
            // The arguments of these jobs select no revisions.
            JobOrigin::Rollout { .. } | JobOrigin::MinionSchedule { .. } => continue,
        };

        let run = scene.state_run(origin).await;
        assert_eq!(run.revisions.unwrap().files[&Environment::base()], CURRENT, "{origin:?}");

        for (function, words) in
            [(PLAN, "app staged=own"), (PLAN, "app at=abababab"), (APPLY_PLAN, plan.as_str())]
        {
            let prepared = scene.jobs.prepare(origin, spec(&scene, function, words)).await;
            let is_refused =
                prepared.is_err_and(|error| error.message.contains("cannot use the staged"));
            assert_eq!(is_refused, is_automatic, "{function} {words} of {origin:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn applying_an_undo_takes_the_callers_guard_and_needs_full_control() {
    let scene = protected_scene();
    let operator = JobOrigin::Operator { actor: &scene.ann, trace: None };
    let request = RequestId::from_bytes([1; 16]);
    let plan = spec(&scene, PLAN, "undo=1");
    let plan = scene.jobs.submit_for(operator, plan, request, PROPOSE_TIMEOUT).await.unwrap().0.jid;

    let words = format!("{plan}-0 confirm_within=30 undo_on_failure=True");
    let prepared = scene.jobs.prepare(operator, spec(&scene, APPLY_PLAN, &words)).await.unwrap();

    let job = prepared.job();
    assert_eq!(job.keywords["confirm_within"], 30);
    assert_eq!(job.keywords["undo_on_failure"], true);
    let excesses = job.excerpt.excesses.concat();
    assert!(matches!(&excesses[..], [Excess::Argument { name, .. }] if name == "undo"));
}
