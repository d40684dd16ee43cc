//! Rewrites the Jinja that Salt accepts into Jinja that minijinja accepts.
//!
//! The rewrite works on the tokens of one tag at a time. It keeps every line break, so that errors
//! name the right line. It makes these changes:
//!
//! - `[…]`, `{…}` and the value of `set` are wrapped in a call that makes them mutable.
//! - `import_yaml`, `load_yaml … endload` and similar tags become an import or a `set` block,
//!   followed by a call that parses the text.
//! - The template name in an import without context is marked, because such a template must see
//!   its own location instead of its importer's.
//! - `profile … endprofile` becomes `if true … endif`, which also has no scope of its own.
//! - `do x` becomes `set`, because minijinja's `do` accepts only calls.
//! - `'…' % x` becomes a filter, `'a' 'b'` gets a `~`, `for x in a, b` gets brackets, and
//!   `x['get'](…)` becomes a method call.
//! - `x[a:b]` becomes a method call, so that slices of secrets can be tracked.
//! - A macro that uses `varargs` or `kwargs` gets two more parameters and a wrapper that fills
//!   them.
//! - Filters, operators, subscripts, macros and blocks go through the helpers of
//!   [`super::tracking`], which follow foreign values.

mod operators;

use std::fmt::Write;

/// The name of the template function that makes a list or map mutable. Like the other helpers that
/// rewritten templates call, it has a name that no real template uses by accident.
pub(super) const MUTABLE: &str = "__changeable";
/// The helper function that checks the iterable of a `for` loop.
pub(super) const ITERABLE: &str = "__iterable";
/// The helper function that rejects an assignment that would make a namespace contain itself.
pub(super) const ACYCLIC: &str = "__acyclic";
/// The helper function that parses text for tags such as `import_yaml` and `load_json`.
pub(super) const LOAD: &str = "__load";
/// The helper filter that implements Python's `%` operator.
pub(super) const PERCENT: &str = "__percent";
/// The helper function that marks a template name as imported without context.
pub(super) const ISOLATED: &str = "__isolated";
/// The helper function that wraps a macro that uses `varargs` or `kwargs`.
pub(super) const VARIADIC: &str = "__variadic";
/// The helper method that implements slices.
pub(super) const SLICE: &str = "__slice";
/// The helper filter that applies another filter, and marks the foreign parts of its result.
pub(super) const FILTER: &str = "__filter";
/// The helper filter that puts placeholders into a string before `+` or `*`.
pub(super) const OPERAND: &str = "__operand";
/// The helper filter that puts placeholders into any value before `~`.
pub(super) const TEXT_OPERAND: &str = "__text_operand";
/// The helper filter that turns the placeholders in an assembled string back into marked text.
pub(super) const RESTORE: &str = "__restore";
/// The helper filter that marks a character which a subscript has taken from a foreign string.
pub(super) const ITEM: &str = "__item";
/// The helper function that wraps a macro, so that the foreign parts of its output are marked.
pub(super) const TRACKED: &str = "__tracked";

/// The end of a subscript whose result goes through [`ITEM`].
const ITEM_END: &str = "]|__item";

/// The suffix that marks the name of a template that is imported without context.
pub(super) const ISOLATED_MARK: char = '#';

/// The maximum number of tokens in one tag. minijinja may recurse once for each token, and a stack
/// overflow would crash a master.
const TOKENS_MAX: usize = 50_000;
/// The maximum number of `elif` branches in one template. minijinja may recurse once for each
/// branch, and a stack overflow would crash a master.
const BRANCHES_MAX: usize = 5_000;

