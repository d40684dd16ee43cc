//! The execution functions that run inside the agent because they need its state: `mine.*`, parts
//! of `saltutil.*`, and the functions that set grains.
//!
//! These functions never access the agent's state directly. They send requests to the agent's loop
//! through a [`LoopHandle`].

use super::events::SendEventError;
use super::loop_handle::{LoopHandle, LoopRequest, stopping};
use super::scheduler::ScheduleRequest;
use crate::config::MineFunction;
use crate::config::load::parse_mine_functions;
use crate::executor::JobSpec;
use crate::modules::limit::Layer;
use crate::modules::{
    Args, ArgumentError, Context, FunctionError, FunctionResult, Invocation, limits, outcome,
    unavailable,
};
use crate::statistics::SAMPLE_FUNCTION;
use futures::FutureExt;
use saltern_sls::secrets::Secrets;
use saltern_states::masters::{Relay, Request, Response};
use saltern_states::{MineQuery, fill_sealed_arguments, policy, sealed_arguments_request};
use saltern_wire::cast;
use saltern_wire::catalog;
use saltern_wire::job::Outcome;
use saltern_wire::sealed_call::hidden_in_return;
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::target::Target;
use saltern_wire::{JobId, Map, Value, function, mine, peer, sensitive};
use serde_json::json;
use std::sync::Arc;

/// An error message from the agent's loop, to be shown in a job's return.
pub(super) type AgentLoopError = String;

/// Returns the callback through which running functions send requests to this agent and its
/// masters.
///
/// Once the agent is stopping, the callback gives no response, so that the function retries with
/// the next agent process.
pub(super) fn relay(loop_handle: LoopHandle) -> Relay {
    Arc::new(move |request| respond(loop_handle.clone(), request).boxed())
}

/// Handles one request from a running function. Returns `None` if the agent is stopping.
async fn respond(loop_handle: LoopHandle, request: Request) -> Option<Response> {
    let response = match request {
        Request::Interactive(call) => Response::Master(
            loop_handle.request(|reply| LoopRequest::Interactive(call, reply)).await.ok()?,
        ),
        Request::Master(call) => Response::Master(
            loop_handle.request(|reply| LoopRequest::Master(call, reply)).await.ok()?,
        ),
        Request::Event(event) => match loop_handle.send_event(event).await {
            Err(SendEventError::Stopping) => return None,
            sent => Response::Event(sent.map_err(|error| error.to_string())),
        },
        Request::Definitions(pillar) => Response::Definitions(
            loop_handle
                .request(|reply| LoopRequest::PillarDefinitions(pillar, reply))
                .await
                .ok()?,
        ),
        Request::Record(finished) => {
            let record = |reply| LoopRequest::Schedule(ScheduleRequest::Record(finished, reply));
            Response::Event(loop_handle.request(record).await.ok()?)
        }
        // Only `saltern-minion run` can replace its program, and it takes these requests itself.
        Request::Upgrade(_) => Response::Agent(Ok(false.into())),
        Request::Agent(call) => {
            let context = loop_handle.request(LoopRequest::Context).await.ok()?;
            let Outcome { success, value, .. } =
                run_agent_function(loop_handle.clone(), context, call).await;
            Response::Agent(if success {
                Ok(value)
            } else {
                Err(value.as_str().unwrap_or_default().into())
            })
        }
    };
    (!loop_handle.requests.is_closed()).then_some(response)
}

/// Passes the `call` of the job `jid` to `run`, once a master has opened its sealed arguments.
/// Returns the outcome with their credentials masked.
pub(super) async fn run_opened<F: Future<Output = Outcome>>(
    loop_handle: LoopHandle,
    jid: JobId,
    mut call: Invocation,
    run: impl FnOnce(LoopHandle, Invocation) -> F,
) -> Outcome {
    if let Some(request) = sealed_arguments_request(jid, &call) {
        let response = loop_handle.request(|reply| LoopRequest::Master(request, reply)).await;
        let filled = response.and_then(|response| {
            fill_sealed_arguments(&mut call, response.map_err(Into::into))
                .map_err(|error| FunctionError::Failed(error.to_string()))
        });
        if let Err(error) = filled {
            let duration_ms = 0;
            return outcome(&call.function, Err(error), duration_ms);
        }
    }

    let hidden = Secrets::default();
    hidden.hide(hidden_in_return(&call));

    let mut outcome = run(loop_handle, call).await;
    hidden.mask_json(&mut outcome.value);
    outcome
}

