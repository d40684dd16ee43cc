//! Salt's targeting, which selects minions for jobs, the mine, top files and the `match` functions.
//! A target is compiled once and then matched against each minion's id, grains and pillar.
//!
//! ```text
//!   Target {kind, expression} ── matcher(budget) ──▶ Matcher ── matches(id, grains, …) ──▶ bool
//!   as the operator wrote it                         a tree of nodes
//! ```
//!
//! [`glob`] implements Python's `fnmatch`. [`grain`] implements Salt's `grain:glob`, including
//! nested grains and lists. [`compound`] parses expressions with `and`, `or` and `not`. A regular
//! expression is matched from the start of the id, like Python's `re.match`.
//!
//! Parsing terminates on every input, without a panic and within the bounds of [`crate::limits`].
//! An error names the offending word, its position (in characters, from 1) and a remedy. Parsing,
//! compiling and matching are all charged to one [`Budget`], because a target may come from a
//! hostile minion through `mine.get`. Exceeding the budget is an error and never counts as a
//! non-match.
//!
//! A target either selects the same minions as in Salt, or is an error. Salt treats many mistakes
//! as "no match", which under `not` selects every minion. Every kind of target has the same meaning
//! everywhere, but its origin decides what it may use (see [`Target::matcher`] and its neighbours).

mod anchored;
mod budget;
pub mod compound;
pub mod glob;
pub mod grain;
mod nodegroup;
mod pillar;
mod python_regex;
mod regex;
mod regex_cost;
mod subnet;

use crate::Map;
use crate::id::{IdError, MinionId};
use crate::limits::{TARGET_BYTES_MAX, TARGET_DEPTH_MAX, TARGET_GLOB_BYTES_MAX};
pub use anchored::compile_anchored;
pub use budget::{Budget, OverBudget};
pub use glob::Glob;
use grain::{Comparison, DELIMITERS_MAX, GrainPattern};
pub use nodegroup::{NodeGroups, NodeGroupsError};
pub use pillar::{PillarKeys, PillarKeysError, PillarRules};
use python_regex::PythonRegex;
use regex_cost::Subject;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use subnet::Subnet;

/// The text that separates the keys and the pattern of a grain or pillar target by default.
pub const DEFAULT_DELIMITER: &str = ":";

/// The maximum length of a target's delimiter, in bytes.
const DELIMITER_BYTES_MAX: usize = 16;

/// The syntax of a target expression, like Salt's `tgt_type`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TargetKind {
    /// A glob that is matched against minion ids, such as `web*`. This is the default.
    #[default]
    Glob,
    /// A regular expression that is matched from the start of the minion id, as in Salt (`-E`).
    Regex,
    /// A comma-separated list of minion ids (`-L`).
    List,
    /// A grain and a glob for its value, as `grain:glob` (`-G`). Use more colons to name a nested
    /// grain.
    Grain,
    /// Globs and `G@`, `P@`, `E@`, `L@`, `I@`, `J@`, `S@` and `N@` terms, joined by `and`, `or`,
    /// `not` and parentheses (`-C`).
    Compound,
    /// A pillar key and a glob for its value, as `key:glob` (`-I`).
    Pillar,
    /// A pillar key and a regular expression for its value, as `key:regex` (`-J`).
    PillarRegex,
    /// A pillar key and its value without wildcards, as `key:value`.
    PillarExact,
    /// A grain and a regular expression for its value, as `grain:regex` (`-P`).
    GrainRegex,
    /// An IP address, or a network such as `10.0.0.0/8` (`-S`).
    Subnet,
    /// The name of a node group in the cluster setting `nodegroups` (`-N`).
    #[serde(rename = "nodegroup")]
    NodeGroup,
}

impl TargetKind {
    /// Every kind of target.
    pub const ALL: [Self; 11] = [
        Self::Glob,
        Self::Regex,
        Self::List,
        Self::Grain,
        Self::GrainRegex,
        Self::Pillar,
        Self::PillarRegex,
        Self::PillarExact,
        Self::Subnet,
        Self::NodeGroup,
        Self::Compound,
    ];

