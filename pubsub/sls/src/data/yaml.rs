//! Parses YAML into data, as Salt does.
//!
//! Salt uses PyYAML, which implements YAML 1.1, and changes three rules. Dates stay strings. A
//! leading zero does not mean octal, so a mode of `0644` is the number 644. A duplicate key is an
//! error. No existing crate follows these rules, so this module builds the data itself from the
//! events of a parser.

use super::values::{List, Map, integer, iterate, pairs, tuple};
use super::yaml_events::{Events, prepare};
use base64::prelude::{BASE64_STANDARD, Engine};
use indexmap::IndexMap;
use libyaml_safer::{EventData as Event, ScalarStyle};
use minijinja::value::{Value, ValueKind};
use saltern_wire::Decoder;
use saltern_wire::value::TooComplex;
use std::collections::HashMap;

/// The prefix of YAML's standard tags, which `!!` abbreviates.
const STANDARD_TAG_PREFIX: &str = "tag:yaml.org,2002:";

/// The maximum nesting depth of lists and maps. The code that walks data is recursive, so deeper
/// data could overflow the stack.
pub(super) const DEPTH_MAX: usize = 100;

/// The maximum size in bytes to which aliases may expand a document.
///
/// The limit protects masters, where a grain that a pillar template prints is YAML written by a
/// minion.
const EXPANDED_BYTES_MAX: usize = 32 << 20;

/// The estimated size in bytes of one YAML node, not counting its text.
const NODE_BYTES: usize = 64;

/// The line numbers of the keys of a YAML document, by the path of keys that leads to each. Usually
/// only the first two levels are recorded.
pub(crate) type KeyLines = HashMap<Vec<String>, usize>;

/// An error in parsing a YAML text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid YAML at line {line} of the text: {message}")]
pub struct YamlError {
    /// The line of the error, counted from 1.
    pub line: usize,
    /// The description of the error.
    pub message: String,
}

impl YamlError {
    /// Creates the error for data that nests too deeply at `line`.
    pub(super) fn too_deep(line: usize) -> Self {
        error_at(
            line,
            format_args!("lists and maps exceed the nesting limit of {DEPTH_MAX} levels"),
        )
    }
}

/// Parses a YAML text that holds one document. An empty text gives `none`.
///
/// Set `ordered` for pillar and SLS files, so that the `yaml` filter does not sort the keys of
/// their maps.
///
/// Fails if the text is not valid YAML, holds several documents, repeats a key, or exceeds the
/// limits on nesting and alias expansion.
pub fn load(text: &str, ordered: bool) -> Result<Value, YamlError> {
    load_with_lines(text, ordered).map(|(data, _)| data)
}

/// Parses a YAML document by Salt's rules, and also returns the line numbers of the keys of its
/// first two levels. If `ordered` is set, the `yaml` filter does not sort the keys of its maps.
pub(crate) fn load_with_lines(text: &str, ordered: bool) -> Result<(Value, KeyLines), YamlError> {
    let octal = false;
    let levels = 2;
    parse_document(text, ordered, octal, levels)
}

/// Returns the line numbers of the keys at every level of a YAML document. The result is empty if
/// the text does not parse.
pub(crate) fn all_lines(text: &str) -> KeyLines {
    parse_document(text, false, false, DEPTH_MAX).map(|(_, lines)| lines).unwrap_or_default()
}

/// Parses YAML as Salt's `yaml` serializer does. Unlike in SLS files, a leading zero means octal.
pub(crate) fn deserialize(text: &str) -> Result<Value, YamlError> {
    parse_document(text, false, true, 0).map(|(data, _)| data)
}

/// Parses a word of a command line by Salt's rules. Returns `None` if it is not valid YAML.
///
/// The word is untrusted, so this fails if it uses an alias, nests too deeply, or has more values
/// than a message may have.
pub(crate) fn load_word(word: &str) -> Result<Option<Value>, TooComplex> {
    let Ok(text) = prepare(word) else { return Ok(None) };
    let nodes_left = Some(Decoder::MESSAGE.values_max());
    let mut loader = YamlLoader { ordered: true, nodes_left, ..YamlLoader::new(text.events()) };

    let document = loader.read_document().ok();
    if loader.is_too_complex { Err(TooComplex) } else { Ok(document) }
}

/// Parses one YAML document, and returns its data and the line numbers of the keys in its first
/// `levels` levels.
///
/// If `ordered` is set, the `yaml` filter does not sort the keys of its maps. `octal` makes a
/// leading zero mean octal.
fn parse_document(
    text: &str,
    ordered: bool,
    octal: bool,
    levels: usize,
) -> Result<(Value, KeyLines), YamlError> {
    let text = prepare(text)?;
    let mut loader = YamlLoader { ordered, octal, levels, ..YamlLoader::new(text.events()) };
    let document = loader.read_document()?;
    Ok((document, loader.lines))
}

