//! Tests at full size, which only `ops/test --all` runs.

mod commits;
mod pillar;
mod plan;
mod revisions;
mod runs;
mod sources;
