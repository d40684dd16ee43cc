//! Writes the journal of one run.
//!
//! **Invariants.** Nothing is created on disk before the first copy or [`Writer::sync`]. A copy is
//! synced before the record that refers to it. A writer that has files holds a lock on them.

use super::journal::{ChangedPath, IS_PRIVATE, Journal};
use super::log::{self, Backup, CONTENT_FILE, LOG_FILE, Record};
use super::snapshot::{Attributes, COPY_BYTES_MAX, Content, Kind, SET_ID_BITS, Snapshot};
use super::{create_private_dir, open_private};
use rustix::fs::OFlags;
use saltern_modules::Host;
use saltern_modules::paths::{LastLink, ResolvedPath, none_if_missing};
use saltern_modules::undo::Extent;
use saltern_sls::secrets::Secrets;
use saltern_system::disk::SystemDisk;
use saltern_wire::io::Disk;
use saltern_wire::{Value, cast};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The room in bytes that a run has for small files beyond [`COPY_BYTES_MAX`]. A large file must
/// not keep the firewall's configuration out of the journal.
const RESERVE_BYTES: u64 = 8 << 20;

/// The size in bytes up to which a file may use [`RESERVE_BYTES`].
const SMALL_FILE_BYTES_MAX: u64 = 256 << 10;

/// The maximum number of paths that are recorded for one state. An undo has a result for each.
const PATHS_MAX: usize = 10_000;

/// The number of paths after which a state's changes of attributes are synced only at its end. A
/// sync for each file would make a recursive change of the owner a hundred times slower.
const SYNCED_PATHS_MAX: usize = 64;

/// The reason why a large file or directory cannot be undone.
pub(crate) const TOO_LARGE: &str = "it exceeds the limit of the undo journal";

/// The reason why a change is final once its run has ended.
const HAS_SECRET: &str = "the undo journal does not keep secrets";

/// The journal of a run, open for more records.
pub(crate) struct Writer {
    journal: Journal,
    files: Option<Files>,
    /// The encoded records that are not in the log yet.
    unwritten: Vec<u8>,
    log_bytes: u64,
    content_bytes: u64,
    has_unsynced_content: bool,
}

struct Files {
    log: File,
    content: File,
}

/// The reason why a path was not saved.
#[derive(Debug)]
pub(crate) enum SaveError {
    /// The path cannot be copied. The text ends the sentence "It cannot be undone, because …".
    Uncopyable(String),
    /// The journal cannot be written.
    Journal(io::Error),
}

impl From<io::Error> for SaveError {
    fn from(error: io::Error) -> Self {
        Self::Journal(error)
    }
}

impl Writer {
    /// Returns a writer for a new journal in `dir`.
    pub(crate) fn new(dir: &Path) -> Self {
        Self {
            journal: Journal::new(dir, []),
            files: None,
            unwritten: Vec::new(),
            log_bytes: 0,
            content_bytes: 0,
            has_unsynced_content: false,
        }
    }

