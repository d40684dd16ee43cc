//! The remote command, and the caller's side of the dialogue with it.
//!
//! The command is the same for all hosts, apart from `sudo` before it. All values travel as data:
//!
//! ```text
//! sudo:   saltern-login password      only if sudo asks
//! caller: PASSWORD
//! host:   saltern-login ready         only if sudo may ask, or has a terminal
//! caller: keep                        or `replace`, which asks for a new upload
//! caller: THIN_DIR                    an empty line for the default
//! caller: NAME:SIZE...                one ARCHITECTURE-ID for each minion that it has
//! caller: SET_PATH                    an empty line for the default
//! caller: CMD_UMASK                   in octal, or an empty line for the default
//! host:   saltern-login upload NAME   only if the host lacks its minion
//! caller: SIZE SHA256
//! host:   saltern-login ready
//! caller: the program
//! host:   saltern-login start DIRECTORY
//! minion: the greeting of the tunnel
//! ```
//!
//! Any other `saltern-login` line reports a failure. A host that has the minion needs no round
//! trip, unless sudo may ask or has a terminal.
//!
//! **Invariants.** Before the caller sends data for another program on the host, it waits for a
//! line that announces that program. No input is therefore lost, although `head` reads ahead, and
//! so does bash on a terminal. The password is sent only after a prompt, and at most once, because
//! repeated failures can lock an account.

use super::error::{LoginError, quote};
use super::programs::{Contents, Programs};
use crate::roster::{Host, Password};
use saltern_tunnel::GREETING;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::watch;

/// The script, with its comments.
const SCRIPT: &str = include_str!("start.sh");

/// The start of each line that the script sends.
pub(super) const MARKER: &str = "saltern-login ";

/// The maximum number of bytes that are skipped before a reply: 64 KiB from the start-up files of a
/// shell, and the newline with which the script ends their last line.
const NOISE_BYTES_MAX: usize = (64 << 10) + 1;

/// The number of skipped bytes that are kept, which is enough for the messages of sudo.
const NOISE_BYTES_KEPT: usize = 2048;

/// The number of bytes between two reports of progress.
const CHUNK_BYTES: usize = 64 << 10;

/// The time that a host may take to accept one chunk, or to verify and sync the whole program.
const UPLOAD_STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// The progress of an upload of the minion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Upload {
    /// The number of bytes that `ssh` has accepted.
    pub sent_bytes: u64,
    /// The size of the program.
    pub total_bytes: u64,
}

/// The choices for one login, which the failure of an earlier one may have changed.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Attempt {
    /// Whether the remote command gets a terminal, which sudo may require.
    pub terminal: bool,
    /// Whether the program is uploaded even if the host seems to have it.
    pub replaces: bool,
}

/// The caller's side of the dialogue, over the standard output and input of `ssh`.
pub(super) struct Dialogue<R, W> {
    reader: BufReader<R>,
    writer: W,
    /// The end of the output that was skipped.
    noise: Vec<u8>,
    has_sent_password: bool,
}

/// The reason why a dialogue has not started the minion.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Interruption {
    /// The reason is known.
    Failed(LoginError),
    /// The remote command has ended, and only its standard error says why.
    Ended(Stage),
}

/// The step at which the remote command has ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Logging in, or running the script.
    Login,
    /// Writing to this directory.
    Write(String),
    /// Starting the minion in this directory.
    Start(String),
}

/// A line of the script, without the marker. Both parts are sanitized.
struct Reply {
    kind: String,
    value: String,
}

