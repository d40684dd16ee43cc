//! Estimates the cost of a regular expression from its syntax tree, before it is compiled.
//!
//! The size limit of the regex crates covers only the finished automaton, and much work can happen
//! before it applies. Every `\w` becomes a table of several kilobytes. Case-insensitive matching
//! walks through every character of a class. A counted repetition compiles its body many times.
//!
//! The estimate depends only on the text of the expression, so it is the same on every replica.

use super::budget::{Budget, OverBudget};
use regex_syntax::ast::{
    self, Ast, ClassSet, ClassSetItem, Flag, Flags, RepetitionKind, RepetitionRange,
};

/// The maximum nesting depth of groups, repetitions and classes in a regular expression. It bounds
/// the recursion of the estimate and of the compiler.
const NESTING_MAX: u32 = 64;

/// The regex parser's peak memory per byte of the expression, in bytes.
const SYNTAX_BYTES: usize = 384;

/// The work charged to a request's [`Budget`] per byte of a regular expression for parsing and
/// translating it, in steps (about one character comparison each).
const SYNTAX_STEPS: u64 = 64;

/// The work charged to a request's [`Budget`] for setting up the regex compiler, in steps (about
/// one character comparison each).
const SETUP_STEPS: u64 = 1_000;

/// The work charged to a request's [`Budget`] for compiling one regex syntax node, in steps. Nodes
/// are counted after repetitions are expanded.
const NODE_STEPS: u64 = 16;

/// The maximum number of character ranges in a Unicode table such as `\w`.
const TABLE_RANGES: u64 = 1_000;
/// The memory that one Unicode table may take while classes are combined, in bytes.
const TABLE_BYTES: usize = 32 << 10;

/// The work charged to a request's [`Budget`] for compiling one Unicode class such as `\w` into an
/// automaton over UTF-8, in steps.
const TABLE_STEPS: u64 = 40_000;

/// The work charged to a request's [`Budget`] for case-folding a regex class that may span all 1.1
/// million Unicode characters, in steps.
const FOLD_STEPS: u64 = 2_000_000;

/// The reason why a regular expression was rejected before compilation.
pub(super) enum ParseError {
    Syntax(Box<ast::Error>),
    Cost(OverBudget),
}

/// A parsed regular expression whose compilation has already been charged to the budget.
pub(super) struct ParsedRegex {
    pub ast: Ast,
    /// Whether the expression must be compiled with Unicode classes.
    pub unicode: bool,
    /// The number of syntax nodes after repetitions are expanded. Matching takes at most this many
    /// steps for each byte of the text.
    pub nodes: u64,
}

/// The kind of text that a regular expression will be matched against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    /// A minion id. Ids are ASCII, so `\w` needs no Unicode table.
    Id,
    /// A pillar value, which is matched case-insensitively.
    Value,
    /// An argument of an execution function.
    Argument,
}

/// Parses the regular expression `pattern`, and charges `budget` for the steps that compiling it
/// will take.
///
/// Fails on a syntax error, or if the steps or the temporary memory exceed the budget.
pub(super) fn parse(
    pattern: &str,
    subject: Subject,
    budget: &mut Budget,
) -> Result<ParsedRegex, ParseError> {
    let syntax_bytes = pattern.len().saturating_mul(SYNTAX_BYTES);
    budget.check_memory(syntax_bytes).map_err(ParseError::Cost)?;
    budget.spend(SETUP_STEPS + pattern.len() as u64 * SYNTAX_STEPS).map_err(ParseError::Cost)?;

    let mut parser = ast::parse::ParserBuilder::new().nest_limit(NESTING_MAX).build();
    let ast = parser.parse(pattern).map_err(|error| ParseError::Syntax(Box::new(error)))?;

    let mut estimate = CostEstimate {
        unicode: subject != Subject::Id,
        ignores_case: subject == Subject::Value,
        ..CostEstimate::default()
    };
    estimate.visit(&ast, 1);

    let table_bytes = if estimate.unicode { estimate.tables * TABLE_BYTES } else { 0 };
    budget.check_memory(syntax_bytes + table_bytes).map_err(ParseError::Cost)?;
    budget.spend(estimate.steps()).map_err(ParseError::Cost)?;
    Ok(ParsedRegex { ast, unicode: estimate.unicode, nodes: estimate.nodes })
}

