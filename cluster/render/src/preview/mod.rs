//! Shows what a branch would change on every minion, without contacting any (ADR 101).
//!
//! ```text
//!   for each minion:  pillars ──▶ task ──▶ worker: states of both sides ──▶ verdict ──▶ report
//! ```
//!
//! **Invariants.** The templates of a branch never get a value that the caller may not read. A
//! preview writes nothing to the log or to the pillar cache. A minion is unchanged only if that is
//! certain, and unknown otherwise.

mod pillars;
mod report;
pub(crate) mod session;

use crate::error::RenderError;
use crate::handle::Pillars;
use crate::worker::preview::Verdict;
use futures::{StreamExt, stream};
use report::ReportBuilder;
use saltern_api_types::preview::{Preview, PreviewProgress};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::access::Grant;
use saltern_repository::Repository;
use saltern_wire::MinionId;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use session::{Session, temporary};
use std::sync::Arc;
use tokio::sync::{oneshot, watch};

/// The number of minions that one preview compares at a time. All previews together thus take at
/// most half of the permits for renderings.
const CONCURRENCY: usize = 2;

/// The number of minions after which a preview queues again, behind the pillars that are waiting.
const BATCH_MINIONS: usize = 16;

/// A request to compare the current revisions with a branch.
pub struct Comparison {
    /// The environment whose revision the branch replaces.
    pub environment: Environment,
    /// The branch of the state tree, or `None` if that tree stays as it is.
    pub files: Option<Branch>,
    /// The branch of the pillar tree, or `None` if that tree stays as it is.
    pub pillar: Option<Branch>,
    /// The minions to compare.
    pub minions: Vec<MinionId>,
    /// The name of the user or token, against whose rate the reads of external pillars count.
    pub caller: String,
    /// The caller's permissions, which decide the values that the branch's templates get.
    pub grant: Grant,
}

/// A complete revision of one environment that has not been published.
#[derive(Clone)]
pub struct Branch {
    /// A repository that has `commit` and the current revisions of all environments.
    pub repository: Arc<dyn Repository>,
    /// The id of the revision.
    pub commit: ObjectId,
}

impl Pillars {
    /// Returns the effect of a branch, and reports to `progress` meanwhile. Dropping the future
    /// cancels the work.
    ///
    /// The result can reveal the minions' grains and any file of the state tree. With a pillar
    /// branch, it can also reveal any pillar file. Check first that the caller may read those.
    ///
    /// Waits if too many previews are running. Fails with `Busy` if this master cannot render now.
    pub async fn preview(
        &self,
        comparison: Comparison,
        progress: &watch::Sender<PreviewProgress>,
    ) -> Result<Preview, ApiError> {
        self.compare_all(comparison, progress).await.map_err(|error| {
            let message = format!("cannot preview the branch: {}", error.cause());
            ApiError::new(ApiErrorCode::Busy, message)
        })
    }

    /// Opens the trees of both sides of `comparison`.
    pub(crate) async fn open_preview(
        &self,
        comparison: Comparison,
    ) -> Result<Arc<Session>, RenderError> {
        let permit = Arc::clone(&self.previews).acquire_owned().await.map_err(temporary)?;

        let revisions = self.master.tables().revisions();
        for tree in [TreeKind::Files, TreeKind::Pillar] {
            for revision in revisions.for_tree(tree).values() {
                self.master.files.require(tree, *revision).await?;
            }
        }

        let master = Arc::clone(&self.master);
        let open = move || Session::open(master, comparison, revisions, permit).map(Arc::new);
        self.master.on_thread(&self.active, open).await.map_err(RenderError::Later)?
    }

    async fn compare_all(
        &self,
        mut comparison: Comparison,
        progress: &watch::Sender<PreviewProgress>,
    ) -> Result<Preview, RenderError> {
        let mut minions = std::mem::take(&mut comparison.minions);
        minions.sort();
        minions.dedup();
        let session = self.open_preview(comparison).await?;
        progress.send_replace(PreviewProgress { done: 0, total: minions.len() as u64 });

        // The verdicts arrive in the order of the minions, so the report does not depend on timing.
        let batches: Vec<Vec<MinionId>> = minions.chunks(BATCH_MINIONS).map(Vec::from).collect();
        let mut results = stream::iter(batches)
            .map(|batch| self.compare_batch(Arc::clone(&session), batch))
            .buffered(CONCURRENCY);

        let mut report = ReportBuilder::default();
        while let Some(verdicts) = results.next().await {
            let verdicts = verdicts?;
            progress.send_modify(|progress| progress.done += verdicts.len() as u64);
            for (minion, verdict) in verdicts {
                report.add(minion, verdict);
            }
        }
        Ok(report.finish())
    }

    /// Compares `minions` on a thread, which stops early if this future is dropped.
    async fn compare_batch(
        &self,
        session: Arc<Session>,
        minions: Vec<MinionId>,
    ) -> Result<Vec<(MinionId, Verdict)>, RenderError> {
        let (caller, _caller_alive) = oneshot::channel::<()>();
        let compare = move || {
            let wanted = minions.into_iter().take_while(|_| !caller.is_closed());
            wanted.map(|minion| session.compare(&minion).map(|verdict| (minion, verdict))).collect()
        };
        self.master.on_thread(&self.active, compare).await.map_err(RenderError::Later)?
    }
}
