//! The report of a run as one self-contained HTML page without scripts.
//!
//! The page shows throughput, latency, the leader, connected minions and faults on one timeline.
//! Below that, it lists each violation with the operations that are evidence for it.
//!
//! ```text
//!   history ─▶ series (numbers over time) ─▶ draw (SVG) ─▶ page
//!   violations ─▶ operations that name the same things ─┘
//! ```
//!
//! This module only displays results. The verdict comes from [`crate::check`].

pub mod limits;
pub mod results;
pub mod series;

use crate::check::{Verdict, Violation, availability, describe_read};
use maud::{Html, html};
use saltern_drill::markup::html_page;
use saltern_drill::timeline::{Series, draw};
use saltern_fleet::measure::Spread;
use saltern_history::{Op, Operation};
use saltern_wire::time::human_millis;
use std::collections::BTreeMap;

/// The maximum number of violations that the report shows in detail. The rest are only counted.
const VIOLATIONS_MAX: usize = 40;

/// The maximum number of operations that the report shows for one violation.
const OPERATIONS_MAX: usize = 30;

/// The maximum number of characters that the report shows of one operation. The returns of a job
/// could otherwise fill pages.
const LINE_CHARS_MAX: usize = 400;

/// The entries of the timeline's legend: CSS class and label.
const LEGEND: [(&str, &str); 7] = [
    ("done", "carried out"),
    ("refused", "refused"),
    ("unknown", "unknown"),
    ("p50", "p50"),
    ("p99", "p99"),
    ("max", "longest"),
    ("fault", "a fault"),
];

/// A finished Jepsen run, with everything that its HTML report shows.
pub struct Run<'a> {
    /// The name of the run, such as `real: partitions`.
    pub title: String,
    /// The command that repeats the run.
    pub replay: String,
    /// Names and values for the top of the page, such as the seed.
    pub facts: Vec<(String, String)>,
    /// The history of the run.
    pub operations: &'a [Operation],
    /// The violations that the checkers found in the history.
    pub violations: &'a [Violation],
}

/// Renders the report of `run` as a self-contained HTML page.
pub fn page(run: &Run<'_>) -> String {
    let (class, verdict) = match Verdict::of(run.violations) {
        Verdict::Pass => ("pass", "pass"),
        Verdict::Fail => ("fail", "fail"),
        Verdict::Unknown => ("open", "unknown"),
    };
    let series = series::from_history(run.operations);

    let content = html! {
        h1 { (run.title) " " span class=(class) { (verdict) } }
        (summary(run, &series))
        section class="wide" {
            h2 { "Time line" }
            (draw::time_line(&series))
            p class="legend" {
                @for (class, label) in LEGEND { i class=(class) {} (label) " " }
            }
        }
        (anomalies(run))
        (operations_table(run.operations))
        (faults_table(run.operations))
        (availability_table(run.operations))
    };

    html_page(&format!("{}: {verdict}", run.title), include_str!("style.css"), content)
}

/// Renders the top of the report: the run's parameters (such as its seed), its operation count and
/// duration, and the command that repeats it.
fn summary(run: &Run<'_>, series: &Series) -> Html {
    let client_operations =
        run.operations.iter().filter(|operation| operation.op.is_client_request());
    let total = client_operations.clone().count();
    let succeeded = client_operations.filter(|operation| operation.ok).count();
    let length = format!("{:.1} s", series.length_ms as f64 / 1_000.0);

    html! {
        dl {
            @for (name, value) in &run.facts {
                div { dt { (name) } dd { (value) } }
            }
            div { dt { "operations" } dd { (total) ", " (succeeded) " carried out" } }
            div { dt { "length" } dd { (length) } }
        }
        p { "Again: " code { (run.replay) } }
    }
}

/// Renders the violations, each with the operations that are evidence for it.
fn anomalies(run: &Run<'_>) -> Html {
    // Serialising the history is expensive, and a run without violations does not need it.
    let mut history: Vec<HistoryLine> = Vec::new();
    if !run.violations.is_empty() {
        history.extend(run.operations.iter().map(HistoryLine::new));
        history.sort_unstable_by_key(|line| line.begun_ns);
    }

    let omitted = run.violations.len().saturating_sub(VIOLATIONS_MAX);

    html! {
        section {
            h2 { "Anomalies (" (run.violations.len()) ")" }
            @if run.violations.is_empty() {
                p {
                    "None: every promise that was looked at held, "
                    "and the run showed what it had to."
                }
            }
            @for violation in run.violations.iter().take(VIOLATIONS_MAX) {
                @let lines = evidence(violation, &history);
                details {
                    summary { (violation) }
                    @if lines.is_empty() {
                        p { "It is about the run as a whole." }
                    } @else {
                        pre {
                            @for line in &lines { (line) "\n" }
                        }
                    }
                }
            }
            @if omitted > 0 {
                p { "… and " (omitted) " more." }
            }
        }
    }
}

