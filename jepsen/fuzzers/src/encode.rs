//! Turns the message of a step into MessagePack or JSON, without the product's encoders.
//!
//! A text such as `$job` is a *name*, and stands for a value that differs between runs. A map with
//! one of these keys is a *directive*, and stands for something that a line of JSON cannot hold:
//!
//! | directive | meaning |
//! |---|---|
//! | `{"$bytes": HEX}` | a byte string |
//! | `{"$raw": HEX}` | these bytes, in place of an encoded value |
//! | `{"$repeat": [N, TEXT]}` | the text, N times |
//! | `{"$nest": [N, VALUE]}` | the value inside of N lists |
//! | `{"$packed": VALUE}` | a byte string that holds the encoded value |
//! | `{"$damage": [N, VALUE]}` | the encoded value, of which N selects a byte and its new value |
//!
//! An unknown name and a malformed directive are ordinary data.

use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The largest count in a directive. It exceeds the limits of most fields, and any depth.
const COUNT_MAX: u64 = 70_000;

/// The size of a message, in bytes, from which directives are no longer expanded.
const EXPANDED_BYTES_MAX: usize = 1024 * 1024;

/// The values of the names, without their `$`.
pub(crate) type Names = BTreeMap<String, Value>;

/// The encoding of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    MessagePack,
    Json,
}

