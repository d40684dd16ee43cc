//! A JSON encoding of template data that preserves bytes and the types of map keys. Masters send a
//! pillar to its minion in this form.
//!
//! Each map key is written as its own JSON text, so a string key includes its quotes. Bytes are
//! written as `{"bytes": base64}`. That cannot be mistaken for a map, because `bytes` without
//! quotes is not JSON text.

use super::{List, Map, Value, ValueKind, from_json, items, pairs, python_str, to_json};
use base64::prelude::{BASE64_STANDARD, Engine};
use saltern_wire::Decoder;
use saltern_wire::Value as Json;

pub use saltern_wire::pillar::MARKS_KEY;

/// The only key of a JSON object that encodes bytes.
const BYTES_KEY: &str = "bytes";

/// Returns a copy of the map `pillar` without [`MARKS_KEY`].
pub fn without_marks(pillar: &Value) -> Value {
    let entries = pairs(pillar).into_iter().filter(|(key, _)| key.as_str() != Some(MARKS_KEY));
    Map::value(entries.collect(), pillar.downcast_object_ref::<Map>().is_some_and(Map::is_ordered))
}

/// Encodes `value` as JSON that preserves bytes and the types of map keys. [`unpack`] reverses it.
pub fn pack(value: &Value) -> Json {
    match value.kind() {
        ValueKind::Map => {
            pairs(value).iter().map(|(key, value)| (pack_key(key), pack(value))).collect()
        }
        ValueKind::Seq | ValueKind::Iterable => items(value).iter().map(pack).collect(),
        ValueKind::Bytes => Json::from_iter([(
            BYTES_KEY,
            BASE64_STANDARD.encode(value.as_bytes().unwrap_or_default()),
        )]),
        _ => to_json(value),
    }
}

/// Decodes JSON that [`pack`] produced.
///
/// The maps in the result are not marked as ordered, so the `yaml` filter sorts their keys. A
/// pillar reaches a stock Salt minion in the same way.
pub fn unpack(json: &Json) -> Value {
    if let Some(Ok(bytes)) = json[BYTES_KEY].as_str().map(|text| BASE64_STANDARD.decode(text)) {
        return Value::from_bytes(bytes);
    }

    match json {
        Json::Object(map) => Map::value(
            map.iter().map(|(text, value)| (unpack_key(text), unpack(value))).collect(),
            false,
        ),
        Json::Array(items) => List::value(items.iter().map(unpack).collect()),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => from_json(json, false),
    }
}

/// Converts packed JSON to plain JSON. The result equals `to_json(&unpack(&json))` without
/// [`MARKS_KEY`], but the values are not copied twice.
pub fn unpack_to_json(json: Json) -> Json {
    if json[BYTES_KEY].is_string() {
        return to_json(&unpack(&json));
    }

    match json {
        Json::Object(map) => map
            .into_iter()
            .map(|(key, value)| (python_str(&unpack_key(&key)), unpack_to_json(value)))
            .filter(|(key, _)| key != MARKS_KEY)
            .collect(),
        Json::Array(items) => Json::Array(items.into_iter().map(unpack_to_json).collect()),
        scalar => scalar,
    }
}

/// Returns the JSON text of a map key. A string that needs no escapes is quoted directly, which is
/// faster.
fn pack_key(key: &Value) -> String {
    let plain = key
        .as_str()
        .filter(|text| !text.contains(|c: char| c.is_control() || c == '"' || c == '\\'));
    plain.map_or_else(|| to_json(key).to_string(), |text| ["\"", text, "\""].concat())
}

/// Parses a map key from its JSON text. Text that is not JSON becomes a string key.
fn unpack_key(text: &str) -> Value {
    if let Ok(plain) = Decoder::MESSAGE.json::<&str>(text) {
        return plain.into();
    }
    Decoder::MESSAGE.json(text).map_or_else(|_| text.into(), |key| from_json(&key, false))
}
