//! Whom a job is for: Salt's targeting, parsed once and matched against ids and grains.
//!
//! ```text
//!   Target {kind, expression}  ── matcher(budget) ──▶  Matcher ── matches(id, grains, budget) ──▶ bool
//!        as the operator wrote it                      a tree of nodes
//! ```
//!
//! [`glob`] is Python's `fnmatch`, [`grain`] Salt's `grain:glob` with nesting and lists,
//! [`compound`] the words and their precedence. A regular expression is matched from the start of
//! the id, like Python's `re.match`.
//!
//! **Invariants.** Parsing ends on every input, without a panic and within the bounds of
//! [`crate::limits`]; an error names the word, its position (characters, from 1) and the remedy.
//! Parsing, compiling and matching all draw on one [`Budget`], because a target may come from a
//! hostile minion (`mine.get`). Running out of it is an error, never a non-match.
//!
//! **It refuses** look-around and back-references (the engine has none), and Salt's matchers that
//! need what this crate does not hold: node groups, subnets, ranges and regular expressions over
//! grains. They are named in the refusal.

mod budget;
pub mod compound;
pub mod glob;
pub mod grain;
mod regex;
pub(crate) mod regex_cost;

use self::regex::Regex;
use crate::Map;
use crate::id::{IdError, MinionId};
use crate::limits::{TARGET_BYTES_MAX, TARGET_DEPTH_MAX, TARGET_GLOB_BYTES_MAX};
pub use budget::{Budget, OverBudget};
pub use glob::Glob;
use grain::GrainPattern;
use regex_cost::Subject;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// How an expression is read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TargetKind {
    /// `web*`: a glob over ids. The default.
    #[default]
    Glob,
    /// `-E`: a regular expression that matches from the start of the id, as in Salt.
    Regex,
    /// `-L`: ids, comma separated.
    List,
    /// `-G`: `grain:glob`, the grain's name may have colons for nesting.
    Grain,
    /// `-C`: `G@ E@ L@ I@ J@` and globs joined by `and`, `or`, `not`, `( )`.
    Compound,
    /// `-I`: `key:glob` over the pillar.
    Pillar,
    /// `-J`: `key:regular expression` over the pillar.
    PillarRegex,
}

impl TargetKind {
    /// Salt's name for it (`tgt_type`).
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Glob => "glob",
            Self::Regex => "pcre",
            Self::List => "list",
            Self::Grain => "grain",
            Self::Compound => "compound",
            Self::Pillar => "pillar",
            Self::PillarRegex => "pillar_pcre",
        }
    }

    /// The kind that Salt calls `name`.
    pub fn named(name: &str) -> Option<Self> {
        let all = [
            Self::Glob,
            Self::Regex,
            Self::List,
            Self::Grain,
            Self::Compound,
            Self::Pillar,
            Self::PillarRegex,
        ];
        all.into_iter().find(|kind| kind.as_str() == name)
    }
}

/// A target as the operator wrote it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Target {
    /// How it is read.
    #[serde(default)]
    pub kind: TargetKind,
    /// What was written.
    pub expression: String,
}

