//! Credit-based flow control for minions that drain a full outbox.
//!
//! A minion may send returns without permission as long as they fit its session's window
//! ([`RETURN_WINDOW_BYTES`]). To send more, it requests credit with a `Want` message. The master
//! queues these requests and grants them in order with `Credit` messages. Credit becomes free again
//! when the returns have been answered, when the session ends, or when it stays unused.
//!
//! Without flow control, a fleet that reconnects with full outboxes would send minutes of work at
//! once, only to have it refused and sent again.
//!
//! **Invariants.** If minions respect their credit, a master holds at most [`CREDIT_BYTES_MAX`]
//! beyond the windows at any time. Minions that ignore it are limited by the capacity of the inbox.
//! No credit is granted without a quorum or while the inbox is full, because the returns could not
//! be committed.

pub mod credits;

use crate::inbox::{CAPACITY_BYTES, Inbox};
use crate::sessions::roster::{SendQueue, SessionId};
use credits::CreditLedger;
use saltern_consensus::period;
use saltern_consensus::replica::Replica;
use saltern_system::lock::Mutex;
use saltern_wire::io::Clock;
use saltern_wire::job::ReturnPart;
use saltern_wire::limits::{RETURN_PART_OVERHEAD_BYTES, RETURN_WINDOW_BYTES};
use saltern_wire::session::ToMinion;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The maximum bytes of returns that minions may have permission to send (credit), or have sent
/// without a reply yet. This is half of the capacity of the inbox that buffers returns, and about
/// the amount that is committed in one second.
const CREDIT_BYTES_MAX: u64 = CAPACITY_BYTES as u64 / 2;

/// The interval at which minions' waiting requests for permission to send more returns (credit) are
/// checked, in addition to the checks that events trigger.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A handle to a master's flow control, which grants minions credit for sending returns. Cheap to
/// clone.
#[derive(Clone)]
pub struct FlowControl(Arc<FlowControlState>);

struct FlowControlState {
    replica: Arc<dyn Replica>,
    clock: Arc<dyn Clock>,
    inbox: Inbox,
    accounts: Mutex<Accounts>,
}

struct Accounts {
    credits: CreditLedger,
    /// The send queues of the sessions that wait for permission to send more returns.
    queues: BTreeMap<SessionId, SendQueue>,
}

impl FlowControl {
    /// Creates the flow control for the returns that go into `inbox`. The caller must also spawn
    /// [`Self::run`].
    pub fn new(replica: Arc<dyn Replica>, clock: Arc<dyn Clock>, inbox: Inbox) -> Self {
        let accounts =
            Accounts { credits: CreditLedger::new(CREDIT_BYTES_MAX), queues: BTreeMap::new() };
        Self(Arc::new(FlowControlState { replica, clock, inbox, accounts: Mutex::new(accounts) }))
    }

    /// Periodically grants waiting sessions credit, which is permission to send more bytes of
    /// returns, until `cancel` fires.
    ///
    /// This picks up the changes that trigger no event: a restored quorum, free space in the inbox,
    /// and expired credit.
    pub async fn run(self, cancel: CancellationToken) {
        loop {
            let pause = if self.0.accounts.lock().credits.waiting() > 0 {
                POLL_INTERVAL
            } else {
                period::IDLE
            };
            tokio::select! {
                biased;
                () = cancel.cancelled() => return,
                () = period::next(&*self.0.clock, pause) => self.grant_available(),
            }
        }
    }

    /// Announces flow control to a newly admitted minion that supports it, by sending a credit of
    /// zero bytes.
    pub fn open(&self, send_queue: &SendQueue) {
        send_queue.push(Arc::new(ToMinion::Credit { bytes: 0 }));
    }

    /// Queues a session's request for permission (credit) to send `bytes` of returns. The grant is
    /// sent through `send_queue`.
    pub fn request(&self, session: SessionId, bytes: u64, send_queue: &SendQueue) {
        {
            let mut accounts = self.0.accounts.lock();
            accounts.credits.request(session, bytes);
            accounts.queues.insert(session, send_queue.clone());
        }
        self.grant_available();
    }

    /// Releases the credit (allowance for sending returns) of a session that has ended, and grants
    /// it to waiting sessions.
    pub fn end(&self, session: SessionId) {
        {
            let mut accounts = self.0.accounts.lock();
            accounts.queues.remove(&session);
            accounts.credits.end(session);
        }
        self.grant_available();
    }

