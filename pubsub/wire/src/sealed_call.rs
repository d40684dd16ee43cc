//! Names the arguments of a call, and finds the credentials among them (ADR 121). Masters seal such
//! arguments, with the rules in `store/model/src/sealed_call.rs`. Minions and masters mask them in
//! output.
//!
//! A call may wrap another one, which may wrap a third. Each argument is labelled for the function
//! that finally gets it. If that function cannot be determined because the calls are nested too
//! deeply, the argument is sensitive whatever it holds.
//!
//! Most pillar arguments are versions and names, which a plan must show. A minion therefore
//! searches its output only for the values that [`credentials`] and [`hidden_in_return`] return.

use crate::catalog::{self, Accepts, Entry, Parameter};
use crate::credentials::{in_urls, is_credential_name, redact};
use crate::function::{Invocation, MINE_FUNCTION, MINE_SEND, NESTED_CALLS_MAX, WordRule};
use crate::limits::FUNCTION_NAME_BYTES_MAX;
use crate::lowstate::KEYWORDS_MARK;
use crate::pillar::MARKS_KEY;
use crate::runner::RunnerCall;
use crate::runner::catalog::Runner;
use crate::sensitive::Sensitive;
use crate::stock::MinionKind;
use crate::value::{MASK, from_word};
use crate::wrapping_functions::{Forwarded, FunctionKind, Slot, Wrapper};
use crate::{Map, Value};
use std::sync::Arc;

/// The maximum number of wrapping calls through which arguments are labelled. It bounds the
/// recursion, and is far above what a person writes.
pub const WRAPPING_CALLS_MAX: usize = 8;

// The authoriser has to see the arguments of the nested calls that it checks.
const _: () = assert!(WRAPPING_CALLS_MAX > NESTED_CALLS_MAX);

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

/// One argument of a call, or of a call that is nested in it.
pub struct Argument<'a> {
    /// The catalog entry of the function that gets the argument, if it is a built-in execution
    /// function.
    entry: Option<&'static Entry>,
    /// The runner that gets the argument, if it is a built-in one.
    runner: Option<&'static Runner>,
    /// Whether the value becomes a keyword argument if it is written as `name=value`.
    may_be_keyword: bool,
    /// The function that gets the value's parts, if the value is a text such as `ann,secret`.
    parts_for: Option<Callee>,
    /// The argument `name` of the call that gets this argument, or else its first one.
    pub call_name: Option<Arc<Value>>,
    /// Whether the value is sensitive as a whole, because its parts cannot be labelled. This holds
    /// for a word such as `job_args=[a]`, and beyond [`WRAPPING_CALLS_MAX`].
    pub is_opaque: bool,
    /// The keyword or the name of the parameter. An argument that has neither has its position.
    pub name: String,
    /// The value, which may be replaced in the call.
    pub value: &'a mut Value,
}

/// The function that a call runs.
#[derive(Clone)]
struct Callee {
    kind: FunctionKind,
    /// The function's name. It is empty if unknown, as for a schedule that keeps its function.
    function: String,
    /// The number of calls that wrap the call.
    depth: usize,
}

/// A call whose arguments are borrowed from the outermost call.
struct Call<'a> {
    callee: Callee,
    arguments: Vec<Passed<'a>>,
    /// Whether the wrapping call's list of positional arguments has been added.
    has_list: bool,
}

/// An argument that is not labelled yet.
struct Passed<'a> {
    form: Form,
    value: &'a mut Value,
}

/// The form in which an argument is passed.
enum Form {
    Positional,
    /// A keyword argument with this name.
    Keyword(String),
    /// A positional `name=value` with this name. It usually becomes a keyword argument, but it may
    /// also be a password with an equals sign.
    Written(String),
    /// A text with several positional arguments, which are separated by commas.
    Joined,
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

    texts.extend(arguments_of(&mut call.clone()).iter().flat_map(Argument::hidden_texts));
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
    let callee =
        Callee { kind: FunctionKind::Execution, function: call.function.clone(), depth: 0 };
    Call::outermost(callee, &mut call.arguments, &mut call.keywords).label()
}

