//! Tests of minion binaries: who may upload them, how many are kept, and jobs that name them.

use crate::world::{
    TestReplica, TestStorage, bootstrap, job, outcome, record_return, return_parts, sign,
};
use saltern_model::access::{Actor, Role};
use saltern_model::environment::Advance;
use saltern_store::command::{Applied, Command, FilesCommand, JobCommand};
use saltern_wire::binary::{Architecture, BINARIES_KEPT, BinaryId};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::job::Job;
use saltern_wire::{JobId, MasterId};
use std::time::Duration;

const TREE: TreeKind = TreeKind::Binaries;

fn bootstrapped(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web-1"]);
    replica
}

fn id(number: u8) -> BinaryId {
    BinaryId::of(&[number][..]).unwrap()
}

fn commit(number: u8) -> ObjectId {
    ObjectId([number; 20])
}

/// Builds the first upload of a made-up binary.
fn upload_of(number: u8) -> Advance {
    Advance {
        tree: TREE,
        environment: id(number).environment().clone(),
        previous: None,
        commit: commit(number),
        sources: vec![saltern_model::binary::source_of(Architecture::X86_64, commit(number))],
        subject: format!("version {number}"),
        forced: false,
        hidden: Vec::new(),
        warnings: Vec::new(),
        restores: None,
        replaces: None,
    }
}

fn command(replica: &TestReplica, advance: Advance) -> Command {
    let held_until = replica.now.plus(Duration::from_secs(30));
    Command::Files(FilesCommand::Advance { advance, holders: vec![MasterId(1)], held_until })
}

fn upload(replica: &mut TestReplica, number: u8) {
    replica.run(command(replica, upload_of(number))).unwrap();
}

/// Returns the jid of a job that names the binary `number`, and the command that opens it. `slot`
/// makes the jid unique.
fn job_with_binary(replica: &TestReplica, number: u8, slot: u64) -> (JobId, Command) {
    let binaries = [(id(number).environment().clone(), commit(number))].into();
    let revisions = Some(Revisions { binaries, ..Revisions::default() });
    let job = Job { revisions, ..job(replica.now, slot, &[1], 60_000) };
    (job.jid, Command::Job(JobCommand::Open { job: sign(&job) }))
}

#[track_caller]
fn assert_refused(applied: Applied, expected: &str) {
    let message = applied.unwrap_err().to_string();
    assert!(message.contains(expected), "{message}");
}

#[test]
fn only_an_admin_uploads_or_removes_a_binary_and_the_audit_log_names_its_hash() {
    let mut replica = bootstrapped(&TestStorage::memory());
    let actor = |role| Actor { name: "ada".into(), role, token: None };
    let upload = command(&replica, upload_of(1));

    assert_refused(replica.run_as(actor(Role::Operator), upload.clone()), "needs the role admin");
    replica.run_as(actor(Role::Admin), upload.clone()).unwrap();
    assert_eq!(replica.tables.binary(&id(1)).unwrap().by, "ada");

    let environment = id(1).environment().clone();
    let previous = replica.tables.environment(TREE, &environment).unwrap().current.version;
    let remove = Command::Files(FilesCommand::Remove { tree: TREE, environment, previous });
    assert_refused(replica.run_as(actor(Role::Operator), remove.clone()), "needs the role admin");
    replica.run_as(actor(Role::Admin), remove.clone()).unwrap();
    assert_eq!(replica.tables.binaries(), []);

    for (command, expected_action) in [(upload, "binary.upload"), (remove, "binary.remove")] {
        let (action, target) = replica.tables.describe(&command);
        assert_eq!(action, expected_action);
        assert_eq!(target, id(1).as_str());
    }
}

#[test]
fn the_tree_of_binaries_takes_no_ordinary_files() {
    let mut replica = bootstrapped(&TestStorage::memory());
    let mut from_a_push = upload_of(1);
    from_a_push.sources[0].name = "saltern files push".into();
    let without_hash = Advance { environment: Environment::base(), ..upload_of(1) };
    let rollback = Advance { restores: Some(1), ..upload_of(1) };

    for advance in [from_a_push, without_hash, rollback] {
        let applied = replica.run(command(&replica, advance));

        assert_refused(applied, "minion binaries cannot be pushed or rolled back like files");
    }
}

#[test]
fn a_further_upload_removes_the_oldest_binary_but_an_open_job_can_still_fetch_it() {
    for storage in TestStorage::both() {
        let mut replica = bootstrapped(&storage);
        upload(&mut replica, 1);
        let (jid, open) = job_with_binary(&replica, 1, 1);
        let (_, late) = job_with_binary(&replica, 1, 2);
        replica.run(open).unwrap();
        replica.tables.flush().unwrap();
        drop(replica.tables);
        replica.tables = storage.open_tables();

        let newest = u8::try_from(BINARIES_KEPT).unwrap() + 1;
        for number in 2..=newest {
            upload(&mut replica, number);
        }

        let listed = replica.tables.binaries().into_iter().map(|binary| binary.sha256);
        assert_eq!(Vec::from_iter(listed), Vec::from_iter((2..=newest).rev().map(id)));
        assert!(replica.tables.is_usable(TREE, commit(1)));
        assert_refused(replica.run(late), "not found; see `saltern minion binaries list`");

        replica.run(record_return(1, return_parts(jid, &outcome("done", true)))).unwrap();
        replica.run(Command::Tick).unwrap();
        assert!(!replica.tables.is_usable(TREE, commit(1)));
    }
}

#[test]
fn binaries_for_one_architecture_never_displace_one_for_another() {
    for storage in TestStorage::both() {
        let mut replica = bootstrapped(&storage);
        let sources = vec![saltern_model::binary::source_of(Architecture::Aarch64, commit(1))];
        replica.run(command(&replica, Advance { sources, ..upload_of(1) })).unwrap();

        for number in 2..20 {
            upload(&mut replica, number);
        }

        assert_eq!(replica.tables.binaries().len(), BINARIES_KEPT + 1);
        assert!(replica.tables.binary(&id(1)).is_some());
    }
}
