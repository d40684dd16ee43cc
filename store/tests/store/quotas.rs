//! Tests of the accounts that count what each minion, token and webhook stores.

use crate::access::{bearer, create_token, open_job_as};
use crate::events::{create_webhook, deliver};
use crate::world::{
    TestReplica, TestStorage, accept_job, bootstrap, delete_key, fingerprint, job, minion_id,
    outcome, record_return, report_mine, return_parts, set_setting, sign,
};
use saltern_model::access::{Actor, ApiToken, Grant, Role};
use saltern_model::automation::AutomationId;
use saltern_model::automation::runner::{RunnerAction, RunnerWork};
use saltern_store::command::{
    AccessCommand, AutomationCommand, Command, EventCommand, JobCommand, Proposal, Reply,
};
use saltern_store::quota::{Account, Allowance};
use saltern_wire::event::{Cause, Origin};
use saltern_wire::job::{Job, Outcome, ReturnPart};
use saltern_wire::plan::STARTUP_USER;
use saltern_wire::runner::{KeyChange, RunnerCall};
use saltern_wire::{JobId, LogicalTime, MasterId, Ordinal};
use serde_json::json;

const WEB: Account = Account::Minion(Ordinal(1));
const DB: Account = Account::Minion(Ordinal(2));

/// The size of the payloads in these tests, in bytes. Each fits into one part of a return.
const PAYLOAD_BYTES: usize = 200_000;

/// Returns a replica with the minions `web` and `db`.
fn enrolled(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap()).unwrap();
    replica.enrol(&["web", "db"]);
    replica
}

fn payload() -> String {
    "x".repeat(PAYLOAD_BYTES)
}

/// Records a large return of `web` for the job `jid`.
fn send_return(replica: &mut TestReplica, jid: JobId) {
    replica.run(record_return(1, return_parts(jid, &outcome(&payload(), true)))).unwrap();
}

/// Returns the usage of `account` in whole payloads.
fn payloads(replica: &TestReplica, account: &Account) -> u64 {
    replica.tables.used_bytes(account) / PAYLOAD_BYTES as u64
}

fn tick_after(replica: &mut TestReplica, hours: u64) {
    replica.advance_seconds(hours * 3600);
    replica.run(Command::Tick).unwrap();
}

fn send_event() -> Command {
    let data = json!({"text": "x".repeat(50_000)}).into();
    Command::Event(EventCommand::Send { tag: "deploy".into(), data })
}

#[test]
fn a_return_counts_for_its_sender_across_restarts_until_its_job_is_deleted() {
    for storage in TestStorage::both() {
        let mut replica = enrolled(&storage);
        let jid = replica.open_job(1, &[1]);
        send_return(&mut replica, jid);

        replica.tables.flush().unwrap();
        let TestReplica { tables, next_index, now } = replica;
        drop(tables);
        let mut replica = TestReplica { tables: storage.open_tables(), next_index, now };

        tick_after(&mut replica, 24);
        assert!(replica.tables.job(&jid).unwrap().is_some());
        assert_eq!((payloads(&replica, &WEB), replica.tables.used_bytes(&DB)), (1, 0));

        tick_after(&mut replica, 1);
        assert!(replica.tables.job(&jid).unwrap().is_none());
        assert_eq!(replica.tables.used_bytes(&WEB), 0);
    }
}

#[test]
fn conflicts_and_orphans_count() {
    let mut replica = enrolled(&TestStorage::memory());
    let jid = replica.open_job(1, &[1]);
    replica.run(record_return(1, return_parts(jid, &outcome("first", true)))).unwrap();

    send_return(&mut replica, jid);
    send_return(&mut replica, JobId::mint(LogicalTime::ZERO, 1));
    tick_after(&mut replica, 2);

    assert_eq!(payloads(&replica, &WEB), 2);
}

