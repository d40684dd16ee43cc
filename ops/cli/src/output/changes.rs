//! Renders the result of a plan or a state run on many minions. Identical changes are grouped, so
//! that each is printed once with its minions and its diff.

use super::style::{BAD, HEAD, KEY, PLAIN, TEXT, WARN, paint, sanitize};
use super::table::Table;
use super::{Printable, document, names};
use saltern_api_types::changes::{GroupedChange, GroupedLeftover, JobChanges};
use saltern_api_types::equal_changes::{replace_word, with_own_names};
use saltern_api_types::preview::ID_PLACEHOLDER;
use saltern_wire::text::plural;
use saltern_wire::{LEFT_OUT, LogicalTime, MinionId, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The mark of a planned change that could not be undone.
const IRREVERSIBLE: &str = "[cannot be undone]";

/// How much of a report is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Every minion is named by its id.
    Complete,
    /// Ids are folded into ranges. Minions without a problem may only be counted.
    Short,
}

impl Extent {
    /// Names the `minions` that share a result. If it `is_problem`, none of them is left out.
    pub(crate) fn names(self, minions: &[MinionId], is_problem: bool) -> String {
        match (self, is_problem) {
            (Self::Complete, _) => names::join(minions),
            (Self::Short, true) => names::fold(minions),
            (Self::Short, false) => names::abridge(minions),
        }
    }

    /// Returns [`Self::names`] in the colour of minion ids.
    pub(crate) fn painted_names(self, minions: &[MinionId], is_problem: bool) -> String {
        paint(KEY, &self.names(minions, is_problem))
    }
}

impl Printable for JobChanges {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        format_report(self, Extent::Complete)
    }

    fn short_text(&self) -> Option<String> {
        Some(format_report(self, Extent::Short)).filter(|short| *short != self.text())
    }

    /// Formats the report as a table that is sorted by minion and has the summary as its note.
    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "STATUS", "FUNCTION", "NAME", "SOURCE"]);

        // Collect a row per minion and change, then rows for errors and for missing returns.
        let marked_source = |GroupedChange { state, .. }: &GroupedChange| match state.irreversible {
            Some(_) => format!("{} {IRREVERSIBLE}", state.source),
            None => state.source.clone(),
        };
        let sources: Vec<String> = self.changes.iter().map(marked_source).collect();
        let mut rows = Vec::new();
        for (GroupedChange { state, minions }, source) in self.changes.iter().zip(&sources) {
            let row = |minion| {
                [
                    MinionId::as_str(minion),
                    state.label(),
                    &state.function,
                    &state.name,
                    source.as_str(),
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
            let [minion, ..] = row;
            table.row(row.map(|cell| with_own_names(cell, minion)));
        }
        table.note(summary(self));
        table
    }
}

/// Formats the report as text: each change with its minions, errors that kept all states from
/// running, commands that the state tree ran, minions that did not return, and a summary.
fn format_report(report: &JobChanges, extent: Extent) -> String {
    let mut text: String = report.changes.iter().map(|one| format_change(one, extent)).collect();
    text.extend(report.leftovers.iter().map(|one| format_leftover(one, extent)));

    let errors = report.errors.iter().flat_map(|(message, minions)| {
        minions.iter().map(move |minion| (message.as_str(), minion))
    });
    for (message, minions) in group_by_reason(errors, extent) {
        let (style, label) = if message.starts_with(LEFT_OUT) {
            (WARN, "left out:")
        } else {
            (BAD, "no state ran:")
        };
        text += &format!("{} {}\n", paint(style, label), extent.painted_names(&minions, true));
        text.extend(message.lines().map(format_detail_line));
    }

    let commands = report.commands.iter().flat_map(|(command, minions)| {
        minions.iter().map(move |minion| (command.as_str(), minion))
    });
    if !report.commands.is_empty() {
        text += "commands that the states ran during the dry run:\n";
        for command in group_by_reason(commands, extent).keys() {
            text.extend(command.lines().map(format_detail_line));
        }
    }

    let missing = report.missing.iter().map(|one| (one.reason.as_str(), &one.minion));
    for (reason, minions) in group_by_reason(missing, extent) {
        let names = extent.painted_names(&minions, true);
        text += &format!("{} {names} ({})\n", paint(WARN, "did not return:"), sanitize(&reason));
    }

    text + &summary(report) + "\n"
}

