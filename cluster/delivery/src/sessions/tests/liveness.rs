//! Tests of how silent minions are detected and reported, and of the reasons given for missing
//! returns.

use super::*;
use saltern_api_types::Presence as Presentness;
use saltern_store::command::{Command, FreezeAction, FreezeCommand};
use saltern_wait::Wait;

#[tokio::test(start_paused = true)]
async fn a_silent_minion_is_dropped_and_one_that_pings_stays() {
    let cluster = SessionTestCluster::new(2).await;
    let (mut silent, _) = cluster.join(0, "silent").await;
    let (mut lively, _) = cluster.join(0, "lively").await;
    for _ in 0..8 {
        tokio::time::sleep(Duration::from_secs(5)).await;
        lively.ping().await;
    }

    assert!(silent.wait_for_bye().await.contains("timed out waiting for a message"));
    assert_eq!(cluster.presence_of("lively")[0], (Presentness::Connected, Some(MasterId(1))));
    let gone = (Presentness::Disconnected, Some(MasterId(1)));
    Wait::new("both masters know that it left")
        .assert(|| cluster.presence_of("silent") == [gone, gone])
        .await;
}

#[tokio::test(start_paused = true)]
async fn minions_of_a_crashed_master_are_unknown_until_they_reattach_or_time_out() {
    let mut cluster = SessionTestCluster::new(2).await;
    let (_moves, _) = cluster.join(0, "moves").await;
    let (_away, _) = cluster.join(0, "away").await;
    let at_m1 = (Presentness::Connected, Some(MasterId(1)));
    Wait::new("the other master knows")
        .assert(|| {
            cluster.presence_of("moves")[1] == at_m1 && cluster.presence_of("away")[1] == at_m1
        })
        .await;

    // Simulate `kill -9`. Cut the master off first, so that it cannot notify the other master.
    cluster.network.freeze("m1");
    let stopped = cluster.masters.remove(0);
    stopped.stop();
    let unknown = (Presentness::Unknown, Some(MasterId(1)));
    Wait::new("its minions are unknown").assert(|| cluster.presence_of("away") == [unknown]).await;

    // One minion moves to the surviving master. The other is eventually considered disconnected.
    let mut moved = Minion::attach(&cluster.network, 1, "moves", key_of("moves"), 1).await;
    moved.wait_for_grant().await;
    assert_eq!(cluster.presence_of("moves"), [(Presentness::Connected, Some(MasterId(2)))]);

    Wait::new("the other minion counts as disconnected")
        .assert(|| cluster.presence_of("away")[0].0 == Presentness::Disconnected)
        .await;
    let coverage = cluster.masters[0].presence.coverage();
    assert_eq!((coverage.responsive, coverage.all), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn a_lost_quorum_is_published_at_once() {
    let cluster = SessionTestCluster::with_settings(
        1,
        Settings { keepalive_interval_ms: 3_600_000, ..Settings::default() },
    )
    .await;
    let (_minion, grant) = cluster.join(0, "web-1").await;
    let mut subscriber = cluster.subscribe(0, "web-1", &grant).await;
    cluster.masters[0].consensus.set_quorum(false, Duration::from_secs(1));
    let within = Duration::from_secs(5);
    let broadcast = tokio::time::timeout(within, subscriber.recv())
        .await
        .expect("long before the next keepalive");
    let Ok(saltern_wire::fanout::Broadcast::Keepalive(keepalive)) = broadcast else {
        panic!("a keepalive, not {broadcast:?}")
    };
    assert!(!keepalive.quorum);
}

#[tokio::test(start_paused = true)]
async fn a_minion_that_does_not_accept_a_job_is_named_in_an_early_keepalive() {
    let settings = Settings { keepalive_interval_ms: 3_600_000, ..Settings::default() };
    let cluster = SessionTestCluster::with_settings(1, settings).await;
    let (_minion, grant) = cluster.join(0, "web-1").await;
    let mut subscriber = cluster.subscribe(0, "web-1", &grant).await;
    let ordinal = cluster.masters[0].consensus.replica().tables().ordinal_of(&id("web-1"));

    cluster.submit(0, "*", 60_000).await;

    let keepalive = tokio::time::timeout(Duration::from_secs(4), async {
        loop {
            if let Ok(saltern_wire::fanout::Broadcast::Keepalive(next)) = subscriber.recv().await {
                return next;
            }
        }
    });
    assert_eq!(keepalive.await.expect("a keepalive").overdue, [ordinal.expect("accepted")]);
}

#[tokio::test(start_paused = true)]
async fn a_freeze_is_published_at_once_and_spares_other_minions() {
    let settings = Settings { keepalive_interval_ms: 3_600_000, ..Settings::default() };
    let cluster = SessionTestCluster::with_settings(1, settings).await;
    let (_minion, grant) = cluster.join(0, "web-1").await;
    let mut subscriber = cluster.subscribe(0, "web-1", &grant).await;
    let replica = cluster.masters[0].consensus.replica();
    let frozen = replica.tables().ordinal_of(&id("web-1")).expect("accepted");

    let action =
        FreezeAction::Freeze { reason: "repair".into(), duration_ms: None, automatic: false };
    let freeze = FreezeCommand { minions: [frozen.0].into(), target: "web-1".into(), action };
    let request = saltern_consensus::handle::ProposeRequest::bulk(Command::Freeze(freeze));
    replica.propose(request).await.expect("committed").applied.expect("applied");

    let broadcast = tokio::time::timeout(Duration::from_secs(5), subscriber.recv()).await;
    let Ok(Ok(saltern_wire::fanout::Broadcast::Keepalive(keepalive))) = broadcast else {
        panic!("a keepalive, not {broadcast:?}")
    };
    assert!(!keepalive.unrestricted.contains(frozen));
    assert!(keepalive.unrestricted.contains(Ordinal(frozen.0 + 1)));
}

#[tokio::test(start_paused = true)]
async fn a_job_that_a_stalled_minion_has_ignored_can_still_start() {
    use saltern_wire::agent::{AgentReport, IgnoreCause};

    let cluster = SessionTestCluster::new(1).await;
    let (mut minion, _) = cluster.join(0, "web").await;
    let jid = cluster.submit(0, "*", 60_000).await;
    minion.wait_for_offer().await;

    let ignored = vec![(jid, IgnoreCause::Expired)];
    minion.send(ToMaster::Report(AgentReport { number: 1, ignored, ..Default::default() })).await;
    tokio::time::sleep(Duration::from_secs(2)).await;

    let master = &cluster.masters[0];
    let replica = master.consensus.replica();
    let all = crate::watch::Returns::All(1 << 20);
    let view = crate::watch::job_view(replica.tables(), &master.presence, jid, &all);
    let reason = &view.unwrap().unwrap().missing[0].reason;
    assert!(reason.ends_with("it can still start at a later offer"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn every_master_tells_why_a_minion_has_ignored_a_job() {
    use saltern_wire::agent::{AgentReport, IgnoreCause};

    let cluster = SessionTestCluster::new(2).await;
    let (mut minion, _) = cluster.join(1, "web").await;
    let jid = cluster.submit(0, "*", 60_000).await;
    minion.wait_for_offer().await;

    let ignored = vec![(jid, IgnoreCause::TooOld)];
    minion.send(ToMaster::Report(AgentReport { number: 1, ignored, ..Default::default() })).await;
    tokio::time::sleep(Duration::from_secs(2)).await;

    for master in &cluster.masters {
        let replica = master.consensus.replica();
        let all = crate::watch::Returns::All(1 << 20);
        let view = crate::watch::job_view(replica.tables(), &master.presence, jid, &all);
        let reason = &view.unwrap().unwrap().missing[0].reason;
        assert_eq!(*reason, format!("ignored, because {}", IgnoreCause::TooOld.text()));

        let presence = master.presence.where_is(&id("web"));
        let facts =
            crate::watch::history::gather_facts(replica.tables(), presence, None, jid, &id("web"));
        let history = crate::watch::history::history(&facts.unwrap().unwrap());
        assert!(history.steps.iter().any(|step| step.text.contains("ignored it, because it is")));
        assert!(history.remedy.unwrap().contains("run the job again"));
    }
}

/// Checks the reason that the view of a job gives for each minion without a return, before and
/// after the job expires.
#[tokio::test(start_paused = true)]
async fn every_missing_return_has_a_reason() {
    let cluster = SessionTestCluster::new(2).await;
    let (mut running, _) = cluster.join(1, "runs").await;
    let (_idle, _) = cluster.join(0, "idle").await;
    for name in ["away", "revoked"] {
        cluster.masters[0].consensus.enrol(&id(name), &key_of(name));
    }

    // Of the four targets, one runs the job, one never accepts it, one is offline and one is
    // deleted.
    let ttl_ms = 10_000;
    let jid = cluster.submit(0, "*", ttl_ms).await;
    running.wait_for_offer().await;
    running.call(Call::Accept(vec![jid])).await.1.expect("accepted");
    let delete = |keys| saltern_store::command::KeyCommand::Delete {
        keys,
        by: "root".into(),
        whole_minions: true,
    };
    cluster.masters[0]
        .consensus
        .decide(delete, &id("revoked"), &key_of("revoked"))
        .expect("deleted");
    Wait::new("presence is known")
        .assert(|| cluster.presence_of("runs")[0].0 == Presentness::Connected)
        .await;

    // Lists "minion: reason" for each missing return, as the first master sees it.
    let reasons = || {
        let master = &cluster.masters[0];
        let return_bytes_max = 1 << 20;
        let view = crate::watch::job_view(
            master.consensus.replica().tables(),
            &master.presence,
            jid,
            &crate::watch::Returns::All(return_bytes_max),
        );

        let view = view.expect("the tables are readable").expect("the job exists");
        view.missing
            .iter()
            .map(|missing| format!("{}: {}", missing.minion, missing.reason))
            .collect::<Vec<_>>()
    };

    assert_eq!(
        reasons(),
        [
            "away: disconnected: not seen since this master started",
            "idle: not delivered yet",
            "revoked: key not accepted",
            "runs: delivered, still running",
        ]
    );

    // Let the job's time to live pass. `Tick` advances the time of the replicated state, which
    // expires the job.
    tokio::time::sleep(Duration::from_secs(11)).await;
    cluster.masters[0].consensus.apply(Command::Tick, None).applied.expect("time passes");
    assert_eq!(
        reasons(),
        [
            "away: expired, disconnected: not seen since this master started",
            "idle: expired",
            "revoked: key not accepted",
            "runs: delivered, still running",
        ]
    );
}

/// Checks that a minion that connects, accepts a job and returns produces events with the same tags
/// and fields as in Salt.
#[tokio::test(start_paused = true)]
async fn events_have_salts_tags() {
    use futures::StreamExt;

    let cluster = SessionTestCluster::new(1).await;
    let mut events = Box::pin(cluster.masters[0].watch.events(None));
    let (mut minion, _) = cluster.join(0, "web-1").await;
    let ttl_ms = 60_000;
    let jid = cluster.submit(0, "*", ttl_ms).await;
    minion.call(Call::Accept(vec![jid])).await.1.expect("accepted");

    let outcome = saltern_wire::job::Outcome {
        kind: saltern_wire::job::OutcomeKind::Finished,
        success: true,
        retcode: 0,
        value: true.into(),
        duration_ms: 1,
    };

    let parts = saltern_wire::job::ReturnPart::split(jid, &outcome).expect("small");
    minion.call(Call::Return(parts)).await.1.expect("recorded");
    let mut seen = BTreeMap::new();

    // Log events and presence events come from different sources, so their order is undefined.
    let done = format!("salt/job/{jid}/done");
    let expected_tags = ["salt/key", "salt/presence/change", &done];
    while !expected_tags.iter().all(|tag| seen.contains_key(*tag)) {
        let next = tokio::time::timeout(Duration::from_secs(60), events.next()).await;
        let event = next
            .unwrap_or_else(|_| panic!("one of {expected_tags:?} is not among {:?}", seen.keys()))
            .expect("the event stream stays open");
        seen.entry(event.tag.clone()).or_insert(event);
    }

    let new_event = &seen[&format!("salt/job/{jid}/new")];
    assert_eq!(
        (&new_event.data["fun"], &new_event.data["tgt"], &new_event.data["tgt_type"]),
        (&"test.ping".into(), &"*".into(), &"glob".into())
    );
    assert_eq!(new_event.data["minions"], serde_json::json!(["web-1"]));

    let return_event = &seen[&format!("salt/job/{jid}/ret/web-1")];
    assert_eq!(
        (&return_event.data["return"], &return_event.data["fun"], &return_event.data["cmd"]),
        (&true.into(), &"test.ping".into(), &"_return".into())
    );
    assert!(return_event.revision > new_event.revision && return_event.time > new_event.time);
}
