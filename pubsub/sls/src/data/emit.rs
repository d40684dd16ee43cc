//! Writes data as YAML, in the way that Salt's `yaml` filter and `file.serialize` do.
//!
//! One different line in a managed file restarts a service, so the text must be identical to stock
//! Salt's, including its quoting. The emitter of libyaml does the layout. This module makes the
//! decisions that PyYAML makes before it calls libyaml: types, quoting, key order, flow style and
//! anchors.

use super::python::{JsonStyle, format_number, json_dumps, sorted_pairs};
use super::values::{Map, identity, listed_pairs, pairs, template_error};
use super::yaml::resolve_scalar;
use libyaml_safer::{Emitter, Encoding, Event, MappingStyle, ScalarStyle, SequenceStyle};
use minijinja::Error;
use minijinja::value::{Value, ValueKind};
use std::collections::HashMap;

/// A placeholder for characters above U+FFFF, as it is passed to the emitter and as the emitter
/// escapes it.
///
/// libyaml escapes such characters, but its Rust port does not. The placeholder's escaped form has
/// the same width as the correct escape, so lines break at the same places. It is replaced after
/// the document has been written.
const WIDE_CHAR_PLACEHOLDER: (&str, &str) = ("\u{fffe}\u{1}", r"\uFFFE\x01");

/// The names of the serializers that can write any value. [`serialize`] also supports
/// `configparser`, which writes only sections of options.
pub const SERIALIZERS: [&str; 2] = ["yaml", "json"];

/// The options for writing YAML. The defaults are those of PyYAML.
#[derive(Clone, Copy)]
pub struct YamlStyle {
    /// Whether lists and maps are written in flow style, with brackets. `None` uses flow style only
    /// for those that contain nothing but scalars.
    pub flow_style: Option<bool>,
    /// Whether map keys are sorted. `keeps_order` can exempt maps from pillar or SLS data.
    pub sort_keys: bool,
    /// Whether maps that are marked as ordered (pillar and SLS data) keep their order even if
    /// `sort_keys` is set. This is true for Salt's filters, and false for its serializer.
    pub keeps_order: bool,
    /// The number of spaces for each level of indentation.
    pub indent: i32,
    /// The column after which a long line is broken at the next space.
    pub width: i32,
    /// Whether non-ASCII characters are written literally instead of escaped.
    pub unicode: bool,
    /// Whether the document begins with `---`.
    pub explicit_start: bool,
    /// The style of all scalars. `Any` chooses the plainest style that fits each one.
    pub scalar_style: ScalarStyle,
}

impl Default for YamlStyle {
    fn default() -> Self {
        Self {
            flow_style: None,
            sort_keys: true,
            keeps_order: true,
            indent: 2,
            width: 80,
            unicode: true,
            explicit_start: false,
            scalar_style: ScalarStyle::Any,
        }
    }
}

impl YamlStyle {
    /// Creates a style from keyword arguments of PyYAML's `dump`.
    ///
    /// Fails if an option is not supported. The error names that option.
    pub fn from_options(options: &saltern_wire::Map) -> Result<Self, crate::Error> {
        let mut style = Self::default();
        for (name, value) in options {
            let number = value.as_i64().and_then(|number| i32::try_from(number).ok());
            match name.as_str() {
                "default_flow_style" => style.flow_style = value.as_bool(),
                "sort_keys" => style.sort_keys = value == true,
                "allow_unicode" => style.unicode = value == true,
                "explicit_start" => style.explicit_start = value == true,
                "default_style" => {
                    style.scalar_style = match value.as_str() {
                        Some("'") => ScalarStyle::SingleQuoted,
                        Some("\"") => ScalarStyle::DoubleQuoted,
                        Some("|") => ScalarStyle::Literal,
                        Some(">") => ScalarStyle::Folded,
                        _ => ScalarStyle::Any,
                    }
                }
                "indent" => style.indent = number.unwrap_or(style.indent),
                "width" => style.width = number.unwrap_or(style.width),
                _ => {
                    return Err(crate::Error::other(format!(
                        "the option '{name}' of the YAML serializer is not supported; remove it"
                    )));
                }
            }
        }

        Ok(style)
    }
}

