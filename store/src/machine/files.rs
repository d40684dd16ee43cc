//! Tracks the current revision (a git commit) of each environment of files and pillar, and the
//! earlier revisions that jobs may still use.
//!
//! # Invariants
//!
//! - Updates are compare-and-swap. If two new revisions are based on the same one, the second is
//!   rejected.
//! - The newest [`REVISIONS_KEPT`] revisions of each environment stay usable, and so do the
//!   revisions that open jobs and given-up runs refer to, and the last good revisions of hosts
//!   (ADR 127).
//! - Only a rollback changes a frozen environment. A rollback also freezes it, so no source can
//!   undo the rollback (ADR 71). Both pause the open work that could spread another revision.
//! - In a protected environment, a new revision is only staged, unless it is a rollback. The
//!   module `staging` promotes it (ADR 129).
//! - A token may add an environment only while it has added fewer than are still free. The last
//!   environments are reserved for admins (ADR 50).
//! - Only admins add or remove a minion binary, and only each architecture's newest
//!   [`BINARIES_KEPT`] are kept (ADR 92).

use super::{ApplyError, Transaction, freeze, names, open_work, staging};
use crate::command::{CommandError, Effect, Reply};
use crate::error::StoreError;
use crate::index::Index;
use crate::table::environment::{self, EnvironmentRow};
use crate::table::freeze::of_environment;
use crate::table::master;
use saltern_model::access::{Actor, Denied, Grant, Role};
use saltern_model::audit::{AuditTarget, truncate_audit_text};
use saltern_model::binary::architecture_of;
use saltern_model::environment::{
    Advance, ENVIRONMENTS_MAX, FILE_WARNINGS_MAX, FileRevision, FilesCommand, HIDDEN_FILES_MAX,
    REVISIONS_KEPT, SOURCE_NAME_BYTES_MAX, SOURCES_MAX,
};
use saltern_model::refusal::FilesRefusal;
use saltern_wire::binary::{BINARIES_KEPT, BinaryId};
use saltern_wire::fetch::{RevisionAge, RevisionAges, Revisions};
use saltern_wire::files::{Environment, ObjectId, Source, SourceKind, TreeKind};
use saltern_wire::master::MasterList;
use saltern_wire::stale::{MissingSource, REASON_CHARS_MAX, StaleSource, Staleness};
use saltern_wire::{LogicalTime, MasterId};
use std::collections::{BTreeMap, BTreeSet};

/// The number of environments in each tree (files or pillar) that are reserved for admins to add.
const ENVIRONMENTS_RESERVED: usize = 16;

