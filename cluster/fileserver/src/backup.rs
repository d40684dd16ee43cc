//! Writes revisions into a backup archive and reads them back.
//!
//! Each tree becomes one git pack, which is split into rows so that the archive's checksums and
//! seal cover it. The rows are in the tables `files.pack` and `pillar.pack`, after the tables of
//! the replicated state. A row's key is its sequence number.

use crate::handle::Files;
use crate::local::{Repositories, spool};
use saltern_model::backup_format::SECTION_BYTES;
use saltern_repository::RepositoryError;
use saltern_wire::files::{ObjectId, TreeKind};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufWriter, Seek, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::SpooledTempFile;
use tokio::sync::RwLockReadGuard;

/// The maximum number of times that a backup checks again for revisions that this master is still
/// fetching.
const POLLS_MAX: u32 = 100;

/// The pause between two checks for revisions that are still being fetched.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A callback that receives the table, key and value of an archive row, and returns `Break` to stop
/// the export.
pub type RowSink<'a> = &'a mut dyn FnMut(&'static str, &[u8], &[u8]) -> ControlFlow<()>;

/// Returns the name of the archive table that holds the pack of `tree`.
fn table(tree: TreeKind) -> &'static str {
    match tree {
        TreeKind::Files => "files.pack",
        TreeKind::Pillar => "pillar.pack",
        TreeKind::Reactor => "reactor.pack",
        TreeKind::Binaries => "binaries.pack",
    }
}

/// Returns the tree whose pack is stored in the archive table `name`, or `None` for any other
/// table.
pub fn tree_of(name: &str) -> Option<TreeKind> {
    TreeKind::ALL.into_iter().find(|tree| table(*tree) == name)
}

/// An export of file and pillar revisions into a backup archive. No revision can be
/// garbage-collected from the git repositories while this value exists. All methods block.
pub struct Export<'a> {
    files: &'a Files,
    _no_release: [RwLockReadGuard<'a, ()>; TreeKind::ALL.len()],
}

impl<'a> Export<'a> {
    /// Starts an export. Call this before reading the replicated tables, so that no file revision
    /// listed in them is garbage-collected meanwhile.
    pub fn begin(files: &'a Files) -> Self {
        Self {
            files,
            _no_release: TreeKind::ALL.map(|tree| files.local(tree).releasing.blocking_read()),
        }
    }

    /// Returns the revisions in `usable` that go into the archive, after waiting briefly for any
    /// that are still being fetched.
    ///
    /// Revisions that no master has are left out, and a corrupt repository contributes none.
    /// Neither problem should prevent a backup of everything else.
    ///
    /// Fails with `Missing` if a revision does not arrive in time, or if the repository cannot be
    /// read.
    #[expect(clippy::disallowed_methods, reason = "a backup runs on a thread that may block")]
    pub fn select(
        &self,
        tree: TreeKind,
        usable: &BTreeSet<ObjectId>,
    ) -> Result<Vec<ObjectId>, RepositoryError> {
        let local = self.files.local(tree);
        let mut polls = 0;
        if local.require_intact().is_err() {
            return Ok(Vec::new());
        }

        loop {
            let held = local.repository.held()?;
            match usable
                .difference(&held)
                .find(|commit| !local.state.borrow().lost.contains(commit))
            {
                None => return Ok(usable.intersection(&held).copied().collect()),
                Some(commit) if polls == POLLS_MAX => {
                    return Err(RepositoryError::Missing(*commit));
                }
                Some(_) => polls += 1,
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Writes a pack of `commits` to `sink` as archive rows. Returns `Break` if `sink` stopped the
    /// export.
    ///
    /// Fails if the pack cannot be created or the repository turns out to be corrupt.
    pub fn write_rows(
        &self,
        tree: TreeKind,
        commits: &[ObjectId],
        sink: RowSink<'_>,
    ) -> Result<ControlFlow<()>, RepositoryError> {
        if commits.is_empty() {
            return Ok(ControlFlow::Continue(()));
        }

        let rows =
            RowWriter { table: table(tree), number: 0, sink, flow: ControlFlow::Continue(()) };
        let mut out = BufWriter::with_capacity(SECTION_BYTES, rows);
        let repository = self.files.repository(tree);

        // Verify the repository in parallel. Git copies compressed objects without checking them,
        // so corruption would otherwise only show during a restore.
        let packed = std::thread::scope(|scope| {
            let verifying = scope.spawn(|| repository.verify());
            repository.pack(commits, &[], &mut out)?;
            out.flush()?;
            verifying.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });

        // If the sink stopped the export, the resulting write error is not the repository's fault.
        let flow = out.get_ref().flow;
        if flow.is_continue() {
            packed.inspect_err(|error| self.files.report(tree, error))?;
        }

        Ok(flow)
    }
}

/// A writer that turns the bytes of a pack into numbered archive rows.
struct RowWriter<'a> {
    table: &'static str,
    number: u64,
    sink: RowSink<'a>,
    /// The sink's last result. After `Break`, all writes fail.
    flow: ControlFlow<()>,
}

impl Write for RowWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.flow.is_break() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let row = &bytes[..bytes.len().min(SECTION_BYTES)];
        self.flow = (self.sink)(self.table, &self.number.to_be_bytes(), row);
        self.number += 1;
        Ok(row.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An import of revisions from a backup archive into a data directory. All methods block.
pub struct Import {
    data_dir: PathBuf,
    packs: BTreeMap<TreeKind, SpooledTempFile>,
}

impl Import {
    /// Starts an import into a data directory that has no repositories yet.
    pub fn begin(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.into(), packs: BTreeMap::new() }
    }

    /// Appends the next archive row to the pack of `tree`.
    ///
    /// Fails if the temporary file cannot be written.
    pub fn row(&mut self, tree: TreeKind, value: &[u8]) -> io::Result<()> {
        self.packs.entry(tree).or_insert_with(|| spool(&self.data_dir)).write_all(value)
    }

    /// Unpacks the imported git packs into the repositories, and protects from garbage collection
    /// each revision that is in the archive and that `usable` returns for its tree.
    ///
    /// Fails if a pack is invalid, a revision is incomplete, or a repository cannot be written.
    pub fn finish(
        self,
        usable: impl Fn(TreeKind) -> BTreeSet<ObjectId>,
    ) -> Result<(), RepositoryError> {
        let repositories = Repositories::on_disk(&self.data_dir);
        for (tree, mut pack) in self.packs {
            let repository = repositories.of(tree);
            pack.rewind()?;
            repository.unpack(&mut pack)?;
            let usable = Vec::from_iter(usable(tree));
            for (commit, info) in usable.iter().zip(repository.infos(&usable)?) {
                if info.is_some() {
                    repository.hold(*commit)?;
                }
            }
        }
        Ok(())
    }
}
