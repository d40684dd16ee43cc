//! The description of a container that `lxc.info` returns.

use super::{Container, State};
use crate::{FunctionError, Host};
use saltern_wire::network::is_private;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Returns the description of `container`. No program of the container runs for it.
pub(super) fn describe(host: &Host, container: &Container) -> Result<Value, FunctionError> {
    let state = container.existing_state(host)?;
    let mut info = parse_config(&host.read_config(container.config_path())?);
    info["state"] = json!(state);
    info["config"] = container.config_path().display().to_string().into();
    info["size"] = Value::Null;

    let mut addresses = Vec::new();
    if state == State::Running {
        addresses = container.addresses(host)?;
        info["size"] = json!(size_kib(host, container)?);

        let limit = cgroup_number(host, container, ["memory.max", "memory.limit_in_bytes"])?;
        let used = cgroup_number(host, container, ["memory.current", "memory.usage_in_bytes"])?;
        info["memory_limit"] = limit.into();
        info["memory_free"] = limit.saturating_sub(used).into();
    }

    // Salt has a list for each combination of a scope and a family.
    for (scope, private) in [("", None), ("public_", Some(false)), ("private_", Some(true))] {
        for (family, ipv4) in [("", None), ("ipv4_", Some(true)), ("ipv6_", Some(false))] {
            let belongs = |address: &&IpAddr| {
                private.is_none_or(|private| private == is_private(**address))
                    && ipv4.is_none_or(|ipv4| ipv4 == address.is_ipv4())
            };
            info[format!("{scope}{family}ips")] =
                addresses.iter().filter(belongs).map(IpAddr::to_string).collect();
        }
    }
    Ok(info)
}

/// Returns a mapping with the `rootfs` and the `nics` that the configuration `text` sets.
fn parse_config(text: &str) -> Value {
    let mut info = json!({"rootfs": null});
    let mut interfaces: BTreeMap<u32, Map> = BTreeMap::new();

    for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
        let value = value.trim();
        if key.trim() == "lxc.rootfs.path" {
            info["rootfs"] = value.strip_prefix("dir:").unwrap_or(value).into();
        } else if let Some(rest) = key.trim().strip_prefix("lxc.net.")
            && let Some((index, name)) = rest.split_once('.')
            && let Ok(index) = index.parse()
        {
            interfaces.entry(index).or_default().insert(name.into(), value.into());
        }
    }

    if !interfaces.is_empty() {
        info["nics"] = interfaces.into_values().collect();
    }
    info
}

/// Returns the size of the root file system in KiB, as text, or `None` if the container has just
/// stopped.
fn size_kib(host: &Host, container: &Container) -> Result<Option<String>, FunctionError> {
    let pid = host.output(&container.tool(host, "lxc-info --pid --no-humanize"))?;
    let size = rustix::fs::statvfs(format!("/proc/{pid}/root")).ok();
    Ok(size.map(|size| (size.f_blocks.saturating_mul(size.f_frsize) / 1024).to_string()))
}

/// Returns the number in a file of the container's cgroup, or 0 if there is none. `names` are the
/// file's names in versions 2 and 1 of cgroups.
fn cgroup_number(
    host: &Host,
    container: &Container,
    names: [&str; 2],
) -> Result<u64, FunctionError> {
    for name in names {
        let output = host.query(&container.tool(host, "lxc-cgroup").arg(name))?;
        if let Ok(number) = output.stdout.trim().parse() {
            return Ok(number);
        }
    }
    Ok(0)
}
