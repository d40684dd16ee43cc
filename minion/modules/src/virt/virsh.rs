//! Requests to libvirt, through the program `virsh`.
//!
//! **Invariants.** A domain is always addressed by its UUID, because `virsh` would take a name such
//! as `7` for the number of another domain. Something counts as absent only if a listing has
//! succeeded without it.

use super::Element;
use crate::{FunctionError, Host, HostMut, Program};
use std::time::Duration;

/// The time that a guest gets to shut down. systemd gives each service 90 seconds to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(180);

/// The pause between two requests to shut down.
const SHUTDOWN_INTERVAL: Duration = Duration::from_secs(2);

/// The address of a hypervisor.
///
/// Every method that takes a host fails if `virsh` is missing, if it cannot connect, or if libvirt
/// refuses the request. The error quotes `virsh`.
#[derive(Debug, Clone)]
pub struct Virsh {
    uri: Option<String>,
}

/// A virtual machine. Its methods fail as those of [`Virsh`] do.
#[derive(Debug, Clone)]
pub struct Domain {
    /// The name, which is unique on the hypervisor.
    pub name: String,
    /// The UUID, with hyphens.
    pub uuid: String,
    virsh: Virsh,
}

/// The power state of a domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DomainState {
    /// The guest is running or idle.
    Running,
    /// The hypervisor has paused the guest.
    Paused,
    /// The guest has shut down, and its process still exists.
    ShuttingDown,
    /// The domain has no process.
    Off,
    /// The guest has crashed, and is kept for inspection.
    Crashed,
    /// Any other state, such as that of a guest that has suspended itself.
    Unknown,
}

/// A disk image in a storage pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    /// The name of the pool.
    pub pool: String,
    /// The name of the volume in its pool.
    pub name: String,
    /// The path on the hypervisor's host.
    pub path: String,
}

impl Virsh {
    /// Creates an address from a libvirt URI. `None` means libvirt's default.
    pub fn new(uri: Option<String>) -> Self {
        Self { uri }
    }

    /// Returns whether the URI names a host, whose files the minion then cannot access.
    pub fn is_remote(&self) -> bool {
        let parts = self.uri.as_ref().and_then(|uri| uri.split_once("://"));
        parts.is_some_and(|(_, rest)| !rest.starts_with('/'))
    }

    /// Prepares a call of `virsh` with the arguments `words`.
    pub fn program(&self, host: &Host, words: &[&str]) -> Program {
        // In the `C` locale, `virsh` escapes the characters beyond ASCII in its tables.
        host.tool("virsh --quiet")
            .env("LC_ALL", "C.UTF-8")
            .args(self.uri.iter().map(|uri| format!("--connect={uri}")))
            .args(words.iter().copied())
    }

    /// Runs a read-only command of `virsh`, and returns its output.
    pub fn query(&self, host: &Host, words: &[&str]) -> Result<String, FunctionError> {
        host.output(&self.program(host, words))
    }

    /// Runs a command of `virsh` that changes something.
    pub fn execute(&self, host: &HostMut, words: &[&str]) -> Result<(), FunctionError> {
        host.execute(&self.program(host, words))
    }

    /// Runs a command of `virsh` that takes a file, such as `define`, and passes `xml` as that
    /// file.
    pub fn submit(
        &self,
        host: &HostMut,
        words: &[&str],
        xml: &impl ToString,
    ) -> Result<(), FunctionError> {
        host.execute(&self.program(host, words).arg("--file=/dev/stdin").stdin(xml.to_string()))
    }

    /// Returns all domains, with the active ones first.
    pub fn domains(&self, host: &Host) -> Result<Vec<Domain>, FunctionError> {
        self.list(host, &["--all"])
    }

    /// Returns the domain called `name`, or `None` if there is none.
    pub fn find(&self, host: &Host, name: &str) -> Result<Option<Domain>, FunctionError> {
        Ok(self.domains(host)?.into_iter().find(|domain| domain.name == name))
    }

    /// Returns the domain called `name`. Also fails if there is none.
    pub fn domain(&self, host: &Host, name: &str) -> Result<Domain, FunctionError> {
        self.find(host, name)?.ok_or_else(|| {
            FunctionError::Failed(format!(
                "The VM \"{name}\" is not present; virt.list_domains lists the existing ones"
            ))
        })
    }

