//! Tests of what a host reports about its packages, and of when it reports.

use super::{AptHost, assert_failed};
use crate::system::host;
use saltern_modules::package_watch_paths;
use saltern_wire::packages::{InstalledPackage, PackageReport};
use serde_json::json;
use std::os::unix::fs::MetadataExt;

/// Returns the name, the version and the security flag of each update in `report`.
#[track_caller]
fn updates(report: &PackageReport) -> Vec<(&str, &str, Option<bool>)> {
    let updates = report.updates.as_ref().unwrap_or_else(|| panic!("{report:?}")).iter();
    updates.map(|update| (&*update.name, &*update.version, update.is_security)).collect()
}

/// Moves the recorded time of the last refresh, because the clock of these tests stands still.
fn set_age(host: &AptHost, seconds: i64) {
    let now = (host.sandbox.host.context.clock.wall_unix_micros() / 1_000_000).cast_signed();
    let record = "var/cache/saltern-minion/package-refresh.json";
    host.sh(&format!("sed -i s/{now}/{}/ {record}", now - seconds));
}

#[test]
fn a_package_is_reported_with_its_source_and_its_hold() {
    let host = AptHost::new(
        "arch=s390x have libz 1:2-1+b1 'Source: zlib (1:2-1)'; apt-mark hold libz:s390x
        with_file etc/gone; with_file DEBIAN/conffiles /etc/gone; have gone 1; dpkg --remove gone",
    );

    let report = host.refreshed_report();
    let expected = InstalledPackage {
        name: "libz".into(),
        architecture: "s390x".into(),
        version: "1:2-1+b1".into(),
        source: "zlib".into(),
        source_version: "1:2-1".into(),
        is_held: true,
    };
    assert_eq!(report.installed, [expected]);
    assert_eq!(updates(&report), []);
    assert_eq!((report.index_age_seconds, report.error), (Some(0), None));
    assert_eq!(report.running_kernel, "6.1.0-9-amd64");
}

#[test]
fn every_origin_of_every_newer_version_counts_for_security() {
    let host = AptHost::new(
        "have both 1; add stable both 2; add stable-security both 2
        have esm 1; add jammy-apps-security esm 2; subscribe jammy-apps-security
        have fixed 2; add stable-security fixed 2; add stable fixed 3
        have hidden 1; add stable-security hidden 2; add stable hidden 3
        have labelled 1; add buster labelled 2; subscribe buster
        echo 'Label: Debian-Security' > srv/pool/buster/fields
        have pinned 1; add stable pinned 2; add stable-security pinned 3; pin pinned 3 -1",
    );

    let expected = [
        ("both", "2", Some(true)),
        ("esm", "2", Some(true)),
        ("fixed", "3", Some(false)),
        ("hidden", "3", Some(true)),
        ("labelled", "2", Some(true)),
        ("pinned", "2", Some(false)),
    ];
    assert_eq!(updates(&host.refreshed_report()), expected);
}

#[test]
fn security_updates_are_unknown_without_a_security_repository() {
    let host = AptHost::new("have app 1; add stable app 2");
    assert_eq!(updates(&host.refreshed_report()), [("app", "2", Some(false))]);

    host.sh("sed -i /-security/d etc/apt/sources.list");
    assert_eq!(updates(&host.report()), [("app", "2", None)]);
    assert_failed(&host.plan(json!({"security": true})), "cannot tell whether app 2 is a security");
}

#[test]
fn a_debian_without_its_security_repository_is_not_up_to_date() {
    let host = AptHost::new("have app 1; echo 'Origin: Debian' > srv/pool/stable/fields");
    assert_eq!(updates(&host.refreshed_report()), []);

    host.sh("sed -i /-security/d etc/apt/sources.list");
    assert_eq!(host.report().updates, None);
    assert_failed(&host.plan(json!({"security": true})), "no repository for security updates");
    assert_eq!(host.plan(json!({})).result, Some(true));
}

