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

fn seat(name: &str, since: u64) -> Seat {
    Seat {
        minion: minion(name),
        ordinal: Ordinal(1),
        since: at(since),
        version: "1".into(),
        round_trip_us: None,
        agent: Default::default(),
    }
}

fn new(change: &Change) -> BTreeSet<MinionId> {
    change.new().map(|(minion, _)| minion.clone()).collect()
}

fn lost(change: &Change) -> BTreeSet<MinionId> {
    change.lost().map(|(minion, _)| minion.clone()).collect()
}

fn moved(change: &Change) -> Vec<(MinionId, u64, u64)> {
    change.moved().map(|(minion, from, to)| (minion.clone(), from.0, to.0)).collect()
}

/// Returns the empty tables of masters 1 and 2, which have each other as peers.
fn tables() -> [Table; 2] {
    let masters = BTreeSet::from([MasterId(1), MasterId(2)]);
    let table = |id: u64| {
        let mut table = Table::new(MasterId(id), id * 10);
        table.set_peers(&masters, Duration::ZERO);
        table
    };
    [table(1), table(2)]
}

/// Delivers one update from `from` to `to`, followed by a full list if the receiver reports a gap.
/// Returns the change that the receiver observed.
fn tell(from: &mut Table, to: &mut Table, now: Duration) -> Change {
    let update = from.poll_update(to.own).expect("a peer");
    let (ack, mut change) = to.handle_update(from.own, update, now);
    from.handle_heard(to.own, Some(ack));

    if ack == Heard::Gap {
        let update = from.poll_update(to.own).expect("a peer");
        assert!(update.whole, "a gap is repaired by a whole list");
        let (ack, second) = to.handle_update(from.own, update, now);
        from.handle_heard(to.own, Some(ack));
        assert_eq!(ack, Heard::Taken);
        change = second;
    }
    change
}

/// Asserts that `table` reports `expected` for the minion `name`: its status, its master's id, and
/// the time of its last attach or detach in seconds.
fn check(
    table: &Table,
    name: &str,
    now: Duration,
    expected: (Presentness, Option<u64>, Option<u64>),
) {
    let found = table.where_is(&minion(name), now);
    let expected = (expected.0, expected.1.map(MasterId), expected.2.map(at));
    assert_eq!((found.presence, found.master, found.since), expected, "{name}");
}

#[test]
fn who_comes_and_goes_at_one_master_is_known_at_the_other() {
    let [mut one, mut two] = tables();
    assert_eq!(new(&one.attach(seat("a", 5))).len(), 1);

    check(&two, "a", SECOND, (Unknown, None, None));
    assert_eq!(new(&tell(&mut one, &mut two, SECOND)), BTreeSet::from([minion("a")]));

    check(&two, "a", SECOND, (Connected, Some(1), Some(5)));
    assert_eq!(two.coverage(SECOND), Coverage { heard: 2, all: 2 });

    // After the first full list, an update holds only the changes.
    one.attach(seat("b", 6));
    one.detach(&minion("a"), at(7));
    let update = one.poll_update(MasterId(2)).expect("a peer");
    assert!(
        !update.whole && update.attached.len() == 1 && update.departed.len() == 1,
        "only what changed: {update:?}"
    );

    let (ack, change) = two.handle_update(MasterId(1), update, SECOND);
    one.handle_heard(MasterId(2), Some(ack));
    assert_eq!(
        (new(&change), lost(&change)),
        (BTreeSet::from([minion("b")]), BTreeSet::from([minion("a")]))
    );

    check(&two, "a", SECOND, (Disconnected, Some(1), Some(7)));
    assert_eq!(two.connected(SECOND), BTreeSet::from([minion("b")]));
}

#[test]
fn a_lost_message_is_noticed_and_repaired() {
    let [mut one, mut two] = tables();
    one.attach(seat("a", 1));
    tell(&mut one, &mut two, SECOND);
    one.detach(&minion("a"), at(2));

    // The update is lost and gets no response, so the sender follows it with a full list.
    one.poll_update(MasterId(2)).expect("a peer");
    one.handle_heard(MasterId(2), None);
    assert_eq!(lost(&tell(&mut one, &mut two, SECOND)), BTreeSet::from([minion("a")]));

    // The update is lost but the sender believes that it arrived. The receiver detects the gap.
    one.attach(seat("b", 3));
    one.poll_update(MasterId(2)).expect("a peer");
    one.handle_heard(MasterId(2), Some(Heard::Taken));
    assert_eq!(new(&tell(&mut one, &mut two, SECOND)), BTreeSet::from([minion("b")]));
}

#[test]
fn a_restarted_master_replaces_what_it_said_before() {
    let [mut one, mut two] = tables();
    one.attach(seat("a", 1));
    tell(&mut one, &mut two, SECOND);

    // Master 1 restarts with a new boot id and a different minion.
    let mut restarted = Table::new(MasterId(1), 11);
    restarted.set_peers(&BTreeSet::from([MasterId(1), MasterId(2)]), Duration::ZERO);
    restarted.attach(seat("b", 9));
    let change = tell(&mut restarted, &mut two, 2 * SECOND);
    assert_eq!(
        (new(&change), lost(&change)),
        (BTreeSet::from([minion("b")]), BTreeSet::from([minion("a")]))
    );

    // A restarted receiver also requests a full list.
    let mut fresh = Table::new(MasterId(2), 21);
    fresh.set_peers(&BTreeSet::from([MasterId(1), MasterId(2)]), Duration::ZERO);
    restarted.attach(seat("c", 10));
    tell(&mut restarted, &mut fresh, 3 * SECOND);
    assert_eq!(fresh.connected(3 * SECOND), BTreeSet::from([minion("b"), minion("c")]));
}

