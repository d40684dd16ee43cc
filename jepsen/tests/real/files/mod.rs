//! The file server: how files reach the masters, are replicated, and are read by minions.

mod read_ahead;
pub mod revisions;
pub mod sources;
