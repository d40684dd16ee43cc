//! The programs that a rendering runs: commands, `curl`, `gpg` and `sops`.
//!
//! **Invariants.** Time and output are bounded, and a program that exceeds either ends with its
//! process group. Tokens and passwords go through standard input, never onto a command line.

use rustix::process::{Pid, Signal, kill_process_group};
use saltern_wire::limits::PILLAR_BYTES_MAX;
use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::runtime::Handle;

/// How long one program may take.
const WITHIN: Duration = Duration::from_secs(15);

/// Longest standard error that a message repeats, in bytes. It is never cut here, where secrets are
/// not known.
const SAID_BYTES_MAX: usize = 64 << 10;

/// No redirection is followed: it would carry the headers to another server.
const CURL_OPTIONS: &str = "--disable --silent --show-error --globoff --path-as-is --proto \
                            =http,https --write-out %{http_code} --config -";

/// Runs programs for a thread that may block.
#[derive(Clone)]
pub(crate) struct Programs(pub Handle);

impl Programs {
    /// Runs a program to its end, whatever its exit code.
    pub(crate) fn run(&self, command: &mut Command, input: &[u8]) -> Result<Output, String> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.env_remove("NOTIFY_SOCKET").current_dir("/").process_group(0).kill_on_drop(true);

        let output = self.0.block_on(async {
            let mut child = command.spawn()?;
            let late =
                |_| Err(io::Error::other(format!("it has not ended after {} s", WITHIN.as_secs())));
            let output = tokio::time::timeout(WITHIN, converse(&mut child, input))
                .await
                .unwrap_or_else(late);

            // There is an id only until the child has been waited for.
            if let Some(group) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
                let _ = kill_process_group(group, Signal::KILL);
            }
            output
        });

        output.map_err(|error| {
            format!("{} on the master: {error}", command.as_std().get_program().display())
        })
    }

    /// The standard output of a program that has to succeed.
    pub(crate) fn stdout(&self, command: &mut Command, input: &[u8]) -> Result<Vec<u8>, String> {
        let Output { status, stdout, stderr } = self.run(command, input)?;
        if status.success() {
            return Ok(stdout);
        }

        let said = match stderr.len() {
            ..=SAID_BYTES_MAX => String::from_utf8_lossy(&stderr).trim().to_owned(),
            bytes => format!("it wrote {bytes} bytes of errors"),
        };
        Err(format!("{} ended with {status}: {said}", command.as_std().get_program().display()))
    }

    /// Status and body of an HTTP GET. `options` are those of `curl`, with `url`.
    pub(crate) fn get(&self, options: &[(&str, String)]) -> Result<(u16, Vec<u8>), String> {
        let quoted = |value: &str| {
            value.replace('\\', "\\\\").replace('"', "\\\"").replace(char::is_control, "")
        };
        let config: String = options
            .iter()
            .map(|(name, value)| format!("{name} = \"{}\"\n", quoted(value)))
            .collect();
        let mut body =
            self.stdout(Command::new("curl").args(CURL_OPTIONS.split(' ')), config.as_bytes())?;
        let status = body.split_off(body.len().saturating_sub(3));
        Ok((String::from_utf8_lossy(&status).parse().unwrap_or_default(), body))
    }
}

/// A line for the shell.
pub(crate) fn shell(line: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]);
    command
}

async fn converse(child: &mut Child, input: &[u8]) -> io::Result<Output> {
    let stdin = child.stdin.take();
    let feed = async {
        if let Some(mut stdin) = stdin {
            // A program need not read its input.
            let _ = stdin.write_all(input).await;
        }
        Ok(())
    };

    let ((), stdout, stderr) =
        tokio::try_join!(feed, bounded(child.stdout.take()), bounded(child.stderr.take()))?;
    Ok(Output { status: child.wait().await?, stdout, stderr })
}

async fn bounded(stream: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(stream) = stream
        && stream.take(PILLAR_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).await?
            > PILLAR_BYTES_MAX
    {
        return Err(io::Error::other(format!("it writes more than {PILLAR_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}
