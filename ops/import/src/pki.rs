//! Reads a Salt master's private key and the keys of its minions, for `saltern migrate import
//! --role keys`.
//!
//! The keys stay text here. A master parses them, because only that program links OpenSSL.

use crate::takeover::obstacles;
use saltern_api_types::gateway::SaltMinionKey;
use saltern_config_loader::salt::{self, Role};
use saltern_model::key::KeyState;
use saltern_salt_config::{ReadError, SaltConfig, read};
use saltern_wire::MinionId;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

/// The default of a Salt master's `pki_dir`.
pub const PKI_DIR_DEFAULT: &str = "/etc/salt/pki/master";

/// The maximum size of a public key's file. An RSA key of 16,384 bits takes less than 3 kB.
const PUBLIC_KEY_BYTES_MAX: u64 = 4 * 1024;

/// The maximum size of a private key's file. An RSA key of 16,384 bits takes less than 13 kB.
const PRIVATE_KEY_BYTES_MAX: u64 = 16 * 1024;

/// The directories with the keys of minions. If an id is in several, the first one counts, so that
/// a rejection is never lost.
const KEY_DIRS: [(&str, KeyState); 3] = [
    ("minions_rejected", KeyState::Rejected),
    ("minions", KeyState::Accepted),
    ("minions_pre", KeyState::Pending),
];

/// The keys of a Salt master.
pub struct SaltKeys {
    /// The file of the private key.
    pub private_key_file: PathBuf,
    /// The private key whose public half the minions have pinned, as PEM text.
    pub private_key: String,
    /// The passphrase of the private key, if the configuration has one.
    pub passphrase: Option<String>,
    /// The key of each minion, with its file.
    pub minions: Vec<(PathBuf, SaltMinionKey)>,
    /// The files among the minions' keys that cannot be used.
    pub failures: Vec<KeyFailure>,
}

/// A minion's key that was not imported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct KeyFailure {
    /// The key's file.
    pub file: String,
    /// The reason why the key was not imported.
    pub reason: String,
}

/// The reason why the import of a Salt master's keys failed.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// Salt's configuration cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),

    /// An option of Salt's master rules out the import of its keys.
    #[error(
        "cannot take over a Salt master with this value of `{option}`: {advice}, and change the \
         option in the master's configuration or in a copy of it"
    )]
    Obstacle {
        /// The name of the option.
        option: &'static str,
        /// The reason, and the first step of the remedy.
        advice: &'static str,
    },

    /// The Salt master's private key, or a directory of its minions' keys, cannot be read.
    #[error(
        "cannot read Salt's keys in {path}: {cause}; run the import as root on the Salt master, \
         and check `pki_dir`"
    )]
    Keys {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },

    /// The cluster has refused the Salt master's private key.
    #[error("cannot import the master's key {path}: {cause}")]
    MasterKey {
        /// The key's file.
        path: PathBuf,
        /// The cluster's reason.
        cause: String,
    },
}

impl SaltKeys {
    /// Reads the keys of the Salt master whose configuration directory is `dir`.
    ///
    /// Fails if the gateway cannot serve that master's minions, or if the configuration, the
    /// private key or a whole directory cannot be read.
    pub fn read(dir: &Path) -> Result<Self, KeysError> {
        let salt = read(dir, Role::Master)?;
        if let Some((option, advice)) = obstacles(&salt).next() {
            return Err(KeysError::Obstacle { option, advice });
        }

        // The masters of a Salt cluster present a shared key to the minions, not their own keys.
        let (pki_dir, name, option) = if salt::is_true(salt.get("cluster_id")) {
            let shared = salt.get("cluster_pki_dir").as_str().map(PathBuf::from);
            (shared.unwrap_or_else(|| pki_dir(&salt)), "cluster.pem", "cluster_key_pass")
        } else {
            (pki_dir(&salt), "master.pem", "key_pass")
        };

        let passphrase = salt.get(option).as_str().filter(|text| !text.is_empty());
        if passphrase.is_some_and(|text| text.starts_with("sdb://")) {
            let advice = "`sdb://` values are not looked up; write the passphrase itself";
            return Err(KeysError::Obstacle { option, advice });
        }

        let private_key_file = resolve_link(&pki_dir.join(name));
        let private_key = read_key(&private_key_file, PRIVATE_KEY_BYTES_MAX)
            .map_err(|cause| KeysError::Keys { path: private_key_file.clone(), cause })?;

        let mut keys = Self {
            private_key_file,
            private_key,
            passphrase: passphrase.map(str::to_owned),
            minions: Vec::new(),
            failures: Vec::new(),
        };
        keys.read_minions(&pki_dir)?;
        Ok(keys)
    }

