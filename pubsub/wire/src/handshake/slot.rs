//! Admission control for handshakes. If too many minions connect at once, the master replies to a
//! hello with a time slot, which tells the minion when to come back.
//!
//! ```text
//!   minion ── hello ────────────────▶ master   over its rate limit; it does no cryptography
//!          ◀── slot: N ms, ticket ───          the connection is closed
//!          …  N ms …
//!          ── hello · ticket ───────▶          served before minions without a ticket
//! ```
//!
//! A slot is not an error. The master has reserved capacity for the minion, which comes back once.
//! Slots and tickets are not encrypted and prove nothing. A stolen ticket allows one handshake,
//! which the thief could have requested anyway.
//!
//! A slot message is shorter than any second handshake message, so the two cannot be confused. A
//! minion presents a ticket only to the address that issued it.

use crate::handshake::SESSION_VERSION;

/// The longest time that a minion waits when a busy master tells it to retry the handshake later,
/// in milliseconds. That reply is not authenticated, so this limits the delay that a forged one can
/// cause.
pub const SLOT_WAIT_MS_MAX: u32 = 60_000;

/// The length of an encoded [`Ticket`] (a reservation for a later handshake at a busy master), in
/// bytes.
const TICKET_BYTES: usize = 24;

/// The length of the message with which a busy master tells a minion to connect later, in bytes: a
/// marker byte, the wait and the reservation ticket. It is shorter than a normal handshake reply,
/// which has at least two keys and a tag.
const SLOT_BYTES: usize = 1 + 4 + TICKET_BYTES;

/// The first byte of the message with which a busy master tells a minion to connect later.
const SLOT_MARK: u8 = 0x51;

/// The length of the ephemeral key that precedes the payload of a minion's hello, in bytes.
const EPHEMERAL_BYTES: usize = 32;

/// A minion's reservation for a handshake at a busy master. It is valid once, only at the master
/// that issued it, and only until that master restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    /// The number of the reservation. On the wire, 0 means that there is no ticket.
    pub number: u64,
    /// Random bytes that keep a peer from guessing another minion's ticket.
    pub secret: [u8; 16],
}

/// A busy master's reply to a minion's first handshake message, which tells the minion when to
/// connect again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slot {
    /// The time to wait before connecting again, in milliseconds.
    pub wait_ms: u32,
    /// The ticket to present in the next hello. `None` means that the master's queue is full and
    /// nothing was reserved, so the minion starts over next time.
    pub ticket: Option<Ticket>,
}

impl Ticket {
    /// The ticket of a probe that has no reservation. It gives no precedence, and only asks the
    /// master not to reserve a slot that the probe cannot wait for.
    pub const PROBE: Self = Self { number: u64::MAX, secret: [0; 16] };

    /// Encodes the ticket. In a hello, these bytes follow the protocol version.
    #[must_use]
    pub fn to_bytes(self) -> [u8; TICKET_BYTES] {
        let mut bytes = [0; TICKET_BYTES];
        bytes[..8].copy_from_slice(&self.number.to_be_bytes());
        bytes[8..].copy_from_slice(&self.secret);
        bytes
    }

    /// Decodes the output of [`Ticket::to_bytes`]. Returns `None` if the number is 0, which means
    /// that there is no ticket.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; TICKET_BYTES]) -> Option<Self> {
        let (number, secret) = bytes.split_first_chunk::<8>()?;
        let number = u64::from_be_bytes(*number);
        let secret = secret.try_into().ok()?;
        (number != 0).then_some(Self { number, secret })
    }

    /// Extracts the ticket from a minion's first handshake message, or returns `None` if it has
    /// none. This is cheap because it needs no cryptography. The ticket is not validated.
    #[must_use]
    pub fn in_hello(message: &[u8]) -> Option<Self> {
        let (version, ticket) = message.get(EPHEMERAL_BYTES..)?.split_first()?;
        if *version != SESSION_VERSION {
            return None;
        }
        Self::from_bytes(ticket.try_into().ok()?)
    }
}

impl Slot {
    /// Encodes the slot as the message that the master sends instead of its handshake reply.
    #[must_use]
    pub fn to_bytes(self) -> [u8; SLOT_BYTES] {
        let mut bytes = [0; SLOT_BYTES];
        bytes[0] = SLOT_MARK;
        bytes[1..5].copy_from_slice(&self.wait_ms.to_be_bytes());
        if let Some(ticket) = self.ticket {
            bytes[5..].copy_from_slice(&ticket.to_bytes());
        }
        bytes
    }

    /// Decodes a master's first message as an instruction to connect later, or returns `None` if it
    /// is something else. The wait is capped at [`SLOT_WAIT_MS_MAX`].
    #[must_use]
    pub fn from_bytes(message: &[u8]) -> Option<Self> {
        let bytes: &[u8; SLOT_BYTES] = message.try_into().ok()?;
        let (mark, rest) = bytes.split_first()?;
        if *mark != SLOT_MARK {
            return None;
        }

        let (wait, ticket) = rest.split_first_chunk::<4>()?;
        let wait_ms = u32::from_be_bytes(*wait).min(SLOT_WAIT_MS_MAX);
        Some(Self { wait_ms, ticket: Ticket::from_bytes(ticket.try_into().ok()?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_encoding_of_a_slot_is_stable() {
        let ticket = Ticket { number: 258, secret: [7; 16] };
        let slot = Slot { wait_ms: 1_500, ticket: Some(ticket) };
        let mut frozen = vec![0x51, 0, 0, 0x05, 0xdc, 0, 0, 0, 0, 0, 0, 1, 2];
        frozen.extend_from_slice(&[7; 16]);
        assert_eq!(slot.to_bytes().as_slice(), frozen);
        assert_eq!(Slot::from_bytes(&frozen), Some(slot));

        let queue_full = Slot { wait_ms: 9, ticket: None };
        assert_eq!(Slot::from_bytes(&queue_full.to_bytes()), Some(queue_full), "no ticket");
        let longest_wait = Slot { wait_ms: u32::MAX, ticket: None };
        assert_eq!(
            Slot::from_bytes(&longest_wait.to_bytes()).map(|slot| slot.wait_ms),
            Some(SLOT_WAIT_MS_MAX)
        );
    }

    proptest! {
        #[test]
        fn only_well_formed_bytes_decode_as_a_slot_or_ticket(
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            if let Some(slot) = Slot::from_bytes(&bytes) {
                prop_assert_eq!((bytes.len(), bytes[0]), (SLOT_BYTES, SLOT_MARK));
                prop_assert!(slot.wait_ms <= SLOT_WAIT_MS_MAX);
            }
            if let Some(ticket) = Ticket::in_hello(&bytes) {
                prop_assert_eq!(bytes.len(), EPHEMERAL_BYTES + 1 + TICKET_BYTES);
                prop_assert_ne!(ticket.number, 0);
            }
        }
    }
}
