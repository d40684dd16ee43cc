//! Filters that compare, query and change maps.

use super::hashes::require_utf8;
use super::numbers::to_number;
use super::strings::escape_html;
use super::{Arguments, Result, add_filter, is_list};
use crate::data::values::entries_of;
use crate::data::{
    Map, Value, ValueKind, deep_copy, from_json, get, items, iterate, list_of, map_of, pairs,
    template_error, to_json,
};
use crate::jinja::secrets::track_derived;
use crate::jinja::tracking::take_items;
use indexmap::IndexSet;
use minijinja::Environment;

/// The maximum number of characters in a column name for `mysql_to_dict`. Every row has a copy of
/// each name, so a table in a grain could otherwise exhaust a master's memory.
const COLUMN_NAME_MAX: usize = 256;

/// Registers the filters that compare, query and change maps.
pub(super) fn register(environment: &mut Environment<'_>) {
    // `compare_dicts` returns the old and the new value of each key that differs. A missing value
    // is shown as an empty string.
    add_filter(environment, &["compare_dicts"], |old, arguments| {
        let new = arguments.required(0, "new")?;
        let keys: IndexSet<Value> =
            pairs(&new).into_iter().chain(pairs(&old)).map(|(key, _)| key).collect();
        Ok(map_of(keys.into_iter().filter_map(|key| {
            let sides = [("old", get(&old, key.clone())), ("new", get(&new, key.clone()))];
            (sides[0].1 != sides[1].1).then(|| {
                (key, map_of(sides.map(|(side, value)| (side, value.unwrap_or("".into())))))
            })
        })))
    });

    add_filter(environment, &["json_query"], |value, arguments| {
        let found = jmespath::compile(&arguments.text(0, "expr")?)
            .and_then(|query| query.search(to_json(&value)));
        Ok(from_json(
            &serde_json::json!(found.map_err(|cause| template_error(cause.to_string()))?),
            /* ordered */ false,
        ))
    });

    // Despite their names, these filters all turn strings into bytes, and do not involve JSON.
    add_filter(environment, &["json_encode_dict", "json_decode_dict"], |value, arguments| {
        require_utf8(arguments)?;
        require_pairs("json_encode_dict or json_decode_dict", &value)?;
        Ok(encode_strings(&value))
    });
    add_filter(environment, &["json_encode_list", "json_decode_list"], |value, arguments| {
        require_utf8(arguments)?;
        Ok(list_of(iterate(&value)?.iter().map(encode_strings)))
    });

    add_filter(environment, &["mysql_to_dict"], |value, arguments| {
        let lines = iterate(&value)?;
        let rows = parse_table(&lines, &arguments.required(0, "key")?)?;

        // The cells are as secret as the lines that they were cut from.
        track_derived(None, &lines, &rows);
        Ok(rows)
    });

    // `xmlattr` writes the entries that have a value as the attributes of an XML element.
    add_filter(environment, &["xmlattr"], |value, arguments| {
        let mut out = String::new();
        for (key, value) in require_pairs("xmlattr", &value)? {
            if value.is_none() || value.is_undefined() {
                continue;
            }
            if key
                .as_str()
                .is_none_or(|name| name.contains(|c: char| " \t\n\r\x0b\x0c/>=".contains(c)))
            {
                return Err(template_error(format!(
                    "invalid attribute name '{key}' for xmlattr; use a string without whitespace, \
                     '/', '>' or '='"
                )));
            }

            // Track each part, because a grain within a longer string cannot always be recognised
            // in the text of the entire map.
            let [key, value] = [key, value].map(|part| {
                let escaped = escape_html(&part);
                track_derived(Some(&part), &[], &escaped);
                escaped
            });
            out += &format!(" {key}=\"{value}\"");
        }
        Ok(if arguments.flag(0, "autospace", true) { out.as_str() } else { out.trim_start() }
            .into())
    });

    // These two convert between a map and a list of `{key, value}` entries.
    add_filter(environment, &["to_entries"], |value, _| {
        let entries: Vec<(Value, Value)> = if value.kind() == ValueKind::Map {
            pairs(&value)
        } else if is_list(&value) {
            (0_u64..).map(Value::from).zip(iterate(&value)?).collect()
        } else {
            return Err(template_error("the filter to_entries needs a dictionary or a list"));
        };
        Ok(list_of(
            entries.into_iter().map(|(key, value)| map_of([("key", key), ("value", value)])),
        ))
    });
    add_filter(environment, &["from_entries"], |value, _| {
        let mut entries = Vec::new();
        for entry in iterate(&value)? {
            // The names of the fields are case-insensitive. An entry without a key is skipped.
            let fields = entries_of(&[entry], take_items)?;
            let field = |name: &str| {
                let has_name =
                    |key: &Value| key.as_str().is_some_and(|key| key.eq_ignore_ascii_case(name));
                fields.iter().rfind(|(key, _)| has_name(key)).map(|(_, value)| value.clone())
            };
            let key = ["key", "name"].into_iter().filter_map(field).find(Value::is_true);
            entries.extend(key.map(|key| (key, Value::from(field("value")))));
        }
        Ok(map_of(entries))
    });

    // The remaining filters change the value at a nested key in place.
    add_filter(environment, &["set_dict_key_value"], |map, arguments| {
        update_nested_key(map, arguments, |_, new| Ok(new))
    });
    add_filter(environment, &["append_dict_key_value"], |map, arguments| {
        update_nested_key(map, arguments, |old, new| concat_lists(old, vec![new]))
    });
    add_filter(environment, &["extend_dict_key_value"], |map, arguments| {
        update_nested_key(map, arguments, |old, new| concat_lists(old, iterate(&new)?))
    });
    add_filter(environment, &["update_dict_key_value"], |map, arguments| {
        update_nested_key(map, arguments, |old, new| {
            let old_entries = old.map(|old| require_pairs("update_dict_key_value", &old));
            let old_entries = old_entries.transpose()?.unwrap_or_default();
            Ok(map_of(old_entries.into_iter().chain(entries_of(&[new], take_items)?)))
        })
    });
}

