//! State runs and file transfers while masters fail, at full size.

use crate::states::runs::Lab;
use crate::states::runs::failover::{
    Fault, a_transfer_goes_on_where_it_was, runs_keep_revision_and_pillar,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_file_of_100_mb_goes_on_at_another_master() -> anyhow::Result<()> {
    a_transfer_goes_on_where_it_was(&mut Lab::up(3, 1).await?, 100_000_000).await
}

#[tokio::test(flavor = "multi_thread")]
async fn runs_of_320_minions_survive_masters_that_are_killed_frozen_replaced_and_restarted()
-> anyhow::Result<()> {
    let faults = [Fault::Killed, Fault::Frozen, Fault::Replaced, Fault::Rolled];
    runs_keep_revision_and_pillar(&mut Lab::up(3, 20).await?, 300, &faults).await
}
