//! The permission to push files. Function patterns never imply it, because a pushed state tree runs
//! as root on every minion that applies it.

use super::PatternList;
use super::{AccessError, Denied, Grant, PATTERNS_MAX, Role, excerpt, format_patterns};
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::limits::NAME_BYTES_MAX;
use saltern_wire::target::Glob;

/// A parsed push permission, such as `files/base` or `pillar/dev-*`. As in git refspecs, a leading
/// `+` also allows force pushes.
struct PushPattern<'a> {
    force: bool,
    tree: TreeKind,
    /// A glob of environment names.
    environments: &'a str,
}

impl<'a> PushPattern<'a> {
    /// Parses `[+]TREE/GLOB`. Returns `None` if the tree is unknown or only for admins, or if the
    /// glob is empty, too long or not printable ASCII.
    fn parse(text: &'a str) -> Option<Self> {
        let (tree, environments) = text.strip_prefix('+').unwrap_or(text).split_once('/')?;
        let has_valid_length = (1..=NAME_BYTES_MAX).contains(&environments.len());
        let pattern = Self { force: text.starts_with('+'), tree: tree.parse().ok()?, environments };
        let is_for_admins = pattern.tree == TreeKind::Reactor;
        (!is_for_admins
            && has_valid_length
            && environments.bytes().all(|byte| byte.is_ascii_graphic()))
        .then_some(pattern)
    }
}

impl Grant {
    /// Checks that this grant allows rolling an environment back, freezing it and unfreezing it.
    /// `caller` is the name of the grant's holder, for the error message.
    ///
    /// A rollback discards the changes of every source, so it counts as a forced push. Only an
    /// admin may roll back pillar, because an old top file can give a minion other data (ADR 51).
    pub fn may_roll_back(
        &self,
        caller: &str,
        tree: TreeKind,
        environment: &Environment,
    ) -> Result<(), Denied> {
        let forced = true;
        match tree {
            TreeKind::Files => self.may_push(caller, tree, environment, forced),
            TreeKind::Pillar | TreeKind::Reactor | TreeKind::Binaries => {
                self.require(caller, Role::Admin)
            }
        }
    }

    /// Checks that this grant allows making a staged revision of an environment current. That is
    /// the permission to roll it back, because a rollback can make any revision current too.
    pub fn may_promote(
        &self,
        caller: &str,
        tree: TreeKind,
        environment: &Environment,
    ) -> Result<(), Denied> {
        self.may_roll_back(caller, tree, environment)
    }

    /// Checks that this grant allows pushing to `environment` of `tree`. With `force`, the push may
    /// also discard previously pushed history. `caller` is the name of the grant's holder, for the
    /// error message.
    ///
    /// Fails with [`Denied::Push`] unless the role is admin or a push pattern allows the push.
    pub fn may_push(
        &self,
        caller: &str,
        tree: TreeKind,
        environment: &Environment,
        force: bool,
    ) -> Result<(), Denied> {
        // A reaction acts with its rule's permissions, so its author gains those. A binary
        // replaces the program that enforces every other permission on a minion.
        if matches!(tree, TreeKind::Reactor | TreeKind::Binaries) {
            return self.require(caller, Role::Admin);
        }

        let allows = |pattern: PushPattern| {
            (pattern.force || !force)
                && Glob::new(pattern.environments).matches(environment.as_str())
        };
        if self.role == Role::Admin || self.push_patterns(tree).any(allows) {
            return Ok(());
        }

        let sign = if force { "+" } else { "" };
        Err(Denied::Push {
            who: caller.into(),
            forced: force,
            needs: format!("{sign}{tree}/{environment}"),
            has: format_patterns(&self.push),
        })
    }

    /// Returns whether this grant allows pushing to at least one environment of `tree`.
    pub fn can_push_to_tree(&self, tree: TreeKind) -> bool {
        self.role == Role::Admin || self.push_patterns(tree).next().is_some()
    }

    /// Validates the push patterns. Fails if a role other than operator has any, if there are too
    /// many, or if one is malformed.
    pub(super) fn check_push(&self) -> Result<(), AccessError> {
        if !self.push.is_empty() && self.role != Role::Operator {
            return Err(AccessError::PatternsNotAllowed(self.role, PatternList::Pushes));
        }
        if self.push.len() > PATTERNS_MAX {
            return Err(AccessError::TooManyPatterns(self.push.len(), PatternList::Pushes));
        }

        match self.push.iter().find(|text| PushPattern::parse(text).is_none()) {
            Some(invalid) => Err(AccessError::Push(excerpt(invalid))),
            None => Ok(()),
        }
    }

    /// Returns the grant's valid push patterns for `tree`.
    fn push_patterns(&self, tree: TreeKind) -> impl Iterator<Item = PushPattern<'_>> {
        self.push
            .iter()
            .filter_map(|text| PushPattern::parse(text))
            .filter(move |pattern| pattern.tree == tree)
    }
}
