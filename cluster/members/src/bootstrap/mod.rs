//! The creation of a master's identity and data directory.
//!
//! There are three ways to become a master:
//! - `init` creates a new cluster. It generates the master's key, the CA and the state secret. The
//!   CA's root key goes to offline storage. The data directory gets a bootstrap proposal, which the
//!   first `run` appends to the log.
//! - `join` posts a join token to `/v1/cluster/join` at any master that the token lists. It checks
//!   the resulting grant against the token's CA fingerprint and writes the data directory.
//! - `rejoin` is for a master with damaged data. It uses its old certificate to request a grant
//!   from another master over the mesh, moves the old data aside and installs the new credentials.
//!
//! A wiped master uses `join` again, and a damaged one uses `rejoin`. Both get a new id.
//!
//! **Invariants.** `init` and `join` write only into an empty directory, never over another
//! master's files. They write `master.json` last, so a command that is killed midway leaves a
//! directory that still counts as empty. A command that fails leaves nothing. A joining master
//! trusts only the CA whose fingerprint is in its token.

pub mod grant;
mod init;
mod join;
mod rejoin;
pub mod token;

pub use init::{Bootstrapped, DEFAULT_MASTER_WEIGHT, init};
pub use join::{GrantError, JoinError, Joined, credentials_from_grant, join, joiner};
pub use rejoin::{RejoinError, Rejoined, rejoin};

use crate::settings;
use saltern_config::Config;
use saltern_consensus::pki::credentials::{self, CredentialsError, MASTER_FILE};
use saltern_consensus::pki::keyring::{RING_FILE, SHARES_FILE};
use saltern_consensus::pki::{Credentials, PkiError};
use saltern_store::StoreError;
use saltern_store::command::Proposal;
use saltern_wire::io::{Disk, Entropy, draw};
use saltern_wire::limits::LOG_ENTRY_BYTES_MAX;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The file that stores the bootstrap proposal from `init` until it has been committed.
pub const BOOTSTRAP_FILE: &str = "bootstrap.bin";

/// The two ways to start a master, as printed by each command that prepares a data directory.
pub(crate) const START_COMMANDS: &str = concat!(
    "    systemctl enable --now saltern-master   # if you installed the package\n",
    "    saltern-master run                      # otherwise",
);

/// The suffix of the temporary files that a [`Disk`] may leave when a crash interrupts a write.
const TEMPORARY_SUFFIX: &str = "~";

/// The maximum size of the API token file, in bytes. It allows for a generated token and a newline,
/// or for a longer token that an operator chose.
const TOKEN_FILE_BYTES_MAX: u64 = 1024;

/// The reason why a data directory was not prepared. No partial files are left behind.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The directory is not empty.
    #[error(
        "the data directory {dir} is not empty ({found}); move its contents elsewhere, or choose \
         another `data_dir`"
    )]
    Occupied {
        /// The data directory.
        dir: PathBuf,
        /// The name of one entry in the directory.
        found: String,
    },
    /// The directory or a file in it cannot be used.
    #[error(
        "cannot use the data directory {dir}: {source}; fix the cause, or choose another `data_dir`"
    )]
    Directory {
        /// The data directory.
        dir: PathBuf,
        /// The operating system's error, which includes the path.
        source: std::io::Error,
    },
    /// The credential files could not be written.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The root key could not be written.
    #[error(
        "cannot write the root key to {path}: {cause}; no cluster was created, so fix the cause \
         and run `saltern-master init` again"
    )]
    RootKey {
        /// The path of the root key file.
        path: PathBuf,
        /// The error message.
        cause: String,
    },
    /// A certificate could not be created.
    #[error(transparent)]
    Pki(#[from] PkiError),
}

impl BootstrapError {
    /// Returns whether a full disk or an exhausted quota prevented the bootstrap.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Directory { source, .. }
            | Self::Credentials(CredentialsError::Io { source, .. }) => {
                StoreError::is_full_io(source)
            }
            // The cause is the text of the system's error.
            Self::RootKey { cause, .. } => StoreError::is_full_message(cause),
            Self::Occupied { .. } | Self::Credentials(_) | Self::Pki(_) => false,
        }
    }
}

