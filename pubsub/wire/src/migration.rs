//! The reports of `saltern assess` and `saltern state test`. The minion program produces them,
//! because it contains the state engine.

use crate::Map;
use crate::files::TopFileRule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The report of `saltern assess`, which shows how well an existing Salt state tree would work
/// under Saltern.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Assessment {
    /// The minions that the tree was rendered for.
    pub minions: Vec<String>,
    /// The number of SLS files in the state tree.
    pub sls: usize,
    /// The built-in state functions that the tree uses, each with the locations of its uses as
    /// `FILE:LINE`.
    pub native: BTreeMap<String, Vec<String>>,
    /// The number of renderings for which Saltern and stock Salt produced the same data. Present
    /// only with `--against-salt`.
    pub same_as_salt: Option<usize>,
    /// All problems and notes, most severe first.
    pub findings: Vec<Finding>,
    /// Whether the tree has no finding of the kinds `refused`, `mismatch` or `unknown`.
    pub ready: bool,
    /// A one-line recommendation on whether to migrate.
    pub verdict: String,
}

/// The directories of a tree by environment. The first directory that has a file wins.
pub type Roots = BTreeMap<String, Vec<PathBuf>>;

/// A source of the pillar tree: `pillar_roots`, or a repository of `git_pillar`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PillarSource {
    /// The directories with the source's files.
    pub roots: Roots,
    /// The rule for a repository's top file. `None` for `pillar_roots`.
    pub top_file: Option<TopFileRule>,
}

/// What a Salt master serves to its minions. `saltern assess` reads it from the master's
/// configuration and passes it to the minion program.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedTrees {
    /// The directories of the state tree by environment, including copies of git remotes.
    pub file_roots: Roots,
    /// The directories of the pillar tree by environment, including copies of git remotes.
    pub pillar_roots: Roots,
    /// The sources of the pillar tree, in the order of the configuration.
    pub pillar_sources: Vec<PillarSource>,
    /// Whether each repository of `git_pillar` sees only its own files.
    pub isolates_repositories: bool,
    /// Whether the repositories are merged before `pillar_roots` (`ext_pillar_first`).
    pub repositories_first: bool,
    /// The paths outside `file_roots` to which symbolic links may point.
    pub file_link_targets: Vec<PathBuf>,
    /// The paths outside `pillar_roots` to which symbolic links may point.
    pub pillar_link_targets: Vec<PathBuf>,
    /// The master's options for states and pillar, and its `nodegroups`.
    pub options: Map,
    /// The findings about the master's configuration.
    pub findings: Vec<Finding>,
}

/// A problem or note about one line of a Salt tree, found by `saltern assess`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// The effect on a migration to Saltern.
    pub kind: FindingKind,
    /// The path of the file within its tree. Pillar files have the prefix `pillar:`, and files
    /// outside `base` may have their environment as a prefix. A finding about a minion's system has
    /// `grains:` and the minion's id instead, and one about Salt's configuration an absolute path.
    pub file: String,
    /// The line number, starting at 1.
    pub line: usize,
    /// A description of the finding.
    pub message: String,
}

/// The effect of a finding on a migration from Salt to Saltern.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    /// Saltern cannot run this, even with the bridge to stock Salt.
    Refused,
    /// Stock Salt renders different data.
    Mismatch,
    /// The assessment could not evaluate this.
    Unknown,
    /// This runs only through the bridge to stock Salt.
    Bridge,
    /// This is not built into Saltern, but no rendering reached it.
    Unreached,
    /// This runs, but behaves differently than under stock Salt.
    Differs,
    /// A minion could obtain pillar data by faking a grain.
    Exposed,
}

/// The result of one expectation in a test file of `saltern state test`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TestCase {
    /// The path of the test file within the tree.
    pub file: String,
    /// A description of the expectation.
    pub name: String,
    /// Whether the expectation was met. Null if it was skipped.
    pub result: Option<bool>,
    /// The reason why the expectation failed or was skipped.
    pub comment: String,
}
