//! Sets up TLS for a connection to PostgreSQL, with the meanings of `sslmode` in its own client.

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, UnixTime,
};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use saltern_model::automation::returner::postgres::{Options, SslMode};
use saltern_system::tls::crypto_provider;
use saltern_wire::io::Disk;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use tokio_postgres_rustls::MakeRustlsConnect;

/// The maximum size of a PEM file. A system's whole list of authorities has about 250 KiB.
const PEM_BYTES_MAX: u64 = 8 << 20;

/// Returns the connector for `options`, with the files that they name read from `disk`.
///
/// Fails if a file is missing or invalid.
pub(super) fn connector(disk: &dyn Disk, options: &Options) -> Result<MakeRustlsConnect, String> {
    let provider = crypto_provider();
    let roots = options.root_certificates.as_deref();
    let verifier = Verifier {
        chain: roots.map(|roots| chain_verifier(disk, roots, options, &provider)).transpose()?,
        checks_name: options.ssl_mode == SslMode::VerifyFull,
        algorithms: provider.signature_verification_algorithms,
    };

    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let config = match &options.client_identity {
        Some((certificate, key)) => {
            let chain: Vec<CertificateDer<'static>> = read_pem(disk, certificate)?;
            let private = read_pem::<PrivateKeyDer<'static>>(disk, key)?.swap_remove(0);
            builder.with_client_auth_cert(chain, private).map_err(|error| unusable(key, error))?
        }
        None => builder.with_no_client_auth(),
    };
    Ok(MakeRustlsConnect::new(config))
}

/// Returns a verifier that trusts the authorities in the file `roots`.
fn chain_verifier(
    disk: &dyn Disk,
    roots: &Path,
    options: &Options,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<WebPkiServerVerifier>, String> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(read_pem::<CertificateDer<'static>>(disk, roots)?);

    let lists_file = options.revocation_lists.as_deref();
    let lists: Vec<CertificateRevocationListDer<'static>> =
        lists_file.map(|file| read_pem(disk, file)).transpose()?.unwrap_or_default();
    WebPkiServerVerifier::builder_with_provider(Arc::new(store), Arc::clone(provider))
        .with_crls(lists)
        .build()
        .map_err(|error| unusable(lists_file.unwrap_or(roots), error))
}

/// Reads the entries of the type `T` from a PEM file. Fails unless there is at least one.
fn read_pem<T: PemObject>(disk: &dyn Disk, path: &Path) -> Result<Vec<T>, String> {
    let bytes = disk.read(path, PEM_BYTES_MAX).map_err(|error| unusable(path, error))?;
    let bytes = bytes.ok_or_else(|| unusable(path, "it does not exist"))?;

    let entries: Result<Vec<T>, _> = T::pem_slice_iter(&bytes).collect();
    let entries = entries.map_err(|error| unusable(path, error))?;
    if entries.is_empty() {
        return Err(unusable(path, "it has no entry of the expected type"));
    }
    Ok(entries)
}

fn unusable(path: &Path, reason: impl Display) -> String {
    format!(
        "cannot use the TLS file {}: {reason}; put a valid PEM file there on every master",
        path.display()
    )
}

/// A verifier of the server's certificate that checks as much as `sslmode` asks for.
#[derive(Debug)]
struct Verifier {
    /// The verifier for `sslrootcert`. Without that option, any certificate is accepted.
    chain: Option<Arc<WebPkiServerVerifier>>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(chain) = &self.chain else { return Ok(ServerCertVerified::assertion()) };

        // The name is checked last, so an error about it means that the chain is valid.
        match chain.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.checks_name => Ok(ServerCertVerified::assertion()),
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
