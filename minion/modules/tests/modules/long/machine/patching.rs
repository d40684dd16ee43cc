//! Tests of the package inventory and of `pkg.patched` that need a whole system.

use super::{on_machine, on_machine_with};
use crate::files::sandbox::Sandbox;
use crate::system::SYSTEM_TESTS_DIR;
use saltern_wire::packages::{PackageReport, PackageUpdate};
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn report(machine: &Sandbox, arguments: &str) -> PackageReport {
    serde_json::from_value(machine.call(&format!("pkg.inventory {arguments}"))).expect("a report")
}

/// The machine's image has no security updates, and the machine has no network. So it borrows the
/// sources and the indexes of the host that runs the test.
#[test]
fn the_updates_of_a_real_debian_equal_those_of_apt() {
    saltern_skip::unless_probe(
        "apt's index of the security updates for Debian 12",
        "test -e /machine/run || ls /var/lib/apt/lists/*_bookworm-security_main_*Packages*",
    );

    let mounts = ["-m/etc/apt:/mnt/sources", "-m/var/lib/apt/lists:/mnt/lists"];
    on_machine_with(&mounts, "nothing", "Debian", |machine| {
        machine.sh("rm -r /etc/apt/sources.list* /var/lib/apt/lists
            cp -a /mnt/sources/sources.list* /etc/apt; cp -a /mnt/lists /var/lib/apt");

        // Returns each `NAME VERSION` that apt would install, if its line matches `pattern`.
        machine.sh("apt-get --simulate dist-upgrade > simulation");
        let simulated = |pattern: &str| {
            let script = format!(r"/{pattern}/ s/^Inst (\S+) [^(]*\((\S+) .*/\1 \2/p");
            let lines = machine.sh(&format!("sed -En '{script}' simulation"));
            BTreeSet::from_iter(lines.lines().map(String::from))
        };

        let updates = report(machine, "").updates.expect("the updates");
        let describe = |update: &PackageUpdate| format!("{} {}", update.name, update.version);
        assert_eq!(BTreeSet::from_iter(updates.iter().map(describe)), simulated(r"\] \("));

        // apt shows only the origins of the newest version.
        let security = updates.iter().filter(|update| update.is_security == Some(true));
        let expected = simulated(r"\] \(.*Debian-Security");
        assert!(!expected.is_empty(), "the indexes are older than the image; run apt-get update");
        assert!(BTreeSet::from_iter(security.map(describe)).is_superset(&expected));

        let plan = machine.run("pkg.patched", &json!({"name": "all", "refresh": false}), true);
        let describe = |(name, change): (&String, &Value)| {
            format!("{name} {}", change["new"].as_str().expect("a version"))
        };
        let planned = plan.changes.as_object().expect("a mapping").iter().map(describe);
        assert_eq!(BTreeSet::from_iter(planned), simulated("."), "{plan:?}");

        let check =
            machine.run("pkg.patched", &json!({"name": "all", "planned": plan.changes}), true);
        assert_eq!(check.changes, plan.changes, "{check:?}");
    });
}

#[test]
fn unattended_upgrades_cause_a_warning_and_needrestart_only_lists() {
    on_machine("nothing", "Debian", |machine| {
        // The service `demo` runs a deleted program, and needrestart is set to restart it.
        machine.sh(&format!(
            r#"apt-get -qq install --no-install-recommends needrestart unattended-upgrades
            '{SYSTEM_TESTS_DIR}/prepare' apt; dpkg --install /srv/repo/alpha-1.0.deb
            echo '$nrconf{{restart}} = "a";' > /etc/needrestart/conf.d/automatic.conf
            cp /bin/sleep /usr/bin/demo; systemd-run --service-type=exec --unit=demo demo 1000
            cp --remove-destination /bin/sleep /usr/bin/demo"#
        ));
        let process = machine.sh("systemctl show --property=MainPID demo");
        assert_eq!(report(machine, "").outdated_services, ["demo.service"]);

        let result = machine.run("pkg.patched", &json!({"name": "all"}), false);
        assert_eq!(result.changes["alpha"]["new"], "2.0-1", "{result:?}");
        assert!(result.warnings.concat().contains("unattended-upgrades is enabled"), "{result:?}");
        assert_eq!(machine.sh("systemctl show --property=MainPID demo"), process);

        machine.sh(r#"echo 'APT::Periodic::Unattended-Upgrade "0";' > /etc/apt/apt.conf"#);
        let result = machine.run("pkg.patched", &json!({"name": "all"}), true);
        assert_eq!((result.result, result.warnings), (Some(true), Vec::new()));
    });
}

#[test]
fn pacman_reports_updates_without_refreshing_its_own_database() {
    on_machine("pacman", "Arch", |machine| {
        machine.sh("pacman --noconfirm --upgrade /srv/repo/alpha-1.0.pkg.tar.gz
            sed -i '1a IgnorePkg = al*' /etc/pacman.conf");
        assert_eq!(report(machine, "").updates, None);

        let refreshed = report(machine, "refresh=True");
        let update = PackageUpdate {
            name: "alpha".into(),
            architecture: "any".into(),
            version: "2.0-1".into(),
            is_security: None,
            successor: None,
        };
        assert_eq!(refreshed.updates, Some(vec![update]), "{refreshed:?}");
        assert!(refreshed.installed[0].is_held && refreshed.error.is_none(), "{refreshed:?}");
        assert_eq!(machine.sh("find /var/lib/pacman -name '*.db'"), "");

        machine.sh("rm /srv/repo/v1.0.db");
        let failed = report(machine, "refresh=True");
        assert!(failed.error.is_some() && failed.updates == refreshed.updates, "{failed:?}");

        machine.sh("echo '[options]' > /etc/pacman.conf");
        assert_eq!(report(machine, "").updates, None);
        machine.assert_fails("pkg.patched", json!({"name": "all"}), "does not support pacman");
    });
}
