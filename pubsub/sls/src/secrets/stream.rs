//! Masks secrets in a stream of bytes, such as the output of a running command.
//!
//! The masker releases whole lines, so a secret that is split across writes is complete when it is
//! searched for. A secret may also continue on the next line, for example as wrapped Base64. A line
//! is therefore held back while it ends with the beginning of a secret, in any encoding.
//!
//! A gap in the stream may cut a secret in two, and a part of a secret is not recognised. The text
//! on both sides of a gap is therefore dropped too.
//!
//! A beginning counts from its first character, so an ordinary line is sometimes held back too,
//! until the command prints more.

use super::escapes::EscapeNotation;
use super::{
    ARMOUR_PREFIX, Finder, MASK, Secrets, is_filler, is_filler_or_lossy, search_all,
    search_patterns,
};
use aho_corasick::AhoCorasick;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// The length from which the beginning of a secret counts as long, in bytes.
const LONG_PREFIX_BYTES: usize = 4;

/// The most digits that can follow the last complete character in Base64 or hex.
const LEFTOVER_DIGITS_MAX: usize = 8;

/// The length from which an unfinished line is released in pieces, in bytes.
const LINE_BYTES_MAX: usize = 4096;

/// The number of bytes on either side of a cut that stay in the search. They hold a short beginning
/// of a secret, in any encoding.
const CONTEXT_BYTES: usize = 256;

/// The factor by which encodings are assumed to lengthen a secret. The longest single escape has
/// ten bytes, and hex doubles that.
const EXPANSION_MAX: usize = 32;

/// The longest text that one encoded secret is assumed to take, in bytes. It is eight times the
/// size of the largest secret.
const SPAN_BYTES_MAX: usize = 256 << 10;

/// The most text that a masker holds back, in bytes. Any more is dropped.
const HELD_BYTES_MAX: usize = 1 << 20;

/// A part of a masked stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    /// Text with its secrets masked.
    Text(String),
    /// The number of bytes that are missing at this point.
    Dropped(u64),
}

/// The state of masking one stream.
#[derive(Debug, Default)]
pub struct StreamMasker {
    /// The end of the text that was released or dropped, followed by the text that is held back.
    text: String,
    /// The offset in `text` of the first byte that is held back.
    start: usize,
    /// The length that `text` had at the end of the previous release.
    aged: usize,
    /// Whether another release without new input would find nothing to do.
    is_settled: bool,
    /// The number of bytes at the start of `text` that are dropped because they follow a gap.
    guard: usize,
    /// The first bytes of a UTF-8 character whose other bytes have not arrived.
    undecoded: Vec<u8>,
}

impl StreamMasker {
    /// Appends the next bytes of the stream. Invalid UTF-8 becomes replacement characters.
    pub fn push(&mut self, bytes: &[u8]) {
        let mut input = std::mem::take(&mut self.undecoded);
        input.extend_from_slice(bytes);

        let last_invalid = input.utf8_chunks().last().map_or(&[][..], |chunk| chunk.invalid());
        if str::from_utf8(last_invalid).is_err_and(|error| error.error_len().is_none()) {
            self.undecoded = last_invalid.to_vec();
        }
        let complete = &input[..input.len() - self.undecoded.len()];
        self.text.push_str(&String::from_utf8_lossy(complete));
        self.is_settled &= bytes.is_empty();
    }

    /// Returns the lines that are safe to show. Call this periodically.
    ///
    /// If there are secrets, text waits for one more call, so that it is searched together with the
    /// text that directly follows it.
    pub fn release(&mut self, secrets: &Secrets) -> Vec<Piece> {
        if self.is_settled {
            return Vec::new();
        }

        let limit = if secrets.is_empty() { self.text.len() } else { self.aged };
        self.is_settled = limit == self.text.len();
        let mut pieces = self.release_lines(secrets, limit);
        self.aged = self.text.len();

        if self.text.len() > HELD_BYTES_MAX {
            pieces.extend(self.gap(secrets, 0));
        }
        pieces
    }

    /// Records that the next `bytes` bytes of the stream are missing. Returns the text before the
    /// gap that is safe to show, and the size of what is lost.
    pub fn gap(&mut self, secrets: &Secrets, bytes: u64) -> Vec<Piece> {
        let margin = if secrets.is_empty() { 0 } else { CONTEXT_BYTES };
        let mut pieces = self.release_lines(secrets, self.text.len().saturating_sub(margin));

        let held = self.text.len() - self.start + self.undecoded.len();
        pieces.push(Piece::Dropped(bytes + held as u64));

        // Without secrets, only the rest of the line that was cut is dropped.
        *self = Self { guard: secrets.span().max(1), ..Self::default() };
        pieces
    }

