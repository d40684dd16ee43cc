//! The rows of `statistics.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[Entry {
    name: "statistics.sample",
    parameters: parameters!("series=None @text"),
    runner: Runner::Agent,
    flags: &[Flag::Pure],
}];
