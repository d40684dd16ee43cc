//! The request that brings a branch to a master for a preview, and the stream that answers it.

use super::preview::{Preview, PreviewProgress};
use super::{Answer, ApiError, ApiErrorCode};
use saltern_wire::files::{Environment, ObjectId, Source, TreeKind};
use saltern_wire::target::Target;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum size of the new and changed files of a previewed branch, in bytes. The master keeps
/// them in memory.
pub const BRANCH_BYTES_MAX: usize = 16 << 20;

/// A request to compare a branch with the current revision of an environment. It needs `states`,
/// `pillar` or both.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PreviewRequest {
    /// The environment into which the branch would be merged.
    #[serde(default)]
    pub environment: Environment,
    /// The minions to compare. Those that the caller may not read are left out.
    pub target: Target,
    /// The branch's state tree. Null keeps the current one.
    #[serde(default)]
    pub states: Option<BranchTree>,
    /// The branch's pillar tree. Null keeps the current one.
    #[serde(default)]
    pub pillar: Option<BranchTree>,
}

/// The states or the pillar of a branch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BranchTree {
    /// The name of the environment's source that the files replace, or a unique part of that name.
    /// An upload needs it if the environment has several sources.
    #[serde(default)]
    pub source: Option<String>,
    /// The branch's files.
    pub content: BranchContent,
}

/// The files of a branch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BranchContent {
    /// The current files of another environment.
    Environment(Environment),
    /// Files that come with the request. The master discards them after the preview.
    Upload(BranchUpload),
}

/// A directory as git objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BranchUpload {
    /// The git tree id of the directory.
    pub files: ObjectId,
    /// The id of the blob that lists file modes, as in a push.
    #[serde(default)]
    pub modes: Option<ObjectId>,
    /// The number of git objects in `objects`.
    pub count: u32,
    /// The git objects in the format of a push, encoded in Base64. Those that `/v1/files/list`
    /// shows for the environment may be left out.
    pub objects: String,
}

/// A message in the stream of a preview. A stream that ends without `done` has no result.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PreviewEvent {
    /// The progress so far.
    Progress(PreviewProgress),
    /// The result, which ends the stream.
    Done(Box<Answer<PreviewReport>>),
    /// The reason why there is no result, which ends the stream.
    Error(ApiError),
}

/// The effect that a branch would have, and the revisions with which it was compared.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PreviewReport {
    /// The environment into which the branch would be merged.
    pub environment: Environment,
    /// The revisions that the branch would replace.
    pub replaces: Vec<ReplacedRevision>,
    /// The problems for which the masters would refuse to publish the branch, such as syntax
    /// errors.
    pub refusals: Vec<String>,
    /// The effect on the minions.
    #[serde(flatten)]
    pub effect: Preview,
}

/// A current revision that a branch would replace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplacedRevision {
    /// The tree of the revision: files or pillar.
    pub tree: TreeKind,
    /// The commit id of the revision.
    pub commit: ObjectId,
}

/// Returns the index of the source that a branch replaces. `wanted` is its name or a unique part of
/// it, and may be `None` if there is only one source.
///
/// Fails with `Invalid` unless exactly one of `sources` matches.
pub fn replaced_source(
    tree: TreeKind,
    sources: &[Source],
    wanted: Option<&str>,
) -> Result<usize, ApiError> {
    let wanted = wanted.unwrap_or_default();
    let names: Vec<&str> = sources.iter().map(|source| source.name.as_str()).collect();
    let is_exact = names.contains(&wanted);
    let matches = |name: &str| if is_exact { name == wanted } else { name.contains(wanted) };
    let found: Vec<usize> = (0..names.len()).filter(|index| matches(names[*index])).collect();
    if let [only] = found[..] {
        return Ok(only);
    }

    let option = if tree == TreeKind::Pillar { "--pillar-source" } else { "--states-source" };
    let message = format!(
        "cannot tell which source of the environment the branch replaces; choose one of {names:?} \
         with {option}"
    );
    Err(ApiError::new(ApiErrorCode::Invalid, message))
}
