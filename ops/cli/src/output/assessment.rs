//! Prints the report of `saltern migrate assess`.
//!
//! Its length depends on the number of places with a finding, and not on the number of hosts. The
//! most important parts come last, next to the verdict.

use super::style::{BAD, HEAD, TEXT, paint, sanitize};
use super::table::Table;
use super::{Printable, document};
use saltern_wire::Value;
use saltern_wire::migration::{Assessment, Finding, FindingKind, Verdict};
use saltern_wire::text::plural;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of hosts that a list names, so that it fits on a line.
const HOSTS_SHOWN_MAX: usize = 4;

/// The maximum number of messages for one place. A loop, or the name of each host, can make
/// hundreds of them.
const MESSAGES_SHOWN_MAX: usize = 3;

/// The maximum number of lines in a section whose findings affect no verdict, such as unused files.
const ASIDES_SHOWN_MAX: usize = 8;

/// The findings of one kind at one file and line, and the hosts that have them.
#[derive(Default)]
struct AtPlace<'a> {
    findings: BTreeSet<&'a Finding>,
    hosts: BTreeSet<&'a str>,
}

impl Printable for Assessment {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        let mut text = format!(
            "{} and {}, with salt_compatibility {}\n",
            plural(self.hosts.len(), "host"),
            plural(self.sls, "SLS file"),
            self.salt_compatibility
        );

        let unused = abridged(self.unused.iter().map(labelled).collect(), ASIDES_SHOWN_MAX);
        text += &section("Not reached by any of these hosts, and not counted", &unused);
        text += &section(
            "Orchestrations, not counted",
            &Vec::from_iter(self.orchestrations.iter().map(labelled)),
        );

        let (exposed, others): (Vec<&Finding>, Vec<_>) =
            self.installation.iter().partition(|finding| finding.kind == FindingKind::Exposed);
        let exposed = abridged(exposed.into_iter().map(line).collect(), ASIDES_SHOWN_MAX);
        text += &section(heading(FindingKind::Exposed), &exposed);
        text += &section("The installation", &Vec::from_iter(others.into_iter().map(labelled)));
        text += &findings_of_hosts(self);

        let mut by_verdict: BTreeMap<Verdict, BTreeSet<&str>> = BTreeMap::new();
        for (id, host) in &self.hosts {
            by_verdict.entry(host.verdict).or_default().insert(id);
        }
        let rows = by_verdict.iter().map(|(verdict, hosts)| {
            format!("{:<20} {:>4}  {}", answer(*verdict), hosts.len(), names(hosts))
        });
        text += &section("Will the host behave as it does under Salt?", &Vec::from_iter(rows));

        if let Some(same) = self.same_as_salt {
            text +=
                &format!("\nStock Salt produces the same data in {}.\n", plural(same, "rendering"));
        }
        format!("{text}\n{}\n", paint(if self.ready { TEXT } else { BAD }, &self.summary))
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["HOST", "VERDICT", "STATES", "FIRST FINDING"]);
        for (id, host) in &self.hosts {
            let first = host.findings.first().map(labelled).unwrap_or_default();
            table.row([id.clone(), answer(host.verdict).into(), host.states.to_string(), first]);
        }
        table
    }
}

/// Formats the findings of all hosts, grouped by their kind and then by the hosts that have them.
fn findings_of_hosts(assessment: &Assessment) -> String {
    let mut by_kind: BTreeMap<FindingKind, BTreeMap<(&str, usize), AtPlace<'_>>> = BTreeMap::new();
    for (id, host) in &assessment.hosts {
        for finding in &host.findings {
            let places = by_kind.entry(finding.kind).or_default();
            let place = places.entry((&finding.file, finding.line)).or_default();
            place.findings.insert(finding);
            place.hosts.insert(id);
        }
    }

    let mut text = String::new();
    for (kind, places) in by_kind.into_iter().rev() {
        let mut by_hosts: BTreeMap<BTreeSet<&str>, Vec<String>> = BTreeMap::new();
        for AtPlace { findings, hosts } in places.into_values() {
            let messages = abridged(findings.into_iter().map(line).collect(), MESSAGES_SHOWN_MAX);
            by_hosts.entry(hosts).or_default().extend(messages);
        }

        let mut lines = Vec::new();
        for (hosts, messages) in by_hosts {
            lines.push(format!("on {}", names(&hosts)));
            lines.extend(messages.iter().map(|message| format!("  {message}")));
        }
        text += &section(heading(kind), &lines);
    }
    text
}

/// Formats `lines` under `title`. Returns nothing if there are none.
fn section(title: &str, lines: &[String]) -> String {
    if lines.is_empty() {
        return String::new();
    }
    let lines = Vec::from_iter(lines.iter().map(|line| sanitize(line)));
    format!("\n{}\n  {}\n", paint(HEAD, title), lines.join("\n  "))
}

/// Replaces the `lines` after the first `shown_max` with their number.
fn abridged(mut lines: Vec<String>, shown_max: usize) -> Vec<String> {
    if lines.len() > shown_max + 1 {
        let rest = lines.split_off(shown_max);
        lines.push(format!("and {} more; see them with -o json", rest.len()));
    }
    lines
}

fn names(hosts: &BTreeSet<&str>) -> String {
    let shown = Vec::from_iter(hosts.iter().copied().take(HOSTS_SHOWN_MAX)).join(", ");
    match hosts.len().saturating_sub(HOSTS_SHOWN_MAX) {
        0 => shown,
        rest => format!("{shown} and {rest} more"),
    }
}

/// Formats `finding` with as much of its place as is known.
fn line(finding: &Finding) -> String {
    let message = finding.message.replace('\n', " ");
    match (finding.file.trim_end_matches(':'), finding.line) {
        ("", _) => message,
        (file, 0) => format!("{file}: {message}"),
        (file, line) => format!("{file}:{line}: {message}"),
    }
}

/// Formats `finding` with its kind.
fn labelled(finding: &Finding) -> String {
    format!("{:<8} {}", document(&finding.kind).as_str().unwrap_or_default(), line(finding))
}

fn answer(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Yes => "yes",
        Verdict::Bridge => "yes, with the bridge",
        Verdict::Unknown => "cannot tell here",
        Verdict::No => "no",
    }
}

fn heading(kind: FindingKind) -> &'static str {
    match kind {
        FindingKind::Refused => "Refused",
        FindingKind::Mismatch => "Has another result in stock Salt",
        FindingKind::Unknown => "Could not be assessed on this machine",
        FindingKind::Bridge => "Needs the Python bridge",
        FindingKind::Warning => "Warnings: Salt ignores these too, or fails the same state",
        FindingKind::Differs => "Documented differences from Salt",
        FindingKind::Exposed => "Exposed to any minion that forges a grain (use labels instead)",
    }
}
