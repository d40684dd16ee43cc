//! The values that templates get in a preview instead of confidential or changing ones (ADR 101).
//!
//! A placeholder never depends on the value that it stands for. It is a plain YAML scalar, so a
//! template may print it without quotes.

use saltern_wire::{Decoder, Map, Value};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of characters of a name in a placeholder.
const NAME_CHARS_MAX: usize = 100;

/// The time and the random numbers that all renderings of one preview get.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Frozen {
    pub unix_micros: i64,
}

impl Frozen {
    /// Returns the random number at `position` of the sequence. It is predictable, which is
    /// harmless because nothing that a preview renders is used.
    pub(crate) fn random(self, position: u64) -> u64 {
        let hash = blake3::hash(&[self.unix_micros.to_be_bytes(), position.to_be_bytes()].concat());
        u64::from_be_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
    }
}

/// Returns `secrets` with a placeholder for each value.
pub(crate) fn for_secrets(secrets: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    secrets.keys().map(|name| (name.clone(), text("secret", name))).collect()
}

/// Returns the placeholder for the plain text of `ciphertext`.
pub(crate) fn for_ciphertext(ciphertext: &str) -> String {
    text("encrypted", &blake3::hash(ciphertext.as_bytes()).to_hex()[..8])
}

/// Returns the YAML of a sops `file` without its metadata, and with a placeholder for each
/// encrypted value.
pub(crate) fn for_sops(file: &str) -> String {
    let mut rest = file.split_once("\nsops:\n").map_or(file, |(data, _)| data);
    let mut yaml = String::new();
    while let Some((before, value)) = rest.split_once("ENC[")
        && let Some((ciphertext, after)) = value.split_once(']')
    {
        yaml.extend([before, &for_ciphertext(ciphertext)]);
        rest = after;
    }
    yaml + rest
}

/// Returns the packed `pillar` with a placeholder for each scalar. A scalar that is not the same in
/// the packed pillar `earlier` gets another placeholder than it gets there.
pub(crate) fn for_pillar(pillar: &Value, earlier: &Value) -> Value {
    replace_scalars(pillar, Some(earlier), "")
}

/// Returns the entries of a `packed` map, or `None` for any other value, including packed bytes.
pub(crate) fn packed_map(packed: &Value) -> Option<&Map> {
    packed.as_object().filter(|map| !map.contains_key("bytes"))
}

/// Returns a `key` of a packed map as a template would print it.
pub(crate) fn key_name(key: &str) -> String {
    Decoder::MESSAGE.json(key).unwrap_or_else(|_| key.into())
}

fn replace_scalars(value: &Value, earlier: Option<&Value>, path: &str) -> Value {
    let below = |name: &str| format!("{path:.NAME_CHARS_MAX$}.{name}");
    if let Some(map) = packed_map(value) {
        let entries = map.iter().map(|(key, inner)| {
            let earlier = earlier.and_then(|earlier| earlier.get(key));
            (key.clone(), replace_scalars(inner, earlier, &below(key.trim_matches('"'))))
        });
        return entries.collect();
    }

    if let Some(items) = value.as_array() {
        let items = items.iter().enumerate().map(|(index, item)| {
            let earlier = earlier.and_then(|earlier| earlier.get(index));
            replace_scalars(item, earlier, &below(&index.to_string()))
        });
        return items.collect();
    }

    let kind = if earlier == Some(value) { "pillar" } else { "new pillar" };
    text(kind, path.trim_start_matches('.')).into()
}

fn text(kind: &str, name: &str) -> String {
    let is_special = |letter: char| !letter.is_alphanumeric() && !"./-".contains(letter);
    format!("({kind} {:.NAME_CHARS_MAX$})", name.replace(is_special, "_"))
}
