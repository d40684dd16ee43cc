//! One provider during one job: its driver, together with its settings.

use super::Job;
use crate::config::Layers;
use crate::deploy::Deployment;
use crate::driver::{Configure, DriverError, NewMachine};
use crate::drivers::{ec2, libvirt, lxc, openstack, program, saltify};
use crate::order::{self, Prepared};
use crate::settings::{ConfigError, Key};
use saltern_modules::HostMut;
use saltern_salt_config::cloud::Definition;
use saltern_wire::cloud::bootstrap::MachineBootstrap;
use saltern_wire::cloud::driver::{Order, Outcome, Validated};
use saltern_wire::cloud::{Instance, MachineId, MachineSpec, Tag, parse_name};

/// All drivers.
pub(super) const DRIVERS: [DriverEntry; 6] = [
    DriverEntry::of::<ec2::Ec2>("ec2"),
    DriverEntry::of::<libvirt::Libvirt>("libvirt"),
    DriverEntry::of::<lxc::Lxc>("lxc"),
    DriverEntry::of::<openstack::OpenStack>("openstack"),
    DriverEntry::of::<program::ProgramDriver>("program"),
    DriverEntry::of::<saltify::Saltify>("saltify"),
];

/// A driver under the name by which providers choose it.
pub(super) struct DriverEntry {
    pub name: &'static str,
    keys: &'static [Key],
    configure: for<'a> fn(&'a Job<'a>, &str, &Definition) -> ProviderResult<'a>,
}

impl DriverEntry {
    const fn of<D: Configure + 'static>(name: &'static str) -> Self {
        Self { name, keys: D::KEYS, configure: configure_with::<D> }
    }
}

/// A provider with any driver.
pub(super) trait Provider: Sync {
    /// Returns the driver's [`Configure::PARALLEL_MAX`].
    fn parallel_max(&self) -> usize;

    /// Returns the driver's [`crate::driver::Driver::listing_can_lag`].
    fn listing_can_lag(&self) -> bool;

    /// Returns the cluster's instances.
    fn list(&self, host: &HostMut) -> Result<Vec<Instance>, DriverError>;

    /// Makes all checks of a creation that do not contact the provider.
    fn validate(
        &self,
        host: &HostMut,
        id: MachineId,
        spec: &MachineSpec,
    ) -> Result<Validated, ConfigError>;

    /// Carries out an order with [`order::carry_out`].
    fn carry_out(&self, host: &HostMut, listing: &[Instance], order: &Order) -> Outcome;
}

/// A provider, or the mistake in its configuration.
pub(super) type ProviderResult<'a> = Result<Box<dyn Provider + 'a>, ConfigError>;

/// A provider with the driver `D`.
struct Configured<'a, D> {
    job: &'a Job<'a>,
    name: String,
    layers: Layers,
    driver: D,
}

/// Configures the provider `name`, without contacting it.
pub(super) fn configure<'a>(
    job: &'a Job<'a>,
    name: &str,
    definition: &Definition,
) -> ProviderResult<'a> {
    let driver = job.minion.config.driver_of(definition)?;
    let entry = DRIVERS.iter().find(|entry| entry.name == driver);
    (entry.expect("a test compares the two lists of drivers").configure)(job, name, definition)
}

/// Configures the provider `name`, whose driver is `D`.
fn configure_with<'a, D: Configure + 'static>(
    job: &'a Job<'a>,
    name: &str,
    definition: &Definition,
) -> ProviderResult<'a> {
    let all_keys = DRIVERS.map(|entry| entry.keys).concat();
    let layers = Layers::of_provider(&job.minion.config, definition, D::KEYS, &all_keys)?;
    job.secrets.hide(layers.credentials());

    let driver = D::configure(&layers.settings, &job.minion.provider_dir(name))?;
    Ok(Box::new(Configured { job, name: name.into(), layers, driver }))
}

impl<D: Configure> Configured<'_, D> {
    /// Returns what the driver needs to create a machine, and the remarks for the operator.
    fn prepare(
        &self,
        host: &HostMut,
        id: MachineId,
        spec: &MachineSpec,
        island: Option<&str>,
    ) -> Result<(Prepared<D::Profile>, Vec<String>), ConfigError> {
        let job = self.job;
        let config = &job.minion.config;

        // The masters check the name too, but here it reaches command lines and paths.
        let name =
            parse_name(spec.name.as_str()).map_err(|error| ConfigError::new("the map", error))?;

        // The profile may have changed since the machine was validated.
        let definition = config.profiles.get(&spec.profile).filter(|profile| {
            crate::config::provider_of(config, profile, spec).is_ok_and(|name| name == self.name)
        });
        let Some(definition) = definition else {
            let problem = format!("it no longer has the profile {}; restore it", spec.profile);
            return Err(ConfigError::new(format!("provider {}", self.name), problem));
        };

        let layers = self.layers.of_machine(config, definition, spec)?;
        job.secrets.hide(layers.credentials());
        let profile = self.driver.profile(&layers.settings)?;

        let tag = Tag { cluster: job.cluster, machine: id };
        let token = job.minion.enrolment_token(tag);
        job.secrets.hide([token.text().to_owned()]);
        let bootstrap = MachineBootstrap::new(job.bootstrap.clone(), Some(name.clone()), token);
        let Deployment { user_data, script, enrolment, notes } =
            Deployment::new(host, &layers.settings, bootstrap, D::TAKES_USER_DATA)?;

        let machine = NewMachine {
            tag,
            name,
            profile: spec.profile.clone(),
            island: island.map(Into::into),
            user_data,
            script,
        };
        Ok((Prepared { machine, profile, enrolment }, [layers.notes(), notes].concat()))
    }
}

impl<D: Configure> Provider for Configured<'_, D> {
    fn parallel_max(&self) -> usize {
        D::PARALLEL_MAX
    }

    fn listing_can_lag(&self) -> bool {
        self.driver.listing_can_lag()
    }

    fn list(&self, host: &HostMut) -> Result<Vec<Instance>, DriverError> {
        self.driver.list(host, self.job.cluster)
    }

    fn validate(
        &self,
        host: &HostMut,
        id: MachineId,
        spec: &MachineSpec,
    ) -> Result<Validated, ConfigError> {
        let (prepared, notes) = self.prepare(host, id, spec, None)?;
        Ok(Validated { provider: self.name.clone(), enrolment: prepared.enrolment, notes })
    }

    fn carry_out(&self, host: &HostMut, listing: &[Instance], order: &Order) -> Outcome {
        order::carry_out(&self.driver, host, listing, order, |spec, island| {
            self.prepare(host, order.id, spec, island).map(|(prepared, _)| prepared)
        })
    }
}
