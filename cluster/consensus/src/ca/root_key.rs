//! The root key file, which holds the complete CA key encrypted with a passphrase. `init` writes
//! the file for offline storage. It is needed only to restore a backup and to recover from a lost
//! majority.
//!
//! The file is one line of JSON. Argon2id (RFC 9106) derives an encryption key from the passphrase,
//! using the salt and cost parameters stored in the file. [`Sealer`] encrypts the CA key with that
//! key. Without the passphrase, the file reveals only which cluster it belongs to.
//!
//! A file with implausibly high cost parameters is rejected, so opening one never takes long.

use argon2::{Algorithm, Argon2, Params, Version};
use saltern_wire::crypto::Fingerprint;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::io::{Entropy, draw};
use saltern_wire::{ClusterId, Decoder};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The version of the root key file format. No other version exists.
const FORMAT: u32 = 1;

/// The context string under which the CA key is encrypted, which binds the ciphertext to this
/// purpose.
const CONTEXT: &str = "root key";

/// The Argon2 memory cost of one passphrase guess, in KiB. This is the second recommended option of
/// RFC 9106, section 4, which even a small master can afford.
const MEMORY_KIB: u32 = 64 * 1024;

/// The number of passes that Argon2 makes over its memory.
const PASSES: u32 = 3;

/// The highest Argon2 memory cost that a root key file may specify, in KiB.
const MEMORY_KIB_MAX: u32 = 1024 * 1024;

/// The highest number of Argon2 passes that a root key file may specify.
const PASSES_MAX: u32 = 16;

/// The minimum length of the root key's passphrase, in bytes. The passphrase is the key's only
/// protection.
pub const PASSPHRASE_BYTES_MIN: usize = 12;

/// The maximum length of the root key's passphrase, in bytes.
pub const PASSPHRASE_BYTES_MAX: usize = 1024;

/// The maximum size of a root key file, in bytes.
pub const FILE_BYTES_MAX: u64 = 16 * 1024;

/// The complete private key of the cluster's CA, with the id of the cluster that it was created
/// for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RootKey {
    /// The cluster that was bootstrapped with this key. A cluster restored from a backup uses the
    /// same key but has a different id.
    pub cluster: ClusterId,
    /// The complete CA key, represented as a single share.
    pub key: Share,
}

/// An error from encrypting or decrypting a root key file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RootKeyError {
    /// The passphrase is too short or too long.
    #[error(
        "the root key's passphrase must be {PASSPHRASE_BYTES_MIN} to {PASSPHRASE_BYTES_MAX} bytes \
         long, not {found}; type it at the prompt on a terminal, send it on standard input, or \
         pass a file that contains it with --passphrase-file"
    )]
    Passphrase {
        /// The length of the passphrase, in bytes.
        found: usize,
    },
    /// The text is not a valid root key file.
    #[error("invalid root key file: {0}; use the file that `saltern-master init` wrote")]
    Malformed(String),
    /// Decryption failed, because the passphrase is wrong or the file was modified.
    #[error("cannot decrypt the root key: the passphrase is wrong, or the file was modified")]
    Decryption,
    /// The key derivation failed.
    #[error(
        "cannot derive an encryption key from the root key's passphrase: {0}; check that this \
         machine has enough free memory, and try again"
    )]
    Derivation(String),
}

/// The JSON content of a root key file. `salt` and `sealed` are in hex.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RootKeyFile {
    saltern_root_key: u32,
    cluster: ClusterId,
    ca_fingerprint: Fingerprint,
    salt: String,
    memory_kib: u32,
    passes: u32,
    sealed: String,
}

impl RootKey {
    /// Generates a random CA key and cluster id for a new cluster.
    pub fn generate(entropy: &dyn Entropy) -> Self {
        Self {
            cluster: ClusterId::from_bytes(draw(entropy)),
            key: Share::from_seed(&Zeroizing::new(draw(entropy))),
        }
    }

    /// Encrypts the key with `passphrase` and returns the text of the root key file. This
    /// deliberately takes a large fraction of a second of CPU time.
    ///
    /// Fails with `Passphrase` if the passphrase is too short or too long, and with `Derivation` if
    /// Argon2 fails.
    pub fn seal(&self, passphrase: &str, entropy: &dyn Entropy) -> Result<String, RootKeyError> {
        check_passphrase(passphrase)?;
        let salt: [u8; 16] = draw(entropy);
        let key = derive_encryption_key(passphrase, &salt, MEMORY_KIB, PASSES)?;
        let sealed = Sealer::new(*key).seal(CONTEXT, self.key.to_bytes().as_slice(), draw(entropy));
        let file = RootKeyFile {
            saltern_root_key: FORMAT,
            cluster: self.cluster,
            ca_fingerprint: self.key.public_key().fingerprint(),
            salt: hex::encode(salt),
            memory_kib: MEMORY_KIB,
            passes: PASSES,
            sealed: hex::encode(sealed),
        };

        serde_json::to_string(&file)
            .map(|text| text + "\n")
            .map_err(|error| RootKeyError::Malformed(error.to_string()))
    }

