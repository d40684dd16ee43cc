//! A recursive-descent parser for compound targets, which are terms joined by `and`, `or`, `not`
//! and parentheses.
//!
//! ```text
//!   or   := and { "or" and }
//!   and  := not { "and" not | "not" … }        "a not b" means "a and not b", as in Salt
//!   not  := { "not" } term
//!   term := "(" or ")" | glob | "G@" grain:glob | "E@" regex | "L@" id,id
//!         | "I@" key:glob | "J@" key:regex
//! ```
//!
//! Words are separated by whitespace, but a parenthesis may also touch a word. An opening
//! parenthesis at the start of a word is split off. So is a closing one at its end, unless the same
//! word opened it. This makes `(E@web-(a|b) or db*)` parse as intended. Only parentheses cause
//! recursion, which is limited to [`TARGET_DEPTH_MAX`] levels.

use super::{Compiler, Node, TargetError, truncate_for_message};
use crate::limits::TARGET_DEPTH_MAX;
use std::collections::BTreeSet;

/// Parses a compound target into a tree of nodes. Fails on a syntax error or if the compiler's
/// budget runs out.
pub(super) fn parse(text: &str, compiler: Compiler<'_>) -> Result<Node, TargetError> {
    let words = split_words(text);
    compiler.budget.charge_memory(words.capacity() * size_of::<Word<'_>>())?;

    let mut parser = Parser { words: &words, at: 0, open: Vec::new(), compiler };
    let node = parser.parse_or()?;
    match parser.peek() {
        None => Ok(node),
        Some(word) => Err(word.unexpected(
            "'and', 'or' or the end of the target; use ? to match a space inside a value",
        )),
    }
}

/// A token of a compound target, with its position in characters, counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Word<'a> {
    text: &'a str,
    position: usize,
}

impl Word<'_> {
    fn unexpected(&self, expected: &'static str) -> TargetError {
        TargetError::Unexpected {
            word: truncate_for_message(self.text),
            position: self.position,
            expected,
        }
    }
}

/// Splits a compound target into words at whitespace. Grouping parentheses become words of their
/// own. Each word has its position in `text`, in characters counted from 1.
fn split_words(text: &str) -> Vec<Word<'_>> {
    let mut tokens = Vec::new();
    let mut position = 1;
    for piece in text.split_inclusive(char::is_whitespace) {
        let mut word = piece.trim_end();
        let mut at = position;

        // Split off the opening parentheses at the start.
        while let Some(rest) = word.strip_prefix('(') {
            tokens.push(Word { text: "(", position: at });
            word = rest;
            at += 1;
        }

        let body = &word[..len_without_group_closers(word)];
        if !body.is_empty() {
            tokens.push(Word { text: body, position: at });
        }

        // Each remaining character is a closing parenthesis that ends a group.
        at += body.chars().count();
        for closing in word[body.len()..].split_inclusive(')') {
            tokens.push(Word { text: closing, position: at });
            at += closing.chars().count();
        }

        position += piece.chars().count();
    }

    tokens
}

/// Returns the length of `word` in bytes, without the trailing `)` characters that close a group. A
/// `)` that is escaped, or whose `(` is in the same word, belongs to the word.
fn len_without_group_closers(word: &str) -> usize {
    let body = word.trim_end_matches(')');
    let mut open = 0_usize;
    let mut escaped = false;
    for c in body.chars() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '(' => open += 1,
            ')' => open = open.saturating_sub(1),
            _ => {}
        }
    }
    (body.len() + open + usize::from(escaped)).min(word.len())
}

/// The state of parsing one compound target.
struct Parser<'a, 'b> {
    compiler: Compiler<'b>,
    words: &'a [Word<'a>],
    /// The index of the next word.
    at: usize,
    /// The positions of the parentheses that are currently open.
    open: Vec<usize>,
}

/// A description of the words that can begin an operand, for error messages.
const OPERAND: &str = "a glob, G@, E@, L@, I@, J@, 'not' or '('";

