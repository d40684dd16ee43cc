//! The filter `wordwrap`, which breaks lines where Python's module `textwrap` does.

use super::add_filter;
use crate::data::{python_str, template_error};
use crate::jinja::methods::split_lines;
use minijinja::Environment;
use std::ops::Range;

/// The options of the filter.
struct Wrapping {
    /// The maximum number of characters in a line, which is at least 1.
    width: usize,
    /// Whether a word that is longer than a line is split.
    break_long_words: bool,
    /// Whether a line may end after a hyphen within a word.
    break_on_hyphens: bool,
}

impl Wrapping {
    /// Wraps `paragraph`, which has no line breaks, and returns its lines.
    fn wrap(&self, paragraph: &str) -> Vec<String> {
        let characters: Vec<char> = paragraph.chars().collect();

        // The rest of a long word is tested again for every line. A count of the visible characters
        // before each position makes that test take constant time.
        let mut visible_before = vec![0];
        for (at, character) in characters.iter().enumerate() {
            visible_before.push(visible_before[at] + usize::from(!character.is_whitespace()));
        }
        let is_blank =
            |chunk: &Range<usize>| visible_before[chunk.start] == visible_before[chunk.end];

        // The next chunk is at the end of this stack.
        let mut chunks = self.split(&characters);
        chunks.reverse();

        let mut lines: Vec<String> = Vec::new();
        while !chunks.is_empty() {
            // Only the first line keeps its leading whitespace.
            if !lines.is_empty() {
                chunks.pop_if(|chunk| is_blank(chunk));
            }

            let mut line: Vec<Range<usize>> = Vec::new();
            let mut free = self.width;
            while let Some(chunk) = chunks.pop_if(|chunk| chunk.len() <= free) {
                free -= chunk.len();
                line.push(chunk);
            }

            // A chunk that fits on no line fills the rest of this one, or gets a line of its own.
            if let Some(long) = chunks.pop_if(|chunk| chunk.len() > self.width) {
                if self.break_long_words {
                    let split = long.start + self.head_length(&characters[long.start..][..free]);
                    line.push(long.start..split);
                    chunks.push(split..long.end);
                } else if line.is_empty() {
                    line.push(long);
                } else {
                    chunks.push(long);
                }
            }

            line.pop_if(|chunk| is_blank(chunk));
            if !line.is_empty() {
                lines.push(line.into_iter().flat_map(|chunk| &characters[chunk]).collect());
            }
        }
        lines
    }

    /// Returns how many characters of a long word stay on the line, given the part that `fits`.
    fn head_length(&self, fits: &[char]) -> usize {
        let hyphen = fits.iter().rposition(|c| *c == '-');
        hyphen
            .filter(|at| self.break_on_hyphens && fits[..*at].iter().any(|c| *c != '-'))
            .map_or(fits.len(), |at| at + 1)
    }

    /// Returns the ranges of the chunks of `text` between which a line may end.
    fn split(&self, text: &[char]) -> Vec<Range<usize>> {
        let is_space = |at: usize| matches!(text[at], ' ' | '\t');
        let mut chunks = Vec::new();
        let mut start = 0;
        for at in 1..=text.len() {
            if at == text.len()
                || is_space(at - 1) != is_space(at)
                || (self.break_on_hyphens && is_break_at_hyphen(text, at))
            {
                chunks.push(start..at);
                start = at;
            }
        }
        chunks
    }
}

/// Registers the filter `wordwrap`.
pub(super) fn register(environment: &mut Environment<'_>) {
    add_filter(environment, &["wordwrap"], |value, arguments| {
        let width = arguments.get(0, "width").map_or(Some(79), |width| width.as_usize());
        let wrapping = Wrapping {
            width: width.filter(|width| *width > 0).ok_or_else(|| {
                template_error("the width of wordwrap must be a positive integer")
            })?,
            break_long_words: arguments.flag(1, "break_long_words", true),
            break_on_hyphens: arguments.flag(3, "break_on_hyphens", true),
        };
        let separator = arguments.text_or(2, "wrapstring", "\n");

        let paragraphs: Vec<String> = split_lines(&python_str(&value), /* keep_ends */ false)
            .into_iter()
            .map(|paragraph| wrapping.wrap(paragraph).join(&separator))
            .collect();
        Ok(paragraphs.join(&separator).into())
    });
}

/// Returns whether a line may end before `text[at]` because of a hyphen or a dash.
fn is_break_at_hyphen(text: &[char], at: usize) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let is_letter = |c: char| is_word(c) && !c.is_numeric();
    let ends_word = |c: &char| is_word(*c) || "!\"'&.,?".contains(*c);
    let (before, after) = text.split_at(at);

    // Two or more hyphens between words are a dash, and a line may end on either side of it.
    if before.last().is_some_and(ends_word) {
        let hyphens = after.iter().take_while(|c| **c == '-').count();
        return hyphens >= 2 && after.get(hyphens).is_some_and(|c| is_word(*c));
    }
    if before.ends_with(&['-', '-']) {
        return is_word(after[0]) && before.iter().rfind(|c| **c != '-').is_some_and(ends_word);
    }

    // A single hyphen needs two letters on each side, which another hyphen may separate.
    let has_letters_before = match before {
        [.., a, '-', b, '-'] | [.., a, b, '-'] => is_letter(*a) && is_letter(*b),
        _ => false,
    };
    let has_letters_after = match after {
        [a, '-', b, ..] | [a, b, ..] => is_letter(*a) && is_letter(*b),
        _ => false,
    };
    has_letters_before && has_letters_after
}
