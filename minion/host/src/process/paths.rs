//! Applies the rule of [`crate::paths`] to the paths that a program is given.
//!
//! Every declared path is checked just before the program starts. If another user could redirect it
//! afterwards, and the program runs as the minion's user, the program gets `/proc/PID/fd/N`
//! instead: the path is *pinned* to the file that was checked. A program that runs as another user
//! cannot open such a path. It gets the name, and the kernel limits it to that user's permissions.

use super::login::{Login, PATH};
use super::{Program, Ran};
use crate::FunctionError;
use crate::paths::{LastLink, Place, Resolver, pinned_path, present};
use rustix::fs::OFlags;
use std::fs::{File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const RUN_AS_OWNER: &str =
    "Root does not run such a file: set runas or user, or make root its only writer";

/// How a program uses a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// It opens the file or directory, and does not care about its name. The file itself is pinned.
    Open,
    /// As `Open`, but it creates the file if there is none. For pinning, an empty file is created
    /// first.
    Create,
    /// It works on the last name and follows no link there. The directory is pinned.
    Entry,
    /// It needs the real name, so the path can only be checked.
    ByName,
    /// As `ByName`, and it follows every link in the tree below.
    Tree,
    /// It runs code from there. For a program of root, no other user may be able to change the
    /// path.
    Execute,
}

/// A path that a program was declared to use.
#[derive(Debug, Clone)]
pub struct PathUse {
    pub(super) path: PathBuf,
    pub(super) access: Access,
    /// The index of the word that ends with the path, if one does.
    pub(super) word: Option<usize>,
}

/// The checked command line and working directory of a program. It has to live until the program
/// has ended.
pub(super) struct CheckedPaths {
    pub(super) words: Vec<String>,
    /// The working directory, if it is pinned.
    pub(super) directory: Option<File>,
    pins: Vec<Pin>,
}

/// A path in `/proc` that stands for one that the job named.
struct Pin {
    alias: String,
    original: String,
    _place: Place<'static>,
    _file: Option<File>,
}

impl CheckedPaths {
    /// Checks the executable, the working directory and the declared paths of `program`.
    pub(super) fn of(program: &Program, login: &Login) -> Result<Self, FunctionError> {
        let mut checked = Self { words: program.words.clone(), directory: None, pins: Vec::new() };
        let other_user = login.uid.filter(|uid| *uid != rustix::process::geteuid().as_raw());

        let refused = |path: &Path, error: io::Error| {
            FunctionError::Failed(format!(
                "Cannot run {} with {}: {error}",
                program.name(),
                path.display()
            ))
        };

        if program.cwd.is_some() {
            let directory = match other_user {
                Some(uid) => check_for(uid, &login.dir, Access::Open).map(|()| None),
                None => pin_directory(&login.dir),
            };
            checked.directory = directory.map_err(|error| refused(&login.dir, error))?;
        }

        for used in &program.paths {
            let path = login.dir.join(&used.path);
            let result = match other_user {
                Some(uid) => check_for(uid, &path, used.access),
                None => checked.check_and_pin(&path, used, login.umask),
            };
            result.map_err(|error| refused(&path, error))?;
        }

        if other_user.is_none() && is_outside_search_path(program.name()) {
            check_executable(&login.dir.join(program.name())).map_err(|error| {
                FunctionError::Failed(format!("Cannot run {}: {error}", program.name()))
            })?;
        }

        Ok(checked)
    }

    /// Puts the names that the job gave back into the output of the program.
    pub(super) fn restore_names(mut self, mut ran: Ran) -> Ran {
        // The longest comes first, because `…/fd/1` is a prefix of `…/fd/12`.
        self.pins.sort_by_key(|pin| std::cmp::Reverse(pin.alias.len()));
        for pin in &self.pins {
            ran.stdout = ran.stdout.replace(&pin.alias, &pin.original);
            ran.stderr = ran.stderr.replace(&pin.alias, &pin.original);
        }
        ran
    }

    fn check_and_pin(&mut self, path: &Path, used: &PathUse, umask: u32) -> io::Result<()> {
        let resolver = Resolver::machine();
        let (last, word) = match (used.access, used.word) {
            (Access::Open | Access::Create, Some(word)) => (LastLink::Follow, word),
            (Access::Entry, Some(word)) => (LastLink::Keep, word),
            (Access::Execute, _) => return check_executable(path),
            (Access::ByName | Access::Tree, _) | (_, None) => {
                return check(resolver, path, used.access);
            }
        };

        let examined = resolver.examine(path, last)?;
        if !examined.can_be_redirected {
            return Ok(());
        }

        let place = examined.place.ok_or_else(not_found)?;
        let file = match (used.access, present(place.handle())?) {
            (Access::Entry, _) => None,
            (Access::Create, None) => Some(create(&place, umask)?),
            (_, handle) => Some(not_a_link(handle.ok_or_else(not_found)?)?),
        };

        let alias =
            file.as_ref().map_or_else(|| place.pinned_path(), pinned_path).display().to_string();
        let original = used.path.display().to_string();
        let prefix = self.words[word].strip_suffix(&original).unwrap_or_default();
        self.words[word] = format!("{prefix}{alias}");
        self.pins.push(Pin { alias, original, _place: place, _file: file });
        Ok(())
    }
}

fn check(resolver: Resolver<'_>, path: &Path, access: Access) -> io::Result<()> {
    match access {
        Access::Open | Access::Create | Access::ByName | Access::Execute => {
            resolver.follow(path).map(drop)
        }
        Access::Entry => resolver.follow(path.parent().unwrap_or(path)).map(drop),
        Access::Tree => resolver.check_tree(path),
    }
}

/// Checks a path for a program that runs as the user `uid`, whose own links therefore give it
/// nothing.
fn check_for(uid: u32, path: &Path, access: Access) -> io::Result<()> {
    match check(Resolver::machine().trusting(Some(uid)), path, access) {
        // On NFS and FUSE, a user may reach what root cannot.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        other => other,
    }
}

fn check_executable(path: &Path) -> io::Result<()> {
    Resolver::machine().require_private(path, RUN_AS_OWNER)
}

/// Returns whether `program` is a path into a directory other than those from which every command
/// is taken anyway.
fn is_outside_search_path(program: &str) -> bool {
    program
        .rsplit_once('/')
        .is_some_and(|(directory, _)| PATH.split(':').all(|searched| searched != directory))
}

/// Opens a working directory if another user could redirect its path.
fn pin_directory(path: &Path) -> io::Result<Option<File>> {
    let examined = Resolver::machine().examine(path, LastLink::Follow)?;
    if !examined.can_be_redirected {
        return Ok(None);
    }
    examined.place.ok_or_else(not_found)?.open(OFlags::PATH | OFlags::DIRECTORY).map(Some)
}

fn create(place: &Place<'_>, umask: u32) -> io::Result<File> {
    let file = place.open(OFlags::RDONLY | OFlags::CREATE | OFlags::EXCL)?;
    file.set_permissions(Permissions::from_mode(0o666 & !umask))?;
    Ok(file)
}

/// Fails if a link has taken the place of the file since the path was resolved.
fn not_a_link(handle: File) -> io::Result<File> {
    if handle.metadata()?.is_symlink() { Err(rustix::io::Errno::LOOP.into()) } else { Ok(handle) }
}

fn not_found() -> io::Error {
    rustix::io::Errno::NOENT.into()
}