/// Creates an error at `line`.
fn error_at(line: usize, message: impl std::fmt::Display) -> YamlError {
    YamlError { line, message: message.to_string() }
}

/// A builder that turns the events of the YAML parser into data.
struct YamlLoader<'a> {
    events: Events<'a>,
    /// The value of each anchor and its expanded size in bytes, by name.
    anchors: HashMap<String, (Value, usize)>,
    /// Whether maps are marked as ordered, so that the `yaml` filter does not sort them.
    ordered: bool,
    /// Whether a leading zero means octal.
    octal: bool,
    /// The map keys and list indices that lead to the node being read.
    path: Vec<Value>,
    lines: KeyLines,
    /// The number of levels of keys whose line numbers are recorded.
    levels: usize,
    /// The approximate size in bytes of the data read so far, counting each alias as a copy.
    expanded_bytes: usize,
    /// The number of nodes that an untrusted text may still have. Such a text may use no alias.
    nodes_left: Option<usize>,
    /// Whether reading has failed because of the depth or of `nodes_left`.
    is_too_complex: bool,
}

impl<'a> YamlLoader<'a> {
    /// Creates a loader for a trusted text, which records no line numbers.
    fn new(events: Events<'a>) -> Self {
        Self {
            events,
            anchors: HashMap::new(),
            ordered: false,
            octal: false,
            path: Vec::new(),
            lines: KeyLines::new(),
            levels: 0,
            expanded_bytes: 0,
            nodes_left: None,
            is_too_complex: false,
        }
    }

    /// Reads the whole stream, which may hold at most one document.
    fn read_document(&mut self) -> Result<Value, YamlError> {
        let mut document = None;
        loop {
            match self.events.read()? {
                (
                    Event::StreamStart { .. }
                    | Event::DocumentStart { .. }
                    | Event::DocumentEnd { .. },
                    _,
                ) => {}
                (Event::StreamEnd, _) => return Ok(document.unwrap_or(Value::from(()))),
                (_, line) if document.is_some() => {
                    let message = "expected a single document; remove the extra `---`";
                    return Err(error_at(line, message));
                }
                event => document = Some(self.read_node(event)?),
            }
        }
    }

    /// Counts the node that begins with `event` at `line`. Fails if the text is untrusted, and the
    /// node is an alias or exceeds `nodes_left`.
    fn count_node(&mut self, event: &Event, line: usize) -> Result<(), YamlError> {
        let Some(nodes_left) = self.nodes_left else { return Ok(()) };

        // An undefined alias, such as the glob `*a`, is merely invalid YAML.
        let copies = matches!(event, Event::Alias { anchor } if self.anchors.contains_key(anchor));
        if copies || nodes_left == 0 {
            self.is_too_complex = true;
            return Err(error_at(line, TooComplex));
        }
        self.nodes_left = Some(nodes_left - 1);
        Ok(())
    }

    /// Reads the node that begins with `event`, as the child under the map key or list index `key`.
    /// Records `line` for that key, and fails if the data nests too deeply.
    fn read_child(
        &mut self,
        key: Value,
        line: usize,
        event: (Event, usize),
    ) -> Result<Value, YamlError> {
        self.path.push(key);
        if self.path.len() > DEPTH_MAX {
            self.is_too_complex = true;
            return Err(YamlError::too_deep(line));
        }
        if self.path.len() <= self.levels {
            self.lines.insert(self.path.iter().map(super::python_str).collect(), line);
        }

        let value = self.read_node(event);
        self.path.pop();
        value
    }