#[test]
fn a_silent_masters_minions_are_unknown_then_gone_unless_they_turn_up_elsewhere() {
    let [mut one, mut two] = tables();
    one.attach(seat("a", 1));
    one.attach(seat("b", 1));
    tell(&mut one, &mut two, SECOND);

    // Master 1 falls silent. Any minion might be attached to it.
    let silent_at = SECOND + SILENT_AFTER;
    check(&two, "a", silent_at, (Unknown, Some(1), Some(1)));
    check(&two, "stranger", silent_at, (Unknown, None, None));
    assert_eq!(two.coverage(silent_at), Coverage { heard: 1, all: 2 });

    // Minion b moves to master 2.
    let change = two.attach(seat("b", 8));
    assert_eq!(
        (new(&change), moved(&change)),
        (BTreeSet::new(), vec![(minion("b"), 1, 2)]),
        "it moved, which is no arrival"
    );

    check(&two, "b", silent_at, (Connected, Some(2), Some(8)));
    assert!(two.poll_lost(silent_at, at(9)).is_empty());

    // Once master 1 counts as lost, its remaining minion is disconnected.
    let lost_at = SECOND + LOST_AFTER;
    assert_eq!(lost(&two.poll_lost(lost_at, at(31))), BTreeSet::from([minion("a")]));

    check(&two, "a", lost_at, (Disconnected, Some(1), Some(31)));
    check(&two, "stranger", lost_at, (Disconnected, None, None));

    // Master 1 was only cut off. Its next delta is rejected, and its full list restores minion a.
    assert_eq!(new(&tell(&mut one, &mut two, lost_at)), BTreeSet::from([minion("a")]));
}

#[test]
fn what_no_longer_counts_is_forgotten() {
    let [mut one, _] = tables();
    one.attach(seat("a", 1));
    one.detach(&minion("a"), at(2));
    check(&one, "a", LOST_AFTER, (Disconnected, Some(1), Some(2)));
    one.forget(|_| false);
    check(&one, "a", LOST_AFTER, (Disconnected, None, None));
    one.set_peers(&BTreeSet::from([MasterId(1)]), SECOND);
    assert_eq!(one.coverage(SECOND), Coverage { heard: 1, all: 1 });
    assert!(one.poll_update(MasterId(2)).is_none());
}

#[test]
fn what_changes_within_a_moment_is_one_change() {
    let mut all = Change::default();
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
        let mut change = Change::default();
        steps.into_iter().for_each(|(name, from, to)| change.note(minion(name), from, to));
        all.amend(change);
    }

    assert_eq!(
        all.new().collect::<Vec<_>>(),
        [(&minion("b"), MasterId(2))],
        "who came and left again did neither"
    );
    assert_eq!(lost(&all), BTreeSet::new(), "who left and came back did neither");
    assert_eq!(moved(&all), [(minion("f"), 1, 2)], "who left and came back elsewhere moved");
}

#[test]
fn a_minion_that_moves_is_never_away_and_moves_once_at_every_master() {
    let [mut one, mut two] = tables();
    one.attach(seat("a", 1));
    tell(&mut one, &mut two, SECOND);

    // The minion attaches to master 2 before it detaches from master 1.
    assert_eq!(moved(&two.attach(seat("a", 5))), [(minion("a"), 1, 2)]);
    assert!(tell(&mut two, &mut one, SECOND).is_empty(), "it is still here");
    assert_eq!(moved(&one.detach(&minion("a"), at(6))), [(minion("a"), 1, 2)]);
    assert!(tell(&mut one, &mut two, SECOND).is_empty(), "that was known");
    check(&one, "a", SECOND, (Connected, Some(2), Some(5)));
}

#[test]
fn a_round_trip_is_told_once_it_says_something_new_and_is_no_change() {
    let [mut one, mut two] = tables();
    one.attach(seat("a", 1));
    tell(&mut one, &mut two, SECOND);

    let round_trip = |table: &Table| table.where_is(&minion("a"), SECOND).round_trip_us;
    for (measured, is_sent, expected) in [
        (400, true, 400),
        (1_900, false, 400),
        (30_000, true, 30_000),
        (33_000, false, 30_000),
        (20_000, true, 20_000),
    ] {
        one.note_round_trip(&minion("a"), measured);
        assert_eq!(!one.owing().is_empty(), is_sent, "{measured} us");
        assert!(tell(&mut one, &mut two, SECOND).is_empty(), "no minion moved");
        assert_eq!((round_trip(&one), round_trip(&two)), (Some(expected), Some(expected)));
    }

    one.note_round_trip(&minion("stranger"), 5);
    assert_eq!(one.owing(), []);
}
