//! Tests of rotating the state secret (the key that the masters share), of sharing the CA's key,
//! and of what a removed master can still do.

use crate::wording::refusal_kind;
use crate::world::{
    TestReplica, TestStorage, bootstrap_at, identity, job, master_list, public_key, sign,
};
use saltern_model::secret::SecretReaders;
use saltern_store::command::{
    Applied, Command, JobCommand, MasterCommand, RefusalKind, Reply, SecretCommand,
};
use saltern_store::pillar::{PillarCommand, SealedValue};
use saltern_store::secret::DrawnSecret;
use saltern_store::view::SecretEpochs;
use saltern_wire::crypto::Signed;
use saltern_wire::crypto::threshold::{Accusation, DealerCommitment, Holders, Share, Sharing};
use saltern_wire::feature_level::LEVEL;
use saltern_wire::io::Address;
use saltern_wire::master::{MasterList, MasterState, RetiredMaster};
use saltern_wire::{LogicalTime, MasterId};

fn rotate(epoch: u64) -> Command {
    Command::Secret(SecretCommand::Rotate { epoch, secret_check: vec![7; 60] })
}

/// Builds the command that announces a new state secret (the key that the masters share) for
/// `epoch`.
///
/// The command claims to come from the master with the id `drawer`, and is signed by the master
/// named `signer`. The two differ in a forgery.
fn draw_as(replica: &TestReplica, epoch: u64, drawer: u64, signer: &str) -> Command {
    let master_list = replica.tables.master_list().unwrap().decode_unverified().unwrap();
    let drawn =
        DrawnSecret::new(epoch, vec![7; 60], &master_list, MasterId(drawer), &identity(signer, 0));
    Command::Secret(SecretCommand::Draw(drawn))
}

/// Applies the command with which master alpha announces a new state secret (the key that the
/// masters share) for `epoch`.
fn draw(replica: &mut TestReplica, epoch: u64) -> Applied {
    replica.run(draw_as(replica, epoch, 1, "alpha"))
}

fn request_rotation(epoch: u64) -> Command {
    Command::Secret(SecretCommand::Want { epoch })
}

fn assert_refused(applied: Applied, expected: &str) {
    let refused = applied.unwrap_err().to_string();
    assert!(refused.contains(expected), "{refused}");
}

/// Returns the test CA's entire private key, in the form of a single threshold share.
fn whole_key() -> Share {
    Share::from_seed(&[5; 32].into())
}

/// Applies a new master list of `(id, name)` pairs, signed with the test CA key [`whole_key`].
fn put_signed_by_key(replica: &mut TestReplica, version: u64, masters: &[(u64, &str)]) {
    replica
        .run(Command::Master(MasterCommand::MasterList {
            master_list: signed_by_key(version, masters),
        }))
        .unwrap();
}

fn signed_by_key(version: u64, masters: &[(u64, &str)]) -> Signed<MasterList> {
    let listed = master_list(1, version, masters).decode_unverified().unwrap();
    Signed::from_parts(&listed, whole_key().sign_alone(&Signed::message(&listed)))
}

/// Creates a cluster of the masters alpha and beta, in which alpha holds the entire CA key,
/// [`whole_key`].
fn pair_with_key() -> TestReplica {
    let mut replica = TestReplica::new(&TestStorage::memory());
    let mut bootstrap_command = bootstrap_at(LEVEL);
    if let Command::Master(MasterCommand::Bootstrap { ca, master_list, .. }) =
        &mut bootstrap_command
    {
        *ca = whole_key().public_key();
        *master_list = signed_by_key(1, &[(1, "alpha")]);
    }

    replica.run(bootstrap_command).unwrap();

    replica
        .run(Command::Master(MasterCommand::Token {
            secret_hash: [5; 32],
            ttl_ms: 3_600_000,
            uses: 1,
        }))
        .unwrap();
    replica.run(join("beta")).unwrap();
    put_signed_by_key(&mut replica, 2, &[(1, "alpha"), (2, "beta")]);
    replica
}

fn join(name: &str) -> Command {
    Command::Master(MasterCommand::Join {
        secret_hash: [5; 32],
        name: name.into(),
        public_key: public_key(name, 0),
    })
}

