//! Stale environments: those with a source whose changes are not being published.
//!
//! The replicated record of an environment lists its stale sources. A job carries them with its
//! revisions, and a state run reports those of the environments that it used (ADR 66).

use crate::files::SourceKind;
use crate::files::{Environment, TreeKind};
use crate::{LogicalTime, MasterId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The key under which the first state of a run's return lists the run's [`Staleness`].
pub const STALE_KEY: &str = "__stale__";

/// The maximum length of the reason why a source is stale, in characters. Every job repeats it.
pub const REASON_CHARS_MAX: usize = 500;

/// The maximum number of distinct problems that a job lists for one tree. The remaining stale
/// environments share one further entry, which bounds the size of a job.
const PROBLEMS_MAX: usize = 16;

/// A problem with one source, and the environments that are stale because of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Staleness {
    /// The tree that the environments belong to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The names of the stale environments.
    pub environments: Vec<Environment>,
    /// The name of the directory or remote.
    pub source: String,
    /// The cluster time at which the first of the environments became stale.
    pub since: LogicalTime,
    /// The reason why the source is not updated, with a suggested fix.
    pub reason: String,
    /// The pillars that fail, if this is a source of the pillar that has never been published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<MissingScope>,
}

impl Staleness {
    /// Groups the stale `sources` of the environments of `tree` by their problem.
    ///
    /// Every minion can read the result. For the pillar it therefore has neither the sources nor
    /// the reasons, which name files that belong to other minions.
    pub fn group<'a>(
        tree: TreeKind,
        sources: impl IntoIterator<Item = (&'a Environment, &'a StaleSource)>,
    ) -> Vec<Self> {
        let mut by_scope: BTreeMap<Option<MissingScope>, Vec<_>> = BTreeMap::new();
        for (environment, stale) in sources {
            let scope = stale.missing.map(|missing| missing.scope);
            by_scope.entry(scope).or_default().push((environment, stale));
        }
        by_scope
            .into_iter()
            .flat_map(|(scope, alike)| Self::group_alike(tree, scope, alike))
            .collect()
    }

    /// Does the work of [`Self::group`] for `sources` that have the same effect on the pillar.
    fn group_alike(
        tree: TreeKind,
        missing: Option<MissingScope>,
        sources: Vec<(&Environment, &StaleSource)>,
    ) -> Vec<Self> {
        let mut groups: Vec<Self> = Vec::new();
        for (environment, stale) in sources {
            let is_same =
                |group: &Self| group.source == stale.source && group.reason == stale.reason;
            let index = groups.iter().position(is_same).unwrap_or(groups.len().min(PROBLEMS_MAX));
            if index == groups.len() {
                let (source, reason) = if index < PROBLEMS_MAX {
                    (stale.source.as_str(), stale.reason.as_str())
                } else {
                    ("further sources", "see `saltern files environments` for the reasons")
                };
                groups.push(Self {
                    tree,
                    environments: Vec::new(),
                    source: source.into(),
                    since: stale.since,
                    reason: reason.into(),
                    missing,
                });
            }

            let group = &mut groups[index];
            group.since = group.since.min(stale.since);
            if !group.environments.contains(environment) {
                group.environments.push(environment.clone());
            }
        }

        if tree.is_confidential() {
            for group in &mut groups {
                group.source = format!("a source of the {tree}");
                group.reason = match missing {
                    Some(_) => "it has never been published; see `saltern doctor`".into(),
                    None => "see `saltern files environments` for the reason".into(),
                };
            }
        }
        groups
    }

    /// Narrows `problems` to the environments for which `is_used` returns `true`.
    pub fn of_used(
        problems: &[Self],
        is_used: impl Fn(TreeKind, &Environment) -> bool,
    ) -> Vec<Self> {
        let mut used = problems.to_vec();
        for problem in &mut used {
            let tree = problem.tree;
            problem.environments.retain(|name| is_used(tree, name));
        }
        used.retain(|problem| !problem.environments.is_empty());
        used
    }

    /// Returns the names of the first environments, such as `files/base, files/dev and 3 more`.
    pub fn names(&self) -> String {
        const NAMES_MAX: usize = 5;
        let names = self.environments.iter().take(NAMES_MAX);
        let names: Vec<_> = names.map(|name| format!("{}/{name}", self.tree)).collect();
        match self.environments.len().saturating_sub(NAMES_MAX) {
            0 => names.join(", "),
            more => format!("{} and {more} more", names.join(", ")),
        }
    }
}

