//! A recursive-descent parser for compound targets, which are terms joined by `and`, `or`, `not`
//! and parentheses.
//!
//! ```text
//!   or   := and { "or" and }
//!   and  := not { "and" not | "not" … }        "a not b" means "a and not b", as in Salt
//!   not  := [ "not" ] term
//!   term := "(" or ")" | glob | "E@" regex | "L@" id,id | "S@" subnet | "N@" group
//!         | ( "G" | "P" | "I" | "J" ) [ delimiter ] "@" key:pattern
//! ```
//!
//! Words are separated by whitespace. Salt reads a parenthesis that touches a word as part of a
//! glob, and `not not` as a target that matches no minion. Both are errors here. Node groups are
//! expanded before parsing. Only parentheses cause recursion, which is limited to
//! [`TARGET_DEPTH_MAX`] levels.

use super::nodegroup::group_name;
use super::{Compiler, DEFAULT_DELIMITER, Node, TargetError, TargetKind, truncate_for_message};
use crate::limits::TARGET_DEPTH_MAX;
use std::collections::BTreeSet;

/// Parses a compound target into a tree of nodes. Fails on a syntax error or if the compiler's
/// budget runs out.
pub(super) fn parse(text: &str, compiler: Compiler<'_>) -> Result<Node, TargetError> {
    parse_words(&split_words(text), compiler)
}

/// Parses the node group `name` into a tree of nodes. Fails if the group is unknown or invalid.
pub(super) fn parse_nodegroup(name: &str, compiler: Compiler<'_>) -> Result<Node, TargetError> {
    parse_words(&[Word { text: &format!("N@{name}"), position: 1 }], compiler)
}

fn parse_words(written: &[Word<'_>], mut compiler: Compiler<'_>) -> Result<Node, TargetError> {
    compiler.budget.charge_memory(4 * size_of_val(written))?;

    // Replace each node group with its words, which all get the position of the group's name.
    let mut groups = Vec::new();
    for name in written.iter().filter_map(|word| group_name(word.text)) {
        groups.push(compiler.expand_nodegroup(name)?);
    }
    let mut groups = groups.iter();
    let mut words = Vec::new();
    for word in written {
        match group_name(word.text).and_then(|_| groups.next()) {
            Some(group) => {
                words.extend(group.iter().map(|text| Word { text, position: word.position }))
            }
            None => words.push(*word),
        }
    }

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

/// Splits a compound target into words at whitespace.
fn split_words(text: &str) -> Vec<Word<'_>> {
    let mut words = Vec::new();
    let mut position = 1;
    for piece in text.split_inclusive(char::is_whitespace) {
        let text = piece.trim_end();
        if !text.is_empty() {
            words.push(Word { text, position });
        }
        position += piece.chars().count();
    }
    words
}

/// Returns whether `word` begins with a `(`, or ends with a `)` that is neither escaped nor opened
/// in the same word.
fn touches_parenthesis(word: &str) -> bool {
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
    word.starts_with('(') || body.len() + open + usize::from(escaped) < word.len()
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
const OPERAND: &str = "a glob, a term such as G@os:Debian, or '('";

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

    /// Parses a term with an optional `not` before it.
    fn parse_not(&mut self) -> Result<Node, TargetError> {
        let negated = self.take_if("not");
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
            ")" | "and" | "or" | "not" => Err(word.unexpected(OPERAND)),
            text if touches_parenthesis(text) => {
                Err(word.unexpected("a space on both sides of each parenthesis"))
            }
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

/// Compiles a word that is neither an operator nor a parenthesis. The word is either a glob, or a
/// matcher's letter, an optional delimiter, `@` and a pattern.
fn compile_operand(word: Word<'_>, compiler: &mut Compiler<'_>) -> Result<Node, TargetError> {
    let Word { text, position } = word;
    let Some((prefix, body)) = split_prefix(text) else { return compiler.glob(text, position) };

    let mut chars = prefix.chars();
    let engine = chars.next().unwrap_or_default();
    let delimiter = chars.as_str();
    let unsupported = |meaning| TargetError::Unsupported {
        word: truncate_for_message(text),
        position,
        engine,
        meaning,
    };

    let kind = match (engine, delimiter.chars().count()) {
        ('G', 0 | 1) => TargetKind::Grain,
        ('P', 0 | 1) => TargetKind::GrainRegex,
        ('I', 0 | 1) => TargetKind::Pillar,
        ('J', 0 | 1) => TargetKind::PillarRegex,
        ('E', 0) => TargetKind::Regex,
        ('L', 0) => TargetKind::List,
        ('S', 0) => TargetKind::Subnet,
        ('N', 0) => TargetKind::NodeGroup,
        ('R', 0) => return Err(unsupported("range")),
        ('T' | 'M', 0) => return Err(unsupported("resource")),
        _ => {
            let word = truncate_for_message(text);
            let prefix = truncate_for_message(prefix);
            return Err(TargetError::NoSuchEngine { word, position, prefix });
        }
    };
    if body.is_empty() {
        return Err(word.unexpected("a pattern directly after the '@'"));
    }

    let delimiter = if delimiter.is_empty() { DEFAULT_DELIMITER } else { delimiter };
    compiler.term(kind, body, delimiter, position + prefix.chars().count() + 1)
}

/// Splits a term into the text before and after its `@`. Returns `None` for a glob.
fn split_prefix(word: &str) -> Option<(&str, &str)> {
    // The delimiter may itself be an `@`.
    if let [b'G' | b'P' | b'I' | b'J', b'@', b'@', _, ..] = word.as_bytes() {
        return Some((&word[..2], &word[3..]));
    }
    word.split_once('@').filter(|(prefix, _)| !prefix.is_empty())
}
