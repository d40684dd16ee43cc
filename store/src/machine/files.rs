//! Which revision of files and pillar each environment has, and which earlier ones stay usable.
//!
//! **Invariants.** A revision follows exactly the one that its maker read: of two made from the
//! same one, the second is refused. Usable are the newest [`REVISIONS_KEPT`] of each environment,
//! and those that open work names. A token adds an environment only while it leaves at least as
//! many free as it has, and the last ones are for admins (ADR 50).

use super::{Stop, Tx};
use crate::command::{CommandError, Effect, Reply};
use crate::error::StoreError;
use crate::index::Index;
use crate::table::environment::{self, EnvironmentRow};
use crate::table::master;
use saltern_wire::access::{Actor, Denied, Grant, Role};
use saltern_wire::audit::words;
use saltern_wire::environment::{
    Advance, ENVIRONMENTS_MAX, FileRevision, FilesCommand, REVISIONS_KEPT, SOURCE_NAME_BYTES_MAX,
    SOURCES_MAX, Source,
};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::{LogicalTime, MasterId};
use std::collections::BTreeSet;

/// Environments of each tree that only an admin may add.
const ENVIRONMENTS_RESERVED: usize = 16;

pub(super) fn apply(
    tx: &mut Tx<'_>,
    command: &FilesCommand,
    actor: Option<&Actor>,
) -> Result<Reply, Stop> {
    match command {
        FilesCommand::Advance { advance, holders, held_until } => {
            let mut row = unmoved(tx.index, advance.tree, &advance.environment, advance.previous)?;
            check_limits(tx.index, advance)?;
            if advance.previous.is_none() {
                check_share(tx.index, advance, actor)?;
                row.creator =
                    actor.filter(|actor| actor.role != Role::Admin).map(|actor| actor.name.clone());
            }

            check_holders(tx, advance.commit, holders, *held_until)?;
            let revision = FileRevision {
                commit: advance.commit,
                version: tx.entry,
                time: tx.time,
                by: actor.map_or_else(|| format!("master {}", tx.by), |actor| words(&actor.name)),
                subject: words(&advance.subject),
                forced: advance.forced,
                sources: advance.sources.clone(),
            };

            row.revisions.insert(0, revision);
            announce(tx, EnvironmentRow { removed: false, ..row });
        }
        FilesCommand::Remove { tree, environment, previous } => {
            let row = unmoved(tx.index, *tree, environment, Some(*previous))?;
            announce(tx, EnvironmentRow { removed: true, ..row });
        }
        FilesCommand::Forget { lost } => forget(tx, lost),
    }

    prune(tx)?;
    Ok(Reply::Done)
}

/// Drops the revisions that are usable no longer. Also used by ticks, because open work ends.
pub(super) fn prune(tx: &mut Tx<'_>) -> Result<(), StoreError> {
    let kept = |row: &EnvironmentRow| if row.removed { 0 } else { REVISIONS_KEPT };
    let long: Vec<_> = tx
        .index
        .environments
        .values()
        .filter(|row| row.revisions.len() > kept(row))
        .cloned()
        .collect();
    if long.is_empty() {
        return Ok(());
    }

    let named = named_by_open_work(tx)?;
    for mut row in long {
        let before = row.revisions.len();
        for old in row.revisions.split_off(kept(&row)) {
            if named.contains(&old.commit)
                && row.revisions.iter().all(|newer| newer.commit != old.commit)
            {
                row.revisions.push(old);
            }
        }

        if row.revisions.len() < before {
            environment::put(&mut tx.over, &mut tx.index.environments, row);
        }
    }

    Ok(())
}

/// The revisions that must stay usable however old they are.
fn named_by_open_work(tx: &Tx<'_>) -> Result<BTreeSet<ObjectId>, StoreError> {
    Ok(tx.index.open.values().flat_map(|open| &open.revisions).copied().collect())
}

/// Refuses work that names a revision which masters may have deleted.
pub(super) fn require_usable(index: &Index, revisions: &Revisions) -> Result<(), CommandError> {
    for (tree, named) in
        [(TreeKind::Files, &revisions.files), (TreeKind::Pillar, &revisions.pillar)]
    {
        for (name, commit) in named {
            let row = index.environments.get(&(tree, name.clone()));
            if !row
                .is_some_and(|row| row.revisions.iter().any(|revision| revision.commit == *commit))
            {
                return Err(CommandError::NotFound(format!(
                    "the revision {} of {tree}/{name} is no longer usable: \
                     start again from the current one",
                    commit.short()
                )));
            }
        }
    }

    Ok(())
}

/// Whether `granted` allows `command`. Removing an environment rewrites its history.
pub(super) fn permit(granted: &Grant, who: &str, command: &FilesCommand) -> Result<(), Denied> {
    match command {
        FilesCommand::Advance { advance, .. } => {
            granted.may_push(who, advance.tree, &advance.environment, advance.forced)
        }
        FilesCommand::Remove { tree, environment, .. } => {
            granted.may_push(who, *tree, environment, true)
        }
        FilesCommand::Forget { .. } => granted.require(who, Role::Admin),
    }
}

/// Action and target in the audit log.
pub(super) fn describe(index: &Index, command: &FilesCommand) -> (&'static str, String) {
    match command {
        FilesCommand::Advance { advance, .. } => (
            if advance.forced { "files.force-push" } else { "files.push" },
            describe_advance(index, advance),
        ),
        FilesCommand::Remove { tree, environment, .. } => {
            ("files.remove", format!("{tree}/{environment}"))
        }
        FilesCommand::Forget { lost } => ("files.forget", format!("{} lost revisions", lost.len())),
    }
}

