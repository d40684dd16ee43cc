//! The hooks through which the [`Guard`] follows foreign values through a template.
//!
//! [`super::rewrite`] sends every operation that can make a new string through one of these
//! helpers: filters, operators, subscripts, macros and blocks. A new filter is therefore followed
//! without any code of its own.

use super::{current_renderer, rewrite, warning};
use crate::data::python::printed;
use crate::data::values::TAKE_ITEMS;
use crate::data::{Generator, Value, ValueKind, items, iterate, list_of, python_str};
use crate::guard::Guard;
use minijinja::value::{Kwargs, Rest};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, State};

/// The filters that parse a text, and mark their results themselves.
const PARSERS: [&str; 2] = ["load_yaml", "load_json"];

/// The filters whose lists are a [`Generator`] in Salt.
pub(super) const GENERATORS: [&str; 16] = [
    "batch",
    "combinations",
    "combinations_with_replacement",
    "compress",
    "items",
    "map",
    "permutations",
    "product",
    "reject",
    "rejectattr",
    "reverse",
    "select",
    "selectattr",
    "slice",
    "zip",
    "zip_longest",
];

/// Returns the guard of the rendering on this thread, if a foreign value has reached it.
pub(super) fn active_guard() -> Option<Guard> {
    current_renderer().map(|renderer| renderer.0.guard.clone()).filter(Guard::is_active)
}

/// Makes an environment print through the guard, and registers the helpers.
pub(super) fn register(jinja: &mut Environment<'static>) {
    jinja.set_formatter(|out, state, value| {
        Generator::warn_if_printed(value);
        let must_escape = is_escaping(state) && !value.is_undefined();
        let value = if must_escape { &escape(state, value.clone())? } else { value };
        let text = match active_guard() {
            Some(guard) => guard.print(value, printed(value)),
            None => printed(value),
        };
        Ok(out.write_str(&text)?)
    });

    jinja.add_filter(rewrite::FILTER, apply_filter);
    jinja.add_filter(rewrite::RESTORE, restore);
    jinja.add_filter(rewrite::OPERAND, |value: Value| with_guard(value, Guard::conceal_string));
    jinja.add_filter(rewrite::ITEM, |value: Value| with_guard(value, Guard::subscripted));
    jinja.add_filter(rewrite::TEXT_OPERAND, text_operand);
    jinja.add_filter(TAKE_ITEMS, |value: Value| take_items(&value).map(Value::from_iter));
}

/// Returns whether the template is within `{% autoescape true %}`.
pub(super) fn is_escaping(state: &State<'_, '_>) -> bool {
    !matches!(state.auto_escape(), AutoEscape::None)
}

/// Applies the filter `escape` to `value`.
pub(super) fn escape(state: &mut State<'_, '_>, value: Value) -> Result<Value, Error> {
    derive("escape", vec![value], |inputs| state.apply_filter("escape", inputs))
}

/// Returns `value` as text with placeholders, for the operator `~`.
fn text_operand(state: &mut State<'_, '_>, value: Value) -> Value {
    Generator::warn_if_printed(&value);
    if value.is_undefined() || (value.is_safe() && is_escaping(state)) {
        return value;
    }
    match active_guard() {
        Some(guard) => guard.print(&value, python_str(&value)).into(),
        None => python_str(&value).into(),
    }
}

/// Returns `value` as `change` transforms it, or unchanged if no foreign value has arrived.
pub(super) fn with_guard(value: Value, change: impl FnOnce(&Guard, Value) -> Value) -> Value {
    match active_guard() {
        Some(guard) => change(&guard, value),
        None => value,
    }
}

/// Returns the items of `value` for code that stores them, which [`derive()`] does not see. The
/// characters of a foreign string are foreign, and a generator is used up.
///
/// Fails if `value` is not iterable.
pub(super) fn take_items(value: &Value) -> Result<Vec<Value>, Error> {
    iterate(&with_guard(Generator::exhaust(value), Guard::characters))
}

/// Runs the filter or method `name` on `inputs` by calling `run`, and marks its result. `run` may
/// be called again with other inputs.
pub(super) fn derive(
    name: &str,
    inputs: Vec<Value>,
    mut run: impl FnMut(&[Value]) -> Result<Value, Error>,
) -> Result<Value, Error> {
    let Some(guard) = active_guard() else { return run(&inputs) };

    let inputs: Vec<Value> = inputs.into_iter().map(|input| guard.restore(input)).collect();
    let result = run(&inputs)?;
    Ok(guard.derive(name, &inputs, result, &mut |others| run(others).ok()))
}

/// Marks the foreign parts of a string that minijinja has assembled.
pub(super) fn restore(value: Value) -> Value {
    with_guard(value, Guard::restore)
}

/// Applies the filter `name` to `subject`.
fn apply_filter(
    state: &mut State<'_, '_>,
    subject: Value,
    name: &str,
    Rest(mut inputs): Rest<Value>,
    named: Kwargs,
) -> Result<Value, Error> {
    // Read generators here, because the filter itself may run twice.
    inputs.insert(0, subject);
    for input in &mut inputs {
        let Some(generator) = input.downcast_object::<Generator>() else { continue };
        match name {
            "default" | "d" | "is_iter" | "is_list" | "length" | "count" => {}
            "string" | "pprint" | "yaml" | "format" | rewrite::PERCENT => {
                Generator::warn_if_printed(input)
            }
            "first" => *input = list_of(generator.read().next()),
            _ => *input = Generator::exhaust(input),
        }
    }
    if named.args().next().is_some() {
        let entries = crate::data::pairs(&named.into()).into_iter();
        inputs.push(Kwargs::from_iter(entries.map(|(key, value)| (key.to_string(), value))).into());
    }

    let mut run = |inputs: &[Value]| {
        state.apply_filter(name, inputs).map_err(|error| match (error.kind(), error.detail()) {
            (ErrorKind::UnknownFilter, None) => {
                Error::new(ErrorKind::UnknownFilter, format!("filter {name} is unknown"))
            }
            _ => error,
        })
    };
    let result = if PARSERS.contains(&name) { run(&inputs) } else { derive(name, inputs, run) }?;

    let is_list = matches!(result.kind(), ValueKind::Seq | ValueKind::Iterable);
    Ok(match GENERATORS.into_iter().find(|filter| is_list && *filter == name) {
        Some(filter) => Generator::value(items(&result), filter, warning::destination()),
        None => result,
    })
}
