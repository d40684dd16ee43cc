//! The global functions of templates: Jinja's and Salt's own, and those that [`super::rewrite`]
//! makes templates call.

use super::arguments::Arguments;
use super::{filters, rewrite};
use crate::data::python::repr;
use crate::data::values::{check_acyclic, entries_of};
use crate::data::{Map, Value, ValueKind, changeable, error, items, map_of, text, tuple};
use minijinja::formatting::{FormatStyle, format};
use minijinja::value::{Kwargs, Object, ObjectRepr, Rest};
use minijinja::{Environment, Error, State};
use std::sync::Arc;

/// The variable that holds the globals and all that the outermost template was given.
pub(super) const NAMES: &str = "__names";

/// Variables and their values; a later one hides an earlier one. They are too few to be worth
/// hashing.
pub(super) type Variables = Vec<(Value, Value)>;

/// The context of a template, and the value of [`NAMES`] within it.
#[derive(Debug)]
pub(super) struct Names {
    pub given: Variables,
    pub jinja: Arc<Environment<'static>>,
}

impl Object for Names {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.get_value_by_str(key.as_str()?)
    }

    fn get_value_by_str(self: &Arc<Self>, key: &str) -> Option<Value> {
        if key == NAMES {
            return Some(Value::from_dyn_object(Arc::clone(self)));
        }

        // Most lookups are for these, and the environment finds them faster.
        if [rewrite::CHANGEABLE, rewrite::ITERABLE, rewrite::ISOLATED].contains(&key) {
            return None;
        }

        let given = self
            .given
            .iter()
            .rfind(|(name, _)| name.as_str() == Some(key))
            .map(|(_, value)| value.clone());
        given
            .or_else(|| self.jinja.globals().find(|(name, _)| *name == key).map(|(_, value)| value))
    }
}

pub(super) fn add(jinja: &mut Environment<'_>) {
    jinja.add_function(rewrite::CHANGEABLE, |value: Value| changeable(&value));
    jinja.add_function(rewrite::ISOLATED, |name: String| {
        format!("{name}{}", rewrite::ISOLATED_MARK)
    });
    jinja.add_function(rewrite::LOAD, |kind: String, text: String| filters::read(&kind, &text));
    jinja.add_function(rewrite::VARIADIC, |inner: Value| Value::from_object(Variadic(inner)));

    jinja.add_function(rewrite::ITERABLE, |value: Value| {
        if let Some(renderer) = super::current_renderer() {
            renderer.0.untrusted.follow_characters(&value);
        }
        if value.is_none() { Err(error("None is not iterable")) } else { Ok(value) }
    });

    jinja.add_function(rewrite::ACYCLIC, |namespace: Value, value: Value| {
        check_acyclic(&namespace, &value).map(|()| value)
    });
    jinja.add_filter(rewrite::PERCENT, percent);
    jinja.add_function("raise", |message: String| Err::<Value, _>(error(message)));
    jinja.add_function("cycler", |items: Rest<Value>| minijinja_contrib::globals::cycler(items.0));

    for (name, ordered) in [("dict", false), ("odict", true)] {
        jinja.add_function(name, move |mut values: Rest<Value>, named: Kwargs| {
            values.push(named.into());
            entries_of(&values).map(|entries| Map::value(entries, ordered))
        });
    }
}

/// Python's `%`: formats text, and gives the remainder of numbers.
fn percent(left: Value, right: Value) -> Result<Value, Error> {
    let Some(pattern) = left.as_str() else {
        if !right.is_true() {
            return Err(error("modulo by zero"));
        }

        if let (true, Some(a), Some(b)) =
            (left.is_integer() && right.is_integer(), left.as_i64(), right.as_i64())
        {
            let a = i128::from(a);
            let b = i128::from(b);
            return Ok((((a % b + b) % b) as i64).into());
        }

        let a = f64::try_from(left)?;
        let b = f64::try_from(right)?;
        return Ok((a - b * (a / b).floor()).into());
    };

    let mut values = if right.is_tuple() { items(&right) } else { vec![right] };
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

    parts.iter_mut().for_each(|part| *part = part.replace("%r", "%s"));
    format(FormatStyle::Printf, &parts.join("%%"), &values).map(Value::from)
}

/// A macro that reads `varargs` or `kwargs`. They are its last two parameters, and get the surplus
/// arguments.
#[derive(Debug)]
struct Variadic(Value);

impl Object for Variadic {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn call(self: &Arc<Self>, state: &mut State<'_, '_>, values: &[Value]) -> Result<Value, Error> {
        let parameters: Vec<String> =
            items(&self.0.get_attr("arguments")?).iter().map(text).collect();
        let Arguments { mut by_place, by_name, .. } = Arguments::of(values);
        let varargs = by_place.split_off(by_place.len().min(parameters.len().saturating_sub(2)));
        let (mut named, kwargs): (Vec<_>, Vec<_>) = by_name
            .into_iter()
            .partition(|(name, _)| name == "caller" || parameters.contains(name));
        named.extend([("varargs".into(), tuple(varargs)), ("kwargs".into(), map_of(kwargs))]);
        by_place.push(Kwargs::from_iter(named).into());
        self.0.call(state, &by_place)
    }
}
