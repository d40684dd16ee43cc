//! Publishes the directories or remotes of an environment so that a broken one affects only itself.
//!
//! Each new layer is checked alone. A source that fails keeps its previous layer, and the others
//! are published. If it has no previous layer, the others are published only if that removes no
//! files, because an incomplete environment could do more harm than an old one.

use crate::publish::{SourceChange, Sources};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_wire::files::{ObjectId, Source};

/// The result of reading one directory or remote for one environment.
pub(crate) struct LayerUpdate {
    /// The name of the source.
    pub(crate) name: String,
    /// The source as it was last published, if its layer is still available.
    pub(crate) previous: Option<Source>,
    /// The source as it has just been read, or the error that reading it produced.
    pub(crate) new: Result<Source, ApiError>,
}

/// The reason why a source is not up to date.
#[derive(Debug, Clone)]
pub(crate) struct SourceFailure {
    /// The name of the source.
    pub(crate) name: String,
    pub(crate) error: ApiError,
}

/// The result of publishing the sound sources of an environment.
#[derive(Debug, Clone)]
pub(crate) struct PartialOutcome {
    /// The sources that the environment has now.
    pub(crate) sources: Vec<Source>,
    pub(crate) failures: Vec<SourceFailure>,
}

impl Sources {
    /// Publishes each update that passes the checks. `change` has the published sources in
    /// `expected`, and no new ones yet. Unless `republish` is set, nothing is done if the sources
    /// have not changed.
    ///
    /// The caller must hold the guard from `Files::block_collection`.
    ///
    /// Fails if the cluster, and not a source, is the reason why nothing was published.
    pub(crate) async fn publish_sound(
        &self,
        mut change: SourceChange,
        updates: Vec<LayerUpdate>,
        republish: bool,
    ) -> Result<PartialOutcome, ApiError> {
        // `is_settled` means that every published source is still there to fall back on.
        let expected = change.expected.clone();
        let has_previous = |source: &Source| {
            updates.iter().any(|update| update.name == source.name && update.previous.is_some())
        };
        let is_settled = !expected.is_empty() && expected.iter().all(has_previous);

        // Publishing checks the overlay, which is enough for an environment with one source.
        let newest = self.newest(change.tree, &change.environment);
        let all_newest = newest.as_ref().map_or(&[][..], |newest| &newest.sources);
        let is_alone =
            updates.len() == 1 && all_newest.iter().all(|source| source.kind == change.kind);
        let revision = newest.as_ref().map(|newest| newest.commit);

        let mut failures = Vec::new();
        let mut is_incomplete = false;
        for LayerUpdate { name, previous, mut new } in updates {
            if !is_alone && let Ok(source) = &new {
                match self.check_layer(&change, revision, source, previous.as_ref()).await {
                    Ok(()) => {}
                    Err(error) if error.code == ApiErrorCode::Invalid => new = Err(error),
                    Err(error) => return Err(error),
                }
            }

            match new {
                Ok(source) => change.sources.push(source),
                Err(error) => {
                    is_incomplete |= previous.is_none() && !is_settled;
                    change.sources.extend(previous);
                    failures.push(SourceFailure { name, error });
                }
            }
        }

        if is_incomplete || (change.sources == expected && !republish) {
            return Ok(PartialOutcome { sources: expected, failures });
        }

        let sources = change.sources.clone();
        let subject = format!("{}/{}", change.tree, change.environment);
        match self.publish(change).await {
            Ok(pushed) => {
                for warning in &pushed.warnings {
                    tracing::warn!("{subject}: {warning}");
                }
                Ok(PartialOutcome { sources, failures })
            }

            // The revision as a whole was refused, which holds back every source that changed.
            Err(error) if error.code == ApiErrorCode::Invalid => {
                let added = sources.iter().filter(|source| !expected.contains(source));
                let mut names: Vec<_> = added.map(|source| source.name.clone()).collect();
                if names.is_empty() {
                    let removed = expected.iter().filter(|source| !sources.contains(source));
                    names.extend(removed.map(|source| source.name.clone()));
                }
                if names.is_empty() {
                    return Err(error);
                }

                let held_back = |name| SourceFailure { name, error: error.clone() };
                failures.extend(names.into_iter().map(held_back));
                Ok(PartialOutcome { sources: expected, failures })
            }
            Err(error) => Err(error),
        }
    }

    /// Checks the files in which the layer of `source` differs from that of `previous`, which is
    /// part of the environment's current `revision`.
    async fn check_layer(
        &self,
        change: &SourceChange,
        revision: Option<ObjectId>,
        source: &Source,
        previous: Option<&Source>,
    ) -> Result<(), ApiError> {
        let mut before = previous.map(|previous| previous.layer);
        if before == Some(source.layer) {
            return Ok(());
        }

        // Without the previous layer on this master, all files are checked.
        if let Some(revision) = revision
            && self.files.require(change.tree, revision).await.is_err()
        {
            before = None;
        }
        self.build(change, vec![source.clone()], before).await.map(drop)
    }
}
