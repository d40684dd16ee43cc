//! The requests to the master that pillar templates and reaction templates have in common.

use super::protocol::{MasterAccess, MasterResponse, WorkerRequest};
use crate::error::sanitize_message;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use saltern_sls::secrets::Secrets;
use saltern_wire::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The maximum number of lines that one task may write to the master's log.
const LOG_LINES_MAX: usize = 200;

/// The connection of one task to the master.
///
/// Only requests for files, options, functions and decryption can fail on the master, and a worker
/// that loses its master exits. The other requests can therefore ignore errors.
pub(super) struct MasterLink {
    master: Arc<dyn MasterAccess>,
    log_lines: AtomicUsize,
}

impl MasterLink {
    pub(super) fn new(master: Arc<dyn MasterAccess>) -> Self {
        Self { master, log_lines: AtomicUsize::new(0) }
    }

    /// Sends a request whose response is a value. The error is a message for the template's author.
    pub(super) fn request(&self, request: WorkerRequest) -> Result<Value, String> {
        self.master.handle(request).map(MasterResponse::into_value)
    }

    /// Implements [`saltern_sls::Host::master_option`].
    pub(super) fn option(&self, name: &str) -> Option<Result<Value, saltern_sls::Error>> {
        match self.request(WorkerRequest::MasterOption(name.into())) {
            Ok(Value::Null) => None,
            response => Some(response.map_err(saltern_sls::Error::other)),
        }
    }

    /// Returns whether the master lets the template call `function`.
    pub(super) fn has_function(&self, function: &str) -> bool {
        self.request(WorkerRequest::Has(function.into())).is_ok_and(|has| has == true)
    }

    /// Returns the master's advice for a template that calls the unavailable `function`, if it has
    /// any. The master answers `Has` with that text instead of `false`.
    pub(super) fn advice_for_missing_function(&self, function: &str) -> Option<String> {
        self.request(WorkerRequest::Has(function.into())).ok()?.as_str().map(String::from)
    }

    /// Returns the master's time, in UTC.
    pub(super) fn now(&self) -> ZonedDateTime {
        let micros =
            self.request(WorkerRequest::Now).unwrap_or_default().as_i64().unwrap_or_default();
        Timestamp::from_microsecond(micros).unwrap_or_default().to_zoned_datetime(TimeZone::UTC)
    }

    /// Returns a random number from the master.
    pub(super) fn random(&self) -> u64 {
        self.request(WorkerRequest::Random).unwrap_or_default().as_u64().unwrap_or_default()
    }

    /// Writes `message` to the master's log with `secrets` masked, unless the task has used up its
    /// lines.
    pub(super) fn log(&self, level: &str, message: &str, secrets: &Secrets) {
        if self.log_lines.fetch_add(1, Ordering::Relaxed) < LOG_LINES_MAX {
            let message = sanitize_message(message, secrets);
            let _ = self.request(WorkerRequest::Log { level: level.into(), message });
        }
    }
}
