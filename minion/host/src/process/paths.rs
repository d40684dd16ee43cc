//! Checks the paths that are passed to a program for links by which another user could redirect
//! them (see [`crate::paths`]).
//!
//! Every declared path is checked just before the program starts. Another user might still be able
//! to redirect the path after that check. In this case, a program that runs as the minion's user
//! gets `/proc/PID/fd/N` instead, which *pins* the path to the file that was checked.
//!
//! A program that runs as another user cannot open such a path. It gets the original path, and the
//! kernel limits it to that user's permissions.

use super::login::{Login, PATH};
use super::{Program, ProgramOutput};
use crate::FunctionError;
use crate::paths::{LastLink, ResolvedPath, Resolver, none_if_missing, pinned_path};
use rustix::fs::OFlags;
use std::fs::{File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The advice in the error about an executable that another user can change.
const RUN_AS_OWNER: &str = "It is unsafe to run such a file as root; set runas or user, or make \
                            the file and its directories writable only by root";

/// The way in which a program uses a path. It determines how the path is checked for unsafe links,
/// and whether it can be pinned, that is, replaced with a path under `/proc/PID/fd` that cannot be
/// redirected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// The program opens the file or directory and does not need its name, so it can be given a
    /// descriptor of the file (`/proc/PID/fd/N`) instead.
    Open,
    /// The program opens the file, and creates it if it is missing. If the program has to be given
    /// a descriptor instead of the name, an empty file is created first.
    Create,
    /// The program operates on the last component and does not follow a link there. It can be given
    /// a descriptor of the parent directory (`/proc/PID/fd/N/NAME`) instead.
    Entry,
    /// The program needs the real path, so the path's links are checked, but it is never replaced
    /// with a descriptor path.
    ByName,
    /// The program needs the real path, and also follows every link in the directory tree below it.
    Tree,
    /// The program runs code from the path. If the program runs as root, no other user may be able
    /// to change the path.
    Execute,
}

/// A path that a program is declared to use, and how the program uses it.
#[derive(Debug, Clone)]
pub struct PathUse {
    pub(super) path: PathBuf,
    pub(super) access: Access,
    /// The index of the command-line word that ends with the path, or `None` if the path is not on
    /// the command line.
    pub(super) word_index: Option<usize>,
}

/// A program's command line and working directory, after their paths were checked. Paths that
/// another user could redirect are replaced with `/proc/PID/fd/N`. This value owns those
/// descriptors, so it must outlive the program.
pub(super) struct CheckedPaths {
    /// The command line, in which paths that another user could redirect are replaced with
    /// `/proc/PID/fd/N`.
    pub(super) words: Vec<String>,
    /// The open working directory, if it is entered through a descriptor instead of by name.
    pub(super) directory: Option<File>,
    pins: Vec<Pin>,
}

/// A path under `/proc` that replaces a path from the job, with the descriptors that keep it valid.
struct Pin {
    /// The path under `/proc` that the program gets.
    alias: String,
    /// The path as the job gave it.
    original: String,
    _location: ResolvedPath<'static>,
    _file: Option<File>,
}

impl CheckedPaths {
    /// Checks the executable, the working directory and the declared paths of `program`. A path
    /// that another user could redirect is pinned: it is opened and replaced with `/proc/PID/fd/N`.
    ///
    /// Fails if a path cannot be resolved, has a malicious link, or is code that another user can
    /// change.
    pub(super) fn check(program: &Program, login: &Login) -> Result<Self, FunctionError> {
        let mut checked = Self { words: program.words.clone(), directory: None, pins: Vec::new() };

        // Paths can only be pinned for the minion's own user. For another user they are just
        // checked.
        let other_user = login.uid.filter(|uid| *uid != rustix::process::geteuid().as_raw());

        let path_error = |path: &Path, error: io::Error| {
            FunctionError::Failed(format!(
                "Cannot run {} with {}: {error}",
                program.name(),
                path.display()
            ))
        };

        if program.cwd.is_some() {
            let directory = match other_user {
                Some(uid) => check_for_user(uid, &login.dir, Access::Open)
                    .map(|()| open_for_user(&login.dir)),
                None => pin_directory(&login.dir),
            };
            checked.directory = directory.map_err(|error| path_error(&login.dir, error))?;
        }

        for path_use in &program.paths {
            let path = login.dir.join(&path_use.path);
            let result = match other_user {
                Some(uid) => check_for_user(uid, &path, path_use.access),
                None => checked.check_and_pin(&path, path_use, login.umask),
            };
            result.map_err(|error| path_error(&path, error))?;
        }

        // An executable outside the standard directories must not be writable by other users.
        if other_user.is_none() && is_outside_search_path(program.name()) {
            check_executable(&login.dir.join(program.name())).map_err(|error| {
                FunctionError::Failed(format!("Cannot run {}: {error}", program.name()))
            })?;
        }

        Ok(checked)
    }

    /// Replaces the `/proc/PID/fd/N` paths that the program was given with the job's original
    /// paths, in the program's output.
    pub(super) fn restore_names(mut self, mut output: ProgramOutput) -> ProgramOutput {
        // Replace the longest first, because `…/fd/1` is a prefix of `…/fd/12`.
        self.pins.sort_by_key(|pin| std::cmp::Reverse(pin.alias.len()));
        for pin in &self.pins {
            output.stdout = output.stdout.replace(&pin.alias, &pin.original);
            output.stderr = output.stderr.replace(&pin.alias, &pin.original);
        }
        output
    }