    /// Returns the directory of a storage pool. Also fails if the pool's volumes are not files.
    pub fn pool_directory(&self, host: &Host, pool: &str) -> Result<String, FunctionError> {
        let xml = Element::parse(&self.query(host, &["pool-dumpxml", "--pool", pool])?)?;
        match (xml.get("@type"), xml.get("target/path")) {
            (Some("dir" | "fs" | "netfs"), Some(path)) => Ok(path.into()),
            _ => Err(FunctionError::Failed(format!(
                "the storage pool {pool} does not hold files; use a pool of type dir, fs or netfs"
            ))),
        }
    }

    /// Returns the names of the active storage pools.
    pub fn pools(&self, host: &Host) -> Result<Vec<String>, FunctionError> {
        Ok(names(&self.query(host, &["pool-list", "--name"])?))
    }

    /// Returns the volumes of a storage pool. Also fails if the pool is not active.
    pub fn volumes(&self, host: &Host, pool: &str) -> Result<Vec<Volume>, FunctionError> {
        let table = self.query(host, &["vol-list", "--pool", pool])?;
        let rows = table.lines().filter_map(|line| line.trim().rsplit_once("   "));
        let volume = |(name, path): (&str, &str)| Volume {
            pool: pool.into(),
            name: name.trim().into(),
            path: path.into(),
        };
        Ok(rows.map(volume).collect())
    }

    /// Returns the volumes of all active storage pools.
    pub fn all_volumes(&self, host: &Host) -> Result<Vec<Volume>, FunctionError> {
        let mut volumes = Vec::new();
        for pool in self.pools(host)? {
            volumes.extend(self.volumes(host, &pool)?);
        }
        Ok(volumes)
    }

    /// Returns libvirt's description of `volume`, in which sizes are in bytes.
    pub fn volume_xml(&self, host: &Host, volume: &Volume) -> Result<Element, FunctionError> {
        let words = ["vol-dumpxml", "--pool", &volume.pool, "--vol", &volume.name];
        Element::parse(&self.query(host, &words)?)
    }

    /// Deletes the volume `name` of `pool`, if it exists.
    pub fn delete_volume(
        &self,
        host: &HostMut,
        pool: &str,
        name: &str,
    ) -> Result<(), FunctionError> {
        if self.volumes(host, pool)?.iter().any(|volume| volume.name == name) {
            self.execute(host, &["vol-delete", "--pool", pool, "--vol", name])?;
        }
        Ok(())
    }

    /// Returns the domains that `virsh list` selects with `filters`.
    pub(super) fn list(&self, host: &Host, filters: &[&str]) -> Result<Vec<Domain>, FunctionError> {
        let table = self.query(host, &[&["list", "--uuid", "--name"], filters].concat())?;
        let rows = table.lines().filter_map(|line| line.trim().split_once(' '));
        let domain = |(uuid, name): (&str, &str)| Domain {
            name: name.into(),
            uuid: uuid.into(),
            virsh: self.clone(),
        };
        Ok(rows.map(domain).collect())
    }
}

impl Domain {
    /// Prepares a call of `virsh` for this domain.
    pub fn program(&self, host: &Host, words: &[&str]) -> Program {
        self.virsh.program(host, &[words, &["--domain", &self.uuid]].concat())
    }

    /// Runs a read-only command of `virsh` for this domain, and returns its output.
    pub fn query(&self, host: &Host, words: &[&str]) -> Result<String, FunctionError> {
        host.output(&self.program(host, words))
    }

    /// Runs a command of `virsh` that changes this domain.
    pub fn execute(&self, host: &HostMut, words: &[&str]) -> Result<(), FunctionError> {
        host.execute(&self.program(host, words))
    }

    /// Returns the definition with which the domain will boot next. It includes the passwords of
    /// displays, which would otherwise be lost when it is written back.
    pub fn definition(&self, host: &Host) -> Result<Element, FunctionError> {
        Element::parse(&self.query(host, &["dumpxml", "--inactive", "--security-info"])?)
    }

