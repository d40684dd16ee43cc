//! Remembers which tokens and proofs match which public keys, because the curve arithmetic of that
//! check costs more than the rest of a small request.
//!
//! A match stays true forever, so no entry is ever stale. It grants nothing by itself: every
//! request looks up the key, its expiry and its permissions in the tables. Only hashes of matches
//! are kept, so the cache holds no secret, and a stranger cannot fill it.

use lru::LruCache;
use saltern_model::access::ApiToken;
use saltern_model::access::proof::{ChannelBinding, TokenProof};
use saltern_system::lock::Mutex;
use saltern_wire::crypto::PublicKey;
use std::num::NonZeroUsize;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// The number of matches that are remembered. It exceeds the connections of all listeners.
const MATCHES_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("it is not zero");

/// The most recently used credentials that are known to match a public key.
pub(super) struct VerifiedCredentials(Mutex<LruCache<blake3::Hash, ()>>);

impl VerifiedCredentials {
    pub(super) fn new() -> Self {
        Self(Mutex::new(LruCache::new(MATCHES_MAX)))
    }

    /// Returns whether `key` is the public key of `token`.
    pub(super) fn check_token(&self, token: &ApiToken, key: &PublicKey) -> bool {
        let text = Zeroizing::new(token.text());
        self.check(key, &[b"token", text.as_bytes()], || token.public_key().0.ct_eq(&key.0).into())
    }

    /// Returns whether `proof` was made with the token of `key`, for the connection of `binding`.
    pub(super) fn check_proof(
        &self,
        proof: &TokenProof,
        binding: &ChannelBinding,
        key: &PublicKey,
    ) -> bool {
        let text = proof.to_string();
        let credential: [&[u8]; 3] = [b"proof", &binding.0, text.as_bytes()];
        self.check(key, &credential, || proof.is_valid_for(key, binding))
    }

    /// Returns the result of `verify`, which may depend only on `key` and `credential`. Only the
    /// last part of `credential` may vary in length.
    fn check(&self, key: &PublicKey, credential: &[&[u8]], verify: impl FnOnce() -> bool) -> bool {
        let mut hasher = blake3::Hasher::new_keyed(&key.0);
        for part in credential {
            hasher.update(part);
        }
        let digest = hasher.finalize();
        if self.0.lock().get(&digest).is_some() {
            return true;
        }

        let is_valid = verify();
        if is_valid {
            self.0.lock().put(digest, ());
        }
        is_valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_match_is_remembered() {
        let verified = VerifiedCredentials::new();
        let key = ApiToken::from_random([7; 40]).public_key();

        assert!(!verified.check(&key, &[b"a"], || false));
        assert!(verified.0.lock().is_empty());
        assert!(verified.check(&key, &[b"a"], || true));
        assert!(verified.check(&key, &[b"a"], || panic!("the match is verified again")));
    }

    #[test]
    fn a_remembered_match_holds_for_no_other_key_secret_or_connection() {
        let verified = VerifiedCredentials::new();
        let [token, other] = [7, 8].map(|byte| ApiToken::from_random([byte; 40]));
        let key = token.public_key();
        let binding = ChannelBinding([1; 32]);
        let proof = TokenProof::new(&token.text(), &binding);
        assert!(verified.check_token(&token, &key) && verified.check_proof(&proof, &binding, &key));

        let mut forged = TokenProof::new(&other.text(), &binding);
        forged.id = proof.id;
        assert!(!verified.check_token(&other, &key));
        assert!(!verified.check_token(&token, &other.public_key()));
        assert!(!verified.check_proof(&forged, &binding, &key));
        assert!(!verified.check_proof(&proof, &binding, &other.public_key()));
        assert!(!verified.check_proof(&proof, &ChannelBinding([2; 32]), &key));
    }
}
