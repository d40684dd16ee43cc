//! Prints the result of a preview for a terminal or as Markdown.
//!
//! The branch's author controls nearly every text in a result. All of them are sanitized, and in
//! Markdown they appear only inside code blocks that they cannot close.

use crate::output::changes::{Extent, format_detail_line};
use crate::output::style::{BAD, HEAD, TEXT, WARN, paint, sanitize};
use crate::output::table::Table;
use crate::output::{Printable, document, names};
use saltern_api_types::branch::PreviewReport;
use saltern_api_types::preview::{PreviewChange, PreviewChangeKind, PreviewReason};
use saltern_wire::files::TreeKind;
use saltern_wire::text::plural;
use saltern_wire::{MinionId, Value};

/// The maximum size of the Markdown before its closing remark, in bytes. A comment on GitHub takes
/// 65,536 characters.
const MARKDOWN_BYTES_MAX: usize = 60_000;

/// The size after which a code block is cut off, in bytes, so that it leaves room for the others.
const BLOCK_BYTES_MAX: usize = 12_000;

/// The maximum number of characters in a line of a code block.
const LINE_CHARS_MAX: usize = 400;

/// The result of a preview, ready to be printed.
pub(super) struct Report {
    /// A description of the branch.
    pub(super) origin: String,
    pub(super) result: PreviewReport,
}

/// A part of the report that concerns one group of minions, or the entire branch.
struct Section<'a> {
    /// The heading, which contains no text from the branch.
    title: String,
    style: anstyle::Style,
    minions: &'a [MinionId],
    lines: Vec<Line>,
}

/// A line of a section, which is not sanitized yet.
enum Line {
    /// The name of a change.
    Heading(String),
    /// A message, or a line of a diff.
    Detail(String),
}

impl Report {
    /// Formats the report as text. The problems and the counts come last, where they stay visible.
    fn text_of(&self, extent: Extent) -> String {
        let mut text = String::new();
        let changes = self.changes().map(|section| (section, false));
        let problems = self.problems().into_iter().map(|section| (section, true));
        for (Section { title, style, minions, lines }, is_problem) in changes.chain(problems) {
            text += &format!("{}:", paint(style, &title));
            if !minions.is_empty() {
                text += &format!(" {}", extent.painted_names(minions, is_problem));
            }
            text.push('\n');

            text.extend(lines.iter().map(|line| match line {
                Line::Heading(heading) => format!("  {}\n", paint(HEAD, &sanitize(heading))),
                Line::Detail(detail) => format_detail_line(detail),
            }));
            text.push('\n');
        }
        format!("{text}{}\n{}\n", self.comparison(), self.summary())
    }

    /// Formats the report as a comment for a pull request. The counts and the problems come first,
    /// so that they are never cut off.
    pub(super) fn markdown(&self) -> String {
        let mut text = format!("### Saltern plan\n\n**{}**\n\n", self.summary());
        text += &code_block(&[self.comparison()]);

        let mut left_out = 0_usize;
        for section in self.problems().into_iter().chain(self.changes()) {
            let mut lines = Vec::new();
            if !section.minions.is_empty() {
                lines.push(format!("# on {}", names::abridge(section.minions)));
            }
            lines.extend(section.lines.into_iter().map(|line| match line {
                Line::Heading(heading) => format!("@@ {heading} @@"),
                Line::Detail(detail) => detail,
            }));

            let part = format!("\n#### {}\n\n{}", section.title, code_block(&lines));
            if text.len() + part.len() <= MARKDOWN_BYTES_MAX {
                text += &part;
            } else {
                left_out += 1;
            }
        }

        if left_out > 0 {
            let groups = plural(left_out, "more group");
            text += &format!(
                "\n**{groups} did not fit.** Run `saltern plan --branch` to see them all.\n"
            );
        }
        text
    }

