//! Serves `git push`.
//!
//! Git itself checks and stores the pack. This module decides whether a branch may move, and the
//! state machine has the final say when it applies the log entry.

use super::protocol::{PushCommands, RefUpdate};
use super::{BASE_BRANCHES, require_any_push_permission};
use crate::publish::{
    Pusher, SourceChange, Sources, as_git_repository, blocking, concurrent_change_error, invalid,
};
use crate::spool::{SpaceAllowance, read_part};
use saltern_api_types::files::PushResult;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_repository::layer::{self, ImportOptions};
use saltern_repository::{Repository, RepositoryError, UntrustedPack, read_commit};
use saltern_wire::files::{Environment, ObjectId, Source, SourceKind, TreeKind};
use std::fs::File;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The maximum size of the commands at the start of a push, in bytes.
const COMMANDS_BYTES_MAX: u64 = 256 * 1024;

/// Handles a `git push` request and returns the response for the git client. Each branch is updated
/// or rejected on its own, and the response reports which.
///
/// Fails if `pusher` may not push to any environment of `tree`, or if the commands of the request
/// cannot be read or parsed.
pub async fn receive_pack(
    sources: &Sources,
    pusher: &Pusher,
    tree: TreeKind,
    mut body: impl AsyncRead + Unpin,
) -> Result<Vec<u8>, ApiError> {
    require_any_push_permission(sources, pusher, tree).await?;
    let head = read_part(&mut body, COMMANDS_BYTES_MAX).await?;
    let (commands, rest) = PushCommands::parse(&head).ok_or_else(|| {
        invalid(
            "invalid git push: the request is malformed, or exceeds the limit of 256 refs; push \
             fewer branches at once, or check any proxy in front of the master if you pushed only \
             a few",
        )
    })?;
    if commands.updates.is_empty() {
        // Git sends an empty request to test its credentials before it sends a large pack.
        return Ok(Vec::new());
    }

    let outcomes = GitPush { sources, pusher, tree }.run(&commands, rest.chain(body)).await;
    let outcomes = outcomes.unwrap_or_else(|failure| vec![Err(failure); commands.updates.len()]);
    Ok(commands.report(&outcomes.into_iter().map(outcome_message).collect::<Vec<_>>()))
}

/// Converts the outcome of one ref update into the message that git shows to the user.
fn outcome_message(outcome: Result<PushResult, ApiError>) -> Result<String, String> {
    match outcome {
        Ok(pushed) => Ok(pushed
            .warnings
            .iter()
            .map(|text| format!("warning: {text}\n"))
            .chain([pushed.to_string()])
            .collect()),
        Err(failure) if failure.code == ApiErrorCode::Unknown => {
            Err("the outcome is unknown: the push may or may not have been committed; push again, \
                 to any master"
                .into())
        }
        Err(failure) => Err(failure.message),
    }
}

/// The context of one `git push` request.
struct GitPush<'a> {
    sources: &'a Sources,
    pusher: &'a Pusher,
    tree: TreeKind,
}

/// A pushed commit that was converted into a layer (a commit with the files to serve).
struct ImportedCommit {
    layer: ObjectId,
    subject: String,
    notes: Vec<String>,
    stored_bytes: u64,
    is_fast_forward: bool,
}

