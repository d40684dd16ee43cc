//! Rolls an environment back to an earlier revision (ADR 71).
//!
//! A rollback publishes the earlier revision's files and sources again, as a new revision. The
//! sources still contain the bad change, so the rollback also holds the environment: it takes no
//! change from any source until an operator resumes it.

use crate::check::hidden_files;
use crate::publish::{Pusher, Sources, concurrent_change_error, invalid, no_environment};
use saltern_api_types::files::{PushResult, RollbackRequest};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::access::Actor;
use saltern_model::environment::{Advance, FileRevision};
use saltern_model::rollback::{History, hold_notice};
use saltern_wire::RequestId;
use saltern_wire::files::{Environment, TreeKind};

impl Sources {
    /// Makes an earlier revision of an environment current again, and holds the environment there.
    /// A retry with the same `request_id` does not go back further.
    ///
    /// Fails with `Forbidden` unless `pusher` may roll the environment back, with `NotFound` if
    /// there is no such environment or revision, and with `Conflict` if the environment has changed
    /// meanwhile. Also fails if the revision cannot be replicated and committed.
    pub async fn roll_back(
        &self,
        pusher: &Pusher,
        request: RollbackRequest,
        request_id: RequestId,
    ) -> Result<PushResult, ApiError> {
        let RollbackRequest { tree, environment, to, replaces } = request;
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
        if let Some((_, applied)) = earlier_attempt {
            applied?;
            return Ok(self.result_for(tree, environment));
        }

        // Select the revision to restore.
        let record = tables.environment(tree, &environment);
        let record = record.ok_or_else(|| no_environment(tree, &environment))?;
        let current = &record.current;
        if replaces.is_some_and(|version| version != current.version) {
            return Err(concurrent_change_error(tree, &environment, Some(current)));
        }
        let revisions: Vec<FileRevision> = record.revisions().cloned().collect();
        let restored = History { tree, environment: &environment, revisions: &revisions }
            .rollback_target(to.as_deref())
            .map_err(|error| ApiError::new(ApiErrorCode::NotFound, error.to_string()))?;
        if restored.commit == current.commit {
            return Err(invalid(format!(
                "{tree}/{environment} is already at revision {}; choose an earlier one",
                current.commit.short()
            )));
        }

        // Like any new revision, it must be on a majority of the masters before it is committed.
        let _writing = self.files.block_collection(tree).await;
        self.files.require(tree, restored.commit).await?;

        // The list of hidden files is only informative, and must not keep a rollback from working.
        let sources = restored.sources.clone();
        let hidden = self
            .walk(tree, Some(&pusher.actor), move |repository| hidden_files(repository, &sources));
        let hidden = hidden.await.unwrap_or_default();

        let advance = Advance {
            tree,
            environment: environment.clone(),
            previous: Some(current.version),
            commit: restored.commit,
            sources: restored.sources.clone(),
            subject: format!("rolled back from {}", current.commit.short()),
            forced: false,
            hidden,
            restores: Some(restored.version),
        };
        self.files.advance(Some(pusher.actor.clone()), advance, Some(request_id)).await?;
        Ok(self.result_for(tree, environment))
    }

    /// Returns whether a rollback holds the environment.
    pub(crate) fn is_held(&self, tree: TreeKind, environment: &Environment) -> bool {
        self.consensus().tables().environment(tree, environment).is_some_and(|record| record.held)
    }

    /// Fails if a rollback holds the environment. The state machine would refuse the change too,
    /// but only after it was replicated, and with an audit entry for each attempt.
    ///
    /// An operator gets `Invalid`. A watcher, which has no `actor`, gets `Busy` and tries again.
    pub(crate) fn require_not_held(
        &self,
        tree: TreeKind,
        environment: &Environment,
        actor: Option<&Actor>,
    ) -> Result<(), ApiError> {
        let record = self.consensus().tables().environment(tree, environment);
        let Some(record) = record.filter(|record| record.held) else { return Ok(()) };
        let code = if actor.is_some() { ApiErrorCode::Invalid } else { ApiErrorCode::Busy };
        Err(ApiError::new(code, hold_notice(tree, environment, &record.current)))
    }

    /// Returns the result that reports the environment's current revision, with a warning if it is
    /// held.
    fn result_for(&self, tree: TreeKind, environment: Environment) -> PushResult {
        let record = self.consensus().tables().environment(tree, &environment);
        let commit = record.as_ref().map(|record| record.current.commit);
        let held = record.iter().filter(|record| record.held);
        let warnings =
            held.map(|record| hold_notice(tree, &environment, &record.current)).collect();
        PushResult { tree, environment, commit, changed: true, warnings }
    }
}
