//! Slow tests, which only `ops/test --all` runs.

mod adopt;
mod mixed_fleet;
mod releases;
mod takeover;
