//! The ways in which a login fails, each as one line with a remedy.

use super::programs::ProgramError;
use saltern_salt_cli::style::sanitize;

/// The maximum number of characters that an error quotes from `ssh` or from a host.
const QUOTE_CHARS_MAX: usize = 300;

/// The reason why a login failed. The message does not name the host, and is safe to print.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// `ssh` cannot be started on this machine.
    #[error("cannot run ssh: {0}; install OpenSSH's client, version 8.5 or newer")]
    Ssh(String),
    /// `ssh` is too old to be given a password. The field is the version that it reports.
    #[error(
        "passwd and priv_passwd need OpenSSH 8.5 or newer, but ssh reports {0:?}; upgrade it, or \
         use a key from ssh-agent"
    )]
    OldClient(String),
    /// The socket for the prompts of `ssh` cannot be set up.
    #[error("cannot listen for the prompts of ssh: {0}; set TMPDIR to a short, writable path")]
    Askpass(String),
    /// `ssh` has refused an option or a configuration file.
    #[error("ssh refused its configuration: {0}; check ssh_options and ~/.ssh/config")]
    Configuration(String),
    /// `ssh` has failed for a reason that has no variant of its own.
    #[error("cannot log in: {0}; check the host's address and port, and try ssh by hand")]
    Unreachable(String),
    /// The host has stopped answering.
    #[error(
        "the login did not finish within {seconds} s; check the host and the network, or raise \
         timeout in the roster"
    )]
    Timeout {
        /// The host's `timeout`.
        seconds: u64,
    },
    /// `known_hosts` has no key for the host or for a jump host.
    #[error(
        "the host key of {name} is not known, and its fingerprint is {fingerprint}; verify it, \
         and pass -i to accept it"
    )]
    UnknownHostKey {
        /// The host's name in `known_hosts`.
        name: String,
        /// The fingerprint of the key that the host has shown.
        fingerprint: String,
    },
    /// `known_hosts` has another key for the host or for a jump host.
    #[error(
        "the host key has changed, and its fingerprint is now {fingerprint}; this may be an \
         attack, so verify it before you remove the old key at {place} with ssh-keygen -R"
    )]
    ChangedHostKey {
        /// The fingerprint of the key that the host has shown.
        fingerprint: String,
        /// The file and the line of the old key.
        place: String,
    },
    /// `ssh` has refused the host key without asking, for example because the key is revoked.
    #[error("the host key was refused: {0}; check known_hosts and StrictHostKeyChecking")]
    RefusedHostKey(String),
    /// The host has accepted no key and no password.
    #[error("authentication failed: {0}; check user, priv, priv_passwd and passwd in the roster")]
    Denied(String),
    /// Authentication has failed after a prompt to which the roster has no answer.
    #[error(
        "authentication failed, because ssh asked {0:?}; set priv_passwd for the host's key, or \
         add the key of the host or jump host to ssh-agent"
    )]
    Unanswered(String),
    /// `sudo` has not started the script.
    #[error("sudo failed: {0}; set passwd in the roster or pass --askpass, and check sudoers")]
    Sudo(String),
    /// `sudo` has asked for the password a second time.
    #[error("sudo refused the password; check passwd in the roster")]
    SudoPassword,
    /// `sudo` or the roster asks for a terminal, and the login has none.
    #[error(
        "the login needs a terminal, and the host gave none; allow PermitTTY in sshd, or remove \
         requiretty from sudoers and tty from the roster"
    )]
    NeedsTerminal,
    /// The public key cannot be stored on the host.
    #[error("cannot add the key to ~/.ssh/authorized_keys: {0}; check the user's home directory")]
    KeyDeploy(String),
    /// The login shell has printed too much.
    #[error(
        "the login printed more than 64 KiB before the minion started; make the start-up files of \
         the user's shell silent when there is no terminal"
    )]
    Noise,
    /// The script has not run, or not to its end.
    #[error(
        "the login shell did not start the minion: {0}; the user needs a shell that can run \
         /bin/sh, and no forced command"
    )]
    Shell(String),
    /// The host lacks a program that the script needs.
    #[error("the host cannot run {0}; install coreutils or BusyBox there")]
    MissingTool(String),
    /// The host does not run Linux.
    #[error("the host runs {0}, but the minion runs only on Linux; use -r for shell commands")]
    NotLinux(String),
    /// This machine has no minion for the host's architecture.
    #[error(
        "there is no minion for the architecture {architecture}; put a static build named \
         saltern-minion-{architecture} into {directory}"
    )]
    Architecture {
        /// The output of `uname -m` on the host.
        architecture: String,
        /// The directory of the programs on this machine.
        directory: String,
    },
    /// The minion on this machine cannot be read.
    #[error(transparent)]
    Program(#[from] ProgramError),
    /// Another user could replace the minion on the host.
    #[error(
        "{0} on the host is not private; the minion's directory must belong to the user, have \
         mode 0700 and be no link, and no other user may write above it, so fix that or set \
         thin_dir"
    )]
    Exposed(String),
    /// The minion cannot be stored on the host.
    #[error(
        "cannot write to {directory} on the host: {cause}; free some space there, or set thin_dir \
         to another directory"
    )]
    Write {
        /// The directory on the host.
        directory: String,
        /// The message of the program that failed.
        cause: String,
    },
    /// The upload makes no progress.
    #[error("the upload of the minion has stalled; check the network and the host's disk")]
    UploadStalled,
    /// The uploaded file has the wrong SHA-256.
    #[error("the minion arrived damaged in {0} on the host; check the host's disk, and try again")]
    Damaged(String),
    /// Each of the listed directories is mounted with `noexec`, cannot be created, or is exposed to
    /// other users.
    #[error(
        "the host does not allow programs to run from {0}; set thin_dir to a directory that only \
         this user can write to, on a file system that is not mounted with noexec"
    )]
    NoExec(String),
    /// The minion has exited before its greeting.
    #[error(
        "the minion in {directory} on the host did not start, even after a new upload: {cause}; \
         check the host's disk and its security policy"
    )]
    NotStarted {
        /// The directory on the host.
        directory: String,
        /// The minion's last message, or its exit status.
        cause: String,
    },
    /// The host has sent a line that the script does not send at that point.
    #[error("the host sent the unexpected reply {0:?}; check that its /bin/sh is a POSIX shell")]
    Unexpected(String),
    /// A raw command has printed too much. Unlike with other errors, the command has run.
    #[error("the command printed more than 16 MiB and was cut off; redirect its output to a file")]
    TooMuchOutput,
}

/// Returns untrusted `text` in a form that fits into a message: short, and without control
/// characters.
pub(super) fn quote(text: &str) -> String {
    let short: String = text.trim().trim_end_matches('.').chars().take(QUOTE_CHARS_MAX).collect();
    sanitize(&short)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quote_is_short_and_cannot_control_the_terminal() {
        assert_eq!(quote(" a\x1b[2J\rb\nc.\r\n"), "a?[2J?b?c");
        assert_eq!(quote(&"é".repeat(10_000)).chars().count(), QUOTE_CHARS_MAX);
    }
}
