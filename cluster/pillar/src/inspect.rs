//! What operators ask about pillars: whom a target means, where a value comes from, and what is wrong.
//!
//! **Invariants.** Secrets are masked before anything is shown or matched, so a target cannot spell one out.

use crate::error::Unrendered;
use crate::handle::{Pillars, RENDERINGS_MAX};
use crate::render::{Order, Rendering, has_reported};
use crate::snapshot::Revisions;
use futures::{StreamExt, stream};
use roaring::RoaringBitmap;
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::pki::secrets::DataKeys;
use saltern_sls::data::{find, map_of, to_json, unpack};
use saltern_sls::pillar::exposed;
use saltern_wire::access::Sight;
use saltern_wire::api::{Failure, FailureCode};
use saltern_wire::files::{Environment, ObjectId};
use saltern_wire::pillar::{Pillar, PillarReport, PillarView};
use saltern_wire::target::Matcher;
use saltern_wire::{MinionId, Value, decode};
use std::collections::BTreeMap;
use std::time::Duration;

/// Renderings of one question at a time: the other turns stay with minions.
const AT_ONCE: usize = RENDERINGS_MAX / 2;

/// For how long a check renders: a push and the doctor wait for it.
const CHECK_WITHIN: Duration = Duration::from_secs(3);

/// How long another master may take to say what its settings are.
const ASK_WITHIN: Duration = Duration::from_secs(1);

/// Distinct errors that a check names.
const ERRORS_MAX: usize = 20;

impl Pillars {
    /// The minions in `sight` that a target means. One that never reported its grains has no pillar, and is not meant by it.
    ///
    /// # Errors
    ///
    /// If the answer depends on a pillar that does not render: `not I@role:db` must not hit a database for that.
    pub async fn resolve(&self, matcher: &Matcher, sight: &Sight) -> Result<RoaringBitmap, Failure> {
        let revisions = &self.current().await.map_err(for_admins)?;
        let mut seen = self.master.tables().accepted();
        seen.retain(|(_, minion)| sight.has(minion));
        let decide =
            |(ordinal, minion)| async move { (self.is_meant(&minion, matcher, revisions).await, ordinal, minion) };
        let (mut answers, mut meant) = (stream::iter(seen).map(decide).buffered(AT_ONCE), RoaringBitmap::new());
        while let Some((answer, ordinal, minion)) = answers.next().await {
            let is_meant = answer.map_err(|error| {
                let cause = self.told(&error, &minion);
                error.failure(format!(
                    "the target needs the pillar of {minion}: {cause}; mend it, or add 'and not {minion}' with -C"
                ))
            })?;
            meant.extend(is_meant.then_some(ordinal.0));
        }
        Ok(meant)
    }

    /// The pillar of a minion, rendered now; or one `key` of it, with the places that made its value. For admins.
    pub async fn view(
        &self,
        minion: &MinionId,
        environment: Option<Environment>,
        key: Option<String>,
    ) -> Result<PillarView, Failure> {
        if !self.has_pillar(minion) {
            let message = format!("{minion} is not accepted, or has never attached: see `saltern minion list`");
            return Err(Failure::new(FailureCode::NotFound, message));
        }
        let mut order = Order::plain(minion, &self.current().await.map_err(for_admins)?);
        order.environment = environment.map(|name| name.to_string());
        let absent = format!(
            "the pillar of {minion} has no key '{:.200}': see `saltern pillar show {minion}`",
            key.as_deref().unwrap_or("")
        );
        let view = self.with(order, move |rendering| view(&rendering, key.as_deref())).await.map_err(for_admins)?;
        view.ok_or_else(|| Failure::new(FailureCode::NotFound, absent))
    }

    /// Warnings for one who pushes `revision`, which is in this master's repository: the minions whose pillar it breaks.
    pub async fn check(&self, environment: &Environment, revision: ObjectId) -> Vec<String> {
        let mut revisions = self.master.tables().revisions().pillar;
        revisions.insert(environment.clone(), revision);
        let PillarReport { mut errors, rendered, skipped, .. } = self.render_all(&revisions, false).await;
        if skipped > 0 {
            errors.push(format!(
                "the pillar was tried for {rendered} of {} minions: `saltern doctor` tries more",
                rendered + skipped
            ));
        }
        errors
    }

    /// What is wrong with pillar and secrets. For admins.
    pub async fn report(&self) -> Result<PillarReport, Failure> {
        let revisions = self.current().await.map_err(for_admins)?;
        let mut report = PillarReport::default();
        if !revisions.is_empty() || !self.master.config.external.is_empty() {
            (report, report.exposed) = futures::join!(self.render_all(&revisions, true), self.exposed(&revisions));
        }
        report.differing = self.differing().await;
        self.judge_secrets(&mut report).map_err(for_admins)?;
        Ok(report)
    }

