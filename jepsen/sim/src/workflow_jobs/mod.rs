//! Stand-ins for the jobs of orchestrations and rollouts. They change nothing on the simulated
//! minion, but record their start and their result in the history, which survives crashes.

pub mod orchestrations;
pub mod rollouts;