/// Reads the bootstrap proposal that `init` left in `dir` for the first `run`, or returns `None` if
/// there is none.
///
/// Fails if the file cannot be read or decoded.
pub fn read_pending_proposal(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Option<Proposal>, BootstrapError> {
    let path = dir.join(BOOTSTRAP_FILE);
    let read = disk.read(&path, LOG_ENTRY_BYTES_MAX as u64);
    let Some(bytes) =
        read.map_err(|source| BootstrapError::Directory { dir: dir.into(), source })?
    else {
        return Ok(None);
    };

    let malformed = |error: saltern_wire::CodecError| CredentialsError::Malformed {
        path,
        cause: error.to_string(),
    };
    Ok(Some(saltern_wire::decode(&bytes).map_err(malformed)?))
}

/// Deletes the stored bootstrap proposal. Call this once the proposal has been committed.
///
/// Fails if the file cannot be removed.
pub fn remove_pending_proposal(disk: &dyn Disk, dir: &Path) -> Result<(), BootstrapError> {
    disk.remove(&dir.join(BOOTSTRAP_FILE))
        .map_err(|source| BootstrapError::Directory { dir: dir.into(), source })
}

/// Reads the API's bearer token from `path`. Returns `None` if the file is missing or blank.
///
/// Fails if the file is unreadable, too large or not UTF-8.
pub fn api_token(disk: &dyn Disk, path: &Path) -> std::io::Result<Option<Zeroizing<String>>> {
    let Some(bytes) = disk.read(path, TOKEN_FILE_BYTES_MAX)? else { return Ok(None) };
    let bytes = Zeroizing::new(bytes);
    let text = std::str::from_utf8(&bytes).map_err(|_| {
        std::io::Error::new(
            std::io::ErrorKind::InvalidData,
            format!("the API token file {} is not valid UTF-8 text", path.display()),
        )
    })?;
    Ok(Some(Zeroizing::new(text.trim().to_owned())).filter(|token| !token.is_empty()))
}

/// Checks that `dir` is absent, is empty, or contains only the leftovers of an unfinished `init` or
/// `join`.
///
/// Fails with `Occupied` if it contains anything else, and with `Directory` if it cannot be listed.
pub fn require_vacant(disk: &dyn Disk, dir: &Path) -> Result<(), BootstrapError> {
    let occupied = |found: String| Err(BootstrapError::Occupied { dir: dir.into(), found });
    let unusable = |source| BootstrapError::Directory { dir: dir.into(), source };

    // `MASTER_FILE` is written last, so it marks a complete data directory.
    if disk.list(dir).map_err(unusable)?.iter().any(|name| name == MASTER_FILE) {
        return occupied(MASTER_FILE.into());
    }

    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        // The directory does not exist yet, or exists only on a simulated `disk`, which was listed
        // above.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(source) => return Err(unusable(source)),
    };

    for entry in entries {
        let name = entry.map_err(unusable)?.file_name().to_string_lossy().into_owned();
        let is_leftover = credentials::FILES.contains(&name.as_str())
            || name == BOOTSTRAP_FILE
            || name == "api.token"
            || name == settings::APPLIED_FILE
            || name == RING_FILE
            || name == SHARES_FILE;
        if !is_leftover && !name.ends_with(TEMPORARY_SUFFIX) {
            return occupied(name);
        }
    }

    Ok(())
}

/// Writes a new master's data directory: the API token, the `bootstrap` proposal if there is one,
/// the record of applied settings, and the credentials with `master.json` last.
///
/// Fails if a file cannot be written. Everything that this call wrote is then removed.
pub(crate) fn prepare(
    disk: &dyn Disk,
    entropy: &dyn Entropy,
    config: &Config,
    credentials: &Credentials,
    bootstrap: Option<&Proposal>,
) -> Result<(), BootstrapError> {
    let dir = config.data_dir.as_path();
    let api_token_file = config.api_token_file.as_path();
    let existed = dir.exists();

    // Track the written files, so that they can be removed if a later step fails. The closure makes
    // `?` end up at that cleanup.
    let mut written: Vec<PathBuf> = Vec::new();
    let outcome = (|| {
        let unusable = |source| BootstrapError::Directory { dir: dir.into(), source };
        disk.make_dir(dir).map_err(unusable)?;

        // Generate an API token, unless the operator has already provided one.
        if api_token(disk, api_token_file).map_err(unusable)?.is_none() {
            written.push(api_token_file.into());
            let token = Zeroizing::new(format!("{}\n", hex::encode(draw::<32>(entropy))));
            disk.replace(api_token_file, token.as_bytes()).map_err(unusable)?;
        }

        if let Some(proposal) = bootstrap {
            let path = dir.join(BOOTSTRAP_FILE);
            written.push(path.clone());
            disk.replace(&path, &saltern_wire::encode(proposal)).map_err(unusable)?;
        }

        // An interrupted attempt may have left a record of another configuration.
        let record_path = dir.join(settings::APPLIED_FILE);
        match settings::initial_record(&config.configured_settings) {
            Some(record) => {
                written.push(record_path.clone());
                disk.replace(&record_path, record.as_bytes()).map_err(unusable)?;
            }
            None => disk.remove(&record_path).map_err(unusable)?,
        }

        Ok(credentials.store(disk, dir)?)
    })();

    if outcome.is_err() {
        for path in written {
            // Ignore cleanup errors, because the original error is the one to report.
            let _ = disk.remove(&path);
        }

        if !existed {
            // This fails, as intended, if another process has put something there in the meantime.
            let _ = std::fs::remove_dir(dir);
        }
    }

    outcome
}

#[cfg(test)]
mod tests;
