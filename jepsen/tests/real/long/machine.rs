//! A minion that runs as a systemd service on a throwaway machine, which really reboots.

use crate::states::orchestration::{self, show, statuses};
use crate::states::runs::reboot::{finish, start};
use crate::support::machine::{Machine, REPOSITORY, master_addresses, run_in_network};
use crate::support::minion_builds::{broken_minion, other_minion};
use crate::support::namespace;
use crate::support::shell::Shell;
use anyhow::ensure;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_model::automation::orchestration::StepStatus;
use saltern_wait::Wait;
use std::fs;

const SECRET: &str = "correct-horse-battery";
const PILLAR_VALUE: &str = "a-value-of-the-first-pillar";

const TREE: &str = "\
before: {cmd.run: [name: 'cat /proc/sys/kernel/random/boot_id >> /srv/boots']}
reboot: {system.reboot: [onchanges: [cmd: before], timeout: 300]}
after: {cmd.run: [name: 'cat /proc/sys/kernel/random/boot_id >> /srv/boots']}
/run/app.conf: {file.managed: [source: 'salt://app.jinja', template: jinja]}
restart: {cmd.wait: [name: 'touch /srv/restarted', listen: [cmd: before]]}
";

/// Installs the minion. From the second boot on, it starts only once `/srv/go` exists.
const INSTALL: &str = r#"
ln -s /opt/saltern-minion /usr/bin
cp /opt/units/saltern-minion.service /etc/systemd/system
mkdir -p /etc/saltern /etc/systemd/system/saltern-minion.service.d
printf '[Service]\nExecStartPre=sh -c "until [ -e /srv/go ]; do sleep 0.1; done"\n' \
    > /etc/systemd/system/saltern-minion.service.d/wait.conf
printf 'id: web-1\nmaster: [10.78.0.1, 10.78.0.2, 10.78.0.3]\nca_fingerprint: "%s"\n' "$pin" \
    > /etc/saltern/minion.yaml
touch /srv/go
systemctl enable --now saltern-minion
rm /srv/go"#;

/// An orchestration that reboots the machine between two steps, which record its boot id.
const ORCHESTRATION: &str = "\
{% set note = 'cat /proc/sys/kernel/random/boot_id >> /srv/boots' %}
before: {salt.function: [name: cmd.run, tgt: web-1, arg: ['{{ note }}']]}
reboot: {salt.function: [name: system.reboot, tgt: web-1, require: [before]]}
start:
  salt.wait_for_event: [name: 'salt/minion/*/start', id_list: [web-1], require: [reboot]]
after: {salt.function: [name: cmd.run, tgt: web-1, arg: ['{{ note }}'], require: [start]]}
";

/// Starts three masters, and a machine whose minion `web-1` is connected to them.
pub(super) async fn start_cluster_with_machine() -> anyhow::Result<(RealCluster, Shell, Machine)> {
    let options = RealClusterOptions {
        masters: 3,
        addresses: master_addresses(3),
        ..RealClusterOptions::default()
    };
    let cluster = RealCluster::start_masters_only(options).await?;
    let shell = Shell::of(&cluster)?;
    let mounts = [
        format!("-m{}:/opt/saltern-minion", cluster.cluster.fleet.binaries().minion.display()),
        format!("-m{REPOSITORY}/ops/deploy/systemd:/opt/units"),
    ];
    let machine = Machine::start("web-1", 10, &mounts).await?;
    machine.run(&format!("pin={}{INSTALL}", cluster.cluster.ca_fingerprint)).await?;
    shell.retry("saltern key accept web-1")?;
    shell.retry("salt web-1 test.ping")?;
    Ok((cluster, shell, machine))
}

/// Waits until the machine is in its second boot, in which the minion has not started yet.
async fn wait_for_second_boot(machine: &Machine) -> anyhow::Result<()> {
    Wait::here()
        .until_ok(async || {
            ensure!(
                machine.run("echo $MACHINE_BOOT").await? == "2",
                "the machine has not rebooted"
            );
            Ok(())
        })
        .await
}

