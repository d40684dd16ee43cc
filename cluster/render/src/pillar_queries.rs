//! Answers operators' queries about pillars: which minions a pillar target matches, where a value
//! comes from, and which pillars fail to render.
//!
//! Secrets are masked before a pillar is shown or matched, so a target cannot be used to guess a
//! secret. A target whose result depends on a masked value is refused.

use crate::error::RenderError;
use crate::ext_pillar;
use crate::handle::{ACTIVE_RENDERINGS_MAX, CHECKS_MAX, Pillars, RENDERINGS_MAX};
use crate::listed_pillars::{Inputs, SharedInputs};
use crate::pillar_rendering::{PillarBuilder, RenderRequest, Rendering, has_reported_grains};
use crate::pillar_targets::{PillarSearch, PillarTarget};
use crate::snapshot::Revisions;
use futures::{StreamExt, stream};
use roaring::RoaringBitmap;
use saltern_api_types::pillar::{PillarReport, PillarView};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::mesh::message::{Channel, Request, Response};
use saltern_consensus::pki::secrets::DataKeys;
use saltern_fileserver::EditsWaiter;
use saltern_sls::data::{lookup_path, to_json, unpack, unpack_to_json};
use saltern_sls::{BASE, Tree};
use saltern_wire::files::{Environment, ObjectId};
use saltern_wire::master_options::top_file_path;
use saltern_wire::pillar::Pillar;
use saltern_wire::target::{Budget, Matcher};
use saltern_wire::{Map, MinionId, Value, decode};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// The time for which pillars are rendered in order to find errors in the pillar tree. It is short
/// because a push or `saltern doctor` waits for the result.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The time that another master has to report the digest of its pillar settings.
const SETTINGS_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of distinct pillar rendering errors that are reported after a push or by
/// `saltern doctor`.
const ERRORS_MAX: usize = 20;

impl Pillars {
    /// Returns the ordinals (dense numeric ids) of the minions in `search` that match a target with
    /// pillar terms. A minion that has never reported its grains has no pillar, so no pillar term
    /// matches it.
    ///
    /// Fails if the result depends on a secret or on a pillar that does not render. Guessing would
    /// be unsafe: `not I@role:db` must not match a database whose pillar is broken. Also fails if
    /// matching exceeds `budget`.
    pub async fn resolve(
        &self,
        matcher: Matcher,
        budget: Budget,
        search: &PillarSearch<'_>,
    ) -> Result<RoaringBitmap, ApiError> {
        let target = &PillarTarget::new(matcher, budget, search);
        let revisions = &self.current_revisions().await.map_err(to_admin_error)?;
        let tables = self.master.tables();
        let listed = search.keys.map(|keys| SharedInputs::new(tables, keys, revisions));
        let listed = listed.transpose().map_err(to_admin_error)?;
        let listed = listed.as_ref();

        let mut candidates = tables.accepted();
        candidates.retain(|(ordinal, minion)| {
            search.candidates.is_none_or(|only| only.contains(ordinal.0))
                && search.scope.contains(minion)
        });

        let decide = |(ordinal, minion)| async move {
            (self.matches_target(&minion, target, revisions, listed).await, ordinal)
        };
        let mut results = stream::iter(candidates).map(decide).buffered(self.target_concurrency());
        let mut matched = RoaringBitmap::new();
        while let Some((is_match, ordinal)) = results.next().await {
            matched.extend(is_match?.then_some(ordinal.0));
        }
        Ok(matched)
    }

    /// Renders the pillar of `minion` now, with its secrets masked. If `key` is given, returns only
    /// that value and the locations that set it. Only admins may see the result.
    ///
    /// Fails with `NotFound` if the minion has no pillar or the key does not exist, with `Conflict`
    /// if the pillar does not render, and with `Busy` if this master cannot render it right now.
    pub async fn view(
        &self,
        minion: &MinionId,
        environment: Option<Environment>,
        key: Option<String>,
    ) -> Result<PillarView, ApiError> {
        let request = self.admin_request(minion, environment).await?;
        let absent = format!(
            "key '{:.200}' not found in the pillar of {minion}; see the whole pillar with \
             `saltern pillar show {minion}`",
            key.as_deref().unwrap_or("")
        );
        let view = self
            .with_rendering(request, move |rendering| view(&rendering, key.as_deref()))
            .await
            .map_err(to_admin_error)?;
        view.ok_or_else(|| ApiError::new(ApiErrorCode::NotFound, absent))
    }

