//! Reads and writes the INI format of Python's `configparser`, which is Salt's serializer of the
//! same name.
//!
//! The data is a map of sections, each of which is a map of options. Option names are converted to
//! lower case, and values are text. The section `DEFAULT` supplies values to all other sections.

use super::{Value, ValueKind, from_json, map_of, pairs, python_str};
use crate::Error;
use indexmap::IndexMap;

/// The name of the section whose options every other section inherits.
const DEFAULT_SECTION: &str = "DEFAULT";

/// The greatest depth of `%(name)s` references, as in Python. It ends a cycle of references.
const REFERENCE_DEPTH_MAX: usize = 10;

/// The greatest number of references that are resolved for one file. Without a limit, a small file
/// with nested references could fill the memory.
const REFERENCES_MAX: usize = 10_000;

/// The options of one section, by name.
type Section = IndexMap<String, String>;

/// A piece of an option's value.
enum Piece<'a> {
    Text(&'a str),
    /// The name in a `%(name)s`.
    Reference(&'a str),
}

/// Writes `data` in the INI format. Each section is followed by an empty line.
///
/// Fails if `data` is not a map of maps, if a value is none or has a stray `%`, or if `options` has
/// another key than `defaults`.
pub(super) fn serialize(data: &Value, options: &saltern_wire::Map) -> Result<String, Error> {
    let mut sections = IndexMap::from([(DEFAULT_SECTION.to_owned(), defaults(options)?)]);
    for (name, section) in map_entries(data)? {
        sections.entry(python_str(&name)).or_default().extend(to_section(&section)?);
    }

    let mut text = String::new();
    for (name, section) in &sections {
        if name == DEFAULT_SECTION && section.is_empty() {
            continue;
        }

        text += &format!("[{name}]\n");
        for (option, value) in section {
            split_references(option, value)?;
            text += &format!("{option} = {}\n", value.replace('\n', "\n\t"));
        }
        text.push('\n');
    }
    Ok(text)
}

/// Parses `text` into a map of sections. Each section includes the defaults, and references are
/// replaced with their values.
///
/// Fails if `text` is malformed, if a reference cannot be resolved, or if `options` has another key
/// than `defaults`.
pub(crate) fn deserialize(text: &str, options: &saltern_wire::Map) -> Result<Value, Error> {
    let mut sections = parse(text)?;
    let mut inherited = defaults(options)?;
    inherited.extend(sections.shift_remove(DEFAULT_SECTION).unwrap_or_default());

    let mut references_left = REFERENCES_MAX;
    let mut data = Vec::new();
    for (name, own) in sections {
        let mut section = inherited.clone();
        section.extend(own);

        let mut values = Vec::new();
        for option in section.keys() {
            let value = resolve(&section, option, REFERENCE_DEPTH_MAX, &mut references_left)?;
            values.push((option.as_str(), Value::from(value)));
        }
        data.push((name, map_of(values)));
    }
    Ok(map_of(data))
}

/// Splits `text` into sections and options, without resolving references.
fn parse(text: &str) -> Result<IndexMap<String, Section>, Error> {
    let mut sections: IndexMap<String, Section> = IndexMap::new();

    // The indentation of the last option. A line that is indented further continues its value.
    let mut option_indent = None;
    for (number, line) in (1..).zip(text.lines()) {
        let malformed = || {
            Error::other(format!(
                "line {number} is not a new section or a new option of a section; correct the INI \
                 file"
            ))
        };
        let content = line.trim();
        let indent = line.len() - line.trim_start().len();
        if content.starts_with(['#', ';']) {
            continue;
        }

        if content.is_empty() || option_indent.is_some_and(|first| indent > first) {
            let last = sections.last_mut().and_then(|(_, section)| section.last_mut());
            if let Some((_, value)) = last {
                value.extend(["\n", content]);
            }
        } else if let Some((name, _)) =
            content.strip_prefix('[').and_then(|rest| rest.rsplit_once(']'))
        {
            option_indent = None;
            if sections.insert(name.into(), Section::new()).is_some() {
                return Err(malformed());
            }
        } else {
            option_indent = Some(indent);
            let (option, value) = content.split_once(['=', ':']).ok_or_else(malformed)?;
            let (_, section) = sections.last_mut().ok_or_else(malformed)?;
            if section.insert(option.trim().to_lowercase(), value.trim().into()).is_some() {
                return Err(malformed());
            }
        }
    }

    for value in sections.values_mut().flat_map(IndexMap::values_mut) {
        value.truncate(value.trim_end().len());
    }
    Ok(sections)
}

/// Returns the value of `option`, with its references resolved up to `depth` levels deep.
fn resolve(
    section: &Section,
    option: &str,
    depth: usize,
    references_left: &mut usize,
) -> Result<String, Error> {
    let value = section.get(option).filter(|_| depth > 0 && *references_left > 0);
    let value = value.ok_or_else(|| {
        Error::other(format!(
            "cannot resolve %({option})s; define that option, and avoid circular or deeply nested \
             references"
        ))
    })?;

    let mut resolved = String::new();
    for piece in split_references(option, value)? {
        match piece {
            Piece::Text(text) => resolved += text,
            Piece::Reference(name) => {
                *references_left = references_left.saturating_sub(1);
                resolved += &resolve(section, &name.to_lowercase(), depth - 1, references_left)?;
            }
        }
    }
    Ok(resolved)
}

/// Splits the `value` of `option` into text and references. `%%` stands for a percent sign.
fn split_references<'a>(option: &str, mut value: &'a str) -> Result<Vec<Piece<'a>>, Error> {
    let mut pieces = Vec::new();
    while let Some((text, rest)) = value.split_once('%') {
        pieces.push(Piece::Text(text));
        if let Some(rest) = rest.strip_prefix('%') {
            pieces.push(Piece::Text("%"));
            value = rest;
        } else if let Some((name, rest)) =
            rest.strip_prefix('(').and_then(|rest| rest.split_once(")s"))
        {
            pieces.push(Piece::Reference(name));
            value = rest;
        } else {
            return Err(Error::other(format!(
                "the value of '{option}' has a stray percent sign; write it as %%"
            )));
        }
    }

    pieces.push(Piece::Text(value));
    Ok(pieces)
}

