//! Reads `ext_pillar` sources: commands, HTTP, directories, Vault and Salt's Python modules.
//!
//! Masters and `salt-ssh` share these rules, and each runs the programs as a [`SourceHost`]. A
//! source that fails makes the pillar fail. Salt would log the error and continue without the
//! source's data.

pub mod file_tree;
mod vault;

pub use file_tree::Content;
pub use vault::{SendRequest, VaultClient, VaultResult};

use crate::data::{self, Value, ValueKind, from_json, lookup_path, map_of, python_str};
use crate::secrets::scalar_texts;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use saltern_system::curl;
use saltern_wire::ext_pillar::{ExtPillar, ExtPillarSource, Http, Vault, VaultPath};
use saltern_wire::limits::SECRET_CHARS_MIN;
use saltern_wire::pillar::{LABELS_GRAIN, labels_in};
use saltern_wire::vault::{VaultQuery, VaultReader};
use saltern_wire::{Decoder, MinionId, Value as Json};
use std::collections::BTreeSet;

/// The bytes that are percent-encoded when a value is inserted into a URL.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// The maximum total size of the values of one source that are masked, in bytes. The search for
/// them needs a hundred times as much memory.
const SECRET_SOURCE_BYTES_MAX: usize = 1 << 20;

/// The reason why a source has no data. It may quote any value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SourceError(pub String);

/// The error for a source whose values are too large to be masked. The message follows the name of
/// the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "has more than {SECRET_SOURCE_BYTES_MAX} bytes of values to mask; give it `secret: false`, and \
     move its secrets to another source"
)]
pub struct TooManySecrets;

/// The machine that reads the sources for one minion.
pub trait SourceHost {
    /// Returns the id of the minion.
    fn id(&self) -> &str;

    /// Returns the grains of the minion, with the labels that an operator has given it.
    fn grains(&self) -> Value;

    /// Returns the master's node groups, as a map from their names to their targets.
    fn nodegroups(&self) -> Value;

    /// Runs `line` with `/bin/sh` and returns its output. Fails unless it exits with 0.
    fn shell(&self, line: &str) -> Result<Vec<u8>, SourceError>;

    /// Sends a request with these `options` of `curl`, and returns the status and the body.
    /// Fails if no response arrives.
    fn get(&self, options: &[(&str, String)]) -> Result<(u16, Vec<u8>), SourceError>;

    /// Returns the Vault server and its token. Fails if either is not configured.
    fn vault(&self) -> Result<(Vault, String), SourceError>;

    /// Runs the `ext_pillar` module `name` in stock Salt, which sees `pillar`. Fails if the bridge
    /// is off or the module fails.
    fn module(&self, name: &str, arguments: &Json, pillar: &Value) -> Result<Json, SourceError>;
}

impl SourceError {
    /// Creates the error with the message of `cause`.
    pub fn of(cause: impl std::fmt::Display) -> Self {
        Self(cause.to_string())
    }
}

/// Reads the data that one `ext_pillar` source has for the minion of `host`. `pillar` is the data
/// merged before this source.
///
/// The data is a map, or none if the source has nothing. The caller renders the templates of a
/// `file_tree`. Fails if the source fails or returns any other kind of data.
pub fn read(
    host: &dyn SourceHost,
    ExtPillar { name, source, .. }: &ExtPillar,
    pillar: &Value,
) -> Result<Content, SourceError> {
    let id = host.id();
    let data = match source {
        // A minion id contains no shell metacharacters, but a program may mistake it for an option.
        ExtPillarSource::Command(_) if id.starts_with('-') => {
            return Err(SourceError(format!(
                "cannot pass minion id {id} to the command, which would read it as an option; use \
                 an id that does not begin with '-'"
            )));
        }
        ExtPillarSource::Command(line) => parse(name, &host.shell(&line.replace("%s", id))?)?,
        ExtPillarSource::Http(http) => parse(name, &download(host, http)?)?,
        ExtPillarSource::Vault(path) => from_vault(host, path, pillar)?,
        ExtPillarSource::FileTree(tree) => {
            return file_tree::read(tree, id, &host.grains(), &host.nodegroups());
        }
        ExtPillarSource::Module(arguments) => {
            let ordered = false;
            from_json(&host.module(name, arguments, pillar)?, ordered)
        }
    };

    if data.kind() == ValueKind::Map || data.is_none() {
        Ok(Content::Data(data))
    } else {
        Err(SourceError(format!(
            "the ext_pillar source returned a {}, but pillar data must be a map",
            data.kind()
        )))
    }
}

/// Returns the values to mask in `data`, which a source has returned for the minion `id` and the
/// pillar `given`.
///
/// Fails if they are too large to be searched for.
pub fn texts_to_hide(data: &Value, given: &Value, id: &str) -> Result<Vec<String>, TooManySecrets> {
    // A source may repeat what it was given, which is no more secret than before.
    let given = BTreeSet::from_iter(scalar_texts(given));
    let mut texts = scalar_texts(&data::without_marks(data));
    texts.retain(|text| text.len() >= SECRET_CHARS_MIN && text != id && !given.contains(text));

    if texts.iter().map(String::len).sum::<usize>() > SECRET_SOURCE_BYTES_MAX {
        return Err(TooManySecrets);
    }
    Ok(texts)
}

