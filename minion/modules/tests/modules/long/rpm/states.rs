//! Tests of the ordinary `pkg` and `pkgrepo` states and functions.

use super::{Manager, in_empty_root, with_each_manager};
use crate::files::sandbox::with;
use crate::long::packages::{
    assert_version_order_matches, package_files_are_installed_and_verified,
    packages_are_downloaded, packages_are_held_and_released,
};
use crate::system::repositories::{edit_dnf_repositories, edit_zypper_repository};
use crate::system::scenarios;
use serde_json::json;

/// The packages that the checks for all package managers expect.
const LETTERS: &str = "build alpha 1.0 'Provides: letter'; build alpha 2.0 'Provides: letter'
    build beta 1.0 'Requires: alpha'";

#[test]
fn packages_are_installed_upgraded_and_removed() {
    with_each_manager(|host| {
        host.publish(LETTERS);
        scenarios::packages(host);
        package_files_are_installed_and_verified(host, "rpm");
    });
}

#[test]
fn packages_are_downloaded_described_and_held() {
    with_each_manager(|host| {
        host.publish(LETTERS);
        packages_are_downloaded(host);
        host.assert_converges("pkg.installed", json!({"name": "beta", "fromrepo": "example"}));
        packages_are_held_and_released(host);

        assert_eq!(
            host.call("pkg.info_installed alpha nonesuch attr=version,license"),
            json!({"alpha": {"version": "2.0", "license": "MIT"}})
        );
        host.assert_call_fails("pkg.info_installed attr=a", "attr names no attribute of a package");
    });
}

#[test]
fn the_package_manager_reads_edited_repositories() {
    with_each_manager(|host| {
        host.publish("build alpha 1");
        host.assert_converges("pkgrepo.absent", json!({"name": "example"}));
        let url = format!("{}/repo", host.url);

        // The shared cases look for the files in the sandbox.
        host.sh("ln -s /etc etc");
        match host.manager {
            Manager::Dnf => edit_dnf_repositories(host, &url, || {
                let listed = host.sh("dnf repolist --all | grep '^[abc] ' | xargs");
                assert_eq!(listed, "a a disabled b b enabled c C enabled");
                assert_eq!(host.sh("dnf -q --repo c repoquery --qf '%{name}' alpha"), "alpha");
            }),
            Manager::Zypper => edit_zypper_repository(host, &url, || {
                let exported = host.sh("zypper repos --export -");
                for setting in ["autorefresh=1", "priority=5", "gpgcheck=0", "keeppackages=1"] {
                    assert!(exported.lines().any(|line| line == setting), "{setting}: {exported}");
                }
                assert_eq!(host.call("pkg.latest_version alpha"), "1-1");
            }),
        }
    });
}

#[test]
fn a_repository_is_trusted_by_its_key() {
    with_each_manager(|host| {
        host.publish("build alpha 1; rpm --erase gpg-pubkey");
        let alpha = json!({"name": "alpha"});
        host.assert_fails("pkg.installed", alpha.clone(), host.pick("GPG public keys", "ignature"));

        host.assert_converges("pkgrepo.absent", json!({"name": "example"}));
        let own = json!({"name": "own", "baseurl": format!("{}/repo", host.url)});
        let key =
            host.pick(json!({"gpgkey": "file:///srv/key.asc"}), json!({"gpgautoimport": true}));
        host.assert_converges("pkgrepo.managed", with(&own, key));
        assert_eq!(host.call("pkg.refresh_db"), host.pick(json!(true), json!({"own": true})));

        // As in Salt, the imported key counts as a package only with dnf.
        let changes = host.assert_converges("pkg.installed", alpha);
        assert_eq!(changes["alpha"], json!({"old": "", "new": "1-1"}));
        assert_eq!(host.call("pkg.list_pkgs").get("gpg-pubkey").is_some(), host.pick(true, false));

        // A patch run imports the key too, and reports only what its plan showed.
        host.publish(host.pick("build alpha 2; rpm --erase gpg-pubkey", "build alpha 2"));
        let changes = host.assert_converges("pkg.patched", json!({"name": "all"}));
        assert_eq!(changes, json!({"alpha": {"old": "1-1", "new": "2-1"}}));
    });
}

