//! What is said to Python.

use saltern_sls::Foreign;
use saltern_sls::data::{self, ValueKind, is_binary, pairs, to_json};
use saltern_wire::function::Invocation;
use saltern_wire::{Map, Value};
use serde::Serialize;
use serde_json::json;

/// What Salt is asked for.
#[derive(Debug, Serialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Request<'a> {
    /// An execution function; gives `{value, retcode}`.
    Call(&'a Invocation),
    /// Why there is no such function here; null if there is.
    Lacks {
        /// `module.function`.
        function: &'a str,
        /// Whether a state function is meant.
        state: bool,
    },
    /// What state modules see of the run.
    Progress {
        /// More results for `__running__`, by tag.
        running: Map,
        /// `__lowstate__`, with which a run begins anew; empty to go on.
        lowstate: Vec<Value>,
    },
    /// One state function; gives `{returned, inputs}`, with a digest of each file and rendered
    /// template that it got.
    State {
        /// Its low chunk.
        low: Map,
        /// It must only look.
        test: bool,
        /// If `mod_watch` is meant: the chunks that changed.
        watch: Option<Vec<Value>>,
    },
    /// The data of one SLS.
    Render {
        /// Its environment.
        environment: &'a str,
        /// Its name with dots.
        sls: &'a str,
        /// Its path in the tree.
        path: &'a str,
        /// Its text, whose first line names the renderers.
        source: &'a str,
        /// Further variables, or null.
        names: Value,
    },
    /// The grains of the tree's `_grains`.
    Grains,
    /// What an external pillar adds to the minion's pillar.
    ExtPillar {
        /// The module.
        name: &'a str,
        /// What stands behind its name in the configuration.
        arguments: &'a Value,
    },
    /// The SLS, by environment, that a module of `master_tops` gives to the minion.
    Top {
        /// The module.
        name: &'a str,
        /// What stands behind its name in the configuration.
        arguments: &'a Value,
    },
    /// Reads modules anew, with what has been installed since.
    Reload,
}

impl<'a> From<&Foreign<'a>> for Request<'a> {
    fn from(&Foreign { environment, sls, path, source, names }: &Foreign<'a>) -> Self {
        Self::Render { environment, sls, path, source, names: exact(names) }
    }
}

/// Data as JSON from which Python gets back what [`to_json`] loses: bytes, and keys that are no
/// text.
pub fn exact(value: &data::Value) -> Value {
    if is_binary(value) {
        return json!({"__bytes__": hex::encode(value.as_bytes().unwrap_or_default())});
    }
    if value.kind() == ValueKind::Seq {
        return value.try_iter().into_iter().flatten().map(|item| exact(&item)).collect();
    }
    if value.kind() != ValueKind::Map {
        return to_json(value);
    }

    let pairs = pairs(value);
    if pairs
        .iter()
        .all(|(key, _)| key.as_str().is_some_and(|key| !matches!(key, "__bytes__" | "__pairs__")))
    {
        return pairs.iter().map(|(key, value)| (data::text(key), exact(value))).collect();
    }

    json!({"__pairs__": pairs.iter().map(|(key, value)| json!([exact(key), exact(value)])).collect::<Value>()})
}