/// Applies a command that gives a Salt environment a new revision (a git commit), removes an
/// environment, or drops revisions whose content was lost.
///
/// Fails if the environment has changed concurrently, if a limit is exceeded, or if the masters
/// that stored the new revision's content may have deleted it.
pub(super) fn apply(
    tx: &mut Transaction<'_>,
    command: &FilesCommand,
    actor: Option<&Actor>,
) -> Result<Reply, ApplyError> {
    let mut work = Vec::new();
    match command {
        FilesCommand::Advance { advance, holders, held_until } => {
            let mut row =
                require_unchanged(tx.index, advance.tree, &advance.environment, advance.previous)?;
            check_limits(tx.index, advance)?;
            check_binary(advance)?;
            match advance.restores {
                Some(version) => require_restorable(&row, version, advance)?,
                None => require_not_frozen(tx.index, &row)?,
            }

            // A frozen environment follows no source, so none of them is stale.
            if advance.restores.is_some() {
                row.stale.clear();
            }

            // A new environment counts against its creator's share, unless the creator is an admin.
            if advance.previous.is_none() {
                check_share(tx.index, advance, actor)?;
                row.creator =
                    actor.filter(|actor| actor.role != Role::Admin).map(|actor| actor.name.clone());
            }

            // The holders are the masters that have stored the commit. They keep it until
            // `held_until`.
            check_holders(tx, advance.commit, holders, *held_until)?;
            let revision = FileRevision {
                commit: advance.commit,
                version: tx.log_index,
                generation: master_list(tx.index).map_or(0, |list| list.generation),
                time: tx.time,
                by: actor.map_or_else(
                    || names::master(tx.proposer),
                    |actor| truncate_audit_text(&actor.name),
                ),
                subject: truncate_audit_text(&advance.subject),
                forced: advance.forced,
                is_staged: row.protected && advance.restores.is_none(),
                restores: advance.restores,
                promoted: None,
                replaced: None,
                sources: advance.sources.clone(),
            };

            // The sources of a kind that was removed are no longer stale.
            let before = row.newest().into_iter().flat_map(|current| &current.sources);
            let mut removed_kinds: BTreeSet<_> = before.map(|source| source.kind).collect();
            removed_kinds.retain(|kind| advance.sources.iter().all(|source| source.kind != *kind));
            row.stale.retain(|stale| !removed_kinds.contains(&stale.kind));

            // A source is missing only until its first revision.
            row.stale.retain(|stale| {
                let is_same =
                    |source: &Source| source.kind == stale.kind && source.name == stale.source;
                stale.missing.is_none() || !advance.sources.iter().any(is_same)
            });

            // The operator of a rollback is remembered only while its revision is kept.
            let kept = &row.revisions;
            row.rollback_actors
                .retain(|(version, _)| kept.iter().any(|one| one.version == *version));
            if let Some(actor) = actor.filter(|_| advance.restores.is_some()) {
                row.rollback_actors.push((revision.version, actor.clone()));
            }

            row.hidden = advance.hidden.iter().take(HIDDEN_FILES_MAX).cloned().collect();
            row.warnings = advance.warnings.iter().take(FILE_WARNINGS_MAX).cloned().collect();
            if revision.is_staged {
                staging::stage(tx, row, revision);
            } else {
                row.retire_current(tx.time);
                row.revisions.insert(0, revision);
                store_and_announce(tx, EnvironmentRow { removed: false, ..row });
            }
            remove_oldest_binaries(tx);
            if advance.restores.is_some() {
                freeze::freeze_environment(tx, advance.tree, &advance.environment, actor, "");
                let restored = Some(advance.commit);
                work = open_work::pause(tx, advance.tree, &advance.environment, restored, actor)?;
            }
        }
        FilesCommand::Remove { tree, environment, previous } => {
            let mut row = require_unchanged(tx.index, *tree, environment, Some(*previous))?;
            require_not_frozen(tx.index, &row)?;
            staging::require_unprotected(&row)?;
            row.retire_current(tx.time);
            row.stale.retain(|stale| stale.missing.is_some());
            store_and_announce(tx, EnvironmentRow { removed: true, ..row });
        }
        FilesCommand::Protect { tree, environment, protected, newest } => {
            staging::set_protected(tx, *tree, environment, *protected, *newest)?;
        }
        FilesCommand::Promote { tree, environment, version } => {
            staging::promote(tx, *tree, environment, *version)?;
        }
        FilesCommand::SetStale { tree, environment, kind, reasons, missing } => {
            set_stale(tx, *tree, environment, *kind, reasons, missing);
        }
        FilesCommand::Forget { lost } => drop_lost_revisions(tx, lost),
        FilesCommand::Freeze { tree, environment, reason } => {
            freeze::validate(reason, None)?;
            let row = require_freezable(tx.index, *tree, environment)?;
            store_and_announce(tx, EnvironmentRow { stale: Vec::new(), ..row });
            freeze::freeze_environment(tx, *tree, environment, actor, reason);
            work = open_work::pause(tx, *tree, environment, None, actor)?;
        }
        FilesCommand::Unfreeze { tree, environment } => {
            let row = require_freezable(tx.index, *tree, environment)?;
            let Some(frozen) = of_environment(&tx.index.freezes, *tree, environment).cloned()
            else {
                let environment = environment.clone();
                return Err(FilesRefusal::NotFrozen { tree: *tree, environment }.into());
            };

            let by = freeze::name_of(tx, actor);
            freeze::lift(tx, frozen, Some(&by));
            store_and_announce(tx, row);
        }
    }

    // Drop the old revisions that are no longer needed.
    prune(tx)?;
    Ok(if work.is_empty() { Reply::Done } else { Reply::OpenWork(work) })
}

