//! W3C trace context, which links a job to a distributed trace from the submitting client down to
//! the minion.

use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;
use std::str::FromStr;

/// The name of the HTTP header that carries the W3C trace context.
pub const TRACE_HEADER: &str = "traceparent";

/// The length of a `traceparent` value: the version (2 digits), trace id (32), parent id (16) and
/// flags (2), separated by hyphens.
const TRACEPARENT_CHARS: usize = 2 + 1 + 32 + 1 + 16 + 1 + 2;

/// The error for an invalid `traceparent` value. The receiver continues without a trace, as the W3C
/// recommends.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid traceparent; use 00-TRACE-PARENT-FLAGS with 32, 16 and 2 lower-case hexadecimal \
     digits, where TRACE and PARENT are not all zeros"
)]
pub struct TraceError;

/// A validated W3C `traceparent` value of the form `00-TRACE-PARENT-FLAGS`
/// (<https://www.w3.org/TR/trace-context/>, section 3.2).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
#[serde(transparent)]
pub struct TraceParent(String);

impl TraceParent {
    /// Returns the trace id, which has 32 hexadecimal digits.
    pub fn trace_id(&self) -> &str {
        self.0.get(3..35).unwrap_or_default()
    }

    /// Returns the complete `traceparent` value.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&self.0)
    }
}

impl FromStr for TraceParent {
    type Err = TraceError;

    fn from_str(text: &str) -> Result<Self, TraceError> {
        let is_hex = |part: &str, length: usize| {
            part.len() == length
                && part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        };

        let is_nonzero_hex = |part: &str, length: usize| {
            is_hex(part, length) && part.bytes().any(|byte| byte != b'0')
        };
        let parts: Vec<&str> =
            if text.len() == TRACEPARENT_CHARS { text.split('-').collect() } else { Vec::new() };
        match parts.as_slice() {
            ["00", trace, parent, flags]
                if is_nonzero_hex(trace, 32) && is_nonzero_hex(parent, 16) && is_hex(flags, 2) =>
            {
                Ok(Self(text.to_owned()))
            }
            _ => Err(TraceError),
        }
    }
}

impl<'de> Deserialize<'de> for TraceParent {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_well_formed_traceparent_is_accepted() {
        let text = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let parsed: TraceParent = text.parse().expect("a trace");
        assert_eq!(
            (parsed.as_str(), parsed.trace_id()),
            (text, "4bf92f3577b34da6a3ce929d0e0e4736")
        );

        for wrong in [
            "",
            &text[1..],
            &text.to_uppercase(),
            &text.replace("00-4", "01-4"),
            &text.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
            &text.replace("00f067aa0ba902b7", &"0".repeat(16)),
            &text.replace('-', "_"),
            &format!("{text}-x"),
            &"ä".repeat(27),
        ] {
            assert_eq!(wrong.parse::<TraceParent>(), Err(TraceError), "{wrong}");
        }
    }
}
