//! Renders and compiles an orchestration inside a worker process.

use super::protocol::{MasterAccess, TaskInputs};
use super::remote::{CachedFiles, MasterProxy};
use crate::error::{sanitize_message, take_warnings};
use saltern_sls::compile::High;
use saltern_sls::data::{from_json, to_json, unpack};
use saltern_sls::orchestration::{self, Source};
use saltern_sls::secrets::Secrets;
use saltern_sls::{Error, Minion, Renderer};
use saltern_wire::Value;
use saltern_wire::id::MASTER_ID;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The maximum size of a compiled orchestration as JSON, in bytes. It is stored in the Raft log.
const COMPILED_BYTES_MAX: usize = 4 << 20;

/// The maximum number of errors that are reported for one orchestration.
const ERRORS_MAX: usize = 20;

/// A task that renders one orchestration.
#[derive(Serialize, Deserialize)]
pub(crate) struct OrchestrationTask {
    /// The revisions of the state tree, and the data that templates see.
    pub inputs: TaskInputs,
    pub source: Source,
    pub environment: String,
    /// The `exclude` argument of the call.
    pub exclude: Value,
    /// The secret strings in the pillar, which must not end up in a state.
    pub hidden: Vec<String>,
    /// The top-level keys of the masters' pillar, if the starter may not read it.
    pub withheld_keys: Vec<String>,
    pub stage: Stage,
}

/// The form in which a worker returns an orchestration.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// The declarations, as `state.show_sls` returns them.
    High,
    /// The ordered states.
    Low,
}

/// The reason why a worker returns no orchestration.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum OrchestrationFailure {
    /// The files have errors with these messages.
    Errors(Vec<String>),
    /// A template has looked at a part of the masters' pillar that is withheld from it.
    WithheldPillar,
}

impl OrchestrationFailure {
    /// Returns the messages for the starter of the orchestration.
    pub(crate) fn into_messages(self) -> Vec<String> {
        match self {
            Self::Errors(messages) => messages,
            Self::WithheldPillar => vec![format!(
                "a template reads the pillar of {MASTER_ID}, which its starter may not see; ask an \
                 admin to add {MASTER_ID} to the targets of the token or rule"
            )],
        }
    }
}

/// Returns the orchestration of `task` as JSON text.
pub(super) fn perform(
    master: Arc<dyn MasterAccess>,
    task: OrchestrationTask,
) -> Result<String, OrchestrationFailure> {
    let OrchestrationTask { inputs, source, environment, exclude, hidden, withheld_keys, stage } =
        task;
    let files = Arc::new(CachedFiles::new(master, inputs.revisions.clone()));
    let proxy = Arc::new(MasterProxy::new(files, &inputs));
    proxy.secrets.hide(hidden);

    let [grains, options] =
        [inputs.grains, inputs.options].map(|map| from_json(&map.into(), false));
    let minion = Minion { grains, pillar: unpack(&inputs.pillar), options };
    let renderer = Renderer::new(proxy.clone(), proxy.clone(), &minion);

    if let Source::Map(path) = &source {
        let render = || orchestration::render_map(&renderer, &environment, path);
        let map = refuse_withheld_keys(&renderer, &withheld_keys, render)?;
        let map = map.and_then(|map| take_warnings(&renderer).map(|_| map));
        let encoded = map.and_then(|map| encode_map(path, &map, &proxy.secrets));
        return encoded
            .map_err(|error| OrchestrationFailure::Errors(messages(&[error], &proxy.secrets)));
    }

    let gather = || orchestration::gather(&renderer, &environment, &source);
    let gathered = refuse_withheld_keys(&renderer, &withheld_keys, gather)?;
    let encoded = gathered.and_then(|mut high| {
        high.exclude_argument(&exclude);
        encode(&renderer, high, stage, &minion.pillar, &proxy.secrets)
    });
    encoded.map_err(|errors| OrchestrationFailure::Errors(messages(&errors, &proxy.secrets)))
}