/// Why an expression is no target. Positions count characters from 1.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    /// Nothing was written.
    #[error("the target is empty: write '*' for every minion")]
    Empty,
    /// Longer than [`TARGET_BYTES_MAX`].
    #[error(
        "the target has {len} bytes, the limit is {TARGET_BYTES_MAX}: target a grain, \
         or split the job"
    )]
    Long {
        /// Length found, in bytes.
        len: usize,
    },
    /// Compiling or matching it exceeds the budget.
    #[error(
        "the target is too expensive: it needs {0}; \
         use fewer or simpler patterns, or name the minions by a list or a label"
    )]
    Cost(#[from] OverBudget),
    /// One glob is longer than [`TARGET_GLOB_BYTES_MAX`].
    #[error(
        "the glob {glob:?}… at position {position} has {len} bytes, \
         the limit is {TARGET_GLOB_BYTES_MAX}: for many names use -L or L@"
    )]
    LongGlob {
        /// Its beginning.
        glob: String,
        /// Where it begins.
        position: usize,
        /// Length found, in bytes.
        len: usize,
    },
    /// Parentheses nest deeper than [`TARGET_DEPTH_MAX`].
    #[error(
        "the parenthesis at position {position} is nested deeper than {TARGET_DEPTH_MAX}: \
         take some out"
    )]
    Deep {
        /// Where the first one too many stands.
        position: usize,
    },
    /// The regular expression does not compile.
    #[error("{expression:?} at position {position} is not a regular expression: {cause}")]
    Regex {
        /// What was written.
        expression: String,
        /// Where it begins.
        position: usize,
        /// Why, in one line.
        cause: String,
    },
    /// A grain target without a grain or without a value.
    #[error(
        "{word:?} at position {position} is not a grain target: write GRAIN:GLOB, \
         for example os:Debian"
    )]
    Grain {
        /// What was written.
        word: String,
        /// Where it begins.
        position: usize,
    },
    /// A pillar target without a key or without a value.
    #[error(
        "{word:?} at position {position} is not a pillar target: write KEY:PATTERN, \
         for example role:web"
    )]
    Pillar {
        /// What was written.
        word: String,
        /// Where it begins.
        position: usize,
    },
    /// The pillar is asked about where it must not be.
    #[error(
        "only jobs are targeted by pillar, which is private to each minion: \
         target a grain or a label"
    )]
    PillarIsPrivate,
    /// A list holds something that no minion can be called.
    #[error("the list holds at position {position}: {cause}")]
    Listed {
        /// Where it begins.
        position: usize,
        /// Why it is no id.
        cause: IdError,
    },
    /// A matcher that Salt has and Saltern has not.
    #[error(
        "{word:?} at position {position}: {engine}@ ({meaning}) is not supported yet; \
         there are G@ (grain), E@ (regular expression), L@ (list), \
         I@ and J@ (pillar) and plain globs"
    )]
    Unsupported {
        /// What was written.
        word: String,
        /// Where it begins.
        position: usize,
        /// The letter.
        engine: char,
        /// What it does in Salt.
        meaning: &'static str,
    },
    /// A letter that names no matcher.
    #[error(
        "{word:?} at position {position}: there is no matcher {engine}@; \
         there are G@ (grain), E@ (regular expression), L@ (list), \
         I@ and J@ (pillar) and plain globs"
    )]
    NoSuchEngine {
        /// What was written.
        word: String,
        /// Where it begins.
        position: usize,
        /// The letter.
        engine: char,
    },
    /// A word where another is due.
    #[error("{word:?} at position {position} is out of place: expected {expected}")]
    Unexpected {
        /// What was written.
        word: String,
        /// Where it begins.
        position: usize,
        /// What could stand there.
        expected: &'static str,
    },
    /// The expression ends too early.
    #[error("the target ends after {word:?} at position {position}: expected {expected}")]
    Unfinished {
        /// The last word.
        word: String,
        /// Where it begins.
        position: usize,
        /// What could follow.
        expected: &'static str,
    },
    /// A parenthesis stays open.
    #[error("the parenthesis at position {position} is not closed: add ')'")]
    Unclosed {
        /// Where it stands.
        position: usize,
    },
}

impl Target {
    /// A glob over ids.
    pub fn glob(expression: impl Into<String>) -> Self {
        Self { kind: TargetKind::Glob, expression: expression.into() }
    }

    /// Compiles the expression within `budget`. The result matches any number of minions.
    ///
    /// A target by pillar is refused: with `mine.get` a minion could spell out the pillar of
    /// another one.
    pub fn matcher(&self, budget: &mut Budget) -> Result<Matcher, TargetError> {
        self.compile(Compiler { budget, allows_pillar: false })
    }

    /// Compiles the target of a job, which may match pillar.
    pub fn job_matcher(&self, budget: &mut Budget) -> Result<Matcher, TargetError> {
        self.compile(Compiler { budget, allows_pillar: true })
    }

    /// Compiles a target that is stored and compiled again for every reader, such as `allow_tgt`.
    ///
    /// It has to fit [`Budget::small`]. Its steps are charged to `budget` too, but not its memory:
    /// drop the matcher before compiling the next one.
    pub fn stored_matcher(&self, budget: &mut Budget) -> Result<Matcher, TargetError> {
        let mut own = Budget::small();
        let matcher = self.matcher(&mut own);
        budget.spend(own.steps())?;
        matcher
    }

    fn compile(&self, mut compiler: Compiler<'_>) -> Result<Matcher, TargetError> {
        let text = self.expression.as_str();
        if text.len() > TARGET_BYTES_MAX {
            return Err(TargetError::Long { len: text.len() });
        }

        compiler.budget.spend(PARSE_STEPS * text.len() as u64)?;
        if text.trim().is_empty() {
            return Err(TargetError::Empty);
        }

        let root = match self.kind {
            TargetKind::Glob => compiler.glob(text, 1)?,
            TargetKind::Regex => compiler.regex(text, 1)?,
            TargetKind::List => compiler.list(text, 1)?,
            TargetKind::Grain => compiler.grain(text, 1)?,
            TargetKind::Compound => compound::parse(text, compiler)?,
            TargetKind::Pillar => compiler.pillar(text, 1)?,
            TargetKind::PillarRegex => compiler.pillar_regex(text, 1)?,
        };

        Ok(Matcher { needs_grains: root.needs_grains(), root })
    }
}

