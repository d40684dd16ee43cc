//! Jinja's tests, as in `x is number`, where minijinja does not follow Python's types.

use super::{Arguments, Result};
use crate::data::objects;
use crate::data::values::is_list;
use crate::data::{Generator, List, Value, ValueKind, iterate, python_str};
use crate::jinja::methods::is_in_case;
use crate::jinja::operators::{holds, remainder};
use crate::jinja::require_defined;
use minijinja::value::{Kwargs, Rest};
use minijinja::{Environment, State};

/// The names of each test that compares two values. The first is its operator.
const COMPARISONS: [&[&str]; 7] = [
    &["==", "eq", "equalto"],
    &["!=", "ne"],
    &["<", "lt", "lessthan"],
    &["<=", "le"],
    &[">", "gt", "greaterthan"],
    &[">=", "ge"],
    &["in"],
];

/// Registers the tests.
pub(super) fn register(environment: &mut Environment<'_>) {
    // Unlike the operators, these tests do not reject an undefined left side in advance. In
    // `selectattr(…) | first`, Jinja2 stops at the first match, whereas this crate also tests the
    // later items, which may lack the attribute.
    for names in COMPARISONS {
        let compare =
            move |state: &mut State<'_, '_>, left: Value, rest: Rest<Value>, named: Kwargs| {
                let right = operand(rest, named, if names[0] == "in" { "seq" } else { "other" });
                require_defined(state, &right)?;
                holds(state, &left, names[0], &right)
            };
        for name in names {
            environment.add_test(*name, compare);
        }
    }

    environment.add_test("odd", |value: Value| leaves(&value, &2.into(), 1));
    environment.add_test("even", |value: Value| leaves(&value, &2.into(), 0));
    environment.add_test("divisibleby", |value: Value, rest: Rest<Value>, named: Kwargs| {
        leaves(&value, &operand(rest, named, "num"), 0)
    });
    environment
        .add_test("lower", |value: Value| is_in_case(&python_str(&value), char::is_lowercase));
    environment
        .add_test("upper", |value: Value| is_in_case(&python_str(&value), char::is_uppercase));

    environment.add_test("list", |value: Value| is_list(&value));
    environment.add_test("callable", |value: Value| value.kind() == ValueKind::Plain);
    environment.add_test("number", |value: Value| {
        matches!(value.kind(), ValueKind::Number | ValueKind::Bool)
    });
    environment.add_test("mapping", |value: Value| {
        value.kind() == ValueKind::Map && !has_only_attributes(&value)
    });
    environment
        .add_test("iterable", |state: &mut State<'_, '_>, value: Value| is_iterable(state, &value));
    environment.add_test("sequence", |state: &mut State<'_, '_>, value: Value| {
        is_iterable(state, &value)
            && value.downcast_object_ref::<Generator>().is_none()
            && !value.downcast_object_ref::<List>().is_some_and(List::is_view)
    });
}

/// Returns the one argument of a test, which may be passed as `name`. It is undefined if missing.
fn operand(Rest(mut values): Rest<Value>, named: Kwargs, name: &str) -> Value {
    values.push(named.into());
    Arguments::from_values(&values).get(0, name).unwrap_or_default()
}

/// Returns whether dividing `value` by `divisor` leaves `rest`.
fn leaves(value: &Value, divisor: &Value, rest: i64) -> Result<bool> {
    Ok(remainder(value, divisor)? == Value::from(rest))
}

fn is_iterable(state: &mut State<'_, '_>, value: &Value) -> bool {
    if value.is_undefined() {
        return require_defined(state, value).is_ok();
    }
    value.as_bytes().is_some() || (!has_only_attributes(value) && iterate(value).is_ok())
}

/// Returns whether `value` is a namespace or an imported template. minijinja treats these as maps,
/// but in Jinja2 they only have attributes.
fn has_only_attributes(value: &Value) -> bool {
    objects::is_namespace(value) || objects::is_module(value)
}
