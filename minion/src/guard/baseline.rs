//! The files through which the guards of a run and the agents that start during it cooperate. They
//! exist only until the verdict.
//!
//! ```text
//!   DATA_DIR/undo/baseline.json   how the agent ran before the first change
//!   DATA_DIR/undo/restarted       the digest of the configuration of an agent that started later
//!   CONFIG_DIR/.minion.yaml.undo  the path of the data directory, unless that is the default one
//! ```

use super::process::Launch;
use super::question::Description;
use super::systemd::Service;
use super::units::GuardUnits;
use crate::config::DATA_DIR_DEFAULT;
use crate::dir::check_private;
use rustix::fs::{Mode, OFlags};
use saltern_states::undo::unconfirmed_run;
use saltern_system::disk::SystemDisk;
use saltern_wire::io::Disk;
use saltern_wire::{Decoder, JobId};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The path of the baseline in the data directory.
const BASELINE_FILE: &str = "undo/baseline.json";

/// The path of the [`RestartMarker`] in the data directory.
const RESTART_FILE: &str = "undo/restarted";

/// The content of the [`RestartMarker`] that asks the agent to start again.
const OUTDATED: &str = "outdated";

/// The content of the [`RestartMarker`] of an agent that has started with a changed unit. Like the
/// digest of another configuration, it makes an undo restart that agent.
const REDEFINED: &str = "redefined";

/// The maximum size of these files, in bytes. They hold little more than a command line.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The way in which the agent ran before the first change of a guarded run.
#[derive(Serialize, Deserialize)]
pub(crate) struct Baseline {
    /// The run to which this baseline belongs.
    pub(crate) jid: Option<JobId>,
    pub(crate) description: Description,
    pub(super) launch: Launch,
    /// Whether the agent was a child of init. Any other parent is responsible for restarting it.
    pub(super) is_daemon: bool,
    /// The unit of systemd whose main process the agent was.
    pub(super) service: Option<Service>,
    pub(super) units: Option<GuardUnits>,
}

/// The file that an agent writes if it starts while a run is unconfirmed.
pub(crate) struct RestartMarker(PathBuf);

impl Baseline {
    /// Returns the baseline of the unconfirmed run in `data_dir`, if there is a readable one.
    pub(crate) fn current(data_dir: &Path) -> Option<Self> {
        Self::load(data_dir).filter(|baseline| baseline.jid == unconfirmed_run(data_dir))
    }

    /// Returns the baseline in `data_dir`, even if its run has ended.
    pub(crate) fn load(data_dir: &Path) -> Option<Self> {
        let bytes = SystemDisk.read(&data_dir.join(BASELINE_FILE), FILE_BYTES_MAX).ok()??;
        Decoder::RECORD.json(&bytes).ok()
    }

    /// Writes this baseline, and returns when it is on disk.
    pub(super) fn store(&self) -> io::Result<()> {
        let path = self.description.data_dir.join(BASELINE_FILE);
        SystemDisk.replace(&path, &serde_json::to_vec_pretty(self)?)
    }

    /// Makes sure that [`find_unconfirmed`] finds the data directory without the configuration.
    pub(super) fn store_pointer(&self) -> io::Result<()> {
        let Description { data_dir, config_file, .. } = &self.description;
        if data_dir == Path::new(DATA_DIR_DEFAULT) || !config_file.with_file_name("").is_dir() {
            return Ok(());
        }
        SystemDisk.replace(&pointer_path(config_file), data_dir.as_os_str().as_encoded_bytes())
    }

    /// Removes the pointer, and then this baseline.
    pub(super) fn remove(&self) -> io::Result<()> {
        // On a read-only file system, even the removal of a missing file fails.
        let pointer = pointer_path(&self.description.config_file);
        if pointer.exists() {
            SystemDisk.remove(&pointer)?;
        }
        SystemDisk.remove(&self.description.data_dir.join(BASELINE_FILE))
    }
}

impl RestartMarker {
    /// Returns a handle to the marker in `data_dir`.
    pub(crate) fn of(data_dir: &Path) -> Self {
        Self(data_dir.join(RESTART_FILE))
    }

    /// Records that the agent starts with the configuration that has this `digest`.
    pub(crate) fn write(&self, digest: &str) -> io::Result<()> {
        SystemDisk.replace(&self.0, digest.as_bytes())
    }

    /// Returns whether a guard has asked the agent to start again.
    pub(crate) fn is_outdated(&self) -> bool {
        self.read().is_some_and(|text| text == OUTDATED)
    }

    /// Asks the agent to start again.
    pub(super) fn set_outdated(&self) -> io::Result<()> {
        self.write(OUTDATED)
    }

    /// Records that the agent starts with a unit that the run has changed.
    pub(crate) fn set_redefined(&self) -> io::Result<()> {
        self.write(REDEFINED)
    }

    /// Returns the digest, or `None` if no agent has started during the run.
    pub(super) fn read(&self) -> Option<String> {
        fs::read_to_string(&self.0).ok()
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        SystemDisk.remove(&self.0)
    }
}

/// Returns the data directory in which the minion with the main configuration file `config_file`
/// has an unconfirmed run, without reading that file. `named` is the data directory from a flag or
/// from the environment.
pub(crate) fn find_unconfirmed(config_file: &Path, named: Option<PathBuf>) -> Option<PathBuf> {
    let is_unconfirmed =
        |dir: &PathBuf| unconfirmed_run(dir).is_some() && check_private(dir).is_ok();
    if named.is_some() {
        return named.filter(is_unconfirmed);
    }

    // The default directory may belong to another minion of this host.
    let is_own = |dir: &PathBuf| {
        Baseline::load(dir).is_some_and(|baseline| baseline.description.config_file == config_file)
    };
    let dirs = read_pointer(config_file).into_iter().chain([PathBuf::from(DATA_DIR_DEFAULT)]);
    dirs.filter(is_unconfirmed).find(is_own)
}

/// Returns the directory that the pointer beside `config_file` names. A link or a file of another
/// user is ignored, because an undo runs the commands that it finds in that directory.
fn read_pointer(config_file: &Path) -> Option<PathBuf> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(pointer_path(config_file), flags, Mode::empty()).ok()?);
    if file.metadata().ok()?.uid() != rustix::process::geteuid().as_raw() {
        return None;
    }
    io::read_to_string(file.take(FILE_BYTES_MAX)).ok().map(PathBuf::from)
}

fn pointer_path(config_file: &Path) -> PathBuf {
    let name = config_file.file_name().unwrap_or_default();
    config_file.with_file_name(format!(".{}.undo", name.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pointer_is_not_read_through_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let plain = dir.path().join("plain.yaml");
        let linked = dir.path().join("linked.yaml");
        fs::write(pointer_path(&plain), "/data").unwrap();
        std::os::unix::fs::symlink(pointer_path(&plain), pointer_path(&linked)).unwrap();

        assert_eq!(read_pointer(&plain), Some(PathBuf::from("/data")));
        assert_eq!(read_pointer(&linked), None);
    }
}