    /// Renders the whole pillar of `minion` like [`Self::view`], for a run in `saltenv`. The
    /// `grains` are added to the minion's own, and replace those of the same name. The result is
    /// not cached.
    ///
    /// Fails like [`Self::view`].
    pub async fn view_with_grains(
        &self,
        minion: &MinionId,
        pillarenv: Option<Environment>,
        saltenv: Option<Environment>,
        grains: Map,
    ) -> Result<Value, ApiError> {
        let mut request = self.admin_request(minion, pillarenv).await?;
        request.saltenv = saltenv.as_ref().map(ToString::to_string);
        if !grains.is_empty() {
            let mut all = self.master.grains_of(minion).map_err(to_admin_error)?;
            all.extend(grains);
            request.grains = Some(all);
        }

        let rendered = self.with_rendering(request, |rendering| view(&rendering, None)).await;
        Ok(rendered.map_err(to_admin_error)?.map(|view| view.value).unwrap_or_default())
    }

    /// Renders the pillar's top files for `minion` and a run in `saltenv`, and returns all their
    /// targets by environment. Only admins may see the result. Fails like [`Self::view`].
    pub async fn top(
        &self,
        minion: &MinionId,
        saltenv: Option<Environment>,
    ) -> Result<Value, ApiError> {
        let mut request = self.admin_request(minion, None).await?;
        request.saltenv = saltenv.as_ref().map(ToString::to_string);
        self.with_rendering(request, |rendering| rendering.top()).await.map_err(to_admin_error)
    }

    /// Tries out a pushed pillar `revision` of `environment`, and returns warnings about the
    /// minions whose pillar it would break. The revision must be in this master's repository.
    ///
    /// The warnings include the text of each error only if `for_admin` is set.
    pub async fn check(
        &self,
        environment: &Environment,
        revision: ObjectId,
        for_admin: bool,
    ) -> Vec<String> {
        let mut revisions = self.master.tables().revisions().pillar;
        revisions.insert(environment.clone(), revision);

        let PillarReport { mut errors, warnings, rendered, skipped, .. } =
            self.render_all(&revisions, None, for_admin).await;
        if self.ignored_top_files(&revisions).await.contains(&environment.to_string()) {
            // This environment's top file is not merged, so the run above did not use it. Try it
            // only for an admin. Other users must not run their templates on the secrets of minions
            // that `base` does not assign to them.
            if for_admin && errors.is_empty() {
                errors = self.render_all(&revisions, Some(environment), for_admin).await.errors;
            }

            // Warn that this top file takes effect only if an admin selects the environment.
            errors.push(format!(
                "the top.sls of pillar environment {environment} is ignored unless an admin \
                 passes pillarenv={environment}; add {environment} to the top.sls of base, or see \
                 pillar_merge_top_files"
            ));
        }

        errors.extend(warnings);
        if skipped > 0 {
            errors.push(format!(
                "the pillar was test-rendered for only {rendered} of {} minions within {} \
                 seconds; run `saltern doctor` to check more",
                rendered + skipped,
                CHECK_TIMEOUT.as_secs()
            ));
        }

        errors
    }

    /// Builds the report of pillar and secret problems for `saltern doctor`. Only admins may see
    /// it.
    ///
    /// Fails if the current pillar files are unavailable on this master or the secrets cannot be
    /// read.
    pub async fn report(&self) -> Result<PillarReport, ApiError> {
        let revisions = self.current_revisions().await.map_err(to_admin_error)?;
        let mut report = PillarReport::default();
        if !revisions.is_empty() || !self.master.config.external.is_empty() {
            (report, report.exposed) = futures::join!(
                self.render_all(&revisions, None, true),
                self.grain_exposures(&revisions)
            );
        }

        let sources = &self.master.config.external;
        let nodegroups = self.master.tables().nodegroups().definitions().clone().into();
        report.exposed.extend(ext_pillar::forgeable_url_warnings(sources));
        report.exposed.extend(ext_pillar::forgeable_group_warnings(sources, &nodegroups));
        report.trusts_job_pillar = self.master.config.trusts_job_pillar;
        report.trusts_pillarenv = self.master.config.trusts_pillarenv;
        report.unmerged = self.ignored_top_files(&revisions).await;
        report.differing = self.masters_with_other_settings().await;
        self.check_secrets(&mut report).map_err(to_admin_error)?;
        Ok(report)
    }

