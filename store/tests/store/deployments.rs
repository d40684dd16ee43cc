//! Tests of deployments, which wait for offline minions and reach each minion in order, and of
//! enrolment secrets, which admit a limited number of minions.

use crate::clock::{YEAR, compare};
use crate::world::{
    TestReplica, TestStorage, accept_job, bootstrap, job, minion_id, outcome, public_key,
    record_return, reject_key, return_parts, sign, submit_key,
};
use saltern_model::enrolment::{EnrolmentCommand, EnrolmentRequest};
use saltern_store::command::{Command, JobCommand, KeyCommand};
use saltern_wire::JobId;
use saltern_wire::enrolment::EnrolmentSecret;
use saltern_wire::job::Job;
use saltern_wire::job::Progress::{self, Accepted, Held, Returned, Superseded, Waiting};
use saltern_wire::plan::{DEPLOY, DEPLOY_TTL_MS};
use std::time::Duration;

/// Advances time by one second, and opens a deployment (a state run that waits for offline minions)
/// of the comma-separated SLS `names`. `ordinals` are the numeric ids of the target minions.
fn deploy(replica: &mut TestReplica, names: &str, ordinals: &[u32]) -> JobId {
    replica.advance_seconds(1);
    let job = Job {
        function: DEPLOY.into(),
        arguments: vec![names.into()],
        ..job(replica.now, 1, ordinals, DEPLOY_TTL_MS)
    };
    replica.run(Command::Job(JobCommand::Open { job: sign(&job) })).unwrap();
    job.jid
}

fn minion_progress(replica: &TestReplica, jid: JobId) -> Vec<Progress> {
    replica.tables.progress(&jid).unwrap().into_iter().map(|(.., progress)| progress).collect()
}

/// Checks the order of deployments, which are jobs that apply states and wait for offline minions.
/// The scope of one is its set of states.
///
/// `minion_progress` lists the progress of each targeted minion. `Held` means queued behind an
/// earlier deployment, and `Waiting` means offered but not yet accepted.
#[test]
fn a_minion_gets_the_newest_deployment_of_each_scope_in_order() {
    let storage = TestStorage::rocks();
    let mut replica = TestReplica::new(&storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["busy", "away", "left-out"]);

    // Minion 1 accepts the first deployment. Minion 2 is offline, so its second deployment is
    // queued.
    let first = deploy(&mut replica, "web,tls", &[1, 2, 3]);
    replica.run(accept_job(first, 1)).unwrap();
    let other = deploy(&mut replica, "db", &[2]);
    assert_eq!(minion_progress(&replica, other), [Held]);

    // A newer deployment of the same states supersedes the first one only for minion 2, which it
    // targets and which has not accepted it.
    let newest = deploy(&mut replica, "tls, web", &[1, 2]);
    assert_eq!(minion_progress(&replica, first), [Accepted, Superseded, Waiting]);
    assert_eq!(
        (minion_progress(&replica, other), minion_progress(&replica, newest)),
        (vec![Waiting], vec![Held, Held])
    );
    assert!(!replica.tables.needs_ticks());

    // Reopen the tables. Even 80 days later, the newest deployment is still queued behind the
    // others.
    let TestReplica { tables, next_index, now } = replica;
    tables.flush().unwrap();
    drop(tables);
    let mut replica = TestReplica { tables: storage.open_tables(), next_index, now };
    replica.advance_seconds(80 * 24 * 3600);
    replica.run(Command::Tick).unwrap();
    assert_eq!(replica.tables.waiting_for(&newest).unwrap().len(), 0);

    // Each minion is offered the newest deployment once its earlier one has returned or was killed.
    replica.run(record_return(1, return_parts(first, &outcome("x", true)))).unwrap();
    assert_eq!(
        (minion_progress(&replica, first)[0], minion_progress(&replica, newest)),
        (Returned, vec![Waiting, Held])
    );

    replica.run(Command::Job(JobCommand::End { jid: other, by: "ops".into() })).unwrap();
    assert_eq!(minion_progress(&replica, newest), [Waiting, Waiting]);
}

