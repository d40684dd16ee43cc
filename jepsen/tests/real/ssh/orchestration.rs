//! `ssh: True` in an orchestration, from `salt-run` to a host with a real OpenSSH server.

use super::caller::Caller;
use crate::support::shell::Shell;
use crate::support::ssh_host;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_lab::ssh::System;
use serde_json::json;
use std::fs;

/// The orchestrations in the cluster's state tree.
const FILES: [(&str, &str); 3] = [
    (
        "bootstrap.sls",
        "apply:\n  salt.state: [{tgt: web1}, {ssh: True}, {sls: motd}, \
         {pillar: {greeting: hello}}]\n\
         test.echo:\n  salt.function: [{tgt: 'web*'}, {ssh: True}, {roster: flat}, \
         {arg: [two words]}]\n",
    ),
    ("refused.sls", "test.ping:\n  salt.function: [{tgt: '*'}, {ssh: True}]\n"),
    ("nobody.sls", "apply:\n  salt.state: [{tgt: 'db*'}, {ssh: True}, {sls: motd}]\n"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_orchestration_minion_runs_steps_on_the_hosts_of_its_roster() -> anyhow::Result<()> {
    let host = ssh_host::start("web1", System::Debian)?;
    let reachable = host.access.roster_with("web1", json!({}));
    let stranger = host.access.roster_with("stranger", json!({"user": "unknown"}));
    let caller = Caller::new(&format!("{reachable}{stranger}"))?;
    caller.write("salt/motd.sls", "/etc/motd: {file.managed: [contents_pillar: greeting]}")?;

    let salt_options = json!({"ssh.config_dir": caller.path("etc")});
    let minion_extra = format!("salt_options: {salt_options}\n");
    let options = RealClusterOptions {
        masters: 1,
        minions: 1,
        minion_extra,
        ..RealClusterOptions::default()
    };
    let cluster = RealCluster::start_with(options).await?;
    let shell = Shell::of(&cluster)?;
    let tree = cluster.dir.path().join("tree");
    fs::create_dir(&tree)?;
    for (name, text) in FILES {
        fs::write(tree.join(name), text)?;
    }
    shell.run("saltern files push $LAB/tree")?;

    let bootstrap = "salt-run state.orchestrate bootstrap";
    shell.check_output(bootstrap, 1, &["saltern config set orchestration_minion ID"])?;
    shell.run("saltern config set orchestration_minion minion-1")?;

    host.run("echo old > /etc/motd")?;
    shell.run(&format!("{bootstrap} test=True"))?;
    assert_eq!(host.run("cat /etc/motd")?, "old");

    shell.check_output(bootstrap, 0, &["Updating web1.", "ran on web1.", "two words"])?;
    assert_eq!(host.run("cat /etc/motd")?, "hello");

    let parts = ["failed on minions: stranger", "authentication failed"];
    shell.check_output("salt-run state.orchestrate refused", 1, &parts)?;
    shell.check_output(
        "salt-run state.orchestrate nobody",
        1,
        &["no host in", "roster matches"],
    )?;

    // Without a roster, `web1` must not be taken for an address.
    fs::remove_file(caller.path("etc/roster"))?;
    shell.check_output(bootstrap, 1, &["etc/roster does not exist"])?;
    Ok(())
}
