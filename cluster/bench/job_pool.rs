//! Opens jobs in advance, so that the benchmark has a supply of outstanding returns to send.

use anyhow::Context;
use saltern_api_types::SubmitJobRequest;
use saltern_delivery::submit::Jobs;
use saltern_system::lock::Mutex;
use saltern_wire::io::{Entropy, draw};
use saltern_wire::job::{Outcome, OutcomeKind, ReturnPart};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{JobId, Map, Ordinal, RequestId, Value};
use std::collections::VecDeque;
use std::sync::Arc;

/// The time to live of a benchmark job, in milliseconds. It is longer than any benchmark run.
const TTL_MS: u64 = 3_600_000;

/// A pool of open jobs for all minions. It hands out each pair of job and minion once, for the
/// benchmark to send that return.
pub struct JobPool {
    jobs: Arc<Jobs>,
    entropy: Arc<dyn Entropy>,
    outstanding: Mutex<VecDeque<OutstandingReturns>>,
}

/// An open job, with the minions whose returns the benchmark has yet to send. They are the range
/// `next..=last` of ordinals, the numbers that the cluster assigns to accepted minions.
struct OutstandingReturns {
    jid: JobId,
    next: u32,
    last: u32,
}

impl JobPool {
    /// Creates a pool without any jobs.
    pub fn new(jobs: Arc<Jobs>, entropy: Arc<dyn Entropy>) -> Self {
        Self { jobs, entropy, outstanding: Mutex::default() }
    }

    /// Opens one job for all minions. Returns its jid and the number of targeted minions.
    ///
    /// Fails if the job cannot be submitted.
    pub async fn open(&self) -> anyhow::Result<(JobId, u32)> {
        let submit = SubmitJobRequest {
            target: Target::new(TargetKind::Glob, "*"),
            function: "test.ping".into(),
            arguments: Vec::new(),
            keywords: Map::new(),
            ttl_ms: Some(TTL_MS),
            batch: None,
            subset: None,
            raw_arguments: Vec::new(),
            follow: false,
            returners: Vec::new(),
        };

        let request = RequestId::from_bytes(draw(&*self.entropy));
        let submitted = self.jobs.submit(submit, "bench", request).await;
        let (submitted, _) =
            submitted.map_err(|failure| anyhow::anyhow!("no job can be opened: {failure:?}"))?;
        let minions = u32::try_from(submitted.targeted.len()).context("ordinals are 32 bits")?;
        Ok((submitted.jid, minions))
    }

    /// Opens jobs until at least `returns` returns are outstanding.
    ///
    /// Fails if a job cannot be submitted.
    pub async fn reserve(&self, returns: u64) -> anyhow::Result<()> {
        while self.outstanding_count() < returns {
            let (jid, minions) = self.open().await?;
            self.outstanding.lock().push_back(OutstandingReturns { jid, next: 1, last: minions });
        }
        Ok(())
    }

    /// Returns the next job and minion to send a return for. Opens another job if the pool is
    /// empty.
    ///
    /// Fails if that job cannot be submitted.
    pub async fn take(&self) -> anyhow::Result<(JobId, Ordinal)> {
        loop {
            if let Some(next) = self.take_one() {
                return Ok(next);
            }
            self.reserve(1).await?;
        }
    }

    fn take_one(&self) -> Option<(JobId, Ordinal)> {
        let mut outstanding = self.outstanding.lock();
        let first = outstanding.front_mut()?;
        let taken = (first.jid, Ordinal(first.next));
        first.next += 1;
        if first.next > first.last {
            outstanding.pop_front();
        }
        Some(taken)
    }

    fn outstanding_count(&self) -> u64 {
        self.outstanding.lock().iter().map(|job| u64::from(job.last + 1 - job.next)).sum()
    }
}

/// Builds a successful job outcome whose encoding has about `bytes` bytes. Its value is random
/// text, which barely compresses.
pub fn outcome(bytes: usize, entropy: &dyn Entropy) -> Outcome {
    let make = |text: String| Outcome {
        kind: OutcomeKind::Finished,
        success: true,
        retcode: 0,
        value: Value::String(text),
        duration_ms: 7,
    };

    let overhead = saltern_wire::encode(&make(String::new())).len();
    let mut noise = vec![0; bytes.saturating_sub(overhead + 2)];
    entropy.fill(&mut noise);

    // An alphabet of 64 characters gives six random bits per byte.
    let to_char = |byte: &u8| char::from(b'0' + (byte & 63));
    make(noise.iter().map(to_char).collect())
}

/// Splits `outcome` into the parts of a return, with a placeholder jid that [`for_job`] replaces.
///
/// Fails if the outcome is too large for a return.
pub fn parts(outcome: &Outcome) -> anyhow::Result<Vec<ReturnPart>> {
    Ok(ReturnPart::split(JobId::mint(saltern_wire::LogicalTime::ZERO, 0), outcome)?)
}

/// Returns copies of `parts` that belong to the job `jid`.
pub fn for_job(parts: &[ReturnPart], jid: JobId) -> Vec<ReturnPart> {
    parts.iter().map(|part| ReturnPart { jid, is_alone: true, ..part.clone() }).collect()
}
