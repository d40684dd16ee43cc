//! Runs the [`crate::faults`] tables that need real system programs.

use super::on_machine;
use crate::faults::{self, FaultRoot};

/// Runs the fault table named `table` on a throwaway machine.
fn check(table: &str) {
    faults::run_if_victim();
    on_machine("nothing", "Debian", |_| faults::run_fault_table(table, FaultRoot::Machine));
}

#[test]
fn system_states_recover_from_a_full_disk_or_a_kill() {
    check("system");
}

#[test]
fn package_states_recover_from_a_full_disk_or_a_kill() {
    check("packages");
}

#[test]
fn server_states_recover_from_a_full_disk_or_a_kill() {
    check("servers");
}
