//! Tests of the plans of `pkg.patched`, and of hosts and repositories that change after the plan.

use super::{AptHost, assert_failed};
use crate::common::may_mount;
use crate::system::host;
use saltern_modules::StateResult;
use serde_json::{Value, json};

fn change(old: &str, new: &str) -> Value {
    json!({"old": old, "new": new})
}

#[test]
fn a_plan_has_the_selected_updates_and_their_dependencies() {
    let host = AptHost::new(
        "have app 1; add stable-security app 2 'Depends: new'; add stable new 1
        have libssl 1 'Source: openssl'; add stable libssl 2; have tool 1; add stable tool 2
        have rolled-back 2; add stable rolled-back 1; pin rolled-back 1 1001",
    );

    for (arguments, expected) in [
        (json!({"security": true}), json!({"app": change("1", "2"), "new": change("", "1")})),
        (json!({"only": ["opens*"]}), json!({"libssl": change("1", "2")})),
        (json!({"only": ["libs*"]}), json!({"libssl": change("1", "2")})),
        (json!({"only": ["tool"], "security": true}), json!({})),
        (json!({"only": []}), json!({})),
        (json!({"planned": {}}), json!({})),
    ] {
        let plan = host.plan(arguments);
        assert!(plan.result != Some(false) && plan.warnings.is_empty(), "{plan:?}");
        assert_eq!(plan.changes, expected);
    }

    host.sandbox.assert_converges("pkg.patched", json!({"name": "all", "refresh": false}));
    assert_eq!(host.installed(), "app=2 libssl=2 new=1 rolled-back=2 tool=2");
}

#[test]
fn the_planned_versions_are_installed_although_newer_ones_exist() {
    let host = AptHost::new("have app 1; add stable app 2 'Depends: lib'; add stable lib 2");
    let plan = host.plan(json!({}));

    host.sh("add stable app 3; add stable lib 3; publish; apt-get update");
    assert_eq!(host.assert_applies(&plan, "app=2 lib=2"), plan.changes);
    assert_eq!(host.assert_applies(&plan, "app=2 lib=2"), json!({}));
}

#[test]
fn an_update_that_cannot_be_installed_stays_pending_and_is_left_out_with_a_warning() {
    let host = AptHost::new(
        r#"have app 1; have fine 1; add stable fine 2
        have broken 1; add stable broken 2 'Depends: nonesuch'
        have held 1; add stable held 2; apt-mark hold held
        have needs-held 1; add stable needs-held 2 'Depends: held (>= 2)'
        have phased 1; add stable phased 2 'Phased-Update-Percentage: 10'
        echo 'APT::Get::Never-Include-Phased-Updates "true";' > etc/apt/apt.conf
        have rival 1; add stable rival 2 'Breaks: app (<< 2)' 'Replaces: app (<< 2)'"#,
    );

    let plan = host.plan(json!({}));
    assert_eq!(plan.changes, json!({"fine": change("1", "2")}), "{plan:?}");
    let expected = [
        "broken to 2 is left out: broken : Depends: nonesuch",
        "held to 2 is left out: held is on hold",
        "needs-held to 2 is left out",
        "phased to 2 is left out: phased has a phased update",
        "rival to 2 is left out: app would be removed",
    ];
    assert_eq!(plan.warnings.len(), expected.len(), "{plan:?}");
    for (warning, expected) in plan.warnings.iter().zip(expected) {
        assert!(warning.contains(expected), "{warning}");
    }

    // The warnings remain when there is nothing else to install.
    host.apply(&plan);
    let next = host.plan(json!({}));
    assert_eq!((next.result, next.warnings), (Some(true), plan.warnings));
    assert_eq!(host.report().updates.map(|updates| updates.len()), Some(expected.len()));
}

#[test]
fn a_phased_update_is_installed_when_it_is_due() {
    let host = AptHost::new(
        r#"have app 1; add stable app 2 'Phased-Update-Percentage: 10'
        echo 'APT::Get::Always-Include-Phased-Updates "true";' > etc/apt/apt.conf"#,
    );
    host.assert_applies(&host.plan(json!({})), "app=2");
}

#[test]
fn all_architectures_of_a_package_are_upgraded() {
    let host = AptHost::new(
        "for arch in $(dpkg --print-architecture) s390x; do
            have lib 1 'Multi-Arch: same'; add stable lib 2 'Multi-Arch: same'
        done",
    );
    assert_eq!(host.refreshed_report().updates.map(|updates| updates.len()), Some(2));

    let plan = host.plan(json!({"only": ["lib"]}));
    assert_eq!(plan.changes, json!({"lib": change("1", "2"), "lib:s390x": change("1", "2")}));
    assert_eq!(host.apply(&plan).changes, plan.changes);
}