/// Drops each revision of the files or pillar that is neither among the newest of its environment
/// nor used by an open job or a host. The periodic `Tick` command calls this too, because jobs
/// finish over time.
///
/// Fails only on a storage error.
pub(super) fn prune(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let retained_count = |row: &EnvironmentRow| if row.removed { 0 } else { REVISIONS_KEPT };
    let over_limit: Vec<_> = tx
        .index
        .environments
        .values()
        .filter(|row| row.revisions.len() > retained_count(row))
        .cloned()
        .collect();
    if over_limit.is_empty() {
        return Ok(());
    }

    let in_use = revisions_in_use(tx.index);
    for mut row in over_limit {
        let count_before = row.revisions.len();

        // Keep the recent revisions, and one copy of each commit that is in use. Staged revisions
        // displace neither the current one nor those that a rollback would restore.
        for old in std::mem::take(&mut row.revisions) {
            let rivals = row.revisions.iter().filter(|newer| old.is_staged || !newer.is_staged);
            let is_recent = rivals.count() < retained_count(&row);
            let has_copy = row
                .revisions
                .iter()
                .any(|newer| newer.commit == old.commit && newer.is_staged == old.is_staged);
            let hosts = tx.index.hosts_by_revision.get(row.tree, &row.name, old.commit);
            let is_needed = hosts.is_some() || in_use.contains(&old.commit);
            if is_recent || (is_needed && !has_copy) {
                row.revisions.push(old);
            }
        }

        if row.revisions.len() < count_before {
            environment::put(&mut tx.overlay, &mut tx.index.environments, row);
        }
    }

    Ok(())
}

/// Returns the revisions of files and pillar that open jobs, given-up runs, orchestrations and
/// rollouts refer to. These must stay usable regardless of their age.
pub(crate) fn revisions_in_use(index: &Index) -> BTreeSet<ObjectId> {
    let of_jobs = index.open.values().flat_map(|open| &open.revisions);
    let of_workflows = super::automation::workflow::all(index).flat_map(|open| &open.revisions);
    let of_rollbacks = super::automation::rollout::rollback_commits(index);
    let given_up = index.given_up.values().flat_map(|runs| runs.values());
    let of_runs = given_up.flat_map(|run| &run.revisions);
    of_jobs.chain(of_runs).chain(of_workflows).chain(of_rollbacks).copied().collect()
}

/// Returns the current revision of every environment of files and pillar, with the node groups and
/// the options that they are rendered with.
pub(crate) fn current_revisions(index: &Index) -> Revisions {
    let commits_of = |tree: TreeKind| {
        let rows = index.environments.values().filter(|row| row.tree == tree);
        rows.filter_map(|row| Some((row.name.clone(), row.current()?.commit))).collect()
    };
    let stale_of = |tree: TreeKind| {
        let rows = index.environments.values().filter(|row| row.tree == tree);
        let sources = rows.flat_map(|row| row.stale.iter().map(move |stale| (&row.name, stale)));
        Staleness::group(tree, sources)
    };
    let mut revisions = Revisions {
        files: commits_of(TreeKind::Files),
        pillar: commits_of(TreeKind::Pillar),
        binaries: BTreeMap::new(),
        stale: TreeKind::ALL.map(stale_of).concat(),
        nodegroups: index.settings.nodegroups.clone(),
        options: index.settings.master_options(),
        chosen: None,
        ages: None,
    };
    revisions.ages = ages_of(index, &revisions);
    revisions
}

/// Returns the ages of `revisions` if they are chosen now, or `None` before the cluster is
/// bootstrapped. A commit that was current several times has the age of the last time.
pub(crate) fn ages_of(index: &Index, revisions: &Revisions) -> Option<Box<RevisionAges>> {
    let ages_in = |tree: TreeKind| -> BTreeMap<Environment, RevisionAge> {
        let ages = revisions.for_tree(tree).iter().filter_map(|(name, commit)| {
            let row = index.environments.get(&(tree, name.clone()))?;
            Some((name.clone(), row.revision_of(*commit)?.age()))
        });
        ages.collect()
    };

    let list = master_list(index)?;
    Some(Box::new(RevisionAges {
        founding_cluster: list.founding_cluster(),
        generation: list.generation,
        chosen_after: Some(RevisionAge::new(list.generation, index.applied)),
        files: ages_in(TreeKind::Files),
        pillar: ages_in(TreeKind::Pillar),
        undoes: None,
        stops: Vec::new(),
    }))
}

