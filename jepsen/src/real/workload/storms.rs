//! The job burst workload: many jobs for the whole swarm are submitted at once, while the other
//! workloads continue.

use super::{WorkloadContext, jobs, stream};
use futures::future::join_all;
use saltern_history::{ExpectedJob, digest};
use saltern_wire::Value;
use std::collections::BTreeSet;

/// The number of jobs in one burst.
const JOBS: u32 = 12;

/// Submits a burst of concurrent jobs to all swarm minions every few seconds, until the run stops.
pub(super) async fn run(load: WorkloadContext) {
    let site = &load.site;
    let mut rng = site.rng(stream::STORMS);
    let minions: BTreeSet<String> = load.swarm.iter().cloned().collect();
    let mut burst = 0;
    while !site.stop.is_cancelled() && !minions.is_empty() {
        let permit = site.operation_permit().await;
        burst += 1;

        let submissions = (1..=JOBS).map(|number| {
            let load = load.clone();
            let minions = minions.clone();
            async move {
                let mut rng = load.site.rng(stream::STORMS + u64::from(burst * JOBS + number));
                let token = format!("storm-{burst}-{number}");
                let job = jobs::job_request("test.echo", token.clone(), &minions);
                let expect = digest(&Value::String(token.clone()));
                let expected_job =
                    ExpectedJob { pure: true, minions, expect, ttl_ms: jobs::TTL_MS };
                if let Some(jid) =
                    jobs::submit(&load, "storms", &token, &job, expected_job, &mut rng).await
                {
                    load.recent.add(jid);
                }
            }
        });

        join_all(submissions).await;
        drop(permit);
        site.sleep_random(&mut rng, 1_500..3_500).await;
    }
}
