//! Runs `mount` and `umount` so that their changes can be undone.
//!
//! **Caveat.** An unmounted file system is mounted again only if the kernel reports all that is
//! needed for that, which it does for block devices and NFS.

use super::active::OPPOSITES;
use crate::reversal::{self, Reversal};
use crate::{Access, FunctionError, Host, HostMut, Program};
use saltern_wire::Value;
use serde_json::json;

/// Runs `program`, which is a call of `mount` or `umount` that ends with the mount point.
pub(super) fn execute(host: &HostMut, program: &Program) -> Result<(), FunctionError> {
    reversal::announce(host, || Some(vec![reverse(host, program)?]), || host.execute(program))
}

/// Returns the call that reverses `program`, or `None` if there is none.
fn reverse(host: &Host, program: &Program) -> Option<Reversal> {
    let [tool, words @ .., name] = program.words.as_slice() else { return None };
    let subject = format!("mount {name}");
    let unmounts = tool.ends_with("umount");
    let has_option = |option: &str| {
        words
            .iter()
            .flat_map(|word| word.trim_start_matches("-o").split(','))
            .any(|given| given == option)
    };

    let findmnt =
        host.tool("findmnt --json --list --output TARGET,SOURCE,FSTYPE,OPTIONS --mountpoint");
    let output = host.query(&findmnt.path_arg("", name, Access::ByName)).ok()?;
    if output.retcode == 1 && output.stderr.is_empty() && !unmounts {
        return Some(reversal::state(&subject, "mount.unmounted", &json!({"name": name})));
    }

    let listed: Value = output.checked().ok()?.parse().ok()?;
    let [former] = listed["filesystems"].as_array()?.as_slice() else { return None };
    let device = former["source"].as_str()?;
    let fstype = former["fstype"].as_str()?;
    let mut options: Vec<&str> = former["options"].as_str()?.split(',').collect();
    let mut arguments = json!({"name": former["target"], "device": device, "fstype": fstype});

    if unmounts {
        // A loop device ends with its mount. The source of a bind mount is `DEVICE[DIRECTORY]`.
        let is_disk = device.starts_with("/dev/") && !device.starts_with("/dev/loop");
        let can_return = (is_disk || fstype.starts_with("nfs")) && !device.ends_with(']');
        arguments["opts"] = json!(options.join(","));
        arguments["persist"] = json!(false);
        return can_return.then(|| reversal::state(&subject, "mount.mounted", &arguments));
    }

    // A remount may keep a flag such as `noexec` unless it is given the opposite.
    for (implied, opposite) in OPPOSITES {
        if implied != "strictatime" && !options.contains(&opposite) {
            options.push(implied);
        }
    }
    options.extend(["bind", "rbind"].into_iter().filter(|option| has_option(option)));
    arguments["opts"] = json!(options.join(","));
    has_option("remount").then(|| reversal::function(&subject, "mount.remount", &arguments))
}