/// Returns the entries of `value`, which is the input of `filter`. Fails if it is not a map.
pub(super) fn require_pairs(filter: &str, value: &Value) -> Result<Vec<(Value, Value)>> {
    if value.kind() != ValueKind::Map {
        return Err(template_error(format!("{filter} needs a dictionary, not {}", value.kind())));
    }
    Ok(pairs(value))
}

/// Returns a copy of `value` in which all strings are bytes, and all tuples are lists.
fn encode_strings(value: &Value) -> Value {
    if value.kind() == ValueKind::Map {
        map_of(pairs(value).iter().map(|(key, value)| (encode_strings(key), encode_strings(value))))
    } else if matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable) {
        list_of(items(value).iter().map(encode_strings))
    } else {
        value.as_str().map_or_else(|| value.clone(), |text| Value::from_bytes(text.into()))
    }
}

/// Parses the `lines` of a table as the `mysql` client prints it. Returns a map of the rows, by
/// their value in the column `key`. Fails if a row lacks a column, or a name is too long.
fn parse_table(lines: &[Value], key: &Value) -> Result {
    let invalid = || {
        template_error(format!(
            "mysql_to_dict needs the lines of a table that has the column '{key}' and no \
             missing cells"
        ))
    };

    let mut header: Vec<&str> = Vec::new();
    let mut rows = Vec::new();
    for line in lines.iter().filter(|line| line.is_true()) {
        let line = line.as_str().ok_or_else(invalid)?;
        if line.starts_with('+') {
            continue;
        }

        // The first line with a bar is the header.
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        if header.len() < 2 {
            if cells.iter().any(|name| name.chars().count() > COLUMN_NAME_MAX) {
                return Err(template_error(format!(
                    "mysql_to_dict needs column names of at most {COLUMN_NAME_MAX} characters"
                )));
            }
            header = cells;
            continue;
        }

        // The text before the first bar and after the last one is not a column.
        let mut row = Vec::new();
        for (column, name) in header.iter().enumerate().take(header.len() - 1).skip(1) {
            let cell = *cells.get(column).ok_or_else(invalid)?;
            row.push((*name, to_number(cell.into())?));
        }
        let row = map_of(row);
        rows.push((get(&row, key.clone()).ok_or_else(invalid)?, row));
    }
    Ok(map_of(rows))
}

/// Returns a list of the items of `old`, if there is an old value, followed by `new`. Fails if
/// `old` is not iterable.
fn concat_lists(old: Option<Value>, new: Vec<Value>) -> Result {
    Ok(list_of(old.as_ref().map(iterate).transpose()?.into_iter().flatten().chain(new)))
}

/// Replaces the value at the nested key that the argument `keys` names, creating missing maps on
/// the way. Changes `root` in place and returns it.
///
/// `combine` computes the replacement from the old value, if any, and the argument `value`.
fn update_nested_key(
    root: Value,
    arguments: &Arguments,
    combine: fn(Option<Value>, Value) -> Result,
) -> Result {
    let path = arguments.text(0, "keys")?;
    let delimiter = arguments.delimiter(2);
    let mut keys = path.split(&delimiter).peekable();
    let mut current = root.clone();
    while let Some(key) = keys.next() {
        let map = current.downcast_object::<Map>().ok_or_else(|| {
            template_error(format!(
                "cannot set the key '{key}' of '{path}': its parent is not a dictionary"
            ))
        })?;
        let old = map.get(&key.into()).filter(|old| !old.is_none());
        current = match keys.peek() {
            Some(_) => old.unwrap_or_else(|| map_of::<&str>([])),
            None => combine(old, deep_copy(&arguments.required(1, "value")?))?,
        };
        map.insert(key.into(), current.clone());
    }

    Ok(root)
}