#[test]
fn packages_that_were_upgraded_or_removed_after_the_plan_are_skipped() {
    let host = AptHost::new(
        "for name in app equal newer; do have $name 1; add stable $name 2 'Recommends: lib'; done
        have gone 1; add stable gone 2 'Depends: gone-data'; add stable gone-data 2
        add stable lib 1",
    );
    let plan = host.plan(json!({}));

    host.sh("have equal 2; have newer 3; dpkg --remove gone");
    let changes = host.assert_applies(&plan, "app=2 equal=2 lib=1 newer=3");
    assert_eq!(changes, json!({"app": change("1", "2"), "lib": change("", "1")}));
    assert_eq!(host.apply(&plan).changes, json!({}));
}

#[test]
fn a_new_hold_or_pin_is_never_overridden() {
    let host = AptHost::new("have app 1; add stable app 2 'Depends: lib'; add stable lib 1");
    let plan = host.plan(json!({}));

    for (restriction, expected_error) in [
        ("apt-mark hold app", "app is on hold"),
        ("apt-mark hold lib", "lib is on hold"),
        ("pin app 2 -1", "a pin forbids app 2"),
        ("pin app 1 600", "a pin forbids app 2"),
        ("pin lib 1 -1", "lib 1"),
    ] {
        host.sh(restriction);
        host.assert_refuses(&plan, expected_error);
        host.sh("rm -f etc/apt/preferences.d/*; apt-mark unhold app lib");
    }
    host.assert_applies(&plan, "app=2 lib=1");
}

#[test]
fn a_version_that_has_left_the_repository_is_named_and_nothing_changes() {
    let host = AptHost::new(
        r#"have app 1; add stable app 2; have lib 1; add stable-security lib 2
        echo 'APT::Get::Fix-Missing "true";' > etc/apt/apt.conf"#,
    );
    let plan = host.plan(json!({}));

    host.sh("rm srv/pool/stable-security/*; add stable-security lib 3; publish");
    host.assert_refuses(&plan, "cannot download lib 2, so nothing was changed");

    host.sh("apt-get update");
    host.assert_refuses(&plan, "no longer offer lib 2; make a new plan");
}

#[test]
fn a_plan_is_refused_if_it_needs_more_than_it_has_shown() {
    let host = AptHost::new(
        "have app 1; have lib 1
        add stable app 2 'Depends: lib' 'Conflicts: old, rival' 'Replaces: old'",
    );
    let plan = host.plan(json!({}));

    for (drift, expected_error) in [
        ("dpkg --remove lib", "they now also need lib 1"),
        ("have lib 1; have old 1", "they would now also remove old 1"),
        ("dpkg --remove old; have rival 1", "rival would be removed, and no package replaces it"),
    ] {
        host.sh(drift);
        host.assert_refuses(&plan, expected_error);
    }
}

#[test]
fn an_old_kernel_may_be_removed_but_not_the_running_one() {
    let host = AptHost::new(
        r#"old=linux-image-6.1.0-8-amd64; have $old 1; have linux 1
        add stable linux 2 "Conflicts: $old" "Replaces: $old""#,
    );
    let plan = host.plan(json!({}));
    assert_eq!(plan.changes["linux-image-6.1.0-8-amd64"], change("1", ""));

    host.sh("echo 6.1.0-8-amd64 > proc/sys/kernel/osrelease");
    host.assert_refuses(&plan, "is the running kernel");
    assert!(host.plan(json!({})).warnings.concat().contains("is the running kernel"));

    host.sh("echo 6.1.0-9-amd64 > proc/sys/kernel/osrelease");
    assert_eq!(host.assert_applies(&plan, "linux=2"), plan.changes);
}

#[test]
fn a_forged_plan_neither_downgrades_nor_removes() {
    let host =
        AptHost::new("have app 2; add stable app 1; have ssh 1; have lib 1; add stable lib 2");
    host.sh("apt-get update");

    let forged = json!({"app": change("2", "1"), "ssh": change("1", ""), "lib": change("1", "2")});
    host.assert_applies(&StateResult::new("", forged), "app=2 lib=2 ssh=1");
}

