//! The calls of running functions, which wait here for a master.

use crate::masters::{Answered, PATIENCE};
use saltern_wire::fetch::FileCall;
use saltern_wire::session::Call;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::oneshot;

/// Calls that may wait for a master.
const WAITING_MAX: usize = 256;

/// How long a read of the mine waits: several elections.
const MINE_PATIENCE: Duration = Duration::from_secs(20);

/// The shortest part of a file that is asked for, in bytes: two seconds at 64 kbit/s.
const PART_BYTES_MIN: usize = 16 * 1024;

/// One call of a function.
pub(super) struct Relayed {
    pub call: Call,
    reply: oneshot::Sender<Answered>,
    give_up: Duration,
    attempts: u32,
}

impl Relayed {
    /// Tells the function, unless it has ended meanwhile.
    pub(super) fn answer(self, answered: Answered) {
        let _ = self.reply.send(answered);
    }
}

/// The calls that are not on their way.
#[derive(Default)]
pub(super) struct Waiting(VecDeque<Relayed>);

impl Waiting {
    pub(super) fn handle_call(&mut self, call: Call, reply: oneshot::Sender<Answered>, now: Duration) {
        let patience = if matches!(call, Call::MineGet { .. }) { MINE_PATIENCE } else { PATIENCE };
        let relayed = Relayed { call, reply, give_up: now + patience, attempts: 0 };
        if matches!(relayed.call, Call::Accept(_) | Call::Return(_) | Call::Facts(_) | Call::MineReport(_)) {
            relayed.answer(Err("only the agent itself reports to masters".into()));
        } else if self.0.len() >= WAITING_MAX {
            relayed.answer(Err("too many calls wait for a master".into()));
        } else {
            self.0.push_back(relayed);
        }
    }

    /// Queues a call again. On a slow link a long answer looks like a silent master, so a read that fails again asks for less.
    pub(super) fn handle_unanswered(&mut self, mut relayed: Relayed) {
        relayed.attempts += 1;
        if let (Call::Files(FileCall::Read(read)), 2..) = (&mut relayed.call, relayed.attempts) {
            read.length = (read.length / 4).max(PART_BYTES_MIN).min(read.length);
        }
        self.0.push_front(relayed);
    }

    /// Queues a call again that a master has refused for now, which says nothing of the link.
    pub(super) fn handle_refused(&mut self, relayed: Relayed) {
        self.0.push_front(relayed);
    }

    pub(super) fn next_call(&mut self) -> Option<Relayed> {
        self.0.pop_front()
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
