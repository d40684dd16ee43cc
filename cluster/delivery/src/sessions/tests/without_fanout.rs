//! A minion that cannot reach the fan-out gets jobs and keepalives through its session.

use super::jobs::is_offer;
use super::*;
use saltern_wait::Wait;
use saltern_wire::agent::AgentReport;

/// The size of the test fleet, large enough that a job for all minions is published on the fan-out.
const MINIONS: usize = 40;

/// Starts one master with a fleet that has been attached for a few seconds. Periodic re-offers of
/// jobs are too rare to occur during a test.
async fn fleet() -> (SessionTestCluster, Vec<Minion>) {
    let cluster = SessionTestCluster::with_settings(
        1,
        Settings { offer_again_ms: 600_000, ..Settings::default() },
    )
    .await;
    let mut minions = Vec::new();
    for number in 0..MINIONS {
        minions.push(cluster.join(0, &format!("web-{number}")).await.0);
    }
    tokio::time::sleep(Duration::from_secs(4)).await;
    (cluster, minions)
}

/// Builds an agent report. A `fanout_error` means that the minion cannot reach the fan-out.
fn report(fanout_error: Option<&str>) -> ToMaster {
    ToMaster::Report(AgentReport {
        number: 1,
        fanout_error: fanout_error.map(str::to_owned),
        ..AgentReport::default()
    })
}

fn is_keepalive(message: &ToMinion) -> bool {
    matches!(message, ToMinion::Keepalive(_))
}

/// Checks the fallback for a minion that cannot reach the fan-out, the master's broadcast channel.
/// Wide jobs (those with many targets) and keepalives are normally broadcast. This minion must get
/// them through its own session instead.
///
/// `report` builds the message in which a minion reports its fan-out error, or `None` for success.
#[tokio::test(start_paused = true)]
async fn wide_jobs_go_through_the_session_until_the_minion_reaches_the_fanout() {
    let (cluster, mut minions) = fleet().await;
    let moment = Duration::from_millis(100);
    let ttl_ms = 600_000;

    // When the minion reports a fan-out error, the master sends a keepalive at once and offers the
    // missed job.
    let missed = cluster.submit(0, "*", ttl_ms).await;
    assert!(minions[0].receives_none(moment, is_offer).await, "the job went over the fan-out");

    minions[0].send(report(Some("refused"))).await;
    assert!(!minions[0].receives_none(moment, is_keepalive).await);
    assert_eq!(
        minions[0].wait_for_offer().await.job.decode_unverified().expect("readable").jid,
        missed
    );
    assert_eq!(
        cluster.masters[0].presence.where_is(&id("web-0")).fanout_error.as_deref(),
        Some("refused")
    );

    // Later jobs and keepalives also go through the session, but only for this minion.
    cluster.submit(0, "*", ttl_ms).await;
    assert!(!minions[0].receives_none(moment, is_offer).await);
    assert!(!minions[0].receives_none(Duration::from_secs(6), is_keepalive).await);
    assert!(
        minions[1]
            .receives_none(moment, |message| is_offer(message) || is_keepalive(message))
            .await
    );

    // Once the minion reaches the fan-out again, the session no longer carries them. The ping makes
    // sure that the master has processed the report.
    minions[0].send(report(None)).await;
    minions[0].ping().await;
    cluster.submit(0, "*", ttl_ms).await;
    assert!(
        minions[0]
            .receives_none(Duration::from_secs(6), |message| is_offer(message)
                || is_keepalive(message))
            .await
    );
}

#[tokio::test(start_paused = true)]
async fn repeated_reports_do_not_make_the_master_repeat_its_offers() {
    let (cluster, mut minions) = fleet().await;
    cluster.submit(0, "*", 600_000).await;
    minions[0].send(report(Some("refused"))).await;
    minions[0].wait_for_offer().await;

    minions[0].send(report(None)).await;
    minions[0].send(report(Some("refused again"))).await;

    assert!(minions[0].receives_none(Duration::from_secs(2), is_offer).await);
}

#[tokio::test(start_paused = true)]
async fn a_minion_that_leaves_is_no_longer_counted() {
    let cluster = SessionTestCluster::new(1).await;
    let roster = cluster.masters[0].sessions.roster();
    let (mut minion, _) = cluster.join(0, "web-1").await;
    minion.send(report(Some("refused"))).await;
    Wait::new("the report").assert(|| roster.without_fanout().len() == 1).await;

    drop(minion);

    Wait::new("the end of the session").assert(|| roster.without_fanout().is_empty()).await;
}
