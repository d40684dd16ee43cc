//! The keys of stock minions, and their answers to a gateway's queries (ADR 95).

use saltern_wire::crypto::{Fingerprint, PublicKey};
use saltern_wire::files::Environment;
use saltern_wire::id::{JobId, MinionId};
use saltern_wire::stock::StockConfig;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The incarnation of every stock minion. A native minion draws a new one when it loses its
/// journal, but a stock minion has no journal.
pub const INCARNATION: u64 = 1;

/// An RSA public key as PEM text, in the form that OpenSSL writes. The gateway has validated it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StockKey(pub String);

impl StockKey {
    /// Returns the value that stands for this key of `minion` wherever a native minion has its
    /// ed25519 key. It is a hash, so no native minion can sign for it.
    pub fn identity(&self, minion: &MinionId) -> PublicKey {
        let text = format!("{minion}\0{}", self.0.trim());
        PublicKey(blake3::derive_key("saltern 2026 stock minion", text.as_bytes()))
    }

    /// Returns the fingerprint that Salt's `key.finger` shows: the SHA-256 of the lines between the
    /// first and the last, with their line breaks.
    pub fn fingerprint(&self) -> Fingerprint {
        let mut hash = Sha256::new();
        for line in self.0.lines().filter(|line| !line.is_empty() && !line.starts_with("-----")) {
            hash.update(line);
            hash.update("\n");
        }
        Fingerprint(hash.finalize().into())
    }

    /// Returns the fingerprint with a colon between its bytes, as `master_finger` requires.
    pub fn salt_fingerprint(&self) -> String {
        self.fingerprint().0.map(|byte| format!("{byte:02x}")).join(":")
    }
}

/// The key of the minion that an adopted host does not use at the moment. Its minion gets no jobs,
/// and is told that the key is pending.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParkedKey {
    /// The ed25519 key, or the [`StockKey::identity`] of `stock`.
    pub public_key: PublicKey,
    /// The RSA key, if the parked minion is the stock one.
    pub stock: Option<StockKey>,
}

/// A stock minion's answer to a job that a gateway has published for its own purposes. A load
/// balancer may deliver it to another master, which passes it on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct QueryAnswer {
    /// The jid of the query.
    pub jid: JobId,
    /// The minion that has answered.
    pub minion: MinionId,
    /// The [`StockKey::identity`] of the key with which the minion has authenticated.
    pub identity: PublicKey,
    /// The result of the query.
    pub finding: Finding,
}

/// The options of a stock minion that select its pillar. Each is `None` if it is not set.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Environments {
    /// The only environment of the pillar tree that the minion uses.
    pub pillarenv: Option<Environment>,
    /// The environment of the file tree, which also selects the pillar under
    /// `pillarenv_from_saltenv`.
    pub saltenv: Option<Environment>,
}

/// The result of a gateway's query to a stock minion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Finding {
    /// The minion has described itself.
    Minion {
        /// The version of Salt.
        version: String,
        /// A number that differs for each process of the minion, if the host could tell them apart.
        process: Option<u64>,
        /// The minion's configuration.
        config: StockConfig,
        /// The environments with which the minion asks for its pillar.
        environments: Environments,
    },
    /// The minion has the job or the data that the query asked for.
    Found,
    /// The minion does not have it.
    NotFound,
    /// The function has failed, so the answer proves only who the minion is.
    Failed,
}
