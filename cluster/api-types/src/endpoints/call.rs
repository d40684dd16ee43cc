//! A request to an endpoint, encoded and ready to be sent.

use super::declaration::Method;
use crate::{Answer, ApiError, ApiErrorCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use saltern_wire::{LogIndex, Value};
use serde::Serialize;
use std::fmt::Display;
use std::marker::PhantomData;

/// The bytes that are percent-encoded: all but the unreserved characters of RFC 3986, section 2.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A request whose response has the form `R`. It has no `Debug`, because it may hold a secret.
///
/// Calls of different endpoints have the same type if their responses do, so a `match` can choose
/// among them.
pub struct Call<R> {
    /// The request, or the reason why it cannot be encoded. The client reports that reason.
    encoded: Result<EncodedCall, ApiError>,
    response: PhantomData<fn() -> R>,
}

/// The parts of a [`Call`] that go into an HTTP request.
#[derive(Clone)]
pub struct EncodedCall {
    /// The HTTP method.
    pub method: Method,
    /// The path and the query, percent-encoded.
    pub target: String,
    /// The JSON body, if there is one.
    pub body: Option<Vec<u8>>,
}

impl<R> Call<R> {
    pub(super) fn new(method: Method, target: String) -> Self {
        Self { encoded: Ok(EncodedCall { method, target, body: None }), response: PhantomData }
    }

    /// Returns a call that follows no declaration. It is only for tests, which send bad requests or
    /// check the JSON itself. `target` is a path with its query, and must be percent-encoded.
    pub fn raw(method: Method, target: &str, body: Option<&Value>) -> Self {
        let call = Self::new(method, target.to_owned());
        match body {
            Some(body) => call.with_body(body),
            None => call,
        }
    }

    pub(super) fn with_query(self, query: &impl Serialize) -> Self {
        let query = serde_json::to_value(query).map_err(cannot_encode);
        let encoded = self.encoded.and_then(|call| Ok(call.with_parameters(&query?)));
        Self { encoded, ..self }
    }

    pub(super) fn with_body(self, body: &impl Serialize) -> Self {
        let body = serde_json::to_vec(body).map_err(cannot_encode);
        let encoded = self.encoded.and_then(|call| Ok(EncodedCall { body: Some(body?), ..call }));
        Self { encoded, ..self }
    }

    /// Demands that a majority of the masters confirms that the response is current.
    #[must_use]
    pub fn consistent(self) -> Self {
        Self { encoded: self.encoded.map(|call| call.with_parameter("consistent", "true")), ..self }
    }

    /// Demands a response from a master that has applied the log up to `log_index`.
    #[must_use]
    pub fn at_least(self, log_index: LogIndex) -> Self {
        let log_index = log_index.to_string();
        Self {
            encoded: self.encoded.map(|call| call.with_parameter("log_index", &log_index)),
            ..self
        }
    }

    /// Returns the parts of the HTTP request.
    ///
    /// Fails with `Invalid` if the query or the body cannot be represented in JSON.
    pub fn encode(self) -> Result<EncodedCall, ApiError> {
        self.encoded
    }
}

impl<T> Call<Answer<T>> {
    /// Leaves the value of the answer as JSON. This suits a caller that passes the value on, with
    /// any fields that the masters have and this build does not.
    pub fn undecoded(self) -> Call<Answer<Value>> {
        Call { encoded: self.encoded, response: PhantomData }
    }
}

impl<R> Clone for Call<R> {
    fn clone(&self) -> Self {
        Self { encoded: self.encoded.clone(), response: PhantomData }
    }
}

impl<R> Display for Call<R> {
    /// Formats the call like `GET /v1/keys?consistent=true`, without its body.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.encoded {
            Ok(call) => write!(f, "{} {}", call.method, call.target),
            Err(error) => write!(f, "{error}"),
        }
    }
}

impl EncodedCall {
    /// Appends the query parameter `name` with `value`.
    #[must_use]
    pub fn with_parameter(mut self, name: &str, value: &str) -> Self {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        self.target += &format!("{separator}{name}={}", utf8_percent_encode(value, ENCODED));
        self
    }

    /// Appends each field of `query` that is not null.
    fn with_parameters(mut self, query: &Value) -> Self {
        for (name, value) in query.as_object().into_iter().flatten() {
            if let Some(text) = value.as_str() {
                self = self.with_parameter(name, text);
            } else if !value.is_null() {
                self = self.with_parameter(name, &value.to_string());
            }
        }
        self
    }
}

/// Returns `pattern` with the percent-encoded `value` in place of its `{parameter}`.
pub(super) fn fill_path(pattern: &str, value: &dyn Display) -> String {
    let value = utf8_percent_encode(&value.to_string(), ENCODED).to_string();
    let segments: Vec<&str> =
        pattern.split('/').map(|part| if part.starts_with('{') { &value } else { part }).collect();
    segments.join("/")
}

fn cannot_encode(error: serde_json::Error) -> ApiError {
    let message =
        format!("cannot encode the request as JSON: {error}; this is a bug, please report it");
    ApiError::new(ApiErrorCode::Invalid, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoints::{Endpoint, ListJobs, ListKeys, ListMinions, PauseAutomation};
    use crate::query::{JobListQuery, MinionQuery};
    use saltern_wire::target::TargetKind;

    fn target<R>(call: Call<R>) -> String {
        call.encode().unwrap().target
    }

    #[test]
    fn reserved_and_non_ascii_characters_are_escaped() {
        let query = MinionQuery {
            target: Some("web* and G@os:é".into()),
            kind: Some(TargetKind::Compound),
            ..MinionQuery::default()
        };
        assert_eq!(
            target(ListMinions.query(&query)),
            "/v1/minions?target=web%2A%20and%20G%40os%3A%C3%A9&kind=compound"
        );

        let pause = PauseAutomation { id: "../a?b#c".into() };
        assert_eq!(pause.path(), "/v1/automations/..%2Fa%3Fb%23c/pause");
    }

    #[test]
    fn a_query_has_the_parameters_that_are_set() {
        let query = JobListQuery { limit: Some(5), active: true, ..JobListQuery::default() };
        assert_eq!(
            target(ListJobs.query(&query).consistent()),
            "/v1/jobs?limit=5&active=true&failed=false&consistent=true"
        );
        assert_eq!(target(ListKeys.at_least(LogIndex(7))), "/v1/keys?log_index=7");
    }
}
