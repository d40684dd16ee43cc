//! The `virt.*` functions and states, which manage the virtual machines of libvirt. libvirt calls
//! such a machine a *domain*, and describes it in XML.
//!
//! All requests go through the program `virsh`, so the minion does not link libvirt. The `libvirt`
//! driver of `saltern_machines` is built from the public items of this module.

mod definition;
mod disk;
mod functions;
mod info;
mod states;
mod virsh;
pub(crate) mod xml;

pub use definition::{Hardware, disk_element, free_target, new_domain};
pub(crate) use functions::FUNCTIONS;
pub(crate) use states::STATES;
pub use virsh::{Domain, DomainState, Virsh, Volume};
pub use xml::Element;

use crate::limit::{Layer, Query};
use crate::{Args, FunctionError, Host, Limit, python};
use saltern_wire::catalog;

/// The setting with the URI of the hypervisor, for calls without the argument `connection`.
const URI_SETTING: &str = "virt:connection:uri";

/// The states that define a domain.
const DEFINING: &[&str] = &["virt.defined", "virt.running"];

pub(crate) const LIMITS: &[Limit] = &[
    Limit::arguments(&["username", "password"]).of_states(&["virt.*"]).of_functions(&["virt.*"]),
    Limit::options(&["virt:connection:auth"]).of_states(&["virt.*"]).of_functions(&["virt.*"]),
    Limit::arguments(&["dirs"]).of_functions(&["virt.purge"]),
    Limit::arguments(&[
        "arch",
        "boot",
        "boot_dev",
        "clock",
        "consoles",
        "disk_profile",
        "graphics",
        "host_devices",
        "hypervisor_features",
        "nic_profile",
        "numatune",
        "os_type",
        "priv_key",
        "pub_key",
        "serials",
        "stop_on_reboot",
    ])
    .of_states(DEFINING),
    Limit::check(unsupported_hardware).of_states(DEFINING),
    Limit::check(unsupported_disk).of_states(DEFINING),
];

/// Returns the hypervisor that the argument `connection` or the minion's settings name.
fn hypervisor(host: &Host, args: &Args) -> Result<Virsh, FunctionError> {
    Ok(Virsh::new(args.non_empty_line("connection")?.or_else(|| setting(host, URI_SETTING))))
}

/// Returns the nested setting `key` from the configuration, the grains or the pillar.
fn setting(host: &Host, key: &str) -> Option<String> {
    let value = Layer::ALL.into_iter().find_map(|layer| host.tree().setting(layer, key))?;
    python::is_true(&value).then(|| python::text(&value))
}

/// Returns the first part of a domain's description that only Salt understands.
fn unsupported_hardware(query: &Query<'_>) -> Option<String> {
    for name in ["cpu", "mem"] {
        if query.args.get(name).is_some_and(|value| value.is_object()) {
            return Some(format!("a mapping as the argument '{name}' of {}", query.function));
        }
    }

    for (name, known) in [("disks", disk::KEYS), ("interfaces", definition::INTERFACE_KEYS)] {
        let mut entries =
            query.args.list(name).iter().filter_map(|item| item.as_object()).flatten();
        if let Some((key, _)) = entries.find(|(key, _)| catalog::by_name(known, key).is_none()) {
            return Some(format!("the key '{key}' in the {name} of {}", query.function));
        }
    }

    let kind = query.text("vm_type")?;
    (!definition::HYPERVISORS.contains(&kind.as_str())).then(|| format!("the vm_type '{kind}'"))
}

/// Returns the first way of providing a disk that only Salt has.
fn unsupported_disk(query: &Query<'_>) -> Option<String> {
    let uri = query
        .text("connection")
        .or_else(|| query.option(URI_SETTING).map(|uri| python::text(&uri)));
    let is_remote = Virsh::new(uri).is_remote();

    query.args.list("disks").iter().find_map(|disk| {
        let image = disk["image"].as_str();
        let feature = if is_remote {
            "the argument 'disks' with a connection to another host"
        } else if disk["source_file"].as_str().is_some_and(|file| file.contains("://")) {
            "a URL as the source_file of a disk"
        } else if image.is_some() && query.args.flag("seed", true) != Ok(false) {
            "installing a minion into a disk image (which `seed: False` turns off)"
        } else if python::is_true(&disk["overlay_image"]) && !image?.starts_with('/') {
            "overlay_image with an image that is not a local path"
        } else {
            return None;
        };
        Some(feature.into())
    })
}