#[test]
fn a_default_release_does_not_hide_security_updates() {
    let host = AptHost::new("have app 1; add stable-security app 2");
    host.sh(r#"apt-get update; echo 'APT::Default-Release "stable";' > etc/apt/apt.conf"#);
    assert_eq!(updates(&host.report()), [("app", "2", Some(true))]);

    let plan = host.plan(json!({"security": true}));
    assert_eq!(plan.comment, "No updates to install, except for 1 that must be left out");
    assert_eq!(plan.warnings, ["the update of app to 2 is left out: a pin forbids app 2"]);
}

#[test]
fn the_packages_are_reported_even_if_the_need_for_a_reboot_is_unknown() {
    let host = AptHost::new("have app 1; mkdir proc/stat");
    let report = host.refreshed_report();
    assert_eq!((report.installed.len(), report.updates), (1, None));
}

#[test]
fn a_source_of_reboot_reasons_that_fails_does_not_hide_the_others() {
    let host = AptHost::new("have app 1; mkdir proc/stat; touch run/reboot-required");

    let report = host.refreshed_report();

    assert_eq!(report.reboot_reasons, ["/run/reboot-required exists"]);
    assert!(report.error.is_some());
}

#[test]
fn the_record_of_a_stopped_refresh_blames_no_job() {
    let host = AptHost::new("have app 1");
    drop(host.sandbox.host.stop_guard());

    drop(host.sandbox.try_call("pkg.inventory refresh=True"));

    let path = host.sandbox.host.root().join("var/cache/saltern-minion/package-refresh.json");
    let record = std::fs::read_to_string(path).expect("a record");
    assert!(record.contains("the last refresh was stopped"), "{record}");
}

#[test]
fn updates_are_unknown_without_the_index_of_every_repository() {
    let host = AptHost::new("have app 1; add stable-security app 2");
    for (damage, expected_error) in [
        ("rm var/lib/apt/lists/*security*", "/dists/stable-security; run pkg.refresh_db"),
        ("rm -r var/lib/apt/lists/*", "apt has no index of"),
        ("rm etc/apt/sources.list", "apt has no repository"),
    ] {
        assert_eq!(updates(&host.refreshed_report()).len(), 1);
        host.sh(damage);

        let report = host.report();
        assert_eq!((report.updates, report.index_age_seconds), (None, None), "{damage}");
        assert!(report.error.is_some_and(|error| error.contains(expected_error)), "{damage}");
        assert_eq!(report.installed.len(), 1);
        assert_failed(&host.plan(json!({"refresh": false})), expected_error);
    }
}

#[test]
fn a_failed_refresh_keeps_the_updates_and_the_age_and_is_reported_until_one_succeeds() {
    let host = AptHost::new("have app 1; add stable-security app 2");
    host.refreshed_report();

    let unreachable = r#"echo 'Acquire::http::Proxy "http://127.0.0.1:1";' > etc/apt/apt.conf"#;
    let outdated =
        "echo 'Valid-Until: Thu, 02 Jan 2020 00:00:00 UTC' > srv/pool/stable/fields; publish";
    for (fault, expected_error) in [
        (unreachable, "Could not connect"),
        ("publish --faked-system-time 20200102T000000 --default-sig-expire 1d", "EXPSIG"),
        (outdated, "is expired"),
        ("rm -r srv/dists/stable-security", "no longer has a Release file"),
    ] {
        set_age(&host, 7200);
        host.sh(fault);
        for report in [host.refreshed_report(), host.report()] {
            assert_eq!(updates(&report), [("app", "2", Some(true))]);
            assert_eq!(report.index_age_seconds, Some(7200), "{fault}");
            let error = report.error.unwrap_or_default();
            assert!(error.contains(expected_error), "{fault}: {error}");
        }
        assert_failed(&host.plan(json!({})), expected_error);

        // An ordinary refresh counts too, but only if it is complete.
        drop(host.sandbox.try_call("pkg.refresh_db"));
        assert_eq!(host.report().index_age_seconds, Some(7200), "{fault}");
        host.sh("rm -f etc/apt/apt.conf srv/pool/stable/fields; publish");
        host.sandbox.call("pkg.refresh_db");
        let report = host.report();
        assert_eq!((report.index_age_seconds, report.error), (Some(0), None));
    }
}

#[test]
fn the_age_is_unknown_without_a_credible_record() {
    let host = AptHost::new("have app 1");
    host.sh("apt-get update");
    assert_eq!(host.report().index_age_seconds, None);

    host.refreshed_report();
    set_age(&host, -3600);
    assert_eq!(host.report().index_age_seconds, None);
}

#[test]
fn the_watched_paths_change_with_the_host_but_not_with_a_report() {
    let host = AptHost::new("have app 1; add stable app 2");
    let root = host.sandbox.host.root();
    let fingerprint = || {
        let paths = package_watch_paths("Debian", root).expect("apt is built in");
        let files = paths.iter().filter_map(|path| path.metadata().ok());
        Vec::from_iter(files.map(|file| (file.ino(), file.ctime(), file.ctime_nsec())))
    };

    for change in [
        "apt-get update",
        "apt-get -y install app",
        "apt-mark hold app",
        "pin app 1 500",
        "pin app 1 600",
        "subscribe other",
        "touch run/reboot-required",
        "touch boot/vmlinuz-7",
    ] {
        let before = fingerprint();
        host.report();
        assert_eq!(fingerprint(), before);

        host.sh(change);
        assert_ne!(fingerprint(), before, "{change}");
    }
    assert_eq!(package_watch_paths("Alpine", root), None);
}

#[test]
fn a_fixed_kernel_needs_a_reboot_until_it_runs() {
    let host = AptHost::new(
        "with_file boot/vmlinuz-6.1.0-9-amd64; have linux-image-6.1.0-9-amd64 1
        with_file boot/vmlinuz-6.1.0-10-amd64; add stable-security linux-image-6.1.0-10-amd64 2
        have linux-image-amd64 1
        add stable-security linux-image-amd64 2 'Depends: linux-image-6.1.0-10-amd64'",
    );
    assert!(host.report().reboot_reasons.is_empty());

    host.apply(&host.plan(json!({"security": true})));
    let reason = "kernel 6.1.0-10-amd64 is installed, but 6.1.0-9-amd64 is running";
    assert_eq!(host.report().reboot_reasons, [reason]);

    host.sh("echo 6.1.0-10-amd64 > proc/sys/kernel/osrelease; date '+btime %s' > proc/stat");
    assert!(host.report().reboot_reasons.is_empty());
}

#[test]
fn a_rebuilt_kernel_needs_a_reboot_except_in_a_container() {
    // The kernel was built in 2020, and has been installed after a boot in 2023.
    let host = host(
        "Debian",
        "mkdir -p boot proc/sys/kernel run/systemd; touch -d 2020-01-01 boot/vmlinuz-6.1.0-9-amd64
        echo 6.1.0-9-amd64 > proc/sys/kernel/osrelease; echo btime 1700000000 > proc/stat",
    );
    let reason = "kernel 6.1.0-9-amd64 has been updated since the host booted";
    assert_eq!(host.call("pkg.reboot_reasons"), json!([reason]));

    host.sh("echo lxc > run/systemd/container");
    assert_eq!(host.call("pkg.reboot_reasons"), json!([]));

    host.sh(r"touch run/reboot-required; printf 'libc6\ndbus\nlibc6\n' > run/reboot-required.pkgs");
    let reason = "/run/reboot-required exists because of dbus, libc6";
    assert_eq!(host.call("pkg.reboot_reasons"), json!([reason]));
}

#[test]
fn versions_are_ordered_as_by_dpkg() {
    let host = host("Debian", "");
    let versions = "1.0 1.0-0 1.0-1 0:1.0-1 1.00-1 1.0-1+b1 1.0-1+b10 1.0-1+deb12u1 1.0-1~deb12u1 \
                    1.0~rc1-1 1.0~~-1 1.0+dfsg-1 1.0-1-1 1.0-1.1 1:0.9-1 2:0.1 10:0:1";
    let orders = host.sh(&format!(
        "is() {{ dpkg --compare-versions $a $1 $b && echo $a $b $2; }}
        for a in {versions}; do for b in {versions}; do is lt -1 || is gt 1 || is eq 0; done; done"
    ));

    assert_eq!(orders.lines().count(), 17 * 17);
    for (pair, order) in orders.lines().filter_map(|line| line.rsplit_once(' ')) {
        assert_eq!(host.call(&format!("pkg.version_cmp {pair}")).to_string(), order, "{pair}");
    }
}
