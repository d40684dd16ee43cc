//! Tests of the machines that a cluster creates at providers.

mod bad_input;
pub mod fixture;
mod life_cycle;
mod orphans;
mod runners;
mod sources;
