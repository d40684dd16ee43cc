//! `saltern files rollback` and `saltern unfreeze --env`: go back to an earlier revision of an
//! environment, and let it follow its sources again.

use super::pages::FileDiffOutput;
use super::{EnvironmentOptions, fetch_diff, fetch_log, reread_sources, show_push_result};
use crate::cli::{CliError, Session};
use crate::output::Printable;
use crate::output::style::sanitize;
use saltern_api_types::endpoints::{Endpoint, PreviewRollback, RollBackFiles, UnfreezeFiles};
use saltern_api_types::files::{
    PushResult, RollbackPreview, RollbackRequest, RollbackResult, UnfreezeFilesRequest,
};
use saltern_api_types::query::{EnvironmentQuery, RollbackQuery};
use saltern_model::environment::current_of;
use saltern_model::open_work::{OpenWorkList, WorkKind};
use saltern_model::rollback::RollbackRule;
use saltern_wire::files::{Environment, TreeKind};

/// Shows what restoring the revision `to` changes, asks for confirmation, and rolls the
/// environment back. Without `to`, the masters choose the revision. They refuse a pillar with
/// replaced or removed encrypted values unless `with_old_secrets` is set.
///
/// Fails if there is no such revision, the operator declines, a request fails, or output cannot be
/// written.
pub(super) async fn roll_back(
    which: EnvironmentOptions,
    to: Option<String>,
    with_old_secrets: bool,
    session: &mut Session,
) -> Result<(), CliError> {
    // The operator must be shown the revision that the masters would restore.
    session.client.set_consistent(true);
    let tree = which.tree();
    let log = fetch_log(&which.query(), session).await?;
    let query = RollbackQuery { tree, environment: which.environment.clone(), to: to.clone() };
    let response = session.client.send(PreviewRollback.query(&query)).await?;
    let RollbackPreview { restored, rule, open_work } = session.unwrap_response(response)?;

    // The changes go to stderr, because stdout carries the result.
    let current = current_of(&log).unwrap_or(&restored);
    let from = Some(current.commit.to_string());
    let changes = fetch_diff(which.query(), from, restored.commit.to_string(), session);
    let changes = FileDiffOutput(changes.await?).text();
    session.screen.note(changes.trim_end())?;
    if let Some(staged) = log.first().filter(|newest| newest.is_staged) {
        session.screen.warn(&format!(
            "revision {} is only staged, so the rollback replaces the current revision {}; to take \
             minions off a staged revision, use `saltern plan --at` instead",
            staged.commit.short(),
            current.commit.short()
        ))?;
    }

    if let Some(reason) = explain(rule) {
        session.screen.note(&format!("Revision {} is {reason}.", restored.commit.short()))?;
    }

    // What the operator has confirmed must be exactly what happens. With `--yes`, the request
    // depends only on the command line, so that `--request-id` can repeat it.
    let mut request = RollbackRequest {
        tree,
        environment: which.environment.clone(),
        to,
        replaces: None,
        with_old_secrets,
    };
    if !session.screen.assumes_yes() {
        for work in &open_work.items {
            let verb = match (work.kind.can_pause(), work.is_spared) {
                (false, _) => "cannot pause",
                (true, true) => "does not pause",
                (true, false) if work.kind == WorkKind::RuleJob => "ends",
                (true, false) => "pauses",
            };
            session.screen.note(&sanitize(&format!("The rollback {verb} {work}.")))?;
        }
        note_hidden_work(&open_work, session)?;
        session.confirm(&sanitize(&format!(
            "This rolls {tree}/{} back to revision {}, which {} published at {}.",
            which.environment,
            restored.commit.short(),
            restored.by,
            restored.time.to_the_second()
        )))?;
        request.replaces = Some(current.version);
        request.to.get_or_insert_with(|| restored.version.to_string());
    }

    let response = session.client.send(RollBackFiles.body(&request)).await?;
    let RollbackResult { published, open_work } = session.unwrap_response(response)?;
    show_push_result(&published, session)?;
    show_open_work(&open_work, session)?;
    Ok(session.screen.note(
        "Minions keep what they have until you apply states. To see the changes, run: saltern plan \
         '*'",
    )?)
}

/// Says why `rule` has chosen a revision, unless the operator has named it.
fn explain(rule: RollbackRule) -> Option<&'static str> {
    match rule {
        RollbackRule::Named => None,
        RollbackRule::LastGood => Some("the newest earlier one that is last good on a minion"),
        RollbackRule::Previous => {
            Some("the previous one, because no earlier one is last good on any host")
        }
    }
}

/// Names the work that a rollback or a freeze has paused or could not pause, with the commands
/// that continue or end it. Fails if stderr cannot be written.
pub(in crate::cli) fn show_open_work(
    open_work: &OpenWorkList,
    session: &mut Session,
) -> Result<(), CliError> {
    for work in &open_work.items {
        session.screen.warn(&sanitize(&work.outcome_text()))?;
    }
    note_hidden_work(open_work, session)
}

/// Tells a caller with limited targets that `open_work` may be incomplete.
fn note_hidden_work(open_work: &OpenWorkList, session: &mut Session) -> Result<(), CliError> {
    if open_work.is_limited {
        session.screen.note("Open work that you may not read is treated alike, but not named.")?;
    }
    Ok(())
}

/// Asks for confirmation, lifts the freeze of the environment, and has its configured sources read.
/// Returns whether they could be read.
///
/// Fails if the operator declines, a request fails, or output cannot be written.
pub(in crate::cli) async fn unfreeze(
    tree: TreeKind,
    environment: Environment,
    session: &mut Session,
) -> Result<bool, CliError> {
    let query = EnvironmentQuery { tree, environment: environment.clone() };
    session.confirm(&format!(
        "{tree}/{environment} will follow its Git remotes and watched directories again, so the \
         bad change returns unless it is fixed there."
    ))?;

    let before = fetch_log(&query, session).await?;
    let request = UnfreezeFilesRequest { tree, environment };
    let response = session.client.send(UnfreezeFiles.body(&request)).await?;
    let UnfreezeFilesRequest { environment, .. } = session.unwrap_response(response)?;
    session.screen.note(&format!("{tree}/{environment} takes changes again."))?;

    let mut sources = before.iter().flat_map(|revision| &revision.sources);
    let has_configured_source = sources.any(|source| source.kind.is_configured());
    let is_current = !has_configured_source || reread_sources(session).await?;

    let after = fetch_log(&query, session).await?;
    let is_staged = after.first().is_some_and(|newest| newest.is_staged);
    let [old, commit] = [before, after].map(|log| log.first().map(|current| current.commit));
    let changed = commit != old;
    let result = PushResult { tree, environment, commit, is_staged, changed, warnings: Vec::new() };
    show_push_result(&result, session)?;
    Ok(is_current)
}
