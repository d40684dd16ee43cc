//! The proof that a master list is the newest one. A minion requires this proof before it obeys any
//! master in the list.
//!
//! A removed master still has its certificate and an old master list that includes it. However, it
//! cannot get a majority of the masters to sign a nonce that a minion has only just drawn. The
//! proof is such a signature:
//!
//! 1. The minion sends a random nonce to its master.
//! 2. The master combines the nonces of many minions in a Merkle tree.
//! 3. A majority of the masters uses the CA's key to sign the root of the tree, together with the
//!    version of the current master list.
//! 4. The minion receives the signature and the few hashes that link its nonce to the root.
//!
//! Thanks to the tree, one signature is enough for a whole fleet that starts at once.

use crate::codec::Encoded;
use crate::crypto::identity::Statement;
use crate::crypto::{PublicKey, SignatureError, Signed};
use crate::id::ClusterId;
use serde::{Deserialize, Serialize};

/// The default of the setting `auth_max_stale_seconds`, in seconds.
pub const AGE_SECONDS_MAX_DEFAULT: u64 = 24 * 3600;

/// Random bytes that a minion draws to request a [`FreshnessProof`]. Each nonce is used for one
/// proof only.
pub type Nonce = [u8; 32];

/// The length of a hash in the Merkle tree, in bytes.
const HASH_BYTES: usize = 32;

/// The maximum number of minion nonces that one signature covers.
pub const NONCES_MAX: usize = 16 * 1024;

/// A statement of which master list is the newest. A majority of the masters signs it with the CA's
/// key, in response to nonces from minions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreshnessStatement {
    /// The cluster that the master list belongs to.
    pub cluster: ClusterId,
    /// The generation and version of the master list that was current at the time of signing.
    pub master_list: (u64, u64),
    /// The root of the Merkle tree over the minions' nonces.
    #[serde(with = "serde_bytes")]
    pub nonces: [u8; HASH_BYTES],
    /// The time for which a minion may rely on this statement, in seconds since it drew its nonce.
    /// This is the setting `auth_max_stale_seconds`.
    pub age_seconds_max: u64,
}

impl Encoded for FreshnessStatement {
    const KIND: u8 = 23;
}

impl Statement for FreshnessStatement {
    const CONTEXT: &'static str = "saltern newest directory";
}

/// The proof for one minion that a master list is the newest. It consists of a signed statement and
/// the Merkle path that links the minion's nonce to that statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreshnessProof {
    /// The statement, signed with the CA's key.
    pub newest: Signed<FreshnessStatement>,
    /// The index of the minion's nonce among the leaves of the Merkle tree.
    pub leaf: u32,
    /// The sibling hashes on the path from that leaf to the root, 32 bytes each.
    #[serde(with = "serde_bytes")]
    pub beside: Vec<u8>,
}

/// The reason why a [`FreshnessProof`] is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FreshnessError {
    /// The statement does not have a valid signature from the CA's key.
    #[error("cannot verify that the master list is up to date: {0}")]
    Signature(#[from] SignatureError),
    /// The proof does not cover this minion's nonce. It was made for another minion or an earlier
    /// request.
    #[error(
        "cannot verify that the master list is up to date: the master's proof was made for \
         another minion or an earlier request"
    )]
    Nonce,
}

impl FreshnessProof {
    /// Verifies the proof against the CA's public key and the minion's `nonce`, and returns the
    /// signed statement.
    ///
    /// Fails with `Signature` if `ca` did not sign the statement, and with `Nonce` if the Merkle
    /// path does not lead from `nonce` to the signed root.
    pub fn verify(
        &self,
        ca: &PublicKey,
        nonce: &Nonce,
    ) -> Result<FreshnessStatement, FreshnessError> {
        let newest = self.newest.verify(ca)?;

        // Recompute the root of the Merkle tree from the nonce and its sibling hashes.
        let mut hash = hash_leaf(nonce);
        let mut index = self.leaf;
        for sibling in self.beside.chunks(HASH_BYTES) {
            hash =
                if index & 1 == 0 { hash_node(&hash, sibling) } else { hash_node(sibling, &hash) };
            index >>= 1;
        }

        if hash != newest.nonces || index != 0 || !self.beside.len().is_multiple_of(HASH_BYTES) {
            return Err(FreshnessError::Nonce);
        }
        Ok(newest.into_inner())
    }
}