    /// Returns the domain's power state.
    pub fn state(&self, host: &Host) -> Result<DomainState, FunctionError> {
        Ok(match self.query(host, &["domstate"])?.trim() {
            "running" | "idle" | "no state" => DomainState::Running,
            "paused" => DomainState::Paused,
            "in shutdown" => DomainState::ShuttingDown,
            "shut off" => DomainState::Off,
            "crashed" => DomainState::Crashed,
            _ => DomainState::Unknown,
        })
    }

    /// Starts or resumes the domain, unless it is running.
    pub fn ensure_running(&self, host: &HostMut) -> Result<(), FunctionError> {
        let state = self.state(host)?;
        if state == DomainState::Running {
            return Ok(());
        }
        self.execute(host, &[if state == DomainState::Paused { "resume" } else { "start" }])
    }

    /// Asks the guest to shut down, and waits until the domain is off. Also fails if that takes
    /// more than three minutes.
    pub fn shut_down(&self, host: &HostMut) -> Result<(), FunctionError> {
        let deadline = host.context.clock.monotonic() + SHUTDOWN_TIMEOUT;

        // The request is repeated, because a guest that is still booting does not notice it.
        loop {
            let request = self.execute(host, &["shutdown"]);
            if !self.is_active(host)? {
                return Ok(());
            }
            if host.context.clock.monotonic() >= deadline {
                return request.and(Err(FunctionError::Failed(format!(
                    "the domain {} has not shut down within {} s; check that its guest handles the \
                     power button, or power it off with virt.stop",
                    self.name,
                    SHUTDOWN_TIMEOUT.as_secs()
                ))));
            }
            host.sleep(SHUTDOWN_INTERVAL)?;
        }
    }

    /// Ends the domain's process at once, if it has one.
    pub fn power_off(&self, host: &HostMut) -> Result<(), FunctionError> {
        match self.execute(host, &["destroy"]) {
            Err(error) if self.is_active(host)? => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Removes the definition of a domain that is off, with its saved memory, its firmware
    /// variables and the records of its snapshots. Its disks stay.
    pub fn undefine(&self, host: &HostMut) -> Result<(), FunctionError> {
        // A transient domain has disappeared together with its process.
        if !self.is_listed(host, &["--all"])? {
            return Ok(());
        }
        self.execute(
            host,
            &[
                "undefine",
                "--managed-save",
                "--snapshots-metadata",
                "--checkpoints-metadata",
                "--nvram",
            ],
        )
    }

    /// Sets whether the domain starts when its host boots.
    pub fn set_autostart(&self, host: &HostMut, is_on: bool) -> Result<(), FunctionError> {
        self.execute(host, if is_on { &["autostart"] } else { &["autostart", "--disable"] })
    }

    /// Returns whether `virsh list` selects this domain with `filters`, such as `--all`.
    pub fn is_listed(&self, host: &Host, filters: &[&str]) -> Result<bool, FunctionError> {
        Ok(self.virsh.list(host, filters)?.iter().any(|domain| domain.uuid == self.uuid))
    }

    /// Returns the domain's description as it is running now, or its definition if it is off.
    pub(super) fn current_xml(&self, host: &Host) -> Result<Element, FunctionError> {
        Element::parse(&self.query(host, &["dumpxml"])?)
    }

    fn is_active(&self, host: &Host) -> Result<bool, FunctionError> {
        self.is_listed(host, &[])
    }
}

impl DomainState {
    /// Returns Salt's word for the state.
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::ShuttingDown | Self::Off => "shutdown",
            Self::Crashed => "crashed",
            Self::Unknown => "unknown",
        }
    }
}

impl Volume {
    /// Returns whether the `<disk>` element `disk` uses this volume, by its name or by its path.
    pub fn is_source_of(&self, disk: &Element) -> bool {
        let has = |path, value: &str| disk.get(path) == Some(value);
        has("source@file", &self.path)
            || has("source@dev", &self.path)
            || has("source@pool", &self.pool) && has("source@volume", &self.name)
    }
}

/// Parses the output of a command that prints one name in each line.
pub(super) fn names(output: &str) -> Vec<String> {
    output.lines().map(str::trim).filter(|name| !name.is_empty()).map(Into::into).collect()
}
