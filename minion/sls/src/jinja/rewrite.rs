//! Turns the Jinja that Salt accepts into the Jinja that minijinja accepts.
//!
//! Works on the tokens of one tag at a time and keeps every line break, so that errors name the
//! right line. What it changes:
//!
//! | Salt | here |
//! |---|---|
//! | `[…]`, `{…}` and the value of `set` | wrapped, so that templates can change them |
//! | `import_yaml`, `load_yaml … endload` and their kin | an import or a `set` block, and a call that reads its text |
//! | `from x import y` without context | marked, because such a template knows its own place instead of its importer's |
//! | `do x` | `set`: minijinja's own takes calls only |
//! | `'…' % x`, `'a' 'b'`, `for x in a, b`, `x['get'](…)` | a filter, `~`, brackets, a method |
//! | `x[a:b]` | a method, so that a slice of a secret is noticed |
//! | macros that read `varargs` or `kwargs` | two more parameters, and a wrapper that fills them |

use std::fmt::Write;

/// Names that a rewritten template calls. No template of the world uses them by accident.
pub(super) const CHANGEABLE: &str = "__changeable";
pub(super) const ITERABLE: &str = "__iterable";
pub(super) const ACYCLIC: &str = "__acyclic";
pub(super) const LOAD: &str = "__load";
pub(super) const PERCENT: &str = "__percent";
pub(super) const ISOLATED: &str = "__isolated";
pub(super) const VARIADIC: &str = "__variadic";
pub(super) const SLICE: &str = "__slice";

/// Ends the name of a template that is imported without context.
pub(super) const ISOLATED_MARK: char = '#';

/// Most tokens of a tag, and most `elif` of a template. minijinja may recurse for each, and a stack
/// overflow would end a master.
const TOKENS_MAX: usize = 50_000;
const BRANCHES_MAX: usize = 5_000;

/// A template for minijinja, or the line and the reason why there can be none.
pub(super) fn rewrite(source: &str) -> Result<String, (usize, String)> {
    if source.matches("elif").count() > BRANCHES_MAX {
        return Err((
            1,
            format!("a template has at most {BRANCHES_MAX} elif: look the value up in a map"),
        ));
    }

    let mut out = String::with_capacity(source.len() * 2);
    let mut endings = Vec::new();
    let mut done = 0;
    while let Some(start) = source[done..].find('{').map(|distance| done + distance) {
        out.push_str(&source[done..start]);
        let line = || source[..start].matches('\n').count() + 1;
        done = start
            + piece(&source[start..], &mut out, &mut endings).map_err(|cause| (line(), cause))?;
    }

    Ok(out + &source[done..])
}

/// Writes what begins with the brace at the start of `source`, and tells its length there.
fn piece(source: &str, out: &mut String, endings: &mut Vec<String>) -> Result<usize, String> {
    let verbatim = match source.get(..2) {
        Some("{#") => source.find("#}").ok_or("a comment has no end")? + 2,
        Some("{{") => {
            let tag = Tag::read(source, "}}")?;
            let value = expression(&tag.tokens);
            out.push_str(&tag.with(&if position(&tag.tokens, ",").is_some() {
                format!("({value})")
            } else {
                value
            }));
            return Ok(tag.whole.len());
        }
        Some("{%") => {
            let tag = Tag::read(source, "%}")?;
            let length = tag.whole.len();
            if tag.word() != "raw" {
                out.push_str(&tag.rewritten(&source[length..], endings)?);
                return Ok(length);
            }
            length + end_of_raw(&source[length..]).ok_or("raw has no end")?
        }
        _ => 1,
    };

    out.push_str(&source[..verbatim]);
    Ok(verbatim)
}

fn end_of_raw(text: &str) -> Option<usize> {
    let mut from = 0;
    loop {
        let start = from + text[from..].find("{%")?;
        let inner = text[start + 2..].trim_start_matches(['-', '+']).trim_start();
        let end = start + text[start..].find("%}")? + 2;
        if inner.starts_with("endraw") {
            return Some(end);
        }
        from = start + 2;
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    Text,
    Name,
    Number,
    Sign,
}

#[derive(Clone, Copy, Debug)]
struct Token<'a> {
    kind: Kind,
    text: &'a str,
    /// The white space before it.
    space: &'a str,
}

struct Tag<'a> {
    /// `{%` or `{{`, with the sign that controls white space.
    open: &'a str,
    tokens: Vec<Token<'a>>,
    close: &'a str,
    whole: &'a str,
}

