//! The grains `virtual` and `virtual_subtype`, and those about a Xen hypervisor.
//!
//! Salt's answer depends on which of the programs `virt-what`, `systemd-detect-virt`, `dmidecode`
//! and `lspci` are installed. Only `systemd-detect-virt` is fast enough to run here. The answers of
//! the others are derived from its output and from the kernel's files.

use super::facts::insert;
use super::hardware::pci_attribute;
use super::probe::{exists, file_identity, names_in, read, read_or_empty, which};
use saltern_wire::Map;
use serde_json::json;

/// The names of the bits of `/sys/hypervisor/properties/features`, from the lowest. An unused bit
/// has an empty name.
const XEN_FEATURES: [&str; 15] = [
    "writable_page_tables",
    "writable_descriptor_tables",
    "auto_translated_physmap",
    "supervisor_mode_kernel",
    "pae_pgdir_above_4gb",
    "mmu_pt_update_preserve_ad",
    "",
    "gnttab_map_avail_bits",
    "hvm_callback_vector",
    "hvm_safe_pvclock",
    "hvm_pirqs",
    "dom0",
    "grant_map_identity",
    "memory_op_vnode_supported",
    "ARM_SMCCC_supported",
];

/// The values of `virtual` and `virtual_subtype` that one piece of evidence gives. An empty string
/// leaves that grain as it is.
type Verdict<'a> = (&'a str, &'a str);

/// Adds the grains about virtualization. `detected` is the output of `systemd-detect-virt`, and
/// `facts` must already have the grains about the hardware.
pub(super) fn add(facts: &mut Map, detected: &str) {
    let [vendor, product, bios_vendor, bios_version, cpu] =
        ["manufacturer", "productname", "biosvendor", "biosversion", "cpu_model"]
            .map(|name| facts.get(name).and_then(|value| value.as_str()).unwrap_or("").to_owned());
    let firmware = format!("{vendor} {product} {bios_vendor}");
    let has_dmidecode = which("dmidecode").is_some();

    // The first program that is installed and knows the answer decides.
    let has_virt_what = which("virt-what").is_some();
    let by_program = match from_detector(detected, has_virt_what) {
        Some(verdict) => Some(verdict),
        None if has_virt_what => None,
        None if has_dmidecode => from_firmware(&firmware),
        None => from_pci_devices(),
    };

    // Later evidence overrides earlier evidence.
    let mut kind = "physical";
    let mut subtype = String::new();
    let verdicts = [
        by_program,
        is_chroot().then_some(("", "chroot")),
        from_openvz(),
        from_xen(&product),
        cpu.contains("QEMU Virtual CPU").then_some(("kvm", "")),
        from_product(&product),
        from_first_process(),
    ];
    for (new_kind, new_subtype) in verdicts.into_iter().flatten() {
        if !new_kind.is_empty() {
            kind = new_kind;
        }
        if !new_subtype.is_empty() {
            subtype = new_subtype.into();
        }
    }
    if kind == "physical" && !subtype.is_empty() {
        kind = "virtual";
    }

    // Some clouds are recognised by their firmware.
    if has_dmidecode && matches!(kind, "qemu" | "kvm" | "xen") {
        if vendor == "Amazon EC2" {
            kind = if kind == "xen" { kind } else { "Nitro" };
            subtype = format!("Amazon EC2 ({product})");
        } else if bios_version.contains(".amazon") {
            subtype = "Amazon EC2".into();
        } else if firmware.starts_with("Nutanix AHV") {
            subtype = "Nutanix AHV".into();
        }
    }

    insert(facts, "virtual", kind);
    if !subtype.is_empty() {
        insert(facts, "virtual_subtype", subtype);
    }
    if kind == "xen" {
        add_xen_hypervisor(facts);
    }
}

/// Translates the output of `systemd-detect-virt`. If `virt-what` is installed, Salt uses that
/// program instead, and has other names for its answers.
fn from_detector(detected: &str, has_virt_what: bool) -> Option<Verdict<'_>> {
    Some(match (detected, has_virt_what) {
        ("qemu" | "kvm" | "xen" | "uml", _)
        | ("oracle" | "bochs" | "chroot" | "systemd-nspawn", false) => (detected, ""),
        ("vmware", _) => ("VMware", ""),
        ("lxc" | "lxc-libvirt", _) => ("container", "LXC"),
        ("docker", _) => ("container", "Docker"),
        ("podman", false) => ("container", "Podman"),
        ("microsoft", false) => ("VirtualPC", ""),
        ("amazon", false) => ("Nitro", "Amazon EC2"),
        ("microsoft", true) => ("HyperV", ""),
        ("parallels", true) => ("Parallels", ""),
        ("amazon" | "google", true) => ("kvm", ""),
        _ => return None,
    })
}

