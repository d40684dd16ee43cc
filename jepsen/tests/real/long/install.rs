//! `saltern minion install` on a throwaway machine with systemd.

use crate::support::machine::{Machine, REPOSITORY, master_addresses, run_in_network};
use crate::support::namespace;
use crate::support::shell::Shell;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use std::fs;

const INSTALL: &str = "saltern minion install --roster-file $LAB/roster --connect-timeout 5m web-1";

const PRINT_PID: &str = "systemctl show --property MainPID --value saltern-minion";

/// Puts the program and the unit where the package has them.
const ADD_PACKAGE: &str = "\
cp /opt/saltern-minion /usr/bin
cp /opt/units/saltern-minion.service /lib/systemd/system
systemctl daemon-reload";

#[tokio::test(flavor = "multi_thread")]
async fn the_service_survives_a_reboot_and_gives_way_to_a_package() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_in_network(
            "long::install::the_service_survives_a_reboot_and_gives_way_to_a_package",
            &["openssh-server"],
        );
    }

    let options = RealClusterOptions {
        masters: 1,
        addresses: master_addresses(1),
        ..RealClusterOptions::default()
    };
    let cluster = RealCluster::start_masters_only(options).await?;
    let shell = Shell::of(&cluster)?;
    let mounts = [
        format!("-m{}:/opt/saltern-minion", cluster.cluster.fleet.binaries().minion.display()),
        format!("-m{REPOSITORY}/ops/deploy/systemd:/opt/units"),
    ];
    let machine = Machine::start("web-1", 10, &mounts).await?;
    let access = machine.start_sshd().await?;
    fs::write(cluster.dir.path().join("roster"), access.roster())?;
    shell.retry("saltern key list --consistent")?;

    shell.check_output(INSTALL, 0, &["web-1: installed"])?;

    // A second run leaves the agent alone, unless it is stopped.
    let pid = machine.run(PRINT_PID).await?;
    shell.check_output(INSTALL, 0, &["web-1: unchanged"])?;
    assert_eq!(machine.run(PRINT_PID).await?, pid);
    machine.run("systemctl disable --now saltern-minion").await?;
    shell.check_output(INSTALL, 0, &["web-1: configured"])?;

    machine.reboot().await?;
    shell.retry("salt web-1 test.ping")?;

    // The package's program stays as it is, and hands over to the one that the command brings.
    machine.run(&format!("{ADD_PACKAGE}\nsystemctl start ssh")).await?;
    shell.check_output(INSTALL, 0, &["web-1: upgraded"])?;
    machine.run("cmp /opt/saltern-minion /usr/bin/saltern-minion").await?;
    let running = machine.run(&format!("readlink /proc/$({PRINT_PID})/exe")).await?;
    assert!(running.starts_with("/var/lib/saltern/minion/programs/"), "{running}");
    let unit = machine.run("systemctl show --property FragmentPath saltern-minion").await?;
    assert!(unit.ends_with("/lib/systemd/system/saltern-minion.service"), "{unit}");

    machine.reboot().await?;
    shell.retry("salt web-1 test.ping")?;
    Ok(())
}
