//! Aggregates the results of a test campaign. Each run is summarized as one line of JSON, and the
//! lines are combined into Markdown tables.
//!
//! A run's line is the JSON that `saltern-jepsen real` printed, plus the result of checking its
//! history again under the key `judged`. That result holds the availability gaps as raw lists, so
//! that percentiles are computed over all runs and never from other percentiles.
//!
//! Missing information never counts as success. A run without a verdict counts as unknown. So does
//! a run whose two verdicts differ, unless one of them is a failure. A simulation log without its
//! final line counts as a failure.

use super::limits::{CampaignFigures, Limit, limits};
use crate::check::availability::{Availability, measure};
use crate::check::{Verdict, Violation};
use saltern_fleet::measure::Spread;
use saltern_history::{Op, Operation};
use saltern_wire::testing::planted::{ALL, Planted};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

/// The planted bugs that no campaign looks for. They test a runbook, guarded runs and the fuzzers.
const BUGS_FOR_OTHER_TESTS: [Planted; 4] = [
    Planted::PoisonousEvent,
    Planted::ProbeThroughOldSession,
    Planted::RowWithKeyUnreadable,
    Planted::ValueWithKeyUnreadable,
];

/// The maximum number of violations that a run's summary line spells out. The rest are only
/// counted.
const LISTED_VIOLATIONS_MAX: usize = 20;

/// The maximum number of characters of a violation that a table cell shows.
const VIOLATION_CHARS_MAX: usize = 160;

/// The result of checking the history of one run again, as stored in the run's summary line.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct HistoryCheckSummary {
    verdict: String,
    violations: usize,
    /// The descriptions of the first violations.
    first: Vec<String>,
    /// The number of client operations.
    operations: u64,
    /// The number of client operations that succeeded.
    carried_out: u64,
    /// For each kind of fault, the number of times that it was injected and that its effect was
    /// observed.
    faults: BTreeMap<String, [u64; 2]>,
    availability: Availability,
}

/// Returns the name of `verdict` in summary lines and tables.
fn verdict_name(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Pass => "pass",
        Verdict::Fail => "fail",
        Verdict::Unknown => "unknown",
    }
}

/// Returns the one-line JSON summary of a run. It is `run_output`, the JSON that the run printed,
/// with statistics from its history and its violations added under the key `judged`.
pub fn summary(run_output: &Value, operations: &[Operation], violations: &[Violation]) -> String {
    let mut faults: BTreeMap<String, [u64; 2]> = BTreeMap::new();
    let mut total = 0;
    let mut succeeded = 0;
    for operation in operations {
        if let Op::Strike { strike, .. } = &operation.op {
            let counts = faults.entry(crate::check::availability::kind(strike)).or_default();
            counts[0] += 1;
            counts[1] += u64::from(operation.ok);
        } else if operation.op.is_client_request() {
            total += 1;
            succeeded += u64::from(operation.ok);
        }
    }

    let judged = HistoryCheckSummary {
        verdict: verdict_name(Verdict::of(violations)).into(),
        violations: violations.len(),
        first: violations.iter().take(LISTED_VIOLATIONS_MAX).map(ToString::to_string).collect(),
        operations: total,
        carried_out: succeeded,
        faults,
        availability: measure(operations),
    };

    let mut line = run_output.as_object().cloned().unwrap_or_default();
    line.insert("judged".into(), json!(judged));
    Value::Object(line).to_string()
}

/// Returns the string field `name` of a run's JSON output, if it has one.
fn string_field<'a>(run_output: &'a Value, name: &str) -> Option<&'a str> {
    run_output.get(name).and_then(Value::as_str)
}

/// Returns the numeric field `name` of a run's JSON output, or 0 if it has none.
fn number_field(run_output: &Value, name: &str) -> u64 {
    run_output.get(name).and_then(Value::as_u64).unwrap_or_default()
}

/// Returns the title of a run's HTML report, given the JSON that the run printed.
pub fn title(run_output: &Value) -> String {
    match (string_field(run_output, "mix"), string_field(run_output, "planted")) {
        (Some(mix), Some(planted)) => format!("real: {mix}, planted {planted}"),
        (Some(mix), None) => format!("real: {mix}"),
        (None, _) => "a history".into(),
    }
}

/// Returns the command that repeats a run. If the run's JSON output names none, returns the command
/// that checks the `history` file again.
pub fn replay(run_output: &Value, history: &Path) -> String {
    let judge = || format!("saltern-jepsen judge {}", history.display());
    string_field(run_output, "replay").map_or_else(judge, str::to_owned)
}

