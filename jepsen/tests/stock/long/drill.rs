//! A shipped drill runs on a cluster whose only minion is a stock one.

use crate::fleet::StockFleet;
use saltern_api_types::ClusterStatus;
use saltern_api_types::endpoints::ShowClusterStatus;
use saltern_lab::stock::Release;
use serde_json::json;

/// An executor of Salt that runs commands one at a time, and more slowly than a drill submits them.
const EXECUTOR: &str = r#"
import fcntl
import os
import time

def execute(opts, data, func, args, kwargs):
    if data["fun"] == "cmd.run":
        with open(os.path.join(opts["root_dir"], "turn"), "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            time.sleep(0.8)
    return func(*args, **kwargs)
"#;

/// The canary still has a backlog when the drill ends, whose returns must not count as lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_passes_with_a_slow_stock_minion_as_its_canary() -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(3).await?;
    let executors = fleet.dir().join("executors");
    std::fs::create_dir(&executors)?;
    std::fs::write(executors.join("slow.py"), EXECUTOR)?;
    let config =
        json!({"recon_max": 1000, "executor_dirs": [executors], "module_executors": ["slow"]});
    let _minion = fleet.add_minion("web", Release::V3008, config).await?;
    crate::reports::wait_for_masters(&fleet, "web", 3).await?;
    fleet.shell.retry("saltern config set drills_allowed true")?;
    let status: ClusterStatus = fleet.client().send(ShowClusterStatus).await?.value;

    // The command fails if a job is lost or runs twice.
    let report = fleet.shell.run(&format!(
        "saltern drill run minority-isolated --canaries web --confirm {} --reports $LAB/drills",
        status.cluster
    ))?;
    println!("{report}");
    Ok(())
}
