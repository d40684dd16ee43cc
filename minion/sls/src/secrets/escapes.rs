//! Undoes the escape sequences in a text, and maps positions in the result back to the original
//! text.
//!
//! Each notation is undone separately. A program that writes one notation escapes only that
//! notation's escape character. So a secret that contains `%41` is intact after backslashes are
//! undone, and a secret that contains `\n` is intact after percent escapes are undone.

use crate::data::join_overlapping;
use std::ops::Range;

/// A notation for escape sequences.
#[derive(Debug, Clone, Copy)]
pub(super) enum Notation {
    /// Backslash escapes as in JSON, YAML, Python, Rust, SQL and regular expressions. A numeric
    /// escape denotes a character.
    Backslash,
    /// Backslash escapes as in Python's bytes, `fstab` and `tar`. A numeric escape denotes a byte.
    BackslashBytes,
    /// Percent escapes such as `%C3%A9`, as in URLs.
    Percent,
    /// Entities such as `&amp;` and `&#233;`, as in HTML and XML.
    Entity,
}

/// The character or byte that one escape sequence denotes.
enum Meaning {
    Character(char),
    Byte(u8),
}

impl Notation {
    pub(super) const ALL: [Self; 4] =
        [Self::Backslash, Self::BackslashBytes, Self::Percent, Self::Entity];

    /// Returns `text` with the escapes of this notation undone, or `None` if it has no such
    /// escapes. The result may not be valid UTF-8.
    pub(super) fn undo(self, text: &[u8]) -> Option<Vec<u8>> {
        // Without a numeric escape, `BackslashBytes` would only repeat the result of `Backslash`.
        let has_byte_number =
            || text.windows(2).any(|pair| matches!(pair, [b'\\', b'x' | b'0'..=b'3']));
        if !text.contains(&self.sign())
            || (matches!(self, Self::BackslashBytes) && !has_byte_number())
        {
            return None;
        }

        let mut bytes = Vec::with_capacity(text.len());
        let mut has_escape = false;
        for (source, unescaped) in self.pieces(text) {
            has_escape |= source.len() > 1;
            match unescaped {
                Meaning::Character(character) => {
                    bytes.extend(character.encode_utf8(&mut [0; 4]).bytes())
                }
                Meaning::Byte(byte) => bytes.push(byte),
            }
        }

        has_escape.then_some(bytes)
    }

    /// Maps `ranges` in the result of [`EscapeNotation::unescape`] back to the ranges of the
    /// escaped `text` that produced them. No range may be empty.
    ///
    /// This parses `text` again, because a table of its escapes could take 16 times as much memory
    /// as `text` itself.
    pub(super) fn sources_of(self, text: &[u8], ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
        let mut pieces = self.pieces(text);
        let mut source = 0..0;
        let mut result_length = 0;

        // Advances to the escape or byte of `text` that produced the result's byte at this offset.
        let mut source_of_byte = |offset: usize| {
            while result_length <= offset {
                let Some((next, unescaped)) = pieces.next() else { break };
                source = next;
                result_length += match unescaped {
                    Meaning::Character(character) => character.len_utf8(),
                    Meaning::Byte(_) => 1,
                };
            }
            source.clone()
        };

        // The text is read only once, from start to end, so the ranges must be sorted.
        let mut sources = Vec::new();
        for range in join_overlapping(ranges) {
            let start = source_of_byte(range.start).start;
            sources.push(start..source_of_byte(range.end - 1).end);
        }

        sources
    }

    /// Splits `text` into escape sequences and single bytes. Yields the range of each piece and its
    /// unescaped value.
    fn pieces(self, text: &[u8]) -> impl Iterator<Item = (Range<usize>, Meaning)> {
        let escape_byte = self.sign();
        let mut offset = 0;
        std::iter::from_fn(move || {
            let start = offset;
            let byte = *text.get(start)?;
            let escape = if byte == escape_byte { self.read(&text[start + 1..]) } else { None };
            let (unescaped, length) = escape.unwrap_or((Meaning::Byte(byte), 0));
            offset += 1 + length;
            Some((start..offset, unescaped))
        })
    }

