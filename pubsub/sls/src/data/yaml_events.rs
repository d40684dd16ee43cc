//! Reads the events of a YAML text with a port of libyaml, the parser that Salt uses.
//!
//! Real trees depend on what libyaml accepts beyond the standard, such as a closing bracket that is
//! not indented. The port panics on two kinds of input, which [`prepare`] rules out: a text that
//! ends within a block scalar or an escape, and a tag that a comma follows directly.

use super::yaml::{DEPTH_MAX, YamlError};
use libyaml_safer::{Encoding, EventData, Parser, ScalarStyle, Scanner, TokenData};
use std::borrow::Cow;
use std::io::BufReader;

/// Two Unicode line breaks. [`prepare`] appends one to a text without a final `\n`, so that the
/// text cannot end within a block scalar. Unlike an added `\n`, such a character can be recognised
/// at the end of the scalar's value, and removed again.
const RARE_BREAKS: [char; 2] = ['\u{2028}', '\u{2029}'];

/// A text that is safe to parse.
pub(super) struct Prepared<'a> {
    text: Cow<'a, str>,
    added_break: Option<char>,
}

/// The events of a text.
pub(super) struct Events<'a> {
    parser: Parser<BufReader<&'a [u8]>>,
    text: &'a str,
    added_break: Option<char>,
}

/// Returns a text with the same meaning as `text`, on which the parser does not panic. May fail if
/// the text is invalid.
pub(super) fn prepare(text: &str) -> Result<Prepared<'_>, YamlError> {
    let mut text = Cow::Borrowed(text.strip_prefix('\u{feff}').unwrap_or(text));
    let mut added_break = None;
    if !text.ends_with('\n') {
        // The added break must differ from one that the author has put at the end.
        let [usual, other] = RARE_BREAKS;
        let final_space = &text[text.trim_end().len()..];
        added_break = Some(if final_space.contains(usual) { other } else { usual });
        text.to_mut().extend(added_break);
    }

    let commas = commas_after_tags(&text)?;
    let text = if commas.is_empty() { text } else { with_spaces(&text, &commas).into() };
    Ok(Prepared { text, added_break })
}

impl Prepared<'_> {
    pub(super) fn events(&self) -> Events<'_> {
        let mut parser = Parser::new();
        parser.set_input(BufReader::new(self.text.as_bytes()));
        parser.set_encoding(Encoding::Utf8);
        Events { parser, text: &self.text, added_break: self.added_break }
    }
}

impl Events<'_> {
    /// Returns the next event and its line, counted from 1. Fails if the text is invalid.
    pub(super) fn read(&mut self) -> Result<(EventData, usize), YamlError> {
        let mut event = self.parser.parse().map_err(|error| describe(self.text, &error))?;
        if let EventData::Scalar {
            value, style: ScalarStyle::Literal | ScalarStyle::Folded, ..
        } = &mut event.data
            && event.end_mark.index == self.text.len() as u64
            && self.added_break.is_some_and(|added| value.ends_with(added))
        {
            value.pop();
        }
        Ok((event.data, event.start_mark.line as usize + 1))
    }
}

/// Returns the offsets of the commas that directly follow a tag.
fn commas_after_tags(text: &str) -> Result<Vec<usize>, YamlError> {
    let mut candidates = Vec::new();
    let mut may_be_tag = false;
    for (offset, byte) in text.bytes().enumerate().skip(text.find('!').unwrap_or(text.len())) {
        may_be_tag = byte == b'!' || (may_be_tag && byte.is_ascii_graphic());
        if may_be_tag && byte == b',' {
            candidates.push(offset);
        }
    }
    if candidates.is_empty() {
        return Ok(candidates);
    }

    // Only the scanner can tell a tag from text such as `"hi!,"`, but it panics on `!tag,`. So scan
    // a copy with a space before each candidate, and keep those at which a tag ends. The spaces may
    // change strings in the copy, but not how it splits into tokens.
    let (trial, spaces) = trial_text(text, &candidates);
    let mut scanner = Scanner::new();
    scanner.set_input(BufReader::new(trial.as_bytes()));
    scanner.set_encoding(Encoding::Utf8);

    let mut commas = Vec::new();
    let mut depth = 0_usize;
    for token in scanner {
        let token = token.map_err(|error| describe(text, &error))?;
        match token.data {
            TokenData::Tag { .. } => {
                let index = spaces.binary_search(&(token.end_mark.index as usize)).ok();
                commas.extend(index.map(|index| candidates[index]));
            }
            TokenData::FlowSequenceStart | TokenData::FlowMappingStart => depth += 1,
            TokenData::FlowSequenceEnd | TokenData::FlowMappingEnd => {
                depth = depth.saturating_sub(1)
            }
            _ => {}
        }

        // The scanner's work for each token grows with the depth.
        if depth > DEPTH_MAX {
            return Err(YamlError::too_deep(token.start_mark.line as usize + 1));
        }
    }
    Ok(commas)
}

/// Returns `text` with a space before each of the `commas`, and the offsets of these spaces.
fn trial_text(text: &str, commas: &[usize]) -> (String, Vec<usize>) {
    let mut trial = String::new();
    let mut spaces = Vec::new();
    let mut copied_to = 0;
    for &comma in commas {
        trial += &text[copied_to..comma];
        copied_to = comma;

        // These characters would become syntax if the space followed them directly.
        if trial.ends_with([':', '-', '?']) {
            trial.push('x');
        }
        spaces.push(trial.len());
        trial.push(' ');
    }
    (trial + &text[copied_to..], spaces)
}

/// Returns `text` with a space at each of the ascending `offsets`.
fn with_spaces(text: &str, offsets: &[usize]) -> String {
    let bounds = [&[0], offsets, &[text.len()]].concat();
    bounds.windows(2).map(|pair| &text[pair[0]..pair[1]]).collect::<Vec<_>>().join(" ")
}

/// Converts the parser's `error` about `text`.
fn describe(text: &str, error: &libyaml_safer::Error) -> YamlError {
    // Only the error for a control character has no position.
    let Some(mut mark) = error.problem_mark() else {
        let is_forbidden = |c: char| c.is_control() && !matches!(c, '\t' | '\r' | '\u{85}');
        let index = text.lines().position(|line| line.contains(is_forbidden));
        return YamlError { line: index.unwrap_or(0) + 1, message: error.problem().into() };
    };

    // If something is not closed, its start is more useful than the place where the parser gave up.
    let rest = text.get(mark.index as usize..).unwrap_or_default();
    if rest.is_empty() || error.context() == Some("while scanning a simple key") {
        mark = error.context_mark().unwrap_or(mark);
    }

    let message = match error.context() {
        _ if rest.starts_with('\t') => "tabs are not allowed for indentation; use spaces".into(),
        Some(context) => format!("{} {context}", error.problem()),
        None => error.problem().into(),
    };
    YamlError { line: (mark.line as usize + 1).min(text.lines().count()), message }
}
