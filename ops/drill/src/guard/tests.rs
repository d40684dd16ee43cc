//! Tests the conditions under which the guard aborts a drill.

use super::*;
use crate::note::OperationOutcome;

/// Returns a guard (which decides when to abort a drill) in the phase in which faults are injected.
/// The scenario fills the disk of m3, and `below_quorum` is whether it may break the quorum on
/// purpose.
fn guard(below_quorum: bool) -> Guard {
    let mut guard = Guard::new(GuardLimits {
        write_gap_ms: 4_000,
        error_percent: 5,
        error_s: 10,
        free_space_percent_min: 100,
        below_quorum,
        disks: ["m3".to_owned()].into(),
    });

    guard.handle_note(&Note::Phase { at_ms: 0, phase: Phase::Injection });
    guard
}

/// Returns the note of a test write at time `at` that was acknowledged or refused.
fn write(at: u64, succeeded: bool) -> Note {
    let end = if succeeded {
        OperationOutcome::Done
    } else {
        OperationOutcome::Refused("no quorum".into())
    };
    Note::Write {
        master: "m1".into(),
        began_ms: at,
        ended_ms: at,
        value: at,
        end,
        entry: succeeded.then_some(at),
    }
}

/// Returns the note of a status in which the master `by` reaches only the `reachable` ones of three
/// voters.
fn status(at_ms: u64, by: &str, reachable: &[&str]) -> Note {
    let member = |name: &&str| {
        let member = ObservedMember {
            reachable: reachable.contains(name),
            votes: true,
            lag: None,
            quarantined: false,
        };
        ((*name).to_owned(), member)
    };

    let members = ["m1", "m2", "m3"].iter().map(member).collect();
    Note::Status { at_ms, by: by.into(), leader: None, term: 1, quorum: true, members }
}

