//! Parses and prints INI files as Salt does. Comments and the order of entries are preserved. The
//! whitespace around separators and between sections is normalized.

use saltern_wire::{Map, Value};

/// A parsed INI file.
pub(super) struct IniDocument {
    /// The sections in file order. The first has an empty name and holds the lines before the first
    /// header.
    pub(super) sections: Vec<Section>,
    /// The text between a key and its value, such as `=`.
    separator: String,
}

/// A section of an INI file.
#[derive(Default)]
pub(super) struct Section {
    pub(super) name: String,
    /// The text after the closing bracket of the section's header.
    comment: String,
    lines: Vec<Line>,
}

/// An entry of a section: an option, or another line (such as a comment) that is preserved
/// unchanged.
struct Line {
    /// The option's key, or `None` if the line is not an option.
    key: Option<String>,
    /// The option's value including its continuation lines, or else the complete line.
    text: String,
}

impl IniDocument {
    /// Parses the text of an INI file whose keys and values are separated by `separator`. A line
    /// that is indented more than the preceding option continues that option's value.
    pub(super) fn parse(text: &str, separator: &str) -> Self {
        // Ignore whitespace around the separator, unless it consists only of whitespace.
        let separator =
            Some(separator.trim()).filter(|stripped| !stripped.is_empty()).unwrap_or(separator);
        let mut sections = Vec::new();
        let mut section = Section::default();
        let mut option_indent = 0;
        for line in text.lines() {
            let trimmed = line.trim();
            let line_indent = line.len() - line.trim_start().len();
            if let Some((name, comment)) = parse_header(trimmed) {
                let next =
                    Section { name: name.into(), comment: comment.into(), lines: Vec::new() };
                sections.push(std::mem::replace(&mut section, next));
                option_indent = 0;
            } else if is_blank_or_comment(trimmed) {
                section.lines.push(Line { key: None, text: line.into() });
            } else if let Some(continued) = section
                .lines
                .last_mut()
                .filter(|last| last.key.is_some() && line_indent > option_indent)
            {
                continued.text.extend(["\n", line]);
            } else if let Some((key, value)) = parse_option(line, separator) {
                section.lines.push(Line { key: Some(key.into()), text: value.into() });
                option_indent = line_indent;
            } else {
                section.lines.push(Line { key: None, text: line.into() });
            }
        }

        sections.push(section);

        // Drop the blank lines at the start and end of each section.
        for Section { lines, .. } in &mut sections {
            let has_content = |line: &Line| line.key.is_some() || !line.text.trim().is_empty();
            lines.truncate(lines.iter().rposition(has_content).map_or(0, |last| last + 1));
            lines.drain(..lines.iter().position(has_content).unwrap_or(0));
        }

        Self { sections: merge_duplicates(sections), separator: separator.into() }
    }

    /// Returns the options of `section`. If a key occurs twice, the later value wins.
    pub(super) fn options(&self, section: &str) -> Map {
        let lines = self
            .sections
            .iter()
            .filter(|candidate| candidate.name == section)
            .flat_map(|candidate| &candidate.lines);
        lines
            .filter_map(|line| Some((line.key.clone()?, Value::from(line.text.as_str()))))
            .collect()
    }

    /// Adds an empty section unless it exists. Returns whether it was added.
    pub(super) fn add_section(&mut self, section: &str) -> bool {
        let is_new = self.sections.iter().all(|candidate| candidate.name != section);
        if is_new {
            self.sections.push(Section { name: section.into(), ..Section::default() });
        }
        is_new
    }

    /// Sets an option in `section`. Does nothing if the section does not exist.
    ///
    /// The option replaces the first occurrence of `key`, or else a commented-out occurrence, or
    /// else is appended. Later duplicates of `key` are removed.
    pub(super) fn set(&mut self, section: &str, key: &str, value: &str) {
        let Some(Section { lines, .. }) =
            self.sections.iter_mut().rfind(|candidate| candidate.name == section)
        else {
            return;
        };

        let is_commented = |line: &Line| {
            line.key.is_none()
                && parse_option(line.text.trim_start_matches('#'), &self.separator)
                    .is_some_and(|(commented_key, _)| commented_key == key)
        };
        let has_key = |line: &Line| line.key.as_deref() == Some(key);
        let index = lines
            .iter()
            .position(has_key)
            .or_else(|| lines.iter().position(is_commented))
            .unwrap_or(lines.len());

        let following = lines.split_off(index).into_iter().skip(1).filter(|line| !has_key(line));
        lines.push(Line { key: Some(key.into()), text: value.into() });
        lines.extend(following);
    }

    /// Removes every occurrence of `key` from `section`.
    pub(super) fn remove(&mut self, section: &str, key: &str) {
        for section in self.sections.iter_mut().filter(|candidate| candidate.name == section) {
            section.lines.retain(|line| line.key.as_deref() != Some(key));
        }
    }

    /// Returns the text of the file. Separators get a space on each side unless `no_spaces` is set.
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

/// Merges each section into the first one of the same name, as Salt does. An option that both have
/// takes the later value.
fn merge_duplicates(sections: Vec<Section>) -> Vec<Section> {
    let mut merged: Vec<Section> = Vec::new();
    for section in sections {
        let Some(first) = merged.iter_mut().find(|first| first.name == section.name) else {
            merged.push(section);
            continue;
        };

        for line in section.lines {
            match first.lines.iter_mut().rfind(|old| old.key.is_some() && old.key == line.key) {
                Some(old) => *old = line,
                None => first.lines.push(line),
            }
        }
    }
    merged
}

/// Returns `value` in the form that it has when it is read back from an INI file.
///
/// Continuation lines are indented, so that they are not mistaken for options. Blank lines and
/// comment lines are dropped, because they cannot be part of a value.
pub(super) fn normalize_value(value: &str) -> String {
    let mut lines = value.lines();
    let mut written = lines.next().unwrap_or_default().trim_start().to_owned();
    for line in lines.filter(|line| !is_blank_or_comment(line.trim())) {
        written.extend([if line.starts_with([' ', '\t']) { "\n" } else { "\n  " }, line]);
    }
    written
}

fn is_blank_or_comment(trimmed: &str) -> bool {
    trimmed.is_empty() || trimmed.starts_with(['#', ';'])
}

/// Parses a section header such as `[name] ; comment`. Returns the name and the text after the
/// bracket, or `None` if the line is not a header.
pub(super) fn parse_header(trimmed: &str) -> Option<(&str, &str)> {
    let rest = trimmed.strip_prefix('[')?;
    let mut splits = rest.match_indices(']').map(|(index, _)| (&rest[..index], &rest[index + 1..]));
    splits.find(|(name, after)| !name.is_empty() && is_blank_or_comment(after.trim()))
}

/// Splits `line` into a key and a value at the first `separator`. Returns `None` if the line is not
/// an option.
fn parse_option<'a>(line: &'a str, separator: &str) -> Option<(&'a str, &'a str)> {
    let (key, value) = line.trim_start().split_once(separator)?;
    (!key.is_empty()).then_some((key.trim_end(), value.trim_start()))
}
