//! Runs the program `git`, untouched by the configuration of the machine and its users.
//!
//! Every git has [`Limits`], which its children inherit, and is the kernel's first choice when the
//! machine runs out of memory.

use crate::engine::RepositoryError;
use crate::stream::BUFFER_BYTES;
use rustix::process::{Resource, getrlimit};
use std::io::{self, BufWriter, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

const SETTINGS: [&str; 14] = [
    "core.bare=true",
    "core.fsync=all",
    "core.hooksPath=/dev/null",
    // Larger blobs are streamed, and not searched for deltas.
    "core.bigFileThreshold=1m",
    "core.deltaBaseCacheLimit=64m",
    "core.packedGitWindowSize=16m",
    "core.packedGitLimit=64m",
    "gc.auto=0",
    "maintenance.auto=false",
    "pack.deltaCacheSize=64m",
    "pack.threads=1",
    // Otherwise a renamed directory is sent again.
    "pack.useSparse=false",
    "pack.windowMemory=128m",
    "pack.writeReverseIndex=false",
];

/// Git's largest allocation: enough for the largest file, and the end of a delta that claims
/// terabytes.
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

/// Sets the limits in `$1` and `$2`, and becomes git. Setting them from here after the start would
/// miss git's first children. Some containers forbid the change of the OOM score.
const LIMIT_AND_RUN: &str = r#"ulimit -d "$1" && ulimit -t "$2" || exit 125
shift 2
{ echo 1000 > /proc/self/oom_score_adj; } 2> /dev/null
exec git "$@""#;

/// The exit code of a shell that does not find its command.
const EXIT_NOT_FOUND: i32 = 127;

/// What one git may take.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// Its `RLIMIT_DATA`, in MiB.
    pub(super) memory_mib: u64,
    /// Its processor time. `None` for a git that answers many questions.
    pub(super) processor: Option<Duration>,
    /// How long the master waits for it to read or print anything.
    pub(super) silence: Duration,
}

impl Limits {
    /// For work on a whole repository, such as a clean-up. Memory grows with the number of objects.
    pub(super) const REPOSITORY: Self = Self::within(2048, Duration::from_secs(2 * 3600));

    /// For reading single objects.
    pub(super) const READER: Self =
        Self { memory_mib: Self::OBJECTS_MIB, processor: None, silence: Duration::from_secs(120) };

    /// Enough for the largest delta that is accepted, with its base, its result and the cache of
    /// bases.
    const OBJECTS_MIB: u64 = 512;

    /// For checking the objects of a client.
    pub(super) const fn foreign(within: Duration) -> Self {
        Self::within(Self::OBJECTS_MIB, within)
    }

    const fn within(memory_mib: u64, time: Duration) -> Self {
        Self { memory_mib, processor: Some(time), silence: time }
    }
}

/// A git that is yet to be started.
pub(super) struct Git {
    pub(super) command: Command,
    limits: Limits,
}

impl Git {
    pub(super) fn new(repository: &Path, arguments: &[&str], limits: Limits) -> Self {
        Self { command: command(repository, arguments, limits), limits }
    }
}

/// Returns `wanted` as an argument of `ulimit`, in `unit`s. The master's own limit holds if it is
/// lower.
fn ulimit(resource: Resource, wanted: Option<u64>, unit: u64) -> String {
    let lowest = wanted.into_iter().chain(getrlimit(resource).current).min();
    lowest.map_or_else(|| "unlimited".into(), |limit| (limit / unit).to_string())
}

fn command(repository: &Path, arguments: &[&str], limits: Limits) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", LIMIT_AND_RUN, "git"]);
    command.arg(ulimit(Resource::Data, Some(limits.memory_mib << 20), 1024));
    command.arg(ulimit(Resource::Cpu, limits.processor.map(|time| time.as_secs()), 1));
    command
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .env("GIT_DIR", repository);
    command.envs([
        ("GIT_CONFIG_NOSYSTEM", "1"),
        ("GIT_TERMINAL_PROMPT", "0"),
        ("GIT_ALLOC_LIMIT", ALLOCATION_MAX),
    ]);
    command
        .args(SETTINGS.iter().flat_map(|setting| ["-c", setting]))
        .args(arguments)
        .current_dir("/");
    command
}

/// Git's standard input or output. It is a socket, because a pipe has no timeouts.
pub(super) struct Channel {
    socket: UnixStream,
    silence: Duration,
}

