//! The cloud minion's part of creating machines: providers, profiles and drivers.
//!
//! ```text
//!   job ── pillar and files ── lock ── list once ── order ── driver ──▶ provider
//! ```
//!
//! The masters decide which machines should exist, and repeat a job until they have its result
//! ([`saltern_wire::cloud`]). [`CloudMinion`] answers these jobs, [`order`] makes them safe to
//! repeat, and a [`driver`] speaks to one kind of provider.
//!
//! **Invariants.** Credentials go only to the provider, and an enrolment token only to its machine.
//! No instance without the cluster's tag is changed. A failed listing is never an empty one.

mod config;
mod deploy;
pub mod driver;
mod drivers;
mod job;
mod lock;
pub mod order;
mod parallel;
pub mod settings;

pub use deploy::{MINION_CHECK, MinionCheck};
pub use job::CloudMinion;
pub use saltern_salt_config::DIR_DEFAULT as CONFIG_DIR_DEFAULT;
pub use saltern_salt_config::cloud::CloudConfig;

#[cfg(test)]
mod long;
#[cfg(test)]
mod testing;
