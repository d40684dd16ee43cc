//! The rows of `machine.*`.
//!
//! A direct call bypasses the permissions for machines, and chooses the masters that a new machine
//! trusts. So both functions declare nothing.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "machine.change",
        parameters: parameters!("request"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
    Entry {
        name: "machine.inspect",
        parameters: parameters!("request"),
        runner: Runner::Engine,
        flags: &[Flag::NeedsRevisions],
    },
];