    /// Reads the scalar, list, map or alias that begins with `event`.
    fn read_node(&mut self, (event, line): (Event, usize)) -> Result<Value, YamlError> {
        self.count_node(&event, line)?;

        // Track the expanded size, so that nested aliases cannot exhaust the memory.
        let size_before = self.expanded_bytes;
        self.expanded_bytes +=
            NODE_BYTES + if let Event::Scalar { value, .. } = &event { value.len() } else { 0 };

        let (value, anchor) = match event {
            Event::Alias { anchor } => {
                let (value, anchored_size) = self
                    .anchors
                    .get(&anchor)
                    .ok_or_else(|| error_at(line, "found undefined alias"))?;
                self.expanded_bytes += anchored_size;

                if self.expanded_bytes > EXPANDED_BYTES_MAX {
                    return Err(error_at(
                        line,
                        format_args!(
                            "the expanded aliases exceed the limit of {EXPANDED_BYTES_MAX} bytes; \
                             use fewer aliases"
                        ),
                    ));
                }
                if self.path.len() + depth_of(value) > DEPTH_MAX {
                    return Err(YamlError::too_deep(line));
                }
                return Ok(value.clone());
            }
            // `parse_integer` reads a leading zero as octal only after a sign, so add a sign.
            Event::Scalar { value: text, style: ScalarStyle::Plain, anchor, tag: None, .. }
                if self.octal && text.starts_with('0') =>
            {
                (
                    parse_integer(&format!("+{text}")).unwrap_or_else(|| resolve_scalar(&text)),
                    anchor,
                )
            }
            Event::Scalar { value, style, anchor, tag, .. } => {
                let value = build_scalar(&value, style == ScalarStyle::Plain, tag.as_deref());
                (value.map_err(|message| error_at(line, message))?, anchor)
            }
            Event::SequenceStart { anchor, tag, .. } => {
                let mut items = Vec::new();
                loop {
                    match self.events.read()? {
                        (Event::SequenceEnd, _) => break,
                        // The item's index serves as its key in the path that locates it. `event.1`
                        // is its line.
                        event => items.push(self.read_child(items.len().into(), event.1, event)?),
                    }
                }

                let list = build_sequence(items, tag.as_deref())
                    .map_err(|message| error_at(line, message))?;
                (list, anchor)
            }
            Event::MappingStart { anchor, tag, .. } => {
                check_mapping_tag(tag.as_deref()).map_err(|message| error_at(line, message))?;
                (self.read_mapping(line)?, anchor)
            }
            event => return Err(error_at(line, format_args!("unexpected {event:?}"))),
        };

        // Remember an anchored node for later aliases.
        if let Some(anchor) = anchor {
            let anchored = (value.clone(), self.expanded_bytes - size_before);
            if self.anchors.insert(anchor, anchored).is_some() {
                return Err(error_at(line, "found duplicate anchor; give each its own name"));
            }
        }

        Ok(value)
    }

    /// Reads the entries of the map that starts at `line`, and applies its merge keys (`<<`). Fails
    /// if a key is repeated or is not a scalar.
    fn read_mapping(&mut self, line: usize) -> Result<Value, YamlError> {
        let mut own_entries = IndexMap::new();
        let mut merged = Vec::new();
        loop {
            let (event, key_line) = self.events.read()?;
            let (key, is_merge_key) = match event {
                Event::MappingEnd => break,
                // YAML 1.1 gives `<<` and `=` tags of their own. Salt reads `=` as a string, but
                // only when it is a key.
                Event::Scalar { value: text, style: ScalarStyle::Plain, tag: None, .. }
                    if ["<<", "="].contains(&&*text) =>
                {
                    (Value::from(&*text), &*text == "<<")
                }
                // Reject a map as a key before reading it, because keys within keys would escape
                // the depth limit.
                Event::MappingStart { .. } => {
                    return Err(error_at(key_line, "found unacceptable key"));
                }
                event => (self.read_node((event, key_line))?, false),
            };

            if matches!(key.kind(), ValueKind::Map | ValueKind::Seq) && !key.is_tuple() {
                return Err(error_at(key_line, "found unacceptable key"));
            }

            let event = self.events.read()?;
            let value = self.read_child(key.clone(), key_line, event)?;
            if is_merge_key {
                merged.extend(merge_list(value).ok_or_else(|| {
                    error_at(key_line, "the merge key `<<` needs a map or a list of maps")
                })?);
            } else if own_entries.insert(key.clone(), value).is_some() {
                return Err(error_at(key_line, format_args!("found conflicting ID '{key}'")));
            }
        }

        if merged.is_empty() {
            return Ok(Map::value(own_entries, self.ordered));
        }

        // Merged keys come first in the result. The map's own keys override merged keys, but two
        // merged maps must not share a key.
        let mut entries = IndexMap::new();
        for (key, value) in
            merged.iter().flat_map(pairs).filter(|(key, _)| !own_entries.contains_key(key))
        {
            if entries.insert(key.clone(), value).is_some() {
                return Err(error_at(line, format_args!("found conflicting ID '{key}'")));
            }
        }

        entries.extend(own_entries);
        Ok(Map::value(entries, self.ordered))
    }
}