/// Runs a function that the agent implements itself, such as `mine.send`, and returns its outcome.
pub(super) async fn run_agent_function(
    loop_handle: LoopHandle,
    context: Context,
    call: Invocation,
) -> Outcome {
    let clock = context.clock.clone();
    let started_at = clock.monotonic();
    let Some(entry) = catalog::find(&call.function) else { return unavailable(&call.function) };
    let result = match Args::bind(entry.parameters, &call.arguments, &call.keywords) {
        Ok(args) => dispatch(entry.name, &loop_handle, &context, &call, &args).await,
        Err(error) => Err(error.into()),
    };
    let elapsed = clock.monotonic().saturating_sub(started_at);
    outcome(entry.name, result, cast::millis(elapsed))
}

/// Calls the agent's implementation of the function `name`.
async fn dispatch(
    name: &str,
    loop_handle: &LoopHandle,
    context: &Context,
    call: &Invocation,
    args: &Args,
) -> FunctionResult {
    match name {
        function::MINE_SEND => mine_send(loop_handle, context, call, args).await,
        "mine.update" => mine_update(loop_handle, context, args).await,
        "mine.delete" => mine_delete(loop_handle, args).await,
        "mine.flush" => mine_flush(loop_handle).await,
        "mine.get" => mine_get(loop_handle, context, args).await,
        "mine.valid" => mine_valid(loop_handle, context).await,
        "saltutil.running" => running(loop_handle).await,
        "status.refusals" => {
            Ok(Value::Object(loop_handle.request(LoopRequest::Refusals).await?).into())
        }
        SAMPLE_FUNCTION => {
            let mut sample = loop_handle.newest_row.show(args)?;
            loop_handle.executor.mask(&mut sample);
            Ok(sample.into())
        }
        "saltutil.is_running" => is_running(loop_handle, args).await,
        "saltutil.kill_all_jobs" | "saltutil.term_all_jobs" => kill_all_jobs(loop_handle).await,
        "saltutil.find_job" => find_job(loop_handle, args).await,
        function::KILL_JOB | function::TERM_JOB => kill_job(loop_handle, call).await,
        "saltutil.signal_job" => signal_job(loop_handle, args).await,
        peer::REVOKE_AUTH => super::revocation::revoke_auth(loop_handle).await,
        "saltutil.refresh_grains" => refresh_grains(loop_handle).await,
        _ if crate::definitions::is_function(name) => {
            loop_handle.call_definition_function(name, args).await
        }
        _ if crate::grains::is_setter(name) => edit_grains(loop_handle, name, args).await,
        other => Err(FunctionError::Failed(format!(
            "function {other} is listed as built in but has no implementation; this is a bug, \
             please report it"
        ))),
    }
}

/// Returns a feature that `call` requests, and that the built-in function lacks. As a mine
/// function, it runs without the pillar and cannot fall back on stock Salt.
fn unsupported_feature(options: &Map, context: &Context, call: &Invocation) -> Option<String> {
    let lookup = |layer, key: &str| match layer {
        Layer::Config => limits::find_nested(options, key),
        Layer::Grains => limits::find_nested(&context.grains, key),
        Layer::Pillar => None,
    };
    limits::of_call(call, &lookup).into_iter().next().map(|unsupported| unsupported.feature)
}

