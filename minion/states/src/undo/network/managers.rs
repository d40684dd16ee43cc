//! The programs that set up the network or the firewall from files, and keep what they have read.
//!
//! Restoring such files and the kernel's configuration is not enough. The program would apply its
//! wrong configuration again, or would not renew a lease.

use super::step::{Step, list};
use saltern_modules::Host;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// The number of levels of directories that are examined. firewalld has two.
const DEPTH: usize = 3;

const LIST_PROFILES: &str = "nmcli --escape no --get-values UUID,FILENAME connection show --active";

/// The command that activates a profile. It gives up before a [`Step`] would be killed.
const ACTIVATE_PROFILE: &str = "nmcli --wait 20 connection up uuid";

const HAS_IFUPDOWN_FAILED: &str = "systemctl is-failed networking";

/// A program that reads the configuration of the network or the firewall.
struct Manager {
    name: &'static str,
    /// The files and directories that it reads.
    paths: &'static [&'static str],
    /// The commands of which at least one succeeds if the program is in use.
    is_active: &'static [&'static str],
    /// The function that returns the steps with which it applies its files again. It gets the
    /// profiles from before the run.
    reload: fn(&Host, &Profiles) -> Vec<Step>,
}

const MANAGERS: [Manager; 6] = [
    Manager {
        name: "netplan",
        paths: &["/etc/netplan"],
        is_active: &["netplan get"],
        reload: |_, _| vec![reloading("netplan", "netplan apply")],
    },
    Manager {
        name: "systemd-networkd",
        paths: &["/etc/systemd/network"],
        is_active: &["systemctl is-active systemd-networkd"],
        reload: |_, _| vec![reloading("systemd-networkd", "networkctl reload")],
    },
    Manager {
        name: "NetworkManager",
        paths: &["/etc/NetworkManager/system-connections", "/etc/sysconfig/network-scripts"],
        is_active: &["systemctl is-active NetworkManager"],
        reload: reload_network_manager,
    },
    Manager {
        name: "ifupdown",
        paths: &["/etc/network/interfaces", "/etc/network/interfaces.d"],
        is_active: &["systemctl is-active networking", HAS_IFUPDOWN_FAILED],
        reload: |host, _| reload_ifupdown(host),
    },
    Manager {
        name: "firewalld",
        paths: &["/etc/firewalld"],
        // `--state` fails if the daemon has started with invalid files.
        is_active: &["systemctl is-active firewalld", "firewall-cmd --state"],
        reload: |_, _| vec![reloading("firewalld", "firewall-cmd --reload")],
    },
    Manager {
        name: "ufw",
        paths: &["/etc/ufw", "/etc/default/ufw"],
        // After the installation and `ufw enable`, the unit is inactive until the next boot.
        is_active: &["systemctl is-active ufw", "iptables --wait --list-rules ufw-user-input"],
        reload: |host, _| reload_ufw(host),
    },
];

/// The time of the last change to the files of each manager, in Unix seconds and nanoseconds.
pub(super) type ChangeTimes = BTreeMap<String, (i64, i64)>;

/// The active connection profiles of NetworkManager: the change time of each one's file, by UUID.
pub(super) type Profiles = BTreeMap<String, (i64, i64)>;

/// Returns the files and directories of all managers.
pub(in crate::undo) fn paths() -> impl Iterator<Item = &'static str> {
    MANAGERS.iter().flat_map(|manager| manager.paths).copied()
}

/// Returns the times of the managers that have files on `host`.
pub(super) fn change_times(host: &Host) -> ChangeTimes {
    let time_of = |manager: &Manager| Some((manager.name.to_owned(), manager.last_change(host)?));
    MANAGERS.iter().filter_map(time_of).collect()
}

/// Returns the active profiles, without those that NetworkManager has generated below `/run`.
pub(super) fn active_profiles(host: &Host) -> Profiles {
    let mut profiles = Profiles::new();
    for line in list(host, LIST_PROFILES).unwrap_or_default().lines() {
        if let Some((uuid, file)) = line.split_once(':')
            && file.starts_with("/etc/")
            && let Ok(Some(metadata)) = host.metadata(file)
        {
            profiles.insert(uuid.to_owned(), (metadata.ctime(), metadata.ctime_nsec()));
        }
    }
    profiles
}

/// Reloads each active manager whose files were touched after the `saved` times, even if they have
/// their former content again. `profiles` were saved together with the times.
pub(super) fn reload(host: &Host, saved: &ChangeTimes, profiles: &Profiles) -> Vec<Step> {
    let current = change_times(host);
    let mut steps = Vec::new();
    for Manager { name, is_active, reload, .. } in &MANAGERS {
        if saved.get(*name) != current.get(*name)
            && is_active.iter().any(|&command| list(host, command).is_ok())
        {
            steps.extend(reload(host, profiles));
        }
    }
    steps
}

/// Reloads the profiles, which changes no interface, and then activates those of the `saved` ones
/// that were touched or deactivated.
fn reload_network_manager(host: &Host, saved: &Profiles) -> Vec<Step> {
    let current = active_profiles(host);
    let mut steps = vec![reloading("NetworkManager", "nmcli connection reload")];
    for (uuid, time) in saved {
        if current.get(uuid) != Some(time) {
            let step = Step::new("activated", format!("the NetworkManager profile {uuid}"));
            steps.push(step.run(ACTIVATE_PROFILE, uuid.clone()));
        }
    }
    steps
}

/// Takes the interfaces of ifupdown down and up again.
fn reload_ifupdown(host: &Host) -> Vec<Step> {
    let mut steps = Vec::new();

    // The restart of a failed unit skips `ifdown`, and `ifup` then fails on what is left over.
    // `ifdown --all` would miss an interface that has come up only in part.
    if list(host, HAS_IFUPDOWN_FAILED).is_ok()
        && let Ok(names) = list(host, "ifquery --list --exclude=lo")
        && !names.trim().is_empty()
    {
        let step = Step::new("reset", "the interfaces of ifupdown".into());
        let step = step.run("systemctl reset-failed networking", String::new());
        steps.push(step.run("ifdown --force", names));
    }

    steps.push(reloading("ifupdown", "systemctl restart --no-block networking"));
    steps
}

/// Reloads ufw, unless its files disable it. Its rules are then left to the restore of the kernel's
/// firewall, because `ufw disable` would also open the policies that the host had before.
fn reload_ufw(host: &Host) -> Vec<Step> {
    let settings = host.read_config("/etc/ufw/ufw.conf").unwrap_or_default();
    let is_disabled = settings.lines().any(|line| line == "ENABLED=no");
    if is_disabled { Vec::new() } else { vec![reloading("ufw", "ufw reload")] }
}

fn reloading(name: &str, command: &'static str) -> Step {
    Step::new("reloaded", name.into()).run(command, String::new())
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