    fn read_minions(&mut self, pki_dir: &Path) -> Result<(), KeysError> {
        let mut first_dirs = BTreeMap::new();
        for (dir_name, state) in KEY_DIRS {
            let dir = pki_dir.join(dir_name);
            let files = list(&dir).map_err(|cause| KeysError::Keys { path: dir, cause })?;

            for (id, file) in files {
                let first_dir = *first_dirs.entry(id.clone()).or_insert(dir_name);
                let key = if first_dir == dir_name {
                    read_minion_key(id, &file, state)
                } else {
                    Err(format!("this id also has a key in {first_dir}; remove one of the files"))
                };

                match key {
                    Ok(key) => self.minions.push((file, key)),
                    Err(reason) => self.failures.push(KeyFailure::new(&file, reason)),
                }
            }
        }
        Ok(())
    }
}

impl KeyFailure {
    /// Records that the key in `file` was left out for `reason`.
    pub fn new(file: &Path, reason: String) -> Self {
        Self { file: file.display().to_string(), reason }
    }
}

/// Returns the place of Salt's directory `dir` if Salt's `root_dir` is `root`.
pub fn below_root(root: &Path, dir: &Path) -> PathBuf {
    if dir.starts_with(root) { dir.into() } else { root.join(dir.strip_prefix("/").unwrap_or(dir)) }
}

/// Returns the master's `pki_dir`. The default is inside the configuration directory, which may be
/// a copy of `/etc/salt`.
fn pki_dir(salt: &SaltConfig) -> PathBuf {
    let root = salt.get("root_dir").as_str().unwrap_or("/");
    let dir = salt.get("pki_dir").as_str().unwrap_or(PKI_DIR_DEFAULT);
    let dir = below_root(Path::new(root), Path::new(dir));
    if dir == Path::new(PKI_DIR_DEFAULT) { salt.dir.join("pki/master") } else { dir }
}

/// Returns the file that `path` stands for. Salt 3008 makes `master.pem` an absolute link to a file
/// beside it, and that link leads nowhere in a copy on another host.
fn resolve_link(path: &Path) -> PathBuf {
    let target = fs::read_link(path).ok().filter(|_| !path.exists());
    let name = target.as_deref().and_then(Path::file_name);
    name.map_or_else(|| path.into(), |name| path.with_file_name(name))
}

/// Returns the paths in `dir` by name, without hidden files such as Salt's `.key_cache`. A missing
/// directory counts as empty.
fn list(dir: &Path) -> io::Result<BTreeMap<String, PathBuf>> {
    let mut files = BTreeMap::new();
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(files),
        entries => entries?,
    };

    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with('.') {
            files.insert(name, entry.path());
        }
    }
    Ok(files)
}

/// Reads the key of the minion `id`. Fails with the reason if the id or the file cannot be used.
fn read_minion_key(id: String, file: &Path, state: KeyState) -> Result<SaltMinionKey, String> {
    let minion = MinionId::new(id).map_err(|error| error.to_string())?;
    let public_key = read_key(file, PUBLIC_KEY_BYTES_MAX).map_err(|error| error.to_string())?;
    Ok(SaltMinionKey { minion, state, public_key })
}

/// Returns the text of a key's file. Fails unless it is a regular file of at most `bytes_max`.
fn read_key(path: &Path, bytes_max: u64) -> io::Result<String> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > bytes_max {
        let reason = format!("a key must be a regular file of at most {bytes_max} bytes");
        return Err(io::Error::other(reason));
    }
    io::read_to_string(File::open(path)?.take(bytes_max))
}