/// Returns the names and values that are shown at the top of a run's HTML report, such as the seed.
/// Fields that the run's JSON output lacks are left out.
pub fn facts(run_output: &Value) -> Vec<(String, String)> {
    let shown = ["seed", "seconds", "masters", "power", "failovers", "power_cycles", "verdict"];
    let fact = |name: &str| {
        let value = run_output.get(name).filter(|value| !value.is_null())?;
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        Some((name.replace('_', " "), value))
    };
    shown.iter().filter_map(|name| fact(name)).collect()
}

/// The result of one run of a mix (a named combination of workloads and faults) on real processes.
#[derive(Debug, Clone)]
struct RunResult {
    mix: String,
    /// The deliberate bug that was switched on in this run, if any.
    planted: Option<String>,
    /// The run's own verdict combined with that from checking its history again: `pass`, `fail` or
    /// `unknown`.
    verdict: String,
    /// The run's whole JSON summary line.
    line: Value,
    /// The result of checking the run's history again, if the line has one.
    judged: Option<HistoryCheckSummary>,
}

impl RunResult {
    fn has_power_loss(&self) -> bool {
        self.line.get("power").and_then(Value::as_bool) == Some(true)
    }
}

/// The collected results of a test campaign: runs on real processes, simulation seeds and planted
/// (deliberate) bugs. It is displayed as Markdown tables.
#[derive(Debug, Clone, Default)]
pub struct CampaignResults {
    /// The runs on real processes.
    runs: Vec<RunResult>,
    /// The reason for each run that was skipped.
    skipped: Vec<String>,
    /// The `[operations, simulated seconds, violations]` of each simulation seed. A seed that did
    /// not finish counts as one violation.
    seeds: BTreeMap<u64, [u64; 3]>,
    /// The number of simulation logs that lack their final line, so that their remaining seeds have
    /// no result.
    unfinished: u64,
    /// For each deliberate bug that was switched on in the simulation, its Markdown table row and
    /// whether it was caught.
    simulated_bugs: BTreeMap<String, (String, bool)>,
}

impl CampaignResults {
    /// Adds the one-line JSON summary of a run on real processes.
    ///
    /// Fails if the line is not JSON, or if its `judged` field is malformed.
    pub fn add_run(&mut self, line: &str) -> Result<(), serde_json::Error> {
        let line: Value = serde_json::from_str(line)?;
        if let Some(reason) = string_field(&line, "skipped_run") {
            self.skipped.push(reason.to_owned());
            return Ok(());
        }

        let judged: Option<HistoryCheckSummary> =
            line.get("judged").map(|judged| serde_json::from_value(judged.clone())).transpose()?;

        // Combine the run's own verdict with that of the second check. If they differ, the result
        // is a failure if either is one, and otherwise unknown.
        let verdicts: BTreeSet<&str> = string_field(&line, "verdict")
            .into_iter()
            .chain(judged.as_ref().map(|judged| judged.verdict.as_str()))
            .collect();
        let verdict = match verdicts.into_iter().collect::<Vec<_>>().as_slice() {
            [agreed] => (*agreed).to_owned(),
            differing if differing.contains(&"fail") => "fail".into(),
            _ => "unknown".into(),
        };

        let mix = string_field(&line, "mix").unwrap_or("?").to_owned();
        let planted = string_field(&line, "planted").map(str::to_owned);
        self.runs.push(RunResult { mix, planted, verdict, line, judged });
        Ok(())
    }

    /// Adds the output of `saltern-sim run`, which has one line for each seed and a final line with
    /// the number of seeds.
    pub fn add_simulation(&mut self, log: &str) {
        let is_final_line =
            |line: &str| line.contains(" seeds, ") && line.ends_with("of them broke something");
        self.unfinished += u64::from(!log.lines().any(is_final_line));

        // A line looks like "seed 4: 30 operations in 40 simulated seconds, 0 violations".
        for line in log.lines() {
            let Some(rest) = line.strip_prefix("seed ") else { continue };
            let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
            let Ok(seed) = rest[..digits].parse() else { continue };

            // Each figure is the number before a keyword. A seed that did not finish has no
            // violation count, and counts as one violation.
            let words: Vec<&str> =
                rest.split([' ', ',', ':']).filter(|word| !word.is_empty()).collect();
            let number_before = |word: &str| {
                let index = words.iter().position(|found| *found == word)?;
                words.get(index.checked_sub(1)?)?.parse::<u64>().ok()
            };
            let operations = number_before("operations").unwrap_or_default();
            let seconds = number_before("simulated").unwrap_or_default();
            self.seeds
                .insert(seed, [operations, seconds, number_before("violations").unwrap_or(1)]);
        }
    }