    /// Returns a writer that continues the journal in `dir`, or begins it if there is none.
    ///
    /// Fails if the journal cannot be read, or has another writer.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        if !dir.join(LOG_FILE).exists() {
            return Ok(Self::new(dir));
        }

        let files = Files::open(dir)?;
        let (records, log_bytes) = log::decode(&std::fs::read(dir.join(LOG_FILE))?)?;
        files.log.set_len(log_bytes)?;
        Ok(Self {
            journal: Journal::new(dir, records),
            log_bytes,
            content_bytes: files.content.metadata()?.len(),
            files: Some(files),
            ..Self::new(dir)
        })
    }

    pub(crate) fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Returns whether the journal exists on disk.
    pub(crate) fn has_files(&self) -> bool {
        self.files.is_some()
    }

    /// Adds `record` in memory.
    pub(crate) fn add(&mut self, record: Record) {
        self.unwritten.extend(log::encode(&record));
        self.journal.add(record);
    }

    /// Writes the new records, which then survive the end of the process, but not a power cut.
    pub(crate) fn write(&mut self) -> io::Result<()> {
        let files = Files::get(&mut self.files, &self.journal.dir)?;
        files.log.write_all_at(&self.unwritten, self.log_bytes)?;
        self.log_bytes += self.unwritten.len() as u64;
        self.unwritten.clear();
        Ok(())
    }

    /// Writes the new copies and records, and returns when they are on disk.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if self.has_unsynced_content {
            Files::get(&mut self.files, &self.journal.dir)?.content.sync_data()?;
            self.has_unsynced_content = false;
        }
        self.write()?;
        Files::get(&mut self.files, &self.journal.dir)?.log.sync_data()
    }

    /// Syncs the records of a change of this `extent` by `state`, or else has synced that the
    /// state's records may be incomplete.
    pub(crate) fn sync_change(&mut self, state: usize, extent: Extent) -> io::Result<()> {
        let known = &self.journal.states[state];
        if extent == Extent::Attributes && known.step_count > SYNCED_PATHS_MAX {
            if known.is_unsynced {
                return self.write();
            }
            self.add(Record::Unsynced { state });
        }
        self.sync()
    }

    /// Adds what is needed to restore `location` after `state` has changed this `extent` of it.
    /// Returns the paths concerned. Adds no record if it fails.
    pub(crate) fn save(
        &mut self,
        state: usize,
        location: &ResolvedPath<'_>,
        extent: Extent,
    ) -> Result<Vec<PathBuf>, SaveError> {
        let (count, bytes) = measure(location, extent)?;
        let reserve = if bytes <= SMALL_FILE_BYTES_MAX { RESERVE_BYTES } else { 0 };
        if self.journal.states[state].step_count + count > PATHS_MAX
            || self.content_bytes + self.log_bytes + bytes > COPY_BYTES_MAX + reserve
        {
            return Err(SaveError::Uncopyable(TOO_LARGE.into()));
        }

        let mut paths = Vec::new();
        let mut records = Vec::new();
        walk(location, extent, |entry| {
            records.push(self.describe(state, entry, extent)?);
            paths.push(entry.path().to_owned());
            Ok(())
        })?;

        // An undo goes backwards, and needs a directory before its files.
        for record in records.into_iter().rev() {
            self.add(record);
        }
        Ok(paths)
    }

    /// Adds what is needed to reverse that `state` renames `from` to `to`. Returns the paths
    /// concerned.
    pub(crate) fn save_rename(
        &mut self,
        state: usize,
        from: &ResolvedPath<'_>,
        to: &ResolvedPath<'_>,
    ) -> Result<Vec<PathBuf>, SaveError> {
        // A program may have filled a temporary directory, which the undo must not bring back.
        let known = self.journal.paths.get(from.path());
        if known.is_some_and(|known| known.state == state && !known.before.exists()) {
            measure(from, Extent::Tree)?;
            walk(from, Extent::Tree, |entry| {
                self.add_absent(state, entry.path().into());
                Ok(())
            })?;
        }

        let moved = self.save(state, from, Extent::Tree)?;
        let mut paths = self.save(state, to, Extent::Content)?;

        for inside in moved.iter().skip(1).filter_map(|path| path.strip_prefix(from.path()).ok()) {
            let path = to.path().join(inside);
            self.add_absent(state, path.clone());
            paths.push(path);
        }
        Ok([moved, paths].concat())
    }

    /// Adds that there is nothing at `path` before the change of `state`.
    pub(super) fn add_absent(&mut self, state: usize, path: PathBuf) {
        let snapshot = Snapshot::default();
        self.add(Record::Before { state, path, snapshot, backup: Backup::Needless });
    }

    /// Adds that `state` changes `path` for good, because of `reason`.
    pub(crate) fn add_unsaved(&mut self, state: usize, path: &Path, reason: String) {
        let known = &self.journal.states[state];
        if known.step_count < PATHS_MAX && !self.journal.paths.contains_key(path) {
            let backup = Backup::Missing(reason);
            self.add(Record::Before {
                state,
                path: path.into(),
                snapshot: Snapshot::default(),
                backup,
            });
        } else if known.irreversible.is_none() {
            self.add(Record::Irreversible { state, reason });
        }
    }

    /// Adds what is now at `paths`, or at all recorded paths, as that which the run has left there.
    pub(crate) fn add_results(&mut self, host: &Host, paths: Option<Vec<PathBuf>>) {
        for path in paths.unwrap_or_else(|| self.journal.paths.keys().cloned().collect()) {
            let Some(known) = self.journal.paths.get(&path) else { continue };
            if !matches!(known.backup, Backup::Missing(_))
                && let Ok(snapshot) = Snapshot::of_path(host, &path, known.before.is_complete())
                && known.after.as_ref() != Some(&snapshot)
            {
                self.add(Record::After { path, snapshot });
            }
        }
    }

    /// Adds what others have done to this `extent` of `path` since a state has left it. Call this
    /// before the next state changes it, which would otherwise count as the author.
    pub(crate) fn add_foreign_changes(&mut self, host: &Host, path: &Path, extent: Extent) {
        let paths = self.recorded_paths(path, extent, |known| known.after.is_some());
        self.add_results(host, Some(paths));
    }

    /// Adds that a state with `undo: false` changes this `extent` of `path`.
    pub(crate) fn add_private(&mut self, path: &Path, extent: Extent) {
        let mut paths =
            self.recorded_paths(path, extent, |known| !matches!(known.backup, Backup::Missing(_)));

        // A later state must not copy the content either.
        if extent != Extent::Attributes
            && !self.journal.paths.contains_key(path)
            && !self.journal.private.contains(path)
            && self.journal.private.len() < PATHS_MAX
        {
            paths.push(path.into());
        }
        for path in paths {
            self.add(Record::Private { path });
        }
    }

    /// Ends the journal of a run, and erases the copies and calls that hold one of `secrets`, and
    /// the copies of private paths. Deletes the journal if the run has changed nothing.
    pub(crate) fn close(mut self, secrets: &Secrets) -> io::Result<()> {
        let dir = self.journal.dir.clone();
        if self.journal.changed_states().next().is_none() && self.journal.undone_by.is_none() {
            return if self.has_files() { std::fs::remove_dir_all(dir) } else { Ok(()) };
        }
        if secrets.is_empty() && self.journal.private.is_empty() {
            self.add(Record::Closed);
            return self.sync();
        }

        self.write()?;
        let (records, _) = log::decode(&std::fs::read(dir.join(LOG_FILE))?)?;
        let mut rewritten = Vec::new();
        for record in records.into_iter().chain([Record::Closed]) {
            rewritten.extend(log::encode(&self.without_secrets(record, secrets)?));
        }

        // Beyond the last copy, there may be a part of one that has failed.
        let content = &Files::get(&mut self.files, &dir)?.content;
        content.set_len(self.content_bytes)?;
        content.sync_data()?;
        SystemDisk.replace(&dir.join(LOG_FILE), &rewritten)
    }

    /// Returns the recorded paths in this `extent` of `path` for which `is_wanted` holds.
    fn recorded_paths(
        &self,
        path: &Path,
        extent: Extent,
        is_wanted: impl Fn(&ChangedPath) -> bool,
    ) -> Vec<PathBuf> {
        let concerned = self.journal.paths.range(path.to_path_buf()..).take_while(|(other, _)| {
            other.as_path() == path || (extent == Extent::Tree && other.starts_with(path))
        });
        concerned.filter(|(_, known)| is_wanted(known)).map(|(other, _)| other.clone()).collect()
    }

    /// Returns the record that takes the place of `record` in a closed journal.
    fn without_secrets(&mut self, record: Record, secrets: &Secrets) -> io::Result<Record> {
        if let Record::Call { state, reversal } = &record {
            let mut masked = Value::Object(reversal.arguments.clone());
            secrets.mask_json(&mut masked);
            if masked.as_object() != Some(&reversal.arguments) {
                return Ok(Record::Irreversible { state: *state, reason: HAS_SECRET.into() });
            }
        }

        if let Record::Before { state, path, snapshot, backup: Backup::At(offset) } = record.clone()
            && let Some(content) = snapshot.content()
            && (self.journal.private.contains(&path)
                || !self
                    .journal
                    .read_backup(offset, content)
                    .is_ok_and(|old| !has_secret(secrets, &old)))
        {
            let zeros = vec![0; cast::saturating(content.bytes)];
            Files::get(&mut self.files, &self.journal.dir)?.content.write_all_at(&zeros, offset)?;
            let backup = Backup::Missing(HAS_SECRET.into());
            return Ok(Record::Before { state, path, snapshot, backup });
        }
        Ok(record)
    }

    /// Returns the record for one `entry` of a change, and copies its content if necessary.
    fn describe(
        &mut self,
        state: usize,
        entry: &ResolvedPath<'_>,
        extent: Extent,
    ) -> Result<Record, SaveError> {
        let path = entry.path().to_owned();
        let needs_content = extent != Extent::Attributes;
        let known = self.journal.paths.get(&path);
        if known.is_some_and(|known| known.before.is_complete() || !needs_content) {
            return Ok(Record::Again { state, path });
        }

        let snapshot = Snapshot::without_content(entry).map_err(unreadable)?;
        if snapshot.is_complete() || !(needs_content || snapshot.is_privileged()) {
            return Ok(Record::Before { state, path, snapshot, backup: Backup::Needless });
        }

        if self.journal.private.contains(&path) {
            let backup = Backup::Missing(IS_PRIVATE.into());
            return Ok(Record::Before { state, path, snapshot, backup });
        }

        // The owner and the content must come from the same file, whatever a user renames.
        let file = entry.open(OFlags::RDONLY).map_err(unreadable)?;
        let metadata = file.metadata().map_err(unreadable)?;
        if metadata.len() > COPY_BYTES_MAX {
            return Err(SaveError::Uncopyable(TOO_LARGE.into()));
        }

        let offset = self.content_bytes;
        let mut copies = &Files::get(&mut self.files, &self.journal.dir)?.content;
        copies.seek(SeekFrom::Start(offset))?;
        // A copy that has filled the disk must not keep the space from the change itself.
        let content = Content::copy((&file).take(metadata.len()), copies)
            .inspect_err(|_| drop(copies.set_len(offset)))?;
        self.content_bytes += content.bytes;
        self.has_unsynced_content = true;

        let attributes = Attributes::read(&file, &metadata);
        let snapshot = Snapshot { kind: Kind::File(Some(content)), attributes };
        Ok(Record::Before { state, path, snapshot, backup: Backup::At(offset) })
    }
}

