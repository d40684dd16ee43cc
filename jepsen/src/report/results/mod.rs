//! Many runs in figures: one line of JSON a run, and the tables that they come to.
//!
//! A run's line is what `saltern-jepsen real` printed, with what judging its history again adds
//! under `judged`: gaps as lists, so that percentiles are taken over all runs and never of
//! percentiles.
//!
//! **It refuses** to add up what it does not know: a run without a verdict, or one whose verdicts
//! differ, counts as unknown, and a log without its last line as broken.

use super::limits::{Figures, Limit, limits};
use crate::check::availability::{Availability, measure};
use crate::check::{Verdict, Violation};
use saltern_history::{Op, Operation};
use saltern_lab::measure::Spread;
use saltern_wire::testing::planted::ALL;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

/// Violations in a line; the rest are counted.
const NAMED_MAX: usize = 20;

/// Letters of a violation in a table.
const LETTERS_MAX: usize = 160;

/// What judging a history says.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Judged {
    verdict: String,
    violations: usize,
    first: Vec<String>,
    operations: u64,
    carried_out: u64,
    /// Faults by kind: made, observed.
    faults: BTreeMap<String, [u64; 2]>,
    availability: Availability,
}

fn word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Pass => "pass",
        Verdict::Fail => "fail",
        Verdict::Unknown => "unknown",
    }
}

/// A run in one line.
pub fn summary(said: &Value, operations: &[Operation], violations: &[Violation]) -> String {
    let mut faults: BTreeMap<String, [u64; 2]> = BTreeMap::new();
    let mut all = 0;
    let mut carried_out = 0;
    for operation in operations {
        if let Op::Strike { strike, .. } = &operation.op {
            let counts = faults.entry(crate::check::availability::kind(strike)).or_default();
            counts[0] += 1;
            counts[1] += u64::from(operation.ok);
        } else if operation.op.is_of_a_client() {
            all += 1;
            carried_out += u64::from(operation.ok);
        }
    }

    let judged = Judged {
        verdict: word(Verdict::of(violations)).into(),
        violations: violations.len(),
        first: violations.iter().take(NAMED_MAX).map(ToString::to_string).collect(),
        operations: all,
        carried_out,
        faults,
        availability: measure(operations),
    };

    let mut line = said.as_object().cloned().unwrap_or_default();
    line.insert("judged".into(), json!(judged));
    Value::Object(line).to_string()
}

fn text<'a>(said: &'a Value, name: &str) -> Option<&'a str> {
    said.get(name).and_then(Value::as_str)
}

fn number(said: &Value, name: &str) -> u64 {
    said.get(name).and_then(Value::as_u64).unwrap_or_default()
}

/// The title of a run's page.
pub fn title(said: &Value) -> String {
    match (text(said, "mix"), text(said, "planted")) {
        (Some(mix), Some(planted)) => format!("real: {mix}, planted {planted}"),
        (Some(mix), None) => format!("real: {mix}"),
        (None, _) => "a history".into(),
    }
}

/// The command that runs the same again.
pub fn replay(said: &Value, history: &Path) -> String {
    let judge = || format!("saltern-jepsen judge {}", history.display());
    text(said, "replay").map_or_else(judge, str::to_owned)
}

/// Lines for the head of a page.
pub fn facts(said: &Value) -> Vec<(String, String)> {
    let shown = ["seed", "seconds", "masters", "power", "failovers", "power_cycles", "verdict"];
    let fact = |name: &str| {
        let value = said.get(name).filter(|value| !value.is_null())?;
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        Some((name.replace('_', " "), value))
    };
    shown.iter().filter_map(|name| fact(name)).collect()
}

/// One run of a mix.
#[derive(Debug, Clone)]
struct Row {
    mix: String,
    planted: Option<String>,
    verdict: String,
    line: Value,
    judged: Option<Judged>,
}

