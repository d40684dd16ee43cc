//! Who the masters are to each other and to operators: the cluster CA, X.509 certificates, TLS.
//!
//! ```text
//!   the CA's key ──signs──▶ Signed<Certificate>   sessions with minions
//!                ──signs──▶ Signed<Directory>     what minions obey
//!                ──issues─▶ X.509 certificate     mesh (mutual TLS 1.3) and API (HTTPS)
//! ```
//!
//! One ed25519 key per master serves both worlds: the X.509 certificate carries the same key as the
//! signed one, and both are issued by the same CA key. No running master has that key: a majority
//! signs with it ([`crate::ca`]). All of it is in the hands of [`Authority`], for a moment, while a
//! cluster is bootstrapped, restored or recovered.
//!
//! **Validity.** Certificates name no end (RFC 5280, section 4.1.2.5) and a beginning long past,
//! and [`tls`] checks them at a fixed instant: no clock decides whether two masters may speak. A
//! master is withdrawn by a master list without it, never by waiting.
//!
//! **It refuses** rustls' process-wide default provider: *ring* is named in every configuration.

pub mod credentials;
pub mod page;
pub mod ring;
pub mod secrets;
pub mod signer;
pub mod tls;

pub use credentials::Credentials;

use parking_lot::Mutex;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use saltern_wire::crypto::identity::Statement;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::crypto::{Identity, PublicKey, Signature, Signed};
use saltern_wire::master::{Certificate, Endpoints, MasterList};
use saltern_wire::{ClusterId, MasterId};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// An ed25519 PKCS#8 version 1 document up to its 32 secret bytes (RFC 8410, section 7).
const PKCS8_ED25519_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Why a certificate was not made or not understood.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// The X.509 library refused.
    #[error("cannot make the certificate of {subject}: {cause}")]
    Issue {
        /// For whom it was to be.
        subject: String,
        /// What the library said.
        cause: String,
    },
    /// A text is not a PEM certificate.
    #[error("{what} is not a PEM certificate: {cause}")]
    Pem {
        /// Where it came from.
        what: String,
        /// What the parser found.
        cause: String,
    },
    /// rustls refused a certificate, key or setting.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// rustls refused to make a verifier.
    #[error("cannot set up TLS verification: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

/// The cluster CA with all of its secret key, while a cluster is bootstrapped, restored or
/// recovered.
#[derive(Debug)]
pub struct Authority {
    cluster: ClusterId,
    key: Share,
}

impl Authority {
    /// The CA of `cluster`.
    pub fn new(cluster: ClusterId, key: Share) -> Self {
        Self { cluster, key }
    }

    /// The key, for its only holder or for the safe.
    pub fn key(&self) -> &Share {
        &self.key
    }

    /// The public half, which minions and masters pin.
    pub fn public_key(&self) -> PublicKey {
        self.key.public_key()
    }

    /// The certificate that a master shows in sessions.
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

    /// The master list as minions obey it.
    pub fn sign_master_list(&self, master_list: &MasterList) -> Signed<MasterList> {
        self.sign(master_list)
    }

    fn sign<T: Statement>(&self, value: &T) -> Signed<T> {
        Signed::with(value, self.key.sign_alone(&Signed::message(value)))
    }

    /// The CA's own X.509 certificate, PEM.
    pub fn certificate_pem(&self) -> Result<String, PkiError> {
        let sign = |message: &[u8]| self.key.sign_alone(message);
        let key = CaKey { public_key: self.public_key().0, sign: &sign };
        Ok(ca_parameters(self.cluster).self_signed(&key).map_err(refuse("the cluster CA"))?.pem())
    }

    /// A master's X.509 certificate for mesh and API, PEM. Good for its [`tls_name`] and the hosts
    /// of its endpoints.
    pub fn tls_certificate_pem(
        &self,
        master: MasterId,
        public_key: &PublicKey,
        endpoints: &Endpoints,
    ) -> Result<String, PkiError> {
        let bearer = Bearer { cluster: self.cluster, master, public_key, endpoints };
        bearer.tls_certificate_pem(&self.public_key(), &|message| self.key.sign_alone(message))
    }
}

/// Whom an X.509 certificate is for.
#[derive(Debug, Clone, Copy)]
pub struct Bearer<'a> {
    /// Which cluster.
    pub cluster: ClusterId,
    /// Which master.
    pub master: MasterId,
    /// Its key.
    pub public_key: &'a PublicKey,
    /// Where it is reached.
    pub endpoints: &'a Endpoints,
}

