//! Two agents under one key, as after a machine was copied. Why a restart never looks like that:
//! [`saltern_wire::agent`].
//!
//! Presence only says which agents to compare; the evidence is what the two agents said. So stale
//! presence may delay a finding, and cannot make one up.

use super::roster::SendQueue;
use crate::inbox::settle;
use saltern_consensus::handle::ProposeRequest;
use saltern_consensus::replica::Replica;
use saltern_store::command::{Command, KeyCommand};
use saltern_wire::MinionId;
use saltern_wire::agent::AgentReport;
use saltern_wire::crypto::PublicKey;
use saltern_wire::session::ToMinion;
use std::sync::Arc;

/// Tells `agent` of those `others` that it does not know; whether it ran at the same time as one of
/// them.
pub(super) fn compare<'a>(
    agent: &AgentReport,
    others: impl Iterator<Item = &'a AgentReport>,
    send_queue: &SendQueue,
) -> bool {
    let mut is_cloned = false;
    for other in others.filter(|other| !other.is_empty()) {
        if agent.is_unaware_of(other) {
            send_queue.push(Arc::new(ToMinion::OtherAgent { number: other.number }));
        }
        is_cloned |= agent.ran_beside(other);
    }
    is_cloned
}

/// Marks the key in the truth, which ends its sessions at every master. After a failure the next
/// ping leads here again.
pub(super) async fn report(replica: Arc<dyn Replica>, minion: MinionId, public_key: PublicKey) {
    tracing::warn!(%minion, "two machines work under the key of this minion");
    let command = Command::Key(KeyCommand::Cloned { minion, public_key });
    if let Err(refusal) = settle(replica.propose(ProposeRequest::control(command)).await) {
        tracing::warn!(%refusal, "the key of a cloned minion is not marked yet");
    }
}
