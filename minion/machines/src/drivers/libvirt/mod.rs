//! The driver `libvirt`, which creates virtual machines from a cloud image or from another domain.
//!
//! All files are volumes of storage pools, so the hypervisor can be another host.
//!
//! **Invariant.** The domain exists for as long as any of its volumes does, and its [`Record`]
//! lists them. It is defined before the first volume is created, and undefined after the last one
//! is deleted. An interrupted attempt therefore leaves nothing that the next one cannot find.

mod blueprint;
mod profile;
mod record;

use super::guest::split_addresses;
use crate::driver::{Configure, Driver, DriverError, NewMachine};
use crate::settings::{ConfigError, Key, Settings};
use blueprint::Blueprint;
use profile::Profile;
use record::Record;
use saltern_modules::host::{CACHE_DIR, cannot};
use saltern_modules::virt::{Domain, DomainState, Virsh, Volume};
use saltern_modules::{Access, FunctionError, HostMut};
use saltern_wire::ClusterId;
use saltern_wire::cloud::{Instance, MachineId};
use serde_json::json;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The parts of libvirt's messages that mean that a later attempt may succeed. libvirtd goes on
/// copying a volume after its client was killed, and until it is done, the volume cannot be deleted
/// and its pool cannot be refreshed.
const PASSING_ERRORS: [&str; 9] = [
    "virsh was killed by signal",
    "failed to connect to the hypervisor",
    "Disconnected from",
    "End of file while reading data",
    "Cannot recv data",
    "cannot acquire state change lock",
    "is still being allocated",
    "is still in use",
    "has asynchronous jobs running",
];

/// The programs that can write the seed. They take the same options.
const ISO_PROGRAMS: [&str; 3] = ["xorrisofs", "genisoimage", "mkisofs"];

/// The time limit for asking for a guest's addresses. libvirt would wait forever for the guest's
/// agent, so one guest could block every listing, and with it its own destruction.
const ADDRESSES_TIMEOUT: Duration = Duration::from_secs(15);

/// A hypervisor.
pub(crate) struct Libvirt {
    virsh: Virsh,
}

impl Configure for Libvirt {
    const KEYS: &'static [Key] = &[
        Key::provider("url"),
        Key::profile("autostart"),
        // The author of a map could otherwise copy the disk of any other guest.
        Key::profile("base_domain"),
        Key::profile("image"),
        Key::profile("clone_strategy"),
        Key::profile("interfaces"),
        Key::profile("ip_source"),
        Key::profile("pool"),
        Key::profile("validate_xml"),
        Key::map("cpu"),
        Key::map("disk_size"),
        Key::map("mem"),
    ];
    const TAKES_USER_DATA: bool = true;

    // Copies share the hypervisor's disks, so more at once would not be faster.
    const PARALLEL_MAX: usize = 4;

    fn configure(provider: &Settings, _: &Path) -> Result<Self, ConfigError> {
        let url = provider.get("url")?.unwrap_or_else(|| "qemu:///system".to_owned());
        Ok(Self { virsh: Virsh::new(Some(url)) })
    }

    fn profile(&self, machine: &Settings) -> Result<Profile, ConfigError> {
        Profile::read(machine)
    }
}

impl Driver for Libvirt {
    type Profile = Profile;

    fn create_is_idempotent(&self) -> bool {
        true
    }

    fn listing_can_lag(&self) -> bool {
        false
    }

    fn list(&self, host: &HostMut, cluster: ClusterId) -> Result<Vec<Instance>, DriverError> {
        attempt(host, DriverError::Unavailable, || {
            let mut instances = Vec::new();
            for domain in self.virsh.domains(host)? {
                let instance = Record::of(host, &domain).and_then(|record| {
                    let record = record.filter(|record| record.tag.cluster == cluster);
                    record.map(|record| describe(host, &domain, &record)).transpose()
                });

                // Another program may have removed the domain since it was listed.
                if instance.is_ok() || domain.is_listed(host, &["--all"])? {
                    instances.extend(instance?);
                }
            }
            Ok(instances)
        })
    }

    fn create(
        &self,
        host: &HostMut,
        machine: &NewMachine,
        profile: &Profile,
    ) -> Result<Instance, DriverError> {
        attempt(host, DriverError::Unknown, || match self.find(host, machine.tag.machine)? {
            Some((domain, record)) if record.is_complete => start(host, &domain, &record),
            Some((domain, record)) => {
                // The guest has never run, and any of its volumes may be half written.
                self.remove(host, &domain, &record)?;
                self.build(host, machine, profile)
            }
            None => self.build(host, machine, profile),
        })
    }