/// Runs one mine function and returns the value to publish, with its access restriction if it has
/// one.
///
/// Fails if the function is not available for the mine, reaches a limit, fails itself, or returns a
/// secret.
async fn evaluate(
    loop_handle: &LoopHandle,
    context: &Context,
    entry: &MineFunction,
) -> Result<Value, FunctionError> {
    let call = entry.call();
    if let Some(reason) = policy::disabled_refusal(&loop_handle.states.salt, &call.function) {
        return Err(FunctionError::Failed(reason));
    }

    let feature = unsupported_feature(&loop_handle.states.options, context, &call);
    if feature.is_some() || !mine::is_available(&entry.function) {
        return Err(FunctionError::Failed(format!(
            "'{}' is not available for the mine.{}",
            entry.function,
            feature.map(|feature| format!(" It lacks {feature}.")).unwrap_or_default()
        )));
    }

    let outcome = if policy::may_need_python(&call.function) {
        call_with_tree(loop_handle, context, call).await
    } else {
        loop_handle.executor.call(context.clone(), call.into_indirect()).await
    };
    entry.value_of(outcome).map_err(FunctionError::Failed)
}

/// Runs `call` with the current state tree and pillar, which custom functions need. A simulated
/// minion has neither.
async fn call_with_tree(loop_handle: &LoopHandle, context: &Context, call: Invocation) -> Outcome {
    let Some(location) = loop_handle.executor.location() else {
        return loop_handle.executor.call(context.clone(), call).await;
    };
    saltern_states::run(context.clone(), (*loop_handle.states).clone(), location, call).await
}

/// Runs the mine `functions`. Returns the names and values of those that succeeded, and an
/// error message for each one that failed.
async fn evaluate_all(
    loop_handle: &LoopHandle,
    context: &Context,
    functions: &[MineFunction],
) -> (Vec<(String, Option<Value>)>, Vec<String>) {
    let mut values = Vec::new();
    let mut failures = Vec::new();
    for entry in functions {
        match evaluate(loop_handle, context, entry).await {
            Ok(value) => values.push((entry.name.clone(), Some(value))),
            Err(FunctionError::Failed(cause) | FunctionError::Arguments(ArgumentError(cause))) => {
                tracing::warn!(function = %entry.name, cause, "mine function failed, so the mine \
                                                               keeps its previous value; check its \
                                                               entry in mine_functions");
                failures.push(format!("{}: {cause}", entry.name));
            }
        }
    }
    (values, failures)
}

/// Runs the periodic mine update: evaluates all configured mine functions and reports the values
/// that have changed.
pub(super) async fn periodic_mine_update(loop_handle: LoopHandle, context: Context) {
    let (functions, missing) = loop_handle.current_mine_functions(&context).await;
    if let Some(cause) = missing {
        tracing::warn!(
            cause,
            "cannot read all mine functions, so the mine keeps some previous values"
        );
    }
    if functions.is_empty() || loop_handle.is_in_blackout(&context, "mine.update").await {
        return;
    }

    let (values, _) = evaluate_all(&loop_handle, &context, &functions).await;
    // Sending fails only if the agent is stopping, and then the report is not needed.
    let _ = loop_handle.send(LoopRequest::ReportChanged(values)).await;
}

/// Reports mine values, and waits until the masters have committed them. A value of `None` deletes
/// the function's entry.
async fn report_mine_values(
    loop_handle: &LoopHandle,
    values: Vec<(String, Option<Value>)>,
) -> FunctionResult {
    match loop_handle.request(|reply| LoopRequest::Report(values, reply)).await? {
        Ok(()) => Ok(json!(true).into()),
        Err(error) => Err(FunctionError::Failed(error.to_string())),
    }
}

async fn mine_send(
    loop_handle: &LoopHandle,
    context: &Context,
    call: &Invocation,
    args: &Args,
) -> FunctionResult {
    let name = args.required_text("name")?;
    let Invocation { function, arguments, keywords } =
        call.mine_send_inner_call().ok_or_else(|| {
            ArgumentError(
                "mine_function must be the name of a function, such as network.ip_addrs".into(),
            )
        })?;
    let readers =
        MineFunction::take_readers(&mut args.keywords().clone()).map_err(ArgumentError)?;
    let entry = MineFunction { name: name.clone(), function, arguments, keywords, readers };
    let value = evaluate(loop_handle, context, &entry).await?;
    report_mine_values(loop_handle, vec![(name, Some(value))]).await
}

