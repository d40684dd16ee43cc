//! Builds the revision that an environment would have after a branch is merged, for a preview.
//!
//! The branch's files take the place of one source, and the revision is then built and checked like
//! a published one. All new objects stay in a [`ScratchRepository`], so nothing reaches the disk,
//! the log or another master. A preview thus needs only the permission to read the tree.

use crate::check::Candidate;
use crate::publish::{Pusher, Sources, blocking, invalid, no_environment};
use crate::slots::WorkSlot;
use crate::upload::OBJECTS_MAX;
use base64::prelude::{BASE64_STANDARD, Engine};
use saltern_api_types::branch::{
    BranchContent, BranchTree, BranchUpload, ReplacedRevision, replaced_source,
};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::environment::FileRevision;
use saltern_render::preview::Branch;
use saltern_repository::{Repository, RepositoryError, ScratchRepository, View, layer};
use saltern_wire::files::{Environment, ObjectId, Root, Source, TreeKind};
use std::sync::Arc;

/// One operator's permission to keep a branch in this master's memory. Keep it until the preview
/// has ended.
pub struct BranchSlot {
    sources: Arc<Sources>,
    reader: Pusher,
    slot: Arc<WorkSlot>,
}

/// The revision that an environment would have after a merge.
pub struct MergedRevision {
    /// The revision, and the repository that has it.
    pub branch: Branch,
    /// The environment's current revision.
    pub replaces: ReplacedRevision,
    /// The problems for which the revision would not be published.
    pub refusals: Vec<String>,
    /// Warnings about the files, such as that another source hides one.
    pub warnings: Vec<String>,
}

impl BranchSlot {
    /// Waits until the limit on concurrent previews allows one more.
    ///
    /// Fails with `Forbidden` unless `reader` may read the state tree, because a branch can include
    /// any file of it. Fails with `Busy` if no slot becomes free.
    pub async fn acquire(sources: &Arc<Sources>, reader: Pusher) -> Result<Self, ApiError> {
        sources.require_read_permission(&reader, TreeKind::Files).await?;
        let slot = Arc::new(sources.acquire_preview_slot(&reader).await?);
        Ok(Self { sources: Arc::clone(sources), reader, slot })
    }

