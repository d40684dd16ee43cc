//! Formats the diff of a file's content, and decides whether a difference counts as a change for
//! the states that watch the file.

use crate::source::is_binary;
use crate::{Args, ArgumentError};
use similar::TextDiff;
use similar::udiff::UnifiedHunkHeader;
use std::time::Duration;

/// The size in bytes of the largest file for which a diff is shown. The diffs of a job are also
/// shortened if they do not fit into its return together.
pub(super) const SHOWN_BYTES_MAX: u64 = 1 << 20;

/// The number of bytes from which Salt decides whether a file is too binary for a diff.
const SAMPLE_BYTES: usize = 512;

/// The time limit for finding a short diff. After it, a longer diff is accepted.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(2);

/// The text that takes the place of a diff with the setting `obfuscate_templates`.
pub(crate) const OBFUSCATED: &str = "<Obfuscated Template>";

/// Returns the unified diff between `old` and `new` for a state's changes. Returns a short
/// placeholder instead if `show_changes` is false, or if either content is binary or too large.
///
/// Fails if `show_changes` is not a boolean.
pub(crate) fn describe_change(
    args: &Args,
    old: &[u8],
    new: &[u8],
) -> Result<String, ArgumentError> {
    let is_shown = args.flag("show_changes", true)?;
    Ok(if is_shown { describe_contents(old, new) } else { "<show_changes=False>".into() })
}

/// Returns the unified diff between `old` and `new`, or a placeholder for binary or large content.
pub(crate) fn describe_contents(old: &[u8], new: &[u8]) -> String {
    match [old, new].map(|content| is_binary(content, SAMPLE_BYTES)) {
        _ if is_large(old) || is_large(new) => "Replace large file".into(),
        [false, false] => unified(&decode(old), &decode(new)),
        [false, true] => "Replace text file with binary file".into(),
        [true, false] => "Replace binary file with text file".into(),
        [true, true] => "Replace binary file".into(),
    }
}

/// Decodes `content` as UTF-8, and each byte that is not valid in UTF-8 as Latin-1.
///
/// Valid text must stay as it is even next to such a byte, or a secret in it would not be masked.
fn decode(content: &[u8]) -> String {
    let mut text = String::new();
    for chunk in content.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().copied().map(char::from));
    }
    text
}

fn is_large(content: &[u8]) -> bool {
    content.len() as u64 > SHOWN_BYTES_MAX
}

/// Returns a unified diff with three lines of context and without file names.
pub fn unified(old: &str, new: &str) -> String {
    let diff = TextDiff::configure().timeout(SEARCH_TIME_MAX).diff_lines(old, new);
    let mut text = String::from("--- \n+++ \n");
    for hunk in diff.grouped_ops(3) {
        text += &format!("{}\n", UnifiedHunkHeader::new(&hunk));
        let lines = hunk.iter().flat_map(|operation| diff.iter_changes(operation));
        text.extend(lines.map(|line| format!("{}{line}", line.tag())));
    }
    text
}

/// Returns whether `old` and `new` differ only in ways that the arguments `ignore_ordering`,
/// `ignore_whitespace` and `ignore_comment_characters` ignore.
///
/// Returns false if none of these is set, or if either content is too large or is not UTF-8.
///
/// Fails if one of the arguments is malformed.
pub(super) fn is_ignored(args: &Args, old: &[u8], new: &[u8]) -> Result<bool, ArgumentError> {
    let ignores_order = args.flag("ignore_ordering", false)?;
    let ignores_whitespace = args.flag("ignore_whitespace", false)?;
    let comment_markers = args.texts("ignore_comment_characters")?;
    let significant_lines = |content| {
        let lines = str::from_utf8(content).ok().filter(|_| !is_large(content))?.lines();
        let lines = lines.map(|line| {
            &line[..comment_markers
                .iter()
                .filter_map(|marker| line.find(marker))
                .min()
                .unwrap_or(line.len())]
        });
        let lines = lines.map(|line| if ignores_whitespace { line.trim() } else { line });
        let mut lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
        if ignores_order {
            lines.sort_unstable();
        }
        Some(lines)
    };

    Ok((ignores_order || ignores_whitespace || !comment_markers.is_empty())
        && significant_lines(old).is_some_and(|old| Some(old) == significant_lines(new)))
}