/// Rewrites a Salt template into one that minijinja accepts.
///
/// Fails with a line number and a reason if a tag is malformed or the template exceeds a size
/// limit.
pub(super) fn rewrite(source: &str) -> Result<String, (usize, String)> {
    if source.matches("elif").count() > BRANCHES_MAX {
        return Err((
            1,
            format!(
                "the template exceeds the limit of {BRANCHES_MAX} elif branches; look the value up \
                 in a map instead"
            ),
        ));
    }

    // Copy the plain text, and rewrite whatever begins at each opening brace.
    let mut out = String::with_capacity(source.len() * 2);
    let mut closing_tags = Vec::new();
    let mut copied_to = 0;
    while let Some(start) = source[copied_to..].find('{').map(|distance| copied_to + distance) {
        out.push_str(&source[copied_to..start]);
        let line = || source[..start].matches('\n').count() + 1;
        copied_to = start
            + rewrite_next_tag(&source[start..], &mut out, &mut closing_tags)
                .map_err(|cause| (line(), cause))?;
    }

    Ok(out + &source[copied_to..])
}

/// Rewrites the tag at the start of `source` and appends it to `out`. Comments, `raw` blocks and a
/// lone brace are copied unchanged. Returns the number of source bytes consumed.
///
/// `closing_tags` is the stack of texts that will close the open macros and load blocks.
fn rewrite_next_tag(
    source: &str,
    out: &mut String,
    closing_tags: &mut Vec<String>,
) -> Result<usize, String> {
    let verbatim_len = match source.get(..2) {
        Some("{#") => source.find("#}").ok_or("unclosed Jinja comment; add `#}`")? + 2,
        Some("{{") => {
            let tag = Tag::tokenize(source, "}}")?;
            let value = rewrite_expression(&operators::with_hooks(&tag.tokens, 0));

            // Jinja reads `{{ a, b }}` as a tuple, for which minijinja needs brackets.
            let is_tuple = find_top_level(&tag.tokens, ",").is_some();
            let inside = if is_tuple { format!("({value})") } else { value };
            out.push_str(&tag.with_content(&inside));
            return Ok(tag.source.len());
        }
        Some("{%") => {
            let tag = Tag::tokenize(source, "%}")?;
            let length = tag.source.len();
            if tag.keyword() != "raw" {
                out.push_str(&tag.rewritten(&source[length..], closing_tags)?);
                return Ok(length);
            }
            length
                + end_of_raw(&source[length..])
                    .ok_or("unclosed Jinja raw block; add `{% endraw %}`")?
        }
        _ => 1,
    };

    out.push_str(&source[..verbatim_len]);
    Ok(verbatim_len)
}

/// Returns the offset just after the first `{% endraw %}` tag in `text`, or `None` if there is
/// none.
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

/// The kind of a token in a Jinja tag.
#[derive(Clone, Copy, PartialEq, Debug)]
enum TokenKind {
    /// A string literal, including its quotes.
    StringLiteral,
    Name,
    Number,
    /// An operator, a bracket or other punctuation.
    Punctuation,
}

/// One token of a Jinja tag.
#[derive(Clone, Copy, Debug)]
struct Token<'a> {
    kind: TokenKind,
    text: &'a str,
    /// The whitespace before the token.
    space: &'a str,
}

impl Token<'_> {
    /// Creates a token that the source does not have: punctuation, or the name of a helper.
    fn helper(text: &'static str) -> Self {
        let kind = if text.starts_with('_') { TokenKind::Name } else { TokenKind::Punctuation };
        Self { kind, text, space: "" }
    }
}

/// One Jinja tag, `{% … %}` or `{{ … }}`, split into tokens.
struct Tag<'a> {
    /// The opening delimiter `{%` or `{{`, including any `-` or `+` that controls whitespace.
    open: &'a str,
    tokens: Vec<Token<'a>>,
    /// The closing delimiter, including any `-` or `+` that controls whitespace.
    close: &'a str,
    /// The complete source text of the tag.
    source: &'a str,
}

