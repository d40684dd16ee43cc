//! Translates Salt's keys of an OpenStack profile into the fields of a new server.

use crate::driver::DriverError;
use crate::drivers::remote;
use crate::settings::{ConfigError, Settings};
use saltern_wire::{Map, Value};
use serde::Deserialize;
use serde_json::json;

/// The size of a boot volume if the profile sets none, as in Salt.
const DEFAULT_VOLUME_GIB: u32 = 50;

/// A validated OpenStack profile. Images, flavors and networks are given by name or id.
pub(crate) struct Profile {
    pub(super) metadata: Map,
    /// The fields of the server that need no lookup.
    fields: Value,
    image: String,
    flavor: String,
    interfaces: Vec<Interface>,
    /// The mapping of the volume to which the image is copied, if the server boots from one.
    boot_volume: Option<Value>,
}

/// An entry of `nics`.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Interface {
    #[serde(rename = "net-id", alias = "net-name")]
    network: Option<String>,
    #[serde(rename = "port-id")]
    port: Option<String>,
    #[serde(alias = "v4-fixed-ip", alias = "v6-fixed-ip")]
    fixed_ip: Option<String>,
}

/// A kind of object that a profile can name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    Flavor,
    Image,
    Network,
}

impl Profile {
    /// Validates the settings of one machine.
    pub(super) fn new(machine: &Settings) -> Result<Self, ConfigError> {
        let is_set = |key| machine.value(key).is_some();
        for (key, other) in [("flavor", "size"), ("key_name", "ssh_key_name"), ("nics", "network")]
        {
            if is_set(key) && is_set(other) {
                return Err(machine.error(key, format!("{other} is set too; remove one of them")));
            }
        }
        if machine.get("auto_ip")? == Some(true) {
            let problem = "floating IPs are not supported, and the minion needs none; set false";
            return Err(machine.error("auto_ip", problem));
        }

        let groups = machine.strings("security_groups")?;
        let groups: Vec<Value> = groups.iter().map(|name| json!({"name": name})).collect();
        let fields = without_nulls(json!({
            "key_name": machine.get::<String>("ssh_key_name")?.or(machine.get("key_name")?),
            "availability_zone": machine.get::<String>("availability_zone")?,
            "config_drive": machine.get::<bool>("config_drive")?,
            "security_groups": (!groups.is_empty()).then_some(groups),
        }));

        let mut interfaces: Vec<Interface> = machine.get("nics")?.unwrap_or_default();
        for network in machine.strings("network")? {
            interfaces.push(Interface { network: Some(network), ..Interface::default() });
        }

        Ok(Self {
            metadata: remote::own_labels(machine, "meta")?,
            fields,
            image: machine.require("image")?,
            flavor: machine.require(if is_set("flavor") { "flavor" } else { "size" })?,
            interfaces,
            boot_volume: boot_volume(machine)?,
        })
    }

    /// Returns the fields of the new server. `find_id` looks up the names in the profile.
    pub(super) fn resolve(
        &self,
        find_id: impl Fn(Resource, &str) -> Result<String, DriverError>,
    ) -> Result<Value, DriverError> {
        let mut server = self.fields.clone();
        server["flavorRef"] = find_id(Resource::Flavor, &self.flavor)?.into();

        let image = find_id(Resource::Image, &self.image)?;
        if let Some(mut volume) = self.boot_volume.clone() {
            volume["uuid"] = image.into();
            server["block_device_mapping_v2"] = json!([volume]);
        } else {
            server["imageRef"] = image.into();
        }

        let mut networks = Vec::new();
        for Interface { network, port, fixed_ip } in &self.interfaces {
            let id = network.as_ref().map(|name| find_id(Resource::Network, name)).transpose()?;
            networks.push(without_nulls(json!({"uuid": id, "port": port, "fixed_ip": fixed_ip})));
        }
        server["networks"] = if networks.is_empty() { "auto".into() } else { networks.into() };

        Ok(server)
    }
}

/// Returns the mapping of the boot volume without its image, or `None` for a local disk.
fn boot_volume(machine: &Settings) -> Result<Option<Value>, ConfigError> {
    if machine.get("boot_from_volume")? != Some(true) {
        let keys = ["volume_size", "terminate_volume"];
        return match keys.into_iter().find(|key| machine.value(key).is_some()) {
            Some(key) => Err(machine.error(key, "this key needs boot_from_volume: true")),
            None => Ok(None),
        };
    }

    Ok(Some(json!({
        "boot_index": 0,
        "source_type": "image",
        "destination_type": "volume",
        "volume_size": machine.get("volume_size")?.unwrap_or(DEFAULT_VOLUME_GIB),
        "delete_on_termination": machine.get("terminate_volume")?.unwrap_or(false),
    })))
}

/// Removes the null fields of `object`, which Nova's schemas would reject.
fn without_nulls(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    object
}
