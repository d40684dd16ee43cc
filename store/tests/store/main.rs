//! The store's integration tests. They form one binary, so that RocksDB is linked only once.
//!
//! `kv` and `snapshots` run on both storage engines (RocksDB and in-memory). `scripts` runs every
//! golden script on both and compares the results. `properties` has the property tests, `fixtures`
//! checks frozen encodings, and `rot` flips bits in a data directory.
//!
//! After an intended change, update the golden files with `UPDATE_GOLDENFILES=1 cargo nextest run
//! --workspace --test store`.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should say where")]

mod access;
mod archives;
mod automations;
mod bad_rows;
mod batch;
mod binaries;
mod chains;
mod clock;
mod crashes;
mod deployments;
mod entry;
mod environments;
mod events;
mod fixtures;
mod gateway;
mod grains;
mod health;
mod ids;
mod job_search;
mod kv;
mod last_good;
mod levels;
mod logins;
mod logs;
mod machines;
mod marks;
mod minion_events;
mod opaque;
mod open_work;
mod orchestrations;
mod order;
mod packages;
mod properties;
mod quotas;
mod recorded_log;
mod replaced_keys;
mod requests;
mod retention;
mod rollouts;
mod rot;
mod rot_cases;
mod runner_jobs;
mod saved_commands;
mod scheduled_runs;
mod scripts;
mod secrets;
mod snapshots;
mod staging;
mod states;
mod template_answers;
mod wording;
mod world;
