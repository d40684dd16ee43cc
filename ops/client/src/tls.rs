//! The client's TLS configuration. The client trusts the cluster's CA, which the operator names by
//! its fingerprint or by a PEM file.
//!
//! With a fingerprint, the host name is not checked, because the CA signs only masters and any
//! master may respond. With a file, the server's certificate must also name the host.
//!
//! Only TLS 1.3 and the *ring* provider are used. Certificates are validated at a fixed time,
//! because they never expire and a wrong clock should not lock the operator out.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::time_provider::TimeProvider;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use saltern_api_types::ALPN_CLUSTER_CA;
use saltern_system::tls::crypto_provider;
use saltern_wire::crypto::{Fingerprint, PublicKey};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The certificate authority that the client trusts to identify masters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trust<'a> {
    /// The CA whose public key has this fingerprint. Masters send the CA's certificate in their
    /// chain.
    Fingerprint(Fingerprint),
    /// The CA certificates in this PEM file.
    File(&'a Path),
}

impl Trust<'_> {
    /// Returns the fingerprints of the trusted CAs, for use on a Unix socket, where there is no
    /// TLS.
    ///
    /// Fails if the file cannot be read, or if it has no certificate with an ed25519 key, as a
    /// cluster's CA has.
    pub fn fingerprints(&self) -> Result<Vec<Fingerprint>, TrustError> {
        let path = match self {
            Self::Fingerprint(fingerprint) => return Ok(vec![*fingerprint]),
            Self::File(path) => path,
        };

        let file_error =
            |cause: String| TrustError::File { path: path.display().to_string(), cause };
        let mut fingerprints = Vec::new();
        for certificate in
            CertificateDer::pem_file_iter(path).map_err(|error| file_error(error.to_string()))?
        {
            fingerprints.extend(fingerprint_of(
                &certificate.map_err(|error| file_error(error.to_string()))?,
            ));
        }

        if fingerprints.is_empty() {
            Err(file_error("the file contains no certificate with an ed25519 key".into()))
        } else {
            Ok(fingerprints)
        }
    }
}

/// The reason why the client's TLS configuration cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The CA file cannot be read or has no usable certificate.
    #[error(
        "cannot use the CA file {path}: {cause}; specify a PEM file with the cluster's CA \
         certificate"
    )]
    File {
        /// The path of the file.
        path: String,
        /// The problem with the file.
        cause: String,
    },
    /// rustls rejected the configuration.
    #[error("cannot set up TLS: {0}; this is a bug, please report it")]
    Tls(#[from] Error),
}

/// Builds the TLS configuration of a client that trusts the CA `trust`.
///
/// Fails if the CA file cannot be read or has no valid certificate, or if rustls rejects the
/// settings.
pub fn client(trust: &Trust<'_>) -> Result<ClientConfig, TrustError> {
    let provider = crypto_provider();
    let builder =
        ClientConfig::builder_with_details(provider.clone(), Arc::new(FixedValidationTime))
            .with_protocol_versions(&[&TLS13])?;
    let mut config = match trust {
        Trust::Fingerprint(fingerprint) => builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(PinnedCaVerifier {
                fingerprint: *fingerprint,
                provider,
            }))
            .with_no_client_auth(),
        Trust::File(path) => {
            builder.with_root_certificates(read_root_store(path)?).with_no_client_auth()
        }
    };

    config.resumption = rustls::client::Resumption::disabled();
    config.alpn_protocols = vec![b"http/1.1".to_vec(), ALPN_CLUSTER_CA.to_vec()];
    Ok(config)
}

/// Reads the PEM file at `path` into a root store. Fails if it cannot be read or has no valid
/// certificate.
fn read_root_store(path: &Path) -> Result<RootCertStore, TrustError> {
    let file_error = |cause: String| TrustError::File { path: path.display().to_string(), cause };
    let mut roots = RootCertStore::empty();
    for certificate in
        CertificateDer::pem_file_iter(path).map_err(|error| file_error(error.to_string()))?
    {
        let certificate = certificate.map_err(|error| file_error(error.to_string()))?;
        roots.add(certificate).map_err(|error| file_error(error.to_string()))?;
    }
    if roots.is_empty() {
        Err(file_error("the file contains no certificate".into()))
    } else {
        Ok(roots)
    }
}

/// A clock for certificate validation that always returns 2030-01-01, which is within the validity
/// of every certificate of a cluster.
#[derive(Debug)]
struct FixedValidationTime;

/// The time at which certificates are validated (2030-01-01), in seconds since the Unix epoch.
const VALIDATION_UNIX_SECONDS: u64 = 1_893_456_000;

impl TimeProvider for FixedValidationTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(VALIDATION_UNIX_SECONDS)))
    }
}

/// Returns whether the ed25519 public key in `certificate` has this `fingerprint`.
fn has_key_fingerprint(certificate: &CertificateDer<'_>, fingerprint: Fingerprint) -> bool {
    fingerprint_of(certificate) == Some(fingerprint)
}

/// Returns the fingerprint of a certificate's public key. Returns `None` if the certificate is
/// malformed or its key does not have the length of an ed25519 key.
fn fingerprint_of(certificate: &CertificateDer<'_>) -> Option<Fingerprint> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let key = parsed.public_key().subject_public_key.data.as_ref();
    Some(PublicKey(key.try_into().ok()?).fingerprint())
}

/// A certificate verifier that accepts servers certified by the CA with a given fingerprint,
/// regardless of their host name.
#[derive(Debug)]
struct PinnedCaVerifier {
    fingerprint: Fingerprint,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedCaVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // The server sends the CA's certificate in its chain. Find it by its fingerprint.
        let Some(ca) = intermediates
            .iter()
            .find(|certificate| has_key_fingerprint(certificate, self.fingerprint))
        else {
            return Err(Error::InvalidCertificate(CertificateError::UnknownIssuer));
        };

        // Verify the server's certificate with that CA as the only root.
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone().into_owned())?;

        rustls::client::verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(end_entity)?,
            &roots,
            &[],
            now,
            self.provider.signature_verification_algorithms.all,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        rustls::crypto::verify_tls12_signature(
            message,
            certificate,
            signed,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        rustls::crypto::verify_tls13_signature(
            message,
            certificate,
            signed,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
