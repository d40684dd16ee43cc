//! Serves a minion's request for its pillar.
//!
//! A minion gets an older revision or a `pillar=` argument only through a job for which it has not
//! returned yet. By default, `pillar=` also has to come from an admin.
//!
//! An older revision is never rendered with grains that the minion reported after its job was
//! opened, unless these grains make no difference. Labels and secrets are always the current ones.
//! A rollback also gets the current values of secrets that were encrypted in the older files.
//!
//! A grain that a template prints is a foreign value, so it cannot add keys or includes to the
//! pillar (ADR 51).

use crate::error::RenderError;
use crate::handle::Pillars;
use crate::pillar_cache::EncodedPillar;
use crate::pillar_rendering::RenderRequest;
use crate::pillar_rollback::{is_rollback, may_have_secrets, replace_retired_secrets};
use saltern_consensus::pki::secrets::{ClusterKeys, DataKeys};
use saltern_fileserver::EditsWaiter;
use saltern_wire::files::Environment;
use saltern_wire::job::Job;
use saltern_wire::limits::PILLAR_PART_BYTES_MAX;
use saltern_wire::pillar::{LABELS_GRAIN, Pillar, PillarPart, PillarRequest, RebootKey};
use saltern_wire::plan::{APPLY_PLAN, PlanId};
use saltern_wire::sensitive::{self, SensitiveError};
use saltern_wire::session::CallError;
use saltern_wire::{JobId, LogicalTime, Map, MinionId, Ordinal, Value, decode, encode};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// The time that this master may take to catch up with the master that sent the minion its job.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// The delay after which a minion retries if this master could not render its pillar, in
/// milliseconds.
const RETRY_AFTER_MS: u64 = 200;

/// The time after which a minion is told that its pillar is still being rendered. Without a reply,
/// the minion would move to the next master, which would start over.
const PENDING_AFTER: Duration = Duration::from_secs(3);

impl Pillars {
    /// Returns the requested part of the encoded pillar of `minion`, or `PillarPart::PENDING` if
    /// rendering takes long. `ordinal` is the numeric id of the accepted minion key with which the
    /// session authenticated.
    ///
    /// Fails with `NotAccepted` if the minion id no longer belongs to `ordinal`, with `Busy` if the
    /// minion should retry, and with `Invalid` if the pillar does not render.
    pub async fn serve(
        &self,
        minion: &MinionId,
        ordinal: Ordinal,
        request: PillarRequest,
    ) -> Result<PillarPart, CallError> {
        let part = self.part(minion, ordinal, request).await;
        // The minion id may have been given to another machine while the request was waiting.
        if self.master.tables().ordinal_of(minion) != Some(ordinal) {
            return Err(CallError::NotAccepted);
        }

        part.map_err(|error| match &error {
            RenderError::Later(cause) => {
                tracing::debug!(%minion, cause, "cannot render a minion's pillar yet; the minion \
                                                 will retry");
                CallError::Busy { retry_after_ms: RETRY_AFTER_MS }
            }
            RenderError::Broken { .. } => {
                CallError::Invalid(self.message_for_non_admin(&error, minion))
            }
        })
    }

    /// Returns the values of the secrets that `minion` may read, and of those that it could read
    /// earlier. A former value is known only if this process has used or noted it.
    ///
    /// Fails with `Busy` if the secrets cannot be read.
    pub fn secrets_ever_given(&self, minion: &MinionId) -> Result<Vec<String>, CallError> {
        let secrets = self.master.secrets_ever_given(minion);
        secrets.map_err(|_| CallError::Busy { retry_after_ms: RETRY_AFTER_MS })
    }

    /// Returns the keys with which this master opens the sealed arguments of jobs.
    pub fn sealing_keys(&self) -> ClusterKeys {
        ClusterKeys::new(self.master.files.consensus().tables(), &self.master.ring)
    }

    /// Notes the current secrets, so that [`Self::secrets_ever_given`] knows them after a change.
    /// This reads a single row unless they have changed.
    pub fn note_secrets(&self) {
        self.master.note_secrets();
    }

    /// Returns the message of `error` for a reader who is not an admin. It has the full text only
    /// if that is public or `pillar_safe_render_error` is off.
    pub(crate) fn message_for_non_admin(&self, error: &RenderError, minion: &MinionId) -> String {
        if self.master.config.tells_causes {
            error.cause().into()
        } else {
            error.public_message(minion)
        }
    }