fn downed(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[test]
fn aborts_when_writes_pause_for_more_than_twice_the_objective() {
    let mut guard = guard(false);
    guard.handle_note(&write(1_000, true));
    guard.handle_time(9_000, &downed(&["m1"]));
    assert_eq!(guard.reason(), None, "a pause of exactly twice the objective is tolerated");

    guard.handle_time(9_001, &downed(&["m1"]));
    assert_eq!(guard.reason(), Some(&AbortReason::WriteGap { gap_ms: 8_001, objective_ms: 4_000 }));
    guard.handle_note(&write(9_100, true));
    guard.handle_interrupt();
    assert!(matches!(guard.reason(), Some(AbortReason::WriteGap { .. })), "the first reason stays");
}

/// The guard decides when to abort a drill (a planned fault test). Checks that it tolerates failing
/// writes while a fault is active, but not for ten seconds afterwards. Times are in milliseconds.
#[test]
fn aborts_on_sustained_errors_only_during_recovery() {
    let below_quorum_allowed = false;
    let mut guard = guard(below_quorum_allowed);

    // Every second write fails throughout this test. During injection that is tolerated.
    for at in (0..20_000).step_by(100) {
        guard.handle_note(&write(at, at % 200 == 0));
        guard.handle_time(at, &downed(&["m1"]));
    }

    assert_eq!(guard.reason(), None, "errors are expected while a fault is active");

    // During recovery it is tolerated for less than ten seconds, and then aborts the drill.
    guard.handle_note(&Note::Phase { at_ms: 20_000, phase: Phase::Recovery });
    for at in (20_000..29_900).step_by(100) {
        guard.handle_note(&write(at, at % 200 == 0));
        guard.handle_time(at, &downed(&[]));
        assert_eq!(guard.reason(), None, "at {at}");
    }

    for at in (29_900..32_000).step_by(100) {
        guard.handle_note(&write(at, at % 200 == 0));
        guard.handle_time(at, &downed(&[]));
    }

    // `most` is the highest tolerated error rate, in percent.
    assert!(
        matches!(guard.reason(), Some(AbortReason::Errors { seconds: 10, most: 5, .. })),
        "{:?}",
        guard.reason()
    );
}

#[test]
fn short_bursts_of_errors_do_not_abort() {
    let read = |at: u64, succeeded: bool| {
        let end = if succeeded {
            OperationOutcome::Done
        } else {
            OperationOutcome::Unknown("silent".into())
        };
        Note::Read { master: "m2".into(), began_ms: at, ended_ms: at, value: 0, end }
    };
    let mut guard = guard(false);
    guard.handle_note(&Note::Phase { at_ms: 0, phase: Phase::Recovery });

    for at in (0..60_000).step_by(100) {
        guard.handle_note(&write(at, true));
        // Eight seconds of errors, then four without.
        guard.handle_note(&read(at, at % 12_000 >= 8_000));
        guard.handle_time(at, &downed(&[]));
        assert_eq!(guard.reason(), None, "at {at}");
    }
}

/// The guard decides when to abort a drill (a planned fault test). Checks that it aborts if a
/// failure that the drill did not cause leaves no majority.
///
/// `status` takes the time in milliseconds, the reporting master and the masters that it reaches.
#[test]
fn aborts_when_an_unplanned_failure_breaks_the_quorum() {
    let below_quorum_allowed = false;
    let mut guard = guard(below_quorum_allowed);

    // The drill has taken m1 down, and m2 and m3 still form a majority.
    guard.handle_note(&write(900, true));
    guard.handle_note(&status(1_000, "m2", &["m2", "m3"]));
    guard.handle_time(1_000, &downed(&["m1"]));
    assert_eq!(guard.reason(), None, "the drill took m1 down on purpose");

    // A master that is cut off reaches only itself, which reveals nothing about the others.
    guard.handle_note(&status(1_100, "m1", &["m1"]));
    guard.handle_time(1_100, &downed(&["m1"]));
    assert_eq!(guard.reason(), None);

    // Now m3 fails too. The guard aborts once that has lasted for three seconds.
    guard.handle_note(&status(1_200, "m2", &["m2"]));
    guard.handle_time(1_200, &downed(&["m1"]));
    assert_eq!(guard.reason(), None, "one late answer is no outage");

    guard.handle_note(&status(4_200, "m2", &["m2"]));
    guard.handle_time(4_200, &downed(&["m1"]));
    let Some(AbortReason::Quorum { healthy: 1, voters: 3, majority: 2, missing }) = guard.reason()
    else {
        panic!("{:?}", guard.reason())
    };

    assert_eq!(missing, &["m1", "m3"]);

    // The same failures do not abort a scenario that breaks the quorum on purpose.
    let below_quorum_allowed = true;
    let mut tolerant_guard = self::guard(below_quorum_allowed);
    tolerant_guard.handle_note(&write(900, true));
    for at in [1_200, 4_200] {
        tolerant_guard.handle_note(&status(at, "m2", &["m2"]));
        tolerant_guard.handle_time(at, &downed(&["m1"]));
    }

    assert_eq!(tolerant_guard.reason(), None, "the loss of the quorum is the scenario");
}

/// The guard decides when to abort a drill (a planned fault test). Checks that signs of diverged
/// replicated state abort it, even in a scenario that may lose the quorum.
#[test]
fn aborts_on_differing_state_hashes_or_a_quarantined_master() {
    let hash = |master: &str, entry, hash: &str| Note::Hash {
        at_ms: 1,
        master: master.into(),
        entry,
        hash: hash.into(),
    };

    // Hashes are compared only if they belong to the same log index.
    let below_quorum_allowed = true;
    let mut guard = guard(below_quorum_allowed);
    guard.handle_note(&hash("m1", 7, "aa"));
    guard.handle_note(&hash("m2", 8, "bb"));
    guard.handle_note(&hash("m2", 7, "aa"));
    assert_eq!(guard.reason(), None);

    guard.handle_note(&hash("m3", 7, "ac"));
    assert_eq!(
        guard.reason(),
        Some(&AbortReason::StateMismatch { one: "m1".into(), other: "m3".into(), entry: 7 })
    );

    // A quarantined member in any master's status aborts the drill too.
    let mut guard = self::guard(below_quorum_allowed);
    let Note::Status { mut members, .. } = status(1, "m1", &["m1"]) else { panic!() };
    members.insert(
        "m9".into(),
        ObservedMember { reachable: false, votes: true, lag: None, quarantined: true },
    );

    guard.handle_note(&Note::Status {
        at_ms: 1,
        by: "m1".into(),
        leader: None,
        term: 1,
        quorum: true,
        members,
    });

    assert_eq!(guard.reason(), Some(&AbortReason::Quarantine("m9".into())));
}

#[test]
fn aborts_on_low_disk_space_unless_the_scenario_fills_that_disk() {
    let free_space =
        |master: &str, percent| Note::FreeSpace { at_ms: 1, master: master.into(), percent };
    let mut guard = guard(false);
    guard.handle_note(&free_space("m3", 7));
    guard.handle_note(&free_space("m1", 100));
    assert_eq!(guard.reason(), None);

    guard.handle_note(&free_space("m1", 99));
    assert_eq!(
        guard.reason(),
        Some(&AbortReason::LowDiskSpace { master: "m1".into(), percent: 99, least: 100 })
    );
}

#[test]
fn abort_reasons_have_messages_with_their_figures() {
    let quorum = AbortReason::Quorum {
        healthy: 1,
        voters: 3,
        majority: 2,
        missing: vec!["m1".into(), "m3".into()],
    };

    let hashes = AbortReason::StateMismatch { one: "m1".into(), other: "m3".into(), entry: 7 };
    for (reason, expected) in [
        (
            AbortReason::WriteGap { gap_ms: 9, objective_ms: 4 },
            "no write was acknowledged for 9 ms, which is more than twice the scenario's objective \
             of 4 ms",
        ),
        (quorum, "too few voters are healthy: 1 of 3, and a majority is 2 (unhealthy: m1, m3)"),
        (
            hashes,
            "masters m1 and m3 have different cluster state at log index 7, which indicates a bug \
             or corrupt data",
        ),
        (
            AbortReason::Undo("m2 is silent".into()),
            "cannot confirm that the drill's changes were undone: m2 is silent",
        ),
        (AbortReason::Action("x".into()), "a step of the drill scenario failed: x"),
        (
            AbortReason::Steady("m2 is silent".into()),
            "the cluster was unhealthy before any fault was injected: m2 is silent",
        ),
        (AbortReason::Operator, "the operator interrupted the drill"),
    ] {
        let message = reason.to_string();
        assert!(message.contains(expected), "{message}");
    }
}
