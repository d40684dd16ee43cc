//! Collects facts about the host under Salt's grain names, and merges them with the grains from the
//! configuration and from `grains.setval`.
//!
//! ```text
//!   host facts ← `grains:` of the configuration ← grains.setval             the later one wins
//! ```
//!
//! Values that change constantly, such as uptime, load and free memory, are not grains, because
//! every change of a grain is written to the cluster's replicated state. The facts are collected
//! when the agent starts and on `saltutil.refresh_grains`, never while it is idle.

use super::formulas;
use crate::dir::MinionDataDir;
use crate::interfaces::interfaces;
use saltern_wire::{Map, MinionId, Value};
use serde_json::json;
use std::net::IpAddr;

/// The grains that neither the configuration nor `grains.setval` may set.
pub const RESERVED_GRAINS: [&str; 2] = ["id", "saltern_version"];

/// Merges the three layers of grains, and adds `id` and `saltern_version`.
///
/// `configured` (from the minion's configuration) overrides `host` (the collected facts), and `set`
/// (from `grains.setval`) overrides both.
pub fn merge_layers(id: &MinionId, host: &Map, configured: &Map, set: &Map) -> Map {
    let mut all = host.clone();
    all.insert("id".into(), json!(id));
    all.insert("saltern_version".into(), json!(env!("CARGO_PKG_VERSION")));
    for layer in [configured, set] {
        for (key, value) in layer {
            all.insert(key.clone(), value.clone());
        }
    }
    all
}

/// Returns the BLAKE3 hash of the grains in their JSON form, as they are reported to the masters.
pub fn digest(grains: &Map) -> [u8; 32] {
    // Serializing a map with string keys cannot fail, and the same map always gives the same text.
    *blake3::hash(Value::Object(grains.clone()).to_string().as_bytes()).as_bytes()
}

/// Collects the facts about this host. Blocks for a few milliseconds.
pub fn host_facts() -> Map {
    let mut facts = Map::new();
    add_kernel_facts(&mut facts);
    add_os_facts(&mut facts);
    add_hardware_facts(&mut facts);
    add_network_facts(&mut facts);
    add_user_facts(&mut facts);
    formulas::add(&mut facts);
    facts
}

/// The name of the file in the minion's data directory that stores the custom grains. These are the
/// values that the state tree's `_grains` modules returned in the last run.
pub const CUSTOM_GRAINS_FILE: &str = "grains-of-tree";

/// Collects the facts about this host, and overrides them with the stored custom grains from the
/// state tree's `_grains` modules. `dir` is the minion's data directory.
pub fn facts_with_tree(dir: &MinionDataDir) -> Map {
    host_facts().into_iter().chain(dir.load_map(CUSTOM_GRAINS_FILE).unwrap_or_default()).collect()
}

