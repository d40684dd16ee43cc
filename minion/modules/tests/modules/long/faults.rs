//! Runs the [`crate::faults`] table for file states, which needs only a temporary root directory.

use crate::common::may_mount;
use crate::faults::{self, Root};

#[test]
fn states_of_files_go_on_after_a_full_disk_or_a_kill() {
    faults::run_if_victim();
    if may_mount() {
        faults::check("files", Root::Directory);
    }
}
