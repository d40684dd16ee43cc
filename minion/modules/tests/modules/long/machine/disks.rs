//! Tests of the states for LVM and block devices, with the real programs and a real device mapper.
//! The tree `jepsen/salt/trees/disks` compares their ordinary work with Salt's.

use super::on_machine;
use crate::files::sandbox::{Sandbox, with};
use crate::system::{REPOSITORY, assert_calls_return};
use serde_json::json;
use std::path::Path;
use std::process::Command;

/// Runs `scenario` on a throwaway machine, under the kernel of `jepsen/salt/with-disks`. Skips the
/// test if that kernel does not start on this processor.
pub(super) fn with_disks(scenario: impl FnOnce(&Sandbox)) {
    if Path::new("/dev/ubde").exists() {
        return on_machine("nothing", "Debian", scenario);
    }

    on_machine("disks", "Debian", |_| {
        let script = format!("{REPOSITORY}/jepsen/salt/with-disks");
        let status = Command::new(script).args(std::env::args()).status().expect("started");
        if status.code() == Some(69) {
            saltern_skip::skip("it needs User-mode Linux");
        }
        assert!(status.success());
    });
}

#[test]
fn a_device_is_overwritten_only_if_its_content_is_known() {
    with_disks(|machine| {
        let disk = json!({"name": "/dev/ubdb"});
        let forced = with(&disk, json!({"force": true}));
        let assert_refused = |arguments: &serde_json::Value, reason: &str| {
            let before = machine.sh("head -c 2M /dev/ubdb | cksum");
            machine.assert_fails("blockdev.formatted", arguments.clone(), reason);
            machine.assert_fails("lvm.pv_present", arguments.clone(), reason);
            let group = with(arguments, json!({"name": "data", "devices": arguments["name"]}));
            machine.assert_fails("lvm.vg_present", group, reason);
            assert_eq!(machine.sh("head -c 2M /dev/ubdb | cksum"), before);
        };

        // A partition table is content, but an empty partition has none.
        machine.sh("echo , | sfdisk --label gpt /dev/ubdb");
        assert_refused(&disk, "holds a gpt partition table");
        let partition = json!({"name": "/dev/ubdb1", "fs_type": "vfat", "fat": 16});
        machine.assert_converges("blockdev.formatted", partition.clone());
        machine.assert_in_sync("blockdev.formatted", with(&partition, json!({"fs_type": "fat"})));
        machine.sh("blkid -p /dev/ubdb1 | grep FAT16; wipefs -a /dev/ubdb");

        let misspelt = with(&disk, json!({"fstype": "xfs"}));
        machine.assert_fails("blockdev.formatted", misspelt, "use fs_type");
        machine.assert_converges("blockdev.formatted", with(&disk, json!({"fs_type": "xfs"})));
        assert_refused(&disk, "holds xfs");

        // Not even `force` overwrites two signatures, or a device that cannot be read.
        machine.sh("head -c 512 /dev/ubdb > xfs");
        let changes = machine.assert_converges("blockdev.formatted", forced.clone());
        assert_eq!(changes, json!({"old": "xfs", "new": "ext4"}));
        machine.sh("dd if=xfs of=/dev/ubdb");
        assert_refused(&forced, "Cannot tell what is on /dev/ubdb");
        machine.sh("dmsetup create broken --table '0 65536 error'; dmsetup mknodes");
        assert_refused(&with(&forced, json!({"name": "/dev/mapper/broken"})), "Input/output error");

        // A physical volume that LVM's filter hides is not created again.
        machine.sh("dmsetup remove broken; wipefs -a -t xfs /dev/ubdb");
        machine.assert_converges("lvm.pv_present", forced.clone());
        machine.sh(r#"echo 'devices { filter = ["r|.*|"] }' >> /etc/lvm/lvmlocal.conf"#);
        machine.assert_fails("lvm.pv_present", forced, "that pvs does not list");

        machine.assert_converges("blockdev.tuned", with(&disk, json!({"read-only": true})));
        assert_eq!(machine.sh("blockdev --getro /dev/ubdb"), "1");
        machine.assert_converges("blockdev.tuned", with(&disk, json!({"read-write": true})));
    });
}

#[test]
fn volumes_change_without_losing_data() {
    with_disks(|machine| {
        let group = json!({"name": "data", "devices": ["/dev/alias", "/dev/ubdc"]});
        machine.sh("ln -s ubdb /dev/alias");
        machine.assert_converges("lvm.vg_present", with(&group, json!({"devices": "/dev/alias"})));
        machine.assert_fails("lvm.vg_present", group.clone(), "pv /dev/ubdc is not present");
        machine.assert_converges("lvm.pv_present", json!({"name": "/dev/ubdc"}));
        let changes = machine.assert_converges("lvm.vg_present", group.clone());
        assert_eq!(changes, json!({"/dev/ubdc": "added to data"}));
        machine.assert_fails("lvm.vg_present", with(&group, json!({"name": "b"})), "part of data");
        machine.assert_fails("lvm.pv_absent", json!({"name": "/dev/ubdc"}), "used by VG data");

        resizing(machine);

        // Neither two groups with one name nor a broken LVM count as an answer.
        machine.sh("umount /mnt; vgchange -an data; vgcreate --devices /dev/ubdd data /dev/ubdd");
        machine.sh("pvscan --cache");
        machine.assert_fails("lvm.vg_absent", json!({"name": "data"}), "more than once");
        assert_calls_return(machine, json!({"lvm.vgdisplay nonesuch": {}}));
        machine.sh("echo '{' >> /etc/lvm/lvm.conf");
        machine.assert_fails("lvm.vg_absent", json!({"name": "data"}), "lvm failed");
        machine.assert_call_fails("lvm.vgdisplay data", "lvm failed");
    });
}

/// Checks that a volume in the group `data` grows and shrinks together with its file system.
fn resizing(machine: &Sandbox) {
    // LVM rounds this size up to 40 MiB.
    let volume = json!({"name": "logs", "vgname": "data", "size": "33M", "stripes": 2});
    machine.assert_converges("lvm.lv_present", volume.clone());
    machine.sh("echo kept > srv/file; mkfs.ext4 -b 1024 -d srv /dev/data/logs");
    let assert_intact_with_mib = |mib: u32| {
        machine.sh(&format!("dumpe2fs -h /dev/data/logs | grep 'Block count: *{}$'", mib * 1024));
        assert_eq!(machine.sh("debugfs -R 'cat file' /dev/data/logs"), "kept");
    };

    let smaller = with(&volume, json!({"size": "24M"}));
    machine.assert_fails("lvm.lv_present", smaller.clone(), "'force' must be True");
    let forced = with(&smaller, json!({"force": true}));
    machine.assert_fails("lvm.lv_present", forced.clone(), "holds ext4");
    for size in ["+8M", "-8M", "100b", "many"] {
        let invalid = with(&forced, json!({"size": size}));
        machine.assert_fails("lvm.lv_present", invalid, "invalid size");
    }
    machine.assert_converges("lvm.lv_present", with(&forced, json!({"resizefs": true})));
    assert_intact_with_mib(24);

    // The next run grows a file system that has stayed behind its volume.
    let larger = with(&volume, json!({"size": "64M", "resizefs": true}));
    machine.sh("mount --bind /bin/false /sbin/resize2fs");
    machine.assert_fails("lvm.lv_present", larger.clone(), "lvm failed");
    machine.sh("umount /sbin/resize2fs; lvs data/logs | grep 64");
    machine.assert_converges("lvm.lv_present", larger);
    assert_intact_with_mib(64);

    machine.sh("mount /dev/data/logs /mnt");
    machine.assert_fails("lvm.lv_absent", json!({"name": "logs", "vgname": "data"}), "in use");
}
