//! `secret('NAME')`, and the watch on what filters, methods and slices make of it, or of a grain
//! that is not trusted.

use super::{current_host, current_renderer, environment, methods, rewrite};
use crate::data::{Value, map_of};
use crate::error::ErrorKind;
use minijinja::value::{Kwargs, Rest};
use minijinja::{Environment, Error, State};
use std::sync::Arc;

/// The filters that change text and are not added through `filters::filter`, which watches all
/// others.
const OTHER_FILTERS: [&str; 12] = [
    "title",
    "reverse",
    "split",
    "lines",
    "format",
    "pprint",
    "striptags",
    "load_yaml",
    "load_json",
    "quote",
    "path_join",
    rewrite::PERCENT,
];

/// Call it when all filters are there.
pub(super) fn add(jinja: &mut Environment<'static>) {
    jinja.add_function("secret", |name: &str| {
        current_host()?.secrets().and_then(|secrets| secrets.named(name)).ok_or_else(|| {
            let message = format!(
                "no secret '{name}' is given to this minion: see `saltern secret list` and \
                 `saltern secret give`"
            );
            crate::Error::new(ErrorKind::MissingSecret, message).into_jinja()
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

            plain.empty_state().apply_filter(name, &values).inspect(|result| {
                follow(None, &values, result);
                if let Some(subject) = values.first() {
                    follow_collection(name, subject, result);
                }
            })
        });
    }
}

/// Notes that `result` was made of `subject` and `arguments`.
pub(super) fn follow(subject: Option<&Value>, arguments: &[Value], result: &Value) {
    let Some(renderer) = current_renderer() else { return };
    let inputs: Vec<Value> = subject.into_iter().chain(arguments).cloned().collect();
    renderer.0.untrusted.follow(&inputs, result);
    if let Some(secrets) = renderer.0.host.secrets().filter(|secrets| !secrets.is_empty()) {
        secrets.follow(&inputs, result);
    }
}

/// Notes that `filter` made `result` of `subject`, in case that is a list or map which the filter
/// took as text.
pub(super) fn follow_collection(filter: &str, subject: &Value, result: &Value) {
    // Serializers quote what they write, and the others return one item unchanged.
    if matches!(
        filter,
        "json" | "tojson" | "yaml" | "pprint" | "first" | "last" | "min" | "max" | "random"
    ) {
        return;
    }

    if let Some(renderer) = current_renderer() {
        renderer.0.untrusted.follow_collection(subject, result);
    }
}

fn slice(state: &State<'_, '_>, value: &Value, bounds: &[Value]) -> Result<Value, Error> {
    let bound = |place: usize| Value::from(bounds.get(place).cloned());
    let names = map_of([
        ("value", value.clone()),
        ("start", bound(0)),
        ("stop", bound(1)),
        ("step", bound(2)),
    ]);

    let sliced = state.env().compile_expression("value[start:stop:step]")?.eval(names);

    // Without the place, which is that of this expression.
    sliced.map_err(|cause| environment::from_jinja(&cause).into_jinja())
}
