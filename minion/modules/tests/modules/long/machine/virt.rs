//! The `virt.*` functions and states, against a real libvirtd. The guests run in QEMU, but have no
//! operating system.

use super::on_hypervisor;
use crate::faults::{self, FaultRoot};
use crate::files::sandbox::with;
use crate::system::assert_calls_return;
use serde_json::{Value, json};

/// Starts libvirtd with the storage pool `pool`, and writes an image that is not in it.
const START_LIBVIRT: &str = "libvirtd -d
    virsh pool-create-as pool dir --target /pool --build
    yes | head -c 1M > /base.img";

/// Returns the arguments for a domain with a file, a volume and a CD.
fn web() -> Value {
    json!({
        "name": "web",
        "cpu": 2,
        "mem": 32,
        "seed": false,
        "disks": [
            {"name": "system", "image": "/base.img", "overlay_image": true, "size": 2},
            {"name": "data", "pool": "pool", "size": 3},
            {"name": "cd", "device": "cdrom", "source_file": "/base.img"},
        ],
        "interfaces": [{"name": "eth0", "mac": "52:54:00:00:00:0A"}],
    })
}

#[test]
fn functions_take_a_domain_through_its_life() {
    on_hypervisor(|host| {
        host.assert_call_fails("virt.list_domains", "failed to connect");
        host.sh(START_LIBVIRT);
        host.assert_converges("virt.running", web());

        // The name of this domain is the number of `web`.
        let xml = "<domain type='qemu'><name>1</name><memory>32768</memory>\
                   <os><type>hvm</type></os></domain>";
        host.call(&format!("virt.define_xml_str xml=\"{xml}\""));
        host.assert_call_fails("virt.stop 1", "not running");
        host.assert_call_fails("virt.start db", "The VM \"db\" is not present");
        assert!(host.call("virt.get_xml 1").to_string().contains("<name>1</name>"));
        assert_calls_return(
            host,
            json!({
                "virt.list_domains": ["web", "1"],
                "virt.list_active_vms": ["web"],
                "virt.pause web": true,
                "virt.vm_state": {"web": "paused", "1": "shutdown"},
                "virt.resume web": true,
                "virt.vm_state web": {"web": "running"},
                "virt.reboot web": true,
                "virt.shutdown web": true,
                "virt.node_info connection=test:///default": {
                    "cpucores": 2, "cpumhz": 1400, "cpumodel": "i686", "cpus": 16,
                    "cputhreads": 2, "numanodes": 2, "phymemory": 3072, "sockets": 2,
                },
            }),
        );

        // Snapshots bring back the power state.
        assert_calls_return(
            host,
            json!({
                "virt.snapshot web on": {"name": "on"},
                "virt.stop web": true,
                "virt.snapshot web off suffix=1": {"name": "off-1"},
                "virt.start web": true,
            }),
        );
        let last = host.call("virt.snapshot web")["name"].clone();
        assert_calls_return(
            host,
            json!({
                "virt.revert_snapshot web": {"reverted": "off-1", "deleted": "N/A"},
                "virt.list_active_vms": [],
                "virt.revert_snapshot web on cleanup=True":
                    {"reverted": "on", "deleted": [last, "off-1"]},
            }),
        );
        host.assert_call_fails("virt.revert_snapshot web", "no snapshot before its current one");

        let info = host.call("virt.vm_info");
        for (pointer, expected) in [
            ("/1/state", json!("shutdown")),
            ("/web/state", json!("running")),
            ("/web/cpu", json!(2)),
            ("/web/maxMem", json!(32768)),
            ("/web/disks/vda/file", json!("/srv/salt-images/web_system.qcow2")),
            ("/web/disks/vda/virtual size", json!(2 << 20)),
            ("/web/disks/vda/backing file/file", json!("/base.img")),
            ("/web/disks/vda/snapshots/0/tag", json!("on")),
            ("/web/disks/vdb/file", json!("pool/web_data")),
            ("/web/disks/vdb/virtual size", json!(3 << 20)),
            ("/web/disks/hda", json!({"file": "/base.img", "type": "cdrom", "file format": "raw"})),
            ("/web/nics/52:54:00:00:00:0a/source", json!({"bridge": "br0"})),
        ] {
            assert_eq!(info.pointer(pointer), Some(&expected), "{pointer} in {info}");
        }

        assert_calls_return(host, json!({"virt.purge web": true, "virt.list_domains": ["1"]}));
        assert_eq!(host.sh("find /pool /srv/salt-images /base.img -type f"), "/base.img");

        host.sh("virsh attach-disk 1 /dev/null vda --sourcetype block --config");
        host.assert_call_fails("virt.purge 1", "nothing was deleted");

        host.sh("virsh detach-disk 1 vda --config");
        host.sh("virsh attach-disk 1 /base.img vda --subdriver raw --mode shareable --config");
        assert_calls_return(host, json!({"virt.purge 1": true}));
        assert_eq!(host.sh("ls /base.img"), "/base.img");
    });
}

