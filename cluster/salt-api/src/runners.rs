//! The `runner` and `wheel` clients, which call functions on the masters.

use crate::command::Mode;
use crate::native::{Native, RETRY_PAUSE};
use crate::reply::{Failure, check_result_size};
use axum::http::StatusCode;
use saltern_api_types::endpoints::{CallRunner, Endpoint, ShowCaller};
use saltern_api_types::query::RunnerQuery;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_config::salt_api::{SaltApiConfig, SaltClient};
use saltern_model::access::Identity;
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_wire::decoder::counted_bytes;
use saltern_wire::runner::catalog::{Read, Work};
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::{JobId, LogicalTime, RequestId, Value};
use serde_json::json;
use std::time::Duration;

/// The default time to wait for a result, which is that of Salt's `rest_timeout`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(300);

/// Makes `call`, and returns its entry of the response's list.
pub(crate) async fn run(
    native: &Native,
    call: &RunnerCall,
    mode: Mode,
    config: &SaltApiConfig,
    warnings: &mut Vec<String>,
) -> Result<Value, Failure> {
    let work = Work::of(call);
    let only_reads = work.is_some_and(|work| work.only_reads() || work == Work::ShowOrchestration);
    let is_async = matches!(mode.client, SaltClient::RunnerAsync | SaltClient::WheelAsync);

    // The result of an asynchronous call is in its event, so even a read must leave a record.
    let query = RunnerQuery { record: is_async, ..RunnerQuery::default() };
    let id = native.new_request_id();
    let mut response = match send(native, call, &query, id).await {
        Ok(response) => response,
        Err(error) => handle_refusal(call, work, error)?,
    };

    // Salt's shapes need an id even if the call has left no record.
    let now = || LogicalTime::from_unix_micros(native.api.clock.wall_unix_micros());
    let jid = response.jid.unwrap_or_else(|| JobId::mint(now(), 0));
    let tag = match call.client {
        Client::Runner => format!("salt/run/{jid}"),
        Client::Wheel => format!("salt/wheel/{jid}"),
    };
    if is_async && response.jid.is_none() && !response.errors.is_empty() {
        return Err(Failure::new(StatusCode::INTERNAL_SERVER_ERROR, response.errors.join("\n")));
    }
    if is_async {
        return Ok(json!({"tag": tag, "jid": jid}));
    }

    if response.running {
        let result = wait(native, call, id, mode.timeout.unwrap_or(TIMEOUT_DEFAULT)).await;
        response = result.map_err(|failure| failure.after_start(jid))?;
    }
    add_pages(native, &mut response).await?;

    // The retcode of a read describes what was read, such as a job that has failed.
    let RunnerResponse { mut value, mut errors, retcode, .. } = response;
    let success = errors.is_empty() && (retcode == 0 || only_reads);
    if value.is_null() && !errors.is_empty() {
        value = format!("Exception occurred in {}: {}", call.name(), errors.join("\n")).into();
    }
    warnings.append(&mut errors);
    warnings.append(&mut response.warnings);

    if let ("config.values", Value::Object(values)) = (call.function.as_str(), &mut value) {
        let options = config.saltgui.iter();
        values.extend(options.map(|(name, value)| (format!("saltgui_{name}"), value.clone())));
    }
    if call.client == Client::Runner && !mode.full_return {
        return Ok(value);
    }

    // The call has been made, so a rate limit on this lookup must not hide its result.
    let caller = native.get(ShowCaller).await.ok().map(|answer| answer.value.name);
    let user = caller.as_deref().map(Identity::without_provider);
    let mut data =
        json!({"fun": call.name(), "jid": jid, "user": user, "return": value, "success": success});
    if call.client == Client::Wheel {
        data["tag"] = tag.as_str().into();
        return Ok(json!({"tag": tag, "data": data}));
    }
    data["fun_args"] = call.public_arguments().into();
    data["_stamp"] = now().salt_stamp().into();
    Ok(json!({"tag": format!("{tag}/ret"), "data": data}))
}

async fn send(
    native: &Native,
    call: &RunnerCall,
    query: &RunnerQuery,
    id: RequestId,
) -> Result<RunnerResponse, ApiError> {
    let answer = native.post_with_id(CallRunner.query_and_body(query, call), id).await?;
    let mut response = answer.value;
    if answer.stale_ms.is_some() {
        let warning =
            "this master has no quorum, so the result may be outdated; ask another master";
        response.warnings.push(warning.into());
    }
    Ok(response)
}

/// Repeats a started call until it has a result. The API holds each request for a moment.
async fn wait(
    native: &Native,
    call: &RunnerCall,
    id: RequestId,
    timeout: Duration,
) -> Result<RunnerResponse, Failure> {
    let deadline = native.now() + timeout;
    while native.now() < deadline {
        match send(native, call, &RunnerQuery::default(), id).await {
            Ok(response) if !response.running => return Ok(response),
            Err(error) if error.code != ApiErrorCode::Busy => return Err(error.into()),
            Ok(_) | Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }

    let message = "it is still running; raise `timeout`, or use the client `runner_async`";
    Err(Failure::new(StatusCode::GATEWAY_TIMEOUT, message))
}

/// Adds the remaining pages of a job's returns to `response`.
async fn add_pages(native: &Native, response: &mut RunnerResponse) -> Result<(), Failure> {
    let mut bytes = 0;
    while let Some(next) = response.next.take() {
        let page: RunnerResponse = native.post(CallRunner.body(&next)).await?;
        bytes += counted_bytes(&page.value);
        check_result_size(bytes)?;
        response.add_page(page);
    }
    Ok(())
}

/// Returns Salt's response to a call that the API has refused with `error`. `work` is `None` if the
/// function is not built in.
fn handle_refusal(
    call: &RunnerCall,
    work: Option<Work>,
    error: ApiError,
) -> Result<RunnerResponse, Failure> {
    // Clients poll for a job's returns, and take an empty result to mean that there are none yet.
    let value = match (error.code, work) {
        (ApiErrorCode::NotFound, Some(Work::Read(Read::Returns))) => json!({}),
        (ApiErrorCode::NotFound, Some(Work::Read(Read::Job))) => json!({
            "jid": call.keywords.get("jid").or(call.arguments.first()),
            "StartTime": "",
            "Result": {},
            "Error": error.message,
        }),
        (ApiErrorCode::Invalid, None) => {
            return Err(Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error));
        }
        _ => return Err(error.into()),
    };
    Ok(RunnerResponse { warnings: vec![error.message], ..value.into() })
}
