//! `saltern minion install` on hosts without systemd. `long::install` has the tests with systemd.

use crate::support::shell::{Shell, check_command_output};
use crate::support::ssh_host;
use anyhow::ensure;
use rustix::process::{Pid, Signal, kill_process};
use saltern_jepsen::real::RealCluster;
use saltern_lab::ssh::{SshHost, System};
use saltern_wait::Wait;
use serde_json::{Value, json};
use std::fs;
use std::process::{Child, Stdio};

/// The command without its target. The time limit is generous, for a busy machine.
const INSTALL: &str =
    "saltern minion install --roster-file $LAB/roster --without-systemd --connect-timeout 5m";

/// The same command, with an address at which no master listens and without a time limit.
const INSTALL_WITHOUT_MASTER: &str =
    "saltern minion install --roster-file $LAB/roster --without-systemd --master 127.0.0.1:1";

const PROGRAM: &str = "/usr/local/lib/saltern/bin/saltern-minion";

const PRINT_AGENT_PID: &str = "cat /var/lib/saltern/minion/lock";

/// Starts one master, and a shell that has `roster` in `$LAB/roster`.
async fn start_cluster(roster: &str) -> anyhow::Result<(RealCluster, Shell)> {
    let cluster = RealCluster::start(1, 0).await?;
    let shell = Shell::of(&cluster)?;
    fs::write(cluster.dir.path().join("roster"), roster)?;
    Ok((cluster, shell))
}

