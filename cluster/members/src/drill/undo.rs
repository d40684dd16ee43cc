//! Cleans up after a drill whose coordinator is gone and has left a cluster-wide change behind: a
//! key still rejected, a master still drained. Every master that took part undoes it.
//!
//! **Invariants.** Nothing is undone that is not so any more, and only what the drill named: this
//! key, that master. All masters name their attempts alike, so that together they make one entry of
//! the log. An attempt that fails is made again for as long as this master runs: without a quorum
//! no master can do better.

use super::{Drill, shared_name};
use crate::membership::change::MemberAdmin;
use saltern_consensus::handle::{Consensus, ProposeRequest};
use saltern_delivery::presence::Presence;
use saltern_fileserver::Files;
use saltern_store::command::{Command, KeyCommand};
use saltern_wire::RequestId;
use saltern_wire::access::{Actor, Role};
use saltern_wire::api::drill::Undo;
use saltern_wire::api::member::{MemberChange, MemberRequest};
use saltern_wire::key::KeyState;
use std::collections::VecDeque;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Pause between two looks at the active faults, and between two attempts.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How long one attempt may take.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(5);

/// The parts of a master that undoing a drill acts on.
pub struct Cleanup {
    /// The replicated state.
    pub consensus: Consensus,
    /// The record of which minions are attached to which master.
    pub presence: Presence,
    /// The file server.
    pub files: Files,
}

/// One thing that is left to do.
struct Left {
    drill: String,
    undo: Undo,
    attempts: u32,
}

/// Undoes what falls to this master, until `stop`.
pub async fn follow(drill: Drill, cleanup: Cleanup, stop: CancellationToken) {
    let mut left: VecDeque<Left> = VecDeque::new();
    loop {
        tokio::select! {
            () = cleanup.consensus.next_period(LOOK_EVERY) => {}
            () = stop.cancelled() => return,
        }

        for (drill, undos) in drill.with(super::active_faults::ActiveFaults::take_due) {
            tracing::warn!(
                drill,
                count = undos.len(),
                "a drill's coordinator is gone: the masters undo the changes that it left"
            );
            left.extend(undos.into_iter().map(|undo| Left {
                drill: drill.clone(),
                undo,
                attempts: 0,
            }));
        }

        let Some(mut next) = left.pop_front() else { continue };
        let Some(undone) = stop.run_until_cancelled(cleanup.undo(&next)).await else { return };
        match undone {
            Ok(()) => {
                tracing::warn!(drill = next.drill, undo = %next.undo, "undid a change that a drill left")
            }
            Err(cause) => {
                tracing::warn!(drill = next.drill, undo = %next.undo, cause, "not undone yet");
                next.attempts += 1;
                left.push_back(next);
            }
        }
    }
}

impl Cleanup {
    async fn undo(&self, left: &Left) -> Result<(), String> {
        let actor = Actor { name: format!("drill {}", left.drill), role: Role::Admin, token: None };
        match &left.undo {
            Undo::Undrain { master } => {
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
                    .change(&request, left.name())
                    .await
                    .map(drop)
                    .map_err(|failure| failure.message)
            }
            Undo::Accept { minion, fingerprint } => {
                // What was decided a moment ago, at whichever master, counts.
                self.consensus.confirm(ATTEMPT_WITHIN).await.map_err(|error| error.to_string())?;
                let held = self.consensus.tables().key(minion);
                if held.is_none_or(|key| {
                    key.fingerprint() != *fingerprint || key.state != KeyState::Rejected
                }) {
                    return Ok(());
                }

                let keys = vec![(minion.clone(), *fingerprint)];
                let by = actor.name.clone();
                let command = Command::Key(KeyCommand::Accept { keys, by });
                let write = ProposeRequest::control(command)
                    .with_id(left.name())
                    .on_behalf_of(actor)
                    .within(ATTEMPT_WITHIN);
                let proposed = self.consensus.propose(write).await;
                proposed
                    .map_err(|error| error.to_string())?
                    .applied
                    .map(drop)
                    .map_err(|refused| refused.to_string())
            }
        }
    }
}

impl Left {
    /// The name of this attempt.
    fn name(&self) -> RequestId {
        shared_name(&["undo", &self.drill, &self.undo.to_string(), &self.attempts.to_string()])
    }
}