/// Builds the command that proposes `sharing`, a new split of the CA's key. Its dealers (the
/// masters that hand out the new shares) currently hold `shares`.
fn propose_sharing(sharing: &Sharing, shares: &[Share]) -> Command {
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

/// Builds the command that completes split number 2 of the CA's key, after which the masters alpha
/// and beta hold `shares`.
fn complete_sharing(shares: &[Share]) -> Command {
    let shares = (1..).map(MasterId).zip(shares.iter().map(Share::public_key)).collect();
    Command::Secret(SecretCommand::Shared { holders: Holders { number: 2, threshold: 2, shares } })
}

fn apply_master_list(replica: &mut TestReplica, version: u64, masters: &[(u64, &str)]) -> Applied {
    replica.run(Command::Master(MasterCommand::MasterList {
        master_list: master_list(1, version, masters),
    }))
}

/// Creates a cluster of the masters alpha and beta, with a join token that has one use left.
fn two_masters(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap_at(LEVEL)).unwrap();
    let token = MasterCommand::Token { secret_hash: [5; 32], ttl_ms: 3_600_000, uses: 2 };
    replica.run(Command::Master(token)).unwrap();
    let public_key = public_key("beta", 0);
    let join = MasterCommand::Join { secret_hash: [5; 32], name: "beta".into(), public_key };
    replica.run(Command::Master(join)).unwrap();
    apply_master_list(&mut replica, 2, &[(1, "alpha"), (2, "beta")]).unwrap();
    replica
}

/// Checks the rotation of the secret that all masters share, whose versions are called epochs.
/// `draw` announces a new version, and `rotate` activates it. `[5; 32]` is the hash of a join token
/// from the set-up.
#[test]
fn removing_a_master_requires_a_new_secret_and_rotation_revokes_join_tokens() {
    for storage in TestStorage::both() {
        let mut replica = two_masters(&storage);
        assert_eq!(
            replica.tables.secret_epochs().unwrap(),
            SecretEpochs { epoch: 0, desired_epoch: 0 }
        );
        apply_master_list(&mut replica, 3, &[(1, "alpha")]).unwrap();
        assert_eq!(
            replica.tables.secret_epochs().unwrap(),
            SecretEpochs { epoch: 0, desired_epoch: 1 }
        );
        assert!(replica.tables.join_token_expiry(&[5; 32]).unwrap().is_some());
        assert_refused(draw(&mut replica, 2), "was not requested as the next one");

        draw(&mut replica, 1).unwrap();
        assert!(
            refusal_kind(&replica.run(rotate(2))) == Some(RefusalKind::Conflict),
            "an epoch cannot be skipped"
        );
        assert_eq!(replica.run(rotate(1)), Ok(Reply::Done));
        assert_eq!(
            replica.tables.secret_epochs().unwrap(),
            SecretEpochs { epoch: 1, desired_epoch: 1 }
        );
        assert_eq!(replica.tables.ca().unwrap().secret_check, vec![7; 60]);
        assert_eq!(
            replica.tables.join_token_expiry(&[5; 32]).unwrap(),
            None,
            "rotation revokes the token, whose secret the removed master could derive"
        );
        assert!(
            refusal_kind(&replica.run(rotate(1))) == Some(RefusalKind::Conflict),
            "a second rotation to the same epoch is refused"
        );
    }
}

#[test]
fn a_secret_that_was_drawn_before_a_removal_never_comes_into_force() {
    for (drawer, signer) in [(1, "alpha"), (2, "beta")] {
        let mut replica = two_masters(&TestStorage::memory());
        replica.run(request_rotation(0)).unwrap();
        replica.run(request_rotation(0)).unwrap();
        assert_eq!(
            replica.tables.secret_epochs().unwrap().desired_epoch,
            1,
            "two requests cause one rotation"
        );

        let drawn_before = draw_as(&replica, 1, drawer, signer);
        replica.run(drawn_before.clone()).unwrap();

        apply_master_list(&mut replica, 3, &[(1, "alpha")]).unwrap();

        assert_refused(replica.run(rotate(1)), "is not the key that was announced to the cluster");
        assert_refused(replica.run(drawn_before), "is not signed by a current master");
        assert_eq!(
            replica.tables.secret_epochs().unwrap(),
            SecretEpochs { epoch: 0, desired_epoch: 2 }
        );
    }
}

