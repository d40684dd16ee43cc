//! The series that every Linux host has.
//!
//! Their names, labels and values are those of node_exporter, except that the times of all
//! processors are summed. They are a selection, because every master stores every value.

mod devices;
mod filesystems;
mod kernel;

use crate::config::Exclusions;
use crate::sample::Reading;
use filesystems::Filesystems;
use kernel::Kernel;

/// The reader of the built-in series.
pub(crate) struct Builtin {
    exclusions: Exclusions,
    kernel: Kernel,
    filesystems: Filesystems,
}

impl Builtin {
    pub fn new(exclusions: Exclusions) -> Self {
        Self { exclusions, kernel: Kernel::default(), filesystems: Filesystems::default() }
    }

    /// Reads all built-in series, the most important ones first.
    pub async fn read(&mut self) -> Vec<Reading> {
        // The kernel generates the files in `/proc` from memory, so reading them does not block.
        let kernel = self.kernel.read(&read_proc);
        let interfaces = devices::read_interfaces(&read_proc, &self.exclusions.interfaces);
        let disks = devices::read_disks(&read_proc, &self.exclusions.disks);

        let mut readings = vec![kernel];
        match read_proc("self/mounts") {
            Ok(mounts) => {
                let space = filesystems::read_space;
                readings.extend(self.filesystems.read(&mounts, &self.exclusions, space).await);
            }
            Err(error) => readings.push(Reading::failed("file systems", error)),
        }
        readings.extend([interfaces, disks]);
        readings
    }
}

/// A function that returns the text of a file, given its path below `/proc`.
type ReadProc<'a> = &'a dyn Fn(&str) -> Result<String, ProcError>;

/// The reason why a file in `/proc` cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read /proc/{path}: {cause}")]
struct ProcError {
    path: String,
    cause: std::io::Error,
}

/// Reads a file below `/proc`. The names of mounts and interfaces do not have to be UTF-8.
fn read_proc(path: &str) -> Result<String, ProcError> {
    match std::fs::read(format!("/proc/{path}")) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(cause) => Err(ProcError { path: path.into(), cause }),
    }
}

/// Returns a replacement for [`read_proc`] that knows only `files`.
#[cfg(test)]
fn fake_proc(files: &[(&str, &str)]) -> impl Fn(&str) -> Result<String, ProcError> {
    move |path| match files.iter().find(|(name, _)| *name == path) {
        Some((_, text)) => Ok((*text).to_owned()),
        None => Err(ProcError { path: path.into(), cause: std::io::ErrorKind::NotFound.into() }),
    }
}
