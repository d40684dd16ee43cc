//! Backups of the replicated state, and restoring a cluster from one.
//!
//! [`archive`] writes all replicated state to a single file. `saltern backup save` streams an
//! archive from `GET /v1/backup` to the operator's file, without holding it in memory. With
//! `backup_dir` and `backup_every_seconds`, `saltern_node` periodically writes
//! `saltern-CLUSTER-REVISION.archive` and retains the newest few. `saltern-master restore` uses
//! [`restore`] to turn an archive and the root key into the data directory of a new single-master
//! cluster.
//!
//! **Invariants.** An archive holds the state at one log index, at which the master that writes it
//! is known to be current. It contains no unencrypted secret. Without the root key, which is stored
//! offline, minions do not follow a cluster made from it.
//!
//! A restored cluster has a new id and a higher generation, under the same CA. Minions follow it
//! and no longer obey the former cluster.
//!
//! A restore verifies the entire archive before it writes anything. It refuses a damaged or
//! incomplete archive, and does not overwrite another master's files.

pub mod archive;
pub mod restore;
