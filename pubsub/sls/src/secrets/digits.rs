//! Finds secrets that occur in a text encoded as Base64 or as hexadecimal digits.
//!
//! Nothing marks where the encoded data begins, and a secret may begin at any byte of it. So each
//! run of digits is decoded at every possible alignment. Most runs are ordinary words and paths,
//! which decode to bytes that are not valid text.

use std::ops::Range;

/// An encoding of bytes as digits.
#[derive(Debug, Clone, Copy)]
pub(super) enum DigitEncoding {
    Base64,
    /// Base64 in the added lines of a diff, where a `+` at the start of a line is not a digit.
    Base64InDiff,
    Hex,
}

/// A function that searches a decoded text for secrets, and returns the byte ranges of its matches.
pub(super) type SearchFn<'a> = &'a dyn Fn(&[u8]) -> Vec<Range<usize>>;

impl DigitEncoding {
    pub(super) const ALL: [Self; 3] = [Self::Base64, Self::Base64InDiff, Self::Hex];

    /// Decodes each run of this encoding's digits in `text`, and calls `search` on the decoded
    /// text. Returns the byte ranges in `text` of the digits that encode the matches.
    ///
    /// Decoded text that is shorter than `bytes_min` is not searched.
    pub(super) fn search(
        self,
        text: &[u8],
        bytes_min: usize,
        search: SearchFn<'_>,
    ) -> Vec<Range<usize>> {
        let mut found = Vec::new();
        if matches!(self, Self::Base64InDiff) && !text.windows(2).any(|pair| pair == b"\n+") {
            return found;
        }

        let mut start = 0;
        while start < text.len() {
            // Measure the run that starts here, and decode it only if it is long enough to hold a
            // secret.
            let run = || self.digit_run(text, start);
            let (count, end) =
                run().fold((0, start + 1), |(count, _), (offset, _)| (count + 1, offset + 1));
            if count * self.bits() >= bytes_min * 8 {
                let values: Vec<u8> = run().map(|(_, value)| value).collect();
                let hits = self.search_digits(&values, bytes_min, search);
                if !hits.is_empty() {
                    let offsets: Vec<usize> = run().map(|(offset, _)| offset).collect();
                    found.extend(
                        hits.into_iter().map(|hit| offsets[hit.start]..offsets[hit.end - 1] + 1),
                    );
                }
            }

            start = end;
        }

        found
    }

    /// Returns the offset and the value of each of the consecutive digits that begin at `start` in
    /// `text`. The digits may continue on the next line, after any indentation and the `+` or `-`
    /// of a diff.
    fn digit_run(self, text: &[u8], start: usize) -> impl Iterator<Item = (usize, u8)> {
        let mut offset = start;
        std::iter::from_fn(move || {
            if offset > start && matches!(text.get(offset), Some(b'\r' | b'\n')) {
                while let Some(&byte) = text.get(offset) {
                    let is_diff_sign = matches!(self, Self::Base64InDiff)
                        && byte == b'+'
                        && text[offset - 1] == b'\n';
                    if !byte.is_ascii_whitespace() && byte != b'-' && !is_diff_sign {
                        break;
                    }
                    offset += 1;
                }
            }

            let value = self.digit_value(*text.get(offset)?)?;
            offset += 1;
            Some((offset - 1, value))
        })
    }

    /// Decodes the digits with these `values` at every alignment, and calls `search` on each
    /// stretch of valid UTF-8. Returns the matches as ranges of indices into `values`.
    fn search_digits(
        self,
        values: &[u8],
        bytes_min: usize,
        search: SearchFn<'_>,
    ) -> Vec<Range<usize>> {
        let bits = self.bits();
        let mut found = Vec::new();
        for skipped in 0..self.group_length().min(values.len()) {
            let bytes = self.decode(&values[skipped..]);
            let mut offset = 0;
            for chunk in bytes.utf8_chunks() {
                let text = chunk.valid().as_bytes();
                if text.len() >= bytes_min {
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

    /// Packs the bits of the digit `values` into bytes, and drops any bits that are left over.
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

    /// Returns the numeric value of `digit`, or `None` if it is not a digit of this encoding.
    fn digit_value(self, digit: u8) -> Option<u8> {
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

    /// Returns the number of bits that one digit holds.
    fn bits(self) -> usize {
        match self {
            Self::Base64 | Self::Base64InDiff => 6,
            Self::Hex => 4,
        }
    }

    /// Returns the smallest number of digits that encodes a whole number of bytes.
    fn group_length(self) -> usize {
        match self {
            Self::Base64 | Self::Base64InDiff => 4,
            Self::Hex => 2,
        }
    }
}
