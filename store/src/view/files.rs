//! Reads the environments of files and pillar, and their revisions (git commits).

use crate::error::StoreError;
use crate::index::Index;
use crate::machine::files::{ages_of, current_revisions, revisions_in_use};
use crate::machine::open_work::{Unwanted, spares_job};
use crate::table::environment::EnvironmentRow;
use crate::table::freeze::of_environment;
use crate::table::overlay::Read;
use crate::table::{self, absent_if_bad};
use crate::tables::Tables;
use saltern_model::access::Actor;
use saltern_model::binary::BinaryRecord;
use saltern_model::environment::EnvironmentRecord;
use saltern_wire::binary::BinaryId;
use saltern_wire::fetch::{EnvironmentStop, RevisionAge, Revisions};
use saltern_wire::files::{Environment, ObjectId, SourceKind, TreeKind};
use saltern_wire::job::Job;
use saltern_wire::stale::StaleSource;
use saltern_wire::{LogicalTime, Ordinal};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// A rollback of an environment, or a freeze of it that still lasts.
struct Stop<'a> {
    age: RevisionAge,
    actor: Option<&'a Actor>,
    unwanted: Unwanted<'a>,
}

impl Tables {
    /// Returns all environments, sorted by tree (files or pillar) and name.
    pub fn environments(&self) -> Vec<EnvironmentRecord> {
        let live = self.live();
        let rows = live.index.environments.values();
        rows.filter_map(|row| environment_record(&live.index, row)).collect()
    }

    /// Returns the environment `name` of the file or pillar tree, if it exists.
    pub fn environment(&self, tree: TreeKind, name: &Environment) -> Option<EnvironmentRecord> {
        let live = self.live();
        environment_record(&live.index, live.index.environments.get(&(tree, name.clone()))?)
    }

    /// Returns the stale sources of an environment, which need not exist.
    pub fn stale_sources(&self, tree: TreeKind, name: &Environment) -> Vec<StaleSource> {
        let live = self.live();
        let row = live.index.environments.get(&(tree, name.clone()));
        row.map(|row| row.stale.clone()).unwrap_or_default()
    }

    /// Returns the configured sources of the pillar that have never been published, each with its
    /// environment.
    pub fn missing_pillar_sources(&self) -> Vec<(Environment, StaleSource)> {
        let live = self.live();
        let mut found = Vec::new();
        for row in live.index.environments.values().filter(|row| row.tree == TreeKind::Pillar) {
            let missing = row.stale.iter().filter(|stale| stale.missing.is_some());
            found.extend(missing.map(|stale| (row.name.clone(), stale.clone())));
        }
        found
    }

    /// Returns the environments that have watched directories, each with its tree and the name of
    /// the master that has published them.
    pub fn watched_environments(&self) -> Vec<(TreeKind, Environment, String)> {
        let live = self.live();
        let mut watched = Vec::new();
        for row in live.index.environments.values() {
            let mut sources = row.newest().into_iter().flat_map(|newest| &newest.sources);
            let roots = sources.find(|source| source.kind == SourceKind::Roots);
            if let Some(master) = roots.and_then(|source| source.master.clone()) {
                watched.push((row.tree, row.name.clone(), master));
            }
        }
        watched
    }

    /// Returns the minion binaries that admins have uploaded, newest first.
    pub fn binaries(&self) -> Vec<BinaryRecord> {
        let mut records = self.environments();
        records.sort_by_key(|record| std::cmp::Reverse(record.current.version));
        records.iter().filter_map(BinaryRecord::of).collect()
    }

    /// Returns the minion binary with the SHA-256 `id`, or `None` if it is not uploaded.
    pub fn binary(&self, id: &BinaryId) -> Option<BinaryRecord> {
        BinaryRecord::of(&self.environment(TreeKind::Binaries, id.environment())?)
    }

    /// Returns the current git commit of every file and pillar environment, with the node groups
    /// and the options that they are rendered with.
    pub fn revisions(&self) -> Revisions {
        current_revisions(&self.live().index)
    }

    /// Returns the environments of files and pillar that have been rolled back or are frozen, each
    /// with the running state jobs of `minion` that it spares.
    ///
    /// Fails if the tables cannot be read.
    pub fn environment_stops(&self, minion: Ordinal) -> Result<Vec<EnvironmentStop>, StoreError> {
        self.read_checked(|live| {
            let index = &live.index;
            let Some(ages) = ages_of(index, &Revisions::default()) else { return Ok(Vec::new()) };

            let mut listed = Vec::new();
            let mut jobs = None;
            for row in index.environments.values() {
                let stops = stops_of(index, row, ages.generation);
                let Some(age) = stops.iter().map(|stop| stop.age).max() else { continue };
                if jobs.is_none() {
                    jobs = Some(running_state_jobs(&live.kv, index, minion)?);
                }

                let mut spared = Vec::new();
                for job in jobs.iter().flatten() {
                    if all_spare(&live.kv, index, &stops, job)? {
                        spared.push(job.jid);
                    }
                }
                let environment = row.name.clone();
                listed.push(EnvironmentStop { tree: row.tree, environment, age, spared });
            }
            Ok(listed)
        })
    }

    /// Lets a run at `revisions`, in which earlier commits were selected, take hosts back from
    /// any revision up to the newest among its ages. Each commit then gets its own age, so that the
    /// hosts accept every later revision afterwards.
    pub fn mark_as_rollback(&self, revisions: &mut Revisions) {
        let undoes = revisions.ages.as_ref().and_then(|ages| ages.newest());
        let chosen_after = revisions.ages.as_ref().and_then(|ages| ages.chosen_after);
        revisions.ages = ages_of(&self.live().index, revisions);
        if let Some(ages) = &mut revisions.ages {
            ages.undoes = undoes;
            ages.chosen_after = chosen_after;
        }
    }