impl Channel {
    /// Returns the master's end and git's.
    fn pair(silence: Duration) -> io::Result<(Self, OwnedFd)> {
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(silence))?;
        socket.set_write_timeout(Some(silence))?;
        Ok((Self { socket, silence }, theirs.into()))
    }

    /// Runs `transfer` again if a signal interrupts it: the kernel does not restart calls on a
    /// socket with a timeout.
    fn wait(
        &self,
        mut transfer: impl FnMut(&UnixStream) -> io::Result<usize>,
    ) -> io::Result<usize> {
        loop {
            match transfer(&self.socket) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let seconds = self.silence.as_secs();
                    let message = format!(
                        "git did not answer within {seconds} s; check this master's disk and load"
                    );
                    return Err(io::Error::new(io::ErrorKind::TimedOut, message));
                }
                outcome => return outcome,
            }
        }
    }
}

impl Read for Channel {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.wait(|mut socket| socket.read(buffer))
    }
}

impl Write for Channel {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wait(|mut socket| socket.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A running git. It is killed when it is dropped.
pub(super) struct Process {
    child: Child,
    complaint: Option<JoinHandle<String>>,
}

impl Process {
    /// Returns the process, its input and its output.
    pub(super) fn start(
        Git { mut command, limits }: Git,
    ) -> Result<(Self, Channel, Channel), RepositoryError> {
        let (input, stdin) = Channel::pair(limits.silence)?;
        let (output, stdout) = Channel::pair(limits.silence)?;
        let mut child = command
            .stdin(stdin)
            .stdout(stdout)
            .stderr(Stdio::piped())
            .spawn()
            .map_err(cannot_start)?;

        let Some(errors) = child.stderr.take() else { unreachable!("it is piped") };
        let mut process = Self { child, complaint: None };
        process.complaint =
            Some(std::thread::Builder::new().name("git-stderr".into()).spawn(|| drain(errors))?);
        Ok((process, input, output))
    }

    pub(super) fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for its end. `blame` says what a failure means unless the machine caused it.
    pub(super) fn finish(
        &mut self,
        blame: impl FnOnce(String) -> RepositoryError,
    ) -> Result<(), RepositoryError> {
        let status = self.child.wait()?;
        if status.success() {
            return Ok(());
        }

        let complaint =
            self.complaint.take().and_then(|thread| thread.join().ok()).unwrap_or_default();
        if status.code() == Some(EXIT_NOT_FOUND) {
            return Err(cannot_start(complaint));
        }

        let lower = complaint.to_lowercase();
        if !matches!(status.code(), Some(1 | 128))
            || MACHINE_FAULTS.iter().any(|words| lower.contains(words))
        {
            return Err(RepositoryError::Io(format!(
                "git failed on this master ({status}): {complaint}"
            )));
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

fn cannot_start(cause: impl std::fmt::Display) -> RepositoryError {
    RepositoryError::Io(format!("cannot start git ({cause}): every master needs git 2.39 or newer"))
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
    git: Git,
    feed: impl FnOnce(&mut dyn Write) -> Result<(), RepositoryError>,
    out: &mut dyn Write,
    blame: impl FnOnce(String) -> RepositoryError,
) -> Result<(), RepositoryError> {
    let (mut process, input, mut output) = Process::start(git)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `script` as a child of git, and returns what it prints.
    fn run_script(script: &str, limits: Limits) -> Result<String, RepositoryError> {
        let git = Git::new(
            Path::new("/absent"),
            &["-c", &format!("alias.script=!{script}"), "script"],
            limits,
        );
        let mut printed = Vec::new();
        run(git, text(""), &mut printed, RepositoryError::Refused)?;
        Ok(String::from_utf8_lossy(&printed).into_owned())
    }

    #[test]
    fn git_and_its_children_have_limits_of_memory_and_processor_time() {
        let printed = run_script("ulimit -d; ulimit -t", Limits::foreign(Duration::from_secs(77)));

        assert_eq!(printed, Ok("524288\n77\n".into()));
    }

    #[test]
    fn a_silent_git_is_given_up() {
        let limits = Limits { silence: Duration::from_millis(50), ..Limits::READER };

        let error = run_script("exec sleep 5", limits).expect_err("no answer");

        assert!(
            matches!(&error, RepositoryError::Io(why) if why.contains("git did not answer")),
            "{error:?}"
        );
    }
}
