//! Translates a template for Jinja2 into one that gives the same result in minijinja.
//!
//! The two libraries look alike, but differ in scopes, loops, macros, operators and escapes. This
//! module therefore reads a template by Jinja2's grammar, and writes it again in the part of the
//! language on which both agree. Everything else becomes a call of a *helper*, whose name begins
//! with two underscores. So does each operation that can make a new string, which lets
//! [`super::tracking`] follow foreign values.
//!
//! ```text
//!   {{ 'a' + b|upper }}    becomes    {{ "a"|__add(b|__filter("upper",)) }}
//! ```
//!
//! Helper functions and the rewrite's own variables share their scope with the author's variables.
//! Their names therefore begin with `__sls_`.
//!
//! The result has the default delimiters and no whitespace control. Every text and every tag stays
//! on its line, so that errors name the right one.

mod expressions;
mod lexer;
mod literals;
mod statements;

pub(super) use lexer::Syntax;

use lexer::{Token, TokenKind};
use std::collections::BTreeSet;

/// The helper filter that makes a list or map mutable.
pub(super) const MUTABLE: &str = "__mutable";
/// The helper filter that returns the items for a loop which does not use `loop`.
pub(super) const ITERABLE: &str = "__iterable";
/// The helper filter that creates the variable `loop`, and returns an endless iterator that yields
/// it. The rewritten loop asks that variable for each item, and ends with `break`.
pub(super) const LOOP: &str = "__loop";
/// The helper function that runs the outermost level of a recursive loop.
pub(super) const RECURSIVE: &str = "__sls_recursive";
/// The helper filter that returns the items of `value` for `{% set a, b = value %}` and
/// `f(*value)`.
pub(super) const UNPACK: &str = "__unpack";
/// The helper filter that returns the map whose entries `**` passes as keywords.
pub(super) const KEYWORDS: &str = "__keywords";
/// The helper filter that rejects an assignment that would make a namespace contain itself.
pub(super) const ACYCLIC: &str = "__acyclic";
/// The helper function that parses text for tags such as `import_yaml` and `load_json`.
pub(super) const LOAD: &str = "__sls_load";
/// The helper filter that implements `+`.
pub(super) const ADD: &str = "__add";
/// The helper filter that implements `%`.
pub(super) const PERCENT: &str = "__percent";
/// The helper filter that implements a chain of comparisons.
pub(super) const COMPARE: &str = "__compare";
/// The helper filter that prepares a value for the lookup of an attribute that may be a method.
pub(super) const MEMBER: &str = "__member";
/// The helper function that turns the name in an import into the name of a template.
pub(super) const TEMPLATE: &str = "__sls_template";
/// The helper function that stores an imported template under a key.
pub(super) const REMEMBER: &str = "__sls_remember";
/// The helper function that returns what [`REMEMBER`] has stored.
pub(super) const IMPORTED: &str = "__sls_imported";
/// The helper filter that wraps a macro, so that it takes its arguments as in Jinja2.
pub(super) const MACRO: &str = "__macro";
/// The helper method that implements slices.
pub(super) const SLICE: &str = "__slice";
/// The helper filter that applies another filter, and marks the foreign parts of its result.
pub(super) const FILTER: &str = "__filter";
/// The helper filter for an operand of `*`. It replaces the foreign text in a string with
/// placeholders, which [`RESTORE`] turns back afterwards (see [`crate::guard`]).
pub(super) const OPERAND: &str = "__operand";
/// The helper filter for an operand of `~`. It converts any value to a string, with placeholders
/// for its foreign text.
pub(super) const TEXT_OPERAND: &str = "__text_operand";
/// The helper filter that turns the placeholders in an assembled string back into marked text.
pub(super) const RESTORE: &str = "__restore";
/// The helper filter that marks a character which a subscript has taken from a foreign string.
pub(super) const ITEM: &str = "__item";
/// The helper function that sets the line for warnings.
pub(super) const AT_LINE: &str = "__sls_at_line";
/// The internal name of the function `secret`. Only a call `secret(…)` is rewritten to it, because
/// templates written for Salt use `secret` as an ordinary variable.
pub(super) const SECRET: &str = "__sls_secret";

/// The variable that holds an imported template while names are taken from it.
pub(super) const MODULE: &str = "__sls_module";
/// The variable that holds a map of all variables that a template has got from its importer. A
/// macro in minijinja captures only the variables that it mentions. This map lets it pass the
/// others on to a template that it includes or imports with context.
pub(super) const INHERITED: &str = "__sls_inherited";
/// The extra parameter that the rewrite gives each macro. Its value is a list with one boolean for
/// each declared parameter, which is true if the call passed no argument for it.
///
/// It also separates the declared parameters from implicit ones such as `kwargs`: a macro `m(a, b)`
/// that uses `kwargs` becomes `m(a, b, __sls_missing, kwargs)`.
pub(super) const MISSING: &str = "__sls_missing";

/// The variables to which minijinja gives a meaning of its own, and their names after the rewrite.
pub(super) const RENAMED: [(&str, &str); 2] = [("loop", "loop__"), ("caller", "caller__")];

/// The maximum depth of nested blocks and expressions, which are read recursively. Python's stack
/// does not allow Jinja2 more.
const DEPTH_MAX: usize = 100;

/// The line of a mistake in a template, counted from 1, and its description.
pub(super) type SyntaxError = (usize, String);

type Result<T = String> = std::result::Result<T, SyntaxError>;

/// A template that is ready for minijinja.
pub(super) struct Rewritten<'a> {
    pub source: String,
    /// The names of all variables that the template mentions.
    pub variables: BTreeSet<&'a str>,
    /// The variables that other templates can import from it.
    pub exports: BTreeSet<&'a str>,
    /// Whether a macro gives its context to another template, and so needs [`INHERITED`].
    pub macro_shares_context: bool,
}

