//! The root key: all of the CA's key under a passphrase, in a file that `init` writes for the safe.
//!
//! Restoring a backup and recovering from a lost majority need it, nothing else does. The file is
//! one line of JSON. The passphrase becomes a key by Argon2id (RFC 9106), with a salt and costs
//! that stand in the file; the root key is sealed with it by [`Sealer`]. What can be read without
//! the passphrase is which cluster it is for.
//!
//! **It refuses** costs that only a wrong file would ask for, so that opening one never takes more
//! than a moment.

use argon2::{Algorithm, Argon2, Params, Version};
use saltern_wire::ClusterId;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::crypto::seal::Sealer;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::io::{Entropy, draw};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// The only format there is.
const FORMAT: u32 = 1;

/// What the key is sealed as.
const CONTEXT: &str = "root key";

/// Memory that a guess costs, in KiB: the second choice of RFC 9106, section 4, which a small
/// master has as well.
const MEMORY_KIB: u32 = 64 * 1024;

/// Passes over it.
const PASSES: u32 = 3;

/// Most memory that a file may ask for, in KiB.
const MEMORY_KIB_MAX: u32 = 1024 * 1024;

/// Most passes that a file may ask for.
const PASSES_MAX: u32 = 16;

/// Shortest passphrase, in bytes: everything stands and falls with it.
pub const PASSPHRASE_BYTES_MIN: usize = 12;

/// Longest passphrase, in bytes.
pub const PASSPHRASE_BYTES_MAX: usize = 1024;

/// Longest such file, in bytes.
pub const FILE_BYTES_MAX: u64 = 16 * 1024;

/// All of the CA's key, and the cluster that it was made for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RootKey {
    /// The cluster that was bootstrapped with it. One that was restored with it has another id.
    pub cluster: ClusterId,
    /// The key.
    pub key: Share,
}

/// Why a root key was not written or does not open.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RootKeyError {
    /// The passphrase is no good.
    #[error(
        "the passphrase has {found} bytes: use {PASSPHRASE_BYTES_MIN} to {PASSPHRASE_BYTES_MAX}"
    )]
    Passphrase {
        /// Its length, in bytes.
        found: usize,
    },
    /// It is none.
    #[error("this is not a root key that `saltern-master init` wrote: {0}")]
    Malformed(String),
    /// The passphrase is another one, or the bytes were changed.
    #[error("the root key does not open: the passphrase is wrong, or the file was changed")]
    Sealed,
    /// The key derivation failed.
    #[error("the passphrase cannot be turned into a key: {0}")]
    Derivation(String),
}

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
    /// That of a new cluster.
    pub fn draw(entropy: &dyn Entropy) -> Self {
        Self {
            cluster: ClusterId::from_bytes(draw(entropy)),
            key: Share::whole(&Zeroizing::new(draw(entropy))),
        }
    }

    /// The key under `passphrase`, as a file's text. Takes a good part of a second of one core, on
    /// purpose.
    pub fn seal(&self, passphrase: &str, entropy: &dyn Entropy) -> Result<String, RootKeyError> {
        check_passphrase(passphrase)?;
        let salt: [u8; 16] = draw(entropy);
        let key = derive(passphrase, &salt, MEMORY_KIB, PASSES)?;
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

    /// Opens what [`RootKey::seal`] made.
    pub fn open(text: &str, passphrase: &str) -> Result<Self, RootKeyError> {
        let malformed = |cause: String| RootKeyError::Malformed(cause);
        let file: RootKeyFile =
            serde_json::from_str(text).map_err(|error| malformed(error.to_string()))?;
        if file.saltern_root_key != FORMAT {
            return Err(malformed(format!(
                "it has format {}, this build reads {FORMAT}",
                file.saltern_root_key
            )));
        }

        if file.memory_kib > MEMORY_KIB_MAX || file.passes > PASSES_MAX {
            return Err(malformed(format!(
                "it asks for {} KiB and {} passes",
                file.memory_kib, file.passes
            )));
        }

        check_passphrase(passphrase)?;
        let bytes = |text: &str| hex::decode(text).map_err(|error| malformed(error.to_string()));
        let key = derive(passphrase, &bytes(&file.salt)?, file.memory_kib, file.passes)?;
        let plain = Sealer::new(*key)
            .open(CONTEXT, &bytes(&file.sealed)?)
            .map_err(|_| RootKeyError::Sealed)?;
        let plain = Zeroizing::new(
            plain.as_slice().try_into().map_err(|_| malformed("it is not 32 bytes".into()))?,
        );
        let key = Share::from_bytes(&plain).map_err(|error| malformed(error.to_string()))?;
        if key.public_key().fingerprint() != file.ca_fingerprint {
            return Err(malformed("its key is not the one it names".into()));
        }

        Ok(Self { cluster: file.cluster, key })
    }
}

fn check_passphrase(passphrase: &str) -> Result<(), RootKeyError> {
    let found = passphrase.len();
    let good = (PASSPHRASE_BYTES_MIN..=PASSPHRASE_BYTES_MAX).contains(&found);
    if good { Ok(()) } else { Err(RootKeyError::Passphrase { found }) }
}

fn derive(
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
    use saltern_pubsub::clock::SystemEntropy;

    const PASSPHRASE: &str = "correct horse battery";

    fn root_key() -> RootKey {
        RootKey {
            cluster: ClusterId::from_bytes([3; 16]),
            key: Share::whole(&Zeroizing::new([1; 32])),
        }
    }

    fn sealed() -> String {
        root_key().seal(PASSPHRASE, &SystemEntropy).expect("sealed")
    }

    #[test]
    fn a_root_key_opens_with_its_passphrase_and_no_other() {
        let text = sealed();
        assert_eq!(RootKey::open(&text, PASSPHRASE), Ok(root_key()));
        assert_eq!(RootKey::open(&text, "correct horse batterY"), Err(RootKeyError::Sealed));
        assert!(!text.contains(&hex::encode(root_key().key.to_bytes().as_slice())));
        assert_ne!(sealed(), text, "salt and nonce are drawn");
    }

    #[test]
    fn a_changed_file_and_a_weak_passphrase_are_refused() {
        let text = sealed();
        let at = text.find("sealed\":\"").expect("there") + 60;
        let digit = if &text[at..=at] == "0" { "1" } else { "0" };
        let bent = format!("{}{digit}{}", &text[..at], &text[at + 1..]);
        assert_eq!(RootKey::open(&bent, PASSPHRASE).err(), Some(RootKeyError::Sealed));

        let greedy = text.replace("\"passes\":3", "\"passes\":999");
        assert!(matches!(RootKey::open(&greedy, PASSPHRASE), Err(RootKeyError::Malformed(_))));
        assert!(matches!(RootKey::open("{}", PASSPHRASE), Err(RootKeyError::Malformed(_))));
        assert_eq!(
            root_key().seal("short", &SystemEntropy),
            Err(RootKeyError::Passphrase { found: 5 })
        );
    }
}