    fn has_pillar(&self, minion: &MinionId) -> bool {
        self.master.tables().grains(minion).is_ok_and(|grains| has_reported(&grains))
    }

    async fn is_meant(&self, minion: &MinionId, matcher: &Matcher, revisions: &Revisions) -> Result<bool, Unrendered> {
        let grains = self.master.tables().grains(minion)?;
        let mut answer = matcher.decides(minion, &grains, None);
        if answer.is_none() && has_reported(&grains) {
            let pillar = self.with(Order::plain(minion, revisions), |rendering| masked(&rendering)).await?;
            answer = matcher.decides(minion, &grains, pillar.as_object());
        }
        Ok(answer == Some(true))
    }

    /// Renders for as many minions as there is time for.
    async fn render_all(&self, revisions: &Revisions, for_admin: bool) -> PillarReport {
        let minions = self.master.tables().accepted();
        let mut report = PillarReport { skipped: minions.len() as u64, ..PillarReport::default() };
        let render = |(_, minion)| async move {
            self.has_pillar(&minion).then_some(())?;
            Some((self.with(Order::plain(&minion, revisions), |rendering| rendering.cached(None)).await.err(), minion))
        };
        let results =
            stream::iter(minions).map(render).buffer_unordered(AT_ONCE).take_until(tokio::time::sleep(CHECK_WITHIN));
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
            let others = if minions.is_empty() { String::new() } else { format!(" and {} more", minions.len()) };
            let cause = if for_admin { cause } else { self.told(&error, &first) };
            report.errors.push(format!("the pillar of {first}{others} does not render: {cause}"));
        }
        report
    }

    /// Top files are rendered for the first minion that there is. If they fail, that is among the errors already.
    async fn exposed(&self, revisions: &Revisions) -> Vec<String> {
        let first = self.master.tables().accepted().into_iter().find(|(_, minion)| self.has_pillar(minion));
        let Some((_, minion)) = first else { return Vec::new() };
        let look = self.with(Order::plain(&minion, revisions), |rendering| {
            let found = exposed(&rendering.renderer(&map_of::<&str>([]))).unwrap_or_default();
            Ok(found.iter().map(|exposure| rendering.host.secrets.mask(&exposure.to_string())).collect())
        });
        tokio::time::timeout(CHECK_WITHIN * 2, look).await.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// The masters that answer, and have other settings than this one.
    async fn differing(&self) -> Vec<String> {
        let (truth, own) = (self.master.files.truth(), &self.master.config.digest());
        // It comes from the truth, which has checked it.
        let directory = truth.tables().directory().and_then(|signed| signed.peek().ok());
        let mut others = directory.map(|directory| directory.masters).unwrap_or_default();
        others.retain(|master| master.id != truth.id());
        let asked = others.into_iter().map(|master| async move {
            let answer = truth.mesh().ask(master.id, Channel::Work, &Request::PillarSettings, ASK_WITHIN).await;
            matches!(answer, Ok(Response::PillarSettings(digest)) if digest != *own).then_some(master.name)
        });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    fn judge_secrets(&self, report: &mut PillarReport) -> Result<(), Unrendered> {
        let secrets = self.master.tables().sealed_secrets()?;
        if secrets.is_empty() {
            return Ok(());
        }
        let keys = DataKeys::of(self.master.tables(), &self.master.ring).map_err(Unrendered::Later)?;
        for secret in secrets {
            match keys.open(&secret) {
                Ok(_) if keys.is_current(&secret) => {}
                Ok(_) => report.old_secrets.push(secret.record.name),
                Err(cause) => report.errors.push(cause),
            }
        }
        Ok(())
    }
}

fn for_admins(error: Unrendered) -> Failure {
    error.failure(error.cause().into())
}

fn masked(rendering: &Rendering) -> Result<Value, Unrendered> {
    let pillar: Pillar =
        decode(&rendering.cached(None)?.encoded).map_err(|error| Unrendered::plainly(error.to_string()))?;
    let mut data = to_json(&unpack(&pillar.data));
    rendering.host.secrets.hide(pillar.derived);
    rendering.host.secrets.mask_json(&mut data);
    Ok(data)
}

/// `None` if there is no such key.
fn view(rendering: &Rendering, key: Option<&str>) -> Result<Option<PillarView>, Unrendered> {
    let (data, mut origins) = rendering.render(key)?;
    let Some(found) = key.map_or(Some(data.clone()), |key| find(&data, &key.into(), ":")) else { return Ok(None) };
    let mut value = to_json(&found);
    for shown in origins.iter_mut().map(|origin| &mut origin.value).chain([&mut value]) {
        rendering.host.secrets.mask_json(shown);
    }
    Ok(Some(PillarView { value, origins }))
}
