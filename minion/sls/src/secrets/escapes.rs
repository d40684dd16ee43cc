//! Undoes the escapes of one notation in a text, and maps places in the result back to that text.
//!
//! Each notation is undone by itself. A writer escapes the escape character of its own notation and
//! no other, so a secret that holds `%41` survives the undoing of backslashes, and one that holds
//! `\n` the undoing of percent signs.

use crate::data::join_overlapping;
use std::ops::Range;

/// A way of writing characters as escapes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Notation {
    /// Backslashes as JSON, YAML, Python, Rust, SQL and regular expressions write them: a number is
    /// a character.
    Backslash,
    /// Backslashes as Python's bytes, `fstab` and `tar` write them: a number is a byte.
    BackslashBytes,
    /// `%C3%A9`, as in URLs.
    Percent,
    /// `&amp;` and `&#233;`, as in HTML and XML.
    Entity,
}

/// What one escape stands for.
enum Meaning {
    Character(char),
    Byte(u8),
}

impl Notation {
    pub(super) const ALL: [Self; 4] =
        [Self::Backslash, Self::BackslashBytes, Self::Percent, Self::Entity];

    /// Undoes the escapes of this notation. The result need not be UTF-8. Returns `None` if `text`
    /// has no escapes.
    pub(super) fn undo(self, text: &[u8]) -> Option<Vec<u8>> {
        // Without a number, the result of `BackslashBytes` would be that of `Backslash`.
        let has_byte_number =
            || text.windows(2).any(|pair| matches!(pair, [b'\\', b'x' | b'0'..=b'3']));
        if !text.contains(&self.sign())
            || (matches!(self, Self::BackslashBytes) && !has_byte_number())
        {
            return None;
        }

        let mut bytes = Vec::with_capacity(text.len());
        let mut has_escape = false;
        for (source, meaning) in self.pieces(text) {
            has_escape |= source.len() > 1;
            match meaning {
                Meaning::Character(character) => {
                    bytes.extend(character.encode_utf8(&mut [0; 4]).bytes())
                }
                Meaning::Byte(byte) => bytes.push(byte),
            }
        }

        has_escape.then_some(bytes)
    }

    /// Returns the parts of `text` from which [`Notation::undo`] made these `ranges` of its result.
    /// No range may be empty.
    ///
    /// This reads `text` again, because a table of its escapes could take 16 times as much memory
    /// as `text` itself.
    pub(super) fn sources_of(self, text: &[u8], ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
        let mut pieces = self.pieces(text);
        let mut source = 0..0;
        let mut result_length = 0;
        let mut source_of_byte = |at: usize| {
            while result_length <= at {
                let Some((next, meaning)) = pieces.next() else { break };
                source = next;
                result_length += match meaning {
                    Meaning::Character(character) => character.len_utf8(),
                    Meaning::Byte(_) => 1,
                };
            }
            source.clone()
        };

        // The pieces are read only once, so the ranges have to be in order.
        let mut sources = Vec::new();
        for range in join_overlapping(ranges) {
            let start = source_of_byte(range.start).start;
            sources.push(start..source_of_byte(range.end - 1).end);
        }

        sources
    }

    /// Splits `text` into escapes and single bytes, each with its place and meaning.
    fn pieces(self, text: &[u8]) -> impl Iterator<Item = (Range<usize>, Meaning)> {
        let sign = self.sign();
        let mut at = 0;
        std::iter::from_fn(move || {
            let start = at;
            let byte = *text.get(start)?;
            let escape = if byte == sign { self.read(&text[start + 1..]) } else { None };
            let (meaning, length) = escape.unwrap_or((Meaning::Byte(byte), 0));
            at += 1 + length;
            Some((start..at, meaning))
        })
    }

    /// Returns the byte that begins an escape.
    fn sign(self) -> u8 {
        match self {
            Self::Backslash | Self::BackslashBytes => b'\\',
            Self::Percent => b'%',
            Self::Entity => b'&',
        }
    }

