//! Decrypts data in SLS files, for the `gpg` renderer and for files that sops encrypted.
//!
//! **Invariants.** A value that cannot be decrypted is an error, so ciphertext is never used as the
//! value. The renderer decrypts only messages that are written in the tree, and foreign text is
//! always left as it is.

use super::document::RenderedText;
use super::{Document, Renderer, provenance};
use crate::data::{
    List, Map, Value, ValueKind, fnmatch, get, items, load, lookup_path, pairs, python_str,
};
use crate::error::{Error, SourceLocation};
use crate::guard::Guard;

/// The first line of an ASCII-armoured PGP message.
pub(crate) const PGP_BEGIN: &str = "-----BEGIN PGP MESSAGE-----";
/// The last line of an ASCII-armoured PGP message.
pub(super) const PGP_END: &str = "-----END PGP MESSAGE-----";

/// The entries, as globs, that a file's `sops` metadata may contain without making sops contact a
/// server.
const SOPS_LOCAL_KEYS: [&str; 9] = [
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

/// The error for a sops file outside the masters' pillar.
const SOPS_NEEDS_MASTERS: &str = "cannot decrypt this sops file: only masters decrypt sops, and \
                                  only in the pillar; move the file to the masters' pillar";

/// The reason why a [`Decrypt`] returns no plaintext.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecryptError {
    /// The holder does not decrypt this kind of data, and has not tried.
    #[error("{0}")]
    Refused(String),
    /// The decryption has failed, for example because a key or a program is missing.
    #[error("{0}")]
    Failed(String),
}

/// A holder of the private keys that decrypt the data in a tree.
pub trait Decrypt {
    /// Decrypts one ASCII-armoured PGP message.
    ///
    /// Fails with a description if the message cannot be decrypted.
    fn gpg(&self, message: &str) -> Result<Vec<u8>, DecryptError>;
    /// Decrypts the content of a sops file, and returns its plain YAML.
    ///
    /// Fails with a description if the file cannot be decrypted. The default implementation
    /// always fails.
    fn sops(&self, _file: &str) -> Result<Vec<u8>, DecryptError> {
        Err(DecryptError::Refused(SOPS_NEEDS_MASTERS.into()))
    }
    /// Returns whether the private keys belong to the minion whose pillar is rendered. Only then
    /// does the option `decrypt_pillar` apply, which does not check where a message was written.
    fn is_minion(&self) -> bool {
        false
    }
}

/// Returns whether sops has encrypted `source`. The check uses sops's metadata, because sops also
/// encrypts comments and so a `#!` line cannot mark the file.
pub(super) fn is_sops(source: &str) -> bool {
    source.contains("\nsops:\n") && source.contains("mac: ENC[")
}

/// Checks that a sops file uses only age and PGP keys. With other kinds of keys, sops would contact
/// servers that the file's author chose.
///
/// Fails if the file uses another kind of key, contains a Unicode line break, or is not valid YAML.
pub fn check_sops_keys(file: &str) -> Result<(), Error> {
    // The YAML parser in sops ends a comment at these characters, so it could see keys that this
    // parser does not.
    if file.contains(['\u{85}', '\u{2028}', '\u{2029}']) {
        return Err(Error::other(
            "sops: the file contains a Unicode line break (U+0085, U+2028 or U+2029); write it as \
             an escape sequence",
        ));
    }

    // Check every entry that sops might read as its metadata: `sops` in any letter case, or a
    // binary key.
    let entries = pairs(&load(file, false).map_err(Error::other)?);
    let mut metadata = entries.iter().filter(|(key, _)| {
        python_str(key).eq_ignore_ascii_case("sops") || key.kind() == ValueKind::Bytes
    });
    metadata.try_for_each(|(_, keys)| check_key_group(keys)).map_err(Error::other)
}

