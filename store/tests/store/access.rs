//! Tests of authorisation when a command is applied. Only the permissions that the tables hold at
//! that log position count.

use crate::wording::{refusal_kind, refusal_text};
use crate::world::{
    TestReplica, TestStorage, accept_job, accept_key, bootstrap_at, digest, job, minion_id,
    set_setting, sign, submit_key,
};
use saltern_model::access::{Actor, ApiToken, Grant, Role};
use saltern_store::command::{
    AccessCommand, Applied, Command, CommandError, FreezeAction, FreezeCommand, JobCommand,
    MasterCommand, RefusalKind, Reply,
};
use saltern_wire::feature_level::LEVEL;
use saltern_wire::id::TokenId;
use saltern_wire::job::Progress;
use saltern_wire::{JobId, LogicalTime, Map, Ordinal, Value};
use serde_json::json;
use std::time::Duration;

fn token(number: u8) -> ApiToken {
    ApiToken::from_random([number; 40])
}

/// Builds the command that creates an API token with the permissions `grant`. The token's id and
/// key are derived from `number`.
pub fn create_token(number: u8, name: &str, grant: Grant, ttl_ms: u64) -> Command {
    let token = token(number);
    let id = token.id;
    let public_key = token.public_key();
    Command::Access(AccessCommand::Create { id, public_key, name: name.into(), grant, ttl_ms })
}

fn operator(functions: &[&str], targets: &[&str]) -> Grant {
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    Grant {
        functions: texts(functions),
        targets: texts(targets),
        ..Grant::from_role(Role::Operator)
    }
}

/// Returns an actor that uses the test API token derived from `number`. The actor claims the admin
/// role, which the store must ignore in favour of the token's own permissions.
pub fn bearer(number: u8, name: &str) -> Actor {
    Actor { name: name.into(), role: Role::Admin, token: Some(token(number).id) }
}

fn root() -> Actor {
    Actor { name: "root".into(), role: Role::Admin, token: None }
}

/// Creates a replica with the accepted minions web1, web2 and db1 (ordinals 1 to 3) and three API
/// tokens. `ci` (1) may run `test.*` on `web*`, `eve` (2) is a viewer, and `ann` (3) is an admin.
fn replica_with_tokens(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap_at(LEVEL)).unwrap();
    replica.enrol(&["web1", "web2", "db1"]);
    replica
        .run_as(root(), create_token(1, "ci", operator(&["test.*"], &["web*"]), 3_600_000))
        .unwrap();
    replica.run_as(root(), create_token(2, "eve", Grant::viewer(), 3_600_000)).unwrap();
    replica.run_as(root(), create_token(3, "ann", Grant::admin(), 3_600_000)).unwrap();
    replica
}

/// Opens a job that runs `function` as `actor`, on the minions with the numeric ids `ordinals`.
/// `slot` is a number that distinguishes jids created at the same time.
pub fn open_job_as(
    replica: &mut TestReplica,
    actor: Actor,
    slot: u64,
    function: &str,
    ordinals: &[u32],
) -> Applied {
    let mut job = job(replica.now, slot, ordinals, 60_000);
    job.function = function.into();
    replica.run_as(actor, Command::Job(JobCommand::Open { job: sign(&job) }))
}

/// Asserts that a command was denied with a reason that contains `expected`.
pub fn assert_denied(applied: Applied, expected: &str) {
    let reason = refusal_text(applied, RefusalKind::Denied);
    assert!(reason.contains(expected), "{expected}: {reason}");
}

