//! Revisions as operators read them: lists, content and differences.

use crate::publish::{Pusher, Sources, invalid, no_environment};
use saltern_repository::layer::{self, Checked};
use saltern_repository::{Repository, RepositoryError, View};
use saltern_wire::api::files::{FileChange, FileView};
use saltern_wire::api::{Failure, FailureCode};
use saltern_wire::environment::FileRevision;
use saltern_wire::files::{Environment, ObjectId, TreeKind, split_path};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio_util::io::SyncIoBridge;

/// Largest file whose lines are compared, in bytes.
const DIFF_FILE_BYTES_MAX: u64 = 256 * 1024;

/// Files of one answer whose lines are compared.
const DIFFS_MAX: usize = 100;

/// After this time the diff of one file is correct, but not the shortest.
const DIFF_WITHIN: Duration = Duration::from_millis(50);

/// Fewest digits that name a revision.
const DIGITS_MIN: usize = 4;

/// One environment, for one reader.
pub struct Browser<'a> {
    /// This master's.
    pub sources: &'a Arc<Sources>,
    /// Who reads.
    pub reader: Pusher,
    /// Files or pillar.
    pub tree: TreeKind,
    /// Which environment.
    pub environment: Environment,
}

impl Browser<'_> {
    /// Its usable revisions, newest first.
    pub fn log(&self) -> Result<Vec<FileRevision>, Failure> {
        let record = self.sources.truth().tables().environment(self.tree, &self.environment);
        Ok(record.ok_or_else(|| no_environment(self.tree, &self.environment))?.revisions().cloned().collect())
    }

    /// What stands at and below `path` in the revision whose id begins with `at`, or in the current one.
    pub async fn list(&self, at: Option<&str>, path: &str) -> Result<Vec<FileView>, Failure> {
        let (path, commit) = (split_path(path).map_err(invalid)?.join("/"), self.find(at)?.0);
        let mut found = self.read(&[commit], move |repository| describe(repository, commit)).await?;
        let below = format!("{path}/");
        let wanted = |file: &FileView| path.is_empty() || file.path == path || file.path.starts_with(&below);
        found.retain(wanted);
        found.shrink_to_fit();
        if found.is_empty() && !path.is_empty() { Err(self.no_file(&path)) } else { Ok(found) }
    }

    /// The size and content of a file. The content comes while the future runs, and ends early after a failure.
    pub async fn content(
        &self,
        at: Option<&str>,
        path: &str,
    ) -> Result<(u64, DuplexStream, impl Future<Output = ()> + use<>), Failure> {
        let (commit, wanted) = (self.find(at)?.0, path.to_owned());
        let look = move |repository: &Arc<dyn Repository>| {
            let entry = View::open(Arc::clone(repository), commit)?.entry(&wanted)?;
            let Some(file) = entry.filter(|entry| entry.kind.is_file()) else { return Ok(None) };
            Ok(Some((file.id, repository.infos(&[file.id])?[0].ok_or(RepositoryError::Missing(file.id))?.size)))
        };
        let (id, size) = self.read(&[commit], look).await?.ok_or_else(|| self.no_file(path))?;
        let turn = self.sources.turn_to_read(&self.reader, self.tree).await?;
        let (content, writer) = tokio::io::duplex(256 * 1024);
        let (sources, tree, mut writer) = (Arc::clone(self.sources), self.tree, SyncIoBridge::new(writer));
        let copy = async move {
            let copied = sources.with(tree, move |repository| match repository.copy(id, &mut writer) {
                // A reader that went away is no reason to verify the repository.
                Err(RepositoryError::Io(_)) => Ok(()),
                other => other,
            });
            if let Err(failure) = copied.await {
                tracing::warn!(%failure, "a file was not sent to its end");
            }
            drop(turn);
        };
        Ok((size, content, copy))
    }

    /// The files that differ between `from` (by default the revision before `to`) and `to` (by default the current one).
    pub async fn diff(&self, from: Option<&str>, to: Option<&str>) -> Result<Vec<FileChange>, Failure> {
        let (to, before) = self.find(to)?;
        let from = if from.is_some() { Some(self.find(from)?.0) } else { before };
        self.read(&[to, from.unwrap_or(to)], move |repository| changes(repository, from, to)).await
    }

    async fn read<T: Send + 'static>(
        &self,
        commits: &[ObjectId],
        read: impl FnOnce(&Arc<dyn Repository>) -> Result<T, RepositoryError> + Send + 'static,
    ) -> Result<T, Failure> {
        let turn = self.sources.turn_to_read(&self.reader, self.tree).await?;
        for commit in commits {
            self.sources.files.require(self.tree, *commit).await?;
        }
        // The turn goes with the work, which outlives a request that is cancelled.
        let work = move |repository: &Arc<dyn Repository>| read(repository).inspect(|_| drop(turn));
        self.sources.walk(self.tree, Some(&self.reader.actor), work).await
    }

    /// The revision that `digits` name, and the one before it.
    fn find(&self, digits: Option<&str>) -> Result<(ObjectId, Option<ObjectId>), Failure> {
        let log: Vec<ObjectId> = self.log()?.iter().map(|revision| revision.commit).collect();
        let Some(digits) = digits else { return Ok((log[0], log.get(1).copied())) };
        let fits = |commit: &ObjectId| digits.len() >= DIGITS_MIN && commit.to_string().starts_with(digits);
        match log.iter().position(fits) {
            Some(at) if log.iter().all(|other| *other == log[at] || !fits(other)) => {
                Ok((log[at], log.get(at + 1).copied()))
            }
            _ => Err(self.not_found(&format!("single revision {digits:?}"), "log")),
        }
    }

    fn no_file(&self, path: &str) -> Failure {
        self.not_found(&format!("file {path:?}"), "list")
    }

    fn not_found(&self, what: &str, verb: &str) -> Failure {
        let Self { tree, environment, .. } = self;
        Failure::new(FailureCode::NotFound, format!("{tree}/{environment} has no {what}: see `saltern files {verb}`"))
    }
}