    /// Ends the stream, and returns everything that was held back.
    pub fn finish(mut self, secrets: &Secrets) -> Vec<Piece> {
        self.text.push_str(&String::from_utf8_lossy(&self.undecoded));
        self.guard = self.guard.min(self.text.len());

        let mut pieces = Vec::from_iter(self.drop_guard());
        pieces.extend(self.masked(&secrets.find(&self.text), self.text.len()));
        pieces
    }

    /// Releases the lines that end before the offset `limit` and that no secret continues from.
    fn release_lines(&mut self, secrets: &Secrets, limit: usize) -> Vec<Piece> {
        if self.text.len() < self.guard {
            return Vec::new();
        }
        let mut pieces = Vec::from_iter(self.drop_guard());
        if self.line_end_before(limit) == self.start {
            return pieces;
        }

        // Cut before an unfinished secret, and never inside a complete one.
        let unfinished = secrets.unfinished_start(&self.text).unwrap_or(limit);
        let mut cut = self.line_end_before(limit.min(unfinished));
        let found = secrets.find(&self.text);
        for secret in found.iter().rev() {
            if secret.start < cut && cut < secret.end {
                cut = self.line_end_before(secret.start);
            }
        }
        let Some(masked) = self.masked(&found, cut) else { return pieces };
        pieces.push(masked);

        let forgotten = self.text.floor_char_boundary(cut.saturating_sub(CONTEXT_BYTES));
        self.text.drain(..forgotten);
        self.start = cut - forgotten;
        pieces
    }

    /// Drops the text that follows a gap, up to the end of its line if that has arrived. The text
    /// stays in the search, because a secret may begin in it.
    fn drop_guard(&mut self) -> Option<Piece> {
        if self.guard == 0 {
            return None;
        }

        let end = self.text.ceil_char_boundary(std::mem::take(&mut self.guard));
        let rest_of_line = self.text[end..].find('\n').filter(|length| *length < LINE_BYTES_MAX);
        self.start = end + rest_of_line.map_or(0, |length| length + 1);
        Some(Piece::Dropped(self.start as u64))
    }

    /// Returns the last offset up to `limit` at which the held text may be cut. That is the end of
    /// a line, or a place in an overlong line.
    fn line_end_before(&self, limit: usize) -> usize {
        let limit = self.text.floor_char_boundary(limit).max(self.start);
        let lines = self.text[self.start..limit].rfind('\n').map_or(0, |offset| offset + 1);
        if limit - (self.start + lines) > LINE_BYTES_MAX {
            self.text.floor_char_boundary(limit - CONTEXT_BYTES)
        } else {
            self.start + lines
        }
    }

    /// Returns the held text up to the offset `cut`, with the ranges in `found` masked. Returns
    /// `None` if there is no such text.
    fn masked(&self, found: &[Range<usize>], cut: usize) -> Option<Piece> {
        if cut == self.start {
            return None;
        }

        let mut masked = String::new();
        let mut copied_to = self.start;
        for secret in found.iter().filter(|secret| self.start < secret.end && secret.start < cut) {
            masked.extend([&self.text[copied_to..secret.start.max(copied_to)], MASK]);
            copied_to = secret.end.min(cut);
        }
        Some(Piece::Text(masked + &self.text[copied_to..cut]))
    }
}

/// The finders for a secret that begins in a text and does not end there.
///
/// The search for short beginnings has to decode every word, so it covers only the end of the text.
pub(super) struct PrefixFinders {
    long: PrefixFinder<LONG_PREFIX_BYTES>,
    short: PrefixFinder<1>,
}

impl PrefixFinders {
    /// Builds the finders for `secrets`. Returns `None` if that fails, which takes gigabytes.
    fn new(secrets: &[&str]) -> Option<Self> {
        let patterns_of = |text: &&str| search_patterns(text).into_iter().map(String::into_bytes);
        let patterns: BTreeSet<Vec<u8>> = secrets.iter().flat_map(patterns_of).collect();

        // The lines of a key begin with most letters, and would hold back most output. Its BEGIN
        // line is not secret, and is the long beginning of the other lines.
        let keys = secrets.iter().filter(|text| text.trim_start().starts_with(ARMOUR_PREFIX));
        let key_patterns: BTreeSet<Vec<u8>> = keys.flat_map(patterns_of).collect();
        let others = patterns.difference(&key_patterns);
        let beginnings = others.map(|pattern| pattern[..LONG_PREFIX_BYTES].to_vec()).collect();

        Some(Self { long: PrefixFinder::new(patterns)?, short: PrefixFinder::new(beginnings)? })
    }
}

