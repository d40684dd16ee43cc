//! The driver `lxc` with a real cluster and real containers. The tutorial on machines is a further
//! test, in which the leader dies.

use crate::support::machine::{Machine, master_addresses, run_with_hypervisor};
use crate::support::namespace;
use crate::support::shell::Shell;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};

/// Creates two containers to clone, and starts the cloud minion. The root of `debian` is the
/// hypervisor's own image, without the services that would manage a whole host.
const PREPARE: &str = r#"
lxc-create -n busybox -t busybox
sed -i /udhcpc/d /var/lib/lxc/busybox/rootfs/etc/init.d/rcS

lxc-copy --snapshot -n busybox -N debian
cd /var/lib/lxc/debian
cat /etc/lxc/default.conf - > config <<END
lxc.include = /usr/share/lxc/config/common.conf
lxc.rootfs.path = overlay:/image:$PWD/overlay/delta
END
mkdir -p overlay/delta/etc/systemd/system
for unit in libvirtd libvirt-guests lxc lxc-net networking systemd-binfmt systemd-sysctl; do
    ln -s /dev/null overlay/delta/etc/systemd/system/$unit.service
done
install -D /dev/null overlay/delta/etc/cloud/cloud-init.disabled

mkdir -p /etc/salt /etc/saltern
echo 'containers: {driver: lxc}' > /etc/salt/cloud.providers
cat > /etc/salt/cloud.profiles <<END
copy: {provider: containers, clone_from: busybox, ip: 10.78.0.21}
debian: {provider: containers, clone_from: debian, snapshot: true, ip: 10.78.0.22}
bare: {provider: containers, template: busybox, deploy: false}
invalid: {extends: bare, lxc_conf: [lxc.no_such_key: 1]}
END
printf 'id: host-1\nmaster: 10.78.0.1\nca_fingerprint: "%s"\n' "$pin" > /etc/saltern/minion.yaml
setsid /opt/saltern-minion run > /var/log/minion.log 2>&1 &
"#;

/// Defines `interrupt PROGRAM WORK`. The next call of that program runs the shell code `WORK`, in
/// which `real` is the call itself, and then kills all processes of its job.
const INTERRUPT: &str = r#"
interrupt() {
    cat > /usr/local/bin/$1 <<END
#!/bin/bash
rm \$0
words=("\$@")
real() { /usr/bin/$1 "\${words[@]}"; }
$2
kill -KILL \$(ps -o pid= --sid \$(ps -o sid= \$\$))
END
    chmod +x /usr/local/bin/$1
}"#;

/// Lists all that is in the directory of the containers, on one line.
const LIST_FILES: &str = "ls -A /var/lib/lxc | xargs";

