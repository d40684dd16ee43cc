//! Bursts: many jobs for the whole swarm at one moment, while everything else goes on.

use super::{Load, jobs, stream};
use futures::future::join_all;
use saltern_history::{JobAsked, digest};
use saltern_wire::Value;
use std::collections::BTreeSet;

/// Jobs of one burst.
const JOBS: u32 = 12;

pub(super) async fn run(load: Load) {
    let site = &load.site;
    let mut rng = site.rng(stream::STORMS);
    let all: BTreeSet<String> = load.swarm.iter().cloned().collect();
    let mut burst = 0;
    while !site.stop.is_cancelled() && !all.is_empty() {
        let turn = site.turn().await;
        burst += 1;

        let submissions = (1..=JOBS).map(|number| {
            let load = load.clone();
            let all = all.clone();
            async move {
                let mut rng = load.site.rng(stream::STORMS + u64::from(burst * JOBS + number));
                let token = format!("storm-{burst}-{number}");
                let job = jobs::of("test.echo", token.clone(), &all);
                let expect = digest(&Value::String(token.clone()));
                let asked = JobAsked { pure: true, minions: all, expect, ttl_ms: jobs::TTL_MS };
                if let Some(jid) =
                    jobs::submit(&load, "storms", &token, &job, asked, &mut rng).await
                {
                    load.recent.add(jid);
                }
            }
        });

        join_all(submissions).await;
        drop(turn);
        site.rest(&mut rng, 1_500..3_500).await;
    }
}
