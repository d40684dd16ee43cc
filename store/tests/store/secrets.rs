//! The state secret's number: who asks for a new one, when it is in force, and what ends with the old one; and what a removed
//! master may still do.

use crate::world::{Bench, World, ca, directory, found_at, job, public_key, sign};
use saltern_store::command::{Applied, Command, JobCommand, MasterCommand, Refused, Reply, SecretCommand};
use saltern_store::pillar::{PillarCommand, SealedValue};
use saltern_store::view::Secrets;
use saltern_wire::crypto::threshold::Holders;
use saltern_wire::io::Address;
use saltern_wire::level::LEVEL;
use saltern_wire::master::{Directory, MasterState, Retired};
use saltern_wire::pillar::Readers;
use saltern_wire::{LogicalTime, MasterId};

fn rotate(epoch: u64) -> Command {
    Command::Secret(SecretCommand::Rotate { epoch, secret_check: vec![7; 60] })
}

fn put(world: &mut World, version: u64, masters: &[(u64, &str)]) -> Applied {
    world.run(Command::Master(MasterCommand::Directory { directory: directory(1, version, masters) }))
}

/// Masters alpha and beta, and a join token with a use left.
fn pair(bench: &Bench) -> World {
    let mut world = World::new(bench);
    world.run(found_at(LEVEL)).unwrap();
    let token = MasterCommand::Token { secret_hash: [5; 32], ttl_ms: 3_600_000, uses: 2 };
    world.run(Command::Master(token)).unwrap();
    let public_key = public_key("beta", 0);
    let join = MasterCommand::Join { secret_hash: [5; 32], name: "beta".into(), public_key };
    world.run(Command::Master(join)).unwrap();
    put(&mut world, 2, &[(1, "alpha"), (2, "beta")]).unwrap();
    world
}

#[test]
fn a_master_that_leaves_asks_for_a_new_secret_and_tokens_end_with_the_old_one() {
    for bench in Bench::both() {
        let mut world = pair(&bench);
        assert_eq!(world.state.secrets().unwrap(), Secrets { epoch: 0, wanted: 0 });
        put(&mut world, 3, &[(1, "alpha")]).unwrap();
        assert_eq!(world.state.secrets().unwrap(), Secrets { epoch: 0, wanted: 1 });
        assert!(world.state.token_ends(&[5; 32]).unwrap().is_some());
        assert!(matches!(world.run(rotate(2)), Err(Refused::Conflict(_))), "one after the other");
        assert_eq!(world.run(rotate(1)), Ok(Reply::Done));
        assert_eq!(world.state.secrets().unwrap(), Secrets { epoch: 1, wanted: 1 });
        assert_eq!(world.state.ca().unwrap().secret_check, vec![7; 60]);
        assert_eq!(world.state.token_ends(&[5; 32]).unwrap(), None, "its secret could be worked out");
        assert!(matches!(world.run(rotate(1)), Err(Refused::Conflict(_))), "of two leaders one wins");
    }
}

#[test]
fn a_master_that_leaves_during_a_rotation_causes_another_one() {
    let mut world = pair(&Bench::memory());
    let want = |epoch| Command::Secret(SecretCommand::Want { epoch });
    world.run(want(0)).unwrap();
    world.run(want(0)).unwrap();
    assert_eq!(world.state.secrets().unwrap().wanted, 1, "asked twice, it is one");
    put(&mut world, 3, &[(1, "alpha")]).unwrap();
    world.run(rotate(1)).unwrap();
    assert_eq!(world.state.secrets().unwrap(), Secrets { epoch: 1, wanted: 2 }, "it may have been handed the first");
    world.run(want(0)).unwrap();
    assert_eq!(world.state.secrets().unwrap().wanted, 2, "that one is gone already");
}

#[test]
fn a_removed_master_opens_no_job() {
    let mut world = pair(&Bench::memory());
    world.enrol(&["web1"]);
    let open = |world: &mut World, slot: u64| {
        let now = LogicalTime::from_unix_micros(world.state.time().unix_micros() + 100 * slot);
        let mut job = job(now, slot, &[1], 60_000);
        job.master = MasterId(2);
        world.run(Command::Job(JobCommand::Open { job: sign(&job) }))
    };
    assert!(matches!(open(&mut world, 1), Ok(Reply::Opened { .. })));
    put(&mut world, 3, &[(1, "alpha")]).unwrap();
    let refused = open(&mut world, 2).unwrap_err().to_string();
    assert!(refused.contains("is not one of the cluster"), "{refused}");
}

