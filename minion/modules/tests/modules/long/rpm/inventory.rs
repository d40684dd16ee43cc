//! Tests of `pkg.inventory` and `pkg.reboot_reasons`.

use super::{Manager, in_empty_root, with_each_manager};
use saltern_modules::package_watch_paths;
use serde_json::json;
use std::os::unix::fs::MetadataExt;

#[test]
fn packages_have_their_sources_and_holds() {
    with_each_manager(|host| {
        host.publish("SOURCE=greek-letters have lib-alpha 2:1.0~rc1");
        host.call("pkg.hold lib-alpha");

        let expected = json!([
            {"name": "base", "architecture": "noarch", "version": "1-1", "source": "base",
             "source_version": "1-1", "is_held": false},
            {"name": "lib-alpha", "architecture": "noarch", "version": "2:1.0~rc1-1",
             "source": "greek-letters", "source_version": "2:1.0~rc1-1", "is_held": true},
        ]);
        assert_eq!(json!(host.report(false).installed), expected);
    });
}

#[test]
fn an_update_that_includes_a_missing_fix_is_a_security_update() {
    with_each_manager(|host| {
        host.publish(
            "have hidden 1:1; build hidden 1:2; build hidden 1:3; have fixed 2; build fixed 3
            have held 1; build held 2; have broken 1; build broken 2 'Requires: nonesuch'
            have plain 1; build plain 2; have old 1; build new 2 'Obsoletes: old < 2'
            export ARCH=$(uname -m); have python3.11 1; build python3.11 2
            advise security hidden-2 fixed-2 python3.11-2.$ARCH; advise security new-2
            advise bugfix hidden-3 plain-2
            advise security held-2; advise security broken-2; rm hidden-2.rpm",
        );
        host.call("pkg.hold held");

        let expected = json!({
            "broken 2-1": true, "fixed 3-1": false, "held 2-1": true, "hidden 1:3-1": true,
            "old 2-1": true, "plain 2-1": false, "python3.11 2-1": true,
        });
        assert_eq!(host.updates(), expected);
    });
}

#[test]
fn a_successor_is_the_update_of_each_package_that_it_obsoletes() {
    with_each_manager(|host| {
        host.publish(
            "have one 5; have two 1; build new 2 'Obsoletes: one two'
            have part 1; have whole 1; build whole 2 'Obsoletes: part'
            have split 1; build left 2 'Obsoletes: split'; build right 2 'Obsoletes: split'",
        );

        let updates = host.report(true).updates.unwrap().into_iter();
        let successors = Vec::from_iter(updates.map(|update| (update.name, update.successor)));
        let expected = json!([
            ["one", "new"],
            ["part", "whole"],
            ["split", "left"],
            ["two", "new"],
            ["whole", null],
        ]);
        assert_eq!(json!(successors), expected);
    });
}

#[test]
fn without_advisories_the_kind_of_an_update_is_unknown() {
    with_each_manager(|host| {
        host.publish("have alpha 1; build alpha 2");
        assert_eq!(host.updates(), json!({"alpha 2-1": null}));
        host.assert_fails("pkg.patched", json!({"name": "all", "security": true}), "cannot tell");

        host.publish("advise security base-1");
        assert_eq!(host.updates(), json!({"alpha 2-1": false}));
    });
}

#[test]
fn a_failing_repository_never_looks_up_to_date() {
    with_each_manager(|host| {
        let assert_unknown = |refresh: bool, expected_error: &str| {
            let report = host.report(refresh);
            assert_eq!(report.updates, None);
            assert!(report.error.as_ref().unwrap().contains(expected_error), "{report:?}");
        };

        // A missing index is not downloaded.
        host.publish("have alpha 1; build alpha 2");
        assert_unknown(false, "example");
        assert_eq!(host.requests.try_iter().count(), 0);

        // One of two repositories fails, and the host keeps its last updates.
        host.sh("cp -R /srv/repo srv/second");
        let second = json!({"name": "second", "baseurl": format!("{}/second", host.url)});
        host.assert_converges("pkgrepo.managed", second);
        assert_eq!(host.updates(), json!({"alpha 2-1": null}));
        host.sh("rm -r srv/second");
        let report = host.report(true);
        assert!(report.error.unwrap().contains("second"));
        assert_eq!(report.updates.unwrap().len(), 1);
        host.assert_fails("pkg.patched", json!({"name": "all"}), "second");

        for name in ["example", "second"] {
            host.assert_converges("pkgrepo.managed", json!({"name": name, "enabled": false}));
        }
        assert_unknown(true, "this host has no enabled repository");
    });
}

