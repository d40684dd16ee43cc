//! Tests that a list response is complete up to the revision that it reports. A client that lists
//! and then follows the events from that revision therefore misses nothing.

use anyhow::ensure;
use saltern_api_types::endpoints::{Endpoint, ListJobs, SubmitJob};
use saltern_api_types::query::JobListQuery;
use saltern_fleet::jobs;
use saltern_jepsen::real::RealCluster;
use std::collections::BTreeSet;

/// The number of jobs that are submitted while a client lists them. They all fit into one page.
const JOBS: usize = 250;

/// Checks that a job list is as new as the revision (Raft log index) that its response reports,
/// even during concurrent writes. The cluster has one master and one minion.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_holds_every_job_up_to_its_revision_while_jobs_are_submitted() -> anyhow::Result<()>
{
    let test_cluster = RealCluster::start(1, 1).await?;
    let mut writer = test_cluster.cluster.client(0);
    let mut reader = test_cluster.cluster.client(0);

    // Submit jobs in the background, and note the revision at which each was acknowledged.
    let submitting = tokio::spawn(async move {
        let mut acknowledged = Vec::new();
        for _ in 0..JOBS {
            let response = writer.send(SubmitJob.body(&jobs::for_all("test.ping", &[]))).await?;
            acknowledged.push((response.log_index.0, response.value.jid));
        }
        anyhow::Ok(acknowledged)
    });

    // Meanwhile list the jobs repeatedly, and note the revision of each list.
    let mut lists = Vec::new();
    while !submitting.is_finished() {
        let query = JobListQuery { limit: Some(JOBS), ..JobListQuery::default() };
        let list = reader.send(ListJobs.query(&query)).await?;
        lists.push((
            list.log_index.0,
            list.value.jobs.iter().map(|job| job.jid).collect::<BTreeSet<_>>(),
        ));
    }

    // Each job must be in every list whose revision is at least its own.
    for (job_revision, jid) in submitting.await?? {
        for (list_revision, listed) in
            lists.iter().filter(|(list_revision, _)| *list_revision >= job_revision)
        {
            ensure!(
                listed.contains(&jid),
                "the list of revision {list_revision} lacks the job {jid} of revision \
                 {job_revision}"
            );
        }
    }

    Ok(())
}
