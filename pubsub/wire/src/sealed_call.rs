//! Names the arguments of a call, and finds the credentials among them (ADR 121). Masters seal such
//! arguments, with the rules in `store/model/src/sealed_call.rs`. Minions and masters mask them in
//! output.
//!
//! Most pillar arguments are versions and names, which a plan must show. A minion therefore
//! searches its output only for the values that [`credentials`] and [`hidden_in_return`] return.

use crate::catalog::{self, Accepts, Entry, Parameter};
use crate::credentials::{in_urls, redact};
use crate::function::{Invocation, MINE_SEND, MINE_SEND_KEYWORDS, WordRule};
use crate::lowstate::KEYWORDS_MARK;
use crate::pillar::MARKS_KEY;
use crate::runner::RunnerCall;
use crate::runner::catalog::{Runner, SALT_CMD};
use crate::stock::MinionKind;
use crate::value::{MASK, from_word};
use crate::{Map, Value};

/// The name of the parameter whose value is merged over a pillar.
const PILLAR: &str = "pillar";

/// The function with which an orchestration runs one of its states on a minion.
const STATE_HIGH: &str = "state.high";

/// The name of the execution function and of the runner that send an HTTP request.
const HTTP_QUERY: &str = "http.query";

/// The runner that passes its arguments `arg` and `kwarg` on to an execution function.
const SALT_EXECUTE: &str = "salt.execute";

/// The execution function that passes its arguments `arg` and `kwarg` on to a function over SSH.
const SALTUTIL_SSH: &str = "saltutil.ssh";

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
    /// Whether the value becomes a keyword argument if it is written as `name=value`.
    may_be_keyword: bool,
    /// Whether the value is one word with the arguments of a nested call, such as `job_args=[a]`.
    /// Its parts cannot be replaced, so all of it is sensitive.
    pub has_nested_arguments: bool,
    /// The keyword or the name of the parameter. An argument that has neither has its position.
    pub name: String,
    /// The value, which may be replaced in the call.
    pub value: &'a mut Value,
}

/// How an execution function uses its arguments.
struct Callee {
    /// The catalog entry of the function that gets the arguments. `mine.send` passes them on.
    entry: Option<&'static Entry>,
    /// The number of leading positional arguments that this function does not get.
    skipped: usize,
    nested: Nested,
}

/// The call that some arguments of another call describe, with its function's catalog entry.
#[derive(Clone, Copy)]
enum Nested {
    Nothing,
    Scheduled(Option<&'static Entry>),
    OverSsh(Option<&'static Entry>),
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
    let callee = Callee::of(call);
    let is_mine_send = callee.skipped > 0;
    let Invocation { arguments, keywords, .. } = call;

    let arguments = arguments.get_mut(callee.skipped..).unwrap_or_default();
    let keywords = keywords
        .iter_mut()
        .filter(|(name, _)| !is_mine_send || !MINE_SEND_KEYWORDS.contains(&name.as_str()));
    callee.unfold(label(callee.entry, arguments, keywords))
}

/// Returns the arguments of the runner `call`. Those that it passes on to an execution function are
/// labelled as the arguments of that function.
pub fn runner_arguments_of(call: &mut RunnerCall) -> Vec<Argument<'_>> {
    let function_at = |position: usize| {
        let name = call.arguments.get(position).or(call.keywords.get("fun"));
        name.and_then(Value::as_str).unwrap_or_default().to_owned()
    };
    let (function, first_passed_on) = match call.function.as_str() {
        SALT_CMD => (function_at(0), Some(1)),
        "survey.diff" | "survey.hash" => (function_at(1), Some(2)),
        SALT_EXECUTE => (function_at(1), None),
        _ => (String::new(), None),
    };
    if let Some(first) = first_passed_on {
        let items = call.arguments.get_mut(first..).unwrap_or_default();
        return label_passed_on(function, items, call.keywords.iter_mut().collect());
    }

    let runner = Runner::find(&call.function);
    let parameters = runner.map(|runner| runner.parameters).unwrap_or_default();
    let is_execute = call.function == SALT_EXECUTE;

    let mut labelled = Vec::new();
    let mut lists = Vec::new();
    let mut keywords = Vec::new();
    for (name, value) in with_names(parameters, &mut call.arguments, &mut call.keywords) {
        let is_passed_on = is_execute && (name == "arg" || name == "kwarg");
        match (is_passed_on, value) {
            (true, Value::Array(items)) => lists.push(items.as_mut_slice()),
            (true, Value::Object(map)) => keywords.extend(map.iter_mut()),
            (_, value) => {
                labelled.push(Argument { runner, ..Argument::of_function(None, name, value) });
            }
        }
    }

    // Only an invalid call has several lists, but it is stored too.
    let items = lists.pop().unwrap_or_default();
    for surplus in lists {
        labelled.extend(label_passed_on(function.clone(), surplus, Vec::new()));
    }
    labelled.extend(label_passed_on(function, items, keywords));
    labelled
}

/// Labels the `items` and `keywords` that a runner passes on to the execution function `function`,
/// as [`arguments_of`] does for the job.
fn label_passed_on<'a>(
    function: String,
    items: &'a mut [Value],
    keywords: Vec<(&'a String, &'a mut Value)>,
) -> Vec<Argument<'a>> {
    let mut job = Invocation { function, arguments: Vec::new(), keywords: Map::new() };
    for item in &*items {
        let written = item.as_str().and_then(|word| WordRule::Saltern.keyword(word));
        if let Some((name, text)) = written {
            job.keywords.insert(name.into(), from_word(text).unwrap_or_else(|_| text.into()));
        } else if let Some(map) = item.as_object().filter(|map| map.contains_key(KEYWORDS_MARK)) {
            job.keywords.extend(map.clone());
        } else {
            job.arguments.push(item.clone());
        }
    }
    for (name, value) in &keywords {
        job.keywords.insert(String::clone(name), Value::clone(value));
    }

    let callee = Callee::of(&job);
    let starts_with_keyword = items.first() != job.arguments.first();
    let skipped = if starts_with_keyword { 0 } else { callee.skipped };

    let mut labelled = label_items(callee.entry, items.get_mut(skipped..).unwrap_or_default());
    labelled.extend(label(callee.entry, &mut [], keywords));
    callee.unfold(labelled)
}

