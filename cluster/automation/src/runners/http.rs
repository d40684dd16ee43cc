//! The runner `http.query`, which sends one HTTP request with `curl`.
//!
//! The request is never repeated, and a redirect is not followed, because it could lead to a URL
//! that the caller's permissions do not cover. Viewers can read error messages, so none quotes the
//! URL, a header's value or the response, which may all hold a password.

use super::arguments::Arguments;
use super::invalid;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use saltern_api_types::ApiError;
use saltern_http::HttpError;
use saltern_model::http_request::{is_http_url, is_sendable_header};
use saltern_system::curl;
use saltern_wire::{Decoder, JobId, Map, Value};
use std::time::Duration;

/// The bytes that are percent-encoded in a query parameter.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The header by which a server can recognise a request that it has already seen.
const IDEMPOTENCY_KEY: &str = "Idempotency-Key";

/// The maximum size of the URL, of the data and of a header, in bytes with their escapes. Older
/// versions of `curl` read no longer option.
const OPTION_BYTES_MAX: usize = 100_000;

/// The maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A validated request, with the options that shape its result.
#[derive(Debug)]
pub(crate) struct HttpQuery {
    /// The options of `curl`, by name.
    options: Vec<(&'static str, String)>,
    has_idempotency_key: bool,
    with_status: bool,
    with_headers: bool,
    with_text: bool,
    /// The value of `decode_type`, or `None` if the body is not to be decoded.
    decode: Option<String>,
    raise_error: bool,
}

impl HttpQuery {
    /// Validates the arguments of `http.query`.
    pub(super) fn new(arguments: &Arguments) -> Result<Self, ApiError> {
        let mut options = vec![("url", url(arguments)?)];

        let method = arguments.text_or("method", "GET")?.to_ascii_uppercase();
        if !["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"].contains(&method.as_str()) {
            return Err(arguments.wrong("method", "use GET, POST, PUT, PATCH, DELETE or OPTIONS"));
        }
        let is_binary = |character: char| character.is_control() && !"\n\r\t".contains(character);
        match arguments.text("data")?.filter(|data| !data.is_empty()) {
            Some(data) if data.contains(is_binary) => {
                return Err(invalid("http.query cannot send control characters; encode the data"));
            }
            Some(data) => options.push(("data-raw", data)),
            None if method.starts_with('P') => options.push(("header", "Content-Length: 0".into())),
            None => {}
        }
        options.push(("request", method));

        let headers = headers(arguments)?;
        let has_idempotency_key =
            headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(IDEMPOTENCY_KEY));
        options.extend(headers.iter().map(|(name, value)| curl::header(name, value)));

        match (arguments.text("username")?, arguments.text("password")?) {
            (Some(user), Some(password)) => options.push(("user", format!("{user}:{password}"))),
            (None, None) => {}
            (Some(_), None) | (None, Some(_)) => {
                return Err(invalid("http.query needs both username and password, or neither"));
            }
        }
        if !arguments.flag("verify_ssl", true)? {
            options.push(("insecure", String::new()));
        }

        let escaped_len =
            |value: &str| value.len() + value.matches(['"', '\\', '\n', '\r', '\t']).count();
        if options.iter().any(|(_, value)| escaped_len(value) > OPTION_BYTES_MAX) {
            return Err(invalid(format!(
                "the URL, the data and each header of http.query may have at most \
                 {OPTION_BYTES_MAX} bytes; send less"
            )));
        }

        let decode_type = arguments.text_or("decode_type", "auto")?;
        if !["auto", "json", "plain"].contains(&decode_type.as_str()) {
            return Err(arguments.wrong("decode_type", "use auto, json or plain"));
        }
        Ok(Self {
            options,
            has_idempotency_key,
            with_status: arguments.flag("status", false)?,
            with_headers: arguments.flag("headers", false)?,
            with_text: arguments.flag("text", false)?,
            decode: arguments.flag("decode", false)?.then_some(decode_type),
            raise_error: arguments.flag("raise_error", true)?,
        })
    }

