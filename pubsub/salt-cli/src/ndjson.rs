//! The `ndjson` output format: one JSON document per line.

use saltern_wire::Value;

/// Formats `value` as one line of JSON with a final newline. Invisible characters are escaped.
pub fn line(value: &Value) -> String {
    super::json::escape_invisible(&value.to_string()) + "\n"
}

#[cfg(test)]
mod tests {
    #[test]
    fn newlines_in_strings_are_escaped() {
        assert_eq!(super::line(&serde_json::json!({"a": "x\ny"})), "{\"a\":\"x\\ny\"}\n");
    }
}
