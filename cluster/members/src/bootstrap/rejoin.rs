//! `saltern-master rejoin`, which brings back a master whose data cannot be trusted. The master
//! gets a new id and needs no token.
//!
//! The steps use the directory `quarantined-T/`, where T is the time of the quarantine:
//! 1. Store a new key in `quarantined-T/next/fresh.key`.
//! 2. Request a grant from the peers over the mesh, using the old certificate.
//! 3. Store the new credentials in `quarantined-T/next/`.
//! 4. Move `log`, `state`, `snapshots`, `mark` and the like into `quarantined-T/`.
//! 5. Install the new credentials, move the file `quarantine` aside too, and remove `next/`.
//!
//! **Invariants.** Each step is durable before the next begins, and each is idempotent. After a
//! crash, the operator runs the same command again. The new key is stored before any peer is
//! contacted, so a retry after a lost response gets the same id. The file `quarantine` is moved
//! last, so `run` refuses to start until everything is in place. The suspect data is moved, never
//! deleted.
//!
//! The command refuses to proceed if a master is running on the directory, if there is no other
//! master, or if the directory is not quarantined.

use super::{BOOTSTRAP_FILE, BootstrapError, credentials_from_grant, joiner};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use saltern_api_types::{ApiError, ApiErrorCode, JoinGrant};
use saltern_config::Config;
use saltern_consensus::mesh::Mesh;
use saltern_consensus::mesh::message::{Channel, Granted, RejoinRequest, Request, Response};
use saltern_consensus::mesh::tls::TlsMesh;
use saltern_consensus::pki::credentials::{self, CredentialsError, MASTER_FILE, MASTER_LIST_FILE};
use saltern_consensus::pki::{Credentials, PkiError};
use saltern_consensus::quarantine::{QUARANTINE_FILE, Quarantine};
use saltern_wire::crypto::Identity;
use saltern_wire::io::{Clock, Disk, Entropy, draw};
use saltern_wire::master::MasterRecord;
use saltern_wire::{LogicalTime, MasterId};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// The time allowed for a peer's response. It covers two proposals, each with its own timeout, and
/// the network delay.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(25);

/// The files and directories that a rejoin moves aside, if they exist. The file `quarantine` is
/// moved separately, last.
///
/// The git repositories stay. They are verified at start-up, and may hold one of only two copies of
/// a revision.
const SUSPECT_FILES: [&str; 6] =
    ["log", "state", "snapshots", "mark", BOOTSTRAP_FILE, MASTER_LIST_FILE];

/// The file that stores the master's new key until a certificate has been issued for it.
const FRESH_KEY_FILE: &str = "fresh.key";

/// The subdirectory in which the new credentials are staged before they are installed.
const NEXT_DIR: &str = "next";

/// The maximum size of the old `master.json` that is copied aside, in bytes.
const PUBLIC_BYTES_MAX: u64 = 1024 * 1024;

/// The reason why a master did not rejoin. Files that were already moved stay moved, and running
/// the command again continues from there.
#[derive(Debug, thiserror::Error)]
pub enum RejoinError {
    /// This directory is not quarantined.
    #[error(
        "{dir} is not quarantined, so there is no need to rejoin; verify it with `saltern-master \
         check`, or pass --force to move its data aside and rejoin under a new id anyway"
    )]
    NotQuarantined {
        /// The data directory.
        dir: PathBuf,
    },
    /// The master's old credentials are missing or damaged.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The credentials of the grant could not be used.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// TLS cannot be set up.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// The locally stored master list is not valid.
    #[error(
        "cannot rejoin: the master list in {dir} is invalid: {cause}; empty the directory and run \
         `saltern-master join` with a new token"
    )]
    MasterList {
        /// The data directory.
        dir: PathBuf,
        /// A description of the problem.
        cause: String,
    },
    /// There is no other master to rejoin from.
    #[error(
        "cannot rejoin: {name} is the only master in its master list, so there is no other copy \
         of the data; restore a backup (see runbook/restore.md in the documentation) or \
         initialise a new cluster in another directory; {dir} was not changed"
    )]
    Alone {
        /// This master's name.
        name: String,
        /// The data directory.
        dir: PathBuf,
    },
    /// No other master responded. There is one message per master.
    #[error("cannot rejoin through any other master: {}; check that one of them is running and \
             reachable, then try again (a master that was removed from the cluster must use \
             `saltern-master join` instead)", .0.join("; "))]
    Unreached(Vec<String>),
    /// A master refused the request.
    #[error("{master} refused the request to rejoin: {failure}")]
    Refused {
        /// The refusing master's name and address.
        master: String,
        /// The refusing master's error.
        failure: ApiError,
    },
    /// A grant contradicts this master's old credentials or master list.
    #[error(
        "cannot rejoin: {master} sent unusable credentials: {cause}; check that master with \
         `saltern doctor`, then try again"
    )]
    Grant {
        /// The granting master's name and address.
        master: String,
        /// A description of the problem.
        cause: String,
    },
    /// A file cannot be written or moved.
    #[error(
        "cannot rejoin: {path}: {source}; free up disk space or fix the permissions, then run the \
         same command again"
    )]
    File {
        /// The file's path.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
}

