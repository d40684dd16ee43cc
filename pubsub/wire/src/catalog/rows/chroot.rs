//! The rows of `chroot.*`.

use crate::catalog::{Entry, Flag, Runner};

pub(super) const ROWS: &[Entry] = &[Entry {
    name: "chroot.in_chroot",
    parameters: &[],
    runner: Runner::Module,
    flags: &[Flag::StrictlyReadOnly, Flag::ForLimitedCallers],
}];