/// Returns the current master list, or `None` before the cluster is bootstrapped.
fn master_list(index: &Index) -> Option<MasterList> {
    index.master_list.as_ref()?.decode_unverified().ok()
}

/// Checks that all `revisions` of files and pillar are still retained.
///
/// Fails with `NotFound` for a revision that was pruned, because masters may have deleted its
/// files.
pub(super) fn require_usable(index: &Index, revisions: &Revisions) -> Result<(), CommandError> {
    for (tree, named) in
        [(TreeKind::Files, &revisions.files), (TreeKind::Pillar, &revisions.pillar)]
    {
        for (name, commit) in named {
            let row = index.environments.get(&(tree, name.clone()));
            if !row
                .is_some_and(|row| row.revisions.iter().any(|revision| revision.commit == *commit))
            {
                return Err(FilesRefusal::RevisionTooOld {
                    commit: *commit,
                    tree,
                    environment: name.clone(),
                }
                .into());
            }
        }
    }

    for name in revisions.binaries.keys() {
        let row = index.environments.get(&(TreeKind::Binaries, name.clone()));
        if row.is_none_or(|row| row.removed) {
            return Err(FilesRefusal::BinaryNotFound { name: name.clone() }.into());
        }
    }

    Ok(())
}

/// Checks whether `granted`, the permissions of the actor named `actor_name`, allow `command`.
/// Removing an environment counts as a force push, because it rewrites history.
///
/// Fails if the permission is missing.
pub(super) fn authorize(
    granted: &Grant,
    actor_name: &str,
    command: &FilesCommand,
) -> Result<(), Denied> {
    match command {
        FilesCommand::Advance { advance, .. } if advance.restores.is_some() => {
            granted.may_roll_back(actor_name, advance.tree, &advance.environment)
        }
        FilesCommand::Freeze { tree, environment, .. }
        | FilesCommand::Unfreeze { tree, environment } => {
            granted.may_roll_back(actor_name, *tree, environment)
        }
        FilesCommand::Advance { advance, .. } => {
            granted.may_push(actor_name, advance.tree, &advance.environment, advance.forced)
        }
        FilesCommand::Remove { tree, environment, .. } => {
            let forced = true;
            granted.may_push(actor_name, *tree, environment, forced)
        }
        FilesCommand::Promote { tree, environment, .. } => {
            granted.may_promote(actor_name, *tree, environment)
        }
        FilesCommand::Protect { .. }
        | FilesCommand::SetStale { .. }
        | FilesCommand::Forget { .. } => granted.require(actor_name, Role::Admin),
    }
}

/// Returns the action and the target of `command` for the audit log.
pub(super) fn describe(index: &Index, command: &FilesCommand) -> (&'static str, AuditTarget) {
    match command {
        FilesCommand::Advance { advance, .. } if advance.tree == TreeKind::Binaries => {
            ("binary.upload", AuditTarget::name(&advance.environment))
        }
        FilesCommand::Remove { tree: TreeKind::Binaries, environment, .. } => {
            ("binary.remove", AuditTarget::name(environment))
        }
        FilesCommand::Advance { advance, .. } if advance.restores.is_some() => {
            ("files.rollback", describe_advance(index, advance))
        }
        FilesCommand::Freeze { tree, environment, reason } => {
            ("files.freeze", AuditTarget::Name(format!("{tree}/{environment} ({reason:.256})")))
        }
        FilesCommand::Unfreeze { tree, environment } => {
            ("files.unfreeze", AuditTarget::Name(format!("{tree}/{environment}")))
        }
        FilesCommand::Advance { advance, .. } => (
            if advance.forced { "files.force-push" } else { "files.push" },
            describe_advance(index, advance),
        ),
        FilesCommand::Remove { tree, environment, .. } => {
            ("files.remove", AuditTarget::Name(format!("{tree}/{environment}")))
        }
        FilesCommand::Protect { tree, environment, protected, .. } => (
            if *protected { "files.protect" } else { "files.unprotect" },
            AuditTarget::Name(format!("{tree}/{environment}")),
        ),
        FilesCommand::Promote { tree, environment, version } => {
            ("files.promote", staging::describe_promotion(index, *tree, environment, *version))
        }
        FilesCommand::SetStale { tree, environment, kind, reasons, .. } => (
            if reasons.is_empty() { "files.current" } else { "files.stale" },
            AuditTarget::Sources { tree: *tree, environment: environment.clone(), kind: *kind },
        ),
        FilesCommand::Forget { lost } => {
            ("files.forget", AuditTarget::LostRevisions { count: lost.len() })
        }
    }
}

