//! Renders the result of a plan or a state run on many minions. Identical changes are grouped, so
//! that each is printed once with its minions and its diff.

use super::style::{BAD, HEAD, KEY, PLAIN, TEXT, WARN, paint, sanitize};
use super::table::Table;
use super::{Printable, document};
use saltern_api_types::changes::{GroupedChange, GroupedLeftover, JobChanges};
use saltern_wire::text::plural;
use saltern_wire::{LEFT_OUT, MinionId, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of minions that are named for one change. `-o json` lists all of them.
const NAMES_MAX: usize = 10;

impl Printable for JobChanges {
    fn document(&self) -> Value {
        document(self)
    }

    /// Formats the report as text: each change with its minions, errors that kept all states from
    /// running, commands that the state tree ran, minions that did not return, and a summary.
    fn nested(&self) -> String {
        let mut text: String = self.changes.iter().map(format_change).collect();
        text.extend(self.leftovers.iter().map(format_leftover));
        for (message, minions) in &self.errors {
            let (style, label) = if message.starts_with(LEFT_OUT) {
                (WARN, "left out:")
            } else {
                (BAD, "no state ran:")
            };
            text += &format!("{} {}\n", paint(style, label), format_minion_list(minions));
            text.extend(message.lines().map(format_detail_line));
        }

        if !self.commands.is_empty() {
            text += "commands that the states ran during the dry run:\n";
            text.extend(
                self.commands.keys().flat_map(|command| command.lines()).map(format_detail_line),
            );
        }

        // Group the minions that did not return by the reason.
        let mut missing_by_reason = BTreeMap::<_, Vec<_>>::new();
        for missing in &self.missing {
            missing_by_reason.entry(&missing.reason).or_default().push(missing.minion.clone());
        }
        for (reason, minions) in missing_by_reason {
            text += &format!(
                "{} {} ({})\n",
                paint(WARN, "did not return:"),
                format_minion_list(&minions),
                sanitize(reason)
            );
        }

        text + &summary(self) + "\n"
    }

    /// Formats the report as a table that is sorted by minion and has the summary as its note.
    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "STATUS", "FUNCTION", "NAME", "SOURCE"]);

        // Collect a row per minion and change, then rows for errors and for missing returns.
        let mut rows = Vec::new();
        for GroupedChange { state, minions } in &self.changes {
            let row = |minion| {
                [
                    MinionId::as_str(minion),
                    state.label(),
                    &state.function,
                    &state.name,
                    &state.source,
                ]
            };
            rows.extend(minions.iter().map(row));
        }

        for GroupedLeftover { leftover, minions } in &self.leftovers {
            let kind = leftover.kind.as_str();
            for minion in minions {
                rows.push([minion.as_str(), "leftover", kind, &leftover.name, &leftover.sls]);
            }
        }

        for (message, minions) in &self.errors {
            rows.extend(
                minions.iter().map(|minion| [minion.as_str(), "no state ran", "", message, ""]),
            );
        }

        rows.extend(
            self.missing.iter().map(|missing| {
                [missing.minion.as_str(), "did not return", "", &missing.reason, ""]
            }),
        );

        // Print the rows of each minion together.
        rows.sort_by_key(|row| row[0]);
        for row in rows {
            table.row(row.map(str::to_owned));
        }
        table.note(summary(self));
        table
    }
}

/// Formats one change: a heading with its state, the minions that it affects, and its diff.
fn format_change(GroupedChange { state, minions }: &GroupedChange) -> String {
    let style = match (state.status.is_failure(), state.is_drift()) {
        (true, _) => BAD,
        (false, true) => WARN,
        (false, false) => TEXT,
    };
    let label = paint(style, state.label());
    let title = paint(HEAD, &sanitize(&format!("{} {}", state.function, state.name)));
    let details: String =
        state.details(usize::MAX).iter().map(|line| format_detail_line(line)).collect();
    format!(
        "{label}: {title} ({})\n  on {}\n{details}",
        sanitize(&state.source),
        format_minion_list(minions)
    )
}

/// Formats one leftover, with the minions that have it.
fn format_leftover(GroupedLeftover { leftover, minions }: &GroupedLeftover) -> String {
    let title = sanitize(&format!("{} {}", leftover.kind.as_str(), leftover.name));
    format!(
        "{}: {} (was in {})\n  on {}\n",
        paint(WARN, "leftover"),
        paint(HEAD, &title),
        sanitize(&leftover.sls),
        format_minion_list(minions)
    )
}

/// Formats one indented line of details. Lines that a diff adds are green, and lines that it
/// removes are red.
pub(crate) fn format_detail_line(line: &str) -> String {
    let style = match line.chars().next() {
        Some('+') => TEXT,
        Some('-') => BAD,
        Some(_) | None => PLAIN,
    };
    format!("    {}\n", paint(style, &sanitize(line)))
}

/// Joins the ids of the first [`NAMES_MAX`] minions with commas, and appends the number of the
/// others.
pub(crate) fn format_minion_list(minions: &[MinionId]) -> String {
    let named: Vec<_> = minions.iter().take(NAMES_MAX).map(MinionId::as_str).collect();
    let more =
        (minions.len() > NAMES_MAX).then(|| format!(" and {} more", minions.len() - NAMES_MAX));
    paint(KEY, &named.join(", ")) + &more.unwrap_or_default()
}

/// Returns the closing line, which counts the minions by outcome and names the revisions of the
/// state files and pillar that were used. A minion with both failures and changes counts only as
/// failed.
fn summary(report: &JobChanges) -> String {
    let minions = |failed: bool| {
        let entries =
            report.changes.iter().filter(move |change| change.state.status.is_failure() == failed);
        entries.flat_map(|change| &change.minions)
    };

    let without_states = |left_out: bool| {
        let errors =
            report.errors.iter().filter(move |(error, _)| error.starts_with(LEFT_OUT) == left_out);
        errors.flat_map(|(_, minions)| minions)
    };

    let failed: BTreeSet<_> = minions(true).chain(without_states(false)).collect();
    let changed: BTreeSet<_> = minions(false).filter(|minion| !failed.contains(minion)).collect();
    let counts = [
        (changed.len(), "with changes"),
        (report.unchanged.len(), "unchanged"),
        (report.applied_before.len(), "applied before and not checked again"),
        (failed.len(), "with failures"),
        (without_states(true).count(), "left out"),
        (report.missing.len(), "did not return"),
    ];

    let counts: Vec<_> = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, label)| format!("{count} {label}"))
        .collect();
    let with_leftovers: BTreeSet<_> =
        report.leftovers.iter().flat_map(|group| &group.minions).collect();
    let leftovers = (!with_leftovers.is_empty())
        .then(|| format!(" Leftovers on {}.", plural(with_leftovers.len(), "minion")));
    let revisions = Some(report.format_revisions()).filter(|text| !text.is_empty());
    format!(
        "Minions: {}.{}{}",
        counts.join(", "),
        leftovers.unwrap_or_default(),
        revisions.map(|text| format!(" At {text}.")).unwrap_or_default()
    )
}