    /// Returns Salt's `tgt_type` name for this kind.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Glob => "glob",
            Self::Regex => "pcre",
            Self::List => "list",
            Self::Grain => "grain",
            Self::Compound => "compound",
            Self::Pillar => "pillar",
            Self::PillarRegex => "pillar_pcre",
            Self::PillarExact => "pillar_exact",
            Self::GrainRegex => "grain_pcre",
            Self::Subnet => "ipcidr",
            Self::NodeGroup => "nodegroup",
        }
    }

    /// Parses one of Salt's `tgt_type` names. Returns `None` if it is unknown or unsupported.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    /// Parses one of Salt's `tgt_type` names. Fails if it is unknown or unsupported.
    pub fn parse(name: &str) -> Result<Self, TargetError> {
        Self::from_name(name)
            .ok_or_else(|| TargetError::UnknownKind { name: truncate_for_message(name) })
    }

    /// Returns whether a target of this kind has keys that a delimiter separates.
    pub fn has_delimiter(self) -> bool {
        match self {
            Self::Grain
            | Self::GrainRegex
            | Self::Pillar
            | Self::PillarRegex
            | Self::PillarExact => true,
            Self::Glob
            | Self::Regex
            | Self::List
            | Self::Subnet
            | Self::NodeGroup
            | Self::Compound => false,
        }
    }
}

/// An expression that selects minions, as the operator wrote it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Target {
    /// The syntax of the expression. The default is a glob.
    #[serde(default)]
    pub kind: TargetKind,
    /// The target expression, such as `web*`.
    pub expression: String,
    /// The text that separates the keys and the pattern of a grain or pillar target. The default is
    /// a colon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delimiter: Option<String>,
}

