//! `saltern runner`: calls a runner or wheel function on the masters, also for `salt-run`.

use super::progress::Ending;
use super::{CliError, Session, orchestration};
use crate::output::style::sanitize;
use crate::output::table::Table;
use crate::output::{Printable, nested};
use crate::termination::termination_signal;
use saltern_api_types::endpoints::{CallRunner, Endpoint};
use saltern_api_types::query::RunnerQuery;
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_wire::function::{WordRule, items_of};
use saltern_wire::runner::catalog::{Callee, RUNNERS, Work, classify};
use saltern_wire::runner::{Form, RunnerCall};
use saltern_wire::{JobId, RequestId, Value};
use std::time::Duration;

/// The longest time for which a read waits for its job id, before it runs without one.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);

const EXAMPLES: &str = "\
Examples:
  saltern runner manage.down
  saltern runner wheel.key.accept 'web-*'
  saltern runner http.query https://ci.example.org/hook method=POST data=done";

/// The arguments of `saltern runner`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct RunnerArguments {
    /// The function, as module.function or wheel.module.function. Without it, the built-in
    /// functions are listed
    function: Option<String>,
    /// Arguments for the function; NAME=VALUE passes an argument by name
    arguments: Vec<String>,
    /// Print the id of the call instead of waiting for its result
    #[arg(long = "async", requires = "function")]
    is_async: bool,
}

/// The way in which a command waits for the result of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Waiting {
    /// The command prints the call's id, and does not wait.
    No,
    /// The command waits without showing any progress.
    Quietly,
    /// The command waits, and shows the steps of an orchestration on stderr.
    WithProgress,
}

/// Runs `saltern runner`, and returns the function's exit code.
///
/// Fails if the call is invalid or not permitted, a request fails, or output cannot be written.
pub async fn run(arguments: RunnerArguments, session: &mut Session) -> Result<u8, CliError> {
    let Some(function) = arguments.function else {
        let summaries = RUNNERS.iter().map(|runner| (runner.name, runner.summary));
        session.screen.show(&Returned(summaries.collect()))?;
        return Ok(0);
    };

    let (runner_call, _) = parse(WordRule::Saltern, &function, &arguments.arguments)?;
    let waiting = if arguments.is_async { Waiting::No } else { Waiting::WithProgress };
    let response = call(&runner_call, waiting, None, session).await?;
    if has_output(&response) {
        session.screen.show(&Returned(response.value))?;
    }
    Ok(response.retcode)
}

/// Parses a function and its arguments, and looks the function up. Fails with a usage error if no
/// master would accept the call.
pub fn parse(
    rule: WordRule,
    function: &str,
    words: &[String],
) -> Result<(RunnerCall, Callee), CliError> {
    let call = RunnerCall::read(rule, function, &items_of(words))
        .map_err(|error| CliError::Usage(error.to_string()))?;
    let callee = classify(&call).map_err(|error| CliError::Usage(error.to_string()))?;
    Ok((call, callee))
}

/// Returns whether the value in `response` should be printed. An orchestration that was ended early
/// has both an error and the results of its finished steps.
pub fn has_output(response: &RunnerResponse) -> bool {
    !response.running && (response.errors.is_empty() || response.value["outputter"].is_string())
}

/// Makes `call`, prints its warnings and errors, and returns its complete result. With
/// [`Waiting::No`], the value is the call's id unless the call has already failed. If a signal
/// interrupts the waiting, the response is still `running` and has the signal's exit code. The call
/// gets the id `chosen_jid`, if there is one.
///
/// Fails if a request fails.
pub async fn call(
    call: &RunnerCall,
    waiting: Waiting,
    chosen_jid: Option<JobId>,
    session: &mut Session,
) -> Result<RunnerResponse, CliError> {
    let work = Work::of(call);
    let is_async = waiting == Waiting::No;
    let only_reads = work.is_some_and(|work| work.only_reads() || work == Work::ShowOrchestration);

    let handles_secrets = work.is_some_and(Work::handles_secrets);
    if chosen_jid.is_some() && handles_secrets {
        session.screen.warn("--jid is ignored, because this result is never stored")?;
    }

    // A function that only reads needs a record only if its result is looked up by an id.
    let chosen_jid = chosen_jid.filter(|_| !handles_secrets);
    let record = is_async || chosen_jid.is_some();
    let query = RunnerQuery { record, jid: chosen_jid, ..RunnerQuery::default() };
    let request = (record || !only_reads).then(|| session.client.next_request_id());
    let mut response = send(call, request, &query, session).await?;
    if let Some(jid) = response.jid {
        if is_async {
            response.value = jid.to_string().into();
            response.running = false;
        } else if response.running {
            let has_steps = matches!(work, Some(Work::Orchestrate(form)) if form != Form::Execute);
            let ending = if has_steps {
                orchestration::wait_for_result(jid, waiting == Waiting::Quietly, session).await?
            } else {
                let ending = tokio::select! {
                    result = wait(call, request, &query, session) => result.map(Ending::Ended),
                    code = termination_signal() => Ok(Ending::Detached(code)),
                };
                if !matches!(ending, Ok(Ending::Ended(_))) {
                    super::lookup::note_job_was_submitted(jid, "salt-run jobs.lookup_jid", session);
                }
                ending?
            };

            match ending {
                Ending::Ended(result) => response = result,
                Ending::Detached(code) => response.retcode = code,
            }
        }
    }

    complete(response, session).await
}

