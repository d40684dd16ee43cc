//! Resolves a path one component at a time through file descriptors, and rejects unsafe symbolic
//! links.
//!
//! A *user link* is a link that an untrusted user controls. The link rule allows it only if that
//! user owns its target.

use super::{
    HANDLE_FLAGS, LastLink, ResolvedPath, Resolver, UnsafePathError, is_sticky_directory,
    is_writable_by_others,
};
use rustix::fs::{FsWord, Mode, OFlags, PROC_SUPER_MAGIC, openat};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

/// The maximum number of symbolic links followed in one path. Linux has the same limit.
const LINKS_MAX: usize = 40;

/// The file system type that statfs(2) reports for sysfs.
const SYSFS_MAGIC: FsWord = 0x6265_6572;

/// The state of resolving one path, component by component.
pub(super) struct Walk<'a> {
    resolver: Resolver<'a>,
    root: Step,
    /// The existing path components resolved so far, below the root. `..` pops the last one instead
    /// of being looked up in the kernel.
    steps: Vec<Step>,
    /// The trailing components of the path that do not exist.
    missing: Vec<OsString>,
    links_followed: usize,
    /// Whether to reject an untrusted user's symbolic link to a file that this user does not own.
    checks_links: bool,
    /// Whether the walk is resolving the target of a link that an untrusted user controls. Such a
    /// link is only checked once its whole target is resolved.
    is_inside_user_link: bool,
    /// The path of the first link followed that an untrusted user controls.
    first_user_link: Option<PathBuf>,
    /// The first directory on the path in which another user can replace the next component, and
    /// that user's UID if the user owns the directory.
    exposed: Option<(PathBuf, Option<u32>)>,
}

/// One existing component of a path, with an `O_PATH` descriptor of its file.
struct Step {
    name: OsString,
    handle: File,
    metadata: Metadata,
    /// The untrusted user's link that led to this component, if any. A later `..` must not leave
    /// the files that this user owns.
    reached_by: Option<UserLink>,
}

/// A symbolic link that at least one untrusted user controls, by owning the link or its directory.
struct UserLink {
    path: PathBuf,
    target: PathBuf,
    /// The owner of the link, if that user is not trusted.
    owner: Option<u32>,
    /// The owner of the link's directory, if that user is not trusted.
    directory_owner: Option<u32>,
}

impl Step {
    fn new(name: &OsStr, handle: File) -> io::Result<Self> {
        Ok(Self { name: name.into(), metadata: handle.metadata()?, handle, reached_by: None })
    }
}

impl<'a> Walk<'a> {
    /// Resolves `path`. Fails if an untrusted user's symbolic link in it leads to a file that this
    /// user does not own.
    pub(super) fn resolve(resolver: Resolver<'a>, path: &Path, last: LastLink) -> io::Result<Self> {
        let mut walk = Self::at_root(resolver)?;
        walk.descend(path, last)?;
        Ok(walk)
    }

    /// Resolves `path`, following all symbolic links, regardless of their owner.
    pub(super) fn resolve_unchecked(resolver: Resolver<'a>, path: &Path) -> io::Result<Self> {
        let mut walk = Self { checks_links: false, ..Self::at_root(resolver)? };
        walk.descend(path, LastLink::Follow)?;
        Ok(walk)
    }

    /// Returns the absolute path that the walk has reached.
    pub(super) fn path(&self) -> PathBuf {
        let mut path = PathBuf::from("/");
        path.extend(self.steps.iter().map(|step| &step.name).chain(&self.missing));
        path
    }

    /// Returns whether another user can replace a component of the path.
    pub(super) fn can_be_redirected(&self) -> bool {
        self.exposed.is_some()
    }

    /// Describes who else can change the resolved file or a directory on its path, as in "user ada
    /// can change /srv/app". Returns `None` if no other user can.
    pub(super) fn describe_exposure(mut self) -> Option<String> {
        if self.missing.is_empty() {
            self.note_exposure(true);
        }
        let (path, owner) = self.exposed?;
        let who =
            owner.map_or_else(|| "other users".into(), |uid| self.resolver.describe_user(uid));
        Some(format!("{who} can change {path:?}"))
    }

    /// Returns a descriptor of the resolved file. Fails if the file does not exist.
    pub(super) fn into_handle(mut self) -> io::Result<File> {
        if !self.missing.is_empty() {
            return Err(Errno::NOENT.into());
        }
        Ok(self.steps.pop().unwrap_or(self.root).handle)
    }

