//! Sends single HTTP requests to a master, for tests that must see the status and that must not be
//! helped by a client's retries.

use anyhow::Context;
use saltern_jepsen::real::RealCluster;
use saltern_wire::Value;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// The longest wait for a response. It is above the master's own timeout.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The response to one request.
#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    pub body: String,
}

impl HttpResponse {
    /// Returns the body as JSON, or null if it is something else.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

/// Sends `route`, such as `GET /v1/keys`, to the Unix socket of `master`. Each of `headers` has the
/// form `name: value`.
pub fn request(
    test_cluster: &RealCluster,
    master: usize,
    route: &str,
    headers: &[&str],
    body: &str,
) -> anyhow::Result<HttpResponse> {
    let stream = UnixStream::connect(test_cluster.cluster.fleet.masters[master].socket())?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    exchange(stream, route, headers, body)
}

/// Sends one request over `stream`, as [`request`] does.
pub fn exchange(
    mut stream: impl Read + Write,
    route: &str,
    headers: &[&str],
    body: &str,
) -> anyhow::Result<HttpResponse> {
    // In HTTP/1.0, the body of the response is not chunked, and ends with the connection.
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    let request = format!(
        "{route} HTTP/1.0\r\nhost: master\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\n{headers}\r\n{body}"
    );
    stream.write_all(request.as_bytes())?;

    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let (head, body) = text.split_once("\r\n\r\n").with_context(|| format!("{route}: {text:?}"))?;
    let status = head.split(' ').nth(1).context("the response has no status")?.parse()?;
    Ok(HttpResponse { status, head: head.to_owned(), body: body.to_owned() })
}