    fn complete(
        &self,
        host: &HostMut,
        _: &Instance,
        machine: &NewMachine,
        profile: &Profile,
    ) -> Result<Instance, DriverError> {
        self.create(host, machine, profile)
    }

    fn destroy(&self, host: &HostMut, instance: &Instance) -> Result<(), DriverError> {
        attempt(host, DriverError::Unknown, || match self.find(host, instance.machine)? {
            Some((domain, record)) => self.remove(host, &domain, &record),
            None => Ok(()),
        })
    }

    fn start(&self, host: &HostMut, instance: &Instance) -> Result<Instance, DriverError> {
        attempt(host, DriverError::Unknown, || {
            let (domain, record) = self.find_complete(host, instance)?;
            start(host, &domain, &record)
        })
    }

    fn stop(&self, host: &HostMut, instance: &Instance) -> Result<Instance, DriverError> {
        attempt(host, DriverError::Unknown, || {
            let (domain, record) = self.find_complete(host, instance)?;
            domain.shut_down(host)?;
            describe(host, &domain, &record)
        })
    }
}

impl Libvirt {
    /// Returns the domain that was created for `machine`, or `None` if there is none.
    fn find(
        &self,
        host: &HostMut,
        machine: MachineId,
    ) -> Result<Option<(Domain, Record)>, FunctionError> {
        let mut domains = self.virsh.domains(host)?.into_iter();
        let Some(domain) = domains.find(|domain| record::has_uuid_of(domain, machine)) else {
            return Ok(None);
        };
        Ok(Record::of(host, &domain)?.map(|record| (domain, record)))
    }

    /// Returns the domain of `instance`. Fails if it is gone or its volumes are incomplete.
    fn find_complete(
        &self,
        host: &HostMut,
        instance: &Instance,
    ) -> Result<(Domain, Record), FunctionError> {
        self.find(host, instance.machine)?.filter(|(_, record)| record.is_complete).ok_or_else(|| {
            FunctionError::Failed(format!(
                "the domain {} is missing or incomplete; create the machine again, or destroy it",
                instance.name
            ))
        })
    }

    /// Creates and starts the domain of a machine that has none.
    fn build(
        &self,
        host: &HostMut,
        machine: &NewMachine,
        profile: &Profile,
    ) -> Result<Instance, FunctionError> {
        let name = machine.name.as_str();
        if self.virsh.find(host, name)?.is_some() {
            return Err(FunctionError::Failed(format!(
                "the hypervisor has a domain {name} that was not created for this machine; choose \
                 another name, or remove that domain"
            )));
        }

        // If another domain takes the name now, libvirt refuses ours, because the UUIDs differ.
        let mut blueprint = Blueprint::new(host, &self.virsh, machine, profile)?;
        let define: &[&str] =
            if profile.validates_xml { &["define", "--validate"] } else { &["define"] };
        self.virsh.submit(host, define, &blueprint.definition())?;
        let domain = self.virsh.domain(host, name)?;

        let mut finish = || {
            blueprint.copy_disks(host, &self.virsh, profile)?;
            if let (Some(seed), Some(user_data)) = (&blueprint.seed, &machine.user_data) {
                self.write_seed(host, machine, user_data, seed)?;
            }
            domain.set_autostart(host, profile.autostart)?;

            blueprint.record.is_complete = true;
            self.virsh.submit(host, define, &blueprint.definition())?;
            start(host, &domain, &blueprint.record)
        };
        let result = finish();

        // Remove a domain that could not start, so that a corrected profile takes effect. If that
        // fails too, the domain stays listed, and the first error is the one to report.
        if result.is_err() && domain.state(host) == Ok(DomainState::Off) {
            blueprint.record.is_complete = false;
            let marked = self.virsh.submit(host, define, &blueprint.definition());
            let _ = marked.and_then(|()| self.remove(host, &domain, &blueprint.record));
        }
        result
    }

