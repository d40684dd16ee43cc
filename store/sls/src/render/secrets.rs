//! `secret('NAME')`, and the watch on what filters, methods and slices make of it.

use super::{current_host, environment, methods, rewrite};
use crate::data::{Value, error, map_of};
use minijinja::value::{Kwargs, Rest};
use minijinja::{Environment, Error, State};
use std::sync::Arc;

/// The filters that change text and are not added through `filters::filter`, which watches all others.
const OTHER_FILTERS: [&str; 10] =
    ["title", "reverse", "split", "lines", "format", "pprint", "striptags", "load_yaml", "load_json", rewrite::PERCENT];

/// Call it when all filters are there.
pub(super) fn add(jinja: &mut Environment<'static>) {
    jinja.add_function("secret", |name: &str| {
        current_host()?.secrets().and_then(|secrets| secrets.named(name)).ok_or_else(|| {
            error(format!(
                "no secret '{name}' is given to this minion: see `saltern secret list` and `saltern secret give`"
            ))
        })
    });
    jinja.set_unknown_method_callback(|state, value, method, values| {
        let result = if method == rewrite::SLICE {
            slice(state, value, values)
        } else {
            methods::call(state, value, method, values)
        };
        result.inspect(|result| follow(Some(value), values, result))
    });
    let plain = Arc::new(jinja.clone());
    for name in OTHER_FILTERS {
        let plain = Arc::clone(&plain);
        jinja.add_filter(name, move |Rest(mut values): Rest<Value>, named: Kwargs| {
            if named.args().next().is_some() {
                values.push(named.into());
            }
            plain.empty_state().apply_filter(name, &values).inspect(|result| follow(None, &values, result))
        });
    }
}

/// Notes that `result` was made of `subject` and `arguments`.
pub(super) fn follow(subject: Option<&Value>, arguments: &[Value], result: &Value) {
    let Ok(host) = current_host() else { return };
    if let Some(secrets) = host.secrets().filter(|secrets| !secrets.is_empty()) {
        secrets.follow(&subject.into_iter().chain(arguments).cloned().collect::<Vec<_>>(), result);
    }
}

fn slice(state: &State<'_, '_>, value: &Value, bounds: &[Value]) -> Result<Value, Error> {
    let bound = |place: usize| Value::from(bounds.get(place).cloned());
    let names = map_of([("value", value.clone()), ("start", bound(0)), ("stop", bound(1)), ("step", bound(2))]);
    let sliced = state.env().compile_expression("value[start:stop:step]")?.eval(names);
    // Without the place, which is that of this expression.
    sliced.map_err(|cause| error(environment::message(&cause)))
}