impl RejoinError {
    /// Returns the process exit code for this error, following sysexits.h.
    ///
    /// The codes are 64 if the directory is not quarantined, 69 if no peer exists or responds, 70
    /// for an unusable grant or TLS setup, 74 for a disk error, and 78 for an unusable directory. A
    /// refusal gives the code of its API error, such as 75 if a retry may work.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::NotQuarantined { .. } => 64,
            Self::Alone { .. } | Self::Unreached(_) => 69,
            Self::Refused { failure, .. } => failure.code.exit_code(),
            Self::Grant { .. } | Self::Pki(_) => 70,
            Self::File { .. } => 74,
            Self::Credentials(_) | Self::Bootstrap(_) | Self::MasterList { .. } => 78,
        }
    }
}

/// The result of a successful rejoin. Its `Display` output is the report for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejoined {
    /// The master's new id.
    pub master: MasterId,
    /// The master's name.
    pub name: String,
    /// The peer that granted the new id, or `None` if an earlier run of the command obtained the
    /// grant.
    pub granted_by: Option<String>,
    /// The directory to which the suspect data was moved.
    pub quarantine_dir: PathBuf,
    /// The reason for the quarantine.
    pub cause: String,
}

impl fmt::Display for Rejoined {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "reason          {}", self.cause)?;
        writeln!(f, "old data        {}", self.quarantine_dir.display())?;
        let by = self.granted_by.as_deref().unwrap_or("an earlier run of this command");
        writeln!(f, "granted by      {by}")?;
        writeln!(f, "master          {} now has the id {}", self.name, self.master)?;
        writeln!(f)?;
        writeln!(
            f,
            "Start this master with the same configuration. It catches up with the cluster before \
             it can vote:"
        )?;
        write!(f, "{}", super::START_COMMANDS)
    }
}

/// Brings a master that was quarantined for damaged data back into its cluster under a new id, and
/// moves its old data aside. With `force`, the master need not be quarantined.
///
/// Fails with `NotQuarantined` if the master is not quarantined and `force` is false. Also fails if
/// no peer grants the request, or if files cannot be read or moved. It is safe to call again after
/// a failure.
pub async fn rejoin(
    config: &Config,
    force: bool,
    disk: &dyn Disk,
    entropy: &dyn Entropy,
    clock: &dyn Clock,
) -> Result<Rejoined, RejoinError> {
    let dir = &config.data_dir;
    let quarantine = ensure_quarantined(dir, force, disk, clock)?;
    let quarantine_dir = dir.join(format!("quarantined-{}", file_name_of(quarantine.since)));
    let staging_dir = quarantine_dir.join(NEXT_DIR);
    disk.make_dir(&staging_dir).map_err(file_error(&staging_dir))?;

    // Reuse the credentials that an interrupted run has staged, or else request new ones.
    let (fresh, granted_by) = match Credentials::load(disk, &staging_dir) {
        Ok(fresh) => (fresh, None),
        Err(CredentialsError::Absent { .. }) => {
            let (fresh, peer) = obtain_credentials(config, &staging_dir, disk, entropy).await?;
            (fresh, Some(peer))
        }
        Err(error) => return Err(error.into()),
    };

    install_credentials(dir, &quarantine_dir, &fresh, disk)?;
    Ok(Rejoined {
        master: fresh.master,
        name: fresh.name,
        granted_by,
        quarantine_dir,
        cause: quarantine.cause,
    })
}

