//! Python's `re` on `fancy-regex`: its syntax where the two differ, its flags, and `re.sub`.
//!
//! `\w`, `\d` and `\s` are ASCII, because Salt searches files as bytes.

use crate::{ArgumentError, FunctionError};
use fancy_regex::{Captures, RegexBuilder};
use saltern_wire::Value;

/// Steps after which a pattern with look-around or back-references gives up. It takes one for each
/// place where it is tried.
const BACKTRACKS_MAX: usize = 10_000_000;

/// Name, letter and number of Python's flags, and what they are here.
const FLAGS: [(&str, &str, u64, &str); 7] = [
    ("IGNORECASE", "I", 2, "(?i)"),
    ("LOCALE", "L", 4, ""),
    ("MULTILINE", "M", 8, "(?m)"),
    ("DOTALL", "S", 16, "(?s)"),
    ("UNICODE", "U", 32, ""),
    ("VERBOSE", "X", 64, "(?x)"),
    ("ASCII", "A", 256, ""),
];

/// A compiled pattern.
pub struct Regex(fancy_regex::Regex);

impl Regex {
    /// A pattern without flags.
    pub fn new(pattern: &str) -> Result<Self, ArgumentError> {
        Self::with_flags(pattern, &[])
    }

    /// A pattern in which `^` and `$` match at each line.
    pub fn multiline(pattern: &str) -> Result<Self, ArgumentError> {
        Self::with_flags(pattern, &["M".into()])
    }

    /// A pattern with flags, given by name or as a sum of their numbers.
    pub fn with_flags(pattern: &str, flags: &[Value]) -> Result<Self, ArgumentError> {
        let mut bits = 0;
        for flag in flags {
            let name = flag.as_str().unwrap_or_default().to_uppercase();
            let named = FLAGS
                .iter()
                .find(|(long, short, ..)| *long == name || *short == name)
                .map(|flag| flag.2);
            let unknown = || {
                ArgumentError(format!(
                    "{flag} is no flag: use IGNORECASE, MULTILINE, DOTALL or VERBOSE"
                ))
            };
            bits |= flag.as_u64().or(named).ok_or_else(unknown)?;
        }

        let inline: String =
            FLAGS.iter().filter(|flag| bits & flag.2 != 0).map(|flag| flag.3).collect();
        let built = RegexBuilder::new(&translate(&(inline + pattern)))
            .backtrack_limit(BACKTRACKS_MAX)
            .build();
        built.map(Self).map_err(|error| {
            ArgumentError(format!("{pattern:?} is no regular expression: {error}"))
        })
    }

    /// `re.escape`.
    pub fn escape(text: &str) -> String {
        let is_special =
            |letter: char| letter.is_ascii_punctuation() && letter != '_' || letter == ' ';
        text.chars()
            .flat_map(|letter| is_special(letter).then_some('\\').into_iter().chain([letter]))
            .collect()
    }

    /// `re.search`.
    pub fn is_in(&self, text: &str) -> Result<bool, FunctionError> {
        Ok(self.search(text, 0)?.is_some())
    }

    /// `re.match`.
    pub fn begins(&self, text: &str) -> Result<bool, FunctionError> {
        Ok(self
            .search(text, 0)?
            .and_then(|groups| groups.get(0))
            .is_some_and(|found| found.start() == 0))
    }

    /// `re.sub`; a `count` of 0 replaces all. Unlike in Rust, an empty match right behind another
    /// match counts.
    pub fn replace(
        &self,
        text: &str,
        replacement: &str,
        count: usize,
    ) -> Result<String, FunctionError> {
        let mut replaced = String::new();
        let mut copied = 0;
        let mut from = 0;
        for _ in 0..if count == 0 { usize::MAX } else { count } {
            let Some(groups) = self.search(text, from)? else { break };
            let Some(found) = groups.get(0) else { break };
            replaced += &text[copied..found.start()];

            replaced += &self.expand(replacement, &groups).ok_or_else(|| {
                ArgumentError(format!(
                    "{replacement:?} has an unknown escape or group: double the backslash, \
                     or set backslash_literal"
                ))
            })?;

            (copied, from) = (found.end(), found.end());
            if found.range().is_empty() {
                let Some(next) = text[from..].chars().next() else { break };
                from += next.len_utf8();
            }
        }

        Ok(replaced + &text[copied..])
    }

    fn search<'t>(
        &self,
        text: &'t str,
        from: usize,
    ) -> Result<Option<Captures<'t, str>>, FunctionError> {
        let found = self.0.captures_from_pos(text, from);
        found.map_err(|error| {
            FunctionError::Failed(format!(
                "The search for {:?} gave up: {error}; simplify the pattern",
                self.0.as_str()
            ))
        })
    }

    fn expand(&self, replacement: &str, groups: &Captures<'_, str>) -> Option<String> {
        let group = |name: &str| {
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
            let digits = |radix, most| {
                escape.chars().take(most).take_while(|digit| digit.is_digit(radix)).count()
            };
            let (text, len): (String, usize) = match escape.chars().next()? {
                'g' => {
                    let name = escape.strip_prefix("g<")?.split_once('>')?.0;
                    (group(name)?.into(), name.len() + "g<>".len())
                }
                first if first == '0' || digits(8, 3) == 3 => (
                    char::from(u8::from_str_radix(&escape[..digits(8, 3)], 8).ok()?).into(),
                    digits(8, 3),
                ),
                '1'..='9' => (group(&escape[..digits(10, 2)])?.into(), digits(10, 2)),
                letter @ ('a'..='z' | 'A'..='Z' | '\\') => {
                    (char::from(b"\x07\x08\x0c\n\r\t\x0b\\"["abfnrtv\\".find(letter)?]).into(), 1)
                }
                _ => ("\\".into(), 0),
            };

            expanded += &text;
            rest = &escape[len..];
        }

        Some(expanded + rest)
    }
}

/// Python's pattern in the syntax of `fancy-regex`.
fn translate(pattern: &str) -> String {
    let is_multiline = pattern
        .split("(?")
        .skip(1)
        .any(|rest| rest.chars().take_while(char::is_ascii_lowercase).any(|flag| flag == 'm'));
    let literal = |sign: char| format!("\\x{:02x}", u32::from(sign));

    let mut translated = String::new();
    let mut in_class = false;
    let mut letters = pattern.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => match letters.next() {
                Some('Z') => translated += r"\z",
                Some('w') => translated += "[0-9A-Za-z_]",
                Some('W') => translated += "[^0-9A-Za-z_]",
                Some('d') => translated += "[0-9]",
                Some('D') => translated += "[^0-9]",
                Some('s') => translated += r"[\t-\r\x20]",
                Some('S') => translated += r"[^\t-\r\x20]",
                Some(sign) if sign.is_ascii() && !sign.is_ascii_alphanumeric() => {
                    translated += &literal(sign)
                }
                other => translated.extend(['\\'].into_iter().chain(other)),
            },
            '[' | '&' | '~' | ' ' | '#' if in_class => translated += &literal(letter),
            '[' => {
                in_class = true;
                translated.push('[');
                translated.extend(letters.next_if_eq(&'^'));
                translated.extend(letters.next_if_eq(&']').map(literal));
            }
            '$' if !in_class && !is_multiline => translated += r"(?=\n?\z)",
            _ => {
                in_class &= letter != ']';
                translated.push(letter);
            }
        }
    }

    translated
}
