//! The rustls configurations for connections between masters, for the operators' API, and for the
//! request with which a machine joins the cluster.
//!
//! | use | server presents | client presents | client trusts |
//! |---|---|---|---|
//! | mesh | master certificate | master certificate | the CA, for one [`super::tls_name`] |
//! | API | master and CA certificates | a bearer token | the CA that it pins |
//! | browser | [`super::browser`] certificate | a cookie | its own roots, or an exception |
//! | join | as for the API | a join token | the CA whose fingerprint is in the token |
//!
//! Tokens and cookies are sent inside the connection, so only the mesh uses client certificates.
//!
//! All configurations use TLS 1.3 and the *ring* provider. Session resumption is disabled, because
//! a resumed session skips the certificate check. Certificates are validated at a fixed instant, so
//! that no guarantee depends on a wall clock.

use super::browser::{CertificateResolver, WebCertificate};
use super::{Credentials, PkiError, certified_key, dns_names};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::time_provider::TimeProvider;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};
use saltern_api_types::ALPN_CLUSTER_CA;
use saltern_system::tls::crypto_provider;
use saltern_wire::MasterId;
use saltern_wire::crypto::Fingerprint;
use std::sync::Arc;
use std::time::Duration;

/// The ALPN protocol name of connections between masters. It prevents them from being confused with
/// another protocol.
pub const ALPN_MESH: &[u8] = b"saltern-mesh/1";

/// The ALPN protocol name of the API, which supports only HTTP/1.1. A connection then carries one
/// request at a time, so the connection limit also bounds the requests.
pub const ALPN_API: &[u8] = b"http/1.1";

/// Builds the TLS server configuration for connections from other masters. It requires a client
/// certificate from the cluster's CA. Use [`super::peer_master_id`] to identify the peer.
///
/// Fails if rustls rejects the key or a certificate.
pub fn mesh_server(credentials: &Credentials) -> Result<ServerConfig, PkiError> {
    let provider = crypto_provider();
    let roots = roots(&credentials.ca_certificate)?;
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build()?;
    let mut config = ServerConfig::builder_with_details(provider, Arc::new(FixedTime))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![credentials.tls_certificate.clone()], private_key(credentials))?;
    disable_resumption(&mut config);
    config.alpn_protocols = vec![ALPN_MESH.to_vec()];
    Ok(config)
}

/// Builds the TLS client configuration for connecting to other masters. Connect with the server
/// name from [`mesh_name`], so that only the intended master is accepted.
///
/// Fails if rustls rejects the key or a certificate.
pub fn mesh_client(credentials: &Credentials) -> Result<ClientConfig, PkiError> {
    let mut config = ClientConfig::builder_with_details(crypto_provider(), Arc::new(FixedTime))
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots(&credentials.ca_certificate)?)
        .with_client_auth_cert(
            vec![credentials.tls_certificate.clone()],
            private_key(credentials),
        )?;

    config.resumption = rustls::client::Resumption::disabled();
    config.alpn_protocols = vec![ALPN_MESH.to_vec()];
    Ok(config)
}

/// Returns the TLS server name that the certificate of `master` must contain.
///
/// Fails if the name is not a valid DNS name.
pub fn mesh_name(
    credentials: &Credentials,
    master: MasterId,
) -> Result<ServerName<'static>, PkiError> {
    let name = super::tls_name(credentials.cluster, master);
    ServerName::try_from(name.clone())
        .map_err(|error| PkiError::Issue { subject: name, cause: error.to_string() })
}

/// Builds the TLS server configuration for the API and the web UI. It presents the master's
/// certificate from the cluster's CA, or `web` to the clients that it is meant for.
///
/// Fails if rustls rejects the master's key.
pub fn api_and_browser_server(
    credentials: &Credentials,
    web: WebCertificate,
) -> Result<ServerConfig, PkiError> {
    let chain = vec![credentials.tls_certificate.clone(), credentials.ca_certificate.clone()];
    let key = ring::sign::any_supported_type(&private_key(credentials))?;
    let cluster = Arc::new(CertifiedKey::new(chain, key));
    https_server(Arc::new(CertificateResolver { cluster, web }))
}

