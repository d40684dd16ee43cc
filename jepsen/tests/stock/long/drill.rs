//! A shipped drill runs on a cluster whose only minion is a stock one.

use crate::fleet::StockFleet;
use saltern_api_types::ClusterStatus;
use saltern_api_types::endpoints::ShowClusterStatus;
use saltern_lab::stock::Release;
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drill_passes_with_a_stock_minion_as_its_canary() -> anyhow::Result<()> {
    let mut fleet = StockFleet::start(3).await?;
    let _minion = fleet.add_minion("web", Release::V3008, json!({"recon_max": 1000})).await?;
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
