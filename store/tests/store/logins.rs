//! Tests of the access rules, of users who sign in, and of their logins.

use crate::access::{assert_denied, create_token, open_job_as};
use crate::bad_rows::spoil_value;
use crate::clock::{YEAR, compare, confirm};
use crate::world::{TestReplica, TestStorage, bootstrap_at, cluster, digest, job, sign};
use saltern_model::access::{AccessRules, Actor, Grant, Identity, Provider, Role};
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::automation::runner::{RunnerAction, RunnerWork};
use saltern_store::command::{
    AccessCommand, AutomationCommand, Command, JobCommand, LoginKey, LoginOwner, MasterCommand,
    Proposal, RefusalKind, Reply,
};
use saltern_store::quota::Allowance;
use saltern_wire::crypto::PublicKey;
use saltern_wire::feature_level::LEVEL;
use saltern_wire::id::TokenId;
use saltern_wire::job::Job;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{JobId, MasterId, Ordinal};
use std::time::Duration;

const WEB: &str = "groups: [web], role: operator, functions: ['test.*'], targets: ['web*']";
const DB: &str = "groups: [db], role: operator, functions: [cmd.run], targets: ['db*']";

/// Builds the command that replaces the access rules. Each of `rules` has the YAML fields of one
/// rule for LDAP users. Logins last an hour.
fn set_rules(rules: &[&str]) -> Command {
    let rules: Vec<_> = rules.iter().map(|keys| format!("{{provider: ldap, {keys}}}")).collect();
    let file = format!("{{token_expire: 1h, rules: [{}]}}", rules.join(", "));
    Command::Access(AccessCommand::SetRules { rules: AccessRules::from_yaml(&file).unwrap() })
}

fn identity(user: &str, groups: &[&str]) -> Identity {
    let groups = groups.iter().map(ToString::to_string).collect();
    Identity { provider: Provider::Ldap, user: user.into(), groups }
}

fn login_id(number: u64) -> TokenId {
    TokenId(number.to_be_bytes())
}

fn log_in_as(owner: LoginOwner, number: u64) -> Command {
    let login = Some(LoginKey { id: login_id(number), public_key: PublicKey([7; 32]) });
    Command::Access(AccessCommand::LogIn { owner, login })
}

fn log_in(user: &str, groups: &[&str], number: u64) -> Command {
    log_in_as(LoginOwner::User(identity(user, groups)), number)
}

fn log_out(number: u64) -> Command {
    Command::Access(AccessCommand::LogOut { id: login_id(number) })
}

/// Returns the actor `ldap:operator1`. The store must ignore the role that it claims.
fn operator1() -> Actor {
    let user = identity("operator1", &[]);
    Actor { name: user.name(), role: Role::Admin, token: Some(user.token_id()) }
}

/// Creates a replica with the minions web1 (1) and db1 (2), on which `operator1` has login 1.
fn signed_in(storage: &TestStorage, rules: &[&str]) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap_at(LEVEL)).unwrap();
    replica.enrol(&["web1", "db1"]);
    replica.run(set_rules(rules)).unwrap();
    replica.run(log_in("operator1", &["web", "db"], 1)).unwrap();
    replica
}

/// Returns the numbers of the logins that exist, up to 9.
fn logins(replica: &TestReplica) -> Vec<u64> {
    (1..10).filter(|number| replica.tables.login(login_id(*number)).is_some()).collect()
}

/// Returns how many jobs wait for web1 and for db1.
fn waiting_jobs(replica: &TestReplica) -> [usize; 2] {
    [1, 2].map(|ordinal| replica.tables.open_jobs_for(Ordinal(ordinal)).len())
}