    /// Returns a section for each group of minions that have the same changes.
    fn changes(&self) -> impl Iterator<Item = Section<'_>> {
        self.result.effect.groups.iter().map(|group| Section {
            title: format!(
                "{} on {}",
                plural(group.changes.len(), "change"),
                plural(group.minions.len(), "minion")
            ),
            style: TEXT,
            minions: &group.minions,
            lines: group.changes.iter().flat_map(lines_of).collect(),
        })
    }

    /// Returns the sections for everything but changes.
    fn problems(&self) -> Vec<Section<'_>> {
        let PreviewReport { refusals, effect, .. } = &self.result;
        let mut sections = Vec::new();
        for (title, style, messages) in [
            ("The masters would refuse this branch", BAD, refusals),
            ("Note", WARN, &effect.notices),
        ] {
            if !messages.is_empty() {
                let lines = messages.iter().cloned().map(Line::Detail).collect();
                sections.push(Section { title: title.into(), style, minions: &[], lines });
            }
        }

        for (label, style, reasons) in
            [("Failed", BAD, &effect.failed), ("Unknown", WARN, &effect.unknown)]
        {
            sections.extend(reasons.iter().map(|PreviewReason { reason, minions }| Section {
                title: format!("{label} on {}", plural(minions.len(), "minion")),
                style,
                minions,
                lines: vec![Line::Detail(reason.clone())],
            }));
        }

        if !effect.uncertain.is_empty() {
            let title = format!("Uncertain on {}", plural(effect.uncertain.len(), "minion"));
            let minions = &effect.uncertain[..];
            sections.push(Section { title, style: WARN, minions, lines: Vec::new() });
        }
        sections
    }

    /// Returns the sentence that counts the minions by outcome.
    fn summary(&self) -> String {
        let effect = &self.result.effect;
        let count = |reasons: &[PreviewReason]| -> usize {
            reasons.iter().map(|reason| reason.minions.len()).sum()
        };
        let counts = [
            (effect.changed.len().saturating_sub(effect.uncertain.len()), "with changes"),
            (effect.uncertain.len(), "with uncertain changes"),
            (effect.unchanged.len(), "unchanged"),
            (count(&effect.failed), "failed"),
            (count(&effect.unknown), "unknown"),
        ];

        let present = counts.iter().filter(|(count, _)| *count > 0);
        let counts: Vec<_> = present.map(|(count, label)| format!("{count} {label}")).collect();
        let verdict = if self.result.refusals.is_empty() { "" } else { "The branch has errors. " };
        format!("{verdict}Minions: {}.", counts.join(", "))
    }

    /// Returns the sentence that names the branch and the revisions that it would replace.
    fn comparison(&self) -> String {
        let PreviewReport { environment, replaces, .. } = &self.result;
        let revisions: Vec<_> = replaces
            .iter()
            .map(|old| format!("{}/{environment} at {}", old.tree, old.commit.short()))
            .collect();
        let omission = match &replaces[..] {
            [only] if only.tree == TreeKind::Pillar => " State files were not compared.",
            [_] => " Pillar files were not compared.",
            _ => "",
        };
        format!("Compared {} with {}.{omission}", sanitize(&self.origin), revisions.join(" and "))
    }
}

impl Printable for Report {
    fn document(&self) -> Value {
        document(&self.result)
    }

    fn text(&self) -> String {
        self.text_of(Extent::Complete)
    }

    fn short_text(&self) -> Option<String> {
        Some(self.text_of(Extent::Short)).filter(|short| *short != self.text())
    }

    /// Formats the report as a table with a row for each minion and change.
    fn table(&self) -> Table {
        let PreviewReport { refusals, effect, .. } = &self.result;
        let mut rows = Vec::new();
        for (status, messages) in [("refused", refusals), ("note", &effect.notices)] {
            rows.extend(messages.iter().map(|message| ("", status, message.clone())));
        }
        for (status, reasons) in [("failed", &effect.failed), ("unknown", &effect.unknown)] {
            for PreviewReason { reason, minions } in reasons {
                rows.extend(minions.iter().map(|id| (id.as_str(), status, reason.clone())));
            }
        }
        rows.extend(effect.uncertain.iter().map(|id| (id.as_str(), "uncertain", String::new())));
        for group in &effect.groups {
            for change in &group.changes {
                let ids = group.minions.iter().map(MinionId::as_str);
                rows.extend(ids.map(|id| (id, label(change.kind), subject(change))));
            }
        }

        rows.sort_by_key(|(minion, ..)| *minion);
        let mut table = Table::new(&["MINION", "STATUS", "SUBJECT"]);
        for (minion, status, subject) in rows {
            table.row([minion.to_owned(), status.to_owned(), subject]);
        }
        table.note(self.summary());
        table
    }
}

/// Returns the heading and the diffs of `change`.
fn lines_of(change: &PreviewChange) -> Vec<Line> {
    let mut lines = vec![Line::Heading(format!("{}: {}", label(change.kind), subject(change)))];
    for detail in &change.details {
        lines.push(Line::Detail(format!("{}:", detail.subject)));
        lines.extend(detail.diff.lines().map(|line| Line::Detail(line.into())));
    }
    lines
}

