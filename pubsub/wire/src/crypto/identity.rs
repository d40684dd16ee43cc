//! Ed25519 keys, and values that carry a signature.
//!
//! Every signature covers a context string as well as the message. The context names the kind of
//! statement, so bytes that were signed as one kind never verify as another.

use crate::cast;
use crate::codec::{CodecError, Encoded, decode, encode};
use crate::testing::signature_cache;
use ed25519_dalek::{Signer, SigningKey, VerifyingKey};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::str::FromStr;

/// An ed25519 private key. It is wiped from memory when dropped.
#[derive(Clone)]
pub struct Identity(SigningKey);

impl Identity {
    /// Creates the key from 32 secret bytes, which are either freshly random or read from a key
    /// file.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(SigningKey::from_bytes(&seed))
    }

    /// Returns the 32 secret bytes, to be stored in a key file.
    pub fn seed(&self) -> zeroize::Zeroizing<[u8; 32]> {
        zeroize::Zeroizing::new(self.0.to_bytes())
    }

    /// Returns the matching public key.
    pub fn public_key(&self) -> PublicKey {
        PublicKey(self.0.verifying_key().to_bytes())
    }

    /// Signs `message` together with `context`, which names the kind of statement.
    pub fn sign(&self, context: &str, message: &[u8]) -> Signature {
        self.sign_message(&prefix_with_context(context, message))
    }

    /// Signs bytes that already include their context string, as returned by [`Signed::message`].
    pub fn sign_message(&self, message: &[u8]) -> Signature {
        Signature(self.0.sign(message).to_bytes())
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.public_key().fingerprint())
    }
}

/// Returns the bytes to sign: `len(context) ‖ context ‖ message`. The length prefix ensures that no
/// two (context, message) pairs give the same bytes.
fn prefix_with_context(context: &str, message: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(1 + context.len() + message.len());
    bytes.push(cast::saturating::<u8>(context.len()));
    bytes.extend_from_slice(context.as_bytes());
    bytes.extend_from_slice(message);
    bytes
}

/// An ed25519 public key, written as 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^[0-9a-f]{64}$"))]
pub struct PublicKey(pub [u8; 32]);

impl PublicKey {
    /// Returns the SHA-256 hash of the key, which operators compare to recognize it.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint(Sha256::digest(self.0).into())
    }

    /// Returns the key as PEM text, in the form that OpenSSL writes (RFC 8410).
    pub fn to_pem(&self) -> String {
        // The 12 bytes that precede every Ed25519 key in DER end at a boundary of Base64.
        let key = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, self.0);
        format!("-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEA{key}\n-----END PUBLIC KEY-----\n")
    }

    /// Checks that this key signed `message` together with `context`, which names the kind of
    /// statement.
    ///
    /// Fails with `InvalidKey` if this key is not a point of the curve, and with `Forged` if the
    /// signature does not match. Weak keys and malleable signatures are rejected too.
    pub fn verify(
        &self,
        context: &str,
        message: &[u8],
        signature: &Signature,
    ) -> Result<(), SignatureError> {
        let framed = prefix_with_context(context, message);

        // A test that simulates many minions in one process caches successful checks. Without that
        // cache, `digest` is `None`.
        let digest = signature_cache::digest_of(&self.0, &framed, &signature.0);
        if digest.is_some_and(|digest| signature_cache::is_known(&digest)) {
            return Ok(());
        }

        let key = VerifyingKey::from_bytes(&self.0).map_err(|_| SignatureError::InvalidKey)?;
        let signature = ed25519_dalek::Signature::from_bytes(&signature.0);
        key.verify_strict(&framed, &signature).map_err(|_| SignatureError::Forged)?;

        if let Some(digest) = digest {
            signature_cache::record_valid(digest);
        }
        Ok(())
    }
}

