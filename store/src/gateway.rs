//! The commands and records with which the cluster serves stock minions (ADR 95).

use crate::pillar::{SealedSecret, SealedValue};
use saltern_model::key::KeyState;
use saltern_model::stock::StockKey;
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::PublicKey;
use saltern_wire::stock::MinionKind;
use saltern_wire::{JobId, MinionId, Ordinal};
use serde::{Deserialize, Serialize};

/// The number of claims that the cluster remembers for each stock minion.
pub const RECENT_CLAIMS_MAX: usize = 16;

/// A command that concerns the gateway or stock minions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum GatewayCommand {
    /// Stores the RSA key with which all masters present themselves to stock minions. Refused with
    /// `Conflict` if the cluster has another one, unless `replace` is set.
    SetKey {
        /// The public key.
        public: StockKey,
        /// The private key, as encrypted PEM text.
        private: SealedValue,
        /// Whether to replace another key, which stock minions may have pinned.
        replace: bool,
    },
    /// Renews the symmetric keys of all stock minions. Refused if the gateway has no key.
    Rotate,
    /// Does for a stock minion what [`crate::command::KeyCommand::Submit`] does for a native one.
    Submit {
        /// The id that the minion claims.
        minion: MinionId,
        /// The minion's public key.
        key: StockKey,
        /// The minion's IPv4 address or IPv6 /64 network.
        source: Option<String>,
    },
    /// Stores keys of a Salt master's minions, and replies with those that have changed.
    ///
    /// A key is skipped if its id has another key or cannot be accepted, if the cluster has already
    /// decided on it, if it is denied, or if too many keys are pending.
    ImportKeys(Vec<(MinionId, StockKey, KeyState)>),
    /// Parks the key of a native minion beside the accepted key of the stock minion on its host.
    Park {
        /// The id of both minions.
        minion: MinionId,
        /// The native minion's key.
        public_key: PublicKey,
    },
    /// Exchanges an accepted minion's key with its parked key, unless the minion already is of the
    /// wanted kind. Its ordinal and all data stay.
    Switch {
        /// The minion's id.
        minion: MinionId,
        /// The kind of minion that gets the jobs from now on.
        to: MinionKind,
        /// Whether to give up the returns of running jobs, instead of refusing with `Conflict`.
        force: bool,
    },
    /// Accepts jobs on behalf of stock minions. The reply is [`crate::command::Reply::Claimed`].
    Claim(Vec<Claim>),
}

/// A master's request to be the one that publishes a job to a stock minion. The first claim wins,
/// provided that the minion may accept the job at that log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The job.
    pub jid: JobId,
    /// The minion.
    pub minion: Ordinal,
    /// The process of the minion that gets the job, if it is known.
    pub process: Option<u64>,
    /// A random number, by which a repetition of this claim differs from another master's claim.
    pub nonce: u64,
}

/// The RSA key of the gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayKey {
    /// The public key. Its fingerprint is what Salt calls `master_finger`.
    pub public: StockKey,
    /// The encrypted private key, with the time at which it was set and the operator who set it.
    pub private: SealedSecret,
    /// The time at which the key for publications was last renewed, in Unix microseconds. That
    /// happens at each rotation, and whenever a stock minion's key is revoked. A counter would
    /// repeat itself after a restore.
    pub epoch: u64,
    /// The same for the keys of the minions' requests. A revocation does not renew them, because
    /// each minion has its own.
    pub session_epoch: u64,
}

impl Encoded for GatewayKey {
    const KIND: u8 = 232;
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-gateway-key" => GatewayKey);
