//! Undoes the escape sequences in a text, and maps positions in the result back to the original
//! text.
//!
//! Each notation is undone separately. A program that writes one notation escapes only that
//! notation's escape character. So a secret that contains `%41` is intact after backslashes are
//! undone, and a secret that contains `\n` is intact after percent escapes are undone.

use crate::data::join_overlapping;
use std::ops::Range;

/// The length of the longest escape sequence, which is a JSON surrogate pair.
const ESCAPE_BYTES_MAX: usize = 12;

/// A notation for escape sequences.
#[derive(Debug, Clone, Copy)]
pub(super) enum EscapeNotation {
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
enum Unescaped {
    Character(char),
    Byte(u8),
}

impl EscapeNotation {
    pub(super) const ALL: [Self; 4] =
        [Self::Backslash, Self::BackslashBytes, Self::Percent, Self::Entity];

    /// Returns `text` with the escapes of this notation undone, or `None` if it has no such
    /// escapes. The result may not be valid UTF-8.
    pub(super) fn unescape(self, text: &[u8]) -> Option<Vec<u8>> {
        // Without a numeric escape, `BackslashBytes` would only repeat the result of `Backslash`.
        let has_byte_number =
            || text.windows(2).any(|pair| matches!(pair, [b'\\', b'x' | b'0'..=b'3']));
        if !text.contains(&self.escape_byte())
            || (matches!(self, Self::BackslashBytes) && !has_byte_number())
        {
            return None;
        }

        let mut bytes = Vec::with_capacity(text.len());
        let mut has_escape = false;
        for (source, unescaped) in self.pieces(text) {
            has_escape |= source.len() > 1;
            match unescaped {
                Unescaped::Character(character) => {
                    bytes.extend(character.encode_utf8(&mut [0; 4]).bytes())
                }
                Unescaped::Byte(byte) => bytes.push(byte),
            }
        }

        has_escape.then_some(bytes)
    }

    /// Returns the offset of the first escape sequence that is so near the end of `text` that it
    /// may be incomplete.
    pub(super) fn unfinished_escape_start(self, text: &[u8]) -> Option<usize> {
        let mut tail = text.len().saturating_sub(ESCAPE_BYTES_MAX)..text.len();
        tail.find(|offset| text[*offset] == self.escape_byte())
    }

