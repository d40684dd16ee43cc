//! Saves and restores the writable values in `/proc/sys/net`.

use crate::undo::prober::StepOutcome;
use saltern_modules::host::cannot;
use saltern_modules::{Host, HostMut};
use std::collections::BTreeMap;
use std::fs;

const DIRECTORY: &str = "/proc/sys/net";

const IGNORED_NAMES: [&str; 6] = [
    // These are secrets.
    "stable_secret",
    "tcp_fastopen_key",
    // These are deprecated aliases, whose use the kernel logs.
    "base_reachable_time",
    "retrans_time",
    // These depend on the free memory at each boot.
    "tcp_mem",
    "udp_mem",
];

/// The prefixes of containers' interfaces. A host can have hundreds, with 130 values each.
const IGNORED_PREFIXES: [&str; 3] = ["veth", "cali", "lxc"];

/// Returns the values by their paths below [`DIRECTORY`].
pub(super) fn read(host: &Host) -> BTreeMap<String, String> {
    let root = host.followed_path(DIRECTORY.as_ref());
    let mut values = BTreeMap::new();
    let mut pending = vec![String::new()];

    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(root.join(&dir)).into_iter().flatten().flatten() {
            let Ok(name) = entry.file_name().into_string() else { continue };
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_dir() && !IGNORED_PREFIXES.iter().any(|start| name.starts_with(start)) {
                pending.push(format!("{dir}{name}/"));
            } else if metadata.is_file()
                && !metadata.permissions().readonly()
                && !IGNORED_NAMES.contains(&name.as_str())
                && let Ok(value) = fs::read_to_string(entry.path())
            {
                values.insert(format!("{dir}{name}"), value);
            }
        }
    }
    values
}

/// Writes the `saved` values that still exist and have changed.
pub(super) fn restore(host: &HostMut, saved: &BTreeMap<String, String>) -> Vec<StepOutcome> {
    // A general value, such as `ip_forward`, overwrites those of the interfaces, so it goes first.
    let mut values: Vec<_> = saved.iter().collect();
    values.sort_by_key(|(key, _)| {
        (key.matches('/').count(), !key.contains("/all/"), !key.contains("/default/"))
    });

    let root = host.followed_path(DIRECTORY.as_ref());
    let mut outcomes = Vec::new();
    for (key, value) in values {
        let path = root.join(key);
        if fs::read_to_string(&path).is_ok_and(|current| current != *value) {
            let name = format!("net.{}", key.replace('/', "."));
            let written = host.change(|| fs::write(&path, value).map_err(cannot("write", &path)));
            outcomes.push(match written {
                Ok(()) => Ok(format!("restored {name}")),
                Err(error) => Err(format!("{name} ({error})")),
            });
        }
    }
    outcomes
}
