//! The driver `libvirt` against a real libvirtd. The guests run in QEMU, but have no operating
//! system.

use super::on_hypervisor;
use crate::driver::{Configure, Driver, DriverError, NewMachine};
use crate::drivers::libvirt::Libvirt;
use crate::testing::{CLUSTER, new_machine, settings};
use saltern_modules::{FunctionError, HostMut, Program};
use saltern_wire::cloud::Instance;
use saltern_wire::{ClusterId, Value};
use serde_json::json;
use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;

/// Starts libvirtd with the domain `base`. It has a file, a volume and a CD, all in one pool.
const START_LIBVIRT: &str = "libvirtd -d
    mkdir -p /pool /var/cache/saltern-minion
    cd /pool
    virsh pool-create-as default dir --target /pool
    yes | head -c 1M | tee cd > data
    qemu-img convert -O qcow2 data system
    virsh define /dev/stdin <<END
<domain type='qemu'><name>base</name><memory>32768</memory><os><type>hvm</type></os><devices>
  <disk><driver type='qcow2'/><source file='/pool/system'/><target dev='vda'/></disk>
  <disk type='volume'><source pool='default' volume='data'/><target dev='vdb'/></disk>
  <disk device='cdrom'><source file='/pool/cd'/><target dev='hda'/></disk>
  <interface type='bridge'><source bridge='br0'/><mac address='52:54:00:00:00:01'/></interface>
</devices></domain>
END";

/// Prints all domains, and all files that the driver could leave behind or damage.
const INVENTORY: &str = "virsh list --all --uuid --name
    find /pool /var/cache/saltern-minion -print -type f -exec cksum {} + | sort";

/// Checks that `web-1` runs with complete disks and with its user data.
const CHECK_COPY: &str = "virsh domstate web-1 | grep running
    virsh dumpxml web-1 | grep '<rng'
    virsh -q domiflist web-1 | grep -v 52:54:00:00:00:01
    for disk in vda vdb; do qemu-img compare -U /pool/data /pool/web-1-*-$disk.qcow2; done
    qemu-img info -U /pool/web-1-*-vda.qcow2 | grep 'virtual size: 2 MiB'
    grep 'the user data' /pool/web-1-*-seed.iso
    test -z \"$(find /pool -name 'web-1-*' ! -perm 600; ls /var/cache/saltern-minion)\"";

#[track_caller]
fn sh(host: &HostMut, script: &str) -> String {
    host.output(&Program::new("sh").args(["-exc", script])).unwrap()
}

fn driver() -> Libvirt {
    Libvirt::configure(&settings(json!({})), Path::new("/unused")).unwrap()
}

fn create(host: &HostMut, name: &str, profile: &Value) -> Result<Instance, DriverError> {
    let machine = NewMachine {
        user_data: Some("the user data".into()),
        island: Some("shop".into()),
        ..new_machine(name)
    };
    driver().create(host, &machine, &driver().profile(&settings(profile.clone()))?)
}

fn destroy_all(host: &HostMut) -> Result<(), DriverError> {
    driver().list(host, CLUSTER)?.iter().try_for_each(|instance| driver().destroy(host, instance))
}

/// Runs `work` as if its process were killed after `count` changes: all later ones are left out.
/// Returns whether `work` has succeeded nevertheless.
fn survives<T>(host: &HostMut, count: u32, work: impl FnOnce() -> Result<T, DriverError>) -> bool {
    let left = Cell::new(count);
    let hook = move || {
        left.set(left.get().checked_sub(1).ok_or(FunctionError::Failed("killed".into()))?);
        Ok(())
    };
    host.with_before_change(Rc::new(hook), work).is_ok()
}

#[test]
fn the_next_attempt_completes_an_interrupted_one_and_no_disk_leaks() {
    on_hypervisor(|host| {
        sh(host, &format!("{START_LIBVIRT}\nvirsh pool-refresh default"));
        let before = sh(host, INVENTORY);
        let profile = json!({"base_domain": "base", "disk_size": 2});

        let changes = (0..50).find(|&count| {
            // An interrupted creation can be destroyed.
            let has_survived = survives(host, count, || create(host, "web-1", &profile));
            destroy_all(host).unwrap();
            assert_eq!(sh(host, INVENTORY), before, "after {count} changes");

            // It can also be completed, and so can an interrupted destruction.
            survives(host, count, || create(host, "web-1", &profile));
            let instance = create(host, "web-1", &profile).unwrap();
            assert_eq!(driver().list(host, CLUSTER).unwrap(), [instance]);
            sh(host, CHECK_COPY);

            survives(host, count, || destroy_all(host));
            destroy_all(host).unwrap();
            assert_eq!(sh(host, INVENTORY), before, "after {count} changes");
            has_survived
        });
        assert!(changes > Some(10), "{changes:?}");
    });
}

