//! The undo journal of a host, and the means with which the host undoes a run (ADR 148).
//!
//! ```text
//!   DATA_DIR/undo/JID/log              what each state of the run was about to change
//!                    /content          the former content of files
//!                    /states.applied   the former records of the changed resources
//!                    /revisions        the former records of the revisions of SLS
//!                    /replaced/        the files that an automatic undo has overwritten
//!                    /report           the account of an automatic undo
//!                    /undoes           the run that an operator's undo has reversed
//!                /kept/JID/            the files that an undo may have left no other copy of
//!                /unconfirmed          the guarded run that has no verdict yet
//!                /baseline/            the network and the essential files before that run
//!                /holds                the SLS that automatic runs must not simply apply again
//! ```
//!
//! `writer` records a run, and `journal` reads it. `steps` decides what an undo does, and `perform`
//! does it. `contact` decides when a host counts as cut off. `run::undo` connects all this to state
//! runs.
//!
//! **Invariant.** Nothing here needs a master, the configuration, the state tree or the pillar.

pub(crate) mod baseline;
pub(crate) mod contact;
pub(crate) mod holds;
pub(crate) mod journal;
mod log;
mod network;
pub(crate) mod perform;
mod prober;
mod retention;
mod snapshot;
pub(crate) mod steps;
pub(crate) mod unconfirmed;
pub(crate) mod writer;

pub use prober::{PROBE_TIMEOUT, ProbeFailure, Prober, StepOutcome};
pub use retention::prune;
pub use unconfirmed::unconfirmed_run;

use saltern_system::disk::SystemDisk;
use saltern_wire::io::Disk;
use saltern_wire::{Decoder, JobId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The name of the directory in the data directory.
const DIR: &str = "undo";

/// Returns the directory of the run `jid`.
pub(crate) fn run_dir(data_dir: &Path, jid: JobId) -> PathBuf {
    data_dir.join(DIR).join(jid.to_string())
}

/// Creates `dir` and its parents, so that only the minion can enter them and a power cut does not
/// lose them.
fn create_private_dir(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.is_dir()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    for created in missing {
        File::open(created.join(".."))?.sync_all()?;
    }
    Ok(())
}

/// Opens the file at `path` for reading and writing. A new file is readable only by the minion.
fn open_private(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Reads the JSON file at `path`. Returns `None` if it is missing or damaged.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    Decoder::ANSWER.json(&std::fs::read(path).ok()?).ok()
}

/// Replaces the file `name` in `dir` with `value` as JSON, and returns when that is on disk.
pub(crate) fn write_json(dir: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    create_private_dir(dir)?;
    SystemDisk.replace(&dir.join(name), &serde_json::to_vec(value)?)
}
