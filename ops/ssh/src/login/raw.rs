//! Runs a shell command on a host without the minion, for `salt-ssh -r` and `--key-deploy`.

use super::askpass::Askpass;
use super::diagnosis::ssh_failure;
use super::error::LoginError;
use super::process::{self, DRAIN_TIMEOUT, Exit, SSH_FAILED};
use super::programs::Programs;
use crate::roster::Host;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

/// The maximum size of each of a command's two outputs, which are held in memory.
const OUTPUT_BYTES_MAX: usize = 16 << 20;

/// The line that `ssh` prints when it has logged in, before the command's output.
///
/// A command can fail with the exit code and the messages of `ssh`, for example by running `ssh`.
/// Only this line tells that from a failed login. A shared connection does not print it, so
/// [`process::has_shared_connection`] decides in that case.
const LOGGED_IN: &str = "saltern-logged-in\n";

/// The command that adds the public key on its standard input to `authorized_keys`, unless it is
/// there. It follows the rules of `script/start.sh`. `ssh-copy-id` cannot be used, because its
/// `ssh` is not a child of this process, and so would get no password.
const DEPLOY_KEY: &str = concat!(
    "exec /bin/sh -c '",
    "read -r kind key rest || exit 1; cd && umask 077 && mkdir -p .ssh || exit 1; ",
    "file=.ssh/authorized_keys; ",
    r##"grep -v "^[[:space:]]*#" $file 2>/dev/null | grep -qF "$key" && exit 0; "##,
    r#"[ -z "$(tail -c1 $file 2>/dev/null)" ] || echo >>$file; "#,
    r#"echo "$kind $key $rest" >>$file || exit 1; "#,
    "restorecon -F .ssh $file 2>/dev/null; exit 0'",
);

/// The result of a shell command. Its text comes from the host and is not sanitized.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawOutput {
    /// The command's standard output.
    pub stdout: String,
    /// The command's standard error, and any messages of `ssh`.
    pub stderr: String,
    /// The command's exit code. It is 255 if the link broke, and the result is then unknown.
    pub exit_code: i32,
}

/// Runs `command` in the login shell of `host`, with empty input. As in Salt, the roster's `sudo`
/// does not apply, and the command has no time limit. With the roster's `tty`, the command never
/// sees the end of its input. The host's `key_to_deploy`, if any, is installed first.
///
/// Fails if `ssh` cannot log in, if the key cannot be installed, or if the command prints too much.
pub async fn raw(host: &Host, programs: &Programs, command: &str) -> Result<RawOutput, LoginError> {
    deploy_key(host, programs).await?;
    run(host, programs, command, &[], host.tty).await
}

/// Does what [`raw`] does, but `command` gets `input` and never a terminal.
pub(super) async fn raw_with_input(
    host: &Host,
    programs: &Programs,
    command: &str,
    input: &[u8],
) -> Result<RawOutput, LoginError> {
    deploy_key(host, programs).await?;
    run(host, programs, command, input, false).await
}

/// Adds the `key_to_deploy` of `host`, if any, to `authorized_keys` in a separate login.
///
/// Fails if the login fails, times out or prints too much, or if the host cannot store the key.
pub(super) async fn deploy_key(host: &Host, programs: &Programs) -> Result<(), LoginError> {
    let Some(key) = &host.key_to_deploy else { return Ok(()) };

    let input = format!("{key}\n");
    let running = run(host, programs, DEPLOY_KEY, input.as_bytes(), false);
    let timed_out = |_| LoginError::Timeout { seconds: host.timeout.as_secs() };
    let output = tokio::time::timeout(host.timeout, running).await.map_err(timed_out)?;

    // The message of `TooMuchOutput` would wrongly say that the operator's command has run.
    if output == Err(LoginError::TooMuchOutput) {
        return Err(LoginError::Noise);
    }

    let RawOutput { stderr, exit_code, .. } = output?;
    if exit_code != 0 {
        return Err(LoginError::KeyDeploy(Exit { code: Some(exit_code), stderr }.last_words()));
    }
    Ok(())
}

/// Runs `command` on `host`, with `input` as its standard input.
async fn run(
    host: &Host,
    programs: &Programs,
    command: &str,
    input: &[u8],
    terminal: bool,
) -> Result<RawOutput, LoginError> {
    let mut host = host.clone();
    host.ssh_options.push("PermitLocalCommand=yes".into());
    host.ssh_options.push(format!("LocalCommand=echo {}", LOGGED_IN.trim_end()));

    let mut askpass = Askpass::new(programs.askpass())?;
    let (mut child, pipes) = process::spawn(&host, &askpass, command, terminal).await?;
    let ssh_id = child.id();

    // Writing fails if `ssh` has exited, and its exit code then says why.
    let mut stdin = pipes.stdin;
    let write = async move {
        let _ = stdin.write_all(input).await;
        drop(stdin);
        std::future::pending::<!>().await
    };

    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    let run = async {
        let reading = async {
            tokio::try_join!(read(pipes.stdout, &mut stdout), read(pipes.stderr, &mut stderr))
        };
        let exited = async {
            let _ = child.wait().await;
            tokio::time::sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            read = reading => read.map(drop),
            () = exited => Ok(()),
        }
    };
    tokio::select! {
        result = run => result?,
        never = write => match never {},
        error = askpass.serve(&host, ssh_id) => return Err(error),
    }

    let code = child.wait().await.ok().and_then(|status| status.code());
    let exit = Exit { code, stderr: String::from_utf8_lossy(&stderr).into_owned() };
    if code == Some(SSH_FAILED)
        && stdout.is_empty()
        && let Some(error) = ssh_failure(&host, &exit, askpass.unanswered())
        && !process::has_shared_connection(&host).await
    {
        return Err(error);
    }

    let stdout = String::from_utf8_lossy(&stdout);
    Ok(RawOutput {
        stdout: stdout.split_once(LOGGED_IN).map_or(&*stdout, |(_, rest)| rest).to_owned(),
        stderr: exit.stderr,
        exit_code: code.unwrap_or(SSH_FAILED),
    })
}

/// Appends everything from `pipe` to `output`, and fails if that exceeds [`OUTPUT_BYTES_MAX`].
async fn read(mut pipe: impl AsyncRead + Unpin, output: &mut Vec<u8>) -> Result<(), LoginError> {
    while let Ok(1..) = pipe.read_buf(output).await {
        if output.len() > OUTPUT_BYTES_MAX {
            return Err(LoginError::TooMuchOutput);
        }
    }
    Ok(())
}
