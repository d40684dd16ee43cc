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

use super::platform::Platform;
use super::{addresses, distribution, hardware, python, system, virtualization};
use crate::dir::MinionDataDir;
use saltern_wire::limits::FACTS_BYTES_MAX;
use saltern_wire::{Map, MinionId, Value};
use serde_json::json;
use sha2::{Digest, Sha256};

/// The grains that neither the configuration nor `grains.setval` may set.
pub const RESERVED_GRAINS: [&str; 2] = ["id", "saltern_version"];

/// Merges the three layers of grains, and adds `id`, `server_id` and `saltern_version`.
///
/// `configured` (from the minion's configuration) overrides `host` (the collected facts), and `set`
/// (from `grains.setval`) overrides both.
pub fn merge_layers(id: &MinionId, host: &Map, configured: &Map, set: &Map) -> Map {
    let mut all = host.clone();
    all.insert("id".into(), json!(id));
    all.insert("server_id".into(), json!(server_id(id)));
    all.insert("saltern_version".into(), json!(env!("CARGO_PKG_VERSION")));
    for layer in [configured, set] {
        for (key, value) in layer {
            all.insert(key.clone(), value.clone());
        }
    }
    all
}

/// Returns the grains that are reported to the masters. These are all but `pid`, which would cause
/// a write to the replicated state whenever a minion starts.
pub fn reported(grains: &Map) -> Map {
    let mut stable = grains.clone();
    stable.shift_remove("pid");
    stable
}

/// Returns the error message for a change after which the grains would total `len` bytes.
pub fn too_large(len: usize) -> String {
    format!(
        "cannot set the grain: the grains would total {len} bytes, which exceeds the limit of \
         {FACTS_BYTES_MAX}; remove or shorten some grains"
    )
}

/// Returns the BLAKE3 hash of the grains in their JSON form, as they are reported to the masters.
pub fn digest(grains: &Map) -> [u8; 32] {
    // Serializing a map with string keys cannot fail, and the same map always gives the same text.
    *blake3::hash(Value::Object(reported(grains)).to_string().as_bytes()).as_bytes()
}

/// Collects the facts about this host, sorted by name.
///
/// Blocks for a few milliseconds. It takes longer on a host that has LVM, or whose name is not in
/// `/etc/hosts` and has to be resolved.
pub fn host_facts() -> Map {
    collect(&Platform::detect())
}

/// Collects the facts about this host, with the answers of systemd's programs in `platform`.
fn collect(platform: &Platform) -> Map {
    let mut facts = Map::new();
    let uname = rustix::system::uname();
    for (name, field) in [
        ("kernel", uname.sysname()),
        ("kernelrelease", uname.release()),
        ("kernelversion", uname.version()),
        ("nodename", uname.nodename()),
        ("cpuarch", uname.machine()),
    ] {
        insert(&mut facts, name, field.to_string_lossy());
    }

    distribution::add(&mut facts, &uname.machine().to_string_lossy());
    hardware::add(&mut facts);
    addresses::add(&mut facts);
    python::add(&mut facts);
    system::add(&mut facts, &platform.systemd);
    virtualization::add(&mut facts, &platform.virtualization);
    facts.sort_keys();
    facts
}

/// The name of the file in the minion's data directory that stores the custom grains. These are the
/// values that the state tree's `_grains` modules returned in the last run.
pub const CUSTOM_GRAINS_FILE: &str = "grains-of-tree";

/// Collects the facts about this host, and overrides them with the stored custom grains from the
/// state tree's `_grains` modules. `dir` is the minion's data directory.
pub fn facts_with_tree(dir: &MinionDataDir) -> Map {
    with_custom_grains(host_facts(), dir)
}

/// Returns the same facts as [`facts_with_tree`], for a process that makes only one call. It is
/// faster, because it caches the answers of systemd's programs in `dir` until the next boot.
pub fn facts_for_call(dir: &MinionDataDir) -> Map {
    with_custom_grains(collect(&Platform::cached(dir)), dir)
}

fn with_custom_grains(mut facts: Map, dir: &MinionDataDir) -> Map {
    facts.extend(dir.load_map(CUSTOM_GRAINS_FILE).unwrap_or_default());
    facts
}

/// Returns the host name that the kernel reports.
pub fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Sets the grain `name` among `facts`.
pub(super) fn insert(facts: &mut Map, name: &str, value: impl Into<Value>) {
    facts.insert(name.into(), value.into());
}

/// Returns the grain `server_id`, which is the lowest 31 bits of the SHA-256 hash of `id`.
fn server_id(id: &MinionId) -> u32 {
    let hash = Sha256::digest(id.to_string());
    u32::from_be_bytes([hash[28], hash[29], hash[30], hash[31]]) & 0x7fff_ffff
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
    fn a_new_process_id_does_not_change_what_is_reported() {
        let facts = host_facts();
        let mut restarted = facts.clone();
        restarted["pid"] = json!(0);

        assert_eq!(digest(&facts), digest(&restarted));
        assert!(!reported(&facts).contains_key("pid"));
    }
}
