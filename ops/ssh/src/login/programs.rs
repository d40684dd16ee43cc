//! Finds the static minions that this machine can send to hosts.
//!
//! A host stores a minion under a name that identifies its contents. The name comes from the ELF
//! build id, so that a login to a host that has the program reads only its first few kilobytes.

use sha2::{Digest, Sha256};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::OnceCell;

/// The start of a static minion's file name. The output of `uname -m` follows it.
const PREFIX: &str = "saltern-minion-";

/// The number of bytes that are searched for the build id. Linkers put it right after the headers.
const HEADER_BYTES: u64 = 8192;

/// The number of bytes of a build id or a hash that become part of the name.
const ID_BYTES: usize = 8;

/// The maximum size of a minion, which is held in memory during uploads. A build with debug
/// information is well below it.
const PROGRAM_BYTES_MAX: u64 = 1 << 30;

/// The programs of this installation. Clones share the contents that have been read.
#[derive(Clone)]
pub struct Programs {
    directory: PathBuf,
    askpass: PathBuf,
    minions: Arc<[Minion]>,
}

/// The error for a program or directory of this installation that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot read {}: {cause}; check the installation of saltern", path.display())]
pub struct ProgramError {
    path: PathBuf,
    cause: String,
}

/// The static minion for one architecture.
pub(super) struct Minion {
    /// The name on hosts, as `ARCHITECTURE-ID`.
    pub name: String,
    /// The size, by which a host recognizes a truncated copy.
    pub size_bytes: u64,
    architecture: String,
    path: PathBuf,
    /// The file that `name` was derived from, even if an upgrade has replaced it since.
    file: Arc<File>,
    contents: OnceCell<Contents>,
}

/// The data that an upload needs.
pub(super) struct Contents {
    /// The whole program.
    pub bytes: Vec<u8>,
    /// The SHA-256 of `bytes`, in hexadecimal.
    pub sha256: String,
}

impl Programs {
    /// Finds the minions in the directory of the running program, which has to be `saltern`.
    ///
    /// Fails if the directory or a minion cannot be read. A missing minion is reported only when a
    /// host needs it.
    pub fn beside_current() -> Result<Self, ProgramError> {
        let current = std::env::current_exe()
            .map_err(|error| ProgramError::new(Path::new("/proc/self/exe"), &error))?;
        let programs = Self::in_directory(current.parent().unwrap_or(Path::new("/")))?;
        Ok(Self { askpass: current, ..programs })
    }

    /// Finds `saltern` and the minions in `directory`, which is an absolute path.
    ///
    /// Fails like [`Programs::beside_current`].
    pub fn in_directory(directory: &Path) -> Result<Self, ProgramError> {
        let unreadable = |error: io::Error| ProgramError::new(directory, &error);
        let mut minions = Vec::new();
        for entry in std::fs::read_dir(directory).map_err(unreadable)? {
            let file_name = entry.map_err(unreadable)?.file_name();
            let Some(architecture) = file_name.to_str().and_then(architecture_of) else { continue };

            let path = directory.join(&file_name);
            let minion = Minion::open(&path, architecture);
            minions.push(minion.map_err(|error| ProgramError::new(&path, &error))?);
        }

        Ok(Self {
            directory: directory.to_owned(),
            askpass: directory.join("saltern"),
            minions: minions.into(),
        })
    }

    /// Returns the directory of the programs.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the path of the static minion for `architecture`, as `uname -m` prints it, or `None`
    /// if there is no such minion.
    pub fn minion(&self, architecture: &str) -> Option<&Path> {
        let minion = self.minions.iter().find(|minion| minion.architecture == architecture)?;
        Some(&minion.path)
    }

    /// Returns the path of a minion that runs on this machine: the static one if there is one, and
    /// otherwise `saltern-minion`, which may not exist either.
    pub fn local(&self) -> PathBuf {
        match self.minion(std::env::consts::ARCH) {
            Some(path) => path.to_owned(),
            None => self.directory.join("saltern-minion"),
        }
    }

    /// Returns the program that answers the prompts of `ssh`.
    pub(super) fn askpass(&self) -> &Path {
        &self.askpass
    }

    /// Returns all static minions.
    pub(super) fn minions(&self) -> &[Minion] {
        &self.minions
    }
}

impl ProgramError {
    fn new(path: &Path, error: &io::Error) -> Self {
        Self { path: path.to_owned(), cause: error.to_string() }
    }
}

