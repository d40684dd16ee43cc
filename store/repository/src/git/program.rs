//! Runs the `git` program, isolated from the configuration of the machine and its users.
//!
//! Every git process has [`Limits`], which its children inherit. It is also the first process that
//! the kernel kills when the machine runs out of memory.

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

/// The configuration that is passed to every git process with `-c`.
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

/// The limit of a single allocation in git. It is enough for the largest allowed file, and stops a
/// delta that declares terabytes.
const ALLOCATION_MAX: &str = "1100m";

/// The number of bytes of git's error output that are kept for the error message.
const STDERR_BYTES_MAX: u64 = 2048;

/// Lower-case phrases in git's error output which show that the machine is at fault, and not the
/// data.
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

/// A shell script that sets the memory limit `$1` and the CPU limit `$2`, and then executes git.
///
/// Setting the limits from this process after the start would miss git's first children. A failure
/// to raise the OOM score is ignored, because some containers forbid that.
const LIMIT_AND_RUN: &str = r#"ulimit -d "$1" && ulimit -t "$2" || exit 125
shift 2
{ echo 1000 > /proc/self/oom_score_adj; } 2> /dev/null
exec git "$@""#;

/// The exit code of a shell that does not find its command.
const EXIT_NOT_FOUND: i32 = 127;

/// The resource limits of one git process.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// The memory limit (`RLIMIT_DATA`), in MiB.
    pub(super) memory_mib: u64,
    /// The CPU time limit. `None` for a long-lived process that serves many requests.
    pub(super) cpu_time: Option<Duration>,
    /// The longest time that the master waits for git to read input or to print output.
    pub(super) io_timeout: Duration,
}

impl Limits {
    /// The limits for work on a whole repository, such as garbage collection. Git's memory use
    /// grows with the number of objects.
    pub(super) const REPOSITORY: Self = Self::with_timeout(2048, Duration::from_secs(2 * 3600));

    /// The limits for a long-lived process that reads single objects.
    pub(super) const READER: Self = Self {
        memory_mib: Self::OBJECTS_MIB,
        cpu_time: None,
        io_timeout: Duration::from_secs(120),
    };

    /// The memory limit for handling single objects, in MiB. It is enough for the largest accepted
    /// delta with its base, its result and git's cache of bases.
    const OBJECTS_MIB: u64 = 512;

    /// Returns the limits for checking a client's objects within `timeout`.
    pub(super) const fn for_untrusted(timeout: Duration) -> Self {
        Self::with_timeout(Self::OBJECTS_MIB, timeout)
    }

    const fn with_timeout(memory_mib: u64, time: Duration) -> Self {
        Self { memory_mib, cpu_time: Some(time), io_timeout: time }
    }
}

/// A git command that has not been started yet, with its limits.
pub(super) struct Git {
    pub(super) command: Command,
    limits: Limits,
}

impl Git {
    pub(super) fn new(repository: &Path, arguments: &[&str], limits: Limits) -> Self {
        Self { command: command(repository, arguments, limits), limits }
    }
}

/// Formats `limit` as an argument of `ulimit`, in multiples of `unit`. If this process has a lower
/// limit for `resource`, that one is used.
fn ulimit(resource: Resource, limit: Option<u64>, unit: u64) -> String {
    let lowest = limit.into_iter().chain(getrlimit(resource).current).min();
    lowest.map_or_else(|| "unlimited".into(), |lowest| (lowest / unit).to_string())
}

/// Builds the command that runs git on `repository` under `limits`, with only `PATH` from this
/// process's environment.
fn command(repository: &Path, arguments: &[&str], limits: Limits) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", LIMIT_AND_RUN, "git"]);
    command.arg(ulimit(Resource::Data, Some(limits.memory_mib << 20), 1024));
    command.arg(ulimit(Resource::Cpu, limits.cpu_time.map(|time| time.as_secs()), 1));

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

/// The master's end of git's standard input or output. It is a socket, because pipes do not support
/// timeouts.
pub(super) struct Channel {
    socket: UnixStream,
    timeout: Duration,
}

impl Channel {
    /// Creates a connected pair, and returns the master's end and git's end.
    fn pair(timeout: Duration) -> io::Result<(Self, OwnedFd)> {
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        Ok((Self { socket, timeout }, theirs.into()))
    }

