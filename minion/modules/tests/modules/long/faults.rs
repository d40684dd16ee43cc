//! Runs the fault-injection tests (see [`crate::faults`]) for file states, which need only a
//! temporary root directory.

use crate::common::may_mount;
use crate::faults::{self, FaultRoot};

#[test]
fn file_states_recover_from_a_full_disk_or_a_kill() {
    faults::run_if_victim();
    if may_mount() {
        faults::run_fault_table("files", FaultRoot::Directory);
    }
}
