//! Tests that jobs lost in transit are delivered again, and that offline minions get their open
//! jobs when they reconnect.

use super::jobs::{is_offer, send_return};
use super::*;
use crate::submit::{JobOrigin, JobSpec};
use saltern_store::command::{Command, JobCommand, KeyCommand};
use saltern_wait::Wait;
use saltern_wire::fanout::Broadcast;
use saltern_wire::io::Clock;
use saltern_wire::job::{Progress, ReturnVerdict};
use std::sync::atomic::Ordering;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY_MS: u64 = 24 * 3600 * 1000;

/// Returns a minion's progress in the job `jid`. A minion without a record counts as waiting.
fn progress(cluster: &SessionTestCluster, jid: JobId, ordinal: Ordinal) -> Progress {
    let record = cluster.masters[0].consensus.replica().tables().progress_of(&jid, ordinal);
    record.expect("readable").map_or(Progress::Waiting, |(progress, _)| progress)
}

/// Applies the leader's periodic tick, which expires jobs whose time to live has passed.
fn tick(cluster: &SessionTestCluster) {
    cluster.masters[0].consensus.apply(Command::Tick, None).applied.expect("a tick");
}

#[tokio::test(start_paused = true)]
async fn a_job_whose_effect_was_missed_is_offered_from_the_tables() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;
    tokio::time::sleep(Duration::from_secs(5)).await;

    let master = &cluster.masters[0];
    let request = submission("web-1", Some(60_000));
    let spec = JobSpec::from_request(request, RequestId::from_bytes([1; 16])).expect("a good job");
    let origin = JobOrigin::Master { user: "root" };
    let prepared = master.jobs.prepare(origin, spec).await.expect("a good job");
    let jid = prepared.job().jid;

    // The publisher cannot run before the next `await`. By then, the ticks have pushed the job's
    // entry out of the subscription, which holds 1,024 entries.
    let open = JobCommand::Open { job: prepared.into_signed() };
    master.consensus.apply(Command::Job(open), None).applied.expect("a new job");
    for _ in 0..1_100 {
        tick(&cluster);
    }

    let offer = minion.wait_for_offer().await;
    assert_eq!(offer.job.decode_unverified().expect("readable").jid, jid);
}

/// Checks that if the broadcast of a job (the fan-out) is lost, each minion soon gets the job
/// through its own session instead.
#[tokio::test(start_paused = true)]
async fn a_job_lost_on_the_fanout_is_offered_through_the_sessions_within_seconds() {
    let cluster = SessionTestCluster::new(1).await;
    let mut minions = Vec::new();
    for number in 0..40 {
        let name = format!("web-{number}");
        let (minion, grant) = cluster.join(0, &name).await;
        minions.push((minion, cluster.subscribe(0, &name, &grant).await));
    }

    // Let the subscriptions settle, then drop all fan-out frames. Every minion must still be
    // offered the job through its session.
    tokio::time::sleep(Duration::from_secs(5)).await;
    cluster.masters[0].lossy.store(true, Ordering::Relaxed);
    let jid = cluster.submit(0, "*", 60_000).await;
    let clock = cluster.masters[0].consensus.clock();
    let submitted = clock.monotonic();
    for (minion, _) in &mut minions {
        assert_eq!(
            minion.wait_for_offer().await.job.decode_unverified().expect("readable").jid,
            jid
        );
    }

    let took = clock.monotonic().saturating_sub(submitted);
    assert!(took <= Duration::from_secs(4), "the job was offered only after {took:?}");
    for (minion, _) in &mut minions {
        assert_eq!(send_return(minion, jid).await, ReturnVerdict::Committed);
    }

    let replica = cluster.masters[0].consensus.replica();
    assert_eq!(replica.tables().job(&jid).expect("readable").expect("held").answered.len(), 40);

    // With the fan-out restored, the answered job is neither offered nor published again.
    cluster.masters[0].lossy.store(false, Ordering::Relaxed);
    let (minion, subscriber) = &mut minions[7];
    assert!(
        minion.receives_none(Duration::from_secs(15), is_offer).await,
        "what was answered is not offered any more"
    );

    let next = tokio::time::timeout(Duration::from_secs(1), subscriber.recv()).await;
    assert!(!matches!(next, Ok(Ok(Broadcast::Job(_)))), "the lost frame never came");
}

