//! Values that stop a program whose decoder gives some keys of a map a special meaning.
//!
//! With its feature `raw_value`, `serde_json` parses the text under one key again, with a fresh
//! limit of depth. With `arbitrary_precision`, it takes another key for a number (ADR 108).

use saltern_wire::Value;
use serde_json::json;

/// The key whose text `serde_json` would parse again.
pub const RAW_VALUE_KEY: &str = "$serde_json::private::RawValue";

/// The key whose text `serde_json` would take for a number.
pub const NUMBER_KEY: &str = "$serde_json::private::Number";

/// Returns a JSON document of 27 KB and 121 levels, which would unfold to almost 5,000 levels.
pub fn nested_text() -> String {
    let mut text = "1".to_owned();
    for _ in 0..40 {
        let inner = text.replace('\\', "\\u005c").replace('"', "\\u0022");
        text = format!("{}{{\"{RAW_VALUE_KEY}\":\"{inner}\"}}{}", "[".repeat(120), "]".repeat(120));
    }
    text
}

/// Returns three small maps: one that would overflow the stack, one that would not decode again,
/// and one that would turn into a number.
pub fn maps() -> [Value; 3] {
    [json!({RAW_VALUE_KEY: nested_text()}), json!({RAW_VALUE_KEY: 1}), json!({NUMBER_KEY: "1"})]
}
