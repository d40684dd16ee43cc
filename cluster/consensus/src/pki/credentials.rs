//! A master's credentials, which are the small files in its data directory that it needs before it
//! can contact a peer.
//!
//! | file | holds |
//! |---|---|
//! | `identity.key` | the master's ed25519 secret key, 64 hexadecimal digits |
//! | `state.secret` | the secret that encrypts secrets in the tables, 64 hexadecimal digits |
//! | `state.secrets` | every state secret that this master was given ([`super::keyring`]) |
//! | `ca.shares` | this master's share of the CA's key ([`super::keyring`]) |
//! | `ca.pem`, `tls.pem` | the X.509 certificates of the cluster CA and of this master |
//! | `master.json` | the public data: cluster, id, name, endpoints, certificate, master list |
//! | `directory.json` | the newest applied master list, in case the tables become unreadable |
//!
//! `master.json` is written last, and a directory without it counts as empty. So a process that is
//! killed while writing leaves no partial master behind. If `master.json` exists, all other
//! required files must exist and be consistent, or [`Credentials::load`] names the one that is not.
//! [`Disk`] gives the files mode 0600 and the directory mode 0700.

use super::keyring::{Keyring, SHARES_FILE};
use super::{PkiError, certificate_from_pem, certified_key, peer_master_id};
use rustls::pki_types::CertificateDer;
use saltern_wire::crypto::{Fingerprint, Identity, PublicKey, Signed};
use saltern_wire::io::Disk;
use saltern_wire::master::{Certificate, Endpoints, MasterList};
use saltern_wire::{ClusterId, Decoder, MasterId};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use zeroize::Zeroizing;

/// The name of the file with a master's public data. Its presence marks a data directory as
/// initialized.
pub const MASTER_FILE: &str = "master.json";
const IDENTITY_FILE: &str = "identity.key";
const SECRET_FILE: &str = "state.secret";
const CA_FILE: &str = "ca.pem";
const TLS_FILE: &str = "tls.pem";

/// The name of the file with the newest master list that this master has applied. The file is
/// optional. Without it, the list in [`MASTER_FILE`] is used.
pub const MASTER_LIST_FILE: &str = "directory.json";

/// The names of the credential files that [`Credentials::store`] writes after the CA key shares, in
/// the order of writing.
pub const FILES: [&str; 5] = [IDENTITY_FILE, SECRET_FILE, CA_FILE, TLS_FILE, MASTER_FILE];

/// The maximum size of a credential file that is read, in bytes. A list of 32 masters, with its
/// bytes written as JSON numbers, needs less than a fifth of this.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A master's identity, certificates and secrets.
#[derive(Clone)]
pub struct Credentials {
    /// The id of the master's cluster.
    pub cluster: ClusterId,
    /// The master's id within the cluster.
    pub master: MasterId,
    /// The master's name.
    pub name: String,
    /// The master's addresses at the time when it bootstrapped or joined the cluster.
    pub endpoints: Endpoints,
    /// The label of the master's region.
    pub region: String,
    /// The label of the master's zone.
    pub zone: String,
    /// The master's ed25519 key, used for minion sessions, for TLS, and for signing jobs and other
    /// messages to minions.
    pub identity: Arc<Identity>,
    /// The certificate that the master presents in sessions with minions.
    pub certificate: Signed<Certificate>,
    /// The public key of the cluster's CA.
    pub ca: PublicKey,
    /// The CA's X.509 certificate, as PEM.
    pub ca_certificate_pem: String,
    /// The CA's X.509 certificate, as DER.
    pub ca_certificate: CertificateDer<'static>,
    /// The master's X.509 certificate, as PEM.
    pub tls_certificate_pem: String,
    /// The master's X.509 certificate, as DER.
    pub tls_certificate: CertificateDer<'static>,
    /// The state secret, which encrypts secret values in the tables, as of the time when these
    /// credentials were created or loaded. Use `ring` for the current secret.
    pub state_secret: Zeroizing<[u8; 32]>,
    /// Every state secret (the key that encrypts secret values in the tables) that this master
    /// holds, current or older.
    pub ring: Arc<Keyring>,
    /// This master's shares of the CA's key.
    pub shares: Arc<Keyring>,
    /// The newest master list that is stored outside the tables. This is the list from
    /// bootstrapping or joining, unless a newer one has been saved since.
    pub master_list: Signed<MasterList>,
}

