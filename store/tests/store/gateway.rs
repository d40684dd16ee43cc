//! Tests the rules for stock minions: claims, imported keys, and the switch of an adopted host.

use crate::staging::{Scene, commit};
use crate::wording::refusal_kind;
use crate::world::{
    TestReplica, TestStorage, bootstrap, job, minion_id, outcome, public_key, record_return,
    report_grains, return_parts, sign, submit_key,
};
use saltern_model::access::{Actor, Role};
use saltern_model::automation::runner::{NewKey, RunnerAction, RunnerWork};
use saltern_model::key::KeyState::{self, Accepted, Pending, Rejected};
use saltern_model::stock::StockKey;
use saltern_store::command::{
    AutomationCommand, Command, JobCommand, KeyCommand, RefusalKind, Reply,
};
use saltern_store::gateway::{Claim, GatewayCommand, RECENT_CLAIMS_MAX};
use saltern_store::pillar::SealedValue;
use saltern_wire::files::Environment;
use saltern_wire::job::{Job, Progress};
use saltern_wire::runner::RunnerCall;
use saltern_wire::stock::MinionKind;
use saltern_wire::{JobId, LogicalTime, Ordinal};

fn import(keys: &[(&str, KeyState)]) -> Command {
    let keys = keys.iter().map(|(id, state)| (minion_id(id), StockKey((*id).into()), *state));
    Command::Gateway(GatewayCommand::ImportKeys(keys.collect()))
}

pub fn set_key(public: &str, replace: bool) -> Command {
    let private = SealedValue { epoch: 0, key: public_key("data", 0), bytes: vec![1, 2] };
    Command::Gateway(GatewayCommand::SetKey { public: StockKey(public.into()), private, replace })
}

fn submit(id: &str) -> Command {
    let key = StockKey(id.into());
    Command::Gateway(GatewayCommand::Submit { minion: minion_id(id), key, source: None })
}

fn claim(jid: JobId, nonce: u64) -> Command {
    let claim = Claim { jid, minion: Ordinal(1), process: Some(7), nonce };
    Command::Gateway(GatewayCommand::Claim(vec![claim]))
}

/// Parks the native key of the minion `owner` beside the key of `web`.
fn park(owner: &str) -> Command {
    let public_key = public_key(owner, 0);
    Command::Gateway(GatewayCommand::Park { minion: minion_id("web"), public_key })
}

fn switch(to: MinionKind, force: bool) -> Command {
    Command::Gateway(GatewayCommand::Switch { minion: minion_id("web"), to, force })
}