/// A finder for the beginnings of patterns that have at least `BYTES` bytes and end a text.
struct PrefixFinder<const BYTES: usize> {
    /// The patterns, sorted.
    patterns: Vec<Vec<u8>>,
    /// The automaton that finds the first `BYTES` bytes of each pattern.
    heads: AhoCorasick,
}

impl<const BYTES: usize> PrefixFinder<BYTES> {
    fn new(patterns: BTreeSet<Vec<u8>>) -> Option<Self> {
        let heads: BTreeSet<&[u8]> = patterns.iter().map(|pattern| &pattern[..BYTES]).collect();
        let heads = AhoCorasick::new(heads).ok()?;
        Some(Self { patterns: patterns.into_iter().collect(), heads })
    }

    /// Returns the offset of the first beginning in `text`, in any encoding, that at most
    /// `leftover_max` digits follow. Searches the last `window_bytes` bytes that are not fillers.
    fn first_start(&self, text: &str, window_bytes: usize, leftover_max: usize) -> Option<usize> {
        let bytes = text.as_bytes();
        let mut counted = (0..bytes.len()).filter(|offset| !is_filler(bytes[*offset].into()));
        let window_start = text.floor_char_boundary(counted.nth_back(window_bytes).unwrap_or(0));
        let window = &text[window_start..];

        // A run of digits may end anywhere in the text, but only the last one can continue.
        let is_at_end = |hit: &Range<usize>| {
            let rest = window.as_bytes()[hit.end..].iter();
            let mut digits = rest.filter(|byte| !is_filler_or_lossy((**byte).into()));
            digits.nth(leftover_max).is_none()
        };
        let hits = search_all(self, window).into_iter().filter(is_at_end);
        hits.map(|hit| window_start + hit.start).min()
    }

    /// Returns whether `text` is the beginning of a longer pattern.
    fn is_prefix(&self, text: &[u8]) -> bool {
        let next = self.patterns.partition_point(|pattern| pattern.as_slice() <= text);
        self.patterns.get(next).is_some_and(|pattern| pattern.starts_with(text))
    }
}

impl<const BYTES: usize> Finder for PrefixFinder<BYTES> {
    const BYTES_MIN: usize = BYTES;
    const IS_TEXT_UNFINISHED: bool = true;

    fn find_in(&self, text: &[u8]) -> Vec<Range<usize>> {
        // The text may end in the middle of the secret's first escape sequence.
        let escapes = EscapeNotation::ALL.map(|notation| notation.unfinished_escape_start(text));
        let ends: Vec<usize> = escapes.into_iter().flatten().chain([text.len()]).collect();

        let is_unfinished = |start: &usize| {
            let mut ends = ends.iter().filter(|end| **end >= start + BYTES);
            ends.any(|end| self.is_prefix(&text[*start..*end]))
        };
        let mut starts = self.heads.find_overlapping_iter(text).map(|hit| hit.start());
        starts.find(is_unfinished).map(|start| start..text.len()).into_iter().collect()
    }
}

impl Secrets {
    /// Returns the offset in `text` of the first secret that may continue after its end.
    fn unfinished_start(&self, text: &str) -> Option<usize> {
        if self.is_empty() {
            return None;
        }
        let Some(finders) = self.prefix_finders() else { return Some(0) };
        let PrefixFinders { long, short } = finders.as_ref();

        // Only one digit can follow a complete ASCII character. Any more would be false alarms.
        let is_ascii = short.patterns.iter().all(|pattern| pattern.is_ascii());
        let short_leftover_max = if is_ascii { 1 } else { LEFTOVER_DIGITS_MAX };

        let starts = [
            long.first_start(text, self.span(), LEFTOVER_DIGITS_MAX),
            short.first_start(text, CONTEXT_BYTES, short_leftover_max),
        ];
        starts.into_iter().flatten().min()
    }

    /// Returns the length of the longest text that one of the secrets may take when it is encoded,
    /// in bytes. The length is 0 if there are no secrets.
    fn span(&self) -> usize {
        let longest = self.lock().hidden.keys().map(String::len).max().unwrap_or(0);
        longest.saturating_mul(EXPANSION_MAX).min(SPAN_BYTES_MAX)
    }