/// Serializes `value` as Salt's serializer `yaml`, `json` or `configparser` does with these
/// `options`. YAML and JSON have no final line break.
///
/// Fails if the serializer or an option is not supported, or if `value` cannot be represented in
/// the format.
pub fn serialize(
    serializer: &str,
    value: &Value,
    options: &saltern_wire::Map,
) -> Result<String, crate::Error> {
    let text = match serializer {
        "yaml" => {
            // Unlike the `yaml` filter, the serializer escapes non-ASCII characters by default and
            // sorts ordered maps too.
            let unicode = options.get("allow_unicode").is_some_and(|allowed| allowed == true);
            dump(
                value,
                YamlStyle { unicode, keeps_order: false, ..YamlStyle::from_options(options)? },
            )
        }
        "json" => {
            let mut style = JsonStyle::default();
            for (name, value) in options {
                match name.as_str() {
                    "sort_keys" => style.sort_keys = value == true,
                    "ensure_ascii" => style.ascii = value == true,
                    "indent" => style.indent = value.as_u64().map(|indent| indent as usize),
                    // These separators are Python's default when there is an indent.
                    "separators"
                        if *value == serde_json::json!([",", ": "])
                            && options.contains_key("indent") => {}
                    _ => {
                        return Err(crate::Error::other(format!(
                            "the option '{name}' of the JSON serializer is not supported; remove \
                             it"
                        )));
                    }
                }
            }

            json_dumps(value, style)
        }
        "configparser" => return super::configparser::serialize(value, options),
        other => {
            return Err(crate::Error::other(format!(
                "the serializer '{other}' is not built in; the supported serializers are {} and \
                 configparser",
                SERIALIZERS.join(", ")
            )));
        }
    };

    // Strip the final line break, and the document end marker that may follow a plain scalar.
    let text = text.map_err(crate::Error::other)?;
    Ok(text.strip_suffix("\n...\n").or(text.strip_suffix('\n')).unwrap_or(&text).into())
}

/// Writes `value` as a YAML document that ends with a line break.
///
/// Fails if `value` contains something that YAML cannot represent, such as an undefined value or a
/// function.
pub fn dump(value: &Value, style: YamlStyle) -> Result<String, Error> {
    let mut out = Vec::new();
    let mut writer = YamlWriter {
        emitter: Emitter::new(),
        style,
        repeated: HashMap::new(),
        anchor_count: 0,
        replaced: Vec::new(),
    };

    // Find the lists and maps that occur more than once, because they need anchors. The entry of a
    // value that occurs only once is `None`.
    writer.find_repeated(value);
    writer.repeated.retain(|_, anchor| anchor.is_some());

    // Write the document.
    writer.emitter.set_output_string(&mut out);
    writer.emitter.set_unicode(style.unicode);
    writer.emitter.set_indent(style.indent);
    writer.emitter.set_width(style.width);
    writer.emit(Event::stream_start(Encoding::Utf8))?;
    let implicit_start = !style.explicit_start;
    writer.emit(Event::document_start(None, &[], implicit_start))?;
    writer.write_node(value)?;
    let implicit_end = true;
    writer.emit(Event::document_end(implicit_end))?;
    writer.emit(Event::stream_end())?;

    // The emitter was given a placeholder for each character above U+FFFF. Replace the
    // placeholder's escaped form with the escape that libyaml writes for the original character.
    let replaced = std::mem::take(&mut writer.replaced);
    drop(writer);
    let mut text = String::from_utf8(out).map_err(|cause| template_error(cause.to_string()))?;
    for character in replaced {
        text =
            text.replacen(WIDE_CHAR_PLACEHOLDER.1, &format!("\\U{:08X}", u32::from(character)), 1);
    }
    Ok(text)
}

/// A writer that turns values into events for libyaml's emitter.
struct YamlWriter<'a> {
    emitter: Emitter<'a>,
    style: YamlStyle,
    /// The anchors of the lists and maps that occur more than once, by object identity. An anchor
    /// is empty until its first occurrence has been written. During the search for repeats, `None`
    /// marks an object that was seen only once.
    repeated: HashMap<usize, Option<String>>,
    /// The number of anchors written so far.
    anchor_count: usize,
    /// The characters that were replaced by a placeholder, in the order of the output.
    replaced: Vec<char>,
}

