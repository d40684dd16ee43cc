//! The web page of the demo's cluster: where it is, and a check that the printed token signs in.

use anyhow::{Context, ensure};
use rustls::pki_types::ServerName;
use saltern_client::tls::{self, Trust};
use saltern_lab::fleet::bring_up::Cluster;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// How long one page may take.
const PATIENCE: Duration = Duration::from_secs(15);

/// Longest page that is read, in bytes.
const PAGE_BYTES_MAX: u64 = 1024 * 1024;

/// A page at which signing in succeeded.
#[derive(Debug, Clone, serde::Serialize)]
pub struct Shown {
    /// Its address.
    pub address: String,
    /// What to sign in with.
    pub token: String,
}

/// Signs in at the page of the first master that runs, as a browser would, and looks whether it is
/// let in.
pub async fn sign_in(cluster: &Cluster) -> anyhow::Result<Shown> {
    let running = cluster.fleet.masters.iter().find(|master| master.process.is_some());
    let master = running.context("no master runs")?;
    let file = master.data().join("api.token");
    let token = std::fs::read_to_string(&file)
        .with_context(|| file.display().to_string())?
        .trim()
        .to_owned();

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

    let entered = ask(cluster, &host, &post)
        .await
        .with_context(|| format!("signing in at https://{host}/ui/"))?;
    let cookie = entered.lines().filter_map(|line| line.strip_prefix("set-cookie: ")).next();
    let cookie = cookie.and_then(|cookie| cookie.split(';').next());
    let cookie = cookie
        .with_context(|| format!("https://{host}/ui/ does not take its own token: {entered}"))?;
    let get = format!(
        "GET /ui/ HTTP/1.1\r\nhost: {host}\r\ncookie: {cookie}\r\nconnection: close\r\n\r\n"
    );
    let page = ask(cluster, &host, &get)
        .await
        .with_context(|| format!("looking at https://{host}/ui/"))?;
    ensure!(
        page.starts_with("HTTP/1.1 200") && page.contains("<h1>Cluster</h1>"),
        "https://{host}/ui/ says: {page}"
    );
    Ok(Shown { address: format!("https://{host}/ui/"), token })
}

/// One request, and all that is answered.
async fn ask(cluster: &Cluster, host: &str, request: &str) -> anyhow::Result<String> {
    let print = cluster.ca_fingerprint.parse()?;
    let connector = TlsConnector::from(Arc::new(tls::client(&Trust::Fingerprint(print))?));
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name).to_owned();
    let exchange = async {
        let mut stream =
            connector.connect(ServerName::try_from(name)?, TcpStream::connect(host).await?).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut answer = Vec::new();
        stream.take(PAGE_BYTES_MAX).read_to_end(&mut answer).await?;
        anyhow::Ok(String::from_utf8_lossy(&answer).into_owned())
    };

    tokio::time::timeout(PATIENCE, exchange)
        .await
        .with_context(|| format!("no answer within {PATIENCE:?}"))?
}
