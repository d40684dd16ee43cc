//! The budget of one walk through a commit, a revision or a directory of the host.
//!
//! A few small git objects can describe billions of paths, so the size of the input does not bound
//! the cost of a walk. A walk therefore charges everything that it reads, stores or looks up to one
//! [`Budget`], and fails when that runs out. The limits keep one walk near 100 MiB of memory (ADR
//! 50).

use crate::engine::{Repository, RepositoryError};
use saltern_wire::files::{FormatError, LeftOut, Modes, ObjectId, ObjectKind, Tree};
use saltern_wire::limits::{
    FILE_BYTES_MAX, PATH_BYTES_MAX, TREE_BYTES_MAX, TREE_DEPTH_MAX, TREE_FILES_MAX,
};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The maximum total length of all paths in a tree, in bytes. A listing keeps all of them in
/// memory.
pub const TREE_PATHS_BYTES_MAX: usize = 8 << 20;

/// The maximum number of bytes of git directory and symlink objects that one walk through a file
/// tree reads. The directories of the largest allowed tree take 14 MB.
const READ_BYTES_MAX: usize = 16 << 20;

/// The maximum number of steps in one walk through a file tree. A step is examining one name (also
/// within a symlink's target) or reading one git object.
const STEPS_MAX: usize = 2_000_000;

/// The time limit of one walk through a file tree. Limiting the number of reads does not bound the
/// time, because git may have to apply a long chain of deltas for each read.
const WALK_TIMEOUT: Duration = Duration::from_secs(300);

/// The maximum number of entries in one directory. It is the sum of a tree's limits for files and
/// for directories.
const ENTRIES_MAX: usize = 2 * TREE_FILES_MAX;

/// The maximum size of a tree's list of file modes, in bytes. Besides its path, each line has up to
/// four digits, a space and a line break. The lines of symbolic links count towards the same limit.
const MODES_BYTES_MAX: usize = TREE_PATHS_BYTES_MAX + 6 * TREE_FILES_MAX;

/// The advice for files that are too large.
const USE_HTTPS: &str = "serve large files over HTTPS instead, with source_hash";

/// The resources that one walk through a file tree has used so far.
#[derive(Default)]
pub(crate) struct Budget {
    files: usize,
    dirs: usize,
    path_bytes: usize,
    content_bytes: u64,
    read_bytes: usize,
    steps: usize,
    deadline: Option<Deadline>,
}

impl Budget {
    /// Starts the resource budget of a walk through a file tree in `repository`. An in-memory
    /// repository never blocks, so it gets no deadline and no timer thread.
    pub(crate) fn for_repository(repository: &dyn Repository) -> Result<Self, RepositoryError> {
        if repository.is_blocking() {
            Self::with_deadline(WALK_TIMEOUT)
        } else {
            Ok(Self::default())
        }
    }

    /// Starts the budget of a walk through a directory of the host.
    pub(crate) fn for_host() -> Result<Self, RepositoryError> {
        Self::with_deadline(WALK_TIMEOUT)
    }

    fn with_deadline(timeout: Duration) -> Result<Self, RepositoryError> {
        Ok(Self { deadline: Some(Deadline::after(timeout)?), ..Self::default() })
    }

    /// Counts one step (a name examined or an object read) against this budget. Fails with
    /// `Refused` if the walk has too many steps or is past its deadline.
    pub(crate) fn step(&mut self) -> Result<(), RepositoryError> {
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return refuse(format!(
                "the tree has too many entries to scan (the limit is {STEPS_MAX} steps, counting \
                 ignored files and followed links); replace some symbolic links with files, or \
                 remove ignored files"
            ));
        }

