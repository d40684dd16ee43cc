//! Collects the states of an orchestration, which a master renders.
//!
//! An orchestration file is an ordinary SLS file, but its states open jobs on any minion. Neither
//! what a minion has reported nor an event's data may therefore become YAML syntax in it.

use crate::Renderer;
use crate::compile::High;
use crate::data::{Value, from_json, to_json};
use crate::error::{Error, ErrorKind};
use crate::jinja::{Document, EventGuard, free_texts};
use crate::top::SlsSelection;
use saltern_wire::Value as Json;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The place from which the states of an orchestration come.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Source {
    /// The names of SLS files in the state tree, or globs of names.
    Sls(Vec<String>),
    /// State declarations in the form that an SLS file renders to.
    High(Json),
    /// The path of a map of machines in the state tree. It has no states, and can only be shown.
    Map(String),
}

/// The part of an orchestration's pillar that may come from an event.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UntrustedPillar {
    /// The `pillar` argument of the call.
    pub data: Json,
    /// A random number, from which placeholders are made.
    pub seed: u64,
}

/// Renders the files of `source` and everything that they include, and returns their declarations.
///
/// If `untrusted` has free text, the templates print through the guard of reaction files (ADR 76).
///
/// Fails with all errors found if a file is missing or does not render, or if a declaration is
/// malformed or repeats an ID.
pub fn gather(
    renderer: &Renderer,
    environment: &str,
    source: &Source,
    untrusted: Option<&UntrustedPillar>,
) -> Result<High, Vec<Error>> {
    let (renderer, guard) = guarded(renderer, untrusted);

    let high = match source {
        Source::Sls(names) => {
            let select = |sls: &String| SlsSelection {
                environment: environment.into(),
                sls: sls.clone(),
                ..SlsSelection::default()
            };
            High::gather(&renderer, &Vec::from_iter(names.iter().map(select)))
        }
        Source::High(data) => {
            let document = Document::from_data(from_json(data, /* ordered */ true));
            High::from_document(&renderer, environment, None, &document)
        }
        Source::Map(path) => Err(vec![Error::other(format!("the map {path} has no states"))]),
    };
    high.map_err(|errors| {
        errors.into_iter().map(|error| explain(error, guard.as_deref())).collect()
    })
}

/// Renders the map of machines at `path` under the same rules as [`gather`], and returns its data.
///
/// Fails if the file is missing or does not render.
pub fn render_map(
    renderer: &Renderer,
    environment: &str,
    path: &str,
    untrusted: Option<&UntrustedPillar>,
) -> Result<Json, Error> {
    let (renderer, guard) = guarded(renderer, untrusted);
    let Some(text) = renderer.tree().read_text(environment, path).map_err(Error::other)? else {
        return Err(Error::other(format!(
            "the environment {environment} has no file {path}; publish the map, for example with \
             `saltern files push`"
        )));
    };

    let rendered = renderer.render_document(environment, "", path, &text, &Value::UNDEFINED);
    let document = rendered.and_then(|document| renderer.fill_placeholders(document));
    Ok(to_json(&document.map_err(|error| explain(error, guard.as_deref()))?.data))
}

/// Returns a renderer that trusts neither minions nor the `untrusted` pillar, and its guard if that
/// pillar has free text.
fn guarded(
    renderer: &Renderer,
    untrusted: Option<&UntrustedPillar>,
) -> (Renderer, Option<Arc<EventGuard>>) {
    let guard = untrusted
        .filter(|pillar| !free_texts(&pillar.data).is_empty())
        .map(|pillar| Arc::new(EventGuard::new("none", &pillar.data, pillar.seed)));
    let renderer = match &guard {
        Some(guard) => renderer.with_guard(Arc::clone(guard)),
        None => renderer.clone(),
    };
    renderer.distrust_all_minions();
    (renderer, guard)
}

/// Rewords an error whose advice does not apply to orchestrations, and removes its placeholders.
fn explain(error: Error, guard: Option<&EventGuard>) -> Error {
    let message = if error.kind == ErrorKind::MissingSecret {
        "an orchestration cannot read secrets, because its jobs are stored and shown; read the \
         secret in a state that the orchestration applies"
            .into()
    } else {
        guard.map_or_else(|| error.message.clone(), |guard| guard.reveal(&error.message))
    };
    Error { message, ..error }
}
