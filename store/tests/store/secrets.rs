//! The state secret's number: who asks for a new one, when it is in force, and what ends with the
//! old one; and what a removed master may still do.

use crate::world::{Bench, World, bootstrap_at, identity, job, master_list, public_key, sign};
use saltern_store::command::{
    Applied, Command, CommandError, JobCommand, MasterCommand, Reply, SecretCommand,
};
use saltern_store::pillar::{PillarCommand, SealedValue};
use saltern_store::secret::DrawnSecret;
use saltern_store::view::Secrets;
use saltern_wire::crypto::Signed;
use saltern_wire::crypto::threshold::{Accusation, DealerCommitment, Holders, Share, Sharing};
use saltern_wire::io::Address;
use saltern_wire::level::LEVEL;
use saltern_wire::master::{MasterList, MasterState, Retired};
use saltern_wire::pillar::Readers;
use saltern_wire::{LogicalTime, MasterId};

fn rotate(epoch: u64) -> Command {
    Command::Secret(SecretCommand::Rotate { epoch, secret_check: vec![7; 60] })
}

/// Commits to the secret `epoch` in the name of the master `drawer`, with the key of the master
/// `signer`.
fn draw_as(world: &World, epoch: u64, drawer: u64, signer: &str) -> Command {
    let master_list = world.state.master_list().unwrap().peek().unwrap();
    let drawn =
        DrawnSecret::new(epoch, vec![7; 60], &master_list, MasterId(drawer), &identity(signer, 0));
    Command::Secret(SecretCommand::Draw(drawn))
}

/// Has alpha draw the secret `epoch`.
fn draw(world: &mut World, epoch: u64) -> Applied {
    world.run(draw_as(world, epoch, 1, "alpha"))
}

fn want(epoch: u64) -> Command {
    Command::Secret(SecretCommand::Want { epoch })
}

fn assert_refused(applied: Applied, words: &str) {
    let refused = applied.unwrap_err().to_string();
    assert!(refused.contains(words), "{refused}");
}

fn whole_key() -> Share {
    Share::whole(&[5; 32].into())
}

/// Puts a master list in place that [`whole_key`] has signed.
fn put_signed_by_key(world: &mut World, version: u64, masters: &[(u64, &str)]) {
    world
        .run(Command::Master(MasterCommand::MasterList {
            master_list: signed_by_key(version, masters),
        }))
        .unwrap();
}

fn signed_by_key(version: u64, masters: &[(u64, &str)]) -> Signed<MasterList> {
    let listed = master_list(1, version, masters).peek().unwrap();
    Signed::with(&listed, whole_key().sign_alone(&Signed::message(&listed)))
}

/// Masters alpha and beta, of which alpha holds all of the CA's key, [`whole_key`].
fn pair_with_key() -> World {
    let mut world = World::new(&Bench::memory());
    let mut found = bootstrap_at(LEVEL);
    if let Command::Master(MasterCommand::Bootstrap { ca, master_list, .. }) = &mut found {
        *ca = whole_key().public_key();
        *master_list = signed_by_key(1, &[(1, "alpha")]);
    }

    world.run(found).unwrap();

    world
        .run(Command::Master(MasterCommand::Token {
            secret_hash: [5; 32],
            ttl_ms: 3_600_000,
            uses: 1,
        }))
        .unwrap();
    world.run(join("beta")).unwrap();
    put_signed_by_key(&mut world, 2, &[(1, "alpha"), (2, "beta")]);
    world
}

fn join(name: &str) -> Command {
    Command::Master(MasterCommand::Join {
        secret_hash: [5; 32],
        name: name.into(),
        public_key: public_key(name, 0),
    })
}

/// Proposes `sharing`, with the commitments of dealers that hold `shares`.
fn share(sharing: &Sharing, shares: &[Share]) -> Command {
    let Sharing { number, dealers, holders, .. } = sharing.clone();
    let commitments = dealers
        .iter()
        .zip(shares)
        .map(|(dealer, share)| DealerCommitment::new(share, *dealer, sharing))
        .collect();
    Command::Secret(SecretCommand::Share { dealers, holders, number, commitments })
}

fn sharing(number: u64, dealers: &[u64], holders: &[u64]) -> Sharing {
    let ids = |ids: &[u64]| ids.iter().copied().map(MasterId).collect();
    Sharing::new(number, ids(dealers), ids(holders))
}

/// Reports that alpha and beta hold these `shares` of the sharing 2.
fn shared(shares: &[Share]) -> Command {
    let shares = (1..).map(MasterId).zip(shares.iter().map(Share::public_key)).collect();
    Command::Secret(SecretCommand::Shared { holders: Holders { number: 2, threshold: 2, shares } })
}