    /// Returns an admin's request for the pillar of `minion`, at the revisions that include the
    /// latest edits. Fails with `NotFound` if the minion has no pillar.
    async fn admin_request(
        &self,
        minion: &MinionId,
        environment: Option<Environment>,
    ) -> Result<RenderRequest, ApiError> {
        if !self.has_pillar(minion) {
            let message = format!(
                "minion {minion} has no pillar because it is not accepted or has never connected; \
                 check `saltern minion list`"
            );
            return Err(ApiError::new(ApiErrorCode::NotFound, message));
        }

        self.master.files.wait_for_edits(EditsWaiter::Operator).await;
        let revisions = self.current_revisions().await.map_err(to_admin_error)?;
        Ok(RenderRequest::of_admin(minion, &revisions, environment.as_ref()))
    }

    /// Returns how many pillars may be rendered concurrently to resolve one target.
    fn target_concurrency(&self) -> usize {
        if self.master.config.external.is_empty() {
            ACTIVE_RENDERINGS_MAX / 2
        } else {
            RENDERINGS_MAX / 2
        }
    }

    /// Returns the environments whose top file is ignored unless an admin selects them with
    /// `pillarenv`.
    ///
    /// An environment is left out if it has no top file, or if the top file of `base` has a section
    /// for it. Returns an empty list if the files cannot be read.
    async fn ignored_top_files(&self, revisions: &Revisions) -> Vec<String> {
        let mut environments = self.master.unmerged_environments(revisions);
        if environments.is_empty() {
            return Vec::new();
        }

        let master = self.master.clone();
        let revisions = revisions.clone();
        let find_ignored = move || {
            let state_top = master.tables().settings().state_top.clone();
            let top_file = top_file_path(Some(&state_top));
            let snapshot = master.snapshot(&revisions).ok()?;
            environments.retain(|environment| {
                matches!(snapshot.file_id(environment, top_file), Ok(Some(_)))
            });

            // A section of the top file begins with an unindented `<environment>:`.
            let base_top =
                String::from_utf8(snapshot.read(BASE, top_file).ok()?.unwrap_or_default()).ok()?;
            environments.retain(|environment| {
                !base_top.lines().any(|line| line.starts_with(&format!("{environment}:")))
            });
            Some(environments)
        };

        self.master
            .files
            .consensus()
            .group()
            .machine()
            .disk_work()
            .run(find_ignored)
            .await
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    /// Returns whether `minion` has reported its grains, without which it has no pillar.
    fn has_pillar(&self, minion: &MinionId) -> bool {
        self.master.grains_of(minion).is_ok_and(|grains| has_reported_grains(&grains))
    }

    /// Returns whether `minion` matches `target`. Renders its pillar only if its id and grains do
    /// not decide the result. With `listed`, the target sees only the keys that are named there.
    async fn matches_target(
        &self,
        minion: &MinionId,
        target: &PillarTarget<'_>,
        revisions: &Revisions,
        listed: Option<&Arc<SharedInputs>>,
    ) -> Result<bool, ApiError> {
        let failure = |error: &RenderError, reason: &str| {
            error.to_api_error(format!(
                "cannot match the target against the pillar of {minion}: {reason}; fix that, or \
                 exclude the minion with a compound target that ends in 'and not {minion}'"
            ))
        };

        // The cause of a rendering error can quote the minion's pillar, so it is hidden from a
        // caller who is limited to `pillar_target_keys`.
        let to_api_error = |error: RenderError| {
            let reason = if listed.is_some() {
                format!("it does not render (see `saltern pillar show {minion}`)")
            } else {
                self.message_for_non_admin(&error, minion)
            };
            failure(&error, &reason)
        };

        // Decoding the grains costs far more than matching a cached pillar.
        let grains = if target.reads_grains() {
            self.master.tables().grains(minion).map_err(|error| to_api_error(error.into()))?
        } else {
            Map::new()
        };
        let grains = Arc::new(grains);

        // Try without the pillar first. `None` means that the result depends on the pillar.
        if let Some(is_match) = target.matches(minion, &grains, Value::Null).await? {
            return Ok(is_match);
        }

        // Match again with the pillar, in which secrets are masked. If the result is still open,
        // the target compares a secret value, and may only test that its key exists.
        let pillar = match listed {
            Some(shared) => self.listed_pillar(minion, revisions, shared).await,
            None => self.pillar_for_target(minion, revisions, None).await,
        };
        let Some((pillar, _large_permit)) = pillar.map_err(to_api_error)? else { return Ok(false) };
        let is_match = target.matches(minion, &grains, pillar).await?;
        let reason = "the pillar value contains a secret, which can only be matched with KEY:*; \
                      use that form in the target to test whether the key exists, or give an \
                      external source without secrets `secret: false`";
        is_match.ok_or_else(|| failure(&RenderError::public_error(reason), reason))
    }

    /// Returns the listed keys of the pillar of `minion` from their cache, or else like
    /// [`Self::pillar_for_target`].
    async fn listed_pillar(
        &self,
        minion: &MinionId,
        revisions: &Revisions,
        shared: &Arc<SharedInputs>,
    ) -> Result<Option<(Value, Option<OwnedSemaphorePermit>)>, RenderError> {
        let inputs = Inputs::new(self.master.tables(), shared, minion)?;
        let now = self.master.io.clock.monotonic();
        let cached = self.master.listed_pillars.lock().get(minion, &inputs, now);
        if let Some(data) = cached {
            return Ok(Some((data, None)));
        }

        let pillar = self.pillar_for_target(minion, revisions, Some(Arc::clone(shared))).await?;
        if let Some((data, _)) = &pillar {
            self.master.listed_pillars.lock().put(minion, inputs, data, now);
        }
        Ok(pillar)
    }

    /// Returns the pillar of `minion` like [`masked_pillar`], or `None` if it has never reported
    /// its grains. With `listed`, the result has only the keys that are named there.
    async fn pillar_for_target(
        &self,
        minion: &MinionId,
        revisions: &Revisions,
        listed: Option<Arc<SharedInputs>>,
    ) -> Result<Option<(Value, Option<OwnedSemaphorePermit>)>, RenderError> {
        if !has_reported_grains(&self.master.tables().grains(minion)?) {
            return Ok(None);
        }

        let project = move |rendering: Rendering| {
            let (whole, permit) = masked_pillar(&rendering)?;
            let Some(shared) = &listed else { return Ok((whole, permit)) };
            let part = whole.as_object().map(|whole| shared.keys.project(whole));
            Ok((Value::Object(part.unwrap_or_default()), permit))
        };
        self.with_rendering(RenderRequest::plain(minion, revisions), project).await.map(Some)
    }

    /// Renders the pillars of as many accepted minions as fit into `CHECK_TIMEOUT`, and reports the
    /// errors, grouped by message.
    ///
    /// `pillarenv` selects one environment. The report includes the text of each error only if
    /// `for_admin` is set.
    async fn render_all(
        &self,
        revisions: &Revisions,
        pillarenv: Option<&Environment>,
        for_admin: bool,
    ) -> PillarReport {
        let minions = self.master.tables().accepted();
        let mut report = PillarReport { skipped: minions.len() as u64, ..PillarReport::default() };

        // Each rendering yields the minion and its warnings or its error, or `None` if it has no
        // pillar. It holds its permit until it finishes, even after the timeout.
        let render = |(_, minion)| async move {
            if !self.has_pillar(&minion) {
                return None;
            }
            let request = RenderRequest::of_admin(&minion, revisions, pillarenv);
            let permit = self.checks.clone().acquire_owned().await;
            let rendered = self.with_rendering(request, move |rendering| {
                let _permit = permit;
                rendering.cached_or_render(None)
            });
            Some((rendered.await.map(|pillar| pillar.warnings.clone()), minion))
        };

        let results = stream::iter(minions)
            .map(render)
            .buffer_unordered(CHECKS_MAX)
            .take_until(tokio::time::sleep(CHECK_TIMEOUT));

        // Count the results, and group the failed minions by error message.
        let mut by_message: BTreeMap<String, BTreeMap<MinionId, RenderError>> = BTreeMap::new();
        let mut warnings = BTreeMap::new();
        for result in results.collect::<Vec<_>>().await {
            report.skipped -= 1;
            report.rendered += u64::from(result.is_some());
            match result {
                Some((Err(error), minion)) => {
                    by_message.entry(error.cause().into()).or_default().insert(minion, error);
                }
                Some((Ok(found), minion)) => {
                    // Unless the reader is an admin, show only one warning per minion. A template
                    // could otherwise leak a secret to its author through the line numbers of many
                    // warnings.
                    let shown = if for_admin { found.len() } else { 1 };
                    for warning in found.into_iter().take(shown) {
                        warnings
                            .entry(warning.cause().to_owned())
                            .or_insert((minion.clone(), warning));
                    }
                }
                None => {}
            }
        }

        for (cause, (minion, warning)) in warnings.into_iter().take(ERRORS_MAX) {
            let text =
                if for_admin { cause } else { warning.warning_without_cause(minion.as_str()) };
            report.warnings.push(text);
        }

        // So far, the warnings are ordered by their full texts, which may contain a secret. Sort
        // them by the texts that are shown, so that the order reveals nothing.
        report.warnings.sort();
        report.warnings.dedup();

        // Report each distinct error once, with its first minion.
        for (message, mut minions) in by_message.into_iter().take(ERRORS_MAX) {
            let Some((first, error)) = minions.pop_first() else { continue };
            let others = if minions.is_empty() {
                String::new()
            } else {
                format!(" and {} more", minions.len())
            };
            let message = if for_admin { message } else { error.without_cause(&first) };
            report.errors.push(format!("cannot render the pillar of {first}{others}: {message}"));
        }

        report
    }

    /// Returns the locations where a grain, which a minion can forge, decides who gets pillar data.
    ///
    /// The top files are rendered for the first minion that has a pillar. Returns an empty list if
    /// that fails or times out.
    async fn grain_exposures(&self, revisions: &Revisions) -> Vec<String> {
        let first =
            self.master.tables().accepted().into_iter().find(|(_, minion)| self.has_pillar(minion));
        let Some((_, minion)) = first else { return Vec::new() };
        let search = self.with_rendering(RenderRequest::plain(&minion, revisions), |rendering| {
            rendering.grain_exposures()
        });
        tokio::time::timeout(CHECK_TIMEOUT * 2, search)
            .await
            .ok()
            .and_then(Result::ok)
            .unwrap_or_default()
    }

    /// Returns the names of the reachable masters whose pillar settings differ from this master's.
    async fn masters_with_other_settings(&self) -> Vec<String> {
        let consensus = self.master.files.consensus();
        let own_digest = &self.master.config.digest();

        let master_list = consensus.tables().decoded_master_list();
        let mut others = master_list.map(|master_list| master_list.masters).unwrap_or_default();
        others.retain(|master| master.id != consensus.id());

        let requests = others.into_iter().map(|master| async move {
            let response = consensus
                .mesh()
                .call(master.id, Channel::Work, &Request::PillarSettings, SETTINGS_REQUEST_TIMEOUT)
                .await;
            matches!(response, Ok(Response::PillarSettings(digest)) if digest != *own_digest)
                .then_some(master.name)
        });
        futures::future::join_all(requests).await.into_iter().flatten().collect()
    }

    /// Adds to `report` the secrets that cannot be decrypted and those that are encrypted with an
    /// old key.
    fn check_secrets(&self, report: &mut PillarReport) -> Result<(), RenderError> {
        let secrets = self.master.tables().sealed_secrets()?;
        if secrets.is_empty() {
            return Ok(());
        }

        let keys = DataKeys::load(self.master.tables(), &self.master.ring)?;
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

/// Converts `error` to an API error with the full message, which only admins may see.
fn to_admin_error(error: RenderError) -> ApiError {
    error.to_api_error(error.cause().into())
}

/// Returns the minion's pillar with its secrets masked.
///
/// A master decodes only one large pillar at a time. A large pillar therefore comes with the permit
/// for that, which the caller must hold until it drops the pillar.
fn masked_pillar(
    rendering: &Rendering,
) -> Result<(Value, Option<OwnedSemaphorePermit>), RenderError> {
    let rendered = rendering.cached_or_render(None)?;
    let held_permit = rendering.host.large_permit.lock().take();
    let permit =
        held_permit.or_else(|| rendering.host.master.workers.large.admit(rendered.encoded.len()));

    let pillar: Pillar =
        decode(&rendered.encoded).map_err(|error| RenderError::public_error(error.to_string()))?;
    let mut data = unpack_to_json(pillar.data);
    rendering.host.secrets.hide(pillar.derived.into_iter().chain(pillar.secrets.into_values()));
    rendering.host.secrets.mask_json(&mut data);
    Ok((data, permit))
}

/// Renders the pillar, or only its `key`, with secrets masked and with the locations that set the
/// value. Returns `None` if there is no such key.
fn view(rendering: &Rendering, key: Option<&str>) -> Result<Option<PillarView>, RenderError> {
    let PillarBuilder { data, mut origins, warnings, .. } = rendering.render(key)?;
    let found = match key {
        Some(key) => lookup_path(&unpack(&data), &key.into(), ":").as_ref().map(to_json),
        None => Some(unpack_to_json(data)),
    };
    let Some(mut value) = found else { return Ok(None) };
    for shown in origins.iter_mut().map(|origin| &mut origin.value).chain([&mut value]) {
        rendering.host.secrets.mask_json(shown);
    }
    let warnings = warnings.iter().map(|one| rendering.host.secrets.mask(one.cause())).collect();
    Ok(Some(PillarView { value, origins, warnings }))
}
