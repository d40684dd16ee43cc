//! Runs the external programs that a pillar rendering needs: commands, `curl`, `gpg` and `sops`.
//!
//! Run time and output size are limited. A program that exceeds either limit is killed together
//! with its process group. Tokens and passwords are passed through standard input, never on a
//! command line.

use rustix::process::{Pid, Signal, kill_process_group};
use saltern_system::panic;
use saltern_wire::limits::PILLAR_BYTES_MAX;
use std::io::{self, Write};
use std::process::{Output, Stdio};
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::runtime::Handle;

/// The time limit for one program.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(15);

/// The maximum size of standard error that an error message quotes, in bytes. Longer output is
/// omitted rather than cut, because a cut could split a secret before it is masked.
const STDERR_BYTES_MAX: usize = 64 << 10;

/// The options for `curl`. Redirects are not followed, because that would send the headers to
/// another server.
const CURL_OPTIONS: &str = "--disable --silent --show-error --globoff --path-as-is --proto \
                            =http,https --write-out %{http_code} --config -";

/// A runner of external programs, for use on threads that may block. It holds the runtime that
/// drives the programs' pipes.
#[derive(Clone)]
pub(crate) struct Programs(pub Handle);

impl Programs {
    /// Runs `command` with `input` on its standard input, and returns its output whatever its exit
    /// code. Fails if the program cannot start or exceeds the time or output limit.
    pub(crate) fn run(&self, command: &mut Command, input: &[u8]) -> Result<Output, String> {
        self.0.block_on(run_within(command, input, PROGRAM_TIMEOUT))
    }

    /// Runs `command` with `input` on its standard input, and returns its standard output. Fails
    /// unless the program exits successfully.
    pub(crate) fn stdout(&self, command: &mut Command, input: &[u8]) -> Result<Vec<u8>, String> {
        let output = self.run(command, input)?;
        successful_stdout(command, output)
    }

    /// Performs an HTTP GET, as [`curl`] describes.
    pub(crate) fn get(&self, options: &[(&str, String)]) -> Result<(u16, Vec<u8>), String> {
        self.0.block_on(curl(options, PROGRAM_TIMEOUT))
    }
}

/// Sends one HTTP request with `curl`, and returns the status code and the output. `options` are
/// pairs of `curl` option and value, and must include `url`. A switch has an empty value.
///
/// Fails with a message for the operator if a value cannot be sent, or if no complete response
/// arrives within `timeout`.
pub async fn curl(options: &[(&str, String)], timeout: Duration) -> Result<(u16, Vec<u8>), String> {
    let config = saltern_system::curl::config(options).map_err(|error| error.to_string())?;
    let mut command = Command::new("curl");
    command.args(CURL_OPTIONS.split(' '));
    let output = run_within(&mut command, config.as_bytes(), timeout).await?;
    let mut body = successful_stdout(&command, output)?;

    // `--write-out` appends the three digits of the status to the body.
    let status = body.split_off(body.len().saturating_sub(3));
    Ok((String::from_utf8_lossy(&status).parse().unwrap_or_default(), body))
}

/// Posts `body` as [`curl`] describes. Also fails if no temporary file can be written.
pub async fn curl_post(
    mut options: Vec<(&'static str, String)>,
    body: Vec<u8>,
    timeout: Duration,
) -> Result<(u16, Vec<u8>), String> {
    // Older versions of `curl` take at most 100 KiB from their options, so the body is a file.
    let stored = panic::spawn_blocking(move || {
        let mut file = NamedTempFile::new()?;
        file.write_all(&body).map(|()| file)
    });
    let file = stored.await.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
        format!("cannot write a temporary file: {error}; check the master's temporary directory")
    })?;

    // An empty `Expect` keeps `curl` from waiting for the permission to send a large body.
    options.push(("header", "Expect:".into()));
    options.push(("data-binary", format!("@{}", file.path().display())));
    curl(&options, timeout).await
}

/// Runs `command` with `input` on its standard input. Fails if the program cannot start, or exceeds
/// `timeout` or the output limit.
async fn run_within(
    command: &mut Command,
    input: &[u8],
    timeout: Duration,
) -> Result<Output, String> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.env_remove("NOTIFY_SOCKET").current_dir("/").process_group(0).kill_on_drop(true);
    let program = command.as_std().get_program().display().to_string();
    let failed = |error: io::Error| format!("cannot run {program} on the master: {error}");

    let mut child = command.spawn().map_err(failed)?;
    let timed_out = |_| Err(io::Error::other(format!("timed out after {} s", timeout.as_secs())));
    let output = tokio::time::timeout(timeout, communicate(&mut child, input)).await;

    // The child has an id only until it has been waited for. If it still has one, it did not
    // finish, so kill its process group.
    if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
        let _ = kill_process_group(group, Signal::KILL);
    }
    output.unwrap_or_else(timed_out).map_err(failed)
}

/// Returns the standard output of `command`. Fails unless the program has exited successfully.
fn successful_stdout(command: &Command, output: Output) -> Result<Vec<u8>, String> {
    let Output { status, stdout, stderr } = output;
    if status.success() {
        return Ok(stdout);
    }

    let details = match stderr.len() {
        ..=STDERR_BYTES_MAX => String::from_utf8_lossy(&stderr).trim().to_owned(),
        bytes => format!("its error output is too long to show ({bytes} bytes)"),
    };
    Err(format!(
        "{} failed on the master ({status}): {details}",
        command.as_std().get_program().display()
    ))
}

/// Returns a command that runs `line` with `/bin/sh`.
pub(crate) fn shell(line: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]);
    command
}

/// Writes `input` to `child`, collects its output, and waits for it to exit.
async fn communicate(child: &mut Child, input: &[u8]) -> io::Result<Output> {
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
        read_bounded(child.stdout.take()),
        read_bounded(child.stderr.take())
    )?;
    Ok(Output { status: child.wait().await?, stdout, stderr })
}

/// Reads `stream` to its end. Fails if it has more than `PILLAR_BYTES_MAX` bytes.
async fn read_bounded(stream: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(stream) = stream
        && stream.take(PILLAR_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).await?
            > PILLAR_BYTES_MAX
    {
        return Err(io::Error::other(format!(
            "its output exceeds the limit of {PILLAR_BYTES_MAX} bytes"
        )));
    }
    Ok(bytes)
}
