//! The reports of finished drills (fault-injection exercises), as stored on the masters.
//!
//! The drill's coordinator uploads its report, a JSON object, to every master.
//!
//! ```text
//!   POST /v1/drills/{name}   the report  → Answer<ReportSummary>
//!   GET  /v1/drills                      → Answer<Vec<ReportSummary>>
//!   GET  /v1/drills/{name}               → Answer<Value>
//! ```

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The maximum size of the report of a drill (a fault-injection exercise), in bytes. It equals the
/// largest request body that a master accepts.
pub const REPORT_BYTES_MAX: u64 = saltern_wire::limits::API_BODY_BYTES_MAX as u64;

/// The maximum length of a drill report's name, in bytes.
const NAME_BYTES_MAX: usize = 96;

/// The name of a drill report, matching `[a-z0-9][a-z0-9._-]*`. The recommended form is
/// `YYYYMMDD-hhmmss-scenario`, because reports are sorted by name to decide which are oldest and
/// are deleted first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
pub struct ReportName(String);

/// The error for a string that is not a valid [`ReportName`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid drill report name {0:?}; use 1 to {NAME_BYTES_MAX} characters from a-z, 0-9, '.', \
     '_' and '-', starting with a letter or digit"
)]
pub struct ReportNameError(String);

impl ReportName {
    /// Returns the report's name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for ReportName {
    type Err = ReportNameError;

    fn from_str(text: &str) -> Result<Self, ReportNameError> {
        let is_alphanumeric = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9');
        let is_allowed = |byte: u8| is_alphanumeric(byte) || matches!(byte, b'.' | b'_' | b'-');
        let starts_validly = text.bytes().next().is_some_and(is_alphanumeric);
        if !starts_validly || text.len() > NAME_BYTES_MAX || !text.bytes().all(is_allowed) {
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

/// A summary of a drill report. The optional fields are copied from the report if they are strings
/// there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReportSummary {
    /// The name of the report.
    pub name: ReportName,
    /// The scenario that the drill ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scenario: Option<String>,
    /// The result of the drill: pass, objective missed, aborted or unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<String>,
    /// The time at which the drill started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_name_cannot_be_a_path() {
        for good in ["20261123-180000-leader-crash", "a", "a..b", "0.x_y"] {
            assert_eq!(good.parse::<ReportName>().expect(good).as_str(), good);
        }
        for bad in ["", ".", "..", ".a", "-a", "a/b", "A", "a b", "é", &"a".repeat(97)] {
            let error = bad.parse::<ReportName>().expect_err(bad).to_string();
            assert!(error.contains("invalid drill report name"), "{error}");
        }
    }
}
