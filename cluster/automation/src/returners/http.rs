//! The destination `http`, which posts each batch as one JSON document with `curl`.
//!
//! Viewers can read error messages, so none quotes the URL, a header or the response.

use super::{Batch, Destination, Setup, WriteError};
use saltern_http::{HttpError, Response};
use saltern_model::automation::returner::plain::HttpOptions;
use saltern_system::curl;
use saltern_wire::Value;
use serde_json::json;
use std::time::Duration;

/// The statuses with which a server refuses the content of a request: malformed, too large, and
/// not processable. Any other error may pass.
const REFUSING_STATUSES: [u16; 3] = [400, 413, 422];

/// The maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A server that receives batches.
pub(super) struct Http {
    /// The options of `curl` that all requests share, by name.
    options: Vec<(&'static str, String)>,
    timeout: Duration,
    /// The fields of each document that say where its events come from.
    envelope: Value,
}

impl Http {
    /// Prepares the requests. Fails if the options are invalid.
    pub(super) fn new(setup: &Setup) -> Result<Self, String> {
        let HttpOptions { url, mut headers, login, verifies, authorities, timeout } =
            HttpOptions::parse(&setup.options).map_err(|error| error.to_string())?;
        if !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("content-type")) {
            headers.push(("Content-Type".into(), "application/json".into()));
        }

        let mut options = vec![("url", url)];
        options.extend(headers.iter().map(|(name, value)| curl::header(name, value)));
        options.extend(login.map(|(user, password)| ("user", format!("{user}:{password}"))));
        options.extend(authorities.map(|path| ("cacert", path.display().to_string())));
        options.extend((!verifies).then(|| ("insecure", String::new())));
        options.push(("output", "/dev/null".into()));

        let envelope = json!({"cluster": setup.cluster, "generation": setup.generation});
        Ok(Self { options, timeout, envelope })
    }
}

#[async_trait::async_trait]
impl Destination for Http {
    async fn write(&mut self, batch: &Batch<'_>) -> Result<(), WriteError> {
        let mut document = self.envelope.clone();
        document["events"] = batch.records.iter().map(super::Record::as_event).collect();

        let body = document.to_string().into_bytes();
        let options = self.options.clone();
        let posted = saltern_http::post(options, body, self.timeout, RESPONSE_BYTES_MAX).await;

        match posted.and_then(Response::into_success) {
            Ok(_) => Ok(()),
            Err(error @ HttpError::Status(status)) if REFUSING_STATUSES.contains(&status) => {
                Err(WriteError::Refused(error.to_string()))
            }
            Err(error @ HttpError::Status(_)) => Err(WriteError::Unavailable(format!(
                "{error}; check the server's log, and the returner's url and login"
            ))),
            Err(error) => Err(WriteError::Unavailable(format!(
                "{error}; check the server and the returner's url"
            ))),
        }
    }
}
