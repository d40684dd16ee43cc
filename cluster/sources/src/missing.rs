//! Tracks *missing* sources: pillar directories and remotes that are configured, but have never
//! been published.
//!
//! A stale source falls back on its last files. A missing one has none, so the pillars that need it
//! fail (ADR 137). Before a master first reads a source, it *announces* it: it lists the source as
//! missing among the environment's stale sources. The other masters learn of it that way, even if
//! it is not in their configuration. Publishing the source's first revision removes the record.

use crate::isolate::SourceFailure;
use crate::publish::{Sources, invalid};
use saltern_api_types::ApiError;
use saltern_config::sources::{RefMapping, Refs, Remote};
use saltern_model::environment::SOURCE_NAME_BYTES_MAX;
use saltern_wire::MasterId;
use saltern_wire::files::{Environment, SourceKind, TreeKind};
use saltern_wire::stale::{MissingScope, MissingSource};
use std::collections::{BTreeMap, BTreeSet};

const PILLAR: TreeKind = TreeKind::Pillar;

impl Sources {
    /// Returns the sources of `kind` that this master's configuration has for `environment`, and
    /// that have never been published there, by name. The map is empty unless `tree` is the pillar.
    pub(crate) fn never_published(
        &self,
        tree: TreeKind,
        environment: &Environment,
        kind: SourceKind,
    ) -> BTreeMap<String, MissingSource> {
        if tree != PILLAR {
            return BTreeMap::new();
        }

        let master = self.consensus().id();
        let mut configured = BTreeMap::new();
        for (name, scope) in self.configured(environment, kind) {
            let name = format!("{name:.SOURCE_NAME_BYTES_MAX$}");
            configured.insert(name, MissingSource { master, scope });
        }

        // A published source that is no longer configured may have been renamed by a change of its
        // path or ref. Its old files are then the fallback, so no source counts as missing.
        let published = self.sources_of_kind(tree, environment, kind);
        if published.iter().any(|source| !configured.contains_key(&source.name)) {
            return BTreeMap::new();
        }
        configured.retain(|name, _| published.iter().all(|source| source.name != *name));
        configured
    }

    /// Returns the sources of `kind` that are recorded as missing from an environment, by name.
    pub(crate) fn recorded_missing(
        &self,
        tree: TreeKind,
        environment: &Environment,
        kind: SourceKind,
    ) -> BTreeMap<String, MissingSource> {
        let recorded = self.recorded_stale(tree, environment, kind).into_iter();
        recorded.filter_map(|stale| Some((stale.source, stale.missing?))).collect()
    }

    /// Returns whether another master is trying to publish the first directories of an environment.
    /// Two masters with the same `pillar_roots` would otherwise replace each other's record.
    pub(crate) fn awaits_other_master(
        &self,
        tree: TreeKind,
        environment: &Environment,
        kind: SourceKind,
    ) -> bool {
        let is_of_other = |missing: &MissingSource| {
            missing.master != self.consensus().id() && !self.has_left(missing.master)
        };
        kind == SourceKind::Roots
            && self.recorded_missing(tree, environment, kind).values().any(is_of_other)
            && self.sources_of_kind(tree, environment, kind).is_empty()
    }

    /// Records the sources `names` as missing, before they are read for the first time. Skips those
    /// that have been published. Does nothing if the environment already has a missing source of
    /// `kind`.
    ///
    /// Fails if the record cannot be committed.
    pub(crate) async fn announce(
        &self,
        tree: TreeKind,
        environment: &Environment,
        kind: SourceKind,
        mut names: Vec<String>,
    ) -> Result<(), ApiError> {
        let unpublished = self.never_published(tree, environment, kind);
        names.retain(|name| unpublished.contains_key(name));
        if names.is_empty() || !self.recorded_missing(tree, environment, kind).is_empty() {
            return Ok(());
        }

        let mut failures = Vec::new();
        for stale in self.recorded_stale(tree, environment, kind) {
            failures.push(SourceFailure { name: stale.source, error: invalid(stale.reason) });
        }
        for name in names {
            let error = invalid("it is being read for the first time; try again shortly");
            failures.push(SourceFailure { name, error });
        }
        self.record_stale(tree, environment, kind, &failures).await
    }

    /// [Announces](Self::announce) the remotes of the pillar in the environments that their options
    /// name. This contacts no remote.
    pub(crate) async fn announce_remotes(&self) -> Result<(), ApiError> {
        self.confirm().await?;
        for remote in self.config.remotes(PILLAR) {
            for environment in named_environments(remote) {
                let Some(mapping) = RefMapping::of(remote, &environment) else { continue };
                self.announce(PILLAR, &environment, SourceKind::Remote, vec![mapping.name]).await?;
            }
        }
        Ok(())
    }

    /// Removes the records of missing sources that will never be published, because they are no
    /// longer configured or their master has left the cluster. For remotes, the leader's
    /// configuration decides.
    ///
    /// Fails if a change cannot be committed.
    pub(crate) async fn forget_unconfigured(&self, is_leader: bool) -> Result<(), ApiError> {
        for (environment, stale) in self.consensus().tables().missing_pillar_sources() {
            let Some(MissingSource { master, .. }) = stale.missing else { continue };
            let is_gone = if stale.kind == SourceKind::Remote {
                is_leader && self.config.remotes(PILLAR).is_empty()
            } else if master == self.consensus().id() {
                !self.config.roots(PILLAR).contains_key(&environment)
            } else {
                is_leader && self.has_left(master)
            };
            if is_gone {
                self.record_stale(PILLAR, &environment, stale.kind, &[]).await?;
            }
        }
        Ok(())
    }

    /// Returns the sources of `kind` from which this master expects files for a pillar environment.
    fn configured(
        &self,
        environment: &Environment,
        kind: SourceKind,
    ) -> Vec<(String, MissingScope)> {
        if kind == SourceKind::Roots {
            let dirs = self.config.roots(PILLAR).get(environment).into_iter().flatten();
            return dirs.map(|dir| (dir.display().to_string(), MissingScope::Merged)).collect();
        }

        let recorded = self.recorded_missing(PILLAR, environment, kind);
        let mut configured = Vec::new();
        for remote in self.config.remotes(PILLAR) {
            let Some(mapping) = RefMapping::of(remote, environment) else { continue };
            if !named_environments(remote).contains(environment) {
                configured.push((mapping.name, MissingScope::Selected));
            } else if mapping.is_explicit
                || recorded.contains_key(&mapping.name)
                || !self.serves_only_others(remote, environment)
            {
                configured.push((mapping.name, MissingScope::Merged));
            }
        }
        configured
    }

    /// Returns whether `remote` has been published, but not in `environment`. An `__env__`
    /// repository needs no branch for `base`, and its outage must not fail every pillar then.
    fn serves_only_others(&self, remote: &Remote, environment: &Environment) -> bool {
        let serves = |name: &Environment| {
            let published = self.sources_of_kind(PILLAR, name, SourceKind::Remote);
            RefMapping::of(remote, name)
                .is_some_and(|mapping| published.iter().any(|source| source.name == mapping.name))
        };
        !serves(environment)
            && self.consensus().tables().current_revisions(PILLAR).keys().any(serves)
    }

    fn has_left(&self, master: MasterId) -> bool {
        let list = self.consensus().tables().decoded_master_list();
        list.is_some_and(|list| list.masters.iter().all(|member| member.id != master))
    }
}

/// Returns the environments that follow from the configuration of `remote` alone, without those
/// that exist only because it has a branch of that name.
fn named_environments(remote: &Remote) -> BTreeSet<Environment> {
    Refs::parse("").environments(remote)
}
