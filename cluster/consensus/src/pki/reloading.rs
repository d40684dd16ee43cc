//! A TLS certificate that an operator keeps in two files, and that can be replaced while it is
//! served.
//!
//! The two files cannot be replaced in one step, so a reload may see a half-written file, or a new
//! certificate beside the old key. Such a pair is reported, and the previous one stays in use.

use super::PkiError;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use saltern_system::lock::Mutex;
use saltern_wire::LogicalTime;
use saltern_wire::io::Disk;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};
use zeroize::Zeroizing;

/// The maximum size of a PEM file, in bytes. It is enough for a chain of several certificates.
pub(super) const PEM_BYTES_MAX: u64 = 64 * 1024;

/// A certificate chain and its key, as last read from two PEM files, which may be the same file.
/// As a resolver, it presents that chain to every client.
#[derive(Debug)]
pub struct ReloadingCertificate {
    certificate_file: PathBuf,
    key_file: PathBuf,
    served: Mutex<Pair>,
    failure: Mutex<Option<String>>,
}

/// A certificate chain with the matching key.
#[derive(Debug)]
pub(super) struct Pair {
    /// The chain and the key, as rustls takes them.
    pub(super) certified_key: Arc<CertifiedKey>,
    /// The period in which the first certificate is valid.
    validity: RangeInclusive<LogicalTime>,
}

impl ReloadingCertificate {
    /// Reads the chain and its key for the first time. An expired certificate is accepted, because
    /// neither it nor a wrong clock should keep a master from serving its minions.
    ///
    /// Fails if a file cannot be read or parsed, or if the key does not match the certificate.
    pub fn load(
        disk: &dyn Disk,
        certificate_file: &Path,
        key_file: &Path,
    ) -> Result<Arc<Self>, PkiError> {
        let pair = Pair::read(disk, certificate_file, key_file)?;
        Ok(Arc::new(Self {
            certificate_file: certificate_file.into(),
            key_file: key_file.into(),
            served: Mutex::new(pair),
            failure: Mutex::new(None),
        }))
    }

    /// Reads the files again, and presents their certificate to new connections if it is valid at
    /// `now`. Otherwise keeps the previous certificate, and logs each new reason once.
    pub fn reload(&self, disk: &dyn Disk, now: LogicalTime) {
        let failure = self.replace(disk, now).err().map(|error| error.to_string());

        let mut previous = self.failure.lock();
        if failure != *previous
            && let Some(error) = &failure
        {
            tracing::warn!(%error, "cannot reload a TLS certificate; the previous one stays in \
                                    use until you correct the files");
        }
        *previous = failure;
    }

    /// Returns the path of the file with the certificate chain.
    pub fn path(&self) -> &Path {
        &self.certificate_file
    }

    /// Returns the time at which the certificate in use expires.
    pub fn expires(&self) -> LogicalTime {
        *self.served.lock().validity.end()
    }

    /// Returns why the last reload failed, or `None` if the files hold the certificate in use.
    pub fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    fn replace(&self, disk: &dyn Disk, now: LogicalTime) -> Result<(), PkiError> {
        let pair = Pair::read(disk, &self.certificate_file, &self.key_file)?;
        if pair.certified_key.cert == self.served.lock().certified_key.cert {
            return Ok(());
        }

        let expires = *pair.validity.end();
        if !pair.validity.contains(&now) {
            let cause = format!(
                "the certificate is valid only from {} to {expires}; install a current one, or \
                 correct this machine's clock",
                pair.validity.start()
            );
            return Err(unusable(&self.certificate_file, cause));
        }

        *self.served.lock() = pair;
        tracing::info!(file = %self.path().display(), %expires, "reloaded a TLS certificate");
        Ok(())
    }
}

impl ResolvesServerCert for ReloadingCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.served.lock().certified_key))
    }
}

impl Pair {
    /// Reads a chain and its key. Fails as [`ReloadingCertificate::load`] does.
    pub(super) fn read(
        disk: &dyn Disk,
        certificate_file: &Path,
        key_file: &Path,
    ) -> Result<Self, PkiError> {
        // The parser's errors may quote a line of the file, which must not reach a log.
        let key = PrivateKeyDer::from_pem_slice(&read_pem(disk, key_file)?).map_err(|_| {
            unusable(key_file, "it holds no private key; write the key as PEM, without a password")
        })?;
        let key = any_supported_type(&key).map_err(|_| {
            unusable(key_file, "unsupported key; use P-256, P-384, or RSA with 2048 to 4096 bits")
        })?;

        let malformed = || {
            let cause = "a certificate is incomplete or malformed; write the whole chain as PEM";
            unusable(certificate_file, cause)
        };
        let pem = read_pem(disk, certificate_file)?;
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
        let chain = chain.map_err(|_| malformed())?;
        let periods: Option<Vec<_>> = chain.iter().map(validity).collect();
        let Some(validity) = periods.ok_or_else(malformed)?.into_iter().next() else {
            let cause = "it holds no certificate; write the certificate and its chain as PEM";
            return Err(unusable(certificate_file, cause));
        };

        let certified_key = CertifiedKey::new(chain, key);
        let cause = match certified_key.keys_match() {
            Ok(()) => return Ok(Self { certified_key: Arc::new(certified_key), validity }),
            Err(rustls::Error::InconsistentKeys(_)) => format!(
                "its first certificate does not match the private key in {}; put that key's \
                 certificate first, followed by its chain",
                key_file.display()
            ),
            Err(error) => format!("{error}; use an X.509 version 3 certificate for a server"),
        };
        Err(unusable(certificate_file, cause))
    }
}

/// Returns the period in which `certificate` is valid, or `None` if it is malformed.
fn validity(certificate: &CertificateDer<'_>) -> Option<RangeInclusive<LogicalTime>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let time = |time: ASN1Time| {
        let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
        LogicalTime::from_unix_micros(seconds.saturating_mul(1_000_000))
    };
    Some(time(parsed.validity().not_before)..=time(parsed.validity().not_after))
}

fn read_pem(disk: &dyn Disk, path: &Path) -> Result<Zeroizing<Vec<u8>>, PkiError> {
    match disk.read(path, PEM_BYTES_MAX) {
        Ok(Some(bytes)) => Ok(Zeroizing::new(bytes)),
        Ok(None) => Err(unusable(path, "it does not exist; create it, or correct the path")),
        Err(error) => {
            let cause =
                format!("{}; name a PEM file that the master's user can read", error.kind());
            Err(unusable(path, cause))
        }
    }
}

fn unusable(path: &Path, cause: impl Into<String>) -> PkiError {
    PkiError::File { path: path.display().to_string(), cause: cause.into() }
}
