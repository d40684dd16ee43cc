//! Decrypts pillar data by running `gpg` and `sops`. Results are cached, so a ciphertext is
//! decrypted once rather than once per minion.

use crate::programs::Programs;
use saltern_sls::{Decrypt, DecryptError};
use saltern_system::lock::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use tokio::process::Command;
use zeroize::Zeroizing;

/// The maximum size of the cached plaintexts, in bytes. The cache is cleared when it grows beyond
/// this.
const CACHE_BYTES_MAX: usize = 16 << 20;

/// The estimated memory of a cache entry, in bytes, not counting its plaintext.
const ENTRY_BYTES: usize = 128;

/// The name of the file in `gpg_keydir` that holds the private keys for age encryption.
const AGE_KEYS: &str = "age.txt";

/// The only environment variables that sops inherits from the master unless `pillar_host_access` is
/// set. None of them holds credentials for a server.
const SOPS_INHERITS: [&str; 5] =
    ["PATH", "HOME", "XDG_CONFIG_HOME", "SOPS_AGE_KEY", "SOPS_AGE_KEY_FILE"];

/// A decrypter that runs `gpg` or `sops` and caches the plaintexts.
pub(crate) struct Decrypter {
    programs: Programs,
    keydir: PathBuf,
    host_access: bool,
    /// The cached plaintexts, by the digest of their ciphertext.
    plaintexts: Mutex<BTreeMap<[u8; 32], Zeroizing<Vec<u8>>>>,
}

impl Decrypter {
    pub(crate) fn new(programs: Programs, keydir: PathBuf, host_access: bool) -> Self {
        Self { programs, keydir, host_access, plaintexts: Mutex::default() }
    }

    /// Returns the plaintext of `ciphertext`, from the cache or by piping it through `command`.
    fn decrypt(&self, command: &mut Command, ciphertext: &str) -> Result<Vec<u8>, DecryptError> {
        let digest = *blake3::hash(ciphertext.as_bytes()).as_bytes();
        if let Some(plain) = self.plaintexts.lock().get(&digest) {
            return Ok(plain.to_vec());
        }

        let plain =
            self.programs.stdout(command.env("GNUPGHOME", &self.keydir), ciphertext.as_bytes());
        let plain = plain.map_err(|cause| {
            DecryptError::Failed(format!(
                "cannot decrypt a pillar value: {cause}; check that every master has the \
                 decryption key in {}",
                self.keydir.display()
            ))
        })?;

        let mut cache = self.plaintexts.lock();
        if cache.values().map(|text| text.len() + ENTRY_BYTES).sum::<usize>() > CACHE_BYTES_MAX {
            cache.clear();
        }
        cache.insert(digest, plain.clone().into());
        Ok(plain)
    }
}

impl Decrypt for Decrypter {
    fn gpg(&self, message: &str) -> Result<Vec<u8>, DecryptError> {
        self.decrypt(
            Command::new("gpg").args(["--batch", "--no-tty", "--quiet", "--decrypt"]),
            message,
        )
    }

    fn sops(&self, file: &str) -> Result<Vec<u8>, DecryptError> {
        let mut sops = Command::new("sops");
        if !self.host_access {
            sops.env_clear().envs(
                SOPS_INHERITS.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))),
            );
        }

        sops.args(["--decrypt", "--input-type", "yaml", "--output-type", "yaml", "/dev/stdin"]);
        let age_keys = self.keydir.join(AGE_KEYS);
        if age_keys.exists() {
            sops.env("SOPS_AGE_KEY_FILE", age_keys);
        }
        self.decrypt(&mut sops, file)
    }
}
