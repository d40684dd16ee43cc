//! Deployments wait for absent minions, in order; enrolment secrets let in as many minions as they
//! say.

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

fn deploy(world: &mut World, names: &str, ordinals: &[u32]) -> JobId {
    world.pass(1);
    let job = Job {
        function: DEPLOY.into(),
        arguments: vec![names.into()],
        ..job(world.now, 1, ordinals, DEPLOY_TTL_MS)
    };
    world.run(Command::Job(JobCommand::Open { job: sign(&job) })).unwrap();
    job.jid
}

fn standing(world: &World, jid: JobId) -> Vec<Progress> {
    world.state.progress(&jid).unwrap().into_iter().map(|(.., progress)| progress).collect()
}

#[test]
fn a_minion_owes_the_newest_deployment_of_each_scope_and_gets_them_in_order() {
    let bench = Bench::rocks();
    let mut world = World::new(&bench);
    world.run(bootstrap()).unwrap();
    world.enrol(&["busy", "away", "left-out"]);
    let first = deploy(&mut world, "web,tls", &[1, 2, 3]);
    world.run(take(first, 1)).unwrap();
    let other = deploy(&mut world, "db", &[2]);
    assert_eq!(standing(&world, other), [Held]);

    let newest = deploy(&mut world, "tls, web", &[1, 2]);
    assert_eq!(standing(&world, first), [Accepted, Superseded, Waiting]);
    assert_eq!(
        (standing(&world, other), standing(&world, newest)),
        (vec![Waiting], vec![Held, Held])
    );
    assert!(!world.state.needs_ticks());

    let World { state, next, now } = world;
    state.flush().unwrap();
    drop(state);
    let mut world = World { state: bench.state(), next, now };
    world.pass(80 * 24 * 3600);
    world.run(Command::Tick).unwrap();
    assert_eq!(world.state.waiting_for(&newest).unwrap().len(), 0);

    world.run(record(1, parts(first, &outcome("x", true)))).unwrap();
    assert_eq!(
        (standing(&world, first)[0], standing(&world, newest)),
        (Returned, vec![Waiting, Held])
    );

    world.run(Command::Job(JobCommand::End { jid: other, by: "ops".into() })).unwrap();
    assert_eq!(standing(&world, newest), [Waiting, Waiting]);
}

#[test]
fn a_secret_lets_in_the_keys_that_it_was_made_for_and_no_others() {
    let mut world = World::new(&Bench::memory());
    world.run(bootstrap()).unwrap();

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

    let redeem = |name, signed, key| {
        command(EnrolmentCommand::Redeem(
            id(name),
            secret.prove(&id(signed), &public_key(signed, key)),
        ))
    };

    for name in ["web-1", "web-2", "web-3", "web-4", "db-1"] {
        world.run(submit(name)).unwrap();
    }

    world.run(reject("web-4")).unwrap();
    assert_eq!(
        world.run(allow(Some(0))).unwrap_err().to_string(),
        "the enrolment has 0 uses: give it 1 to 4294967295"
    );
    world.run(allow(Some(2))).unwrap();

    // Outside of the glob, another minion's proof, another key under the id, a rejected key.
    for (name, signed, key) in
        [("db-1", "db-1", 0), ("web-1", "web-2", 0), ("web-1", "web-1", 1), ("web-4", "web-4", 0)]
    {
        let refused = world.run(redeem(name, signed, key)).unwrap_err().to_string();
        assert!(refused.ends_with("has no pending key that this secret lets in"), "{refused}");
    }

    let taken =
        ["web-1", "web-1", "web-2", "web-3"].map(|name| world.run(redeem(name, name, 0)).is_ok());
    assert_eq!((taken, world.state.accepted().len()), ([true, false, true, false], 2));

    world.run(allow(None)).unwrap();
    world.pass(61);
    assert!(
        world.run(redeem("web-3", "web-3", 0)).is_err(),
        "its time is over before a tick says so"
    );

    world.run(Command::Tick).unwrap();
    assert_eq!(world.state.enrolments().unwrap(), []);
}