    /// Adds the output of `saltern-sim planted`, which has one Markdown table row for each planted
    /// (deliberate) bug.
    pub fn add_planted(&mut self, log: &str) {
        for line in log.lines() {
            let name = line.strip_prefix("| planted: ").and_then(|rest| rest.split_once(" |"));
            if let Some((name, rest)) = name {
                self.simulated_bugs
                    .insert(name.to_owned(), (line.to_owned(), rest.starts_with(" caught by")));
            }
        }
    }

    /// Returns the runs in which no deliberate bug was switched on.
    fn normal_runs(&self) -> impl Iterator<Item = &RunResult> {
        self.runs.iter().filter(|row| row.planted.is_none())
    }

    /// Returns whether the campaign passes: nothing failed, and every acceptance criterion is met.
    pub fn passes(&self) -> bool {
        self.has_no_failures() && limits(&self.figures()).iter().all(Limit::is_met)
    }

    /// Returns whether the campaign has no failures, regardless of its acceptance criteria.
    ///
    /// That requires at least one run or seed, no skipped run, and a pass for every seed and every
    /// run without a planted bug. Every planted bug that was tried must have been caught.
    pub fn has_no_failures(&self) -> bool {
        let seeds_passed =
            self.unfinished == 0 && self.seeds.values().all(|[_, _, violations]| *violations == 0);

        // A planted bug must be caught by the simulation or on real processes.
        let real_bugs = self.fastest_catch_by_bug();
        let simulated_bugs_covered = self
            .simulated_bugs
            .iter()
            .all(|(name, (_, caught))| *caught || real_bugs.contains_key(name.as_str()));
        let real_bugs_caught =
            real_bugs.iter().all(|(name, row)| row.is_some() || self.is_caught_in_simulation(name));

        let anything_ran = !self.runs.is_empty() || !self.seeds.is_empty();
        anything_ran
            && self.skipped.is_empty()
            && seeds_passed
            && simulated_bugs_covered
            && real_bugs_caught
            && self.normal_runs().all(|row| row.verdict == "pass")
    }

    /// Returns the measurements that are compared with the campaign's acceptance criteria. This is
    /// the only place that selects them.
    fn figures(&self) -> CampaignFigures {
        let availability = self.availability();
        let sum =
            |name: &str| self.normal_runs().map(|row| number_field(&row.line, name)).sum::<u64>();

        // Normal runs are those without a planted (deliberate) bug. A mix, that is, a test
        // scenario, counts only if it ran both with and without power loss.
        let mixes_by_power_loss = |power| -> BTreeSet<&str> {
            self.normal_runs()
                .filter(|row| row.has_power_loss() == power)
                .map(|row| row.mix.as_str())
                .collect()
        };

        let real_bugs = self.fastest_catch_by_bug();
        let is_caught = |name: &str| {
            self.is_caught_in_simulation(name) || real_bugs.get(name).is_some_and(Option::is_some)
        };
        CampaignFigures {
            seeds: self.seeds.len() as u64,
            operations: sum("operations"),
            failovers: availability.failover_gaps_ms.len() as u64,
            power_cycles: sum("power_cycles"),
            mixes: mixes_by_power_loss(true).intersection(&mixes_by_power_loss(false)).count()
                as u64,
            // The number of planted bugs that were caught, and the number that a campaign has to
            // catch.
            planted: [
                ALL.iter().filter(|(_, name)| is_caught(name)).count() as u64,
                (ALL.len() - BUGS_FOR_OTHER_TESTS.len()) as u64,
            ],
            // Only the gaps after the kill of a single process have limits. A slow or distant
            // master may stay in use for longer.
            leader_kills_ms: availability.leader_killed_write_gaps_ms,
            minions_ms: availability.master_killed_minion_gaps_ms,
            whole_cluster_ms: availability.whole_cluster_ms,
        }
    }

    /// Returns whether the simulation caught the deliberate bug `name`.
    fn is_caught_in_simulation(&self, name: &str) -> bool {
        self.simulated_bugs.get(name).is_some_and(|(_, caught)| *caught)
    }

