//! The mine workload: minions send increasing numbers to the Salt mine. A minion reads its number
//! from a file at the moment the job runs, so the number never decreases, even if a job runs late.

use super::{WorkloadContext, jobs, stream};
use crate::disk::replace_text;
use crate::real::client_context::{ClientContext, OpOutcome, WriteOutcome};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use saltern_api_types::JobState;
use saltern_api_types::endpoints::{Endpoint, ListMine, ShowJob, SubmitJob};
use saltern_api_types::query::MineQuery;
use saltern_client::Client;
use saltern_history::Op;
use saltern_wait::Wait;
use saltern_wire::mine::MineEntry;
use saltern_wire::target::Target;
use saltern_wire::{JobId, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

/// The mine function name under which the numbers are stored.
pub const FUNCTION: &str = "number";

/// The time to wait for a `mine.send` job. After that its outcome no longer matters, because the
/// next send supersedes it.
const WAIT: Duration = Duration::from_secs(4);

/// Runs the mine client until the run stops. Each step increments one minion's number, has the
/// minion send it to the mine, and reads the numbers of three random minions.
pub(super) async fn run(context: WorkloadContext) {
    let client_context = &context.client_context;
    let mut rng = client_context.rng(stream::MINE);
    let mut counters = vec![0_u64; context.workers.len()];

    // This client keeps one read session across all masters. It passes the revision of each
    // response with the next request.
    let mut session = client_context.client(&mut rng, None);
    while !client_context.stop.is_cancelled() && !counters.is_empty() {
        // The permit keeps a fault injector from pausing the clients in mid-operation.
        let permit = client_context.operation_permit().await;
        let number = rng.random_range(0..counters.len());
        counters[number] += 1;
        let minion = &context.workers[number];
        let counter = counters[number];
        let started_at = client_context.now();
        let outcome = send(client_context, minion, counter, &mut rng).await;
        client_context.record(
            "mine",
            Op::MineSend { minion: minion.clone(), counter },
            outcome,
            started_at,
        );

        // Read either consistently or within the session.
        for _ in 0..3 {
            let minion = &context.workers[rng.random_range(0..context.workers.len())];
            if rng.random_bool(0.5) {
                let mut client =
                    client_context.client_of(rng.random_range(0..client_context.masters()));
                read(client_context, "mine-reads", minion, /* consistent */ true, &mut client)
                    .await;
            } else {
                read(
                    client_context,
                    "mine-session",
                    minion,
                    /* consistent */ false,
                    &mut session,
                )
                .await;
            }
        }

        drop(permit);
        client_context.sleep_random(&mut rng, 50..200).await;
    }
}

/// Writes `counter` to the minion's counter file, and runs a job that sends the file's contents to
/// the mine. Returns `Done` if the minion confirms the send in time, and otherwise `Unknown`.
async fn send(
    client_context: &ClientContext,
    minion: &str,
    counter: u64,
    rng: &mut ChaCha8Rng,
) -> OpOutcome {
    let counter_file = client_context.dir.join(format!("fact-{minion}"));
    if let Err(error) = write_counter_file(&counter_file, counter) {
        tracing::error!(%error, "the fact of {minion} cannot be written");
        return OpOutcome::Unknown;
    }

    let mut job =
        jobs::job_request("mine.send", FUNCTION.into(), &BTreeSet::from([minion.to_owned()]));
    job.arguments.push(format!("cat {}", counter_file.display()).into());
    job.keywords.insert("mine_function".into(), "cmd.run".into());
    let written = client_context.write(rng, SubmitJob.body(&job)).await;
    let WriteOutcome::Done(submitted) = written else { return OpOutcome::Unknown };
    let revision = wait_for_commit(client_context, submitted.value.jid, rng).await;
    revision.map_or(OpOutcome::Unknown, OpOutcome::Done)
}

/// Replaces the file at `path` with `counter` atomically, so that a job never reads a partial
/// number.
fn write_counter_file(path: &Path, counter: u64) -> std::io::Result<()> {
    replace_text(path, &counter.to_string())
}

/// Polls a `mine.send` job until it is done. Returns the revision of the last read if the minion
/// returned `true`, which means that its mine value is committed. Returns `None` for any other
/// result, and after [`WAIT`].
async fn wait_for_commit(
    client_context: &ClientContext,
    jid: JobId,
    rng: &mut ChaCha8Rng,
) -> Option<u64> {
    let mut wait = Wait::new("the end of the job").within(WAIT).every(Duration::from_millis(60));
    loop {
        let mut client = client_context.client(rng, None);
        let response = client_context.read(client.send(ShowJob { jid })).await;
        if let Some(response) =
            response.filter(|response| response.value.summary.state == JobState::Done)
        {
            let returned = response.value.returns.values().next()?;
            return (returned.success && returned.value == Value::Bool(true))
                .then_some(response.log_index.0);
        }
        wait.pause("it is open").await.ok()?;
    }
}

/// Reads the number of `minion` from the mine and records the result in the history. Pauses briefly
/// if the read fails.
async fn read(
    client_context: &ClientContext,
    process: &str,
    minion: &str,
    consistent: bool,
    client: &mut Client,
) {
    let started_at = client_context.now();
    let call = ListMine.query(&MineQuery::new(Target::glob(minion), FUNCTION));
    let call = if consistent { call.consistent() } else { call };
    let response = client_context.read(client.send(call)).await;
    let outcome = response
        .as_ref()
        .map_or(OpOutcome::Refused, |response| OpOutcome::Done(response.log_index.0));
    let counter = response.as_ref().and_then(|response| numbers(&response.value).remove(minion));
    let op = Op::ReadMine { minion: minion.to_owned(), consistent, counter };
    client_context.record(process, op, outcome, started_at);
    if response.is_none() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the number in each mine entry, by minion id. Entries that do not hold a number are
/// skipped.
pub fn numbers(entries: &[MineEntry]) -> BTreeMap<String, u64> {
    let number = |entry: &MineEntry| entry.value.as_str()?.trim().parse().ok();
    entries.iter().filter_map(|entry| Some((entry.minion.to_string(), number(entry)?))).collect()
}
