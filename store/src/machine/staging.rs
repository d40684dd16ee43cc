//! Protects environments, and promotes their staged revisions (ADR 129).
//!
//! An environment has one list of revisions, newest first. The current revision is the first one
//! that is not staged, so a promotion moves no revision.
//!
//! ```text
//!   staged    the newest revision, on which the next push is based
//!   staged    can be promoted too
//!   current   the revision that jobs use
//!   staged    was passed over, and can no longer be promoted
//!   earlier   the default target of a rollback
//! ```
//!
//! # Invariants
//!
//! - Only a protected environment has a staged revision that is newer than its current one.
//! - A promotion never makes an older revision current, and changes no revision's age.
//! - A rollout promotes all staged revisions of its plan, or none.
//! - A rollout promotes nothing that another one is testing, or has proved bad on other minions.

use super::files::{require_not_frozen, require_unchanged, store_and_announce};
use super::{Transaction, access, audit};
use crate::command::{CommandError, Effect};
use crate::error::StoreError;
use crate::index::Index;
use crate::table::environment::{self, EnvironmentRow};
use roaring::RoaringBitmap;
use saltern_model::access::Actor;
use saltern_model::audit::{AuditOutcome, AuditTarget};
use saltern_model::automation::workflow::WorkflowKind;
use saltern_model::environment::FileRevision;
use saltern_model::refusal::FilesRefusal;
use saltern_model::rollout::{Rollout, RolloutSpec};
use saltern_model::staging::{Promotion, PromotionObstacle, StagedRevision};
use saltern_wire::LogicalTime;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, TreeKind};

/// Adds the staged `revision` to the protected environment `row`.
pub(super) fn stage(tx: &mut Transaction<'_>, mut row: EnvironmentRow, revision: FileRevision) {
    tx.effects.push(Effect::Files {
        tree: row.tree,
        environment: row.name.clone(),
        commit: Some(revision.commit),
        is_staged: true,
    });
    row.revisions.insert(0, revision);
    environment::put(&mut tx.overlay, &mut tx.index.environments, row);
}

/// Fails if the environment is protected. A push could otherwise replace it with a new environment,
/// whose first revision is current at once.
pub(super) fn require_unprotected(row: &EnvironmentRow) -> Result<(), CommandError> {
    if row.protected {
        let environment = row.name.clone();
        return Err(FilesRefusal::Protected { tree: row.tree, environment }.into());
    }
    Ok(())
}

/// Protects an environment, or ends its protection and promotes its newest staged revision.
///
/// Fails if there is no such environment of files or pillar, if `newest` is given and is not the
/// version of its newest revision, or if the promotion is refused.
pub(super) fn set_protected(
    tx: &mut Transaction<'_>,
    tree: TreeKind,
    name: &Environment,
    protected: bool,
    newest: Option<u64>,
) -> Result<(), CommandError> {
    let has_staged = find(tx.index, tree, name)?.staged().next().is_some();
    if newest.is_some() {
        require_unchanged(tx.index, tree, name, newest)?;
    }
    if has_staged && !protected {
        promote(tx, tree, name, None)?;
    }

    let row = EnvironmentRow { protected, ..find(tx.index, tree, name)?.clone() };
    environment::put(&mut tx.overlay, &mut tx.index.environments, row);
    Ok(())
}

/// Makes the staged revision `version` of an environment current, or else its newest one.
///
/// Fails like [`check_promotion`].
pub(super) fn promote(
    tx: &mut Transaction<'_>,
    tree: TreeKind,
    name: &Environment,
    version: Option<u64>,
) -> Result<(), CommandError> {
    let version = check_promotion(tx.index, tree, name, version)?;
    make_current(tx, tree, name, version);
    Ok(())
}

