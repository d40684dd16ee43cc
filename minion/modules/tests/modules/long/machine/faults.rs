//! Runs the [`crate::faults`] tables that need real system programs.

use super::on_machine;
use crate::faults::{self, Root};

/// Runs the fault table named `table` on a throwaway machine.
fn check(table: &str) {
    faults::run_if_victim();
    on_machine("nothing", "Debian", |_| faults::check(table, Root::Machine));
}

#[test]
fn states_of_the_system_go_on_after_a_full_disk_or_a_kill() {
    check("system");
}

#[test]
fn states_of_packages_go_on_after_a_full_disk_or_a_kill() {
    check("packages");
}

#[test]
fn states_of_servers_go_on_after_a_full_disk_or_a_kill() {
    check("servers");
}