/// Both revisions, and both commits of the source that moved.
fn describe_advance(index: &Index, advance: &Advance) -> String {
    let row = index.environments.get(&(advance.tree, advance.environment.clone()));
    let before = row.and_then(|row| {
        row.revisions.iter().find(|revision| Some(revision.version) == advance.previous)
    });
    let from = before.map_or_else(|| "none".into(), |before| before.commit.short());
    let mut text = format!(
        "{}/{}: revision {from} to {}",
        advance.tree,
        advance.environment,
        advance.commit.short()
    );

    let sources = before.map_or(&[][..], |before| &before.sources);
    if let Some(Source { kind, name, commit: Some(to), .. }) =
        advance.sources.iter().find(|new| !sources.contains(new))
    {
        let from = sources
            .iter()
            .find(|old| old.kind == *kind && old.name == *name)
            .and_then(|old| old.commit);
        text += &format!(
            ", commit {} to {to}",
            from.map_or_else(|| "none".into(), |from| from.to_string())
        );
    }

    text
}

/// The row of an environment, if its current revision still has the version `previous`.
fn unmoved(
    index: &Index,
    tree: TreeKind,
    name: &Environment,
    previous: Option<u64>,
) -> Result<EnvironmentRow, CommandError> {
    let row = index.environments.get(&(tree, name.clone())).cloned();
    let row = row.unwrap_or_else(|| EnvironmentRow {
        tree,
        name: name.clone(),
        removed: true,
        creator: None,
        revisions: Vec::new(),
    });

    if row.current().map(|current| current.version) == previous {
        return Ok(row);
    }

    let happened = match row.current() {
        Some(current) => format!("{} moved it to {}", current.by, current.commit.short()),
        None => "it was removed".to_owned(),
    };
    Err(CommandError::Conflict(format!(
        "another change of {tree}/{name} came first ({happened}), and yours was not made: \
         look at that one, then push again"
    )))
}

fn check_limits(index: &Index, advance: &Advance) -> Result<(), CommandError> {
    let Advance { tree, environment, sources, .. } = advance;
    let too_long = |source: &Source| {
        std::iter::once(&source.name)
            .chain(&source.master)
            .any(|name| name.len() > SOURCE_NAME_BYTES_MAX)
    };

    if !(1..=SOURCES_MAX).contains(&sources.len()) || sources.iter().any(too_long) {
        return Err(CommandError::Invalid(format!(
            "{tree}/{environment} would have {} sources: give it 1 to {SOURCES_MAX}, \
             with names of at most {SOURCE_NAME_BYTES_MAX} bytes",
            sources.len()
        )));
    }

    let present =
        index.environments.values().filter(|row| row.tree == *tree && !row.removed).count();
    if advance.previous.is_none() && present >= ENVIRONMENTS_MAX {
        return Err(CommandError::Conflict(format!(
            "there are {ENVIRONMENTS_MAX} environments of {tree}, which is the limit: \
             remove one before you add {environment}"
        )));
    }

    Ok(())
}

/// Refuses a new environment that would take the reserve of admins, or more than half of what a
/// token has found free.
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
        return Err(CommandError::Conflict(format!(
            "only an admin may add the last {ENVIRONMENTS_RESERVED} of the {ENVIRONMENTS_MAX} \
             environments of {tree}: remove one before you add {environment}"
        )));
    }

    // Watched master lists and remotes have no token: an admin has configured them.
    let Some(Actor { name, .. }) = actor else { return Ok(()) };
    let owned = present().filter(|row| row.creator.as_ref() == Some(name)).count();
    if owned >= free {
        return Err(CommandError::Conflict(format!(
            "token {name:?} has added {owned} environments of {tree}, \
             which is its share while {free} are free: remove one before you add {environment}"
        )));
    }

    Ok(())
}

/// A proposal can be late by any time. Meanwhile its holders may have cleaned up, or left the
/// cluster.
fn check_holders(
    tx: &Tx<'_>,
    commit: ObjectId,
    holders: &[MasterId],
    held_until: LogicalTime,
) -> Result<(), Stop> {
    let refuse = |cause: String| {
        CommandError::Limit(format!(
            "the revision {} was not made current, because {cause}: push again",
            commit.short()
        ))
    };

    if tx.time > held_until {
        return Err(refuse("it reached the log too late".into()).into());
    }

    for holder in holders {
        if !master::is_known(&tx.over, *holder)? {
            return Err(
                refuse(format!("master {holder}, which had a copy, left the cluster")).into()
            );
        }
    }

    Ok(())
}

fn forget(tx: &mut Tx<'_>, lost: &[(TreeKind, ObjectId)]) {
    let lost: BTreeSet<_> = lost.iter().copied().collect();
    for ((tree, _), mut row) in tx.index.environments.clone() {
        let before = row.revisions.len();
        row.revisions.retain(|revision| !lost.contains(&(tree, revision.commit)));
        if row.revisions.len() < before {
            announce(tx, row);
        }
    }
}

fn announce(tx: &mut Tx<'_>, row: EnvironmentRow) {
    let commit = row.current().map(|current| current.commit);
    tx.effects.push(Effect::Files { tree: row.tree, environment: row.name.clone(), commit });
    environment::put(&mut tx.over, &mut tx.index.environments, row);
}