/// The reason why a target expression was rejected. Positions are counted in characters, from 1.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    /// The expression is empty.
    #[error("the target is empty; use '*' to target every minion")]
    Empty,
    /// The expression is longer than [`TARGET_BYTES_MAX`].
    #[error(
        "the target of {len} bytes exceeds the limit of {TARGET_BYTES_MAX} bytes; target a grain \
         instead, or split the job"
    )]
    TooLong {
        /// The length of the expression, in bytes.
        len: usize,
    },
    /// Compiling or matching the target exceeds the budget of steps or memory.
    #[error(
        "the target is too expensive to match: it needs {0}; use fewer or simpler patterns, or \
         select the minions with a list or a label"
    )]
    TooExpensive(#[from] OverBudget),
    /// One glob is longer than [`TARGET_GLOB_BYTES_MAX`].
    #[error(
        "the glob {glob:?}… at position {position} of the target has {len} bytes and exceeds the \
         limit of {TARGET_GLOB_BYTES_MAX}; use -L or L@ to list many minions"
    )]
    GlobTooLong {
        /// The first 20 characters of the glob.
        glob: String,
        /// The position of the glob in the expression.
        position: usize,
        /// The length of the glob, in bytes.
        len: usize,
    },
    /// Parentheses nest deeper than [`TARGET_DEPTH_MAX`].
    #[error(
        "the parenthesis at position {position} of the target exceeds the nesting limit of \
         {TARGET_DEPTH_MAX}; remove some parentheses"
    )]
    TooDeep {
        /// The position of the first parenthesis that exceeds the limit.
        position: usize,
    },
    /// The regular expression does not compile.
    #[error(
        "invalid regular expression {expression:?} at position {position} of the target: {cause}"
    )]
    Regex {
        /// The text of the regular expression.
        expression: String,
        /// The position of the regular expression in the target.
        position: usize,
        /// A one-line description of the problem.
        cause: String,
    },
    /// A grain target lacks the grain's name or the value.
    #[error(
        "invalid grain target {word:?} at position {position}; use GRAIN:GLOB, for example \
         os:Debian"
    )]
    Grain {
        /// The text of the grain target.
        word: String,
        /// The position of the word in the expression.
        position: usize,
    },
    /// A pillar target lacks the key or the value.
    #[error(
        "invalid pillar target {word:?} at position {position}; use KEY:PATTERN, for example \
         role:web"
    )]
    Pillar {
        /// The text of the pillar target.
        word: String,
        /// The position of the word in the expression.
        position: usize,
    },
    /// A grain or pillar target has too many delimiters.
    #[error(
        "{word:?} at position {position} of the target has more than {DELIMITERS_MAX} delimiters; \
         match some of them with a wildcard"
    )]
    TooManyDelimiters {
        /// The text of the grain or pillar target.
        word: String,
        /// The position of the word in the expression.
        position: usize,
    },
    /// The delimiter is empty or too long, or the kind of target has no delimiter.
    #[error(
        "a delimiter must have 1 to {DELIMITER_BYTES_MAX} bytes, and applies only to grain and \
         pillar targets; in a compound target, put it before the '@', as in G%@os%Debian"
    )]
    Delimiter,
    /// The name is not one of the supported values of Salt's `tgt_type`.
    #[error(
        "the target type {name:?} is not supported; use glob, pcre, list, grain, grain_pcre, \
         pillar, pillar_pcre, pillar_exact, ipcidr, nodegroup or compound"
    )]
    UnknownKind {
        /// The rejected name.
        name: String,
    },
    /// A subnet target is neither an address nor a network.
    #[error(
        "invalid subnet {word:?} at position {position} of the target; use an IP address, or the \
         first address of a network and its prefix length, as in 10.0.0.0/8"
    )]
    Subnet {
        /// The text of the subnet.
        word: String,
        /// The position of the word in the expression.
        position: usize,
    },
    /// The target names a node group that is not defined.
    #[error("unknown node group {name:?}; define it in the setting `nodegroups`")]
    UnknownNodeGroup {
        /// The name of the group.
        name: String,
    },
    /// The definition of a node group has the wrong type.
    #[error("the node group {name:?} must be a target or a list of words or minion ids")]
    MalformedNodeGroup {
        /// The name of the group.
        name: String,
    },
    /// A node group contains itself, or groups nest deeper than [`TARGET_DEPTH_MAX`].
    #[error(
        "the node groups {chain} refer to each other in a cycle, or are nested more than \
         {TARGET_DEPTH_MAX} deep; remove one of the references"
    )]
    NodeGroupCycle {
        /// The names of the groups, from the outermost inwards.
        chain: String,
    },
    /// The target matches on pillar, in a place where no pillars are rendered for it.
    #[error("a target by pillar cannot be used here; target a grain or a label instead")]
    PillarIsPrivate,
    /// The caller may not read pillar, and the key is not in the setting `pillar_target_keys`.
    #[error(
        "the key of the pillar target {word:?} is not listed for targets; ask an admin to add it \
         to the setting `pillar_target_keys`"
    )]
    PillarKeyNotListed {
        /// The text of the pillar target.
        word: String,
    },
    /// The caller may not read pillar, and uses a wildcard or a regular expression.
    #[error(
        "the pillar target {word:?} is a pattern, with which the values could be guessed; give the \
         whole value with `I@` or the target type pillar_exact"
    )]
    PillarPattern {
        /// The text of the pillar target.
        word: String,
    },
    /// An item of a list is not a valid minion id.
    #[error("invalid list item at position {position} of the target: {cause}")]
    InvalidListItem {
        /// The position of the item in the expression.
        position: usize,
        /// The reason why the item is not a valid id.
        cause: IdError,
    },
    /// The expression uses one of Salt's matchers that Saltern does not support.
    #[error(
        "the matcher {engine}@ ({meaning}) in {word:?} at position {position} of the target is \
         not supported; use G@, P@, I@, J@, E@, L@, S@, N@ or a glob"
    )]
    Unsupported {
        /// The word that uses the matcher.
        word: String,
        /// The position of the word in the expression.
        position: usize,
        /// The matcher's letter, which precedes the `@`.
        engine: char,
        /// A description of what the matcher does in Salt.
        meaning: &'static str,
    },
    /// The text before an `@` does not name any matcher.
    #[error(
        "unknown matcher {prefix}@ in {word:?} at position {position} of the target; use G@, P@, \
         I@, J@, E@, L@, S@, N@ or a glob"
    )]
    NoSuchEngine {
        /// The word that contains the `@`.
        word: String,
        /// The position of the word in the expression.
        position: usize,
        /// The text before the `@`.
        prefix: String,
    },
    /// A word appears where the grammar does not allow it.
    #[error("unexpected {word:?} at position {position} of the target: expected {expected}")]
    Unexpected {
        /// The unexpected word.
        word: String,
        /// The position of the word in the expression.
        position: usize,
        /// A description of what is allowed at that position.
        expected: &'static str,
    },
    /// The expression ends too early.
    #[error("the target is incomplete after {word:?} at position {position}: expected {expected}")]
    Unfinished {
        /// The last word.
        word: String,
        /// The position of the last word in the expression.
        position: usize,
        /// A description of what must follow.
        expected: &'static str,
    },
    /// An opening parenthesis has no closing one.
    #[error("the parenthesis at position {position} of the target is not closed; add ')'")]
    Unclosed {
        /// The position of the opening parenthesis.
        position: usize,
    },
}

