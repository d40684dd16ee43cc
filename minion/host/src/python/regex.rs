//! Emulates Python's `re` module on top of `fancy-regex`: Python's syntax where the two differ, its
//! flags, and `re.sub`.
//!
//! `\w`, `\d` and `\s` only match ASCII, because Salt searches files as bytes.

use crate::{ArgumentError, FunctionError};
use fancy_regex::{Captures, RegexBuilder};
use saltern_wire::Value;

/// The number of backtracking steps after which a pattern with look-around or back-references gives
/// up. Each position at which the pattern is tried costs one step.
const BACKTRACKS_MAX: usize = 10_000_000;

/// Python's regex flags, as (long name, short name, bit value, equivalent inline flag).
const FLAGS: [(&str, &str, u64, &str); 7] = [
    ("IGNORECASE", "I", 2, "(?i)"),
    ("LOCALE", "L", 4, ""),
    ("MULTILINE", "M", 8, "(?m)"),
    ("DOTALL", "S", 16, "(?s)"),
    ("UNICODE", "U", 32, ""),
    ("VERBOSE", "X", 64, "(?x)"),
    ("ASCII", "A", 256, ""),
];

/// A compiled regular expression with Python's syntax and semantics.
pub struct Regex(fancy_regex::Regex);

impl Regex {
    /// Compiles `pattern` without flags.
    ///
    /// Fails if the pattern is invalid.
    pub fn new(pattern: &str) -> Result<Self, ArgumentError> {
        Self::with_flags(pattern, &[])
    }

    /// Compiles `pattern` so that `^` and `$` match at the start and end of each line.
    ///
    /// Fails if the pattern is invalid.
    pub fn multiline(pattern: &str) -> Result<Self, ArgumentError> {
        Self::with_flags(pattern, &["M".into()])
    }

    /// Compiles `pattern` with Python's `flags`. Each flag is a name, such as `IGNORECASE` or `I`,
    /// or a sum of bit values.
    ///
    /// Fails if a flag is unknown or the pattern is invalid.
    pub fn with_flags(pattern: &str, flags: &[Value]) -> Result<Self, ArgumentError> {
        let mut bits = 0;
        for flag in flags {
            let name = flag.as_str().unwrap_or_default().to_uppercase();
            let named = FLAGS
                .iter()
                .find(|(long, short, ..)| *long == name || *short == name)
                .map(|(_, _, bit, _)| *bit);
            let unknown = || {
                ArgumentError(format!(
                    "invalid regular expression flag {flag}; use IGNORECASE, MULTILINE, DOTALL or \
                     VERBOSE"
                ))
            };
            bits |= flag.as_u64().or(named).ok_or_else(unknown)?;
        }

        // Express the flags as an inline prefix of the pattern, such as `(?i)(?m)`.
        let inline: String = FLAGS
            .iter()
            .filter(|(_, _, bit, _)| bits & bit != 0)
            .map(|(_, _, _, prefix)| *prefix)
            .collect();
        let built = RegexBuilder::new(&translate(&(inline + pattern)))
            .backtrack_limit(BACKTRACKS_MAX)
            .build();
        built.map(Self).map_err(|error| {
            ArgumentError(format!("invalid regular expression {pattern:?}: {error}"))
        })
    }

    /// Escapes `text` so that it matches literally, like Python's `re.escape`.
    pub fn escape(text: &str) -> String {
        let is_special =
            |letter: char| letter.is_ascii_punctuation() && letter != '_' || letter == ' ';
        text.chars()
            .flat_map(|letter| is_special(letter).then_some('\\').into_iter().chain([letter]))
            .collect()
    }

    /// Returns whether the pattern matches anywhere in `text`, like Python's `re.search`.
    ///
    /// Fails if the search exceeds the backtracking limit.
    pub fn is_match(&self, text: &str) -> Result<bool, FunctionError> {
        Ok(self.search(text, 0)?.is_some())
    }

    /// Returns whether the pattern matches at the start of `text`, like Python's `re.match`.
    ///
    /// Fails if the search exceeds the backtracking limit.
    pub fn matches_at_start(&self, text: &str) -> Result<bool, FunctionError> {
        Ok(self
            .search(text, 0)?
            .and_then(|groups| groups.get(0))
            .is_some_and(|found| found.start() == 0))
    }

    /// Replaces the first `count` matches in `text`, or all matches if `count` is 0, like Python's
    /// `re.sub`. Unlike in Rust's `regex`, an empty match directly after another match counts.
    ///
    /// Fails if `replacement` has an unknown escape or group, or if the search exceeds the
    /// backtracking limit.
    pub fn replace(
        &self,
        text: &str,
        replacement: &str,
        count: usize,
    ) -> Result<String, FunctionError> {
        let mut replaced = String::new();
        let mut copied_to = 0;
        let mut search_from = 0;
        let max_replacements = if count == 0 { usize::MAX } else { count };
        for _ in 0..max_replacements {
            let Some(groups) = self.search(text, search_from)? else { break };
            let Some(matched) = groups.get(0) else { break };
            replaced += &text[copied_to..matched.start()];

            replaced += &self.expand(replacement, &groups).ok_or_else(|| {
                ArgumentError(format!(
                    "replacement {replacement:?} contains an unknown escape or group; double the \
                     backslash, or set backslash_literal"
                ))
            })?;

            // Continue after the match. Skip a character after an empty match, to make progress.
            copied_to = matched.end();
            search_from = matched.end();
            if matched.range().is_empty() {
                let Some(next) = text[search_from..].chars().next() else { break };
                search_from += next.len_utf8();
            }
        }

        Ok(replaced + &text[copied_to..])
    }