    /// Sends the request of the call `jid`, and returns Salt's result for it.
    ///
    /// Fails if no response arrives within `timeout`. With `raise_error`, also fails unless the
    /// status is below 300.
    pub(super) async fn send(&self, jid: JobId, timeout: Duration) -> Result<Value, String> {
        let mut options = self.options.clone();
        options.push(("dump-header", "-".into()));
        options.push(("suppress-connect-headers", String::new()));
        if !self.has_idempotency_key {
            options.push(("header", format!("{IDEMPOTENCY_KEY}: {jid}")));
        }

        let sent = saltern_http::send(&options, timeout, RESPONSE_BYTES_MAX).await;
        let response = sent.map_err(|error| match error {
            HttpError::InvalidRequest(_)
            | HttpError::InvalidUrl(_)
            | HttpError::TemporaryFile(_)
            | HttpError::NotStarted(_)
            | HttpError::UnknownHost(_)
            | HttpError::ConnectionRefused(_)
            | HttpError::Handshake(_) => {
                format!("{error}; the request was not sent, so it is safe to repeat")
            }
            HttpError::TimedOut(_)
            | HttpError::ResponseTooLarge(_)
            | HttpError::Status(_)
            | HttpError::Other(_) => format!(
                "{error}; the server may have received the request, so check before a retry"
            ),
        })?;
        self.result(response.status, &String::from_utf8_lossy(&response.body))
    }

    /// Builds the result from the output of `curl`, which has the headers before the body.
    fn result(&self, status: u16, output: &str) -> Result<Value, String> {
        let (headers, body) = split_response(output);
        if self.raise_error && status >= 300 {
            return Err(format!(
                "the server responded with HTTP status {status}; pass raise_error=False to get \
                 its response"
            ));
        }

        let is_json = |(name, value): (&String, &Value)| {
            name.eq_ignore_ascii_case("content-type")
                && value.as_str().is_some_and(|kind| kind.contains("json"))
        };
        let decodes_json = match self.decode.as_deref() {
            Some("auto") => headers.iter().any(is_json),
            other => other == Some("json"),
        };

        let mut result = Map::from_iter([("body".to_owned(), Value::from(body))]);
        if self.with_status {
            result.insert("status".into(), status.into());
        }
        if self.with_headers {
            result.insert("headers".into(), headers.into());
        }
        if decodes_json {
            let decoded: Value = Decoder::RETURN.json(body).map_err(|error| {
                format!("the request has been sent, but the response is not JSON: {error}")
            })?;
            result.insert("dict".into(), decoded);
        }
        if self.with_text || (self.decode.is_some() && !decodes_json) {
            result.insert("text".into(), body.into());
        }
        Ok(result.into())
    }
}

/// Returns the URL with the query parameters in `params`.
fn url(arguments: &Arguments) -> Result<String, ApiError> {
    let mut url = arguments.text_or("url", "")?;
    if !is_http_url(&url) {
        return Err(invalid(
            "http.query needs a URL that begins with https:// or http://; percent-encode spaces, \
             # and characters outside ASCII",
        ));
    }

    for (name, value) in arguments.pairs("params")? {
        url.push(if url.contains('?') { '&' } else { '?' });
        url.extend(utf8_percent_encode(&name, ENCODED));
        url.push('=');
        url.extend(utf8_percent_encode(&value, ENCODED));
    }
    Ok(url)
}

