//! Publishes the files of git remotes: `gitfs_remotes` and `git_pillar`.
//!
//! In each round, the master lists the refs of every remote and fetches those that have moved. Each
//! fetched ref becomes a layer, which holds the files that this remote gives to one environment.
//!
//! A round reads the replicated state before it reads the remotes, so a slow round never replaces
//! what a later round has published.
//!
//! A remote that fails keeps its previous layer, and the environments that it serves are recorded
//! as stale. A layer that matches no remote of this master is dropped only if all masters are
//! configured with the same remotes.

mod mirror;
mod submodule;

use crate::isolate::{LayerUpdate, SourceFailure};
use crate::publish::{SourceChange, Sources, invalid};
use mirror::Mirror;
use saltern_api_types::ApiError;
use saltern_config::sources::{RefMapping, Refs};
use saltern_consensus::pki::Credentials;
use saltern_fileserver::Repositories;
use saltern_model::environment::ENVIRONMENTS_MAX;
use saltern_wire::files::{Environment, ObjectId, ObjectKind, Source, SourceKind, TreeKind};
use saltern_wire::stale::MissingScope;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const KIND: SourceKind = SourceKind::Remote;

/// The maximum number of remotes that are listed at the same time. Listing them one by one would
/// let each dead server delay all others.
const LISTINGS_MAX: usize = 16;

/// The configured git remotes of one tree (state files or pillar), with their local mirrors.
pub(crate) struct Remotes {
    pub(crate) tree: TreeKind,
    /// Whether the last round of updates had an error.
    pub(crate) has_failed: bool,
    mirrors: Vec<Mirror>,
}

/// The result of listing a remote: its refs, and the environments that it brings into being.
type RemoteListing = Result<(Refs, BTreeSet<Environment>), ApiError>;

impl Remotes {
    /// Creates a mirror for each remote of `tree`. Also records a digest of their configuration,
    /// which masters compare with each other.
    pub(crate) fn new(sources: &Sources, tree: TreeKind, credentials: &Arc<Credentials>) -> Self {
        let dir = sources.data_dir.join(Repositories::DIR).join("remotes");
        let mirror = |(index, remote)| {
            Mirror::new(
                remote,
                tree,
                &dir.join(format!("{tree}-{index}.git")),
                Arc::clone(credentials),
            )
        };

        let mirrors =
            sources.config.remotes(tree).iter().cloned().enumerate().map(mirror).collect();
        let configured = format!("{:?}", sources.config.remotes(tree));
        sources.files.set_remotes(tree, ObjectId::of(ObjectKind::Blob, configured.as_bytes()).ok());
        Self { tree, has_failed: false, mirrors }
    }

