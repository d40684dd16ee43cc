//! Data as JSON that loses neither bytes nor the types of keys: how a pillar travels to its minion.
//!
//! A key is written as the JSON text of itself. Bytes are an object whose only key is no JSON text.

use super::{List, Map, Value, ValueKind, from_json, items, pairs, text, to_json};
use base64::prelude::{BASE64_STANDARD, Engine};
use saltern_wire::Value as Json;

const BYTES: &str = "bytes";

/// What [`unpack`] reads.
pub fn pack(value: &Value) -> Json {
    match value.kind() {
        ValueKind::Map => {
            pairs(value).iter().map(|(key, value)| (pack_key(key), pack(value))).collect()
        }
        ValueKind::Seq | ValueKind::Iterable => items(value).iter().map(pack).collect(),
        ValueKind::Bytes => {
            Json::from_iter([(BYTES, BASE64_STANDARD.encode(value.as_bytes().unwrap_or_default()))])
        }
        _ => to_json(value),
    }
}

/// What [`pack`] was given. Maps are plain ones, whose keys the filter `yaml` sorts: so they reach
/// a minion of Salt.
pub fn unpack(json: &Json) -> Value {
    if let Some(Ok(bytes)) = json[BYTES].as_str().map(|text| BASE64_STANDARD.decode(text)) {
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

/// What [`to_json`] makes of [`unpack`], without copying every value twice.
pub fn unpack_to_json(json: Json) -> Json {
    if json[BYTES].is_string() {
        return to_json(&unpack(&json));
    }

    match json {
        Json::Object(map) => map
            .into_iter()
            .map(|(key, value)| (text(&unpack_key(&key)), unpack_to_json(value)))
            .collect(),
        Json::Array(items) => Json::Array(items.into_iter().map(unpack_to_json).collect()),
        scalar => scalar,
    }
}

fn pack_key(key: &Value) -> String {
    let plain = key
        .as_str()
        .filter(|text| !text.contains(|c: char| c.is_control() || c == '"' || c == '\\'));
    plain.map_or_else(|| to_json(key).to_string(), |text| ["\"", text, "\""].concat())
}

fn unpack_key(text: &str) -> Value {
    if let Ok(plain) = serde_json::from_str::<&str>(text) {
        return plain.into();
    }
    serde_json::from_str(text).map_or_else(|_| text.into(), |key| from_json(&key, false))
}
