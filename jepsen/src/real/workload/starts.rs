//! The oracle of starts: jobs for minions that are processes of their own, each of whose starts
//! appends a line to a file. How often something ran is known from the disk, whatever masters and
//! minions report. Some of the jobs run in batches, and record their ends too.

use super::{Load, jobs, stream};
use crate::real::execution_log;
use rand::RngExt;
use rand::seq::IndexedRandom;
use saltern_history::{JobAsked, digest};
use saltern_lab::fleet::process::MEMBER_VARIABLE;
use saltern_wire::Value;
use saltern_wire::api::Submit;
use saltern_wire::batch::{Batch, BatchSize};
use std::collections::BTreeSet;
use std::path::Path;

/// How many clients.
pub const CLIENTS: u64 = 2;

/// Sizes of what a job returns, in bytes. The largest travels in several parts.
const SIZES: [usize; 8] = [0, 0, 40, 200, 1_000, 4_000, 60_000, 300_000];

/// How long a job takes after it has left its mark, in seconds: some are under way when their
/// minion is struck.
const TAKES: [&str; 4] = ["0", "0", "0.2", "0.6"];

/// The master list of a run that holds an [`execution_log`] for each batched job, named
/// `TOKEN.SIZE`.
pub const BATCH_LOGS: &str = "batches";

/// The size of a batch. A job has at most two minions, so only a batch of one holds a minion back.
const BATCH_SIZE: u32 = 1;

pub(super) async fn run(load: Load, number: u64) {
    let site = &load.site;
    let mut rng = site.rng(stream::STARTS + number);
    let process = format!("starts-{}", number + 1);
    let mut count = 0;
    while !site.stop.is_cancelled() && !load.workers.is_empty() {
        let turn = site.turn().await;
        count += 1;
        let token = format!("{process}-{count}");
        let wanted = rng.random_range(1..=2.min(load.workers.len()));
        let minions: BTreeSet<String> = load.workers.sample(&mut rng, wanted).cloned().collect();
        let size = SIZES.choose(&mut rng).copied().unwrap_or_default();
        let takes = TAKES.choose(&mut rng).copied().unwrap_or("0");

        // A job that changes nothing is run again after a crash, instead of being reported as
        // interrupted.
        let pure = rng.random_bool(0.2);
        let batched = minions.len() > 1 && rng.random_bool(0.5);
        let (mut job, returns) = if pure {
            (jobs::of("test.echo", token.clone(), &minions), token.clone())
        } else {
            let job = script(&site.dir, &token, size, takes, batched, &minions);
            (job, format!("{token} {}", "x".repeat(size)))
        };

        job.batch = batched.then_some(Batch {
            size: BatchSize::Minions(BATCH_SIZE),
            wait_ms: 0,
            failhard: false,
        });

        let asked = JobAsked {
            pure,
            minions,
            expect: digest(&Value::String(returns)),
            ttl_ms: jobs::TTL_MS,
        };

        if let Some(jid) = jobs::submit(&load, &process, &token, &job, asked, &mut rng).await {
            load.recent.add(jid);
            if rng.random_bool(0.3) {
                jobs::wait(&load, &process, jid, &mut rng).await;
            }
        }

        drop(turn);
        site.rest(&mut rng, 150..500).await;
    }
}

/// A job that leaves its mark and returns its token with some filling.
fn script(
    dir: &Path,
    token: &str,
    size: usize,
    takes: &str,
    batched: bool,
    minions: &BTreeSet<String>,
) -> Submit {
    let mark = format!("'{}'/{token}.${MEMBER_VARIABLE}", dir.join("marks").display());
    let mut work = format!("sleep {takes}");
    if batched {
        work = execution_log::record(
            &dir.join(BATCH_LOGS).join(format!("{token}.{BATCH_SIZE}")),
            &work,
        );
    }

    let text = format!(
        ": {token}; echo $$ >>{mark}; {work}; printf '{token} '; \
         head -c {size} /dev/zero | tr '\\0' x"
    );
    jobs::of("cmd.run", text, minions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::real::workload::jobs::token_of;

    #[test]
    fn a_job_names_its_submission() {
        let job = script(
            Path::new("/tmp/a"),
            "starts-1-7",
            10,
            "0",
            true,
            &BTreeSet::from(["minion-1".to_owned()]),
        );
        assert_eq!(token_of(&job.function, &job.arguments).as_deref(), Some("starts-1-7"));
    }
}
