//! Finds the state runs and drills that are marked on graphs.

use crate::http::HttpError;
use crate::routes::Api;
use saltern_api_types::statistics::{Mark, MarkKind};
use saltern_model::host::StateRun;
use saltern_statistics::graphs::Span;
use saltern_store::Tables;
use saltern_wire::text::plural;
use saltern_wire::{JobId, LogicalTime, Ordinal};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum number of marks. More would cover the graph.
const MARKS_MAX: usize = 60;

/// The size of the largest group whose state runs are marked. Each host costs one read.
const HOSTS_MAX: usize = 200;

/// The number of drill reports that are read, newest first. It allows for one drill a day.
const DRILLS_MAX: usize = 35;

/// Returns the marks within `span`, oldest first: the drills, and the state runs of `hosts` unless
/// there are too many hosts. This function blocks.
///
/// Fails if the tables cannot be read.
pub(super) fn collect(
    api: &Api,
    tables: &Tables,
    hosts: &[Ordinal],
    span: Span,
) -> Result<Vec<Mark>, HttpError> {
    let is_shown =
        |time: LogicalTime| (span.from_ms..=span.to_ms).contains(&(time.unix_micros() / 1_000));

    let mut jobs: BTreeMap<JobId, Vec<StateRun>> = BTreeMap::new();
    if hosts.len() <= HOSTS_MAX {
        for &ordinal in hosts {
            for run in tables.state_runs(ordinal)?.into_iter().filter(|run| is_shown(run.time)) {
                jobs.entry(run.jid).or_default().push(run);
            }
        }
    }
    let is_group = hosts.len() > 1;
    let mut marks: Vec<Mark> = jobs.values().filter_map(|runs| job_mark(runs, is_group)).collect();

    // Graphs are still useful without drills, and the list of drills reports an unreadable disk.
    for report in api.reports.list(DRILLS_MAX).unwrap_or_default() {
        let started =
            report.started.and_then(|text| LogicalTime::parse(&text, LogicalTime::ZERO).ok());
        if let Some(time) = started.filter(|&time| is_shown(time)) {
            let scenario = report.scenario.unwrap_or_else(|| report.name.to_string());
            let label = format!("drill {scenario}");
            marks.push(Mark { time, kind: MarkKind::Drill, label, jid: None });
        }
    }

    Ok(keep_most_important(marks))
}

/// Returns the mark for the `runs` of one job on one or more hosts.
fn job_mark(runs: &[StateRun], is_group: bool) -> Option<Mark> {
    let first = runs.iter().min_by_key(|run| run.time)?;
    let failed = runs.iter().filter(|run| !run.success).count();

    let hosts = plural(runs.len(), "host");
    let result = match (is_group, failed) {
        (false, _) => first.result(),
        (true, 0) => format!("succeeded on {hosts}"),
        (true, _) => format!("failed on {failed} of {hosts}"),
    };
    Some(Mark {
        time: first.time,
        kind: if failed == 0 { MarkKind::StateRun } else { MarkKind::FailedStateRun },
        label: format!("{}: {result}", first.function),
        jid: Some(first.jid),
    })
}

/// Returns at most [`MARKS_MAX`] of `marks`, oldest first. Successful runs are left out first, and
/// old marks before new ones.
fn keep_most_important(mut marks: Vec<Mark>) -> Vec<Mark> {
    marks.sort_by_key(|mark| (mark.kind == MarkKind::StateRun, Reverse(mark.time)));
    marks.truncate(MARKS_MAX);
    marks.sort_by_key(|mark| mark.time);
    marks
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn run(micros: usize, success: bool) -> StateRun {
        let run = json!({
            "jid": "20261123000630290107", "time": micros, "function": "state.apply",
            "success": success, "states": 3, "changed": 0, "failed": u32::from(!success),
        });
        serde_json::from_value(run).unwrap()
    }

    #[test]
    fn a_job_that_failed_on_one_host_of_a_group_is_one_failed_mark() {
        let mark = job_mark(&[run(7, true), run(5, false)], true).unwrap();

        assert_eq!(mark.label, "state.apply: failed on 1 of 2 hosts");
        assert_eq!((mark.kind, mark.time.unix_micros()), (MarkKind::FailedStateRun, 5));
    }

    #[test]
    fn many_successful_runs_do_not_push_out_an_old_failure() {
        let runs = (0..2 * MARKS_MAX).map(|time| run(time, time != 0));

        let marks = keep_most_important(runs.filter_map(|run| job_mark(&[run], false)).collect());

        assert_eq!((marks.len(), marks[0].kind), (MARKS_MAX, MarkKind::FailedStateRun));
        assert!(marks.is_sorted_by_key(|mark| mark.time));
    }
}