    /// Returns the open parent directory and the last component of the resolved path. Fails if the
    /// parent directory does not exist.
    pub(super) fn into_resolved_path(mut self) -> io::Result<ResolvedPath<'a>> {
        let path = self.path();
        let name = match self.missing.pop() {
            Some(_) if !self.current().metadata.is_dir() => return Err(Errno::NOTDIR.into()),
            Some(name) => name,
            None => self.steps.pop().map_or_else(|| ".".into(), |step| step.name),
        };
        Ok(ResolvedPath::new(self.resolver, self.into_handle()?, name, path))
    }

    fn at_root(resolver: Resolver<'a>) -> io::Result<Self> {
        let root = rustix::fs::open(
            resolver.root,
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )?;

        Ok(Self {
            resolver,
            root: Step::new(OsStr::new("/"), root.into())?,
            steps: Vec::new(),
            missing: Vec::new(),
            links_followed: 0,
            checks_links: true,
            is_inside_user_link: false,
            first_user_link: None,
            exposed: None,
        })
    }

    fn current(&self) -> &Step {
        self.steps.last().unwrap_or(&self.root)
    }

    /// Resolves each component of `path`, continuing from the walk's current position.
    fn descend(&mut self, path: &Path, last: LastLink) -> io::Result<()> {
        let mut components = path.components().peekable();
        while let Some(component) = components.next() {
            match component {
                Component::RootDir => self.steps.clear(),
                Component::CurDir | Component::Prefix(_) => {}
                Component::ParentDir => self.ascend()?,
                Component::Normal(name) => {
                    self.enter(name, components.peek().is_none().then_some(last))?
                }
            }
        }
        Ok(())
    }

    /// Handles a `..` component. If an untrusted user's link led to the current directory, that
    /// user must own the parent too.
    fn ascend(&mut self) -> io::Result<()> {
        if self.missing.pop().is_some() {
            return Ok(());
        }
        match self.steps.pop().and_then(|step| step.reached_by) {
            Some(link) if !self.is_inside_user_link => self.check_link_target(link),
            Some(_) | None => Ok(()),
        }
    }

    /// Moves to `name` in the current directory, and follows it if it is a symbolic link. If `name`
    /// ends the path, `last` says whether to follow such a link. `last` is `None` if more
    /// components follow.
    fn enter(&mut self, name: &OsStr, last: Option<LastLink>) -> io::Result<()> {
        if !self.missing.is_empty() {
            self.missing.push(name.into());
            return Ok(());
        }

        let step = self.look_up(name)?;
        let is_entry_trusted =
            step.as_ref().is_some_and(|step| self.untrusted_owner(&step.metadata).is_none());
        self.note_exposure(is_entry_trusted);

        match step {
            None => self.missing.push(name.into()),
            Some(link) if link.metadata.is_symlink() && last != Some(LastLink::Keep) => {
                self.follow(&link, last.is_some())?;
            }
            Some(step) => self.steps.push(step),
        }

        Ok(())
    }

    /// Opens `name` in the current directory without following a link. Returns `None` if it does
    /// not exist.
    fn look_up(&self, name: &OsStr) -> io::Result<Option<Step>> {
        // Try `O_DIRECTORY` first, because only such a lookup triggers an automount.
        let directory = &self.current().handle;
        let handle = match openat(directory, name, HANDLE_FLAGS | OFlags::DIRECTORY, Mode::empty())
        {
            Err(Errno::NOTDIR) => openat(directory, name, HANDLE_FLAGS, Mode::empty()),
            other => other,
        };
        match handle {
            Ok(handle) => Step::new(name, handle.into()).map(Some),
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Follows the symbolic `link` in the current directory. `is_last` is whether the link is the
    /// last component of the path.
    ///
    /// Fails if an untrusted user controls the link and does not own its target, or if the path has
    /// too many links.
    fn follow(&mut self, link: &Step, is_last: bool) -> io::Result<()> {
        self.links_followed += 1;
        if self.links_followed > LINKS_MAX {
            return Err(Errno::LOOP.into());
        }

        // Read the target through the descriptor, so that it belongs to the same link whose owner
        // is checked.
        let target = rustix::fs::readlinkat(&link.handle, "", Vec::new())?;
        let target = PathBuf::from(OsString::from_vec(target.into_bytes()));

        // A "user link" is a link that an untrusted user controls. This is `None` for any other
        // link.
        let user_link = self.as_user_link(link, &target);

        self.refuse_proc_behind_user_link(link)?;
        if self.first_user_link.is_none() {
            self.first_user_link = user_link.as_ref().map(|link| link.path.clone());
        }

        // Resolve the target. While inside a user's link, `..` is not checked step by step.
        let was_inside = self.is_inside_user_link;
        self.is_inside_user_link |= user_link.is_some();

        if !is_last && self.is_in_proc() {
            // A link such as /proc/1/root leads into another mount namespace, where only the kernel
            // can follow it.
            let handle = openat(
                &self.current().handle,
                &link.name,
                OFlags::PATH | OFlags::CLOEXEC,
                Mode::empty(),
            )?;
            self.steps.push(Step::new(&link.name, handle.into())?);
        } else {
            self.descend(&target, LastLink::Follow)?;
        }

        self.is_inside_user_link = was_inside;

        // Now that the target is known, check that the users who control the link own it.
        user_link.map_or(Ok(()), |link| self.check_link_target(link))
    }

    /// Fails if `link` is in `/proc` and the walk has already followed a link that an untrusted
    /// user controls.
    ///
    /// `/proc/PID/cwd` can lead into that user's mount namespace, where any of root's files may be
    /// mounted inside the user's directory.
    fn refuse_proc_behind_user_link(&self, link: &Step) -> io::Result<()> {
        match &self.first_user_link {
            Some(first) if self.is_on_file_system(PROC_SUPER_MAGIC) => {
                Err(UnsafePathError::error(format!(
                    "{first:?} is a symbolic link that another user controls, and it is unsafe to \
                     follow it through the /proc link {:?}. Remove the link, or use the path of \
                     its target",
                    self.path().join(&link.name),
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns `link` together with the untrusted users who control it. Returns `None` if the link
    /// needs no check and may lead anywhere.
    fn as_user_link(&self, link: &Step, target: &Path) -> Option<UserLink> {
        let owner = self.untrusted_owner(&link.metadata);
        let directory_owner = self.untrusted_owner(&self.current().metadata);
        if !self.checks_links || owner.or(directory_owner).is_none() {
            return None;
        }

        // Trust the kernel's own links (`/proc/self` and all of `/sys`). In a user namespace, they
        // appear to belong to the overflow user.
        if self.is_on_file_system(SYSFS_MAGIC)
            || (self.steps.len() == 1 && self.is_on_file_system(PROC_SUPER_MAGIC))
        {
            return None;
        }

        Some(UserLink {
            path: self.path().join(&link.name),
            target: target.into(),
            owner,
            directory_owner,
        })
    }

    /// Checks that each user who controls `link` owns the file that the walk has reached. Records
    /// the link, so that a later `..` can be checked against it too.
    fn check_link_target(&mut self, link: UserLink) -> io::Result<()> {
        let target_owner = self.current().metadata.uid();
        for (controller, relation) in
            [(link.owner, "that belongs to"), (link.directory_owner, "in a directory owned by")]
        {
            if let Some(uid) = controller.filter(|uid| *uid != target_owner) {
                return Err(UnsafePathError::error(format!(
                    "{:?} is a symbolic link to {:?} {relation} {}, who does not own the target. \
                     Remove the link, or use the path of its target",
                    link.path,
                    link.target,
                    self.resolver.describe_user(uid),
                )));
            }
        }

        if let Some(step) = self.steps.last_mut() {
            step.reached_by = Some(link);
        }

        Ok(())
    }

    /// Records the file or directory that the walk has reached in `exposed` if another user can
    /// change it. Only the first such path is recorded.
    ///
    /// `is_entry_trusted` is whether the next component belongs to a trusted user. Such an entry is
    /// safe in a sticky directory.
    fn note_exposure(&mut self, is_entry_trusted: bool) {
        if self.exposed.is_some() {
            return;
        }

        let metadata = &self.current().metadata;
        let owner = self.untrusted_owner(metadata);
        let is_shared =
            is_writable_by_others(metadata) && !(is_sticky_directory(metadata) && is_entry_trusted);
        if owner.is_some() || is_shared {
            self.exposed = Some((self.path(), owner));
        }
    }

    /// Returns the UID of a file's owner, or `None` if the owner is trusted. The owner of `/` is
    /// always trusted, because a user namespace may show the real root user under another UID.
    fn untrusted_owner(&self, metadata: &Metadata) -> Option<u32> {
        Some(metadata.uid())
            .filter(|uid| *uid != self.root.metadata.uid() && !self.resolver.trusts(*uid))
    }

    /// Returns whether the walk is inside the machine's real `/proc`.
    fn is_in_proc(&self) -> bool {
        self.steps.first().is_some_and(|step| step.name == "proc")
            && self.resolver.root == Path::new("/")
            && self.is_on_file_system(PROC_SUPER_MAGIC)
    }

    /// Returns whether the walk has reached a file system of the given statfs(2) type.
    fn is_on_file_system(&self, file_system: FsWord) -> bool {
        rustix::fs::fstatfs(&self.current().handle).is_ok_and(|stat| stat.f_type == file_system)
    }
}
