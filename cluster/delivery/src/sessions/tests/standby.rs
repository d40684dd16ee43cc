//! Tests of standby sessions: the messages they get, their visibility in presence, and their
//! promotion.

use super::*;
use futures::StreamExt;
use saltern_consensus::mesh::presence::DispatchOutcome;
use saltern_wait::Wait;
use saltern_wire::session::MoveReason;

impl SessionTestCluster {
    /// Opens a standby session at the master with the given index, for an accepted minion whose
    /// primary master has the id `primary`.
    async fn open_standby(&self, master_index: usize, name: &str, primary: u64) -> Minion {
        let role = SessionRole::Standby { primary: MasterId(primary), preferred: false };
        Minion::attach_as(&self.network, master_index, name, key_of(name), 1, role).await
    }
}

/// Returns whether `message` is one that only a primary session may receive.
fn is_for_primary_only(message: &ToMinion) -> bool {
    matches!(message, ToMinion::Grant(_) | ToMinion::Offer(_) | ToMinion::Rekey(_))
}

/// Checks that a standby session stays passive until the minion promotes it to its primary session.
///
/// A standby session is a spare connection to a second master, kept open for a fast failover.
/// Presence is each master's record of where a minion is connected. Master index 0 is m1.
#[tokio::test(start_paused = true)]
async fn a_standby_session_gets_no_jobs_and_is_not_in_presence_until_promoted() {
    let cluster = SessionTestCluster::new(2).await;
    let (primary, _) = cluster.join(0, "web-1").await;
    let primary_master_id = 1;
    let mut standby = cluster.open_standby(1, "web-1", primary_master_id).await;
    assert!(matches!(standby.key_status().await, KeyStatus::Accepted { .. }));

    // The standby session gets no jobs, is not in presence, and may not make calls.
    let ttl_ms = 60_000;
    let jid = cluster.submit(0, "*", ttl_ms).await;
    assert!(standby.receives_none(Duration::from_secs(10), is_for_primary_only).await);
    assert!(standby.ping().await);

    let at_m1 = (saltern_api_types::Presence::Connected, Some(MasterId(1)));
    Wait::new("all masters show the minion at m1")
        .assert(|| cluster.presence_of("web-1") == [at_m1, at_m1])
        .await;
    let counts = cluster.masters[1].sessions.roster().counts();
    assert_eq!(counts, SessionCounts { attached: 1, accepted: 0, standby: 1 });

    let refused = standby.call(Call::Accept(vec![jid])).await.1;
    assert_eq!(refused, Err(CallError::NotAccepted), "a standby session may not make calls");

    // The minion loses its primary session and promotes the standby.
    drop(primary);
    standby.send(ToMaster::Role(SessionRole::Primary { moved: Some(MoveReason::Lost) })).await;
    standby.wait_for_grant().await;
    assert_eq!(
        standby.wait_for_offer().await.job.decode_unverified().expect("a job").jid,
        jid,
        "the open job is offered at once"
    );
    assert_eq!(standby.call(Call::Accept(vec![jid])).await.1, Ok(CallResponse::Done));

    let at_m2 = (saltern_api_types::Presence::Connected, Some(MasterId(2)));
    Wait::new("all masters show the minion at m2")
        .assert(|| cluster.presence_of("web-1") == [at_m2, at_m2])
        .await;
    let moves = cluster.masters[1].sessions.moves().counts();
    assert!(moves.contains(&(MoveReason::Lost, 1)), "{moves:?}");
    assert_eq!(
        cluster.masters[1].sessions.roster().counts(),
        SessionCounts { attached: 1, accepted: 1, standby: 0 }
    );
}

#[tokio::test(start_paused = true)]
async fn a_standby_session_that_replaces_a_dead_primary_is_not_in_presence() {
    let cluster = SessionTestCluster::new(2).await;

    // The minion has moved to the second master. The first master has not yet noticed that its
    // session is dead.
    let (_dead, _) = cluster.join(0, "web-1").await;
    let (_primary, _) = cluster.join(1, "web-1").await;
    let mut standby = cluster.open_standby(0, "web-1", 2).await;
    standby.key_status().await;
    let at_m2 = (saltern_api_types::Presence::Connected, Some(MasterId(2)));
    Wait::new("all masters show the minion at m2")
        .assert(|| cluster.presence_of("web-1") == [at_m2, at_m2])
        .await;
    assert_eq!(
        cluster.masters[0].sessions.roster().counts(),
        SessionCounts { attached: 1, accepted: 0, standby: 1 }
    );
}

