//! What a run did and found: for people, and as one line of JSON for `saltern-jepsen results`.

use super::mix::Mix;
use super::net::impairments::Felt;
use super::run::{Options, judge, replay};
use crate::check::availability::{Availability, measure};
use crate::check::{self, Verdict, Violation};
use saltern_history::{Op, Operation};
use saltern_lab::measure::Spread;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// Violations that are printed; the rest are counted.
const SHOWN_MAX: usize = 20;

/// Letters of a violation in the line for machines.
const LETTERS_MAX: usize = 400;

/// How often one nemesis struck.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Struck {
    /// Faults that were made.
    pub made: u32,
    /// Those that were observed.
    pub observed: u32,
}

/// The result of a run.
#[derive(Debug, Clone)]
pub struct Report {
    /// The mix.
    pub mix: &'static str,
    /// What was asked for.
    pub options: Options,
    /// What was struck, by nemesis.
    pub struck: BTreeMap<String, Struck>,
    /// What was left out, and why.
    pub skipped: Vec<String>,
    /// Clients' operations: carried out, and all.
    pub operations: (usize, usize),
    /// The same by kind.
    pub kinds: BTreeMap<String, (usize, usize)>,
    /// The same by phase.
    pub phases: Vec<(String, usize, usize)>,
    /// Changes of the leader, with or without a fault.
    pub failovers: usize,
    /// Disks that lost their power.
    pub power_cycles: u32,
    /// What the weather did to packets, where there was any.
    pub weather: Option<Felt>,
    /// How long nothing could be written, and minions had no master.
    pub availability: Availability,
    /// Everything that is wrong.
    pub violations: Vec<Violation>,
    /// How long it took, with everything before and after.
    pub took: Duration,
    /// The command that runs the same plan again.
    pub replay: String,
    /// The directory of the run with logs and data, if it was kept.
    pub kept: Option<PathBuf>,
}

impl Report {
    /// Judges a history.
    #[expect(clippy::too_many_arguments, reason = "everything that is known of a run, once")]
    pub fn new(
        mix: &Mix,
        options: &Options,
        history: &[Operation],
        struck: BTreeMap<String, Struck>,
        skipped: Vec<String>,
        power_cycles: u32,
        weather: Option<Felt>,
        took: Duration,
    ) -> Self {
        let mut kinds: BTreeMap<String, (usize, usize)> = BTreeMap::new();
        for operation in history.iter().filter(|operation| operation.op.is_of_a_client()) {
            let kind = kinds.entry(kind_of(&operation.op)).or_default();
            kind.0 += usize::from(operation.ok);
            kind.1 += 1;
        }

        let operations = kinds.values().fold((0, 0), |all, kind| (all.0 + kind.0, all.1 + kind.1));
        let led =
            history.iter().filter(|operation| matches!(operation.op, Op::Leads { .. })).count();
        Self {
            mix: mix.name,
            options: options.clone(),
            violations: judge(mix, history, &struck, &skipped),
            struck,
            skipped,
            operations,
            kinds,
            phases: check::phases(history),
            failovers: led.saturating_sub(1),
            power_cycles,
            weather,
            availability: measure(history),
            took,
            replay: replay(mix, options),
            kept: None,
        }
    }

    /// The judgement.
    pub fn verdict(&self) -> Verdict {
        Verdict::of(&self.violations)
    }

