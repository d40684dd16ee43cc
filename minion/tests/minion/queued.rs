//! Tests a starting minion that is offered its queued jobs before its master has proved that the
//! master list is the newest.

use crate::common::{FakeCluster, ORDINAL};
use saltern_wire::crypto::Signed;
use saltern_wire::fanout::Offer;
use saltern_wire::session::{KeyStatus, ToMinion};

#[tokio::test(start_paused = true)]
async fn a_starting_minion_stays_with_a_master_that_offers_hundreds_of_jobs() {
    let mut cluster = FakeCluster::new(&[1]);
    let master = cluster.master(1).await;
    let first = cluster.job("test.ping", vec![]);
    let last = cluster.job("test.ping", vec![]);
    let offer = |job| {
        ToMinion::Offer(Offer { job: Signed::new(job, &master.identity), remaining_ms: 60_000 })
    };
    let accepted = ToMinion::KeyStatus(KeyStatus::Accepted { ordinal: ORDINAL });
    cluster.state().before_proof =
        [vec![accepted], vec![offer(&first); 300], vec![offer(&last)]].concat();
    let dir = tempfile::tempdir().expect("a directory");
    let minion = cluster.minion(cluster.config(dir.path(), &[1]));
    assert!(cluster.outcome(first.jid).await.success);

    master.offer(&last, &master.identity);
    assert!(
        cluster.outcome(last.jid).await.success,
        "a dropped offer must be accepted when it is repeated"
    );
    assert_eq!(cluster.state().attaches, 1);
    minion.stop().await;
}
