//! Keeps what an expression prints from adding to the includes or the top file of a pillar, and a
//! grain from adding to any key.
//!
//! A printed grain is YAML that a minion wrote: `x\ninclude: [db]` would fetch the files of others.
//! The *outline* of a document is its text with a placeholder for each such output, and so has the
//! structure that the author wrote. The data has to fit it. For includes and top files every
//! expression gets a placeholder. For all other keys only the [`Untrusted`] texts do.
//!
//! **Caveats.** Where the author lets an expression name an SLS, it may name any.
//! [`crate::pillar::exposed`] finds those places.

use super::untrusted::Untrusted;
use super::{Document, current_renderer};
use crate::data::{Value, ValueKind, error, get, items, load, pairs, text};
use crate::error::Error;
use std::collections::HashSet;
use std::ops::Range;

const INCLUDE: &str = "include";

/// Begins a placeholder. Its [`Stands`] follows, then a number so that keys stay distinct, and an
/// underscore.
const PLACEHOLDER: &str = "__printed";

const MORE_THAN_A_VALUE: &str = "a printed grain or mine value changes the structure of the YAML: \
                                 print it with `| json`, or with `| load_yaml | \
                                 json` if it is meant to hold a list or map";

/// What a placeholder may stand for where it is a whole value.
#[derive(Clone, Copy)]
enum Stands {
    ForAnything,
    ForScalar,
}

impl Stands {
    fn letter(self) -> char {
        match self {
            Self::ForAnything => 'a',
            Self::ForScalar => 's',
        }
    }

    fn placeholder(self, number: usize) -> String {
        format!("{PLACEHOLDER}{}{number}_", self.letter())
    }
}

/// A part of a text that the outline has a placeholder for.
type Gap = (Range<usize>, Stands);

/// Refuses `data`, which a template has read from `text`, if an untrusted part of that text is more
/// than one value.
pub(super) fn check_loaded(text: &str, data: &Value) -> Result<(), minijinja::Error> {
    let Some(renderer) = current_renderer() else { return Ok(()) };
    let untrusted = &renderer.0.untrusted;
    if untrusted.is_serialized(text.trim()) {
        return Ok(());
    }

    if untrusted.is_mixed(text) && data.as_object().is_some() {
        return Err(error(MORE_THAN_A_VALUE));
    }

    // A template that loads a grain as a whole wants its structure. The texts within that are still
    // the minion's.
    if untrusted.contains(text) || untrusted.contains(text.trim()) {
        untrusted.add(data);
    }

    let gaps: Vec<Gap> =
        untrusted.find_parts(text).into_iter().map(|part| (part, Stands::ForScalar)).collect();
    let outline = fitting_outline(text, &gaps, data).ok_or_else(|| error(MORE_THAN_A_VALUE))?;
    distrust_printed_values(&outline, data, untrusted);
    Ok(())
}

