//! The grains about processors, memory, firmware, graphics cards and storage.

use super::facts::insert;
use super::probe::{Probe, exists, names_in, read, read_or_empty, which};
use saltern_wire::{Map, Value};
use serde_json::json;

/// The grains about the firmware, each with its file in `/sys/class/dmi/id`.
const FIRMWARE_FILES: [(&str, &str); 8] = [
    ("biosreleasedate", "bios_date"),
    ("biosvendor", "bios_vendor"),
    ("biosversion", "bios_version"),
    ("boardname", "board_name"),
    ("manufacturer", "sys_vendor"),
    ("productname", "product_name"),
    ("serialnumber", "product_serial"),
    ("uuid", "product_uuid"),
];

/// The PCI classes that count as a GPU: VGA, 3D and other display controllers, and processing
/// accelerators.
const GPU_CLASSES: [&str; 4] = ["0300", "0302", "0380", "1200"];

/// The vendors that the grain `gpus` names. Any other vendor is `unknown`.
const GPU_VENDORS: [&str; 7] = ["nvidia", "amd", "ati", "intel", "vmware", "matrox", "aspeed"];

/// The places in which distributions install the names of PCI devices.
const PCI_NAME_FILES: [&str; 3] =
    ["/usr/share/misc/pci.ids", "/usr/share/hwdata/pci.ids", "/usr/share/pci.ids"];

/// Adds the grains about the hardware.
pub(super) fn add(facts: &mut Map) {
    add_processors(facts);
    add_memory(facts);
    add_firmware(facts);
    add_gpus(facts);
    add_disks(facts);
    add_volumes(facts);
}

/// Returns the attribute `name` of the PCI device at `slot`, in hexadecimal without `0x`.
pub(super) fn pci_attribute(slot: &str, name: &str) -> String {
    read_or_empty(format!("/sys/bus/pci/devices/{slot}/{name}")).trim_start_matches("0x").into()
}

fn add_processors(facts: &mut Map) {
    let text = read_or_empty("/proc/cpuinfo");
    let mut count = 0_u64;
    let mut model = "Unknown";
    let mut flags = "";

    // The keys depend on the architecture, and the last value wins.
    for (key, value) in text.lines().filter_map(|line| line.split_once(':')) {
        let value = value.trim();
        match key.trim() {
            "processor" => count += 1,
            "# processors" => count = value.parse().unwrap_or(count),
            "vendor_id" | "model name" | "cpu" => model = value,
            "flags" | "Features" => flags = value,
            _ => {}
        }
    }

    insert(facts, "num_cpus", count);
    insert(facts, "cpu_model", model);
    insert(facts, "cpu_flags", flags.split_whitespace().collect::<Value>());
}

/// Adds the sizes of the memory and the swap space, in MiB.
fn add_memory(facts: &mut Map) {
    let text = read_or_empty("/proc/meminfo");
    for (grain, key) in [("mem_total", "MemTotal:"), ("swap_total", "SwapTotal:")] {
        let line = text.lines().find_map(|line| line.strip_prefix(key));
        let kibibytes = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
        insert(facts, grain, kibibytes.unwrap_or(0) / 1024);
    }
}

fn add_firmware(facts: &mut Map) {
    // Boards without DMI, such as the Raspberry Pi, describe themselves in a device tree.
    let property = |name: &str| {
        read(format!("/proc/device-tree/{name}")).map(|text| text.trim_end_matches('\0').to_owned())
    };
    if let Some(model) = property("model") {
        match model.split_once(',') {
            Some((manufacturer, product)) => {
                insert(facts, "manufacturer", manufacturer);
                insert(facts, "productname", product);
            }
            None => insert(facts, "productname", model.as_str()),
        }
    }
    if let Some(serial) = property("serial-number").or_else(|| property("system-id")) {
        insert(facts, "serialnumber", serial);
    }

    for (grain, file) in FIRMWARE_FILES {
        if let Some(text) = read(format!("/sys/class/dmi/id/{file}")) {
            insert(facts, grain, if grain == "uuid" { text.to_lowercase() } else { text });
        }
    }

    // The last byte of the variable `SecureBoot` is 1 if Secure Boot is on.
    let variables = "/sys/firmware/efi/efivars";
    let name = names_in(variables).into_iter().find(|name| name.starts_with("SecureBoot-"));
    let content = name.and_then(|name| std::fs::read(format!("{variables}/{name}")).ok());
    insert(facts, "efi", exists(variables) || exists("/sys/firmware/efi/vars"));
    insert(facts, "efi-secure-boot", content.is_some_and(|bytes| bytes.ends_with(&[1])));
}

