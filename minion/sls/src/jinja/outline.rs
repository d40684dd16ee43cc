//! Prevents YAML injection into a pillar by the values that templates print.
//!
//! A printed grain is YAML that a minion wrote. For example, the value `x\ninclude: [db]` would
//! fetch the pillar files of other minions.
//!
//! The *outline* of a document is its rendered text with a placeholder instead of each printed
//! value, so it has the structure that the author wrote. The document's real data must match that
//! structure. For includes and top files, the output of every expression gets a placeholder. For
//! all other keys, only the [`UntrustedStrings`] do, which are those that the minion controls.
//!
//! **Caveats.** If the author lets an expression name an SLS, the expression can name any SLS.
//! [`crate::pillar::find_exposures`] finds such lines.

use super::untrusted::UntrustedStrings;
use super::{Document, current_renderer};
use crate::data::{Value, ValueKind, get, items, load, pairs, python_str, template_error};
use crate::error::Error;
use std::collections::HashSet;
use std::ops::Range;

const INCLUDE: &str = "include";

/// The prefix of the placeholders that stand in for printed values when a rendered text is checked
/// for YAML injection. It is followed by the letter of the placeholder's kind, a number that keeps
/// map keys distinct, and an underscore.
const PLACEHOLDER_PREFIX: &str = "__printed";

/// The error message for a value from the minion that changes the structure of a document.
const INJECTION_MESSAGE: &str = "a printed grain or mine value changes the structure of the YAML, \
                                 which is unsafe; print it with `| json`, or with `| load_yaml | \
                                 json` if it is meant to hold a list or map";

/// The kind of data that may appear where a template printed an entire YAML value. The check for
/// YAML injection marks each such position with a placeholder of this kind.
#[derive(Clone, Copy)]
enum PlaceholderKind {
    /// Any value, including a list or a map.
    AnyValue,
    /// Only a scalar.
    Scalar,
}

impl PlaceholderKind {
    /// Returns the letter that identifies this kind within a placeholder.
    fn letter(self) -> char {
        match self {
            Self::AnyValue => 'a',
            Self::Scalar => 's',
        }
    }

    /// Returns the text of a placeholder of this kind. `number` must be unique within the document.
    fn placeholder(self, number: usize) -> String {
        format!("{PLACEHOLDER_PREFIX}{}{number}_", self.letter())
    }
}

/// A byte range of a rendered text that a template printed, with the kind of placeholder that
/// replaces it when the text is checked for YAML injection.
type Gap = (Range<usize>, PlaceholderKind);

/// Checks for YAML injection in `data`, which a template has parsed from `text` with a filter such
/// as `load_yaml`.
///
/// Fails if a part of `text` that the minion controls became more than one value.
pub(super) fn check_loaded(text: &str, data: &Value) -> Result<(), minijinja::Error> {
    let Some(renderer) = current_renderer() else { return Ok(()) };
    if let Some(guard) = &renderer.0.guard {
        return guard.check_parsing(text);
    }
    let untrusted = &renderer.0.untrusted;

    // The JSON serializer has quoted everything in this text.
    if untrusted.is_serialized(text.trim()) {
        return Ok(());
    }

    // The minion's part of this text can no longer be located, so only a scalar is safe.
    if untrusted.is_mixed(text) && data.as_object().is_some() {
        return Err(template_error(INJECTION_MESSAGE));
    }

    // A template that parses an entire grain wants the grain's structure. The strings in that
    // structure still come from the minion.
    if untrusted.contains(text) || untrusted.contains(text.trim()) {
        untrusted.add(data);
    }

    // In any case, the data must have the same structure as its outline. The outline is the text
    // parsed with a placeholder in each gap, which is a part that the minion controls.
    let gaps: Vec<Gap> = untrusted
        .find_parts(text)
        .into_iter()
        .map(|part| (part, PlaceholderKind::Scalar))
        .collect();
    let outline =
        matching_outline(text, &gaps, data).ok_or_else(|| template_error(INJECTION_MESSAGE))?;
    distrust_printed_values(&outline, data, untrusted);
    Ok(())
}

/// Marks as untrusted the scalars of `data` that a template printed. `outline` is the same
/// document, parsed with a placeholder for each printed value.
///
/// Parsing has removed their quotes and escapes, so they may differ from the strings that are
/// already marked. A template could print them again.
fn distrust_printed_values(outline: &Value, data: &Value, untrusted: &UntrustedStrings) {
    if outline.as_str().is_some_and(|text| text.contains(PLACEHOLDER_PREFIX)) {
        if data.as_object().is_none() {
            untrusted.add(data);
        }
    } else if outline.kind() == ValueKind::Map {
        for ((written_key, written), (key, value)) in pairs(outline).iter().zip(pairs(data)) {
            distrust_printed_values(written_key, &key, untrusted);
            distrust_printed_values(written, &value, untrusted);
        }
    } else if outline.kind() == ValueKind::Seq {
        for (written, item) in items(outline).iter().zip(items(data)) {
            distrust_printed_values(written, &item, untrusted);
        }
    }
}

