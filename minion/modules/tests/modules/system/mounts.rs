//! Tests of the `mount.*` functions and states that read the kernel's tables or edit fstab.

use super::{assert_calls_return, host};
use crate::files::sandbox::with;
use serde_json::json;

#[test]
fn the_kernels_tables_are_reported_in_salts_form() {
    let host = host(
        "Debian",
        r#"mkdir -p proc/self; echo '/dev/loop0 /a ext4 rw,noatime 0 0' > proc/self/mounts
        echo '9 1 7:0 / /a rw shared:1 - ext4 /dev/loop0 rw,x' > proc/self/mountinfo
        echo 'echo /image on /a type ext4' > usr/bin/mount
        echo "echo '/dev/loop0: LABEL=\"b c\" UUID=\"AB\"'" > usr/bin/blkid; chmod +x usr/bin/*
        printf '# own\na none swap sw\nb none swap sw,pri=1 0 0\n' > etc/fstab"#,
    );
    let swap = |device, options| -> serde_json::Value {
        json!({"device": device, "fstype": "swap", "opts": options, "dump": "0", "pass": "0"})
    };
    assert_calls_return(
        &host,
        json!({
            "mount.active": {"/a": {
                "device": "/dev/loop0",
                "alt_device": "/image",
                "fstype": "ext4",
                "opts": ["rw", "noatime"],
            }},
            "mount.is_mounted /a": true,
            "mount.is_mounted /b": false,
            "mount.umount /b": "/b does not have anything mounted",
            "mount.get_mount_from_path /etc/fstab": "/",
            "mount.fstab": {"none": swap("a", vec!["sw"]), "none_": swap("b", vec!["sw", "pri=1"])},
        }),
    );

    let mount = &host.call("mount.active extended=True")["/a"];
    assert_eq!(
        [&mount["major"], &mount["device_uuid"], &mount["device_label"]],
        ["7", "ab", "b c"]
    );
}

#[test]
fn an_fstab_entry_is_added_changed_and_removed() {
    let host = host("Debian", "echo 'echo 12-34' > usr/bin/blkid; chmod +x usr/bin/blkid");
    let entry = json!({"name": "/dev/a", "fs_file": "/a/", "mount_by": "uuid"});
    let present = with(&entry, json!({"fs_vfstype": "xfs", "mount": false}));
    assert_eq!(host.assert_converges("mount.fstab_present", present.clone())["persist"], "new");

    let changed = with(&present, json!({"fs_mntops": ["ro", "nofail"], "fs_passno": 2}));
    host.assert_in_sync("mount.fstab_present", with(&changed, json!({"not_change": true})));
    assert_eq!(host.assert_converges("mount.fstab_present", changed)["persist"], "change");
    assert_eq!(host.sh("cat etc/fstab"), "UUID=12-34\t\t/a\txfs\tro,nofail\t0 2");

    host.assert_in_sync("mount.fstab_absent", json!({"name": "/dev/b", "fs_file": "/a"}));
    host.assert_converges("mount.fstab_absent", entry);

    for (call, expected) in [
        ("mount.set_fstab /b b ext4 test=True", json!("new")),
        ("mount.set_fstab /b b ext4", json!("new")),
        ("mount.set_fstab /b b ext4", json!("present")),
        ("mount.rm_fstab /b b", json!(true)),
        ("mount.fstab", json!({})),
    ] {
        assert_eq!(host.call(call), expected, "{call}");
    }

    host.sh("echo 'exit 2' > usr/bin/blkid");
    host.assert_fails_unchanged("mount.fstab_present", present, "cannot be converted to uuid");
}

/// Scripts stand for `swapon` and `swapoff`, because swap space belongs to the whole machine.
#[test]
fn swap_space_is_activated_before_it_is_listed_in_fstab() {
    let host = host(
        "Debian",
        r#"mkdir proc; echo Filename > proc/swaps; touch swap; ln -s swap link
        echo "[ \$1 = /link ] && echo '/swap file 8 0 -2' >> $PWD/proc/swaps" > usr/bin/swapon
        echo "echo Filename > $PWD/proc/swaps" > usr/bin/swapoff; chmod +x usr/bin/*"#,
    );
    host.assert_fails_unchanged("mount.swap", json!({"name": "/other"}), "exit code 1");

    let stats = json!({"type": "file", "size": "8", "used": "0", "priority": "-2"});
    let changes = host.assert_converges("mount.swap", json!({"name": "/link"}));
    assert_eq!(changes, with(&stats, json!({"persist": "new"})));
    assert_eq!(host.sh("cat etc/fstab"), "/link\t\tnone\tswap\tdefaults\t0 0");

    assert_eq!(host.call("mount.swaps"), json!({"/swap": stats}));
    assert_eq!(host.call("mount.swapoff /link"), true);
    assert_eq!(host.call("mount.swapon /link"), json!({"stats": stats, "new": true}));
}
