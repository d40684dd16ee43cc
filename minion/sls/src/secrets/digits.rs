//! Finds the texts that stand in another text as base64 or as hexadecimal digits.
//!
//! Nothing marks where such digits begin, and a secret may begin at any byte of what they encode.
//! So each run of digits is decoded from each digit of its first group. Most runs are ordinary
//! words and paths, which decode to bytes that are no text.

use saltern_wire::limits::SECRET_CHARS_MIN;
use std::ops::Range;

/// A way of writing bytes as digits.
#[derive(Debug, Clone, Copy)]
pub(super) enum Alphabet {
    Base64,
    /// Base64 in the added lines of a diff: a `+` at the start of a line is no digit.
    Base64InDiff,
    Hex,
}

/// Searches a decoded text, and returns the ranges that it found.
pub(super) type Search<'a> = &'a dyn Fn(&[u8]) -> Vec<Range<usize>>;

impl Alphabet {
    pub(super) const ALL: [Self; 3] = [Self::Base64, Self::Base64InDiff, Self::Hex];

    /// Calls `search` with each text that `text` encodes, and returns where the digits of its finds
    /// stand in `text`.
    pub(super) fn search(self, text: &[u8], search: Search<'_>) -> Vec<Range<usize>> {
        let mut found = Vec::new();
        if matches!(self, Self::Base64InDiff) && !text.windows(2).any(|pair| pair == b"\n+") {
            return found;
        }

        let mut at = 0;
        while at < text.len() {
            let run = || self.run(text, at);
            let (count, end) =
                run().fold((0, at + 1), |(count, _), (place, _)| (count + 1, place + 1));
            if count * self.bits() >= SECRET_CHARS_MIN * 8 {
                let values: Vec<u8> = run().map(|(_, value)| value).collect();
                let hits = self.search_digits(&values, search);
                if !hits.is_empty() {
                    let places: Vec<usize> = run().map(|(place, _)| place).collect();
                    found.extend(
                        hits.into_iter().map(|hit| places[hit.start]..places[hit.end - 1] + 1),
                    );
                }
            }

            at = end;
        }

        found
    }

    /// Returns the place and value of each digit of the run that begins at `start`. A run goes on
    /// in the next line, behind its indentation and the sign of a diff.
    fn run(self, text: &[u8], start: usize) -> impl Iterator<Item = (usize, u8)> {
        let mut at = start;
        std::iter::from_fn(move || {
            if at > start && matches!(text.get(at), Some(b'\r' | b'\n')) {
                while let Some(&byte) = text.get(at) {
                    let is_diff_sign =
                        matches!(self, Self::Base64InDiff) && byte == b'+' && text[at - 1] == b'\n';
                    if !byte.is_ascii_whitespace() && byte != b'-' && !is_diff_sign {
                        break;
                    }
                    at += 1;
                }
            }

            let value = self.value(*text.get(at)?)?;
            at += 1;
            Some((at - 1, value))
        })
    }

    /// Searches what the digits with these `values` encode, at each alignment. Returns ranges of
    /// digits.
    fn search_digits(self, values: &[u8], search: Search<'_>) -> Vec<Range<usize>> {
        let bits = self.bits();
        let mut found = Vec::new();
        for skipped in 0..self.group_length() {
            let bytes = self.decode(&values[skipped..]);
            let mut offset = 0;
            for chunk in bytes.utf8_chunks() {
                let text = chunk.valid().as_bytes();
                if text.len() >= SECRET_CHARS_MIN {
                    for hit in search(text) {
                        let first = skipped + (offset + hit.start) * 8 / bits;
                        let end = skipped + ((offset + hit.end) * 8).div_ceil(bits);
                        found.push(first..end);
                    }
                }
                offset += text.len() + chunk.invalid().len();
            }
        }

        found
    }

    /// Joins the bits of digits into bytes, and drops those that are left over.
    fn decode(self, values: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(values.len());
        let mut pending = 0_u32;
        let mut pending_bits = 0;
        for value in values {
            pending = pending << self.bits() | u32::from(*value);
            pending_bits += self.bits();
            if pending_bits >= 8 {
                pending_bits -= 8;
                bytes.push((pending >> pending_bits).to_le_bytes()[0]);
            }
        }
        bytes
    }

    fn value(self, digit: u8) -> Option<u8> {
        match self {
            Self::Base64 | Self::Base64InDiff => match digit {
                b'A'..=b'Z' => Some(digit - b'A'),
                b'a'..=b'z' => Some(digit - b'a' + 26),
                b'0'..=b'9' => Some(digit - b'0' + 52),
                b'+' => Some(62),
                b'/' => Some(63),
                _ => None,
            },
            Self::Hex => u8::try_from(char::from(digit).to_digit(16)?).ok(),
        }
    }

    /// Returns how many bits a digit holds.
    fn bits(self) -> usize {
        match self {
            Self::Base64 | Self::Base64InDiff => 6,
            Self::Hex => 4,
        }
    }

    /// Returns the least number of digits that make whole bytes.
    fn group_length(self) -> usize {
        match self {
            Self::Base64 | Self::Base64InDiff => 4,
            Self::Hex => 2,
        }
    }
}