impl<'a> Tag<'a> {
    fn read(source: &'a str, end: &str) -> Result<Self, String> {
        let open = if source[2..].starts_with(['-', '+']) { 3 } else { 2 };
        let mut tokens = Vec::new();
        let mut at = open;
        let mut depth = 0;
        loop {
            let start = at + source[at..].len() - source[at..].trim_start().len();
            let space = &source[at..start];
            let rest = &source[start..];
            let first = rest.chars().next().ok_or("a tag has no end")?;

            let signed = rest.starts_with(['-', '+']) && rest[1..].starts_with(end);
            if depth == 0 && (signed || rest.starts_with(end)) {
                let close = &rest[..if signed { 3 } else { 2 }];
                return Ok(Self {
                    open: &source[..open],
                    tokens,
                    close,
                    whole: &source[..start + close.len()],
                });
            }

            let (kind, length) = token(first, rest)?;
            match first {
                '(' | '[' | '{' => depth += 1,
                ')' | ']' | '}' => depth -= 1,
                _ => {}
            }

            if tokens.len() == TOKENS_MAX {
                return Err(format!(
                    "a tag has at most {TOKENS_MAX} tokens: load large data with import_yaml"
                ));
            }

            tokens.push(Token { kind, text: &rest[..length], space });
            at = start + length;
        }
    }

    fn word(&self) -> &'a str {
        self.tokens.first().map_or("", |token| token.text)
    }

    /// A tag of as many lines as this one, with this inside.
    fn with(&self, inside: &str) -> String {
        let lost = self.whole.matches('\n').count().saturating_sub(inside.matches('\n').count());
        format!("{} {inside}{} {}", self.open, "\n".repeat(lost), self.close)
    }

    /// `endings` holds what closes each open macro and load block.
    fn rewritten(mut self, after: &str, endings: &mut Vec<String>) -> Result<String, String> {
        self.tokens.pop_if(|last| last.text == ":"); // Jinja ignores a colon at the end
        let tokens = &self.tokens[..];
        let word = self.word();
        Ok(match word {
            "do" => self.with(&format!("set __done = ({})", expression(&tokens[1..]).trim_start())),
            "set" => match position(tokens, "=") {
                Some(at) if at + 1 < tokens.len() => {
                    let value =
                        format!("{CHANGEABLE}(({}))", expression(&tokens[at + 1..]).trim_start());
                    let value = match &tokens[..at] {
                        [_, namespace, Token { text: ".", .. }, _] => {
                            format!("{ACYCLIC}({}, {value})", namespace.text)
                        }
                        _ => value,
                    };
                    self.with(&format!("{} {value}", plain(&tokens[..=at]).trim_start()))
                }
                _ => self.with(expression(tokens).trim_start()),
            },
            "for" => {
                let from = position(tokens, "in").ok_or("for without in")? + 1;
                let to = ["if", "recursive"]
                    .iter()
                    .filter_map(|word| position(&tokens[from..], word))
                    .min();
                let to = to.map_or(tokens.len(), |length| from + length);
                let values = expression(&tokens[from..to]);
                let values = format!(" {ITERABLE}(({values}))");
                self.with(&format!(
                    "{}{values}{}",
                    expression(&tokens[..from]).trim_start(),
                    expression(&tokens[to..])
                ))
            }
            "from" | "import" => {
                let names = position(tokens, if word == "from" { "import" } else { "as" })
                    .ok_or("import without a name")?;
                let template = template_name(&tokens[1..names], has_context(tokens));
                self.with(&format!("{word} {template}{}", plain(&tokens[names..])))
            }
            "import_yaml" | "import_json" | "import_text" => {
                // A module prints as the text of its template, here as in Jinja2.
                let names = position(tokens, "as").ok_or("import without a name")?;
                let name = tokens.get(names + 1).ok_or("import without a name")?.text;
                let template = template_name(&tokens[1..names], has_context(tokens));
                let kind = &word["import_".len()..];
                self.with(&format!(
                    "import {template} as __text %}}{{% set {name} = {LOAD}('{kind}', __text ~ '')"
                ))
            }
            "load_yaml" | "load_json" | "load_text" => {
                let name = tokens.last().map_or("", |token| token.text);
                endings.push(format!(
                    "endset %}}{{% set {name} = {LOAD}('{}', {name})",
                    &word["load_".len()..]
                ));
                self.with(&format!("set {name}"))
            }
            "macro" => self.with(&begin_macro(tokens, after, endings)),
            "endload" | "endmacro" => {
                self.with(&endings.pop().ok_or_else(|| format!("{word} without a beginning"))?)
            }
            "include" => {
                let end = ["ignore", "with", "without"]
                    .iter()
                    .filter_map(|word| position(tokens, word))
                    .min();
                let (name, options) = tokens.split_at(end.unwrap_or(tokens.len()));
                let name = template_name(&name[1..], position(options, "without").is_none());

                // What the included file sets stays in a scope of its own.
                self.with(&format!("with %}}{{% include {name}{} %}}{{% endwith", plain(options)))
            }
            _ => self.with(expression(tokens).trim_start()),
        })
    }
}