fn put(world: &mut World, version: u64, masters: &[(u64, &str)]) -> Applied {
    world.run(Command::Master(MasterCommand::MasterList {
        master_list: master_list(1, version, masters),
    }))
}

/// Masters alpha and beta, and a join token with a use left.
fn pair(bench: &Bench) -> World {
    let mut world = World::new(bench);
    world.run(bootstrap_at(LEVEL)).unwrap();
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
        assert_refused(draw(&mut world, 2), "is not wanted as its successor");

        draw(&mut world, 1).unwrap();
        assert!(
            matches!(world.run(rotate(2)), Err(CommandError::Conflict(_))),
            "one after the other"
        );
        assert_eq!(world.run(rotate(1)), Ok(Reply::Done));
        assert_eq!(world.state.secrets().unwrap(), Secrets { epoch: 1, wanted: 1 });
        assert_eq!(world.state.ca().unwrap().secret_check, vec![7; 60]);
        assert_eq!(
            world.state.token_ends(&[5; 32]).unwrap(),
            None,
            "its secret could be worked out"
        );
        assert!(
            matches!(world.run(rotate(1)), Err(CommandError::Conflict(_))),
            "of two leaders one wins"
        );
    }
}

#[test]
fn a_secret_that_was_drawn_before_a_removal_never_comes_into_force() {
    for (drawer, signer) in [(1, "alpha"), (2, "beta")] {
        let mut world = pair(&Bench::memory());
        world.run(want(0)).unwrap();
        world.run(want(0)).unwrap();
        assert_eq!(world.state.secrets().unwrap().wanted, 1, "asked twice, it is one");

        let drawn_before = draw_as(&world, 1, drawer, signer);
        world.run(drawn_before.clone()).unwrap();

        put(&mut world, 3, &[(1, "alpha")]).unwrap();

        assert_refused(world.run(rotate(1)), "is not the one that the log has committed to");
        assert_refused(
            world.run(drawn_before),
            "is not signed by a master of the current master list",
        );
        assert_eq!(world.state.secrets().unwrap(), Secrets { epoch: 0, wanted: 2 });
    }
}

/// Every proposal here claims to come from alpha, as a hostile leader can make it.
#[test]
fn a_removed_master_that_still_leads_cannot_choose_the_next_secret() {
    let mut world = pair(&Bench::memory());
    put(&mut world, 3, &[(1, "alpha")]).unwrap();

    assert_refused(world.run(rotate(1)), "is not the one that the log has committed to");
    for claimed_drawer in [1, 2] {
        let forged = draw_as(&world, 1, claimed_drawer, "beta");
        assert_refused(world.run(forged), "is not signed by a master of the current master list");
    }

    draw(&mut world, 1).unwrap();
    let its_own = Command::Secret(SecretCommand::Rotate { epoch: 1, secret_check: vec![8; 60] });
    assert_refused(world.run(its_own), "is not the one that the log has committed to");
    assert_eq!(world.state.secrets().unwrap(), Secrets { epoch: 0, wanted: 1 });
}

