//! Tests of a job's life cycle. One master takes the job, all masters publish it and offer it until
//! it is accepted, and a minion may return through any master.

use super::*;
use futures::StreamExt;
use saltern_api_types::{JobEvent, JobState};
use saltern_wire::Value;
use saltern_wire::fanout::Broadcast;
use saltern_wire::job::{Outcome, OutcomeKind, Progress, ReturnPart, ReturnVerdict};

fn outcome() -> Outcome {
    Outcome {
        kind: OutcomeKind::Finished,
        success: true,
        retcode: 0,
        value: Value::Bool(true),
        duration_ms: 3,
    }
}

/// Sends a successful return for `jid` from `minion`, and returns how the master recorded it.
pub(super) async fn send_return(minion: &mut Minion, jid: JobId) -> ReturnVerdict {
    let parts = ReturnPart::split(jid, &outcome()).expect("small");
    let (_, result) = minion.call(Call::Return(parts)).await;
    let Ok(CallResponse::Recorded(recorded)) = result else { panic!("recorded, not {result:?}") };
    recorded[0]
}

pub(super) fn is_offer(message: &ToMinion) -> bool {
    matches!(message, ToMinion::Offer(_))
}

#[tokio::test(start_paused = true)]
async fn early_and_late_watchers_get_a_packed_state_run_complete() {
    let cluster = SessionTestCluster::new(3).await;
    let mut minion = cluster.join(0, "web").await.0;
    let jid = cluster.submit(0, "web", 60_000).await;
    let watch = || cluster.masters[2].watch.job(jid).expect("readable").expect("stored");
    let early = watch();

    let entry = serde_json::json!({"result": true, "changes": {}, "duration": 0.125});
    let value = (0..50).map(|n| (format!("test_|-{n}_|-{n}_|-nop"), entry.clone())).collect();
    let run = Outcome { value, ..outcome() };
    let parts = ReturnPart::split(jid, &run).expect("small");
    minion.call(Call::Return(parts)).await.1.expect("recorded");

    for stream in [early, watch()] {
        let events: Vec<_> = stream.collect().await;
        assert_eq!(events.len(), 2);
        assert!(events[0].states.is_some());
        assert_eq!(serde_json::json!(events[0])["return"], run.value);
    }
}

/// Follows one job through a cluster of three masters with one minion each. Master indexes start at
/// 0, whereas master ids and names (`m1`) start at 1.
#[tokio::test(start_paused = true)]
async fn a_job_reaches_minions_at_every_master_and_watchers_see_all_returns() {
    let cluster = SessionTestCluster::new(3).await;
    let mut minions = Vec::new();
    for master_index in 0..3 {
        minions.push(cluster.join(master_index, &format!("web-{master_index}")).await.0);
    }

    // Submit the job at the second master and watch it at the third.
    let jid = cluster.submit(1, "web-*", 60_000).await;
    let stream = cluster.masters[2].watch.job(jid).expect("readable").expect("open");

    // Each minion receives the signed job, accepts it and returns twice. The repeat is a duplicate.
    for minion in &mut minions {
        let offer = minion.wait_for_offer().await;
        let job = offer
            .job
            .verify(&master_key(2).public_key())
            .expect("signed by the master that took it");
        assert_eq!((job.jid, job.function.as_str(), job.generation), (jid, "test.ping", 1));
        assert!(
            offer.remaining_ms <= 60_000 && offer.remaining_ms > 50_000,
            "{}",
            offer.remaining_ms
        );

        let (revision, answer) = minion.call(Call::Accept(vec![jid])).await;
        assert_eq!(answer, Ok(CallResponse::Done));
        assert!(revision > LogIndex(0));
        assert_eq!(send_return(minion, jid).await, ReturnVerdict::Committed);
        assert_eq!(send_return(minion, jid).await, ReturnVerdict::Duplicate);
    }

    // The watcher sees each return once, with the master that recorded it.
    let events: Vec<_> = stream.collect().await;
    let names: Vec<String> = events
        .iter()
        .map(|event| match &event.head {
            JobEvent::Return { minion, view } => format!("{minion} by {}", view.master),
            JobEvent::Missing(missing) => panic!("no minion is missing: {missing:?}"),
            JobEvent::Batch(batch) => panic!("the job is not batched: {batch:?}"),
            JobEvent::Done { .. } => "done".into(),
        })
        .collect();
    assert_eq!(names, ["web-0 by m1", "web-1 by m2", "web-2 by m3", "done"]);

    // A watcher that starts after the job has finished gets a replay.
    let replayed: Vec<_> =
        cluster.masters[0].watch.job(jid).expect("readable").expect("held").collect().await;
    assert_eq!(replayed.len(), 4, "a late watcher gets the same events");

    let view = crate::watch::job_view(
        cluster.masters[0].consensus.replica().tables(),
        &cluster.masters[0].presence,
        jid,
        &crate::watch::Returns::All(1 << 20),
    );

    let view = view.expect("readable").expect("held");
    assert_eq!(
        (view.summary.state, view.returns.len(), view.missing.len()),
        (JobState::Done, 3, 0)
    );
    assert_eq!(view.master, "m2");
}

