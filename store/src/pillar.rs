//! Labels and secrets: the commands that change them, and a secret as the truth holds it.
//!
//! **Invariants.** A value is sealed before it is proposed, so that log, snapshots and backups hold
//! ciphertext only.

use saltern_wire::MinionId;
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::PublicKey;
use saltern_wire::pillar::{LabelChange, Readers, SecretRecord};
use serde::{Deserialize, Serialize};

/// Labels and secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PillarCommand {
    /// Changes labels of an accepted minion. They end with its key.
    Label {
        /// Which minion.
        minion: MinionId,
        /// What changes.
        change: LabelChange,
    },
    /// Sets a secret. Refused if the value was sealed under a state secret that is no longer in
    /// force.
    SetSecret {
        /// Its name.
        name: String,
        /// Its value; `None` keeps the one that it has.
        value: Option<SealedValue>,
        /// Who is given it; `None` keeps them.
        readers: Option<Readers>,
    },
    /// Forgets a secret.
    DeleteSecret {
        /// Its name.
        name: String,
    },
}

/// The value of a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedValue {
    /// The number of the state secret that was in force.
    pub epoch: u64,
    /// Names the key that opens it.
    pub key: PublicKey,
    /// The ciphertext.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

/// A secret of the truth.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedSecret {
    /// What admins may read of it.
    pub record: SecretRecord,
    /// Its value.
    pub value: SealedValue,
}

impl Encoded for SealedSecret {
    const KIND: u8 = 111;
}