/// Notes the scalars of `data` that stand where `outline` has a placeholder.
///
/// Reading has undone their quotes and escapes, so they may be texts that are not noted yet. A
/// template can print them again.
fn distrust_printed_values(outline: &Value, data: &Value, untrusted: &Untrusted) {
    if outline.as_str().is_some_and(|text| text.contains(PLACEHOLDER)) {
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

/// Reads `text` with a placeholder in each gap. Returns the result if `data`, which was read from
/// `text` itself, has that structure.
///
/// Without gaps there is nothing to compare, and the result is undefined.
fn fitting_outline(text: &str, gaps: &[Gap], data: &Value) -> Option<Value> {
    if gaps.is_empty() {
        return Some(Value::UNDEFINED);
    }

    let mut outline = String::new();
    let mut done = 0;
    for (gap, stands) in gaps {
        outline += &text[done..gap.start];
        outline += &stands.placeholder(gap.start);
        done = gap.end;
    }

    outline += &text[done..];
    if has_alias(text, gaps, &outline) {
        return None;
    }

    // A document of comments alone is an empty map.
    load(&outline, false)
        .ok()
        .filter(|written| fits(written, data) || (written.is_none() && !data.is_true()))
}

/// Returns whether a gap of `text` names an anchor of `outline`.
///
/// An alias is one value, but it may be one that a template loads and does not give to this minion.
fn has_alias(text: &str, gaps: &[Gap], outline: &str) -> bool {
    fn name_at_start(rest: &str) -> &str {
        rest.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '-')
            .next()
            .unwrap_or_default()
    }

    let anchors: HashSet<&str> =
        outline.split('&').skip(1).map(name_at_start).filter(|name| !name.is_empty()).collect();
    gaps.iter().filter(|(_, stands)| matches!(stands, Stands::ForScalar)).any(|(gap, _)| {
        let mut stars = text[gap.clone()].match_indices('*');
        stars.any(|(at, _)| anchors.contains(name_at_start(&text[gap.start + at + 1..])))
    })
}

impl Document {
    /// Refuses a document in which an untrusted text adds, removes or changes anything but the one
    /// value that it is printed into.
    pub(super) fn check_untrusted(&self, untrusted: &Untrusted) -> Result<(), Error> {
        let (text, printed) = self.printed();
        let mut gaps: Vec<Gap> = Vec::new();
        for span in printed {
            let output = &text[span.clone()];
            let found = untrusted.find(output);
            if !found.is_empty() && untrusted.is_serialized(output) {
                gaps.push((span, Stands::ForAnything));
                continue;
            }

            let within_text = |part: Range<usize>| span.start + part.start..span.start + part.end;
            gaps.extend(found.into_iter().map(|part| (within_text(part), Stands::ForScalar)));
        }

        if let Some(outline) = fitting_outline(text, &gaps, &self.data) {
            distrust_printed_values(&outline, &self.data, untrusted);
            return Ok(());
        }

        // Each try parses the text again, so only the first gaps are tried in the search for the
        // line to name.
        let is_harmless_alone =
            |gap: &&Gap| fitting_outline(text, std::slice::from_ref(*gap), &self.data).is_some();
        let culprit = gaps.iter().take(16).find(|gap| !is_harmless_alone(gap)).or(gaps.first());
        Err(self.place_of_byte(culprit.map_or(0, |(gap, _)| gap.start)).refuse(MORE_THAN_A_VALUE))
    }

    /// Refuses includes that the author did not write.
    pub(crate) fn check_includes(&self) -> Result<(), Error> {
        let Some(includes) = get(&self.data, INCLUDE) else { return Ok(()) };
        let Some(outline) = self.outline() else { return Ok(()) };

        // The rest of the file need not be YAML without what was printed there.
        let section =
            outline.split_inclusive('\n').collect::<Vec<_>>()[include_lines(&outline)].concat();
        let written =
            [section, outline].iter().find_map(|text| get(&load(text, false).ok()?, INCLUDE));
        if written.is_some_and(|written| fits(&written, &includes)) {
            return Ok(());
        }

        Err(self.place(&[INCLUDE]).refuse(
            "an expression adds to 'include': write its entries out at the head of the file, \
             and print grains with `| json`",
        ))
    }

    /// Refuses a top file with targets or entries that the author did not write.
    pub(crate) fn check_targets(&self) -> Result<(), Error> {
        let Some(outline) = self.outline() else { return Ok(()) };
        if !self.data.is_true()
            || load(&outline, false).is_ok_and(|written| fits(&written, &self.data))
        {
            return Ok(());
        }

        Err(self.place(&[]).refuse(
            "an expression adds to the top file: write targets and entries without macros, \
             and print grains with `| json`",
        ))
    }

    /// `None` if it is the text itself. Output that has its lines to itself, as that of a macro, is
    /// no value and is left out, unless it is one line of JSON or flow YAML below a key.
    fn outline(&self) -> Option<String> {
        let (text, printed) = self.printed();
        let mut outline = String::new();
        let mut done = 0;
        for Range { start, end } in printed.filter(|range| !is_harmless(&text[range.clone()])) {
            let before = text[..start].trim_end_matches(' ');
            let after = text[end..].trim_start_matches(' ');
            let is_block = (before.is_empty() || before.ends_with('\n'))
                && (after.is_empty() || after.starts_with('\n'));
            let is_flow =
                text[start..end].starts_with(['[', '{']) && !text[start..end].contains('\n');
            outline += &text[done..start];
            if !is_block || (is_flow && before.trim_end().ends_with(':')) {
                outline += &Stands::ForAnything.placeholder(start);
            }
            done = end;
        }

        (done > 0).then(|| outline + &text[done..])
    }
}

/// The lines of the key `include` and its entries, from 0, in YAML or in a template of it.
pub(crate) fn include_lines(text: &str) -> Range<usize> {
    let Some(first) = text.lines().position(|line| line.starts_with("include:")) else {
        return 0..0;
    };
    let goes_on = |line: &&str| {
        line.is_empty() || line.starts_with([' ', '-', '#']) || line.starts_with("{%")
    };
    first..first + 1 + text.lines().skip(first + 1).take_while(goes_on).count()
}

/// Whether it is blank, or a word that has no syntax of YAML and cannot help to spell the key.
fn is_harmless(printed: &str) -> bool {
    let is_word = printed.starts_with(|c: char| c.is_ascii_alphanumeric())
        && printed.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte));
    printed.bytes().all(|byte| byte == b' ') || (is_word && !INCLUDE.contains(printed))
}

/// Whether `data` is what was `written`, with one value or a part of one for each placeholder.
fn fits(written: &Value, data: &Value) -> bool {
    if let Some(pattern) = written.as_str().filter(|text| text.contains(PLACEHOLDER)) {
        return fits_pattern(pattern, data);
    }

    match (written.kind(), data.kind()) {
        _ if written.len() != data.len() => false,
        (ValueKind::Map, ValueKind::Map) => pairs(written)
            .iter()
            .zip(pairs(data))
            .all(|((key, value), (own_key, own))| fits(key, &own_key) && fits(value, &own)),
        (ValueKind::Seq, ValueKind::Seq) => {
            items(written).iter().zip(items(data)).all(|(item, own)| fits(item, &own))
        }
        // `.nan` is not equal to itself.
        (ValueKind::Number, ValueKind::Number) => text(written) == text(data),
        _ => written == data,
    }
}

/// Returns whether `data` has all that the author wrote around the placeholders of `pattern`, in
/// order.
fn fits_pattern(pattern: &str, data: &Value) -> bool {
    let mut pieces = pattern.split(PLACEHOLDER);
    let first = pieces.next().unwrap_or_default();
    let placeholders: Vec<(&str, &str)> =
        pieces.map(|piece| piece.split_once('_').unwrap_or((piece, ""))).collect();
    if let ("", [(name, "")]) = (first, &placeholders[..])
        && name.starts_with(Stands::ForAnything.letter())
    {
        return true;
    }
    if data.as_object().is_some() {
        return false;
    }

    // YAML folds and trims the white space around what was printed.
    let compact = |text: &str| text.split_whitespace().collect::<String>();
    let actual = compact(&text(data));
    let mut written = placeholders.iter().map(|(_, after)| compact(after));
    let last = written.next_back().unwrap_or_default();
    let between = actual.strip_prefix(&compact(first)).and_then(|rest| rest.strip_suffix(&last));
    between.is_some_and(|between| {
        written.try_fold(between, |rest, piece| Some(rest.split_once(&piece)?.1)).is_some()
    })
}
