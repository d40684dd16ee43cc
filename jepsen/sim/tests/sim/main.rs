//! Simulated clusters. `ops/test` builds them with `.config/sim.toml`: unoptimised they take five times as long.

mod planted;
mod seeds;