/// Checks the permissions of API tokens. `bearer(number, name)` is a token's holder: `ci` is an
/// operator that is limited to the web minions 1 and 2, `eve` is a viewer and `ann` an admin.
/// Minion 3 is `db1`, and 77 does not exist.
///
/// `open_job_as` takes the actor, a number that makes the jid unique, the function and the minions'
/// numbers.
#[test]
fn an_operator_may_only_run_its_allowed_functions_on_its_allowed_minions() {
    for storage in TestStorage::both() {
        let mut replica = replica_with_tokens(&storage);
        let ci = || bearer(1, "ci");
        assert!(matches!(
            open_job_as(&mut replica, ci(), 1, "test.ping", &[1, 2]),
            Ok(Reply::Opened { .. })
        ));

        assert_denied(
            open_job_as(&mut replica, ci(), 2, "cmd.run", &[1]),
            "is not allowed to run cmd.run",
        );
        assert_denied(
            open_job_as(&mut replica, ci(), 3, "test.ping", &[1, 3]),
            "is not allowed to access db1",
        );
        assert_denied(open_job_as(&mut replica, ci(), 4, "test.ping", &[]), "matches no minions");
        assert_denied(
            open_job_as(&mut replica, ci(), 5, "test.ping", &[1, 77]),
            "a minion whose id is unknown",
        );
        assert_denied(replica.run_as(ci(), accept_key("web1")), "needs the role admin");
        assert_denied(
            replica.run_as(ci(), set_setting("keep_jobs_seconds", json!(1))),
            "needs the role admin",
        );
        assert_denied(
            open_job_as(&mut replica, bearer(2, "eve"), 6, "test.ping", &[1]),
            "needs the role operator",
        );
        assert!(matches!(
            open_job_as(&mut replica, bearer(3, "ann"), 7, "cmd.run", &[3]),
            Ok(Reply::Opened { .. })
        ));
        assert!(
            matches!(
                open_job_as(&mut replica, root(), 8, "cmd.run", &[]),
                Err(CommandError::NoTargets)
            ),
            "root fails for lack of targets, not of permissions"
        );
    }
}

/// Checks both ways to kill a job: the `End` command, and a job that calls `saltutil.kill_job`. The
/// token `ci` may run `test.ping` on minions 1 and 2, but not `cmd.run`, and nothing on minion 3
/// (`db1`). `slot` is a number that makes a jid unique.
#[test]
fn only_an_actor_that_may_run_a_job_may_kill_it() {
    let mut replica = replica_with_tokens(&TestStorage::memory());
    let jid = |replica: &TestReplica, slot| JobId::mint(replica.now, slot);
    open_job_as(&mut replica, root(), 1, "test.ping", &[1, 2]).unwrap();
    open_job_as(&mut replica, root(), 2, "cmd.run", &[1]).unwrap();
    let own = jid(&replica, 1);
    let other = jid(&replica, 2);
    let end = |jid| Command::Job(JobCommand::End { jid, by: "ci".into() });

    let kill = |replica: &mut TestReplica, slot, jid: JobId, ordinals: &[u32]| {
        let mut job = job(replica.now, slot, ordinals, 60_000);
        job.function = "saltutil.kill_job".into();
        job.arguments = vec![Value::String(jid.to_string())];
        replica.run_as(bearer(1, "ci"), Command::Job(JobCommand::Open { job: sign(&job) }))
    };

    // `ci` can neither kill a job whose function it may not run, nor kill on a minion outside its
    // targets.
    assert_denied(replica.run_as(bearer(1, "ci"), end(other)), "is not allowed to run cmd.run");
    assert_denied(kill(&mut replica, 3, other, &[1]), "is not allowed to run cmd.run");
    assert_denied(kill(&mut replica, 4, own, &[3]), "is not allowed to access db1");

    // Passing the jid as a keyword argument does not bypass the check.
    let mut named = job(replica.now, 7, &[1], 60_000);
    named.function = "saltutil.kill_job".into();
    named.arguments = Vec::new();
    named.keywords = Map::from_iter([("jid".to_owned(), other.to_string().into())]);
    let named = Command::Job(JobCommand::Open { job: sign(&named) });
    assert_denied(replica.run_as(bearer(1, "ci"), named), "is not allowed to run cmd.run");

    // An unknown jid grants nothing, but a job that `ci` could have started may be killed.
    let absent = jid(&replica, 99);
    assert_denied(kill(&mut replica, 5, absent, &[1]), "is not allowed to run saltutil.kill_job");
    assert!(matches!(kill(&mut replica, 6, own, &[1]), Ok(Reply::Opened { .. })));
    assert_eq!(replica.run_as(bearer(1, "ci"), end(own)), Ok(Reply::Done));
}

