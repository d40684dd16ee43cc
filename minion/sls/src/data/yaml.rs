//! YAML to data, as Salt reads it.
//!
//! Salt uses PyYAML, which is YAML 1.1, and changes three things: dates stay text, a leading zero
//! does not mean octal (so a mode of `0644` is the number 644), and the same key twice is an error.
//! No crate builds data by these rules, therefore this module does, from the events of a parser.

use super::values::{List, Map, iterate, pairs, tuple};
use base64::prelude::{BASE64_STANDARD, Engine};
use granit_parser::{Event, Parser, ScalarStyle, Span, StrInput, Tag};
use indexmap::IndexMap;
use minijinja::value::{Value, ValueKind};
use std::borrow::Cow;
use std::collections::HashMap;

const TAG: &str = "tag:yaml.org,2002:";

/// How deep lists and maps may nest; everything that walks data recurses.
const DEPTH_MAX: usize = 100;

/// Bytes to which aliases may expand a document. On a master, a grain that a template prints is
/// YAML that a minion wrote.
const WEIGHT_MAX: usize = 32 << 20;

/// What a node weighs beyond its text, in bytes.
const NODE_BYTES: usize = 64;

/// The line of each key of the first two levels, by its path.
pub(crate) type KeyLines = HashMap<Vec<String>, usize>;

/// Why a text is no YAML.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("YAML: {message}, in line {line} of the text")]
pub struct YamlError {
    /// From 1.
    pub line: usize,
    /// What is wrong there.
    pub message: String,
}

/// The data of a text that holds one document. Nothing at all is `none`.
///
/// Maps that the filter `yaml` must not sort are `ordered`: all that come from pillar and SLS
/// files.
pub fn load(text: &str, ordered: bool) -> Result<Value, YamlError> {
    load_with_lines(text, ordered).map(|(data, _)| data)
}

pub(crate) fn load_with_lines(text: &str, ordered: bool) -> Result<(Value, KeyLines), YamlError> {
    read(text, ordered, false, 2)
}

/// The lines of the keys at every level.
pub(crate) fn all_lines(text: &str) -> KeyLines {
    read(text, false, false, DEPTH_MAX).map(|(_, lines)| lines).unwrap_or_default()
}

/// As Salt's serializer reads it, for which a leading zero does mean octal.
pub(crate) fn deserialize(text: &str) -> Result<Value, YamlError> {
    read(text, false, true, 0).map(|(data, _)| data)
}

fn read(
    text: &str,
    ordered: bool,
    octal: bool,
    levels: usize,
) -> Result<(Value, KeyLines), YamlError> {
    if text.starts_with('\t') {
        return Err(YamlError { line: 1, message: "a tab cannot indent".into() });
    }

    let mut loader = Loader {
        parser: Parser::new_from_str(text),
        anchors: HashMap::new(),
        unfinished_at: if text.ends_with('\n') { usize::MAX } else { text.chars().count() },
        ordered,
        octal,
        path: Vec::new(),
        lines: KeyLines::new(),
        levels,
        weight: 0,
    };

    let mut document = None;
    loop {
        match loader.event()? {
            (Event::StreamStart | Event::DocumentStart(..) | Event::DocumentEnd, _) => {}
            (Event::StreamEnd, _) => {
                return Ok((document.unwrap_or(Value::from(())), loader.lines));
            }
            (_, place) if document.is_some() => {
                return Err(at(place, "expected a single document"));
            }
            event => document = Some(loader.node(event)?),
        }
    }
}

fn at(place: Span, message: impl std::fmt::Display) -> YamlError {
    YamlError { line: place.start.line(), message: message.to_string() }
}

struct Loader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// Each with its weight.
    anchors: HashMap<usize, (Value, usize)>,
    /// Where the text ends, if it does so without a line break. The parser adds one to a block of
    /// text that reaches that point.
    unfinished_at: usize,
    ordered: bool,
    octal: bool,
    /// The keys and positions above the node that is being read.
    path: Vec<Value>,
    lines: KeyLines,
    /// How many levels of keys have their lines noted.
    levels: usize,
    /// About how many bytes the data so far takes once its aliases are copies.
    weight: usize,
}

