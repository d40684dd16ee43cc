//! gpg and sops, by their programs. A ciphertext is decrypted once, not once for every minion.

use crate::programs::Programs;
use parking_lot::Mutex;
use saltern_sls::Decrypt;
use std::collections::BTreeMap;
use std::path::PathBuf;
use tokio::process::Command;
use zeroize::Zeroizing;

/// Bytes of plain text that are kept. Beyond that, all are forgotten.
const KEPT_BYTES_MAX: usize = 16 << 20;

/// What an entry takes beyond its text, in bytes.
const ENTRY_BYTES: usize = 128;

/// The file with the identities of age, within `gpg_keydir`.
const AGE_KEYS: &str = "age.txt";

/// All that sops gets of the master's environment without `pillar_host_access`: no credentials for
/// any server.
const SOPS_INHERITS: [&str; 5] =
    ["PATH", "HOME", "XDG_CONFIG_HOME", "SOPS_AGE_KEY", "SOPS_AGE_KEY_FILE"];

pub(crate) struct Decrypter {
    programs: Programs,
    keydir: PathBuf,
    host_access: bool,
    /// By the digest of the ciphertext.
    plain: Mutex<BTreeMap<[u8; 32], Zeroizing<Vec<u8>>>>,
}

impl Decrypter {
    pub(crate) fn new(programs: Programs, keydir: PathBuf, host_access: bool) -> Self {
        Self { programs, keydir, host_access, plain: Mutex::default() }
    }

    fn decrypt(&self, command: &mut Command, ciphertext: &str) -> Result<Vec<u8>, String> {
        let kept = || self.plain.lock();
        let digest = *blake3::hash(ciphertext.as_bytes()).as_bytes();
        if let Some(plain) = kept().get(&digest) {
            return Ok(plain.to_vec());
        }

        let plain =
            self.programs.stdout(command.env("GNUPGHOME", &self.keydir), ciphertext.as_bytes());
        let plain = plain.map_err(|cause| {
            format!("{cause}; every master needs the key in {}", self.keydir.display())
        })?;
        let mut kept = kept();
        if kept.values().map(|text| text.len() + ENTRY_BYTES).sum::<usize>() > KEPT_BYTES_MAX {
            kept.clear();
        }

        kept.insert(digest, plain.clone().into());
        Ok(plain)
    }
}

impl Decrypt for Decrypter {
    fn gpg(&self, message: &str) -> Result<Vec<u8>, String> {
        self.decrypt(
            Command::new("gpg").args(["--batch", "--no-tty", "--quiet", "--decrypt"]),
            message,
        )
    }

    fn sops(&self, file: &str) -> Result<Vec<u8>, String> {
        let mut sops = Command::new("sops");
        if !self.host_access {
            sops.env_clear().envs(
                SOPS_INHERITS.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))),
            );
        }

        sops.args(["--decrypt", "--input-type", "yaml", "--output-type", "yaml", "/dev/stdin"]);
        sops.envs(
            Some(("SOPS_AGE_KEY_FILE", self.keydir.join(AGE_KEYS)))
                .filter(|(_, path)| path.exists()),
        );
        self.decrypt(&mut sops, file)
    }
}
