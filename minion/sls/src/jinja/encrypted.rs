//! Encrypted data in SLS: the renderer `gpg`, and files that sops wrote.
//!
//! **Invariants.** What cannot be decrypted is an error: ciphertext never passes for the value.
//! Only messages that stand in the tree are decrypted.

use super::document::Rendered;
use super::{Document, Renderer, provenance};
use crate::data::{List, Map, Value, ValueKind, fits, items, load, pairs, text};
use crate::error::{Error, Place};

pub(crate) const PGP_BEGIN: &str = "-----BEGIN PGP MESSAGE-----";
pub(super) const PGP_END: &str = "-----END PGP MESSAGE-----";

/// What the entry `sops` of a file may hold without naming a server.
const SOPS_LOCAL: [&str; 9] = [
    "age",
    "pgp",
    "lastmodified",
    "mac",
    "mac_only_encrypted",
    "version",
    "shamir_threshold",
    "encrypted_*",
    "unencrypted_*",
];

/// Holds the keys of a tree.
pub trait Decrypt {
    /// The plain text of one armoured message.
    fn gpg(&self, message: &str) -> Result<Vec<u8>, String>;
    /// The plain YAML of a file.
    fn sops(&self, file: &str) -> Result<Vec<u8>, String>;
}

/// sops encrypts comments too, so a first line cannot name it.
pub(super) fn is_sops(source: &str) -> bool {
    source.contains("\nsops:\n") && source.contains("mac: ENC[")
}

/// Refuses a file of sops with other keys than those of age and pgp: sops would call the servers
/// that its author names.
pub fn check_sops_keys(file: &str) -> Result<(), Error> {
    // The parser of sops ends a comment at these, and would see keys that ours does not.
    if file.contains(['\u{85}', '\u{2028}', '\u{2029}']) {
        return Err(Error::other(
            "sops: the file has a line break of Unicode: write it as an escape",
        ));
    }

    let entries = pairs(&load(file, false).map_err(Error::other)?);
    let mut own = entries.iter().filter(|(key, _)| {
        text(key).eq_ignore_ascii_case("sops") || key.kind() == ValueKind::Bytes
    });
    own.try_for_each(|(_, keys)| check_key_group(keys)).map_err(Error::other)
}

fn check_key_group(group: &Value) -> Result<(), String> {
    for (name, keys) in pairs(group).iter().filter(|(_, keys)| keys.is_true()) {
        let name = text(name);
        if name == "key_groups" {
            items(keys).iter().try_for_each(check_key_group)?;
        } else if !SOPS_LOCAL.iter().any(|pattern| fits(pattern, &name)) {
            return Err(format!(
                "sops: the master would call a server for '{name}': use age or pgp, \
                 or set `pillar_host_access: true` on all masters"
            ));
        }
    }
    Ok(())
}

impl Renderer {
    /// A file of sops. It is no template: its checksum covers the values as they were written.
    pub(super) fn sops_document(&self, path: &str, source: &str) -> Result<Document, Error> {
        let place = Place { file: path.into(), line: 1 };
        let keys = self.0.host.decrypter();
        let keys =
            keys.ok_or_else(|| place.refuse("sops is decrypted only in the pillar of masters"))?;
        let plain = keys.sops(source).map_err(|cause| place.refuse(cause))?;
        Rendered::new(path, String::from_utf8_lossy(&plain).into_owned(), Vec::new()).into_yaml()
    }
}

/// Replaces the messages in the values of a document that came through `pipe`.
pub(super) fn gpg(
    mut document: Document,
    keys: &dyn Decrypt,
    pipe: &str,
) -> Result<Document, Error> {
    let is_literal = matches!(pipe.trim(), "yaml" | "json");
    let open = |body: &str| -> Result<Vec<u8>, String> {
        let body = provenance::verified(body).or(is_literal.then_some(body)).ok_or(
            "gpg: this message does not come from a file of the pillar: write it here, \
             or import its file",
        )?;
        keys.gpg(&[PGP_BEGIN, &body.replace("\\n", "\n"), PGP_END].concat())
    };

    document.data = decrypt(&document, &document.data, &[], &open)?;
    Ok(document)
}

/// Gives the plain text for the body of a message.
type Open<'a> = &'a dyn Fn(&str) -> Result<Vec<u8>, String>;

fn decrypt(
    document: &Document,
    value: &Value,
    path: &[&str],
    open: Open<'_>,
) -> Result<Value, Error> {
    let below = |key: &str, value: &Value| decrypt(document, value, &[path, &[key]].concat(), open);
    Ok(match (value.kind(), value.as_str()) {
        (ValueKind::Map, _) => {
            let entries = pairs(value)
                .into_iter()
                .map(|(key, value)| Ok((key.clone(), below(&text(&key), &value)?)));
            Map::value(entries.collect::<Result<_, Error>>()?, true)
        }
        (ValueKind::Seq, _) => {
            let items = items(value)
                .into_iter()
                .enumerate()
                .map(|(number, item)| below(&number.to_string(), &item));
            List::value(items.collect::<Result<_, _>>()?)
        }
        (_, Some(text)) if text.contains(PGP_BEGIN) => {
            messages(text, open).map_err(|cause| document.deep_place(path).refuse(cause))?
        }
        _ => value.clone(),
    })
}

fn messages(mut text: &str, open: Open<'_>) -> Result<Value, String> {
    let mut plain = Vec::new();
    while let Some((before, rest)) = text.split_once(PGP_BEGIN) {
        let (body, after) = rest.split_once(PGP_END).ok_or("gpg: a message has no end")?;
        plain.extend(before.bytes());
        plain.extend(open(body)?);
        text = after;
    }

    plain.extend(text.bytes());
    while plain.pop_if(|last| *last == b'\n').is_some() {}
    Ok(String::from_utf8(plain)
        .map_or_else(|binary| Value::from_bytes(binary.into_bytes()), Value::from))
}
