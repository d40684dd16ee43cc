//! Selectors of series, in the syntax of Prometheus: `name{label="value",other=~"a|b"}`.
//!
//! A selector only chooses series. It has no functions, ranges or arithmetic.

use super::{Series, is_label_name, is_metric_name};
use crate::limits::SERIES_SELECTOR_BYTES_MAX;
use regex::{Regex, RegexBuilder};
use std::fmt;
use std::str::FromStr;

/// The label under which a selector can match the metric name.
const NAME_LABEL: &str = "__name__";

/// The maximum number of regular expressions in one selector. With [`REGEX_BYTES_MAX`], it bounds
/// the work of matching a series.
const REGEXES_MAX: usize = 4;

/// The maximum size of one compiled regular expression, and of its cache, in bytes.
const REGEX_BYTES_MAX: usize = 128 * 1024;

/// A condition on the metric name and the labels of a series.
///
/// The operators are `=`, `!=`, `=~` and `!~`. A regular expression has to match the whole value.
/// A missing label has the empty value. The metric name may be left out, and the label `__name__`
/// stands for it.
#[derive(Debug, Clone)]
pub struct Selector {
    /// The selector as it was written.
    text: String,
    /// The conditions, which must all hold.
    matchers: Vec<Matcher>,
}

/// The error for a text that is not a selector.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a selector of series: {reason}; write it like node_load1 or \
     node_filesystem_avail_bytes{{mountpoint=\"/\"}}"
)]
pub struct SelectorError {
    /// The beginning of the text.
    pub text: String,
    /// What is wrong with the text.
    pub reason: String,
}

/// A condition on one label.
#[derive(Debug, Clone)]
struct Matcher {
    label: String,
    /// Whether the condition holds if the pattern does not match.
    negated: bool,
    pattern: Pattern,
}

/// The values of a label that match.
#[derive(Debug, Clone)]
enum Pattern {
    Exact(String),
    Regex(Regex),
}

