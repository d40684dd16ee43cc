//! Filters for lists.

use super::{Result, filter, is_list};
use crate::data::values::sort;
use crate::data::{
    List, Value, ValueKind, error, find, iterate, list_of, map_of, pairs, text, tuple,
};
use crate::jinja::arguments::NAMED;
use minijinja::value::Rest;
use minijinja::{Environment, State};

pub(super) fn add(environment: &mut Environment<'_>) {
    add_sets(environment);
    add_choices(environment);
    environment.add_filter("list", |value: Value| iterate(&value).map(List::value));

    environment.add_filter("items", |value: Value| {
        if value.is_undefined() {
            vec![]
        } else {
            pairs(&value).into_iter().map(|(key, value)| tuple([key, value])).collect()
        }
    });

    environment.add_filter("is_list", |value: Value| is_list(&value));
    environment
        .add_filter("is_iter", |value: Value| value.as_str().is_none() && iterate(&value).is_ok());

    environment.add_filter("sequence", |value: Value| {
        if matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable | ValueKind::Map) {
            value
        } else {
            List::value(vec![value])
        }
    });

    filter(environment, &["flatten"], |value, arguments| {
        let levels = arguments.number(0, "levels", usize::MAX);
        let mut out = Vec::new();
        flatten(&value, levels, &mut out)?;
        if !arguments.flag(1, "preserve_nulls", false) {
            out.retain(|item| !item.is_none());
        }
        Ok(List::value(out))
    });

    filter(environment, &["zip_longest"], |value, arguments| {
        let left = iterate(&value)?;
        let right = iterate(&arguments.get(0, "other").unwrap_or_default())?;
        let fill = arguments.get(NAMED, "fillvalue").unwrap_or(Value::from(()));
        let item = |list: &[Value], place: usize| list.get(place).unwrap_or(&fill).clone();
        Ok((0..left.len().max(right.len()))
            .map(|place| tuple([item(&left, place), item(&right, place)]))
            .collect())
    });

    filter(environment, &["join"], |value, arguments| {
        let between = arguments.get(0, "d").map(|between| text(&between)).unwrap_or_default();
        let attribute = arguments.get(1, "attribute");
        let part = |item: Value| match &attribute {
            Some(name) => find(&item, name, ".")
                .map(|part| text(&part))
                .ok_or_else(|| error(format!("no attribute {name}"))),
            None if item.is_undefined() => Err(error("an item to join is undefined")),
            None => Ok(text(&item)),
        };

        Ok(iterate(&value)?
            .into_iter()
            .map(part)
            .collect::<Result<Vec<_>>>()?
            .join(&between)
            .into())
    });

    filter(environment, &["sort"], |value, arguments| {
        let reverse = arguments.given(0, "reverse").is_some();
        let cased = arguments.given(1, "case_sensitive").is_some();
        let names = arguments.get(2, "attribute").map(|names| text(&names));
        let names: Vec<Value> =
            names.iter().flat_map(|names| names.split(',')).map(Value::from).collect();
        let mut items = iterate(&value)?;

        let key = |item: &Value| match &names[..] {
            [] => folded(item, cased),
            names => names
                .iter()
                .map(|name| folded(&find(item, name, ".").unwrap_or_default(), cased))
                .collect(),
        };

        sort(&mut items, key, reverse)?;
        Ok(List::value(items))
    });

    filter(environment, &["dictsort"], |value, arguments| {
        if value.kind() != ValueKind::Map {
            return Err(error(format!("dictsort takes a dictionary, not {}", value.kind())));
        }

        let cased = arguments.given(0, "case_sensitive").is_some();
        let place = usize::from(arguments.get(1, "by").is_some_and(|by| text(&by) == "value"));
        let reverse = arguments.given(2, "reverse").is_some();
        let mut items: Vec<Value> =
            pairs(&value).into_iter().map(|(key, value)| tuple([key, value])).collect();
        sort(
            &mut items,
            |pair| folded(&pair.get_item_by_index(place).unwrap_or_default(), cased),
            reverse,
        )?;
        Ok(List::value(items))
    });
}

fn flatten(value: &Value, levels: usize, out: &mut Vec<Value>) -> Result<()> {
    for item in iterate(value)? {
        if item.kind() == ValueKind::Seq && levels > 0 {
            flatten(&item, levels - 1, out)?;
        } else {
            out.push(item);
        }
    }
    Ok(())
}

/// Text without regard to case, unless that counts.
fn folded(value: &Value, cased: bool) -> Value {
    value
        .as_str()
        .filter(|_| !cased)
        .map_or_else(|| value.clone(), |text| text.to_lowercase().into())
}

fn add_sets(environment: &mut Environment<'_>) {
    let mut add = |name, work: fn(Vec<Value>, Vec<Value>) -> Value| {
        filter(environment, &[name], move |value, arguments| {
            Ok(work(iterate(&value)?, iterate(&arguments.needed(0, "lst2")?)?))
        });
    };
    add("union", |a, b| unique([a, b].concat()));
    add("intersect", |a, b| unique(without(&a, &without(&a, &b))));
    add("difference", |a, b| unique(without(&a, &b)));
    add("symmetric_difference", |a, b| unique([without(&a, &b), without(&b, &a)].concat()));
    add("compare_lists", |old, new| {
        let sides = [("new", list_of(without(&new, &old))), ("old", list_of(without(&old, &new)))];
        map_of(sides.into_iter().filter(|(_, items)| items.is_true()))
    });
    filter(environment, &["unique"], |value, _| iterate(&value).map(unique));
    filter(environment, &["exactly_n_true", "exactly_one_true"], |value, arguments| {
        Ok((iterate(&value)?.iter().filter(|item| item.is_true()).count()
            == arguments.number(0, "amount", 1))
        .into())
    });
}

fn without(items: &[Value], others: &[Value]) -> Vec<Value> {
    items.iter().filter(|item| !others.contains(item)).cloned().collect()
}

fn unique(items: Vec<Value>) -> Value {
    list_of(
        items
            .iter()
            .enumerate()
            .filter(|(at, item)| !items[..*at].contains(item))
            .map(|(_, item)| item.clone()),
    )
}

fn add_choices(environment: &mut Environment<'_>) {
    // Salt's own, for which case counts.
    for (name, reverse) in [("min", false), ("max", true)] {
        filter(environment, &[name], move |value, _| {
            let mut items = iterate(&value)?;
            sort(&mut items, Value::clone, reverse)?;
            items.into_iter().next().ok_or_else(|| error(format!("{name} of an empty list")))
        });
    }

    // minijinja's own take a mistyped attribute for a false one.
    for (name, wanted) in [("selectattr", true), ("rejectattr", false)] {
        environment.add_filter(
            name,
            move |state: &mut State<'_, '_>,
                  list: Value,
                  path: Value,
                  test: Rest<Value>|
                  -> Result {
                let mut chosen = Vec::new();
                for item in if list.is_none() { Vec::new() } else { iterate(&list)? } {
                    let attribute = find(&item, &text(&path).into(), ".").unwrap_or_default();
                    let passed = match test.split_first() {
                        Some((test, more)) => {
                            state.perform_test(&text(test), &[&[attribute], more].concat())?
                        }
                        None if attribute.is_undefined() => {
                            state.format(attribute).map(|_| false)?
                        }
                        None => attribute.is_true(),
                    };
                    chosen.extend((passed == wanted).then_some(item));
                }

                Ok(list_of(chosen))
            },
        );
    }
}