impl Target {
    /// Creates a target with the default delimiter.
    pub fn new(kind: TargetKind, expression: impl Into<String>) -> Self {
        Self { kind, expression: expression.into(), delimiter: None }
    }

    /// Creates a target that matches minion ids against the glob `expression`.
    pub fn glob(expression: impl Into<String>) -> Self {
        Self::new(TargetKind::Glob, expression)
    }

    /// Returns the target as Salt prints it: an array of ids for a list target, and the expression
    /// for every other kind.
    pub fn to_salt_value(&self) -> serde_json::Value {
        if self.kind == TargetKind::List {
            crate::config::list_items(&self.expression).collect()
        } else {
            self.expression.as_str().into()
        }
    }

    /// Compiles the expression within `budget`. The matcher can be reused for any number of
    /// minions.
    ///
    /// Fails if the expression is invalid or exceeds the budget. Fails with `PillarIsPrivate` if it
    /// matches on pillar. A caller that can render pillars then uses [`Self::pillar_matcher`].
    pub fn matcher(
        &self,
        groups: &NodeGroups,
        budget: &mut Budget,
    ) -> Result<Matcher, TargetError> {
        self.compile(Compiler::new(budget, Some(groups), Origin::Mine))
    }

    /// Compiles the target of a job. Unlike [`Self::matcher`], this allows matching on pillar.
    ///
    /// Fails if the expression is invalid or exceeds `budget`.
    pub fn job_matcher(
        &self,
        groups: &NodeGroups,
        budget: &mut Budget,
    ) -> Result<Matcher, TargetError> {
        self.pillar_matcher(groups, PillarRules::ANY, budget)
    }

    /// Compiles a target that may match on pillar as far as `rules` allow.
    ///
    /// Fails if the expression is invalid, breaks the rules or exceeds `budget`.
    pub fn pillar_matcher(
        &self,
        groups: &NodeGroups,
        rules: PillarRules<'_>,
        budget: &mut Budget,
    ) -> Result<Matcher, TargetError> {
        self.compile(Compiler { budget, groups: Some(groups), origin: Origin::Job, rules })
    }

    /// Returns whether the mine takes the patterns of this target's pillar terms as ordinary text.
    /// Salt decides that by the kind of target.
    pub fn is_literal_in_mine(&self) -> bool {
        matches!(self.kind, TargetKind::Pillar | TargetKind::Compound)
    }

    /// Compiles a target from a top file or a template. It may match on pillar, and its regular
    /// expressions may use look-around and back-references.
    ///
    /// Fails if the expression is invalid or exceeds `budget`.
    pub fn tree_matcher(
        &self,
        groups: &NodeGroups,
        budget: &mut Budget,
    ) -> Result<Matcher, TargetError> {
        self.compile(Compiler::new(budget, Some(groups), Origin::Tree))
    }

    /// Compiles a target in a program that does not know the node groups, in order to find mistakes
    /// before the target is sent to a master. Every group counts as empty, so the result must not
    /// be used to select minions.
    ///
    /// Fails if the expression is invalid or exceeds `budget`.
    pub fn precheck(&self, budget: &mut Budget) -> Result<Matcher, TargetError> {
        self.compile(Compiler::new(budget, None, Origin::Job))
    }

