//! Simulates schedules, beacons and a returner while leaders fail, clocks jump and a minion is cut
//! off.

use crate::support::run_seeds;
use saltern_sim::parallel::check_determinism;
use saltern_sim::{Nemesis, Options};

/// The three seeds are an ordinary day and both nights in which daylight saving time changes.
#[test]
fn each_occurrence_runs_once_or_is_recorded_as_skipped() {
    let volume = run_seeds(Nemesis::Schedules, 1..=3, 6);
    assert!(
        volume.leader_changes > 0
            && volume.clock_jumps >= 10
            && volume.occurrences > 100
            && volume.skips > 0
            && volume.deliveries > 500,
        "{volume}"
    );
}

/// With the first seed all beacon events fit into the minion's outbox, and with the second they do
/// not. Each of the two minions has 120 scheduled runs in an hour.
#[test]
fn a_minion_that_is_cut_off_for_an_hour_delivers_each_result_and_kept_beacon_event_once() {
    let kept = run_seeds(Nemesis::Outage, 1..=1, 6);
    assert!(kept.occurrences >= 240 && kept.dropped == 0, "{kept}");

    let overflowed = run_seeds(Nemesis::Outage, 2..=2, 6);
    assert!(overflowed.occurrences >= 240 && overflowed.dropped > 0, "{overflowed}");
}

#[test]
fn the_same_seed_gives_the_same_scheduled_runs() {
    let options = Options { faults: 2, ..Options::new(Nemesis::Schedules, 1) };
    let differences = check_determinism(&[options]);
    assert!(differences.is_empty(), "{differences:#?}");
}