/// An error from loading or storing the credentials in a master's data directory.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// Neither `init` nor `join` has completed here.
    #[error(
        "no master is initialised in {dir}; run `saltern-master init` to create a cluster, or \
         `saltern-master join` to join one"
    )]
    Absent {
        /// The data directory.
        dir: PathBuf,
    },
    /// A file cannot be read or written.
    #[error("{source}")]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A file is missing, damaged, or belongs to another master.
    #[error(
        "cannot load this master's credentials from {path}: {cause}; restore the file, or empty \
         the data directory and run `saltern-master join` again"
    )]
    Malformed {
        /// The path of the file.
        path: PathBuf,
        /// A description of the problem.
        cause: String,
    },
}

/// The reason why the master list saved in the data directory cannot be used. A master starts
/// without that list in this case.
#[derive(Debug, thiserror::Error)]
pub enum SavedMasterListError {
    /// The file cannot be read.
    #[error(transparent)]
    Unreadable(#[from] CredentialsError),
    /// The file cannot be parsed, or its signature is not valid.
    #[error("invalid master list in {path}: {cause}")]
    Invalid {
        /// The path of the file.
        path: PathBuf,
        /// The error of the parser or of the verification.
        cause: String,
    },
}

/// The content of [`MASTER_FILE`].
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MasterFile {
    format: u32,
    cluster: ClusterId,
    master: MasterId,
    name: String,
    endpoints: Endpoints,
    region: String,
    zone: String,
    ca: PublicKey,
    certificate: Signed<Certificate>,
    master_list: Signed<MasterList>,
}

/// The newest format of [`MASTER_FILE`] that this build reads, and the one it writes.
const FORMAT: u32 = 1;

/// The error for a file of the credentials that does not belong to the others.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct InconsistentFile {
    /// The name of the file.
    pub name: &'static str,
    /// The description of the problem.
    pub cause: String,
}

impl Credentials {
    /// Loads the credentials from the data directory `dir` and checks that they are consistent.
    /// Uses the saved master list if it is valid and newer than the one in [`MASTER_FILE`].
    ///
    /// Fails with `Absent` if the directory has not been initialized, with `Io` if a file cannot be
    /// read, and with `Malformed` if a file is missing, damaged or inconsistent with the others.
    pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Self, CredentialsError> {
        let read = |name: &str| read_text(disk, dir, name);
        let Some(master_json) = read(MASTER_FILE)? else {
            return Err(CredentialsError::Absent { dir: dir.into() });
        };

        let file: MasterFile = Decoder::RECORD.json(&master_json).map_err(|error| {
            malformed(dir, MASTER_FILE, format!("this version of Saltern cannot parse it: {error}"))
        })?;
        if file.format > FORMAT {
            let cause = format!(
                "the file has format {}, but this version of Saltern reads only up to {FORMAT} \
                 (upgrade this machine)",
                file.format
            );
            return Err(malformed(dir, MASTER_FILE, cause));
        }

        // Since the master file exists, the key and certificate files must exist too.
        let read_required = |name: &str| {
            read(name)?.ok_or_else(|| malformed(dir, name, "the file is missing".into()))
        };
        let identity = Identity::from_seed(*parse_secret(
            dir,
            IDENTITY_FILE,
            &Zeroizing::new(read_required(IDENTITY_FILE)?),
        )?);
        let state_secret =
            parse_secret(dir, SECRET_FILE, &Zeroizing::new(read_required(SECRET_FILE)?))?;
        let ca_certificate_pem = read_required(CA_FILE)?;
        let tls_certificate_pem = read_required(TLS_FILE)?;
        let parse_pem = |name: &str, pem: &str| {
            certificate_from_pem(name, pem)
                .map_err(|error: PkiError| malformed(dir, name, error.to_string()))
        };

        // Assemble the credentials. `ring` holds the versions of the state secret that all masters
        // share, and `shares` holds this master's shares of the CA key.
        let keyring_error = |(path, cause)| CredentialsError::Malformed { path, cause };
        let mut credentials = Self {
            cluster: file.cluster,
            master: file.master,
            name: file.name,
            endpoints: file.endpoints,
            region: file.region,
            zone: file.zone,
            identity: Arc::new(identity),
            certificate: file.certificate,
            ca: file.ca,
            ca_certificate: parse_pem(CA_FILE, &ca_certificate_pem)?,
            ca_certificate_pem,
            tls_certificate: parse_pem(TLS_FILE, &tls_certificate_pem)?,
            tls_certificate_pem,
            ring: Keyring::load(&state_secret, disk, dir).map_err(keyring_error)?,
            shares: Keyring::load_shares(disk, dir).map_err(keyring_error)?,
            state_secret,
            master_list: file.master_list,
        };

        credentials.check().map_err(|file| malformed(dir, file.name, file.cause))?;

        // Prefer a newer saved master list. A damaged one does not prevent the start.
        match credentials.load_newer_master_list(disk, dir) {
            Ok(saved) => credentials.master_list = saved.unwrap_or(credentials.master_list),
            Err(error) => {
                tracing::warn!(
                    cause = error.to_string(),
                    "cannot load the saved master list; using the older one in master.json until \
                     the cluster provides a new one, so no action is needed"
                )
            }
        }

        Ok(credentials)
    }

