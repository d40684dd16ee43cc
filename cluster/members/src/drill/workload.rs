//! Removes the workload of a drill: the rule, schedule, orchestration or rollout that the drill has
//! started in order to observe it during a fault.
//!
//! Everything that belongs to a workload has the same name, which contains the drill's random id.
//! The operator's own definitions, files, orchestrations and rollouts are not touched.

use saltern_api_types::ApiError;
use saltern_consensus::handle::{Consensus, ProposeError, ProposeRequest};
use saltern_fileserver::Files;
use saltern_model::access::{Actor, ReadScope};
use saltern_model::automation::orchestration::OrchestrationSummary;
use saltern_model::automation::{AutomationId, DefinitionKind};
use saltern_model::rollout::{RolloutControl, RolloutStatus};
use saltern_store::StoreError;
use saltern_store::command::{AutomationCommand, Command, CommandError, JobCommand};
use saltern_wire::Value;
use saltern_wire::files::{Environment, TreeKind};
use std::time::Duration;

/// The timeout for each consensus operation.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a workload is not removed yet.
#[derive(Debug, thiserror::Error)]
pub enum RemovalError {
    /// The cluster has not confirmed a read or a write.
    #[error(transparent)]
    Consensus(#[from] ProposeError),
    /// The cluster has refused a command, for example while a minion applies the rollout.
    #[error(transparent)]
    Refused(CommandError),
    /// The replicated state cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The environment cannot be removed.
    #[error("{}", .0.message)]
    Files(ApiError),
}

/// Deletes the definition called `name`, ends the orchestration or rollout of the SLS file called
/// `name`, and then removes the environment of that name. Parts that are already gone are skipped.
///
/// Fails with the reason if a write fails, or if a minion is still applying the rollout. The caller
/// should then try again.
pub async fn remove(
    consensus: &Consensus,
    files: &Files,
    actor: Actor,
    name: &Environment,
) -> Result<(), RemovalError> {
    consensus.confirm(TIMEOUT).await?;
    delete_definition(consensus, &actor, name).await?;
    end_orchestration(consensus, &actor, name).await?;
    end_rollout(consensus, &actor, name).await?;

    let Some(record) = consensus.tables().environment(TreeKind::Files, name) else { return Ok(()) };
    let removed =
        files.remove(Some(actor), TreeKind::Files, name.clone(), record.newest().version, None);
    removed.await.map(drop).map_err(RemovalError::Files)
}

/// Pushes the current definitions without the one called `name`. The push fails if an admin has
/// pushed in the meantime, so it cannot revert that admin's change.
async fn delete_definition(
    consensus: &Consensus,
    actor: &Actor,
    name: &Environment,
) -> Result<(), RemovalError> {
    let id = AutomationId(name.to_string());
    let based_on = Some(consensus.tables().definitions_version());
    if consensus.tables().automation(&id).is_none() {
        return Ok(());
    }

    let definitions = (consensus.tables().automations().into_iter())
        .map(|automation| automation.definition)
        .filter(|other| other.id != id && !matches!(other.kind, DefinitionKind::Runner(_)))
        .collect();
    let push = AutomationCommand::Push { definitions, based_on };
    commit(consensus, actor, Command::Automation(push)).await
}

/// Kills the orchestration of the SLS file called `name`, if it is still open.
async fn end_orchestration(
    consensus: &Consensus,
    actor: &Actor,
    name: &Environment,
) -> Result<(), RemovalError> {
    let is_own = |summary: &OrchestrationSummary| summary.name == name.as_str();
    let only_open = true;
    let open = consensus.tables().orchestrations(None, 1, only_open, &is_own);
    let Some(summary) = open?.pop() else { return Ok(()) };

    let end = JobCommand::End { jid: summary.jid, by: actor.name.clone() };
    commit(consensus, actor, Command::Job(end)).await
}

/// Kills the rollout of the SLS file called `name` if it is in progress, and releases its minions.
async fn end_rollout(
    consensus: &Consensus,
    actor: &Actor,
    name: &Environment,
) -> Result<(), RemovalError> {
    let arguments = vec![Value::from(name.as_str())];
    let rollouts = consensus.tables().rollouts(&ReadScope::default())?;
    let own = rollouts.into_iter().find(|summary| {
        let record = consensus.tables().rollout_record(summary.id);
        summary.is_active() && record.is_some_and(|record| record.spec.arguments == arguments)
    });
    let Some(summary) = own else { return Ok(()) };

    let id = summary.id;
    let command = |control| Command::Automation(AutomationCommand::ControlRollout { id, control });
    if !summary.status.has_ended() && summary.status != RolloutStatus::Stopping {
        commit(consensus, actor, command(RolloutControl::Kill)).await?;
    }
    commit(consensus, actor, command(RolloutControl::Unfreeze)).await
}

/// Commits `command` on behalf of `actor`. Fails with the reason if it is not applied.
async fn commit(
    consensus: &Consensus,
    actor: &Actor,
    command: Command,
) -> Result<(), RemovalError> {
    let proposal = ProposeRequest::control(command).on_behalf_of(actor.clone()).within(TIMEOUT);
    let entry = consensus.propose(proposal).await?;
    entry.applied.map(drop).map_err(RemovalError::Refused)
}