/// Restarts the minion with a watchdog that is shorter than the trial of a hanging program.
const SHORT_WATCHDOG: &str = r"
touch /srv/go
printf '[Service]\nWatchdogSec=15\n' > /etc/systemd/system/saltern-minion.service.d/watchdog.conf
systemctl daemon-reload
systemctl restart saltern-minion";

/// Prints the properties of the service that a restart by systemd would change.
const SERVICE_STATE: &str = "systemctl show -p MainPID -p NRestarts -p ActiveState saltern-minion";

/// Prints the program that the service runs.
const SERVICE_PROGRAM: &str =
    "readlink /proc/$(systemctl show -p MainPID --value saltern-minion)/exe";

#[tokio::test(flavor = "multi_thread")]
async fn systemd_notices_no_upgrade_and_a_reboot_runs_the_right_program() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_in_network(
            "long::machine::systemd_notices_no_upgrade_and_a_reboot_runs_the_right_program",
            &[],
        );
    }

    let (cluster, shell, machine) = start_cluster_with_machine().await?;
    machine.run(SHORT_WATCHDOG).await?;
    let upgrade = |binary: &std::path::Path, options: &str| {
        format!("saltern minion upgrade web-1 --binary {} {options}", binary.display())
    };

    // A reboot during a trial starts the old program.
    let hanging = broken_minion(cluster.dir.path(), r#"system("touch /srv/trial"); pause();"#)?;
    shell.run(&upgrade(&hanging, "--connect-timeout 10m --async"))?;
    Wait::here().until_ok(async || machine.run("test -e /srv/trial").await).await?;
    machine.reboot().await?;
    shell.retry("salt web-1 test.ping && lacks agent.upgrade saltern job list --active")?;
    assert_eq!(machine.run(SERVICE_PROGRAM).await?, "/opt/saltern-minion");
    let service = machine.run(SERVICE_STATE).await?;

    // The unit would not restart after the codes 0 and 78, and a hang outlasts its watchdog.
    for (body, reason) in [
        ("abort();", "SIGABRT"),
        ("return 0;", "exit status: 0"),
        ("return 78;", "exit status: 78"),
        ("pause();", "did not connect"),
    ] {
        let binary = broken_minion(cluster.dir.path(), body)?;
        shell.check_output(&upgrade(&binary, "--connect-timeout 30s"), 1, &[reason])?;
        assert_eq!(machine.run(SERVICE_STATE).await?, service, "{body}");
    }

    // The new agent feeds the watchdog in its turn, and runs again after a reboot.
    let (binary, id) = other_minion(&cluster)?;
    let uploaded = format!("/var/lib/saltern/minion/programs/{id}/saltern-minion");
    shell.run(&upgrade(&binary, ""))?;
    let last_ping = "systemctl show -p WatchdogTimestampMonotonic --value saltern-minion";
    let earlier_ping = machine.run(last_ping).await?;
    Wait::here()
        .until_ok(async || machine.run(&format!("[ $({last_ping}) != {earlier_ping} ]")).await)
        .await?;
    assert_eq!(machine.run(SERVICE_STATE).await?, service);
    assert_eq!(machine.run(SERVICE_PROGRAM).await?, uploaded);

    machine.reboot().await?;
    shell.retry("salt web-1 test.ping")?;
    assert_eq!(machine.run(SERVICE_PROGRAM).await?, uploaded);

    // A package that installs another program wins over the upload.
    let package = "cp --remove-destination /opt/saltern-minion /usr/bin/saltern-minion
        echo >> /usr/bin/saltern-minion
        systemctl restart saltern-minion";
    machine.run(package).await?;
    assert_eq!(machine.run(SERVICE_PROGRAM).await?, "/usr/bin/saltern-minion");
    machine.run(&format!("test ! -e {uploaded}")).await?;
    shell.retry("salt web-1 test.ping").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_continues_after_its_own_reboot_and_no_other() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_in_network(
            "long::machine::a_run_continues_after_its_own_reboot_and_no_other",
            &[],
        );
    }

    let (mut cluster, shell, machine) = start_cluster_with_machine().await?;

    shell.run("mkdir $LAB/salt $LAB/pillar")?;
    let lab = cluster.dir.path().to_owned();
    let write = |path: &str, text: &str| fs::write(lab.join(path), text);
    write("salt/app.sls", TREE)?;
    write("salt/app.jinja", "first {{ pillar.value }} {{ pillar.password }}")?;
    write(
        "salt/slow.sls",
        "early: test.succeed_with_changes\nslow: {cmd.run: [name: 'touch /srv/slow; sleep 600']}",
    )?;
    write("pillar/top.sls", "base: {'*': [app]}")?;
    write("pillar/app.sls", &format!("value: {PILLAR_VALUE}\npassword: {{{{ secret('app') }}}}"))?;
    shell.retry(&format!("printf {SECRET} | saltern secret set app --minion web-1"))?;
    let push = "saltern files push $LAB/salt && saltern files push $LAB/pillar --pillar";
    shell.retry(push)?;

    let command = start(&shell, "web-1 state.apply app")?;
    wait_for_second_boot(&machine).await?;
    machine.run("ls /var/lib/saltern/minion/jobs/*.sealed").await?;
    let search = format!("grep -rlF -e {SECRET} -e {PILLAR_VALUE} /var /etc /root || true");
    assert_eq!(machine.run(&search).await?, "");

    // The files and the pillar change, and a master dies, while the host is away.
    write("salt/app.jinja", "second")?;
    write("salt/app.sls", "other: test.nop")?;
    write("pillar/app.sls", "value: second\npassword: second")?;
    shell.retry(push)?;
    cluster.kill_master(2)?;
    machine.run("touch /srv/go").await?;

    let states = finish(command)?;
    let ids = ["before", "reboot", "after", "/run/app.conf", "restart", "listener_restart"];
    assert_eq!(states.results(), ids.map(|id| (id, true)));
    assert_eq!(machine.run("cat /run/app.conf").await?, format!("first {PILLAR_VALUE} {SECRET}"));
    assert_eq!(machine.run("uniq /srv/boots | wc -l; wc -l < /srv/boots").await?, "2\n2");
    machine.run("test -e /srv/restarted; ! ls /var/lib/saltern/minion/jobs/*.sealed").await?;

    // A reboot that the run has not requested interrupts it.
    let jid = shell.start_job("web-1 state.apply slow")?;
    Wait::here().until_ok(async || machine.run("test -e /srv/slow").await).await?;
    machine.reboot().await?;
    shell.retry(&format!("saltern job show {jid} -o json | grep '\"interrupted\"'")).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orchestration_reboots_its_host_and_waits_for_the_start() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return run_in_network(
            "long::machine::an_orchestration_reboots_its_host_and_waits_for_the_start",
            &[],
        );
    }

    let (mut cluster, shell, machine) = start_cluster_with_machine().await?;
    orchestration::push(&shell, &[("reboot.sls", ORCHESTRATION)])?;
    let jid = shell.run("saltern orchestration start reboot --async")?;

    // The start event of the first boot does not end the wait.
    wait_for_second_boot(&machine).await?;
    let view = show(&shell, &jid)?;
    ensure!(statuses(&view).last() == Some(&StepStatus::Pending), "{view:#?}");
    ensure!(view.steps.iter().any(|step| step.waits_for.is_some()), "{view:#?}");

    // The leader dies while the host is away.
    let leader = cluster.leader(0).await?;
    cluster.kill_master(leader)?;
    machine.run("touch /srv/go").await?;

    shell.run(&format!("saltern orchestration follow {jid}"))?;
    assert_eq!(statuses(&show(&shell, &jid)?), [StepStatus::Succeeded; 4]);
    assert_eq!(machine.run("uniq /srv/boots | wc -l; wc -l < /srv/boots").await?, "2\n2");
    assert_eq!(machine.run("echo $MACHINE_BOOT").await?, "2");
    Ok(())
}
