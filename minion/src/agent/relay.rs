//! The queue of calls that the agent relays to a master for running functions, such as file reads
//! and `mine.get`.

use saltern_states::masters::{MASTER_CALL_TIMEOUT, MasterResult};
use saltern_wire::fetch::FileRequest;
use saltern_wire::session::Call;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::oneshot;

/// The maximum number of calls from running functions that may be queued for a master.
const WAITING_MAX: usize = 256;

/// The time for which a `mine.get` call waits for a master, long enough for several Raft elections.
const MINE_GET_TIMEOUT: Duration = Duration::from_secs(20);

/// The time for which a run in progress waits to hear whether the minion has been frozen. The run
/// continues without an answer.
const FREEZE_POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// A call that the agent relays to a master for a running function.
pub(super) struct RelayedCall {
    pub call: Call,
    reply: oneshot::Sender<MasterResult>,
    /// The time at which the call fails if it is still queued.
    deadline: Duration,
}

impl RelayedCall {
    /// Returns whether the call reads files.
    pub(super) fn is_read(&self) -> bool {
        matches!(self.call, Call::Files(FileRequest::Read(_)))
    }

    /// Restarts the call's timeout from `now`.
    pub(super) fn renew(&mut self, now: Duration) {
        self.deadline = now + timeout_for(&self.call);
    }

    /// Sends the result to the function that made the call, unless that function has ended.
    pub(super) fn answer(self, result: MasterResult) {
        let _ = self.reply.send(result);
    }
}

/// The queue of calls from running functions that have not been sent to the master yet.
#[derive(Default)]
pub(super) struct RelayQueue(VecDeque<RelayedCall>);

impl RelayQueue {
    /// Queues a call from a running function. Replies with an error instead if the queue is full,
    /// or if only the agent itself may make this kind of call.
    pub(super) fn enqueue(
        &mut self,
        call: Call,
        reply: oneshot::Sender<MasterResult>,
        now: Duration,
    ) {
        let relayed = RelayedCall { deadline: now + timeout_for(&call), call, reply };
        if matches!(
            relayed.call,
            Call::Accept(_)
                | Call::ClaimSlot(_)
                | Call::Return(_)
                | Call::Facts(_)
                | Call::MineReport(_)
                | Call::Events(_)
                | Call::ScheduledRun { .. }
                | Call::Statistics(_)
        ) {
            relayed.answer(Err(
                "a function tried to send a report that only the minion process is allowed to \
                 send to masters; this is a bug, please report it"
                    .into(),
            ));
        } else if self.0.len() >= WAITING_MAX {
            relayed.answer(Err(
                "too many requests are waiting for a master; check that the minion is connected, \
                 then try again"
                    .into(),
            ));
        } else {
            self.0.push_back(relayed);
        }
    }

    /// Puts a call back at the front of the queue, after it timed out or was refused temporarily.
    pub(super) fn handle_unanswered(&mut self, relayed: RelayedCall) {
        self.0.push_front(relayed);
    }

    /// Removes and returns the first queued call that satisfies `may_send`.
    pub(super) fn next_call(
        &mut self,
        may_send: impl Fn(&RelayedCall) -> bool,
    ) -> Option<RelayedCall> {
        let position = self.0.iter().position(may_send)?;
        self.0.remove(position)
    }

    /// Restarts the timeout of every queued call from `now`.
    pub(super) fn renew(&mut self, now: Duration) {
        for relayed in &mut self.0 {
            relayed.renew(now);
        }
    }

    /// Fails the queued calls whose timeout has passed.
    pub(super) fn poll(&mut self, now: Duration) {
        for relayed in std::mem::take(&mut self.0) {
            if now >= relayed.deadline {
                relayed.answer(Err(
                    "timed out waiting for a master to respond; check that the minion is connected \
                     and its key is accepted"
                        .into(),
                ));
            } else {
                self.0.push_back(relayed);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        self.0.iter().map(|relayed| relayed.deadline).min()
    }
}

/// Returns the time for which `call` may wait for a master.
fn timeout_for(call: &Call) -> Duration {
    if matches!(call, Call::Freeze { at_start: false }) {
        return FREEZE_POLL_TIMEOUT;
    }
    if matches!(call, Call::MineGet { .. }) { MINE_GET_TIMEOUT } else { MASTER_CALL_TIMEOUT }
}