/// Implements `Display`, `Debug`, `FromStr` and serde for a newtype around a byte array. Text
/// formats use hexadecimal digits, and binary formats use the raw bytes.
macro_rules! hex_bytes {
    ($name:ident, $len:literal) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&hex::encode(self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = HexError;
            fn from_str(text: &str) -> Result<Self, HexError> {
                let mut bytes = [0; $len];
                // Salt separates the bytes of a fingerprint with colons.
                hex::decode_to_slice(text.replace(':', ""), &mut bytes).map_err(|_| HexError {
                    text: text.chars().take(80).collect(),
                    digits: $len * 2,
                })?;
                Ok(Self(bytes))
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.collect_str(self)
                } else {
                    serializer.serialize_bytes(&self.0)
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    return String::deserialize(deserializer)?
                        .parse()
                        .map_err(serde::de::Error::custom);
                }
                let bytes = serde_bytes::ByteBuf::deserialize(deserializer)?;
                let bytes = bytes.as_slice().try_into().map_err(serde::de::Error::custom)?;
                Ok(Self(bytes))
            }
        }
    };
}

/// The error for a string that is not a key, fingerprint or signature in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid value {text:?}: expected {digits} hexadecimal digits")]
pub struct HexError {
    /// The first 80 characters of the rejected string.
    text: String,
    /// The expected number of hexadecimal digits.
    digits: usize,
}

hex_bytes!(PublicKey, 32);

/// The SHA-256 hash of a public key, written as 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^[0-9a-f]{64}$"))]
pub struct Fingerprint(pub [u8; 32]);
hex_bytes!(Fingerprint, 32);

impl Fingerprint {
    /// Formats the fingerprint as Salt does, in hexadecimal pairs separated by colons.
    pub fn with_colons(&self) -> String {
        self.0.map(|byte| format!("{byte:02x}")).join(":")
    }
}

/// An ed25519 signature.
#[derive(Clone, Copy, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^[0-9a-f]{128}$"))]
pub struct Signature(pub [u8; 64]);
hex_bytes!(Signature, 64);

/// The reason why a signed value failed verification.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SignatureError {
    /// The signer's key is not a point of the curve.
    #[error("the signer's public key is not a valid Ed25519 key")]
    InvalidKey,
    /// The signature does not match the key and the signed bytes.
    #[error("the signature does not match the data or the signer's key")]
    Forged,
    /// The signed bytes do not decode as the expected type.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// A type whose values can be signed.
pub trait Statement: Encoded {
    /// The context string that is signed along with every value, so that the signature is valid
    /// only for this type. It must be unique in this crate.
    const CONTEXT: &'static str;
}

/// An encoded value with a signature that has not been checked yet.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(bound = "")]
pub struct Signed<T> {
    /// The encoded value.
    #[serde(with = "serde_bytes")]
    #[schemars(with = "Vec<u8>")]
    body: Vec<u8>,
    /// The signature of the encoded value.
    signature: Signature,
    #[serde(skip)]
    value_type: PhantomData<fn() -> T>,
}

impl<T> Clone for Signed<T> {
    fn clone(&self) -> Self {
        Self { body: self.body.clone(), signature: self.signature, value_type: PhantomData }
    }
}

impl<T> PartialEq for Signed<T> {
    fn eq(&self, other: &Self) -> bool {
        self.body == other.body && self.signature == other.signature
    }
}
impl<T> Eq for Signed<T> {}

impl<T> fmt::Debug for Signed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Signed<{}>({} bytes)", std::any::type_name::<T>(), self.body.len())
    }
}

impl<T> Signed<T> {
    /// Returns the length of the encoded value in bytes, without the signature.
    pub fn encoded_len(&self) -> usize {
        self.body.len()
    }
}

impl<T: Statement> Signed<T> {
    /// Encodes `value` and signs it with `identity`.
    pub fn new(value: &T, identity: &Identity) -> Self {
        let body = encode(value);
        let signature = identity.sign(T::CONTEXT, &body);
        Self { body, signature, value_type: PhantomData }
    }

    /// Returns the exact bytes that a signature of `value` covers. Use this to sign with a key that
    /// is not an [`Identity`], such as a threshold key.
    pub fn message(value: &T) -> Vec<u8> {
        prefix_with_context(T::CONTEXT, &encode(value))
    }

    /// Combines `value` with a signature that was made elsewhere over [`Signed::message`]. The
    /// signature is not checked here, because the receiver verifies it.
    pub fn from_parts(value: &T, signature: Signature) -> Self {
        Self { body: encode(value), signature, value_type: PhantomData }
    }

