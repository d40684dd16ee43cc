//! State runs through masters, with their pillar and their plans.

mod foreign;
mod freeze;
mod health;
mod obstacles;
pub mod orchestration;
pub mod pillar;
mod plan;
mod preview;
mod python_in_rollouts;
mod python_on_masters;
mod rollback;
mod rollout;
mod rollout_cut_off;
mod rollout_freeze;
pub mod runs;
