//! The stored form of a reason, and of the target and the outcome of an audit entry: the code and
//! its values as compact JSON, such as `{"Killed":{"by":"ann"}}`.
//!
//! Readers keep this text as it is. So a program can pass on, hash and show a code that only a
//! later release knows.

use saltern_wire::{Decoder, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The number of items that [`shorten`] leaves in a list. No tuple has more, so the result still
/// has the shape of its type.
const ITEMS_MAX: usize = 16;

/// Returns the stored form of `coded`.
pub(crate) fn write(coded: &impl Serialize) -> String {
    serde_json::json!(coded).to_string()
}

/// Returns the stored form of `coded`, with each string cut to `bytes_max` bytes and each list to
/// [`ITEMS_MAX`] items.
pub(crate) fn shorten(coded: &impl Serialize, bytes_max: usize) -> String {
    let mut value = serde_json::json!(coded);
    cut(&mut value, bytes_max);
    value.to_string()
}

/// Reads a stored form. Returns `None` if this build does not know its code.
pub(crate) fn read<T: DeserializeOwned>(code: &str) -> Option<T> {
    Decoder::RECORD.json(code).ok()
}

fn cut(value: &mut Value, bytes_max: usize) {
    match value {
        Value::String(text) => text.truncate(text.floor_char_boundary(bytes_max)),
        Value::Array(items) => {
            items.truncate(ITEMS_MAX);
            items.iter_mut().for_each(|item| cut(item, bytes_max));
        }
        Value::Object(fields) => fields.values_mut().for_each(|field| cut(field, bytes_max)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// The stored form as a codec, so that fixtures pin the codes.
#[cfg(test)]
pub(crate) mod bytes {
    use super::{DeserializeOwned, Serialize};

    pub(crate) fn encode<T: Serialize>(coded: &T) -> Vec<u8> {
        super::write(coded).into_bytes()
    }

    pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, &'static str> {
        super::read(&String::from_utf8_lossy(bytes)).ok_or("the code is unknown")
    }
}