    /// Returns the periods of cluster time in which each usable revision was current, by its tree,
    /// its environment and its commit. A revision that has only been staged has an empty list.
    pub fn current_periods(
        &self,
    ) -> BTreeMap<(TreeKind, Environment, ObjectId), Vec<Range<LogicalTime>>> {
        let live = self.live();
        let just_after = |time: LogicalTime| time.plus(Duration::from_micros(1));

        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for row in live.index.environments.values() {
            let current = row.current().map(|current| current.version);
            for revision in &row.revisions {
                let periods = all.entry((row.tree, row.name.clone(), revision.commit)).or_default();
                if revision.is_staged {
                    continue;
                }

                let start = revision.promoted.unwrap_or(revision.time);
                let end = if current == Some(revision.version) {
                    just_after(live.index.time)
                } else {
                    revision.replaced.unwrap_or(start)
                };
                periods.push(start..end.max(just_after(start)));
            }
        }
        all
    }

    /// Returns the current git commit of every environment of `tree`.
    pub fn current_revisions(&self, tree: TreeKind) -> BTreeMap<Environment, ObjectId> {
        let live = self.live();
        let rows = live.index.environments.values().filter(|row| row.tree == tree);
        rows.filter_map(|row| Some((row.name.clone(), row.current()?.commit))).collect()
    }

    /// Returns the git commits of files and pillar that open jobs, given-up runs, orchestrations
    /// and rollouts refer to.
    pub fn revisions_of_open_jobs(&self) -> BTreeSet<ObjectId> {
        revisions_in_use(&self.live().index)
    }

    /// Returns the git commits of `tree` that every master must store: the recent revisions of each
    /// environment, and those that open jobs refer to.
    pub fn usable_revisions(&self, tree: TreeKind) -> BTreeSet<ObjectId> {
        self.live().index.usable_revisions(tree).collect()
    }

    /// Returns whether `commit` is a revision of `tree` that every master must store, because it is
    /// recent or an open job refers to it.
    pub fn is_usable(&self, tree: TreeKind, commit: ObjectId) -> bool {
        self.live().index.usable_revisions(tree).any(|usable| usable == commit)
    }
}

/// Converts a stored environment to its public form. Returns `None` if it has no revision.
fn environment_record(index: &Index, row: &EnvironmentRow) -> Option<EnvironmentRecord> {
    let current = row.current()?.clone();
    let staged: Vec<_> = row.staged().cloned().collect();
    let earlier = row.revisions.iter().skip(staged.len() + 1).cloned().collect();
    Some(EnvironmentRecord {
        tree: row.tree,
        name: row.name.clone(),
        protected: row.protected,
        staged,
        current,
        earlier,
        stale: row.stale.clone(),
        hidden: row.hidden.clone(),
        warnings: row.warnings.clone(),
        freeze: of_environment(&index.freezes, row.tree, &row.name).map(|row| row.freeze.clone()),
    })
}

/// Returns the rollbacks of the environment `row`, and its freeze unless that is part of one of
/// them. `generation` is that of the cluster.
fn stops_of<'a>(index: &'a Index, row: &'a EnvironmentRow, generation: u64) -> Vec<Stop<'a>> {
    let mut stops = Vec::new();
    if !matches!(row.tree, TreeKind::Files | TreeKind::Pillar) {
        return stops;
    }
    let unwanted = |restored| Unwanted { tree: row.tree, environment: &row.name, restored };

    for rollback in row.revisions.iter().filter(|revision| revision.restores.is_some()) {
        let stored = row.rollback_actors.iter().find(|(version, _)| *version == rollback.version);
        let actor = stored.map(|(_, actor)| actor);
        stops.push(Stop { age: rollback.age(), actor, unwanted: unwanted(Some(rollback.commit)) });
    }

    // A freeze that a restore has brought back can have the index of another log.
    let frozen = of_environment(&index.freezes, row.tree, &row.name);
    if let Some(frozen) = frozen.filter(|frozen| frozen.freeze.id <= index.applied) {
        let age = RevisionAge::new(generation, frozen.freeze.id);
        if stops.iter().all(|stop| stop.age != age) {
            stops.push(Stop { age, actor: frozen.actor.as_ref(), unwanted: unwanted(None) });
        }
    }
    stops
}

/// Returns the open jobs that run states at their own revisions, and that `minion` has accepted.
/// A job with a bad row is left out, so that nothing spares it.
///
/// Fails only on a storage error.
fn running_state_jobs(
    read: &impl Read,
    index: &Index,
    minion: Ordinal,
) -> Result<Vec<Job>, StoreError> {
    let mut jobs = Vec::new();
    for (jid, open) in &index.open {
        let runs_states = open.state_call.is_some() && !open.revisions.is_empty();
        if runs_states && open.accepted.contains(minion.0) {
            let row = absent_if_bad(table::job::get(read, *jid))?;
            jobs.extend(row.and_then(|row| table::job::decode_job(*jid, &row.job).ok()));
        }
    }
    Ok(jobs)
}

/// Returns whether all of `stops` that came after the revisions of `job` were chosen spare it.
///
/// Fails only on a storage error.
fn all_spare(
    read: &impl Read,
    index: &Index,
    stops: &[Stop<'_>],
    job: &Job,
) -> Result<bool, StoreError> {
    let ages = job.revisions.as_ref().and_then(|revisions| revisions.ages.as_ref());
    let chosen = ages.and_then(|ages| ages.newest());
    for stop in stops.iter().filter(|stop| Some(stop.age) > chosen) {
        if !spares_job(read, index, index.time, stop.actor, &stop.unwanted, job)? {
            return Ok(false);
        }
    }
    Ok(true)
}
