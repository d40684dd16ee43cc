//! `file_roots` and `pillar_roots`: the directories of one environment, watched by the one master
//! that the truth names.
//!
//! They are polled, because inotify sees neither behind links nor on network file systems. A change
//! is published once two scans in a row agree, so that a checkout that is under way is not taken
//! for a tree.

use crate::publish::{Change, Sources, blocking, invalid};
use crate::spool::Room;
use saltern_consensus::handle::Consensus;
use saltern_repository::dir::{Directory, Hashed, Scan};
use saltern_repository::{MemoryRepository, layer};
use saltern_wire::MasterId;
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::environment::{Source, SourceKind};
use saltern_wire::files::{Environment, TreeKind};
use std::sync::Arc;
use std::time::Duration;

/// For how long nothing may change before a change is published.
const QUIET: Duration = Duration::from_millis(300);

/// How many scans in a row may differ before that is reported.
const RESTLESS_SCANS_MAX: usize = 30;

/// The shortest pause between two looks.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// A pause is at least so many times as long as a scan: a large tree costs 5 % of a core.
const PAUSE_PER_SCAN: u32 = 20;

/// After this time, directories that were refused are tried again though they have not changed.
const RETRY_AFTER: Duration = Duration::from_secs(30);

pub(crate) struct Watched {
    pub(crate) tree: TreeKind,
    environment: Environment,
    master: String,
    dirs: Vec<Directory>,
    /// Of each directory, as it was last read.
    hashed: Vec<Option<Arc<Hashed>>>,
    last: Option<Attempt>,
    scan_took: Duration,
}

struct Attempt {
    scans: Vec<Scan>,
    at: Duration,
    outcome: Result<Vec<Source>, ApiError>,
}

impl Watched {
    pub(crate) fn new(
        tree: TreeKind,
        environment: Environment,
        master: String,
        dirs: Vec<Directory>,
    ) -> Self {
        let hashed = vec![None; dirs.len()];
        Self { tree, environment, master, dirs, hashed, last: None, scan_took: Duration::ZERO }
    }

    /// Its key in the configuration.
    pub(crate) fn key(&self) -> String {
        format!("{} of {}", configuration_key(self.tree), self.environment)
    }

    pub(crate) fn pause(&self) -> Duration {
        PAUSE_MIN.max(self.scan_took * PAUSE_PER_SCAN)
    }

    /// Publishes the directories unless the truth has them as they are.
    pub(crate) async fn update(&mut self, sources: &Sources) -> Result<(), ApiError> {
        let seen = sources.of_kind(self.tree, &self.environment, SourceKind::Roots);
        self.require_own(sources, &seen)?;

        let scans = self.scan(sources).await?;
        let now = sources.consensus().clock().monotonic();
        if let Some(last) = self.last.as_ref().filter(|last| last.scans == scans) {
            match &last.outcome {
                Ok(published)
                    if *published == seen
                        && !sources.is_lost(self.tree, &self.environment).await =>
                {
                    return Ok(());
                }
                Err(failure)
                    if failure.code == ApiErrorCode::Invalid && now < last.at + RETRY_AFTER =>
                {
                    return Err(failure.clone());
                }
                Ok(_) | Err(_) => {}
            }
        }

        sources.confirm().await?;
        let scans = self.settle(sources, scans).await?;
        let outcome = self.publish(sources, &scans, seen).await;
        self.last = Some(Attempt { scans, at: now, outcome: outcome.clone() });
        outcome.map(drop)
    }

    /// Fails if another master watches this environment. This master takes over from one that has
    /// left the cluster.
    fn require_own(&self, sources: &Sources, seen: &[Source]) -> Result<(), ApiError> {
        let mut watchers = seen.iter().filter_map(|source| source.master.as_ref());
        let other = watchers
            .find(|name| **name != self.master && member_id(sources.consensus(), name).is_some());
        let Some(other) = other else { return Ok(()) };
        Err(invalid(format!(
            "the master {other} watches this environment: remove the key here; \
             or remove it there, and run `{}`",
            removal(self.tree, &self.environment, SourceKind::Roots)
        )))
    }

    /// A volume that is not mounted must not take its files out of the environment.
    fn require_mounted(&self, scans: &[Scan], seen: &[Source]) -> Result<(), ApiError> {
        let nothing = layer::from_files(&MemoryRepository::default(), &[]).map_err(invalid)?;
        let had_files = |name: &String| {
            seen.iter().any(|source| source.name == *name && source.layer != nothing)
        };
        let empty = self.dirs.iter().zip(scans).filter(|(_, scan)| scan.is_empty());
        empty
            .map(|(dir, _)| dir.path.display().to_string())
            .find(had_files)
            .map_or(Ok(()), |name| Err(emptied(&name)))
    }

