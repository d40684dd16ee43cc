//! Renders templates on a master: the pillar of a minion, the [`reactions`] of the reactor,
//! [`orchestrations`], and the [`preview`] of a branch.
//!
//! ```text
//!   tables: grains, labels, secrets ─┐                                       ┌─▶ pillar_serving
//!   worker: compiled templates ──────┼─▶ pillar_rendering ─▶ pillar_cache ───┤
//!   ext_pillar, decrypt ─────────────┘                                       └─▶ pillar_queries
//! ```
//!
//! | subject | modules |
//! |---|---|
//! | one minion's pillar | `pillar_rendering`, `pillar_passes`, `pillar_host`, `pillar_cache` |
//! | its readers | `pillar_serving`, `pillar_rollback`, `pillar_queries`, `pillar_targets` |
//! | what it says against state runs | `pillar_restrictions` |
//! | its limits | `pillar_permit`, `large_pillars` |
//! | data from outside the tree | `ext_pillar`, `databases`, `decrypt`, `bridge`, `programs` |
//! | automations | [`reactions`], [`orchestrations`] |
//! | previews | [`preview`], `pillar_sandbox`, `placeholder`, `source_answers` |
//! | all renderings | `handle`, `master`, `worker`, `snapshot`, `runners`, `error` |
//!
//! A pillar is cached together with a record of what was read to render it. Secrets are masked in
//! the results of `pillar_queries`. HTTP requests go through [`saltern_http`].
//!
//! The replicated state alone decides which minion gets which data. A minion cannot choose its id,
//! its labels, a revision or `pillar=`, and its `pillarenv` can only narrow the result. If any
//! source fails, the whole pillar fails (P16). Rendered data is never written to this master's
//! disk. Templates are parsed and rendered only in worker processes, never in the master's own.
//!
//! There are two caveats. Grains other than `id` and `labels` are reported by the minion and cannot
//! be verified. The pillar settings and the decryption keys are local files of each master.

mod bridge;
mod databases;
mod decrypt;
mod error;
mod ext_pillar;
mod handle;
mod large_pillars;
mod listed_pillars;
mod master;
mod master_options;
pub mod orchestrations;
mod pillar_cache;
mod pillar_host;
mod pillar_missing;
mod pillar_passes;
mod pillar_permit;
mod pillar_queries;
mod pillar_rendering;
mod pillar_restrictions;
mod pillar_rollback;
mod pillar_sandbox;
mod pillar_serving;
mod pillar_targets;
mod placeholder;
pub mod preview;
mod programs;
mod questions;
pub mod reactions;
mod runners;
mod snapshot;
mod source_answers;
mod vault_reads;
mod worker;

pub use handle::Pillars;
pub use master::RENDER_THREAD;
pub use pillar_rendering::has_reported_grains;
pub use pillar_restrictions::PillarRestrictions;
pub use pillar_rollback::has_retired_ciphertext;
pub use pillar_targets::PillarSearch;
pub use runners::ReadingRunners;
pub use worker::run_worker_if_asked;

#[cfg(test)]
mod tests;
