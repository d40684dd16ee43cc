//! Stands in for a minion while its states are rendered for a preview, and records what the
//! templates needed.

use super::files::{Differences, StateFiles, normalize};
use super::task::{PreviewRequest, PreviewTask};
use crate::worker::protocol::{MasterAccess, MasterResponse, WorkerRequest};
use crate::worker::remote::weigh;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use saltern_sls::secrets::Secrets;
use saltern_sls::{Error, ErrorKind, Host, Minion, RendererFailure, SlsSource, Tree};
use saltern_system::lock::Mutex;
use saltern_wire::Value;
use saltern_wire::function::Invocation;
use saltern_wire::template_answers::is_built_in;
use std::io;
use std::sync::Arc;

/// The tree and the host of one rendering of a minion's states.
pub(super) struct StateHost {
    pub master: Arc<dyn MasterAccess>,
    pub task: Arc<PreviewTask>,
    pub files: Arc<StateFiles>,
    pub differences: Arc<Differences>,
    /// Whether the rendering gets real values that the caller may not read.
    pub is_confidential: bool,
    /// Whether the recorded answers of Python are from the current modules and pillar.
    pub has_python_answers: bool,
    pub secrets: Secrets,
    pub trace: Mutex<Trace>,
}

/// The facts about a rendering that decide how far its result can be trusted. Its messages quote
/// no values, so those of a confidential rendering may be shown.
#[derive(Default)]
pub(super) struct Trace {
    /// Whether the rendering has read something that differs between the two trees.
    pub reads_difference: bool,
    /// Whether the rendering has used a placeholder, or only a part of the mine.
    pub has_placeholders: bool,
    /// Whether the rendering has used a recorded answer of Python.
    pub uses_python: bool,
    /// The number of requests for secrets, random values and the results of functions.
    pub requests: u64,
    /// The number of random values drawn so far.
    pub draws: u64,
    /// The first question of a template that has no answer. The result is then worthless.
    pub unanswered: Option<String>,
    /// The first reason why a state may read more than was found.
    pub doubt: Option<String>,
}

impl StateHost {
    /// Records that the rendering depends on the entry at `path`, which is spelled as in an index.
    /// A directory stands for everything below it.
    pub(super) fn record_path(&self, environment: &str, path: &str) {
        let differences = &self.differences;
        if environment != differences.environment {
            return;
        }

        let differs = if path.is_empty() || path.ends_with('/') {
            differences.has_below(path)
        } else {
            differences.paths.contains(path)
        };

        // A path that is not in the tree may contain a confidential value. Every added path counts
        // then, so that a branch cannot test a guess by adding a file.
        let may_be_guessed =
            self.is_confidential && differences.adds_paths && !self.is_public(environment, path);
        self.trace.lock().reads_difference |= differs || may_be_guessed;
    }

    /// Records `reason` as a question without an answer, and returns it as an error.
    pub(super) fn unanswered(&self, reason: String) -> Error {
        self.trace.lock().unanswered.get_or_insert_with(|| reason.clone());
        Error::new(ErrorKind::Offline, reason)
    }

    /// Returns whether the minion's Python has `function`. A template asks this before each call.
    ///
    /// Fails if that is not recorded, or if the caller may not know it.
    fn python_has(&self, function: &str) -> Result<bool, String> {
        let mut trace = self.trace.lock();
        trace.requests += 1;
        trace.uses_python = true;
        if !self.has_python_answers {
            let reason = "the minion has recorded no answers for the current modules and pillar";
            return Err(reason.into());
        }

        let is_confidential = self.is_confidential;
        let request = PreviewRequest::Has { function: function.into(), is_confidential };
        Ok(self.master.handle(WorkerRequest::Preview(request))?.into_value() == true)
    }

