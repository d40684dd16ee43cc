//! The root key on the command line: its file and its passphrase, and how a majority of the masters
//! writes it anew.

use super::MasterCliError;
use saltern_config::Config;
use saltern_consensus::ca::root_key::{FILE_BYTES_MAX, RootKey};
use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::credentials::MASTER_FILE;
use saltern_members::bootstrap::{self, BootstrapError};
use saltern_pubsub::clock::SystemEntropy;
use saltern_pubsub::disk::SystemDisk;
use saltern_pubsub::terminal::ask_secret;
use saltern_wire::MasterId;
use saltern_wire::crypto::threshold::Share;
use saltern_wire::io::Disk;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Longest text that is read for a passphrase or for parts of a key, in bytes.
const TEXT_BYTES_MAX: u64 = 16 * 1024;

/// How a line with a part of the key begins.
const PART: &str = "saltern-root-key-part";

/// Where a root key is to be written, and under which passphrase.
#[derive(Debug, Clone, clap::Args)]
pub struct NewRootKey {
    /// The file for the root key, which must not exist. Keep it in a safe, on no master: restoring
    /// a backup and recovering from a lost majority need it
    #[arg(long, value_name = "FILE")]
    root_key: PathBuf,
    /// A file with the passphrase for it, at least 12 bytes; without it, it is read from standard
    /// input, or asked for
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// A root key out of the safe.
#[derive(Debug, clap::Args)]
pub struct HeldRootKey {
    /// The root key, as `saltern-master init` wrote it
    #[arg(long, value_name = "FILE")]
    pub root_key: PathBuf,
    /// A file with its passphrase; without it, it is read from standard input, or asked for
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// The root key was lost: a majority of the masters has it written anew.
#[derive(Debug, clap::Subcommand)]
pub enum RootKeyCommand {
    /// Print this master's part of the root key: a line to carry to `root-key write`
    #[command(after_help = "The parts of a majority of the masters give control of the cluster: \
                            carry them as you would the root key.\n\
                            Parts fit together as long as no master comes or goes meanwhile.")]
    Part,
    /// Write the root key anew, out of the parts of a majority of the masters on standard input
    #[command(after_help = "Example:\n  (ssh m1 saltern-master root-key part; \
                            ssh m2 saltern-master root-key part) \\\n    | \
                            saltern-master root-key write --root-key /media/safe/saltern.root \
                            --passphrase-file /media/safe/passphrase")]
    Write(NewRootKey),
}

impl NewRootKey {
    /// Draws the root key of a new cluster and writes it there, before anything of the data
    /// directory is written.
    pub fn create(&self, config: &Config) -> Result<RootKey, MasterCliError> {
        self.require_elsewhere(&config.data_dir)?;
        let passphrase = passphrase(self.passphrase_file.as_deref(), Asked::New)?;
        bootstrap::require_vacant(&SystemDisk, &config.data_dir)?;
        let root_key = RootKey::draw(&SystemEntropy);
        let written = self.write(&root_key, &passphrase);
        written.map_err(|cause| BootstrapError::RootKey { path: self.root_key.clone(), cause })?;
        Ok(root_key)
    }

    /// Removes the root key of a cluster that never came to be.
    pub fn discard_unless_bootstrapped(&self, config: &Config) {
        if !config.data_dir.join(MASTER_FILE).exists() {
            // The first error is the one to report.
            let _ = std::fs::remove_file(&self.root_key);
        }
    }

    /// What the operator is to do with the file.
    pub fn advice(&self) -> String {
        format!(
            "The root key is in {}. Keep it and its passphrase in a safe, on no master: \
             restoring a backup and recovering from\na lost majority need it.",
            self.root_key.display()
        )
    }

    /// The safe is not the directory whose loss it is there for.
    fn require_elsewhere(&self, data_dir: &Path) -> Result<(), MasterCliError> {
        let dir = |path: &Path| {
            let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
            path.canonicalize().unwrap_or(path)
        };
        let parent = self
            .root_key
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));

        if dir(parent).starts_with(dir(data_dir)) {
            let file = self.root_key.display();
            let cause = format!(
                "{file} is in the data directory of this master: \
                 a copy of that disk would control the cluster"
            );
            return Err(MasterCliError::RootKey(cause));
        }

        Ok(())
    }

    /// Writes the file, durably. An error leaves nothing.
    fn write(&self, root_key: &RootKey, passphrase: &str) -> Result<(), String> {
        let text = root_key.seal(passphrase, &SystemEntropy).map_err(|error| error.to_string())?;
        let opened =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&self.root_key);
        let mut file = opened.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => {
                "it exists, and may be the root key of another cluster: choose another name".into()
            }
            _ => error.to_string(),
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