    /// Returns the merged availability gaps of all runs without a deliberate bug.
    fn availability(&self) -> Availability {
        let mut all = Availability::default();
        for judged in self.normal_runs().filter_map(|row| row.judged.as_ref()) {
            all.add(&judged.availability);
        }
        all
    }

    /// Returns, for each deliberate bug that was switched on in runs on real processes, the run
    /// that caught it fastest. The value is `None` if no run caught the bug.
    fn fastest_catch_by_bug(&self) -> BTreeMap<&str, Option<&RunResult>> {
        let mut planted: BTreeMap<&str, Option<&RunResult>> = BTreeMap::new();
        let took =
            |row: &RunResult| row.line.get("took_s").and_then(Value::as_f64).unwrap_or(f64::MAX);
        for row in &self.runs {
            let Some(name) = &row.planted else { continue };
            let best = planted.entry(name).or_default();
            if row.verdict == "fail" && best.is_none_or(|best| took(row) < took(best)) {
                *best = Some(row);
            }
        }
        planted
    }

    /// Writes the table of totals: runs, operations, leader changes, power failures and seeds.
    fn write_volumes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sum =
            |name: &str| self.normal_runs().map(|row| number_field(&row.line, name)).sum::<u64>();

        // A failover is forced if a fault had hit the old leader.
        let forced_failovers = self
            .normal_runs()
            .filter_map(|row| row.judged.as_ref())
            .map(|judged| judged.availability.failover_gaps_ms.len());
        let forced_failovers = forced_failovers.sum::<usize>();
        writeln!(f, "| volume | |\n|---|---:|")?;
        writeln!(f, "| runs on real processes | {} |", self.normal_runs().count())?;
        writeln!(f, "| seconds under load | {} |", sum("seconds"))?;

        writeln!(
            f,
            "| operations, of which carried out | {}, {} |",
            sum("operations"),
            sum("carried_out")
        )?;

        writeln!(
            f,
            "| changes of the leader, of which its leader was struck | {}, {forced_failovers} |",
            sum("failovers")
        )?;
        writeln!(f, "| power cycles of a disk | {} |", sum("power_cycles"))?;

