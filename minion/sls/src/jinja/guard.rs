//! Keeps the data of an event from becoming YAML in a reaction file (ADR 76).
//!
//! ```text
//!   {{ data.text }} ── print ──▶ placeholder ── YAML ──▶ actions ── fill ──▶ the text, as a value
//! ```
//!
//! A *word* is a string that cannot be YAML syntax, and any other string is *free text*. The guard
//! does nothing while an event holds only words, numbers and booleans. It is *armed* as soon as
//! free text or a list reaches the template from the outside. From then on, a value is printed as
//! it is only if it is a word or provably the template's own text. Everything else is printed as a
//! placeholder, so no filter or operator can smuggle syntax past the guard.
//!
//! The template's own text is the output of its macros and blocks, whose expressions have passed
//! the guard already. Such a string is recognised by its address and not by its content, because a
//! sender could repeat the content.

use super::arguments::Arguments;
use super::{current_renderer, rewrite};
use crate::data::python::printed;
use crate::data::{Value, ValueKind, from_json, python_str, template_error, to_json};
use minijinja::value::{Kwargs, Object, ObjectRepr};
use minijinja::{Environment, Error, State};
use parking_lot::Mutex;
use saltern_wire::Value as Json;
use saltern_wire::lowstate::KEYWORDS_MARK;
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

/// The filters whose output YAML reads back as their input.
const SERIALIZERS: [&str; 7] = [
    "json",
    "tojson",
    "yaml",
    "yaml_encode",
    "yaml_dquote",
    "yaml_squote",
    "dict_to_sls_yaml_params",
];

/// The guard for one rendering of one reaction file.
pub(crate) struct EventGuard {
    /// The random start of every placeholder. A number and an `x` follow it.
    prefix: String,
    /// The event's data.
    data: Json,
    state: Mutex<GuardState>,
}

#[derive(Default)]
struct GuardState {
    is_armed: bool,
    /// The free texts that came from the outside, or that a filter made from a word.
    foreign: HashSet<String>,
    /// The strings whose origin is known, by address. Each is kept, so that its address is not
    /// reused.
    known: HashMap<usize, (Arc<str>, Provenance)>,
    /// The values that were printed as placeholders, by the number in the placeholder.
    hidden: Vec<Hidden>,
}

/// The known origin of a string.
#[derive(Clone)]
enum Provenance {
    /// The template wrote the string, and the guard has checked what it printed into it.
    Template,
    /// A serializer made the string from this value.
    Serialized(Json),
}

/// A value that was printed as a placeholder.
struct Hidden {
    /// The text that Salt would have printed.
    text: String,
    /// The value that takes the place of a placeholder that is a whole unquoted scalar. With
    /// `None`, the text does.
    value: Option<Json>,
}

/// A macro whose output is recorded as the template's own text.
#[derive(Debug)]
struct RecordedMacro(Value);

/// Returns the guard of the rendering on this thread, or `None` unless that is a reaction file.
pub(super) fn current() -> Option<Arc<EventGuard>> {
    current_renderer()?.0.guard.clone()
}

/// Makes an environment print through the guard, and registers the helpers that
/// [`rewrite::rewrite`] inserts into reaction files.
pub(super) fn register(jinja: &mut Environment<'static>) {
    jinja.set_formatter(|out, _, value| {
        let text = current().map_or_else(|| printed(value), |guard| guard.print(value));
        Ok(out.write_str(&text)?)
    });
    jinja.add_filter(rewrite::OWN_TEXT, own_text);
    jinja.add_function(rewrite::RECORDED, |inner: Value| Value::from_object(RecordedMacro(inner)));
}

/// Records that the template itself wrote the string `value`.
fn own_text(value: Value) -> Value {
    match current() {
        Some(guard) => guard.remember(value, Provenance::Template),
        None => value,
    }
}

/// Returns whether `text` is a word: a string that is at most one scalar wherever it is printed in
/// YAML, and that has no special meaning in a shell, a target or a path.
fn is_word(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric() || "_/".contains(first))
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_./@:+-".contains(c))
        && !text.ends_with(['@', ':', '+', '-'])
        && !text.contains("..")
        && text != KEYWORDS_MARK
        && !selects_matcher(text)
}

/// Returns whether `text` begins like `E@.` or `G@os:Debian`, which match many minions in a
/// compound target. Some of these prefixes can have a delimiter before the `@`.
fn selects_matcher(text: &str) -> bool {
    matches!(text.as_bytes(), [b'A'..=b'Z', b'@', ..] | [b'G' | b'P' | b'I' | b'J', _, b'@', ..])
}

/// Returns whether `text` has several lines. Their indentation decides where they end up in YAML.
fn has_several_lines(text: &str) -> bool {
    text.trim_end().contains('\n')
}