impl<'a> Tag<'a> {
    /// Splits the tag at the start of `source` into tokens, up to the closing delimiter `end`.
    /// Fails if the tag or a string in it is not closed, or if the tag has too many tokens.
    fn tokenize(source: &'a str, end: &str) -> Result<Self, String> {
        // The opening delimiter has two characters, or three with whitespace control, as in `{%-`.
        let open_len = if source[2..].starts_with(['-', '+']) { 3 } else { 2 };
        let mut tokens = Vec::new();
        let mut offset = open_len;
        let mut depth = 0;
        loop {
            let start = offset + source[offset..].len() - source[offset..].trim_start().len();
            let space = &source[offset..start];
            let rest = &source[start..];
            let first = rest
                .chars()
                .next()
                .ok_or("unclosed Jinja tag; check its brackets and its closing `%}` or `}}`")?;

            // The closing delimiter counts only outside brackets, because `}}` may also close two
            // maps.
            let has_whitespace_control = rest.starts_with(['-', '+']) && rest[1..].starts_with(end);
            if depth == 0 && (has_whitespace_control || rest.starts_with(end)) {
                let close = &rest[..if has_whitespace_control { 3 } else { 2 }];
                return Ok(Self {
                    open: &source[..open_len],
                    tokens,
                    close,
                    source: &source[..start + close.len()],
                });
            }

            let (kind, length) = scan_token(first, rest)?;
            match first {
                '(' | '[' | '{' => depth += 1,
                ')' | ']' | '}' => depth -= 1,
                _ => {}
            }

            if tokens.len() == TOKENS_MAX {
                return Err(format!(
                    "a Jinja tag exceeds the limit of {TOKENS_MAX} tokens; load large data with \
                     import_yaml"
                ));
            }

            tokens.push(Token { kind, text: &rest[..length], space });
            offset = start + length;
        }
    }

