//! The pure bookkeeping of flow control: how many bytes of returns each session may send, and which
//! session is served next.
//!
//! **Invariants.** Credit that is granted and not yet answered stays within the limit passed to
//! [`CreditLedger::new`], as long as minions respect their credit. Requests are served in order of
//! arrival, up to [`QUANTUM_BYTES`] at a time. A minion that needs more joins the end of the queue
//! again. Credit is freed when its session ends or when it is unused for [`UNUSED_MAX`].

use crate::sessions::roster::SessionId;
use saltern_wire::limits::SESSION_MESSAGE_BYTES_MAX;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The maximum bytes of returns that one grant permits a minion to send. This is the size limit of
/// one call, which exceeds the largest part of a return.
const QUANTUM_BYTES: u64 = SESSION_MESSAGE_BYTES_MAX as u64;

/// The time after which a minion's unused credit (permission to send returns) is reclaimed for
/// other sessions. A slow connection needs this long to send one full grant. Returns that arrive
/// later are limited only by the capacity of the inbox.
const UNUSED_MAX: Duration = Duration::from_secs(5);

/// One session's credit, which is its permission to send returns. All amounts are in bytes.
#[derive(Debug, Default)]
struct Account {
    /// The credit that was granted and has not been used yet.
    unused: u64,
    /// The monotonic time of the latest grant.
    granted_at: Duration,
    /// The size of the returns that have arrived and have not been answered yet.
    in_flight: u64,
    /// The credit that the session has requested and is waiting for.
    requested: u64,
    /// Whether the session is in the queue for credit.
    queued: bool,
}

/// A master's ledger of credit for returns, with the queue of sessions that wait for credit.
#[derive(Debug)]
pub struct CreditLedger {
    bytes_max: u64,
    /// The sum of the unused and in-flight bytes of all accounts.
    outstanding: u64,
    accounts: BTreeMap<SessionId, Account>,
    queue: VecDeque<SessionId>,
    /// The time and session of each recent grant, oldest first, for expiring unused credit. Some of
    /// these grants may already be used up.
    recent_grants: VecDeque<(Duration, SessionId)>,
}

