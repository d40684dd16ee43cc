//! Regular expressions in targets, compiled and matched within a [`Budget`].
//!
//! `regex-automata` compiles an expression to a Thompson NFA. That crate's engines cannot count
//! their steps or be interrupted, so this module simulates the NFA itself. Like Python's
//! `re.match`, it only tests whether a match begins at the start of the text.

use super::budget::{Budget, OverBudget};
use super::regex_cost::{self, ParseError, Subject};
use super::{TargetError, truncate_for_message};
use regex_automata::nfa::thompson::{self, NFA, State, WhichCaptures};
use regex_automata::util::look::Look;
use regex_automata::util::primitives::StateID;
use regex_syntax::ast::ErrorKind;
use regex_syntax::hir::translate::TranslatorBuilder;

/// The size limit of the NFA of one regular expression, in bytes.
const NFA_BYTES_MAX: usize = 1 << 20;

/// The work charged to a request's [`Budget`] for visiting one NFA state, in steps (about one
/// character comparison each).
const STATE_STEPS: u64 = 2;

/// A compiled regular expression.
#[derive(Debug, Clone)]
pub(super) struct Regex(NFA);

impl Regex {
    /// Compiles `pattern` for matching against the given kind of `subject`. `position` is where the
    /// pattern begins in its target, for error messages.
    ///
    /// Fails if the pattern is invalid or too expensive for `budget`.
    pub(super) fn new(
        pattern: &str,
        position: usize,
        subject: Subject,
        budget: &mut Budget,
    ) -> Result<Self, TargetError> {
        let invalid = |cause: String| TargetError::Regex {
            expression: truncate_for_message(pattern),
            position,
            cause,
        };

        // Parse the pattern, and charge the estimated cost before compiling it.
        let parsed = regex_cost::parse(pattern, subject, budget).map_err(|error| match error {
            ParseError::Syntax(error) => invalid(describe_syntax_error(error.kind())),
            ParseError::Cost(over) => over.into(),
        })?;

        // Translate the syntax tree, and compile the result to an NFA.
        let hir = TranslatorBuilder::new()
            .unicode(parsed.unicode)
            .utf8(parsed.unicode)
            .case_insensitive(subject == Subject::Value)
            .build()
            .translate(pattern, &parsed.ast)
            .map_err(|error| invalid(error.kind().to_string()))?;

        let config = thompson::Config::new()
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(NFA_BYTES_MAX));
        let nfa =
            thompson::Compiler::new().configure(config).build_from_hir(&hir).map_err(|error| {
                match error.size_limit() {
                    Some(limit) => OverBudget::Memory(limit).into(),
                    None => invalid(error.to_string()),
                }
            })?;

        // The reported size leaves out the spare capacity of the vector of states.
        budget.charge_memory(2 * nfa.memory_usage())?;
        Ok(Self(nfa))
    }

    /// Returns whether a match begins at the start of `text`. Fails if `budget` runs out.
    pub(super) fn matches(&self, text: &str, budget: &mut Budget) -> Result<bool, OverBudget> {
        let nfa = &self.0;
        let text = text.as_bytes();

        // Simulate the NFA one byte at a time. `pending` holds the states to visit at the current
        // offset, and `following` those for the next offset. `visited_at` records the last offset
        // at which each state was visited, so that none is visited twice per byte.
        budget.spend(16 + nfa.states().len() as u64 / 16)?;
        let mut visited_at = vec![usize::MAX; nfa.states().len()];
        let mut pending: Vec<StateID> = vec![nfa.start_anchored()];
        let mut following: Vec<StateID> = Vec::new();

        for at in 0..=text.len() {
            while let Some(id) = pending.pop() {
                budget.spend(STATE_STEPS)?;
                if std::mem::replace(&mut visited_at[id.as_usize()], at) == at {
                    continue;
                }

                match nfa.state(id) {
                    State::ByteRange { trans } => {
                        if trans.matches(text, at) {
                            following.push(trans.next);
                        }
                    }
                    State::Sparse(sparse) => {
                        budget.spend(sparse.transitions.len() as u64 / 4)?;
                        following.extend(sparse.matches(text, at));
                    }
                    State::Dense(dense) => following.extend(dense.matches(text, at)),
                    State::Look { look, next } => {
                        // In Python, `$` also matches before a final line break.
                        let is_before_last_newline = *look == Look::End && text[at..] == *b"\n";
                        if is_before_last_newline || nfa.look_matcher().matches(*look, text, at) {
                            pending.push(*next);
                        }
                    }
                    State::Union { alternates } => {
                        budget.spend(alternates.len() as u64 / 4)?;
                        pending.extend_from_slice(alternates);
                    }
                    State::BinaryUnion { alt1, alt2 } => pending.extend([*alt1, *alt2]),
                    State::Capture { next, .. } => pending.push(*next),
                    State::Fail => {}
                    State::Match { .. } => return Ok(true),
                }
            }

            if following.is_empty() {
                break;
            }

            std::mem::swap(&mut pending, &mut following);
        }

        Ok(false)
    }
}

/// Describes a syntax error. For features that Python has and this engine lacks, it also suggests
/// an alternative.
fn describe_syntax_error(kind: &ErrorKind) -> String {
    if *kind == ErrorKind::UnsupportedLookAround {
        "look-ahead and look-behind are not supported; use -C with 'not' instead".into()
    } else if *kind == ErrorKind::UnsupportedBackreference {
        "back-references are not supported; list the alternatives explicitly".into()
    } else {
        kind.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A proptest generator for short strings of regex syntax, which need not be valid.
    const PATTERN: &str = r"(a|b|A|ä|-|\.|\\w|\\W|\\d|\\b|\\pL|\[a-c\]|\[\^a\]|\^|\$|\(|\)|\(\?i\)|\||\*|\+|\?|\{2\}|\{0,2\}){1,8}";

    /// Asserts that this module and the `regex` crate agree on whether `pattern` is valid, and on
    /// whether it matches at the start of `text`.
    fn agrees_with_the_regex_crate(pattern: &str, text: &str, subject: Subject) {
        let ours = Regex::new(pattern, 1, subject, &mut Budget::full());
        let theirs =
            ::regex::RegexBuilder::new(pattern).case_insensitive(subject == Subject::Value).build();
        assert_eq!(ours.is_ok(), theirs.is_ok(), "{pattern}: {ours:?}");

        if let (Ok(ours), Ok(theirs)) = (ours, theirs) {
            let expected = theirs.find(text).is_some_and(|found| found.start() == 0);
            assert_eq!(
                ours.matches(text, &mut Budget::full()),
                Ok(expected),
                "{pattern} on {text}"
            );
        }
    }

    proptest! {
        #[test]
        fn ids_match_as_with_the_regex_crate(pattern in PATTERN, id in "[abc1.-]{1,4}") {
            agrees_with_the_regex_crate(&pattern, &id, Subject::Id);
        }

        #[test]
        fn values_match_as_with_the_regex_crate(pattern in PATTERN, value in "[abä1 -]{0,4}") {
            agrees_with_the_regex_crate(&pattern, &value, Subject::Value);
        }
    }
}