/// Fails if the sops metadata `group`, or a key group nested in it, has a non-empty entry that
/// could make sops contact a server.
fn check_key_group(group: &Value) -> Result<(), String> {
    for (name, keys) in pairs(group).iter().filter(|(_, keys)| keys.is_true()) {
        let name = python_str(name);
        if name == "key_groups" {
            items(keys).iter().try_for_each(check_key_group)?;
        } else if !SOPS_LOCAL_KEYS.iter().any(|pattern| fnmatch(pattern, &name)) {
            return Err(format!(
                "sops: the key type '{name}' is not allowed, because the master would have to \
                 contact a server; use age or pgp, or set `pillar_host_access: true` on all \
                 masters"
            ));
        }
    }
    Ok(())
}

impl Renderer {
    /// Decrypts and parses a sops file. The file is not rendered as a template, because its
    /// checksum covers the values exactly as they were written.
    pub(super) fn sops_document(&self, path: &str, source: &str) -> Result<Document, Error> {
        let location = SourceLocation::new(path.into(), 1);
        let decrypter = self.0.host.decrypter();
        let decrypter = decrypter.ok_or_else(|| location.error(SOPS_NEEDS_MASTERS))?;
        let plain = decrypter.sops(source).map_err(|error| location.error(error.to_string()))?;
        RenderedText::new(path, String::from_utf8_lossy(&plain).into_owned(), Vec::new())
            .into_yaml(&self.0.guard)
    }

    /// Decrypts, in place, the values of `pillar` under the keys that the option `decrypt_pillar`
    /// lists. As in Salt, a key that the pillar lacks is skipped.
    ///
    /// Fails if the option names another renderer than `gpg`, if a message cannot be decrypted, or
    /// if the call's own `pillar=` has a message under a listed key.
    pub(crate) fn decrypt_listed_keys(&self, pillar: &Value) -> Result<(), Error> {
        let Some(decrypter) = self.0.host.decrypter().filter(|one| one.is_minion()) else {
            return Ok(());
        };
        let delimiter = self.option("decrypt_pillar_delimiter");
        let delimiter = delimiter.as_str().unwrap_or(":");
        let default_renderer = self.option("decrypt_pillar_default");

        for (key, renderer) in listed_keys(&self.option("decrypt_pillar"))? {
            let key = python_str(&key);
            let failure = |cause: &str| Error::other(format!("decrypt_pillar: {key}: {cause}"));

            // A caller could otherwise have any message decrypted that it has found somewhere.
            let passed = lookup_path(self.pillar(), &key.as_str().into(), delimiter);
            if passed.is_some_and(|value| python_str(&value).contains(PGP_BEGIN)) {
                return Err(failure(
                    "cannot decrypt a value of `pillar=`; put it in a pillar file",
                ));
            }

            let (parent, name) = match key.rsplit_once(delimiter) {
                Some((path, name)) => (lookup_path(pillar, &path.into(), delimiter), name),
                None => (Some(pillar.clone()), key.as_str()),
            };
            let parent = parent.unwrap_or_default();
            let (Some(map), Some(value)) =
                (parent.downcast_object_ref::<Map>(), get(&parent, name))
            else {
                continue;
            };

            let renderer = renderer.as_str().or(default_renderer.as_str()).unwrap_or("gpg");
            if renderer != "gpg" {
                return Err(failure(&format!("the renderer {renderer} is not supported; use gpg")));
            }
            let document = Document::from_data(value);
            let plain = decrypt_gpg(document, decrypter, &self.0.guard, "yaml");
            map.insert(name.into(), plain.map_err(|error| failure(&error.message))?.data);
        }
        Ok(())
    }
}

/// Returns the pillar keys in the value of `decrypt_pillar`, each with its renderer or undefined.
/// The value is a map, or a list of keys and maps.
fn listed_keys(option: &Value) -> Result<Vec<(Value, Value)>, Error> {
    let of_item = |item: Value| match item.kind() {
        ValueKind::Map => pairs(&item),
        _ => vec![(item, Value::UNDEFINED)],
    };
    match option.kind() {
        ValueKind::Map => Ok(pairs(option)),
        ValueKind::Seq => Ok(items(option).into_iter().flat_map(of_item).collect()),
        _ if !option.is_true() => Ok(Vec::new()),
        _ => Err(Error::other(format!("decrypt_pillar is not a list; write [{option}]"))),
    }
}

