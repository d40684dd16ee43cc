//! Tests of a minion that has used up its quota of stored bytes.

use super::jobs::send_return;
use super::scheduled_runs::{cluster_of, job_of, report};
use super::*;
use saltern_model::access::{Actor, Role};
use saltern_store::command::{AccessCommand, Command, SettingsCommand};
use saltern_store::quota::{Account, Allowance};
use saltern_wire::id::TokenId;
use saltern_wire::job::{Outcome, OutcomeKind, Progress, ReturnPart, ReturnVerdict};
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::minion_event::{MinionEvent, NumberedEvent};
use saltern_wire::run_report::UNNUMBERED;
use saltern_wire::{LogicalTime, Map, Ordinal, Value};
use serde_json::json;

/// The ordinal of `web`, the minion that these tests bring over its quota.
const WEB: Ordinal = Ordinal(1);

const QUOTA_BYTES: usize = 1 << 20;

fn outcome(value: Value, retcode: i32) -> Outcome {
    Outcome { kind: OutcomeKind::Finished, success: retcode == 0, retcode, value, duration_ms: 3 }
}

fn text(bytes: usize) -> Value {
    "x".repeat(bytes).into()
}

/// Sends each part of `outcome` in a call of its own, and returns the last verdict.
async fn send(minion: &mut Minion, jid: JobId, outcome: &Outcome) -> ReturnVerdict {
    let mut last = ReturnVerdict::Part;
    for part in ReturnPart::split(jid, outcome).expect("fits") {
        let response = minion.call(Call::Return(vec![part])).await.1;
        let Ok(CallResponse::Recorded(verdicts)) = response else { panic!("{response:?}") };
        last = verdicts[0];
    }
    last
}

fn set_quota(cluster: &SessionTestCluster, bytes: usize) {
    let set = SettingsCommand::Set { name: "minion_quota_bytes".into(), value: json!(bytes) };
    cluster.masters[0].consensus.apply(Command::Settings(set), None);
}

/// Starts two masters, and brings `web` over its quota at the first.
pub(super) async fn over_quota() -> (SessionTestCluster, Minion) {
    let cluster = cluster_of(2).await;
    let (mut minion, _) = cluster.join(0, "web").await;
    let jid = cluster.submit(0, "web", 60_000).await;
    send(&mut minion, jid, &outcome(text(QUOTA_BYTES), 0)).await;
    set_quota(&cluster, QUOTA_BYTES);
    (cluster, minion)
}

fn tables(cluster: &SessionTestCluster) -> Arc<saltern_store::Tables> {
    cluster.masters[0].consensus.replica().tables().clone()
}

fn stored(cluster: &SessionTestCluster, jid: JobId, ordinal: Ordinal) -> Outcome {
    tables(cluster).return_of(&jid, ordinal).expect("read").expect("recorded").outcome
}

fn log_entries(cluster: &SessionTestCluster) -> usize {
    cluster.masters[0].consensus.proposed_commands().len()
}

