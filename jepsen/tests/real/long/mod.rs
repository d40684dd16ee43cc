//! Tests at full size, which plain `ops/test` leaves out.

mod backlog;
mod cloud_init;
mod clouds;
mod commits;
mod fleet_output;
mod formats;
mod install;
mod lockout;
mod lockout_drill;
mod lxc;
mod machine;
mod pillar;
mod plan;
mod probes;
mod revisions;
mod runs;
mod sources;
mod ssh;
mod vault;
mod virt;
