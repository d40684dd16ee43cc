//! Fails the pillars that need a source which is configured, but has never been published. Without
//! its data, templates would fall back on their defaults and misconfigure hosts (ADR 137).

use crate::error::RenderError;
use crate::master::PillarMaster;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::stale::{MissingScope, Staleness};

impl PillarMaster {
    /// Returns the sources that the current revisions of the pillar are missing.
    pub(crate) fn missing_sources(&self) -> Vec<Staleness> {
        let sources = self.tables().missing_pillar_sources();
        Staleness::group(TreeKind::Pillar, sources.iter().map(|(name, source)| (name, source)))
    }

    /// Returns the error with which a pillar must fail because it needs a source that has never
    /// been published, or `None` if it needs no such source. `pillarenv` and `saltenv` are those of
    /// the run. `stale` lists the stale sources at the time when the run's revisions were chosen.
    pub(crate) fn missing_source_error(
        &self,
        stale: &[Staleness],
        pillarenv: Option<&str>,
        saltenv: Option<&str>,
    ) -> Option<RenderError> {
        let environment = stale.iter().find_map(|problem| {
            let is_merged = problem.missing? == MissingScope::Merged && pillarenv.is_none();
            problem.environments.iter().find(|name| {
                is_merged
                    || **name == Environment::base()
                    || Some(name.as_str()) == pillarenv.or(saltenv)
            })
        })?;

        let sources = self.tables().stale_sources(TreeKind::Pillar, environment);
        let Some(source) = sources.iter().find(|source| source.missing.is_some()) else {
            return Some(RenderError::public_error(format!(
                "a source of pillar/{environment} had not been published when the job was \
                 submitted; run the job again"
            )));
        };

        // The source's name and the reason may reveal other minions' files, so only `place` is
        // public.
        let place = format!("a source of pillar/{environment} has never been published");
        let cause = format!("{place}: {}: {}", source.source, source.reason);
        Some(RenderError::Broken { cause, place: Some(place), is_public: false })
    }
}
