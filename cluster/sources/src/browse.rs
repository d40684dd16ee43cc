//! Lets operators browse revisions: file lists, file content and diffs.
//!
//! Lists and diffs are returned in pages, sorted by path, because a response stays in memory until
//! the client has read it.

use crate::publish::{Pusher, Sources, invalid, no_environment};
use saltern_api_types::files::{FileChange, FileView};
use saltern_api_types::revisions::{ChangedFiles, NAMES_SHOWN_MAX};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::environment::{FileRevision, REVISIONS_KEPT, current_of};
use saltern_model::rollback::History;
use saltern_repository::layer::{self, Checked};
use saltern_repository::{Repository, RepositoryError, View};
use saltern_wire::files::{Environment, Modes, ObjectId, TreeKind, split_path};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio_util::io::SyncIoBridge;

/// The size in bytes of the largest file for which a line diff is computed.
const DIFF_FILE_BYTES_MAX: u64 = 256 * 1024;

/// The maximum number of files in one response that get a line diff.
const DIFFS_MAX: usize = 100;

/// The total size of line diffs, in bytes, after which a response gets no further ones.
const DIFFS_BYTES_MAX: usize = 2 << 20;

/// The approximate maximum size of one page as JSON, in bytes. Even with the longest paths, every
/// page but the last has over 1,000 entries.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// The approximate size of one [`FileView`] as JSON, without its path, in bytes.
const VIEW_BYTES: usize = 100;

/// The time limit for computing the line diff of one file. If it runs out, the diff is still
/// correct but may not be the shortest.
const DIFF_TIMEOUT: Duration = Duration::from_millis(50);

/// Read-only access to the revisions of one environment, on behalf of one operator.
pub struct Browser<'a> {
    /// This master's shared state for file sources.
    pub sources: &'a Arc<Sources>,
    /// The operator who is reading, with their permissions.
    pub reader: Pusher,
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The environment to browse.
    pub environment: Environment,
}

