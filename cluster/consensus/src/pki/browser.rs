//! The TLS certificate that a master presents to web browsers.
//!
//! The cluster's own certificates use ed25519, which browsers do not accept from a server. A client
//! that does not offer ed25519 therefore gets a separate certificate. By default it is self-signed,
//! so a browser warns once and then remembers it. It is kept in [`PAGE_FILE`], which is never
//! overwritten, even if it is invalid. An operator's own certificate ([`super::reloading`])
//! replaces it, and is also presented to programs such as curl.
//!
//! The cluster's security does not depend on this certificate, and programs that pin the CA never
//! see it.

use super::reloading::{PEM_BYTES_MAX, Pair, ReloadingCertificate};
use super::{PkiError, issue_error, set_unlimited_validity};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::SignatureScheme;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use saltern_api_types::ALPN_CLUSTER_CA;
use saltern_wire::io::Disk;
use std::path::Path;
use std::sync::Arc;

/// The name of the file in the data directory that holds the private key and certificate chain for
/// browsers, as PEM.
pub const PAGE_FILE: &str = "page.pem";

/// Loads the key and certificate chain for browsers from the data directory `dir`. If the file does
/// not exist, first creates it with a self-signed certificate for `hosts`.
///
/// Fails if the file cannot be read or written, lacks a key or certificate, or has a key that is
/// unsupported or does not match the first certificate.
pub fn load_or_create_certificate(
    disk: &dyn Disk,
    dir: &Path,
    hosts: &[String],
) -> Result<Arc<CertifiedKey>, PkiError> {
    // This one PEM file holds the key and the certificates of the web UI.
    let path = dir.join(PAGE_FILE);
    let invalid = |cause: String| PkiError::Pem { what: path.display().to_string(), cause };
    let stored = disk.read(&path, PEM_BYTES_MAX).map_err(|error| invalid(error.to_string()))?;
    if stored.is_none() {
        let generated = generate_self_signed(hosts)?;
        disk.replace(&path, generated.as_bytes()).map_err(|error| invalid(error.to_string()))?;
    }

    Ok(Pair::read(disk, &path, &path)?.certified_key)
}

/// Generates a P-256 key and a self-signed certificate for `hosts`, and returns both as PEM. The
/// key does not prove the master's identity, so the library's own random source is used.
fn generate_self_signed(hosts: &[String]) -> Result<String, PkiError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(issue_error("the web UI"))?;
    let mut parameters = CertificateParams::new(hosts).map_err(issue_error("the web UI"))?;
    let name = hosts.first().map_or("localhost", String::as_str);
    parameters.distinguished_name = super::common_name(&format!("saltern page of {name}"));
    set_unlimited_validity(&mut parameters);
    let certificate = parameters.self_signed(&key).map_err(issue_error("the web UI"))?;
    Ok(format!("{}{}", key.serialize_pem(), certificate.pem()))
}

/// The certificate that the API presents besides the one from the cluster's CA.
#[derive(Debug, Clone)]
pub enum WebCertificate {
    /// The certificate in [`PAGE_FILE`], for clients that do not accept ed25519.
    Browser(Arc<CertifiedKey>),
    /// The operator's certificate, for all clients that do not offer [`ALPN_CLUSTER_CA`].
    Own(Arc<ReloadingCertificate>),
}

/// A resolver that chooses the API's server certificate by what the client offers.
#[derive(Debug)]
pub(super) struct CertificateResolver {
    /// The certificate from the cluster's CA.
    pub(super) cluster: Arc<CertifiedKey>,
    /// The other certificate, which also determines the clients that get it.
    pub(super) web: WebCertificate,
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let accepts_ed25519 = hello.signature_schemes().contains(&SignatureScheme::ED25519);
        let wants_cluster_ca =
            hello.alpn().into_iter().flatten().any(|name| name == ALPN_CLUSTER_CA);
        match &self.web {
            WebCertificate::Browser(browser) if !accepts_ed25519 => Some(Arc::clone(browser)),
            WebCertificate::Own(own) if !wants_cluster_ca => own.resolve(hello),
            WebCertificate::Browser(_) | WebCertificate::Own(_) => Some(Arc::clone(&self.cluster)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_system::disk::SystemDisk;

    /// Checks that the web UI's certificate is generated only if its file is missing. An invalid
    /// file is reported, and never replaced.
    #[test]
    fn the_browser_certificate_is_created_once_and_never_overwritten() {
        let home = tempfile::tempdir().expect("a directory");
        let hosts = ["m1.example.org".to_owned(), "127.0.0.1".to_owned()];
        let created = load_or_create_certificate(&SystemDisk, home.path(), &hosts)
            .expect("a certificate is generated");
        let again = load_or_create_certificate(&SystemDisk, home.path(), &["other".to_owned()])
            .expect("the stored certificate is loaded");
        assert_eq!(created.cert, again.cert, "the certificate must not change");

        let file = home.path().join(PAGE_FILE);
        let pem = std::fs::read_to_string(&file).expect("written");

        // Each kind of invalid file is reported by name and left unchanged.
        let (key, chain) = pem
            .split_at(pem.find("-----BEGIN CERTIFICATE").expect("a certificate follows the key"));
        let other = generate_self_signed(&hosts).expect("a certificate is generated");
        let (other_key, _) = other
            .split_at(other.find("-----BEGIN CERTIFICATE").expect("a certificate follows the key"));
        for (text, expected) in [
            ("", "no private key"),
            (key, "holds no certificate"),
            (chain, "no private key"),
            (&format!("{other_key}{chain}"), "does not match the private key"),
        ] {
            std::fs::write(&file, text).expect("written");
            let error = load_or_create_certificate(&SystemDisk, home.path(), &hosts)
                .expect_err(expected)
                .to_string();
            assert!(error.contains(expected) && error.contains(PAGE_FILE), "{error}");
            assert_eq!(std::fs::read_to_string(&file).expect("still there"), text);
        }

        // A file with the chain before the key is valid too.
        let chain_first = format!("{chain}{key}");
        std::fs::write(&file, chain_first).expect("written");
        load_or_create_certificate(&SystemDisk, home.path(), &hosts)
            .expect("the order does not matter");
    }
}
