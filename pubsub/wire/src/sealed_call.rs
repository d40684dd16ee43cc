//! Names the arguments of a call, and finds the credentials among them (ADR 121). Masters seal such
//! arguments, with the rules in `store/model/src/sealed_call.rs`. Minions and masters mask them in
//! output.
//!
//! A call may wrap another one, which may wrap a third. Each argument is labelled for the function
//! that finally gets it. If that function cannot be determined because the calls are nested too
//! deeply, the argument is sensitive whatever it holds. An argument whose data declares calls, as
//! that of `state.high` does, stays one argument, and [`Argument::declared_in`] labels its parts.
//!
//! Most pillar arguments are versions and names, which a plan must show. A minion therefore
//! searches its output only for the values that [`credentials`] and [`hidden_in_return`] return.

use crate::catalog::{self, Accepts, Entry, Parameter};
use crate::credentials::{in_urls, is_credential_name, redact};
use crate::declared_calls::{bounded_name, calls_in};
use crate::function::{Invocation, NESTED_CALLS_MAX, WordRule};
use crate::lowstate::KEYWORDS_MARK;
use crate::pillar::MARKS_KEY;
use crate::runner::RunnerCall;
use crate::runner::catalog::{Runner, starts_rollout};
use crate::sensitive::Sensitive;
use crate::stock::MinionKind;
use crate::value::{MASK, from_word};
use crate::wrapping_functions::{
    DataFormat, DeclaringParameter, Forwarded, FunctionKind, Slot, Wrapper,
};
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
    /// The format in which the value declares calls, if it does.
    declares: Option<DataFormat>,
    /// The nesting of the call that gets the argument.
    nesting: Nesting,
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
    nesting: Nesting,
}

/// The place of a call within the outermost call.
#[derive(Clone, Copy, Default)]
struct Nesting {
    /// The number of calls that wrap the call.
    depth: usize,
    /// Whether the call runs in another job, because a wrapping call schedules or publishes it.
    is_in_separate_job: bool,
}

/// The arguments and the functions of a call, and of all calls that it wraps.
#[derive(Default)]
struct Labelled<'a> {
    arguments: Vec<Argument<'a>>,
    callees: Vec<Callee>,
}

/// A call whose arguments are borrowed from the outermost call.
struct Call<'a> {
    callee: Callee,
    arguments: Vec<Passed<'a>>,
    /// Whether the wrapping call's list of positional arguments has been added.
    has_list: bool,
    /// The name of a declared state without the argument `name`. It is empty for any other call.
    default_name: String,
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
    let mut call = call.clone();
    let labelled = Call::of_job(&mut call).label().with_declared_calls();

    let mut texts = Vec::new();
    for pillar in labelled.arguments.into_iter().filter(Argument::is_pillar) {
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
    Call::of_job(call).label().arguments
}

/// Does the same as [`arguments_of`] for a `call` that a minion has reported. Stock `salt-call`
/// reports its arguments as they were typed, so a positional one may be a word `name=value`.
pub fn reported_arguments_of(call: &mut Invocation) -> Vec<Argument<'_>> {
    let mut reported = Call::outermost(FunctionKind::Execution, &call.function);
    for word in &mut call.arguments {
        reported.add_word(word);
    }
    reported.add_keywords(&mut call.keywords);
    reported.label().arguments
}

/// Does the same as [`arguments_of`] for a runner `call`.
pub fn runner_arguments_of(call: &mut RunnerCall) -> Vec<Argument<'_>> {
    let mut outermost = Call::outermost(FunctionKind::Runner, &call.function);
    outermost.add_positional(&mut call.arguments);
    outermost.add_keywords(&mut call.keywords);
    outermost.label().arguments
}

/// Returns the functions that the arguments of the opened `call` make it run within its own job,
/// at any depth. Those that it only schedules or sends to other hosts are left out.
///
/// Returns `None` if some cannot be determined, for example because the calls are nested too deeply
/// or are written as a text that Salt would parse.
pub fn nested_functions(call: &Invocation) -> Option<Vec<(FunctionKind, String)>> {
    let mut call = call.clone();
    let labelled = Call::of_job(&mut call).label().with_declared_calls();

    let mut arguments = labelled.arguments.iter().filter(|each| !each.nesting.is_in_separate_job);
    if arguments.any(|each| each.is_opaque || (each.may_be_keyword && each.declares_calls())) {
        return None;
    }

    let is_nested =
        |callee: &Callee| callee.nesting.depth > 0 && !callee.nesting.is_in_separate_job;
    let nested = labelled.callees.into_iter().filter(is_nested);
    nested
        .map(|callee| (!callee.function.is_empty()).then_some((callee.kind, callee.function)))
        .collect()
}

