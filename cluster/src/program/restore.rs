//! `saltern-master restore`: arguments, the root key, and the work on a thread of its own.

use super::MasterCliError;
use super::owner::Inputs;
use super::root_key::HeldRootKey;
use saltern_config::Config;
use saltern_members::backup::restore::{RestoreError, RestoreRequest, restore};
use saltern_pubsub::clock::{SystemClock, SystemEntropy};
use saltern_pubsub::disk::SystemDisk;
use saltern_store::kv::Engine;
use saltern_store::kv::rocks::RocksEngine;
use saltern_wire::ClusterId;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

/// What is to be restored.
#[derive(Debug, clap::Args)]
pub struct RestoreArguments {
    /// The archive
    archive: PathBuf,
    /// The root key, as `saltern-master init` wrote it
    #[arg(long, value_name = "FILE", required_unless_present = "practice")]
    root_key: Option<PathBuf>,
    /// A file with its passphrase; without it, it is read from standard input, or asked for
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Without the root key, to see what is in the archive: no minion follows such a cluster
    #[arg(long, conflicts_with_all = ["root_key", "passphrase_file", "replaces"])]
    practice: bool,
    /// A further cluster whose minions are to follow; the archive's own does anyway
    #[arg(long, value_name = "CLUSTER-ID")]
    replaces: Vec<ClusterId>,
    /// The generation of the new cluster, above that which its minions have seen; the archive's
    /// plus 1000 by default
    #[arg(long, value_name = "N")]
    generation: Option<u64>,
}

impl RestoreArguments {
    /// Opens the root key and the archive.
    pub fn open(&self) -> Result<Inputs, MasterCliError> {
        let passphrase_file = self.passphrase_file.clone();
        let held = self.root_key.clone().map(|root_key| HeldRootKey { root_key, passphrase_file });
        let root_key = held.map(|held| held.open()).transpose()?;
        let unread = |source| RestoreError::File { path: self.archive.clone(), source };
        Ok(Inputs { root_key, archive: Some(File::open(&self.archive).map_err(unread)?) })
    }
}

/// Restores and says what was restored.
pub async fn run(
    config: Config,
    arguments: RestoreArguments,
    inputs: Inputs,
) -> Result<u8, MasterCliError> {
    let RestoreArguments { archive, replaces, generation, .. } = arguments;
    let file = inputs.archive.ok_or(MasterCliError::NoInput("archive"))?;
    let root_key = inputs.root_key.map(|root| root.key);
    let request = RestoreRequest { archive, file, root_key, succeeds: replaces, generation };
    let work = move || {
        let engine: Arc<dyn Engine> = Arc::new(RocksEngine);
        restore(&config, &request, &engine, (&SystemDisk, &SystemEntropy, &SystemClock::new()))
    };
    let restored = tokio::task::spawn_blocking(work).await;
    let restored = restored
        .map_err(|error| MasterCliError::Core(format!("the restore ended early: {error}")))?;
    println!("{}", restored?);
    Ok(0)
}