/// An operation of the history, prepared for searching and display.
struct HistoryLine {
    begun_ns: u64,
    /// The phrase by which a violation refers to this operation.
    reference: String,
    /// The operation as JSON.
    json: String,
}

impl HistoryLine {
    fn new(operation: &Operation) -> Self {
        let json = serde_json::to_string(operation).unwrap_or_default();
        Self { begun_ns: operation.begun_ns, reference: describe_read(operation), json }
    }
}

/// Returns the operations that `violation` refers to or that mention its subject, oldest first.
///
/// If there are too many, only the latest are returned, because that is where a violation shows.
/// The first line then says how many were left out.
fn evidence(violation: &Violation, history: &[HistoryLine]) -> Vec<String> {
    let subjects: Vec<String> =
        violation.subjects().iter().map(|name| format!("\"{name}\"")).collect();
    let description = violation.to_string();
    let is_relevant = |line: &&HistoryLine| {
        description.contains(&line.reference)
            || subjects.iter().any(|name| line.json.contains(name))
    };
    let relevant: Vec<&HistoryLine> = history.iter().filter(is_relevant).collect();

    let mut lines = Vec::new();
    let omitted = relevant.len().saturating_sub(OPERATIONS_MAX);
    if omitted > 0 {
        lines.push(format!("… {omitted} earlier ones"));
    }

    for line in &relevant[omitted..] {
        lines.push(match line.json.char_indices().nth(LINE_CHARS_MAX) {
            Some((end, _)) => format!("{}…", &line.json[..end]),
            None => line.json.clone(),
        });
    }

    lines
}

/// Renders the outcomes and latencies of each kind of operation.
fn operations_table(operations: &[Operation]) -> Html {
    let columns = ["kind", "carried out", "refused", "unknown", "p50", "p90", "p99", "longest"];
    let rows = html! {
        @for (kind, [succeeded, refused, unknown], latency) in series::operation_summaries(operations) {
            tr {
                td { (kind) }
                td { (succeeded) }
                td { (refused) }
                td { (unknown) }
                (percentile_cells(latency))
            }
        }
    };
    table_section("Operations", &columns, rows)
}

/// Renders how often each kind of fault was injected, and how often its effect was observed.
fn faults_table(operations: &[Operation]) -> Html {
    let mut faults: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    for operation in operations {
        if let Op::Strike { strike, .. } = &operation.op {
            let (injected, observed) = faults.entry(availability::kind(strike)).or_default();
            *injected += 1;
            *observed += usize::from(operation.ok);
        }
    }

    let rows = html! {
        @for (kind, (injected, observed)) in faults {
            tr { td { (kind) } td { (injected) } td { (observed) } }
        }
    };
    table_section("Faults", &["kind", "times", "seen"], rows)
}

/// Renders how long writes and minions were unavailable after each kind of fault.
fn availability_table(operations: &[Operation]) -> Html {
    let measured = availability::measure(operations);
    let row = |label: &str, gaps_ms: &[u64]| {
        html! {
            tr { td { (label) } td { (gaps_ms.len()) } (percentile_cells(Spread::of(gaps_ms))) }
        }
    };

    let rows = html! {
        (row("writes, when a struck leader was replaced", &measured.failover_gaps_ms))
        (row("first write after all masters were back", &measured.whole_cluster_ms))
        @for (kind, gaps_ms) in &measured.write_gaps_ms {
            (row(&format!("writes, after {kind}"), gaps_ms))
        }
        @for (kind, gaps_ms) in &measured.minion_gaps_ms {
            (row(&format!("minions, after {kind}"), gaps_ms))
        }
    };

    table_section("Availability", &["gap", "times", "p50", "p90", "p99", "longest"], rows)
}

/// Renders a section with a heading and a table of `rows` under these column titles.
fn table_section(heading: &str, columns: &[&str], rows: Html) -> Html {
    html! {
        section {
            h2 { (heading) }
            table {
                tr {
                    @for column in columns { th { (column) } }
                }
                (rows)
            }
        }
    }
}

/// Renders four cells with the p50, p90, p99 and maximum of a duration in milliseconds.
fn percentile_cells(spread: Option<Spread>) -> Html {
    html! {
        @if let Some(spread) = spread {
            @for millis in [spread.p50, spread.p90, spread.p99, spread.max] {
                td { (human_millis(millis)) }
            }
        } @else {
            @for _ in 0..4 { td { "–" } }
        }
    }
}

#[cfg(test)]
mod tests;
