//! Webhooks keep their secrets and their delivery ids when the cluster's encryption key changes.

use crate::support::backup_steps::{master_command, restore_backup, save_backup};
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::{RealCluster, SETTLE_TIMEOUT, describe_output};
use saltern_wire::Value;

const SECRET: &str = "a-secret-that-outlives-keys";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_outlives_rotations_a_recovery_and_a_restore() -> anyhow::Result<()> {
    let mut test_cluster = RealCluster::start(3, 0).await?;
    let shell = Shell::of(&test_cluster)?;
    let fleet = &test_cluster.cluster.fleet;
    let url = format!("https://{}:{}/hook/ci", fleet.masters[0].address, fleet.ports().api);
    let post = |delivery: &str| {
        shell.retry(&format!(
            "curl -sS --fail-with-body --noproxy '*' --cacert $LAB/master-1/data/ca.pem -d a=1 \
             -H 'Authorization: Bearer {SECRET}' -H 'Idempotency-Key: {delivery}' {url}/{delivery}"
        ))
    };
    let check = |delivery: &str| {
        ensure!(post("first")?.contains("repeated"), "{delivery}: a delivery id was forgotten");
        ensure!(!post(delivery)?.contains("repeated"));
        anyhow::Ok(())
    };

    let create = "saltern event webhook create ci --kind bearer --secret-stdin";
    shell.retry(&format!("echo {SECRET} | {create}"))?;
    post("first")?;

    // A rotation always keeps the latest key. Only the second one drops a key that nothing uses.
    for _ in 0..2 {
        shell.retry("saltern cluster rotate-secrets --yes")?;
    }
    check("rotated")?;

    for number in 0..3 {
        test_cluster.kill_master(number)?;
    }
    recover(&test_cluster)?;
    test_cluster.start_master(0)?;
    test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    check("recovered")?;

    let archive = test_cluster.dir.path().join("backup.archive");
    save_backup(&test_cluster, &[0], &archive)?;
    test_cluster.kill_master(0)?;
    let data = test_cluster.cluster.fleet.masters[0].data();
    move_path(&data, data.with_file_name("former"))?;
    restore_backup(&test_cluster, 0, &archive)?;
    test_cluster.start_master(0)?;
    test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    check("restored")?;

    let tags = shell.run("saltern event list --tag 'salt/netapi/*' | awk 'NR > 1 {print $3}'")?;
    let expected = ["first", "rotated", "recovered", "restored"];
    assert_eq!(tags.replace("salt/netapi/hook/ci/", "").lines().collect::<Vec<_>>(), expected);
    Ok(())
}

/// Runs `saltern-master recover apply` on the first master, which must be stopped.
fn recover(test_cluster: &RealCluster) -> anyhow::Result<()> {
    let planned = master_command(test_cluster, 0, &["recover", "plan"])?;
    let plan = String::from_utf8_lossy(&planned.stdout);
    let report = plan.lines().find_map(|line| line.strip_prefix("report "));
    let report: Value = serde_json::from_str(report.with_context(|| describe_output(&planned))?)?;

    let cluster = report["cluster"].as_str().context("the cluster's id")?;
    let root_key = test_cluster.cluster.fleet.root_key_arguments();
    let mut arguments = vec!["recover", "apply", "--confirm", cluster];
    arguments.extend(root_key.iter().map(String::as_str));
    let applied = master_command(test_cluster, 0, &arguments)?;
    ensure!(applied.status.success(), "{}", describe_output(&applied));
    Ok(())
}
