//! Keeps a run from taking away the program that has to undo it.
//!
//! None of this costs a copy in advance. A guard that is running is itself a working program,
//! and one that starts later runs from a second name of the installed file.

use saltern_states::upgrade::OWN_PROGRAM;
use saltern_system::atomic_file::{AtomicFile, ReplaceError};
use saltern_wire::JobId;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The mode of a restored program.
const MODE: u32 = 0o755;

/// Returns the path at which [`add_spare`] keeps `program` for the run `jid`. It is beside that
/// file, so it is on the same file system, from which systemd may start programs.
pub(super) fn spare_path(program: &Path, jid: JobId) -> PathBuf {
    sibling(&program.canonicalize().unwrap_or_else(|_| program.into()), &jid.to_string())
}

/// Gives `program` the second name `spare`, and returns the path from which to start guards. That
/// is the file itself if its directory is read-only, in which case no run can remove it either.
pub(super) fn add_spare(program: &Path, spare: &Path) -> PathBuf {
    let file = program.canonicalize().unwrap_or_else(|_| program.into());
    drop(fs::remove_file(spare));

    let linked = fs::hard_link(&file, spare);
    match linked.and_then(|()| File::open(spare.with_file_name(""))?.sync_all()) {
        Ok(()) => spare.into(),
        Err(_) => file,
    }
}

/// Makes the program of this process executable again. Returns `false` if it still was.
///
/// [`reinstall`] would not be enough, because the running agent starts its jobs from its own
/// executable, and not from the installed path.
pub(super) fn restore_mode() -> io::Result<bool> {
    let is_broken = fs::metadata(OWN_PROGRAM)?.permissions().mode() & 0o100 == 0;
    if is_broken {
        fs::set_permissions(OWN_PROGRAM, Permissions::from_mode(MODE))?;
    }
    Ok(is_broken)
}

/// Installs the program of this process as `program`. Returns the path that the replaced file has
/// now, if there was one.
pub(super) fn reinstall(program: &Path) -> io::Result<Option<PathBuf>> {
    let mut file =
        AtomicFile::named(&sibling(program, "new"), 0o700).map_err(ReplaceError::with_path)?;
    io::copy(&mut File::open(OWN_PROGRAM)?, file.file())?;
    file.file().set_permissions(Permissions::from_mode(MODE))?;

    let replaced = program.symlink_metadata().is_ok().then(|| sibling(program, "replaced"));
    if let Some(replaced) = &replaced {
        drop(fs::remove_file(replaced));
        fs::hard_link(program, replaced)?;
    }

    file.commit(program).map_err(ReplaceError::with_path)?;
    Ok(replaced)
}

/// Returns the path of a hidden file beside `program`.
fn sibling(program: &Path, suffix: &str) -> PathBuf {
    let name = program.file_name().unwrap_or_default();
    program.with_file_name(format!(".{}.{suffix}", name.display()))
}
