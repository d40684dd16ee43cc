//! A bare git repository on disk.
//!
//! ```text
//!   incoming/           packs that git has not accepted yet
//!   objects/pack/       all objects; git syncs each pack before it is renamed into here,
//!                       and `hold` syncs this directory
//!   refs/held/<id>      one ref for each held commit, written after that sync
//! ```
//!
//! **Invariants.** No directory is created and no process is started before the first write.
//! Garbage collection deletes a pack only after its replacement is synced. A full disk or a killed
//! git process is never reported as corruption.

mod pack;
mod program;
mod reader;
mod untrusted_pack;

pub use untrusted_pack::UntrustedPack;

use crate::engine::{ObjectInfo, Repository, RepositoryError};
use crate::stream::check_readable;
use program::{Git, Limits, feed_text, run};
use reader::Reader;
use saltern_system::atomic_file::AtomicFile;
use saltern_system::lock::{Mutex, RwLock, RwLockReadGuard};
use saltern_wire::files::{Object, ObjectId};
use std::any::Any;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const PACKS_DIR: &str = "objects/pack";
const HELD_REFS_DIR: &str = "refs/held";
const INCOMING_DIR: &str = "incoming";

/// The maximum number of idle `git cat-file` processes that are kept for later reads.
const IDLE_READERS_MAX: usize = 2;

/// The option that makes git check untrusted objects strictly, except for harmless flaws that old
/// histories have.
const STRICT: &str =
    "--strict=zeroPaddedFilemode=ignore,badTimezone=ignore,missingSpaceBeforeDate=ignore";

/// The time limit for git to check the objects of a pushed directory. It allows for the largest
/// tree at 6 MB/s.
const RECEIVE_OBJECTS_TIMEOUT: Duration = Duration::from_secs(1800);

/// A bare git repository on disk, accessed through the `git` program. Masters use this
/// implementation in production.
pub struct GitRepository {
    path: PathBuf,
    readers: Mutex<Readers>,
    creating: Mutex<()>,
    /// The commits protected from garbage collection whose refs are known to be durable.
    synced: Mutex<BTreeSet<ObjectId>>,
    /// A lock that is exclusive while packs are deleted, and shared while packs are added or relied
    /// on.
    packs: RwLock<()>,
}

/// The pool of idle `git cat-file` processes.
#[derive(Default)]
struct Readers {
    idle: Vec<Reader>,
    /// A counter that rises when packs are deleted. Readers that were started earlier are
    /// discarded, because they would still find objects in the deleted packs.
    generation: u64,
}

impl GitRepository {
    /// Returns a handle to the repository at `path`, which need not exist yet.
    pub fn open(path: impl AsRef<Path>) -> Self {
        let path = std::path::absolute(&path).unwrap_or_else(|_| path.as_ref().to_owned());
        let (readers, creating, synced, packs) = Default::default();
        Self { path, readers, creating, synced, packs }
    }

    /// Downcasts `repository`, or returns `None` if it is not a git repository.
    pub fn downcast(repository: &dyn Repository) -> Option<&Self> {
        (repository as &dyn Any).downcast_ref()
    }

    /// Returns the repository's directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the repository on disk unless it exists.
    ///
    /// Fails with `Io` if the directories cannot be created or synced.
    pub fn create(&self) -> Result<(), RepositoryError> {
        let _guard = self.creating.lock();
        if self.exists() {
            return Ok(());
        }

        // The directory may have been deleted under readers that still have its packs open.
        self.discard_readers();
        for dir in [PACKS_DIR, HELD_REFS_DIR].map(|dir| self.path.join(dir)) {
            let missing_levels = dir.ancestors().take_while(|dir| !dir.exists()).count();
            fs::create_dir_all(&dir)?;
            dir.ancestors().take(missing_levels + 1).try_for_each(sync)?;
        }
        Ok(self.write_synced(&self.path, "HEAD", "ref: refs/heads/main\n")?)
    }

