//! Reads the body of a request within its limits, and parses it into one mapping per command.

use crate::reply::{Failure, JSON, YAML};
use axum::body::{Body, Bytes, to_bytes};
use axum::http::StatusCode;
use saltern_api_types::web_request::FORM;
use saltern_wire::{Decoder, Map, Value};
use std::time::Duration;

/// The maximum size of a body whose sender is not authenticated yet, in bytes. Every connection
/// can hold one, so it is much lower than the API's limit.
pub(crate) const ANONYMOUS_BYTES_MAX: usize = 64 * 1024;

/// The longest time that a client may take to send a body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of commands in one request. They run one after the other.
const COMMANDS_MAX: usize = 100;

/// Reads `body`. Fails if it is larger than `bytes_max`, breaks off or arrives too slowly.
pub(crate) async fn read(body: Body, bytes_max: usize) -> Result<Bytes, Failure> {
    let Ok(bytes) = tokio::time::timeout(READ_TIMEOUT, to_bytes(body, bytes_max)).await else {
        let seconds = READ_TIMEOUT.as_secs();
        let message = format!("the body did not arrive within {seconds} s; send the request again");
        return Err(Failure::new(StatusCode::REQUEST_TIMEOUT, message));
    };

    bytes.map_err(|_| {
        let message = format!(
            "the body is incomplete or exceeds {bytes_max} bytes; send less (the limit is lower \
             without X-Auth-Token)"
        );
        Failure::new(StatusCode::PAYLOAD_TOO_LARGE, message)
    })
}

/// Parses a body of the given media type. Options that are null are left out.
///
/// Fails unless the body is a mapping or a short list of mappings.
pub(crate) fn parse(media_type: &str, bytes: &[u8]) -> Result<Vec<Map>, Failure> {
    let text = std::str::from_utf8(bytes).map_err(malformed)?;

    // A longer body is read only after its sender's token has been checked.
    let decoder =
        if bytes.len() > ANONYMOUS_BYTES_MAX { Decoder::MESSAGE } else { Decoder::STRANGER };
    let document = match media_type {
        FORM => decoder.form(text).map_err(malformed)?.into(),
        YAML | "application/yaml" | "text/yaml" => decoder.yaml(text).map_err(malformed)?,
        JSON | "text/plain" => parse_json(decoder, text)?,
        _ => {
            let message = format!("unsupported Content-Type {media_type:?}; send {JSON}");
            return Err(Failure::new(StatusCode::NOT_ACCEPTABLE, message));
        }
    };

    let not_commands = || {
        Failure::invalid(format!(
            "the body has no usable commands; send a mapping, or a list of 1 to {COMMANDS_MAX} \
             mappings"
        ))
    };
    let items = into_list(document);
    if !(1..=COMMANDS_MAX).contains(&items.len()) {
        return Err(not_commands());
    }

    let mut commands = Vec::new();
    for item in items {
        let Value::Object(mut options) = item else { return Err(not_commands()) };
        options.retain(|_, value| !value.is_null());
        commands.push(options);
    }
    Ok(commands)
}

/// Returns the items of a list, and any other value as the only item.
pub(crate) fn into_list(value: Value) -> Vec<Value> {
    if let Value::Array(items) = value { items } else { vec![value] }
}

fn parse_json(decoder: Decoder, text: &str) -> Result<Value, Failure> {
    let commands = into_list(decoder.json(text).map_err(malformed)?);

    // pepper sends `jid=…` as a number, which exceeds 64 bits. The YAML parser keeps its digits.
    if commands.iter().any(|command| command["jid"].is_f64()) {
        return decoder.yaml(text).map_err(malformed);
    }
    Ok(commands.into())
}

fn malformed(cause: impl std::fmt::Display) -> Failure {
    Failure::invalid(format!("cannot parse the body: {cause}; correct it or its Content-Type"))
}
