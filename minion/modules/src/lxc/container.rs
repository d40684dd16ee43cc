//! One LXC container, which is managed through the programs `lxc-*`.
//!
//! LXC creates and destroys a container in many steps, and an interrupted `lxc-copy` leaves one
//! that looks complete. A *marker* beside the container's directory therefore says that such work
//! has begun and has not ended:
//!
//! ```text
//!   /var/lib/lxc/.NAME.saltern-new/        the directory, before it gets its name
//!   /var/lib/lxc/.NAME.saltern-incomplete  the marker
//!   /var/lib/lxc/NAME/saltern-label        the text by which a caller recognises its container
//! ```
//!
//! **Invariants.** A directory has its label from the moment at which it gets its name, until
//! [`Container::discard`] has removed it. A marker applies only to the directory for which it was
//! written, and not to a later one of the same name.

use crate::host::cannot;
use crate::validate::checked_word;
use crate::{Access, ArgumentError, FunctionError, Host, HostMut, Program};
use rustix::fs::OFlags;
use saltern_wire::Decoder;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::fs::{File, Metadata, TryLockError};
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The directory in which LXC stores the containers of root.
pub const DEFAULT_PATH: &str = "/var/lib/lxc";

/// The file in a container's directory that holds its label. `lxc-copy` does not copy it.
const LABEL_FILE: &str = "saltern-label";

/// The name and the location of a container, which need not exist.
#[derive(Debug, Clone)]
pub struct Container {
    name: String,
    /// The directory of all containers, which LXC calls `lxcpath`.
    path: PathBuf,
}

/// The state of a container. One that is starting or stopping counts as running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The container's processes run.
    Running,
    /// The container has no processes.
    Stopped,
    /// The container's processes are suspended.
    Frozen,
}

/// The record that a container is only partly created or partly destroyed.
#[derive(Serialize, Deserialize)]
struct Marker {
    directory: DirectoryId,
    /// A copy of the label, because LXC may delete that file before the rest of the directory.
    label: Option<String>,
}

/// The identity of a directory, which a rename does not change.
#[derive(PartialEq, Serialize, Deserialize)]
struct DirectoryId {
    inode: u64,
    created: Option<SystemTime>,
}

impl State {
    /// Returns Salt's word for the state.
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Stopped => "stopped",
            Self::Frozen => "frozen",
        }
    }
}

impl DirectoryId {
    fn of(metadata: &Metadata) -> Self {
        Self { inode: metadata.ino(), created: metadata.created().ok() }
    }
}

impl Container {
    /// Refers to the container `name` in the directory `path`.
    ///
    /// Fails if `name` could be taken for an option, a path or a hidden file.
    pub fn new(path: &Path, name: &str) -> Result<Self, ArgumentError> {
        if name.starts_with('.') {
            return Err(ArgumentError(format!(
                "{name:?} is not valid as a container name; do not begin with a dot"
            )));
        }
        Ok(Self { name: checked_word("a container name", name, "._-+@")?, path: path.into() })
    }

    /// Returns a value for each directory in `path`, sorted by name. [`Container::state`] tells
    /// whether it holds a container.
    ///
    /// Fails if `path` cannot be listed, or if LXC is not installed.
    pub fn all(host: &Host, path: &Path) -> Result<Vec<Self>, FunctionError> {
        let entries = host.children(path)?;
        require_lxc(host)?;

        let directories = entries.iter().filter(|entry| host.is_dir(entry));
        Ok(directories.filter_map(|dir| Self::new(path, dir.file_name()?.to_str()?).ok()).collect())
    }

    /// Returns the name of the container.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the directory with the container's configuration, which is destroyed with it.
    pub fn directory(&self) -> PathBuf {
        self.path.join(&self.name)
    }

    /// Returns the state of the container, or `None` if it does not exist or is incomplete.
    ///
    /// Fails if LXC is not installed or cannot report the state.
    pub fn state(&self, host: &Host) -> Result<Option<State>, FunctionError> {
        if self.is_incomplete(host)? { Ok(None) } else { self.reported_state(host) }
    }

