//! Flow control for job returns: decides how many bytes the minion may send to its master now. This
//! module does no I/O.
//!
//! A fleet that reconnects with full outboxes could send a thousand times more than its masters can
//! accept, only to be told to retry later. To prevent this, a minion has two allowances:
//!
//! - The **window** is always available. Up to `RETURN_WINDOW_BYTES` may be unacknowledged at a
//!   time, so small returns are sent immediately.
//! - **Credit** covers anything larger. The minion requests it with a `Want` message, and the
//!   master serves its minions in turn.
//!
//! A master announces that it takes requests with a credit of 0 bytes, when it admits the minion.
//! Until then, the minion uses only the window.
//!
//! **Invariants.** At most one `Want` is outstanding. Bytes charged to the window are released when
//! their call ends, whatever its result. Credit is spent only once.

use saltern_wire::cast;
use saltern_wire::limits::RETURN_WINDOW_BYTES;

/// The flow-control allowance that a call carrying job returns was charged to: either the fixed
/// window of unacknowledged bytes, or credit (extra bytes that the master has allowed).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CreditCharge {
    /// The call occupies this many bytes of the window until it ends.
    Window(usize),
    /// The call has spent credit, so nothing is released when it ends.
    Spent,
}

/// The flow control for job returns in one session with a master. The minion may always have a
/// small window of bytes in flight. For more, it needs credit, which is a number of bytes that the
/// master allows it to send.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Credit {
    /// Whether the master has sent its first credit, and so takes requests for more.
    is_announced: bool,
    /// The bytes of calls in flight that count against `RETURN_WINDOW_BYTES`, the amount that may
    /// be sent without the master's permission.
    window_used: usize,
    /// The number of extra bytes that the master has allowed and that have not been sent yet.
    credit_left: usize,
    /// Whether the minion is waiting for the master's permission to send more bytes.
    is_requested: bool,
}

impl Credit {
    /// Returns the maximum number of bytes that the next call may carry.
    pub fn available_bytes(&self) -> usize {
        self.window_free().max(self.credit_left)
    }

    fn window_free(&self) -> usize {
        RETURN_WINDOW_BYTES.saturating_sub(self.window_used)
    }

    /// Accounts for a call of `bytes` bytes that is about to be sent. It is charged to the fixed
    /// window of unacknowledged bytes if it fits there, and otherwise to the extra bytes that the
    /// master has allowed.
    pub fn charge(&mut self, bytes: usize) -> CreditCharge {
        if bytes <= self.window_free() {
            self.window_used += bytes;
            return CreditCharge::Window(bytes);
        }

        self.credit_left = self.credit_left.saturating_sub(bytes);
        CreditCharge::Spent
    }

    /// Frees the bytes that a call occupied in the flow-control window, whether the call was
    /// answered, refused or abandoned.
    pub fn release(&mut self, charge: CreditCharge) {
        if let CreditCharge::Window(bytes) = charge {
            self.window_used = self.window_used.saturating_sub(bytes);
        }
    }

    /// Records that the master allows `bytes` more bytes of returns to be sent. This replaces any
    /// unspent credit.
    pub fn handle_credit(&mut self, bytes: u64) {
        self.is_announced = true;
        self.is_requested = false;
        self.credit_left = cast::saturating::<usize>(bytes);
    }

    /// Returns the number of bytes for which to request the master's permission (credit), given
    /// that `waiting` bytes of returns cannot be sent now. Marks the request as outstanding.
    ///
    /// Returns `None` if nothing is waiting, a request is already outstanding, or the master does
    /// not take requests yet.
    pub fn request_credit(&mut self, waiting: u64) -> Option<u64> {
        if !self.is_announced || self.is_requested || waiting == 0 {
            return None;
        }
        self.is_requested = true;
        Some(waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_window_is_used_until_the_master_announces_credit() {
        let mut credit = Credit::default();
        assert_eq!(
            (credit.available_bytes(), credit.request_credit(1 << 20)),
            (RETURN_WINDOW_BYTES, None)
        );
        let early = credit.charge(1_000);
        credit.handle_credit(0);
        assert_eq!(
            (credit.available_bytes(), credit.request_credit(1 << 20)),
            (RETURN_WINDOW_BYTES - 1_000, Some(1 << 20))
        );

        credit.release(early);
        assert_eq!(credit.available_bytes(), RETURN_WINDOW_BYTES);
    }

    #[test]
    fn a_small_return_occupies_the_window_until_its_call_ends() {
        let mut credit = Credit::default();
        credit.handle_credit(0);
        assert_eq!(credit.available_bytes(), RETURN_WINDOW_BYTES);
        let charge = credit.charge(10_000);
        assert_eq!(credit.available_bytes(), RETURN_WINDOW_BYTES - 10_000);
        credit.release(charge);
        assert_eq!(credit.available_bytes(), RETURN_WINDOW_BYTES);
    }

    #[test]
    fn a_large_return_requests_credit_once_and_leaves_the_window_free() {
        let mut credit = Credit::default();
        credit.handle_credit(0);
        assert_eq!(credit.request_credit(5_000_000), Some(5_000_000));
        assert_eq!(credit.request_credit(6_000_000), None, "only one request may be outstanding");

        credit.handle_credit(1_000_000);
        assert_eq!(credit.available_bytes(), 1_000_000);
        let large = credit.charge(900_000);
        assert_eq!(credit.available_bytes(), 100_000, "credit is spent only once");

        credit.release(large);
        assert_eq!(credit.available_bytes(), 100_000);
        let small = credit.charge(500);
        assert_eq!((small, credit.available_bytes()), (CreditCharge::Window(500), 100_000));
        assert_eq!(credit.request_credit(4_100_000), Some(4_100_000));

        credit.handle_credit(700_000);
        assert_eq!(
            credit.available_bytes(),
            700_000,
            "a new credit takes the place of the old one"
        );
    }
}
