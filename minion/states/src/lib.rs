//! Runs states on a minion. This crate connects the state engine (`saltern_sls`) to Salt's modules
//! (`saltern_modules`).
//!
//! ```text
//!   run        runs one call: renders, checks and applies states, or makes a plan
//!   assess     reports how a Salt tree would behave under Saltern, without running it
//!   definitions  holds the minion's schedules and beacons, and implements their functions
//!   files      reads the masters' state tree, and caches it on disk
//!   last_good  keeps the revisions at which each SLS last succeeded
//!   live       records the output of a followed job while it runs
//!   masters    lets a running function send requests to the masters through the agent
//!   mine       reads and checks the arguments of `mine.get`
//!   policy     decides which calls go to stock Salt, and which a read-only (shadow) minion allows
//!   secrets    remembers the secrets that this minion was given, so that results can mask them
//!   settings   the configuration of all this, as plain values
//!   undo       keeps the undo journal, and restores a host from it
//!   upgrade    keeps the minion programs that the masters have distributed
//! ```
//!
//! Start at [`run()`]. This crate has no session with a master and keeps no journal of jobs: both
//! belong to the agent in `saltern_minion`.

mod assess;
pub mod definitions;
pub mod files;
pub mod last_good;
pub mod live;
pub mod masters;
mod mine;
pub mod policy;
mod run;
mod secrets;
mod settings;
pub mod undo;
pub mod upgrade;

pub use mine::MineQuery;
pub use run::{
    AssessmentRequest, Engine, RunLocation, STACK_BYTES, arguments_for, assess, progress, run,
    testing, with_partial_results,
};
pub use run::{PendingReboot, recover};
pub use run::{PillarAccess, read_vault_for_host, render_pillar_of_host};
pub use run::{SaltBeaconCheck, SaltBeaconError, SaltBeacons, is_state_run_in_progress};
pub use run::{SealedArgumentsError, fill_sealed_arguments, sealed_arguments_request};
pub use run::{blackout_refusal, current_controls};
pub use saltern_machines::MINION_CHECK;
pub use secrets::KnownSecrets;
pub use settings::{EnvironmentRoots, GitSettings, SaltSettings, StateSettings};
