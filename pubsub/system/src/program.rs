//! Runs an external program for a master, such as `curl` or `gpg`, and collects its output.
//!
//! Run time and output size are limited. A program that exceeds either limit is killed together
//! with its process group. Tokens and passwords are passed through standard input, never on a
//! command line.

use rustix::process::{Pid, Signal, kill_process_group};
use std::io;
use std::process::{ExitStatus, Output, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

/// The maximum size of standard error that an error message quotes, in bytes. Longer output is
/// omitted rather than cut, because a cut could split a secret before it is masked.
const STDERR_BYTES_MAX: usize = 64 << 10;

/// The limits of one run of a program.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The time within which the program must exit.
    pub timeout: Duration,
    /// The maximum size of the standard output, and of the standard error, in bytes.
    pub output_bytes_max: usize,
}

/// The reason why a program gave no result.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    /// The program could not be started, or did not run to its end.
    #[error("cannot run {program} on the master: {reason}")]
    Unfinished {
        /// The name of the program.
        program: String,
        /// The reason why it did not finish.
        reason: Unfinished,
    },
    /// The program ran to its end, and reported a failure.
    #[error("{program} failed on the master ({status}): {details}")]
    Failed {
        /// The name of the program.
        program: String,
        /// Its exit code, or the signal that ended it.
        status: ExitStatus,
        /// Its standard error, or a note that this is too long.
        details: String,
    },
}

/// The reason why a program did not run to its end.
#[derive(Debug, thiserror::Error)]
pub enum Unfinished {
    /// The program could not be started.
    #[error(transparent)]
    NotStarted(io::Error),
    /// Its output or its exit code could not be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The program exceeded this time limit.
    #[error("timed out after {} s", .0.as_secs())]
    TimedOut(Duration),
    /// The program wrote more than this number of bytes.
    #[error("its output exceeds the limit of {0} bytes")]
    TooMuchOutput(usize),
}

/// Runs `command` with `input` on its standard input, and returns its output whatever its exit
/// code. Fails if the program cannot start or exceeds one of the `limits`.
///
/// The program runs in `/`, unless `command` has a directory.
pub async fn output(
    command: &mut Command,
    input: &[u8],
    limits: Limits,
) -> Result<Output, ProgramError> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.env_remove("NOTIFY_SOCKET").process_group(0).kill_on_drop(true);
    if command.as_std().get_current_dir().is_none() {
        command.current_dir("/");
    }

    let output = run_within(command, input, limits).await;
    output.map_err(|reason| ProgramError::Unfinished { program: name_of(command), reason })
}

/// Runs `command` as [`output`] does, and returns its standard output. Also fails unless the
/// program exits successfully.
pub async fn stdout(
    command: &mut Command,
    input: &[u8],
    limits: Limits,
) -> Result<Vec<u8>, ProgramError> {
    let Output { status, stdout, stderr } = output(command, input, limits).await?;
    if status.success() {
        return Ok(stdout);
    }

    let details = match stderr.len() {
        ..=STDERR_BYTES_MAX => String::from_utf8_lossy(&stderr).trim().to_owned(),
        bytes => format!("its error output is too long to show ({bytes} bytes)"),
    };
    Err(ProgramError::Failed { program: name_of(command), status, details })
}

fn name_of(command: &Command) -> String {
    command.as_std().get_program().display().to_string()
}

/// Starts `command`, and kills it unless it ends within the `limits`.
async fn run_within(
    command: &mut Command,
    input: &[u8],
    limits: Limits,
) -> Result<Output, Unfinished> {
    let mut child = command.spawn().map_err(Unfinished::NotStarted)?;
    let running = communicate(&mut child, input, limits.output_bytes_max);
    let output = tokio::time::timeout(limits.timeout, running).await;

    // The child has an id only until it has been waited for. If it still has one, it did not
    // finish, so kill its process group.
    if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
        let _ = kill_process_group(group, Signal::KILL);
    }
    output.unwrap_or(Err(Unfinished::TimedOut(limits.timeout)))
}

/// Writes `input` to `child`, collects up to `bytes_max` of each output, and waits for it to exit.
async fn communicate(
    child: &mut Child,
    input: &[u8],
    bytes_max: usize,
) -> Result<Output, Unfinished> {
    let stdin = child.stdin.take();
    let feed = async {
        if let Some(mut stdin) = stdin {
            // A program need not read its input.
            let _ = stdin.write_all(input).await;
        }
        Ok(())
    };

    let ((), stdout, stderr) = tokio::try_join!(
        feed,
        read_bounded(child.stdout.take(), bytes_max),
        read_bounded(child.stderr.take(), bytes_max)
    )?;
    Ok(Output { status: child.wait().await?, stdout, stderr })
}

/// Reads `stream` to its end. Fails if it has more than `bytes_max` bytes.
async fn read_bounded(
    stream: Option<impl AsyncRead + Unpin>,
    bytes_max: usize,
) -> Result<Vec<u8>, Unfinished> {
    let mut bytes = Vec::new();
    if let Some(stream) = stream
        && stream.take((bytes_max as u64).saturating_add(1)).read_to_end(&mut bytes).await?
            > bytes_max
    {
        return Err(Unfinished::TooMuchOutput(bytes_max));
    }
    Ok(bytes)
}
