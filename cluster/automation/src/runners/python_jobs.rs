//! Opens and follows the jobs of a Python runner's `LocalClient` (ADR 146).
//!
//! The answers have the shapes of the API's routes for jobs, because the Python side is the code of
//! `saltern-client`. A runner can follow only the jobs that it has opened.

use super::{RESULT_BYTES_MAX, Runners, invalid, starting};
use futures::StreamExt;
use futures::stream::BoxStream;
use saltern_api_types::{ApiError, ApiErrorCode, StreamedJobEvent, SubmitJobRequest};
use saltern_consensus::handle::{ProposeError, ProposeRequest};
use saltern_delivery::submit::{self, JobOrigin, JobSpec, propose_error_to_api};
use saltern_delivery::watch::view::no_such_job;
use saltern_delivery::watch::{Returns, follow, job_view};
use saltern_model::automation::reaction::{ActionOutcome, ActionSource};
use saltern_model::automation::step::Decision;
use saltern_model::automation::{AutomationId, DefinitionKind, Step};
use saltern_sls::SALT_WORDS;
use saltern_store::command::{AutomationCommand, Command, Reply};
use saltern_wire::event::Cause;
use saltern_wire::function::Invocation;
use saltern_wire::io::draw;
use saltern_wire::peer::parse_call;
use saltern_wire::{JobId, Map, Ordinal, RequestId, Value};
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The name of the function through which Python sends a [`JobRequest`].
pub(super) const JOBS_FUNCTION: &str = "__jobs__";

/// The maximum number of jobs of one runner call. It allows one for each host of a large fleet.
const JOBS_MAX: usize = 10_000;

/// The maximum number of streams that are kept. Python does not say when it abandons one, so the
/// oldest is dropped. If that one is read again, it repeats its events, which the client allows.
const STREAMS_MAX: usize = 64;

/// The time without an event after which Python checks whether any minion is worth waiting for.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The time for which a job is tried again. It covers several elections.
const RETRY_TIME: Duration = Duration::from_secs(30);

/// The pause between two of those attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The jobs of one call of a Python runner.
pub(super) struct RunnerJobs {
    runners: Runners,
    /// The name of the call's row.
    id: AutomationId,
    opened: BTreeSet<JobId>,
    /// The streams of events, by the increasing numbers that Python has given them.
    streams: BTreeMap<u64, BoxStream<'static, StreamedJobEvent>>,
}

/// A request of one of Salt's clients.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum JobRequest {
    /// Opens a job.
    Open(Box<SubmitJobRequest>),
    /// Reads a job, with all of its returns or with those of the minions `after` an ordinal.
    Show { jid: JobId, after: Option<Ordinal> },
    /// Waits for the next event of a job. The answer is null if there is none for a while.
    NextEvent { jid: JobId, stream: u64 },
    /// Reads the arguments of a call of another runner like the words of a command line.
    SplitKeywords(Invocation),
}

impl RunnerJobs {
    /// Prepares to open jobs for the runner call `jid`, which this master has claimed.
    pub(super) fn new(runners: Runners, jid: JobId) -> Self {
        let id = AutomationId::of_runner(jid);
        Self { runners, id, opened: BTreeSet::new(), streams: BTreeMap::new() }
    }

    /// Answers `request`, which is the JSON of a [`JobRequest`].
    pub(super) async fn handle(&mut self, request: &Value) -> Result<Value, ApiError> {
        match JobRequest::deserialize(request).map_err(invalid)? {
            JobRequest::Open(request) => self.open(*request).await,
            JobRequest::Show { jid, after } => self.show(jid, after),
            JobRequest::NextEvent { jid, stream } => self.next_event(jid, stream).await,
            JobRequest::SplitKeywords(call) => Ok(json!(read_runner_words(call)?)),
        }
    }

