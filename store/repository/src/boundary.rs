//! Restricts where symlinks may lead when a directory of the host is read as a file tree.
//!
//! The process that reads a tree can usually read more than the tree's author, who can put a link
//! anywhere in it. So **a link may lead only into directories that the operator has named**. These
//! are the directories of the tree, and the link targets that an option or a setting adds. `.git`
//! and ignored paths do not count as named.
//!
//! A named path may itself pass through links, and a commit can change those too. Inside a git
//! checkout or another named directory, such a link must stay within that directory. Elsewhere, a
//! link that root or the reading user owns may lead anywhere, and any other link must stay below
//! the directory that contains it.
//!
//! **Invariant.** A path is first resolved to its real path and checked. That real path is then
//! opened component by component without following links. A link that is swapped in meanwhile
//! therefore makes the read fail instead of redirecting it.

use rustix::fs::{Dir, Mode, OFlags};
use saltern_wire::files::Modes;
use saltern_wire::target::Glob;
use std::cell::OnceCell;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

/// The maximum number of symlinks that are followed in one path, as on Linux.
pub(crate) const LINKS_MAX: usize = 40;

/// The locations outside a directory to which its symlinks may lead.
#[derive(Debug, Clone, Default)]
pub struct LinkPolicy {
    /// All directories that make up the same file tree. Symlinks may lead from one to another.
    pub roots: Vec<PathBuf>,
    /// Further files and directories that the operator has allowed.
    pub targets: Vec<PathBuf>,
    /// The option or setting that adds to `targets`, for error messages.
    pub option: &'static str,
}

/// A directory or file that the operator has named. Paths are opened through it so that symlinks
/// cannot escape to locations that are not allowed.
pub struct Boundary<'a> {
    root: PathBuf,
    links: &'a LinkPolicy,
    ignored: Vec<Glob>,
    /// The real paths of `links.roots`, resolved on first use because most trees never need them.
    real_roots: OnceCell<Vec<PathBuf>>,
    /// The real paths of `links.targets`, resolved on first use.
    real_targets: OnceCell<Vec<PathBuf>>,
}

impl<'a> Boundary<'a> {
    /// Creates the boundary around the path `named`. `ignored` lists globs of the paths that are
    /// left out of the tree.
    ///
    /// Fails with the operating system's error if `named` cannot be resolved, or with the kind
    /// `Other` if a symlink on the way leads to a location that is not allowed.
    pub fn new(named: &Path, links: &'a LinkPolicy, ignored: &[String]) -> io::Result<Self> {
        let mut boundary = Self {
            root: PathBuf::new(),
            links,
            ignored: ignored.iter().map(|glob| Glob::new(glob)).collect(),
            real_roots: OnceCell::new(),
            real_targets: OnceCell::new(),
        };

        boundary.root =
            NamedPathResolver::resolve(named, links, &|real| boundary.is_in_target(real))?;
        Ok(boundary)
    }

    /// Returns the real path of `path`, which is relative to the boundary's root. The empty path is
    /// the root itself.
    ///
    /// Fails with the operating system's error, such as `NotFound` for a dangling link, or with the
    /// kind `Other` if a symlink leads to a location that is not allowed.
    pub fn resolve(&self, path: impl AsRef<Path>) -> io::Result<PathBuf> {
        let path = path.as_ref();
        let direct: PathBuf = self.root.join(path).components().collect();
        let real = direct.canonicalize()?;

        let has_no_link = real == direct && real.starts_with(&self.root);
        if has_no_link || self.allows(&real) {
            Ok(real)
        } else {
            Err(link_outside_error(path, &real, self.links))
        }
    }

    /// Opens the file or directory at `path`, which is relative to the boundary's root, for
    /// reading. A pipe is opened without waiting for a writer.
    ///
    /// Fails with the operating system's error, or if a symlink leads to a location that is not
    /// allowed or was swapped in meanwhile.
    pub fn open(&self, path: impl AsRef<Path>) -> io::Result<File> {
        open_real(&self.resolve(path)?)
    }

