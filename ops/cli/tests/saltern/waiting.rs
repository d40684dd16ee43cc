//! Tests the output of `saltern run` as returns arrive, and its report on minions that do not
//! return.

use crate::fake_master::{
    FakeMaster, RecordedRequest, Reply, StreamEnding, error_reply, ok_reply, settings_reply,
};
use crate::shell::{CliOutput, saltern};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The jid that the fake master gives to every job.
pub const JID: &str = "20261123000638296430";

/// Builds the job event for a minion's return. The return is successful if `retcode` is 0.
pub fn return_event(minion: &str, value: Value, retcode: i32) -> Value {
    json!({
        "event": "return", "minion": minion, "return": value, "retcode": retcode,
        "success": retcode == 0, "state": if retcode == 0 { "returned" } else { "failed" },
        "master": "m1", "duration_ms": 3,
    })
}

/// Builds the event that ends a job's event stream.
pub fn done_event() -> Value {
    json!({"event": "done", "log_index": 9})
}

fn submitted(targeted: &[&str]) -> Reply {
    ok_reply(json!({"jid": JID, "targeted": targeted}))
}

/// Builds the response to a lookup of an unfinished job for `web-a` and `web-b`, with the given
/// `returns` and `missing` minions.
fn job_lookup_reply(returns: Value, missing: Value) -> Reply {
    ok_reply(json!({
        "jid": JID, "fun": "test.ping", "arguments": [],
        "target": {"kind": "glob", "expression": "*"}, "user": "root",
        "opened": 1_795_392_398_296_430_u64, "state": "open", "targeted": 2, "returned": 1,
        "master": "m1", "minions": ["web-a", "web-b"], "returns": returns, "missing": missing,
    }))
}

/// Returns a request handler for a fake master that runs one job on the `targeted` minions.
/// `events` produces the job's event stream, and `lookup` the response to a lookup of the job.
pub fn job_handler(
    targeted: &'static [&'static str],
    events: impl Fn() -> Reply + Send + Sync + 'static,
    lookup: impl Fn() -> Reply + Send + Sync + 'static,
) -> impl Fn(&RecordedRequest) -> Reply + Send + Sync + 'static {
    move |request| match request.line.split('?').next().unwrap_or_default() {
        "GET /v1/config" => settings_reply(),
        "POST /v1/jobs" => submitted(targeted),
        line if line.ends_with("/events") => events(),
        line if line == format!("GET /v1/jobs/{JID}") => lookup(),
        _ => error_reply("not_found", &request.line),
    }
}

/// Runs `saltern run <arguments>` against a fake master that targets `web-a` and `web-b` and
/// streams `events` for the job.
async fn run(events: Vec<Value>, arguments: &[&str]) -> CliOutput {
    let dir = tempfile::tempdir().expect("a directory");
    let stream = move || Reply::Events(events.clone(), StreamEnding::End);
    let master = FakeMaster::start(
        dir.path(),
        "m1",
        job_handler(&["web-a", "web-b"], stream, || error_reply("not_found", "no job")),
    );
    let server = master.server_option();
    saltern(&[&[server.as_str(), "run"], arguments].concat()).await
}

/// Returns the events of a job in which first `web-b` and then `web-a` return `True`.
fn both_minions_succeed() -> Vec<Value> {
    vec![return_event("web-b", json!(true), 0), return_event("web-a", json!(true), 0), done_event()]
}