/// Parses `text` with a placeholder in each of `gaps`, the ranges that a template printed. This
/// gives the outline: the structure that the author wrote. Returns the outline if `data`, parsed
/// from the unchanged text, has the same structure, and `None` otherwise.
///
/// Without gaps there is nothing to compare, and the result is an undefined value.
fn matching_outline(text: &str, gaps: &[Gap], data: &Value) -> Option<Value> {
    if gaps.is_empty() {
        return Some(Value::UNDEFINED);
    }

    let mut outline = String::new();
    let mut copied_to = 0;
    for (gap, kind) in gaps {
        outline += &text[copied_to..gap.start];
        outline += &kind.placeholder(gap.start);
        copied_to = gap.end;
    }

    outline += &text[copied_to..];
    if has_alias(text, gaps, &outline) {
        return None;
    }

    // A document that has only comments parses as none here, but its data is an empty map.
    load(&outline, false)
        .ok()
        .filter(|written| matches_outline(written, data) || (written.is_none() && !data.is_true()))
}

/// Returns whether a part of `text` that the minion controls contains a YAML alias for one of the
/// author's anchors. `gaps` are the printed ranges, and `outline` is `text` with placeholders in
/// them.
///
/// An alias is a single value, so it leaves the structure intact. But it could refer to a value
/// that the template loads and does not give to this minion.
fn has_alias(text: &str, gaps: &[Gap], outline: &str) -> bool {
    fn name_at_start(rest: &str) -> &str {
        rest.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '-')
            .next()
            .unwrap_or_default()
    }

    let anchors: HashSet<&str> =
        outline.split('&').skip(1).map(name_at_start).filter(|name| !name.is_empty()).collect();
    gaps.iter().filter(|(_, kind)| matches!(kind, PlaceholderKind::Scalar)).any(|(gap, _)| {
        let mut stars = text[gap.clone()].match_indices('*');
        stars.any(|(offset, _)| anchors.contains(name_at_start(&text[gap.start + offset + 1..])))
    })
}

impl Document {
    /// Checks for YAML injection by the minion. Fails if an untrusted string adds, removes or
    /// changes anything except the one value that it is printed into.
    ///
    /// A gap is a range of the rendered text that the minion controls. The outline is the text
    /// parsed with a placeholder in each gap. It must have the same structure as the real data.
    pub(super) fn check_untrusted(&self, untrusted: &UntrustedStrings) -> Result<(), Error> {
        // Find the untrusted strings in the output of each expression. Serialized JSON is safely
        // quoted, so it may be a list or a map.
        let (text, printed) = self.printed_ranges();
        let mut gaps: Vec<Gap> = Vec::new();
        for span in printed {
            let output = &text[span.clone()];
            let untrusted_parts = untrusted.find(output);
            if !untrusted_parts.is_empty() && untrusted.is_serialized(output) {
                gaps.push((span, PlaceholderKind::AnyValue));
                continue;
            }

            let within_text = |part: Range<usize>| span.start + part.start..span.start + part.end;
            gaps.extend(
                untrusted_parts
                    .into_iter()
                    .map(|part| (within_text(part), PlaceholderKind::Scalar)),
            );
        }

        if let Some(outline) = matching_outline(text, &gaps, &self.data) {
            distrust_printed_values(&outline, &self.data, untrusted);
            return Ok(());
        }

        // Find the gap that causes the mismatch, to name its line in the error. Each attempt parses
        // the text again, so only the first few gaps are tried.
        let is_harmless_alone =
            |gap: &&Gap| matching_outline(text, std::slice::from_ref(*gap), &self.data).is_some();
        let culprit = gaps.iter().take(16).find(|gap| !is_harmless_alone(gap)).or(gaps.first());
        Err(self.locate_byte(culprit.map_or(0, |(gap, _)| gap.start)).error(INJECTION_MESSAGE))
    }

    /// Fails if a printed expression has added entries to `include` that the author did not write.
    pub(crate) fn check_includes(&self) -> Result<(), Error> {
        let Some(includes) = get(&self.data, INCLUDE) else { return Ok(()) };
        let Some(outline) = self.outline() else { return Ok(()) };

        // Try the `include` section alone first, because the rest of the file may not be valid YAML
        // without its printed values.
        let section =
            outline.split_inclusive('\n').collect::<Vec<_>>()[include_lines(&outline)].concat();
        let written =
            [section, outline].iter().find_map(|text| get(&load(text, false).ok()?, INCLUDE));
        if written.is_some_and(|written| matches_outline(&written, &includes)) {
            return Ok(());
        }

        Err(self.locate(&[INCLUDE]).error(
            "a Jinja expression adds to 'include', which is unsafe; write the entries literally \
             at the top of the file, and print grains with `| json`",
        ))
    }