impl Bearer<'_> {
    /// What the CA `ca` signs for it. Every master works out the same bytes.
    pub fn tls_message(&self, ca: &PublicKey) -> Result<Vec<u8>, PkiError> {
        let message = Mutex::new(Vec::new());
        self.tls_certificate_pem(ca, &|signed| {
            *message.lock() = signed.to_vec();
            Signature([0; 64])
        })?;
        Ok(message.into_inner())
    }

    /// Its certificate, PEM, with the signature that `sign` gives for [`Bearer::tls_message`].
    pub fn tls_certificate_pem(
        &self,
        ca: &PublicKey,
        sign: &SignWith<'_>,
    ) -> Result<String, PkiError> {
        let name = tls_name(self.cluster, self.master);
        let mut names = vec![name.clone()];
        let Endpoints { fanout, session, mesh, api } = self.endpoints;
        for address in [api, mesh, session, fanout] {
            if !names.iter().any(|known| known == address.host()) {
                names.push(address.host().to_owned());
            }
        }

        let mut parameters = CertificateParams::new(names).map_err(refuse(&name))?;
        parameters.distinguished_name = common_name(&name);
        endless(&mut parameters);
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
            .map_err(refuse(&name))?
            .pem())
    }
}

/// Gives a signature with the CA's key.
type SignWith<'a> = dyn Fn(&[u8]) -> Signature + 'a;

/// What the CA's certificate says. The same for every master, so that each can issue under the one
/// certificate.
fn ca_parameters(cluster: ClusterId) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = common_name(&format!("saltern cluster {cluster}"));
    endless(&mut parameters);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters
}

/// The DNS name that stands for a master inside TLS: it names one master of one cluster and is
/// never looked up.
pub fn tls_name(cluster: ClusterId, master: MasterId) -> String {
    format!("master-{master}.{cluster}.saltern")
}

/// Which master of `cluster` a certificate speaks for. Says nothing about who issued it: call it on
/// a peer's certificate after the handshake has verified the chain.
pub fn peer_master_id(cluster: ClusterId, certificate: &CertificateDer<'_>) -> Option<MasterId> {
    let suffix = format!(".{cluster}.saltern");
    dns_names(certificate).into_iter().find_map(|name| {
        let id: u64 = name.strip_prefix("master-")?.strip_suffix(&suffix)?.parse().ok()?;
        (tls_name(cluster, MasterId(id)) == name).then_some(MasterId(id))
    })
}

/// The ed25519 key in a certificate, if it holds one.
pub fn certified_key(certificate: &CertificateDer<'_>) -> Option<PublicKey> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let spki = parsed.public_key();
    if spki.algorithm.algorithm != x509_parser::oid_registry::OID_SIG_ED25519 {
        return None;
    }
    spki.subject_public_key.data.as_ref().try_into().ok().map(PublicKey)
}

/// Reads the first certificate of a PEM text; `what` names the text in the error.
pub fn certificate_from_pem(what: &str, pem: &str) -> Result<CertificateDer<'static>, PkiError> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|error| PkiError::Pem { what: what.into(), cause: error.to_string() })
}

/// DNS names in a certificate's subject alternative name.
fn dns_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return Vec::new() };
    let Ok(Some(extension)) = parsed.subject_alternative_name() else { return Vec::new() };
    let dns = |name: &GeneralName<'_>| {
        if let GeneralName::DNSName(text) = name { Some((*text).to_owned()) } else { None }
    };
    extension.value.general_names.iter().filter_map(dns).collect()
}

/// An identity's secret key in PKCS#8, as rustls and rcgen read it.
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

/// From before any master existed until 9999-12-31, which RFC 5280 section 4.1.2.5 reads as "no
/// end".
fn endless(parameters: &mut CertificateParams) {
    parameters.not_before = rcgen::date_time_ymd(2000, 1, 1);
    parameters.not_after = rcgen::date_time_ymd(9999, 12, 31);
}

fn refuse(subject: &str) -> impl FnOnce(rcgen::Error) -> PkiError {
    let subject = subject.to_owned();
    move |error| PkiError::Issue { subject, cause: error.to_string() }
}

/// The CA's key as rcgen wants it.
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

/// A joiner's public key as rcgen wants it.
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
