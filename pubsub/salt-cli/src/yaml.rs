//! The `yaml` output format: one YAML document.

use saltern_wire::Value;
use saltern_wire::value::is_hidden;

/// Formats `value` as block-style YAML with a final newline.
///
/// Falls back to JSON, which is also valid YAML, if the YAML serializer fails or its output
/// contains invisible characters.
pub fn text(value: &Value) -> String {
    match serde_saphyr::to_string(value) {
        Ok(text) if text.chars().all(|character| character == '\n' || !is_hidden(character)) => {
            if text.ends_with('\n') {
                text
            } else {
                text + "\n"
            }
        }
        Ok(_) | Err(_) => super::json::text(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn output_parses_back_to_the_same_value() {
        for value in [
            json!({"web-a": {"return": true, "retcode": 0}, "list": [1, "two", null, 3.5]}),
            json!({"tricky": [
                "true", "12", "null", "a: b", "# no", "x\ny\n", "", "-", "é",
                "\u{1b}[31m", "\u{9b}31m", "\u{202e}gpj", "0x1f", "1e3",
            ]}),
            json!("text"),
            json!([]),
        ] {
            let read: Value = serde_saphyr::from_str(&text(&value))
                .unwrap_or_else(|error| panic!("{value}: {error}"));
            assert_eq!(read, value, "{}", text(&value));
        }
    }
}