    /// Maps `ranges` in the result of [`EscapeNotation::unescape`] back to the ranges of the
    /// escaped `text` that produced them. No range may be empty.
    ///
    /// This parses `text` again, because a table of its escapes could take 16 times as much memory
    /// as `text` itself.
    pub(super) fn source_ranges(self, text: &[u8], ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
        let mut pieces = self.pieces(text);
        let mut source = 0..0;
        let mut result_length = 0;

        // Advances to the escape or byte of `text` that produced the result's byte at this offset.
        let mut source_of_byte = |offset: usize| {
            while result_length <= offset {
                let Some((next, unescaped)) = pieces.next() else { break };
                source = next;
                result_length += match unescaped {
                    Unescaped::Character(character) => character.len_utf8(),
                    Unescaped::Byte(_) => 1,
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
    fn pieces(self, text: &[u8]) -> impl Iterator<Item = (Range<usize>, Unescaped)> {
        let escape_byte = self.escape_byte();
        let mut offset = 0;
        std::iter::from_fn(move || {
            let start = offset;
            let byte = *text.get(start)?;
            let escape =
                if byte == escape_byte { self.parse_escape(&text[start + 1..]) } else { None };
            let (unescaped, length) = escape.unwrap_or((Unescaped::Byte(byte), 0));
            offset += 1 + length;
            Some((start..offset, unescaped))
        })
    }

    /// Returns the byte that begins an escape sequence.
    fn escape_byte(self) -> u8 {
        match self {
            Self::Backslash | Self::BackslashBytes => b'\\',
            Self::Percent => b'%',
            Self::Entity => b'&',
        }
    }

    /// Parses an escape sequence from `rest`, the text after the escape byte. Returns its value and
    /// its length without the escape byte, or `None` if it is not a valid escape.
    fn parse_escape(self, rest: &[u8]) -> Option<(Unescaped, usize)> {
        match self {
            Self::Backslash => parse_character_escape(rest).or_else(|| parse_letter_escape(rest)),
            Self::BackslashBytes => parse_byte_escape(rest).or_else(|| parse_letter_escape(rest)),
            Self::Percent => parse_byte(rest.get(..2)?, 16).map(|byte| (byte, 2)),
            Self::Entity => parse_entity(rest),
        }
    }
}

/// Parses `digits` as an unsigned number in base `radix`. A leading `+` is rejected.
fn parse_number(digits: &[u8], radix: u32) -> Option<u32> {
    let digits = str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?;
    u32::from_str_radix(digits, radix).ok()
}

/// Parses `digits` in base `radix` as the value of a byte.
fn parse_byte(digits: &[u8], radix: u32) -> Option<Unescaped> {
    u8::try_from(parse_number(digits, radix)?).ok().map(Unescaped::Byte)
}

/// Parses `digits` in base `radix` as a Unicode code point.
fn parse_code_point(digits: &[u8], radix: u32) -> Option<Unescaped> {
    char::from_u32(parse_number(digits, radix)?).map(Unescaped::Character)
}

/// Returns the bytes of `rest` before the first `end`. Only the first ten bytes are searched,
/// because no escape is longer.
fn take_until(rest: &[u8], end: u8) -> Option<&[u8]> {
    rest.iter().take(10).position(|byte| *byte == end).map(|length| &rest[..length])
}

/// Parses a numeric character escape after its backslash: `xE9`, `u00e9`, `U000000E9`, `u{e9}` or a
/// JSON surrogate pair. Returns the character and the escape's length.
fn parse_character_escape(rest: &[u8]) -> Option<(Unescaped, usize)> {
    let of_length =
        |digits: usize| Some((parse_code_point(rest.get(1..=digits)?, 16)?, digits + 1));
    match rest {
        [b'x', ..] => of_length(2),
        [b'U', ..] => of_length(8),
        [b'u', b'{', braced @ ..] => {
            let digits = take_until(braced, b'}')?;
            Some((parse_code_point(digits, 16)?, digits.len() + 3))
        }
        [b'u', ..] => of_length(4).or_else(|| parse_surrogate_pair(rest)),
        _ => None,
    }
}

/// Parses a JSON surrogate pair such as `ud83d\ude00`, after its first backslash. Returns the
/// character and the escape's length.
fn parse_surrogate_pair(rest: &[u8]) -> Option<(Unescaped, usize)> {
    let unit = |digits: &[u8]| u16::try_from(parse_number(digits, 16)?).ok();
    let high = unit(rest.get(1..5)?)?;
    let low = unit(rest.get(5..11)?.strip_prefix(br"\u")?)?;
    let character = char::decode_utf16([high, low]).next()?.ok()?;
    Some((Unescaped::Character(character), 11))
}

/// Parses a numeric byte escape after its backslash, such as hexadecimal `xc3` or octal `303`.
/// Returns the byte and the escape's length.
fn parse_byte_escape(rest: &[u8]) -> Option<(Unescaped, usize)> {
    let digits = rest.get(..3)?;
    let unescaped = digits
        .strip_prefix(b"x")
        .map_or_else(|| parse_byte(digits, 8), |digits| parse_byte(digits, 16))?;
    Some((unescaped, 3))
}

/// Parses a one-letter escape such as `n` after its backslash, and returns its value and length.
/// The letters are YAML's, which include those of JSON and Python. Any other byte denotes itself.
fn parse_letter_escape(rest: &[u8]) -> Option<(Unescaped, usize)> {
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
        other => return Some((Unescaped::Byte(other), 1)),
    };
    Some((Unescaped::Character(character), 1))
}

/// Parses an HTML or XML entity such as `amp;` or `#233;` after its `&`. Returns its value and its
/// length.
fn parse_entity(rest: &[u8]) -> Option<(Unescaped, usize)> {
    let name = take_until(rest, b';')?;
    let unescaped = match name {
        b"amp" => Unescaped::Byte(b'&'),
        b"lt" => Unescaped::Byte(b'<'),
        b"gt" => Unescaped::Byte(b'>'),
        b"quot" => Unescaped::Byte(b'"'),
        b"apos" => Unescaped::Byte(b'\''),
        [b'#', b'x' | b'X', digits @ ..] => parse_code_point(digits, 16)?,
        [b'#', digits @ ..] => parse_code_point(digits, 10)?,
        _ => return None,
    };
    Some((unescaped, name.len() + 1))
}
