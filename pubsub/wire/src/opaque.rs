//! Free-form values in their encoded form, as the log and the tables hold them (ADR 109).
//!
//! A minion, a webhook or a caller chooses what is in a return, an event or a grain. If commands
//! and rows embedded such values, one value that does not decode would make the whole command or
//! row unreadable, on every master. An [`Opaque`] is a byte string instead, so whatever contains it
//! always decodes. Only a reader that needs the value decodes it, and only that read can fail.
//!
//! The state machine may copy, measure, compare and combine opaque values, but never decodes them.
//! Every function that does has `decode_opaque` in its name, for which a tidy test searches.

use crate::codec::{CodecError, Encoded, decode, encode, encode_as};
use crate::testing::planted::{self, Planted};
use crate::{Map, Value};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

/// The text that a reader gets in place of a value that cannot be decoded.
pub const UNREADABLE: &str = "(unreadable value)";

/// The MessagePack marker of a map whose length follows in four bytes.
const MAP_32: u8 = 0xdf;

/// The encoding of a `T`, which has not been checked. Two are equal if their bytes are.
///
/// In JSON it appears as the value itself, so that types of the API can contain it.
#[derive(Clone, PartialEq)]
pub struct Opaque<T = Value> {
    bytes: Vec<u8>,
    content: PhantomData<fn() -> T>,
}

impl Encoded for Value {
    const KIND: u8 = 164;
}

impl<T: Encoded> Opaque<T> {
    /// Encodes `value`.
    pub fn new(value: &T) -> Self {
        Self::from_bytes(encode(value))
    }

    /// Takes `bytes` as the encoding of a `T`, without looking at them.
    pub fn from_bytes(bytes: Vec<u8>) -> Self {
        Self { bytes, content: PhantomData }
    }

    /// Returns the encoding.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the length of the encoding, in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Decodes the value.
    ///
    /// Fails if the bytes are malformed or exceed a limit of the decoder. That never means that a
    /// disk is damaged.
    pub fn decode_opaque(&self) -> Result<T, CodecError> {
        // The fuzzers have to find this bug, which tests can switch on.
        decode(planted::cut_if_special_key(Planted::ValueWithKeyUnreadable, &self.bytes))
    }
}

impl Opaque {
    /// Encodes anything that serializes like a [`Value`], such as a map or a string.
    pub fn of(value: &impl Serialize) -> Self {
        Self::from_bytes(encode_as::<Value>(value))
    }

    /// Builds a mapping from `fields` without decoding them. It is unreadable if one of them is.
    pub fn mapping<K: AsRef<str>>(fields: impl IntoIterator<Item = (K, Self)>) -> Self {
        let mut body = Vec::new();
        let mut count = 0_u32;
        for (name, value) in fields {
            body.extend_from_slice(Self::of(&name.as_ref()).body());
            body.extend_from_slice(value.body());
            count += 1;
        }

        let header = [Value::VERSION, Value::KIND, MAP_32];
        Self::from_bytes([&header[..], &count.to_be_bytes(), &body].concat())
    }

    /// Decodes the value, or returns the text [`UNREADABLE`] if that fails.
    pub fn decode_opaque_or_note(&self) -> Value {
        self.decode_opaque().unwrap_or_else(|_| UNREADABLE.into())
    }

    /// Returns the MessagePack that follows the version and the kind.
    fn body(&self) -> &[u8] {
        self.bytes.get(2..).unwrap_or_default()
    }
}

impl From<Value> for Opaque {
    fn from(value: Value) -> Self {
        Self::new(&value)
    }
}

impl From<Map> for Opaque {
    fn from(map: Map) -> Self {
        Self::of(&map)
    }
}

impl<T> fmt::Debug for Opaque<T> {
    /// Writes only the size, because the value may be large or sensitive.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Opaque({} bytes)", self.bytes.len())
    }
}

impl<T: Encoded> Serialize for Opaque<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return serializer.serialize_bytes(&self.bytes);
        }
        match self.decode_opaque() {
            Ok(value) => value.serialize(serializer),
            Err(_) => serializer.serialize_str(UNREADABLE),
        }
    }
}

impl<'de, T: Encoded> Deserialize<'de> for Opaque<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return T::deserialize(deserializer).map(|value| Self::new(&value));
        }
        let bytes = serde_bytes::ByteBuf::deserialize(deserializer)?;
        Ok(Self::from_bytes(bytes.into_vec()))
    }
}

impl JsonSchema for Opaque {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        Value::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        Value::json_schema(generator)
    }
}

#[cfg(test)]
saltern_formats::fixtures!(crate::codec, "wire-value" => Value);

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_mapping_of_opaque_values_decodes_to_the_mapping_of_the_values() {
        let inner = Opaque::mapping([("list", json!([1, 0.5, null]).into())]);
        let outer = Opaque::mapping([("inner", inner), ("name", Opaque::of(&"web"))]);

        let expected = json!({ "inner": { "list": [1, 0.5, null] }, "name": "web" });
        assert_eq!(outer.decode_opaque(), Ok(expected));
    }

    #[test]
    fn json_shows_the_value_or_a_note() {
        let values = [Opaque::from(json!({ "a": 1 })), Opaque::from_bytes(vec![1, 164, 0xc1])];

        assert_eq!(json!(values), json!([{ "a": 1 }, UNREADABLE]));
    }
}
