//! Tests of presence tables that exchange updates, including lost updates and restarted masters.

use super::*;
use Presentness::{Connected, Disconnected, Unknown};
use saltern_wire::Ordinal;

const SECOND: Duration = Duration::from_secs(1);

fn minion(name: &str) -> MinionId {
    MinionId::new(name).expect("an id")
}

fn at(seconds: u64) -> LogicalTime {
    LogicalTime::from_unix_micros(seconds * 1_000_000)
}

/// Returns the session of the minion `name`, which attached at `since` seconds.
fn session_of(name: &str, since: u64) -> AttachedMinion {
    AttachedMinion {
        minion: minion(name),
        ordinal: Ordinal(1),
        since: at(since),
        version: "1".into(),
        round_trip_us: None,
        agent: Default::default(),
    }
}

fn arrived(change: &PresenceChange) -> BTreeSet<MinionId> {
    change.arrived().map(|(minion, _)| minion.clone()).collect()
}

fn lost(change: &PresenceChange) -> BTreeSet<MinionId> {
    change.lost().map(|(minion, _)| minion.clone()).collect()
}

fn moved(change: &PresenceChange) -> Vec<(MinionId, u64, u64)> {
    change.moved().map(|(minion, from, to)| (minion.clone(), from.0, to.0)).collect()
}

/// Returns the empty tables of masters 1 and 2, which have each other as peers.
fn tables() -> [PresenceTable; 2] {
    let masters = BTreeSet::from([MasterId(1), MasterId(2)]);
    let table = |id: u64| {
        let mut table = PresenceTable::new(MasterId(id), id * 10);
        table.set_peers(&masters, Duration::ZERO);
        table
    };
    [table(1), table(2)]
}

/// Delivers one update from `from` to `to`, followed by a full list if the receiver reports a gap.
/// Returns the change that the receiver observed.
fn sync(from: &mut PresenceTable, to: &mut PresenceTable, now: Duration) -> PresenceChange {
    let update = from.poll_update(to.own).expect("a peer");
    let (ack, mut change) = to.handle_update(from.own, update, now);
    from.handle_ack(to.own, Some(ack));

    if ack == PresenceAck::Gap {
        let update = from.poll_update(to.own).expect("a peer");
        assert!(update.is_full_list, "a gap is repaired by a whole list");
        let (ack, second) = to.handle_update(from.own, update, now);
        from.handle_ack(to.own, Some(ack));
        assert_eq!(ack, PresenceAck::Taken);
        change = second;
    }
    change
}

/// Asserts that `table` reports `expected` for the minion `name`: its status, its master's id, and
/// the time of its last attach or detach in seconds.
fn assert_presence(
    table: &PresenceTable,
    name: &str,
    now: Duration,
    expected: (Presentness, Option<u64>, Option<u64>),
) {
    let actual = table.where_is(&minion(name), now);
    let expected = (expected.0, expected.1.map(MasterId), expected.2.map(at));
    assert_eq!((actual.presence, actual.master, actual.since), expected, "{name}");
}

