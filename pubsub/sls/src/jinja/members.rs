//! Looks up attributes that are not simply keys, such as methods that are not called.
//!
//! Templates test `x.items is defined` to learn the type of `x`. As in Jinja2, `x.name` prefers a
//! method to a key, and `x['name']` prefers the key.

use super::loops;
use super::warn;
use crate::data::values::MAP_METHODS;
use crate::data::{Map, Value, ValueKind, get, map_of};
use minijinja::value::{Object, ObjectRepr};
use minijinja::{Error, State};
use std::collections::HashSet;
use std::fmt;
use std::sync::{Arc, LazyLock};

const NUMBER_METHODS: &str =
    "as_integer_ratio bit_count bit_length conjugate from_bytes fromhex hex is_integer to_bytes";
const LIST_METHODS: &str = "append clear copy count extend index insert pop remove reverse sort";
const STRING_METHODS: &str = "\
    capitalize casefold center count encode endswith expandtabs find format format_map index \
    isalnum isalpha isascii isdecimal isdigit isidentifier islower isnumeric isprintable isspace \
    istitle isupper join ljust lower lstrip maketrans partition removeprefix removesuffix replace \
    rfind rindex rjust rpartition rsplit rstrip split splitlines startswith strip swapcase title \
    translate upper zfill";

/// A method together with its value, such as `list.append` without the call.
#[derive(Debug)]
struct BoundMethod {
    subject: Value,
    name: String,
}

/// Returns whether the lookup of `name` has to go through [`prepare`].
pub(super) fn needs_preparation(name: &str) -> bool {
    is_method(name) || loops::lookahead_of(name).is_some()
}

/// Returns whether any type has a method `name`.
pub(super) fn is_method(name: &str) -> bool {
    static METHODS: LazyLock<HashSet<&str>> = LazyLock::new(|| {
        let lists = [NUMBER_METHODS, LIST_METHODS, STRING_METHODS];
        lists.into_iter().flat_map(str::split_whitespace).chain(MAP_METHODS).collect()
    });
    METHODS.contains(name)
}

/// Returns the value in which minijinja must look up `name` to get Jinja2's result for `subject`.
/// That is the map `{name: method}` if Jinja2 finds a method, and otherwise `subject` itself.
/// `is_attribute` is true for `subject.name`, and false for `subject['name']`.
pub(super) fn prepare(
    state: &mut State<'_, '_>,
    subject: Value,
    name: &str,
    is_attribute: bool,
) -> Result<Value, Error> {
    loops::prepare_lookup(state, &subject, name)?;
    let Some(method) = bound_method(&subject, name) else { return Ok(subject) };

    if get(&subject, name).is_some() {
        if !is_attribute {
            return Ok(subject);
        }
        warn(format!(
            "as in Salt, `.{name}` is a method of the dictionary, and not its key; write ['{name}']"
        ));
    }
    Ok(map_of([(name, method)]))
}

/// Returns the method `name` of `subject` as a value, if Python has such a method.
pub(super) fn bound_method(subject: &Value, name: &str) -> Option<Value> {
    let method = || BoundMethod { subject: subject.clone(), name: name.into() };
    has_method(subject, name)?.then(|| Value::from_object(method()))
}

/// Returns whether the Python type of `value` has a method `name`, or `None` if that is unknown.
pub(super) fn has_method(value: &Value, name: &str) -> Option<bool> {
    let methods = match value.kind() {
        _ if name.starts_with('_') => return None,
        ValueKind::Number | ValueKind::Bool => NUMBER_METHODS,
        ValueKind::String => STRING_METHODS,
        ValueKind::Seq if value.is_tuple() => "count index",
        ValueKind::Seq => LIST_METHODS,
        _ => return value.downcast_object_ref::<Map>().map(|_| MAP_METHODS.contains(&name)),
    };
    Some(methods.split(' ').any(|method| method == name))
}

impl Object for BoundMethod {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn call(self: &Arc<Self>, state: &mut State<'_, '_>, values: &[Value]) -> Result<Value, Error> {
        self.subject.call_method(state, &self.name, values)
    }

    /// Writes `built-in-method-NAME` instead of Python's `<built-in method …>`. The sender of a
    /// foreign value chooses its type, and so could make `data.title` a method. In a command, the
    /// angle brackets would then be redirections.
    fn render(self: &Arc<Self>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        warn(format!("the method {} is printed, and not called; add `()`", self.name));
        write!(f, "built-in-method-{}", self.name)
    }
}