/// Does the same as [`arguments_of`] for a runner `call`.
pub fn runner_arguments_of(call: &mut RunnerCall) -> Vec<Argument<'_>> {
    let callee = Callee { kind: FunctionKind::Runner, function: call.function.clone(), depth: 0 };
    Call::outermost(callee, &mut call.arguments, &mut call.keywords).label()
}

impl Callee {
    /// Returns the catalog entry of the function if it is a built-in execution function, and its
    /// description if it is a built-in runner.
    fn look_up(&self) -> (Option<&'static Entry>, Option<&'static Runner>) {
        match self.kind {
            FunctionKind::Execution => (catalog::find(&self.function), None),
            FunctionKind::Runner => (None, Runner::find(&self.function)),
            FunctionKind::State => (None, None),
        }
    }

    fn parameters(&self) -> &'static [Parameter] {
        let (entry, runner) = self.look_up();
        let of_runner = runner.map(|runner| runner.parameters);
        entry.map(|entry| entry.parameters).or(of_runner).unwrap_or_default()
    }
}

impl Passed<'_> {
    fn keyword(&self) -> Option<&str> {
        match &self.form {
            Form::Keyword(name) | Form::Written(name) => Some(name),
            Form::Positional | Form::Joined => None,
        }
    }

    /// Returns whether the argument is for `slot`. `position` is the number of positional arguments
    /// before it.
    fn fills(&self, slot: Slot, position: usize) -> bool {
        self.keyword().map_or(slot.position == Some(position), |name| name == slot.name)
    }

    /// Returns whether this argument of `wrapper` holds the arguments of a nested call.
    fn is_container(&self, wrapper: &Wrapper, position: usize) -> bool {
        let is_function = self.keyword().is_some_and(|name| name.contains('.'));
        (is_function && wrapper.is_module_run)
            || wrapper.list.into_iter().chain(wrapper.map).any(|slot| self.fills(slot, position))
    }

    /// Returns the value as the name of a function, or `None` if it is not a text.
    fn function_name(&self) -> Option<String> {
        let text = self.value.as_str()?;
        let Form::Written(_) = self.form else { return Some(text.to_owned()) };
        Some(WordRule::Saltern.keyword(text)?.1.trim().trim_matches(['"', '\'']).to_owned())
    }
}

impl<'a> Call<'a> {
    fn new(callee: Callee) -> Self {
        Self { callee, arguments: Vec::new(), has_list: false }
    }

    fn outermost(callee: Callee, arguments: &'a mut [Value], keywords: &'a mut Map) -> Self {
        let mut call = Self::new(callee);
        call.add_positional(arguments);
        call.add_keywords(keywords);
        call
    }

    /// Labels the arguments of this call and of all calls that it wraps.
    fn label(self) -> Vec<Argument<'a>> {
        let is_too_deep = self.callee.depth > WRAPPING_CALLS_MAX;
        let wrapper = Wrapper::of(self.callee.kind, &self.callee.function).filter(|_| !is_too_deep);
        let (entry, runner) = self.callee.look_up();
        let parameters = self.callee.parameters();

        let named = self.by_keyword("name").or_else(|| self.by_position(0));
        let call_name = named.map(|passed| Arc::new(Value::clone(passed.value)));
        let mut nested = wrapper.map(|wrapper| (wrapper, Self::new(self.nested_callee(&wrapper))));

        let mut labelled = Vec::new();
        let mut next_position = 0;
        let mut written_count = 0;
        for mut passed in self.arguments {
            let position = next_position;
            let written_before = written_count;
            next_position += usize::from(passed.keyword().is_none());
            written_count += usize::from(matches!(passed.form, Form::Written(_)));

            let mut is_opaque = is_too_deep;
            if let Some((wrapper, inner)) = &mut nested {
                let is_container = passed.is_container(wrapper, position);
                is_opaque = is_container && matches!(passed.form, Form::Written(_));

                let kept = if is_opaque {
                    Some(passed)
                } else if is_container {
                    inner.unpack(wrapper, passed, position, &mut labelled)
                } else {
                    inner.forward(wrapper, parameters, passed, position)
                };
                let Some(kept) = kept else { continue };
                passed = kept;
            }

            let may_be_keyword = matches!(passed.form, Form::Written(_));
            let parts_for = matches!(passed.form, Form::Joined).then(|| self.callee.clone());
            let name = if let Form::Keyword(name) = passed.form {
                name
            } else {
                name_at(parameters, position, written_before)
            };

            // Salt reads such a text as YAML, which this crate cannot do.
            is_opaque |= parts_for.is_some() && passed.value.as_str().is_some_and(is_collection);
            labelled.push(Argument {
                entry,
                runner,
                may_be_keyword,
                parts_for,
                call_name: call_name.clone(),
                is_opaque,
                name,
                value: passed.value,
            });
        }