/// Checks that permissions also cover the function that is passed to `mine.send`, because the
/// minion runs it and others can read its value.
#[test]
fn an_actor_may_send_to_the_mine_only_functions_that_it_may_run() {
    let mut replica = replica_with_tokens(&TestStorage::memory());
    replica
        .run_as(
            root(),
            create_token(9, "miner", operator(&["mine.*", "test.*"], &["*"]), 3_600_000),
        )
        .unwrap();

    let mut send = |slot, arguments: &[&str], keywords: &[(&str, &str)]| {
        let mut job = job(replica.now, slot, &[1], 60_000);
        job.function = "mine.send".into();
        job.arguments = arguments.iter().map(|text| Value::from(*text)).collect();
        job.keywords =
            keywords.iter().map(|(name, text)| ((*name).to_owned(), Value::from(*text))).collect();
        job.nested = job.invocation().nested();
        replica.run_as(bearer(9, "miner"), Command::Job(JobCommand::Open { job: sign(&job) }))
    };

    assert_denied(send(1, &["cmd.run", "id"], &[]), "is not allowed to run cmd.run");
    assert_denied(
        send(2, &["x", "id"], &[("mine_function", "cmd.run")]),
        "is not allowed to run cmd.run",
    );
    assert_denied(
        send(3, &[], &[("name", "cmd.run"), ("cmd", "id")]),
        "is not allowed to run cmd.run",
    );
    assert!(matches!(send(4, &["x"], &[("mine_function", "test.ping")]), Ok(Reply::Opened { .. })));
}

/// Checks that an API token stops working immediately. `bearer(number, name)` is a token's holder:
/// `ci` is an operator, and `ann` an admin. The tokens last an hour.
#[test]
fn a_revoked_or_expired_token_is_denied_at_once() {
    for storage in TestStorage::both() {
        let mut replica = replica_with_tokens(&storage);
        let revoke = |number| Command::Access(AccessCommand::Revoke { id: token(number).id });
        assert_denied(replica.run_as(bearer(1, "ci"), revoke(2)), "needs the role admin");
        let revoked = replica.run_as(bearer(3, "ann"), revoke(1));
        assert!(matches!(revoked, Ok(Reply::Revoked(record)) if record.name == "ci"));

        assert_denied(
            open_job_as(&mut replica, bearer(1, "ci"), 1, "test.ping", &[1]),
            "was revoked",
        );
        assert!(refusal_kind(&replica.run_as(root(), revoke(1))) == Some(RefusalKind::NotFound));

        // An expired token is denied even before a tick has deleted it.
        replica.advance_seconds(3_601);
        assert!(replica.tables.token(token(3).id).is_some());

        assert_denied(replica.run_as(bearer(3, "ann"), submit_key("web9")), "has expired");
        replica.run(Command::Tick).unwrap();
        assert_eq!(replica.tables.tokens(), []);

        let expected = digest(&replica.tables);
        replica.tables.flush().unwrap();
        drop(replica);
        assert_eq!(
            digest(&storage.open_tables()),
            expected,
            "the reopened tables must be the same"
        );
    }
}

/// Checks that revoking a token kills its pending jobs. Otherwise they would run as root when an
/// offline minion comes back.
#[test]
fn revoking_a_token_ends_its_jobs_for_minions_that_have_not_accepted_them() {
    for storage in TestStorage::both() {
        let mut replica = replica_with_tokens(&storage);
        for slot in 1..=3 {
            open_job_as(&mut replica, bearer(1, "ci"), slot, "test.ping", &[1, 2]).unwrap();
        }

        // Minion 1 accepts the first of the token's three jobs. Root opens a fourth, and revokes
        // the token.
        let jids = replica.tables.open_jobs();
        open_job_as(&mut replica, root(), 4, "test.ping", &[1]).unwrap();
        replica.run(accept_job(jids[0], 1)).unwrap();
        replica.run_as(root(), Command::Access(AccessCommand::Revoke { id: token(1).id })).unwrap();
        let outstanding =
            |replica: &TestReplica, ordinal| replica.tables.open_jobs_for(Ordinal(ordinal)).len();
        assert_eq!(
            (outstanding(&replica, 1), outstanding(&replica, 2)),
            (2, 0),
            "only the accepted job and root's job remain"
        );
        assert!(jids.iter().all(|jid| {
            replica.tables.offers_of(jid).is_some_and(|offers| offers.groups.is_empty())
        }));

        replica.run(Command::Tick).unwrap();
        assert_eq!(replica.tables.open_jobs().len(), 2, "one runs, one is root's");
        let progress_of =
            |jid| replica.tables.progress(jid).unwrap().into_iter().map(|(.., progress)| progress);
        assert_eq!(progress_of(&jids[1]).collect::<Vec<_>>(), [Progress::Killed; 2]);

        let expected = digest(&replica.tables);
        replica.tables.flush().unwrap();
        drop(replica);
        assert_eq!(
            digest(&storage.open_tables()),
            expected,
            "the reopened tables must be the same"
        );
    }
}

