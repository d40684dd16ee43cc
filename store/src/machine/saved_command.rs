//! Saves and deletes the commands that operators run by name.
//!
//! Only admins may change them, so an operator cannot plant a command that an admin would then run.

use super::{ApplyError, Transaction, event};
use crate::command::{CommandError, Reply, SavedCommandChange};
use crate::table::saved_command;
use saltern_model::access::Actor;
use saltern_model::audit::AuditTarget;
use saltern_model::refusal::JobRefusal;
use saltern_model::saved_command::{SAVED_COMMANDS_MAX, SaveJobRequest, SavedJob};
use saltern_wire::value::check_depth;

/// Applies a change to the saved jobs.
///
/// Fails if the command is invalid, missing or already saved, or if there are too many.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    change: &SavedCommandChange,
    actor: Option<&Actor>,
) -> Result<Reply, ApplyError> {
    match change {
        SavedCommandChange::Save { request } => save(tx, request, actor)?,
        SavedCommandChange::Delete { name } => {
            if saved_command::get(&tx.overlay, name)?.is_none() {
                return Err(JobRefusal::SavedCommandNotFound { name: format!("{name:.80}") }.into());
            }
            saved_command::delete(&mut tx.overlay, name);
        }
    }
    Ok(Reply::Done)
}

/// Returns the action and the target of `change` for the audit log. As for a job, the arguments
/// are left out.
pub(super) fn describe(change: &SavedCommandChange) -> (&'static str, AuditTarget) {
    match change {
        SavedCommandChange::Save { request } => {
            let SaveJobRequest { name, job, .. } = &**request;
            (
                "saved-job.create",
                AuditTarget::SavedCommand {
                    name: name.clone(),
                    function: job.function.clone(),
                    expression: job.target.expression.clone(),
                },
            )
        }
        SavedCommandChange::Delete { name } => ("saved-job.delete", AuditTarget::name(name)),
    }
}

fn save(
    tx: &mut Transaction<'_>,
    request: &SaveJobRequest,
    actor: Option<&Actor>,
) -> Result<(), ApplyError> {
    let SaveJobRequest { name, description, job, replace } = request;
    check_depth(job.arguments.iter().chain(job.keywords.values()))
        .map_err(CommandError::TooDeep)?;
    request.check().map_err(JobRefusal::InvalidSavedCommand)?;

    let exists = saved_command::get(&tx.overlay, name)?.is_some();
    if exists && !replace {
        return Err(JobRefusal::SavedCommandExists { name: name.clone() }.into());
    }
    if !exists && saved_command::all(&tx.overlay)?.len() >= SAVED_COMMANDS_MAX {
        return Err(JobRefusal::TooManySavedCommands.into());
    }

    let command = SavedJob {
        name: name.clone(),
        description: description.clone(),
        job: job.clone(),
        saved: tx.time,
        saved_by: event::sender_name(tx, actor),
    };
    saved_command::put(&mut tx.overlay, &command);
    Ok(())
}
