//! State runs through masters, with their pillar and their plans.

mod foreign;
mod freeze;
mod health;
mod holds;
pub mod orchestration;
pub mod pillar;
mod plan;
mod preview;
mod rollout;
mod rollout_cut_off;
pub mod runs;
