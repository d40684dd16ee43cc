//! Splits a template into tokens. This step drops comments, and applies raw blocks, whitespace
//! control and all of Jinja's options except `newline_sequence`.

use super::Result;
use saltern_wire::Map;
use saltern_wire::master_options::jinja_default;
use std::cmp::Reverse;

/// The maximum number of tokens in one tag. minijinja may recurse once for each token, and a stack
/// overflow would crash a master.
const TOKENS_MAX: usize = 50_000;
/// The maximum number of `elif` branches in one template, for the same reason.
const BRANCHES_MAX: usize = 5_000;

/// Jinja's options.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(in crate::jinja) struct Syntax {
    /// The kinds of tags that exist, each with its opening and its closing delimiter.
    tags: Vec<(TagKind, String, String)>,
    trim_blocks: bool,
    lstrip_blocks: bool,
    keep_trailing_newline: bool,
    pub(super) newline: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum TagKind {
    Statement,
    Print,
    Comment,
    LineStatement,
    LineComment,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum TokenKind {
    /// Text outside of tags.
    Text,
    PrintStart,
    StatementStart,
    TagEnd,
    Name,
    /// A string literal, without its quotes.
    String,
    Number,
    /// An operator, a bracket or other punctuation.
    Sign,
    /// The end of the template, which is always the last token.
    End,
}

#[derive(Clone, Copy)]
pub(super) struct Token<'a> {
    pub kind: TokenKind,
    pub text: &'a str,
    pub line: usize,
}

struct Lexer<'a, 's> {
    source: &'a str,
    syntax: &'s Syntax,
    offset: usize,
    line: usize,
    tokens: Vec<Token<'a>>,
}

impl Syntax {
    /// Creates the syntax for `options`, whose names are in lower case and whose values are valid.
    pub(in crate::jinja) fn new(options: &Map) -> Self {
        let value = |name: &str| options.get(name).cloned().or_else(|| jinja_default(name));
        let text = |name: &str| value(name).unwrap_or_default().as_str().unwrap_or("").to_owned();
        let flag = |name: &str| value(name).is_some_and(|value| value == true);

        let mut tags = vec![
            (TagKind::Statement, text("block_start_string"), text("block_end_string")),
            (TagKind::Print, text("variable_start_string"), text("variable_end_string")),
            (TagKind::Comment, text("comment_start_string"), text("comment_end_string")),
            (TagKind::LineStatement, text("line_statement_prefix"), String::new()),
            (TagKind::LineComment, text("line_comment_prefix"), String::new()),
        ];
        tags.retain(|(_, open, _)| !open.is_empty());

        // One delimiter may begin with another, and the longer one wins.
        tags.sort_by_key(|(_, open, _)| Reverse(open.len()));
        Self {
            tags,
            trim_blocks: flag("trim_blocks"),
            lstrip_blocks: flag("lstrip_blocks"),
            keep_trailing_newline: flag("keep_trailing_newline"),
            newline: text("newline_sequence"),
        }
    }
}

impl<'a> Token<'a> {
    /// Returns the text of a word or sign, and an empty string for any other token.
    pub(super) fn symbol(&self) -> &'a str {
        if matches!(self.kind, TokenKind::Name | TokenKind::Sign) { self.text } else { "" }
    }
}

/// Returns the tokens of `source`, which begins at `line`.
///
/// Fails if a tag, a string, a comment or a raw block is not closed, or if a limit is exceeded.
pub(super) fn tokenize<'a>(
    source: &'a str,
    line: usize,
    syntax: &Syntax,
) -> Result<Vec<Token<'a>>> {
    let shorter = source.strip_suffix('\n').filter(|_| !syntax.keep_trailing_newline);
    let source = shorter.unwrap_or(source);
    let mut lexer = Lexer { source, syntax, offset: 0, line, tokens: Vec::new() };

    // Remember the next tag of each kind, so that the text is searched only once for each.
    let mut starts: Vec<_> =
        syntax.tags.iter().map(|(kind, open, _)| lexer.find_tag(*kind, open)).collect();
    while let Some((start, index)) =
        starts.iter().enumerate().filter_map(|(index, start)| Some(((*start)?, index))).min()
    {
        let (kind, open, close) = &syntax.tags[index];
        if start >= lexer.offset {
            lexer.open_tag(start, *kind, open);
            let line = lexer.line;
            lexer.read_tag(*kind, open, close).map_err(|message| (line, message))?;
        }
        starts[index] = lexer.find_tag(*kind, open);
    }

    // The error for an unclosed block names the line of the last tag.
    let end = Token { kind: TokenKind::End, text: "", line: lexer.line };
    lexer.take(TokenKind::Text, lexer.rest().len());
    lexer.tokens.push(end);

    if lexer.tokens.iter().filter(|token| token.symbol() == "elif").count() > BRANCHES_MAX {
        let message = format!(
            "the template exceeds the limit of {BRANCHES_MAX} elif branches; look the value up in \
             a map instead"
        );
        return Err((1, message));
    }
    Ok(lexer.tokens)
}