impl GitPush<'_> {
    /// Receives the pack and applies each ref update. Returns one result per update.
    ///
    /// The outer error means that the whole push failed, for example because the pack could not be
    /// stored.
    async fn run(
        &self,
        commands: &PushCommands,
        pack: impl AsyncRead + Unpin,
    ) -> Result<Vec<Result<PushResult, ApiError>>, ApiError> {
        let Self { sources, pusher, tree } = *self;
        let _permit = sources.acquire_push_slot(pusher).await?;

        // Save the upload to a file before blocking garbage collection, because the client may be
        // slow.
        let pack =
            SpaceAllowance::of(sources, tree, Some(&pusher.actor)).await?.spool(pack).await?;
        let _writing = sources.files.block_collection(tree).await;

        // The upload may have taken a long time, so measure the free space again.
        let allowance = SpaceAllowance::of(sources, tree, Some(&pusher.actor)).await?;

        // Store the pack only if the pusher is allowed to make an update that needs it. Only the
        // verdict matters here, not the message.
        let force = false;
        let may_push = |(_, environment): (&str, Environment)| {
            pusher.grant.may_push("", tree, &environment, force).is_ok()
        };
        let needs_pack = |update: &RefUpdate| {
            update.new.is_some() && environment_of(&update.reference).is_ok_and(may_push)
        };
        if commands.updates.iter().any(needs_pack)
            && let Err(mut failure) = self.store(pack, &allowance).await
        {
            if commands.is_shallow {
                failure.message +=
                    "\nthis clone is shallow; run `git fetch --unshallow`, then push again";
            }
            return Err(failure);
        }

        let mut outcomes = Vec::new();
        for update in &commands.updates {
            outcomes.push(self.update_branch(update, &allowance).await);
        }

        Ok(outcomes)
    }

    /// Charges the size of `pack` to the pusher's quota, and stores its objects in the repository.
    async fn store(&self, pack: File, allowance: &SpaceAllowance<'_>) -> Result<(), ApiError> {
        let pack = blocking(move || UntrustedPack::measure(pack)).await?;
        allowance.reserve(pack.stored_bytes_max())?;
        self.sources
            .with_repository(self.tree, move |repository| {
                as_git_repository(repository)?.receive(pack)
            })
            .await
    }

    /// Moves, creates or deletes one branch, and publishes the resulting revision of its
    /// environment.
    async fn update_branch(
        &self,
        update: &RefUpdate,
        allowance: &SpaceAllowance<'_>,
    ) -> Result<PushResult, ApiError> {
        let Self { sources, pusher, tree } = *self;
        let (branch, environment) = environment_of(&update.reference)?;
        let force = false;
        sources.require_push_permission(pusher, tree, &environment, force).await?;
        let kind = SourceKind::Push;
        let replaced = self.replaced_sources(branch, &environment, update).await?;
        let old = replaced.first().and_then(|source| source.commit);

        // Start with the change that deletes the branch, which always counts as forced. If the
        // update names a new commit, the next step fills it in.
        let mut change = SourceChange {
            tree,
            environment,
            kind,
            expected: replaced,
            sources: Vec::new(),
            subject: format!("deleted the branch {branch}"),
            forced: true,
            actor: Some(pusher.actor.clone()),
            notes: Vec::new(),
        };

        if let Some(new) = update.new {
            // The commit is imported as a layer, which holds the files to serve. Its size is known
            // only after it is stored. Reserving 0 bytes fails if the layers of this push's earlier
            // branches have exceeded the quota.
            allowance.reserve(0)?;
            let ImportedCommit { layer, subject, notes, stored_bytes, is_fast_forward } = sources
                .walk(tree, Some(&pusher.actor), move |repository| import(repository, old, new))
                .await?;
            allowance.record(stored_bytes);

            // The rank orders the sources of an environment. A push is the only source of its kind,
            // so its index is 0.
            let rank = sources.config.rank(tree, kind, 0);
            let source = Source {
                kind,
                name: branch.into(),
                rank,
                layer,
                commit: Some(new),
                master: None,
                top_file: None,
            };
            let forced = !is_fast_forward || self.disables_top_file(&change.environment);
            change = SourceChange { sources: vec![source], subject, notes, forced, ..change };
        }

        // Check the permission again, now that it is known whether the push is forced.
        sources.require_push_permission(pusher, tree, &change.environment, change.forced).await?;
        sources.publish(change).await
    }

    /// Returns whether a push to `environment` would disable its current pillar top file. This
    /// happens with the first push to a pillar environment whose sources all come from the masters'
    /// configuration.
    fn disables_top_file(&self, environment: &Environment) -> bool {
        let is_configured = |source: &Source| source.kind.is_configured();
        let newest = self.sources.newest(self.tree, environment);
        self.tree == TreeKind::Pillar
            && newest.is_some_and(|newest| newest.sources.iter().all(is_configured))
    }

    /// Returns the pushed source that `update` replaces. The list is empty if the branch is new.
    ///
    /// Fails if the environment follows a different branch, or if the branch is not at the commit
    /// that the client expects.
    async fn replaced_sources(
        &self,
        branch: &str,
        environment: &Environment,
        update: &RefUpdate,
    ) -> Result<Vec<Source>, ApiError> {
        let Self { sources, tree, .. } = *self;
        sources.confirm().await?;
        let replaced = sources.sources_of_kind(tree, environment, SourceKind::Push);

        // The first branch that was pushed to an environment remains its only one.
        if let Some(Source { name, .. }) = replaced.iter().find(|source| source.name != branch) {
            return Err(invalid(format!(
                "environment {tree}/{environment} is updated from branch {name}, not {branch}; \
                 push with the refspec {branch}:{name}"
            )));
        }

        if update.new.is_some() {
            require_no_nested_branch(sources, tree, branch)?;
        }

        // The branch must be at the expected commit, or already at the new one (a repeated push). A
        // branch that all masters have lost accepts any push.
        let tip = replaced.first().and_then(|source| source.commit);
        if tip != update.old && tip != update.new && !sources.is_lost(tree, environment).await {
            let newest = sources.newest(tree, environment);
            if update.old.is_none()
                && let Some(newest) = &newest
            {
                // The client may think that the branch is new because this master lacks its files
                // and did not advertise it. Report that instead of a conflict.
                sources.files.require(tree, newest.commit).await?;
            }
            return Err(concurrent_change_error(tree, environment, newest.as_ref()));
        }

        Ok(replaced)
    }
}

