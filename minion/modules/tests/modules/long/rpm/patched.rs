//! Tests of the state `pkg.patched`.

use super::{Manager, Root, in_empty_root, with_each_manager};
use crate::files::sandbox::sh;
use serde_json::{Value, json};
use std::rc::Rc;

/// Returns the changes that a dry run of all updates predicts.
#[track_caller]
fn plan(host: &Root) -> Value {
    let predicted = host.run("pkg.patched", &json!({"name": "all"}), true);
    assert_eq!(predicted.result, None, "{predicted:?}");
    predicted.changes
}

/// Returns the arguments that apply the `changes` of a plan.
fn planned(changes: &Value) -> Value {
    json!({"name": "all", "planned": changes})
}

fn change(old: &str, new: &str) -> Value {
    json!({"old": old, "new": new})
}

#[test]
fn the_planned_rpms_are_installed_although_newer_ones_exist() {
    with_each_manager(|host| {
        // Neither a long name nor dnf's settings may disturb the simulation.
        let long = "long-name".repeat(10);
        host.sh(r"printf '%s\n' assumeyes=1 color=always debuglevel=0 >> /etc/dnf/dnf.conf");
        host.publish(&format!(
            "have {long} 1:1; build {long} 1:2 'Requires: needed' 'Recommends: weak'
            build needed 0:1; build weak 1; have plain 1; build plain 2; advise security {long}-2"
        ));
        let predicted = host.run("pkg.patched", &json!({"name": "all", "security": true}), true);
        let changes = json!({
            &long: change("1:1-1", "1:2-1"), "needed": change("", "1-1"),
            "weak": change("", "1-1"),
        });
        assert_eq!(predicted.changes, changes, "{predicted:?}");

        host.publish(&format!("build {long} 1:3; build needed 2; build weak 2"));
        host.call("pkg.refresh_db");
        assert_eq!(host.assert_converges("pkg.patched", planned(&changes)), changes);
    });
}

#[test]
fn a_planned_rpm_that_is_gone_changes_nothing() {
    with_each_manager(|host| {
        host.publish("have alpha 1; build alpha 2; have beta 1; build beta 2");
        let changes = plan(host);
        host.publish("rm beta-2.rpm; build beta 3");

        // At first the host's index still has the version, even if it has expired.
        host.sh("echo metadata_expire=0 >> /etc/dnf/dnf.conf");
        host.assert_fails("pkg.patched", planned(&changes), "beta-2-1");
        host.call("pkg.refresh_db");
        host.assert_fails("pkg.patched", planned(&changes), "no longer offer beta 2-1");
        assert_eq!(host.sh("rpm --query alpha beta"), "alpha-1-1.noarch\nbeta-1-1.noarch");
    });
}

#[test]
fn a_plan_yields_to_later_holds_and_upgrades() {
    with_each_manager(|host| {
        host.publish("have alpha 1; build alpha 2; have old 1; build new 2 'Obsoletes: old'");
        let changes = plan(host);
        for (held, expected_error) in [("alpha", "alpha is on hold"), ("old", "new-2-1")] {
            host.call(&format!("pkg.hold {held}"));
            host.assert_fails("pkg.patched", planned(&changes), expected_error);
            host.call(&format!("pkg.unhold {held}"));
        }

        host.publish("build alpha 3; rpm --upgrade alpha-3.rpm");
        assert_eq!(
            host.assert_converges("pkg.patched", planned(&changes)),
            json!({"new": change("", "2-1"), "old": change("1-1", "")})
        );
    });
}

#[test]
fn updates_that_are_held_or_conflict_are_left_out() {
    with_each_manager(|host| {
        let timer = host.pick("dnf-automatic.timer", "os-update.timer");
        host.publish(&format!(
            "for name in alpha broken held rival user; do have $name 1; done
            build alpha 2; build broken 2 'Requires: nonesuch'; build held 2
            build rival 2 'Conflicts: base'; build user 2 'Requires: held >= 2'
            timers=/etc/systemd/system/timers.target.wants; mkdir -p $timers; ln -s /{timer} $timers
            echo 'apply_updates = yes' > /etc/dnf/automatic.conf"
        ));
        host.call("pkg.hold held");

        let result = host.run("pkg.patched", &json!({"name": "all"}), false);
        assert_eq!(result.changes, json!({"alpha": change("1-1", "2-1")}), "{result:?}");
        let expected = ["nonesuch", "held is on hold", "conflicts with base", "held >= 2", timer];
        assert_eq!(result.warnings.len(), expected.len(), "{result:?}");
        for (warning, expected) in result.warnings.iter().zip(expected) {
            assert!(warning.contains(expected), "{warning}");
        }
    });
}