/// Counts of the expensive parts of a regular expression. A flag such as `(?i)` is assumed to apply
/// to the whole expression, wherever it is set.
#[derive(Default)]
struct CostEstimate {
    unicode: bool,
    ignores_case: bool,
    /// The number of syntax nodes after repetitions are expanded.
    nodes: u64,
    /// The number of Unicode tables, such as `\w`, in the expression as it is written.
    tables: usize,
    /// The number of Unicode tables after repetitions are expanded.
    expanded_tables: u64,
    /// The number of classes that may contain non-ASCII characters, and so are expensive to
    /// case-fold.
    folds: u64,
    /// The number of ranges in the current bracketed class. The compiler sorts each new member into
    /// them.
    ranges: u64,
    /// The budget steps for sorting and merging the ranges of classes.
    sorting_steps: u64,
}

impl CostEstimate {
    /// Returns the estimated budget steps for compiling the expression.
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

    /// Adds the cost of compiling the regular expression `ast` to the estimate. Enclosing
    /// repetitions will make `copies` copies of it.
    ///
    /// A "table" is a predefined character class, such as `\w`. A "named table" is a Unicode class,
    /// such as `\p{Greek}`.
    fn visit(&mut self, ast: &Ast, copies: u64) {
        self.nodes = self.nodes.saturating_add(copies);
        match ast {
            Ast::Empty(_) | Ast::Assertion(_) => {}
            // In UTF-8, matching any character takes about ten states.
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
                // `?`, `*` and `+` compile their body once. A counted repetition copies it.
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

    /// Adds the cost of a bracketed class, which is case-folded as a unit. Returns whether the
    /// class may contain non-ASCII characters.
    fn visit_bracket(&mut self, set: &ClassSet, copies: u64) -> bool {
        let has_non_ascii = match set {
            ClassSet::Item(item) => self.visit_member(item, copies),
            ClassSet::BinaryOp(op) => {
                self.visit_bracket(&op.lhs, copies) | self.visit_bracket(&op.rhs, copies)
            }
        };

        self.folds += u64::from(has_non_ascii);
        has_non_ascii
    }

    /// Adds the cost of one member of a bracketed class. Returns whether the member may contain
    /// non-ASCII characters.
    fn visit_member(&mut self, item: &ClassSetItem, copies: u64) -> bool {
        self.nodes = self.nodes.saturating_add(copies);

        // The members of a class are kept sorted, so each may cost a step for every member so far.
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
                let mut has_non_ascii = false;
                for member in &union.items {
                    has_non_ascii |= self.visit_member(member, copies);
                }
                has_non_ascii
            }
        }
    }

    fn note_flags(&mut self, flags: &Flags) {
        self.unicode |= flags.flag_state(Flag::Unicode) == Some(true);
        self.ignores_case |= flags.flag_state(Flag::CaseInsensitive) == Some(true);
    }

    /// Adds the cost of the Unicode table behind `\d`, `\s`, `\w` or one of their negations.
    fn note_table(&mut self, copies: u64) {
        self.tables += 1;
        self.expanded_tables = self.expanded_tables.saturating_add(copies);
        self.ranges += TABLE_RANGES;
    }

    /// Adds the cost of a `\p{…}` class. It costs extra, because some properties, such as the age
    /// of a character, are assembled from dozens of tables.
    fn note_named_table(&mut self, copies: u64) {
        self.note_table(copies);
        self.unicode = true;
        self.folds += 1;
        self.sorting_steps += 4 * TABLE_STEPS;
    }
}
