//! A report as one page: the verdict first, what was expected beside what was measured, the time line, and then the rest.

use super::{Report, series};
use crate::judge::{Held, Verdict};
use crate::note::Note;
use saltern_lab::timeline::{draw, escape, put};
use saltern_wire::time::human_millis;

/// Lines of what was said that are shown; a drill with more says the same over and over.
const SAID_MAX: usize = 200;

const LEGEND: &str = "<p class=\"legend\"><span><i class=\"fault\"></i>a fault (shaded below)</span> \
    <span><i class=\"done\"></i>acknowledged</span> <span><i class=\"refused\"></i>refused</span> \
    <span><i class=\"unknown\"></i>unknown</span> <span><i class=\"p50\"></i>p50</span> <span><i class=\"p99\"></i>p99</span> \
    <span><i class=\"max\"></i>longest</span></p>";

/// The page.
pub fn page(report: &Report, notes: &[Note]) -> String {
    let mut text = String::with_capacity(128 * 1024);
    let (title, verdict) = (escape(&report.scenario.title), report.findings.verdict);
    let style = include_str!("style.css");
    put(
        &mut text,
        format_args!(
            "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" \
             content=\"width=device-width, initial-scale=1\"><title>{title}: {}</title><style>\n{style}</style></head>\
             <body><main>\n",
            verdict.name()
        ),
    );
    head(report, &mut text);
    objectives(report, &mut text);
    put(
        &mut text,
        format_args!(
            "<section><h2>Time line</h2><div class=\"scroll\">{}</div>{LEGEND}</section>\n",
            draw::time_line(&series::of(notes))
        ),
    );
    recovery(report, &mut text);
    checked(report, &mut text);
    forecast(report, &mut text);
    what_was_done(report, notes, &mut text);
    about(report, &mut text);
    text.push_str("</main></body></html>\n");
    text
}

fn head(report: &Report, text: &mut String) {
    let (scenario, findings) = (&report.scenario, &report.findings);
    let number = scenario.drill.as_ref().map(|drill| format!("{drill} · ")).unwrap_or_default();
    let (class, words) = match findings.verdict {
        Verdict::Pass => ("pass", "Every objective was met.".to_owned()),
        Verdict::Missed => ("bad", "An objective was missed or a promise broken.".into()),
        Verdict::Aborted => {
            ("open", format!("Broken off: {}.", report.aborted.as_deref().unwrap_or("no reason is given")))
        }
        Verdict::Unknown => ("open", format!("It could not be found out: {}.", findings.unknown.join("; "))),
    };
    put(
        text,
        format_args!(
            "<h1>{}</h1><p class=\"soft\">{}{} · {} · {}</p>\n<div class=\"verdict {class}\" role=\"status\"><strong>{}</strong>\
             <span>{}</span></div>\n",
            escape(&scenario.title),
            escape(&number),
            escape(&scenario.id),
            escape(&report.started),
            human_millis(report.took_ms),
            findings.verdict.name(),
            escape(&words)
        ),
    );
    if !report.follow_ups.is_empty() {
        text.push_str("<section><h2>What to do now</h2><ul>");
        for todo in &report.follow_ups {
            put(text, format_args!("<li>{}</li>", escape(todo)));
        }
        text.push_str("</ul></section>\n");
    }
}

fn met(held: &Held) -> &'static str {
    match held.met {
        Some(true) => "<td class=\"yes\">met",
        Some(false) => "<td class=\"no\">missed",
        None => "<td class=\"open\">unknown",
    }
}

fn objectives(report: &Report, text: &mut String) {
    put(
        text,
        format_args!(
            "<section><h2>Expected and measured</h2><p>{}</p><table><tr><th>objective<th>wanted<th>measured<th></tr>",
            escape(&report.scenario.hypothesis)
        ),
    );
    for held in &report.findings.held {
        let (what, wanted, measured) = (escape(&held.what), escape(&held.objective), escape(&held.measured));
        put(text, format_args!("<tr><td>{what}<td>{wanted}<td>{measured}{}</tr>\n", met(held)));
    }
    text.push_str("</table></section>\n");
}

fn recovery(report: &Report, text: &mut String) {
    let findings = &report.findings;
    let told = |ms: Option<u64>| ms.map_or_else(|| "–".to_owned(), human_millis);
    let recovery = findings.recovery;
    text.push_str("<section><h2>Recovery, from the first fault on</h2><div class=\"pair\"><table>");
    for (what, ms) in [
        ("noticed: no other master named the former leader", recovery.detect_ms),
        ("elected: another leader was named", recovery.elect_ms),
        ("first write that was asked for afterwards", recovery.first_write_ms),
        ("all minions with a master again", recovery.minions_back_ms),
    ] {
        put(text, format_args!("<tr><td>{what}<td class=\"n\">{}</tr>", told(ms)));
    }
    text.push_str("</table><table>");
    put(
        text,
        format_args!(
            "<tr><td>longest time without a write, through any master<td class=\"n\">{}</tr>",
            human_millis(findings.write_gap_ms)
        ),
    );
    for (master, ms) in &findings.write_gaps_ms {
        put(text, format_args!("<tr><td>… through {} only<td class=\"n\">{}</tr>", escape(master), human_millis(*ms)));
    }
    if let Some(spread) = findings.minion_gaps_ms {
        put(
            text,
            format_args!(
                "<tr><td>minion without a master, p50 · p99 · longest, of {}<td class=\"n\">{} · {} · {}</tr>",
                spread.count,
                human_millis(spread.p50),
                human_millis(spread.p99),
                human_millis(spread.max)
            ),
        );
    }
    if let Some(spread) = findings.round_trip_ms {
        put(
            text,
            format_args!(
                "<tr><td>whole job of all canaries, p50 · p99 · longest, of {}<td class=\"n\">{} · {} · {}</tr>",
                spread.count,
                human_millis(spread.p50),
                human_millis(spread.p99),
                human_millis(spread.max)
            ),
        );
    }
    text.push_str("</table></div></section>\n");
}

