//! Revisions as operators read them: lists, content and differences.
//!
//! Lists and differences come in pages, sorted by path, because an answer stays in memory until its
//! client has read it.

use crate::publish::{Pusher, Sources, invalid, no_environment};
use saltern_repository::layer::{self, Checked};
use saltern_repository::{Repository, RepositoryError, View};
use saltern_wire::api::files::{FileChange, FileView};
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::environment::FileRevision;
use saltern_wire::files::{Environment, Modes, ObjectId, TreeKind, split_path};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio_util::io::SyncIoBridge;

/// Largest file whose lines are compared, in bytes.
const DIFF_FILE_BYTES_MAX: u64 = 256 * 1024;

/// Files of one answer whose lines are compared.
const DIFFS_MAX: usize = 100;

/// Bytes of diffs after which no further lines are compared for an answer.
const DIFFS_BYTES_MAX: usize = 2 << 20;

/// About the most bytes of JSON in one page. Even with the longest paths, a page that is not the
/// last has over 1,000 entries.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// The JSON of one [`FileView`] without its path, in bytes.
const VIEW_BYTES: usize = 100;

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
    pub fn log(&self) -> Result<Vec<FileRevision>, ApiError> {
        let record = self.sources.consensus().tables().environment(self.tree, &self.environment);
        Ok(record
            .ok_or_else(|| no_environment(self.tree, &self.environment))?
            .revisions()
            .cloned()
            .collect())
    }

    /// One page of what stands at and below `path` in the revision whose id begins with `at`, or in
    /// the current one. It begins behind the path `after`.
    pub async fn list(
        &self,
        at: Option<&str>,
        path: &str,
        after: String,
    ) -> Result<Vec<FileView>, ApiError> {
        let path = split_path(path).map_err(invalid)?.join("/");
        let commit = self.find(at)?.0;
        let must_exist = !path.is_empty() && after.is_empty();

        let top = path.clone();
        let found = self
            .read(&[commit], move |repository| list_page(repository, commit, &top, &after))
            .await?;
        if found.is_empty() && must_exist { Err(self.no_file(&path)) } else { Ok(found) }
    }

    /// The size and content of a file. The content comes while the future runs, and ends early
    /// after a failure.
    pub async fn content(
        &self,
        at: Option<&str>,
        path: &str,
    ) -> Result<(u64, DuplexStream, impl Future<Output = ()> + use<>), ApiError> {
        let commit = self.find(at)?.0;
        let wanted = path.to_owned();
        let look = move |repository: &Arc<dyn Repository>| {
            let entry = View::open(Arc::clone(repository), commit)?.entry(&wanted)?;
            let Some(file) = entry.filter(|entry| entry.kind.is_file()) else { return Ok(None) };
            Ok(Some((
                file.id,
                repository.infos(&[file.id])?[0].ok_or(RepositoryError::Missing(file.id))?.size,
            )))
        };

        let (id, size) = self.read(&[commit], look).await?.ok_or_else(|| self.no_file(path))?;
        let turn = self.sources.turn_to_read(&self.reader, self.tree).await?;
        let (content, writer) = tokio::io::duplex(256 * 1024);

        let sources = Arc::clone(self.sources);
        let tree = self.tree;
        let mut writer = SyncIoBridge::new(writer);
        let copy = async move {
            let copied =
                sources.with(tree, move |repository| match repository.copy(id, &mut writer) {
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

    /// The files that differ between `from` (by default the revision before `to`) and `to` (by
    /// default the current one). Returns one page, which begins behind the path `after`.
    pub async fn diff(
        &self,
        from: Option<&str>,
        to: Option<&str>,
        after: String,
    ) -> Result<Vec<FileChange>, ApiError> {
        let (to, before) = self.find(to)?;
        let from = if from.is_some() { Some(self.find(from)?.0) } else { before };
        self.read(&[to, from.unwrap_or(to)], move |repository| {
            changes(repository, from, to, &after)
        })
        .await
    }

    async fn read<T: Send + 'static>(
        &self,
        commits: &[ObjectId],
        read: impl FnOnce(&Arc<dyn Repository>) -> Result<T, RepositoryError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let turn = self.sources.turn_to_read(&self.reader, self.tree).await?;
        for commit in commits {
            self.sources.files.require(self.tree, *commit).await?;
        }
        // The turn goes with the work, which outlives a request that is cancelled.
        let work = move |repository: &Arc<dyn Repository>| read(repository).inspect(|_| drop(turn));
        self.sources.walk(self.tree, Some(&self.reader.actor), work).await
    }

    /// The revision that `digits` name, and the one before it.
    fn find(&self, digits: Option<&str>) -> Result<(ObjectId, Option<ObjectId>), ApiError> {
        let log: Vec<ObjectId> = self.log()?.iter().map(|revision| revision.commit).collect();
        let Some(digits) = digits else { return Ok((log[0], log.get(1).copied())) };
        let fits = |commit: &ObjectId| {
            digits.len() >= DIGITS_MIN && commit.to_string().starts_with(digits)
        };
        match log.iter().position(fits) {
            Some(at) if log.iter().all(|other| *other == log[at] || !fits(other)) => {
                Ok((log[at], log.get(at + 1).copied()))
            }
            _ => Err(self.not_found(&format!("single revision {digits:?}"), "log")),
        }
    }

    fn no_file(&self, path: &str) -> ApiError {
        self.not_found(&format!("file {path:?}"), "list")
    }

    fn not_found(&self, what: &str, verb: &str) -> ApiError {
        let Self { tree, environment, .. } = self;
        ApiError::new(
            ApiErrorCode::NotFound,
            format!("{tree}/{environment} has no {what}: see `saltern files {verb}`"),
        )
    }
}

/// All files and directories of a revision.
struct Described {
    checked: Checked,
    modes: Modes,
}

impl Described {
    fn of(repository: &Arc<dyn Repository>, commit: ObjectId) -> Result<Self, RepositoryError> {
        let view = View::open(Arc::clone(repository), commit)?;
        Ok(Self { checked: layer::check(&view)?, modes: view.modes()? })
    }

    /// The paths that sort behind `after`, in their order.
    fn paths_after(&self, after: &str) -> impl Iterator<Item = &str> {
        self.checked
            .listing
            .range::<str, _>((Bound::Excluded(after), Bound::Unbounded))
            .map(|(path, _)| path.as_str())
    }

    fn view(&self, path: &str) -> Option<FileView> {
        let entry = self.checked.listing.get(path)?;
        let mode = format!("{:04o}", self.modes.of(path, entry.kind));
        Some(FileView {
            path: path.into(),
            size: self.checked.sizes.get(&entry.id).copied(),
            mode,
            id: entry.id,
        })
    }
}

fn list_page(
    repository: &Arc<dyn Repository>,
    commit: ObjectId,
    top: &str,
    after: &str,
) -> Result<Vec<FileView>, RepositoryError> {
    let all = Described::of(repository, commit)?;
    let below = format!("{top}/");

    let mut page = Vec::new();
    let mut page_bytes = 0;
    for path in all
        .paths_after(after)
        .filter(|path| top.is_empty() || *path == top || path.starts_with(&below))
    {
        page.extend(all.view(path));
        page_bytes += path.len() + VIEW_BYTES;
        if page_bytes >= PAGE_BYTES_MAX {
            break;
        }
    }

    Ok(page)
}

fn changes(
    repository: &Arc<dyn Repository>,
    from: Option<ObjectId>,
    to: ObjectId,
    after: &str,
) -> Result<Vec<FileChange>, RepositoryError> {
    let older = from.map(|from| Described::of(repository, from)).transpose()?;
    let newer = Described::of(repository, to)?;
    let mut paths: Vec<&str> =
        older.iter().chain([&newer]).flat_map(|all| all.paths_after(after)).collect();
    paths.sort();
    paths.dedup();

    let mut page = Vec::new();
    let mut page_bytes = 0;
    let mut diffs_bytes = 0;
    for path in paths {
        let [old, new] = [older.as_ref(), Some(&newer)]
            .map(|all| all?.view(path).filter(|file| file.size.is_some()));
        if old == new {
            continue;
        }

        let compares_lines = page.len() < DIFFS_MAX && diffs_bytes < DIFFS_BYTES_MAX;
        let texts = if compares_lines {
            text(repository, old.as_ref())?.zip(text(repository, new.as_ref())?)
        } else {
            None
        };

        let diff = texts.map(|(old, new)| {
            similar::TextDiff::configure()
                .timeout(DIFF_WITHIN)
                .diff_lines(&old, &new)
                .unified_diff()
                .to_string()
        });

        diffs_bytes += diff.as_ref().map_or(0, String::len);
        page.push(FileChange { path: path.into(), old, new, diff });

        // A change names its path three times.
        page_bytes += 3 * (path.len() + VIEW_BYTES);
        if page_bytes >= PAGE_BYTES_MAX {
            break;
        }
    }

    Ok(page)
}

/// The content of `file` if it is a small text. A file that is absent has no lines.
fn text(
    repository: &Arc<dyn Repository>,
    file: Option<&FileView>,
) -> Result<Option<String>, RepositoryError> {
    match file {
        None => Ok(Some(String::new())),
        Some(file) if file.size > Some(DIFF_FILE_BYTES_MAX) => Ok(None),
        Some(file) => Ok(String::from_utf8(repository.read(file.id)?.content)
            .ok()
            .filter(|text| !text.contains('\0'))),
    }
}