    /// Fails if a printed expression has added targets or entries to this top file that the author
    /// did not write.
    pub(crate) fn check_targets(&self) -> Result<(), Error> {
        let Some(outline) = self.outline() else { return Ok(()) };
        if !self.data.is_true()
            || load(&outline, false).is_ok_and(|written| matches_outline(&written, &self.data))
        {
            return Ok(());
        }

        Err(self.locate(&[]).error(
            "a Jinja expression adds to the top file, which is unsafe; write targets and entries \
             without macros, and print grains with `| json`",
        ))
    }

    /// Returns the rendered text with a placeholder for the output of each expression that could
    /// affect the structure. Returns `None` if there is no such output.
    ///
    /// Output on lines of its own, such as that of a macro, is not a value and is dropped. The
    /// exception is one line of JSON or flow-style YAML below a key, which gets a placeholder.
    fn outline(&self) -> Option<String> {
        let (text, printed) = self.printed_ranges();
        let mut outline = String::new();
        let mut copied_to = 0;
        for Range { start, end } in printed.filter(|range| !is_harmless(&text[range.clone()])) {
            let before = text[..start].trim_end_matches(' ');
            let after = text[end..].trim_start_matches(' ');
            let is_block = (before.is_empty() || before.ends_with('\n'))
                && (after.is_empty() || after.starts_with('\n'));
            let is_flow =
                text[start..end].starts_with(['[', '{']) && !text[start..end].contains('\n');
            outline += &text[copied_to..start];
            if !is_block || (is_flow && before.trim_end().ends_with(':')) {
                outline += &PlaceholderKind::AnyValue.placeholder(start);
            }
            copied_to = end;
        }

        (copied_to > 0).then(|| outline + &text[copied_to..])
    }
}

/// Returns the range of line numbers, counted from 0, of the top-level key `include` and its
/// entries. `text` may be YAML or a template of YAML. The range is empty if there is no such key.
pub(crate) fn include_lines(text: &str) -> Range<usize> {
    let Some(first) = text.lines().position(|line| line.starts_with("include:")) else {
        return 0..0;
    };
    let continues_section = |line: &&str| {
        line.is_empty() || line.starts_with([' ', '-', '#']) || line.starts_with("{%")
    };
    first..first + 1 + text.lines().skip(first + 1).take_while(continues_section).count()
}

/// Returns whether the output of an expression cannot affect a document's structure. This holds for
/// spaces, and for a word that has no YAML syntax and is not a part of the word `include`.
fn is_harmless(printed: &str) -> bool {
    let is_word = printed.starts_with(|c: char| c.is_ascii_alphanumeric())
        && printed.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte));
    printed.bytes().all(|byte| byte == b' ') || (is_word && !INCLUDE.contains(printed))
}

/// Returns whether `data` has the structure of the outline `written`, which is the document as its
/// author wrote it. Each placeholder in the outline may match one value or a part of one.
fn matches_outline(written: &Value, data: &Value) -> bool {
    if let Some(pattern) = written.as_str().filter(|text| text.contains(PLACEHOLDER_PREFIX)) {
        return matches_placeholder_string(pattern, data);
    }

    match (written.kind(), data.kind()) {
        _ if written.len() != data.len() => false,
        (ValueKind::Map, ValueKind::Map) => {
            pairs(written).iter().zip(pairs(data)).all(|((key, value), (actual_key, actual))| {
                matches_outline(key, &actual_key) && matches_outline(value, &actual)
            })
        }
        (ValueKind::Seq, ValueKind::Seq) => items(written)
            .iter()
            .zip(items(data))
            .all(|(item, actual)| matches_outline(item, &actual)),
        // `.nan` is not equal to itself.
        (ValueKind::Number, ValueKind::Number) => python_str(written) == python_str(data),
        _ => written == data,
    }
}

/// Returns whether `data` matches `pattern`, a string in which placeholders stand for values that a
/// template printed. The text around the placeholders must occur in `data` in the same order.
fn matches_placeholder_string(pattern: &str, data: &Value) -> bool {
    // Split the pattern into its leading text and, for each placeholder, its name and the text
    // after it.
    let mut pieces = pattern.split(PLACEHOLDER_PREFIX);
    let first = pieces.next().unwrap_or_default();
    let placeholders: Vec<(&str, &str)> =
        pieces.map(|piece| piece.split_once('_').unwrap_or((piece, ""))).collect();

    // Only a lone placeholder that allows any value may match a list or a map.
    if let ("", [(name, "")]) = (first, &placeholders[..])
        && name.starts_with(PlaceholderKind::AnyValue.letter())
    {
        return true;
    }
    if data.as_object().is_some() {
        return false;
    }

    // Ignore whitespace, because YAML folds and trims it around the printed text.
    let compact = |text: &str| text.split_whitespace().collect::<String>();
    let actual = compact(&python_str(data));
    let mut written = placeholders.iter().map(|(_, after)| compact(after));
    let last = written.next_back().unwrap_or_default();
    let between = actual.strip_prefix(&compact(first)).and_then(|rest| rest.strip_suffix(&last));
    between.is_some_and(|between| {
        written.try_fold(between, |rest, piece| Some(rest.split_once(&piece)?.1)).is_some()
    })
}