#[test]
fn one_token_cannot_use_up_the_limit_of_open_jobs() {
    let mut replica = replica_with_tokens(&TestStorage::memory());
    replica.run(set_setting("open_jobs_max", json!(10))).unwrap();
    let refused = (1..=10)
        .find_map(|slot| open_job_as(&mut replica, bearer(1, "ci"), slot, "test.ping", &[1]).err());
    let refused = refused.expect("one token must not get all 10 jobs").to_string();
    assert!(
        refused.starts_with("this token has used up its quota of open jobs (5 open"),
        "{refused}"
    );

    open_job_as(&mut replica, bearer(3, "ann"), 21, "test.ping", &[1]).unwrap();
    for slot in 31..=34 {
        open_job_as(&mut replica, root(), slot, "test.ping", &[1]).unwrap();
    }

    let refused = open_job_as(&mut replica, root(), 35, "test.ping", &[1]).unwrap_err().to_string();
    assert!(
        refused.starts_with("the cluster has reached its limit of open jobs (open_jobs_max is 10)"),
        "{refused}"
    );
}

#[test]
fn a_sign_out_is_stored_until_the_session_would_have_expired() {
    let mut replica = replica_with_tokens(&TestStorage::memory());
    let until = |seconds| seconds_from_now(&replica, seconds);
    let end = until(3600);
    let beyond = until(48 * 3600);
    let sign_out =
        |session, until| Command::Access(AccessCommand::SignOut { session, until, token: None });
    replica.run(sign_out([7; 16], end)).unwrap();
    assert!(
        refusal_kind(&replica.run(sign_out([8; 16], beyond))) == Some(RefusalKind::Invalid),
        "a sign-out may not be stored for 48 hours"
    );

    let is_out =
        |replica: &TestReplica, session| replica.tables.has_signed_out(&session, end).unwrap();
    assert_eq!((is_out(&replica, [7; 16]), is_out(&replica, [8; 16])), (true, false));
    replica.advance_seconds(3601);
    replica.run(Command::Tick).unwrap();
    assert!(!is_out(&replica, [7; 16]), "the sign-out is deleted once the session has expired");
}

fn seconds_from_now(replica: &TestReplica, seconds: u64) -> LogicalTime {
    replica.now.plus(Duration::from_secs(seconds))
}

/// Checks the limits on creating API tokens. `create_token` takes a number for the id, a name, a
/// grant and a lifetime in milliseconds. Token 1, named `ci`, exists already.
#[test]
fn invalid_duplicate_and_excess_tokens_are_refused() {
    let mut replica = replica_with_tokens(&TestStorage::memory());
    let many = vec!["*"; 65];
    for (command, message) in [
        (create_token(9, "ci", Grant::viewer(), 60_000), "\"ci\""),
        (create_token(1, "other", Grant::viewer(), 60_000), "or the same id"),
        (create_token(9, "a b", Grant::viewer(), 60_000), "\"a b\""),
        (create_token(9, "x", operator(&["*"], &[]), 60_000), "pattern for targets"),
        (create_token(9, "x", operator(&many, &["*"]), 60_000), "65"),
        (create_token(9, "x", Grant::admin(), 0), "invalid token lifetime of 0 ms"),
        (create_token(9, "x", Grant::admin(), 400 * 24 * 3_600_000), "366 days"),
    ] {
        let refused = replica.run(command).unwrap_err().to_string();
        assert!(refused.contains(message), "{message}: {refused}");
    }

    // Three tokens exist already. Create more until the limit is reached.
    let mut token_count = 3;
    let refused = loop {
        let number = u64::from(token_count + 100_u32);
        let id = TokenId(number.to_be_bytes());
        let name = format!("t{number}");
        let create = AccessCommand::Create {
            id,
            public_key: token(0).public_key(),
            name,
            grant: Grant::viewer(),
            ttl_ms: 60_000,
        };

        match replica.run(Command::Access(create)) {
            Ok(_) => token_count += 1,
            Err(refused) => break refused,
        }

        assert!(token_count < 2000, "the number of tokens is not limited");
    };

    assert!(refused.kind() == RefusalKind::Limit, "{refused}");
    assert_eq!(token_count, 1024);
}