    /// Builds a `git` command with `arguments` for this repository, isolated from the machine's
    /// configuration and environment. Its memory and CPU time are limited, but the caller must
    /// enforce a timeout.
    pub fn command(&self, arguments: &[&str]) -> Command {
        self.git(arguments).command
    }

    /// Stores the pack of a `git push`.
    ///
    /// Fails with `Refused` if an object is malformed or refers to an object that is absent, or if
    /// git cannot index the pack within its limits.
    pub fn receive(&self, mut pack: UntrustedPack) -> Result<(), RepositoryError> {
        let limits = Limits::for_untrusted(pack.index_timeout());
        self.index_pack(&[STRICT], limits, |input| Ok(io::copy(&mut pack.file, input).map(drop)?))
    }

    /// Stores `count` untrusted objects from `stream`, each a git object header followed by its
    /// content, with the strict checks of a `git push`. Git trusts objects that are already stored,
    /// so untrusted ones must never get in unchecked.
    ///
    /// Fails with `Refused` if an object is malformed or refers to an object that is absent.
    pub fn receive_objects(
        &self,
        count: u32,
        stream: &mut dyn Read,
    ) -> Result<(), RepositoryError> {
        if count == 0 {
            return Ok(());
        }
        self.index_pack(&[STRICT], Limits::for_untrusted(RECEIVE_OBJECTS_TIMEOUT), |input| {
            pack::write(count, stream, input)
        })
    }

    /// Writes a pack of exactly the objects `ids`. The pack has no deltas, so a remote's expensive
    /// deltas are never copied.
    ///
    /// Fails with `Corrupt` if git cannot read an object, and with `Io` if git or writing fails.
    pub fn pack_objects(
        &self,
        ids: &[ObjectId],
        out: &mut dyn Write,
    ) -> Result<(), RepositoryError> {
        let git =
            self.git(&["pack-objects", "--quiet", "--stdout", "--window=0", "--no-reuse-delta"]);
        run(git, feed_text(&lines(ids)), out, RepositoryError::Corrupt)
    }

    /// Returns whether the commit `old` is in the history of the commit `new`.
    ///
    /// Fails with `Missing` if git cannot walk the history of both commits.
    pub fn is_ancestor(&self, old: ObjectId, new: ObjectId) -> Result<bool, RepositoryError> {
        let git = self.git(&["rev-list", "--max-count=1", "--stdin"]);
        let mut only_in_old = Vec::new();
        run(git, feed_text(&format!("{old}\n^{new}\n")), &mut only_in_old, |_| {
            RepositoryError::Missing(new)
        })?;
        Ok(only_in_old.is_empty())
    }

    /// Returns the bytes on disk of all objects that the commits `own` reach and the commits
    /// `others` do not. Commits that [`Repository::hold`] does not protect are ignored.
    ///
    /// Fails if git cannot be run or cannot read the objects.
    pub fn exclusive_bytes(
        &self,
        own: &[ObjectId],
        others: &[ObjectId],
    ) -> Result<u64, RepositoryError> {
        let _packs = self.keep_packs();
        let held = self.held()?;
        let own = lines(own.iter().filter(|id| held.contains(id)));
        if own.is_empty() {
            return Ok(0);
        }

        let revisions = own + &excluded(others.iter().filter(|id| held.contains(id)));
        let git = self.git(&["rev-list", "--objects", "--disk-usage", "--stdin"]);
        let mut printed = Vec::new();
        run(git, feed_text(&revisions), &mut printed, RepositoryError::Corrupt)?;

        let printed = String::from_utf8_lossy(&printed);
        printed.trim().parse().map_err(|_| {
            RepositoryError::Io(format!(
                "cannot measure the size of git objects: git printed {printed:?} instead of a \
                 number; check the git installation on this master"
            ))
        })
    }

    fn git(&self, arguments: &[&str]) -> Git {
        Git::new(&self.path, arguments, Limits::REPOSITORY)
    }

    fn exists(&self) -> bool {
        ["HEAD", PACKS_DIR, HELD_REFS_DIR].iter().all(|part| self.path.join(part).exists())
    }

