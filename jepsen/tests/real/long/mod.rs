//! Tests at full size, which only `ops/test --all` runs.

mod commits;
mod install;
mod machine;
mod pillar;
mod plan;
mod revisions;
mod runs;
mod sources;
mod ssh;