#[test]
fn bytes_that_only_pass_through_the_log_count_for_an_hour() {
    let mut replica = enrolled(&TestStorage::memory());
    let of_db = replica.open_job(1, &[2]);

    send_return(&mut replica, of_db);
    assert_eq!(payloads(&replica, &WEB), 1);

    replica.run(accept_job(of_db, 2)).unwrap();
    assert_eq!(replica.tables.used_bytes(&DB), 0);
    replica.run(accept_job(of_db, 2)).unwrap();
    assert!(replica.tables.used_bytes(&DB) > 0);

    tick_after(&mut replica, 2);
    assert_eq!([WEB, DB].map(|account| replica.tables.used_bytes(&account)), [0, 0]);
}

#[test]
fn a_mine_value_counts_once_until_it_or_its_minion_is_deleted() {
    let mut replica = enrolled(&TestStorage::memory());
    for (counter, function) in [(1, "a"), (2, "a"), (3, "b")] {
        replica.run(report_mine(1, function, Some(json!(payload())), (1, counter))).unwrap();
    }

    tick_after(&mut replica, 1000);
    assert_eq!(payloads(&replica, &WEB), 2);

    replica.run(report_mine(1, "a", None, (1, 4))).unwrap();
    tick_after(&mut replica, 1000);
    assert_eq!(payloads(&replica, &WEB), 1);

    replica.run(delete_key("web")).unwrap();
    assert_eq!(replica.tables.used_bytes(&WEB), 0);
}

#[test]
fn a_field_that_this_build_skips_counts_as_it_does_for_a_later_build() {
    let mut replica = enrolled(&TestStorage::memory());
    let mut entry = replica.command_entry(report_mine(1, "a", Some(json!(1)), (1, 1)));
    entry.proposal_bytes += PAYLOAD_BYTES;

    replica.tables.apply(&[entry]).unwrap();

    assert_eq!(payloads(&replica, &WEB), 1);
}

#[test]
fn a_minion_is_credited_when_an_operator_clears_its_mine() {
    let mut replica = enrolled(&TestStorage::memory());
    replica.run(report_mine(1, "a", Some(json!(payload())), (1, 1))).unwrap();

    let action = RunnerAction {
        jid: JobId::mint(replica.now, 1),
        call: RunnerCall { function: "cache.clear_mine".into(), ..RunnerCall::default() },
        work: RunnerWork::ClearMine { minions: Some(vec![Ordinal(1)]), function: None },
    };
    replica.run(Command::Automation(AutomationCommand::Run(action))).unwrap();
    assert_eq!(payloads(&replica, &WEB), 0);

    replica.run(report_mine(1, "a", Some(json!(payload())), (1, 2))).unwrap();
    assert_eq!(payloads(&replica, &WEB), 1);
}

#[test]
fn a_token_pays_for_its_jobs_and_events_and_longest_for_its_audit_entries() {
    let mut replica = enrolled(&TestStorage::memory());
    replica.run(create_token(1, "ci", Grant::admin(), 3_600_000)).unwrap();
    let id = ApiToken::from_random([1; 40]).id;
    let actor = Actor { name: "ci".into(), role: Role::Admin, token: Some(id) };
    let used = |replica: &TestReplica| replica.tables.used_bytes(&Account::Token(id));

    open_job_as(&mut replica, actor.clone(), 1, "test.ping", &[1, 2]).unwrap();
    assert!((1_000..5_000).contains(&used(&replica)), "{}", used(&replica));
    replica.run_as(actor, send_event()).unwrap();
    assert!(used(&replica) > 50_000);

    tick_after(&mut replica, 26);
    assert!((1..2_000).contains(&used(&replica)), "{}", used(&replica));
    tick_after(&mut replica, 90 * 24);
    assert_eq!(used(&replica), 0);
}

