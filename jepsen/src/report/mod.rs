//! A run as a page: one HTML file with everything in it, no scripts, nothing from elsewhere. Throughput, latency, who leads, how
//! many minions have a master, and the faults, on one time line; then what was found, with the operations that show it.
//!
//! ```text
//!   history ─▶ series (numbers over time) ─▶ draw (SVG) ─▶ page
//!   violations ─▶ operations that name the same things ─┘
//! ```
//!
//! **It refuses** to judge: the verdict comes from [`crate::check`], and a page shows it as it is.

pub mod limits;
pub mod results;
pub mod series;

use crate::check::{Verdict, Violation, availability, place};
use saltern_history::{Op, Operation};
use saltern_lab::measure::Spread;
use saltern_lab::timeline::{Series, draw, escape, put};
use saltern_wire::time::human_millis;
use std::collections::BTreeMap;

/// Violations that are shown one by one; the rest are counted.
const VIOLATIONS_MAX: usize = 40;

/// Operations that are shown with one violation.
const OPERATIONS_MAX: usize = 30;

/// A line of history is cut here: a job's returns fill pages.
const LINE_MAX: usize = 400;

/// A run that can be shown.
pub struct Run<'a> {
    /// What was run, e.g. `real: partitions`.
    pub title: String,
    /// The command that runs the same again.
    pub replay: String,
    /// Lines for the head: name and value, e.g. the seed.
    pub facts: Vec<(String, String)>,
    /// What happened.
    pub operations: &'a [Operation],
    /// What it broke.
    pub violations: &'a [Violation],
}

/// The run as a page.
pub fn page(run: &Run<'_>) -> String {
    let verdict = Verdict::of(run.violations);
    let (class, word) = match verdict {
        Verdict::Pass => ("pass", "pass"),
        Verdict::Fail => ("fail", "fail"),
        Verdict::Unknown => ("open", "unknown"),
    };
    let series = series::of(run.operations);
    let mut text = String::with_capacity(256 * 1024);
    let title = escape(&run.title);
    let style = include_str!("style.css");
    put(
        &mut text,
        format_args!(
            "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
             <title>{title}: {word}</title><style>\n{style}</style></head><body><main>\n\
             <h1>{title} <span class=\"{class}\">{word}</span></h1>\n"
        ),
    );
    head(run, &series, &mut text);
    put(
        &mut text,
        format_args!("<section class=\"wide\"><h2>Time line</h2>{}{}</section>\n", draw::time_line(&series), LEGEND),
    );
    anomalies(run, &mut text);
    tables(run, &mut text);
    text.push_str("</main></body></html>\n");
    text
}

const LEGEND: &str = "<p class=\"legend\"><i class=\"done\"></i>carried out <i class=\"refused\"></i>refused \
    <i class=\"unknown\"></i>unknown <i class=\"p50\"></i>p50 <i class=\"p99\"></i>p99 <i class=\"max\"></i>longest \
    <i class=\"fault\"></i>a fault</p>";

fn head(run: &Run<'_>, series: &Series, text: &mut String) {
    let clients = run.operations.iter().filter(|operation| operation.op.is_of_a_client());
    let (all, done) = clients.fold((0, 0), |(all, done), operation| (all + 1, done + u64::from(operation.ok)));
    text.push_str("<dl>");
    let length = format!("{:.1} s", series.length_ms as f64 / 1_000.0);
    let counted = [("operations".to_owned(), format!("{all}, {done} carried out")), ("length".to_owned(), length)];
    for (name, value) in run.facts.iter().chain(&counted) {
        put(text, format_args!("<div><dt>{}</dt><dd>{}</dd></div>", escape(name), escape(value)));
    }
    put(text, format_args!("</dl><p>Again: <code>{}</code></p>\n", escape(&run.replay)));
}

fn anomalies(run: &Run<'_>, text: &mut String) {
    put(text, format_args!("<section><h2>Anomalies ({})</h2>\n", run.violations.len()));
    if run.violations.is_empty() {
        text.push_str("<p>None: every promise that was looked at held, and the run showed what it had to.</p>");
    }
    let mut lines: Vec<Line> = Vec::new();
    if !run.violations.is_empty() {
        lines.extend(run.operations.iter().map(Line::of));
        lines.sort_unstable_by_key(|line| line.begun_ns);
    }
    for violation in run.violations.iter().take(VIOLATIONS_MAX) {
        let shown = evidence(violation, &lines);
        put(text, format_args!("<details><summary>{}</summary>", escape(&violation.to_string())));
        if shown.is_empty() {
            text.push_str("<p>It is about the run as a whole.</p>");
        } else {
            text.push_str("<pre>");
            for line in shown {
                put(text, format_args!("{}\n", escape(&line)));
            }
            text.push_str("</pre>");
        }
        text.push_str("</details>\n");
    }
    if let Some(more) = run.violations.len().checked_sub(VIOLATIONS_MAX).filter(|more| *more > 0) {
        put(text, format_args!("<p>… and {more} more.</p>"));
    }
    text.push_str("</section>\n");
}