    /// Runs `transfer` on the socket, and turns a timeout into a descriptive error.
    ///
    /// The transfer is repeated if a signal interrupts it, because the kernel does not restart
    /// calls on a socket with a timeout.
    fn wait(
        &self,
        mut transfer: impl FnMut(&UnixStream) -> io::Result<usize>,
    ) -> io::Result<usize> {
        loop {
            match transfer(&self.socket) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    let seconds = self.timeout.as_secs();
                    let message = format!(
                        "git timed out after {seconds} s; check this master's disk and load"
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

/// A running git process. It is killed when this value is dropped.
pub(super) struct Process {
    child: Child,
    /// The thread that collects git's error output.
    stderr_thread: Option<JoinHandle<String>>,
}

impl Process {
    /// Starts git, and returns the process with its standard input and standard output.
    pub(super) fn start(
        Git { mut command, limits }: Git,
    ) -> Result<(Self, Channel, Channel), RepositoryError> {
        let (input, stdin) = Channel::pair(limits.io_timeout)?;
        let (output, stdout) = Channel::pair(limits.io_timeout)?;
        let mut child = command
            .stdin(stdin)
            .stdout(stdout)
            .stderr(Stdio::piped())
            .spawn()
            .map_err(cannot_start)?;

        let Some(errors) = child.stderr.take() else { unreachable!("it is piped") };
        let mut process = Self { child, stderr_thread: None };
        process.stderr_thread =
            Some(std::thread::Builder::new().name("git-stderr".into()).spawn(|| drain(errors))?);
        Ok((process, input, output))
    }

    pub(super) fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for git to exit.
    ///
    /// A failure that the machine caused, such as a full disk or a kill signal, gives `Io`. For any
    /// other failure, `to_error` turns git's error output into the error.
    pub(super) fn finish(
        &mut self,
        to_error: impl FnOnce(String) -> RepositoryError,
    ) -> Result<(), RepositoryError> {
        let status = self.child.wait()?;
        if status.success() {
            return Ok(());
        }

        let stderr =
            self.stderr_thread.take().and_then(|thread| thread.join().ok()).unwrap_or_default();
        if status.code() == Some(EXIT_NOT_FOUND) {
            return Err(cannot_start(stderr));
        }

        // Git reports errors with the exit codes 1 and 128. Any other status means that it crashed
        // or was killed.
        let lower = stderr.to_lowercase();
        if !matches!(status.code(), Some(1 | 128))
            || MACHINE_FAULTS.iter().any(|phrase| lower.contains(phrase))
        {
            return Err(RepositoryError::Io(format!(
                "git failed on this master ({status}): {stderr}"
            )));
        }

        Err(to_error(stderr))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn cannot_start(reason: impl std::fmt::Display) -> RepositoryError {
    RepositoryError::Io(format!(
        "cannot start git: {reason}; install git 2.39 or newer on every master"
    ))
}

/// Reads git's error output to its end, and returns the beginning as a single line.
fn drain(mut errors: impl Read) -> String {
    let mut kept = Vec::new();
    // Read errors are ignored, because the exit status reports a failure even without a message.
    let _ = errors.by_ref().take(STDERR_BYTES_MAX).read_to_end(&mut kept);
    let _ = io::copy(&mut errors, &mut io::sink());
    String::from_utf8_lossy(&kept).trim().replace('\n', "; ").replace(char::is_control, " ")
}

/// Runs git to completion. `feed` writes its input, and its output is then copied to `out`. The
/// command must read all its input before it prints much, or both sides block.
///
/// If git fails because of the data, `to_error` turns its error output into the error.
pub(super) fn run(
    git: Git,
    feed: impl FnOnce(&mut dyn Write) -> Result<(), RepositoryError>,
    out: &mut dyn Write,
    to_error: impl FnOnce(String) -> RepositoryError,
) -> Result<(), RepositoryError> {
    let (mut process, input, mut output) = Process::start(git)?;
    let mut input = BufWriter::with_capacity(BUFFER_BYTES, input);
    let feed_result = feed(&mut input).and_then(|()| Ok(input.flush()?));
    drop(input);
    if let Err(refused @ RepositoryError::Refused(_)) = feed_result {
        return Err(refused);
    }

    io::copy(&mut output, out)?;

    // Prefer git's own error to the broken pipe that its exit caused.
    process.finish(to_error).and(feed_result)
}

/// Returns a `feed` function for [`run`] that writes `text` to git's input.
pub(super) fn feed_text(text: &str) -> impl FnOnce(&mut dyn Write) -> Result<(), RepositoryError> {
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
        run(git, feed_text(""), &mut printed, RepositoryError::Refused)?;
        Ok(String::from_utf8_lossy(&printed).into_owned())
    }

    #[test]
    fn git_and_its_children_have_limits_of_memory_and_processor_time() {
        let printed =
            run_script("ulimit -d; ulimit -t", Limits::for_untrusted(Duration::from_secs(77)));

        assert_eq!(printed, Ok("524288\n77\n".into()));
    }

    #[test]
    fn git_times_out_if_it_prints_nothing() {
        let limits = Limits { io_timeout: Duration::from_millis(50), ..Limits::READER };

        let error = run_script("exec sleep 5", limits).expect_err("no answer");

        assert!(
            matches!(&error, RepositoryError::Io(message) if message.contains("git timed out after")),
            "{error:?}"
        );
    }
}