impl<'a> Labelled<'a> {
    /// Labels the calls that `data` declares in `format`. `outer` is the nesting of the call that
    /// has `data` as an argument.
    fn of_data(format: DataFormat, data: &'a mut Value, outer: Nesting) -> Self {
        let nesting = Nesting { depth: outer.depth + 1, ..outer };

        let mut labelled = Self::default();
        for declared in calls_in(format, data) {
            let callee = Callee { kind: declared.kind, function: declared.function, nesting };
            let mut call = Call { default_name: declared.default_name, ..Call::new(callee) };
            call.add_positional(declared.positional);
            call.add_keywords(declared.keywords);
            labelled.extend(call.label());
        }
        labelled
    }

    /// Replaces each argument whose data declares calls with those calls, at any depth. A text
    /// stays as it is.
    fn with_declared_calls(self) -> Self {
        let mut all = Self { arguments: Vec::new(), callees: self.callees };
        for argument in self.arguments {
            match argument.declares.filter(|_| !argument.value.is_string()) {
                Some(format) => {
                    let declared = Self::of_data(format, argument.value, argument.nesting);
                    all.extend(declared.with_declared_calls());
                }
                None => all.arguments.push(argument),
            }
        }
        all
    }

    fn extend(&mut self, other: Self) {
        self.arguments.extend(other.arguments);
        self.callees.extend(other.callees);
    }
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
        Self { callee, arguments: Vec::new(), has_list: false, default_name: String::new() }
    }

    /// Returns a call without arguments that no other call wraps.
    fn outermost(kind: FunctionKind, function: &str) -> Self {
        Self::new(Callee { kind, function: function.to_owned(), nesting: Nesting::default() })
    }

    fn of_job(invocation: &'a mut Invocation) -> Self {
        let mut call = Self::outermost(FunctionKind::Execution, &invocation.function);
        call.add_positional(&mut invocation.arguments);
        call.add_keywords(&mut invocation.keywords);
        call
    }

    /// Labels the arguments of this call and of all calls that it wraps.
    fn label(self) -> Labelled<'a> {
        let is_too_deep = self.callee.nesting.depth > WRAPPING_CALLS_MAX;
        let declaring = DeclaringParameter::all_of(self.callee.kind, &self.callee.function);
        let wrapper = Wrapper::of(self.callee.kind, &self.callee.function).filter(|_| !is_too_deep);
        let (entry, runner) = self.callee.look_up();
        let parameters = self.callee.parameters();

        let named = self.by_keyword("name").or_else(|| self.by_position(0));
        let call_name = named.map(|passed| Arc::new(Value::clone(passed.value)));
        let mut nested = wrapper.map(|wrapper| (wrapper, Self::new(self.nested_callee(&wrapper))));

        let mut labelled = Labelled { arguments: Vec::new(), callees: vec![self.callee.clone()] };
        let mut next_position = 0;
        let mut written_count = 0;
        for mut passed in self.arguments {
            let position = next_position;
            let written_before = written_count;
            next_position += usize::from(passed.keyword().is_none());
            written_count += usize::from(matches!(passed.form, Form::Written(_)));

            let declares = declaring.iter().find(|each| passed.fills(each.slot, position));
            let declares = declares.map(|each| each.format).filter(|_| !is_too_deep);

            let mut is_opaque = is_too_deep;
            if let Some((wrapper, inner)) = nested.as_mut().filter(|_| declares.is_none()) {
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

            // Salt reads such a text by YAML rules of its own, which this crate lacks. A text
            // among conditions is a command, such as `[ -d /srv ]`.
            let is_parsed = parts_for.is_some()
                || declares.is_some_and(|format| format != DataFormat::Conditions);
            is_opaque |= is_parsed && passed.value.as_str().is_some_and(is_collection);
            labelled.arguments.push(Argument {
                entry,
                runner,
                may_be_keyword,
                parts_for,
                declares,
                nesting: self.callee.nesting,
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
        let candidates = match wrapper.overriding_keyword {
            // This is the order in which the authoriser reads `mine.send`.
            Some(keyword) => [self.by_keyword(keyword), by_keyword, by_position],
            None => [by_position, by_keyword, None],
        };
        let mut names = candidates.into_iter().flatten().filter_map(Passed::function_name);
        let named = names.find(|name| !name.is_empty());

        let outer = self.callee.nesting;
        Callee {
            kind: wrapper.kind,
            function: bounded_name(named.as_ref().unwrap_or(&self.default_name)),
            nesting: Nesting {
                depth: outer.depth + 1,
                is_in_separate_job: outer.is_in_separate_job || wrapper.is_separate_job,
            },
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
        labelled: &mut Labelled<'a>,
    ) -> Option<Passed<'a>> {
        let is_list = wrapper.list.is_some_and(|slot| container.fills(slot, position));
        let is_map = wrapper.map.is_some_and(|slot| container.fills(slot, position));
        let is_sealed = Sensitive::of(container.value).is_some();

        // For `module.run`, the keyword is a function. A tag may follow it, as in `test.echo:1`.
        let function = container.keyword().and_then(|keyword| keyword.split(':').next());
        let function = bounded_name(function.unwrap_or_default());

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
                let is_named_already = wrapper.function.position.is_some_and(|own| own < position);
                let names_function = !is_named_already
                    && name == wrapper.function.name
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

    fn add_positional(&mut self, items: impl IntoIterator<Item = &'a mut Value>) {
        for value in items {
            self.arguments.push(Passed { form: Form::Positional, value });
        }
    }

    fn add_keywords(&mut self, keywords: impl IntoIterator<Item = (&'a String, &'a mut Value)>) {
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

impl Argument<'_> {
    /// Returns whether the argument is for data that declares calls, such as `state.high`'s states.
    pub fn declares_calls(&self) -> bool {
        self.declares.is_some()
    }

    /// Returns the arguments of the calls that are declared in `copy`, which is a copy of this
    /// argument's value. There are none unless the argument [declares calls](Self::declares_calls).
    pub fn declared_in<'c>(&self, copy: &'c mut Value) -> Vec<Argument<'c>> {
        let Some(format) = self.declares else { return Vec::new() };
        Labelled::of_data(format, copy, self.nesting).with_declared_calls().arguments
    }

    /// Returns what is shown in place of an [opaque](Self::is_opaque) value. A word such as
    /// `job_args=[a]` keeps its name, unless it is nested so deeply that it could be a password.
    pub fn wholly_masked(&self, mask: &str) -> Value {
        let has_name = self.may_be_keyword && self.nesting.depth <= WRAPPING_CALLS_MAX;
        let written = self.value.as_str().and_then(|word| WordRule::Saltern.keyword(word));
        match written.filter(|_| has_name) {
            Some((name, _)) => format!("{name}={mask}").into(),
            None => mask.into(),
        }
    }

    /// Calls `inspect` with the keyword argument that this one becomes, and returns its result.
    /// Returns `None` unless this is a `name=value` that a wrapping function passes on.
    pub fn with_written_keyword<T>(&self, inspect: impl FnOnce(&Argument<'_>) -> T) -> Option<T> {
        let word = self.value.as_str().filter(|_| self.may_be_keyword)?;
        let (name, text) = WordRule::Saltern.keyword(word)?;
        let mut value = from_word(text).unwrap_or_else(|_| text.into());
        Some(inspect(&Argument {
            entry: self.entry,
            runner: self.runner,
            may_be_keyword: false,
            parts_for: None,
            declares: self.declares,
            nesting: self.nesting,
            call_name: None,
            is_opaque: false,
            name: name.into(),
            value: &mut value,
        }))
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
        Some(inspect(&labelled.arguments))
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
        if self.declares_calls() {
            texts
                .extend(self.declared_in(&mut self.value.clone()).iter().flat_map(hidden_texts_of));
        }
        texts
    }

    /// Returns whether the argument is one of `http.query`, the execution function or the runner.
    pub fn is_of_http_query(&self) -> bool {
        self.entry.is_some_and(|entry| entry.name == HTTP_QUERY)
            || self.runner.is_some_and(|runner| runner.name == HTTP_QUERY)
    }

    /// Returns whether the argument is the URL that a runner's rollout requests after each wave.
    pub fn is_check_url(&self) -> bool {
        self.name == "check" && self.runner.is_some_and(|runner| starts_rollout(runner.name))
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
    use crate::function::MINE_SEND;
    use crate::limits::FUNCTION_NAME_BYTES_MAX;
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
    fn a_pillar_within_declared_states_has_credentials_too() {
        let state = json!([{ "state.apply": [{ "pillar": { "token": "first" } }] }]);
        let arguments = vec![json!({ "a": { "module.run": state } })];
        let call = Invocation { function: STATE_HIGH.into(), arguments, keywords: Map::new() };

        assert_eq!(credentials(&call), ["first"]);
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
