//! The function `saltutil.revoke_auth`, with which the minion deletes its own key.
//!
//! The masters accept no return from a minion without a key. The deletion therefore waits for the
//! returns of the jobs that were running when the function was called, because one of those jobs
//! may have called it. A marker file in the data directory lets a pending deletion survive a
//! restart. The marker holds the key's ordinal, so the minion never deletes a key that has been
//! accepted again since. The function has already reported success, so a deferred deletion is
//! retried until the key is gone.

use super::core::{AgentCore, FinishedWork};
use super::loop_handle::{LoopHandle, LoopRequest};
use super::relay::RelayedCall;
use crate::attach::jittered;
use crate::modules::{FunctionError, FunctionResult};
use futures::FutureExt;
use saltern_states::masters::{MasterCallError, MasterResult};
use saltern_wire::io::draw;
use saltern_wire::peer::PeerCallId;
use saltern_wire::session::{Call, CallResponse, KeyStatus};
use saltern_wire::{JobId, Ordinal, Value};
use std::time::Duration;
use tokio::sync::oneshot;

/// The pause after the first failed attempt of a deferred deletion. It doubles with each failure.
const BACKOFF_FIRST: Duration = Duration::from_secs(1);

/// The longest pause between two attempts, without jitter. The key stays accepted meanwhile.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// A deferred deletion of the minion's key that the masters have not confirmed yet.
pub(super) struct Revocation {
    /// The ordinal of the key.
    ordinal: Ordinal,
    /// The jobs whose returns must be committed first.
    awaited: Vec<JobId>,
    /// The id of the call that waits for the masters' response, if there is one.
    attempt: Option<PeerCallId>,
    /// The end of the current pause after a failed attempt.
    retry_at: Option<Duration>,
    /// The length of the next pause, without jitter.
    backoff: Duration,
}

impl Revocation {
    /// Returns the time at which the next attempt is due, if the last one has failed.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.retry_at
    }

    fn new(ordinal: Ordinal) -> Self {
        Self { ordinal, awaited: Vec::new(), attempt: None, retry_at: None, backoff: BACKOFF_FIRST }
    }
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
            let id = PeerCallId(draw(self.io.entropy.as_ref()));
            self.send_revocation(id, reply, self.io.clock.monotonic());
            return;
        }

        // Without an ordinal, the key has stopped being accepted since the check.
        let marked = if let Some(KeyStatus::Accepted { ordinal }) = self.key_status {
            let written = self.dir.mark_revocation(Some(ordinal));
            written.map(|()| ordinal).map_err(|error| error.to_string())
        } else {
            Err("this minion's key is not accepted; check with `saltern key list`".to_owned())
        };
        if let Ok(ordinal) = marked {
            let revocation = self.revocation.get_or_insert(Revocation::new(ordinal));
            revocation.awaited.extend(self.running.keys());
        }
        drop(reply.send(marked.map(|_| CallResponse::Done).map_err(MasterCallError::Refused)));
    }

    /// Resumes the deletion of the accepted key with `ordinal`, if one was pending before a
    /// restart. Ends the deletion of any other key.
    pub(super) fn resume_revocation(&mut self, ordinal: Ordinal) {
        // A call does not name its key, so one that is still queued would delete the new key.
        if self.revocation.as_ref().is_some_and(|revocation| revocation.ordinal != ordinal) {
            self.end_revocation();
        }

        if self.revocation.is_none() && self.dir.owes_revocation(ordinal) {
            let awaited = self.running.keys().copied().chain(self.outbox.jobs()).collect();
            self.revocation = Some(Revocation { awaited, ..Revocation::new(ordinal) });
        }
    }

    /// Sends the pending deletion once the awaited jobs have returned, and again after each
    /// failure. If the key is already deleted, reports success to the calls that still wait for the
    /// masters' response.
    pub(super) fn poll_revocation(&mut self, now: Duration) {
        // The deletion may end the session before the master has responded.
        if matches!(self.key_status, Some(KeyStatus::Deleted | KeyStatus::Pending)) {
            self.end_revocation();
        }

        let is_accepted = self.is_accepted();
        let Some(revocation) = &mut self.revocation else { return };
        revocation.retry_at = revocation.retry_at.filter(|due| now < *due);
        if !is_accepted || revocation.attempt.is_some() || revocation.retry_at.is_some() {
            return;
        }
        let is_awaited =
            |jid: &JobId| self.running.contains_key(jid) || self.delivery.contains(*jid);
        if revocation.awaited.iter().any(is_awaited) {
            return;
        }

        // Each attempt has its own id, because the masters may remember the refusal of an id.
        let id = PeerCallId(draw(self.io.entropy.as_ref()));
        revocation.attempt = Some(id);
        let (reply, response) = oneshot::channel();
        self.send_revocation(id, reply, now);
        let finished = async move {
            let result = response.await.unwrap_or(Err(MasterCallError::TimedOut));
            FinishedWork::Revocation(id, result.map(drop))
        };
        self.futures.push(finished.boxed());
    }

    /// Ends the deferred deletion if its attempt `id` has succeeded, and otherwise plans the next
    /// attempt.
    pub(super) fn handle_revocation_result(
        &mut self,
        id: PeerCallId,
        result: Result<(), MasterCallError>,
    ) {
        // The marker now belongs to a later deletion.
        if self.revocation.as_ref().is_some_and(|revocation| revocation.attempt != Some(id)) {
            return;
        }

        let Err(error) = result else {
            self.revocation = None;
            if let Err(error) = self.dir.mark_revocation(None) {
                tracing::warn!(%error, "cannot remove the marker of saltutil.revoke_auth");
            }
            return;
        };

        let random = self.random();
        let Some(revocation) = &mut self.revocation else { return };
        let pause = revocation.backoff + jittered(revocation.backoff / 2, random);
        revocation.attempt = None;
        revocation.retry_at = Some(self.io.clock.monotonic() + pause);
        revocation.backoff = (revocation.backoff * 2).min(BACKOFF_MAX);
        tracing::warn!(
            %error,
            "the masters have not confirmed that saltutil.revoke_auth has deleted this minion's \
             key; retrying, but you can also run `saltern key delete` on a master"
        );
    }

    /// Forgets the deletion of a key that is gone, and reports success to its queued calls.
    fn end_revocation(&mut self) {
        let is_deletion =
            |relayed: &RelayedCall| matches!(relayed.call, Call::RevokeKey { is_check: false, .. });
        while let Some(relayed) = self.calls.relayed.next_call(is_deletion) {
            relayed.answer(Ok(CallResponse::Done));
        }
        self.revocation = None;
    }

    fn send_revocation(
        &mut self,
        id: PeerCallId,
        reply: oneshot::Sender<MasterResult>,
        now: Duration,
    ) {
        self.calls.relayed.enqueue(Call::RevokeKey { id, is_check: false }, reply, now);
    }
}