    /// Prevents packs from being deleted until the guard is dropped.
    fn keep_packs(&self) -> RwLockReadGuard<'_, ()> {
        self.packs.read()
    }

    /// Stops the idle reader processes, and keeps busy ones from returning to the pool.
    fn discard_readers(&self) {
        let mut readers = self.readers.lock();
        readers.generation += 1;
        readers.idle.clear();
    }

    /// Runs `query` with a `git cat-file` process from the pool, or with a new one. The process
    /// returns to the pool only if `query` succeeds.
    fn with_reader<T>(
        &self,
        query: impl FnOnce(&mut Reader) -> Result<T, RepositoryError>,
    ) -> Result<T, RepositoryError> {
        let (idle, generation) = {
            let mut readers = self.readers.lock();
            readers.idle.retain_mut(Reader::is_running);
            (readers.idle.pop(), readers.generation)
        };
        let mut reader = idle.map_or_else(|| Reader::start(&self.path), Ok)?;
        let result = query(&mut reader)?;

        let mut readers = self.readers.lock();
        if readers.generation == generation && readers.idle.len() < IDLE_READERS_MAX {
            readers.idle.push(reader);
        }
        Ok(result)
    }

    /// Stores the pack that `feed` writes. Git indexes it in a temporary directory, and it is moved
    /// among the other packs only if git accepts it.
    fn index_pack(
        &self,
        options: &[&str],
        limits: Limits,
        feed: impl FnOnce(&mut dyn Write) -> Result<(), RepositoryError>,
    ) -> Result<(), RepositoryError> {
        // Keep garbage collection from deleting packs until this function returns.
        let _packs = self.keep_packs();
        self.create()?;
        fs::create_dir_all(self.path.join(INCOMING_DIR))?;
        let dir = tempfile::tempdir_in(self.path.join(INCOMING_DIR))?;
        let pack = dir.path().join("new.pack");

        // Git prints `pack <name>` after it has accepted the pack.
        let mut stdout = Vec::new();
        let mut git = Git::new(&self.path, &["index-pack", "--stdin", "--fix-thin"], limits);
        git.command.args(options).arg(&pack);
        run(git, feed, &mut stdout, |reason| {
            let remedy = if reason.contains("did not receive expected object") {
                "a clean-up on the master may have removed that object meanwhile, so push again"
            } else {
                "run `git fsck` in the repository that they came from"
            };
            let message = format!("git rejected the received objects: {reason}; {remedy}");
            RepositoryError::Refused(message)
        })?;
        let name: ObjectId = String::from_utf8_lossy(&stdout)
            .split_whitespace()
            .nth(1)
            .unwrap_or_default()
            .parse()?;

        // Git finds a pack through its index, so the index is moved last.
        for extension in ["pack", "idx"] {
            #[expect(
                clippy::disallowed_methods,
                reason = "this moves the files that git has written"
            )]
            fs::rename(
                pack.with_extension(extension),
                self.path.join(PACKS_DIR).join(format!("pack-{name}.{extension}")),
            )?;
        }

        Ok(())
    }

    /// Writes the file `name` in `dir` atomically and durably.
    fn write_synced(&self, dir: &Path, name: &str, content: &str) -> io::Result<()> {
        // Put the temporary file among the packs, where garbage collection removes it after a
        // crash.
        let mut new = AtomicFile::random_with_prefix_in("tmp_", &self.path.join(PACKS_DIR))?;
        new.write_all(content.as_bytes())?;
        new.commit(&dir.join(name))?;
        Ok(())
    }

    /// Returns the file names in the repository's subdirectory `dir`, which may be absent.
    fn names(&self, dir: &str) -> io::Result<BTreeSet<String>> {
        let entries = unless_absent(fs::read_dir(self.path.join(dir)))?.into_iter().flatten();
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    /// Checks that all objects that `revisions` (input for `git rev-list`) reach are stored. If
    /// not, `to_error` turns git's message into the error.
    fn check_connectivity(
        &self,
        revisions: &str,
        to_error: impl FnOnce(String) -> RepositoryError,
    ) -> Result<(), RepositoryError> {
        run(
            self.git(&["rev-list", "--objects", "--quiet", "--stdin"]),
            feed_text(revisions),
            &mut io::sink(),
            to_error,
        )
    }
}