/// Checks that master 2 learns which minions connect to and leave master 1.
///
/// Letters name minions, and `one` and `two` are the tables of masters 1 and 2. `session_of(name,
/// seconds)` is a session that began at that time, and `sync` delivers the updates of one master to
/// the other.
#[test]
fn arrivals_and_departures_reach_the_other_master() {
    let [mut one, mut two] = tables();
    assert_eq!(arrived(&one.attach(session_of("a", 5))).len(), 1);

    // The expected tuples hold the status, the master's id, and the time of the last change in
    // seconds.
    assert_presence(&two, "a", SECOND, (Unknown, None, None));
    assert_eq!(arrived(&sync(&mut one, &mut two, SECOND)), BTreeSet::from([minion("a")]));

    assert_presence(&two, "a", SECOND, (Connected, Some(1), Some(5)));
    assert_eq!(two.coverage(SECOND), Coverage { responsive: 2, all: 2 });

    // After the first full list, an update holds only the changes.
    one.attach(session_of("b", 6));
    one.detach(&minion("a"), at(7));
    let update = one.poll_update(MasterId(2)).expect("a peer");
    assert!(
        !update.is_full_list && update.attached.len() == 1 && update.departed.len() == 1,
        "only what changed: {update:?}"
    );

    let (ack, change) = two.handle_update(MasterId(1), update, SECOND);
    one.handle_ack(MasterId(2), Some(ack));
    assert_eq!(
        (arrived(&change), lost(&change)),
        (BTreeSet::from([minion("b")]), BTreeSet::from([minion("a")]))
    );

    assert_presence(&two, "a", SECOND, (Disconnected, Some(1), Some(7)));
    assert_eq!(two.connected(SECOND), BTreeSet::from([minion("b")]));
}

#[test]
fn a_lost_message_is_noticed_and_repaired() {
    let [mut one, mut two] = tables();
    one.attach(session_of("a", 1));
    sync(&mut one, &mut two, SECOND);
    one.detach(&minion("a"), at(2));

    // The update is lost and gets no response, so the sender follows it with a full list.
    one.poll_update(MasterId(2)).expect("a peer");
    one.handle_ack(MasterId(2), None);
    assert_eq!(lost(&sync(&mut one, &mut two, SECOND)), BTreeSet::from([minion("a")]));

    // The update is lost but the sender believes that it arrived. The receiver detects the gap.
    one.attach(session_of("b", 3));
    one.poll_update(MasterId(2)).expect("a peer");
    one.handle_ack(MasterId(2), Some(PresenceAck::Taken));
    assert_eq!(arrived(&sync(&mut one, &mut two, SECOND)), BTreeSet::from([minion("b")]));
}

#[test]
fn restarted_master_replaces_its_earlier_sessions() {
    let [mut one, mut two] = tables();
    one.attach(session_of("a", 1));
    sync(&mut one, &mut two, SECOND);

    // Master 1 restarts with a new boot id and a different minion.
    let mut restarted = PresenceTable::new(MasterId(1), 11);
    restarted.set_peers(&BTreeSet::from([MasterId(1), MasterId(2)]), Duration::ZERO);
    restarted.attach(session_of("b", 9));
    let change = sync(&mut restarted, &mut two, 2 * SECOND);
    assert_eq!(
        (arrived(&change), lost(&change)),
        (BTreeSet::from([minion("b")]), BTreeSet::from([minion("a")]))
    );

    // A restarted receiver also requests a full list.
    let mut fresh = PresenceTable::new(MasterId(2), 21);
    fresh.set_peers(&BTreeSet::from([MasterId(1), MasterId(2)]), Duration::ZERO);
    restarted.attach(session_of("c", 10));
    sync(&mut restarted, &mut fresh, 3 * SECOND);
    assert_eq!(fresh.connected(3 * SECOND), BTreeSet::from([minion("b"), minion("c")]));
}