/// Builds the TLS configuration of an HTTP server that presents the certificates of `resolver`.
///
/// Fails if the crypto provider does not support TLS 1.3.
pub fn https_server(resolver: Arc<dyn ResolvesServerCert>) -> Result<ServerConfig, PkiError> {
    let mut config = ServerConfig::builder_with_details(crypto_provider(), Arc::new(FixedTime))
        .with_protocol_versions(&[&TLS13])?
        .with_no_client_auth()
        .with_cert_resolver(resolver);
    disable_resumption(&mut config);
    config.alpn_protocols = vec![ALPN_API.to_vec()];
    Ok(config)
}

/// Builds the TLS server configuration for the API. The chain includes the CA's certificate, so
/// that clients can pin its fingerprint.
///
/// Fails if rustls rejects the key or a certificate.
pub fn api_server(credentials: &Credentials) -> Result<ServerConfig, PkiError> {
    let chain = vec![credentials.tls_certificate.clone(), credentials.ca_certificate.clone()];
    let mut config = ServerConfig::builder_with_details(crypto_provider(), Arc::new(FixedTime))
        .with_protocol_versions(&[&TLS13])?
        .with_no_client_auth()
        .with_single_cert(chain, private_key(credentials))?;
    disable_resumption(&mut config);
    config.alpn_protocols = vec![ALPN_API.to_vec()];
    Ok(config)
}

/// Builds a TLS client configuration that trusts any master whose CA has the fingerprint
/// `ca_fingerprint`, regardless of the host name used to reach it.
///
/// Fails if the crypto provider does not support TLS 1.3.
pub fn pinned_client(ca_fingerprint: Fingerprint) -> Result<ClientConfig, PkiError> {
    let provider = crypto_provider();
    let verifier = Arc::new(PinnedCaVerifier { ca_fingerprint, provider: provider.clone() });
    let mut config = ClientConfig::builder_with_details(provider, Arc::new(FixedTime))
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.resumption = rustls::client::Resumption::disabled();
    config.alpn_protocols = vec![ALPN_API.to_vec(), ALPN_CLUSTER_CA.to_vec()];
    Ok(config)
}

fn roots(ca: &CertificateDer<'static>) -> Result<Arc<RootCertStore>, PkiError> {
    let mut roots = RootCertStore::empty();
    roots.add(ca.clone())?;
    Ok(Arc::new(roots))
}

fn private_key(credentials: &Credentials) -> PrivateKeyDer<'static> {
    PrivateKeyDer::Pkcs8(super::pkcs8(&credentials.identity))
}

fn disable_resumption(config: &mut ServerConfig) {
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
}

/// A time provider that makes rustls validate certificates at a fixed instant, 2030-01-01. All of
/// the cluster's certificates are valid then, so the wall clock does not matter.
#[derive(Debug)]
struct FixedTime;

/// The instant at which certificates are validated, 2030-01-01, in Unix seconds.
const FIXED_TIME_UNIX_SECONDS: u64 = 1_893_456_000;

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(FIXED_TIME_UNIX_SECONDS)))
    }
}

/// A server certificate verifier that knows only the fingerprint of the cluster's CA. The server
/// must include the CA's certificate in its chain.
#[derive(Debug)]
struct PinnedCaVerifier {
    ca_fingerprint: Fingerprint,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedCaVerifier {
    /// Accepts the server if it sends the CA certificate with the pinned fingerprint, and if that
    /// CA issued the server's own certificate.
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // Find the pinned CA among the certificates that the server sent.
        let is_pinned_ca = |der: &&CertificateDer<'_>| {
            certified_key(der).is_some_and(|key| key.fingerprint() == self.ca_fingerprint)
        };
        let Some(ca) = intermediates.iter().find(is_pinned_ca) else {
            return Err(Error::InvalidCertificate(CertificateError::UnknownIssuer));
        };

        // Check the certificate's own `.saltern` name instead of the host name that was dialled.
        // Every certificate from this CA belongs to a master, so the host name (an address or a
        // load balancer) would prove nothing more.
        let Some(name) = dns_names(end_entity).into_iter().find(|name| name.ends_with(".saltern"))
        else {
            return Err(Error::InvalidCertificate(CertificateError::NotValidForName));
        };

        let name = ServerName::try_from(name)
            .map_err(|_| Error::InvalidCertificate(CertificateError::NotValidForName))?;

        // Verify the server's certificate with the pinned CA as the only root.
        let mut roots = RootCertStore::empty();
        roots.add(ca.clone().into_owned())?;
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), self.provider.clone())
                .build()
                .map_err(|error| Error::General(error.to_string()))?;
        verifier.verify_server_cert(end_entity, &[], &name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
