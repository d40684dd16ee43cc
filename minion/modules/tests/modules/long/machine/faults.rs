//! Runs the fault-injection tests (see [`crate::faults`]) that need real system programs.

use super::on_machine;
use crate::faults::{self, FaultRoot};

/// Runs the fault-injection test cases in the file `<table>.txt` on a throwaway machine.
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

#[test]
fn firewall_states_recover_from_a_full_disk_or_a_kill() {
    check("firewalls");
}

#[test]
fn application_states_recover_from_a_full_disk_or_a_kill() {
    check("applications");
}

#[test]
fn disk_states_recover_from_a_full_disk_or_a_kill() {
    faults::run_if_victim();
    super::disks::with_disks(|_| faults::run_fault_table("disks", FaultRoot::Machine));
}