/// Checks enrolment secrets, with which a minion gets its pending key accepted automatically.
/// `redeem(name, proven_name, key)` presents for `name` a proof that was made for `proven_name` and
/// its key number `key`. Key 0 is the submitted one.
#[test]
fn an_enrolment_secret_admits_only_the_keys_that_it_was_made_for() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(bootstrap()).unwrap();

    let secret = EnrolmentSecret::from_random([1; 32]);
    let command = |command| Command::Key(KeyCommand::Enrolment(command));
    let allow = |uses| {
        let keys = vec![secret.public_key()];
        let minions = "web-*".into();
        command(EnrolmentCommand::Allow(EnrolmentRequest {
            keys,
            grain: None,
            minions,
            uses,
            ttl_ms: Some(60_000),
        }))
    };

    let redeem = |name, proven_name, key| {
        command(EnrolmentCommand::Redeem(
            minion_id(name),
            public_key(name, 0),
            secret.prove(&minion_id(proven_name), &public_key(proven_name, key)),
        ))
    };

    for name in ["web-1", "web-2", "web-3", "web-4", "db-1"] {
        replica.run(submit_key(name)).unwrap();
    }

    replica.run(reject_key("web-4")).unwrap();
    assert_eq!(
        replica.run(allow(Some(0))).unwrap_err().to_string(),
        "invalid enrolment: the number of uses is 0, but must be 1 to 4294967295"
    );
    replica.run(allow(Some(2))).unwrap();

    // These are refused: an id outside the glob, another minion's proof, a proof for another key,
    // and a rejected key.
    for (name, proven_name, key) in
        [("db-1", "db-1", 0), ("web-1", "web-2", 0), ("web-1", "web-1", 1), ("web-4", "web-4", 0)]
    {
        let refused = replica.run(redeem(name, proven_name, key)).unwrap_err().to_string();
        assert!(refused.contains("its enrolment token or grain is not valid for it"), "{refused}");
    }

    // A token for a glob displaces no pending key.
    let other_key = public_key("web-1", 1);
    let proof = secret.prove(&minion_id("web-1"), &other_key);
    let displace = EnrolmentCommand::Redeem(minion_id("web-1"), other_key, proof);
    assert!(replica.run(command(displace)).is_err());

    // The secret has two uses, and a minion that is already accepted does not consume one.
    let admitted =
        ["web-1", "web-1", "web-2", "web-3"].map(|name| replica.run(redeem(name, name, 0)).is_ok());
    assert_eq!((admitted, replica.tables.accepted().len()), ([true, false, true, false], 2));

    // An expired secret is refused at once, and the next tick deletes it.
    replica.run(allow(None)).unwrap();
    replica.advance_seconds(61);
    assert!(
        replica.run(redeem("web-3", "web-3", 0)).is_err(),
        "an expired secret is refused even before a tick deletes it"
    );

    replica.run(Command::Tick).unwrap();
    assert_eq!(replica.tables.enrolments().unwrap(), []);
}

#[test]
fn a_deployment_that_a_jump_of_the_clocks_suspends_holds_up_no_later_one() {
    let storage = TestStorage::memory();
    let mut replica = TestReplica::new(&storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["away"]);
    let offered = deploy(&mut replica, "web", &[1]);
    let queued = deploy(&mut replica, "tls", &[1]);

    compare(&mut replica, YEAR);
    let young = deploy(&mut replica, "db", &[1]);

    let progress = [offered, queued, young].map(|jid| minion_progress(&replica, jid)[0]);
    assert_eq!(progress, [Waiting, Held, Waiting]);
}

#[test]
fn a_deployment_that_becomes_suspended_during_a_jump_lets_the_next_one_pass() {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["away"]);
    deploy(&mut replica, "web", &[1]);
    compare(&mut replica, Duration::from_millis(DEPLOY_TTL_MS - 30_000));
    let young = deploy(&mut replica, "db", &[1]);
    assert_eq!(minion_progress(&replica, young), [Held]);

    replica.advance_seconds(60);
    replica.run(Command::Tick).unwrap();

    assert_eq!(minion_progress(&replica, young), [Waiting]);
}