    /// Returns whether the tree has `path`, or the `init.sls` that is tried after it.
    fn is_public(&self, environment: &str, path: &str) -> bool {
        let Ok(index) = self.files.index(environment) else { return false };
        let has_init = |stem: &str| index.contains_key(&format!("{stem}/init.sls"));
        index.contains_key(path) || path.strip_suffix(".sls").is_some_and(has_init)
    }
}

impl Tree for StateHost {
    fn environments(&self) -> Vec<String> {
        self.files.environments()
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        self.record_path(environment, &normalize(path));
        self.files.read(environment, path).inspect_err(|_| {
            self.unanswered(format!("the file {path} is too large for a preview"));
        })
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        let Differences { adds_paths, removes_paths, .. } = *self.differences;
        if environment == self.differences.environment && (adds_paths || removes_paths) {
            self.trace.lock().reads_difference = true;
        }
        self.files.list(environment)
    }
}

impl Host for StateHost {
    fn has_function(&self, function: &str) -> bool {
        if is_built_in(function) {
            return true;
        }
        if !self.task.has_bridge && !self.files.any_modules(|own| own.may_provide(function)) {
            return false;
        }

        self.python_has(function).unwrap_or_else(|reason| {
            // A template can compute the name from a confidential value.
            let name = if self.is_confidential { "a function or filter" } else { function };
            self.unanswered(format!(
                "a template uses {name:.100}, which is not built in; {reason}"
            ));
            false
        })
    }

    fn call(&self, call: Invocation) -> Result<Value, Error> {
        self.trace.lock().requests += 1;
        if call.function == "mine.get" && !self.task.reads_whole_mine {
            self.trace.lock().has_placeholders = true;
        }

        weigh(call.arguments.iter().chain(call.keywords.values())).map_err(Error::other)?;
        let hides_name = self.is_confidential && !is_built_in(&call.function);
        let request = PreviewRequest::Call { call, is_confidential: self.is_confidential };
        let response = self.master.handle(WorkerRequest::Preview(request));
        response.map(MasterResponse::into_value).map_err(|reason| {
            let without_name = "a template calls Python, and the minion has no recorded answer";
            self.unanswered(if hides_name { without_name.into() } else { reason })
        })
    }

    fn render(&self, _: &Minion, sls: &SlsSource<'_>) -> Option<Result<Value, RendererFailure>> {
        if self.task.has_bridge || self.files.any_modules(|own| own.can_render(sls.source)) {
            self.unanswered("an SLS file uses a renderer that is not built in".into());
        }
        None
    }

    fn now(&self) -> ZonedDateTime {
        let time = Timestamp::from_microsecond(self.task.frozen.unix_micros);
        time.unwrap_or_default().to_zoned_datetime(TimeZone::UTC)
    }

    fn random(&self) -> u64 {
        let mut trace = self.trace.lock();
        trace.requests += 1;
        trace.draws += 1;
        self.task.frozen.random(trace.draws)
    }

    /// Discards the message, because a branch must not write to the master's log.
    fn log(&self, _: &str, _: &str) {}

    fn secrets(&self) -> Option<&Secrets> {
        Some(&self.secrets)
    }

    fn record_secret(&self) {
        let mut trace = self.trace.lock();
        trace.requests += 1;
        trace.has_placeholders |= !self.task.data.secrets.is_empty();
    }

    fn record_import(&self, environment: &str, path: &str) {
        self.record_path(environment, &normalize(path));
    }

    fn record_option(&self, name: Option<&str>) {
        if !self.task.has_record && name.is_none_or(|name| !self.task.options.contains_key(name)) {
            let reason = "a template reads the minion's configuration, which is not recorded \
                          until its first highstate";
            self.trace.lock().doubt.get_or_insert_with(|| reason.into());
        }

        let withheld = &self.task.withheld_options;
        if let Some(name) = name.map_or(withheld.first(), |name| withheld.get(name)) {
            self.unanswered(format!(
                "a template reads the minion's option {name}, which is not recorded or needs the \
                 permission to run config.get"
            ));
        }
    }
}
