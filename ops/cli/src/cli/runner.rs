//! `saltern runner`: calls a runner or wheel function on the masters, also for `salt-run`.

use super::{CliError, Session};
use crate::output::style::sanitize;
use crate::output::table::Table;
use crate::output::{Printable, nested};
use crate::termination::termination_signal;
use saltern_wire::api::runner::RunnerResponse;
use saltern_wire::automation::catalog::{Callee, RUNNERS, classify};
use saltern_wire::automation::runner::RunnerCall;
use saltern_wire::{RequestId, Value};

const ROUTE: &str = "/v1/runners";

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

/// Runs `saltern runner`, and returns the function's exit code.
///
/// Fails if the call is invalid or not permitted, a request fails, or output cannot be written.
pub async fn run(arguments: RunnerArguments, session: &mut Session) -> Result<u8, CliError> {
    let Some(function) = arguments.function else {
        let summaries = RUNNERS.iter().map(|runner| (runner.name, runner.summary));
        session.screen.show(&Returned(summaries.collect()))?;
        return Ok(0);
    };

    let (runner_call, _) = parse(&function, &arguments.arguments)?;
    let response = call(&runner_call, arguments.is_async, session).await?;
    if response.errors.is_empty() {
        session.screen.show(&Returned(response.value))?;
    }
    Ok(response.retcode)
}

/// Parses a function and its arguments, and looks the function up. Fails with a usage error if no
/// master would accept the call.
pub fn parse(function: &str, words: &[String]) -> Result<(RunnerCall, Callee), CliError> {
    let call = RunnerCall::from_words(function, words)
        .map_err(|error| CliError::Usage(error.to_string()))?;
    let callee = classify(&call).map_err(|error| CliError::Usage(error.to_string()))?;
    Ok((call, callee))
}

/// Makes `call`, prints its warnings and errors, and returns its complete result. With `is_async`,
/// the value is the call's id unless the call has already failed.
///
/// Fails if a request fails, or if a signal interrupts the waiting. With `is_async`, fails with a
/// usage error if the function only reads, because it then has no id.
pub async fn call(
    call: &RunnerCall,
    is_async: bool,
    session: &mut Session,
) -> Result<RunnerResponse, CliError> {
    let only_reads =
        matches!(classify(call), Ok(Callee::Builtin(runner, _)) if runner.work.only_reads());
    if only_reads && is_async {
        return Err(CliError::Usage(format!(
            "{} only reads, so it returns at once and has no job id; remove --async",
            call.function
        )));
    }

    let request = (!only_reads).then(|| session.client.next_request_id());
    let mut response = send(call, request, session).await?;
    if let Some(jid) = response.jid {
        if is_async {
            response.value = jid.to_string().into();
        } else if response.running {
            let waited = tokio::select! {
                result = wait(call, request, session) => result,
                code = termination_signal() => Err(CliError::Interrupted(code)),
            };
            response = waited.inspect_err(|_| {
                super::lookup::note_job_was_submitted(jid, "salt-run jobs.lookup_jid", session);
            })?;
        }
    }

    while let Some(next) = response.next.take() {
        response.add_page(send(&next, None, session).await?);
    }

    session.show_notices(&response.warnings)?;
    for line in response.errors.iter().flat_map(|error| error.lines()) {
        session.screen.error(&sanitize(line))?;
    }
    Ok(response)
}

/// Repeats a started call until it has a result. The master holds each request for a moment.
async fn wait(
    call: &RunnerCall,
    request: Option<RequestId>,
    session: &mut Session,
) -> Result<RunnerResponse, CliError> {
    loop {
        let response = send(call, request, session).await?;
        if !response.running {
            return Ok(response);
        }
    }
}

async fn send(
    call: &RunnerCall,
    request: Option<RequestId>,
    session: &mut Session,
) -> Result<RunnerResponse, CliError> {
    let response = session.client.call(ROUTE, call, request).await?;
    session.unwrap_response(response)
}

/// A function's return value.
struct Returned(Value);

impl Printable for Returned {
    fn document(&self) -> Value {
        self.0.clone()
    }

    fn nested(&self) -> String {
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
