//! The template function `secret('NAME')`, and the hooks that track derived values.
//!
//! When a filter, method or slice transforms a secret, the result must be masked too.

use super::{current_host, current_renderer, environment, methods, rewrite, tracking};
use crate::data::values::MAP_METHODS;
use crate::data::{Generator, Value, ValueKind, map_of, to_mutable};
use crate::error::ErrorKind;
use crate::guard::Guard;
use minijinja::value::{Kwargs, Rest};
use minijinja::{Environment, Error, State};
use std::sync::Arc;

/// The filters that transform text but are not registered through `filters::add_filter`. They need
/// their own wrapper, which marks a result as secret if an input was.
const UNTRACKED_FILTERS: [&str; 6] =
    ["reverse", "split", "lines", "load_yaml", "load_json", "quote"];

/// Registers the function `secret`, and adds tracking to methods, slices and the filters that lack
/// it. Must be called after all filters have been registered.
///
/// Tracking means that a value derived from a secret is masked in output too.
pub(super) fn register(jinja: &mut Environment<'static>) {
    jinja.add_function(rewrite::SECRET, |name: &str| {
        let host = current_host()?;
        host.record_secret();
        host.secrets().and_then(|secrets| secrets.named(name)).ok_or_else(|| {
            let message = format!(
                "secret '{name}' does not exist or is not given to this minion; check `saltern \
                 secret list`, and grant access with `saltern secret give`"
            );
            crate::Error::new(ErrorKind::MissingSecret, message).into_jinja()
        })
    });

    // Python's methods and slices all go through this callback, which tracks their results.
    jinja.set_unknown_method_callback(|state, value, method, values| {
        super::require_defined(state, value)?;

        // `map.name(…)` may call a macro that is stored in the map, which minijinja tries after
        // this error. Return before the code below consumes the generators among the arguments.
        let is_method_of_maps = method == rewrite::SLICE || MAP_METHODS.contains(&method);
        if value.kind() == ValueKind::Map && !is_method_of_maps {
            return Err(minijinja::ErrorKind::UnknownMethod.into());
        }

        // In `text[0].upper()`, the subject may be a character of a foreign string, so mark it if
        // it could be one. That would wrongly mark the author's `','` in `','.join(…)`, so for
        // `join` the rewrite marks the subject, and only if it is a subscript.
        let subject = match method {
            "join" => value.clone(),
            _ => tracking::with_guard(value.clone(), Guard::subscripted),
        };
        let inputs = [subject].into_iter().chain(values.iter().map(Generator::exhaust)).collect();
        tracking::derive(method, inputs, |inputs| {
            let value = &inputs[0];
            let values = &inputs[1..];
            let result = if method == rewrite::SLICE {
                slice(state, value, values)
            } else {
                methods::call_python_method(state, value, method, values)
            };
            result.inspect(|result| track_derived(Some(value), values, result))
        })
    });

    // Replace each untracked filter with a wrapper that calls the original in a copy of the
    // environment, and then tracks the result.
    let original = Arc::new(jinja.clone());
    for name in UNTRACKED_FILTERS {
        let original = Arc::clone(&original);
        jinja.add_filter(name, move |Rest(mut values): Rest<Value>, named: Kwargs| {
            if named.args().next().is_some() {
                values.push(named.into());
            }

            let result = original.empty_state().apply_filter(name, &values);
            result.inspect(|result| track_derived(None, &values, result))
        });
    }
}

/// Records that `result` was derived from `subject` and `arguments`. The result becomes secret if
/// an input contains a secret.
pub(super) fn track_derived(subject: Option<&Value>, arguments: &[Value], result: &Value) {
    let Some(renderer) = current_renderer() else { return };
    if let Some(secrets) = renderer.0.host.secrets().filter(|secrets| !secrets.is_empty()) {
        let inputs: Vec<Value> = subject.into_iter().chain(arguments).cloned().collect();
        secrets.track_derived(&inputs, result);
    }
}

/// Returns the slice `value[start:stop:step]`, where `bounds` holds the start, the stop and
/// optionally the step.
fn slice(state: &State<'_, '_>, value: &Value, bounds: &[Value]) -> Result<Value, Error> {
    let bound = |index: usize| Value::from(bounds.get(index).cloned());
    let variables = map_of([
        ("value", value.clone()),
        ("start", bound(0)),
        ("stop", bound(1)),
        ("step", bound(2)),
    ]);

    let sliced = state.env().compile_expression("value[start:stop:step]")?.eval(variables);

    // Drop the error's location, which points into the helper expression above.
    sliced.as_ref().map(to_mutable).map_err(|cause| environment::from_jinja(cause).into_jinja())
}
