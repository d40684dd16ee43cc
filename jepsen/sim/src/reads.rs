//! Reads a master's final tables into the history at the end of a run, for the checker.

use crate::history::{History, ObservedJob, Op};
use crate::operator::TTL_MS;
use saltern_model::batch::EndReason;
use saltern_store::view::JobSummary;
use saltern_store::{StoreError, Tables};
use saltern_wire::Ordinal;
use saltern_wire::catalog::{self, Flag, Runner};
use saltern_wire::cloud::driver::CHANGE;
use saltern_wire::health_check::HEALTH_KEYWORD;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of jobs to read. It is far more than a run submits.
const JOBS_MAX: usize = 100_000;

/// Records every job, every minion key and a digest of all rows of `tables` in the history, as read
/// from the master `name` at time `at`.
///
/// Fails if the tables cannot be read.
pub fn record_final_state(
    tables: &Tables,
    name: &str,
    at: Duration,
    history: &History,
) -> Result<(), StoreError> {
    let revision = tables.revision().0;
    for summary in tables.jobs(None, JOBS_MAX, false)?.into_iter().rev() {
        let jid = summary.jid.to_string();
        if let Some(job) = observe_job(tables, &summary)? {
            history.note(name, Op::ReadJob { jid, job }, revision, at);
        }
    }

    let keys = tables
        .keys()
        .into_iter()
        .map(|key| (key.minion.to_string(), variant_name(&key.state)))
        .collect();
    history.note(name, Op::ReadKeys { keys }, revision, at);
    let digest = hex::encode(tables.digest()?);
    history.note(name, Op::ReadDigest { digest }, revision, at);
    Ok(())
}

/// Returns the serialized name of an enum's variant.
fn variant_name(value: &impl serde::Serialize) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(name)) => name,
        Ok(other) => other.to_string(),
        Err(error) => error.to_string(),
    }
}

/// Reads one job from a master's tables in the form that the checker needs. Returns `None` if the
/// job does not exist.
fn observe_job(tables: &Tables, summary: &JobSummary) -> Result<Option<ObservedJob>, StoreError> {
    let Some(record) = tables.job(&summary.jid)? else { return Ok(None) };

    // The tables refer to a minion by a number, its ordinal. Fall back to that number if the name
    // is unknown.
    let name = |ordinal: u32| {
        tables.name_of(Ordinal(ordinal)).map_or(ordinal.to_string(), |id| id.to_string())
    };
    let progress = tables
        .progress(&summary.jid)?
        .into_iter()
        .map(|(_, minion, progress)| (minion.to_string(), variant_name(&progress)));

    // Describe each return as text, so that the checker can compare masters.
    let mut returns = BTreeMap::new();
    let mut conflicts = 0;
    for recorded in tables.returns(&summary.jid)? {
        let outcome = &recorded.outcome;
        let text = format!(
            "{} {} {} {}",
            variant_name(&outcome.kind),
            outcome.success,
            outcome.retcode,
            outcome.value
        );

        conflicts += tables.conflicts_of(&summary.jid, recorded.ordinal)?;
        returns.insert(recorded.minion.to_string(), text);
    }

    Ok(Some(ObservedJob {
        request: record.job.user.clone(),
        // The checker exempts pure jobs, which are safe to run twice. Unknown functions and
        // functions that the minion's agent runs itself count as pure, too.
        pure: catalog::find(&record.job.function)
            .is_none_or(|entry| entry.has(Flag::Pure) || entry.runner == Runner::Agent)
            || record.job.scheduled.is_some(),
        // Only a job with a shortened time to live, or slot timeout in a batch, may expire.
        may_expire: record.batch_policy.map_or(record.job.ttl_ms, |policy| policy.slot_timeout_ms)
            < TTL_MS,
        may_end_early: record.job.keywords.contains_key(HEALTH_KEYWORD)
            || record.job.function == CHANGE
            || tables.end_reason(&summary.jid)? == Some(EndReason::Frozen),
        batch_size: record.batch.map(|batch| batch.policy.size.slot_count(record.expected.len())),
        paused: record.batch.is_some_and(|batch| batch.status.paused),
        expected: record.expected.iter().map(name).collect(),
        progress: progress.collect(),
        returns,
        conflicts,
        done: record.done.is_some(),
    }))
}