impl CreditLedger {
    /// Creates a ledger in which all of `bytes_max` is available.
    pub fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            outstanding: 0,
            accounts: BTreeMap::new(),
            queue: VecDeque::new(),
            recent_grants: VecDeque::new(),
        }
    }

    /// Queues a request for credit (permission) to send `bytes` of returns, which replaces the
    /// session's earlier request. Any unused credit of the session is freed.
    pub fn request(&mut self, session: SessionId, bytes: u64) {
        let account = self.accounts.entry(session).or_default();
        self.outstanding -= std::mem::take(&mut account.unused);
        account.requested = bytes;
        if bytes > 0 && !std::mem::replace(&mut account.queued, true) {
            self.queue.push_back(session);
        }
        self.close_if_idle(session);
    }

    /// Records that `session` has sent `bytes` of returns that need credit (permission from this
    /// master). Bytes that exceed its credit are counted too.
    pub fn spend(&mut self, session: SessionId, bytes: u64) {
        let account = self.accounts.entry(session).or_default();
        let covered = account.unused.min(bytes);
        account.unused -= covered;
        account.in_flight += bytes;
        self.outstanding += bytes - covered;
    }

    /// Frees the credit for `bytes` of returns from `session` that have been answered.
    pub fn settle(&mut self, session: SessionId, bytes: u64) {
        let Some(account) = self.accounts.get_mut(&session) else { return };
        let settled = account.in_flight.min(bytes);
        account.in_flight -= settled;
        self.outstanding -= settled;
        self.close_if_idle(session);
    }

    /// Frees all credit of a session that has ended, and removes the session from the queue.
    pub fn end(&mut self, session: SessionId) {
        if let Some(account) = self.accounts.remove(&session) {
            self.outstanding -= account.unused + account.in_flight;
            if account.queued {
                self.queue.retain(|queued| *queued != session);
            }
        }
    }

    /// Reclaims expired credit (permission to send returns), and then grants credit to waiting
    /// sessions in order, up to `capacity` bytes in total.
    ///
    /// Returns each session that received credit, with the amount in bytes.
    pub fn poll(&mut self, now: Duration, capacity: u64) -> Vec<(SessionId, u64)> {
        self.reclaim_expired(now);

        let mut grants = Vec::new();
        let mut available = self.bytes_max.saturating_sub(self.outstanding).min(capacity);
        while let Some(session) = self.queue.front().copied() {
            let Some(account) = self.accounts.get_mut(&session) else {
                self.queue.pop_front();
                continue;
            };

            // A session gets at most one quantum at a time. If that does not fit, later sessions
            // wait too.
            let bytes = account.requested.min(QUANTUM_BYTES);
            if bytes > available {
                break;
            }

            self.queue.pop_front();
            account.queued = false;
            if bytes == 0 {
                // The session has withdrawn its request.
                self.close_if_idle(session);
                continue;
            }

            account.requested = 0;
            account.unused = bytes;
            account.granted_at = now;
            self.recent_grants.push_back((now, session));
            self.outstanding += bytes;
            available -= bytes;
            grants.push((session, bytes));
        }

        grants
    }

    /// Returns the bytes of credit that are granted or in use and not yet answered.
    pub fn outstanding(&self) -> u64 {
        self.outstanding
    }

    /// Returns the number of sessions that wait for credit.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Frees the credit that has been unused for [`UNUSED_MAX`].
    fn reclaim_expired(&mut self, now: Duration) {
        while let Some((granted_at, session)) = self
            .recent_grants
            .pop_front_if(|(granted_at, _)| now.saturating_sub(*granted_at) >= UNUSED_MAX)
        {
            // Skip the session if it has received a newer grant since.
            let Some(account) =
                self.accounts.get_mut(&session).filter(|account| account.granted_at == granted_at)
            else {
                continue;
            };

            self.outstanding -= std::mem::take(&mut account.unused);
            self.close_if_idle(session);
        }
    }

    /// Removes the account of `session` if it has no credit and no request.
    fn close_if_idle(&mut self, session: SessionId) {
        let is_idle =
            |account: &Account| !account.queued && account.unused + account.in_flight == 0;
        if self.accounts.get(&session).is_some_and(is_idle) {
            self.accounts.remove(&session);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;
    const SECOND: Duration = Duration::from_secs(1);

    fn session_id(number: u64) -> SessionId {
        SessionId(number)
    }

    #[test]
    fn requests_are_granted_in_order_within_the_limit() {
        let mut credits = CreditLedger::new(3 * MIB);
        for session in 1..=4 {
            credits.request(session_id(session), 10 * MIB);
        }

        let given = credits.poll(SECOND, u64::MAX);
        assert_eq!(given, [(session_id(1), MIB), (session_id(2), MIB), (session_id(3), MIB)]);
        assert_eq!(credits.poll(SECOND, u64::MAX), []);

        // Session 1 uses its credit and requests more. It is now behind session 4 in the queue.
        credits.spend(session_id(1), MIB);
        credits.request(session_id(1), 9 * MIB);
        assert_eq!(credits.poll(SECOND, u64::MAX), [], "it is under way");

        credits.settle(session_id(1), MIB);
        assert_eq!(credits.poll(SECOND, u64::MAX), [(session_id(4), MIB)]);
        credits.end(session_id(2));
        assert_eq!(credits.poll(SECOND, u64::MAX), [(session_id(1), MIB)]);
        assert_eq!((credits.outstanding(), credits.waiting()), (3 * MIB, 0));
    }

    /// Checks that credit (the bytes of returns that a session may send) expires after five seconds
    /// if it is not used. `spend` records that bytes have arrived, and `settle` that they have been
    /// dealt with. The arguments of `poll` are the time and a limit on new grants.
    #[test]
    fn unused_credit_is_reclaimed() {
        let mut credits = CreditLedger::new(MIB);
        credits.request(session_id(1), MIB);
        credits.request(session_id(2), 300);
        assert_eq!(credits.poll(SECOND, u64::MAX), [(session_id(1), MIB)]);
        assert_eq!(credits.poll(5 * SECOND, u64::MAX), []);
        assert_eq!(credits.poll(6 * SECOND, u64::MAX), [(session_id(2), 300)]);

        // Session 1 sends after its credit has expired. The bytes still count while they are in
        // flight.
        credits.spend(session_id(1), MIB);
        assert_eq!(credits.outstanding(), MIB + 300);

        credits.settle(session_id(1), MIB);
        credits.request(session_id(2), 100);
        assert_eq!(
            credits.poll(6 * SECOND, u64::MAX),
            [(session_id(2), 100)],
            "its unused 300 bytes are replaced"
        );
        assert_eq!(credits.outstanding(), 100);

        credits.spend(session_id(2), 100);
        credits.settle(session_id(2), 100);
        credits.poll(99 * SECOND, u64::MAX);
        assert!(
            credits.outstanding() == 0
                && credits.accounts.is_empty()
                && credits.recent_grants.is_empty()
        );
    }

    #[test]
    fn a_minion_that_keeps_changing_its_request_has_one_place_in_the_queue() {
        let mut credits = CreditLedger::new(MIB);
        for round in 0..1_000 {
            credits.request(session_id(1), round % 2);
            credits.request(session_id(2), 7);
        }

        assert_eq!(credits.waiting(), 2);
        credits.request(session_id(1), 0);
        assert_eq!(credits.poll(SECOND, u64::MAX), [(session_id(2), 7)]);

        credits.end(session_id(2));
        assert!(
            credits.outstanding() == 0 && credits.accounts.is_empty() && credits.queue.is_empty()
        );
    }

    #[test]
    fn no_credit_is_granted_until_the_inbox_has_space() {
        let mut credits = CreditLedger::new(8 * MIB);
        credits.request(session_id(1), 2 * MIB);
        assert_eq!(credits.poll(SECOND, MIB - 1), []);
        assert_eq!(credits.waiting(), 1);
        assert_eq!(credits.poll(SECOND, MIB), [(session_id(1), MIB)]);
    }

    /// Checks the bookkeeping of credit (the bytes of returns that sessions may send) under random
    /// operations.
    #[test]
    fn outstanding_credit_always_equals_the_sum_of_the_accounts() {
        let mut credits = CreditLedger::new(5 * MIB);

        // A linear congruential generator with a fixed seed keeps the test reproducible.
        let mut state = 7_u64;
        let mut random_below = |bound: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        };

        // Apply random operations for nine sessions. A grant must never exceed the limit, and the
        // total must match the accounts after every step.
        for step in 0..20_000_u64 {
            let session = session_id(random_below(9));
            let bytes = random_below(2 * MIB);
            match random_below(5) {
                0 => credits.request(session, bytes),
                1 => credits.spend(session, bytes),
                2 => credits.settle(session, bytes),
                3 if random_below(20) == 0 => credits.end(session),
                _ => {
                    let before = credits.outstanding();
                    let granted: u64 = credits
                        .poll(Duration::from_millis(step), u64::MAX)
                        .iter()
                        .map(|(_, granted)| granted)
                        .sum();
                    assert!(
                        granted == 0 || credits.outstanding() <= 5 * MIB,
                        "{before} before, {granted} more"
                    );
                }
            }

            let sum: u64 =
                credits.accounts.values().map(|account| account.unused + account.in_flight).sum();
            assert_eq!(credits.outstanding(), sum);
        }
    }
}
