//! The definitions of a minion's schedules and beacons, and the sources that they come from.
//!
//! ```text
//!   configuration ─────────┐
//!   schedule.*, beacons.* ─┴─ own entries ─┐                 ┌─▶ Schedules ─▶ the scheduler
//!                                          ├─ merge by name ─┼─▶ Beacons ───▶ the beacon runtime
//!   pillar (sealed on disk) ───────────────┘                 └─▶ problems ──▶ the log, an event
//! ```
//!
//! - `sources` merges the entries in Salt's form, and `resolve` parses them (no I/O).
//! - `ignored` finds the options that Salt would not read.
//! - `store` keeps them in the data directory and publishes every change.
//! - `sealed` encrypts those that may contain secrets.
//! - `schedule_functions` and `beacon_functions` read and change them, through [`call`].
//!
//! **Invariants.** As in Salt, an entry of the minion's own hides the pillar's entry of the same
//! name. A change that is to be saved is on disk before it takes effect. An invalid entry is never
//! published, and does not affect the other entries.

mod beacon_functions;
mod ignored;
pub(crate) mod obstacles;
mod reply;
mod resolve;
mod schedule_functions;
pub(crate) mod sealed;
mod sources;
mod store;
#[cfg(test)]
mod tests;

pub use beacon_functions::{available_beacons_reply, invalid_beacon_reply};
pub use reply::{Reply, TIME_FORMAT, format_time, parse_time};
pub use resolve::{Problem, check_configured};
pub(crate) use schedule_functions::RENAMED_KEYS;
pub use sealed::StorePillarError;
pub use sources::Kind;
pub use store::DefinitionStore;

use saltern_modules::Args;
use saltern_wire::Value;
use saltern_wire::catalog::{self, Runner};
use saltern_wire::minion_schedule::MinionSchedule;
use std::collections::BTreeMap;

/// The function that makes the agent start its Python beacons again.
pub const REFRESH_BEACONS: &str = "saltutil.refresh_beacons";

/// The valid schedules of a minion.
#[derive(Debug, Clone, PartialEq)]
pub struct Schedules {
    /// Whether any schedule runs when it is due. `schedule.disable` clears this.
    pub enabled: bool,
    /// The schedules by name, including the disabled ones.
    pub entries: BTreeMap<String, MinionSchedule>,
}

impl Default for Schedules {
    fn default() -> Self {
        Self { enabled: true, entries: BTreeMap::new() }
    }
}

/// The valid beacons of a minion.
#[derive(Debug, Clone, PartialEq)]
pub struct Beacons {
    /// Whether any beacon runs. `beacons.disable` clears this.
    pub enabled: bool,
    /// The configuration of each beacon by name, as Salt's list of mappings. The disabled beacons
    /// are included.
    pub entries: BTreeMap<String, Value>,
}

impl Default for Beacons {
    fn default() -> Self {
        Self { enabled: true, entries: BTreeMap::new() }
    }
}

/// Returns whether `function` reads or changes the minion's schedules or beacons. The agent runs
/// such a function if there is one, and the caller's own process otherwise.
pub fn is_function(function: &str) -> bool {
    let is_in_module = function.starts_with("schedule.") || function.starts_with("beacons.");
    function == REFRESH_BEACONS
        || (is_in_module && catalog::runner_of(function) == Some(Runner::Agent))
}

/// Runs one of the functions `schedule.*` and `beacons.*` on `store`. `has_agent` is whether the
/// store belongs to a running agent. The result may contain secrets.
///
/// Fails if an argument is invalid, if a change cannot be saved, or if the function needs more than
/// the definitions. A change that is refused is not a failure, but a value with `result: false`.
pub fn call(store: &mut DefinitionStore, function: &str, args: &Args, has_agent: bool) -> Reply {
    match function.split_once('.') {
        Some(("schedule", verb)) => schedule_functions::call(store, verb, args, has_agent),
        Some(("beacons", verb)) => beacon_functions::call(store, verb, args, has_agent),
        Some(_) | None => Err(reply::needs_agent(function)),
    }
}
