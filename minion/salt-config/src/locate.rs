//! Finds the line of Salt's configuration that a finding is about.
//!
//! The search is textual, because merged values do not remember where they came from. If it cannot
//! find a part of a key's value, it names the line of the enclosing part.

use crate::read::{SaltConfig, read_text};
use std::path::PathBuf;

impl SaltConfig {
    /// Returns the file and the line that set `key`, or `None` if no file does.
    ///
    /// After a colon, `key` may name a part of the value: a nested key (`nodegroups:web`), a text
    /// in the value, or the number of a list item, counted from 1 (`ext_pillar:2`).
    pub fn locate(&self, key: &str) -> Option<(PathBuf, usize)> {
        let (name, part) = key.split_once(':').unwrap_or((key, ""));

        // Several files may contribute to one key. Of equally good matches, the last one counts.
        let matches = self.files.iter().filter_map(|path| {
            let (depth, line) = find(&read_text(path).ok()?, name, part)?;
            Some((depth, path, line))
        });
        match matches.max_by_key(|(depth, ..)| *depth) {
            Some((_, path, line)) => Some((path.clone(), line)),
            None => Some((self.origins.get(name)?.clone(), 1)),
        }
    }
}

/// Searches `text` for the top-level key `name`, and below it for the colon-separated segments of
/// `part`. Returns the number of segments found and the line of the last match, or `None` if `text`
/// does not set `name`.
fn find(text: &str, name: &str, part: &str) -> Option<(usize, usize)> {
    let sets_key = |line: &str| {
        let rest = line.trim_start_matches(['\'', '"']).strip_prefix(name);
        rest.is_some_and(|rest| rest.starts_with([':', '.', ' ', '\'', '"']))
    };
    let lines = text.lines().zip(1..).filter(|(line, _)| !line.trim_start().starts_with('#'));
    let mut lines = lines.skip_while(|(line, _)| !sets_key(line));
    let mut block = vec![lines.next()?];
    block.extend(lines.take_while(|(line, _)| line.is_empty() || line.starts_with([' ', '-'])));

    let mut rest = block.as_slice();
    let mut depth = 0;
    for segment in part.split(':').filter(|segment| !segment.is_empty()) {
        let Some(index) = position(rest, segment) else { break };
        rest = &rest[index..];
        depth += 1;
    }
    Some((depth, rest[0].1))
}

/// Returns the index of the line with the key or the text `segment`, or the item of that number.
fn position(lines: &[(&str, usize)], segment: &str) -> Option<usize> {
    let Ok(number) = segment.parse::<usize>() else {
        let has_key = |line: &str| {
            let key = line.split(':').next().unwrap_or_default();
            key.trim_matches([' ', '-', '\'', '"']) == segment
        };
        let as_key = lines.iter().position(|(line, _)| has_key(line));
        return as_key.or_else(|| lines.iter().position(|(line, _)| line.contains(segment)));
    };

    let (first, _) = lines.iter().find(|(line, _)| line.trim_start().starts_with('-'))?;
    let bullet = &first[..=first.find('-')?];
    (0..lines.len()).filter(|index| lines[*index].0.starts_with(bullet)).nth(number.checked_sub(1)?)
}
