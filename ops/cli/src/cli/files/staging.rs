//! `saltern files protect`, `unprotect` and `promote`: decide whether a push is current at once,
//! and make staged revisions current.

use super::pages::FileDiffOutput;
use super::{EnvironmentOptions, fetch_diff, fetch_log, show_push_result};
use crate::cli::{CliError, Session};
use crate::output::Printable;
use crate::output::style::sanitize;
use saltern_api_types::endpoints::{Endpoint, PromoteFiles, ProtectFiles};
use saltern_api_types::files::{PromoteRequest, ProtectRequest, PushResult};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_client::ClientError;
use saltern_model::environment::{FileRevision, current_of};
use saltern_model::rollback::History;

/// Protects an environment.
///
/// Fails if the request fails or output cannot be written.
pub(super) async fn protect(
    which: EnvironmentOptions,
    session: &mut Session,
) -> Result<(), CliError> {
    let tree = which.tree();
    let request =
        ProtectRequest { tree, environment: which.environment, protected: true, newest: None };
    let response = session.client.send(ProtectFiles.body(&request)).await?;
    let ProtectRequest { environment, .. } = session.unwrap_response(response)?;

    let note = format!("{tree}/{environment} is protected. A push now only stages a revision.");
    Ok(session.screen.note(&note)?)
}

/// Ends the protection of an environment. If that promotes a revision, first shows what it changes,
/// and asks for confirmation.
///
/// Fails if the operator declines, a request fails, or output cannot be written.
pub(super) async fn unprotect(
    which: EnvironmentOptions,
    session: &mut Session,
) -> Result<(), CliError> {
    session.client.set_consistent(true);
    let log = fetch_log(&which.query(), session).await?;
    if let Some(staged) = log.first().filter(|newest| newest.is_staged) {
        review(&which, &log, staged, session).await?;
    }

    // A revision that is staged meanwhile must not become current unseen. With `--yes`, the request
    // depends only on the command line, so that `--request-id` can repeat it.
    let tree = which.tree();
    let newest = log.first().filter(|_| !session.screen.assumes_yes()).map(|newest| newest.version);
    let request = ProtectRequest { tree, environment: which.environment, protected: false, newest };
    let response = session.client.send(ProtectFiles.body(&request)).await?;
    let ProtectRequest { environment, .. } = session.unwrap_response(response)?;

    let note = format!("{tree}/{environment} is not protected. Its newest revision is current.");
    Ok(session.screen.note(&note)?)
}

/// Shows what promoting the revision `name` changes, asks for confirmation, and promotes it.
/// `name` defaults to the newest revision.
///
/// Fails if there is no such staged revision, the operator declines, a request fails, or output
/// cannot be written.
pub(super) async fn promote(
    which: EnvironmentOptions,
    name: Option<String>,
    session: &mut Session,
) -> Result<(), CliError> {
    session.client.set_consistent(true);
    let tree = which.tree();
    let log = fetch_log(&which.query(), session).await?;
    let history = History { tree, environment: &which.environment, revisions: &log };
    let named = name.as_deref().map(|name| history.find(name)).transpose().map_err(|error| {
        ClientError::Refused { failure: ApiError::new(ApiErrorCode::NotFound, error.to_string()) }
    })?;

    // The masters explain why any other revision cannot be promoted.
    let selected = named.or(log.first());
    let mut promotable = log.iter().take_while(|revision| revision.is_staged);
    if let Some(staged) = promotable.find(|revision| Some(*revision) == selected) {
        review(&which, &log, staged, session).await?;
    }

    // With `--yes`, the request depends only on the command line, as in `unprotect`.
    let pinned = if session.screen.assumes_yes() { named } else { selected };
    let version = pinned.map(|revision| revision.version);
    let request = PromoteRequest { tree, environment: which.environment.clone(), version };
    let response = session.client.send(PromoteFiles.body(&request)).await?;
    let result: PushResult = session.unwrap_response(response)?;
    show_push_result(&result, session)
}

/// Shows how `staged` differs from the current revision in `log`, and says that it becomes current.
/// Asks for confirmation.
async fn review(
    which: &EnvironmentOptions,
    log: &[FileRevision],
    staged: &FileRevision,
    session: &mut Session,
) -> Result<(), CliError> {
    // The changes go to stderr, because stdout carries the result.
    let from = current_of(log).map(|current| current.commit.to_string());
    let changes = fetch_diff(which.query(), from, staged.commit.to_string(), session).await?;
    session.screen.note(FileDiffOutput(changes).text().trim_end())?;

    let consequence = sanitize(&format!(
        "This makes revision {} of {}/{} current for all minions. {} staged it at {}.",
        staged.commit.short(),
        which.tree(),
        which.environment,
        staged.by,
        staged.time.to_the_second()
    ));
    if session.screen.assumes_yes() {
        session.screen.note(&consequence)?;
    } else {
        session.confirm(&consequence)?;
    }
    Ok(())
}
