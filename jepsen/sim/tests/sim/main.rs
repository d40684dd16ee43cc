//! Tests that run simulated clusters. `ops/test` builds them with `.config/sim.toml`, because they
//! take five times as long without optimisation.

mod files;
mod long;
mod machines;
mod planted;
mod reactor;
mod runs;
mod schedules;
mod seeds;
mod support;
mod workflows;