/// Makes `runner_call` like [`call`], and has the masters record it even if it only reads, so that
/// the response has a job id. `waiting` must not be [`Waiting::No`].
///
/// A read that cannot be recorded runs without an id. The result is read directly for `jobs.*`, and
/// if the record has none, for example because it is too large to store.
///
/// Fails if a request fails.
pub async fn call_recorded(
    runner_call: &RunnerCall,
    waiting: Waiting,
    session: &mut Session,
) -> Result<RunnerResponse, CliError> {
    let Some(recorded) = record_read(runner_call, session).await else {
        return call(runner_call, waiting, None, session).await;
    };

    // A recorded read runs without the operator's token, which decides what orchestrations are
    // visible. It also cannot return further pages of a job's returns.
    let may_be_incomplete = runner_call.function.starts_with("jobs.");
    let has_failed = recorded.value.is_null() && !recorded.errors.is_empty();
    if may_be_incomplete || has_failed {
        let response = call(runner_call, waiting, None, session).await?;
        return Ok(RunnerResponse { jid: recorded.jid, ..response });
    }

    complete(recorded, session).await
}

/// Fetches the remaining pages of `response`, and prints its warnings and errors.
async fn complete(
    mut response: RunnerResponse,
    session: &mut Session,
) -> Result<RunnerResponse, CliError> {
    while let Some(next) = response.next.take() {
        response.add_page(send(&next, None, &RunnerQuery::default(), session).await?);
    }

    session.show_notices(&response.warnings)?;
    for line in response.errors.iter().flat_map(|error| error.lines()) {
        session.screen.error(&sanitize(line))?;
    }
    Ok(response)
}

/// Asks the masters to run the read-only `call` and to store its result, and returns that result.
///
/// Returns `None` if the function is not read-only, if its result must not be stored, or if the
/// masters do not accept it in time (for example, the user is a viewer, or there is no quorum).
async fn record_read(call: &RunnerCall, session: &mut Session) -> Option<RunnerResponse> {
    let may_store = Work::of(call).is_some_and(|work| work.only_reads() && !work.handles_secrets());
    if !may_store || session.has_seen_stale_data() {
        return None;
    }

    let query = RunnerQuery { record: true, ..RunnerQuery::default() };
    let request = Some(session.client.next_request_id());
    let started = send(call, request, &query, session);
    let response = tokio::time::timeout(RECORD_TIMEOUT, started).await.ok()?.ok()?;
    if response.running { wait(call, request, &query, session).await.ok() } else { Some(response) }
}

/// Repeats a started call until it has a result. The master holds each request for a moment.
async fn wait(
    call: &RunnerCall,
    request: Option<RequestId>,
    query: &RunnerQuery,
    session: &mut Session,
) -> Result<RunnerResponse, CliError> {
    loop {
        let response = send(call, request, query, session).await?;
        if !response.running {
            return Ok(response);
        }
    }
}

async fn send(
    call: &RunnerCall,
    request: Option<RequestId>,
    query: &RunnerQuery,
    session: &mut Session,
) -> Result<RunnerResponse, CliError> {
    let response =
        session.client.send_with_id(CallRunner.query_and_body(query, call), request).await?;
    session.unwrap_response(response)
}

/// A function's return value.
struct Returned(Value);

impl Printable for Returned {
    fn document(&self) -> Value {
        self.0.clone()
    }

    fn text(&self) -> String {
        if self.0["outputter"] == "highstate" {
            return orchestration::result_text(&self.0);
        }
        nested::text(&self.0, nested::SALT)
    }

    fn table(&self) -> Table {
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        if let Value::Object(entries) = &self.0 {
            let mut table = Table::new(&["KEY", "VALUE"]);
            for (key, value) in entries {
                table.row([key.clone(), text(value)]);
            }
            return table;
        }

        let mut table = Table::new(&["VALUE"]);
        for item in self.0.as_array().map_or(std::slice::from_ref(&self.0), Vec::as_slice) {
            table.row([text(item)]);
        }
        table
    }
}