    /// Builds the revision that `environment` of `tree` would have with the files of `branch`.
    ///
    /// Fails with `Forbidden` if the operator may not read `tree`, and with `NotFound` if an
    /// environment does not exist. Fails with `Invalid` if the upload is malformed or exceeds the
    /// limits of a tree, or if it is unclear which source it replaces. Also fails without a quorum.
    pub async fn merge(
        &self,
        tree: TreeKind,
        environment: &Environment,
        branch: BranchTree,
    ) -> Result<MergedRevision, ApiError> {
        self.sources.require_read_permission(&self.reader, tree).await?;
        self.sources.confirm().await?;
        let FileRevision { commit: current, mut sources, .. } =
            self.held(tree, environment).await?;
        let base = Arc::clone(self.sources.files.repository(tree));
        let repository: Arc<dyn Repository> = Arc::new(ScratchRepository::over(base));

        // Put the branch's files in the place of their source.
        let published = sources.clone();
        let wanted = branch.source.as_deref();
        let is_upload = matches!(branch.content, BranchContent::Upload(_));
        match branch.content {
            BranchContent::Environment(name) => {
                let other = self.held(tree, &name).await?;
                take_layers(tree, &mut sources, &other, wanted)?;
            }
            BranchContent::Upload(upload) => {
                let index = replaced_source(tree, &sources, wanted)?;
                sources[index].layer =
                    self.walk(&repository, move |repository| import(repository, upload)).await?;
            }
        }

        let changed = sources.iter().find(|new| !published.contains(new)).map(|new| new.kind);
        let candidate = Candidate {
            sources,
            changed,
            current: Some(current),
            unchecked: self.sources.config.sls_check_ignore.clone(),
            known: Vec::new(),
            is_strict: changed.is_some_and(|kind| self.sources.is_strict(kind)),
            is_confidential: false,
            is_by_operator: true,
            pillars: self.sources.pillars.clone(),
            clock: Arc::clone(self.sources.consensus().clock()),
        };
        let built = self.walk(&repository, move |repository| candidate.build(repository)).await?;
        let commit = built.revision;

        // A file that a push would be refused for is a result of the preview, not an error.
        let checked =
            self.run(&repository, move |repository| match built.check_content(&**repository) {
                Ok(findings) => Ok((Vec::new(), findings.warnings)),
                Err(RepositoryError::Refused(found)) => {
                    Ok((found.lines().map(Into::into).collect(), Vec::new()))
                }
                Err(error) => Err(error),
            });
        let (refusals, mut warnings) = checked.await?;

        // The most likely reason for a lost top file is that the caller sent the wrong directory.
        let loses_top_file = self.run(&repository, move |repository| {
            let top_file = |commit| View::open(Arc::clone(repository), commit)?.entry("top.sls");
            Ok(top_file(current)?.is_some() && top_file(commit)?.is_none())
        });
        if loses_top_file.await? {
            let has_one_below = self.walk(&repository, move |repository| {
                let entries = View::open(Arc::clone(repository), commit)?.list_uncached()?;
                Ok(entries.keys().any(|path| path.ends_with("/top.sls")))
            });
            if is_upload && has_one_below.await? {
                let option = if tree == TreeKind::Pillar { "--pillar-dir" } else { "--states-dir" };
                let message = format!(
                    "the branch has top.sls only in a subdirectory; name that directory with \
                     {option}, relative to the top of the commit or of the previewed directory"
                );
                return Err(ApiError::new(ApiErrorCode::Invalid, message));
            }
            warnings.push(format!("the branch removes top.sls from the {tree} tree"));
        }

        let replaces = ReplacedRevision { tree, commit: current };
        Ok(MergedRevision { branch: Branch { repository, commit }, replaces, refusals, warnings })
    }

    /// Returns the current revision of the environment `name`, once this master has its files.
    async fn held(&self, tree: TreeKind, name: &Environment) -> Result<FileRevision, ApiError> {
        let record = self.sources.consensus().tables().environment(tree, name);
        let current = record.ok_or_else(|| no_environment(tree, name))?.current;
        self.sources.files.require(tree, current.commit).await?;
        Ok(current)
    }

    /// Works like [`Self::run`], within the limit on concurrent walks through a revision.
    async fn walk<T: Send + 'static>(
        &self,
        repository: &Arc<dyn Repository>,
        work: impl FnOnce(&Arc<dyn Repository>) -> Result<T, RepositoryError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let slot = self.sources.acquire_walk_slot(Some(&self.reader.actor)).await?;
        self.run(repository, move |repository| work(repository).inspect(|_| drop(slot))).await
    }

    /// Runs `work` on a thread that may block. Its errors are not reported as damage to the
    /// master's repository, because a caller can provoke them.
    async fn run<T: Send + 'static>(
        &self,
        repository: &Arc<dyn Repository>,
        work: impl FnOnce(&Arc<dyn Repository>) -> Result<T, RepositoryError> + Send + 'static,
    ) -> Result<T, ApiError> {
        // The work continues even if the request is cancelled, so it keeps the slot.
        let slot = Arc::clone(&self.slot);
        let repository = Arc::clone(repository);
        blocking(move || work(&repository).inspect(|_| drop(slot))).await
    }
}

