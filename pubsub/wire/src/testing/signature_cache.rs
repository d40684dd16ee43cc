//! A cache of verified signatures for the swarm, a load generator in which thousands of minions in
//! one process check the same signatures. It is off by default, and a standalone minion or master
//! never turns it on.
//!
//! A signature's validity depends only on the key and the bytes, so the cache affects only speed.
//! It holds only successful checks, each as a digest of all its inputs, and evicts the oldest
//! first.

use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::OnceLock;

static SIGNATURE_CACHE: OnceLock<Mutex<SignatureCache>> = OnceLock::new();

/// A bounded set of digests of successful signature checks, which evicts the oldest first.
#[derive(Debug)]
struct SignatureCache {
    known: BTreeSet<[u8; 32]>,
    order: VecDeque<[u8; 32]>,
    count_max: usize,
}

impl SignatureCache {
    fn insert(&mut self, digest: [u8; 32]) {
        if !self.known.insert(digest) {
            return;
        }

        self.order.push_back(digest);
        if self.order.len() > self.count_max
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
    }
}

/// Enables the signature cache for the rest of the process's life, with space for the newest
/// `count_max` valid signatures. A second call has no effect.
pub fn enable(count_max: usize) {
    SIGNATURE_CACHE.get_or_init(|| {
        Mutex::new(SignatureCache { known: BTreeSet::new(), order: VecDeque::new(), count_max })
    });
}

/// Returns the cache key for a signature check: a hash of the public `key`, the signed bytes
/// (`framed`) and `signature`. Returns `None` if the cache is disabled.
pub(crate) fn digest_of(key: &[u8; 32], framed: &[u8], signature: &[u8; 64]) -> Option<[u8; 32]> {
    SIGNATURE_CACHE.get()?;
    // The key and the signature have fixed lengths, so the concatenation is unambiguous.
    Some(*blake3::Hasher::new().update(key).update(signature).update(framed).finalize().as_bytes())
}

/// Returns whether the signature check with this `digest` has succeeded before.
pub(crate) fn is_known(digest: &[u8; 32]) -> bool {
    SIGNATURE_CACHE.get().is_some_and(|cache| cache.lock().known.contains(digest))
}

/// Records that the signature check with this `digest` succeeded, if the cache is enabled.
pub(crate) fn record_valid(digest: [u8; 32]) {
    if let Some(cache) = SIGNATURE_CACHE.get() {
        cache.lock().insert(digest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::Identity;

    #[test]
    fn a_full_cache_evicts_its_oldest_entry() {
        let mut cache =
            SignatureCache { known: BTreeSet::new(), order: VecDeque::new(), count_max: 2 };
        for number in [1, 2, 2, 3] {
            cache.insert([number; 32]);
        }
        assert_eq!(cache.known.iter().map(|digest| digest[0]).collect::<Vec<_>>(), [2, 3]);
        assert_eq!(cache.order.len(), 2);
    }

    #[test]
    fn a_cached_signature_does_not_validate_other_inputs() {
        enable(100);
        let one = Identity::from_seed([1; 32]);
        let other = Identity::from_seed([2; 32]);
        let signature = one.sign("a", b"message");

        // The second round runs with the valid signature already cached.
        for _ in 0..2 {
            assert!(one.public_key().verify("a", b"message", &signature).is_ok());
            assert!(
                one.public_key().verify("b", b"message", &signature).is_err(),
                "another signing context"
            );
            assert!(
                one.public_key().verify("a", b"massage", &signature).is_err(),
                "another message"
            );
            assert!(
                other.public_key().verify("a", b"message", &signature).is_err(),
                "another signer"
            );

            let theirs = other.sign("a", b"message");
            assert!(
                one.public_key().verify("a", b"message", &theirs).is_err(),
                "another signature"
            );
        }
    }
}
