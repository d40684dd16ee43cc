//! A list shows the revision that it names, so a client that lists and then follows the events
//! misses nothing.

use anyhow::ensure;
use saltern_jepsen::real::World;
use saltern_lab::fleet::jobs;
use saltern_wire::api::{JobPage, Submitted};
use std::collections::BTreeSet;

/// Jobs that are submitted while a client lists them; they fit into one page.
const JOBS: usize = 250;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_holds_every_job_up_to_its_revision_while_jobs_are_submitted() -> anyhow::Result<()>
{
    let world = World::up(1, 1).await?;
    let mut writer = world.cluster.client(0);
    let mut reader = world.cluster.client(0);

    let submitting = tokio::spawn(async move {
        let mut acknowledged = Vec::new();
        for _ in 0..JOBS {
            let answer =
                writer.post::<_, Submitted>("/v1/jobs", &jobs::for_all("test.ping", &[])).await?;
            acknowledged.push((answer.revision.0, answer.value.jid));
        }
        anyhow::Ok(acknowledged)
    });

    let mut lists = Vec::new();
    while !submitting.is_finished() {
        let list = reader.get::<JobPage>("/v1/jobs", &format!("limit={JOBS}")).await?;
        lists.push((
            list.revision.0,
            list.value.jobs.iter().map(|job| job.jid).collect::<BTreeSet<_>>(),
        ));
    }

    for (written, jid) in submitting.await?? {
        for (named, listed) in lists.iter().filter(|(named, _)| *named >= written) {
            ensure!(
                listed.contains(&jid),
                "the list of revision {named} lacks the job {jid} of revision {written}"
            );
        }
    }

    Ok(())
}
