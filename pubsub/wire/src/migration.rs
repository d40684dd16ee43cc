//! The reports of `saltern migrate assess` and `saltern files test`. The minion program produces
//! them, because it contains the state engine.

use crate::files::TopFileRule;
use crate::{Map, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The report of `saltern migrate assess`, which says whether each host will behave as it does
/// under Salt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Assessment {
    /// The worst verdict of the hosts, or `no` if a feature of the installation is refused.
    pub verdict: Verdict,
    /// Whether the verdict is `yes` or `bridge`.
    pub ready: bool,
    /// The verdict in words.
    pub summary: String,
    /// The result for each host, by its id.
    pub hosts: BTreeMap<String, HostAssessment>,
    /// The findings that change no host's states or pillar, such as a lost feature of the master.
    pub installation: Vec<Finding>,
    /// The findings in orchestrations. They count for no verdict.
    pub orchestrations: Vec<Finding>,
    /// The findings in files and branches that no assessed host has reached. They count for no
    /// verdict.
    pub unused: Vec<Finding>,
    /// The number of SLS files in the state tree.
    pub sls: usize,
    /// The value of the setting `salt_compatibility` with which the hosts were assessed.
    pub salt_compatibility: u64,
    /// The number of renderings for which Saltern and stock Salt produced the same data. Present
    /// only with `--against-salt`.
    pub same_as_salt: Option<usize>,
}

/// The assessment of one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostAssessment {
    /// The verdict that follows from the findings.
    pub verdict: Verdict,
    /// The number of states that were checked.
    pub states: usize,
    /// The problems and notes, most severe first.
    pub findings: Vec<Finding>,
}

/// The answer to the question whether a host will behave as it does under Salt.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "AssessmentVerdict")]
pub enum Verdict {
    /// It will, without Salt. The tree's own modules need `python3`.
    Yes,
    /// It will, with the bridge to stock Salt.
    Bridge,
    /// This machine cannot tell.
    Unknown,
    /// It will not.
    No,
}

impl Verdict {
    /// Returns the verdict that the most severe of `findings` leads to.
    pub fn of(findings: &[Finding]) -> Self {
        findings.iter().map(|finding| finding.kind.verdict()).max().unwrap_or(Self::Yes)
    }
}

impl FindingKind {
    /// Returns the best verdict that a host with such a finding can get.
    pub fn verdict(self) -> Verdict {
        match self {
            Self::Refused | Self::Mismatch => Verdict::No,
            Self::Unknown => Verdict::Unknown,
            Self::Bridge => Verdict::Bridge,
            Self::Warning | Self::Differs | Self::Exposed => Verdict::Yes,
        }
    }
}

/// A module of a master's `ext_pillar` or `master_tops`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalSource {
    /// The name of Salt's module.
    pub name: String,
    /// The module's arguments.
    pub arguments: Value,
    /// Whether masters read the source without stock Salt.
    pub is_built_in: bool,
    /// The file of Salt's configuration that names the module.
    pub file: String,
    /// The line of the key in that file, starting at 1.
    pub line: usize,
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

/// What a Salt master serves to its minions. `saltern migrate assess` reads it from the master's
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
    /// The master's `salt_options` and `extension_modules`.
    pub salt_options: Map,
    /// Whether pillar templates may use the master's host (`pillar_host_access`).
    pub host_access: bool,
    /// The entries of `ext_pillar` other than git.
    pub external_pillar: Vec<ExternalSource>,
    /// The entries of `master_tops`.
    pub master_tops: Vec<ExternalSource>,
    /// The directories of the reactor tree.
    pub reactor_roots: Vec<PathBuf>,
    /// The reaction files, as globs for `salt://` URLs or absolute paths.
    pub reactions: Vec<String>,
    /// The globs of the files that are not served (`file_ignore_glob`).
    pub ignored_files: Vec<String>,
    /// The paths of the state tree that masters serve and Salt hides, each with the reason.
    pub hidden_by_salt: Vec<(PathBuf, String)>,
    /// The SLS that the minions apply at each start, with `startup_states: sls`.
    pub startup_sls: Vec<String>,
    /// Whether Salt serves further files, from a backend that Saltern lacks.
    pub lacks_files: bool,
    /// The findings about the configuration that change the states or the pillar of every host.
    pub host_findings: Vec<Finding>,
    /// The other findings about the configuration.
    pub findings: Vec<Finding>,
}

/// A problem or note about one line of a Salt tree, found by `saltern migrate assess`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// The effect on a migration to Saltern.
    pub kind: FindingKind,
    /// The path of the file within its tree. Pillar files have the prefix `pillar:`, and files
    /// outside `base` may have their environment as a prefix. A finding about a minion's system has
    /// `grains:` and a grain's name instead, and one about Salt's configuration an absolute path.
    pub file: String,
    /// The line number, starting at 1. It is 0 if the finding is about no particular line.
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
    /// This is a mistake that Salt ignores too, or a state that fails in Salt too.
    Warning,
    /// This runs, but behaves differently than under stock Salt.
    Differs,
    /// A minion could obtain pillar data by faking a grain.
    Exposed,
}

/// The result of one expectation in a test file of `saltern files test`.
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
