//! A master's identity, and what it knows before it reaches a peer: the small files in its data
//! directory.
//!
//! | file | holds |
//! |---|---|
//! | `identity.key` | the master's ed25519 secret key, 64 hexadecimal digits |
//! | `state.secret` | the secret that seals secret values of the truth, 64 hexadecimal digits |
//! | `state.secrets` | every state secret that this master was given ([`super::ring`]) |
//! | `ca.shares` | this master's share of the CA's key ([`super::ring`]) |
//! | `ca.pem`, `tls.pem` | the X.509 certificates of the cluster CA and of this master |
//! | `master.json` | everything public: cluster, id, name, endpoints, certificate, master list. Written last |
//! | `directory.json` | the newest master list that this master has applied, for the day on which its tables cannot be read |
//!
//! **Invariant.** A directory without `master.json` belongs to no master: a process that is killed
//! half way through writing leaves a directory that counts as empty. With it, every file is there
//! and fits the others, or [`Credentials::load`] says which does not. Files have mode 0600 and the
//! directory 0700, which is the business of [`Disk`].

use super::ring::{Keyring, SHARES_FILE};
use super::{PkiError, certificate_from_pem, certified_key, peer_master_id};
use rustls::pki_types::CertificateDer;
use saltern_wire::crypto::{Fingerprint, Identity, PublicKey, Signed};
use saltern_wire::io::Disk;
use saltern_wire::master::{Certificate, Endpoints, MasterList};
use saltern_wire::{ClusterId, MasterId};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use zeroize::Zeroizing;

/// Everything public about this master; the file whose presence makes the directory a master's.
pub const MASTER_FILE: &str = "master.json";
const IDENTITY_FILE: &str = "identity.key";
const SECRET_FILE: &str = "state.secret";
const CA_FILE: &str = "ca.pem";
const TLS_FILE: &str = "tls.pem";

/// The newest master list that was applied. Not part of the credentials: without it the one in
/// [`MASTER_FILE`] has to do.
pub const MASTER_LIST_FILE: &str = "directory.json";

/// Every file that [`Credentials::store`] writes, in its order.
pub const FILES: [&str; 5] = [IDENTITY_FILE, SECRET_FILE, CA_FILE, TLS_FILE, MASTER_FILE];

/// Longest file that is read, in bytes: a master list of 32 masters written as JSON numbers stays
/// below a fifth of it.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A master's identity, certificates and secrets.
#[derive(Clone)]
pub struct Credentials {
    /// Which cluster.
    pub cluster: ClusterId,
    /// Its number in it.
    pub master: MasterId,
    /// Its name.
    pub name: String,
    /// Where it is reached, as it was bootstrapped or joined.
    pub endpoints: Endpoints,
    /// Region label.
    pub region: String,
    /// Zone label.
    pub zone: String,
    /// Its ed25519 key: sessions, signed jobs, signed frames and TLS.
    pub identity: Arc<Identity>,
    /// Its certificate for sessions.
    pub certificate: Signed<Certificate>,
    /// The cluster CA's key.
    pub ca: PublicKey,
    /// The CA's X.509 certificate, PEM.
    pub ca_certificate_pem: String,
    /// The CA's X.509 certificate.
    pub ca_certificate: CertificateDer<'static>,
    /// Its own X.509 certificate, PEM.
    pub tls_certificate_pem: String,
    /// Its own X.509 certificate.
    pub tls_certificate: CertificateDer<'static>,
    /// Seals secret values of the truth, as it was when the credentials were made or read. What is
    /// in force now: `ring`.
    pub state_secret: Zeroizing<[u8; 32]>,
    /// Every state secret that this master holds.
    pub ring: Arc<Keyring>,
    /// This master's shares of the CA's key.
    pub shares: Arc<Keyring>,
    /// The newest master list outside of the truth: as it was when this master was bootstrapped or
    /// joined, or as it was kept since.
    pub master_list: Signed<MasterList>,
}

/// Why a data directory gives no credentials.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// Neither `init` nor `join` has completed here.
    #[error(
        "{dir} holds no master: run `saltern-master init` for a new cluster or `saltern-master \
         join`"
    )]
    Absent {
        /// The data directory.
        dir: PathBuf,
    },
    /// A file cannot be read or written.
    #[error("{source}")]
    Io {
        /// Which file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// A file is missing, damaged, or belongs to another master.
    #[error(
        "{path}: {cause}; restore the file, or empty the directory and join the cluster again \
         under a new id"
    )]
    Malformed {
        /// Which file.
        path: PathBuf,
        /// What is wrong.
        cause: String,
    },
}

