//! Support for tests and load tests that has to be compiled into the code under test.
//!
//! - [`fault`] names the places at which a test can make a process die, hang or fail.
//! - [`planted`] switches on deliberate bugs, to show that the checkers find them.
//! - [`rewording`] rewords messages, to show that the replicated state does not hold them.
//! - `fuzz` holds the code that all fuzz targets share.
//! - [`swarm`] defines the reports of a process that runs many minions.
//! - [`signature_cache`] caches verified signatures for such a process.
//!
//! The first four do nothing without the Cargo features `faults`, `planted` and `fuzzing`, which
//! no release enables. Their macros (`fault_point!`, `fuzz!` and `keep!`) are exported from the
//! root of the crate. The last two are always compiled, because `saltern-swarm` is released.

pub mod fault;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
pub mod planted;
pub mod rewording;
pub mod signature_cache;
pub mod swarm;