    fn search<'t>(
        &self,
        text: &'t str,
        from: usize,
    ) -> Result<Option<Captures<'t, str>>, FunctionError> {
        let found = self.0.captures_from_pos(text, from);
        found.map_err(|error| {
            FunctionError::Failed(format!(
                "Cannot finish searching for the regular expression {:?}: {error}; simplify the \
                 pattern",
                self.0.as_str()
            ))
        })
    }

    /// Expands the backslash escapes and group references in a `re.sub` replacement. Returns `None`
    /// for an unknown escape or group.
    fn expand(&self, replacement: &str, groups: &Captures<'_, str>) -> Option<String> {
        // Looks up a group by number or name. A group that took no part in the match is empty.
        let group_text = |name: &str| {
            let number = name
                .parse()
                .ok()
                .or_else(|| self.0.capture_names().position(|it| it == Some(name)))?;
            (number < groups.len()).then(|| groups.get(number).map_or("", |found| found.as_str()))
        };

        let mut expanded = String::new();
        let mut rest = replacement;
        while let Some((plain, escape)) = rest.split_once('\\') {
            expanded += plain;
            let count_digits = |radix, max_len| {
                escape.chars().take(max_len).take_while(|digit| digit.is_digit(radix)).count()
            };

            // Decode one escape into its text and the number of bytes that follow the backslash.
            let (text, len): (String, usize) = match escape.chars().next()? {
                // `\g<name>` or `\g<number>`.
                'g' => {
                    let name = escape.strip_prefix("g<")?.split_once('>')?.0;
                    (group_text(name)?.into(), name.len() + "g<>".len())
                }
                // An octal character code starts with 0 or has three digits.
                first if first == '0' || count_digits(8, 3) == 3 => {
                    let len = count_digits(8, 3);
                    let code = u8::from_str_radix(&escape[..len], 8).ok()?;
                    (char::from(code).into(), len)
                }
                // A group number of one or two digits.
                '1'..='9' => {
                    (group_text(&escape[..count_digits(10, 2)])?.into(), count_digits(10, 2))
                }
                // A control character such as `\n`, or a backslash. Other letters are errors.
                letter @ ('a'..='z' | 'A'..='Z' | '\\') => {
                    let index = "abfnrtv\\".find(letter)?;
                    (char::from(b"\x07\x08\x0c\n\r\t\x0b\\"[index]).into(), 1)
                }
                // Before any other character, the backslash is literal.
                _ => ("\\".into(), 0),
            };

            expanded += &text;
            rest = &escape[len..];
        }

        Some(expanded + rest)
    }
}

/// Translates a Python pattern to the syntax of `fancy-regex`.
fn translate(pattern: &str) -> String {
    // Look for an inline `m` flag, as in `(?m)` or `(?im)`.
    let is_multiline = pattern
        .split("(?")
        .skip(1)
        .any(|rest| rest.chars().take_while(char::is_ascii_lowercase).any(|flag| flag == 'm'));
    let hex_escape = |symbol: char| format!("\\x{:02x}", u32::from(symbol));

    let mut translated = String::new();
    let mut in_class = false;
    let mut chars = pattern.chars().peekable();
    while let Some(character) = chars.next() {
        match character {
            // Python's `\Z` is Rust's `\z`. The classes are restricted to ASCII, and any escaped
            // punctuation is literal.
            '\\' => match chars.next() {
                Some('Z') => translated += r"\z",
                Some('w') => translated += "[0-9A-Za-z_]",
                Some('W') => translated += "[^0-9A-Za-z_]",
                Some('d') => translated += "[0-9]",
                Some('D') => translated += "[^0-9]",
                Some('s') => translated += r"[\t-\r\x20]",
                Some('S') => translated += r"[^\t-\r\x20]",
                Some(symbol) if symbol.is_ascii() && !symbol.is_ascii_alphanumeric() => {
                    translated += &hex_escape(symbol)
                }
                other => translated.extend(['\\'].into_iter().chain(other)),
            },
            // Inside a class, these characters are literal in Python but can be special in Rust.
            '[' | '&' | '~' | ' ' | '#' if in_class => translated += &hex_escape(character),
            '[' => {
                in_class = true;
                translated.push('[');

                // A `]` at the start of a class, after an optional `^`, is a literal.
                translated.extend(chars.next_if_eq(&'^'));
                translated.extend(chars.next_if_eq(&']').map(hex_escape));
            }

            // Without MULTILINE, Python's `$` also matches before a final newline.
            '$' if !in_class && !is_multiline => translated += r"(?=\n?\z)",
            _ => {
                in_class &= character != ']';
                translated.push(character);
            }
        }
    }

    translated
}