/// The reasons why the saved list of masters cannot be used. A master starts without it.
#[derive(Debug, thiserror::Error)]
pub enum KeptMasterListError {
    /// The file cannot be read.
    #[error(transparent)]
    Unreadable(#[from] CredentialsError),
    /// The file cannot be parsed, or its signature is not valid.
    #[error("{path}: {cause}")]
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
    #[serde(rename = "directory")]
    master_list: Signed<MasterList>,
}

/// The newest format of [`MASTER_FILE`] that this build reads, and the one it writes.
const FORMAT: u32 = 1;

impl Credentials {
    /// Reads and checks a data directory.
    pub fn load(disk: &dyn Disk, dir: &Path) -> Result<Self, CredentialsError> {
        let text = |name: &str| read_text(disk, dir, name);
        let Some(master_json) = text(MASTER_FILE)? else {
            return Err(CredentialsError::Absent { dir: dir.into() });
        };

        let file: MasterFile = serde_json::from_str(&master_json).map_err(|error| {
            malformed(dir, MASTER_FILE, format!("it is not this build's format: {error}"))
        })?;
        if file.format > FORMAT {
            let cause = format!(
                "it has format {}, this build reads up to {FORMAT}: upgrade this machine",
                file.format
            );
            return Err(malformed(dir, MASTER_FILE, cause));
        }

        let required = |name: &str| {
            text(name)?.ok_or_else(|| malformed(dir, name, "the file is missing".into()))
        };
        let identity = Identity::from_seed(*secret(
            dir,
            IDENTITY_FILE,
            &Zeroizing::new(required(IDENTITY_FILE)?),
        )?);
        let state_secret = secret(dir, SECRET_FILE, &Zeroizing::new(required(SECRET_FILE)?))?;
        let ca_certificate_pem = required(CA_FILE)?;
        let tls_certificate_pem = required(TLS_FILE)?;
        let pem = |name: &str, text: &str| {
            certificate_from_pem(name, text)
                .map_err(|error: PkiError| malformed(dir, name, error.to_string()))
        };

        let unread = |(path, cause)| CredentialsError::Malformed { path, cause };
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
            ca_certificate: pem(CA_FILE, &ca_certificate_pem)?,
            ca_certificate_pem,
            tls_certificate: pem(TLS_FILE, &tls_certificate_pem)?,
            tls_certificate_pem,
            ring: Keyring::load(&state_secret, disk, dir).map_err(unread)?,
            shares: Keyring::load_shares(disk, dir).map_err(unread)?,
            state_secret,
            master_list: file.master_list,
        };

        credentials.check().map_err(|(name, cause)| malformed(dir, name, cause))?;
        match credentials.kept_master_list(disk, dir) {
            Ok(kept) => credentials.master_list = kept.unwrap_or(credentials.master_list),
            Err(error) => {
                tracing::warn!(cause = error.to_string(), "the saved master list is ignored")
            }
        }

        Ok(credentials)
    }

    /// Keeps `master_list` beside the credentials, durably. The caller has verified it.
    pub fn keep_master_list(
        disk: &dyn Disk,
        dir: &Path,
        master_list: &Signed<MasterList>,
    ) -> std::io::Result<()> {
        let text = serde_json::to_string(master_list).map_err(std::io::Error::other)?;
        disk.replace(&dir.join(MASTER_LIST_FILE), format!("{text}\n").as_bytes())
    }

    /// Returns the saved list of masters, if there is one and it is newer than the one in use.
    ///
    /// Fails if the file cannot be read or parsed, or if its signature is not valid.
    pub fn kept_master_list(
        &self,
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<Option<Signed<MasterList>>, KeptMasterListError> {
        let Some(text) = read_text(disk, dir, MASTER_LIST_FILE)? else {
            return Ok(None);
        };

        let invalid = |error: &dyn fmt::Display| KeptMasterListError::Invalid {
            path: dir.join(MASTER_LIST_FILE),
            cause: error.to_string(),
        };
        let kept: Signed<MasterList> =
            serde_json::from_str(&text).map_err(|error| invalid(&error))?;
        let listed = kept.verify(&self.ca).map_err(|error| invalid(&error))?.into_inner();
        let held = self.master_list.verify(&self.ca).map_err(|error| invalid(&error))?;
        Ok(Some(kept).filter(|_| listed.replaces(&held)))
    }

    /// Writes the data directory, [`MASTER_FILE`] last. On an error nothing of it stays behind.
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

        let public = serde_json::to_string_pretty(&file)
            .map_err(|error| malformed(dir, MASTER_FILE, error.to_string()))?;
        let identity = Zeroizing::new(hex::encode(self.identity.seed().as_slice()));
        let state_secret = Zeroizing::new(hex::encode(self.state_secret.as_slice()));
        let contents = [
            identity.as_str(),
            state_secret.as_str(),
            self.ca_certificate_pem.as_str(),
            self.tls_certificate_pem.as_str(),
            public.as_str(),
        ];

        let write = |name: &&'static str, content: &str| {
            let path = dir.join(name);
            let written = disk.replace(&path, format!("{}\n", content.trim_end()).as_bytes());
            written.map_err(|source| CredentialsError::Io { path, source })
        };
        let shares = self.shares.store(disk, dir);
        let stored = shares
            .map_err(|source| CredentialsError::Io { path: dir.join(SHARES_FILE), source })
            .and_then(|()| {
                FILES.iter().zip(contents).try_for_each(|(name, content)| write(name, content))
            });