    /// Creates the volume `seed`, from which cloud-init's data source NoCloud reads `user_data`.
    fn write_seed(
        &self,
        host: &HostMut,
        machine: &NewMachine,
        user_data: &str,
        seed: &Volume,
    ) -> Result<(), FunctionError> {
        let program = ISO_PROGRAMS.into_iter().find(|name| host.has_tool(name));
        let program = program
            .ok_or("install xorriso or genisoimage on the cloud minion")
            .map_err(cannot("write", &seed.name))?;

        let directory = seed_directory(machine.tag.machine);
        let files = directory.join("files");
        let meta_data = json!({"instance-id": machine.tag.machine, "local-hostname": machine.name});
        host.create_cache_dir(&files)?;
        host.write(files.join("meta-data"), meta_data.to_string(), 0o600)?;
        host.write(files.join("user-data"), user_data, 0o600)?;

        let image = host.path(directory.join("seed.iso"));
        let program = host.tool(program).args(["-quiet", "-V", "cidata", "-J", "-R", "-o"]);
        host.execute(&program.path_arg("", &image, Access::ByName).path_arg(
            "",
            host.path(files),
            Access::ByName,
        ))?;

        // The upload extends the empty volume.
        self.virsh.submit(
            host,
            &["vol-create", "--pool", &seed.pool],
            &blueprint::volume_element(seed, "raw", 0),
        )?;
        let upload =
            self.virsh.program(host, &["vol-upload", "--pool", &seed.pool, "--vol", &seed.name]);
        host.execute(&upload.path_arg("--file=", image, Access::Open))?;
        host.remove(directory)
    }

    /// Removes a domain and the volumes that were created for it. Disks that an operator has
    /// attached since then stay.
    fn remove(
        &self,
        host: &HostMut,
        domain: &Domain,
        record: &Record,
    ) -> Result<(), FunctionError> {
        domain.power_off(host)?;
        host.remove(seed_directory(record.tag.machine))?;
        for (pool, name) in &record.volumes {
            self.virsh.delete_volume(host, pool, name)?;
        }
        domain.undefine(host)
    }
}

/// Runs `work`. Its error goes through `passing` if a later attempt may succeed, and is a refusal
/// otherwise.
fn attempt<T>(
    host: &HostMut,
    passing: fn(String) -> DriverError,
    work: impl FnOnce() -> Result<T, FunctionError>,
) -> Result<T, DriverError> {
    work().map_err(|error| {
        let message = error.to_string().replace('\n', "; ");
        if host.is_stopped() || PASSING_ERRORS.iter().any(|part| message.contains(part)) {
            passing(message)
        } else {
            DriverError::Refused(message)
        }
    })
}

/// Returns the directory in which the seed of `machine` is prepared. Its name is fixed, so that the
/// next attempt can remove the user data that a killed one has left.
fn seed_directory(machine: MachineId) -> PathBuf {
    format!("{CACHE_DIR}/seed-{machine}").into()
}

fn start(host: &HostMut, domain: &Domain, record: &Record) -> Result<Instance, FunctionError> {
    domain.ensure_running(host)?;
    describe(host, domain, record)
}

/// Returns the instance that `domain` is, with its present state and addresses.
fn describe(host: &HostMut, domain: &Domain, record: &Record) -> Result<Instance, FunctionError> {
    let state = domain.state(host)?;

    // The request fails while the guest's agent is not running. The addresses are unknown then.
    let mut table = String::new();
    if state == DomainState::Running {
        let request = domain.program(host, &["domifaddr", "--source", &record.ip_source]);
        table = host.output(&request.timeout(Some(ADDRESSES_TIMEOUT))).unwrap_or_default();
    }
    let addresses: Vec<IpAddr> = table
        .split_whitespace()
        .filter_map(|word| word.split_once('/')?.0.parse::<Ipv4Addr>().ok())
        .filter(|address| !address.is_loopback() && !address.is_link_local())
        .map(IpAddr::V4)
        .collect();
    let [private_ips, public_ips] = split_addresses(&addresses);

    let state = match state {
        _ if !record.is_complete => "incomplete",
        DomainState::Off => "stopped",
        DomainState::ShuttingDown => "stopping",
        DomainState::Running
        | DomainState::Paused
        | DomainState::Crashed
        | DomainState::Unknown => state.name(),
    };
    Ok(Instance {
        id: domain.uuid.clone(),
        machine: record.tag.machine,
        name: record.name.clone(),
        profile: record.profile.clone(),
        island: record.island.clone(),
        state: state.into(),
        image: Some(record.image.clone()),
        size: None,
        private_ips,
        public_ips,
    })
}
