//! An INI file, read and written as Salt does: comments and order stay, the space around separators
//! and sections is made even.

use saltern_wire::{Map, Value};

/// The sections of a file. The first has no name, and holds what stands before the others.
pub(super) struct Document {
    pub(super) sections: Vec<Section>,
    separator: String,
}

#[derive(Default)]
pub(super) struct Section {
    pub(super) name: String,
    /// What stands behind its header.
    comment: String,
    lines: Vec<Line>,
}

/// An option with its value, or without `key` a line that is kept as it is.
struct Line {
    key: Option<String>,
    text: String,
}

impl Document {
    pub(super) fn parse(text: &str, separator: &str) -> Self {
        let separator = Some(separator.trim()).filter(|sign| !sign.is_empty()).unwrap_or(separator);
        let mut sections = Vec::new();
        let mut section = Section::default();
        let mut indent = 0;
        for line in text.lines() {
            let bare = line.trim();
            let depth = line.len() - line.trim_start().len();
            if let Some((name, comment)) = header(bare) {
                let next =
                    Section { name: name.into(), comment: comment.into(), lines: Vec::new() };
                sections.push(std::mem::replace(&mut section, next));
                indent = 0;
            } else if is_remark(bare) {
                section.lines.push(Line { key: None, text: line.into() });
            } else if let Some(continued) =
                section.lines.last_mut().filter(|last| last.key.is_some() && depth > indent)
            {
                continued.text.extend(["\n", line]);
            } else if let Some((key, value)) = option(line, separator) {
                section.lines.push(Line { key: Some(key.into()), text: value.into() });
                indent = depth;
            } else {
                section.lines.push(Line { key: None, text: line.into() });
            }
        }

        sections.push(section);
        for Section { lines, .. } in &mut sections {
            let is_filled = |line: &Line| line.key.is_some() || !line.text.trim().is_empty();
            lines.truncate(lines.iter().rposition(is_filled).map_or(0, |last| last + 1));
            lines.drain(..lines.iter().position(is_filled).unwrap_or(0));
        }

        Self { sections, separator: separator.into() }
    }

    /// The options of a section. Of one that stands twice the later value counts.
    pub(super) fn options(&self, section: &str) -> Map {
        let lines = self.sections.iter().filter(|it| it.name == section).flat_map(|it| &it.lines);
        lines
            .filter_map(|line| Some((line.key.clone()?, Value::from(line.text.as_str()))))
            .collect()
    }

    /// Adds a section, and says whether it is new.
    pub(super) fn add(&mut self, section: &str) -> bool {
        let is_new = self.sections.iter().all(|it| it.name != section);
        self.sections
            .extend(is_new.then(|| Section { name: section.into(), ..Section::default() }));
        is_new
    }

    /// Sets an option of an existing section, once: where it first stands, or where it stands as a
    /// comment, or at the end.
    pub(super) fn set(&mut self, section: &str, key: &str, value: &str) {
        let Some(Section { lines, .. }) = self.sections.iter_mut().rfind(|it| it.name == section)
        else {
            return;
        };

        let is_commented = |line: &Line| {
            line.key.is_none()
                && option(line.text.trim_start_matches('#'), &self.separator)
                    .is_some_and(|it| it.0 == key)
        };
        let is_it = |line: &Line| line.key.as_deref() == Some(key);
        let at = lines
            .iter()
            .position(is_it)
            .or_else(|| lines.iter().position(is_commented))
            .unwrap_or(lines.len());
        let behind = lines.split_off(at).into_iter().skip(1).filter(|line| !is_it(line));
        lines.push(Line { key: Some(key.into()), text: value.into() });
        lines.extend(behind);
    }

    pub(super) fn remove(&mut self, section: &str, key: &str) {
        for section in self.sections.iter_mut().filter(|it| it.name == section) {
            section.lines.retain(|line| line.key.as_deref() != Some(key));
        }
    }

    pub(super) fn text(&self, no_spaces: bool) -> String {
        let space = if no_spaces || self.separator.trim().is_empty() { "" } else { " " };
        let mut text = String::new();
        for section in &self.sections {
            if !section.name.is_empty() {
                text.extend([
                    if text.is_empty() { "[" } else { "\n[" },
                    &section.name,
                    "]",
                    &section.comment,
                    "\n",
                ]);
            }

            for line in &section.lines {
                text.extend(line.key.iter().flat_map(|key| [key, space, &self.separator, space]));
                text.extend([&line.text, "\n"]);
            }
        }

        text
    }
}

/// A value as it is read back: further lines are indented, so that none passes for an option. Empty
/// lines and comments cannot be part of it.
pub(super) fn as_written(value: &str) -> String {
    let mut lines = value.lines();
    let mut written = lines.next().unwrap_or_default().trim_start().to_owned();
    for line in lines.filter(|line| !is_remark(line.trim())) {
        written.extend([if line.starts_with([' ', '\t']) { "\n" } else { "\n  " }, line]);
    }
    written
}

fn is_remark(bare: &str) -> bool {
    bare.is_empty() || bare.starts_with(['#', ';'])
}

/// The name in `[name] ; comment`, and what follows it.
pub(super) fn header(bare: &str) -> Option<(&str, &str)> {
    let rest = bare.strip_prefix('[')?;
    let mut readings = rest.match_indices(']').map(|(at, _)| (&rest[..at], &rest[at + 1..]));
    readings.find(|(name, behind)| !name.is_empty() && is_remark(behind.trim()))
}

fn option<'a>(line: &'a str, separator: &str) -> Option<(&'a str, &'a str)> {
    let (key, value) = line.trim_start().split_once(separator)?;
    (!key.is_empty()).then_some((key.trim_end(), value.trim_start()))
}
