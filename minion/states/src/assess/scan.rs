//! Finds the functions, filters and imports that a template names in any of its branches. This is a
//! plain text scan that neither parses nor runs the template.

use saltern_sls::FOREIGN_FILTERS;

/// A Jinja expression or statement tag that is outside comments and `raw` blocks.
pub(super) struct JinjaTag<'a> {
    /// The line on which the tag starts, counted from 1.
    pub line: usize,
    /// The text between the tag's delimiters.
    pub text: &'a str,
}

/// A use of an execution function, state function or filter in a template's text.
pub(super) struct NameUse<'a> {
    pub line: usize,
    pub name: &'a str,
}

/// Returns the Jinja tags in `source`, skipping comments and `raw` blocks. The scan stops at a tag
/// that is not closed.
pub(super) fn tags(source: &str) -> Vec<JinjaTag<'_>> {
    let mut tags = Vec::new();
    let mut position = 0;
    let mut lines_counted_to = 0;
    let mut line = 1;
    while let Some(start) = source[position..].find('{').map(|distance| position + distance) {
        position = start + 1;
        let closing = match source.get(start..start + 2) {
            Some("{#") => "#}",
            Some("{{") => "}}",
            Some("{%") => "%}",
            _ => continue,
        };

        let Some((text, rest)) = source[start + 2..].split_once(closing) else { break };
        line += source[lines_counted_to..start].matches('\n').count();
        lines_counted_to = start;
        position = source.len() - rest.len();

        // Skip the content of a `raw` block, and leave out comments.
        let tag = JinjaTag { line, text };
        if closing == "%}" && tag.first_word() == "raw" {
            position += rest.find("endraw").unwrap_or(rest.len());
        } else if closing != "#}" {
            tags.push(tag);
        }
    }

    tags
}

impl<'a> JinjaTag<'a> {
    /// Returns the first word of the tag, such as `if` or `import`.
    pub(super) fn first_word(&self) -> &'a str {
        leading_name(self.text.trim_start_matches(['-', '+']).trim_start())
    }

    /// Returns the execution functions that the tag calls through `salt`, and the Salt filters that
    /// it uses and that are not built in.
    pub(super) fn uses(&self) -> impl Iterator<Item = NameUse<'a>> + use<'a> {
        let Self { line, text } = *self;
        let salt_words = text
            .match_indices("salt")
            .filter(move |(offset, _)| !text[..*offset].ends_with(is_name_char));
        let functions = salt_words.filter_map(move |(offset, word)| {
            Some((offset, function_at(&text[offset + word.len()..])?))
        });

        // A filter follows `|`, is the subject of a `filter` block, or is named in `map('…')`.
        let block = (self.first_word() == "filter").then(|| text.match_indices("filter").next());
        let marks =
            text.match_indices('|').chain(text.match_indices("map(")).chain(block.flatten());
        let filters = marks.map(move |(offset, mark)| {
            let rest = text[offset + mark.len()..].trim_start();
            (offset, leading_name(rest.trim_start_matches(['"', '\''])))
        });
        let all = functions.chain(filters.filter(|(_, name)| FOREIGN_FILTERS.contains(name)));
        all.map(move |(offset, name)| NameUse {
            line: line + text[..offset].matches('\n').count(),
            name,
        })
    }

    /// Returns whether the tag looks up `function` in `salt` without calling it, as in `'x.y' in
    /// salt` or `salt['x.y'] is defined`.
    pub(super) fn tests_for(&self, function: &str) -> bool {
        let is_lookup = |(offset, _): (usize, &str)| {
            let rest = &self.text[offset + function.len()..];
            !rest.starts_with(is_name_char)
                && !rest.trim_start_matches(['"', '\'', ']', ' ']).starts_with('(')
        };
        self.words().contains(&"salt") && self.text.match_indices(function).any(is_lookup)
    }

    /// Returns whether the tag appears to read `key` from the variable or module `source`, as in
    /// `grains.key`, `grains['key']` or `salt['grains.get']('key')`.
    pub(super) fn reads(&self, source: &str, key: &str) -> bool {
        let mut words = self.words();
        words.retain(|word| {
            !matches!(*word, "get" | "item" | "has_value" | "equals" | "not" | "in")
        });
        let is_filter_by = |before: &str| source == "grains" && before == "grain";
        let is_membership_test = self.text.contains(&format!(" in {source}"));
        words.windows(2).any(|pair| {
            (pair[1] == key && (pair[0] == source || is_filter_by(pair[0])))
                || (is_membership_test && pair[0] == key && pair[1] == source)
        })
    }

    /// Returns the identifiers and numbers in the tag, including those within strings.
    pub(super) fn words(&self) -> Vec<&'a str> {
        let words = self.text.split(|c: char| !c.is_alphanumeric() && c != '_');
        words.filter(|word| !word.is_empty()).collect()
    }

    /// Returns the path of the template that this tag imports, includes or extends, or `None` for
    /// any other tag. If the path is an expression, only its last string literal is returned.
    pub(super) fn imported_path(&self) -> Option<&'a str> {
        let loads = matches!(self.first_word(), "from" | "include" | "extends")
            || self.first_word().starts_with("import");
        if loads { self.text.rsplit(['"', '\'']).nth(1) } else { None }
    }
}

