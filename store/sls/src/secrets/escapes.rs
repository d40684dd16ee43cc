//! Undoes the escapes of one notation in a text, and maps places in the result back to that text.
//!
//! Each notation is undone by itself. A writer escapes the escape character of its own notation and no other, so a secret that
//! holds `%41` survives the undoing of backslashes, and one that holds `\n` the undoing of percent signs.

use std::ops::Range;

/// A way of writing characters as escapes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Notation {
    /// Backslashes as JSON, YAML, Python, Rust, SQL and regular expressions write them: a number is a character.
    Backslash,
    /// Backslashes as Python's bytes, `fstab` and `tar` write them: a number is a byte.
    BackslashBytes,
    /// `%C3%A9`, as in URLs.
    Percent,
    /// `&amp;` and `&#233;`, as in HTML and XML.
    Entity,
}

/// A text with its escapes undone.
pub(super) struct Unescaped {
    /// The result, which need not be UTF-8.
    pub bytes: Vec<u8>,
    /// In order.
    escapes: Vec<Escape>,
}

/// Where one escape stands in the source, and where its meaning stands in the result.
struct Escape {
    source: Range<usize>,
    result: Range<usize>,
}

/// What one escape stands for.
enum Meaning {
    Character(char),
    Byte(u8),
}

impl Notation {
    pub(super) const ALL: [Self; 4] = [Self::Backslash, Self::BackslashBytes, Self::Percent, Self::Entity];

    /// Undoes the escapes of this notation. Returns `None` if `text` has none.
    pub(super) fn undo(self, text: &[u8]) -> Option<Unescaped> {
        let sign = match self {
            Self::Backslash => b'\\',
            // Without a number, the result would be that of `Backslash`.
            Self::BackslashBytes if !text.windows(2).any(|pair| matches!(pair, [b'\\', b'x' | b'0'..=b'3'])) => {
                return None;
            }
            Self::BackslashBytes => b'\\',
            Self::Percent => b'%',
            Self::Entity => b'&',
        };
        if !text.contains(&sign) {
            return None;
        }

        let mut bytes = Vec::with_capacity(text.len());
        let mut escapes = Vec::new();
        let mut at = 0;
        while let Some(&byte) = text.get(at) {
            let escape = if byte == sign { self.read(&text[at + 1..]) } else { None };
            let Some((meaning, length)) = escape else {
                bytes.push(byte);
                at += 1;
                continue;
            };

            let start = bytes.len();
            match meaning {
                Meaning::Character(character) => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
                Meaning::Byte(byte) => bytes.push(byte),
            }
            escapes.push(Escape { source: at..at + 1 + length, result: start..bytes.len() });
            at += 1 + length;
        }
        (!escapes.is_empty()).then_some(Unescaped { bytes, escapes })
    }

    /// Reads the escape whose sign stands right before `rest`. Returns its meaning, and its length without the sign.
    fn read(self, rest: &[u8]) -> Option<(Meaning, usize)> {
        match self {
            Self::Backslash => character_number(rest).or_else(|| letter(rest)),
            Self::BackslashBytes => byte_number(rest).or_else(|| letter(rest)),
            Self::Percent => byte(rest.get(..2)?, 16).map(|byte| (byte, 2)),
            Self::Entity => entity(rest),
        }
    }
}

impl Unescaped {
    /// Returns the part of the source that a range of the result was made from. The range must not be empty.
    pub(super) fn source_of(&self, range: Range<usize>) -> Range<usize> {
        self.source_of_byte(range.start).start..self.source_of_byte(range.end - 1).end
    }

    fn source_of_byte(&self, at: usize) -> Range<usize> {
        let begun = self.escapes.partition_point(|escape| escape.result.start <= at);
        match self.escapes[..begun].last() {
            None => at..at + 1,
            Some(escape) if at < escape.result.end => escape.source.clone(),
            Some(escape) => {
                let start = escape.source.end + (at - escape.result.end);
                start..start + 1
            }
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
    let meaning = digits.strip_prefix(b"x").map_or_else(|| byte(digits, 8), |digits| byte(digits, 16))?;
    Some((meaning, 3))
}

/// Reads an escape of one letter. The letters are YAML's, which include those of JSON and Python; any other sign means itself.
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