    /// Returns the tag's first token, such as `for` or `set`, or an empty string for an empty tag.
    fn keyword(&self) -> &'a str {
        self.tokens.first().map_or("", |token| token.text)
    }

    /// Returns the source of this tag with its content replaced by `inside`. Line breaks are added
    /// so that the tag spans as many lines as before.
    fn with_content(&self, inside: &str) -> String {
        let missing_breaks =
            self.source.matches('\n').count().saturating_sub(inside.matches('\n').count());
        format!("{} {inside}{} {}", self.open, "\n".repeat(missing_breaks), self.close)
    }

    /// Returns the minijinja source that replaces this `{% … %}` tag.
    ///
    /// `after` is the rest of the template. `closing_tags` is the stack of texts that will close
    /// the open macros and load blocks.
    ///
    /// `with_content` puts text between this tag's delimiters, so a `%}{%` in that text yields
    /// several tags. `MUTABLE`, `ACYCLIC`, `ITERABLE` and `LOAD` are the names of helper functions
    /// that the template calls.
    fn rewritten(mut self, after: &str, closing_tags: &mut Vec<String>) -> Result<String, String> {
        self.tokens.pop_if(|last| last.text == ":"); // Jinja ignores a colon at the end
        let tokens = &operators::with_hooks(&self.tokens, 1)[..];
        let keyword = self.keyword();
        Ok(match keyword {
            // minijinja's `do` accepts only calls, so assign the value to an unused variable.
            "do" => self.with_content(&format!(
                "set __done = ({})",
                rewrite_expression(&tokens[1..]).trim_start()
            )),
            // The text of a block has placeholders, which any filter turns into marks.
            "set" if tokens.len() == 2 => {
                self.with_content(&format!("{} | {RESTORE}", verbatim_text(tokens).trim_start()))
            }
            "filter" => {
                let filters = [&[Token::helper("|")], &tokens[1..]].concat();
                self.with_content(&format!("filter {RESTORE}{}", rewrite_expression(&filters)))
            }
            // Make the assigned value mutable. An assignment to `namespace.field` is also checked
            // for cycles.
            "set" => match find_top_level(tokens, "=") {
                Some(equals) if equals + 1 < tokens.len() => {
                    let value = format!(
                        "{MUTABLE}(({}))",
                        rewrite_expression(&tokens[equals + 1..]).trim_start()
                    );
                    let value = match &tokens[..equals] {
                        [_, namespace, Token { text: ".", .. }, _] => {
                            format!("{ACYCLIC}({}, {value})", namespace.text)
                        }
                        _ => value,
                    };
                    self.with_content(&format!(
                        "{} {value}",
                        verbatim_text(&tokens[..=equals]).trim_start()
                    ))
                }
                _ => self.with_content(rewrite_expression(tokens).trim_start()),
            },
            // Wrap the iterable, which ends before an `if` or `recursive`, in a call that checks
            // it.
            "for" => {
                let from = find_top_level(tokens, "in")
                    .ok_or("invalid Jinja `for` tag; write `for ITEM in LIST`")?
                    + 1;
                let to = ["if", "recursive"]
                    .iter()
                    .filter_map(|keyword| find_top_level(&tokens[from..], keyword))
                    .min();
                let to = to.map_or(tokens.len(), |length| from + length);
                let values = rewrite_expression(&tokens[from..to]);
                let values = format!(" {ITERABLE}(({values}))");
                self.with_content(&format!(
                    "{}{values}{}",
                    rewrite_expression(&tokens[..from]).trim_start(),
                    rewrite_expression(&tokens[to..])
                ))
            }
            "from" | "import" => {
                let name_end =
                    find_top_level(tokens, if keyword == "from" { "import" } else { "as" }).ok_or(
                        "invalid Jinja import; write `import FILE as NAME` or `from FILE import \
                         NAME`",
                    )?;
                let template = template_name(&tokens[1..name_end], has_context(tokens));
                self.with_content(&format!(
                    "{keyword} {template}{}",
                    verbatim_text(&tokens[name_end..])
                ))
            }
            "import_yaml" | "import_json" | "import_text" => {
                // Import the template and parse its output. As in Jinja2, an imported module prints
                // as its rendered text.
                let name_end = find_top_level(tokens, "as")
                    .ok_or("invalid Jinja import; add `as NAME` after the file")?;
                let name = tokens
                    .get(name_end + 1)
                    .ok_or("invalid Jinja import; add a name after `as`")?
                    .text;
                let template = template_name(&tokens[1..name_end], has_context(tokens));
                let kind = &keyword["import_".len()..];
                self.with_content(&format!(
                    "import {template} as __text %}}{{% set {name} = {LOAD}('{kind}', __text ~ '')"
                ))
            }

            // Capture the block in a variable. The closing tag then parses the captured text.
            "load_yaml" | "load_json" | "load_text" => {
                let name = tokens.last().map_or("", |token| token.text);
                closing_tags.push(format!(
                    "endset %}}{{% set {name} = {LOAD}('{}', {name})",
                    &keyword["load_".len()..]
                ));
                self.with_content(&format!("set {name}"))
            }
            // Salt only logs how long the block takes. The label is evaluated, but not used.
            "profile" => {
                let [_, Token { text: "as", .. }, label @ ..] = tokens else {
                    return Err("invalid Jinja `profile` tag; write `profile as 'LABEL'`".into());
                };
                closing_tags.push("endif".into());
                self.with_content(&format!(
                    "set __done = ({}) %}}{{% if true",
                    rewrite_expression(label)
                ))
            }
            "macro" => {
                let content = begin_macro(tokens, after, closing_tags);
                if let Some((name, end)) = tokens.get(1).zip(closing_tags.last_mut()) {
                    write!(end, " %}}{{% set {0} = {TRACKED}({0})", name.text).ok();
                }
                self.with_content(&content)
            }
            "endload" | "endmacro" | "endprofile" => {
                self.with_content(&closing_tags.pop().ok_or_else(|| {
                    format!("the Jinja tag {keyword} has no matching opening tag")
                })?)
            }
            "include" => {
                let end = ["ignore", "with", "without"]
                    .iter()
                    .filter_map(|keyword| find_top_level(tokens, keyword))
                    .min();
                let (name, options) = tokens.split_at(end.unwrap_or(tokens.len()));
                let name = template_name(&name[1..], find_top_level(options, "without").is_none());

                // A `with` block keeps the variables that the included file sets out of this
                // template's scope.
                self.with_content(&format!(
                    "with %}}{{% include {name}{} %}}{{% endwith",
                    verbatim_text(options)
                ))
            }
            _ => self.with_content(rewrite_expression(tokens).trim_start()),
        })
    }
}

