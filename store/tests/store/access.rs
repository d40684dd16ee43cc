//! Who may do what, as apply decides it: the grant that the truth holds at that place of the log,
//! and nothing else.

use crate::world::{Bench, World, accept, bootstrap_at, digest, id, job, set, sign, submit, take};
use saltern_store::command::{
    AccessCommand, Applied, Command, CommandError, JobCommand, MasterCommand, Reply,
};
use saltern_wire::access::{Actor, ApiToken, Grant, Role, TokenId};
use saltern_wire::job::Progress;
use saltern_wire::level::LEVEL;
use saltern_wire::{JobId, LogicalTime, Map, Ordinal, Value};
use serde_json::json;
use std::time::Duration;

fn token(number: u8) -> ApiToken {
    ApiToken::from_random([number; 40])
}

fn create(number: u8, name: &str, grant: Grant, ttl_ms: u64) -> Command {
    let token = token(number);
    let id = token.id;
    let public_key = token.public_key();
    Command::Access(AccessCommand::Create { id, public_key, name: name.into(), grant, ttl_ms })
}

fn operator(functions: &[&str], targets: &[&str]) -> Grant {
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    Grant { functions: texts(functions), targets: texts(targets), ..Grant::of(Role::Operator) }
}

/// An actor with token `number`. It claims more rights than any token has: the claim must not
/// count.
fn bearer(number: u8, name: &str) -> Actor {
    Actor { name: name.into(), role: Role::Admin, token: Some(token(number).id) }
}

fn root() -> Actor {
    Actor { name: "root".into(), role: Role::Admin, token: None }
}

/// web1, web2 and db1 are accepted as 1, 2 and 3; `ci` may run `test.*` on `web*`, `eve` may look.
fn world(bench: &Bench) -> World {
    let mut world = World::new(bench);
    world.run(bootstrap_at(LEVEL)).unwrap();
    world.enrol(&["web1", "web2", "db1"]);
    world.run_as(root(), create(1, "ci", operator(&["test.*"], &["web*"]), 3_600_000)).unwrap();
    world.run_as(root(), create(2, "eve", Grant::viewer(), 3_600_000)).unwrap();
    world.run_as(root(), create(3, "ann", Grant::admin(), 3_600_000)).unwrap();
    world
}

fn open(world: &mut World, actor: Actor, slot: u64, function: &str, ordinals: &[u32]) -> Applied {
    let mut job = job(world.now, slot, ordinals, 60_000);
    job.function = function.into();
    world.run_as(actor, Command::Job(JobCommand::Open { job: sign(&job) }))
}

fn denied(applied: Applied, words: &str) {
    match applied {
        Err(CommandError::Denied(cause)) => assert!(cause.contains(words), "{words}: {cause}"),
        other => panic!("{words}: {other:?}"),
    }
}

#[test]
fn an_operator_runs_what_its_patterns_name_on_whom_they_name_and_nothing_else() {
    for bench in Bench::both() {
        let mut world = world(&bench);
        let ci = || bearer(1, "ci");
        assert!(matches!(
            open(&mut world, ci(), 1, "test.ping", &[1, 2]),
            Ok(Reply::Opened { .. })
        ));

        denied(open(&mut world, ci(), 2, "cmd.run", &[1]), "may not run cmd.run");
        denied(open(&mut world, ci(), 3, "test.ping", &[1, 3]), "may not reach db1");
        denied(open(&mut world, ci(), 4, "test.ping", &[]), "empty target set");
        denied(open(&mut world, ci(), 5, "test.ping", &[1, 77]), "a minion without a name");
        denied(world.run_as(ci(), accept("web1")), "needs the role admin");
        denied(world.run_as(ci(), set("keep_jobs_seconds", json!(1))), "needs the role admin");
        denied(open(&mut world, bearer(2, "eve"), 6, "test.ping", &[1]), "needs the role operator");
        assert!(matches!(
            open(&mut world, bearer(3, "ann"), 7, "cmd.run", &[3]),
            Ok(Reply::Opened { .. })
        ));
        assert!(
            matches!(open(&mut world, root(), 8, "cmd.run", &[]), Err(CommandError::NoTargets)),
            "not a matter of rights"
        );
    }
}

