//! Turns the keys into the configuration of each part of a master.

pub(crate) mod pillar;
pub(crate) mod sources;