impl fmt::Display for Staleness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { source, since, reason, .. } = self;
        let verb = if self.environments.len() == 1 { "has" } else { "have" };
        let since = since.to_the_second();
        write!(f, "{} {verb} been stale since {since}: {source}: {reason}", self.names())
    }
}

/// A source of an environment whose changes are not being published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StaleSource {
    /// The kind of the source.
    pub kind: SourceKind,
    /// The name of the directory or remote.
    pub source: String,
    /// The cluster time at which the source was first found to be stale.
    pub since: LogicalTime,
    /// The reason why the source is not updated, with a suggested fix.
    pub reason: String,
    /// The details, if this is a source of the pillar that has never been published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<MissingSource>,
}

/// A configured source of the pillar that has no earlier files to fall back on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingSource {
    /// The master that has found the source in its configuration.
    pub master: MasterId,
    /// The pillars that fail without the source.
    pub scope: MissingScope,
}

/// The pillars that fail without a source. Every pillar needs the sources of `base`.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum MissingScope {
    /// Those whose `pillarenv` names no other environment.
    Merged,
    /// Those that select the environment, which is a branch of an `__env__` repository.
    Selected,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Groups environments `e0`, `e1` and so on, each of which is stale for one of `reasons`.
    fn grouped(reasons: impl IntoIterator<Item = usize>) -> Vec<Staleness> {
        let stale = |(number, reason): (usize, usize)| {
            let source = StaleSource {
                kind: SourceKind::Remote,
                source: "states.git".into(),
                since: LogicalTime::ZERO,
                reason: format!("reason {reason}"),
                missing: None,
            };
            (Environment::new(format!("e{number}")).unwrap(), source)
        };
        let sources: Vec<_> = reasons.into_iter().enumerate().map(stale).collect();
        Staleness::group(TreeKind::Files, sources.iter().map(|(name, source)| (name, source)))
    }

    #[test]
    fn environments_with_the_same_problem_share_an_entry() {
        let groups = grouped([1, 2, 1]);

        assert_eq!(groups.len(), 2);
        assert_eq!(
            groups[0].to_string(),
            "files/e0, files/e2 have been stale since 1970-01-01T00:00:00Z: states.git: \
             reason 1"
        );
    }

    #[test]
    fn the_entries_are_bounded_and_still_name_every_environment() {
        let groups = grouped(0..100);

        assert_eq!(groups.len(), PROBLEMS_MAX + 1);
        assert_eq!(groups.iter().map(|group| group.environments.len()).sum::<usize>(), 100);
        assert_eq!(groups[PROBLEMS_MAX].reason, "see `saltern files environments` for the reasons");
    }

    #[test]
    fn minions_learn_no_details_of_the_pillar() {
        let source = StaleSource {
            kind: SourceKind::Remote,
            source: "https://git.test/payroll".into(),
            since: LogicalTime::ZERO,
            reason: "payroll.sls:1: syntax error".into(),
            missing: None,
        };

        let groups = Staleness::group(TreeKind::Pillar, [(&Environment::base(), &source)]);

        assert_eq!(groups[0].names(), "pillar/base");
        assert!(!format!("{groups:?}").contains("payroll"), "{groups:?}");
    }

    #[test]
    fn a_run_is_told_only_of_the_environments_that_it_used() {
        let used = Staleness::of_used(&grouped([1, 2, 1]), |_, name| name.as_str() == "e2");

        assert_eq!(used.iter().map(Staleness::names).collect::<Vec<_>>(), ["files/e2"]);
    }
}
