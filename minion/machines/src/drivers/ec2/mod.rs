//! The driver for Amazon EC2.
//!
//! One `RunInstances` request creates an instance together with its tags, volumes and interfaces.
//! Its `ClientToken` is the machine's id, so EC2 answers a repetition with the same instance.

mod api;
mod profile;
#[cfg(test)]
mod tests;

use super::remote::{self, TAG_LABEL, items, text};
use crate::driver::{Configure, Driver, DriverError, NewMachine};
use crate::settings::{ConfigError, Key, Settings};
use api::Api;
use base64::prelude::{BASE64_STANDARD, Engine};
use profile::{Profile, filter};
use saltern_modules::{Host, HostMut};
use saltern_wire::cloud::Instance;
use saltern_wire::{ClusterId, Value};
use serde_json::json;
use std::path::Path;

/// The number of instances on one page of a listing. EC2 allows no more.
const PAGE_SIZE: u32 = 1000;

/// One region of an AWS account.
pub(crate) struct Ec2 {
    api: Api,
}

impl Configure for Ec2 {
    const KEYS: &'static [Key] = &[
        Key::provider("id").secret(),
        Key::provider("key").secret(),
        Key::provider("endpoint"),
        Key::provider("service_url"),
        Key::provider("metadata_endpoint"),
        Key::profile("location"),
        Key::profile("owner"),
        Key::profile("iam_profile"),
        Key::profile("keyname"),
        Key::profile("securitygroup"),
        Key::profile("securitygroupid"),
        Key::profile("securitygroupname"),
        Key::profile("subnetid"),
        Key::profile("subnetname"),
        Key::profile("network_interfaces"),
        Key::profile("block_device_mappings"),
        Key::profile("volumes"),
        Key::profile("del_root_vol_on_destroy"),
        Key::profile("del_all_vols_on_destroy"),
        Key::profile("termination_protection"),
        Key::profile("tenancy"),
        Key::map("image"),
        Key::map("size"),
        Key::map("availability_zone"),
        Key::map("placementgroup"),
        Key::map("ebs_optimized"),
        Key::map("tag"),
    ];
    const TAKES_USER_DATA: bool = true;
    // EC2 allows a burst of five `RunInstances` requests by default.
    const PARALLEL_MAX: usize = 5;

    fn configure(provider: &Settings, _state_dir: &Path) -> Result<Self, ConfigError> {
        Ok(Self { api: Api::new(provider)? })
    }

    fn profile(&self, machine: &Settings) -> Result<Profile, ConfigError> {
        // The provider's listing would never show an instance in another region.
        let region = &self.api.region;
        if let Some(other) = machine.get::<String>("location")?.filter(|other| other != region) {
            let problem = format!("the provider is in {region}; add another provider for {other}");
            return Err(machine.error("location", problem));
        }
        Profile::new(machine)
    }
}

impl Driver for Ec2 {
    type Profile = Profile;

    fn create_is_idempotent(&self) -> bool {
        true
    }

    fn listing_can_lag(&self) -> bool {
        true
    }

    fn list(&self, host: &HostMut, cluster: ClusterId) -> Result<Vec<Instance>, DriverError> {
        let found = self.describe(host, &format!("tag:{TAG_LABEL}"), &format!("{cluster}/*"))?;

        let instances = found.iter().filter_map(|description| {
            let tags = items(&description["tagSet"]).iter();
            let labels = tags.map(|tag| (text(&tag["key"]), text(&tag["value"]))).collect();
            let instance = remote::labelled(text(&description["instanceId"]), &labels, cluster)?;
            Some(with_details(instance, description))
        });
        Ok(instances.filter(|instance| instance.state != "terminated").collect())
    }