impl Row {
    fn has_power_loss(&self) -> bool {
        self.line.get("power").and_then(Value::as_bool) == Some(true)
    }
}

/// Everything that a campaign came to.
#[derive(Debug, Clone, Default)]
pub struct Results {
    runs: Vec<Row>,
    skipped: Vec<String>,
    /// Seeds of the simulation: operations, simulated seconds, violations. One that did not come to
    /// its end broke something.
    seeds: BTreeMap<u64, [u64; 3]>,
    /// Logs of the simulation that end before their last line: the remaining seeds have no result.
    unfinished: u64,
    /// Rows about bugs that were planted in the simulation, by bug, and whether it was caught.
    hunted: BTreeMap<String, (String, bool)>,
}

impl Results {
    /// Adds the line of a run.
    pub fn add_run(&mut self, line: &str) -> Result<(), serde_json::Error> {
        let line: Value = serde_json::from_str(line)?;
        if let Some(cause) = text(&line, "skipped_run") {
            self.skipped.push(cause.to_owned());
            return Ok(());
        }

        let judged: Option<Judged> =
            line.get("judged").map(|judged| serde_json::from_value(judged.clone())).transpose()?;
        let verdicts: BTreeSet<&str> = text(&line, "verdict")
            .into_iter()
            .chain(judged.as_ref().map(|judged| judged.verdict.as_str()))
            .collect();
        let verdict = match verdicts.into_iter().collect::<Vec<_>>().as_slice() {
            [one] => (*one).to_owned(),
            some if some.contains(&"fail") => "fail".into(),
            _ => "unknown".into(),
        };
        let mix = text(&line, "mix").unwrap_or("?").to_owned();
        let planted = text(&line, "planted").map(str::to_owned);
        self.runs.push(Row { mix, planted, verdict, line, judged });
        Ok(())
    }

    /// Adds what `saltern-sim run` printed: a line a seed, and one at the end that says how many
    /// there were.
    pub fn add_simulation(&mut self, log: &str) {
        let is_last =
            |line: &str| line.contains(" seeds, ") && line.ends_with("of them broke something");
        self.unfinished += u64::from(!log.lines().any(is_last));

        for line in log.lines() {
            let Some(rest) = line.strip_prefix("seed ") else { continue };
            let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
            let Ok(seed) = rest[..digits].parse() else { continue };
            let words: Vec<&str> =
                rest.split([' ', ',', ':']).filter(|word| !word.is_empty()).collect();
            let before = |word: &str| {
                let place = words.iter().position(|found| *found == word)?;
                words.get(place.checked_sub(1)?)?.parse::<u64>().ok()
            };
            let operations = before("operations").unwrap_or_default();
            let seconds = before("simulated").unwrap_or_default();
            self.seeds.insert(seed, [operations, seconds, before("violations").unwrap_or(1)]);
        }
    }

    /// Adds what `saltern-sim planted` printed: a row a bug.
    pub fn add_planted(&mut self, log: &str) {
        for line in log.lines() {
            let name = line.strip_prefix("| planted: ").and_then(|rest| rest.split_once(" |"));
            if let Some((name, rest)) = name {
                self.hunted
                    .insert(name.to_owned(), (line.to_owned(), rest.starts_with(" caught by")));
            }
        }
    }

    fn honest(&self) -> impl Iterator<Item = &Row> {
        self.runs.iter().filter(|row| row.planted.is_none())
    }

    /// Whether nothing was broken, and everything was shown that a campaign has to show.
    pub fn holds(&self) -> bool {
        self.is_unbroken() && limits(&self.figures()).iter().all(Limit::is_kept)
    }

