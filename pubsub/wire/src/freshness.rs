//! The proof that a master list is the newest one, which a minion needs before it obeys any master
//! in it.
//!
//! ```text
//!   minion ── a nonce ─▶ master ─ those of many minions, as one hash ─▶ a majority of the masters signs it with the CA's key,
//!          ◀─ proof ───┘                                               with the version of the master list that is in place
//! ```
//!
//! A master that was removed has its certificate and an old master list that names it. What it
//! cannot have is the signature of a majority over a number that a minion has drawn just now.
//! Nonces are the leaves of a hash tree (Merkle), so that one signature answers a whole fleet that
//! starts at once, and each minion gets a few hashes.

use crate::codec::Encoded;
use crate::crypto::identity::Statement;
use crate::crypto::{PublicKey, SignatureError, Signed};
use crate::id::ClusterId;
use serde::{Deserialize, Serialize};

/// What a minion draws; good for one proof.
pub type Nonce = [u8; 32];

/// Bytes of a hash.
const HASH_BYTES: usize = 32;

/// Nonces that one signature answers at most.
pub const NONCES_MAX: usize = 16 * 1024;

/// What a majority of the masters says with the CA's key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newest {
    /// Which cluster.
    pub cluster: ClusterId,
    /// Generation and version of the master list that was in place when it was signed.
    #[serde(rename = "directory")]
    pub master_list: (u64, u64),
    /// The root of the tree of nonces.
    #[serde(with = "serde_bytes")]
    pub nonces: [u8; HASH_BYTES],
    /// For how long a minion relies on it, from the drawing of its nonce: the setting
    /// `auth_max_stale_seconds`.
    #[serde(default = "default_age_seconds_max")]
    pub age_seconds_max: u64,
}

fn default_age_seconds_max() -> u64 {
    crate::settings::Settings::default().auth_max_stale_seconds
}

impl Encoded for Newest {
    const KIND: u8 = 23;
}

impl Statement for Newest {
    const CONTEXT: &'static str = "saltern newest directory";
}

/// [`Newest`] for one minion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreshnessProof {
    /// Signed with the CA's key.
    pub newest: Signed<Newest>,
    /// Which leaf the minion's nonce is.
    pub leaf: u32,
    /// The sibling hashes on the path from that leaf to the root, 32 bytes each.
    #[serde(with = "serde_bytes")]
    pub beside: Vec<u8>,
}

/// Why a proof proves nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FreshnessError {
    /// The CA's key did not sign it.
    #[error("the proof that the master list is the newest: {0}")]
    Signature(#[from] SignatureError),
    /// It answers others.
    #[error(
        "the proof that the master list is the newest answers another minion, \
         or an earlier question"
    )]
    Nonce,
}

impl FreshnessProof {
    /// What it says, if `ca` signed it and it answers `nonce`.
    pub fn verify(&self, ca: &PublicKey, nonce: &Nonce) -> Result<Newest, FreshnessError> {
        let newest = self.newest.verify(ca)?;
        let mut hash = leaf(nonce);
        let mut place = self.leaf;
        for sibling in self.beside.chunks(HASH_BYTES) {
            hash = if place & 1 == 0 { node(&hash, sibling) } else { node(sibling, &hash) };
            place >>= 1;
        }

        if hash != newest.nonces || place != 0 || !self.beside.len().is_multiple_of(HASH_BYTES) {
            return Err(FreshnessError::Nonce);
        }
        Ok(newest.into_inner())
    }
}

/// The hash tree over nonces, filled up to a power of two.
#[derive(Debug)]
pub struct NonceTree {
    /// From the leaves to the root.
    levels: Vec<Vec<[u8; HASH_BYTES]>>,
}

impl NonceTree {
    /// Over `nonces`, which are not none.
    pub fn new(nonces: &[Nonce]) -> Self {
        let mut hashes: Vec<_> = nonces.iter().map(leaf).collect();
        hashes.resize(nonces.len().next_power_of_two(), [0; HASH_BYTES]);
        let mut levels = vec![hashes];
        while let Some(below) = levels.last().filter(|below| below.len() > 1) {
            let above = below.chunks(2).map(|pair| node(&pair[0], &pair[1])).collect();
            levels.push(above);
        }
        Self { levels }
    }

    /// What is signed.
    pub fn root(&self) -> [u8; HASH_BYTES] {
        self.levels.last().and_then(|level| level.first()).copied().unwrap_or_default()
    }

    /// The sibling hashes on the path from the nonce `place` to the root.
    pub fn beside(&self, place: usize) -> Vec<u8> {
        let below_root = self.levels.iter().take(self.levels.len() - 1).enumerate();
        below_root.flat_map(|(height, level)| level[(place >> height) ^ 1]).collect()
    }
}

/// Leaves and nodes begin differently, so that no node passes for a nonce.
fn leaf(nonce: &Nonce) -> [u8; HASH_BYTES] {
    *blake3::Hasher::new().update(&[0]).update(nonce).finalize().as_bytes()
}

fn node(left: &[u8], right: &[u8]) -> [u8; HASH_BYTES] {
    *blake3::Hasher::new().update(&[1]).update(left).update(right).finalize().as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::Identity;

    #[test]
    fn one_signature_answers_each_minion_that_asked_and_no_other() {
        let ca = Identity::from_seed([1; 32]);
        for count in [1, 2, 3, 8, 13] {
            let nonces: Vec<Nonce> = (0..count).map(|number| [number; 32]).collect();
            let tree = NonceTree::new(&nonces);
            let newest = Newest {
                cluster: ClusterId::from_bytes([7; 16]),
                master_list: (2, 9),
                nonces: tree.root(),
                age_seconds_max: 600,
            };

            let signed = Signed::new(&newest, &ca);
            for (place, nonce) in nonces.iter().enumerate() {
                let leaf = u32::try_from(place).expect("few");
                let proof =
                    FreshnessProof { newest: signed.clone(), leaf, beside: tree.beside(place) };
                assert_eq!(proof.verify(&ca.public_key(), nonce), Ok(newest.clone()));
                assert_eq!(proof.verify(&ca.public_key(), &[99; 32]), Err(FreshnessError::Nonce));

                let elsewhere = FreshnessProof { leaf: leaf ^ 1, ..proof.clone() };
                assert_eq!(elsewhere.verify(&ca.public_key(), nonce), Err(FreshnessError::Nonce));
                let other = Identity::from_seed([2; 32]).public_key();
                assert!(matches!(proof.verify(&other, nonce), Err(FreshnessError::Signature(_))));
            }
        }
    }

    #[test]
    fn a_node_of_the_tree_is_no_nonce() {
        let ca = Identity::from_seed([1; 32]);
        let tree = NonceTree::new(&[[1; 32], [2; 32], [3; 32], [4; 32]]);
        let newest = Newest {
            cluster: ClusterId::from_bytes([7; 16]),
            master_list: (1, 1),
            nonces: tree.root(),
            age_seconds_max: 600,
        };

        let inner = tree.levels[1][0];
        let beside = tree.levels[1][1].to_vec();
        let proof = FreshnessProof { newest: Signed::new(&newest, &ca), leaf: 0, beside };
        assert_eq!(proof.verify(&ca.public_key(), &inner), Err(FreshnessError::Nonce));
    }
}
