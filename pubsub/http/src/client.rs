//! Sends one request with `curl`, and reads its response.

use crate::error::HttpError;
use saltern_system::program::{self, Limits};
use saltern_system::{curl, panic};
use std::io::Write;
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::process::Command;

/// The options for `curl`. Redirects are not followed, because that would send the headers to
/// another server.
const CURL_OPTIONS: &str = "--disable --silent --show-error --globoff --path-as-is --proto \
                            =http,https --write-out %{http_code} --config -";

/// A complete response, with any status.
#[derive(Debug)]
pub struct Response {
    /// The HTTP status code.
    pub status: u16,
    /// The body. With the `curl` option `dump-header`, the headers come before it.
    pub body: Vec<u8>,
}

impl Response {
    /// Returns the body. Fails with [`HttpError::Status`] unless the status is in the 200s.
    pub fn into_success(self) -> Result<Vec<u8>, HttpError> {
        match self.status {
            200..300 => Ok(self.body),
            status => Err(HttpError::Status(status)),
        }
    }
}

/// Sends one request. `options` are pairs of `curl` option and value, and must include `url`. A
/// switch has an empty value.
///
/// Fails if a value cannot be sent, if no complete response arrives within `timeout`, or if the
/// body and the three digits of the status exceed `response_bytes_max`.
pub async fn send(
    options: &[(&str, String)],
    timeout: Duration,
    response_bytes_max: usize,
) -> Result<Response, HttpError> {
    let config = curl::config(options)?;
    let mut command = Command::new("curl");
    command.args(CURL_OPTIONS.split(' '));
    let limits = Limits { timeout, output_bytes_max: response_bytes_max };
    let mut body = program::stdout(&mut command, config.as_bytes(), limits).await?;

    // `--write-out` appends the three digits of the status to the body.
    let status = body.split_off(body.len().saturating_sub(3));
    Ok(Response { status: String::from_utf8_lossy(&status).parse().unwrap_or_default(), body })
}

/// Posts `body` as [`send`] describes. Also fails if no temporary file can be written.
pub async fn post(
    mut options: Vec<(&'static str, String)>,
    body: Vec<u8>,
    timeout: Duration,
    response_bytes_max: usize,
) -> Result<Response, HttpError> {
    // Older versions of `curl` take at most 100 KiB from their options, so the body is a file.
    let stored = panic::spawn_blocking(move || {
        let mut file = NamedTempFile::new()?;
        file.write_all(&body).map(|()| file)
    });
    let stored = stored.await.unwrap_or_else(|error| Err(error.into()));
    let file = stored.map_err(HttpError::TemporaryFile)?;

    // An empty `Expect` keeps `curl` from waiting for the permission to send a large body.
    options.push(("header", "Expect:".into()));
    options.push(("data-binary", format!("@{}", file.path().display())));
    send(&options, timeout, response_bytes_max).await
}
