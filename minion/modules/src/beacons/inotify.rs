//! The beacon `inotify`, which reports changes of files and directories.
//!
//! The kernel queues the changes, and each check reads that queue. A watch belongs to an inode, so
//! each check also makes sure that the configured paths still lead to the watched inodes.
//!
//! To leave out what state runs do, the beacon also watches the file that a run locks. A run writes
//! to that file when it starts, and closes it when it ends. Both appear in the same queue as the
//! changes, so even a run that starts and ends between two checks is recognised.
//!
//! The kernel also queues events when the beacon itself lists a directory, and does not say which
//! process has caused an event. So the beacon reads the queue right after such a walk, and leaves
//! out the listings of those directories that it finds there.

use super::options::{Options, absolute_path, regex};
use super::{Monitor, ParseResult, Report};
use crate::host::cannot;
use crate::paths::LastLink;
use crate::python::Regex;
use crate::{FunctionError, HostMut};
use rustix::fs::inotify::{CreateFlags, ReadFlags, Reader, WatchFlags};
use rustix::fs::inotify::{add_watch, init, remove_watch};
use rustix::io::Errno;
use saltern_wire::target::Glob;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The number of the kernel's events after which the beacon stops reading, and handles them.
const READ_EVENTS_MAX: usize = 1000;

/// The maximum length of the path of a watched subdirectory, which is Linux's `PATH_MAX`. Each
/// watch stores its path, so nested directories take memory in the square of their depth.
const PATH_BYTES_MAX: usize = 4096;

/// The words of the option `mask`, with the kernel's flags.
const MASKS: [(&str, u32); 17] = [
    ("access", WatchFlags::ACCESS.bits()),
    ("attrib", WatchFlags::ATTRIB.bits()),
    ("close_nowrite", WatchFlags::CLOSE_NOWRITE.bits()),
    ("close_write", WatchFlags::CLOSE_WRITE.bits()),
    ("create", WatchFlags::CREATE.bits()),
    ("delete", WatchFlags::DELETE.bits()),
    ("delete_self", WatchFlags::DELETE_SELF.bits()),
    ("excl_unlink", WatchFlags::EXCL_UNLINK.bits()),
    ("ignored", ReadFlags::IGNORED.bits()),
    ("modify", WatchFlags::MODIFY.bits()),
    ("move_self", WatchFlags::MOVE_SELF.bits()),
    ("moved_from", WatchFlags::MOVED_FROM.bits()),
    ("moved_to", WatchFlags::MOVED_TO.bits()),
    ("oneshot", WatchFlags::ONESHOT.bits()),
    ("onlydir", WatchFlags::ONLYDIR.bits()),
    ("open", WatchFlags::OPEN.bits()),
    ("unmount", ReadFlags::UNMOUNT.bits()),
];

/// The events that are reported whatever the mask says, as in Salt. Both end a watch.
const ALWAYS_REPORTED: ReadFlags = ReadFlags::IGNORED.union(ReadFlags::UNMOUNT);

/// The events that the listing of a directory causes.
const LISTING: ReadFlags = ReadFlags::OPEN.union(ReadFlags::ACCESS).union(ReadFlags::CLOSE_NOWRITE);

/// The beacon `inotify`.
#[derive(Default)]
struct Inotify {
    roots: Vec<Root>,
    /// Whether a check reports equal events only once.
    coalesces: bool,
    /// The kernel's queue, which the first check creates.
    queue: Option<OwnedFd>,
    /// The watched files and directories, by watch descriptor.
    watches: BTreeMap<i32, Watch>,
    /// The directories that the beacon has listed since the queue was last empty. They are recorded
    /// only if a mask asks for the events of a listing.
    listed: BTreeSet<PathBuf>,
    /// The file that state runs lock, if their changes are left out.
    run_lock: Option<PathBuf>,
    /// The watch descriptor of `run_lock`.
    run_lock_watch: Option<i32>,
    /// Whether a state run was in progress at the last event that was read.
    is_in_state_run: bool,
}

/// One configured path, with its options.
struct Root {
    path: PathBuf,
    /// The kernel's flags for the words of the option `mask`.
    mask: u32,
    /// Whether the existing subdirectories are watched.
    recurses: bool,
    /// Whether new subdirectories are watched (`auto_add`).
    adds_directories: bool,
    exclusions: Vec<Exclusion>,
    /// The watch descriptor of the path, and the device and inode that it belongs to.
    watched: Option<(i32, (u64, u64))>,
    /// The reason why a subdirectory is not watched, if there is one.
    problem: Option<String>,
}