    /// Whether there were runs, none was skipped, every one that was not planted passed, and every
    /// planted bug was found.
    pub fn is_unbroken(&self) -> bool {
        let seeds =
            self.unfinished == 0 && self.seeds.values().all(|[_, _, violations]| *violations == 0);
        let real = self.planted();
        let hunted = self
            .hunted
            .iter()
            .all(|(name, (_, caught))| *caught || real.contains_key(name.as_str()));
        let found =
            hunted && real.iter().all(|(name, row)| row.is_some() || self.is_hunted_down(name));
        let any = !self.runs.is_empty() || !self.seeds.is_empty();
        any && self.skipped.is_empty()
            && seeds
            && found
            && self.honest().all(|row| row.verdict == "pass")
    }

    /// The figures that there are limits for: the one place that says what is held against them.
    fn figures(&self) -> Figures {
        let availability = self.availability();
        let sum = |name: &str| self.honest().map(|row| number(&row.line, name)).sum::<u64>();

        let mixes = |power| -> BTreeSet<&str> {
            self.honest()
                .filter(|row| row.has_power_loss() == power)
                .map(|row| row.mix.as_str())
                .collect()
        };

        let real = self.planted();
        let is_caught =
            |name: &str| self.is_hunted_down(name) || real.get(name).is_some_and(Option::is_some);
        Figures {
            seeds: self.seeds.len() as u64,
            operations: sum("operations"),
            failovers: availability.failover_gaps_ms.len() as u64,
            power_cycles: sum("power_cycles"),
            mixes: mixes(true).intersection(&mixes(false)).count() as u64,
            planted: [
                ALL.iter().filter(|(_, name)| is_caught(name)).count() as u64,
                ALL.len() as u64,
            ],
            // Of all faults only the death of one process counts: a slow or distant master may stay
            // in use for longer.
            leader_kills_ms: availability.leader_killed_write_gaps_ms,
            minions_ms: availability.master_killed_minion_gaps_ms,
            whole_cluster_ms: availability.whole_cluster_ms,
        }
    }

    fn is_hunted_down(&self, name: &str) -> bool {
        self.hunted.get(name).is_some_and(|(_, caught)| *caught)
    }

    fn availability(&self) -> Availability {
        let mut all = Availability::default();
        for judged in self.honest().filter_map(|row| row.judged.as_ref()) {
            all.add(&judged.availability);
        }
        all
    }

    /// For each planted bug the run that found it soonest, if any did.
    fn planted(&self) -> BTreeMap<&str, Option<&Row>> {
        let mut planted: BTreeMap<&str, Option<&Row>> = BTreeMap::new();
        let took = |row: &Row| row.line.get("took_s").and_then(Value::as_f64).unwrap_or(f64::MAX);
        for row in &self.runs {
            let Some(name) = &row.planted else { continue };
            let best = planted.entry(name).or_default();
            if row.verdict == "fail" && best.is_none_or(|best| took(row) < took(best)) {
                *best = Some(row);
            }
        }
        planted
    }

    fn volumes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sum = |name: &str| self.honest().map(|row| number(&row.line, name)).sum::<u64>();
        let struck = self
            .honest()
            .filter_map(|row| row.judged.as_ref())
            .map(|judged| judged.availability.failover_gaps_ms.len());
        let struck = struck.sum::<usize>();
        writeln!(f, "| volume | |\n|---|---:|")?;
        writeln!(f, "| runs on real processes | {} |", self.honest().count())?;
        writeln!(f, "| seconds under load | {} |", sum("seconds"))?;

        writeln!(
            f,
            "| operations, of which carried out | {}, {} |",
            sum("operations"),
            sum("carried_out")
        )?;

