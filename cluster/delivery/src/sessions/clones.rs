//! Detects two agents that use the same key, as happens after a machine is cloned.
//! [`saltern_wire::agent`] explains why a restart is never mistaken for this.
//!
//! Presence only selects the agents to compare. The evidence comes from the agents' own reports, so
//! stale presence can delay a detection but cannot cause a false one.

use super::roster::SendQueue;
use crate::inbox::to_call_result;
use saltern_consensus::handle::ProposeRequest;
use saltern_consensus::replica::Replica;
use saltern_store::command::{Command, KeyCommand};
use saltern_wire::MinionId;
use saltern_wire::agent::AgentReport;
use saltern_wire::crypto::PublicKey;
use saltern_wire::session::ToMinion;
use std::sync::Arc;

/// Compares the minion process `agent` with the `others` that use the same minion key. Returns
/// whether it ran at the same time as any of them, which means that the machine was cloned. Also
/// notifies `agent`, through `send_queue`, of each other process that it is unaware of.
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
        is_cloned |= agent.ran_concurrently_with(other);
    }
    is_cloned
}

/// Marks the minion's key as cloned in the replicated state, which ends its sessions on every
/// master. A failure is only logged, because the minion's next ping triggers another attempt.
pub(super) async fn report(replica: Arc<dyn Replica>, minion: MinionId, public_key: PublicKey) {
    tracing::warn!(%minion, "two machines are using this minion's key; blocking the key, see \
                             runbook/suspicious-minion.md in the documentation");
    let command = Command::Key(KeyCommand::Cloned { minion, public_key });
    if let Err(refusal) = to_call_result(replica.propose(ProposeRequest::control(command)).await) {
        tracing::warn!(%refusal, "cannot block a minion key that two machines are using; retrying \
                                  at the minion's next ping");
    }
}
