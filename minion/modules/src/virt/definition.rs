//! Builds and edits the XML that defines a domain.
//!
//! **Invariant.** An edit changes only what was asked for. A device that matches a wanted one keeps
//! its element, and with it the addresses by which the guest knows it.

use super::{Element, Virsh};
use crate::{Args, ArgumentError, FunctionError, Host, parameters};
use saltern_wire::catalog::Parameter;
use std::num::NonZeroU32;

/// The kinds of domain that can be defined, with the preferred one first.
pub(super) const HYPERVISORS: &[&str] = &["kvm", "qemu"];

/// The keys of an item of `interfaces`. Its `name` is only a label, as in Salt.
pub(super) const INTERFACE_KEYS: &[Parameter] = parameters!(
    "name=None, type=None, source=None, bridge=None, network=None, model=None, mac=None"
);

/// The processors, memory and network interfaces that a domain should have. `None` leaves a part as
/// it is.
#[derive(Debug, Clone, Default)]
pub struct Hardware {
    /// The number of virtual processors.
    pub(super) cpu: Option<NonZeroU32>,
    /// The memory in KiB, which is the unit in which libvirt reports it.
    pub(super) memory_kib: Option<u64>,
    interfaces: Option<Vec<Element>>,
}

impl Hardware {
    /// Reads the arguments `cpu`, `mem` (in MiB) and `interfaces`.
    ///
    /// Fails if a number is not positive, or if an interface has an unknown key or type.
    pub fn read(args: &Args) -> Result<Self, ArgumentError> {
        let interfaces = items(args, "interfaces", INTERFACE_KEYS)?;
        Ok(Self {
            cpu: args.integer("cpu")?,
            memory_kib: args.integer("mem")?.map(|mib: NonZeroU32| u64::from(mib.get()) * 1024),
            interfaces: interfaces
                .map(|items| items.iter().map(interface).collect())
                .transpose()?,
        })
    }

    /// Edits the definition `domain` so that it has this hardware.
    pub fn apply(&self, domain: &mut Element) {
        if let Some(cpu) = self.cpu {
            let element = domain.child_mut("vcpu");
            element.text = cpu.to_string();
            element.attributes.remove("current");
        }

        if let Some(memory_kib) = self.memory_kib {
            domain.child_mut("memory").text = memory_kib.to_string();
            domain.child_mut("currentMemory").text = memory_kib.to_string();
        }

        let Some(interfaces) = &self.interfaces else { return };
        for index in retain_devices(domain, "interface", interfaces) {
            let mut interface = interfaces[index].clone();
            if interface.find("mac").is_none() && domain.find("uuid").is_some() {
                interface.child_mut("mac").set("address", &next_mac(domain));
            }
            domain.child_mut("devices").children.push(interface);
        }
    }
}

/// Returns the definition of a domain without processors, memory and devices. `kind` is `kvm` or
/// `qemu`, and `None` means KVM if the hypervisor has it.
///
/// Fails if the hypervisor cannot be asked, or does not use QEMU.
pub fn new_domain(
    host: &Host,
    virsh: &Virsh,
    name: &str,
    kind: Option<&str>,
) -> Result<Element, FunctionError> {
    let capabilities = Element::parse(&virsh.query(host, &["capabilities"])?)?;
    let offered = capabilities.all("guest/arch/domain");
    let is_offered = |kind: &&str| offered.iter().any(|domain| domain.get("@type") == Some(*kind));
    let kind = kind.or_else(|| HYPERVISORS.iter().copied().find(is_offered)).ok_or_else(|| {
        FunctionError::Failed(
            "the hypervisor offers neither kvm nor qemu; install QEMU, or check the libvirt URI"
                .into(),
        )
    })?;

    Ok(Element::new("domain", &[("type", kind)]).with([
        Element::new("name", &[]).with_text(name),
        Element::new("os", &[]).with([Element::new("type", &[]).with_text("hvm")]),
        Element::new("features", &[])
            .with(["acpi", "apic", "pae"].map(|name| Element::new(name, &[]))),
    ]))
}

/// Returns a `<disk>` without a source. `device` is `disk` or `cdrom`, and `format` is the format
/// of the image.
pub fn disk_element(device: &str, bus: &str, format: &str) -> Element {
    Element::new("disk", &[("type", "file"), ("device", device)]).with([
        Element::new("driver", &[("name", "qemu"), ("type", format)]),
        Element::new("target", &[("bus", bus)]),
    ])
}

/// Returns the first name for a disk on `bus`, such as `vdb`, that `domain` does not use.
///
/// Fails if all 26 names are taken.
pub fn free_target(domain: &Element, bus: &str) -> Result<String, FunctionError> {
    let prefix = match bus {
        "virtio" => "vd",
        "ide" => "hd",
        "fdc" => "fd",
        _ => "sd",
    };

    let disks = domain.all("devices/disk");
    let is_free = |name: &String| disks.iter().all(|disk| disk.get("target@dev") != Some(name));
    ('a'..='z').map(|letter| format!("{prefix}{letter}")).find(is_free).ok_or_else(|| {
        FunctionError::Failed(format!(
            "the domain has more than 26 disks on the bus {bus}; use fewer"
        ))
    })
}