/// Groups minions by the text that each of `reasons` gives for one. In a short report, texts are
/// equal if they differ only in the minion's own id or in a time.
pub(crate) fn group_by_reason<'a>(
    reasons: impl Iterator<Item = (&'a str, &'a MinionId)>,
    extent: Extent,
) -> BTreeMap<String, Vec<MinionId>> {
    let mut groups = BTreeMap::<String, Vec<(&str, &MinionId)>>::new();
    for (reason, minion) in reasons {
        let key = match extent {
            Extent::Complete => reason.to_owned(),
            Extent::Short => without_times(&replace_word(reason, minion.as_str(), ID_PLACEHOLDER)),
        };
        groups.entry(key).or_default().push((reason, minion));
    }

    // A group whose texts are all the same needs no placeholders.
    let mut by_text = BTreeMap::<String, Vec<MinionId>>::new();
    for (general, members) in groups {
        let exact = members.first().map(|(reason, _)| *reason);
        let exact = exact.filter(|exact| members.iter().all(|(reason, _)| reason == exact));
        let minions = by_text.entry(exact.map_or(general, str::to_owned)).or_default();
        minions.extend(members.iter().map(|(_, minion)| (*minion).clone()));
        minions.sort();
    }
    by_text
}

/// Returns `text` with `<time>` for each word that is a time, such as `2026-11-23T00:05:28Z`.
fn without_times(text: &str) -> String {
    let replace = |word: &str| {
        let time = word.trim_end_matches(|c: char| c.is_ascii_punctuation() || c.is_whitespace());
        let is_time = time.ends_with('Z') && LogicalTime::parse(time, LogicalTime::ZERO).is_ok();
        if is_time { word.replacen(time, "<time>", 1) } else { word.to_owned() }
    };
    text.split_inclusive(char::is_whitespace).map(replace).collect()
}

/// Formats one change: a heading with its state, the minions that it affects, and its diff.
fn format_change(GroupedChange { state, minions }: &GroupedChange, extent: Extent) -> String {
    let style = match (state.status.is_failure(), state.is_drift() || state.in_undone_run) {
        (true, _) => BAD,
        (false, true) => WARN,
        (false, false) => TEXT,
    };
    let label = paint(style, state.label());

    let mut title = if state.is_undo_report() {
        paint(HEAD, "the changes of this run are gone, unless they are named as not undone")
    } else {
        paint(HEAD, &sanitize(&format!("{} {}", state.function, state.name)))
    };
    if !state.source.is_empty() {
        title += &format!(" ({})", sanitize(&state.source));
    }
    if state.irreversible.is_some() {
        title += &format!(" {}", paint(WARN, IRREVERSIBLE));
    }

    let details: String =
        state.details(usize::MAX).iter().map(|line| format_detail_line(line)).collect();
    format!(
        "{label}: {title}\n  on {}\n{details}",
        extent.painted_names(minions, state.status.is_failure())
    )
}

/// Formats one leftover, with the minions that have it.
fn format_leftover(
    GroupedLeftover { leftover, minions }: &GroupedLeftover,
    extent: Extent,
) -> String {
    let title = sanitize(&format!("{} {}", leftover.kind.as_str(), leftover.name));
    format!(
        "{}: {} (was in {})\n  on {}\n",
        paint(WARN, "leftover"),
        paint(HEAD, &title),
        sanitize(&leftover.sls),
        extent.painted_names(minions, false)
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

/// Returns the closing line, which counts the minions by outcome and names the revisions that were
/// used and the plan. A minion with both failures and changes counts only as failed.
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
    let undone = report.undone_minions();
    let counts = [
        (changed.len(), "with changes"),
        (report.unchanged.len(), "unchanged"),
        (report.applied_before.len(), "applied before and not checked again"),
        (failed.difference(&undone).count(), "with failures"),
        (undone.len(), "undone"),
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
    let plan = report.plan_with_changes().map(|plan| format!(" Plan {plan}."));
    format!(
        "Minions: {}.{}{}{}",
        counts.join(", "),
        leftovers.unwrap_or_default(),
        revisions.map(|text| format!(" At {text}.")).unwrap_or_default(),
        plan.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_report_groups_reasons_that_differ_only_in_the_id_or_a_time() {
        let minions = ["a", "b", "c"].map(|id| MinionId::new(id).unwrap());
        let reasons = [
            "a is gone since 2026-11-23T00:05:28Z; wait",
            "b is gone since 2026-11-24T00:05:28Z; wait",
            "c is busy since 2026-11-25T00:05:28Z",
        ];
        let texts = |extent| {
            Vec::from_iter(group_by_reason(reasons.into_iter().zip(&minions), extent).into_keys())
        };

        assert_eq!(texts(Extent::Short), ["<id> is gone since <time>; wait", reasons[2]]);
        assert_eq!(texts(Extent::Complete), reasons);
    }
}
