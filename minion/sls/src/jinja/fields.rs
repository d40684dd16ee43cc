//! Finds the part of an event's data that a reaction file reads.
//!
//! Many events have free text that no template looks at, such as the sentence in a start event. It
//! must not arm the event guard. The template is given only the part that is found here, so a
//! mistake in this module cannot let other data past the guard.

use super::rewrite::tokens_of_tags;
use saltern_wire::Value as Json;

/// The starts of the tags that load another template, which could read any part of the data.
const LOADING_TAGS: [&str; 4] = ["import", "from", "include", "extends"];

/// Returns `data` without the keys that the template `source` cannot read from the variable `data`.
pub(crate) fn part_read_by(source: &str, data: &Json) -> Json {
    let Some(tags) = tokens_of_tags(source) else { return data.clone() };

    let mut paths = Vec::new();
    for tokens in &tags {
        let keyword = tokens.first().copied().unwrap_or_default();
        if LOADING_TAGS.iter().any(|start| keyword.starts_with(start)) {
            return data.clone();
        }

        for (index, token) in tokens.iter().enumerate() {
            let before = &tokens[..index];
            if *token == "data" && before.last() != Some(&".") {
                paths.push(path_of(before, &tokens[index + 1..]));
            }
        }
    }
    prune(data, &paths.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

/// Returns the keys that lead to the value which one use of the variable reads. `before` and
/// `after` are the other tokens of its tag.
fn path_of<'a>(before: &[&'a str], mut after: &[&'a str]) -> Vec<&'a str> {
    let mut path = Vec::new();
    loop {
        let (key, rest) = match after {
            [".", "get", "(", key, ")" | ",", ..] => {
                path.extend(literal(key));
                return path;
            }
            [".", name, rest @ ..] => (Some(*name), rest),
            ["[", key, "]", rest @ ..] => (literal(key), rest),
            _ => break,
        };

        // A method can read all of its object.
        let Some(key) = key.filter(|_| rest.first() != Some(&"(")) else { return path };
        path.push(key);
        after = rest;
    }

    // A condition such as `if 'act' in data` needs only that key.
    if let [.., "if" | "elif" | "and" | "or", key, "in"] = before
        && matches!(after, [] | ["and" | "or", ..])
    {
        path.extend(literal(key));
    }
    path
}

/// Returns the text of `token`, if it is a string literal without escapes.
fn literal(token: &str) -> Option<&str> {
    let text = token.strip_prefix(['\'', '"'])?.strip_suffix(['\'', '"'])?;
    (!text.contains('\\')).then_some(text)
}

/// Returns the parts of `json` at the ends of `paths`, with the maps that contain them.
fn prune(json: &Json, paths: &[&[&str]]) -> Json {
    let is_read_whole = paths.iter().any(|path| path.is_empty());
    let Some(map) = json.as_object().filter(|_| !is_read_whole) else { return json.clone() };

    let read = map.iter().filter_map(|(key, value)| {
        let below: Vec<&[&str]> =
            paths.iter().filter(|path| path[0] == key.as_str()).map(|path| &path[1..]).collect();
        (!below.is_empty()).then(|| (key.clone(), prune(value, &below)))
    });
    read.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_the_keys_that_a_template_names_are_kept() {
        let data = json!({"id": "a", "data": {"b": 1, "c": 2}});
        for (source, expected) in [
            ("data: {# {{ data }} #} {{ other.data }}", json!({})),
            ("{{ data.id.upper() }}", json!({"id": "a"})),
            ("{% if 'id' in data and true %}", json!({"id": "a"})),
            ("{{ data['data'].get('b', 0) }}", json!({"data": {"b": 1}})),
            ("{{ data.data[name] }} {{ data.data.b }}", json!({"data": data["data"]})),
            ("{{ data.items() }}", data.clone()),
            ("{{ data['i' ~ 'd'] }}", data.clone()),
            ("{% if 'id' in data | json %}", data.clone()),
            ("{% include 'a.sls' %}", data.clone()),
            ("{% raw %}{#{% endraw %}{{ data.id }}#}", data.clone()),
        ] {
            assert_eq!(part_read_by(source, &data), expected, "{source}");
        }
    }
}