#[test]
fn only_an_actor_that_may_run_a_job_may_hold_and_end_it() {
    let mut world = world(&Bench::memory());
    let jid = |world: &World, slot| JobId::mint(world.now, slot);
    open(&mut world, root(), 1, "test.ping", &[1, 2]).unwrap();
    open(&mut world, root(), 2, "cmd.run", &[1]).unwrap();
    let own = jid(&world, 1);
    let other = jid(&world, 2);
    let end = |jid| Command::Job(JobCommand::End { jid, by: "ci".into() });

    let kill = |world: &mut World, slot, jid: JobId, ordinals: &[u32]| {
        let mut job = job(world.now, slot, ordinals, 60_000);
        job.function = "saltutil.kill_job".into();
        job.arguments = vec![Value::String(jid.to_string())];
        world.run_as(bearer(1, "ci"), Command::Job(JobCommand::Open { job: sign(&job) }))
    };

    denied(world.run_as(bearer(1, "ci"), end(other)), "may not run cmd.run");
    denied(kill(&mut world, 3, other, &[1]), "may not run cmd.run");
    denied(kill(&mut world, 4, own, &[3]), "may not reach db1");

    // The same job by the name of the parameter.
    let mut named = job(world.now, 7, &[1], 60_000);
    named.function = "saltutil.kill_job".into();
    (named.arguments, named.keywords) =
        (Vec::new(), Map::from_iter([("jid".to_owned(), other.to_string().into())]));
    let named = Command::Job(JobCommand::Open { job: sign(&named) });
    denied(world.run_as(bearer(1, "ci"), named), "may not run cmd.run");
    let absent = jid(&world, 99);
    denied(kill(&mut world, 5, absent, &[1]), "may not run saltutil.kill_job");
    assert!(matches!(kill(&mut world, 6, own, &[1]), Ok(Reply::Opened { .. })));
    assert_eq!(world.run_as(bearer(1, "ci"), end(own)), Ok(Reply::Done));
}

/// `mine.send` runs a function, and its value can be read by others.
#[test]
fn an_actor_may_send_to_the_mine_only_functions_that_it_may_run() {
    let mut world = world(&Bench::memory());
    world
        .run_as(root(), create(9, "miner", operator(&["mine.*", "test.*"], &["*"]), 3_600_000))
        .unwrap();

    let mut send = |slot, arguments: &[&str], keywords: &[(&str, &str)]| {
        let mut job = job(world.now, slot, &[1], 60_000);
        job.function = "mine.send".into();
        job.arguments = arguments.iter().map(|text| Value::from(*text)).collect();
        job.keywords =
            keywords.iter().map(|(name, text)| ((*name).to_owned(), Value::from(*text))).collect();
        job.nested = job.invocation().nested();
        world.run_as(bearer(9, "miner"), Command::Job(JobCommand::Open { job: sign(&job) }))
    };

    denied(send(1, &["cmd.run", "id"], &[]), "may not run cmd.run");
    denied(send(2, &["x", "id"], &[("mine_function", "cmd.run")]), "may not run cmd.run");
    denied(send(3, &[], &[("name", "cmd.run"), ("cmd", "id")]), "may not run cmd.run");
    assert!(matches!(send(4, &["x"], &[("mine_function", "test.ping")]), Ok(Reply::Opened { .. })));
}

#[test]
fn a_token_that_was_revoked_or_has_ended_does_nothing_from_that_entry_on() {
    for bench in Bench::both() {
        let mut world = world(&bench);
        let revoke = |number| Command::Access(AccessCommand::Revoke { id: token(number).id });
        denied(world.run_as(bearer(1, "ci"), revoke(2)), "needs the role admin");
        assert_eq!(world.run_as(bearer(3, "ann"), revoke(1)), Ok(Reply::Done));

        denied(open(&mut world, bearer(1, "ci"), 1, "test.ping", &[1]), "was revoked");
        assert!(matches!(world.run_as(root(), revoke(1)), Err(CommandError::NotFound(_))));

        // Its end counts before a tick has forgotten it.
        world.pass(3_601);
        assert!(world.state.token(token(3).id).is_some());

        denied(world.run_as(bearer(3, "ann"), submit("web9")), "has ended");
        world.run(Command::Tick).unwrap();
        assert_eq!(world.state.tokens(), []);

        let expect = digest(&world.state);
        world.state.flush().unwrap();
        drop(world);
        assert_eq!(digest(&bench.state()), expect, "what is in memory is on the disk");
    }
}

