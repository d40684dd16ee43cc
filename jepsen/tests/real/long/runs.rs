//! State runs and file transfers while masters fail, at full size.

use crate::states::runs::StateLab;
use crate::states::runs::failover::{
    MasterFault, a_transfer_resumes_after_failures, runs_keep_revision_and_pillar,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_100_mb_download_resumes_at_another_master() -> anyhow::Result<()> {
    a_transfer_resumes_after_failures(&mut StateLab::up(3, 1).await?, 100_000_000).await
}

#[tokio::test(flavor = "multi_thread")]
async fn runs_of_320_minions_survive_masters_that_are_killed_frozen_replaced_and_restarted()
-> anyhow::Result<()> {
    let faults = [
        MasterFault::Killed,
        MasterFault::Frozen,
        MasterFault::Replaced,
        MasterFault::RollingRestart,
    ];
    runs_keep_revision_and_pillar(&mut StateLab::up(3, 20).await?, 300, &faults).await
}