#[test]
fn large_returns_count_in_the_share_of_the_opener_even_after_a_kill_and_a_restart() {
    let storage = TestStorage::memory();
    let mut replica = enrolled(&storage);
    replica.run(set_setting("minion_quota_bytes", json!(1 << 20))).unwrap();
    replica.run(create_token(1, "ci", Grant::admin(), 3_600_000)).unwrap();
    for slot in 1..=3 {
        let opened = open_job_as(&mut replica, bearer(1, "ci"), slot, "test.echo", &[1]);
        let Ok(Reply::Opened { jid, .. }) = opened else { panic!("{opened:?}") };
        if slot == 1 {
            replica.run(Command::Job(JobCommand::End { jid, by: "ci".into() })).unwrap();
        }
        send_return(&mut replica, jid);
    }

    replica.tables.flush().unwrap();
    drop(replica);
    let over = storage.open_tables().over_quota(u64::MAX).unwrap();

    let names: Vec<_> = over.iter().map(|over| (over.account.noun(), &*over.name)).collect();
    assert_eq!(names, [("token", "ci on minion web")]);
}

#[test]
fn a_small_return_for_a_tokens_job_costs_the_minion_nothing_unless_it_is_repeated() {
    let mut replica = enrolled(&TestStorage::memory());
    replica.run(create_token(1, "ci", Grant::admin(), 3_600_000)).unwrap();
    let opened = open_job_as(&mut replica, bearer(1, "ci"), 1, "test.ping", &[1, 2]);
    let Ok(Reply::Opened { jid, .. }) = opened else { panic!("{opened:?}") };
    let mut send = || {
        replica.run(record_return(1, return_parts(jid, &outcome("pong", true)))).unwrap();
        replica.tables.used_bytes(&Account::Minion(Ordinal(1)))
    };

    assert_eq!(send(), 0);
    assert!(send() > 0);
}

#[test]
fn the_sender_of_an_event_pays_for_the_targets_of_a_reaction_for_an_hour() {
    let mut replica = enrolled(&TestStorage::memory());
    let names: Vec<String> = (0..200).map(|number| format!("app{number}")).collect();
    replica.enrol(&names.iter().map(String::as_str).collect::<Vec<_>>());
    replica.run(create_token(1, "ci", Grant::admin(), 36_000_000)).unwrap();
    let account = Account::Token(ApiToken::from_random([1; 40]).id);

    let payer = Some(Box::new(Origin::User("ci".into())));
    let cause = Some(Cause { payer, ..Cause::of(AutomationId("deploy".into())) });
    let job =
        Job { cause, user: "ci".into(), ..job(replica.now, 1, &Vec::from_iter(1..=200), 60_000) };
    replica.run_as(bearer(1, "ci"), Command::Job(JobCommand::Open { job: sign(&job) })).unwrap();

    assert!(replica.tables.used_bytes(&account) > 50_000);
    tick_after(&mut replica, 2);
    assert!(replica.tables.used_bytes(&account) < 5_000);
}

#[test]
fn a_token_pays_for_its_sign_outs_which_end_with_its_margin_unless_it_is_an_admin() {
    let mut replica = enrolled(&TestStorage::memory());
    for (number, name, grant, allowance) in [
        (1, "weak", Grant::viewer(), Allowance::Margin),
        (2, "strong", Grant::admin(), Allowance::Unlimited),
    ] {
        replica.run(create_token(number, name, grant, 3_600_000)).unwrap();
        let id = ApiToken::from_random([number; 40]).id;
        let until = replica.now;
        let sign_out = AccessCommand::SignOut { session: [number; 16], until, token: Some(id) };
        let command = Command::Access(sign_out);

        replica.run(command.clone()).unwrap();

        let stamp = LogicalTime::ZERO;
        let proposal = Proposal {
            request: None,
            by: MasterId(1),
            stamp,
            command,
            actor: None,
            api_response: None,
        };
        assert!(replica.tables.used_bytes(&Account::Token(id)) > 0);
        assert_eq!(replica.tables.allowance_of(&proposal), allowance);
    }
}