#[test]
fn a_removed_master_neither_uses_a_join_token_nor_completes_a_join() {
    let mut world = pair(&Bench::memory());
    world.run(join("sleeper")).unwrap();

    world
        .run(Command::Master(MasterCommand::Token {
            secret_hash: [5; 32],
            ttl_ms: 3_600_000,
            uses: 2,
        }))
        .unwrap();

    put(&mut world, 3, &[(1, "alpha")]).unwrap();

    for name in ["sleeper", "newcomer"] {
        assert_refused(
            world.run(join(name)),
            "the state secret is being changed, which ends every join token",
        );
    }

    assert_eq!(world.state.masters().unwrap().len(), 1);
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
fn one_master_is_dealt_the_whole_key_only_after_the_master_list_has_let_the_others_go() {
    let mut world = pair_with_key();
    let first = sharing(2, &[1], &[1, 2]);
    let shares = [1, 2].map(|holder| whole_key().part_for(MasterId(1), MasterId(holder), &first));
    world.run(share(&first, &[whole_key()])).unwrap();
    world.run(shared(&shares)).unwrap();

    let to_beta_alone = share(&sharing(3, &[1, 2], &[2]), &shares);
    assert_refused(world.run(to_beta_alone.clone()), "remove or demote masters first");
    put_signed_by_key(&mut world, 3, &[(2, "beta")]);
    assert_eq!(world.run(to_beta_alone), Ok(Reply::Done));
}

#[test]
fn a_sharing_is_bound_to_the_commitments_of_its_dealers() {
    let mut world = pair_with_key();
    let next = sharing(2, &[1], &[1, 2]);
    for wrong_shares in [vec![], vec![Share::whole(&[6; 32].into())]] {
        assert_refused(
            world.run(share(&next, &wrong_shares)),
            "has no commitment that fits the share of the dealer",
        );
    }

    assert_refused(
        world.run(share(&sharing(7, &[1], &[1, 2]), &[whole_key()])),
        "the next sharing of the CA's key has the number",
    );
    world.run(share(&next, &[whole_key()])).unwrap();

    // These are two points of a constant polynomial: they make up the key, but were never dealt.
    assert!(matches!(
        world.run(shared(&[whole_key(), whole_key()])),
        Err(CommandError::Invalid(_))
    ));
}

#[test]
fn one_report_of_wrong_dealing_is_kept_for_each_holder() {
    let mut world = pair_with_key();
    let report =
        |dealer, witness| Accusation { dealer: MasterId(dealer), witness: MasterId(witness) };
    let mut accuse = |accusation| world.run(Command::Secret(SecretCommand::Accuse(accusation)));

    assert_refused(accuse(report(2, 1)), "holds no share of the CA's key, so it has not dealt");
    accuse(report(1, 2)).unwrap();
    accuse(report(1, 2)).unwrap();

    assert_eq!(world.state.ca_custody().unwrap().unwrap().accusations, [report(1, 2)]);
}

#[test]
fn no_master_list_is_planned_by_which_one_master_passes_for_another() {
    let mut world = pair(&Bench::memory());
    let honest = master_list(1, 3, &[(1, "alpha"), (2, "beta")]).peek().unwrap();
    let mut check = |forge: fn(&mut MasterList), words: &str| {
        let mut master_list = honest.clone();
        forge(&mut master_list);
        let refused = world
            .run(Command::Master(MasterCommand::Plan { master_list }))
            .unwrap_err()
            .to_string();
        assert!(refused.contains(words), "{refused}");
    };

    check(
        |next| next.masters[0].public_key = public_key("beta", 1),
        "joined with another key or name",
    );
    check(|next| next.masters[0].name = "gamma".into(), "joined with another key or name");
    check(
        |next| next.masters[1].endpoints.api = Address::new("master-1.x.Saltern.", 1),
        "ends in .saltern",
    );
    check(
        |next| next.masters[0].endpoints.api = Address::new("elsewhere", 1),
        "neither moves nor joins anew",
    );
    check(|next| next.masters[0].state = MasterState::Joining, "neither moves nor joins anew");
    check(|next| next.succeeds.push(next.cluster), "names former masters or clusters");
    check(
        |next| next.retired.push(Retired { id: MasterId(9), public_key: public_key("x", 0) }),
        "names former masters",
    );
    assert_eq!(
        world.run(Command::Master(MasterCommand::Plan { master_list: honest })),
        Ok(Reply::Done)
    );
}

#[test]
fn a_value_sealed_under_a_former_state_secret_is_refused_and_a_new_value_keeps_its_readers() {
    let set = |epoch: Option<u64>, readers: Option<&Readers>| {
        let value = epoch.map(|epoch| SealedValue {
            epoch,
            key: public_key("data", 0),
            bytes: vec![1; 40],
        });
        Command::Pillar(PillarCommand::SetSecret {
            name: "db".into(),
            value,
            readers: readers.cloned(),
        })
    };

    let readers = Readers { minions: vec!["db-*".into()], ..Readers::default() };
    for bench in Bench::both() {
        let mut world = pair(&bench);
        assert!(matches!(world.run(set(None, Some(&readers))), Err(CommandError::NotFound(_))));
        world.run(set(Some(0), Some(&readers))).unwrap();
        world.run(want(0)).unwrap();
        draw(&mut world, 1).unwrap();
        world.run(rotate(1)).unwrap();
        assert!(matches!(world.run(set(Some(0), None)), Err(CommandError::Conflict(_))));

        world.run(set(Some(1), None)).unwrap();
        let held = world.state.sealed_secret("db").unwrap().unwrap();
        assert_eq!((held.value.epoch, &held.record.readers), (1, &readers));

        let delete = || Command::Pillar(PillarCommand::DeleteSecret { name: "db".into() });
        assert_eq!(world.run(delete()), Ok(Reply::Done));
        assert!(matches!(world.run(delete()), Err(CommandError::NotFound(_))));
    }
}
