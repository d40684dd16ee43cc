//! Decides how a regular expression that was written for Python is matched.
//!
//! Most expressions run on the automaton of [`super::regex`], whose steps can be counted. Those
//! that it cannot parse, such as look-around and back-references, run on a backtracking engine.
//! That engine's memory cannot be budgeted, so only the targets of a state or pillar tree may use
//! it. Syntax that has another meaning in Python is rejected.

use super::budget::{Budget, OverBudget};
use super::regex::Regex;
use super::regex_cost::Subject;
use super::{TargetError, truncate_for_message};
use regex_syntax::ast::{self, AssertionKind, Ast, ClassSetBinaryOp, ClassSetItem, ErrorKind};

/// The backtracking limits for the first and the second attempt to match. The engine does not
/// report how often it backtracked, so each attempt is charged its full limit.
const BACKTRACK_LIMITS: [usize; 2] = [1_000, 1_000_000];

/// The work charged to a request's [`Budget`] for compiling an expression for the backtracking
/// engine, in steps.
const COMPILE_STEPS: u64 = 5_000;

/// A compiled regular expression that matches like Python's `re.match`.
#[derive(Debug, Clone)]
pub(super) enum PythonRegex {
    Automaton(Regex),
    /// The expression, compiled with each of [`BACKTRACK_LIMITS`].
    Backtracking(Vec<fancy_regex::Regex>),
}

/// The reason why a regular expression was not compiled.
pub(super) enum RegexError {
    /// Python rejects the expression too.
    Malformed(TargetError),
    /// The expression is too expensive, or Python may give it a meaning.
    Unsupported(TargetError),
}

impl From<RegexError> for TargetError {
    fn from(error: RegexError) -> Self {
        match error {
            RegexError::Malformed(error) | RegexError::Unsupported(error) => error,
        }
    }
}

impl PythonRegex {
    /// Compiles `pattern`, which begins at `position` in its target. `may_backtrack` allows the
    /// backtracking engine.
    pub(super) fn new(
        pattern: &str,
        position: usize,
        subject: Subject,
        may_backtrack: bool,
        budget: &mut Budget,
    ) -> Result<Self, RegexError> {
        let invalid = |cause: String| {
            let expression = truncate_for_message(pattern);
            RegexError::Unsupported(TargetError::Regex { expression, position, cause })
        };

        // The pattern is parsed a second time only after the budget has allowed the first.
        let compiled = match Regex::new(pattern, position, subject, budget) {
            Err(error @ TargetError::TooExpensive(_)) => {
                return Err(RegexError::Unsupported(error));
            }
            compiled => compiled,
        };
        let parsed = ast::parse::Parser::new().parse(pattern);

        match (compiled, parsed) {
            (Ok(regex), Ok(ast)) => match ast::visit(&ast, ForeignSyntax) {
                Ok(()) => Ok(Self::Automaton(regex)),
                Err(syntax) => Err(invalid(format!(
                    "{syntax} would have another meaning in Salt; write the expression without it"
                ))),
            },
            (Err(error), Err(syntax)) if is_malformed_in_python(syntax.kind()) => {
                Err(RegexError::Malformed(error))
            }
            (Err(_), Err(_)) if may_backtrack => {
                budget.spend(COMPILE_STEPS).map_err(|over| RegexError::Unsupported(over.into()))?;
                let anchored = format!(r"\A(?:{pattern})");
                let mut regexes = Vec::new();
                for limit in BACKTRACK_LIMITS {
                    let regex =
                        fancy_regex::RegexBuilder::new(&anchored).backtrack_limit(limit).build();
                    regexes.push(regex.map_err(|error| invalid(error.to_string()))?);
                }
                Ok(Self::Backtracking(regexes))
            }
            (Err(error), _) => Err(RegexError::Unsupported(error)),
            (Ok(_), Err(syntax)) => Err(invalid(syntax.kind().to_string())),
        }
    }

    /// Returns whether a match begins at the start of `text`. Fails if `budget` runs out.
    pub(super) fn matches(&self, text: &str, budget: &mut Budget) -> Result<bool, OverBudget> {
        let regexes = match self {
            Self::Automaton(regex) => return regex.matches(text, budget),
            Self::Backtracking(regexes) => regexes,
        };

        for (regex, limit) in regexes.iter().zip(BACKTRACK_LIMITS) {
            budget.spend(COMPILE_STEPS + (limit + text.len()) as u64)?;
            if let Ok(matched) = regex.is_match(text) {
                return Ok(matched);
            }
        }
        Err(OverBudget::Steps(BACKTRACK_LIMITS[1] as u64))
    }
}

fn is_malformed_in_python(kind: &ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::GroupUnclosed
            | ErrorKind::GroupUnopened
            | ErrorKind::ClassUnclosed
            | ErrorKind::RepetitionMissing
    )
}

/// A search for syntax that Python lacks or reads differently. Its error describes that syntax.
struct ForeignSyntax;

#[expect(clippy::wildcard_enum_match_arm, reason = "all other syntax is the same in Python")]
impl ast::Visitor for ForeignSyntax {
    type Output = ();
    type Err = &'static str;

    fn finish(self) -> Result<(), Self::Err> {
        Ok(())
    }

    fn visit_pre(&mut self, ast: &Ast) -> Result<(), Self::Err> {
        match ast {
            Ast::ClassUnicode(_) => Err("a Unicode class"),
            Ast::Repetition(repetition)
                if matches!(*repetition.ast, Ast::Repetition(_) | Ast::Assertion(_)) =>
            {
                Err("a quantifier after a quantifier or an anchor")
            }
            Ast::Assertion(assertion) => match assertion.kind {
                AssertionKind::StartLine
                | AssertionKind::EndLine
                | AssertionKind::StartText
                | AssertionKind::WordBoundary
                | AssertionKind::NotWordBoundary => Ok(()),
                _ => Err(r"an anchor such as \z or \<"),
            },
            _ => Ok(()),
        }
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Self::Err> {
        match item {
            ClassSetItem::Ascii(_) | ClassSetItem::Bracketed(_) | ClassSetItem::Unicode(_) => {
                Err("a class inside a class")
            }
            _ => Ok(()),
        }
    }

    fn visit_class_set_binary_op_pre(&mut self, _: &ClassSetBinaryOp) -> Result<(), Self::Err> {
        Err("an operation on classes")
    }
}
