//! What a master shows to browsers: a certificate of its own, on a curve that they know.
//!
//! Everything of the cluster is signed with ed25519, which no browser takes from a server. So a client that does not offer it is
//! shown another certificate: by default one that the master makes and signs for itself, which a browser warns of once and then
//! remembers. An operator puts one that browsers believe into its place: key and chain in one file, [`PAGE_FILE`]. Nothing of the
//! cluster stands on it; programs that pin the CA never see it.
//!
//! **It refuses** to replace a file that is there, whatever it holds.

use super::{PkiError, endless, refuse};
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

/// The private key and the certificates behind it, PEM, in the data folder.
pub const PAGE_FILE: &str = "page.pem";

/// Longest such file, in bytes: a chain of a few certificates.
const PAGE_BYTES_MAX: u64 = 64 * 1024;

/// The key and the chain for browsers, made for `hosts` if there is none yet.
pub fn certificate(disk: &dyn Disk, folder: &Path, hosts: &[String]) -> Result<Arc<CertifiedKey>, PkiError> {
    let path = folder.join(PAGE_FILE);
    let wrong = |cause: String| PkiError::Pem { what: path.display().to_string(), cause };
    let held = disk.read(&path, PAGE_BYTES_MAX).map_err(|error| wrong(error.to_string()))?;
    let pem = match held {
        Some(bytes) => String::from_utf8(bytes).map_err(|error| wrong(error.to_string()))?,
        None => {
            let made = make(hosts)?;
            disk.replace(&path, made.as_bytes()).map_err(|error| wrong(error.to_string()))?;
            made
        }
    };
    let key =
        PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| wrong(format!("no private key: {error}")))?;
    let chain: Result<Vec<CertificateDer<'static>>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let chain = chain.map_err(|error| wrong(error.to_string()))?;
    if chain.is_empty() {
        return Err(wrong("it holds no certificate: put it and those of its issuers behind the key".into()));
    }
    let key = any_supported_type(&key).map_err(|error| wrong(error.to_string()))?;
    let both = CertifiedKey::new(chain, key);
    both.keys_match().map_err(|_| wrong("the first certificate is not one of the private key".into()))?;
    Ok(Arc::new(both))
}

/// A key that browsers know, and a certificate that it signs itself. It says who answers to nobody, so it is drawn by the library
/// that will use it.
fn make(hosts: &[String]) -> Result<String, PkiError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(refuse("the page"))?;
    let mut parameters = CertificateParams::new(hosts).map_err(refuse("the page"))?;
    let name = hosts.first().map_or("localhost", String::as_str);
    parameters.distinguished_name = super::common_name(&format!("saltern page of {name}"));
    endless(&mut parameters);
    let certificate = parameters.self_signed(&key).map_err(refuse("the page"))?;
    Ok(format!("{}{}", key.serialize_pem(), certificate.pem()))
}

/// Which certificate a client is shown.
#[derive(Debug)]
pub(super) struct ByClient {
    /// For whoever takes ed25519: of the cluster.
    pub(super) cluster: Arc<CertifiedKey>,
    /// For everybody else.
    pub(super) page: Arc<CertifiedKey>,
}

impl ResolvesServerCert for ByClient {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let takes = hello.signature_schemes().contains(&SignatureScheme::ED25519);
        Some(Arc::clone(if takes { &self.cluster } else { &self.page }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_pubsub::disk::SystemDisk;

    #[test]
    fn a_page_is_made_once_and_what_an_operator_puts_there_stays() {
        let home = tempfile::tempdir().expect("a folder");
        let hosts = ["m1.example.org".to_owned(), "127.0.0.1".to_owned()];
        let made = certificate(&SystemDisk, home.path(), &hosts).expect("made");
        let again = certificate(&SystemDisk, home.path(), &["other".to_owned()]).expect("held");
        assert_eq!(made.cert, again.cert, "a browser that was told to believe it still does");
        let file = home.path().join(PAGE_FILE);
        let whole = std::fs::read_to_string(&file).expect("written");
        let (key, chain) = whole.split_at(whole.find("-----BEGIN CERTIFICATE").expect("behind the key"));
        let other = make(&hosts).expect("made");
        let (others_key, _) = other.split_at(other.find("-----BEGIN CERTIFICATE").expect("behind the key"));
        for (text, words) in [
            ("", "no private key"),
            (key, "holds no certificate"),
            (chain, "no private key"),
            (&format!("{others_key}{chain}"), "not one of the private key"),
        ] {
            std::fs::write(&file, text).expect("written");
            let refused = certificate(&SystemDisk, home.path(), &hosts).expect_err(words).to_string();
            assert!(refused.contains(words) && refused.contains(PAGE_FILE), "{refused}");
            assert_eq!(std::fs::read_to_string(&file).expect("still there"), text);
        }
        let certbots = format!("{chain}{key}");
        std::fs::write(&file, certbots).expect("written");
        certificate(&SystemDisk, home.path(), &hosts).expect("the order does not matter");
    }
}
