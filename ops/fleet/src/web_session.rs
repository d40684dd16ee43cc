//! A session with the web UI of a local cluster, for callers that need pages but no browser.

use super::bring_up::Cluster;
use rustls::pki_types::ServerName;
use saltern_client::tls::{self, Trust};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The timeout for one HTTP request to the web UI, including the connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The maximum number of bytes that are read from one HTTP response.
const PAGE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The reason why a page of the web UI could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum WebError {
    /// All masters are stopped.
    #[error("cannot sign in to the web UI because no master is running")]
    NoMaster,
    /// The master's token could not be read, or the connection failed.
    #[error("cannot use the web UI at https://{host}/ui/: {source}")]
    Io {
        /// The master's address and port.
        host: String,
        /// The cause.
        source: io::Error,
    },
    /// The master refused the request.
    #[error("the web UI gave an unexpected response for {path}: {response}")]
    Refused {
        /// The requested path.
        path: String,
        /// The response, with its headers.
        response: String,
    },
}

/// A signed-in session with one master.
pub struct WebSession {
    /// The master's address and port.
    pub host: String,
    /// The API token with which the session was opened.
    pub token: String,
    connector: TlsConnector,
    cookie: String,
}

impl WebSession {
    /// Signs in at the first running master of `cluster` with that master's own token, as a browser
    /// would.
    ///
    /// Fails if no master is running, its token cannot be read, or it refuses the token.
    pub async fn sign_in(cluster: &Cluster) -> Result<Self, WebError> {
        let running = cluster.fleet.masters.iter().find(|master| master.process.is_some());
        let master = running.ok_or(WebError::NoMaster)?;
        let host = format!("{}:{}", master.address, cluster.fleet.ports().api);

        let failed = |source| WebError::Io { host: host.clone(), source };
        let token = std::fs::read_to_string(master.data().join("api.token")).map_err(failed)?;
        let token = token.trim().to_owned();
        let connector = connector(&cluster.ca_fingerprint).map_err(failed)?;

        let form = format!("token={token}&to=/ui/");
        let request = format!(
            "POST /ui/login HTTP/1.1\r\n\
             host: {host}\r\n\
             origin: https://{host}\r\n\
             content-length: {}\r\n\
             content-type: application/x-www-form-urlencoded\r\n\
             connection: close\r\n\
             \r\n\
             {form}",
            form.len()
        );
        let response = exchange(&connector, &host, &request).await?;

        let cookie = response.lines().find_map(|line| line.strip_prefix("set-cookie: "));
        match cookie.and_then(|cookie| cookie.split(';').next()) {
            Some(cookie) => Ok(Self { host, token, connector, cookie: cookie.to_owned() }),
            None => Err(WebError::Refused { path: "/ui/login".to_owned(), response }),
        }
    }

    /// Loads the page at `path` over a new connection, and returns it with its headers.
    ///
    /// Fails if the connection fails or the status is not 200.
    pub async fn page(&self, path: &str) -> Result<String, WebError> {
        let Self { host, cookie, connector, .. } = self;
        let request = format!(
            "GET {path} HTTP/1.1\r\nhost: {host}\r\ncookie: {cookie}\r\nconnection: close\r\n\r\n"
        );

        let response = exchange(connector, host, &request).await?;
        if !response.starts_with("HTTP/1.1 200") {
            return Err(WebError::Refused { path: path.to_owned(), response });
        }
        Ok(response)
    }
}

/// Returns a TLS client that trusts the CA with this `fingerprint`.
fn connector(fingerprint: &str) -> io::Result<TlsConnector> {
    let trust = Trust::Fingerprint(fingerprint.parse().map_err(io::Error::other)?);
    let config = tls::client(&trust).map_err(io::Error::other)?;
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Sends the raw HTTP `request` to `host` over TLS and returns the whole response.
async fn exchange(connector: &TlsConnector, host: &str, request: &str) -> Result<String, WebError> {
    let send_and_receive = async {
        let name = host.rsplit_once(':').map_or(host, |(name, _)| name).to_owned();
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let connection = TcpStream::connect(host).await?;
        connection.set_nodelay(true)?;

        let mut stream = connector.connect(name, connection).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        stream.take(PAGE_BYTES_MAX).read_to_end(&mut response).await?;
        io::Result::Ok(String::from_utf8_lossy(&response).into_owned())
    };

    let result = tokio::time::timeout(REQUEST_TIMEOUT, send_and_receive).await;
    result
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .map_err(|source| WebError::Io { host: host.to_owned(), source })
}
