//! The hooks through which the [`Guard`] follows foreign values through a template.
//!
//! [`super::rewrite`] sends every operation that can make a new string through one of these
//! helpers: filters, operators, subscripts, macros and blocks. A new filter is therefore followed
//! without any code of its own.

use super::laziness::LazyInputs;
use super::{current_renderer, master_options, rewrite, warning};
use crate::data::python::printed;
use crate::data::values::{TAKE_ITEMS, listed};
use crate::data::{
    Generator, Value, ValueKind, items, iterate, list_of, python_str, template_error,
};
use crate::guard::Guard;
use minijinja::value::{Kwargs, Rest};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, State};

/// The filters that parse a text, and mark their results themselves.
const PARSERS: [&str; 2] = ["load_yaml", "load_json"];

/// The filters that can pass their keyword arguments on to a method that stores them, such as
/// `update`. That copies the keywords' names, so a foreign name would lose its mark.
const FORWARDING: [&str; 2] = ["map", "method_call"];

/// The filters that return a Python generator or iterator in Salt. Their results are wrapped in a
/// [`Generator`].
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

/// Returns the items of `value` for a function that stores them, such as `list.extend`. The
/// characters of a foreign string are marked here, because [`derive()`] marks only return values. A
/// generator is consumed.
///
/// Fails if `value` is not iterable.
pub(super) fn take_items(value: &Value) -> Result<Vec<Value>, Error> {
    iterate(&with_guard(Generator::exhaust(&listed(value)), Guard::characters))
}

/// Returns `attribute`, which a filter or a format string has read from `object`.
///
/// Fails if the attribute is foreign, and `object` is neither a list nor a map, but for example an
/// imported template. [`derive()`] does not look inside those, so the result would have no mark.
pub(super) fn require_tracked(attribute: Value, object: &Value) -> Result<Value, Error> {
    if active_guard().is_some_and(|guard| guard.is_hidden_in(&attribute, object)) {
        return Err(template_error(
            "a filter or format reads a foreign value from an import, loop or cycler; pass the \
             value itself",
        ));
    }
    Ok(attribute)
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
    inputs.insert(0, subject);
    for (position, input) in inputs.iter_mut().enumerate() {
        *input = master_options::filter_input(name, position, input);
    }

    let keywords = named.args().next().is_some().then(|| Value::from(named.clone()));
    let lazy_filter = GENERATORS.into_iter().find(|filter| *filter == name);
    let lazy_inputs = lazy_filter.map(|filter| {
        let arguments: Vec<Value> = inputs[1..].iter().chain(&keywords).cloned().collect();
        LazyInputs::watch(filter, &inputs[0], &arguments)
    });

    // Read generators here, because the filter itself may run twice.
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
    if let Some(keywords) = keywords {
        if FORWARDING.contains(&name) {
            reject_foreign_names(name, &keywords)?;
        }
        inputs.push(keywords);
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
    Ok(match lazy_filter.zip(lazy_inputs).filter(|_| is_list) {
        Some((filter, lazy_inputs)) => {
            let results = items(&result);
            let sources = lazy_inputs.into_sources(&results);
            Generator::value(results, sources, filter, warning::destination())
        }
        None => result,
    })
}

/// Fails if the name of one of the `keywords` of `filter` is foreign.
fn reject_foreign_names(filter: &str, keywords: &Value) -> Result<(), Error> {
    let Some(guard) = active_guard() else { return Ok(()) };
    if iterate(keywords)?.iter().any(|name| guard.source_in(name).is_some()) {
        return Err(template_error(format!(
            "the filter {filter} gets the keys of a foreign map as keywords; pass the map without \
             `**`, or call the method directly"
        )));
    }
    Ok(())
}
