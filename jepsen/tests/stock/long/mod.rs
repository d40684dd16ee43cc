//! Slow tests, which only `ops/test --all` runs.

mod adopt;
mod drill;
mod mixed_fleet;
mod releases;
mod takeover;
