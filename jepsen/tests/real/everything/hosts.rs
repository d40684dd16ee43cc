//! What the jobs did on the hosts.
//!
//! All work of the mix is a *run* of the script `mark`, which appends a line to one log when it
//! starts and when it ends. The order of the lines is therefore the order of the events on all
//! minions. A run prints its unique id, by which its return can be recognized.
//!
//! Each piece of work has a *token*, which begins with the name of its workload and a hyphen.

use super::fleet::{Kind, MINIONS};
use anyhow::{Context, bail};
use saltern_fleet::process::MEMBER_VARIABLE;
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The name of the log in the test's directory.
const LOG: &str = "runs";

/// The number of runs that each workload must finish on each kind of minion while faults go on.
const RUNS_MIN: usize = 4;

/// The number of those runs that each single minion of such a kind must finish.
const RUNS_PER_MINION_MIN: usize = 2;

/// A sort of run without which a check would prove nothing. One has to finish while faults go on.
pub struct Essential {
    /// The description of such a run.
    pub description: &'static str,
    /// Returns whether a run is of this sort.
    pub matches: fn(&Run) -> bool,
}

/// One run of the script `mark` on one minion.
#[derive(Debug, Clone)]
pub struct Run {
    /// The unique id, which is `run-` and the time of the start in Unix nanoseconds.
    pub id: String,
    /// The minion that ran the script.
    pub minion: String,
    /// The name of the piece of work that started the run. It begins with the workload's name.
    pub token: String,
    /// The word that the workload has passed to the script, or `-`.
    pub note: String,
    /// The time of the start, in Unix milliseconds.
    pub started_ms: u64,
    /// The line of the log that has the start.
    pub start: u64,
    /// The line of the log that has the end, or `None` if the run has not finished.
    pub end: Option<u64>,
}

impl Run {
    /// Returns the name of the workload that the run belongs to.
    pub fn workload(&self) -> &str {
        self.token.split('-').next().unwrap_or_default()
    }

    /// Returns whether this run had finished when `other` started.
    pub fn ended_before(&self, other: &Self) -> bool {
        self.end.is_some_and(|end| end < other.start)
    }
}

/// Returns the path of the script in the test's directory `dir`. Its arguments are `TOKEN SECONDS
/// [NOTE]`. It sleeps for that long, and fails if the note is `fail`.
pub fn mark(dir: &Path) -> String {
    dir.join("mark").display().to_string()
}

/// Writes the script and the empty log into `dir`.
pub fn install_mark(dir: &Path) -> anyhow::Result<()> {
    let log = dir.join(LOG);
    let script = format!(
        "#!/bin/sh\n\
         id=run-$(date +%s%N)\n\
         line=\"$id ${MEMBER_VARIABLE} $1 ${{3:--}}\"\n\
         echo \"start $line\" >>'{0}'\n\
         sleep \"$2\"\n\
         echo \"end $line\" >>'{0}'\n\
         echo \"$id\"\n\
         [ \"$3\" != fail ]\n",
        log.display()
    );

    std::fs::write(log, "")?;
    std::fs::write(mark(dir), script)?;
    Ok(std::fs::set_permissions(mark(dir), std::fs::Permissions::from_mode(0o755))?)
}

/// Reads all runs from the log in `dir`, in the order of their starts.
pub fn read_runs(dir: &Path) -> anyhow::Result<Vec<Run>> {
    parse(&std::fs::read_to_string(dir.join(LOG))?)
}

/// Parses the text of a log. Ignores a last line that is still being written.
pub fn parse(log: &str) -> anyhow::Result<Vec<Run>> {
    let lines = log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    let mut runs: Vec<Run> = Vec::new();
    for (position, line) in (0..).zip(lines) {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["start", id, minion, token, note] => runs.push(Run {
                id: id.into(),
                minion: minion.into(),
                token: token.into(),
                note: note.into(),
                started_ms: id.trim_start_matches("run-").parse::<u64>()? / 1_000_000,
                start: position,
                end: None,
            }),
            ["end", id, minion, _, _] => {
                let run = runs.iter_mut().rfind(|run| run.id == id && run.minion == minion);
                run.with_context(|| format!("{line:?} has no start"))?.end = Some(position);
            }
            _ => bail!("{line:?} is neither a start nor an end"),
        }
    }
    Ok(runs)
}

/// Counts the finished runs by workload and kind of minion.
pub fn tally(runs: &[Run]) -> BTreeMap<(&str, Kind), usize> {
    let mut counts = BTreeMap::new();
    for run in runs.iter().filter(|run| run.end.is_some()) {
        *counts.entry((run.workload(), Kind::of(&run.minion))).or_default() += 1;
    }
    counts
}

/// Returns a violation for each workload in `demands` that has too few `runs` on one of its kinds
/// of minion, or on one minion of such a kind.
pub fn shortfalls(runs: &[Run], demands: &[(&str, &[Kind])]) -> Vec<String> {
    let counts = tally(runs);
    let mut violations = Vec::new();
    for &(workload, kinds) in demands {
        for &kind in kinds {
            let count = counts.get(&(workload, kind)).copied().unwrap_or_default();
            if count < RUNS_MIN {
                violations.push(format!("{workload}: only {count} runs on {kind:?} under faults"));
                continue;
            }

            for minion in MINIONS.into_iter().filter(|minion| Kind::of(minion) == kind) {
                let own =
                    runs.iter().filter(|run| run.workload() == workload && run.minion == minion);
                let count = own.filter(|run| run.end.is_some()).count();
                if count < RUNS_PER_MINION_MIN {
                    violations.push(format!("{workload}: only {count} runs on {minion}"));
                }
            }
        }
    }
    violations
}

/// Returns a violation for each of `essentials` that has no finished run among `runs`.
pub fn missing(runs: &[Run], essentials: &[Essential]) -> Vec<String> {
    let mut violations = Vec::new();
    for Essential { description, matches } in essentials {
        if !runs.iter().any(|run| run.end.is_some() && matches(run)) {
            violations.push(format!("no {description} has finished under faults"));
        }
    }
    violations
}

#[test]
fn unfinished_runs_and_those_of_other_minions_do_not_count_as_enough() -> anyhow::Result<()> {
    let finished = "start run-1 minion-1 jobs-1 -\nend run-1 minion-1 jobs-1 -\n";
    let log = format!("{finished}start run-2 stock-1 jobs-1 -\n").repeat(RUNS_MIN);

    let violations = shortfalls(&parse(&log)?, &[("jobs", &[Kind::Zeromq, Kind::Stock])]);

    assert_eq!(
        violations,
        ["jobs: only 0 runs on minion-3", "jobs: only 0 runs on Stock under faults"]
    );
    Ok(())
}
