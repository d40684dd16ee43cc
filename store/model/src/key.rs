//! Minion keys and their acceptance status.

use crate::stock::{ParkedKey, StockKey};
use saltern_wire::crypto::{Fingerprint, PublicKey};
use saltern_wire::id::{MinionId, Ordinal};
use saltern_wire::runner::KeyChange;
use saltern_wire::stock::MinionKind;
use saltern_wire::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The acceptance status of a minion key. The serialized names are the same as in Salt.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum KeyState {
    /// The key is accepted, so the minion may connect and run jobs.
    Accepted,
    /// The key was submitted for a minion id that already has a different key. This indicates
    /// impersonation or a reinstalled machine.
    Denied,
    /// The key is waiting for an operator's decision ("unaccepted" in Salt).
    Pending,
    /// The key was rejected. It stays on record, and the minion is refused.
    Rejected,
}

/// A minion key as stored in the replicated state. Each minion id has at most one key that is not
/// denied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRecord {
    /// The minion id that the key was submitted for.
    pub minion: MinionId,
    /// The minion's public key. For a stock minion, this is the [`StockKey::identity`].
    pub public_key: PublicKey,
    /// The acceptance status of the key.
    pub state: KeyState,
    /// The minion's ordinal (its sequential number), assigned when the key is first accepted.
    #[serde(default)]
    pub ordinal: Option<Ordinal>,
    /// The time at which the key was first submitted.
    pub submitted: LogicalTime,
    /// The address that the key was submitted from (for IPv6, its /64 network), if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The time of the latest decision about the key.
    #[serde(default)]
    pub decided: Option<LogicalTime>,
    /// The operator who made the latest decision.
    #[serde(default)]
    pub decided_by: Option<String>,
    /// The time at which two minion processes were found running with this key. The minion's jobs
    /// are on hold until an operator accepts the key again or deletes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cloned: Option<LogicalTime>,
    /// The RSA key of a stock minion, or `None` for a native minion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stock: Option<StockKey>,
    /// The key of the host's other minion, if `saltern migrate adopt` has installed a second one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parked: Option<Box<ParkedKey>>,
}

impl KeyRecord {
    /// Returns the public key as PEM text: RSA for a stock minion, and Ed25519 for a native one.
    pub fn public_pem(&self) -> String {
        self.stock.as_ref().map_or_else(|| self.public_key.to_pem(), |stock| stock.0.clone())
    }

    /// Creates the record of a native minion's key that was `submitted` from an unknown address.
    pub fn pending(minion: MinionId, public_key: PublicKey, submitted: LogicalTime) -> Self {
        Self {
            minion,
            public_key,
            state: KeyState::Pending,
            ordinal: None,
            submitted,
            source: None,
            decided: None,
            decided_by: None,
            cloned: None,
            stock: None,
            parked: None,
        }
    }

    /// Returns the kind of minion that has this key.
    pub fn kind(&self) -> MinionKind {
        if self.stock.is_some() { MinionKind::Stock } else { MinionKind::Native }
    }

    /// Returns whether `key` is parked beside this key.
    pub fn has_parked(&self, key: &PublicKey) -> bool {
        self.parked.as_ref().is_some_and(|parked| parked.public_key == *key)
    }

    /// Returns the key's fingerprint, which operators compare with the output of
    /// `saltern-minion fingerprint`, or of `salt-call --local key.finger` on a stock minion.
    pub fn fingerprint(&self) -> Fingerprint {
        self.stock.as_ref().map_or_else(|| self.public_key.fingerprint(), StockKey::fingerprint)
    }
}

impl KeyState {
    /// Returns whether `change` can be applied to a key in this state.
    ///
    /// `include_decided` extends the change to keys that are no longer pending. `is_exact` means
    /// that the key was selected by fingerprint. A denied key, which is a second key for the same
    /// minion id, can only be accepted that way.
    pub fn allows(self, change: KeyChange, include_decided: bool, is_exact: bool) -> bool {
        match (change, self) {
            (KeyChange::Delete, _) | (KeyChange::Accept | KeyChange::Reject, Self::Pending) => true,
            (KeyChange::Accept, Self::Rejected) | (KeyChange::Reject, Self::Accepted) => {
                include_decided
            }
            (KeyChange::Accept, Self::Denied) => include_decided && is_exact,
            (KeyChange::Accept, Self::Accepted)
            | (KeyChange::Reject, Self::Rejected | Self::Denied) => false,
        }
    }
}
