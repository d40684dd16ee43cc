//! `ext_pillar`: commands, HTTP, and the key-value store of Vault.
//!
//! **Invariants.** A source that fails is an error, where Salt logs it and goes on without its
//! data.

use crate::host::Host;
use crate::programs::shell;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use saltern_bridge::Request;
use saltern_config::pillar::{External, Http, Source, Vault, VaultPath, names_in};
use saltern_consensus::pki::secrets;
use saltern_sls::data::{self, Value, ValueKind, find, from_json, map_of, text};
use saltern_wire::Value as Json;
use saltern_wire::pillar::LABELS_GRAIN;

/// The bytes that are percent-encoded when a value is inserted into a URL.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// What one source has for the host's minion: a map. `so_far` is the pillar before it.
pub(crate) fn read(
    host: &Host,
    External { name, source }: &External,
    so_far: &Value,
) -> Result<Value, String> {
    let id = host.inputs.minion.as_str();
    let data = match source {
        // An id has no character that a shell looks at, but a program may take it for an option.
        Source::Command(_) if id.starts_with('-') => {
            return Err(format!("the id {id} would be read as an option"));
        }
        Source::Command(line) => parse(
            name,
            &host.wait_for(|programs| programs.stdout(&mut shell(&line.replace("%s", id)), &[]))?,
        )?,
        Source::Http(http) => parse(name, &download(host, http)?)?,
        Source::Vault(path) => from_vault(host, path, so_far)?,
        Source::Module(arguments) => from_json(
            &host.ask_salt(&host.minion(so_far), &Request::ExtPillar { name, arguments })?,
            false,
        ),
    };

    if data.kind() == ValueKind::Map || data.is_none() {
        Ok(data)
    } else {
        Err(format!("it gave a {}, not a map", data.kind()))
    }
}

/// Describes the sources whose URL a minion can choose by inventing a grain.
pub(crate) fn exposed(sources: &[External]) -> Vec<String> {
    let mut places = Vec::new();
    for (number, External { name, source }) in (1..).zip(sources) {
        let Source::Http(Http { url, with_grains: true, .. }) = source else { continue };
        let is_proven = |grain: &str| matches!(grain.split(':').next(), Some("id" | LABELS_GRAIN));
        for grain in names_in(url, ['<', '>']).filter(|grain| !is_proven(grain)) {
            places.push(format!(
                "ext_pillar {number} ({name}): 'grains.{grain}' decides who gets which URL"
            ));
        }
    }
    places
}

fn parse(name: &str, bytes: &[u8]) -> Result<Value, String> {
    if name.ends_with("_json") {
        return Ok(from_json(
            &serde_json::from_slice(bytes).map_err(|error| format!("JSON: {error}"))?,
            false,
        ));
    }

    data::load(std::str::from_utf8(bytes).map_err(|error| error.to_string())?, false)
        .map_err(|error| error.to_string())
}

fn download(host: &Host, http: &Http) -> Result<Vec<u8>, String> {
    let mut url = http.url.replace("%s", host.inputs.minion.as_str());
    if http.with_grains {
        let grains = from_json(&host.inputs.grains.clone().into(), false);
        url = fill(&url, ['<', '>'], |grain| find(&grains, &grain.into(), ":"))?;
    }

    let mut options = vec![("url", url)];
    options.extend(
        http.header_dict.iter().map(|(name, value)| ("header", format!("{name}: {value}"))),
    );
    options.extend(
        http.username
            .iter()
            .map(|user| ("user", format!("{user}:{}", http.password.as_deref().unwrap_or("")))),
    );
    match host.wait_for(|programs| programs.get(&options))? {
        (200, body) => Ok(body),
        (status, _) => Err(format!("the server answered with status {status}")),
    }
}

/// Replaces each name in `brackets` by its value, as one segment of a URL.
fn fill(
    mut pattern: &str,
    [open, close]: [char; 2],
    value: impl Fn(&str) -> Option<Value>,
) -> Result<String, String> {
    let mut filled = String::new();
    while let Some((before, (name, rest))) =
        pattern.split_once(open).and_then(|(a, b)| Some((a, b.split_once(close)?)))
    {
        let value =
            value(name).filter(|value| value.as_object().is_none()).map(|value| text(&value));
        let value =
            value.filter(|value| !value.trim_matches('.').is_empty() && !value.contains('/'));
        let value = value.ok_or_else(|| {
            format!("{open}{name}{close} has no value that is one part of a path")
        })?;
        filled.push_str(before);
        filled.extend(utf8_percent_encode(&value, ENCODED));
        pattern = rest;
    }

    Ok(filled + pattern)
}

fn from_vault(
    host: &Host,
    VaultPath { path, nesting_key }: &VaultPath,
    so_far: &Value,
) -> Result<Value, String> {
    let vault = host
        .master
        .config
        .vault
        .as_ref()
        .ok_or("the master's configuration lacks the key `vault`")?;

    let path = fill(path.trim_start_matches("path=").trim_matches('/'), ['{', '}'], |name| {
        match name.strip_prefix("pillar[") {
            Some(key) => find(so_far, &key.trim_end_matches(']').into(), "]["),
            None => (name == "minion").then(|| host.inputs.minion.as_str().into()),
        }
    })?;

    let mount = ask_vault(host, vault, &format!("sys/internal/ui/mounts/{path}"))?;
    let prefix =
        mount["path"].as_str().ok_or_else(|| format!("{} has no store at {path}", vault.url))?;
    let data = match path.strip_prefix(prefix).filter(|_| mount["options"]["version"] == "2") {
        Some(rest) => ask_vault(
            host,
            vault,
            &format!("{prefix}data/{}", rest.strip_prefix("data/").unwrap_or(rest)),
        )?["data"]
            .clone(),
        None => ask_vault(host, vault, &path)?,
    };

    let nesting_key = nesting_key.as_deref().filter(|_| !data.is_null());
    Ok(nesting_key.into_iter().fold(from_json(&data, false), |data, key| map_of([(key, data)])))
}

/// The `data` of an answer; null if Vault says that there is nothing at this path.
fn ask_vault(host: &Host, vault: &Vault, path: &str) -> Result<Json, String> {
    let token = secrets::read(host.master.tables(), &host.master.ring, &vault.token_secret)
        .map_err(|error| error.to_string())?;
    let url = format!("{}/v1/{path}", vault.url.trim_end_matches('/'));
    let mut options = vec![("url", url), ("header", format!("X-Vault-Token: {}", *token))];
    options.extend(
        vault
            .namespace
            .iter()
            .map(|namespace| ("header", format!("X-Vault-Namespace: {namespace}"))),
    );

    options.extend(vault.verify.iter().map(|file| ("cacert", file.clone())));
    let (status, body) = host.wait_for(|programs| programs.get(&options))?;
    let answer: Json = serde_json::from_slice(&body).unwrap_or_default();
    match status {
        200 | 404 if answer.is_object() && answer["errors"][0].is_null() => {
            Ok(answer["data"].clone())
        }
        _ => Err(format!(
            "Vault answered {path} with status {status}: {}",
            answer["errors"][0].as_str().unwrap_or("no cause").trim()
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn url_with_role(role: &str) -> Result<String, String> {
        fill("https://cmdb/<role>/pillar", ['<', '>'], |_| Some(role.into()))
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

        let places = exposed(&[source]);

        assert_eq!(places, ["ext_pillar 1 (http_json): 'grains.role' decides who gets which URL"]);
    }
}
