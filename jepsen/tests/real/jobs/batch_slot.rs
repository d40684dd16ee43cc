//! Promise P17 on real processes: a batch of size 1 runs on only one host at a time, even if the
//! first host receives the offer of the slot but its replies are lost.

use crate::support::namespace;
use crate::support::packet_filter;
use anyhow::{Context, ensure};
use saltern_api_types::SubmitJobRequest;
use saltern_fleet::jobs;
use saltern_history::overlap;
use saltern_jepsen::real::{
    RealCluster, RealClusterOptions, SETTLE_TIMEOUT, SLOW_ELECTIONS, execution_log,
};
use saltern_wait::Wait;
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::job::Progress;
use std::path::Path;

/// The full name of the test, which runs itself again inside a network namespace.
const TEST: &str =
    "jobs::batch_slot::a_host_whose_packets_are_dropped_does_not_run_beside_the_next_one";

/// Minion settings with long timeouts. They keep the second minion's session alive on a busy
/// machine, because it cannot open another one while packets are dropped.
const PATIENT_MINIONS: &str = "ping_timeout_ms: 30000\nkeepalive_silence_ms_max: 30000\n";

/// Checks that a batch of size 1 never runs on two minions at once, even if the first one hears the
/// master but cannot answer. A slot is a minion's turn in the batch. The minion must claim it
/// before it starts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_whose_packets_are_dropped_does_not_run_beside_the_next_one() -> anyhow::Result<()> {
    // The packet filter needs a network namespace, so the test runs itself again inside one.
    if !namespace::is_inside() {
        return packet_filter::run_inside(TEST);
    }

    packet_filter::bring_up()?;
    let options = RealClusterOptions {
        masters: 1,
        minions: 2,
        master_extra: SLOW_ELECTIONS.into(),
        minion_extra: PATIENT_MINIONS.into(),
        ..RealClusterOptions::default()
    };

    let test_cluster = RealCluster::start_with(options).await?;
    let mut client = test_cluster.cluster.client(0);

    // A first batch shows which minion gets the first slot.
    let probe = test_cluster.dir.path().join("probe");
    jobs::run(&mut client, &batch_of_one(&probe, "true"), SETTLE_TIMEOUT).await?;
    let order = execution_log::read(&probe)?;
    let [first, second] = &order[..] else {
        anyhow::bail!("expected two executions, found {order:?}")
    };

    let cut_off =
        test_cluster.cluster.fleet.minions.iter().find(|minion| minion.id == first.minion);
    let cut_off =
        cut_off.and_then(|minion| minion.process.as_ref()).context("the first minion runs")?;

    // The command runs for as long as `hold` exists, so a first host that starts it is still
    // running when its slot expires.
    let log = test_cluster.dir.path().join("executions");
    let hold = test_cluster.dir.path().join("hold");
    std::fs::write(&hold, "")?;
    let script = format!("while [ -e '{}' ]; do sleep 0.1; done", hold.display());
    drop_outgoing_packets(cut_off.id(), test_cluster.cluster.fleet.ports().session)?;
    let jid = jobs::submit(
        &mut client,
        &SubmitJobRequest { ttl_ms: Some(5_000), ..batch_of_one(&log, &script) },
    )
    .await?
    .jid;

    // The first host's slot expires and goes to the second host. The two must not overlap.
    Wait::here()
        .until_ok(async || {
            let executions = execution_log::read(&log)?;
            ensure!(
                executions.iter().any(|execution| execution.minion == second.minion),
                "the second host has not started"
            );
            Ok(())
        })
        .await?;
    std::fs::remove_file(&hold)?;

    let executions = Wait::here()
        .until_ok(async || {
            let executions = execution_log::read(&log)?;
            ensure!(
                executions.iter().all(|execution| execution.end > execution.start),
                "still running: {executions:?}"
            );
            Ok(executions)
        })
        .await?;
    overlap::check(&jid.to_string(), 1, &executions)?;

    // Prove that the first host did receive the offer: once its packets get through again, it
    // claims the slot and is denied.
    ensure!(packet_filter::dropped()? > 0, "no packet was dropped");
    packet_filter::heal()?;

    Wait::here()
        .until_ok(async || {
            let minion_log = std::fs::read_to_string(cut_off.log())?;
            ensure!(
                minion_log.contains("batched job not started"),
                "the first host's claim was not denied"
            );
            Ok(())
        })
        .await?;

    let view = jobs::wait(&mut client, jid, SETTLE_TIMEOUT).await?;
    let missing: Vec<_> =
        view.missing.iter().map(|missing| (missing.minion.as_str(), missing.state)).collect();
    assert_eq!(missing, [(first.minion.as_str(), Progress::Expired)]);
    assert_eq!(execution_log::read(&log)?.len(), 1);
    Ok(())
}

/// Builds a job that runs `script` on one minion at a time and records that in `log`.
fn batch_of_one(log: &Path, script: &str) -> SubmitJobRequest {
    let batch = Batch { size: BatchSize::Minions(1), wait_ms: 0, failhard: false, minions_min: 0 };
    SubmitJobRequest {
        batch: Some(batch),
        ..jobs::for_all("cmd.run", &[execution_log::record(log, script).into()])
    }
}

/// Drops the packets that the process `pid` sends on its TCP connections, and every new connection
/// to `session_port`.
///
/// All minions share one address, so a minion's packets can be recognised only by their source
/// ports.
fn drop_outgoing_packets(pid: u32, session_port: u16) -> anyhow::Result<()> {
    let sockets = packet_filter::tool("ss")
        .arg("-Htnp")
        .output()
        .context("cannot run ss: install iproute2")?;
    let sockets = String::from_utf8(sockets.stdout)?;

    let mut rules =
        format!("tcp dport {session_port} tcp flags & (syn | ack) == syn counter drop\n");
    for line in sockets.lines().filter(|line| line.contains(&format!("pid={pid},"))) {
        let local = line.split_whitespace().nth(3).and_then(|address| address.rsplit_once(':'));
        let (address, port) = local.with_context(|| format!("no local address in {line:?}"))?;
        rules += &format!("ip saddr {address} tcp sport {port} counter drop\n");
    }

    packet_filter::drop_arriving(&rules)
}
