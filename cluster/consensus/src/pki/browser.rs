//! The TLS certificate that a master presents to web browsers.
//!
//! The cluster's own certificates use ed25519, which browsers do not accept from a server. A client
//! that does not offer ed25519 therefore gets a separate certificate. By default it is self-signed,
//! so a browser warns once and then remembers it. An operator can replace it with a trusted
//! certificate by putting the key and chain into [`PAGE_FILE`]. An existing file is never
//! overwritten, even if it is invalid.
//!
//! The cluster's security does not depend on this certificate, and programs that pin the CA never
//! see it.

use super::{PkiError, issue_error, set_unlimited_validity};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::SignatureScheme;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use saltern_wire::io::Disk;
use std::path::Path;
use std::sync::Arc;

/// The name of the file in the data directory that holds the private key and certificate chain for
/// browsers, as PEM.
pub const PAGE_FILE: &str = "page.pem";

/// The maximum size of the file with the certificate for browsers, in bytes. It is enough for a
/// chain of several certificates.
const PAGE_BYTES_MAX: u64 = 64 * 1024;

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
    let stored = disk.read(&path, PAGE_BYTES_MAX).map_err(|error| invalid(error.to_string()))?;
    let pem = match stored {
        Some(bytes) => String::from_utf8(bytes).map_err(|error| invalid(error.to_string()))?,
        None => {
            let generated = generate_self_signed(hosts)?;
            disk.replace(&path, generated.as_bytes())
                .map_err(|error| invalid(error.to_string()))?;
            generated
        }
    };

    // The file must contain a private key and at least one certificate, in any order.
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| {
        invalid(format!(
            "no private key: {error}; put the web UI's private key and certificate in this file, \
             or delete it to get a self-signed certificate"
        ))
    })?;
    let chain: Result<Vec<CertificateDer<'static>>, _> =
        CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let chain = chain.map_err(|error| invalid(error.to_string()))?;
    if chain.is_empty() {
        return Err(invalid(
            "the web UI's certificate file holds no certificate; append the certificate and its \
             chain after the private key"
                .into(),
        ));
    }

    let key = any_supported_type(&key).map_err(|error| invalid(error.to_string()))?;
    let certified_key = CertifiedKey::new(chain, key);
    certified_key.keys_match().map_err(|_| {
        invalid(
            "the first certificate in the file does not match the private key; put the web UI's \
             own certificate first, followed by its chain"
                .into(),
        )
    })?;
    Ok(Arc::new(certified_key))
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

/// A resolver that chooses the API's server certificate by whether the client supports ed25519.
#[derive(Debug)]
pub(super) struct CertificateResolver {
    /// The certificate from the cluster's CA, for clients that accept ed25519.
    pub(super) cluster: Arc<CertifiedKey>,
    /// The certificate for all other clients, such as browsers.
    pub(super) browser: Arc<CertifiedKey>,
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let accepts_ed25519 = hello.signature_schemes().contains(&SignatureScheme::ED25519);
        Some(Arc::clone(if accepts_ed25519 { &self.cluster } else { &self.browser }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_pubsub::disk::SystemDisk;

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