/// Converts the pushed commit `new` into a layer (a commit with the files to serve), and determines
/// whether it is a fast-forward from `old`. Fails if the push did not include `new`.
fn import(
    repository: &Arc<dyn Repository>,
    old: Option<ObjectId>,
    new: ObjectId,
) -> Result<ImportedCommit, RepositoryError> {
    if !repository.missing(&[new])?.is_empty() {
        return Err(RepositoryError::Refused(format!(
            "the push is incomplete: commit {new} is missing; push again"
        )));
    }

    let subject = read_commit(&**repository, new)?.subject;
    let is_fast_forward = match old {
        Some(old) => {
            repository.missing(&[old])?.is_empty()
                && as_git_repository(repository)?.is_ancestor(old, new)?
        }
        None => true,
    };

    let layer::Imported { layer, notes, stored_bytes, .. } = layer::from_commit(
        repository,
        new,
        ImportOptions { keeps_history: true, ..ImportOptions::default() },
    )?;
    Ok(ImportedCommit { layer, subject, notes, stored_bytes, is_fast_forward })
}

/// Fails if `branch` and a pushed branch have names such as `a` and `a/b`. Git cannot clone a
/// repository that has both.
fn require_no_nested_branch(
    sources: &Sources,
    tree: TreeKind,
    branch: &str,
) -> Result<(), ApiError> {
    let is_below = |inner: &str, outer: &str| inner.starts_with(&format!("{outer}/"));
    let records = sources.consensus().tables().environments().into_iter();
    let of_tree = records.filter(|record| record.tree == tree);
    let all = of_tree.flat_map(|record| record.newest().sources.clone());
    let mut pushed = all.filter(|source| source.kind == SourceKind::Push).map(|source| source.name);
    match pushed.find(|other| is_below(other, branch) || is_below(branch, other)) {
        Some(other) => Err(invalid(format!(
            "the branch {branch} collides with the branch {other}, because git cannot have both; \
             rename one of them"
        ))),
        None => Ok(()),
    }
}

/// Returns the branch name in `reference` and the environment that it maps to. Fails unless
/// `reference` is a branch whose name is valid for both git and Salt.
fn environment_of(reference: &str) -> Result<(&str, Environment), ApiError> {
    let is_git_name = |name: &&str| {
        let has_lock = name.split('/').any(|part| part.ends_with(".lock"));
        !name.contains("..") && !name.ends_with('.') && !has_lock && *name != "HEAD"
    };
    let branch = reference.strip_prefix("refs/heads/").filter(is_git_name);
    let branch = branch.ok_or_else(|| {
        invalid(format!(
            "cannot push {reference}: masters accept only branches with valid names, not tags or \
             other refs"
        ))
    })?;
    Ok((
        branch,
        Environment::new(if BASE_BRANCHES.contains(&branch) { "base" } else { branch })
            .map_err(invalid)?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_branch_is_the_environment_of_its_name_except_for_main_and_master() {
        for (branch, expected) in
            [("main", "base"), ("master", "base"), ("dev", "dev"), ("a/b", "a/b")]
        {
            let (_, environment) = environment_of(&format!("refs/heads/{branch}")).unwrap();

            assert_eq!(environment.as_str(), expected);
        }
    }

    #[test]
    fn only_branches_that_git_and_salt_can_both_name_may_be_pushed() {
        let refused = [
            "refs/tags/v1",
            "refs/heads/feature/.x",
            "refs/heads/feature//x",
            "refs/heads/a.lock/x",
            "refs/heads/a..b",
            "refs/heads/dev.",
            "refs/heads/dev.lock",
            "refs/heads/HEAD",
            "main",
        ];

        for reference in refused {
            assert!(environment_of(reference).is_err(), "{reference}");
        }
    }
}