/// One item of the option `exclude`.
enum Exclusion {
    Prefix(String),
    Glob(String),
    Regex(Regex),
}

/// One watched file or directory.
struct Watch {
    /// The index of the configured path that it belongs to.
    root: usize,
    path: PathBuf,
    /// Whether the beacon has ended the watch, because the path leads to another file by now.
    is_replaced: bool,
}

/// One event from the kernel's queue.
struct KernelEvent {
    /// The descriptor of the watch that has seen the event.
    descriptor: i32,
    flags: ReadFlags,
    /// The entry of the watched directory that the event is about, if any.
    name: Option<OsString>,
}

pub(super) fn parse(options: &mut Options) -> ParseResult {
    let files: Map = options.require("files", "a mapping from paths to their options")?;
    let coalesces = options.flag("coalesce", false)?;
    options.take_implied_on_change_only()?;

    let roots = files.iter().map(|(path, value)| Root::parse(path, value));
    let roots = roots.collect::<Result<Vec<Root>, String>>()?;
    Ok(Some(Box::new(Inotify { roots, coalesces, ..Inotify::default() })))
}

impl Root {
    fn parse(path: &str, value: &Value) -> Result<Self, String> {
        let mut options = Options::of_item("files", path, value)?;

        let words: Option<Vec<String>> = options.take("mask", "a list such as [modify, delete]")?;
        let default_words = || ["create", "delete", "modify"].map(String::from).to_vec();
        let mut mask = 0;
        for word in words.unwrap_or_else(default_words) {
            let Some((_, flag)) = MASKS.iter().find(|(name, _)| *name == word) else {
                let names = MASKS.map(|(name, _)| name).join(", ");
                return Err(format!("the mask of {path} has the unknown word {word}; use {names}"));
            };
            mask |= flag;
        }

        let excluded: Vec<Value> = options.take("exclude", "a list of paths")?.unwrap_or_default();
        let root = Self {
            path: absolute_path(path)?,
            mask,
            recurses: options.flag("recurse", false)?,
            adds_directories: options.flag("auto_add", false)?,
            exclusions: excluded.iter().map(Exclusion::parse).collect::<Result<_, _>>()?,
            watched: None,
            problem: None,
        };
        options.finish()?;
        Ok(root)
    }

    /// Returns whether the option `exclude` covers `path`.
    fn excludes(&self, path: &Path) -> bool {
        let path = path.to_string_lossy();
        self.exclusions.iter().any(|exclusion| match exclusion {
            Exclusion::Prefix(prefix) => path.starts_with(prefix.as_str()),
            Exclusion::Glob(pattern) => Glob::new(pattern).matches(&path),
            Exclusion::Regex(regex) => regex.is_match(&path).unwrap_or(false),
        })
    }

    /// Returns the flags for the kernel, which include the events that the beacon itself needs.
    fn watch_flags(&self) -> WatchFlags {
        // The kernel needs at least one event. `MASK_ADD` leaves an existing watch intact.
        let mut flags = WatchFlags::from_bits_retain(self.mask & !ALWAYS_REPORTED.bits());
        flags |= WatchFlags::DELETE_SELF | WatchFlags::MASK_ADD;
        if self.adds_directories {
            flags |= WatchFlags::CREATE | WatchFlags::MOVED_TO;
        }
        flags
    }
}

impl Exclusion {
    fn parse(item: &Value) -> Result<Self, String> {
        let from_text = |text: &str| {
            if text.contains('*') { Self::Glob(text.into()) } else { Self::Prefix(text.into()) }
        };
        if let Some(text) = item.as_str() {
            return Ok(from_text(text));
        }

        let mapping = item.as_object().filter(|mapping| mapping.len() == 1);
        let Some((pattern, value)) = mapping.and_then(|mapping| mapping.iter().next()) else {
            return Err(format!(
                "exclude contains {item}; use a path, a glob or {{PATTERN: {{regex: True}}}}"
            ));
        };
        let mut options = Options::of_item("exclude", pattern, value)?;
        let is_regex = options.flag("regex", false)?;
        options.finish()?;
        Ok(if is_regex { Self::Regex(regex(pattern)?) } else { from_text(pattern) })
    }
}

