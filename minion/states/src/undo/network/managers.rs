//! The programs that set up the network or the firewall from files, and keep what they have read.
//!
//! Restoring such files and the kernel's configuration is not enough. The program would apply its
//! wrong configuration again, or would not renew a lease.

use super::step::Step;
use saltern_modules::Host;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// The number of levels of directories that are examined. firewalld has two.
const DEPTH: usize = 3;

/// A program that reads the configuration of the network or the firewall.
struct Manager {
    name: &'static str,
    /// The files and directories that it reads.
    paths: &'static [&'static str],
    /// The command that succeeds if the program is in use.
    is_active: &'static str,
    /// The command that makes it read its files again.
    reload: &'static str,
}

const MANAGERS: [Manager; 6] = [
    Manager {
        name: "netplan",
        paths: &["/etc/netplan"],
        is_active: "netplan get",
        reload: "netplan apply",
    },
    Manager {
        name: "systemd-networkd",
        paths: &["/etc/systemd/network"],
        is_active: "systemctl is-active systemd-networkd",
        reload: "networkctl reload",
    },
    Manager {
        name: "NetworkManager",
        paths: &["/etc/NetworkManager/system-connections", "/etc/sysconfig/network-scripts"],
        is_active: "systemctl is-active NetworkManager",
        reload: "nmcli connection reload",
    },
    Manager {
        name: "ifupdown",
        paths: &["/etc/network/interfaces", "/etc/network/interfaces.d"],
        is_active: "systemctl is-active networking",
        reload: "systemctl restart --no-block networking",
    },
    Manager {
        name: "firewalld",
        paths: &["/etc/firewalld"],
        is_active: "firewall-cmd --state",
        reload: "firewall-cmd --reload",
    },
    Manager {
        name: "ufw",
        paths: &["/etc/ufw", "/etc/default/ufw"],
        is_active: "systemctl is-active ufw",
        reload: "ufw reload",
    },
];

/// The time of the last change to the files of each manager, in Unix seconds and nanoseconds.
pub(super) type ChangeTimes = BTreeMap<String, (i64, i64)>;

/// Returns the files and directories of all managers.
pub(in crate::undo) fn paths() -> impl Iterator<Item = &'static str> {
    MANAGERS.iter().flat_map(|manager| manager.paths).copied()
}

/// Returns the times of the managers that have files on `host`.
pub(super) fn change_times(host: &Host) -> ChangeTimes {
    let time_of = |manager: &Manager| Some((manager.name.to_owned(), manager.last_change(host)?));
    MANAGERS.iter().filter_map(time_of).collect()
}

/// Reloads each active manager whose files were touched after the `saved` times, even if they have
/// their former content again.
pub(super) fn reload(host: &Host, saved: &ChangeTimes) -> Vec<Step> {
    let current = change_times(host);
    let mut steps = Vec::new();
    for Manager { name, is_active, reload, .. } in &MANAGERS {
        if saved.get(*name) != current.get(*name) && super::step::list(host, is_active).is_ok() {
            steps.push(Step::new("reloaded", (*name).into()).run(reload, String::new()));
        }
    }
    steps
}

impl Manager {
    fn last_change(&self, host: &Host) -> Option<(i64, i64)> {
        let mut entries = Vec::new();
        for path in self.paths {
            entries
                .extend(host.metadata(path).ok().flatten().map(|own| (PathBuf::from(path), own)));
            entries.extend(host.walk(path, DEPTH).unwrap_or_default());
        }
        entries.iter().map(|(_, metadata)| (metadata.ctime(), metadata.ctime_nsec())).max()
    }
}