/// Returns `message` with its names replaced by their values.
pub(crate) fn resolve(message: &Value, names: &Names) -> Value {
    match message {
        Value::String(text) => {
            text.strip_prefix('$').and_then(|name| names.get(name)).unwrap_or(message).clone()
        }
        Value::Array(items) => items.iter().map(|item| resolve(item, names)).collect(),
        Value::Object(map) => {
            let resolve_key = |key: &String| text(&resolve(&key.as_str().into(), names));
            map.iter().map(|(key, value)| (resolve_key(key), resolve(value, names))).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => message.clone(),
    }
}

/// Encodes `message`, and expands its directives.
pub(crate) fn encode(message: &Value, format: Format) -> Vec<u8> {
    let mut encoder = Encoder { format, out: Vec::new() };
    encoder.write(message);
    encoder.out
}

/// Returns `value` as a text for a URL or a header.
pub(crate) fn text(value: &Value) -> String {
    let encoded = String::from_utf8_lossy(&encode(value, Format::Json)).into_owned();
    match encoded.parse() {
        Ok(Value::String(text)) => text,
        _ => encoded,
    }
}

/// Returns the directive for the byte string `bytes`.
pub(crate) fn bytes(bytes: &[u8]) -> Value {
    json!({"$bytes": hex::encode(bytes)})
}

/// Returns the byte string for which `value` is the directive, if it is one.
pub(crate) fn bytes_of(value: &Value) -> Option<Vec<u8>> {
    hex::decode(value.get("$bytes")?.as_str()?).ok()
}

/// Decodes MessagePack into a message that encodes like it. Fails if `packed` is malformed.
pub(crate) fn decode(mut packed: &[u8]) -> anyhow::Result<Value> {
    Ok(to_message(rmpv::decode::read_value(&mut packed)?))
}

fn to_message(value: rmpv::Value) -> Value {
    match value {
        rmpv::Value::Nil | rmpv::Value::Ext(..) => Value::Null,
        rmpv::Value::Boolean(flag) => flag.into(),
        rmpv::Value::Integer(number) => {
            number.as_u64().map_or_else(|| number.as_i64().into(), Value::from)
        }
        rmpv::Value::F32(number) => number.into(),
        rmpv::Value::F64(number) => number.into(),
        rmpv::Value::String(text) => String::from_utf8_lossy(text.as_bytes()).into(),
        rmpv::Value::Binary(binary) => bytes(&binary),
        rmpv::Value::Array(items) => items.into_iter().map(to_message).collect(),
        rmpv::Value::Map(entries) => {
            let convert = |(key, value)| (text(&to_message(key)), to_message(value));
            entries.into_iter().map(convert).collect()
        }
    }
}

struct Encoder {
    format: Format,
    out: Vec<u8>,
}

impl Encoder {
    fn write(&mut self, value: &Value) {
        match value {
            Value::Null => self.write_scalar(value, rmpv::Value::Nil),
            Value::Bool(flag) => self.write_scalar(value, (*flag).into()),
            Value::String(text) => self.write_scalar(value, text.as_str().into()),
            Value::Number(number) => {
                let integer = number.as_u64().map(Into::into).or(number.as_i64().map(Into::into));
                let float = rmpv::Value::F64(number.as_f64().unwrap_or_default());
                self.write_scalar(value, integer.unwrap_or(float));
            }
            Value::Array(items) => {
                self.write_header(b"[", 0x90, 0xdd, items.len());
                for (index, item) in items.iter().enumerate() {
                    self.punctuate(if index == 0 { b"" } else { b"," });
                    self.write(item);
                }
                self.punctuate(b"]");
            }
            Value::Object(map) => {
                if let Some((key, argument)) = map.iter().next()
                    && map.len() == 1
                    && self.out.len() < EXPANDED_BYTES_MAX
                    && self.write_directive(key, argument).is_some()
                {
                    return;
                }

                self.write_header(b"{", 0x80, 0xdf, map.len());
                for (index, (key, item)) in map.iter().enumerate() {
                    self.punctuate(if index == 0 { b"" } else { b"," });
                    self.write(&key.as_str().into());
                    self.punctuate(b":");
                    self.write(item);
                }
                self.punctuate(b"}");
            }
        }
    }

    /// Expands a directive. Writes nothing and returns `None` if this is not a valid one.
    fn write_directive(&mut self, key: &str, argument: &Value) -> Option<()> {
        let count = || usize::try_from(argument[0].as_u64()?.min(COUNT_MAX)).ok();
        match key {
            "$raw" => self.out.extend(hex::decode(argument.as_str()?).ok()?),
            "$bytes" => self.write_scalar(argument, hex::decode(argument.as_str()?).ok()?.into()),
            "$packed" => self.write(&bytes(&encode(argument, self.format))),
            "$repeat" => {
                let text = argument[1].as_str()?;
                let count = count()?.min(EXPANDED_BYTES_MAX / text.len().max(1));
                self.write(&text.repeat(count).into());
            }
            "$nest" => {
                let depth = count()?;
                (0..depth).for_each(|_| self.write_header(b"[", 0x90, 0xdd, 1));
                self.write(&argument[1]);
                (0..depth).for_each(|_| self.punctuate(b"]"));
            }
            "$damage" => {
                let choice = count()?;
                let start = self.out.len();
                self.write(&argument[1]);

                let len = self.out.len() - start;
                if let Some(byte) = self.out.get_mut(start + (choice >> 8) % len.max(1)) {
                    *byte = choice.to_le_bytes()[0];
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn write_scalar(&mut self, as_json: &Value, as_packed: rmpv::Value) {
        match self.format {
            Format::Json => self.out.extend(as_json.to_string().into_bytes()),
            Format::MessagePack => rmpv::encode::write_value(&mut self.out, &as_packed)
                .expect("a vector takes every write"),
        }
    }

    /// Begins a list or a map. MessagePack has a `short` and a `long` marker for each.
    fn write_header(&mut self, bracket: &[u8], short: u8, long: u8, len: usize) {
        match (self.format, u8::try_from(len)) {
            (Format::Json, _) => self.out.extend(bracket),
            (Format::MessagePack, Ok(len @ ..16)) => self.out.push(short | len),
            (Format::MessagePack, _) => {
                self.out.push(long);
                self.out.extend(u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());
            }
        }
    }

    fn punctuate(&mut self, mark: &[u8]) {
        if self.format == Format::Json {
            self.out.extend(mark);
        }
    }
}