impl KernelEvent {
    /// Returns the path that the event is about, given the `watch` that has seen it.
    fn path(&self, watch: &Watch) -> PathBuf {
        self.name.as_ref().map_or_else(|| watch.path.clone(), |name| watch.path.join(name))
    }
}

impl Monitor for Inotify {
    fn check(&mut self, host: &HostMut, report: &mut Report) -> Result<(), FunctionError> {
        let queue = match self.queue.take() {
            Some(queue) => queue,
            None => self.create_queue()?,
        };

        self.end_replaced_watches(host, &queue);
        let result = self.read_queue(host, &queue, report);
        for index in 0..self.roots.len() {
            report.attempt(self.watch_root(host, &queue, index));
        }

        // By the next check, other processes may have listed the same directories.
        if !self.listed.is_empty() && !report.has_more {
            let result = self.read_queue(host, &queue, report);
            report.attempt(result);

            // That read may have found new directories, and listed them too.
            report.has_more |= !self.listed.is_empty();
        }
        self.queue = Some(queue);

        if let Some(problem) = self.roots.iter().find_map(|root| root.problem.clone()) {
            report.fail(problem);
        }
        if self.coalesces {
            let mut seen = BTreeSet::new();
            report.events.retain(|event| seen.insert(event.to_string()));
        }
        result
    }

    fn ignore_state_runs(&mut self, run_lock: &Path) {
        self.run_lock = Some(run_lock.into());
    }
}

impl Inotify {
    /// Creates the kernel's queue, with the watch of the file that state runs lock.
    fn create_queue(&mut self) -> Result<OwnedFd, FunctionError> {
        let queue = init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).map_err(|error| {
            FunctionError::Failed(format!(
                "cannot create an inotify instance: {error}; raise the kernel parameter \
                 fs.inotify.max_user_instances"
            ))
        })?;

