//! Drives the cluster's automations, and runs runner and wheel functions.
//!
//! An automation is a row in the replicated state: a reactor rule, a rule with phases, presence
//! events, a runner call in progress, or an orchestration. The leader computes each row's next
//! step, and the state machine applies a step only if the row is unchanged
//! ([`saltern_model::automation`]).
//!
//! ```text
//!   dispatch                      which rules a new event may concern
//!      ▼
//!   driver ─▶ kinds ─▶ filter     which events a rule hears, and which it skips
//!      │        └────▶ reaction   rendered calls become signed jobs and runner calls
//!      │                  └─▶ senders   the limit on a rule without `from`
//!      └─▶ propose
//! ```
//!
//! [`Automations`] starts the driver. It also answers operators on any master: how far a rule is,
//! why it did or did not react, and what it would have done about past events.

mod automations;
mod context;
mod dispatch;
mod driver;
mod explain;
mod filter;
mod kinds;
mod loops;
mod offline;
mod orchestration;
mod pillar_values;
mod reaction;
mod retry;
pub mod returners;
mod rollback;
mod rollouts;
pub mod runners;
mod schedule_warnings;
mod schedules;
mod senders;
mod stalls;
mod status;
#[cfg(test)]
mod tests;
mod trial;
mod windows;
mod workflows;

pub use automations::Automations;
pub use context::{Blocked, Context, Renderer, Sealing};
