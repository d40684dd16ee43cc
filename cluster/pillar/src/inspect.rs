//! What operators ask about pillars: whom a target means, where a value comes from, and what is
//! wrong.
//!
//! **Invariants.** Secrets are masked before anything is shown or matched, so a target cannot spell
//! one out. A target that depends on what a mask hides is refused.

use crate::error::Unrendered;
use crate::external;
use crate::handle::{CHECKS_MAX, Pillars, RENDERINGS_MAX, TURNS_MAX};
use crate::matching::PillarTarget;
use crate::render::{Merging, Order, Rendering, has_reported};
use crate::snapshot::Revisions;
use futures::{StreamExt, stream};
use roaring::RoaringBitmap;
use saltern_consensus::admission::workers::FairWorkers;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::pki::secrets::DataKeys;
use saltern_sls::data::{find, to_json, unpack, unpack_to_json};
use saltern_sls::top::TOP;
use saltern_sls::{BASE, Tree};
use saltern_wire::access::Sight;
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::files::{Environment, ObjectId};
use saltern_wire::pillar::{Pillar, PillarReport, PillarView};
use saltern_wire::target::{Budget, Matcher};
use saltern_wire::{MinionId, Value, decode};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// For how long a check renders: a push and the doctor wait for it.
const CHECK_WITHIN: Duration = Duration::from_secs(3);

/// How long another master may take to say what its settings are.
const ASK_WITHIN: Duration = Duration::from_secs(1);

/// Distinct errors that a check names.
const ERRORS_MAX: usize = 20;

impl Pillars {
    /// The minions in `sight` that a target means. One that never reported its grains has no
    /// pillar, and is not meant by it.
    ///
    /// # Errors
    ///
    /// If the answer depends on a pillar that does not render, or on a secret: `not I@role:db` must
    /// not hit a database for that. Also if matching exceeds `budget`. Long matching takes the
    /// turns of `caller` at `workers`.
    pub async fn resolve(
        &self,
        matcher: Matcher,
        budget: Budget,
        sight: &Sight,
        workers: &FairWorkers,
        caller: &str,
    ) -> Result<RoaringBitmap, ApiError> {
        let target = &PillarTarget::new(matcher, budget, workers, caller);
        let revisions = &self.current().await.map_err(for_admins)?;
        let mut seen = self.master.tables().accepted();
        seen.retain(|(_, minion)| sight.has(minion));
        let decide = |(ordinal, minion)| async move {
            (self.is_meant(&minion, target, revisions).await, ordinal)
        };
        let mut answers = stream::iter(seen).map(decide).buffered(self.at_once());
        let mut meant = RoaringBitmap::new();
        while let Some((is_meant, ordinal)) = answers.next().await {
            meant.extend(is_meant?.then_some(ordinal.0));
        }
        Ok(meant)
    }

    /// The pillar of a minion, rendered now; or one `key` of it, with the places that made its
    /// value. For admins.
    pub async fn view(
        &self,
        minion: &MinionId,
        environment: Option<Environment>,
        key: Option<String>,
    ) -> Result<PillarView, ApiError> {
        if !self.has_pillar(minion) {
            let message = format!(
                "{minion} is not accepted, or has never attached: see `saltern minion list`"
            );
            return Err(ApiError::new(ApiErrorCode::NotFound, message));
        }

        let order = Order::of_admin(
            minion,
            &self.current().await.map_err(for_admins)?,
            environment.as_ref(),
        );
        let absent = format!(
            "the pillar of {minion} has no key '{:.200}': see `saltern pillar show {minion}`",
            key.as_deref().unwrap_or("")
        );
        let view = self
            .with(order, move |rendering| view(&rendering, key.as_deref()))
            .await
            .map_err(for_admins)?;
        view.ok_or_else(|| ApiError::new(ApiErrorCode::NotFound, absent))
    }

    /// Warnings for one who pushes `revision`, which is in this master's repository: the minions
    /// whose pillar it breaks.
    pub async fn check(
        &self,
        environment: &Environment,
        revision: ObjectId,
        for_admin: bool,
    ) -> Vec<String> {
        let mut revisions = self.master.tables().revisions().pillar;
        revisions.insert(environment.clone(), revision);

        let PillarReport { mut errors, rendered, skipped, .. } =
            self.render_all(&revisions, None, for_admin).await;
        if self.unmerged(&revisions).await.contains(&environment.to_string()) {
            // Others must not try their templates on the secrets of minions that `base` does not
            // give them.
            if for_admin && errors.is_empty() {
                errors = self.render_all(&revisions, Some(environment), true).await.errors;
            }

            errors.push(format!(
                "this top.sls counts only with pillarenv={environment} of an admin: \
                 name {environment} in that of base, or see pillar_merge_top_files"
            ));
        }

        if skipped > 0 {
            errors.push(format!(
                "the pillar was tried for {rendered} of {} minions: `saltern doctor` tries more",
                rendered + skipped
            ));
        }

        errors
    }