fn label(kind: PreviewChangeKind) -> &'static str {
    match kind {
        PreviewChangeKind::Added => "added",
        PreviewChangeKind::Changed => "changed",
        PreviewChangeKind::Removed => "no longer managed",
        PreviewChangeKind::Reordered => "order or requisites",
        PreviewChangeKind::PillarAdded => "pillar key added",
        PreviewChangeKind::PillarChanged => "pillar key changed",
        PreviewChangeKind::PillarRemoved => "pillar key removed",
    }
}

/// Names the state or the pillar key that differs.
fn subject(PreviewChange { id, function, name, sls, .. }: &PreviewChange) -> String {
    if function.is_empty() {
        id.clone()
    } else if id == name {
        format!("{function} {name} (in {sls})")
    } else {
        format!("{function} {name} ({id} in {sls})")
    }
}

/// Formats untrusted `lines` as a code block of limited size.
fn code_block(lines: &[String]) -> String {
    let mut body = String::new();
    for (index, line) in lines.iter().enumerate() {
        if body.len() > BLOCK_BYTES_MAX {
            body += &format!("# {} did not fit\n", plural(lines.len() - index, "more line"));
            break;
        }
        let end = line.char_indices().nth(LINE_CHARS_MAX).map_or(line.len(), |(end, _)| end);
        body += &sanitize(&line[..end]);
        body += if end < line.len() { " [cut off]\n" } else { "\n" };
    }

    // GitHub counts at most 255 backticks of a fence, so break up longer runs.
    let run = "`".repeat(100);
    let body = body.replace(&run, &format!("{run} "));

    // In CommonMark, only a fence that is at least as long as the opening one ends the block.
    let longest = body.split(|character| character != '`').map(str::len).max().unwrap_or(0);
    let fence = "`".repeat(longest.max(2) + 1);
    format!("{fence}diff\n{body}{fence}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_api_types::preview::{Preview, PreviewDetail, PreviewGroup};

    /// Returns a report with `groups` groups, in which every text is `text`.
    fn report_of(text: &str, groups: usize) -> Report {
        let minions = vec![MinionId::new("web-1").unwrap()];
        let change = PreviewChange {
            kind: PreviewChangeKind::Changed,
            id: text.into(),
            function: text.into(),
            name: text.into(),
            sls: text.into(),
            details: vec![PreviewDetail { subject: text.into(), diff: text.into() }],
        };
        let effect = Preview {
            groups: vec![PreviewGroup { minions: minions.clone(), changes: vec![change] }; groups],
            unknown: vec![PreviewReason { reason: text.into(), minions }],
            notices: vec![text.into()],
            ..Preview::default()
        };
        let result = PreviewReport { refusals: vec![text.into()], effect, ..Default::default() };
        Report { origin: text.into(), result }
    }

    /// Returns the lines of `markdown` that are outside of code blocks.
    fn prose(markdown: &str) -> String {
        let mut open_fence = None;
        let mut prose = String::new();
        for line in markdown.split(['\n', '\r']).map(str::trim) {
            let fence = line.bytes().take_while(|byte| *byte == b'`').count();
            assert!(fence <= 255);
            match open_fence {
                None if fence >= 3 => open_fence = Some(fence),
                None => prose += line,
                Some(open) if fence >= open && fence == line.len() => open_fence = None,
                Some(_) => {}
            }
        }
        assert_eq!(open_fence, None);
        prose
    }

    #[test]
    fn a_branch_can_neither_leave_a_code_block_nor_control_the_terminal() {
        let report = report_of("```\n@admin\n `````\n@admin\r```\r@admin\u{1b}[2J\u{202e}", 1);

        assert!(report.markdown().contains("@admin"));
        assert!(!prose(&report.markdown()).contains("@admin"));
        for text in [report.markdown(), report.text(), report.table().text()] {
            assert!(!text.contains("\u{1b}[2J") && !text.contains(['\r', '\u{202e}']), "{text}");
        }
    }

    #[test]
    fn a_huge_result_fits_a_comment_and_keeps_its_problems() {
        let markdown = report_of(&format!("{}\n", "`".repeat(900)).repeat(50), 30).markdown();

        assert!(markdown.len() < 65_536);
        assert!(markdown.contains("more lines did not fit"));
        for part in ["would refuse", "Unknown on 1 minion", "more groups did not fit"] {
            assert!(prose(&markdown).contains(part), "{part}");
        }
    }
}