#[test]
fn one_master_is_dealt_the_whole_key_only_after_the_directory_has_let_the_others_go() {
    let mut world = pair(&Bench::memory());
    let share = |dealers: &[u64], holders: &[u64]| {
        let ids = |ids: &[u64]| ids.iter().copied().map(MasterId).collect();
        Command::Secret(SecretCommand::Share { dealers: ids(dealers), holders: ids(holders) })
    };
    world.run(share(&[1], &[1, 2])).unwrap();
    // Two points of a constant polynomial.
    let shares = [1, 2].map(|id| (MasterId(id), ca().public_key())).to_vec();
    world.run(Command::Secret(SecretCommand::Shared { holders: Holders { number: 2, threshold: 2, shares } })).unwrap();
    let refused = world.run(share(&[1, 2], &[2])).unwrap_err().to_string();
    assert!(refused.contains("remove or demote masters first"), "{refused}");
    put(&mut world, 3, &[(2, "beta")]).unwrap();
    assert_eq!(world.run(share(&[1, 2], &[2])), Ok(Reply::Done));
}

#[test]
fn no_directory_is_planned_by_which_one_master_passes_for_another() {
    let mut world = pair(&Bench::memory());
    let honest = directory(1, 3, &[(1, "alpha"), (2, "beta")]).peek().unwrap();
    let mut check = |forge: fn(&mut Directory), words: &str| {
        let mut directory = honest.clone();
        forge(&mut directory);
        let refused = world.run(Command::Master(MasterCommand::Plan { directory })).unwrap_err().to_string();
        assert!(refused.contains(words), "{refused}");
    };
    check(|next| next.masters[0].public_key = public_key("beta", 1), "joined with another key or name");
    check(|next| next.masters[0].name = "gamma".into(), "joined with another key or name");
    check(|next| next.masters[1].endpoints.api = Address::new("master-1.x.Saltern.", 1), "ends in .saltern");
    check(|next| next.masters[0].endpoints.api = Address::new("elsewhere", 1), "neither moves nor joins anew");
    check(|next| next.masters[0].state = MasterState::Joining, "neither moves nor joins anew");
    check(|next| next.succeeds.push(next.cluster), "names former masters or clusters");
    check(
        |next| next.retired.push(Retired { id: MasterId(9), public_key: public_key("x", 0) }),
        "names former masters",
    );
    assert_eq!(world.run(Command::Master(MasterCommand::Plan { directory: honest })), Ok(Reply::Done));
}

#[test]
fn a_value_sealed_under_a_former_state_secret_is_refused_and_a_new_value_keeps_its_readers() {
    let set = |epoch: Option<u64>, readers: Option<&Readers>| {
        let value = epoch.map(|epoch| SealedValue { epoch, key: public_key("data", 0), bytes: vec![1; 40] });
        Command::Pillar(PillarCommand::SetSecret { name: "db".into(), value, readers: readers.cloned() })
    };
    let readers = Readers { minions: vec!["db-*".into()], ..Readers::default() };
    for bench in Bench::both() {
        let mut world = pair(&bench);
        assert!(matches!(world.run(set(None, Some(&readers))), Err(Refused::NotFound(_))));
        world.run(set(Some(0), Some(&readers))).unwrap();
        world.run(rotate(1)).unwrap();
        assert!(matches!(world.run(set(Some(0), None)), Err(Refused::Conflict(_))));
        world.run(set(Some(1), None)).unwrap();
        let held = world.state.sealed_secret("db").unwrap().unwrap();
        assert_eq!((held.value.epoch, &held.record.readers), (1, &readers));
        let delete = || Command::Pillar(PillarCommand::DeleteSecret { name: "db".into() });
        assert_eq!(world.run(delete()), Ok(Reply::Done));
        assert!(matches!(world.run(delete()), Err(Refused::NotFound(_))));
    }
}
