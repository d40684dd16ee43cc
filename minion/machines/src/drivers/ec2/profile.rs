//! Translates Salt's keys of an EC2 profile into the parameters of `RunInstances`.

use super::api::{Api, flatten};
use crate::driver::DriverError;
use crate::drivers::remote::{self, text};
use crate::settings::{ConfigError, Settings};
use saltern_modules::Host;
use saltern_wire::{Map, Value};
use serde::Deserialize;
use serde_json::json;

/// The fields of an entry of `block_device_mappings`.
const DEVICE_FIELDS: &[&str] = &["DeviceName", "Ebs", "NoDevice", "VirtualName"];

/// The fields of an entry of `network_interfaces`. Salt's other fields need further requests, which
/// an interruption could leave undone.
const INTERFACE_FIELDS: &[&str] = &[
    "AssociatePublicIpAddress",
    "DeleteOnTermination",
    "Description",
    "DeviceIndex",
    "Ipv6AddressCount",
    "NetworkInterfaceId",
    "PrivateIpAddress",
    "PrivateIpAddresses",
    "SecondaryPrivateIpAddressCount",
    "SecurityGroupId",
    "SubnetId",
];

/// A validated EC2 profile.
pub(crate) struct Profile {
    pub(super) tags: Map,
    /// The parameters that need no lookup.
    parameters: Value,
    /// The id or the name of the image.
    image: String,
    /// The accounts among whose images a name is looked up. Anyone can publish an image under any
    /// name, so this list is never empty.
    image_owners: Vec<String>,
    subnet_name: Option<String>,
    group_ids: Vec<String>,
    group_names: Vec<String>,
    /// The block device mappings, with flat names such as `Ebs.VolumeSize`.
    devices: Vec<Value>,
    deletes_root_volume: Option<bool>,
}

/// An entry of `volumes`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Volume {
    device: String,
    size: Option<u32>,
    r#type: Option<String>,
    iops: Option<u32>,
    snapshot: Option<String>,
    encrypted: Option<bool>,
}

impl Profile {
    /// Validates the settings of one machine.
    pub(super) fn new(machine: &Settings) -> Result<Self, ConfigError> {
        let string = |key| machine.get::<String>(key);
        let is_set = |key| machine.value(key).is_some();

        let mut parameters = json!({
            "MinCount": 1,
            "MaxCount": 1,
            "InstanceType": machine.require::<String>("size")?,
            "KeyName": string("keyname")?,
            "SecurityGroup": machine.strings("securitygroup")?,
            "SubnetId": string("subnetid")?,
            "NetworkInterface": interfaces(machine)?,
            "Placement.AvailabilityZone": string("availability_zone")?,
            "Placement.GroupName": string("placementgroup")?,
            "Placement.Tenancy": string("tenancy")?,
            "EbsOptimized": machine.get::<bool>("ebs_optimized")?,
            "DisableApiTermination": machine.get::<bool>("termination_protection")?,
        });
        if let Some(role) = string("iam_profile")? {
            let field = if role.starts_with("arn:") { "Arn" } else { "Name" };
            parameters["IamInstanceProfile"][field] = role.into();
        }
        if is_set("subnetid") && is_set("subnetname") {
            return Err(machine.error("subnetname", "subnetid is set too; remove one of them"));
        }

        let mut image_owners = machine.strings("owner")?;
        if image_owners.is_empty() {
            image_owners = vec!["self".into(), "amazon".into()];
        }

        Ok(Self {
            tags: remote::own_labels(machine, "tag")?,
            parameters,
            image: machine.require("image")?,
            image_owners,
            subnet_name: string("subnetname")?,
            group_ids: machine.strings("securitygroupid")?,
            group_names: machine.strings("securitygroupname")?,
            devices: devices(machine)?,
            deletes_root_volume: machine.get("del_root_vol_on_destroy")?,
        })
    }

