//! Serde support for template data, with which a run is saved across a reboot.
//!
//! Unlike [`super::pack`], this form also preserves whether a map is ordered. A file must not get
//! its keys in another order just because its state comes after a reboot.

use super::{List, Map, Value, ValueKind, from_json, items, pairs, to_json};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A template value in the form in which it is saved.
#[derive(Serialize, Deserialize)]
enum Saved {
    Map { is_ordered: bool, entries: Vec<(Saved, Saved)> },
    List(Vec<Saved>),
    Bytes(Vec<u8>),
    Scalar(saltern_wire::Value),
}

impl Saved {
    fn of(value: &Value) -> Self {
        match value.kind() {
            ValueKind::Map => Self::Map {
                is_ordered: value.downcast_object_ref::<Map>().is_some_and(Map::is_ordered),
                entries: pairs(value)
                    .iter()
                    .map(|(key, value)| (Self::of(key), Self::of(value)))
                    .collect(),
            },
            ValueKind::Seq | ValueKind::Iterable => {
                Self::List(items(value).iter().map(Self::of).collect())
            }
            ValueKind::Bytes => Self::Bytes(value.as_bytes().unwrap_or_default().to_vec()),
            _ => Self::Scalar(to_json(value)),
        }
    }

    fn into_value(self) -> Value {
        match self {
            Self::Map { is_ordered, entries } => {
                let entries =
                    entries.into_iter().map(|(key, value)| (key.into_value(), value.into_value()));
                Map::value(entries.collect(), is_ordered)
            }
            Self::List(items) => List::value(items.into_iter().map(Self::into_value).collect()),
            Self::Bytes(bytes) => Value::from_bytes(bytes),
            Self::Scalar(json) => from_json(&json, false),
        }
    }
}

pub(crate) fn serialize<S: Serializer>(value: &Value, serializer: S) -> Result<S::Ok, S::Error> {
    Saved::of(value).serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
    Saved::deserialize(deserializer).map(Saved::into_value)
}

/// The same support for a map of names to template values.
pub(crate) mod by_name {
    use super::{Saved, Value};
    use indexmap::IndexMap;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        map: &IndexMap<String, Value>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let entries = Vec::from_iter(map.iter().map(|(name, value)| (name, Saved::of(value))));
        entries.serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<IndexMap<String, Value>, D::Error> {
        let entries = Vec::<(String, Saved)>::deserialize(deserializer)?;
        Ok(entries.into_iter().map(|(name, value)| (name, value.into_value())).collect())
    }
}
