//! The header `#jinja2: {…}`, with which a template chooses its own Jinja options.
//!
//! As in Salt, the header is not part of the output. The template is rendered with an empty line in
//! its place, so that errors have the right line numbers.

use saltern_wire::{Decoder, Map};
use std::borrow::Cow;

/// Returns the options in the header of `source`, and the source from the header's line break on.
///
/// Returns `None` unless the first line is a header with a JSON object. Any other line is text.
pub(super) fn split(source: &str) -> Option<(Map, &str)> {
    let line = source.lines().next()?;
    let options: Map = Decoder::MESSAGE.json(line.strip_prefix("#jinja2:")?).ok()?;
    Some((options, &source[line.len()..]))
}

/// Moves a header in the second line of an SLS to the first. `body` is the SLS from the line break
/// of its `#!` line on.
pub(super) fn move_up(body: &str) -> Cow<'_, str> {
    match body.split_once('\n') {
        Some((_, rest)) if split(rest).is_some() => rest.replacen('\n', "\n\n", 1).into(),
        Some(_) | None => body.into(),
    }
}

/// Removes the empty line that a header in `source` has left in the rendered `text`.
pub(super) fn remove_empty_line(source: &str, mut text: String) -> String {
    let Some((_, rest)) = split(source) else { return text };

    // A tag that strips the whitespace before it has removed the line already.
    let is_stripped = ["{%-", "{{-", "{#-"].iter().any(|tag| rest.trim_start().starts_with(tag));
    if !is_stripped && text.starts_with('\n') {
        text.remove(0);
    }
    text
}
