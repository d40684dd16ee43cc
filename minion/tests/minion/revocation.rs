//! Tests of a key deletion by `saltutil.revoke_auth` that is still pending when the minion
//! restarts.

use crate::common::{FakeCluster, ORDINAL};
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
