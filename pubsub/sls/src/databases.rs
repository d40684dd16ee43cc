//! The functions `vault.read_secret`, `vault.list_secrets` and `sdb.get` (ADR 145).
//!
//! Minions, masters and `salt-ssh` share this code. Each provides the values as [`Databases`], and
//! decides there what may be read.
//!
//! **Invariant.** A default, or the null of `sdb.get`, stands only for a value that does not exist.
//! Any other problem is an error.

use crate::Error;
use crate::data::{from_json, load, python_str};
use crate::ext_pillar::VaultResult;
use crate::secrets::scalar_texts;
use saltern_wire::Value as Json;
use saltern_wire::function::Invocation;
use saltern_wire::vault::{DATABASE_FUNCTIONS, VaultQuery, split_sdb_url};
use serde_json::json;

/// The databases of the machine that runs a function for one minion.
pub trait Databases {
    /// Answers `query`. Fails if the minion may not read the path, or if Vault does not answer.
    fn vault(&self, query: &VaultQuery) -> VaultResult;

    /// Returns the `sdb` profile `name`, or null if there is none. Fails if that is not known.
    fn profile(&self, name: &str) -> Result<Json, Error>;

    /// Returns the environment variable `name`, or null if it is not set. Fails if the environment
    /// may not be read.
    fn variable(&self, name: &str) -> Result<Json, Error>;

    /// Runs `call`, a call of `sdb.get` whose `driver` is not built in. Fails if no Python may run
    /// it, or if the driver fails.
    fn other_driver(&self, driver: &str, call: &Invocation) -> Result<Json, Error>;
}

/// Returns whether [`call`] runs `function`.
pub fn is_function(function: &str) -> bool {
    DATABASE_FUNCTIONS.contains(&function)
}

/// Runs `call`, for whose function [`is_function`] holds. The caller must mask the
/// [`secret_texts`] of the result.
///
/// Fails if an argument is invalid, if `databases` fails, or if a secret is missing and the call
/// has no default.
pub fn call(databases: &dyn Databases, call: &Invocation) -> Result<Json, Error> {
    crate::jinja::check_call(call)?;
    match call.function.as_str() {
        "sdb.get" => look_up(databases, call),
        "vault.list_secrets" => list_secrets(databases, call),
        _ => read_secret(databases, call),
    }
}

/// Returns the texts to mask in `value`, which `call` has returned. These are not the names of
/// secrets, their metadata, or an argument such as the default.
pub fn secret_texts(call: &Invocation, value: &Json) -> Vec<String> {
    let secret = match call.function.as_str() {
        "sdb.get" if argument(call, 0, "uri") != Some(value) => value,
        "vault.read_secret" if argument(call, 3, "default") != Some(value) => {
            let has_metadata = flag(call, 2, "metadata")
                && value.as_object().is_some_and(|entries| entries.len() == 2)
                && value["metadata"]["created_time"].is_string();
            value.get("data").filter(|_| has_metadata).unwrap_or(value)
        }
        _ => return Vec::new(),
    };

    // A value that is printed into an SLS without quotes is parsed as YAML, and may be cut short.
    let mut texts = scalar_texts(&from_json(secret, /* ordered */ false));
    let lines = texts.iter().filter(|text| !text.trim().contains('\n'));
    let parsed = Vec::from_iter(lines.filter_map(|text| load(text, /* ordered */ false).ok()));
    texts.extend(parsed.iter().filter_map(|value| value.as_str().map(str::to_owned)));
    texts
}

/// Implements `vault.read_secret`.
fn read_secret(databases: &dyn Databases, call: &Invocation) -> Result<Json, Error> {
    let version = text(call, 4, "version").map(|version| version.parse::<u64>()).transpose();
    let version = version.map_err(|_| Error::other("the argument version must be a number"))?;
    let query = VaultQuery { path: path(call)?, version, lists: false };
    let default = argument(call, 3, "default").cloned();
    let Some(entry) = databases.vault(&query).map_err(Error::other)? else {
        return default.ok_or_else(|| missing("secret", &query));
    };

    if let Some(key) = text(call, 1, "key") {
        let value = entry.data.get(&key).cloned().or(default);
        return value.ok_or_else(|| missing(&format!("key '{key}'"), &query));
    }
    let has_metadata = flag(call, 2, "metadata") && !entry.metadata.is_null();
    Ok(if has_metadata { json!(entry) } else { entry.data })
}

