//! Routes that save, list and delete saved jobs. A client runs one through `POST /v1/jobs`.
//!
//! The pillar of a saved job is sealed. Clients get a mask that names the saved job, and pass
//! that mask back in place of the pillar.

use super::extract::{ClientRequestId, Fresh};
use super::{Api, ApiResult};
use crate::http::{HttpError, JsonBody, Operator, PathPart};
use axum::Extension;
use axum::extract::State;
use saltern_api_types::{ApiErrorCode, SubmitJobRequest};
use saltern_delivery::submit;
use saltern_model::access::Role;
use saltern_model::saved_command::{SaveJobRequest, SavedJob};
use saltern_model::sealed_call::{fill_in_saved, saved_command_of, seal_saved_call};
use saltern_store::command::{Command, SavedCommandChange};
use saltern_wire::function::Invocation;
use saltern_wire::sensitive;
use saltern_wire::target::{Budget, Target};
use std::sync::Arc;

/// Handles `GET /v1/saved-jobs`: returns the saved jobs that the operator may read, sorted by
/// name. Their number is limited, so the list has no pages.
///
/// Fails if the tables cannot be read.
pub async fn list(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    _: Fresh,
) -> ApiResult<Vec<SavedJob>> {
    let grant = api.pusher(&operator).grant;
    api.read_unpinned(move |_, tables| {
        let mut commands = tables.saved_commands()?;
        commands.retain(|command| command.is_readable_with(&grant));
        Ok(commands.into_iter().map(masked).collect())
    })
    .await
}

/// Handles `GET /v1/saved-jobs/{name}`: returns one saved job.
///
/// Fails with `NotFound` unless it exists and the operator may read it.
pub async fn show(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    PathPart(name): PathPart,
    _: Fresh,
) -> ApiResult<SavedJob> {
    let grant = api.pusher(&operator).grant;
    api.read(move |_, tables| {
        let command = tables.saved_command(&name)?;
        command.filter(|command| command.is_readable_with(&grant)).map(masked).ok_or_else(|| {
            let message = format!(
                "saved job {name:.80} does not exist, or has a target that you may not read; \
                 see `saltern job saved list`"
            );
            HttpError::new(ApiErrorCode::NotFound, message)
        })
    })
    .await
}

/// Handles `POST /v1/saved-jobs`: saves or replaces a saved job, and returns its name.
///
/// Fails with `Invalid` if the request or its job is malformed, and with `Conflict` if the name is
/// taken. Also fails if the change cannot be committed.
pub async fn save(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    JsonBody(mut request): JsonBody<SaveJobRequest>,
) -> ApiResult<String> {
    // Refuse a job that could never be submitted. The first check limits the work of the others.
    request.check().map_err(invalid)?;
    submit::check(&request.job, &operator.name)?;
    submit::invocation(&request.job)?;
    check_target(&api, request.job.target.clone()).await?;

    let request_id = request_id.bind(&api, &operator, "saved-job.create", &request)?;
    let name = request.name.clone();

    // Words stay as they were typed, unless one of them has to be sealed.
    fill_in_saved_values(&api, &operator, &mut request.job)?;
    let mut call = submit::invocation(&request.job)?;
    seal_saved_call(&mut call, &name, api.jobs.keys())?;
    if sensitive::is_among(&call.arguments, &call.keywords) {
        request.job.raw_arguments.clear();
        request.job.arguments = call.arguments;
        request.job.keywords = call.keywords;
    }

    let change = SavedCommandChange::Save { request: Box::new(request) };
    api.propose(&operator, Command::Saved(change), request_id).await?.applied?;
    Ok(api.answer(name))
}

