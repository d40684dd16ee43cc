//! A master that cannot start prints the reason in one line, exits with the matching code, and
//! leaves no files behind.

use saltern_api_types::ClusterStatus;
use saltern_api_types::endpoints::ShowClusterStatus;
use saltern_consensus::pki::Credentials;
use saltern_fleet::binaries::Binaries;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, describe_output};
use saltern_system::disk::SystemDisk;
use saltern_wait::Wait;
use saltern_wire::master::MasterState;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};

/// Runs `saltern-master` with `arguments` and the configuration file `config`, and returns its
/// output.
fn run_master(arguments: &[&str], config: &Path) -> Output {
    let binaries = Binaries::find().expect("the programs are built");
    // With the timeout, a master that wrongly starts fails the test instead of blocking it.
    let mut command = Command::new("timeout");
    command.arg("60").arg(binaries.master);
    command.args(arguments).arg("-c").arg(config).env("SALTERN_LOG", "off");
    command.output().expect("it starts")
}

/// Asserts that a command exited with `code` and wrote one line to stderr that contains all of
/// `parts`.
fn assert_refused(output: &Output, code: i32, parts: &[&str]) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert_eq!(stderr.trim().lines().count(), 1, "one line: {stderr}");
    for part in parts {
        assert!(stderr.contains(part), "{part:?} is named: {stderr}");
    }
}

/// Checks that a master refuses an invalid configuration with exit code 78 (configuration error),
/// and creates no data directory.
#[test]
fn a_wrong_configuration_is_one_line_and_leaves_no_trace() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let config = dir.path().join("master.yaml");
    let root_key = dir.path().join("root.key").display().to_string();
    let init = ["init", "--root-key", &root_key];

    // Each case is an invalid line and the texts that the error message must contain.
    let cases = [
        ("interfase: 127.0.0.1\n", vec!["interfase", "master.yaml"]),
        ("interface: not-an-address\n", vec!["not-an-address", "master.yaml"]),
        ("publish_port: 99999\n", vec!["99999", "master.yaml"]),
        ("publish_port: 4506\n", vec!["4506", "publish_port"]),
    ];

    for (line, parts) in cases {
        std::fs::write(&config, format!("data_dir: {}\n{line}", data.display())).expect("a file");
        assert_refused(&run_master(&init, &config), 78, &parts);
        assert!(!data.exists(), "{line} left a data directory");
    }

    // A `data_dir` that is a regular file is refused.
    std::fs::write(&config, format!("interface: 127.0.0.1\ndata_dir: {}\n", config.display()))
        .expect("a file");
    assert_refused(&run_master(&init, &config), 78, &["master.yaml"]);

    // So is `run` before `init` or `join`.
    std::fs::write(&config, format!("interface: 127.0.0.1\ndata_dir: {}\n", data.display()))
        .expect("a file");
    assert_refused(&run_master(&["run"], &config), 78, &["init", "join"]);
    assert!(!data.exists(), "run left a data directory");
}

/// Checks that a master names the resource that is in use. It exits with 75 (temporary failure) for
/// its data directory, and with 78 (configuration error) for a port.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_used_port_and_a_used_directory_are_named() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 1,
        ..RealClusterOptions::default()
    })
    .await?;
    let dir = test_cluster.cluster.fleet.masters[0].dir.clone();
    let running = std::fs::read_to_string(dir.join("master.yaml"))?;

    // Start a second master on the same data directory, with other ports.
    let ports = test_cluster.cluster.fleet.ports();
    let mut moved = running.clone();
    for port in [ports.publish, ports.session, ports.mesh, ports.api] {
        moved = moved.replace(&format!("_port: {port}\n"), &format!("_port: {}\n", port + 300));
    }

    let second = dir.join("second.yaml");
    std::fs::write(&second, moved.replace("master.sock", "second.sock"))?;
    assert_refused(&run_master(&["run"], &second), 75, &["data", "in use"]);
    assert!(test_cluster.cluster.fleet.first_dead().is_none(), "the first master goes on");

    // Stop the first master, then occupy each of its ports in turn and try to start it.
    let address = test_cluster.cluster.fleet.masters[0].address;
    test_cluster.kill_master(0)?;
    for port in [ports.publish, ports.session, ports.mesh, ports.api] {
        let taken = TcpListener::bind((address, port))?;
        assert_refused(&run_master(&["run"], &dir.join("master.yaml")), 78, &[&port.to_string()]);
        drop(taken);
    }

    test_cluster.start_master(0)?;
    test_cluster.cluster.wait_for_voters(1).await?;
    Ok(())
}