    /// Looks up the names in the profile, and returns the parameters of `RunInstances`.
    pub(super) fn resolve(&self, host: &Host, api: &Api) -> Result<Value, DriverError> {
        let mut parameters = self.parameters.clone();
        parameters["ImageId"] = if self.image.starts_with("ami-") {
            self.image.as_str().into()
        } else {
            self.find_image(host, api)?["imageId"].take()
        };

        let subnets = |query| api.look_up(host, "DescribeSubnets", "subnetSet", query);
        if let Some(name) = &self.subnet_name {
            let found = subnets(json!({"Filter": [filter("tag:Name", name)]}))?;
            let ids = found.iter().map(|subnet| text(&subnet["subnetId"]));
            parameters["SubnetId"] = remote::only_id("subnet", name, ids)?.into();
        }

        let mut group_ids = self.group_ids.clone();
        for name in &self.group_names {
            // The name of a group is unique only within its VPC.
            let mut filters = vec![filter("group-name", name)];
            if let Some(subnet) = parameters["SubnetId"].as_str() {
                let found = subnets(json!({"SubnetId": [subnet]}))?;
                filters.extend(found.first().map(|found| filter("vpc-id", text(&found["vpcId"]))));
            }
            let query = json!({"Filter": filters});
            let found = api.look_up(host, "DescribeSecurityGroups", "securityGroupInfo", query)?;
            let ids = found.iter().map(|group| text(&group["groupId"]));
            group_ids.push(remote::only_id("security group", name, ids)?);
        }
        parameters["SecurityGroupId"] = group_ids.into();

        let mut devices = self.devices.clone();
        if let Some(deletes) = self.deletes_root_volume {
            let root = self.find_image(host, api)?["rootDeviceName"].take();
            match devices.iter_mut().find(|device| device["DeviceName"] == root) {
                Some(device) => device["Ebs.DeleteOnTermination"] = deletes.into(),
                None => {
                    devices.push(json!({"DeviceName": root, "Ebs.DeleteOnTermination": deletes}))
                }
            }
        }
        parameters["BlockDeviceMapping"] = devices.into();

        Ok(parameters)
    }

    /// Returns the description of the image. If a name matches several, the newest is taken.
    fn find_image(&self, host: &Host, api: &Api) -> Result<Value, DriverError> {
        let query = if self.image.starts_with("ami-") {
            json!({"ImageId": [self.image]})
        } else {
            let filters = [filter("name", &self.image), filter("state", "available")];
            json!({"Owner": self.image_owners, "Filter": filters})
        };

        let images = api.look_up(host, "DescribeImages", "imagesSet", query)?;
        let newest = images.iter().max_by_key(|&image| text(&image["creationDate"]));
        newest.filter(|image| image.is_object()).cloned().ok_or_else(|| {
            DriverError::Refused(format!(
                "the provider has no image {:?} of the owners {}; check image and owner",
                self.image,
                self.image_owners.join(", ")
            ))
        })
    }
}

/// Returns a filter of a listing.
pub(super) fn filter(name: &str, value: &str) -> Value {
    json!({"Name": name, "Value": [value]})
}

/// Returns the entries of `network_interfaces`, in which a single security group becomes a list.
fn interfaces(machine: &Settings) -> Result<Vec<Map>, ConfigError> {
    let mut interfaces = remote::entries(machine, "network_interfaces", INTERFACE_FIELDS)?;
    for groups in interfaces.iter_mut().filter_map(|entry| entry.get_mut("SecurityGroupId")) {
        if groups.is_string() {
            *groups = json!([groups.take()]);
        }
    }
    Ok(interfaces)
}

/// Returns the block device mappings for the keys `block_device_mappings` and `volumes`.
fn devices(machine: &Settings) -> Result<Vec<Value>, ConfigError> {
    let deletes_volumes = machine.get("del_all_vols_on_destroy")?.unwrap_or(false);
    let mut devices = Vec::new();

    for entry in remote::entries(machine, "block_device_mappings", DEVICE_FIELDS)? {
        let mut device = Map::new();
        flatten("", &entry.into(), &mut device);
        devices.push(device.into());
    }

    for volume in machine.get::<Vec<Volume>>("volumes")?.unwrap_or_default() {
        // Salt's default size is 10 GiB, or that of the snapshot.
        let size = volume.size.or(volume.snapshot.is_none().then_some(10));
        devices.push(json!({
            "DeviceName": volume.device,
            "Ebs.VolumeSize": size,
            "Ebs.VolumeType": volume.r#type,
            "Ebs.Iops": volume.iops,
            "Ebs.SnapshotId": volume.snapshot,
            "Ebs.Encrypted": volume.encrypted,
            "Ebs.DeleteOnTermination": deletes_volumes,
        }));
    }
    Ok(devices)
}
