//! Renders the pillars of one minion for a preview, with the code that renders all pillars.
//!
//! Both sides are rendered in a [`Sandbox`]. The current pillar is also rendered for real, unless
//! the sandbox has replaced nothing. None of these renderings is cached.

use super::session::{Session, Stop, temporary};
use crate::databases::NOT_IN_PREVIEWS;
use crate::error::RenderError;
use crate::pillar_rendering::{RenderRequest, Rendering};
use crate::pillar_sandbox::{Sandbox, SandboxRecord};
use crate::placeholder;
use crate::worker::preview::{MinionData, Side, Sides, Verdict};
use saltern_sls::data::pack;
use saltern_wire::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The result of one rendering of a pillar.
#[derive(Default)]
struct RenderedPillar {
    /// The packed data.
    data: Value,
    /// The paths that the rendering has looked for in the previewed environment.
    paths: BTreeSet<String>,
    /// Whether a template has listed the previewed environment.
    has_listed: bool,
    /// Whether the data may differ from that of a real rendering.
    has_placeholders: bool,
    /// The packed data of each external source, with placeholders for its values.
    external: Vec<Value>,
    /// The SLS names from `master_tops`, by environment.
    tops: BTreeMap<String, Vec<String>>,
    /// The mistakes that were tolerated, as the caller may read them.
    warnings: Vec<String>,
    /// The secret texts of a real rendering.
    hidden: Vec<String>,
}

impl Session {
    /// Returns the pillars, grains and secrets with which the states for `request` are rendered.
    pub(super) fn render_pillars(&self, request: &RenderRequest) -> Result<MinionData, Stop> {
        // External sources come first, because the sandbox needs their keys.
        let mut real = self.has_sources.then(|| self.render_real(request)).transpose()?;
        let external = real.as_ref().map(|real| real.external.clone()).unwrap_or_default();

        let rendering = self.prepare(request)?;
        let grains = rendering.host.inputs.grains.clone();
        let secrets = rendering.host.inputs.secrets.clone();
        let current = match self.render_in_sandbox(rendering, Side::Current, &external) {
            Ok(current) => Ok(current),
            Err(Stop::Decided(Verdict::Unknown(reason))) => Err(reason),
            Err(stop) => return Err(stop),
        };
        let is_real = current.as_ref().is_ok_and(|current| !current.has_placeholders);
        if real.is_none() && !is_real {
            real = Some(self.render_real(request)?);
        }

        let mut branch = None;
        if self.pillar.current.revisions != self.pillar.branch.revisions {
            let current = current.as_ref().map_err(Stop::unknown)?;

            // A path that only the real rendering uses may contain a secret. Whether the branch has
            // that path must not decide anything.
            let reads_others = real.as_ref().is_some_and(|real| {
                real.paths != current.paths || real.has_listed != current.has_listed
            });
            if reads_others || self.reads_difference(current).map_err(temporary)? {
                let rendering = self.prepare(request)?;
                branch = Some(self.render_in_sandbox(rendering, Side::Branch, &external)?);
            }
        }

        let mut warnings = branch.as_ref().map(|new| new.warnings.clone()).unwrap_or_default();
        warnings.retain(|new| current.as_ref().is_ok_and(|old| !old.warnings.contains(new)));

        Ok(MinionData {
            warnings,
            grains,
            secrets,
            may_hide_change: branch.as_ref().is_some_and(|new| new.has_placeholders || !is_real),
            tops: real.as_ref().map(|real| real.tops.clone()).unwrap_or_default(),
            hidden: real.as_ref().map(|real| real.hidden.clone()).unwrap_or_default(),
            real_pillar: real.map(|real| real.data),
            current_pillar: current.map(|current| current.data),
            branch_pillar: branch.map(|branch| branch.data),
        })
    }

    /// Renders the pillar that the minion gets today. No message of an error is passed on, because
    /// it may quote a decrypted or external value.
    fn render_real(&self, request: &RenderRequest) -> Result<RenderedPillar, Stop> {
        let rendering = self.prepare(request)?;
        rendering.host.vault_reads.forbid(NOT_IN_PREVIEWS);
        rendering.host.python.is_preview.store(true, Ordering::Relaxed);
        let rendered = self.render(&rendering).and_then(|pillar| {
            let hidden = rendering.host.secrets.hidden();
            Ok(RenderedPillar { tops: rendering.tops(&pillar.data)?, hidden, ..pillar })
        });
        check_size(&rendering)?;
        if let Some(reason) = rendering.host.python.refusal.get() {
            return Err(Stop::unknown(*reason));
        }
        if rendering.host.vault_reads.has_refused() {
            return Err(Stop::unknown(NOT_IN_PREVIEWS));
        }

        rendered.map_err(|error| match error {
            RenderError::Later(_) => Stop::Error(error),
            RenderError::Broken { .. } => Stop::unknown(format!(
                "the current pillar does not render: {}",
                error.without_cause(&request.minion)
            )),
        })
    }

