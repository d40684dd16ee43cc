//! Handles the cluster's root key on the command line: its file, its passphrase, and recreating it
//! from the parts that a majority of the masters hold.

use super::MasterCliError;
use saltern_config::Config;
use saltern_consensus::ca::root_key::{FILE_BYTES_MAX, RootKey, check_passphrase};
use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::credentials::MASTER_FILE;
use saltern_members::bootstrap::{self, BootstrapError};
use saltern_system::clock::SystemEntropy;
use saltern_system::disk::SystemDisk;
use saltern_system::terminal::prompt_secret;
use saltern_wire::MasterId;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::io::Disk;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The maximum size of the input for a passphrase or for the parts of a key, in bytes.
const TEXT_BYTES_MAX: u64 = 16 * 1024;

/// The first word of a line that holds one master's part of the root key.
const PART_PREFIX: &str = "saltern-root-key-part";

/// The arguments for writing a root key: its file and its passphrase.
#[derive(Debug, Clone, clap::Args)]
pub struct NewRootKey {
    /// The file to create for the root key. Store it safely and not on a master: you need it to
    /// restore a backup or recover from a lost majority
    #[arg(long, value_name = "FILE")]
    root_key: PathBuf,
    /// A file with the key's passphrase, at least 12 bytes; by default it is read from standard
    /// input or prompted for
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// The arguments for reading an existing root key: its file and its passphrase.
#[derive(Debug, clap::Args)]
pub struct ExistingRootKey {
    /// The root key file that `saltern-master init` wrote
    #[arg(long, value_name = "FILE")]
    pub root_key: PathBuf,
    /// A file with the key's passphrase; by default it is read from standard input or prompted for
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// The commands for recreating a lost root key from a majority of the masters.
#[derive(Debug, clap::Subcommand)]
pub enum RootKeyCommand {
    /// Print this master's part of the root key, as one line for `root-key write`
    #[command(after_help = "Anyone who has the parts of a majority of the masters controls the \
                            cluster, so protect them like the root key. Parts can only be \
                            combined if no master was added or removed between printing them.\n\n\
                            Example:\n  saltern-master root-key part")]
    Part,
    /// Recreate the root key from the parts of a majority of the masters, read from standard input
    #[command(after_help = "Example:\n  (ssh m1 saltern-master root-key part; \
                            ssh m2 saltern-master root-key part) \\\n    | \
                            saltern-master root-key write --root-key /media/safe/saltern.root \
                            --passphrase-file /media/safe/passphrase")]
    Write(NewRootKey),
}

impl NewRootKey {
    /// Generates the root key of a new cluster and writes it to its file. This happens before
    /// anything is written to the data directory.
    ///
    /// Fails if the file is inside the data directory or cannot be created, if no valid passphrase
    /// is given, or if the data directory is already in use.
    pub fn create(&self, config: &Config) -> Result<RootKey, MasterCliError> {
        self.require_outside_data_dir(&config.data_dir)?;
        let passphrase = read_passphrase(self.passphrase_file.as_deref(), PassphrasePurpose::New)?;
        bootstrap::require_vacant(&SystemDisk, &config.data_dir)?;
        check_passphrase(&passphrase)
            .map_err(|error| MasterCliError::Passphrase(error.to_string()))?;

        let root_key = RootKey::generate(&SystemEntropy);
        let written = self.write(&root_key, &passphrase);
        written.map_err(|cause| BootstrapError::RootKey { path: self.root_key.clone(), cause })?;
        Ok(root_key)
    }

    /// Deletes the root key's file if `init` did not get as far as creating the cluster.
    pub fn discard_unless_bootstrapped(&self, config: &Config) {
        if !config.data_dir.join(MASTER_FILE).exists() {
            // Ignore a failure here, so that the error of `init` is the one reported.
            let _ = std::fs::remove_file(&self.root_key);
        }
    }

    /// Returns the message that tells the operator how to store the root key.
    pub fn advice(&self) -> String {
        format!(
            "The root key is in {}. Store it and its passphrase in a safe place, not on a \
             master.\nYou need both to restore a backup or to recover from the loss of a majority \
             of the masters.",
            self.root_key.display()
        )
    }

