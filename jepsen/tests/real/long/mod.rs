//! Stories at full size, which only `ops/test --all` runs.

mod pillar;
mod revisions;
mod runs;
mod sources;
mod plan;
