//! State runs through masters, with their pillar and their plans.

pub mod pillar;
mod plan;
pub mod runs;
