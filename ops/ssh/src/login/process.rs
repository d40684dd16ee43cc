//! Starts `ssh`, and keeps the end of what it writes to standard error.

use super::askpass::Askpass;
use super::error::{LoginError, quote};
use super::script::MARKER;
use super::{options, version};
use crate::roster::{Host, Password};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// The exit code of `ssh` for its own failures. Any other code comes from the remote command.
pub(super) const SSH_FAILED: i32 = 255;

/// The number of bytes that are kept from the end of standard error. The longest message of `ssh`,
/// about a changed host key, has about one kilobyte.
const STDERR_BYTES_MAX: usize = 8192;

/// The time that `ssh` gets to exit after its input has been closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The time that `ssh` gets to exit if the login has a terminal. It is short because a terminal
/// does not pass the end of the input on to the host.
const TERMINAL_EXIT_TIMEOUT: Duration = Duration::from_millis(500);

/// The time for reading the rest of standard error after `ssh` has exited. A `ProxyCommand` or a
/// shared connection may keep the pipe open for much longer.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A running `ssh`, which is killed when this value is dropped.
pub struct SshProcess {
    child: Child,
    has_terminal: bool,
    /// The password that sudo has been given, and that a wrapper of sudo might repeat.
    password: Option<Password>,
    stderr: watch::Receiver<Vec<u8>>,
    _stderr_reader: AbortOnDropHandle<()>,
}

/// The standard streams of `ssh`.
pub(super) struct Pipes {
    pub stdin: ChildStdin,
    pub stdout: ChildStdout,
    pub stderr: ChildStderr,
}

/// The way in which `ssh` has ended.
pub(super) struct Exit {
    /// The exit code, or `None` if `ssh` was killed.
    pub code: Option<i32>,
    /// The end of standard error, which is not sanitized.
    pub stderr: String,
}

impl SshProcess {
    /// Takes over `child`, and reads its standard error in a task.
    pub(super) fn new(child: Child, stderr: ChildStderr, has_terminal: bool) -> Self {
        let (sender, receiver) = watch::channel(Vec::new());
        let reader = AbortOnDropHandle::new(tokio::spawn(keep_tail(stderr, sender)));
        Self { child, has_terminal, password: None, stderr: receiver, _stderr_reader: reader }
    }

    /// Returns a receiver of the last bytes of standard error, which is updated as `ssh` writes.
    pub(super) fn stderr(&self) -> watch::Receiver<Vec<u8>> {
        self.stderr.clone()
    }

    /// Keeps `password` out of all messages about this process.
    pub(super) fn hide(&mut self, password: Option<Password>) {
        self.password = password;
    }

    /// Ends `ssh` after its tunnel has broken, and returns the last message of `ssh` or of the
    /// minion, or else the exit status. The result is one line that is safe to print.
    pub async fn explain_exit(&mut self) -> String {
        let cause = self.finish().await.last_words();
        if self.has_terminal {
            return format!("{cause}; see saltern-errors beside the program on the host");
        }
        cause
    }

    /// Ends `ssh` after its tunnel has closed.
    pub(super) async fn finish(&mut self) -> Exit {
        let timeout = if self.has_terminal { TERMINAL_EXIT_TIMEOUT } else { EXIT_TIMEOUT };
        self.wait(timeout, "").await
    }

    /// Ends `ssh` after a failed login. `noise` is the part of standard output that was not a reply
    /// of the script.
    pub(super) async fn finish_failed(&mut self, noise: &str) -> Exit {
        self.wait(EXIT_TIMEOUT, noise).await
    }

    /// Waits up to `timeout` for `ssh` to exit, and kills it otherwise.
    async fn wait(&mut self, timeout: Duration, noise: &str) -> Exit {
        let code = match tokio::time::timeout(timeout, self.child.wait()).await {
            Ok(status) => status.ok().and_then(|status| status.code()),
            Err(_) => {
                // Killing fails only if the process has exited in the meantime.
                let _ = self.child.kill().await;
                None
            }
        };

        let drained = async { while self.stderr.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, drained).await;
        let mut stderr = String::from_utf8_lossy(&self.stderr.borrow()).into_owned();

        // A terminal sends the host's errors to standard output.
        if self.has_terminal && code != Some(SSH_FAILED) {
            stderr = format!("{stderr}\n{noise}");
        }
        if let Some(password) = self.password.as_ref().filter(|it| !it.expose().is_empty()) {
            stderr = stderr.replace(password.expose(), "***");
        }
        Exit { code, stderr }
    }
}

impl Exit {
    /// Returns the lines of standard error that are neither empty nor a prompt of sudo.
    pub fn lines(&self) -> impl DoubleEndedIterator<Item = &str> {
        let lines = self.stderr.lines().map(str::trim);
        lines.filter(|line| !line.is_empty() && !line.starts_with(MARKER))
    }

    /// Returns the sanitized last line of standard error, or else describes the exit status.
    pub fn last_words(&self) -> String {
        match (self.lines().next_back(), self.code) {
            (Some(line), _) => quote(line),
            (None, Some(code)) => format!("ssh exited with {code}"),
            (None, None) => "ssh was killed".to_owned(),
        }
    }
}

/// Returns whether a `ControlMaster` is logged in to `host`, so that `ssh` runs commands over its
/// connection. This does not contact the host.
pub(super) async fn has_shared_connection(host: &Host) -> bool {
    let arguments = options::arguments(host, "true", false);
    let mut ssh = Command::new("ssh");
    ssh.args(["-O", "check"]).args(arguments).kill_on_drop(true);
    ssh.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());

    let checked = tokio::time::timeout(EXIT_TIMEOUT, ssh.status()).await;
    matches!(checked, Ok(Ok(status)) if status.success())
}

/// Starts `ssh`, which runs `command` on `host` and sends its prompts to `askpass`.
///
/// Fails if `ssh` cannot be started or is too old for a password.
pub(super) async fn spawn(
    host: &Host,
    askpass: &Askpass,
    command: &str,
    terminal: bool,
) -> Result<(Child, Pipes), LoginError> {
    version::check(host).await?;

    let mut ssh = Command::new("ssh");

    // `ssh` starts a jump host's process through `$SHELL`, which a service account lacks.
    let shell = PathBuf::from(std::env::var_os("SHELL").unwrap_or_default());
    if shell.ends_with("nologin") || shell.ends_with("false") {
        ssh.env("SHELL", "/bin/sh");
    }

    let mut child = ssh
        .args(options::arguments(host, command, terminal))
        .env("SSH_ASKPASS", askpass.program())
        .env("SSH_ASKPASS_REQUIRE", "force")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| LoginError::Ssh(error.to_string()))?;

    let pipes = Pipes {
        stdin: child.stdin.take().expect("standard input is a pipe"),
        stdout: child.stdout.take().expect("standard output is a pipe"),
        stderr: child.stderr.take().expect("standard error is a pipe"),
    };
    Ok((child, pipes))
}

/// Reads `stderr` to its end, and keeps its last [`STDERR_BYTES_MAX`] bytes in `tail`.
async fn keep_tail(mut stderr: ChildStderr, tail: watch::Sender<Vec<u8>>) {
    let mut buffer = vec![0; STDERR_BYTES_MAX];
    while let Ok(count @ 1..) = stderr.read(&mut buffer).await {
        tail.send_modify(|tail| {
            tail.extend_from_slice(&buffer[..count]);
            tail.drain(..tail.len().saturating_sub(STDERR_BYTES_MAX));
        });
    }
}