        if let Some((_, inner)) = nested {
            labelled.extend(inner.label());
        }
        labelled
    }

    /// Returns the function that this call runs through `wrapper`.
    fn nested_callee(&self, wrapper: &Wrapper) -> Callee {
        let by_position = wrapper.function.position.and_then(|position| self.by_position(position));
        let by_keyword = self.by_keyword(wrapper.function.name);
        let named = if self.callee.function == MINE_SEND {
            self.by_keyword(MINE_FUNCTION).or(by_keyword).or(by_position)
        } else {
            by_position.or(by_keyword)
        };

        // The name may be copied for each argument, so its length must be bounded.
        let function = named.and_then(Passed::function_name);
        let function = function.filter(|name| name.len() <= FUNCTION_NAME_BYTES_MAX);
        Callee {
            kind: wrapper.kind,
            function: function.unwrap_or_default(),
            depth: self.callee.depth + 1,
        }
    }

    /// Adds the contents of `container` to this call, which is the nested call of `wrapper`.
    /// Returns the container if it has the wrong type.
    ///
    /// A container that describes a call of its own is labelled at once, and added to `labelled`.
    fn unpack(
        &mut self,
        wrapper: &Wrapper,
        container: Passed<'a>,
        position: usize,
        labelled: &mut Vec<Argument<'a>>,
    ) -> Option<Passed<'a>> {
        let is_list = wrapper.list.is_some_and(|slot| container.fills(slot, position));
        let is_map = wrapper.map.is_some_and(|slot| container.fills(slot, position));
        let is_sealed = Sensitive::of(container.value).is_some();

        // For `module.run`, the keyword is a function. A tag may follow it, as in `test.echo:1`.
        let function = container.keyword().and_then(|keyword| keyword.split(':').next());
        let function = function.unwrap_or_default().to_owned();

        // A call that confuses the list with the mapping is invalid, but it is stored too.
        let takes_either = wrapper.has_words && (is_list || is_map);

        let Passed { form, value } = container;
        if value.is_array() && (is_list || takes_either) {
            let items = value.as_array_mut()?;
            if self.has_list {
                // The positions in a second list begin at 0 again.
                let mut call = Self::new(self.callee.clone());
                call.add_list(wrapper, items);
                labelled.extend(call.label());
            } else {
                self.add_list(wrapper, items);
            }
        } else if value.is_object() && (is_map || takes_either) && !is_sealed {
            self.add_keywords(value.as_object_mut()?);
        } else if value.is_array() && !is_map {
            // In the newer style of `module.run`, each mapping in the list has keyword arguments.
            let mut call = Self::new(Callee { function, ..self.callee.clone() });
            for item in value.as_array_mut()? {
                let has_keywords = item.is_object() && Sensitive::of(item).is_none();
                call.add_item(item, has_keywords, Form::Positional);
            }
            labelled.extend(call.label());
        } else if !is_list || !wrapper.has_words {
            return Some(Passed { form, value });
        } else if value.as_str().is_some_and(|text| text.contains(',') || is_collection(text)) {
            self.arguments.push(Passed { form: Form::Joined, value });
        } else {
            self.add_word(value);
        }
        None
    }

    /// Adds `passed` to this call, which is the nested call of `wrapper`. Returns the argument if
    /// the wrapping function, which has these `parameters`, uses it itself.
    fn forward(
        &mut self,
        wrapper: &Wrapper,
        parameters: &[Parameter],
        mut passed: Passed<'a>,
        position: usize,
    ) -> Option<Passed<'a>> {
        let is_forwarded =
            if wrapper.kind == FunctionKind::State && passed.fills(Slot::at(1, "name"), position) {
                // The name of a state is also a parameter of `state.single`.
                if passed.keyword().is_none() {
                    passed.form = Form::Keyword("name".into());
                }
                true
            } else if let Some(name) = passed.keyword() {
                let names_function = name == wrapper.function.name
                    && passed.function_name().as_ref() == Some(&self.callee.function);
                let is_own = names_function
                    || wrapper.own_keywords.contains(&name)
                    || catalog::by_name(parameters, name).is_some_and(Parameter::is_single);
                wrapper.forwarded != Forwarded::Nothing && !is_own
            } else {
                wrapper.forwarded == Forwarded::Everything
                    && wrapper.function.position.is_some_and(|last_own| position > last_own)
            };
        if !is_forwarded {
            return Some(passed);
        }

        // `module.run` takes `m_name` and `m_fun` for the keywords that a state has itself.
        if wrapper.is_module_run
            && let Form::Keyword(name) = &mut passed.form
            && ["m_name", "m_fun"].contains(&name.as_str())
        {
            name.replace_range(.."m_".len(), "");
        }
        if wrapper.has_words && matches!(passed.form, Form::Positional) {
            self.add_word(passed.value);
        } else {
            self.arguments.push(passed);
        }
        None
    }

    fn by_keyword(&self, name: &str) -> Option<&Passed<'a>> {
        self.arguments.iter().rfind(|passed| passed.keyword() == Some(name))
    }

    fn by_position(&self, position: usize) -> Option<&Passed<'a>> {
        self.arguments.iter().filter(|passed| passed.keyword().is_none()).nth(position)
    }

    /// Adds the `items` of the list that `wrapper` passes on.
    fn add_list(&mut self, wrapper: &Wrapper, items: &'a mut [Value]) {
        self.has_list = true;
        if wrapper.has_words {
            for item in items {
                self.add_word(item);
            }
        } else {
            self.add_positional(items);
        }
    }

    fn add_positional(&mut self, items: &'a mut [Value]) {
        for value in items {
            self.arguments.push(Passed { form: Form::Positional, value });
        }
    }

    fn add_keywords(&mut self, keywords: &'a mut Map) {
        for (name, value) in keywords {
            self.arguments.push(Passed { form: Form::Keyword(name.clone()), value });
        }
    }

    /// Adds an `item` of a list that, as in Salt, may include keyword arguments.
    fn add_word(&mut self, item: &'a mut Value) {
        // A sealed word must be counted like its mask, so that both calls get the same labels.
        let sealed = Sensitive::of(item);
        let word = sealed.as_ref().map_or(&*item, Sensitive::shown).as_str();
        let written = word.and_then(|word| WordRule::Saltern.keyword(word));
        let form = written.map_or(Form::Positional, |(name, _)| Form::Written(name.to_owned()));

        let has_keywords = item.get(KEYWORDS_MARK).is_some();
        self.add_item(item, has_keywords, form);
    }

    /// Adds the entries of `item` if it `has_keywords`, and otherwise the item itself in `form`.
    fn add_item(&mut self, item: &'a mut Value, has_keywords: bool, form: Form) {
        match (has_keywords, item) {
            (true, Value::Object(map)) => self.add_keywords(map),
            (_, value) => self.arguments.push(Passed { form, value }),
        }
    }
}

