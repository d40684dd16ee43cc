//! Runs the roster's `ssh_pre_hook` and `ssh_pre_flight` on a host, each in a login of its own.
//!
//! As in Salt, both run as the login user, without sudo.

use super::error::{LoginError, quote};
use super::programs::Programs;
use super::raw::{RawOutput, raw, raw_with_input};
use super::script::without_comments;
use crate::roster::Host;
use saltern_system::stdio::print_warning;
use std::io;
use std::path::PathBuf;

/// The script that receives and runs the operator's script.
const PRE_FLIGHT: &str = include_str!("pre_flight.sh");

/// The command that stores its input in a private file, and prints the file's path.
const STORE_INPUT: &str =
    r#"exec /bin/sh -c 'file=$(mktemp) && cat >"$file" && echo && echo "$file"'"#;

/// The reason why a host is not ready for the operator's command.
#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    /// A login has failed, or a command has printed too much.
    #[error(transparent)]
    Login(#[from] LoginError),
    /// The script exists, but cannot be read.
    #[error("cannot read {}: {cause}; check `ssh_pre_flight` in the roster", path.display())]
    Unreadable {
        /// The script.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// A command has exited with another code than 0.
    #[error("`{key}` exited with {}: {}", output.exit_code, quote(&output.stderr))]
    Failed {
        /// The key of the roster that names the command.
        key: &'static str,
        /// The result of the command.
        output: RawOutput,
    },
}

/// Runs the preparations that the roster asks for on `host`. The pre-flight script runs only if the
/// host has no directory for the minion yet, or if `is_forced`. A missing script gives a warning.
///
/// Fails if a login or a command fails, or if the script cannot be read.
pub async fn prepare(
    host: &Host,
    programs: &Programs,
    is_forced: bool,
) -> Result<(), PrepareError> {
    pre_hook(host, programs).await?;
    pre_flight(host, programs, is_forced).await
}

/// Runs the `ssh_pre_hook` of `host`, if it has one. Fails if the login or the command fails.
pub(crate) async fn pre_hook(host: &Host, programs: &Programs) -> Result<(), PrepareError> {
    let Some(command) = &host.pre_hook else { return Ok(()) };
    check("ssh_pre_hook", raw(host, programs, command).await?)
}

/// Runs the `ssh_pre_flight` script of `host`, under the conditions that [`prepare`] describes.
///
/// Fails if a login or the script fails, or if the script exists but cannot be read.
pub(crate) async fn pre_flight(
    host: &Host,
    programs: &Programs,
    is_forced: bool,
) -> Result<(), PrepareError> {
    let Some(path) = &host.pre_flight else { return Ok(()) };
    let script = match std::fs::read(path) {
        Ok(script) => script,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let path = path.display();
            print_warning(format!("{}: the ssh_pre_flight script {path} does not exist", host.id));
            return Ok(());
        }
        Err(cause) => return Err(PrepareError::Unreadable { path: path.clone(), cause }),
    };

    let input = pre_flight_input(host, is_forced, &script);
    if !host.tty {
        let command = pre_flight_command();
        return check("ssh_pre_flight", raw_with_input(host, programs, &command, &input).await?);
    }

    // The script may need a terminal for sudo. A terminal would echo and alter the input, so an
    // earlier login stores that in a file.
    let stored = raw_with_input(host, programs, STORE_INPUT, &input).await?;
    let file = stored.stdout.lines().last().unwrap_or_default().to_owned();
    check("ssh_pre_flight", stored)?;
    let command = stored_pre_flight_command(&file).ok_or(LoginError::Unexpected(quote(&file)))?;
    check("ssh_pre_flight", raw(host, programs, &command).await?)
}

fn check(key: &'static str, output: RawOutput) -> Result<(), PrepareError> {
    if output.exit_code == 0 { Ok(()) } else { Err(PrepareError::Failed { key, output }) }
}

fn pre_flight_command() -> String {
    format!("exec /bin/sh -c '{}'", without_comments(PRE_FLIGHT))
}

