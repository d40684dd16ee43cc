//! The queue of calls that the agent relays to a master for running functions, such as file reads
//! and `mine.get`.

use saltern_states::masters::{Answered, PATIENCE};
use saltern_wire::fetch::FileCall;
use saltern_wire::session::Call;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::oneshot;

/// The maximum number of calls from running functions that may be queued for a master.
const WAITING_MAX: usize = 256;

/// The time for which a `mine.get` call waits for a master, long enough for several Raft elections.
const MINE_PATIENCE: Duration = Duration::from_secs(20);

/// A call that the agent relays to a master for a running function.
pub(super) struct Relayed {
    pub call: Call,
    reply: oneshot::Sender<Answered>,
    /// The time at which the call fails if it is still queued.
    give_up: Duration,
}

impl Relayed {
    /// Returns whether the call reads files.
    pub(super) fn is_read(&self) -> bool {
        matches!(self.call, Call::Files(FileCall::Read(_)))
    }

    /// Restarts the call's timeout from `now`.
    pub(super) fn renew(&mut self, now: Duration) {
        self.give_up = now + patience(&self.call);
    }

    /// Sends the result to the function that made the call, unless that function has ended.
    pub(super) fn answer(self, answered: Answered) {
        let _ = self.reply.send(answered);
    }
}

/// The queue of calls from running functions that have not been sent to the master yet.
#[derive(Default)]
pub(super) struct Waiting(VecDeque<Relayed>);

impl Waiting {
    /// Queues a call from a running function. Replies with an error instead if the queue is full,
    /// or if only the agent itself may make this kind of call.
    pub(super) fn handle_call(
        &mut self,
        call: Call,
        reply: oneshot::Sender<Answered>,
        now: Duration,
    ) {
        let relayed = Relayed { give_up: now + patience(&call), call, reply };
        if matches!(
            relayed.call,
            Call::Accept(_)
                | Call::ClaimSlot(_)
                | Call::Return(_)
                | Call::Facts(_)
                | Call::MineReport(_)
        ) {
            relayed.answer(Err("only the agent itself reports to masters".into()));
        } else if self.0.len() >= WAITING_MAX {
            relayed.answer(Err("too many calls wait for a master".into()));
        } else {
            self.0.push_back(relayed);
        }
    }

    /// Puts a call back at the front of the queue, after it timed out or was refused temporarily.
    pub(super) fn handle_unanswered(&mut self, relayed: Relayed) {
        self.0.push_front(relayed);
    }

    /// Removes and returns the first queued call that satisfies `may_send`.
    pub(super) fn next_call(&mut self, may_send: impl Fn(&Relayed) -> bool) -> Option<Relayed> {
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
            if now >= relayed.give_up {
                relayed.answer(Err("no master answered in time".into()));
            } else {
                self.0.push_back(relayed);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        self.0.iter().map(|relayed| relayed.give_up).min()
    }
}

/// Returns the time for which `call` may wait for a master.
fn patience(call: &Call) -> Duration {
    if matches!(call, Call::MineGet { .. }) { MINE_PATIENCE } else { PATIENCE }
}