/// Returns the result of `render`, which uses `renderer`.
///
/// Fails if a template has looked for one of the `withheld_keys` in the pillar, or has used the
/// whole pillar while a key is withheld. Its output would differ from what its author expects.
fn refuse_withheld_keys<T>(
    renderer: &Renderer,
    withheld_keys: &[String],
    render: impl FnOnce() -> T,
) -> Result<T, OrchestrationFailure> {
    if withheld_keys.is_empty() {
        return Ok(render());
    }

    let (rendered, reads) = renderer.watch_reads(render);
    if reads.has_pillar_key(|key| withheld_keys.iter().any(|withheld| withheld == key)) {
        return Err(OrchestrationFailure::WithheldPillar);
    }
    Ok(rendered)
}

/// Brings `high` to `stage`, and returns it as JSON text. `pillar` is what its templates saw.
///
/// Fails if it does not compile, contains one of the `secrets` or is too large. Under `strict`,
/// also fails if `renderer` has a warning.
fn encode(
    renderer: &Renderer,
    high: High,
    stage: Stage,
    pillar: &saltern_sls::data::Value,
    secrets: &Secrets,
) -> Result<String, Vec<Error>> {
    let warnings = || take_warnings(renderer).map_err(|error| vec![error]);
    let text = match stage {
        Stage::High => {
            let mut shown = to_json(&high.show()?);
            warnings()?;
            secrets.mask_json(&mut shown);
            shown.to_string()
        }
        Stage::Low => {
            let mut low = high.compile()?;
            low.warnings = messages(&warnings()?, secrets);
            low.record_checked_pillar(pillar);
            for state in low.states() {
                if state.chunk.values().any(|value| has_secret(&to_json(value), secrets)) {
                    return Err(vec![state.location.error(format!(
                        "the state '{}' contains a secret from the pillar, but the jobs of an \
                         orchestration are stored and shown; read the secret in a state that the \
                         orchestration applies, or give an external source without secrets \
                         `secret: false`",
                        state.id
                    ))]);
                }
            }
            serde_json::to_string(&low).map_err(|error| vec![Error::other(error)])?
        }
    };

    if text.len() > COMPILED_BYTES_MAX {
        return Err(vec![Error::other(format!(
            "the compiled orchestration has {} bytes, which exceeds the limit of \
             {COMPILED_BYTES_MAX}; reach several minions with one state, or split it into \
             orchestrations that `salt.runner` starts",
            text.len()
        ))]);
    }
    Ok(text)
}

/// Returns the `map` of machines from the file `path` as JSON text.
///
/// Fails if it contains one of the `secrets` or is too large.
fn encode_map(path: &str, map: &Value, secrets: &Secrets) -> Result<String, Error> {
    if has_secret(map, secrets) {
        return Err(Error::other(format!(
            "{path} contains a secret from the pillar, but the keys of a map are stored and \
             shown; put the secret into the pillar of the minion that needs it"
        )));
    }

    let text = map.to_string();
    if text.len() > COMPILED_BYTES_MAX {
        return Err(Error::other(format!(
            "{path} renders to more than {COMPILED_BYTES_MAX} bytes; split the map"
        )));
    }
    Ok(text)
}

/// Returns whether `value` contains one of the `secrets`.
pub(crate) fn has_secret(value: &Value, secrets: &Secrets) -> bool {
    let mut masked = value.clone();
    secrets.mask_json(&mut masked);
    masked != *value
}

/// Returns one short line for each of the first `errors`, with the `secrets` masked.
fn messages(errors: &[Error], secrets: &Secrets) -> Vec<String> {
    let (shown, omitted) = errors.split_at(errors.len().min(ERRORS_MAX));
    let mut messages: Vec<String> =
        shown.iter().map(|error| sanitize_message(&error.to_string(), secrets)).collect();
    if !omitted.is_empty() {
        messages.push(format!("{} further errors are not shown", omitted.len()));
    }
    messages
}
