//! Filters for lists.

use super::items::{attribute_of, compared_attribute_of};
use super::maps::require_pairs;
use super::{Arguments, Result, add_filter, add_wrapped_filter, escape_html, is_list};
use crate::data::values::sort;
use crate::data::{
    List, Value, ValueKind, iterate, list_of, map_of, python_str, template_error, tuple,
};
use crate::jinja::arguments::KEYWORD_ONLY;
use crate::jinja::operators::contains;
use crate::jinja::{formatting, require_defined, tracking};
use minijinja::{Environment, State};
use std::sync::Arc;

/// Registers the filters that convert, combine and sort lists. A filter looks up each of its
/// `arguments` by position or by keyword.
pub(super) fn register(environment: &mut Environment<'_>) {
    add_set_filters(environment);
    add_selection_filters(environment);
    environment.add_filter("is_list", |value: Value| is_list(&value));
    environment
        .add_filter("is_iter", |value: Value| value.as_str().is_none() && iterate(&value).is_ok());

    // `sequence` wraps a single value in a list, and leaves lists and maps as they are.
    environment.add_filter("sequence", |value: Value| {
        if matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable | ValueKind::Map) {
            value
        } else {
            List::value(vec![value])
        }
    });

    add_filter(environment, &["flatten"], |value, arguments| {
        let levels = arguments.get(0, "levels").filter(|levels| !levels.is_none());
        let levels = levels.map_or(usize::MAX, |levels| levels.as_usize().unwrap_or(0));
        let mut out = Vec::new();
        flatten(&value, levels, &mut out)?;
        if !arguments.flag(1, "preserve_nulls", false) {
            out.retain(|item| !item.is_none() && !matches!(item.as_str(), Some("None" | "null")));
        }
        Ok(List::value(out))
    });

    add_filter(environment, &["zip_longest"], |value, arguments| {
        let lists = iterate_all(&value, arguments)?;
        let fill = arguments.get(KEYWORD_ONLY, "fillvalue").unwrap_or(Value::from(()));
        let row =
            |index: usize| tuple(lists.iter().map(|list| list.get(index).unwrap_or(&fill).clone()));
        Ok((0..lists.iter().map(Vec::len).max().unwrap_or(0)).map(row).collect())
    });

    add_filter(environment, &["compress"], |value, arguments| {
        let selectors = iterate(&arguments.required(0, "selectors")?)?;
        let items = iterate(&value)?.into_iter().zip(selectors);
        Ok(list_of(items.filter(|(_, selector)| selector.is_true()).map(|(item, _)| item)))
    });

    add_filter(environment, &["sorted_ignorecase"], |value, _| {
        let mut items = iterate(&value)?;
        if items.iter().any(|item| item.as_str().is_none()) {
            return Err(template_error("the filter sorted_ignorecase needs a list of strings"));
        }
        items.sort_by_cached_key(|item| sort_key(item, /* case_sensitive */ false));
        Ok(List::value(items))
    });

    add_wrapped_filter(environment, "join", Arc::new(join));

    // `sort` ignores case by default. Its `attribute` may list several keys, separated by commas.
    add_filter(environment, &["sort"], |value, arguments| {
        let reverse = arguments.truthy(0, "reverse").is_some();
        let case_sensitive = arguments.truthy(1, "case_sensitive").is_some();
        let names = arguments.given(2, "attribute").map(|names| python_str(&names));
        let names: Vec<Value> =
            names.iter().flat_map(|names| names.split(',')).map(Value::from).collect();
        let mut items = iterate(&value)?;

        let key = |item: &Value| match &names[..] {
            [] => sort_key(item, case_sensitive),
            names => names
                .iter()
                .map(|name| sort_key(&compared_attribute_of(item, name), case_sensitive))
                .collect(),
        };

        sort(&mut items, key, reverse)?;
        Ok(List::value(items))
    });

    // `dictsort` returns a map's pairs, sorted by key or by value.
    add_filter(environment, &["dictsort"], |value, arguments| {
        let entries = require_pairs("dictsort", &value)?;
        let case_sensitive = arguments.truthy(0, "case_sensitive").is_some();

        // Sort by the pair's key (index 0) or by its value (index 1).
        let by = arguments.text_or(1, "by", "key");
        let index = ["key", "value"].into_iter().position(|part| part == by);
        let index = index.ok_or_else(|| template_error("dictsort sorts by 'key' or by 'value'"))?;
        let reverse = arguments.truthy(2, "reverse").is_some();
        let mut items: Vec<Value> =
            entries.into_iter().map(|(key, value)| tuple([key, value])).collect();
        sort(
            &mut items,
            |pair| sort_key(&pair.get_item_by_index(index).unwrap_or_default(), case_sensitive),
            reverse,
        )?;
        Ok(List::value(items))
    });
}

