//! Runs shell command lines against a test cluster, as an operator would type them.
//!
//! `saltern` and Salt's programs are on the path, and `$LAB` is the test's working directory.

use anyhow::ensure;
use saltern_jepsen::real::{RealCluster, describe_output};
use saltern_wait::Wait;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

/// The number of times that a command is retried. Attempts are a quarter of a second apart, so this
/// allows at least two minutes.
const TRIES: u32 = 480;

/// The shell functions that every line can call.
///
/// - `salt` waits longer than Salt's five seconds, which are too short for a busy machine. A line
///   that tests the default can bypass this function with `command salt`.
/// - `lacks PATTERN COMMAND…` succeeds if the command succeeds and prints no match of the extended
///   regular expression. `! COMMAND | grep PATTERN` would also succeed if the command failed.
/// - `stops TARGET OPTION…` prints only what `saltern status` says about freezes and obstacles. It
///   succeeds if a master has told that, even if the status is 1 because something is down.
const FUNCTIONS: &str = r#"salt() { command salt -t 120 "$@"; }
lacks() { local output; output=$("${@:2}") && ! grep -E -e "$1" <<< "$output"; }
stops() {
    local output
    output=$(saltern status "$@") || [ $? = 1 ] || return
    grep -q '^Minions ' <<< "$output" && sed '1,/^$/d; /^$/,$d' <<< "$output"
}"#;

/// A bash environment whose commands connect to the masters of one test cluster.
pub struct Shell {
    /// The test's directory, which commands see as `$LAB`.
    lab: PathBuf,
    /// The masters' addresses, in the format of `SALTERN_SERVER`.
    servers: String,
}

impl Shell {
    /// Creates a shell for the test cluster, and links the programs into `$LAB/bin`.
    ///
    /// Fails if the links cannot be created, for example because the cluster already has a shell.
    pub fn of(test_cluster: &RealCluster) -> anyhow::Result<Self> {
        let lab = test_cluster.dir.path().to_owned();
        let fleet = &test_cluster.cluster.fleet;
        std::fs::create_dir(lab.join("bin"))?;
        for name in [
            "saltern",
            "salt",
            "salt-key",
            "salt-run",
            "salt-call",
            "salt-cp",
            "salt-ssh",
            "salt-cloud",
        ] {
            std::os::unix::fs::symlink(&fleet.binaries().cli, lab.join("bin").join(name))?;
        }

        std::os::unix::fs::symlink(&fleet.binaries().minion, lab.join("bin/saltern-minion"))?;
        Ok(Self { lab, servers: fleet.server_list() })
    }

    /// Builds the bash command that runs `line`, without starting it. Arguments that the caller
    /// adds become `$1`, `$2` and so on.
    pub fn command(&self, line: &str) -> Command {
        let path =
            format!("{}/bin:{}", self.lab.display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new("bash");
        command.args(["-c", &format!("{FUNCTIONS}\n{line}"), "bash"]);
        command
            .env("PATH", path)
            .env("LAB", &self.lab)
            .env("SALTERN_SERVER", &self.servers)
            .env("NO_COLOR", "1");
        command
    }

    /// Runs `line` and returns its trimmed standard output.
    ///
    /// Fails unless the line exits with `code` and prints each of `parts`, on stdout or stderr.
    pub fn check_output(&self, line: &str, code: i32, parts: &[&str]) -> anyhow::Result<String> {
        check_command_output(line, &self.command(line).output()?, code, parts)
    }

    /// Runs `line` and returns its trimmed standard output.
    ///
    /// Fails unless the line exits with 0.
    pub fn run(&self, line: &str) -> anyhow::Result<String> {
        self.check_output(line, 0, &[])
    }

    /// Repeats `line` until it exits with 0, and returns its trimmed standard output.
    ///
    /// Fails with the last error if the line still fails after two minutes or more.
    pub fn retry(&self, line: &str) -> anyhow::Result<String> {
        let wait = Wait::new("a shell line succeeds").pauses_max(TRIES);
        wait.every(Duration::from_millis(250)).blocking_until_ok(|| self.run(line))
    }

    /// Starts a job with `salt --async <arguments>`, and returns its jid.
    ///
    /// Fails if the command prints no jid.
    pub fn start_job(&self, arguments: &str) -> anyhow::Result<String> {
        self.run(&format!("salt --async {arguments} | grep -o '[0-9]\\{{20\\}}'"))
    }
}

/// Checks the `output` of a command that has already run, and returns its trimmed standard output.
/// `line` only labels the error message.
///
/// Fails unless the command exited with `code` and printed each of `parts`, on stdout or stderr.
pub fn check_command_output(
    line: &str,
    output: &Output,
    code: i32,
    parts: &[&str],
) -> anyhow::Result<String> {
    let printed = describe_output(output);
    let as_expected =
        output.status.code() == Some(code) && parts.iter().all(|part| printed.contains(part));
    ensure!(as_expected, "$ {line}\nexpected exit {code} and {parts:?}, got {printed:.4000}");
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
