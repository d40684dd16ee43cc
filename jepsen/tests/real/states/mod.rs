//! State runs through masters, with their pillar and their plans.

mod freeze;
pub mod pillar;
mod plan;
pub mod runs;
