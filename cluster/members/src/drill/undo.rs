//! Cleans up after a fault-injection drill whose coordinator (the client that runs it) is gone and
//! has left a cluster-wide change behind, such as a rejected minion key or a drained master. Every
//! master that took part undoes it.
//!
//! A change is undone only if it is still in effect, and only for the exact key or master that the
//! drill named. All masters derive the same request id for an attempt, so their attempts take
//! effect only once. Removing a workload needs no such id, because it is harmless to repeat. A
//! failed attempt is retried for as long as this master runs, because no master can do better
//! without a quorum.

use super::{Drill, shared_request_id, workload};
use crate::membership::change::MemberAdmin;
use saltern_api_types::drill::UndoStep;
use saltern_api_types::member::{MemberChange, MemberRequest};
use saltern_consensus::handle::{Consensus, ProposeRequest};
use saltern_delivery::presence::Presence;
use saltern_fileserver::Files;
use saltern_model::access::{Actor, Role};
use saltern_model::key::KeyState;
use saltern_store::command::{Command, KeyCommand};
use saltern_wire::RequestId;
use std::collections::VecDeque;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The interval between checks for abandoned changes, and between attempts to undo one.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for each consensus operation in an attempt to undo a change.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of a master that are needed to undo the cluster-wide changes of a fault-injection
/// drill.
pub struct Cleanup {
    /// The replicated state.
    pub consensus: Consensus,
    /// The record of which minions are attached to which master.
    pub presence: Presence,
    /// The file server.
    pub files: Files,
}

/// A cluster-wide change, such as a drained master, that a fault-injection drill left behind and
/// that this master still has to undo.
struct PendingUndo {
    drill: String,
    undo: UndoStep,
    attempts: u32,
}

/// Undoes the cluster-wide changes that fault-injection drills left behind when the client that ran
/// them disappeared. Makes one attempt per [`POLL_INTERVAL`], retries failed attempts indefinitely,
/// and runs until `stop` is cancelled.
pub async fn undo_abandoned_changes(drill: Drill, cleanup: Cleanup, stop: CancellationToken) {
    let mut queue: VecDeque<PendingUndo> = VecDeque::new();
    loop {
        tokio::select! {
            () = cleanup.consensus.next_period(POLL_INTERVAL) => {}
            () = stop.cancelled() => return,
        }

        // Queue the undo steps that have become due. Inside the loop, `drill` is the id of a drill.
        for (drill, undos) in drill.with_faults(super::active_faults::ActiveFaults::take_due_undos)
        {
            tracing::warn!(
                drill,
                count = undos.len(),
                "`saltern drill run` stopped responding during a drill; the masters are undoing \
                 the drill's changes, so no action is needed"
            );
            queue.extend(undos.into_iter().map(|undo| PendingUndo {
                drill: drill.clone(),
                undo,
                attempts: 0,
            }));
        }

        // Try the oldest change. If that fails, it goes to the back of the queue.
        let Some(mut next) = queue.pop_front() else { continue };
        let Some(result) = stop.run_until_cancelled(cleanup.undo(&next)).await else { return };
        match result {
            Ok(()) => {
                tracing::warn!(drill = next.drill, undo = %next.undo, "undid a change that an interrupted drill left behind; no action \
                                 is needed")
            }
            Err(reason) => {
                tracing::warn!(drill = next.drill, undo = %next.undo, cause = reason, "cannot undo a change that an interrupted drill left behind; \
                                 retrying, but if this repeats, check `saltern cluster status`");
                next.attempts += 1;
                queue.push_back(next);
            }
        }
    }
}

impl Cleanup {
    /// Makes one attempt to undo a change that a drill (a fault-injection exercise) left behind.
    /// Succeeds without a write if the change is no longer in effect.
    async fn undo(&self, pending: &PendingUndo) -> Result<(), String> {
        let actor =
            Actor { name: format!("drill {}", pending.drill), role: Role::Admin, token: None };
        match &pending.undo {
            // The drill drained this master. Let it take minions again.
            UndoStep::Undrain { master } => {
                let consensus = &self.consensus;
                let presence = &self.presence;
                let admin =
                    MemberAdmin { consensus, files: &self.files, presence, actor: Some(actor) };

                let change = MemberChange::Undrain;
                let request = MemberRequest {
                    change,
                    master: master.clone(),
                    master_list: None,
                    dry_run: false,
                };

                admin
                    .change(&request, pending.request_id())
                    .await
                    .map(drop)
                    .map_err(|failure| failure.message)
            }

            // The drill rejected this minion's key. Accept it again, unless it has changed since.
            UndoStep::Accept { minion, fingerprint } => {
                // Catch up with the log first, in case another master changed the key a moment ago.
                self.consensus.confirm(ATTEMPT_TIMEOUT).await.map_err(|error| error.to_string())?;
                let current_key = self.consensus.tables().key(minion);
                if current_key.is_none_or(|key| {
                    key.fingerprint() != *fingerprint || key.state != KeyState::Rejected
                }) {
                    return Ok(());
                }

                let keys = vec![(minion.clone(), *fingerprint)];
                let by = actor.name.clone();
                let command = Command::Key(KeyCommand::Accept { keys, by });
                let proposal = ProposeRequest::control(command)
                    .with_id(pending.request_id())
                    .on_behalf_of(actor)
                    .within(ATTEMPT_TIMEOUT);
                let proposed = self.consensus.propose(proposal).await;
                proposed
                    .map_err(|error| error.to_string())?
                    .applied
                    .map(drop)
                    .map_err(|refused| refused.to_string())
            }

            UndoStep::RemoveWorkload { name } => {
                workload::remove(&self.consensus, &self.files, actor, name)
                    .await
                    .map_err(|error| error.to_string())
            }
        }
    }
}

impl PendingUndo {
    /// Returns the request id of the current attempt. Every master derives the same id.
    fn request_id(&self) -> RequestId {
        shared_request_id(&[
            "undo",
            &self.drill,
            &self.undo.to_string(),
            &self.attempts.to_string(),
        ])
    }
}
