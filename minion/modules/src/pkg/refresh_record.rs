//! The record of when the indexes of all repositories were last refreshed.
//!
//! The package manager's own files cannot tell. apt gives an index the server's modification time,
//! and runs its hooks for a successful update even if no repository could be reached.

use super::provider;
use crate::host::cache_dir;
use crate::{Args, FunctionError, Host, HostMut, NoTree};
use saltern_wire::Decoder;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::rc::Rc;

/// The number of seconds by which a refresh may lie in the future, because NTP can step the clock
/// back a little.
const CLOCK_STEP_SECONDS_MAX: u64 = 60;

/// The error of a refresh that was stopped. The usual message blames a killed job, but the agent
/// also stops its own refresh if that takes too long.
const STOPPED: &str =
    "the last refresh was stopped before it finished; check that the host's repositories respond";

/// The results of the refreshes that Saltern has run on this host.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct RefreshRecord {
    /// The time of the last refresh without an error.
    succeeded_unix_seconds: Option<u64>,
    /// The reason why the last refresh failed, if it did.
    pub(super) error: Option<String>,
}

impl RefreshRecord {
    /// Reads the record. A missing or damaged one is empty, which makes the age unknown.
    pub(super) fn load(host: &Host) -> Self {
        let text = host.read_text(path()).ok().flatten();
        text.and_then(|text| Decoder::RECORD.json(text.as_bytes()).ok()).unwrap_or_default()
    }

    /// Returns the age of the indexes, or `None` if no refresh has succeeded or if the clock has
    /// been set back since.
    pub(super) fn age_seconds(&self, host: &Host) -> Option<u64> {
        let succeeded = self.succeeded_unix_seconds?;
        let now = now_unix_seconds(host);
        (succeeded <= now + CLOCK_STEP_SECONDS_MAX).then(|| now.saturating_sub(succeeded))
    }
}

/// Returns the path of the record.
pub(super) fn path() -> String {
    format!("{}/package-refresh.json", cache_dir())
}

/// Refreshes the indexes and records the result. Fails unless every repository has delivered a
/// valid index.
pub(super) fn refresh_strictly(host: &Host, args: &Args) -> Result<(), FunctionError> {
    let result = provider(host)?.refresh_strictly(host, args);
    record(host, &result);
    result
}

/// Records the `result` of a refresh of all repositories. If that fails, the indexes only look
/// older than they are.
pub(super) fn record(host: &Host, result: &Result<(), FunctionError>) {
    let record = match result {
        Ok(()) => {
            RefreshRecord { succeeded_unix_seconds: Some(now_unix_seconds(host)), error: None }
        }
        Err(error) => {
            let reason = if host.is_stopped() { STOPPED.to_owned() } else { error.to_string() };
            RefreshRecord { error: Some(reason), ..RefreshRecord::load(host) }
        }
    };

    let cache = cache_writer(host);
    let written = cache
        .create_dirs(cache_dir())
        .and_then(|()| cache.write(path(), json!(record).to_string(), 0o600));
    if let Err(error) = written {
        tracing::warn!(%error, "cannot record the refresh of the package indexes");
    }
}

/// Returns a handle for the files in the cache directory that belong to the indexes. Like the
/// indexes, they may change in a check, and are not journaled.
pub(super) fn cache_writer(host: &Host) -> HostMut {
    HostMut::new(host.context.clone(), host.root(), Rc::new(NoTree))
}

fn now_unix_seconds(host: &Host) -> u64 {
    host.context.clock.wall_unix_micros() / 1_000_000
}
