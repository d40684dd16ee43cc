//! Minion keys and what the operator decided about them.

use crate::crypto::{Fingerprint, PublicKey};
use crate::id::{MinionId, Ordinal};
use crate::time::LogicalTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What operators read of a cloned minion.
pub const CLONED: &str = "cloned: two machines worked under its key, and its jobs wait";

/// What operators do about a cloned minion.
pub fn remedy_for_clone(minion: &MinionId) -> String {
    format!(
        "stop the minion on the copy and remove its data directory; \
         then `saltern key accept --fingerprint` with what `saltern key show {minion}` prints"
    )
}

/// What was decided about a key. The names on the wire are Salt's.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum KeyState {
    /// The minion may work.
    Accepted,
    /// A second key came for an id that belongs to another one: impersonation, or a reinstalled
    /// machine.
    Denied,
    /// Waits for an operator ("unaccepted").
    Pending,
    /// Remembered and refused.
    Rejected,
}

impl KeyState {}

/// One key as the truth holds it. An id has at most one key that is not denied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRecord {
    /// Whose it says it is.
    pub minion: MinionId,
    /// The key.
    pub public_key: PublicKey,
    /// What was decided.
    pub state: KeyState,
    /// The minion's number, from its first acceptance on.
    #[serde(default)]
    pub ordinal: Option<Ordinal>,
    /// When it was first submitted.
    pub submitted: LogicalTime,
    /// The address that it came from, or the /64 network of an IPv6 one, if the master knew.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// When the last decision was made.
    #[serde(default)]
    pub decided: Option<LogicalTime>,
    /// Which operator decided.
    #[serde(default)]
    pub decided_by: Option<String>,
    /// When two agents were found at work under this key. Its jobs wait until an operator accepts
    /// it again, or deletes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cloned: Option<LogicalTime>,
}

impl KeyRecord {
    /// What people compare with `saltern-minion fingerprint`.
    pub fn fingerprint(&self) -> Fingerprint {
        self.public_key.fingerprint()
    }
}
