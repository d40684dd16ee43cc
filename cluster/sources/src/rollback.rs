//! Rolls an environment back to an earlier revision (ADR 71).
//!
//! A rollback publishes the earlier revision's files and sources again, as a new revision. The
//! sources still contain the bad change, so the rollback also freezes the environment: it takes no
//! change from any source until an operator unfreezes it.

use crate::check::hidden_files;
use crate::publish::{Pusher, Sources, concurrent_change_error, invalid, no_environment};
use saltern_api_types::files::{PushResult, RollbackRequest};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::access::Actor;
use saltern_model::environment::{Advance, FileRevision};
use saltern_model::rollback::{History, RollbackRule};
use saltern_render::has_retired_ciphertext;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::{LogIndex, RequestId};

impl Sources {
    /// Makes an earlier revision of an environment current again, and freezes it there.
    /// A retry with the same `request_id` does not go back further.
    ///
    /// Fails with `Forbidden` unless `pusher` may roll the environment back, with `NotFound` if
    /// there is no such environment or revision, and with `Conflict` if the environment has changed
    /// meanwhile. Fails with `Invalid` if the pillar would get old secrets back that the request
    /// does not allow. Also fails if the revision cannot be replicated and committed.
    pub async fn roll_back(
        &self,
        pusher: &Pusher,
        request: RollbackRequest,
        request_id: RequestId,
    ) -> Result<PushResult, ApiError> {
        let RollbackRequest { tree, environment, to, replaces, with_old_secrets } = request;
        if let Err(denied) = pusher.grant.may_roll_back(&pusher.actor.name, tree, &environment) {
            let target = format!("{tree}/{environment}");
            let actor = pusher.actor.clone();
            self.consensus()
                .audit_denied_request(actor, "files.rollback".into(), target, denied.to_string())
                .await;
            return Err(ApiError::new(ApiErrorCode::Forbidden, denied.to_string()));
        }
        self.confirm().await?;

        // A retry gets the result of its first attempt.
        let tables = self.consensus().tables();
        let earlier_attempt = tables
            .stored_reply(request_id)
            .map_err(|error| ApiError::new(ApiErrorCode::Internal, error.to_string()))?;
        if let Some((index, applied)) = earlier_attempt {
            applied?;
            return Ok(self.result_for(tree, environment, index));
        }

        // Select the revision to restore.
        let record = tables.environment(tree, &environment);
        let record = record.ok_or_else(|| no_environment(tree, &environment))?;
        let current = &record.current;
        if replaces.is_some_and(|version| version != current.version) {
            return Err(concurrent_change_error(tree, &environment, Some(current)));
        }
        let (restored, _) = self.rollback_target(tree, &environment, to.as_deref())?;
        if restored.commit == current.commit {
            return Err(invalid(format!(
                "{tree}/{environment} is already at revision {}; choose an earlier one",
                current.commit.short()
            )));
        }

        // Like any new revision, it must be on a majority of the masters before it is committed.
        let _writing = self.files.block_collection(tree).await;
        self.files.require(tree, restored.commit).await?;
        if tree == TreeKind::Pillar && !with_old_secrets {
            self.refuse_old_secrets(&pusher.actor, &environment, restored.commit, current.commit)
                .await?;
        }

        // The list of hidden files is only informative, and must not keep a rollback from working.
        let sources = restored.sources.clone();
        let hidden = self
            .walk(tree, Some(&pusher.actor), move |repository| hidden_files(repository, &sources));
        let hidden = hidden.await.unwrap_or_default();

        let advance = Advance {
            tree,
            environment: environment.clone(),
            previous: Some(record.newest().version),
            commit: restored.commit,
            sources: restored.sources.clone(),
            subject: format!("rolled back from {}", current.commit.short()),
            forced: false,
            hidden,
            // The sources still have these files, and the next change checks them again.
            warnings: record.warnings.clone(),
            restores: Some(restored.version),
            replaces: Some(current.version),
        };
        let actor = Some(pusher.actor.clone());
        let index = self.files.advance(actor, advance, Some(request_id)).await?;
        Ok(self.result_for(tree, environment, index))
    }

    /// Fails with `Invalid` if the commit `restored` of the pillar may have an encrypted value that
    /// `current` lacks. Also fails if one of them cannot be read.
    async fn refuse_old_secrets(
        &self,
        actor: &Actor,
        environment: &Environment,
        restored: ObjectId,
        current: ObjectId,
    ) -> Result<(), ApiError> {
        let tree = TreeKind::Pillar;
        self.files.require(tree, current).await?;
        let has_old_secrets = self.walk(tree, Some(actor), move |repository| {
            has_retired_ciphertext(repository, restored, Some(current))
        });
        if !has_old_secrets.await? {
            return Ok(());
        }

        Err(invalid(format!(
            "cannot roll {tree}/{environment} back to revision {}, because it has encrypted values \
             that were replaced or removed since, or differs in too many files to tell; publish \
             the earlier files with the current secrets, or pass --with-old-secrets to bring the \
             old ones back",
            restored.short()
        )))
    }

    /// Returns the revision that a rollback to `to` would restore now, and the rule that chose it.
    ///
    /// Fails with `NotFound` if there is no such environment or revision, or if `to` is needed to
    /// choose one.
    pub fn rollback_target(
        &self,
        tree: TreeKind,
        environment: &Environment,
        to: Option<&str>,
    ) -> Result<(FileRevision, RollbackRule), ApiError> {
        let tables = self.consensus().tables();
        let record = tables.environment(tree, environment);
        let record = record.ok_or_else(|| no_environment(tree, environment))?;
        let revisions: Vec<FileRevision> = record.revisions().cloned().collect();

        let history = History { tree, environment, revisions: &revisions };
        let (restored, rule) = history
            .rollback_target(to, |commit| tables.hosts_on(tree, environment, commit).len())
            .map_err(|error| ApiError::new(ApiErrorCode::NotFound, error.to_string()))?;
        Ok((restored.clone(), rule))
    }

    /// Returns whether the environment is frozen.
    pub(crate) fn is_frozen(&self, tree: TreeKind, environment: &Environment) -> bool {
        let record = self.consensus().tables().environment(tree, environment);
        record.is_some_and(|record| record.freeze.is_some())
    }

    /// Fails if the environment is frozen. The state machine would refuse the change too,
    /// but only after it was replicated, and with an audit entry for each attempt.
    ///
    /// An operator gets `Conflict`. A watcher, which has no `actor`, gets `Busy` and tries again.
    pub(crate) fn require_not_frozen(
        &self,
        tree: TreeKind,
        environment: &Environment,
        actor: Option<&Actor>,
    ) -> Result<(), ApiError> {
        let record = self.consensus().tables().environment(tree, environment);
        let Some(notice) = record.and_then(|record| record.freeze_notice()) else { return Ok(()) };
        let code = if actor.is_some() { ApiErrorCode::Conflict } else { ApiErrorCode::Busy };
        Err(ApiError::new(code, notice))
    }

    /// Returns the result of the rollback in the log entry `index`, with a warning if the
    /// environment is still frozen.
    fn result_for(&self, tree: TreeKind, environment: Environment, index: LogIndex) -> PushResult {
        let record = self.consensus().tables().environment(tree, &environment);
        let commit = record.as_ref().map(|record| {
            let published = record.revisions().find(|revision| revision.version == index.0);
            published.unwrap_or(&record.current).commit
        });
        let warnings = record.iter().filter_map(|record| record.freeze_notice()).collect();
        PushResult { tree, environment, commit, is_staged: false, changed: true, warnings }
    }
}