    /// Checks `path` for a program that runs as the minion's user. If another user could redirect
    /// the path, opens it and substitutes a `/proc` path on the command line.
    fn check_and_pin(&mut self, path: &Path, path_use: &PathUse, umask: u32) -> io::Result<()> {
        let resolver = Resolver::machine();

        // Only a path that is a word of the command line can be pinned. `Entry` means the directory
        // entry itself, so a final link is not followed. `ByName` and `Tree` need the original
        // name, so they are only checked.
        let (last_link, word_index) = match (path_use.access, path_use.word_index) {
            (Access::Open | Access::Create, Some(word_index)) => (LastLink::Follow, word_index),
            (Access::Entry, Some(word_index)) => (LastLink::Keep, word_index),
            (Access::Execute, _) => return check_executable(path),
            (Access::ByName | Access::Tree, _) | (_, None) => {
                return check(resolver, path, path_use.access);
            }
        };

        let examined = resolver.examine(path, last_link)?;
        if !examined.can_be_redirected {
            return Ok(());
        }

        // Pin the file itself, or only its directory for `Access::Entry`.
        let location = examined.location.ok_or_else(not_found)?;
        let file = match (path_use.access, none_if_missing(location.handle())?) {
            (Access::Entry, _) => None,
            (Access::Create, None) => Some(create(&location, umask)?),
            (_, handle) => Some(reject_symlink(handle.ok_or_else(not_found)?)?),
        };

        // Replace the path at the end of its word, and retain a prefix such as `--file=`.
        let alias =
            file.as_ref().map_or_else(|| location.pinned_path(), pinned_path).display().to_string();
        let original = path_use.path.display().to_string();
        let prefix = self.words[word_index].strip_suffix(&original).unwrap_or_default();
        self.words[word_index] = format!("{prefix}{alias}");
        self.pins.push(Pin { alias, original, _location: location, _file: file });
        Ok(())
    }
}

/// Fails if a program with this kind of `access` to `path` would follow another user's link to a
/// file that this user does not own.
fn check(resolver: Resolver<'_>, path: &Path, access: Access) -> io::Result<()> {
    match access {
        Access::Open | Access::Create | Access::ByName | Access::Execute => {
            resolver.follow(path).map(drop)
        }
        Access::Entry => resolver.follow(path.parent().unwrap_or(path)).map(drop),
        Access::Tree => resolver.check_tree(path),
    }
}

/// Checks `path` for a program that runs as user `uid`. That user's own links are allowed, because
/// they give the program no additional access.
fn check_for_user(uid: u32, path: &Path, access: Access) -> io::Result<()> {
    match check(Resolver::machine().trusting(Some(uid)), path, access) {
        // On NFS and FUSE, a user may be able to reach files that root cannot.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        other => other,
    }
}

/// Checks that root may run `program`, which is an absolute path. As for commands, the standard
/// directories are trusted. The message of the error ends in `remedy`.
///
/// Fails if this process runs as root and another user can replace the program.
pub fn check_program(program: &str, remedy: &str) -> io::Result<()> {
    if !is_outside_search_path(program) {
        return Ok(());
    }
    Resolver::machine().require_private(Path::new(program), remedy)
}

fn check_executable(path: &Path) -> io::Result<()> {
    Resolver::machine().require_private(path, RUN_AS_OWNER)
}

/// Returns whether `program` is a path into a directory that is not in the standard search path. A
/// bare name is not.
fn is_outside_search_path(program: &str) -> bool {
    program
        .rsplit_once('/')
        .is_some_and(|(directory, _)| PATH.split(':').all(|searched| searched != directory))
}

/// Opens the working directory at `path` if another user could redirect that path. Returns `None`
/// if the path is safe to use by name.
fn pin_directory(path: &Path) -> io::Result<Option<File>> {
    let examined = Resolver::machine().examine(path, LastLink::Follow)?;
    if !examined.can_be_redirected {
        return Ok(None);
    }
    examined.location.ok_or_else(not_found)?.open(OFlags::PATH | OFlags::DIRECTORY).map(Some)
}

/// Opens the working directory of a program that runs as another user. As in Salt, the program can
/// then start below a directory that only root may enter.
///
/// Returns `None` if another user could redirect `path`, or if the minion cannot enter it. The
/// program's user then enters the directory by name, with that user's own permissions.
fn open_for_user(path: &Path) -> Option<File> {
    let examined = Resolver::machine().examine(path, LastLink::Follow).ok()?;
    if examined.can_be_redirected {
        return None;
    }

    // Opening with `O_PATH` needs no permission on the directory itself, but looking up `.` does.
    // Root may lack it on NFS.
    let directory = examined.location?.open(OFlags::PATH | OFlags::DIRECTORY).ok()?;
    pinned_path(&directory).join(".").is_dir().then_some(directory)
}

fn create(location: &ResolvedPath<'_>, umask: u32) -> io::Result<File> {
    let file = location.open(OFlags::RDONLY | OFlags::CREATE | OFlags::EXCL)?;
    file.set_permissions(Permissions::from_mode(0o666 & !umask))?;
    Ok(file)
}

/// Returns `handle`, or fails if a symbolic link has replaced the file since the path was resolved.
fn reject_symlink(handle: File) -> io::Result<File> {
    if handle.metadata()?.is_symlink() { Err(rustix::io::Errno::LOOP.into()) } else { Ok(handle) }
}

fn not_found() -> io::Error {
    rustix::io::Errno::NOENT.into()
}
