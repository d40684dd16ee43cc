//! Tests the error messages that no other test file triggers. Each error must explain what to do
//! and exit with the right code.

use crate::fake_master::{FakeMaster, Reply, StreamEnding, error_reply, ok_reply};
use crate::shell::{saltern, saltern_with_env};
use crate::waiting::{job_handler, return_event};
use saltern_api_types::endpoints::{
    Endpoint, ListEnvironments, ListFreezes, ListMachines, ListMinions, ListOrchestrations,
};
use serde_json::json;
use std::process::Stdio;

#[tokio::test]
async fn existing_files_are_not_overwritten() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("there");
    std::fs::write(&file, "kept").expect("written");

    let path = file.display().to_string();
    let master = FakeMaster::start(dir.path(), "m1", |_| ok_reply(json!({})));
    let server = master.server_option();

    // Both commands refuse with exit code 64 (usage error) and leave the file unchanged.
    for (arguments, message) in [
        (
            vec!["backup", "save", &path],
            "already exists; choose another file name, or pass --force",
        ),
        (
            vec!["doctor", "--bundle", &path],
            "already exists; choose another file name for the debug bundle",
        ),
    ] {
        saltern(&[&[server.as_str()], arguments.as_slice()].concat())
            .await
            .assert_code_and_stdout(64, "")
            .assert_stderr_contains(message);
    }
    assert_eq!(std::fs::read_to_string(&file).expect("there"), "kept");
}

/// Checks that `saltern` exits with 64 (usage error) for invalid options, prints nothing on stdout,
/// and explains the mistake on stderr.
#[tokio::test]
async fn invalid_options_exit_with_64_and_explain_the_fix() {
    let dir = tempfile::tempdir().expect("a directory");
    let empty = dir.path().join("empty");
    std::fs::write(&empty, "").expect("written");
    let empty = empty.display().to_string();
    let fingerprint = "ab".repeat(32);
    let https = ["--server=https://127.0.0.1:1", "--ca-fingerprint", &fingerprint];

    // An empty token file, a malformed token and a missing CA file.
    saltern(&[&https[..], &["--token-file", &empty, "key", "list"]].concat())
        .await
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("no valid token found in the file; it must contain only a token");
    saltern_with_env(&[("SALTERN_TOKEN", "two words")], &[&https[..], &["key", "list"]].concat())
        .await
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("invalid API token in SALTERN_TOKEN; it must be one word");
    saltern(&["--server=https://m1", "--ca-file", "/nonexistent/ca.pem", "key", "list"])
        .await
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("specify a PEM file with the cluster's CA certificate");

    // Too many servers.
    let many = vec!["/a"; 65].join(",");
    saltern(&["--server", &many, "key", "list"])
        .await
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("addresses; specify between 1 and");

    // An unknown setting is no usage error. It exits with 2, like every name that does not exist.
    let master = FakeMaster::start(dir.path(), "m1", |_| ok_reply(json!({"job_ttl_ms": 1})));
    saltern(&[&master.server_option(), "config", "get", "jobttl"])
        .await
        .assert_code_and_stdout(2, "")
        .assert_stderr_contains("unknown cluster setting");

    // Options that do not apply to the command, and `cluster top` without a terminal.
    saltern(&[&master.server_option(), "key", "accept", "web-a", "--watch"])
        .await
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("--watch cannot repeat this command");
    saltern(&["generate", "completion", "bash", "--watch"])
        .await
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("--watch cannot repeat this command");
    saltern(&[&master.server_option(), "doctor", "--as-of"])
        .await
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("--as-of does not apply to this command");
    saltern(&[&master.server_option(), "cluster", "top"])
        .await
        .assert_code_and_stdout(64, "")
        .assert_stderr_contains("`saltern cluster top` needs a terminal");
}

#[tokio::test]
async fn full_disk_on_stdout_exits_with_74() {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_saltern"));
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").expect("Linux has it");
    command
        .args(["generate", "completion", "bash"])
        .env_clear()
        .stdin(Stdio::null())
        .stdout(full)
        .stderr(Stdio::piped());
    let output = command.spawn().expect("it starts").wait_with_output().await.expect("it ends");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(74) && stderr.contains("cannot write output: "),
        "{:?}: {stderr}",
        output.status
    );
}

