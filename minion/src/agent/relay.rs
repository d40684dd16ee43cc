//! The queue of calls that the agent relays to a master for running functions, such as file reads
//! and `mine.get`.

use crate::attach::{NO_QUORUM_SPREAD, NO_QUORUM_TIMEOUT};
use saltern_states::masters::{MASTER_CALL_TIMEOUT, MasterCallError, MasterResult, is_optional};
use saltern_wire::fetch::FileRequest;
use saltern_wire::session::{Call, CallResponse};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::oneshot;

/// The maximum number of calls from running functions that may be queued for a master.
const WAITING_MAX: usize = 256;

/// The time for which a `mine.get` call waits for a master, long enough for several Raft elections.
const MINE_GET_TIMEOUT: Duration = Duration::from_secs(20);

/// The time for which a run in progress waits with a call that it can do without, such as the
/// question whether the minion has been frozen.
const OPTIONAL_CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The time for which a run relies on a keepalive that says that the minion is not frozen, instead
/// of asking a master. It is a little more than the default interval of keepalives, so a lost
/// keepalive delays a freeze by at most this time.
const UNRESTRICTED_FOR: Duration = Duration::from_secs(6);

/// The time for which masters must report no quorum before that counts as an outage. By then the
/// minion has left a master that is merely cut off from the others, and has heard from the next.
const OUTAGE_MIN: Duration =
    NO_QUORUM_TIMEOUT.saturating_add(NO_QUORUM_SPREAD).saturating_add(Duration::from_secs(2));

/// The time for which a report of no quorum stays valid. It spans three keepalives.
const OUTAGE_REPORT_TTL: Duration = Duration::from_secs(15);

/// The time after which a call from `salt-call` fails during an outage. It is not zero, because a
/// master can answer some calls without a quorum.
const OUTAGE_CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A period in which every master that the minion has reached has reported no quorum.
#[derive(Clone, Copy)]
struct Outage {
    first_report: Duration,
    last_report: Duration,
}

/// A call that the agent relays to a master for a running function.
pub(super) struct RelayedCall {
    pub call: Call,
    reply: oneshot::Sender<MasterResult>,
    /// The time at which the call fails if it is still queued.
    deadline: Duration,
    /// The earlier time at which the call fails during an outage, if an operator waits for it.
    outage_deadline: Option<Duration>,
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

    /// Returns the time at which the call fails if it is still queued, given the current `outage`.
    fn due(&self, outage: Option<Outage>) -> Duration {
        match (self.outage_deadline, outage) {
            (Some(early), Some(outage)) => {
                early.max(outage.first_report + OUTAGE_MIN).min(self.deadline)
            }
            (None, _) | (_, None) => self.deadline,
        }
    }

    /// Sends the result to the function that made the call, unless that function has ended.
    pub(super) fn answer(self, result: MasterResult) {
        let _ = self.reply.send(result);
    }

    /// Tells the function that made the call why it is refused.
    pub(super) fn refuse(self, reason: &str) {
        self.answer(Err(MasterCallError::Refused(reason.to_owned())));
    }
}

/// The queue of calls from running functions that have not been sent to the master yet.
#[derive(Default)]
pub(super) struct RelayQueue {
    waiting: VecDeque<RelayedCall>,
    /// The time until which the last keepalive shows that the minion is not frozen.
    unrestricted_until: Duration,
    /// The current outage. It outlasts a session, because the minion tries other masters.
    outage: Option<Outage>,
}

impl RelayQueue {
    /// Queues a call from a running function. Replies with an error instead if the queue is full,
    /// or if only the agent itself may make this kind of call. A question that the last keepalive
    /// has answered is not sent.
    pub(super) fn enqueue(
        &mut self,
        call: Call,
        reply: oneshot::Sender<MasterResult>,
        now: Duration,
    ) {
        let deadline = now + timeout_for(&call);
        self.admit(RelayedCall { call, reply, deadline, outage_deadline: None }, now);
    }

    /// Queues a call like [`Self::enqueue`], but fails it early if the cluster has no quorum. Jobs
    /// wait for their full time instead, so that they survive a short outage.
    pub(super) fn enqueue_interactive(
        &mut self,
        call: Call,
        reply: oneshot::Sender<MasterResult>,
        now: Duration,
    ) {
        let deadline = now + timeout_for(&call);
        let outage_deadline = Some(now + OUTAGE_CALL_TIMEOUT);
        self.admit(RelayedCall { call, reply, deadline, outage_deadline }, now);
    }