/// Handles `DELETE /v1/saved-jobs/{name}`: deletes a saved job, and returns its name.
///
/// Fails if there is no such saved job, or if the change cannot be committed.
pub async fn delete(
    State(api): State<Arc<Api>>,
    Extension(operator): Extension<Operator>,
    request_id: ClientRequestId,
    PathPart(name): PathPart,
) -> ApiResult<String> {
    let request_id = request_id.bind(&api, &operator, "saved-job.delete", &name)?;
    let change = SavedCommandChange::Delete { name: name.clone() };
    api.propose(&operator, Command::Saved(change), request_id).await?.applied?;
    Ok(api.answer(name))
}

/// Replaces the masks in `job` that name a saved job with the values of that saved job. The masks
/// stay, and the job is then refused, unless `operator` is an admin or repeats a saved job that
/// they may read. Another function, SLS or minion could print the values.
///
/// Fails if the tables cannot be read, or if a value cannot be opened.
pub(super) fn fill_in_saved_values(
    api: &Api,
    operator: &Operator,
    job: &mut SubmitJobRequest,
) -> Result<(), HttpError> {
    let call_of = |job: &SubmitJobRequest| Invocation {
        function: job.function.clone(),
        arguments: job.arguments.clone(),
        keywords: job.keywords.clone(),
    };
    let mut call = call_of(job);
    let Some(name) = saved_command_of(&call) else { return Ok(()) };

    let grant = api.pusher(operator).grant;
    let command = api.consensus.tables().saved_command(&name)?;
    if let Some(command) = command.filter(|command| command.is_readable_with(&grant))
        && (operator.role == Role::Admin || repeats(job, &command.job))
    {
        fill_in_saved(&mut call, call_of(&command.job), api.jobs.keys())?;
        job.arguments = call.arguments;
        job.keywords = call.keywords;
    }
    Ok(())
}

/// Returns whether `job` has the target and the masked call of `saved`. It may be a dry run.
fn repeats(job: &SubmitJobRequest, saved: &SubmitJobRequest) -> bool {
    let shown = |job: &SubmitJobRequest| {
        let SubmitJobRequest { target, function, mut arguments, mut keywords, .. } = job.clone();
        sensitive::mask(&mut arguments, &mut keywords);
        keywords.shift_remove("test");
        (target.kind, target.expression, function, arguments, keywords)
    };
    shown(job) == shown(saved)
}

/// Returns `command` with its sensitive arguments masked.
fn masked(mut command: SavedJob) -> SavedJob {
    sensitive::mask(&mut command.job.arguments, &mut command.job.keywords);
    command
}

/// Compiles `target` on a blocking thread, without matching it. Like other stored targets, it has
/// to fit the small budget. Fails with `Invalid` otherwise.
async fn check_target(api: &Arc<Api>, target: Target) -> Result<(), HttpError> {
    let compiled = api.read_unpinned(move |_, _| {
        target.precheck(&mut Budget::small()).map(drop).map_err(invalid)
    });
    compiled.await.map(drop)
}

fn invalid(cause: impl ToString) -> HttpError {
    HttpError::new(ApiErrorCode::Invalid, cause.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(target: &str, function: &str, words: &[&str]) -> SubmitJobRequest {
        let words = words.iter().map(ToString::to_string).collect();
        let typed = SubmitJobRequest::from_words(Target::glob(target), function, words);
        let call = submit::invocation(&typed).unwrap();

        let (arguments, keywords) = (call.arguments, call.keywords);
        SubmitJobRequest { arguments, keywords, raw_arguments: Vec::new(), ..typed }
    }

    #[test]
    fn only_the_same_call_on_the_same_target_repeats_a_saved_command() {
        let saved = job("db-1", "state.apply", &["app"]);

        assert!(repeats(&job("db-1", "state.apply", &["app", "test=True"]), &saved));
        assert!(!repeats(&job("web-1", "state.apply", &["app"]), &saved));
        assert!(!repeats(&job("db-1", "pillar.items", &["app"]), &saved));
        assert!(!repeats(&job("db-1", "state.apply", &["other"]), &saved));
        assert!(!repeats(&job("db-1", "state.apply", &["app", "saltenv=mine"]), &saved));
    }
}