/// Returns the host name that the kernel reports.
pub fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns the content of the file `path`, or an empty string if it cannot be read.
pub(super) fn read_or_empty(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Adds the grains about the kernel and the CPU architecture.
fn add_kernel_facts(facts: &mut Map) {
    let uname = rustix::system::uname();
    let text = |field: &std::ffi::CStr| field.to_string_lossy().into_owned();
    facts.insert("kernel".into(), json!(text(uname.sysname())));
    facts.insert("kernelrelease".into(), json!(text(uname.release())));
    facts.insert("kernelversion".into(), json!(text(uname.version())));

    let machine = text(uname.machine());
    facts.insert(
        "osarch".into(),
        json!(match machine.as_str() {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        }),
    );
    facts.insert("cpuarch".into(), json!(machine));
}

/// Returns Salt's `os` grain for the `ID` and `NAME` fields of `os-release`. An unknown
/// distribution gets the first word of its name.
fn os_name(id: &str, name: &str) -> String {
    match id {
        "debian" => "Debian".into(),
        "ubuntu" => "Ubuntu".into(),
        "rhel" => "RedHat".into(),
        "centos" => "CentOS".into(),
        "fedora" => "Fedora".into(),
        "rocky" => "Rocky".into(),
        "almalinux" => "AlmaLinux".into(),
        "alpine" => "Alpine".into(),
        "arch" => "Arch".into(),
        "amzn" => "Amazon".into(),
        "sles" => "SLES".into(),
        _ => name.split(' ').next().unwrap_or(name).to_owned(),
    }
}

/// Returns Salt's `os_family` grain for the `ID` and `ID_LIKE` fields of `os-release`. A
/// distribution in no known family gets its `os` grain.
fn os_family(id: &str, like: &str, os: &str) -> String {
    let is_any_of =
        |names: &[&str]| names.contains(&id) || like.split(' ').any(|other| names.contains(&other));
    if is_any_of(&["debian", "ubuntu"]) {
        "Debian".into()
    } else if is_any_of(&["rhel", "fedora", "centos", "amzn"]) {
        "RedHat".into()
    } else if is_any_of(&["suse", "sles", "opensuse"]) {
        "Suse".into()
    } else {
        os.to_owned()
    }
}

/// Adds the grains about the distribution from `os-release`, and the machine id and init system.
fn add_os_facts(facts: &mut Map) {
    let mut text = read_or_empty("/etc/os-release");
    if text.is_empty() {
        text = read_or_empty("/usr/lib/os-release");
    }

    let field = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        line.unwrap_or_default().trim_matches(['"', '\'']).to_owned()
    };

    let id = field("ID");
    let name = field("NAME");
    let os = os_name(&id, &name);
    let release = field("VERSION_ID");
    facts.insert("os_family".into(), json!(os_family(&id, &field("ID_LIKE"), &os)));
    facts.insert("osfullname".into(), json!(name));
    facts.insert("oscodename".into(), json!(field("VERSION_CODENAME")));
    let major = release.split('.').next().unwrap_or_default();
    if let Ok(number) = major.parse::<u32>() {
        facts.insert("osmajorrelease".into(), json!(number));
    }

    facts.insert("osfinger".into(), json!(format!("{os}-{major}")));
    facts.insert("osrelease".into(), json!(release));
    facts.insert("os".into(), json!(os));

    let machine_id = read_or_empty("/etc/machine-id");
    if !machine_id.trim().is_empty() {
        facts.insert("machine_id".into(), json!(machine_id.trim()));
    }

    let init = read_or_empty("/proc/1/comm");
    facts.insert("init".into(), json!(init.trim()));
}

/// Adds the grains about CPUs and memory. Memory sizes are in MiB.
fn add_hardware_facts(facts: &mut Map) {
    let cpus = read_or_empty("/proc/cpuinfo");
    let count = cpus.lines().filter(|line| line.starts_with("processor")).count();
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
    facts.insert("num_cpus".into(), json!(count.max(1)));
    facts.insert("cpu_model".into(), json!(model.map_or("Unknown", |(_, name)| name.trim())));

    let memory = read_or_empty("/proc/meminfo");
    let mebibytes = |name: &str| {
        let line = memory.lines().find_map(|line| line.strip_prefix(name));
        let kibibytes = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
        kibibytes.unwrap_or(0) / 1024
    };
    facts.insert("mem_total".into(), json!(mebibytes("MemTotal:")));
    facts.insert("swap_total".into(), json!(mebibytes("SwapTotal:")));
}

