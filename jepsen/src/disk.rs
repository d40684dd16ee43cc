//! Changes the files of a running test cluster behind the back of its processes.

use saltern_system::atomic_file::{AtomicFile, UMASK_MODE};
use std::io;
use std::path::Path;

/// Moves the file, link or directory `from` to `to`. Fails in the same cases as rename(2).
#[expect(clippy::disallowed_methods, reason = "this moves an existing directory or link")]
pub fn move_path(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    std::fs::rename(from, to)
}

/// Replaces the file at `path` with `text`, so that a process never reads a part of it. Fails if
/// the file cannot be written.
pub fn replace_text(path: &Path, text: &str) -> io::Result<()> {
    let mut new = AtomicFile::named(&path.with_extension("next"), UMASK_MODE)?;
    new.write_all(text.as_bytes())?;
    new.commit_unsynced(path)?;
    Ok(())
}