/// Starts a master, and a hypervisor that is its cloud minion.
async fn start() -> anyhow::Result<(RealCluster, Shell, Machine)> {
    let options = RealClusterOptions {
        masters: 1,
        addresses: master_addresses(1),
        ..RealClusterOptions::default()
    };
    let cluster = RealCluster::start_masters_only(options).await?;
    let shell = Shell::of(&cluster)?;
    let minion = cluster.cluster.fleet.binaries().static_minion();

    let mounts = [format!("-m{}:/opt/saltern-minion", minion.display())];
    let host = Machine::start_hypervisor("host-1", 10, &mounts).await?;
    host.run(&format!("pin={}{PREPARE}", cluster.cluster.ca_fingerprint)).await?;

    shell.run(&format!("strip -o $LAB/static-minion {}", minion.display()))?;
    shell.retry("saltern minion binaries upload $LAB/static-minion")?;
    shell.retry("saltern key accept host-1")?;
    shell.retry("salt host-1 test.ping")?;
    shell.run(r#"saltern config set cloud_minions '["host-1"]'"#)?;
    Ok((cluster, shell, host))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_minion_returns_after_a_stop_and_a_start() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_with_hypervisor("long::lxc::the_minion_returns_after_a_stop_and_a_start");
    }

    let (_cluster, shell, host) = start().await?;
    shell.run("saltern machine create copy web-1 --enrol-timeout 3m")?;
    shell.run("saltern machine create debian web-2 --enrol-timeout 3m")?;
    shell.check_output("saltern machine list", 0, &["10.78.0.21", "10.78.0.22"])?;

    shell.run("saltern machine stop web-1 web-2")?;
    assert_eq!(host.run("lxc-ls --active").await?, "");

    shell.run("saltern machine start web-1 web-2")?;
    shell.retry("command salt web-1 cmd.run 'test $(hostname) = web-1'")?;
    shell.retry("command salt web-2 cmd.run 'systemctl is-active saltern-minion'").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn work_that_is_killed_at_any_step_is_completed() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_with_hypervisor("long::lxc::work_that_is_killed_at_any_step_is_completed");
    }

    let (_cluster, shell, host) = start().await?;
    let interrupt = async |faults: &str, command: &str| {
        host.run(&format!("{INTERRUPT}\n{faults}")).await?;
        shell.run(&format!("saltern machine {command}"))?;
        assert_eq!(host.run("ls /usr/local/bin").await?, "serve", "a fault did not happen");
        anyhow::Ok(())
    };

    // Each attempt gets one step further. The second leaves a configuration without any files.
    let faults = "interrupt lxc-copy :; interrupt rsync :
        interrupt lxc-start real; interrupt lxc-attach :";
    interrupt(faults, "create copy web-1 --enrol-timeout 3m").await?;
    shell.retry("command salt web-1 test.ping")?;
    assert_eq!(host.run(LIST_FILES).await?, "busybox debian web-1");

    // LXC deletes the files of a container in no particular order.
    let faults = "interrupt lxc-stop real
        interrupt lxc-destroy 'cd /var/lib/lxc/web-1; rm -r rootfs saltern-label'";
    interrupt(faults, "destroy web-1 --yes").await?;
    assert_eq!(host.run(LIST_FILES).await?, "busybox debian");
    shell.run("lacks web-1 saltern key list")?;

    // The installation is repeated after the minion has started.
    interrupt("interrupt lxc-attach real", "create copy web-1 --enrol-timeout 3m").await?;
    shell.retry("command salt web-1 test.ping")?;

    // The template calls `touch` in the middle of its work.
    interrupt("interrupt touch :", "create bare web-2").await?;
    assert_eq!(host.run("lxc-attach -n web-2 -- hostname").await?, "web-2");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_without_the_tag_is_never_touched() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_with_hypervisor("long::lxc::a_container_without_the_tag_is_never_touched");
    }

    let (_cluster, shell, host) = start().await?;
    host.run("lxc-copy -n busybox -N taken; lxc-start -n taken").await?;
    shell.check_output("saltern machine create bare taken", 1, &["already exists"])?;
    shell.check_output("saltern machine create invalid broken", 1, &["lxc.no_such_key"])?;

    // An operator copies a machine in two ways, and then replaces it.
    shell.run("saltern machine create bare web-1")?;
    host.run(
        "lxc-stop --kill -n web-1; lxc-copy -n web-1 -N clone; cp -a /var/lib/lxc/{web-1,backup}
        lxc-destroy -n web-1; lxc-copy -n busybox -N web-1; lxc-start -n web-1",
    )
    .await?;

    // Only `web-1` had an instance. Its absence has to be confirmed by a second destruction.
    let destroy_all = "saltern machine destroy taken broken web-1 --yes";
    shell.check_output(destroy_all, 1, &["2 destroyed, 1 failed", "lists no instance"])?;
    shell.run("saltern machine destroy web-1 --yes")?;
    shell.run("saltern machine prune --destroy-unrecorded --yes")?;
    assert_eq!(host.run(LIST_FILES).await?, "backup busybox clone debian taken web-1");
    assert_eq!(host.run("lxc-ls --running | xargs").await?, "taken web-1");
    Ok(())
}