    async fn scan(&mut self, sources: &Sources) -> Result<Vec<Scan>, ApiError> {
        let clock = sources.consensus().clock();
        let dirs = self.dirs.clone();
        let began = clock.monotonic();
        let scans = blocking(move || dirs.iter().map(Directory::scan).collect()).await;

        // One slow scan, as from a cold cache, does not lengthen the pause much.
        self.scan_took =
            clock.monotonic().saturating_sub(began).min(self.pause() * 2 / PAUSE_PER_SCAN);
        scans
    }

    async fn settle(
        &mut self,
        sources: &Sources,
        mut scans: Vec<Scan>,
    ) -> Result<Vec<Scan>, ApiError> {
        for _ in 0..RESTLESS_SCANS_MAX {
            tokio::time::sleep(QUIET).await;
            let next = self.scan(sources).await?;
            if next == scans {
                return Ok(scans);
            }
            scans = next;
        }
        Err(invalid("its files keep changing: name logs and the like in file_ignore_glob"))
    }

    async fn publish(
        &mut self,
        sources: &Sources,
        scans: &[Scan],
        seen: Vec<Source>,
    ) -> Result<Vec<Source>, ApiError> {
        let tree = self.tree;
        let kind = SourceKind::Roots;
        self.require_mounted(scans, &seen)?;
        if scans.iter().all(Scan::is_empty) {
            return if seen.is_empty() { Ok(seen) } else { Err(emptied("every directory")) };
        }

        let _writing = sources.files.writing(tree).await;
        let mut layers = Vec::new();
        for (index, scan) in scans.iter().enumerate() {
            layers.push(self.store(sources, index, scan.clone()).await?);
        }

        let change = Change {
            tree,
            environment: self.environment.clone(),
            kind,
            seen,
            sources: layers.clone(),
            subject: format!("{} on {}", self.key(), self.master),
            forced: false,
            actor: None,
            notes: scans.iter().flat_map(|scan| scan.notes.clone()).collect(),
        };

        for warning in sources.publish(change).await?.warnings {
            tracing::warn!("{}: {warning}", self.key());
        }

        Ok(layers)
    }

    async fn store(
        &mut self,
        sources: &Sources,
        index: usize,
        scan: Scan,
    ) -> Result<Source, ApiError> {
        let tree = self.tree;
        let kind = SourceKind::Roots;

        let mut dir = self.dirs[index].clone();
        if tree == TreeKind::Files {
            // Every minion reads this tree. Resolved each time, because a root may be a link that
            // is switched.
            dir.private.extend(
                sources
                    .config
                    .pillar_roots
                    .values()
                    .flatten()
                    .filter_map(|path| path.canonicalize().ok()),
            );
        }

        let reader = dir.clone();
        let before = self.hashed[index].clone();
        let hashed = Arc::new(blocking(move || reader.hash(&scan, before.as_deref())).await?);
        self.hashed[index] = Some(Arc::clone(&hashed));
        let ids = hashed.ids();
        let missing = sources.with(tree, move |repository| repository.missing(&ids)).await?;
        Room::of(sources, tree, None).await?.require(hashed.bytes_of(&missing))?;
        let name = dir.path.display().to_string();
        let rank = sources.config.rank(tree, kind, index);
        let layer = sources
            .with(tree, move |repository| dir.store(&hashed, &missing, &**repository))
            .await?;
        Ok(Source { kind, name, rank, layer, commit: None, master: Some(self.master.clone()) })
    }
}

fn emptied(what: &str) -> ApiError {
    invalid(format!("{what} is empty: put its files back, or leave a file such as .keep in it"))
}

/// The command that takes the sources of `kind` out of an environment.
pub(crate) fn removal(tree: TreeKind, environment: &Environment, kind: SourceKind) -> String {
    let flag = if tree == TreeKind::Pillar { " --pillar" } else { "" };
    format!("saltern files remove --env {environment} --source {}{flag}", kind.as_str())
}

/// Returns the key of the master's configuration that lists the watched directories of `tree`.
pub(crate) fn configuration_key(tree: TreeKind) -> &'static str {
    match tree {
        TreeKind::Files => "file_roots",
        TreeKind::Pillar => "pillar_roots",
    }
}

/// Returns the id of the master called `name`, or `None` if the cluster has no such master.
pub(crate) fn member_id(consensus: &Consensus, name: &str) -> Option<MasterId> {
    // The state machine verified the list of masters when it stored it.
    let master_list = consensus.tables().master_list()?.peek().ok()?;
    master_list.masters.iter().filter(|master| master.name == name).map(|master| master.id).max()
}