#[test]
fn a_webhook_pays_for_its_events() {
    let mut replica = enrolled(&TestStorage::memory());
    let version = replica.apply(create_webhook("ci", 0, false)).index;
    let account = Account::Webhook("ci".into());

    replica.run(deliver(version, "first")).unwrap();
    tick_after(&mut replica, 2);
    assert!(replica.tables.used_bytes(&account) > 0);

    tick_after(&mut replica, 24);
    assert_eq!(replica.tables.used_bytes(&account), 0);
}

#[test]
fn a_shorter_retention_releases_the_charges_of_the_jobs_that_it_deletes() {
    let mut replica = enrolled(&TestStorage::memory());
    let jid = replica.open_job(1, &[1]);
    send_return(&mut replica, jid);

    replica.run(set_setting("keep_jobs_seconds", json!(60))).unwrap();
    replica.advance_seconds(70);
    replica.run(Command::Tick).unwrap();

    assert_eq!(replica.tables.used_bytes(&WEB), 0);
}

#[test]
fn only_the_account_that_has_used_up_its_quota_is_refused_and_reported() {
    let mut replica = enrolled(&TestStorage::memory());
    replica.run(set_setting("minion_quota_bytes", json!(1 << 20))).unwrap();
    for slot in 1..=6 {
        let jid = replica.open_job(slot, &[1]);
        send_return(&mut replica, jid);
    }
    let check = |account: &Account, allowance, in_flight_bytes| {
        replica.tables.check_quota(account, allowance, in_flight_bytes, || u64::MAX)
    };

    let over = check(&WEB, Allowance::Quota, 0).unwrap_err();
    assert_eq!(over.to_string(), "minion web has used up its quota of stored bytes (1 of 1 MiB)");
    assert_eq!(replica.tables.over_quota(u64::MAX).unwrap(), [over]);
    assert_eq!(check(&WEB, Allowance::Margin, 0), Ok(()));
    assert!(check(&WEB, Allowance::Margin, 2 << 20).is_err());
    assert_eq!(check(&DB, Allowance::Quota, 0), Ok(()));

    replica.run(delete_key("web")).unwrap();
    assert_eq!(replica.tables.over_quota(u64::MAX).unwrap(), []);
}

#[test]
fn small_disks_lower_the_quota_of_one_large_minion_but_not_of_two_in_an_idle_fleet() {
    let mut replica = enrolled(&TestStorage::memory());
    replica.enrol(&["idle1", "idle2", "idle3"]);
    let mut fill = |ordinal: u32| {
        for slot in 0..100 {
            replica.advance_seconds(1);
            let jid = replica.open_job(slot, &[ordinal]);
            let parts = return_parts(jid, &outcome(&payload(), true));
            replica.run(record_return(ordinal, parts)).unwrap();
        }
        let over = replica.tables.over_quota(64 << 20).unwrap();
        over.into_iter().map(|over| (over.account, over.is_lowered)).collect::<Vec<_>>()
    };

    assert_eq!(fill(1), [(WEB, true)]);
    assert_eq!(fill(2), []);
}

