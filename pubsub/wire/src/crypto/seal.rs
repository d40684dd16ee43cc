//! Encryption of secrets at rest. A master seals (encrypts) a secret before it proposes it to Raft,
//! so the log, snapshots and backups hold only ciphertext. The layout is, with sizes in bytes:
//!
//! ```text
//!   sealed = version 1 · nonce 12 · AES-256-GCM body … tag 16
//! ```
//!
//! Each kind of secret has a context string, such as `"cluster ca"` or `"pillar"`. The encryption
//! key is derived from the cluster's state secret and the context with HKDF-SHA256. The context is
//! also the associated data, so a secret of one kind never decrypts as another.

use aes_gcm::aead::{Aead, KeyInit, Payload};
use aes_gcm::{Aes256Gcm, Nonce};
use hkdf::Hkdf;
use sha2::Sha256;
use std::fmt;
use zeroize::Zeroizing;

/// The format version, which is the first byte of every sealed secret.
const VERSION: u8 = 1;

/// The number of bytes before the ciphertext: the version and the nonce.
const PREFIX_BYTES: usize = 1 + 12;

/// A cipher for secrets at rest. Its key is the state secret: 32 random bytes that all masters
/// share, and that protect the secrets in the replicated state. The state secret is wiped from
/// memory when this is dropped.
#[derive(Clone)]
pub struct Sealer {
    secret: Zeroizing<[u8; 32]>,
}

/// The reason why a sealed secret cannot be decrypted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnsealError {
    /// The input is too short to hold a nonce and an authentication tag.
    #[error(
        "an encrypted secret is corrupt: its length in bytes is {len}, but must be at least 29"
    )]
    TooShort {
        /// The length of the input, in bytes.
        len: usize,
    },
    /// The secret was sealed by a newer build, in an unknown format.
    #[error(
        "a secret is encrypted in format version {found}, but this program only reads version \
         {VERSION}; upgrade Saltern on this machine"
    )]
    Version {
        /// The version byte that was read.
        found: u8,
    },
    /// Decryption failed, because the secret was sealed under another state secret or context, or
    /// because its bytes changed.
    #[error(
        "cannot decrypt the secret {context:?}: it is corrupt, or was encrypted with a different \
         cluster encryption key"
    )]
    DecryptionFailed {
        /// The context with which decryption was attempted.
        context: &'static str,
    },
}

impl Sealer {
    /// Creates a sealer from `state_secret`, the 32 random bytes that `saltern-master init`
    /// generated.
    pub fn new(state_secret: [u8; 32]) -> Self {
        Self { secret: Zeroizing::new(state_secret) }
    }

    /// Encrypts `plaintext` under `context`, which names the kind of secret.
    ///
    /// `nonce` must be 12 fresh random bytes. Using a nonce twice in the same context reveals the
    /// secrets.
    pub fn seal(&self, context: &'static str, plaintext: &[u8], nonce: [u8; 12]) -> Vec<u8> {
        let payload = Payload { msg: plaintext, aad: context.as_bytes() };
        #[expect(clippy::expect_used, reason = "AES-GCM refuses only plain texts above 64 GiB")]
        let body =
            self.cipher(context).encrypt(&Nonce::from(nonce), payload).expect("a secret is short");

        let mut sealed = Vec::with_capacity(PREFIX_BYTES + body.len());
        sealed.push(VERSION);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(&body);
        sealed
    }

    /// Decrypts a secret that [`Sealer::seal`] encrypted under the same `context`.
    ///
    /// Fails if `sealed` is too short, has an unknown format version, was sealed under another
    /// state secret or context, or was modified.
    pub fn open(
        &self,
        context: &'static str,
        sealed: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, UnsealError> {
        let Some((prefix, body)) = sealed.split_first_chunk::<PREFIX_BYTES>() else {
            return Err(UnsealError::TooShort { len: sealed.len() });
        };

        let [version, nonce @ ..] = *prefix;
        if version != VERSION {
            return Err(UnsealError::Version { found: version });
        }
        if body.len() < 16 {
            return Err(UnsealError::TooShort { len: sealed.len() });
        }

        let payload = Payload { msg: body, aad: context.as_bytes() };
        self.cipher(context)
            .decrypt(&Nonce::from(nonce), payload)
            .map(Zeroizing::new)
            .map_err(|_| UnsealError::DecryptionFailed { context })
    }

    /// Derives the encryption key for `context` (the kind of secret) from the secret that all
    /// masters share, and returns a cipher with that key.
    fn cipher(&self, context: &'static str) -> Aes256Gcm {
        let mut key = Zeroizing::new([0; 32]);
        #[expect(
            clippy::expect_used,
            reason = "HKDF-SHA256 gives up to 8160 bytes, this asks for 32"
        )]
        Hkdf::<Sha256>::new(Some(b"saltern state secret"), self.secret.as_slice())
            .expand(context.as_bytes(), key.as_mut_slice())
            .expect("32 bytes");
        Aes256Gcm::new(&(*key).into())
    }
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sealer(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_opens_only_under_its_own_secret_and_context() {
        let ours = Sealer::new([1; 32]);
        let sealed = ours.seal("cluster ca", b"the key", [9; 12]);
        assert_eq!(ours.open("cluster ca", &sealed).expect("ours").as_slice(), b"the key");
        assert_eq!(
            ours.open("pillar", &sealed),
            Err(UnsealError::DecryptionFailed { context: "pillar" })
        );

        let theirs = Sealer::new([2; 32]);
        assert_eq!(
            theirs.open("cluster ca", &sealed),
            Err(UnsealError::DecryptionFailed { context: "cluster ca" })
        );
        assert!(!sealed.windows(7).any(|window| window == b"the key"), "the plain text is visible");
    }

    #[test]
    fn a_modified_or_truncated_secret_is_rejected() {
        let sealer = Sealer::new([1; 32]);
        let sealed = sealer.seal("x", b"secret", [3; 12]);
        for at in 0..sealed.len() {
            let mut corrupted = sealed.clone();
            corrupted[at] ^= 1;
            assert!(sealer.open("x", &corrupted).is_err(), "byte {at}");
            assert!(sealer.open("x", &sealed[..at]).is_err(), "cut at {at}");
        }

        assert_eq!(sealer.open("x", &[2; 40]), Err(UnsealError::Version { found: 2 }));
        assert_eq!(sealer.open("x", &[1; 28]), Err(UnsealError::TooShort { len: 28 }));
    }
}
