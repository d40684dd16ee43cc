//! Parses the values that people write, as a command-line argument or in a YAML file.
//!
//! Digits become a number only if that number prints exactly as it was written. So `3.10`, `007`,
//! `1e3` and a jid stay strings.

use crate::limits::VALUE_DEPTH_MAX;
use crate::{Map, Value};
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{NonFiniteFloatPolicy, Options};

/// The error for a command-line argument that is a list or mapping and either nests too deeply or
/// uses YAML aliases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a value uses YAML aliases or exceeds the limit of {VALUE_DEPTH_MAX} levels of nested lists \
     and mappings; flatten it, or quote it as a string"
)]
pub struct TooComplex;

/// Parses one command-line argument into a value.
///
/// | argument | value |
/// |---|---|
/// | `12` `-3` `1.5` | a number |
/// | `true` `True` `false` `False` | a boolean |
/// | `null` `None` | null |
/// | `[…]` `{…}` | a list or mapping, in JSON or YAML; a string if it is neither |
/// | `"…"` `'…'` | the string between the quotes |
/// | anything else | the unchanged string |
///
/// Fails if a list or mapping nests deeper than [`VALUE_DEPTH_MAX`] or uses YAML aliases.
pub fn from_word(word: &str) -> Result<Value, TooComplex> {
    Ok(match word.as_bytes() {
        b"true" | b"True" => true.into(),
        b"false" | b"False" => false.into(),
        b"null" | b"None" => Value::Null,
        [b'[', .., b']'] | [b'{', .., b'}'] => match from_untrusted_yaml(word) {
            Ok(value) => value,
            Err(error) if matches!(error.without_snippet(), serde_saphyr::Error::Budget { .. }) => {
                return Err(TooComplex);
            }
            Err(_) => word.into(),
        },
        [b'"', .., b'"'] => serde_json::from_str(word).unwrap_or_else(|_| word.into()),
        [b'\'', inner @ .., b'\''] if !inner.contains(&b'\'') => word[1..word.len() - 1].into(),
        _ => number_or_text(word),
    })
}

/// Parses a YAML document. Only `true` and `false` are booleans, so `yes` and `no` stay strings.
///
/// Fails if `text` is not valid YAML or exceeds the parser's default limits.
pub fn from_yaml(text: &str) -> Result<Value, Box<serde_saphyr::Error>> {
    parse_yaml(text, serde_saphyr::options! { strict_booleans: true })
}

/// Parses a YAML document from a client like [`from_yaml`].
///
/// Also fails if it nests deeper than [`VALUE_DEPTH_MAX`] or uses aliases, which can expand
/// exponentially.
pub fn from_untrusted_yaml(text: &str) -> Result<Value, Box<serde_saphyr::Error>> {
    let budget = serde_saphyr::budget! { max_depth: VALUE_DEPTH_MAX, max_aliases: 0 };
    parse_yaml(text, serde_saphyr::options! { strict_booleans: true, budget: budget })
}

/// Parses YAML, keeping a number as a string if it would print differently than it was written.
///
/// The parser reports either a scalar's type or its source text, but not both, so the text is
/// parsed twice.
fn parse_yaml(text: &str, mut options: Options) -> Result<Value, Box<serde_saphyr::Error>> {
    // The parser would read a short commit id such as 8e12345 as an infinite number.
    options.non_finite_float_policy = NonFiniteFloatPolicy::AsString;
    let first: Value = serde_saphyr::from_str_with_options(text, options.clone())?;
    Ok(serde_saphyr::with_deserializer_from_str_with_options(text, options, |parser| {
        SecondPass(&first).deserialize(parser)
    })?)
}

/// Returns `word` as a number if the number prints exactly as `word`, and otherwise as a string.
fn number_or_text(word: &str) -> Value {
    let number =
        word.parse::<serde_json::Number>().ok().filter(|number| number.to_string() == word);
    number.map_or_else(|| word.into(), Value::Number)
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn digits_are_a_number_only_if_it_prints_as_they_were_written() {
        for word in [
            "3.10",
            "007",
            "1e5",
            "1e999",
            "8e12345",
            "1_000",
            "0x1f",
            ".5",
            "5.",
            "+1",
            "1.2.3",
            "20261223055434290107",
        ] {
            assert_eq!(from_word(word), Ok(json!(word)));
            assert_eq!(
                from_word(&format!("{{a: [{word}, 1.5], {word}: -3}}")),
                Ok(json!({"a": [word, 1.5], word: -3}))
            );
        }

        let merged =
            from_yaml("a: &base {version: 3.10}\nb:\n  <<: *base\n  port: '80'\n").expect("YAML");
        assert_eq!(merged["b"], json!({"version": "3.10", "port": "80"}));
    }

    #[test]
    fn other_arguments_are_parsed_as_in_salt() {
        for (word, expect) in [
            ("5", json!(5)),
            ("False", json!(false)),
            ("None", json!(null)),
            ("[1, \"a\", no, null]", json!([1, "a", "no", null])),
            ("{\"a\":{\"b\":true}}", json!({"a": {"b": true}})),
            ("\"5\"", json!("5")),
            ("'5'", json!("5")),
        ] {
            assert_eq!(from_word(word), Ok(expect), "{word}");
        }

        for word in
            ["", "'", "-", "yes", "[a] && [b]", "\"a\" \"b\"", "'a' 'b'", "a: b", "# no comment"]
        {
            assert_eq!(from_word(word), Ok(json!(word)));
        }
    }

    #[test]
    fn an_argument_with_deep_nesting_or_aliases_is_rejected() {
        let deep = |depth: usize| from_word(&format!("{}{}", "[".repeat(depth), "]".repeat(depth)));
        assert!(deep(VALUE_DEPTH_MAX).is_ok_and(|value| value.is_array()));
        assert_eq!(deep(VALUE_DEPTH_MAX + 1), Err(TooComplex));
        assert_eq!(from_word("[&a [1, 1], *a, *a]"), Err(TooComplex));
    }
}
