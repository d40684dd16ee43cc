//! Jinja's filters that pick, group or visit the items of a list.
//!
//! None of them makes new text, so a secret among the items does not make the others secret. Those
//! that are generators in Jinja2 return lists here, which [`crate::jinja::tracking`] wraps.

use super::lists::sort_key;
use super::maps::require_pairs;
use super::{Arguments, Result};
use crate::data::values::sort;
use crate::data::{
    List, Map, Value, ValueKind, iterate, list_of, python_str, template_error, to_mutable, tuple,
};
use crate::jinja::arguments::KEYWORD_ONLY;
use crate::jinja::{loops, master_options, members, operators, require_defined, tracking};
use minijinja::value::{Enumerator, Kwargs, Object, ObjectRepr, Rest};
use minijinja::{Environment, State};
use std::sync::Arc;

/// A filter that takes the items of the filtered value.
type ItemsFilter = fn(&mut State<'_, '_>, Vec<Value>, &Arguments) -> Result;

/// The maximum size of a batch and the maximum number of slices, which can be filled with copies.
const COUNT_MAX: usize = 1_000_000;

/// An item of the result of `groupby`: the pair of `grouper` and `list`.
#[derive(Debug)]
struct Group([Value; 2]);

/// Registers the filters.
pub(super) fn register(environment: &mut Environment<'_>) {
    let filters: [(&str, ItemsFilter); 12] = [
        ("list", |_, items, _| Ok(List::value(items))),
        ("first", |_, items, _| Ok(items.first().cloned().unwrap_or_default())),
        ("last", |_, items, _| Ok(items.last().cloned().unwrap_or_default())),
        ("batch", batch),
        ("slice", slice),
        ("groupby", group),
        ("sum", sum),
        ("map", map),
        ("select", |state, items, arguments| select(state, items, arguments, false, true)),
        ("reject", |state, items, arguments| select(state, items, arguments, false, false)),
        ("selectattr", |state, items, arguments| select(state, items, arguments, true, true)),
        ("rejectattr", |state, items, arguments| select(state, items, arguments, true, false)),
    ];
    for (name, apply) in filters {
        add_items_filter(environment, name, apply);
    }

    for name in ["length", "count"] {
        environment.add_filter(name, |state: &mut State<'_, '_>, value: Value| {
            require_defined(state, &value)?;
            minijinja::filters::length(&value)
        });
    }

    environment.add_filter("items", |value: Value| -> Result {
        let entries =
            if value.is_undefined() { Vec::new() } else { require_pairs("items", &value)? };
        Ok(list_of(entries.into_iter().map(|(key, value)| tuple([key, value]))))
    });

    // Unlike a dot, `attr` never finds the key of a dictionary.
    environment.add_filter("attr", |state: &mut State<'_, '_>, value: Value, name: Value| {
        loops::prepare_lookup(state, &value, &python_str(&name))?;
        match members::bound_method(&value, &python_str(&name)) {
            Some(method) => Ok(method),
            None if value.downcast_object_ref::<Map>().is_some() => Ok(Value::UNDEFINED),
            None => value.get_item(&name),
        }
    });
}

/// Returns the value in `item` at a `path` such as `users.0.name`, or an undefined value if there
/// is none. Fails if the guard would lose track of a foreign value on the way (see
/// [`tracking::require_tracked`]).
pub(super) fn attribute_of(item: &Value, path: &Value) -> Result {
    let Some(path) = path.as_str() else { return Ok(compared_attribute_of(item, path)) };
    path.split('.').try_fold(item.clone(), |outer, key| {
        tracking::require_tracked(item_of(&outer, key), &outer)
    })
}

/// Looks up `path` like [`attribute_of`], but without the check for foreign values. Use it only if
/// the value is compared or tested, and does not become part of the filter's result.
pub(super) fn compared_attribute_of(item: &Value, path: &Value) -> Value {
    match path.as_str() {
        Some(path) => path.split('.').fold(item.clone(), |outer, key| item_of(&outer, key)),
        None if path.is_none() => item.clone(),
        None => item.get_item(path).unwrap_or_default(),
    }
}

/// Returns `container[key]`, where a `key` of digits is a number. It is undefined if it is missing.
pub(in crate::jinja) fn item_of(container: &Value, key: &str) -> Value {
    // Filters and format strings must not look up functions in `salt`. The guard can check whether
    // a function's name is foreign only if the template writes `salt[name]`.
    if container.downcast_object_ref::<crate::jinja::salt::Salt>().is_some() {
        return Value::UNDEFINED;
    }
    let key = key.parse::<usize>().map_or_else(|_| Value::from(key), Value::from);

    // An invalid value holds an error, which would be printed instead of raised.
    let found = container.get_item(&key).ok();
    found.filter(|found| found.kind() != ValueKind::Invalid).unwrap_or_default()
}

fn add_items_filter(environment: &mut Environment<'_>, name: &'static str, apply: ItemsFilter) {
    let accepts_false = matches!(name, "map" | "select" | "reject" | "selectattr" | "rejectattr");
    environment.add_filter(
        name,
        move |state: &mut State<'_, '_>, value: Value, mut values: Rest<Value>, named: Kwargs| {
            require_defined(state, &value)?;
            let is_empty = value.is_undefined() || (accepts_false && !value.is_true());
            let items = if is_empty { Vec::new() } else { iterate(&value)? };
            state.consume_fuel(items.len() as u64 / 2)?;

            values.push(named.into());
            let arguments = Arguments::from_values(&values);
            let result = apply(state, items, &arguments)?;
            arguments.reject_unused().map(|()| result)
        },
    );
}

