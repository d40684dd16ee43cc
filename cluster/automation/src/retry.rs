//! Retries the failed part of a reaction, for example after its file has been corrected.
//!
//! The state machine replaces each failure with the new outcome, and refuses an action that has not
//! failed. Two operators who retry at once therefore cause one job. An action whose job has failed
//! runs again only on the minions on which it did not succeed.

use crate::context::Context;
use crate::explain::find_event;
use crate::filter::{TagPattern, cause_of, lost_key};
use crate::kinds::phases::values::Values;
use crate::reaction::{self, Call};
use crate::senders::excludes_sender;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::handle::ProposeRequest;
use saltern_model::access::Actor;
use saltern_model::automation::reaction::{
    ActionOutcome, ActionRecord, ActionSource, ReactionRecord,
};
use saltern_model::automation::step::Action;
use saltern_model::automation::{Automation, AutomationId, DefinitionKind};
use saltern_model::event::Event;
use saltern_store::Tables;
use saltern_store::command::{AutomationCommand, Command};
use saltern_wire::event::Cursor;
use saltern_wire::reaction::Request;
use saltern_wire::{LogIndex, Map, RequestId};

/// Retries the failed actions of the rule `id` for the event `cursor`.
pub(crate) async fn retry(
    context: &Context,
    actor: Actor,
    id: &AutomationId,
    cursor: Cursor,
    request: RequestId,
) -> Result<(ReactionRecord, LogIndex), ApiError> {
    let tables = context.tables();

    // A repeated request finds nothing left to retry, so it gets its first result.
    if let Some((revision, applied)) = tables.stored_reply(request)? {
        applied?;
        return Ok((find_record(tables, id, cursor)?, revision));
    }

    let record = find_record(tables, id, cursor)?;
    let event = find_event(tables, cursor)?;
    let row = tables.automation(id).ok_or_else(|| {
        let message = format!("rule {id} has been deleted; push it again to retry its reactions");
        ApiError::new(ApiErrorCode::NotFound, message)
    })?;

    let failed = failed_calls(tables, &record)?;
    if failed.is_empty() {
        let message = if record.actions.iter().any(ActionRecord::has_failed) {
            format!(
                "the failed job of rule {id} for event {cursor} may still be running or is no \
                 longer kept, or may have run before a restore, so nothing was retried; check its \
                 minions, and run it by hand"
            )
        } else {
            format!(
                "nothing has failed in the reaction of rule {id} to event {cursor}; to make the \
                 rule react once more, send the event again"
            )
        };
        return Err(ApiError::new(ApiErrorCode::Conflict, message));
    }

    if excludes_sender(tables, &row.definition, &event)? {
        let message = format!(
            "rule {id} no longer handles event {cursor} from {}, so nothing was retried; check \
             the rule's tag and its `from`",
            event.sender()
        );
        return Err(ApiError::new(ApiErrorCode::Conflict, message));
    }

    if lost_key(tables, &event).is_some() {
        let message = format!(
            "the key of the minion behind event {cursor} is no longer accepted, so nothing was \
             retried; run the action by hand if you still want it"
        );
        return Err(ApiError::new(ApiErrorCode::Conflict, message));
    }

    let mut calls = render_again(context, &row, &event, &failed).await?;
    reaction::remove_cycles(&row.definition, &event, &mut calls);
    for call in &mut calls {
        call.only_on = tables.retry_targets(&record, &call.source)?;
    }

    // Drop a call whose job has failed, if the file now makes it a runner call. A runner call
    // cannot be limited to the minions on which the job has failed.
    calls.retain(|call| call.only_on.is_none() || !matches!(call.request, Ok(Request::Runner(_))));
    let is_job_retry: Vec<bool> = calls.iter().map(|call| call.only_on.is_some()).collect();
    if calls.is_empty() {
        let message = format!(
            "the files of rule {id} no longer ask for the actions that failed for event {cursor}, \
             so nothing was retried; check them with `saltern automation try`"
        );
        return Err(ApiError::new(ApiErrorCode::Conflict, message));
    }

    let actions = reaction::plan(context, &row.definition, &event, calls).await?;
    for ((_, action), is_job_retry) in actions.iter().zip(is_job_retry) {
        if is_job_retry && let Action::Fail(message) = action {
            let message = format!("nothing was retried, because {message}");
            return Err(ApiError::new(ApiErrorCode::Invalid, message));
        }
    }

    let command = AutomationCommand::Retry { id: id.clone(), cause: cause_of(id, &event), actions };
    let proposal =
        ProposeRequest::control(Command::Automation(command)).with_id(request).on_behalf_of(actor);
    let committed = context.replica.propose(proposal).await?;
    committed.applied?;
    Ok((find_record(tables, id, cursor)?, committed.revision))
}

/// Returns the calls of `record` that have failed, or whose jobs can be run again on some minions.
fn failed_calls<'a>(
    tables: &Tables,
    record: &'a ReactionRecord,
) -> Result<Vec<&'a ActionSource>, ApiError> {
    let mut failed = Vec::new();
    for action in &record.actions {
        let has_failed = match tables.retry_targets(record, &action.source)? {
            Some(minions) => !minions.is_empty(),
            None => matches!(action.outcome, ActionOutcome::Failed(_)),
        };
        if has_failed {
            failed.push(&action.source);
        }
    }
    Ok(failed)
}

fn find_record(
    tables: &Tables,
    id: &AutomationId,
    event: Cursor,
) -> Result<ReactionRecord, ApiError> {
    tables.reactions_to(event)?.into_iter().find(|record| record.rule == *id).ok_or_else(|| {
        let message =
            format!("rule {id} has not reacted to event {event}; see `saltern event why {event}`");
        ApiError::new(ApiErrorCode::NotFound, message)
    })
}

/// Renders the files of the `failed` actions, and returns only the calls that replace those.
async fn render_again(
    context: &Context,
    row: &Automation,
    event: &Event,
    failed: &[&ActionSource],
) -> Result<Vec<Call>, ApiError> {
    let tables = context.tables();
    let (shown, variables) = match &row.definition.kind {
        DefinitionKind::Rule(rule) => (TagPattern::new(&rule.tag).for_template(event), Map::new()),
        DefinitionKind::Phases(rule) => {
            let values = Values::current(tables, rule, context.replica.now()).await?;
            (event.clone(), values.variables())
        }
        DefinitionKind::Schedule(_)
        | DefinitionKind::Window(_)
        | DefinitionKind::Presence
        | DefinitionKind::Peers(_)
        | DefinitionKind::Returner(_)
        | DefinitionKind::Runner(_)
        | DefinitionKind::Workflow(_) => {
            return Ok(Vec::new());
        }
    };

    let mut files: Vec<String> = Vec::new();
    for source in failed {
        if !files.contains(&source.file) {
            files.push(source.file.clone());
        }
    }

    let rendered = reaction::render(context, &row.definition, &files, &[shown], &variables).await?;
    let mut calls: Vec<Call> = rendered.into_iter().flatten().collect();

    // A file that is broken now, although only some of its calls had failed, must say so.
    for call in &calls {
        let failed_as_whole =
            failed.iter().any(|source| source.file == call.source.file && source.id.is_none());
        if let (None, Err(message), false) = (&call.source.id, &call.request, failed_as_whole) {
            return Err(ApiError::new(ApiErrorCode::Invalid, message.clone()));
        }
    }

    calls.retain(|call| {
        failed.iter().any(|source| {
            source.file == call.source.file && (source.id.is_none() || source.id == call.source.id)
        })
    });
    Ok(calls)
}
