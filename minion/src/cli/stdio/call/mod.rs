//! The host's side of a call without a cluster. The function runs in this process, and gets its
//! files and its pillar from the caller.
//!
//! A call runs to its end even if the tunnel closes, because a state may restart the network or the
//! SSH server. Its result is then lost.

mod caller;
mod directory;
mod mine;
mod wrappers;

use super::log;
use crate::cli::MinionCliError;
use crate::config::load::build_config;
use crate::config::{Config, roster};
use crate::modules::{Context, Reference, with_reported_failure};
use crate::statistics::{SAMPLE_FUNCTION, sample_locally};
use caller::Caller;
use directory::{CallDirectory, agent_data_dir};
use saltern_states::RunLocation;
use saltern_system::clock::SystemClock;
use saltern_tunnel::call::{CallReport, CallStart, LOG_LINES_MAX, REPORT_BYTES_MAX};
use saltern_tunnel::{Stream, Tunnel};
use saltern_wire::codec::check_limits;
use saltern_wire::encode;
use saltern_wire::job::Outcome;
use saltern_wire::value::check_return_depth;
use serde_json::json;
use std::process::ExitCode;
use std::sync::Arc;
use tokio::sync::Notify;

/// The keys that `minion_opts` cannot set, because the roster's id and `thin_dir` decide them.
const RESERVED_KEYS: [&str; 3] = ["id", "append_domain", "data_dir"];

/// The warning that `--wipe` removed nothing, because another call still uses the files.
const NOT_WIPED: &str = "nothing was wiped, because another call uses the same files; unless that \
                         call wipes them, pass --wipe again when it has ended";

/// Serves the request `start`, which has arrived on `stream`.
///
/// Fails if the report cannot be sent.
pub(super) async fn run(
    start: CallStart,
    mut stream: Stream,
    tunnel: &Tunnel,
    reference: Reference,
) -> Result<ExitCode, MinionCliError> {
    let wipes = start.wipe;
    let report = match CallDirectory::beside_program() {
        Err(reason) => CallReport::NotStarted(reason),
        Ok(directory) => {
            let mut result = run_in(&directory, start, &mut stream, tunnel, reference).await;
            match wipes.then(|| directory.wipe()) {
                None | Some(Ok(true)) => {}
                Some(Ok(false)) => {
                    let _ = stream.send(&CallReport::Log(NOT_WIPED.into())).await;
                }
                Some(Err(error)) => result = with_failed_wipe(result, &error),
            }
            result.map(within_limits).map_or_else(CallReport::NotStarted, CallReport::Returned)
        }
    };

    stream.send(&report).await.map_err(MinionCliError::other)?;
    Ok(ExitCode::SUCCESS)
}

/// Runs the call of `start` with the data in `directory`, and sends its log on `stream`.
///
/// Fails with a message for the operator if the function cannot start.
async fn run_in(
    directory: &CallDirectory,
    start: CallStart,
    stream: &mut Stream,
    tunnel: &Tunnel,
    reference: Reference,
) -> Result<Outcome, String> {
    let (config, warnings) = configure(&start)?;
    let mut config = Config { reference, ..config };
    directory.configure(&mut config.states);
    let mut lines = log::start(&config, LOG_LINES_MAX + 1).map_err(|error| error.message)?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    directory.create(&agent_data_dir())?;

    // The function must not wait for a caller that does not read.
    let finished = Notify::new();
    let function = async {
        let outcome = run_function(config, start, directory, tunnel).await;
        finished.notify_one();
        outcome
    };
    let send_log = async {
        for _ in 0..=LOG_LINES_MAX {
            let line = tokio::select! {
                biased;
                Some(line) = lines.recv() => line,
                () = finished.notified() => break,
            };
            if stream.send(&CallReport::Log(line)).await.is_err() {
                break;
            }
        }
    };

    let (outcome, ()) = tokio::join!(function, send_log);
    Ok(outcome)
}

/// Builds the configuration from the roster alone. The files of an installed agent play no part, so
/// the same roster gives the same run on every host. Also returns warnings about its options.
fn configure(start: &CallStart) -> Result<(Config, Vec<String>), String> {
    if let Some(key) = RESERVED_KEYS.iter().find(|key| start.minion_opts.contains_key(**key)) {
        return Err(format!(
            "minion_opts cannot set `{key}` for a call; remove it from the roster"
        ));
    }

    let (mut keys, warnings) = roster::keys_for_call(&start.minion_opts, &start.grains)?;
    keys.id = Some(start.id.to_string());
    keys.log_level.get_or_insert_with(|| "warn".into());
    let config = build_config(keys, start.id.as_str())
        .map_err(|error| format!("{error}; check minion_opts and grains in the roster"))?;
    Ok((config, warnings))
}

/// Returns a failure that holds both the `result` of the call and the `error` of the wipe.
fn with_failed_wipe(result: Result<Outcome, String>, error: &str) -> Result<Outcome, String> {
    let outcome = result.map_err(|reason| format!("{reason}; {error}"))?;
    let value = json!({ "return": outcome.value, "error": error });
    Ok(Outcome { success: false, retcode: 1, value, ..outcome })
}

/// Runs the call of `start`, and returns its outcome.
async fn run_function(
    config: Config,
    start: CallStart,
    directory: &CallDirectory,
    tunnel: &Tunnel,
) -> Outcome {
    let CallStart { call, mine: order, is_for_host, .. } = start;
    let dir = directory.data().clone();
    let caller = Arc::new(Caller::new(tunnel.clone(), &config, dir, is_for_host));
    let context = Context {
        id: config.id,
        grains: Arc::new(caller.grains()),
        clock: Arc::new(SystemClock::new()),
        output_bytes_max: config.output_bytes_max,
        reference: config.reference,
        job: None,
    };
    if call.function == SAMPLE_FUNCTION && order.is_none() {
        return sample_locally(config.collectors, context, call).await;
    }

    let data_dir = directory.data().root().to_owned();
    let location = RunLocation { masters: Some(caller), ..RunLocation::local(data_dir) };
    if let Some(order) = order {
        let name = &call.function;
        return mine::run(name, order, is_for_host, context, config.states, location).await;
    }
    if let Some(refusal) = wrappers::refusal(&call) {
        return refusal;
    }

    let chunk = wrappers::low_chunk(&call);
    let outcome = saltern_states::run(context, config.states, location, call).await;
    wrappers::with_tag(with_reported_failure(outcome), chunk.as_ref())
}

/// Returns `outcome`, or a failure in its place if the caller would not accept it.
fn within_limits(outcome: Outcome) -> Outcome {
    let report = encode(&CallReport::Returned(outcome.clone()));
    let fits = report.len() <= REPORT_BYTES_MAX && check_limits::<CallReport>(&report).is_ok();
    if fits && check_return_depth(&outcome.value).is_ok() {
        return outcome;
    }

    let message = format!(
        "the function has run, but its result exceeds {} MiB, has too many values or is nested \
         too deeply; make it return less",
        REPORT_BYTES_MAX >> 20
    );
    Outcome { success: false, retcode: 1, value: message.into(), ..outcome }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::job::OutcomeKind;

    #[test]
    fn a_result_that_is_too_large_becomes_a_failure_that_fits() {
        let value = "x".repeat(REPORT_BYTES_MAX).into();
        let kind = OutcomeKind::Finished;

        let outcome =
            within_limits(Outcome { kind, success: true, retcode: 0, value, duration_ms: 1 });

        assert!(!outcome.success);
        let message = outcome.value.as_str().unwrap();
        assert!(message.starts_with("the function has run, but its result exceeds"), "{message}");
    }
}