        if let Some(path) = &self.run_lock {
            let watch = add_watch(&queue, path, WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE);
            self.run_lock_watch = Some(watch.map_err(cannot("watch", path))?);
        }
        Ok(queue)
    }

    /// Ends the watches of each configured path that no longer leads to the watched file. The
    /// kernel does that by itself only when the file is deleted and no process has it open.
    fn end_replaced_watches(&mut self, host: &HostMut, queue: &OwnedFd) {
        for (index, root) in self.roots.iter().enumerate() {
            let Some((_, inode)) = root.watched else { continue };
            let current = host.metadata(&root.path).ok().flatten();
            if current.is_some_and(|file| (file.dev(), file.ino()) == inode) {
                continue;
            }

            for (descriptor, watch) in self.watches.iter_mut().filter(|(_, own)| own.root == index)
            {
                // The call fails if the kernel has already ended the watch.
                watch.is_replaced |= remove_watch(queue, *descriptor).is_ok();
            }
        }
    }

    /// Handles the events in the kernel's queue, up to [`READ_EVENTS_MAX`].
    fn read_queue(
        &mut self,
        host: &HostMut,
        queue: &OwnedFd,
        report: &mut Report,
    ) -> Result<(), FunctionError> {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = Reader::new(queue, &mut buffer);

        // The events that are already in the buffer would be lost with it.
        let mut events = Vec::new();
        let mut stopped_by = None;
        while stopped_by.is_none() && (events.len() < READ_EVENTS_MAX || !reader.is_buffer_empty())
        {
            match reader.next() {
                Ok(event) => {
                    let name = event.file_name().map(|name| OsStr::from_bytes(name.to_bytes()));
                    let name = name.map(OsStr::to_os_string);
                    events.push(KernelEvent {
                        descriptor: event.wd(),
                        flags: event.events(),
                        name,
                    });
                }
                Err(error) => stopped_by = Some(error),
            }
        }

        // Filter before the events are handled, because that may list more directories.
        events.retain(|event| !self.is_own_listing(event));
        if stopped_by.is_some() {
            self.listed.clear();
        } else {
            report.has_more = true;
        }

        for event in &events {
            if event.flags.contains(ReadFlags::QUEUE_OVERFLOW) {
                self.handle_overflow(report);
            } else if Some(event.descriptor) == self.run_lock_watch {
                self.is_in_state_run = event.flags.contains(ReadFlags::MODIFY);
            } else {
                self.handle_event(host, queue, event, report);
            }
        }

        // `AGAIN` only says that the queue is empty.
        match stopped_by {
            None | Some(Errno::AGAIN) => Ok(()),
            Some(error) => Err(cannot("read", "the inotify queue")(error)),
        }
    }

    /// Returns whether `event` is about the listing of a directory that the beacon has just listed.
    fn is_own_listing(&self, event: &KernelEvent) -> bool {
        let Some(watch) = self.watches.get(&event.descriptor) else { return false };
        event.flags.intersects(LISTING) && self.listed.contains(&event.path(watch))
    }

    /// Returns the entries of the watched `directory`, and records that the beacon has listed it.
    fn list(&mut self, host: &HostMut, directory: &Path) -> Result<Vec<PathBuf>, FunctionError> {
        if self.roots.iter().any(|root| root.mask & LISTING.bits() != 0) {
            self.listed.insert(directory.into());
        }
        host.children(directory)
    }

    /// Reports that the kernel has dropped events. Those may have announced new directories, the
    /// end of a watch or the end of a state run, so all paths are watched again.
    fn handle_overflow(&mut self, report: &mut Report) {
        report.fail(
            "the kernel has dropped changes, because there were too many between two checks; \
             shorten the interval, or raise the kernel parameter fs.inotify.max_queued_events",
        );
        self.is_in_state_run = false;
        self.watches.clear();
        self.listed.clear();
        for root in &mut self.roots {
            root.watched = None;
        }
    }

    /// Reports one event of a configured path, and updates the watches.
    fn handle_event(
        &mut self,
        host: &HostMut,
        queue: &OwnedFd,
        event: &KernelEvent,
        report: &mut Report,
    ) {
        let KernelEvent { descriptor, flags, .. } = *event;
        let Some(watch) = self.watches.get(&descriptor) else { return };
        let index = watch.root;
        let path = event.path(watch);

        // A file that a state run has replaced is not watched until now. If it has changed since
        // the run, the end of its watch is the only event that can report this.
        let has_ended = flags.contains(ReadFlags::IGNORED);
        let is_left_out = if has_ended && (self.is_in_state_run || watch.is_replaced) {
            self.is_as_state_run_left_it(host, &path).unwrap_or(self.is_in_state_run)
        } else {
            self.is_in_state_run
        };
        if !is_left_out {
            report.events.extend(self.event(index, &watch.path, &path, flags));
        }

        if has_ended {
            self.watches.remove(&descriptor);
            self.listed.remove(&path);
            self.roots[index].watched.take_if(|(own, _)| *own == descriptor);
        }

        let is_new_directory = flags.contains(ReadFlags::ISDIR)
            && flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO);
        if is_new_directory && self.roots[index].adds_directories {
            // The entries that were created before the directory is watched have no events.
            let is_reported = !is_left_out && flags.contains(ReadFlags::CREATE);
            let entries = self.watch_tree(host, queue, index, vec![path]);
            for (entry, flags) in entries.iter().filter(|_| is_reported) {
                let directory = entry.parent().unwrap_or(entry);
                report.events.extend(self.event(index, directory, entry, *flags));
            }
        }
    }

    /// Returns whether the file at `path` has not changed since the last state run ended. Returns
    /// `None` if the file does not exist, or if the beacon does not leave out state runs.
    fn is_as_state_run_left_it(&self, host: &HostMut, path: &Path) -> Option<bool> {
        let lock = self.run_lock.as_ref()?.metadata().ok()?;
        let file = host.metadata(path).ok()??;
        Some((file.ctime(), file.ctime_nsec()) <= (lock.mtime(), lock.mtime_nsec()))
    }

    /// Returns the data of the event about `path`, which the watch of `watched` has seen. Returns
    /// `None` if the options of the configured path `index` do not ask for the event.
    fn event(&self, index: usize, watched: &Path, path: &Path, flags: ReadFlags) -> Option<Value> {
        let root = &self.roots[index];
        let wanted = flags.bits() & (root.mask | ALWAYS_REPORTED.bits());
        let (word, _) = MASKS.iter().find(|(_, flag)| wanted & flag != 0)?;
        if root.excludes(path) {
            return None;
        }

        let suffix = if flags.contains(ReadFlags::ISDIR) { "|IN_ISDIR" } else { "" };
        Some(json!({
            "tag": watched.to_string_lossy(),
            "path": path.to_string_lossy(),
            "change": format!("IN_{}{suffix}", word.to_uppercase()),
        }))
    }

    /// Watches the configured path `index`, unless it is already watched. As in Salt, a path that
    /// does not exist yet is not an error.
    fn watch_root(
        &mut self,
        host: &HostMut,
        queue: &OwnedFd,
        index: usize,
    ) -> Result<(), FunctionError> {
        let path = self.roots[index].path.clone();
        if self.roots[index].watched.is_some() || host.metadata(&path)?.is_none() {
            return Ok(());
        }

        let watched = self.watch(host, queue, index, &path, LastLink::Follow)?;
        self.roots[index].watched = Some(watched);
        self.roots[index].problem = None;
        if self.roots[index].recurses && host.is_dir(&path) {
            let children = self.list(host, &path)?;
            self.watch_tree(host, queue, index, children);
        }
        Ok(())
    }

    /// Watches the directories among `paths` and all directories below them, without following
    /// symbolic links. Returns the entries of these directories, each with the flags that its
    /// creation would have had.
    fn watch_tree(
        &mut self,
        host: &HostMut,
        queue: &OwnedFd,
        index: usize,
        mut paths: Vec<PathBuf>,
    ) -> Vec<(PathBuf, ReadFlags)> {
        let is_directory = |path: &Path| {
            host.symlink_metadata(path).ok().flatten().is_some_and(|file| file.is_dir())
        };

        let mut entries = Vec::new();
        while let Some(path) = paths.pop() {
            // A directory that is configured itself has its own options.
            let is_configured = self.roots.iter().any(|root| root.path == path);
            if is_configured || self.roots[index].excludes(&path) || !is_directory(&path) {
                continue;
            }

            if path.as_os_str().len() > PATH_BYTES_MAX {
                let root = &mut self.roots[index];
                root.problem = Some(format!(
                    "a directory below {} is not watched, because its path has more than \
                     {PATH_BYTES_MAX} bytes; remove or exclude it",
                    root.path.display()
                ));
                continue;
            }

            let watched = self.watch(host, queue, index, &path, LastLink::Keep);
            match watched.and_then(|_| self.list(host, &path)) {
                Ok(children) => {
                    for child in children {
                        let mut flags = ReadFlags::CREATE;
                        flags.set(ReadFlags::ISDIR, is_directory(&child));
                        entries.push((child.clone(), flags));
                        paths.push(child);
                    }
                }
                Err(error) if is_directory(&path) => {
                    self.roots[index].problem = Some(error.to_string());
                }
                // The directory has been deleted in the meantime.
                Err(_) => {}
            }
        }
        entries
    }

    /// Watches `path` with the options of the configured path `index`. Returns the watch
    /// descriptor, and the device and inode of the file.
    fn watch(
        &mut self,
        host: &HostMut,
        queue: &OwnedFd,
        index: usize,
        path: &Path,
        last_link: LastLink,
    ) -> Result<(i32, (u64, u64)), FunctionError> {
        // Watch the file that the resolver has opened, because it refuses unsafe symbolic links.
        let file = host.resolver().handle(path, last_link).map_err(cannot("watch", path))?;
        let metadata = file.metadata().map_err(cannot("watch", path))?;
        let opened = format!("/proc/self/fd/{}", file.as_raw_fd());
        let descriptor = match add_watch(queue, opened, self.roots[index].watch_flags()) {
            Err(Errno::NOSPC) => {
                return Err(cannot("watch", path)(
                    "there are too many watches; exclude some directories, or raise the kernel \
                     parameter fs.inotify.max_user_watches",
                ));
            }
            result => result.map_err(cannot("watch", path))?,
        };

        if let Some(other) = self.watches.get(&descriptor).filter(|other| other.root != index) {
            let reason = format!("it is the same file as {}; list it once", other.path.display());
            return Err(cannot("watch", path)(reason));
        }
        let watch = Watch { root: index, path: path.into(), is_replaced: false };
        self.watches.insert(descriptor, watch);
        Ok((descriptor, (metadata.dev(), metadata.ino())))
    }
}
