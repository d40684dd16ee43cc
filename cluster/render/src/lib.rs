//! Renders templates on a master: the pillar of a minion, the [`reactions`] of the reactor,
//! [`orchestrations`], and the [`preview`] of a branch.
//!
//! ```text
//!   tables: grains, labels, secrets ─┐                    ┌─▶ serve: the minion's session
//!   worker: compiled templates ──────┼─ render ─▶ cache ──┤
//!   ext_pillar, gpg, sops ───────────┘                    └─▶ inspect: targets, explain, checks
//! ```
//!
//! A pillar is cached together with a record of what was read to render it. Secrets are masked in
//! the results of `inspect`.
//!
//! The replicated state alone decides which minion gets which data. A minion cannot choose its id,
//! its labels, a revision or `pillar=`, and its `pillarenv` can only narrow the result. If any
//! source fails, the whole pillar fails (P16). Rendered data is never written to this master's
//! disk. Templates are parsed and rendered only in worker processes, never in the master's own.
//!
//! There are two caveats. Grains other than `id` and `labels` are reported by the minion and cannot
//! be verified. The pillar settings and the decryption keys are local files of each master.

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
pub mod orchestrations;
mod passes;
mod permit;
mod placeholder;
pub mod preview;
mod programs;
pub mod reactions;
mod render;
mod runners;
mod sandbox;
mod serve;
mod snapshot;
mod worker;

pub use handle::Pillars;
pub use master::RENDER_THREAD;
pub use runners::ReadingRunners;
pub use worker::run_worker_if_asked;

#[cfg(test)]
mod tests;