        if stored.is_err() {
            for written in FILES.iter().chain([&SHARES_FILE]) {
                // The first error is the one to report; a file that cannot be removed has no marker
                // beside it.
                let _ = disk.remove(&dir.join(written));
            }
        }

        stored
    }

    /// Where secrets that this master is given are kept from now on.
    pub fn keep_in(&self, disk: &Arc<dyn Disk>, dir: &Path) {
        self.ring.keep_in(Arc::clone(disk), dir);
        self.shares.keep_in(Arc::clone(disk), dir);
    }

    /// What minions and joiners pin.
    pub fn ca_fingerprint(&self) -> Fingerprint {
        self.ca.fingerprint()
    }

    /// Whether the parts belong together; names the file that does not.
    pub fn check(&self) -> Result<(), (&'static str, String)> {
        let own = self.identity.public_key();
        let certificate =
            self.certificate.verify(&self.ca).map_err(|error| (MASTER_FILE, error.to_string()))?;
        if (certificate.cluster, certificate.master, certificate.public_key)
            != (self.cluster, self.master, own)
        {
            return Err((
                IDENTITY_FILE,
                "the certificate in master.json is for another key or master".into(),
            ));
        }

        self.master_list
            .verify(&self.ca)
            .map_err(|error| (MASTER_FILE, format!("the master list: {error}")))?;
        if certified_key(&self.ca_certificate) != Some(self.ca) {
            return Err((CA_FILE, "it is not the certificate of the CA in master.json".into()));
        }
        if certified_key(&self.tls_certificate) != Some(own) {
            return Err((TLS_FILE, "it is not a certificate of the key in identity.key".into()));
        }

        if peer_master_id(self.cluster, &self.tls_certificate) != Some(self.master) {
            return Err((
                TLS_FILE,
                format!("it does not name master {} of this cluster", self.master),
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

/// Writes a secret key that no certificate goes with yet.
pub fn keep_identity(disk: &dyn Disk, path: &Path, identity: &Identity) -> std::io::Result<()> {
    let text = Zeroizing::new(format!("{}\n", hex::encode(identity.seed().as_slice())));
    disk.replace(path, text.as_bytes())
}

/// Reads what [`keep_identity`] wrote; `None` if there is nothing.
pub fn kept_identity(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
) -> Result<Option<Identity>, CredentialsError> {
    let Some(text) = read_text(disk, dir, name)? else { return Ok(None) };
    Ok(Some(Identity::from_seed(*secret(dir, name, &Zeroizing::new(text))?)))
}

fn read_text(disk: &dyn Disk, dir: &Path, name: &str) -> Result<Option<String>, CredentialsError> {
    let path = dir.join(name);
    match disk.read(&path, FILE_BYTES_MAX) {
        Ok(None) => Ok(None),
        Ok(Some(bytes)) => String::from_utf8(bytes)
            .map(Some)
            .map_err(|_| CredentialsError::Malformed { path, cause: "it is not text".into() }),
        Err(source) => Err(CredentialsError::Io { path, source }),
    }
}

/// 32 bytes from 64 hexadecimal digits; the error never repeats them.
fn secret(dir: &Path, name: &str, text: &str) -> Result<Zeroizing<[u8; 32]>, CredentialsError> {
    let mut bytes = Zeroizing::new([0; 32]);
    hex::decode_to_slice(text.trim(), bytes.as_mut_slice())
        .map_err(|_| malformed(dir, name, "it does not hold 64 hexadecimal digits".into()))?;
    Ok(bytes)
}

fn malformed(dir: &Path, name: &str, cause: String) -> CredentialsError {
    CredentialsError::Malformed { path: dir.join(name), cause }
}
