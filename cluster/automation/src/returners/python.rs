//! The destinations that Python writes: the returners in the directory `_returners` of the
//! environment `base` and, with `salt_bridge`, those of Salt and its extensions.
//!
//! One process serves a returner until it fails or the state tree changes, so a module can keep its
//! connection. Python writes a batch in many calls, and reports how many of them have succeeded.

use super::{Batch, Destination, Setup, WriteError};
use crate::runners::{PythonSession, Runners};
use saltern_bridge::Request;
use saltern_model::access::Grant;
use saltern_system::lock::Mutex;
use saltern_wire::event::Cursor;
use saltern_wire::{Map, Value};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::DropGuard;

/// The time after which a Python process that has not answered is killed.
const TIMEOUT: Duration = Duration::from_secs(55);

/// The number of seconds after which Python begins no further call for a batch of several records.
/// A slow module could otherwise never finish a large batch within [`TIMEOUT`].
const BATCH_SECONDS: u64 = 20;

/// The maximum number of events in one call of `event_return`. Many modules make one request for
/// each event, and a call must end well within [`TIMEOUT`].
const CALL_EVENTS_MAX: usize = 20;

/// A returner module in a Python process.
pub(super) struct Python {
    runners: Runners,
    setup: Setup,
    session: Arc<Mutex<PythonSession>>,
    /// The guard that ends a request in progress when this value is dropped.
    _stop: DropGuard,
    /// The calls that have succeeded for records whose batch has not, by event id and function.
    /// They are not repeated when that batch is written again in halves.
    done: BTreeSet<(Cursor, &'static str)>,
}

/// One call of a function of the module.
struct ModuleCall {
    function: &'static str,
    arguments: Vec<Value>,
    /// The ids of the events that the call writes.
    ids: Vec<Cursor>,
}

/// Python's report about the calls for one batch.
#[derive(Deserialize)]
struct Report {
    /// The number of calls that have succeeded.
    done: usize,
    /// The reason why the next call has failed, if it has.
    error: Option<String>,
    /// Whether that reason lies in the call's data.
    is_refused: bool,
}

impl Python {
    /// Prepares a process for the module of `setup`. Python starts with the first batch. The
    /// caller must have checked that this master runs Python.
    ///
    /// Fails if the state tree cannot be read.
    pub(super) async fn open(runners: &Runners, setup: &Setup) -> Result<Self, String> {
        // Salt's modules look for their options under either of two names.
        let mut options = Map::new();
        for (name, value) in &setup.options {
            options.insert(format!("{}.{name}", setup.module), value.clone());
            options.insert(format!("returner.{}.{name}", setup.module), value.clone());
        }

        let name = format!("returner {}", setup.name);
        let session = PythonSession::open(runners, name, Grant::viewer(), options, TIMEOUT).await?;
        let session = session.masking(setup.secrets.clone());
        Ok(Self {
            runners: runners.clone(),
            setup: setup.clone(),
            _stop: session.stop_on_drop(),
            session: Arc::new(Mutex::new(session)),
            done: BTreeSet::new(),
        })
    }

    /// Returns the calls that `batch` still needs, in the order of the log. Neighbouring events
    /// share a call.
    fn calls_for(&self, batch: &Batch<'_>) -> Vec<ModuleCall> {
        let mut calls: Vec<ModuleCall> = Vec::new();
        for record in batch.records {
            let id = record.event.cursor();
            let is_due = |function| !self.done.contains(&(id, function));

            if record.is_job && is_due("save_load") {
                let arguments = vec![record.event.data["jid"].clone(), record.as_data()];
                calls.push(ModuleCall { function: "save_load", arguments, ids: vec![id] });
            }
            if record.is_return && is_due("returner") {
                let arguments = vec![record.as_data()];
                calls.push(ModuleCall { function: "returner", arguments, ids: vec![id] });
            }
            if !record.is_event || !is_due("event_return") {
                continue;
            }

            if let Some(last) = calls.last_mut()
                && last.function == "event_return"
                && last.ids.len() < CALL_EVENTS_MAX
                && let Some(Value::Array(events)) = last.arguments.first_mut()
            {
                events.push(record.as_event());
                last.ids.push(id);
            } else {
                let arguments = vec![json!([record.as_event()])];
                calls.push(ModuleCall { function: "event_return", arguments, ids: vec![id] });
            }
        }
        calls
    }

    /// Makes `calls` in Python. With `seconds`, no call begins later than that.
    async fn request(&self, calls: &[ModuleCall], seconds: Option<u64>) -> Result<Report, String> {
        // The calls travel as text, because the protocol gives some keys of a map a meaning.
        let calls: Value =
            calls.iter().map(|call| json!([call.function, call.arguments])).collect();
        let module = self.setup.module.clone();
        let session = Arc::clone(&self.session);
        let work = move || {
            let request = Request::Returner { module: &module, calls: &calls.to_string(), seconds };
            session.lock().request(&request)
        };

        let report =
            tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())??;
        serde_json::from_value(report).map_err(|error| error.to_string())
    }
}

fn unavailable(error: &str) -> WriteError {
    WriteError::Unavailable(format!(
        "{}; check the destination, the returner's options and its Python module",
        error.trim_end_matches('.')
    ))
}

#[async_trait::async_trait]
impl Destination for Python {
    async fn write(&mut self, batch: &Batch<'_>) -> Result<(), WriteError> {
        let is_current = self.session.lock().is_current();
        if !is_current {
            let fresh = Self::open(&self.runners, &self.setup).await;
            *self = fresh.map_err(WriteError::Unavailable)?;
        }

        let calls = self.calls_for(batch);
        let seconds = (batch.records.len() > 1).then_some(BATCH_SECONDS);
        let report = self.request(&calls, seconds).await.map_err(|error| unavailable(&error))?;
        if report.done == calls.len() {
            self.done.retain(|(id, _)| *id > batch.last());
            return Ok(());
        }

        for call in calls.iter().take(report.done) {
            self.done.extend(call.ids.iter().map(|id| (*id, call.function)));
        }

        let first_record = batch.records.first().map(|record| record.event.cursor());
        let first_unwritten = calls.get(report.done).and_then(|call| call.ids.first().copied());
        Err(match report.error {
            Some(error) if report.is_refused => WriteError::Refused(error),
            Some(error) if first_unwritten == first_record => unavailable(&error),
            // Python has written some records, or has run out of time. A refused batch is written
            // again in halves, which moves the cursor past those records. Otherwise each further
            // attempt would repeat them for as long as the failure lasts.
            Some(_) | None => WriteError::Refused(String::new()),
        })
    }
}