impl fmt::Display for Target {
    /// What was written, without its kind.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.expression)
    }
}

/// A parsed target.
#[derive(Debug, Clone)]
pub struct Matcher {
    root: Node,
    needs_grains: bool,
}

impl Matcher {
    /// Returns whether the minion is meant. `grains` may be empty if [`Matcher::needs_grains`] is
    /// false.
    pub fn matches(
        &self,
        id: &MinionId,
        grains: &Map,
        budget: &mut Budget,
    ) -> Result<bool, OverBudget> {
        Ok(self.decides(id, grains, None, budget)? == Some(true))
    }

    /// Returns whether the minion is meant; `None` if that depends on its pillar and none is given,
    /// or on a masked secret in it.
    pub fn decides(
        &self,
        id: &MinionId,
        grains: &Map,
        pillar: Option<&Map>,
        budget: &mut Budget,
    ) -> Result<Option<bool>, OverBudget> {
        self.root.matches(id.as_str(), grains, pillar, budget)
    }

    /// Returns the ids that the target asks for by name, in a list or an `L@` that no `not` stands
    /// before, and that `is_accepted` denies.
    pub fn unmatched(
        &self,
        is_accepted: impl Fn(&MinionId) -> bool,
        budget: &mut Budget,
    ) -> Result<Vec<MinionId>, OverBudget> {
        let mut nodes = vec![&self.root];
        let mut named = BTreeSet::new();
        while let Some(node) = nodes.pop() {
            match node {
                Node::List(names) => {
                    named.extend(names.iter().filter_map(|name| MinionId::new(name.as_str()).ok()))
                }
                Node::All(inner) | Node::Any(inner) => nodes.extend(inner),
                Node::Ids(_)
                | Node::Glob(_)
                | Node::Regex(_)
                | Node::Grain(_)
                | Node::Pillar(_)
                | Node::Not(_) => {}
            }
        }

        let no_grains = Map::new();
        let mut unmatched = Vec::new();
        for id in named {
            // An unknown machine has unknown grains, so they do not rule it out.
            if !is_accepted(&id) && (self.needs_grains || self.matches(&id, &no_grains, budget)?) {
                unmatched.push(id);
            }
        }

        Ok(unmatched)
    }

    /// Whether the answer may depend on pillar.
    pub fn needs_pillar(&self) -> bool {
        self.root.needs_pillar()
    }

    /// Whether the answer depends on grains; if not, the caller need not load them.
    pub fn needs_grains(&self) -> bool {
        self.needs_grains
    }

    /// The ids, sorted, if the target only names ids: the caller may look them up instead of asking
    /// every minion.
    pub fn listed(&self) -> Option<impl Iterator<Item = &str>> {
        match &self.root {
            Node::List(names) | Node::Ids(names) => Some(names.iter().map(String::as_str)),
            Node::Glob(_)
            | Node::Regex(_)
            | Node::Grain(_)
            | Node::Pillar(_)
            | Node::All(_)
            | Node::Any(_)
            | Node::Not(_) => None,
        }
    }
}

/// One node of a parsed target.
#[derive(Debug, Clone)]
enum Node {
    Glob(Glob),
    /// Globs without a wildcard. Unlike the ids of a list, they are not reported if no minion has
    /// them.
    Ids(BTreeSet<String>),
    Regex(Regex),
    List(BTreeSet<String>),
    Grain(GrainPattern),
    Pillar(GrainPattern),
    All(Vec<Node>),
    Any(Vec<Node>),
    Not(Box<Node>),
}

/// Steps to divide one byte of a target into words and ids.
const PARSE_STEPS: u64 = 16;

/// Steps to visit one node.
const NODE_STEPS: u64 = 2;

/// Memory of a set of ids, in bytes: the first node of its tree, and each entry apart from its
/// text.
const SET_BYTES: usize = 320;
const SET_ENTRY_BYTES: usize = 64;

/// Turns words into nodes and charges for them.
struct Compiler<'a> {
    budget: &'a mut Budget,
    allows_pillar: bool,
}

