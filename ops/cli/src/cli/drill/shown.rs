//! Drills as every format shows them.

use crate::output::style::{self, BAD, HEAD, TEXT, WARN};
use crate::output::table::Table;
use crate::output::{Page, document};
use saltern_drill::judge::Verdict;
use saltern_drill::plan::Plan;
use saltern_drill::report::Report;
use saltern_drill::scenario::Scenario;
use saltern_wire::Value;
use saltern_wire::api::Forecast;
use saltern_wire::time::human_millis;
use schemars::JsonSchema;
use serde::Serialize;
use std::fmt::Write as _;
use std::path::PathBuf;

/// The scenarios.
pub(super) struct Listed(pub Vec<Scenario>);

impl Page for Listed {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        self.table().text()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["SCENARIO", "DRILL", "WHAT", "WRITE GAP", "MINION GAP P99"]);
        for scenario in &self.0 {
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
        table
    }
}

/// A plan.
#[derive(Serialize, JsonSchema)]
pub(in crate::cli) struct Planned {
    pub scenario: Scenario,
    pub plan: Plan,
    pub forecast: Option<Forecast>,
    pub cluster: String,
    pub canaries: Vec<String>,
}

impl Planned {
    /// For people.
    pub fn text(&self) -> String {
        let plan = &self.plan;
        let scenario = &self.scenario;
        let head = |text: &str| style::paint(HEAD, text);
        let mut out = format!(
            "{} ({}) on the cluster {}\n",
            head(&scenario.title),
            scenario.id,
            self.cluster
        );

        let mut say = |what: &str, words: String| {
            // Writing into a text cannot fail.
            let _ = writeln!(out, "{:<16}{words}", format!("{what}:"));
        };
        say("expected", scenario.hypothesis.clone());

        for (place, step) in plan.steps.iter().enumerate() {
            let at = step
                .at_ms
                .filter(|at| *at > 0)
                .map(|at| format!(" (at {})", human_millis(at)))
                .unwrap_or_default();
            say(&format!("step {}", place + 1), format!("{}{at}", step.description));
        }

        let gone: Vec<&str> = plan.offline.iter().map(String::as_str).collect();
        if gone.is_empty() {
            say("takes away", "no master".into());
        } else {
            let (left, majority) = plan.voters_left;
            say(
                "takes away",
                format!(
                    "{} at one time; {left} voters are left, {majority} are a majority",
                    gone.join(", ")
                ),
            );
        }

        match self.forecast.as_ref().map(|forecast| (forecast.write_gap_ms, forecast.minions_moved))
        {
            None => {}
            Some((None, moved)) => {
                say("forecast", format!("writes stop until they are back; {moved} minions move"))
            }
            Some((Some((from, to)), moved)) => {
                say(
                    "forecast",
                    format!(
                        "no writes for {} to {}; {moved} minions move",
                        human_millis(from),
                        human_millis(to)
                    ),
                );
            }
        }

        let minions = scenario
            .objectives
            .minion_gap_p99_ms
            .map(|ms| format!(", minion gap p99 ≤ {}", human_millis(ms)));

        let gap = human_millis(scenario.objectives.write_gap_ms);
        let lost = scenario.objectives.lost;
        let duplicated = scenario.objectives.duplicated;
        say(
            "objectives",
            format!(
                "write gap ≤ {gap}{}, lost ≤ {lost}, duplicated ≤ {duplicated}",
                minions.unwrap_or_default()
            ),
        );

        match self.canaries.as_slice() {
            [] => say(
                "canaries",
                style::paint(WARN, "none: no minion is connected, so no job is watched"),
            ),
            canaries => say("canaries", canaries.join(", ")),
        }

        for refused in &plan.refused {
            say("NOT ALLOWED", style::paint(BAD, refused));
        }

        out
    }
}

impl Page for Planned {
    fn document(&self) -> Value {
        document(&PlanDocument { planned: self, allowed: self.plan.refused.is_empty() })
    }

