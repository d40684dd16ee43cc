//! The rows of `agent.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[Entry {
    name: "agent.upgrade",
    parameters: parameters!("sha256: any, timeout=45"),
    runner: Runner::Engine,
    flags: &[Flag::NeedsRevisions],
}];
