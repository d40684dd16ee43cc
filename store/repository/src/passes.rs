//! Splits the rendering of the pillar tree into passes, as Salt does for `git_pillar`.
//!
//! One pass uses the top files that were pushed or are in `pillar_roots`. Each repository of
//! `git_pillar` then has a pass with its own top file, in the order of the configuration, and its
//! result is merged over the earlier ones. A tree without such repositories has only the first
//! pass, which reads the revisions as they are.
//!
//! Masters apply these rules to revisions, and `saltern migrate assess` applies them to
//! directories.

use crate::manifest::{Part, Role};
use saltern_wire::files::TopFileRule;
use serde::{Deserialize, Serialize};

/// The environment whose top files apply if no other is selected.
const BASE: &str = "base";

/// The files that one source contributes to a pillar environment.
pub trait PillarLayer {
    /// Returns the part that the layer plays.
    fn role(&self) -> Role;

    /// Returns the rank of the source, which follows the order of the configuration.
    fn rank(&self) -> u32;
}

/// The pass of a repository, with its environment and the rule for its top file.
pub type RepositoryPass<'a> = (Pass, &'a str, TopFileRule);

/// One pass over the pillar tree.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Pass {
    /// The pass with the top files that do not come from `git_pillar`.
    #[default]
    Local,
    /// The pass of one repository.
    Repository {
        /// The environment that has the repository.
        environment: String,
        /// The position of the repository among the environment's layers.
        index: usize,
    },
}

impl Pass {
    /// Returns the indexes of the `parts` (the layers of `environment`) in which this pass
    /// looks for a file. The first that has it wins. `is_top` says whether it is the top file.
    ///
    /// Unless a repository `is_isolated`, it can use the files of the other repositories.
    pub fn search_order(
        &self,
        is_isolated: bool,
        environment: &str,
        parts: &[impl PillarLayer],
        is_top: bool,
    ) -> Vec<usize> {
        let with_role = |wanted: fn(Role) -> bool| -> Vec<usize> {
            (0..parts.len()).filter(|index| wanted(parts[*index].role())).collect()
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
                repositories.retain(|other| other != index && !is_isolated);
                [if is_top { Vec::new() } else { pushed }, vec![*index], repositories].concat()
            }

            // The top file of `base` may assign the files of other environments.
            Self::Repository { .. } if is_top => Vec::new(),
            Self::Repository { .. } => (0..parts.len()).collect(),
        }
    }
}

impl PillarLayer for Part {
    fn role(&self) -> Role {
        self.role
    }

    fn rank(&self) -> u32 {
        self.rank
    }
}

/// Returns the passes of all repositories that have a top file of their own, in the order of the
/// configuration. `environments` has the name and the layers of each environment.
pub fn of_repositories<'a, L: PillarLayer + 'a>(
    environments: impl Iterator<Item = (&'a str, &'a [L])>,
) -> Vec<RepositoryPass<'a>> {
    let mut ranked = Vec::new();
    for (environment, parts) in environments {
        for (index, part) in parts.iter().enumerate() {
            if let Role::Repository(rule) = part.role()
                && rule != TopFileRule::Never
            {
                let pass = Pass::Repository { environment: environment.into(), index };
                ranked.push((part.rank(), (pass, environment, rule)));
            }
        }
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, pass)| pass).collect()
}

/// Returns the `passes` that apply to a run with `pillarenv` and `saltenv`, in order.
/// `is_allowed` says whether the top files of an environment may be used.
pub fn select(
    mut passes: Vec<RepositoryPass<'_>>,
    pillarenv: Option<&str>,
    saltenv: Option<&str>,
    is_allowed: impl Fn(&str) -> bool,
) -> Vec<Pass> {
    passes.retain(|(_, environment, _)| is_allowed(environment));

    // Without a top file of its own, an environment depends on the top files of `base`.
    let chosen = pillarenv.or(saltenv);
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