/// All files and directories of a revision, sorted by path.
fn describe(repository: &Arc<dyn Repository>, commit: ObjectId) -> Result<Vec<FileView>, RepositoryError> {
    let view = View::open(Arc::clone(repository), commit)?;
    let (Checked { listing, sizes }, modes) = (layer::check(&view)?, view.modes()?);
    drop(view);
    let views = listing.into_iter().map(|(path, entry)| {
        let mode = format!("{:04o}", modes.of(&path, entry.kind));
        FileView { path, size: sizes.get(&entry.id).copied(), mode, id: entry.id }
    });
    Ok(views.collect())
}

/// The file at `path` among the sorted views `all`; `None` if there is none, or a directory.
fn file_at<'a>(all: &'a [FileView], path: &str) -> Option<&'a FileView> {
    let index = all.binary_search_by(|file| file.path.as_str().cmp(path)).ok()?;
    Some(&all[index]).filter(|file| file.size.is_some())
}

fn changes(
    repository: &Arc<dyn Repository>,
    from: Option<ObjectId>,
    to: ObjectId,
) -> Result<Vec<FileChange>, RepositoryError> {
    let before = from.map(|from| describe(repository, from)).transpose()?.unwrap_or_default();
    let after = describe(repository, to)?;
    let mut changes = Vec::new();
    for path in before.iter().chain(&after).map(|file| &file.path).collect::<BTreeSet<_>>() {
        let [old, new] = [&before, &after].map(|all| file_at(all, path));
        if old == new {
            continue;
        }
        let texts = if changes.len() < DIFFS_MAX { text(repository, old)?.zip(text(repository, new)?) } else { None };
        let diff = texts.map(|(old, new)| {
            similar::TextDiff::configure().timeout(DIFF_WITHIN).diff_lines(&old, &new).unified_diff().to_string()
        });
        changes.push(FileChange { path: path.clone(), old: old.cloned(), new: new.cloned(), diff });
    }
    Ok(changes)
}

/// The content of `file` if it is a small text. A file that is absent has no lines.
fn text(repository: &Arc<dyn Repository>, file: Option<&FileView>) -> Result<Option<String>, RepositoryError> {
    match file {
        None => Ok(Some(String::new())),
        Some(file) if file.size > Some(DIFF_FILE_BYTES_MAX) => Ok(None),
        Some(file) => Ok(String::from_utf8(repository.read(file.id)?.content).ok().filter(|text| !text.contains('\0'))),
    }
}