#[tokio::test(start_paused = true)]
async fn an_offer_is_repeated_until_it_is_accepted() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;
    let jid = cluster.submit(0, "*", 60_000).await;
    for _ in 0..3 {
        assert_eq!(
            minion.wait_for_offer().await.job.decode_unverified().expect("readable").jid,
            jid
        );
    }

    minion.call(Call::Accept(vec![jid])).await.1.expect("accepted");
    assert!(minion.receives_none(Duration::from_secs(10), is_offer).await, "it has it on its disk");
    let record = cluster.masters[0].consensus.replica().tables().progress_of(&jid, Ordinal(1));
    assert_eq!(record.expect("readable").map(|(progress, _)| progress), Some(Progress::Accepted));
}

#[tokio::test(start_paused = true)]
async fn a_job_is_offered_only_to_minions_that_attach_within_its_ttl() {
    let cluster = SessionTestCluster::new(2).await;
    for name in ["early", "late"] {
        cluster.masters[0].consensus.enrol(&id(name), &key_of(name));
    }

    let jid = cluster.submit(0, "*", 30_000).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let (mut early, _) = cluster.join(1, "early").await;
    let offer = early.wait_for_offer().await;
    assert_eq!(offer.job.decode_unverified().expect("readable").jid, jid);
    assert!(offer.remaining_ms <= 20_000, "{} ms are left of 30 s", offer.remaining_ms);

    early.call(Call::Accept(vec![jid])).await.1.expect("accepted");
    tokio::time::sleep(Duration::from_secs(20)).await;
    let (mut late, _) = cluster.join(0, "late").await;
    assert!(late.receives_none(Duration::from_secs(10), is_offer).await, "its time is over");
}

#[tokio::test(start_paused = true)]
async fn a_reinstalled_minion_is_not_offered_what_its_predecessor_may_have_run() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut first, _) = cluster.join(0, "web-1").await;
    let jid = cluster.submit(0, "*", 60_000).await;
    first.wait_for_offer().await;
    drop(first);

    // The minion comes back with the same key but a new incarnation, as after a reinstallation.
    let mut second = Minion::attach(&cluster.network, 0, "web-1", key_of("web-1"), 2).await;
    second.wait_for_grant().await;
    assert!(
        second.receives_none(Duration::from_secs(10), is_offer).await,
        "its predecessor may have run it"
    );

    let master = &cluster.masters[0];
    let view = crate::watch::job_view(
        master.consensus.replica().tables(),
        &master.presence,
        jid,
        &crate::watch::Returns::All(1 << 20),
    )
    .expect("readable");
    assert_eq!(view.expect("held").missing[0].reason, "reinstalled: unknown whether the job ran");

    let next = cluster.submit(0, "*", 60_000).await;
    assert_eq!(second.wait_for_offer().await.job.decode_unverified().expect("readable").jid, next);
    assert_ne!(jid, next);
}

/// Checks that a job for many minions is broadcast once (on the fan-out) instead of being sent
/// through each session. Keepalives name the newest job, so that a minion can notice a lost one.
#[tokio::test(start_paused = true)]
async fn a_job_for_many_minions_is_published_on_the_fanout_and_named_in_keepalives() {
    let cluster = SessionTestCluster::new(1).await;
    let mut minions = Vec::new();
    for number in 0..20 {
        let name = format!("web-{number}");
        let (minion, grant) = cluster.join(0, &name).await;
        let subscriber = cluster.subscribe(0, &name, &grant).await;
        minions.push((minion, subscriber));
    }

    // Wait until the master counts all minions as subscribed. A much longer wait would require
    // pings to keep the sessions open.
    tokio::time::sleep(Duration::from_secs(5)).await;

    let jid = cluster.submit(0, "*", 60_000).await;
    for (_, subscriber) in &mut minions {
        let job = loop {
            match subscriber.recv().await.expect("subscribed") {
                Broadcast::Job(offer) => break offer,
                Broadcast::Keepalive(keepalive) => {
                    assert!(keepalive.quorum && keepalive.cluster == CLUSTER, "{keepalive:?}")
                }
            }
        };

        assert_eq!(job.job.decode_unverified().expect("readable").jid, jid);
        assert_eq!(subscriber.refused().total(), 0);
    }

    // The job is not also offered through the session, and the next keepalive names it.
    let (minion, subscriber) = &mut minions[0];
    assert!(
        minion.receives_none(Duration::from_millis(500), is_offer).await,
        "the broadcast makes an offer through the session unnecessary"
    );
    let newest = loop {
        if let Broadcast::Keepalive(keepalive) = subscriber.recv().await.expect("subscribed") {
            break keepalive.newest_job;
        }
    };
    assert_eq!(newest, Some(jid));
}