        writeln!(
            f,
            "| changes of the leader, of which its leader was struck | {}, {struck} |",
            sum("failovers")
        )?;
        writeln!(f, "| power cycles of a disk | {} |", sum("power_cycles"))?;
        let of_seeds = |place: usize| self.seeds.values().map(|seed| seed[place]).sum::<u64>();
        writeln!(f, "| simulated seeds | {} |", self.seeds.len())?;
        writeln!(f, "| simulated operations, seconds | {}, {} |", of_seeds(0), of_seeds(1))?;
        writeln!(f, "| violations in simulations | {} |", of_seeds(2))
    }

    fn mixes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| mix | power loss | seed | operations | carried out | failovers | power cycles | \
             verdict |"
        )?;
        writeln!(f, "|---|---|---:|---:|---:|---:|---:|---|")?;

        for row in self.honest() {
            let of = |name: &str| number(&row.line, name);
            let power = if row.has_power_loss() { "with" } else { "without" };
            let mix = &row.mix;
            let verdict = &row.verdict;

            let seed = of("seed");
            let operations = of("operations");
            let done = of("carried_out");
            writeln!(
                f,
                "| {mix} | {power} | {seed} | {operations} | {done} | {} | {} | {verdict} |",
                of("failovers"),
                of("power_cycles")
            )?;
        }

        Ok(())
    }

    fn faults(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut faults: BTreeMap<&str, [u64; 2]> = BTreeMap::new();
        for judged in self.honest().filter_map(|row| row.judged.as_ref()) {
            for (kind, [made, seen]) in &judged.faults {
                let counts = faults.entry(kind).or_default();
                (counts[0], counts[1]) = (counts[0] + made, counts[1] + seen);
            }
        }

        let availability = self.availability();
        writeln!(
            f,
            "| fault | made | observed | write gap p50 / p99 / longest | \
             minion gap p50 / p99 / longest |"
        )?;
        writeln!(f, "|---|---:|---:|---:|---:|")?;

        for (kind, [made, seen]) in faults {
            let gap = |gaps: &BTreeMap<String, Vec<u64>>| {
                cell(gaps.get(kind).and_then(|gaps| Spread::of(gaps)))
            };
            let writes = gap(&availability.write_gaps_ms);
            let minions = gap(&availability.minion_gaps_ms);
            writeln!(f, "| {kind} | {made} | {seen} | {writes} | {minions} |")?;
        }

        Ok(())
    }

    fn limits(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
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

    fn gaps(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let availability = self.availability();
        let minions: Vec<u64> = availability.minion_gaps_ms.values().flatten().copied().collect();
        let left: u64 = availability.minions_left.values().sum();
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
             {left}."
        )
    }

    fn bugs(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| planted | caught by | after |\n|---|---|---|")?;
        for (row, _) in self.hunted.values() {
            writeln!(f, "{row}")?;
        }

        for (name, found) in self.planted() {
            let Some(row) = found else {
                writeln!(f, "| planted: {name} | not caught on real processes | – |")?;
                continue;
            };

            let took = row.line.get("took_s").and_then(Value::as_f64).unwrap_or_default();
            let first =
                row.line.get("first_violations").and_then(|all| all.get(0)).and_then(Value::as_str);
            let first: String =
                first.unwrap_or_default().replace('|', "/").chars().take(LETTERS_MAX).collect();
            let mix = &row.mix;
            let seed = number(&row.line, "seed");
            writeln!(
                f,
                "| planted: {name} | caught by real, mix `{mix}`, seed {seed}: {first} | \
                 after {took:.0} s |"
            )?;
        }

        Ok(())
    }
}

fn cell(spread: Option<Spread>) -> String {
    spread.map_or("–".into(), |Spread { p50, p99, max, .. }| format!("{p50} / {p99} / {max} ms"))
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "### Limits\n")?;
        self.limits(f)?;
        writeln!(f, "\n### Volumes\n")?;
        self.volumes(f)?;
        writeln!(f, "\n### Mixes\n")?;
        self.mixes(f)?;
        writeln!(f, "\n### Faults\n")?;
        self.faults(f)?;
        writeln!(f, "\n### Availability\n")?;
        self.gaps(f)?;
        if !self.planted().is_empty() || !self.hunted.is_empty() {
            writeln!(f, "\n### Planted bugs\n")?;
            self.bugs(f)?;
        }

        for cause in &self.skipped {
            writeln!(f, "\nSkipped: {cause}")?;
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests;