/// Checks how master 2 reports the minions of master 1 after master 1 stops sending updates.
///
/// Letters name minions, and `one` and `two` are the tables of masters 1 and 2. `session_of(name,
/// seconds)` is a session that began at that time, and `sync` delivers the updates of one master to
/// the other. `moved` lists each minion with its old and new master.
#[test]
fn a_silent_masters_minions_are_unknown_then_gone_unless_they_turn_up_elsewhere() {
    let [mut one, mut two] = tables();
    one.attach(session_of("a", 1));
    one.attach(session_of("b", 1));
    sync(&mut one, &mut two, SECOND);

    // Master 1 falls silent. Any minion might be attached to it. The expected tuples hold the
    // status, the master's id, and the time of the last change in seconds.
    let silent_at = SECOND + SILENT_AFTER;
    assert_presence(&two, "a", silent_at, (Unknown, Some(1), Some(1)));
    assert_presence(&two, "stranger", silent_at, (Unknown, None, None));
    assert_eq!(two.coverage(silent_at), Coverage { responsive: 1, all: 2 });

    // Minion b moves to master 2.
    let change = two.attach(session_of("b", 8));
    assert_eq!(
        (arrived(&change), moved(&change)),
        (BTreeSet::new(), vec![(minion("b"), 1, 2)]),
        "it moved, which is no arrival"
    );

    assert_presence(&two, "b", silent_at, (Connected, Some(2), Some(8)));
    assert!(two.poll_lost(silent_at, at(9)).is_empty());

    // Once master 1 counts as lost, its remaining minion is disconnected.
    let lost_at = SECOND + LOST_AFTER;
    assert_eq!(lost(&two.poll_lost(lost_at, at(31))), BTreeSet::from([minion("a")]));

    assert_presence(&two, "a", lost_at, (Disconnected, Some(1), Some(31)));
    assert_presence(&two, "stranger", lost_at, (Disconnected, None, None));

    // Master 1 was only cut off. Its next delta is rejected, and its full list restores minion a.
    assert_eq!(arrived(&sync(&mut one, &mut two, lost_at)), BTreeSet::from([minion("a")]));
}

#[test]
fn removed_minions_and_masters_are_forgotten() {
    let [mut one, _] = tables();
    one.attach(session_of("a", 1));
    one.detach(&minion("a"), at(2));
    assert_presence(&one, "a", LOST_AFTER, (Disconnected, Some(1), Some(2)));
    one.forget(|_| false);
    assert_presence(&one, "a", LOST_AFTER, (Disconnected, None, None));
    one.set_peers(&BTreeSet::from([MasterId(1)]), SECOND);
    assert_eq!(one.coverage(SECOND), Coverage { responsive: 1, all: 1 });
    assert!(one.poll_update(MasterId(2)).is_none());
}

/// Checks that merged changes of presence keep only each minion's first and last master. `None`
/// means that the minion is not connected.
#[test]
fn successive_changes_merge_into_their_net_effect() {
    let mut all = PresenceChange::default();
    let one = Some(MasterId(1));
    let two = Some(MasterId(2));

    // Merge three successive changes. Each step is (minion, old master, new master).
    for steps in [
        vec![("a", None, one), ("b", None, one), ("e", one, two)],
        vec![("c", None, one), ("a", one, None), ("d", one, None), ("f", one, None)],
        vec![
            ("d", None, one),
            ("c", one, None),
            ("f", None, two),
            ("e", two, one),
            ("b", one, two),
        ],
    ] {
        let mut change = PresenceChange::default();
        steps.into_iter().for_each(|(name, from, to)| change.note(minion(name), from, to));
        all.merge(change);
    }

    assert_eq!(
        all.arrived().collect::<Vec<_>>(),
        [(&minion("b"), MasterId(2))],
        "a minion that connected and disconnected again has not arrived"
    );
    assert_eq!(lost(&all), BTreeSet::new(), "a minion that reconnected is not lost");
    assert_eq!(moved(&all), [(minion("f"), 1, 2)], "reconnecting elsewhere is a move");
}

#[test]
fn moving_minion_stays_connected_and_each_master_sees_one_move() {
    let [mut one, mut two] = tables();
    one.attach(session_of("a", 1));
    sync(&mut one, &mut two, SECOND);

    // The minion attaches to master 2 before it detaches from master 1.
    assert_eq!(moved(&two.attach(session_of("a", 5))), [(minion("a"), 1, 2)]);
    assert!(sync(&mut two, &mut one, SECOND).is_empty(), "it is still here");
    assert_eq!(moved(&one.detach(&minion("a"), at(6))), [(minion("a"), 1, 2)]);
    assert!(sync(&mut one, &mut two, SECOND).is_empty(), "that was known");
    assert_presence(&one, "a", SECOND, (Connected, Some(2), Some(5)));
}

