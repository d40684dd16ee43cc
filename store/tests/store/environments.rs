//! Tests of file environments: concurrent pushes, which revisions stay usable, and proposals that
//! reach the log too late.

use crate::world::{
    TestReplica, TestStorage, bootstrap, job, outcome, record_return, return_parts, sign,
};
use saltern_model::access::{Actor, Role};
use saltern_model::environment::{Advance, ENVIRONMENTS_MAX, FileRevision, REVISIONS_KEPT};
use saltern_store::command::{Applied, Command, FilesCommand, JobCommand};
use saltern_wire::files::{Environment, ObjectId, Source, SourceKind, TreeKind};
use saltern_wire::job::Job;
use saltern_wire::{JobId, MasterId};
use std::time::Duration;

const TREE: TreeKind = TreeKind::Files;

pub fn commit(number: u8) -> ObjectId {
    ObjectId([number; 20])
}

pub fn bootstrapped(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web-1"]);
    replica
}

fn current(replica: &TestReplica) -> Option<FileRevision> {
    replica.tables.environment(TREE, &Environment::base()).map(|record| record.current)
}

/// Builds a change that moves the file environment `base` from its current revision to a fake
/// commit whose id is derived from `number`.
fn advance(replica: &TestReplica, number: u8) -> Advance {
    let layer = commit(number);
    let pushed = Some(commit(number + 100));
    Advance {
        tree: TREE,
        environment: Environment::base(),
        previous: current(replica).map(|current| current.version),
        commit: layer,
        sources: vec![Source {
            kind: SourceKind::Push,
            name: "main".into(),
            rank: 0,
            layer,
            commit: pushed,
            master: None,
            top_file: None,
        }],
        subject: format!("change {number}"),
        forced: false,
        hidden: Vec::new(),
        warnings: Vec::new(),
        restores: None,
        replaces: None,
    }
}

/// Builds the command that moves a file environment to the commit in `advance`. The command states
/// that the master with the id `holder` keeps a copy of that commit for the next 30 seconds.
fn advance_command(replica: &TestReplica, holder: u64, advance: Advance) -> Command {
    let held_until = replica.now.plus(Duration::from_secs(30));
    Command::Files(FilesCommand::Advance { advance, holders: vec![MasterId(holder)], held_until })
}

fn propose(replica: &mut TestReplica, advance: Advance) -> Applied {
    replica.run(advance_command(replica, 1, advance))
}

/// Moves the file environment `base` through a series of fake commits, whose ids are derived from
/// `numbers`.
pub fn push(replica: &mut TestReplica, numbers: impl IntoIterator<Item = u8>) {
    for number in numbers {
        replica.run(advance_command(replica, 1, advance(replica, number))).unwrap();
    }
}

/// Returns the jid of a job that is pinned to the current revisions of the file environments, and
/// the command that opens it. `slot` is a number that makes the jid unique.
fn job_at_current_revisions(replica: &TestReplica, slot: u64) -> (JobId, Command) {
    let job =
        Job { revisions: Some(replica.tables.revisions()), ..job(replica.now, slot, &[1], 60_000) };
    (job.jid, Command::Job(JobCommand::Open { job: sign(&job) }))
}

#[test]
fn a_given_up_run_keeps_its_revision_until_it_returns_or_its_time_is_over() {
    for returns in [true, false] {
        let storage = TestStorage::memory();
        let mut replica = bootstrapped(&storage);
        push(&mut replica, [1]);
        let (jid, open) = job_at_current_revisions(&replica, 1);
        replica.run(open).unwrap();
        let minions = vec!["web-1".parse().unwrap()];
        replica.run(Command::Job(JobCommand::GiveUp { jid, minions })).unwrap();

        replica.tables.flush().unwrap();
        drop(replica.tables);
        replica.tables = storage.open_tables();
        push(&mut replica, 2..=30);
        assert!(replica.tables.open_jobs().is_empty());
        assert!(replica.tables.is_usable(TREE, commit(1)));

        if returns {
            replica.run(record_return(1, return_parts(jid, &outcome("done", true)))).unwrap();
        } else {
            replica.advance_seconds(25 * 3600);
        }
        replica.run(Command::Tick).unwrap();
        assert!(!replica.tables.is_usable(TREE, commit(1)));
    }
}

#[track_caller]
fn assert_refused(applied: Applied, expected: &str) {
    let message = applied.unwrap_err().to_string();
    assert!(message.contains(expected), "{message}");
}

#[test]
fn a_push_based_on_an_old_version_is_refused_even_if_the_files_are_the_same() {
    let mut replica = bootstrapped(&TestStorage::memory());
    let first = advance(&replica, 9);
    push(&mut replica, [1]);
    assert_refused(
        propose(&mut replica, first),
        "files/base was changed at the same time (master 1 changed it to revision 0101",
    );

    // The environment moves away and back to the same commit before this push arrives.
    let slow = advance(&replica, 9);
    push(&mut replica, [2, 1]);
    assert_refused(propose(&mut replica, slow), "your change was not made");
    assert_eq!(replica.tables.usable_revisions(TREE), [commit(1), commit(2)].into());
    assert!(replica.tables.usable_revisions(TreeKind::Pillar).is_empty());
}

