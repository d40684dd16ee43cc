//! Tests of a minion's standby session with a second master. The standby takes over when the
//! primary master is lost, or when a master requests a move.

use crate::common::{FakeCluster, Master, MasterFault};
use saltern_minion::{AgentHandle, Status};
use saltern_wire::MasterId;
use saltern_wire::handshake::slot::{Slot, Ticket};
use saltern_wire::session::{KeyStatus, MoveReason, SessionRole, ToMinion};
use serde_json::json;
use std::time::Duration;

/// Waits until the minion's key is accepted, it is subscribed to broadcasts, and it has a standby
/// session with a second master. Returns its status.
async fn wait_until_ready(minion: &AgentHandle) -> Status {
    let accepted = |status: &Status| matches!(status.key_status, Some(KeyStatus::Accepted { .. }));
    let wait =
        minion.wait_for(|status| status.subscribed && accepted(status) && status.standby.is_some());
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect("in time").expect("running")
}

/// Waits until the minion is attached to `master` and subscribed to its broadcasts. Returns its
/// status.
async fn wait_until_attached_to(minion: &AgentHandle, master: MasterId) -> Status {
    let wait = minion.wait_for(|status| {
        status.subscribed
            && status.attached.as_ref().is_some_and(|attached| attached.master == master)
    });
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect("in time").expect("running")
}

fn primary_of(status: &Status) -> MasterId {
    status.attached.as_ref().expect("attached").master
}

fn standby_of(status: &Status) -> MasterId {
    status.standby.as_ref().expect("a second session").master
}

fn master_by_id(masters: &[Master], id: MasterId) -> &Master {
    masters.iter().find(|master| master.id == id).expect("one of them")
}

async fn start_three_masters(cluster: &FakeCluster) -> Vec<Master> {
    vec![cluster.master(1).await, cluster.master(2).await, cluster.master(3).await]
}

/// Besides its primary session, a minion keeps an idle standby session with a second master. When
/// the primary master dies, the standby takes over without a new handshake.
#[tokio::test(start_paused = true)]
async fn a_killed_master_is_replaced_by_the_second_session_at_once_with_a_job_in_flight() {
    let mut cluster = FakeCluster::new(&[1, 2, 3]);
    let masters = start_three_masters(&cluster).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1, 2, 3]));
    let before = wait_until_ready(&minion).await;
    let primary = primary_of(&before);
    let standby = standby_of(&before);

    // Start a job, then kill the primary master.
    let job = cluster.job("test.sleep", vec![json!(3)]);
    master_by_id(&masters, primary).offer(&job, &masters[0].identity);
    cluster
        .wait_for("the acceptance", |state| state.accepted.contains(&job.jid).then_some(()))
        .await;
    let attaches = cluster.state().attaches;
    let clock = cluster.io().clock;
    let killed_at = clock.monotonic();
    master_by_id(&masters, primary).kill();

    // The standby takes over at once, without a new handshake, and receives the return.
    let after = wait_until_attached_to(&minion, standby).await;
    let downtime = clock.monotonic() - killed_at;
    assert!(downtime < Duration::from_millis(100), "{downtime:?}");
    assert_eq!(cluster.state().attaches, attaches, "the takeover must not open a new session");
    assert!(after.standby.is_none(), "a new standby session is opened only later");
    assert!(cluster.outcome(job.jid).await.success);
    assert_eq!(cluster.state().returns[&job.jid].len(), 1);
    assert_eq!(cluster.state().returns[&job.jid][0].1, standby);

    // The minion reports why it moved, and opens a new standby with the third master.
    let moved = SessionRole::Primary { moved: Some(MoveReason::Lost) };
    assert!(cluster.state().roles.contains(&(standby, moved)), "{:?}", cluster.state().roles);
    let again = wait_until_ready(&minion).await;
    assert!(![primary, standby].contains(&standby_of(&again)), "a new one with the third master");
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_frozen_master_is_left_for_the_standby_and_sooner_if_the_standby_reports_it() {
    for push in [false, true] {
        let cluster = FakeCluster::new(&[1, 2]);
        let masters = [cluster.master(1).await, cluster.master(2).await];
        let dir = tempfile::tempdir().expect("a directory");
        let minion = cluster.minion(cluster.config(dir.path(), &[1, 2]));
        let before = wait_until_ready(&minion).await;
        let primary = primary_of(&before);
        let standby = standby_of(&before);

        // Freeze the primary. With `push`, the standby's master also reports that the primary is
        // down.
        let clock = cluster.io().clock;
        let frozen_at = clock.monotonic();
        cluster.network.freeze(&format!("m{primary}"));
        if push {
            master_by_id(&masters, standby)
                .send_to_standbys(ToMinion::Promote { peer: primary, slot_ms: 200 });
        }

        wait_until_attached_to(&minion, standby).await;
        let downtime = clock.monotonic() - frozen_at;
        let downtime_max =
            if push { Duration::from_millis(1_500) } else { Duration::from_millis(6_500) };
        assert!(downtime <= downtime_max, "{downtime:?} with push: {push}");
        minion.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_master_that_is_reported_dead_but_responds_is_kept() {
    let cluster = FakeCluster::new(&[1, 2]);
    let masters = [cluster.master(1).await, cluster.master(2).await];
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1, 2]));
    let before = wait_until_ready(&minion).await;
    let primary = primary_of(&before);
    let standby = standby_of(&before);
    for peer in [primary, standby, MasterId(9)] {
        master_by_id(&masters, standby).send_to_standbys(ToMinion::Promote { peer, slot_ms: 0 });
    }

    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!((primary_of(&minion.status()), standby_of(&minion.status())), (primary, standby));
    minion.stop().await;
}