/// A Merkle tree over minions' nonces, padded to a power of two leaves.
#[derive(Debug)]
pub struct NonceTree {
    /// The hashes of each level, from the leaves to the root.
    levels: Vec<Vec<[u8; HASH_BYTES]>>,
}

impl NonceTree {
    /// Builds the Merkle tree over `nonces`, which must not be empty.
    pub fn new(nonces: &[Nonce]) -> Self {
        let mut hashes: Vec<_> = nonces.iter().map(hash_leaf).collect();
        hashes.resize(nonces.len().next_power_of_two(), [0; HASH_BYTES]);
        let mut levels = vec![hashes];
        while let Some(below) = levels.last().filter(|below| below.len() > 1) {
            let above = below.chunks(2).map(|pair| hash_node(&pair[0], &pair[1])).collect();
            levels.push(above);
        }
        Self { levels }
    }

    /// Returns the root hash of the Merkle tree, which the masters sign.
    pub fn root(&self) -> [u8; HASH_BYTES] {
        self.levels.last().and_then(|level| level.first()).copied().unwrap_or_default()
    }

    /// Returns the concatenated sibling hashes on the path from the leaf at `index` to the root.
    pub fn sibling_hashes(&self, index: usize) -> Vec<u8> {
        let below_root = self.levels.iter().take(self.levels.len() - 1).enumerate();
        below_root.flat_map(|(height, level)| level[(index >> height) ^ 1]).collect()
    }
}

/// Hashes a nonce into a leaf of the Merkle tree. Leaves and inner nodes use different prefix
/// bytes, so that an inner node cannot be passed off as a nonce.
fn hash_leaf(nonce: &Nonce) -> [u8; HASH_BYTES] {
    *blake3::Hasher::new().update(&[0]).update(nonce).finalize().as_bytes()
}

/// Hashes two children into an inner node of the Merkle tree.
fn hash_node(left: &[u8], right: &[u8]) -> [u8; HASH_BYTES] {
    *blake3::Hasher::new().update(&[1]).update(left).update(right).finalize().as_bytes()
}

#[cfg(test)]
saltern_formats::fixtures!(crate::codec, "wire-freshness-statement" => FreshnessStatement);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::Identity;

    /// Checks that the CA can answer many nonces with one signature, by signing the root of their
    /// Merkle tree. The signed statement names the newest master list. Each proof adds the sibling
    /// hashes that lead from one nonce to the root.
    #[test]
    fn one_signature_covers_every_nonce_in_the_tree_and_no_other() {
        let ca = Identity::from_seed([1; 32]);
        for count in [1, 2, 3, 8, 13] {
            let nonces: Vec<Nonce> = (0..count).map(|number| [number; 32]).collect();
            let tree = NonceTree::new(&nonces);
            let newest = FreshnessStatement {
                cluster: ClusterId::from_bytes([7; 16]),
                master_list: (2, 9),
                nonces: tree.root(),
                age_seconds_max: 600,
            };

            let signed = Signed::new(&newest, &ca);
            for (index, nonce) in nonces.iter().enumerate() {
                let leaf = u32::try_from(index).expect("the index fits in a u32");
                let proof = FreshnessProof {
                    newest: signed.clone(),
                    leaf,
                    beside: tree.sibling_hashes(index),
                };
                assert_eq!(proof.verify(&ca.public_key(), nonce), Ok(newest.clone()));
                assert_eq!(proof.verify(&ca.public_key(), &[99; 32]), Err(FreshnessError::Nonce));

                // The proof fails with a wrong leaf index or with another CA.
                let wrong_leaf = FreshnessProof { leaf: leaf ^ 1, ..proof.clone() };
                assert_eq!(wrong_leaf.verify(&ca.public_key(), nonce), Err(FreshnessError::Nonce));
                let other_ca = Identity::from_seed([2; 32]).public_key();
                assert!(matches!(
                    proof.verify(&other_ca, nonce),
                    Err(FreshnessError::Signature(_))
                ));
            }
        }
    }

    #[test]
    fn an_inner_node_is_not_accepted_as_a_nonce() {
        let ca = Identity::from_seed([1; 32]);
        let tree = NonceTree::new(&[[1; 32], [2; 32], [3; 32], [4; 32]]);
        let newest = FreshnessStatement {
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