#[test]
fn a_push_is_refused_unless_its_masters_still_keep_a_copy() {
    let mut replica = bootstrapped(&TestStorage::memory());
    let late = advance_command(&replica, 1, advance(&replica, 1));
    replica.advance_seconds(31);
    assert_refused(
        replica.run(late),
        "was not published, because the cluster took too long to commit it",
    );
    assert_refused(
        replica.run(advance_command(&replica, 2, advance(&replica, 1))),
        "master 2, which stored a copy, has left the cluster",
    );
    assert_eq!(current(&replica), None);
}

/// Checks that an open job pins the revision (git commit) of the Salt environment that it started
/// with. `push` adds numbered revisions. `late` is a second job at revision 1, which is only
/// submitted at the end.
#[test]
fn an_open_job_keeps_its_revision_usable_over_pushes_a_restart_and_a_removal() {
    for storage in TestStorage::both() {
        let mut replica = bootstrapped(&storage);
        push(&mut replica, [1]);
        let (jid, open) = job_at_current_revisions(&replica, 1);
        let (_, late) = job_at_current_revisions(&replica, 2);
        replica.run(open).unwrap();
        replica.tables.flush().unwrap();
        drop(replica.tables);
        replica.tables = storage.open_tables();

        // Revision 1 stays usable beyond the usual number of revisions, because the open job refers
        // to it.
        push(&mut replica, 2..=30);
        assert_eq!(replica.tables.usable_revisions(TREE).len(), REVISIONS_KEPT + 1);
        assert!(
            replica.tables.is_usable(TREE, commit(1))
                && !replica.tables.is_usable(TREE, commit(10))
        );

        // It even outlives the removal of its environment.
        let previous = current(&replica).unwrap().version;
        let remove = Command::Files(FilesCommand::Remove {
            tree: TREE,
            environment: Environment::base(),
            previous,
        });
        replica.run(remove.clone()).unwrap();
        assert_refused(replica.run(remove), "it was removed");
        assert_eq!(
            (current(&replica), replica.tables.usable_revisions(TREE)),
            (None, [commit(1)].into())
        );

        // Once the job has finished, no new job can refer to the revision.
        replica.run(record_return(1, return_parts(jid, &outcome("done", true)))).unwrap();
        replica.run(Command::Tick).unwrap();
        assert!(replica.tables.usable_revisions(TREE).is_empty());
        assert_refused(
            replica.run(late),
            "is too old to be used; run the command or make the plan again",
        );
    }
}

#[test]
fn an_environment_that_forgets_a_revision_falls_back_with_its_sources() {
    let mut replica = bootstrapped(&TestStorage::memory());
    push(&mut replica, [1]);
    let first = current(&replica);
    push(&mut replica, [2, 3]);
    let forget = |lost: &[(TreeKind, ObjectId)]| {
        Command::Files(FilesCommand::Forget { lost: lost.to_vec() })
    };
    replica
        .run(forget(&[(TREE, commit(2)), (TREE, commit(3)), (TreeKind::Pillar, commit(1))]))
        .unwrap();
    assert_eq!(current(&replica), first);

    replica.run(forget(&[(TREE, commit(1))])).unwrap();
    assert_eq!(replica.tables.environments(), []);
}

#[test]
fn a_push_needs_permission_and_is_audited_with_both_commits() {
    let mut replica = bootstrapped(&TestStorage::memory());
    push(&mut replica, [1]);
    let command = advance_command(&replica, 1, Advance { forced: true, ..advance(&replica, 2) });
    let actor = |role| Actor { name: "ada".into(), role, token: None };
    assert_refused(replica.run_as(actor(Role::Operator), command.clone()), "ada");
    replica.run_as(actor(Role::Admin), command.clone()).unwrap();
    assert_eq!(current(&replica).unwrap().by, "ada");

    let (action, target) = replica.tables.describe(&command);
    assert_eq!(action, "files.force-push");
    assert!(target.ends_with(&format!("commit {} to {}", commit(101), commit(102))), "{target}");
}

#[test]
fn environments_and_their_sources_are_bounded() {
    let mut replica = bootstrapped(&TestStorage::memory());
    let new = advance(&replica, 1);
    assert_refused(
        propose(&mut replica, Advance { sources: Vec::new(), ..new.clone() }),
        "would have 0, but needs 1 to 128, each with a name of at most 512 bytes",
    );

    let named = |number: usize| Advance {
        environment: Environment::new(format!("e{number}")).unwrap(),
        ..new.clone()
    };
    for number in 0..240 {
        propose(&mut replica, named(number)).unwrap();
    }

    assert_refused(
        propose(&mut replica, named(240)),
        "only an admin is allowed to add the last 16",
    );

    let admin = Actor { name: "root".into(), role: Role::Admin, token: None };
    for number in 240..ENVIRONMENTS_MAX {
        replica.run_as(admin.clone(), advance_command(&replica, 1, named(number))).unwrap();
    }

    assert_refused(
        replica.run_as(admin, advance_command(&replica, 1, new)),
        "cannot add environment base: the files tree has reached the limit",
    );
}