/// Implements `mine.update`: evaluates and reports the functions in the argument `mine_functions`,
/// or else all configured ones. With `clear`, also deletes the values of all other functions.
///
/// Fails if any function fails. The other values are still reported.
async fn mine_update(loop_handle: &LoopHandle, context: &Context, args: &Args) -> FunctionResult {
    let (functions, missing) = if let Some(listed) = args.non_empty("mine_functions") {
        let functions = parse_mine_functions(listed.clone())
            .map_err(|cause| ArgumentError(format!("mine_functions: {cause}")))?;
        (functions, None)
    } else {
        loop_handle.current_mine_functions(context).await
    };

    let (mut values, mut failures) = evaluate_all(loop_handle, context, &functions).await;
    if args.flag("clear", false)? && missing.is_none() {
        let names = loop_handle.request(LoopRequest::MineNames).await?;
        let unconfigured =
            names.into_iter().filter(|name| !functions.iter().any(|entry| entry.name == *name));
        let unconfigured: Vec<(String, Option<Value>)> =
            unconfigured.map(|name| (name, None)).collect();
        values.extend(unconfigured);
    }

    failures.extend(missing);
    let reported = report_mine_values(loop_handle, values).await?;
    if failures.is_empty() {
        return Ok(reported);
    }

    Err(FunctionError::Failed(format!(
        "These mine functions failed, so the mine keeps their previous values:\n{}",
        failures.join("\n")
    )))
}

async fn mine_delete(loop_handle: &LoopHandle, args: &Args) -> FunctionResult {
    report_mine_values(loop_handle, vec![(args.required_text("fun")?, None)]).await
}

async fn mine_flush(loop_handle: &LoopHandle) -> FunctionResult {
    let names = loop_handle.request(LoopRequest::MineNames).await?;
    report_mine_values(loop_handle, names.into_iter().map(|name| (name, None)).collect()).await
}

/// Implements `mine.get`: fetches the mine values of the targeted minions from a master. The values
/// of several functions are grouped by function.
async fn mine_get(loop_handle: &LoopHandle, context: &Context, args: &Args) -> FunctionResult {
    let query = MineQuery::from_args(args)?;
    let mut found = Vec::new();
    for function in &query.functions {
        let values = mine_values(loop_handle, query.target.clone(), function.clone()).await?;
        found.push((function.clone(), values));
    }
    Ok(query.result(&context.id, found).into())
}

/// Fetches the mine values of `function` for the minions that `target` matches, by minion id.
async fn mine_values(
    loop_handle: &LoopHandle,
    target: Target,
    function: String,
) -> Result<Map, FunctionError> {
    let call = Call::MineGet { target, function };
    let CallResponse::Mine(entries) = loop_handle
        .request(|reply| LoopRequest::Master(call, reply))
        .await?
        .map_err(|error| FunctionError::Failed(error.to_string()))?
    else {
        return Err(FunctionError::Failed(
            "the master sent an unexpected response to mine.get; this is a bug, please report it"
                .into(),
        ));
    };

    Ok(entries.into_iter().map(|entry| (entry.minion.to_string(), entry.value)).collect())
}

