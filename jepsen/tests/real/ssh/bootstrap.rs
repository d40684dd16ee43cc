//! The script of `saltern key enrolment token --script`, and the downloads that the masters serve
//! for it. `long::cloud_init` tests the same with cloud-init and systemd.

use crate::support::minion_builds::upload_static_minion;
use crate::support::shell::Shell;
use crate::support::ssh_host;
use saltern_api::download::CONNECTIONS_MAX;
use saltern_api_types::endpoints::{Endpoint, ListBinaries};
use saltern_jepsen::real::RealCluster;
use saltern_lab::ssh::System;
use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const INSTALL: &str = "sh -s < /tmp/script 2>&1";

const PRINT_AGENT_PID: &str = "cat /var/lib/saltern/minion/lock";

fn session_address(cluster: &RealCluster) -> SocketAddr {
    let fleet = &cluster.cluster.fleet;
    (fleet.masters[0].address, fleet.ports().session).into()
}

/// Answers each request with a script that leaves a trace if it is run.
async fn serve_forgery(listener: TcpListener) -> std::io::Result<()> {
    loop {
        let (mut stream, _) = listener.accept().await?;
        if stream.read(&mut [0; 4096]).await? > 0 {
            stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n#!/bin/sh\ntouch /forged\n").await?;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_script_passes_over_a_dead_and_a_forged_master() -> anyhow::Result<()> {
    let cluster = RealCluster::start(1, 0).await?;
    let shell = Shell::of(&cluster)?;
    upload_static_minion(&cluster, &shell)?;
    let forger = TcpListener::bind("127.0.0.1:0").await?;
    let masters = format!("127.0.0.1:1,{},{}", forger.local_addr()?, session_address(&cluster));
    tokio::spawn(serve_forgery(forger));
    let script = shell.run(&format!(
        "saltern key enrolment token 'web*' --uses 2 --script --master {masters} \
         --grain 'role=$(id) é'"
    ))?;

    // One host has curl, and the other has only the wget of BusyBox.
    for (name, system) in [("web1", System::Debian), ("web2", System::BusyBox)] {
        let host = ssh_host::start(name, system)?;
        fs::write(host.path("/tmp/script"), format!("{script}\n"))?;

        let output = host.run(INSTALL)?;

        assert!(output.contains("cannot download http://127.0.0.1:1/"), "{output}");
        assert!(output.contains("has the wrong SHA-256"), "{output}");
        assert!(!output.contains("sle_"), "{output}");
        shell.retry(&format!("salt {name} grains.get role | grep -F '$(id) é'"))?;
        host.run(
            "! [ -e /forged ] && ! grep -r sle_ /var/log && ! ls -d /usr/local/lib/saltern-*",
        )?;

        // A repetition must not interrupt the agent.
        let pid = host.run(PRINT_AGENT_PID)?;
        host.run(INSTALL)?;
        assert_eq!(host.run(PRINT_AGENT_PID)?, pid);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_binary_only_an_image_with_the_minion_gets_a_token() -> anyhow::Result<()> {
    let cluster = RealCluster::start(1, 0).await?;
    let shell = Shell::of(&cluster)?;

    let remedy = ["saltern minion binaries upload"];
    shell.check_output("saltern key enrolment token web1 --cloud-init", 64, &remedy)?;
    shell.check_output("saltern key enrolment token web1 --highstate", 64, &["--cloud-init"])?;
    assert_eq!(shell.run("saltern key enrolment list -o json")?, "[]");

    let host = ssh_host::start("web1", System::Debian)?;
    fs::copy(
        cluster.cluster.fleet.binaries().static_minion(),
        host.path("/usr/bin/saltern-minion"),
    )?;
    let script = shell.run("saltern key enrolment token web1 --script --preinstalled")?;
    fs::write(host.path("/tmp/script"), format!("{script}\n"))?;
    host.run(INSTALL)?;
    shell.retry("salt web1 test.ping")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_gets_only_binaries_and_only_half_of_the_connections() -> anyhow::Result<()> {
    let cluster = RealCluster::start(1, 0).await?;
    let shell = Shell::of(&cluster)?;
    shell.retry("saltern minion binaries upload /bin/sh")?;
    let address = session_address(&cluster);
    let curl = format!("curl -fsS --noproxy '*' http://{address}");
    let download = format!("{curl}/minion/$(sha256sum < /bin/sh | cut -c -64)");

    for path in [ListBinaries::PATH, "/livez", "/minion/base", &format!("/minion/{:064}", 0)] {
        shell.check_output(&format!("{curl}{path}"), 22, &["404"])?;
    }

    // A few spare connections make up for a slot that curl may hold meanwhile.
    let mut unfinished = Vec::new();
    for _ in 0..CONNECTIONS_MAX / 2 + 4 {
        let mut stream = TcpStream::connect(address)?;
        stream.write_all(b"GET /")?;
        unfinished.push(stream);
    }
    shell.retry(&format!("! {download} -o /dev/null"))?;
    shell.run(&format!("{download} --interface 127.0.0.77 | cmp - /bin/sh"))?;

    drop(unfinished);
    shell.retry(&format!("{download} | cmp - /bin/sh"))?;
    Ok(())
}
