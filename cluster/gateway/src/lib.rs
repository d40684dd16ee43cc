//! The gateway, through which a master serves *stock minions*: hosts that run Salt's `salt-minion`.
//!
//! The gateway speaks Salt's protocol on two ports of its own. Toward the rest of the master, it
//! does for a stock minion what a native minion does for itself (ADR 95).
//!
//! ```text
//!   request port ─▶ requests ─┬─▶ sign_in
//!                             ├─▶ files, pillar, reports ─▶ the calls of a native minion
//!                             └─▶ queries ─┐ answers
//!                                          ▼
//!   publish port ◀───────────────── subscription ◀─ claims ◀─ translate ◀─ job offers
//! ```
//!
//! **Invariants.** A job is published only after its claim is committed, and only on a connection
//! that its minion has proved to be its own. Every request is checked against the replicated key of
//! its sender. Secrets are masked before a return is proposed.

mod claims;
mod context;
mod files;
pub mod keys;
mod last_good;
mod memo;
mod outcomes;
mod pillar;
mod pinning;
mod plans;
mod queries;
mod reports;
mod requests;
mod server;
mod services;
mod sign_in;
mod subscription;
mod translate;

pub use context::Context;
pub use server::{Gateway, GatewayConfig};
