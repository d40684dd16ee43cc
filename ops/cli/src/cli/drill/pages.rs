//! The output of the `saltern drill` commands in each format: scenario lists, plans and reports.

use crate::output::style::{self, BAD, HEAD, TEXT, WARN};
use crate::output::table::Table;
use crate::output::{List, Printable, document};
use saltern_api_types::Forecast;
use saltern_drill::judge::Verdict;
use saltern_drill::plan::Plan;
use saltern_drill::report::Report;
use saltern_drill::scenario::Scenario;
use saltern_wire::Value;
use saltern_wire::text::plural;
use saltern_wire::time::human_millis;
use schemars::JsonSchema;
use serde::Serialize;
use std::fmt::Write as _;
use std::path::PathBuf;

/// Builds the list of the built-in `scenarios`.
pub(super) fn scenario_list(scenarios: &[Scenario]) -> List {
    let mut table = Table::new(&["SCENARIO", "DRILL", "WHAT", "WRITE GAP", "MINION GAP P99"]);
    for scenario in scenarios {
        let minions =
            scenario.objectives.minion_gap_p99_ms.map(|ms| format!("≤ {}", human_millis(ms)));
        table.row([
            scenario.id.clone(),
            scenario.drill.clone().unwrap_or_default(),
            scenario.title.clone(),
            format!("≤ {}", human_millis(scenario.objectives.write_gap_ms)),
            minions.unwrap_or_default(),
        ]);
    }
    List::new(scenarios, table)
}

/// The plan of a drill, with its scenario, forecast, cluster id and canary minions.
#[derive(Serialize, JsonSchema)]
pub(in crate::cli) struct Planned {
    pub scenario: Scenario,
    pub plan: Plan,
    pub forecast: Option<Forecast>,
    pub cluster: String,
    pub canaries: Vec<String>,
}

impl Planned {
    /// Formats the plan of a drill (a fault injection test) for the operator: its steps, the
    /// masters that it takes offline, the predicted effect, the objectives, the minions that run
    /// test jobs, and any reasons why it is not allowed.
    pub fn text(&self) -> String {
        let plan = &self.plan;
        let scenario = &self.scenario;
        let head = |text: &str| style::paint(HEAD, text);
        let mut out =
            format!("{} ({}) on cluster {}\n", head(&scenario.title), scenario.id, self.cluster);

        let mut add_line = |label: &str, content: String| {
            // Writing to a `String` cannot fail.
            let _ = writeln!(out, "{:<15} {content}", format!("{label}:"));
        };
        add_line("expected", scenario.hypothesis.clone());

        for (index, step) in plan.steps.iter().enumerate() {
            let at = step
                .at_ms
                .filter(|at| *at > 0)
                .map(|at| format!(" (at {})", human_millis(at)))
                .unwrap_or_default();
            add_line(&format!("step {}", index + 1), format!("{}{at}", step.description));
        }

        let offline: Vec<&str> = plan.offline.iter().map(String::as_str).collect();
        if offline.is_empty() {
            add_line("takes offline", "no masters".into());
        } else {
            let (left, majority) = plan.voters_left;
            add_line(
                "takes offline",
                format!(
                    "{} at the same time; voters left: {left}, needed for a quorum: {majority}",
                    offline.join(", ")
                ),
            );
        }

        // A forecast without a write gap means that the quorum would be lost.
        match self.forecast.as_ref().map(|forecast| (forecast.write_gap_ms, forecast.minions_moved))
        {
            None => {}
            Some((None, moved)) => add_line(
                "forecast",
                format!(
                    "writes stop until the masters are back; {} will move",
                    plural(moved, "minion")
                ),
            ),
            Some((Some((from, to)), moved)) => {
                add_line(
                    "forecast",
                    format!(
                        "writes pause for {} to {}; {} will move",
                        human_millis(from),
                        human_millis(to),
                        plural(moved, "minion")
                    ),
                );
            }
        }

        // The objectives limit the outage (the gap) and the number of lost or duplicated
        // operations.
        let minion_gap = scenario
            .objectives
            .minion_gap_p99_ms
            .map(|ms| format!(", minion gap p99 ≤ {}", human_millis(ms)));
        let undo_time = scenario
            .objectives
            .undone_ms
            .map(|ms| format!(", time to undo ≤ {}", human_millis(ms)));

        let gap = human_millis(scenario.objectives.write_gap_ms);
        let lost = scenario.objectives.lost;
        let duplicated = scenario.objectives.duplicated;
        add_line(
            "objectives",
            format!(
                "write gap ≤ {gap}{}, lost ≤ {lost}, duplicated ≤ {duplicated}{}",
                minion_gap.unwrap_or_default(),
                undo_time.unwrap_or_default()
            ),
        );

        // The canaries are the minions that run test jobs during the drill.
        match self.canaries.as_slice() {
            [] => add_line(
                "canaries",
                style::paint(WARN, "none: no minion is connected, so the drill runs no test jobs"),
            ),
            canaries => add_line("canaries", canaries.join(", ")),
        }

        for refused in &plan.refused {
            add_line("NOT ALLOWED", style::paint(BAD, refused));
        }

        out
    }
}

