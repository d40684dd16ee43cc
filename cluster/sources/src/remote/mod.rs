//! Publishes the files of git remotes: `gitfs_remotes` and `git_pillar`.
//!
//! In each round, the master lists the refs of every remote and fetches those that have moved. Each
//! fetched ref becomes a layer, which holds the files that this remote gives to one environment.
//!
//! A round reads the replicated state before it reads the remotes, so a slow round never replaces
//! what a later round has published.
//!
//! A remote that fails keeps its previous layer. If it has none, its environment is not published,
//! because it would be incomplete. A layer that matches no remote of this master is dropped only if
//! all masters are configured with the same remotes.

mod mirror;
mod refs;

use crate::publish::{SourceChange, Sources, invalid};
use mirror::{FetchedLayer, Mirror};
use refs::{RefMapping, Refs};
use saltern_consensus::pki::Credentials;
use saltern_fileserver::Repositories;
use saltern_wire::api::ApiError;
use saltern_wire::environment::{ENVIRONMENTS_MAX, Source, SourceKind};
use saltern_wire::files::{Environment, ObjectId, ObjectKind, TreeKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const KIND: SourceKind = SourceKind::Remote;

/// The configured git remotes of one tree (state files or pillar), with their local mirrors.
pub(crate) struct Remotes {
    pub(crate) tree: TreeKind,
    /// Whether the last round of updates had an error.
    pub(crate) has_failed: bool,
    mirrors: Vec<Mirror>,
}

/// The result of listing a remote: its refs, and the environments that it may serve.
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
    pub(crate) async fn update(&mut self, sources: &Sources) -> Vec<ApiError> {
        if let Err(failure) = sources.confirm().await {
            return vec![failure];
        }

        // Note each environment's published layers (one commit of files per remote) before
        // contacting any remote. Publishing fails if another round has replaced them in the
        // meantime.
        let tree = self.tree;
        let records = sources
            .consensus()
            .tables()
            .environments()
            .into_iter()
            .filter(|record| record.tree == tree);

        let mut published: BTreeMap<_, _> = records
            .map(|record| (record.name.clone(), sources.sources_of_kind(tree, &record.name, KIND)))
            .collect();

        // List the remotes, and add the environments that are new.
        let mut listings = Vec::new();
        let mut failures = Vec::new();
        for mirror in &mut self.mirrors {
            let listing = list_remote(mirror, sources)
                .await
                .map_err(|failure| with_subject(&mirror.remote.url, failure));
            for environment in listing.iter().flat_map(|(_, environments)| environments) {
                published.entry(environment.clone()).or_default();
            }
            failures.extend(listing.as_ref().err().cloned());
            listings.push(listing);
        }

        // Build and publish one change per environment.
        for (environment, published) in published {
            let no_layers = Vec::new();
            let subject = "the remotes changed".into();
            let notes = Vec::new();
            let change = SourceChange {
                tree,
                environment,
                kind: KIND,
                expected: published,
                sources: no_layers,
                subject,
                forced: false,
                actor: None,
                notes,
            };
            failures.extend(self.update_environment(sources, &listings, change).await);
        }

        failures
    }

    /// Builds the layers of one environment (one commit of files per git remote), and publishes
    /// them if they have changed. Returns the errors that occurred.
    ///
    /// `listings` has one entry per remote. `change` arrives with the published layers in
    /// `expected` and no new layers yet.
    async fn update_environment(
        &mut self,
        sources: &Sources,
        listings: &[RemoteListing],
        mut change: SourceChange,
    ) -> Vec<ApiError> {
        let _writing = sources.files.block_collection(self.tree).await;
        let environment = change.environment.clone();
        let mut failures = Vec::new();

        // If no reachable master holds the current revision, its layers must be fetched again.
        let is_lost = !change.expected.is_empty() && sources.is_lost(self.tree, &environment).await;

        // A layer from a remote that this master lacks may come from another master's
        // configuration. Dropping it is safe only if all masters have the same remotes.
        let unknown_layer = self.unknown_layer(&change);
        if let Some(name) = &unknown_layer
            && !sources.files.have_same_remotes(self.tree).await
        {
            return vec![invalid(format!(
                "environment {environment} is not updated, because it has files from {name}, \
                 which is not configured on this master; make sure that all masters are online \
                 and have the same remotes"
            ))];
        }

        // Collect each remote's layer. `is_settled` means that the published layers are intact and
        // all come from this master's remotes.
        let is_settled = !change.expected.is_empty() && unknown_layer.is_none() && !is_lost;
        for (index, (mirror, listing)) in self.mirrors.iter_mut().zip(listings).enumerate() {
            let Some(mapping) = RefMapping::of(&mirror.remote, &environment) else { continue };
            let rank = sources.config.rank(self.tree, KIND, index);
            let previous =
                change.expected.iter().find(|source| source.name == mapping.name && !is_lost);
            let previous = previous.map(|source| Source { rank, ..source.clone() });
            let fetched =
                match choose_action(listing, &environment, &mapping, previous.as_ref(), is_settled)
                {
                    // Leave this remote out of the environment.
                    LayerAction::Drop => continue,
                    // Postpone the whole environment to a later round.
                    LayerAction::Wait => return failures,
                    // Reuse the previous layer.
                    LayerAction::Keep => None,
                    LayerAction::RefMissing => Some(Err(invalid(format!(
                        "branch or tag {} not found in the remote; correct the remote's options \
                         in the master's configuration",
                        mapping.candidates.join(" or ")
                    )))),
                    LayerAction::Fetch(reference) => {
                        Some(mirror.fetch(sources, &reference, &mapping).await)
                    }
                };

            // Use the new layer, or else the previous one. A failed fetch without a previous layer
            // leaves the environment unpublished.
            match fetched {
                None => change.sources.extend(previous),
                Some(Ok(FetchedLayer { commit, layer, subject, notes })) => {
                    change.sources.push(Source {
                        kind: KIND,
                        name: mapping.name,
                        rank,
                        layer,
                        commit: Some(commit),
                        master: None,
                        top_file: None,
                    });

                    change.subject = subject;
                    change.notes.extend(notes);
                }
                Some(Err(failure)) => {
                    failures.push(with_subject(
                        &format!("{} (environment {environment})", mirror.remote.url),
                        failure,
                    ));
                    let Some(previous) = previous else { return failures };
                    change.sources.push(previous);
                }
            }
        }

        if change.sources != change.expected || is_lost {
            match sources.publish(change).await {
                Ok(pushed) => {
                    for warning in &pushed.warnings {
                        tracing::warn!("{}: {warning}", self.config_key());
                    }
                }
                Err(failure) => failures.push(with_subject(environment.as_str(), failure)),
            }
        }

        failures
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

/// The action to take for the files that one git remote contributes to one environment (its layer).
enum LayerAction {
    /// The remote does not serve the environment, so it contributes no files.
    Drop,
    /// The remote's previously published files, if any, stay as they are.
    Keep,
    /// The remote is unreachable, and the environment would be incomplete without it.
    Wait,
    /// A required branch or tag is missing on the remote.
    RefMissing,
    /// The ref with this name is new or has moved, and must be fetched.
    Fetch(String),
}

/// Decides what to do with the files that one git remote contributes to `environment`. `previous`
/// is what was last published from that remote, if anything.
///
/// `is_settled` means that the environment was published before with this master's remotes. A
/// remote without `previous` is then known not to serve it, so there is no need to wait for that
/// remote while it is unreachable.
fn choose_action(
    listing: &RemoteListing,
    environment: &Environment,
    mapping: &RefMapping,
    previous: Option<&Source>,
    is_settled: bool,
) -> LayerAction {
    let is_base = *environment == Environment::base();
    let Ok((refs, environments)) = listing else {
        return if previous.is_none() && (!is_settled || mapping.is_explicit) {
            LayerAction::Wait
        } else {
            LayerAction::Keep
        };
    };

    match refs.find(mapping).filter(|_| environments.contains(environment)) {
        Some((_, commit)) if previous.is_some_and(|previous| previous.commit == Some(commit)) => {
            LayerAction::Keep
        }
        Some((reference, _)) => LayerAction::Fetch(reference),
        None if mapping.is_explicit || (is_base && previous.is_some()) => LayerAction::RefMissing,
        None => LayerAction::Drop,
    }
}

/// Lists the refs of a remote and the environments that its options let it serve. Fails if there
/// are more than `ENVIRONMENTS_MAX` environments.
async fn list_remote(mirror: &mut Mirror, sources: &Sources) -> RemoteListing {
    let refs = mirror.list(sources).await?;
    let mut environments = refs.environments(&mirror.remote);
    environments.retain(|environment| RefMapping::of(&mirror.remote, environment).is_some());
    if environments.len() > ENVIRONMENTS_MAX {
        return Err(invalid(format!(
            "the remote exceeds the limit of {ENVIRONMENTS_MAX} environments; select the ones you \
             need with saltenv_whitelist"
        )));
    }
    Ok((refs, environments))
}

/// Prefixes the message of `failure` with `subject`.
fn with_subject(subject: &str, failure: ApiError) -> ApiError {
    ApiError { message: format!("{subject}: {}", failure.message), ..failure }
}