/// Returns samples of the commands, with the names of their fixture files.
pub fn sample_commands() -> [(&'static str, Command); 4] {
    [
        ("access_rules", set_rules(&[WEB, DB])),
        ("login_user", log_in("operator1", &["web"], 1)),
        ("login_token", log_in_as(LoginOwner::Token(TokenId([9; 8])), 2)),
        ("logout", log_out(1)),
    ]
}

/// Adds access rules, a user and a login.
pub fn add_every_kind_of_row(replica: &mut TestReplica) {
    replica.run(set_rules(&[WEB, DB])).unwrap();
    replica.run(log_in("operator1", &["web", "db"], 1)).unwrap();
}

#[test]
fn a_sign_in_while_the_rules_cannot_be_read_ends_no_work() {
    let storage = TestStorage::memory();
    let mut replica = signed_in(&storage, &[WEB]);
    open_job_as(&mut replica, operator1(), 1, "test.ping", &[1]).unwrap();
    let (mut replica, _) = spoil_value(replica, &storage, "access_rules");

    assert!(replica.run(log_in("operator1", &["web"], 2)).is_err());

    assert_eq!((waiting_jobs(&replica), logins(&replica)), ([1, 0], vec![1]));
}

#[test]
fn new_rules_apply_at_once_and_end_only_the_jobs_that_they_forbid() {
    let mut replica = signed_in(&TestStorage::memory(), &[WEB]);
    assert_denied(open_job_as(&mut replica, operator1(), 1, "cmd.run", &[2]), "to run cmd.run");
    assert_denied(replica.run_as(operator1(), set_rules(&[DB])), "needs the role admin");

    replica.run(set_rules(&[WEB, DB])).unwrap();
    open_job_as(&mut replica, operator1(), 2, "test.ping", &[1]).unwrap();
    open_job_as(&mut replica, operator1(), 3, "cmd.run", &[2]).unwrap();
    assert_denied(open_job_as(&mut replica, operator1(), 4, "cmd.run", &[1]), "to access web1");

    replica.run(set_rules(&[WEB])).unwrap();
    assert_eq!((waiting_jobs(&replica), logins(&replica)), ([1, 0], vec![1]));

    replica.run(set_rules(&[])).unwrap();
    assert_eq!((waiting_jobs(&replica), logins(&replica)), ([0, 0], vec![]));
    assert_eq!(replica.tables.tokens(), []);
}

#[test]
fn a_job_ends_with_the_wider_permissions_under_which_it_was_built() {
    let commands = "groups: [web], role: operator, functions: ['*'], targets: ['*']";
    for (wider, may_run_anything) in [("groups: [web], role: admin", false), (commands, true)] {
        let mut replica = signed_in(&TestStorage::memory(), &[wider]);
        let function = "test.ping".into();
        let ping = Job { function, may_run_anything, ..job(replica.now, 1, &[1], 60_000) };
        replica.run_as(operator1(), Command::Job(JobCommand::Open { job: sign(&ping) })).unwrap();

        replica.run(set_rules(&[WEB])).unwrap();
        assert_eq!(waiting_jobs(&replica), [0, 0], "{wider}");
    }
}

#[test]
fn new_rules_end_the_workflows_and_runner_calls_that_they_forbid() {
    let wide = "groups: [web], role: operator, runners: ['*'], urls: ['*'], functions: ['*'], \
                targets: ['*']";
    let mut replica = signed_in(&TestStorage::memory(), &[wide]);
    let [orchestration, rollout, jid] = [1, 2, 3].map(|slot| JobId::mint(replica.now, slot));
    replica.run_as(operator1(), crate::orchestrations::start_command(orchestration)).unwrap();
    replica.run_as(operator1(), crate::rollouts::start(rollout, &[1])).unwrap();
    let call = RunnerCall { function: "test.sleep".into(), ..RunnerCall::default() };
    let run = AutomationCommand::Run(RunnerAction { jid, call, work: RunnerWork::Start });
    replica.run_as(operator1(), Command::Automation(run)).unwrap();

    replica.run(set_rules(&[wide, DB])).unwrap();
    assert_eq!(replica.tables.workflows().len(), 2);
    assert_eq!(replica.tables.runner_result(&jid).unwrap(), Some(ActionOutcome::Started(jid)));

    replica.run(set_rules(&[DB])).unwrap();
    assert_eq!(replica.tables.workflows().len(), 0);
    let record =
        serde_json::json!(replica.tables.runner_result(&orchestration).unwrap()).to_string();
    assert!(record.contains("has lost the permissions under which it ran"), "{record}");
    assert!(matches!(replica.tables.runner_result(&jid), Ok(Some(ActionOutcome::Failed(_)))));
}

#[test]
fn a_sign_in_with_fewer_groups_also_limits_the_earlier_logins() {
    let mut replica = signed_in(&TestStorage::memory(), &[WEB, DB]);
    open_job_as(&mut replica, operator1(), 1, "cmd.run", &[2]).unwrap();
    assert!(!replica.tables.is_user_current(&identity("operator1", &["web"]), replica.now));

    replica.run(log_in("operator1", &["web"], 2)).unwrap();
    assert_eq!((waiting_jobs(&replica), logins(&replica)), ([0, 0], vec![1, 2]));

    assert_denied(
        replica.run(log_in("operator1", &[], 3)),
        "no access rule matches ldap:operator1",
    );
    assert!(logins(&replica).is_empty());
}

#[test]
fn signing_out_deletes_only_the_login_and_is_audited() {
    let mut replica = signed_in(&TestStorage::memory(), &[WEB, DB]);
    open_job_as(&mut replica, operator1(), 1, "test.ping", &[1]).unwrap();
    replica.run(log_in("operator1", &["web", "db"], 2)).unwrap();
    replica.run(log_out(1)).unwrap();
    replica.run(log_out(1)).unwrap();
    assert_eq!((waiting_jobs(&replica), logins(&replica)), ([1, 0], vec![2]));

    let entries = replica.tables.audit(Some(0), None, usize::MAX, &|_| true).unwrap().entries;
    let last = entries[entries.len() - 2..].iter();
    let lines: Vec<_> =
        last.map(|entry| format!("{} {} {}", entry.actor, entry.action, entry.target)).collect();
    let start = "ldap:operator1 login.start login 0000000000000002, operator: test.* on web*; \
                 cmd.run on db*";
    assert_eq!(lines, [start, "ldap:operator1 login.end login 0000000000000001"]);
}

#[test]
fn a_user_outlives_the_last_login_by_a_day() {
    let mut replica = signed_in(&TestStorage::memory(), &[WEB]);
    replica.advance_seconds(1800);
    replica.run(log_in("operator1", &["web"], 2)).unwrap();

    let mut after = |seconds| {
        replica.advance_seconds(seconds);
        replica.run(Command::Tick).unwrap();
        let is_current =
            replica.tables.is_user_current(&identity("operator1", &["web"]), replica.now);
        (logins(&replica), is_current, replica.tables.tokens().len())
    };
    assert_eq!(after(1801), (vec![2], true, 1));
    assert_eq!(after(1800), (vec![], false, 1));
    assert_eq!(after(24 * 3600 - 60), (vec![], false, 1));
    assert_eq!(after(60), (vec![], false, 0));
}

#[test]
fn the_login_of_a_token_ends_with_the_token() {
    let mut replica = signed_in(&TestStorage::memory(), &[WEB]);
    let id = TokenId([9; 8]);
    let expiry: Reply = replica.run(create_token(9, "ci", Grant::viewer(), 60_000)).unwrap();
    let sign_in = log_in_as(LoginOwner::Token(id), 2);
    assert_eq!(replica.run(sign_in.clone()), Ok(expiry.clone()));
    assert_eq!(replica.run(sign_in.clone()), Ok(expiry), "the command can be repeated");

    replica.run(Command::Access(AccessCommand::Revoke { id })).unwrap();
    assert_eq!(logins(&replica), [1]);
    assert_denied(replica.run(sign_in), "cannot sign in with token");
}

#[test]
fn a_login_can_neither_be_taken_over_nor_renew_itself() {
    let mut replica = signed_in(&TestStorage::memory(), &[WEB]);
    let taken = replica.run(log_in("operator2", &["web"], 1));
    assert!(taken.unwrap_err().to_string().contains("already belongs to another token or login"));

    let user = LoginOwner::Token(operator1().token.unwrap());
    assert_denied(replica.run(log_in_as(user, 2)), "stands for a user");
}

#[test]
fn too_many_logins_replace_the_oldest_of_the_same_user() {
    let mut replica = signed_in(&TestStorage::memory(), &[WEB]);
    for number in [4, 3, 2].into_iter().chain(100..354) {
        replica.run(log_in("operator2", &["web"], number)).unwrap();
    }
    assert_eq!(logins(&replica), [1, 2, 3]);
}

#[test]
fn users_are_limited_apart_from_tokens() {
    let mut replica = signed_in(&TestStorage::memory(), &[WEB]);
    for number in 2..=4096 {
        replica.run(log_in(&format!("operator{number}"), &["web"], number)).unwrap();
    }

    let refused = replica.run(log_in("guest", &["web"], 5000));
    assert!(refused.is_err_and(
        |why| why.kind() == RefusalKind::Limit && why.to_string().contains("signed-in users")
    ));
    replica.run(log_in("operator1", &["web"], 5001)).unwrap();
    replica.run(create_token(9, "ci", Grant::viewer(), 60_000)).unwrap();
}

#[test]
fn a_restart_keeps_everything_and_a_restore_only_the_rules() {
    for storage in TestStorage::both() {
        let mut replica = signed_in(&storage, &[WEB, DB]);

        // The key of this join token begins like that of a login.
        let join = MasterCommand::Token { secret_hash: [b'l'; 32], ttl_ms: 60_000, uses: 1 };
        replica.run(Command::Master(join)).unwrap();
        let before = (digest(&replica.tables), replica.tables.tokens(), vec![1]);
        replica.tables.flush().unwrap();
        let TestReplica { tables, next_index, now } = replica;
        drop(tables);

        let mut replica = TestReplica { tables: storage.open_tables(), next_index, now };
        assert_eq!((digest(&replica.tables), replica.tables.tokens(), logins(&replica)), before);

        let restore = crate::archives::force_new_cluster(2, 8, &[cluster()], &[(1, "alpha")]);
        replica.run(restore).unwrap();
        assert_eq!((replica.tables.tokens(), logins(&replica)), (vec![], vec![]));
        assert_eq!(replica.tables.access_rules().rules.len(), 2);
    }
}

#[test]
fn a_jump_of_the_clocks_suspends_a_user_until_they_are_corrected() {
    let mut replica = signed_in(&TestStorage::memory(), &[WEB]);
    let user = identity("operator1", &["web", "db"]);

    compare(&mut replica, YEAR);
    assert!(!replica.tables.is_user_current(&user, replica.now));
    assert_eq!(logins(&replica), [1]);

    compare(&mut replica, Duration::ZERO);
    assert!(replica.tables.is_user_current(&user, replica.now));
}

#[test]
fn only_the_logins_from_after_a_jump_of_the_clocks_outlive_its_confirmation() {
    let mut replica = signed_in(&TestStorage::memory(), &[WEB]);
    compare(&mut replica, YEAR);
    replica.run(log_in("operator1", &["web"], 2)).unwrap();

    confirm(&mut replica, YEAR).unwrap();

    assert_eq!(logins(&replica), [2]);
    assert!(replica.tables.is_user_current(&identity("operator1", &["web"]), replica.now));
    replica.advance_seconds(3601);
    replica.run(Command::Tick).unwrap();
    assert!(logins(&replica).is_empty());
}

#[test]
fn a_quota_limits_sign_ins_unless_they_change_permissions_or_are_those_of_an_admin() {
    let mut replica = signed_in(&TestStorage::memory(), &[WEB, DB, "groups: [ops], role: admin"]);
    replica.run(log_in("ann", &["ops"], 2)).unwrap();
    let allowance = |command| {
        let stamp = replica.now;
        let proposal = Proposal {
            request: None,
            by: MasterId(1),
            stamp,
            command,
            actor: None,
            api_response: None,
        };
        replica.tables.allowance_of(&proposal)
    };

    assert_eq!(allowance(log_in("operator1", &["web", "db"], 3)), Allowance::Margin);
    assert_eq!(allowance(log_in("operator1", &["web"], 3)), Allowance::Unlimited);
    assert_eq!(allowance(log_in("ann", &["ops"], 3)), Allowance::Unlimited);
}

#[test]
fn a_user_who_is_no_longer_an_admin_leaves_no_join_token() {
    let admin = "groups: [web], role: admin";
    let stranger = "groups: [other], role: viewer";
    for (rule, is_kept) in [(admin, true), (WEB, false), (stranger, false)] {
        let mut replica = signed_in(&TestStorage::memory(), &[admin]);
        let join = MasterCommand::Token { secret_hash: [5; 32], ttl_ms: 3_600_000, uses: 1 };
        replica.run_as(operator1(), Command::Master(join)).unwrap();

        replica.run(set_rules(&[rule])).unwrap();

        let expiry = replica.tables.join_token_expiry(&[5; 32]).unwrap();
        assert_eq!(expiry.is_some(), is_kept, "{rule}");
    }
}