#[test]
fn only_revoking_an_admin_deletes_the_join_tokens() {
    let mut replica = replica_with_tokens(&TestStorage::memory());
    let join = MasterCommand::Token { secret_hash: [5; 32], ttl_ms: 3_600_000, uses: 1 };
    replica.run_as(bearer(3, "ann"), Command::Master(join)).unwrap();

    for (number, is_kept) in [(1, true), (2, true), (3, false)] {
        let revoke = Command::Access(AccessCommand::Revoke { id: token(number).id });
        replica.run_as(root(), revoke).unwrap();

        assert_eq!(replica.tables.join_token_expiry(&[5; 32]).unwrap().is_some(), is_kept);
    }
}

#[test]
fn api_tokens_and_join_tokens_are_stored_separately() {
    for storage in TestStorage::both() {
        let mut replica = replica_with_tokens(&storage);
        let join = MasterCommand::Token { secret_hash: [b'a'; 32], ttl_ms: 3_600_000, uses: 1 };
        replica.run(Command::Master(join)).unwrap();
        assert_eq!(replica.tables.tokens().len(), 3);
        assert!(replica.tables.join_token_expiry(&[b'a'; 32]).unwrap().is_some());

        let names: Vec<_> = replica
            .tables
            .tokens()
            .into_iter()
            .map(|record| (record.name, record.created_by))
            .collect();
        assert_eq!(names, ["ann", "ci", "eve"].map(|name| (name.to_owned(), "root".to_owned())));
        assert_eq!(replica.tables.ordinal_of(&minion_id("web1")).map(|ordinal| ordinal.0), Some(1));
    }
}

mod audit {
    use super::*;
    use saltern_model::audit::{AuditEntry, ChainVerifier};
    use saltern_store::command::AuditCommand;

    fn audit_entries(replica: &TestReplica) -> Vec<AuditEntry> {
        replica.tables.audit(Some(0), None, usize::MAX, &|_| true).unwrap().entries
    }

    /// Asserts that the hash chain of the audit log is intact from its first entry to its last.
    fn verify(replica: &TestReplica) {
        let page = replica.tables.audit(Some(0), None, usize::MAX, &|_| true).unwrap();
        let mut chain = ChainVerifier::default();
        page.entries.iter().try_for_each(|entry| chain.push(entry)).unwrap();
        chain.finish(&page.head).unwrap();
        assert_eq!(
            page.entries.first().map_or(page.head.first, |entry| entry.number),
            page.head.first
        );
    }

    /// Checks the audit entries of a job that starts, a job that is denied, a key acceptance and a
    /// note. `bearer(number, name)` is the holder of an API token.
    #[test]
    fn each_action_is_audited_once_with_its_actor_and_outcome() {
        for storage in TestStorage::both() {
            let mut replica = replica_with_tokens(&storage);
            open_job_as(&mut replica, bearer(1, "ci"), 1, "test.ping", &[1, 2]).unwrap();
            let _ = open_job_as(&mut replica, bearer(1, "ci"), 2, "cmd.run", &[1]);
            replica.run_as(bearer(3, "ann"), accept_key("web1")).unwrap();
            let note = AuditCommand::Note {
                action: "snapshot.save".into(),
                target: "all".into(),
                outcome: None,
            };
            replica.run_as(bearer(2, "eve"), Command::Audit(note)).unwrap();
            replica.run(Command::Tick).unwrap();

            // Skip the set-up's key acceptances. Its three token creations and the four actions
            // above remain.
            let audited: Vec<_> = audit_entries(&replica)
                .into_iter()
                .skip_while(|entry| entry.action == "key.accept")
                .map(|entry| (entry.actor, entry.role, entry.action, entry.target, entry.outcome))
                .collect();
            assert_eq!(audited.len(), 7, "a tick is not audited: {audited:?}");

            let (actor, role, action, target, outcome) = &audited[3];
            assert_eq!(
                (actor.as_str(), *role, action.as_str(), outcome.as_str()),
                ("ci", Role::Operator, "job.start", "done")
            );
            assert!(target.contains("test.ping on glob \"*\" (2 minions)"), "{target}");
            assert!(audited[4].4.contains("is not allowed to run cmd.run"), "{:?}", audited[4]);
            assert_eq!(
                (audited[5].2.as_str(), audited[5].3.as_str()),
                ("key.accept", "web1 (0e5c530194924b8a)")
            );
            assert_eq!((audited[6].0.as_str(), audited[6].2.as_str()), ("eve", "snapshot.save"));

            // The audit log is the same after the tables are reopened.
            verify(&replica);
            let expected = (digest(&replica.tables), audit_entries(&replica));
            replica.tables.flush().unwrap();
            drop(replica);
            let reopened = storage.open_tables();
            assert_eq!(
                (digest(&reopened), reopened.audit(Some(0), None, 99, &|_| true).unwrap().entries),
                expected
            );
        }
    }

