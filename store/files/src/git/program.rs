//! Runs the program `git`, untouched by the configuration of the machine and its users.

use crate::engine::RepositoryError;
use crate::stream::BUFFER_BYTES;
use std::io::{self, BufWriter, Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::thread::JoinHandle;

const SETTINGS: [&str; 11] = [
    "core.bare=true",
    "core.fsync=all",
    "core.hooksPath=/dev/null",
    // Larger blobs are streamed, and not searched for deltas.
    "core.bigFileThreshold=1m",
    "core.packedGitWindowSize=16m",
    "core.packedGitLimit=64m",
    "gc.auto=0",
    "maintenance.auto=false",
    "pack.threads=1",
    // Otherwise a renamed folder is sent again.
    "pack.useSparse=false",
    "pack.writeReverseIndex=false",
];

/// Git's largest allocation: enough for the largest file, and the end of a delta that claims terabytes.
const ALLOCATION_MAX: &str = "1100m";

/// How much of git's error output is kept, in bytes.
const COMPLAINT_BYTES_MAX: u64 = 2048;

/// Words in git's error output, in lower case, that blame the machine and not the data.
const MACHINE_FAULTS: [&str; 9] = [
    "no space left",
    "out of diskspace",
    "quota exceeded",
    "out of memory",
    "cannot allocate",
    "too many open files",
    "permission denied",
    "read-only file system",
    "temporarily unavailable",
];

pub(super) fn command(repository: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new("git");
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).env("GIT_DIR", repository);
    command.envs([("GIT_CONFIG_NOSYSTEM", "1"), ("GIT_TERMINAL_PROMPT", "0"), ("GIT_ALLOC_LIMIT", ALLOCATION_MAX)]);
    command.args(SETTINGS.iter().flat_map(|setting| ["-c", setting])).args(arguments).current_dir("/");
    command
}

/// A running git. It is killed when it is dropped.
pub(super) struct Process {
    child: Child,
    complaint: Option<JoinHandle<String>>,
}

impl Process {
    pub(super) fn start(mut command: Command) -> Result<(Self, ChildStdin, ChildStdout), RepositoryError> {
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = spawned.map_err(|error| {
            RepositoryError::Io(format!("cannot start git ({error}): every master needs git 2.39 or newer"))
        })?;
        let pipes = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let (Some(input), Some(output), Some(errors)) = pipes else { unreachable!("all three are piped") };
        let mut process = Self { child, complaint: None };
        process.complaint = Some(std::thread::Builder::new().name("git-stderr".into()).spawn(|| drain(errors))?);
        Ok((process, input, output))
    }

    pub(super) fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for its end. `blame` says what a failure means unless the machine caused it.
    pub(super) fn finish(&mut self, blame: impl FnOnce(String) -> RepositoryError) -> Result<(), RepositoryError> {
        let status = self.child.wait()?;
        if status.success() {
            return Ok(());
        }
        let complaint = self.complaint.take().and_then(|thread| thread.join().ok()).unwrap_or_default();
        let lower = complaint.to_lowercase();
        if !matches!(status.code(), Some(1 | 128)) || MACHINE_FAULTS.iter().any(|words| lower.contains(words)) {
            return Err(RepositoryError::Io(format!("git failed on this master ({status}): {complaint}")));
        }
        Err(blame(complaint))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if it has ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads `errors` to its end, and gives its beginning as one line.
fn drain(mut errors: impl Read) -> String {
    let mut kept = Vec::new();
    // The exit status tells of a failure even if its words are lost.
    let _ = errors.by_ref().take(COMPLAINT_BYTES_MAX).read_to_end(&mut kept);
    let _ = io::copy(&mut errors, &mut io::sink());
    String::from_utf8_lossy(&kept).trim().replace('\n', "; ").replace(char::is_control, " ")
}

/// Runs a command that reads all of its input, which `feed` writes, before it prints much.
pub(super) fn run(
    command: Command,
    feed: impl FnOnce(&mut dyn Write) -> Result<(), RepositoryError>,
    out: &mut dyn Write,
    blame: impl FnOnce(String) -> RepositoryError,
) -> Result<(), RepositoryError> {
    let (mut process, input, mut output) = Process::start(command)?;
    let mut input = BufWriter::with_capacity(BUFFER_BYTES, input);
    let fed = feed(&mut input).and_then(|()| Ok(input.flush()?));
    drop(input);
    if let Err(refused @ RepositoryError::Refused(_)) = fed {
        return Err(refused);
    }
    io::copy(&mut output, out)?;
    // Git's reason for ending says more than the broken pipe that follows.
    process.finish(blame).and(fed)
}

/// Feeds `text` to [`run`].
pub(super) fn text(text: &str) -> impl FnOnce(&mut dyn Write) -> Result<(), RepositoryError> {
    |input| Ok(input.write_all(text.as_bytes())?)
}
