//! Tests that run simulated clusters. `ops/test --all` builds them with `.config/sim.toml`, because
//! they take five times as long without optimisation. Plain `ops/test` runs only a few of them.

mod files;
mod long;
mod machines;
mod planted;
mod reactor;
mod revisions;
mod runs;
mod schedules;
mod seeds;
mod support;
mod workflows;