/// Whatever it opened for minions that are away would otherwise run when they come back, as root.
#[test]
fn revoking_a_token_ends_its_jobs_for_minions_that_have_not_accepted_them() {
    for bench in Bench::both() {
        let mut world = world(&bench);
        for slot in 1..=3 {
            open(&mut world, bearer(1, "ci"), slot, "test.ping", &[1, 2]).unwrap();
        }

        let jids = world.state.open_jobs();
        open(&mut world, root(), 4, "test.ping", &[1]).unwrap();
        world.run(take(jids[0], 1)).unwrap();
        world.run_as(root(), Command::Access(AccessCommand::Revoke { id: token(1).id })).unwrap();
        let owed = |world: &World, ordinal| world.state.open_jobs_for(Ordinal(ordinal)).len();
        assert_eq!((owed(&world, 1), owed(&world, 2)), (2, 0), "what it runs, and that of root");
        assert!(
            jids.iter().all(|jid| world
                .state
                .offers_of(jid)
                .is_some_and(|offers| offers.groups.is_empty()))
        );

        world.run(Command::Tick).unwrap();
        assert_eq!(world.state.open_jobs().len(), 2, "one runs, one is root's");
        let stands =
            |jid| world.state.progress(jid).unwrap().into_iter().map(|(.., progress)| progress);
        assert_eq!(stands(&jids[1]).collect::<Vec<_>>(), [Progress::Killed; 2]);

        let expect = digest(&world.state);
        world.state.flush().unwrap();
        drop(world);
        assert_eq!(digest(&bench.state()), expect, "what is in memory is on the disk");
    }
}

#[test]
fn one_operator_leaves_places_for_the_jobs_of_others() {
    let mut world = world(&Bench::memory());
    world.run(set("open_jobs_max", json!(10))).unwrap();
    let refused =
        (1..=10).find_map(|slot| open(&mut world, bearer(1, "ci"), slot, "test.ping", &[1]).err());
    let refused = refused.expect("it does not get all").to_string();
    assert!(refused.starts_with("5 jobs of this token are open"), "{refused}");

    open(&mut world, bearer(3, "ann"), 21, "test.ping", &[1]).unwrap();
    for slot in 31..=34 {
        open(&mut world, root(), slot, "test.ping", &[1]).unwrap();
    }

    let refused = open(&mut world, root(), 35, "test.ping", &[1]).unwrap_err().to_string();
    assert!(refused.starts_with("10 jobs are open"), "{refused}");
}

#[test]
fn a_signed_out_session_is_known_until_it_would_have_ended() {
    let mut world = world(&Bench::memory());
    let until = |seconds| world_time(&world, seconds);
    let end = until(3600);
    let beyond = until(48 * 3600);
    let sign_out = |session, until| Command::Access(AccessCommand::SignOut { session, until });
    world.run(sign_out([7; 16], end)).unwrap();
    assert!(
        matches!(world.run(sign_out([8; 16], beyond)), Err(CommandError::Invalid(_))),
        "nothing is kept for ever"
    );

    let is_out = |world: &World, session| world.state.has_signed_out(&session, end).unwrap();
    assert_eq!((is_out(&world, [7; 16]), is_out(&world, [8; 16])), (true, false));
    world.pass(3601);
    world.run(Command::Tick).unwrap();
    assert!(!is_out(&world, [7; 16]), "its cookie is too old by itself");
}

fn world_time(world: &World, seconds: u64) -> LogicalTime {
    world.now.plus(Duration::from_secs(seconds))
}

