//! The workload that counts job executions. Its jobs run on real minion processes and append a line
//! to a marker file each time they start. The files show how often a job ran, whatever masters and
//! minions report. Some jobs run in batches and also record when they finish.

use super::{WorkloadContext, jobs, stream};
use crate::real::execution_log;
use rand::RngExt;
use rand::seq::IndexedRandom;
use saltern_api_types::SubmitJobRequest;
use saltern_fleet::process::MEMBER_VARIABLE;
use saltern_history::{ExpectedJob, digest};
use saltern_wire::Value;
use saltern_wire::batch::{Batch, BatchSize};
use std::collections::BTreeSet;
use std::path::Path;

/// The number of clients that submit jobs.
pub const CLIENTS: u64 = 2;

/// The sizes of a job's output, in bytes. The largest return is sent in several parts.
const SIZES: [usize; 8] = [0, 0, 40, 200, 1_000, 4_000, 60_000, 300_000];

/// The times for which a job sleeps after it has recorded its start, in seconds. The sleep means
/// that some jobs are still running when a fault hits their minion.
const SLEEP_SECONDS: [&str; 4] = ["0", "0", "0.2", "0.6"];

/// The subdirectory of the run's directory that holds an [`execution_log`] for each batched job.
/// Each file is named `TOKEN.SIZE`, after the text that identifies the job and its batch size.
pub const BATCH_LOGS: &str = "batches";

/// The batch size of batched jobs. A job has at most two minions, so only a batch size of one makes
/// a minion wait.
const BATCH_SIZE: u32 = 1;

/// Runs one client until the run stops. Each operation submits a job to one or two minion processes
/// and sometimes waits for the returns. Most jobs record each of their starts on disk.
pub(super) async fn run(context: WorkloadContext, number: u64) {
    let client_context = &context.client_context;
    let mut rng = client_context.rng(stream::STARTS + number);
    let process = format!("starts-{}", number + 1);
    let mut count = 0;
    while !client_context.stop.is_cancelled() && !context.workers.is_empty() {
        // The permit keeps a fault injector from pausing the clients in mid-operation. The token is
        // a unique label by which the checkers recognize the job.
        let permit = client_context.operation_permit().await;
        count += 1;
        let token = format!("{process}-{count}");
        let minion_count = rng.random_range(1..=2.min(context.workers.len()));
        let minions: BTreeSet<String> =
            context.workers.sample(&mut rng, minion_count).cloned().collect();
        let output_bytes = SIZES.choose(&mut rng).copied().unwrap_or_default();
        let sleep_seconds = SLEEP_SECONDS.choose(&mut rng).copied().unwrap_or("0");

        // Some jobs are pure (free of side effects). After a crash, a pure job is run again instead
        // of being reported as interrupted.
        let pure = rng.random_bool(0.2);
        let batched = minions.len() > 1 && rng.random_bool(0.5);
        let (mut job, expected_output) = if pure {
            (jobs::job_request("test.echo", token.clone(), &minions), token.clone())
        } else {
            let job = marker_job(
                &client_context.dir,
                &token,
                output_bytes,
                sleep_seconds,
                batched,
                &minions,
            );

            // `cmd.run` strips the space after the token if no filler follows it.
            (job, format!("{token} {}", "x".repeat(output_bytes)).trim_end().to_owned())
        };

        job.batch = batched.then_some(Batch {
            size: BatchSize::Minions(BATCH_SIZE),
            wait_ms: 0,
            failhard: false,
            minions_min: 0,
        });

        let expected_job = ExpectedJob {
            pure,
            minions,
            expect: digest(&Value::String(expected_output)),
            ttl_ms: jobs::TTL_MS,
        };

        if let Some(jid) =
            jobs::submit(&context, &process, &token, &job, expected_job, &mut rng).await
        {
            context.recent.add(jid);
            if rng.random_bool(0.3) {
                jobs::wait(&context, &process, jid, &mut rng).await;
            }
        }

        drop(permit);
        client_context.sleep_random(&mut rng, 150..500).await;
    }
}

/// Builds a `cmd.run` job that appends a line to its marker file in `dir`, sleeps, and prints
/// `token` followed by `size` filler bytes. A `batched` job also logs the start and end of its
/// sleep.
fn marker_job(
    dir: &Path,
    token: &str,
    size: usize,
    sleep_seconds: &str,
    batched: bool,
    minions: &BTreeSet<String>,
) -> SubmitJobRequest {
    let marker_file = format!("'{}'/{token}.${MEMBER_VARIABLE}", dir.join("marks").display());
    let mut work = format!("sleep {sleep_seconds}");
    if batched {
        work = execution_log::record(
            &dir.join(BATCH_LOGS).join(format!("{token}.{BATCH_SIZE}")),
            &work,
        );
    }

    let command_line = format!(
        ": {token}; echo $$ >>{marker_file}; {work}; printf '{token} '; \
         head -c {size} /dev/zero | tr '\\0' x"
    );
    jobs::job_request("cmd.run", command_line, minions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::real::workload::jobs::token_of;

    #[test]
    fn the_token_can_be_read_back_from_a_job() {
        let job = marker_job(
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