    /// Returns the names in the directory at `path`, which is relative to the boundary's root,
    /// unsorted.
    ///
    /// Fails if the directory cannot be read, or if a symlink leads to a location that is not
    /// allowed.
    pub fn names(&self, path: impl AsRef<Path>) -> io::Result<Vec<OsString>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.open(path)?)? {
            let name = OsString::from_vec(entry?.file_name().to_bytes().to_vec());
            if name != "." && name != ".." {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Returns the target of the symlink at `path`, which is relative to the boundary's root, if
    /// `keep_symlinks` should reproduce it as a link. Returns `None` for anything else.
    ///
    /// As in Salt's `roots` backend, a link that leads out of the root is not reproduced, and its
    /// target's content is copied instead. Salt resolves a target that begins with `..` from the
    /// link itself instead of from its directory, so such a link may lead one level further.
    ///
    /// A broken link has no content to copy, so it is reproduced wherever it leads.
    pub fn kept_link(&self, path: impl AsRef<Path>) -> Option<String> {
        let link = self.root.join(path);
        let target = fs::read_link(&link).ok()?;
        let target = Modes::link_target(target.as_os_str().as_encoded_bytes())?;
        let start = if target.starts_with("..") { link.as_path() } else { link.parent()? };

        let mut destination = PathBuf::new();
        for component in start.join(target).components() {
            if component == Component::ParentDir {
                destination.pop();
            } else {
                destination.push(component);
            }
        }

        // The destination of a broken link has no real path.
        let real = destination.canonicalize().unwrap_or(destination);
        let is_broken = matches!(link.try_exists(), Ok(false));
        (is_broken || real.starts_with(&self.root)).then(|| target.to_owned())
    }

    /// Returns whether `path`, which is relative to the boundary's root, matches an ignored glob.
    pub(crate) fn ignores(&self, path: &str) -> bool {
        self.ignored.iter().any(|glob| glob.matches(path))
    }

    /// Returns whether `path`, or a directory above it, is ignored. It is relative to the root.
    pub fn hides(&self, path: &Path) -> bool {
        let mut paths = path.ancestors().filter(|path| !path.as_os_str().is_empty());
        paths.any(|path| self.ignores(&path.to_string_lossy()))
    }

    /// Returns whether a symlink may lead to the real path `real`. It must lie in one of the tree's
    /// directories (neither ignored nor in `.git`), or in a location that the operator has allowed.
    fn allows(&self, real: &Path) -> bool {
        let is_published = |root: &PathBuf| {
            let Ok(inside) = real.strip_prefix(root) else { return false };
            !has_git(inside) && !self.hides(inside)
        };
        let real_roots = || self.resolve_all(&self.links.roots, &|real| self.is_in_target(real));

        is_published(&self.root)
            || self.real_roots.get_or_init(real_roots).iter().any(is_published)
            || self.is_in_target(real)
    }

    /// Returns whether the real path `real` lies in a link target that the operator has allowed,
    /// and not in a `.git` there.
    fn is_in_target(&self, real: &Path) -> bool {
        let targets =
            self.real_targets.get_or_init(|| self.resolve_all(&self.links.targets, &|_| false));
        targets.iter().any(|target| real.strip_prefix(target).is_ok_and(|inside| !has_git(inside)))
    }

    /// Returns the real paths of `named`. Paths that do not exist or that pass through a forbidden
    /// symlink are left out, so that no link may lead there.
    fn resolve_all(&self, named: &[PathBuf], is_allowed: &dyn Fn(&Path) -> bool) -> Vec<PathBuf> {
        named
            .iter()
            .filter_map(|path| NamedPathResolver::resolve(path, self.links, is_allowed).ok())
            .collect()
    }
}

/// A resolver for a path that an operator has named. It checks each symlink on the way.
struct NamedPathResolver<'a> {
    links: &'a LinkPolicy,
    /// A predicate for the real paths to which any symlink may lead.
    is_allowed: &'a dyn Fn(&Path) -> bool,
    /// The number of symlinks followed so far.
    followed: usize,
}

impl<'a> NamedPathResolver<'a> {
    fn resolve(
        named: &Path,
        links: &'a LinkPolicy,
        is_allowed: &'a dyn Fn(&Path) -> bool,
    ) -> io::Result<PathBuf> {
        Self { links, is_allowed, followed: 0 }.walk(PathBuf::new(), &std::path::absolute(named)?)
    }

