//! Webhooks, which turn authenticated HTTP requests from other systems into events.
//!
//! Each webhook has its own secret and its own tag prefix, so its sender can neither use the rest
//! of the API nor send events with other tags. This module does not check requests.

use saltern_wire::LogicalTime;
use saltern_wire::event::{Cursor, EventError, check_custom_tag};
use saltern_wire::limits::NAME_BYTES_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The maximum number of webhooks in a cluster. It bounds the stored delivery ids.
pub const WEBHOOKS_MAX: usize = 100;

/// The number of delivery ids that the cluster remembers for each webhook. They take about 10 MB.
pub const DELIVERIES_REMEMBERED: u64 = 100_000;

/// The maximum size of a request's body, in bytes. Its event has to fit into one log entry.
pub const BODY_BYTES_MAX: usize = 256 * 1024;

/// The minimum length of a webhook's secret, in bytes. Anyone who reaches the API can guess at it.
const SECRET_BYTES_MIN: usize = 16;

/// The maximum length of a webhook's secret, in bytes. It has to fit into a header.
const SECRET_BYTES_MAX: usize = 256;

/// The way in which the sender of a webhook proves that it knows the secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WebhookKind {
    /// The header `X-Hub-Signature-256` has the HMAC of the body, as GitHub sends it.
    Github,
    /// The header `X-Gitlab-Token` has the secret, as GitLab sends it.
    Gitlab,
    /// The header `Authorization` has the word `Bearer` and the secret.
    Bearer,
}

/// A webhook, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Webhook {
    /// The webhook's name. Senders post to `/hook/NAME`.
    pub name: String,
    /// The way in which senders are authenticated.
    pub kind: WebhookKind,
    /// The tag of the webhook's events. A sender can append further segments to it.
    pub tag_prefix: String,
    /// The cluster time at which the webhook was created or last replaced.
    pub created: LogicalTime,
    /// The operator who created or last replaced the webhook.
    pub created_by: String,
    /// The number of events that the webhook has sent.
    pub events: u64,
    /// The id of the webhook's newest event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_event: Option<Cursor>,
    /// The cluster time of the webhook's newest event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_delivery: Option<LogicalTime>,
}

/// The reason why a webhook cannot be created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum WebhookError {
    /// The name is not a valid segment of a URL.
    #[error(
        "invalid webhook name {0:?}; use 1 to {NAME_BYTES_MAX} characters from a-z, A-Z, 0-9, '_' \
         and '-'"
    )]
    Name(String),
    /// The text names no kind of webhook.
    #[error("invalid kind of webhook {0:?}; use github, gitlab or bearer")]
    Kind(String),
    /// The tag prefix ends with a slash, or looks like a glob.
    #[error("invalid tag prefix {0:?}; write a tag such as `salt/ci`, without `*` or a final `/`")]
    Prefix(String),
    /// Minions may send the tags with this prefix.
    #[error(
        "any minion could imitate events with the tag prefix {0:?}; choose one that begins with \
         `salt/`, such as `salt/ci`"
    )]
    Unprotected(String),
    /// The tag prefix is not a tag that a webhook may send.
    #[error(transparent)]
    Tag(#[from] EventError),
    /// The secret is too short, too long, or cannot be sent in a header.
    #[error(
        "invalid webhook secret; use {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX} printable ASCII \
         characters without spaces"
    )]
    Secret,
}

impl WebhookKind {
    /// Returns the lower-case name of the kind.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Github => "github",
            Self::Gitlab => "gitlab",
            Self::Bearer => "bearer",
        }
    }
}

impl fmt::Display for WebhookKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(self.as_str())
    }
}

impl FromStr for WebhookKind {
    type Err = WebhookError;

    fn from_str(text: &str) -> Result<Self, WebhookError> {
        let kinds = [Self::Github, Self::Gitlab, Self::Bearer];
        let known = kinds.into_iter().find(|kind| kind.as_str() == text);
        known.ok_or_else(|| WebhookError::Kind(text.chars().take(80).collect()))
    }
}

/// Returns the tag that salt-api gives to a request for `/hook/NAME`, which is the default prefix.
pub fn default_tag_prefix(name: &str) -> String {
    format!("salt/netapi/hook/{name}")
}

/// Checks the name of a webhook. Fails unless it is a plain segment of a URL.
pub fn check_name(name: &str) -> Result<(), WebhookError> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    if is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Ok(());
    }
    Err(WebhookError::Name(name.chars().take(80).collect()))
}

/// Checks the tag prefix of a webhook.
///
/// Fails if it is malformed or reserved for the cluster, or if minions may send it.
pub fn check_tag_prefix(prefix: &str) -> Result<(), WebhookError> {
    check_custom_tag(prefix)?;
    if prefix.ends_with('/') || prefix.contains('*') {
        return Err(WebhookError::Prefix(prefix.to_owned()));
    }
    if !prefix.starts_with("salt/") {
        return Err(WebhookError::Unprotected(prefix.to_owned()));
    }
    Ok(())
}

/// Returns whether two webhooks with these tag prefixes could send the same tag.
pub fn prefixes_overlap(first: &str, second: &str) -> bool {
    let mut segments = first.split('/').zip(second.split('/'));
    segments.all(|(first, second)| first == second)
}

/// Checks the secret of a webhook. Fails if it is too short or cannot be sent in a header.
pub fn check_secret(secret: &str) -> Result<(), WebhookError> {
    let is_printable = secret.bytes().all(|byte| byte.is_ascii_graphic());
    if is_printable && (SECRET_BYTES_MIN..=SECRET_BYTES_MAX).contains(&secret.len()) {
        return Ok(());
    }
    Err(WebhookError::Secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_parts_of_a_webhook_are_refused_with_a_remedy() {
        for (result, expected) in [
            (check_name("a/b"), "invalid webhook name \"a/b\"; use 1 to 64 characters"),
            (check_name(""), "invalid webhook name"),
            (check_tag_prefix("ci/*"), "write a tag such as `salt/ci`, without `*` or a final"),
            (check_tag_prefix("ci"), "any minion could imitate events with the tag prefix"),
            (check_tag_prefix("salt"), "choose one that begins with `salt/`"),
            (check_tag_prefix("ci/"), "invalid tag prefix \"ci/\""),
            (check_tag_prefix("salt/job"), "is reserved for events of the cluster"),
            (check_secret("short"), "invalid webhook secret; use 16 to 256 printable ASCII"),
            (check_secret("long enough, but with spaces"), "characters without spaces"),
            ("svn".parse::<WebhookKind>().map(drop), "; use github, gitlab or bearer"),
        ] {
            let message = result.expect_err(expected).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