    /// Returns whether a creation or a [discard](Self::discard) has begun and has not ended.
    ///
    /// Fails if the container's directory cannot be examined.
    pub fn is_incomplete(&self, host: &Host) -> Result<bool, FunctionError> {
        Ok(self.marker(host)?.is_some())
    }

    /// Returns the label with which the container was created, or `None` if it has none.
    ///
    /// Fails if the label cannot be read.
    pub fn label(&self, host: &Host) -> Result<Option<String>, FunctionError> {
        match self.marker(host)? {
            Some(marker) => Ok(marker.label),
            None => host.read_text(self.directory().join(LABEL_FILE)),
        }
    }

    /// Returns the sorted addresses of a running container, without loopback and link-local ones.
    ///
    /// Fails if `lxc-info` fails.
    pub fn addresses(&self, host: &Host) -> Result<Vec<IpAddr>, FunctionError> {
        let output = host.output(&self.tool(host, "lxc-info --ips --no-humanize"))?;
        let mut addresses: Vec<_> = output.lines().filter_map(|line| line.parse().ok()).collect();
        addresses.sort_unstable();
        Ok(addresses)
    }

    /// Creates the container with `program`, which comes from [`super::Source::program`], and
    /// appends the lines `extra_config` to its configuration. The remains of an interrupted
    /// creation with the same `label` are removed first.
    ///
    /// Fails if the name is taken, or if `program` fails. In that case nothing is left.
    pub fn create(
        &self,
        host: &HostMut,
        program: &Program,
        label: Option<&str>,
        extra_config: &str,
    ) -> Result<(), FunctionError> {
        // An incomplete container that an operator has started by hand is in use.
        let is_ours = self.marker(host)?.is_some_and(|marker| marker.label.as_deref() == label);
        if is_ours && self.reported_state(host).ok().flatten().is_none_or(|s| s == State::Stopped) {
            self.destroy(host)?;
        }

        let _lock = self.claim_name(host, label)?;
        let result = host.execute(program).and_then(|()| self.append_config(host, extra_config));
        if result.is_err() {
            // If this fails too, the marker stays, and the next attempt removes the remains.
            let _ = self.remove(host);
            return result;
        }

        host.remove(self.marker_path())
    }

    /// Kills the container and removes it with its storage. Does nothing if it does not exist.
    ///
    /// Fails if LXC refuses, as it does for a container with snapshots.
    pub fn destroy(&self, host: &HostMut) -> Result<(), FunctionError> {
        let exists = host.metadata(self.directory())?.is_some();
        let _lock = exists.then(|| self.lock(host, &self.directory())).transpose()?;
        self.remove(host)
    }

    /// Destroys the container so that, if this is interrupted, the remains keep their label and
    /// count as incomplete.
    ///
    /// Fails like [`Container::destroy`].
    pub fn discard(&self, host: &HostMut) -> Result<(), FunctionError> {
        if let Some(metadata) = host.metadata(self.directory())? {
            // A full disk must not prevent the removal that would make room on it.
            let _ = self.write_marker(host, &metadata, self.label(host)?);
        }
        self.destroy(host)
    }

    /// Brings the container into the state `wanted`. A container that does not shut down within
    /// LXC's limit of one minute is killed.
    ///
    /// Fails if the container does not exist or does not reach that state.
    pub fn change_state(&self, host: &HostMut, wanted: State) -> Result<(), FunctionError> {
        let current = self.existing_state(host)?;
        if current == wanted {
            return Ok(());
        }

        // Only a running container can be frozen, or can shut down.
        match current {
            State::Running => {}
            State::Stopped => self.start(host)?,
            State::Frozen => host.execute(&self.tool(host, "lxc-unfreeze"))?,
        }
        match wanted {
            State::Running => {}
            State::Stopped => host.execute(&self.tool(host, "lxc-stop"))?,
            State::Frozen => host.execute(&self.tool(host, "lxc-freeze"))?,
        }

        // An ephemeral container disappears when it stops.
        let reached = self.state(host)?.unwrap_or(State::Stopped);
        if reached != wanted {
            let [reached, wanted] = [reached, wanted].map(State::name);
            return Err(self.error(&format!("is {reached} instead of {wanted}; check its init")));
        }
        Ok(())
    }

