//! A drill's report as one HTML page: the verdict, the objectives next to the measurements, the
//! timeline, and then the details.

use super::{Report, series};
use crate::judge::{Findings, Verdict};
use crate::markup::html_page;
use crate::note::Note;
use crate::timeline::draw;
use maud::{Html, html};
use saltern_fleet::measure::Spread;
use saltern_wire::time::human_millis;

/// The most lines of the drill's log that are shown. A longer log mostly repeats itself.
const LOG_LINES_MAX: usize = 200;

/// The entries of the timeline's legend: CSS class and label.
const LEGEND: [(&str, &str); 7] = [
    ("fault", "fault active (shaded)"),
    ("done", "acknowledged"),
    ("refused", "refused"),
    ("unknown", "unknown"),
    ("p50", "p50"),
    ("p99", "p99"),
    ("max", "longest"),
];

/// Renders the report as a self-contained HTML page. `notes` are the observations of the drill.
pub fn page(report: &Report, notes: &[Note]) -> String {
    let title = format!("{}: {}", report.scenario.title, report.findings.verdict.name());
    let content = html! {
        (header(report))
        (objectives(report))
        (timeline(notes))
        (recovery(&report.findings))
        (consistency(&report.findings))
        (comparisons(report))
        (steps_and_log(report, notes))
        (about(report))
    };
    html_page(&title, include_str!("style.css"), content)
}

/// Renders the title, the verdict and the follow-up actions.
fn header(report: &Report) -> Html {
    let scenario = &report.scenario;
    let findings = &report.findings;

    // `class` is the CSS class of the verdict's box.
    let (class, explanation) = match findings.verdict {
        Verdict::Pass => ("pass", "Every objective was met.".to_owned()),
        Verdict::Missed => {
            ("bad", "An objective was missed or a guarantee was violated.".to_owned())
        }
        Verdict::Aborted => {
            let reason = report.aborted.as_deref().unwrap_or("no reason was recorded");
            ("open", format!("The drill was aborted: {reason}."))
        }
        Verdict::Unknown => {
            ("open", format!("The result is inconclusive: {}.", findings.unknown.join("; ")))
        }
    };

    html! {
        h1 { (scenario.title) }
        p class="soft" {
            @if let Some(number) = &scenario.drill { (number) " · " }
            (scenario.id) " · " (report.started) " · " (human_millis(report.took_ms))
        }
        div class={ "verdict " (class) } role="status" {
            strong { (findings.verdict.name()) }
            span { (explanation) }
        }
        @if !report.follow_ups.is_empty() {
            section {
                h2 { "Next steps" }
                ul {
                    @for follow_up in &report.follow_ups { li { (follow_up) } }
                }
            }
        }
    }
}

/// Renders each objective with its measurement and whether it was met.
fn objectives(report: &Report) -> Html {
    html! {
        section {
            h2 { "Objectives and results" }
            p { (report.scenario.hypothesis) }
            table {
                tr { th { "objective" } th { "wanted" } th { "measured" } th {} }
                @for check in &report.findings.objectives {
                    tr {
                        td { (check.name) }
                        td { (check.objective) }
                        td { (check.measured) }
                        @match check.met {
                            Some(true) => { td class="yes" { "met" } },
                            Some(false) => { td class="no" { "missed" } },
                            None => { td class="open" { "unknown" } },
                        }
                    }
                }
            }
        }
    }
}

fn timeline(notes: &[Note]) -> Html {
    html! {
        section {
            h2 { "Timeline" }
            div class="scroll" { (draw::time_line(&series::from_notes(notes))) }
            p class="legend" {
                @for (class, label) in LEGEND {
                    span { i class=(class) {} (label) } " "
                }
            }
        }
    }
}

/// Renders the section of a drill's HTML report with the duration of each stage of the recovery,
/// and the outages of writes and minions. Canaries are the minions that receive test jobs.
fn recovery(findings: &Findings) -> Html {
    let recovery = findings.recovery;
    let stages = [
        ("failure detected (no other master follows the old leader)", recovery.detect_ms),
        ("new leader elected", recovery.elect_ms),
        ("first new write acknowledged", recovery.first_write_ms),
        ("all minions reconnected", recovery.minions_back_ms),
    ];

    html! {
        section {
            h2 { "Recovery times, measured from the first fault" }
            div class="pair" {
                table {
                    @for (stage, millis) in stages {
                        tr { td { (stage) } td class="n" { (optional_millis(millis)) } }
                    }
                }
                table {
                    tr {
                        td { "longest pause in writes, through any master" }
                        td class="n" { (human_millis(findings.write_gap_ms)) }
                    }
                    @for (master, millis) in &findings.write_gaps_ms {
                        tr {
                            td { "… through " (master) " only" }
                            td class="n" { (human_millis(*millis)) }
                        }
                    }
                    @if let Some(spread) = findings.minion_gaps_ms {
                        (percentile_row("time a minion had no master", spread))
                    }
                    @if let Some(spread) = findings.round_trip_ms {
                        (percentile_row("time for a test job to return from all canary \
                                         minions", spread))
                    }
                }
            }
        }
    }
}

/// Renders a table row with the percentiles of a duration that was measured in milliseconds.
fn percentile_row(label: &str, spread: Spread) -> Html {
    let percentiles = [spread.p50, spread.p99, spread.max].map(human_millis);

    html! {
        tr {
            td { (label) ": p50 · p99 · maximum, sample size " (spread.count) }
            td class="n" { (percentiles.join(" · ")) }
        }
    }
}