/// Implements `mine.valid`: lists the configured mine functions that are available, with their
/// arguments.
async fn mine_valid(loop_handle: &LoopHandle, context: &Context) -> FunctionResult {
    let (functions, missing) = loop_handle.current_mine_functions(context).await;
    if let Some(cause) = missing {
        return Err(FunctionError::Failed(cause));
    }

    let entry = |entry: &MineFunction| {
        let mut described = Map::new();
        described.insert(
            entry.function.clone(),
            json!({"args": entry.arguments, "kwargs": entry.keywords}),
        );
        (entry.name.clone(), Value::Object(described))
    };

    // Only Python knows which of the functions that are not built in exist.
    let names = functions.iter().map(|entry| entry.function.as_str());
    let mut missing: Vec<&str> = names.filter(|name| policy::may_need_python(name)).collect();
    if !missing.is_empty() {
        let arguments = missing.iter().copied().map(Value::from).collect();
        let call =
            Invocation { function: "sys.list_functions".into(), arguments, keywords: Map::new() };
        let found = call_with_tree(loop_handle, context, call).await.value;
        let found = found.as_array().ok_or_else(|| FunctionError::Failed(found.to_string()))?;
        missing.retain(|name| !found.iter().any(|other| other == name));
    }

    let is_available = |entry: &&MineFunction| {
        mine::is_available(&entry.function) && !missing.contains(&entry.function.as_str())
    };
    Ok(Value::Object(functions.iter().filter(is_available).map(entry).collect()).into())
}

/// Describes a running job in the format of Salt's `saltutil.running`.
fn describe(spec: &JobSpec) -> Value {
    let mut arguments = spec.arguments.clone();
    let mut keywords = spec.keywords.clone();
    sensitive::mask(&mut arguments, &mut keywords);
    if !keywords.is_empty() {
        arguments.push(Value::Object(keywords));
    }

    let mut description = json!({
        "jid": spec.jid,
        "fun": spec.function,
        "arg": arguments,
        "pid": spec.pid,
        "tgt": spec.target.expression,
        "tgt_type": spec.target.kind.as_str(),
        "user": spec.user,
    });
    if let Some(run) = &spec.scheduled {
        description["schedule"] = json!(run.name);
    }
    description
}

fn jid(args: &Args) -> Result<JobId, FunctionError> {
    args.required_text("jid")?.parse().map_err(|error| ArgumentError(format!("{error}")).into())
}

async fn running(loop_handle: &LoopHandle) -> FunctionResult {
    let jobs = loop_handle.request(LoopRequest::Running).await?;
    Ok(Value::Array(jobs.iter().map(describe).collect()).into())
}

/// Implements `saltutil.is_running`: lists the running jobs whose function matches a glob.
async fn is_running(loop_handle: &LoopHandle, args: &Args) -> FunctionResult {
    let glob = saltern_wire::target::Glob::new(&args.required_text("fun")?);
    let jobs = loop_handle.request(LoopRequest::Running).await?;
    let matching = jobs.iter().filter(|spec| glob.matches(&spec.function));
    Ok(Value::Array(matching.map(describe).collect()).into())
}

/// Implements `saltutil.kill_all_jobs` and `saltutil.term_all_jobs`. Jobs of these two functions
/// are spared, so that the call does not kill itself.
///
/// Fails if a job cannot be killed, after it has tried all of them.
async fn kill_all_jobs(loop_handle: &LoopHandle) -> FunctionResult {
    let mut messages = Vec::new();
    let mut failures = Vec::new();
    for JobSpec { jid, function, .. } in loop_handle.request(LoopRequest::Running).await? {
        if matches!(function.as_str(), "saltutil.kill_all_jobs" | "saltutil.term_all_jobs") {
            continue;
        }

        match loop_handle.request(|reply| LoopRequest::Kill(jid, reply)).await? {
            Ok(Some(pid)) => messages.push(format!("Signal 15 sent to job {jid} at pid {pid}")),
            Ok(None) => {}
            Err(reason) => failures.push(reason),
        }
    }

    if failures.is_empty() {
        Ok(Value::from(messages).into())
    } else {
        Err(FunctionError::Failed(failures.join("\n")))
    }
}

async fn find_job(loop_handle: &LoopHandle, args: &Args) -> FunctionResult {
    let wanted_jid = jid(args)?;
    let jobs = loop_handle.request(LoopRequest::Running).await?;
    let found = jobs.iter().find(|spec| spec.jid == wanted_jid);
    Ok(found.map_or_else(|| json!({}), describe).into())
}

