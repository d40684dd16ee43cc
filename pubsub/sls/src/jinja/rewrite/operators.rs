//! Inserts the hooks around the operators that can assemble a string: `~`, `+` and `*`.
//!
//! ```text
//!   'a' ~ x + y    becomes    ('a' ~ (x)|TEXT_OPERAND + (y)|OPERAND)|RESTORE
//! ```
//!
//! The operators themselves stay in place, so minijinja still decides their precedence. The hooks
//! change nothing but foreign values.

use super::{OPERAND, RESTORE, TEXT_OPERAND, Token, TokenKind, nesting};
use std::ops::Range;

/// The operators that bind less tightly than all other arithmetic.
const ADDITIVE: [&str; 3] = ["+", "-", "~"];
const MULTIPLICATIVE: [&str; 5] = ["*", "/", "//", "**", "%"];

/// The words that separate expressions.
const KEYWORDS: [&str; 8] = ["in", "not", "and", "or", "if", "else", "is", "as"];

/// The tokens of one tag, with the index of the bracket that closes each opening one.
struct Expressions<'a> {
    tokens: &'a [Token<'a>],
    closers: Vec<usize>,
}

/// Returns `tokens` with the hooks. The first expression begins at the index `first`.
pub(super) fn with_hooks<'a>(tokens: &[Token<'a>], first: usize) -> Vec<Token<'a>> {
    let is_hooked = |token: &Token| ["~", "+", "*"].contains(&token.text);
    if !tokens.iter().any(is_hooked) {
        return tokens.to_vec();
    }

    // For each token, collect the brackets that open before it and the hooks that follow it.
    let expressions = Expressions::new(tokens);
    let mut opening = vec![0; tokens.len()];
    let mut hooks: Vec<Vec<&'static str>> = vec![Vec::new(); tokens.len()];
    for start in (first..tokens.len()).filter(|at| *at == first || expressions.begins_at(*at)) {
        let operands = expressions.operands(start);
        let later = operands.get(1..).unwrap_or_default();
        if !later.iter().any(|operand| is_hooked(&tokens[operand.start - 1])) {
            continue;
        }

        let end = later.last().map_or(start, |last| last.end);
        for operand in &operands {
            let before = (operand.start > start).then(|| tokens[operand.start - 1].text);
            let after = (operand.end < end).then(|| tokens[operand.end].text);
            let neighbours = || before.into_iter().chain(after);
            let is_text = neighbours().any(|operator| operator == "~")
                && neighbours().all(|operator| ADDITIVE.contains(&operator));

            let is_literal = operand.len() == 1 && tokens[operand.start].kind != TokenKind::Name;
            if !is_literal {
                opening[operand.start] += 1;
                hooks[operand.end - 1].push(if is_text { TEXT_OPERAND } else { OPERAND });
            }
        }
        opening[start] += 1;
        hooks[end - 1].push(RESTORE);
    }

    let mut hooked = Vec::new();
    for ((token, count), hooks) in tokens.iter().zip(opening).zip(hooks) {
        hooked.extend(std::iter::repeat_n(Token { space: " ", ..Token::helper("(") }, count));
        hooked.push(*token);
        hooked.extend(hooks.into_iter().flat_map(|hook| [")", "|", hook].map(Token::helper)));
    }

    // A word that directly followed a bracket or a quote must not join the name of a hook.
    for index in 1..hooked.len() {
        if hooked[index].space.is_empty() && hooked[index - 1].text.starts_with("__") {
            hooked[index].space = " ";
        }
    }
    hooked
}

impl<'a> Expressions<'a> {
    fn new(tokens: &'a [Token<'a>]) -> Self {
        let mut closers = vec![tokens.len(); tokens.len()];
        let mut open = Vec::new();
        for (index, token) in tokens.iter().enumerate() {
            if nesting(token) > 0 {
                open.push(index);
            } else if nesting(token) < 0
                && let Some(opener) = open.pop()
            {
                closers[opener] = index;
            }
        }
        Self { tokens, closers }
    }

    /// Returns whether an expression of arithmetic can begin at `index`, which is not 0.
    fn begins_at(&self, index: usize) -> bool {
        let text_before = |distance| index.checked_sub(distance).map(|at| self.tokens[at].text);
        match text_before(1).unwrap_or_default() {
            "(" | "[" | "{" | "," | ":" | "=" | "==" | "!=" | "<" | ">" | "<=" | ">=" => true,
            // The name of a test follows.
            "is" => false,
            word => KEYWORDS.contains(&word) && !matches!(text_before(2), Some("." | "is")),
        }
    }

    /// Returns the operands of the arithmetic that begins at `start`.
    ///
    /// `%` may become a filter, so a product that is beside one counts as a single operand.
    fn operands(&self, start: usize) -> Vec<Range<usize>> {
        let mut operands: Vec<Range<usize>> = Vec::new();
        let mut next = start;
        while let Some(end) = self.end_of_operand(next) {
            operands.push(next..end);
            if !ADDITIVE.contains(&self.text(end)) && !MULTIPLICATIVE.contains(&self.text(end)) {
                break;
            }
            next = end + 1;
        }

        if operands.iter().any(|operand| self.text(operand.end) == "%") {
            operands.dedup_by(|next, product| {
                let is_factor = MULTIPLICATIVE.contains(&self.text(product.end));
                if is_factor {
                    product.end = next.end;
                }
                is_factor
            });
        }
        operands
    }

    /// Returns the index after the operand at `start`, with its signs, attributes, subscripts,
    /// calls, filters and tests. Returns `None` if there is no complete operand.
    fn end_of_operand(&self, mut start: usize) -> Option<usize> {
        while ["+", "-"].contains(&self.text(start)) {
            start += 1;
        }

        let mut end = self.end_of_atom(start)?;
        loop {
            end = match self.text(end) {
                "." | "|" => end + 2,
                "(" | "[" => self.closers[end] + 1,
                "is" => {
                    let after_name = end + 2 + usize::from(self.text(end + 1) == "not");
                    self.end_of_atom(after_name).unwrap_or(after_name)
                }
                _ => return (end <= self.tokens.len()).then_some(end),
            };
        }
    }

    /// Returns the index after the name, literal or brackets at `start`, if there is one.
    fn end_of_atom(&self, start: usize) -> Option<usize> {
        let token = self.tokens.get(start)?;
        let is_string = |token: &&Token| token.kind == TokenKind::StringLiteral;
        match token.kind {
            TokenKind::Name if KEYWORDS.contains(&token.text) => None,
            TokenKind::Name | TokenKind::Number => Some(start + 1),
            TokenKind::StringLiteral => {
                Some(start + self.tokens[start..].iter().take_while(is_string).count())
            }
            TokenKind::Punctuation => (nesting(token) > 0).then(|| self.closers[start] + 1),
        }
    }

    /// Returns the text of the token at `index`, or an empty string after the last one.
    fn text(&self, index: usize) -> &'a str {
        self.tokens.get(index).map_or("", |token| token.text)
    }
}
