//! Tests of the states for iptables, mount, update-alternatives, debconf, gem, htpasswd and
//! supervisord, on the throwaway machine.

use super::{on_machine, trigger_watch};
use crate::files::sandbox::{Sandbox, with};
use crate::system::assert_calls_return;
use serde_json::json;

#[test]
fn the_firewall_mounts_and_small_programs_converge() {
    on_machine("system", "Debian", |machine| {
        firewall(machine);
        mounts(machine);
        alternatives(machine);
        supervisord(machine);
        gem_debconf_and_htpasswd(machine);

        // As in Salt, a backup file keeps its owner only if it is on the same file system as
        // `/tmp`.
        machine.sh("echo a | tee /etc/f /tmp/f; chown games /etc/f /tmp/f");
        for name in ["/etc/f", "/tmp/f"] {
            machine.assert_converges("file.comment", json!({"name": name, "regex": "^a"}));
        }
        assert_eq!(machine.sh("stat -c %U /etc/f.bak /tmp/f.bak"), "root\ngames");
    });
}

/// Checks that iptables chains, rules and policies are added, saved and removed.
fn firewall(machine: &Sandbox) {
    let jump_rule = json!({
        "name": "a",
        "chain": "INPUT",
        "jump": "web",
        "proto": "tcp",
        "dports": ["!80", 443],
        "save": true,
    });

    // A rule that jumps to the chain `web` can be added only once that chain exists.
    machine.assert_fails("iptables.append", jump_rule.clone(), "does not exist");
    machine.assert_converges("iptables.chain_present", json!({"name": "web"}));
    machine.assert_converges("iptables.append", jump_rule.clone());

    // Simulate a run that was killed after it added the rule but before it saved the rules.
    machine.sh("rm /etc/iptables/rules.v4");
    assert_eq!(
        machine.assert_converges("iptables.append", jump_rule.clone()),
        json!({"a": ["save to /etc/iptables/rules.v4"]})
    );

    machine.sh("grep -F -e '-m multiport ! --dports 80,443 -j web' /etc/iptables/rules.v4");

    // Each item of `rules` is inserted at position 1, so the last one ends up first.
    let rules = ["DROP", "RETURN"]
        .map(|target| json!({"name": target, "chain": "web", "position": 1, "jump": target}));
    machine.assert_converges("iptables.insert", json!({"name": "both", "rules": rules}));
    assert_eq!(machine.sh("iptables -S web"), "-N web\n-A web -j RETURN\n-A web -j DROP");

    machine.assert_fails(
        "iptables.delete",
        with(&jump_rule, json!({"nonesuch": 1})),
        "unknown option",
    );
    machine.assert_converges("iptables.delete", jump_rule);
    machine.assert_converges("iptables.flush", json!({"name": "all"}));
    machine.assert_converges("iptables.chain_absent", json!({"name": "web"}));
    machine.assert_converges(
        "iptables.set_policy",
        json!({"name": "a", "family": "ipv6", "chain": "FORWARD", "policy": "DROP"}),
    );
}

/// Checks that file systems are mounted, remounted and unmounted, and that `/etc/fstab` is
/// unchanged in the end.
fn mounts(machine: &Sandbox) {
    let fstab = machine.sh("cat /etc/fstab");
    let tmpfs = json!({"name": "/mnt/a b", "device": "tmpfs", "fstype": "tmpfs", "mkmnt": true});

    // A failed mount does not reach fstab. Changed options cause a remount.
    machine.assert_fails(
        "mount.mounted",
        with(&tmpfs, json!({"opts": "nonesuch"})),
        "mount failed",
    );
    assert_eq!(machine.sh("cat /etc/fstab"), fstab);
    for opts in ["size=1%,mode=0750,uid=games,nofail", "size=1M,noexec", "size=1M"] {
        machine.assert_converges("mount.mounted", with(&tmpfs, json!({"opts": opts})));
        assert_eq!(machine.sh("findmnt '/mnt/a b'").contains("noexec"), opts.contains("noexec"));
    }

    // A watched change remounts. A device that does not exist does not replace the mounted one.
    trigger_watch(machine, "mount.mounted", &tmpfs);
    machine.assert_fails(
        "mount.mounted",
        with(&tmpfs, json!({"device": "LABEL=nonesuch"})),
        "was not replaced",
    );

    // A bind mount replaces the tmpfs, and is then replaced by another bind mount.
    for dir in ["/usr", "/etc"] {
        machine.assert_converges(
            "mount.mounted",
            with(&tmpfs, json!({"device": dir, "fstype": "none", "opts": "bind,ro"})),
        );
    }

    // Unmounting fails while a file is open.
    let unmount = json!({"name": "/mnt/a b", "persist": true});
    let open_file = std::fs::File::open("/mnt/a b/passwd").expect("/etc is bind-mounted there");
    machine.assert_fails("mount.unmounted", unmount.clone(), "busy");
    drop(open_file);
    machine.assert_converges("mount.unmounted", unmount);
    assert_eq!(machine.sh("cat /etc/fstab"), fstab);
}