#[test]
fn tokens_are_bounded_named_once_and_of_a_life_that_ends() {
    let mut world = world(&Bench::memory());
    let many = vec!["*"; 65];
    for (command, words) in [
        (create(9, "ci", Grant::viewer(), 60_000), "\"ci\""),
        (create(1, "other", Grant::viewer(), 60_000), "or this id"),
        (create(9, "a b", Grant::viewer(), 60_000), "\"a b\""),
        (create(9, "x", operator(&["*"], &[]), 60_000), "pattern of targets"),
        (create(9, "x", operator(&many, &["*"]), 60_000), "65"),
        (create(9, "x", Grant::admin(), 0), "0 ms"),
        (create(9, "x", Grant::admin(), 400 * 24 * 3_600_000), "366 days"),
    ] {
        let refused = world.run(command).unwrap_err().to_string();
        assert!(refused.contains(words), "{words}: {refused}");
    }

    let mut made = 3;
    let refused = loop {
        let number = u64::from(made + 100_u32);
        let id = TokenId(number.to_be_bytes());
        let name = format!("t{number}");
        let create = AccessCommand::Create {
            id,
            public_key: token(0).public_key(),
            name,
            grant: Grant::viewer(),
            ttl_ms: 60_000,
        };

        match world.run(Command::Access(create)) {
            Ok(_) => made += 1,
            Err(refused) => break refused,
        }

        assert!(made < 2000, "there is no bound");
    };

    assert!(matches!(refused, CommandError::Limit(_)), "{refused}");
    assert_eq!(made, 1024);
}

#[test]
fn tokens_and_join_tokens_do_not_meet() {
    for bench in Bench::both() {
        let mut world = world(&bench);
        let join = MasterCommand::Token { secret_hash: [b'a'; 32], ttl_ms: 3_600_000, uses: 1 };
        world.run(Command::Master(join)).unwrap();
        assert_eq!(world.state.tokens().len(), 3);
        assert!(world.state.token_ends(&[b'a'; 32]).unwrap().is_some());

        let names: Vec<_> = world
            .state
            .tokens()
            .into_iter()
            .map(|record| (record.name, record.created_by))
            .collect();
        assert_eq!(names, ["ann", "ci", "eve"].map(|name| (name.to_owned(), "root".to_owned())));
        assert_eq!(world.state.ordinal_of(&id("web1")).map(|ordinal| ordinal.0), Some(1));
    }
}

mod audit {
    use super::*;
    use saltern_store::command::AuditCommand;
    use saltern_wire::audit::{AuditEntry, Chain};

    fn all(world: &World) -> Vec<AuditEntry> {
        world.state.audit(Some(0), None, usize::MAX, &|_| true).unwrap().entries
    }

    fn verify(world: &World) {
        let piece = world.state.audit(Some(0), None, usize::MAX, &|_| true).unwrap();
        let mut chain = Chain::default();
        piece.entries.iter().try_for_each(|entry| chain.push(entry)).unwrap();
        chain.finish(&piece.head).unwrap();
        assert_eq!(
            piece.entries.first().map_or(piece.head.first, |entry| entry.number),
            piece.head.first
        );
    }

    #[test]
    fn who_did_what_is_noted_once_with_what_became_of_it() {
        for bench in Bench::both() {
            let mut world = world(&bench);
            open(&mut world, bearer(1, "ci"), 1, "test.ping", &[1, 2]).unwrap();
            let _ = open(&mut world, bearer(1, "ci"), 2, "cmd.run", &[1]);
            world.run_as(bearer(3, "ann"), accept("web1")).unwrap();
            let note = AuditCommand::Note {
                action: "snapshot.save".into(),
                target: "all".into(),
                outcome: None,
            };
            world.run_as(bearer(2, "eve"), Command::Audit(note)).unwrap();
            world.run(Command::Tick).unwrap();
            let told: Vec<_> = all(&world)
                .into_iter()
                .skip_while(|entry| entry.action == "key.accept")
                .map(|entry| (entry.actor, entry.role, entry.action, entry.target, entry.outcome))
                .collect();
            assert_eq!(told.len(), 7, "a tick is not noted: {told:?}");

            let (actor, role, action, target, outcome) = &told[3];
            assert_eq!(
                (actor.as_str(), *role, action.as_str(), outcome.as_str()),
                ("ci", Role::Operator, "job.start", "done")
            );
            assert!(target.contains("test.ping on glob \"*\" (2 minions)"), "{target}");
            assert!(told[4].4.contains("may not run cmd.run"), "{:?}", told[4]);
            assert_eq!(
                (told[5].2.as_str(), told[5].3.as_str()),
                ("key.accept", "web1 (0e5c530194924b8a)")
            );
            assert_eq!((told[6].0.as_str(), told[6].2.as_str()), ("eve", "snapshot.save"));

            verify(&world);
            let expect = (digest(&world.state), all(&world));
            world.state.flush().unwrap();
            drop(world);
            let again = bench.state();
            assert_eq!(
                (digest(&again), again.audit(Some(0), None, 99, &|_| true).unwrap().entries),
                expect
            );
        }
    }

