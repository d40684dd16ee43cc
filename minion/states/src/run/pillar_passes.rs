//! Presents the pillar sources of a Salt master to an assessment, as one tree for each of the
//! [passes](saltern_repository::passes) that a Saltern master would make.

use super::roots::LocalRoots;
use crate::assess::PillarPass;
use crate::settings::EnvironmentRoots;
use saltern_repository::manifest::Role;
use saltern_repository::passes::{self, Pass, PillarLayer};
use saltern_repository::remote::Checkout;
use saltern_sls::Tree;
use saltern_wire::Value;
use saltern_wire::master_options::top_file_path;
use saltern_wire::migration::ServedTrees;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The files of one source.
#[derive(Clone)]
struct Layer {
    role: Role,
    rank: u32,
    files: Arc<dyn Tree>,
}

/// The files that one pass sees.
struct PassTree {
    pass: Pass,
    /// The layers of each environment.
    layers: BTreeMap<String, Vec<Layer>>,
    is_isolated: bool,
    top_file: String,
}

/// Returns the passes over the pillar sources of `served` for a run with `pillarenv` and `saltenv`,
/// in the order in which they are merged.
///
/// `checkouts` holds one checkout for each source after `pillar_roots`, or is empty if this process
/// made none. A pass fails if it reads an environment that a checkout failed to provide.
pub(super) fn of_master(
    served: &ServedTrees,
    checkouts: &[Checkout],
    pillarenv: Option<&str>,
    saltenv: Option<&str>,
) -> Vec<PillarPass> {
    let mut layers: BTreeMap<String, Vec<Layer>> = BTreeMap::new();
    for (rank, source) in (0_u32..).zip(&served.pillar_sources) {
        let checkout = rank.checked_sub(1).and_then(|index| checkouts.get(index as usize));
        let failed = checkout.map(|checkout| checkout.failed.clone()).unwrap_or_default();

        let roots: EnvironmentRoots = source.roots.clone().into_iter().collect();
        let files = LocalRoots::new(&roots, &served.pillar_link_targets, "pillar_link_targets");
        let role = source.top_file.map_or(Role::Watched, Role::Repository);
        let layer = Layer { role, rank, files: Arc::new(files.with_failed(failed.clone())) };
        for environment in source.roots.keys().chain(failed.keys()) {
            layers.entry(environment.clone()).or_default().push(layer.clone());
        }
    }

    let environments = layers.iter().map(|(name, layers)| (name.as_str(), layers.as_slice()));
    let mut selected =
        passes::select(passes::of_repositories(environments), pillarenv, saltenv, |_| true);
    let position = if served.repositories_first { selected.len() } else { 0 };
    selected.insert(position, Pass::Local);

    let top_file = top_file_path(served.options.get("state_top").and_then(Value::as_str));
    let with_tree = |pass: Pass| {
        let is_local = pass == Pass::Local;
        let is_isolated = served.isolates_repositories;
        let tree =
            PassTree { pass, layers: layers.clone(), is_isolated, top_file: top_file.into() };
        PillarPass { tree: Arc::new(tree), is_local }
    };
    selected.into_iter().map(with_tree).collect()
}

impl PillarLayer for Layer {
    fn role(&self) -> Role {
        self.role
    }

    fn rank(&self) -> u32 {
        self.rank
    }
}

impl PassTree {
    /// Returns the layers of `environment` in which the pass looks for the top file, or for any
    /// other file.
    fn searched(&self, environment: &str, is_top: bool) -> Vec<&Layer> {
        let Some(layers) = self.layers.get(environment) else { return Vec::new() };
        let order = self.pass.search_order(self.is_isolated, environment, &layers[..], is_top);
        order.into_iter().map(|index| &layers[index]).collect()
    }
}

impl Tree for PassTree {
    fn environments(&self) -> Vec<String> {
        self.layers.keys().cloned().collect()
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        for layer in self.searched(environment, path == self.top_file) {
            if let Some(content) = layer.files.read(environment, path)? {
                return Ok(Some(content));
            }
        }
        Ok(None)
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        let mut paths = BTreeSet::new();
        for layer in self.searched(environment, false) {
            paths.extend(layer.files.list(environment)?);
        }
        Ok(Vec::from_iter(paths))
    }
}