impl NameUse<'_> {
    /// Describes this function or filter in the same words as the engine's error messages, such as
    /// "the filter 'x'".
    pub(super) fn description(&self) -> String {
        format!(
            "the {} '{}'",
            if self.name.contains('.') { "execution function" } else { "filter" },
            self.name
        )
    }
}

/// Returns the state functions that an SLS appears to use. They are recognised by lines of the form
/// `module.function:` directly below a state ID.
pub(super) fn state_functions(source: &str) -> Vec<NameUse<'_>> {
    let is_ignorable = |text: &str| {
        text.is_empty() || ["#", "{%", "{#"].iter().any(|start| text.starts_with(start))
    };
    let mut lines =
        source.lines().zip(1..).filter(|(text, _)| !is_ignorable(text.trim())).peekable();

    let mut functions = Vec::new();
    let mut below_id = false;
    let mut function_indentation = None;
    while let Some((text, line)) = lines.next() {
        let indentation = text.len() - text.trim_start().len();
        let text = text.trim();
        if indentation == 0 {
            // A top-level key starts a new state ID. Its first child sets the indentation at
            // which state functions are expected.
            below_id = text.ends_with(':') && text != "extend:";
            function_indentation = None;
        } else if below_id && *function_indentation.get_or_insert(indentation) == indentation {
            let name = leading_name(text);
            let has_arguments = lines
                .peek()
                .is_some_and(|(next, _)| next.trim().starts_with('-') && next.contains(':'));

            // A function stands alone, has an empty list, or is followed by a list of arguments.
            let rest = &text[name.len()..];
            if is_function(name)
                && (rest.is_empty() || rest == ": []" || (rest == ":" && has_arguments))
            {
                functions.push(NameUse { line, name });
            }
        }
    }

    functions
}

/// Parses the function name from the text that follows `salt` in a template. Returns `x.y` for both
/// `['x.y']` and `.x.y(`, and `None` for anything else.
fn function_at(text: &str) -> Option<&str> {
    let name = match text.strip_prefix('[') {
        Some(rest) => {
            rest.split_once(']')?.0.trim().strip_prefix(['"', '\''])?.strip_suffix(['"', '\''])?
        }
        None => text.strip_prefix('.')?.split_once('(')?.0,
    };
    is_function(name).then_some(name)
}

/// Returns whether `name` has the form `module.function`.
fn is_function(name: &str) -> bool {
    name.chars().all(is_name_char)
        && name.split('.').map(|part| part.starts_with(char::is_alphabetic)).eq([true, true])
}

/// Returns the possibly dotted name at the start of `text`, which may be empty.
fn leading_name(text: &str) -> &str {
    text.split(|c| !is_name_char(c)).next().unwrap_or_default()
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == '.'
}
