//! Names the arguments of a call, and finds the credentials among them (ADR 121). Masters seal such
//! arguments, with the rules in `store/model/src/sealed_call.rs`. Minions and masters mask them in
//! output.
//!
//! Most pillar arguments are versions and names, which a plan must show. A minion therefore
//! searches its output only for the values that [`credentials`] and [`hidden_in_return`] return.

use crate::catalog::{self, Accepts, Entry, Parameter};
use crate::credentials::{in_urls, redact};
use crate::function::{Invocation, MINE_SEND, MINE_SEND_KEYWORDS};
use crate::pillar::MARKS_KEY;
use crate::runner::RunnerCall;
use crate::runner::catalog::Runner;
use crate::stock::MinionKind;
use crate::value::MASK;
use crate::{Map, Value};

/// The name of the parameter whose value is merged over a pillar.
const PILLAR: &str = "pillar";

/// The function with which an orchestration runs one of its states on a minion.
const STATE_HIGH: &str = "state.high";

/// The name of the execution function and of the runner that send an HTTP request.
const HTTP_QUERY: &str = "http.query";

/// The parts of a pillar key that mark everything below it as a credential. Keys are compared in
/// lower case, and without `_` and `-`.
const CREDENTIAL_WORDS: [&str; 8] =
    ["password", "passwd", "passphrase", "secret", "token", "credential", "privatekey", "apikey"];

/// One argument of a call, or of the call that is nested in it.
pub struct Argument<'a> {
    /// The catalog entry of the function that gets the argument, if it is a built-in execution
    /// function.
    entry: Option<&'static Entry>,
    /// The runner that gets the argument, if it is a built-in one.
    runner: Option<&'static Runner>,
    /// The keyword or the name of the parameter. An argument that has neither has its position.
    pub name: String,
    /// The value, which may be replaced in the call.
    pub value: &'a mut Value,
}

/// Returns the credentials in the pillar of the opened `call`: the values whose keys mark them, and
/// the secret parts of URLs. A minion masks them like secrets.
pub fn credentials(call: &Invocation) -> Vec<String> {
    let mut texts = Vec::new();
    for pillar in arguments_of(&mut call.clone()).into_iter().filter(Argument::is_pillar) {
        add_credentials(pillar.value, &mut texts);
        texts.extend(texts_of(pillar.value).iter().flat_map(|text| in_urls(text)));
    }
    texts
}

/// Returns the values that are masked in the return of the opened `call`, but in no later one.
///
/// These are the credentials outside its pillar, which the function may pass on as data, as
/// `event.send` does. For `state.high` they include all of the pillar, because the names of its
/// states are sealed and the return would repeat them.
pub fn hidden_in_return(call: &Invocation) -> Vec<String> {
    let mut texts = pillar_of_state_high(call).map(texts_of).unwrap_or_default();

    for argument in arguments_of(&mut call.clone()).iter().filter(|each| !each.is_pillar()) {
        texts.extend(argument.redacted(MASK).1);
    }
    texts
}

/// Returns the argument `pillar` if `call` is one of `state.high`.
pub fn pillar_of_state_high(call: &Invocation) -> Option<&Value> {
    call.keywords.get(PILLAR).filter(|_| call.function == STATE_HIGH)
}

/// Returns the strings and numbers within `value` as text. The keys of mappings and the marks of
/// foreign values are not included.
pub fn texts_of(value: &Value) -> Vec<String> {
    match value {
        Value::Null | Value::Bool(_) => Vec::new(),
        Value::Number(number) => vec![number.to_string()],
        Value::String(text) => vec![text.clone()],
        Value::Array(items) => items.iter().flat_map(texts_of).collect(),
        Value::Object(map) => texts_of_map(map),
    }
}

/// Does the same as [`texts_of`] for a mapping.
pub fn texts_of_map(map: &Map) -> Vec<String> {
    let data = map.iter().filter(|(key, _)| key.as_str() != MARKS_KEY);
    data.flat_map(|(_, value)| texts_of(value)).collect()
}

/// Returns the arguments of `call`. Those of a nested call take the place of its container.
pub fn arguments_of(call: &mut Invocation) -> Vec<Argument<'_>> {
    let outer = catalog::find(&call.function);
    let nested = call.nested_function().map(|function| catalog::find(&function));
    let Invocation { function, arguments, keywords } = call;
    let Some(inner) = nested else { return label(outer, arguments, keywords) };

    if function == MINE_SEND {
        let passed_on = arguments.get_mut(1..).unwrap_or_default();
        let keywords =
            keywords.iter_mut().filter(|(name, _)| !MINE_SEND_KEYWORDS.contains(&name.as_str()));
        return label(inner, passed_on, keywords);
    }

    let mut labelled = label(outer, arguments, []);
    for (name, value) in keywords {
        labelled.extend(match (name.as_str(), value) {
            ("job_args", Value::Array(items)) => label(inner, items, []),
            ("job_kwargs", Value::Object(map)) => label(inner, &mut [], map),
            (_, value) => label(outer, &mut [], [(name, value)]),
        });
    }
    labelled
}