impl Compiler<'_> {
    fn glob(&mut self, text: &str, position: usize) -> Result<Node, TargetError> {
        bounded(text, position)?;
        let glob = Glob::new_within(text, self.budget)?;
        let Some(id) = glob.as_text() else { return Ok(Node::Glob(glob)) };
        self.budget.keep(SET_BYTES)?;
        Ok(Node::Ids([id.to_owned()].into()))
    }

    fn regex(&mut self, text: &str, position: usize) -> Result<Node, TargetError> {
        Regex::new(text, position, Subject::Id, self.budget).map(Node::Regex)
    }

    fn list(&mut self, text: &str, position: usize) -> Result<Node, TargetError> {
        self.budget.keep(SET_BYTES)?;
        let mut names = BTreeSet::new();
        let mut at = position;
        for piece in text.split_inclusive(|c: char| c == ',' || c.is_whitespace()) {
            let name = piece.trim_end_matches(|c: char| c == ',' || c.is_whitespace());
            if !name.is_empty() {
                let id = MinionId::new(name)
                    .map_err(|cause| TargetError::Listed { position: at, cause })?;
                self.budget.keep(SET_ENTRY_BYTES + name.len())?;
                names.insert(id.as_str().to_owned());
            }
            at += piece.chars().count();
        }

        if names.is_empty() { Err(TargetError::Empty) } else { Ok(Node::List(names)) }
    }

    fn grain(&mut self, text: &str, position: usize) -> Result<Node, TargetError> {
        bounded(text, position)?;
        if !GrainPattern::is_well_formed(text) {
            return Err(TargetError::Grain { word: shown(text), position });
        }
        Ok(Node::Grain(GrainPattern::glob(text, self.budget)?))
    }

    fn pillar(&mut self, text: &str, position: usize) -> Result<Node, TargetError> {
        self.check_pillar(text, position)?;
        Ok(Node::Pillar(GrainPattern::glob(text, self.budget)?))
    }

    fn pillar_regex(&mut self, text: &str, position: usize) -> Result<Node, TargetError> {
        self.check_pillar(text, position)?;
        GrainPattern::regex(text, position, self.budget).map(Node::Pillar)
    }

    fn check_pillar(&self, text: &str, position: usize) -> Result<(), TargetError> {
        bounded(text, position)?;
        if !GrainPattern::is_well_formed(text) {
            return Err(TargetError::Pillar { word: shown(text), position });
        }
        if self.allows_pillar { Ok(()) } else { Err(TargetError::PillarIsPrivate) }
    }
}

impl Node {
    fn matches(
        &self,
        id: &str,
        grains: &Map,
        pillar: Option<&Map>,
        budget: &mut Budget,
    ) -> Result<Option<bool>, OverBudget> {
        budget.spend(NODE_STEPS)?;

        // One node with the `decisive` answer settles a conjunction or disjunction, whatever is
        // unknown of the others.
        let mut join = |nodes: &[Self], decisive: bool| {
            let mut joined = Some(!decisive);
            for node in nodes {
                match node.matches(id, grains, pillar, budget)? {
                    Some(answer) if answer == decisive => return Ok(Some(decisive)),
                    Some(_) => {}
                    None => joined = None,
                }
            }
            Ok(joined)
        };

        match self {
            Self::All(nodes) => join(nodes, false),
            Self::Any(nodes) => join(nodes, true),
            Self::Not(node) => Ok(node.matches(id, grains, pillar, budget)?.map(|answer| !answer)),
            Self::Glob(glob) => glob.matches_within(id, budget).map(Some),
            Self::Regex(regex) => regex.matches(id, budget).map(Some),
            Self::List(names) | Self::Ids(names) => {
                // A B-tree compares about twice as often as a binary search.
                budget.spend(2 * u64::from(names.len().max(2).ilog2()))?;
                Ok(Some(names.contains(id)))
            }
            Self::Grain(pattern) => pattern.matches(id, grains, budget).map(Some),
            Self::Pillar(pattern) => {
                pillar.map_or(Ok(None), |pillar| pattern.decides(pillar, budget))
            }
        }
    }

    fn needs_pillar(&self) -> bool {
        match self {
            Self::Glob(_) | Self::Ids(_) | Self::Regex(_) | Self::List(_) | Self::Grain(_) => false,
            Self::Pillar(_) => true,
            Self::All(nodes) | Self::Any(nodes) => nodes.iter().any(Self::needs_pillar),
            Self::Not(node) => node.needs_pillar(),
        }
    }

    fn needs_grains(&self) -> bool {
        match self {
            Self::Glob(_) | Self::Ids(_) | Self::Regex(_) | Self::List(_) => false,
            Self::Grain(_) | Self::Pillar(_) => true,
            Self::All(nodes) | Self::Any(nodes) => nodes.iter().any(Self::needs_grains),
            Self::Not(node) => node.needs_grains(),
        }
    }
}

/// Refuses a glob that is too long to be one.
fn bounded(text: &str, position: usize) -> Result<(), TargetError> {
    if text.len() <= TARGET_GLOB_BYTES_MAX {
        return Ok(());
    }
    Err(TargetError::LongGlob { glob: text.chars().take(20).collect(), position, len: text.len() })
}

/// As much of a word as an error message should repeat.
fn shown(text: &str) -> String {
    text.chars().take(80).collect()
}

#[cfg(test)]
mod cost_tests;
#[cfg(test)]
mod tests;