/// Checks that a job waits for an offline minion, is offered by whichever master the minion returns
/// to, and is not offered again once accepted. `join` takes the index of a master, `submit` also
/// takes a time to live, and `tick` advances the replicated state's time.
#[tokio::test(start_paused = true)]
async fn a_minion_offline_for_an_hour_gets_its_queued_job_once_at_any_master() {
    let cluster = SessionTestCluster::new(2).await;
    let (offline, _) = cluster.join(0, "away").await;
    drop(offline);
    let jid = cluster.submit(0, "*", DAY_MS).await;
    tokio::time::sleep(HOUR).await;
    tick(&cluster);
    assert_eq!(progress(&cluster, jid, Ordinal(1)), Progress::Waiting);

    // The minion reconnects to the other master and is offered the job for the remaining time.
    let (mut reconnected, _) = cluster.join(1, "away").await;
    let offer = reconnected.wait_for_offer().await;
    assert_eq!(offer.job.decode_unverified().expect("readable").jid, jid);

    let spent = Duration::from_millis(DAY_MS - offer.remaining_ms);
    assert!(spent >= HOUR && spent < HOUR + MINUTE, "{spent:?} of its day are over");
    reconnected.call(Call::Accept(vec![jid])).await.1.expect("accepted");
    assert!(reconnected.receives_none(Duration::from_secs(15), is_offer).await, "it has it");

    // The minion moves to the first master before it returns. The accepted job is not offered
    // again.
    let (mut moved, _) = cluster.join(0, "away").await;
    assert!(
        moved.receives_none(Duration::from_secs(15), is_offer).await,
        "no master offers it again"
    );
    assert_eq!(send_return(&mut moved, jid).await, ReturnVerdict::Committed);
    assert_eq!(progress(&cluster, jid, Ordinal(1)), Progress::Returned);
    assert!(moved.receives_none(Duration::from_secs(15), is_offer).await, "it has answered");
}

/// Checks that a queued job is not offered to a minion that returns after the job has expired
/// ("late"), or whose key was deleted meanwhile ("gone"). `tick` advances the replicated state's
/// time, and an ordinal is the number of an accepted minion.
#[tokio::test(start_paused = true)]
async fn late_and_deleted_minions_are_not_offered_their_queued_jobs() {
    let cluster = SessionTestCluster::new(1).await;
    for name in ["gone", "late"] {
        drop(cluster.join(0, name).await);
    }

    // Queue two jobs while both minions are offline, then delete the key of "gone".
    let short_job = cluster.submit(0, "*", 10 * 60_000).await;
    let long_job = cluster.submit(0, "gone", DAY_MS).await;
    tokio::time::sleep(MINUTE).await;
    let consensus = &cluster.masters[0].consensus;
    let delete = |keys| KeyCommand::Delete { keys, by: "root".into(), whole_minions: true };
    consensus.decide(delete, &id("gone"), &key_of("gone")).expect("it is there");
    let ordinal_of =
        |name: &str| cluster.masters[0].consensus.replica().tables().ordinal_of(&id(name));
    assert_eq!(ordinal_of("gone"), None);

    // After an hour the short job has expired for "late". Both jobs list "gone" as unreachable.
    tokio::time::sleep(HOUR).await;
    tick(&cluster);
    let late = ordinal_of("late").expect("accepted");
    // The two minions have the ordinals 1 and 2.
    let gone = Ordinal(3 - late.0);
    assert_eq!(progress(&cluster, short_job, late), Progress::Expired);
    assert_eq!((progress(&cluster, short_job, gone), progress(&cluster, long_job, gone)), {
        (Progress::Unreachable, Progress::Unreachable)
    });

    let (mut late, _) = cluster.join(0, "late").await;
    assert!(late.receives_none(Duration::from_secs(15), is_offer).await, "its time is over");

    // When the same key is accepted again, it counts as a new minion, which the old jobs do not
    // target.
    let (mut reaccepted, _) = cluster.join(0, "gone").await;
    assert!(
        reaccepted.receives_none(Duration::from_secs(15), is_offer).await,
        "the job was for the one that was deleted"
    );

    let next = cluster.submit(0, "gone", 60_000).await;
    assert_eq!(
        reaccepted.wait_for_offer().await.job.decode_unverified().expect("readable").jid,
        next
    );
}

#[tokio::test(start_paused = true)]
async fn a_reconnecting_minion_gets_all_its_queued_jobs_in_order() {
    const JOBS: usize = 200;
    let cluster = SessionTestCluster::new(1).await;
    drop(cluster.join(0, "away").await);
    let mut jids = Vec::new();
    for _ in 0..JOBS {
        jids.push(cluster.submit(0, "away", DAY_MS).await);
    }

    let (mut back, _) = cluster.join(0, "away").await;
    for jid in &jids {
        assert_eq!(
            back.wait_for_offer().await.job.decode_unverified().expect("readable").jid,
            *jid
        );
    }

    back.call(Call::Accept(jids.clone())).await.1.expect("accepted");
    assert!(back.receives_none(Duration::from_secs(15), is_offer).await, "each of them once");
}