impl HeldRootKey {
    /// Opens it.
    pub fn open(&self) -> Result<RootKey, MasterCliError> {
        let refuse = |cause: String| {
            MasterCliError::RootKey(format!(
                "{}: {cause}; nothing was written",
                self.root_key.display()
            ))
        };

        let read = SystemDisk
            .read(&self.root_key, FILE_BYTES_MAX)
            .map_err(|error| MasterCliError::RootKey(error.to_string()))?;
        let text = String::from_utf8(read.ok_or_else(|| refuse("there is no such file".into()))?);
        let text = text.map_err(|_| refuse("it is not text".into()))?;
        let passphrase = passphrase(self.passphrase_file.as_deref(), Asked::Held)?;
        RootKey::open(&text, &passphrase).map_err(|error| refuse(error.to_string()))
    }
}

/// Carries out a verb. Gives what the operator reads.
pub fn run(config: &Config, command: &RootKeyCommand) -> Result<String, MasterCliError> {
    let credentials = Credentials::load(&SystemDisk, &config.data_dir)?;
    match command {
        RootKeyCommand::Part => {
            let (number, share) = credentials.shares.newest().ok_or_else(|| {
                MasterCliError::RootKey(
                    "this master holds no part of the root key: it does not vote, or not yet"
                        .into(),
                )
            })?;
            Ok(format!("{PART} {number} {} {}", credentials.master, hex::encode(share.as_slice())))
        }
        RootKeyCommand::Write(new) => {
            new.require_elsewhere(&config.data_dir)?;
            let passphrase = passphrase(new.passphrase_file.as_deref(), Asked::Beside)?;
            let mut text = Zeroizing::new(String::new());
            io::stdin()
                .lock()
                .take(TEXT_BYTES_MAX)
                .read_to_string(&mut text)
                .map_err(|error| MasterCliError::RootKey(error.to_string()))?;

            let key = combine(&text).map_err(MasterCliError::RootKey)?;
            if key.public_key() != credentials.ca {
                let cause = "these parts do not make up the root key: \
                             bring those of a majority of the voters, \
                             all printed while no master came or went";
                return Err(MasterCliError::RootKey(cause.into()));
            }

            let root_key = RootKey { cluster: credentials.cluster, key };
            new.write(&root_key, &passphrase).map_err(|cause| {
                MasterCliError::RootKey(format!("{}: {cause}", new.root_key.display()))
            })?;
            Ok(new.advice())
        }
    }
}

fn combine(text: &str) -> Result<Share, String> {
    let mut parts: Vec<(MasterId, Share)> = Vec::new();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        let read = || {
            let mut words = line.split_whitespace();
            (words.next()? == PART).then_some(())?;
            let _number = words.next()?.parse::<u64>().ok()?;
            let master = words.next()?.parse::<u64>().ok()?;
            let mut bytes = Zeroizing::new([0; 32]);
            hex::decode_to_slice(words.next()?, bytes.as_mut_slice()).ok()?;
            Some((MasterId(master), Share::from_bytes(&bytes).ok()?))
        };

        let part = read()
            .ok_or("a line on standard input was not printed by `saltern-master root-key part`")?;
        if parts.iter().all(|(master, _)| *master != part.0) {
            parts.push(part);
        }
    }

    if parts.is_empty() {
        return Err("there is no part of the root key on standard input: \
                    see `saltern-master root-key write --help`"
            .into());
    }

    Ok(Share::combine(&parts))
}

/// For what a passphrase is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Asked {
    /// Something new: a person gives it twice.
    New,
    /// Something new, while standard input brings something else.
    Beside,
    /// Something that has one.
    Held,
}

/// The passphrase: from a file, from standard input if that is no terminal, or from the person at
/// the terminal.
fn passphrase(file: Option<&Path>, asked: Asked) -> Result<Zeroizing<String>, MasterCliError> {
    let trimmed = |text: &str| Zeroizing::new(text.trim_end_matches(['\n', '\r']).to_owned());
    if let Some(path) = file {
        let refuse =
            |cause: String| MasterCliError::Passphrase(format!("{}: {cause}", path.display()));
        let bytes =
            SystemDisk.read(path, TEXT_BYTES_MAX).map_err(|error| refuse(error.to_string()))?;
        let text = String::from_utf8(bytes.ok_or_else(|| refuse("there is no such file".into()))?);
        let text = Zeroizing::new(text.map_err(|_| refuse("it is not text".into()))?);
        return Ok(trimmed(&text));
    }

    let missing = |error: io::Error| {
        MasterCliError::Passphrase(format!(
            "no passphrase: {error}; give one with --passphrase-file"
        ))
    };
    if asked != Asked::Beside && !io::stdin().is_terminal() {
        let mut line = Zeroizing::new(String::new());
        io::stdin().lock().take(TEXT_BYTES_MAX).read_line(&mut line).map_err(missing)?;
        return Ok(trimmed(&line));
    }
    if asked == Asked::Held {
        return ask_secret("Passphrase of the root key: ").map_err(missing);
    }

    let given = ask_secret("Passphrase for the root key (12 bytes or more): ").map_err(missing)?;
    if *ask_secret("The same again: ").map_err(missing)? != *given {
        return Err(MasterCliError::Passphrase(
            "the two passphrases differ: nothing was written".into(),
        ));
    }

    Ok(given)
}
