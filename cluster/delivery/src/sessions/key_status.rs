//! Determines the status of the key that a minion has proved in its handshake.

use saltern_model::key::{KeyRecord, KeyState};
use saltern_wire::crypto::PublicKey;
use saltern_wire::session::KeyStatus;
use saltern_wire::testing::planted::{self, Planted};

/// Returns the status of `key` according to `records`, which are the key records of the minion id
/// that it claims. Returns `None` if no record has that key.
pub fn status_in_records(records: &[KeyRecord], key: &PublicKey) -> Option<KeyStatus> {
    if let Some(record) = records.iter().find(|record| record.has_parked(key)) {
        let is_rejected = record.state == KeyState::Rejected;
        return Some(if is_rejected { KeyStatus::Rejected } else { KeyStatus::Pending });
    }

    let record = records.iter().find(|record| record.public_key == *key)?;
    Some(match (record.state, record.ordinal) {
        (KeyState::Accepted, _) if record.cloned.is_some() => KeyStatus::Cloned,
        (KeyState::Accepted, Some(ordinal)) => KeyStatus::Accepted { ordinal },
        (KeyState::Rejected, Some(ordinal)) if planted::is(Planted::RejectedKeyServed) => {
            KeyStatus::Accepted { ordinal }
        }
        // An accepted key always has an ordinal. If it is missing, treat the key as pending.
        (KeyState::Accepted, None) | (KeyState::Pending, _) => KeyStatus::Pending,
        (KeyState::Denied, _) => KeyStatus::Denied,
        (KeyState::Rejected, _) => KeyStatus::Rejected,
    })
}

/// Returns the reason for ending a session whose key has `key_status`, or `None` if the session may
/// continue.
pub fn disconnect_reason(key_status: KeyStatus) -> Option<&'static str> {
    match key_status {
        KeyStatus::Pending | KeyStatus::Accepted { .. } => None,
        KeyStatus::Rejected => Some(
            "this minion's key is rejected; an admin can accept it with \
             `saltern key accept --include-decided`, or delete it with `saltern key delete`",
        ),
        KeyStatus::Denied => Some(
            "another key is already registered for this minion id; if the minion was reinstalled, \
             delete the old key with `saltern key delete`",
        ),
        KeyStatus::Cloned => Some(
            "two machines used this minion's key, so it is blocked; see \
             runbook/suspicious-minion.md in the documentation",
        ),
        KeyStatus::Deleted => Some(
            "this minion's key was deleted; the minion must enrol again and be accepted with \
             `saltern key accept`",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::{LogicalTime, MinionId, Ordinal};

    fn record(key: u8, state: KeyState, ordinal: Option<u32>) -> KeyRecord {
        KeyRecord {
            minion: MinionId::new("web-1").expect("an id"),
            public_key: PublicKey([key; 32]),
            state,
            ordinal: ordinal.map(Ordinal),
            submitted: LogicalTime::ZERO,
            source: None,
            decided: None,
            decided_by: None,
            cloned: None,
            stock: None,
            parked: None,
        }
    }

    #[test]
    fn status_depends_on_the_key_and_not_on_the_minion_id() {
        let records = [record(1, KeyState::Accepted, Some(7)), record(2, KeyState::Denied, None)];
        assert_eq!(
            status_in_records(&records, &PublicKey([1; 32])),
            Some(KeyStatus::Accepted { ordinal: Ordinal(7) })
        );
        assert_eq!(status_in_records(&records, &PublicKey([2; 32])), Some(KeyStatus::Denied));
        assert_eq!(status_in_records(&records, &PublicKey([3; 32])), None);
        assert_eq!(
            status_in_records(&[record(1, KeyState::Accepted, None)], &PublicKey([1; 32])),
            Some(KeyStatus::Pending)
        );
        assert_eq!(
            status_in_records(&[record(1, KeyState::Rejected, Some(7))], &PublicKey([1; 32])),
            Some(KeyStatus::Rejected)
        );
    }
}