    /// Renders the pillar for `request` and returns the part that starts at the request's offset.
    async fn part(
        &self,
        minion: &MinionId,
        ordinal: Ordinal,
        request: PillarRequest,
    ) -> Result<PillarPart, RenderError> {
        if let Some(query) = request.vault {
            // Another master may just have removed a label.
            self.catch_up().await?;
            return Ok(controls_part(self.read_vault(minion, *query).await?.as_bytes(), 0));
        }

        if request.reboot_key_only {
            let key = self.reboot_key(request.job, ordinal).await?;
            return Ok(controls_part(json!(key).to_string().as_bytes(), request.offset));
        }

        if let Some(jid) = request.job.filter(|_| request.arguments_only) {
            let values = self.sealed_values(self.running_job(jid, ordinal).await?)?;
            return Ok(controls_part(values.to_string().as_bytes(), request.offset));
        }

        let PillarRequest {
            job,
            environment,
            saltenv,
            asked: request_id,
            offset,
            controls_only,
            skips_edits,
            ..
        } = request;
        let mut job = match job {
            Some(jid) => Some(self.running_job(jid, ordinal).await?),
            None => None,
        };
        if let Some(job) = &mut job {
            sensitive::open(&mut job.arguments, &mut job.keywords, &self.sealing_keys())?;
        }

        // A job that pins revisions has waited already. Controls are read before any function.
        let is_pinned = job.as_ref().is_some_and(|job| job.revisions.is_some());
        if !is_pinned && !controls_only && !skips_edits && offset == 0 {
            self.master.files.wait_for_edits(EditsWaiter::Automatic).await;
        }

        let render_request = self.build_request(minion, job.as_ref(), environment, saltenv).await?;
        if controls_only && self.version().is_none() {
            return Ok(controls_part(b"{}", offset));
        }

        let rendering = async {
            let job = job.as_ref();
            let rendered = self.render_for_job(job, render_request.clone(), request_id).await?;
            if !job.is_some_and(is_rollback) {
                return Ok(rendered);
            }
            self.with_current_secrets(rendered, render_request, request_id, controls_only).await
        };
        let Ok(rendered) = tokio::time::timeout(PENDING_AFTER, rendering).await else {
            return Ok(PillarPart::PENDING);
        };

        match rendered {
            Ok(entry) if controls_only => Ok(controls_part(&entry.controls, offset)),
            Ok(entry) => Ok(part_of(&entry.encoded, entry.digest, offset)),
            // The minion must be able to tell a broken pillar from unreachable masters.
            Err(RenderError::Broken { .. }) if controls_only => Ok(controls_part(b"null", offset)),
            Err(error) => Err(error),
        }
    }

    /// Returns the list of the sealed values among the arguments of `job`, opened. It is shorter
    /// than the job, and so fits into one part.
    fn sealed_values(&self, mut job: Job) -> Result<Value, SensitiveError> {
        let keys = self.sealing_keys();
        let mut values = Vec::new();
        sensitive::replace::<SensitiveError>(&mut job.arguments, &mut job.keywords, |sealed| {
            values.push(sealed.open(&keys)?);
            Ok(Value::Null)
        })?;
        Ok(values.into())
    }

    /// Returns the key with which the minion `ordinal` seals the run of `job` across a reboot, or
    /// `None` unless the minion may be running that job.
    async fn reboot_key(
        &self,
        job: Option<JobId>,
        ordinal: Ordinal,
    ) -> Result<Option<RebootKey>, RenderError> {
        let Some(jid) = job else { return Ok(None) };

        // Another master may just have recorded a return or a kill.
        self.catch_up().await?;
        let tables = self.master.tables();
        let progress = tables.progress_of(&jid, ordinal)?;
        if !progress.is_some_and(|(progress, _)| progress.may_be_running()) {
            return Ok(None);
        }

        let keys = DataKeys::load(tables, &self.master.ring)?;
        let key = keys.derive(&format!("reboot of minion {} for job {jid}", ordinal.0));
        Ok(Some(RebootKey { key, is_killed: tables.is_killed_for(&jid, ordinal)? }))
    }

