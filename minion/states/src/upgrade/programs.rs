//! The directory `programs` in the minion's data directory.

use super::{Attempt, InstalledProgram, Replacement};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use saltern_modules::source::Algorithm;
use saltern_system::atomic_file::{AtomicFile, ReplaceError};
use saltern_system::disk::SystemDisk;
use saltern_wire::Decoder;
use saltern_wire::io::Disk;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The program of this process. The path works even if the file has been replaced or deleted.
pub const OWN_PROGRAM: &str = "/proc/self/exe";

/// The file name of every uploaded program. The kernel takes the name of a process from it.
const PROGRAM_FILE: &str = "saltern-minion";

/// The name of the record of the current program.
const CURRENT_FILE: &str = "current.json";

/// The name of the record of the latest upgrade.
const ATTEMPT_FILE: &str = "attempt.json";

/// The maximum size of a record, in bytes. A record holds little more than a few lines of a log.
const RECORD_BYTES_MAX: u64 = 1 << 20;

/// The permission bits that let the group or other users write a file.
const WRITABLE_BY_OTHERS: u32 = 0o022;

/// A handle to the uploaded programs of one minion. All methods block.
#[derive(Debug, Clone)]
pub struct Programs {
    dir: PathBuf,
}

/// The exclusive permission to add and delete programs. It ends when it is dropped.
#[derive(Debug)]
pub struct ProgramsLock<'a> {
    programs: &'a Programs,
    _file: File,
}

impl Programs {
    /// Returns a handle to the programs in the data directory `data_dir`. Creates nothing.
    pub fn at(data_dir: impl AsRef<Path>) -> Self {
        Self { dir: data_dir.as_ref().join("programs") }
    }

    /// Returns the path of the uploaded program with the hash `sha256`.
    pub fn path(&self, sha256: &str) -> PathBuf {
        self.dir.join(sha256).join(PROGRAM_FILE)
    }

    /// Returns the SHA-256 of this process's program if that is an uploaded one.
    pub fn running(&self) -> Option<String> {
        let program = fs::read_link(OWN_PROGRAM).ok()?;
        let own_dir = program.parent()?;
        if own_dir.parent()? != self.dir.canonicalize().ok()? {
            return None;
        }
        Some(own_dir.file_name()?.to_str()?.to_owned())
    }

    /// Describes the program that the service manager starts, as it is on disk now.
    ///
    /// Fails if that program cannot be found or read.
    pub fn installed(&self) -> io::Result<InstalledProgram> {
        if self.running().is_some() {
            let missing = || in_file(&self.dir.join(CURRENT_FILE))(ErrorKind::NotFound.into());
            return InstalledProgram::read(&self.current()?.ok_or_else(missing)?.installed.path);
        }

        // The kernel adds this suffix once a package has replaced the file.
        let link = fs::read_link(OWN_PROGRAM)?;
        let replaced = link.to_str().and_then(|path| path.strip_suffix(" (deleted)"));
        InstalledProgram::read(replaced.map_or(link.as_path(), Path::new))
    }

    /// Returns the path of the program that runs instead of the installed program `installed`.
    ///
    /// Returns `None` if there is none, or if the installed program has changed since the upgrade.
    /// Also returns `None` if another user could have written the program, so that `salt-call` as
    /// root never starts a file of an unprivileged minion.
    pub fn replacement_for(&self, installed: &Path) -> Option<PathBuf> {
        let current = self.current().ok()??;
        let program = self.path(&current.sha256);

        // These are the program, its directory, `programs` and the data directory.
        let is_ours = program.ancestors().take(4).all(is_writable_only_by_this_user);
        (is_ours && current.installed.matches(installed)).then_some(program)
    }

    /// Returns the uploaded program that runs instead of the installed one, if there is any.
    ///
    /// Fails if the record cannot be read or decoded.
    pub fn current(&self) -> io::Result<Option<Replacement>> {
        self.load(CURRENT_FILE)
    }

    /// Chooses the program for all later starts. With `None`, that is the installed program.
    ///
    /// Fails if the record cannot be written.
    pub fn set_current(&self, current: Option<&Replacement>) -> io::Result<()> {
        match current {
            Some(current) => self.store(CURRENT_FILE, current),
            None => SystemDisk.remove(&self.dir.join(CURRENT_FILE)),
        }
    }

    /// Returns the latest upgrade that an agent has begun, if there is any.
    ///
    /// Fails if the record cannot be read or decoded.
    pub fn attempt(&self) -> io::Result<Option<Attempt>> {
        self.load(ATTEMPT_FILE)
    }

    /// Replaces the record of the latest upgrade. Only agents call this, and never two at once.
    ///
    /// Fails if the record cannot be written.
    pub fn set_attempt(&self, attempt: &Attempt) -> io::Result<()> {
        self.store(ATTEMPT_FILE, attempt)
    }