/// Returns the quarantine record of the data directory. Writes a new record first if the existing
/// one is damaged, or if there is none and `force` is set.
fn ensure_quarantined(
    dir: &Path,
    force: bool,
    disk: &dyn Disk,
    clock: &dyn Clock,
) -> Result<Quarantine, RejoinError> {
    let path = dir.join(QUARANTINE_FILE);
    let cause = match Quarantine::read(disk, dir).map_err(file_error(&path))? {
        Some(quarantine) if quarantine.since != LogicalTime::ZERO => return Ok(quarantine),
        // The record itself is damaged and has no time. Rewrite it, because the directory for the
        // old data is named after that time.
        Some(damaged) => damaged.cause,
        None if force => "an operator ran `saltern-master rejoin --force`".into(),
        None => return Err(RejoinError::NotQuarantined { dir: dir.into() }),
    };

    let credentials = Credentials::load(disk, dir)?;
    let since = LogicalTime::from_unix_micros(clock.wall_unix_micros());
    let quarantine =
        Quarantine { master: credentials.master, name: credentials.name, cause, since };
    quarantine.replace(disk, dir).map_err(file_error(&path))?;
    Ok(quarantine)
}

/// Formats `time` for use in a directory name.
fn file_name_of(time: LogicalTime) -> String {
    time.to_string()
        .chars()
        .filter(|character| character.is_ascii_alphanumeric() || *character == '.')
        .collect()
}

/// Obtains new credentials for a master that rejoins its cluster under a new id. Asks all peers for
/// a grant (the new id and certificates), and stores the resulting credentials in `staging_dir`.
///
/// Returns them with the name and address of the granting peer.
async fn obtain_credentials(
    config: &Config,
    staging_dir: &Path,
    disk: &dyn Disk,
    entropy: &dyn Entropy,
) -> Result<(Credentials, String), RejoinError> {
    let dir = &config.data_dir;
    let old = Credentials::load(disk, dir)?;
    let invalid = |cause: String| RejoinError::MasterList { dir: dir.clone(), cause };
    let master_list =
        old.master_list.verify(&old.ca).map_err(|error| invalid(error.to_string()))?.into_inner();
    let peers: Vec<&MasterRecord> =
        master_list.masters.iter().filter(|master| master.id != old.master).collect();
    if peers.is_empty() {
        return Err(RejoinError::Alone { name: old.name, dir: dir.clone() });
    }

    // Store the new key before contacting any peer, so that a retry uses the same key.
    let identity = match credentials::load_saved_identity(disk, staging_dir, FRESH_KEY_FILE)? {
        Some(identity) => identity,
        None => {
            let identity = Identity::from_seed(*Zeroizing::new(draw(entropy)));
            let path = staging_dir.join(FRESH_KEY_FILE);
            credentials::save_identity(disk, &path, &identity).map_err(file_error(&path))?;
            identity
        }
    };

    // Send the request over the mesh, authenticated with the old certificate.
    let request = RejoinRequest::new(
        old.master,
        joiner(config, &identity, saltern_wire::feature_level::supported()),
        &identity,
    );
    let mesh = Mesh::new(Arc::new(
        TlsMesh::from_credentials(&old)?
            .from_interface(config.interface)
            .with_congestion(config.tcp_congestion.clone()),
    ));
    mesh.update_addresses(&master_list);
    let (grant, granted_by) = request_grant_from_peers(&mesh, &peers, request).await?;

    // The grant must be for the same cluster, and for an id that is really new.
    let unusable = |cause: String| RejoinError::Grant { master: granted_by.clone(), cause };
    let fresh = credentials_from_grant(config, identity, grant, old.ca.fingerprint())
        .map_err(|error| unusable(error.to_string()))?;
    if fresh.cluster != old.cluster || master_list.master(fresh.master).is_some() {
        return Err(unusable(format!(
            "they are for master {} of cluster {}, but a new id in this cluster was expected",
            fresh.master, fresh.cluster
        )));
    }

    fresh.store(disk, staging_dir)?;
    Ok((fresh, granted_by))
}