/// Adds the grains about host names, IP addresses and network interfaces.
fn add_network_facts(facts: &mut Map) {
    let host = hostname();
    let short = host.split('.').next().unwrap_or_default().to_owned();
    let fqdn = fqdn(&host);
    facts.insert("domain".into(), json!(fqdn.split_once('.').map_or("", |(_, domain)| domain)));
    facts.insert("fqdn".into(), json!(fqdn));
    facts.insert("host".into(), json!(short));
    facts.insert("localhost".into(), json!(host));
    facts.insert("nodename".into(), json!(host));

    // Collect the addresses, both for the whole host and by interface name.
    let mut v4 = Vec::new();
    let mut v6 = Vec::new();
    let mut by_name = Map::new();
    let mut v4_by_name = Map::new();
    let mut v6_by_name = Map::new();
    let mut mac_by_name = Map::new();
    for interface in interfaces() {
        let addresses_where = |predicate: fn(&IpAddr) -> bool| -> Vec<String> {
            let addresses = interface.addresses.iter().map(|(address, _)| address);
            addresses.filter(|address| predicate(address)).map(ToString::to_string).collect()
        };
        let interface_v4 = addresses_where(IpAddr::is_ipv4);
        let interface_v6 = addresses_where(IpAddr::is_ipv6);
        by_name.insert(interface.name.clone(), json!(addresses_where(|_| true)));
        v4_by_name.insert(interface.name.clone(), json!(interface_v4));
        v6_by_name.insert(interface.name.clone(), json!(interface_v6));
        mac_by_name.insert(interface.name.clone(), json!(interface.hardware_address));
        v4.extend(interface_v4);
        v6.extend(interface_v6);
    }

    v4.sort();
    v6.sort();
    facts.insert("ipv4".into(), json!(v4));
    facts.insert("ipv6".into(), json!(v6));
    facts.insert("ip_interfaces".into(), Value::Object(by_name));
    facts.insert("ip4_interfaces".into(), Value::Object(v4_by_name));
    facts.insert("ip6_interfaces".into(), Value::Object(v6_by_name));
    facts.insert("hwaddr_interfaces".into(), Value::Object(mac_by_name));
}

/// Returns the fully qualified name for `host` from `/etc/hosts`, where resolvers look first.
/// Returns `host` itself if it is already qualified or has no such entry.
fn fqdn(host: &str) -> String {
    if host.contains('.') {
        return host.to_owned();
    }

    let hosts = read_or_empty("/etc/hosts");
    for line in hosts.lines() {
        let entry = line.split('#').next().unwrap_or_default();
        let names: Vec<&str> = entry.split_whitespace().skip(1).collect();
        if names.contains(&host)
            && let Some(full) = names.iter().find(|name| name.contains('.'))
        {
            return (*full).to_owned();
        }
    }
    host.to_owned()
}

/// Adds the grains about the user that the minion runs as.
fn add_user_facts(facts: &mut Map) {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    let passwd = read_or_empty("/etc/passwd");
    let name = passwd.lines().find_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        (fields.get(2)?.parse::<u32>() == Ok(uid)).then(|| fields[0])
    });
    facts.insert("uid".into(), json!(uid));
    facts.insert("gid".into(), json!(gid));
    facts.insert("username".into(), json!(name.unwrap_or_default()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_facts_are_complete_and_stable() {
        let facts = host_facts();
        for key in [
            "os",
            "osrelease",
            "os_family",
            "oscodename",
            "osfullname",
            "kernel",
            "kernelrelease",
            "cpuarch",
            "num_cpus",
            "cpu_model",
            "mem_total",
            "host",
            "fqdn",
            "ipv4",
            "ipv6",
            "ip_interfaces",
            "uid",
        ] {
            assert!(facts.contains_key(key), "{key} is missing");
        }

        assert_eq!(facts["kernel"], json!("Linux"));
        assert!(facts["mem_total"].as_u64().is_some_and(|mebibytes| mebibytes > 0));
        assert!(facts["ipv4"].as_array().is_some_and(|list| list.contains(&json!("127.0.0.1"))));
        assert_eq!(digest(&facts), digest(&host_facts()), "facts do not change by themselves");
    }

    #[test]
    fn later_layers_override_earlier_ones() {
        let map = |value: Value| value.as_object().expect("a mapping").clone();
        let id = MinionId::new("web-1").expect("an id");
        let host = map(json!({"os": "Debian", "role": "x"}));
        let all =
            merge_layers(&id, &host, &map(json!({"role": "web"})), &map(json!({"role": "db"})));
        assert_eq!(
            (&all["os"], &all["role"], &all["id"]),
            (&json!("Debian"), &json!("db"), &json!("web-1"))
        );
    }

    #[test]
    fn os_names_and_families_match_salt() {
        for (id, like, os, family) in [
            ("debian", "", "Debian", "Debian"),
            ("ubuntu", "debian", "Ubuntu", "Debian"),
            ("rocky", "rhel centos fedora", "Rocky", "RedHat"),
            ("alpine", "", "Alpine", "Alpine"),
        ] {
            assert_eq!(os_name(id, "Some Linux"), os);
            assert_eq!(os_family(id, like, os), family);
        }
    }
}