/// Removes the devices of `kind`, such as `disk`, that match none of `wanted`. Returns the indices
/// of the wanted devices that `domain` lacks.
pub(super) fn retain_devices(domain: &mut Element, kind: &str, wanted: &[Element]) -> Vec<usize> {
    let mut missing: Vec<usize> = (0..wanted.len()).collect();

    // An interface with a MAC address chooses first, because one without matches any address.
    missing.sort_by_key(|index| wanted[*index].find("mac").is_none());
    domain.child_mut("devices").children.retain(|device| {
        let position = missing.iter().position(|index| is_same_device(device, &wanted[*index]));
        device.name != kind || position.map(|position| missing.remove(position)).is_some()
    });

    missing.sort_unstable();
    missing
}

/// Returns whether the disk or interface `device` is the one that `wanted` describes.
pub(super) fn is_same_device(device: &Element, wanted: &Element) -> bool {
    const ALWAYS: [&str; 9] = [
        "@device",
        "target@bus",
        "source@file",
        "source@pool",
        "source@volume",
        "source@dev",
        "source@protocol",
        "source@network",
        "model@type",
    ];
    // libvirt fills these in.
    const IF_WANTED: [&str; 2] = ["mac@address", "source@bridge"];

    let is_equal = |path: &&str| device.get(path) == wanted.get(path);
    device.name == wanted.name
        && ALWAYS.iter().all(is_equal)
        && IF_WANTED.iter().all(|path| wanted.get(path).is_none() || is_equal(path))
}

/// Binds each mapping in the list argument `name` to `keys`. Returns `None` if the argument is
/// absent.
pub(super) fn items(
    args: &Args,
    name: &str,
    keys: &[Parameter],
) -> Result<Option<Vec<Args>>, ArgumentError> {
    let mut items = Vec::new();
    for item in args.list(name) {
        let Some(item) = item.as_object() else {
            return Err(ArgumentError(format!("{name} must be a list of mappings")));
        };
        let bound = Args::bind(keys, &[], item);
        items.push(bound.map_err(|error| ArgumentError(format!("in {name}: {error}")))?);
    }
    Ok(args.get(name).map(|_| items))
}

/// Returns the `<interface>` for an item of `interfaces`, with Salt's defaults.
fn interface(item: &Args) -> Result<Element, ArgumentError> {
    let source_key = item.at_most_one(&["source", "bridge", "network"])?.unwrap_or("source");
    let kind = match item.at_most_one(&["type", "bridge", "network"])? {
        Some("type") | None => item.choice("type", &["bridge", "network"])?.unwrap_or("bridge"),
        Some(kind) => kind,
    };
    let source = item.non_empty_line(source_key)?.unwrap_or("br0".into());
    let model = item.non_empty_line("model")?.unwrap_or("virtio".into());
    let mac = item.non_empty_line("mac")?;

    Ok(Element::new("interface", &[("type", kind)])
        .with([
            Element::new("source", &[(kind, &source)]),
            Element::new("model", &[("type", &model)]),
        ])
        .with(mac.map(|mac| Element::new("mac", &[("address", &mac.to_lowercase())]))))
}

/// Derives a MAC address for the next interface of `domain`. libvirt would choose one address for
/// the running guest and another for its definition, and new ones when a killed run is repeated.
fn next_mac(domain: &Element) -> String {
    let [a, b, c, ..] = *blake3::hash(domain.to_string().as_bytes()).as_bytes();
    format!("52:54:00:{a:02x}:{b:02x}:{c:02x}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Applies `interfaces` to a domain whose two interfaces in the network `a` have the addresses
    /// `m1` and `m2`, and returns the addresses afterwards.
    fn addresses_after(interfaces: Value) -> Vec<String> {
        let mut domain = Element::new("domain", &[]);
        let existing = json!([{"network": "a", "mac": "m1"}, {"network": "a", "mac": "m2"}]);
        for interfaces in [existing, interfaces] {
            let args = Args::default().with("interfaces", interfaces);
            Hardware::read(&args).expect("valid").apply(&mut domain);
        }

        let interfaces = domain.all("devices/interface").into_iter();
        interfaces.map(|interface| interface.get("mac@address").unwrap_or("new").into()).collect()
    }

    #[test]
    fn an_interface_that_is_still_wanted_keeps_its_address() {
        assert_eq!(addresses_after(Value::Null), ["m1", "m2"]);
        assert_eq!(
            addresses_after(json!([{"network": "a"}, {"network": "a", "mac": "M1"}])),
            ["m1", "m2"]
        );
        assert_eq!(
            addresses_after(json!([{"type": "network", "source": "a"}, {"bridge": "a"}])),
            ["m1", "new"]
        );
        assert!(addresses_after(json!([])).is_empty());
    }
}