impl Selector {
    /// Parses `text`.
    ///
    /// Fails if it is malformed or too long, or if its regular expressions are too large.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let text = text.trim();
        match parse_matchers(text) {
            Ok(matchers) => Ok(Self { text: text.to_owned(), matchers }),
            Err(reason) => Err(SelectorError { text: text.chars().take(100).collect(), reason }),
        }
    }

    /// Returns whether the selector chooses `series`.
    pub fn matches(&self, series: &Series) -> bool {
        self.matchers.iter().all(|matcher| {
            let value = if matcher.label == NAME_LABEL {
                series.name.as_str()
            } else {
                series.label(&matcher.label).unwrap_or_default()
            };
            let matched = match &matcher.pattern {
                Pattern::Exact(expected) => value == expected,
                Pattern::Regex(regex) => regex.is_match(value),
            };
            matched != matcher.negated
        })
    }

    /// Returns the selector as it was written.
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl PartialEq for Selector {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Selector {}

impl FromStr for Selector {
    type Err = SelectorError;

    fn from_str(text: &str) -> Result<Self, SelectorError> {
        Self::parse(text)
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Parses a whole selector. The error says what is wrong.
fn parse_matchers(text: &str) -> Result<Vec<Matcher>, String> {
    if text.len() > SERIES_SELECTOR_BYTES_MAX {
        return Err(format!("it is longer than {SERIES_SELECTOR_BYTES_MAX} bytes"));
    }

    let mut matchers = Vec::new();
    let (name, braces) = text.split_at(text.find('{').unwrap_or(text.len()));
    let name = name.trim_end();
    if is_metric_name(name) {
        let pattern = Pattern::Exact(name.to_owned());
        matchers.push(Matcher { label: NAME_LABEL.to_owned(), negated: false, pattern });
    } else if !name.is_empty() {
        return Err("a metric name has only letters, digits, underscores and colons".into());
    }

    if let Some(inside) = braces.strip_prefix('{') {
        let mut rest = inside.strip_suffix('}').ok_or("it does not end with }")?.trim();
        while !rest.is_empty() {
            matchers.push(take_matcher(&mut rest)?);

            let is_regex = |matcher: &&Matcher| matches!(matcher.pattern, Pattern::Regex(_));
            if matchers.iter().filter(is_regex).count() > REGEXES_MAX {
                return Err(format!("it has more than {REGEXES_MAX} regular expressions"));
            }
            if !rest.is_empty() {
                rest = rest.strip_prefix(',').ok_or("a comma must separate the labels")?.trim();
            }
        }
    }

    if matchers.is_empty() {
        return Err("it names neither a metric nor a label".into());
    }
    Ok(matchers)
}

/// Parses the condition at the start of `rest`, and advances `rest` to the next token.
fn take_matcher(rest: &mut &str) -> Result<Matcher, String> {
    let missing_operator = "a label must be followed by =, !=, =~ or !~";
    let (label, after_label) = rest.split_at(rest.find(['=', '!']).ok_or(missing_operator)?);
    let label = label.trim_end();
    if label != NAME_LABEL && !is_label_name(label) {
        return Err(format!("{label:?} is not a label name"));
    }

    let operator = ["=~", "!~", "!=", "="]
        .into_iter()
        .find(|operator| after_label.starts_with(operator))
        .ok_or(missing_operator)?;
    *rest = after_label[operator.len()..].trim_start();

    let value = take_quoted(rest)?;
    let pattern = if operator.ends_with('~') {
        Pattern::Regex(compile(&value)?)
    } else {
        Pattern::Exact(value)
    };
    Ok(Matcher { label: label.to_owned(), negated: operator.starts_with('!'), pattern })
}

/// Parses the text in single or double quotes at the start of `rest`, and advances `rest` to the
/// next token.
fn take_quoted(rest: &mut &str) -> Result<String, String> {
    let mut characters = rest.chars();
    let Some(quote @ ('"' | '\'')) = characters.next() else {
        return Err("the value of a label must be in quotes".into());
    };

    let unclosed = "a quote is not closed";
    let mut value = String::new();
    loop {
        match characters.next().ok_or(unclosed)? {
            '\\' => match characters.next().ok_or(unclosed)? {
                'n' => value.push('\n'),
                escaped @ ('\\' | '"' | '\'') => value.push(escaped),
                // Any other escape is meant for a regular expression, as in `\d`.
                other => value.extend(['\\', other]),
            },
            character if character == quote => break,
            character => value.push(character),
        }
    }

    *rest = characters.as_str().trim_start();
    Ok(value)
}

/// Compiles a regular expression that has to match a whole value.
fn compile(expression: &str) -> Result<Regex, String> {
    let invalid = || format!("the regular expression {expression:?} is invalid or too large");

    // Checking the expression alone keeps one like `a)|(b` from escaping the anchors.
    regex_syntax::ast::parse::Parser::new().parse(expression).map_err(|_| invalid())?;
    RegexBuilder::new(&format!("^(?s:{expression})$"))
        .size_limit(REGEX_BYTES_MAX)
        .dfa_size_limit(REGEX_BYTES_MAX)
        .build()
        .map_err(|_| invalid())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::statistics::SeriesKind;
    use proptest::prelude::*;

    #[test]
    fn a_selector_matches_as_in_prometheus() {
        let labels = [("device", "sda1"), ("mountpoint", "/")];
        let series = Series::new("free_bytes", &labels, SeriesKind::Gauge);
        let check = |text: &str, expect: bool| {
            assert_eq!(Selector::parse(text).expect(text).matches(&series), expect, "{text}");
        };

        check("free_bytes", true);
        check("free", false);
        check("free_bytes{}", true);
        check(r#" free_bytes { mountpoint = "/" , device='sda1', } "#, true);
        check(r#"free_bytes{mountpoint="/",device="sda2"}"#, false);
        check(r#"free_bytes{mountpoint!="/"}"#, false);
        check(r#"free_bytes{device=~"sd[a-z]\d"}"#, true);
        check(r#"free_bytes{device=~"sda|vda"}"#, false);
        check(r#"free_bytes{device!~"loop.*"}"#, true);
        check(r#"free_bytes{fstype=""}"#, true);
        check(r#"{__name__=~"free_.*"}"#, true);
    }

    #[test]
    fn a_malformed_selector_says_what_is_wrong() {
        let check = |text: &str, expect: &str| {
            let message = Selector::parse(text).expect_err(text).to_string();
            assert!(message.contains(expect), "{text}: {message}");
        };

        check("", "neither a metric nor a label");
        check("{}", "neither a metric nor a label");
        check("rate(a[5m])", "a metric name has only");
        check(r#"a{b="c""#, "does not end with }");
        check("a{b}", "must be followed by");
        check("a{b=c}", "in quotes");
        check(r#"a{b="c}"#, "not closed");
        check(r#"a{b="c" d="e"}"#, "a comma");
        check(r#"a{b-c="d"}"#, "not a label name");
        check(r#"a{b=~"a)|(b"}"#, "invalid or too large");
        check(r#"a{b=~"(a{999}){999}"}"#, "invalid or too large");
        check(&format!("a{{{}}}", "b=~'c',".repeat(5)), "more than 4");
        check(&"a".repeat(1025), "longer than 1024 bytes");
    }

    proptest! {
        #[test]
        fn the_text_of_a_series_selects_it(value in "(?s).{0,40}") {
            let series = Series::new("a", &[("b", &value)], SeriesKind::Gauge);
            let selector = Selector::parse(&series.to_string()).expect("a selector");
            prop_assert!(selector.matches(&series));
        }

        #[test]
        fn no_text_panics_the_parser(text in r#"a?\{?[ab=!~"'\\,{} é]{0,12}\}?"#) {
            let _ = Selector::parse(&text);
        }
    }
}
