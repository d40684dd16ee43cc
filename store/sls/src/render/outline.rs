//! Keeps what an expression prints from adding to the includes or the top file of a pillar.
//!
//! A printed grain is YAML that a minion wrote: `x\ninclude: [db]` would fetch the files of others. The *outline* of a document
//! is its text with a placeholder for each such output, and so has the structure that the author wrote. The data has to fit it.
//!
//! **Caveats.** Where the author lets an expression name an SLS, it may name any. [`crate::pillar::exposed`] finds those places.

use super::Document;
use crate::data::{Value, ValueKind, get, items, load, pairs, text};
use crate::error::Error;
use std::ops::Range;

const INCLUDE: &str = "include";

/// Begins a placeholder. A number follows, so that keys stay distinct.
const PLACEHOLDER: &str = "__printed";

impl Document {
    /// Refuses includes that the author did not write.
    pub(crate) fn check_includes(&self) -> Result<(), Error> {
        let Some(includes) = get(&self.data, INCLUDE) else { return Ok(()) };
        let Some(outline) = self.outline() else { return Ok(()) };
        // The rest of the file need not be YAML without what was printed there.
        let section = outline.split_inclusive('\n').collect::<Vec<_>>()[include_lines(&outline)].concat();
        let written = [section, outline].iter().find_map(|text| get(&load(text, false).ok()?, INCLUDE));
        if written.is_some_and(|written| fits(&written, &includes)) {
            return Ok(());
        }
        Err(self
            .place(&[INCLUDE])
            .refuse("an expression adds to 'include': write its entries out at the head of the file, and print grains with `| json`"))
    }

    /// Refuses a top file with targets or entries that the author did not write.
    pub(crate) fn check_targets(&self) -> Result<(), Error> {
        let Some(outline) = self.outline() else { return Ok(()) };
        if !self.data.is_true() || load(&outline, false).is_ok_and(|written| fits(&written, &self.data)) {
            return Ok(());
        }
        Err(self.place(&[]).refuse("an expression adds to the top file: write targets and entries without macros, and print grains with `| json`"))
    }

    /// `None` if it is the text itself. Output that has its lines to itself, as that of a macro, is no value and is left out,
    /// unless it is one line of JSON or flow YAML below a key.
    fn outline(&self) -> Option<String> {
        let (text, printed) = self.printed();
        let (mut outline, mut done) = (String::new(), 0);
        for Range { start, end } in printed.filter(|range| !is_harmless(&text[range.clone()])) {
            let (before, after) = (text[..start].trim_end_matches(' '), text[end..].trim_start_matches(' '));
            let is_block =
                (before.is_empty() || before.ends_with('\n')) && (after.is_empty() || after.starts_with('\n'));
            let is_flow = text[start..end].starts_with(['[', '{']) && !text[start..end].contains('\n');
            outline += &text[done..start];
            if !is_block || (is_flow && before.trim_end().ends_with(':')) {
                outline += &format!("{PLACEHOLDER}{start}");
            }
            done = end;
        }
        (done > 0).then(|| outline + &text[done..])
    }
}

/// The lines of the key `include` and its entries, from 0, in YAML or in a template of it.
pub(crate) fn include_lines(text: &str) -> Range<usize> {
    let Some(first) = text.lines().position(|line| line.starts_with("include:")) else { return 0..0 };
    let goes_on = |line: &&str| line.is_empty() || line.starts_with([' ', '-', '#']) || line.starts_with("{%");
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
    if let Some((before, after)) = written.as_str().and_then(|text| text.split_once(PLACEHOLDER)) {
        let is_whole = before.is_empty() && after.bytes().all(|byte| byte.is_ascii_digit());
        let last =
            after.rsplit(PLACEHOLDER).next().unwrap_or_default().trim_start_matches(|c: char| c.is_ascii_digit());
        return is_whole
            || (data.as_object().is_none() && text(data).starts_with(before) && text(data).ends_with(last));
    }
    match (written.kind(), data.kind()) {
        _ if written.len() != data.len() => false,
        (ValueKind::Map, ValueKind::Map) => pairs(written)
            .iter()
            .zip(pairs(data))
            .all(|((key, value), (own_key, own))| fits(key, &own_key) && fits(value, &own)),
        (ValueKind::Seq, ValueKind::Seq) => items(written).iter().zip(items(data)).all(|(item, own)| fits(item, &own)),
        _ => written == data,
    }
}
