//! The report of a run on real processes. It can be printed as text, or as one line of JSON for
//! `saltern-jepsen results`.

use super::mix::Mix;
use super::net::impairments::PacketCounts;
use super::run::{Options, judge, replay};
use crate::check::availability::{Availability, measure};
use crate::check::usage::Trend;
use crate::check::{self, Verdict, Violation};
use saltern_fleet::measure::Spread;
use saltern_history::occurrences::Tally;
use saltern_history::{Op, Operation};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The maximum number of violations that a report prints. The rest are only counted.
const SHOWN_MAX: usize = 20;

/// The maximum length of a violation in the JSON summary, in characters.
const VIOLATION_CHARS_MAX: usize = 400;

/// The number of faults that one nemesis (fault injector) injected during a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FaultCounts {
    /// The number of faults that were injected.
    pub injected: u32,
    /// The number of injected faults whose effect was observed.
    pub observed: u32,
}

/// The results of one run of a mix (a named combination of workloads and faults) on real processes.
#[derive(Debug, Clone)]
pub struct Report {
    /// The name of the mix (the set of workloads and faults) that ran.
    pub mix: &'static str,
    /// The options of the run.
    pub options: Options,
    /// The numbers of injected and observed faults, by the name of the nemesis.
    pub fault_counts: BTreeMap<String, FaultCounts>,
    /// The reason for each fault injector that could not run on this machine.
    pub skipped: Vec<String>,
    /// The number of successful client requests, and the total number.
    pub operations: (usize, usize),
    /// The number of successful client requests and the total number, by kind of operation.
    pub kinds: BTreeMap<String, (usize, usize)>,
    /// The name of each phase, with its number of successful client requests and its total number.
    pub phases: Vec<(String, usize, usize)>,
    /// The number of reactions that started on minions, and the number that were due.
    pub reactions: (usize, usize),
    /// The numbers of occurrences of schedules that ran and that were skipped.
    pub occurrences: Tally,
    /// The number of successful uses of each feature in the soak test, and the total number.
    pub features: BTreeMap<String, (usize, usize)>,
    /// The resources that processes used during the soak test.
    pub usage: Vec<Trend>,
    /// The number of changes of leader, whether or not a fault caused them.
    pub failovers: usize,
    /// The number of times that a disk lost power.
    pub power_cycles: u32,
    /// The counts of packets that the simulated bad network lost, duplicated or reordered, or
    /// `None` if the mix has a normal network.
    pub weather: Option<PacketCounts>,
    /// The measured times in which writes failed or minions had no master.
    pub availability: Availability,
    /// The violations that the checkers found.
    pub violations: Vec<Violation>,
    /// The duration of the run, including set-up and the final reads.
    pub took: Duration,
    /// The command that repeats the run with the same plan of faults.
    pub replay: String,
    /// The directory with the run's logs and data, if it was retained for debugging.
    pub kept: Option<PathBuf>,
}

impl Report {
    /// Checks the `history` of a run and builds its report.
    ///
    /// `skipped` holds the reasons why any fault injectors could not run, `power_cycles` the number
    /// of simulated power losses, and `weather` the packet counts of the simulated bad network, if
    /// there was one.
    #[expect(clippy::too_many_arguments, reason = "everything that is known of a run, once")]
    pub fn new(
        mix: &Mix,
        options: &Options,
        history: &[Operation],
        fault_counts: BTreeMap<String, FaultCounts>,
        skipped: Vec<String>,
        power_cycles: u32,
        weather: Option<PacketCounts>,
        took: Duration,
    ) -> Self {
        // Count the client requests of each kind as (successful, total).
        let mut kinds: BTreeMap<String, (usize, usize)> = BTreeMap::new();
        for operation in history.iter().filter(|operation| operation.op.is_client_request()) {
            let counts = kinds.entry(kind_of(&operation.op)).or_default();
            counts.0 += usize::from(operation.ok);
            counts.1 += 1;
        }

        let succeeded = kinds.values().map(|(succeeded, _)| succeeded).sum::<usize>();
        let total = kinds.values().map(|(_, total)| total).sum::<usize>();
        let operations = (succeeded, total);

        // Each sighting after the first is a change of leader.
        let leader_sightings =
            history.iter().filter(|operation| matches!(operation.op, Op::Leads { .. })).count();
        Self {
            mix: mix.name,
            options: options.clone(),
            violations: judge(mix, history, &fault_counts, &skipped),
            fault_counts,
            skipped,
            operations,
            kinds,
            phases: check::phases(history),
            reactions: check::ledger_of(history).started_of_due(),
            occurrences: check::occurrences_of(history).tally(),
            features: check::features::tally(history),
            usage: check::usage::trends(history),
            failovers: leader_sightings.saturating_sub(1),
            power_cycles,
            weather,
            availability: measure(history),
            took,
            replay: replay(mix, options),
            kept: None,
        }
    }