/// Promotes the staged revisions of the plan of `rollout`, which has just succeeded, and notes the
/// result in its record.
///
/// Fails only on a storage error.
pub(super) fn promote_plan(
    tx: &mut Transaction<'_>,
    rollout: &mut Rollout,
) -> Result<(), StoreError> {
    let passed = rollout.changed() - rollout.failed();
    rollout.promotion = promotion_of(tx.index, tx.time, &rollout.actor, &rollout.spec, &passed);
    let possible = rollout.promotion.iter().filter(|promotion| promotion.obstacle.is_none());

    for staged in possible.flat_map(|promotion| &promotion.revisions) {
        let StagedRevision { tree, environment, version, .. } = staged;
        let target = AuditTarget::ForWorkflow {
            target: Box::new(describe_promotion(tx.index, *tree, environment, Some(*version))),
            kind: WorkflowKind::Rollout,
            jid: rollout.spec.id,
        };
        make_current(tx, *tree, environment, *version);
        audit::record_action(tx, &rollout.actor, "files.promote", &target, &AuditOutcome::Done)?;
    }
    Ok(())
}

/// Fails if one of `revisions` is staged in a frozen environment, which must not reach more hosts.
pub(super) fn require_none_frozen(
    index: &Index,
    revisions: &Revisions,
) -> Result<(), CommandError> {
    for staged in staged_among(index, revisions) {
        if let Some(row) = index.environments.get(&(staged.tree, staged.environment)) {
            require_not_frozen(index, row)?;
        }
    }
    Ok(())
}

/// Returns what the rollout `spec` of `actor` would promote if it succeeded at `time` on the
/// minions `passed`, or `None` if none of its revisions is staged.
pub(crate) fn promotion_of(
    index: &Index,
    time: LogicalTime,
    actor: &Actor,
    spec: &RolloutSpec,
    passed: &RoaringBitmap,
) -> Option<Promotion> {
    let revisions = staged_among(index, &spec.revisions);
    if revisions.is_empty() {
        return None;
    }

    let grant = access::current_grant(index, time, actor).ok();
    let obstacle = revisions.iter().find_map(|staged| {
        let StagedRevision { tree, environment, version, .. } = staged;
        let is_allowed = grant
            .as_ref()
            .is_some_and(|grant| grant.may_promote(&actor.name, *tree, environment).is_ok());
        let row = find(index, *tree, environment).ok();

        if row.and_then(|row| select(row, Some(*version))).is_none() {
            Some(PromotionObstacle::Superseded(staged.clone()))
        } else if check_promotion(index, *tree, environment, Some(*version)).is_err() {
            Some(PromotionObstacle::Stopped(staged.clone()))
        } else if !is_allowed {
            Some(PromotionObstacle::Denied(staged.clone()))
        } else {
            let mut others =
                index.automations.rollouts.values().filter(|other| other.spec.id != spec.id);
            others.find_map(|other| objection(index, other, staged, passed))
        }
    });
    Some(Promotion { revisions, obstacle })
}

/// Returns the reason why the rollout `other` keeps `staged` from being promoted by a rollout that
/// the minions `passed` have passed, if there is one.
fn objection(
    index: &Index,
    other: &Rollout,
    staged: &StagedRevision,
    passed: &RoaringBitmap,
) -> Option<PromotionObstacle> {
    // The version does not count, because pushing the same files again repairs nothing.
    let is_same = |one: &StagedRevision| {
        (one.tree, &one.environment, one.commit)
            == (staged.tree, &staged.environment, staged.commit)
    };
    if !staged_among(index, &other.spec.revisions).iter().any(is_same) {
        return None;
    }

    // A failed check of a URL blames no minion, so all that were changed are in doubt.
    let failed = other.failed();
    let in_doubt = if failed.is_empty() { other.changed() } else { failed };

    let rollout = other.spec.id;
    if other.calls_for_rollback() && !in_doubt.is_subset(passed) {
        Some(PromotionObstacle::FailedElsewhere { staged: staged.clone(), rollout })
    } else if !other.has_ended() {
        Some(PromotionObstacle::StillTested { staged: staged.clone(), rollout })
    } else {
        None
    }
}

