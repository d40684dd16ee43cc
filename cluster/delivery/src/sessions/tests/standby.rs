//! Standby sessions: what they get, who sees them, and what becomes of them when they are needed.

use super::*;
use futures::StreamExt;
use saltern_consensus::mesh::presence::Dispatch;
use saltern_wire::session::MoveReason;

impl Scene {
    /// A second session of an accepted minion that works through `primary`.
    async fn open_standby(&self, place: usize, name: &str, primary: u64) -> Minion {
        let role = SessionRole::Standby { primary: MasterId(primary), preferred: false };
        Minion::attach_as(&self.network, place, name, key_of(name), 1, role).await
    }
}

fn is_work(message: &ToMinion) -> bool {
    matches!(message, ToMinion::Grant(_) | ToMinion::Offer(_) | ToMinion::Rekey(_))
}

#[tokio::test(start_paused = true)]
async fn a_standby_session_gets_nothing_and_is_not_in_presence_until_it_is_needed() {
    let scene = Scene::new(2).await;
    let (works, _) = scene.join(0, "web-1").await;
    let mut waits = scene.open_standby(1, "web-1", 1).await;
    assert!(matches!(waits.key_status().await, KeyStatus::Accepted { .. }));

    let jid = scene.submit(0, "*", 60_000).await;
    assert!(waits.quiet(Duration::from_secs(10), is_work).await);
    assert!(waits.ping().await);

    let here = (saltern_wire::api::Presence::Connected, Some(MasterId(1)));
    eventually("it is seen where it works", || scene.presence_of("web-1") == [here, here]).await;
    let counts = scene.masters[1].sessions.roster().counts();
    assert_eq!(counts, Counts { attached: 1, accepted: 0, standby: 1 });

    let refused = waits.call(Call::Accept(vec![jid])).await.1;
    assert_eq!(refused, Err(CallError::NotAccepted), "it makes no calls while it waits");
    drop(works);
    waits.say(ToMaster::Role(SessionRole::Primary { moved: Some(MoveReason::Lost) })).await;
    waits.granted().await;
    assert_eq!(
        waits.offered().await.job.peek().expect("a job").jid,
        jid,
        "what it owes is offered at once"
    );
    assert_eq!(waits.call(Call::Accept(vec![jid])).await.1, Ok(Answer::Done));

    let there = (saltern_wire::api::Presence::Connected, Some(MasterId(2)));
    eventually("it is seen where it works now", || scene.presence_of("web-1") == [there, there])
        .await;
    let moves = scene.masters[1].sessions.moves().counts();
    assert!(moves.contains(&(MoveReason::Lost, 1)), "{moves:?}");
    assert_eq!(
        scene.masters[1].sessions.roster().counts(),
        Counts { attached: 1, accepted: 1, standby: 0 }
    );
}

#[tokio::test(start_paused = true)]
async fn a_session_that_waits_does_not_keep_the_seat_of_a_dead_one_that_it_replaces() {
    let scene = Scene::new(2).await;

    // The link to the first master is a black hole: that one does not know yet that its session is
    // dead.
    let (_dead, _) = scene.join(0, "web-1").await;
    let (_works, _) = scene.join(1, "web-1").await;
    let mut waits = scene.open_standby(0, "web-1", 2).await;
    waits.key_status().await;
    let there = (saltern_wire::api::Presence::Connected, Some(MasterId(2)));
    eventually("it is seen where it works, by all", || {
        scene.presence_of("web-1") == [there, there]
    })
    .await;
    assert_eq!(
        scene.masters[0].sessions.roster().counts(),
        Counts { attached: 1, accepted: 0, standby: 1 }
    );
}

