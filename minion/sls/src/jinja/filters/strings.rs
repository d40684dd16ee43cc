//! Filters for text.

use super::filter;
use crate::data::{Value, error, iterate, text};
use crate::jinja::methods::{capitalize, center};
use minijinja::Environment;
use minijinja::value::{Kwargs, Rest};

pub(super) fn add(environment: &mut Environment<'_>) {
    filter(environment, &["string"], |value, _| Ok(text(&value).into()));
    filter(environment, &["lower"], |value, _| Ok(text(&value).to_lowercase().into()));
    filter(environment, &["upper"], |value, _| Ok(text(&value).to_uppercase().into()));
    filter(environment, &["capitalize"], |value, _| Ok(capitalize(&text(&value)).into()));

    filter(environment, &["trim"], |value, arguments| {
        let text = text(&value);
        Ok(match arguments.get(0, "chars").filter(|chars| !chars.is_none()) {
            Some(chars) => text.trim_matches(|c| crate::data::text(&chars).contains(c)).into(),
            None => text.trim().into(),
        })
    });

    filter(environment, &["replace"], |value, arguments| {
        let part =
            |place, name| arguments.get(place, name).map(|part| text(&part)).unwrap_or_default();
        let old = part(0, "old");
        let new = part(1, "new");
        let count = arguments.number(2, "count", usize::MAX);
        Ok(text(&value).replacen(&old, &new, count).into())
    });

    filter(environment, &["indent"], |value, arguments| {
        let content =
            value.as_str().ok_or_else(|| error("only text can be indented"))?.replace("\r\n", "\n");
        let width = arguments.get(0, "width").unwrap_or_else(|| 4.into());
        let first = arguments.given(1, "first").is_some();
        let blank = arguments.given(2, "blank").is_some();
        let space =
            width.as_str().map_or_else(|| " ".repeat(width.as_usize().unwrap_or(4)), str::to_owned);
        let lines = content.split('\n').enumerate().map(|(index, line)| {
            let bare = if index == 0 { !first } else { line.is_empty() && !blank };
            if bare { line.to_owned() } else { format!("{space}{line}") }
        });
        Ok(lines.collect::<Vec<_>>().join("\n").into())
    });

    filter(environment, &["truncate"], |value, arguments| {
        let text = text(&value);
        let length = arguments.number(0, "length", 255);
        let end =
            arguments.get(2, "end").map_or_else(|| "...".into(), |end| crate::data::text(&end));
        let whole_words = arguments.given(1, "killwords").is_none();

        // A text that is a little too long stays as it is.
        if text.chars().count() <= length + arguments.number(3, "leeway", 5) {
            return Ok(text.into());
        }

        let short: String = text.chars().take(length.saturating_sub(end.chars().count())).collect();
        let short =
            short.rsplit_once(' ').filter(|_| whole_words).map_or(&*short, |(words, _)| words);
        Ok(format!("{short}{end}").into())
    });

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
    add_words(environment);
}

fn add_words(environment: &mut Environment<'_>) {
    filter(environment, &["center"], |value, arguments| {
        Ok(center(&text(&value), arguments.number(0, "width", 80), " ").into())
    });

    filter(environment, &["wordwrap"], |value, arguments| {
        let names =
            ["width", "break_long_words", "wrapstring", "break_on_hyphens"].into_iter().enumerate();
        let options: Kwargs =
            names.filter_map(|(place, name)| Some((name, arguments.get(place, name)?))).collect();
        minijinja_contrib::filters::wordwrap(&value, options)
    });

    filter(environment, &["to_snake_case"], |value, _| {
        let letters: Vec<char> = text(&value).chars().collect();
        let lower = |at: usize| letters.get(at).is_some_and(|letter| letter.is_lowercase());
        let gap = |at: usize| {
            (at > 0 && letters[at].is_uppercase() && (lower(at - 1) || lower(at + 1)))
                .then_some('_')
        };
        Ok((0..letters.len())
            .flat_map(|at| gap(at).into_iter().chain(letters[at].to_lowercase()))
            .collect::<String>()
            .into())
    });

    filter(environment, &["to_camelcase"], |value, arguments| {
        let upper = arguments.flag(0, "uppercamel", false);
        let word = |(at, word): (usize, &str)| {
            if at > 0 || upper { capitalize(word) } else { word.into() }
        };
        Ok(text(&value).split('_').enumerate().map(word).collect::<String>().into())
    });

    filter(environment, &["e", "escape", "forceescape"], |value, _| {
        let entities =
            [("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("\"", "&#34;"), ("'", "&#39;")];
        Ok(entities
            .iter()
            .fold(text(&value), |text, (sign, entity)| text.replace(sign, entity))
            .into())
    });

    filter(environment, &["contains_whitespace"], |value, _| {
        Ok(text(&value).contains(char::is_whitespace).into())
    });
    filter(environment, &["substring_in_list"], |value, arguments| {
        let holds = |item: &Value| text(item).contains(&text(&value));
        Ok(iterate(&arguments.needed(0, "list_to_search")?)?.iter().any(holds).into())
    });
}