/// Returns the arguments of the runner `call`.
pub fn runner_arguments_of(call: &mut RunnerCall) -> Vec<Argument<'_>> {
    let runner = Runner::find(&call.function);
    let parameters = runner.map(|runner| runner.parameters).unwrap_or_default();
    let named = with_names(parameters, &mut call.arguments, &mut call.keywords);
    named.map(|(name, value)| Argument { entry: None, runner, name, value }).collect()
}

/// Labels the arguments of the execution function that has the catalog entry `entry`, if it has
/// one.
fn label<'a>(
    entry: Option<&'static Entry>,
    arguments: &'a mut [Value],
    keywords: impl IntoIterator<Item = (&'a String, &'a mut Value)>,
) -> Vec<Argument<'a>> {
    let parameters = entry.map(|entry| entry.parameters).unwrap_or_default();
    let named = with_names(parameters, arguments, keywords);
    named.map(|(name, value)| Argument::of_function(entry, name, value)).collect()
}

/// Pairs arguments with their keywords, or with the names of `parameters`.
fn with_names<'a>(
    parameters: &'static [Parameter],
    arguments: &'a mut [Value],
    keywords: impl IntoIterator<Item = (&'a String, &'a mut Value)>,
) -> impl Iterator<Item = (String, &'a mut Value)> {
    let positional = arguments.iter_mut().enumerate().map(move |(position, value)| {
        let parameter = catalog::by_position(parameters, position).filter(|each| each.is_single());
        (parameter.map_or_else(|| position.to_string(), |each| each.name.to_owned()), value)
    });
    let named = keywords.into_iter().map(|(name, value)| (name.clone(), value));

    positional.chain(named)
}

impl<'a> Argument<'a> {
    /// Returns the argument `name` of an execution function. `entry` is the function's catalog
    /// entry, if it is built in.
    pub fn of_function(entry: Option<&'static Entry>, name: String, value: &'a mut Value) -> Self {
        Self { entry, runner: None, name, value }
    }

    /// Returns whether the argument is one of `http.query`, the execution function or the runner.
    pub fn is_of_http_query(&self) -> bool {
        self.entry.is_some_and(|entry| entry.name == HTTP_QUERY)
            || self.runner.is_some_and(|runner| runner.name == HTTP_QUERY)
    }

    /// Returns the value with `mask` in place of each credential, and the credentials.
    pub fn redacted(&self, mask: &str) -> (Value, Vec<String>) {
        // A password can be any text. The `token` of `disk.blkid` is declared as a word.
        let parameters = self.entry.map(|entry| entry.parameters).unwrap_or_default();
        let is_word = catalog::by_name(parameters, &self.name).is_some_and(|parameter| {
            parameter.is_single() && parameter.accepts(MinionKind::Native) == Accepts::Word
        });

        let mut shown = self.value.clone();
        let credentials = redact(if is_word { "" } else { &self.name }, &mut shown, mask);
        (shown, credentials)
    }

    /// Returns whether the argument is merged over the pillar. A function that is not built in may
    /// take any keyword.
    pub fn is_pillar(&self) -> bool {
        self.name == PILLAR && self.entry.is_none_or(|entry| entry.has_parameter(PILLAR))
    }
}

/// Adds the texts within `value` that are below a key with one of [`CREDENTIAL_WORDS`].
fn add_credentials(value: &Value, texts: &mut Vec<String>) {
    for item in value.as_array().into_iter().flatten() {
        add_credentials(item, texts);
    }

    for (key, item) in value.as_object().into_iter().flatten() {
        let key = key.to_ascii_lowercase().replace(['_', '-'], "");
        if CREDENTIAL_WORDS.iter().any(|word| key.contains(word)) {
            texts.extend(texts_of(item));
        } else {
            add_credentials(item, texts);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_telling_keys_and_urls_mark_credentials_in_a_pillar() {
        let pillar = json!({
            "version": "1.5.0~rc1",
            "users": [{ "name": "alice", "DB_Password": "first" }],
            "api-keys": { "shop": "second" },
            "repository": "https://me:third@git.example/shop",
        });

        let keywords = Map::from_iter([(PILLAR.to_owned(), pillar)]);
        let call = Invocation { function: "state.apply".into(), arguments: Vec::new(), keywords };

        assert_eq!(credentials(&call), ["first", "second", "third"]);
    }
}
