//! Encrypted data in SLS: the renderer `gpg`, and files that sops wrote.
//!
//! **Invariants.** What cannot be decrypted is an error: ciphertext never passes for the value.

use super::document::Rendered;
use super::{Document, Renderer};
use crate::data::{List, Map, Value, ValueKind, items, pairs, text};
use crate::error::{Error, Place};

pub(crate) const PGP_BEGIN: &str = "-----BEGIN PGP MESSAGE-----";
const PGP_END: &str = "-----END PGP MESSAGE-----";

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

impl Renderer {
    /// A file of sops. It is no template: its checksum covers the values as they were written.
    pub(super) fn sops_document(&self, path: &str, source: &str) -> Result<Document, Error> {
        let place = Place { file: path.into(), line: 1 };
        let keys = self.0.host.decrypter();
        let keys = keys.ok_or_else(|| place.refuse("sops is decrypted only in the pillar of masters"))?;
        let plain = keys.sops(source).map_err(|cause| place.refuse(cause))?;
        Rendered::new(path, String::from_utf8_lossy(&plain).into_owned(), Vec::new()).into_yaml()
    }
}

/// Replaces the messages in the values of a document.
pub(super) fn gpg(mut document: Document, keys: &dyn Decrypt) -> Result<Document, Error> {
    document.data = decrypt(&document, &document.data, &[], keys)?;
    Ok(document)
}

fn decrypt(document: &Document, value: &Value, path: &[&str], keys: &dyn Decrypt) -> Result<Value, Error> {
    let below = |key: &str, value: &Value| decrypt(document, value, &[path, &[key]].concat(), keys);
    Ok(match (value.kind(), value.as_str()) {
        (ValueKind::Map, _) => {
            let entries = pairs(value).into_iter().map(|(key, value)| Ok((key.clone(), below(&text(&key), &value)?)));
            Map::value(entries.collect::<Result<_, Error>>()?, true)
        }
        (ValueKind::Seq, _) => {
            let items = items(value).into_iter().enumerate().map(|(number, item)| below(&number.to_string(), &item));
            List::value(items.collect::<Result<_, _>>()?)
        }
        (_, Some(text)) if text.contains(PGP_BEGIN) => {
            messages(text, keys).map_err(|cause| document.deep_place(path).refuse(cause))?
        }
        _ => value.clone(),
    })
}

fn messages(mut text: &str, keys: &dyn Decrypt) -> Result<Value, String> {
    let mut plain = Vec::new();
    while let Some((before, rest)) = text.split_once(PGP_BEGIN) {
        let (body, after) = rest.split_once(PGP_END).ok_or("gpg: a message has no end")?;
        plain.extend(before.bytes());
        plain.extend(keys.gpg(&[PGP_BEGIN, &body.replace("\\n", "\n"), PGP_END].concat())?);
        text = after;
    }
    plain.extend(text.bytes());
    while plain.pop_if(|last| *last == b'\n').is_some() {}
    Ok(String::from_utf8(plain).map_or_else(|binary| Value::from_bytes(binary.into_bytes()), Value::from))
}
