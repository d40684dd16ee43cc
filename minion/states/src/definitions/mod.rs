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
//! - `store` keeps them in the data directory and publishes every change.
//!
//! **Invariants.** As in Salt, an entry of the minion's own hides the pillar's entry of the same
//! name. A change that is to be saved is on disk before it takes effect. An invalid entry is never
//! published, and does not affect the other entries.

pub(crate) mod pillar_file;
mod resolve;
mod sources;
mod store;

pub use resolve::{Problem, check_configured};
pub use sources::Kind;
pub use store::DefinitionStore;

use saltern_wire::Value;
use saltern_wire::schedule::MinionSchedule;
use std::collections::BTreeMap;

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
