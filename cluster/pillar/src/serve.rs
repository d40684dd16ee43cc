//! Answers a minion that asks for its pillar.
//!
//! **Invariants.** Former revisions and `pillar=` come only from a job that the minion still owes an answer to. Labels and
//! secrets are always those of now.

use crate::error::Unrendered;
use crate::handle::Pillars;
use crate::render::Order;
use saltern_wire::job::{Job, Progress};
use saltern_wire::limits::PILLAR_PART_BYTES_MAX;
use saltern_wire::pillar::{PillarPart, PillarRequest};
use saltern_wire::session::Refusal;
use saltern_wire::{JobId, MinionId, Ordinal};
use std::time::Duration;

/// How long this master may take to catch up with the one that gave the minion its job.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(3);

/// When a minion asks again after this master could not render, in milliseconds.
const RETRY_AFTER_MS: u64 = 200;

/// When a minion hears that its pillar is still being rendered. Silence would send it to the next master, to begin anew.
const PENDING_AFTER: Duration = Duration::from_secs(3);

impl Pillars {
    /// A part of the pillar of `minion`, whose session has proved that it has the number `ordinal`.
    pub async fn serve(
        &self,
        minion: &MinionId,
        ordinal: Ordinal,
        request: PillarRequest,
    ) -> Result<PillarPart, Refusal> {
        let part = self.part(minion, ordinal, request).await;
        // Its id may have gone to another machine while it waited for its turn.
        if self.master.tables().ordinal_of(minion) != Some(ordinal) {
            return Err(Refusal::NotAccepted);
        }
        part.map_err(|error| match &error {
            Unrendered::Later(cause) => {
                tracing::debug!(%minion, cause, "a pillar has to wait");
                Refusal::Busy { retry_after_ms: RETRY_AFTER_MS }
            }
            Unrendered::Broken { .. } => Refusal::Invalid(self.told(&error, minion)),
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
        let given = job.as_ref().and_then(|job| job.keywords.get("pillar")?.as_object().cloned()).unwrap_or_default();
        let revisions = match job.and_then(|job| job.revisions) {
            Some(named) => self.require(named.pillar).await?,
            None => {
                self.catch_up().await?;
                self.current().await?
            }
        };
        let order =
            Order { minion: minion.clone(), revisions, environment: environment.map(|name| name.to_string()), given };
        let Ok(rendered) = tokio::time::timeout(PENDING_AFTER, self.rendered(order, asked)).await else {
            return Ok(PillarPart::PENDING);
        };
        let entry = rendered?;
        let rest = usize::try_from(offset).ok().and_then(|offset| entry.encoded.get(offset..)).unwrap_or_default();
        let bytes = rest[..rest.len().min(PILLAR_PART_BYTES_MAX)].to_vec();
        Ok(PillarPart { digest: entry.digest.into(), len: entry.encoded.len() as u64, bytes })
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
        let job = if is_owed()? { tables.signed_job(&jid)?.and_then(|signed| signed.peek().ok()) } else { None };
        job.ok_or_else(|| Unrendered::plainly(format!("the job {jid} is not open for this minion: start it again")))
    }

    async fn catch_up(&self) -> Result<(), Unrendered> {
        let confirmed = self.master.files.truth().confirm(CATCH_UP_WITHIN).await;
        confirmed.map(drop).map_err(|error| Unrendered::Later(error.to_string()))
    }
}
