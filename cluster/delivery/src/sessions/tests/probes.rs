//! Tests of how a master answers the probes of guarded runs.

use super::*;
use saltern_pubsub::channel::SessionError;
use saltern_wire::handshake::slot::Ticket;
use saltern_wire::probe::ProbeVerdict;

/// Probes the first master as the minion `name` with the key of `key_name`, and returns the verdict
/// or the refusal. Comes back to a busy master at its slot, or else after five seconds.
async fn probe(
    cluster: &SessionTestCluster,
    name: &str,
    key_name: &str,
    own_master: Option<u64>,
) -> Result<ProbeVerdict, String> {
    let ca = ca().public_key().fingerprint();
    let expectation = MasterRequirements { ca, cluster: Some(CLUSTER), generation_min: 1 };
    let credentials =
        MinionCredentials { identity: key_of(key_name), minion: id(name), expectation };
    let timeout = Duration::from_secs(5);

    let mut ticket = Ticket::PROBE;
    let mut session = loop {
        let link = cluster.network.host(name).dial(&Address::new("m1", 4506)).await.unwrap();
        match Dialled::open_at_slot(link, &credentials, Some(ticket), &SystemEntropy, timeout).await
        {
            Ok(session) => break session,
            Err(SessionError::Slot { slot, .. }) => {
                let wait = Duration::from_millis(slot.wait_ms.into());
                assert!(slot.ticket.is_none() || wait < timeout, "a useless slot: {slot:?}");
                ticket = slot.ticket.unwrap_or(Ticket::PROBE);
                tokio::time::sleep(wait.min(timeout)).await;
            }
            Err(error) => panic!("{error}"),
        }
    };

    let request = ProbeRequest::new(own_master.map(MasterId));
    session.sender.send(&ToMaster::Probe(request)).await.unwrap();
    match session.receiver.recv().await {
        Ok(ToMinion::Probed(response)) => Ok(response.verdict),
        Ok(ToMinion::Bye { reason, .. }) => Err(reason),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn probes_disturb_neither_the_agent_nor_the_log() {
    let cluster = SessionTestCluster::new(1).await;
    let master = &cluster.masters[0];
    let (mut agent, _) = cluster.join(0, "web").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let proposed = master.consensus.proposed_commands().len();

    for _ in 0..50 {
        assert_eq!(probe(&cluster, "web", "web", None).await, Ok(ProbeVerdict::Passed));
    }

    assert_eq!(master.sessions.probes(), 50);
    assert_eq!(master.consensus.proposed_commands().len(), proposed);
    let disturbs =
        |message: &ToMinion| matches!(message, ToMinion::Bye { .. } | ToMinion::OtherAgent { .. });
    assert!(agent.receives_none(Duration::from_millis(100), disturbs).await);
    assert!(agent.ping().await);

    // As many sessions would have used up the limit of the key.
    cluster.join(0, "web").await;
}

#[tokio::test(start_paused = true)]
async fn a_master_without_a_quorum_answers_a_probe() {
    let cluster = SessionTestCluster::new(3).await;
    cluster.masters[0].consensus.enrol(&id("web"), &key_of("web"));
    cluster.masters[0].consensus.set_quorum(false, Duration::from_secs(7 * 24 * 3600));

    assert_eq!(probe(&cluster, "web", "web", None).await, Ok(ProbeVerdict::Passed));
}

#[tokio::test(start_paused = true)]
async fn the_probe_of_a_stranger_is_refused_and_submits_no_key() {
    let cluster = SessionTestCluster::new(1).await;
    let master = &cluster.masters[0];
    master.consensus.enrol(&id("web"), &key_of("web"));
    assert_eq!(cluster.attach(0, "pending").await.key_status().await, KeyStatus::Pending);
    let proposed = master.consensus.proposed_commands().len();

    for (name, key_name) in [("web", "other"), ("other", "web"), ("pending", "pending")] {
        let refusal = probe(&cluster, name, key_name, None).await.unwrap_err();
        assert!(refusal.contains("not accepted"), "{name}: {refusal}");
    }

    assert_eq!(master.sessions.probes(), 0);
    assert_eq!(master.consensus.proposed_commands().len(), proposed);
}

#[tokio::test(start_paused = true)]
async fn every_probe_that_names_a_listed_master_gets_the_result_of_a_dial() {
    let cluster = SessionTestCluster::new(2).await;
    let names = Vec::from_iter((0..50).map(|number| format!("web-{number}")));
    for name in &names {
        cluster.masters[0].consensus.enrol(&id(name), &key_of(name));
    }

    // These masters have no links, so every dial fails.
    let has_dialled = |answer: &Result<ProbeVerdict, String>| {
        matches!(answer, Ok(ProbeVerdict::OwnMasterUnreachable(_)))
    };
    assert_eq!(probe(&cluster, "web-0", "web-0", Some(9)).await, Ok(ProbeVerdict::Passed));

    let probes = names.iter().map(|name| probe(&cluster, name, name, Some(2)));
    let answers = futures::future::join_all(probes).await;
    assert!(answers.iter().all(has_dialled), "{answers:?}");
}

#[tokio::test(start_paused = true)]
async fn a_crowd_of_probes_gets_through_a_busy_master_without_wasting_slots() {
    let settings = Settings { attach_per_second: 10, ..Settings::default() };
    let cluster = SessionTestCluster::with_settings(1, settings).await;
    cluster.masters[0].consensus.enrol(&id("web"), &key_of("web"));
    tokio::time::sleep(Duration::from_secs(10)).await;

    let crowd = futures::future::join_all((0..150).map(|_| probe(&cluster, "web", "web", None)));
    let answers = tokio::time::timeout(Duration::from_secs(60), crowd).await.unwrap();

    assert!(answers.iter().all(|answer| *answer == Ok(ProbeVerdict::Passed)));
    let counts = cluster.masters[0].sessions.queue().counts;
    assert!(counts.refused > 0 && counts.taken == counts.given, "{counts:?}");
}
