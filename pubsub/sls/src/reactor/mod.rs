//! Renders the reaction files of Salt's reactor into calls, and evaluates conditions.
//!
//! A reaction file has the form of an SLS file, but its entries are jobs and runner calls instead
//! of states. Its template prints data that a minion or a webhook wrote. The guard marks that data
//! (ADR 118). It stays behind placeholders while the calls are parsed, so that it cannot become the
//! name of an option.

mod call;

use crate::data::{Value, from_json, map_of, pairs, to_json};
use crate::error::{Error, ErrorKind, Feature, SourceLocation};
use crate::guard::{Guard, SourceKind};
use crate::{BASE, Renderer};
use call::{Declaration, UNORDERED};
use saltern_wire::reaction::{REACTION_ACTIONS_MAX, RenderedCall};
use saltern_wire::{Map, Value as Json};

/// The maximum number of characters that are kept of a call's ID, which may contain event data.
const ID_CHARS_MAX: usize = 200;

/// The event to which a reaction file reacts.
#[derive(Debug, Clone, Copy)]
pub struct Trigger<'a> {
    /// The event's tag.
    pub tag: &'a str,
    /// The event's data.
    pub data: &'a Json,
    /// Further template variables, which may come from earlier events.
    pub variables: &'a Map,
    /// Whether the rule has `trust_data`, so that the event counts as the author's own text.
    pub is_trusted: bool,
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

    render_source(renderer, environment, path, &source, trigger).map(without_locations)
}

/// Does what [`render`] does for a file with the text `source`, and also returns the location of
/// each call.
pub fn render_source(
    renderer: &Renderer,
    environment: &str,
    path: &str,
    source: &str,
    trigger: Trigger<'_>,
) -> Result<Vec<(SourceLocation, RenderedCall)>, Error> {
    let renderer = renderer.for_reaction();
    let variables = trigger.variables(renderer.guard());
    let document = renderer.render_document(environment, "", path, source, &variables);
    let document = document.map_err(explain)?;
    parse(&document.data, renderer.guard(), |keys| document.locate(keys))
}

fn without_locations(calls: Vec<(SourceLocation, RenderedCall)>) -> Vec<RenderedCall> {
    calls.into_iter().map(|(_, call)| call).collect()
}

/// Parses the calls that the Python reaction file at `path` has `returned` for an event.
///
/// Nothing can follow the event's data through a program. Only unchanged copies of its texts are
/// recognised as foreign.
///
/// Fails if `returned` is not a map, or has too many calls.
pub fn parse_returned(
    path: &str,
    returned: &Json,
    trigger: Trigger<'_>,
) -> Result<Vec<RenderedCall>, Error> {
    let guard = Guard::default();
    let returned = guard.mark_copies(&trigger.variables(&guard), &from_json(returned, true));
    parse(&returned, &guard, |_| start(path)).map(without_locations)
}

impl Trigger<'_> {
    /// Returns the map of the template's variables, which `guard` has marked.
    fn variables(self, guard: &Guard) -> Value {
        let mark = |json: &Json| {
            let value = from_json(json, false);
            if self.is_trusted {
                return value;
            }
            guard.receive(&value, SourceKind::of_event(self.tag), None)
        };

        let mut data = mark(self.data);
        if let Some(sentence) = self.start_sentence(guard) {
            let fields = pairs(&data).into_iter().map(|(name, value)| {
                let value = if name.as_str() == Some("data") { sentence.clone() } else { value };
                (name, value)
            });
            data = map_of(fields);
        }

        let event = [("tag", mark(&self.tag.into())), ("data", data)];
        let further = self.variables.iter().map(|(name, value)| (name.as_str(), mark(value)));
        map_of(event.into_iter().chain(further))
    }

    /// Returns the text `Minion ID started at TIME` of a start event, with only the id marked as
    /// foreign. Returns `None` for any other event or text, and if the event's data is trusted.
    fn start_sentence(self, guard: &Guard) -> Option<Value> {
        const BEFORE_ID: &str = "Minion ";

        let id = self.data["id"].as_str()?;
        let text = self.data["data"].as_str()?;
        let time = text.strip_prefix(BEFORE_ID)?.strip_prefix(id)?.strip_prefix(" started at ")?;
        let is_start = self.tag == "minion_start" || self.tag == format!("salt/minion/{id}/start");

        (is_start && is_start_time(time) && !self.is_trusted).then(|| {
            guard.receive_part(text, BEFORE_ID.len()..BEFORE_ID.len() + id.len(), SourceKind::Event)
        })
    }
}

/// Returns whether `text` is a time as Saltern's minion or Salt's writes it, such as
/// `2026-11-23T00:06:30.5Z` or `Mon Nov 23 00:06:30 2026`.
fn is_start_time(text: &str) -> bool {
    let is_in = |names: &str, word: &str| names.split(' ').any(|name| name == word);
    let is_numeric = |word: &str| {
        word.starts_with(|first: char| first.is_ascii_digit())
            && word.chars().all(|each| each.is_ascii_digit() || "-T:.Z".contains(each))
    };

    let words: Vec<&str> = text.split(' ').filter(|word| !word.is_empty()).collect();
    match words[..] {
        [timestamp] => is_numeric(timestamp),
        [weekday, month, day, time, year] => {
            is_in("Mon Tue Wed Thu Fri Sat Sun", weekday)
                && is_in("Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec", month)
                && [day, time, year].into_iter().all(is_numeric)
        }
        _ => false,
    }
}

/// Returns the template that prints something exactly if the Jinja `expression` is true.
pub fn condition_template(expression: &str) -> String {
    format!("{{% if ({expression}) %}}true{{% endif %}}")
}

/// Returns whether the Jinja `expression` is true with `variables`.
///
/// Fails if the expression is invalid or raises an error.
pub fn evaluate(renderer: &Renderer, expression: &str, variables: &Map) -> Result<bool, Error> {
    let variables = from_json(&variables.clone().into(), false);
    let template = condition_template(expression);
    Ok(!renderer.for_reaction().render_text(BASE, &template, &variables)?.is_empty())
}

/// Returns the first line of the file at `path`.
fn start(path: &str) -> SourceLocation {
    SourceLocation::new(path.into(), 1)
}

/// Rewords an error whose advice does not apply to reaction files.
fn explain(error: Error) -> Error {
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
        return error;
    };
    Error { message, ..error }
}

/// Parses the calls in the `rendered` data of a reaction file. `locate` finds the line of an ID.
fn parse(
    rendered: &Value,
    guard: &Guard,
    locate: impl Fn(&[&str]) -> SourceLocation,
) -> Result<Vec<(SourceLocation, RenderedCall)>, Error> {
    let entries = match to_json(&guard.conceal_strings(rendered)) {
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
        let id = guard.reveal(id);
        let location = locate(&[id.as_str()]);
        let shown_id: String = id.chars().take(ID_CHARS_MAX).collect();
        for declaration in Declaration::all(&id, body, guard) {
            let order = declaration.as_ref().map_or(UNORDERED, |valid| valid.order);
            let request = declaration
                .and_then(|declaration| declaration.into_request(guard))
                .map_err(|message| location.error(guard.reveal(message)).to_string());
            let call = RenderedCall { id: shown_id.clone(), line: location.line, request };
            calls.push((order, (location.clone(), call)));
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
