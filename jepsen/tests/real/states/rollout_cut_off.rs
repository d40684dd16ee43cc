//! A rollout with a budget of 1 stops after the first host if its change cuts that host off from
//! the network.
//!
//! ```text
//!   the test's namespace: the master on br0 ─┬─ port0 ══ rollout0, in the namespace of minion-1
//!                                            └─ port1 ══ rollout0, in the namespace of minion-2 …
//! ```

use crate::support::shell::Shell;
use crate::support::{namespace, packet_filter};
use anyhow::{Context, ensure};
use saltern_api_types::KeyView;
use saltern_api_types::endpoints::ListKeys;
use saltern_fleet::process::Process;
use saltern_jepsen::real::{RealCluster, RealClusterOptions};
use saltern_lab::namespaces::tool;
use saltern_model::rollout::{MinionState, RolloutStatus, RolloutView};
use std::net::Ipv4Addr;

/// The full name of the test, which runs itself again inside a network namespace.
const TEST: &str = "states::rollout_cut_off::a_change_that_cuts_its_host_off_reaches_one_host";

/// The address of the master, on the bridge.
const MASTER_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);

/// The number of minions.
const MINIONS: usize = 3;

/// The change. Only the minions' namespaces have an interface of this name.
const SLS: &str = "\
cut-off:
  cmd.run:
    - name: |
        echo {{ grains.id }} >> LAB/applied
        PATH=$PATH:/usr/sbin:/sbin ip link set rollout0 down
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_cuts_its_host_off_reaches_one_host() -> anyhow::Result<()> {
    if !namespace::is_inside() {
        return packet_filter::run_inside(TEST);
    }

    let test_cluster = start_cluster().await?;
    let shell = Shell::of(&test_cluster)?;
    let lab = test_cluster.dir.path();
    std::fs::create_dir(lab.join("salt"))?;
    std::fs::write(lab.join("salt/cut.sls"), SLS.replace("LAB", &lab.to_string_lossy()))?;
    shell.run("saltern files push $LAB/salt")?;
    let plan = shell.run("saltern plan '*' cut -t 120 2>&1 | grep -oP 'saltern apply \\K.*'")?;

    // All minions are in one wave, so only the budget keeps the others from starting.
    let options = "--waves 100% --budget 1 --offline-limit 3s --confirm-within none";
    let start = format!("saltern apply {plan} {options} --yes");
    let stopped = shell.check_output(&format!("{start} -o json"), 1, &["lost"])?;

    let view: RolloutView = serde_json::from_str(&stopped)?;
    let applied = std::fs::read_to_string(lab.join("applied"))?;
    let minions = &view.waves[0].minions;
    let lost = minions.iter().find(|entry| entry.state == MinionState::Lost).context(stopped)?;
    assert_eq!(applied, format!("{}\n", lost.minion));
    assert_eq!(view.summary.status, RolloutStatus::Stopped);
    assert_eq!([view.summary.changed, view.summary.failed], [1, 1]);

    // The host's states did succeed. Its late return must not make the rollout continue.
    let fleet = &test_cluster.cluster.fleet;
    let cut_off = fleet.minions.iter().find(|minion| minion.id == lost.minion.as_str());
    let pid = cut_off.and_then(|minion| minion.process.as_ref()).context("it runs")?.id();
    let network = format!("--net=/proc/{pid}/ns/net");
    tool("nsenter", &[&network, "ip", "link", "set", "rollout0", "up"], "")?;
    shell.retry("salt '*' cmd.run true")?;

    let show = format!("saltern rollout show {}", view.summary.id);
    shell.check_output(
        &show,
        0,
        &["has stopped, because its failure budget is used up: 1 of 3"],
    )?;
    ensure!(std::fs::read_to_string(lab.join("applied"))? == applied, "another host has started");
    Ok(())
}

/// Starts one master on a bridge, and each minion in a network namespace of its own that is
/// connected to that bridge. Returns once all minions respond.
async fn start_cluster() -> anyhow::Result<RealCluster> {
    // A bridge without its own MAC address would change it whenever it gets a port.
    packet_filter::bring_up()?;
    let bridge = format!(
        "ip link add br0 address 02:00:00:00:00:01 type bridge
         ip address add {MASTER_ADDRESS}/24 dev br0
         ip link set br0 up"
    );
    tool("sh", &["-e"], &bridge)?;

    let mut test_cluster = RealCluster::start_masters_only(RealClusterOptions {
        masters: 1,
        minions: MINIONS,
        addresses: vec![MASTER_ADDRESS],
        ..RealClusterOptions::default()
    })
    .await?;

    let cluster = &mut test_cluster.cluster;
    let program = cluster.fleet.binaries().minion.display().to_string();
    let test_pid = std::process::id();
    for number in 0..MINIONS {
        cluster.fleet.write_minion_config(number, &cluster.ca_fingerprint)?;
        let minion = &mut cluster.fleet.minions[number];
        let script = format!(
            "PATH=$PATH:/usr/sbin:/sbin
             ip link set lo up
             ip link add rollout0 type veth peer name port{number} netns {test_pid}
             nsenter --net=/proc/{test_pid}/ns/net ip link set port{number} master br0 up
             ip address add 10.77.0.1{number}/24 dev rollout0
             ip link set rollout0 up
             exec \"$0\" run -c \"$1\""
        );
        let config = minion.config().display().to_string();
        let arguments = ["--net", "sh", "-ec", &script, &program, &config].map(str::to_owned);
        minion.process = Some(Process::start(
            &minion.id,
            "unshare".as_ref(),
            &arguments,
            &minion.dir,
            &minion.environment,
        )?);
    }

    let all_pending = |keys: &Vec<KeyView>| keys.len() == MINIONS;
    cluster.wait(0, "the key of every minion", ListKeys, all_pending).await?;
    cluster.accept_all(0).await?;
    cluster.wait_for_connected(0, MINIONS).await?;
    Ok(test_cluster)
}
