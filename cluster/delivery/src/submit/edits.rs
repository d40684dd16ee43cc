//! Decides which jobs wait for the edits in watched directories (ADR 125).

use super::Jobs;
use super::origin::{JobOrigin, Provenance, RevisionSource};
use super::plan::is_forbidden;
use super::resolve::{Caller, pillar_scope};
use roaring::RoaringBitmap;
use saltern_fileserver::{EditsWaiter, Files};
use saltern_model::access::Actor;
use saltern_wire::LogIndex;
use saltern_wire::fetch::Revisions;
use saltern_wire::function::Invocation;
use saltern_wire::plan::{APPLY_PLAN, STAGED_KEYWORD};
use saltern_wire::stale::Staleness;
use saltern_wire::target::{Budget, PillarRules, Target};

impl Jobs {
    /// Makes jobs wait for the edits in watched directories.
    pub fn with_files(self, files: Files) -> Self {
        Self { files: Some(files), ..self }
    }

    /// Waits like [`Files::wait_for_edits`], and returns the directories that could not be checked.
    pub async fn wait_for_edits(&self, waiter: EditsWaiter) -> Vec<Staleness> {
        match &self.files {
            Some(files) => files.wait_for_edits(waiter).await,
            None => Vec::new(),
        }
    }

    /// Waits like [`Self::wait_for_edits`] if `target` needs the current pillar, and the caller may
    /// match it. Returns `None` if it has not waited.
    pub(super) async fn wait_for_edits_of_target(
        &self,
        origin: JobOrigin<'_>,
        provenance: &Provenance<'_>,
        target: &Target,
    ) -> Option<Vec<Staleness>> {
        if !matches!(provenance.revisions, RevisionSource::Current)
            || !self.needs_pillar(target, PillarRules::ANY)
        {
            return None;
        }

        let Caller { name, grant } = provenance.caller();
        let keys = self.replica.tables().pillar_target_keys();
        let listed = PillarRules { keys: Some(&keys), is_literal: false };
        if pillar_scope(&name, &grant).is_none() && !self.needs_pillar(target, listed) {
            return None;
        }
        Some(self.wait_for_edits(origin.edits_waiter()).await)
    }

    /// Returns whether a job of `call` on `targets` reads the current revisions. A job that `actor`
    /// may not run reads nothing, and must not cost the watching masters a scan.
    pub(super) fn needs_edits(
        &self,
        actor: Option<&Actor>,
        revisions: &RevisionSource<'_>,
        call: &Invocation,
        targets: &RoaringBitmap,
    ) -> bool {
        // Check the permission without the `staged` argument. A plan keeps that argument, and needs
        // a permission for it, only if a revision is really staged.
        let without_staged = || {
            let mut call = call.clone();
            call.keywords.shift_remove(STAGED_KEYWORD);
            call
        };

        matches!(revisions, RevisionSource::Current | RevisionSource::Latest)
            && Revisions::are_needed_by(call)
            && call.function != APPLY_PLAN
            && !is_forbidden(self.replica.tables(), actor, &without_staged(), targets)
    }

    /// Returns whether `target` needs the pillar and obeys `rules`, as far as the budget for inline
    /// work can tell.
    fn needs_pillar(&self, target: &Target, rules: PillarRules<'_>) -> bool {
        let groups = self.replica.tables().nodegroups();
        let matcher = target.pillar_matcher(&groups, rules, &mut Budget::quick());
        matcher.is_ok_and(|matcher| matcher.needs_pillar())
    }
}

impl JobOrigin<'_> {
    /// Returns the party that waits for edits on behalf of this origin.
    pub(super) fn edits_waiter(self) -> EditsWaiter {
        if let Self::Rule { cause, .. } = self {
            EditsWaiter::Reaction(LogIndex(cause.event.revision))
        } else if self.actor().is_some() {
            EditsWaiter::Operator
        } else {
            EditsWaiter::Automatic
        }
    }
}
