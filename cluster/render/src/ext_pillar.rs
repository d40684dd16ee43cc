//! Reads `ext_pillar` sources: commands, HTTP, Vault's key-value store and Salt's Python modules.
//!
//! A source that fails makes the pillar fail. Salt would log the error and continue without the
//! source's data.

use crate::pillar_host::RenderHost;
use crate::programs::shell;
use crate::vault;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use saltern_bridge::Request;
use saltern_config::pillar::{ExtPillar, ExtPillarSource, Http, VaultPath, placeholder_names};
use saltern_http::Response;
use saltern_sls::data::{self, Value, ValueKind, from_json, lookup_path, map_of, python_str};
use saltern_system::curl;
use saltern_wire::Decoder;
use saltern_wire::pillar::LABELS_GRAIN;

/// The bytes that are percent-encoded when a value is inserted into a URL.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Reads the data that one `ext_pillar` source has for the minion being rendered. `pillar` is the
/// data merged before this source.
///
/// Returns a map, or none if the source has no data. Fails if the source fails or returns anything
/// else.
pub(crate) fn read(
    host: &RenderHost,
    ExtPillar { name, source, .. }: &ExtPillar,
    pillar: &Value,
) -> Result<Value, String> {
    let id = host.inputs.minion.as_str();
    let data = match source {
        // A minion id contains no shell metacharacters, but a program may mistake it for an option.
        ExtPillarSource::Command(_) if id.starts_with('-') => {
            return Err(format!(
                "cannot pass minion id {id} to the command, which would read it as an option; use \
                 an id that does not begin with '-'"
            ));
        }

        // Run the command line with `%s` replaced by the minion id, and parse its output.
        ExtPillarSource::Command(line) => {
            let output = host
                .wait_for(|programs| programs.stdout(&mut shell(&line.replace("%s", id)), &[]))
                .map_err(|error| error.to_string())?;
            parse(name, &output)?
        }
        ExtPillarSource::Http(http) => parse(name, &download(host, http)?)?,
        ExtPillarSource::Vault(path) => from_vault(host, path, pillar)?,
        // Run one of Salt's own `ext_pillar` modules in Python.
        ExtPillarSource::Module(arguments) => {
            let request = Request::ExtPillar { name, arguments };
            let ordered = false;
            from_json(&host.call_salt(&host.minion(pillar), &request)?, ordered)
        }
    };

    if data.kind() == ValueKind::Map || data.is_none() {
        Ok(data)
    } else {
        Err(format!(
            "the ext_pillar source returned a {}, but pillar data must be a map",
            data.kind()
        ))
    }
}

/// Returns a warning for each unverified grain in the URL of an HTTP source. A minion could forge
/// such a grain to get another minion's data.
pub(crate) fn forgeable_url_warnings(sources: &[ExtPillar]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (number, ExtPillar { name, source, .. }) in (1..).zip(sources) {
        let ExtPillarSource::Http(Http { url, with_grains: true, .. }) = source else { continue };
        let is_verified =
            |grain: &str| matches!(grain.split(':').next(), Some("id" | LABELS_GRAIN));
        for grain in placeholder_names(url, ['<', '>']).filter(|grain| !is_verified(grain)) {
            warnings.push(format!(
                "ext_pillar {number} ({name}): 'grains.{grain}' selects the URL, but a minion can \
                 forge that grain to get another minion's data"
            ));
        }
    }
    warnings
}

/// Parses a source's output as JSON if its `name` ends with `_json`, and as YAML otherwise.
fn parse(name: &str, bytes: &[u8]) -> Result<Value, String> {
    if name.ends_with("_json") {
        return Ok(from_json(
            &Decoder::RECORD.json(bytes).map_err(|error| format!("invalid JSON: {error}"))?,
            false,
        ));
    }

    data::load(std::str::from_utf8(bytes).map_err(|error| error.to_string())?, false)
        .map_err(|error| error.to_string())
}

/// Fetches the URL of an HTTP source. `%s` in the URL is replaced by the minion id and, with
/// `with_grains`, `<name>` by a grain. Fails unless the status is 200.
fn download(host: &RenderHost, http: &Http) -> Result<Vec<u8>, String> {
    let mut url = http.url.replace("%s", host.inputs.minion.as_str());
    if http.with_grains {
        let grains = from_json(&host.inputs.grains.clone().into(), false);
        url =
            fill_placeholders(&url, ['<', '>'], |grain| lookup_path(&grains, &grain.into(), ":"))?;
    }

    let mut options = vec![("url", url)];
    options.extend(http.header_dict.iter().map(|(name, value)| curl::header(name, value)));
    options.extend(
        http.username
            .iter()
            .map(|user| ("user", format!("{user}:{}", http.password.as_deref().unwrap_or("")))),
    );
    let response = host.wait_for(|programs| programs.get(&options));
    match response.map_err(|error| error.to_string())? {
        Response { status: 200, body } => Ok(body),
        Response { status, .. } => Err(format!(
            "the server responded with HTTP status {status} instead of 200; check the URL and \
             credentials of this ext_pillar source"
        )),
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
    host: &RenderHost,
    VaultPath { path, nesting_key }: &VaultPath,
    pillar: &Value,
) -> Result<Value, String> {
    let config = host.master.config.vault.as_ref().ok_or(
        "Vault is not configured; add the key `vault` to the configuration of every master",
    )?;

    // The path may contain `{minion}` and `{pillar[key]}`.
    let path = fill_placeholders(
        path.trim_start_matches("path=").trim_matches('/'),
        ['{', '}'],
        |name| match name.strip_prefix("pillar[") {
            Some(key) => lookup_path(pillar, &key.trim_end_matches(']').into(), "]["),
            None => (name == "minion").then(|| host.inputs.minion.as_str().into()),
        },
    )?;

    let data = vault::read(host, config, &path)?;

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
    use serde_json::json;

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

    #[test]
    fn only_grains_that_a_minion_can_invent_are_reported_as_exposed() {
        let http = json!({"url": "https://cmdb/<id>/<labels:site>/<role>", "with_grains": true});
        let source = serde_json::from_value(json!({"http_json": http})).unwrap();

        let warnings = forgeable_url_warnings(&[source]);

        assert_eq!(
            warnings,
            ["ext_pillar 1 (http_json): 'grains.role' selects the URL, but a minion can forge \
                 that grain to get another minion's data"]
        );
    }
}
