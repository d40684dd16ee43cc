//! Gives local runs the files and the pillar of their git remotes.
//!
//! As in Salt, a call that reads a tree fetches its remotes first. A remote that fails keeps its
//! last checkout, and the run gets a warning. Without a checkout the call fails, so that it never
//! continues with a part of its states or its pillar. If only one branch or tag fails, the same
//! holds for its environment: it stays in the tree, and every read of it fails.

use super::engine::{RunContext, failed};
use super::pillar_passes;
use crate::assess::add_to_pillar;
use crate::settings::{EnvironmentRoots, GitSettings, StateSettings};
use saltern_modules::FunctionError;
use saltern_repository::remote::{
    Checkout, CheckoutError, FailedEnvironments, check_out, overlay, pillar_sources,
};
use saltern_sls::data::{self, map_of};
use saltern_sls::{BASE, Minion, pillar};
use saltern_wire::files::Environment;
use saltern_wire::migration::{Roots, ServedTrees};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The cache of `gitfs_remotes` in the data directory.
const FILES_CACHE: &str = "git/files";

/// The cache of `git_pillar` in the data directory.
const PILLAR_CACHE: &str = "git/pillar";

/// The git remotes of a local state tree.
pub(super) struct FileRemotes {
    settings: GitSettings,
    cache: PathBuf,
}

impl FileRemotes {
    /// Returns the remotes in `settings`, or `None` if there are none.
    pub(super) fn of(settings: &StateSettings, data_dir: &Path) -> Option<Self> {
        let has_remotes = !settings.git.remotes.files.is_empty();
        has_remotes
            .then(|| Self { settings: settings.git.clone(), cache: data_dir.join(FILES_CACHE) })
    }

    /// Checks out the remotes. Returns `roots` merged with their directories, and the checkouts.
    ///
    /// Fails if the files of a remote are not available.
    pub(super) fn check_out(
        &self,
        roots: &EnvironmentRoots,
    ) -> Result<(EnvironmentRoots, Vec<Checkout>), CheckoutError> {
        let GitSettings { remotes, files_first, keeps_last_checkout, .. } = &self.settings;
        let known = environments(roots.iter().map(|(name, _)| name.as_str()));
        let checkouts = check_out(&remotes.files, &known, &self.cache, !*keeps_last_checkout)?;

        // A highstate must not overlook the top file of a failed environment.
        let mut configured: Roots = roots.iter().cloned().collect();
        for name in failed_environments(&checkouts).into_keys() {
            configured.entry(name).or_default();
        }

        // The order of the environments decides how their top files are merged.
        let mut all = Vec::from_iter(overlay(&configured, &checkouts, *files_first));
        all.sort_by_key(|(name, _)| {
            let position = roots.iter().position(|(other, _)| other == name);
            (position.unwrap_or(usize::MAX), name != BASE)
        });
        Ok((all, checkouts))
    }
}

/// Checks out the remotes of `git_pillar`, and sets the fields of `served` that describe the pillar
/// tree. `selected` holds the run's `pillarenv` and `saltenv`. Returns the checkouts.
///
/// Fails if the files of a remote are not available.
pub(super) fn check_out_pillar(
    settings: &StateSettings,
    data_dir: &Path,
    selected: [Option<&str>; 2],
    served: &mut ServedTrees,
) -> Result<Vec<Checkout>, CheckoutError> {
    let git = &settings.git;
    let configured = settings.pillar_roots.iter().map(|(name, _)| name.as_str());
    let known = environments(configured.chain(selected.into_iter().flatten()));
    let cache = data_dir.join(PILLAR_CACHE);
    let checkouts = check_out(&git.remotes.pillar, &known, &cache, !git.keeps_last_checkout)?;

    let roots: Roots = settings.pillar_roots.iter().cloned().collect();
    let remotes_first = false;
    served.pillar_roots = overlay(&roots, &checkouts, remotes_first);
    served.pillar_sources = pillar_sources(&roots, &git.remotes.pillar, &checkouts);
    served.pillar_link_targets.clone_from(&settings.pillar_link_targets);
    served.isolates_repositories = git.isolates_pillar;
    served.repositories_first = git.pillar_first;
    Ok(checkouts)
}

/// Returns the `names` that are valid environment names.
fn environments<'a>(names: impl Iterator<Item = &'a str>) -> BTreeSet<Environment> {
    names.filter_map(|name| name.parse().ok()).collect()
}

/// Returns the environments that at least one of `checkouts` has failed to provide.
pub(super) fn failed_environments(checkouts: &[Checkout]) -> FailedEnvironments {
    checkouts.iter().flat_map(|checkout| checkout.failed.clone()).collect()
}

/// Returns the messages about the files of `checkouts` that may be out of date.
pub(super) fn warnings(checkouts: &[Checkout]) -> Vec<String> {
    checkouts.iter().flat_map(|checkout| checkout.warnings.clone()).collect()
}

impl RunContext {
    /// Renders the pillar from `pillar_roots` and from the remotes of `git_pillar`, each of which
    /// has its own top file. `minion` holds the pillar from the command line, which is merged last.
    ///
    /// Fails if the files of a remote are not available, or if a part does not render.
    pub(super) fn render_pillar_with_remotes(
        &self,
        minion: &Minion,
    ) -> Result<data::Value, FunctionError> {
        let pillarenv = self.option("pillarenv");
        let saltenv = self.option("saltenv");
        let selected = [pillarenv.as_str(), saltenv.as_str()];
        let merge_lists = self.option("pillar_merge_lists") == true;

        let mut served =
            ServedTrees { options: self.settings.options.clone(), ..ServedTrees::default() };
        let checkouts =
            check_out_pillar(&self.settings, &self.location.data_dir, selected, &mut served)
                .map_err(|error| failed(format!("Pillar failed to render: {error}")))?;
        for warning in warnings(&checkouts) {
            self.notes.warn(warning);
        }

        let mut merged = Minion { pillar: map_of::<&str>([]), ..minion.clone() };
        let passes =
            pillar_passes::of_master(&served, &checkouts, pillarenv.as_str(), saltenv.as_str());
        for pass in passes {
            let earlier = if pass.is_local { merged.pillar.clone() } else { map_of::<&str>([]) };
            let pillar = pillar::with_overrides(&earlier, &minion.pillar, merge_lists);
            let seen = Minion { pillar, ..minion.clone() };
            let part = self.render_pillar_tree(pass.tree, &seen, |renderer| {
                Ok(pillar::gather(renderer, pillarenv.as_str())?.data)
            })?;
            add_to_pillar(&mut merged, part).map_err(failed)?;
        }
        Ok(pillar::with_overrides(&merged.pillar, &minion.pillar, merge_lists))
    }
}
