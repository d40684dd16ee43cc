//! Selects the passes over the pillar tree for one rendering, by the rules of
//! [`saltern_repository::passes`].

use crate::pillar_host::RenderInputs;
use crate::snapshot::Snapshot;
use saltern_config::pillar::PillarConfig;
use saltern_repository::passes::{self, Pass, RepositoryPass};

/// Returns the passes of all repositories in `snapshot` that have a top file of their own.
pub(crate) fn of_repositories(snapshot: &Snapshot) -> Vec<RepositoryPass<'_>> {
    passes::of_repositories(snapshot.parts())
}

/// Returns the passes of the repositories that apply under `pillarenv`, in order.
pub(crate) fn selected(
    snapshot: &Snapshot,
    config: &PillarConfig,
    inputs: &RenderInputs,
    pillarenv: Option<&str>,
) -> Vec<Pass> {
    let is_allowed = |name: &str| {
        let is_trusted = config.trusts_pillarenv && pillarenv == Some(name);
        is_trusted || inputs.unmerged.iter().all(|unmerged| unmerged != name)
    };
    passes::select(of_repositories(snapshot), pillarenv, inputs.saltenv.as_deref(), is_allowed)
}
