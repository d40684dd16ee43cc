//! Tests of the statistics that minions send.

use super::*;
use saltern_wire::statistics::{
    Row, Schema, Series, SeriesKind, StatisticsReport, StatisticsVerdict,
};

const STORED: Result<CallResponse, CallError> =
    Ok(CallResponse::Statistics(StatisticsVerdict::Done));

/// Returns a call with one row of the series `name`, from a minion whose clock shows 1970.
fn one_row(name: &str) -> Call {
    let schema = Schema { series: vec![Series::new(name, &[], SeriesKind::Gauge)] };
    Call::Statistics(Box::new(StatisticsReport {
        now_ms: 1_000,
        interval_ms: 60_000,
        rows: vec![Row { sampled_ms: 1_000, schema: schema.id(), values: vec![0.5] }],
        schemas: vec![schema],
        problems: Vec::new(),
    }))
}

#[tokio::test(start_paused = true)]
async fn a_row_is_stored_for_the_sessions_minion_without_a_log_entry() {
    let cluster = SessionTestCluster::new(1).await;
    let master = &cluster.masters[0];
    let (mut minion, _) = cluster.join(0, "web-1").await;
    let proposed = master.consensus.proposed_commands().len();

    assert_eq!(minion.call(one_row("load")).await.1, STORED);

    let ordinal = master.consensus.replica().tables().ordinal_of(&id("web-1")).expect("accepted");
    let row = master.sessions.shared.statistics.newest_row(ordinal).expect("read").expect("a row");
    assert_eq!(row.values, [0.5]);
    assert_eq!(master.consensus.proposed_commands().len(), proposed);

    let result = minion.call(one_row("not a name")).await.1;
    assert!(matches!(result, Err(CallError::Invalid(_))), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn statistics_are_shed_while_many_minions_fail_over() {
    let cluster = SessionTestCluster::new(1).await;
    let shared = &cluster.masters[0].sessions.shared;
    let (mut minion, _) = cluster.join(0, "web-1").await;

    shared.failover_priority.begin(1_000, shared.io.clock.monotonic());
    let result = minion.call(one_row("load")).await.1;
    assert!(matches!(result, Err(CallError::Busy { .. })), "{result:?}");
    assert!(shared.statistics.hosts().is_empty());

    for _ in 0..1_000 {
        shared.failover_priority.handle_promoted();
    }
    assert_eq!(minion.call(one_row("load")).await.1, STORED);
}