/// A minion that is told to move to another master is attached and subscribed to broadcasts
/// throughout the move. The standby is the master with which it keeps a second, idle session.
#[tokio::test(start_paused = true)]
async fn a_move_reaches_the_new_master_before_it_leaves_the_old_one() {
    let mut cluster = FakeCluster::new(&[1, 2, 3]);
    let masters = start_three_masters(&cluster).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1, 2, 3]));
    let before = wait_until_ready(&minion).await;
    let primary = primary_of(&before);
    let standby = standby_of(&before);
    // The three master ids add up to 6.
    let third = MasterId(6 - primary.0 - standby.0);

    // Count the status changes in which the minion has no working master.
    let status_updates = minion.watch();
    let gaps = tokio::spawn(async move {
        let mut status_updates = status_updates;
        let mut gaps = 0;
        while status_updates.changed().await.is_ok() {
            let status = status_updates.borrow_and_update().clone();
            gaps += u32::from(status.attached.is_none() || !status.subscribed);
        }
        gaps
    });

    let job = cluster.job("test.sleep", vec![json!(2)]);
    master_by_id(&masters, primary).offer(&job, &masters[0].identity);

    // Move to the standby's master, then to a master without a session, and then back.
    for to in [standby, third, primary] {
        let current = primary_of(&minion.status());
        let move_request =
            ToMinion::Move { to: Some(to), reason: MoveReason::Asked, within_ms: 10_000 };
        master_by_id(&masters, current).send(move_request);
        wait_until_attached_to(&minion, to).await;
    }

    assert!(cluster.outcome(job.jid).await.success);
    assert_eq!(cluster.state().returns[&job.jid].len(), 1);
    minion.stop().await;
    assert_eq!(gaps.await.expect("counted"), 0, "the minion must always have a working master");
}

/// If a move to another master cannot complete in time, the minion stays with its primary master.
/// It also reopens its standby session, the idle second session that it keeps for failover.
#[tokio::test(start_paused = true)]
async fn a_move_to_a_master_that_does_not_answer_is_given_up_and_nothing_is_lost() {
    let cluster = FakeCluster::new(&[1, 2, 3]);
    let masters = start_three_masters(&cluster).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1, 2, 3]));
    let before = wait_until_ready(&minion).await;
    let primary = primary_of(&before);
    let standby = standby_of(&before);
    // The three master ids add up to 6.
    let third = MasterId(6 - primary.0 - standby.0);

    // Request a move to a master that never grants its broadcasts.
    cluster.state().faults.insert(third, MasterFault::NoGrant);
    master_by_id(&masters, primary).send(ToMinion::Move {
        to: Some(third),
        reason: MoveReason::Asked,
        within_ms: 3_000,
    });
    cluster
        .wait_for("the attempt", |state| {
            state.roles.iter().any(|(master, _)| *master == third).then_some(())
        })
        .await;

    tokio::time::sleep(Duration::from_secs(5)).await;
    let now = minion.status();
    assert_eq!((primary_of(&now), now.subscribed), (primary, true));
    assert_eq!(
        standby_of(&wait_until_ready(&minion).await),
        standby,
        "the minion must reopen its standby session"
    );
    minion.stop().await;
}