        match &self.deadline {
            Some(deadline) if deadline.has_passed() => refuse(format!(
                "reading the file tree timed out after {} s; try again, or split the tree",
                deadline.timeout.as_secs()
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Counts the file or directory at `path` against this budget. Fails with `Refused` if the path
    /// or the whole tree exceeds a limit.
    pub(crate) fn charge_entry(&mut self, path: &str, is_dir: bool) -> Result<(), RepositoryError> {
        self.step()?;

        let (count, kind_name) =
            if is_dir { (&mut self.dirs, "directories") } else { (&mut self.files, "files") };
        *count += 1;
        if *count > TREE_FILES_MAX {
            return too_many(kind_name);
        }

        check_path(path)?;
        self.charge_path(path)
    }

    /// Counts the length of `path`, which is kept in memory, against this budget. Fails with
    /// `Refused` if all paths together are too long.
    pub(crate) fn charge_path(&mut self, path: &str) -> Result<(), RepositoryError> {
        self.path_bytes += path.len();
        if self.path_bytes > TREE_PATHS_BYTES_MAX {
            return refuse(format!(
                "the total length of the tree's paths exceeds the limit of {} MiB; move some \
                 files into an archive or another environment",
                TREE_PATHS_BYTES_MAX >> 20
            ));
        }

        Ok(())
    }

    /// Counts the `size` bytes of the file at `path` against this budget. Fails with `Refused` if
    /// the file or the whole tree is too large.
    pub(crate) fn add_bytes(&mut self, path: &str, size: u64) -> Result<(), RepositoryError> {
        check_file_size(path, size)?;

        self.content_bytes = self.content_bytes.saturating_add(size);
        if self.content_bytes > TREE_BYTES_MAX {
            let limit = TREE_BYTES_MAX >> 30;
            return refuse(format!("the file tree exceeds the limit of {limit} GiB; {USE_HTTPS}"));
        }
        Ok(())
    }

    /// Adds `path` to `left_out` for `reason`, and counts the record against this budget.
    pub(crate) fn leave_out(
        &mut self,
        left_out: &mut LeftOut,
        path: &str,
        reason: &RepositoryError,
    ) -> Result<(), RepositoryError> {
        // The record has the path as its key, and again in its message.
        let reason = reason.to_string();
        [path, path, &reason].into_iter().try_for_each(|text| self.charge_path(text))?;
        left_out.add(path, &reason);
        Ok(())
    }

    /// Reads the content of the git object `id`, which must be of `kind`, and counts its size
    /// against this budget.
    pub(crate) fn read(
        &mut self,
        repository: &dyn Repository,
        id: ObjectId,
        kind: ObjectKind,
    ) -> Result<Vec<u8>, RepositoryError> {
        self.step()?;
        let content = read_as(repository, id, kind)?;

        self.read_bytes += content.len();
        if self.read_bytes > READ_BYTES_MAX {
            return refuse(format!(
                "the tree's directory listings and links exceed the limit of {} MiB; move some \
                 files into an archive or another environment",
                READ_BYTES_MAX >> 20
            ));
        }
        Ok(content)
    }

    /// Reads and parses the directory `id`. Its entries are counted first, because a parsed entry
    /// is larger than a stored one.
    pub(crate) fn read_tree(
        &mut self,
        repository: &dyn Repository,
        id: ObjectId,
    ) -> Result<Tree, RepositoryError> {
        self.read_tree_with(repository, id, |_, error| Err(error))
    }

    /// Does the same as [`Self::read_tree`], but parses with [`Tree::parse_with`].
    pub(crate) fn read_tree_with(
        &mut self,
        repository: &dyn Repository,
        id: ObjectId,
        on_invalid: impl FnMut(&[u8], FormatError) -> Result<(), FormatError>,
    ) -> Result<Tree, RepositoryError> {
        let content = self.read(repository, id, ObjectKind::Tree)?;
        if has_too_many_entries(&content) {
            return too_many("files");
        }
        Ok(Tree::parse_with(&content, on_invalid)?)
    }
}

/// Fails with `Refused` if `path` is too long or too deep for a tree.
pub(crate) fn check_path(path: &str) -> Result<(), RepositoryError> {
    if path.len() > PATH_BYTES_MAX || path.matches('/').count() >= TREE_DEPTH_MAX {
        return refuse(format!(
            "the path {path} exceeds the limit of {TREE_DEPTH_MAX} levels or {PATH_BYTES_MAX} \
             bytes; shorten it"
        ));
    }
    Ok(())
}

/// Fails with `Refused` if the file at `path`, which has `size` bytes, is too large for a tree.
pub(crate) fn check_file_size(path: &str, size: u64) -> Result<(), RepositoryError> {
    if size > FILE_BYTES_MAX {
        return refuse(format!(
            "{path} has {size} bytes, which exceeds the limit of {} GiB for a file; {USE_HTTPS}",
            FILE_BYTES_MAX >> 30
        ));
    }
    Ok(())
}

/// Reads the blob `id` as a list of file modes. Fails with `Refused` if it is longer than any
/// allowed tree needs.
pub(crate) fn read_modes(
    repository: &dyn Repository,
    id: ObjectId,
) -> Result<Modes, RepositoryError> {
    let content = read_as(repository, id, ObjectKind::Blob)?;
    check_modes_size(&content)?;
    Ok(Modes::parse(&content)?)
}

/// Fails with `Refused` if `content`, an encoded list of file modes, exceeds the limits.
pub(crate) fn check_modes_size(content: &[u8]) -> Result<(), RepositoryError> {
    let lines = content.iter().filter(|byte| **byte == b'\n').count();
    if content.len() > MODES_BYTES_MAX || lines > TREE_FILES_MAX {
        return refuse(
            "the list of file modes is longer than the largest allowed tree needs; list each file \
             only once, and replace some symbolic links with files"
                .into(),
        );
    }
    Ok(())
}

/// Reads the content of the object `id`, which must be of `kind`.
pub(crate) fn read_as(
    repository: &dyn Repository,
    id: ObjectId,
    kind: ObjectKind,
) -> Result<Vec<u8>, RepositoryError> {
    let object = repository.read(id)?;
    if object.kind == kind {
        Ok(object.content)
    } else {
        Err(FormatError::Malformed(kind.as_str()).into())
    }
}

/// Returns whether the raw tree object `content` has more than [`ENTRIES_MAX`] entries. Each entry
/// ends with a zero byte and an object id.
fn has_too_many_entries(mut content: &[u8]) -> bool {
    for _ in 0..ENTRIES_MAX {
        let Some(zero) = content.iter().position(|byte| *byte == 0) else { return false };
        content = content.get(zero + 1 + size_of::<ObjectId>()..).unwrap_or_default();
    }
    !content.is_empty()
}

fn too_many<T>(what: &str) -> Result<T, RepositoryError> {
    refuse(format!(
        "the tree exceeds the limit of {TREE_FILES_MAX} {what}; move some into an archive or \
         another environment"
    ))
}

fn refuse<T>(reason: String) -> Result<T, RepositoryError> {
    Err(RepositoryError::Refused(reason))
}

/// A timer that needs no clock. It is a thread that exits when the timeout has passed or this value
/// is dropped.
struct Deadline {
    timeout: Duration,
    timer: JoinHandle<()>,
    _cancel: mpsc::Sender<()>,
}

impl Deadline {
    const STACK_BYTES: usize = 128 * 1024;

    fn after(timeout: Duration) -> std::io::Result<Self> {
        let (cancel, cancelled) = mpsc::channel();
        let builder =
            thread::Builder::new().name("walk-deadline".into()).stack_size(Self::STACK_BYTES);
        let timer = builder.spawn(move || _ = cancelled.recv_timeout(timeout))?;
        Ok(Self { timeout, timer, _cancel: cancel })
    }

    fn has_passed(&self) -> bool {
        self.timer.is_finished()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the deadline runs on real time")]
    fn a_slow_walk_is_refused_at_its_deadline() {
        let mut budget = Budget::with_deadline(Duration::from_millis(5)).expect("a timer");

        let refusal = (0..60_000).find_map(|_| {
            thread::sleep(Duration::from_millis(1));
            budget.step().err()
        });

        assert!(refusal.is_some_and(|refusal| refusal.to_string().contains("timed out after 0 s")));
    }
}
