//! Removes possible secrets from text and JSON values. In doubt, it removes too much rather than
//! too little.
//!
//! Three things are redacted: values whose name suggests a secret, PEM blocks, and runs of
//! characters that are long enough to be a key. The cluster id and the CA fingerprint are long too,
//! but they are public, so their fields are exempt by name.

use saltern_wire::{Map, Value};

/// The placeholder that replaces a secret.
const REDACTED: &str = "(redacted)";

/// Substrings that mark a field or variable name as holding a secret.
const SECRET_NAME_PARTS: [&str; 9] = [
    "secret",
    "token",
    "password",
    "passphrase",
    "passwd",
    "private",
    "credential",
    "api_key",
    "bearer",
];

/// The fields that are not redacted, because their values look like secret keys but are public: the
/// cluster id and key fingerprints.
const PUBLIC_FIELDS: [&str; 3] = ["cluster", "ca_fingerprint", "fingerprint"];

/// The longest sequence of letters and digits that is never redacted as a possible secret key. A
/// 128-bit key has 32 hexadecimal digits, or 22 characters in base64. A job id has 20 digits.
const RUN_MAX: usize = 21;

/// Returns a copy of a JSON value with possible secrets replaced by a placeholder.
///
/// The recursion is as deep as the value, whose nesting the JSON parser has limited to 128.
pub fn redact_value(value: &Value) -> Value {
    match value {
        Value::Object(map) => map
            .iter()
            .map(|(name, value)| (name.clone(), redact_field(name, value)))
            .collect::<Map>()
            .into(),
        Value::Array(items) => items.iter().map(redact_value).collect(),
        Value::String(text) => redact_text(text).into(),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

/// Redacts the value of the JSON field `name`. A name that suggests a secret hides the whole value,
/// unless it is a number, a boolean or null. A string in one of the `PUBLIC_FIELDS` is kept.
fn redact_field(name: &str, value: &Value) -> Value {
    let lower = name.to_lowercase();
    let has_secret_name = SECRET_NAME_PARTS.iter().any(|part| lower.contains(part));
    match value {
        // Numbers about secrets, such as a token count or a lifetime, are not secret themselves.
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
        Value::String(_) | Value::Array(_) | Value::Object(_) if has_secret_name => REDACTED.into(),
        Value::String(text) if PUBLIC_FIELDS.contains(&lower.as_str()) => text.as_str().into(),
        Value::String(_) | Value::Array(_) | Value::Object(_) => redact_value(value),
    }
}

/// Returns a copy of `text` with PEM blocks and possible secrets in each line replaced by a
/// placeholder.
pub fn redact_text(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut inside_pem = false;
    for line in text.split_inclusive('\n') {
        if line.contains("-----BEGIN") {
            inside_pem = true;
            out.push_str(REDACTED);
            out.push('\n');
        }
        if !inside_pem {
            out.push_str(&redact_line(line));
        }
        if line.contains("-----END") {
            inside_pem = false;
        }
    }

    out
}

/// Redacts one line: sequences of characters that look like secret keys, and the value in
/// `NAME=VALUE` or `NAME: VALUE` if the name suggests a secret.
fn redact_line(line: &str) -> String {
    let mut out = String::with_capacity(line.len());
    let mut run = String::new();
    for c in line.chars() {
        if c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '-' | '_') {
            run.push(c);
        } else {
            out.push_str(&redact_if_key_like(&run));
            run.clear();
            out.push(c);
        }
    }

    out.push_str(&redact_if_key_like(&run));

    match secret_value_offset(&out) {
        Some(at) => {
            format!("{}{REDACTED}{}", &out[..at], if out.ends_with('\n') { "\n" } else { "" })
        }
        None => out,
    }
}

/// Returns the byte offset of the value if `line` has the form `NAME=VALUE` or `NAME: VALUE` and
/// the last word of the name suggests a secret. Returns `None` if the value is empty or a number.
fn secret_value_offset(line: &str) -> Option<usize> {
    let at = line.find(['=', ':'])?;
    let name = line[..at].trim().to_lowercase();
    let word = name.rsplit([' ', '\t']).next().unwrap_or_default();
    let value = line[at + 1..].trim();
    let is_secret = SECRET_NAME_PARTS.iter().any(|part| word.contains(part))
        && !value.is_empty()
        && value.parse::<f64>().is_err();
    is_secret.then_some(at + 1)
}

/// Returns `REDACTED` if the character sequence `run` looks like a secret key, and otherwise `run`
/// itself.
///
/// Two kinds of run count as a key. One contains letters and digits, and has a stretch of more than
/// [`RUN_MAX`] characters without `_`, `-` or `/`. The other is base64, in which those three are
/// digits that can occur anywhere. It is longer than [`RUN_MAX`] as a whole, and mixes upper and
/// lower case as words do not. Metric names and most paths are of neither kind.
fn redact_if_key_like(run: &str) -> String {
    let parts = || run.split(['_', '-', '/']);
    let has_digits = run.bytes().any(|byte| byte.is_ascii_digit());
    let has_letters = run.bytes().any(|byte| byte.is_ascii_alphabetic());
    let is_unbroken_key = has_digits && has_letters && parts().any(|part| part.len() > RUN_MAX);
    let is_base64_key = run.len() > RUN_MAX && parts().any(has_mixed_case);
    if is_unbroken_key || is_base64_key { REDACTED.into() } else { run.to_owned() }
}

/// Returns whether `part` has a lower-case letter, and an upper-case letter after its first
/// character.
fn has_mixed_case(part: &str) -> bool {
    part.bytes().any(|byte| byte.is_ascii_lowercase())
        && part.bytes().skip(1).any(|byte| byte.is_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A value is redacted if its key suggests a secret, or if it looks like one: long hexadecimal
    /// or Base64 text, or a PEM key. Public identifiers such as the cluster id are kept.
    #[test]
    fn secrets_are_redacted_at_any_depth() {
        let hex = "0f1e2d3c4b5a69788796a5b4c3d2e1f00f1e2d3c4b5a69788796a5b4c3d2e1f0";
        let base64 = "q83vEjRWeJq83vEjRWeJASNFZ4mrze8BI0VniavN7w";
        let value = json!({
            "state_secret": "short",
            "join": {"token": ["a", "b"]},
            "note": format!("it is {hex} there"),
            "other": base64,
            "cluster": hex,
            "ca_fingerprint": hex,
            "tokens_max": 5,
            "address": "10.0.0.1:4505",
            "jid": "20261123000630290107",
            "pem": "-----BEGIN PRIVATE KEY-----\nMC4CAQ\n-----END PRIVATE KEY-----\nafter",
            "list": [{"password": "hunter2"}],
        });

        let expected = json!({
            "state_secret": REDACTED,
            "join": {"token": REDACTED},
            "note": format!("it is {REDACTED} there"),
            "other": REDACTED,
            "cluster": hex,
            "ca_fingerprint": hex,
            "tokens_max": 5,
            "address": "10.0.0.1:4505",
            "jid": "20261123000630290107",
            "pem": format!("{REDACTED}\nafter"),
            "list": [{"password": REDACTED}],
        });
        assert_eq!(redact_value(&value), expected);
    }

    #[test]
    fn base64_keys_are_redacted_even_with_separators_or_without_digits() {
        for key in [
            "q83vEjRWeJq83v/jRWeJASNFZ4mrze8/I0VniavN7w",
            "q83vEjRWeJq83v-jRWeJASNFZ4mrze8_I0VniavN7w",
            "q83vEjRWeJ/83vEjRWeJAS",
            "qxkvEjRWeJqPovEjRWeJAS",
        ] {
            assert_eq!(redact_text(&format!("it is {key}.")), format!("it is {REDACTED}."));
        }
    }

    #[test]
    fn text_that_is_not_secret_is_kept() {
        for (text, expect) in [
            (
                "saltern_raft_append_entries_seconds_bucket{le=\"0.005\"} 12\n",
                "saltern_raft_append_entries_seconds_bucket{le=\"0.005\"} 12\n",
            ),
            ("SALTERN_TOKEN=abc\nnext\n", "SALTERN_TOKEN=(redacted)\nnext\n"),
            ("saltern_tokens_total 5\n", "saltern_tokens_total 5\n"),
            ("token: x", "token:(redacted)"),
            ("tokens: 5", "tokens: 5"),
            ("/data/Alice/saltern/m1/CURRENT", "/data/Alice/saltern/m1/CURRENT"),
            ("[+] quorum ok\n", "[+] quorum ok\n"),
            ("2026-11-23T00:06:30.290128Z", "2026-11-23T00:06:30.290128Z"),
        ] {
            assert_eq!(redact_text(text), expect);
        }
    }
}
