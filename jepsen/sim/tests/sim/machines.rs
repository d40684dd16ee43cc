//! Simulates the creation and destruction of machines while leaders and cloud minions fail.

use crate::support::run_seeds;
use saltern_sim::Nemesis;

#[test]
fn no_machine_is_doubled_or_leaked_and_no_key_is_left() {
    let volume = run_seeds(Nemesis::Machines, 1..=1, 6);
    assert!(volume.leader_changes >= 3 && volume.instances >= 5, "{volume}");
}