    /// Returns the verdict that follows from the run's violations.
    pub fn verdict(&self) -> Verdict {
        Verdict::of(&self.violations)
    }

    /// Returns a summary of the run as a JSON object, which `saltern-jepsen results` reads.
    ///
    /// `mix` names the test scenario, `planted` a deliberate bug, and `power` tells whether power
    /// loss was added. `carried_out` counts the successful operations, `struck` the faults of each
    /// kind, and `weather` the packets of a simulated bad network.
    pub fn summary(&self) -> Value {
        let truncate = |violation: &Violation| {
            violation.to_string().chars().take(VIOLATION_CHARS_MAX).collect::<String>()
        };
        let fault_counts = self.fault_counts.iter().map(|(name, counts)| {
            (name, json!({ "made": counts.injected, "observed": counts.observed }))
        });

        let kinds =
            self.kinds.iter().map(|(kind, (succeeded, total))| (kind, json!([succeeded, total])));
        let phases =
            self.phases.iter().map(|(phase, succeeded, total)| (phase, json!([succeeded, total])));
        let weather = self.weather.map(|packets| {
            json!({
                "carried": packets.carried,
                "lost": packets.lost,
                "doubled": packets.duplicated,
                "overtaken": packets.overtaken,
            })
        });
        let first_violations: Vec<_> =
            self.violations.iter().take(SHOWN_MAX).map(truncate).collect();

        json!({
            "mix": self.mix,
            "seed": self.options.seed,
            "seconds": self.options.time.as_secs(),
            "masters": self.options.masters,
            "power": self.options.power,
            "planted": self.options.planted,
            "verdict": verdict_name(self.verdict()),
            "operations": self.operations.1,
            "carried_out": self.operations.0,
            "kinds": kinds.collect::<BTreeMap<_, _>>(),
            "phases": phases.collect::<BTreeMap<_, _>>(),
            "occurrences": self.occurrences,
            "failovers": self.failovers,
            "power_cycles": self.power_cycles,
            "struck": fault_counts.collect::<BTreeMap<_, _>>(),
            "skipped": self.skipped,
            "weather": weather,
            "availability": self.availability,
            "violations": self.violations.len(),
            "first_violations": first_violations,
            "took_s": (self.took.as_secs_f64() * 10.0).round() / 10.0,
            "replay": self.replay,
        })
    }
}

/// Returns the lowercase name of a verdict.
fn verdict_name(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Pass => "pass",
        Verdict::Fail => "fail",
        Verdict::Unknown => "unknown",
    }
}

/// Returns the name of an operation's kind, as it appears in the JSON history.
fn kind_of(op: &Op) -> String {
    let value = serde_json::to_value(op).unwrap_or_default();
    value["f"].as_str().unwrap_or("?").to_owned()
}