    /// The run in one line, for `saltern-jepsen results`.
    pub fn summary(&self) -> Value {
        let short = |violation: &Violation| {
            violation.to_string().chars().take(LETTERS_MAX).collect::<String>()
        };
        let struck = self
            .struck
            .iter()
            .map(|(name, row)| (name, json!({ "made": row.made, "observed": row.observed })));

        let kinds = self.kinds.iter().map(|(kind, (done, all))| (kind, json!([done, all])));
        let phases = self.phases.iter().map(|(phase, done, all)| (phase, json!([done, all])));
        let weather = self.weather.map(|felt| {
            json!({ "carried": felt.carried, "lost": felt.lost, "doubled": felt.doubled, "overtaken": felt.overtaken })
        });
        json!({
            "mix": self.mix,
            "seed": self.options.seed,
            "seconds": self.options.time.as_secs(),
            "masters": self.options.masters,
            "power": self.options.power,
            "planted": self.options.planted,
            "verdict": word(self.verdict()),
            "operations": self.operations.1,
            "carried_out": self.operations.0,
            "kinds": kinds.collect::<BTreeMap<_, _>>(),
            "phases": phases.collect::<BTreeMap<_, _>>(),
            "failovers": self.failovers,
            "power_cycles": self.power_cycles,
            "struck": struck.collect::<BTreeMap<_, _>>(),
            "skipped": self.skipped,
            "weather": weather,
            "availability": self.availability,
            "violations": self.violations.len(),
            "first_violations": self.violations.iter().take(SHOWN_MAX).map(short).collect::<Vec<_>>(),
            "took_s": (self.took.as_secs_f64() * 10.0).round() / 10.0,
            "replay": self.replay,
        })
    }
}

/// The word of a verdict.
fn word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Pass => "pass",
        Verdict::Fail => "fail",
        Verdict::Unknown => "unknown",
    }
}

/// What an operation is called in its line.
fn kind_of(op: &Op) -> String {
    let value = serde_json::to_value(op).unwrap_or_default();
    value["f"].as_str().unwrap_or("?").to_owned()
}

/// One line of gaps, if there are any.
fn gap(f: &mut fmt::Formatter<'_>, name: &str, what: &str, gaps: &[u64]) -> fmt::Result {
    let Some(Spread { count, p50, p99, max, .. }) = Spread::of(gaps) else { return Ok(()) };
    writeln!(f, "{name}, {what}: p50 {p50} ms, p99 {p99} ms, max {max} ms of {count}")
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (done, all) = self.operations;
        writeln!(
            f,
            "{done} of {all} operations carried out; {} changes of leader, {} power cycles",
            self.failovers, self.power_cycles
        )?;
        for (kind, (done, all)) in &self.kinds {
            writeln!(f, "  {kind:<16}{done:>8} of {all}")?;
        }

        for (phase, done, all) in &self.phases {
            writeln!(f, "phase {phase}: {done} of {all} operations carried out")?;
        }

        for (name, row) in &self.struck {
            writeln!(f, "nemesis {name}: {} faults, {} observed", row.made, row.observed)?;
        }

        for cause in &self.skipped {
            writeln!(f, "skipped: {cause}")?;
        }

        if let Some(Felt { carried, lost, doubled, overtaken, dropped }) = self.weather {
            writeln!(
                f,
                "weather: {carried} packets carried, {lost} lost, {doubled} twice, \
                 {overtaken} overtaken, {dropped} dropped"
            )?;
        }

        let gaps = &self.availability;
        gap(f, "write gap", "forced changes of leader", &gaps.failover_gaps_ms)?;
        gap(f, "write gap", "the leader killed alone", &gaps.leader_killed_write_gaps_ms)?;
        gap(f, "first write", "after the last master was started", &gaps.whole_cluster_ms)?;
        gap(f, "minion gap", "one master killed", &gaps.master_killed_minion_gaps_ms)?;
        for (kind, gaps) in &gaps.write_gaps_ms {
            gap(f, "write gap", kind, gaps)?;
        }

        for (kind, gaps) in &gaps.minion_gaps_ms {
            gap(f, "minion gap", kind, gaps)?;
        }

        for violation in self.violations.iter().take(SHOWN_MAX) {
            writeln!(f, "VIOLATION {violation}")?;
        }

        if self.violations.len() > SHOWN_MAX {
            writeln!(f, "… and {} more", self.violations.len() - SHOWN_MAX)?;
        }
        if let Some(kept) = &self.kept {
            writeln!(f, "logs and data are kept in {}", kept.display())?;
        }

        let again = if self.verdict() == Verdict::Pass {
            String::new()
        } else {
            format!("; again: {}", self.replay)
        };
        let mix = self.mix;
        let seed = self.options.seed;
        let took = self.took.as_secs_f64();
        write!(
            f,
            "{mix}, seed {seed}: {} ({took:.1} s){again}",
            word(self.verdict()).to_uppercase()
        )
    }
}