/// Parses a source's output as JSON if its `name` ends with `_json`, and as YAML otherwise.
fn parse(name: &str, bytes: &[u8]) -> Result<Value, SourceError> {
    if name.ends_with("_json") {
        let json: Json = Decoder::RECORD
            .json(bytes)
            .map_err(|error| SourceError(format!("invalid JSON: {error}")))?;
        return Ok(from_json(&json, false));
    }

    data::load(std::str::from_utf8(bytes).map_err(SourceError::of)?, false).map_err(SourceError::of)
}

/// Fetches the URL of an HTTP source. `%s` in the URL is replaced by the minion id and, with
/// `with_grains`, `<name>` by a grain. Fails unless the status is 200.
fn download(host: &dyn SourceHost, http: &Http) -> Result<Vec<u8>, SourceError> {
    let mut url = http.url.replace("%s", host.id());
    if http.with_grains {
        let grains = host.grains();
        url = fill_placeholders(&url, ['<', '>'], |grain| lookup_path(&grains, &grain.into(), ":"))
            .map_err(SourceError)?;
    }

    let mut options = vec![("url", url)];
    options.extend(http.header_dict.iter().map(|(name, value)| curl::header(name, value)));
    options.extend(
        http.username
            .iter()
            .map(|user| ("user", format!("{user}:{}", http.password.as_deref().unwrap_or("")))),
    );
    match host.get(&options)? {
        (200, body) => Ok(body),
        (status, _) => Err(SourceError(format!(
            "the server responded with HTTP status {status} instead of 200; check the URL and \
             credentials of this ext_pillar source"
        ))),
    }
}

/// Replaces each placeholder between `open` and `close` in `pattern` with its percent-encoded value
/// from `lookup`.
///
/// Fails unless each value is a scalar that forms a single path segment, so that a value cannot
/// lead to another path.
fn fill_placeholders(
    mut pattern: &str,
    [open, close]: [char; 2],
    lookup: impl Fn(&str) -> Option<Value>,
) -> Result<String, String> {
    let mut filled = String::new();
    while let Some((before, after_open)) = pattern.split_once(open)
        && let Some((name, rest)) = after_open.split_once(close)
    {
        let value = lookup(name)
            .filter(|value| value.as_object().is_none())
            .map(|value| python_str(&value));
        let value =
            value.filter(|value| !value.trim_matches('.').is_empty() && !value.contains('/'));
        let value = value.ok_or_else(|| {
            format!(
                "cannot fill in the placeholder {open}{name}{close}: its value is missing, empty, \
                 only dots, or contains '/'"
            )
        })?;
        filled.push_str(before);
        filled.extend(utf8_percent_encode(&value, ENCODED));
        pattern = rest;
    }

    Ok(filled + pattern)
}

/// Reads the data at `path` from Vault's key-value store, and nests it under `nesting_key` if that
/// is set. `pillar` is the data merged before this source.
fn from_vault(
    host: &dyn SourceHost,
    VaultPath { path, nesting_key }: &VaultPath,
    pillar: &Value,
) -> Result<Value, SourceError> {
    let (vault, token) = host.vault()?;

    // The path may contain `{minion}` and `{pillar[key]}`.
    let path =
        fill_placeholders(path.trim_start_matches("path=").trim_matches('/'), ['{', '}'], |name| {
            match name.strip_prefix("pillar[") {
                Some(key) => lookup_path(pillar, &key.trim_end_matches(']').into(), "]["),
                None => (name == "minion").then(|| host.id().into()),
            }
        });
    let path = path.map_err(SourceError)?;

    // The client encodes the path itself.
    let client =
        VaultClient { send: &|options| host.get(options), vault: &vault, credential: &token };
    let path = percent_decode_str(&path).decode_utf8_lossy().into_owned();
    let query = VaultQuery { path, ..VaultQuery::default() };
    let entry = if vault.limits_ext_pillar {
        let id = MinionId::new(host.id()).map_err(SourceError::of)?;
        let labels = labels_in(&data::to_json(&host.grains())[LABELS_GRAIN]);
        let reader = VaultReader { id: &id, labels: &labels, is_pillar: true };

        // As in Salt, the policies select which of the configured paths a minion gets.
        client.read_under_rules(reader, &query, |_| Ok(None))?
    } else {
        client.read_configured(&query)?
    };
    let data = entry.map(|entry| entry.data).unwrap_or_default();

    let ordered = false;
    let value = from_json(&data, ordered);
    match nesting_key.as_deref() {
        Some(key) if !data.is_null() => Ok(map_of([(key, value)])),
        _ => Ok(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url_with_role(role: &str) -> Result<String, String> {
        fill_placeholders("https://cmdb/<role>/pillar", ['<', '>'], |_| Some(role.into()))
    }

    #[test]
    fn a_grain_is_escaped_in_a_url() {
        assert_eq!(url_with_role("a b?c#d").unwrap(), "https://cmdb/a%20b%3Fc%23d/pillar");
    }

    #[test]
    fn a_grain_cannot_lead_to_another_path() {
        for role in ["..", ".", "", "web/../db"] {
            assert!(url_with_role(role).is_err(), "{role:?}");
        }
    }
}
