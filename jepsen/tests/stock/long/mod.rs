//! Slow tests, which plain `ops/test` leaves out.

mod adopt;
mod cuts;
mod drill;
mod migration;
mod mixed_fleet;
mod releases;
mod slow;
mod takeover;
mod words;
