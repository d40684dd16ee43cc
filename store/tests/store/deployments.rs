//! Tests of deployments, which wait for offline minions and reach each minion in order, and of
//! enrolment secrets, which admit a limited number of minions.

use crate::world::{
    Bench, World, bootstrap, id, job, outcome, parts, public_key, record, reject, sign, submit,
    take,
};
use saltern_store::command::{Command, JobCommand, KeyCommand};
use saltern_wire::JobId;
use saltern_wire::enrolment::{EnrolmentCommand, EnrolmentRequest, Secret};
use saltern_wire::job::Job;
use saltern_wire::job::Progress::{self, Accepted, Held, Returned, Superseded, Waiting};
use saltern_wire::plan::{DEPLOY, DEPLOY_TTL_MS};

/// Opens a deployment of the comma-separated state `names` for the minions `ordinals`, one second
/// later.
fn deploy(replica: &mut World, names: &str, ordinals: &[u32]) -> JobId {
    replica.pass(1);
    let job = Job {
        function: DEPLOY.into(),
        arguments: vec![names.into()],
        ..job(replica.now, 1, ordinals, DEPLOY_TTL_MS)
    };
    replica.run(Command::Job(JobCommand::Open { job: sign(&job) })).unwrap();
    job.jid
}

fn standing(replica: &World, jid: JobId) -> Vec<Progress> {
    replica.state.progress(&jid).unwrap().into_iter().map(|(.., progress)| progress).collect()
}

#[test]
fn a_minion_owes_the_newest_deployment_of_each_scope_and_gets_them_in_order() {
    let storage = Bench::rocks();
    let mut replica = World::new(&storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["busy", "away", "left-out"]);

    // Minion 1 accepts the first deployment. Minion 2 is offline, so its second deployment is
    // queued.
    let first = deploy(&mut replica, "web,tls", &[1, 2, 3]);
    replica.run(take(first, 1)).unwrap();
    let other = deploy(&mut replica, "db", &[2]);
    assert_eq!(standing(&replica, other), [Held]);

    // A newer deployment of the same states supersedes the first one only for minion 2, which it
    // targets and which has not accepted it.
    let newest = deploy(&mut replica, "tls, web", &[1, 2]);
    assert_eq!(standing(&replica, first), [Accepted, Superseded, Waiting]);
    assert_eq!(
        (standing(&replica, other), standing(&replica, newest)),
        (vec![Waiting], vec![Held, Held])
    );
    assert!(!replica.state.needs_ticks());

    // Reopen the tables. Even 80 days later, the newest deployment is still queued behind the
    // others.
    let World { state, next, now } = replica;
    state.flush().unwrap();
    drop(state);
    let mut replica = World { state: storage.state(), next, now };
    replica.pass(80 * 24 * 3600);
    replica.run(Command::Tick).unwrap();
    assert_eq!(replica.state.waiting_for(&newest).unwrap().len(), 0);

    // Each minion is offered the newest deployment once its earlier one has returned or was killed.
    replica.run(record(1, parts(first, &outcome("x", true)))).unwrap();
    assert_eq!(
        (standing(&replica, first)[0], standing(&replica, newest)),
        (Returned, vec![Waiting, Held])
    );

    replica.run(Command::Job(JobCommand::End { jid: other, by: "ops".into() })).unwrap();
    assert_eq!(standing(&replica, newest), [Waiting, Waiting]);
}

#[test]
fn a_secret_lets_in_the_keys_that_it_was_made_for_and_no_others() {
    let mut replica = World::new(&Bench::memory());
    replica.run(bootstrap()).unwrap();

    let secret = Secret::from_random([1; 32]);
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
            id(name),
            secret.prove(&id(proven_name), &public_key(proven_name, key)),
        ))
    };

    for name in ["web-1", "web-2", "web-3", "web-4", "db-1"] {
        replica.run(submit(name)).unwrap();
    }

    replica.run(reject("web-4")).unwrap();
    assert_eq!(
        replica.run(allow(Some(0))).unwrap_err().to_string(),
        "the enrolment has 0 uses: give it 1 to 4294967295"
    );
    replica.run(allow(Some(2))).unwrap();

    // These are refused: an id outside the glob, another minion's proof, a proof for another key,
    // and a rejected key.
    for (name, proven_name, key) in
        [("db-1", "db-1", 0), ("web-1", "web-2", 0), ("web-1", "web-1", 1), ("web-4", "web-4", 0)]
    {
        let refused = replica.run(redeem(name, proven_name, key)).unwrap_err().to_string();
        assert!(refused.ends_with("has no pending key that this secret lets in"), "{refused}");
    }

    // The secret has two uses, and a minion that is already accepted does not consume one.
    let admitted =
        ["web-1", "web-1", "web-2", "web-3"].map(|name| replica.run(redeem(name, name, 0)).is_ok());
    assert_eq!((admitted, replica.state.accepted().len()), ([true, false, true, false], 2));

    // An expired secret is refused at once, and the next tick deletes it.
    replica.run(allow(None)).unwrap();
    replica.pass(61);
    assert!(
        replica.run(redeem("web-3", "web-3", 0)).is_err(),
        "its time is over before a tick says so"
    );

    replica.run(Command::Tick).unwrap();
    assert_eq!(replica.state.enrolments().unwrap(), []);
}