async fn kill_job(loop_handle: &LoopHandle, call: &Invocation) -> FunctionResult {
    let target_jid = call.killed_job().unwrap_or_default();
    let target_jid: JobId =
        target_jid.parse().map_err(|error| ArgumentError(format!("{error}")))?;
    match loop_handle.request(|reply| LoopRequest::Kill(target_jid, reply)).await? {
        Ok(Some(pid)) => {
            Ok(json!(format!("Signal 15 sent to job {target_jid} at pid {pid}")).into())
        }
        Ok(None) => Ok(json!(format!("Job {target_jid} is not running on this minion")).into()),
        Err(reason) => Err(FunctionError::Failed(reason)),
    }
}

/// Implements `saltutil.signal_job` for the signals that end a job: `SIGINT`, `SIGKILL` and
/// `SIGTERM`. As in Salt, the result is empty if the job is not running.
async fn signal_job(loop_handle: &LoopHandle, args: &Args) -> FunctionResult {
    let jid = jid(args)?;
    let signal = args.required_text("sig")?;
    if !matches!(signal.as_str(), "2" | "9" | "15") {
        return Err(FunctionError::Failed(format!(
            "a job can be stopped, but not sent the signal {signal}; use 2, 9 or 15, or signal one \
             of its processes with ps.kill_pid"
        )));
    }

    let killed = loop_handle.request(|reply| LoopRequest::Kill(jid, reply)).await?;
    let pid = killed.map_err(FunctionError::Failed)?;
    let message = pid.map(|pid| format!("Signal {signal} sent to job {jid} at pid {pid}"));
    Ok(json!(message.unwrap_or_default()).into())
}

async fn refresh_grains(loop_handle: &LoopHandle) -> FunctionResult {
    let facts = loop_handle.executor.facts();
    loop_handle
        .request(|reply| LoopRequest::NewFacts(facts, reply))
        .await?
        .map_err(FunctionError::Failed)?;
    Ok(json!(true).into())
}

/// Implements the functions that set grains. Returns when the masters have committed the change.
///
/// The agent's loop computes the change, so that concurrent calls of `grains.append` do not
/// overwrite each other.
async fn edit_grains(loop_handle: &LoopHandle, function: &str, args: &Args) -> FunctionResult {
    let (committed, commit) = tokio::sync::oneshot::channel();
    let function = function.to_owned();
    let args = Box::new(args.clone());
    let edit = |reply| LoopRequest::EditGrains { function, args, reply, committed };
    let value = loop_handle.request(edit).await??;

    commit.await.map_err(|_| stopping())?.map_err(FunctionError::Failed)?;
    Ok(value.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::executor::InProcess;
    use saltern_system::clock::SystemClock;
    use saltern_system::disk::SystemDisk;

    #[tokio::test]
    async fn the_agent_implements_exactly_the_functions_that_the_catalog_assigns_to_it() {
        // The agent's loop is gone, so each function returns at once and has no effect.
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        drop(receiver);
        let executor = InProcess::new(Arc::new(SystemDisk), "unused".into(), Map::new());
        let loop_handle = LoopHandle {
            beacons: crate::agent::beacons::handle(
                &sender,
                &Default::default(),
                None,
                Default::default(),
            ),
            newest_row: Default::default(),
            requests: sender,
            executor: Arc::new(executor),
            mine_functions: Arc::default(),
            states: Arc::default(),
        };

        let context = Context {
            id: "web-1".parse().expect("a minion id"),
            job: None,
            grains: Arc::default(),
            clock: Arc::new(SystemClock::new()),
            output_bytes_max: 1024,
            reference: Default::default(),
        };

        for entry in catalog::all() {
            let name = entry.name;
            let call = Invocation { function: name.into(), ..Invocation::default() };

            let result = dispatch(name, &loop_handle, &context, &call, &Args::default()).await;

            // `dispatch` fails with exactly this message for a function that it does not implement.
            let missing = format!(
                "function {name} is listed as built in but has no implementation; this is a bug, \
                 please report it"
            );
            let is_implemented = result != Err(FunctionError::Failed(missing));
            assert_eq!(is_implemented, entry.runner == catalog::Runner::Agent, "{name}");
        }
    }
}