    /// Returns the finders for unfinished secrets, building them if necessary. Returns `None` if
    /// they cannot be built.
    fn prefix_finders(&self) -> Option<Arc<PrefixFinders>> {
        let mut state = self.lock();
        if state.prefix_finders.is_none() {
            let secrets: Vec<&str> = state.hidden.keys().map(String::as_str).collect();
            let finders = PrefixFinders::new(&secrets)?;
            state.prefix_finders = Some(Arc::new(finders));
        }
        state.prefix_finders.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use proptest::prelude::*;

    /// The number of consecutive characters of an encoded secret that count as a leak.
    const LEAK_CHARS: usize = 10;

    fn secrets_of(secret: &str) -> Secrets {
        let secrets = Secrets::default();
        secrets.hide([secret.to_owned()]);
        secrets
    }

    fn text_of(pieces: Vec<Piece>) -> String {
        let text = |piece| match piece {
            Piece::Text(text) => text,
            Piece::Dropped(_) => String::new(),
        };
        pieces.into_iter().map(text).collect()
    }

    /// Writes `bytes` in writes of the given `sizes`, with a long pause after each.
    fn write(
        masker: &mut StreamMasker,
        secrets: &Secrets,
        bytes: &[u8],
        sizes: &[usize],
    ) -> String {
        let mut shown = String::new();
        let mut rest = bytes;
        for size in sizes.iter().cycle() {
            let (piece, after) = rest.split_at((*size).min(rest.len()));
            masker.push(piece);
            shown += &text_of(masker.release(secrets));
            shown += &text_of(masker.release(secrets));
            rest = after;
            if rest.is_empty() {
                break;
            }
        }
        shown
    }

    fn mask_in_writes(secrets: &Secrets, text: &str, sizes: &[usize]) -> String {
        let mut masker = StreamMasker::default();
        let shown = write(&mut masker, secrets, text.as_bytes(), sizes);
        shown + &text_of(masker.finish(secrets))
    }

    /// Returns `secret` in each encoding. The first three may be wrapped over several lines.
    fn encodings(secret: &str) -> [String; 8] {
        let percent: String = secret.bytes().map(|byte| format!("%{byte:02X}")).collect();
        [
            secret.to_owned(),
            STANDARD.encode(format!("user:{secret}")),
            hex::encode(secret),
            secret.chars().map(|c| format!("\\u{:04x}", u32::from(c))).collect(),
            secret.bytes().map(|byte| format!("\\{byte:03o}")).collect(),
            secret.chars().map(|c| format!("&#{};", u32::from(c))).collect(),
            STANDARD.encode(&percent),
            percent,
        ]
    }

    fn wrap(text: &str, width: usize) -> String {
        let characters: Vec<char> = text.chars().collect();
        characters.chunks(width).map(|line| String::from_iter(line) + "\n").collect()
    }

    fn leaks(shown: &str, encoded: &str) -> bool {
        let shown = shown.replace('\n', "");
        let characters: Vec<char> = encoded.chars().collect();
        characters.windows(LEAK_CHARS).any(|window| shown.contains(&String::from_iter(window)))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn a_stream_is_masked_like_the_whole_text_however_it_is_split(
            secret in "[a-zA-Z0-9]{8}[a-zA-Zé€]{4,20}(\n[a-zA-Z0-9]{3,12}){0,2}",
            encoding in 0..8_usize,
            padding in prop_oneof![0..40_usize, 4000..4400_usize],
            sizes in prop::collection::vec(1..60_usize, 1..5),
        ) {
            let secrets = secrets_of(&secret);
            let encoded = &encodings(&secret)[encoding];
            let text = format!("one\n{} {encoded}, then\ntwo", ".".repeat(padding));

            let shown = mask_in_writes(&secrets, &text, &sizes);
            prop_assert!(shown.contains(MASK));
            prop_assert_eq!(shown, secrets.mask(&text));
        }

        #[test]
        fn a_secret_that_is_wrapped_over_lines_is_masked(
            secret in "[a-zA-Z0-9]{16,40}",
            encoding in 0..3_usize,
            width in 1..30_usize,
            sizes in prop::collection::vec(1..20_usize, 1..5),
        ) {
            let encoded = &encodings(&secret)[encoding];
            let text = format!("key:\n{}.\n", wrap(encoded, width));

            // The first eight Base64 digits encode the text before the secret.
            let sensitive = if encoding == 1 { &encoded[8..] } else { encoded.as_str() };
            let shown = mask_in_writes(&secrets_of(&secret), &text, &sizes);
            prop_assert!(!leaks(&shown, sensitive), "{}", shown);
        }

        #[test]
        fn no_part_of_a_secret_shows_next_to_a_gap(
            secret in "[a-zA-Z0-9]{24,40}",
            encoding in 0..8_usize,
            gap_start in 1500..2500_usize,
            gap_bytes in 1..200_usize,
        ) {
            let secrets = secrets_of(&secret);
            let encoded = &encodings(&secret)[encoding];
            let line = if encoding < 3 { wrap(encoded, 20) } else { encoded.clone() };
            let text = format!("{line}.\n").repeat(6000 / line.len());

            let mut masker = StreamMasker::default();
            let (before, rest) = text.as_bytes().split_at(gap_start);
            let mut shown = write(&mut masker, &secrets, before, &[700]);
            shown += &text_of(masker.gap(&secrets, gap_bytes as u64));
            shown += &write(&mut masker, &secrets, &rest[gap_bytes..], &[700]);
            shown += &text_of(masker.finish(&secrets));
            prop_assert!(shown.ends_with(".\n") && !leaks(&shown, encoded), "{}", shown);
        }
    }

    #[test]
    fn a_line_is_released_unless_it_ends_with_the_beginning_of_a_secret() {
        let secrets = secrets_of("Walrus3Nickel");
        let mut masker = StreamMasker::default();
        let mut shown = |text: &str| write(&mut masker, &secrets, text.as_bytes(), &[100]);

        assert_eq!(shown("waiting\nWalrus3Nickel\n"), format!("waiting\n{MASK}\n"));
        assert_eq!(shown("a Walrus\n"), "");
        assert_eq!(shown("swims\n"), "a Walrus\nswims\n");
    }

    #[test]
    fn nothing_shows_of_a_secret_whose_line_breaks_after_its_first_character() {
        let secret = "Walrus3Nickel8Garnet";
        let secrets = secrets_of(secret);
        let [plain, _, hex, ..] = encodings(secret);
        for (encoded, first_character) in [(plain, 1), (STANDARD.encode(secret), 2), (hex, 2)] {
            for split in first_character..12 {
                let (before, after) = encoded.split_at(split);
                let first_write = format!("word: {before}\n{}\n", " ".repeat(1000));
                let text = format!("{first_write}{after}\n");

                let shown = mask_in_writes(&secrets, &text, &[first_write.len()]);
                assert!(shown.starts_with(&format!("word: {MASK}")), "{before}: {shown}");
            }
        }
    }

    #[test]
    fn the_lines_of_a_key_do_not_hold_back_ordinary_lines() {
        let key = "-----BEGIN KEY-----\nMIIEvQIBADAN\ng0BAQEFAASC\n-----END KEY-----";
        let secrets = secrets_of(key);
        secrets.hide(["g0BAQEFAASC".to_owned()]);
        let mut masker = StreamMasker::default();
        let mut shown = |text: &str| write(&mut masker, &secrets, text.as_bytes(), &[100]);

        assert_eq!(shown("waiting\n"), "waiting\n");
        assert_eq!(shown("-----BEGIN KEY-----\nM\n"), "");
        assert_eq!(shown("IIEvQIBADAN\ng\n"), "");
        assert_eq!(shown("0BAQEFAASC\n-----END KEY-----\n"), format!("-----{MASK}-----\n"));
    }

    #[test]
    fn an_overlong_line_is_not_cut_inside_a_long_encoded_secret() {
        let secret = "Walrus3Nickel8Garnet-Falcon5Basalt2Cobalt-Heron7Quartz9Violin";
        let secrets = secrets_of(secret);
        for encoded in encodings(secret) {
            for padding in 3795..3801 {
                let text = format!("{} {encoded}\n", ".".repeat(padding));
                assert_eq!(
                    mask_in_writes(&secrets, &text, &[4000, 101, 1000]),
                    secrets.mask(&text)
                );
            }
        }
    }

    #[test]
    fn no_half_of_a_line_shows_next_to_a_gap() {
        let secrets = Secrets::default();
        let mut masker = StreamMasker::default();
        masker.push(b"1000\n10");
        let mut shown = text_of(masker.gap(&secrets, 40));
        masker.push(b"09\n1010\n");
        shown += &text_of(masker.finish(&secrets));
        assert_eq!(shown, "1000\n1010\n");
    }

    #[test]
    fn every_byte_is_either_shown_or_counted() {
        let secrets = secrets_of("Walrus3Nickel");
        let mut masker = StreamMasker::default();
        let mut pieces = Vec::new();
        for _ in 0..5 {
            masker.push(&[b'.'; 10_000]);
            pieces.extend(masker.release(&secrets));
            pieces.extend(masker.gap(&secrets, 500));
        }
        pieces.extend(masker.finish(&secrets));

        let bytes = |piece: &Piece| match piece {
            Piece::Text(text) => text.len() as u64,
            Piece::Dropped(bytes) => *bytes,
        };
        assert_eq!(pieces.iter().map(bytes).sum::<u64>(), 52_500);
    }
}
