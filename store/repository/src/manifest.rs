//! The list of a revision's layers, for pillar environments with `git_pillar` repositories.
//!
//! Each such repository is rendered with its own top file, so the overlay is not enough. The
//! revision's commit has the layers as its parents, and its message describes them, one on each
//! line. The commit id thus determines the pillar, even after the environment has been removed.

use crate::budget::read_as;
use crate::draft::Draft;
use crate::engine::{Repository, RepositoryError};
use crate::view::read_commit;
use saltern_wire::files::{
    Commit, FormatError, ObjectId, ObjectKind, Source, SourceKind, TopFileRule,
};

/// The text of the commit's message before the lines of the layers.
const HEADING: &str = "Revision with repositories\n\n";

/// The name of each role in the commit's message.
const ROLE_NAMES: [(Role, &str); 5] = [
    (Role::Pushed, "pushed"),
    (Role::Watched, "watched"),
    (Role::Repository(TopFileRule::Always), "always"),
    (Role::Repository(TopFileRule::WhenSelected), "selected"),
    (Role::Repository(TopFileRule::Never), "mounted"),
];

/// The part that a layer plays in a pillar environment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A pushed branch or directory.
    Pushed,
    /// A directory of `pillar_roots`.
    Watched,
    /// A repository of `git_pillar`, with the rule for its top file.
    Repository(TopFileRule),
}

/// One layer of a revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The commit with the layer's files.
    pub layer: ObjectId,
    /// The part that the layer plays.
    pub role: Role,
    /// The rank of the source, which follows the order of the configuration.
    pub rank: u32,
    /// The name of the source.
    pub name: String,
}

impl Role {
    /// Returns the role of the layer of `source`.
    pub fn of(source: &Source) -> Self {
        match source.kind {
            SourceKind::Push | SourceKind::Directory => Self::Pushed,
            SourceKind::Roots | SourceKind::Remote => {
                source.top_file.map_or(Self::Watched, Self::Repository)
            }
        }
    }
}

/// Stores a commit that has the files of `overlaid` and lists its `sources`, and returns its id.
/// Returns `overlaid` itself if none of the sources is a repository of `git_pillar`.
///
/// Fails if an object cannot be read or stored.
pub fn attach(
    repository: &dyn Repository,
    overlaid: ObjectId,
    sources: &[Source],
) -> Result<ObjectId, RepositoryError> {
    if sources.iter().all(|source| source.top_file.is_none()) {
        return Ok(overlaid);
    }

    let line = |source: &Source| {
        let role = ROLE_NAMES.iter().find(|(role, _)| *role == Role::of(source));
        let role = role.map_or("", |(_, name)| *name);
        format!("{role} {} {}", source.rank, source.name.replace(char::is_control, " "))
    };
    let lines: Vec<_> = sources.iter().map(line).collect();
    let commit = Commit {
        tree: read_commit(repository, overlaid)?.tree,
        parents: sources.iter().map(|source| source.layer).collect(),
        subject: format!("{HEADING}{}", lines.join("\n")),
    };

    let mut draft = Draft::default();
    let revision = draft.add(commit.to_object())?;
    draft.store(repository)?;
    Ok(revision)
}

/// Returns the layers of `revision` in the order of their priority, or an empty list if it has no
/// repository of `git_pillar`.
///
/// Fails if the commit cannot be read or is malformed.
pub fn read(repository: &dyn Repository, revision: ObjectId) -> Result<Vec<Part>, RepositoryError> {
    let content = read_as(repository, revision, ObjectKind::Commit)?;
    let text = String::from_utf8_lossy(&content);
    let message = text.split_once("\n\n").map_or("", |(_, message)| message);
    let Some(lines) = message.strip_prefix(HEADING) else { return Ok(Vec::new()) };

    let parse = |(layer, line): (ObjectId, &str)| {
        let (role, rest) = line.split_once(' ')?;
        let (rank, name) = rest.split_once(' ')?;
        let (role, _) = ROLE_NAMES.into_iter().find(|(_, name)| *name == role)?;
        Some(Part { layer, role, rank: rank.parse().ok()?, name: name.into() })
    };
    let layers = Commit::parse(&content)?.parents.into_iter();
    let parts: Option<Vec<Part>> = layers.zip(lines.lines()).map(parse).collect();
    parts.ok_or_else(|| FormatError::Malformed("commit").into())
}