impl Repository for GitRepository {
    fn is_blocking(&self) -> bool {
        true
    }

    fn infos(&self, ids: &[ObjectId]) -> Result<Vec<Option<ObjectInfo>>, RepositoryError> {
        if self.exists() {
            self.with_reader(|reader| reader.infos(ids))
        } else {
            Ok(vec![None; ids.len()])
        }
    }

    fn read(&self, id: ObjectId) -> Result<Object, RepositoryError> {
        if !self.exists() {
            return Err(RepositoryError::Missing(id));
        }

        self.with_reader(|reader| {
            let info = reader.open(id)?;
            check_readable(id, info.size)?;
            let mut content = Vec::with_capacity(info.size as usize);
            reader.content(id, info, &mut content)?;
            Ok(Object { kind: info.kind, content })
        })
    }

    fn copy(&self, id: ObjectId, out: &mut dyn Write) -> Result<(), RepositoryError> {
        if !self.exists() {
            return Err(RepositoryError::Missing(id));
        }
        self.with_reader(|reader| reader.open(id).and_then(|info| reader.content(id, info, out)))
    }

    fn write(&self, count: u32, stream: &mut dyn Read) -> Result<(), RepositoryError> {
        if count == 0 {
            Ok(())
        } else {
            self.index_pack(&[], Limits::REPOSITORY, |input| pack::write(count, stream, input))
        }
    }

    /// Writes a git pack to `out` with the objects that are reachable from `want`, but not from
    /// `have`. Only the commits of `have` that are held here (kept by a ref) count.
    ///
    /// Fails with `Missing` if an object of `want` is not stored.
    fn pack(
        &self,
        want: &[ObjectId],
        have: &[ObjectId],
        out: &mut dyn Write,
    ) -> Result<(), RepositoryError> {
        if want.is_empty() {
            return pack::write(0, &mut io::empty(), out);
        }
        if let Some(absent) = self.missing(want)?.first() {
            return Err(RepositoryError::Missing(*absent));
        }

        let _packs = self.keep_packs();
        let held = self.held()?;
        let revisions = lines(want) + &excluded(have.iter().filter(|id| held.contains(id)));

        // `--shallow` lets git make deltas against `have`, although the commits stored here do not
        // descend from each other.
        let arguments = [
            "pack-objects",
            "--quiet",
            "--stdout",
            "--revs",
            "--thin",
            "--shallow",
            "--delta-base-offset",
        ];

        run(self.git(&arguments), feed_text(&revisions), out, RepositoryError::Corrupt)
    }

    fn unpack(&self, pack: &mut dyn Read) -> Result<(), RepositoryError> {
        self.index_pack(&[], Limits::REPOSITORY, |input| Ok(io::copy(pack, input).map(drop)?))
    }

    fn hold(&self, commit: ObjectId) -> Result<(), RepositoryError> {
        let _packs = self.keep_packs();
        let held = self.held()?;
        if held.contains(&commit) {
            return Ok(());
        }

        self.check_connectivity(
            &format!("{commit}^{{commit}}\n{}", excluded(held.iter())),
            |_| RepositoryError::Missing(commit),
        )?;
        sync(&self.path.join(PACKS_DIR))?;
        Ok(self.write_synced(
            &self.path.join(HELD_REFS_DIR),
            &commit.to_string(),
            &format!("{commit}\n"),
        )?)
    }

    fn release(&self, commit: ObjectId) -> Result<(), RepositoryError> {
        unless_absent(fs::remove_file(self.path.join(HELD_REFS_DIR).join(commit.to_string())))?;
        Ok(())
    }

