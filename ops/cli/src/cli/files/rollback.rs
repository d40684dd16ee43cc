//! `saltern files rollback` and `resume`: go back to an earlier revision of an environment, and let
//! it follow its sources again.

use super::pages::FileDiffOutput;
use super::{EnvironmentOptions, fetch_diff, fetch_log, reread_sources, show_push_result};
use crate::cli::{CliError, Session};
use crate::output::Printable;
use crate::output::style::sanitize;
use saltern_api_types::endpoints::{Endpoint, ResumeFiles, RollBackFiles};
use saltern_api_types::files::{PushResult, ResumeRequest, RollbackRequest};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_client::ClientError;
use saltern_model::rollback::History;

/// Shows what restoring the revision `to` changes, asks for confirmation unless `yes` is set, and
/// rolls the environment back. `to` defaults to the previous revision with other files.
///
/// Fails if there is no such revision, the operator declines, a request fails, or output cannot be
/// written.
pub(super) async fn roll_back(
    which: EnvironmentOptions,
    to: Option<String>,
    yes: bool,
    session: &mut Session,
) -> Result<(), CliError> {
    // The operator must be shown the revision that the masters would restore.
    session.client.set_consistent(true);
    let tree = which.tree();
    let log = fetch_log(&which.query(), session).await?;
    let restored = History { tree, environment: &which.environment, revisions: &log }
        .rollback_target(to.as_deref())
        .map_err(|error| ClientError::Refused {
            failure: ApiError::new(ApiErrorCode::NotFound, error.to_string()),
        })?;

    // The changes go to stderr, because stdout carries the result.
    let current = &log[0];
    let from = Some(current.commit.to_string());
    let changes = fetch_diff(which.query(), from, restored.commit.to_string(), session);
    let changes = FileDiffOutput(changes.await?).nested();
    session.screen.note(changes.trim_end())?;

    // What the operator has confirmed must be exactly what happens. With `--yes`, the request
    // depends only on the command line, so that `--request-id` can repeat it.
    let mut request =
        RollbackRequest { tree, environment: which.environment.clone(), to, replaces: None };
    if !yes {
        session.confirm(&sanitize(&format!(
            "This rolls {tree}/{} back to revision {}, which {} published at {}.",
            which.environment,
            restored.commit.short(),
            restored.by,
            restored.time
        )))?;
        request.replaces = Some(current.version);
    }

    let response = session.client.send(RollBackFiles.body(&request)).await?;
    let result: PushResult = session.unwrap_response(response)?;
    show_push_result(&result, session)?;
    Ok(session
        .screen
        .note("No minion has changed yet. To see what would, run: saltern plan '*'")?)
}

/// Asks for confirmation unless `yes` is set, ends the hold on the environment, and has its
/// configured sources read. Returns whether they could be read.
///
/// Fails if the operator declines, a request fails, or output cannot be written.
pub(super) async fn resume(
    which: EnvironmentOptions,
    yes: bool,
    session: &mut Session,
) -> Result<bool, CliError> {
    let tree = which.tree();
    let environment = which.environment.clone();
    if !yes {
        session.confirm(&format!(
            "{tree}/{environment} will follow its Git remotes and watched directories again, so \
             the bad change returns unless it is fixed there."
        ))?;
    }

    let before = fetch_log(&which.query(), session).await?;
    let request = ResumeRequest { tree, environment };
    let response = session.client.send(ResumeFiles.body(&request)).await?;
    let ResumeRequest { environment, .. } = session.unwrap_response(response)?;
    session.screen.note(&format!("{tree}/{environment} takes changes again."))?;

    let mut sources = before.iter().flat_map(|revision| &revision.sources);
    let has_configured_source = sources.any(|source| source.kind.is_configured());
    let is_current = !has_configured_source || reread_sources(session).await?;

    let after = fetch_log(&which.query(), session).await?;
    let [old, commit] = [before, after].map(|log| log.first().map(|current| current.commit));
    let changed = commit != old;
    let result = PushResult { tree, environment, commit, changed, warnings: Vec::new() };
    show_push_result(&result, session)?;
    Ok(is_current)
}