    /// After a restore, the audit log is the only record of what a token was limited to.
    #[test]
    fn the_targets_of_a_viewer_are_audited() {
        let mut replica = replica_with_tokens(&TestStorage::memory());
        let grant = Grant { targets: vec!["web-*".into(), "db-1".into()], ..Grant::viewer() };
        replica.run(create_token(9, "support", grant, 60_000)).unwrap();

        let entry = audit_entries(&replica).pop().unwrap();
        assert!(entry.target.ends_with("viewer: read web-*, db-1"), "{entry:?}");
    }

    #[test]
    fn a_command_without_an_actor_is_audited_under_its_master() {
        let mut replica = replica_with_tokens(&TestStorage::memory());
        let before = audit_entries(&replica).len();
        replica.run(create_token(9, "hidden", Grant::admin(), 60_000)).unwrap();
        replica.enrol(&["web9"]);
        replica.run(set_setting("job_ttl_ms", json!(7))).unwrap();
        replica.run(set_setting("drill_canary", json!(7))).unwrap();
        replica
            .run(Command::Master(MasterCommand::Token { secret_hash: [1; 32], ttl_ms: 1, uses: 1 }))
            .unwrap();
        replica.open_job(1, &[1]);
        let noted = audit_entries(&replica).split_off(before);
        assert!(noted.iter().all(|entry| entry.actor == "master 1"), "{noted:?}");

        let actions: Vec<_> = noted.iter().map(|entry| entry.action.as_str()).collect();
        assert_eq!(
            actions,
            ["token.create", "key.accept", "config.set", "cluster.join-token", "job.start"]
        );
    }

    /// Checks that an actor cannot push an entry out of the audit log by causing many others.
    #[test]
    fn entries_expire_only_by_age_and_the_hash_chain_stays_intact() {
        let mut replica = replica_with_tokens(&TestStorage::memory());
        for slot in 0..2_000 {
            let _ = open_job_as(&mut replica, bearer(1, "ci"), slot, "cmd.run", &[1]);
        }

        assert_eq!(
            (audit_entries(&replica).len(), audit_entries(&replica)[0].action.as_str()),
            (2_006, "key.accept")
        );
        verify(&replica);

        // Let all entries but the last one grow older than the retention time.
        replica.run(set_setting("audit_keep_seconds", json!(60))).unwrap();
        replica.advance_seconds(50);
        replica.run_as(root(), set_setting("job_ttl_ms", json!(1))).unwrap();
        replica.advance_seconds(20);

        // Each tick deletes only a bounded number of entries.
        for _ in 0..4 {
            replica.run(Command::Tick).unwrap();
        }
        assert_eq!(audit_entries(&replica).len(), 1);

        verify(&replica);
        replica.advance_seconds(100);
        replica.run(Command::Tick).unwrap();
        assert_eq!(audit_entries(&replica), []);

        verify(&replica);
        replica.run_as(root(), set_setting("job_ttl_ms", json!(2))).unwrap();
        assert_eq!(audit_entries(&replica)[0].number, 2_009, "numbering continues after expiry");
        verify(&replica);
    }