    /// Fails if the root key's file is inside `data_dir`. The key must survive the loss of that
    /// directory, and must not be exposed with it.
    fn require_outside_data_dir(&self, data_dir: &Path) -> Result<(), MasterCliError> {
        let resolve = |path: &Path| {
            let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
            path.canonicalize().unwrap_or(path)
        };
        let parent = self
            .root_key
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));

        if resolve(parent).starts_with(resolve(data_dir)) {
            let file = self.root_key.display();
            let cause = format!(
                "the root key {file} must not be in this master's data directory, because a copy \
                 of that disk would give control of the cluster; choose another path for \
                 --root-key"
            );
            return Err(MasterCliError::RootKey(cause));
        }

        Ok(())
    }

    /// Encrypts `root_key` with `passphrase`, writes it to a new file and syncs it to disk. A
    /// failed write leaves no file behind.
    fn write(&self, root_key: &RootKey, passphrase: &str) -> Result<(), String> {
        let text = root_key.seal(passphrase, &SystemEntropy).map_err(|error| error.to_string())?;
        let opened =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&self.root_key);
        let mut file = opened.map_err(|error| {
            if error.kind() == io::ErrorKind::AlreadyExists {
                "the file already exists and may be the root key of another cluster; choose \
                 another path for --root-key"
                    .into()
            } else {
                error.to_string()
            }
        })?;

        let parent = self
            .root_key
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
        written.and_then(|()| File::open(parent)?.sync_all()).map_err(|error| {
            let _ = std::fs::remove_file(&self.root_key);
            error.to_string()
        })
    }
}

impl ExistingRootKey {
    /// Reads the root key's file and decrypts it with its passphrase.
    ///
    /// Fails if the file cannot be read or is not a root key, or if the passphrase is missing or
    /// wrong.
    pub fn open(&self) -> Result<RootKey, MasterCliError> {
        let refuse = |cause: String| {
            MasterCliError::RootKey(format!(
                "cannot use the root key {}: {cause}; nothing was written",
                self.root_key.display()
            ))
        };

        let read = SystemDisk
            .read(&self.root_key, FILE_BYTES_MAX)
            .map_err(|error| MasterCliError::RootKey(error.to_string()))?;
        let text = String::from_utf8(read.ok_or_else(|| refuse("file not found".into()))?);
        let text = text.map_err(|_| refuse("the file is not valid UTF-8 text".into()))?;
        let passphrase =
            read_passphrase(self.passphrase_file.as_deref(), PassphrasePurpose::Existing)?;
        RootKey::open(&text, &passphrase).map_err(|error| refuse(error.to_string()))
    }
}

/// Runs `root-key part` or `root-key write`, and returns the text to print.
///
/// The root key is the private key of the cluster's CA, and each voter holds a part (a share) of
/// it. `part` prints this master's part. `write` combines the parts of a majority and writes the
/// key to a file protected by a passphrase.
///
/// Fails if this master's credentials cannot be read or hold no part of the key. `write` fails if
/// the given parts do not form the root key or the file cannot be written.
pub fn run(config: &Config, command: &RootKeyCommand) -> Result<String, MasterCliError> {
    let credentials = Credentials::load(&SystemDisk, &config.data_dir)?;
    match command {
        RootKeyCommand::Part => {
            let (number, share) = credentials.shares.newest().ok_or_else(|| {
                MasterCliError::RootKey(
                    "this master has no part of the root key, because only voters have one; run \
                     this command on a voter"
                        .into(),
                )
            })?;
            Ok(format!(
                "{PART_PREFIX} {number} {} {}",
                credentials.master,
                hex::encode(share.as_slice())
            ))
        }
        RootKeyCommand::Write(new) => {
            new.require_outside_data_dir(&config.data_dir)?;
            let passphrase = read_passphrase(
                new.passphrase_file.as_deref(),
                PassphrasePurpose::NewWithStdinInUse,
            )?;

            // Read the masters' parts from standard input.
            let mut text = Zeroizing::new(String::new());
            io::stdin()
                .lock()
                .take(TEXT_BYTES_MAX)
                .read_to_string(&mut text)
                .map_err(|error| MasterCliError::RootKey(error.to_string()))?;

            // Too few or mismatched parts combine into a wrong key, so check it against the
            // cluster's CA.
            let key = combine(&text).map_err(MasterCliError::RootKey)?;
            if key.public_key() != credentials.ca {
                let cause = "these parts do not combine into the root key; pass the parts of a \
                             majority of the voters, with no master added or removed between \
                             printing them";
                return Err(MasterCliError::RootKey(cause.into()));
            }

            let root_key = RootKey { cluster: credentials.cluster, key };
            new.write(&root_key, &passphrase).map_err(|cause| {
                MasterCliError::RootKey(format!(
                    "cannot write the root key to {}: {cause}",
                    new.root_key.display()
                ))
            })?;
            Ok(new.advice())
        }
    }
}

