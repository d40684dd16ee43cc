//! The header `#jinja2: {…}`, with which a template chooses its own Jinja options.
//!
//! As in Salt, the header is not part of the output.

use saltern_wire::{Decoder, Map};
use std::borrow::Cow;

/// The text with which a header begins.
pub(super) const PREFIX: &str = "#jinja2:";

/// Returns the options in the header of `source`, and the lines after it.
///
/// Returns `None` unless the first line is a header with a JSON object. Any other line is text.
pub(super) fn split(source: &str) -> Option<(Map, &str)> {
    let line = source.lines().next()?;
    let options: Map = Decoder::MESSAGE.json(line.strip_prefix(PREFIX)?).ok()?;
    Some((options, source.split_once('\n').map_or("", |(_, rest)| rest)))
}

/// Moves a header in the second line of an SLS to the first. `body` is the SLS from the line break
/// of its `#!` line on.
pub(super) fn move_up(body: &str) -> Cow<'_, str> {
    match body.split_once('\n') {
        Some((_, rest)) if split(rest).is_some() => rest.replacen('\n', "\n\n", 1).into(),
        Some(_) | None => body.into(),
    }
}