    /// Checks the signature against the key `signer`, and then decodes the value.
    ///
    /// Fails if `signer` is not a valid key, the signature does not match, or the bytes do not
    /// decode as a `T`.
    pub fn verify(&self, signer: &PublicKey) -> Result<Verified<T>, SignatureError> {
        signer.verify(T::CONTEXT, &self.body, &self.signature)?;
        Ok(Verified { value: decode(&self.body)?, signed: self.clone() })
    }

    /// Decodes the value without checking the signature.
    ///
    /// Use this only if the bytes come from the replicated log and are therefore trusted, or to
    /// find out which key to pass to [`Signed::verify`] when the value names its own signer.
    ///
    /// Fails if the bytes do not decode as a `T`.
    pub fn decode_unverified(&self) -> Result<T, CodecError> {
        decode(&self.body)
    }

    /// Returns the length of the encoded value in bytes, without the signature.
    pub fn len(&self) -> usize {
        self.body.len()
    }

    /// Returns whether the encoded value has no bytes. Such a value never verifies.
    pub fn is_empty(&self) -> bool {
        self.body.is_empty()
    }
}

/// A value whose signature was checked. Only [`Signed::verify`] creates it.
#[derive(Debug, Clone)]
pub struct Verified<T> {
    value: T,
    signed: Signed<T>,
}

impl<T> Verified<T> {
    /// Returns the value in its signed form, so that it can be forwarded.
    pub fn signed(&self) -> &Signed<T> {
        &self.signed
    }

    /// Returns the value and discards the signature.
    pub fn into_inner(self) -> T {
        self.value
    }
}

impl<T> Deref for Verified<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Note(String);
    impl Encoded for Note {
        const KIND: u8 = 251;
    }
    impl Statement for Note {
        const CONTEXT: &'static str = "test note";
    }

    #[test]
    fn a_signature_verifies_only_with_its_key_and_unchanged_bytes() {
        let alice = Identity::from_seed([1; 32]);
        let mallory = Identity::from_seed([2; 32]);
        let signed = Signed::new(&Note("x".into()), &alice);
        assert_eq!(*signed.verify(&alice.public_key()).expect("own signature"), Note("x".into()));
        assert_eq!(signed.verify(&mallory.public_key()).err(), Some(SignatureError::Forged));

        for at in 0..signed.body.len() {
            let mut corrupted = signed.clone();
            corrupted.body[at] ^= 1;
            assert_eq!(
                corrupted.verify(&alice.public_key()).err(),
                Some(SignatureError::Forged),
                "byte {at}"
            );
        }
    }

    #[test]
    fn an_invalid_public_key_fails_verification() {
        let signature = Identity::from_seed([1; 32]).sign("a", b"b");
        let errors = (0..=u8::MAX).map(|byte| PublicKey([byte; 32]).verify("a", b"b", &signature));
        let errors: Vec<_> =
            errors.map(|verified| verified.expect_err("a forged signature")).collect();
        assert!(
            errors.contains(&SignatureError::InvalidKey),
            "about half of all 32-byte strings are not points of the curve"
        );
    }

    #[test]
    fn a_signature_is_valid_only_in_its_own_context() {
        let alice = Identity::from_seed([1; 32]);
        let signature = alice.sign("a", b"bc");
        assert_eq!(alice.public_key().verify("ab", b"c", &signature), Err(SignatureError::Forged));
        assert_eq!(alice.public_key().verify("a", b"bc", &signature), Ok(()));
    }

    #[test]
    fn signed_values_survive_both_encodings() {
        let alice = Identity::from_seed([1; 32]);
        let signed = Signed::new(&Note("x".into()), &alice);
        let json = serde_json::to_vec(&signed).expect("json");
        assert_eq!(serde_json::from_slice::<Signed<Note>>(&json).expect("json"), signed);
        let packed = rmp_serde::to_vec_named(&signed).expect("msgpack");
        assert_eq!(rmp_serde::from_slice::<Signed<Note>>(&packed).expect("msgpack"), signed);
    }
}