#[test]
fn a_successor_replaces_its_package_and_install_reasons_stay() {
    with_each_manager(|host| {
        host.publish("build app 1 'Requires: library'; build library 1; build old 1; build tool 1");
        host.call("pkg.install app,old,tool refresh=True");
        host.publish(
            "build app 2 'Requires: library added'; build library 2; build added 1; build tool 2
            build new 2 'Obsoletes: old < 2' 'Provides: old = 2'",
        );

        let changes = plan(host);
        assert_eq!([&changes["old"], &changes["new"]], [&change("1-1", ""), &change("", "2-1")]);
        let without_removal = planned(&json!({"new": changes["new"]}));
        host.assert_fails("pkg.patched", without_removal, "also remove old 1-1");
        assert_eq!(host.assert_converges("pkg.patched", planned(&changes)), changes);

        host.publish("rpm --erase app");
        assert_eq!(host.call("pkg.autoremove list_only=True"), json!(["added", "library"]));
    });
}

#[test]
fn a_successor_is_selected_by_either_name() {
    with_each_manager(|host| {
        host.publish("have alpha 1; build alpha 2; have old 5; build new 2 'Obsoletes: old'");

        let expected = json!({"new": change("", "2-1"), "old": change("5-1", "")});
        for name in ["old", "new"] {
            let predicted = host.run("pkg.patched", &json!({"name": "all", "only": [name]}), true);
            assert_eq!(predicted.changes, expected, "{name}: {predicted:?}");
        }
    });
}

#[test]
fn the_successor_of_a_held_package_is_pending_but_not_installed() {
    with_each_manager(|host| {
        host.publish(
            "have alpha 1; build alpha 2; have old 5; build new 2 'Obsoletes: old'
            advise security alpha-2 new-2",
        );
        host.call("pkg.hold old");

        let result = host.run("pkg.patched", &json!({"name": "all"}), false);

        assert_eq!(result.changes, json!({"alpha": change("1-1", "2-1")}), "{result:?}");
        assert_eq!(host.updates(), json!({"old 2-1": true}));
    });
}

#[test]
fn with_dnf_a_version_that_obsoletes_a_held_package_does_not_hide_an_earlier_update() {
    in_empty_root(Manager::Dnf, |host| {
        host.publish("have part 1; have whole 1; build whole 2; build whole 3 'Obsoletes: part'");
        host.call("pkg.hold part");

        assert_eq!(plan(host), json!({"whole": change("1-1", "2-1")}));
    });
}

#[test]
fn a_successor_of_a_held_package_does_not_hide_an_earlier_successor_of_a_free_one() {
    with_each_manager(|host| {
        host.publish(
            "have alpha 1; build alpha 2; have free 1; have held 1
            build new 2 'Obsoletes: free'; build new 3 'Obsoletes: free held'
            advise security alpha-2 new-3",
        );
        host.call("pkg.hold held");

        // The fix in version 3 is still pending.
        assert_eq!(host.updates()["held 3-1"], true);
        let changes = plan(host);
        assert_eq!([&changes["free"], &changes["new"]], [&change("1-1", ""), &change("", "2-1")]);
    });
}

#[test]
fn a_kernel_is_installed_beside_the_running_one() {
    with_each_manager(|host| {
        // Version 8 has the file of the running kernel. It is the oldest, but was installed last.
        let name = host.pick("kernel-core", "kernel-default");
        host.publish(&format!(
            "tags='Provides: installonlypkg(kernel) multiversion(kernel)'
            FILE=/boot/vmlinuz-$(uname -r) build {name} 8 \"$tags\"
            for n in 9 10 11; do FILE=/boot/vmlinuz-$n$(uname -r) build {name} $n \"$tags\"; done
            for n in 10 9 8; do rpm --install --oldpackage {name}-$n.rpm; done"
        ));

        host.sh("mount -t tmpfs -o size=1m none /boot");
        host.assert_fails("pkg.patched", json!({"name": "all"}), "/boot has 1 MiB free");
        host.sh("umount /boot");

        // dnf keeps three kernels.
        let changes = plan(host);
        let new = host.pick("8-1,10-1,11-1", "8-1,9-1,10-1,11-1");
        assert_eq!(changes, json!({name: change("8-1,9-1,10-1", new)}));
        assert_eq!(host.assert_converges("pkg.patched", planned(&changes)), changes);

        let report = host.report(false);
        assert_eq!(report.updates, Some(Vec::new()));
        assert!(report.reboot_reasons[0].starts_with("kernel 11"), "{report:?}");
    });
}

#[test]
fn an_upgrade_after_the_check_is_not_reverted() {
    with_each_manager(|host| {
        host.publish("have alpha 1; build alpha 2; build alpha 3");
        host.call("pkg.refresh_db");

        let upgrade = Rc::new(|| {
            sh("/srv/repo".as_ref(), "rpm --upgrade --replacepkgs alpha-3.rpm");
            Ok(())
        });
        let changes = json!({"alpha": change("1-1", "2-1")});
        let expected_error =
            host.pick("installed a newer version of alpha", "has not installed alpha 2-1");
        host.host.with_before_change(upgrade, || {
            host.assert_fails("pkg.patched", planned(&changes), expected_error);
        });
        assert_eq!(host.sh("rpm --query alpha"), "alpha-3-1.noarch");
    });
}