fn begin_macro(tokens: &[Token], after: &str, endings: &mut Vec<String>) -> String {
    let body = after.split("endmacro").next().unwrap_or_default();
    let special = ["varargs", "kwargs"];
    let variadic = special.iter().any(|name| body.contains(name))
        && !tokens.iter().any(|token| special.contains(&token.text));
    let (true, [_, name, .., last, _]) = (variadic, tokens) else {
        endings.push("endmacro".into());
        return expression(tokens);
    };

    endings.push(format!("endmacro %}}{{% set {0} = {VARIADIC}({0})", name.text));
    let comma = if ["(", ","].contains(&last.text) { "" } else { ", " };
    format!("{}{comma}varargs=none, kwargs=none)", expression(&tokens[..tokens.len() - 1]))
}

fn token(first: char, rest: &str) -> Result<(Kind, usize), String> {
    let run = |fits: fn(char) -> bool| rest.find(|c| !fits(c)).unwrap_or(rest.len());
    Ok(match first {
        '\'' | '"' => {
            let mut escaped = false;
            let end = rest[1..].find(|c| {
                let end = c == first && !escaped;
                escaped = c == '\\' && !escaped;
                end
            });
            (Kind::Text, end.ok_or("text in quotes has no end")? + 2)
        }
        c if c.is_alphabetic() || c == '_' => {
            (Kind::Name, run(|c| c.is_alphanumeric() || c == '_'))
        }
        c if c.is_ascii_digit() => {
            let mut length = run(|c| c.is_ascii_alphanumeric() || c == '_');
            if rest[length..].starts_with('.')
                && rest[length + 1..].starts_with(|c: char| c.is_ascii_digit())
            {
                let fraction = &rest[length + 1..];
                length += 1 + fraction
                    .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
                    .unwrap_or(fraction.len());
            }

            // The sign of an exponent belongs to the number.
            if rest[..length].ends_with(['e', 'E']) && rest[length..].starts_with(['+', '-']) {
                let exponent = &rest[length + 1..];
                length +=
                    1 + exponent.find(|c: char| !c.is_ascii_digit()).unwrap_or(exponent.len());
            }

            (Kind::Number, length)
        }
        c => {
            let double =
                ["**", "//", "==", "!=", "<=", ">="].iter().any(|sign| rest.starts_with(sign));
            (Kind::Sign, if double { 2 } else { c.len_utf8() })
        }
    })
}

/// The tokens as they were.
fn plain(tokens: &[Token]) -> String {
    tokens.iter().flat_map(|token| [token.space, token.text]).collect()
}

/// The first place of a word or sign outside of all brackets.
fn position(tokens: &[Token], wanted: &str) -> Option<usize> {
    let mut depth = 0;
    tokens.iter().position(|token| {
        let found = depth == 0 && token.text == wanted && token.kind != Kind::Text;
        depth += nesting(token);
        found
    })
}

fn nesting(token: &Token) -> i32 {
    match token.text {
        "(" | "[" | "{" => 1,
        ")" | "]" | "}" => -1,
        _ => 0,
    }
}

fn has_context(tokens: &[Token]) -> bool {
    matches!(tokens, [.., with, context] if with.text == "with" && context.text == "context")
}

fn template_name(tokens: &[Token], with_context: bool) -> String {
    if with_context { expression(tokens) } else { format!("{ISOLATED}(({}))", expression(tokens)) }
}

/// Words after which a value begins. After any other name a bracket is a subscript.
const BEFORE_VALUES: [&str; 16] = [
    "in", "not", "and", "or", "if", "else", "elif", "is", "do", "set", "for", "import", "from",
    "include", "extends", "return",
];