    /// Prepares a call of `command` in the running container, with only `PATH` set.
    pub fn attach(&self, host: &Host, command: &[&str]) -> Program {
        self.tool(host, "lxc-attach --clear-env")
            .arg(format!("--set-var=PATH={}", crate::process::PATH))
            .arg("--")
            .args(command.iter().copied())
    }

    /// Returns the error `Container 'NAME' PROBLEM`.
    pub fn error(&self, problem: &str) -> FunctionError {
        FunctionError::Failed(format!("Container '{}' {problem}", self.name))
    }

    /// Returns the state of the container, and fails if it does not exist.
    pub(super) fn existing_state(&self, host: &Host) -> Result<State, FunctionError> {
        self.state(host)?.ok_or_else(|| self.error("does not exist"))
    }

    /// Kills all processes of the container, which must be running or frozen.
    pub(super) fn kill(&self, host: &HostMut) -> Result<(), FunctionError> {
        host.execute(&self.tool(host, "lxc-stop --kill"))
    }

    pub(super) fn config_path(&self) -> PathBuf {
        self.directory().join("config")
    }

    /// Prepares a call of one of LXC's programs for this container.
    pub(super) fn tool(&self, host: &Host, command: &'static str) -> Program {
        // A configuration can name hooks, which LXC runs on the host.
        host.tool(command)
            .path_arg("--lxcpath=", host.path(&self.path), Access::Execute)
            .arg(format!("--name={}", self.name))
    }

    /// Returns the state that LXC reports, even if the container is incomplete.
    fn reported_state(&self, host: &Host) -> Result<Option<State>, FunctionError> {
        let config = host.metadata(self.config_path())?;
        require_lxc(host)?;
        if config.is_none() {
            return Ok(None);
        }

        match host.output(&self.tool(host, "lxc-info --state --no-humanize"))?.as_str() {
            "STOPPED" => Ok(Some(State::Stopped)),
            "FROZEN" | "FREEZING" => Ok(Some(State::Frozen)),
            "RUNNING" | "STARTING" | "STOPPING" | "ABORTING" | "THAWED" => Ok(Some(State::Running)),
            other => Err(self.error(&format!("has the unknown state {other:?}; check lxc-info"))),
        }
    }

    fn start(&self, host: &HostMut) -> Result<(), FunctionError> {
        // A container in the background reports the cause of a failure only to a log file.
        let has_own_log = host.read_config(self.config_path())?.contains("lxc.log.");
        let log = self.directory().join("saltern-start.log");
        host.remove(&log)?;

        let mut program = self.tool(host, "lxc-start --daemon");
        if !has_own_log {
            program = program.arg(format!("--logfile={}", host.path(&log).display()));
        }
        let Err(error) = host.execute(&program) else { return Ok(()) };

        // Each line reads `lxc-start NAME TIME ERROR MODULE - SOURCE - MESSAGE`.
        let log = host.read_text(&log)?.unwrap_or_default();
        let causes: Vec<_> = log.lines().filter_map(|line| line.splitn(3, " - ").nth(2)).collect();
        if causes.is_empty() {
            return Err(error);
        }
        Err(self.error(&format!("did not start: {}", causes[..causes.len().min(3)].join("; "))))
    }