/// A use of variables by a template.
#[derive(Clone, Copy, PartialEq)]
enum Access<'a> {
    Read(&'a str),
    Write(&'a str),
    /// Another template gets the context, and may read any variable.
    All,
}

/// A recursive descent parser, whose functions return source text for minijinja.
#[derive(Default)]
struct Parser<'a> {
    tokens: Vec<Token<'a>>,
    /// The index of the next token.
    position: usize,
    /// The line that the output has reached.
    line: usize,
    /// The text that stands for each line break of the template.
    newline: String,
    depth: usize,
    /// The uses of variables so far, in order.
    accesses: Vec<Access<'a>>,
    exports: BTreeSet<&'a str>,
    /// The open scopes, the innermost last. The top level is not among them.
    scopes: Vec<statements::Scope<'a>>,
    /// Whether the template may have a `block` tag.
    has_blocks: bool,
    macro_shares_context: bool,
}

/// Rewrites the template `source`, which begins at `first_line` of its file and has only `\n` as
/// line breaks.
///
/// Fails if the template is malformed or exceeds a size limit.
pub(super) fn rewrite<'a>(
    source: &'a str,
    first_line: usize,
    syntax: &Syntax,
) -> Result<Rewritten<'a>> {
    let mut parser = Parser {
        tokens: lexer::tokenize(source, first_line, syntax)?,
        line: 1,
        newline: syntax.newline.clone(),
        has_blocks: source.contains("endblock"),
        ..Parser::default()
    };
    let source = parser.body(&[])?;
    Ok(Rewritten {
        source,
        variables: parser.variables_since(0),
        exports: parser.exports,
        macro_shares_context: parser.macro_shares_context,
    })
}

/// Returns the name that the author gave to the variable which is called `name` after the rewrite.
pub(super) fn original_name(name: &str) -> &str {
    RENAMED.iter().find(|(_, new)| *new == name).map_or(name, |(old, _)| old)
}

/// Returns the name of the author's variable `name` after the rewrite.
fn renamed(name: &str) -> &str {
    RENAMED.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| new)
}

impl<'a> Parser<'a> {
    /// Returns a token without consuming it: the next one for a `distance` of 0, and so on. Beyond
    /// the end of the template, returns the `End` token.
    fn peek(&self, distance: usize) -> Token<'a> {
        self.tokens[(self.position + distance).min(self.tokens.len() - 1)]
    }

    fn advance(&mut self) -> Token<'a> {
        let token = self.peek(0);
        self.position += 1;
        token
    }

    /// Returns whether the next token is the word or sign `symbol`.
    fn is_at(&self, symbol: &str) -> bool {
        self.peek(0).symbol() == symbol
    }

    /// Skips the next token if it is the word or sign `symbol`, and returns whether it was.
    fn skip(&mut self, symbol: &str) -> bool {
        let is_next = self.is_at(symbol);
        self.position += usize::from(is_next);
        is_next
    }

    fn expect(&mut self, symbol: &str) -> Result<()> {
        if self.skip(symbol) { Ok(()) } else { Err(self.unexpected(&format!("`{symbol}`"))) }
    }

    fn name(&mut self) -> Result<&'a str> {
        if self.peek(0).kind != TokenKind::Name {
            return Err(self.unexpected("a name"));
        }
        Ok(self.advance().text)
    }

    /// Reads a name, and returns it as the name of a variable after the rewrite.
    fn variable(&mut self) -> Result<&'a str> {
        let name = self.name()?;
        if !name.is_ascii() {
            return Err(self.error("a variable's name must have only ASCII letters; rename it"));
        }
        Ok(renamed(name))
    }

    /// Reads comma-separated items up to and including the closing bracket `end`. `item` reads one
    /// item.
    fn separated<T>(&mut self, end: &str, item: fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = Vec::new();
        while !self.skip(end) {
            items.push(item(self)?);
            if !self.is_at(end) {
                self.expect(",")?;
            }
        }
        Ok(items)
    }

    /// Calls `read` one level deeper. Fails if that is too deep.
    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth == DEPTH_MAX {
            return Err(self.error(format!(
                "the template's blocks and brackets exceed the nesting limit of {DEPTH_MAX}"
            )));
        }

        self.depth += 1;
        let result = read(self);
        self.depth -= 1;
        result
    }

    /// Returns the line breaks that bring the output to the line of the next token.
    fn line_breaks(&mut self) -> String {
        let count = self.peek(0).line.saturating_sub(self.line);
        self.line += count;
        "\n".repeat(count)
    }

    /// Returns the variables in `accesses` from the index `start` on.
    fn variables_since(&self, start: usize) -> BTreeSet<&'a str> {
        let names = self.accesses[start..].iter().filter_map(|access| match access {
            Access::Read(name) | Access::Write(name) => Some(*name),
            Access::All => None,
        });
        names.filter(|name| !["self", "super"].contains(name)).collect()
    }

    fn error(&self, message: impl Into<String>) -> SyntaxError {
        (self.peek(0).line, message.into())
    }

    /// Returns the error for a wrong next token. It quotes no literal, which may be a password.
    fn unexpected(&self, expected: &str) -> SyntaxError {
        let token = self.peek(0);
        let found = match token.kind {
            TokenKind::Name => "identifier",
            TokenKind::Sign => &format!("`{}`", token.text),
            TokenKind::String => "string",
            TokenKind::Number => "number",
            TokenKind::TagEnd => "end of block",
            TokenKind::End => "end of input",
            TokenKind::Text | TokenKind::PrintStart | TokenKind::StatementStart => "text",
        };
        self.error(format!("unexpected {found}, expected {expected}"))
    }
}