impl<'a> Lexer<'a, '_> {
    fn rest(&self) -> &'a str {
        &self.source[self.offset..]
    }

    fn skip(&mut self, length: usize) {
        self.line += self.rest()[..length].matches('\n').count();
        self.offset += length;
    }

    /// Skips the text before `rest`, which is a suffix of the source.
    fn skip_to(&mut self, rest: &str) {
        self.skip(self.rest().len() - rest.len());
    }

    /// Makes a token of the next `length` bytes.
    fn take(&mut self, kind: TokenKind, length: usize) {
        self.tokens.push(Token { kind, text: &self.rest()[..length], line: self.line });
        self.skip(length);
    }

    /// Returns whether only indentation comes before `offset` in its line.
    fn begins_line(&self, offset: usize) -> bool {
        let before = self.source[..offset].trim_end_matches(is_blank);
        before.is_empty() || before.ends_with('\n')
    }

    /// Returns the offset of the next tag of a `kind` that begins with `open`.
    fn find_tag(&self, kind: TagKind, open: &str) -> Option<usize> {
        let mut starts = self.rest().match_indices(open).map(|(at, _)| self.offset + at);
        starts.find(|start| kind != TagKind::LineStatement || self.begins_line(*start))
    }

    /// Makes a token of the text before the tag at `start`, without the whitespace that the tag
    /// strips. Then skips the delimiter `open`, and a `-` or `+` after it.
    fn open_tag(&mut self, start: usize, kind: TagKind, open: &str) {
        let text = &self.source[self.offset..start];
        let inside = &self.source[start + open.len()..];
        let strips_indentation = match kind {
            TagKind::LineStatement | TagKind::LineComment => true,
            TagKind::Statement | TagKind::Comment => {
                self.syntax.lstrip_blocks && !inside.starts_with('+') && self.begins_line(start)
            }
            TagKind::Print => false,
        };
        let text = if inside.starts_with('-') {
            text.trim_end()
        } else if strips_indentation {
            text.trim_end_matches(is_blank)
        } else {
            text
        };

        self.take(TokenKind::Text, text.len());
        self.skip_to(inside.strip_prefix(['-', '+']).unwrap_or(inside));
    }

    /// Reads a tag from after its opening delimiter.
    fn read_tag(
        &mut self,
        kind: TagKind,
        open: &str,
        close: &str,
    ) -> std::result::Result<(), String> {
        let rest = self.rest();
        let trims = self.syntax.trim_blocks;
        match kind {
            TagKind::LineComment => self.skip(rest.find('\n').unwrap_or(rest.len())),
            TagKind::Comment => {
                let end = rest.find(close);
                let end = end.ok_or_else(|| format!("unclosed Jinja comment; add `{close}`"))?;
                let end = end - usize::from(rest[..end].ends_with(['-', '+']));
                self.skip_to(after_delimiter(&rest[end..], close, trims).unwrap_or_default());
            }
            TagKind::Statement => match after_keyword(rest, "raw", close, /* trims */ false) {
                Some(content) => {
                    self.skip_to(content);
                    self.read_raw(open, close)
                        .ok_or("unclosed Jinja raw block; add `{% endraw %}`")?;
                }
                None => self.read_tokens(TokenKind::StatementStart, &|rest| {
                    after_delimiter(rest.trim_start(), close, trims)
                })?,
            },
            TagKind::Print => self.read_tokens(TokenKind::PrintStart, &|rest| {
                after_delimiter(rest.trim_start(), close, /* trims */ false)
            })?,
            TagKind::LineStatement => self.read_tokens(TokenKind::StatementStart, &after_line)?,
        }
        Ok(())
    }

    /// Reads the content of a raw block and its closing tag. Returns `None` if there is none.
    fn read_raw(&mut self, open: &str, close: &str) -> Option<()> {
        let content = self.rest();
        let (length, after) = content.match_indices(open).find_map(|(at, _)| {
            let inside = &content[at + open.len()..];
            let inside = inside.strip_prefix(['-', '+']).unwrap_or(inside);
            Some((at, after_keyword(inside, "endraw", close, self.syntax.trim_blocks)?))
        })?;

        self.open_tag(self.offset + length, TagKind::Statement, open);
        self.skip_to(after);
        Some(())
    }

    /// Reads the tokens of a tag, up to its end. `after_end` gets the remaining source before each
    /// token. It returns the text after the tag if the tag ends there, and otherwise `None`.
    fn read_tokens(
        &mut self,
        start: TokenKind,
        after_end: &dyn Fn(&'a str) -> Option<&'a str>,
    ) -> std::result::Result<(), String> {
        self.take(start, 0);
        let mut depth = 0;
        for _ in 0..=TOKENS_MAX {
            // The closing delimiter counts only outside brackets, because `}}` may also close two
            // maps.
            if depth == 0
                && let Some(after) = after_end(self.rest())
            {
                // A statement may end with a colon, as in Python.
                self.tokens
                    .pop_if(|last| start == TokenKind::StatementStart && last.symbol() == ":");
                self.take(TokenKind::TagEnd, 0);
                self.skip_to(after);
                return Ok(());
            }

            self.skip_to(self.rest().trim_start());
            depth += i32::from(self.rest().starts_with(['(', '[', '{']));
            depth -= i32::from(self.rest().starts_with([')', ']', '}']));
            self.read_token()?;
        }

        Err(format!(
            "a Jinja tag exceeds the limit of {TOKENS_MAX} tokens; load large data with import_yaml"
        ))
    }

    fn read_token(&mut self) -> std::result::Result<(), &'static str> {
        let rest = self.rest();
        let first = rest.chars().next();
        match first.ok_or("unclosed Jinja tag; check its brackets and its closing `%}` or `}}`")? {
            quote @ ('\'' | '"') => {
                let mut is_escaped = false;
                let length = rest[1..].find(|c| {
                    let is_end = c == quote && !is_escaped;
                    is_escaped = c == '\\' && !is_escaped;
                    is_end
                });
                let length =
                    length.ok_or("unclosed string in a Jinja tag; add the closing quote")?;

                self.skip(1);
                self.take(TokenKind::String, length);
                self.skip(1);
            }
            '0'..='9' => {
                // `a.0.1` has two subscripts, and no fraction.
                let is_index = self.source[..self.offset].ends_with('.');
                self.take(TokenKind::Number, rest.len() - after_number(rest, is_index).len());
            }
            first if first.is_alphabetic() || first == '_' => {
                let length = rest.find(|c: char| !c.is_alphanumeric() && c != '_');
                self.take(TokenKind::Name, length.unwrap_or(rest.len()));
            }
            first => {
                let is_pair =
                    matches!(rest.get(..2), Some("**" | "//" | "==" | "!=" | "<=" | ">="));
                self.take(TokenKind::Sign, if is_pair { 2 } else { first.len_utf8() });
            }
        }
        Ok(())
    }
}