/// A minion is told to move to a busy master within 10 s. It moves if that master asks it to wait 4
/// s, and gives up if the wait is 20 s.
#[tokio::test(start_paused = true)]
async fn a_move_to_a_master_with_a_queue_waits_for_its_slot_or_is_abandoned() {
    for (wait_ms, moves) in [(4_000, true), (20_000, false)] {
        let cluster = FakeCluster::new(&[1, 2, 3]);
        let masters = start_three_masters(&cluster).await;
        let dir = tempfile::tempdir().expect("a directory");
        let minion = cluster.minion(cluster.config(dir.path(), &[1, 2, 3]));
        let before = wait_until_ready(&minion).await;
        let primary = primary_of(&before);
        let standby = standby_of(&before);
        // The three master ids add up to 6.
        let third = MasterId(6 - primary.0 - standby.0);
        let ticket = Some(Ticket { number: 7, secret: [7; 16] });

        // The third master is busy and tells the minion to come back in `wait_ms` (a slot in its
        // connection queue). A minion that abandons the move and is told to move again must get the
        // same slot again.
        let slot_count = if moves { 1 } else { 2 };
        cluster.state().slots.extend(vec![(third, Slot { wait_ms, ticket }); slot_count]);
        let move_request =
            ToMinion::Move { to: Some(third), reason: MoveReason::Asked, within_ms: 10_000 };
        master_by_id(&masters, primary).send(move_request.clone());
        tokio::time::sleep(Duration::from_secs(2)).await;

        // A repeated request does not make the minion connect before its slot.
        master_by_id(&masters, primary).send(move_request);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(
            primary_of(&minion.status()),
            primary,
            "the minion must stay with the old master while it waits"
        );

        // The move completes only if the wait for the slot fits within the move's time limit.
        tokio::time::sleep(Duration::from_secs(3)).await;
        let status = minion.status();
        assert_eq!(
            (primary_of(&status), status.subscribed),
            (if moves { third } else { primary }, true),
            "{wait_ms} ms"
        );
        minion.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn round_trip_times_are_reported_only_to_the_primary_master() {
    let cluster = FakeCluster::new(&[1, 2, 3]);
    let _masters = start_three_masters(&cluster).await;
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1, 2, 3]));
    let primary = primary_of(&wait_until_ready(&minion).await);
    cluster.wait_for("three samples", |state| (state.round_trips.len() >= 3).then_some(())).await;

    // Wait long enough for pings on the standby session too.
    tokio::time::sleep(Duration::from_secs(30)).await;
    let samples = cluster.state().round_trips.clone();
    assert!(
        samples.iter().all(|(master, is_primary, _)| *master == primary && *is_primary),
        "{samples:?}"
    );
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_draining_master_is_left_for_the_second_session() {
    let cluster = FakeCluster::new(&[1, 2]);
    let masters = [cluster.master(1).await, cluster.master(2).await];
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1, 2]));
    let before = wait_until_ready(&minion).await;
    let primary = primary_of(&before);
    let standby = standby_of(&before);
    master_by_id(&masters, primary).send(ToMinion::Move {
        to: None,
        reason: MoveReason::Drain,
        within_ms: 10_000,
    });
    wait_until_attached_to(&minion, standby).await;
    minion.stop().await;
}

