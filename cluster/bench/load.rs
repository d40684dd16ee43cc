//! Simulated writers and minions that put load on the Raft log from inside a master.

use crate::job_pool::{for_job, outcome, parts};
use crate::request::{Bench, into_object};
use crate::tally::Tally;
use anyhow::Context;
use saltern_consensus::handle::{ProposeError, ProposeRequest};
use saltern_delivery::inbox::InboxCaller;
use saltern_store::command::{Command, KeyCommand, MineCommand};
use saltern_wire::cast;
use saltern_wire::crypto::Identity;
use saltern_wire::io::draw;
use saltern_wire::job::{ReturnPart, ReturnVerdict};
use saltern_wire::limits::RETURN_BYTES_MAX;
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::session::CallError;
use saltern_wire::{JobId, MinionId, Ordinal, Value};
use serde_json::{Map, json};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

/// The size of a write's payload, in bytes.
const PAYLOAD_BYTES: usize = 256;

/// The size of one return in [`fill`], in bytes. This is typical for the result of `pkg.list`.
const FILL_BYTES: usize = 32 * 1024;

/// The number of minions that send returns concurrently in [`fill`]. Together their returns fit
/// into the inbox, the master's queue of returns that wait for a Raft commit.
const FILLERS: u32 = 128;

/// The number of minions that send returns of the maximum size concurrently. More would overflow
/// the master's queue of uncommitted returns and be refused.
const LARGE_SENDERS: u32 = 2;

/// The time limit for one attempt to hand a job return to the master and get it committed.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause before a refused call is retried.
const REFUSED_PAUSE: Duration = Duration::from_millis(5);

/// The counter in the stamps of mine values. Together with the current time, it makes every write
/// newer than the last, even after a restart.
static COUNTER: AtomicU64 = AtomicU64::new(0);

/// Builds one benchmark write: a new mine value for the minion with the zero-based index `writer`.
/// [`prepare`] must have created that minion.
pub fn mine_write(bench: &Bench, writer: u32) -> Command {
    let counter = COUNTER.fetch_add(1, Ordering::Relaxed);
    let minion = Ordinal(1 + writer);
    let stamp = MineStamp { incarnation: bench.io.clock.wall_unix_micros(), counter };
    let value = Some(Value::String("x".repeat(PAYLOAD_BYTES)));
    let reports = vec![MineReport { function: "bench".into(), value, stamp }.into()];
    Command::Mine(MineCommand::Report { minion, reports })
}

/// Enrolls minions until `desired` are accepted, and returns their number as `minions`. The
/// benchmark's cluster accepts every key automatically.
///
/// Fails if a key submission is rejected or cannot be committed.
pub async fn prepare(bench: &Bench, desired: u32) -> anyhow::Result<Map<String, Value>> {
    let entropy = Arc::clone(&bench.io.entropy);
    let existing = accepted_count(bench);
    let mut enrolling = JoinSet::new();
    for number in existing..desired {
        let identity = Identity::from_seed(draw(&*entropy));
        let minion: MinionId = format!("bench-{number}").parse().context("a name")?;
        let command = Command::Key(KeyCommand::Submit {
            minion,
            public_key: identity.public_key(),
            source: None,
        });

        // Submit all keys concurrently, retrying while the leader is busy.
        let consensus = bench.consensus.clone();
        enrolling.spawn(async move {
            loop {
                match consensus.propose(ProposeRequest::control(command.clone())).await {
                    Ok(committed) => {
                        return committed.applied.map(drop).map_err(anyhow::Error::from);
                    }
                    Err(ProposeError::Busy) => tokio::time::sleep(REFUSED_PAUSE).await,
                    Err(error) => return Err(error.into()),
                }
            }
        });
    }

    while let Some(enrolled) = enrolling.join_next().await {
        enrolled??;
    }

    Ok(into_object(json!({ "minions": accepted_count(bench) })))
}

/// Returns the number of accepted minions.
fn accepted_count(bench: &Bench) -> u32 {
    cast::saturating::<u32>(bench.consensus.tables().accepted_ordinals().len())
}

/// Measures writes that each take their own log entry, from `writers` concurrent writers for
/// `duration`. Returns their count and latencies.
///
/// Fails on any error other than a busy leader or a missing quorum.
pub async fn single(
    bench: &Bench,
    writers: u32,
    duration: Duration,
) -> anyhow::Result<Map<String, Value>> {
    let write = |bench: Bench, writer: u32| async move {
        let written =
            bench.consensus.propose(ProposeRequest::control(mine_write(&bench, writer))).await;
        match written {
            Ok(committed) => committed.applied.map(|_| true).map_err(anyhow::Error::from),
            Err(ProposeError::Busy | ProposeError::NoQuorum) => Ok(false),
            Err(error) => Err(error.into()),
        }
    };
    run_writers(bench, writers, duration, write).await
}

