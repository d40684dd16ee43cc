//! Support for masters that are far apart. This module chooses a timing profile (Raft's heartbeat
//! and election timeouts) that fits the measured latencies. It also keeps the leader in a preferred
//! region, and forecasts the effect of losing masters.
//!
//! ```text
//!   probes ─▶ latencies: rolling p50 and p99 of each link
//!               ├─▶ timing: the profile that fits ─▶ replicated setting `timing` ─▶ restart_order
//!               ├─▶ forecast: quorum, leader, outage and commit latency after a loss
//!               └─▶ preferred: moves leadership to the preferred region
//! ```
//!
//! The decisions are pure functions of the measurements, and [`tasks`] executes them. Each probe
//! carries its sender's measurements, so every master knows the latency of every link.
//!
//! Raft's timing cannot change while the Raft core runs. After a change of profile, the masters
//! therefore restart one after another ([`restart_order`]). At all other times they use the same
//! timing.
//!
//! A profile is rejected if the measured round trips do not fit it. Leadership is never handed to a
//! master that has not caught up, cannot reach a majority, is low on disk space, or has been
//! healthy for less than the configured time.

pub mod forecast;
pub mod preferred;
pub mod restart_order;
pub mod tasks;
pub mod timing;
