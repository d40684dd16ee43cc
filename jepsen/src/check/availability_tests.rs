//! Tests that outages are measured from a fault until work resumes, and are attributed to the fault
//! that caused them.

use super::availability::{kind, measure};
use saltern_fleet::measure::Spread;
use saltern_history::{Op, Operation};
use std::collections::BTreeMap;

/// Returns a successful operation with the given start and end in milliseconds.
fn operation(op: Op, begun_ms: u64, ended_ms: u64) -> Operation {
    let begun_ns = begun_ms * 1_000_000;
    let ended_ns = ended_ms as i64 * 1_000_000;
    Operation { process: "client".into(), op, ok: true, revision: 1, begun_ns, ended_ns }
}

/// Returns a write that is acknowledged at `at_ms`.
fn write(at_ms: u64) -> Operation {
    operation(Op::SetRegister { register: "a".into(), value: at_ms }, at_ms - 1, at_ms)
}

fn strike(description: &str, victims: &[&str], at_ms: u64) -> Operation {
    let victims = victims.iter().map(|name| (*name).to_owned()).collect();
    operation(Op::Strike { strike: description.into(), victims }, at_ms, at_ms)
}

#[test]
fn percentiles_are_values_that_occurred() {
    assert_eq!(Spread::of(&[]), None);
    assert_eq!(Spread::of(&[7]), Some(Spread { count: 1, p50: 7, p90: 7, p99: 7, max: 7 }));
    let values: Vec<u64> = (1..=200).rev().collect();
    assert_eq!(
        Spread::of(&values),
        Some(Spread { count: 200, p50: 100, p90: 180, p99: 198, max: 200 })
    );
}

#[test]
fn a_kind_is_the_words_before_the_first_host_name() {
    for (description, expected) in [
        ("kill master-1", "kill"),
        ("log.sync.after=abort@1 Running", "log.sync.after"),
        ("kill the leader: m", "kill the leader"),
    ] {
        assert_eq!(kind(description), expected);
    }
}

#[test]
fn gaps_last_from_a_fault_until_work_resumes() {
    let leads =
        |name: &str, term, at_ms| operation(Op::Leads { master: name.into(), term }, at_ms, at_ms);
    let attached = |name: Option<&str>, at_ms| {
        operation(Op::Works { minion: "m".into(), master: name.map(str::to_owned) }, at_ms, at_ms)
    };

    // The leader is killed at 1,000 ms. Writes resume at 1,600 ms, and the minion finds a new
    // master at 1,900 ms.
    let mut history =
        vec![leads("master-1", 1, 0), attached(Some("master-1"), 5), attached(None, 1_300)];
    history
        .extend([attached(Some("master-2"), 1_900), strike("kill master-1", &["master-1"], 1_000)]);
    history.push(leads("master-2", 2, 1_650));
    history.extend((1..=100).map(|step| write(step * 10)));
    history.extend((160..=300).map(|step| write(step * 10)));

    let measured = measure(&history);
    assert_eq!(measured.write_gaps_ms, BTreeMap::from([("kill".to_owned(), vec![600])]));
    assert_eq!((measured.leaders, measured.failover_gaps_ms), (1, vec![600]));
    assert_eq!(measured.minion_gaps_ms, BTreeMap::from([("kill".to_owned(), vec![900])]));
    assert_eq!(measured.minions_left, BTreeMap::new());
}

#[test]
fn a_minion_gap_after_a_later_fault_is_not_attributed_to_an_earlier_one() {
    let attached = |name: Option<&str>, at_ms| {
        operation(Op::Works { minion: "m".into(), master: name.map(str::to_owned) }, at_ms, at_ms)
    };
    let mut history = vec![
        attached(Some("master-1"), 5),
        attached(None, 9_100),
        attached(Some("master-2"), 9_400),
    ];
    history.extend([strike("clock", &["master-1"], 1_000), strike("kill", &["master-1"], 9_000)]);
    assert_eq!(measure(&history).minion_gaps_ms, BTreeMap::from([("kill".to_owned(), vec![400])]));
}