impl Browser<'_> {
    /// Returns the environment's recent revisions, newest first.
    ///
    /// Fails with `NotFound` if the environment does not exist.
    pub fn log(&self) -> Result<Vec<FileRevision>, ApiError> {
        let record = self.sources.consensus().tables().environment(self.tree, &self.environment);
        Ok(record
            .ok_or_else(|| no_environment(self.tree, &self.environment))?
            .revisions()
            .cloned()
            .collect())
    }

    /// Returns the revisions like [`Self::log`], each with the first files that it has changed.
    ///
    /// Those are `None` if the operator may not read the tree, if the revision before is gone, or
    /// if this master cannot read one of the two now. The log must work in all these cases.
    pub async fn log_with_changes(
        &self,
    ) -> Result<Vec<(FileRevision, Option<ChangedFiles>)>, ApiError> {
        let log = self.log()?;

        // Beyond the newest revisions the list has gaps, because it has only those still in use.
        let recent = log.iter().take(REVISIONS_KEPT);
        let mut commits: Vec<_> = recent.map(|revision| Some(revision.commit)).collect();
        if log.len() < REVISIONS_KEPT {
            commits.push(None);
        }

        let mut changes = Vec::new();
        if self.reader.can_read_tree(self.tree) {
            let compare = move |repository: &Arc<dyn Repository>| {
                let pairs = commits.iter().zip(commits.iter().skip(1));
                let changes =
                    pairs.map(|(newer, older)| changed_files(repository, *older, (*newer)?));
                Ok(changes.collect::<Vec<_>>())
            };
            changes = self.read(&[], compare).await.unwrap_or_default();
        }

        let changes = changes.into_iter().chain(std::iter::repeat(None));
        Ok(log.into_iter().zip(changes).collect())
    }

    /// Returns one page of the files and directories at or below `path`, starting after the path
    /// `after`. `at` is a prefix of the revision's id, or `None` for the current revision.
    ///
    /// Fails with `NotFound` if the environment, revision or path does not exist, and with
    /// `Invalid` if the path is malformed. Fails with `Forbidden` if the operator may not read the
    /// tree, and with `Busy` if this master is overloaded or is missing the revision.
    pub async fn list(
        &self,
        at: Option<&str>,
        path: &str,
        after: String,
    ) -> Result<Vec<FileView>, ApiError> {
        let path = split_path(path).map_err(invalid)?.join("/");
        let commit = self.find_revision(at)?.0;
        let must_exist = !path.is_empty() && after.is_empty();

        let top = path.clone();
        let page = self
            .read(&[commit], move |repository| list_page(repository, commit, &top, &after))
            .await?;
        if page.is_empty() && must_exist { Err(self.no_file(&path)) } else { Ok(page) }
    }

    /// Opens the file `path` in the revision whose id begins with `at`, or in the current revision.
    ///
    /// Returns the file's size, a stream of its content, and a future that the caller must run to
    /// fill the stream. If reading fails midway, the stream ends early.
    ///
    /// Fails with `NotFound` if the environment, revision or file does not exist, with `Forbidden`
    /// if the operator may not read the tree, and with `Busy` if this master is overloaded or is
    /// missing the revision.
    pub async fn content(
        &self,
        at: Option<&str>,
        path: &str,
    ) -> Result<(u64, DuplexStream, impl Future<Output = ()> + use<>), ApiError> {
        let commit = self.find_revision(at)?.0;
        let file_path = path.to_owned();
        let find_id_and_size = move |repository: &Arc<dyn Repository>| {
            let entry = View::open(Arc::clone(repository), commit)?.entry(&file_path)?;
            let Some(file) = entry.filter(|entry| entry.kind.is_file()) else { return Ok(None) };
            let info = repository.infos(&[file.id])?[0].ok_or(RepositoryError::Missing(file.id))?;
            Ok(Some((file.id, info.size)))
        };

        let (id, size) =
            self.read(&[commit], find_id_and_size).await?.ok_or_else(|| self.no_file(path))?;

        // The copy streams the blob through a pipe, and counts against the limit on concurrent
        // reads until it ends.
        let slot = self.sources.acquire_read_slot(&self.reader, self.tree).await?;
        let (content, writer) = tokio::io::duplex(256 * 1024);

        let sources = Arc::clone(self.sources);
        let tree = self.tree;
        let mut writer = SyncIoBridge::new(writer);
        let copy = async move {
            let copied = sources.with_repository(tree, move |repository| {
                match repository.copy(id, &mut writer) {
                    // Ignore I/O errors, because a client that disconnected is no reason to verify
                    // the repository.
                    Err(RepositoryError::Io(_)) => Ok(()),
                    other => other,
                }
            });

            if let Err(failure) = copied.await {
                tracing::warn!(%failure, "a client's download of a file was interrupted; the \
                                          client must request the file again");
            }
            drop(slot);
        };

        Ok((size, content, copy))
    }

    /// Returns one page of the files that differ between two revisions, starting after the path
    /// `after`.
    ///
    /// `from` and `to` are prefixes of revision ids. `to` defaults to the current revision, and
    /// `from` to the revision before `to`.
    ///
    /// Fails with `NotFound` if the environment or a revision does not exist, with `Forbidden` if
    /// the operator may not read the tree, and with `Busy` if this master is overloaded or is
    /// missing a revision.
    pub async fn diff(
        &self,
        from: Option<&str>,
        to: Option<&str>,
        after: String,
    ) -> Result<Vec<FileChange>, ApiError> {
        let (to, before) = self.find_revision(to)?;
        let from = if from.is_some() { Some(self.find_revision(from)?.0) } else { before };
        self.read(&[to, from.unwrap_or(to)], move |repository| {
            diff_page(repository, from, to, &after)
        })
        .await
    }

    /// Runs `read` on the repository, after checking that the operator may read the tree and that
    /// this master holds `commits`.
    async fn read<T: Send + 'static>(
        &self,
        commits: &[ObjectId],
        read: impl FnOnce(&Arc<dyn Repository>) -> Result<T, RepositoryError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let slot = self.sources.acquire_read_slot(&self.reader, self.tree).await?;
        for commit in commits {
            self.sources.files.require(self.tree, *commit).await?;
        }
        // Move the slot into the work, which continues even if the request is cancelled.
        let work = move |repository: &Arc<dyn Repository>| read(repository).inspect(|_| drop(slot));
        self.sources.walk(self.tree, Some(&self.reader.actor), work).await
    }

    /// Returns the revision whose number is `digits` or whose id begins with them, or the current
    /// one for `None`, together with the newest earlier revision that is not staged. Fails with
    /// `NotFound` unless exactly one revision matches.
    fn find_revision(
        &self,
        digits: Option<&str>,
    ) -> Result<(ObjectId, Option<ObjectId>), ApiError> {
        let log = self.log()?;
        let history = History { tree: self.tree, environment: &self.environment, revisions: &log };
        let found = match digits {
            Some(digits) => history
                .find(digits)
                .map_err(|error| ApiError::new(ApiErrorCode::NotFound, error.to_string()))?,
            None => current_of(&log).ok_or_else(|| no_environment(self.tree, &self.environment))?,
        };
        let before = log.iter().find(|older| older.version < found.version && !older.is_staged);
        Ok((found.commit, before.map(|before| before.commit)))
    }

    fn no_file(&self, path: &str) -> ApiError {
        let Self { tree, environment, .. } = self;
        let message = format!(
            "{tree}/{environment} has no file {path:?}; run `saltern files list` to see what exists"
        );
        ApiError::new(ApiErrorCode::NotFound, message)
    }
}

/// The complete listing of a revision's files and directories, with their sizes and modes.
struct RevisionListing {
    checked: Checked,
    modes: Modes,
}

impl RevisionListing {
    fn of(repository: &Arc<dyn Repository>, commit: ObjectId) -> Result<Self, RepositoryError> {
        let view = View::open(Arc::clone(repository), commit)?;
        Ok(Self { checked: layer::check(&view)?, modes: view.modes()? })
    }

