//! Salt's symmetric encryption: AES-192-CBC, followed by HMAC-SHA256.
//!
//! ```text
//!   IV ‖ AES("pickle::" ‖ nonce ‖ MessagePack) ‖ HMAC(IV ‖ ciphertext)
//! ```
//!
//! Only replies have the nonce. The prefix is a constant: nothing is ever unpickled.

use crate::error::ProtocolError;
use crate::fields::Nonce;
use crate::packed::{self, Packed};
use base64::prelude::{BASE64_STANDARD, Engine};
use hmac::{Hmac, KeyInit, Mac};
use openssl::symm::{self, Cipher};
use sha2::Sha256;
use zeroize::Zeroizing;

const PREFIX: &[u8] = b"pickle::";
const AES_KEY_BYTES: usize = 24;
const IV_BYTES: usize = 16;
const MAC_BYTES: usize = 32;

/// An initialisation vector. Each message needs a new, random one.
pub type Iv = [u8; IV_BYTES];

/// A symmetric key, named after Salt's class for it.
#[derive(Clone)]
pub struct Crypticle(Zeroizing<[u8; Self::BYTES]>);

impl Crypticle {
    /// The length of a key: 24 bytes for AES, and then 32 bytes for the HMAC.
    pub const BYTES: usize = 56;

    /// Returns the key that consists of `bytes`, which must be secret and uniformly random.
    #[must_use]
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// Returns the key in the form that a minion receives.
    pub(crate) fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(BASE64_STANDARD.encode(self.0.as_slice()))
    }

    pub(crate) fn seal(
        &self,
        value: &Packed,
        nonce: Option<&Nonce>,
        iv: Iv,
    ) -> Result<Vec<u8>, ProtocolError> {
        let nonce = nonce.map_or("", Nonce::as_str);
        self.encrypt(&[PREFIX, nonce.as_bytes(), &packed::encode(value)].concat(), iv)
    }

    /// Opens a message that has no nonce before its value, which excludes the master's own replies.
    pub(crate) fn open(&self, sealed: &[u8]) -> Result<Packed, ProtocolError> {
        const FORGED: ProtocolError =
            ProtocolError::Unauthenticated("it is not sealed with the current session key");
        const GARBLED: ProtocolError = ProtocolError::Malformed("its plaintext is invalid");

        // The MAC is checked first, so an error of the padding reveals nothing.
        let (covered, mac) = sealed.split_last_chunk::<MAC_BYTES>().ok_or(FORGED)?;
        let (iv, ciphertext) = covered.split_first_chunk::<IV_BYTES>().ok_or(FORGED)?;
        if !openssl::memcmp::eq(&self.mac(covered), mac) {
            return Err(FORGED);
        }

        let key = &self.0[..AES_KEY_BYTES];
        let plaintext =
            symm::decrypt(Cipher::aes_192_cbc(), key, Some(iv), ciphertext).map_err(|_| GARBLED)?;
        packed::decode(plaintext.strip_prefix(PREFIX).ok_or(GARBLED)?)
    }

    pub(crate) fn encrypt(&self, plaintext: &[u8], iv: Iv) -> Result<Vec<u8>, ProtocolError> {
        let key = &self.0[..AES_KEY_BYTES];
        let ciphertext = symm::encrypt(Cipher::aes_192_cbc(), key, Some(&iv), plaintext)?;

        let mut sealed = Vec::with_capacity(IV_BYTES + ciphertext.len() + MAC_BYTES);
        sealed.extend_from_slice(&iv);
        sealed.extend_from_slice(&ciphertext);
        sealed.extend_from_slice(&self.mac(&sealed));
        Ok(sealed)
    }

    /// Returns the HMAC of `bytes`. OpenSSL is not used, because it would look up its algorithms
    /// and build a key object for every message.
    fn mac(&self, bytes: &[u8]) -> [u8; MAC_BYTES] {
        let key = &self.0[AES_KEY_BYTES..];
        let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes any length");
        mac.chain_update(bytes).finalize().into_bytes().into()
    }
}

impl std::fmt::Debug for Crypticle {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Crypticle(..)")
    }
}