    /// Compiles a target that is stored and compiled again for every reader, such as the mine's
    /// `allow_tgt`.
    ///
    /// The CPU work is charged to the request's `budget`, but the memory is not, so drop the
    /// matcher before compiling the next one.
    ///
    /// Fails if the expression is invalid, matches on pillar, or exceeds either [`Budget::small`]
    /// or the work left in `budget`.
    pub fn stored_matcher(
        &self,
        groups: &NodeGroups,
        budget: &mut Budget,
    ) -> Result<Matcher, TargetError> {
        let mut small_budget = Budget::small();
        let matcher = self.matcher(groups, &mut small_budget);
        budget.spend(small_budget.steps())?;
        matcher
    }

    fn compile(&self, mut compiler: Compiler<'_>) -> Result<Matcher, TargetError> {
        let text = self.expression.as_str();
        if text.len() > TARGET_BYTES_MAX {
            return Err(TargetError::TooLong { len: text.len() });
        }

        compiler.budget.spend(PARSE_STEPS * text.len() as u64)?;
        if text.trim().is_empty() {
            return Err(TargetError::Empty);
        }

        let delimiter = self.delimiter.as_deref().unwrap_or(DEFAULT_DELIMITER);
        let is_allowed = self.kind.has_delimiter() || delimiter == DEFAULT_DELIMITER;
        if !is_allowed || !(1..=DELIMITER_BYTES_MAX).contains(&delimiter.len()) {
            return Err(TargetError::Delimiter);
        }

        let root = compiler.term(self.kind, text, delimiter, 1)?;
        Ok(Matcher { needs_grains: root.needs_grains(), root })
    }
}

impl fmt::Display for Target {
    /// Writes the expression, without its kind.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.expression)
    }
}

/// A compiled target, which decides whether a minion is selected.
#[derive(Debug, Clone)]
pub struct Matcher {
    root: Node,
    needs_grains: bool,
}

impl Matcher {
    /// Returns whether the target selects the minion with this `id` and these `grains`. `grains`
    /// may be empty if [`Matcher::needs_grains`] is false. A minion is not selected if the result
    /// depends on its pillar.
    ///
    /// Fails if matching exceeds `budget`.
    pub fn matches(
        &self,
        id: &MinionId,
        grains: &Map,
        budget: &mut Budget,
    ) -> Result<bool, OverBudget> {
        Ok(self.matches_with_pillar(id, grains, None, budget)? == Some(true))
    }

    /// Returns whether the target selects the minion, taking its `pillar` into account.
    ///
    /// Returns `None` if the result depends on the pillar and none is given, or if it depends on a
    /// masked secret in the pillar.
    ///
    /// Fails if matching exceeds `budget`.
    pub fn matches_with_pillar(
        &self,
        id: &MinionId,
        grains: &Map,
        pillar: Option<&Map>,
        budget: &mut Budget,
    ) -> Result<Option<bool>, OverBudget> {
        self.root.matches(&Candidate { id: id.as_str(), grains, pillar, is_own: false }, budget)
    }

    /// Returns whether the target selects the minion for which a top file or template is rendered.
    /// The grain `id` is taken from `grains`, and `pillar` has no masked secrets.
    ///
    /// Fails if matching exceeds `budget`.
    pub fn matches_own_data(
        &self,
        id: &str,
        grains: &Map,
        pillar: &Map,
        budget: &mut Budget,
    ) -> Result<bool, OverBudget> {
        let candidate = Candidate { id, grains, pillar: Some(pillar), is_own: true };
        Ok(self.root.matches(&candidate, budget)? == Some(true))
    }

    /// Returns the top-level grains that the target reads. `*` stands for all of them.
    pub fn grain_names(&self) -> Vec<&str> {
        let mut nodes = vec![&self.root];
        let mut names = Vec::new();
        while let Some(node) = nodes.pop() {
            match node {
                Node::Grain(pattern) => names.push(pattern.first_key()),
                Node::Subnet(_) => names.extend(["ipv4", "ipv6"]),
                Node::All(inner) | Node::Any(inner) => nodes.extend(inner),
                Node::Not(inner) => nodes.push(inner),
                Node::Glob(_) | Node::Ids(_) | Node::Regex(_) | Node::List(_) | Node::Pillar(_) => {
                }
            }
        }
        names
    }