#[tokio::test(start_paused = true)]
async fn revoking_a_key_also_ends_its_standby_session() {
    let cluster = SessionTestCluster::new(2).await;
    let (_primary, _) = cluster.join(0, "web-1").await;
    let mut standby = cluster.open_standby(1, "web-1", 1).await;
    standby.key_status().await;
    let delete = |keys| saltern_store::command::KeyCommand::Delete {
        keys,
        by: "root".into(),
        whole_minions: true,
    };
    cluster.masters[0].consensus.decide(delete, &id("web-1"), &key_of("web-1")).expect("deleted");
    assert!(standby.wait_for_bye().await.contains("deleted"));
    Wait::new("it is gone")
        .assert(|| cluster.masters[1].sessions.roster().counts() == SessionCounts::default())
        .await;
}

#[tokio::test(start_paused = true)]
async fn an_unknown_minion_cannot_open_a_standby_session_or_submit_its_key_through_one() {
    let cluster = SessionTestCluster::new(2).await;
    let mut stranger = cluster.open_standby(1, "unknown", 1).await;
    assert!(stranger.wait_for_bye().await.contains("until its key is accepted"));
    assert!(cluster.masters[0].consensus.replica().tables().key(&id("unknown")).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_primary_session_cannot_become_a_standby() {
    let cluster = SessionTestCluster::new(2).await;
    let (mut primary, _) = cluster.join(0, "web-1").await;
    let role = SessionRole::Standby { primary: MasterId(2), preferred: true };
    primary.send(ToMaster::Role(role)).await;
    assert!(primary.wait_for_bye().await.contains("cannot become a standby"));
}

/// Checks that standby sessions (spare connections that minions keep to a second master for
/// failover) cannot use up a master's connections, and that they give way to primary sessions.
#[tokio::test(start_paused = true)]
async fn standby_sessions_leave_part_of_the_connection_limit_free() {
    let connections_max = 10;
    let cluster =
        SessionTestCluster::with_connection_limit(2, Settings::default(), connections_max).await;
    let primary_master_id = 1;
    let mut primaries = Vec::new();
    for number in 0..10 {
        primaries.push(cluster.join(0, &format!("web-{number}")).await);
    }

    // The second master allows ten connections. It admits eight standby sessions but no ninth.
    let mut standbys = Vec::new();
    for number in 0..8 {
        let mut minion = cluster.open_standby(1, &format!("web-{number}"), primary_master_id).await;

        // The key status shows that the master has admitted the session.
        minion.key_status().await;
        standbys.push(minion);
    }

    let mut late = cluster.open_standby(1, "web-8", primary_master_id).await;
    assert!(
        late.wait_for_bye().await.contains("no spare capacity for standby"),
        "a quarter of the ten connections stays free"
    );

    // Two primary sessions arrive. The second one takes the last connection, so a standby is
    // evicted.
    let roster = cluster.masters[1].sessions.roster();
    let (_first, _) = cluster.join(1, "db-1").await;
    assert_eq!(roster.counts(), SessionCounts { attached: 9, accepted: 1, standby: 8 });

    let (_second, _) = cluster.join(1, "db-2").await;
    Wait::new("a standby session is evicted")
        .assert(|| roster.counts() == SessionCounts { attached: 9, accepted: 2, standby: 7 })
        .await;
}

impl Minion {
    /// Waits for a `Move` request, and returns its destination master and reason.
    async fn wait_for_move_request(&mut self) -> (Option<MasterId>, MoveReason) {
        let extract_move = |message| {
            if let ToMinion::Move { to, reason, .. } = message { Some((to, reason)) } else { None }
        };
        self.wait_for(extract_move).await
    }
}

/// Checks that `dispatch`, which asks minions to move to another master, sends a repeated request
/// only once. The move must then appear as a single `moved` event.
///
/// An ordinal is the number that the cluster assigns to an accepted minion. Master index 0 is m1.
#[tokio::test(start_paused = true)]
async fn a_requested_move_is_sent_once_and_reported_without_a_disconnect() {
    let cluster = SessionTestCluster::new(2).await;
    let mut events = Box::pin(cluster.masters[0].watch.events(None));
    let (mut minion, _) = cluster.join(0, "web-1").await;
    let ordinal =
        cluster.masters[0].consensus.replica().tables().ordinal_of(&id("web-1")).expect("accepted");

    // Request the move twice. The minion receives only one request.
    let unknown_ordinal = Ordinal(99);
    let to = Some(MasterId(2));
    let verdicts = cluster.masters[0].sessions.dispatch(&[ordinal, unknown_ordinal], to);
    assert_eq!(
        verdicts,
        [(ordinal, DispatchOutcome::Asked), (unknown_ordinal, DispatchOutcome::Absent)]
    );
    assert_eq!(
        cluster.masters[0].sessions.dispatch(&[ordinal], to),
        [(ordinal, DispatchOutcome::Asked)]
    );
    assert_eq!(minion.wait_for_move_request().await, (to, MoveReason::Asked));
    assert!(
        minion
            .receives_none(Duration::from_secs(5), |message| matches!(
                message,
                ToMinion::Move { .. }
            ))
            .await,
        "the move is requested only once"
    );

    assert_eq!(
        cluster.masters[1].sessions.dispatch(&[ordinal], to),
        [(ordinal, DispatchOutcome::Absent)],
        "the minion is not attached to m2 yet"
    );

    // The minion attaches to the second master before it leaves the first.
    let role = SessionRole::Primary { moved: Some(MoveReason::Asked) };
    let incarnation = 1;
    let mut new_session =
        Minion::attach_as(&cluster.network, 1, "web-1", key_of("web-1"), incarnation, role).await;
    new_session.wait_for_grant().await;
    drop(minion);
    let at_m2 = (saltern_api_types::Presence::Connected, Some(MasterId(2)));
    Wait::new("all masters show the minion at m2")
        .assert(|| cluster.presence_of("web-1") == [at_m2, at_m2])
        .await;

    // The event stream must report a move, with no disconnection before it.
    let mut tags = Vec::new();
    let moved = loop {
        let next = tokio::time::timeout(Duration::from_secs(60), events.next()).await;
        let event = next.unwrap_or_else(|_| panic!("no move among {tags:?}")).expect("open");
        if event.tag == "salt/minion/moved" {
            break event.data["minions"].clone();
        }
        tags.push(event.tag);
    };

    assert_eq!(moved.as_array().map(Vec::len), Some(1), "{moved}");
    assert_eq!(moved[0]["id"], "web-1");
    assert!(
        !tags.iter().any(|tag| tag == "salt/minion/disconnected"),
        "the minion was never reported as disconnected: {tags:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_round_trip_is_seen_at_every_master() {
    let cluster = SessionTestCluster::new(2).await;
    let (mut minion, _) = cluster.join(0, "web-1").await;
    minion.send(ToMaster::Ping { sequence: 1, round_trip_us: Some(1_234) }).await;
    let seen = || -> Vec<Option<u64>> {
        let whereabouts =
            cluster.masters.iter().map(|master| master.presence.where_is(&id("web-1")));
        whereabouts.map(|presence| presence.round_trip_us).collect()
    };
    Wait::new("both masters know").assert(|| seen() == [Some(1_234); 2]).await;
}

/// Checks that a master gives priority to minions that fail over to it. Until all of them have
/// promoted their standby (spare) sessions, it stops reading from sessions with job traffic.
#[tokio::test(start_paused = true)]
async fn during_a_failover_sessions_with_job_traffic_pause_and_idle_ones_do_not() {
    let cluster = SessionTestCluster::new(1).await;
    let (mut busy, _) = cluster.join(0, "busy").await;
    let (mut idle, _) = cluster.join(0, "idle").await;
    let jid = cluster.submit(0, "busy", 60_000).await;
    busy.wait_for_offer().await;

    // Simulate 1,000 minions failing over to this master. After its next call, the busy session is
    // no longer read.
    let shared = &cluster.masters[0].sessions.shared;
    shared.failover_priority.begin(1_000, shared.io.clock.monotonic());
    let (_, accepted) = busy.call(Call::Accept(vec![jid])).await;
    accepted.expect("the first call is still answered");
    busy.send_message(ToMaster::Ping { sequence: 99, round_trip_us: None }).await;
    let pong = |message: &ToMinion| matches!(message, ToMinion::Pong { .. });
    assert!(
        busy.receives_none(Duration::from_millis(500), pong).await,
        "the busy session's ping is not answered"
    );

    // The idle session is still served, and the busy one resumes once the failover is complete.
    idle.ping().await;
    for _ in 0..1_000 {
        shared.failover_priority.handle_promoted();
    }

    assert!(
        !busy.receives_none(Duration::from_millis(500), pong).await,
        "the session resumes after all minions have failed over"
    );
}