/// Checks the output and exit code of `saltern run` against a fake master from which `web-b`
/// returns first. Returns are printed as they arrive, but sorted by minion with `--static`.
#[tokio::test]
async fn returns_are_printed_in_the_order_of_their_arrival() {
    run(both_minions_succeed(), &["*", "test.ping"])
        .await
        .assert_code_and_stdout(0, "web-b:\n    True\nweb-a:\n    True\n");
    run(both_minions_succeed(), &["*", "test.ping", "--static"])
        .await
        .assert_code_and_stdout(0, "web-a:\n    True\nweb-b:\n    True\n");

    // A failed return makes the command exit with 1.
    let failed = vec![
        return_event("web-b", json!(""), 3),
        return_event("web-a", json!(""), 3),
        done_event(),
    ];
    let output = run(failed, &["*", "cmd.run", "exit 3"]).await;
    output
        .assert_code_and_stdout(1, "web-b:\nweb-a:\n")
        .assert_stderr_contains("ERROR: Minions returned with non-zero exit code\n");

    // So does an unknown function, for which a minion returns the retcode 254.
    let unknown = json!("'no.such_fn' is not available.");
    let output = run(
        vec![
            return_event("web-b", unknown.clone(), 254),
            return_event("web-a", unknown, 254),
            done_event(),
        ],
        &["*", "no.such_fn"],
    );
    output.await.assert_code_and_stdout(
        1,
        "web-b:\n    'no.such_fn' is not available.\nweb-a:\n    'no.such_fn' is not available.\n",
    );
}

/// Checks which of the options of `saltern run` that describe the job write to stdout, and which to
/// stderr.
#[tokio::test]
async fn job_information_options_print_to_the_right_stream() {
    let rule = "-------------------------------------------";

    // `-v` and `--show-jid` write to stderr, so they do not disturb the data on stdout.
    let output = run(both_minions_succeed(), &["-v", "*", "test.ping"]).await;
    output.assert_code_and_stdout(0, "web-b:\n    True\nweb-a:\n    True\n");
    assert_eq!(output.err, format!("Executing job with jid {JID}\n{rule}\n\n"));

    run(both_minions_succeed(), &["--show-jid", "*", "test.ping", "-o", "ndjson"])
        .await
        .assert_stderr_contains(&format!("jid: {JID}\n"));

    // `--async` and `--summary` write to stdout.
    run(both_minions_succeed(), &["--async", "*", "test.ping"])
        .await
        .assert_code_and_stdout(0, &format!("Executed command with job ID: {JID}\n"));
    let summary = run(both_minions_succeed(), &["--summary", "*", "test.ping"]).await;

    let expect = format!(
        "web-b:\n    True\n\
         web-a:\n    True\n\n\n\
         {rule}\n\
         Summary\n\
         {rule}\n\
         # of minions targeted: 2\n\
         # of minions returned: 2\n\
         # of minions that did not return: 0\n\
         # of minions with errors: 0\n\
         {rule}\n"
    );

    summary.assert_code_and_stdout(0, &expect);
}

#[tokio::test]
async fn json_is_one_document_and_ndjson_one_line_per_minion() {
    let output = run(both_minions_succeed(), &["*", "test.ping", "-o", "json"]).await;
    let view = json!({"return": true, "retcode": 0, "success": true, "master": "m1"});
    let expect = json!({
        "jid": JID, "fun": "test.ping", "targeted": ["web-a", "web-b"],
        "returns": {"web-a": view, "web-b": view}, "missing": [],
    });
    assert_eq!(serde_json::from_str::<Value>(&output.out).expect("one document"), expect);
    assert_eq!((output.code, output.err.as_str()), (0, ""));

    let lines = run(both_minions_succeed(), &["*", "test.ping", "-o", "ndjson"]).await;
    let first = r#"{"minion":"web-b","return":true,"retcode":0,"success":true,"master":"m1"}"#;
    assert_eq!(lines.out.lines().next(), Some(first));

    let table = run(both_minions_succeed(), &["*", "test.ping", "-o", "table"]).await;
    table.assert_code_and_stdout(
        0,
        "MINION  RESULT  RETCODE  RETURN\n\
         web-a   ok      0        true\n\
         web-b   ok      0        true\n",
    );
}