    /// Returns the configuration key that lists these remotes.
    pub(crate) fn config_key(&self) -> &'static str {
        if self.tree == TreeKind::Files { "gitfs_remotes" } else { "git_pillar" }
    }

    /// Lists the refs of every remote and publishes each environment that has changed. Returns all
    /// errors of the round.
    ///
    /// `is_retry` means that a follower repeats a round that failed. It then records no source as
    /// stale, because the leader may have no such problem, and the two would undo each other.
    pub(crate) async fn update(&mut self, sources: &Sources, is_retry: bool) -> Vec<ApiError> {
        if let Err(failure) = sources.confirm().await {
            return vec![failure];
        }

        // Note each environment's published layers (one commit of files per remote) before
        // contacting any remote. Publishing fails if another round has replaced them in the
        // meantime.
        let tree = self.tree;
        let records = sources.consensus().tables().environments();
        let mut published: BTreeMap<Environment, Vec<Source>> = BTreeMap::new();
        for record in records.iter().filter(|record| record.tree == tree) {
            let layers = record.newest().sources.iter().filter(|source| source.kind == KIND);
            published.insert(record.name.clone(), layers.cloned().collect());
        }

        let (listings, mut failures) = self.list(sources, &published).await;

        // Find the environments that exist for a reason other than `all_saltenvs` or `fallback`.
        // While a remote is unreachable, any environment may be one of its branches. Every
        // environment of the states can be selected as a pillar environment.
        let is_unsure = listings.iter().any(Result::is_err);
        let mut wanted = BTreeSet::new();
        for (_, environments) in listings.iter().flatten() {
            wanted.extend(environments.iter().cloned());
        }
        for record in &records {
            let has_other_source = record.newest().sources.iter().any(|source| source.kind != KIND);
            let is_wanted = if record.tree == tree {
                has_other_source || is_unsure
            } else {
                tree == TreeKind::Pillar && record.tree == TreeKind::Files
            };
            wanted.extend(is_wanted.then(|| record.name.clone()));
        }
        for environment in &wanted {
            published.entry(environment.clone()).or_default();
        }
        if tree == TreeKind::Pillar {
            // Also visit each environment with a missing source. If the remote's branch or its
            // entry in the configuration is gone, that record must be cleared.
            for (environment, _) in sources.consensus().tables().missing_pillar_sources() {
                published.entry(environment).or_default();
            }
            if !is_retry {
                failures.extend(self.announce_branches(sources, &listings).await.err());
            }
        }
        published.retain(|environment, _| !sources.is_frozen(tree, environment));

        // Build and publish one change per environment. `base` must not wait for any branch.
        let mut published = Vec::from_iter(published);
        published.sort_by_key(|(environment, _)| *environment != Environment::base());
        for (environment, expected) in published {
            let change = SourceChange {
                tree,
                environment: environment.clone(),
                kind: KIND,
                expected,
                sources: Vec::new(),
                subject: "the remotes changed".into(),
                forced: false,
                actor: None,
                notes: Vec::new(),
            };
            let is_wanted = wanted.contains(&environment);
            let stale = match self.update_environment(sources, &listings, change, is_wanted).await {
                Ok(stale) => stale,
                Err(failure) => {
                    if !is_retry {
                        let key = self.config_key();
                        sources.record_unpublished(tree, &environment, KIND, key, &failure).await;
                    }
                    failures.push(with_subject(environment.as_str(), failure));
                    continue;
                }
            };

            // Recording an empty `stale` also clears the records of missing sources, after which
            // pillars are rendered without them. A follower's retry must not decide that. Nor may
            // the record of an `__env__` branch go while a remote is unreachable, because the
            // branch may still exist.
            let missing = sources.recorded_missing(tree, &environment, KIND);
            let lacks_branch = missing.values().any(|one| one.scope == MissingScope::Selected);
            let must_stay_missing =
                (is_retry && !missing.is_empty()) || (is_unsure && lacks_branch);
            let should_record = if stale.is_empty() { !must_stay_missing } else { !is_retry };
            if should_record {
                failures.extend(sources.record_stale(tree, &environment, KIND, &stale).await.err());
            }

            // An unreachable remote was already reported once, for all of its environments.
            for SourceFailure { name, error } in stale {
                if !listings.iter().any(|listing| listing.as_ref().err() == Some(&error)) {
                    failures
                        .push(with_subject(&format!("{name} (environment {environment})"), error));
                }
            }
        }

        failures
    }

    /// Records each ref in `listings` that has never been published as a missing source. The
    /// environments are published one after another, and a pillar must not be rendered without a
    /// branch that is still waiting. Fails if a record cannot be committed.
    async fn announce_branches(
        &self,
        sources: &Sources,
        listings: &[RemoteListing],
    ) -> Result<(), ApiError> {
        for (remote, listing) in sources.config.remotes(self.tree).iter().zip(listings) {
            let Ok((refs, environments)) = listing else { continue };
            for environment in environments {
                let Some(mapping) = RefMapping::of(remote, environment) else { continue };
                if refs.find(&mapping).is_some() {
                    sources.announce(self.tree, environment, KIND, vec![mapping.name]).await?;
                }
            }
        }
        Ok(())
    }

    /// Lists every remote. Returns one listing for each, and the problems that the listings show.
    ///
    /// A remote with too many environments keeps only `base`, those in its options and those in
    /// `published`, so that new branches cannot stop its updates.
    async fn list(
        &mut self,
        sources: &Sources,
        published: &BTreeMap<Environment, Vec<Source>>,
    ) -> (Vec<RemoteListing>, Vec<ApiError>) {
        let mut listings = Vec::new();
        for mirrors in self.mirrors.chunks_mut(LISTINGS_MAX) {
            let mut pending = Vec::new();
            for mirror in mirrors {
                pending.push(list_remote(mirror, sources));
            }
            listings.extend(futures::future::join_all(pending).await);
        }

        let mut failures = Vec::new();
        for (mirror, listing) in self.mirrors.iter().zip(&mut listings) {
            let remote = &mirror.remote;
            let (refs, environments) = match listing {
                Ok(listed) => listed,
                Err(error) => {
                    failures.push(with_subject(&remote.url, error.clone()));
                    continue;
                }
            };

            let mut problems = refs.collisions(remote);
            if environments.len() > ENVIRONMENTS_MAX {
                environments.retain(|name| {
                    *name == Environment::base()
                        || published.contains_key(name)
                        || remote.options.saltenv.contains_key(name)
                });
                problems.push(format!(
                    "new branches are not served, because the remote exceeds the limit of \
                     {ENVIRONMENTS_MAX} environments; select the ones you need with \
                     saltenv_whitelist"
                ));
            }
            for problem in problems {
                failures.push(with_subject(&remote.url, invalid(problem)));
            }
        }
        (listings, failures)
    }

    /// Builds the layers of one environment (one commit of files per git remote), and publishes
    /// the sound ones if they have changed. Returns the remotes that are not up to date.
    ///
    /// `listings` has one entry per remote. `change` arrives with the published layers in
    /// `expected` and no new layers yet. `is_wanted` says whether remotes with `all_saltenvs` or
    /// `fallback` serve the environment.
    ///
    /// Fails if the cluster cannot commit the change.
    async fn update_environment(
        &mut self,
        sources: &Sources,
        listings: &[RemoteListing],
        mut change: SourceChange,
        is_wanted: bool,
    ) -> Result<Vec<SourceFailure>, ApiError> {
        let _writing = sources.files.block_collection(self.tree).await;
        let environment = change.environment.clone();

        // If no reachable master holds the current revision, its layers must be fetched again.
        let is_lost = !change.expected.is_empty() && sources.is_lost(self.tree, &environment).await;

        // A layer from a remote that this master lacks may come from another master's
        // configuration. Dropping it is safe only if all masters have the same remotes.
        let unknown_layer = self.unknown_layer(&change);
        let is_settled = !change.expected.is_empty() && unknown_layer.is_none() && !is_lost;
        if let Some(name) = unknown_layer
            && !sources.files.have_same_remotes(self.tree).await
        {
            let error = invalid(format!(
                "environment {environment} is not updated, because it has files from {name}, \
                 which is not configured on this master; make sure that all masters are online \
                 and have the same remotes"
            ));
            return Ok(vec![SourceFailure { name, error }]);
        }

        // Collect each remote's layer.
        let mut updates = Vec::new();
        let mut incomplete = Vec::new();
        let mut is_waiting = false;
        for (index, (mirror, listing)) in self.mirrors.iter_mut().zip(listings).enumerate() {
            let Some(mapping) = RefMapping::of(&mirror.remote, &environment) else { continue };
            let name = mapping.name.clone();
            let rank = sources.config.rank(self.tree, KIND, index);
            let top_file = mirror.remote.top_file;
            let previous = change.expected.iter().find(|source| source.name == name && !is_lost);
            let previous = previous.map(|source| Source { rank, top_file, ..source.clone() });

            let serves_any = is_wanted && RefMapping::serves_any(&mirror.remote);
            let is_base = environment == Environment::base();
            let new = match listing {
                Err(error)
                    if previous.is_some() || mapping.is_explicit || serves_any || is_base =>
                {
                    Err(error.clone())
                }

                // The remote has not served this environment. That says nothing about one that is
                // new, which therefore waits until the remote is back.
                Err(error) => {
                    if !is_settled {
                        incomplete.push(SourceFailure { name, error: error.clone() });
                        is_waiting = true;
                    }
                    continue;
                }

                Ok((refs, own)) => {
                    let is_served = serves_any || own.contains(&environment);
                    match (refs.find(&mapping).filter(|_| is_served), &previous) {
                        (Some((_, commit)), Some(kept)) if kept.commit == Some(commit) => {
                            Ok(kept.clone())
                        }
                        (Some(found), _) => {
                            let before = previous.as_ref().map(|source| source.layer);
                            mirror.fetch(sources, found, &mapping, before).await.map(|fetched| {
                                change.subject = fetched.subject;
                                change.notes.extend(fetched.notes);

                                // A layer that lacks a submodule is not that of the commit, so
                                // the next round tries again.
                                let commit = fetched.problem.is_none().then_some(fetched.commit);
                                let failure = |error| SourceFailure { name: name.clone(), error };
                                incomplete.extend(fetched.problem.map(failure));
                                let layer = fetched.layer;
                                let name = name.clone();
                                Source {
                                    kind: KIND,
                                    name,
                                    rank,
                                    layer,
                                    commit,
                                    master: None,
                                    top_file,
                                }
                            })
                        }
                        (None, _)
                            if is_served
                                && (mapping.is_explicit || (is_base && previous.is_some())) =>
                        {
                            Err(invalid(format!(
                                "branch or tag {} not found in the remote; correct the remote's \
                                 options in the master's configuration",
                                mapping.candidates.join(" or ")
                            )))
                        }
                        (None, _) => continue,
                    }
                }
            };
            updates.push(LayerUpdate { name, previous, new });
        }

        if updates.is_empty() && change.expected.is_empty() {
            return Ok(Vec::new());
        }
        if is_waiting {
            return Ok(incomplete);
        }

        let mut failures = sources.publish_sound(change, updates, is_lost).await?.failures;
        failures.extend(incomplete);
        Ok(failures)
    }

    /// Returns the name of a published source in `change.expected` that none of this master's git
    /// remotes would produce, if there is one.
    fn unknown_layer(&self, change: &SourceChange) -> Option<String> {
        let mappings = self
            .mirrors
            .iter()
            .filter_map(|mirror| RefMapping::of(&mirror.remote, &change.environment));
        let known: BTreeSet<_> = mappings.map(|mapping| mapping.name).collect();
        change
            .expected
            .iter()
            .map(|source| &source.name)
            .find(|name| !known.contains(*name))
            .cloned()
    }
}

/// Lists the refs of a remote and the environments that it brings into being.
async fn list_remote(mirror: &mut Mirror, sources: &Sources) -> RemoteListing {
    let refs = mirror.list(sources).await?;
    mirror.warn_of_invalid_names(&refs);

    // A pillar repository that serves the same ref everywhere has no use for its other branches.
    let mut environments = refs.environments(&mirror.remote);
    if mirror.remote.top_file.is_some() && mirror.remote.options.all_saltenvs.is_some() {
        environments.retain(|environment| *environment == Environment::base());
    }
    Ok((refs, environments))
}

/// Prefixes the message of `failure` with `subject`.
fn with_subject(subject: &str, failure: ApiError) -> ApiError {
    ApiError { message: format!("{subject}: {}", failure.message), ..failure }
}