    /// Decrypts the text of a root key file that [`RootKey::seal`] produced.
    ///
    /// Fails with `Malformed` if the text is not a valid file or specifies excessive costs, and
    /// with `Passphrase` if the passphrase has an invalid length. Fails with `Decryption` if the
    /// passphrase is wrong or the file was modified, and with `Derivation` if Argon2 rejects the
    /// parameters.
    pub fn open(text: &str, passphrase: &str) -> Result<Self, RootKeyError> {
        let malformed = |reason: String| RootKeyError::Malformed(reason);
        let file: RootKeyFile =
            Decoder::RECORD.json(text).map_err(|error| malformed(error.to_string()))?;
        if file.saltern_root_key != FORMAT {
            return Err(malformed(format!(
                "the file has format {}, but this version of Saltern reads format {FORMAT}",
                file.saltern_root_key
            )));
        }

        // Reject excessive costs before running Argon2 with them.
        if file.memory_kib > MEMORY_KIB_MAX || file.passes > PASSES_MAX {
            return Err(malformed(format!(
                "its key derivation settings ({} KiB of memory, {} passes) exceed the limits",
                file.memory_kib, file.passes
            )));
        }

        // Derive the encryption key from the passphrase and decrypt the CA key.
        check_passphrase(passphrase)?;
        let from_hex = |text: &str| hex::decode(text).map_err(|error| malformed(error.to_string()));
        let key = derive_encryption_key(
            passphrase,
            &from_hex(&file.salt)?,
            file.memory_kib,
            file.passes,
        )?;
        let plaintext = Sealer::new(*key)
            .open(CONTEXT, &from_hex(&file.sealed)?)
            .map_err(|_| RootKeyError::Decryption)?;

        // The decrypted bytes must be the key whose fingerprint the file records.
        let plaintext = Zeroizing::new(
            plaintext
                .as_slice()
                .try_into()
                .map_err(|_| malformed("the decrypted key is not 32 bytes long".into()))?,
        );

        // `Share` is the type of any secret signing key. Here it holds the whole CA key.
        let key = Share::from_bytes(&plaintext).map_err(|error| malformed(error.to_string()))?;
        if key.public_key().fingerprint() != file.ca_fingerprint {
            return Err(malformed(
                "the decrypted key does not match the CA fingerprint in the file".into(),
            ));
        }

        Ok(Self { cluster: file.cluster, key })
    }
}

/// Checks the length of a passphrase. Fails with `Passphrase` if it is too short or too long.
pub fn check_passphrase(passphrase: &str) -> Result<(), RootKeyError> {
    let found = passphrase.len();
    let length_ok = (PASSPHRASE_BYTES_MIN..=PASSPHRASE_BYTES_MAX).contains(&found);
    if length_ok { Ok(()) } else { Err(RootKeyError::Passphrase { found }) }
}

/// Derives a 32-byte encryption key from `passphrase` with Argon2id.
fn derive_encryption_key(
    passphrase: &str,
    salt: &[u8],
    memory_kib: u32,
    passes: u32,
) -> Result<Zeroizing<[u8; 32]>, RootKeyError> {
    let failed = |error: argon2::Error| RootKeyError::Derivation(error.to_string());
    let parameters = Params::new(memory_kib, passes, 1, Some(32)).map_err(failed)?;
    let mut key = Zeroizing::new([0; 32]);
    let argon = Argon2::new(Algorithm::Argon2id, Version::V0x13, parameters);
    argon.hash_password_into(passphrase.as_bytes(), salt, key.as_mut_slice()).map_err(failed)?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_system::clock::SystemEntropy;

    const PASSPHRASE: &str = "correct horse battery";

    fn root_key() -> RootKey {
        RootKey {
            cluster: ClusterId::from_bytes([3; 16]),
            key: Share::from_seed(&Zeroizing::new([1; 32])),
        }
    }

    fn sealed() -> String {
        root_key().seal(PASSPHRASE, &SystemEntropy).expect("sealed")
    }

    #[test]
    fn a_root_key_opens_with_its_passphrase_and_no_other() {
        let text = sealed();
        assert_eq!(RootKey::open(&text, PASSPHRASE), Ok(root_key()));
        assert_eq!(RootKey::open(&text, "correct horse batterY"), Err(RootKeyError::Decryption));
        assert!(!text.contains(&hex::encode(root_key().key.to_bytes().as_slice())));
        assert_ne!(sealed(), text, "salt and nonce are random");
    }

    #[test]
    fn a_changed_file_and_a_weak_passphrase_are_refused() {
        let text = sealed();
        let position = text.find("sealed\":\"").expect("the field exists") + 60;
        let digit = if &text[position..=position] == "0" { "1" } else { "0" };
        let tampered = format!("{}{digit}{}", &text[..position], &text[position + 1..]);
        assert_eq!(RootKey::open(&tampered, PASSPHRASE).err(), Some(RootKeyError::Decryption));

        let too_costly = text.replace("\"passes\":3", "\"passes\":999");
        assert!(matches!(RootKey::open(&too_costly, PASSPHRASE), Err(RootKeyError::Malformed(_))));
        assert!(matches!(RootKey::open("{}", PASSPHRASE), Err(RootKeyError::Malformed(_))));
        assert_eq!(
            root_key().seal("short", &SystemEntropy),
            Err(RootKeyError::Passphrase { found: 5 })
        );
    }
}