    /// Returns the bytes of returns that minions are permitted to send or have sent without a reply
    /// yet, and the number of sessions that wait for such permission.
    pub fn usage(&self) -> (u64, usize) {
        let accounts = self.0.accounts.lock();
        (accounts.credits.outstanding(), accounts.credits.waiting())
    }

    /// Records that a session has sent `bytes` of returns beyond its window, the amount that needs
    /// no permission.
    fn spend(&self, session: SessionId, bytes: usize) {
        self.0.accounts.lock().credits.spend(session, bytes as u64);
    }

    /// Releases the credit for `bytes` of answered returns, and grants it to waiting sessions.
    fn settle(&self, session: SessionId, bytes: usize) {
        self.0.accounts.lock().credits.settle(session, bytes as u64);
        self.grant_available();
    }

    /// Grants waiting sessions as much credit (permission to send bytes of returns) as the limits
    /// allow now, and notifies their minions.
    fn grant_available(&self) {
        let granted: Vec<(SendQueue, u64)> = {
            let mut accounts = self.0.accounts.lock();

            // Grant nothing without a quorum. Otherwise offer half of the inbox's free space, which
            // shrinks when returns arrive faster than the log commits them. Outstanding credit
            // needs space too, so subtract it.
            let may_grant = accounts.credits.waiting() > 0 && self.0.replica.quorum().fresh;
            let free = CAPACITY_BYTES.saturating_sub(self.0.inbox.held_bytes()) as u64;
            let available = if may_grant {
                (free / 2).saturating_sub(accounts.credits.outstanding())
            } else {
                0
            };

            let mut grants = Vec::new();
            for (session, bytes) in accounts.credits.poll(self.0.clock.monotonic(), available) {
                if let Some(send_queue) = accounts.queues.remove(&session) {
                    grants.push((send_queue, bytes));
                }
            }
            grants
        };

        for (send_queue, bytes) in granted {
            send_queue.push(Arc::new(ToMinion::Credit { bytes }));
        }
    }
}

/// The accounting of one session's returns in flight, in bytes. Dropping it releases the session's
/// credit.
pub struct ReturnWindow {
    credit: FlowControl,
    session: SessionId,
    /// The bytes of returns in flight that count against the window, the amount that needs no
    /// permission.
    used: Arc<AtomicUsize>,
}

impl ReturnWindow {
    /// Creates an empty window for `session`.
    pub fn new(credit: FlowControl, session: SessionId) -> Self {
        Self { credit, session, used: Arc::default() }
    }

    /// Counts a call with the return `parts` as in flight until the returned guard is dropped.
    ///
    /// The call is charged to the session's window (the bytes that it may send without permission)
    /// if it fits, and to the credit that it was granted otherwise.
    pub fn charge(&self, parts: &[ReturnPart]) -> InFlight {
        let bytes = parts.iter().map(|part| part.weight() + RETURN_PART_OVERHEAD_BYTES).sum();

        // Only the session's reader adds to its window, so the count cannot grow between the check
        // and the addition.
        if self.used.load(Ordering::Relaxed) + bytes <= RETURN_WINDOW_BYTES {
            self.used.fetch_add(bytes, Ordering::Relaxed);
            return InFlight { bytes, window: Some(Arc::clone(&self.used)), credit: None };
        }

        self.credit.spend(self.session, bytes);
        InFlight { bytes, window: None, credit: Some((self.credit.clone(), self.session)) }
    }

    /// Requests permission to send `bytes` of returns beyond the session's free allowance. The
    /// grant is sent through `send_queue`.
    pub fn request_credit(&self, bytes: u64, send_queue: &SendQueue) {
        self.credit.request(self.session, bytes, send_queue);
    }
}

impl Drop for ReturnWindow {
    fn drop(&mut self) {
        self.credit.end(self.session);
    }
}

/// A guard for a return call in flight. Dropping it frees the window space or the credit that the
/// call used.
pub struct InFlight {
    bytes: usize,
    window: Option<Arc<AtomicUsize>>,
    credit: Option<(FlowControl, SessionId)>,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if let Some(used) = &self.window {
            used.fetch_sub(self.bytes, Ordering::Relaxed);
        }
        if let Some((credit, session)) = &self.credit {
            credit.settle(*session, self.bytes);
        }
    }
}