/// Measures small job returns, several of which the master batches into one Raft log entry. For
/// `duration`, each of `writers` minions waits for its return to be committed before it sends the
/// next. Returns their count and latencies.
///
/// Fails if a job cannot be opened or a return is rejected.
pub async fn batched(
    bench: &Bench,
    writers: u32,
    duration: Duration,
) -> anyhow::Result<Map<String, Value>> {
    let small = Arc::new(parts(&outcome(PAYLOAD_BYTES, &*bench.io.entropy))?);
    let write = move |bench: Bench, _: u32| {
        let small = Arc::clone(&small);
        async move {
            let (jid, ordinal) = bench.job_pool.take().await?;
            send_return(&bench, ordinal, for_job(&small, jid)).await.map(|refused| refused == 0)
        }
    };
    run_writers(bench, writers, duration, write).await
}

/// Opens one job for all minions and measures how long it takes to commit all of their returns,
/// sent at once.
///
/// Fails if the job cannot be opened or a return is rejected.
pub async fn returns_of_one_job(bench: &Bench) -> anyhow::Result<Map<String, Value>> {
    let (jid, minions) = bench.job_pool.open().await?;
    let small = Arc::new(parts(&outcome(PAYLOAD_BYTES, &*bench.io.entropy))?);
    let started = bench.io.clock.monotonic();
    let mut senders = JoinSet::new();
    for ordinal in 1..=minions {
        let bench = bench.clone();
        let small = Arc::clone(&small);
        senders.spawn(
            async move { send_return(&bench, Ordinal(ordinal), for_job(&small, jid)).await },
        );
    }

    let mut refused = 0;
    while let Some(result) = senders.join_next().await {
        refused += result??;
    }

    let took = bench.io.clock.monotonic().saturating_sub(started);
    Ok(into_object(json!({ "count": minions, "seconds": took.as_secs_f64(), "refused": refused })))
}

/// Adds `mib` MiB of job returns to the replicated state, and returns the time taken as `seconds`.
///
/// Fails if a job cannot be opened or a return is rejected.
pub async fn fill(bench: &Bench, mib: u64) -> anyhow::Result<Map<String, Value>> {
    let started = bench.io.clock.monotonic();
    let remaining = Arc::new(AtomicU64::new(mib * 1024 * 1024 / FILL_BYTES as u64));

    // Each task claims one return at a time from the shared count, until none remains.
    let mut fillers = JoinSet::new();
    for _ in 0..FILLERS {
        let bench = bench.clone();
        let remaining = Arc::clone(&remaining);
        fillers.spawn(async move {
            while remaining
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |remaining| {
                    remaining.checked_sub(1)
                })
                .is_ok()
            {
                // Take a job and a minion that has yet to return for it. Then send a generated
                // result, split into parts, as that minion's return.
                let (jid, ordinal) = bench.job_pool.take().await?;
                let parts = parts(&outcome(FILL_BYTES, &*bench.io.entropy))?;
                send_return(&bench, ordinal, for_job(&parts, jid)).await?;
            }
            anyhow::Ok(())
        });
    }

    while let Some(filled) = fillers.join_next().await {
        filled??;
    }

    let took = bench.io.clock.monotonic().saturating_sub(started);
    Ok(into_object(json!({ "seconds": took.as_secs_f64() })))
}

/// Measures the latency of key revocations by alternately rejecting and accepting one key for
/// `duration`. If `large` is set, minions send returns of the maximum size at the same time.
///
/// Fails if there is no key, a proposal fails, or a sender of large returns fails.
pub async fn revoke(
    bench: &Bench,
    duration: Duration,
    large: bool,
) -> anyhow::Result<Map<String, Value>> {
    let sent_bytes = Arc::new(AtomicU64::new(0));
    let mut senders = JoinSet::new();
    if large {
        // Stay 1 KiB below the limit on the size of a return.
        let large_return = Arc::new(parts(&outcome(RETURN_BYTES_MAX - 1024, &*bench.io.entropy))?);
        for _ in 0..LARGE_SENDERS {
            let bench = bench.clone();
            let large_return = Arc::clone(&large_return);
            let sent_bytes = Arc::clone(&sent_bytes);
            senders.spawn(async move { send_large(&bench, &large_return, &sent_bytes).await });
        }
    }

    // Use the last key. The first minions are the ones that send returns, which would be refused
    // while their key is rejected.
    let toggled_key = bench
        .consensus
        .tables()
        .keys()
        .into_iter()
        .next_back()
        .context("there is a key: prepare first")?;

    // Time one key change after another.
    let target = (toggled_key.minion.clone(), toggled_key.fingerprint());
    let mut reject = true;
    let tally = {
        let mut tally = Tally::default();
        let clock = &bench.io.clock;
        let end = clock.monotonic() + duration;
        while clock.monotonic() < end {
            let keys = vec![target.clone()];
            let by = String::from("bench");
            let command = if reject {
                KeyCommand::Reject { keys, by }
            } else {
                KeyCommand::Accept { keys, by }
            };
            let started = clock.monotonic();
            bench.consensus.propose(ProposeRequest::control(Command::Key(command))).await?;
            tally.record(clock.monotonic().saturating_sub(started));
            reject = !reject;
            tokio::time::sleep(REFUSED_PAUSE).await;
        }

        tally
    };

    // A sender never finishes on its own unless it has failed.
    if let Some(ended) = senders.try_join_next() {
        ended?.context("a sender of large returns ended early")?;
    }

    senders.abort_all();
    let mut response = tally.summary(duration);
    response.insert(
        "large_mib".into(),
        json!(sent_bytes.load(Ordering::Relaxed) as f64 / f64::from(1 << 20)),
    );
    Ok(response)
}