/// Adds `gpus` and `num_gpus`. As in Salt, a host without the program `lspci` reports none.
fn add_gpus(facts: &mut Map) {
    let mut slots =
        if which("lspci").is_some() { names_in("/sys/bus/pci/devices") } else { Vec::new() };
    slots.retain(|slot| {
        let class = pci_attribute(slot, "class");
        GPU_CLASSES.iter().any(|gpu_class| class.starts_with(gpu_class))
    });

    let mut gpus = Vec::new();
    if !slots.is_empty() {
        let names = PCI_NAME_FILES.iter().find_map(read).unwrap_or_default();
        gpus.extend(slots.iter().map(|slot| {
            describe_gpu(&names, &pci_attribute(slot, "vendor"), &pci_attribute(slot, "device"))
        }));
    }
    insert(facts, "num_gpus", gpus.len());
    insert(facts, "gpus", gpus);
}

/// Returns the entry of the grain `gpus` for a device with the given ids. `names` is the content of
/// `pci.ids`, in which each vendor's line is followed by an indented line for each device.
fn describe_gpu(names: &str, vendor_id: &str, device_id: &str) -> Value {
    let section = names.split_once(&format!("\n{vendor_id}  ")).map_or("", |(_, rest)| rest);
    let mut lines = section.lines();
    let vendor_name = lines.next().unwrap_or_default().to_lowercase();
    let words: Vec<&str> = vendor_name.split(|c: char| !c.is_ascii_alphanumeric()).collect();
    let vendor = GPU_VENDORS.into_iter().find(|vendor| words.contains(vendor));

    let prefix = format!("\t{device_id}  ");
    let model = lines
        .take_while(|line| line.starts_with(['\t', '#']))
        .find_map(|line| line.strip_prefix(&prefix));
    json!({
        "vendor": vendor.unwrap_or("unknown"),
        "model": model.map_or(format!("Device {device_id}"), str::to_owned),
    })
}

/// Adds the lists of rotating disks (`disks`), of solid-state ones (`ssds`) and of software RAIDs.
fn add_disks(facts: &mut Map) {
    let mut devices = names_in("/sys/block");
    devices.retain(|name| {
        let target = std::fs::read_link(format!("/sys/block/{name}"));
        target.is_ok_and(|target| !target.starts_with("../devices/virtual"))
    });
    for (grain, flag) in [("disks", "1"), ("ssds", "0")] {
        let has_flag =
            |name: &&String| read_or_empty(format!("/sys/block/{name}/queue/rotational")) == flag;
        insert(facts, grain, devices.iter().filter(has_flag).cloned().collect::<Value>());
    }

    if let Some(text) = read("/proc/mdstat") {
        let names = text.lines().filter_map(|line| Some(line.split_once(" : ")?.0));
        let mut arrays: Vec<&str> = names.filter(|name| *name != "Personalities").collect();
        arrays.sort_unstable();
        insert(facts, "mdadm", arrays);
    }
    insert(facts, "fibre_channel_host", exists("/sys/class/fc_host"));
}

/// Adds the grain `lvm`, which maps each volume group to its logical volumes, if LVM is installed.
/// The kernel's own list would lack inactive volumes, which a state might then try to create.
fn add_volumes(facts: &mut Map) {
    if which("lvm").is_none() {
        return;
    }

    let groups = Probe::start("lvm", &["vgs", "--noheadings", "-o", "vg_name"]);
    let volumes = Probe::start("lvm", &["lvs", "--noheadings", "-o", "vg_name,lv_name"]).output();
    let volumes_of = |group: &str| -> Value {
        let rows = volumes.lines().filter_map(|line| line.trim().split_once(' '));
        rows.filter(|(own, _)| *own == group).map(|(_, volume)| volume.trim()).collect()
    };

    let groups = groups.output();
    let by_group = groups.split_whitespace().map(|group| (group, volumes_of(group)));
    insert(facts, "lvm", by_group.collect::<Value>());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gpu_is_named_only_from_the_section_of_its_vendor() {
        let names =
            "#\n1002  Some Devices, Inc. [AMD/ATI]\n\t0001  First\n1003  Other\n\t0002  Second";
        assert_eq!(describe_gpu(names, "1002", "0001"), json!({"vendor": "amd", "model": "First"}));
        assert_eq!(describe_gpu(names, "1002", "0002")["model"], "Device 0002");
        assert_eq!(describe_gpu(names, "1234", "1111")["vendor"], "unknown");
    }
}