/// Sends the rejoin request to all peers at once, and returns the first grant with the peer's name
/// and address. Every peer grants the same id for the same key.
///
/// If no peer grants it, a refusal is reported in preference to a list of unreachable peers.
async fn request_grant_from_peers(
    mesh: &Arc<Mesh>,
    peers: &[&MasterRecord],
    request: RejoinRequest,
) -> Result<(JoinGrant, String), RejoinError> {
    let request = Request::Rejoin(Box::new(request));
    let send_to = async |peer: &MasterRecord| {
        let response = mesh.call(peer.id, Channel::Work, &request, RESPONSE_TIMEOUT).await;
        (format!("{} ({})", peer.name, peer.endpoints.mesh), response)
    };

    let mut responses: FuturesUnordered<_> = peers.iter().map(|peer| send_to(peer)).collect();
    let mut unreached = Vec::new();
    let mut refused = None;
    while let Some((master, answer)) = responses.next().await {
        match answer {
            Ok(Response::Rejoined(Ok(Granted(grant)))) => return Ok((*grant, master)),
            Ok(Response::Rejoined(Err(failure))) => {
                // All temporary errors share the exit code of `NoQuorum`.
                let is_temporary = |failure: &ApiError| {
                    failure.code.exit_code() == ApiErrorCode::NoQuorum.exit_code()
                };

                // Prefer a definite refusal, which holds for the whole cluster, to a temporary
                // error such as one master's missing quorum.
                if refused.as_ref().is_none_or(|(_, earlier)| is_temporary(earlier)) {
                    refused = Some((master, failure));
                }
            }
            Ok(Response::Failed(cause)) => unreached.push(format!("{master}: {cause}")),
            Ok(_) => unreached.push(format!(
                "{master}: unexpected response (check that all masters run the same version)"
            )),
            Err(error) => unreached.push(format!("{master}: {error}")),
        }
    }

    match refused {
        Some((master, failure)) => Err(RejoinError::Refused { master, failure }),
        None => Err(RejoinError::Unreached(unreached)),
    }
}

/// Moves the suspect data from `dir` into `quarantine_dir`, installs the `fresh` credentials, and
/// lifts the quarantine.
fn install_credentials(
    dir: &Path,
    quarantine_dir: &Path,
    fresh: &Credentials,
    disk: &dyn Disk,
) -> Result<(), RejoinError> {
    for name in SUSPECT_FILES {
        rename_durably(&dir.join(name), &quarantine_dir.join(name))?;
    }

    // Copy the old `master.json`, so that an operator can see whose data this was. The old key is
    // not retained, because no master accepts it any more.
    let original = dir.join(MASTER_FILE);
    let copy = quarantine_dir.join(MASTER_FILE);
    if !copy.exists()
        && let Some(content) =
            disk.read(&original, PUBLIC_BYTES_MAX).map_err(file_error(&original))?
    {
        disk.replace(&copy, &content).map_err(file_error(&copy))?;
    }

    fresh.store(disk, dir)?;
    rename_durably(&dir.join(QUARANTINE_FILE), &quarantine_dir.join(QUARANTINE_FILE))?;
    let staging_dir = quarantine_dir.join(NEXT_DIR);

    // A crash here is harmless, because the staged files are only copies of the installed ones.
    std::fs::remove_dir_all(&staging_dir).map_err(file_error(&staging_dir))
}

/// Renames `from` to `to` and syncs both parent directories. Does nothing if `from` no longer
/// exists, so a retry is safe.
#[expect(clippy::disallowed_methods, reason = "this moves existing files and directories")]
fn rename_durably(from: &Path, to: &Path) -> Result<(), RejoinError> {
    match std::fs::rename(from, to) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(file_error(from)(error)),
    }

    for path in [to, from] {
        let parent = path.parent().unwrap_or(path);
        std::fs::File::open(parent).and_then(|dir| dir.sync_all()).map_err(file_error(parent))?;
    }
    Ok(())
}

/// Returns a function that converts an I/O error on `path` into a [`RejoinError`].
fn file_error(path: &Path) -> impl Fn(std::io::Error) -> RejoinError {
    let path = path.to_path_buf();
    move |source| RejoinError::File { path: path.clone(), source }
}
