//! The remote command, and the caller's side of the dialogue with it.
//!
//! The command is the same for all hosts, apart from `sudo` before it. All values travel as data:
//!
//! ```text
//! caller: THIN_DIR                    an empty line for the default
//! caller: NAME...                     one ARCHITECTURE-ID for each minion that it has
//! host:   saltern-login upload NAME   only if the host lacks its minion
//! caller: SIZE SHA256                 and then that many bytes
//! host:   saltern-login start DIRECTORY
//! minion: the greeting of the tunnel
//! ```
//!
//! Any other `saltern-login` line reports a failure. A host that has the minion needs no round
//! trip. After an upload, the caller sends nothing until the greeting, so it does no harm that
//! `head` may read ahead.

use super::error::{LoginError, quote};
use super::programs::{Contents, Programs};
use crate::roster::Host;
use saltern_tunnel::GREETING;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

/// The script, with its comments.
const SCRIPT: &str = include_str!("start.sh");

/// The start of each line that the script sends.
const MARKER: &str = "saltern-login ";

/// The maximum number of bytes that are skipped before a reply: 64 KiB from the start-up files of a
/// shell, and the newline with which the script ends their last line.
const NOISE_BYTES_MAX: usize = (64 << 10) + 1;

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

/// The caller's side of the dialogue, over the standard output and input of `ssh`.
pub(super) struct Dialogue<R, W> {
    reader: BufReader<R>,
    writer: W,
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
pub(super) fn remote_command(host: &Host) -> String {
    let sudo = match (host.sudo, &host.sudo_user) {
        (false, _) => String::new(),
        (true, None) => "sudo -n -H -- ".to_owned(),
        (true, Some(user)) => format!("sudo -n -H -u '{user}' -- "),
    };
    format!("exec {sudo}/bin/sh -c '{}'", script_line())
}

impl<R: AsyncRead + Unpin, W: AsyncWrite + Unpin> Dialogue<R, W> {
    /// Creates a dialogue that reads from the host with `reader`, and writes to it with `writer`.
    pub fn new(reader: R, writer: W) -> Self {
        Self { reader: BufReader::new(reader), writer }
    }

    /// Returns the reader, with any bytes that have followed the greeting, and the writer.
    pub fn into_pipes(self) -> (BufReader<R>, W) {
        (self.reader, self.writer)
    }

    /// Leads the dialogue up to the minion's greeting.
    pub async fn start_minion(
        &mut self,
        host: &Host,
        programs: &Programs,
        progress: &(dyn Fn(Upload) + Send + Sync),
    ) -> Result<(), Interruption> {
        let timed_out = |_| LoginError::Timeout { seconds: host.timeout.as_secs() };

        let first_reply = tokio::time::timeout(host.timeout, self.open(host, programs));
        let mut reply = first_reply.await.map_err(timed_out)??;

        if reply.kind == "upload"
            && let Some(minion) = programs.minions().iter().find(|it| it.name == reply.value)
        {
            let contents = minion.contents().await.map_err(LoginError::from)?;

            // A host whose disk is full replies before it has read everything.
            reply = tokio::select! {
                reply = read_reply(&mut self.reader) => reply?,
                () = upload(&mut self.writer, contents, progress) => {
                    return Err(LoginError::UploadStalled.into());
                }
            };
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
    async fn open(&mut self, host: &Host, programs: &Programs) -> Result<Reply, Interruption> {
        let directory = normalize(host.thin_dir.as_deref());
        let names: Vec<&str> =
            programs.minions().iter().map(|minion| minion.name.as_str()).collect();
        let request = format!("{directory}\n{}\n", names.join(" "));

        // Writing fails if `ssh` has exited, which the reader notices too.
        let _ = self.writer.write_all(request.as_bytes()).await;
        read_reply(&mut self.reader).await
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

/// Returns the script as one line, without comments.
fn script_line() -> String {
    let is_code = |line: &&str| !line.is_empty() && !line.starts_with('#');
    SCRIPT.lines().map(str::trim).filter(is_code).collect::<Vec<_>>().join(" ")
}

/// Returns `thin_dir` without `.` components and extra slashes, which would hide from the script
/// that the directory is a symbolic link. Returns an empty string for the default.
fn normalize(thin_dir: Option<&str>) -> String {
    let path = Path::new(thin_dir.unwrap_or_default());
    path.components().collect::<PathBuf>().display().to_string()
}

/// Skips the output of the login shell, and returns the script's next line.
async fn read_reply<R: AsyncRead + Unpin>(
    reader: &mut BufReader<R>,
) -> Result<Reply, Interruption> {
    let mut skipped_bytes = 0;
    while skipped_bytes <= NOISE_BYTES_MAX {
        let mut line = Vec::new();
        let mut limited = (&mut *reader).take(NOISE_BYTES_MAX as u64 + 1);
        let Ok(count @ 1..) = limited.read_until(b'\n', &mut line).await else {
            return Err(Interruption::Ended(Stage::Login));
        };

        let line = String::from_utf8_lossy(&line);
        if let Some(reply) = line.strip_prefix(MARKER).and_then(|rest| rest.strip_suffix('\n')) {
            let (kind, value) = reply.split_once(' ').unwrap_or((reply, ""));
            return Ok(Reply { kind: quote(kind), value: quote(value) });
        }
        skipped_bytes += count;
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
    let header = format!("{total_bytes} {}\n", contents.sha256);
    let _ = writer.write_all(header.as_bytes()).await;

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