/// Returns the rewritten content of a `macro` tag, and pushes the content of its closing tag onto
/// `closing_tags`. `after` is the rest of the template.
///
/// If the body uses `varargs` or `kwargs` without declaring them, they are added as parameters, and
/// the closing tag wraps the macro in a helper that fills them.
fn begin_macro(tokens: &[Token], after: &str, closing_tags: &mut Vec<String>) -> String {
    let body = after.split("endmacro").next().unwrap_or_default();
    let special = ["varargs", "kwargs"];
    let variadic = special.iter().any(|name| body.contains(name))
        && !tokens.iter().any(|token| special.contains(&token.text));
    let (true, [_, name, .., last, _]) = (variadic, tokens) else {
        closing_tags.push("endmacro".into());
        return rewrite_expression(tokens);
    };

    closing_tags.push(format!("endmacro %}}{{% set {0} = {VARIADIC}({0})", name.text));
    let comma = if ["(", ","].contains(&last.text) { "" } else { ", " };
    format!("{}{comma}varargs=none, kwargs=none)", rewrite_expression(&tokens[..tokens.len() - 1]))
}

/// Returns the kind and the length in bytes of the token at the start of `rest`, whose first
/// character is `first`. Fails if a string literal is not closed.
fn scan_token(first: char, rest: &str) -> Result<(TokenKind, usize), String> {
    let prefix_len = |accepts: fn(char) -> bool| rest.find(|c| !accepts(c)).unwrap_or(rest.len());
    Ok(match first {
        '\'' | '"' => {
            // Find the closing quote, skipping escaped quotes.
            let mut escaped = false;
            let end = rest[1..].find(|c| {
                let end = c == first && !escaped;
                escaped = c == '\\' && !escaped;
                end
            });

            // The length includes both quotes.
            (
                TokenKind::StringLiteral,
                end.ok_or("unclosed string in a Jinja tag; add the closing quote")? + 2,
            )
        }
        c if c.is_alphabetic() || c == '_' => {
            (TokenKind::Name, prefix_len(|c| c.is_alphanumeric() || c == '_'))
        }
        c if c.is_ascii_digit() => {
            let mut length = prefix_len(|c| c.is_ascii_alphanumeric() || c == '_');

            // A dot belongs to the number only if a digit follows.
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

            (TokenKind::Number, length)
        }
        c => {
            let is_two_chars = ["**", "//", "==", "!=", "<=", ">="]
                .iter()
                .any(|operator| rest.starts_with(operator));
            (TokenKind::Punctuation, if is_two_chars { 2 } else { c.len_utf8() })
        }
    })
}

/// Returns the original source text of `tokens`.
fn verbatim_text(tokens: &[Token]) -> String {
    tokens.iter().flat_map(|token| [token.space, token.text]).collect()
}

/// Returns the index of the first token outside all brackets that is the word or punctuation
/// `needle`.
fn find_top_level(tokens: &[Token], needle: &str) -> Option<usize> {
    let mut depth = 0;
    tokens.iter().position(|token| {
        let is_match = depth == 0 && token.text == needle && token.kind != TokenKind::StringLiteral;
        depth += nesting(token);
        is_match
    })
}

/// Returns the change in bracket depth that `token` causes: 1, -1 or 0.
fn nesting(token: &Token) -> i32 {
    match token.text {
        "(" | "[" | "{" => 1,
        ")" | "]" | "}" => -1,
        _ => 0,
    }
}