/// An operation as it is shown.
struct Line {
    begun_ns: u64,
    /// Where a violation says that it was seen.
    place: String,
    text: String,
}

impl Line {
    fn of(operation: &Operation) -> Self {
        let text = serde_json::to_string(operation).unwrap_or_default();
        Self { begun_ns: operation.begun_ns, place: place(operation), text }
    }
}

/// The lines that name what a violation is about, or that it names, of all lines, oldest first.
fn evidence(violation: &Violation, lines: &[Line]) -> Vec<String> {
    let names: Vec<String> = violation.about().iter().map(|name| format!("\"{name}\"")).collect();
    let words = violation.to_string();
    let is_named = |line: &&Line| words.contains(&line.place) || names.iter().any(|name| line.text.contains(name));
    let shown: Vec<&String> = lines.iter().filter(is_named).map(|line| &line.text).collect();
    // The last ones are those in which it shows.
    let left_out = shown.len().saturating_sub(OPERATIONS_MAX);
    let lines = shown.into_iter().skip(left_out).map(|line| match line.char_indices().nth(LINE_MAX) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line.clone(),
    });
    let more = (left_out > 0).then(|| format!("… {left_out} earlier ones"));
    more.into_iter().chain(lines).collect()
}

fn tables(run: &Run<'_>, text: &mut String) {
    text.push_str("<section><h2>Operations</h2><table><tr><th>kind<th>carried out<th>refused<th>unknown<th>p50<th>p90<th>p99<th>longest</tr>\n");
    for (name, [done, refused, unknown], took) in series::kinds(run.operations) {
        let name = escape(&name);
        put(text, format_args!("<tr><td>{name}<td>{done}<td>{refused}<td>{unknown}{}</tr>\n", cells(took)));
    }
    text.push_str("</table></section>\n<section><h2>Faults</h2><table><tr><th>kind<th>times<th>seen</tr>\n");
    let mut faults: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    for operation in run.operations {
        if let Op::Strike { strike, .. } = &operation.op {
            let (made, seen) = faults.entry(availability::kind(strike)).or_default();
            *made += 1;
            *seen += usize::from(operation.ok);
        }
    }
    for (kind, (made, seen)) in faults {
        put(text, format_args!("<tr><td>{}<td>{made}<td>{seen}</tr>\n", escape(&kind)));
    }
    text.push_str("</table></section>\n<section><h2>Availability</h2><table><tr><th>gap<th>times<th>p50<th>p90<th>p99<th>longest</tr>\n");
    let measured = availability::measure(run.operations);
    let mut row = |name: String, gaps: &[u64]| {
        let spread = Spread::of(gaps);
        put(text, format_args!("<tr><td>{}<td>{}{}</tr>\n", escape(&name), gaps.len(), cells(spread)));
    };
    row("writes, when a struck leader was replaced".into(), &measured.failover_gaps_ms);
    row("first write after all masters were back".into(), &measured.whole_cluster_ms);
    let rows = |gaps: &BTreeMap<String, Vec<u64>>, what: &str| -> Vec<(String, Vec<u64>)> {
        gaps.iter().map(|(kind, gaps)| (format!("{what} {kind}"), gaps.clone())).collect()
    };
    for (name, gaps) in rows(&measured.write_gaps_ms, "writes, after")
        .into_iter()
        .chain(rows(&measured.minion_gaps_ms, "minions, after"))
    {
        row(name, &gaps);
    }
    text.push_str("</table></section>\n");
}

/// Four cells of a distribution in milliseconds.
fn cells(spread: Option<Spread>) -> String {
    match spread {
        Some(Spread { p50, p90, p99, max, .. }) => {
            format!("<td>{}<td>{}<td>{}<td>{}", human_millis(p50), human_millis(p90), human_millis(p99), human_millis(max))
        }
        None => "<td>–<td>–<td>–<td>–".into(),
    }
}

#[cfg(test)]
mod tests;