#[test]
fn a_copy_that_outlives_its_client_delays_the_next_attempt() {
    on_hypervisor(|host| {
        // This wrapper kills the client, and holds libvirtd's copy for as long as `/hold` exists.
        let wrapper = "#!/bin/sh
            if [ $1 = convert ] && [ -e /hold ]; then
                kill -KILL $(pidof virsh)
                timeout 600 sh -c 'while [ -e /hold ]; do sleep 0.1; done'
            fi
            exec /usr/bin/qemu-img \"$@\"";
        host.write("/usr/local/bin/qemu-img", wrapper, 0o755).unwrap();
        sh(host, &format!("{START_LIBVIRT}\ntouch /hold"));
        let profile = json!({"base_domain": "base", "disk_size": 2});
        assert!(create(host, "web-1", &profile).is_err());

        for result in [create(host, "web-1", &profile).map(drop), destroy_all(host)] {
            assert!(matches!(result, Err(DriverError::Unknown(_))), "{result:?}");
        }
        assert_eq!(driver().list(host, CLUSTER).unwrap()[0].state, "incomplete");

        sh(host, "rm /hold; timeout 60 sh -c 'until virsh pool-refresh default; do sleep 1; done'");
        create(host, "web-1", &profile).unwrap();
        sh(host, CHECK_COPY);
    });
}

#[test]
fn the_domains_and_disks_of_others_are_not_touched() {
    on_hypervisor(|host| {
        sh(host, START_LIBVIRT);
        let before = sh(host, INVENTORY);
        let profile = json!({"base_domain": "base", "clone_strategy": "quick", "disk_size": 2});

        let error = create(host, "base", &profile).unwrap_err().to_string();
        assert!(error.contains("was not created for this machine"), "{error}");
        let instance = create(host, "web-1", &profile).unwrap();
        sh(host, CHECK_COPY);

        // An operator attaches a disk, takes a snapshot, and copies the domain with its metadata.
        sh(
            host,
            "virsh attach-disk web-1 /pool/cd vdz --config --mode readonly
            virsh snapshot-create-as web-1
            virsh dumpxml --inactive web-1 | sed '/<uuid>/d; s/<name>web-1/<name>copy/' |
                virsh define /dev/stdin",
        );
        assert_eq!(driver().list(host, CLUSTER).unwrap(), [instance]);
        assert_eq!(driver().list(host, ClusterId::from_bytes([2; 16])).unwrap(), []);

        destroy_all(host).unwrap();
        sh(host, "virsh undefine copy");
        assert_eq!(sh(host, INVENTORY), before);
    });
}

#[test]
fn a_refused_creation_leaves_nothing() {
    on_hypervisor(|host| {
        assert!(matches!(driver().list(host, CLUSTER), Err(DriverError::Unavailable(_))));
        sh(host, START_LIBVIRT);
        sh(host, "truncate -s 2M /pool/large; virsh pool-refresh default; virsh start base");
        let before = sh(host, INVENTORY);

        for (profile, expected) in [
            (json!({"image": "nonesuch"}), "there is no image nonesuch"),
            (json!({"image": "large", "disk_size": 1}), "set it to at least 2"),
            (json!({"image": "large", "interfaces": [{"network": "a"}]}), "Network not found"),
            (json!({"base_domain": "base"}), "shut it down"),
        ] {
            let error = create(host, "web-1", &profile).unwrap_err();
            assert!(
                matches!(&error, DriverError::Refused(text) if text.contains(expected)),
                "{error:?}"
            );
            assert_eq!(sh(host, INVENTORY), before);
        }
    });
}

#[test]
fn a_forged_header_does_not_copy_a_file_of_the_hypervisor() {
    on_hypervisor(|host| {
        sh(host, START_LIBVIRT);
        sh(host, "qemu-img create -f qcow2 -F raw -b /etc/shadow /pool/data 1M");

        let error = create(host, "web-1", &json!({"base_domain": "base"})).unwrap_err().to_string();
        assert!(error.contains("uses data as a raw disk"), "{error}");
    });
}