#[test]
fn a_malformed_plan_is_rejected_with_the_usage() {
    let host = host("Debian", "");
    for planned in [
        json!(false),
        json!(["app"]),
        json!({"app": "2"}),
        json!({"app": {"new": "2"}}),
        json!({"app": change("1", "2,3")}),
        json!({"app": change("1", "*")}),
        json!({"app": change("1", "2/unstable")}),
        json!({"ssh-": change("1", "2")}),
        json!({"./app.deb": change("", "2")}),
        json!({"-oDPkg::Pre-Invoke::": change("", "id")}),
    ] {
        let arguments = json!({"name": "updates", "planned": planned});
        host.assert_fails_unchanged("pkg.patched", arguments, "Usage: pkg.patched(");
    }
}

#[test]
fn marks_unused_packages_and_modified_configuration_files_stay() {
    let host = AptHost::new(
        r#"configured() { with_file etc/app $1; with_file DEBIAN/conffiles /etc/app; }
        have lib 1; add stable lib 2; add stable new 1; have unused 1; add stable unused 2
        configured 1; have app 1 'Depends: lib'; configured 2; add stable app 2 'Depends: lib, new'
        have spare 1; apt-mark auto lib spare unused; echo mine > etc/app
        echo 'APT::Get::AutomaticRemove "true";' > etc/apt/apt.conf"#,
    );

    host.assert_applies(&host.plan(json!({})), "app=2 lib=2 new=1 spare=1 unused=2");
    assert_eq!(host.sh("apt-mark showmanual"), "app");
    assert_eq!(host.sh("cat etc/app"), "mine");
}

#[test]
fn an_interrupted_dpkg_fails_the_check_until_it_is_repaired() {
    let host = AptHost::new(
        "have app 1; with_file DEBIAN/postinst '#!/bin/sh' '! rm $DPKG_ROOT/kill || kill -9 $PPID'
        add stable app 2; touch kill",
    );
    let plan = host.plan(json!({}));
    assert_failed(&host.apply(&plan), "exited unexpectedly");

    let remedy = "dpkg was interrupted; run `dpkg --configure -a`";
    assert_failed(&host.plan(json!({})), remedy);
    host.assert_refuses(&plan, remedy);
    assert_eq!(host.report().updates, None);

    host.sh("dpkg --configure -a");
    host.assert_applies(&plan, "app=2");
}

#[test]
fn a_transaction_that_installs_nothing_is_a_failure() {
    let host = AptHost::new("have app 1; add stable app 2");
    let plan = host.plan(json!({}));

    host.sh(r#"echo 'APT::Get::Download-Only "true";' > etc/apt/apt.conf"#);
    host.assert_refuses(&plan, "reported success, but has not installed app 2");
}

#[test]
fn a_package_that_disappears_during_the_transaction_is_a_failure() {
    let host = AptHost::new(
        r#"have app 1; add stable app 2; have ssh 1
        hook="DPKG_FRONTEND_LOCKED=1 $PWD/usr/bin/dpkg --remove ssh"
        echo "DPkg::Post-Invoke { \"$hook\"; };" > etc/apt/apt.conf"#,
    );
    assert_failed(&host.apply(&host.plan(json!({}))), "ssh 1 disappeared during the update");
}

#[test]
fn a_simulation_that_fails_for_another_reason_than_dependencies_fails_the_check() {
    let host = AptHost::new(
        r#"have app 1; add stable app 2
        echo 'APT::Install::Pre-Invoke { "false"; };' > etc/apt/apt.conf"#,
    );
    assert_failed(&host.plan(json!({})), "APT::Install::Pre-Invoke");
}

#[test]
fn a_kernel_that_does_not_fit_into_boot_fails_the_check() {
    if !may_mount() {
        return;
    }
    let host = AptHost::new(
        "mount -t tmpfs -o size=50m none boot; fallocate -l 30m boot/initrd.img-6.1.0-9-amd64
        have app 1; add stable app 2; have linux 1; add stable linux-image-6.1.0-10-amd64 2
        add stable linux 2 'Depends: linux-image-6.1.0-10-amd64'",
    );

    let error = "/boot has 20 MiB free, and about 33 MiB are needed for \
                 linux-image-6.1.0-10-amd64; remove old kernels";
    assert_failed(&host.plan(json!({})), error);
    host.assert_applies(&host.plan(json!({"only": ["app"]})), "app=2 linux=1");

    host.sh("umount boot");
    assert_eq!(host.plan(json!({})).result, None);
}