    /// Builds the request to render the pillar of `minion`. This decides which Git revisions of the
    /// pillar to use, and whether the `pillarenv` and the job's `pillar=` argument are trusted.
    async fn build_request(
        &self,
        minion: &MinionId,
        job: Option<&Job>,
        environment: Option<Environment>,
        saltenv: Option<Environment>,
    ) -> Result<RenderRequest, RenderError> {
        // A job may pin the revisions. Otherwise catch up with the log, to use the current ones.
        let job_revisions = job.and_then(|job| job.revisions.as_ref());
        if job_revisions.is_none() {
            self.catch_up().await?;
        }

        // Read the grains before the revisions. A revision that is current afterwards cannot have
        // been replaced before the minion reported these grains.
        let grains = Some(self.master.tables().grains(minion)?);
        let chosen = job_revisions.cloned().unwrap_or_else(|| self.master.tables().revisions());
        let revisions = self.require(chosen.pillar).await?;

        let options = chosen.options;
        let follows_saltenv = options.contains_key("pillarenv_from_saltenv");
        let environment = environment
            .or(saltenv.clone().filter(|_| follows_saltenv))
            .map(|name| name.to_string());

        // The `pillarenv` counts as an admin's choice only if an admin's job names the same one.
        let admin_job = job.filter(|job| job.by_admin);
        let admins_choice = |name: &str| admin_job.and_then(|job| job.keywords.get(name)?.as_str());
        let admins_environment =
            admins_choice("pillarenv").or(admins_choice("saltenv").filter(|_| follows_saltenv));
        let is_admin_environment = admins_environment == environment.as_deref();

        // Only an admin's job may pass `pillar=`, unless the configuration trusts all jobs. The
        // minion itself has chosen the arguments of a scheduled run, so they are never trusted.
        let trusted_job = if self.master.config.trusts_job_pillar { job } else { admin_job };
        let job_pillar = trusted_job
            .filter(|job| job.scheduled.is_none())
            .and_then(|job| job.keywords.get("pillar")?.as_object().cloned())
            .unwrap_or_default();
        Ok(RenderRequest {
            minion: minion.clone(),
            revisions,
            environment,
            saltenv: saltenv.map(|name| name.to_string()),
            is_admin_environment,
            job_pillar,
            grains,
            options: Some(options),
            stale: Some(chosen.stale),
        })
    }

    /// Renders the pillar for `job`. `request` has the minion's current grains.
    ///
    /// If the pillar tree has changed since the job was opened, an admin may have corrected a top
    /// file. The minion must not exploit the old top file with grains that are newer than the job.
    /// In that case, this function uses the older grains, unless the new ones are harmless. It
    /// fails if the older grains are unknown and the pillar depends on grains.
    async fn render_for_job(
        &self,
        job: Option<&Job>,
        request: RenderRequest,
        request_id: u64,
    ) -> Result<Arc<EncodedPillar>, RenderError> {
        // The current grains are safe if the job uses the current pillar tree and options.
        let tables = self.master.tables();
        let current = tables.revisions();
        let is_current = request.revisions == current.pillar
            && request.options.as_ref() == Some(&current.options);
        let Some(job) = job.filter(|job| job.revisions.is_some() && !is_current) else {
            return self.get_or_render(request, request_id).await;
        };

        // They are also safe if they have not changed since the job's revisions were chosen.
        let former_grains = tables.grains_at(&request.minion, self.revisions_chosen_at(job)?)?;
        let mut current_grains = request.grains.clone().unwrap_or_default();
        current_grains.shift_remove(LABELS_GRAIN);
        if former_grains.as_ref() == Some(&current_grains) {
            return self.get_or_render(request, request_id).await;
        }

        // A job that sets a grain expects it to take effect. That is safe if no file that this
        // pillar reads has changed. In that case, the cached rendering of the current tree is also
        // valid for the job's revisions.
        let at_current = RenderRequest {
            revisions: self.require(current.pillar).await?,
            options: Some(current.options),
            ..request.clone()
        };
        match self.get_or_render(at_current, request_id).await {
            Ok(newest) => {
                let cached = self.look_up(request.clone(), request_id).await?;
                if cached.is_some_and(|cached| cached.digest == newest.digest) {
                    return Ok(newest);
                }
            }

            // The current tree does not render, so it proves nothing. `Later` is a temporary error.
            Err(RenderError::Broken { .. }) => {}
            Err(temporary @ RenderError::Later(_)) => return Err(temporary),
        }

        // Otherwise, use the grains that the minion had when the revisions were chosen.
        if former_grains.is_some() {
            return self
                .get_or_render(RenderRequest { grains: former_grains, ..request }, request_id)
                .await;
        }

        // The former grains are unknown, so only a pillar that does not depend on grains is safe.
        // Render it with and without grains, and compare.
        let only_id = Map::from_iter([("id".to_owned(), request.minion.as_str().into())]);
        let without_grains = self
            .get_or_render(RenderRequest { grains: Some(only_id), ..request.clone() }, request_id)
            .await;
        match (without_grains, self.get_or_render(request, request_id).await) {
            (Ok(without), Ok(with)) if without.digest == with.digest => Ok(without),
            (Err(temporary @ RenderError::Later(_)), _)
            | (_, Err(temporary @ RenderError::Later(_))) => Err(temporary),
            (Ok(_) | Err(RenderError::Broken { .. }), Ok(_) | Err(RenderError::Broken { .. })) => {
                Err(former_grains_unknown(job))
            }
        }
    }

