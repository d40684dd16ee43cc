//! Finds the reason for a failed login in the messages of `ssh`, `sudo` and the host's shell.

use super::askpass::UNKNOWN_KEY_PROMPT;
use super::error::{LoginError, quote};
use super::process::{Exit, SSH_FAILED};
use super::script::Stage;
use crate::roster::Host;
use std::ops::RangeInclusive;

/// The exit codes with which a shell reports a program that a signal has killed.
const KILLED: RangeInclusive<i32> = 129..=192;

/// Parts of the messages with which `ssh` reports that it has not reached an SSH server.
const UNREACHABLE: [&str; 5] = [
    "ssh: ",
    "kex_exchange_identification: ",
    "during banner exchange",
    "open failed: ",
    "Unable to negotiate",
];

/// Parts of the messages with which `ssh` refuses its arguments or a configuration file.
const MISCONFIGURED: [&str; 5] = [
    "command-line",
    "Bad configuration option",
    "bad configuration options",
    "Bad owner or permissions",
    "Can't open user config file",
];

/// Returns the reason why the remote command has ended at `stage`. `unanswered` is the last prompt
/// of `ssh` that got no answer.
pub(super) fn diagnose(
    host: &Host,
    stage: Stage,
    exit: &Exit,
    unanswered: Option<&str>,
) -> LoginError {
    let cause = exit.last_words();
    match stage {
        Stage::Write(directory) => LoginError::Write { directory, cause },
        Stage::Login | Stage::Start(_) if exit.code.is_none_or(|code| code == SSH_FAILED) => {
            ssh_failure(host, exit, unanswered).unwrap_or(LoginError::Unreachable(cause))
        }
        Stage::Start(directory) => {
            let signal = exit.code.filter(|code| KILLED.contains(code)).map(|code| code - 128);
            let killed = signal.map(|signal| format!("the program was killed by signal {signal}"));
            LoginError::NotStarted { directory, cause: killed.unwrap_or(cause) }
        }
        Stage::Login if host.sudo && exit.stderr.contains("must have a tty") => {
            LoginError::NeedsTerminal
        }
        Stage::Login if host.sudo && exit.stderr.contains("sudo") => LoginError::Sudo(cause),
        Stage::Login => LoginError::Shell(cause),
    }
}

/// Returns the reason why `ssh` has not logged in, or `None` if its messages show no such failure.
pub(super) fn ssh_failure(
    host: &Host,
    exit: &Exit,
    unanswered: Option<&str>,
) -> Option<LoginError> {
    let find = |part: &str| exit.lines().find(|line| line.contains(part));

    if let Some(prompt) = unanswered
        && let Some(rest) = prompt.strip_prefix(UNKNOWN_KEY_PROMPT)
    {
        let name = quote(rest.split([' ', '\'']).next().unwrap_or_default());
        return Some(LoginError::UnknownHostKey { name, fingerprint: fingerprint(prompt) });
    }
    if find("HOST IDENTIFICATION HAS CHANGED").is_some() {
        // A host can imitate the messages of `ssh`, so the remedy quotes no command from them.
        let offending = find("Offending ").and_then(|line| line.split_once(" in "));
        let place = quote(offending.map_or("known_hosts", |(_, place)| place));
        let fingerprint = fingerprint(&exit.stderr);
        return Some(LoginError::ChangedHostKey { fingerprint, place });
    }
    if let Some(verdict) = find("Host key verification failed") {
        return Some(LoginError::RefusedHostKey(quote(find("host key").unwrap_or(verdict))));
    }

    if let Some(denial) = find("Permission denied (").or(find("Too many authentication failures")) {
        if let Some(prompt) = unanswered {
            return Some(LoginError::Unanswered(quote(prompt)));
        }
        let unusable_key = find("Load key ").or(find("Identity file "));
        return Some(LoginError::Denied(quote(unusable_key.unwrap_or(denial))));
    }

    if find("PTY allocation request failed").is_some() {
        return Some(LoginError::NeedsTerminal);
    }
    if let Some(line) = MISCONFIGURED.into_iter().find_map(find) {
        return Some(LoginError::Configuration(quote(line)));
    }

    let line = UNREACHABLE.into_iter().find_map(find)?;
    if line.contains("timed out") {
        return Some(LoginError::Timeout { seconds: host.timeout.as_secs() });
    }
    Some(LoginError::Unreachable(quote(line)))
}

/// Returns the first fingerprint in `text`.
fn fingerprint(text: &str) -> String {
    let is_fingerprint = |word: &&str| word.starts_with("SHA256:") || word.starts_with("MD5:");
    quote(text.split_whitespace().find(is_fingerprint).unwrap_or("not shown"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diagnosed(stage: Stage, code: i32, stderr: &str) -> LoginError {
        let mut host = Host::new("web-1".parse().unwrap(), "web-1");
        host.sudo = true;
        diagnose(&host, stage, &Exit { code: Some(code), stderr: stderr.to_owned() }, None)
    }

    #[test]
    fn the_failures_of_ssh_are_told_apart() {
        let check = |stderr, expected| assert_eq!(diagnosed(Stage::Login, 255, stderr), expected);

        let refused = "ssh: connect to host web-1 port 22: Connection refused";
        check(refused, LoginError::Unreachable(refused.into()));
        let misspelt = "command-line: line 0: Bad configuration option: prot";
        check(misspelt, LoginError::Configuration(misspelt.into()));
        check("", LoginError::Unreachable("ssh exited with 255".into()));
        check(
            "Connection timed out during banner exchange\r\n",
            LoginError::Timeout { seconds: 60 },
        );
        check(
            "Load key \"k\": bad permissions\r\nops@web-1: Permission denied (publickey).\r\n",
            LoginError::Denied("Load key \"k\": bad permissions".into()),
        );
        check(
            "The ED25519 host key for web-1 is marked as revoked.\nHost key verification failed.",
            LoginError::RefusedHostKey(
                "The ED25519 host key for web-1 is marked as revoked".into(),
            ),
        );
    }

    #[test]
    fn a_changed_key_is_reported_with_the_place_of_the_old_one() {
        let stderr = "@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\r\nSHA256:abc.\r\n\
                      Offending ED25519 key in /etc/known:3\r\nHost key verification failed.\r\n";

        let expected = LoginError::ChangedHostKey {
            fingerprint: "SHA256:abc".into(),
            place: "/etc/known:3".into(),
        };
        assert_eq!(diagnosed(Stage::Login, 255, stderr), expected);
    }

    #[test]
    fn a_failure_after_the_login_is_not_blamed_on_ssh() {
        let missing = "sh: exec: sudo: not found";
        assert_eq!(diagnosed(Stage::Login, 127, missing), LoginError::Sudo(missing.into()));
        assert_eq!(diagnosed(Stage::Login, 1, "\x1b[2Jno"), LoginError::Shell("?[2Jno".into()));

        let no_terminal = "sudo: sorry, you must have a tty to run sudo";
        assert_eq!(diagnosed(Stage::Login, 1, no_terminal), LoginError::NeedsTerminal);

        let start = || Stage::Start("/opt".into());
        let cause = "the program was killed by signal 11".into();
        let killed = LoginError::NotStarted { directory: "/opt".into(), cause };
        assert_eq!(diagnosed(start(), 139, "Segmentation fault"), killed);
        assert_eq!(
            diagnosed(start(), 126, "Exec format error"),
            LoginError::NotStarted { directory: "/opt".into(), cause: "Exec format error".into() }
        );
    }
}