/// Returns the number of levels below `value`.
fn depth_of(value: &Value) -> usize {
    let children: Vec<Value> = match value.kind() {
        ValueKind::Map => pairs(value).into_iter().map(|(_, child)| child).collect(),
        ValueKind::Seq => iterate(value).unwrap_or_default(),
        _ => Vec::new(),
    };
    children.iter().map(|child| 1 + depth_of(child)).max().unwrap_or(0)
}

/// Fails unless a map can have `tag`.
fn check_mapping_tag(tag: Option<&str>) -> Result<(), String> {
    match tag.map(|tag| tag.strip_prefix(STANDARD_TAG_PREFIX).unwrap_or(tag)) {
        None | Some("!" | "map" | "omap") => Ok(()),
        // There is no value type for sets, and a map would print differently from Python's set.
        Some("set") => Err("sets (!!set) are not supported; use a list".into()),
        Some(tag) => Err(format!("could not determine a constructor for the tag '{tag}'")),
    }
}

/// Returns the maps that the value of a merge key `<<` lists, last first as PyYAML takes them.
/// Returns `None` if the value is neither a map nor a list of maps.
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

/// Builds the value of a YAML sequence. With the tag `!!omap` or `!!pairs`, each item becomes a
/// key-value tuple. Fails for tags other than these and `!!seq`.
fn build_sequence(items: Vec<Value>, tag: Option<&str>) -> Result<Value, String> {
    match tag.map(|tag| tag.strip_prefix(STANDARD_TAG_PREFIX).unwrap_or(tag)) {
        None | Some("!" | "seq") => Ok(List::value(items)),
        Some("omap" | "pairs") => {
            let pair = |item: &Value| {
                pairs(item).into_iter().next().map(|(key, value)| tuple([key, value]))
            };
            items.iter().map(pair).collect::<Option<_>>().map(List::value).ok_or_else(|| {
                "each item of !!omap or !!pairs must be a single key with its value".into()
            })
        }
        Some(tag) => Err(format!("could not determine a constructor for the tag '{tag}'")),
    }
}

/// Builds the value of a YAML scalar from its tag. Without a tag, the type of an unquoted (`plain`)
/// scalar is inferred, and any other scalar is a string.
///
/// Fails if the tag is unknown or the text is not valid for it.
fn build_scalar(text: &str, plain: bool, tag: Option<&str>) -> Result<Value, String> {
    let unknown = |tag: &str| Err(format!("could not determine a constructor for the tag '{tag}'"));
    let Some(tag) = tag.filter(|tag| *tag != "!") else {
        return match text {
            "=" | "<<" if plain => unknown(text),
            "" if tag.is_some() => Ok(Value::from("")), // a lone `!`
            _ if plain => Ok(resolve_scalar(text)),
            _ => Ok(Value::from(text)),
        };
    };

    let mismatch = || format!("'{text}' is not a valid value for the tag '{tag}'");
    match tag.strip_prefix(STANDARD_TAG_PREFIX) {
        Some("str" | "timestamp" | "python/unicode") => Ok(Value::from(text)),
        Some("int") => parse_integer(text).ok_or_else(mismatch),
        Some("float") => {
            parse_float(text).or_else(|| text.parse().ok()).map(Value::from).ok_or_else(mismatch)
        }
        Some("bool") => parse_boolean(text).map(Value::from).ok_or_else(mismatch),
        Some("null") => Ok(Value::from(())),
        Some("binary") => {
            // Salt 3008 adds missing padding.
            let mut padded = ["", "=", "=="].into_iter().map(|padding| format!("{text}{padding}"));
            padded.find_map(|text| decode_base64(&text)).map(Value::from_bytes).ok_or_else(mismatch)
        }
        _ => unknown(tag),
    }
}

/// Converts an unquoted scalar to null, a boolean, a number or a string. The rules are those of
/// YAML 1.1 (<https://yaml.org/type/>), as far as Salt follows them.
pub(crate) fn resolve_scalar(text: &str) -> Value {
    if matches!(text, "" | "~" | "null" | "Null" | "NULL") {
        return Value::from(());
    }
    if let Some(value) = parse_boolean(text) {
        return Value::from(value);
    }
    if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return Value::from(text);
    }
    parse_integer(text)
        .or_else(|| parse_float(text).map(Value::from))
        .unwrap_or_else(|| Value::from(text))
}

/// Parses a YAML 1.1 boolean. As in PyYAML, `y` and `n` are not booleans.
fn parse_boolean(text: &str) -> Option<bool> {
    match text {
        "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => Some(true),
        "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => Some(false),
        _ => None,
    }
}