/// Starts `line` so that the child is the command itself.
fn spawn(shell: &Shell, line: &str) -> anyhow::Result<Child> {
    let mut command = shell.command(&format!("exec {line}"));
    Ok(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
}

/// Waits until the shell script `condition` succeeds on `host`.
async fn wait_on_host(host: &SshHost, condition: &str) -> anyhow::Result<()> {
    Wait::here().until_ok(async || host.run(condition).map(drop)).await
}

/// Fails if the cluster has an enrolment token, or if `host` keeps one.
async fn check_that_no_token_is_left(shell: &Shell, host: &SshHost) -> anyhow::Result<()> {
    let tokens: Value = serde_json::from_str(&shell.run("saltern key enrolment list -o json")?)?;
    ensure!(tokens == json!([]), "tokens are left: {tokens}");
    wait_on_host(host, "[ -d /etc/saltern ] && ! grep -r sle_ /etc/saltern").await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_run_enrols_hosts_and_a_second_upgrades_where_needed() -> anyhow::Result<()> {
    let debian = ssh_host::start("web1", System::Debian)?;
    let busybox = ssh_host::start("box1", System::BusyBox)?;
    let entry = json!({"user": "deploy", "sudo": true, "grains": {"role": "web"}});
    let roster = debian.access.roster_with("web-1", entry) + &busybox.access.roster();
    let (_cluster, shell) = start_cluster(&roster).await?;
    let install = format!("{INSTALL} '*'");

    let parts = ["web-1: installed", "Hosts: 2 installed.", "nothing starts the agent after"];
    let output = shell.command(&install).output()?;
    check_command_output("install", &output, 0, &parts)?;
    let progress = String::from_utf8(output.stderr)?;
    assert!(progress.ends_with("  installed\n2 of 2 done, 0 failed\n"), "{progress}");

    shell.check_output("salt web-1 grains.get role", 0, &["    web"])?;
    shell.run("salt box1 test.ping")?;
    check_that_no_token_is_left(&shell, &debian).await?;
    debian.run("/usr/local/lib/saltern/bin/salt-call --local test.ping")?;

    // One host gets another build, which still runs because ELF ignores trailing bytes.
    let debian_pid = debian.run(PRINT_AGENT_PID)?;
    let busybox_pid = busybox.run(PRINT_AGENT_PID)?;
    let hash = debian.run(&format!("sha256sum {PROGRAM}"))?;
    debian.run(&format!("cp -p {PROGRAM} /tmp/old; echo >> /tmp/old; mv /tmp/old {PROGRAM}"))?;

    shell.check_output(&install, 0, &["box1: unchanged", "web-1: upgraded"])?;

    assert_eq!(debian.run(&format!("sha256sum {PROGRAM}"))?, hash);
    assert_ne!(debian.run(PRINT_AGENT_PID)?, debian_pid);
    assert_eq!(busybox.run(PRINT_AGENT_PID)?, busybox_pid);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_host_stays_as_it_was() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let roster = host.access.roster() + &host.access.roster_with("plain", json!({"user": "plain"}));
    let (_cluster, shell) = start_cluster(&roster).await?;

    // Each host has its own reason.
    let reasons = ["needs root; log in as root", "does not run systemd", "Hosts: 2 failed."];
    shell.check_output("saltern minion install --roster-file $LAB/roster '*'", 1, &reasons)?;

    shell.run("saltern token create eve --role viewer > $LAB/viewer")?;
    let as_viewer = format!("{INSTALL} web1 --token-file $LAB/viewer");
    shell.check_output(&as_viewer, 1, &["cannot create an enrolment token: "])?;

    host.run("! [ -e /etc/saltern ] && ! [ -e /usr/local/lib/saltern ]")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_is_listed_twice_gets_only_one_id() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::BusyBox)?;
    let roster = host.access.roster() + &host.access.roster_with("alias", json!({}));
    let (_cluster, shell) = start_cluster(&roster).await?;

    let parts = ["the host is already the minion ", "Hosts: 1 installed, 1 failed."];
    shell.check_output(&format!("{INSTALL} '*'"), 1, &parts)?;

    shell.run("salt '*' test.ping")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_attached_host_keeps_its_key_and_no_other_host_gets_its_id() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let (cluster, shell) = start_cluster(&host.access.roster()).await?;
    shell.run("saltern ssh attach --once --roster-file $LAB/roster web1")?;
    let key = shell.run("saltern key show web1")?;

    shell.check_output(&format!("{INSTALL} web1"), 0, &["web1: installed"])?;
    assert_eq!(shell.run("saltern key show web1")?, key);

    // The host needs no token any more, but the ping needs a permission.
    shell.run("saltern token create eve --role viewer > $LAB/viewer")?;
    let as_viewer = format!("{INSTALL} web1 --token-file $LAB/viewer");
    shell.check_output(&as_viewer, 1, &["the agent was started, but cannot be pinged"])?;

    let other = ssh_host::start("web1", System::BusyBox)?;
    fs::write(cluster.dir.path().join("roster"), other.access.roster())?;
    shell.check_output(&format!("{INSTALL} web1"), 1, &["the cluster has another key for"])?;
    other.run("! [ -e /etc/saltern ]")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_minion_fails_with_its_log_and_loses_its_token() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let (_cluster, shell) = start_cluster(&host.access.roster()).await?;

    // An interruption revokes the token, and so does the time limit.
    let command = spawn(&shell, &format!("{INSTALL_WITHOUT_MASTER} --connect-timeout 10m web1"))?;
    wait_on_host(&host, "grep -q 127.0.0.1:1 /var/log/saltern-minion.log").await?;
    kill_process(Pid::from_child(&command), Signal::TERM)?;
    let output = command.wait_with_output()?;
    check_command_output("install", &output, 143, &["was interrupted before this host was done"])?;
    check_that_no_token_is_left(&shell, &host).await?;

    let impatient = format!("{INSTALL_WITHOUT_MASTER} --connect-timeout 1s web1");
    let parts = ["the agent was started, but did not answer within", "    log: ", "127.0.0.1:1"];
    shell.check_output(&impatient, 1, &parts)?;
    check_that_no_token_is_left(&shell, &host).await?;

    shell.check_output(&format!("{INSTALL} web1"), 0, &["web1: configured"])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_that_does_not_start_and_a_lost_connection_are_reported() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let (_cluster, shell) = start_cluster(&host.access.roster()).await?;
    let set_packaged_program = |code: &str| {
        let path = "/usr/bin/saltern-minion";
        host.run(&format!("printf '#!/bin/sh\\n{code}\\n' > {path}; chmod 755 {path}"))
    };

    set_packaged_program("echo out of order >&2; exit 3")?;
    let parts = ["cannot start the agent: it ended with", "log: out of order"];
    shell.check_output(&format!("{INSTALL} web1"), 1, &parts)?;
    check_that_no_token_is_left(&shell, &host).await?;

    set_packaged_program("touch /tmp/started; sleep 600")?;
    let command = spawn(&shell, &format!("{INSTALL} web1"))?;
    wait_on_host(&host, "[ -e /tmp/started ]").await?;
    host.kill_sessions()?;
    let output = command.wait_with_output()?;
    check_command_output("install", &output, 1, &["the connection to the host was lost"])?;
    Ok(())
}
