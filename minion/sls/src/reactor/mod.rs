//! Renders the reaction files of Salt's reactor into calls, and evaluates conditions.
//!
//! A reaction file has the form of an SLS file, but its entries are jobs and runner calls instead
//! of states. Its template prints data that a minion or a webhook wrote. That data stays behind
//! placeholders until the calls have been parsed, so it can only ever be a value in one of them
//! (ADR 76).

mod call;

use crate::data::{Value, from_json, map_of, to_json};
use crate::error::{Error, ErrorKind, Feature, SourceLocation};
use crate::jinja::{EventGuard, part_read_by};
use crate::{BASE, Renderer};
use call::{Declaration, UNORDERED};
use saltern_wire::automation::reaction::{REACTION_ACTIONS_MAX, RenderedCall};
use saltern_wire::{Map, Value as Json};
use std::sync::Arc;

/// The maximum number of characters that are kept of a call's ID, which may contain event data.
const ID_CHARS_MAX: usize = 200;

/// The event to which a reaction file reacts.
#[derive(Debug, Clone, Copy)]
pub struct Trigger<'a> {
    /// The event's tag.
    pub tag: &'a str,
    /// The event's data.
    pub data: &'a Json,
    /// Further template variables, which are trusted.
    pub variables: &'a Map,
    /// A random number, from which placeholders are made.
    pub seed: u64,
}

/// Renders the reaction file at `path` for one event, and returns its calls in order. An invalid
/// call has an error of its own, and does not stop the others.
///
/// Fails if the file is missing, does not render, or has too many calls.
pub fn render(
    renderer: &Renderer,
    environment: &str,
    path: &str,
    trigger: Trigger<'_>,
) -> Result<Vec<RenderedCall>, Error> {
    let source = renderer.tree().read_text(environment, path).map_err(Error::other)?;
    let source =
        source.ok_or_else(|| crate::jinja::missing_sls(environment, path, &start(path)))?;

    let data = part_read_by(&source, trigger.data);
    let guard = Arc::new(EventGuard::new(trigger.tag, &data, trigger.seed));
    let event = [("tag", Value::from(trigger.tag)), ("data", from_json(&data, false))];
    let further =
        trigger.variables.iter().map(|(name, value)| (name.as_str(), from_json(value, false)));
    let variables = map_of(event.into_iter().chain(further));

    let document = renderer
        .with_guard(Arc::clone(&guard))
        .render_document(environment, "", path, &source, &variables)
        .map_err(|error| explain(error, &guard))?;
    parse(to_json(&document.data), &guard, |keys| document.locate(keys), |_| false)
}

/// Parses the calls that the Python reaction file at `path` has `returned` for an event.
///
/// Nothing tracks where a program puts the event's `tag` and `data`. If those have free text or a
/// list, every call with any free text is therefore untrusted.
///
/// Fails if `returned` is not a map, or has too many calls.
pub fn parse_returned(
    path: &str,
    returned: Json,
    tag: &str,
    data: &Json,
) -> Result<Vec<RenderedCall>, Error> {
    let guard = EventGuard::new(tag, data, 0);
    let is_suspect = |declaration: &Declaration| guard.is_armed() && declaration.has_free_text();
    parse(returned, &guard, |_| start(path), is_suspect)
}

/// Returns the template that prints something exactly if the Jinja `expression` is true.
pub fn condition_template(expression: &str) -> String {
    format!("{{% if ({expression}) %}}true{{% endif %}}")
}

/// Returns whether the Jinja `expression` is true with `variables`.
///
/// Fails if the expression is invalid or raises an error.
pub fn evaluate(renderer: &Renderer, expression: &str, variables: &Map) -> Result<bool, Error> {
    // The guard has no event to guard, but it brings the step limit of reactions.
    let guard = Arc::new(EventGuard::new("none", &Json::Null, 0));
    let variables = from_json(&variables.clone().into(), false);
    let template = condition_template(expression);
    Ok(!renderer.with_guard(guard).render_text(BASE, &template, &variables)?.is_empty())
}

/// Returns the first line of the file at `path`.
fn start(path: &str) -> SourceLocation {
    SourceLocation::new(path.into(), 1)
}

/// Rewords an error whose advice does not apply to reaction files, and removes its placeholders.
fn explain(error: Error, guard: &EventGuard) -> Error {
    let message = if error.kind == ErrorKind::NeedsBridge(Feature::Renderer) {
        format!(
            "{} cannot render a reaction file, because it does not keep event data apart from \
             syntax; use jinja|yaml, jinja|json or py",
            error.summary()
        )
    } else if error.kind == ErrorKind::MissingSecret {
        "a reaction file cannot read secrets, because its jobs are stored and shown; read the \
         secret in a state that the reaction applies"
            .into()
    } else {
        guard.reveal(&error.message)
    };
    Error { message, ..error }
}

/// Parses the calls in the `rendered` data of a reaction file, and puts the event's data into them.
///
/// `locate` finds the line of an ID. A call is untrusted if it has a placeholder or `is_suspect`.
fn parse(
    rendered: Json,
    guard: &EventGuard,
    locate: impl Fn(&[&str]) -> SourceLocation,
    is_suspect: impl Fn(&Declaration) -> bool,
) -> Result<Vec<RenderedCall>, Error> {
    let entries = match guard.unfold(rendered) {
        Json::Object(entries) => entries,
        Json::Null => Map::new(),
        Json::Bool(_) | Json::Number(_) | Json::String(_) | Json::Array(_) => {
            return Err(locate(&[]).error(
                "the reaction file does not render to a dictionary; begin each call with an ID \
                 and a colon",
            ));
        }
    };

    let mut calls = Vec::new();
    for (id, body) in entries {
        let location = locate(&[id.as_str()]);
        let shown_id: String = guard.reveal(&id).chars().take(ID_CHARS_MAX).collect();
        for declaration in Declaration::all(&id, body) {
            let order = declaration.as_ref().map_or(UNORDERED, |valid| valid.order);
            let suspect = declaration.as_ref().is_ok_and(&is_suspect);
            let parsed = declaration.and_then(|declaration| declaration.into_request(guard));
            let untrusted = parsed.as_ref().is_ok_and(|(_, untrusted)| *untrusted || suspect);
            let request = parsed
                .map(|(request, _)| request)
                .map_err(|message| location.error(guard.reveal(&message)).to_string());
            calls.push((order, RenderedCall { id: shown_id.clone(), request, untrusted }));
        }

        if calls.len() > REACTION_ACTIONS_MAX {
            return Err(location.error(too_many_calls()));
        }
    }

    calls.sort_by_key(|(order, _)| *order);
    Ok(calls.into_iter().map(|(_, call)| call).collect())
}

/// Returns the message for a reaction with more than [`REACTION_ACTIONS_MAX`] calls.
pub fn too_many_calls() -> String {
    format!(
        "the reaction to one event exceeds the limit of {REACTION_ACTIONS_MAX} calls; reach \
         several minions with one target"
    )
}