#[test]
fn a_token_whose_jobs_on_many_minions_fill_small_disks_is_refused_and_named_alone() {
    let storage = TestStorage::memory();
    let mut replica = enrolled(&storage);
    replica.enrol(&["app3", "app4", "app5"]);
    replica.run(create_token(1, "ci", Grant::admin(), 3_600_000)).unwrap();
    let targets = [1, 2, 3, 4, 5];
    for slot in 1..=20 {
        let opened = open_job_as(&mut replica, bearer(1, "ci"), slot, "test.echo", &targets);
        let Ok(Reply::Opened { jid, .. }) = opened else { panic!("{opened:?}") };
        let parts = return_parts(jid, &outcome(&payload(), true));
        for ordinal in targets {
            replica.run(record_return(ordinal, parts.clone())).unwrap();
        }
    }

    replica.tables.flush().unwrap();
    drop(replica);
    let tables = storage.open_tables();
    let [ci, other] = [1, 2].map(|number| Account::Token(ApiToken::from_random([number; 40]).id));
    let check = |account: &Account, allowance, spare_mib: u64| {
        tables.check_quota(account, allowance, 0, || spare_mib << 20)
    };

    assert_eq!(check(&ci, Allowance::Quota, 5), Ok(()), "the returns take less than 20 MiB");
    let over = check(&ci, Allowance::Quota, 4).unwrap_err();
    assert_eq!((&*over.name, over.is_lowered), ("ci on all minions", true));
    assert_eq!(tables.over_quota(4 << 20).unwrap(), [over]);
    assert_eq!(check(&ci, Allowance::Margin, 0), Ok(()), "it can still kill its jobs");
    assert_eq!(check(&other, Allowance::Quota, 0), Ok(()));
    assert_eq!(check(&WEB, Allowance::Quota, 0), Ok(()));

    let largest = tables.largest_accounts(2);
    assert_eq!(largest[0].0, "token ci on all minions");
    assert!(largest[1].0.starts_with("minion "), "{largest:?}");
}

#[test]
fn a_quota_stops_neither_repairs_nor_revocations() {
    let replica = enrolled(&TestStorage::memory());
    let allowance = |role, command| {
        let id = ApiToken::from_random([1; 40]).id;
        let actor = Some(Actor { name: "ci".into(), role, token: Some(id) });
        let stamp = LogicalTime::ZERO;
        let proposal =
            Proposal { request: None, by: MasterId(1), stamp, command, actor, api_response: None };
        replica.tables.allowance_of(&proposal)
    };
    let id = ApiToken::from_random([2; 40]).id;
    let jid = JobId::mint(LogicalTime::ZERO, 1);

    for repair in [
        set_setting("token_quota_bytes", json!(1 << 30)),
        delete_key("web"),
        Command::Access(AccessCommand::Revoke { id }),
    ] {
        assert_eq!(allowance(Role::Admin, repair), Allowance::Unlimited);
    }
    assert_eq!(allowance(Role::Admin, send_event()), Allowance::Quota);

    let log_out = Command::Access(AccessCommand::LogOut { id });
    let kill = Command::Job(JobCommand::End { jid, by: "ci".into() });
    assert_eq!(allowance(Role::Operator, log_out), Allowance::Unlimited);
    assert_eq!(allowance(Role::Operator, kill), Allowance::Margin);

    let reject = |keys| {
        let work = RunnerWork::Keys { change: KeyChange::Reject, keys };
        let action = RunnerAction { jid, call: RunnerCall::default(), work };
        allowance(Role::Operator, Command::Automation(AutomationCommand::Run(action)))
    };
    assert_eq!(reject(vec![(minion_id("web"), fingerprint("web"))]), Allowance::Unlimited);
    assert_eq!(reject(Vec::new()), Allowance::Quota);
}

/// Returns the outcome of a highstate of 500 states, of which every tenth has changed a file.
fn highstate() -> Outcome {
    let state = |number: usize| {
        // Returns are compressed, so regular texts would cost next to nothing.
        let noise = |seed: usize| blake3::hash(&(number * 100 + seed).to_be_bytes()).to_hex();
        let name = format!("/etc/service-{number}/conf.d/{:.16}.conf", noise(0).as_str());
        let diff =
            Vec::from_iter((1..=10).map(|line| format!("+key = {}", noise(line)))).join("\n");
        let changes = if number.is_multiple_of(10) { json!({"diff": diff}) } else { json!({}) };
        let entry = json!({
            "name": name,
            "changes": changes,
            "result": true,
            "comment": format!("File {name} is in the correct state"),
            "__sls__": format!("services.group{}", number / 20),
            "__run_num__": number,
            "start_time": format!("12:00:{:02}.{:06}", number / 10, number * 1999),
            "duration": f64::from(noise(0).as_bytes()[20]) / 7.0,
            "__id__": format!("settings-{number}"),
        });
        (format!("file_|-settings-{number}_|-{name}_|-managed"), entry)
    };
    Outcome { value: (0..500).map(state).collect(), ..outcome("", true) }
}