/// Checks that the removed master beta cannot choose the next shared secret, even though its
/// proposals claim to come from master alpha. A hostile leader can forge that claim.
#[test]
fn a_removed_master_that_still_leads_cannot_choose_the_next_secret() {
    let mut replica = two_masters(&TestStorage::memory());
    apply_master_list(&mut replica, 3, &[(1, "alpha")]).unwrap();

    assert_refused(replica.run(rotate(1)), "is not the key that was announced to the cluster");
    for claimed_drawer in [1, 2] {
        let forged = draw_as(&replica, 1, claimed_drawer, "beta");
        assert_refused(replica.run(forged), "is not signed by a current master");
    }

    draw(&mut replica, 1).unwrap();
    let its_own = Command::Secret(SecretCommand::Rotate { epoch: 1, secret_check: vec![8; 60] });
    assert_refused(replica.run(its_own), "is not the key that was announced to the cluster");
    assert_eq!(
        replica.tables.secret_epochs().unwrap(),
        SecretEpochs { epoch: 0, desired_epoch: 1 }
    );
}

#[test]
fn a_removed_master_neither_uses_a_join_token_nor_completes_a_join() {
    let mut replica = two_masters(&TestStorage::memory());
    replica.run(join("sleeper")).unwrap();

    replica
        .run(Command::Master(MasterCommand::Token {
            secret_hash: [5; 32],
            ttl_ms: 3_600_000,
            uses: 2,
        }))
        .unwrap();

    apply_master_list(&mut replica, 3, &[(1, "alpha")]).unwrap();

    for name in ["sleeper", "newcomer"] {
        assert_refused(
            replica.run(join(name)),
            "the cluster encryption key is being rotated, which invalidates every join token",
        );
    }

    assert_eq!(replica.tables.masters().unwrap().len(), 1);
}

#[test]
fn a_removed_master_opens_no_job() {
    let mut replica = two_masters(&TestStorage::memory());
    replica.enrol(&["web1"]);

    let open = |replica: &mut TestReplica, slot: u64| {
        let now = LogicalTime::from_unix_micros(replica.tables.time().unix_micros() + 100 * slot);
        let mut job = job(now, slot, &[1], 60_000);
        job.master = MasterId(2);
        replica.run(Command::Job(JobCommand::Open { job: sign(&job) }))
    };

    assert!(matches!(open(&mut replica, 1), Ok(Reply::Opened { .. })));
    apply_master_list(&mut replica, 3, &[(1, "alpha")]).unwrap();
    let refused = open(&mut replica, 2).unwrap_err().to_string();
    assert!(refused.contains("is not a member of the cluster"), "{refused}");
}

#[test]
fn one_master_gets_the_entire_ca_key_only_after_the_others_are_removed() {
    let mut replica = pair_with_key();
    let first = sharing(2, &[1], &[1, 2]);
    let shares = [1, 2].map(|holder| whole_key().part_for(MasterId(1), MasterId(holder), &first));
    replica.run(propose_sharing(&first, &[whole_key()])).unwrap();
    replica.run(complete_sharing(&shares)).unwrap();

    let to_beta_alone = propose_sharing(&sharing(3, &[1, 2], &[2]), &shares);
    assert_refused(replica.run(to_beta_alone.clone()), "remove or demote masters first");
    put_signed_by_key(&mut replica, 3, &[(2, "beta")]);
    assert_eq!(replica.run(to_beta_alone), Ok(Reply::Done));
}

#[test]
fn a_sharing_is_bound_to_the_commitments_of_its_dealers() {
    let mut replica = pair_with_key();
    let next = sharing(2, &[1], &[1, 2]);
    for wrong_shares in [vec![], vec![Share::from_seed(&[6; 32].into())]] {
        assert_refused(
            replica.run(propose_sharing(&next, &wrong_shares)),
            "is missing or does not match that master's part of the key",
        );
    }

    assert_refused(
        replica.run(propose_sharing(&sharing(7, &[1], &[1, 2]), &[whole_key()])),
        "but the next round is",
    );
    replica.run(propose_sharing(&next, &[whole_key()])).unwrap();

    // These two shares lie on a constant polynomial. They combine to the key, but they are not the
    // shares that were dealt.
    assert!(
        refusal_kind(&replica.run(complete_sharing(&[whole_key(), whole_key()])))
            == Some(RefusalKind::Invalid)
    );
}