/// Returns a sample of each command of the gateway, with the name of its fixture file.
pub fn sample_commands(opened: LogicalTime) -> [(&'static str, Command); 7] {
    [
        ("gateway_key", set_key("master", true)),
        ("gateway_rotate", Command::Gateway(GatewayCommand::Rotate)),
        ("gateway_submit", submit("web")),
        ("gateway_import", import(&[("web", Accepted)])),
        ("gateway_park", park("web")),
        ("gateway_switch", switch(MinionKind::Native, true)),
        ("gateway_claim", claim(JobId::mint(opened, 1), 9)),
    ]
}

/// Returns a cluster with the stock minion `web` (ordinal 1) and the native minion `db`.
fn cluster() -> TestReplica {
    let mut replica = TestReplica::new(&TestStorage::memory());
    replica.run(bootstrap()).unwrap();
    replica.run(import(&[("web", Accepted)])).unwrap();
    replica.enrol(&["db"]);
    replica
}

fn wins(replica: &mut TestReplica, jid: JobId, nonce: u64) -> bool {
    replica.run(claim(jid, nonce)) == Ok(Reply::Claimed(vec![true]))
}

fn progress(replica: &TestReplica, jid: JobId) -> Progress {
    replica.tables.progress_of(&jid, Ordinal(1)).unwrap().unwrap().0
}

#[test]
fn only_the_first_claim_and_its_repetitions_win() {
    let mut replica = cluster();
    let jid = replica.open_job(1, &[1, 2]);
    assert_eq!([1, 2, 1].map(|nonce| wins(&mut replica, jid, nonce)), [true, false, true]);
    assert_eq!(progress(&replica, jid), Progress::Accepted);

    replica.run(record_return(1, return_parts(jid, &outcome("done", true)))).unwrap();
    assert!(!wins(&mut replica, jid, 1));
}

#[test]
fn a_generated_key_replaces_only_the_stock_key_that_its_call_has_seen() {
    for (id, has_seen, is_accepted) in
        [("new", false, true), ("web", true, true), ("web", false, false), ("db", true, false)]
    {
        let mut replica = cluster();
        let minion = minion_id(id);
        let key = StockKey("generated".into());
        let replaces = replica.tables.key(&minion).filter(|_| has_seen);
        let replaces = replaces.map(|present| present.fingerprint());
        let new = NewKey { minion: minion.clone(), key: key.clone(), replaces };

        let action = RunnerAction {
            jid: JobId::mint(replica.now, 1),
            call: RunnerCall { function: "key.gen_accept".into(), ..RunnerCall::default() },
            work: RunnerWork::AcceptNewKey(Box::new(new)),
        };
        let admin = Actor { name: "ann".into(), role: Role::Admin, token: None };
        let applied = replica.run_as(admin, Command::Automation(AutomationCommand::Run(action)));

        let stored = replica.tables.key(&minion).unwrap();
        assert_eq!(applied.is_ok(), is_accepted, "{id}: {applied:?}");
        assert_eq!((stored.state, stored.stock == Some(key)), (Accepted, is_accepted), "{id}");
    }
}

#[test]
fn a_killed_or_expired_job_cannot_be_claimed() {
    let mut replica = cluster();
    let killed = replica.open_job(1, &[1]);
    replica.run(Command::Job(JobCommand::End { jid: killed, by: "admin".into() })).unwrap();
    assert!(!wins(&mut replica, killed, 1));

    let expired = replica.open_job(2, &[1]);
    replica.now = replica.now.plus(std::time::Duration::from_secs(3600));
    assert!(!wins(&mut replica, expired, 2));
}

fn open_state_run(replica: &mut TestReplica, slot: u64) -> JobId {
    let job = Job { function: "state.apply".into(), ..job(replica.now, slot, &[1], 60_000) };
    replica.run(Command::Job(JobCommand::Open { job: sign(&job) })).unwrap();
    job.jid
}

fn give_up(replica: &mut TestReplica, jid: JobId) {
    replica.run(Command::Job(JobCommand::GiveUp { jid, minions: vec![minion_id("web")] })).unwrap();
}

#[test]
fn a_given_up_state_run_outlasts_the_retention_and_holds_back_other_state_runs() {
    let mut replica = cluster();
    let hung = open_state_run(&mut replica, 1);
    assert!(wins(&mut replica, hung, 1));
    let (_, claimed) = replica.tables.progress_of(&hung, Ordinal(1)).unwrap().unwrap();
    replica.advance_seconds(10);
    give_up(&mut replica, hung);

    for _ in 0..2 {
        replica.advance_seconds(26 * 3600);
        replica.run(Command::Tick).unwrap();
    }
    assert_eq!(Vec::from_iter(replica.tables.given_up_runs(Ordinal(1))), [(hung, claimed)]);
    assert!(replica.tables.decoded_job(&hung).unwrap().is_some());

    let ping = replica.open_job(2, &[1]);
    let next = open_state_run(&mut replica, 3);
    assert!(wins(&mut replica, ping, 2));
    assert!(!wins(&mut replica, next, 3));
    assert_eq!(replica.tables.blocking_given_up_run(next, Ordinal(1)).unwrap(), Some(hung));

    replica.run(record_return(1, return_parts(hung, &outcome("done", true)))).unwrap();
    assert!(wins(&mut replica, next, 4));
}

#[test]
fn a_given_up_run_is_remembered_only_if_it_was_sent_and_can_return() {
    let mut replica = cluster();
    let unsent = open_state_run(&mut replica, 1);
    give_up(&mut replica, unsent);
    let sent = open_state_run(&mut replica, 2);
    assert!(wins(&mut replica, sent, 1));
    give_up(&mut replica, sent);
    assert_eq!(Vec::from_iter(replica.tables.given_up_runs(Ordinal(1)).into_keys()), [sent]);

    replica.run(park("web")).unwrap();
    replica.run(switch(MinionKind::Native, true)).unwrap();
    assert!(replica.tables.given_up_runs(Ordinal(1)).is_empty());
}

#[test]
fn a_claim_is_forgotten_after_many_later_ones() {
    let mut replica = cluster();
    let mut jids = Vec::new();
    for slot in 0..=RECENT_CLAIMS_MAX as u64 {
        jids.push(replica.open_job(slot, &[1]));
        assert!(wins(&mut replica, jids[jids.len() - 1], slot));
    }
    assert_eq!(replica.tables.recent_claim(jids[0], Ordinal(1)).unwrap(), None);
    assert!(replica.tables.recent_claim(jids[1], Ordinal(1)).unwrap().is_some());
}

#[test]
fn neither_an_import_nor_an_operator_puts_a_stock_key_in_the_place_of_a_native_one() {
    let mut replica = cluster();
    let keys = [("db", Accepted), ("DB", Accepted), ("web", Rejected), ("new", Pending)];
    let Ok(Reply::Keys(changed)) = replica.run(import(&keys)) else { panic!("the import failed") };
    assert_eq!(changed.iter().map(|key| key.minion.as_str()).collect::<Vec<_>>(), ["new"]);

    replica.run(submit("db")).unwrap();
    let keys = vec![(minion_id("db"), StockKey("db".into()).fingerprint())];
    let accepted = replica.run(Command::Key(KeyCommand::Accept { keys, by: "admin".into() }));
    assert!(refusal_kind(&accepted) == Some(RefusalKind::Conflict), "{accepted:?}");
    assert_eq!(replica.tables.key(&minion_id("db")).unwrap().kind(), MinionKind::Native);
}

#[test]
fn a_revocation_renews_only_the_key_for_publications() {
    let mut replica = cluster();
    replica.run(set_key("first", false)).unwrap();
    assert!(refusal_kind(&replica.run(set_key("second", false))) == Some(RefusalKind::Conflict));
    let before = replica.tables.gateway_key().unwrap().unwrap();
    assert!(replica.tables.all_sealed_secrets().unwrap().contains(&before.private));

    let keys = vec![(minion_id("web"), StockKey("web".into()).fingerprint())];
    replica
        .run(Command::Key(KeyCommand::Delete { keys, by: "admin".into(), whole_minions: false }))
        .unwrap();
    let after = replica.tables.gateway_key().unwrap().unwrap();
    assert!(after.epoch > before.epoch && after.session_epoch == before.session_epoch);
}

#[test]
fn an_adopted_host_switches_both_ways_and_no_job_goes_to_both_minions() {
    let mut replica = cluster();
    let error = replica.run(switch(MinionKind::Native, false)).unwrap_err().to_string();
    assert!(
        error.contains("minion to switch to, because `saltern migrate adopt` has not adopted it")
    );
    assert!(replica.run(park("db")).is_err(), "the key belongs to another minion");
    replica.run(report_grains("web", 1, "Debian")).unwrap();
    replica.run(park("web")).unwrap();
    assert_eq!(replica.run(submit_key("web")), Ok(Reply::Keys(Vec::new())));
    let stock = replica.tables.key(&minion_id("web")).unwrap();

    let running = replica.open_job(1, &[1]);
    assert!(wins(&mut replica, running, 1));
    let error = replica.run(switch(MinionKind::Native, false)).unwrap_err().to_string();
    assert!(
        error.contains(&format!("web is running job {running}; wait for that job, or kill it"))
    );
    replica.run(switch(MinionKind::Native, true)).unwrap();
    let native = replica.tables.key(&minion_id("web")).unwrap();
    assert_eq!((native.public_key, native.ordinal), (public_key("web", 0), stock.ordinal));

    crate::packages::send(&mut replica, Ordinal(1), &crate::packages::host("ssh=1", ""));
    let offered = replica.open_job(2, &[1]);
    replica.run(report_grains("web", 2, "Debian")).unwrap();
    assert_eq!(progress(&replica, offered), Progress::Waiting);
    assert!(!wins(&mut replica, offered, 2));
    replica.run(switch(MinionKind::Stock, false)).unwrap();
    assert!(!wins(&mut replica, offered, 3), "the native minion may have started the job");
    assert_eq!(replica.tables.key(&minion_id("web")), Some(stock));
    assert_eq!(replica.tables.package_summary(Ordinal(1)).unwrap().reported, None);
}

#[test]
fn a_plan_never_overlaps_with_another_state_run() {
    let mut replica = cluster();
    let finish = |replica: &mut TestReplica, jid| {
        replica.run(record_return(1, return_parts(jid, &outcome("done", true)))).unwrap();
    };
    let earlier = open_state_run(&mut replica, 1);
    let plan = Job { function: "state.plan".into(), ..job(replica.now, 2, &[1], 60_000) };
    replica.run(Command::Job(JobCommand::Open { job: sign(&plan) })).unwrap();
    let later = open_state_run(&mut replica, 3);
    let ping = replica.open_job(4, &[1]);

    assert_eq!([earlier, plan.jid].map(|jid| wins(&mut replica, jid, 1)), [true, false]);
    finish(&mut replica, earlier);
    assert_eq!([plan.jid, later, ping].map(|jid| wins(&mut replica, jid, 2)), [true, false, true]);
    finish(&mut replica, plan.jid);
    assert!(wins(&mut replica, later, 3));
}

/// Returns a cluster with the stock minion `web`, in which commit 1 is current and 2 is staged.
fn cluster_with_staged_revision() -> TestReplica {
    let mut scene = Scene::new();
    scene.push([2]);
    scene.0.run(import(&[("web", Accepted)])).unwrap();
    scene.0
}

/// Opens a job of `function` for `web`, with the files of the commit `number` if there is one.
fn open_at(replica: &mut TestReplica, slot: u64, function: &str, number: Option<u8>) -> JobId {
    let revisions = number.map(|number| {
        let mut revisions = replica.tables.revisions();
        revisions.files.insert(Environment::base(), commit(number));
        revisions
    });
    let job = Job { function: function.into(), revisions, ..job(replica.now, slot, &[1], 60_000) };
    replica.run(Command::Job(JobCommand::Open { job: sign(&job) })).unwrap();
    job.jid
}

#[test]
fn a_staged_plan_never_overlaps_with_a_job_that_reads_files_or_pillar() {
    let mut replica = cluster_with_staged_revision();
    let script = open_at(&mut replica, 1, "cmd.script", Some(1));
    let plan = open_at(&mut replica, 2, "state.plan", Some(2));
    let pillar = open_at(&mut replica, 3, "pillar.items", Some(1));
    let kill = open_at(&mut replica, 4, "saltutil.kill_job", None);
    let check = open_at(&mut replica, 5, "state.check", Some(2));

    assert_eq!([script, plan].map(|jid| wins(&mut replica, jid, 1)), [true, false]);
    give_up(&mut replica, script);
    assert_eq!([plan, pillar].map(|jid| wins(&mut replica, jid, 2)), [true, false]);
    assert_eq!([kill, check].map(|jid| wins(&mut replica, jid, 3)), [true, true]);

    give_up(&mut replica, plan);
    assert!(!wins(&mut replica, pillar, 4), "the plan still decides the minion's revisions");
    replica.run(record_return(1, return_parts(plan, &outcome("done", true)))).unwrap();
    assert!(wins(&mut replica, pillar, 5));
}

#[test]
fn a_staged_plan_holds_back_the_jobs_that_refresh_the_stored_pillar() {
    let mut replica = cluster_with_staged_revision();
    let plan = open_at(&mut replica, 1, "state.plan", Some(2));
    let set = open_at(&mut replica, 2, "grains.setval", None);
    let refresh = open_at(&mut replica, 3, "saltutil.refresh_grains", None);

    assert_eq!([plan, set, refresh].map(|jid| wins(&mut replica, jid, 1)), [true, false, false]);
    replica.run(record_return(1, return_parts(plan, &outcome("done", true)))).unwrap();
    assert_eq!([set, refresh].map(|jid| wins(&mut replica, jid, 2)), [true, true]);
}

#[test]
fn a_plan_with_the_current_revisions_runs_beside_scripts() {
    let mut replica = cluster_with_staged_revision();

    for (slot, function) in [(1, "cmd.script"), (2, "state.plan"), (3, "cmd.script")] {
        let jid = open_at(&mut replica, slot, function, Some(1));
        assert!(wins(&mut replica, jid, slot), "{function}");
    }
}

#[test]
fn a_switch_credits_the_minion_for_the_answers_that_it_deletes() {
    let mut replica = cluster();
    let account = saltern_store::quota::Account::Minion(Ordinal(1));
    replica.run(crate::template_answers::report(Ordinal(1), &"x".repeat(10_000))).unwrap();
    assert!(replica.tables.used_bytes(&account) > 10_000);

    replica.run(park("web")).unwrap();
    replica.run(switch(MinionKind::Native, false)).unwrap();

    assert!(replica.tables.used_bytes(&account) < 1_000);
}
