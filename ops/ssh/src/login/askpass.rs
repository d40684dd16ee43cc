//! Answers the prompts of `ssh`, so that it never waits for a terminal.
//!
//! For each login, the caller makes a private directory with a socket and a symbolic link to
//! `saltern`. `SSH_ASKPASS` names the link. Under that name, `saltern` sends its parent's process
//! id and the prompt to the socket, and prints the answer. A password is therefore in no argument,
//! no environment and no file.
//!
//! The `ssh` for a jump host inherits `SSH_ASKPASS`. Passwords go only to the process that logs in
//! to the host itself, so a jump host never gets them.

use super::error::LoginError;
use crate::roster::{Host, HostKeys, Password};
use std::ffi::OsString;
use std::fs::Permissions;
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

/// The name of the link under which `saltern` acts as the askpass program.
const PROGRAM_NAME: &str = "saltern-askpass";

/// The name of the socket beside the link.
const SOCKET_NAME: &str = "socket";

/// The maximum size of a prompt. The longest one, about an unknown host key, has a few lines.
const PROMPT_BYTES_MAX: u64 = 8192;

/// The start of the prompt for an unknown host key. The host's name follows it.
pub(super) const UNKNOWN_KEY_PROMPT: &str = "The authenticity of host '";

/// The caller's end, for one login.
pub(super) struct Askpass {
    directory: TempDir,
    listener: UnixListener,
    unanswered: Option<String>,
}

/// Acts as the askpass program if `arguments`, which begin with the program's name, ask for it.
///
/// Returns the exit code, which is 1 if there is no answer, or `None` for any other invocation.
pub fn run_if_invoked(arguments: &[OsString]) -> Option<u8> {
    let program = Path::new(arguments.first()?);
    if program.file_name()? != PROGRAM_NAME {
        return None;
    }

    let prompt = arguments.get(1).map(|prompt| prompt.to_string_lossy()).unwrap_or_default();
    let answered = ask(&program.with_file_name(SOCKET_NAME), &prompt).unwrap_or(false);
    Some(u8::from(!answered))
}

impl Askpass {
    /// Creates the directory, with the socket and a link to the program `saltern`.
    pub fn new(saltern: &Path) -> Result<Self, LoginError> {
        let create = || -> io::Result<Self> {
            let directory = tempfile::Builder::new()
                .prefix("saltern-")
                .permissions(Permissions::from_mode(0o700))
                .tempdir()?;
            std::os::unix::fs::symlink(saltern, directory.path().join(PROGRAM_NAME))?;
            let listener = UnixListener::bind(directory.path().join(SOCKET_NAME))?;
            Ok(Self { directory, listener, unanswered: None })
        };
        create().map_err(|error| LoginError::Askpass(error.to_string()))
    }

    /// Returns the value for `SSH_ASKPASS`.
    pub fn program(&self) -> PathBuf {
        self.directory.path().join(PROGRAM_NAME)
    }

    /// Returns the last prompt that got no answer. It is not sanitized.
    pub fn unanswered(&self) -> Option<&str> {
        self.unanswered.as_deref()
    }

    /// Answers prompts for `host`, to which the process `ssh_id` logs in. Returns only if the
    /// socket fails.
    pub async fn serve(&mut self, host: &Host, ssh_id: Option<u32>) -> LoginError {
        loop {
            let stream = match self.listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => return LoginError::Askpass(error.to_string()),
            };

            // `ssh` kills the program when it no longer needs the answer.
            let _ = self.serve_prompt(stream, host, ssh_id).await;
        }
    }

    /// Reads one prompt, and writes the answer if there is one.
    async fn serve_prompt(
        &mut self,
        mut stream: UnixStream,
        host: &Host,
        ssh_id: Option<u32>,
    ) -> io::Result<()> {
        let asker_id = stream.read_u32().await?;
        let mut prompt = Vec::new();
        (&mut stream).take(PROMPT_BYTES_MAX).read_to_end(&mut prompt).await?;
        let prompt = String::from_utf8_lossy(&prompt);

        let Some(answer) = answer(host, &prompt, ssh_id == Some(asker_id)) else {
            self.unanswered = Some(prompt.into_owned());
            return Ok(());
        };
        stream.write_all(format!("{answer}\n").as_bytes()).await
    }
}

/// Sends `prompt` to the caller at `socket`, and prints the answer. Returns whether there was one.
fn ask(socket: &Path, prompt: &str) -> io::Result<bool> {
    let mut stream = std::os::unix::net::UnixStream::connect(socket)?;
    stream.write_all(&std::os::unix::process::parent_id().to_be_bytes())?;
    stream.write_all(prompt.as_bytes())?;
    stream.shutdown(std::net::Shutdown::Write)?;

    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    io::stdout().write_all(&answer)?;
    Ok(!answer.is_empty())
}

/// Returns the answer to `prompt`, or `None` if there is none. `is_own_ssh` says whether the
/// process that asks logs in to `host` itself, and not to a jump host.
fn answer<'a>(host: &'a Host, prompt: &str, is_own_ssh: bool) -> Option<&'a str> {
    if prompt.starts_with(UNKNOWN_KEY_PROMPT) {
        return (host.host_keys == HostKeys::AcceptNew).then_some("yes");
    }
    if !is_own_ssh {
        return None;
    }

    // A server chooses the prompts of keyboard-interactive authentication, but `ssh` puts
    // "(user@host) " before them. A server therefore cannot ask for the passphrase of the key. The
    // module `version` refuses an `ssh` that is too old to do so.
    if prompt.starts_with("Enter passphrase for key ") {
        return host.priv_passwd.as_ref().map(Password::expose);
    }

    let prompt = prompt.to_ascii_lowercase();
    if prompt.contains("password") && !prompt.contains("new password") {
        return host.passwd.as_ref().map(Password::expose);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host() -> Host {
        let mut host = Host::new("web-1".parse().unwrap(), "web-1");
        host.passwd = Some(Password::new("the password"));
        host.priv_passwd = Some(Password::new("the passphrase"));
        host
    }

    #[test]
    fn each_secret_answers_only_its_own_prompt() {
        let host = host();
        let check = |prompt, expected| assert_eq!(answer(&host, prompt, true), expected);

        check("ops@web-1's password: ", Some("the password"));
        check("(ops@web-1) Password: ", Some("the password"));
        check("Enter passphrase for key '/etc/password.key': ", Some("the passphrase"));
        check("(ops@web-1) Enter passphrase for key '/etc/key': ", None);
        check("(ops@web-1) New password: ", None);
        check("(ops@web-1) Verification code: ", None);
    }

    #[test]
    fn a_jump_host_gets_no_secret() {
        assert_eq!(answer(&host(), "ops@jump's password: ", false), None);
        assert_eq!(answer(&host(), "Enter passphrase for key '/etc/key': ", false), None);
    }

    #[test]
    fn a_new_host_key_is_accepted_only_on_request() {
        let prompt = "The authenticity of host 'jump (192.0.2.1)' can't be established.";
        let mut host = host();
        assert_eq!(answer(&host, prompt, false), None);

        host.host_keys = HostKeys::AcceptNew;
        assert_eq!(answer(&host, prompt, false), Some("yes"));
    }
}