/// Decrypts the PGP messages in the values of `document`, which the renderers in `pipe` produced.
///
/// Fails if a message cannot be decrypted or does not come from a file of the tree.
pub(super) fn decrypt_gpg(
    mut document: Document,
    decrypter: &dyn Decrypt,
    guard: &Guard,
    pipe: &str,
) -> Result<Document, Error> {
    // Without a template step, every message comes from the file itself and needs no tag to prove
    // that.
    let is_literal = matches!(pipe.trim(), "yaml" | "json");
    let decrypt_body = |body: &str| -> Result<Vec<u8>, String> {
        let body = provenance::strip_valid_tag(body).or(is_literal.then_some(body)).ok_or(
            "gpg: cannot decrypt a PGP message that does not come from a pillar file; put the \
             message in this file, or import the file that contains it",
        )?;
        decrypter
            .gpg(&[PGP_BEGIN, &body.replace("\\n", "\n"), PGP_END].concat())
            .map_err(|error| error.to_string())
    };

    // Foreign text stays behind placeholders, and so keeps its marks.
    let concealed = guard.conceal_strings(&document.data);
    document.data = guard.restore_all(&decrypt_value(&document, &concealed, &[], &decrypt_body)?);
    Ok(document)
}

/// A function that decrypts the body of a PGP message, which is the text between its BEGIN and END
/// lines.
type DecryptBodyFn<'a> = &'a dyn Fn(&str) -> Result<Vec<u8>, String>;

/// Returns `value` with all PGP messages in its strings decrypted, recursively. `path` lists the
/// keys that lead to `value` in `document`, which locates errors.
fn decrypt_value(
    document: &Document,
    value: &Value,
    path: &[&str],
    decrypt_body: DecryptBodyFn<'_>,
) -> Result<Value, Error> {
    let decrypt_child = |key: &str, value: &Value| {
        decrypt_value(document, value, &[path, &[key]].concat(), decrypt_body)
    };
    Ok(match (value.kind(), value.as_str()) {
        (ValueKind::Map, _) => {
            let entries = pairs(value)
                .into_iter()
                .map(|(key, value)| Ok((key.clone(), decrypt_child(&python_str(&key), &value)?)));
            Map::value(entries.collect::<Result<_, Error>>()?, true)
        }
        (ValueKind::Seq, _) => {
            let items = items(value)
                .into_iter()
                .enumerate()
                .map(|(index, item)| decrypt_child(&index.to_string(), &item));
            List::value(items.collect::<Result<_, _>>()?)
        }
        (_, Some(text)) if text.contains(PGP_BEGIN) => decrypt_messages(text, decrypt_body)
            .map_err(|cause| document.locate_deep(path).error(cause))?,
        _ => value.clone(),
    })
}

/// Replaces each PGP message in `text` with its plaintext, and strips trailing line breaks. Returns
/// a string, or bytes if the result is not UTF-8.
fn decrypt_messages(mut text: &str, decrypt_body: DecryptBodyFn<'_>) -> Result<Value, String> {
    let mut plain = Vec::new();
    while let Some((before, rest)) = text.split_once(PGP_BEGIN) {
        let (body, after) = rest
            .split_once(PGP_END)
            .ok_or("gpg: a PGP message is incomplete; add its `-----END PGP MESSAGE-----` line")?;
        plain.extend(before.bytes());
        plain.extend(decrypt_body(body)?);
        text = after;
    }

    plain.extend(text.bytes());
    while plain.pop_if(|last| *last == b'\n').is_some() {}
    Ok(String::from_utf8(plain)
        .map_or_else(|binary| Value::from_bytes(binary.into_bytes()), Value::from))
}