#[test]
fn an_upgrade_obeys_holds_and_priorities() {
    with_each_manager(|host| {
        host.publish("build alpha 3");
        host.sh("cp -R /srv/repo srv/fallback; rm /srv/repo/*.rpm");
        let url = format!("{}/fallback", host.url);
        host.assert_converges(
            "pkgrepo.managed",
            json!({"name": "fallback", "baseurl": url, "priority": 150}),
        );
        host.publish("have alpha 1; build alpha 2; have beta 1; build beta 2");
        host.call("pkg.hold beta");

        assert_eq!(host.call("pkg.latest_version alpha"), "2-1");
        let changes = host.assert_converges("pkg.uptodate", json!({"name": "all"}));
        assert_eq!(changes, json!({"alpha": {"old": "1-1", "new": "2-1"}}));
        assert_eq!(host.updates(), json!({"beta 2-1": null}));
    });
}

#[test]
fn the_epoch_0_is_the_same_as_none() {
    with_each_manager(|host| {
        host.publish("have alpha 0:1; build alpha 0:2");
        let changes = host.assert_converges("pkg.latest", json!({"name": "alpha"}));
        assert_eq!(changes, json!({"alpha": {"old": "1-1", "new": "2-1"}}));
    });
}

#[test]
fn dnf_installs_groups() {
    in_empty_root(Manager::Dnf, |host| {
        host.sh(r#"echo '<comps><group><id>letters</id><name>Greek Letters</name><packagelist>
            <packagereq type="mandatory">alpha</packagereq>
            <packagereq type="default">beta</packagereq>
            </packagelist></group></comps>' > /srv/repo/comps.xml"#);
        host.publish(LETTERS);

        // A group installs its default packages, unless they are skipped.
        let group = json!({"name": "Greek Letters"});
        host.assert_converges("pkg.group_installed", with(&group, json!({"skip": ["beta"]})));
        assert_eq!(host.call("pkg.version beta"), "");
        host.assert_converges("pkg.group_installed", group.clone());
        host.assert_fails(
            "pkg.group_installed",
            with(&group, json!({"skip": ["alpha"]})),
            "package alpha is mandatory in the group Greek Letters; remove it from skip",
        );
        host.assert_fails("pkg.group_installed", json!({"name": "a"}), "Group 'a' not found");
    });
}

#[test]
fn zypper_releases_a_hold_only_by_its_versions() {
    in_empty_root(Manager::Zypper, |host| {
        host.publish("have alpha 2.0");
        host.assert_converges("pkg.held", json!({"name": "alpha", "version": ">=2"}));
        host.assert_fails("pkg.removed", json!({"name": "alpha"}), "remove lock");
        host.assert_converges("pkg.held", json!({"name": "alpha", "version": "2.0-1"}));
        host.assert_in_sync("pkg.unheld", json!({"name": "alpha"}));
        host.assert_converges("pkg.unheld", json!({"name": "alpha", "version": "2.0-1"}));
    });
}

#[test]
fn versions_are_ordered_as_rpm_orders_them() {
    in_empty_root(Manager::Dnf, |host| {
        let oracle = r#"rpm --eval "%{lua:print(rpm.vercmp('$a', '$b'))}""#;
        assert_version_order_matches(host, oracle);

        let versions = "1-1 0:1-1 1:0-1 02:0-1 10:0-1 1~rc1-1 1~~-1 1~rc1^git-1 1^-1 1^git2-1 \
                        1^git2~a-1 1.0-1 1_0-1 1.-1 1a-1 1-1~a 1-1^a 1-1.el9 1-1.el9_3 1-1.el9_3.1 \
                        1-1.el9.0.1 1-1.el10 1-1.module+el8+2 1-150500.3.1 99999999999999999999-1";
        for a in versions.split(' ') {
            let compare = |b| host.call(&format!("pkg.version_cmp {a} {b}")).to_string();
            let expected = host.sh(&format!("a={a}; for b in {versions}; do {oracle}; done"));
            assert_eq!(
                Vec::from_iter(versions.split(' ').map(compare)).join("\n"),
                expected,
                "{a}"
            );
        }
    });
}
