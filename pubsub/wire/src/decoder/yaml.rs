//! Parses YAML into values. The parser itself limits the depth and the number of values.
//!
//! As on the command line, digits become a number only if it prints exactly as it was written.

use super::VALUE_BYTES;
use crate::limits::VALUE_DEPTH_MAX;
use crate::{Map, Value};
use serde::Deserialize;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess,
    Visitor,
};
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::{NonFiniteFloatPolicy, Options};

/// The maximum number of keys, values, lists and mappings in a document.
const NODES_MAX: usize = 250_000;

/// Parses a YAML document. Only `true` and `false` are booleans, so `yes` and `no` stay strings.
///
/// Fails if `text` is not valid YAML, has more than 250,000 nodes, or exceeds another of the
/// parser's default limits.
pub fn from_yaml(text: &str) -> Result<Value, Box<serde_saphyr::Error>> {
    let budget = serde_saphyr::budget! { max_nodes: NODES_MAX };
    parse_yaml(text, serde_saphyr::options! { strict_booleans: true, budget: budget })
}

/// Deserializes a `T` that holds values of any type, such as a [`Map`], from YAML. An integer that
/// needs more than 64 bits, such as a job id, becomes a string. [`Value`] itself would refuse it.
///
/// Fails if the parser fails, or if the value does not have the shape of `T`.
pub fn deserialize_yaml_value<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    parser: D,
) -> Result<T, D::Error> {
    T::deserialize(AnyValue.deserialize(parser)?).map_err(D::Error::custom)
}

/// Parses a YAML document from a client like [`from_yaml`].
///
/// Also fails if it has more than `values_max` values, nests deeper than [`VALUE_DEPTH_MAX`] or
/// uses aliases, which can expand exponentially. A document with a merge key may have fewer values.
pub(crate) fn from_untrusted_yaml(
    text: &str,
    values_max: usize,
) -> Result<Value, Box<serde_saphyr::Error>> {
    let parse_within = |values_max: usize, merge_keys_max: usize| {
        let budget = serde_saphyr::budget! {
            max_depth: VALUE_DEPTH_MAX,
            max_aliases: 0,
            max_nodes: values_max.min(NODES_MAX),
            max_merge_keys: merge_keys_max,
            // The parser keeps a copy of a value for each anchor around it.
            max_recorded_anchor_events: values_max,
            // A directive can turn each short tag into a long one.
            max_total_scalar_bytes: 2 * text.len() + values_max * VALUE_BYTES,
        };
        parse_yaml(text, serde_saphyr::options! { strict_booleans: true, budget: budget })
    };

    // Below a merge key, the parser copies each value once for every level around it.
    match parse_within(values_max, 0) {
        Err(error) if is_about_merge_keys(&error) => {
            parse_within(values_max / VALUE_DEPTH_MAX, usize::MAX)
        }
        parsed => parsed,
    }
}

/// Returns whether `error` says that a document has too many merge keys.
fn is_about_merge_keys(error: &serde_saphyr::Error) -> bool {
    matches!(
        error.without_snippet(),
        serde_saphyr::Error::Budget { breach: BudgetBreach::MergeKeys { .. }, .. }
    )
}

/// Parses YAML, keeping a number as a string if it would print differently than it was written.
///
/// The parser reports either a scalar's type or its source text, but not both, so the text is
/// parsed twice.
fn parse_yaml(text: &str, mut options: Options) -> Result<Value, Box<serde_saphyr::Error>> {
    // The parser would read a short commit id such as 8e12345 as an infinite number.
    options.non_finite_float_policy = NonFiniteFloatPolicy::AsString;
    let first =
        serde_saphyr::with_deserializer_from_str_with_options(text, options.clone(), |parser| {
            AnyValue.deserialize(parser)
        })?;
    Ok(serde_saphyr::with_deserializer_from_str_with_options(text, options, |parser| {
        SecondPass(&first).deserialize(parser)
    })?)
}

/// Returns `word` as a number if the number prints exactly as `word`, and otherwise as a string.
pub(crate) fn number_or_text(word: &str) -> Value {
    let number =
        word.parse::<serde_json::Number>().ok().filter(|number| number.to_string() == word);
    number.map_or_else(|| word.into(), Value::Number)
}

/// A deserializer like that of [`Value`], which also accepts integers of 128 bits, as strings.
struct AnyValue;

impl<'de> DeserializeSeed<'de> for AnyValue {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for AnyValue {
    type Value = Value;

    fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_i128<E>(self, number: i128) -> Result<Value, E> {
        Ok(number.to_string().into())
    }

    fn visit_u128<E>(self, number: u128) -> Result<Value, E> {
        Ok(number.to_string().into())
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(Self)? {
            list.push(item);
        }
        Ok(list.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(key) = entries.next_key()? {
            map.insert(key, entries.next_value_seed(Self)?);
        }
        Ok(map.into())
    }
}

/// A deserializer for the second pass over a YAML document. It holds the value from the first pass,
/// and fetches the source text wherever that value has a number.
struct SecondPass<'a>(&'a Value);

impl<'de> DeserializeSeed<'de> for SecondPass<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        match self.0 {
            Value::Number(_) => String::deserialize(parser).map(|word| number_or_text(&word)),
            Value::Array(_) | Value::Object(_) => parser.deserialize_any(self),
            Value::String(_) => String::deserialize(parser).map(Value::String),
            Value::Null | Value::Bool(_) => IgnoredAny::deserialize(parser).map(|_| self.0.clone()),
        }
    }
}

impl<'de> Visitor<'de> for SecondPass<'_> {
    type Value = Value;

    fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("a list or mapping")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(SecondPass(&self.0[list.len()]))? {
            list.push(item);
        }
        Ok(list.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            let value = entries.next_value_seed(SecondPass(&self.0[&key]))?;
            map.insert(key, value);
        }
        Ok(map.into())
    }
}