impl Printable for Planned {
    fn document(&self) -> Value {
        document(&PlanDocument { planned: self, allowed: self.plan.refused.is_empty() })
    }

    fn text(&self) -> String {
        self.text()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["STEP", "AT", "FOR", "WHAT"]);
        for (index, step) in self.plan.steps.iter().enumerate() {
            let at = step.at_ms.map(human_millis).unwrap_or_default();
            table.row([
                (index + 1).to_string(),
                at,
                human_millis(step.for_ms),
                step.description.clone(),
            ]);
        }

        for refused in &self.plan.refused {
            table.note(format!("not allowed: {refused}"));
        }

        table
    }
}

/// The printable report of one drill (a fault injection test).
pub(super) struct DrillReportOutput(pub Report);

impl Printable for DrillReportOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    /// Formats the report of a drill (a fault injection test) for the operator: the verdict, the
    /// measurements, and any problems that were found.
    fn text(&self) -> String {
        let report = &self.0;
        let findings = &self.0.findings;
        let colour = match findings.verdict {
            Verdict::Pass => TEXT,
            Verdict::Missed => BAD,
            Verdict::Aborted | Verdict::Unknown => WARN,
        };
        let verdict = style::paint(colour, findings.verdict.name());
        let mut out = format!("{}: {verdict}\n", style::paint(HEAD, &report.scenario.title));
        let mut add_line = |label: &str, text: &str| {
            // Writing to a `String` cannot fail.
            let _ = writeln!(out, "  {:<25} {text}", format!("{label}:"));
        };
        if let Some(reason) = &report.aborted {
            add_line("aborted", reason);
        }

        // Show each objective with its measured value.
        for objective in &findings.objectives {
            let met = match objective.met {
                Some(true) => style::paint(TEXT, "met"),
                Some(false) => style::paint(BAD, "MISSED"),
                None => style::paint(WARN, "unknown"),
            };
            add_line(
                &objective.name,
                &format!("{} ({}) {met}", objective.measured, objective.objective),
            );
        }

        // Show the time that each stage of the recovery took, if it was observed.
        let recovery = findings.recovery;
        let milestone =
            |label: &str, ms: Option<u64>| ms.map(|ms| format!("{label} {}", human_millis(ms)));
        let milestones = [
            milestone("detected after", recovery.detect_ms),
            milestone("leader elected after", recovery.elect_ms),
            milestone("first write after", recovery.first_write_ms),
            milestone("all minions reconnected after", recovery.minions_back_ms),
        ];

        let milestones: Vec<String> = milestones.into_iter().flatten().collect();
        if !milestones.is_empty() {
            add_line("recovery", &milestones.join(", "));
        }

        // Compare the result with the forecast and with the previous run.
        for [label, predicted, measured, deviation] in report.forecast_rows() {
            add_line(
                &format!("forecast, {label}"),
                &format!("{predicted}; measured {measured}: {deviation}"),
            );
        }

        if let Some(previous) = &report.previous {
            let gap = human_millis(previous.write_gap_ms);
            add_line(
                "previous run",
                &format!("{}, write gap {gap} ({})", previous.verdict, previous.started),
            );
        }

        // Show how much was checked, then the violations and the open questions.
        let counts = &findings.counts;
        add_line(
            "checked",
            &format!(
                "{} against {}, {} with {} of {} ({} not known to have run)",
                plural(counts.writes, "write"),
                plural(counts.reads, "confirmed read"),
                plural(counts.jobs, "job"),
                counts.returned,
                plural(counts.returns_due, "return"),
                counts.not_run
            ),
        );

        for text in findings.lost.1.iter().chain(&findings.duplicated.1).chain(&findings.violations)
        {
            add_line("FOUND", &style::paint(BAD, &style::sanitize(text)));
        }

        for text in &findings.unknown {
            add_line("not determined", &style::sanitize(text));
        }

        for text in &report.follow_ups {
            add_line("to do", text);
        }

        out
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["OBJECTIVE", "WANTED", "MEASURED", "MET"]);
        for objective in &self.0.findings.objectives {
            let met = objective.met.map_or("unknown", |met| if met { "yes" } else { "NO" });
            table.row([
                objective.name.clone(),
                objective.objective.clone(),
                objective.measured.clone(),
                met.into(),
            ]);
        }

        table.note(format!("{}: {}", self.0.scenario.title, self.0.findings.verdict.name()));
        table
    }
}