/// Returns those of `revisions` that are staged, including any that were passed over.
///
/// A staged revision may have the same files as one that has been current. Its age tells them
/// apart.
pub(crate) fn staged_among(index: &Index, revisions: &Revisions) -> Vec<StagedRevision> {
    let mut staged = Vec::new();
    for row in index.environments.values() {
        let Some(&commit) = revisions.for_tree(row.tree).get(&row.name) else { continue };
        let age = revisions.ages.as_ref().and_then(|ages| ages.of(row.tree, &row.name));
        let exact = row.revisions.iter().find(|one| one.commit == commit && Some(one.age()) == age);

        let used = exact.or_else(|| row.revision_of(commit)).filter(|used| used.is_staged);
        staged.extend(used.map(|used| StagedRevision::of(row.tree, &row.name, used)));
    }
    staged
}

/// Describes the promotion of the revision `version`, or else of the newest one, for the audit log.
/// Names only the environment if there is no such revision.
pub(super) fn describe_promotion(
    index: &Index,
    tree: TreeKind,
    name: &Environment,
    version: Option<u64>,
) -> AuditTarget {
    // The revision's own flag is ignored, because a command is described after it was applied.
    let row = find(index, tree, name).ok();
    let mut revisions = row.into_iter().flat_map(|row| &row.revisions);
    let promoted = revisions.find(|revision| version.is_none_or(|one| one == revision.version));
    let Some(promoted) = promoted else { return AuditTarget::Name(format!("{tree}/{name}")) };

    let replaced = revisions.find(|revision| !revision.is_staged);
    AuditTarget::Advance {
        tree,
        environment: name.clone(),
        from: replaced.map(|replaced| replaced.commit),
        to: promoted.commit,
        source_commits: None,
    }
}

/// Returns the version of the staged revision that a promotion of `version` would make current.
///
/// Fails if there is no such environment, if it takes no new revisions, or if that revision is not
/// staged or is older than the current one.
fn check_promotion(
    index: &Index,
    tree: TreeKind,
    name: &Environment,
    version: Option<u64>,
) -> Result<u64, CommandError> {
    let row = find(index, tree, name)?;
    require_not_frozen(index, row)?;

    match select(row, version) {
        Some(revision) => Ok(revision.version),
        None => Err(FilesRefusal::NotStaged { tree, environment: name.clone() }.into()),
    }
}

/// Returns the staged revision `version`, or else the newest, if it is newer than the current one.
fn select(row: &EnvironmentRow, version: Option<u64>) -> Option<&FileRevision> {
    row.staged().find(|revision| version.is_none_or(|version| version == revision.version))
}

/// Clears the flag of the staged revision `version`, which [`check_promotion`] has accepted.
fn make_current(tx: &mut Transaction<'_>, tree: TreeKind, name: &Environment, version: u64) {
    let Some(mut row) = tx.index.environments.get(&(tree, name.clone())).cloned() else { return };
    row.retire_current(tx.time);
    for revision in &mut row.revisions {
        if revision.version == version {
            revision.is_staged = false;
            revision.promoted = Some(tx.time);
        }
    }
    store_and_announce(tx, row);
}

/// Returns the row of an environment. Fails unless it exists, in a tree that jobs use.
fn find<'a>(
    index: &'a Index,
    tree: TreeKind,
    name: &Environment,
) -> Result<&'a EnvironmentRow, CommandError> {
    if !matches!(tree, TreeKind::Files | TreeKind::Pillar) {
        return Err(FilesRefusal::NotProtectable { tree }.into());
    }

    match index.environments.get(&(tree, name.clone())).filter(|row| !row.removed) {
        Some(row) => Ok(row),
        None => Err(FilesRefusal::EnvironmentNotFound { tree, environment: name.clone() }.into()),
    }
}