    /// What is wrong with pillar and secrets. For admins.
    pub async fn report(&self) -> Result<PillarReport, ApiError> {
        let revisions = self.current().await.map_err(for_admins)?;
        let mut report = PillarReport::default();
        if !revisions.is_empty() || !self.master.config.external.is_empty() {
            (report, report.exposed) =
                futures::join!(self.render_all(&revisions, None, true), self.exposed(&revisions));
        }

        report.exposed.extend(external::exposed(&self.master.config.external));
        report.trusts_job_pillar = self.master.config.trusts_job_pillar;
        report.trusts_pillarenv = self.master.config.trusts_pillarenv;
        report.unmerged = self.unmerged(&revisions).await;
        report.differing = self.differing().await;
        self.judge_secrets(&mut report).map_err(for_admins)?;
        Ok(report)
    }

    /// Renderings of one target at a time.
    fn at_once(&self) -> usize {
        if self.master.config.external.is_empty() { TURNS_MAX / 2 } else { RENDERINGS_MAX / 2 }
    }

    /// The environments with a top file that counts only under `pillarenv`, unless that of `base`
    /// speaks for them.
    async fn unmerged(&self, revisions: &Revisions) -> Vec<String> {
        let mut others = self.master.unmerged(revisions);
        if others.is_empty() {
            return Vec::new();
        }

        let master = self.master.clone();
        let revisions = revisions.clone();
        let look = move || {
            let snapshot = master.snapshot(&revisions).ok()?;
            others.retain(|environment| matches!(snapshot.id(environment, TOP), Ok(Some(_))));
            let base =
                String::from_utf8(snapshot.read(BASE, TOP).ok()?.unwrap_or_default()).ok()?;
            others.retain(|environment| {
                !base.lines().any(|line| line.starts_with(&format!("{environment}:")))
            });
            Some(others)
        };

        self.master
            .files
            .consensus()
            .group()
            .machine()
            .disk_work()
            .run(look)
            .await
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    fn has_pillar(&self, minion: &MinionId) -> bool {
        self.master.tables().grains(minion).is_ok_and(|grains| has_reported(&grains))
    }

    async fn is_meant(
        &self,
        minion: &MinionId,
        target: &PillarTarget<'_>,
        revisions: &Revisions,
    ) -> Result<bool, ApiError> {
        let unrendered = |error: Unrendered| {
            let cause = self.told(&error, minion);
            error.failure(format!(
                "the target needs the pillar of {minion}: {cause}; \
                 mend it, or add 'and not {minion}' with -C"
            ))
        };

        let grains = Arc::new(
            self.master.tables().grains(minion).map_err(|error| unrendered(error.into()))?,
        );
        let answer = target.decides(minion, &grains, Value::Null).await?;
        if answer.is_none() && has_reported(&grains) {
            let pillar =
                self.with(Order::plain(minion, revisions), |rendering| masked(&rendering)).await;
            let (pillar, _place) = pillar.map_err(unrendered)?;
            let answer = target.decides(minion, &grains, pillar).await?;
            let cause =
                "what the target compares holds a secret, and only KEY:* can be asked of that";
            return answer.ok_or_else(|| unrendered(Unrendered::plainly(cause)));
        }

        Ok(answer == Some(true))
    }

    /// Renders for as many minions as there is time for.
    async fn render_all(
        &self,
        revisions: &Revisions,
        only: Option<&Environment>,
        for_admin: bool,
    ) -> PillarReport {
        let minions = self.master.tables().accepted();
        let mut report = PillarReport { skipped: minions.len() as u64, ..PillarReport::default() };

        let render = |(_, minion)| async move {
            self.has_pillar(&minion).then_some(())?;
            let order = Order::of_admin(&minion, revisions, only);
            let permit = self.checks.clone().acquire_owned().await;
            let rendered = self.with(order, move |rendering| {
                let _permit = permit;
                rendering.cached(None)
            });
            Some((rendered.await.err(), minion))
        };

        let results = stream::iter(minions)
            .map(render)
            .buffer_unordered(CHECKS_MAX)
            .take_until(tokio::time::sleep(CHECK_WITHIN));

        let mut by_cause: BTreeMap<String, BTreeMap<MinionId, Unrendered>> = BTreeMap::new();
        for result in results.collect::<Vec<_>>().await {
            report.skipped -= 1;
            report.rendered += u64::from(result.is_some());
            if let Some((Some(error), minion)) = result {
                by_cause.entry(error.cause().into()).or_default().insert(minion, error);
            }
        }

        for (cause, mut minions) in by_cause.into_iter().take(ERRORS_MAX) {
            let Some((first, error)) = minions.pop_first() else { continue };
            let others = if minions.is_empty() {
                String::new()
            } else {
                format!(" and {} more", minions.len())
            };
            let cause = if for_admin { cause } else { error.without_cause(&first) };
            report.errors.push(format!("the pillar of {first}{others} does not render: {cause}"));
        }

        report
    }

    /// Top files are rendered for the first minion that there is.
    async fn exposed(&self, revisions: &Revisions) -> Vec<String> {
        let first =
            self.master.tables().accepted().into_iter().find(|(_, minion)| self.has_pillar(minion));
        let Some((_, minion)) = first else { return Vec::new() };
        let look = self.with(Order::plain(&minion, revisions), |rendering| rendering.exposed());
        tokio::time::timeout(CHECK_WITHIN * 2, look)
            .await
            .ok()
            .and_then(Result::ok)
            .unwrap_or_default()
    }

    /// The masters that answer, and have other settings than this one.
    async fn differing(&self) -> Vec<String> {
        let consensus = self.master.files.consensus();
        let own = &self.master.config.digest();

        // It comes from the truth, which has checked it.
        let master_list = consensus.tables().master_list().and_then(|signed| signed.peek().ok());
        let mut others = master_list.map(|master_list| master_list.masters).unwrap_or_default();
        others.retain(|master| master.id != consensus.id());

        let asked = others.into_iter().map(|master| async move {
            let answer = consensus
                .mesh()
                .ask(master.id, Channel::Work, &Request::PillarSettings, ASK_WITHIN)
                .await;
            matches!(answer, Ok(Response::PillarSettings(digest)) if digest != *own)
                .then_some(master.name)
        });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    fn judge_secrets(&self, report: &mut PillarReport) -> Result<(), Unrendered> {
        let secrets = self.master.tables().sealed_secrets()?;
        if secrets.is_empty() {
            return Ok(());
        }

        let keys = DataKeys::of(self.master.tables(), &self.master.ring)?;
        for secret in secrets {
            match keys.open(&secret) {
                Ok(_) if keys.is_current(&secret) => {}
                Ok(_) => report.old_secrets.push(secret.record.name),
                Err(error) => report.errors.push(error.to_string()),
            }
        }
        Ok(())
    }
}

fn for_admins(error: Unrendered) -> ApiError {
    error.failure(error.cause().into())
}

/// Returns the pillar with its secrets masked. If it is large, it comes with the place that it
/// needs until it is dropped.
fn masked(rendering: &Rendering) -> Result<(Value, Option<OwnedSemaphorePermit>), Unrendered> {
    let rendered = rendering.cached(None)?;
    let own_place = rendering.host.large_place.lock().take();
    let place =
        own_place.or_else(|| rendering.host.master.workers.large.admit(rendered.encoded.len()));

    let pillar: Pillar =
        decode(&rendered.encoded).map_err(|error| Unrendered::plainly(error.to_string()))?;
    let mut data = unpack_to_json(pillar.data);
    rendering.host.secrets.hide(pillar.derived.into_iter().chain(pillar.secrets.into_values()));
    rendering.host.secrets.mask_json(&mut data);
    Ok((data, place))
}

/// `None` if there is no such key.
fn view(rendering: &Rendering, key: Option<&str>) -> Result<Option<PillarView>, Unrendered> {
    let Merging { data, mut origins, .. } = rendering.render(key)?;
    let found = match key {
        Some(key) => find(&unpack(&data), &key.into(), ":").as_ref().map(to_json),
        None => Some(unpack_to_json(data)),
    };
    let Some(mut value) = found else { return Ok(None) };
    for shown in origins.iter_mut().map(|origin| &mut origin.value).chain([&mut value]) {
        rendering.host.secrets.mask_json(shown);
    }
    Ok(Some(PillarView { value, origins }))
}