/// Returns the first argument of `batch` or `slice`, which is called `name`.
fn count(arguments: &Arguments, name: &str) -> Result<usize> {
    let count = arguments.required(0, name)?.as_usize();
    count.filter(|count| (1..=COUNT_MAX).contains(count)).ok_or_else(|| {
        template_error(format!("the argument '{name}' must be an integer from 1 to {COUNT_MAX}"))
    })
}

fn batch(state: &mut State<'_, '_>, mut items: Vec<Value>, arguments: &Arguments) -> Result {
    let size = count(arguments, "linecount")?;
    if let Some(fill) = arguments.given(1, "fill_with") {
        state.consume_fuel(size as u64)?;
        items.resize(items.len().next_multiple_of(size), fill);
    }
    Ok(list_of(items.chunks(size).map(|batch| List::value(batch.to_vec()))))
}

fn slice(state: &mut State<'_, '_>, items: Vec<Value>, arguments: &Arguments) -> Result {
    let count = count(arguments, "slices")?;
    let fill = arguments.given(1, "fill_with");
    state.consume_fuel(count as u64)?;

    // If the items do not divide evenly, the first `surplus` slices get one item more. The other
    // slices end with `fill_with`, if it is given.
    let surplus = items.len() % count;
    let start = |index: usize| index * (items.len() / count) + index.min(surplus);
    Ok(list_of((0..count).map(|index| {
        let own = items[start(index)..start(index + 1)].iter();
        list_of(own.chain(fill.as_ref().filter(|_| index >= surplus)).cloned())
    })))
}

fn group(_: &mut State<'_, '_>, mut items: Vec<Value>, arguments: &Arguments) -> Result {
    let path = arguments.required(0, "attribute")?;
    let default = arguments.given(1, "default");
    let case_sensitive = arguments.flag(2, "case_sensitive", false);
    let key = |item: &Value| {
        sort_key(&or_default(compared_attribute_of(item, &path), default.as_ref()), case_sensitive)
    };

    sort(&mut items, key, /* reverse */ false)?;

    let mut groups = Vec::new();
    for members in items.chunk_by(|a, b| key(a) == key(b)) {
        let grouper = or_default(attribute_of(&members[0], &path)?, default.as_ref());
        groups.push(Value::from_object(Group([grouper, List::value(members.to_vec())])));
    }
    Ok(List::value(groups))
}

fn sum(state: &mut State<'_, '_>, items: Vec<Value>, arguments: &Arguments) -> Result {
    let path = Value::from(arguments.get(0, "attribute"));
    let start = arguments.get(1, "start").unwrap_or_else(|| 0.into());
    items
        .iter()
        .try_fold(start, |total, item| operators::add(state, total, attribute_of(item, &path)?))
}

fn map(state: &mut State<'_, '_>, items: Vec<Value>, arguments: &Arguments) -> Result {
    let Some(filter) = arguments.positional.first().map(python_str) else {
        let path = arguments.required(KEYWORD_ONLY, "attribute")?;
        let default = arguments.given(KEYWORD_ONLY, "default");
        let find = |item| Ok(or_default(attribute_of(item, &path)?, default.as_ref()));
        return items.iter().map(find).collect::<Result<_>>().map(List::value);
    };

    let options = arguments.forward(1);
    let mut results = Vec::new();
    for item in items {
        let item = master_options::filter_input(&filter, 0, &item);
        let result = state.apply_filter(&filter, &[&[item], &options[..]].concat())?;
        state.consume_fuel(1 + result.as_str().map_or(0, str::len) as u64 / 64)?;
        results.push(to_mutable(&result));
    }
    Ok(List::value(results))
}

/// Implements `select`, `reject`, `selectattr` and `rejectattr`: returns the items for which a
/// Jinja test has the result `wanted`.
///
/// With `has_path`, the first argument is the attribute to test, as in
/// `selectattr('port', 'gt', 80)`. The name of the test and its arguments follow. Without a test,
/// the truth of the value decides.
fn select(
    state: &mut State<'_, '_>,
    items: Vec<Value>,
    arguments: &Arguments,
    has_path: bool,
    wanted: bool,
) -> Result {
    let path = if has_path { arguments.required(0, "attribute")? } else { ().into() };
    let test = arguments.positional.get(usize::from(has_path)).map(python_str);
    let options = arguments.forward(usize::from(has_path) + 1);

    let mut chosen = Vec::new();
    for item in items {
        let subject = compared_attribute_of(&item, &path);
        let passes = match &test {
            Some(test) => state.perform_test(test, &[&[subject], &options[..]].concat())?,
            None => require_defined(state, &subject).map(|()| subject.is_true())?,
        };
        chosen.extend((passes == wanted).then_some(item));
    }
    Ok(List::value(chosen))
}

fn or_default(value: Value, default: Option<&Value>) -> Value {
    default.filter(|_| value.is_undefined()).cloned().unwrap_or(value)
}

impl Object for Group {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let named = ["grouper", "list"].into_iter().position(|name| key.as_str() == Some(name));
        self.0.get(named.or_else(|| key.as_usize())?).cloned()
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(self.0.len())
    }
}
