//! The global functions of templates. These are Jinja's and Salt's own functions, and the helpers
//! whose calls [`super::rewrite`] inserts.

use super::arguments::Arguments;
use super::salt::Salt;
use super::{filters, rewrite, tracking};
use crate::data::python::repr;
use crate::data::values::{check_acyclic, entries_of};
use crate::data::{
    Map, Value, ValueKind, items, map_of, python_str, template_error, to_mutable, tuple,
};
use crate::guard::Guard;
use crate::tree::BASE;
use minijinja::formatting::{FormatStyle, format};
use minijinja::value::{Kwargs, Object, ObjectRepr, Rest};
use minijinja::{Environment, Error, State};
use std::sync::Arc;

/// The name of a hidden template variable that holds the globals and all variables that the
/// outermost template was given.
pub(super) const ROOT_CONTEXT_VARIABLE: &str = "__names";

/// The names and values of template variables. A later entry shadows an earlier one of the same
/// name. There are too few of them for a hash map to pay off.
pub(super) type Variables = Vec<(Value, Value)>;

/// The root context of a template, which resolves its variables and globals. The hidden variable
/// `__names` refers to this object.
#[derive(Debug)]
pub(super) struct RootContext {
    pub variables: Variables,
    pub jinja: Arc<Environment<'static>>,
}

impl Object for RootContext {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.get_value_by_str(key.as_str()?)
    }

    fn get_value_by_str(self: &Arc<Self>, key: &str) -> Option<Value> {
        if key == ROOT_CONTEXT_VARIABLE {
            return Some(Value::from_dyn_object(Arc::clone(self)));
        }

        // Most lookups are for these helpers. Returning `None` leaves them to the environment,
        // which finds them faster.
        if [rewrite::MUTABLE, rewrite::ITERABLE, rewrite::ISOLATED].contains(&key) {
            return None;
        }

        let variable = self
            .variables
            .iter()
            .rfind(|(name, _)| name.as_str() == Some(key))
            .map(|(_, value)| value.clone());
        variable
            .or_else(|| self.jinja.globals().find(|(name, _)| *name == key).map(|(_, value)| value))
    }
}

/// Registers the global functions.
///
/// Before minijinja compiles a template, `rewrite` inserts calls that make it behave as in Python's
/// Jinja. The `rewrite::*` constants are the names of those helpers.
pub(super) fn register(jinja: &mut Environment<'_>) {
    jinja.add_function(rewrite::MUTABLE, |value: Value| to_mutable(&value));

    // Marks a template's name as an import without context.
    jinja.add_function(rewrite::ISOLATED, |name: String| {
        format!("{name}{}", rewrite::ISOLATED_MARK)
    });

    // Parses the text of tags such as `import_yaml` and `load_json`.
    jinja.add_function(rewrite::LOAD, filters::parse_content);

    // Wraps a macro that takes extra arguments.
    jinja.add_function(rewrite::VARIADIC, |inner: Value| Value::from_object(VariadicMacro(inner)));

    // Wraps the iterable of each `for` loop. A loop over a foreign string yields foreign
    // characters, and a loop over none is an error as in Python.
    jinja.add_function(rewrite::ITERABLE, |value: Value| {
        let value = tracking::with_guard(value, Guard::characters);
        if value.is_none() { Err(template_error("None is not iterable")) } else { Ok(value) }
    });

    // Rejects an assignment that would make a namespace contain itself.
    jinja.add_function(rewrite::ACYCLIC, |namespace: Value, value: Value| {
        check_acyclic(&namespace, &value).map(|()| value)
    });
    jinja.add_filter(rewrite::PERCENT, percent);
    jinja.add_function("raise", |message: String| Err::<Value, _>(template_error(message)));
    jinja.add_function("cycler", |items: Rest<Value>| minijinja_contrib::globals::cycler(items.0));

    // `ifelse` is another name for `salt['match.ifelse']`, which reads no files of an environment.
    jinja.add_function(
        "ifelse",
        |state: &mut State<'_, '_>, mut values: Rest<Value>, named: Kwargs| {
            values.push(named.into());
            let salt = super::current_renderer().map(|renderer| Salt::value(&renderer, BASE));
            salt.unwrap_or_default().call_method(state, "match.ifelse", &values)
        },
    );

    for (name, ordered) in [("dict", false), ("odict", true)] {
        jinja.add_function(name, move |mut values: Rest<Value>, named: Kwargs| {
            values.push(named.into());
            entries_of(&values).map(|entries| Map::value(entries, ordered))
        });
    }
}

/// Implements Python's `%` operator, which formats a string or computes the remainder of two
/// numbers.
fn percent(left: Value, right: Value) -> Result<Value, Error> {
    let Some(pattern) = left.as_str() else {
        if !right.is_true() {
            return Err(template_error("modulo by zero"));
        }

        // In Python, the remainder has the sign of the divisor.
        if left.is_integer() && right.is_integer() {
            let divisor = i128::try_from(right)?;
            let remainder = match i128::try_from(left.clone()) {
                Ok(dividend) => dividend.wrapping_rem_euclid(divisor),
                Err(_) => (u128::try_from(left)? % divisor.unsigned_abs()) as i128,
            };
            let remainder = if remainder == 0 { 0 } else { remainder + divisor.min(0) };
            return Ok(i64::try_from(remainder).map_or_else(|_| remainder.into(), Value::from));
        }

        let dividend = f64::try_from(left)?;
        let divisor = f64::try_from(right)?;
        return Ok((dividend - divisor * (dividend / divisor).floor()).into());
    };

    // minijinja has no `%r`, and prints lists and maps differently from Python. Convert those
    // values to their `repr` first, and format them with `%s`.
    let mut values = if right.is_tuple() { items(&right) } else { vec![right] };

    // `%%` is a literal percent sign. Every other `%` begins a conversion, which takes the next
    // value.
    let mut parts: Vec<String> = pattern.split("%%").map(str::to_owned).collect();
    let conversions = parts.iter().flat_map(|part| part.split('%').skip(1));
    for (conversion, value) in conversions.zip(&mut values) {
        if conversion.starts_with('r')
            || (conversion.starts_with('s')
                && matches!(value.kind(), ValueKind::Seq | ValueKind::Map))
        {
            *value = repr(value).into();
        }
    }

    for part in &mut parts {
        *part = part.replace("%r", "%s");
    }
    format(FormatStyle::Printf, &parts.join("%%"), &values).map(Value::from)
}

/// A wrapper around a Jinja macro that uses `varargs` or `kwargs`. The macro has been rewritten to
/// take these as its last two parameters, and the wrapper passes the surplus arguments in them.
#[derive(Debug)]
struct VariadicMacro(Value);

impl Object for VariadicMacro {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn call(self: &Arc<Self>, state: &mut State<'_, '_>, values: &[Value]) -> Result<Value, Error> {
        let parameters: Vec<String> =
            items(&self.0.get_attr("arguments")?).iter().map(python_str).collect();
        let Arguments { mut positional, keywords, .. } = Arguments::from_values(values);

        // Split off the positional and keyword arguments for which the macro has no parameter. Its
        // last two parameters, `varargs` and `kwargs`, do not count.
        let varargs =
            positional.split_off(positional.len().min(parameters.len().saturating_sub(2)));
        let (mut named, kwargs): (Vec<_>, Vec<_>) = keywords
            .into_iter()
            .partition(|(name, _)| name == "caller" || parameters.contains(name));

        named.extend([("varargs".into(), tuple(varargs)), ("kwargs".into(), map_of(kwargs))]);
        positional.push(Kwargs::from_iter(named).into());
        self.0.call(state, &positional)
    }
}
