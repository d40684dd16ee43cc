//! A black-holed master, whose connections stay open: a drill holds back every message between it
//! and the others, its minions among them. That needs no root, and it ends with the drill's lease
//! at the latest.

use super::testbed::{MASTERS, Testbed};
use anyhow::Context;
use saltern_wire::Value;
use saltern_wire::api::drill::{Direction, DrillRequest, DrillView, Fault, LEASE_MS_MAX};

/// The drill's id.
const DRILL: &str = "bench";

/// Cuts the master `number` off.
pub async fn cut(testbed: &Testbed, number: usize) -> anyhow::Result<()> {
    testbed
        .cluster
        .client(number)
        .put::<_, Value>("/v1/config/drills_allowed", &serde_json::json!(true))
        .await?;
    let others = (0..MASTERS).filter(|other| *other != number);
    let peers = others.map(|other| testbed.cluster.fleet.masters[other].name.clone()).collect();
    let fault = Fault::Cut { peers, direction: Direction::Both, minions: true };

    let drill = DRILL.to_owned();
    let title = "a black-holed master".to_owned();
    ask(
        testbed,
        number,
        &DrillRequest::Begin { drill: drill.clone(), title, lease_ms: LEASE_MS_MAX },
    )
    .await?;
    ask(testbed, number, &DrillRequest::Inject { drill, fault, duration_ms: LEASE_MS_MAX }).await
}

/// Lets everything through again.
pub async fn heal(testbed: &Testbed, number: usize) -> anyhow::Result<()> {
    ask(testbed, number, &DrillRequest::End { drill: DRILL.to_owned() }).await
}

async fn ask(testbed: &Testbed, number: usize, request: &DrillRequest) -> anyhow::Result<()> {
    let mut client = testbed.cluster.client(number);
    client
        .post::<_, DrillView>("/v1/drill", request)
        .await
        .context("the master takes no part in a drill")?;
    Ok(())
}
