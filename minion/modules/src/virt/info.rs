//! The descriptions that `virt.vm_info` and `virt.node_info` return, in Salt's format.

use super::disk::backing_chain;
use super::{Domain, Element, Virsh, Volume};
use crate::{FunctionError, Host};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::os::unix::fs::MetadataExt;

/// Describes the processors and the memory of the hypervisor's host.
pub(super) fn node(host: &Host, virsh: &Virsh) -> Result<Value, FunctionError> {
    let report = virsh.query(host, &["nodeinfo"])?;
    Ok(json!({
        "cpucores": number(&report, "Core(s) per socket"),
        "cpumhz": number(&report, "CPU frequency"),
        "cpumodel": field(&report, "CPU model"),
        "cpus": number(&report, "CPU(s)"),
        "cputhreads": number(&report, "Thread(s) per core"),
        "numanodes": number(&report, "NUMA cell(s)"),
        "phymemory": number(&report, "Memory size") / 1024,
        "sockets": number(&report, "CPU socket(s)"),
    }))
}

/// Describes `domain`. `volumes` are those of all storage pools.
pub(super) fn domain(
    host: &Host,
    virsh: &Virsh,
    domain: &Domain,
    volumes: &[Volume],
) -> Result<Value, FunctionError> {
    let report = domain.query(host, &["dominfo"])?;
    let xml = domain.current_xml(host)?;
    let cpu_seconds =
        field(&report, "CPU time").and_then(|time| time.trim_end_matches('s').parse::<f64>().ok());

    let mut disks = Map::new();
    for element in xml.all("devices/disk") {
        if let (Some(target), Some(disk)) =
            (element.get("target@dev"), disk(host, virsh, element, volumes)?)
        {
            disks.insert(target.into(), disk);
        }
    }

    let definition = domain.definition(host)?;
    let nics: Map = definition.all("devices/interface").into_iter().filter_map(nic).collect();

    // Salt writes the string "None" for a missing value.
    let graphics = json!({
        "autoport": "None", "keymap": "None", "listen": "None", "port": "None", "type": "None",
    });
    let loader = json!({"path": xml.get("os/loader").unwrap_or("None")});

    Ok(json!({
        "cpu": number(&report, "CPU(s)"),
        "cputime": (cpu_seconds.unwrap_or_default() * 1e9).round() as u64,
        "disks": disks,
        "graphics": with_attributes(graphics, &xml.all("devices/graphics")),
        "nics": nics,
        "uuid": domain.uuid,
        "loader": with_attributes(loader, &xml.all("os/loader")),
        "on_crash": xml.get("on_crash").unwrap_or_default(),
        "on_reboot": xml.get("on_reboot").unwrap_or_default(),
        "on_poweroff": xml.get("on_poweroff").unwrap_or_default(),
        "maxMem": number(&report, "Max memory"),
        "mem": number(&report, "Used memory"),
        "state": domain.state(host)?.name(),
    }))
}

/// Describes a `<disk>`. Returns `None` for an empty drive.
fn disk(
    host: &Host,
    virsh: &Virsh,
    element: &Element,
    volumes: &[Volume],
) -> Result<Option<Value>, FunctionError> {
    let joined = |first, separator, second| {
        Some([element.get(first)?, element.get(second).unwrap_or_default()].join(separator))
    };
    let path = element.get("source@file");
    let file = path
        .or(element.get("source@dev"))
        .map(str::to_owned)
        .or_else(|| joined("source@pool", "/", "source@volume"))
        .or_else(|| joined("source@protocol", ":", "source@name"));
    let Some(file) = file else { return Ok(None) };

    let mut disk = json!({"file": file, "file format": element.get("driver@type")});
    if let Some(volume) = volumes.iter().find(|volume| volume.is_source_of(element)) {
        let xml = virsh.volume_xml(host, volume)?;
        let bytes = |name| xml.get(name).and_then(|size| size.parse::<u64>().ok());
        disk["file"] = format!("{}/{}", volume.pool, volume.name).into();
        disk["virtual size"] = bytes("capacity").into();
        disk["disk size"] = bytes("allocation").into();
        if let Some(file) = xml.get("backingStore/path") {
            let format = xml.get("backingStore/format@type");
            disk["backing file"] = json!({"file": file, "file format": format});
        }
    } else if let Some(path) = path
        && element.get("@device") != Some("cdrom")
        && !virsh.is_remote()
    {
        if element.get("driver@type") == Some("raw") {
            // A guest can write any header to a raw disk, so `qemu-img` must not interpret it.
            let metadata = host.metadata(path)?;
            disk["virtual size"] = metadata.as_ref().map(|file| file.len()).into();
            disk["disk size"] = metadata.map(|file| file.blocks() * 512).into();
            disk["cluster size"] = Value::Null;
        } else {
            match backing_chain(host, &host.path(path)) {
                Ok(chain) => disk = image(&chain, 0),
                Err(error) => disk["error"] = error.to_string().into(),
            }
        }
    }

    disk["type"] = element.get("@device").into();
    Ok(Some(disk))
}

/// Describes the image at `index` of a backing chain, with the later ones nested in it.
fn image(chain: &Value, index: usize) -> Value {
    let own = &chain[index];
    let mut described = json!({
        "file": own["filename"],
        "file format": own["format"],
        "disk size": own["actual-size"],
        "virtual size": own["virtual-size"],
        "cluster size": own["cluster-size"],
    });

    if let Some(snapshots) = own["snapshots"].as_array() {
        described["snapshots"] = snapshots.iter().map(snapshot).collect();
    }
    if chain.get(index + 1).is_some() {
        described["backing file"] = image(chain, index + 1);
    }
    described
}

/// Describes a snapshot inside an image.
fn snapshot(own: &Value) -> Value {
    let time = |key: &str, format: &str| {
        let time = jiff::Timestamp::from_second(own[key].as_i64()?).ok()?;
        Some(time.strftime(format).to_string())
    };
    json!({
        "id": own["id"],
        "tag": own["name"],
        "vmsize": own["vm-state-size"],
        "date": time("date-sec", "%FT%T"),
        "vmclock": time("vm-clock-sec", "%T"),
    })
}

/// Returns the MAC address and the description of an `<interface>`.
fn nic(element: &Element) -> Option<(String, Value)> {
    let mac = element.get("mac@address")?;
    let mut nic = json!({"type": element.get("@type"), "mac": mac});
    for child in &element.children {
        nic[&child.name] = match child.name.as_str() {
            "model" => child.get("@type").into(),
            "target" => child.get("@dev").into(),
            "address" | "driver" | "source" | "virtualport" => json!(child.attributes),
            _ => continue,
        };
    }
    Some((mac.into(), nic))
}

/// Adds the attributes of `elements` to `mapping`.
fn with_attributes(mut mapping: Value, elements: &[&Element]) -> Value {
    for (name, value) in elements.iter().flat_map(|element| &element.attributes) {
        mapping[name] = value.as_str().into();
    }
    mapping
}

/// Returns the first word after `label` in a report whose lines are `LABEL: VALUE`.
fn field<'a>(report: &'a str, label: &str) -> Option<&'a str> {
    let value = report.lines().find_map(|line| line.strip_prefix(label)?.strip_prefix(':'))?;
    value.split_whitespace().next()
}

/// Returns the number after `label`. `virsh` leaves out some lines whose number is 0.
fn number(report: &str, label: &str) -> u64 {
    field(report, label).and_then(|word| word.parse().ok()).unwrap_or_default()
}
