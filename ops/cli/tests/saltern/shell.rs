//! Helpers that run the compiled `saltern` program with an empty environment and no terminal on
//! stdin, and tests of its usage errors.

use std::process::Stdio;
use std::time::Duration;

/// The timeout for one command. The slowest command must first time out on a frozen master.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// The exit code, stdout and stderr of a finished `saltern` command.
#[derive(Debug)]
pub struct CliOutput {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl CliOutput {
    /// Asserts that the command exited with `code` and printed exactly `out` on stdout.
    pub fn assert_code_and_stdout(&self, code: i32, out: &str) -> &Self {
        assert_eq!((self.code, self.out.as_str()), (code, out), "stderr:\n{}", self.err);
        self
    }

    /// Asserts that the command's stderr contains `part`.
    pub fn assert_stderr_contains(&self, part: &str) -> &Self {
        assert!(self.err.contains(part), "stderr does not say {part:?}:\n{}", self.err);
        self
    }
}

/// Runs `saltern` with `arguments` and only the given environment `variables`, and waits for it to
/// exit.
pub async fn saltern_with_env(variables: &[(&str, &str)], arguments: &[&str]) -> CliOutput {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_saltern"));
    command.env_clear().envs(variables.iter().copied()).args(arguments);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let output = tokio::time::timeout(COMMAND_TIMEOUT, command.output()).await;
    let output = output.unwrap_or_else(|_| panic!("{arguments:?} did not end")).expect("it starts");
    CliOutput {
        code: output.status.code().expect("it was not killed"),
        out: String::from_utf8(output.stdout).expect("UTF-8"),
        err: String::from_utf8(output.stderr).expect("UTF-8"),
    }
}

/// Runs `saltern` with `arguments` in an empty environment, and waits for it to exit.
pub async fn saltern(arguments: &[&str]) -> CliOutput {
    saltern_with_env(&[], arguments).await
}

#[tokio::test]
async fn usage_errors_exit_with_64_and_help_with_0() {
    saltern(&["key", "accept"])
        .await
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("--all");
    saltern(&["nonsense"]).await.assert_code_and_stdout(64, "").assert_stderr_contains("nonsense");
    saltern(&["run", "-C", "web* and", "test.ping"])
        .await
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("incomplete after \"and\" at position 6");
    saltern(&["cluster", "status", "--server=https://m1"])
        .await
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("--ca-fingerprint");

    let help = saltern(&["run", "--help"]).await;
    assert_eq!((help.code, help.err.as_str()), (0, ""));
    assert!(help.out.contains("saltern run '*' test.ping"), "{}", help.out);

    let version = saltern(&["--version"]).await;
    version.assert_code_and_stdout(0, &format!("saltern {}\n", env!("CARGO_PKG_VERSION")));
    let script = saltern(&["generate", "completion", "bash"]).await;
    assert!(script.code == 0 && script.out.contains("_saltern()"), "{}", script.out);
}

#[tokio::test]
async fn unreachable_masters_are_listed_with_a_hint() {
    let output = saltern(&[
        "cluster",
        "status",
        "--server=unix:///nonexistent/a",
        "--server=/nonexistent/b",
    ])
    .await;
    output
        .assert_code_and_stdout(69, "")
        .assert_stderr_contains("no master is reachable")
        .assert_stderr_contains("unix:///nonexistent/a: ")
        .assert_stderr_contains("unix:///nonexistent/b: ");
    output.assert_stderr_contains("Start saltern-master").assert_stderr_contains("SALTERN_SERVER");

    saltern_with_env(&[("SALTERN_SERVER", "/nonexistent/a,/nonexistent/b")], &["key", "list"])
        .await
        .assert_code_and_stdout(69, "")
        .assert_stderr_contains("unix:///nonexistent/b: ");
}
