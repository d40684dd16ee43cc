//! Decides which jobs wait for the edits in watched directories (ADR 125).

use super::Jobs;
use super::origin::{JobOrigin, RevisionSource};
use saltern_fileserver::{EditsWaiter, Files};
use saltern_wire::LogIndex;
use saltern_wire::fetch::Revisions;
use saltern_wire::function::Invocation;
use saltern_wire::plan::APPLY_PLAN;
use saltern_wire::stale::Staleness;
use saltern_wire::target::{Budget, Target};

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

    /// Waits like [`Self::wait_for_edits`] if the job takes the current revisions, or if its target
    /// needs the pillar.
    pub(super) async fn wait_for_edits_of_job(
        &self,
        origin: JobOrigin<'_>,
        revisions: &RevisionSource<'_>,
        call: &Invocation,
        target: &Target,
    ) -> Vec<Staleness> {
        let takes_current = matches!(revisions, RevisionSource::Current | RevisionSource::Latest);
        let reads_files = Revisions::are_needed_by(call) && call.function != APPLY_PLAN;
        if takes_current && (reads_files || self.needs_pillar(target)) {
            return self.wait_for_edits(origin.edits_waiter()).await;
        }
        Vec::new()
    }

    /// Returns whether `target` needs the pillar, as far as the budget for inline work can tell.
    fn needs_pillar(&self, target: &Target) -> bool {
        let groups = self.replica.tables().nodegroups();
        let matcher = target.job_matcher(&groups, &mut Budget::quick());
        matcher.is_ok_and(|matcher| matcher.needs_pillar())
    }
}

impl JobOrigin<'_> {
    /// Returns the party that waits for edits on behalf of this origin.
    fn edits_waiter(self) -> EditsWaiter {
        if let Self::Rule { cause, .. } = self {
            EditsWaiter::Reaction(LogIndex(cause.event.revision))
        } else if self.actor().is_some() {
            EditsWaiter::Operator
        } else {
            EditsWaiter::Automatic
        }
    }
}
