//! What operators and browsers ask of a master.
//!
//! ```text
//!   server ─▶ http (who calls? how long may it take?) ─┬─▶ routes      JSON, events, metrics
//!                                                      └─▶ dashboard   HTML, out of the same handlers
//! ```
//!
//! **It refuses** to decide what a write means: handlers check a request, propose a command, and
//! report what was applied.

pub mod dashboard;
pub mod http;
pub mod reports;
pub mod routes;
pub mod server;
