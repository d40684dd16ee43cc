//! `gitfs_remotes` and `git_pillar`.
//!
//! **Invariants.** The truth is read before the remotes are, so a slow round never replaces what a
//! later one published. A remote that fails keeps its former layer; if it has none, its environment
//! waits rather than appear without it. A layer that this master has no remote for is dropped only
//! if all masters have the same remotes.

mod mirror;
mod refs;

use crate::publish::{Change, Sources, invalid};
use mirror::{Fetched, Mirror};
use refs::{Mapping, Refs};
use saltern_consensus::pki::Credentials;
use saltern_fileserver::Repositories;
use saltern_wire::api::ApiError;
use saltern_wire::environment::{ENVIRONMENTS_MAX, Source, SourceKind};
use saltern_wire::files::{Environment, ObjectId, ObjectKind, TreeKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const KIND: SourceKind = SourceKind::Remote;

/// The remotes of one tree.
pub(crate) struct Remotes {
    pub(crate) tree: TreeKind,
    /// Whether anything went wrong in the last round.
    pub(crate) has_failed: bool,
    mirrors: Vec<Mirror>,
}

/// What a remote has, and the environments that follow from it.
type Listed = Result<(Refs, BTreeSet<Environment>), ApiError>;

impl Remotes {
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

    /// Their key in the configuration.
    pub(crate) fn key(&self) -> &'static str {
        if self.tree == TreeKind::Files { "gitfs_remotes" } else { "git_pillar" }
    }

    /// Asks every remote, and publishes each environment that changed. Gives what went wrong.
    pub(crate) async fn update(&mut self, sources: &Sources) -> Vec<ApiError> {
        if let Err(failure) = sources.confirm().await {
            return vec![failure];
        }

        let tree = self.tree;
        let records = sources
            .consensus()
            .tables()
            .environments()
            .into_iter()
            .filter(|record| record.tree == tree);

        let mut seen: BTreeMap<_, _> = records
            .map(|record| (record.name.clone(), sources.of_kind(tree, &record.name, KIND)))
            .collect();
        let mut listed = Vec::new();
        let mut failures = Vec::new();
        for mirror in &mut self.mirrors {
            let answer =
                list(mirror, sources).await.map_err(|failure| about(&mirror.remote.url, failure));
            for environment in answer.iter().flat_map(|(_, environments)| environments) {
                seen.entry(environment.clone()).or_default();
            }
            failures.extend(answer.as_ref().err().cloned());
            listed.push(answer);
        }

        for (environment, seen) in seen {
            let layers = Vec::new();
            let subject = "the remotes changed".into();
            let notes = Vec::new();
            let change = Change {
                tree,
                environment,
                kind: KIND,
                seen,
                sources: layers,
                subject,
                forced: false,
                actor: None,
                notes,
            };
            failures.extend(self.update_environment(sources, &listed, change).await);
        }

        failures
    }

    async fn update_environment(
        &mut self,
        sources: &Sources,
        listed: &[Listed],
        mut change: Change,
    ) -> Vec<ApiError> {
        let _writing = sources.files.writing(self.tree).await;
        let environment = change.environment.clone();
        let mut failures = Vec::new();
        let is_lost = !change.seen.is_empty() && sources.is_lost(self.tree, &environment).await;

        let unknown = self.unknown_layer(&change);
        if let Some(name) = &unknown
            && !sources.files.have_same_remotes(self.tree).await
        {
            return vec![invalid(format!(
                "{environment} has {name}, and waits until all masters answer and have the same \
                 remotes"
            ))];
        }

        let is_settled = !change.seen.is_empty() && unknown.is_none() && !is_lost;
        for (index, (mirror, listed)) in self.mirrors.iter_mut().zip(listed).enumerate() {
            let Some(mapping) = Mapping::of(&mirror.remote, &environment) else { continue };
            let rank = sources.config.rank(self.tree, KIND, index);
            let former = change.seen.iter().find(|source| source.name == mapping.name && !is_lost);
            let former = former.map(|source| Source { rank, ..source.clone() });
            let fetched = match step(listed, &environment, &mapping, former.as_ref(), is_settled) {
                Step::Drop => continue,
                Step::Wait => return failures,
                Step::Keep => None,
                Step::Absent => Some(Err(invalid(format!(
                    "it has no branch or tag {}: correct its options",
                    mapping.candidates.join(" or ")
                )))),
                Step::Fetch(reference) => Some(mirror.fetch(sources, &reference, &mapping).await),
            };

            match fetched {
                None => change.sources.extend(former),
                Some(Ok(Fetched { commit, layer, subject, notes })) => {
                    change.sources.push(Source {
                        kind: KIND,
                        name: mapping.name,
                        rank,
                        layer,
                        commit: Some(commit),
                        master: None,
                    });

                    change.subject = subject;
                    change.notes.extend(notes);
                }
                Some(Err(failure)) => {
                    failures
                        .push(about(&format!("{} for {environment}", mirror.remote.url), failure));
                    let Some(former) = former else { return failures };
                    change.sources.push(former);
                }
            }
        }

        if change.sources != change.seen || is_lost {
            match sources.publish(change).await {
                Ok(pushed) => pushed
                    .warnings
                    .iter()
                    .for_each(|warning| tracing::warn!("{}: {warning}", self.key())),
                Err(failure) => failures.push(about(environment.as_str(), failure)),
            }
        }

        failures
    }

    /// The name of a layer in the truth that none of this master's remotes would give.
    fn unknown_layer(&self, change: &Change) -> Option<String> {
        let mappings = self
            .mirrors
            .iter()
            .filter_map(|mirror| Mapping::of(&mirror.remote, &change.environment));
        let known: BTreeSet<_> = mappings.map(|mapping| mapping.name).collect();
        change.seen.iter().map(|source| &source.name).find(|name| !known.contains(*name)).cloned()
    }
}

/// What to do about one remote in one environment.
enum Step {
    /// It does not serve it.
    Drop,
    /// It stays as it is.
    Keep,
    /// It is away, and the environment would be incomplete without it.
    Wait,
    /// A ref that has to be there is not.
    Absent,
    /// This ref has moved.
    Fetch(String),
}

/// In an environment that `is_settled`, a remote without a former layer is known not to serve it.
fn step(
    listed: &Listed,
    environment: &Environment,
    mapping: &Mapping,
    former: Option<&Source>,
    is_settled: bool,
) -> Step {
    let is_base = *environment == Environment::base();
    let Ok((refs, environments)) = listed else {
        return if former.is_none() && (!is_settled || mapping.is_explicit) {
            Step::Wait
        } else {
            Step::Keep
        };
    };

    match refs.find(mapping).filter(|_| environments.contains(environment)) {
        Some((_, commit)) if former.is_some_and(|former| former.commit == Some(commit)) => {
            Step::Keep
        }
        Some((reference, _)) => Step::Fetch(reference),
        None if mapping.is_explicit || (is_base && former.is_some()) => Step::Absent,
        None => Step::Drop,
    }
}

async fn list(mirror: &mut Mirror, sources: &Sources) -> Listed {
    let refs = mirror.list(sources).await?;
    let mut environments = refs.environments(&mirror.remote);
    environments.retain(|environment| Mapping::of(&mirror.remote, environment).is_some());
    if environments.len() > ENVIRONMENTS_MAX {
        return Err(invalid(format!(
            "it has more than {ENVIRONMENTS_MAX} environments: choose some by saltenv_whitelist"
        )));
    }
    Ok((refs, environments))
}

fn about(subject: &str, failure: ApiError) -> ApiError {
    ApiError { message: format!("{subject}: {}", failure.message), ..failure }
}