fn expression(tokens: &[Token]) -> String {
    let mut out = String::new();
    let mut brackets = Vec::new();
    let mut at = 0;
    while let Some(token) = tokens.get(at) {
        let before = at.checked_sub(1).map(|before| &tokens[before]);
        let after_value = before.is_some_and(|before| match before.kind {
            Kind::Sign => [")", "]", "}"].contains(&before.text),
            Kind::Name => {
                !BEFORE_VALUES.contains(&before.text) || at > 1 && tokens[at - 2].text == "."
            }
            _ => true,
        });

        out.extend(token.space.chars().map(|space| if space.is_ascii() { space } else { ' ' }));
        let mut open = |begin: &str, end| {
            out.push_str(begin);
            brackets.push(end);
        };

        match (token.kind, token.text) {
            (Kind::Sign, "[") if !after_value => open(&format!("{CHANGEABLE}(["), "])"),
            (Kind::Sign, "{") if !after_value => open(&format!("{CHANGEABLE}({{"), "})"),
            (Kind::Sign, "[") => match method_name(&tokens[at..]) {
                Some(name) => {
                    write!(out, ".{name}").ok();
                    at += 2;
                }
                None => match slice_bounds(&tokens[at + 1..]) {
                    Some((bounds, length)) => {
                        write!(out, ".{SLICE}({bounds})").ok();
                        at += length;
                    }
                    None => open("[", "]"),
                },
            },
            (Kind::Sign, "(") => open("(", ")"),
            (Kind::Sign, "]" | "}" | ")") => out.push_str(brackets.pop().unwrap_or(token.text)),
            (Kind::Text, text) if before.is_some_and(|before| before.kind == Kind::Text) => {
                write!(out, "~ {text}").ok();
            }
            // A filter binds tighter than a product, so arithmetic is left alone.
            (Kind::Sign, "%")
                if before.is_some_and(|before| before.kind == Kind::Text)
                    || !tokens
                        .iter()
                        .any(|token| ["*", "/", "//", "**", "-"].contains(&token.text)) =>
            {
                let end = end_of_operand(tokens, at + 1);
                write!(out, "|{PERCENT}({})", expression(&tokens[at + 1..end])).ok();
                at = end;
                continue;
            }
            (_, text) => out.push_str(text),
        }

        at += 1;
    }

    out
}

/// If `tokens` begin with the rest of a slice, `a:b]`: its bounds as arguments, and its length.
fn slice_bounds(tokens: &[Token]) -> Option<(String, usize)> {
    let end = position(tokens, "]")?;
    let mut rest = &tokens[..end];
    let mut bounds = Vec::new();
    while let Some(colon) = position(rest, ":") {
        bounds.push(&rest[..colon]);
        rest = &rest[colon + 1..];
    }

    let argument =
        |bound: &&[Token]| if bound.is_empty() { "none".into() } else { expression(bound) };
    let arguments = || bounds.iter().chain([&rest]).map(argument).collect::<Vec<_>>().join(",");
    matches!(bounds.len(), 1 | 2).then(|| (arguments(), end + 1))
}

/// The name in `['get'](` or `['cmd.run'](`: called as a method, it is named in the error if there
/// is none.
fn method_name<'a>(tokens: &[Token<'a>]) -> Option<&'a str> {
    let [
        _,
        Token { kind: Kind::Text, text, .. },
        Token { text: "]", .. },
        Token { text: "(", .. },
        ..,
    ] = tokens
    else {
        return None;
    };

    let name = &text[1..text.len() - 1];
    let is_word = |part: &str| {
        part.starts_with(char::is_alphabetic)
            && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    name.split('.').all(is_word).then_some(name)
}

/// The end of a name, value or group with its attributes, subscripts, calls and filters.
fn end_of_operand(tokens: &[Token], start: usize) -> usize {
    let group = |mut at: usize| {
        let mut depth = 0;
        while let Some(token) = tokens.get(at) {
            depth += if token.kind == Kind::Sign { nesting(token) } else { 0 };
            at += 1;
            if depth == 0 {
                break;
            }
        }
        at
    };

    let mut at = group(start);
    while let Some(token) = tokens.get(at).filter(|token| token.kind == Kind::Sign) {
        at = match token.text {
            "." | "|" => at + 2,
            "(" | "[" => group(at),
            _ => break,
        };
    }

    at.min(tokens.len())
}