#[test]
fn one_report_of_wrong_dealing_is_kept_for_each_holder() {
    let mut replica = pair_with_key();
    let report =
        |dealer, witness| Accusation { dealer: MasterId(dealer), witness: MasterId(witness) };
    let mut accuse = |accusation| replica.run(Command::Secret(SecretCommand::Accuse(accusation)));

    assert_refused(accuse(report(2, 1)), "because that master holds no part of it");
    accuse(report(1, 2)).unwrap();
    accuse(report(1, 2)).unwrap();

    assert_eq!(replica.tables.ca_custody().unwrap().unwrap().accusations, [report(1, 2)]);
}

/// Submits forged master lists with `Plan`, the command that proposes the next list before it is
/// signed.
#[test]
fn a_master_list_that_lets_one_master_impersonate_another_is_refused() {
    let mut replica = two_masters(&TestStorage::memory());
    let honest = master_list(1, 3, &[(1, "alpha"), (2, "beta")]).decode_unverified().unwrap();
    let mut check = |forge: fn(&mut MasterList), expected: &str| {
        let mut master_list = honest.clone();
        forge(&mut master_list);
        let refused = replica
            .run(Command::Master(MasterCommand::Plan { master_list }))
            .unwrap_err()
            .to_string();
        assert!(refused.contains(expected), "{refused}");
    };

    // Each forged change to the honest list is refused, and the honest list is accepted.
    check(
        |next| next.masters[0].public_key = public_key("beta", 1),
        "joined with a different key or name",
    );
    check(|next| next.masters[0].name = "gamma".into(), "joined with a different key or name");
    check(
        |next| next.masters[1].endpoints.api = Address::new("master-1.x.Saltern.", 1),
        "names ending in .saltern are reserved",
    );
    check(
        |next| next.masters[0].endpoints.api = Address::new("elsewhere", 1),
        "cannot change its address or join again",
    );
    check(
        |next| next.masters[0].state = MasterState::Joining,
        "cannot change its address or join again",
    );
    check(|next| next.succeeds.push(next.cluster), "names former masters or clusters");
    check(
        |next| next.retired.push(RetiredMaster { id: MasterId(9), public_key: public_key("x", 0) }),
        "names former masters",
    );
    assert_eq!(
        replica.run(Command::Master(MasterCommand::Plan { master_list: honest })),
        Ok(Reply::Done)
    );
}

/// Checks pillar secrets, which are encrypted (sealed) under a version (epoch) of the secret that
/// all masters share. `set(epoch, readers)` sets a value sealed under that epoch, the minions that
/// may read it, or both.
#[test]
fn a_value_sealed_under_a_former_state_secret_is_refused_and_a_new_value_keeps_its_readers() {
    let set = |epoch: Option<u64>, readers: Option<&SecretReaders>| {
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

    let readers = SecretReaders { minions: vec!["db-*".into()], ..SecretReaders::default() };
    for storage in TestStorage::both() {
        let mut replica = two_masters(&storage);
        assert!(
            refusal_kind(&replica.run(set(None, Some(&readers)))) == Some(RefusalKind::NotFound)
        );
        replica.run(set(Some(0), Some(&readers))).unwrap();

        // After a rotation, a value that is encrypted under epoch 0 is refused.
        replica.run(request_rotation(0)).unwrap();
        draw(&mut replica, 1).unwrap();
        replica.run(rotate(1)).unwrap();
        assert!(refusal_kind(&replica.run(set(Some(0), None))) == Some(RefusalKind::Conflict));

        replica.run(set(Some(1), None)).unwrap();
        let stored = replica.tables.sealed_secret("db").unwrap().unwrap();
        assert_eq!((stored.value.epoch, &stored.record.readers), (1, &readers));

        let delete = || Command::Pillar(PillarCommand::DeleteSecret { name: "db".into() });
        assert_eq!(replica.run(delete()), Ok(Reply::Done));
        assert!(refusal_kind(&replica.run(delete())) == Some(RefusalKind::NotFound));
    }
}
