//! The public key infrastructure with which masters prove their identity: the cluster's CA, X.509
//! certificates and TLS configurations.
//!
//! ```text
//!   the CA's key ──signs──▶ Signed<Certificate>   for sessions with minions
//!                ──signs──▶ Signed<MasterList>    the masters that minions trust
//!                ──issues─▶ X.509 certificate     for the mesh (mutual TLS 1.3) and the API
//! ```
//!
//! Each master has one ed25519 key. Its session certificate and its X.509 certificate both contain
//! that key, and the same CA key signs both. No running master has the CA key, so a majority signs
//! together ([`crate::ca`]). [`Authority`] holds the complete CA key only briefly, while a cluster
//! is bootstrapped, restored or recovered.
//!
//! Certificates start in the distant past and never expire (RFC 5280, section 4.1.2.5), and [`tls`]
//! validates them at a fixed instant. A wrong clock therefore cannot keep two masters from
//! connecting. A master is revoked by publishing a master list that omits it.
//!
//! Every TLS configuration names *ring* as its crypto provider. The process-wide default provider
//! of rustls is never used.

pub mod browser;
pub mod credentials;
pub mod keyring;
pub mod reloading;
pub mod secrets;
pub mod signer;
pub mod tls;

pub use credentials::{Credentials, InconsistentFile};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use saltern_system::lock::Mutex;
use saltern_wire::crypto::identity::Statement;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::crypto::{Identity, PublicKey, Signature, Signed};
use saltern_wire::master::{Certificate, Endpoints, MasterList};
use saltern_wire::{ClusterId, MasterId};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// The bytes of an ed25519 PKCS#8 version 1 document that precede its 32 secret bytes (RFC 8410,
/// section 7).
const PKCS8_ED25519_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// An error from issuing or parsing a certificate, or from setting up TLS.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// The X.509 library could not create a certificate.
    #[error("cannot create the certificate for {subject}: {cause}")]
    Issue {
        /// The subject that the certificate was for.
        subject: String,
        /// The library's error message.
        cause: String,
    },
    /// A text is not a valid PEM certificate.
    #[error("{what} is not a PEM certificate: {cause}")]
    Pem {
        /// The origin of the text, such as a file name.
        what: String,
        /// The parser's error message.
        cause: String,
    },
    /// A file with an operator's certificate or key cannot be used.
    #[error("cannot use {path} for TLS: {cause}")]
    File {
        /// The path of the file.
        path: String,
        /// The problem and its remedy.
        cause: String,
    },
    /// The TLS library rejected a certificate, key or setting.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// The TLS library could not build a certificate verifier.
    #[error("cannot set up TLS verification: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

/// The cluster's CA with its complete private key. It exists only while a cluster is bootstrapped,
/// restored or recovered.
#[derive(Debug)]
pub struct Authority {
    cluster: ClusterId,
    key: Share,
}

impl Authority {
    /// Creates the CA of `cluster` from its complete private `key`.
    pub fn new(cluster: ClusterId, key: Share) -> Self {
        Self { cluster, key }
    }

    /// Returns the complete private key, for storing on a cluster's only master or in the root key
    /// file.
    pub fn key(&self) -> &Share {
        &self.key
    }

    /// Returns the CA's public key, which minions and masters pin.
    pub fn public_key(&self) -> PublicKey {
        self.key.public_key()
    }

    /// Issues the certificate that a master presents in its sessions with minions. `generation` is
    /// that of the master list, which rises when a cluster is restored or recovered.
    pub fn certify(
        &self,
        master: MasterId,
        name: &str,
        public_key: PublicKey,
        generation: u64,
    ) -> Signed<Certificate> {
        self.sign(&Certificate {
            cluster: self.cluster,
            master,
            name: name.into(),
            public_key,
            generation,
        })
    }

    /// Signs `master_list`, so that minions and masters trust it.
    pub fn sign_master_list(&self, master_list: &MasterList) -> Signed<MasterList> {
        self.sign(master_list)
    }

    fn sign<T: Statement>(&self, value: &T) -> Signed<T> {
        Signed::from_parts(value, self.key.sign_alone(&Signed::message(value)))
    }