#[tokio::test(start_paused = true)]
async fn only_the_offenders_output_is_dropped_and_its_outcome_stays() {
    let (cluster, mut web) = over_quota().await;
    let (mut db, _) = cluster.join(1, "db").await;

    for (bytes, retcode, progress) in
        [(5_000, 0, Progress::Returned), (900_000, 7, Progress::Failed)]
    {
        let jid = cluster.submit(0, "*", 60_000).await;
        let sent = outcome(text(bytes), retcode);
        let used_before = tables(&cluster).used_bytes(&Account::Minion(WEB));

        assert_ne!(send(&mut web, jid, &sent).await, ReturnVerdict::Part);
        send(&mut db, jid, &sent).await;

        let dropped = stored(&cluster, jid, WEB);
        assert_eq!((dropped.kind, dropped.retcode), (OutcomeKind::OutputDropped, retcode));
        assert!(dropped.value.to_string().contains("minion web has used up its quota"));
        assert_eq!(tables(&cluster).progress_of(&jid, WEB).unwrap().unwrap().0, progress);
        assert!(tables(&cluster).used_bytes(&Account::Minion(WEB)) < used_before + 2_000);
        assert_eq!(stored(&cluster, jid, Ordinal(2)), sent);
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_return_keeps_its_output() {
    let (cluster, mut web) = over_quota().await;
    let jid = cluster.submit(0, "web", 60_000).await;

    assert_eq!(web.call(Call::Accept(vec![jid])).await.1, Ok(CallResponse::Done));
    assert_eq!(send_return(&mut web, jid).await, ReturnVerdict::Committed);

    assert_eq!(stored(&cluster, jid, WEB).value, true);
}

#[tokio::test(start_paused = true)]
async fn a_state_run_without_its_output_still_counts_for_the_hosts_health() {
    let (cluster, mut web) = over_quota().await;
    let mut run = async |number: u64, result: bool| {
        // Without a pause, the run would get the jid of the operator's job.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let jid = job_of(&mut web, number).await;
        let state = json!({"result": result, "changes": {}, "comment": "no"});
        let tag = |n: u64| format!("test_|-{}_|-a_|-nop", blake3::hash(&n.to_be_bytes()));
        let states = (0..200).map(|n| (tag(n), state.clone())).collect();

        send(&mut web, jid, &outcome(states, i32::from(!result))).await;
        assert_eq!(stored(&cluster, jid, WEB).kind, OutcomeKind::OutputDropped);
        tables(&cluster).health_of(WEB).expect("read")
    };

    assert_eq!(run(1, false).await.failed_run.map(|run| run.failed), Some(200));
    assert_eq!(run(2, true).await.failed_run, None);
}

#[tokio::test(start_paused = true)]
async fn a_return_during_which_the_quota_runs_out_is_stored_in_full() {
    let cluster = cluster_of(1).await;
    let (mut web, _) = cluster.join(0, "web").await;
    set_quota(&cluster, QUOTA_BYTES);
    let jid = cluster.submit(0, "web", 60_000).await;
    let sent = outcome(text(2 * QUOTA_BYTES), 0);

    assert_eq!(send(&mut web, jid, &sent).await, ReturnVerdict::Committed);

    assert!(stored(&cluster, jid, WEB) == sent);
}

#[tokio::test(start_paused = true)]
async fn a_begun_return_far_beyond_the_quota_loses_its_output_when_it_is_sent_again() {
    let cluster = cluster_of(1).await;
    let (mut web, _) = cluster.join(0, "web").await;
    set_quota(&cluster, QUOTA_BYTES);
    let jid = cluster.submit(0, "web", 60_000).await;
    let sent = outcome(text(QUOTA_BYTES), 0);
    let first_part = ReturnPart::split(jid, &sent).expect("fits").remove(0);
    web.call(Call::Return(vec![first_part])).await.1.expect("stored");

    let shared = &cluster.masters[0].sessions.shared;
    let others = crate::sessions::quota::reserve(shared, WEB, Allowance::Quota, 20 * QUOTA_BYTES);
    assert_eq!(send(&mut web, jid, &sent).await, ReturnVerdict::Duplicate);
    assert_eq!(stored(&cluster, jid, WEB).kind, OutcomeKind::OutputDropped);

    drop(others);
    assert_eq!(send(&mut web, jid, &sent).await, ReturnVerdict::Duplicate);
}

#[tokio::test(start_paused = true)]
async fn a_token_that_asks_for_large_returns_loses_only_the_output_of_its_own_jobs() {
    let cluster = cluster_of(1).await;
    let (mut web, _) = cluster.join(0, "web").await;
    set_quota(&cluster, QUOTA_BYTES);
    let token = TokenId([7; 8]);
    let create = AccessCommand::Create {
        id: token,
        public_key: key_of("ci").public_key(),
        name: "ci".into(),
        grant: saltern_model::access::Grant::admin(),
        ttl_ms: 3_600_000,
    };
    cluster.masters[0].consensus.apply(Command::Access(create), None).applied.expect("created");
    let submit_as_ci = async |number: u8| {
        let actor = Actor { name: "ci".into(), role: Role::Admin, token: Some(token) };
        let request = RequestId::from_bytes([100 + number; 16]);
        let timeout = Duration::from_secs(10);
        let jobs = &cluster.masters[0].jobs;
        let submitted = jobs.submit_as(actor, None, submission("web", None), request, timeout);
        submitted.await.expect("a good job").0.jid
    };
    for number in 0..6 {
        send(&mut web, submit_as_ci(number).await, &outcome(text(200_000), 0)).await;
    }

    // One call carries a return for the job of another operator, and one for the token's job.
    let jids = [cluster.submit(0, "web", 60_000).await, submit_as_ci(6).await];
    let sent = outcome(text(5_000), 0);
    let parts = jids.iter().flat_map(|jid| ReturnPart::split(*jid, &sent).expect("fits"));
    let response = web.call(Call::Return(parts.collect())).await.1;

    assert_eq!(response, Ok(CallResponse::Recorded(vec![ReturnVerdict::Committed; 2])));
    let dropped = stored(&cluster, jids[1], WEB).value.to_string();
    assert!(dropped.contains("token ci on minion web has used up its quota"), "{dropped}");
    assert_eq!(stored(&cluster, jids[0], WEB), sent);

    let record_of = |jid| tables(&cluster).return_of(&jid, WEB).expect("read").expect("recorded");
    assert!(record_of(jids[0]).recorded < record_of(jids[1]).recorded, "they keep their order");
}

#[tokio::test(start_paused = true)]
async fn refused_data_takes_no_log_entry() {
    let (cluster, mut web) = over_quota().await;
    let _db = cluster.join(1, "db").await;
    let of_db = cluster.submit(0, "db", 60_000).await;
    let returned = cluster.submit(0, "web", 60_000).await;
    send_return(&mut web, returned).await;
    let large = outcome(text(5_000), 0);
    let entries = log_entries(&cluster);

    let unknown = JobId::mint(LogicalTime::ZERO, 1);
    assert_eq!(send(&mut web, unknown, &large).await, ReturnVerdict::Orphan);
    assert_eq!(send(&mut web, of_db, &large).await, ReturnVerdict::Untargeted);
    assert_eq!(send(&mut web, returned, &large).await, ReturnVerdict::Duplicate);

    let event = NumberedEvent { number: 1, age_ms: 0, event: MinionEvent::new("a", json!(1)) };
    let response = web.call(Call::Events(vec![event])).await.1;
    assert!(matches!(response, Err(CallError::Busy { .. })), "{response:?}");

    let stamp = MineStamp { incarnation: 1, counter: 1 };
    let mine = MineReport { function: "a".into(), value: Some(json!(1)), stamp };
    let response = web.call(Call::MineReport(vec![mine])).await.1;
    assert!(format!("{response:?}").contains("has used up its quota"), "{response:?}");

    assert_eq!(log_entries(&cluster), entries);
}

#[tokio::test(start_paused = true)]
async fn the_minions_own_jobs_end_with_the_margin_at_every_master() {
    let (cluster, mut web) = over_quota().await;
    set_quota(&cluster, 100 * QUOTA_BYTES);
    let jid = cluster.submit(0, "web", 60_000).await;
    send(&mut web, jid, &outcome(text(2 * QUOTA_BYTES), 0)).await;
    set_quota(&cluster, QUOTA_BYTES);
    drop(web);
    let mut web = cluster.attach(1, "web").await;
    web.wait_for_grant().await;

    let response = web.call(report(1, "test.ping")).await.1;

    assert_eq!(response, Err(CallError::Busy { retry_after_ms: 10_000 }));

    // The report of a stock minion has no number, and cannot wait.
    let Call::ScheduledRun { report, .. } = report(2, "test.ping") else { panic!("not a report") };
    let response = web.call(Call::ScheduledRun { number: UNNUMBERED, report }).await.1;
    let Err(CallError::Invalid(reason)) = response else { panic!("{response:?}") };
    assert!(reason.contains("minion web has used up its quota"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn only_the_offenders_grains_are_throttled() {
    let (cluster, mut web) = over_quota().await;
    let (mut db, _) = cluster.join(0, "db").await;
    let grains = |number: usize| {
        Call::Facts(Map::from_iter([("filler".to_owned(), text(200_000 + number))]))
    };

    // The sixth report uses up the burst of 1 MiB.
    for number in 0..6 {
        assert_eq!(web.call(grains(number)).await.1, Ok(CallResponse::Done));
    }
    let response = web.call(grains(6)).await.1;
    let Err(CallError::Busy { retry_after_ms }) = response else { panic!("{response:?}") };

    tokio::time::sleep(Duration::from_millis(retry_after_ms)).await;
    assert_eq!(web.call(grains(6)).await.1, Ok(CallResponse::Done));

    for number in 0..7 {
        assert_eq!(db.call(grains(number)).await.1, Ok(CallResponse::Done));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lagging_master_does_not_take_a_new_job_for_an_unknown_one() {
    let (cluster, mut web) = over_quota().await;
    cluster.masters[0].consensus.start_lagging();
    let jid = cluster.submit(1, "web", 60_000).await;

    assert_eq!(send_return(&mut web, jid).await, ReturnVerdict::Committed);
}

#[tokio::test(start_paused = true)]
async fn writes_in_flight_count_against_the_quota() {
    let cluster = cluster_of(1).await;
    let _web = cluster.join(0, "web").await;
    set_quota(&cluster, QUOTA_BYTES);
    let shared = &cluster.masters[0].sessions.shared;
    let reserve = || crate::sessions::quota::reserve(shared, WEB, Allowance::Quota, QUOTA_BYTES);

    let first = reserve().expect("nothing is stored");
    assert!(reserve().is_err());

    drop(first);
    assert!(reserve().is_ok());
}