/// Writes one line with the percentiles of `gaps` (in milliseconds), labelled with `name` and
/// `cause`. Writes nothing if `gaps` is empty.
fn write_gaps(f: &mut fmt::Formatter<'_>, name: &str, cause: &str, gaps: &[u64]) -> fmt::Result {
    let Some(Spread { count, p50, p99, max, .. }) = Spread::of(gaps) else { return Ok(()) };
    writeln!(f, "{name}, {cause}: p50 {p50} ms, p99 {p99} ms, max {max} ms of {count}")
}

impl fmt::Display for Report {
    /// Writes the report of a run for the terminal: the operations, the faults, the outages, the
    /// violations and the verdict. A nemesis is a fault injector, "weather" is a simulated bad
    /// network, and a mix is a test scenario.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (succeeded, total) = self.operations;
        writeln!(
            f,
            "{succeeded} of {total} operations carried out; {} changes of leader, {} power cycles",
            self.failovers, self.power_cycles
        )?;
        for (kind, (succeeded, total)) in &self.kinds {
            writeln!(f, "  {kind:<16}{succeeded:>8} of {total}")?;
        }

        for (phase, succeeded, total) in &self.phases {
            writeln!(f, "phase {phase}: {succeeded} of {total} operations carried out")?;
        }

        if let (started, due @ 1..) = self.reactions {
            writeln!(f, "{started} of {due} reactions started")?;
        }
        if let Tally { ran: ran @ 1.., skipped } = self.occurrences {
            writeln!(f, "{ran} occurrences of schedules ran, and {skipped} were skipped")?;
        }

        for (feature, (succeeded, total)) in &self.features {
            writeln!(f, "feature {feature}: {succeeded} of {total} uses succeeded")?;
        }
        for trend in &self.usage {
            writeln!(f, "{trend}")?;
        }

        // List the faults that were injected or skipped.
        for (name, counts) in &self.fault_counts {
            writeln!(
                f,
                "nemesis {name}: {} faults, {} observed",
                counts.injected, counts.observed
            )?;
        }

        for reason in &self.skipped {
            writeln!(f, "skipped: {reason}")?;
        }

        if let Some(PacketCounts { carried, lost, duplicated: doubled, overtaken, dropped }) =
            self.weather
        {
            writeln!(
                f,
                "weather: {carried} packets carried, {lost} lost, {doubled} twice, \
                 {overtaken} overtaken, {dropped} dropped"
            )?;
        }

        // Show how long writes failed and how long minions had no master.
        let gaps = &self.availability;
        write_gaps(f, "write gap", "forced changes of leader", &gaps.failover_gaps_ms)?;
        write_gaps(f, "write gap", "the leader killed alone", &gaps.leader_killed_write_gaps_ms)?;
        write_gaps(f, "first write", "after the last master was started", &gaps.whole_cluster_ms)?;
        write_gaps(f, "minion gap", "one master killed", &gaps.master_killed_minion_gaps_ms)?;
        for (kind, gaps) in &gaps.write_gaps_ms {
            write_gaps(f, "write gap", kind, gaps)?;
        }

        for (kind, gaps) in &gaps.minion_gaps_ms {
            write_gaps(f, "minion gap", kind, gaps)?;
        }

        for violation in self.violations.iter().take(SHOWN_MAX) {
            writeln!(f, "VIOLATION {violation}")?;
        }

        if self.violations.len() > SHOWN_MAX {
            writeln!(f, "… and {} more", self.violations.len() - SHOWN_MAX)?;
        }
        if let Some(dir) = &self.kept {
            writeln!(f, "logs and data are kept in {}", dir.display())?;
        }

        // End with the verdict. Unless the run passed, add the command that repeats it.
        let replay_hint = if self.verdict() == Verdict::Pass {
            String::new()
        } else {
            format!("; again: {}", self.replay)
        };
        let mix = self.mix;
        let seed = self.options.seed;
        let took = self.took.as_secs_f64();
        write!(
            f,
            "{mix}, seed {seed}: {} ({took:.1} s){replay_hint}",
            verdict_name(self.verdict()).to_uppercase()
        )
    }
}