    fn admit(&mut self, relayed: RelayedCall, now: Duration) {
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
                | Call::Packages(_)
        ) {
            relayed.refuse(
                "a function tried to send a report that only the minion process is allowed to \
                 send to masters; this is a bug, please report it",
            );
        } else if relayed.call == (Call::Freeze { at_start: false })
            && now < self.unrestricted_until
        {
            relayed.answer(Ok(CallResponse::Freezes(Default::default())));
        } else if self.waiting.len() >= WAITING_MAX {
            relayed.refuse(
                "too many requests are waiting for a master; check that the minion is connected, \
                 then try again",
            );
        } else {
            self.waiting.push_back(relayed);
        }
    }

    /// Records whether a keepalive that arrived at `now` names the minion as neither frozen nor
    /// held.
    pub(super) fn handle_keepalive(&mut self, is_unrestricted: bool, now: Duration) {
        self.unrestricted_until = if is_unrestricted { now + UNRESTRICTED_FOR } else { now };
    }

    /// Records whether a master has reported a quorum at `now`.
    pub(super) fn handle_quorum(&mut self, has_quorum: bool, now: Duration) {
        let first_report = self.outage.map_or(now, |outage| outage.first_report);
        self.outage = (!has_quorum).then_some(Outage { first_report, last_report: now });
    }

    /// Puts a call back at the front of the queue, after it timed out or was refused temporarily.
    pub(super) fn handle_unanswered(&mut self, relayed: RelayedCall) {
        self.waiting.push_front(relayed);
    }

    /// Removes and returns the first queued call that satisfies `may_send`.
    pub(super) fn next_call(
        &mut self,
        may_send: impl Fn(&RelayedCall) -> bool,
    ) -> Option<RelayedCall> {
        let position = self.waiting.iter().position(may_send)?;
        self.waiting.remove(position)
    }

    /// Restarts the timeout of every queued call from `now`.
    pub(super) fn renew(&mut self, now: Duration) {
        for relayed in &mut self.waiting {
            relayed.renew(now);
        }
    }

    /// Fails the queued calls whose timeout has passed.
    pub(super) fn poll(&mut self, now: Duration) {
        self.outage = self.outage.filter(|outage| now < outage.last_report + OUTAGE_REPORT_TTL);
        let error = match self.outage {
            Some(_) => MasterCallError::NoQuorum,
            None => MasterCallError::TimedOut,
        };

        for relayed in std::mem::take(&mut self.waiting) {
            if now >= relayed.due(self.outage) {
                relayed.answer(Err(error.clone()));
            } else {
                self.waiting.push_back(relayed);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        self.waiting.iter().map(|relayed| relayed.due(self.outage)).min()
    }
}

/// Returns the time for which `call` may wait for a master.
fn timeout_for(call: &Call) -> Duration {
    if is_optional(call) {
        return OPTIONAL_CALL_TIMEOUT;
    }
    if matches!(call, Call::MineGet { .. }) { MINE_GET_TIMEOUT } else { MASTER_CALL_TIMEOUT }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether `queue` passes a question about freezes on to the master.
    fn asks_master(queue: &mut RelayQueue, at_start: bool, now: Duration) -> bool {
        queue.enqueue(Call::Freeze { at_start }, oneshot::channel().0, now);
        queue.next_call(|_| true).is_some()
    }

    #[test]
    fn a_timeout_is_not_a_refusal() {
        let mut queue = RelayQueue::default();
        let mut replies = Vec::new();
        for call in [Call::Freeze { at_start: true }, Call::Accept(Vec::new())] {
            let (reply, receiver) = oneshot::channel();
            queue.enqueue(call, reply, Duration::ZERO);
            replies.push(receiver);
        }

        queue.poll(MASTER_CALL_TIMEOUT);

        assert_eq!(replies[0].try_recv(), Ok(Err(MasterCallError::TimedOut)));
        assert!(matches!(replies[1].try_recv(), Ok(Err(MasterCallError::Refused(_)))));
    }

    #[test]
    fn only_a_recent_keepalive_spares_a_run_in_progress_its_question() {
        let mut queue = RelayQueue::default();
        let now = Duration::from_secs(100);
        assert!(asks_master(&mut queue, false, now));

        queue.handle_keepalive(true, now);
        assert!(!asks_master(&mut queue, false, now));
        assert!(asks_master(&mut queue, true, now), "a run that starts always asks");
        assert!(asks_master(&mut queue, false, now + UNRESTRICTED_FOR));

        queue.handle_keepalive(false, now);
        assert!(asks_master(&mut queue, false, now));
    }

    #[test]
    fn an_operator_learns_of_a_lost_quorum_early_and_a_job_waits() {
        let mut queue = RelayQueue::default();
        let (for_operator, mut operator) = oneshot::channel();
        let (for_job, mut job) = oneshot::channel();
        queue.handle_quorum(false, Duration::ZERO);
        queue.enqueue_interactive(Call::Freeze { at_start: true }, for_operator, Duration::ZERO);
        queue.enqueue(Call::Freeze { at_start: true }, for_job, Duration::ZERO);

        queue.poll(OUTAGE_CALL_TIMEOUT);
        assert!(operator.try_recv().is_err(), "this may be an election");
        assert_eq!(queue.deadline(), Some(OUTAGE_MIN));

        queue.poll(OUTAGE_MIN);
        assert_eq!(operator.try_recv(), Ok(Err(MasterCallError::NoQuorum)));
        assert!(job.try_recv().is_err());

        queue.handle_quorum(false, MASTER_CALL_TIMEOUT);
        queue.poll(MASTER_CALL_TIMEOUT);
        assert_eq!(job.try_recv(), Ok(Err(MasterCallError::NoQuorum)));
    }
}