fn alternatives(machine: &Sandbox) {
    let cat = json!({"name": "letter", "path": "/usr/bin/cat"});
    machine.assert_fails("alternatives.auto", json!({"name": "letter"}), "doesn't exist");
    machine.assert_converges(
        "alternatives.install",
        with(&cat, json!({"link": "/opt/letter", "priority": 1})),
    );
    machine.call("alternatives.install letter /opt/letter /usr/bin/tac 2");
    machine.assert_converges("alternatives.set", cat.clone());
    machine.assert_converges("alternatives.auto", json!({"name": "letter"}));
    machine.assert_converges("alternatives.remove", cat.clone());
    machine.assert_fails("alternatives.set", cat, "not registered");

    assert_calls_return(
        machine,
        json!({
            "alternatives.show_current letter": "/usr/bin/tac",
            "alternatives.show_link letter": "/opt/letter",
            "alternatives.check_exists letter /usr/bin/ta": false,
            "alternatives.check_installed letter /usr/bin/tac": true,
        }),
    );
}

fn supervisord(machine: &Sandbox) {
    let demo = json!({"name": "demo", "update": true});
    machine.assert_converges("supervisord.running", demo.clone());
    let pid = machine.sh("supervisorctl pid demo");
    trigger_watch(machine, "supervisord.running", &demo);
    assert_ne!(machine.sh("supervisorctl pid demo"), pid);

    machine.sh("sed -i s/1000/2000/ /etc/supervisor/conf.d/example.conf");
    assert_eq!(machine.assert_converges("supervisord.running", demo), json!({"demo": "updated"}));
    machine.assert_converges("supervisord.running", json!({"name": "pool:*"}));
    machine.assert_converges("supervisord.dead", json!({"name": "pool:"}));
    machine.assert_fails("supervisord.running", json!({"name": "broken"}), "ERROR");
    machine.assert_fails("supervisord.running", json!({"name": "nonesuch"}), "no such");
}

fn gem_debconf_and_htpasswd(machine: &Sandbox) {
    machine.assert_converges("gem.installed", json!({"name": "alpha", "version": "< 2"}));
    machine.assert_converges("gem.installed", json!({"name": "alpha", "version": 2.0}));
    machine.assert_converges("gem.removed", json!({"name": "alpha"}));
    let data = json!({
        "a/word": {"type": "password", "value": "a #b"},
        "a/empty": {"type": "string", "value": ""},
    });
    assert_eq!(
        machine.assert_converges("debconf.set", json!({"name": "a", "data": data}))["a/word"],
        "(password hidden)"
    );

    let user = json!({"name": "ada", "htpasswd_file": "/etc/htpasswd"});
    machine.assert_converges(
        "webutil.user_exists",
        with(&user, json!({"password": "one", "options": "B"})),
    );
    machine.assert_in_sync("webutil.user_exists", with(&user, json!({"password": "two"})));
    machine.assert_converges(
        "webutil.user_exists",
        with(&user, json!({"password": "two", "update": true})),
    );
    machine.sh("htpasswd -vb /etc/htpasswd ada two");
    machine.assert_converges("webutil.user_absent", user);
}
