//! Data to YAML, as the filter `yaml` and `file.serialize` write it.
//!
//! A different line in a file means a restarted service, so the text must be stock Salt's to the
//! last quote. The layout is that of libyaml's own emitter; this module adds what PyYAML decides
//! before it: types, quotes, order, brackets and anchors.

use super::python::{Json, json, number, sorted_pairs};
use super::values::{Map, error, identity, pairs};
use super::yaml::resolve;
use libyaml_safer::{Emitter, Encoding, Event, MappingStyle, ScalarStyle, SequenceStyle};
use minijinja::Error;
use minijinja::value::{Value, ValueKind};
use std::collections::HashMap;

/// libyaml escapes characters beyond U+FFFF and its Rust port does not. These two, which are
/// escaped to the same width, stand in for such a character until the lines are broken.
const STAND_IN: (&str, &str) = ("\u{fffe}\u{1}", r"\uFFFE\x01");

/// The serializers that [`serialize`] has.
pub const SERIALIZERS: [&str; 2] = ["yaml", "json"];

/// How YAML is written; the defaults are PyYAML's.
#[derive(Clone, Copy)]
pub struct Style {
    /// Brackets everywhere, nowhere, or where a list or map holds scalars only.
    pub brackets: Option<bool>,
    /// Keys in order, but for maps that came from pillar or SLS.
    pub sort_keys: bool,
    /// Whether maps that are marked as ordered are spared that. Salt's filters spare them, its
    /// serializer does not.
    pub keeps_order: bool,
    /// Spaces for each depth.
    pub indent: i32,
    /// Where lines are broken, at the next space.
    pub width: i32,
    /// Whether letters beyond ASCII are written as they are.
    pub unicode: bool,
    /// Whether the document begins with `---`.
    pub explicit_start: bool,
}

impl Default for Style {
    fn default() -> Self {
        Self {
            brackets: None,
            sort_keys: true,
            keeps_order: true,
            indent: 2,
            width: 80,
            unicode: true,
            explicit_start: false,
        }
    }
}

impl Style {
    /// By PyYAML's keyword arguments; the error names one that is not built in.
    pub fn from_options(options: &saltern_wire::Map) -> Result<Self, crate::Error> {
        let mut style = Self::default();
        for (name, value) in options {
            let number = value.as_i64().and_then(|number| i32::try_from(number).ok());
            match name.as_str() {
                "default_flow_style" => style.brackets = value.as_bool(),
                "sort_keys" => style.sort_keys = value == true,
                "allow_unicode" => style.unicode = value == true,
                "explicit_start" => style.explicit_start = value == true,
                "indent" => style.indent = number.unwrap_or(style.indent),
                "width" => style.width = number.unwrap_or(style.width),
                _ => {
                    return Err(crate::Error::other(format!(
                        "the option '{name}' of the YAML serializer is not built in"
                    )));
                }
            }
        }

        Ok(style)
    }
}

/// What Salt's serializer `yaml` or `json` writes with these options: text without a last line
/// break.
pub fn serialize(
    serializer: &str,
    value: &Value,
    options: &saltern_wire::Map,
) -> Result<String, crate::Error> {
    let text = match serializer {
        "yaml" => {
            let unicode = options.get("allow_unicode").is_some_and(|allowed| allowed == true);
            dump(value, Style { unicode, keeps_order: false, ..Style::from_options(options)? })
        }
        "json" => {
            let mut style = Json::default();
            for (name, value) in options {
                match name.as_str() {
                    "sort_keys" => style.sort_keys = value == true,
                    "ensure_ascii" => style.ascii = value == true,
                    "indent" => style.indent = value.as_u64().map(|indent| indent as usize),
                    "separators"
                        if *value == serde_json::json!([",", ": "])
                            && options.contains_key("indent") => {}
                    _ => {
                        return Err(crate::Error::other(format!(
                            "the option '{name}' of the JSON serializer is not built in"
                        )));
                    }
                }
            }

            json(value, style)
        }
        other => {
            return Err(crate::Error::other(format!(
                "the serializer '{other}' is not built in; there are {}",
                SERIALIZERS.join(" and ")
            )));
        }
    };

    let text = text.map_err(crate::Error::other)?;
    Ok(text.strip_suffix("\n...\n").or(text.strip_suffix('\n')).unwrap_or(&text).into())
}

/// A document with a line break at its end.
///
/// # Errors
/// Undefined and functions have no YAML.
pub fn dump(value: &Value, style: Style) -> Result<String, Error> {
    let mut out = Vec::new();
    let mut writer = Writer {
        emitter: Emitter::new(),
        style,
        repeated: HashMap::new(),
        anchors: 0,
        replaced: Vec::new(),
    };

    writer.find_repeated(value);
    writer.repeated.retain(|_, anchor| anchor.is_some());
    writer.emitter.set_output_string(&mut out);
    writer.emitter.set_unicode(style.unicode);
    writer.emitter.set_indent(style.indent);
    writer.emitter.set_width(style.width);
    writer.emit(Event::stream_start(Encoding::Utf8))?;
    writer.emit(Event::document_start(None, &[], !style.explicit_start))?;
    writer.node(value)?;
    writer.emit(Event::document_end(true))?;
    writer.emit(Event::stream_end())?;
    let replaced = std::mem::take(&mut writer.replaced);
    drop(writer);
    let text = String::from_utf8(out).map_err(|wrong| error(wrong.to_string()))?;
    Ok(replaced
        .into_iter()
        .fold(text, |text, c| text.replacen(STAND_IN.1, &format!("\\U{:08X}", u32::from(c)), 1)))
}

