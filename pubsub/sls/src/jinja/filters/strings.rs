//! Filters for strings.

use super::{Arguments, Result, add_filter, add_wrapped_filter};
use crate::data::{Value, iterate, map_of, python_str, template_error, tuple};
use crate::jinja::arguments::KEYWORD_ONLY;
use crate::jinja::formatting;
use crate::jinja::methods::{capitalize, center, split_lines, strip};
use crate::jinja::operators::contains;
use minijinja::{Environment, State};
use std::sync::Arc;

/// Registers the string filters. Most of them convert other values to strings first, as Python's
/// `str()` does. A filter looks up each of its `arguments` by position or by keyword.
pub(super) fn register(environment: &mut Environment<'_>) {
    add_filter(environment, &["string"], |value, _| Ok(python_str(&value).into()));
    add_filter(environment, &["lower"], |value, _| Ok(python_str(&value).to_lowercase().into()));
    add_filter(environment, &["upper"], |value, _| Ok(python_str(&value).to_uppercase().into()));
    add_filter(environment, &["capitalize"], |value, _| Ok(capitalize(&python_str(&value)).into()));

    add_filter(environment, &["safe"], |value, _| Ok(Value::from_safe_string(python_str(&value))));
    add_filter(environment, &["striptags"], |value, _| strip_tags(&python_str(&value)));
    add_wrapped_filter(environment, "format", Arc::new(format));

    add_filter(environment, &["trim"], |value, arguments| {
        Ok(strip(&python_str(&value), "strip", arguments).into())
    });

    // The filter `title` begins a new word only after whitespace or one of `-({[<`. The method
    // `str.title` does so after any character that is not a letter.
    add_filter(environment, &["title"], |value, _| {
        let is_boundary = |c: char| c.is_whitespace() || "-({[<".contains(c);
        Ok(python_str(&value)
            .split_inclusive(is_boundary)
            .map(capitalize)
            .collect::<String>()
            .into())
    });

    add_filter(environment, &["wordcount"], |value, _| {
        let is_boundary = |c: char| !c.is_alphanumeric() && c != '_';
        Ok(python_str(&value).split(is_boundary).filter(|word| !word.is_empty()).count().into())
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
                    "the filter indent needs a string; convert the value first, for example with \
                     `| string`",
                )
            })?
            .to_owned()
            + "\n";
        let width = arguments.get(0, "width").unwrap_or_else(|| 4.into());
        let first = arguments.truthy(1, "first").is_some();
        let blank = arguments.truthy(2, "blank").is_some();
        let prefix =
            width.as_str().map_or_else(|| " ".repeat(width.as_usize().unwrap_or(0)), str::to_owned);
        let lines = split_lines(&content, /* keep_ends */ false).into_iter().enumerate().map(
            |(index, line)| {
                let skip_indent = if index == 0 { !first } else { line.is_empty() && !blank };
                if skip_indent { line.to_owned() } else { format!("{prefix}{line}") }
            },
        );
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

    add_filter(environment, &["path_join"], |value, arguments| {
        // This argument makes a difference only on Windows.
        arguments.get(KEYWORD_ONLY, "use_posixpath");

        let normalize = |part: &Value| {
            part.as_str().map(normalize_path).ok_or_else(|| {
                template_error(format!("the filter path_join needs strings, not {}", part.kind()))
            })
        };
        let mut path = normalize(&value)?;
        for part in arguments.variadic() {
            if !path.ends_with('/') {
                path.push('/');
            }
            path += normalize(part)?.trim_start_matches('/');
        }
        Ok(normalize_path(&path).into())
    });

    add_formatting_filters(environment);
}

/// Implements `format`, which applies `%` to its positional or to its keyword arguments.
fn format(state: &mut State<'_, '_>, value: Value, arguments: &Arguments) -> Result {
    let operand = match &arguments.forward(0)[..] {
        values if arguments.keywords.is_empty() => tuple(values.to_vec()),
        [_] => map_of(arguments.keywords.clone()),
        _ => return Err(template_error("format takes either positional or keyword arguments")),
    };
    formatting::percent(state, &value, &operand)
}

/// Implements `striptags`. Fails for a named HTML entity that minijinja cannot decode, because
/// Jinja2 knows all of them, and might give another result.
fn strip_tags(html: &str) -> Result {
    // A `<` that is never closed is text.
    let (tagged, rest) = html.split_at(html.rfind('>').map_or(0, |end| end + 1));
    let text =
        minijinja_contrib::filters::striptags(tagged.to_owned() + &rest.replace('<', "&lt;"));

    for (name, _) in text.split('&').skip(1).filter_map(|entity| entity.split_once(';')) {
        if name.chars().all(|c| c.is_ascii_alphanumeric()) && html.contains(&format!("&{name};")) {
            return Err(template_error(format!("striptags does not know the entity &{name};")));
        }
    }
    Ok(text.into())
}

/// Resolves `.` and `..` in `path` and removes redundant slashes, like Python's `os.path.normpath`.
fn normalize_path(path: &str) -> String {
    // POSIX gives exactly two leading slashes a meaning of their own.
    let root = match path.len() - path.trim_start_matches('/').len() {
        0 => "",
        2 => "//",
        _ => "/",
    };

    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        let is_resolved =
            part == ".." && (parts.pop_if(|last| *last != "..").is_some() || !root.is_empty());
        if !is_resolved {
            parts.push(part);
        }
    }

    let path = format!("{root}{}", parts.join("/"));
    if path.is_empty() { ".".into() } else { path }
}

/// Registers the string filters for layout, letter case of identifiers, HTML escaping and
/// searching.
fn add_formatting_filters(environment: &mut Environment<'_>) {
    add_filter(environment, &["center"], |value, arguments| {
        Ok(center(&python_str(&value), arguments.number(0, "width", 80), " ").into())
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

    add_filter(environment, &["e", "escape"], |value, _| Ok(escape_html(&value)));
    add_filter(environment, &["forceescape"], |value, _| {
        Ok(escape_html(&python_str(&value).into()))
    });

    add_filter(environment, &["contains_whitespace"], |value, _| {
        Ok(python_str(&value).contains(char::is_whitespace).into())
    });
    add_filter(environment, &["substring_in_list"], |value, arguments| {
        let list = iterate(&arguments.required(0, "list_to_search")?)?;
        for item in &list {
            if contains(item, &value)? {
                return Ok(true.into());
            }
        }
        Ok(false.into())
    });
}

/// Escapes the characters that are special in HTML, unless `value` is marked as safe. The result is
/// marked as safe, so that it is not escaped twice.
pub(in crate::jinja) fn escape_html(value: &Value) -> Value {
    if value.is_safe() {
        return value.clone();
    }

    let entities = [("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("\"", "&#34;"), ("'", "&#39;")];
    Value::from_safe_string(
        entities
            .iter()
            .fold(python_str(value), |text, (character, entity)| text.replace(character, entity)),
    )
}