#[tokio::test]
async fn unmatched_target_exits_with_2_and_reports_that_nothing_was_sent() {
    let dir = tempfile::tempdir().expect("a directory");
    let master = FakeMaster::start(dir.path(), "m1", |_| {
        error_reply("no_match", "no accepted minion matches nope*")
    });
    saltern(&[&master.server_option(), "run", "nope*", "test.ping"])
        .await
        .assert_code_and_stdout(2, "")
        .assert_stderr_contains(
            "No minions matched the target. No command was sent, no jid was assigned.\n\
         ERROR: No return received\n",
        );
}

/// Checks that `saltern run` names a minion that has not returned by the timeout (`-t 1`), with the
/// master's reason, both as text and as JSON.
#[tokio::test]
async fn missing_minion_is_listed_with_the_reason() {
    let dir = tempfile::tempdir().expect("a directory");

    // Only `web-a` returns. A lookup of the job shows why `web-b` has not.
    let stream =
        || Reply::Events(vec![return_event("web-a", json!(true), 0)], StreamEnding::Silence);

    let lookup = || {
        let missing =
            json!([{"minion": "web-b", "state": "waiting", "reason": "disconnected since 00:06"}]);
        let view = json!({
            "return": true, "retcode": 0, "success": true, "state": "returned",
            "master": "m1", "duration_ms": 3,
        });
        job_lookup_reply(json!({"web-a": view}), missing)
    };

    let master =
        FakeMaster::start(dir.path(), "m1", job_handler(&["web-a", "web-b"], stream, lookup));
    let server = master.server_option();

    // Exit code 3 means that some minion did not return.
    let output = saltern(&[&server, "run", "-t", "1", "*", "test.ping"]).await;
    output.assert_code_and_stdout(
        3,
        "web-a:\n    True\nweb-b:\n    Minion did not return. [disconnected since 00:06]\n",
    );
    output.assert_stderr_contains(
        "run the following command:\n\nsaltern job show 20261123000638296430\n",
    );
    output.assert_stderr_contains("ERROR: 1 of 2 minions did not return");

    let json = saltern(&[&server, "run", "-t", "1", "*", "test.ping", "-o", "json"]).await;
    let document: Value = serde_json::from_str(&json.out).expect("one document");
    assert_eq!(
        document["missing"],
        json!([{"minion": "web-b", "reason": "disconnected since 00:06"}])
    );
    assert_eq!(json.code, 3);
}

#[tokio::test]
async fn return_missing_from_the_stream_is_found_by_looking_up_the_job() {
    let dir = tempfile::tempdir().expect("a directory");
    let stream = || {
        Reply::Events(vec![return_event("web-a", json!(true), 0), done_event()], StreamEnding::End)
    };

    let lookup = || {
        let view = json!({
            "return": "late", "retcode": 0, "success": true, "state": "returned",
            "master": "m2", "duration_ms": 9,
        });
        job_lookup_reply(json!({"web-b": view}), json!([]))
    };

    let master =
        FakeMaster::start(dir.path(), "m1", job_handler(&["web-a", "web-b"], stream, lookup));
    saltern(&[&master.server_option(), "run", "*", "test.ping"])
        .await
        .assert_code_and_stdout(0, "web-a:\n    True\nweb-b:\n    late\n");
}

#[tokio::test]
async fn expired_job_does_not_suggest_a_later_lookup() {
    let expired = json!({
        "event": "missing", "minion": "web-b", "state": "expired", "reason": "expired after 60 s",
    });
    let output = run(
        vec![return_event("web-a", json!(true), 0), expired, done_event()],
        &["*", "test.ping"],
    )
    .await;
    output.assert_code_and_stdout(
        3,
        "web-a:\n    True\nweb-b:\n    Minion did not return. [expired after 60 s]\n",
    );
    assert!(
        !output.err.contains("job show"),
        "an expired job needs no lookup hint: {}",
        output.err
    );
}

