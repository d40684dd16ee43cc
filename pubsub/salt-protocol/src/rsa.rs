//! The RSA keys of the master and of minions.
//!
//! Salt encrypts with OAEP, and signs messages with PKCS#1 v1.5. It signs two short texts with
//! ANSI X9.31 instead, without hashing them. OpenSSL does all arithmetic and padding (ADR 96).

use crate::error::ProtocolError;
use base64::prelude::{BASE64_STANDARD, Engine};
use openssl::hash::MessageDigest;
use openssl::md::{Md, MdRef};
use openssl::pkey::{HasPublic, PKey, Private, Public};
use openssl::pkey_ctx::PkeyCtx;
use openssl::rsa::{Padding, Rsa};
use openssl::sign::Signer;
use zeroize::Zeroizing;

/// The minimum size of a key, which is also Salt's default and the size of a generated key.
const BITS_MIN: u32 = 2048;

/// The maximum size of a key. It bounds the work that one message can cause.
const BITS_MAX: u32 = 8192;

/// The public exponent of every key that Salt generates: 65537. A smaller one is weak, and a larger
/// one makes each operation slower.
const EXPONENT: [u8; 3] = [1, 0, 1];

/// The maximum length of a public key in PEM. The largest allowed key takes about 1,500 bytes.
const PUBLIC_PEM_BYTES_MAX: usize = 4096;

/// OpenSSL's `RSA_X931_PADDING`, for which the `openssl` crate has no constant.
pub(crate) const X931_PADDING: i32 = 5;

/// A hash function that Salt uses with RSA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Digest {
    /// SHA-1, which is Salt's default.
    Sha1,
    /// SHA-224, for systems that forbid SHA-1.
    Sha224,
}

/// The hash functions that a minion expects in replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Algorithms {
    /// The hash function of OAEP, from the minion's `encryption_algorithm`.
    pub encryption: Digest,
    /// The hash function of signatures, from the minion's `signing_algorithm`.
    pub signature: Digest,
}

/// The key pair with which a master identifies itself to stock minions.
#[derive(Debug, Clone)]
pub struct MasterKey {
    key: PKey<Private>,
    public_pem: String,
}

/// The public key of a stock minion. It has from 2048 to 8192 bits, and the exponent 65537.
#[derive(Debug, Clone)]
pub struct MinionKey {
    key: Rsa<Public>,
    pem: String,
}

impl MasterKey {
    /// Generates a key of 2048 bits, which can take a second. Fails only if OpenSSL does.
    pub fn generate() -> Result<Self, ProtocolError> {
        Self::generate_sized(BITS_MIN)
    }

    /// Generates a key of `bits` bits, which can take several seconds. The caller bounds `bits`.
    ///
    /// Fails if OpenSSL does.
    pub fn generate_sized(bits: u32) -> Result<Self, ProtocolError> {
        Self::new(Rsa::generate(bits)?)
    }

    /// Reads an unencrypted private key, such as Salt's `master.pem`, which can take a second.
    ///
    /// Fails if the key is damaged, or outside the limits of a [`MinionKey`].
    pub fn from_pem(pem: &str) -> Result<Self, ProtocolError> {
        Self::from_encrypted_pem(pem, "")
    }

    /// Reads a private key like [`Self::from_pem`], and decrypts it if it is encrypted.
    pub fn from_encrypted_pem(pem: &str, passphrase: &str) -> Result<Self, ProtocolError> {
        // Without a callback, OpenSSL would ask for the passphrase on the terminal.
        let key = PKey::private_key_from_pem_callback(pem.as_bytes(), |buffer| {
            let length = passphrase.len().min(buffer.len());
            buffer[..length].copy_from_slice(&passphrase.as_bytes()[..length]);
            Ok(length)
        });
        let Ok(key) = key.and_then(|key| key.rsa()) else {
            let problem = if pem.contains("ENCRYPTED") {
                "is encrypted, and its passphrase is missing or wrong"
            } else {
                "is not an RSA private key in PEM format"
            };
            return Err(ProtocolError::Key(problem.to_owned()));
        };

        // The check tests the factors for primality, so their size has to be bounded first.
        check_limits(&key)?;
        let is_bounded = [key.p(), key.q()].into_iter().flatten().all(|factor| factor < key.n());
        if !is_bounded || !key.check_key().unwrap_or(false) {
            return Err(ProtocolError::Key("is damaged: its parts do not match".to_owned()));
        }
        Self::new(key)
    }

    /// Returns the private key in PEM format, unencrypted. Fails only if OpenSSL does.
    pub fn to_pem(&self) -> Result<Zeroizing<String>, ProtocolError> {
        let pem = Zeroizing::new(self.key.rsa()?.private_key_to_pem()?);
        Ok(Zeroizing::new(String::from_utf8_lossy(&pem).into_owned()))
    }

    /// Returns the public key in the form of [`MinionKey::to_pem`].
    #[must_use]
    pub fn public_pem(&self) -> String {
        self.public_pem.clone()
    }

    /// Signs `message` with PKCS#1 v1.5.
    pub(crate) fn sign(&self, message: &[u8], digest: Digest) -> Result<Vec<u8>, ProtocolError> {
        let digest = match digest {
            Digest::Sha1 => MessageDigest::sha1(),
            Digest::Sha224 => MessageDigest::sha224(),
        };
        Ok(Signer::new(digest, &self.key)?.sign_oneshot_to_vec(message)?)
    }