/// Checks that submitting a job is idempotent by request id on every master, and that a refused
/// submission does not use up its id. `submit` returns the job and its log index.
#[tokio::test(start_paused = true)]
async fn a_retried_submission_finds_the_first_job_and_an_empty_target_is_refused() {
    let cluster = SessionTestCluster::new(2).await;
    let request = RequestId::from_bytes([200; 16]);
    let error = cluster.masters[0]
        .jobs
        .submit(submission("*", None), "root", request)
        .await
        .expect_err("no minions yet");
    assert_eq!(
        (error.code, error.message.as_str()),
        (saltern_api_types::ApiErrorCode::NoMatch, crate::submit::NO_MATCH)
    );

    // With a matching minion, the same request succeeds.
    cluster.masters[0].consensus.enrol(&id("web-1"), &key_of("web-1"));
    let first = cluster.masters[0]
        .jobs
        .submit(submission("*", None), "root", request)
        .await
        .expect("one is there");
    assert_eq!(first.0.targeted, [id("web-1")]);

    // A retry at another master returns the first job, although the target now matches two minions.
    cluster.masters[0].consensus.enrol(&id("web-2"), &key_of("web-2"));
    let retried = cluster.masters[1]
        .jobs
        .submit(submission("*", None), "root", request)
        .await
        .expect("a retry");
    assert_eq!(retried.0, first.0, "the retry returns the first job");

    // A new request id opens a second job.
    let other_request = RequestId::from_bytes([201; 16]);
    let second = cluster.masters[1]
        .jobs
        .submit(submission("*", None), "root", other_request)
        .await
        .expect("a new one");
    assert!(second.0.jid != first.0.jid && second.0.targeted.len() == 2);
    assert_eq!(cluster.masters[0].consensus.replica().tables().open_jobs().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn mine_values_reported_at_one_master_are_readable_at_another() {
    let cluster = SessionTestCluster::new(2).await;
    let (mut reporter, _) = cluster.join(0, "db-1").await;
    let (mut reader, _) = cluster.join(1, "web-1").await;
    let report = saltern_wire::mine::MineReport {
        function: "network.ip_addrs".into(),
        value: Some("10.0.0.1".into()),
        stamp: saltern_wire::mine::MineStamp { incarnation: 1, counter: 1 },
    };
    reporter.call(Call::MineReport(vec![report])).await.1.expect("reported");

    let get = |glob: &str| Call::MineGet {
        target: Target::glob(glob),
        function: "network.ip_addrs".into(),
    };
    let (_, answer) = reader.call(get("db-*")).await;
    let Ok(CallResponse::Mine(entries)) = answer else { panic!("mine values, not {answer:?}") };
    assert_eq!(
        entries
            .iter()
            .map(|entry| (entry.minion.as_str(), entry.value.clone()))
            .collect::<Vec<_>>(),
        [("db-1", Value::from("10.0.0.1"))]
    );

    assert_eq!(reader.call(get("none-*")).await.1, Ok(CallResponse::Mine(Vec::new())));
    assert!(matches!(reader.call(get("")).await.1, Err(CallError::Invalid(_))));
}

#[tokio::test(start_paused = true)]
async fn a_short_job_that_would_take_much_memory_is_refused() {
    let cluster = scheduled_runs::cluster_of(1).await;
    let _minion = cluster.join(0, "web").await;
    let submit = async |number: u8, item: Value| {
        let job = SubmitJobRequest { arguments: vec![item; 20_000], ..submission("web", None) };
        cluster.masters[0].jobs.submit(job, "root", RequestId::from_bytes([number; 16])).await
    };

    submit(1, "a".into()).await.expect("ordinary arguments");
    let refusal = submit(2, serde_json::json!([[]])).await.expect_err("dense arguments");

    assert!(refusal.to_string().contains("too many values"), "{refusal}");
}