impl<'a> Parser<'a, '_> {
    fn peek(&self) -> Option<Word<'a>> {
        self.words.get(self.at).copied()
    }

    /// Consumes the next word if it equals `text`, and returns whether it did.
    fn take_if(&mut self, text: &str) -> bool {
        let found = self.peek().is_some_and(|word| word.text == text);
        self.at += usize::from(found);
        found
    }

    /// Parses one or more operands joined by `or`.
    fn parse_or(&mut self) -> Result<Node, TargetError> {
        let mut nodes = vec![self.parse_and()?];
        while self.take_if("or") {
            nodes.push(self.parse_and()?);
        }
        Ok(join_nodes(merge_ids(nodes), Node::Any))
    }

    /// Parses one or more operands joined by `and`. As in Salt, `a not b` means `a and not b`.
    fn parse_and(&mut self) -> Result<Node, TargetError> {
        let mut nodes = vec![self.parse_not()?];
        while self.take_if("and") || self.peek().is_some_and(|word| word.text == "not") {
            nodes.push(self.parse_not()?);
        }
        Ok(join_nodes(merge_excluded_ids(nodes), Node::All))
    }

    /// Parses a term with any number of `not`s before it.
    fn parse_not(&mut self) -> Result<Node, TargetError> {
        let mut negated = false;
        while self.take_if("not") {
            negated = !negated;
        }
        let node = self.parse_term()?;
        Ok(if negated { Node::Not(Box::new(node)) } else { node })
    }

    /// Parses a single term or a group in parentheses.
    fn parse_term(&mut self) -> Result<Node, TargetError> {
        let Some(word) = self.peek() else { return Err(self.unexpected_end(OPERAND)) };
        self.at += 1;

        // Charge for four nodes, because the vector that holds the node grows by doubling and is
        // copied once when ids are merged.
        self.compiler.budget.charge_memory(4 * size_of::<Node>())?;
        match word.text {
            "(" => self.parse_group(word.position),
            ")" | "and" | "or" => Err(word.unexpected(OPERAND)),
            _ => compile_operand(word, &mut self.compiler),
        }
    }

    /// Parses the rest of a group whose opening parenthesis is at `position`.
    fn parse_group(&mut self, position: usize) -> Result<Node, TargetError> {
        if self.open.len() == TARGET_DEPTH_MAX {
            return Err(TargetError::TooDeep { position });
        }

        self.open.push(position);
        let node = self.parse_or()?;
        match self.peek() {
            Some(word) if word.text == ")" => {
                self.at += 1;
                self.open.pop();
                Ok(node)
            }
            Some(word) => Err(word.unexpected("'and', 'or' or ')'")),
            None => Err(TargetError::Unclosed { position }),
        }
    }

    /// Returns the error for an expression that ends where `expected` should follow.
    fn unexpected_end(&self, expected: &'static str) -> TargetError {
        match self.words.last() {
            Some(last) => TargetError::Unfinished {
                word: truncate_for_message(last.text),
                position: last.position,
                expected,
            },
            None => TargetError::Empty,
        }
    }
}

/// Merges the literal ids among the operands of an `or` into one set, so that thousands of them
/// cost one lookup for each minion.
fn merge_ids(nodes: Vec<Node>) -> Vec<Node> {
    let mut ids = BTreeSet::new();
    let mut merged = Vec::new();
    for node in nodes {
        if let Node::Ids(more) = node { ids.extend(more) } else { merged.push(node) }
    }

    if !ids.is_empty() {
        merged.insert(0, Node::Ids(ids));
    }
    merged
}

/// Merges the negated literal ids among the operands of an `and`, as in `not a and not b`, into one
/// set. The set comes first, so that the grains of an excluded minion are never matched.
fn merge_excluded_ids(nodes: Vec<Node>) -> Vec<Node> {
    let mut ids = BTreeSet::new();
    let mut merged = Vec::new();
    for mut node in nodes {
        if let Node::Not(inner) = &mut node
            && let Node::Ids(more) = inner.as_mut()
        {
            ids.extend(std::mem::take(more));
        } else {
            merged.push(node);
        }
    }

    if !ids.is_empty() {
        merged.insert(0, Node::Not(Box::new(Node::Ids(ids))));
    }

    merged
}

/// Combines `nodes` with `join`, or returns the node itself if there is only one.
fn join_nodes(mut nodes: Vec<Node>, join: fn(Vec<Node>) -> Node) -> Node {
    match nodes.pop() {
        Some(node) if nodes.is_empty() => node,
        Some(node) => {
            nodes.push(node);
            join(nodes)
        }
        None => join(nodes),
    }
}

/// Compiles a word that is neither an operator nor a parenthesis. The word is either a glob or a
/// matcher's letter, `@` and a pattern.
fn compile_operand(word: Word<'_>, compiler: &mut Compiler<'_>) -> Result<Node, TargetError> {
    let Word { text, position } = word;
    let mut chars = text.chars();
    let (Some(engine), Some('@')) = (chars.next(), chars.next()) else {
        return compiler.glob(text, position);
    };

    let body = chars.as_str();
    if body.is_empty() && matches!(engine, 'G' | 'E' | 'L') {
        return Err(word.unexpected("a pattern directly after the '@'"));
    }

    let unsupported = |meaning| TargetError::Unsupported {
        word: truncate_for_message(text),
        position,
        engine,
        meaning,
    };

    // The pattern begins two characters into the word, after the letter and the `@`.
    match engine {
        'G' => compiler.grain(body, position + 2),
        'E' => compiler.regex(body, position + 2),
        'L' => compiler.list(body, position + 2),
        'P' => Err(unsupported("grain regular expression")),
        'I' => compiler.pillar(body, position + 2),
        'J' => compiler.pillar_regex(body, position + 2),
        'S' => Err(unsupported("subnet")),
        'N' => Err(unsupported("node group")),
        'R' => Err(unsupported("range")),
        _ => Err(TargetError::NoSuchEngine { word: truncate_for_message(text), position, engine }),
    }
}