/// Returns whether an import tag ends in `with context`.
fn has_context(tokens: &[Token]) -> bool {
    matches!(tokens, [.., with, context] if with.text == "with" && context.text == "context")
}

/// Rewrites the expression that names an imported template. For an import without context, the name
/// is wrapped in a helper call that marks it, so that the loader hides the importer's variables
/// from that template.
fn template_name(tokens: &[Token], with_context: bool) -> String {
    if with_context {
        rewrite_expression(tokens)
    } else {
        format!("{ISOLATED}(({}))", rewrite_expression(tokens))
    }
}

/// The keywords after which a value begins, so that a following `[` starts a list. After any other
/// name, `[` starts a subscript.
const KEYWORDS_BEFORE_VALUES: [&str; 16] = [
    "in", "not", "and", "or", "if", "else", "elif", "is", "do", "set", "for", "import", "from",
    "include", "extends", "return",
];

/// Rewrites the tokens of a Jinja expression into source text for minijinja.
///
/// List and map literals are made mutable, slices and `x['name'](…)` become method calls, adjacent
/// strings are concatenated, and `%` becomes a filter.
fn rewrite_expression(tokens: &[Token]) -> String {
    let mut out = String::new();

    // The text that will close each bracket that is still open.
    let mut closers = Vec::new();
    let mut index = 0;
    while let Some(token) = tokens.get(index) {
        // A bracket right after a value is a subscript, and any other bracket begins a literal. A
        // keyword after a dot is an attribute, and thus a value.
        let previous = index.checked_sub(1).map(|previous| &tokens[previous]);
        let after_value = previous.is_some_and(|previous| match previous.kind {
            TokenKind::Punctuation => [")", "]", "}"].contains(&previous.text),
            TokenKind::Name => {
                !KEYWORDS_BEFORE_VALUES.contains(&previous.text)
                    || index > 1 && tokens[index - 2].text == "."
            }
            _ => true,
        });

        // Keep the whitespace, including line breaks, but turn Unicode spaces into plain ones.
        out.extend(token.space.chars().map(|space| if space.is_ascii() { space } else { ' ' }));
        let mut open = |begin: &str, end| {
            out.push_str(begin);
            closers.push(end);
        };

        match (token.kind, token.text) {
            (TokenKind::Punctuation, "[") if !after_value => open(&format!("{MUTABLE}(["), "])"),
            (TokenKind::Punctuation, "{") if !after_value => open(&format!("{MUTABLE}({{"), "})"),
            // This is a subscript. `x['name'](…)` becomes `x.name(…)`, and a slice becomes a method
            // call. In both cases, `index` skips the tokens up to the `]`.
            (TokenKind::Punctuation, "[") => match method_name(&tokens[index..]) {
                Some(name) => {
                    write!(out, ".{name}").ok();
                    index += 2;
                }
                None => match slice_bounds(&tokens[index + 1..]) {
                    Some((bounds, length)) => {
                        write!(out, ".{SLICE}({bounds})").ok();
                        index += length;
                    }
                    None if may_yield_character(&tokens[index..]) => open("[", ITEM_END),
                    None => open("[", "]"),
                },
            },
            (TokenKind::Punctuation, "(") => open("(", ")"),
            // `x | name(…)` becomes `x | FILTER('name', …)`.
            (TokenKind::Name, name)
                if previous.is_some_and(|previous| previous.text == "|")
                    && !name.starts_with("__") =>
            {
                if tokens.get(index + 1).is_some_and(|next| next.text == "(") {
                    open(&format!("{FILTER}('{name}',"), ")");
                    index += 1;
                } else {
                    write!(out, "{FILTER}('{name}')").ok();
                }
            }
            // `x.0` is a subscript too.
            (TokenKind::Number, number)
                if previous.is_some_and(|previous| previous.text == ".")
                    && !continues_operand(tokens.get(index + 1)) =>
            {
                write!(out, "{number}|{ITEM}").ok();
            }
            (TokenKind::Punctuation, "]" | "}" | ")") => {
                out.push_str(closers.pop().unwrap_or(token.text))
            }
            // Jinja joins adjacent string literals, whereas minijinja needs the operator `~`.
            (TokenKind::StringLiteral, text)
                if previous.is_some_and(|previous| previous.kind == TokenKind::StringLiteral) =>
            {
                write!(out, "~ {text}").ok();
            }
            // Turn `%` into a filter, so that it can format strings. A filter binds more tightly
            // than other arithmetic, so keep the operator in an arithmetic expression.
            (TokenKind::Punctuation, "%")
                if previous.is_some_and(|previous| previous.kind == TokenKind::StringLiteral)
                    || !tokens
                        .iter()
                        .any(|token| ["*", "/", "//", "**", "-"].contains(&token.text)) =>
            {
                let end = end_of_operand(tokens, index + 1);
                let operand = rewrite_expression(&tokens[index + 1..end]);
                write!(out, "|{FILTER}('{PERCENT}',{operand})").ok();
                index = end;
                continue;
            }
            (_, text) => out.push_str(text),
        }

        index += 1;
    }

    out
}

