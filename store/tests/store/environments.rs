//! Environments of files: one winner of two pushes, what stays usable, and what a late proposal may
//! not do.

use crate::world::{Bench, World, bootstrap, job, outcome, parts, record, sign};
use saltern_store::command::{Applied, Command, FilesCommand, JobCommand};
use saltern_wire::access::{Actor, Role};
use saltern_wire::environment::{
    Advance, ENVIRONMENTS_MAX, FileRevision, REVISIONS_KEPT, Source, SourceKind,
};
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::job::Job;
use saltern_wire::{JobId, MasterId};
use std::time::Duration;

const TREE: TreeKind = TreeKind::Files;

fn commit(number: u8) -> ObjectId {
    ObjectId([number; 20])
}

fn bootstrapped(bench: &Bench) -> World {
    let mut world = World::new(bench);
    world.run(bootstrap()).unwrap();
    world.enrol(&["web-1"]);
    world
}

fn current(world: &World) -> Option<FileRevision> {
    world.state.environment(TREE, &Environment::base()).map(|record| record.current)
}

/// Revision `number` of `base`, made of what is current now.
fn advance(world: &World, number: u8) -> Advance {
    let layer = commit(number);
    let pushed = Some(commit(number + 100));
    Advance {
        tree: TREE,
        environment: Environment::base(),
        previous: current(world).map(|current| current.version),
        commit: layer,
        sources: vec![Source {
            kind: SourceKind::Push,
            name: "main".into(),
            rank: 0,
            layer,
            commit: pushed,
            master: None,
        }],
        subject: format!("change {number}"),
        forced: false,
    }
}

fn held_by(world: &World, holder: u64, advance: Advance) -> Command {
    let held_until = world.now.plus(Duration::from_secs(30));
    Command::Files(FilesCommand::Advance { advance, holders: vec![MasterId(holder)], held_until })
}

fn propose(world: &mut World, advance: Advance) -> Applied {
    world.run(held_by(world, 1, advance))
}

fn push(world: &mut World, numbers: impl IntoIterator<Item = u8>) {
    for number in numbers {
        world.run(held_by(world, 1, advance(world, number))).unwrap();
    }
}

/// A job that names the current revisions.
fn state_run(world: &World, slot: u64) -> (JobId, Command) {
    let job =
        Job { revisions: Some(world.state.revisions()), ..job(world.now, slot, &[1], 60_000) };
    (job.jid, Command::Job(JobCommand::Open { job: sign(&job) }))
}

#[track_caller]
fn refused(applied: Applied, words: &str) {
    let said = applied.unwrap_err().to_string();
    assert!(said.contains(words), "{said}");
}

#[test]
fn of_two_pushes_one_wins_also_when_the_same_files_are_current_again() {
    let mut world = bootstrapped(&Bench::memory());
    let first = advance(&world, 9);
    push(&mut world, [1]);
    refused(
        propose(&mut world, first),
        "another change of files/base came first (master 1 moved it to 0101",
    );
    let slow = advance(&world, 9);
    push(&mut world, [2, 1]);
    refused(propose(&mut world, slow), "yours was not made");
    assert_eq!(world.state.usable(TREE), [commit(1), commit(2)].into());
    assert!(world.state.usable(TreeKind::Pillar).is_empty());
}

#[test]
fn a_proposal_counts_only_while_its_holders_do() {
    let mut world = bootstrapped(&Bench::memory());
    let late = held_by(&world, 1, advance(&world, 1));
    world.pass(31);
    refused(world.run(late), "was not made current, because it reached the log too late");
    refused(
        world.run(held_by(&world, 2, advance(&world, 1))),
        "master 2, which had a copy, left the cluster",
    );
    assert_eq!(current(&world), None);
}

#[test]
fn an_open_job_keeps_its_revision_usable_over_pushes_a_restart_and_a_removal() {
    for bench in Bench::both() {
        let mut world = bootstrapped(&bench);
        push(&mut world, [1]);
        let (jid, open) = state_run(&world, 1);
        let (_, late) = state_run(&world, 2);
        world.run(open).unwrap();
        world.state.flush().unwrap();
        drop(world.state);
        world.state = bench.state();
        push(&mut world, 2..=30);
        assert_eq!(world.state.usable(TREE).len(), REVISIONS_KEPT + 1);
        assert!(world.state.is_usable(TREE, commit(1)) && !world.state.is_usable(TREE, commit(10)));

        let previous = current(&world).unwrap().version;
        let remove = Command::Files(FilesCommand::Remove {
            tree: TREE,
            environment: Environment::base(),
            previous,
        });
        world.run(remove.clone()).unwrap();
        refused(world.run(remove), "it was removed");
        assert_eq!((current(&world), world.state.usable(TREE)), (None, [commit(1)].into()));

        world.run(record(1, parts(jid, &outcome("done", true)))).unwrap();
        world.run(Command::Tick).unwrap();
        assert!(world.state.usable(TREE).is_empty());
        refused(world.run(late), "is no longer usable: start again from the current one");
    }
}

#[test]
fn an_environment_that_forgets_a_revision_falls_back_with_its_sources() {
    let mut world = bootstrapped(&Bench::memory());
    push(&mut world, [1]);
    let first = current(&world);
    push(&mut world, [2, 3]);
    let forget = |lost: &[(TreeKind, ObjectId)]| {
        Command::Files(FilesCommand::Forget { lost: lost.to_vec() })
    };
    world
        .run(forget(&[(TREE, commit(2)), (TREE, commit(3)), (TreeKind::Pillar, commit(1))]))
        .unwrap();
    assert_eq!(current(&world), first);

    world.run(forget(&[(TREE, commit(1))])).unwrap();
    assert_eq!(world.state.environments(), []);
}

#[test]
fn a_push_needs_its_right_and_is_audited_with_both_commits() {
    let mut world = bootstrapped(&Bench::memory());
    push(&mut world, [1]);
    let command = held_by(&world, 1, Advance { forced: true, ..advance(&world, 2) });
    let actor = |role| Actor { name: "ada".into(), role, token: None };
    refused(world.run_as(actor(Role::Operator), command.clone()), "ada");
    world.run_as(actor(Role::Admin), command.clone()).unwrap();
    assert_eq!(current(&world).unwrap().by, "ada");

    let (action, target) = world.state.describe(&command);
    assert_eq!(action, "files.force-push");
    assert!(target.ends_with(&format!("commit {} to {}", commit(101), commit(102))), "{target}");
}

#[test]
fn environments_and_their_sources_are_bounded() {
    let mut world = bootstrapped(&Bench::memory());
    let new = advance(&world, 1);
    refused(
        propose(&mut world, Advance { sources: Vec::new(), ..new.clone() }),
        "would have 0 sources: give it 1 to 128, with names of at most 512 bytes",
    );

    let named = |number: usize| Advance {
        environment: Environment::new(format!("e{number}")).unwrap(),
        ..new.clone()
    };
    for number in 0..240 {
        propose(&mut world, named(number)).unwrap();
    }

    refused(propose(&mut world, named(240)), "only an admin may add the last 16");

    let admin = Actor { name: "root".into(), role: Role::Admin, token: None };
    for number in 240..ENVIRONMENTS_MAX {
        world.run_as(admin.clone(), held_by(&world, 1, named(number))).unwrap();
    }

    refused(
        world.run_as(admin, held_by(&world, 1, new)),
        "which is the limit: remove one before you add base",
    );
}