fn checked(report: &Report, text: &mut String) {
    let (findings, counts) = (&report.findings, &report.findings.counts);
    put(
        text,
        format_args!(
            "<section><h2>Lost and doubled: {} and {}</h2><p>Counted, not assumed: {} acknowledged writes were held against {} \
             confirmed reads and against their places in the log; {} acknowledged jobs were looked up at every master, and held \
             against what the canaries wrote down on their own disks ({} of {} returns are there, {} never ran and say why). {} \
             writes were refused, {} have an unknown outcome.</p>",
            findings.lost.0,
            findings.doubled.0,
            counts.writes,
            counts.reads,
            counts.jobs,
            counts.returned,
            counts.returns_due,
            counts.not_run,
            counts.writes_refused,
            counts.writes_unknown
        ),
    );
    let all = findings.lost.1.iter().chain(&findings.doubled.1).chain(&findings.broken).chain(&findings.unknown);
    let lines: String = all.map(|line| format!("<li>{}</li>", escape(line))).collect();
    if !lines.is_empty() {
        put(text, format_args!("<ul>{lines}</ul>"));
    }
    text.push_str("</section>\n");
}

fn forecast(report: &Report, text: &mut String) {
    let rows = report.forecast_rows();
    if rows.is_empty() && report.previous.is_none() {
        return;
    }
    text.push_str("<section><h2>Forecast and last time</h2>");
    if !rows.is_empty() {
        text.push_str("<table><tr><th>what<th>foretold<th>measured<th>off</tr>");
        for [what, foretold, measured, off] in rows.map_cells() {
            put(text, format_args!("<tr><td>{what}<td>{foretold}<td>{measured}<td>{off}</tr>"));
        }
        text.push_str("</table>");
    }
    match &report.previous {
        None => text.push_str(
            "<p class=\"soft\">This scenario was not run on this cluster before, as far as this folder tells.</p>",
        ),
        Some(previous) => {
            let gap = |ms: Option<u64>| ms.map_or_else(|| "–".to_owned(), human_millis);
            let now = report.as_previous();
            let same = if now.digest == previous.digest { "the same" } else { "another" };
            put(
                text,
                format_args!(
                    "<table><tr><th>run<th>verdict<th>write gap<th>minion gap p99</tr><tr><td>this one<td>{}<td>{}<td>{}</tr>\
                     <tr><td>{}, on {same} configuration<td>{}<td>{}<td>{}</tr></table>",
                    escape(&now.verdict),
                    human_millis(now.write_gap_ms),
                    gap(now.minion_gap_p99_ms),
                    escape(&previous.started),
                    escape(&previous.verdict),
                    human_millis(previous.write_gap_ms),
                    gap(previous.minion_gap_p99_ms)
                ),
            );
        }
    }
    text.push_str("</section>\n");
}

/// Cells that may stand in a page.
trait Cells {
    fn map_cells(self) -> Vec<[String; 4]>;
}

impl Cells for Vec<[String; 4]> {
    fn map_cells(self) -> Vec<[String; 4]> {
        self.into_iter().map(|row| row.map(|cell| escape(&cell))).collect()
    }
}

fn what_was_done(report: &Report, notes: &[Note], text: &mut String) {
    text.push_str("<section><h2>What was done</h2><ol>");
    for step in &report.plan.steps {
        put(text, format_args!("<li>{}</li>", escape(&step.words)));
    }
    text.push_str("</ol><details><summary>What was said while it ran</summary><div class=\"scroll\"><table>");
    let said = notes.iter().filter_map(|note| match note {
        Note::Said { at_ms, words } | Note::Unwell { at_ms, words } => Some((*at_ms, words.clone())),
        Note::Phase { at_ms, phase } => Some((*at_ms, format!("— {} —", phase.name()))),
        Note::Fault { .. }
        | Note::Write { .. }
        | Note::Read { .. }
        | Note::Job { .. }
        | Note::Status { .. }
        | Note::Silent { .. }
        | Note::Moved { .. }
        | Note::Hash { .. }
        | Note::Room { .. }
        | Note::Revoked { .. }
        | Note::Served { .. }
        | Note::Truth { .. }
        | Note::Ran { .. }
        | Note::Restored { .. } => None,
    });
    for (at, words) in said.take(SAID_MAX) {
        put(text, format_args!("<tr><td class=\"n\">{:.1} s<td>{}</tr>\n", at as f64 / 1e3, escape(&words)));
    }
    text.push_str("</table></div></details></section>\n");
}

fn about(report: &Report, text: &mut String) {
    let versions: Vec<String> = report.versions.iter().map(|(name, version)| format!("{name} {version}")).collect();
    text.push_str("<section><h2>About this run</h2><dl>");
    for (what, value) in [
        ("run", report.drill.clone()),
        ("cluster", report.cluster.clone()),
        ("operator", report.operator.clone()),
        ("programs", versions.join(", ")),
        ("configuration", report.digest.clone()),
        ("seed", report.seed.to_string()),
        ("canaries", report.canaries.join(", ")),
        (
            "again",
            format!("saltern drill run {} --confirm {} --seed {}", report.scenario.id, report.cluster, report.seed),
        ),
    ] {
        put(text, format_args!("<dt>{what}</dt><dd><code>{}</code></dd>", escape(&value)));
    }
    text.push_str("</dl></section>\n");
}
