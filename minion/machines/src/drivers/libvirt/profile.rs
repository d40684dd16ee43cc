//! The keys of a profile of the driver `libvirt`.

use crate::settings::{ConfigError, Settings};
use saltern_modules::Args;
use saltern_modules::virt::Hardware;
use serde::Deserialize;
use serde_json::json;
use std::num::NonZeroU32;

/// The validated settings of one machine.
pub(crate) struct Profile {
    pub(super) template: Template,
    /// The storage pool of the cloud image and of the new volumes, if the profile names one.
    pub(super) pool: Option<String>,
    pub(super) hardware: Hardware,
    /// The size to which the first disk grows.
    pub(super) disk_bytes: Option<u64>,
    pub(super) clone_strategy: CloneStrategy,
    /// The source of addresses for `virsh domifaddr`.
    pub(super) ip_source: &'static str,
    pub(super) autostart: bool,
    pub(super) validates_xml: bool,
}

/// The original from which a machine is made.
pub(super) enum Template {
    /// The name of a volume that holds a cloud image.
    Image(String),
    /// The name of a domain, whose definition and disks are copied.
    Domain(String),
}

/// The way in which a disk is made from its original.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CloneStrategy {
    /// The disk is an independent copy.
    Full,
    /// The disk holds only its differences from the original.
    Quick,
}

impl Profile {
    /// Validates the settings of a machine.
    pub(super) fn read(machine: &Settings) -> Result<Self, ConfigError> {
        let template = match (machine.get("image")?, machine.get("base_domain")?) {
            (Some(image), None) => Template::Image(image),
            (None, Some(domain)) => Template::Domain(domain),
            _ => return Err(machine.error("image", "set exactly one of image and base_domain")),
        };

        let number = |key| machine.get(key).map(|number| number.map(NonZeroU32::get));
        let mut hardware = Args::default()
            .with("cpu", number("cpu")?)
            .with("mem", number("mem")?)
            .with("interfaces", machine.value("interfaces").cloned());
        if let Template::Image(_) = template {
            hardware = hardware
                .with_default("mem", 1024)
                .with_default("interfaces", json!([{"network": "default"}]));
        }

        let ip_source = match machine.get::<String>("ip_source")?.as_deref() {
            Some("ip-learning") | None => "lease",
            Some("qemu-agent") => "agent",
            Some(other) => {
                let problem = format!("unknown value {other:?}; use ip-learning or qemu-agent");
                return Err(machine.error("ip_source", problem));
            }
        };

        Ok(Self {
            template,
            pool: machine.get("pool")?,
            hardware: Hardware::read(&hardware)
                .map_err(|error| machine.error("interfaces", error))?,
            disk_bytes: number("disk_size")?.map(|mib| u64::from(mib) << 20),
            clone_strategy: machine.get("clone_strategy")?.unwrap_or(CloneStrategy::Full),
            ip_source,
            autostart: machine.get("autostart")?.unwrap_or(false),
            validates_xml: machine.get("validate_xml")?.unwrap_or(true),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::settings;

    #[test]
    fn a_wrong_value_is_refused_with_its_key() {
        for (profile, expected) in [
            (json!({}), "image: set exactly one"),
            (json!({"image": "a", "base_domain": "b"}), "image: set exactly one"),
            (json!({"image": "a", "mem": 0}), "mem: invalid value"),
            (json!({"image": "a", "clone_strategy": "fast"}), "expected `full` or `quick`"),
            (json!({"image": "a", "ip_source": "dns"}), "ip_source: unknown value \"dns\""),
            (json!({"image": "a", "interfaces": [{"vlan": 1}]}), "unknown argument \"vlan\""),
        ] {
            let error = Profile::read(&settings(profile)).err().expect("refused").to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
