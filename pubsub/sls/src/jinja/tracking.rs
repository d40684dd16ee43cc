//! The hooks through which the [`Guard`] follows foreign values through a template.
//!
//! [`super::rewrite`] sends every operation that can make a new string through one of these
//! helpers: filters, operators, subscripts, macros and blocks. A new filter is therefore followed
//! without any code of its own.

use super::arguments::Arguments;
use super::{current_renderer, rewrite};
use crate::data::python::printed;
use crate::data::{Value, ValueKind};
use crate::guard::Guard;
use minijinja::value::{Kwargs, Object, ObjectRepr, Rest};
use minijinja::{Environment, Error, ErrorKind, State};
use std::sync::Arc;

/// The filters that parse a text, and mark their results themselves.
const PARSERS: [&str; 2] = ["load_yaml", "load_json"];

/// A macro whose output has its foreign parts marked.
#[derive(Debug)]
struct TrackedMacro(Value);

/// Returns the guard of the rendering on this thread, if a foreign value has reached it.
pub(super) fn active_guard() -> Option<Guard> {
    current_renderer().map(|renderer| renderer.0.guard.clone()).filter(Guard::is_active)
}

/// Makes an environment print through the guard, and registers the helpers.
pub(super) fn register(jinja: &mut Environment<'static>) {
    jinja.set_formatter(|out, _, value| {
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
    jinja.add_function(rewrite::TRACKED, |inner: Value| Value::from_object(TrackedMacro(inner)));

    // The operator `~` turns any value into text.
    jinja.add_filter(rewrite::TEXT_OPERAND, |value: Value| {
        with_guard(value, |guard, value| match guard.source_in(&value) {
            Some(_) => guard.print(&value, value.to_string()).into(),
            None => value,
        })
    });
}

/// Returns `value` as `change` transforms it, or unchanged if no foreign value has arrived.
pub(super) fn with_guard(value: Value, change: impl FnOnce(&Guard, Value) -> Value) -> Value {
    match active_guard() {
        Some(guard) => change(&guard, value),
        None => value,
    }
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
fn restore(value: Value) -> Value {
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
    if PARSERS.contains(&name) { run(&inputs) } else { derive(name, inputs, run) }
}

impl Object for TrackedMacro {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.0.get_item(key).ok().filter(|value| value.kind() != ValueKind::Undefined)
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

        self.0.call(state, &positional).map(restore)
    }
}