/// Returns the headers in `header_dict` and `header_list`.
fn headers(arguments: &Arguments) -> Result<Vec<(String, String)>, ApiError> {
    let mut headers = arguments.pairs("header_dict")?;
    for line in arguments.list("header_list")? {
        let (name, value) = line.split_once(':').unwrap_or_default();
        headers.push((name.trim().into(), value.trim().into()));
    }

    match headers.iter().find(|(name, value)| !is_sendable_header(name, value)) {
        Some((name, _)) => Err(invalid(format!(
            "http.query cannot send the header {:?}; write each header as `Name: value` on one \
             line, and leave out Host, Content-Length and Transfer-Encoding",
            // If the colon is missing, the value follows the first space.
            name.split(' ').next().unwrap_or_default()
        ))),
        None => Ok(headers),
    }
}

/// Splits the output of `curl` into the headers of the final response, and its body.
fn split_response(mut output: &str) -> (Map, &str) {
    loop {
        let (head, rest) = output.split_once("\r\n\r\n").unwrap_or((output, ""));
        let is_interim = head.split(' ').nth(1).is_some_and(|status| status.starts_with('1'));
        if !is_interim {
            let fields = head.lines().skip(1).filter_map(|line| line.split_once(':'));
            let headers = fields.map(|(name, value)| (name.to_owned(), Value::from(value.trim())));
            return (headers.collect(), rest);
        }
        output = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn query(mut keywords: Value) -> Result<HttpQuery, ApiError> {
        keywords.as_object_mut().expect("a map").entry("url").or_insert(json!("http://a/b"));
        HttpQuery::new(&Arguments::of("http.query", keywords))
    }

    #[test]
    fn parameters_are_encoded_into_the_url() {
        let query = query(json!({"params": {"text": "a b&c", "n": 1}})).unwrap();
        assert_eq!(query.options[0], ("url", "http://a/b?text=a%20b%26c&n=1".to_owned()));
    }

    #[test]
    fn a_request_that_could_reach_something_else_is_refused() {
        for (keywords, message) in [
            (json!({"url": "file:///etc/passwd"}), "needs a URL that begins with https://"),
            (json!({"url": "http://a/b/.\t./c"}), "percent-encode spaces"),
            (json!({"header_list": ["@/etc/passwd: a"]}), "cannot send the header"),
            (json!({"header_dict": {"A": "b\r\nC: d"}}), "cannot send the header"),
            (json!({"header_dict": {"Host": "other"}}), "leave out Host, Content-Length"),
            (json!({"header_list": ["Authorization Basic me:pw"]}), "\"Authorization\"; write"),
            (json!({"data": "\"".repeat(60_000)}), "each header of http.query may have at most"),
            (json!({"method": "GET /other"}), "use GET, POST, PUT, PATCH, DELETE or OPTIONS"),
            (json!({"data": "\u{0}"}), "cannot send control characters"),
            (json!({"username": "me"}), "needs both username and password"),
            (json!({"decode_type": "xml"}), "use auto, json or plain"),
        ] {
            let error = query(keywords).expect_err(message);
            assert!(error.message.contains(message), "{error}");
        }
    }

    #[test]
    fn the_result_describes_the_final_response() {
        let output = "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Type: \
                      application/json\r\n\r\n[1]";
        let query = query(json!({"decode": true, "status": true})).unwrap();

        assert_eq!(
            query.result(200, output),
            Ok(json!({"body": "[1]", "status": 200, "dict": [1]}))
        );
        let broken = query.result(200, &output.replace("[1]", "[")).unwrap_err();
        assert!(broken.contains("has been sent, but the response is not JSON"), "{broken}");
    }

    #[test]
    fn an_error_status_fails_the_call_unless_it_is_expected() {
        let output = "HTTP/1.1 503 Unavailable\r\n\r\nlater";

        let failure = query(json!({})).unwrap().result(503, output);
        let tolerated = query(json!({"raise_error": false})).unwrap().result(503, output);

        let failure = failure.unwrap_err();
        assert!(failure.contains("503; pass raise_error=False to get"), "{failure}");
        assert!(!failure.contains("later"), "{failure}");
        assert_eq!(tolerated, Ok(json!({"body": "later"})));
    }
}