/// Runs `salt <arguments>` against `master`, and returns the exit code and standard error.
async fn salt(master: &FakeMaster, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_saltern"));
    command.arg0("salt").args(arguments).env_clear().kill_on_drop(true);
    command.env("SALTERN_SERVER", format!("unix://{}", master.path.display()));
    let output = tokio::time::timeout(Duration::from_secs(120), command.output()).await;
    let output = output.expect("the command ends").expect("the command starts");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Starts a fake master that reports `web-b` as `statuses`, one for each lookup of the job. After
/// that, both minions have returned.
fn master_reporting(dir: &std::path::Path, name: &str, statuses: Vec<Value>) -> FakeMaster {
    let statuses = Arc::new(Mutex::new(VecDeque::from(statuses)));
    let remaining = statuses.clone();

    // The stream ends each time, so the command keeps opening it again.
    let stream = move || {
        let events = if remaining.lock().is_empty() { both_minions_succeed() } else { Vec::new() };
        Reply::Events(events, StreamEnding::End)
    };
    let lookup =
        move || job_lookup_reply(json!({}), statuses.lock().pop_front().into_iter().collect());
    FakeMaster::start(dir, name, job_handler(&["web-a", "web-b"], stream, lookup))
}

/// The minion is away at the very moment at which the timeout ends for the first time.
#[tokio::test]
async fn commands_wait_through_a_restart_of_the_minion_and_through_a_reboot() {
    let dir = tempfile::tempdir().expect("a directory");
    let status = |presence: &str, reboot_remaining_ms: Option<u64>| {
        json!({
            "minion": "web-b", "state": "accepted", "reason": "any words", "presence": presence,
            "reboot_remaining_ms": reboot_remaining_ms,
        })
    };
    let statuses = vec![
        status("disconnected", None),
        status("disconnected", Some(600_000)),
        status("unknown", None),
        status("unknown", None),
    ];
    let expected = "web-b: disconnected while running the job; waiting up to 2 s for it to \
                    reconnect\nweb-b: rebooting; waiting up to 10 min for the run to continue\n";

    let first = master_reporting(dir.path(), "m1", statuses.clone());
    let second = master_reporting(dir.path(), "m2", statuses);
    let server = second.server_option();
    let arguments = [server.as_str(), "run", "-t", "2", "*", "cmd.run", "upgrade"];
    let ((code, messages), output) =
        tokio::join!(salt(&first, &["-t", "2", "*", "cmd.run", "upgrade"]), saltern(&arguments));

    assert_eq!((code, messages.as_str()), (Some(0), expected));
    assert_eq!((output.code, output.err.as_str()), (0, expected));
}

#[tokio::test]
async fn a_batch_whose_masters_are_lost_says_so_and_ends() {
    let dir = tempfile::tempdir().expect("a directory");
    let batch = json!({
        "event": "batch", "size": "1", "slot_timeout_ms": 60_000, "slots": 1, "held": 1,
        "running": 1,
        "cooling_down": 0,
    });
    let stream = move || Reply::Events(vec![batch.clone()], StreamEnding::Silence);
    let handler = job_handler(&["web-a", "web-b"], stream, || Reply::Hangup);
    let master = FakeMaster::start(dir.path(), "m1", handler);

    let (code, messages) = salt(&master, &["-b", "1", "-t", "1", "*", "test.ping"]).await;
    assert_eq!(code, Some(69), "{messages}");
    assert_eq!(messages.matches("No master with a quorum responds").count(), 1, "{messages}");
    assert!(messages.contains(&format!("salt-run jobs.lookup_jid {JID}")), "{messages}");
}

#[tokio::test]
async fn salt_starts_no_job_unless_it_knows_the_safety_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    let master =
        FakeMaster::start(dir.path(), "m1", |request| match request.line.starts_with("POST") {
            true => submitted(&["web-a"]),
            false => error_reply("invalid", "no settings"),
        });

    let (code, messages) = salt(&master, &["--async", "*", "test.ping"]).await;

    assert!(code != Some(0) && messages.contains("no settings"), "{messages}");
    assert!(master.requests().iter().all(|request| request.line.starts_with("GET /v1/config")));
}