/// Sends the large return `parts` for one job after another, part by part as a minion's session
/// does. Adds the bytes to `sent`. Returns only on an error.
async fn send_large(bench: &Bench, parts: &[ReturnPart], sent: &AtomicU64) -> anyhow::Result<()> {
    loop {
        let (jid, ordinal) = bench.job_pool.take().await?;
        for part in for_job(parts, jid) {
            let bytes = part.body.len() as u64;
            send_return(bench, ordinal, vec![part]).await?;
            sent.fetch_add(bytes, Ordering::Relaxed);
        }
    }
}

/// Runs `writers` concurrent tasks for `duration`, and returns their combined count and latencies.
///
/// Each task calls `write` again as soon as its last call has finished. `write` returns `true` if
/// the write was acknowledged, and `false` if it was refused.
async fn run_writers<F, W>(
    bench: &Bench,
    writers: u32,
    duration: Duration,
    write: F,
) -> anyhow::Result<Map<String, Value>>
where
    F: Fn(Bench, u32) -> W + Clone + Send + 'static,
    W: Future<Output = anyhow::Result<bool>> + Send,
{
    let clock = Arc::clone(&bench.io.clock);
    let started = clock.monotonic();
    let end = started + duration;

    // Each writer has its own tally. The tallies are merged at the end.
    let mut tasks = JoinSet::new();
    for writer in 0..writers {
        let bench = bench.clone();
        let clock = Arc::clone(&clock);
        let write = write.clone();
        tasks.spawn(async move {
            let mut tally = Tally::default();
            loop {
                let write_started = clock.monotonic();
                if write_started >= end {
                    return anyhow::Ok(tally);
                }

                if write(bench.clone(), writer).await? {
                    tally.record(clock.monotonic().saturating_sub(write_started));
                } else {
                    tally.refused += 1;
                    tokio::time::sleep(REFUSED_PAUSE).await;
                }
            }
        });
    }

    let mut total = Tally::default();
    while let Some(tally) = tasks.join_next().await {
        total.add(tally??);
    }

    Ok(total.summary(clock.monotonic().saturating_sub(started)))
}

/// Submits the `parts` of a job return on behalf of the minion with the number `ordinal`. Retries
/// while the master is busy or has no quorum, and returns the number of refused attempts.
async fn send_return(
    bench: &Bench,
    ordinal: Ordinal,
    parts: Vec<ReturnPart>,
) -> anyhow::Result<u64> {
    let mut refused = 0;
    loop {
        let caller = InboxCaller { ordinal, deadline: bench.io.clock.monotonic() + CALL_TIMEOUT };
        match bench.inbox.record(caller, parts.clone()).await {
            Ok((verdicts, _)) => {
                let is_recorded = |verdict: &ReturnVerdict| {
                    matches!(verdict, ReturnVerdict::Committed | ReturnVerdict::Part)
                };
                anyhow::ensure!(
                    verdicts.iter().all(is_recorded),
                    "returns for {} got {verdicts:?}",
                    jid_of(&parts)
                );
                return Ok(refused);
            }
            Err(CallError::Busy { .. } | CallError::NoQuorum) => {
                refused += 1;
                tokio::time::sleep(REFUSED_PAUSE).await;
            }
            Err(refusal) => anyhow::bail!("a return was refused: {refusal:?}"),
        }
    }
}

fn jid_of(parts: &[ReturnPart]) -> String {
    parts.first().map_or_else(String::new, |part: &ReturnPart| JobId::to_string(&part.jid))
}