#[test]
fn round_trip_is_sent_only_if_it_differs_and_is_not_a_presence_change() {
    let [mut one, mut two] = tables();
    one.attach(session_of("a", 1));
    sync(&mut one, &mut two, SECOND);

    let round_trip = |table: &PresenceTable| table.where_is(&minion("a"), SECOND).round_trip_us;
    for (measured, is_sent, expected) in [
        (400, true, 400),
        (1_900, false, 400),
        (30_000, true, 30_000),
        (33_000, false, 30_000),
        (20_000, true, 20_000),
    ] {
        one.note_round_trip(&minion("a"), measured);
        assert_eq!(!one.peers_with_unsent_changes().is_empty(), is_sent, "{measured} us");
        assert!(sync(&mut one, &mut two, SECOND).is_empty(), "no minion moved");
        assert_eq!((round_trip(&one), round_trip(&two)), (Some(expected), Some(expected)));
    }

    one.note_round_trip(&minion("stranger"), 5);
    assert_eq!(one.peers_with_unsent_changes(), []);
}

/// Checks the departure time of a minion that leaves two masters at once, as a cloned one does.
/// Each master still knows of the other's session when its own ends.
#[test]
fn a_minion_that_leaves_two_masters_has_a_departure_time() {
    let [mut one, mut two] = tables();
    one.attach(session_of("a", 5));
    two.attach(session_of("a", 6));
    sync(&mut one, &mut two, SECOND);
    sync(&mut two, &mut one, SECOND);

    one.detach(&minion("a"), at(7));
    two.detach(&minion("a"), at(7));
    sync(&mut one, &mut two, SECOND);
    sync(&mut two, &mut one, SECOND);

    assert_presence(&one, "a", SECOND, (Disconnected, Some(2), Some(7)));
    assert_presence(&two, "a", SECOND, (Disconnected, Some(1), Some(7)));
}

#[test]
fn a_reboot_that_is_announced_just_before_the_departure_reaches_the_other_master() {
    let [mut one, mut two] = tables();
    one.attach(session_of("a", 5));
    sync(&mut one, &mut two, SECOND);

    let reboot = Some((saltern_wire::JobId::mint(at(6), 0), 600_000));
    one.note_agent(&minion("a"), &AgentReport { reboot, ..AgentReport::default() });
    one.detach(&minion("a"), at(7));
    sync(&mut one, &mut two, SECOND);

    assert_eq!(two.where_is(&minion("a"), SECOND).reboot, reboot);
}

#[test]
fn a_stock_minion_on_all_masters_arrives_once_and_never_moves() {
    let [mut first, mut second] = tables();
    let web = minion("web");
    let mut session = session_of("web", 1);
    session.agent.stock = Some(StockReport::default());

    first.attach(session.clone());
    assert_eq!(arrived(&sync(&mut first, &mut second, SECOND)), [web.clone()].into());
    assert!(second.attach(session).is_empty());
    assert_eq!(second.stock_reports(&web, SECOND).len(), 2);
    assert_eq!(second.connected(SECOND).len(), 1);

    assert!(second.detach(&web, at(2)).is_empty());
    first.detach(&web, at(3));
    assert_eq!(lost(&sync(&mut first, &mut second, SECOND)), [web].into());
}

#[test]
fn a_table_is_complete_only_since_its_peers_were_last_silent() {
    let [mut one, mut two] = tables();
    assert_eq!(one.complete_for(SECOND), None);

    sync(&mut two, &mut one, SECOND);
    sync(&mut two, &mut one, 2 * SECOND);
    assert_eq!(one.complete_for(3 * SECOND), Some(2 * SECOND));
    assert_eq!(one.complete_for(100 * SECOND), None);

    sync(&mut two, &mut one, 100 * SECOND);
    assert_eq!(one.complete_for(101 * SECOND), Some(SECOND));
}