    fn create(
        &self,
        host: &HostMut,
        machine: &NewMachine,
        profile: &Profile,
    ) -> Result<Instance, DriverError> {
        let mut labels = remote::labels(machine, &profile.tags);
        labels.entry("Name").or_insert_with(|| machine.name.to_string().into());
        let tags: Value =
            labels.iter().map(|(key, value)| json!({"Key": key, "Value": value})).collect();

        let mut parameters = profile.resolve(host, &self.api)?;
        parameters["ClientToken"] = machine.tag.machine.to_string().into();
        parameters["TagSpecification"] = json!([{"ResourceType": "instance", "Tag": tags}]);
        parameters["UserData"] =
            machine.user_data.as_ref().map(|data| BASE64_STANDARD.encode(data)).into();

        let created = match self.api.change(host, "RunInstances", &parameters) {
            Ok(answer) => items(&answer["instancesSet"]).to_vec(),
            // An earlier attempt has created the instance, and the profile has changed since.
            Err(failure) if failure.code == "IdempotentParameterMismatch" => self
                .describe(host, &format!("tag:{TAG_LABEL}"), &machine.tag.to_string())
                .map_err(|error| DriverError::Unknown(error.to_string()))?,
            Err(failure) => return Err(failure.error),
        };
        let Some(description) = created.first() else {
            return Err(DriverError::Unknown("EC2 does not list the new instance yet".into()));
        };

        let instance = machine.instance(text(&description["instanceId"]), "");
        self.complete(host, &with_details(instance, description), machine, profile)
    }

    fn complete(
        &self,
        _host: &HostMut,
        instance: &Instance,
        _machine: &NewMachine,
        _profile: &Profile,
    ) -> Result<Instance, DriverError> {
        if matches!(instance.state.as_str(), "shutting-down" | "terminated") {
            return Err(DriverError::Refused(format!(
                "the instance {} was created and then terminated; destroy the machine and create \
                 it again",
                instance.id
            )));
        }
        Ok(instance.clone())
    }

    fn destroy(&self, host: &HostMut, instance: &Instance) -> Result<(), DriverError> {
        self.change_state(host, instance, "TerminateInstances", "terminated").map(drop)
    }

    fn start(&self, host: &HostMut, instance: &Instance) -> Result<Instance, DriverError> {
        self.change_state(host, instance, "StartInstances", "running")
    }

    fn stop(&self, host: &HostMut, instance: &Instance) -> Result<Instance, DriverError> {
        self.change_state(host, instance, "StopInstances", "stopped")
    }
}

impl Ec2 {
    /// Returns the descriptions of the instances for which the filter `name` matches `value`.
    fn describe(&self, host: &Host, name: &str, value: &str) -> Result<Vec<Value>, DriverError> {
        let query = json!({"Filter": [filter(name, value)], "MaxResults": PAGE_SIZE});
        let reservations = self.api.describe(host, "DescribeInstances", "reservationSet", query)?;
        Ok(reservations.iter().flat_map(|each| items(&each["instancesSet"])).cloned().collect())
    }

    /// Requests `action` for `instance`, and waits until EC2 reports the state `goal`.
    fn change_state(
        &self,
        host: &Host,
        instance: &Instance,
        action: &str,
        goal: &str,
    ) -> Result<Instance, DriverError> {
        let parameters = json!({"InstanceId": [instance.id]});
        self.api.change(host, action, &parameters).map_err(|failure| failure.error)?;

        // A terminated instance stays visible for about an hour, so absence does not end the wait.
        remote::wait_until(host, &instance.id, goal, || {
            let found = self.describe(host, "instance-id", &instance.id)?;
            let current = found.first().map(|found| with_details(instance.clone(), found));
            Ok(current.filter(|current| current.state == goal))
        })
    }
}

/// Returns `instance` with the state, image, size and addresses in EC2's `description`.
fn with_details(instance: Instance, description: &Value) -> Instance {
    let field = |name: &str| description[name].as_str().map(String::from);
    Instance {
        state: text(&description["instanceState"]["name"]).into(),
        image: field("imageId"),
        size: field("instanceType"),
        private_ips: field("privateIpAddress").into_iter().collect(),
        public_ips: field("ipAddress").into_iter().chain(field("ipv6Address")).collect(),
        ..instance
    }
}
