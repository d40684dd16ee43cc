//! The fan-out: the messages that a master broadcasts to all of its minions at once (port 4505).
//!
//! A frame has this layout, with sizes in bytes:
//!
//! ```text
//!   version 1 · master 8 · epoch 4 · stream 4 · counter 8 · encrypted body … · signature 64
//! ```
//!
//! The body is encrypted with AES-256-GCM under the fan-out key of `(master, epoch)`. The nonce is
//! `stream ‖ counter`, and the header is the associated data. The sending master signs the header
//! and the encrypted body, and a minion checks the signature before it decrypts. [`frame`] encrypts
//! and decrypts frames.

pub mod frame;

use crate::codec::Encoded;
use crate::crypto::Signed;
use crate::id::{ClusterId, JobId, MasterId};
use crate::job::Job;
use crate::time::LogicalTime;
use serde::{Deserialize, Serialize};
use std::fmt;
use zeroize::Zeroize;

/// The key with which a master encrypts its broadcasts. A master generates a new key at every
/// start, holds it only in memory, and sends it to each minion through that minion's encrypted
/// session.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FanoutKey {
    /// The master whose broadcasts this key encrypts.
    pub master: MasterId,
    /// The number of the key, which rises with every new key until the master restarts.
    pub epoch: u32,
    /// The first part of every nonce, chosen at random when the master starts. It keeps two runs of
    /// a master from using the same (key, nonce) pair, even if a key were reused.
    pub stream: u32,
    /// The AES-256 key.
    #[serde(with = "serde_bytes")]
    pub key: [u8; 32],
}

impl Drop for FanoutKey {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

impl fmt::Debug for FanoutKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FanoutKey(master {}, epoch {})", self.master, self.epoch)
    }
}

/// A message that a master broadcasts to its minions in one fan-out frame.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Broadcast {
    /// A job for the minions in its target set.
    Job(Offer),
    /// A periodic sign that the master is alive.
    Keepalive(Keepalive),
}

impl Encoded for Broadcast {
    const KIND: u8 = 40;
}

/// A job that a master offers to a minion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Offer {
    /// The job, signed by the master that accepted it. That need not be the master that offers it.
    pub job: Signed<Job>,
    /// The time for which the minion may still accept the job, in milliseconds. The minion measures
    /// it on its own clock.
    pub remaining_ms: u64,
}

/// A master's status broadcast to its minions. It is sent every few seconds, and immediately when
/// its contents change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Keepalive {
    /// The id of the master's cluster.
    pub cluster: ClusterId,
    /// A counter that rises by one with each keepalive since the master started. A gap shows that
    /// frames were lost.
    pub sequence: u64,
    /// The newest job that this master has published. A minion that missed the job gets it by
    /// opening a new session with the master.
    pub newest_job: Option<JobId>,
    /// The cluster's logical time.
    pub time: LogicalTime,
    /// The (generation, version) of the newest master list.
    pub master_list: (u64, u64),
    /// Whether the master has been in contact with a majority of the masters within its lease
    /// period.
    pub quorum: bool,
    /// The period over which minions spread their reconnections if this master dies, in
    /// milliseconds.
    pub reconnect_window_ms: u64,
    /// The maximum time until the next keepalive, in milliseconds.
    pub next_ms: u64,
    /// The cluster's feature level. Every master understands the messages up to this level.
    pub level: u32,
    /// The minions whose state runs in progress need not ask whether they are frozen.
    #[serde(default, skip_serializing_if = "Unrestricted::is_empty")]
    pub unrestricted: Unrestricted,
    /// Whether the master falls behind with its sessions. Its minions then wait longer for replies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_overloaded: bool,
    /// Whether all other masters refuse new standby sessions for lack of room.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub are_standbys_full: bool,
    /// The few attached minions that have not accepted a job in time. Each checks its session,
    /// which may have failed silently.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overdue: Vec<crate::Ordinal>,
}

/// A set of minions that are certainly not frozen in any way (ADR 103).
///
/// The set has one bit for all ordinals with the same remainder modulo 64, so its size does not
/// depend on the fleet. A minion that is not in the set has to ask. The default set is empty.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unrestricted(u64);

impl Unrestricted {
    /// Returns the largest set that contains none of the `restricted` ordinals.
    pub fn without(restricted: impl IntoIterator<Item = u32>) -> Self {
        let mut set = Self(u64::MAX);
        for ordinal in restricted {
            set.0 &= !Self::bit(ordinal);
            if set.is_empty() {
                break;
            }
        }
        set
    }

    /// Returns whether the minion `ordinal` is in the set.
    pub fn contains(self, ordinal: crate::Ordinal) -> bool {
        self.0 & Self::bit(ordinal.0) != 0
    }

    fn is_empty(&self) -> bool {
        self.0 == 0
    }

    fn bit(ordinal: u32) -> u64 {
        1 << (ordinal % u64::BITS)
    }
}

#[cfg(test)]
saltern_formats::fixtures!(crate::codec, "wire-broadcast" => Broadcast);
