//! Drills: faults on purpose, on a real cluster, with a hypothesis, guardrails, an undo and a
//! verdict.
//!
//! ```text
//!   scenario (YAML) ─▶ plan (who is struck now, and may that be?) ─▶ conduct ─────────────▶ notes ─▶ judge ─▶ report
//!                                                                     │ strikes, undoes      ▲
//!                                                                     ▼                      │ watch
//!                                                       masters: POST /v1/drill            probes
//!                                                                     ▲                      │
//!                                                                     └──── guard ◀──────────┘  breaks it off
//! ```
//!
//! What decides is pure: [`scenario`], [`plan`], [`guard`], [`judge`]; what acts is [`conduct`] and
//! what it uses. A report is written from the notes alone.
//!
//! **Invariants.** No fault without a lease at every master; whatever was done is undone, however
//! the drill ends, and the masters undo it by themselves when the lease expires. A verdict names
//! only what was looked for and found.
//!
//! **It refuses** to go below a quorum that the scenario does not give up, to call something
//! *passed* that could not be found out, and to believe the masters about what their minions ran.

pub mod act;
pub mod clients;
pub mod conduct;
pub mod guard;
pub mod judge;
pub mod note;
pub mod plan;
pub mod probe;
pub mod report;
pub mod restore;
pub mod scenario;
mod tally;
pub mod undo;
mod well;
