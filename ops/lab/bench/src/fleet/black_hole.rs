//! Black-holes a master: its connections stay open, but no message gets through.
//!
//! The benchmark starts a drill on the master, which is Saltern's built-in fault injection. The
//! drill blocks all messages between the master and its peers and minions. This needs no root
//! privileges, and the cut ends at the latest when the drill's lease expires.

use super::testbed::{MASTERS, Testbed};
use anyhow::Context;
use saltern_api_types::drill::{Direction, DrillRequest, Fault, LEASE_MS_MAX};
use saltern_api_types::endpoints::{ChangeSetting, Endpoint, PerformDrillStep};

/// The id of the drill (a fault-injection session on a master) that the benchmark starts.
const DRILL: &str = "bench";

/// Cuts the master with index `number` off from the other masters and from its minions, by starting
/// a drill (a fault-injection session) on it.
///
/// Fails if the master does not accept the drill.
pub async fn cut(testbed: &Testbed, number: usize) -> anyhow::Result<()> {
    testbed
        .cluster
        .client(number)
        .send(ChangeSetting { name: "drills_allowed".into() }.body(&serde_json::json!(true)))
        .await?;
    let others = (0..MASTERS).filter(|other| *other != number);
    let peers = others.map(|other| testbed.cluster.fleet.masters[other].name.clone()).collect();
    let fault = Fault::Cut { peers, direction: Direction::Both, minions: true };

    let drill = DRILL.to_owned();
    let title = "a black-holed master".to_owned();
    send_drill_request(
        testbed,
        number,
        &DrillRequest::Begin { drill: drill.clone(), title, lease_ms: LEASE_MS_MAX },
    )
    .await?;
    send_drill_request(
        testbed,
        number,
        &DrillRequest::Inject { drill, fault, duration_ms: LEASE_MS_MAX },
    )
    .await
}

/// Reconnects the master with index `number` to the other masters and its minions, by ending the
/// drill (fault-injection session) that cut it off.
///
/// Fails if the request to end the drill fails.
pub async fn heal(testbed: &Testbed, number: usize) -> anyhow::Result<()> {
    send_drill_request(testbed, number, &DrillRequest::End { drill: DRILL.to_owned() }).await
}

async fn send_drill_request(
    testbed: &Testbed,
    number: usize,
    request: &DrillRequest,
) -> anyhow::Result<()> {
    let mut client = testbed.cluster.client(number);
    client
        .send(PerformDrillStep.body(request))
        .await
        .context("the master takes no part in a drill")?;
    Ok(())
}
