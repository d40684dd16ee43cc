//! The `lxc.*` functions and states, on real BusyBox containers.

use super::on_hypervisor;
use crate::faults::{self, FaultRoot};
use crate::system::assert_calls_return;
use serde_json::{Value, json};

/// Gives the container `base` a fixed address, because the hypervisor has no DHCP server.
const FIXED_ADDRESS: &str = "cd /var/lib/lxc/base
    sed -i /udhcpc/d rootfs/etc/init.d/rcS
    echo 'lxc.net.0.ipv4.address = 10.1.2.3/24' >> config";

/// Waits until the init of `web` has booted. Before that, it would miss a request to shut down.
const WAIT_FOR_BOOT: &str =
    "timeout 60 sh -c 'until lxc-attach -n web -- pidof getty; do sleep 0.1; done'";

fn changed(old: impl Into<Value>, new: impl Into<Value>) -> Value {
    json!({"result": true, "state": {"old": old.into(), "new": new.into()}})
}

#[test]
fn functions_take_a_container_through_its_life() {
    on_hypervisor(|host| {
        assert_eq!(host.call("lxc.create base template=busybox"), changed((), "stopped"));
        host.sh(FIXED_ADDRESS);
        assert_calls_return(
            host,
            json!({
                "lxc.clone web base snapshot=True": changed((), "stopped"),
                "lxc.exists web": true,
                "lxc.start web": changed("stopped", "running"),
                "lxc.list": {"running": ["web"], "stopped": ["base"], "frozen": []},
                "lxc.run web hostname": "web",
                "lxc.run web cat stdin=hello": "hello",
            }),
        );
        assert_eq!(host.call("lxc.start web")["comment"], "Container 'web' already running");
        assert_eq!(host.try_call("lxc.run web false").expect("it ran").retcode, 1);

        let has_language = |line| host.call(line).to_string().contains("LANG=");
        assert!(!has_language("lxc.run web env"));
        assert!(has_language("lxc.run web env keep_env=LANG"));

        let info = host.call("lxc.info web");
        assert_eq!(info["private_ipv4_ips"], json!(["10.1.2.3"]), "{info}");
        assert_eq!(info["public_ips"], json!([]));
        assert_eq!(info["nics"][0]["link"], "br0");
        assert!(info["size"].is_string(), "{info}");
        let stopped = host.call("lxc.list extra=True limit=stopped");
        assert_eq!(stopped["base"]["rootfs"], "/var/lib/lxc/base/rootfs");

        host.sh(WAIT_FOR_BOOT);
        assert_calls_return(
            host,
            json!({
                "lxc.freeze web": changed("running", "frozen"),
                "lxc.run web hostname": "web",
                "lxc.unfreeze web": changed("frozen", "running"),
                "lxc.stop web": changed("running", "stopped"),
                "lxc.run web hostname preserve_state=False": "web",
                "lxc.destroy web stop=True": changed("running", ()),
                "lxc.destroy base": changed("stopped", ()),
                "lxc.state web": null,
            }),
        );
        assert_eq!(host.sh("ls -A /var/lib/lxc"), "");
    });
}

#[test]
fn a_call_that_fails_gives_the_reason_and_changes_no_container() {
    on_hypervisor(|host| {
        host.sh("lxc-create -n base -t busybox; lxc-copy -s -n base -N web; lxc-start -n web
            echo 'lxc.net.0.link = missing0' >> /var/lib/lxc/base/config");
        let show = || host.sh("ls -A /var/lib/lxc; lxc-ls --fancy -F name,state");
        let before = show();

        for (line, reason) in [
            ("lxc.create base template=busybox", "already exists"),
            ("lxc.create new template=missing", "missing"),
            ("lxc.create .. template=busybox", "not valid as a container name"),
            ("lxc.clone new web", "must be stopped"),
            ("lxc.destroy web", "is not stopped"),
            ("lxc.destroy base", "has clones"),
            ("lxc.start base", "missing0"),
            ("lxc.start new", "does not exist"),
            ("lxc.freeze base", "is stopped"),
            ("lxc.unfreeze base", "is stopped"),
            ("lxc.run base true no_start=True", "is not running"),
        ] {
            host.assert_call_fails(line, reason);
            assert_eq!(show(), before, "{line}");
        }
    });
}

#[test]
fn states_converge() {
    on_hypervisor(|host| {
        let web = json!({"name": "web"});
        let clone = json!({"name": "web", "clone_from": "base", "running": true});
        assert_eq!(host.run("lxc.present", &clone, true).result, None);
        host.assert_fails("lxc.present", clone.clone(), "'base' does not exist");
        host.assert_fails("lxc.running", web.clone(), "'web' does not exist");

        host.assert_converges("lxc.present", json!({"name": "base", "template": "busybox"}));
        host.sh(FIXED_ADDRESS);
        host.assert_converges("lxc.present", clone);
        host.assert_fails("lxc.absent", web.clone(), "is not stopped");

        host.sh(WAIT_FOR_BOOT);
        let pid = host.sh("lxc-info -n web --pid");
        let restart = host.run("lxc.running", &json!({"name": "web", "restart": true}), false);
        assert_eq!(restart.changes, json!({"restarted": true}), "{restart:?}");
        assert_ne!(host.sh("lxc-info -n web --pid"), pid);

        host.sh(WAIT_FOR_BOOT);
        for state in ["frozen", "running", "frozen", "stopped"] {
            host.assert_converges(&format!("lxc.{state}"), web.clone());
            assert_eq!(host.sh("lxc-info -n web -sH").trim(), state.to_uppercase());
        }

        host.assert_fails("lxc.frozen", json!({"name": "web", "start": false}), "is stopped");
        host.assert_converges("lxc.absent", web);
        assert_eq!(host.sh("ls -A /var/lib/lxc").trim(), "base");
    });
}

#[test]
fn states_recover_from_a_full_disk_or_a_kill() {
    faults::run_if_victim();
    on_hypervisor(|_| faults::run_fault_table("lxc", FaultRoot::Machine));
}