    /// Returns the real path of `path`, which is relative to the real path `real`.
    fn walk(&mut self, mut real: PathBuf, path: &Path) -> io::Result<PathBuf> {
        for component in path.components() {
            match component {
                Component::Prefix(_) | Component::RootDir => real = "/".into(),
                Component::CurDir => {}
                Component::ParentDir => _ = real.pop(),
                Component::Normal(name) => {
                    let next = real.join(name);
                    real = if fs::symlink_metadata(&next)?.is_symlink() {
                        self.follow(&real, &next)?
                    } else {
                        next
                    };
                }
            }
        }

        Ok(real)
    }

    /// Returns the real target of `link`, which lies in the directory `parent`. Fails if the link
    /// may not lead there.
    fn follow(&mut self, parent: &Path, link: &Path) -> io::Result<PathBuf> {
        self.followed += 1;
        if self.followed > LINKS_MAX {
            return Err(rustix::io::Errno::LOOP.into());
        }

        // Owner and target come from one descriptor, so that they belong to the same link.
        let opened = open_without_links(link, OFlags::PATH)?;
        let owner = opened.metadata()?.uid();
        let link_text = rustix::fs::readlinkat(&opened, "", Vec::new())?;
        let link_text = OsString::from_vec(link_text.into_bytes());
        let target = self.walk(parent.into(), Path::new(&link_text))?;

        if self.may_lead(parent, owner, &target) || (self.is_allowed)(&target) {
            Ok(target)
        } else {
            Err(link_outside_error(link, &target, self.links))
        }
    }

    /// Returns whether a symlink in the directory `parent`, owned by the user id `owner`, may lead
    /// to `target`.
    fn may_lead(&self, parent: &Path, owner: u32, target: &Path) -> bool {
        let stays_in =
            |directory: &Path| target.strip_prefix(directory).is_ok_and(|inside| !has_git(inside));

        // A link inside a named directory must stay inside it.
        let named = self
            .links
            .roots
            .iter()
            .chain(&self.links.targets)
            .filter_map(|path| path.canonicalize().ok());
        if !named.filter(|named| parent.starts_with(named)).all(|named| stays_in(&named)) {
            return false;
        }

        // A link in a git checkout must stay in the checkout. Elsewhere, links of root and of this
        // user are trusted.
        match parent.ancestors().find(|above| above.join(".git").exists()) {
            Some(checkout) => stays_in(checkout),
            None => owner == 0 || owner == rustix::process::geteuid().as_raw() || stays_in(parent),
        }
    }
}

/// Opens the already resolved path `real` for reading. Fails if any of its components has become a
/// symlink.
pub(crate) fn open_real(real: &Path) -> io::Result<File> {
    open_without_links(real, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY)
}

/// Opens `name` in `directory`, and does not follow it if it is a link.
pub(crate) fn open_in(directory: impl AsFd, name: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    Ok(rustix::fs::openat(
        directory,
        name,
        flags | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    )?)
}

/// Opens the absolute path `real` one component at a time, without following any symlink.
fn open_without_links(real: &Path, flags: OFlags) -> io::Result<File> {
    let parent_flags = OFlags::PATH | OFlags::DIRECTORY;
    let mut directory = open_in(rustix::fs::CWD, Path::new("/"), parent_flags)?;
    for name in real.parent().into_iter().flat_map(Path::iter).skip(1) {
        directory = open_in(&directory, Path::new(name), parent_flags)?;
    }

    let name = real.file_name().map_or(Path::new("."), Path::new);
    Ok(open_in(&directory, name, flags)?.into())
}

/// Returns whether `path` passes through a `.git` directory, which may contain the credentials of a
/// checkout.
fn has_git(path: &Path) -> bool {
    path.iter().any(|name| name.eq_ignore_ascii_case(".git"))
}

fn link_outside_error(path: &Path, target: &Path, links: &LinkPolicy) -> io::Error {
    io::Error::other(format!(
        "{} links to {}, which is outside the tree; remove the link, or allow its target with {}",
        path.display(),
        target.display(),
        links.option
    ))
}
