//! Keeps the minion programs that the masters have distributed, and the record of an upgrade.
//!
//! ```text
//!   programs/SHA256/saltern-minion   an uploaded program
//!   programs/current.json            the uploaded program that runs instead of the installed one
//!   programs/attempt.json            the latest upgrade, and how far it has come
//!   programs/lock                    locked by the process that adds or deletes programs
//! ```
//!
//! The *installed* program is the file that the service manager starts. It is never written,
//! because a package may own it. It hands over to the *current* program at its start.
//!
//! Three processes take part in an upgrade. The job of `agent.upgrade` stores the new program and
//! then waits for the result. The old agent runs the new program on trial. The new agent reports
//! that it has connected, and finally makes itself the current program.
//!
//! **Invariants.** A program has its final name only after its SHA-256 has been verified and its
//! content has been synced. `current.json` changes only at the end of an upgrade, so the old
//! program starts after a power cut at any earlier point.
//!
//! These processes have different versions, and the installed program may be years older than the
//! current one. The two records may therefore gain optional fields, but must not change otherwise.

mod programs;

pub use programs::{OWN_PROGRAM, Programs, ProgramsLock, sha256_of};

use saltern_wire::JobId;
use serde::{Deserialize, Serialize};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A request of the job of `agent.upgrade` to the agent.
#[derive(Debug, Serialize, Deserialize)]
pub enum UpgradeRequest {
    /// Asks whether the agent could begin an upgrade now.
    Check,
    /// Makes the agent begin a trial. The agent stops for that, so its response may be lost.
    Begin(Box<Trial>),
}

/// An uploaded program, and the installed program in whose place it runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The SHA-256 of the uploaded program, in hexadecimal.
    pub sha256: String,
    /// The installed program at the time of the upgrade.
    pub installed: InstalledProgram,
}

/// The identity of the program that the service manager starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstalledProgram {
    /// The path of the file.
    pub path: PathBuf,
    /// The size of the file, in bytes.
    pub bytes: u64,
    /// The time of the file's last modification, in seconds and nanoseconds since the Unix epoch.
    pub modified: (i64, i64),
    /// The SHA-256 of the file, in hexadecimal.
    pub sha256: String,
}

impl InstalledProgram {
    /// Describes the file at `path`.
    ///
    /// Fails if the file cannot be read.
    pub fn read(path: &Path) -> io::Result<Self> {
        let sha256 = sha256_of(path)?;
        let metadata = path.metadata()?;
        Ok(Self {
            path: path.into(),
            bytes: metadata.len(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            sha256,
        })
    }

    /// Returns whether the file at `path` has the content of this program.
    ///
    /// Every `salt-call` asks this, so the file is hashed only if it has another time.
    pub fn matches(&self, path: &Path) -> bool {
        let Ok(metadata) = path.metadata() else { return false };
        if metadata.len() != self.bytes {
            return false;
        }

        (metadata.mtime(), metadata.mtime_nsec()) == self.modified
            || sha256_of(path).is_ok_and(|sha256| sha256 == self.sha256)
    }
}

/// A job's order to try a new program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// The job that waits for the result.
    pub jid: JobId,
    /// The program to try.
    pub program: Replacement,
    /// The time within which the new agent has to connect to a master, in seconds.
    pub timeout_seconds: u64,
}

/// An upgrade that an agent has begun.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The order that began the upgrade.
    pub trial: Trial,
    /// The process id of the old agent, which is the parent of the agent on trial.
    pub agent_pid: u32,
    /// The progress of the upgrade.
    pub phase: Phase,
}

/// The progress of an upgrade. The phases follow each other in this order, and each unfinished one
/// can lead to [`Phase::Failed`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The new program runs as a child of the old agent.
    Trial,
    /// That child has a session with a master.
    Connected,
    /// The trial is over, and the old agent's process is becoming the new program.
    Switching,
    /// The new program is the current one.
    Succeeded,
    /// The old program stays, for this reason.
    Failed(String),
}

impl Phase {
    /// Returns whether the upgrade has ended.
    pub fn is_final(&self) -> bool {
        match self {
            Self::Trial | Self::Connected | Self::Switching => false,
            Self::Succeeded | Self::Failed(_) => true,
        }
    }
}
