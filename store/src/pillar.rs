//! The commands that change minion labels and pillar secrets, and the form in which the replicated
//! state stores a secret.
//!
//! A secret's value is encrypted before it is proposed, so the log, snapshots and backups contain
//! only ciphertext.

use saltern_model::label::LabelChange;
use saltern_model::secret::{SecretReaders, SecretRecord};
use saltern_wire::MinionId;
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::PublicKey;
use serde::{Deserialize, Serialize};

/// A command that changes minion labels or pillar secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PillarCommand {
    /// Changes the labels of an accepted minion. The labels are removed together with the minion's
    /// key.
    Label {
        /// The minion whose labels change.
        minion: MinionId,
        /// The change to make to the labels.
        change: LabelChange,
    },
    /// Creates or updates a pillar secret. Refused if the value was encrypted under a state secret
    /// (the cluster's encryption secret) that has since been replaced.
    SetSecret {
        /// The secret's name.
        name: String,
        /// The new encrypted value, or `None` to retain the current value.
        value: Option<SealedValue>,
        /// The minions that may read the secret, or `None` to retain the current readers.
        readers: Option<SecretReaders>,
    },
    /// Deletes a pillar secret.
    DeleteSecret {
        /// The secret's name.
        name: String,
    },
}

/// The encrypted value of a pillar secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedValue {
    /// The number of the state secret (the cluster's encryption secret) that was current when the
    /// value was encrypted.
    pub epoch: u64,
    /// The public half of the key pair that the value was encrypted for.
    pub key: PublicKey,
    /// The ciphertext.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

/// A pillar secret as the replicated state stores it, with its value encrypted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedSecret {
    /// The secret's metadata, which admins may read.
    pub record: SecretRecord,
    /// The secret's encrypted value.
    pub value: SealedValue,
}

impl Encoded for SealedSecret {
    const KIND: u8 = 111;
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-sealed-secret" => SealedSecret);