impl Files {
    /// Returns the files in `slot`, after opening those of `dir` if necessary.
    fn get<'a>(slot: &'a mut Option<Self>, dir: &Path) -> io::Result<&'a Self> {
        let files = slot.take().map_or_else(|| Self::open(dir), Ok)?;
        Ok(slot.insert(files))
    }

    fn open(dir: &Path) -> io::Result<Self> {
        create_private_dir(dir)?;
        let content = open_private(&dir.join(CONTENT_FILE))?;
        content.try_lock()?;
        let log = open_private(&dir.join(LOG_FILE))?;
        File::open(dir)?.sync_all()?;
        Ok(Self { log, content })
    }
}

/// A program that another thread is just starting shares the lock, so closing is not enough.
impl Drop for Files {
    fn drop(&mut self) {
        drop(self.content.unlock());
    }
}

/// Returns whether no run could copy this `extent` of `path`.
pub(crate) fn is_too_large(host: &Host, path: &Path, extent: Extent) -> bool {
    let last = if extent == Extent::Tree { LastLink::Keep } else { LastLink::Follow };
    let Ok(location) = host.resolver().locate(path, last) else { return false };
    measure(&location, extent).is_err()
}

/// Returns whether `content` has one of `secrets`.
pub(super) fn has_secret(secrets: &Secrets, content: &[u8]) -> bool {
    let text = String::from_utf8_lossy(content);
    !secrets.is_empty() && secrets.mask(&text) != text
}

