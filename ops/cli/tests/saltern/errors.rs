//! Tests the error messages that no other test file triggers. Each error must explain what to do
//! and exit with the right code.

use crate::master::{Master, Reply, Then, answer, refuse};
use crate::shell::{saltern, saltern_with};
use crate::waiting::{returned, script};
use serde_json::json;
use std::process::Stdio;

#[tokio::test]
async fn files_that_are_there_already_are_not_written_over() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("there");
    std::fs::write(&file, "kept").expect("written");

    let path = file.display().to_string();
    let master = Master::start(dir.path(), "m1", |_| answer(json!({})));
    let server = master.server();
    for (arguments, message) in [
        (vec!["snapshot", "save", &path], "exists: choose another name, or add --force"),
        (vec!["debug", "bundle", &path], "exists: choose another name"),
    ] {
        saltern(&[&[server.as_str()], arguments.as_slice()].concat())
            .await
            .is(64, "")
            .says(message);
    }
    assert_eq!(std::fs::read_to_string(&file).expect("there"), "kept");
}

#[tokio::test]
async fn what_cannot_be_used_is_named_with_the_remedy() {
    let dir = tempfile::tempdir().expect("a directory");
    let empty = dir.path().join("empty");
    std::fs::write(&empty, "").expect("written");
    let empty = empty.display().to_string();
    let fingerprint = "ab".repeat(32);
    let https = ["--server=https://127.0.0.1:1", "--ca-fingerprint", &fingerprint];

    // An empty token file, a malformed token and a missing CA file.
    saltern(&[&https[..], &["--token-file", &empty, "key", "list"]].concat())
        .await
        .is(64, "")
        .says("it holds no token; it holds one word of visible ASCII");
    saltern_with(&[("SALTERN_TOKEN", "two words")], &[&https[..], &["key", "list"]].concat())
        .await
        .is(64, "")
        .says("SALTERN_TOKEN holds no token: one word of visible ASCII");
    saltern(&["--server=https://m1", "--ca-file", "/nonexistent/ca.pem", "key", "list"])
        .await
        .is(64, "")
        .says("give a PEM file with the cluster's CA certificate");

    // Too many servers.
    let many = vec!["/a"; 65].join(",");
    saltern(&["--server", &many, "key", "list"])
        .await
        .is(64, "")
        .says("servers are named; name 1 to");

    // An unknown setting.
    let master = Master::start(dir.path(), "m1", |_| answer(json!({"job_ttl_ms": 1})));
    saltern(&[&master.server(), "config", "get", "jobttl"])
        .await
        .is(64, "")
        .says("there is no setting");

    // Options that do not apply to the command, and `top` without a terminal.
    saltern(&[&master.server(), "key", "accept", "web-a", "--watch"])
        .await
        .is(64, "")
        .says("--watch repeats what only reads");
    saltern(&["completion", "bash", "--watch"])
        .await
        .is(64, "")
        .says("--watch repeats what only reads");
    saltern(&[&master.server(), "doctor", "--as-of"])
        .await
        .is(64, "")
        .says("--as-of is for commands that show one answer");
    saltern(&[&master.server(), "top"]).await.is(64, "").says("saltern top needs a terminal");
}

#[tokio::test]
async fn a_full_disk_behind_stdout_is_an_error_of_its_own() {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_saltern"));
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").expect("Linux has it");
    command
        .args(["completion", "bash"])
        .env_clear()
        .stdin(Stdio::null())
        .stdout(full)
        .stderr(Stdio::piped());
    let output = command.spawn().expect("it starts").wait_with_output().await.expect("it ends");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(74) && stderr.contains("cannot write: "),
        "{:?}: {stderr}",
        output.status
    );
}

/// With `-v`, `saltern run` reports that a job's event stream broke and that it tries the next
/// master.
#[tokio::test]
async fn a_stream_that_breaks_off_is_said() {
    let dir = tempfile::tempdir().expect("a directory");
    let stream = || Reply::Events(vec![returned("web-a", json!(true), 0)], Then::Break);
    let master = Master::start(
        dir.path(),
        "m1",
        script(&["web-a", "web-b"], stream, || refuse("not_found", "no job")),
    );
    saltern(&[&master.server(), "run", "-v", "-t", "2", "*", "test.ping"])
        .await
        .says("the stream broke off: ")
        .says("; asking the next master");
}

#[tokio::test]
async fn the_doctor_counts_what_is_wrong() {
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
    let minions = json!({"minions": [], "masters_heard": 1, "masters_all": 1});
    let script = move |request: &crate::master::Asked| {
        answer(if request.line.contains("/v1/minions") { &minions } else { &status }.clone())
    };
    let master = Master::start(dir.path(), "m1", script);

    let output = saltern(&[&master.server(), "doctor", "--no-local"]).await;
    assert!(
        output.code == 1 && output.out.contains("ERROR quorum of cluster: quorum NO"),
        "{output:?}"
    );
    assert!(output.out.contains("ERROR ports of m1: not reached from here"), "{output:?}");
    output.says("ERROR: 2 things are wrong");
}

/// With `--watch` and JSON output, a read-only command runs repeatedly and prints one document per
/// run.
#[tokio::test]
async fn a_watched_read_is_repeated() {
    use tokio::io::{AsyncBufReadExt, BufReader};

    let dir = tempfile::tempdir().expect("a directory");
    let master = Master::start(dir.path(), "m1", |_| answer(json!([])));
    let reports = dir.path().join("reports").display().to_string();

    // `key list` sends a request for each repetition over one shared session. `drill report` reads
    // local files and needs no master.
    for (arguments, min_requests) in
        [(vec!["key", "list"], 3), (vec!["drill", "report", "--reports", &reports], 0)]
    {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_saltern"));
        command
            .args([&master.server(), "-o", "json", "--watch=300ms"])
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

        assert!(master.asked().len() >= min_requests);
        child.kill().await.expect("it runs");
    }
}
