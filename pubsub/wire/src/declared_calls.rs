//! Reads the calls that the data of an argument declares, such as the states of `state.high`.
//!
//! The data is not validated. An invalid call is stored like any other, so as much of it as
//! possible is read. Source text, such as a template or a slot, is not parsed.

use crate::function::MINE_FUNCTION;
use crate::limits::FUNCTION_NAME_BYTES_MAX;
use crate::wrapping_functions::{DataFormat, FunctionKind};
use crate::{Map, Value};

/// A call whose arguments are borrowed from the data that declares it.
pub(crate) struct DeclaredCall<'a> {
    pub kind: FunctionKind,
    /// The function's name. It is empty if the data names none.
    pub function: String,
    /// The name of a state without the argument `name`. It is empty if it is too long to be the
    /// name of a function.
    pub default_name: String,
    pub positional: Vec<&'a mut Value>,
    pub keywords: Vec<(&'a String, &'a mut Value)>,
}

/// Returns the calls that `data` declares in `format`.
pub(crate) fn calls_in(format: DataFormat, data: &mut Value) -> Vec<DeclaredCall<'_>> {
    let mut calls = Vec::new();
    for item in items(data) {
        // `mine_functions` may also be a list of names.
        if let Some(function) = item.as_str().filter(|_| format == DataFormat::MineFunctions) {
            calls.push(DeclaredCall::new(FunctionKind::Execution, function));
        }

        let Some(map) = item.as_object_mut() else { continue };
        match format {
            DataFormat::HighData => calls.extend(high_states(map)),
            DataFormat::LowChunk => calls.push(low_state(map)),
            DataFormat::Conditions => calls.push(condition(map)),
            DataFormat::MineFunctions => {
                for (alias, definition) in map {
                    calls.push(mine_function(alias, definition));
                }
            }
            DataFormat::Runners => {
                for (id, options) in map {
                    calls.push(DeclaredCall::state("salt.runner", id, options));
                }
            }
        }
    }
    calls
}

/// Returns `name`, or an empty text if it is too long for a function. A name may be copied for each
/// argument, so its length must be bounded.
pub(crate) fn bounded_name(name: &str) -> String {
    if name.len() <= FUNCTION_NAME_BYTES_MAX { name.to_owned() } else { String::new() }
}

impl<'a> DeclaredCall<'a> {
    fn new(kind: FunctionKind, function: &str) -> Self {
        Self {
            kind,
            function: bounded_name(function),
            default_name: String::new(),
            positional: Vec::new(),
            keywords: Vec::new(),
        }
    }

    /// Returns the state of `function` with `arguments`, which are a mapping or a list of mappings.
    fn state(function: &str, default_name: &str, arguments: &'a mut Value) -> Self {
        let maps = items(arguments).iter_mut().filter_map(Value::as_object_mut);
        Self {
            default_name: bounded_name(default_name),
            keywords: maps.flatten().collect(),
            ..Self::new(FunctionKind::State, function)
        }
    }

    /// Removes the keyword argument `name`, and returns its value. Of several, the last one counts.
    fn take(&mut self, name: &str) -> Option<&'a mut Value> {
        let position = self.keywords.iter().rposition(|(keyword, _)| *keyword == name)?;
        Some(self.keywords.remove(position).1)
    }
}

/// Returns the states in `high`, which maps IDs to their declarations.
fn high_states(high: &mut Map) -> Vec<DeclaredCall<'_>> {
    let mut states = Vec::new();
    for (id, body) in high {
        if ["extend", "__extend__"].contains(&id.as_str()) {
            states.extend(calls_in(DataFormat::HighData, body));
            continue;
        }

        for (key, arguments) in body.as_object_mut().into_iter().flatten() {
            // The function is a part of the key, or else a text among the arguments.
            let listed = items(arguments).iter().find_map(Value::as_str);
            let listed = listed.filter(|_| !key.contains('.'));
            let function = listed.map_or_else(|| key.clone(), |name| format!("{key}.{name}"));
            states.extend(with_names(DeclaredCall::state(&function, id, arguments)));
        }
    }
    states
}

/// Returns `state`, and a state for each entry of its `names` that has arguments of its own. The
/// shared arguments count as those of the first name.
fn with_names(mut state: DeclaredCall<'_>) -> Vec<DeclaredCall<'_>> {
    let names = state.take("names").map(items).unwrap_or_default();
    if let Some(first) = names.first() {
        let key = first.as_object().and_then(|entry| entry.keys().next()).map(String::as_str);
        state.default_name = bounded_name(key.or(first.as_str()).unwrap_or_default());
    }

    let mut states = Vec::new();
    for (name, arguments) in names.iter_mut().filter_map(Value::as_object_mut).flatten() {
        states.push(DeclaredCall::state(&state.function, name, arguments));
    }
    states.push(state);
    states
}

/// Returns the state of a `chunk` such as `{state: pkg, fun: installed, name: vim}`.
fn low_state(chunk: &mut Map) -> DeclaredCall<'_> {
    let function = format!("{}.{}", text_in(chunk, "state"), text_in(chunk, "fun"));

    let mut state = DeclaredCall::new(FunctionKind::State, &function);
    state.keywords.extend(chunk);
    state.take("state");
    state.take("fun");
    state
}

/// Returns the call of a condition such as `{fun: file.search, args: [/etc/hosts, db]}`.
fn condition(entries: &mut Map) -> DeclaredCall<'_> {
    let mut call = DeclaredCall::new(FunctionKind::Execution, text_in(entries, "fun"));
    call.keywords.extend(entries);
    call.take("fun");
    call.positional = call.take("args").into_iter().flat_map(items).collect();
    call
}

/// Returns the call of an entry of `mine_functions`. Each mapping in its `definition` holds keyword
/// arguments. `alias` is the function, unless the keyword `mine_function` names one.
fn mine_function<'a>(alias: &str, definition: &'a mut Value) -> DeclaredCall<'a> {
    let mut call = DeclaredCall::new(FunctionKind::Execution, alias);
    for item in items(definition) {
        if let Value::Object(keywords) = item {
            call.keywords.extend(keywords);
        } else {
            call.positional.push(item);
        }
    }

    let named = call.take(MINE_FUNCTION).and_then(|function| function.as_str());
    if let Some(function) = named.filter(|function| !function.is_empty()) {
        call.function = bounded_name(function);
    }
    call
}

/// Returns the items of `value` if it is a list, and otherwise the value as the only item.
fn items(value: &mut Value) -> &mut [Value] {
    if let Value::Array(items) = value { items } else { std::slice::from_mut(value) }
}

/// Returns the text under `key`, which is empty if there is none.
fn text_in<'a>(map: &'a Map, key: &str) -> &'a str {
    map.get(key).and_then(Value::as_str).unwrap_or_default()
}