/// Returns whether the subscript at the start of `tokens` ends an operand, and could take a
/// character from a string.
fn may_yield_character(tokens: &[Token]) -> bool {
    let Some(length) = find_top_level(&tokens[1..], "]") else { return false };
    let is_key = matches!(tokens[1..=length], [Token { kind: TokenKind::StringLiteral, .. }]);
    !is_key && !continues_operand(tokens.get(length + 2))
}

/// Returns whether `token` begins an attribute, a subscript or a call.
fn continues_operand(token: Option<&Token>) -> bool {
    token.is_some_and(|token| [".", "[", "("].contains(&token.text))
}

/// Parses the rest of a slice, such as `a:b]`, at the start of `tokens`. Returns its bounds as an
/// argument list and the number of tokens consumed, or `None` if the subscript is not a slice.
fn slice_bounds(tokens: &[Token]) -> Option<(String, usize)> {
    let end = find_top_level(tokens, "]")?;
    let mut rest = &tokens[..end];
    let mut bounds = Vec::new();
    while let Some(colon) = find_top_level(rest, ":") {
        bounds.push(&rest[..colon]);
        rest = &rest[colon + 1..];
    }

    let argument =
        |bound: &&[Token]| if bound.is_empty() { "none".into() } else { rewrite_expression(bound) };
    let arguments = || bounds.iter().chain([&rest]).map(argument).collect::<Vec<_>>().join(",");
    matches!(bounds.len(), 1 | 2).then(|| (arguments(), end + 1))
}

/// Returns the name if `tokens` begin with a subscript that is called, such as `['get'](` or
/// `['cmd.run'](`.
///
/// The caller turns this into a method call, so that the error for an unknown function includes its
/// name.
fn method_name<'a>(tokens: &[Token<'a>]) -> Option<&'a str> {
    let [
        _,
        Token { kind: TokenKind::StringLiteral, text, .. },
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

/// Returns the index just after the operand that begins at `start`. An operand is a name, a literal
/// or a bracketed group, with its attributes, subscripts, calls and filters.
fn end_of_operand(tokens: &[Token], start: usize) -> usize {
    // Returns the index after one token, or after the matching bracket if the token opens one.
    let skip_group = |mut index: usize| {
        let mut depth = 0;
        while let Some(token) = tokens.get(index) {
            depth += if token.kind == TokenKind::Punctuation { nesting(token) } else { 0 };
            index += 1;
            if depth == 0 {
                break;
            }
        }
        index
    };

    let mut index = skip_group(start);
    while let Some(token) = tokens.get(index).filter(|token| token.kind == TokenKind::Punctuation) {
        index = match token.text {
            "." | "|" => index + 2,
            "(" | "[" => skip_group(index),
            _ => break,
        };
    }

    index.min(tokens.len())
}