/// Builds the list of earlier drills from `runs`, which has the directory and the report of each,
/// oldest first. The table begins with the newest, so that shortening leaves out the oldest.
pub(super) fn run_list(runs: &[(PathBuf, Report)]) -> List {
    let lines: Vec<RunLine<'_>> = runs
        .iter()
        .map(|(dir, report)| RunLine {
            drill: &report.drill,
            scenario: &report.scenario.id,
            started: &report.started,
            verdict: report.findings.verdict,
            write_gap_ms: report.findings.write_gap_ms,
            minion_gap_p99_ms: report.findings.minion_gaps_ms.map(|spread| spread.p99),
            lost: report.findings.lost.0,
            duplicated: report.findings.duplicated.0,
            dir,
        })
        .collect();

    let mut table = Table::new(&[
        "RUN",
        "STARTED",
        "SCENARIO",
        "VERDICT",
        "WRITE GAP",
        "MINION GAP P99",
        "LOST",
        "DUPLICATED",
    ]);
    for line in lines.iter().rev() {
        let cells = [
            line.drill.chars().take(8).collect(),
            line.started.to_owned(),
            line.scenario.to_owned(),
            line.verdict.name().to_owned(),
            human_millis(line.write_gap_ms),
            line.minion_gap_p99_ms.map(human_millis).unwrap_or_default(),
            line.lost.to_string(),
            line.duplicated.to_string(),
        ];
        table.row_with_verdict(cells, line.verdict != Verdict::Pass);
    }
    List::new(&lines, table)
}

/// The plan of a drill, and whether the guardrails allow it.
#[derive(Serialize, JsonSchema)]
pub(in crate::cli) struct PlanDocument<'a> {
    #[serde(flatten)]
    planned: &'a Planned,
    allowed: bool,
}

/// The summary of one earlier drill run.
#[derive(Serialize, JsonSchema)]
pub(in crate::cli) struct RunLine<'a> {
    drill: &'a str,
    scenario: &'a str,
    started: &'a str,
    verdict: Verdict,
    write_gap_ms: u64,
    minion_gap_p99_ms: Option<u64>,
    lost: u64,
    duplicated: u64,
    dir: &'a PathBuf,
}
