//! Estimates from its syntax tree what a regular expression will cost, before it is compiled.
//!
//! The size limit of the regex crates covers only the finished automaton. Much can happen before it
//! applies: every `\w` becomes a table of several kilobytes, ignoring case walks through every
//! character of a class, and a counted repetition compiles its body again and again. The estimate
//! depends only on the text of the expression, so it is the same on every replica.

use super::budget::{Budget, OverBudget};
use regex_syntax::ast::{
    self, Ast, ClassSet, ClassSetItem, Flag, Flags, RepetitionKind, RepetitionRange,
};

/// How deep groups, repetitions and classes may nest. The estimate and the compiler recurse.
const NESTING_MAX: u32 = 64;

/// Peak memory of the parser for one byte of the expression, in bytes.
const SYNTAX_BYTES: usize = 384;

/// Steps to parse and translate one byte of the expression.
const SYNTAX_STEPS: u64 = 64;

/// Steps to set up the compiler.
const SETUP_STEPS: u64 = 1_000;

/// Steps to compile one node after repetitions are expanded.
const NODE_STEPS: u64 = 16;

/// The most ranges in a Unicode table such as `\w`, and the memory that they may take while classes
/// are combined.
const TABLE_RANGES: u64 = 1_000;
const TABLE_BYTES: usize = 32 << 10;

/// Steps to compile one Unicode table into an automaton over UTF-8.
const TABLE_STEPS: u64 = 40_000;

/// Steps to add the other case to a class that may span all 1.1 million characters.
const FOLD_STEPS: u64 = 2_000_000;

/// Why an expression was not parsed.
pub(crate) enum ParseError {
    Syntax(Box<ast::Error>),
    Cost(OverBudget),
}

/// A parsed expression whose compilation is paid for.
pub(crate) struct Parsed {
    pub ast: Ast,
    /// Whether it has to be compiled with Unicode classes.
    pub unicode: bool,
    /// Its nodes after repetitions are expanded. Matching takes at most this many steps for each
    /// byte of the text.
    pub nodes: u64,
}

/// The text that an expression will be matched against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    /// A minion id. Ids are ASCII, so `\w` needs no Unicode table.
    Id,
    /// A value of the pillar, in which case is ignored.
    Value,
    /// An argument of a function.
    Argument,
}

/// Parses `pattern` and spends the steps that compiling it will take. Checks that its temporary
/// memory fits the budget.
pub(crate) fn parse(
    pattern: &str,
    subject: Subject,
    budget: &mut Budget,
) -> Result<Parsed, ParseError> {
    let syntax_bytes = pattern.len().saturating_mul(SYNTAX_BYTES);
    budget.check_room(syntax_bytes).map_err(ParseError::Cost)?;
    budget.spend(SETUP_STEPS + pattern.len() as u64 * SYNTAX_STEPS).map_err(ParseError::Cost)?;

    let mut parser = ast::parse::ParserBuilder::new().nest_limit(NESTING_MAX).build();
    let ast = parser.parse(pattern).map_err(|error| ParseError::Syntax(Box::new(error)))?;

    let mut survey = Survey {
        unicode: subject != Subject::Id,
        ignores_case: subject == Subject::Value,
        ..Survey::default()
    };
    survey.visit(&ast, 1);

    let table_bytes = if survey.unicode { survey.tables * TABLE_BYTES } else { 0 };
    budget.check_room(syntax_bytes + table_bytes).map_err(ParseError::Cost)?;
    budget.spend(survey.steps()).map_err(ParseError::Cost)?;
    Ok(Parsed { ast, unicode: survey.unicode, nodes: survey.nodes })
}

/// Counts of the expensive parts of an expression. A flag counts for all of it, wherever it is set.
#[derive(Default)]
struct Survey {
    unicode: bool,
    ignores_case: bool,
    /// Nodes after repetitions are expanded.
    nodes: u64,
    /// Unicode tables as they are written, and after repetitions are expanded.
    tables: usize,
    expanded_tables: u64,
    /// Classes that may reach beyond ASCII when their case is folded.
    folds: u64,
    /// Ranges in the current bracketed class. Each new member is sorted into them.
    ranges: u64,
    sorting_steps: u64,
}

impl Survey {
    fn steps(&self) -> u64 {
        let mut steps = self.nodes.saturating_mul(NODE_STEPS).saturating_add(self.sorting_steps);
        if self.unicode {
            steps = steps.saturating_add(self.expanded_tables.saturating_mul(TABLE_STEPS));
        }
        if self.unicode && self.ignores_case {
            steps = steps.saturating_add(self.folds * FOLD_STEPS);
        }
        steps
    }

