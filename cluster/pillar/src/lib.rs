//! The pillar of one minion, rendered on a master.
//!
//! ```text
//!   the truth: grains, labels, secrets ─┐
//!   a worker: templates, compiled once ─┼─ render ─▶ cache, under what was read ─┬─▶ serve: that minion's session
//!   ext_pillar, gpg, sops ──────────────┘                                        └─▶ inspect: targets, explain, checks; masked
//! ```
//!
//! **Invariants.** Who gets what follows from the truth alone: a minion chooses neither its id, its
//! labels, a revision nor `pillar=`, and its `pillarenv` only narrows. A source that fails makes
//! the whole pillar fail (P16). Nothing that is rendered is written to this master's disk. No
//! template is parsed or rendered in the master's own process.
//!
//! **Caveats.** Grains other than `id` and `labels` are the minion's own word. Settings and keys
//! are files of each master.

mod bridge;
mod cache;
mod decrypt;
mod error;
mod external;
mod handle;
mod host;
mod inspect;
mod large;
mod master;
mod matching;
mod programs;
mod render;
mod serve;
mod snapshot;
mod turn;
mod worker;

pub use handle::{Pillars, RENDER_THREAD};
pub use worker::run_worker_if_asked;

#[cfg(test)]
mod tests;
