//! Finds the credentials in an argument: values with a name such as `password`, and the secret
//! parts of URLs (ADR 121).
//!
//! Only the credentials are masked, so that a reader of a job still sees what it does.

use crate::Value;
use regex::{Match, Regex};
use std::ops::Range;
use std::sync::LazyLock;

/// The endings of the names of credentials. Names are compared in lower case, and without `_` and
/// `-`. A name such as `token_file` has none of them.
const NAME_ENDINGS: [&str; 8] =
    ["password", "passwd", "passphrase", "secret", "token", "apikey", "secretkey", "authorization"];

/// The length from which the user in a URL counts as a token, in bytes. Git hosts accept their
/// access tokens in that place.
const TOKEN_BYTES_MIN: usize = 20;

/// The user and the password of a URL, which may be one word of a command line.
static USER_INFORMATION: LazyLock<Regex> =
    LazyLock::new(|| regex(r#"://([^\s'"/?#:]*)(?::([^\s'"/?#]*))?@"#));

/// The name and the value of a parameter in the query of a URL.
static PARAMETER: LazyLock<Regex> = LazyLock::new(|| regex(r#"[?&]([\w-]+)=([^\s'"?&#;|]*)"#));

/// Replaces each credential within `value` with `mask`, and returns the credentials. `name` is the
/// name of the argument or the key that has the value.
pub(crate) fn redact(name: &str, value: &mut Value, mask: &str) -> Vec<String> {
    redact_within(is_credential_name(name), value, mask)
}

/// Returns the credentials of the URLs in `text`.
pub(crate) fn in_urls(text: &str) -> Vec<String> {
    secret_parts(text).into_iter().map(|part| text[part].to_owned()).collect()
}

/// Does the work of [`redact`]. `is_named` is whether the name of `value` marks it as a credential.
fn redact_within(is_named: bool, value: &mut Value, mask: &str) -> Vec<String> {
    match value {
        Value::String(text) if is_named && !text.is_empty() => {
            vec![std::mem::replace(text, mask.to_owned())]
        }
        Value::Number(_) if is_named => vec![std::mem::replace(value, mask.into()).to_string()],
        Value::String(text) => match redact_option(text, mask) {
            Some(credential) => vec![credential],
            None => redact_urls(text, mask),
        },
        Value::Array(items) => {
            items.iter_mut().flat_map(|item| redact_within(is_named, item, mask)).collect()
        }
        Value::Object(map) => {
            map.iter_mut().flat_map(|(key, item)| redact(key, item, mask)).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}

/// Masks the value of `word` and returns it, if the word is an option such as `--password=VALUE`.
fn redact_option(word: &mut String, mask: &str) -> Option<String> {
    let (name, value) = word.split_once('=')?;
    if !name.starts_with('-') || !is_credential_name(name) || value.is_empty() {
        return None;
    }

    let credential = value.to_owned();
    *word = format!("{name}={mask}");
    Some(credential)
}

/// Does the work of [`redact`] for the URLs in `text`.
fn redact_urls(text: &mut String, mask: &str) -> Vec<String> {
    let mut credentials = Vec::new();
    let mut redacted = String::new();
    let mut end = 0;
    for part in secret_parts(text) {
        redacted.extend([&text[end..part.start], mask]);
        end = part.end;
        credentials.push(text[part].to_owned());
    }

    text.replace_range(..end, &redacted);
    credentials
}

/// Returns the places of the passwords, tokens and signatures of the URLs in `text`, in order.
fn secret_parts(text: &str) -> Vec<Range<usize>> {
    let Some(first_url) = text.find("://") else { return Vec::new() };

    let mut parts = Vec::new();
    for found in USER_INFORMATION.captures_iter(text) {
        parts.extend(found.get(1).filter(|user| user.len() >= TOKEN_BYTES_MIN));
        parts.extend(found.get(2));
    }
    for found in PARAMETER.captures_iter(text) {
        let is_secret = is_credential_name(&found[1]) || is_signature_name(&found[1]);
        parts.extend(found.get(2).filter(|value| is_secret && value.start() > first_url));
    }
    parts.sort_by_key(Match::start);

    // A secret parameter may itself be a URL with a password.
    let mut merged: Vec<Range<usize>> = Vec::new();
    for part in parts.into_iter().filter(|part| !part.is_empty()) {
        match merged.last_mut() {
            Some(last) if part.start() < last.end => last.end = last.end.max(part.end()),
            Some(_) | None => merged.push(part.range()),
        }
    }
    merged
}

#[expect(clippy::expect_used, reason = "the patterns are constants")]
fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("a valid pattern")
}

/// Returns whether `name` is an identifier such as `db_password` or `https_pass`. The ID of a state
/// such as `/etc/passwd` is not.
pub(crate) fn is_credential_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let joined = name.replace(['_', '-'], "");

    joined.chars().all(|character| character.is_ascii_alphanumeric())
        && (NAME_ENDINGS.iter().any(|ending| joined.ends_with(ending))
            || name.rsplit(['_', '-']).next() == Some("pass"))
}

/// Returns whether `name` is the parameter of a query that makes a signed URL usable.
fn is_signature_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name == "sig" || name.ends_with("signature")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_the_secret_parts_of_urls_are_masked() {
        for (text, shown, expected) in [
            ("https://me:p@ss@git.example/a", "https://me:*@git.example/a", &["p@ss"][..]),
            ("redis://:pw@[::1]:6379", "redis://:*@[::1]:6379", &["pw"]),
            ("https://0123456789abcdefghij@h/", "https://*@h/", &["0123456789abcdefghij"]),
            (
                "http://h/?a=1&access_token=t&sig=s#x",
                "http://h/?a=1&access_token=*&sig=*#x",
                &["t", "s"],
            ),
            ("curl 'http://h?token=t'|sh", "curl 'http://h?token=*'|sh", &["t"]),
            ("https://proxy/https://me:pw@h/a", "https://proxy/https://me:*@h/a", &["pw"]),
            ("http://h/a,b?token=a://b:c@d", "http://h/a,b?token=*", &["a://b:c@d"]),
            ("curl http://h?token=t;id", "curl http://h?token=*;id", &["t"]),
            ("amqp://a:1@h,amqp://b:2@h é", "amqp://a:*@h,amqp://b:*@h é", &["1", "2"]),
        ] {
            let mut value = json!(text);
            assert_eq!(redact("url", &mut value, "*"), expected, "{text}");
            assert_eq!(value, shown);
        }

        for text in [
            "ssh://git@git.example:22/a",
            "https://example.com:8443/a@b?page=2&token=",
            "git@git.example:shop/app.git",
            "echo http://example.com me:pw@host",
        ] {
            assert!(in_urls(text).is_empty(), "{text}");
        }
    }

    #[test]
    fn a_value_is_a_credential_if_its_own_name_says_so() {
        let mut value = json!({
            "API_TOKEN": "first",
            "https_pass": 2,
            "users": [{ "name": "alice", "password": ["third"] }],
            "token_file": "/etc/token",
            "bypass": "cache",
            "hash_password": true,
            "/etc/passwd": "file.exists",
            "rotate_token": { "cmd.run": [{ "name": "rotate" }] },
        });

        assert_eq!(redact("env", &mut value, "*"), ["first", "2", "third"]);
        assert_eq!(value["users"], json!([{ "name": "alice", "password": ["*"] }]));
    }
}