/// Builds the change that restores the revision with the fake commit `number`.
fn rollback(replica: &TestReplica, number: u8) -> Advance {
    let record = replica.tables.environment(TREE, &Environment::base()).unwrap();
    let restored = record.revisions().find(|revision| revision.commit == commit(number));
    Advance { restores: restored.map(|revision| revision.version), ..advance(replica, number) }
}

#[test]
fn a_rolled_back_environment_is_newer_and_a_selected_revision_keeps_its_age() {
    let mut replica = bootstrapped(&TestStorage::memory());
    let base = Environment::base();
    push(&mut replica, [1]);
    let first = replica.tables.revisions().ages.unwrap();
    push(&mut replica, [2]);
    let second = replica.tables.revisions().ages.unwrap();
    assert!(first.files[&base] < second.files[&base] && second.undoes.is_none());
    assert_eq!(first.chosen_after, Some(first.files[&base]));

    let mut selected = replica.tables.revisions();
    selected.files.insert(base.clone(), commit(1));
    replica.tables.mark_as_rollback(&mut selected);
    let selected = selected.ages.unwrap();
    assert!(selected.undoes == Some(second.files[&base]) && selected.files == first.files);

    let back = rollback(&replica, 1);
    propose(&mut replica, back).unwrap();
    assert!(replica.tables.revisions().ages.unwrap().files[&base] > second.files[&base]);
}

#[test]
fn a_rollback_freezes_its_environment() {
    let mut replica = bootstrapped(&TestStorage::memory());
    push(&mut replica, [1, 2, 3]);
    let unfreeze =
        || Command::Files(FilesCommand::Unfreeze { tree: TREE, environment: Environment::base() });
    assert_refused(replica.run(unfreeze()), "is not frozen");

    // A rollback cannot bring in other files.
    let forged = Advance { commit: commit(9), ..rollback(&replica, 2) };
    assert_refused(propose(&mut replica, forged), "can no longer be restored");

    // The sources of a frozen environment are not followed, and so cannot be stale.
    let set_stale = || {
        Command::Files(FilesCommand::SetStale {
            tree: TREE,
            environment: Environment::base(),
            kind: SourceKind::Remote,
            reasons: [("states.git".to_owned(), "no route".to_owned())].into(),
            missing: [].into(),
        })
    };
    replica.run(set_stale()).unwrap();
    assert_eq!(replica.tables.revisions().stale.len(), 1);

    // Neither a push nor a removal gets through, but a further rollback does.
    let command = advance_command(&replica, 1, rollback(&replica, 2));
    assert_eq!(replica.tables.describe(&command).0, "files.rollback");
    replica.run(command).unwrap();
    let pushed = advance(&replica, 4);
    assert_refused(propose(&mut replica, pushed), "until you run `saltern unfreeze --env base`");
    let previous = current(&replica).unwrap().version;
    let removal = FilesCommand::Remove { tree: TREE, environment: Environment::base(), previous };
    assert_refused(replica.run(Command::Files(removal)), "is frozen at revision");
    let further = rollback(&replica, 1);
    propose(&mut replica, further).unwrap();
    replica.run(set_stale()).unwrap();
    assert!(replica.tables.revisions().stale.is_empty());

    replica.run(unfreeze()).unwrap();
    assert_eq!(current(&replica).unwrap().commit, commit(1));
    push(&mut replica, [4]);
}

#[test]
fn a_frozen_environment_takes_only_rollbacks_and_freezes_no_minion() {
    let mut replica = bootstrapped(&TestStorage::memory());
    push(&mut replica, [1, 2]);
    let environment = Environment::base();
    let freeze = FilesCommand::Freeze { tree: TREE, environment, reason: "audit".into() };
    replica.run(Command::Files(freeze)).unwrap();

    let pushed = advance(&replica, 3);
    assert_refused(propose(&mut replica, pushed), "(audit); it takes no changes");
    let back = rollback(&replica, 1);
    propose(&mut replica, back).unwrap();

    assert_eq!(replica.tables.freezes(None).len(), 1);
    assert_eq!(replica.tables.freezes(None)[0].freeze.reason, "audit");
    assert!(replica.tables.freezes_of(saltern_wire::Ordinal(1)).is_empty());
}

#[test]
fn the_freeze_of_a_rollback_ends_if_the_restored_revision_is_lost() {
    let mut replica = bootstrapped(&TestStorage::memory());
    push(&mut replica, [1, 2]);
    let back = rollback(&replica, 1);
    propose(&mut replica, back).unwrap();

    replica.run(Command::Files(FilesCommand::Forget { lost: vec![(TREE, commit(1))] })).unwrap();

    push(&mut replica, [3]);
}
