//! Tests of a key deletion by `saltutil.revoke_auth` that is still pending when the minion
//! restarts, or that fails at first.

use crate::common::{FakeCluster, ORDINAL};
use saltern_wait::Wait;
use saltern_wire::session::CallError;
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn a_restarted_minion_deletes_only_the_key_that_its_marker_names_and_only_once() {
    let cluster = FakeCluster::new(&[1]);
    let _master = cluster.master(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let marker = dir.path().join("revocation");
    cluster.minion(cluster.config(dir.path(), &[1])).stop().await;

    for (marked, deletions) in [(Some(ORDINAL.0 + 1), 0), (Some(ORDINAL.0), 1), (None, 1)] {
        if let Some(ordinal) = marked {
            std::fs::write(&marker, ordinal.to_string()).expect("written");
        }

        let minion = cluster.minion(cluster.config(dir.path(), &[1]));
        tokio::time::sleep(Duration::from_secs(90)).await;
        minion.stop().await;

        assert_eq!(cluster.state().key_deletions, deletions, "{marked:?}");
        assert_eq!(marker.exists(), deletions == 0, "{marked:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deferred_deletion_is_retried_until_it_succeeds() {
    for error in [CallError::NoQuorum, CallError::Invalid("the disk is full".into())] {
        let cluster = FakeCluster::new(&[1]);
        let _master = cluster.master(1).await;
        let dir = tempfile::tempdir().expect("a directory");
        let marker = dir.path().join("revocation");
        cluster.minion(cluster.config(dir.path(), &[1])).stop().await;
        std::fs::write(&marker, ORDINAL.0.to_string()).expect("written");
        cluster.state().key_deletion_error = Some(error);

        // A second id shows that the first call has failed for good.
        let minion = cluster.minion(cluster.config(dir.path(), &[1]));
        let retried = cluster.wait_for("a second attempt", |state| {
            (state.failed_key_deletions.len() > 1).then_some(())
        });
        retried.await;
        cluster.state().key_deletion_error = None;

        let wait = Wait::new("the removal of the marker").within(Duration::from_secs(120));
        wait.assert_some(|| (!marker.exists()).then_some(())).await;
        assert_eq!(cluster.state().key_deletions, 1);
        minion.stop().await;
    }
}
