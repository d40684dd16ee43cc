//! Connects to an LDAP server, and contains the failures of that connection.
//!
//! The LDAP library panics on some malformed responses, and does not limit their size or depth. So
//! this module opens and encrypts the connection itself, and the library reaches it through
//! [`relay`]. The library also gets no task of its own, so that its panics can be caught.

use super::relay;
use crate::LoginError;
use ldap3::asn1::{StructureTag, parse_tag};
use ldap3::{LdapConnAsync, LdapConnSettings, LdapError, StdStream};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use saltern_config::auth::{LdapConfig, LdapUrl};
use saltern_system::panic;
use saltern_system::tls::crypto_provider;
use saltern_wire::io::Disk;
use std::io;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;

/// The StartTLS request with the message id 1, in BER (RFC 4511, section 4.14.1).
const START_TLS_REQUEST: &[u8] = b"\x30\x1d\x02\x01\x01\x77\x18\x80\x161.3.6.1.4.1.1466.20037";

/// The maximum size of the response to StartTLS, which has a code and a line of text.
const START_TLS_RESPONSE_BYTES_MAX: usize = 512;

/// The maximum size of `ca_file`. A system's whole list of authorities has about 250 KiB.
const CA_FILE_BYTES_MAX: u64 = 8 << 20;

/// The authorities that the system trusts. They are read once, because they are hundreds of files.
static SYSTEM_AUTHORITIES: LazyLock<Vec<CertificateDer<'static>>> =
    LazyLock::new(|| rustls_native_certs::load_native_certs().certs);

/// A connection to a server, with or without TLS.
trait ServerStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ServerStream for S {}

/// Returns the TLS settings for the servers of `config`, or `None` if it asks for clear text.
///
/// Fails if there is no authority to trust.
pub(super) fn tls_config(
    config: &LdapConfig,
    disk: &dyn Disk,
) -> Result<Option<Arc<ClientConfig>>, LoginError> {
    if config.insecure_clear_text {
        return Ok(None);
    }

    let (source, authorities) = match &config.ca_file {
        Some(file) => (file.display().to_string(), read_certificates(disk, file)),
        None => ("the system's store".into(), Ok(SYSTEM_AUTHORITIES.clone())),
    };
    match authorities.and_then(trusting) {
        Ok(tls) => Ok(Some(Arc::new(tls))),
        Err(error) => Err(LoginError::Unavailable(format!(
            "cannot use the certificates in {source}: {error}; set `ca_file` to a PEM file that \
             the master can read"
        ))),
    }
}

/// Connects to `url`, runs `operations` with the client, and closes the connection.
///
/// Fails if the operations or the connection fail, or if all of this takes longer than `timeout`.
pub(super) async fn run<T, F: Future<Output = Result<T, LoginError>>>(
    url: &LdapUrl,
    tls: Option<Arc<ClientConfig>>,
    timeout: Duration,
    operations: impl FnOnce(ldap3::Ldap) -> F,
) -> Result<T, LoginError> {
    let exchange = async {
        let server = connect(url, tls).await.map_err(cannot_connect)?;
        let (connection, client, library) = start_library().await.map_err(cannot_connect)?;

        // The connection ends when the client is dropped. If it ends earlier, an operation fails.
        let (result, driven, relayed) =
            tokio::join!(operations(client), connection.drive(), relay::run(server, library));
        match (result, relayed.map_err(LdapError::from).and(driven)) {
            (Err(LoginError::Unavailable(cause)), Err(error)) => {
                Err(LoginError::Unavailable(format!("{cause} ({error})")))
            }
            (result, _) => result,
        }
    };

    match tokio::time::timeout(timeout, panic::catch_async(Box::pin(exchange))).await {
        Ok(Some(result)) => result,
        Ok(None) => Err(LoginError::Unavailable("the response is malformed".into())),
        Err(_) => Err(LoginError::Unavailable(format!("no response within {timeout:?}"))),
    }
}

/// Opens a connection. With `tls`, it is encrypted and the server's certificate is verified.
async fn connect(
    url: &LdapUrl,
    tls: Option<Arc<ClientConfig>>,
) -> io::Result<Box<dyn ServerStream>> {
    let mut stream = TcpStream::connect((url.address.host(), url.address.port())).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = tls else { return Ok(Box::new(stream)) };
    if !url.is_ldaps {
        start_tls(&mut stream).await?;
    }

    let name = ServerName::try_from(url.address.host().to_owned()).map_err(io::Error::other)?;
    Ok(Box::new(TlsConnector::from(tls).connect(name, stream).await?))
}

/// Connects an `ldap3` client to one end of a new socket pair. Returns the connection that drives
/// the client, the client, and the other end, which the caller relays to the server.
async fn start_library() -> Result<(LdapConnAsync, ldap3::Ldap, UnixStream), LdapError> {
    let (inner, outer) = UnixStream::pair()?;
    let settings = LdapConnSettings::new().set_std_stream(StdStream::Unix(inner.into_std()?));
    let (connection, client) = LdapConnAsync::with_settings(settings, "ldapi:///").await?;
    Ok((connection, client, outer))
}

fn cannot_connect(error: impl std::fmt::Display) -> LoginError {
    LoginError::Unavailable(format!("cannot connect: {error}"))
}

/// Asks the server to expect a TLS handshake. Fails unless it agrees.
async fn start_tls(stream: &mut TcpStream) -> io::Result<()> {
    stream.write_all(START_TLS_REQUEST).await?;

    // Read single bytes, so that everything after the response is left to TLS.
    let mut response = Vec::new();
    while response.len() < START_TLS_RESPONSE_BYTES_MAX {
        response.push(stream.read_u8().await?);
        match parse_tag(&response).map(|(_, message)| result_code(message)) {
            Ok(Some(code)) if code == [0] => return Ok(()),
            Err(error) if error.is_incomplete() => {}
            Ok(_) | Err(_) => break,
        }
    }
    Err(io::Error::other("the server does not accept StartTLS"))
}

/// Returns the bytes of the result code in `message`, or `None` if it is not an LDAP response.
fn result_code(message: StructureTag) -> Option<Vec<u8>> {
    let response = message.expect_constructed()?.into_iter().nth(1)?;
    response.expect_constructed()?.into_iter().next()?.expect_primitive()
}

/// Reads the certificates of a PEM file.
pub(crate) fn read_certificates(
    disk: &dyn Disk,
    file: &Path,
) -> io::Result<Vec<CertificateDer<'static>>> {
    let bytes = disk.read(file, CA_FILE_BYTES_MAX)?;
    let bytes = bytes.ok_or_else(|| io::Error::other("the file does not exist"))?;
    CertificateDer::pem_slice_iter(&bytes).map(|entry| entry.map_err(io::Error::other)).collect()
}

/// Returns TLS settings that trust only `authorities`. Fails if none of them is valid.
fn trusting(authorities: Vec<CertificateDer<'static>>) -> io::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    if roots.is_empty() {
        return Err(io::Error::other("there is no valid certificate"));
    }

    let provider = crypto_provider();
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}
