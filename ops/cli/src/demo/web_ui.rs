//! Finds the address of the demo cluster's web UI, and checks that the token that the demo prints
//! can sign in there.

use anyhow::{Context, ensure};
use rustls::pki_types::ServerName;
use saltern_client::tls::{self, Trust};
use saltern_lab::fleet::bring_up::Cluster;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The timeout for one HTTP request to the web UI, including the connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The maximum number of bytes that are read from one HTTP response.
const PAGE_BYTES_MAX: u64 = 1024 * 1024;

/// The address of a web UI and a token with which signing in succeeded.
#[derive(Debug, Clone, serde::Serialize)]
pub struct WebLogin {
    /// The URL of the web UI.
    pub address: String,
    /// The API token to sign in with.
    pub token: String,
}

/// Signs in to the web UI of the first running master, as a browser would, and checks that the
/// start page loads. Returns the address and the token that were used.
///
/// Fails if no master is running, its token file cannot be read, or signing in does not work.
pub async fn sign_in(cluster: &Cluster) -> anyhow::Result<WebLogin> {
    let running = cluster.fleet.masters.iter().find(|master| master.process.is_some());
    let master =
        running.context("cannot sign in to the demo's web UI because no master is running")?;
    let file = master.data().join("api.token");
    let token = std::fs::read_to_string(&file)
        .with_context(|| file.display().to_string())?
        .trim()
        .to_owned();

    // Submit the login form with the master's own token.
    let host = format!("{}:{}", master.address, cluster.fleet.ports().api);
    let form = format!("token={token}&to=/ui/");
    let post = format!(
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

    let login_response = send_request(cluster, &host, &post)
        .await
        .with_context(|| format!("cannot sign in to the web UI at https://{host}/ui/"))?;

    // Load the start page with the session cookie from the response.
    let cookie = login_response.lines().find_map(|line| line.strip_prefix("set-cookie: "));
    let cookie = cookie.and_then(|cookie| cookie.split(';').next());
    let cookie = cookie.with_context(|| {
        format!(
            "the web UI at https://{host}/ui/ rejected the master's own token; this is a bug: \
             {login_response}"
        )
    })?;
    let get = format!(
        "GET /ui/ HTTP/1.1\r\nhost: {host}\r\ncookie: {cookie}\r\nconnection: close\r\n\r\n"
    );
    let page = send_request(cluster, &host, &get)
        .await
        .with_context(|| format!("cannot load the web UI at https://{host}/ui/"))?;
    ensure!(
        page.starts_with("HTTP/1.1 200") && page.contains("<h1>Cluster</h1>"),
        "the web UI at https://{host}/ui/ returned an unexpected page; this is a bug: {page}"
    );
    Ok(WebLogin { address: format!("https://{host}/ui/"), token })
}

/// Sends the raw HTTP `request` to `host` over TLS and returns the whole response, with its
/// headers.
async fn send_request(cluster: &Cluster, host: &str, request: &str) -> anyhow::Result<String> {
    let fingerprint = cluster.ca_fingerprint.parse()?;
    let connector = TlsConnector::from(Arc::new(tls::client(&Trust::Fingerprint(fingerprint))?));
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name).to_owned();
    let exchange = async {
        let mut stream =
            connector.connect(ServerName::try_from(name)?, TcpStream::connect(host).await?).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        stream.take(PAGE_BYTES_MAX).read_to_end(&mut response).await?;
        anyhow::Ok(String::from_utf8_lossy(&response).into_owned())
    };

    tokio::time::timeout(REQUEST_TIMEOUT, exchange)
        .await
        .with_context(|| format!("timed out after {REQUEST_TIMEOUT:?}"))?
}
