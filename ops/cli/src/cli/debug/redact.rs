//! Takes out of a text or a document whatever may be a secret. It takes too much rather than too
//! little.
//!
//! Three filters: names that suggest secrets, blocks of PEM, and runs of characters that are long
//! enough to be a key. Public names of the cluster and of its CA are long as well, and are let
//! through by their field's name.

use saltern_wire::{Map, Value};

/// What stands in the place of a secret.
const REDACTED: &str = "(redacted)";

/// Parts of names that speak of secrets.
const SPEAKING: [&str; 9] = [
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

/// Fields with long public names: which cluster, and what minions pin.
const PUBLIC: [&str; 3] = ["cluster", "ca_fingerprint", "fingerprint"];

/// A run of so many letters, digits and the like may be a key: 128 bits have 32 hexadecimal digits,
/// or 22 in base64. Jids have 20.
const RUN_MAX: usize = 21;

/// A document without secrets. The recursion is as deep as the value, which the JSON parser has
/// bounded to 128.
pub fn redact_value(value: &Value) -> Value {
    match value {
        Value::Object(map) => map
            .iter()
            .map(|(name, value)| (name.clone(), field(name, value)))
            .collect::<Map>()
            .into(),
        Value::Array(items) => items.iter().map(redact_value).collect(),
        Value::String(text) => redact_text(text).into(),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

fn field(name: &str, value: &Value) -> Value {
    let lower = name.to_lowercase();
    let speaks = SPEAKING.iter().any(|part| lower.contains(part));
    match value {
        // Figures about secrets are none: how many tokens, how long they live.
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
        Value::String(_) | Value::Array(_) | Value::Object(_) if speaks => REDACTED.into(),
        Value::String(text) if PUBLIC.contains(&lower.as_str()) => text.as_str().into(),
        Value::String(_) | Value::Array(_) | Value::Object(_) => redact_value(value),
    }
}

/// A text without secrets, line by line.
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

/// Long runs, and what stands behind a speaking name and `=` or `:`.
fn redact_line(line: &str) -> String {
    let mut out = String::with_capacity(line.len());
    let mut run = String::new();
    for c in line.chars() {
        if c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '-' | '_') {
            run.push(c);
        } else {
            out.push_str(&kept(&run));
            run.clear();
            out.push(c);
        }
    }

    out.push_str(&kept(&run));
    match spoken(&out) {
        Some(at) => {
            format!("{}{REDACTED}{}", &out[..at], if out.ends_with('\n') { "\n" } else { "" })
        }
        None => out,
    }
}

/// Where the value of a line begins that is `NAME=…` or `NAME: …` with a speaking name of one word.
fn spoken(line: &str) -> Option<usize> {
    let at = line.find(['=', ':'])?;
    let name = line[..at].trim().to_lowercase();
    let word = name.rsplit([' ', '\t']).next().unwrap_or_default();
    let value = line[at + 1..].trim();
    (SPEAKING.iter().any(|part| word.contains(part))
        && !value.is_empty()
        && value.parse::<f64>().is_err())
    .then_some(at + 1)
}

/// A run, unless it may be a key: long, and with digits among letters. Names of metrics and paths
/// have no digits, or are words of them.
fn kept(run: &str) -> String {
    let digits = run.bytes().filter(u8::is_ascii_digit).count();
    let letters = run.bytes().filter(u8::is_ascii_alphabetic).count();
    let longest = run.split(['_', '-', '/']).map(str::len).max().unwrap_or_default();
    if longest > RUN_MAX && digits > 0 && letters > 0 { REDACTED.into() } else { run.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn secrets_are_taken_out_wherever_they_stand() {
        let hex = "0f1e2d3c4b5a69788796a5b4c3d2e1f00f1e2d3c4b5a69788796a5b4c3d2e1f0";
        let base = "q83vEjRWeJq83vEjRWeJASNFZ4mrze8BI0VniavN7w";
        let value = json!({
            "state_secret": "short", "join": {"token": ["a", "b"]}, "note": format!("it is {hex} there"), "other": base,
            "cluster": hex, "ca_fingerprint": hex, "tokens_max": 5, "address": "10.0.0.1:4505", "jid": "20261123000630290107",
            "pem": "-----BEGIN PRIVATE KEY-----\nMC4CAQ\n-----END PRIVATE KEY-----\nafter",
            "list": [{"password": "hunter2"}],
        });

        let expect = json!({
            "state_secret": REDACTED, "join": {"token": REDACTED}, "note": format!("it is {REDACTED} there"), "other": REDACTED,
            "cluster": hex, "ca_fingerprint": hex, "tokens_max": 5, "address": "10.0.0.1:4505", "jid": "20261123000630290107",
            "pem": format!("{REDACTED}\nafter"),
            "list": [{"password": REDACTED}],
        });
        assert_eq!(redact_value(&value), expect);
    }

    #[test]
    fn texts_keep_what_is_no_secret() {
        for (text, expect) in [
            (
                "saltern_raft_append_entries_seconds_bucket{le=\"0.005\"} 12\n",
                "saltern_raft_append_entries_seconds_bucket{le=\"0.005\"} 12\n",
            ),
            ("SALTERN_TOKEN=abc\nnext\n", "SALTERN_TOKEN=(redacted)\nnext\n"),
            ("saltern_tokens_total 5\n", "saltern_tokens_total 5\n"),
            ("token: x", "token:(redacted)"),
            ("tokens: 5", "tokens: 5"),
            ("[+] quorum ok\n", "[+] quorum ok\n"),
            ("2026-11-23T00:06:30.290128Z", "2026-11-23T00:06:30.290128Z"),
        ] {
            assert_eq!(redact_text(text), expect);
        }
    }
}