/// Returns the number of paths and of bytes in this `extent` of `location`. Fails as soon as they
/// are too many for any run.
fn measure(location: &ResolvedPath<'_>, extent: Extent) -> Result<(usize, u64), SaveError> {
    let mut count = 0;
    let mut bytes = 0;
    walk(location, extent, |entry| {
        let file = entry.metadata().ok().filter(|metadata| metadata.is_file());
        count += 1;
        let copied =
            file.filter(|file| extent != Extent::Attributes || file.mode() & SET_ID_BITS != 0);
        bytes += copied.map_or(0, |file| file.len());
        if count > PATHS_MAX || bytes > COPY_BYTES_MAX {
            return Err(SaveError::Uncopyable(TOO_LARGE.into()));
        }
        Ok(())
    })?;
    Ok((count, bytes))
}

/// Calls `visit` for `location` and, for a whole tree, for everything below it. A directory comes
/// before its entries. No link is followed.
fn walk<'a>(
    location: &ResolvedPath<'a>,
    extent: Extent,
    mut visit: impl FnMut(&ResolvedPath<'a>) -> Result<(), SaveError>,
) -> Result<(), SaveError> {
    let mut pending = vec![location.clone()];
    while let Some(entry) = pending.pop() {
        visit(&entry)?;
        if extent == Extent::Tree && entry.metadata().is_ok_and(|metadata| metadata.is_dir()) {
            pending
                .extend(none_if_missing(entry.children()).map_err(unreadable)?.unwrap_or_default());
        }
    }
    Ok(())
}

fn unreadable(error: io::Error) -> SaveError {
    SaveError::Uncopyable(format!("it could not be read ({error})"))
}