    /// Returns the ids that the target lists explicitly but that belong to no accepted minion,
    /// according to `is_accepted`. Only list targets and `L@` terms outside of a `not` count.
    ///
    /// Fails if matching exceeds `budget`.
    pub fn unmatched(
        &self,
        is_accepted: impl Fn(&MinionId) -> bool,
        budget: &mut Budget,
    ) -> Result<Vec<MinionId>, OverBudget> {
        // Collect the ids of all lists that are not negated.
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
                | Node::Subnet(_)
                | Node::Pillar(_)
                | Node::Not(_) => {}
            }
        }

        // Report an id only if the rest of the target could select it too.
        let no_grains = Map::new();
        let mut unmatched = Vec::new();
        for id in named {
            // The grains of an unknown minion are unknown, so they cannot rule it out.
            if !is_accepted(&id) && (self.needs_grains || self.matches(&id, &no_grains, budget)?) {
                unmatched.push(id);
            }
        }

        Ok(unmatched)
    }

    /// Returns whether a match may depend on the minion's pillar.
    pub fn needs_pillar(&self) -> bool {
        self.root.needs_pillar()
    }

    /// Returns whether a match may depend on the minion's grains. If not, the caller need not load
    /// them.
    pub fn needs_grains(&self) -> bool {
        self.needs_grains
    }

    /// Returns the sorted ids if the target consists only of literal ids, or `None` otherwise. The
    /// caller can then look these up instead of matching every minion.
    pub fn literal_ids(&self) -> Option<impl Iterator<Item = &str>> {
        match &self.root {
            Node::List(names) | Node::Ids(names) => Some(names.iter().map(String::as_str)),
            Node::Glob(_)
            | Node::Regex(_)
            | Node::Grain(_)
            | Node::Subnet(_)
            | Node::Pillar(_)
            | Node::All(_)
            | Node::Any(_)
            | Node::Not(_) => None,
        }
    }
}

/// A node in the expression tree of a compiled target.
#[derive(Debug, Clone)]
enum Node {
    Glob(Glob),
    /// Ids from globs without a wildcard. Unlike the ids of a list, they are not reported if no
    /// such minion exists.
    Ids(BTreeSet<String>),
    Regex(PythonRegex),
    /// The ids of a list target or an `L@` term.
    List(BTreeSet<String>),
    Grain(GrainPattern),
    Pillar(GrainPattern),
    Subnet(Subnet),
    /// A conjunction (`and`).
    All(Vec<Node>),
    /// A disjunction (`or`).
    Any(Vec<Node>),
    Not(Box<Node>),
}

/// The work charged to a request's [`Budget`] per byte of a target expression for splitting it into
/// words and ids, in steps (about one character comparison each).
const PARSE_STEPS: u64 = 16;

/// The work charged to a request's [`Budget`] for visiting one node of a compiled target, in steps
/// (about one character comparison each).
const NODE_STEPS: u64 = 2;

/// The memory charged to a request's [`Budget`] for a set of minion ids, in bytes. It covers the
/// first node of the B-tree.
const SET_BYTES: usize = 320;
/// The memory charged to a request's [`Budget`] for each minion id in a set, in bytes, in addition
/// to its text.
const SET_ENTRY_BYTES: usize = 64;

/// A compiler that turns the terms of a target into nodes, and charges their cost to a budget. Its
/// methods take the term's text and its position in the expression, for error messages.
struct Compiler<'a> {
    budget: &'a mut Budget,
    /// The node groups, or `None` if they are not known.
    groups: Option<&'a NodeGroups>,
    origin: Origin,
    rules: PillarRules<'a>,
}

/// The source of a target, which decides what the target may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// A reader or owner of mine values, who must not learn anything about pillar.
    Mine,
    Job,
    /// A state or pillar tree, whose author is trusted.
    Tree,
}

/// The minion that a target is matched against.
struct Candidate<'a> {
    id: &'a str,
    grains: &'a Map,
    pillar: Option<&'a Map>,
    /// Whether the data is that of a rendering for this minion. Otherwise the grain `id` may be
    /// forged, and the secrets in the pillar are masked.
    is_own: bool,
}