    /// Returns the byte that begins an escape sequence.
    fn sign(self) -> u8 {
        match self {
            Self::Backslash | Self::BackslashBytes => b'\\',
            Self::Percent => b'%',
            Self::Entity => b'&',
        }
    }

    /// Parses an escape sequence from `rest`, the text after the escape byte. Returns its value and
    /// its length without the escape byte, or `None` if it is not a valid escape.
    fn read(self, rest: &[u8]) -> Option<(Meaning, usize)> {
        match self {
            Self::Backslash => character_number(rest).or_else(|| letter(rest)),
            Self::BackslashBytes => byte_number(rest).or_else(|| letter(rest)),
            Self::Percent => byte(rest.get(..2)?, 16).map(|byte| (byte, 2)),
            Self::Entity => entity(rest),
        }
    }
}

/// Parses `digits` as an unsigned number in base `radix`. A leading `+` is rejected.
fn number(digits: &[u8], radix: u32) -> Option<u32> {
    let digits = str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?;
    u32::from_str_radix(digits, radix).ok()
}

/// Parses `digits` in base `radix` as the value of a byte.
fn byte(digits: &[u8], radix: u32) -> Option<Meaning> {
    u8::try_from(number(digits, radix)?).ok().map(Meaning::Byte)
}

/// Parses `digits` in base `radix` as a Unicode code point.
fn character(digits: &[u8], radix: u32) -> Option<Meaning> {
    char::from_u32(number(digits, radix)?).map(Meaning::Character)
}

/// Returns the bytes of `rest` before the first `end`. Only the first ten bytes are searched,
/// because no escape is longer.
fn until(rest: &[u8], end: u8) -> Option<&[u8]> {
    rest.iter().take(10).position(|byte| *byte == end).map(|length| &rest[..length])
}

/// Parses a numeric character escape after its backslash: `xE9`, `u00e9`, `U000000E9`, `u{e9}` or a
/// JSON surrogate pair. Returns the character and the escape's length.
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

/// Parses a JSON surrogate pair such as `ud83d\ude00`, after its first backslash. Returns the
/// character and the escape's length.
fn surrogate_pair(rest: &[u8]) -> Option<(Meaning, usize)> {
    let unit = |digits: &[u8]| u16::try_from(number(digits, 16)?).ok();
    let high = unit(rest.get(1..5)?)?;
    let low = unit(rest.get(5..11)?.strip_prefix(br"\u")?)?;
    let character = char::decode_utf16([high, low]).next()?.ok()?;
    Some((Meaning::Character(character), 11))
}

/// Parses a numeric byte escape after its backslash, such as hexadecimal `xc3` or octal `303`.
/// Returns the byte and the escape's length.
fn byte_number(rest: &[u8]) -> Option<(Meaning, usize)> {
    let digits = rest.get(..3)?;
    let unescaped =
        digits.strip_prefix(b"x").map_or_else(|| byte(digits, 8), |digits| byte(digits, 16))?;
    Some((unescaped, 3))
}

/// Parses a one-letter escape such as `n` after its backslash, and returns its value and length.
/// The letters are YAML's, which include those of JSON and Python. Any other byte denotes itself.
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

/// Parses an HTML or XML entity such as `amp;` or `#233;` after its `&`. Returns its value and its
/// length.
fn entity(rest: &[u8]) -> Option<(Meaning, usize)> {
    let name = until(rest, b';')?;
    let unescaped = match name {
        b"amp" => Meaning::Byte(b'&'),
        b"lt" => Meaning::Byte(b'<'),
        b"gt" => Meaning::Byte(b'>'),
        b"quot" => Meaning::Byte(b'"'),
        b"apos" => Meaning::Byte(b'\''),
        [b'#', b'x' | b'X', digits @ ..] => character(digits, 16)?,
        [b'#', digits @ ..] => character(digits, 10)?,
        _ => return None,
    };
    Some((unescaped, name.len() + 1))
}