#[test]
fn a_day_of_large_highstates_takes_a_small_part_of_a_minions_default_quota_and_share() {
    let mut replica = enrolled(&TestStorage::memory());
    replica.run(create_token(1, "ci", Grant::admin(), 48 * 3_600_000)).unwrap();
    let body = highstate().to_body().unwrap();

    for slot in 0..48 {
        replica.advance_seconds(1800);
        let opened = open_job_as(&mut replica, bearer(1, "ci"), slot, "state.apply", &[1]);
        let Ok(Reply::Opened { jid, .. }) = opened else { panic!("{opened:?}") };
        replica.run(record_return(1, ReturnPart::split_body(jid, &body))).unwrap();
    }

    let opener = Box::new(Account::Token(ApiToken::from_random([1; 40]).id));
    for account in [WEB, Account::Share { minion: Ordinal(1), opener }] {
        let used = replica.tables.used_bytes(&account);
        assert!(used > 48 * 20_000, "{account:?} has paid only {used} bytes");

        // Ten times as much would still fit.
        let check = replica.tables.check_quota(&account, Allowance::Quota, 9 * used, || u64::MAX);
        assert_eq!(check, Ok(()));
    }
}

#[test]
fn a_day_of_jobs_on_a_large_fleet_takes_a_small_part_of_a_tokens_default_quota() {
    const MEASURED_MINIONS: u32 = 200;
    const FLEET_MINIONS: u64 = 15_000;
    const JOBS_PER_DAY: u64 = 48 + 100;

    let mut replica = enrolled(&TestStorage::memory());
    let names: Vec<String> = (3..=MEASURED_MINIONS).map(|number| format!("app{number}")).collect();
    replica.enrol(&names.iter().map(String::as_str).collect::<Vec<_>>());
    replica.run(create_token(1, "ci", Grant::admin(), 3_600_000)).unwrap();
    let account = Account::Token(ApiToken::from_random([1; 40]).id);

    let targets = Vec::from_iter(1..=MEASURED_MINIONS);
    let opened = open_job_as(&mut replica, bearer(1, "ci"), 1, "state.apply", &targets);
    let Ok(Reply::Opened { jid, .. }) = opened else { panic!("{opened:?}") };
    for ordinal in targets {
        replica.run(record_return(ordinal, return_parts(jid, &outcome("done", true)))).unwrap();
    }

    // The fixed price of the job is spread over its targets, which overestimates a large fleet.
    let per_target = replica.tables.used_bytes(&account).div_ceil(MEASURED_MINIONS.into());
    let per_day = per_target * FLEET_MINIONS * JOBS_PER_DAY;
    assert!(per_target > 100, "{per_target}");
    assert!(per_day < replica.tables.settings().token_quota_bytes / 4, "{per_day}");
}

#[test]
fn peer_and_startup_jobs_are_charged_to_the_minion_that_asks_and_end_with_its_margin() {
    let replica = enrolled(&TestStorage::memory());
    let peer = Job { peer: Some(minion_id("web")), ..job(replica.now, 1, &[2], 60_000) };
    let startup = Job { user: STARTUP_USER.into(), ..job(replica.now, 2, &[1], 60_000) };

    for job in [peer, startup] {
        let command = Command::Job(JobCommand::Open { job: sign(&job) });
        let stamp = LogicalTime::ZERO;
        let proposal = Proposal {
            request: None,
            by: MasterId(1),
            stamp,
            command,
            actor: None,
            api_response: None,
        };

        assert_eq!(replica.tables.account_of(&proposal), Some(WEB));
        assert_eq!(replica.tables.allowance_of(&proposal), Allowance::Margin);
    }
}