    /// Counts `ast`, which enclosing repetitions will copy `copies` times.
    fn visit(&mut self, ast: &Ast, copies: u64) {
        self.nodes = self.nodes.saturating_add(copies);
        match ast {
            Ast::Empty(_) | Ast::Assertion(_) => {}
            // In UTF-8, "any character" is about ten states.
            Ast::Dot(_) => self.nodes = self.nodes.saturating_add(copies.saturating_mul(10)),
            Ast::Literal(literal) => self.unicode |= !literal.c.is_ascii(),
            Ast::Flags(set) => self.note_flags(&set.flags),
            Ast::ClassPerl(_) => self.note_table(copies),
            Ast::ClassUnicode(_) => self.note_named_table(copies),
            Ast::ClassBracketed(class) => {
                self.ranges = 0;
                self.visit_bracket(&class.kind, copies);
            }
            Ast::Repetition(repetition) => {
                let times = match repetition.op.kind {
                    RepetitionKind::ZeroOrOne
                    | RepetitionKind::ZeroOrMore
                    | RepetitionKind::OneOrMore => 1,
                    RepetitionKind::Range(
                        RepetitionRange::Exactly(times)
                        | RepetitionRange::AtLeast(times)
                        | RepetitionRange::Bounded(_, times),
                    ) => times.max(1),
                };
                self.visit(&repetition.ast, copies.saturating_mul(times.into()));
            }
            Ast::Group(group) => {
                if let Some(flags) = group.flags() {
                    self.note_flags(flags);
                }
                self.visit(&group.ast, copies);
            }
            Ast::Alternation(alternation) => {
                alternation.asts.iter().for_each(|ast| self.visit(ast, copies))
            }
            Ast::Concat(concat) => concat.asts.iter().for_each(|ast| self.visit(ast, copies)),
        }
    }

    /// Counts a class whose case is folded as a unit. Returns whether it may reach beyond ASCII.
    fn visit_bracket(&mut self, set: &ClassSet, copies: u64) -> bool {
        let is_wide = match set {
            ClassSet::Item(item) => self.visit_member(item, copies),
            ClassSet::BinaryOp(op) => {
                self.visit_bracket(&op.lhs, copies) | self.visit_bracket(&op.rhs, copies)
            }
        };

        self.folds += u64::from(is_wide);
        is_wide
    }

    /// Counts a member of a bracketed class. Returns whether it may reach beyond ASCII.
    fn visit_member(&mut self, item: &ClassSetItem, copies: u64) -> bool {
        self.nodes = self.nodes.saturating_add(copies);
        self.ranges += 1;
        self.sorting_steps += self.ranges;

        match item {
            ClassSetItem::Empty(_) => false,
            ClassSetItem::Literal(literal) => {
                self.unicode |= !literal.c.is_ascii();
                false
            }
            ClassSetItem::Range(range) => {
                self.unicode |= !range.end.c.is_ascii();
                !range.end.c.is_ascii()
            }
            ClassSetItem::Ascii(class) => class.negated,
            ClassSetItem::Perl(_) => {
                self.note_table(copies);
                true
            }
            ClassSetItem::Unicode(_) => {
                self.note_named_table(copies);
                true
            }
            ClassSetItem::Bracketed(class) => {
                self.visit_bracket(&class.kind, copies) | class.negated
            }
            ClassSetItem::Union(union) => {
                let mut is_wide = false;
                for member in &union.items {
                    is_wide |= self.visit_member(member, copies);
                }
                is_wide
            }
        }
    }

    fn note_flags(&mut self, flags: &Flags) {
        self.unicode |= flags.flag_state(Flag::Unicode) == Some(true);
        self.ignores_case |= flags.flag_state(Flag::CaseInsensitive) == Some(true);
    }

    /// Counts `\d`, `\s`, `\w` or one of their negations.
    fn note_table(&mut self, copies: u64) {
        self.tables += 1;
        self.expanded_tables = self.expanded_tables.saturating_add(copies);
        self.ranges += TABLE_RANGES;
    }

    /// Counts `\p{…}`. Some properties, such as the age of a character, are put together from
    /// dozens of tables.
    fn note_named_table(&mut self, copies: u64) {
        self.note_table(copies);
        self.unicode = true;
        self.folds += 1;
        self.sorting_steps += 4 * TABLE_STEPS;
    }
}