/// Recognises a hypervisor by the vendor and product names in `firmware`.
fn from_firmware(firmware: &str) -> Option<Verdict<'static>> {
    let known = [
        ("oVirt", ("kvm", "ovirt")),
        ("VMware", ("VMware", "")),
        ("Microsoft Corporation Virtual Machine", ("VirtualPC", "")),
        ("Parallels Software", ("Parallels", "")),
        ("Nutanix AHV", ("kvm", "Nutanix AHV")),
        ("SeaBIOS", ("kvm", "")),
        ("QEMU", ("kvm", "")),
        ("Bochs", ("kvm", "")),
    ];
    known.into_iter().find(|(word, _)| firmware.contains(word)).map(|(_, verdict)| verdict)
}

/// Recognises a hypervisor by the vendor ids of its PCI devices, if `lspci` is installed.
fn from_pci_devices() -> Option<Verdict<'static>> {
    which("lspci")?;
    let slots = names_in("/sys/bus/pci/devices");
    let vendors: Vec<String> = slots.iter().map(|slot| pci_attribute(slot, "vendor")).collect();
    let known = [("15ad", "VMware"), ("80ee", "VirtualBox"), ("1b36", "kvm"), ("1af4", "kvm")];
    let found = known.into_iter().find(|(id, _)| vendors.iter().any(|vendor| vendor == id));
    found.map(|(_, kind)| (kind, ""))
}

/// Returns whether this process has another root directory than process 1.
fn is_chroot() -> bool {
    file_identity("/").zip(file_identity("/proc/1/root/.")).is_some_and(|(own, first)| own != first)
}

fn from_openvz() -> Option<Verdict<'static>> {
    if exists("/proc/vz/version") {
        return Some(("openvzhn", ""));
    }
    exists("/proc/vz/veinfo").then_some(("openvzve", ""))
}

fn from_xen(product: &str) -> Option<Verdict<'static>> {
    if !["/proc/sys/xen", "/sys/bus/xen", "/proc/xen"].into_iter().any(exists) {
        return None;
    }

    let subtype = match read("/proc/xen/capabilities") {
        _ if exists("/proc/xen/xsd_kva") => "Xen Dom0",
        _ if product == "HVM domU" => "Xen HVM DomU",
        Some(capabilities) if capabilities.contains("control_d") => "Xen Dom0",
        Some(_) => "Xen PV DomU",
        None if exists("/sys/bus/xen/drivers/xenconsole") => "Xen PV DomU",
        None => return None,
    };
    Some(("xen", subtype))
}

fn from_product(product: &str) -> Option<Verdict<'static>> {
    let known = [
        ("VirtualBox", ("VirtualBox", "")),
        ("RHEV Hypervisor", ("kvm", "rhev")),
        ("oVirt Node", ("kvm", "ovirt")),
        ("Google", ("gce", "")),
        ("BHYVE", ("bhyve", "")),
    ];
    known.into_iter().find(|(word, _)| product.contains(word)).map(|(_, verdict)| verdict)
}

/// Recognises a container by the environment and the control groups of process 1.
fn from_first_process() -> Option<Verdict<'static>> {
    if read_or_empty("/proc/1/environ").contains("container=lxc") {
        return Some(("container", "LXC"));
    }

    let groups = read_or_empty("/proc/1/cgroup");
    let known = [
        (":/lxc/", ("container", "LXC")),
        (":/kubepods/", ("", "kubernetes")),
        (":/libpod_parent/", ("", "libpod")),
        (":/system.slice/docker", ("container", "Docker")),
        (":/docker/", ("container", "Docker")),
        (":/docker-ce/", ("container", "Docker")),
    ];
    known.into_iter().find(|(path, _)| groups.contains(path)).map(|(_, verdict)| verdict)
}

/// Adds the `virtual_hv_*` grains, which have the version and the features of Xen.
fn add_xen_hypervisor(facts: &mut Map) {
    let parts = ["major", "minor", "extra"].map(|name| format!("/sys/hypervisor/version/{name}"));
    if let [Some(major), Some(minor), Some(extra)] = parts.map(read) {
        insert(facts, "virtual_hv_version", format!("{major}.{minor}{extra}"));
        insert(facts, "virtual_hv_version_info", json!([major, minor, extra]));
    }

    let features = read_or_empty("/sys/hypervisor/properties/features");
    let Ok(bits) = u64::from_str_radix(&features, 16) else { return };
    let enabled = XEN_FEATURES.into_iter().enumerate().filter(|(bit, _)| (bits >> bit) & 1 == 1);
    let names: Vec<&str> = enabled.map(|(_, name)| name).filter(|name| !name.is_empty()).collect();
    insert(facts, "virtual_hv_features", features);
    insert(facts, "virtual_hv_features_list", names);
}