fn is_blank(character: char) -> bool {
    character.is_whitespace() && character != '\n'
}

/// Returns the rest of `text` if it begins with the delimiter `close`, such as `%}`, or with `-%}`
/// or `+%}`. Returns `None` otherwise.
///
/// `-%}` also removes all whitespace after it. A plain `%}` removes one line break if `trims` is
/// set.
fn after_delimiter<'a>(text: &'a str, close: &str, trims: bool) -> Option<&'a str> {
    let after_sign = |sign: char| text.strip_prefix(sign)?.strip_prefix(close);
    after_sign('+').or_else(|| after_sign('-').map(str::trim_start)).or_else(|| {
        let after = text.strip_prefix(close)?;
        Some(after.strip_prefix('\n').filter(|_| trims).unwrap_or(after))
    })
}

/// Returns the text after a tag that consists only of `keyword`, such as `{% raw %}`, or `None` for
/// any other tag. `inside` is the source after the opening delimiter.
fn after_keyword<'a>(inside: &'a str, keyword: &str, close: &str, trims: bool) -> Option<&'a str> {
    after_delimiter(inside.trim_start().strip_prefix(keyword)?.trim_start(), close, trims)
}

/// Returns the text after the blank lines at the start of `text`, if its first line is blank.
fn after_line(text: &str) -> Option<&str> {
    let Some(length) = text.find(|c: char| !c.is_whitespace()) else { return Some("") };
    text[..length].rfind('\n').map(|end| &text[end + 1..])
}

/// Returns the text after the number at the start of `text`. With `is_index`, the number is a
/// subscript, like the `0` in `a.0.1`, and so has no fraction or exponent.
fn after_number(text: &str, is_index: bool) -> &str {
    fn after_digits(text: &str) -> Option<&str> {
        let rest = text.strip_prefix(|c: char| c.is_ascii_digit())?;
        Some(rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == '_'))
    }

    if let Some("0x" | "0X" | "0o" | "0O" | "0b" | "0B") = text.get(..2) {
        return text[2..].trim_start_matches(|c: char| c.is_ascii_hexdigit() || c == '_');
    }
    let rest = after_digits(text).unwrap_or(text);
    if is_index {
        return rest;
    }

    let rest = rest.strip_prefix('.').and_then(after_digits).unwrap_or(rest);
    let exponent = rest.strip_prefix(['e', 'E']);
    let digits = exponent.map(|exponent| exponent.strip_prefix(['+', '-']).unwrap_or(exponent));
    digits.and_then(after_digits).unwrap_or(rest)
}