    /// Returns the CA's self-signed X.509 certificate as PEM.
    ///
    /// Fails with `Issue` if the X.509 library cannot create it.
    pub fn certificate_pem(&self) -> Result<String, PkiError> {
        let sign = |message: &[u8]| self.key.sign_alone(message);
        let key = CaKey { public_key: self.public_key().0, sign: &sign };
        Ok(ca_parameters(self.cluster)
            .self_signed(&key)
            .map_err(issue_error("the cluster CA"))?
            .pem())
    }

    /// Issues a master's X.509 certificate for the mesh and the API, as PEM. The certificate is
    /// valid for the master's [`tls_name`] and for the hosts of its `endpoints`.
    ///
    /// Fails with `Issue` if the X.509 library cannot create it, for example because a host name is
    /// invalid.
    pub fn tls_certificate_pem(
        &self,
        master: MasterId,
        public_key: &PublicKey,
        endpoints: &Endpoints,
    ) -> Result<String, PkiError> {
        let subject = CertificateSubject { cluster: self.cluster, master, public_key, endpoints };
        subject.tls_certificate_pem(&self.public_key(), &|message| self.key.sign_alone(message))
    }
}

/// The master for which an X.509 certificate is issued.
#[derive(Debug, Clone, Copy)]
pub struct CertificateSubject<'a> {
    /// The master's cluster.
    pub cluster: ClusterId,
    /// The master's id.
    pub master: MasterId,
    /// The master's public key.
    pub public_key: &'a PublicKey,
    /// The addresses at which the master is reached.
    pub endpoints: &'a Endpoints,
}

impl CertificateSubject<'_> {
    /// Returns the to-be-signed bytes of this master's X.509 certificate, for the CA with public
    /// key `ca`. The result is deterministic, so every signing master computes the same bytes.
    ///
    /// Fails with `Issue` if the X.509 library cannot create the certificate.
    pub fn tls_message(&self, ca: &PublicKey) -> Result<Vec<u8>, PkiError> {
        // Build the certificate with a dummy signature, only to capture the bytes to be signed.
        let message = Mutex::new(Vec::new());
        self.tls_certificate_pem(ca, &|signed| {
            *message.lock() = signed.to_vec();
            Signature([0; 64])
        })?;
        Ok(message.into_inner())
    }

    /// Builds this master's X.509 certificate as PEM. `sign` must return the CA's signature for the
    /// bytes that it is given, which equal [`Self::tls_message`].
    ///
    /// Fails with `Issue` if the X.509 library cannot create the certificate.
    pub fn tls_certificate_pem(
        &self,
        ca: &PublicKey,
        sign: &SignWith<'_>,
    ) -> Result<String, PkiError> {
        // The certificate covers the master's TLS name and each distinct host of its endpoints.
        let name = tls_name(self.cluster, self.master);
        let mut names = vec![name.clone()];
        let Endpoints { fanout, session, mesh, api } = self.endpoints;
        for address in [api, mesh, session, fanout] {
            if !names.iter().any(|known| known == address.host()) {
                names.push(address.host().to_owned());
            }
        }

        // A master uses the same certificate as a TLS server and as a TLS client.
        let mut parameters = CertificateParams::new(names).map_err(issue_error(&name))?;
        parameters.distinguished_name = common_name(&name);
        set_unlimited_validity(&mut parameters);
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.use_authority_key_identifier_extension = true;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![
            rcgen::ExtendedKeyUsagePurpose::ServerAuth,
            rcgen::ExtendedKeyUsagePurpose::ClientAuth,
        ];

        let issuer = Issuer::new(ca_parameters(self.cluster), CaKey { public_key: ca.0, sign });
        Ok(parameters
            .signed_by(&SubjectKey(self.public_key.0), &issuer)
            .map_err(issue_error(&name))?
            .pem())
    }
}

/// A function that signs a message with the CA's key.
type SignWith<'a> = dyn Fn(&[u8]) -> Signature + 'a;

