//! The store's tests, one binary: RocksDB is linked once.
//!
//! `kv` and `snapshots` run over both engines; `scripts` runs every golden script on both and
//! compares them; `laws` are the properties; `fixtures` holds frozen bytes; `rot` flips bits of a
//! data directory. After a wanted change: `UPDATE_GOLDENFILES=1 cargo nextest run --workspace
//! --test store`.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should say where")]

mod access;
mod archives;
mod batch;
mod chains;
mod crashes;
mod deployments;
mod entry;
mod environments;
mod fixtures;
mod grains;
mod kv;
mod laws;
mod levels;
mod logs;
mod marks;
mod requests;
mod retention;
mod rot;
mod rot_cases;
mod scripts;
mod secrets;
mod snapshots;
mod states;
mod world;