impl<'a> Compiler<'a> {
    fn new(budget: &'a mut Budget, groups: Option<&'a NodeGroups>, origin: Origin) -> Self {
        Self { budget, groups, origin, rules: PillarRules::ANY }
    }

    /// Compiles `text` as a target of the given `kind`.
    fn term(
        &mut self,
        kind: TargetKind,
        text: &str,
        delimiter: &str,
        position: usize,
    ) -> Result<Node, TargetError> {
        let regex = Comparison::Regex { may_backtrack: self.origin == Origin::Tree };
        match kind {
            TargetKind::Glob => self.glob(text, position),
            TargetKind::Regex => self.regex(text, position),
            TargetKind::List => self.list(text, position),
            TargetKind::Grain => self.grain(text, delimiter, position, Comparison::Glob),
            TargetKind::GrainRegex => self.grain(text, delimiter, position, regex),
            TargetKind::Pillar => self.pillar(text, delimiter, position, Comparison::Glob),
            TargetKind::PillarRegex => self.pillar(text, delimiter, position, regex),
            TargetKind::PillarExact => self.pillar(text, delimiter, position, Comparison::Exact),
            TargetKind::Subnet => Subnet::parse(text)
                .map(Node::Subnet)
                .ok_or_else(|| TargetError::Subnet { word: truncate_for_message(text), position }),
            TargetKind::NodeGroup => compound::parse_nodegroup(text, self.reborrow()),
            TargetKind::Compound => compound::parse(text, self.reborrow()),
        }
    }

    fn reborrow(&mut self) -> Compiler<'_> {
        let Self { groups, origin, rules, .. } = *self;
        Compiler { budget: self.budget, groups, origin, rules }
    }

    /// Returns the words of the node group `name`.
    fn expand_nodegroup(&mut self, name: &str) -> Result<Vec<String>, TargetError> {
        match self.groups {
            Some(groups) => groups.expand(name, self.budget),
            None => Ok(vec![nodegroup::NO_MINION.to_owned()]),
        }
    }

    /// Compiles a glob over ids. A glob without wildcards becomes a set of one id.
    fn glob(&mut self, text: &str, position: usize) -> Result<Node, TargetError> {
        check_glob_length(text, position)?;
        let glob = Glob::new_within(text, self.budget)?;
        let Some(id) = glob.as_text() else { return Ok(Node::Glob(glob)) };
        self.budget.charge_memory(SET_BYTES)?;
        Ok(Node::Ids([id.to_owned()].into()))
    }

    fn regex(&mut self, text: &str, position: usize) -> Result<Node, TargetError> {
        let may_backtrack = self.origin == Origin::Tree;
        Ok(Node::Regex(PythonRegex::new(text, position, Subject::Id, may_backtrack, self.budget)?))
    }

    /// Compiles a list of ids that are separated by commas or whitespace.
    fn list(&mut self, text: &str, position: usize) -> Result<Node, TargetError> {
        // Salt's command line removes the spaces from a list. In a tree they are part of the ids.
        if self.origin == Origin::Tree && text.contains(char::is_whitespace) {
            let word = truncate_for_message(text);
            let expected = "ids that are separated by commas, without spaces";
            return Err(TargetError::Unexpected { word, position, expected });
        }

        self.budget.charge_memory(SET_BYTES)?;
        let mut names = BTreeSet::new();
        let mut at = position;
        for piece in text.split_inclusive(|c: char| c == ',' || c.is_whitespace()) {
            let name = piece.trim_end_matches(|c: char| c == ',' || c.is_whitespace());
            if !name.is_empty() {
                let id = MinionId::new(name)
                    .map_err(|cause| TargetError::InvalidListItem { position: at, cause })?;
                self.budget.charge_memory(SET_ENTRY_BYTES + name.len())?;
                names.insert(id.as_str().to_owned());
            }
            at += piece.chars().count();
        }

        if names.is_empty() { Err(TargetError::Empty) } else { Ok(Node::List(names)) }
    }

    fn grain(
        &mut self,
        text: &str,
        delimiter: &str,
        position: usize,
        comparison: Comparison,
    ) -> Result<Node, TargetError> {
        check_glob_length(text, position)?;
        if !has_key(text, delimiter) {
            return Err(TargetError::Grain { word: truncate_for_message(text), position });
        }
        GrainPattern::new(text, delimiter, position, comparison, self.budget).map(Node::Grain)
    }

    fn pillar(
        &mut self,
        text: &str,
        delimiter: &str,
        position: usize,
        comparison: Comparison,
    ) -> Result<Node, TargetError> {
        check_glob_length(text, position)?;
        if !has_key(text, delimiter) {
            return Err(TargetError::Pillar { word: truncate_for_message(text), position });
        }
        if self.origin == Origin::Mine {
            return Err(TargetError::PillarIsPrivate);
        }

        let comparison = self.rules.comparison(text, delimiter, comparison)?;
        GrainPattern::new(text, delimiter, position, comparison, self.budget).map(Node::Pillar)
    }
}