    fn held(&self) -> Result<BTreeSet<ObjectId>, RepositoryError> {
        let mut synced = self.synced.lock();
        let held: BTreeSet<_> =
            self.names(HELD_REFS_DIR)?.iter().filter_map(|name| name.parse().ok()).collect();
        if !held.is_subset(&synced) {
            // Another thread, or a process that was killed, may have created a ref without syncing
            // it.
            sync(&self.path.join(HELD_REFS_DIR))?;
        }

        synced.clone_from(&held);
        Ok(held)
    }

    /// Deletes every object that is not reachable from a held commit, which is one that a ref
    /// keeps. Repacks the remaining objects into a single pack.
    fn collect_garbage(&self) -> Result<(), RepositoryError> {
        let _guard = self.packs.write();
        if !self.exists() {
            return Ok(());
        }

        let dir = self.path.join(PACKS_DIR);
        let held = self.held()?;
        unless_absent(fs::remove_dir_all(self.path.join(INCOMING_DIR)))?;

        // Make released refs durable first, so that none reappears after a power loss without its
        // objects.
        sync(&self.path.join(HELD_REFS_DIR))?;

        // Write everything that is held into one new pack.
        let mut git = self.git(&["pack-objects", "--quiet", "--revs", "--delta-base-offset"]);
        git.command.arg(dir.join("pack"));
        let mut name = Vec::new();
        run(git, feed_text(&lines(&held)), &mut name, RepositoryError::Corrupt)?;
        sync(&dir)?;
        let new_pack_prefix =
            format!("pack-{}.", String::from_utf8_lossy(&name).trim().parse::<ObjectId>()?);

        // Delete all other files. An index sorts before its pack, so no index is ever left without
        // its pack.
        let mut old =
            self.names(PACKS_DIR)?.into_iter().filter(|name| !name.starts_with(&new_pack_prefix));
        let removed = old.try_for_each(|name| fs::remove_file(dir.join(name)));
        self.discard_readers();
        Ok(removed?)
    }

    fn verify(&self) -> Result<(), RepositoryError> {
        let _packs = self.keep_packs();
        let held = self.held()?;

        // `git fsck` is not used, because it also rejects the content of files such as
        // `.gitmodules`.
        for stem in self.names(PACKS_DIR)?.iter().filter_map(|name| name.strip_suffix(".idx")) {
            let mut git = self.git(&["index-pack", "--verify"]);
            git.command.arg(self.path.join(PACKS_DIR).join(format!("{stem}.pack")));
            run(git, feed_text(""), &mut io::sink(), RepositoryError::Corrupt)?;
        }
        if held.is_empty() {
            Ok(())
        } else {
            self.check_connectivity(&lines(&held), RepositoryError::Corrupt)
        }
    }

    fn reset(&self) -> Result<(), RepositoryError> {
        let _guard = self.packs.write();

        // Delete the refs first, so that a crash leaves no ref to a deleted object.
        if unless_absent(fs::remove_dir_all(self.path.join("refs")))?.is_some() {
            sync(&self.path)?;
        }

        unless_absent(fs::remove_dir_all(&self.path))?;
        self.discard_readers();
        Ok(())
    }

    fn size_bytes(&self) -> Result<u64, RepositoryError> {
        let size = |name: &String| {
            fs::metadata(self.path.join(PACKS_DIR).join(name)).map_or(0, |file| file.len())
        };
        Ok(self.names(PACKS_DIR)?.iter().map(size).sum())
    }
}

/// Formats `ids` as input for git, one per line.
fn lines<'a>(ids: impl IntoIterator<Item = &'a ObjectId>) -> String {
    ids.into_iter().map(|id| format!("{id}\n")).collect()
}

/// Returns the `git rev-list` input that excludes `commits` from a walk.
///
/// Git finds common history by commit dates, which the commits stored here do not have. So each
/// commit's parents and its tree are excluded explicitly.
fn excluded<'a>(commits: impl Iterator<Item = &'a ObjectId>) -> String {
    commits.map(|id| format!("^{id}\n^{id}^@\n^{id}^{{tree}}\n")).collect()
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Turns a `NotFound` error into `Ok(None)`.
fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