    /// Returns `rendered`, which is the pillar of a rollback for `request`, without the secrets
    /// that have been replaced since. If it may have any, the controls are the current ones.
    ///
    /// Fails if such a secret has no successor, or if the current pillar does not render.
    async fn with_current_secrets(
        &self,
        rendered: Arc<EncodedPillar>,
        request: RenderRequest,
        request_id: u64,
        controls_only: bool,
    ) -> Result<Arc<EncodedPillar>, RenderError> {
        let mut earlier = decode_pillar(&rendered)?;
        if !may_have_secrets(&earlier) {
            return Ok(rendered);
        }

        // Another master may just have committed the revocation.
        self.catch_up().await?;
        let revisions = self.current_revisions().await?;
        if revisions == request.revisions {
            return Ok(rendered);
        }

        let at_current = RenderRequest { revisions, options: None, ..request };
        let current = self.get_or_render(at_current, request_id).await?;
        if controls_only {
            return Ok(current);
        }

        replace_retired_secrets(&mut earlier, decode_pillar(&current)?)?;
        let encoded = encode(&earlier);
        Ok(Arc::new(EncodedPillar {
            digest: blake3::hash(&encoded),
            encoded: encoded.into(),
            controls: current.controls.clone(),
            warnings: rendered.warnings.clone(),
        }))
    }

    /// Returns the time at which the pillar revisions of `job` were chosen. Unless they carry
    /// that time, as those of an orchestration do, this is when the job was opened or, for a job
    /// that applies a plan, when the plan was made.
    fn revisions_chosen_at(&self, job: &Job) -> Result<LogicalTime, RenderError> {
        if let Some(chosen) = job.revisions.as_ref().and_then(|revisions| revisions.chosen) {
            return Ok(chosen);
        }
        if job.function != APPLY_PLAN {
            return Ok(job.opened);
        }

        let id = job.arguments.first().and_then(|id| id.as_str()?.parse::<PlanId>().ok());
        let plan = id.map(|id| self.master.tables().decoded_job(&id.jid)).transpose()?.flatten();

        // If the plan was pruned, time zero is returned, for which no grains are known.
        Ok(plan.map_or(LogicalTime::ZERO, |plan| plan.opened))
    }

    /// Returns the job `jid`. Fails unless the minion `ordinal` may still be running it.
    ///
    /// This master may lag behind the one that published the job, so it catches up with the leader
    /// before it fails.
    async fn running_job(&self, jid: JobId, ordinal: Ordinal) -> Result<Job, RenderError> {
        let tables = self.master.tables();
        let may_be_running = || {
            tables
                .progress_of(&jid, ordinal)
                .map(|row| row.is_some_and(|(progress, _)| progress.may_be_running()))
        };
        if !may_be_running()? {
            self.catch_up().await?;
        }

        let job = if may_be_running()? { tables.decoded_job(&jid)? } else { None };
        job.ok_or_else(|| {
            RenderError::public_error(format!(
                "cannot render the pillar for job {jid}: the job is no longer open for this \
                 minion; run the job again"
            ))
        })
    }

    /// Waits until this master has applied all committed log entries.
    async fn catch_up(&self) -> Result<(), RenderError> {
        let confirmed = self.master.files.consensus().confirm(CATCH_UP_TIMEOUT).await;
        confirmed.map(drop).map_err(|error| RenderError::Later(error.to_string()))
    }
}

/// Returns the error for a pillar of `job` that depends on grains which are no longer known.
fn former_grains_unknown(job: &Job) -> RenderError {
    let cause = if is_rollback(job) {
        "the earlier pillar depends on grains, and this minion's grains of that time are no longer \
         known; make that pillar current with `saltern files rollback --pillar`, and then plan and \
         apply the states"
    } else {
        "both the pillar files and this minion's grains have changed since the job was submitted; \
         run the job again"
    };
    RenderError::public_error(format!("cannot render the pillar for job {}: {cause}", job.jid))
}

fn decode_pillar(rendered: &EncodedPillar) -> Result<Pillar, RenderError> {
    decode(&rendered.encoded).map_err(|error| RenderError::public_error(error.to_string()))
}

/// Returns the part of `encoded` that starts at `offset`. `digest` is the hash of all of `encoded`.
fn part_of(encoded: &[u8], digest: blake3::Hash, offset: u64) -> PillarPart {
    let rest =
        usize::try_from(offset).ok().and_then(|offset| encoded.get(offset..)).unwrap_or_default();
    let bytes = rest[..rest.len().min(PILLAR_PART_BYTES_MAX)].to_vec();
    PillarPart { digest: digest.into(), len: encoded.len() as u64, bytes, is_unrestricted: false }
}

/// Returns the part of the encoded `controls` that starts at `offset`.
fn controls_part(controls: &[u8], offset: u64) -> PillarPart {
    part_of(controls, blake3::hash(controls), offset)
}