#[test]
fn states_change_only_what_they_are_given() {
    on_hypervisor(|host| {
        assert_eq!(host.run("virt.defined", &web(), true).result, None);
        host.sh(START_LIBVIRT);
        host.assert_fails("virt.running", json!({"name": "web"}), "without mem");
        host.assert_fails("virt.stopped", json!({"name": "web"}), "No domain matches web");
        let changes = host.assert_converges("virt.defined", web());
        assert_eq!(changes, json!({"web": {"definition": true}}));

        // The rest of the definition survives, including the password of a display.
        host.sh("virsh metadata web urn:other --key other --set '<note>a &amp; b</note>'
            virsh dumpxml web | sed 's|</devices>|<graphics type=\"vnc\" passwd=\"x\"/>&|' |
                virsh define /dev/stdin");
        let before = host.sh("virsh dumpxml --security-info web");
        host.assert_converges("virt.defined", with(&web(), json!({"mem": 64})));
        assert_eq!(
            host.sh("virsh dumpxml --security-info web"),
            before.replace(">32768<", ">65536<")
        );

        // A disk that leaves the list keeps its image, and the others keep their names.
        let data = json!({"name": "data", "pool": "pool"});
        host.assert_converges("virt.running", json!({"name": "web", "disks": [data]}));
        host.sh("test -f /srv/salt-images/web_system.qcow2");
        assert_eq!(host.sh("virsh -q domblklist web | xargs"), "vdb web_data");

        // A running guest gets a new disk at once, but more memory only when it next starts.
        let copy = json!({"name": "copy", "pool": "/pool", "image": "/base.img", "format": "raw"});
        let larger = json!({"name": "web", "mem": 128, "seed": false, "disks": [data, copy]});
        let changes = host.assert_converges("virt.running", larger);
        assert_eq!(changes["web"]["errors"].as_array().map(Vec::len), Some(1), "{changes}");
        host.sh("virsh domblklist web | grep web_copy.raw; cmp /base.img /pool/web_copy.raw");

        host.call("virt.pause web");
        let changes = host.assert_converges("virt.running", json!({"name": "web"}));
        assert_eq!(changes, json!({"web": {"started": true}}));
        let changes = host.assert_converges("virt.powered_off", json!({"name": "w*"}));
        assert_eq!(changes, json!({"unpowered": [{"domain": "web", "stop": true}]}));
    });
}

#[test]
fn the_paths_of_a_disk_do_not_follow_a_users_link() {
    on_hypervisor(|host| {
        host.sh(START_LIBVIRT);
        host.sh("mkdir /guarded /ada; cp /base.img /guarded/file
            ln -s /guarded /ada/link; chown -hR 1 /ada");

        for disk in [
            json!({"pool": "/ada/link", "size": 1}),
            json!({"source_file": "/ada/link/file"}),
            json!({"image": "/ada/link/file"}),
            json!({"image": "/ada/link/file", "overlay_image": true}),
        ] {
            let disks = json!({"disks": [with(&disk, json!({"name": "a"}))]});
            host.assert_fails("virt.defined", with(&web(), disks), "symbolic link");
        }
        assert_eq!(host.sh("find /guarded /srv -type f"), "/guarded/file");
    });
}

#[test]
fn states_recover_from_a_full_disk_or_a_kill() {
    faults::run_if_victim();
    on_hypervisor(|_| faults::run_fault_table("virt", FaultRoot::Machine));
}