    /// Creates the container's directory together with its label and its marker, and returns the
    /// lock on it. Fails if the name is taken.
    fn claim_name(&self, host: &HostMut, label: Option<&str>) -> Result<File, FunctionError> {
        let staging = self.path.join(format!(".{}.saltern-new", self.name));
        host.create_dirs(&staging)?;
        let lock = self.lock(host, &staging)?;
        if !host.children(self.directory())?.is_empty() {
            host.remove(&staging)?;
            return Err(self.error(&format!(
                "already exists in {}; choose another name, or destroy that container",
                self.path.display()
            )));
        }

        // LXC uses this mode too. It keeps the host's users away from set-id programs inside.
        host.set_permissions(&staging, None, crate::host::Permissions::mode(0o770))?;
        match label {
            Some(label) => host.write(staging.join(LABEL_FILE), label, 0o644)?,
            None => host.remove(staging.join(LABEL_FILE))?,
        }
        let metadata = lock.metadata().map_err(cannot("examine", &staging))?;
        self.write_marker(host, &metadata, label.map(Into::into))?;

        host.change_at("rename", &staging, |from| from.rename(&from.sibling(&self.name)))?;
        Ok(lock)
    }

    /// Locks `directory`, so that no other job mistakes work in progress for interrupted work.
    fn lock(&self, host: &HostMut, directory: &Path) -> Result<File, FunctionError> {
        let directory = host.follow(directory)?;
        let file = host.change_at("open", &directory, |found| found.open(OFlags::DIRECTORY))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => {
                Err(self.error("is being created or destroyed by another job; wait for that job"))
            }
            Err(TryLockError::Error(error)) => Err(cannot("lock", &directory)(error)),
        }
    }

    /// Appends `lines` to the configuration, and checks that LXC can still read it.
    fn append_config(&self, host: &HostMut, lines: &str) -> Result<(), FunctionError> {
        if lines.is_empty() {
            return Ok(());
        }

        let original = host.read_config(self.config_path())?;
        host.write(self.config_path(), format!("{original}\n{lines}"), 0o640)?;
        if self.reported_state(host).is_ok() {
            return Ok(());
        }

        // LXC cannot destroy a container whose configuration is invalid.
        host.write(self.config_path(), original, 0o640)?;
        let keys: Vec<_> = lines.lines().filter_map(|line| line.split(' ').next()).collect();
        Err(self.error(&format!("has a setting that LXC rejects; check {}", keys.join(", "))))
    }

    /// Removes the container and its marker. The caller holds the lock.
    fn remove(&self, host: &HostMut) -> Result<(), FunctionError> {
        if host.is_file(self.config_path()) {
            if matches!(self.reported_state(host), Ok(Some(State::Running | State::Frozen))) {
                self.kill(host)?;
            }

            // LXC removes the remains of `lxc-create` as soon as it sees them, and then complains
            // that there is no such container.
            let result = host.execute(&self.tool(host, "lxc-destroy"));
            if host.is_file(self.config_path()) {
                result?;
            }
        }

        host.remove(self.directory())?;
        host.remove(self.marker_path())
    }

    /// Returns the marker of the directory that has the container's name now, if there is one.
    fn marker(&self, host: &Host) -> Result<Option<Marker>, FunctionError> {
        let Some(metadata) = host.metadata(self.directory())? else { return Ok(None) };
        let Some(bytes) = host.read(self.marker_path())? else { return Ok(None) };

        let marker: Marker =
            Decoder::RECORD.json(&bytes).map_err(cannot("parse", self.marker_path()))?;
        Ok((marker.directory == DirectoryId::of(&metadata)).then_some(marker))
    }

    fn write_marker(
        &self,
        host: &HostMut,
        directory: &Metadata,
        label: Option<String>,
    ) -> Result<(), FunctionError> {
        let marker = Marker { directory: DirectoryId::of(directory), label };
        host.write(self.marker_path(), json!(marker).to_string(), 0o644)
    }

    fn marker_path(&self) -> PathBuf {
        self.path.join(format!(".{}.saltern-incomplete", self.name))
    }
}

fn require_lxc(host: &Host) -> Result<(), FunctionError> {
    if host.has_tool("lxc-info") {
        return Ok(());
    }
    Err(FunctionError::Failed("lxc-info was not found; install the package lxc".into()))
}