/// Stores `upload` as a layer, checks that it is complete and within the limits of a tree, and
/// returns its id.
fn import(
    repository: &Arc<dyn Repository>,
    upload: BranchUpload,
) -> Result<ObjectId, RepositoryError> {
    let BranchUpload { files, modes, count, objects } = upload;
    let refusal = |cause: String| {
        RepositoryError::Refused(format!(
            "invalid branch: {cause}; send it with `saltern plan --branch`"
        ))
    };
    if count as usize > OBJECTS_MAX {
        return Err(refusal(format!("{count} objects exceed the limit of {OBJECTS_MAX}")));
    }

    let stream = BASE64_STANDARD.decode(objects).map_err(|error| refusal(error.to_string()))?;
    repository.write(count, &mut stream.as_slice())?;
    drop(stream);

    let checked = layer::from_root(&**repository, Root { files, modes })
        .and_then(|layer| layer::check(&View::open(Arc::clone(repository), layer)?).map(|_| layer));
    if let Err(RepositoryError::Missing(id)) = checked {
        return Err(refusal(format!("object {id} is missing")));
    }
    checked
}

/// Replaces layers of `sources` with those of `branch`, the revision of another environment.
///
/// Each of the branch's sources replaces the one that comes from the same place in the
/// configuration, so a remote without that branch keeps its files. If there is only one source to
/// replace, or `wanted` names one, all files of the branch take its place.
fn take_layers(
    tree: TreeKind,
    sources: &mut [Source],
    branch: &FileRevision,
    wanted: Option<&str>,
) -> Result<(), ApiError> {
    if wanted.is_none() {
        let counterpart = |new: &Source| {
            sources.iter().position(|old| old.kind == new.kind && old.rank == new.rank)
        };
        let indexes: Option<Vec<usize>> = branch.sources.iter().map(counterpart).collect();
        if let Some(indexes) = indexes {
            for (index, new) in indexes.into_iter().zip(&branch.sources) {
                sources[index].layer = new.layer;
            }
            return Ok(());
        }
    }

    let index = replaced_source(tree, sources, wanted)?;
    sources[index].layer = match &branch.sources[..] {
        [only] => only.layer,
        several if several.iter().all(|source| source.top_file.is_none()) => branch.commit,
        _ => {
            return Err(invalid(
                "the branch has several pillar sources with their own top files, which cannot \
                 replace a single one; preview it from a checkout",
            ));
        }
    };
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;
    use saltern_wire::files::{SourceKind, TopFileRule};

    /// Merges a branch into an environment. Both are given as the ranks of their remotes. Returns
    /// for each source 0 if it is kept, 1 for a layer of the branch, and 2 for all of its files.
    fn merge(
        base: &[u32],
        branch: &[u32],
        top_file: Option<TopFileRule>,
    ) -> Result<Vec<u8>, String> {
        let remotes = |ranks: &[u32], layer| {
            Vec::from_iter(ranks.iter().map(|rank| Source {
                kind: SourceKind::Remote,
                name: format!("remote-{rank}"),
                rank: *rank,
                layer: ObjectId([layer; 20]),
                commit: None,
                master: None,
                top_file,
            }))
        };
        let branch = FileRevision {
            commit: ObjectId([2; 20]),
            version: 1,
            generation: 1,
            time: LogicalTime::ZERO,
            by: String::new(),
            subject: String::new(),
            forced: false,
            is_staged: false,
            restores: None,
            promoted: None,
            replaced: None,
            sources: remotes(branch, 1),
        };

        let mut sources = remotes(base, 0);
        take_layers(TreeKind::Pillar, &mut sources, &branch, None)
            .map_err(|error| error.message)?;
        Ok(sources.iter().map(|source| source.layer.0[0]).collect())
    }

    #[test]
    fn a_branch_replaces_its_own_sources_or_the_only_one() {
        assert_eq!(merge(&[1, 2, 3], &[1, 3], None), Ok(vec![1, 0, 1]));
        assert_eq!(merge(&[1], &[2], None), Ok(vec![1]));
        assert_eq!(merge(&[1], &[1, 2], None), Ok(vec![2]));
    }

    #[test]
    fn an_ambiguous_branch_is_refused() {
        assert!(merge(&[1, 2], &[3], None).unwrap_err().contains("--pillar-source"));

        let refusal = merge(&[1], &[1, 2], Some(TopFileRule::Always)).unwrap_err();
        assert!(refusal.contains("the branch has several pillar sources with their own top files"));
    }
}
