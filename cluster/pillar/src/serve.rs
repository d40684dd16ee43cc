//! Answers a minion that asks for its pillar.
//!
//! **Invariants.** Former revisions and `pillar=` come only from a job that the minion still owes
//! an answer to, and `pillar=` only if an admin gave it. A former revision is never rendered with
//! grains that the minion claimed after its job was opened, unless those make no difference. Labels
//! and secrets are always those of now.

use crate::cache::Rendered;
use crate::error::Unrendered;
use crate::handle::Pillars;
use crate::render::Order;
use saltern_wire::files::Environment;
use saltern_wire::job::{Job, Progress};
use saltern_wire::limits::PILLAR_PART_BYTES_MAX;
use saltern_wire::pillar::{LABELS_GRAIN, PillarPart, PillarRequest};
use saltern_wire::plan::{APPLY_PLAN, PlanId};
use saltern_wire::session::CallError;
use saltern_wire::{JobId, LogicalTime, Map, MinionId, Ordinal};
use std::sync::Arc;
use std::time::Duration;

/// How long this master may take to catch up with the one that gave the minion its job.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(3);

/// When a minion asks again after this master could not render, in milliseconds.
const RETRY_AFTER_MS: u64 = 200;

/// When a minion hears that its pillar is still being rendered. Silence would send it to the next
/// master, to begin anew.
const PENDING_AFTER: Duration = Duration::from_secs(3);

impl Pillars {
    /// A part of the pillar of `minion`, whose session has proved that it has the number `ordinal`.
    pub async fn serve(
        &self,
        minion: &MinionId,
        ordinal: Ordinal,
        request: PillarRequest,
    ) -> Result<PillarPart, CallError> {
        let part = self.part(minion, ordinal, request).await;
        // Its id may have gone to another machine while it waited for its turn.
        if self.master.tables().ordinal_of(minion) != Some(ordinal) {
            return Err(CallError::NotAccepted);
        }

        part.map_err(|error| match &error {
            Unrendered::Later(cause) => {
                tracing::debug!(%minion, cause, "a pillar has to wait");
                CallError::Busy { retry_after_ms: RETRY_AFTER_MS }
            }
            Unrendered::Broken { .. } => CallError::Invalid(self.told(&error, minion)),
        })
    }

    /// What a reader that is no admin is told of an error.
    pub(crate) fn told(&self, error: &Unrendered, minion: &MinionId) -> String {
        if self.master.config.tells_causes { error.cause().into() } else { error.public(minion) }
    }

    async fn part(
        &self,
        minion: &MinionId,
        ordinal: Ordinal,
        request: PillarRequest,
    ) -> Result<PillarPart, Unrendered> {
        let PillarRequest { job, environment, asked, offset } = request;
        let job = match job {
            Some(jid) => Some(self.owed_job(jid, ordinal).await?),
            None => None,
        };
        let order = self.order(minion, job.as_ref(), environment).await?;
        let rendering = self.rendered_for(job.as_ref(), order, asked);
        let Ok(rendered) = tokio::time::timeout(PENDING_AFTER, rendering).await else {
            return Ok(PillarPart::PENDING);
        };

        let entry = rendered?;
        let rest = usize::try_from(offset)
            .ok()
            .and_then(|offset| entry.encoded.get(offset..))
            .unwrap_or_default();
        let bytes = rest[..rest.len().min(PILLAR_PART_BYTES_MAX)].to_vec();
        Ok(PillarPart { digest: entry.digest.into(), len: entry.encoded.len() as u64, bytes })
    }

    /// Decides what the request of a minion may choose.
    async fn order(
        &self,
        minion: &MinionId,
        job: Option<&Job>,
        environment: Option<Environment>,
    ) -> Result<Order, Unrendered> {
        let named = job.and_then(|job| job.revisions.as_ref());
        if named.is_none() {
            self.catch_up().await?;
        }

        // The grains are read first: a revision that is current afterwards was not replaced before
        // they were claimed.
        let grains = Some(self.master.tables().grains(minion)?);
        let revisions = match named {
            Some(named) => self.require(named.pillar.clone()).await?,
            None => self.current().await?,
        };

        let environment = environment.map(|name| name.to_string());
        let of_admin = job.filter(|job| job.by_admin);
        let admins_environment = of_admin.and_then(|job| job.keywords.get("pillarenv")?.as_str());
        let is_environment_of_admin = admins_environment == environment.as_deref();

        let trusted = if self.master.config.trusts_job_pillar { job } else { of_admin };
        let given = trusted
            .and_then(|job| job.keywords.get("pillar")?.as_object().cloned())
            .unwrap_or_default();
        Ok(Order {
            minion: minion.clone(),
            revisions,
            environment,
            is_environment_of_admin,
            given,
            grains,
        })
    }

