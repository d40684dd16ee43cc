//! The driver `saltify`, from the command line to a host with a real OpenSSH server.

use crate::support::minion_builds::upload_static_minion;
use crate::support::shell::Shell;
use crate::support::ssh_host;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_lab::ssh::{SshHost, System};
use serde_json::json;
use std::fs;

const CREATE: &str = "saltern machine create server web-1";

const DESTROY: &str = "saltern machine destroy web-1 --yes";

/// Starts a cluster whose cloud minion has profiles that lead to `host`.
async fn start_cluster(host: &SshHost) -> anyhow::Result<(RealCluster, Shell)> {
    let access = &host.access;
    let providers = json!({"hosts": {
        "driver": "saltify",
        "ssh_host": access.address.ip(),
        "ssh_port": access.address.port(),
        "key_filename": access.client_key(),
        "known_hosts_file": access.known_hosts(),
    }});
    let profiles = json!({
        "server": {"provider": "hosts", "ssh_username": "deploy", "grains": {"role": "web"}},
        "stranger": {"provider": "hosts", "ssh_username": "unknown"},
        "unprivileged": {"provider": "hosts", "ssh_username": "plain", "sudo": false},
        "misconfigured": {"provider": "hosts", "minion": {"startup_states": "everything"}},
        "bare": {"provider": "hosts", "deploy": false},
    });
    fs::write(access.dir().join("cloud.providers"), providers.to_string())?;
    fs::write(access.dir().join("cloud.profiles"), profiles.to_string())?;

    let minion_extra = format!("cloud_config_dir: {}\n", access.dir().display());
    let options = RealClusterOptions {
        masters: 1,
        minions: 1,
        minion_extra,
        ..RealClusterOptions::default()
    };
    let cluster = RealCluster::start_with(options).await?;
    let shell = Shell::of(&cluster)?;
    shell.run("saltern config set cloud_minions '[\"minion-1\"]'")?;
    Ok((cluster, shell))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_gets_a_minion_and_outlives_its_removal() -> anyhow::Result<()> {
    let host = ssh_host::start("host1", System::Debian)?;
    let (cluster, shell) = start_cluster(&host).await?;
    upload_static_minion(&cluster, &shell)?;

    // The first installation fails after it has marked the host, and the second completes it.
    host.run("mkdir /etc/saltern; echo 'mastr: m1' > /etc/saltern/minion.yaml")?;
    shell.check_output(CREATE, 1, &["configuration would be invalid"])?;
    host.run("echo 'zone: a' > /etc/saltern/minion.yaml")?;
    shell.run(CREATE)?;
    shell.retry("salt web-1 grains.get role | grep -x '    web'")?;

    shell.check_output("saltern machine create server web-2", 1, &["already another machine"])?;
    shell.run("saltern machine destroy web-2 --yes")?;
    shell.check_output("saltern machine stop web-1", 1, &["cannot start or stop"])?;
    shell.run("salt web-1 test.ping")?;
    let pid = host.run("cat /var/lib/saltern/minion/lock")?;

    shell.run(DESTROY)?;

    let left = host.run("find /etc/saltern /usr/local/lib/saltern /var/lib/saltern ! -type d")?;
    assert_eq!(left, "/etc/saltern/minion.yaml");
    shell.retry(&format!("! [ -e {} ]", host.path(&format!("/proc/{pid}")).display()))?;
    assert!(!shell.run("saltern key list && saltern machine list")?.contains("web-"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_is_refused_or_replaced_is_not_changed() -> anyhow::Result<()> {
    let host = ssh_host::start("host1", System::Debian)?;
    let (_cluster, shell) = start_cluster(&host).await?;
    let check_refusal = |profile: &str, reason: &str| {
        shell.check_output(&format!("saltern machine create {profile} {profile}-1"), 1, &[reason])
    };

    check_refusal("server", "saltern minion binaries upload")?;
    shell.run("saltern minion binaries upload /bin/false")?;
    check_refusal("misconfigured", "startup_states")?;
    check_refusal("stranger", "check ssh_username and key_filename")?;

    let known_hosts = fs::read(host.access.known_hosts())?;
    fs::write(host.access.known_hosts(), "")?;
    check_refusal("server", "is unknown or has changed")?;
    fs::write(host.access.known_hosts(), known_hosts)?;
    assert!(!host.log().contains("Accepted"), "{}", host.log());

    check_refusal("unprivileged", "needs root")?;
    host.run("install -D /dev/null /var/lib/saltern/minion/minion.key")?;
    check_refusal("server", "already has a minion")?;
    host.run("rm /var/lib/saltern/minion/minion.key; ! [ -e /etc/saltern ]")?;

    // By the time of the removal, the address leads to another machine.
    shell.run("saltern machine create bare web-1")?;
    host.run("echo other > /etc/saltern/machine")?;
    shell.run(DESTROY)?;
    assert_eq!(host.run("cat /etc/saltern/machine")?, "other");
    Ok(())
}
