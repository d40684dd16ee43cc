//! Revisions in an archive: one pack of each tree, cut into rows, so that the archive's sums and
//! seal cover it.
//!
//! The rows stand in the tables `files.pack` and `pillar.pack`, behind those of the truth. A key is
//! the row's number.

use crate::handle::Files;
use crate::local::{Repositories, spool};
use saltern_repository::RepositoryError;
use saltern_wire::archive::SECTION_BYTES;
use saltern_wire::files::{ObjectId, TreeKind};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufWriter, Seek, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::SpooledTempFile;
use tokio::sync::RwLockReadGuard;

/// Looks that a backup takes for revisions which are on their way to this master.
const LOOKS_MAX: u32 = 100;

/// Pause between two of them.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Takes table, key and value of a row, and says whether to go on.
pub type RowSink<'a> = &'a mut dyn FnMut(&'static str, &[u8], &[u8]) -> ControlFlow<()>;

fn table(tree: TreeKind) -> &'static str {
    match tree {
        TreeKind::Files => "files.pack",
        TreeKind::Pillar => "pillar.pack",
    }
}

/// The tree whose pack a table of an archive holds, if it holds one.
pub fn tree_of(name: &str) -> Option<TreeKind> {
    TreeKind::ALL.into_iter().find(|tree| table(*tree) == name)
}

/// Revisions on their way into an archive. None is released while this lives. All calls block.
pub struct Export<'a> {
    files: &'a Files,
    _no_release: [RwLockReadGuard<'a, ()>; 2],
}

impl<'a> Export<'a> {
    /// To be called before the tables are read.
    pub fn begin(files: &'a Files) -> Self {
        Self {
            files,
            _no_release: TreeKind::ALL.map(|tree| files.local(tree).releasing.blocking_read()),
        }
    }

    /// Those of `usable` that go into the archive: all but the ones that no master has, and none of
    /// a corrupt repository. Neither must cost the backup of the rest.
    pub fn select(
        &self,
        tree: TreeKind,
        usable: &BTreeSet<ObjectId>,
    ) -> Result<Vec<ObjectId>, RepositoryError> {
        let local = self.files.local(tree);
        let mut looks = 0;
        if local.require_sound().is_err() {
            return Ok(Vec::new());
        }

        loop {
            let held = local.repository.held()?;
            match usable
                .difference(&held)
                .find(|commit| !local.state.borrow().lost.contains(commit))
            {
                None => return Ok(usable.intersection(&held).copied().collect()),
                Some(commit) if looks == LOOKS_MAX => {
                    return Err(RepositoryError::Missing(*commit));
                }
                Some(_) => looks += 1,
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// Writes the pack of `commits`. `Break` if `sink` said so.
    pub fn rows(
        &self,
        tree: TreeKind,
        commits: &[ObjectId],
        sink: RowSink<'_>,
    ) -> Result<ControlFlow<()>, RepositoryError> {
        if commits.is_empty() {
            return Ok(ControlFlow::Continue(()));
        }

        let rows = Rows { table: table(tree), number: 0, sink, flow: ControlFlow::Continue(()) };
        let mut out = BufWriter::with_capacity(SECTION_BYTES, rows);
        let repository = self.files.repository(tree);

        // Git copies compressed objects unchecked: damage would show only at the restore.
        let packed = std::thread::scope(|scope| {
            let verifying = scope.spawn(|| repository.verify());
            repository.pack(commits, &[], &mut out)?;
            out.flush()?;
            verifying.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });

        let flow = out.get_ref().flow;
        if flow.is_continue() {
            packed.inspect_err(|error| self.files.report(tree, error))?;
        }

        Ok(flow)
    }
}

struct Rows<'a> {
    table: &'static str,
    number: u64,
    sink: RowSink<'a>,
    flow: ControlFlow<()>,
}

impl Write for Rows<'_> {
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

/// Revisions on their way out of an archive into a data directory. All calls block.
pub struct Import {
    data_dir: PathBuf,
    packs: BTreeMap<TreeKind, SpooledTempFile>,
}

impl Import {
    /// Begins in a data directory without repositories.
    pub fn begin(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.into(), packs: BTreeMap::new() }
    }

    /// Takes the next row of a tree's pack.
    pub fn row(&mut self, tree: TreeKind, value: &[u8]) -> io::Result<()> {
        self.packs.entry(tree).or_insert_with(|| spool(&self.data_dir)).write_all(value)
    }

    /// Holds each revision that is `usable` and in the archive.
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