/// Parses the lines that `root-key part` has printed on several masters, and combines them into a
/// key. Repeated parts of one master are ignored.
///
/// Fails if a line is malformed or there is none. The caller must verify the resulting key.
fn combine(text: &str) -> Result<Share, String> {
    let mut parts: Vec<(MasterId, Share)> = Vec::new();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        // A line has the prefix, the number of the set of parts, the master's id and the part in
        // hex.
        let parse_line = || {
            let mut fields = line.split_whitespace();
            if fields.next()? != PART_PREFIX {
                return None;
            }
            let _number = fields.next()?.parse::<u64>().ok()?;
            let master = fields.next()?.parse::<u64>().ok()?;
            let mut bytes = Zeroizing::new([0; 32]);
            hex::decode_to_slice(fields.next()?, bytes.as_mut_slice()).ok()?;
            Some((MasterId(master), Share::from_bytes(&bytes).ok()?))
        };

        let part = parse_line().ok_or(
            "invalid part of the root key on standard input; pass only the lines that \
             `saltern-master root-key part` prints",
        )?;
        if parts.iter().all(|(master, _)| *master != part.0) {
            parts.push(part);
        }
    }

    if parts.is_empty() {
        return Err("no part of the root key was found on standard input; see `saltern-master \
                    root-key write --help`"
            .into());
    }

    Ok(Share::combine(&parts))
}

/// The purpose of a passphrase, which determines how it is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PassphrasePurpose {
    /// A new passphrase. At a terminal, it must be typed twice.
    New,
    /// A new passphrase while standard input carries other data. It must come from a file or the
    /// terminal.
    NewWithStdinInUse,
    /// The passphrase of an existing root key.
    Existing,
}

/// Reads a passphrase from `file` if that is given. Otherwise reads it from standard input if that
/// is not a terminal and is not needed for other data, or else prompts at the terminal.
fn read_passphrase(
    file: Option<&Path>,
    purpose: PassphrasePurpose,
) -> Result<Zeroizing<String>, MasterCliError> {
    let trimmed = |text: &str| Zeroizing::new(text.trim_end_matches(['\n', '\r']).to_owned());
    if let Some(path) = file {
        let refuse = |cause: String| {
            MasterCliError::Passphrase(format!(
                "cannot read the passphrase file {}: {cause}",
                path.display()
            ))
        };
        let bytes =
            SystemDisk.read(path, TEXT_BYTES_MAX).map_err(|error| refuse(error.to_string()))?;
        let text = String::from_utf8(bytes.ok_or_else(|| refuse("file not found".into()))?);
        let text =
            Zeroizing::new(text.map_err(|_| refuse("the file is not valid UTF-8 text".into()))?);
        return Ok(trimmed(&text));
    }

    let read_error = |error: io::Error| {
        MasterCliError::Passphrase(format!(
            "cannot read the root key's passphrase: {error}; pass it with --passphrase-file"
        ))
    };

    if purpose != PassphrasePurpose::NewWithStdinInUse && !io::stdin().is_terminal() {
        let mut line = Zeroizing::new(String::new());
        io::stdin().lock().take(TEXT_BYTES_MAX).read_line(&mut line).map_err(read_error)?;
        return Ok(trimmed(&line));
    }

    // Prompt once for an existing passphrase, and twice for a new one.
    if purpose == PassphrasePurpose::Existing {
        return prompt_secret("Passphrase of the root key: ").map_err(read_error);
    }

    let entered =
        prompt_secret("Passphrase for the root key (12 bytes or more): ").map_err(read_error)?;
    if *prompt_secret("Repeat the passphrase: ").map_err(read_error)? != *entered {
        return Err(MasterCliError::Passphrase(
            "the two passphrases differ, so nothing was written; run the command again".into(),
        ));
    }

    Ok(entered)
}
