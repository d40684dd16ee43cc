//! Reads an entry of `gitfs_remotes` or `git_pillar` from YAML, and keeps the text of its names.
//!
//! YAML reads the tag `3.10` as the number 3.1. The parser returns the text as it was written only
//! if it is asked for a string, so this module asks for one wherever an option holds a name.

use saltern_wire::{Map, Value};
use serde::de::{DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::json;
use std::fmt;

/// The options whose value is one name or path.
const TEXT_OPTIONS: [&str; 10] = [
    "all_saltenvs",
    "base",
    "env",
    "fallback",
    "mountpoint",
    "name",
    "password",
    "ref",
    "root",
    "user",
];

/// The options whose value is a list of names.
const LIST_OPTIONS: [&str; 2] = ["saltenv_blacklist", "saltenv_whitelist"];

/// An entry as it is written in the configuration, before it is validated.
pub(super) struct WrittenEntry(pub Value);

/// The value of `gitfs_saltenv` as it is written in the configuration, before it is validated.
pub(super) struct WrittenLocations(pub Value);

/// A reader for a part of an entry. The variant says what the keys of its mappings are.
#[derive(Clone, Copy)]
enum Keys {
    /// The keys are URLs or environments, and each has a list of options.
    Names,
    /// The keys are options.
    Options,
}

impl<'de> Deserialize<'de> for WrittenEntry {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        parser.deserialize_any(Keys::Names).map(Self)
    }
}

impl<'de> Deserialize<'de> for WrittenLocations {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        parser.deserialize_any(Keys::Names).map(Self)
    }
}

impl<'de> DeserializeSeed<'de> for Keys {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Keys {
    type Value = Value;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a URL, or a URL followed by a colon and a list of options")
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(self)? {
            list.push(item);
        }
        Ok(list.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            let value = match self {
                Self::Names => entries.next_value_seed(Self::Options)?,
                Self::Options if key == "saltenv" => entries.next_value_seed(Self::Names)?,
                Self::Options if TEXT_OPTIONS.contains(&key.as_str()) => {
                    json!(entries.next_value::<Option<String>>()?)
                }
                Self::Options if LIST_OPTIONS.contains(&key.as_str()) => {
                    json!(entries.next_value::<Option<Vec<String>>>()?)
                }
                Self::Options => entries.next_value()?,
            };
            map.insert(key, value);
        }
        Ok(map.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_look_like_numbers_keep_their_text() {
        let yaml = "https://git.test/salt:\n\
                    - base: 3.10\n\
                    - ssl_verify: false\n\
                    - saltenv_whitelist: [1.20]\n\
                    - saltenv: [{base: [ref: 007]}]\n";

        let WrittenEntry(entry) = serde_saphyr::from_str(yaml).unwrap();

        let options = json!([
            {"base": "3.10"},
            {"ssl_verify": false},
            {"saltenv_whitelist": ["1.20"]},
            {"saltenv": [{"base": [{"ref": "007"}]}]},
        ]);
        assert_eq!(entry, json!({"https://git.test/salt": options}));
    }
}
