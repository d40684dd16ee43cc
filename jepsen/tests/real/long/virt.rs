//! A machine of the driver `libvirt`: a QEMU guest that boots Debian with systemd and cloud-init.
//!
//! The guest is emulated, so that the test needs no KVM. Its boot takes minutes.

use crate::support::machine::{Machine, REPOSITORY, master_addresses, run_with_hypervisor};
use crate::support::minion_builds::upload_static_minion;
use crate::support::namespace;
use crate::support::shell::Shell;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};

/// Starts libvirtd with its default network and storage pool, and then the cloud minion.
const PREPARE: &str = r#"
libvirtd -d
virsh net-start default
virsh pool-create-as default dir --target /var/lib/libvirt/images

mkdir -p /etc/salt /etc/saltern
echo 'kvm: {driver: libvirt}' > /etc/salt/cloud.providers
echo 'small: {provider: kvm, image: debian.img, clone_strategy: quick, disk_size: 2048}' \
    > /etc/salt/cloud.profiles
printf 'id: kvm-1\nmaster: 10.78.0.1\nca_fingerprint: "%s"\n' "$pin" > /etc/saltern/minion.yaml
/opt/saltern-minion run > /var/log/minion 2>&1 &"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_boots_enrols_and_is_destroyed() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_with_hypervisor("long::virt::a_guest_boots_enrols_and_is_destroyed");
    }

    let options = RealClusterOptions {
        masters: 1,
        addresses: master_addresses(1),
        ..RealClusterOptions::default()
    };
    let cluster = RealCluster::start_masters_only(options).await?;
    let shell = Shell::of(&cluster)?;
    upload_static_minion(&cluster, &shell)?;

    let mounts = [
        format!("-m{}:/opt/saltern-minion", cluster.cluster.fleet.binaries().minion.display()),
        format!("-m{REPOSITORY}/jepsen/salt/guest-image:/opt/guest-image"),
    ];
    let hypervisor = Machine::start_hypervisor("kvm-1", 10, &mounts).await?;
    hypervisor.run(&format!("pin={}{PREPARE}", cluster.cluster.ca_fingerprint)).await?;
    shell.retry("saltern key accept kvm-1")?;
    shell.retry("salt kvm-1 test.ping")?;
    shell.run("saltern config set cloud_minions '[\"kvm-1\"]'")?;
    shell.run("salt kvm-1 cmd.run '/opt/guest-image /var/lib/libvirt/images/debian.img'")?;

    // The guest has its name from the seed, the disk of the profile, and an address from libvirt.
    shell.run("saltern machine create small web-1")?;
    let facts =
        "hostname; blockdev --getsize64 /dev/vda; cat /sys/class/misc/hw_random/rng_current";
    let answer = shell.retry(&format!("salt web-1 cmd.run 'echo $({facts})'"))?;
    assert!(answer.contains("web-1 2147483648 virtio_rng"), "{answer}");
    shell.check_output("saltern machine list", 0, &["web-1", "192.168.122."])?;

    // A guest with an operating system obeys its power button.
    shell.run("saltern machine stop web-1")?;
    assert_eq!(hypervisor.run("virsh domstate --reason web-1").await?, "shut off (shutdown)");
    shell.run("saltern machine start web-1")?;
    shell.check_output("salt kvm-1 virt.vm_state web-1", 0, &["running"])?;

    shell.run("saltern machine destroy web-1 --yes")?;
    let left = hypervisor.run("virsh list --all --name; ls /var/lib/libvirt/images").await?;
    assert_eq!(left, "debian.img");
    assert!(!shell.run("saltern key list")?.contains("web-1"));
    Ok(())
}