/// Implements `vault.list_secrets`.
fn list_secrets(databases: &dyn Databases, call: &Invocation) -> Result<Json, Error> {
    let query = VaultQuery { path: path(call)?, version: None, lists: true };
    let Some(entry) = databases.vault(&query).map_err(Error::other)? else {
        return argument(call, 1, "default").cloned().ok_or_else(|| missing("secrets", &query));
    };

    let names = entry.data["keys"].clone();
    Ok(if flag(call, 2, "keys_only") { names } else { json!({"keys": names}) })
}

/// Implements `sdb.get`. Only the driver is taken from the profile, so a profile cannot choose a
/// server.
fn look_up(databases: &dyn Databases, call: &Invocation) -> Result<Json, Error> {
    let url = argument(call, 0, "uri");
    let url = url.ok_or_else(|| Error::other("the argument uri is missing"))?;
    let is_strict = flag(call, 1, "strict");
    let Some((name, key)) = url.as_str().and_then(split_sdb_url) else {
        if is_strict {
            return Err(Error::other("invalid uri; write it as sdb://PROFILE/KEY"));
        }
        return Ok(url.clone());
    };

    match databases.profile(name)?["driver"].as_str() {
        Some("vault") => look_up_in_vault(databases, key),
        Some("env") => databases.variable(key),
        Some(driver) => databases.other_driver(driver, call),
        None => {
            let message = format!(
                "the sdb profile '{name}' does not exist; add it to `salt_options`, with its \
                 `driver`"
            );
            if is_strict {
                return Err(Error::other(message));
            }
            crate::jinja::warn(message);
            Ok(url.clone())
        }
    }
}

/// Returns the value at `address`, which is `PATH/KEY`, `PATH?KEY` or the path of a whole secret.
/// Returns null if there is none.
fn look_up_in_vault(databases: &dyn Databases, address: &str) -> Result<Json, Error> {
    let Some((path, key)) = address.rsplit_once('?').or_else(|| address.rsplit_once('/')) else {
        return Err(Error::other("invalid uri for Vault; write it as sdb://PROFILE/PATH/KEY"));
    };
    let read = |path: String| {
        databases.vault(&VaultQuery { path, ..VaultQuery::default() }).map_err(Error::other)
    };

    // A path of one segment is a mount point, which is never a secret.
    if path.trim_matches('/').contains('/')
        && let Some(entry) = read(path.into())?
    {
        return Ok(entry.data[key].clone());
    }
    Ok(read(format!("{path}/{key}"))?.map(|entry| entry.data).unwrap_or_default())
}

fn missing(what: &str, query: &VaultQuery) -> Error {
    Error::other(format!("Vault has no {what} at {}; check it, or pass a default", query.path))
}

fn argument<'a>(call: &'a Invocation, position: usize, name: &str) -> Option<&'a Json> {
    call.arguments.get(position).or(call.keywords.get(name))
}

/// Returns an argument as text, or `None` if it is missing or null.
fn text(call: &Invocation, position: usize, name: &str) -> Option<String> {
    let value = argument(call, position, name).filter(|value| !value.is_null())?;
    Some(python_str(&from_json(value, /* ordered */ false)))
}

fn flag(call: &Invocation, position: usize, name: &str) -> bool {
    let value = argument(call, position, name);
    value.is_some_and(|value| from_json(value, /* ordered */ false).is_true())
}

fn path(call: &Invocation) -> Result<String, Error> {
    text(call, 0, "path").ok_or_else(|| Error::other("the argument path is missing"))
}