/// Returns the parameters of the CA's X.509 certificate. They depend only on the cluster id, so
/// every master issues certificates under the same issuer.
fn ca_parameters(cluster: ClusterId) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = common_name(&format!("saltern cluster {cluster}"));
    set_unlimited_validity(&mut parameters);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters
}

/// Returns the DNS name that identifies `master` of `cluster` in TLS certificates. The name is
/// never resolved.
pub fn tls_name(cluster: ClusterId, master: MasterId) -> String {
    format!("master-{master}.{cluster}.saltern")
}

/// Returns the id of the master of `cluster` that `certificate` names, or `None` if it names none.
///
/// This does not check the issuer. Call it only after the TLS handshake has verified the peer's
/// chain.
pub fn peer_master_id(cluster: ClusterId, certificate: &CertificateDer<'_>) -> Option<MasterId> {
    let suffix = format!(".{cluster}.saltern");
    dns_names(certificate).into_iter().find_map(|name| {
        let id: u64 = name.strip_prefix("master-")?.strip_suffix(&suffix)?.parse().ok()?;
        (tls_name(cluster, MasterId(id)) == name).then_some(MasterId(id))
    })
}

/// Returns the public key in `certificate`, or `None` if it cannot be parsed or the key is not
/// ed25519.
pub fn certified_key(certificate: &CertificateDer<'_>) -> Option<PublicKey> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let spki = parsed.public_key();
    if spki.algorithm.algorithm != x509_parser::oid_registry::OID_SIG_ED25519 {
        return None;
    }
    spki.subject_public_key.data.as_ref().try_into().ok().map(PublicKey)
}

/// Parses the first certificate in `pem`.
///
/// Fails with `Pem` if there is no valid certificate. `what` names the origin of the text in that
/// error.
pub fn certificate_from_pem(what: &str, pem: &str) -> Result<CertificateDer<'static>, PkiError> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|error| PkiError::Pem { what: what.into(), cause: error.to_string() })
}

/// Returns the DNS names in the subject alternative name extension of `certificate`, or an empty
/// list if they cannot be parsed.
fn dns_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return Vec::new() };
    let Ok(Some(extension)) = parsed.subject_alternative_name() else { return Vec::new() };
    let dns = |name: &GeneralName<'_>| {
        if let GeneralName::DNSName(text) = name { Some((*text).to_owned()) } else { None }
    };
    extension.value.general_names.iter().filter_map(dns).collect()
}

/// Returns the private key of `identity` in PKCS#8, the format that rustls and rcgen read.
fn pkcs8(identity: &Identity) -> PrivatePkcs8KeyDer<'static> {
    let mut der = PKCS8_ED25519_PREFIX.to_vec();
    der.extend_from_slice(identity.seed().as_slice());
    PrivatePkcs8KeyDer::from(der)
}

fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

/// Makes a certificate valid from the year 2000 until 9999-12-31, which RFC 5280, section 4.1.2.5,
/// defines as never expiring.
fn set_unlimited_validity(parameters: &mut CertificateParams) {
    parameters.not_before = rcgen::date_time_ymd(2000, 1, 1);
    parameters.not_after = rcgen::date_time_ymd(9999, 12, 31);
}

/// Returns a function that converts an error of the X.509 library into a [`PkiError`] about the
/// certificate of `subject`.
fn issue_error(subject: &str) -> impl FnOnce(rcgen::Error) -> PkiError {
    let subject = subject.to_owned();
    move |error| PkiError::Issue { subject, cause: error.to_string() }
}

/// An adapter that presents the CA's public key and a signing function to rcgen as a signing key.
struct CaKey<'a> {
    public_key: [u8; 32],
    sign: &'a SignWith<'a>,
}

impl rcgen::PublicKeyData for CaKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

impl rcgen::SigningKey for CaKey<'_> {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok((self.sign)(message).0.to_vec())
    }
}

/// An adapter that presents a master's ed25519 public key to rcgen as the key to be certified.
struct SubjectKey([u8; 32]);

impl rcgen::PublicKeyData for SubjectKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

#[cfg(test)]
mod tests;