struct Writer<'a> {
    emitter: Emitter<'a>,
    style: Style,
    /// Lists and maps that occur more than once, by identity, with their anchor: empty until the
    /// first was written.
    repeated: HashMap<usize, Option<String>>,
    anchors: usize,
    /// The characters that a [`STAND_IN`] was written for, in order.
    replaced: Vec<char>,
}

impl Writer<'_> {
    fn emit(&mut self, event: Event) -> Result<(), Error> {
        self.emitter.emit(event).map_err(|wrong| error(format!("yaml: {wrong}")))
    }

    /// PyYAML gives an anchor to every list and map that occurs twice.
    fn find_repeated(&mut self, value: &Value) {
        let Some(identity) = identity(value) else { return };
        if let Some(anchor) = self.repeated.get_mut(&identity) {
            *anchor = Some(String::new());
            return;
        }

        self.repeated.insert(identity, None);
        if value.kind() == ValueKind::Map {
            pairs(value).iter().for_each(|(_, value)| self.find_repeated(value));
        } else {
            value.try_iter().into_iter().flatten().for_each(|item| self.find_repeated(&item));
        }
    }

    fn node(&mut self, value: &Value) -> Result<(), Error> {
        let mut anchor = None;
        if let Some(known) = identity(value).and_then(|identity| self.repeated.get_mut(&identity)) {
            if let Some(known) = known.clone().filter(|known| !known.is_empty()) {
                return self.emit(Event::alias(&known));
            }
            self.anchors += 1;
            anchor = Some(format!("id{:03}", self.anchors));
            known.clone_from(&anchor);
        }

        let anchor = anchor.as_deref();
        match value.kind() {
            ValueKind::Map => {
                let is_ordered = value.downcast_object_ref::<Map>().is_some_and(Map::is_ordered);
                let sorted = self.style.sort_keys && !(is_ordered && self.style.keeps_order);

                // Keys that cannot be compared stay in their order.
                let entries = if sorted {
                    sorted_pairs(value).unwrap_or_else(|_| pairs(value))
                } else {
                    pairs(value)
                };
                let brackets = self.brackets(entries.iter().flat_map(|(key, value)| [key, value]));
                let style = if brackets { MappingStyle::Flow } else { MappingStyle::Block };
                self.emit(Event::mapping_start(anchor, None, true, style))?;
                for (key, value) in &entries {
                    self.node(key)?;
                    self.node(value)?;
                }

                self.emit(Event::mapping_end())
            }
            ValueKind::Seq | ValueKind::Iterable => {
                let items: Vec<Value> = value.try_iter()?.collect();
                let style = if self.brackets(items.iter()) {
                    SequenceStyle::Flow
                } else {
                    SequenceStyle::Block
                };
                self.emit(Event::sequence_start(anchor, None, true, style))?;
                for item in &items {
                    self.node(item)?;
                }
                self.emit(Event::sequence_end())
            }
            ValueKind::String => {
                // Plain only if it would be read back as text.
                let text = value.as_str().unwrap_or_default();
                let plain = resolve(text).as_str() == Some(text)
                    && !["=", "<<"].contains(&text)
                    && !is_date(text);
                let is_wide = |c: char| c > '\u{ffff}';
                self.replaced.extend(text.chars().filter(|c| is_wide(*c)));

                let text = text.replace(is_wide, STAND_IN.0);
                self.emit(Event::scalar(
                    None,
                    Some("tag:yaml.org,2002:str"),
                    &text,
                    plain,
                    true,
                    ScalarStyle::Any,
                ))
            }
            ValueKind::None => self.plain("null"),
            ValueKind::Bool => self.plain(if value.is_true() { "true" } else { "false" }),
            ValueKind::Number => {
                // YAML 1.1 knows a float by its dot, also before an exponent.
                let text = match number(value) {
                    text if text.contains("inf") || text.contains("nan") => {
                        text.replace("inf", ".inf").replace("nan", ".nan")
                    }
                    text if !text.contains('.') => text.replace('e', ".0e"),
                    text => text,
                };
                self.plain(&text)
            }
            kind => Err(error(format!("{kind} has no YAML"))),
        }
    }

    fn plain(&mut self, text: &str) -> Result<(), Error> {
        self.emit(Event::scalar(None, None, text, true, false, ScalarStyle::Any))
    }

    fn brackets<'b>(&self, mut inside: impl Iterator<Item = &'b Value>) -> bool {
        self.style.brackets.unwrap_or_else(|| {
            inside.all(|value| {
                !matches!(value.kind(), ValueKind::Map | ValueKind::Seq | ValueKind::Iterable)
            })
        })
    }
}

/// Salt reads dates as text, but writes them in quotes: the type is still there for the emitter.
fn is_date(text: &str) -> bool {
    let part = |range: std::ops::Range<usize>, digits: bool| {
        text.get(range).is_some_and(|part| {
            part.bytes().all(|c| if digits { c.is_ascii_digit() } else { c == b'-' })
        })
    };
    let day = part(0..4, true)
        && part(4..5, false)
        && part(5..7, true)
        && part(7..8, false)
        && part(8..10, true);
    day && (text.len() == 10
        || text[10..].starts_with(['T', 't', ' ', '\t']) && text[11..].contains(':'))
}