/// Returns the strings in `json` that are not words, including the keys of its maps.
pub(crate) fn free_texts(json: &Json) -> Vec<&str> {
    match json {
        Json::Null | Json::Bool(_) | Json::Number(_) => Vec::new(),
        Json::String(text) => Vec::from_iter((!is_word(text)).then_some(text.as_str())),
        Json::Array(items) => items.iter().flat_map(free_texts).collect(),
        Json::Object(map) => {
            let keys = map.keys().map(String::as_str).filter(|key| !is_word(key));
            keys.chain(map.values().flat_map(free_texts)).collect()
        }
    }
}

/// Returns whether an event's `data` has a list or map where a template could expect a string. The
/// map under the key `data` does not count, because that is how minions wrap what they send.
fn has_collections(data: &Json) -> bool {
    let is_collection = |value: &Json| value.is_array() || value.is_object();
    let Some(fields) = data.as_object() else { return is_collection(data) };

    fields.iter().any(|(key, value)| match value.as_object() {
        Some(sent) if key == "data" => sent.values().any(is_collection),
        _ => is_collection(value),
    })
}

impl EventGuard {
    /// Creates the guard for an event. `seed` is a random number.
    pub(crate) fn new(tag: &str, data: &Json, seed: u64) -> Self {
        let state = GuardState { is_armed: has_collections(data), ..GuardState::default() };
        let prefix = format!("event{seed:016x}v");
        let guard = Self { prefix, data: data.clone(), state: Mutex::new(state) };
        guard.receive(&tag.into());
        guard.receive(data);
        guard
    }

    /// Replaces each placeholder that is a whole unquoted scalar of `json` with its value. The free
    /// text within that value is again a placeholder.
    pub(crate) fn unfold(&self, json: Json) -> Json {
        match json {
            Json::String(text) => match self.whole_value(&text) {
                Some(value) => self.conceal(value),
                None => text.into(),
            },
            Json::Array(items) => items.into_iter().map(|item| self.unfold(item)).collect(),
            Json::Object(map) => {
                map.into_iter().map(|(key, value)| (key, self.unfold(value))).collect()
            }
            Json::Null | Json::Bool(_) | Json::Number(_) => json,
        }
    }

    /// Replaces all placeholders in the strings and keys of `json` with their texts.
    pub(crate) fn fill(&self, json: Json) -> Json {
        match json {
            Json::String(text) => self.reveal(&text).into(),
            Json::Array(items) => items.into_iter().map(|item| self.fill(item)).collect(),
            Json::Object(map) => {
                map.into_iter().map(|(key, value)| (self.reveal(&key), self.fill(value))).collect()
            }
            Json::Null | Json::Bool(_) | Json::Number(_) => json,
        }
    }

    /// Returns the `data` of a rendered SLS file with its placeholders replaced.
    ///
    /// Fails if that adds a slot, which would call a function when its state runs.
    pub(super) fn fill_states(&self, data: &Value) -> Result<Value, &'static str> {
        let slot_count = |json: &Json| json.to_string().matches("__slot__").count();
        let rendered = to_json(data);
        let own_slots = slot_count(&rendered);