/// Checks that minions get credit (the bytes of returns that they may send) in the order of their
/// requests, and only while the master has a quorum.
#[tokio::test(start_paused = true)]
async fn credit_is_granted_in_order_and_only_with_a_quorum() {
    const MIB: u64 = 1024 * 1024;
    let cluster = SessionTestCluster::new(1).await;
    let mut minions = Vec::new();
    for number in 0..40 {
        minions.push(cluster.join(0, &format!("web-{number}")).await.0);
    }

    // All 40 minions request credit (permission to send returns), but there is only enough for 32
    // of them.
    let wait = Duration::from_millis(100);
    for minion in &mut minions {
        minion.send_message(ToMaster::Want { bytes: 20 * MIB }).await;
    }

    let mut granted = 0;
    let mut waiting = Vec::new();
    for (index, minion) in minions.iter_mut().enumerate() {
        match minion.credit(wait).await {
            Some(bytes) => granted += bytes,
            None => waiting.push(index),
        }
    }

    assert_eq!((granted, waiting.len()), (32 * MIB, 8), "half of the inbox, a mebibyte each");

    // The usage is the granted bytes and the number of waiting minions.
    assert_eq!(cluster.masters[0].sessions.credit().usage(), (32 * MIB, 8));

    // A minion that holds credit disconnects, and its credit goes to the first waiting minion. The
    // removal shifts all indices down by one.
    drop(minions.remove(0));
    let mut next = None;
    for index in &waiting {
        next = next.or(minions[index - 1].credit(wait).await.map(|_| *index));
    }

    assert_eq!(next, Some(waiting[0]), "the first that waits");

    // Unused credit expires, but without a quorum it is not granted to the waiting minions.
    cluster.masters[0].consensus.set_quorum(false, Duration::from_secs(1));

    for index in &waiting[1..] {
        assert_eq!(
            minions[index - 1].credit(Duration::from_secs(1)).await,
            None,
            "there is no majority"
        );
    }

    cluster.masters[0].consensus.set_quorum(true, Duration::ZERO);
    for index in &waiting[1..] {
        assert_eq!(minions[index - 1].credit(Duration::from_secs(1)).await, Some(MIB));
    }
}

/// Checks that credit (the bytes of returns that a minion may send) becomes free when the return is
/// committed or the minion disconnects. `usage` is the granted bytes and the number of waiting
/// minions.
#[tokio::test(start_paused = true)]
async fn credit_is_freed_when_the_return_is_committed() {
    let cluster = SessionTestCluster::new(1).await;
    cluster.masters[0].consensus.enrol(&id("web-1"), &key_of("web-1"));
    let mut minion = cluster.attach(0, "web-1").await;

    // A first grant of 0 bytes announces that the master uses credit.
    assert_eq!(minion.credit(MINUTE).await, Some(0), "this master gives credit");

    // Request credit (permission to send) for a return that is too large to send without it, and
    // send that return.
    let jid = cluster.submit(0, "*", 60_000).await;
    let value = saltern_wire::Value::String("x".repeat(600_000));
    let kind = saltern_wire::job::OutcomeKind::Finished;
    let outcome =
        saltern_wire::job::Outcome { kind, success: true, retcode: 0, value, duration_ms: 1 };
    let parts = saltern_wire::job::ReturnPart::split(jid, &outcome).expect("below the limit");

    // The size covers the value, the overhead of three parts, and a margin for the encoding.
    let bytes = 600_000 + 3 * 128 + 1000;
    minion.send_message(ToMaster::Want { bytes }).await;
    assert_eq!(minion.credit(MINUTE).await, Some(bytes));
    let Ok(CallResponse::Recorded(verdicts)) = minion.call(Call::Return(parts)).await.1 else {
        panic!("recorded")
    };

    assert_eq!(verdicts.last(), Some(&ReturnVerdict::Committed));
    let usage = || cluster.masters[0].sessions.credit().usage();
    assert!(usage().0 < 1_000, "what is answered is free again: {:?}", usage());

    // Unused credit is freed when the minion disconnects.
    minion.send_message(ToMaster::Want { bytes: 5 }).await;
    assert_eq!(minion.credit(MINUTE).await, Some(5));
    drop(minion);
    Wait::new("everything is free again").assert(|| usage() == (0, 0)).await;
}
