//! The part of a host's recorded answers that is about Python (ADR 146).
//!
//! Python can read its own code, the grains and the pillar, so its answers hold only for those.
//! A minion records their digests, and a preview compares them with the inputs that it has.
//!
//! These facts are stored as the answers to calls that no template can make. The limits on the size
//! of a record, and on answers that keep changing, therefore apply to them too.

use crate::tree::CustomModules;
use saltern_sls::data::unpack_to_json;
use saltern_sls::secrets::Secrets;
use saltern_wire::files::{ObjectId, ObjectKind};
use saltern_wire::function::Invocation;
use saltern_wire::pillar::PROCESS_GRAINS;
use saltern_wire::{Map, Value};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// The inputs from which Python has computed the answers in a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PythonInputs {
    /// The [`pillar_digest`] of the minion's pillar.
    pub pillar: String,
    /// The [`host_digest`] of the minion.
    pub host: String,
    /// The [`code_digest`] of each environment from which modules were loaded.
    pub code: BTreeMap<String, String>,
}

impl PythonInputs {
    /// Returns the call under which the inputs are recorded.
    pub fn question() -> Invocation {
        Invocation { function: "__inputs__".into(), ..Invocation::default() }
    }
}

/// Returns the call under which a record says whether Python has `function`.
pub fn existence_question(function: &str) -> Invocation {
    let arguments = vec![function.into()];
    Invocation { function: "__has__".into(), arguments, ..Invocation::default() }
}

/// Returns a digest of the `packed` pillar. The `secrets` in it are masked first, so that the
/// digest does not help to guess them.
pub fn pillar_digest(packed: &Value, secrets: impl IntoIterator<Item = String>) -> String {
    let mut data = unpack_to_json(packed.clone());
    let hidden = Secrets::default();
    hidden.hide(secrets);
    hidden.mask_json(&mut data);
    digest(&data.to_string())
}

/// Returns a digest of `grains`, which include the labels, and of the node groups in `options`.
pub fn host_digest(grains: &Map, options: &Map) -> String {
    let grains = grains.iter().filter(|(name, _)| !PROCESS_GRAINS.contains(&name.as_str()));
    let groups = options.get("nodegroups").and_then(Value::as_object).into_iter().flatten();
    digest(&json!([BTreeMap::from_iter(grains), BTreeMap::from_iter(groups)]).to_string())
}

/// Returns a digest of the custom modules among `files`, which are paths with their git ids.
pub fn code_digest<'a>(files: impl IntoIterator<Item = (&'a str, ObjectId)>) -> String {
    let is_module = |path: &str| {
        let dir = path.split_once('/').map(|(dir, _)| dir).unwrap_or_default();
        CustomModules::DIRS.contains(&dir) && !path.contains("__pycache__")
    };
    let modules = BTreeMap::from_iter(files.into_iter().filter(|(path, _)| is_module(path)));
    digest(&Vec::from_iter(modules.iter().map(|(path, id)| format!("{id} {path}"))).join("\0"))
}

fn digest(text: &str) -> String {
    ObjectId::of(ObjectKind::Blob, text.as_bytes()).map(|id| id.to_string()).unwrap_or_default()
}
