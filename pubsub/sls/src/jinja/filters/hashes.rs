//! Filters for digests and encodings.

use super::{Arguments, Result, add_filter};
use crate::data::{Value, ValueKind, iterate, pairs, python_str, template_error};
use base64::prelude::{BASE64_STANDARD, Engine};
use hmac::{Hmac, KeyInit, Mac};
use minijinja::Environment;
use sha2::{Digest, Sha256, Sha512};

/// The namespace of the UUIDs that Salt derives from names.
const UUID_NAMESPACE: u128 = 0x91633ebf_1c86_5e33_935a_28061f4b480e;

/// Registers the filters for digests, HMACs, UUIDs, Base64 and URL encoding.
pub(super) fn register(environment: &mut Environment<'_>) {
    for name in ["md5", "sha1", "sha256", "sha512"] {
        add_filter(environment, &[name], move |value, _| digest(name, &bytes(&value)));
    }

    // `hmac` verifies a Base64 signature, whereas `hmac_compute` returns one in hexadecimal. An
    // argument is looked up by its position or its keyword.
    add_filter(environment, &["hmac"], |value, arguments| {
        let signature = BASE64_STANDARD.encode(hmac(&value, &arguments.text(0, "shared_secret")?)?);
        Ok((signature == arguments.text(1, "challenge_hmac")?).into())
    });
    add_filter(environment, &["hmac_compute"], |value, arguments| {
        Ok(hex::encode(hmac(&value, &arguments.text(0, "shared_secret")?)?).into())
    });

    // A name-based UUID, which is version 5 in RFC 9562.
    add_filter(environment, &["uuid"], |value, _| {
        let mut id = sha1::Sha1::new_with_prefix(UUID_NAMESPACE.to_be_bytes())
            .chain_update(bytes(&value))
            .finalize()
            .to_vec();

        // Set the version and variant bits.
        id[6] = id[6] & 0x0f | 0x50;
        id[8] = id[8] & 0x3f | 0x80;
        Ok([0..4, 4..6, 6..8, 8..10, 10..16].map(|part| hex::encode(&id[part])).join("-").into())
    });

    add_filter(environment, &["to_bytes"], |value, arguments| {
        require_utf8(arguments)?;
        Ok(Value::from_bytes(bytes(&value)))
    });
    add_filter(environment, &["base64_encode"], |value, _| Ok(base64_encode(&value).into()));
    add_filter(environment, &["base64_decode"], |value, _| base64_decode(&value));

    add_filter(environment, &["urlencode"], |value, _| {
        if value.as_object().is_none() {
            return Ok(percent_encode(&value, "/").into());
        }

        // A map or a list of pairs becomes a query string, with `+` for a space.
        let entries = if value.kind() == ValueKind::Map {
            pairs(&value).into_iter().map(|(key, value)| vec![key, value]).collect()
        } else {
            iterate(&value)?.iter().map(iterate).collect::<Result<Vec<_>>>()?
        };
        let mut parameters = Vec::new();
        for entry in &entries {
            let [key, value] = &entry[..] else {
                return Err(template_error(
                    "urlencode needs a string, a dictionary or a list of pairs",
                ));
            };
            parameters.push(format!("{}={}", percent_encode(key, ""), percent_encode(value, "")));
        }
        Ok(parameters.join("&").replace("%20", "+").into())
    });
}

/// Fails unless the filter's argument `encoding` is missing or names UTF-8.
pub(super) fn require_utf8(arguments: &Arguments) -> Result<()> {
    let encoding = arguments.text_or(0, "encoding", "utf-8");
    if !matches!(encoding.to_ascii_lowercase().as_str(), "utf-8" | "utf_8" | "utf8") {
        return Err(template_error(format!("unsupported encoding '{encoding}'; use utf-8")));
    }
    Ok(())
}

/// Encodes `value` for a URL. The unreserved characters of RFC 3986 and those in `safe` are kept.
fn percent_encode(value: &Value, safe: &str) -> String {
    let mut out = String::new();
    for byte in bytes(value) {
        let character = char::from(byte);
        if byte.is_ascii_alphanumeric() || "-._~".contains(character) || safe.contains(character) {
            out.push(character);
        } else {
            out += &format!("%{byte:02X}");
        }
    }
    out
}

/// Returns the digest of `bytes` in hexadecimal. Fails unless `algorithm` is `md5`, `sha1`,
/// `sha256` or `sha512`.
pub(in crate::jinja) fn digest(algorithm: &str, bytes: &[u8]) -> Result {
    Ok(Value::from(match algorithm {
        "md5" => hex::encode(md5::Md5::digest(bytes)),
        "sha1" => hex::encode(sha1::Sha1::digest(bytes)),
        "sha256" => hex::encode(Sha256::digest(bytes)),
        "sha512" => hex::encode(Sha512::digest(bytes)),
        other => {
            return Err(template_error(format!(
                "unsupported hash algorithm '{other}'; use md5, sha1, sha256 or sha512"
            )));
        }
    }))
}

/// Encodes a string or bytes in Base64.
pub(in crate::jinja) fn base64_encode(value: &Value) -> String {
    BASE64_STANDARD.encode(bytes(value))
}

/// Decodes Base64. Fails if `value` is not valid Base64.
pub(in crate::jinja) fn base64_decode(value: &Value) -> Result {
    let decoded = crate::data::yaml::decode_base64(&python_str(value)).ok_or_else(|| {
        template_error(
            "base64_decode: the input is not valid Base64; check the value that the template \
                 passes to this filter",
        )
    })?;

    // The result is a string if it is valid UTF-8, and bytes otherwise.
    Ok(String::from_utf8(decoded)
        .map_or_else(|binary| Value::from_bytes(binary.into_bytes()), Value::from))
}

/// Returns the bytes of a string or bytes value. Any other value is converted to a string first.
fn bytes(value: &Value) -> Vec<u8> {
    value.as_bytes().map_or_else(|| python_str(value).into_bytes(), Vec::from)
}

/// Computes the HMAC-SHA256 of `value` with the key `secret`.
pub(in crate::jinja) fn hmac(value: &Value, secret: &str) -> Result<Vec<u8>> {
    let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes())
        .map_err(|cause| template_error(cause.to_string()))?;
    Ok(mac.chain_update(bytes(value)).finalize().into_bytes().to_vec())
}