#[test]
fn a_write_gap_after_a_later_fault_is_not_attributed_to_an_earlier_one() {
    let mut history = vec![
        strike("kill a follower: f", &["f"], 1_000),
        strike("kill the leader: l", &["l"], 2_000),
    ];
    history.extend((1..=199).map(|step| write(step * 10)).chain([write(2_700), write(2_710)]));
    let gaps =
        [("kill a follower".to_owned(), vec![10]), ("kill the leader".to_owned(), vec![700])];
    assert_eq!(measure(&history).write_gaps_ms, BTreeMap::from(gaps));

    // If nothing was written between two faults, the gap counts for both.
    history.retain(|operation| !(1_001..2_000).contains(&(operation.begun_ns / 1_000_000)));
    assert_eq!(measure(&history).write_gaps_ms["kill a follower"], [1_700]);
}

/// Checks that every forced failover counts as a gap in the writes, but that only a kill of the
/// leader alone counts in the two separate statistics for that case.
///
/// All times are in milliseconds. `strike` records a fault from its description, its victims and
/// its time.
#[test]
fn killing_only_the_leader_is_measured_apart_from_other_failovers() {
    let masters = ["m1", "m2", "m3"];
    let leads =
        |name: &str, term, at_ms| operation(Op::Leads { master: name.into(), term }, at_ms, at_ms);
    let attached = |name: Option<&str>, at_ms| {
        operation(Op::Works { minion: "m".into(), master: name.map(str::to_owned) }, at_ms, at_ms)
    };

    // Writes succeed every 10 ms, except from each fault until a new leader is elected.
    let spans_with_leader = [1..=1_000_u64, 1_500..=20_000, 28_000..=40_000, 44_000..=60_000];
    let mut history: Vec<Operation> =
        spans_with_leader.into_iter().flat_map(|span| span.step_by(10).map(write)).collect();
    history.extend([
        leads("m1", 1, 0),
        leads("m2", 2, 1_500),
        leads("m3", 3, 28_000),
        leads("m2", 4, 44_000),
    ]);

    // The minion loses its master after each fault and attaches to the new leader.
    history.extend([attached(Some("m1"), 5), attached(None, 1_050), attached(Some("m2"), 1_300)]);
    history.extend([
        attached(None, 20_010),
        attached(Some("m3"), 27_000),
        attached(None, 40_010),
        attached(Some("m2"), 43_000),
    ]);

    // All three faults force a failover, but only the first kills the leader alone.
    history.push(strike("kill the leader: m1", &["m1"], 1_000));
    history.push(strike("power loss of all: m1", &masters, 20_000));
    history.push(strike("kill a minority: m3", &["m3", "m1"], 40_000));

    let measured = measure(&history);
    assert_eq!(measured.failover_gaps_ms, [500, 8_000, 4_000]);
    assert_eq!(measured.leader_killed_write_gaps_ms, [500]);
    assert_eq!(measured.master_killed_minion_gaps_ms, [300]);
}

/// Checks that the recovery from a fault that stopped all masters is measured from the start of the
/// last master to the next acknowledged write.
///
/// All times are in milliseconds. `strike` records a fault, whose description tells whether it
/// stopped all masters.
#[test]
fn the_first_write_after_every_master_was_started_is_measured() {
    let masters = ["master-1", "master-2", "master-3"];
    let recovery_ms_after = |description: &str| {
        // One write is acknowledged just before the fault, one while the masters are restarting,
        // and one after the last master has started (at 1,900 ms).
        let mut history =
            vec![write(199), strike(description, &masters, 200), write(1_500), write(3_000)];
        for (index, master) in masters.into_iter().enumerate() {
            let started = 900 + 500 * index as u64;
            history.push(operation(
                Op::Restart { member: master.into(), cause: None },
                started,
                5_000,
            ));

            // The measurement learns the names of the masters from their final reads.
            let keys = Op::FinalKeys { keys: BTreeMap::new() };
            history.push(Operation { process: master.into(), ..operation(keys, 9_000, 9_000) });
        }
        measure(&history).whole_cluster_ms
    };

    assert_eq!(
        recovery_ms_after("power loss of all: them"),
        [1_100],
        "recovery counts from the last master's start, not from when it first responds"
    );
    assert_eq!(recovery_ms_after("kill all: them"), [1_100]);
    assert_eq!(
        recovery_ms_after("quorum lost: 2 disks are gone"),
        [] as [u64; 0],
        "a fault that did not stop all masters is not measured"
    );
}