    /// Takes the lock for adding and deleting programs, and creates the directory if necessary.
    ///
    /// Fails with [`ErrorKind::WouldBlock`] if another process holds the lock.
    pub fn lock(&self) -> io::Result<ProgramsLock<'_>> {
        SystemDisk.make_dir(&self.dir)?;
        let path = self.dir.join("lock");
        let opened = File::options().append(true).create(true).mode(0o600).open(&path);
        let file = opened.map_err(in_file(&path))?;

        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(ProgramsLock { programs: self, _file: file }),
            Err(Errno::WOULDBLOCK) => Err(io::Error::new(
                ErrorKind::WouldBlock,
                "another upgrade of this minion is in progress",
            )),
            Err(error) => Err(in_file(&path)(error.into())),
        }
    }

    /// Makes a copy of `program` run instead of the installed program `installed`, from the next
    /// start on and without a trial. If the two are equal, the installed program runs again.
    /// Returns whether this has changed anything, so that the minion needs a restart.
    ///
    /// Fails if a file cannot be read or written, or if an upgrade is in progress.
    pub fn select(&self, installed: &Path, program: &Path) -> io::Result<bool> {
        let installed = InstalledProgram::read(installed)?;
        let sha256 = sha256_of(program)?;
        let lock = self.lock()?;

        // A damaged record is replaced like any other.
        let before = self.current().ok().flatten();
        let after = (sha256 != installed.sha256).then_some(Replacement { sha256, installed });
        if let Some(after) = &after {
            lock.add(program, &after.sha256)?;
        }
        self.set_current(after.as_ref())?;
        lock.prune()?;

        let hashes = |current: Replacement| (current.sha256, current.installed.sha256);
        Ok(before.map(hashes) != after.map(hashes))
    }

    /// Reads the record `name`. Returns `None` if it does not exist.
    fn load<T: DeserializeOwned>(&self, name: &str) -> io::Result<Option<T>> {
        let path = self.dir.join(name);
        let Some(bytes) = SystemDisk.read(&path, RECORD_BYTES_MAX)? else { return Ok(None) };
        Decoder::RECORD.json(&bytes).map(Some).map_err(|error| in_file(&path)(error.into()))
    }

    /// Replaces the record `name`. Records are JSON, so that operators can read them.
    fn store(&self, name: &str, record: &impl Serialize) -> io::Result<()> {
        let text = serde_json::to_string_pretty(record)? + "\n";
        SystemDisk.replace(&self.dir.join(name), text.as_bytes())
    }
}

impl ProgramsLock<'_> {
    /// Stores a copy of the file `source` as the program with the hash `sha256`, and returns the
    /// path of the copy.
    ///
    /// Fails with [`ErrorKind::InvalidData`] if the copy has another hash, and with
    /// [`ErrorKind::PermissionDenied`] if another user could replace it. Also fails if a file
    /// cannot be read or written.
    pub fn add(&self, source: &Path, sha256: &str) -> io::Result<PathBuf> {
        // The next start would refuse such a program, and so undo the upgrade.
        let mut dirs = self.programs.dir.ancestors().take(2);
        if let Some(dir) = dirs.find(|dir| !is_writable_only_by_this_user(dir)) {
            return Err(in_file(dir)(io::Error::new(
                ErrorKind::PermissionDenied,
                "other users can write to this directory; give it to the minion's user with \
                 `chown`, and run `chmod go-w` on it",
            )));
        }

        let path = self.programs.path(sha256);
        if sha256_of(&path).is_ok_and(|stored| stored == sha256) {
            return Ok(path);
        }

        let dir = self.programs.dir.join(sha256);
        SystemDisk.make_dir(&dir)?;
        let mut copy = AtomicFile::random_in(&dir).map_err(in_file(&dir))?;
        let mut original = File::open(source).map_err(in_file(source))?;
        io::copy(&mut original, copy.file()).map_err(in_file(&dir))?;

        // Hash the copy instead of the source, because the copy is the file that will run.
        let actual = sha256_of(copy.temporary_path())?;
        if actual != sha256 {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                format!("its SHA-256 is {actual} instead of {sha256}"),
            ));
        }

        copy.file().set_permissions(Permissions::from_mode(0o700))?;
        let synced = copy.sync().map_err(|error| in_file(&dir)(error.cause))?;
        synced.commit(&path).map_err(ReplaceError::with_path)?;
        Ok(path)
    }

    /// Deletes all programs except the current one and that of an unfinished upgrade. A process
    /// whose program is deleted keeps running.
    ///
    /// Fails if a record cannot be read, or a program cannot be deleted.
    pub fn prune(&self) -> io::Result<()> {
        let current = self.programs.current()?;
        let attempt = self.programs.attempt().ok().flatten();
        let on_trial = attempt.filter(|attempt| !attempt.phase.is_final());
        let kept = [current, on_trial.map(|attempt| attempt.trial.program)];

        for entry in fs::read_dir(&self.programs.dir)? {
            let entry = entry?;
            let name = entry.file_name();
            let is_kept = kept.iter().flatten().any(|program| name == program.sha256.as_str());
            if entry.file_type()?.is_dir() && !is_kept {
                fs::remove_dir_all(entry.path()).map_err(in_file(&entry.path()))?;
            }
        }
        Ok(())
    }
}