    /// Renders `order`, which has the minion's present grains. If the tree has changed since `job`
    /// was opened, a top file that an admin has corrected meanwhile must not answer to grains that
    /// are newer than the job.
    async fn rendered_for(
        &self,
        job: Option<&Job>,
        order: Order,
        asked: u64,
    ) -> Result<Arc<Rendered>, Unrendered> {
        let tables = self.master.tables();
        let current = tables.revisions().pillar;
        let Some(job) = job.filter(|job| job.revisions.is_some() && order.revisions != current)
        else {
            return self.rendered(order, asked).await;
        };

        let former = tables.grains_at(&order.minion, self.revisions_chosen(job)?)?;
        let mut present = order.grains.clone().unwrap_or_default();
        present.shift_remove(LABELS_GRAIN);
        if former.as_ref() == Some(&present) {
            return self.rendered(order, asked).await;
        }

        // A run that sets a grain expects it to count. It may, if no file that this pillar reads
        // has changed. The cache then finds the rendering of the current tree for the job's
        // revisions too.
        let at_current = Order { revisions: self.require(current).await?, ..order.clone() };
        match self.rendered(at_current, asked).await {
            Ok(newest)
                if self
                    .look_up(order.clone(), asked)
                    .await?
                    .is_some_and(|own| own.digest == newest.digest) =>
            {
                return Ok(newest);
            }
            Ok(_) | Err(Unrendered::Broken { .. }) => {}
            Err(later @ Unrendered::Later(_)) => return Err(later),
        }

        if former.is_some() {
            return self.rendered(Order { grains: former, ..order }, asked).await;
        }

        // The former grains are unknown, so only a pillar that does not depend on grains is safe.
        let only_id = Map::from_iter([("id".to_owned(), order.minion.as_str().into())]);
        let without_grains =
            self.rendered(Order { grains: Some(only_id), ..order.clone() }, asked).await;
        match (without_grains, self.rendered(order, asked).await) {
            (Ok(without), Ok(with)) if without.digest == with.digest => Ok(without),
            (Err(later @ Unrendered::Later(_)), _) | (_, Err(later @ Unrendered::Later(_))) => {
                Err(later)
            }
            (Ok(_) | Err(Unrendered::Broken { .. }), Ok(_) | Err(Unrendered::Broken { .. })) => {
                let jid = job.jid;
                Err(Unrendered::plainly(format!(
                    "both the pillar tree and this minion's grains have changed since the job \
                     {jid} was opened: start it again"
                )))
            }
        }
    }

    /// Returns when the revisions of `job` were chosen: a job that applies a plan has those of the
    /// plan.
    fn revisions_chosen(&self, job: &Job) -> Result<LogicalTime, Unrendered> {
        if job.function != APPLY_PLAN {
            return Ok(job.opened);
        }

        let id = job.arguments.first().and_then(|id| id.as_str()?.parse::<PlanId>().ok());
        let plan = id.map(|id| self.master.tables().signed_job(&id.jid)).transpose()?.flatten();

        // It comes from the replicated state, whose jobs a master has checked. Of a plan that is
        // forgotten, no grains are known.
        Ok(plan.and_then(|signed| signed.peek().ok()).map_or(LogicalTime::ZERO, |plan| plan.opened))
    }

    async fn owed_job(&self, jid: JobId, ordinal: Ordinal) -> Result<Job, Unrendered> {
        let tables = self.master.tables();
        let is_owed = || {
            tables
                .progress_of(&jid, ordinal)
                .map(|row| matches!(row, Some((Progress::Waiting | Progress::Accepted, _))))
        };
        if !is_owed()? {
            self.catch_up().await?;
        }

        // It comes from the truth, whose jobs a master has checked.
        let job = if is_owed()? {
            tables.signed_job(&jid)?.and_then(|signed| signed.peek().ok())
        } else {
            None
        };
        job.ok_or_else(|| {
            Unrendered::plainly(format!(
                "the job {jid} is not open for this minion: start it again"
            ))
        })
    }

    async fn catch_up(&self) -> Result<(), Unrendered> {
        let confirmed = self.master.files.consensus().confirm(CATCH_UP_WITHIN).await;
        confirmed.map(drop).map_err(|error| Unrendered::Later(error.to_string()))
    }
}
