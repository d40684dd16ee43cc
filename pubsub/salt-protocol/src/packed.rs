//! MessagePack as Salt uses it, and its conversion to and from JSON.
//!
//! Salt sends both text and binary data with MessagePack's string type. Its receiver treats valid
//! UTF-8 as text and everything else as binary data, and so does this module. In JSON, binary data
//! is `{"__bytes__": HEX}`, the form in which native minions pass it to each other.

use crate::error::ProtocolError;
use serde_json::{Map, Number, Value};

/// A MessagePack value.
pub type Packed = rmpv::Value;

/// The maximum number of nested lists and maps. Conversions are recursive. The limit leaves room
/// for the deepest return that a master stores, inside the maps of a request.
pub const DEPTH_MAX: usize = 100;

/// The maximum number of values in a message, including the keys of maps. One byte of input can
/// become over a hundred bytes of memory, so a limit on the length alone is too weak. The return of
/// a state run has about 25 values for each state.
pub const VALUES_MAX: usize = 1_000_000;

/// The only key of a JSON object that stands for binary data.
const BYTES_KEY: &str = "__bytes__";

const TRUNCATED: ProtocolError = ProtocolError::Malformed("it ends in the middle of a value");

/// Decodes exactly one value, in time and memory proportional to the length of `bytes`.
///
/// Fails if the value exceeds [`DEPTH_MAX`] or [`VALUES_MAX`]. Like Salt, it also fails if a list
/// or a map is used as a key.
pub fn decode(bytes: &[u8]) -> Result<Packed, ProtocolError> {
    decode_at_most(bytes, VALUES_MAX)
}

/// Encodes a value.
#[must_use]
pub fn encode(value: &Packed) -> Vec<u8> {
    let mut bytes = Vec::new();
    rmpv::encode::write_value(&mut bytes, value).expect("writing to a vector cannot fail");
    bytes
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

/// Decodes like [`decode`], with another limit on the number of values.
pub(crate) fn decode_at_most(bytes: &[u8], values_max: usize) -> Result<Packed, ProtocolError> {
    let mut decoder = Decoder { rest: bytes, input_bytes: bytes.len(), values: 1, values_max };
    let value = decoder.value(0)?;
    if !decoder.rest.is_empty() {
        return Err(ProtocolError::Malformed("more bytes follow its value"));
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

/// A decoder for lists and maps. It leaves all other values to `rmpv`, which cannot count values.
struct Decoder<'a> {
    rest: &'a [u8],
    input_bytes: usize,
    /// The number of values that the input has announced so far.
    values: usize,
    values_max: usize,
}

impl Decoder<'_> {
    /// Reads a value that is inside `depth` lists and maps.
    fn value(&mut self, depth: usize) -> Result<Packed, ProtocolError> {
        // The markers are those of the MessagePack specification.
        match self.rest.first().ok_or(TRUNCATED)? {
            0x90..=0x9f => self.list(0, depth),
            0xdc => self.list(2, depth),
            0xdd => self.list(4, depth),
            0x80..=0x8f => self.map(0, depth),
            0xde => self.map(2, depth),
            0xdf => self.map(4, depth),
            0xc1 => Err(ProtocolError::Malformed("it is not MessagePack")),
            _ => rmpv::decode::read_value(&mut self.rest).map_err(|_| TRUNCATED),
        }
    }

    fn list(&mut self, length_bytes: usize, depth: usize) -> Result<Packed, ProtocolError> {
        let length = self.length(length_bytes)?;
        self.reserve(length, depth)?;

        let mut items = Vec::with_capacity(length);
        for _ in 0..length {
            items.push(self.value(depth + 1)?);
        }
        Ok(Packed::Array(items))
    }

    fn map(&mut self, length_bytes: usize, depth: usize) -> Result<Packed, ProtocolError> {
        let length = self.length(length_bytes)?;
        self.reserve(length.saturating_mul(2), depth)?;

        let mut entries = Vec::with_capacity(length);
        for _ in 0..length {
            // As text, keys inside keys would double their escapes at each level.
            let key = self.value(depth + 1)?;
            if key.is_array() || key.is_map() {
                return Err(ProtocolError::Malformed("a list or a map is used as a key"));
            }
            entries.push((key, self.value(depth + 1)?));
        }
        Ok(Packed::Map(entries))
    }

    /// Reads a marker and the length after it. If `length_bytes` is 0, the marker holds the length.
    fn length(&mut self, length_bytes: usize) -> Result<usize, ProtocolError> {
        let header = self.rest.split_off(..=length_bytes).ok_or(TRUNCATED)?;
        if let [marker] = header {
            return Ok(usize::from(marker & 0x0f));
        }
        Ok(header[1..].iter().fold(0, |length, byte| (length << 8) | usize::from(*byte)))
    }

    /// Checks the limits for a list or a map of `count` values, before its memory is allocated.
    fn reserve(&mut self, count: usize, depth: usize) -> Result<(), ProtocolError> {
        if depth >= DEPTH_MAX {
            return Err(ProtocolError::TooLarge { limit: DEPTH_MAX, unit: "levels of nesting" });
        }

        // Each value takes at least one byte.
        self.values = self.values.saturating_add(count);
        if self.values > self.input_bytes {
            return Err(TRUNCATED);
        }
        if self.values > self.values_max {
            return Err(ProtocolError::TooLarge { limit: self.values_max, unit: "values" });
        }
        Ok(())
    }
}