    /// Opens the job `request`, and waits for a free slot, a leader or the end of a pause.
    async fn open(&mut self, mut request: SubmitJobRequest) -> Result<Value, ApiError> {
        if self.opened.len() >= JOBS_MAX {
            return Err(invalid(format!(
                "the runner has reached the limit of {JOBS_MAX} jobs; use wider targets"
            )));
        }

        (request.arguments, request.keywords) = split_keywords(submit::invocation(&request)?)?;

        let io = self.runners.0.io.clone();
        let spec = JobSpec::from_request(request, RequestId::from_bytes(draw(&*io.entropy)))?;
        let mut deadline = io.clock.monotonic() + RETRY_TIME;
        loop {
            // Only the time limit of the whole call bounds this wait.
            while self.is_paused()? {
                tokio::time::sleep(RETRY_PAUSE).await;
                deadline = io.clock.monotonic() + RETRY_TIME;
            }

            match self.try_to_open(spec.clone(), deadline).await {
                // Nothing was written after these errors.
                Err(error)
                    if matches!(error.code, ApiErrorCode::Busy | ApiErrorCode::NoQuorum)
                        && io.clock.monotonic() < deadline =>
                {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    /// Returns whether the call is in progress as a step of a paused orchestration.
    fn is_paused(&self) -> Result<bool, ApiError> {
        let tables = self.runners.0.replica.tables();
        let Some(row) = tables.automation(&self.id) else { return Ok(false) };
        let DefinitionKind::Runner(started) = &row.definition.kind else { return Ok(false) };
        tables.is_runner_paused(started).map_err(invalid)
    }

    /// Builds the job `spec`, and opens it with a step of the runner call. `deadline` is a time on
    /// the monotonic clock.
    async fn try_to_open(&mut self, spec: JobSpec, deadline: Duration) -> Result<Value, ApiError> {
        let tables = self.runners.0.replica.tables();
        let has_ended = || invalid("the runner call has ended, so it can open no more jobs");
        let row = tables.automation(&self.id).ok_or_else(has_ended)?;
        let DefinitionKind::Runner(started) = &row.definition.kind else { return Err(has_ended()) };

        let grant = tables.runner_grant(started)?;
        let jobs = self.runners.0.jobs.get().ok_or_else(starting)?;
        let prepared = jobs.prepare(JobOrigin::Runner { started, grant: &grant }, spec).await?;
        let jid = prepared.job().jid;
        let targeted = tables.sorted_names(&prepared.job().targets);

        let cause = Cause::of(self.id.clone());
        let actions = vec![(ActionSource::default(), prepared.into_action())];
        let step = Step {
            id: self.id.clone(),
            version: row.version,
            cursor: row.cursor,
            memory: BTreeMap::new(),
            decisions: vec![Decision { cause, skipped: None, actions, occurrences: None }],
            workflow: None,
        };
        let reply = commit(&self.runners, step, jid, deadline).await?;
        if let Reply::Runner(ActionOutcome::Failed(reason)) = reply {
            return Err(ApiError::new(ApiErrorCode::Forbidden, reason.to_string()));
        }

        self.opened.insert(jid);
        Ok(json!(submit::submitted(tables, jid, targeted)))
    }

    fn show(&self, jid: JobId, after: Option<Ordinal>) -> Result<Value, ApiError> {
        self.require_own(jid)?;

        let master = &self.runners.0;
        let returns = after.map_or(Returns::All(RESULT_BYTES_MAX), Returns::After);
        let view = job_view(master.replica.tables(), &master.presence, jid, &returns);
        Ok(json!(view.map_err(invalid)?.ok_or_else(|| no_such_job(jid))?))
    }

    async fn next_event(&mut self, jid: JobId, number: u64) -> Result<Value, ApiError> {
        self.require_own(jid)?;

        let master = &self.runners.0;
        let mut stream = match self.streams.remove(&number) {
            Some(stream) => stream,
            None => follow::follow(master.replica.clone(), master.presence.clone(), jid)?
                .ok_or_else(|| no_such_job(jid))?
                .boxed(),
        };
        let next = tokio::time::timeout(QUIET_TIME, stream.next()).await;

        if self.streams.len() >= STREAMS_MAX {
            self.streams.pop_first();
        }
        let Ok(event) = next else {
            self.streams.insert(number, stream);
            return Ok(Value::Null);
        };

        // The client stops at the event `done`, so a stream that ends has lost its job.
        let event = event.ok_or_else(|| no_such_job(jid))?;
        self.streams.insert(number, stream);
        Ok(json!(event))
    }

    fn require_own(&self, jid: JobId) -> Result<(), ApiError> {
        if self.opened.contains(&jid) {
            return Ok(());
        }
        Err(invalid(format!(
            "this runner call has not opened the job {jid}; read it with the runner jobs.lookup_jid"
        )))
    }
}

/// Returns the positional and the keyword arguments of `call`. As in Salt, a positional argument
/// such as `test=True` is a keyword.
fn split_keywords(mut call: Invocation) -> Result<(Vec<Value>, Map), ApiError> {
    let mut keywords = call.take_written_keywords(SALT_WORDS).map_err(invalid)?;
    keywords.extend(call.keywords);
    Ok((call.arguments, keywords))
}

/// Works like [`split_keywords`] for a `call` of a runner, and parses its other texts too.
fn read_runner_words(call: Invocation) -> Result<(Vec<Value>, Map), ApiError> {
    let parsed = parse_call(SALT_WORDS, call.function, call.arguments, /* is_runner */ true);
    let Invocation { arguments, mut keywords, .. } = parsed.map_err(invalid)?;
    keywords.extend(call.keywords);
    Ok((arguments, keywords))
}

/// Commits `step`, which opens the job `jid`. While its outcome is unknown, it is proposed again
/// under the same request id, until `deadline`.
async fn commit(
    runners: &Runners,
    step: Step,
    jid: JobId,
    deadline: Duration,
) -> Result<Reply, ApiError> {
    let master = &runners.0;
    let request = RequestId::from_bytes(draw(&*master.io.entropy));
    let mut may_be_open = false;
    loop {
        let command = Command::Automation(AutomationCommand::Step(step.clone()));
        match master.replica.propose(ProposeRequest::control(command).with_id(request)).await {
            Ok(committed) => return Ok(committed.applied?),
            Err(ProposeError::Unknown | ProposeError::Stopped) => may_be_open = true,
            Err(error) if !may_be_open => return Err(propose_error_to_api(error)),
            Err(_) => {}
        }

        if master.io.clock.monotonic() >= deadline {
            let message = format!(
                "it is unknown whether the job has opened; see `saltern job show {jid}` before you \
                 repeat it"
            );
            return Err(ApiError::new(ApiErrorCode::Unknown, message));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
