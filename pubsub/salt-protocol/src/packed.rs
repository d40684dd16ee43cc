//! MessagePack as Salt uses it, and its conversion to and from JSON.
//!
//! Salt sends both text and binary data with MessagePack's string type. Its receiver treats valid
//! UTF-8 as text and everything else as binary data, and so does this module. In JSON, binary data
//! is `{"__bytes__": HEX}`, the form in which native minions pass it to each other.

use crate::error::ProtocolError;
use saltern_wire::{DecodeError, Decoder};
use serde_json::{Map, Number, Value};

/// A MessagePack value.
pub type Packed = rmpv::Value;

/// The only key of a JSON object that stands for binary data.
const BYTES_KEY: &str = "__bytes__";

/// The type of the extension in which Salt sends a time.
const TIME_EXTENSION: i8 = 78;

/// Decodes exactly one value from an accepted minion, which may be as large as a return.
///
/// Fails if the value exceeds the limits of [`Decoder::RETURN`]. Like Salt, it also fails if a list
/// or a map is used as a key.
pub fn decode(bytes: &[u8]) -> Result<Packed, ProtocolError> {
    decode_within(Decoder::RETURN, bytes)
}

/// Encodes a value.
#[must_use]
pub fn encode(value: &Packed) -> Vec<u8> {
    let mut bytes = Vec::new();
    rmpv::encode::write_value(&mut bytes, value).expect("writing to a vector cannot fail");
    bytes
}

/// Returns a value that makes a minion raise an error which quotes `message`.
///
/// Salt's protocol has no reply for an error. This value is a time that Salt fails to parse.
#[must_use]
pub fn error(message: &str) -> Packed {
    Packed::Ext(TIME_EXTENSION, format!("the master refuses the request: {message}").into_bytes())
}

/// Returns a map with the given text keys, in order.
#[must_use]
pub fn map<'a>(entries: impl IntoIterator<Item = (&'a str, Packed)>) -> Packed {
    Packed::Map(entries.into_iter().map(|(key, value)| (key.into(), value)).collect())
}

/// Converts a value to JSON.
///
/// Keys become text, and the last of two equal keys wins. Numbers that JSON lacks become the texts
/// `NaN`, `inf` and `-inf`. An extension becomes its content, so a time is a text such as
/// `20260102T03:04:05.000006`.
#[must_use]
pub fn to_json(value: Packed) -> Value {
    match value {
        Packed::Nil => Value::Null,
        Packed::Boolean(boolean) => boolean.into(),
        Packed::Integer(integer) => {
            integer.as_u64().map_or_else(|| integer.as_i64().into(), Value::from)
        }
        Packed::F32(float) => float_to_json(float.into()),
        Packed::F64(float) => float_to_json(float),
        Packed::String(text) => bytes_to_json(text.into_bytes()),
        Packed::Binary(bytes) | Packed::Ext(_, bytes) => bytes_to_json(bytes),
        Packed::Array(items) => items.into_iter().map(to_json).collect(),
        Packed::Map(entries) => Value::Object(entries_to_json(entries)),
    }
}

/// Converts JSON to a value. Binary data that [`to_json`] has encoded is restored.
#[must_use]
pub fn from_json(value: &Value) -> Packed {
    match value {
        Value::Null => Packed::Nil,
        Value::Bool(boolean) => Packed::Boolean(*boolean),
        Value::Number(number) => (number.as_u64().map(Packed::from))
            .or_else(|| number.as_i64().map(Packed::from))
            .or_else(|| number.as_f64().map(Packed::from))
            .unwrap_or(Packed::Nil),
        Value::String(text) => text.as_str().into(),
        Value::Array(items) => Packed::Array(items.iter().map(from_json).collect()),
        Value::Object(entries) => match bytes_of(value) {
            Some(bytes) => Packed::Binary(bytes),
            None => map(entries.iter().map(|(key, value)| (key.as_str(), from_json(value)))),
        },
    }
}

/// Returns the exact bytes of text or binary data that [`to_json`] has converted, or `None` for
/// any other value.
#[must_use]
pub fn bytes_of(value: &Value) -> Option<Vec<u8>> {
    if let Some(text) = value.as_str() {
        return Some(text.into());
    }

    let entries = value.as_object().filter(|entries| entries.len() == 1)?;
    hex::decode(entries.get(BYTES_KEY)?.as_str()?).ok()
}

/// Decodes like [`decode`], within the limits of `decoder`.
pub(crate) fn decode_within(decoder: Decoder, mut bytes: &[u8]) -> Result<Packed, ProtocolError> {
    const INVALID: ProtocolError = ProtocolError::Malformed("it is not complete MessagePack");

    let len = decoder.check_msgpack(bytes).map_err(|error| match error {
        DecodeError::Deep(limit) => ProtocolError::TooLarge { limit, unit: "levels of nesting" },
        DecodeError::Large(limit) => ProtocolError::TooLarge { limit, unit: "bytes when decoded" },
        DecodeError::Malformed { .. } => INVALID,
    })?;
    if len < bytes.len() {
        return Err(ProtocolError::Malformed("more bytes follow its value"));
    }

    // Only `rmpv` keeps the binary data that Salt sends as strings.
    let value = rmpv::decode::read_value(&mut bytes).map_err(|_| INVALID)?;
    if has_nested_key(&value) {
        return Err(ProtocolError::Malformed("a list or a map is used as a key"));
    }
    Ok(value)
}

/// Converts the entries of a map like [`to_json`].
pub(crate) fn entries_to_json(entries: Vec<(Packed, Packed)>) -> Map<String, Value> {
    entries.into_iter().map(|(key, value)| (key_to_text(key), to_json(value))).collect()
}

fn key_to_text(key: Packed) -> String {
    if let Some(bytes) = key.as_slice() {
        return String::from_utf8_lossy(bytes).into_owned();
    }

    let key = to_json(key);
    key.as_str().map_or_else(|| key.to_string(), str::to_owned)
}

fn float_to_json(float: f64) -> Value {
    Number::from_f64(float).map_or_else(|| float.to_string().into(), Value::Number)
}

fn bytes_to_json(bytes: Vec<u8>) -> Value {
    match String::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(binary) => Value::from_iter([(BYTES_KEY, hex::encode(binary.as_bytes()))]),
    }
}

/// Returns whether a list or a map is used as a key anywhere in `value`. As text, keys inside keys
/// would double their escapes at each level.
fn has_nested_key(value: &Packed) -> bool {
    let mut items = value.as_array().into_iter().flatten();
    let mut entries = value.as_map().into_iter().flatten();
    items.any(has_nested_key)
        || entries.any(|(key, value)| key.is_array() || key.is_map() || has_nested_key(value))
}
