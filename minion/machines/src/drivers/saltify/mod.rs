//! The driver `saltify`, which installs the minion on a host that exists already.
//!
//! No provider can be asked for a list, so the tag is kept in two places. A *record* on the cloud
//! minion says how to reach the host, and is written before the host is changed. A *marker* on the
//! host proves that the address still leads to the same machine.
//!
//! Destroying removes the minion, and never shuts down or deletes the host.

mod login;

use crate::driver::{Configure, Driver, DriverError, NewMachine};
use crate::settings::{ConfigError, Key, Settings};
use login::Login;
use saltern_modules::HostMut;
use saltern_system::atomic_file::AtomicFile;
use saltern_wire::cloud::{Instance, MachineId, Tag};
use saltern_wire::{ClusterId, Decoder};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The state of an instance whose installation has not finished.
const INSTALLING: &str = "installing";

/// The state of all other instances. A listing does not contact the hosts.
const INSTALLED: &str = "installed";

/// A provider of existing hosts.
pub(crate) struct Saltify {
    /// The directory with one record for each machine.
    dir: PathBuf,
}

/// Everything that the cloud minion knows about one host. It has no secret.
#[derive(Serialize, Deserialize)]
struct Record {
    cluster: ClusterId,
    instance: Instance,
    login: Login,
}

impl Configure for Saltify {
    const KEYS: &'static [Key] = login::KEYS;
    const TAKES_USER_DATA: bool = false;
    const PARALLEL_MAX: usize = 10;

    fn configure(_provider: &Settings, state_dir: &Path) -> Result<Self, ConfigError> {
        Ok(Self { dir: state_dir.into() })
    }

    fn profile(&self, machine: &Settings) -> Result<Login, ConfigError> {
        Login::parse(machine)
    }
}

impl Driver for Saltify {
    type Profile = Login;

    fn create_is_idempotent(&self) -> bool {
        true
    }

    fn listing_can_lag(&self) -> bool {
        false
    }

    fn list(&self, _host: &HostMut, cluster: ClusterId) -> Result<Vec<Instance>, DriverError> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            other => other.map_err(file_error(&self.dir))?,
        };

        let mut instances = Vec::new();
        for entry in entries {
            let path = entry.map_err(file_error(&self.dir))?.path();
            if path.extension().is_some_and(|extension| extension == "json")
                && let Some(record) = Record::read(&path)?
                && record.cluster == cluster
            {
                instances.push(record.instance);
            }
        }

        instances.sort_by_key(|instance| instance.machine);
        Ok(instances)
    }

    fn create(
        &self,
        host: &HostMut,
        machine: &NewMachine,
        login: &Login,
    ) -> Result<Instance, DriverError> {
        let instance = machine.instance(login.address(&machine.name), INSTALLING);
        let mut record = Record { cluster: machine.tag.cluster, instance, login: login.clone() };

        // A host that refuses gets no record, because destroying would have to log in to it.
        record.run(host, "check")?;
        self.save(&record)?;

        record.run(host, &format!("claim\n{}", machine.script.as_deref().unwrap_or_default()))?;
        record.instance.state = INSTALLED.into();
        self.save(&record)?;
        Ok(record.instance)
    }

    fn complete(
        &self,
        host: &HostMut,
        instance: &Instance,
        machine: &NewMachine,
        login: &Login,
    ) -> Result<Instance, DriverError> {
        if instance.state == INSTALLED {
            return Ok(instance.clone());
        }
        if instance.id != login.address(&machine.name) {
            return Err(DriverError::Refused(format!(
                "the installation has begun on {}; destroy the machine before you change ssh_host \
                 or ssh_port",
                instance.id
            )));
        }

        self.create(host, machine, login)
    }

    fn destroy(&self, host: &HostMut, instance: &Instance) -> Result<(), DriverError> {
        let path = self.path(instance.machine);
        let Some(record) = Record::read(&path)? else { return Ok(()) };

        // Repeating the order would not bring back a host that was retired.
        match record.run(host, &format!("release '{}'", instance.name)) {
            Ok(()) => fs::remove_file(&path).map_err(file_error(&path)),
            Err(unknown @ DriverError::Unknown(_)) => Err(unknown),
            Err(DriverError::Refused(cause) | DriverError::Unavailable(cause)) => {
                Err(DriverError::Refused(format!(
                    "{cause}; if the host is gone, delete {} on the cloud minion and destroy the \
                     machine again",
                    path.display()
                )))
            }
        }
    }

    fn start(&self, _host: &HostMut, instance: &Instance) -> Result<Instance, DriverError> {
        Err(no_power_control(instance))
    }

    fn stop(&self, _host: &HostMut, instance: &Instance) -> Result<Instance, DriverError> {
        Err(no_power_control(instance))
    }
}

impl Saltify {
    fn path(&self, machine: MachineId) -> PathBuf {
        self.dir.join(format!("{machine}.json"))
    }

    /// Writes `record` atomically and durably.
    fn save(&self, record: &Record) -> Result<(), DriverError> {
        let path = self.path(record.instance.machine);
        let write = || -> io::Result<()> {
            fs::create_dir_all(&self.dir)?;
            let mut new = AtomicFile::random_in(&self.dir)?;
            serde_json::to_writer_pretty(new.file(), record)?;
            new.commit(&path)?;
            Ok(())
        };
        write().map_err(file_error(&path))
    }
}

impl Record {
    /// Reads the record at `path`. Returns `None` if there is none.
    fn read(path: &Path) -> Result<Option<Self>, DriverError> {
        match fs::read(path).and_then(|bytes| Ok(Decoder::RECORD.json(&bytes)?)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            other => other.map(Some).map_err(file_error(path)),
        }
    }

    /// Runs `commands` as root on this record's host, with the functions of `host.sh`.
    fn run(&self, host: &HostMut, commands: &str) -> Result<(), DriverError> {
        let tag = Tag { cluster: self.cluster, machine: self.instance.machine };
        let script = format!("tag={tag}\n{}{commands}\n", include_str!("host.sh"));
        self.login.run(host, &self.instance.name, script)
    }
}

fn no_power_control(instance: &Instance) -> DriverError {
    DriverError::Refused(format!(
        "the driver saltify cannot start or stop {}; use the host's own power control",
        instance.name
    ))
}

/// Returns a function that turns an I/O error into the failure to use the records at `path`.
fn file_error(path: &Path) -> impl Fn(io::Error) -> DriverError {
    move |cause| {
        DriverError::Refused(format!(
            "cannot use {} on the cloud minion: {cause}; check that file and its disk",
            path.display()
        ))
    }
}