/// Describes a push for the audit log. It has the environment's old and new revision, and
/// the old and new commit of the first of its sources (such as a git remote) that changed.
fn describe_advance(index: &Index, advance: &Advance) -> AuditTarget {
    let row = index.environments.get(&(advance.tree, advance.environment.clone()));
    let before = row.and_then(|row| {
        row.revisions.iter().find(|revision| Some(revision.version) == advance.previous)
    });

    let sources = before.map_or(&[][..], |before| &before.sources);
    let mut source_commits = None;
    if let Some(Source { kind, name, commit: Some(to), .. }) =
        advance.sources.iter().find(|new| !sources.contains(new))
    {
        let from = sources
            .iter()
            .find(|old| old.kind == *kind && old.name == *name)
            .and_then(|old| old.commit);
        source_commits = Some((from, *to));
    }

    AuditTarget::Advance {
        tree: advance.tree,
        environment: advance.environment.clone(),
        from: before.map(|before| before.commit),
        to: advance.commit,
        source_commits,
    }
}

/// Returns a copy of an environment's row, or an empty row for an unknown environment.
///
/// Fails with `Conflict` unless the environment's newest revision has the version `previous`.
/// `None` means that the environment is expected not to exist.
pub(super) fn require_unchanged(
    index: &Index,
    tree: TreeKind,
    name: &Environment,
    previous: Option<u64>,
) -> Result<EnvironmentRow, CommandError> {
    let row = row_or_empty(index, tree, name);
    if row.newest().map(|newest| newest.version) == previous {
        return Ok(row);
    }

    let environment = name.clone();
    let refusal = match row.newest() {
        Some(newest) => FilesRefusal::ChangedMeanwhile {
            tree,
            environment,
            by: newest.by.clone(),
            commit: newest.commit,
        },
        None => FilesRefusal::RemovedMeanwhile { tree, environment },
    };
    Err(refusal.into())
}

fn row_or_empty(index: &Index, tree: TreeKind, name: &Environment) -> EnvironmentRow {
    let row = index.environments.get(&(tree, name.clone())).cloned();
    row.unwrap_or_else(|| EnvironmentRow {
        tree,
        name: name.clone(),
        removed: true,
        protected: false,
        creator: None,
        revisions: Vec::new(),
        stale: Vec::new(),
        hidden: Vec::new(),
        warnings: Vec::new(),
        rollback_actors: Vec::new(),
    })
}

/// Fails if the environment in `row` is frozen.
pub(super) fn require_not_frozen(index: &Index, row: &EnvironmentRow) -> Result<(), CommandError> {
    match row.current().zip(of_environment(&index.freezes, row.tree, &row.name)) {
        Some((current, frozen)) => Err(FilesRefusal::Frozen {
            tree: row.tree,
            environment: row.name.clone(),
            commit: current.commit,
            freeze: Box::new(frozen.freeze.clone()),
        }
        .into()),
        None => Ok(()),
    }
}

/// Returns a copy of an environment's row. Fails if it does not exist, or is a minion binary.
fn require_freezable(
    index: &Index,
    tree: TreeKind,
    name: &Environment,
) -> Result<EnvironmentRow, CommandError> {
    let row = index.environments.get(&(tree, name.clone()));
    row.filter(|row| !row.removed && tree != TreeKind::Binaries).cloned().ok_or_else(|| {
        CommandError::Files(FilesRefusal::EnvironmentNotFound { tree, environment: name.clone() })
    })
}