/// Returns the command that takes its input from `file`, which it removes. Returns `None` if some
/// login shell might misread the path.
fn stored_pre_flight_command(file: &str) -> Option<String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-@".contains(&byte);
    if !file.starts_with('/') || !file.bytes().all(is_plain) {
        return None;
    }

    let open = r#"[ -O "$1" ] || exit 1; exec <"$1"; rm -f "$1";"#;
    Some(format!("exec /bin/sh -c '{open} {}' sh {file}", without_comments(PRE_FLIGHT)))
}

/// Returns the input that [`PRE_FLIGHT`] describes. No value of a roster has a line break.
fn pre_flight_input(host: &Host, is_forced: bool, script: &[u8]) -> Vec<u8> {
    let directory = if is_forced { "always" } else { host.thin_dir.as_deref().unwrap_or_default() };
    let user = if host.sudo { host.sudo_user.as_deref().unwrap_or("root") } else { "" };

    let mut lines = format!("{directory}\n{user}\n{}\n", host.pre_flight_args.len());
    for argument in &host.pre_flight_args {
        lines.extend([argument.as_str(), "\n"]);
    }
    [lines.as_bytes(), script].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Seek, Write};
    use std::process::Command;

    /// Runs the remote command here, and returns its exit code and its output.
    fn run(host: &Host, is_forced: bool, script: &str) -> (Option<i32>, String) {
        let mut input = tempfile::tempfile().unwrap();
        input.write_all(&pre_flight_input(host, is_forced, script.as_bytes())).unwrap();
        input.rewind().unwrap();

        let mut shell = Command::new("/bin/sh");
        let output = shell.args(["-c", &pre_flight_command()]).stdin(input).output().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    }

    #[test]
    fn the_pre_flight_script_runs_without_a_directory_or_when_forced() {
        let dir = tempfile::tempdir().unwrap();
        let thin_dir = dir.path().join("a b");
        let mut host = Host::new("web-1".parse().unwrap(), "web-1");
        host.thin_dir = Some(thin_dir.display().to_string());
        host.pre_flight_args = vec!["a; echo $(id)".into(), String::new()];
        let script = r#"printf '<%s>' "$@"; stat -c %a "$0"; exit 2"#;
        let has_run = (Some(2), "<a; echo $(id)><>600\n".to_owned());

        assert_eq!(run(&host, false, script), has_run);

        std::fs::create_dir(thin_dir).unwrap();
        assert_eq!(run(&host, false, script), (Some(0), String::new()));
        assert_eq!(run(&host, true, script), has_run);
    }

    #[test]
    fn the_pre_flight_script_may_create_the_user_of_sudo() {
        let mut host = Host::new("web-1".parse().unwrap(), "web-1");
        host.sudo = true;
        host.sudo_user = Some("no-such-user".into());

        assert_eq!(run(&host, false, "echo ran"), (Some(0), "ran\n".to_owned()));
    }

    #[test]
    fn a_stored_input_is_read_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("input");
        let host = Host::new("web-1".parse().unwrap(), "web-1");
        std::fs::write(&file, pre_flight_input(&host, true, b"exit 7")).unwrap();

        let command = stored_pre_flight_command(file.to_str().unwrap()).unwrap();
        let status = Command::new("/bin/sh").args(["-c", &command]).status().unwrap();

        assert_eq!(status.code(), Some(7));
        assert!(!file.exists());
        assert_eq!(stored_pre_flight_command("/tmp/a;b"), None);
    }

    #[test]
    fn the_pre_flight_command_follows_the_rules_and_the_directories_of_the_login() {
        assert!(!without_comments(PRE_FLIGHT).contains(['\'', '\\', '!', '\n']));

        let start = include_str!("script/start.sh");
        for beginning in ["0:) set --", "for above in /var/tmp"] {
            let line = PRE_FLIGHT.lines().find(|line| line.trim().starts_with(beginning));
            assert!(start.contains(line.unwrap().trim()), "{beginning}");
        }
    }
}
