//! Splits the rendering of the pillar tree into passes, as Salt does for `git_pillar`.
//!
//! One pass uses the top files that were pushed or are in `pillar_roots`. Each repository of
//! `git_pillar` then has a pass with its own top file, in the order of the configuration, and its
//! result is merged over the earlier ones. A tree without such repositories has only the first
//! pass, which reads the revisions as they are.

use crate::host::RenderInputs;
use crate::snapshot::Snapshot;
use saltern_config::pillar::PillarConfig;
use saltern_repository::manifest::{Part, Role};
use saltern_sls::BASE;
use saltern_wire::environment::TopFileRule;
use serde::{Deserialize, Serialize};

/// One pass over the pillar tree.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Pass {
    /// The pass with the top files that do not come from `git_pillar`.
    #[default]
    Local,
    /// The pass of one repository: the layer `index` of `environment`.
    Repository { environment: String, index: usize },
}

impl Pass {
    /// Returns the indexes of those of `parts`, the layers of `environment`, in which this pass
    /// looks for a file. The first that has it wins. `is_top` says whether it is the top file.
    pub(crate) fn search_order(
        &self,
        config: &PillarConfig,
        environment: &str,
        parts: &[Part],
        is_top: bool,
    ) -> Vec<usize> {
        let with_role = |wanted: fn(Role) -> bool| -> Vec<usize> {
            (0..parts.len()).filter(|index| wanted(parts[*index].role)).collect()
        };
        let pushed = with_role(|role| role == Role::Pushed);
        let watched = with_role(|role| role == Role::Watched);
        let mut repositories = with_role(|role| matches!(role, Role::Repository(_)));

        match self {
            // As in Salt, `pillar_roots` does not see the files of `git_pillar`.
            Self::Local if is_top || !watched.is_empty() => [pushed, watched].concat(),
            Self::Local => [pushed, repositories].concat(),

            // A push overrides a repository's files, so that an operator can correct one.
            Self::Repository { environment: own, index } if own == environment => {
                repositories.retain(|other| other != index && !config.isolates_repositories);
                [if is_top { Vec::new() } else { pushed }, vec![*index], repositories].concat()
            }

            // The top file of `base` may assign the files of other environments.
            Self::Repository { .. } if is_top => Vec::new(),
            Self::Repository { .. } => (0..parts.len()).collect(),
        }
    }
}

/// Returns the passes of all repositories in `snapshot` that have a top file of their own, in the
/// order of the configuration. Each comes with its environment and its rule.
pub(crate) fn of_repositories(snapshot: &Snapshot) -> Vec<(Pass, &str, TopFileRule)> {
    let mut ranked = Vec::new();
    for (environment, parts) in snapshot.parts() {
        for (index, part) in parts.iter().enumerate() {
            if let Role::Repository(rule) = part.role
                && rule != TopFileRule::Never
            {
                let pass = Pass::Repository { environment: environment.into(), index };
                ranked.push((part.rank, (pass, environment, rule)));
            }
        }
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, pass)| pass).collect()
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
    let mut passes = of_repositories(snapshot);
    passes.retain(|(_, environment, _)| is_allowed(environment));

    // Without a top file of its own, an environment depends on the top files of `base`.
    let chosen = pillarenv.or(inputs.saltenv.as_deref());
    let has_own = passes.iter().any(|(_, environment, _)| Some(*environment) == chosen);
    match pillarenv {
        Some(name) => {
            let name = if has_own { name } else { BASE };
            passes.retain(|(_, environment, _)| *environment == name);
        }
        None => {
            let name = chosen.filter(|name| is_allowed(name)).unwrap_or(BASE);
            passes.retain(|(_, environment, rule)| {
                *rule == TopFileRule::Always || *environment == name
            });
        }
    }

    passes.into_iter().map(|(pass, ..)| pass).collect()
}
