//! The job burst workload: many jobs for the whole swarm are submitted at once, while the other
//! workloads continue.

use super::{WorkloadContext, jobs, stream};
use futures::future::join_all;
use saltern_history::{ExpectedJob, digest};
use saltern_wire::Value;
use std::collections::BTreeSet;

/// The number of jobs in one burst.
const JOBS: u32 = 12;

/// Submits a burst of concurrent jobs to all simulated minions every few seconds, until the test
/// run stops.
pub(super) async fn run(context: WorkloadContext) {
    let client_context = &context.client_context;
    let mut rng = client_context.rng(stream::STORMS);
    let minions: BTreeSet<String> = context.swarm.iter().cloned().collect();
    let mut burst = 0;
    while !client_context.stop.is_cancelled() && !minions.is_empty() {
        // The permit keeps a fault injector from pausing the clients in mid-operation.
        let permit = client_context.operation_permit().await;
        burst += 1;

        // Each job echoes its unique token, and has a random stream of its own. It is pure, that
        // is, safe to run twice.
        let submissions = (1..=JOBS).map(|number| {
            let context = context.clone();
            let minions = minions.clone();
            async move {
                let mut rng =
                    context.client_context.rng(stream::STORMS + u64::from(burst * JOBS + number));
                let token = format!("storm-{burst}-{number}");
                let job = jobs::job_request("test.echo", token.clone(), &minions);
                let expect = digest(&Value::String(token.clone()));
                let expected_job =
                    ExpectedJob { pure: true, minions, expect, ttl_ms: jobs::TTL_MS };
                if let Some(jid) =
                    jobs::submit(&context, "storms", &token, &job, expected_job, &mut rng).await
                {
                    context.recent.add(jid);
                }
            }
        });

        join_all(submissions).await;
        drop(permit);
        client_context.sleep_random(&mut rng, 1_500..3_500).await;
    }
}