    /// Returns the paths that sort after `after`, in ascending order.
    fn paths_after(&self, after: &str) -> impl Iterator<Item = &str> {
        self.checked
            .listing
            .range::<str, _>((Bound::Excluded(after), Bound::Unbounded))
            .map(|(path, _)| path.as_str())
    }

    /// Estimates the size of the API representation of `path`, in bytes.
    fn view_bytes(&self, path: &str) -> usize {
        VIEW_BYTES + path.len() + self.modes.links.get(path).map_or(0, String::len)
    }

    /// Returns the API representation of the file or directory at `path`, or `None` if there is
    /// none.
    fn view(&self, path: &str) -> Option<FileView> {
        let entry = self.checked.listing.get(path)?;
        let mode = format!("{:04o}", self.modes.mode_of(path, entry.kind));
        Some(FileView {
            path: path.into(),
            size: self.checked.sizes.get(&entry.id).copied(),
            mode,
            id: entry.id,
            link: self.modes.links.get(path).cloned(),
        })
    }
}

/// Returns one page of the entries of `commit` that are at or below the path `top` and sort after
/// `after`. An empty `top` selects the entire revision.
fn list_page(
    repository: &Arc<dyn Repository>,
    commit: ObjectId,
    top: &str,
    after: &str,
) -> Result<Vec<FileView>, RepositoryError> {
    let all = RevisionListing::of(repository, commit)?;
    let below = format!("{top}/");

    let mut page = Vec::new();
    let mut page_bytes = 0;
    for path in all
        .paths_after(after)
        .filter(|path| top.is_empty() || *path == top || path.starts_with(&below))
    {
        page.extend(all.view(path));
        page_bytes += all.view_bytes(path);
        if page_bytes >= PAGE_BYTES_MAX {
            break;
        }
    }

    Ok(page)
}

/// Returns one page of the files that differ between the revisions `from` and `to`, starting after
/// the path `after`. Without `from`, every file counts as added. The first small text files also
/// get a unified diff.
fn diff_page(
    repository: &Arc<dyn Repository>,
    from: Option<ObjectId>,
    to: ObjectId,
    after: &str,
) -> Result<Vec<FileChange>, RepositoryError> {
    let older = from.map(|from| RevisionListing::of(repository, from)).transpose()?;
    let newer = RevisionListing::of(repository, to)?;

    // Merge the paths of both revisions into one sorted list.
    let mut paths: Vec<&str> =
        older.iter().chain([&newer]).flat_map(|all| all.paths_after(after)).collect();
    paths.sort();
    paths.dedup();

    let mut page = Vec::new();
    let mut page_bytes = 0;
    let mut diffs_bytes = 0;
    for path in paths {
        // Look the path up in both revisions. Directories have no size, and are treated as absent.
        let [old, new] = [older.as_ref(), Some(&newer)]
            .map(|all| all?.view(path).filter(|file| file.size.is_some()));
        if old == new {
            continue;
        }

        // Compute a line diff if both versions are small text files and the page's limits allow it.
        let compares_lines = page.len() < DIFFS_MAX && diffs_bytes < DIFFS_BYTES_MAX;
        let texts = if compares_lines {
            diffable_text(repository, old.as_ref())?.zip(diffable_text(repository, new.as_ref())?)
        } else {
            None
        };

        let diff = texts.map(|(old, new)| {
            similar::TextDiff::configure()
                .timeout(DIFF_TIMEOUT)
                .diff_lines(&old, &new)
                .unified_diff()
                .to_string()
        });

        diffs_bytes += diff.as_ref().map_or(0, String::len);
        page.push(FileChange { path: path.into(), old, new, diff });

        // A change contains its path three times: in itself, and in the old and the new file.
        let old_bytes = older.as_ref().map_or(0, |all| all.view_bytes(path));
        page_bytes += 3 * newer.view_bytes(path).max(old_bytes);
        if page_bytes >= PAGE_BYTES_MAX {
            break;
        }
    }

    Ok(page)
}

/// Returns the first files that differ between the revisions `from` and `to`, or `None` if one of
/// them cannot be read. Without `from`, every file counts as added.
fn changed_files(
    repository: &Arc<dyn Repository>,
    from: Option<ObjectId>,
    to: ObjectId,
) -> Option<ChangedFiles> {
    let open = |commit: ObjectId| View::open(Arc::clone(repository), commit);
    let older = from.map(open).transpose().ok()?;
    let mut paths = open(to).ok()?.changed_paths(older.as_ref(), NAMES_SHOWN_MAX + 1).ok()?;

    let has_more = paths.len() > NAMES_SHOWN_MAX;
    paths.truncate(NAMES_SHOWN_MAX);
    Some(ChangedFiles { paths, has_more })
}

/// Returns the content of `file` for a line diff, or `None` if it is too large or not text. An
/// absent file counts as empty.
fn diffable_text(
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
