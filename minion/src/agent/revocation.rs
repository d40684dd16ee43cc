//! The function `saltutil.revoke_auth`, with which the minion deletes its own key.
//!
//! The masters accept no return from a minion without a key. The deletion therefore waits for the
//! returns of the jobs that were running when the function was called, because one of those jobs
//! may have called it. A marker file in the data directory lets a pending deletion survive a
//! restart. The marker holds the key's ordinal, so the minion never deletes a key that has been
//! accepted again since.

use super::core::{AgentCore, FinishedWork};
use super::loop_handle::{LoopHandle, LoopRequest};
use super::relay::RelayedCall;
use crate::modules::{FunctionError, FunctionResult};
use futures::FutureExt;
use saltern_states::masters::{MasterCallError, MasterResult};
use saltern_wire::io::draw;
use saltern_wire::peer::PeerCallId;
use saltern_wire::session::{Call, CallResponse, KeyStatus};
use saltern_wire::{JobId, Ordinal, Value};
use std::time::Duration;
use tokio::sync::oneshot;

/// A deletion of the minion's key that has not been sent to the masters yet.
pub(super) struct Revocation {
    /// The jobs whose returns must be committed first.
    awaited: Vec<JobId>,
}

/// Implements `saltutil.revoke_auth`. Fails if the masters forbid it, or if none responds.
pub(super) async fn revoke_auth(loop_handle: &LoopHandle) -> FunctionResult {
    let failed = |error: MasterCallError| FunctionError::Failed(error.to_string());

    // A deferred deletion cannot report a refusal, so check the permission first. The all-zero id
    // is a placeholder that no real deletion uses.
    let check = Call::RevokeKey { id: PeerCallId([0; 16]), is_check: true };
    loop_handle.request(|reply| LoopRequest::Master(check, reply)).await?.map_err(failed)?;

    loop_handle.request(LoopRequest::RevokeKey).await?.map_err(failed)?;
    Ok(Value::Bool(true).into())
}

impl AgentCore {
    /// Asks the masters to delete the key, and sends their response to `reply`. If jobs are
    /// running, replies at once, and leaves the deletion to [`Self::poll_revocation`].
    pub(super) fn begin_revocation(&mut self, reply: oneshot::Sender<MasterResult>) {
        if self.running.is_empty() {
            self.send_revocation(reply, self.io.clock.monotonic());
            return;
        }

        // Without an ordinal, the key has stopped being accepted since the check.
        let marked = if let Some(KeyStatus::Accepted { ordinal }) = self.key_status {
            self.dir.mark_revocation(Some(ordinal)).map_err(|error| error.to_string())
        } else {
            Err("this minion's key is not accepted; check with `saltern key list`".to_owned())
        };
        if marked.is_ok() {
            let revocation = self.revocation.get_or_insert(Revocation { awaited: Vec::new() });
            revocation.awaited.extend(self.running.keys());
        }
        drop(reply.send(marked.map(|()| CallResponse::Done).map_err(MasterCallError::Refused)));
    }

    /// Resumes the deletion of the key with `ordinal`, if one was pending before a restart.
    pub(super) fn resume_revocation(&mut self, ordinal: Ordinal) {
        if self.revocation.is_none() && self.dir.owes_revocation(ordinal) {
            let awaited = self.running.keys().copied().chain(self.outbox.jobs()).collect();
            self.revocation = Some(Revocation { awaited });
        }
    }

    /// Sends the pending deletion once the awaited jobs have returned. If the key is already
    /// deleted, reports success to the calls that still wait for the masters' response.
    pub(super) fn poll_revocation(&mut self, now: Duration) {
        // The deletion may end the session before the master has responded.
        if matches!(self.key_status, Some(KeyStatus::Deleted | KeyStatus::Pending)) {
            let is_deletion = |relayed: &RelayedCall| {
                matches!(relayed.call, Call::RevokeKey { is_check: false, .. })
            };
            while let Some(relayed) = self.calls.relayed.next_call(is_deletion) {
                relayed.answer(Ok(CallResponse::Done));
            }
            self.revocation = None;
        }

        let Some(revocation) = &self.revocation else { return };
        let is_awaited =
            |jid: &JobId| self.running.contains_key(jid) || self.delivery.contains(*jid);
        if revocation.awaited.iter().any(is_awaited) {
            return;
        }

        self.revocation = None;
        let (reply, response) = oneshot::channel();
        self.send_revocation(reply, now);
        let dir = self.dir.clone();
        let report = async move {
            let Ok(result) = response.await else { return FinishedWork::Nothing };
            // If the masters could not decide, the marker makes the next start try again.
            let is_decided = matches!(result, Ok(_) | Err(MasterCallError::Refused(_)));
            if is_decided && let Err(error) = dir.mark_revocation(None) {
                tracing::warn!(%error, "cannot remove the marker of saltutil.revoke_auth");
            }
            if let Err(error) = result {
                tracing::error!(
                    %error,
                    "saltutil.revoke_auth may not have deleted this minion's key; check with \
                     `saltern key list`, and use `saltern key delete`"
                );
            }
            FinishedWork::Nothing
        };
        self.futures.push(report.boxed());
    }

    fn send_revocation(&mut self, reply: oneshot::Sender<MasterResult>, now: Duration) {
        let id = PeerCallId(draw(self.io.entropy.as_ref()));
        self.calls.relayed.enqueue(Call::RevokeKey { id, is_check: false }, reply, now);
    }
}
