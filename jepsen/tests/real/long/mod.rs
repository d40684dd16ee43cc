//! Stories at full size, which only `ops/test --all` runs.

mod pillar;
mod plan;
mod revisions;
mod runs;
mod sources;