#[test]
fn an_index_with_a_wrong_signature_is_refused() {
    with_each_manager(|host| {
        host.sh(r"for file in $(find /etc/yum.repos.d -type f); do
            printf 'repo_gpgcheck=1\ngpgkey=file:///srv/key.asc\n' >> $file; done");
        host.publish("have alpha 1; build alpha 2");
        assert_eq!(host.updates(), json!({"alpha 2-1": null}));

        host.publish("rm alpha-2.rpm");
        host.sh("echo >> /srv/repo/repodata/repomd.xml");
        let report = host.report(true);
        assert!(report.error.unwrap().contains("example"));
        assert_eq!(report.updates.unwrap().len(), 1);
    });
}

#[test]
fn only_changes_touch_the_watched_paths_and_the_network() {
    with_each_manager(|host| {
        let watched = || {
            let paths = package_watch_paths(host.pick("RedHat", "Suse"), "/".as_ref()).unwrap();
            let files = paths.iter().filter_map(|path| path.metadata().ok());
            Vec::from_iter(files.map(|file| (file.ino(), file.len(), file.modified().unwrap())))
        };

        // With these settings, the index has always expired.
        host.sh("echo metadata_expire=0 >> /etc/dnf/dnf.conf
            echo repo.refresh.delay=0 >> /etc/zypp/zypp.conf
            find /etc/zypp/repos.d -type f -exec sed -i s/autorefresh=0/autorefresh=1/ {} +");
        host.publish("have alpha 1; build alpha 2; build beta 1; advise security alpha-2");
        host.updates();
        host.publish("build alpha 3");

        for change in [
            host.pick("dnf makecache", "zypper refresh"),
            host.pick("dnf versionlock add alpha", "zypper addlock alpha"),
            host.pick("dnf -y install beta", "zypper -n install beta"),
            "rpm --erase beta",
        ] {
            let before = watched();
            host.sh(change);
            let after = watched();
            assert_ne!(before, after, "{change}");

            host.requests.try_iter().for_each(drop);
            assert_eq!(host.report(false).updates.unwrap()[0].version, "3-1");
            assert_eq!(watched(), after, "{change}");
            assert_eq!(host.requests.try_iter().next(), None);
        }
    });
}

#[test]
fn an_updated_core_package_needs_a_reboot() {
    with_each_manager(|host| {
        host.publish("build glibc 1; build alpha 1; echo glibc > /etc/zypp/needreboot");
        host.call("pkg.install alpha refresh=True");
        assert_eq!(host.call("pkg.reboot_reasons"), json!([]));

        // dnf compares whole seconds with the time of the first process.
        host.sh("until [ $(date +%s) -gt $(stat -c %Y /proc/1) ]; do sleep 0.1; done");
        host.call("pkg.install glibc");
        let names = host.pick(": glibc", "");
        let reason = format!("core packages have been updated since the host booted{names}");
        assert_eq!(host.call("pkg.reboot_reasons"), json!([reason]));
    });
}

#[test]
fn dnf_needs_advisories_of_the_distribution_but_no_plugins() {
    in_empty_root(Manager::Dnf, |host| {
        host.publish(
            "have alpha 1; build alpha 2; have extra 1 'Vendor: other'; advise security extra-1
            rm /test/plugins/*.py",
        );
        assert_eq!(host.updates(), json!({"alpha 2-1": null}));
    });
}

#[test]
fn a_pattern_in_dnfs_locks_hides_no_update() {
    in_empty_root(Manager::Dnf, |host| {
        host.publish(
            "have alpha 1.0; build alpha 1.1; build alpha 2.0; have also 1.0; build also 2.0
            echo 'al*-1.*' > /etc/dnf/plugins/versionlock.list",
        );
        assert_eq!(host.updates(), json!({"alpha 1.1-1": null, "also 2.0-1": null}));
    });
}

#[test]
fn zypper_has_no_update_from_another_vendor() {
    in_empty_root(Manager::Zypper, |host| {
        host.publish("have alpha 1 'Vendor: first'; build alpha 2 'Vendor: second'");
        assert_eq!(host.updates(), json!({}));
    });
}
