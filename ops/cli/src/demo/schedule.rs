//! The part of the demo that shows a schedule of the cluster. The schedule is due every second, and
//! each occurrence must open exactly one job, although the leader is killed.

use super::DemoNarrator;
use super::states::Terminal;
use saltern_api_types::endpoints::{Endpoint, ListJobs};
use saltern_api_types::query::JobListQuery;
use saltern_client::Client;
use serde::Serialize;
use std::collections::BTreeSet;

/// The definition of the demo's schedule. Its runs may overlap, because its minion may have to move
/// to another master.
pub(super) const DEFINITION: &str = "\
schedule:
  heartbeat:
    function: test.ping
    tgt: minion-1
    seconds: 1
    missed: all
    maxrunning: 100
";

/// The interval of [`DEFINITION`] in milliseconds.
const INTERVAL_MS: u64 = 1_000;

/// The count of the jobs that the demo's schedule has opened.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ScheduleReport {
    /// The number of occurrences from the first run to the last one.
    pub occurrences: usize,
    /// The number of these occurrences that opened no job.
    pub lost: usize,
    /// The number of jobs beyond one for each occurrence.
    pub duplicates: usize,
}

/// Shows the schedule, pauses it, and counts its jobs. Without the pause, the jobs would fill the
/// cluster that the demo leaves running.
///
/// Fails if a request or a `saltern` command fails.
pub(super) async fn finish(
    terminal: &Terminal,
    client: &mut Client,
    narrator: &mut DemoNarrator,
) -> anyhow::Result<ScheduleReport> {
    terminal.run("automation pause heartbeat", 0, narrator).await?;

    let query = JobListQuery { limit: Some(1000), ..JobListQuery::default() };
    let jobs = client.send(ListJobs.query(&query)).await?.value.jobs;
    let due_times: Vec<u64> = jobs.iter().filter_map(|job| job.cause.as_ref()?.due_ms).collect();
    Ok(count(&due_times))
}

/// Counts the gaps and the repetitions among the `due_times` of jobs, in Unix milliseconds.
fn count(due_times: &[u64]) -> ScheduleReport {
    let distinct: BTreeSet<u64> = due_times.iter().copied().collect();
    let span = distinct.first().zip(distinct.last());
    let occurrences = span.map_or(0, |(first, last)| (last - first) / INTERVAL_MS + 1);
    let occurrences = usize::try_from(occurrences).unwrap_or(usize::MAX);

    ScheduleReport {
        occurrences,
        lost: occurrences.saturating_sub(distinct.len()),
        duplicates: due_times.len() - distinct.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_and_repetitions_are_counted() {
        let expected = ScheduleReport { occurrences: 5, lost: 2, duplicates: 1 };
        assert_eq!(count(&[9_500, 6_500, 6_500, 5_500]), expected);
        assert_eq!(count(&[]), ScheduleReport::default());
    }
}
