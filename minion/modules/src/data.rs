//! The `data.*` functions, which keep a mapping on the minion's disk between jobs.
//!
//! Each change replaces the whole file. A lock on its directory keeps concurrent jobs from losing
//! each other's changes.

use crate::host::{Permissions, cache_dir, cannot};
use crate::limit::Layer;
use crate::{Args, ArgumentError, Function, FunctionError, FunctionResult, Host, HostMut, python};
use saltern_wire::{Decoder, Map, Value};
use serde_json::json;
use std::fs::File;
use std::path::{Path, PathBuf};

const FILE_NAME: &str = "datastore.json";

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("data.cas", |host, args| {
        let key = args.required_text("key")?;
        edit(host, |store| {
            let is_expected = store.get(&key) == Some(&json!(args.get("old_value")));
            if is_expected {
                store.insert(key, json!(args.get("value")));
            }
            json!(is_expected)
        })
    }),
    Function::writes("data.clear", |host, _| {
        host.remove(directory(host).join(FILE_NAME)).map(|()| json!(true).into())
    }),
    Function::writes("data.dump", dump),
    Function::reads("data.get", get),
    Function::reads("data.has_key", |host, args| {
        Ok(json!(load(host)?.contains_key(&args.required_text("key")?)).into())
    }),
    Function::reads("data.items", |host, _| Ok(json!(load(host)?).into())),
    Function::reads(
        "data.keys",
        |host, _| Ok(Value::from_iter(load(host)?.keys().cloned()).into()),
    ),
    Function::reads("data.load", |host, _| Ok(json!(load(host)?).into())),
    Function::writes("data.pop", |host, args| {
        let key = args.required_text("key")?;
        edit(host, |store| store.shift_remove(&key).unwrap_or_else(|| json!(args.get("default"))))
    }),
    Function::writes("data.update", |host, args| {
        let key = args.required_text("key")?;
        edit(host, |store| {
            store.insert(key, json!(args.get("value")));
            json!(true)
        })
    }),
    Function::reads("data.values", |host, _| {
        Ok(Value::from_iter(load(host)?.values().cloned()).into())
    }),
];

/// Returns the directory of the file, which is the minion's option `cachedir`.
fn directory(host: &Host) -> PathBuf {
    let configured = host.tree().setting(Layer::Config, "cachedir");
    Path::new(configured.as_ref().and_then(Value::as_str).unwrap_or(cache_dir())).to_owned()
}

/// Reads the mapping, which is empty if nothing was stored yet.
fn load(host: &Host) -> Result<Map, FunctionError> {
    let path = directory(host).join(FILE_NAME);
    let Some(bytes) = host.read(&path)? else { return Ok(Map::new()) };
    Decoder::RECORD.json(&bytes).map_err(cannot("read", &path))
}

/// Applies `change` to the stored mapping, and returns the value that `change` returns.
fn edit(host: &HostMut, change: impl FnOnce(&mut Map) -> Value) -> FunctionResult {
    let directory = directory(host);
    host.create_dirs_with(&directory, Permissions::mode(0o700))?;
    let lock = File::open(host.followed_path(&directory)).map_err(cannot("lock", &directory))?;
    lock.lock().map_err(cannot("lock", &directory))?;

    let mut store = load(host)?;
    let returned = change(&mut store);
    host.write(directory.join(FILE_NAME), Value::from(store).to_string(), 0o600)?;
    Ok(returned.into())
}

/// Implements `data.dump`, whose argument is a mapping or the text of one.
fn dump(host: &HostMut, args: &Args) -> FunctionResult {
    let given = json!(args.get("new_data"));
    let parsed = given.as_str().and_then(|text| saltern_wire::value::from_word(text).ok());
    let Value::Object(new) = parsed.unwrap_or(given) else {
        return Err(ArgumentError("new_data must be a mapping, such as {key: value}".into()).into());
    };

    edit(host, |store| {
        *store = new;
        json!(true)
    })
}

/// Implements `data.get`. For a list of keys, missing keys are left out unless there is a default.
fn get(host: &Host, args: &Args) -> FunctionResult {
    let store = load(host)?;
    let value_of = |key: &Value| store.get(&python::text(key)).or(args.get("default")).cloned();
    Ok(match args.get("key") {
        Some(Value::Array(keys)) => Value::from_iter(keys.iter().filter_map(value_of)),
        key => json!(key.and_then(value_of)),
    }
    .into())
}