    pub(crate) fn sign_x931(&self, message: &[u8]) -> Result<Vec<u8>, ProtocolError> {
        let mut signature = vec![0; self.key.size()];
        self.key.rsa()?.private_encrypt(
            message,
            &mut signature,
            Padding::from_raw(X931_PADDING),
        )?;
        Ok(signature)
    }

    pub(crate) fn decrypt(&self, bytes: &[u8], digest: Digest) -> Result<Vec<u8>, ProtocolError> {
        let mut context = PkeyCtx::new(&self.key)?;
        context.decrypt_init()?;
        use_oaep(&mut context, digest)?;

        let mut plaintext = Vec::new();
        context.decrypt_to_vec(bytes, &mut plaintext)?;
        Ok(plaintext)
    }

    fn new(key: Rsa<Private>) -> Result<Self, ProtocolError> {
        Ok(Self { public_pem: canonical_pem(&key)?, key: PKey::from_rsa(key)? })
    }
}

impl MinionKey {
    /// Reads a public key, such as Salt's `minion.pub`. Fails if it is outside the limits.
    pub fn from_pem(pem: &str) -> Result<Self, ProtocolError> {
        let Some(key) = parse_public_key(pem) else {
            return Err(ProtocolError::Key("is not an RSA public key in PEM format".to_owned()));
        };

        check_limits(&key)?;
        Ok(Self { pem: canonical_pem(&key)?, key })
    }

    /// Returns the key as Salt sends it: a SubjectPublicKeyInfo in PEM format, without the last
    /// newline. Two keys are equal exactly if these texts are.
    #[must_use]
    pub fn to_pem(&self) -> String {
        self.pem.clone()
    }

    /// Returns whether `tok` is this key's signature of the text `salt`.
    ///
    /// A minion sends the same `tok` in all requests, so it does not show that a request is new.
    #[must_use]
    pub fn verifies_token(&self, tok: &[u8]) -> bool {
        recover_x931(&self.key, tok).is_some_and(|message| message == b"salt")
    }

    pub(crate) fn encrypt(&self, bytes: &[u8], digest: Digest) -> Result<Vec<u8>, ProtocolError> {
        let key = PKey::from_rsa(self.key.clone())?;
        let mut context = PkeyCtx::new(&key)?;
        context.encrypt_init()?;
        use_oaep(&mut context, digest)?;

        let mut ciphertext = Vec::new();
        context.encrypt_to_vec(bytes, &mut ciphertext)?;
        Ok(ciphertext)
    }
}

/// Returns the message inside an X9.31 signature, or `None` if `key` has not made the signature.
pub(crate) fn recover_x931(key: &Rsa<Public>, signature: &[u8]) -> Option<Vec<u8>> {
    if signature.len() != key.size() as usize {
        return None;
    }

    let mut message = vec![0; signature.len()];
    let length = key.public_decrypt(signature, &mut message, Padding::from_raw(X931_PADDING));
    message.truncate(length.ok()?);
    Some(message)
}

/// Parses a public key without OpenSSL's PEM reader, which obeys headers that ask for decryption.
fn parse_public_key(pem: &str) -> Option<Rsa<Public>> {
    if pem.len() > PUBLIC_PEM_BYTES_MAX {
        return None;
    }

    let body = pem.trim().strip_prefix("-----BEGIN PUBLIC KEY-----")?;
    let body = body.strip_suffix("-----END PUBLIC KEY-----")?;
    let der = BASE64_STANDARD.decode(body.split_ascii_whitespace().collect::<String>()).ok()?;
    let key = Rsa::public_key_from_der(&der).ok()?;

    // Keep only the two numbers, without any parameters that restrict the use of the key.
    Rsa::from_public_components(key.n().to_owned().ok()?, key.e().to_owned().ok()?).ok()
}

fn canonical_pem<T: HasPublic>(key: &Rsa<T>) -> Result<String, ProtocolError> {
    Ok(String::from_utf8_lossy(&key.public_key_to_pem()?).trim_end().to_owned())
}

fn check_limits<T: HasPublic>(key: &Rsa<T>) -> Result<(), ProtocolError> {
    let bits = key.n().num_bits().unsigned_abs();
    let problem = if !(BITS_MIN..=BITS_MAX).contains(&bits) {
        format!("has {bits} bits, and only {BITS_MIN} to {BITS_MAX} are supported")
    } else if key.e().to_vec() != EXPONENT {
        "has a public exponent other than 65537".to_owned()
    } else if !key.n().is_bit_set(0) {
        "has an even modulus".to_owned()
    } else {
        return Ok(());
    };
    Err(ProtocolError::Key(format!("{problem}; generate a new key")))
}

fn use_oaep<T>(context: &mut PkeyCtx<T>, digest: Digest) -> Result<(), ProtocolError> {
    let digest: &MdRef = match digest {
        Digest::Sha1 => Md::sha1(),
        Digest::Sha224 => Md::sha224(),
    };
    context.set_rsa_padding(Padding::PKCS1_OAEP)?;
    context.set_rsa_oaep_md(digest)?;
    Ok(context.set_rsa_mgf1_md(digest)?)
}
