//! The right to push. No pattern of functions implies it: a pushed tree runs as root on every
//! minion that applies it.

use super::{AccessError, Denied, Grant, PATTERNS_MAX, Role, list, shown};
use crate::files::{Environment, TreeKind};
use crate::limits::NAME_BYTES_MAX;
use crate::target::Glob;

/// `files/base`, `pillar/dev-*`; with `+` before it, as in git's refspecs, also by force.
struct PushPattern<'a> {
    force: bool,
    tree: TreeKind,
    environments: &'a str,
}

impl<'a> PushPattern<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (tree, environments) = text.strip_prefix('+').unwrap_or(text).split_once('/')?;
        let is_sized = (1..=NAME_BYTES_MAX).contains(&environments.len());
        let pattern = Self { force: text.starts_with('+'), tree: tree.parse().ok()?, environments };
        (is_sized && environments.bytes().all(|byte| byte.is_ascii_graphic())).then_some(pattern)
    }
}

impl Grant {
    /// Whether `who`, the holder of this grant, may push to `environment`; with `force`, also drop
    /// what was pushed before.
    pub fn may_push(
        &self,
        who: &str,
        tree: TreeKind,
        environment: &Environment,
        force: bool,
    ) -> Result<(), Denied> {
        let allows = |pattern: PushPattern| {
            (pattern.force || !force)
                && Glob::new(pattern.environments).matches(environment.as_str())
        };
        if self.role == Role::Admin || self.push_patterns(tree).any(allows) {
            return Ok(());
        }

        let (verb, sign) = if force { ("force a push", "+") } else { ("push", "") };
        Err(Denied::Push {
            who: who.into(),
            verb,
            needs: format!("{sign}{tree}/{environment}"),
            has: list(&self.push),
        })
    }

    /// Whether its holder may push to any environment of `tree`.
    pub fn pushes_to(&self, tree: TreeKind) -> bool {
        self.role == Role::Admin || self.push_patterns(tree).next().is_some()
    }

    pub(super) fn check_push(&self) -> Result<(), AccessError> {
        if !self.push.is_empty() && self.role != Role::Operator {
            return Err(AccessError::Idle(self.role, "pushes"));
        }
        if self.push.len() > PATTERNS_MAX {
            return Err(AccessError::Many(self.push.len(), "pushes"));
        }

        let wrong = self.push.iter().find(|text| PushPattern::parse(text).is_none());
        wrong.map_or(Ok(()), |text| Err(AccessError::Push(shown(text))))
    }

    fn push_patterns(&self, tree: TreeKind) -> impl Iterator<Item = PushPattern<'_>> {
        self.push
            .iter()
            .filter_map(|text| PushPattern::parse(text))
            .filter(move |pattern| pattern.tree == tree)
    }
}