    #[test]
    fn a_master_that_names_no_actor_is_noted_under_its_own_number() {
        let mut world = world(&Bench::memory());
        let before = all(&world).len();
        world.run(create(9, "hidden", Grant::admin(), 60_000)).unwrap();
        world.enrol(&["web9"]);
        world.run(set("job_ttl_ms", json!(7))).unwrap();
        world.run(set("drill_canary", json!(7))).unwrap();
        world
            .run(Command::Master(MasterCommand::Token { secret_hash: [1; 32], ttl_ms: 1, uses: 1 }))
            .unwrap();
        world.open(1, &[1]);
        let noted = all(&world).split_off(before);
        assert!(noted.iter().all(|entry| entry.actor == "master 1"), "{noted:?}");

        let actions: Vec<_> = noted.iter().map(|entry| entry.action.as_str()).collect();
        assert_eq!(
            actions,
            ["token.create", "key.accept", "config.set", "cluster.join-token", "job.start"]
        );
    }

    /// An actor cannot push an entry out of the audit log by writing others.
    #[test]
    fn entries_end_by_time_alone_and_the_chain_holds() {
        let mut world = world(&Bench::memory());
        for slot in 0..2_000 {
            let _ = open(&mut world, bearer(1, "ci"), slot, "cmd.run", &[1]);
        }

        assert_eq!((all(&world).len(), all(&world)[0].action.as_str()), (2_006, "key.accept"));
        verify(&world);
        world.run(set("audit_keep_seconds", json!(60))).unwrap();
        world.pass(50);
        world.run_as(root(), set("job_ttl_ms", json!(1))).unwrap();
        world.pass(20);

        // Each tick forgets a bounded piece.
        (0..4).for_each(|_| drop(world.run(Command::Tick).unwrap()));
        assert_eq!(all(&world).len(), 1);

        verify(&world);
        world.pass(100);
        world.run(Command::Tick).unwrap();
        assert_eq!(all(&world), []);

        verify(&world);
        world.run_as(root(), set("job_ttl_ms", json!(2))).unwrap();
        assert_eq!(all(&world)[0].number, 2_009, "numbers go on");
        verify(&world);
    }

    #[test]
    fn a_repeated_request_is_noted_once_and_pages_meet() {
        let mut world = world(&Bench::memory());
        let name = Some(saltern_wire::RequestId::from_bytes([4; 16]));
        for _ in 0..3 {
            let proposal = saltern_store::command::Proposal {
                request: name,
                by: saltern_wire::MasterId(1),
                stamp: world.now,
                command: set("job_ttl_ms", json!(7)),
                actor: Some(root()),
            };

            let item = world.entry(saltern_store::Payload::Proposal(std::sync::Arc::new(proposal)));
            world.state.apply(&[item]).unwrap();
        }

        assert_eq!(all(&world).len(), 7);
        let page =
            |after, before, limit| world.state.audit(after, before, limit, &|_| true).unwrap();
        let numbers = |piece: &saltern_store::view::AuditPiece| {
            piece.entries.iter().map(|entry| entry.number).collect::<Vec<_>>()
        };
        let newest = page(None, None, 6);
        assert_eq!((numbers(&newest), newest.upto), (vec![7, 6, 5, 4, 3, 2], Some(2)));

        let rest = page(None, newest.upto, 3);
        assert_eq!((numbers(&rest), rest.upto), (vec![1], None));
        let oldest = page(Some(0), None, 7);
        assert_eq!((numbers(&oldest), oldest.upto), (vec![1, 2, 3, 4, 5, 6, 7], None));

        let none = world.state.audit(None, None, 2, &|entry| entry.actor == "absent").unwrap();
        assert_eq!((numbers(&none), none.upto), (vec![], None));
    }
}