impl Minion {
    /// Opens the minion at `path`, and derives its name.
    fn open(path: &Path, architecture: &str) -> io::Result<Self> {
        let file = File::open(path)?;
        let size = file.metadata()?.len();
        let mut header = vec![0; size.min(HEADER_BYTES) as usize];
        file.read_exact_at(&mut header, 0)?;

        // Stripping keeps the build id, so the size is part of the name too.
        let id = match build_id(&header) {
            Some(id) => format!("{}{size:x}", hex::encode(id)),
            None => Contents::read(&file)?.sha256[..2 * ID_BYTES].to_owned(),
        };

        Ok(Self {
            name: format!("{architecture}-{id}"),
            size_bytes: size,
            architecture: architecture.to_owned(),
            path: path.to_owned(),
            file: Arc::new(file),
            contents: OnceCell::new(),
        })
    }

    /// Returns the contents, which are read and hashed once for all hosts.
    pub async fn contents(&self) -> Result<&Contents, ProgramError> {
        let read = || async {
            let file = self.file.clone();
            tokio::task::spawn_blocking(move || Contents::read(&file)).await?
        };
        let contents = self.contents.get_or_try_init(read).await;
        contents.map_err(|error: io::Error| ProgramError::new(&self.path, &error))
    }
}

impl Contents {
    /// Reads and hashes `file`.
    fn read(file: &File) -> io::Result<Self> {
        let size = file.metadata()?.len();
        if size > PROGRAM_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        let mut bytes = vec![0; size as usize];
        file.read_exact_at(&mut bytes, 0)?;
        let sha256 = hex::encode(Sha256::digest(&bytes));
        Ok(Self { bytes, sha256 })
    }
}

/// Returns the architecture in the file name of a static minion, or `None` for any other file.
fn architecture_of(file_name: &str) -> Option<&str> {
    let architecture = file_name.strip_prefix(PREFIX)?;
    let is_word = architecture.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    (is_word && !architecture.is_empty()).then_some(architecture)
}

/// Returns the first bytes of the GNU build id in the start of a little-endian ELF file, or `None`
/// if it has none.
///
/// The note consists of the name's length (4), the id's length, the type (3), the name and the id.
fn build_id(header: &[u8]) -> Option<&[u8]> {
    if !header.starts_with(b"\x7fELF") {
        return None;
    }
    header.windows(16 + ID_BYTES).step_by(4).find_map(|note| {
        let is_build_id = note[..4] == [4, 0, 0, 0]
            && usize::from(note[4]) >= ID_BYTES
            && note[8..16] == *b"\x03\0\0\0GNU\0";
        is_build_id.then(|| &note[16..])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the name that hosts give to a minion with these contents.
    fn name_of(contents: &[u8]) -> String {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("saltern-minion-x86_64"), contents).unwrap();
        Programs::in_directory(directory.path()).unwrap().minions()[0].name.clone()
    }

    #[test]
    fn the_name_comes_from_the_build_id_and_the_size() {
        let elf = b"\x7fELF\x04\0\0\0\x14\0\0\0\x03\0\0\0GNU\0abcdefghijklmnopqrst";

        assert_eq!(name_of(elf), "x86_64-616263646566676828");
    }

    #[test]
    fn a_program_without_a_build_id_is_named_by_its_hash() {
        assert_eq!(name_of(b"abc"), "x86_64-ba7816bf8f01cfea");
    }

    #[test]
    fn only_files_that_are_named_after_an_architecture_count() {
        assert_eq!(architecture_of("saltern-minion-aarch64"), Some("aarch64"));
        for other in ["saltern-minion", "saltern-minion-", "saltern-minion-x86_64.d"] {
            assert_eq!(architecture_of(other), None);
        }
    }

    #[test]
    fn a_missing_directory_is_named() {
        let error: ProgramError = Programs::in_directory(Path::new("/no/such")).err().unwrap();

        assert!(error.to_string().starts_with("cannot read /no/such: "), "{error}");
    }

    #[tokio::test]
    async fn an_upload_sends_the_file_that_the_name_was_derived_from() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("saltern-minion-x86_64");
        std::fs::write(&path, "old").unwrap();
        let programs = Programs::in_directory(directory.path()).unwrap();

        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "new").unwrap();

        assert_eq!(programs.minions()[0].contents().await.unwrap().bytes, b"old");
    }
}