/// Returns the items of `value` and of each positional argument. Fails if one is not iterable.
pub(super) fn iterate_all(value: &Value, arguments: &Arguments) -> Result<Vec<Vec<Value>>> {
    [value].into_iter().chain(arguments.variadic()).map(iterate).collect()
}

/// Implements `join`, which can take a nested attribute of each item instead of the item itself.
fn join(state: &mut State<'_, '_>, value: Value, arguments: &Arguments) -> Result {
    let separator = arguments.get(0, "d").unwrap_or_else(|| "".into());
    let path = Value::from(arguments.get(1, "attribute"));
    let items = iterate(&value)?;
    let parts = items.iter().map(|item| attribute_of(item, &path)).collect::<Result<Vec<_>>>()?;

    let is_safe =
        tracking::is_escaping(state) && parts.iter().chain([&separator]).any(Value::is_safe);
    let mut text = |part: &Value| -> Result<String> {
        require_defined(state, part)?;
        Ok(match part {
            _ if part.is_undefined() => String::new(),
            _ if is_safe => python_str(&escape_html(part)),
            _ => python_str(part),
        })
    };
    let texts = parts.iter().map(&mut text).collect::<Result<Vec<_>>>()?;
    Ok(formatting::string(texts.join(&text(&separator)?), is_safe))
}

/// Appends the items of `value` to `out`. Down to a depth of `levels`, a nested list is replaced
/// with its items and a nested map with its keys.
fn flatten(value: &Value, levels: usize, out: &mut Vec<Value>) -> Result<()> {
    for item in iterate(value)? {
        if matches!(item.kind(), ValueKind::Seq | ValueKind::Iterable | ValueKind::Map)
            && levels > 0
        {
            flatten(&item, levels - 1, out)?;
        } else {
            out.push(item);
        }
    }
    Ok(())
}

/// Returns the sort key for `value`. A string is converted to lower case unless `case_sensitive` is
/// set.
pub(super) fn sort_key(value: &Value, case_sensitive: bool) -> Value {
    value
        .as_str()
        .filter(|_| !case_sensitive)
        .map_or_else(|| value.clone(), |text| text.to_lowercase().into())
}

/// Registers the filters that treat lists as sets, such as `union` and `difference`, and those that
/// count true items.
fn add_set_filters(environment: &mut Environment<'_>) {
    // Registers a filter that combines the filtered list with the list in its argument.
    let mut add_binary_filter = |name, combine: fn(Vec<Value>, Vec<Value>) -> Value| {
        add_filter(environment, &[name], move |value, arguments| {
            Ok(combine(iterate(&value)?, iterate(&arguments.required(0, "lst2")?)?))
        });
    };

    add_binary_filter("union", |a, b| unique([a, b].concat()));
    add_binary_filter("symmetric_difference", |a, b| {
        unique([without(&a, &b), without(&b, &a)].concat())
    });
    add_binary_filter("compare_lists", |old, new| {
        let sides = [("new", list_of(without(&new, &old))), ("old", list_of(without(&old, &new)))];
        map_of(sides.into_iter().filter(|(_, items)| items.is_true()))
    });

    for (name, keep_if) in [("intersect", true), ("difference", false)] {
        add_filter(environment, &[name], move |value, arguments| {
            let other = arguments.required(0, "lst2")?;
            let mut kept = Vec::new();
            for item in iterate(&value)? {
                if contains(&other, &item)? == keep_if {
                    kept.push(item);
                }
            }
            Ok(unique(kept))
        });
    }

    add_filter(environment, &["unique"], |value, _| iterate(&value).map(unique));
    add_filter(environment, &["exactly_n_true", "exactly_one_true"], |value, arguments| {
        let true_count = iterate(&value)?.iter().filter(|item| item.is_true()).count();
        Ok((true_count == arguments.number(0, "amount", 1)).into())
    });
}

/// Returns the elements of `items` that are not in `others`.
fn without(items: &[Value], others: &[Value]) -> Vec<Value> {
    items.iter().filter(|item| !others.contains(item)).cloned().collect()
}

/// Returns a list of `items` without duplicates, keeping each first occurrence.
fn unique(items: Vec<Value>) -> Value {
    list_of(
        items
            .iter()
            .enumerate()
            .filter(|(index, item)| !items[..*index].contains(item))
            .map(|(_, item)| item.clone()),
    )
}

/// Registers the filters that select an item from a list: `min` and `max`.
fn add_selection_filters(environment: &mut Environment<'_>) {
    // Salt replaces Jinja's `min` and `max` with case-sensitive versions.
    for (name, reverse) in [("min", false), ("max", true)] {
        add_filter(environment, &[name], move |value, _| {
            let mut items = iterate(&value)?;
            sort(&mut items, Value::clone, reverse)?;
            items.into_iter().next().ok_or_else(|| {
                template_error(format!("cannot apply the filter {name} to an empty list"))
            })
        });
    }
}