impl YamlWriter<'_> {
    fn emit(&mut self, event: Event) -> Result<(), Error> {
        self.emitter
            .emit(event)
            .map_err(|cause| template_error(format!("cannot serialize the value as YAML: {cause}")))
    }

    /// Records the lists and maps that occur more than once in `value`. PyYAML gives each of them
    /// an anchor.
    fn find_repeated(&mut self, value: &Value) {
        let Some(identity) = identity(value) else { return };
        if let Some(anchor) = self.repeated.get_mut(&identity) {
            *anchor = Some(String::new());
            return;
        }

        self.repeated.insert(identity, None);
        if value.kind() == ValueKind::Map {
            for (_, entry) in &pairs(value) {
                self.find_repeated(entry);
            }
        } else {
            for item in value.try_iter().into_iter().flatten() {
                self.find_repeated(&item);
            }
        }
    }

    /// Writes `value` and everything nested in it as a YAML node. Fails for values that YAML cannot
    /// represent.
    fn write_node(&mut self, value: &Value) -> Result<(), Error> {
        // A repeated list or map gets an anchor the first time, and is written as an alias after
        // that. Its entry in `repeated` is an empty string until it has an anchor.
        let mut anchor = None;
        if let Some(assigned_anchor) =
            identity(value).and_then(|identity| self.repeated.get_mut(&identity))
        {
            if let Some(assigned_anchor) =
                assigned_anchor.clone().filter(|assigned_anchor| !assigned_anchor.is_empty())
            {
                return self.emit(Event::alias(&assigned_anchor));
            }
            self.anchor_count += 1;
            anchor = Some(format!("id{:03}", self.anchor_count));
            assigned_anchor.clone_from(&anchor);
        }

        let anchor = anchor.as_deref();

        // Type tags such as `!!map` are left out, because a reader can infer them.
        let implicit_tag = true;
        match value.kind() {
            ValueKind::Map => {
                let is_ordered = value.downcast_object_ref::<Map>().is_some_and(Map::is_ordered);
                let sorted = self.style.sort_keys && !(is_ordered && self.style.keeps_order);

                // If the keys cannot be compared with each other, they keep their order.
                let entries = if sorted {
                    sorted_pairs(value).unwrap_or_else(|_| listed_pairs(value))
                } else {
                    listed_pairs(value)
                };
                let is_flow =
                    self.uses_flow_style(entries.iter().flat_map(|(key, value)| [key, value]));
                let style = if is_flow { MappingStyle::Flow } else { MappingStyle::Block };
                self.emit(Event::mapping_start(anchor, None, implicit_tag, style))?;
                for (key, value) in &entries {
                    self.write_node(key)?;
                    self.write_node(value)?;
                }

                self.emit(Event::mapping_end())
            }
            ValueKind::Seq | ValueKind::Iterable => {
                let items: Vec<Value> = value.try_iter()?.collect();
                let style = if self.uses_flow_style(items.iter()) {
                    SequenceStyle::Flow
                } else {
                    SequenceStyle::Block
                };
                self.emit(Event::sequence_start(anchor, None, implicit_tag, style))?;
                for item in &items {
                    self.write_node(item)?;
                }
                self.emit(Event::sequence_end())
            }
            ValueKind::String => {
                // A string may go without quotes only if it would be read back as the same string.
                let text = value.as_str().unwrap_or_default();
                let plain = resolve_scalar(text).as_str() == Some(text)
                    && !["=", "<<"].contains(&text)
                    && !is_date(text);

                // Replace characters above U+FFFF with a placeholder, which `dump` later turns into
                // libyaml's escape.
                let is_wide = |c: char| c > '\u{ffff}';
                self.replaced.extend(text.chars().filter(|c| is_wide(*c)));

                let text = text.replace(is_wide, WIDE_CHAR_PLACEHOLDER.0);
                self.emit(Event::scalar(
                    None,
                    Some("tag:yaml.org,2002:str"),
                    &text,
                    plain,
                    implicit_tag,
                    self.style.scalar_style,
                ))
            }
            ValueKind::None => self.write_plain("null"),
            ValueKind::Bool => self.write_plain(if value.is_true() { "true" } else { "false" }),
            ValueKind::Number => {
                // YAML 1.1 recognizes a float by its dot, so one is needed even before an exponent.
                let text = match format_number(value) {
                    text if text.contains("inf") || text.contains("nan") => {
                        text.replace("inf", ".inf").replace("nan", ".nan")
                    }
                    text if !text.contains('.') => text.replace('e', ".0e"),
                    text => text,
                };
                self.write_plain(&text)
            }
            kind => Err(template_error(format!("cannot serialize a value of type {kind} as YAML"))),
        }
    }

    /// Writes `text` as a scalar that is not a string. It has no quotes or tag, unless a scalar
    /// style is set.
    fn write_plain(&mut self, text: &str) -> Result<(), Error> {
        self.emit(Event::scalar(None, None, text, true, false, self.style.scalar_style))
    }

    /// Returns whether a list or map with these `children` is written in flow style.
    fn uses_flow_style<'b>(&self, mut children: impl Iterator<Item = &'b Value>) -> bool {
        self.style.flow_style.unwrap_or_else(|| {
            children.all(|value| {
                self.style.scalar_style == ScalarStyle::Any
                    && !matches!(
                        value.kind(),
                        ValueKind::Map | ValueKind::Seq | ValueKind::Iterable
                    )
            })
        })
    }
}

/// Returns whether `text` looks like a YAML date or timestamp.
///
/// Salt reads dates as strings, but PyYAML's emitter still recognizes the timestamp type and
/// therefore quotes them.
fn is_date(text: &str) -> bool {
    let part = |range: std::ops::Range<usize>, digits: bool| {
        text.get(range).is_some_and(|part| {
            part.bytes().all(|c| if digits { c.is_ascii_digit() } else { c == b'-' })
        })
    };
    let starts_with_date = part(0..4, true)
        && part(4..5, false)
        && part(5..7, true)
        && part(7..8, false)
        && part(8..10, true);
    starts_with_date
        && (text.len() == 10
            || text[10..].starts_with(['T', 't', ' ', '\t']) && text[11..].contains(':'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::from_json;
    use serde_json::json;

    #[test]
    fn default_style_applies_to_every_scalar() {
        let options = saltern_wire::Map::from_iter([("default_style".into(), json!("|"))]);
        let data = from_json(&json!({"a": "x\ny\n", "b": 1}), false);
        let text = serialize("yaml", &data, &options).expect("valid data");
        assert_eq!(text, "\"a\": |\n  x\n  y\n\"b\": ! |-\n  1");
    }
}