        let filled = self.fill(self.unfold(rendered));
        if slot_count(&filled) > own_slots {
            return Err("the event's data would put a slot into a state, which calls a function; \
                        do not print text that contains __slot__");
        }
        Ok(from_json(&filled, /* ordered */ true))
    }

    /// Replaces all placeholders in `text` with their texts.
    pub(crate) fn reveal(&self, text: &str) -> String {
        let state = self.state.lock();
        let mut revealed = String::new();
        let mut copied_to = 0;
        for (range, number) in self.placeholders(text) {
            let Some(hidden) = state.hidden.get(number) else { continue };
            revealed += &text[copied_to..range.start];
            revealed += &hidden.text;
            copied_to = range.end;
        }
        revealed + &text[copied_to..]
    }

    /// Returns whether free text or a list has reached the template.
    pub(crate) fn is_armed(&self) -> bool {
        self.state.lock().is_armed
    }

    /// Returns whether `text` contains a placeholder.
    pub(crate) fn has_placeholder(&self, text: &str) -> bool {
        text.contains(&self.prefix)
    }

    /// Arms the guard if `json`, which came from the outside, contains free text.
    pub(super) fn receive(&self, json: &Json) {
        let texts = free_texts(json);
        let mut state = self.state.lock();
        state.is_armed |= !texts.is_empty();
        state.foreign.extend(texts.into_iter().map(str::to_owned));
    }

    /// Arms the guard if a filter, method or slice has turned the word `subject` into free text, as
    /// `regex_replace` can.
    pub(super) fn track_derived(&self, subject: &Value, result: &Value) {
        let Some(word) = subject.as_str().filter(|text| is_word(text)) else { return };

        // Quotes around a word are harmless, and so is the empty end of a tag that was split.
        let result = to_json(result);
        let is_harmless = |text: &str| text.is_empty() || text.trim_matches(['"', '\'']) == word;
        for text in free_texts(&result).into_iter().filter(|text| !is_harmless(text)) {
            self.receive(&text.into());
        }
    }

    /// Runs the filter `name` on `subject` by calling `apply`, and records the result's origin.
    pub(super) fn filter(
        &self,
        name: &str,
        subject: &Value,
        arguments: &Arguments,
        apply: impl FnOnce(Value) -> Result<Value, Error>,
    ) -> Result<Value, Error> {
        // These filters change only white space, unless an argument supplies other text.
        let keyword_values = arguments.keywords.iter().map(|(_, value)| value);
        let mut values = arguments.positional.iter().chain(keyword_values);
        if matches!(name, "indent" | "trim")
            && values.all(|value| value.as_str().is_none())
            && let Some(provenance) = self.provenance(subject)
        {
            return Ok(self.remember(apply(subject.clone())?, provenance));
        }

        let subject = self.revealed(subject);
        let result = apply(subject.clone())?;
        if !SERIALIZERS.contains(&name) {
            return Ok(result);
        }

        // In a block of YAML, even a key that is a word could begin a call of its own.
        let json = to_json(&subject);
        let is_sent = json == self.data || self.data.get("data") == Some(&json);
        self.state.lock().is_armed |= is_sent && result.as_str().is_some_and(has_several_lines);

        let value = match (name, json) {
            ("yaml_dquote" | "yaml_squote", _) => python_str(&subject).into(),
            ("dict_to_sls_yaml_params", Json::Object(map)) => {
                map.into_iter().map(|entry| Json::from_iter([entry])).collect()
            }
            (_, value) => value,
        };
        Ok(self.remember(result, Provenance::Serialized(value)))
    }

    /// Returns `value` with its placeholders replaced, if it is a string. A filter or method would
    /// otherwise transform the placeholders instead of their texts.
    pub(super) fn revealed(&self, value: &Value) -> Value {
        match value.as_str().filter(|text| self.has_placeholder(text)) {
            Some(text) => self.reveal(text).into(),
            None => value.clone(),
        }
    }

    /// Notes which placeholders the `rendered` text puts into quotes. Those stay strings.
    pub(super) fn note_quotes(&self, rendered: &str) {
        let mut state = self.state.lock();
        for (range, number) in self.placeholders(rendered) {
            let is_quoted = ['"', '\''].into_iter().any(|quote| {
                rendered[..range.start].ends_with(quote) && rendered[range.end..].starts_with(quote)
            });
            if is_quoted && let Some(hidden) = state.hidden.get_mut(number) {
                hidden.value = None;
            }
        }
    }

    /// Records that `text` is the output of a template, so that it may be parsed.
    pub(super) fn allow_parsing(&self, text: &str) {
        self.remember(text.into(), Provenance::Template);
    }

    /// Checks that a template may parse `text` as YAML or JSON. Fails if the text could mix the
    /// template's syntax with the sender's.
    pub(super) fn check_parsing(&self, text: &str) -> Result<(), Error> {
        let state = self.state.lock();
        let is_known = || state.known.values().any(|(known, _)| **known == *text);
        if !state.is_armed || is_word(text) || state.foreign.contains(text) || is_known() {
            return Ok(());
        }
        Err(template_error(
            "the event contains free text, so the template may not parse a string that it has \
             assembled; use a `load_yaml` block instead",
        ))
    }

    /// Returns the `data` that a template has parsed from `text`, with its placeholders replaced.
    pub(super) fn parsed(&self, text: &str, data: Value) -> Value {
        // The strings in the sender's JSON are the sender's too, and may be JSON again.
        let is_foreign = self.state.lock().foreign.contains(text);
        if is_foreign {
            self.receive(&to_json(&data));
        }

        if !self.has_placeholder(text) {
            return data;
        }
        self.note_quotes(text);
        from_json(&self.fill(self.unfold(to_json(&data))), false)
    }

    /// Checks the `arguments` of a `function` that runs them as code. Fails if one of them could
    /// contain the sender's free text.
    pub(super) fn check_code<'a>(
        &self,
        function: &str,
        mut arguments: impl Iterator<Item = &'a Value>,
    ) -> Result<(), Error> {
        let is_safe = |value: &Value| {
            let is_own = matches!(self.provenance(value), Some(Provenance::Template));
            let json = to_json(value);
            (is_own || free_texts(&json).is_empty()) && !self.has_placeholder(&json.to_string())
        };
        if !self.is_armed() || arguments.all(is_safe) {
            return Ok(());
        }
        Err(template_error(format!(
            "the event contains free text, so {function} accepts only words and constants; put a \
             constant into a variable with `set`"
        )))
    }

    /// Returns the text that `{{ value }}` prints.
    fn print(&self, value: &Value) -> String {
        let text = printed(value);
        if !self.is_armed() {
            return text;
        }

        // An imported template prints its own output.
        if value.as_object().is_some_and(|object| object.type_name().ends_with("::Module")) {
            return text;
        }

        match (value.kind(), self.provenance(value)) {
            (ValueKind::Undefined | ValueKind::None | ValueKind::Bool | ValueKind::Number, _) => {
                text
            }
            (_, Some(Provenance::Template)) => text,
            (_, Some(Provenance::Serialized(value))) => {
                let is_plain = free_texts(&value).is_empty()
                    && !self.has_placeholder(&text)
                    && !has_several_lines(&text);
                if is_plain { text } else { self.hide(&text, Some(value)) }
            }
            (ValueKind::Seq | ValueKind::Iterable | ValueKind::Map, None) => {
                self.hide(&text, Some(to_json(value)))
            }
            (ValueKind::String, None) if is_word(&text) => text,
            // Templates print an empty string to print nothing. From a sender, it could widen a
            // glob or shorten a path.
            (_, None) if text.is_empty() && !self.state.lock().foreign.contains("") => text,
            (_, None) => self.hide(&text, None),
        }
    }

    /// Returns a new placeholder for `text`.
    fn hide(&self, text: &str, value: Option<Json>) -> String {
        let text = self.reveal(text);
        let mut state = self.state.lock();
        state.hidden.push(Hidden { text, value });
        format!("{}{}x", self.prefix, state.hidden.len() - 1)
    }

    /// Replaces each free text in `json` with a placeholder.
    fn conceal(&self, json: Json) -> Json {
        let conceal = |text: String| if is_word(&text) { text } else { self.hide(&text, None) };
        match json {
            Json::String(text) => conceal(text).into(),
            Json::Array(items) => items.into_iter().map(|item| self.conceal(item)).collect(),
            Json::Object(map) => {
                map.into_iter().map(|(key, value)| (conceal(key), self.conceal(value))).collect()
            }
            Json::Null | Json::Bool(_) | Json::Number(_) => json,
        }
    }

    /// Returns the value of `text`, if it consists of one placeholder that has a value.
    fn whole_value(&self, text: &str) -> Option<Json> {
        let (range, number) = self.placeholders(text).next()?;
        let state = self.state.lock();
        state.hidden.get(number).filter(|_| range.len() == text.len())?.value.clone()
    }

    /// Returns the byte range and the number of each placeholder in `text`.
    fn placeholders(&self, text: &str) -> impl Iterator<Item = (Range<usize>, usize)> {
        text.match_indices(self.prefix.as_str()).filter_map(move |(start, prefix)| {
            let digits_start = start + prefix.len();
            let (digits, _) = text[digits_start..].split_once('x')?;
            Some((start..digits_start + digits.len() + 1, digits.parse().ok()?))
        })
    }

    /// Returns a copy of the string `value` whose origin is `provenance`. Any other value is
    /// returned unchanged.
    fn remember(&self, value: Value, provenance: Provenance) -> Value {
        let Some(text) = value.as_str().filter(|_| value.kind() == ValueKind::String) else {
            return value;
        };

        let text: Arc<str> = text.into();
        self.state.lock().known.insert(text.as_ptr().addr(), (Arc::clone(&text), provenance));
        Value::from(text)
    }

    /// Returns the origin of `value`, if [`Self::remember`] has returned this very string.
    fn provenance(&self, value: &Value) -> Option<Provenance> {
        let address = value.as_str()?.as_ptr().addr();
        self.state.lock().known.get(&address).map(|(_, provenance)| provenance.clone())
    }
}

impl Object for RecordedMacro {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn call(self: &Arc<Self>, state: &mut State<'_, '_>, values: &[Value]) -> Result<Value, Error> {
        // The body of a `call` block is a macro too.
        let Arguments { mut positional, mut keywords, .. } = Arguments::from_values(values);
        for (_, body) in keywords.iter_mut().filter(|(name, _)| name == "caller") {
            *body = Value::from_object(Self(body.clone()));
        }
        if !keywords.is_empty() {
            positional.push(Kwargs::from_iter(keywords).into());
        }

        self.0.call(state, &positional).map(own_text)
    }
}