/// Returns the section in the serializer's option `defaults`. Fails if there is any other option.
fn defaults(options: &saltern_wire::Map) -> Result<Section, Error> {
    if let Some(name) = options.keys().find(|name| *name != "defaults") {
        return Err(Error::other(format!(
            "the option '{name}' of the configparser serializer is not supported; remove it"
        )));
    }
    options.get("defaults").map_or(Ok(Section::new()), |json| to_section(&from_json(json, false)))
}

/// Converts a map of options to their names and values as text.
fn to_section(map: &Value) -> Result<Section, Error> {
    let option = |(name, value): (Value, Value)| {
        if value.is_none() {
            return Err(wrong_shape());
        }
        Ok((python_str(&name).to_lowercase(), python_str(&value)))
    };
    map_entries(map)?.into_iter().map(option).collect()
}

fn map_entries(map: &Value) -> Result<Vec<(Value, Value)>, Error> {
    if map.kind() == ValueKind::Map { Ok(pairs(map)) } else { Err(wrong_shape()) }
}

fn wrong_shape() -> Error {
    Error::other(
        "configparser needs a mapping of sections, each of which maps options to values that are \
         not null",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::to_json;
    use serde_json::json;

    fn options(json: &saltern_wire::Value) -> saltern_wire::Map {
        json.as_object().expect("a mapping").clone()
    }

    #[test]
    fn data_is_written_as_python_writes_it() {
        let data = from_json(&json!({"b": {"Key": "x\ny", "on": true}, "a": {}}), false);
        let text = serialize(&data, &options(&json!({"defaults": {"d": 1}}))).expect("valid data");
        assert_eq!(text, "[DEFAULT]\nd = 1\n\n[b]\nkey = x\n\ty\non = True\n\n[a]\n\n");
    }

    #[test]
    fn sections_inherit_defaults_and_resolve_references() {
        let text = "[DEFAULT]\nd: 1\n# note\n[a]\nKey = %(x)s%%\n  more\n\n";
        let data = deserialize(text, &options(&json!({"defaults": {"x": "y"}}))).expect("valid");
        assert_eq!(to_json(&data), json!({"a": {"x": "y", "d": "1", "key": "y%\nmore"}}));
    }

    #[test]
    fn mistakes_are_reported() {
        let none = saltern_wire::Map::new();
        let data = from_json(&json!({"a": 1}), false);
        for (error, expected) in [
            (deserialize("a = 1", &none).err(), "line 1 is not a new section or a new option"),
            (deserialize("[a]\nb = %(b)s", &none).err(), "avoid circular or deeply nested"),
            (deserialize("[a]\nb = 5%", &none).err(), "has a stray percent sign"),
            (serialize(&data, &none).err(), "configparser needs a mapping of sections"),
            (
                serialize(&data, &options(&json!({"strict": true}))).err(),
                "of the configparser serializer is not supported",
            ),
        ] {
            let error = error.expect(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
