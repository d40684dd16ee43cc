//! Reports of drills, as masters keep them.
//!
//! ```text
//!   POST /v1/drills/{name}   the report, a JSON object  → Answer<ReportSummary>   the coordinator sends it to every master
//!   GET  /v1/drills                                     → Answer<Vec<ReportSummary>>
//!   GET  /v1/drills/{name}                              → Answer<Value>
//! ```

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Longest report, in bytes: the longest body that a master reads.
pub const REPORT_BYTES_MAX: u64 = crate::limits::API_BODY_BYTES_MAX as u64;

/// Longest name of a report, in bytes.
const NAME_BYTES_MAX: usize = 96;

/// The name of a report, `[a-z0-9][a-z0-9._-]*`, best `YYYYMMDD-hhmmss-scenario`: they are sorted
/// by it, and the oldest go first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct ReportName(String);

/// Why a text names no report.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} names no report: use 1 to {NAME_BYTES_MAX} characters of a-z, 0-9, '.', '_' and '-', \
     the first a letter or digit"
)]
pub struct ReportNameError(String);

impl ReportName {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ReportName {
    type Err = ReportNameError;

    fn from_str(text: &str) -> Result<Self, ReportNameError> {
        let plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9');
        let inside = |byte: u8| plain(byte) || matches!(byte, b'.' | b'_' | b'-');
        let begins = text.bytes().next().is_some_and(plain);
        if !begins || text.len() > NAME_BYTES_MAX || !text.bytes().all(inside) {
            return Err(ReportNameError(text.chars().take(NAME_BYTES_MAX).collect()));
        }
        Ok(Self(text.to_owned()))
    }
}

impl TryFrom<String> for ReportName {
    type Error = ReportNameError;

    fn try_from(text: String) -> Result<Self, ReportNameError> {
        text.parse()
    }
}

impl From<ReportName> for String {
    fn from(name: ReportName) -> Self {
        name.0
    }
}

impl fmt::Display for ReportName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A report in short: what of it is text, as it says itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReportSummary {
    /// Its name.
    pub name: ReportName,
    /// What was rehearsed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scenario: Option<String>,
    /// What it came to: pass, objective missed, aborted, unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<String>,
    /// When it began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_no_path() {
        for good in ["20261123-180000-leader-crash", "a", "a..b", "0.x_y"] {
            assert_eq!(good.parse::<ReportName>().expect(good).as_str(), good);
        }
        for bad in ["", ".", "..", ".a", "-a", "a/b", "A", "a b", "é", &"a".repeat(97)] {
            assert!(bad.parse::<ReportName>().is_err(), "{bad}");
        }
    }
}