/// Returns the command that the login shell of `host` runs.
///
/// With `sudo`, the whole script runs under it, so root never starts a file that the login user can
/// write.
pub(super) fn remote_command(host: &Host, attempt: Attempt) -> String {
    let script = script_line();
    if waits_for_sudo(host, attempt) {
        return format!("exec /bin/sh -c '{}' sh '{script}'", sudo_line(host, attempt));
    }

    let sudo = match (host.sudo, &host.sudo_user) {
        (false, _) => String::new(),
        (true, None) => "sudo -n -H -- ".to_owned(),
        (true, Some(user)) => format!("sudo -n -H -u '{user}' -- "),
    };
    format!("exec {sudo}/bin/sh -c '{script}' sh plain")
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> Dialogue<R, W> {
    /// Creates a dialogue that reads from the host with `reader`, and writes to it with `writer`.
    pub fn new(reader: R, writer: W) -> Self {
        Self { reader: BufReader::new(reader), writer, noise: Vec::new(), has_sent_password: false }
    }

    /// Returns the last bytes of the output that was not a reply of the script. On a terminal, that
    /// includes the error messages of the host. It is not sanitized.
    pub fn noise(&self) -> String {
        String::from_utf8_lossy(&self.noise).into_owned()
    }

    /// Returns whether sudo has been given the password.
    pub fn has_sent_password(&self) -> bool {
        self.has_sent_password
    }

    /// Returns the reader, with any bytes that have followed the greeting, and the writer.
    pub fn into_pipes(self) -> (BufReader<R>, W) {
        (self.reader, self.writer)
    }

    /// Runs the dialogue up to the minion's greeting. `stderr` holds the last bytes of the standard
    /// error of `ssh`, where sudo may prompt for the password.
    ///
    /// Fails if the host reports a failure, prints too much or times out, if sudo refuses the
    /// password, if the program cannot be read, or if the output ends early.
    pub async fn start_minion(
        &mut self,
        host: &Host,
        programs: &Programs,
        attempt: Attempt,
        stderr: watch::Receiver<Vec<u8>>,
        progress: &(dyn Fn(Upload) + Send + Sync),
    ) -> Result<(), Interruption> {
        let timed_out = |_| LoginError::Timeout { seconds: host.timeout.as_secs() };

        let first_reply = self.open(host, programs, attempt, stderr);
        let mut reply =
            tokio::time::timeout(host.timeout, first_reply).await.map_err(timed_out)??;

        if reply.kind == "upload"
            && let Some(minion) = programs.minions().iter().find(|it| it.name == reply.value)
        {
            let contents = minion.contents().await.map_err(LoginError::from)?;
            reply = self.send_program(contents, progress).await?;
        }
        if reply.kind != "start" {
            return Err(reply.into_failure(programs));
        }

        let mut greeting = [0; GREETING.len()];
        let read = tokio::time::timeout(host.timeout, self.reader.read_exact(&mut greeting));
        if read.await.map_err(timed_out)?.is_err() {
            return Err(Interruption::Ended(Stage::Start(reply.value)));
        }
        if greeting != GREETING.as_bytes() {
            return Err(LoginError::Unexpected(quote(&String::from_utf8_lossy(&greeting))).into());
        }
        Ok(())
    }

    /// Sends the directory and the names of the minions, and returns the first reply.
    async fn open(
        &mut self,
        host: &Host,
        programs: &Programs,
        attempt: Attempt,
        stderr: watch::Receiver<Vec<u8>>,
    ) -> Result<Reply, Interruption> {
        if waits_for_sudo(host, attempt) {
            let reply = self.pass_sudo(host.passwd.as_ref(), stderr).await?;
            if reply.kind != "ready" {
                return Err(reply.into_failure(programs));
            }
        }

        let action = if attempt.replaces { "replace" } else { "keep" };
        let directory = normalize(host.thin_dir.as_deref());
        let minions = programs.minions().iter();
        let names: Vec<String> =
            minions.map(|minion| format!("{}:{}", minion.name, minion.size_bytes)).collect();
        let path = host.set_path.as_deref().unwrap_or_default();
        let umask = host.cmd_umask.map(|bits| format!("{bits:03o}")).unwrap_or_default();
        let request = format!("{action}\n{directory}\n{}\n{path}\n{umask}\n", names.join(" "));

        // Writing fails if `ssh` has exited, which the reader notices too.
        let _ = self.writer.write_all(request.as_bytes()).await;
        read_reply(&mut self.reader, &mut self.noise).await
    }

    /// Answers the prompt of sudo, if there is one, and returns the first other reply.
    ///
    /// With a terminal, the prompt arrives on standard output like a reply. Otherwise it is a line
    /// in `stderr`.
    async fn pass_sudo(
        &mut self,
        password: Option<&Password>,
        mut stderr: watch::Receiver<Vec<u8>>,
    ) -> Result<Reply, Interruption> {
        let Self { reader, writer, noise, has_sent_password } = self;
        let Some(password) = password else { return read_reply(reader, noise).await };

        loop {
            // Reading is not cancel-safe, so the same future continues after a prompt.
            let mut reading = std::pin::pin!(read_reply(reader, noise));
            let reply = loop {
                let answered = usize::from(*has_sent_password);
                tokio::select! {
                    biased;
                    reply = &mut reading => break reply?,
                    () = wait_for_prompt(&mut stderr, answered) => {}
                }
                send_password(writer, password, has_sent_password).await?;
            };

            if reply.kind != "password" {
                return Ok(reply);
            }
            send_password(writer, password, has_sent_password).await?;
        }
    }

    /// Uploads the program, and returns the reply that ends the upload.
    async fn send_program(
        &mut self,
        contents: &Contents,
        progress: &(dyn Fn(Upload) + Send + Sync),
    ) -> Result<Reply, Interruption> {
        let header = format!("{} {}\n", contents.bytes.len(), contents.sha256);
        let _ = self.writer.write_all(header.as_bytes()).await;

        let reading = read_reply(&mut self.reader, &mut self.noise);
        let reply = tokio::time::timeout(UPLOAD_STEP_TIMEOUT, reading).await;
        let reply = reply.map_err(|_| LoginError::UploadStalled)??;
        if reply.kind != "ready" {
            return Ok(reply);
        }

        // A host whose disk is full replies before it has read everything.
        tokio::select! {
            reply = read_reply(&mut self.reader, &mut self.noise) => reply,
            () = upload(&mut self.writer, contents, progress) => {
                Err(LoginError::UploadStalled.into())
            }
        }
    }
}

impl From<LoginError> for Interruption {
    fn from(error: LoginError) -> Self {
        Self::Failed(error)
    }
}

impl Reply {
    /// Returns the failure that this reply reports.
    fn into_failure(self, programs: &Programs) -> Interruption {
        let Self { kind, value } = self;
        let error = match kind.as_str() {
            "write" => return Interruption::Ended(Stage::Write(value)),
            "tool" => LoginError::MissingTool(value),
            "exposed" => LoginError::Exposed(value),
            "noexec" => LoginError::NoExec(value),
            "damaged" => LoginError::Damaged(value),
            "system" => match value.strip_prefix("Linux ") {
                Some(architecture) => LoginError::Architecture {
                    architecture: architecture.to_owned(),
                    directory: programs.directory().display().to_string(),
                },
                None => LoginError::NotLinux(value),
            },
            _ => LoginError::Unexpected(format!("{kind} {value}")),
        };
        error.into()
    }
}

/// Returns whether the caller has to wait until sudo has started the script.
fn waits_for_sudo(host: &Host, attempt: Attempt) -> bool {
    host.sudo && (host.passwd.is_some() || attempt.terminal)
}

/// Returns the shell code that runs its first argument under sudo, with a password or a terminal.
/// Like the script, the code is put in single quotes, so it must not contain any.
fn sudo_line(host: &Host, attempt: Attempt) -> String {
    // A terminal must neither echo the password nor alter the bytes that follow it.
    let setup = if attempt.terminal { "stty raw -echo -iexten || exit 1; " } else { "" };
    let mode = if attempt.terminal { "terminal" } else { "wait" };

    // The prompt is a line of its own. The dot keeps the shell from removing its last newline.
    let prompt = format!("prompt=$(echo; echo {MARKER}password; echo .)");
    let flags = if host.passwd.is_some() { r#"-S -p "${prompt%.}""# } else { "-n" };
    let user = host.sudo_user.as_ref().map(|user| format!(" -u {user}")).unwrap_or_default();
    format!(r#"{setup}{prompt}; exec sudo {flags} -H{user} -- /bin/sh -c "$1" sh {mode}"#)
}

/// Waits until `stderr` holds more than `answered` prompts of sudo, which may never happen.
async fn wait_for_prompt(stderr: &mut watch::Receiver<Vec<u8>>, answered: usize) {
    let is_prompt = |line: &&str| line.strip_prefix(MARKER) == Some("password");
    let count = |tail: &[u8]| String::from_utf8_lossy(tail).lines().filter(is_prompt).count();

    let has_ended = stderr.wait_for(|tail| count(tail) > answered).await.is_err();
    if has_ended {
        std::future::pending::<()>().await;
    }
}

/// Answers a prompt of sudo. Fails if `has_sent` shows that sudo has refused the password.
async fn send_password<W: AsyncWrite + Unpin>(
    writer: &mut W,
    password: &Password,
    has_sent: &mut bool,
) -> Result<(), LoginError> {
    if std::mem::replace(has_sent, true) {
        return Err(LoginError::SudoPassword);
    }

    let line = format!("{}\n", password.expose());
    let _ = writer.write_all(line.as_bytes()).await;
    Ok(())
}

/// Returns the script as one line, without comments.
fn script_line() -> String {
    without_comments(SCRIPT)
}

/// Returns the code of `script`, which follows the rules of `start.sh`, as one line.
pub(super) fn without_comments(script: &str) -> String {
    let is_code = |line: &&str| !line.is_empty() && !line.starts_with('#');
    script.lines().map(str::trim).filter(is_code).collect::<Vec<_>>().join(" ")
}

/// Returns `thin_dir` without `.` components and extra slashes, which would hide from the script
/// that the directory is a symbolic link. Returns an empty string for the default.
fn normalize(thin_dir: Option<&str>) -> String {
    let path = Path::new(thin_dir.unwrap_or_default());
    path.components().collect::<PathBuf>().display().to_string()
}

/// Skips the output of the login shell, and returns the script's next line. Keeps the end of the
/// skipped output in `noise`.
async fn read_reply<R: AsyncRead + Unpin>(
    reader: &mut BufReader<R>,
    noise: &mut Vec<u8>,
) -> Result<Reply, Interruption> {
    let mut skipped_bytes = 0;
    while skipped_bytes <= NOISE_BYTES_MAX {
        let mut line = Vec::new();
        let mut limited = (&mut *reader).take(NOISE_BYTES_MAX as u64 + 1);
        let Ok(count @ 1..) = limited.read_until(b'\n', &mut line).await else {
            return Err(Interruption::Ended(Stage::Login));
        };

        // `quote` removes the carriage return that a terminal may have added.
        let text = String::from_utf8_lossy(&line);
        if let Some(reply) = text.strip_prefix(MARKER).and_then(|rest| rest.strip_suffix('\n')) {
            let (kind, value) = reply.split_once(' ').unwrap_or((reply, ""));
            return Ok(Reply { kind: quote(kind), value: quote(value) });
        }

        skipped_bytes += count;
        noise.extend_from_slice(&line);
        noise.drain(..noise.len().saturating_sub(NOISE_BYTES_KEPT));
    }
    Err(LoginError::Noise.into())
}

/// Sends the program, and then waits. Returns only if the host has stalled, because a reply or the
/// end of the host's output is what ends an upload.
async fn upload<W: AsyncWrite + Unpin>(
    writer: &mut W,
    contents: &Contents,
    progress: &(dyn Fn(Upload) + Send + Sync),
) {
    let total_bytes = contents.bytes.len() as u64;
    let mut sent_bytes = 0;
    for chunk in contents.bytes.chunks(CHUNK_BYTES) {
        match tokio::time::timeout(UPLOAD_STEP_TIMEOUT, writer.write_all(chunk)).await {
            Ok(Ok(())) => sent_bytes += chunk.len() as u64,
            Ok(Err(_)) => break,
            Err(_) => return,
        }
        progress(Upload { sent_bytes, total_bytes });
    }
    tokio::time::sleep(UPLOAD_STEP_TIMEOUT).await;
}

#[cfg(test)]
mod tests;
