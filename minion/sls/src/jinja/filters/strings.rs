//! Filters for strings.

use super::add_filter;
use crate::data::{Value, iterate, python_str, template_error};
use crate::jinja::methods::{capitalize, center};
use minijinja::Environment;
use minijinja::value::{Kwargs, Rest};

/// Registers the string filters. Most of them convert other values to strings first, as Python's
/// `str()` does. A filter looks up each of its `arguments` by position or by keyword.
pub(super) fn register(environment: &mut Environment<'_>) {
    add_filter(environment, &["string"], |value, _| Ok(python_str(&value).into()));
    add_filter(environment, &["lower"], |value, _| Ok(python_str(&value).to_lowercase().into()));
    add_filter(environment, &["upper"], |value, _| Ok(python_str(&value).to_uppercase().into()));
    add_filter(environment, &["capitalize"], |value, _| Ok(capitalize(&python_str(&value)).into()));

    add_filter(environment, &["trim"], |value, arguments| {
        let text = python_str(&value);
        Ok(match arguments.get(0, "chars").filter(|chars| !chars.is_none()) {
            Some(chars) => text.trim_matches(|c| python_str(&chars).contains(c)).into(),
            None => text.trim().into(),
        })
    });

    add_filter(environment, &["replace"], |value, arguments| {
        let part = |position, name| {
            arguments.get(position, name).map(|part| python_str(&part)).unwrap_or_default()
        };
        let old = part(0, "old");
        let new = part(1, "new");
        let count = arguments.number(2, "count", usize::MAX);
        Ok(python_str(&value).replacen(&old, &new, count).into())
    });

    // `indent` skips the first line unless `first` is set, and empty lines unless `blank` is set.
    // Its `width` is a number of spaces or the prefix itself.
    add_filter(environment, &["indent"], |value, arguments| {
        let content = value
            .as_str()
            .ok_or_else(|| {
                template_error(
                    "the filter indent needs a string; convert the value first, for \
                                 example with `| string`",
                )
            })?
            .replace("\r\n", "\n");
        let width = arguments.get(0, "width").unwrap_or_else(|| 4.into());
        let first = arguments.truthy(1, "first").is_some();
        let blank = arguments.truthy(2, "blank").is_some();
        let prefix =
            width.as_str().map_or_else(|| " ".repeat(width.as_usize().unwrap_or(4)), str::to_owned);
        let lines = content.split('\n').enumerate().map(|(index, line)| {
            let skip_indent = if index == 0 { !first } else { line.is_empty() && !blank };
            if skip_indent { line.to_owned() } else { format!("{prefix}{line}") }
        });
        Ok(lines.collect::<Vec<_>>().join("\n").into())
    });

    add_filter(environment, &["truncate"], |value, arguments| {
        let text = python_str(&value);
        let length = arguments.number(0, "length", 255);
        let end = arguments.get(2, "end").map_or_else(|| "...".into(), |end| python_str(&end));
        let whole_words = arguments.truthy(1, "killwords").is_none();

        // A string that exceeds the length by at most `leeway` characters is left unchanged.
        if text.chars().count() <= length + arguments.number(3, "leeway", 5) {
            return Ok(text.into());
        }

        // Leave space for the ending, and drop a word that was cut unless `killwords` is set.
        let cut: String = text.chars().take(length.saturating_sub(end.chars().count())).collect();
        let short = match cut.rsplit_once(' ') {
            Some((words, _)) if whole_words => words,
            _ => cut.as_str(),
        };
        Ok(format!("{short}{end}").into())
    });

    // `quote` quotes a string for the shell, as Python's `shlex.quote` does.
    environment.add_filter("quote", |value: String| {
        let safe = value.chars().all(|c| c.is_ascii_alphanumeric() || "@%+=:,./-_".contains(c));
        if safe && !value.is_empty() {
            value
        } else {
            format!("'{}'", value.replace('\'', r#"'"'"'"#))
        }
    });

    environment.add_filter("path_join", |start: String, parts: Rest<String>| {
        parts.iter().fold(start, |path, part| {
            format!("{}/{}", path.trim_end_matches('/'), part.trim_start_matches('/'))
        })
    });

    add_formatting_filters(environment);
}

/// Registers the string filters for layout, letter case of identifiers, HTML escaping and
/// searching.
fn add_formatting_filters(environment: &mut Environment<'_>) {
    add_filter(environment, &["center"], |value, arguments| {
        Ok(center(&python_str(&value), arguments.number(0, "width", 80), " ").into())
    });

    // minijinja's `wordwrap` takes only keyword arguments, so convert the positional ones.
    add_filter(environment, &["wordwrap"], |value, arguments| {
        let names =
            ["width", "break_long_words", "wrapstring", "break_on_hyphens"].into_iter().enumerate();
        let options: Kwargs = names
            .filter_map(|(position, name)| Some((name, arguments.get(position, name)?)))
            .collect();
        minijinja_contrib::filters::wordwrap(&value, options)
    });

    add_filter(environment, &["to_snake_case"], |value, _| {
        let chars: Vec<char> = python_str(&value).chars().collect();
        let is_lower = |index: usize| chars.get(index).is_some_and(|letter| letter.is_lowercase());

        // An upper-case letter next to a lower-case letter begins a new word.
        let separator_before = |index: usize| {
            (index > 0
                && chars[index].is_uppercase()
                && (is_lower(index - 1) || is_lower(index + 1)))
            .then_some('_')
        };
        Ok((0..chars.len())
            .flat_map(|index| {
                separator_before(index).into_iter().chain(chars[index].to_lowercase())
            })
            .collect::<String>()
            .into())
    });

    add_filter(environment, &["to_camelcase"], |value, arguments| {
        let upper = arguments.flag(0, "uppercamel", false);
        let word = |(index, word): (usize, &str)| {
            if index > 0 || upper { capitalize(word) } else { word.into() }
        };
        Ok(python_str(&value).split('_').enumerate().map(word).collect::<String>().into())
    });

    add_filter(environment, &["e", "escape", "forceescape"], |value, _| {
        let entities =
            [("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("\"", "&#34;"), ("'", "&#39;")];
        Ok(entities
            .iter()
            .fold(python_str(&value), |text, (character, entity)| text.replace(character, entity))
            .into())
    });

    add_filter(environment, &["contains_whitespace"], |value, _| {
        Ok(python_str(&value).contains(char::is_whitespace).into())
    });
    add_filter(environment, &["substring_in_list"], |value, arguments| {
        let contains_value = |item: &Value| python_str(item).contains(&python_str(&value));
        Ok(iterate(&arguments.required(0, "list_to_search")?)?.iter().any(contains_value).into())
    });
}
