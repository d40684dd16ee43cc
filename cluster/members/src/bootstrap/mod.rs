//! How a master comes to be: the first one bootstraps a cluster, every other one joins with a
//! token, and one that lost its data comes back under a fresh id.
//!
//! ```text
//!   init:  identity + CA + state secret ─▶ the root key, for the safe ─▶ data directory + bootstrap proposal ─▶ `run` proposes it
//!   join:  identity ─ POST /v1/cluster/join at any master in the token ─▶ grant ─ checked against the pinned CA ─▶ data directory
//!   rejoin: the old certificate, over the mesh, at any other master ─▶ grant ─▶ the old data aside, the new credentials in place
//! ```
//!
//! **Invariants.** `init` and `join` write into a directory that holds nothing yet, and
//! `master.json` last: a command killed half way through leaves a directory that still counts as
//! empty, and one that fails leaves nothing. A joiner trusts only the CA whose fingerprint is in
//! its token.
//!
//! **It refuses** to found or join over another master's files. A wiped master joins again, a
//! damaged one rejoins; both get a new id.

pub mod grant;
mod init;
mod join;
mod rejoin;
pub mod token;

pub use init::{Bootstrapped, WEIGHT_ORDINARY, init};
pub use join::{JoinError, Joined, accept, join, joiner};
pub use rejoin::{RejoinError, Rejoined, rejoin};

use crate::settings;
use saltern_config::Config;
use saltern_consensus::pki::credentials::{self, CredentialsError, MASTER_FILE};
use saltern_consensus::pki::ring::{RING_FILE, SHARES_FILE};
use saltern_consensus::pki::{Credentials, PkiError};
use saltern_store::StoreError;
use saltern_store::command::Proposal;
use saltern_wire::io::{Disk, Entropy, draw};
use saltern_wire::limits::LOG_ENTRY_BYTES_MAX;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The bootstrap proposal, from `init` until the truth holds it.
pub const BOOTSTRAP_FILE: &str = "founding.bin";

/// What a [`Disk`] may leave of a write that a crash cut short ends in this.
const TEMPORARY_SUFFIX: &str = "~";

/// Longest API token file, in bytes: a token and a line end, with room for one that an operator
/// chose.
const TOKEN_FILE_BYTES_MAX: u64 = 1024;

/// Why a data directory was not prepared. Nothing of it stays behind.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// There is something in the directory already.
    #[error("{dir} is not empty ({found}): choose another data_dir, or move what is there away")]
    Occupied {
        /// The data directory.
        dir: PathBuf,
        /// One of the things in it.
        found: String,
    },
    /// The directory or a file in it cannot be used.
    #[error("cannot use the data directory {dir}: {source}")]
    Directory {
        /// The data directory.
        dir: PathBuf,
        /// What the system said; names the path.
        source: std::io::Error,
    },
    /// The files were not written.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The root key was not written.
    #[error("{path}: {cause}; nothing was bootstrapped")]
    RootKey {
        /// The file for it.
        path: PathBuf,
        /// Why not.
        cause: String,
    },
    /// A certificate was not made.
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
            Self::RootKey { cause, .. } => StoreError::says_full(cause),
            Self::Occupied { .. } | Self::Credentials(_) | Self::Pki(_) => false,
        }
    }
}

/// The bootstrap proposal that `init` left for the first `run`, if there is one.
pub fn pending(disk: &dyn Disk, dir: &Path) -> Result<Option<Proposal>, BootstrapError> {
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

/// Forgets the bootstrap proposal, once the truth holds it.
pub fn settle(disk: &dyn Disk, dir: &Path) -> Result<(), BootstrapError> {
    disk.remove(&dir.join(BOOTSTRAP_FILE))
        .map_err(|source| BootstrapError::Directory { dir: dir.into(), source })
}

/// Reads the API's bearer token. `None` if there is no file, or nothing in it.
pub fn api_token(disk: &dyn Disk, path: &Path) -> std::io::Result<Option<Zeroizing<String>>> {
    let Some(bytes) = disk.read(path, TOKEN_FILE_BYTES_MAX)? else { return Ok(None) };
    let bytes = Zeroizing::new(bytes);
    let text = std::str::from_utf8(&bytes).map_err(|_| {
        std::io::Error::new(
            std::io::ErrorKind::InvalidData,
            format!("{}: not text", path.display()),
        )
    })?;
    Ok(Some(Zeroizing::new(text.trim().to_owned())).filter(|token| !token.is_empty()))
}

/// Refuses a directory that holds anything but the remains of an `init` or `join` that never
/// finished.
pub fn require_vacant(disk: &dyn Disk, dir: &Path) -> Result<(), BootstrapError> {
    let occupied = |found: String| Err(BootstrapError::Occupied { dir: dir.into(), found });
    let unusable = |source| BootstrapError::Directory { dir: dir.into(), source };
    if disk.list(dir).map_err(unusable)?.iter().any(|name| name == MASTER_FILE) {
        return occupied(MASTER_FILE.into());
    }

    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        // No directory yet, or one that only this `disk` knows, which has been listed above.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(source) => return Err(unusable(source)),
    };

    for entry in entries {
        let name = entry.map_err(unusable)?.file_name().to_string_lossy().into_owned();
        let remains = credentials::FILES.contains(&name.as_str())
            || name == BOOTSTRAP_FILE
            || name == "api.token"
            || name == settings::APPLIED_FILE
            || name == RING_FILE
            || name == SHARES_FILE;
        if !remains && !name.ends_with(TEMPORARY_SUFFIX) {
            return occupied(name);
        }
    }

    Ok(())
}

/// Writes a new master's directory: first what `init` adds, then the credentials with `master.json`
/// last. On an error nothing that this call wrote stays behind.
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

    let mut written: Vec<PathBuf> = Vec::new();
    let outcome = (|| {
        let unusable = |source| BootstrapError::Directory { dir: dir.into(), source };
        disk.make_dir(dir).map_err(unusable)?;

        // An operator's own token, placed beforehand, is kept.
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
            // The first error is the one to report.
            let _ = disk.remove(&path);
        }

        if !existed {
            // Fails, as it should, if another process put something there meanwhile.
            let _ = std::fs::remove_dir(dir);
        }
    }

    outcome
}

#[cfg(test)]
mod tests;
