//! The results of the functions `schedule.*` and `beacons.*` in Salt's shapes, and the times in
//! their arguments and results.

use super::sources::Kind;
use jiff::Timestamp;
use jiff::fmt::strtime;
use jiff::tz::TimeZone;
use saltern_modules::{ArgumentError, FunctionError};
use saltern_sls::data::{YamlStyle, dump, from_json};
use saltern_wire::Value;
use serde_json::json;

/// The default strftime(3) format of the times that the functions take and return.
pub const TIME_FORMAT: &str = "%Y-%m-%dT%H:%M:%S";

/// The value that one of the functions `schedule.*` and `beacons.*` returns, or its failure.
pub type Reply = Result<Value, FunctionError>;

pub(super) fn done(comment: impl Into<Value>) -> Reply {
    let comment: Value = comment.into();
    Ok(json!({"comment": comment, "result": true}))
}

pub(super) fn changed(comment: impl Into<Value>, changes: Value) -> Reply {
    let comment: Value = comment.into();
    Ok(json!({"comment": comment, "result": true, "changes": changes}))
}

/// Returns the result of a change that was refused. A job with this result counts as failed.
pub(super) fn refused(comment: String) -> Reply {
    Ok(json!({"comment": comment, "result": false, "changes": {}}))
}

/// Returns `entries` as the text of a configuration file.
pub(super) fn as_yaml(kind: Kind, entries: Value) -> Reply {
    let document = from_json(&json!({kind.key(): entries}), false);
    let style = YamlStyle { flow_style: Some(false), ..YamlStyle::default() };
    let text = dump(&document, style).map_err(|error| FunctionError::Failed(error.to_string()))?;
    Ok(text.into())
}

pub(super) fn needs_agent(function: &str) -> FunctionError {
    FunctionError::Failed(format!(
        "{function} needs the running minion; start saltern-minion, and call it as the same user"
    ))
}

/// Returns `enabled` or `disabled`, in lower case and as the first word of a sentence.
pub(super) fn switch_words(enables: bool) -> (&'static str, &'static str) {
    if enables { ("enabled", "Enabled") } else { ("disabled", "Disabled") }
}

/// Formats the time `unix_ms` in `zone` with a strftime(3) `format`.
///
/// Fails if the format is invalid.
pub fn format_time(unix_ms: u64, zone: &TimeZone, format: &str) -> Result<String, ArgumentError> {
    let time = Timestamp::from_millisecond(unix_ms.cast_signed()).unwrap_or_default();
    strtime::format(format, &time.to_zoned_datetime(zone.clone())).map_err(|error| {
        ArgumentError(format!("time_fmt {format:?} is not a strftime format: {error}"))
    })
}

/// Parses `text`, the argument `key`, as a local time in `zone`. Returns Unix milliseconds.
///
/// Fails unless the text matches the strftime(3) `format`, and gives a date and a time after 1970.
pub fn parse_time(
    key: &str,
    text: &str,
    zone: &TimeZone,
    format: &str,
) -> Result<u64, ArgumentError> {
    let local = strtime::parse(format, text).and_then(|parsed| parsed.to_datetime());
    let time = local.and_then(|local| zone.to_timestamp(local)).ok();
    time.and_then(|time| u64::try_from(time.as_millisecond()).ok()).ok_or_else(|| {
        ArgumentError(format!("{key} must be a date and time in the format {format}, not {text:?}"))
    })
}