    /// Reads the escape whose sign stands right before `rest`. Returns its meaning, and its length
    /// without the sign.
    fn read(self, rest: &[u8]) -> Option<(Meaning, usize)> {
        match self {
            Self::Backslash => character_number(rest).or_else(|| letter(rest)),
            Self::BackslashBytes => byte_number(rest).or_else(|| letter(rest)),
            Self::Percent => byte(rest.get(..2)?, 16).map(|byte| (byte, 2)),
            Self::Entity => entity(rest),
        }
    }
}

fn number(digits: &[u8], radix: u32) -> Option<u32> {
    let digits = str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?;
    u32::from_str_radix(digits, radix).ok()
}

fn byte(digits: &[u8], radix: u32) -> Option<Meaning> {
    u8::try_from(number(digits, radix)?).ok().map(Meaning::Byte)
}

fn character(digits: &[u8], radix: u32) -> Option<Meaning> {
    char::from_u32(number(digits, radix)?).map(Meaning::Character)
}

/// Returns the bytes before `end`, if `end` is among the first ten: no escape is longer.
fn until(rest: &[u8], end: u8) -> Option<&[u8]> {
    rest.iter().take(10).position(|byte| *byte == end).map(|length| &rest[..length])
}

/// Reads `xE9`, `u00e9`, `U000000E9`, `u{e9}` or a surrogate pair of JSON.
fn character_number(rest: &[u8]) -> Option<(Meaning, usize)> {
    let of_length = |digits: usize| Some((character(rest.get(1..=digits)?, 16)?, digits + 1));
    match rest {
        [b'x', ..] => of_length(2),
        [b'U', ..] => of_length(8),
        [b'u', b'{', braced @ ..] => {
            let digits = until(braced, b'}')?;
            Some((character(digits, 16)?, digits.len() + 3))
        }
        [b'u', ..] => of_length(4).or_else(|| surrogate_pair(rest)),
        _ => None,
    }
}

/// Reads `ud83d\ude00`.
fn surrogate_pair(rest: &[u8]) -> Option<(Meaning, usize)> {
    let unit = |digits: &[u8]| u16::try_from(number(digits, 16)?).ok();
    let high = unit(rest.get(1..5)?)?;
    let low = unit(rest.get(5..11)?.strip_prefix(br"\u")?)?;
    let character = char::decode_utf16([high, low]).next()?.ok()?;
    Some((Meaning::Character(character), 11))
}

/// Reads `xc3` or `303`.
fn byte_number(rest: &[u8]) -> Option<(Meaning, usize)> {
    let digits = rest.get(..3)?;
    let meaning =
        digits.strip_prefix(b"x").map_or_else(|| byte(digits, 8), |digits| byte(digits, 16))?;
    Some((meaning, 3))
}

/// Reads an escape of one letter. The letters are YAML's, which include those of JSON and Python;
/// any other sign means itself.
fn letter(rest: &[u8]) -> Option<(Meaning, usize)> {
    let character = match *rest.first()? {
        b'0' => '\0',
        b'a' => '\u{7}',
        b'b' => '\u{8}',
        b't' => '\t',
        b'n' => '\n',
        b'v' => '\u{b}',
        b'f' => '\u{c}',
        b'r' => '\r',
        b'e' => '\u{1b}',
        b'N' => '\u{85}',
        b'_' => '\u{a0}',
        b'L' => '\u{2028}',
        b'P' => '\u{2029}',
        other => return Some((Meaning::Byte(other), 1)),
    };
    Some((Meaning::Character(character), 1))
}

fn entity(rest: &[u8]) -> Option<(Meaning, usize)> {
    let name = until(rest, b';')?;
    let meaning = match name {
        b"amp" => Meaning::Byte(b'&'),
        b"lt" => Meaning::Byte(b'<'),
        b"gt" => Meaning::Byte(b'>'),
        b"quot" => Meaning::Byte(b'"'),
        b"apos" => Meaning::Byte(b'\''),
        [b'#', b'x' | b'X', digits @ ..] => character(digits, 16)?,
        [b'#', digits @ ..] => character(digits, 10)?,
        _ => return None,
    };
    Some((meaning, name.len() + 1))
}