impl Node {
    /// Evaluates this node for one minion. Returns `None` if the result is unknown, because it
    /// depends on pillar that is missing or masked.
    fn matches(
        &self,
        candidate: &Candidate<'_>,
        budget: &mut Budget,
    ) -> Result<Option<bool>, OverBudget> {
        let Candidate { id, grains, pillar, is_own } = *candidate;
        budget.spend(NODE_STEPS)?;

        // Evaluates `and` or `or`. One operand with the `decisive` value (false for `and`, true for
        // `or`) settles the result, even if others are unknown.
        let mut join = |nodes: &[Self], decisive: bool| {
            let mut joined = Some(!decisive);
            for node in nodes {
                match node.matches(candidate, budget)? {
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
            Self::Not(node) => Ok(node.matches(candidate, budget)?.map(|answer| !answer)),
            Self::Glob(glob) => glob.matches_within(id, budget).map(Some),
            Self::Regex(regex) => regex.matches(id, budget).map(Some),
            Self::List(names) | Self::Ids(names) => {
                // A B-tree compares about twice as often as a binary search.
                budget.spend(2 * u64::from(names.len().max(2).ilog2()))?;
                Ok(Some(names.contains(id)))
            }
            Self::Grain(pattern) => {
                pattern.matches((!is_own).then_some(id), grains, budget).map(Some)
            }
            Self::Subnet(subnet) => subnet.matches(grains, budget).map(Some),
            Self::Pillar(pattern) => {
                pillar.map_or(Ok(None), |pillar| pattern.matches_pillar(pillar, !is_own, budget))
            }
        }
    }

    fn needs_pillar(&self) -> bool {
        match self {
            Self::Glob(_)
            | Self::Ids(_)
            | Self::Regex(_)
            | Self::List(_)
            | Self::Grain(_)
            | Self::Subnet(_) => false,
            Self::Pillar(_) => true,
            Self::All(nodes) | Self::Any(nodes) => nodes.iter().any(Self::needs_pillar),
            Self::Not(node) => node.needs_pillar(),
        }
    }

    fn needs_grains(&self) -> bool {
        match self {
            Self::Glob(_) | Self::Ids(_) | Self::Regex(_) | Self::List(_) => false,
            Self::Grain(_) | Self::Pillar(_) | Self::Subnet(_) => true,
            Self::All(nodes) | Self::Any(nodes) => nodes.iter().any(Self::needs_grains),
            Self::Not(node) => node.needs_grains(),
        }
    }
}

/// Returns whether `text` begins with a key that `delimiter` separates from a pattern.
fn has_key(text: &str, delimiter: &str) -> bool {
    text.split_once(delimiter).is_some_and(|(key, _)| !key.is_empty())
}

/// Fails if the glob `text`, found at `position`, is longer than [`TARGET_GLOB_BYTES_MAX`].
fn check_glob_length(text: &str, position: usize) -> Result<(), TargetError> {
    if text.len() <= TARGET_GLOB_BYTES_MAX {
        return Ok(());
    }
    Err(TargetError::GlobTooLong {
        glob: text.chars().take(20).collect(),
        position,
        len: text.len(),
    })
}

/// Returns the first 80 characters of `text`, for use in an error message.
fn truncate_for_message(text: &str) -> String {
    text.chars().take(80).collect()
}

#[cfg(test)]
mod cost_tests;
#[cfg(test)]
mod tests;