/// Splits a leading sign from `text`, and returns 1 or -1 with the remaining text.
fn split_sign(text: &str) -> (i128, &str) {
    match text.as_bytes().first() {
        Some(b'-') => (-1, &text[1..]),
        Some(b'+') => (1, &text[1..]),
        _ => (1, text),
    }
}

/// Parses a YAML 1.1 integer in decimal, hexadecimal, binary, octal or base 60. Returns `None` if
/// `text` is not an integer.
fn parse_integer(text: &str) -> Option<Value> {
    let (sign, digits) = split_sign(text);
    let signed = digits.len() < text.len();

    let number = |digits: &str, radix: u32| {
        // `from_str_radix` would accept a second sign.
        if digits.starts_with(['+', '-']) {
            return None;
        }
        i128::from_str_radix(&digits.replace('_', ""), radix).ok()
    };

    let value = match digits.as_bytes() {
        [b'0', b'x', rest @ ..] if !rest.is_empty() => number(&digits[2..], 16)?,
        [b'0', b'b', rest @ ..] if !rest.is_empty() => number(&digits[2..], 2)?,
        // A leading zero means octal in YAML 1.1. Salt drops the zeros and reads the rest as
        // decimal, unless the number has a sign.
        [b'0', _, ..] if digits.bytes().all(|c| matches!(c, b'0'..=b'7' | b'_')) => {
            let rest = digits.trim_start_matches(['0', '_']);
            if rest.is_empty() { 0 } else { number(rest, if signed { 8 } else { 10 })? }
        }
        [b'0'] => 0,
        [b'1'..=b'9', ..] if digits.contains(':') => parse_base60(digits)?,
        [b'1'..=b'9', ..] => number(digits, 10)?,
        _ => return None,
    };

    Some(integer(sign * value))
}

/// Parses a YAML 1.1 integer in base 60, such as `1:30` for 90. Every part after the first must be
/// below 60.
fn parse_base60(text: &str) -> Option<i128> {
    let (first, rest) = text.split_once(':')?;
    let first: i128 = first.replace('_', "").parse().ok()?;
    rest.split(':').try_fold(first, |total, part| {
        let digits = (1..=2).contains(&part.len()) && part.bytes().all(|c| c.is_ascii_digit());
        let part: i128 = part.parse().ok().filter(|part| digits && *part < 60)?;
        total.checked_mul(60)?.checked_add(part)
    })
}

/// Parses a YAML 1.1 float, which must contain a dot and have a sign in its exponent. Returns
/// `None` if `text` is not such a float.
fn parse_float(text: &str) -> Option<f64> {
    let (sign, number) = split_sign(text);
    let sign = sign as f64;
    match number {
        ".inf" | ".Inf" | ".INF" => return Some(sign * f64::INFINITY),
        ".nan" | ".NaN" | ".NAN" if number.len() == text.len() => return Some(f64::NAN),
        _ => {}
    }

    // Split the number into its integer part, fraction and exponent, and validate the last two.
    let (integer_part, rest) = number.split_once('.')?;
    let (fraction, exponent) =
        rest.split_once(['e', 'E']).map_or((rest, None), |(a, b)| (a, Some(b)));
    let is_digits = |text: &str| text.bytes().all(|c| c.is_ascii_digit() || c == b'_');
    let exponent_is_valid =
        exponent.is_none_or(|e| e.len() > 1 && e.starts_with(['+', '-']) && is_digits(&e[1..]));
    if !is_digits(fraction) || !exponent_is_valid {
        return None;
    }

    // A base-60 float such as `1:30.5` cannot have an exponent.
    let fraction_value: f64 = format!("0.{}0", fraction.replace('_', "")).parse().ok()?;
    if integer_part.contains(':') {
        if exponent.is_some() {
            return None;
        }
        return parse_base60(integer_part).map(|total| sign * (total as f64 + fraction_value));
    }

    // A number that starts with the dot must have a digit after the dot, and no sign.
    let has_invalid_start = integer_part.is_empty()
        && (number.len() < text.len() || !fraction.starts_with(|c: char| c.is_ascii_digit()));
    if has_invalid_start || !is_digits(integer_part) || integer_part.starts_with('_') {
        return None;
    }

    // Pad both sides of the dot with a zero, so that neither is empty, and let Rust parse the
    // result.
    format!("0{integer_part}.{fraction}0e{}", exponent.unwrap_or("+0"))
        .replace('_', "")
        .parse::<f64>()
        .ok()
        .map(|value| sign * value)
}

/// Decodes Base64, ignoring whitespace and line breaks. Returns `None` if `text` is not valid
/// Base64.
pub(crate) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text.split_whitespace().collect::<String>()).ok()
}