        // The columns of a seed are operations, simulated seconds and violations.
        let seed_total = |column: usize| self.seeds.values().map(|seed| seed[column]).sum::<u64>();
        writeln!(f, "| simulated seeds | {} |", self.seeds.len())?;
        writeln!(f, "| simulated operations, seconds | {}, {} |", seed_total(0), seed_total(1))?;
        writeln!(f, "| violations in simulations | {} |", seed_total(2))
    }

    /// Writes the table with one row for each run without a deliberate bug.
    fn write_mixes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| mix | power loss | seed | operations | carried out | failovers | power cycles | \
             verdict |"
        )?;
        writeln!(f, "|---|---|---:|---:|---:|---:|---:|---|")?;

        for row in self.normal_runs() {
            let field = |name: &str| number_field(&row.line, name);
            let power = if row.has_power_loss() { "with" } else { "without" };
            let mix = &row.mix;
            let verdict = &row.verdict;

            let seed = field("seed");
            let operations = field("operations");
            let succeeded = field("carried_out");
            writeln!(
                f,
                "| {mix} | {power} | {seed} | {operations} | {succeeded} | {} | {} | {verdict} |",
                field("failovers"),
                field("power_cycles")
            )?;
        }

        Ok(())
    }

    /// Writes the table of fault kinds, with how often each was injected and observed and the gaps
    /// in availability that it caused.
    fn write_faults(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut faults: BTreeMap<&str, [u64; 2]> = BTreeMap::new();
        for judged in self.normal_runs().filter_map(|row| row.judged.as_ref()) {
            for (kind, [injected, observed]) in &judged.faults {
                let counts = faults.entry(kind).or_default();
                counts[0] += injected;
                counts[1] += observed;
            }
        }

        let availability = self.availability();
        writeln!(
            f,
            "| fault | made | observed | write gap p50 / p99 / longest | \
             minion gap p50 / p99 / longest |"
        )?;
        writeln!(f, "|---|---:|---:|---:|---:|")?;

        for (kind, [injected, observed]) in faults {
            let gap = |gaps: &BTreeMap<String, Vec<u64>>| {
                gap_cell(gaps.get(kind).and_then(|gaps| Spread::of(gaps)))
            };
            let writes = gap(&availability.write_gaps_ms);
            let minions = gap(&availability.minion_gaps_ms);
            writeln!(f, "| {kind} | {injected} | {observed} | {writes} | {minions} |")?;
        }

        Ok(())
    }

    /// Writes the table of acceptance criteria, followed by notes on missing results.
    fn write_limits(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limits = limits(&self.figures());
        writeln!(f, "| what | asked | measured | kept |\n|---|---|---|---|")?;
        limits.iter().try_for_each(|limit| writeln!(f, "{limit}"))?;

        if self.unfinished > 0 {
            writeln!(
                f,
                "\nLogs of the simulation that end before their last line: {}.",
                self.unfinished
            )?;
        }

        let missing = limits.iter().filter(|limit| !limit.is_measured()).count();
        if missing > 0 {
            writeln!(
                f,
                "\nThis campaign is not whole: {missing} of {} were not measured.",
                limits.len()
            )?;
        }

        Ok(())
    }

    /// Writes the table of availability gaps over all kinds of faults.
    fn write_gaps(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let availability = self.availability();
        let minions: Vec<u64> = availability.minion_gaps_ms.values().flatten().copied().collect();
        let never_reattached: u64 = availability.minions_left.values().sum();
        writeln!(
            f,
            "| gap | measured | p50 | p90 | p99 | longest |\n|---|---:|---:|---:|---:|---:|"
        )?;

        let mut row = |name: &str, gaps: &[u64]| match Spread::of(gaps) {
            Some(Spread { count, p50, p90, p99, max }) => {
                writeln!(f, "| {name} | {count} | {p50} ms | {p90} ms | {p99} ms | {max} ms |")
            }
            None => writeln!(f, "| {name} | 0 | – | – | – | – |"),
        };

        row("writes, after the leader was struck and replaced", &availability.failover_gaps_ms)?;
        row("minions, after their master was struck", &minions)?;
        row("first write after all masters were back", &availability.whole_cluster_ms)?;
        writeln!(
            f,
            "\nMinions that were struck with their master and worked through none until the end: \
             {never_reattached}."
        )
    }

    /// Writes the table of deliberate bugs and what caught them, first for the simulation and then
    /// for real processes.
    fn write_planted_bugs(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| planted | caught by | after |\n|---|---|---|")?;
        for (row, _) in self.simulated_bugs.values() {
            writeln!(f, "{row}")?;
        }

        for (name, catching_run) in self.fastest_catch_by_bug() {
            let Some(row) = catching_run else {
                writeln!(f, "| planted: {name} | not caught on real processes | – |")?;
                continue;
            };

            // Show the first violation of the run, shortened and without `|`, which would end the
            // cell.
            let took = row.line.get("took_s").and_then(Value::as_f64).unwrap_or_default();
            let violation =
                row.line.get("first_violations").and_then(|all| all.get(0)).and_then(Value::as_str);
            let violation: String = violation
                .unwrap_or_default()
                .replace('|', "/")
                .chars()
                .take(VIOLATION_CHARS_MAX)
                .collect();
            let mix = &row.mix;
            let seed = number_field(&row.line, "seed");
            writeln!(
                f,
                "| planted: {name} | caught by real, mix `{mix}`, seed {seed}: {violation} | \
                 after {took:.0} s |"
            )?;
        }

        Ok(())
    }
}

/// Formats the median, 99th percentile and maximum of some gaps as a table cell.
fn gap_cell(spread: Option<Spread>) -> String {
    spread.map_or("–".into(), |Spread { p50, p99, max, .. }| format!("{p50} / {p99} / {max} ms"))
}

impl fmt::Display for CampaignResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "### Limits\n")?;
        self.write_limits(f)?;
        writeln!(f, "\n### Volumes\n")?;
        self.write_volumes(f)?;
        writeln!(f, "\n### Mixes\n")?;
        self.write_mixes(f)?;
        writeln!(f, "\n### Faults\n")?;
        self.write_faults(f)?;
        writeln!(f, "\n### Availability\n")?;
        self.write_gaps(f)?;
        if !self.fastest_catch_by_bug().is_empty() || !self.simulated_bugs.is_empty() {
            writeln!(f, "\n### Planted bugs\n")?;
            self.write_planted_bugs(f)?;
        }

        for cause in &self.skipped {
            writeln!(f, "\nSkipped: {cause}")?;
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests;
