//! Simulated clusters. `ops/test` builds them with `.config/sim.toml`: unoptimised they take five
//! times as long.

mod files;
mod planted;
mod runs;
mod seeds;
