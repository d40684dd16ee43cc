//! `saltern-master restore`, which creates a new cluster from a backup archive.

use super::MasterCliError;
use super::owner::CommandInputs;
use super::root_key::ExistingRootKey;
use saltern_config::Config;
use saltern_members::backup::restore::{RestoreError, RestoreRequest, restore};
use saltern_store::kv::Engine;
use saltern_store::kv::rocks::RocksEngine;
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_system::disk::SystemDisk;
use saltern_system::stdio;
use saltern_wire::ClusterId;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

/// The arguments of `saltern-master restore`.
#[derive(Debug, clap::Args)]
pub struct RestoreArguments {
    /// The backup file, from `saltern backup save` or from backup_dir
    #[arg(value_name = "BACKUP")]
    archive: PathBuf,
    /// The root key file that `saltern-master init` wrote
    #[arg(long, value_name = "FILE", required_unless_present = "practice")]
    root_key: Option<PathBuf>,
    /// A file with the root key's passphrase; by default it is read from standard input or prompted
    /// for
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Restore without the root key, to inspect the backup; minions will not connect to such a
    /// cluster
    #[arg(long, conflicts_with_all = ["root_key", "passphrase_file", "replaces"])]
    practice: bool,
    /// Another cluster whose minions should switch to the new one; the cluster that was
    /// backed up is always included
    #[arg(long, value_name = "CLUSTER-ID")]
    replaces: Vec<ClusterId>,
    /// The generation of the new cluster, which must be higher than any that its minions have seen;
    /// the default is the backup's generation plus 1000
    #[arg(long, value_name = "N")]
    generation: Option<u64>,
}

impl RestoreArguments {
    /// Opens the archive and decrypts the root key, if one was given.
    ///
    /// Fails if either file cannot be read or the passphrase is wrong.
    pub fn open(&self) -> Result<CommandInputs, MasterCliError> {
        let passphrase_file = self.passphrase_file.clone();
        let key_file =
            self.root_key.clone().map(|root_key| ExistingRootKey { root_key, passphrase_file });
        let root_key = key_file.map(|key_file| key_file.open()).transpose()?;
        let read_error = |source| RestoreError::File { path: self.archive.clone(), source };
        Ok(CommandInputs {
            root_key,
            archive: Some(File::open(&self.archive).map_err(read_error)?),
        })
    }
}

/// Restores the archive into the data directory on a blocking thread, prints a summary, and returns
/// exit code 0.
///
/// Fails if `inputs` has no archive or the restore fails.
pub async fn run(
    config: Config,
    arguments: RestoreArguments,
    inputs: CommandInputs,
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
    let restored = restored.map_err(|error| {
        MasterCliError::Core(format!(
            "the restore was aborted by an internal error: {error}; this is a bug, but it is safe \
             to run the command again; please report the bug"
        ))
    })?;
    stdio::print_line(restored?)?;
    Ok(0)
}