    /// Saves `master_list` in the data directory `dir` and syncs it. The caller must have verified
    /// its signature.
    ///
    /// Fails if the file cannot be written.
    pub fn save_master_list(
        disk: &dyn Disk,
        dir: &Path,
        master_list: &Signed<MasterList>,
    ) -> std::io::Result<()> {
        let text = serde_json::to_string(master_list).map_err(std::io::Error::other)?;
        disk.replace(&dir.join(MASTER_LIST_FILE), format!("{text}\n").as_bytes())
    }

    /// Returns the master list saved in `dir`, or `None` if there is none or it is not newer than
    /// the list in these credentials.
    ///
    /// Fails if the file cannot be read or parsed, or if a list's signature is not valid.
    pub fn load_newer_master_list(
        &self,
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<Option<Signed<MasterList>>, SavedMasterListError> {
        let Some(text) = read_text(disk, dir, MASTER_LIST_FILE)? else {
            return Ok(None);
        };

        let invalid = |error: &dyn fmt::Display| SavedMasterListError::Invalid {
            path: dir.join(MASTER_LIST_FILE),
            cause: error.to_string(),
        };
        let saved: Signed<MasterList> =
            Decoder::RECORD.json(&text).map_err(|error| invalid(&error))?;
        let saved_list = saved.verify(&self.ca).map_err(|error| invalid(&error))?.into_inner();
        let current_list = self.master_list.verify(&self.ca).map_err(|error| invalid(&error))?;
        Ok(saved_list.replaces(&current_list).then_some(saved))
    }

    /// Writes the credentials to the data directory `dir`, with [`MASTER_FILE`] last.
    ///
    /// Fails if a file cannot be written. The files that were already written are then removed.
    pub fn store(&self, disk: &dyn Disk, dir: &Path) -> Result<(), CredentialsError> {
        let file = MasterFile {
            format: FORMAT,
            cluster: self.cluster,
            master: self.master,
            name: self.name.clone(),
            endpoints: self.endpoints.clone(),
            region: self.region.clone(),
            zone: self.zone.clone(),
            ca: self.ca,
            certificate: self.certificate.clone(),
            master_list: self.master_list.clone(),
        };

        // Encode the content of each file, in the order of `FILES`.
        let master_json = serde_json::to_string_pretty(&file)
            .map_err(|error| malformed(dir, MASTER_FILE, error.to_string()))?;
        let identity = Zeroizing::new(hex::encode(self.identity.seed().as_slice()));
        let state_secret = Zeroizing::new(hex::encode(self.state_secret.as_slice()));
        let contents = [
            identity.as_str(),
            state_secret.as_str(),
            self.ca_certificate_pem.as_str(),
            self.tls_certificate_pem.as_str(),
            master_json.as_str(),
        ];

        // Write the CA key shares first, and then the other files, stopping at the first error.
        let write = |name: &&'static str, content: &str| {
            let path = dir.join(name);
            let written = disk.replace(&path, format!("{}\n", content.trim_end()).as_bytes());
            written.map_err(|source| CredentialsError::Io { path, source })
        };
        let shares_stored = self.shares.store(disk, dir);
        let stored = shares_stored
            .map_err(|source| CredentialsError::Io { path: dir.join(SHARES_FILE), source })
            .and_then(|()| {
                FILES.iter().zip(contents).try_for_each(|(name, content)| write(name, content))
            });

        if stored.is_err() {
            for written in FILES.iter().chain([&SHARES_FILE]) {
                // Ignore errors from the clean-up. A leftover file is harmless without the master
                // file, which marks the directory as initialized.
                let _ = disk.remove(&dir.join(written));
            }
        }

        stored
    }

