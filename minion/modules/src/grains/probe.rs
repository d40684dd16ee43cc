//! Reads the files and runs the programs from which grains are collected.
//!
//! Every masterless call collects the grains, so a file is preferred to a program wherever both
//! give the same answer. The remaining programs run in parallel.

use crate::process::PATH;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

/// The time to wait for one program. It allows for one lost DNS query, which is repeated after 5 s.
const TIMEOUT: Duration = Duration::from_secs(6);

/// A program that runs in the background. It is killed when this value is dropped.
pub(super) struct Probe(Option<(Child, Receiver<Vec<u8>>)>);

impl Probe {
    /// Starts the program `name`, if it is installed.
    pub(super) fn start(name: &str, arguments: &[&str]) -> Self {
        let spawn = |path: PathBuf| {
            let mut command = Command::new(path);
            command.args(arguments).env_clear().env("PATH", PATH);
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()
        };
        let Some(mut child) = which(name).and_then(spawn) else { return Self(None) };

        // A thread reads the output, so that the wait for it can have a time limit. If the thread
        // cannot be started, the channel closes and the output is empty.
        let (sender, receiver) = mpsc::channel();
        if let Some(mut stdout) = child.stdout.take() {
            let read = move || {
                let mut bytes = Vec::new();
                if stdout.read_to_end(&mut bytes).is_ok() {
                    drop(sender.send(bytes));
                }
            };
            drop(std::thread::Builder::new().name("grains".into()).spawn(read));
        }
        Self(Some((child, receiver)))
    }

    /// Waits for the program and returns its trimmed standard output. The output is empty if the
    /// program is not installed or exceeds the time limit.
    pub(super) fn output(self) -> String {
        let bytes = self.0.as_ref().and_then(|(_, receiver)| receiver.recv_timeout(TIMEOUT).ok());
        String::from_utf8_lossy(&bytes.unwrap_or_default()).trim().into()
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        if let Some((child, _)) = &mut self.0 {
            // Both calls fail only if the program has already been reaped.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Returns the path of the program `name` in the search path for commands, or `None` if it is not
/// installed. An absolute `name` is returned if it exists.
pub(super) fn which(name: &str) -> Option<PathBuf> {
    PATH.split(':').map(|dir| Path::new(dir).join(name)).find(|path| path.is_file())
}

/// Returns the trimmed content of the file `path`, or `None` if it cannot be read.
pub(super) fn read(path: impl AsRef<Path>) -> Option<String> {
    Some(String::from_utf8_lossy(&std::fs::read(path).ok()?).trim().into())
}

/// Returns the trimmed content of the file `path`, or an empty string if it cannot be read.
pub(super) fn read_or_empty(path: impl AsRef<Path>) -> String {
    read(path).unwrap_or_default()
}

/// Returns the sorted names in the directory `dir`, or none if it cannot be read.
pub(super) fn names_in(dir: &str) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<String> =
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// Returns the device and the inode of `path`, or `None` if they cannot be read.
pub(super) fn file_identity(path: &str) -> Option<(u64, u64)> {
    std::fs::metadata(path).ok().map(|found| (found.dev(), found.ino()))
}

/// Returns a text that changes whenever the file `path` is modified or replaced, or `None` if the
/// file does not exist.
pub(super) fn version_of_file(path: &Path) -> Option<String> {
    let found = std::fs::metadata(path).ok()?;
    Some(format!("{} {}.{:09}", found.ino(), found.ctime(), found.ctime_nsec()))
}

/// Returns the target of the symbolic link `path`, or `None` if it cannot be read.
pub(super) fn link_target(path: &str) -> Option<String> {
    Some(std::fs::read_link(path).ok()?.to_string_lossy().into_owned())
}

pub(super) fn exists(path: &str) -> bool {
    Path::new(path).exists()
}
