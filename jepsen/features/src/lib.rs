//! Gives the tests of every crate the same features of all dependencies. This crate has no code.
//!
//! Cargo enables the features that the selected packages ask for, directly or indirectly. Testing
//! one crate would thus need other builds of tokio, serde and RocksDB than testing the workspace.
//! This crate depends on every third-party crate, and is a dev-dependency of every crate of ours,
//! so each selection resolves the same features.
//!
//! A release has no dev-dependencies, so it gets only the features that it needs.