#[test]
fn an_upgrade_while_dnf_runs_is_not_reverted() {
    in_empty_root(Manager::Dnf, |host| {
        host.publish("build alpha 1; build alpha 2; build alpha 3");
        host.call("pkg.refresh_db");

        // A plugin upgrades the package before dnf has read the database, or afterwards.
        for (hook, expected_error) in
            [("config", "installed a newer version of alpha"), ("resolved", "not installed")]
        {
            host.publish("rpm --upgrade --oldpackage alpha-1.rpm");
            let plugin = format!(
                "import dnf, os, sys
class Rival(dnf.Plugin):
    name = 'rival'
    def {hook}(self):
        if 'install' in sys.argv and not {{'--assumeno', '--downloadonly'}} & set(sys.argv):
            os.system('rpm --upgrade /srv/repo/alpha-3.rpm')"
            );
            std::fs::write("/test/plugins/rival.py", plugin).expect("written");

            let changes = json!({"alpha": change("1-1", "2-1")});
            host.assert_fails("pkg.patched", planned(&changes), expected_error);
            assert_eq!(host.sh("rpm --query alpha"), "alpha-3-1.noarch");
        }
    });
}

#[test]
fn a_repository_of_lower_priority_obsoletes_nothing() {
    with_each_manager(|host| {
        host.publish("build rival 9 'Obsoletes: database'");
        host.sh("cp -R /srv/repo srv/fallback; rm /srv/repo/rival-9.rpm");
        let url = format!("{}/fallback", host.url);
        let fallback = json!({"name": "fallback", "baseurl": url, "priority": 150});
        host.assert_converges("pkgrepo.managed", fallback);

        host.publish("have database 1; have alpha 1; build alpha 2");
        let changes = host.assert_converges("pkg.patched", json!({"name": "all"}));
        assert_eq!(changes, json!({"alpha": change("1-1", "2-1")}));
    });
}

#[test]
fn a_failed_script_fails_the_state() {
    with_each_manager(|host| {
        host.publish("have alpha 1; build alpha 2 %post 'exit 1'");
        let result = host.run("pkg.patched", &json!({"name": "all"}), false);

        assert_eq!(result.result, Some(false));
        assert!(result.comment.contains("%post(alpha-2-1.noarch)"), "{result:?}");
        assert_eq!(result.changes, json!({"alpha": change("1-1", "2-1")}));
    });
}

#[test]
fn the_rows_that_dnf_wraps_are_understood() {
    in_empty_root(Manager::Dnf, |host| {
        let name = "a".repeat(55);
        host.publish(&format!("have {name} 1; build {name} 2"));
        assert_eq!(plan(host)[&name], change("1-1", "2-1"));

        let row = host.sh(&format!("dnf --assumeno upgrade | grep {name}"));
        assert!(!row.contains("2-1"), "dnf has not wrapped {row}");
    });
}

#[test]
fn dnf_refuses_to_patch_after_an_interrupted_upgrade() {
    in_empty_root(Manager::Dnf, |host| {
        host.publish("have alpha 1; build alpha 2; rpm --install --replacefiles alpha-2.rpm");
        host.assert_fails("pkg.patched", json!({"name": "all"}), "run `dnf remove --duplicates`");

        host.publish("dnf -y remove --duplicates");
        host.assert_in_sync("pkg.patched", json!({"name": "all"}));
    });
}

#[test]
#[cfg(target_arch = "x86_64")]
fn dnf_upgrades_each_installed_architecture() {
    in_empty_root(Manager::Dnf, |host| {
        host.publish(
            "ARCH=x86_64 have docs 1; build docs 2
            for ARCH in i686 x86_64; do export ARCH; have glibc 1; build glibc 2; done",
        );
        let upgrade = change("1-1", "2-1");
        let changes = plan(host);
        assert_eq!(changes, json!({"docs": upgrade, "glibc": upgrade, "glibc.i686": upgrade}));
        assert_eq!(host.assert_converges("pkg.patched", planned(&changes)), changes);

        host.publish(
            "ARCH=x86_64 have old 1
            for ARCH in i686 x86_64; do export ARCH; build new 2 'Obsoletes: old'; done",
        );
        assert_eq!(plan(host), json!({"old": change("1-1", ""), "new": change("", "2-1")}));

        host.publish("ARCH=i686 build glibc 3; ARCH=x86_64 build glibc 3");
        host.assert_converges(
            "pkg.latest",
            json!({"name": "all", "pkgs": ["glibc", "glibc.i686"]}),
        );
    });
}