/// Returns the SHA-256 of the file at `path`, in hexadecimal.
///
/// Fails if the file cannot be read.
pub fn sha256_of(path: &Path) -> io::Result<String> {
    let mut file = File::open(path).map_err(in_file(path))?;
    (Algorithm::SHA256.digest)(&mut file).map_err(in_file(path))
}

/// Returns whether `path` belongs to the user of this process, and no other user may write it.
fn is_writable_only_by_this_user(path: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    path.metadata()
        .is_ok_and(|metadata| metadata.uid() == user && metadata.mode() & WRITABLE_BY_OTHERS == 0)
}

/// Returns a function that prefixes an I/O error's message with `path`.
fn in_file(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, UNIX_EPOCH};
    use tempfile::TempDir;

    /// A data directory, an installed program and a newer one.
    struct Fixture {
        dir: TempDir,
        programs: Programs,
        installed: PathBuf,
        newer: PathBuf,
    }

    fn fixture() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let installed = dir.path().join("installed");
        let newer = dir.path().join("newer");
        fs::write(&installed, "version 1").unwrap();
        fs::write(&newer, "version 2").unwrap();
        Fixture { programs: Programs::at(dir.path().join("data")), dir, installed, newer }
    }

    /// Writes `content` to `path`, with a time that differs from the file's earlier one.
    fn rewrite(path: &Path, content: &str) {
        fs::write(path, content).unwrap();
        File::open(path).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(1)).unwrap();
    }

    #[test]
    fn a_selected_program_replaces_the_installed_one_without_changing_it() {
        let Fixture { dir: _dir, programs, installed, newer } = fixture();
        assert_eq!(programs.replacement_for(&installed), None);

        assert!(programs.select(&installed, &newer).unwrap());
        assert!(!programs.select(&installed, &newer).unwrap());

        let replacement = programs.replacement_for(&installed).unwrap();
        assert_eq!(fs::read_to_string(replacement).unwrap(), "version 2");
        assert_eq!(fs::read_to_string(installed).unwrap(), "version 1");
    }

    #[test]
    fn selecting_the_installed_program_deletes_the_uploaded_one() {
        let Fixture { dir: _dir, programs, installed, newer } = fixture();
        programs.select(&installed, &newer).unwrap();
        let replacement = programs.replacement_for(&installed).unwrap();

        assert!(programs.select(&installed, &installed).unwrap());

        assert_eq!(programs.current().unwrap(), None);
        assert!(!replacement.exists());
    }

    #[test]
    fn a_new_installed_program_wins_but_a_new_time_does_not() {
        let Fixture { dir: _dir, programs, installed, newer } = fixture();
        programs.select(&installed, &newer).unwrap();

        rewrite(&installed, "version 1");
        assert!(programs.replacement_for(&installed).is_some());

        rewrite(&installed, "version 3");
        assert_eq!(programs.replacement_for(&installed), None);
    }

    #[test]
    fn a_program_that_other_users_could_replace_is_not_started() {
        let Fixture { dir, programs, installed, newer } = fixture();
        programs.select(&installed, &newer).unwrap();

        fs::set_permissions(dir.path().join("data"), Permissions::from_mode(0o777)).unwrap();

        assert_eq!(programs.replacement_for(&installed), None);
    }

    #[test]
    fn a_program_that_other_users_could_replace_is_not_stored() {
        let Fixture { dir, programs, installed, newer } = fixture();
        drop(programs.lock().unwrap());
        fs::set_permissions(dir.path().join("data"), Permissions::from_mode(0o770)).unwrap();

        let error = programs.select(&installed, &newer).unwrap_err();

        assert!(error.to_string().contains("data: other users can write to this directory"));
        assert_eq!(programs.current().unwrap(), None);
    }

    #[test]
    fn a_program_with_another_hash_is_not_stored() {
        let Fixture { dir: _dir, programs, installed, newer } = fixture();
        let expected = sha256_of(&newer).unwrap();

        let error = programs.lock().unwrap().add(&installed, &expected).unwrap_err();

        assert_eq!(error.kind(), ErrorKind::InvalidData);
        assert_eq!(fs::read_dir(programs.dir.join(expected)).unwrap().count(), 0);
    }

    #[test]
    fn only_one_process_changes_the_programs_at_a_time() {
        let Fixture { dir: _dir, programs, installed, newer } = fixture();
        let _lock = programs.lock().unwrap();

        let error = programs.select(&installed, &newer).unwrap_err();

        assert_eq!(error.to_string(), "another upgrade of this minion is in progress");
    }
}
