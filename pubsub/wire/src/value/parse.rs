//! Parses the values that people write as command-line arguments.
//!
//! Digits become a number only if that number prints exactly as it was written. So `3.10`, `007`,
//! `1e3` and a jid stay strings.

use crate::decoder::yaml::{from_untrusted_yaml, number_or_text};
use crate::limits::VALUE_DEPTH_MAX;
use crate::{Decoder, Value};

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
    let values_max = Decoder::MESSAGE.values_max();
    Ok(match word.as_bytes() {
        b"true" | b"True" => true.into(),
        b"false" | b"False" => false.into(),
        b"null" | b"None" => Value::Null,
        [b'[', .., b']'] | [b'{', .., b'}'] => match from_untrusted_yaml(word, values_max) {
            Ok(value) => value,
            Err(error) if matches!(error.without_snippet(), serde_saphyr::Error::Budget { .. }) => {
                return Err(TooComplex);
            }
            Err(_) => word.into(),
        },
        [b'"', .., b'"'] => Decoder::MESSAGE.json(word).unwrap_or_else(|_| word.into()),
        [b'\'', inner @ .., b'\''] if !inner.contains(&b'\'') => word[1..word.len() - 1].into(),
        _ => number_or_text(word),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::from_yaml;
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
            "-20261223055434290107",
            "1234567890123456789012345678901234567890",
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
