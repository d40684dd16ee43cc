//! What the text of a template names, in all of its branches. Nothing is parsed or run.

use saltern_sls::FOREIGN_FILTERS;

/// A tag of Jinja, outside comments and `raw`.
pub(super) struct Tag<'a> {
    pub line: usize,
    /// What stands between its braces.
    pub text: &'a str,
}

/// A function or filter that a tag names.
pub(super) struct Use<'a> {
    pub line: usize,
    pub name: &'a str,
}

pub(super) fn tags(source: &str) -> Vec<Tag<'_>> {
    let mut tags = Vec::new();
    let mut done = 0;
    let mut counted = 0;
    let mut line = 1;
    while let Some(start) = source[done..].find('{').map(|distance| done + distance) {
        done = start + 1;
        let closing = match source.get(start..start + 2) {
            Some("{#") => "#}",
            Some("{{") => "}}",
            Some("{%") => "%}",
            _ => continue,
        };

        let Some((text, rest)) = source[start + 2..].split_once(closing) else { break };
        (line, counted) = (line + source[counted..start].matches('\n').count(), start);
        done = source.len() - rest.len();
        let tag = Tag { line, text };
        if closing == "%}" && tag.word() == "raw" {
            done += rest.find("endraw").unwrap_or(rest.len());
        } else if closing != "#}" {
            tags.push(tag);
        }
    }

    tags
}

impl<'a> Tag<'a> {
    /// Its first word.
    pub(super) fn word(&self) -> &'a str {
        name_at(self.text.trim_start_matches(['-', '+']).trim_start())
    }

    /// The execution functions that it names, and the filters that are not built in.
    pub(super) fn uses(&self) -> impl Iterator<Item = Use<'a>> + use<'a> {
        let Self { line, text } = *self;
        let alone =
            text.match_indices("salt").filter(move |(at, _)| !text[..*at].ends_with(is_of_name));
        let functions =
            alone.filter_map(move |(at, word)| Some((at, function_at(&text[at + word.len()..])?)));
        let filters =
            text.match_indices('|').map(move |(at, _)| (at, name_at(text[at + 1..].trim_start())));
        let all = functions.chain(filters.filter(|(_, name)| FOREIGN_FILTERS.contains(name)));
        all.map(move |(at, name)| Use { line: line + text[..at].matches('\n').count(), name })
    }

    /// If it loads another template: the last part of the path, as far as it is written out.
    pub(super) fn import(&self) -> Option<&'a str> {
        let loads = matches!(self.word(), "from" | "include" | "extends")
            || self.word().starts_with("import");
        self.text.rsplit(['"', '\'']).nth(1).filter(|_| loads)
    }
}

impl Use<'_> {
    /// As the engine's errors name it.
    pub(super) fn what(&self) -> String {
        format!(
            "the {} '{}'",
            if self.name.contains('.') { "execution function" } else { "filter" },
            self.name
        )
    }
}

/// The lines of an SLS that look like `module.function:` right below an ID.
pub(super) fn state_functions(source: &str) -> Vec<Use<'_>> {
    let says_nothing = |text: &str| {
        text.is_empty() || ["#", "{%", "{#"].iter().any(|start| text.starts_with(start))
    };
    let mut lines =
        source.lines().zip(1..).filter(|(text, _)| !says_nothing(text.trim())).peekable();

    let mut found = Vec::new();
    let mut below_id = false;
    let mut level = None;
    while let Some((text, line)) = lines.next() {
        let indentation = text.len() - text.trim_start().len();
        let text = text.trim();
        if indentation == 0 {
            (below_id, level) = (text.ends_with(':') && text != "extend:", None);
        } else if below_id && *level.get_or_insert(indentation) == indentation {
            let name = name_at(text);
            let has_arguments = lines
                .peek()
                .is_some_and(|(next, _)| next.trim().starts_with('-') && next.contains(':'));
            let rest = &text[name.len()..];
            if is_function(name)
                && (rest.is_empty() || rest == ": []" || (rest == ":" && has_arguments))
            {
                found.push(Use { line, name });
            }
        }
    }

    found
}

/// `x.y` of `['x.y']` or `.x.y(`.
fn function_at(text: &str) -> Option<&str> {
    let name = match text.strip_prefix('[') {
        Some(rest) => {
            rest.split_once(']')?.0.trim().strip_prefix(['"', '\''])?.strip_suffix(['"', '\''])?
        }
        None => text.strip_prefix('.')?.split_once('(')?.0,
    };
    is_function(name).then_some(name)
}

fn is_function(name: &str) -> bool {
    name.chars().all(is_of_name)
        && name.split('.').map(|part| part.starts_with(char::is_alphabetic)).eq([true, true])
}

fn name_at(text: &str) -> &str {
    text.split(|c| !is_of_name(c)).next().unwrap_or_default()
}

fn is_of_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == '.'
}