    fn nested(&self) -> String {
        self.text()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["STEP", "AT", "FOR", "WHAT"]);
        for (place, step) in self.plan.steps.iter().enumerate() {
            let at = step.at_ms.map(human_millis).unwrap_or_default();
            table.row([
                (place + 1).to_string(),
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

/// A report.
pub(super) struct Shown(pub Report);

impl Page for Shown {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn nested(&self) -> String {
        let report = &self.0;
        let findings = &self.0.findings;
        let colour = match findings.verdict {
            Verdict::Pass => TEXT,
            Verdict::Missed => BAD,
            Verdict::Aborted | Verdict::Unknown => WARN,
        };
        let verdict = style::paint(colour, findings.verdict.name());
        let mut out = format!("{}: {verdict}\n", style::paint(HEAD, &report.scenario.title));
        let mut say = |what: &str, words: &str| {
            // Writing into a text cannot fail.
            let _ = writeln!(out, "  {:<26}{words}", format!("{what}:"));
        };
        if let Some(reason) = &report.aborted {
            say("broken off", reason);
        }

        for held in &findings.objectives {
            let met = match held.met {
                Some(true) => style::paint(TEXT, "met"),
                Some(false) => style::paint(BAD, "MISSED"),
                None => style::paint(WARN, "unknown"),
            };
            say(&held.name, &format!("{} ({}) {met}", held.measured, held.objective));
        }

        let recovery = findings.recovery;
        let part =
            |what: &str, ms: Option<u64>| ms.map(|ms| format!("{what} {}", human_millis(ms)));
        let parts = [
            part("noticed after", recovery.detect_ms),
            part("elected after", recovery.elect_ms),
            part("first write after", recovery.first_write_ms),
            part("all minions back after", recovery.minions_back_ms),
        ];

        let parts: Vec<String> = parts.into_iter().flatten().collect();
        if !parts.is_empty() {
            say("recovery", &parts.join(", "));
        }

        for [what, foretold, measured, off] in report.forecast_rows() {
            say(&format!("forecast, {what}"), &format!("{foretold}; it was {measured}: {off}"));
        }

        if let Some(previous) = &report.previous {
            let gap = human_millis(previous.write_gap_ms);
            say(
                "last time",
                &format!("{}, write gap {gap} ({})", previous.verdict, previous.started),
            );
        }

        let counts = &findings.counts;
        say(
            "checked",
            &format!(
                "{} writes against {} confirmed reads, {} jobs with {} of {} returns ({} never \
                 ran)",
                counts.writes,
                counts.reads,
                counts.jobs,
                counts.returned,
                counts.returns_due,
                counts.not_run
            ),
        );

        for words in
            findings.lost.1.iter().chain(&findings.duplicated.1).chain(&findings.violations)
        {
            say("FOUND", &style::paint(BAD, &style::clean(words)));
        }

        for words in &findings.unknown {
            say("not found out", &style::clean(words));
        }

        for words in &report.follow_ups {
            say("to do", words);
        }

        out
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["OBJECTIVE", "WANTED", "MEASURED", "MET"]);
        for held in &self.0.findings.objectives {
            let met = held.met.map_or("unknown", |met| if met { "yes" } else { "NO" });
            table.row([
                held.name.clone(),
                held.objective.clone(),
                held.measured.clone(),
                met.into(),
            ]);
        }

        table.note(format!("{}: {}", self.0.scenario.title, self.0.findings.verdict.name()));
        table
    }
}

/// Earlier runs.
pub(super) struct Runs(pub Vec<(PathBuf, Report)>);

impl Page for Runs {
    fn document(&self) -> Value {
        Value::Array(self.lines())
    }

    fn lines(&self) -> Vec<Value> {
        let line = |(path, report): &(PathBuf, Report)| {
            document(&RunLine {
                drill: &report.drill.to_string(),
                scenario: &report.scenario.id,
                started: &report.started,
                verdict: report.findings.verdict,
                write_gap_ms: report.findings.write_gap_ms,
                minion_gap_p99_ms: report.findings.minion_gaps_ms.map(|spread| spread.p99),
                lost: report.findings.lost.0,
                duplicated: report.findings.duplicated.0,
                dir: path,
            })
        };
        self.0.iter().map(line).collect()
    }

    fn nested(&self) -> String {
        self.table().text()
    }

    fn table(&self) -> Table {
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

        for (_, report) in &self.0 {
            let findings = &report.findings;
            table.row([
                report.drill.chars().take(8).collect(),
                report.started.clone(),
                report.scenario.id.clone(),
                findings.verdict.name().into(),
                human_millis(findings.write_gap_ms),
                findings.minion_gaps_ms.map(|spread| human_millis(spread.p99)).unwrap_or_default(),
                findings.lost.0.to_string(),
                findings.duplicated.0.to_string(),
            ]);
        }

        table
    }
}

/// What a drill would do, and whether it may.
#[derive(Serialize, JsonSchema)]
pub(in crate::cli) struct PlanDocument<'a> {
    #[serde(flatten)]
    planned: &'a Planned,
    allowed: bool,
}

/// One drill that was run.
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