impl Callee {
    fn of(call: &Invocation) -> Self {
        let plain =
            Self { entry: catalog::find(&call.function), skipped: 0, nested: Nested::Nothing };
        if call.function == SALTUTIL_SSH {
            let name = call.arguments.get(1).or(call.keywords.get("fun"));
            let inner = name.and_then(Value::as_str).and_then(catalog::find);
            return Self { nested: Nested::OverSsh(inner), ..plain };
        }

        match call.nested_function().map(|function| catalog::find(&function)) {
            None => plain,
            Some(entry) if call.function == MINE_SEND => Self { entry, skipped: 1, ..plain },
            Some(inner) => Self { nested: Nested::Scheduled(inner), ..plain },
        }
    }

    /// Expands each of the `labelled` arguments that contains arguments of the nested call into
    /// those inner arguments.
    fn unfold<'a>(&self, labelled: Vec<Argument<'a>>) -> Vec<Argument<'a>> {
        let is_container = |keyword: &Argument<'_>| match self.nested {
            Nested::Nothing => false,
            Nested::Scheduled(_) => ["job_args", "job_kwargs"].contains(&keyword.name.as_str()),
            Nested::OverSsh(_) => ["arg", "kwarg"].contains(&keyword.name.as_str()),
        };

        let mut unfolded = Vec::new();
        for argument in labelled {
            let has_nested_arguments = argument.with_written_keyword(is_container) == Some(true);
            let Argument { entry, runner, may_be_keyword, name, value, .. } = argument;
            match (self.nested, name.as_str(), value) {
                (Nested::Scheduled(inner), "job_args", Value::Array(items)) => {
                    unfolded.extend(label(inner, items, []));
                }
                (Nested::OverSsh(inner), "arg" | "kwarg", Value::Array(items)) => {
                    unfolded.extend(label_items(inner, items));
                }
                (Nested::Scheduled(inner), "job_kwargs", Value::Object(map))
                | (Nested::OverSsh(inner), "kwarg", Value::Object(map)) => {
                    unfolded.extend(label(inner, &mut [], map));
                }
                (_, _, value) => unfolded.push(Argument {
                    entry,
                    runner,
                    may_be_keyword,
                    has_nested_arguments,
                    name,
                    value,
                }),
            }
        }
        unfolded
    }
}

/// Labels the `items` that a runner passes on by position to the execution function with the
/// catalog entry `entry`. As in Salt, they may include keyword arguments.
fn label_items<'a>(entry: Option<&'static Entry>, items: &'a mut [Value]) -> Vec<Argument<'a>> {
    let mut labelled = Vec::new();
    for item in label(entry, items, []) {
        if item.value.get(KEYWORDS_MARK).is_some() {
            let Argument { value, .. } = item;
            labelled.extend(label(entry, &mut [], value.as_object_mut().into_iter().flatten()));
        } else {
            labelled.push(Argument { may_be_keyword: true, ..item });
        }
    }
    labelled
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
        Self {
            entry,
            runner: None,
            may_be_keyword: false,
            has_nested_arguments: false,
            name,
            value,
        }
    }

    /// Calls `inspect` with the keyword argument that this one becomes, and returns its result.
    /// Returns `None` unless this is a `name=value` that a runner passes on to a job.
    pub fn with_written_keyword<T>(&self, inspect: impl FnOnce(&Argument<'_>) -> T) -> Option<T> {
        let word = self.value.as_str().filter(|_| self.may_be_keyword)?;
        let (name, text) = WordRule::Saltern.keyword(word)?;
        let mut value = from_word(text).unwrap_or_else(|_| text.into());
        Some(inspect(&Argument::of_function(self.entry, name.into(), &mut value)))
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
    fn a_password_that_is_passed_on_over_ssh_is_a_credential() {
        let arguments = vec![json!("web"), json!("shadow.set_password")];
        let keywords = Map::from_iter([("arg".to_owned(), json!(["ann", "first"]))]);
        let call = Invocation { function: SALTUTIL_SSH.into(), arguments, keywords };

        assert_eq!(hidden_in_return(&call), ["first"]);
    }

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