/// Checks that a master exits with 78 (configuration error) if its address, ports, region or zone
/// differ from its entry in the cluster's signed master list, and that `rejoin` applies the change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_settings_are_refused_with_a_remedy_that_makes_them_take_effect()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 3,
        ..RealClusterOptions::default()
    })
    .await?;

    // The suggested remedy depends on the peers in the master's stored master list, so wait until
    // that list is up to date.
    Wait::here()
        .until_ok(async || {
            let credentials =
                Credentials::load(&SystemDisk, &test_cluster.cluster.fleet.masters[2].data())?;
            let masters = credentials.master_list.verify(&credentials.ca)?.masters.clone();
            anyhow::ensure!(
                masters.iter().all(|master| master.state == MasterState::Active),
                "{masters:?}"
            );
            Ok(())
        })
        .await?;
    test_cluster.kill_master(2)?;

    // Each setting that differs from the master list is refused, with the advice to rejoin.
    let config = test_cluster.cluster.fleet.masters[2].config();
    let address = test_cluster.cluster.fleet.masters[2].address;
    let moved = std::net::Ipv4Addr::from_bits(address.to_bits() + 10).to_string();
    for (flag, value, key) in [
        ("--interface", moved.as_str(), "`advertise: "),
        ("--publish-port", "14505", "`publish_port: "),
        ("--ret-port", "14506", "`ret_port: "),
        ("--mesh-port", "14510", "`mesh_advertise: "),
        ("--api-port", "14511", "`api_port: "),
        ("--region", "south", "`region: local`"),
        ("--zone", "cellar", "`zone: master-3`"),
    ] {
        let parts =
            ["that it joined the cluster with", key, value, "saltern-master rejoin", "--force"];
        assert_refused(&run_master(&["run", flag, value], &config), 78, &parts);
    }

    // Following that advice makes the new address and zone take effect.
    let text = std::fs::read_to_string(&config)?.replace(&address.to_string(), &moved);
    std::fs::write(&config, text.replace("zone: master-3", "zone: cellar"))?;
    let rejoined = run_master(&["rejoin", "--force"], &config);
    assert!(rejoined.status.success(), "{}", describe_output(&rejoined));

    test_cluster.start_master(2)?;
    test_cluster.cluster.wait_for_voters(3).await?;

    let has_moved = |status: &ClusterStatus| {
        status
            .members
            .iter()
            .any(|member| member.zone == "cellar" && member.endpoints.session.host() == moved)
    };

    test_cluster.cluster.wait(0, "the new address and zone", ShowClusterStatus, has_moved).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_directory_of_another_master_is_refused_and_a_lone_master_is_not_sent_to_rejoin()
-> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 1,
        ..RealClusterOptions::default()
    })
    .await?;
    test_cluster.kill_master(0)?;

    let config = test_cluster.cluster.fleet.masters[0].config();
    for command in [&["run"][..], &["rejoin", "--force"], &["recover", "plan"]] {
        let refused = run_master(&[command, &["--id", "m2"]].concat(), &config);
        assert_refused(
            &refused,
            78,
            &["belongs to master master-1", "configured as m2", "`data_dir`"],
        );
    }

    assert_refused(
        &run_master(&["run", "--zone", "cellar"], &config),
        78,
        &["cellar", "join a new master"],
    );

    test_cluster.start_master(0)?;
    Ok(test_cluster.cluster.wait_for_voters(1).await?)
}