/// Checks that `advance` restores exactly the usable revision `version` of the environment, and
/// that no other revision has become current since the rollback was checked.
fn require_restorable(
    row: &EnvironmentRow,
    version: u64,
    advance: &Advance,
) -> Result<(), CommandError> {
    if let Some(current) = row.current()
        && advance.replaces.is_some_and(|replaces| replaces != current.version)
    {
        return Err(FilesRefusal::ChangedMeanwhile {
            tree: row.tree,
            environment: row.name.clone(),
            by: current.by.clone(),
            commit: current.commit,
        }
        .into());
    }

    let is_usable = row.revisions.iter().any(|old| {
        old.version == version && old.commit == advance.commit && old.sources == advance.sources
    });
    if is_usable && !row.removed {
        return Ok(());
    }

    Err(FilesRefusal::NotRestorable {
        tree: row.tree,
        environment: row.name.clone(),
        commit: advance.commit,
    }
    .into())
}

/// Checks a new revision of an environment against the limits on the number of its sources (such as
/// git remotes), the length of their names, and the number of environments.
fn check_limits(index: &Index, advance: &Advance) -> Result<(), CommandError> {
    let Advance { tree, environment, sources, .. } = advance;
    let too_long = |source: &Source| {
        std::iter::once(&source.name)
            .chain(&source.master)
            .any(|name| name.len() > SOURCE_NAME_BYTES_MAX)
    };

    if !(1..=SOURCES_MAX).contains(&sources.len()) || sources.iter().any(too_long) {
        return Err(FilesRefusal::InvalidSources {
            tree: *tree,
            environment: environment.clone(),
            count: sources.len(),
        }
        .into());
    }

    let present =
        index.environments.values().filter(|row| row.tree == *tree && !row.removed).count();
    if advance.previous.is_none() && present >= ENVIRONMENTS_MAX {
        return Err(FilesRefusal::TooManyEnvironments {
            environment: environment.clone(),
            tree: *tree,
        }
        .into());
    }

    Ok(())
}

/// Checks that a new revision of the tree of binaries has the form that readers of that tree
/// expect. Revisions of other trees always pass.
fn check_binary(advance: &Advance) -> Result<(), CommandError> {
    if advance.tree != TreeKind::Binaries {
        return Ok(());
    }

    let is_upload = advance.restores.is_none()
        && advance.environment.as_str().parse::<BinaryId>().is_ok()
        && architecture_of(&advance.sources).is_some();
    if is_upload {
        return Ok(());
    }

    Err(FilesRefusal::BinaryPushed.into())
}

/// Removes the minion binaries that are not among the newest [`BINARIES_KEPT`] of their
/// architecture. An open job keeps its binary usable nevertheless.
fn remove_oldest_binaries(tx: &mut Transaction<'_>) {
    let rows = tx.index.environments.values();
    let mut binaries: Vec<_> =
        rows.filter(|row| row.tree == TreeKind::Binaries && !row.removed).cloned().collect();
    binaries.sort_by_key(|row| row.current().map(|current| current.version));

    let mut counts = BTreeMap::new();
    for row in binaries.into_iter().rev() {
        let architecture = row.current().and_then(|current| architecture_of(&current.sources));
        let count = counts.entry(architecture).or_insert(0);
        *count += 1;
        if *count > BINARIES_KEPT {
            store_and_announce(tx, EnvironmentRow { removed: true, ..row });
        }
    }
}

/// Checks that `actor` may add the Salt environment that `advance` names to its tree (the files or
/// the pillar). Admins always may.
///
/// Fails with `Conflict` if only the environments reserved for admins are left, or if the actor's
/// token has already added as many environments as are still free.
fn check_share(
    index: &Index,
    advance: &Advance,
    actor: Option<&Actor>,
) -> Result<(), CommandError> {
    if actor.is_some_and(|actor| actor.role == Role::Admin) {
        return Ok(());
    }

    let Advance { tree, environment, .. } = advance;
    let present = || index.environments.values().filter(|row| row.tree == *tree && !row.removed);
    let free = (ENVIRONMENTS_MAX - ENVIRONMENTS_RESERVED).saturating_sub(present().count());
    if free == 0 {
        return Err(FilesRefusal::ReservedForAdmins {
            environment: environment.clone(),
            reserved: ENVIRONMENTS_RESERVED,
            tree: *tree,
        }
        .into());
    }

    // Watched directories and git remotes have no token, because an admin has configured them.
    let Some(Actor { name, .. }) = actor else { return Ok(()) };
    let owned = present().filter(|row| row.creator.as_ref() == Some(name)).count();
    if owned >= free {
        return Err(FilesRefusal::ShareUsed {
            environment: environment.clone(),
            name: name.clone(),
            tree: *tree,
            owned,
            free,
        }
        .into());
    }

    Ok(())
}