/// With `-v`, `saltern run` reports that a job's event stream broke and that it tries the next
/// master.
#[tokio::test]
async fn verbose_run_reports_a_broken_event_stream() {
    let dir = tempfile::tempdir().expect("a directory");
    let stream = || Reply::Events(vec![return_event("web-a", json!(true), 0)], StreamEnding::Break);
    let master = FakeMaster::start(
        dir.path(),
        "m1",
        job_handler(&["web-a", "web-b"], stream, || error_reply("not_found", "no job")),
    );
    saltern(&[&master.server_option(), "run", "-v", "-t", "2", "*", "test.ping"])
        .await
        .assert_stderr_contains("the event stream from the master was interrupted: ")
        .assert_stderr_contains("; trying the next master");
}

/// Runs `saltern doctor`, the cluster health check, against a fake master that reports an unhealthy
/// cluster. Each problem must be listed and counted.
#[tokio::test]
async fn doctor_reports_and_counts_problems() {
    let dir = tempfile::tempdir().expect("a directory");

    // The fake cluster has two problems: no quorum, and a master whose ports are closed.
    let endpoints = json!({
        "fanout": "127.0.0.1:1", "session": "127.0.0.1:1",
        "mesh": "127.0.0.1:1", "api": "127.0.0.1:1",
    });
    let member = json!({
        "id": 1, "name": "m1", "role": "leader", "state": "active", "region": "", "zone": "",
        "reachable": true, "endpoints": endpoints,
    });
    let status = json!({
        "cluster": "00".repeat(16), "ca_fingerprint": "ab".repeat(32), "quorum": false,
        "failure_tolerance": 0, "leader": null, "term": 2, "members": [member],
        "minions_accepted": 2, "minions_connected": 2, "jobs_open": 0, "level": 1,
        "master_list": [1, 4],
    });
    let minions = json!({
        "minions": [], "counts": saltern_api_types::minion::MinionCounts::default(), "matching": 0,
        "masters_heard": 1, "masters_all": 1,
    });
    let script = move |request: &crate::fake_master::RecordedRequest| {
        if request.line.contains(ListFreezes::PATH) || request.line.contains(ListEnvironments::PATH)
        {
            return ok_reply(json!([]));
        }
        if request.line.contains(ListMachines::PATH)
            || request.line.contains(ListOrchestrations::PATH)
        {
            return error_reply("invalid", "unreadable");
        }
        ok_reply(if request.line.contains(ListMinions::PATH) { &minions } else { &status }.clone())
    };
    let master = FakeMaster::start(dir.path(), "m1", script);

    // Exit code 1 means that the doctor found problems.
    let output = saltern(&[&master.server_option(), "doctor", "--no-local"]).await;
    assert!(
        output.code == 1 && output.out.contains("ERROR  cluster: quorum: quorum NO"),
        "{output:?}"
    );
    assert!(output.out.contains("ERROR  m1: ports: unreachable from this machine"), "{output:?}");
    for things in ["machines", "orchestrations"] {
        assert!(output.out.contains(&format!("the {things} were not checked")), "{output:?}");
    }
    output.assert_stderr_contains("ERROR: doctor found 2 problems; see the lines marked ERROR");
}

/// With `--watch` and JSON output, a read-only command runs repeatedly and prints one document per
/// run.
#[tokio::test]
async fn watch_repeats_a_read_only_command() {
    use tokio::io::{AsyncBufReadExt, BufReader};

    let dir = tempfile::tempdir().expect("a directory");
    let master = FakeMaster::start(dir.path(), "m1", |_| ok_reply(json!([])));
    let reports = dir.path().join("reports").display().to_string();

    // `key list` sends a request for each repetition over one shared session. `drill report`, which
    // shows the results of earlier fault drills, reads local files and needs no master.
    for (arguments, min_requests) in
        [(vec!["key", "list"], 3), (vec!["drill", "report", "--reports", &reports], 0)]
    {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_saltern"));
        command
            .args([&master.server_option(), "-o", "json", "--watch=300ms"])
            .args(&arguments)
            .env_clear();

        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("it starts");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        for _ in 0..3 {
            let line =
                tokio::time::timeout(std::time::Duration::from_secs(60), lines.next_line()).await;
            assert_eq!(
                line.expect("in time").expect("a line").as_deref(),
                Some("[]"),
                "{arguments:?}"
            );
        }

        assert!(master.requests().len() >= min_requests);
        child.kill().await.expect("it runs");
    }
}
