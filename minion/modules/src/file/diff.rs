//! How a change of content is shown, and whether it matters to the states that watch it.

use crate::{Args, ArgumentError};
use similar::TextDiff;
use similar::udiff::UnifiedHunkHeader;
use std::time::Duration;

/// Bytes of a file beyond which no difference is shown: it has to fit into a return with all the
/// others.
pub(super) const SHOWN_BYTES_MAX: u64 = 1 << 20;

/// After this time a longer difference will do.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(2);

/// The difference as a state with `show_changes` reports it.
pub(super) fn shown(args: &Args, old: &[u8], new: &[u8]) -> Result<String, ArgumentError> {
    let text = |bytes| str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    Ok(match (text(old), text(new)) {
        _ if !args.flag("show_changes", true)? => "<show_changes=False>".into(),
        _ if is_large(old) || is_large(new) => "Replace large file".into(),
        (Some(old), Some(new)) => unified(old, new),
        (Some(_), None) => "Replace text file with binary file".into(),
        (None, Some(_)) => "Replace binary file with text file".into(),
        (None, None) => "Replace binary file".into(),
    })
}

fn is_large(content: &[u8]) -> bool {
    content.len() as u64 > SHOWN_BYTES_MAX
}

fn unified(old: &str, new: &str) -> String {
    let diff = TextDiff::configure().timeout(SEARCH_TIME_MAX).diff_lines(old, new);
    let mut text = String::from("--- \n+++ \n");
    for hunk in diff.grouped_ops(3) {
        text += &format!("{}\n", UnifiedHunkHeader::new(&hunk));
        let lines = hunk.iter().flat_map(|operation| diff.iter_changes(operation));
        text.extend(lines.map(|line| format!("{}{line}", line.tag())));
    }
    text
}

/// Whether the contents differ only in what `ignore_ordering`, `ignore_whitespace` and
/// `ignore_comment_characters` name.
pub(super) fn is_ignored(args: &Args, old: &[u8], new: &[u8]) -> Result<bool, ArgumentError> {
    let ordering = args.flag("ignore_ordering", false)?;
    let whitespace = args.flag("ignore_whitespace", false)?;
    let signs = args.texts("ignore_comment_characters")?;
    let essence = |content| {
        let lines = str::from_utf8(content).ok().filter(|_| !is_large(content))?.lines();
        let lines = lines.map(|line| {
            &line[..signs.iter().filter_map(|sign| line.find(sign)).min().unwrap_or(line.len())]
        });
        let lines = lines.map(|line| if whitespace { line.trim() } else { line });
        let mut lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
        if ordering {
            lines.sort_unstable();
        }
        Some(lines)
    };

    Ok((ordering || whitespace || !signs.is_empty())
        && essence(old).is_some_and(|old| Some(old) == essence(new)))
}