/// Checks that the masters in `holders` can still be relied on to store `commit`.
///
/// The holders promised to retain the commit until `held_until`, but a proposal can be delayed for
/// any length of time. Fails if that time has passed, or if a holder has left the cluster.
fn check_holders(
    tx: &Transaction<'_>,
    commit: ObjectId,
    holders: &[MasterId],
    held_until: LogicalTime,
) -> Result<(), ApplyError> {
    if tx.time > held_until {
        return Err(FilesRefusal::CommittedTooLate { commit }.into());
    }

    for holder in holders {
        if !master::is_known(&tx.overlay, *holder)? {
            return Err(FilesRefusal::HolderLeft { commit, master: *holder }.into());
        }
    }

    Ok(())
}

/// Replaces the stale sources of `kind` in an environment with those in `reasons`. Does nothing if
/// the environment is frozen. If the environment does not exist, only the sources in `missing` are
/// recorded.
fn set_stale(
    tx: &mut Transaction<'_>,
    tree: TreeKind,
    name: &Environment,
    kind: SourceKind,
    reasons: &BTreeMap<String, String>,
    missing: &BTreeMap<String, MissingSource>,
) {
    let mut row = row_or_empty(tx.index, tree, name);
    let is_frozen = of_environment(&tx.index.freezes, tree, name).is_some();
    if is_frozen || (row.removed && row.stale.is_empty() && missing.is_empty()) {
        return;
    }

    let before: Vec<_> = row.stale.extract_if(.., |stale| stale.kind == kind).collect();
    for (source, reason) in reasons.iter().take(SOURCES_MAX) {
        let missing = missing.get(source).copied();
        if row.removed && missing.is_none() {
            continue;
        }

        let source = format!("{source:.SOURCE_NAME_BYTES_MAX$}");
        let earlier = before.iter().find(|stale| stale.source == source);
        let since = earlier.map_or(tx.time, |stale| stale.since);
        let reason = format!("{reason:.REASON_CHARS_MAX$}");
        row.stale.push(StaleSource { kind, source, since, reason, missing });
    }

    environment::put(&mut tx.overlay, &mut tx.index.environments, row);
}

/// Removes the `lost` revisions from every environment that lists them.
fn drop_lost_revisions(tx: &mut Transaction<'_>, lost: &[(TreeKind, ObjectId)]) {
    let lost: BTreeSet<_> = lost.iter().copied().collect();
    for ((tree, _), mut row) in tx.index.environments.clone() {
        let before = row.revisions.len();
        row.revisions.retain(|revision| !lost.contains(&(tree, revision.commit)));
        if row.revisions.len() < before {
            if let Some(current) = row.revisions.iter_mut().find(|revision| !revision.is_staged)
                && !row.removed
            {
                current.replaced = None;
            }

            // A staged revision must not become current just because all others are lost.
            if row.current().is_none() {
                row.removed = true;
                row.protected = false;
            }

            // The freeze of a rollback, which has no reason, must not keep the environment at the
            // revision that was rolled back. No freeze outlives its environment.
            let frozen = of_environment(&tx.index.freezes, tree, &row.name).cloned();
            let obsolete = frozen.filter(|frozen| {
                let is_rollback = frozen.freeze.reason.is_empty();
                row.current().is_none_or(|current| is_rollback && current.restores.is_none())
            });
            if let Some(obsolete) = obsolete {
                freeze::lift(tx, obsolete, None);
            }
            store_and_announce(tx, row);
        }
    }
}

/// Stores a Salt environment's row, and notifies the rest of the master of its current revision.
pub(super) fn store_and_announce(tx: &mut Transaction<'_>, row: EnvironmentRow) {
    let commit = row.current().map(|current| current.commit);
    tx.effects.push(Effect::Files {
        tree: row.tree,
        environment: row.name.clone(),
        commit,
        is_staged: false,
    });
    environment::put(&mut tx.overlay, &mut tx.index.environments, row);
}