#[tokio::test(start_paused = true)]
async fn a_revoked_key_loses_the_session_that_waits_too() {
    let scene = Scene::new(2).await;
    let (_works, _) = scene.join(0, "web-1").await;
    let mut waits = scene.open_standby(1, "web-1", 1).await;
    waits.key_status().await;
    let delete = |keys| saltern_store::command::KeyCommand::Delete { keys, by: "root".into() };
    scene.masters[0].consensus.decide(delete, &id("web-1"), &key_of("web-1")).expect("deleted");
    assert!(waits.dismissed().await.contains("deleted"));
    eventually("it is gone", || scene.masters[1].sessions.roster().counts() == Counts::default())
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_stranger_has_no_second_session_and_submits_no_key_by_it() {
    let scene = Scene::new(2).await;
    let mut stranger = scene.open_standby(1, "unknown", 1).await;
    assert!(stranger.dismissed().await.contains("only an accepted minion"));
    assert!(scene.masters[0].consensus.replica().tables().key(&id("unknown")).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_session_that_works_does_not_go_back_to_waiting() {
    let scene = Scene::new(2).await;
    let (mut works, _) = scene.join(0, "web-1").await;
    let role = SessionRole::Standby { primary: MasterId(2), preferred: true };
    works.say(ToMaster::Role(role)).await;
    assert!(works.dismissed().await.contains("does not go back"));
}

#[tokio::test(start_paused = true)]
async fn sessions_that_wait_leave_room_behind_the_proxy_that_the_operator_chose() {
    let scene = Scene::behind(2, Settings::default(), 10).await;
    let mut works = Vec::new();
    for number in 0..10 {
        works.push(scene.join(0, &format!("web-{number}")).await);
    }

    let mut waits = Vec::new();
    for number in 0..8 {
        let mut minion = scene.open_standby(1, &format!("web-{number}"), 1).await;
        minion.key_status().await;
        waits.push(minion);
    }

    let mut late = scene.open_standby(1, "web-8", 1).await;
    assert!(
        late.dismissed().await.contains("keeps its places"),
        "a quarter of the ten connections stays free"
    );

    // Two that work come: the second one takes a place that has to be free for those who follow.
    let roster = scene.masters[1].sessions.roster();
    let (_first, _) = scene.join(1, "db-1").await;
    assert_eq!(roster.counts(), Counts { attached: 9, accepted: 1, standby: 8 });

    let (_second, _) = scene.join(1, "db-2").await;
    eventually("one that waits has gone", || {
        roster.counts() == Counts { attached: 9, accepted: 2, standby: 7 }
    })
    .await;
}

impl Minion {
    /// Where it is asked to go, and why.
    async fn asked_to_move(&mut self) -> (Option<MasterId>, MoveReason) {
        let wish = |message| {
            if let ToMinion::Move { to, reason, .. } = message { Some((to, reason)) } else { None }
        };
        self.until(wish).await
    }
}

#[tokio::test(start_paused = true)]
async fn who_is_sent_elsewhere_is_asked_once_and_the_move_is_told_as_one() {
    let scene = Scene::new(2).await;
    let mut events = Box::pin(scene.masters[0].watch.events(None));
    let (mut minion, _) = scene.join(0, "web-1").await;
    let ordinal =
        scene.masters[0].consensus.replica().tables().ordinal_of(&id("web-1")).expect("accepted");
    let stranger = Ordinal(99);
    let to = Some(MasterId(2));
    let verdicts = scene.masters[0].sessions.dispatch(&[ordinal, stranger], to);
    assert_eq!(verdicts, [(ordinal, Dispatch::Asked), (stranger, Dispatch::Absent)]);
    assert_eq!(scene.masters[0].sessions.dispatch(&[ordinal], to), [(ordinal, Dispatch::Asked)]);
    assert_eq!(minion.asked_to_move().await, (to, MoveReason::Asked));
    assert!(
        minion
            .quiet(Duration::from_secs(5), |message| matches!(message, ToMinion::Move { .. }))
            .await,
        "once"
    );

    assert_eq!(
        scene.masters[1].sessions.dispatch(&[ordinal], to),
        [(ordinal, Dispatch::Absent)],
        "it is not there"
    );

    // It reaches the other master, and leaves the first one then.
    let role = SessionRole::Primary { moved: Some(MoveReason::Asked) };
    let mut there = Minion::attach_as(&scene.network, 1, "web-1", key_of("web-1"), 1, role).await;
    there.granted().await;
    drop(minion);
    let here = (saltern_wire::api::Presence::Connected, Some(MasterId(2)));
    eventually("it is seen where it went", || scene.presence_of("web-1") == [here, here]).await;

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
        "it was never away: {tags:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_round_trip_is_seen_at_every_master() {
    let scene = Scene::new(2).await;
    let (mut minion, _) = scene.join(0, "web-1").await;
    minion.say(ToMaster::Ping { sequence: 1, round_trip_us: Some(1_234) }).await;
    let seen = || -> Vec<Option<u64>> {
        let whereabouts = scene.masters.iter().map(|master| master.presence.where_is(&id("web-1")));
        whereabouts.map(|found| found.round_trip_us).collect()
    };
    eventually("both masters know", || seen() == [Some(1_234); 2]).await;
}

#[tokio::test(start_paused = true)]
async fn while_the_minions_of_a_dead_master_change_over_answers_give_way_and_pings_do_not() {
    let scene = Scene::new(1).await;
    let (mut busy, _) = scene.join(0, "busy").await;
    let (mut idle, _) = scene.join(0, "idle").await;
    let jid = scene.submit(0, "busy", 60_000).await;
    busy.offered().await;
    let shared = &scene.masters[0].sessions.shared;
    shared.failover_priority.begin(1_000, shared.io.clock.monotonic());
    let (_, accepted) = busy.call(Call::Accept(vec![jid])).await;
    accepted.expect("what was on its way is answered");
    busy.tell(ToMaster::Ping { sequence: 99, round_trip_us: None }).await;
    let pong = |message: &ToMinion| matches!(message, ToMinion::Pong { .. });
    assert!(busy.quiet(Duration::from_millis(500), pong).await, "nothing more is read from it");

    idle.ping().await;
    for _ in 0..1_000 {
        shared.failover_priority.handle_seated();
    }

    assert!(!busy.quiet(Duration::from_millis(500), pong).await, "all are seated: it goes on");
}