    /// Applies one request three times. The audit log must then hold the six entries of the set-up
    /// and one more, and is read in pages.
    #[test]
    fn a_repeated_request_is_audited_once_and_paging_skips_nothing() {
        let mut replica = replica_with_tokens(&TestStorage::memory());
        let request_id = Some(saltern_wire::RequestId::from_bytes([4; 16]));
        for _ in 0..3 {
            let proposal = saltern_store::command::Proposal {
                request: request_id,
                by: saltern_wire::MasterId(1),
                stamp: replica.now,
                command: set_setting("job_ttl_ms", json!(7)),
                actor: Some(root()),
                api_response: None,
            };

            let item =
                replica.entry(saltern_store::Payload::Proposal(std::sync::Arc::new(proposal)));
            replica.tables.apply(&[item]).unwrap();
        }

        assert_eq!(audit_entries(&replica).len(), 7);

        // Page backwards from the newest entry, and then forwards from the oldest.
        let page =
            |after, before, limit| replica.tables.audit(after, before, limit, &|_| true).unwrap();
        let numbers = |piece: &saltern_store::view::AuditScanPage| {
            piece.entries.iter().map(|entry| entry.number).collect::<Vec<_>>()
        };
        let newest = page(None, None, 6);
        assert_eq!((numbers(&newest), newest.resume_from), (vec![7, 6, 5, 4, 3, 2], Some(2)));

        let rest = page(None, newest.resume_from, 3);
        assert_eq!((numbers(&rest), rest.resume_from), (vec![1], None));
        let oldest = page(Some(0), None, 7);
        assert_eq!((numbers(&oldest), oldest.resume_from), (vec![1, 2, 3, 4, 5, 6, 7], None));

        let none = replica.tables.audit(None, None, 2, &|entry| entry.actor == "absent").unwrap();
        assert_eq!((numbers(&none), none.resume_from), (vec![], None));
    }
}

fn freeze_command(ordinals: &[u32], action: FreezeAction) -> Command {
    let minions = ordinals.iter().copied().collect();
    Command::Freeze(FreezeCommand { minions, target: "*".into(), action })
}

fn freeze(ordinals: &[u32]) -> Command {
    freeze_command(
        ordinals,
        FreezeAction::Freeze { reason: "repair".into(), duration_ms: None, automatic: false },
    )
}

#[test]
fn a_token_freezes_only_where_it_may_disable_states_and_overrides_only_where_it_may_enable_them() {
    let mut replica = replica_with_tokens(&TestStorage::memory());
    for (number, name, function) in [(4, "pager", "state.disable"), (5, "lead", "state.*")] {
        let create = create_token(number, name, operator(&[function], &["web*"]), 3_600_000);
        replica.run_as(root(), create).unwrap();
    }
    let unfreeze = |force| freeze_command(&[1], FreezeAction::Unfreeze { force });

    for (actor, command, is_allowed) in [
        (bearer(1, "ci"), freeze(&[1]), false),
        (bearer(2, "eve"), freeze(&[1]), false),
        (bearer(4, "pager"), freeze(&[1, 3]), false),
        (bearer(4, "pager"), freeze(&[1]), true),
        (bearer(4, "pager"), unfreeze(false), true),
        (root(), freeze(&[1]), true),
        (bearer(4, "pager"), unfreeze(true), false),
        (bearer(5, "lead"), unfreeze(true), true),
    ] {
        let applied = replica.run_as(actor, command.clone());
        let is_denied = refusal_kind(&applied) == Some(RefusalKind::Denied);
        assert!(
            applied.is_ok() == is_allowed && is_denied != is_allowed,
            "{command:?} {applied:?}"
        );
    }
}

#[test]
fn freezes_are_bounded_and_survive_a_restart() {
    let storage = TestStorage::memory();
    let mut replica = replica_with_tokens(&storage);
    let admin = |number: usize| Actor { name: format!("admin-{number}"), ..root() };
    for number in 0..1024 {
        replica.run_as(admin(number), freeze(&[1])).unwrap();
    }

    let message = replica.run_as(admin(1024), freeze(&[2])).unwrap_err().to_string();
    assert!(message.contains("cannot add another freeze: admin-1024 has 0"), "{message}");
    replica.run_as(admin(0), freeze(&[1, 2])).unwrap();

    let freezes = replica.tables.freezes(None);
    replica.tables.flush().unwrap();
    drop(replica);
    assert_eq!(storage.open_tables().freezes(None), freezes);
}

#[test]
fn a_freeze_asks_for_a_tick_only_once_it_has_expired() {
    let mut replica = replica_with_tokens(&TestStorage::memory());
    let action =
        FreezeAction::Freeze { reason: "repair".into(), duration_ms: Some(5000), automatic: false };
    replica.run_as(root(), freeze_command(&[1], action)).unwrap();

    let freeze = replica.tables.freezes(None).remove(0).freeze;
    assert!(!replica.tables.has_expired_freeze(freeze.since));
    assert!(replica.tables.has_expired_freeze(freeze.until.unwrap()));
}