    /// Runs `rendering` on the files of `side`, with placeholders for all confidential inputs.
    /// `external` replaces the external sources.
    fn render_in_sandbox(
        &self,
        rendering: Rendering,
        side: Side,
        external: &[Value],
    ) -> Result<RenderedPillar, Stop> {
        let config = &self.master.config;
        let mut host = Arc::into_inner(rendering.host).ok_or_else(|| {
            temporary("a rendering began outside its sandbox; this is a bug, please report it")
        })?;

        let has_placeholders = !host.inputs.secrets.is_empty()
            || !external.is_empty()
            || (config.host_access && !config.bridge.options.is_empty());
        host.inputs.secrets = placeholder::for_secrets(&host.inputs.secrets);
        host.snapshot = Arc::clone(self.pillar.get(side));
        host.sandbox = Some(Sandbox {
            workers: Arc::clone(&self.workers),
            external: external.into(),
            scope: self.scope.clone(),
            frozen: self.frozen,
            has_python: config.bridge.enabled || config.host_access,
            record: SandboxRecord { has_placeholders, ..SandboxRecord::default() }.into(),
        });

        // The top file of an existing environment keeps its rank, and a new one counts as pushed.
        if self.adds_environment() {
            let unmerged = self.master.unmerged_environments(&host.snapshot.revisions);
            let added = unmerged.into_iter().filter(|name| name == self.environment.as_str());
            host.inputs.unmerged.extend(added);
        }

        let rendering = Rendering { host: Arc::new(host) };
        let rendered = self.render(&rendering);
        check_size(&rendering)?;
        let sandbox = rendering.host.sandbox.as_ref();
        let record = sandbox.map(|sandbox| std::mem::take(&mut *sandbox.record.lock()));
        let SandboxRecord { has_placeholders, refusal, .. } = record.unwrap_or_default();
        if let Some(refusal) = refusal {
            return Err(Stop::unknown(refusal));
        }

        let error = match rendered {
            Ok(pillar) => return Ok(RenderedPillar { has_placeholders, ..pillar }),
            Err(error @ RenderError::Later(_)) => return Err(Stop::Error(error)),
            Err(RenderError::Broken { cause, .. }) if self.is_admin() => cause,
            Err(RenderError::Broken { place, .. }) => {
                format!("{}: only admins see this error", place.as_deref().unwrap_or("pillar"))
            }
        };
        Err(match side {
            Side::Current => Stop::unknown(format!(
                "the current pillar does not render with placeholders: {error}"
            )),
            Side::Branch => {
                let how = if has_placeholders { " with placeholders" } else { "" };
                Stop::Decided(Verdict::Failed(format!("the pillar does not render{how}: {error}")))
            }
        })
    }

    fn render(&self, rendering: &Rendering) -> Result<RenderedPillar, RenderError> {
        let host = &rendering.host;
        let environment = self.environment.as_str();
        let mut merged = rendering.render(None)?;

        // A pass without a top file reads nothing, so the top file always counts.
        let mut paths = merged.files.remove(environment).unwrap_or_default();
        paths.insert(host.top_file().into());

        let mut external = Vec::new();
        for mut data in merged.external.iter().map(pack) {
            // A source gets the pillar so far, so a secret could come back as a key.
            host.secrets.mask_json(&mut data);
            external.push(placeholder::for_pillar(&data, &data));
        }

        let describe = |warning: &RenderError| match warning {
            RenderError::Broken { place, .. } if !self.is_admin() => {
                format!("{}: only admins see this warning", place.as_deref().unwrap_or("pillar"))
            }
            RenderError::Broken { cause, .. } | RenderError::Later(cause) => {
                format!("pillar: {cause}")
            }
        };
        let warnings = merged.warnings.iter().map(describe).collect();

        let has_listed = host.reads.lock().lists.contains_key(environment);
        Ok(RenderedPillar {
            data: merged.data,
            paths,
            has_listed,
            external,
            warnings,
            ..Default::default()
        })
    }

    /// Returns whether the rendering of `pillar` has read anything that differs in the branch.
    fn reads_difference(&self, pillar: &RenderedPillar) -> io::Result<bool> {
        let Sides { current, branch } = &self.pillar;
        let environment = self.environment.as_str();
        for path in &pillar.paths {
            if current.fingerprint(environment, path)? != branch.fingerprint(environment, path)? {
                return Ok(true);
            }
        }

        let has_other_paths = pillar.has_listed
            && current.all_paths(environment)? != branch.all_paths(environment)?;
        Ok(has_other_paths || self.adds_environment())
    }

    fn adds_environment(&self) -> bool {
        self.pillar.branch.revisions.len() > self.pillar.current.revisions.len()
    }
}

/// Fails if `rendering` has produced a large pillar. A master holds only one of those at a time,
/// whereas a preview needs several versions.
fn check_size(rendering: &Rendering) -> Result<(), Stop> {
    match *rendering.host.large_permit.lock() {
        Some(_) => Err(Stop::unknown("the pillar is too large for a preview")),
        None => Ok(()),
    }
}