impl<'a> Loader<'a> {
    fn event(&mut self) -> Result<(Event<'a>, Span), YamlError> {
        loop {
            let event = self
                .parser
                .next_event()
                .ok_or_else(|| YamlError { line: 1, message: "unexpected end".into() })?;
            let event = event.map_err(|error| YamlError {
                line: error.marker().line(),
                message: error.info().to_string(),
            })?;
            if !matches!(event.0, Event::Comment(..)) {
                return Ok(event);
            }
        }
    }

    /// The node under `key`, which stands at `place`.
    fn below(
        &mut self,
        key: Value,
        place: Span,
        event: (Event<'a>, Span),
    ) -> Result<Value, YamlError> {
        self.path.push(key);
        if self.path.len() > DEPTH_MAX {
            return Err(at(place, format_args!("lists and maps nest deeper than {DEPTH_MAX}")));
        }
        if self.path.len() <= self.levels {
            self.lines.insert(self.path.iter().map(super::text).collect(), place.start.line());
        }

        let value = self.node(event);
        self.path.pop();
        value
    }

    fn node(&mut self, (event, place): (Event<'a>, Span)) -> Result<Value, YamlError> {
        let before = self.weight;
        self.weight +=
            NODE_BYTES + if let Event::Scalar(text, ..) = &event { text.len() } else { 0 };

        let (value, anchor) = match event {
            Event::Alias(anchor) => {
                let (value, weight) =
                    self.anchors.get(&anchor).ok_or_else(|| at(place, "found undefined alias"))?;
                self.weight += weight;

                if self.weight > WEIGHT_MAX {
                    return Err(at(
                        place,
                        format_args!("aliases expand to more than {WEIGHT_MAX} bytes"),
                    ));
                }
                return Ok(value.clone());
            }
            Event::Scalar(text, ScalarStyle::Plain, ..) if text.contains('\u{85}') => {
                return Err(at(
                    place,
                    "U+0085 breaks the line in YAML 1.1: write it as \\N in double quotes",
                ));
            }
            // With a sign it is read as octal.
            Event::Scalar(text, ScalarStyle::Plain, anchor, None)
                if self.octal && text.starts_with('0') =>
            {
                (integer(&format!("+{text}")).unwrap_or_else(|| resolve(&text)), anchor)
            }
            Event::Scalar(text, style, anchor, tag) => {
                let block = matches!(style, ScalarStyle::Literal | ScalarStyle::Folded);
                let text = match text.strip_suffix('\n') {
                    Some(shorter) if block && place.end.index() >= self.unfinished_at => shorter,
                    _ => &*text,
                };
                let value = scalar(text, style == ScalarStyle::Plain, name_of(tag).as_deref());
                (value.map_err(|message| at(place, message))?, anchor)
            }
            Event::SequenceStart(_, anchor, tag) => {
                let mut items = Vec::new();
                loop {
                    match self.event()? {
                        (Event::SequenceEnd, _) => break,
                        event => items.push(self.below(items.len().into(), event.1, event)?),
                    }
                }

                (
                    sequence(items, name_of(tag).as_deref())
                        .map_err(|message| at(place, message))?,
                    anchor,
                )
            }
            // A set would have to be a value of its own; as a map it would print something else.
            Event::MappingStart(_, _, Some(tag)) if tag.suffix() == "set" => {
                return Err(at(place, "sets are not built in"));
            }
            Event::MappingStart(_, anchor, _) => (self.mapping(place)?, anchor),
            event => return Err(at(place, format_args!("unexpected {event:?}"))),
        };

        if anchor > 0 {
            self.anchors.insert(anchor, (value.clone(), self.weight - before));
        }

        Ok(value)
    }

    fn mapping(&mut self, place: Span) -> Result<Value, YamlError> {
        let mut own = IndexMap::new();
        let mut merged = Vec::new();
        loop {
            let (event, key_place) = self.event()?;
            let (key, merge) = match event {
                Event::MappingEnd => break,
                // In YAML 1.1 both have tags of their own; Salt takes the second for text, but only
                // as a key.
                Event::Scalar(text, ScalarStyle::Plain, _, None)
                    if ["<<", "="].contains(&&*text) =>
                {
                    (Value::from(&*text), &*text == "<<")
                }
                // Before it is read: keys within keys would nest without a bound.
                Event::MappingStart(..) => return Err(at(key_place, "found unacceptable key")),
                event => (self.node((event, key_place))?, false),
            };

            if matches!(key.kind(), ValueKind::Map | ValueKind::Seq) && !key.is_tuple() {
                return Err(at(key_place, "found unacceptable key"));
            }

            let event = self.event()?;
            let value = self.below(key.clone(), key_place, event)?;
            if merge {
                merged.extend(
                    merge_list(value).ok_or_else(|| {
                        at(key_place, "expected a map, or a list of maps, to merge")
                    })?,
                );
            } else if own.insert(key.clone(), value).is_some() {
                return Err(at(key_place, format_args!("found conflicting ID '{key}'")));
            }
        }

        if merged.is_empty() {
            return Ok(Map::value(own, self.ordered));
        }

        // Merged keys come first. Own ones win, but two merged maps must not share a key.
        let mut all = IndexMap::new();
        for (key, value) in merged.iter().flat_map(pairs).filter(|(key, _)| !own.contains_key(key))
        {
            if all.insert(key.clone(), value).is_some() {
                return Err(at(place, format_args!("found conflicting ID '{key}'")));
            }
        }

        all.extend(own);
        Ok(Map::value(all, self.ordered))
    }
}

fn name_of(tag: Option<Cow<Tag>>) -> Option<String> {
    tag.map(|tag| format!("{}{}", tag.handle(), tag.suffix()))
}

/// The maps that `<<` names. PyYAML takes a list of them from its end.
fn merge_list(value: Value) -> Option<Vec<Value>> {
    match value.kind() {
        ValueKind::Map => Some(vec![value]),
        ValueKind::Seq => {
            let maps: Vec<Value> = iterate(&value).ok()?.into_iter().rev().collect();
            maps.iter().all(|map| map.kind() == ValueKind::Map).then_some(maps)
        }
        _ => None,
    }
}

fn sequence(items: Vec<Value>, tag: Option<&str>) -> Result<Value, String> {
    match tag.map(|tag| tag.strip_prefix(TAG).unwrap_or(tag)) {
        None | Some("seq") => Ok(List::value(items)),
        Some("omap" | "pairs") => {
            let pair = |item: &Value| {
                pairs(item).into_iter().next().map(|(key, value)| tuple([key, value]))
            };
            items
                .iter()
                .map(pair)
                .collect::<Option<_>>()
                .map(List::value)
                .ok_or_else(|| "expected single pairs".into())
        }
        Some(tag) => Err(format!("could not determine a constructor for the tag '{tag}'")),
    }
}

fn scalar(text: &str, plain: bool, tag: Option<&str>) -> Result<Value, String> {
    let unknown = |tag: &str| Err(format!("could not determine a constructor for the tag '{tag}'"));
    let Some(tag) = tag.filter(|tag| *tag != "!") else {
        return match text {
            "=" | "<<" if plain => unknown(text),
            "" if tag.is_some() => Ok(Value::from("")), // a lone `!`
            _ if plain => Ok(resolve(text)),
            _ => Ok(Value::from(text)),
        };
    };

    let wrong = || format!("'{text}' does not fit the tag '{tag}'");
    match tag.strip_prefix(TAG) {
        Some("str" | "timestamp" | "python/unicode") => Ok(Value::from(text)),
        Some("int") => integer(text).ok_or_else(wrong),
        Some("float") => {
            float(text).or_else(|| text.parse().ok()).map(Value::from).ok_or_else(wrong)
        }
        Some("bool") => boolean(text).map(Value::from).ok_or_else(wrong),
        Some("null") => Ok(Value::from(())),
        Some("binary") => decode(text).map(Value::from_bytes).ok_or_else(wrong),
        _ => unknown(tag),
    }
}

/// Plain text by YAML 1.1's rules (<https://yaml.org/type/>), as far as Salt follows them.
pub(crate) fn resolve(text: &str) -> Value {
    if matches!(text, "" | "~" | "null" | "Null" | "NULL") {
        return Value::from(());
    }
    if let Some(value) = boolean(text) {
        return Value::from(value);
    }
    if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return Value::from(text);
    }
    integer(text).or_else(|| float(text).map(Value::from)).unwrap_or_else(|| Value::from(text))
}

/// `y` and `n` are text: PyYAML left them out.
fn boolean(text: &str) -> Option<bool> {
    match text {
        "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => Some(true),
        "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => Some(false),
        _ => None,
    }
}

fn sign(text: &str) -> (i128, &str) {
    match text.as_bytes().first() {
        Some(b'-') => (-1, &text[1..]),
        Some(b'+') => (1, &text[1..]),
        _ => (1, text),
    }
}

fn integer(text: &str) -> Option<Value> {
    let (sign, digits) = sign(text);
    let signed = digits.len() < text.len();

    let number = |digits: &str, radix: u32| {
        let clean = digits.replace('_', "");
        (!digits.starts_with(['+', '-']))
            .then(|| i128::from_str_radix(&clean, radix).ok())
            .flatten()
    };

    let value = match digits.as_bytes() {
        [b'0', b'x', rest @ ..] if !rest.is_empty() => number(&digits[2..], 16)?,
        [b'0', b'b', rest @ ..] if !rest.is_empty() => number(&digits[2..], 2)?,
        // What YAML 1.1 calls octal. Salt drops the zeros and reads the rest as a decimal, but only
        // where there is no sign.
        [b'0', _, ..] if digits.bytes().all(|c| matches!(c, b'0'..=b'7' | b'_')) => {
            let rest = digits.trim_start_matches(['0', '_']);
            if rest.is_empty() { 0 } else { number(rest, if signed { 8 } else { 10 })? }
        }
        [b'0'] => 0,
        [b'1'..=b'9', ..] if digits.contains(':') => sixties(digits)?,
        [b'1'..=b'9', ..] => number(digits, 10)?,
        _ => return None,
    };

    let value = sign * value;
    Some(i64::try_from(value).map_or_else(|_| Value::from(value), Value::from))
}

/// `1:30` is 90: after the first part, numbers below sixty.
fn sixties(text: &str) -> Option<i128> {
    let (first, rest) = text.split_once(':')?;
    let first: i128 = first.replace('_', "").parse().ok()?;
    rest.split(':').try_fold(first, |total, part| {
        let digits = (1..=2).contains(&part.len()) && part.bytes().all(|c| c.is_ascii_digit());
        let part: i128 = part.parse().ok().filter(|part| digits && *part < 60)?;
        total.checked_mul(60)?.checked_add(part)
    })
}

/// A float needs a dot, and its exponent a sign.
fn float(text: &str) -> Option<f64> {
    let (sign, number) = sign(text);
    let sign = sign as f64;
    match number {
        ".inf" | ".Inf" | ".INF" => return Some(sign * f64::INFINITY),
        ".nan" | ".NaN" | ".NAN" if number.len() == text.len() => return Some(f64::NAN),
        _ => {}
    }

    let (whole, rest) = number.split_once('.')?;
    let (fraction, exponent) =
        rest.split_once(['e', 'E']).map_or((rest, None), |(a, b)| (a, Some(b)));
    let digits = |text: &str| text.bytes().all(|c| c.is_ascii_digit() || c == b'_');
    let exponent_fits =
        exponent.is_none_or(|e| e.len() > 1 && e.starts_with(['+', '-']) && digits(&e[1..]));
    if !digits(fraction) || !exponent_fits {
        return None;
    }

    let fraction_value: f64 = format!("0.{}0", fraction.replace('_', "")).parse().ok()?;
    if whole.contains(':') {
        return exponent
            .is_none()
            .then(|| sixties(whole))
            .flatten()
            .map(|total| sign * (total as f64 + fraction_value));
    }

    // Without a digit before the dot there must be one after it, and no sign.
    let bare = whole.is_empty()
        && (number.len() < text.len() || !fraction.starts_with(|c: char| c.is_ascii_digit()));
    if bare || !digits(whole) || whole.starts_with('_') {
        return None;
    }

    format!("0{whole}.{fraction}0e{}", exponent.unwrap_or("+0"))
        .replace('_', "")
        .parse::<f64>()
        .ok()
        .map(|value| sign * value)
}

/// Base64, in one line or several.
pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text.split_whitespace().collect::<String>()).ok()
}
