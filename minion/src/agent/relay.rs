//! The calls of running functions, which wait here for a master.

use saltern_states::masters::{Answered, PATIENCE};
use saltern_wire::fetch::FileCall;
use saltern_wire::session::Call;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::oneshot;

/// Calls that may wait for a master.
const WAITING_MAX: usize = 256;

/// How long a read of the mine waits: several elections.
const MINE_PATIENCE: Duration = Duration::from_secs(20);

/// One call of a function.
pub(super) struct Relayed {
    pub call: Call,
    reply: oneshot::Sender<Answered>,
    give_up: Duration,
}

impl Relayed {
    /// Returns whether the call reads files.
    pub(super) fn is_read(&self) -> bool {
        matches!(self.call, Call::Files(FileCall::Read(_)))
    }

    /// Restarts the time for which the call waits for a master.
    pub(super) fn renew(&mut self, now: Duration) {
        self.give_up = now + patience(&self.call);
    }

    /// Tells the function, unless it has ended meanwhile.
    pub(super) fn answer(self, answered: Answered) {
        let _ = self.reply.send(answered);
    }
}

/// The calls that are not on their way.
#[derive(Default)]
pub(super) struct Waiting(VecDeque<Relayed>);

impl Waiting {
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

    /// Queues a call again that was not answered, or was refused for now.
    pub(super) fn handle_unanswered(&mut self, relayed: Relayed) {
        self.0.push_front(relayed);
    }

    /// Takes the first call that `may_go`.
    pub(super) fn next_call(&mut self, may_go: impl Fn(&Relayed) -> bool) -> Option<Relayed> {
        let position = self.0.iter().position(may_go)?;
        self.0.remove(position)
    }

    /// Restarts the time for which each call waits for a master.
    pub(super) fn renew(&mut self, now: Duration) {
        for relayed in &mut self.0 {
            relayed.renew(now);
        }
    }

    /// Gives up the calls whose time is over.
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

fn patience(call: &Call) -> Duration {
    if matches!(call, Call::MineGet { .. }) { MINE_PATIENCE } else { PATIENCE }
}
