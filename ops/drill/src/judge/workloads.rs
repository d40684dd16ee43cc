//! Checks that a drill's rules, schedules, orchestrations and rollouts acted exactly once. This
//! module is pure.
//!
//! Each task of a workload writes a line into the log of the minion that runs it. The verdict comes
//! from those lines, so a master that misreports its own work cannot pass.

use super::ObjectiveResult;
use super::lost::{Examples, incomplete_logs};
use crate::note::{Note, Task};
use crate::scenario::WorkloadKind;
use std::collections::{BTreeMap, BTreeSet};

/// The minions' logs that could be read: for each minion, how often it wrote each line.
type Logs<'a> = BTreeMap<&'a str, &'a BTreeMap<String, u64>>;

/// Compares the tasks of each workload with the minions' logs, and returns one result for each
/// workload.
///
/// Adds the tasks that never ran to `lost`, surplus runs to `duplicated`, and everything that could
/// not be checked to `unknown`.
pub(super) fn check_workloads(
    notes: &[Note],
    lost: &mut Examples,
    duplicated: &mut Examples,
    unknown: &mut Vec<String>,
) -> Vec<ObjectiveResult> {
    let mut logs = Logs::new();
    let has_all_logs = incomplete_logs(notes).is_empty();
    for note in notes {
        if let Note::Ran { minion, jobs, .. } = note {
            logs.insert(minion, jobs);
        }
    }

    let mut results = Vec::new();
    for note in notes {
        let Note::Workload { kind, began_ms, ended_ms, outcome } = note else { continue };
        let name = kind.name();
        let (measured, met) = match outcome {
            Ok(outcome) if has_all_logs => {
                let (measured, met) = check_tasks(*kind, &outcome.tasks, &logs, lost, duplicated);
                (measured, Some(met && outcome.wrong_end.is_none()))
            }
            // The check of the test jobs has already reported the incomplete log.
            Ok(_) => ("not checked".to_owned(), None),
            Err(reason) => {
                unknown.push(format!("cannot check the drill's {name}: {reason}"));
                ("not checked".to_owned(), None)
            }
        };

        let met_a_fault = notes.iter().any(|other| {
            matches!(other, Note::Fault { from_ms, .. } if (*began_ms..*ended_ms).contains(from_ms))
        });
        if !met_a_fault {
            unknown.push(format!(
                "no fault began during the drill's {name}; increase its for_ms, or start the \
                 fault earlier"
            ));
        }

        let objective = "each exactly once".to_owned();
        results.push(ObjectiveResult { name: name.to_owned(), objective, measured, met });
    }
    results
}

/// Counts the runs of each of `tasks`, which belong to a workload of this `kind`. Returns a summary
/// for the report, and whether each task ran exactly once and nothing else ran.
fn check_tasks(
    kind: WorkloadKind,
    tasks: &[Task],
    logs: &Logs<'_>,
    lost: &mut Examples,
    duplicated: &mut Examples,
) -> (String, bool) {
    let runs_of = |minion: &str, mark: &str| -> u64 {
        logs.get(minion).and_then(|log| log.get(mark)).copied().unwrap_or(0)
    };

    let mut correct = 0;
    for task in tasks {
        let runs: u64 = task.marks.iter().map(|(minion, mark)| runs_of(minion, mark)).sum();
        let ran_on: Vec<&str> = (task.marks.iter())
            .filter(|(minion, mark)| runs_of(minion, mark) > 0)
            .map(|(minion, _)| minion.as_str())
            .collect();

        // The check of the test jobs reports a line that one minion wrote twice.
        if runs == 1 || (runs == 0 && task.optional) {
            correct += 1;
        } else if runs == 0 {
            lost.add(format!("{} never ran", task.name));
        } else if ran_on.len() > 1 {
            let minions = ran_on.join(", ");
            duplicated.add(format!("{} ran {runs} times instead of once, on {minions}", task.name));
        }
    }

    // A line that belongs to no task comes from a job that should never have been opened.
    let marks = tasks.iter().flat_map(|task| &task.marks);
    let expected: BTreeSet<(&str, &str)> =
        marks.map(|(minion, mark)| (minion.as_str(), mark.as_str())).collect();
    let mut has_surplus = false;
    for (minion, log) in logs {
        for mark in log.keys().filter(|mark| mark.starts_with(kind.name())) {
            if !expected.contains(&(*minion, mark.as_str())) {
                has_surplus = true;
                duplicated.add(format!("minion {minion} ran {mark}, which was never due"));
            }
        }
    }

    let unit = match kind {
        WorkloadKind::Reaction => "reactions",
        WorkloadKind::Schedule => "runs",
        WorkloadKind::Orchestration => "steps",
        WorkloadKind::Rollout => "changes",
    };
    (format!("{correct} of {} {unit}", tasks.len()), correct == tasks.len() && !has_surplus)
}
