//! State runs through masters, with their pillar and their plans.

mod freeze;
mod holds;
pub mod orchestration;
pub mod pillar;
mod plan;
pub mod runs;