/// To fail back is to return to the preferred master, here `home`. That master requests it over the
/// standby session, the idle second session that a minion keeps for failover.
#[tokio::test(start_paused = true)]
async fn a_minion_fails_back_after_a_drain_but_not_after_an_operator_moved_it() {
    let cluster = FakeCluster::new(&[1, 2]);
    let masters = [cluster.master(1).await, cluster.master(2).await];
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1, 2]));
    let home = primary_of(&wait_until_ready(&minion).await);

    // The two master ids add up to 3.
    let other = MasterId(3 - home.0);
    let failback =
        ToMinion::Move { to: Some(home), reason: MoveReason::Failback, within_ms: 10_000 };

    // After its preferred master was drained, the minion obeys that master's request to fail back.
    master_by_id(&masters, home).send(ToMinion::Move {
        to: None,
        reason: MoveReason::Drain,
        within_ms: 10_000,
    });
    wait_until_attached_to(&minion, other).await;
    wait_until_ready(&minion).await;
    let preferred = SessionRole::Standby { primary: other, preferred: true };
    cluster
        .wait_for("a standby session with the preferred master", |state| {
            state.roles.contains(&(home, preferred)).then_some(())
        })
        .await;
    master_by_id(&masters, home).send_to_standbys(failback.clone());
    wait_until_attached_to(&minion, home).await;

    // After an operator has moved it, the minion ignores the request to fail back.
    master_by_id(&masters, home).send(ToMinion::Move {
        to: Some(other),
        reason: MoveReason::Asked,
        within_ms: 10_000,
    });
    wait_until_attached_to(&minion, other).await;
    wait_until_ready(&minion).await;
    master_by_id(&masters, home).send_to_standbys(failback);
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!(primary_of(&minion.status()), other);

    let last_role = cluster
        .state()
        .roles
        .iter()
        .rev()
        .find(|(master, _)| *master == home)
        .map(|(_, role)| *role);
    assert_eq!(last_role, Some(SessionRole::Standby { primary: other, preferred: false }));
    minion.stop().await;
}

/// A minion stores the list of masters that the cluster publishes. It therefore finds the cluster
/// after a restart, even if all masters in its configuration are gone.
#[tokio::test(start_paused = true)]
async fn a_minion_survives_the_replacement_of_every_master_that_it_was_configured_with() {
    let mut cluster = FakeCluster::new(&[1, 2]);
    let mut masters = vec![cluster.master(1).await, cluster.master(2).await];
    let dir = tempfile::tempdir().expect("a directory");
    let config = cluster.config(dir.path(), &[1, 2]);
    let minion = cluster.minion(config.clone());
    wait_until_ready(&minion).await;

    // Replace master 1 with master 3, and then master 2 with master 4.
    for (version, (gone, new)) in (2..).zip([(1, 3), (2, 4)]) {
        masters.push(cluster.master(new).await);
        cluster.publish_master_list(1, version, &[gone + 1, 3, new]);
        tokio::time::sleep(Duration::from_secs(40)).await;
        master_by_id(&masters, MasterId(gone)).kill();
        let has_moved = |status: &Status| {
            status.attached.as_ref().is_some_and(|attached| attached.master != MasterId(gone))
        };
        let wait = minion.wait_for(|status| status.subscribed && has_moved(status));
        tokio::time::timeout(Duration::from_secs(60), wait)
            .await
            .expect("in time")
            .expect("running");
    }

    minion.stop().await;

    // Restart with the old configuration, which names no running master.
    let minion = cluster.minion(config);
    let status = wait_until_ready(&minion).await;
    assert!(
        [3, 4].contains(&primary_of(&status).0) && [3, 4].contains(&standby_of(&status).0),
        "{status:?}"
    );

    let mut job = cluster.job("test.ping", vec![]);
    job.master = MasterId(3);
    master_by_id(&masters, primary_of(&status))
        .offer(&job, &master_by_id(&masters, MasterId(3)).identity);
    assert!(cluster.outcome(job.jid).await.success);
    minion.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_master_is_left_as_soon_as_the_other_session_delivers_the_new_list() {
    for primary_is_removed in [true, false] {
        let cluster = FakeCluster::new(&[1, 2]);
        let masters = [cluster.master(1).await, cluster.master(2).await];
        let dir = tempfile::tempdir().expect("a directory");
        let minion = cluster.minion(cluster.config(dir.path(), &[1, 2]));
        let before = wait_until_ready(&minion).await;
        let stays = if primary_is_removed { standby_of(&before) } else { primary_of(&before) };
        master_by_id(&masters, stays).send(cluster.next_master_list(&[stays.0]));
        master_by_id(&masters, stays).send_to_standbys(cluster.next_master_list(&[stays.0]));

        // The paused clock advances only once the minion has nothing left to do.
        tokio::time::sleep(Duration::from_millis(50)).await;
        let after = minion.status();
        assert!(primary_of(&after) == stays && after.standby.is_none(), "{after:?}");
        minion.stop().await;
    }
}