/// Returns the name of the parameter at `position`, or else the position.
///
/// Each of the `written_before` words `name=value` before the argument may be positional too, and
/// so move the argument to a later parameter. If one of those takes a credential, its name counts.
fn name_at(parameters: &[Parameter], position: usize, written_before: usize) -> String {
    let singles = parameters.iter().take_while(|each| each.is_single()).map(|each| each.name);
    let names: Vec<&str> = singles.skip(position).take(written_before + 1).collect();

    let name = names.iter().find(|name| is_credential_name(name)).or(names.first());
    name.map_or_else(|| position.to_string(), |name| (*name).to_owned())
}

/// Returns whether `text` begins like a list or a mapping.
fn is_collection(text: &str) -> bool {
    text.trim_start().starts_with(['[', '{'])
}

impl<'a> Argument<'a> {
    /// Returns the argument `name` of an execution function. `entry` is the function's catalog
    /// entry, if it is built in.
    pub fn of_function(entry: Option<&'static Entry>, name: String, value: &'a mut Value) -> Self {
        Self {
            entry,
            runner: None,
            may_be_keyword: false,
            parts_for: None,
            call_name: None,
            is_opaque: false,
            name,
            value,
        }
    }

    /// Calls `inspect` with the keyword argument that this one becomes, and returns its result.
    /// Returns `None` unless this is a `name=value` that a wrapping function passes on.
    pub fn with_written_keyword<T>(&self, inspect: impl FnOnce(&Argument<'_>) -> T) -> Option<T> {
        let word = self.value.as_str().filter(|_| self.may_be_keyword)?;
        let (name, text) = WordRule::Saltern.keyword(word)?;
        let mut value = from_word(text).unwrap_or_else(|_| text.into());
        let keyword = Argument::of_function(self.entry, name.into(), &mut value);
        Some(inspect(&Argument { runner: self.runner, ..keyword }))
    }

    /// Calls `inspect` with the arguments that this one is split into, and returns its result.
    /// Returns `None` unless this is a text with commas, as `publish.publish` takes for `arg`.
    pub fn with_parts<T>(&self, inspect: impl FnOnce(&[Argument<'_>]) -> T) -> Option<T> {
        let callee = self.parts_for.clone()?;
        let mut parts: Vec<Value> = self.value.as_str()?.split(',').map(Value::from).collect();

        let mut call = Call::new(callee);
        for part in &mut parts {
            call.add_word(part);
        }
        let labelled = call.label();
        Some(inspect(&labelled))
    }

    /// Returns the credentials that are masked in the result of the call. A pillar has none.
    pub fn hidden_texts(&self) -> Vec<String> {
        let mut texts = if self.is_opaque { texts_of(self.value) } else { Vec::new() };
        if self.is_pillar() {
            return texts;
        }

        // The function may get the value as it is, as a keyword argument, or in parts.
        texts.extend(self.redacted(MASK).1);
        texts.extend(self.with_written_keyword(hidden_texts_of).unwrap_or_default());
        self.with_parts(|parts| texts.extend(parts.iter().flat_map(hidden_texts_of)));
        texts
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

/// Returns [`Argument::hidden_texts`]. Unlike the method, this function can be passed as a callback
/// that has to accept arguments of any lifetime.
fn hidden_texts_of(argument: &Argument<'_>) -> Vec<String> {
    argument.hidden_texts()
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
        let call = Invocation { function: "saltutil.ssh".into(), arguments, keywords };

        assert_eq!(hidden_in_return(&call), ["first"]);
    }

    #[test]
    fn a_password_in_a_url_is_hidden_also_if_its_text_may_be_split_or_parsed() {
        for (function, passed, password) in [
            ("git.clone", json!("a://me:p,w@h"), "p,w"),
            ("schedule.add", json!(["a", "job_args=['a://me:pw@h']"]), "pw"),
        ] {
            let arguments = vec![json!("web"), json!(function), passed];
            let call =
                Invocation { function: "saltutil.ssh".into(), arguments, keywords: Map::new() };

            assert!(hidden_in_return(&call).iter().any(|text| text == password), "{function}");
        }
    }

    #[test]
    fn only_module_run_passes_m_name_on_as_the_name() {
        let arguments = vec![json!("beacons.add"), json!("log"), json!([])];
        let keywords = Map::from_iter([("m_name".to_owned(), json!("ps"))]);
        let mut call = Invocation { function: MINE_SEND.into(), arguments, keywords };
        let authorised_name = call.nested()[0].name_argument().cloned();

        let labelled = arguments_of(&mut call);

        assert_eq!(labelled.last().unwrap().call_name.as_deref(), authorised_name.as_ref());
    }

    #[test]
    fn an_overlong_function_name_is_not_copied_for_the_arguments() {
        let function = "a".repeat(FUNCTION_NAME_BYTES_MAX + 1);
        let arguments = vec![json!("web"), json!(function), json!("a,b")];
        let mut call =
            Invocation { function: "publish.publish".into(), arguments, keywords: Map::new() };

        let labelled = arguments_of(&mut call);

        assert_eq!(labelled.last().unwrap().parts_for.as_ref().unwrap().function, "");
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