/// Formats a duration, or returns a dash if it was not measured.
fn optional_millis(millis: Option<u64>) -> String {
    millis.map_or_else(|| "–".to_owned(), human_millis)
}

/// Renders the section of a drill's HTML report on how many operations were lost or duplicated, and
/// what was checked to find that out. Canaries are the minions that receive test jobs.
fn consistency(findings: &Findings) -> Html {
    let counts = &findings.counts;
    let (lost_count, lost) = &findings.lost;
    let (duplicated_count, duplicated) = &findings.duplicated;
    let problems: Vec<&String> = lost
        .iter()
        .chain(duplicated)
        .chain(&findings.violations)
        .chain(&findings.unknown)
        .collect();

    html! {
        section {
            h2 { "Lost: " (lost_count) ", duplicated: " (duplicated_count) }
            p {
                "The drill checked each acknowledged write against consistent reads and against "
                "its log index. It looked up each acknowledged job on every master, and compared "
                "the result with the record that the canary minions keep on their own disks."
            }
            p {
                "Writes: " (counts.writes) " acknowledged, " (counts.writes_refused) " refused, "
                (counts.writes_unknown) " with an unknown outcome. "
                "Consistent reads: " (counts.reads) ". Acknowledged jobs: " (counts.jobs) ". "
                "Returns: " (counts.returned) " of " (counts.returns_due) " received, "
                (counts.not_run) " missing for jobs that are not known to have run."
            }
            @if !problems.is_empty() {
                ul {
                    @for problem in problems { li { (problem) } }
                }
            }
        }
    }
}

/// Compares the measurements with the forecast and with the previous run. Renders nothing if
/// neither exists.
fn comparisons(report: &Report) -> Html {
    let forecast_rows = report.forecast_rows();
    if forecast_rows.is_empty() && report.previous.is_none() {
        return Html::default();
    }

    html! {
        section {
            h2 { "Comparison with the forecast and the previous run" }
            @if !forecast_rows.is_empty() {
                table {
                    tr { th { "name" } th { "predicted" } th { "measured" } th { "deviation" } }
                    @for row in &forecast_rows {
                        tr {
                            @for cell in row { td { (cell) } }
                        }
                    }
                }
            }
            (previous_run(report))
        }
    }
}

/// Renders this run next to the previous run of the same scenario on the same cluster.
fn previous_run(report: &Report) -> Html {
    let Some(previous) = &report.previous else {
        return html! {
            p class="soft" {
                "The reports directory has no earlier run of this scenario on this cluster."
            }
        };
    };

    let current = report.as_previous();
    let configuration = if current.digest == previous.digest { "the same" } else { "a different" };
    let previous_label = format!("{}, with {configuration} configuration", previous.started);

    html! {
        table {
            tr { th { "run" } th { "verdict" } th { "write gap" } th { "minion gap p99" } }
            @for (label, run) in [("this run", &current), (previous_label.as_str(), previous)] {
                tr {
                    td { (label) }
                    td { (run.verdict) }
                    td { (human_millis(run.write_gap_ms)) }
                    td { (optional_millis(run.minion_gap_p99_ms)) }
                }
            }
        }
    }
}

/// Renders the planned steps of the drill and the log of its run.
fn steps_and_log(report: &Report, notes: &[Note]) -> Html {
    let log = notes.iter().filter_map(log_line).take(LOG_LINES_MAX);

    html! {
        section {
            h2 { "Steps" }
            ol {
                @for step in &report.plan.steps { li { (step.description) } }
            }
            details {
                summary { "Log of the run" }
                div class="scroll" {
                    table {
                        @for (at_ms, text) in log {
                            @let seconds = format!("{:.1} s", at_ms as f64 / 1e3);
                            tr { td class="n" { (seconds) } td { (text) } }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the time and text of a note that belongs in the log, and `None` for a measurement.
fn log_line(note: &Note) -> Option<(u64, String)> {
    match note {
        Note::Remark { at_ms, words } | Note::Unwell { at_ms, words } => {
            Some((*at_ms, words.clone()))
        }
        Note::Phase { at_ms, phase } => Some((*at_ms, format!("— {} —", phase.name()))),
        Note::Fault { .. }
        | Note::Write { .. }
        | Note::Read { .. }
        | Note::Job { .. }
        | Note::Status { .. }
        | Note::Silent { .. }
        | Note::Moved { .. }
        | Note::Hash { .. }
        | Note::FreeSpace { .. }
        | Note::Revoked { .. }
        | Note::Served { .. }
        | Note::JobRecord { .. }
        | Note::Ran { .. }
        | Note::Workload { .. }
        | Note::LockedOut { .. }
        | Note::Restored { .. } => None,
    }
}

/// Renders the details that identify this run, and the command that repeats it.
fn about(report: &Report) -> Html {
    let versions: Vec<String> =
        report.versions.iter().map(|(name, version)| format!("{name} {version}")).collect();
    let command = format!(
        "saltern drill run {} --confirm {} --seed {}",
        report.scenario.id, report.cluster, report.seed
    );

    let details = [
        ("run", report.drill.clone()),
        ("cluster", report.cluster.clone()),
        ("operator", report.operator.clone()),
        ("versions", versions.join(", ")),
        ("configuration", report.digest.clone()),
        ("seed", report.seed.to_string()),
        ("canaries", report.canaries.join(", ")),
        ("repeat with", command),
    ];

    html! {
        section {
            h2 { "About this run" }
            dl {
                @for (name, value) in details {
                    dt { (name) }
                    dd { code { (value) } }
                }
            }
        }
    }
}