    /// Makes this master save any shared encryption secrets and CA key shares that it receives from
    /// now on to the directory `dir`.
    pub fn persist_in(&self, disk: &Arc<dyn Disk>, dir: &Path) {
        self.ring.persist_in(Arc::clone(disk), dir);
        self.shares.persist_in(Arc::clone(disk), dir);
    }

    /// Returns the fingerprint of the CA's public key, which minions and joining masters pin.
    pub fn ca_fingerprint(&self) -> Fingerprint {
        self.ca.fingerprint()
    }

    /// Checks that the master's key, its certificates and the master list all belong to this master
    /// and its CA.
    ///
    /// Fails with the name of the inconsistent file and a description of the problem.
    pub fn check(&self) -> Result<(), InconsistentFile> {
        let inconsistent = |name, cause: &str| InconsistentFile { name, cause: cause.into() };

        // The master's own certificate (not X.509) and the master list must be signed by the CA.
        let own_key = self.identity.public_key();
        let certificate = self
            .certificate
            .verify(&self.ca)
            .map_err(|error| inconsistent(MASTER_FILE, &error.to_string()))?;
        if (certificate.cluster, certificate.master, certificate.public_key)
            != (self.cluster, self.master, own_key)
        {
            return Err(inconsistent(
                IDENTITY_FILE,
                "the certificate in master.json is for another key or master",
            ));
        }

        self.master_list.verify(&self.ca).map_err(|error| {
            inconsistent(MASTER_FILE, &format!("its master list is invalid: {error}"))
        })?;

        // The X.509 certificates must be for the same CA, key and master.
        if certified_key(&self.ca_certificate) != Some(self.ca) {
            return Err(inconsistent(
                CA_FILE,
                "it is not the certificate of the CA in master.json",
            ));
        }
        if certified_key(&self.tls_certificate) != Some(own_key) {
            return Err(inconsistent(
                TLS_FILE,
                "it is not a certificate of the key in identity.key",
            ));
        }

        if peer_master_id(self.cluster, &self.tls_certificate) != Some(self.master) {
            return Err(inconsistent(
                TLS_FILE,
                &format!("the certificate is not for master {} of this cluster", self.master),
            ));
        }

        Ok(())
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials(master {} {:?} of cluster {})", self.master, self.name, self.cluster)
    }
}

/// Saves the private key of `identity` at `path`. This is for a key that has no certificate yet.
///
/// Fails if the file cannot be written.
pub fn save_identity(disk: &dyn Disk, path: &Path, identity: &Identity) -> std::io::Result<()> {
    let text = Zeroizing::new(format!("{}\n", hex::encode(identity.seed().as_slice())));
    disk.replace(path, text.as_bytes())
}

/// Loads the private key that [`save_identity`] wrote to the file `name` in `dir`. Returns `None`
/// if there is no such file.
///
/// Fails if the file cannot be read or does not hold a key.
pub fn load_saved_identity(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
) -> Result<Option<Identity>, CredentialsError> {
    let Some(text) = read_text(disk, dir, name)? else { return Ok(None) };
    Ok(Some(Identity::from_seed(*parse_secret(dir, name, &Zeroizing::new(text))?)))
}

/// Reads the file `name` in `dir` as UTF-8. Returns `None` if it does not exist.
fn read_text(disk: &dyn Disk, dir: &Path, name: &str) -> Result<Option<String>, CredentialsError> {
    let path = dir.join(name);
    match disk.read(&path, FILE_BYTES_MAX) {
        Ok(None) => Ok(None),
        Ok(Some(bytes)) => String::from_utf8(bytes).map(Some).map_err(|_| {
            CredentialsError::Malformed { path, cause: "the file is not valid UTF-8 text".into() }
        }),
        Err(source) => Err(CredentialsError::Io { path, source }),
    }
}

/// Parses a 32-byte secret from 64 hexadecimal digits. The error names the file `name` in `dir`,
/// but never includes its content.
fn parse_secret(
    dir: &Path,
    name: &str,
    text: &str,
) -> Result<Zeroizing<[u8; 32]>, CredentialsError> {
    let mut bytes = Zeroizing::new([0; 32]);
    hex::decode_to_slice(text.trim(), bytes.as_mut_slice()).map_err(|_| {
        malformed(dir, name, "the file does not contain 64 hexadecimal digits".into())
    })?;
    Ok(bytes)
}

fn malformed(dir: &Path, name: &str, cause: String) -> CredentialsError {
    CredentialsError::Malformed { path: dir.join(name), cause }
}
